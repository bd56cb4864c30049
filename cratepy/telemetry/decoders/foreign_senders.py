"""Recognizes the senders of protocols that cratepy lacks, by the path of a request or a connection's first bytes."""

from __future__ import annotations

import re
from typing import Final

from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True)
class ForeignProtocol:
    """A protocol that is not served: its name in the counters, its pattern, and what the operator can do."""

    name: str
    pattern: str
    advice: str


_TRACES: Final = "Send traces as OTLP to /v1/traces, through the OpenTelemetry Collector if need be."
_LOGS: Final = "Send logs as JSON lines to /jsonlines, or as OTLP to /v1/logs."
_METRICS: Final = "Send metrics as line protocol to /write, or by remote write to /api/v1/write."
#: The paths are those in each product's documentation.
_PATH_PROTOCOLS: Final = (
    ForeignProtocol("splunk", r"/services/(?:collector|receivers)(?:/.*)?", f"Splunk's API is not supported. {_LOGS}"),
    ForeignProtocol("zipkin", r"/api/v[12]/spans", f"Zipkin's API is not supported. {_TRACES}"),
    ForeignProtocol("jaeger", r"/api/traces", f"Jaeger's protocol for sending spans is not supported. {_TRACES}"),
    ForeignProtocol(
        "datadog",
        r"/api/v2/(?:logs|series)|/v1/input(?:/.*)?|/v0\.\d/traces|/intake/?|/api/v1/check_run",
        "Datadog's API is not supported. Send OTLP.",
    ),
    ForeignProtocol("elastic_apm", r"/intake/v\d/.*", f"Elastic's APM API is not supported. {_TRACES}"),
    ForeignProtocol("new_relic", r"/(?:log|metric|trace)/v1", "New Relic's API is not supported. Send OTLP."),
    ForeignProtocol("gelf", r"/gelf", f"GELF is not supported. {_LOGS}"),
    ForeignProtocol("journald", r"/upload", f"The journal's export format is not supported. {_LOGS}"),
    ForeignProtocol("opentsdb", r"/api/put", f"OpenTSDB's API is not supported. {_METRICS}"),
    ForeignProtocol("pushgateway", r"/metrics/job.*", f"The Pushgateway's API is not supported. {_METRICS}"),
    ForeignProtocol(
        "victoria",
        r"/insert/.*|/api/v1/import(?:/.*)?",
        "The paths of VictoriaMetrics and VictoriaLogs are not served. "
        "Use /jsonlines, /loki/api/v1/push, /elasticsearch, /v1/logs or /api/v1/write.",
    ),
    ForeignProtocol(
        "elasticsearch",
        r"(?:/[^/]+){0,2}/_bulk|/[^/]+/_doc(?:/[^/]*)?|/_license|/_xpack|/_(?:cluster|cat)/health",
        "Elasticsearch's API is served under /elasticsearch. Add that to the sender's URL.",
    ),
    ForeignProtocol(
        "otlp",
        r"/v1development/profiles|/(?:otlp|api/v1/otlp|v1/\w+)/v1/(?:logs|traces|metrics)",
        "OTLP is served at /v1/logs, /v1/traces and /v1/metrics.",
    ),
)
_STREAM_PROTOCOLS: Final = (
    # RFC 6587: a priority, which may follow the length of the message.
    ForeignProtocol(
        "syslog",
        r"(?:\d{1,6} )?<\d{1,3}>",
        "Syslog is not supported. Let rsyslog send to /elasticsearch, or syslog-ng to /jsonlines.",
    ),
    ForeignProtocol("relp", r"1 open \d", "RELP is not supported. Let rsyslog send to /elasticsearch."),
    # The version, and the frame that announces the size of a window.
    ForeignProtocol(
        "beats", r"[12]W\x00", "The protocol of Logstash is not supported. Use the output for Elasticsearch."
    ),
    # An array of MessagePack that begins with a string, which is the tag.
    ForeignProtocol(
        "fluent_forward", r"[\x92-\x94][\xa0-\xbf\xd9\xda]", f"Fluentd's forward protocol is not supported. {_LOGS}"
    ),
    ForeignProtocol("json_stream", r'\{\s*"', f"JSON without HTTP, such as GELF, is not supported. {_LOGS}"),
    ForeignProtocol(
        "tls", r"\x16\x03", "A client has begun with TLS, but the port has none. Turn it on here, or off in the client."
    ),
)


def _combine(protocols: tuple[ForeignProtocol, ...]) -> re.Pattern[str]:
    return re.compile("|".join(f"({protocol.pattern})" for protocol in protocols), re.DOTALL)


_PATHS: Final = _combine(_PATH_PROTOCOLS)
_STREAMS: Final = _combine(_STREAM_PROTOCOLS)


def recognize_path(path: str) -> ForeignProtocol | None:
    """Return the protocol of another product that uses this path, or None."""
    found = _PATHS.fullmatch(path)
    return _PATH_PROTOCOLS[found.lastindex - 1] if found and found.lastindex else None


def recognize_stream(first: bytes) -> ForeignProtocol | None:
    """Return the protocol whose connections begin with these bytes. Those of HTTP and PostgreSQL give None."""
    found = _STREAMS.match(first.decode("latin-1"))
    return _STREAM_PROTOCOLS[found.lastindex - 1] if found and found.lastindex else None
