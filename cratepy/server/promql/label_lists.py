"""Answers ``/api/v1/series``, ``/api/v1/labels`` and ``/api/v1/label/<name>/values`` with ``promql_series``."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import chain
from typing import Final

import orjson
import pyarrow as pa

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.protocols.promql.parameters import invalid_parameter
from cratepy.server.ingest.endpoint import Reply
from cratepy.server.promql.api_calls import ApiCall, run_step
from cratepy.sql.promql.parser import parse_selector
from cratepy.types.data_types import TIMESTAMPTZ

_MATCH: Final = "match[]"
_ALL_SERIES: Final = "{}"
#: The memory of an item of a list apart from its characters.
_ITEM_BYTES: Final = 120
_INLINE_SERIES: Final = limits.PROMQL_API_INLINE_POINTS // limits.PROMQL_API_SERIES_POINTS
_SLICE_SERIES: Final = limits.PROMQL_API_SLICE_POINTS // limits.PROMQL_API_SERIES_POINTS

#: Returns the items that some series contribute to a list, from the JSON texts of their labels.
_Extract = Callable[[Sequence[str]], Iterable[str]]


async def list_series(api: ApiCall) -> Reply:
    """List the labels of the series that match a selector."""
    if not api.parameters.list_values(_MATCH):
        raise BadRequest("no match[] parameter provided")
    return await _list_items(api, lambda texts: texts, str.encode)


async def list_names(api: ApiCall) -> Reply:
    """List the names of the labels that the matching series have."""
    return await _list_items(api, lambda texts: chain.from_iterable(map(orjson.loads, texts)), orjson.dumps)


async def list_values(api: ApiCall, name: str) -> Reply:
    """List the values that a label has in the matching series."""
    return await _list_items(
        api, lambda texts: filter(None, (labels.get(name) for labels in map(orjson.loads, texts))), orjson.dumps
    )


async def _list_items(api: ApiCall, extract: _Extract, encode: Callable[[str], bytes]) -> Reply:
    """Return the distinct items of the series that match the request, in order."""
    reply, found = api.start_list(), set[str]()
    start_ms, end_ms = api.read_period_ms()

    def add(batch: pa.RecordBatch) -> None:
        new = set(extract(batch.column(0).to_pylist())) - found
        api.reserve(sum(map(len, new)) + _ITEM_BYTES * len(new))
        found.update(new)

    async def consume(batch: pa.RecordBatch) -> bool:
        for start in range(0, batch.num_rows, _SLICE_SERIES):
            await run_step(partial(add, batch.slice(start, _SLICE_SERIES)), is_quick=batch.num_rows <= _INLINE_SERIES)
        return True

    for selector in await _read_selectors(api):
        text = f"SELECT labels FROM promql_series({quote_literal(selector)}, $1, $2{api.schema_option})"
        if start_ms <= end_ms:  # As in Prometheus, a period that ends before its start is empty.
            await api.stream(text, [(TIMESTAMPTZ, start_ms), (TIMESTAMPTZ, end_ms)], consume)
    await run_step(lambda: reply.extend(list(map(encode, _sort(found)))), is_quick=len(found) <= _INLINE_SERIES)
    return await api.reply_with_list(reply)


async def _read_selectors(api: ApiCall) -> list[str]:
    """Return the request's selectors, or one for all series if it has none. Raises BadRequest."""
    texts = list(dict.fromkeys(api.parameters.list_values(_MATCH)))
    if len(texts) > limits.PROMQL_API_SELECTORS_MAX:
        raise invalid_parameter(_MATCH, f"a request may have {limits.PROMQL_API_SELECTORS_MAX} selectors")
    for text in texts:
        if not (await api.parse(parse_selector, text, parameter=_MATCH)).matchers:
            raise invalid_parameter(_MATCH, "match[] must contain at least one non-empty matcher")
    return texts or [_ALL_SERIES]


def _sort(items: set[str]) -> list[str]:
    """Sort texts by their bytes. Unlike Python, Arrow lets other threads run meanwhile."""
    return pa.array(list(items), pa.large_string()).sort().to_pylist()
