"""Describes what the reader of log records has to know besides the records, and the tables that it may fill."""

from __future__ import annotations

from dataclasses import field
from typing import Final

from cratepy.model.catalog.kept_conflicts import keeps_conflicts
from cratepy.model.catalog.schema import TableDefinition
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.support.records import dataclass
from cratepy.types.data_types import TypeKind
from cratepy.types.time_zones import TimeZone

_READ_COLUMNS: Final = ("time", "body", "severity_text", "severity_number", "trace_id", "span_id", "resource")


@dataclass(frozen=True, slots=True, kw_only=True)
class FieldNames:
    """The fields that a sender has named. They are tried before the usual ones."""

    time: tuple[str, ...] = ()
    #: The nanoseconds in a unit of a time that is a number, or None if its size has to tell.
    time_unit_ns: int | None = None
    message: tuple[str, ...] = ()
    #: Further fields that belong to the resource.
    resource: frozenset[str] = frozenset()


@dataclass(slots=True, kw_only=True)
class ReadContext:
    """The circumstances of the records of one request, or of one chunk of a file."""

    now_us: int
    allowance: Allowance = field(default_factory=Allowance)
    #: False if only the fields of records are read, and not their bodies.
    reads_bodies: bool = True
    #: False if the table might refuse the details of a line. See :mod:`cratepy.protocols.log_reader.details`.
    reads_details: bool = True
    #: The arrival of a shipper's record is close to its time, and so is better than a guess. That of a file is not.
    is_file: bool = False
    is_syslog_file: bool = False
    is_fluent_bit: bool = False
    #: The zone of times that name none, or None for UTC.
    zone: TimeZone | None = None
    #: ``dmy``, ``mdy`` or ``ymd``, for dates that do not show their order.
    date_order: str | None = None
    #: For times without a year: the year of a file's first line, and the month of that line.
    year: int | None = None
    first_month: int = 1
    #: The reader adds "year", "day" or "order" here when a time leaves that open.
    doubts: set[str] = field(default_factory=set)


def is_log_table(table: TableDefinition) -> bool:
    """Return True if a table has the columns that the reader fills, and takes any attributes, as ``otel.logs`` does."""
    attributes = table.column("attributes")
    if attributes is None or attributes.type.kind != TypeKind.OBJECT or attributes.type.policy == "strict":
        return False
    return (keeps_conflicts(table) or attributes.type.policy == "ignored") and all(map(table.column, _READ_COLUMNS))
