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

For example, a row of the histogram ``http.duration`` in ``s`` with the bounds ``[1]`` has one sample of each of
``http_duration_seconds_sum``, ``…_count``, ``…_bucket{le="1"}`` and ``…_bucket{le="+Inf"}``.

The fields of the input are named like the columns of the table, and any but ``metric`` and ``kind`` may be missing.
Names and labels are computed once for each stored series. Values are computed only when they are read.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import xxhash

from cratepy.execution.promql.input_rows import InputRows, as_column
from cratepy.execution.promql.otlp_streams import DescribedRuns, StoredSeries, StreamFinder
from cratepy.functions.promql import otlp_names
from cratepy.functions.promql.arrays import expand_runs, owners_of, to_offsets
from cratepy.functions.promql.labels import SELECTIONS
from cratepy.functions.promql.matchers import list_accepted, select_values
from cratepy.functions.promql.series import Context
from cratepy.functions.promql.stream_identities import DELTA, INTERVALS
from cratepy.limits import MIB
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.promql import AS_RATES, NAME_LABEL, Selector
from cratepy.model.plan.relations import Item, SeriesInput
from cratepy.resources.caches import Cache, CacheName
from cratepy.resources.work_budget import spend_bytes, spend_work
from cratepy.storage.series.runs import Runs, keep_runs_with_values
from cratepy.storage.series.sample_rows import DerivedRows, SampleRows, encode_values, read_array, read_values
from cratepy.types.data_types import BOOLEAN, DOUBLE, TypeKind

#: The label sets that a process keeps, so that it need not read them again.
PROMQL_LABEL_CACHE_BYTES: Final = 64 * MIB

LabelSet = Mapping[str, str]
#: Computes a column for the rows at some positions.
_Derive = Callable[[np.ndarray], pa.Array]


class SeriesRuns(NamedTuple):
    """Runs that each have samples of one of Prometheus' series."""

    runs: Runs
    #: Says how the samples are read from the rows.
    given: SeriesInput
    #: For each run, the index of its label set.
    label_numbers: list[int]


class _ListColumns(NamedTuple):
    """Says how a kind of metric that has lists, such as a histogram's buckets, gives a series for each item."""

    ending: str
    label: str
    #: The columns with the values of the label, and with the samples.
    bounds: str
    values: str


class _ItemTable(NamedTuple):
    """The lists of some rows as a matrix, with a row for each item and a column for each of those rows."""

    runs: Runs
    positions: np.ndarray
    items: np.ndarray


#: The columns that decide the name of a series, and all that describe it.
_NAMING: Final = ("metric", "kind", "unit", "is_monotonic")
_IDENTITY: Final = (*_NAMING, "attributes", "resource", "temporality")
_LISTS: Final = {
    "histogram": _ListColumns(ending="_bucket", label="le", bounds="bucket_bounds", values="bucket_counts"),
    "summary": _ListColumns(ending="", label="quantile", bounds="quantiles", values="quantile_values"),
}
#: Computed columns have negative ids, which no column of a plan has.
_IS_STALE: Final = Column(-1, "is_stale", BOOLEAN)
#: The memory of a cached series, and of each of its labels apart from the characters.
_SERIES_BYTES, _LABEL_BYTES = 800, 130
#: Rough times in nanoseconds: for the rows of a block, for a run or a metric in them, and for describing a series.
_PART_NS, _RUN_NS, _DESCRIPTION_NS = 200_000, 10_000, 60_000


#: The key is a segment, the stored columns that were read, and the key of the series.
_SERIES: Final[Cache[tuple[Hashable, Hashable, Hashable], StoredSeries]] = Cache(
    CacheName.PROMQL_LABELS, PROMQL_LABEL_CACHE_BYTES
)


class OtlpSeries:
    """Finds the series in the rows of one input that can match a selector, and appends their labels to a list."""

    def __init__(self, input_rows: InputRows, selector: Selector, label_sets: list[LabelSet], context: Context) -> None:
        given = input_rows.given
        self._input = input_rows
        self._label_sets = label_sets
        self._columns = {field.name: as_column(field.expression) for field in given.fields}
        self._context = context
        self._stream_use = selector.stream_use
        self._streams = StreamFinder(given, self._columns.get("start_time"), selector.stream_use, context)
        self._keys = list(map(as_column, given.keys))
        sources = {} if input_rows.columns is None else input_rows.columns.sources
        #: Two queries give a stored series the same labels if they agree in this.
        self._signature = (
            *(sources.get(self._columns[name].id) for name in _IDENTITY if name in self._columns),
            tuple([sources.get(key.id) for key in self._keys]),
            *given.promoted,
        )
        name_matchers = [matcher for matcher in selector.matchers if matcher.name == NAME_LABEL]
        self._accepts = functools.cache(lambda name: bool(select_values(name_matchers, [name])))
        self._may_match = functools.cache(otlp_names.make_metric_test(selector.matchers))
        self._listed = [
            (matcher.name, frozenset(values))
            for matcher in selector.matchers
            if matcher.name not in (NAME_LABEL, "le", "quantile") and (values := list_accepted(matcher)) is not None
        ]
        self._known: dict[Hashable, StoredSeries] = {}
        #: The indexes of the label sets of stored series, for each ending and further labels, and those of all others.
        self._series_numbers: dict[Hashable, dict[StoredSeries, int]] = {}
        self._numbers: dict[Hashable, int] = {}
        #: The lists that were read last. Each bucket of a histogram asks for the same ones.
        self._last_table: _ItemTable | None = None

    def split(self, parts: Sequence[Runs], *, needs_only_names: bool, is_partial: bool) -> Iterator[SeriesRuns]:
        """Yield at least the runs of the series that match, or with ``needs_only_names`` of one with each name.

        ``is_partial`` says that the samples will be joined with those of other nodes.
        """
        described = []
        needs_targets = self._accepts(otlp_names.TARGET_INFO)
        for part in parts:
            self._context.check()
            # A row of any metric gives a sample of target_info, so none can be ruled out for that.
            runs = part if needs_targets or part.known is not None else self._keep_matching_metrics(part)
            if not len(runs.starts):
                continue
            if needs_only_names:
                runs = self._keep_each_name(runs, needs_targets=needs_targets)
            spend_work(_PART_NS + _RUN_NS * len(runs.starts))
            series = self._describe(runs)
            if needs_targets:
                yield from self._split_targets(runs, series)
                if needs_only_names and any(stored.target for stored in series):
                    # The list of metrics now has target_info.
                    needs_targets = False
            described.append(DescribedRuns(runs, series))
        for runs, series in self._streams.label(described, is_partial=is_partial) if self._stream_use else described:
            kinds = self._list_kinds(series)
            for kind in sorted(set(kinds) - {""}):
                for split in self._split_kind(kind, *_keep(runs, series, [found == kind for found in kinds])):
                    yield split
                    if self._stream_use == AS_RATES and DELTA in series[0].labels:
                        yield self._derive_intervals(split)

    def _derive_intervals(self, deltas: SeriesRuns) -> SeriesRuns:
        """Return the runs of the series that say how long each of these deltas has lasted."""
        for number in deltas.label_numbers:
            if (INTERVALS, number) not in self._numbers:
                self._numbers[INTERVALS, number] = len(self._label_sets)
                self._label_sets.append({**self._label_sets[number], INTERVALS: "ms"})
        numbers = [self._numbers[INTERVALS, number] for number in deltas.label_numbers]
        read = partial(self._streams.read_intervals, deltas.runs.rows)
        return self._derive(deltas.runs, {"value": read}, numbers, has_markers=False)

    def _keep_matching_metrics(self, runs: Runs) -> Runs:
        """Return the runs whose metric can have a name that the selector wants."""
        codes, code_of_metric = runs.rows.texts(self._columns["metric"], runs.first_positions)
        spend_work(_RUN_NS * len(code_of_metric))
        is_wanted: np.ndarray = np.zeros(len(code_of_metric), np.bool_)
        is_wanted[[code for metric, code in code_of_metric.items() if self._may_match(metric or "")]] = True
        return runs.take(is_wanted[codes].nonzero()[0])

    def _keep_each_name(self, runs: Runs, *, needs_targets: bool) -> Runs:
        """Return one of the runs that give the same names, and with ``needs_targets`` one of each resource."""
        spend_work(_PART_NS + _RUN_NS * len(runs.starts) // 16)

        def encode(name: str) -> np.ndarray:
            return encode_values(read_array(runs.rows, self._columns[name], runs.first_positions))

        codes = [encode(name) for name in _NAMING if name in self._columns]
        if "sum" in self._columns:
            # Only some series of a histogram may have a _sum.
            _, with_sums = keep_runs_with_values(runs, self._columns["sum"])
            codes.append(np.isin(np.arange(len(runs.starts)), with_sums))
        kept = [np.unique(np.stack(codes, axis=1), axis=0, return_index=True)[1]]
        # A summary has its plain name only if some row has a quantile, so all its runs are needed. The same goes for
        # _bucket, unless the count supplies the bucket le="+Inf".
        kinds, code_of_kind = runs.rows.texts(self._columns["kind"], None)
        named_by_lists = [code_of_kind.get(kind, -1) for kind in (["summary"] if "count" in self._columns else _LISTS)]
        kept.append(np.isin(kinds[runs.first_positions], named_by_lists).nonzero()[0])
        if needs_targets and "resource" in self._columns:
            kept.append(np.unique(encode("resource"), return_index=True)[1])
        return runs.take(np.unique(np.concatenate(kept)))

    def _list_kinds(self, series: Sequence[StoredSeries]) -> list[str]:
        """Return the kind of each series, or "" if a matcher such as ``job=~"a|b"`` rules it out."""
        kinds = [stored.kind for stored in series]
        for name, values in self._listed:
            pairs = zip(kinds, series, strict=True)
            kinds = [kind if stored.labels.get(name, "") in values else "" for kind, stored in pairs]
        return kinds

    def _describe(self, runs: Runs) -> Sequence[StoredSeries]:
        """Return the stored series of each run. A panel finds the same ones again, so their list is cached too."""
        if runs.known is None or runs.rows.origin is None:
            return self._describe_keys(runs, _read_keys(runs, self._keys))
        selection = ("OTLP", runs.rows.origin, self._signature, runs.known.numbers.astype(np.int64).tobytes())
        if (cached := SELECTIONS.get(selection)) is not None:
            return list(map(self._known.setdefault, *cached))
        keys = _read_keys(runs, self._keys)
        series = self._describe_keys(runs, keys)
        # A long range has so many blocks that it would displace the dashboards.
        if not runs.is_streamed:
            SELECTIONS.put(selection, (keys, series), size=sum([stored.size_bytes for stored in series]))
        return series

    def _describe_keys(self, runs: Runs, keys: Sequence[Hashable]) -> list[StoredSeries]:
        known = self._known
        origin = runs.rows.origin
        # A series is described once for each query, and once for each segment among all queries.
        run_of_new_key = {key: index for index, key in enumerate(keys) if key not in known}
        missing = {}
        for key, index in run_of_new_key.items():
            if origin is not None and (cached := _SERIES.get((origin, self._signature, key))) is not None:
                known[key] = cached
            else:
                missing[key] = index
        if missing:
            spend_bytes(_DESCRIPTION_NS * len(missing))
            positions = runs.first_positions[list(missing.values())]
            columns = [self._read(runs, name, positions) for name in _IDENTITY]
            for key, *identity in zip(missing, *columns, strict=True):
                series = _describe_series(self._input.given.promoted, key, *identity)
                known[key] = series
                if origin is not None:
                    _SERIES.put((origin, self._signature, key), series, size=series.size_bytes)
        return [known[key] for key in keys]

    def _read(self, runs: Runs, name: str, positions: np.ndarray) -> list[Any]:
        column = self._columns.get(name)
        return [None] * len(positions) if column is None else read_values(runs.rows, column, positions)

    def _split_targets(self, runs: Runs, series: Sequence[StoredSeries]) -> Iterator[SeriesRuns]:
        """Yield the runs of ``target_info``. Most series of a resource have the same times, and one of them will do."""
        times: np.ndarray = runs.rows.numbers(as_column(self._input.given.time), runs.positions)[0].view(np.int64)
        # Runs count as having the same times if they agree in the first time, in the sum of all, and in their length.
        fingerprints = zip(
            [stored.target for stored in series],
            times[runs.starts].tolist(),
            np.add.reduceat(times, runs.starts).tolist(),
            runs.lengths.tolist(),
            strict=True,
        )
        run_of_fingerprint = {fingerprint: index for index, fingerprint in enumerate(fingerprints)}
        chosen = sorted(index for index in run_of_fingerprint.values() if series[index].target)
        if chosen:
            numbers = [self._number_target(series[index].target) for index in chosen]
            always_one = {"value": lambda positions: pa.array(np.ones(len(positions)))}
            yield self._derive(runs.take(np.array(chosen)), always_one, numbers, has_markers=False)

    def _split_kind(self, kind: str, runs: Runs, series: Sequence[StoredSeries]) -> Iterator[SeriesRuns]:
        """Yield the series that the module's table gives for one kind of metric."""
        if kind in ("gauge", "sum"):
            yield from self._split_column(runs, series, "value", "")
        elif kind in _LISTS:
            yield from self._split_column(runs, series, "sum", "_sum")
            yield from self._split_column(runs, series, "count", "_count")
            yield from self._split_lists(kind, *self._keep_named(runs, series, _LISTS[kind].ending))
        elif kind == "exponential_histogram":
            runs, series = self._keep_named(runs, series, "")
            if series:
                self._warn_of_missing_buckets(series[0].name)
                yield self._derive(runs, self._list_native_columns(runs.rows), self._number_all(series, ""))

    def _warn_of_missing_buckets(self, metric: str) -> None:
        """Warn if the table lacks a column that gives an exponential histogram its buckets, which is read as 0."""
        needed = ["scale", "positive_offset", "positive_counts"]
        if "negative_counts" in self._columns:
            needed.append("negative_offset")
        if missing := [name for name in needed if name not in self._columns]:
            self._context.warn(f'the buckets of "{metric}" may be wrong, because its table lacks {", ".join(missing)}')

    def _keep_named(
        self, runs: Runs, series: Sequence[StoredSeries], ending: str
    ) -> tuple[Runs, Sequence[StoredSeries]]:
        """Return the runs, and their series, whose name with an ending such as ``_sum`` the selector accepts."""
        return _keep(runs, series, [self._accepts(stored.name + ending) for stored in series])

    def _split_column(self, runs: Runs, series: Sequence[StoredSeries], name: str, ending: str) -> Iterator[SeriesRuns]:
        """Yield the runs of the series whose samples are the values of a column."""
        if name not in self._columns:
            return
        runs, series = self._keep_named(runs, series, ending)
        if series and name == "sum":
            # A histogram of measurements that may be negative has no sum.
            runs, indexes = keep_runs_with_values(runs, self._columns[name])
            series = [series[index] for index in indexes.tolist()]
        if series:
            yield self._derive(runs, {"value": self._columns[name]}, self._number_all(series, ending))

    def _split_lists(self, kind: str, runs: Runs, series: Sequence[StoredSeries]) -> Iterator[SeriesRuns]:
        """Split the points of histograms or summaries into one series for each bucket or quantile."""
        if not series:
            return
        columns = _LISTS[kind]
        runs = runs.with_listed_positions()
        lengths, bounds = self._read_lists(runs.rows, columns.bounds, runs.all_positions)
        counts = _count_items(self._read_array(runs.rows, columns.values, runs.all_positions, pa.list_(pa.float64())))
        # The bounds of a series change when its program is configured anew, as from [1, 5] to [1, 2, 5]. A new run
        # starts there, so that all rows of a run have the same bounds.
        starts = np.union1d(runs.starts, _find_changes(lengths, bounds, counts))
        series = [series[index] for index in (runs.starts.searchsorted(starts, side="right") - 1).tolist()]
        runs = Runs(runs.rows, runs.positions, starts, np.diff(starts, append=len(lengths)))
        # A bound without a value gives no series.
        widths = np.minimum(lengths, counts)[starts].tolist()
        offsets = to_offsets(lengths)[starts].tolist()
        runs_by_bounds: dict[bytes, list[int]] = {}
        for index, (offset, width) in enumerate(zip(offsets, widths, strict=True)):
            runs_by_bounds.setdefault(bounds[offset : offset + width].tobytes(), []).append(index)
        for packed_bounds, indexes in runs_by_bounds.items():
            alike = [series[index] for index in indexes]
            yield from self._split_items(kind, runs.take(np.array(indexes)), alike, np.frombuffer(packed_bounds))

    def _split_items(
        self, kind: str, runs: Runs, series: Sequence[StoredSeries], bounds: np.ndarray
    ) -> Iterator[SeriesRuns]:
        """Yield the runs once for each of the bounds or quantiles that all their rows have."""
        columns = _LISTS[kind]
        # OTLP counts each bucket alone, and Prometheus counts all up to its bound: [2, 3] becomes 2 and 5.
        read = partial(self._read_item, runs, columns.values, len(bounds), is_cumulative=kind == "histogram")
        values: list[tuple[float, Column | _Derive]] = [
            (bound, partial(read, index)) for index, bound in enumerate(bounds.tolist())
        ]
        if kind == "histogram" and "count" in self._columns:
            values.append((math.inf, self._columns["count"]))
        spend_work(len(values) * (_PART_NS + _RUN_NS * len(series)) // 4)
        for bound, value in values:
            further = ((columns.label, otlp_names.print_bound(bound)),)
            yield self._derive(runs, {"value": value}, self._number_all(series, columns.ending, further))

    def _read_item(
        self, runs: Runs, name: str, width: int, index: int, positions: np.ndarray, *, is_cumulative: bool
    ) -> pa.Array:
        """Return one of the first ``width`` items of each row's list, or the sum of the items up to it."""
        table = self._last_table
        if table is None or table.runs is not runs or not np.array_equal(table.positions, positions):
            lengths, all_items = self._read_lists(runs.rows, name, positions)
            items = all_items[to_offsets(lengths)[:-1] + np.arange(width)[:, None]]
            table = _ItemTable(runs, positions, items.cumsum(axis=0) if is_cumulative else items)
            self._last_table = table
        return pa.array(table.items[index])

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
        self,
        runs: Runs,
        fields: Mapping[str, Column | _Derive],
        label_numbers: list[int],
        *,
        has_markers: bool = True,
    ) -> SeriesRuns:
        """Return runs whose samples are read from these stored or computed columns."""
        computed: dict[int, _Derive] = {}
        items: list[Item] = []
        for name, field in fields.items():
            if isinstance(field, Column):
                column = field
            else:
                column = Column(_IS_STALE.id - 1 - len(items), name, DOUBLE)
                computed[column.id] = field
            items.append(Item(column.id, name, column))
        is_stale = None
        flags = self._columns.get("flags")
        if has_markers and flags is not None and runs.rows.may_be_true(flags):
            # A point without a recorded value ends its series, like a staleness marker.
            is_stale = _IS_STALE
            computed[_IS_STALE.id] = partial(self._read_markers, runs.rows)
        given = msgspec.structs.replace(self._input.given, fields=tuple(items), is_stale=is_stale)
        if computed:
            positions = runs.with_listed_positions().positions
            runs = Runs(DerivedRows(runs.rows, computed), positions, runs.starts, runs.lengths)
        return SeriesRuns(runs, given, label_numbers)

    def _read_markers(self, rows: SampleRows, positions: np.ndarray) -> pa.Array:
        """Return which points have the flag that they have no recorded value."""
        flags, is_valid = rows.numbers(self._columns["flags"], positions)
        return pa.array((flags & 1).astype(np.bool_) & (True if is_valid is None else is_valid))

    def _number_all(
        self, series: Sequence[StoredSeries], ending: str, further: tuple[tuple[str, str], ...] = ()
    ) -> list[int]:
        """Return the indexes of the label sets that stored series have with an ending and further labels."""
        numbers = self._series_numbers.setdefault((ending, further), {})
        further_labels = dict(further)
        for stored in series:
            if stored not in numbers:
                numbers[stored] = len(self._label_sets)
                self._label_sets.append({**stored.labels, **further_labels, NAME_LABEL: stored.name + ending})
        return [numbers[stored] for stored in series]

    def _number_target(self, target: tuple[tuple[str, str], ...]) -> int:
        """Return the index of the label set of a ``target_info``."""
        if target not in self._numbers:
            self._numbers[target] = len(self._label_sets)
            self._label_sets.append(dict(target))
        return self._numbers[target]


def _read_keys(runs: Runs, keys: Sequence[Column]) -> list[Hashable]:
    """Return the key of each run's series."""
    columns = []
    for key in keys:
        values = read_values(runs.rows, key, runs.first_positions)
        if key.type.kind is TypeKind.OBJECT:
            # A table without series_id is keyed by its attributes, and a dictionary cannot be hashed.
            values = list(map(msgspec.json.encode, values))
        columns.append(values)
    return columns[0] if len(columns) == 1 else list(zip(*columns, strict=True))


def _describe_series(
    promoted: Sequence[str],
    key: Hashable,
    metric: str | None,
    kind: str | None,
    unit: str | None,
    is_monotonic: bool | None,
    attributes: Any,
    resource: Any,
    temporality: str | None,
) -> StoredSeries:
    name = otlp_names.name_metric(metric, kind, unit, is_monotonic)
    target = otlp_names.label_target(resource or {})
    labels = otlp_names.label_point(attributes, resource, promoted)
    return StoredSeries(
        name=name,
        kind=kind or "",
        labels=labels,
        target=tuple(target.items()),
        is_delta=temporality == "delta",
        id=xxhash.xxh3_64_intdigest(repr(key).encode()) % 10**18,
        labels_hash=hash((name, frozenset(labels.items()))),
        size_bytes=_measure_series([*labels.items(), *target.items()]),
    )


def _measure_series(labels: Sequence[tuple[str, str]]) -> int:
    """Return the memory of a cached series in bytes."""
    return _SERIES_BYTES + sum([_LABEL_BYTES + len(name) + len(value) for name, value in labels])


def _keep(runs: Runs, series: Sequence[StoredSeries], is_kept: Sequence[bool]) -> tuple[Runs, Sequence[StoredSeries]]:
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
    # Each bound is compared with the one that lies a list's length before it.
    owners = owners_of(lengths)
    differs[owners[bounds != bounds[np.arange(len(bounds)) - lengths[owners]]]] = True
    return differs.nonzero()[0]
