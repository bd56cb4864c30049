"""Checks a write against all shards that may have its unique keys, if equal keys do not meet on one shard.

That concerns the tables of :func:`cratepy.model.catalog.unique_placement.list_scattered_indexes`. Each shard checks all
rows without writing them, and the rows that none of them refuses are written afterwards. The writes of such a table
take turns (:mod:`.table_turns`).

A row is routed by the text of a value, and equal values can have different texts, as 0.0 and -0.0 do. Unique keys
with such a routing column are called *scattered*. A check without a write is a *trial*.

The router calls ``find_withheld_rows`` before the real write. A shard answers a trial with a *refusal* for each row
that it would not write. That is a ``KeyRefusal``, whose ``owner`` is the id of the row that has the unique key, or
"duplicate" for an existing primary key, or ``_OFFER_AGAIN``. A refusal is a *violation* if it makes the statement fail,
which it does unless ON CONFLICT handles it. The ``scope`` of the write's rule says what a violation leaves unwritten:
its "row", the "rest" from that row on, or "all" rows. A *shard key* is an integer that names a partition and one of its
shards.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import field, replace
from typing import Final

import msgspec
import numpy as np

from cratepy.errors import CrateError
from cratepy.execution.writes.routing.shard_batches import RowWrites
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.unique_placement import follows_partitions, list_scattered_indexes
from cratepy.model.cluster.partitions import all_shard_keys, list_partition_shard_keys, make_shard_key
from cratepy.model.cluster.state import ClusterState
from cratepy.storage.operations import DEFAULT_RULE, KeyRefusal
from cratepy.support.records import dataclass

#: The refusal of a row that is not at fault itself, and that the statement may send again.
_OFFER_AGAIN: Final = "conflict"

#: Has the shards check a write, and returns the rows that they refuse and those that fail.
RunTrial = Callable[[RowWrites], Awaitable[tuple[Mapping[int, str | KeyRefusal], Mapping[int, CrateError]]]]


@dataclass(frozen=True, slots=True)
class WithheldRows:
    """The rows of a write that must not be written. ``refused`` and ``errors`` go by their positions in the write."""

    refused: dict[int, str | KeyRefusal] = field(default_factory=dict)
    errors: dict[int, CrateError] = field(default_factory=dict)
    #: The shard key of each stored row that has one of the refused keys, by that row's id.
    owner_shards: dict[str, int] = field(default_factory=dict)

    def list_others(self, count: int) -> np.ndarray:
        """Return the positions of the rows that may be written, if the write has ``count`` rows."""
        return np.setdiff1d(np.arange(count), [*self.refused, *self.errors]).astype(np.int64)


def has_scattered_keys(writes: RowWrites, state: ClusterState) -> bool:
    """Return True if another shard than its own may have the key of one of the rows. Raises PartitionUnknown."""
    if writes.rows is None or not list_scattered_indexes(writes.definition):
        return False
    # If equal partition values share a partition, only the other shards of a row's own partition may have its key.
    return not follows_partitions(writes.definition) or any(
        len(list_partition_shard_keys(state, writes.definition, shard)) > 1 for shard in set(map(int, writes.shards))
    )


def follow_resize(writes: RowWrites, resized: TableDefinition, state: ClusterState) -> RowWrites | None:
    """Return the write to check after a resize has given its table or partition the new definition ``resized``.

    Return None if no check is needed, because the write is a delete, or equal keys still meet on one shard.
    """
    table = resized if resized.partition is None else state.tables[resized.partition.table_uuid].definition
    if writes.rows is None or resized.shards == 1 or not list_scattered_indexes(table):
        return None
    # ``find_withheld_rows`` uses a row's shard key only to find its partition, so shard 0 stands in for all rows.
    first = make_shard_key(0 if resized.partition is None else resized.oid, 0)
    return replace(writes, definition=table, shards=np.full(len(writes.ids), first, np.int64))


async def find_withheld_rows(writes: RowWrites, state: ClusterState, run_trial: RunTrial) -> WithheldRows:
    """Ask each shard about all rows, and return those that have to stay unwritten. Raises PartitionUnknown."""
    table, count, rule = writes.definition, len(writes.ids), writes.rule or DEFAULT_RULE
    # These are all shards of the partitions to which the rows go.
    nearby_shards = {
        key for shard in set(map(int, writes.shards)) for key in list_partition_shard_keys(state, table, shard)
    }
    # An UPDATE expects a stored version of each row, which other shards would report as missing. So the trial expects
    # none. It still sends a list, because only then does a shard let the rows of an UPDATE swap their keys.
    expected = None if writes.expected is None else [None] * count
    trial = replace(writes, expected=expected, rule=msgspec.structs.replace(rule, is_trial=True))
    withheld, ids = WithheldRows(), set(writes.ids)
    # If equal values can be in different partitions, all shards of the table have to be asked.
    for shard in sorted(nearby_shards) if follows_partitions(table) else all_shard_keys(state, table):
        refused, errors = await run_trial(replace(trial, shards=np.full(count, shard, np.int64)))
        # An error counts only if it comes from a partition to which the write goes.
        withheld.errors.update(errors if shard in nearby_shards else {})
        for row, reason in refused.items():
            if isinstance(reason, KeyRefusal) and reason.owner in ids and not _stops_others(writes, reason):
                # An earlier row of the write has the key. Another shard may still refuse that row, which would
                # leave the key free, so this row has to be tried again afterwards.
                withheld.refused.setdefault(row, _OFFER_AGAIN)
            elif reason != _OFFER_AGAIN and _is_decisive(writes, reason, withheld.refused.get(row)):
                withheld.refused[row] = reason
                if isinstance(reason, KeyRefusal):
                    withheld.owner_shards[reason.owner] = shard
    failing = min((row for row, reason in withheld.refused.items() if _stops_others(writes, reason)), default=None)
    # A violation also withholds the later rows, or all rows, depending on the rule's scope.
    if failing is not None:
        violation = withheld.refused[failing]
        first_withheld = failing if rule.scope == "rest" else 0
        withheld.refused.update(dict.fromkeys(range(first_withheld, count), _OFFER_AGAIN))
        withheld.refused[failing] = violation
    # A row that has both an error and a refusal is reported only with its error.
    for row in withheld.errors:
        withheld.refused.pop(row, None)
    return withheld


def _stops_others(writes: RowWrites, reason: str | KeyRefusal) -> bool:
    """Return True if a refusal keeps other rows of the write from being written."""
    return writes.rule is not None and writes.rule.scope != "row" and writes.rule.is_violation(reason)


def _is_decisive(writes: RowWrites, reason: str | KeyRefusal, known: str | KeyRefusal | None) -> bool:
    """Return True if ``reason`` replaces the refusal ``known``, which another shard has given for the same row.

    A refusal that ON CONFLICT handles goes before a violation, and both go before ``_OFFER_AGAIN``.
    """
    rule = writes.rule or DEFAULT_RULE
    return known is None or known == _OFFER_AGAIN or (rule.is_violation(known) and not rule.is_violation(reason))
