"""Takes the fixes of known faults out again. Random histories have to find each, without a step that is made for it."""

from __future__ import annotations

import gc
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final
from unittest import mock

from msgspec.structs import replace

from cratepy.cluster.allocation import deciders, full_disks
from cratepy.cluster.metadata import snapshots
from cratepy.execution.engine import inputs
from cratepy.model.catalog import size_limits
from cratepy.model.cluster import view_dependencies
from cratepy.model.cluster.repositories import Repository
from cratepy.model.cluster.state import ClusterState
from cratepy.shards.cold.cache_maintenance import CacheMaintenance
from cratepy.shards.snapshots import contents
from cratepy.shards.snapshots.cold_damage import ColdDamage
from cratepy.shards.snapshots.identities import RepositoryIdentities
from cratepy.shards.snapshots.restored_placement import _Trial
from cratepy.storage.segment import blocks
from cratepy.storage.shard import Shard
from tests.simulation.database.generator import STEPS, draw_setup
from tests.simulation.database.history import History, explore, replay

_REPLACE_LEAVES: Final = inputs._replace_leaves


async def _agree(*_arguments: Any) -> bool:
    return True


def _forget_deletions(state: ClusterState, repository: Repository) -> ClusterState:
    return replace(
        state,
        cold_releases={key: kept for key, kept in state.cold_releases.items() if kept.repository != repository.name},
        cold_owners={name: owner for name, owner in state.cold_owners.items() if name != repository.name},
    )


def _replace_leaves_in_cycle(operator: Any, given: Iterator[Any]) -> Any:
    cycle: list[Any] = []
    cycle.append(cycle)
    return _REPLACE_LEAVES(operator, (cycle.append(fragment_input) or fragment_input for fragment_input in given))


#: The (object, attribute, replacement) patches of each mutant.
MUTANTS: Final[dict[str, tuple[tuple[Any, str, Any], ...]]] = {
    "a dropped column keeps the first type that is met": ((blocks, "choose_wider_field", lambda first, second: first),),
    "retention does not wait for a rollup whose owner is locked out": (
        (view_dependencies, "is_locked_out", lambda state, view, source: False),
    ),
    "a restore lacks the sequences": ((contents, "_gather_sequences", lambda *arguments: ()),),
    "a restore lacks the counters of serial columns": ((contents, "_gather_counters", lambda *arguments: {}),),
    "a restore keeps the cluster's settings of allocation": (
        (_Trial, "adopt_cluster_settings", lambda *arguments: []),
    ),
    "a restore keeps a table's settings of allocation": ((_Trial, "list_table_misfits", lambda *arguments: []),),
    "a full disk blocks the handover to a rollup": (
        (full_disks, "stores_rollup", lambda state, definition: False),
        (deciders, "stores_rollup", lambda state, definition: False),
    ),
    "an empty directory is taken for the repository": ((RepositoryIdentities, "_recognizes", _agree),),
    "pending deletions are forgotten with their repository": ((snapshots, "detach_deletions", _forget_deletions),),
    "a snapshot ignores that a cold file is damaged": ((ColdDamage, "check_shard", _agree),),
    "the cold cache ignores the watermarks": ((CacheMaintenance, "_list_watermarks", lambda self, disk_bytes: ()),),
    "a reference cycle keeps deleted files mapped": ((inputs, "_replace_leaves", _replace_leaves_in_cycle),),
    "retention by size takes the newest partition": (
        (size_limits, "_count_candidates", lambda periods, with_rows: len(periods)),
    ),
    "retention by size counts unmerged segments": ((Shard, "is_fully_merged", lambda self, segment_number: True),),
}


@contextmanager
def broken(name: str) -> Iterator[None]:
    """Activate a mutant. No garbage is collected meanwhile, because that could hide a reference cycle."""
    with ExitStack() as stack:
        if gc.isenabled():
            gc.disable()
            stack.callback(gc.enable)
        for where, what, instead in MUTANTS[name]:
            stack.enter_context(mock.patch.object(where, what, instead))
        yield


def find_mutant(name: str, seeds: Iterable[int]) -> History | None:
    """Return the first history of one node that fails with the mutant and passes without it, or None."""
    for seed in seeds:
        with broken(name):
            history = explore(draw_setup(seed, nodes=1), STEPS)
        if history.failure is not None and replay(history.setup, history.steps).failure is None:
            return history
    return None
