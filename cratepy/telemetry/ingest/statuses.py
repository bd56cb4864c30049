"""Decides whether an error is the fault of an agent's data, and which HTTP status tells the agent so.

An agent drops its data after most statuses below 500. Only data that is itself wrong may get one of those. Everything
that time or an operator can mend gets 503, the only status that all agents retry.

These rules are from the senders' sources:

- Telegraf 1.37 for InfluxDB 1 retries 5xx, unless the message has a phrase such as "partial write".
- Telegraf 1.37 for InfluxDB 2 retries 401, 403, 429 and 5xx.
- The Collector's OTLP exporter 0.165 retries 429, 502, 503 and 504.
- Prometheus 3, and the Collector's exporters for it and for InfluxDB, retry 5xx.
- QuestDB's client retries 500, 503, 504 and some others from 500 on.

Limits and unfinished upgrades mark their errors (``CrateError.obstacle``) instead of having their own classes, which
would reach older nodes as internal errors. The handler node sets the mark, so it does not depend on the master's
version.
"""

from __future__ import annotations

import re
from typing import Final

from cratepy import errors
from cratepy.errors import CrateError

_Faults = tuple[tuple[str, tuple[type[CrateError], ...]], ...]

#: The errors that a sender's data causes, with their reasons. The first match counts.
_DATA_FAULTS: Final[_Faults] = (
    ("too large", (errors.BodyTooLarge, errors.StatementTooLong, errors.StatementTooComplex)),
    ("series limit", (errors.TooManySeries,)),
    ("duplicate key", (errors.DuplicateKey,)),
    ("constraint", (errors.CheckViolation, errors.NotNullViolation, errors.GeneratedAlways)),
    ("unknown column", (errors.ColumnUnknown,)),
    ("invalid name", (errors.InvalidColumnName, errors.InvalidRelationName)),
    ("wrong type", (errors.ConversionError, errors.ValueConversionError, errors.TypeMismatch)),
    ("unsupported", (errors.UnsupportedFeature,)),
    ("malformed", (errors.BadRequest, errors.RequestError, errors.NotUtf8)),
    ("invalid value", (errors.SQLParseError, errors.ColumnValidation, errors.RowOverflow, errors.ScriptFailed)),
)
#: The other errors, some of which are subclasses of the above. One that is in neither list counts as "unavailable".
_OTHER_FAULTS: Final[_Faults] = (
    ("login", (errors.Unauthorized,)),
    # A schema in which the user has no privilege is unknown to them.
    ("privilege", (errors.MissingPrivilege, errors.SchemaUnknown, errors.ReadOnlyTransaction)),
    ("disk full", (errors.DiskFull,)),
    ("blocked", (errors.ClusterBlock, errors.PartitionBlocked, errors.RelationClosed, errors.ReadOnlyNode)),
    ("blocked", (errors.OperationOnInaccessibleRelation,)),
    ("overload", (errors.TooManyRequests, errors.CircuitBreaking, errors.StatementTimeout)),
    ("connection limit", (errors.TooManyConnections,)),
    ("internal error", (errors.InternalError,)),
    ("unavailable", (errors.SequenceExhausted, errors.ScriptStopped, errors.FunctionUnknown)),
)
#: Unlike other blocks, a cold partition is meant to last. A sender that repeated a late row would send nothing else.
_LATE_ROWS: Final[_Faults] = (("cold partition", (errors.PartitionCold,)),)
_FAULTS: Final = (*_LATE_ROWS, *_OTHER_FAULTS, *_DATA_FAULTS)
_DATA_REASONS: Final = frozenset(reason for reason, _ in (*_LATE_ROWS, *_DATA_FAULTS))
_OUTAGES: Final = (
    *(errors.DiskFull, errors.ClusterBlock, errors.PartitionBlocked, errors.OperationOnInaccessibleRelation),
    *(errors.ShardUnavailable, errors.NodeUnavailable, errors.NodeStopping, errors.NoMaster, errors.NotJoined),
)
_STATUSES: Final = {"too large": 413, "login": 401, "privilege": 403}
#: The User-Agent of the senders that drop their data after 401 and 403: Telegraf's ``outputs.influxdb``, Prometheus,
#: the distributions of the OpenTelemetry Collector, Vector, Fluent Bit and Loki's clients.
_DROPS_WHEN_DENIED: Final = re.compile(
    r"telegraf|prometheus|alloy|otelcol|opentelemetry|vector/|fluent-bit|promtail|loki|grafanaagent", re.IGNORECASE
)
#: Telegraf's ``outputs.influxdb`` drops a batch at any status if the message has one of these phrases.
_DROPPING_PHRASES: Final = re.compile(
    "partial write|unable to parse|points beyond retention policy|retention policy not found|database not found"
    "|hinted handoff queue not empty"
)


def is_outage(error: CrateError) -> bool:
    """Return True if the cluster cannot do what was asked for now, whoever asks."""
    return isinstance(error, _OUTAGES) and not isinstance(error, errors.PartitionCold)


def reason_of(error: CrateError) -> str:
    """Return the kind of an error, as the counters of refused rows and the log name it."""
    if error.obstacle is not None:
        return error.obstacle.value
    return next((reason for reason, kinds in _FAULTS if isinstance(error, kinds)), "unavailable")


def is_fault_of_rows(error: CrateError) -> bool:
    """Return True if the rows that got this error can never be written, so that the others are written without them."""
    return reason_of(error) in _DATA_REASONS and not isinstance(error, errors.BodyTooLarge)


def status_of(error: CrateError) -> int:
    """Return the HTTP status that tells an agent what to do after an error. With 400, the data is at fault."""
    return 400 if is_fault_of_rows(error) else _STATUSES.get(reason_of(error), 503)


def drops_when_denied(user_agent: str) -> bool:
    """Return True if this sender would drop its data after a failed login or for lack of a privilege."""
    return _DROPS_WHEN_DENIED.search(user_agent) is not None


def defuse_message(message: str) -> str:
    """Return the message of a temporary error without the phrases that make a sender drop its data."""
    return _DROPPING_PHRASES.sub(lambda found: found[0].replace(" ", "_"), message)
