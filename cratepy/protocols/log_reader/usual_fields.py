"""Lists the names under which shippers and logging libraries send the parts of a log record, and reads their values.

Of several names in one record, the first in its list counts. Nested objects have been flattened to dotted names.

For example, ``{"msg": "slow", "level": 40, "app": "shop"}`` has the message "slow", the severity "warn" and the service
"shop". As in OpenTelemetry, a record's *resource* describes its origin, and its other fields are *attributes*.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

#: The fields in which a logger or a shipper says when it has made a record.
SENT_TIME_FIELDS: Final = (
    *("@timestamp", "timestamp", "time", "ts", "_time", "@t", "timereported", "ISODATE", "__REALTIME_TIMESTAMP"),
    "asctime",
)
#: The ``KEPT_`` fields fill a column and also stay attributes, where queries of earlier versions look for them.
KEPT_TIME_FIELDS: Final = ("Timestamp", "timeMillis", "t.$date", "record.time.timestamp", "time_iso8601", "time_local")
KEPT_MESSAGE_FIELDS: Final = ("Message", "RenderedMessage", "record.message")
KEPT_SEVERITY_FIELDS: Final = (
    *("level_name", "LogLevel", "logLevel", "Level", "@level", "error_severity", "record.level.name", "level.levelStr"),
)
#: These may be any date that an application logs, such as that of an order.
DOUBTFUL_TIME_FIELDS: Final = ("datetime", "date", "t")
TIME_FIELDS: Final = (*SENT_TIME_FIELDS, *KEPT_TIME_FIELDS, *DOUBTFUL_TIME_FIELDS)
#: A field that is the time only beside another one of the same logger: of Python, log4js, and zap in development.
ACCOMPANIED_TIME_FIELDS: Final = {"created": "levelname", "startTime": "level.levelStr", "T": "L"}
#: Unlike a ``KEPT_`` field, a ``MOVED_`` field that fills a column is no longer an attribute, unless it is a number.
MOVED_MESSAGE_FIELDS: Final = (
    *("message", "msg", "log", "body", "_msg", "MESSAGE", "short_message", "@m", "@message", "event"),
)
MESSAGE_FIELDS: Final = (*MOVED_MESSAGE_FIELDS, *KEPT_MESSAGE_FIELDS)
MOVED_SEVERITY_FIELDS: Final = (
    *("severity_text", "log.level", "level", "severity", "levelname", "loglevel", "log_level", "lvl", "@l", "LEVEL"),
    *("detected_level", "syslogseverity-text", "PRIORITY"),
)
SEVERITY_FIELDS: Final = (*MOVED_SEVERITY_FIELDS, *KEPT_SEVERITY_FIELDS)
#: The rarer names of syslog's level, such as those of rsyslog and Beats. They stay attributes.
SYSLOG_SEVERITY_FIELDS: Final = (
    *("syslogseverity", "syslog_severity", "severity_label", "syslog.severity", "syslog.severity_label"),
    *("log.syslog.severity.name", "log.syslog.severity.code"),
)
#: A record with all fields of one of these sets has been relayed by the journal, syslog-ng or rsyslog.
RELAY_FIELDS: Final = tuple(
    frozenset(names.split())
    for names in (
        *("PRIORITY", "LEVEL PROGRAM", "syslogseverity-text", "syslogtag", "programname", "fromhost", "facility"),
        "severity host app",
    )
)
#: Only a record with one of these fields gets a severity from :func:`imply_severity`.
IMPLYING_FIELDS: Final = ("ctx", "@mt", "@i", "M")
#: These fields often mean something else, so they count only if they name a severity.
DOUBTFUL_SEVERITY_FIELDS: Final = ("priority",)
TRACE_FIELDS: Final = ("trace_id", "trace.id", "traceId", "traceID", "traceid", "TraceId", "otelTraceID", "@tr")
SPAN_FIELDS: Final = ("span_id", "span.id", "spanId", "spanID", "spanid", "SpanId", "otelSpanID", "@sp")
SERVICE_FIELDS: Final = (
    *("service.name", "service_name", "service", "app", "application", "app_name", "appname", "app_kubernetes_io_name"),
    *("compose_service", "kubernetes.container.name", "kubernetes.container_name", "container.name", "container_name"),
    *("container", "SYSLOG_IDENTIFIER", "PROGRAM", "programname", "program", "job"),
)
#: The fields that are read from a line of an access log, and from the header of syslog.
ACCESS_FIELDS: Final = (
    "remote_addr", "remote_user", "method", "path", "protocol", "status", "bytes", "referer", "user_agent",
)  # fmt: skip
SYSLOG_FIELDS: Final = ("host", "program", "pid", "message_id", "structured_data")
#: The fields of a document that describe its origin and not its event. They go to the resource.
_RESOURCE_FIELDS: Final = frozenset({*SERVICE_FIELDS, "host", "hostname", "HOST", "_HOSTNAME", "fromhost"})
_RESOURCE_PREFIXES: Final = (
    *("service.", "host.", "agent.", "cloud.", "container.", "kubernetes.", "k8s.", "orchestrator.", "deployment."),
    *("data_stream.", "ecs."),
)

#: The numbers of "Logs Data Model", section "Field: SeverityNumber", and of its appendix on syslog.
_SEVERITY_NUMBERS: Final = {
    name: number
    for number, names in {
        1: "trace trc trce trac finest finer verbose vrb silly",
        5: "debug dbg dbug debu fine config d",
        9: "info inf information informational log note system success i",
        10: "notice",
        13: "warn warning wrn deprecated w",
        17: "error err eror erro fail severe e",
        18: "crit critical dpanic",
        19: "alert",
        21: "fatal ftl fata panic pani emerg emergency f",
    }.items()
    for name in names.split()
} | {"recoverable fatal error": 17, "fatal error": 21, "parse error": 21}
#: The names that mean a level in the head of a line. The others are too common as words, and need more evidence.
LEVEL_WORDS: Final = frozenset(name for name in _SEVERITY_NUMBERS if len(name) > 1 and name.isalpha()) - {
    *("config", "log", "note", "system", "success", "deprecated")
}
#: The levels of syslog, the journal and GELF, and those of Pino and Bunyan.
_NUMBERED_LEVELS: Final = {
    **dict(zip("01234567", ("emerg", "alert", "crit", "err", "warning", "notice", "info", "debug"), strict=True)),
    "10": "trace",
    "20": "debug",
    "30": "info",
    "40": "warn",
    "50": "error",
    "60": "fatal",
}
_SEVERITY_CHARS_MAX: Final = 32
#: The colors of winston, and the offset of a level of slog, as in ``ERROR+2``.
_DECORATION: Final = re.compile(r"\x1b\[[0-9;]*+m|[+-]\d\Z")
#: Zipkin and Jaeger also have trace ids of 64 bits.
_ID: Final = re.compile(r"(?!0+\Z)(?:[0-9a-fA-F]{16}){1,2}")
_TEXT_TYPES: Final = frozenset({str, type(None)})


def is_resource_field(name: str) -> bool:
    """Return True if a field of a document belongs to its resource."""
    return name in _RESOURCE_FIELDS or name.startswith(_RESOURCE_PREFIXES)


def find_service(resource: Mapping[str, Any]) -> str | None:
    """Return the name of the service that a resource's fields give."""
    return next((value for name in SERVICE_FIELDS if (value := resource.get(name)) and type(value) is str), None)


def read_texts(values: list[Any]) -> list[str | None]:
    """Return the values, with None for each that is not a string."""
    return values if _are_texts(values) else [value if type(value) is str else None for value in values]


def read_repeated[Value](read: Callable[[Any], Value], values: list[Any]) -> list[Value]:
    """Return what ``read`` makes of each value. It is called only once for equal strings."""
    return list(map({value: read(value) for value in set(values)}.__getitem__ if _are_texts(values) else read, values))


def _are_texts(values: list[Any]) -> bool:
    return _TEXT_TYPES.issuperset(map(type, values))


def read_severity(value: Any) -> str | None:
    """Return a value if it is a word that may name a severity."""
    return value if type(value) is str and 0 < len(value) <= _SEVERITY_CHARS_MAX and not value.isdigit() else None


def read_known_severity(value: Any) -> str | None:
    """Return a value if it is the name of a severity."""
    return value if type(value) is str and value.lower() in _SEVERITY_NUMBERS else None


def imply_severity(record: Mapping[str, Any]) -> str | None:
    """Return the severity that MongoDB calls ``s`` and zap ``L``, or that Serilog's compact format leaves out."""
    if record.keys() >= {"L", "T", "M"}:
        return read_known_severity(record["L"])
    if record.keys() >= {"s", "c", "ctx"}:
        return read_known_severity(str(record["s"]).rstrip("12345"))
    return "Information" if "@mt" in record or "@i" in record else None


def name_level(value: Any) -> str | None:
    """Return the name of a severity that is given as a number."""
    return _NUMBERED_LEVELS.get(str(value)) if type(value) in (int, str) else None


def number_severity(text: str | None) -> int | None:
    """Return OpenTelemetry's number for the name of a severity, or None if the name is not known."""
    return None if text is None else _SEVERITY_NUMBERS.get(_DECORATION.sub("", text).strip().lower())


def read_severity_number(value: Any) -> int | None:
    """Return a value if it is one of OpenTelemetry's numbers for a severity."""
    number = int(value) if type(value) is str and len(value) <= 2 and value.isdecimal() else value
    return number if type(number) is int and 1 <= number <= 24 else None


def read_ids(digits: int, values: list[Any]) -> list[str | None]:
    """Return trace ids or span ids as OTLP would have them, with None for each value that is not one."""
    if _are_texts(values) and "" not in values and "0" * digits not in values:
        given = list(filter(None, values))
        if set(map(len, given)) == {digits} and not "".join(given).encode().translate(None, b"0123456789abcdef"):
            return values
    return [
        value.lower().zfill(digits) if type(value) is str and len(value) <= digits and _ID.fullmatch(value) else None
        for value in values
    ]
