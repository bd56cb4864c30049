"""Defines deliberate bugs in replication, each of which the explorer must find.

Node bugs are keywords that :class:`tests.simulation.replication.World` understands. Master bugs are patched functions.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Any, Final
from unittest import mock

import msgspec

from cratepy.cluster.allocation import allocation, shard_copies
from cratepy.model.cluster.state import ShardCopy, ShardRouting
from cratepy.shards.replication.group import ReplicationGroup
from tests.simulation.replication import explore

SEEDS_MAX: Final = 4_000
replace = msgspec.structs.replace

#: The node bugs, by keyword.
NODE_MUTANTS: Final = {
    "lease": "a node is given up while it may still be read",
    "strike": "a lost copy is not waited for although the master has not marked it stale",
    "empty": "a missing in-sync copy is recreated empty",
    "dirty": "writes above the global checkpoint are read",
    "fence": "a replica obeys a demoted primary",
    "tail": "a replica keeps operations that the new primary lacks",
    "early": "a replica acknowledges an operation before it has arrived",
    "join": "a copy is reported in sync before the primary tracks it",
    "initial": "the first writes of a shard do not wait for its initial replicas",
    "attempt": "a started report from before the copy was marked stale is accepted",
}


def _any_copy_leads(routing: ShardRouting, place: shard_copies.Placement) -> ShardRouting:
    named = tuple(copy.allocation_id for copy in routing.copies if copy.allocation_id)
    chosen = _with_primary(replace(routing, in_sync=named) if routing.in_sync else routing, place)
    return replace(chosen, in_sync=routing.in_sync)


def _without_fence(routing: ShardRouting, new: ShardCopy) -> ShardRouting:
    moved = _with_place_taken(routing, new)
    kept = tuple(copy for copy in moved.copies if copy.state != "leaving")
    names = {copy.allocation_id for copy in kept}
    return replace(moved, copies=kept, in_sync=tuple(name for name in moved.in_sync if name in names))


def _same_term(routing: ShardRouting, old: ShardCopy, new: ShardCopy) -> ShardRouting:
    return replace(_led_by(routing, old, new), primary_term=max(routing.primary_term, 1))


def _lost_is_struck_off(routing: ShardRouting, gone: set[str], fresh: set[str]) -> ShardRouting:
    left = {copy.allocation_id for copy in routing.copies if copy.node_id in gone}
    changed = _without_nodes(routing, gone, fresh)
    kept = tuple(name for name in changed.in_sync if name not in left)
    return replace(changed, in_sync=kept) if kept != changed.in_sync else changed


def _forgets_who_joins(self: ReplicationGroup, in_sync: Any, others: Any) -> None:
    self._joining.clear()
    _update(self, in_sync, others)


_with_primary = shard_copies._assign_primary
_with_place_taken = shard_copies._finish_relocation
_led_by = shard_copies._promote
_update = ReplicationGroup.update
_without_nodes = allocation._apply_membership_to_shard

#: The bugs of the master or a primary, each as (object, attribute, replacement).
RULE_MUTANTS: Final[dict[str, tuple[Any, str, Callable[..., Any]]]] = {
    "a copy that is not in sync is promoted": (shard_copies, "_assign_primary", _any_copy_leads),
    "a relocated primary leaves the in-sync set immediately": (shard_copies, "_finish_relocation", _without_fence),
    "a new primary has the term of the old one": (shard_copies, "_promote", _same_term),
    "a copy whose node left is marked stale immediately": (
        allocation,
        "_apply_membership_to_shard",
        _lost_is_struck_off,
    ),
    "a copy that joins is forgotten with the next state": (ReplicationGroup, "update", _forgets_who_joins),
}


@contextlib.contextmanager
def broken(name: str) -> Iterator[str]:
    """Activate the mutant, and yield the keyword to pass to `World`."""
    if name in NODE_MUTANTS:
        yield name
        return
    where, what, instead = RULE_MUTANTS[name]
    with mock.patch.object(where, what, instead):
        yield ""


def find_violation(name: str, steps: int) -> str | None:
    """Return the violation that the explorer finds for the mutant, or None."""
    with broken(name) as word:
        return explore(range(SEEDS_MAX), steps, word)[1]
