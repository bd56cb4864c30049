"""Passes a request of Prometheus' API to the handler of its resource, and answers the resources that never change."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

import cratepy
from cratepy.limits import MIB
from cratepy.protocols.promql.parameters import unescape_name
from cratepy.telemetry.api import cardinality, exemplars, label_lists, metadata, queries, rules
from cratepy.telemetry.api.api_calls import ApiCall, open_call
from cratepy.telemetry.api.formats.replies import encode_data
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.endpoint import Reply

#: The memory that every request of the API reserves for its statements and for one slice.
PROMQL_API_CALL_BYTES: Final = 2 * MIB

_HANDLERS: Final[Mapping[str, Callable[[ApiCall], Awaitable[Reply]]]] = {
    "query": queries.query_instant,
    "query_range": queries.query_range,
    "query_exemplars": exemplars.query_exemplars,
    "series": label_lists.list_series,
    "labels": label_lists.list_names,
    "metadata": metadata.list_metadata,
    "rules": rules.list_rules,
    "alerts": rules.list_alerts,
    "status/tsdb": cardinality.report_cardinality,
}
_CONSTANTS: Final[Mapping[str, Any]] = {
    # Clients choose their features by this version. With a key "features", Grafana would take the server for Mimir.
    "status/buildinfo": {"version": "3.16.0", "revision": f"cratepy-{cratepy.__version__}"}
    | dict.fromkeys(("branch", "buildUser", "buildDate", "goVersion"), ""),
}


async def answer(call: Call, *, resource: str | None, label: str | None, schemas: str | None) -> Reply:
    """Answer a request for a resource, or for the values of a label. Raises CrateError."""
    api = await open_call(call, schemas)
    if resource is not None and resource in _CONSTANTS:
        return api.reply_with(encode_data(_CONSTANTS[resource]))

    async def build() -> Reply:
        api.annotations.clear()
        api.reserve(PROMQL_API_CALL_BYTES)
        if resource is not None:
            return await _HANDLERS[resource](api)
        assert label is not None
        return await label_lists.list_values(api, unescape_name(label))

    return await call.build_reply(build)
