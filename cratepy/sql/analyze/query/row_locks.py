"""Analyzes a SELECT with FOR UPDATE or another locking clause, for a session with transactions.

Such a query is materialized, so it runs once wherever it stands in its statement. This module decides which tables it
locks, and ``lock_inputs`` builds what ``execution.locking.queries`` runs.

To *materialize* a query is to compute and store its rows first. ``context.materialized`` lists those queries, and
``context.lockings`` has the locks of each under the same number. In a LATERAL subquery, the *outer values* are the
columns that it reads from the tables on its left (see ``lateral_locks``). A *leaf* is an item of FROM that is no join.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from cratepy.errors import RelationUnknown, SQLParseError, UnsupportedFeature
from cratepy.model.plan.expressions import Literal, Parameter
from cratepy.model.plan.relations import Item, Limit, Project, Relation, output_columns
from cratepy.model.plan.transactions import WAIT_POLICIES
from cratepy.model.plan.walk import has_outer_recursion, pass_through, with_items
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.scales import note_scales
from cratepy.sql.analyze.query.applies import empty_row, with_applies
from cratepy.sql.analyze.query.lateral_locks import (
    keep_rows_of_outer_row,
    list_outer_values,
    run_for_outer_values,
    use_parameters,
)
from cratepy.sql.analyze.query.lock_inputs import build_locking
from cratepy.sql.analyze.query.materialization import WithReaders, read_materialized
from cratepy.sql.analyze.query.queries import (
    QueryRelation,
    analyze_limit_value,
    apply_limit,
    bind_with,
    projected_value,
)
from cratepy.sql.analyze.query.scope import Scope, WithBinding
from cratepy.sql.analyze.query.selects import analyze_select
from cratepy.sql.parse import tree
from cratepy.types.data_types import BIGINT

#: The estimate for a LIMIT that is no literal. With it, the UPDATE of a queue reads its jobs by key.
_LIKELY_LIMIT: Final = Literal(100, BIGINT)

_FromLeaf = tree.TableName | tree.DerivedTable | tree.FunctionTable


def analyze_locking_query(
    context: Context, written: tree.Query, *, parent: Scope | None, with_names: dict[str, WithBinding]
) -> QueryRelation:
    """Return the rows that a query has locked. Raises UnsupportedFeature for a form that cannot be locked."""
    # A WITH query is analyzed once for each reader, but must lock its rows only once. Later readers find its number
    # here.
    known, _ = context.locking_numbers.get(id(written), (None, None))
    if known is not None and context.lockings[known].outer_values is None:
        return _read_again(context, known, ())
    query = _remove_parentheses(written)
    name = query.locks[0].name
    select = _check_form(context, query)
    names = bind_with(query, with_names, parent, WithReaders(query))
    _check_named_tables(select, query.locks, names)
    select = replace(select, tables=tuple(_lock_within_limits(table, query.locks) for table in select.tables))
    wanted = {id(leaf): _choose_clause(leaf, query.locks) for leaf in _list_leaves(select.tables)}
    context.may_repeat_queries = True
    # Collect the FROM items of this query in a new list, and restore the list of the enclosing query afterwards.
    around, context.from_items = context.from_items, []
    try:
        result = analyze_select(context, select, query.order_by, parent=parent, with_names=names)
        items = context.from_items
    finally:
        context.from_items = around
    scope = Scope(parent=parent, with_names=names)
    locking = build_locking(context, result.relation, items, wanted, name)
    # The query reads no table that could be locked.
    if locking is None:
        return apply_limit(context, result, query, scope)

    a = ExpressionAnalyzer(context, scope, clause="LIMIT")
    count, offset = analyze_limit_value(a, query.limit), analyze_limit_value(a, query.offset)
    # LIMIT and OFFSET may have parameters and subqueries, so a query of one row computes them. NULL means no bound.
    values = (count or Literal(None, BIGINT), offset or Literal(None, BIGINT))
    bounds = Project(
        with_applies(empty_row(), a.applies, values), tuple(Item(context.next_id(), "rows", value) for value in values)
    )
    if has_outer_recursion(result.relation) or has_outer_recursion(bounds):
        raise UnsupportedFeature(f"{name} is not supported in a subquery that refers to an outer query")
    # A later reader of a query with outer values gets this far, because it needs its own references to them.
    outer = list_outer_values(context, result.relation, bounds)
    if known is not None:
        return _read_again(context, known, outer)
    rows = with_items(result.relation, outer)
    if outer:  # The locked rows have to say which outer values they belong to.
        locking = build_locking(context, rows, items, wanted, name)
        assert locking is not None
    number = len(context.materialized)
    # The planner takes its estimates and the order of the materialized relations from this.
    likely_count = count if count is None or isinstance(count, Literal) else _LIKELY_LIMIT
    estimated: Relation = Limit(with_applies(rows, a.applies, ()), likely_count)
    is_limited = count is not None or offset is not None
    locking = replace(locking, bounds=bounds if is_limited else None, columns=output_columns(rows))
    if outer:
        estimated, locking = use_parameters(estimated, outer), run_for_outer_values(locking, outer)
    context.materialized.append(estimated)
    context.lockings[number] = locking
    context.locking_numbers[id(written)] = number, written
    note_scales(context, result.relation)
    return _read_first(context, number, result, outer)


def _remove_parentheses(query: tree.Query) -> tree.Query:
    """Turn ``(SELECT … FOR UPDATE) LIMIT 1`` into one query, as PostgreSQL's grammar does."""
    while isinstance(inner := query.body, tree.Query):
        clauses = {"with_items": "WITH", "order_by": "ORDER BY", "limit": "LIMIT", "offset": "OFFSET"}
        for field, clause in clauses.items():
            if getattr(query, field) and getattr(inner, field):
                raise SQLParseError(f"multiple {clause} clauses not allowed")
        outer = {field: value for field in (*clauses, "is_recursive", "keeps_ties") if (value := getattr(query, field))}
        query = replace(inner, locks=inner.locks + query.locks, **outer)
    return query


def _check_form(context: Context, query: tree.Query) -> tree.Select:
    name, select = query.locks[0].name, query.body
    if context.is_ddl:
        raise UnsupportedFeature(f"{name} is not supported in the definition of a view or table")
    if isinstance(select, tree.ValuesNode):
        raise UnsupportedFeature(f"{name} cannot be applied to VALUES")
    if not isinstance(select, tree.Select):
        raise UnsupportedFeature(f"{name} is not allowed with UNION/INTERSECT/EXCEPT")
    for clause, is_used in (
        ("DISTINCT", select.is_distinct or select.distinct_on),
        ("GROUP BY", select.group_by),
        ("HAVING", select.having),
    ):
        if is_used:
            raise UnsupportedFeature(f"{name} is not allowed with {clause} clause")
    if query.keeps_ties and any(lock.policy == "skip" for lock in query.locks):
        raise SQLParseError("SKIP LOCKED and WITH TIES options cannot be used together")
    if query.keeps_ties:
        raise UnsupportedFeature(f"{name} is not supported with WITH TIES")
    if any(isinstance(leaf, tree.DerivedTable) and leaf.is_lateral for leaf in _list_leaves(select.tables)):
        raise UnsupportedFeature(f"{name} is not supported with a LATERAL subquery")
    return select


def _check_named_tables(
    select: tree.Select, locks: Sequence[tree.LockClause], with_names: dict[str, WithBinding]
) -> None:
    leaves = {_get_alias(leaf): leaf for leaf in _list_leaves(select.tables)}
    for lock in locks:
        for alias in lock.tables:
            match leaves.get(alias):
                case None:
                    raise RelationUnknown(f'relation "{alias}" in {lock.name} clause not found in FROM clause')
                case tree.FunctionTable():
                    raise UnsupportedFeature(f"{lock.name} cannot be applied to a function")
                case tree.TableName(parts=(name,)) if name in with_names:
                    raise UnsupportedFeature(f"{lock.name} cannot be applied to a WITH query")


def _list_leaves(tables: Sequence[tree.TableNode]) -> Iterator[_FromLeaf]:
    for table in tables:
        yield from _list_leaves((table.left, table.right)) if isinstance(table, tree.JoinTable) else (table,)


def _get_alias(leaf: _FromLeaf) -> str | None:
    return leaf.alias or (leaf.parts[-1] if isinstance(leaf, tree.TableName) else None)


def _choose_clause(leaf: _FromLeaf, locks: Sequence[tree.LockClause]) -> tree.LockClause | None:
    """Return the strongest mode and the least patient policy of the clauses that apply to an item of FROM."""
    if not (found := [lock for lock in locks if not lock.tables or _get_alias(leaf) in lock.tables]):
        return None
    policies = [lock.policy for lock in found]
    return tree.LockClause(max(lock.mode for lock in found), max(policies, key=WAIT_POLICIES.index))


def _lock_within_limits(table: tree.TableNode, locks: Sequence[tree.LockClause]) -> tree.TableNode:
    """Move the locks of each subquery that has a limit into it, so that a skipped row does not count towards that."""
    if isinstance(table, tree.JoinTable):
        left, right = _lock_within_limits(table.left, locks), _lock_within_limits(table.right, locks)
        return replace(table, left=left, right=right)
    if isinstance(table, tree.DerivedTable) and (table.query.limit or table.query.offset or table.query.has_locks):
        if (clause := _choose_clause(table, locks)) is not None:
            return replace(table, query=replace(table.query, locks=(*table.query.locks, clause)))
    return table


def _read_first(context: Context, number: int, result: QueryRelation, outer: Sequence[Item]) -> QueryRelation:
    """Read the locked rows under their former ids. Constants stay visible, since their reader may give them a type."""
    rows = read_materialized(context, number, "locked", context.lockings[number].columns, keeps_ids=True)
    items = []
    for column in result.columns:
        value = projected_value(result.relation, column)
        is_constant = isinstance(value, Literal | Parameter)
        items.append(Item(context.next_id(), column.name, value) if is_constant else pass_through(column))
    relation = Project(keep_rows_of_outer_row(rows, outer), tuple(items))
    return QueryRelation(relation, output_columns(relation))


def _read_again(context: Context, number: int, outer: Sequence[Item]) -> QueryRelation:
    """Give a further reader of a WITH query the same locked rows."""
    columns = context.lockings[number].columns
    rows = read_materialized(context, number, "locked", columns)
    for old, new in zip(columns, output_columns(rows), strict=True):
        if old.id in context.column_scales:
            context.column_scales[new.id] = context.column_scales[old.id]
    rows = keep_rows_of_outer_row(rows, outer)
    return QueryRelation(rows, output_columns(rows))
