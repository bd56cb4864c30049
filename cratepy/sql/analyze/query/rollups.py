"""Analyzes the query of a materialized view as a rollup, and derives the hidden columns of the view's table.

A *rollup* is a materialized view that groups a table by a time bucket and is refreshed incrementally. Its hidden
columns store the group keys and partial aggregates, such as a sum and a count for ``avg(x)``. The visible columns are
computed from those on each read. A rollup may read another one, which is its *lower* rollup.

Start at ``analyze_rollup``, whose results ``describe_rollup`` caches. A rollup without ``has_exact_values`` still
computes with the types of release 0.2.0, so that its new rows agree with the stored ones.
"""

from __future__ import annotations

import dataclasses
import itertools
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import ColumnUnknown, CrateError, RelationUnknown, SchemaUnknown, TypeMismatch, VersionConflict
from cratepy.model.catalog.kept_conflicts import may_hold_conflicts
from cratepy.model.catalog.rollup_history import stores_documents
from cratepy.model.catalog.rollups import EXPIRED_COLUMN, GENERATION_COLUMN
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.stored_compatibility import is_postgres_sql, read_revision
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.state_reads import StateReads, StateRecorder
from cratepy.model.cluster.view_dependencies import has_same_shape, reads_itself
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.external import FilesWanted
from cratepy.model.plan.relations import Scan
from cratepy.model.plan.walk import expression_key, operators
from cratepy.resources.caches import Cache, CacheName
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.analyze.context import Context, Fold, Semantics, Stored
from cratepy.sql.analyze.query.queries import analyze_query
from cratepy.sql.analyze.view_binding import ViewBinding
from cratepy.sql.parse import tree
from cratepy.sql.parse.parser import parse
from cratepy.sql.plan.rollups.definition import Rollup, define_rollup
from cratepy.sql.plan.rollups.not_incremental import NotIncremental
from cratepy.sql.plan.rollups.widening import assign_columns, refuse_lost_values
from cratepy.sql.plan.rules.constants import fold_constants
from cratepy.sql.session_view import SessionView
from cratepy.types.data_types import ANY_JSON, BIGINT, BOOLEAN, TEXT, DataType, unbounded

#: The analyzed rollups by the arguments of :func:`describe_rollup`, each with what its analysis has read.
_DESCRIBED: Final = Cache[tuple[str, Fold, bool | None], tuple[Rollup, StateReads]](
    CacheName.ROLLUP_QUERIES, limits.PLAN_CACHE_ENTRIES_MAX, is_by_table=True
)


def describe_rollup(
    table: TableDefinition, state: ClusterState, fold: Fold, *, has_exact_values: bool | None = None
) -> Rollup:
    """Return the analyzed query of a rollup as this cluster state has it. Raise a CrateError if it is invalid.

    ``has_exact_values`` overrides that field of the view. The result then does not describe the view's stored rows.
    """
    if table.uuid not in state.tables:
        raise VersionConflict(f"Materialized view '{table.name}' was dropped or resized")

    def renew(known: tuple[Rollup, StateReads]) -> Rollup | None:
        return _with_current_tables(known[0], state) if known[1].hold_in(state, ignores_refreshes=True) else None

    key = (table.uuid, fold, has_exact_values)
    if (found := _DESCRIBED.get_through(key, renew)) is not None:
        return found
    recorder = StateRecorder(state)
    table = recorder.state.tables[table.uuid].definition
    assert table.materialized is not None
    try:
        if table.materialized.notice and reads_itself(recorder.state, table):
            raise NotIncremental("it reads itself")
        analyzed = table if has_exact_values is None else with_exact_values(table, are_exact=has_exact_values)
        rollup = analyze_rollup(analyzed, recorder.state, fold, is_new=False)
    except (RelationUnknown, SchemaUnknown, ColumnUnknown) as error:
        if not table.materialized.notice:
            raise
        raise type(error)(f"Materialized view '{table.name}' cannot be read. {table.materialized.notice}") from error
    except NotIncremental as reason:
        raise TypeMismatch(
            f"Materialized view '{table.name}' can no longer be maintained: {reason}. Drop it and create it again"
        ) from None
    return _DESCRIBED.put(key, (rollup, recorder.list_reads()))[0]


def _with_current_tables(rollup: Rollup, state: ClusterState) -> Rollup:
    """Return an analyzed rollup with the progress that it, and those below it, have in this state."""
    lower = rollup.lower and _with_current_tables(rollup.lower, state)
    return dataclasses.replace(rollup, table=state.tables[rollup.table.uuid].definition, lower=lower)


def analyze_rollup(table: TableDefinition, state: ClusterState, fold: Fold, *, is_new: bool = True) -> Rollup:
    """Analyze a view's query under the settings of its creation. Raise NotIncremental if it is not a rollup.

    No privileges are checked: a query of the base table needs none of the view's owner.
    """
    view = table.materialized
    assert view is not None
    has_exact_times = view.has_exact_times or view.has_exact_values
    session = SessionView(search_path=view.search_path, settings=view.settings, has_exact_times=has_exact_times)
    context = Context(CatalogView(state, view.search_path), session, fold, str, ())
    context.catalog.binding = ViewBinding(view)
    context.is_ddl, context.reads_rows, context.is_postgres = True, is_new, is_postgres_sql(view.sql)
    context.semantics = Semantics(
        stored=Stored.MATERIALIZED_VIEW,
        revision=read_revision(view.sql),
        has_exact_times=has_exact_times,
        has_postgres_output=view.has_postgres_output or view.has_exact_values,
        is_earlier_rollup=not view.has_exact_values,
    )
    (parsed,) = parse(view.sql)
    assert isinstance(parsed.tree, tree.Query)
    try:
        result = analyze_query(context, parsed.tree, parent=None, with_names={})
    except FilesWanted:
        raise NotIncremental("it reads files") from None

    def find_table(scan: Scan) -> TableDefinition:
        source = state.tables[scan.table_uuid].definition
        scans = [operator for operator in operators(result.relation) if isinstance(operator, Scan)]
        if {view_source.name for view_source in view.sources} != {
            state.tables[table_scan.table_uuid].definition.name for table_scan in scans
        }:
            raise NotIncremental("it reads a table through a view, or names a table that it does not read")
        return source

    def find_lower(scan: Scan) -> Rollup | None:
        source = find_table(scan)
        if source.materialized is not None and source.rollup is None:
            raise NotIncremental(f"it reads materialized view '{source.name}', which is not incremental")
        return None if source.rollup is None else describe_rollup(source, state, fold)

    query = fold_constants(result.relation, fold)
    return assign_columns(define_rollup(table, query, find_table, find_lower, state, is_new=is_new))


def with_exact_values(table: TableDefinition, *, are_exact: bool) -> TableDefinition:
    """Return a view's table with this value of :attr:`MaterializedView.has_exact_values`."""
    assert table.materialized is not None
    return replace(table, materialized=replace(table.materialized, has_exact_values=are_exact))


def is_same_computation(first: Rollup, second: Rollup) -> bool:
    """Return True if two analyses of one query store and show the same values."""

    def summarize(rollup: Rollup) -> object:
        return (
            rollup.fingerprint,
            rollup.join,
            [expression_key(expression) for expression in (*rollup.having, *rollup.outputs)],
        )

    return summarize(first) == summarize(second)


def may_differ_from_query(table: TableDefinition, state: ClusterState, fold: Fold) -> bool:
    """Return True for a valid rollup that computes a value as earlier versions did, and not as its query does now."""
    if table.materialized is None or table.rollup is None or table.materialized.has_exact_values:
        return False
    try:
        stored = describe_rollup(table, state, fold)
    except CrateError:
        return False
    try:
        return not is_same_computation(stored, describe_rollup(table, state, fold, has_exact_values=True))
    except CrateError:
        return True


def warn_of_inexact_values(context: Context, table: TableDefinition, rollup: Rollup) -> None:
    """Add a notice if a rollup that is being created or extended cannot compute its values as its query does."""
    assert table.materialized is not None
    if table.materialized.has_exact_values:
        return
    with suppress(NotIncremental, CrateError):
        exact = analyze_rollup(with_exact_values(table, are_exact=True), context.catalog.state, context.fold)
        if is_same_computation(rollup, exact):
            return
    context.notices.append(
        f'materialized view "{table.name.name}" computes as earlier versions did, so its values can differ from those '
        "of its query. Cast the keys of objects, or create it again when all nodes are upgraded"
    )


def with_current_types(table: TableDefinition, state: ClusterState, fold: Fold) -> TableDefinition:
    """Return a rollup's table with the types that its query gives now, which the next refresh will record.

    A rollup whose query is invalid is returned as it is. The planner reports that if the rollup is read.
    """
    try:
        outputs = describe_rollup(table, state, fold).outputs
    except CrateError:
        return table
    widened = (
        replace(column, type=unbounded(output.type)) for column, output in zip(table.columns, outputs, strict=False)
    )
    return replace(table, columns=(*widened, *table.columns[len(outputs) :]))


def list_tables_with_conflicts(view: TableDefinition, state: ClusterState) -> dict[str, TableDefinition]:
    """Return, by uuid, the tables by whose rules a query reads the keys of the objects in a rollup.

    An expired object may be older than the types of its keys, so the view counts as a table that keeps conflicts. The
    table at the bottom decides whether there are keys beyond the limit on columns.
    """
    if not stores_documents(view):
        return {}
    found, table = {view.uuid: view}, view
    while table.materialized is not None and (source := state.table(table.materialized.sources[0].name)) is not None:
        if (table := source.definition).uuid in found or table.rollup is None:
            break
        found[table.uuid] = table
    return found | ({table.uuid: table} if may_hold_conflicts(table) else {})


def show_current_types(state: ClusterState, fold: Fold) -> ClusterState:
    """Return the state for the catalogs of columns, in which each rollup has the types that its query gives now."""
    rollups = {
        uuid: replace(table, definition=with_current_types(table.definition, state, fold))
        for uuid, table in state.tables.items()
        if table.definition.rollup is not None
    }
    return replace(state, tables={**state.tables, **rollups}) if rollups else state


def choose_shown_type(output: Expression) -> DataType:
    """Return the type that a rollup's table declares for one of the view's own columns.

    A text stands in for the type of an undeclared key, which no table can have. Readers use :func:`with_current_types`.
    """
    return TEXT if output.type == ANY_JSON else unbounded(output.type)


def complete_columns(rollup: Rollup) -> tuple[ColumnDefinition, ...]:
    """Return the columns of a rollup's table with any hidden column that it lacks, and with the widened types.

    The view's own columns hold no values, so one whose type has changed is replaced by a new column. A partition column
    keeps its type, because it only places the rows.
    """
    refuse_lost_values(rollup)
    table = rollup.table
    oids = itertools.count(max(table.next_column_oid, *(column.oid + 1 for column in table.columns)))
    columns = list(table.columns)
    for index, output in enumerate(rollup.outputs):
        column, kind = columns[index], choose_shown_type(output)
        if not has_same_shape(column.type, kind) and column.name not in table.partitioned_by:
            columns[index] = replace(column, oid=next(oids), type=kind, is_varchar=None)
    values = {value.column_name: value for value in rollup.stored_values}
    wanted = {name: value.column_type for name, value in values.items()}
    for name, kind in (wanted | {GENERATION_COLUMN: BIGINT, EXPIRED_COLUMN: BOOLEAN}).items():
        if (known := table.column(name)) is None:
            columns.append(ColumnDefinition(oid=next(oids), name=name, type=kind))
        elif known.type != kind:
            raise TypeMismatch(
                f"The types in the query of materialized view '{table.name}' have changed. Drop it and create it again"
            )
    for index, column in enumerate(columns):
        if (value := values.get(column.name)) is not None:
            columns[index] = replace(column, roles=tuple(sorted({*column.roles, *value.roles})))
    return tuple(columns)
