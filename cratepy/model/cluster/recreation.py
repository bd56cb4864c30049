"""Lets a script create a schema or an unused sequence once more, after a restore has brought it back.

Snapshots of version 0.4.0 and earlier have neither, so scripts for a recovery create them after the restore. An error
would stop such a script halfway, on the day of a disaster.
"""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.sequences import SequenceDefinition
from cratepy.model.cluster.snapshots import RunningRestore
from cratepy.model.cluster.state import ClusterState


def record_new_objects(restore: RunningRestore, before: ClusterState, after: ClusterState) -> RunningRestore:
    """Return the restore with the schemas and sequences that it has created, or that an earlier attempt has left."""
    keys = [key for key in after.sequences if key not in before.sequences or _is_unused_since_restore(before, key)]
    return replace(
        restore,
        new_schemas=tuple(sorted(set(after.schemas).difference(before.schemas))),
        new_sequences={key: after.counters.get(key) for key in keys},
    )


def may_recreate_schema(state: ClusterState, name: str) -> bool:
    return any(name in restore.new_schemas for restore in state.restores.values())


def find_recreatable_sequence(state: ClusterState, name: RelationName) -> SequenceDefinition | None:
    """Return the sequence of this name if a restore has created it, and nothing has used it since."""
    for key, sequence in state.sequences.items():
        if sequence.name == name and _is_unused_since_restore(state, key):
            return sequence
    return None


def record_recreation(state: ClusterState, *, schema: str = "", sequence_key: str = "") -> ClusterState:
    """Return the state in which a further CREATE of the schema or sequence fails as usual."""
    restores = dict(state.restores)
    for restore in state.restores.values():
        if schema in restore.new_schemas or sequence_key in restore.new_sequences:
            restores[restore.id] = replace(
                restore,
                new_schemas=tuple(name for name in restore.new_schemas if name != schema),
                new_sequences={key: saved for key, saved in restore.new_sequences.items() if key != sequence_key},
            )
    return replace(state, restores=restores)


def _is_unused_since_restore(state: ClusterState, key: str) -> bool:
    position = (key, state.counters.get(key))
    return any(position in restore.new_sequences.items() for restore in state.restores.values())
