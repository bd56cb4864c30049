"""Applies commands about sequences and their counters to the cluster state.

A node reserves a range of values by advancing the counter with a compare-and-set. If two nodes have both seen it at
100, the first succeeds and the second gets VersionConflict. ``setval`` and RESTART raise the counter's *epoch*, which
makes the nodes discard their ranges.
"""

from __future__ import annotations

from typing import assert_never

from msgspec.structs import replace

from cratepy.cluster.metadata.table_commands import relation_exists, with_definitions
from cratepy.errors import DependentObjects, RelationAlreadyExists, RelationUnknown, VersionConflict
from cratepy.model.catalog.sequences import Counter, SequenceDefinition, choose_farther
from cratepy.model.cluster.commands import CreateSequence, DropSequences, ReserveNumbers, SequenceCommand, SetCounter
from cratepy.model.cluster.dependencies import find_tables_with_default
from cratepy.model.cluster.recreation import find_recreatable_sequence, record_recreation
from cratepy.model.cluster.state import ClusterState


def change_sequences(state: ClusterState, command: SequenceCommand) -> ClusterState:
    """Create or drop sequences, or reserve or set a counter's values, and return the new state."""
    match command:
        case CreateSequence(name=name):
            # A recovery script may create a sequence that a restore has already brought back.
            restored = find_recreatable_sequence(state, name)
            if restored is not None and restored.options.increment * command.options.increment > 0:
                return _recreate_sequence(state, restored, command)
            if relation_exists(state, name) or any(known.name == name for known in state.all_sequences()):
                if command.if_not_exists:
                    return state
                raise RelationAlreadyExists(f"Relation '{name}' already exists.")
            made = SequenceDefinition(name=name, oid=state.next_oid, options=command.options)
            return replace(state, sequences={**state.sequences, made.key: made}, next_oid=state.next_oid + 1)
        case DropSequences():
            return _drop_sequences(state, command)
        case ReserveNumbers(key=key, seen=seen):
            if state.counters.get(key) != seen:
                raise VersionConflict("Another node has reserved numbers of the sequence at the same time")
            return _with_counter(state, key, Counter(command.last, epoch=0 if seen is None else seen.epoch))
        case SetCounter(key=key):
            epoch = state.counters.get(key, Counter(0)).epoch + 1
            return _with_counter(state, key, Counter(command.last, command.is_taken, epoch))
        case _:
            assert_never(command)


def _recreate_sequence(state: ClusterState, restored: SequenceDefinition, command: CreateSequence) -> ClusterState:
    """Advance a restored sequence to the command's START. Without IF NOT EXISTS, it gets the other options too."""
    key = restored.key
    sequence = restored if command.if_not_exists else replace(restored, options=command.options)
    saved = state.counters.get(key, Counter(sequence.options.start, is_taken=False))
    requested = Counter(command.options.start, is_taken=False, epoch=saved.epoch)
    state = _with_counter(state, key, choose_farther(saved, requested, sequence.options.increment))
    return record_recreation(replace(state, sequences={**state.sequences, key: sequence}), sequence_key=key)


def _with_counter(state: ClusterState, key: str, counter: Counter) -> ClusterState:
    """Return the state with a sequence's counter set. Raise RelationUnknown if the sequence was dropped."""
    if key not in state.counters and all(known.key != key for known in state.all_sequences()):
        raise RelationUnknown("The sequence was dropped at the same time")
    return replace(state, counters={**state.counters, key: counter})


def _drop_sequences(state: ClusterState, command: DropSequences) -> ClusterState:
    """Drop the sequences. Column defaults that use them are removed with CASCADE, and otherwise raise
    DependentObjects.
    """
    sequences = [state.sequences[key] for key in command.keys if key in state.sequences]
    if not sequences:
        return state
    defaults = {sequence.default_sql for sequence in sequences}
    users = find_tables_with_default(state, sequences)
    if users and not command.cascade:
        raise DependentObjects(f"Cannot drop a sequence that a default of {users[0].name} uses, except with CASCADE")
    for table in users:
        columns = tuple(replace(c, default_sql=None) if c.default_sql in defaults else c for c in table.columns)
        state = with_definitions(state, (replace(table, columns=columns),))
    return replace(
        state,
        sequences={key: known for key, known in state.sequences.items() if key not in command.keys},
        counters={key: known for key, known in state.counters.items() if key not in command.keys},
    )
