"""Reads OpenTelemetry's data points as the series that Prometheus would make of them.

=========================  =======================================================================
``kind``                   Series
=========================  =======================================================================
gauge, sum                 ``name``
histogram                  ``name_sum``, ``name_count``, and ``name_bucket`` for each ``le``
summary                    ``name_sum``, ``name_count``, and ``name`` for each ``quantile``
exponential_histogram      ``name``, a native histogram
any                        ``target_info`` for the resource, which is 1 at the time of each point
=========================  =======================================================================

The fields of the input are named like the columns of the table, and any but ``metric`` and ``kind`` may be missing.
Names and labels are computed once for each stored series. Values are computed only when they are read.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from cratepy import limits
from cratepy.caches import Cache, CacheName
from cratepy.execution.promql.sample_rows import (
    DerivedRows,
    InputRows,
    Positions,
    Runs,
    SampleRows,
    as_column,
    encode_values,
    find_runs,
    keep_runs_with_values,
    read_array,
    read_values,
)
from cratepy.functions.promql import otlp_names
from cratepy.functions.promql.arrays import expand_runs, owners_of, to_offsets
from cratepy.functions.promql.matchers import list_accepted, select_values
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.promql import NAME_LABEL, Selector
from cratepy.model.plan.relations import Item, SeriesInput
from cratepy.types.data_types import BOOLEAN, DOUBLE, TypeKind
from cratepy.work_budget import spend_bytes, spend_work

LabelSet = Mapping[str, str]
#: Some runs, the input that reads their samples, and the indexes of their label sets.
_Piece = tuple[Runs, SeriesInput, list[int]]
#: Computes a column for the rows at some positions.
_Derive = Callable[[np.ndarray], pa.Array]

_IDENTITY: Final = ("metric", "kind", "unit", "is_monotonic", "attributes", "resource")
#: The ending of the name, the label, and the columns with the label's values and the samples, for the kinds with lists.
_LISTS: Final = {
    "histogram": ("_bucket", "le", "bucket_bounds", "bucket_counts"),
    "summary": ("", "quantile", "quantiles", "quantile_values"),
}
_IS_STALE: Final = Column(-1, "is_stale", BOOLEAN)
#: The memory of a cached series, and of each of its labels apart from the characters.
_SERIES_BYTES, _LABEL_BYTES = 700, 130
#: Rough times in nanoseconds: for the rows of a block, for a run or a metric in them, and for describing a series.
_PART_NS, _RUN_NS, _DESCRIPTION_NS = 200_000, 10_000, 60_000


class _Series(msgspec.Struct, frozen=True, eq=False):
    """A stored series. ``target`` has the labels of its ``target_info``, if it has one."""

    name: str
    kind: str
    labels: LabelSet
    target: tuple[tuple[str, str], ...]


#: The key is a segment, the stored columns that were read, and the key of the series.
_SERIES: Final[Cache[tuple[Hashable, Hashable, Hashable], _Series]] = Cache(
    CacheName.PROMQL_LABELS, limits.PROMQL_LABEL_CACHE_BYTES
)


class OtlpSeries:
    """Finds the series in the rows of one input that can match a selector, and appends their labels to a list."""

    def __init__(self, one: InputRows, selector: Selector, label_sets: list[LabelSet]) -> None:
        self._input, self._label_sets = one, label_sets
        self._columns = {field.name: as_column(field.expression) for field in one.given.fields}
        self._keys = list(map(as_column, one.given.keys))
        self._signature = tuple(one.sources.get(self._columns[name].id) for name in _IDENTITY if name in self._columns)
        self._signature += one.given.promoted
        of_names = [matcher for matcher in selector.matchers if matcher.name == NAME_LABEL]
        self._accepts = functools.cache(lambda name: bool(select_values(of_names, [name])))
        self._may_match = functools.cache(otlp_names.make_metric_test(selector.matchers))
        self._listed = [
            (matcher.name, frozenset(values))
            for matcher in selector.matchers
            if matcher.name not in (NAME_LABEL, "le", "quantile") and (values := list_accepted(matcher)) is not None
        ]
        self._known: dict[Hashable, _Series] = {}
        self._numbers: dict[Hashable, int] = {}
        #: The rows and positions whose lists were read last, and those lists. Each of their buckets asks for them.
        self._last_lists: tuple[Runs, np.ndarray, np.ndarray] | None = None

    def split(self, *, needs_only_names: bool) -> Iterator[_Piece]:
        """Yield at least the runs of the series that match, or with ``needs_only_names`` of one with each name."""
        has_targets = self._accepts(otlp_names.TARGET_INFO)
        for rows, positions, count in self._input.parts:
            if not has_targets:
                positions, count = self._narrow(rows, positions, count)
            if not count:
                continue
            runs = find_runs(rows, positions, count, self._keys)
            runs = self._keep_each_name(runs, needs_targets=has_targets) if needs_only_names else runs
            spend_work(_PART_NS + _RUN_NS * len(runs.starts))
            series = self._describe(runs)
            if has_targets:
                yield from self._split_targets(runs, series)
                has_targets = not (needs_only_names and any(one.target for one in series))
            kinds = [one.kind if self._has_listed_values(one.labels) else "" for one in series]
            for kind in sorted(set(kinds) - {""}):
                yield from self._split_kind(kind, *_keep(runs, series, [one == kind for one in kinds]))

    def _narrow(self, rows: SampleRows, positions: Positions, count: int) -> tuple[Positions, int]:
        """Return the rows whose metric can have a name that the selector wants, and their number."""
        codes, by_metric = rows.texts(self._columns["metric"], positions)
        spend_work(_RUN_NS * len(by_metric))
        wanted = [code for metric, code in by_metric.items() if self._may_match(metric or "")]
        if len(wanted) in (0, len(by_metric)):
            return positions, count if wanted else 0
        is_wanted: np.ndarray = np.zeros(len(by_metric), np.bool_)
        is_wanted[wanted] = True
        kept = is_wanted[codes].nonzero()[0]
        return kept if positions is None else positions[kept], len(kept)

    def _keep_each_name(self, runs: Runs, *, needs_targets: bool) -> Runs:
        """Return one of the runs that give the same names, and with ``needs_targets`` one of each resource."""
        spend_work(_PART_NS + _RUN_NS * len(runs.starts) // 16)

        def encode(name: str) -> np.ndarray:
            return encode_values(read_array(runs.rows, self._columns[name], runs.first_positions))

        codes = [encode(name) for name in _IDENTITY[:4] if name in self._columns]
        if "sum" in self._columns:
            codes.append(np.isin(np.arange(len(runs.starts)), keep_runs_with_values(runs, self._columns["sum"])[1]))
        kept = [np.unique(np.stack(codes, axis=1), axis=0, return_index=True)[1]]
        kinds, by_kind = runs.rows.texts(self._columns["kind"], None)
        named_by_lists = [by_kind.get(kind, -1) for kind in (["summary"] if "count" in self._columns else _LISTS)]
        kept.append(np.isin(kinds[runs.first_positions], named_by_lists).nonzero()[0])
        if needs_targets and "resource" in self._columns:
            kept.append(np.unique(encode("resource"), return_index=True)[1])
        return runs.take(np.unique(np.concatenate(kept)))

    def _has_listed_values(self, labels: LabelSet) -> bool:
        return all([labels.get(name, "") in values for name, values in self._listed])  # noqa: C419 - it is faster

    def _describe(self, runs: Runs) -> list[_Series]:
        """Return the stored series of each run."""
        keys, known, origin = _read_keys(runs, self._keys), self._known, runs.rows.origin
        missing = {}
        for key, index in {key: index for index, key in enumerate(keys) if key not in known}.items():
            if origin is not None and (cached := _SERIES.get((origin, self._signature, key))) is not None:
                known[key] = cached
            else:
                missing[key] = index
        if missing:
            spend_bytes(_DESCRIPTION_NS * len(missing))
            firsts = runs.first_positions[list(missing.values())]
            for key, *identity in zip(missing, *(self._read(runs, name, firsts) for name in _IDENTITY), strict=True):
                known[key] = series = _describe_series(self._input.given.promoted, *identity)
                if origin is not None:
                    texts = [name + text for name, text in (*series.labels.items(), *series.target)]
                    size = _SERIES_BYTES + _LABEL_BYTES * len(texts) + sum(map(len, texts))
                    _SERIES.put((origin, self._signature, key), series, size=size)
        return [known[key] for key in keys]

    def _read(self, runs: Runs, name: str, positions: np.ndarray) -> list[Any]:
        column = self._columns.get(name)
        return [None] * len(positions) if column is None else read_values(runs.rows, column, positions)

    def _split_targets(self, runs: Runs, series: Sequence[_Series]) -> Iterator[_Piece]:
        """Yield the runs of ``target_info``. Most series of a resource have the same times, and one of them will do."""
        times: np.ndarray = runs.rows.numbers(as_column(self._input.given.time), runs.positions)[0].view(np.int64)
        spans = (times[runs.starts].tolist(), np.add.reduceat(times, runs.starts).tolist(), runs.lengths.tolist())
        distinct = {key: index for index, key in enumerate(zip((one.target for one in series), *spans, strict=True))}
        if chosen := sorted(index for key, index in distinct.items() if key[0]):
            targets = [series[index].target for index in chosen]
            numbers = [self._number(target, partial(dict, target)) for target in targets]
            ones = {"value": lambda positions: pa.array(np.ones(len(positions)))}
            yield *self._derive(runs.take(np.array(chosen)), ones, has_markers=False), numbers

    def _split_kind(self, kind: str, runs: Runs, series: Sequence[_Series]) -> Iterator[_Piece]:
        if kind in ("gauge", "sum"):
            yield from self._split_column(runs, series, "value", "")
        elif kind in _LISTS:
            yield from self._split_column(runs, series, "sum", "_sum")
            yield from self._split_column(runs, series, "count", "_count")
            yield from self._split_lists(kind, *self._keep_named(runs, series, _LISTS[kind][0]))
        elif kind == "exponential_histogram":
            runs, series = self._keep_named(runs, series, "")
            if series:
                yield *self._derive(runs, self._list_native_columns(runs.rows)), self._number_all(series, "")

    def _keep_named(self, runs: Runs, series: Sequence[_Series], ending: str) -> tuple[Runs, Sequence[_Series]]:
        return _keep(runs, series, [self._accepts(one.name + ending) for one in series])

    def _split_column(self, runs: Runs, series: Sequence[_Series], name: str, ending: str) -> Iterator[_Piece]:
        """Yield the runs of the series whose samples are the values of a column."""
        runs, series = self._keep_named(runs, series, ending)
        if series and name == "sum" and name in self._columns:
            # A histogram of measurements that may be negative has no sum.
            runs, indexes = keep_runs_with_values(runs, self._columns[name])
            series = [series[index] for index in indexes.tolist()]
        if series and name in self._columns:
            yield *self._derive(runs, {"value": self._columns[name]}), self._number_all(series, ending)

    def _split_lists(self, kind: str, runs: Runs, series: Sequence[_Series]) -> Iterator[_Piece]:
        """Split the points of histograms or summaries into one series for each bucket or quantile."""
        if not series:
            return
        ending, label, bounds_name, values_name = _LISTS[kind]
        lengths, bounds = self._read_lists(runs.rows, bounds_name, runs.all_positions)
        counts = _count_items(self._read_array(runs.rows, values_name, runs.all_positions, pa.list_(pa.float64())))
        # The bounds of a series change when its program is configured anew.
        starts = np.union1d(runs.starts, _find_changes(lengths, bounds, counts))
        series = [series[index] for index in (runs.starts.searchsorted(starts, side="right") - 1).tolist()]
        runs = Runs(runs.rows, runs.positions, starts, np.diff(starts, append=len(lengths)))
        firsts, widths = to_offsets(lengths)[starts].tolist(), np.minimum(lengths, counts)[starts].tolist()
        by_bounds: dict[bytes, list[int]] = {}
        for index, (first, width) in enumerate(zip(firsts, widths, strict=True)):
            by_bounds.setdefault(bounds[first : first + width].tobytes(), []).append(index)
        for packed, indexes in by_bounds.items():
            own, own_series, own_bounds = (
                runs.take(np.array(indexes)),
                [series[i] for i in indexes],
                np.frombuffer(packed),
            )
            read = partial(self._read_item, own, values_name, len(own_bounds), is_cumulative=kind == "histogram")
            values: list[tuple[float, Column | _Derive]] = [
                (bound, partial(read, index)) for index, bound in enumerate(own_bounds.tolist())
            ]
            if kind == "histogram" and "count" in self._columns:
                values.append((math.inf, self._columns["count"]))
            spend_work(len(values) * (_PART_NS + _RUN_NS * len(indexes)) // 4)
            for bound, value in values:
                further = ((label, otlp_names.print_bound(bound)),)
                yield *self._derive(own, {"value": value}), self._number_all(own_series, ending, further)

    def _read_item(
        self, runs: Runs, name: str, width: int, index: int, positions: np.ndarray, *, is_cumulative: bool
    ) -> pa.Array:
        """Return one of the first ``width`` items of each row's list, or the sum of the items up to it."""
        last = self._last_lists
        if last is None or last[0] is not runs or not np.array_equal(last[1], positions):
            lengths, items = self._read_lists(runs.rows, name, positions)
            table = items[to_offsets(lengths)[:-1] + np.arange(width)[:, None]]
            self._last_lists = last = runs, positions, table.cumsum(axis=0) if is_cumulative else table
        return pa.array(last[2][index])

    def _read_array(self, rows: SampleRows, name: str, positions: np.ndarray, missing: pa.DataType) -> pa.Array:
        column = self._columns.get(name)
        return pa.nulls(len(positions), missing) if column is None else read_array(rows, column, positions)

    def _read_lists(self, rows: SampleRows, name: str, positions: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return the length of each row's list, and all items as floats."""
        lists = self._read_array(rows, name, positions, pa.list_(pa.float64()))
        return _count_items(lists), _to_floats(lists.flatten())

    def _list_native_columns(self, rows: SampleRows) -> dict[str, _Derive]:
        """Return the functions that give exponential histograms the columns of Prometheus' native ones."""

        def read_numbers(name: str, positions: np.ndarray) -> pa.Array:
            return pa.array(_to_floats(self._read_array(rows, name, positions, pa.float64())))

        def read_buckets(side: str, positions: np.ndarray, *, as_indexes: bool) -> pa.Array:
            lengths, items = self._read_lists(rows, f"{side}_counts", positions)
            if as_indexes:  # Prometheus' index of a bucket is one more than OTLP's.
                items = expand_runs(read_numbers(f"{side}_offset", positions).to_numpy().astype(np.int64) + 1, lengths)
            return pa.LargeListArray.from_arrays(pa.array(to_offsets(lengths)), pa.array(items))

        def read_hints(positions: np.ndarray) -> pa.Array:
            is_delta = pc.equal(
                self._read_array(rows, "temporality", positions, pa.string()).cast(pa.string()), "delta"
            )
            return pc.if_else(is_delta, "gauge", "unknown")

        numbers = ("count", "sum", "scale", "zero_threshold", "zero_count")
        columns: dict[str, _Derive] = {name: partial(read_numbers, name) for name in numbers}
        for side in ("positive", "negative"):
            columns[f"{side}_indexes"] = partial(read_buckets, side, as_indexes=True)
            columns[f"{side}_counts"] = partial(read_buckets, side, as_indexes=False)
        columns["custom_bounds"] = lambda positions: pa.nulls(len(positions), pa.list_(pa.float64()))
        return columns | {"reset_hint": read_hints}

    def _derive(
        self, runs: Runs, fields: Mapping[str, Column | _Derive], *, has_markers: bool = True
    ) -> tuple[Runs, SeriesInput]:
        """Return the runs and the input whose fields are these stored or computed columns."""
        computed: dict[int, _Derive] = {}
        items: list[Item] = []
        for name, field in fields.items():
            if not isinstance(field, Column):
                computed[-2 - len(items)], field = field, Column(-2 - len(items), name, DOUBLE)
            items.append(Item(field.id, name, field))
        flags = self._columns.get("flags")
        if has_markers := has_markers and flags is not None and runs.rows.may_be_true(flags):
            computed[_IS_STALE.id] = partial(self._read_markers, runs.rows)
        given = msgspec.structs.replace(
            self._input.given, fields=tuple(items), is_stale=_IS_STALE if has_markers else None
        )
        return Runs(DerivedRows(runs.rows, computed), runs.all_positions, runs.starts, runs.lengths), given

    def _read_markers(self, rows: SampleRows, positions: np.ndarray) -> pa.Array:
        """Return which points have the flag that they have no recorded value."""
        flags, is_valid = rows.numbers(self._columns["flags"], positions)
        return pa.array((flags & 1).astype(np.bool_) & (True if is_valid is None else is_valid))

    def _number_all(
        self, series: Sequence[_Series], ending: str, further: tuple[tuple[str, str], ...] = ()
    ) -> list[int]:
        """Return the indexes of the label sets that stored series have with an ending and further labels."""
        numbers, label_sets = self._numbers, self._label_sets
        for one in series:
            if (key := (one, ending, further)) not in numbers:
                numbers[key] = len(label_sets)
                label_sets.append({**one.labels, **dict(further), NAME_LABEL: one.name + ending})
        return [numbers[one, ending, further] for one in series]

    def _number(self, key: Hashable, make_labels: Callable[[], LabelSet]) -> int:
        if key not in self._numbers:
            self._numbers[key] = len(self._label_sets)
            self._label_sets.append(make_labels())
        return self._numbers[key]


def _read_keys(runs: Runs, keys: Sequence[Column]) -> list[Hashable]:
    """Return the key of each run's series."""
    columns = []
    for key in keys:
        values, is_nested = read_values(runs.rows, key, runs.first_positions), key.type.kind is TypeKind.OBJECT
        columns.append(list(map(msgspec.json.encode, values)) if is_nested else values)
    return columns[0] if len(columns) == 1 else list(zip(*columns, strict=True))


def _describe_series(
    promoted: Sequence[str],
    metric: str | None,
    kind: str | None,
    unit: str | None,
    is_monotonic: bool | None,
    attributes: Any,
    resource: Any,
) -> _Series:
    name, target = otlp_names.name_metric(metric, kind, unit, is_monotonic), otlp_names.label_target(resource or {})
    return _Series(name, kind or "", otlp_names.label_point(attributes, resource, promoted), tuple(target.items()))


def _keep(runs: Runs, series: Sequence[_Series], is_kept: Sequence[bool]) -> tuple[Runs, Sequence[_Series]]:
    if all(is_kept):
        return runs, series
    indexes = np.flatnonzero(is_kept)
    return runs.take(indexes), [series[index] for index in indexes.tolist()]


def _count_items(lists: pa.Array) -> np.ndarray:
    return _to_floats(pc.list_value_length(lists)).astype(np.int64)


def _to_floats(numbers: pa.Array) -> np.ndarray:
    floats: np.ndarray = numbers.cast(pa.float64(), safe=False).fill_null(pa.scalar(0, pa.float64())).to_numpy()
    return floats


def _find_changes(lengths: np.ndarray, bounds: np.ndarray, counts: np.ndarray) -> np.ndarray:
    """Return the rows whose bounds, or whose number of values, differ from those of the row before."""
    differs = (np.diff(lengths, prepend=-1) != 0) | (np.diff(counts, prepend=-1) != 0)
    owners = owners_of(lengths)
    differs[owners[bounds != bounds[np.arange(len(bounds)) - lengths[owners]]]] = True
    return differs.nonzero()[0]
