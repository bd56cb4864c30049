"""Gives the shop's traces the depth of real ones, and links its metrics to them by exemplars."""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from typing import Final

from harness.agents import Agents
from harness.prometheus import compress, encode_fields, encode_labels, encode_series
from harness.shop import Request, Span, Tick

#: The calls that an operation makes, one after the other: the service, the span's name and its share of the time.
_INNER_CALLS: Final = {
    "load cart": (("accounts", "check session", 0.35), ("cart", "HGETALL cart", 0.4)),
    "check session": (("accounts", "SELECT sessions", 0.6),),
    "search index": (("stock", "count items", 0.8),),
    "count items": (("stock", "SELECT stock", 0.1),) * 8,
    "charge card": (("accounts", "load customer", 0.05), ("fraud", "score payment", 0.15)),
    "load customer": (("accounts", "SELECT customers", 0.7),),
    "score payment": (("fraud", "SELECT history", 0.3), ("fraud", "run model", 0.6)),
    "INSERT order": (("stock", "reserve items", 0.5),),
    "reserve items": (("stock", "UPDATE stock", 0.8),),
}
#: The inner calls share at most this much time, so that a timeout remains the fault of the span that has waited.
_SHARED_US_MAX: Final = 120_000


class TracingAgents(Agents):
    """Sends the shop's data together with the inner calls of its services, and with exemplars of its failures."""

    def encode(self, ticks: Sequence[Tick]) -> list[Request]:
        for tick in ticks:
            tick.spans += [inner for span in tick.spans for inner in _make_inner_calls(span)]
        requests = super().encode(ticks)
        failures = [span for tick in ticks for span in tick.spans if span.has_failed and not span.parent_id]
        if failures:
            body = compress(b"".join(map(_encode_exemplar, failures)))
            requests.append(Request("/api/v1/write", "application/x-protobuf", body))
        return requests


def _make_inner_calls(parent: Span) -> Iterator[Span]:
    chance = random.Random(parent.span_id)
    shared_us = min(parent.end_us - parent.start_us, _SHARED_US_MAX)
    end_us = parent.start_us
    for service, name, share in _INNER_CALLS.get(parent.name, ()):
        start_us = end_us + shared_us // 50
        end_us = start_us + round(shared_us * share * chance.uniform(0.7, 1))
        span_id = chance.randbytes(8).hex()
        span = Span(
            service,
            name,
            parent.trace_id,
            span_id,
            parent.span_id,
            start_us,
            end_us,
            has_failed=False,
            is_request=service != parent.service,
        )
        yield span
        yield from _make_inner_calls(span)


def _encode_exemplar(root: Span) -> bytes:
    route = root.name.removeprefix("GET ")
    labels = {"__name__": "http_requests_total", "job": "frontend", "route": route, "status": "504"}
    exemplar = encode_labels({"trace_id": root.trace_id}) + encode_fields((2, 1.0), (3, root.end_us // 1000))
    return encode_series(labels, more=encode_fields((3, exemplar)))
