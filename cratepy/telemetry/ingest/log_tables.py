"""Decides how much is read from shipped lines, so that a user's own table of logs refuses no line because of that."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from cratepy.model.catalog.kept_conflicts import keeps_conflicts
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.settings.cluster_settings import READ_LOG_BODIES
from cratepy.protocols.decoding.batches import table_name
from cratepy.protocols.log_reader.context import is_log_table
from cratepy.protocols.log_reader.usual_fields import ACCESS_FIELDS, SYSLOG_FIELDS
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.tables import session_catalog
from cratepy.types.data_types import BOOLEAN, DOUBLE, TEXT, DataType, TypeKind, innermost

#: The columns and the keys that the details of a line can fill.
_OBJECTS: Final = ("attributes", "resource")
_SCALARS: Final = ("service", "trace_id", "span_id", "severity_text", "severity_number")
_KEYS: Final = frozenset({*ACCESS_FIELDS, *SYSLOG_FIELDS, "facility", "service.name"})
#: Finds them in SQL. A subscript with another key, such as ``attributes['tenant']``, does not count.
_MENTION: Final = re.compile(
    rf"""\b(?:{"|".join(_SCALARS)})\b|\b(?:{"|".join(_OBJECTS)})\b(?!"?\[')|\['(?:{"|".join(sorted(_KEYS))})'\]""",
    re.IGNORECASE,
)
_OTHER_INFERRED_KINDS: Final = (TypeKind.OBJECT, TypeKind.NUMERIC, TypeKind.UNDEFINED)


class LogReading(NamedTuple):
    """What is read from the lines for one table. See ``ReadContext``."""

    reads_bodies: bool
    reads_details: bool


def choose_log_reading(call: Call, schema: str) -> LogReading:
    """Return what the setting and the schema's table of logs allow."""
    catalog = session_catalog(call.session)
    if catalog.state.setting(READ_LOG_BODIES) is False:
        return LogReading(reads_bodies=False, reads_details=False)
    name = table_name(schema, "logs")
    table = catalog.find((name.schema, name.name))
    if not isinstance(table, TableDefinition):
        return LogReading(reads_bodies=True, reads_details=True)
    return LogReading(reads_bodies=is_log_table(table), reads_details=_takes_details(table))


def _takes_details(table: TableDefinition) -> bool:
    """Return True if no detail can get a row refused, or send it to another shard than an earlier version did."""
    rules = [
        *table.primary_key,
        *table.partitioned_by,
        table.clustered_by,
        *(check.sql for check in table.checks),
        *(column.generated_sql for column in table.columns),
        *(f"{part.path} {part.sql}" for part in table.part_defaults),
    ]
    if any(map(_MENTION.search, filter(None, rules))):
        return False
    for column in table.columns:
        kind = column.type
        if column.name in _SCALARS and (column.generated_sql or not (kind == TEXT or kind.is_integer)):
            return False
        if column.name in _OBJECTS:
            declared = [key.type for key in kind.fields if key.name in _KEYS]
            if keeps_conflicts(table):
                takes_any_value = kind.policy != "strict" and all(map(_keeps_any_value, declared))
            else:
                takes_any_value = kind.policy == "ignored" and not declared
            if not takes_any_value:
                return False
    return True


def _keeps_any_value(kind: DataType) -> bool:
    """Return True for the type of a key that keeps any other value as a conflict, unlike ``ip`` or ``varchar(3)``."""
    element = innermost(kind)
    return element in (TEXT, DOUBLE, BOOLEAN) or element.is_integer or element.kind in _OTHER_INFERRED_KINDS
