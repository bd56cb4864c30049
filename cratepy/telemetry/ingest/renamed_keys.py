"""Finds the renamed columns that still need their values, because a repeated record is recognized by them.

Without its ``point_id``, a point would get the default 0 and thus another key. Without its ``time``, a log record would
go to another partition. The other key columns have no default, so a record that lacks them is refused.

A table does not remember former names. A column is recognized by the place and the role that the template gave it.
"""

from __future__ import annotations

from cratepy.model.catalog.schema import TableDefinition
from cratepy.sql.analyze.expression.stored_expressions import referenced_column_names
from cratepy.telemetry.decoders.otlp.tables import LOGS, METRICS
from cratepy.types.data_types import BIGINT, TIMESTAMPTZ_MICROS


def find_renamed_keys(table: TableDefinition) -> dict[str, str]:
    """Return the decoder's name for each such column, by the name that it has now."""
    if table.name.name == METRICS.name:
        return _find_point_id(table)
    if table.name.name == LOGS.name:
        return _find_log_time(table)
    return {}


def _find_point_id(table: TableDefinition) -> dict[str, str]:
    key = table.primary_key
    if len(key) < 3 or key[:2] != METRICS.key[:2] or "point_id" in key or key[2] in METRICS.columns:
        return {}
    column = table.column(key[2])
    template_oid = list(METRICS.columns).index("point_id") + 1
    if column is None or (column.oid, column.type, column.default_sql) != (template_oid, BIGINT, "0"):
        return {}
    return {column.name: "point_id"}


def _find_log_time(table: TableDefinition) -> dict[str, str]:
    if table.primary_key or len(table.partitioned_by) != 1:
        return {}
    column = table.columns[0]
    if column.name in LOGS.columns or column.type != TIMESTAMPTZ_MICROS or column.default_sql or column.generated_sql:
        return {}
    partition = table.column(table.partitioned_by[0])
    if partition is None or partition.generated_sql is None:
        return {}
    return {column.name: "time"} if column.name in referenced_column_names(partition.generated_sql) else {}
