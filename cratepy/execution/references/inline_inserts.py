"""Checks the parents of one new row on the event loop, so that its INSERT needs neither a transaction nor a lock.

This works if the primaries of the row and of its parents are on this node. The row is written in the same turn of the
event loop. A transaction that deletes a parent has either locked it before that, which this notices, or it looks for
children in a later turn, and then finds the row.
"""

from __future__ import annotations

from typing import NamedTuple

from cratepy.cluster.service import ClusterService
from cratepy.errors import PartitionUnknown
from cratepy.execution.references.key_values import get_child_side, get_parent_side, has_same_values
from cratepy.execution.references.parents import ParentLocator, make_locator
from cratepy.execution.writes.routing.router import WriteRouter
from cratepy.model.cluster.partitions import resolve_shard_key
from cratepy.model.cluster.references import Reference, find_references
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.transactions import LockMode
from cratepy.resources.work_budget import run_if_warm
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.storage.shard import Shard


class _Check(NamedTuple):
    """What the check of one foreign key needs. Without a locator, only a key of NULLs passes."""

    sources: list[str]
    locator: ParentLocator | None


class InlineInserts:
    """Decides which rows of children may be inserted without a transaction. Use it only on the event loop."""

    def __init__(self, cluster: ClusterService, router: WriteRouter) -> None:
        self._cluster = cluster
        self._router = router
        #: The checks of each table and partition that has been written under this cluster state.
        self._state: ClusterState | None = None
        self._checks: dict[str, list[_Check]] = {}

    def has_its_parents(self, copy: Shard, row: TupleRow) -> bool:
        """Return True if the row may be written now. After False, its statement has to run in a transaction."""
        if (state := self._cluster.state) is not self._state:
            self._state, self._checks = state, {}
        if (checks := self._checks.get(copy.table_uuid)) is None:
            references = find_references(state, copy.table_uuid).to_parents
            checks = self._checks[copy.table_uuid] = list(map(_prepare_check, references))
        for sources, locator in checks:
            places = list(map(row.schema.get_field_index, sources))
            key = tuple([row.values[place] for place in places])
            # The row lacks a column, or its key is partly NULL. The general check decides those.
            if -1 in places or (None in key and key.count(None) < len(key)):
                return False
            if None not in key and (locator is None or not self._is_lasting(state, locator, key)):
                return False
        return True

    def _is_lasting(self, state: ClusterState, locator: ParentLocator, key: tuple[object, ...]) -> bool:
        """Return True if a local primary has a durable row with this key, and nobody is deleting it."""
        ids, (shard_key,) = locator.locate(state, [key])
        try:
            copy, _ = self._router.local_primary(state, *resolve_shard_key(state, locator.table, shard_key))
        except PartitionUnknown:
            return False
        if copy is None or copy.is_idle or copy.drafts.is_recovering:
            return False
        if any(copy.drafts.list_holders(ids, LockMode.KEY_SHARE, None)):
            return False
        return run_if_warm(copy.list_missing, ids) == [] and copy.position_to_await(ids) is None


def _prepare_check(reference: Reference) -> _Check:
    child, parent = get_child_side(reference), get_parent_side(reference)
    # After a failover, the row is sent again. Only for a validated key does the new primary refuse it if it is missing.
    is_simple = reference.key.is_validated and all(map(has_same_values, child.types, parent.types))
    return _Check(child.sources, make_locator(parent) if is_simple else None)
