"""Answers ``/api/v1/query_exemplars`` from the exemplars of remote write and of OpenTelemetry's points."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any, Final

import trio

from cratepy.errors import BadRequest
from cratepy.execution.rows.executor import Row
from cratepy.functions.promql.matchers import list_accepted
from cratepy.functions.promql.otlp_names import label_point, make_metric_test, name_metric, print_bound
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher, list_selectors
from cratepy.sql.promql.otlp_sources import NEEDED_COLUMNS, list_promoted_attributes, select_column
from cratepy.sql.promql.parser import parse_query
from cratepy.sql.promql.sources import Columns, describe_series_table
from cratepy.telemetry.api.api_calls import ApiCall, Arguments
from cratepy.telemetry.api.formats.exemplars import Exemplar, ExemplarList, Wanted
from cratepy.telemetry.api.formats.replies import TRUNCATED
from cratepy.telemetry.api.omitted_metrics import find_supplied
from cratepy.telemetry.decoders.prometheus.messages import TIME_MS_MAX
from cratepy.telemetry.ingest.endpoint import Reply
from cratepy.types.data_types import TIMESTAMPTZ_MICROS

#: The exemplars of one reply.
PROMQL_API_EXEMPLARS_MAX: Final = 100_000

_COLUMNS: Final = frozenset({"time", "metric", "labels", "value", "exemplar_labels"})
#: An exemplar of OTLP is looked for in the points up to this long after it.
_POINT_DELAY_MS: Final = 600_000
#: The memory of a metric's name in a statement: for the name itself, and for each of its characters.
_METRIC_BYTES, _METRIC_COPIES = 500, 4
_OF_POINTS: Final = ("metric", "kind", "unit", "is_monotonic", "attributes", "resource", "bucket_bounds")


async def query_exemplars(api: ApiCall) -> Reply:
    """List the exemplars of the series that the selectors of a query match."""
    start_ms, end_ms = api.read_period_ms()
    if end_ms < start_ms:
        raise BadRequest("end timestamp must not be before start timestamp")
    tree = await api.parse(parse_query, api.parameters.text("query"), parameter="query")
    selectors = list(dict.fromkeys(selector.matchers for selector, _ in list_selectors(tree)))
    found, most = ExemplarList(api.reserve), PROMQL_API_EXEMPLARS_MAX
    promoted = list_promoted_attributes(api.catalog.state)
    for table, write in (("exemplars", _select_written), ("metrics", _select_otlp)):
        for name, columns in await api.find_tables(table):
            for matchers in selectors:
                if found.count > most or not (text := await write(api, name, columns, matchers)):
                    continue
                text, offered = f"{text} LIMIT {most + 1}", found.offered
                wanted = Wanted(matchers, await find_supplied(api, name, matchers=matchers))
                if write is _select_written:
                    await api.scan(text, _read_period(api), partial(found.add_written, wanted=wanted))
                else:
                    await api.scan_values(text, _read_period(api), partial(_add_otlp, found, wanted, promoted))
                await trio.to_thread.run_sync(found.remove_repeated)
                if max(found.offered - offered, found.count) > most:
                    api.annotations.append(TRUNCATED)
    reply = api.start_list()
    await trio.to_thread.run_sync(found.print_into, reply)
    return await api.reply_with_list(reply)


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


async def _select_otlp(api: ApiCall, name: RelationName, columns: Columns, matchers: Sequence[LabelMatcher]) -> str:
    """Return a query for at least the matching exemplars of OTLP's points, or nothing if there are none."""
    if not columns.keys() >= {*NEEDED_COLUMNS, "exemplars"}:
        return ""
    delay = f"INTERVAL '{_POINT_DELAY_MS // 1000} seconds'"
    points = f'{quoted_name(name.schema, name.name)} WHERE "time" BETWEEN $1 AND $2 + {delay}'
    may_match, metrics = make_metric_test(matchers), list[str]()

    def add_metrics(rows: Iterable[Row]) -> None:
        names = [metric for (metric,) in rows if metric and may_match(metric)]
        api.reserve(sum(_METRIC_BYTES + _METRIC_COPIES * len(name) for name in names))
        metrics.extend(names)

    await api.scan_values(f"SELECT DISTINCT metric FROM {points} ORDER BY metric", _read_period(api), add_metrics)
    if not metrics:
        return ""
    outputs = ", ".join(f"{select_column(column, columns)} AS {column}" for column in _OF_POINTS)
    return (
        f"SELECT {', '.join(_OF_POINTS)}, one['time']::bigint, one['value'], one"
        f" FROM (SELECT {outputs}, unnest(exemplars) AS one FROM {points}"
        f" AND metric IN ({', '.join(map(quote_literal, metrics))})) AS exemplars"
        " WHERE one['time'] BETWEEN $1 AND $2 AND one['value'] IS NOT NULL"
    )


def _add_otlp(found: ExemplarList, wanted: Wanted, promoted: Sequence[str], rows: Iterable[Row]) -> None:
    found.add_values([_convert_otlp(promoted, *row) for row in rows], wanted=wanted)


def _convert_otlp(promoted: Sequence[str], *row: Any) -> Exemplar:
    """Return an exemplar of OTLP. That of a histogram belongs to the first bucket that holds its value."""
    metric, kind, unit, is_monotonic, attributes, resource, bounds, time_ms, value, exemplar = row
    labels = label_point(attributes, resource, promoted)
    labels[NAME_LABEL] = name_metric(metric, kind, unit, is_monotonic)
    if kind == "histogram":
        labels[NAME_LABEL] += "_bucket"
        labels["le"] = print_bound(next((bound for bound in bounds or () if value <= bound), math.inf))
    exemplar_labels = {
        **(exemplar.get("attributes") or {}),
        **{key: exemplar.get(key) for key in ("trace_id", "span_id")},
    }
    return labels, time_ms, float(value), exemplar_labels
