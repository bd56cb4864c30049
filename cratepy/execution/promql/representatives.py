"""Leaves a list of names or values one stretch of each group of series that would add the same to it.

The names and labels of OTLP and line protocol are computed from rows, so a directory cannot list them. It can tell
which series agree in all that a list depends on, and the rows of one of those stand for the others.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.storage.read.series_selection import SegmentSeries
from cratepy.storage.segment.series_directory import DirectoryColumn, Stretches
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.types.memory_checks import reserve
from cratepy.work_budget import spend_bytes, spend_work

#: What a row has in a column. A boolean that is false has a state of its own.
_NULL, _VALUE, _FALSE, _NOT_STORED = range(4)
#: Rough times in nanoseconds for a column of a block, for a column of a stretch, and for describing a group.
_BLOCK_NS, _STRETCH_NS, _GROUP_NS = 3_000, 30, 2_000
_GROUP_BYTES: Final = 400


class ListDemand(msgspec.Struct, frozen=True):
    """What a list depends on. Columns are given by their sources."""

    #: The columns whose values count.
    columns: tuple[str, ...] = ()
    #: The objects of labels, each with the names of the labels whose values count.
    labels: tuple[tuple[str, frozenset[str]], ...] = ()
    #: Returns the names of the labels that depend on a key of those objects.
    name_labels: Callable[[str], Sequence[str]] | None = None
    #: The objects of which it counts whether each key is missing, empty or neither.
    keyed: tuple[str, ...] = ()
    #: The columns of which it counts whether they are NULL or false, which may differ between the rows of a series.
    nullable: tuple[str, ...] = ()
    #: A column and some of its values. All rows of the series with those are needed.
    exempt: tuple[str, frozenset[str]] | None = None


class _Trait(msgspec.Struct, frozen=True):
    """A code of at least 0 for each stretch, and a function that returns the meanings of codes in any segment."""

    codes: np.ndarray
    describe: Callable[[np.ndarray], Sequence[Hashable]]


class _Choice(msgspec.Struct, frozen=True):
    """The stretches that one segment needs, their groups, and whether each is certain to have a selected row.

    The group is None for a stretch that belongs to none.
    """

    stretches: Stretches
    groups: Sequence[Hashable]
    is_certain: Sequence[bool]


class Representatives:
    """Reduces the segments of one scan. A group that an earlier segment has supplied is left out of the later ones."""

    def __init__(self, demand: ListDemand, check: Callable[[], None]) -> None:
        self._demand, self._check = demand, check
        self._supplied: set[Hashable] = set()

    def reduce(self, selected: Sequence[SegmentSeries]) -> None:
        """Drop the stretches that add nothing, in the segments whose directories have what the list depends on."""
        for one in sorted(selected, key=lambda one: not one.has_all_times):
            self._check()
            if not _has_columns(self._demand, one):
                continue
            make = partial(_choose, self._demand, one)
            if one.series is None and one.has_all_times:
                choice = one.directory.file.cached((self._demand, one.live.generation), make)
            else:
                choice = make()[0]
            spend_work(_GROUP_NS * len(choice.groups) // 8)
            reserve("a PromQL query", 0, work_bytes=_GROUP_BYTES * len(choice.groups))
            one.reduce_to(choice.stretches.take(np.array([own not in self._supplied for own in choice.groups], bool)))
            pairs = zip(choice.groups, choice.is_certain, strict=True)
            self._supplied.update([group for group, is_certain in pairs if is_certain and group is not None])


def _has_columns(demand: ListDemand, one: SegmentSeries) -> bool:
    objects = (*(source for source, _ in demand.labels), *demand.keyed)
    has_objects = all(one.directory.list_labels(source) is not None for source in objects)
    return has_objects and all(one.directory.has_column(source, one.layout) for source in demand.columns)


def _choose(demand: ListDemand, one: SegmentSeries) -> tuple[_Choice, int]:
    """Return the first certain stretch of each group, or all if it has none, and the size of that choice."""
    stretches = one.stretches
    if not len(stretches):
        return _Choice(stretches, (), ()), 0
    stretches = stretches.take(stretches.first_rows.argsort())  # The first ones lie in the fewest blocks.
    states, is_grouped = _read_states(demand.nullable, one, stretches)
    if demand.exempt is not None and (column := one.directory.find_column(demand.exempt[0], one.layout)):
        is_grouped &= ~np.isin(column.read_codes()[stretches.series], column.find(demand.exempt[1]))
    traits = [states, *_list_traits(demand, one, stretches.series)]
    groups, is_certain = _combine([trait.codes for trait in traits]), one.have_selected_rows(stretches)
    indexes, candidates = np.arange(len(groups)), (is_certain & is_grouped).nonzero()[0]
    firsts: np.ndarray = np.full(len(groups), len(groups))
    np.minimum.at(firsts, groups[candidates], candidates)
    kept = (~is_grouped | (firsts[groups] == indexes) | (firsts[groups] == len(groups))).nonzero()[0]
    spend_bytes(_GROUP_NS * len(kept))
    reserve("a PromQL query", 0, work_bytes=_GROUP_BYTES * len(kept))
    described = zip(*(trait.describe(trait.codes[kept]) for trait in traits), strict=True)
    found = [group if own else None for group, own in zip(described, is_grouped[kept].tolist(), strict=True)]
    return _Choice(stretches.take(kept), found, is_certain[kept].tolist()), _GROUP_BYTES * len(kept)


def _combine(codes: Sequence[np.ndarray]) -> np.ndarray:
    """Return a number for each distinct combination of codes, counting from 0."""
    groups: np.ndarray = np.zeros(len(codes[0]), np.int64)
    count = 1
    for own in codes:
        spend_bytes(_STRETCH_NS * len(own))
        if count * (size := int(own.max()) + 1) >= 2**62:
            groups, count = np.unique(groups, return_inverse=True)[1], len(groups)
        groups, count = groups * size + own, count * size
    numbers: np.ndarray = np.unique(groups, return_inverse=True)[1]
    return numbers


# --- what is constant in a series ------------------------------------------------------------------------------------


def _list_traits(demand: ListDemand, one: SegmentSeries, series: np.ndarray) -> Iterator[_Trait]:
    directory = one.directory
    for source in demand.columns:
        column = directory.find_column(source, one.layout)
        assert column is not None
        yield _read_values(source, column, series)
    for source, names in demand.labels:
        for key, entry in (directory.list_labels(source) or {}).items():
            if not names.isdisjoint((key,) if demand.name_labels is None else demand.name_labels(key)):
                yield _read_values((source, key), directory.open_column(entry), series)
    for source in demand.keyed:
        if entries := directory.list_labels(source):
            yield _read_keys(source, {key: directory.open_column(entry) for key, entry in entries.items()}, series)


def _read_values(name: Hashable, column: DirectoryColumn, series: np.ndarray) -> _Trait:
    def describe(codes: np.ndarray) -> list[Hashable]:
        return [(name, value) for value in column.take_values(codes - 1).to_pylist()]

    return _Trait(column.read_codes()[series] + 1, describe)


def _read_keys(source: str, columns: dict[str, DirectoryColumn], series: np.ndarray) -> _Trait:
    """Return which keys of an object each series has, and which of those are empty."""
    reserve("a PromQL query", 0, work_bytes=len(columns) * len(series))
    states = []
    for column in columns.values():
        codes = column.read_codes()[series]
        states.append((codes >= 0).astype(np.uint8) + (codes >= column.bisect("")[1]))
    patterns = _combine(states)
    examples: np.ndarray = np.empty(int(patterns.max()) + 1, np.int64)
    examples[patterns] = np.arange(len(patterns))

    def describe(codes: np.ndarray) -> list[Hashable]:
        used = np.unique(codes)
        spend_bytes(_STRETCH_NS * len(used) * len(columns))
        rows = zip(*(own[examples[used]].tolist() for own in states), strict=True)
        keys = (frozenset(pair for pair in zip(columns, row, strict=True) if pair[1]) for row in rows)
        meanings = dict(zip(used.tolist(), keys, strict=True))
        return [(source, meanings[code]) for code in codes.tolist()]

    return _Trait(patterns, describe)


# --- what may differ between its rows --------------------------------------------------------------------------------


def _read_states(sources: tuple[str, ...], one: SegmentSeries, stretches: Stretches) -> tuple[_Trait, np.ndarray]:
    """Return the states of some columns in ascending stretches, and a mask of the stretches whose rows all agree."""
    segment, numbers = one.live.segment, dict[bytes, int]()
    codes: np.ndarray = np.zeros(len(stretches), np.int64)
    is_uniform: np.ndarray = np.ones(len(stretches), bool)
    cuts = np.asarray(stretches.first_rows.searchsorted(segment.starts))
    for index in (cuts[1:] > cuts[:-1]).nonzero()[0].tolist():
        spend_work(_BLOCK_NS * 4)
        own, make = slice(cuts[index], cuts[index + 1]), partial(_split_block, segment.blocks[index], sources)
        starts, pieces, states = one.directory.file.cached(("states", index, sources), make)
        firsts: np.ndarray = stretches.first_rows[own] - segment.starts[index]
        places = starts.searchsorted(firsts, side="right")
        is_uniform[own] = places == starts.searchsorted(firsts + stretches.lengths[own])
        codes[own] = np.array([numbers.setdefault(state, len(numbers)) for state in states])[pieces[places - 1]]
    meanings = list(numbers)
    return _Trait(codes, lambda used: [meanings[code] for code in used.tolist()]), is_uniform


def _split_block(block: StoredBlock, sources: Sequence[str]) -> tuple[tuple[np.ndarray, np.ndarray, list[bytes]], int]:
    """Divide a block where the state of a column changes. Return the pieces, and their size in bytes.

    They are given as the start of each, the index of its states, and the distinct states of all columns.
    """
    spend_bytes(_BLOCK_NS * len(sources))
    columns = [_read_column_states(block, source) for source in sources]
    is_first: np.ndarray = np.zeros(block.row_count, bool)
    is_first[0] = True
    for own in columns:
        if len(own) > 1:
            is_first[1:] |= own[1:] != own[:-1]
    starts = is_first.nonzero()[0]
    columns = [own.take(starts, mode="clip") for own in columns] or [np.zeros(1, np.uint8)]
    _, examples, pieces = np.unique(_combine(columns), return_index=True, return_inverse=True)
    states = [row.tobytes() for row in np.stack([own[examples] for own in columns], axis=1)]
    return (starts, pieces, states), starts.nbytes + pieces.nbytes + len(states) * (len(sources) + _GROUP_BYTES)


def _read_column_states(block: StoredBlock, source: str) -> np.ndarray:
    """Return the state of each row in a column, or one state if its statistics show that all rows have it."""
    if (chunk := block.chunk_metadata(source)) is None:
        return np.array([_NOT_STORED], np.uint8)
    is_boolean = block.schema.field(source).type == pa.bool_()
    if chunk.null_count == block.row_count or not (chunk.null_count or is_boolean):
        return np.array([_NULL if chunk.null_count else _VALUE], np.uint8)
    values = block.values(source, None)
    states: np.ndarray = values.is_valid().to_numpy(zero_copy_only=False).astype(np.uint8)
    if is_boolean:
        states[~values.fill_null(True).to_numpy(zero_copy_only=False)] = _FALSE
    return states
