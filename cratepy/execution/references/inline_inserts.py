"""Checks the parents of one new row on the event loop, so that its INSERT needs neither a transaction nor a lock.

This works if the primaries of the row and of its parents are on this node. The row is written in the same turn of the
event loop. A transaction that deletes a parent has either locked it before that, which this notices, or it looks for
children in a later turn, and then finds the row.

A *parent* is a row that a foreign key refers to, and a *child* is the row that refers to it. A *copy* is this node's
instance of a shard. A *locator* computes a parent's id and shard from its primary key, and a *source* is a column's
name in storage.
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
            indexes = list(map(row.schema.get_field_index, sources))
            key = tuple([row.values[index] for index in indexes])
            # The row lacks a column, or its key is partly NULL. The general check decides those.
            if -1 in indexes or (None in key and key.count(None) < len(key)):
                return False
            # A key of only NULLs needs no parent.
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
        # Give up if the primary is elsewhere, if it would have to open its files first, or if it has just taken over
        # and may still lack commits.
        if copy is None or copy.is_idle or copy.drafts.is_recovering:
            return False
        # Drafts are the uncommitted work of transactions. One whose lock conflicts with KEY SHARE may delete the row.
        if any(copy.drafts.list_holders(ids, LockMode.KEY_SHARE, None)):
            return False
        # `run_if_warm` returns None instead of the missing ids if the lookup would take too long for the event loop.
        # `position_to_await` returns None if the row depends on no write that could still be lost.
        return run_if_warm(copy.list_missing, ids) == [] and copy.position_to_await(ids) is None


def _prepare_check(reference: Reference) -> _Check:
    child, parent = get_child_side(reference), get_parent_side(reference)
    # A key is *validated* once all existing rows have been checked. After a failover, the child is sent again to a new
    # primary. If that does not have the row yet, it refuses it only for a validated key, so other keys cannot use this
    # path. Neither can keys whose values need converting.
    is_simple = reference.key.is_validated and all(map(has_same_values, child.types, parent.types))
    return _Check(child.sources, make_locator(parent) if is_simple else None)
