"""Answers ``/api/v1/series``, ``/api/v1/labels`` and ``/api/v1/label/<name>/values`` with ``promql_series``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from cratepy.errors import BadRequest
from cratepy.functions.promql.label_json import escape_strings, join_strings, split_label_sets
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.protocols.node.capabilities import Capability
from cratepy.protocols.promql.parameters import invalid_parameter
from cratepy.sql.promql.parser import parse_selector
from cratepy.telemetry.api.api_calls import ApiCall, is_few, run_step
from cratepy.telemetry.api.formats.sorted_rows import SortedRows, slice_rows
from cratepy.telemetry.ingest.endpoint import Reply
from cratepy.types.data_types import TIMESTAMPTZ

#: The selectors of a request for a list of labels.
PROMQL_API_SELECTORS_MAX: Final = 100

_MATCH: Final = "match[]"
_ALL_SERIES: Final = "{}"

#: Converts an array of strings.
_Convert = Callable[[pa.Array], pa.Array]


async def list_series(api: ApiCall) -> Reply:
    """List the labels of the series that match a selector."""
    if not api.parameters.list_values(_MATCH):
        raise BadRequest("no match[] parameter provided")
    return await _list_items(api, "", lambda texts: texts, lambda texts: texts)


async def list_names(api: ApiCall) -> Reply:
    """List the names of the labels that the matching series have."""
    return await _list_items(api, ", names_only => true", lambda texts: split_label_sets(texts)[0].unique(), _quote)


async def list_values(api: ApiCall, name: str) -> Reply:
    """List the values that a label has in the matching series."""

    def extract(texts: pa.Array) -> pa.Array:
        names, values = split_label_sets(texts)
        return values.filter(pc.equal(names.view(pa.binary()), name.encode(errors="surrogatepass"))).unique()

    option = f", values_of => {quote_literal(name)}" if name.isprintable() else ""
    return await _list_items(api, option, extract, _quote)


async def _list_items(api: ApiCall, option: str, extract: _Convert, encode: _Convert) -> Reply:
    """Return the distinct items that ``extract`` finds in the JSON texts of the matching series, in order.

    ``option`` lets ``promql_series`` leave out of the texts what ``extract`` ignores.
    """
    option = option if api.session.services.compiler.protocol_level() >= Capability.PROMQL_LISTS else ""
    reply, found = api.start_list(), SortedRows([pa.string()], api.reserve)
    start_ms, end_ms = api.read_period_ms()
    for selector in await _read_selectors(api):
        text = f"SELECT labels FROM promql_series({quote_literal(selector)}, $1, $2{api.schema_option}{option})"
        if start_ms <= end_ms:  # As in Prometheus, a period that ends before its start is empty.
            period = [(TIMESTAMPTZ, start_ms), (TIMESTAMPTZ, end_ms)]
            await api.scan(text, period, lambda batch: found.add(extract(batch.column(0))))
            await run_step(found.sort, is_quick=is_few(found.count))

    def print_items() -> None:
        for part in slice_rows(found.finish()):
            reply.extend_strings(encode(part.column(0)))

    await run_step(print_items, is_quick=is_few(found.count))
    return await api.reply_with_list(reply)


async def _read_selectors(api: ApiCall) -> list[str]:
    """Return the request's selectors, or one for all series if it has none. Raises BadRequest."""
    texts = list(dict.fromkeys(api.parameters.list_values(_MATCH)))
    if len(texts) > PROMQL_API_SELECTORS_MAX:
        raise invalid_parameter(_MATCH, f"a request may have {PROMQL_API_SELECTORS_MAX} selectors")
    for text in texts:
        if not (await api.parse(parse_selector, text, parameter=_MATCH)).matchers:
            raise invalid_parameter(_MATCH, "match[] must contain at least one non-empty matcher")
    return texts or [_ALL_SERIES]


def _quote(texts: pa.Array) -> pa.Array:
    return join_strings('"', escape_strings(texts), '"')
