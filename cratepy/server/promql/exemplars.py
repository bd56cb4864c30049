"""Answers ``/api/v1/query_exemplars`` from the exemplars of remote write and of OpenTelemetry's points."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import orjson
import trio

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.functions.promql.matchers import list_accepted, select_values
from cratepy.functions.promql.otlp_names import label_point, make_metric_test, name_metric, print_attribute, print_bound
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher, list_selectors
from cratepy.protocols.ingest.prometheus_messages import TIME_MS_MAX
from cratepy.protocols.promql.numbers import print_value
from cratepy.protocols.promql.replies import TRUNCATED, print_seconds
from cratepy.server.ingest.endpoint import Reply
from cratepy.server.promql.api_calls import ApiCall, Arguments
from cratepy.server.promql.omitted_metrics import drop_omitted
from cratepy.sql.promql.otlp_sources import NEEDED_COLUMNS, select_column
from cratepy.sql.promql.parser import parse_query
from cratepy.sql.promql.sources import Columns, describe_series_table
from cratepy.types.data_types import TIMESTAMPTZ_MICROS

_COLUMNS: Final = frozenset({"time", "metric", "labels", "value", "exemplar_labels"})
#: An exemplar of OTLP is looked for in the points up to this long after it.
_POINT_DELAY_MS: Final = 600_000
_OF_POINTS: Final = ("metric", "kind", "unit", "is_monotonic", "attributes", "resource", "bucket_bounds")

_Labels = tuple[tuple[str, str], ...]
#: The labels of an exemplar's series, and its time, its value as text and its own labels.
_Exemplar = tuple[_Labels, int, str, _Labels]


async def query_exemplars(api: ApiCall) -> Reply:
    """List the exemplars of the series that the selectors of a query match."""
    start_ms, end_ms = api.read_period_ms()
    if end_ms < start_ms:
        raise BadRequest("end timestamp must not be before start timestamp")
    tree = await api.parse(parse_query, api.parameters.text("query"), parameter="query")
    selectors = list(dict.fromkeys(selector.matchers for selector, _ in list_selectors(tree)))
    found: set[_Exemplar] = set()
    for table, write, convert in (
        ("exemplars", _select_written, _convert_written),
        ("metrics", _select_otlp, _convert_otlp),
    ):
        for name, columns in await api.find_tables(table):
            for matchers in selectors:
                if (text := await write(api, name, columns, matchers)) and len(
                    found
                ) <= limits.PROMQL_API_EXEMPLARS_MAX:
                    rows = await api.select(f"{text} LIMIT {limits.PROMQL_API_EXEMPLARS_MAX + 1}", _read_period(api))
                    own = await trio.to_thread.run_sync(_keep_matching, (convert(*row) for row in rows), matchers)
                    found.update(await drop_omitted(api, name, list(own), _name_series, matchers=matchers))
                    if max(len(rows), len(found)) > limits.PROMQL_API_EXEMPLARS_MAX:
                        api.annotations.append(TRUNCATED)
    reply = api.start_list()
    await trio.to_thread.run_sync(lambda: reply.extend(_print_by_series(found)))
    return await api.reply_with_list(reply)


def _name_series(exemplar: _Exemplar) -> list[str]:
    return [value for name, value in exemplar[0] if name == NAME_LABEL]


def _read_period(api: ApiCall) -> Arguments:
    """Return the start and the end. A point is looked for after the end, so that has to leave room."""
    return [
        (TIMESTAMPTZ_MICROS, min(time_ms, TIME_MS_MAX - _POINT_DELAY_MS) * 1000) for time_ms in api.read_period_ms()
    ]


async def _select_written(api: ApiCall, name: RelationName, columns: Columns, matchers: Sequence[LabelMatcher]) -> str:
    """Return a query for at least the matching exemplars of remote write, or nothing if the table is not theirs."""
    if not columns.keys() >= _COLUMNS:
        return ""
    known, conditions = describe_series_table(api.catalog, name, columns, matchers).label_columns, ""
    for matcher in matchers:
        if matcher.name in known and (values := list_accepted(matcher)) is not None and "" not in values:
            conditions += f" AND {known[matcher.name]} IN ({', '.join(map(quote_literal, values))})"
    return (
        'SELECT metric, labels, "time"::bigint, value::double precision, exemplar_labels'
        f' FROM {quoted_name(name.schema, name.name)} WHERE "time" BETWEEN $1 AND $2 AND value IS NOT NULL{conditions}'
    )


def _convert_written(metric: str | None, labels: Any, time_ms: int, value: float, own: Any) -> _Exemplar:
    return _sort_labels({**(labels or {}), NAME_LABEL: metric}), time_ms, print_value(value), _sort_labels(own or {})


async def _select_otlp(api: ApiCall, name: RelationName, columns: Columns, matchers: Sequence[LabelMatcher]) -> str:
    """Return a query for at least the matching exemplars of OTLP's points, or nothing if there are none."""
    if not columns.keys() >= {*NEEDED_COLUMNS, "exemplars"}:
        return ""
    delay = f"INTERVAL '{_POINT_DELAY_MS // 1000} seconds'"
    points = f'{quoted_name(name.schema, name.name)} WHERE "time" BETWEEN $1 AND $2 + {delay}'
    rows, may_match = (
        await api.select(f"SELECT DISTINCT metric FROM {points}", _read_period(api)),
        make_metric_test(matchers),
    )
    metrics = await trio.to_thread.run_sync(sorted, (metric for (metric,) in rows if metric and may_match(metric)))
    if not metrics:
        return ""
    outputs = ", ".join(f"{select_column(column, columns)} AS {column}" for column in _OF_POINTS)
    return (
        f"SELECT {', '.join(_OF_POINTS)}, one['time']::bigint, one['value'], one"
        f" FROM (SELECT {outputs}, unnest(exemplars) AS one FROM {points}"
        f" AND metric IN ({', '.join(map(quote_literal, metrics))})) AS exemplars"
        " WHERE one['time'] BETWEEN $1 AND $2 AND one['value'] IS NOT NULL"
    )


def _convert_otlp(*row: Any) -> _Exemplar:
    """Return an exemplar of OTLP. That of a histogram belongs to the first bucket that holds its value."""
    metric, kind, unit, is_monotonic, attributes, resource, bounds, time_ms, value, exemplar = row
    labels = label_point(attributes, resource) | {NAME_LABEL: name_metric(metric, kind, unit, is_monotonic)}
    if kind == "histogram":
        labels[NAME_LABEL] += "_bucket"
        labels["le"] = print_bound(next((bound for bound in bounds or () if value <= bound), math.inf))
    own = {**(exemplar.get("attributes") or {}), **{key: exemplar.get(key) for key in ("trace_id", "span_id")}}
    return _sort_labels(labels), time_ms, print_value(value), _sort_labels(own)


def _sort_labels(labels: Mapping[str, Any]) -> _Labels:
    return tuple((name, print_attribute(value)) for name, value in sorted(labels.items()) if value not in (None, ""))


def _keep_matching(exemplars: Iterable[_Exemplar], matchers: Sequence[LabelMatcher]) -> set[_Exemplar]:
    """Return the exemplars whose series satisfy all matchers."""
    kept = set(exemplars)
    series = {labels: dict(labels) for labels in {exemplar[0] for exemplar in kept}}
    for matcher in matchers:
        accepted = set(select_values([matcher], list({one.get(matcher.name, "") for one in series.values()})))
        series = {labels: one for labels, one in series.items() if one.get(matcher.name, "") in accepted}
    return {exemplar for exemplar in kept if exemplar[0] in series}


def _print_by_series(exemplars: Iterable[_Exemplar]) -> list[bytes]:
    """Return the JSON text of each series with its exemplars, in order."""
    by_series: dict[_Labels, list[dict[str, Any]]] = {}
    for labels, time_ms, value, own in sorted(exemplars):
        exemplar = {"labels": dict(own), "value": value, "timestamp": print_seconds(time_ms)}
        by_series.setdefault(labels, []).append(exemplar)
    return [orjson.dumps({"seriesLabels": dict(labels), "exemplars": own}) for labels, own in by_series.items()]
