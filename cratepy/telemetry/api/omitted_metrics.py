"""Finds the metrics whose metadata and exemplars a schema may not supply, because another schema has their samples.

A table *yields* to those that take precedence over it (:mod:`cratepy.sql.promql.precedence`). If the tables of ``shop``
yield to ``prometheus.samples``, which has ``up``, then the metadata of ``up`` in ``shop`` is left out with a warning.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pyarrow as pa
import pyarrow.compute as pc
import trio

from cratepy.functions.promql.otlp_names import list_series_names
from cratepy.model.catalog.names import RelationName
from cratepy.model.plan.promql import TIME_MS_MIN, LabelMatcher, describe_omission
from cratepy.sql.promql.line_sources import find_measurements
from cratepy.sql.promql.precedence import MetricQuery, group_by_precedence, write_metric_query
from cratepy.sql.promql.sources import list_readable
from cratepy.telemetry.api.api_calls import ApiCall
from cratepy.types.data_types import TIMESTAMPTZ


async def find_supplied(
    api: ApiCall, table: RelationName, *, endings: Sequence[str] = ("",), matchers: Sequence[LabelMatcher] = ()
) -> Callable[[pa.Array], pa.Array] | None:
    """Return a test of which names the table may supply, or None if it may supply all.

    A name is left out if, with one of the ``endings``, it is a metric of a preferred table. The test warns of those.
    """
    if api.schemas or not (taken := await _list_taken(api, table, matchers)):
        return None
    stems = (name.removesuffix(ending) for name in taken for ending in endings if name.endswith(ending))
    omitted = await trio.to_thread.run_sync(pa.array, stems, pa.string())
    api.reserve(omitted.nbytes)

    def is_supplied(names: pa.Array) -> pa.Array:
        is_omitted = pc.is_in(names, omitted)
        if is_omitted.true_count:
            api.annotations.append(describe_omission(table.schema))
        return pc.invert(is_omitted)

    return is_supplied


async def _list_taken(api: ApiCall, table: RelationName, matchers: Sequence[LabelMatcher]) -> set[str]:
    """Return at least the matching metrics of the tables to which this one yields."""
    catalog = api.catalog
    stored = [name for kind in ("samples", "histograms", "metrics") for name in list_readable(catalog, (), kind)]
    measurements = await trio.to_thread.run_sync(find_measurements, catalog, (), matchers)
    groups = group_by_precedence(catalog, list(dict.fromkeys((table, *stored, *measurements))))
    preferred = await trio.to_thread.run_sync(
        lambda: next(group.preferred for group in groups if table in group.tables)
    )
    taken = {metric for other in preferred for metric in measurements.get(other, ())}
    for kind in sorted({other.name for other in preferred if other in stored}):
        for name, columns in await api.find_tables(kind):
            if name in preferred and columns.keys() >= {"time", "metric"}:
                taken |= await _select_names(api, write_metric_query(name, columns, matchers))
    return taken


async def _select_names(api: ApiCall, query: MetricQuery) -> set[str]:
    """Return the metrics in a table's most recent rows, reaching back to the request's start if that is earlier."""
    ((last_ms,),) = await api.select(f'SELECT max("time")::bigint FROM {query.relation}')
    if last_ms is None:
        return set()
    start_ms = api.read_period_ms()[0] if api.parameters.text("start") else last_ms
    first_ms = max(min(start_ms, last_ms, api.session.services.clock.wall_ms()) - query.memory_ms, TIME_MS_MIN)
    names = set[str]()
    await api.scan_values(
        f"SELECT {'DISTINCT ' if query.rows_max > 1 else ''}{', '.join(query.outputs)} FROM {query.relation}"
        f' WHERE "time" >= $1 AND ({query.condition}) LIMIT {query.rows_max}',
        [(TIMESTAMPTZ, first_ms)],
        lambda rows: names.update(name for row in rows for name in list_series_names(*row)),
    )
    return names
