"""Analyzes the FROM clause: tables, views, WITH queries, subqueries, functions and joins.

The result is a scope and a function that builds the relation (:func:`FromClause.relation`). That function is called
after all expressions of the SELECT are analyzed, because only then is it known which columns the scans must read.

In ``SELECT u.name FROM users u``, ``analyze_from`` adds a *source* named ``u`` to the scope. Resolving ``u.name`` marks
that column as used, and the scan that is built afterwards reads only ``name``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from cratepy.errors import (
    ColumnUnknown,
    Fault,
    InvalidRecursion,
    SQLParseError,
    UnsupportedFeature,
    ViewCycle,
    ViewNotPopulated,
)
from cratepy.functions import registry
from cratepy.model.catalog.catalog_objects import ForeignTable
from cratepy.model.catalog.names import BLOB_SCHEMA, SUPERUSER, RelationName, quoted_name
from cratepy.model.catalog.roles import Access, require_owner
from cratepy.model.catalog.schema import TableDefinition, ViewDefinition
from cratepy.model.catalog.stored_compatibility import is_postgres_sql
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.rollup_sources import may_read_sources
from cratepy.model.plan.expressions import TRUE, Aggregate, Column, Expression, Literal, Window
from cratepy.model.plan.external import ForeignQuery
from cratepy.model.plan.relations import (
    ExternalScan,
    Filter,
    Item,
    Join,
    OutputColumn,
    Project,
    ProjectSet,
    RecursiveReference,
    Relation,
    Scan,
    ScanColumn,
    Sort,
    TableFunction,
    output_columns,
)
from cratepy.model.plan.walk import (
    child_expressions,
    expressions_of,
    map_items,
    operators,
    output_ids,
    reference,
    transform,
)
from cratepy.model.settings.session_settings import DUMP, RESTORE
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.resources.work_budget import leave_event_loop
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.analyze.context import VIEW_DEPTH_MAX, Context, Stored
from cratepy.sql.analyze.expression import stored_expressions
from cratepy.sql.analyze.expression.calls import analyze_table_arguments
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.compound import build_balanced_tree
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer, PendingApply, compare
from cratepy.sql.analyze.expression.inexact_values import warn_of_collations
from cratepy.sql.analyze.expression.naming import format_syntax_node, output_name
from cratepy.sql.analyze.expression.scales import note_scales
from cratepy.sql.analyze.expression.subscripts import is_column_or_subcolumn
from cratepy.sql.analyze.expression.token_calls import add_custom_analyzers
from cratepy.sql.analyze.query.applies import empty_row, filter_with_applies, read_ids, with_applies
from cratepy.sql.analyze.query.asof_joins import build_asof_join
from cratepy.sql.analyze.query.file_functions import calls_file_function, file_scan, split_hidden_columns
from cratepy.sql.analyze.query.lateral import (
    analyze_function_with_subqueries,
    analyze_lateral_function,
    calls_table_function,
    column_names,
    has_subquery,
)
from cratepy.sql.analyze.query.lateral_joins import build_lateral_join, filter_lateral_rows, find_lateral_columns
from cratepy.sql.analyze.query.lateral_locks import supply_outer_values
from cratepy.sql.analyze.query.materialization import needs_materializing, read_materialized
from cratepy.sql.analyze.query.outer_join_subqueries import join_through_pairs
from cratepy.sql.analyze.query.promql_functions import PROMQL_FUNCTIONS, analyze_promql
from cratepy.sql.analyze.query.record_functions import expand_records, makes_records
from cratepy.sql.analyze.query.sampling import analyze_sample
from cratepy.sql.analyze.query.scope import (
    DerivedSource,
    FromItem,
    MergedColumn,
    Scope,
    Source,
    TableSource,
    WithBinding,
    as_outer,
)
from cratepy.sql.analyze.query.sequence_views import sequence_view
from cratepy.sql.analyze.query.table_sizes import SIZES, built_in_views
from cratepy.sql.analyze.view_binding import ViewBinding
from cratepy.sql.parse import tree
from cratepy.sql.parse.parser import parse
from cratepy.sql.plan.rules.barriers import add_barrier
from cratepy.support.records import dataclass
from cratepy.types.data_types import BIGINT, BOOLEAN, innermost

RelationBuilder = Callable[[], Relation]


@dataclass(slots=True)
class FromClause:
    """The scope of a FROM clause, and a function that builds its relation after all expressions are analyzed."""

    scope: Scope
    relation: RelationBuilder

    def build_for_condition(
        self, context: Context, tables: Sequence[tree.TableNode], condition: Expression | None
    ) -> Relation:
        """Build the relation of these tables. It may lack rows that the caller's condition would drop anyway."""
        around = context.where_condition
        # Without some rows of its right side, an ASOF join would choose others.
        context.where_condition = None if any(map(_has_asof_join, tables)) else condition
        try:
            return self.relation()
        finally:
            context.where_condition = around


def _has_asof_join(table: tree.TableNode) -> bool:
    pending = [table]
    while pending:
        if isinstance(item := pending.pop(), tree.JoinTable):
            if item.is_asof:
                return True
            pending += item.left, item.right
    return False


def analyze_from(
    context: Context,
    tables: tuple[tree.TableNode, ...],
    *,
    parent: Scope | None,
    with_names: dict[str, WithBinding],
) -> FromClause:
    """Analyze the items of a FROM clause, and join them from left to right."""
    scope = Scope(parent=parent, with_names=with_names)
    if not tables:
        return FromClause(scope, empty_row)
    return FromClause(scope, cross_join_tables(context, _analyze_table(context, tables[0], scope), tables[1:], scope))


def cross_join_tables(
    context: Context, first: RelationBuilder, tables: tuple[tree.TableNode, ...], scope: Scope
) -> RelationBuilder:
    """Add the tables to the scope, and return a builder for their cross (or lateral) join with ``first``."""
    steps = [_analyze_next_table(context, table, scope) for table in tables]

    def build() -> Relation:
        relation = first()
        for step in steps:
            relation = step(relation)
        return relation

    return build


def _analyze_next_table(context: Context, table: tree.TableNode, scope: Scope) -> Callable[[Relation], Relation]:
    """Add a FROM item to the scope, and return a function that joins it to the relation on its left."""
    lateral = analyze_lateral_function(context, table, scope)
    if lateral is None:
        right = _analyze_table(context, table, scope)
        return lambda left: _build_join(context, table, Join("cross", left, right(), None))
    source, items = lateral
    _check_alias(scope, source)
    scope.sources.append(source)

    def build(left: Relation) -> Relation:
        # In ``a, b CROSS JOIN unnest(a.tags)``, the arguments refer to a table outside this join.
        left_ids = output_ids(left)

        def mark_outer(node: Expression) -> Expression:
            return as_outer(node) if isinstance(node, Column) and node.id not in left_ids else node

        return source.marker.add_to(ProjectSet(left, map_items(items, lambda call: transform(call, mark_outer))))

    return build


def _build_join(context: Context, right: tree.TableNode, join: Join, applies: Sequence[PendingApply] = ()) -> Relation:
    """Complete a join whose right side is the FROM item ``right``, and whose condition has the
    subqueries ``applies``.
    """
    if outer := find_lateral_columns(right, join.left, join.right):
        if context.lockings:
            join = supply_outer_values(context, join)
        if not applies:
            return build_lateral_join(context, join, outer)
        assert join.condition is not None
        if join.kind != "inner":
            rows = filter_lateral_rows(join, applies)
            outer = find_lateral_columns(right, join.left, rows)
            return build_lateral_join(context, Join(join.kind, join.left, rows, TRUE), outer)
        pairs = build_lateral_join(context, Join("cross", join.left, join.right, None), outer)
        return filter_with_applies(pairs, applies, join.condition)
    if not applies or join.condition is None:
        return join
    return _join_with_subqueries(context, join.kind, join.left, join.right, join.condition, list(applies))


def _check_alias(scope: Scope, added: Source) -> None:
    """Raise SQLParseError if the FROM clause already has a relation with the schema and name of ``added``."""
    if added.alias is None:
        return
    if any((source.schema, source.alias) == (added.schema, added.alias) for source in scope.sources):
        shown = f"{added.schema}.{added.alias}" if added.schema else added.alias
        raise SQLParseError(f'"{shown}" specified more than once in the FROM clause', fault=Fault.DUPLICATE_ALIAS)


def _analyze_table(context: Context, table: tree.TableNode, scope: Scope) -> RelationBuilder:
    """Add a FROM item's sources to the scope, and return a function that builds its relation."""
    match table:
        case tree.TableName():
            source = _analyze_table_name(context, table, scope)
        case tree.DerivedTable():
            source = _analyze_derived_table(context, table, scope)
        case tree.FunctionTable(tree.Function((*_, "pg_stat_statements" as name), (_,))):
            # Monitoring tools call the function behind PostgreSQL's view. Here, it always returns the texts.
            source = _analyze_table_name(
                context, tree.TableName(("pg_catalog", name), table.alias, table.columns), scope
            )
        case tree.FunctionTable() if makes_records(context, table):
            source = expand_records(context, table, _analyze_function_table(context, replace(table, columns=()), scope))
        case tree.FunctionTable():
            source = _analyze_function_table(context, table, scope)
        case tree.JoinTable():
            return _analyze_join(context, table, scope)
    _check_alias(scope, source)
    scope.sources.append(source)
    if context.from_items is not None:
        source.find_system("_id")  # It becomes the first column of a scan.
        is_with_query = isinstance(table, tree.TableName) and not table.parts[1:] and table.parts[0] in scope.with_names
        context.from_items.append(FromItem(table, source, context.catalog, is_with_query))
    if isinstance(source, DerivedSource):
        note_scales(context, source.relation())
    if isinstance(table, tree.TableName) and table.sample is not None:
        context.require("TABLESAMPLE")
        is_chosen = analyze_sample(context, table.sample, source)
        return lambda: source.marker.add_to(Filter(source.relation(), is_chosen))
    return lambda: source.marker.add_to(source.relation())


# --- single tables ---------------------------------------------------------------------------------------------------


def _analyze_table_name(context: Context, table: tree.TableName, scope: Scope) -> Source:
    """Resolve a name in FROM to a WITH query, a view, or a foreign, system or user table."""
    if len(table.parts) == 1 and table.parts[0] in scope.with_names:
        return _analyze_with_reference(context, table, scope.with_names[table.parts[0]])
    if (meant := context.name_after_only(table.parts, table.alias)) is not None:
        table = replace(table, parts=meant, alias=None)
    is_sizes = table.parts == (SIZES.schema, SIZES.name)
    implicit_view = built_in_views()[SIZES] if is_sizes else sequence_view(context, table.parts)
    found = implicit_view or context.catalog.relation(table.parts)
    found = built_in_views().get(found.name, found)
    context.read_relations.append(found.name)
    binding = context.catalog.binding
    # A materialized view calls a renamed table by its former name, which its columns may have with the schema.
    keeps_schema = table.alias is None or (binding is not None and binding.is_materialized)
    schema = found.name.schema if keeps_schema else None
    if isinstance(found, ForeignTable):
        scan = foreign_scan(context, found)
        return _name_derived_source(context, table, found.name, scan, output_columns(scan), schema)
    if context.catalog.hides_blob_content(found):
        listed = f"SELECT digest, last_modified FROM {quoted_name(BLOB_SCHEMA, found.name.name)} WHERE part = ''"
        found = ViewDefinition(found.name, 0, listed, SUPERUSER)
    if (condition := context.session.table_conditions.get(found.name)) and found.name not in context.open_views:
        context.is_cacheable = False
        filtered = f"SELECT * FROM {quoted_name(found.name.schema, found.name.name)} WHERE {condition}"
        found = ViewDefinition(found.name, 0, filtered, SUPERUSER)
    if isinstance(found, ViewDefinition):
        return _name_derived_source(context, table, found.name, *_expand_view(context, found), schema)
    if isinstance(found, TableDefinition):
        if context.reads_rows:
            check_blocks(found, "READ")
        _check_populated(context, found)
        if context.dump_mode == DUMP:
            _refuse_closed_partitions(context, found)
        context.tables[found.uuid] = None
        if found.materialized is not None:
            context.filtered_relations.append(found.name)
        if found.rollup is not None and found is not context.catalog.maintained:
            from cratepy.sql.analyze.query.rollups import (  # avoids a cycle
                list_tables_with_conflicts,
                with_current_types,
            )

            reader = Access(context.catalog.state.roles, context.session.user)
            context.has_hidden_rows |= not may_read_sources(found, context.catalog.state, reader)
            found = with_current_types(found, context.catalog.state, context.fold)
            context.tables_with_conflicts |= list_tables_with_conflicts(found, context.catalog.state)
    source = TableSource(context, found, table.alias if table.alias is not None else found.name.name, schema)
    if not context.open_views:
        context.named_relations.append((table, found.name, source.used))
    if isinstance(found, TableDefinition):
        source.partition_columns = stored_expressions.partition_columns(context, found)
    unbound = _find_unbound(context, table, found.name, list(source.names()), is_table=True) if binding else frozenset()
    if table.columns:
        source.rename(table.columns)
    source.unbound = unbound
    return source


def _name_derived_source(
    context: Context,
    table: tree.TableName,
    name: RelationName,
    relation: Relation,
    columns: tuple[OutputColumn, ...],
    schema: str | None,
) -> Source:
    """Return the source for a view or a foreign table that the statement names."""
    names = [column.name for column in columns]
    if not context.open_views:
        context.named_relations.append((table, name, names))
        if isinstance(named := context.catalog.find(table.parts), ViewDefinition | ForeignTable):
            context.column_origins |= {column.id: (named.oid, number) for number, column in enumerate(columns, 1)}
    alias = table.alias if table.alias is not None else name.name
    source = _make_derived_source(relation, columns, alias, schema, table.columns)
    source.unbound = _find_unbound(context, table, name, names, is_table=False)
    source.columns = tuple(pair for pair, real in zip(source.columns, names, strict=True) if real not in source.unbound)
    return source


def _find_unbound(
    context: Context, table: tree.TableName, relation: RelationName, names: list[str], *, is_table: bool
) -> frozenset[str]:
    """Return the columns of a named relation that are hidden from the view whose query is being analyzed."""
    if context.catalog.binding is None:
        return frozenset()
    unbound = context.catalog.binding.find_hidden_columns(relation, names, is_table=is_table)
    if context.name_trace is not None and not context.open_views:
        context.name_trace.relations.append((table, names, unbound))
    return unbound


def _refuse_closed_partitions(context: Context, table: TableDefinition) -> None:
    """Raise UnsupportedFeature if the table has a closed partition. A query would skip it, but a dump must not."""
    for entry in (table_state.definition for table_state in context.catalog.state.tables.values()):
        if entry.is_closed and entry.partition is not None and entry.partition.table_uuid == table.uuid:
            raise UnsupportedFeature(f"Table {table.name} has a closed partition. Open it, or exclude the table")


def _check_populated(context: Context, table: TableDefinition) -> None:
    """Raise ViewNotPopulated if the statement would read a materialized view that has no data."""
    is_only_defined = context.is_ddl and not context.stores_rows
    if table.materialized is None or table.materialized.is_populated or is_only_defined:
        return
    if table is not context.catalog.maintained:
        raise ViewNotPopulated(
            f'materialized view "{table.name}" has not been populated. Use REFRESH MATERIALIZED VIEW'
        )


def _expand_view(context: Context, view: ViewDefinition) -> tuple[Relation, tuple[OutputColumn, ...]]:
    """Expand a view by analyzing its SQL with its owner's privileges and the search path of its definition."""
    from cratepy.sql.analyze.query.queries import analyze_query  # avoids an import cycle

    if view.name in context.open_views:
        raise ViewCycle(f"View '{view.name}' cannot be defined by a query that reads the view itself")
    if len(context.open_views) >= VIEW_DEPTH_MAX:
        raise SQLParseError(f"View '{view.name}' is defined by views nested too deeply")
    context.count_expansion()
    (parsed,) = parse(view.sql)
    warn_of_collations(context, parsed.collations)
    assert isinstance(parsed.tree, tree.Query)
    outside = context.catalog
    # A dump has no privileges, so the owner may still lack them when the views on top of this one are restored.
    is_only_restored = context.dump_mode == RESTORE and context.is_ddl and not context.stores_rows
    is_checked_as_restorer = is_only_restored and Access(outside.state.roles, context.session.user).may("AL")
    owner = context.session.user if is_checked_as_restorer else view.owner
    require_owner(outside.state.roles, owner, view.name)
    # The relations inside a view are read with the privileges of its owner.
    is_postgres = is_postgres_sql(view.sql)
    search_path = view.search_path or outside.search_path
    context.catalog = CatalogView(outside.state, search_path, owner, has_postgres_types=is_postgres)
    context.catalog.binding = ViewBinding(view)
    context.catalog.sees_blob_content = view.name.schema == BLOB_SCHEMA
    context.catalog.suggests_names = outside.suggests_names and (
        outside.access.is_superuser or outside.access.user == view.owner
    )
    context.open_views.append(view.name)
    first_read, first_materialized = len(context.read_relations), len(context.materialized)
    try:
        with context.in_stored_sql(Stored.VIEW, view.sql), context.with_keys_of_view(view.sql):
            result = analyze_query(context, parsed.tree, parent=None, with_names={})
    finally:
        context.catalog = outside
        context.open_views.pop()
    outside.reveal_types(column.type for column in result.columns)
    beneath, with_queries = context.read_relations[first_read:], context.materialized[first_materialized:]
    return _protect_hidden_rows(context, view, result.relation, beneath, with_queries), result.columns


def _protect_hidden_rows(
    context: Context,
    view: ViewDefinition,
    rows: Relation,
    beneath: Sequence[RelationName],
    with_queries: Sequence[Relation],
) -> Relation:
    """Give a view's rows a barrier if it asks for one, or if its reader may not read all relations ``beneath`` it.

    Within another view there are two readers: that view's owner, and the user who sees the errors.
    """
    is_built_in = view.name.schema == BLOB_SCHEMA or view.name in built_in_views()
    has_all_rows = is_built_in or all(isinstance(step, Scan | Project | Sort) for step in operators(rows))
    if not has_all_rows or _computes_objects(rows):
        context.filtered_relations += beneath
    if has_all_rows:
        return rows
    readers = (context.catalog.access, Access(context.catalog.state.roles, context.session.user))
    is_restricted = not all(reader.may("DQL", name.schema, name.name) for reader in readers for name in set(beneath))
    context.has_hidden_rows |= is_restricted
    if not all(readers[-1].may("DQL", name.schema, name.name) for name in set(beneath)):
        context.may_fail_on_hidden_rows |= any(map(_may_fail_on_input, (_skip_select_list(rows), *with_queries)))
    return add_barrier(rows) if is_restricted or view.is_barrier else rows


def _skip_select_list(rows: Relation) -> Relation:
    """Return a view's rows without the last projections, which are computed only for the rows that it shows."""
    while isinstance(rows, Project):
        rows = rows.child
    return rows


def _may_fail_on_input(rows: Relation) -> bool:
    """Return True if an expression in some operators can fail. The overflow of an aggregate quotes no value."""
    expressions = (expression for step in operators(rows) for expression in expressions_of(step))
    parts = (child_expressions(whole) if isinstance(whole, Aggregate | Window) else (whole,) for whole in expressions)
    return any(may_fail(part) for some in parts for part in some)


def _computes_objects(rows: Relation) -> bool:
    """Return True if a view may withhold the objects of some rows, as ``CASE WHEN mine THEN details END`` does."""
    values = (item.expression for step in operators(rows) if isinstance(step, Project) for item in step.items)
    return any(innermost(value.type).fields and not is_column_or_subcolumn(value) for value in values)


def _analyze_with_reference(context: Context, table: tree.TableName, binding: WithBinding) -> Source:
    """Return the source for a reference to a WITH query, which is either inlined or materialized."""

    alias = table.alias if table.alias is not None else table.parts[0]
    item = binding.item
    if binding.rows is not None:
        fields = innermost(binding.rows.type).fields
        if not fields:
            raise UnsupportedFeature(f'WITH query "{item.name}" does not have a RETURNING clause')
        columns = tuple(OutputColumn(context.next_id(), field.name, field.type) for field in fields)
        given = TableFunction(function="_rows", arguments=(binding.rows,), columns=columns)
        shown = _rename_columns(columns[binding.hidden_count :], item.columns, item.name)
        source = _make_derived_source(given, shown, alias, binding.schema, table.columns)
        source.hidden = {column.name: reference(column) for column in columns[: binding.hidden_count]}
        return source
    if binding.reference is not None:
        if binding.reader is not None and binding.reader is not table:
            raise InvalidRecursion(f"Recursive query '{item.name}' must not read itself more than once")
        binding.reader = table
        columns = tuple(OutputColumn(context.next_id(), name, kind) for name, kind in binding.reference)
        return _make_derived_source(RecursiveReference(item.name, columns), columns, alias, None, table.columns)
    if binding.materialized is None:
        requests_before = context.inlined_materialized
        relation, columns = _expand_with_query(context, binding)
        # Inlining a query twice would also repeat the MATERIALIZED queries that were inlined into it.
        is_requested = item.is_materialized or context.inlined_materialized > requests_before
        assert binding.readers is not None
        if not needs_materializing(item.name, relation, binding.readers, is_requested=is_requested):
            context.inlined_materialized += item.is_materialized
            return _make_derived_source(relation, columns, alias, None, table.columns)
        binding.materialized = len(context.materialized), columns
        context.materialized.append(relation)
    number, columns = binding.materialized
    relation = read_materialized(context, number, item.name, columns)
    return _make_derived_source(relation, output_columns(relation), alias, None, table.columns)


def _expand_with_query(context: Context, binding: WithBinding) -> tuple[Relation, tuple[OutputColumn, ...]]:
    """Analyze a WITH query for one reference to it, and return its relation and columns."""
    from cratepy.sql.analyze.query.queries import analyze_query  # avoids an import cycle
    from cratepy.sql.analyze.query.recursion import analyze_recursive_query, names_itself  # avoids an import cycle

    context.count_expansion()
    item = binding.item
    if binding.is_recursive and names_itself(item, item.query.body):
        result = analyze_recursive_query(context, binding)
        return result.relation, result.columns
    result = analyze_query(context, item.query, parent=binding.parent, with_names=binding.names)
    return result.relation, _rename_columns(result.columns, item.columns, item.name)


def _rename_columns(
    columns: tuple[OutputColumn, ...], names: tuple[str, ...], table_name: str | None
) -> tuple[OutputColumn, ...]:
    """Return the columns with the leading ones renamed to ``names``. ``table_name`` is used in the error message."""
    if len(names) > len(columns):
        raise SQLParseError(
            f'table "{table_name}" has {len(columns)} columns available but {len(names)} columns specified'
        )
    return tuple(
        OutputColumn(column.id, names[i] if i < len(names) else column.name, column.type)
        for i, column in enumerate(columns)
    )


def _make_derived_source(
    relation: Relation,
    columns: tuple[OutputColumn, ...],
    alias: str | None,
    schema: str | None,
    names: tuple[str, ...],
) -> DerivedSource:
    """Wrap a relation as a FROM item, with its leading columns renamed to ``names``."""
    renamed = _rename_columns(columns, names, alias)
    pairs: tuple[tuple[str, Expression], ...] = tuple((c.name, Column(c.id, c.name, c.type)) for c in renamed)
    return DerivedSource(relation, pairs, alias, schema)


def _analyze_derived_table(context: Context, table: tree.DerivedTable, scope: Scope) -> Source:
    """Analyze a subquery in FROM into a source of columns."""
    from cratepy.sql.analyze.query.queries import analyze_query  # avoids an import cycle

    if table.alias is None and not isinstance(table.query.body, tree.ValuesNode):
        raise UnsupportedFeature("subquery in FROM clause must have an alias")
    result = analyze_query(
        context, table.query, parent=scope if table.is_lateral else scope.parent, with_names=scope.with_names
    )
    if id(table.query) in context.locking_numbers:
        number, _ = context.locking_numbers[id(table.query)]
        context.lockings[number] = replace(context.lockings[number], takes_conditions=True)
    return _make_derived_source(result.relation, result.columns, table.alias, None, table.columns)


def _analyze_function_table(context: Context, table: tree.FunctionTable, scope: Scope) -> DerivedSource:
    """Analyze a function in FROM. A scalar function becomes a table with one row and one column."""
    call = table.call
    if isinstance(call, tree.Function) and calls_file_function(context, call) and not table.with_ordinality:
        scan = file_scan(context, call)
        shown, hidden = split_hidden_columns(scan)
        source = _make_derived_source(scan, shown, table.alias or call.name[-1], None, table.columns)
        source.hidden = {column.name: Column(column.id, column.name, column.type) for column in hidden}
        return source
    if isinstance(call, tree.Function) and ".".join(call.name) in PROMQL_FUNCTIONS and not table.with_ordinality:
        evaluation = analyze_promql(context, call)
        return _make_derived_source(evaluation, evaluation.columns, table.alias or call.name[0], None, table.columns)
    # The arguments of a function may refer to the tables on its left, with or without LATERAL.
    around = Scope(parent=scope, with_names=scope.with_names)
    a = ExpressionAnalyzer(context, around, clause="a function in FROM")
    if not isinstance(call, tree.Function) or not calls_table_function(context, call):
        return _scalar_table(context, table, a)
    if has_subquery(call):
        return analyze_function_with_subqueries(context, table, call, around)
    name = ".".join(call.name)
    context.require(call)
    arguments = analyze_table_arguments(a, name, call)
    types = [argument.type for argument in arguments]
    chosen = registry.resolve_table_function(name, types, shown=format_syntax_node(call))
    cast = tuple(cast_to(context, e, t) for e, t in zip(arguments, chosen.argument_types, strict=True))
    cast = add_custom_analyzers(context, chosen.function, cast)
    names = column_names(table, [column for column, _ in chosen.columns])
    columns = tuple(
        OutputColumn(context.next_id(), n, kind) for n, (_, kind) in zip(names, chosen.columns, strict=True)
    )
    if table.with_ordinality:
        columns = (*columns, OutputColumn(context.next_id(), "ordinality", BIGINT))
    relation = TableFunction(
        function=chosen.function, arguments=cast, columns=columns, with_ordinality=table.with_ordinality
    )
    alias = table.alias if table.alias is not None else call.name[-1]
    source = _make_derived_source(relation, columns, alias, None, table.columns)
    source.is_function = True
    return source


def _scalar_table(context: Context, table: tree.FunctionTable, a: ExpressionAnalyzer) -> DerivedSource:
    """Analyze a scalar function in FROM into a source with one row and one column."""
    call = table.call
    if isinstance(call, tree.Function) and context.means_built_in(call.name):
        name = ".".join(call.name)
        if registry.is_aggregate(name) or registry.is_window(name):
            raise UnsupportedFeature(
                f"Window or Aggregate function: '{name}' is not allowed in function in FROM clause"
            )
    if table.with_ordinality:
        raise UnsupportedFeature("WITH ORDINALITY needs a table function")
    value = a.analyze(call)
    column = OutputColumn(context.next_id(), table.alias or output_name(call), value.type)
    relation = Project(with_applies(empty_row(), a.applies, [value]), (Item(column.id, column.name, value),))
    alias = table.alias if table.alias is not None else column.name
    source = _make_derived_source(relation, (column,), alias, None, table.columns)
    source.is_function = True
    return source


# --- joins -----------------------------------------------------------------------------------------------------------


def _analyze_join(context: Context, table: tree.JoinTable, scope: Scope) -> RelationBuilder:
    """Add both sides of a join to the scope, and return a function that builds the join."""
    before = len(scope.sources)
    left = _analyze_table(context, table.left, scope)
    middle = len(scope.sources)
    is_unconditional = table.kind == "inner" and table.on == tree.BooleanLiteral(True) and not table.is_asof
    if table.kind == "cross" or (is_unconditional and isinstance(table.right, tree.FunctionTable)):
        return cross_join_tables(context, left, (table.right,), scope)
    # This comes first, because a join on the right side may merge a column of the same name.
    left_scope = _make_side_scope(scope, scope.sources[before:])
    right = _analyze_table(context, table.right, scope)
    nullable_left = scope.sources[before:middle] if table.kind in ("right", "full") else []
    for source in (*nullable_left, *(scope.sources[middle:] if table.kind in ("left", "full") else ())):
        source.marker.new_id = context.next_id
    applies: list[PendingApply] = []
    if table.on is None:
        condition = _analyze_using(context, table, scope, left_scope, _make_side_scope(scope, scope.sources[middle:]))
    else:
        condition, applies = _analyze_on(context, table.on, scope, before)

    def build() -> Relation:
        join = Join(table.kind, left(), right(), condition)
        if not table.is_asof:
            return _build_join(context, table.right, join, applies)
        context.require("ASOF JOIN")
        if applies or find_lateral_columns(table.right, join.left, join.right):
            raise UnsupportedFeature("ASOF JOIN supports neither subqueries in its condition nor LATERAL references")
        return build_asof_join(context, join)

    return build


def _analyze_on(context: Context, on: tree.Node, scope: Scope, before: int) -> tuple[Expression, list[PendingApply]]:
    """Return a join's condition and its subqueries. The first ``before`` sources of the scope are outside the join."""
    # Only the tables of this join are visible in its condition.
    sources, merged = scope.sources[before:], scope.merged
    foreign = {name for name in merged if not _is_merged_from(scope, name, sources)}
    # If just one of them has a column, that hides the equally named one of a separate join.
    hidden = {name for name in foreign if sum(name in source.names() for source in sources) == 1}
    if hidden and context.follows_revised_rule(kept_from=Stored.VIEW, revision=3):
        merged = {name: value for name, value in merged.items() if name not in hidden}
    visible = Scope(
        sources=sources,
        parent=scope.parent,
        with_names=scope.with_names,
        merged=merged,
        merged_columns=scope.merged_columns,
        merged_sources=scope.merged_sources,
    )
    a = ExpressionAnalyzer(context, visible, clause="ON")
    return a.analyze_condition(on), a.applies


def _join_with_subqueries(
    context: Context, kind: str, left: Relation, right: Relation, on: Expression, applies: list[PendingApply]
) -> Relation:
    """Build a join whose condition has subqueries. Each is applied to the side whose columns it refers to.

    If one refers to both sides, an inner join becomes a filtered cross join, and an outer join finds its pairs first.
    """
    right_ids = {column.id for column in output_columns(right)}
    left_ids = {column.id for column in output_columns(left)}
    all_named = _outer_dependencies(applies)
    if any(named & left_ids and named & right_ids for named in all_named):
        if kind != "inner":
            context.require_in_definition("A subquery over both sides of an outer join")
            return join_through_pairs(context, Join(kind, left, right, on), applies)
        return filter_with_applies(Join("cross", left, right, None), applies, on)
    for apply, named in zip(applies, all_named, strict=True):
        if named & right_ids:
            right = with_applies(right, [apply], [on])
        else:
            left = with_applies(left, [apply], [on])
    return Join(kind, left, right, on)


def _outer_dependencies(applies: list[PendingApply]) -> list[set[int]]:
    """Return the ids of the outer columns that each subquery depends on.

    Subqueries that are compared with each other share their ids, because they must be on the same side of the join.
    """
    dependencies = [set(read_ids(apply)) for apply in applies]
    for user, apply in enumerate(applies):
        read = read_ids(apply)
        for used, other in enumerate(applies):
            if other.id in read:
                dependencies[user] |= dependencies[used]
                # Share one set, so that ids added later count for both.
                dependencies[used] = dependencies[user]
    return dependencies


def _analyze_using(
    context: Context, table: tree.JoinTable, scope: Scope, left_scope: Scope, right_scope: Scope
) -> Expression:
    """Return the condition for JOIN … USING or NATURAL JOIN, and add its merged columns to the scope.

    The last column of an ASOF JOIN is its time.
    """
    a = ExpressionAnalyzer(context, scope, clause="USING")
    left = left_scope.sources
    right = right_scope.sources
    names = table.using
    if table.is_natural:
        others = {name for source in right for name in source.names()}
        on_left = (name for source in left for name in source.names())
        merged_on_left = (name for name in (*scope.natural_starts, *scope.merged) if name in left_scope.merged)
        names = tuple(name for name in dict.fromkeys((*merged_on_left, *on_left)) if name in others)
        inner = {name: start for name, start in scope.natural_starts.items() if name not in names}
        scope.natural_starts = dict.fromkeys(names, left[0]) | inner
    columns: dict[str, MergedColumn] = {}
    conditions: list[Expression] = []
    for name in names:
        if table.is_natural and name in scope.merged and name not in (*left_scope.merged, *right_scope.merged):
            raise UnsupportedFeature(f"Two separate joins of one FROM clause cannot both merge a column called {name}")
        is_merged_twice = name in left_scope.merged and name in right_scope.merged
        if is_merged_twice and not context.follows_revised_rule(kept_from=Stored.VIEW, revision=2):
            left_scope.merged[name] = right_scope.merged[name]  # An earlier view keeps the type of this column.
        first, second = (
            _resolve_using_column(left_scope, name, "left"),
            _resolve_using_column(right_scope, name, "right"),
        )
        operator = ">=" if table.is_asof and name == table.using[-1] else "="
        conditions.append(compare(a, operator, first, second, tree.Name((name,))))
        if table.kind == "right":
            shared = second
        elif table.kind == "full":
            shared = a.call("coalesce", [first, second], tree.Name((name,)))
        else:
            shared = first
        sides = {"right": [right], "full": [left, right]}.get(table.kind, [left])
        origins = tuple(origin for side in sides for origin in _find_origins(scope, name, side))
        columns[name] = MergedColumn(name, shared, left[0], origins)
        scope.merged[name] = shared
        scope.merged_sources[name] = [*scope.merged_sources.get(name, ()), *left, *right]
    joined = set(map(id, (*left, *right)))
    kept = (column for column in scope.merged_columns if column.name not in names or id(column.start) not in joined)
    scope.merged_columns = [*columns.values(), *kept]
    scope.context = context
    return build_balanced_tree("op_and", conditions) if conditions else Literal(True, BOOLEAN)


def _find_origins(scope: Scope, name: str, side: list[Source]) -> tuple[Source, ...]:
    """Return the FROM items from which one side of a join gets the column of this name."""
    for column in scope.merged_columns:
        if column.name == name and any(column.start is source for source in side):
            return column.origins
    return tuple(source for source in side if name in source.names())


def _resolve_using_column(scope: Scope, name: str, side: str) -> Expression:
    """Resolve a USING column on one side of a join. ``side`` names that side in the error message."""
    try:
        return scope.resolve((name,))
    except ColumnUnknown:
        raise SQLParseError(f"column {name} specified in USING clause does not exist in {side} table") from None


def _make_side_scope(scope: Scope, sources: list[Source]) -> Scope:
    """Return the scope of the side of a join that has just been analyzed."""
    merged = {name: value for name, value in scope.merged.items() if _is_merged_from(scope, name, sources)}
    return Scope(sources=sources, merged=merged)


def _is_merged_from(scope: Scope, name: str, sources: list[Source]) -> bool:
    """Return True if the merged USING column ``name`` comes from one of the sources."""
    return any(merged is source for merged in scope.merged_sources.get(name, ()) for source in sources)


def foreign_scan(context: Context, table: ForeignTable) -> ExternalScan:
    """Return the scan of a foreign table. Inside a view, it uses the user mapping of the view's owner."""
    leave_event_loop()  # Planning the first such scan imports sqlglot.
    origin = ForeignQuery(
        server=table.server,
        user=context.catalog.access.user,
        schema=table.options.get("schema_name", table.name.schema),
        table=table.options.get("table_name", table.name.name),
    )
    columns = tuple(ScanColumn(context.next_id(), column.name, column.type, column.name) for column in table.columns)
    return ExternalScan(table=table.name, columns=columns, origin=origin)
