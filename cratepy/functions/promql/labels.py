"""Holds the label sets of many series as columns, and groups and orders them.

As in Prometheus, a label with an empty value is the same as a missing label.

A dashboard asks about the same series again and again. Their label sets then have the same *identity*, and so has what
is made of them here. Groups, orders and printed texts are cached by that identity.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import field
from operator import lt
from typing import Any, Final

import numpy as np
import pyarrow as pa
import xxhash

from cratepy.functions.promql.arrays import Indexes
from cratepy.limits import MIB
from cratepy.resources.caches import Cache, CacheName
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import from_numpy, view_numbers

#: The labels of the series that recent selectors have found, with their groups, orders and texts.
PROMQL_SELECTION_BYTES: Final = 32 * MIB

NAME: Final = "__name__"
#: The labels that describe a metric. An operation that changes the meaning of the values drops them.
METRIC_LABELS: Final = frozenset({NAME, "__type__", "__unit__"})
EMPTY: Final = pa.scalar("", pa.string())
#: UTF-8 never has this byte, so label values that are joined by it cannot be confused.
_SEPARATOR: Final = pa.scalar(b"\xff", pa.binary())
_END: Final = pa.scalar("\0", pa.string())
#: Python parses, groups, orders or prints this many label sets in the time that Arrow's kernels need to start.
FEW_SERIES: Final = 32
#: With more names than this, most series lack most labels, and Python only visits those that they have.
_DENSE_NAMES_MAX: Final = 40
#: The memory that a series takes in a column and in its copies, even if it lacks that label.
_CELL_BYTES: Final = 8
#: Many label sets of this size are not joined for grouping, which would take four times their memory.
_LONG_SET_BYTES: Final = 1_024
#: The memory of a cache entry, and of an array beyond its data.
_ENTRY_BYTES: Final = 1_024
_ARRAY_BYTES: Final = 512
#: The memory of a label in a dictionary, beyond its characters.
_PAIR_BYTES: Final = 160
#: The label sets that selectors have found, and what has been computed from them.
SELECTIONS: Final[Cache[Hashable, Any]] = Cache(CacheName.PROMQL_SELECTIONS, PROMQL_SELECTION_BYTES)


@dataclass(frozen=True, slots=True)
class Labels:
    """The label sets of ``count`` series. Each label has a column of strings without NULLs."""

    count: int
    columns: Mapping[str, pa.Array]
    #: True if the label sets are known to be distinct and in Prometheus' order.
    is_sorted: bool = field(default=False, compare=False)
    #: If this is set, all label sets with this identity are equal.
    identity: Hashable = field(default=None, compare=False)

    def column(self, name: str) -> pa.Array:
        """Return the values of a label, which are all empty if no series has it."""
        found = self.columns.get(name)
        return pa.repeat(EMPTY, self.count) if found is None else found


class _ListedColumns(Mapping[str, pa.Array]):
    """The label sets of a few series as dictionaries, from which a column is made only when someone asks for it.

    A host's panel groups, orders and prints its series without ever doing so.
    """

    __slots__ = ("_arrays", "sets")

    def __init__(self, names: Iterable[str], sets: Sequence[dict[str, str]]) -> None:
        """The names are sorted. Each of the ``sets`` is too, has no empty value, and is never changed."""
        self._arrays: dict[str, pa.Array | None] = dict.fromkeys(names)
        self.sets = sets

    def __getitem__(self, name: str) -> pa.Array:
        array = self._arrays[name]
        if array is None:
            array = self._arrays[name] = pa.array([label_set.get(name, "") for label_set in self.sets], pa.string())
        return array

    def __contains__(self, name: object) -> bool:
        return name in self._arrays

    def __iter__(self) -> Iterator[str]:
        return iter(self._arrays)

    def __len__(self) -> int:
        return len(self._arrays)


def find_dicts(labels: Labels) -> Sequence[Mapping[str, str]] | None:
    """Return what :func:`to_dicts` does if the label sets are held in that form, and otherwise None."""
    return labels.columns.sets if type(labels.columns) is _ListedColumns else None


def remember[T](labels: Labels, name: Hashable, compute: Callable[[], T], measure: Callable[[T], int]) -> T:
    """Return what ``compute`` makes of some label sets, through the cache if they have an identity.

    ``measure`` returns the bytes of the result, which nobody may change.
    """
    if labels.identity is None or labels.count <= 1 or type(labels.columns) is _ListedColumns:
        return compute()

    def build() -> tuple[T, int]:
        result = compute()
        return result, measure(result) + _ENTRY_BYTES

    found: T = SELECTIONS.get_or_build((labels.identity, name), build)
    return found


def count_bytes(labels: Labels) -> int:
    """Return the memory that label sets hold."""
    if (sets := find_dicts(labels)) is not None:
        # A character may take four bytes in a string, and as many in a column that is made later.
        characters = sum([len("".join([*label_set, *label_set.values()])) for label_set in sets])
        return 8 * characters + len(labels.columns) * (_ARRAY_BYTES + _PAIR_BYTES * len(sets))
    return sum([_ARRAY_BYTES + column.get_total_buffer_size() for column in labels.columns.values()])


def from_columns(count: int, columns: Mapping[str, pa.Array | pa.ChunkedArray]) -> Labels:
    """Build label sets from any Arrow arrays of strings, in which NULL means a missing label."""
    plain = {}
    for name, column in columns.items():
        if column.null_count < count:
            strings = column if column.type == pa.string() else column.cast(pa.string())
            strings = strings.combine_chunks() if isinstance(strings, pa.ChunkedArray) else strings
            plain[name] = strings.fill_null(EMPTY) if strings.null_count else strings
    return Labels(count, plain)


def from_dicts(sets: Sequence[Mapping[str, str]], admit: Callable[[int], object] = lambda _: None) -> Labels:
    """Build label sets from a dictionary for each series.

    With many names, ``admit`` is called before each column with the bytes of those so far. It may raise to stop.
    """
    names = sorted({name for label_set in sets for name in label_set})
    if len(names) <= _DENSE_NAMES_MAX:
        if len(sets) <= FEW_SERIES:
            ordered = [{name: value for name, value in sorted(label_set.items()) if value} for label_set in sets]
            return Labels(len(sets), _ListedColumns(names, ordered))
        return Labels(
            len(sets), {name: pa.array([label_set.get(name, "") for label_set in sets], pa.string()) for name in names}
        )
    owners: dict[str, list[int]] = {name: [] for name in names}
    for row, label_set in enumerate(sets):
        for name in label_set:
            owners[name].append(row)
    columns: dict[str, pa.Array] = {}
    for name, rows in owners.items():
        admit(_CELL_BYTES * len(sets) * (len(columns) + 1))
        positions: np.ndarray = np.zeros(len(sets), np.int64)
        positions[rows] = np.arange(1, len(rows) + 1)
        values = pa.array(["", *(sets[row][name] for row in rows)], pa.string())
        columns[name] = values.take(pa.array(positions, pa.int64()))
    return Labels(len(sets), columns)


def to_dicts(labels: Labels) -> list[dict[str, str]]:
    """Return a dictionary for each series, ordered by name and without the missing labels."""
    if (listed := find_dicts(labels)) is not None:
        return list(map(dict, listed))
    names = sorted(labels.columns)
    if not 0 < len(names) <= _DENSE_NAMES_MAX:
        sets: list[dict[str, str]] = [{} for _ in range(labels.count)]
        for name in names:
            owners = pc.binary_length(labels.columns[name]).to_numpy().nonzero()[0]
            values = labels.columns[name].take(pa.array(owners, pa.int64())).to_pylist()
            for row, value in zip(owners.tolist(), values, strict=True):
                sets[row][name] = value
        return sets
    rows = zip(*(labels.columns[name].to_pylist() for name in names), strict=True)
    return [{name: value for name, value in zip(names, row, strict=True) if value} for row in rows]


def describe(labels: Labels, row: int) -> str:
    """Return the labels of one series as Prometheus prints them in messages."""
    (label_set,) = to_dicts(take(labels, np.array([row])))
    return "{" + ", ".join(f"{name}={quote(value)}" for name, value in label_set.items()) + "}"


def quote(text: str) -> str:
    """Put a name or a value of a label in double quotes for a message."""
    return json.dumps(text, ensure_ascii=False)


def take(labels: Labels, rows: Indexes) -> Labels:
    """Return the label sets of the given rows."""
    if type(labels.columns) is _ListedColumns and len(rows) <= FEW_SERIES:
        numbers = rows.tolist()
        if numbers == list(range(labels.count)):
            return labels
        taken = _ListedColumns(labels.columns, [labels.columns.sets[number] for number in numbers])
        return Labels(len(numbers), taken, labels.is_sorted and numbers == sorted(set(numbers)))
    is_ascending = len(rows) <= 1 or not np.count_nonzero(rows[1:] <= rows[:-1])
    if is_ascending and len(rows) == labels.count:
        return labels
    rows = np.ascontiguousarray(rows, np.int64)

    def copy_rows() -> Labels:
        indexes = from_numpy(rows, pa.int64())
        columns = {name: column.take(indexes) for name, column in labels.columns.items()}
        return Labels(len(rows), columns, labels.is_sorted and is_ascending, identity)

    digest = None if labels.identity is None else xxhash.xxh3_128_digest(rows.tobytes())
    identity = None if digest is None else (labels.identity, digest)
    return remember(labels, digest, copy_rows, count_bytes)


def concat(parts: Sequence[Labels]) -> Labels:
    """Return the label sets of all parts, one part after the other."""
    if len(parts) == 1:
        return parts[0]
    names = sorted({name for part in parts for name in part.columns})
    listed = [part.columns.sets for part in parts if type(part.columns) is _ListedColumns]
    if len(listed) == len(parts) and sum(map(len, listed)) <= FEW_SERIES:
        sets = [label_set for part_sets in listed for label_set in part_sets]
        return Labels(len(sets), _ListedColumns(names, sets))
    columns = {name: pa.concat_arrays([part.column(name) for part in parts]) for name in names}
    identities = [part.identity for part in parts]
    identity = None if None in identities else ("concat", *identities)
    return Labels(sum(part.count for part in parts), columns, identity=identity)


def keep(labels: Labels, names: Collection[str]) -> Labels:
    """Remove all labels but the named ones."""
    return _pick_columns(labels, [name for name in labels.columns if name in names])


def drop(labels: Labels, names: Collection[str]) -> Labels:
    """Remove the named labels."""
    return _pick_columns(labels, [name for name in labels.columns if name not in names])


def _pick_columns(labels: Labels, names: Sequence[str]) -> Labels:
    if len(names) == len(labels.columns):
        return labels
    if (sets := find_dicts(labels)) is not None:
        picked = [{name: label_set[name] for name in names if name in label_set} for label_set in sets]
        # Without the metric's name, the series of a panel are usually still in order, and need not be sorted again.
        keys = [tuple(label_set.items()) for label_set in picked]
        return Labels(labels.count, _ListedColumns(names, picked), is_sorted=all(map(lt, keys, keys[1:])))
    identity = None if labels.identity is None else ("columns", labels.identity, *names)
    return Labels(labels.count, {name: labels.columns[name] for name in names}, identity=identity)


def with_column(labels: Labels, name: str, values: pa.Array) -> Labels:
    """Add or replace one label."""
    if (sets := find_dicts(labels)) is not None:
        return from_dicts(
            [{**label_set, name: value} for label_set, value in zip(sets, values.to_pylist(), strict=True)]
        )
    return Labels(labels.count, {**labels.columns, name: values})


def group(labels: Labels) -> tuple[Indexes, Indexes]:
    """Number the distinct label sets in the order of their first rows.

    Returns the number of each row, and the first row of each number.
    """
    if labels.count <= 1 or not labels.columns:
        return np.zeros(labels.count, np.int64), np.zeros(min(labels.count, 1), np.int64)
    if labels.is_sorted:
        return np.arange(labels.count), np.arange(labels.count)
    return remember(labels, "groups", lambda: _find_groups(labels), lambda found: 2 * found[0].nbytes)


def agree_in(labels: Labels, names: Collection[str]) -> bool:
    """Return True if all label sets have the same values of the named labels."""
    if (sets := find_dicts(labels)) is not None:
        return len({tuple(map(label_set.get, names)) for label_set in sets}) <= 1
    return len(group(keep(labels, names))[1]) <= 1


def number_keys(keys: Iterable[Hashable]) -> Indexes:
    """Number a few keys in the order of their first occurrences: ``7 9 7`` gives ``0 1 0``."""
    numbers: dict[Hashable, int] = {}
    return np.array([numbers.setdefault(key, len(numbers)) for key in keys], np.int64)


def _find_groups(labels: Labels) -> tuple[Indexes, Indexes]:
    if labels.count <= FEW_SERIES:
        keys = [tuple(label_set.items()) for label_set in find_dicts(labels) or to_dicts(labels)]
        first_rows: dict[Hashable, int] = {}
        for row, key in enumerate(keys):
            first_rows.setdefault(key, row)
        return _freeze(number_keys(keys)), _freeze(np.array(list(first_rows.values()), np.int64))
    if count_bytes(labels) > max(_LONG_SET_BYTES * labels.count, MIB):
        ids = _number_long_sets(labels)
    else:
        columns = [column.view(pa.binary()) for column in labels.columns.values()]
        joined = columns[0] if len(columns) == 1 else pc.binary_join_element_wise(*columns, _SEPARATOR)
        ids = _number_values(joined)
    is_first: np.ndarray = np.ones(labels.count, np.bool_)
    np.greater(ids[1:], np.maximum.accumulate(ids)[:-1], out=is_first[1:])
    return _freeze(ids), _freeze(is_first.nonzero()[0])


def _number_long_sets(labels: Labels) -> Indexes:
    """Number label sets one label at a time, the shortest first, which often tells all of them apart already."""
    ids: Indexes = np.zeros(labels.count, np.int64)
    for column in sorted(labels.columns.values(), key=lambda column: column.nbytes):
        ids = _number_values(from_numpy(ids * labels.count + _number_values(column), pa.int64()))
        if ids[-1] == labels.count - 1:
            break
    return ids


def _number_values(values: pa.Array) -> Indexes:
    return view_numbers(values.dictionary_encode().indices).astype(np.int64)


def sort_distinct(labels: Labels) -> tuple[Indexes, Labels]:
    """Return the distinct label sets in Prometheus' order, preceded by the row that each given one has among them."""
    if labels.count == 1:
        return np.zeros(1, np.int64), labels
    if (sets := find_dicts(labels)) is not None:
        keys = [tuple(label_set.items()) for label_set in sets]
        row_of_key = {key: row for row, key in enumerate(sorted(set(keys)))}
        columns = _ListedColumns(labels.columns, list(map(dict, row_of_key)))
        return np.array([row_of_key[key] for key in keys], np.int64), Labels(len(row_of_key), columns, is_sorted=True)
    ids, firsts = group(labels)
    distinct = take(labels, firsts)
    rows = order(distinct)
    return rows.argsort()[ids], Labels(distinct.count, take(distinct, rows).columns, is_sorted=True)


def order(labels: Labels) -> Indexes:
    """Return the rows in Prometheus' order, which compares the sorted names and values of the labels in turn."""
    if labels.count <= 1 or not labels.columns or labels.is_sorted:
        return np.arange(labels.count)
    return remember(labels, "order", lambda: _find_order(labels), lambda rows: rows.nbytes)


def _find_order(labels: Labels) -> Indexes:
    if labels.count <= FEW_SERIES:
        label_lists = [list(label_set.items()) for label_set in find_dicts(labels) or to_dicts(labels)]
        return _freeze(np.array(sorted(range(labels.count), key=label_lists.__getitem__), np.int64))
    names = sorted(labels.columns)
    # The names do not matter if all series have the same. A missing label shows as a separator without a value.
    keys = pc.binary_join_element_wise(*(labels.columns[name] for name in names), EMPTY, _END)
    if b"\0\0" in b"\0" + keys.buffers()[2]:
        pairs = []
        for name in names:
            column = labels.columns[name]
            pair = pc.binary_join_element_wise(pa.scalar(name, pa.string()), column, EMPTY, _END)
            pairs.append(pc.if_else(pc.equal(column, EMPTY), EMPTY, pair))
        keys = pc.binary_join_element_wise(*pairs, EMPTY)
    return _freeze(pc.array_sort_indices(keys).to_numpy().astype(np.int64))


def _freeze(rows: Indexes) -> Indexes:
    """Return an array that may be cached, after making it read-only."""
    rows.setflags(write=False)
    return rows
