"""Exports spans for statements and their phases by OTLP over HTTP.

Each node sends its own spans when they end. Trace ids and the sampling decision are derived from the job id, so nodes
agree without communicating.
"""

from __future__ import annotations

import re
from typing import Any, Final

import requests
import xxhash
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import ReadableSpan
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.trace import SpanContext, SpanKind, Status, StatusCode, TraceFlags
from requests.adapters import HTTPAdapter

from cratepy import limits
from cratepy.execution.job_metrics import CompletionEvent
from cratepy.model.masking import mask_secrets
from cratepy.model.plan.plans import StatementContext
from cratepy.runtime.clock import Clock
from cratepy.support.tls import create_client_context

#: The timeout of one request to the trace collector.
TRACES_TIMEOUT_S: Final = 2
#: The W3C Trace Context header. All-zero ids are invalid.
_HEADER: Final = re.compile(r"00-(?!0{32})([0-9a-f]{32})-(?!0{16})([0-9a-f]{16})-([0-9a-f]{2})")
#: The same value in a SQL comment, as sqlcommenter writes it.
_COMMENTED: Final = re.compile(f"traceparent='{_HEADER.pattern}'")


class _TlsAdapter(HTTPAdapter):
    """Gives ``requests`` the node's TLS context, to which it adds the certificates that the exporter has chosen."""

    def __init__(self) -> None:
        super().__init__()
        self._context = create_client_context(trusts_system=False)

    def build_connection_pool_key_attributes(self, *arguments: Any, **options: Any) -> Any:
        host, pool = super().build_connection_pool_key_attributes(*arguments, **options)
        return host, {**pool, "ssl_context": self._context}


class Traces:
    """A node's span exporter. Its queue is bounded and drops spans while the collector is unreachable."""

    def __init__(self, endpoint: str, *, sample_ratio: float, node_name: str, clock: Clock) -> None:
        session = requests.Session()
        session.mount("https://", _TlsAdapter())
        self._sender = BatchSpanProcessor(OTLPSpanExporter(endpoint, timeout=TRACES_TIMEOUT_S, session=session))
        self._resource = Resource.create({"service.name": "cratepy", "service.instance.id": node_name})
        self._ratio, self._clock = sample_ratio, clock

    def close(self) -> None:
        """Export the spans that are still queued, and stop the exporter."""
        self._sender.shutdown()

    def export_statement(self, ended: CompletionEvent) -> None:
        """Export a server span for a finished statement, if it is traced."""
        if trace := self._get_trace_ids(ended.context):
            text = mask_secrets(ended.context.text)[: limits.REPORTED_STATEMENT_CHARS_MAX]
            attributes = {"db.query.text": text, "user.name": ended.context.user}
            self._send(ended, *trace, _span_id(ended.context.job_id), SpanKind.SERVER, attributes)

    def export_phase(self, ended: CompletionEvent) -> None:
        """Export a span for a finished phase as a child of its statement's span, if that is traced."""
        if trace := self._get_trace_ids(ended.context):
            self._send(
                ended, trace[0], _span_id(ended.context.job_id), _span_id(self._clock.new_id()), SpanKind.INTERNAL, {}
            )

    def _get_trace_ids(self, context: StatementContext) -> tuple[int, int | None] | None:
        """Return the trace id and the id of the client's parent span, if any. Return None if the job is not sampled.

        They come from the ``traceparent`` of the request or of a SQL comment. Without one, the trace id is a hash of
        the job id, and the configured ratio decides on sampling.
        """
        if given := _HEADER.fullmatch(context.traceparent) or _COMMENTED.search(context.text):
            return (int(given[1], 16), int(given[2], 16)) if int(given[3], 16) & TraceFlags.SAMPLED else None
        made = xxhash.xxh128_intdigest(context.job_id.encode())
        return (made, None) if made < self._ratio * 2**128 else None

    def _send(
        self,
        ended: CompletionEvent,
        trace: int,
        parent: int | None,
        span_id: int,
        kind: SpanKind,
        attributes: dict[str, Any],
    ) -> None:
        """Build a span from the event and pass it to the exporter. ``parent`` and ``span_id`` are span ids."""
        sampled, end_ns = TraceFlags(TraceFlags.SAMPLED), ended.ended_ms * 10**6
        span = ReadableSpan(
            ended.name,
            SpanContext(trace, span_id, False, sampled),
            None if parent is None else SpanContext(trace, parent, True, sampled),
            self._resource,
            attributes | {"db.system.name": "cratepy", "cratepy.job": ended.context.job_id, "cratepy.rows": ended.rows},
            kind=kind,
            status=Status(StatusCode.ERROR if ended.has_failed else StatusCode.UNSET),
            start_time=end_ns - round(ended.took_s * 1e9),
            end_time=end_ns,
        )
        self._sender.on_end(span)


def _span_id(name: str) -> int:
    """Derive a 64-bit span id by hashing the name, so that every node computes the same one."""
    return xxhash.xxh64_intdigest(name.encode())
