"""Keeps what only this node knows when it joins a master that was elected with an older cluster state.

Two histories cannot be merged, so the node adopts the master's. Before it does, it saves its own state for the
operator, together with the shard copies that the other history has no safe use for.

A shard's *primary term* rises with each new primary. An *allocation id* names one copy of a shard, and ``in_sync``
lists the copies that have all acknowledged writes. ``applied_version`` is that of the last state which this process has
applied, or 0 if there is none.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from pathlib import Path

import msgspec

from cratepy.cluster.coordination.ancestry import drops_committed_states
from cratepy.cluster.state.state_log import StateDamaged
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import full_definition
from cratepy.model.cluster.state import ClusterState
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.kept_copies import KEPT_DIRECTORY, TABLES_DIRECTORY, find_copy_path, keep_copy, write_kept_file

logger = logging.getLogger(__name__)

_PROBLEM = "the cluster has lost changes of its state that this node has, as after a return to an older image of a disk"


def keep_lost_state(files: FileSystem, path: Path, old: ClusterState, new: ClusterState, applied_version: int) -> None:
    """Keep the state ``old`` and its copies in the node's directory if ``new`` lacks committed changes of it.

    Call this before ``new`` is saved, so that a crash repeats it. Raises OSError, and StateDamaged if the process has
    applied a state, because its open shards and its caches cannot go back.
    """
    if not drops_committed_states(old, new, applied_version=applied_version):
        return
    kept = path / KEPT_DIRECTORY
    files.make_directory(kept)
    write_kept_file(files, kept / f"cluster-state-{old.coordination.term}-{old.version}.json", msgspec.json.encode(old))
    if applied_version:
        raise StateDamaged(f"{_PROBLEM}. Start the node again: it then keeps its data in {kept}, and joins")
    logger.error("%s. This node's state is kept in %s", _PROBLEM, kept)
    for definition, shard, allocation_id in _list_unusable_copies(old, new):
        if files.exists(find_copy_path(path, definition.uuid, shard, allocation_id)):
            target = keep_copy(files, path, definition, shard, allocation_id)
            logger.error("this node's copy of [%s][%d] is kept in %s", definition.name, shard, target)
    for uuid in sorted(old.tables.keys() - new.tables.keys()):
        directory = path / TABLES_DIRECTORY / uuid
        if files.exists(directory) and not any(files.names(directory / name) for name in files.names(directory)):
            files.remove_tree(directory)  # It is empty, and would be reported as the files of an unknown table.


def _list_unusable_copies(old: ClusterState, new: ClusterState) -> Iterator[tuple[TableDefinition, int, str]]:
    """Yield the table, shard and allocation id of the copies that cannot be compared with those of the new state.

    Both histories may have used the same primary term for different writes, unless the copy is still in sync.
    """
    for uuid, table in old.tables.items():
        definition, other = full_definition(old, table), new.tables.get(uuid)
        # The new state would give the number of a lost column to the next one, which would then show its values.
        is_known = other is not None and _list_columns(definition) <= _list_columns(full_definition(new, other))
        # A copy is usable if the new state has it in sync too, in the same primary term or a later one.
        # A remote partition is served from a repository, so its local copies hold nothing that could be lost.
        for routing in () if definition.is_remote else table.routing:
            now = other.routing[routing.shard] if other is not None and is_known else None
            usable = now.in_sync if now is not None and now.primary_term >= routing.primary_term else ()
            yield from ((definition, routing.shard, name) for name in routing.in_sync if name not in usable)


def _list_columns(definition: TableDefinition) -> set[tuple[int, str]]:
    return {(column.oid, column.name) for column in definition.columns}
