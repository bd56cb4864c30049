"""Answers ``/api/v1/metadata`` from the metadata of remote write, and from the latest points of OpenTelemetry."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import trio

from cratepy.execution.rows.executor import Row
from cratepy.functions.promql.label_json import escape_strings, join_strings
from cratepy.functions.promql.otlp_names import name_metric, name_unit
from cratepy.model.catalog.names import quoted_name
from cratepy.sql.promql.otlp_sources import NEEDED_COLUMNS, select_column
from cratepy.sql.promql.sources import Columns
from cratepy.telemetry.api.api_calls import ApiCall
from cratepy.telemetry.api.formats.replies import ListReply
from cratepy.telemetry.api.formats.sorted_rows import SortedRows, find_changes, join_groups, slice_rows
from cratepy.telemetry.api.omitted_metrics import find_supplied
from cratepy.telemetry.ingest.endpoint import Reply
from cratepy.types.data_types import TIMESTAMPTZ_MICROS

_FIELDS: Final = ("type", "help", "unit")
#: The names of a described metric's series may have these endings.
_ENDINGS: Final = ("", "_total", "_bucket", "_sum", "_count")
_OUTPUTS: Final = "metric::text, coalesce(type::text, 'unknown'), coalesce(help::text, ''), coalesce(unit::text, '')"
#: OpenTelemetry's metrics are those that have a point at most this long before the table's last one.
_RECENT_MS: Final = 3_600_000
_DESCRIBING: Final = ("metric", "kind", "unit", "is_monotonic", "temporality", "description")
_TYPES: Final = {"gauge": "gauge", "sum": "gauge", "summary": "summary"} | dict.fromkeys(
    ("histogram", "exponential_histogram"), "histogram"
)

#: The name of a metric, and its type, help and unit.
_Entry = tuple[str, str, str, str]


async def list_metadata(api: ApiCall) -> Reply:
    """List the type, the help text and the unit of each metric."""
    metric, limit = api.parameters.text("metric"), api.parameters.integer("limit", default=-1)
    entries_max = api.parameters.integer("limit_per_metric", default=-1)
    entries = SortedRows([pa.string()] * 4, api.reserve)

    is_supplied: Callable[[pa.Array], pa.Array] | None = None  # The test for the table that is being read.

    def add(*columns: pa.Array) -> None:
        texts = [column.cast(pa.string()) for column in columns]
        if is_supplied is not None:
            mask = is_supplied(texts[0])
            texts = [column.filter(mask) for column in texts]
        entries.add(*([column.filter(pc.equal(texts[0], metric)) for column in texts] if metric else texts))

    def add_points(points: Iterable[Row]) -> None:
        described = [_describe_point(*point) for point in points]
        add(*(pa.array(column, pa.string()) for column in zip(*described, strict=True)))

    for name, columns in await api.find_tables("metadata"):
        if columns.keys() >= {"metric", *_FIELDS}:
            is_supplied = await find_supplied(api, name, endings=_ENDINGS)
            text = f"SELECT {_OUTPUTS} FROM {quoted_name(name.schema, name.name)} WHERE metric IS NOT NULL"
            await api.scan(text, (), lambda batch: add(*batch.columns))
    for name, columns in await api.find_tables("metrics"):
        if columns.keys() >= NEEDED_COLUMNS:
            is_supplied = await find_supplied(api, name, endings=_ENDINGS)
            await _scan_recent(api, quoted_name(name.schema, name.name), columns, add_points)
    reply = ListReply(limit=0, reserve=api.reserve, is_object=True)
    await trio.to_thread.run_sync(partial(_print_entries, entries, reply, metrics_max=limit, entries_max=entries_max))
    return await api.reply_with_list(reply)


async def _scan_recent(api: ApiCall, relation: str, columns: Columns, add: Callable[[Iterable[Row]], None]) -> None:
    """Pass on the descriptions of the metrics with recent points, even if another point lies in the future."""
    ((last_ms,),) = await api.select(f'SELECT max("time")::bigint FROM {relation}')
    if last_ms is not None:
        first_ms = min(last_ms, api.session.services.clock.wall_ms()) - _RECENT_MS
        outputs = ", ".join(select_column(name, columns) for name in _DESCRIBING)
        text = f'SELECT DISTINCT {outputs} FROM {relation} WHERE "time" >= $1'
        await api.scan_values(text, [(TIMESTAMPTZ_MICROS, first_ms * 1000)], add)


def _describe_point(
    metric: str, kind: str, unit: str | None, is_monotonic: bool | None, temporality: str | None, text: str | None
) -> _Entry:
    """Return the entry for a metric of OTLP. As in Prometheus, the type of deltas is unknown."""
    type_name = "unknown" if temporality == "delta" else "counter" if is_monotonic else _TYPES.get(kind, "unknown")
    return name_metric(metric, kind, unit, is_monotonic), type_name, text or "", "_".join(name_unit(unit))


def _print_entries(entries: SortedRows, reply: ListReply, *, metrics_max: int, entries_max: int) -> None:
    """Print the entries by their metrics. A negative limit is none, and so is an ``entries_max`` of 0."""
    rows = entries.finish()
    starts = np.flatnonzero(find_changes(rows.column(0)))
    if 0 <= metrics_max < len(starts):
        rows, starts = rows.slice(0, starts[metrics_max]), starts[:metrics_max]
    for part in slice_rows(rows, starts):
        is_first, numbers = find_changes(part.column(0)), np.arange(part.num_rows)
        ranks = numbers - np.maximum.accumulate(numbers * is_first)
        is_kept = ranks < (entries_max if 0 < entries_max < part.num_rows else part.num_rows)
        names, kinds, helps, units = map(escape_strings, part.filter(pa.array(is_kept)).columns)
        texts = join_strings('{"type":"', kinds, '","help":"', helps, '","unit":"', units, '"}')
        firsts = np.flatnonzero(is_first[is_kept])
        reply.extend_strings(join_strings('"', names.take(firsts), '":[', join_groups(texts, firsts), "]"))
