"""Analyzes the query of a materialized view as a rollup, and derives the hidden columns of the view's table."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.errors import TypeMismatch, VersionConflict
from cratepy.model.catalog.guessed_types import is_widening
from cratepy.model.catalog.rollups import EXPIRED_COLUMN, GENERATION_COLUMN
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.stored_compatibility import is_postgres_sql
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.external import FilesWanted
from cratepy.model.plan.relations import Scan
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.analyze.context import Context, Fold
from cratepy.sql.analyze.query.queries import analyze_query
from cratepy.sql.parse import tree
from cratepy.sql.parse.parser import parse
from cratepy.sql.plan.rollups.definition import NotIncremental, Rollup, define_rollup
from cratepy.sql.plan.rules.constants import fold_constants
from cratepy.sql.session_view import SessionView
from cratepy.types.data_types import BIGINT, BOOLEAN

#: The rollups that have been analyzed in the last cluster state, by uuid.
_DESCRIBED: Final[list[tuple[ClusterState | None, dict[str, Rollup]]]] = [(None, {})]


def describe_rollup(table: TableDefinition, state: ClusterState, fold: Fold) -> Rollup:
    """Return the analyzed query of a rollup as this cluster state has it. Raise a CrateError if it is invalid."""
    if table.uuid not in state.tables:
        raise VersionConflict(f"Materialized view '{table.name}' was dropped or resized")
    table = state.tables[table.uuid].definition
    known_state, described = _DESCRIBED[0]
    if known_state is not state:
        _DESCRIBED[0] = state, (described := {})
    if table.uuid not in described:
        try:
            described[table.uuid] = analyze_rollup(table, state, fold)
        except NotIncremental as reason:
            raise TypeMismatch(
                f"Materialized view '{table.name}' can no longer be maintained: {reason}. Drop it and create it again"
            ) from None
    return described[table.uuid]


def analyze_rollup(table: TableDefinition, state: ClusterState, fold: Fold) -> Rollup:
    """Analyze a view's query under the settings of its creation. Raise NotIncremental if it is not a rollup.

    No privileges are checked: a query of the base table needs none of the view's owner.
    """
    view = table.materialized
    assert view is not None
    session = SessionView(search_path=view.search_path, settings=view.settings, has_exact_times=view.has_exact_times)
    context = Context(CatalogView(state, view.search_path), session, fold, str, ())
    context.is_ddl, context.is_postgres = True, is_postgres_sql(view.sql)
    (parsed,) = parse(view.sql)
    assert isinstance(parsed.tree, tree.Query)
    try:
        result = analyze_query(context, parsed.tree, parent=None, with_names={})
    except FilesWanted:
        raise NotIncremental("it reads files") from None

    def find_lower(scan: Scan) -> Rollup | None:
        source = state.tables[scan.table_uuid].definition
        if [one.name for one in view.sources] != [source.name]:
            raise NotIncremental("it reads its table through a view, or names several tables")
        if source.materialized is not None and source.rollup is None:
            raise NotIncremental(f"it reads materialized view '{source.name}', which is not incremental")
        return None if source.rollup is None else describe_rollup(source, state, fold)

    return define_rollup(table, fold_constants(result.relation, fold), find_lower)


def complete_columns(rollup: Rollup) -> tuple[ColumnDefinition, ...]:
    """Return the columns of a rollup's table with any hidden column that it lacks, and with the widened types.

    The view's own columns hold no values, so one whose type has changed is replaced by a new column.
    """
    table = rollup.table
    next_oid = max(table.next_column_oid, *(column.oid + 1 for column in table.columns))
    columns = list(table.columns)
    for index, output in enumerate(rollup.outputs):
        if is_widening(columns[index].type, output.type):
            columns[index] = replace(columns[index], oid=next_oid + index, type=output.type)
    wanted = {value.column_name: value.column_type for value in rollup.stored_values}
    missing = [
        pair
        for pair in (wanted | {GENERATION_COLUMN: BIGINT, EXPIRED_COLUMN: BOOLEAN}).items()
        if table.column(pair[0]) is None
    ]
    first_oid = max(next_oid, *(column.oid + 1 for column in columns))
    columns += (ColumnDefinition(oid=oid, name=name, type=kind) for oid, (name, kind) in enumerate(missing, first_oid))
    for column in columns:
        if wanted.get(column.name, column.type) != column.type:
            raise TypeMismatch(
                f"The types in the query of materialized view '{table.name}' have changed. Drop it and create it again"
            )
    return tuple(columns)
