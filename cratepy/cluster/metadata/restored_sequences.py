"""Adds the sequences and counters of a restore to the cluster state. A restore never moves a counter back."""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.model.catalog.catalog_objects import ForeignTable
from cratepy.model.catalog.sequences import Counter, SequenceDefinition, choose_farther, own_sequence
from cratepy.model.cluster.commands import BeginRestore
from cratepy.model.cluster.state import ClusterState


def restore_sequences(state: ClusterState, command: BeginRestore) -> ClusterState:
    """Return the state, which has the restored tables already, with the sequences and counters of the restore."""
    return _restore_named_sequences(_restore_column_counters(state, command), command)


def _restore_column_counters(state: ClusterState, command: BeginRestore) -> ClusterState:
    """Advance the counters of the restored tables, and of the existing tables that receive partitions."""
    counters: dict[str, Counter] = {}
    for restored in command.tables:
        if not restored.counters:
            continue
        table = state.tables.get(restored.definition.uuid) or state.table(restored.definition.name)
        assert table is not None
        for column in table.definition.columns:
            saved = restored.counters.get(column.oid)
            if saved is not None and column.identity is not None:
                sequence = own_sequence(table.definition, column)
                counters[sequence.key] = _advance(sequence, state.counters.get(sequence.key), saved)
    return replace(state, counters={**state.counters, **counters}) if counters else state


def _restore_named_sequences(state: ClusterState, command: BeginRestore) -> ClusterState:
    """Create the missing sequences. One that exists keeps its options, because other tables may use it."""
    if not command.sequences:
        return state
    existing = {sequence.name: sequence for sequence in state.all_sequences()}
    taken_names = {table.definition.name for table in state.tables.values()}
    taken_names.update(view.name for view in state.views.values())
    taken_names.update(table.name for table in state.objects_of_kind(ForeignTable))
    sequences = dict(state.sequences)
    counters = dict(state.counters)
    next_oid = state.next_oid
    for saved in command.sequences:
        sequence = existing.get(saved.name)
        if sequence is None and saved.name not in taken_names:
            sequence = SequenceDefinition(name=saved.name, oid=next_oid, options=saved.options)
            sequences[sequence.key] = sequence
            next_oid += 1
            if saved.counter is not None:
                counters[sequence.key] = saved.counter
        elif sequence is not None and saved.counter is not None and saved.is_continued_by(sequence):
            unused = Counter(sequence.options.start, is_taken=False, is_restored=sequence.owner is not None)
            counters[sequence.key] = _advance(sequence, counters.get(sequence.key, unused), saved.counter)
    return replace(state, sequences=sequences, counters=counters, next_oid=next_oid)


def _advance(sequence: SequenceDefinition, present: Counter | None, saved: Counter) -> Counter:
    """Return a counter that repeats the numbers of neither the present nor the saved one."""
    if present is None:
        return replace(saved, is_restored=True)
    farther = choose_farther(present, saved, sequence.options.increment)
    # Even if the present counter is ahead, the ranges that nodes have reserved from it may have saved numbers.
    return replace(farther, epoch=present.epoch + 1, is_restored=present.is_restored)
