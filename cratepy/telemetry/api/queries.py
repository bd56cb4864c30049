"""Answers ``/api/v1/query`` and ``/api/v1/query_range`` with the table function ``promql_arrays``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from functools import partial

import pyarrow as pa

from cratepy import limits
from cratepy.execution.batches import split_batch
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.plan.promql import String, type_of
from cratepy.protocols.node.capabilities import Capability
from cratepy.protocols.promql.numbers import print_value
from cratepy.protocols.promql.parameters import invalid_parameter
from cratepy.runtime.loop_priority import LOOP_PRIORITY
from cratepy.sql.promql.generic_queries import GenericQuery, generalize_query
from cratepy.sql.promql.sources import find_schemas_for_any_name
from cratepy.telemetry.api.api_calls import ApiCall, Arguments, run_step, write_schema_option
from cratepy.telemetry.api.formats.replies import ListReply, encode_data, print_seconds
from cratepy.telemetry.api.formats.series import is_quick_to_print, print_series, slice_series
from cratepy.telemetry.ingest.endpoint import Reply
from cratepy.types.data_types import DOUBLE, TEXT, TIMESTAMPTZ


async def query_instant(api: ApiCall) -> Reply:
    """Evaluate a query at one time."""
    time_ms = api.parameters.time_ms("time", default=api.session.services.clock.wall_ms())
    query = await api.parse(generalize_query, api.parameters.text("query"), parameter="query")
    items = api.start_list(result_type=(kind := type_of(query.tree)))
    times = [(TIMESTAMPTZ, time_ms)]
    if isinstance(query.tree, String):
        value = query.tree.value
    elif kind == "scalar":
        values: list[float] = []

        async def keep(batch: pa.RecordBatch) -> bool:
            values.extend(batch.column(2).flatten().to_pylist())
            return True

        await _run_query(api, query, times, keep)
        value = print_value(values[0])
    else:
        await _run_query(api, query, times, partial(_add_series, items, is_instant=kind == "vector"))
        return await api.reply_with_list(items)
    data = {"resultType": kind, "result": (print_seconds(time_ms), value)}
    return api.reply_with(encode_data(data, api.annotations))


async def query_range(api: ApiCall) -> Reply:
    """Evaluate a query at each step of a range of time."""
    start_ms, end_ms, step_ms = api.parameters.steps_ms()
    query = await api.parse(generalize_query, api.parameters.text("query"), parameter="query")
    if (kind := type_of(query.tree)) not in ("scalar", "vector"):
        shown = "range vector" if kind == "matrix" else kind
        reason = f'invalid expression type "{shown}" for range query, must be Scalar or instant Vector'
        raise invalid_parameter("query", reason)
    items = api.start_list(result_type="matrix")
    times = [(TIMESTAMPTZ, start_ms), (TIMESTAMPTZ, end_ms), (DOUBLE, step_ms / 1000)]
    await _run_query(api, query, times, partial(_add_series, items, is_instant=False))
    return await api.reply_with_list(items)


async def _run_query(
    api: ApiCall, query: GenericQuery, times: Arguments, consume: Callable[[pa.RecordBatch], Awaitable[bool]]
) -> None:
    """Run the request's query. Its times, labels and metrics are parameters, so one plan serves many panels."""
    arguments, placeholders = list(times), ", ".join(f"${number + 1}" for number in range(len(times)))
    # As in Prometheus, a look-back that is not positive means the default.
    if (lookback_ms := api.parameters.duration_ms("lookback_delta", default=0)) > 0:
        arguments.append((DOUBLE, lookback_ms / 1000))
        placeholders += f", lookback => ${len(arguments)}"

    def write_statement(text: str, options: str) -> str:
        return f"SELECT * FROM promql_arrays({quote_literal(text)}, {placeholders}{options})"

    text = shown = write_statement(api.parameters.text("query"), api.schema_option)
    generic, values, options = query.text_with_names, query.values, api.schema_option
    if query.metrics and (schemas := find_schemas_for_any_name(api.catalog, api.schemas, query.metrics)):
        generic, values, options = query.text, values + query.metrics, write_schema_option(schemas)
    if values and api.session.services.compiler.protocol_level() >= Capability.PROMQL_GENERIC_QUERIES:
        listed = ", ".join(f"${len(arguments) + 1 + index}" for index in range(len(values)))
        text = write_statement(generic, f"{options}, label_values => [{listed}]")
        arguments += [(TEXT, value) for value in values]
    LOOP_PRIORITY.begin_panel()
    try:
        await api.stream(text, arguments, consume, shown=shown)
    finally:
        LOOP_PRIORITY.end_panel()


async def _add_series(items: ListReply, batch: pa.RecordBatch, *, is_instant: bool) -> bool:
    """Print the series of a batch into the reply. Return False once it has all that the client wants."""
    is_quick = is_quick_to_print(batch)
    # The request can be cancelled between two slices.
    for part in (batch,) if is_quick else _slice_for_printing(batch):
        await run_step(partial(_print_into, items, part, is_instant=is_instant), is_quick=is_quick)
        if items.is_truncated:
            return False
    return True


def _slice_for_printing(batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
    """Cut a batch by its points and by its bytes, because printing copies the labels before the reply counts them."""
    for part in slice_series(batch):
        yield from split_batch(part, bytes_max=limits.PROMQL_API_SLICE_BYTES)


def _print_into(items: ListReply, batch: pa.RecordBatch, *, is_instant: bool) -> None:
    items.extend(print_series(batch, is_instant=is_instant))
