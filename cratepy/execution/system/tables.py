"""The entry point for system tables: returns the requested columns of a table as one batch.

A provider yields one mapping from column name to SQL value per row. Omitted columns are NULL, and a table without a
provider is empty. This is slow per row but suits tables of up to a few thousand rows. It runs on a worker thread.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

import pyarrow as pa

from cratepy.execution.local_view import LocalView
from cratepy.execution.system import (
    backups,
    checks,
    cold_partitions,
    foreign,
    information_schema,
    ingest_counts,
    locks,
    materialized_views,
    mirror_tables,
    object_conflicts,
    pg_catalog,
    pg_extensions,
    pg_sequences,
    pg_session,
    pg_stat_statements,
    pg_stats,
    pg_time_zones,
    pg_types,
    retention,
    roles,
    rules,
    scheduler,
    schema_shards,
    snapshots,
    summits,
    sys_cluster,
    sys_node,
)
from cratepy.execution.system.pg_dump import adapt_for_dump, add_history_tables, add_rule_carriers
from cratepy.execution.system.roles import restrict_to_user
from cratepy.execution.system.view import (
    DescribeView,
    FindViewSources,
    MayDifferFromQuery,
    Provider,
    Row,
    SelectsRelation,
    SystemView,
    find_no_sources,
    select_all,
)
from cratepy.functions.catalog.pg_functions import is_dumping
from cratepy.model.catalog.names import CATALOG_NAME, RelationName
from cratepy.model.catalog.system_tables import XMIN, YES_OR_NO_COLUMNS
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import ScanColumn
from cratepy.model.settings.session_settings import DATABASE
from cratepy.types.arrow import arrow_type, to_arrow
from cratepy.types.data_types import TEXT

PROVIDERS: Final[Mapping[RelationName, Provider]] = {
    RelationName(schema, table): provider
    for schema, providers in (
        ("information_schema", information_schema.PROVIDERS),
        ("information_schema", roles.INFORMATION_SCHEMA),
        ("information_schema", pg_sequences.INFORMATION_SCHEMA),
        ("information_schema", foreign.PROVIDERS),
        ("pg_catalog", pg_catalog.PROVIDERS),
        ("pg_catalog", pg_session.PROVIDERS),
        ("pg_catalog", pg_types.PROVIDERS),
        ("pg_catalog", pg_time_zones.PROVIDERS),
        ("pg_catalog", pg_stats.PROVIDERS),
        ("pg_catalog", pg_extensions.PROVIDERS),
        ("pg_catalog", pg_stat_statements.PROVIDERS),
        ("pg_catalog", pg_sequences.PROVIDERS),
        ("pg_catalog", roles.PG_CATALOG),
        ("pg_catalog", locks.PG_CATALOG),
        ("pg_catalog", mirror_tables.PG_CATALOG),
        ("pg_catalog", materialized_views.PG_CATALOG),
        ("sys", materialized_views.SYS),
        ("sys", sys_cluster.PROVIDERS),
        ("sys", roles.SYS),
        ("sys", locks.SYS),
        ("sys", sys_node.PROVIDERS),
        ("sys", checks.PROVIDERS),
        ("sys", snapshots.PROVIDERS),
        ("sys", backups.PROVIDERS),
        ("sys", retention.PROVIDERS),
        ("sys", rules.PROVIDERS),
        ("sys", cold_partitions.PROVIDERS),
        ("sys", object_conflicts.PROVIDERS),
        ("sys", ingest_counts.PROVIDERS),
        ("sys", scheduler.PROVIDERS),
        ("sys", schema_shards.PROVIDERS),
        ("sys", summits.PROVIDERS),
        ("sys", mirror_tables.SYS),
    )
    for table, provider in providers.items()
}
#: The tables that show the types of columns. A widening changes those of a rollup before the cluster state has them.
_COLUMN_CATALOGS: Final = (RelationName("information_schema", "columns"), RelationName("pg_catalog", "pg_attribute"))


class SystemTables:
    """Reads system tables from this node's point of view."""

    def __init__(
        self,
        *,
        describe_view: DescribeView,
        find_view_sources: FindViewSources = find_no_sources,
        show_current_types: Callable[[ClusterState], ClusterState] = lambda state: state,
        may_differ_from_query: MayDifferFromQuery | None = None,
    ) -> None:
        self._may_differ_from_query = may_differ_from_query
        self._show_current_types = show_current_types
        self._find_view_sources = find_view_sources
        self._describe_view = describe_view

    def read_table(
        self,
        table: RelationName,
        columns: Sequence[ScanColumn],
        context: StatementContext,
        local: LocalView,
        selects: SelectsRelation = select_all,
    ) -> pa.RecordBatch:
        """Return all rows of a system table that the user may see, with the requested columns as fields ``c<id>``.

        The rows of relations that ``selects`` rejects may be missing. The cost is linear in the table's rows.
        """
        provider = PROVIDERS.get(table)
        shown = replace(local, state=self._show_current_types(local.state)) if table in _COLUMN_CATALOGS else local
        database = str(context.settings.get(DATABASE, ""))
        shown = restrict_to_user(context.user, shown, keeps_commit_table=table.schema == "sys", database=database)
        if is_dumping(context) and table.schema == "pg_catalog":
            shown = replace(shown, state=add_history_tables(shown.state, local.state, context.user))
            if table.name == "pg_proc":
                shown = replace(shown, state=add_rule_carriers(shown.state))
        view = SystemView(
            shown,
            context,
            self._describe_view,
            local.state,
            self._find_view_sources,
            self._may_differ_from_query,
            # A dump changes and adds rows after they are built.
            selects=select_all if is_dumping(context) else selects,
            wanted_columns=frozenset(column.source for column in columns),
        )
        provided = () if provider is None else provider(view)
        rows = list(adapt_for_dump(table, view, provided) if is_dumping(context) else provided)
        if database and table.schema == "information_schema":
            rows = [_rename_catalog(row, database) for row in rows]
        fields = [pa.field(f"c{column.id}", arrow_type(column.type)) for column in columns]
        if not columns:
            return pa.RecordBatch.from_struct_array(pa.array([{}] * len(rows), type=pa.struct([])))
        if any(column.source == XMIN for column in columns):
            rows = [{XMIN: local.state.version, **row} for row in rows]
        arrays = [to_arrow(_list_values(rows, column), column.type) for column in columns]
        return pa.RecordBatch.from_arrays(arrays, schema=pa.schema(fields))


def _rename_catalog(row: Row, database: str) -> Row:
    """Return a row with the session's database in columns such as ``table_catalog``."""
    return {key: database if "catalog" in key and value == CATALOG_NAME else value for key, value in row.items()}


def _list_values(rows: Sequence[Row], column: ScanColumn) -> list[Any]:
    """Return the values of a column. The plan decides between booleans and words, because a view has its own types."""
    values = [row.get(column.source) for row in rows]
    if column.source in YES_OR_NO_COLUMNS and column.type == TEXT:
        return [None if value is None else "YES" if value else "NO" for value in values]
    return values
