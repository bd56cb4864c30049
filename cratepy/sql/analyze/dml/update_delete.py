"""Analyzes UPDATE and DELETE into a query that finds the rows with their versions, and the change to apply.

``UPDATE t SET n = n + 1 WHERE x > 0`` becomes ``SELECT _id, _seq_no, _primary_term, n FROM t WHERE x > 0`` and the
assignment ``n + 1``. The version lets the write notice that a row has changed since the query read it.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from cratepy.errors import SQLParseError, VersioningValidation
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.plan.expressions import Call, Column, Expression, strip_casts
from cratepy.model.plan.plans import Recheck
from cratepy.model.plan.relations import Filter, Item, OutputColumn, Project, WindowCalculation, output_columns
from cratepy.model.plan.walk import column_ids, subexpressions
from cratepy.model.settings.session_settings import TRANSACTIONS
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.dml.key_updates import analyze_key_update, may_move_rows
from cratepy.sql.analyze.dml.rechecks import (
    build_recheck,
    build_recheck_query,
    list_comparable_inputs,
    list_matched_columns,
)
from cratepy.sql.analyze.dml.target_reads import check_deciding_reads, check_returning, note_target
from cratepy.sql.analyze.dml.targets import (
    analyze_assignment,
    highest_oid,
    list_drawn_columns,
    returned_columns,
    returning_items,
)
from cratepy.sql.analyze.expression import stored_expressions
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer, PendingApply
from cratepy.sql.analyze.query.applies import filter_with_applies, with_applies
from cratepy.sql.analyze.query.from_clause import RelationBuilder, cross_join_tables
from cratepy.sql.analyze.query.scope import TableSource
from cratepy.sql.analyze.query.selects import analyze_where, equals_one, row_number
from cratepy.sql.analyze.series_changes import warn_of_changed_labels
from cratepy.sql.analyzed_statements import SEQ_NO_USAGE, VERSION_USAGE, AnalyzedDelete, AnalyzedQuery, AnalyzedUpdate
from cratepy.sql.parse import statement_tree

#: The first output columns of the query that finds the rows to change.
_VERSION_COLUMNS = ("_id", "_seq_no", "_primary_term")
#: The system columns for optimistic concurrency control.
_VERSIONING = frozenset({"_version", "_seq_no", "_primary_term"})


def analyze_update(
    context: Context, node: statement_tree.UpdateNode, *, may_change_key: bool = False, is_merge: bool = False
) -> AnalyzedUpdate:
    """Analyze an UPDATE. Only one that is a statement of its own, and no step of another, ``may_change_key``.

    With ``is_merge``, it is a branch of a MERGE, whose conditions may use the versions of rows in any way.
    """
    table = context.catalog.table(node.name, "UPDATE")
    context.start_ids_above(highest_oid(table))
    context.may_repeat_queries = True
    note_target(context, table)
    scope, source = stored_expressions.table_scope(context, table, node.alias)
    join = cross_join_tables(context, source.relation, node.tables, scope) if node.tables else None
    assignments: list[Item] = []
    a = ExpressionAnalyzer(context, scope, clause="SET")
    for target, value in node.assignments:
        item = analyze_assignment(context, table, a, target, value, may_change_key=may_change_key)
        if any(known.name == item.name for known in assignments):
            raise SQLParseError(f"Target expression repeated: {item.name}")
        assignments.append(item)
    assigned = {item.name.partition("[")[0] for item in assignments}
    if "series_id" not in assigned:
        context.notices += warn_of_changed_labels(table, assigned)
    where = analyze_where(context, scope, node.where)
    check_deciding_reads(context, table, source)
    returning = returning_items(context, node.returning, source, None if join is None else scope)
    check_returning(context, table, returning)
    generated, checks = (
        stored_expressions.analyze_generated(context, table),
        stored_expressions.analyze_checks(context, table),
    )
    needed = [item.expression for item in (*assignments, *generated, *checks, *returning)]
    for item in assignments:
        # SET o['a'] = 1 needs the rest of o. Looking a column up adds it to the scan.
        if "[" in item.name and table.column(item.name) is None:
            source.find(item.name[: item.name.index("[")])
    expects_version = not is_merge and _expects_version(where[0] if where else None)
    values = [item.expression for item in assignments]
    find, recheck = _build_find_query(context, table, source, join, where, needed, values, a.applies)
    has_query = recheck.needs_query and not (is_merge or expects_version)
    update = AnalyzedUpdate(
        table_uuid=table.uuid,
        table=table.name,
        find=find,
        recheck=recheck,
        recheck_query=build_recheck_query(table, source, find, recheck) if has_query else None,
        assignments=tuple(assignments),
        drawn=list_drawn_columns(context, assignments),
        defaults=stored_expressions.analyze_key_defaults(context, table),
        generated=generated,
        checks=checks,
        returning=returning,
        expects_version=expects_version,
        columns=returned_columns(returning),
    )
    if context.session.settings.get(TRANSACTIONS) == "on":
        moves_rows = may_move_rows(table, assignments)
        return msgspec.structs.replace(update, moves_rows=moves_rows, returns_old_ids=is_merge)
    key_update = analyze_key_update(context, table, update, where[0] if where else None, has_join=join is not None)
    return update if key_update is None else msgspec.structs.replace(update, key_update=key_update)


def analyze_delete(
    context: Context, node: statement_tree.DeleteNode, table: TableDefinition | None = None, *, is_merge: bool = False
) -> AnalyzedDelete:
    """Analyze a DELETE from the table that it names, or from ``table`` if the caller has resolved the name."""
    table = table or context.catalog.table(node.name, "DELETE")
    context.start_ids_above(highest_oid(table))
    context.may_repeat_queries = True
    note_target(context, table)
    scope, source = stored_expressions.table_scope(context, table, node.alias)
    join = cross_join_tables(context, source.relation, node.tables, scope) if node.tables else None
    where = analyze_where(context, scope, node.where)
    check_deciding_reads(context, table, source)
    returning = returning_items(context, node.returning, source, None if join is None else scope)
    check_returning(context, table, returning)
    expects_version = not is_merge and _expects_version(where[0] if where else None)
    find, recheck = _build_find_query(context, table, source, join, where, [item.expression for item in returning])
    has_query = recheck.needs_query and not (is_merge or expects_version)
    return AnalyzedDelete(
        table_uuid=table.uuid,
        table=table.name,
        find=find,
        recheck=recheck,
        recheck_query=build_recheck_query(table, source, find, recheck) if has_query else None,
        returning=returning,
        expects_version=expects_version,
        refreshes=node.is_truncate,
        columns=returned_columns(returning),
    )


def _build_find_query(
    context: Context,
    table: TableDefinition,
    source: TableSource,
    join: RelationBuilder | None,
    where: tuple[Expression, list[PendingApply]] | None,
    needed: list[Expression],
    values: Sequence[Expression] = (),
    computed: Sequence[PendingApply] = (),
) -> tuple[AnalyzedQuery, Recheck]:
    """Build the query that finds the rows to change, and the recheck for those that change meanwhile.

    It returns their ``_id``, ``_seq_no`` and ``_primary_term``, then the columns that the ``needed`` expressions read,
    the ``computed`` subqueries of the assigned ``values``, and what the recheck needs. A row that joins several rows is
    returned once.
    """
    context.tables.setdefault(table.uuid)
    source.partition_columns = stored_expressions.partition_columns(context, table)
    for name in _VERSION_COLUMNS:
        source.find_system(name)
    needed_ids = {i for expression in needed for i in column_ids(expression)}
    if table.partitioned_by and not table.primary_key:
        # Without a primary key, the id of a row does not identify its partition or shard.
        placing = {split_path(name)[0] for name in (*table.partitioned_by, table.clustered_by or "")}
        needed_ids |= {column.oid for column in table.columns if column.name in placing}
    for column in table.columns:
        if column.oid in needed_ids:
            source.find(column.name)
    read = {scanned.id for scanned in source.used.values()}
    where_only = column_ids(where[0]) - needed_ids if where is not None else set()
    for name in list_matched_columns(table, (match for match, _ in source.matches)):
        source.find(name)
    relation = source.relation() if join is None else join()
    condition, tests = where or (None, [])
    recheck = build_recheck(table, source, relation, condition, values, [*tests, *computed])
    joined_columns = (
        [] if join is None else [column for column in output_columns(relation) if column.id in needed_ids - read]
    )
    if where is not None:
        relation = filter_with_applies(relation, where[1], where[0])
    if join is not None:
        # A row that joins several rows is changed once, using an arbitrary one of them, as in PostgreSQL.
        row_id = source.find_system("_id")[0]
        number = Item(context.next_id(), "row_number", row_number((row_id,)))
        numbered = WindowCalculation(relation, (number,))
        relation = Filter(numbered, equals_one(Column(number.id, number.name, number.expression.type)))
    relation = with_applies(relation, computed, needed)
    columns: list[OutputColumn] = []
    for name in _VERSION_COLUMNS:
        found = source.used[name]
        columns.append(OutputColumn(found.id, name, found.type))
    columns += [
        OutputColumn(scanned.id, scanned.name, scanned.type)
        for scanned in source.used.values()
        if scanned.name not in _VERSION_COLUMNS and scanned.id in read and scanned.id not in where_only
    ]
    columns += [OutputColumn(apply.id, apply.name, apply.type) for apply in computed]
    columns += joined_columns
    # A text that only a MATCH uses is not worth reading for every row.
    compared = [column for column in list_comparable_inputs(recheck) if column.id in read]
    further = {column.id: column for column in (*compared, *recheck.carried)}
    returned = {column.id for column in columns}
    columns += [OutputColumn(key, column.name, column.type) for key, column in further.items() if key not in returned]
    items = tuple(Item(c.id, c.name, Column(c.id, c.name, c.type)) for c in columns)
    find = AnalyzedQuery(relation=Project(relation, items), columns=tuple(columns), tables=tuple(context.tables))
    return find, recheck


def _expects_version(where: Expression | None) -> bool:
    """Return True if the WHERE condition requires a specific row version (optimistic concurrency control).

    Raise VersioningValidation if the version columns are misused. The planner checks that the primary key is given too.
    """
    if where is None:
        return False
    named = {node.name for node in subexpressions(where) if isinstance(node, Column)} & _VERSIONING
    if not named:
        return False
    if "_version" in named and len(named) > 1:
        raise VersioningValidation(
            '"_version" column cannot be used together with "_seq_no" and "_primary_term" columns for optimistic '
            "concurrency control"
        )
    wanted = {"_version"} if "_version" in named else _VERSIONING - {"_version"}
    if _find_pinned_versions(where) != wanted:
        raise VersioningValidation(VERSION_USAGE if "_version" in named else SEQ_NO_USAGE)
    return True


def _find_pinned_versions(condition: Expression) -> set[str]:
    """Return the version columns that a condition makes equal to a constant, in every branch of an OR."""
    match condition:
        case Call("op_and", parts):
            return set.union(*map(_find_pinned_versions, parts))
        case Call("op_or", parts):
            return set.intersection(*map(_find_pinned_versions, parts))
        case Call("op_=", (left, right)) if not column_ids(left) or not column_ids(right):
            return {_column_name_under_casts(left), _column_name_under_casts(right)} & _VERSIONING
        case _:
            return set()


def _column_name_under_casts(expression: Expression) -> str:
    """Return the name of the column under any casts, or "" if the expression is not a column."""
    expression = strip_casts(expression)
    return expression.name if isinstance(expression, Column) else ""
