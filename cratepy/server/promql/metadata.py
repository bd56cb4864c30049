"""Answers ``/api/v1/metadata`` from the metadata of remote write, and from the latest points of OpenTelemetry."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import starmap
from typing import Any, Final

import trio

from cratepy.functions.promql.otlp_names import name_metric, name_unit
from cratepy.model.catalog.names import quoted_name
from cratepy.protocols.promql.replies import encode_data
from cratepy.server.ingest.endpoint import Reply
from cratepy.server.promql.api_calls import ApiCall
from cratepy.server.promql.omitted_metrics import drop_omitted
from cratepy.sql.promql.otlp_sources import NEEDED_COLUMNS, select_column
from cratepy.sql.promql.sources import Columns
from cratepy.types.data_types import TIMESTAMPTZ_MICROS

_FIELDS: Final = ("type", "help", "unit")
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
    entries: list[Any] = []
    for name, columns in await api.find_tables("metadata"):
        if columns.keys() >= {"metric", *_FIELDS}:
            outputs = (
                "metric::text, coalesce(type::text, 'unknown'), coalesce(help::text, ''), coalesce(unit::text, '')"
            )
            table = quoted_name(name.schema, name.name)
            rows = await api.select(f"SELECT {outputs} FROM {table} WHERE metric IS NOT NULL")
            entries += await drop_omitted(api, name, rows, _name_series)
    for name, columns in await api.find_tables("metrics"):
        if columns.keys() >= NEEDED_COLUMNS:
            points = await _select_recent(api, quoted_name(name.schema, name.name), columns)
            described = await trio.to_thread.run_sync(list[_Entry], starmap(_describe_point, points))
            entries += await drop_omitted(api, name, described, _name_series)

    def encode() -> Reply:
        found = _group(entries, metric)
        kept = list(found.items())[: limit if limit >= 0 else None]
        return api.reply_with(
            encode_data({name: own[: entries_max if entries_max > 0 else None] for name, own in kept}, api.annotations)
        )

    return await trio.to_thread.run_sync(encode)


def _name_series(entry: Sequence[str]) -> list[str]:
    """Return the names that the series of a described metric may have."""
    return [entry[0] + ending for ending in ("", "_total", "_bucket", "_sum", "_count")]


async def _select_recent(api: ApiCall, relation: str, columns: Columns) -> list[tuple[Any, ...]]:
    """Return the descriptions of the metrics with recent points, even if another point lies in the future."""
    ((last_ms,),) = await api.select(f'SELECT max("time")::bigint FROM {relation}')
    if last_ms is None:
        return []
    first_ms = min(last_ms, api.session.services.clock.wall_ms()) - _RECENT_MS
    outputs = ", ".join(select_column(name, columns) for name in _DESCRIBING)
    return await api.select(
        f'SELECT DISTINCT {outputs} FROM {relation} WHERE "time" >= $1', [(TIMESTAMPTZ_MICROS, first_ms * 1000)]
    )


def _describe_point(
    metric: str, kind: str, unit: str | None, is_monotonic: bool | None, temporality: str | None, text: str | None
) -> _Entry:
    """Return the entry for a metric of OTLP. As in Prometheus, the type of deltas is unknown."""
    type_name = "unknown" if temporality == "delta" else "counter" if is_monotonic else _TYPES.get(kind, "unknown")
    return name_metric(metric, kind, unit, is_monotonic), type_name, text or "", "_".join(name_unit(unit))


def _group(entries: Iterable[_Entry], metric: str) -> dict[str, list[dict[str, str]]]:
    """Return the distinct entries by their metrics, in order. Unless ``metric`` is empty, only that one is kept."""
    found: dict[str, list[dict[str, str]]] = {}
    for name, *fields in sorted(set(entries)):
        if metric in ("", name):
            found.setdefault(name, []).append(dict(zip(_FIELDS, fields, strict=True)))
    return found
