"""Answers ``/api/v1/status/tsdb``, which names the metrics and labels that have the most series and values."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import trio

from cratepy import limits
from cratepy.functions.promql.label_json import split_label_sets
from cratepy.model.plan.promql import NAME_LABEL
from cratepy.protocols.promql.parameters import invalid_parameter
from cratepy.telemetry.api.api_calls import ApiCall
from cratepy.telemetry.api.formats.replies import encode_data
from cratepy.telemetry.ingest.endpoint import Reply
from cratepy.types.data_types import TIMESTAMPTZ

#: The items in each list of ``status/tsdb``, as in Prometheus.
PROMQL_API_STATISTICS_MAX: Final = 10_000
#: Prometheus counts the series of its head block, which has about this much time.
_DEFAULT_PERIOD_MS: Final = 2 * 3_600_000
_DEFAULT_ITEMS: Final = 10
#: The counts are held as they were added, in a hash table, and added up.
_COPIES: Final = 4
_PAIRS: Final = pa.schema({"name": pa.large_string(), "value": pa.large_string(), "count": pa.int64()})


async def report_cardinality(api: ApiCall) -> Reply:
    """Count the series of a period, by default of the last two hours."""
    most = api.parameters.integer("limit", default=_DEFAULT_ITEMS)
    if not 0 < most <= PROMQL_API_STATISTICS_MAX:
        raise invalid_parameter("limit", f"limit must be from 1 to {PROMQL_API_STATISTICS_MAX}")
    start_ms, end_ms = api.read_period_ms()
    if not api.parameters.text("end"):
        end_ms = api.session.services.clock.wall_ms()
    if not api.parameters.text("start"):
        start_ms = max(start_ms, end_ms - _DEFAULT_PERIOD_MS)
    counts = _PairCounts(api.reserve)
    if start_ms <= end_ms:
        text = f"SELECT labels FROM promql_series('{{}}', $1, $2{api.schema_option})"
        await api.scan(text, [(TIMESTAMPTZ, start_ms), (TIMESTAMPTZ, end_ms)], counts.add)

    def build() -> Reply:
        pairs = counts.add_up()
        head = {"numSeries": counts.series, "numLabelPairs": pairs.num_rows, "chunkCount": 0}
        data = {"headStats": head | {"minTime": start_ms, "maxTime": end_ms}} | _rank(pairs, most)
        return api.reply_with(encode_data(data, api.annotations))

    return await trio.to_thread.run_sync(build)


class _PairCounts:
    """The number of series that have each value of each label. ``reserve`` is told each change of its memory."""

    def __init__(self, reserve: Callable[[int], None]) -> None:
        self.series = 0
        self._reserve = reserve
        self._parts = [_PAIRS.empty_table()]
        self._reserved_bytes = 0

    def add(self, batch: pa.RecordBatch) -> None:
        """Count the series whose JSON texts are the first column."""
        self.series += batch.num_rows
        names, values = split_label_sets(batch.column(0))
        found = pa.table([names, values, np.ones(len(names), np.int64)], _PAIRS.names).cast(_PAIRS)
        self._parts.append(_sum_by(found, "name", "value"))
        self._hold(self._reserved_bytes + _COPIES * self._parts[-1].nbytes)
        # Waiting until the memory has doubled keeps the work linear.
        if self._reserved_bytes > 2 * _COPIES * max(self._parts[0].nbytes, limits.PROMQL_API_SLICE_BYTES):
            self.add_up()

    def add_up(self) -> pa.Table:
        """Return one row for each pair."""
        self._parts = [_sum_by(pa.concat_tables(self._parts), "name", "value")]
        self._hold(_COPIES * self._parts[0].nbytes)
        return self._parts[0]

    def _hold(self, size_bytes: int) -> None:
        self._reserve(size_bytes - self._reserved_bytes)
        self._reserved_bytes = size_bytes


def _sum_by(rows: pa.Table, *keys: str) -> pa.Table:
    sums = rows.group_by(keys, use_threads=False).aggregate([("count", "sum")])
    return sums.select([*keys, "count_sum"]).rename_columns([*keys, "count"])


def _rank(pairs: pa.Table, most: int) -> dict[str, list[dict[str, Any]]]:
    """Return Prometheus' four lists, each with the highest counts first."""

    def list_highest(rows: pa.Table) -> list[dict[str, Any]]:
        order = [("count", "descending"), *((name, "ascending") for name in rows.column_names[:-1])]
        highest = rows.take(pc.sort_indices(rows, order)[:most]).to_pydict().values()
        return [{"name": "=".join(texts), "value": count} for *texts, count in zip(*highest, strict=True)]

    def sum_by_name(counts: pa.ChunkedArray | np.ndarray) -> pa.Table:
        return _sum_by(pa.table({"name": pairs["name"], "count": counts}), "name")

    # As in Prometheus, the name and the value of a label count once for each series that has them.
    lengths = pc.add(pc.binary_length(pairs["name"]), pc.binary_length(pairs["value"]))
    return {
        "seriesCountByMetricName": list_highest(pairs.filter(pc.equal(pairs["name"], NAME_LABEL)).drop_columns("name")),
        "labelValueCountByLabelName": list_highest(sum_by_name(np.ones(pairs.num_rows, np.int64))),
        "memoryInBytesByLabelName": list_highest(sum_by_name(pc.multiply(lengths, pairs["count"]))),
        "seriesCountByLabelValuePair": list_highest(pairs),
    }
