"""Parses the statements that change rows: INSERT, UPDATE, DELETE, TRUNCATE, MERGE, and a WITH that contains them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.grammar.expressions import parse_expression, parse_parenthesized_list, parse_value, starts_query
from cratepy.sql.parse.grammar.queries import (
    parse_from,
    parse_qualified_name,
    parse_query,
    parse_select_items,
    parse_with_head,
    take_only,
)
from cratepy.sql.parse.grammar.table_elements import parse_tables
from cratepy.sql.parse.statement_tree import Statement
from cratepy.sql.parse.tokens import Cursor
from cratepy.sql.parse.tree import Node


def parse_insert(cursor: Cursor) -> statement_tree.InsertNode:
    cursor.advance()
    cursor.expect("into")
    name = parse_qualified_name(cursor)
    alias = cursor.name() if cursor.take("as") else None
    columns: tuple[Node, ...] = ()
    if cursor.key == "(" and not starts_query(cursor):
        cursor.advance()
        columns = tuple(_parse_targets(cursor))
        cursor.expect(")")
    overrides = cursor.take_words("overriding", "system", "value")
    query = None
    if columns or not cursor.take_words("default", "values"):
        if not starts_query(cursor):
            raise cursor.error("expecting {'SELECT', 'WITH', 'VALUES', '('}")
        query = parse_query(cursor)
    conflict, returning = parse_insert_tail(cursor)
    return statement_tree.InsertNode(
        name=name,
        alias=alias,
        columns=columns,
        overrides_identity=overrides,
        query=query,
        conflict=conflict,
        returning=returning,
    )


def _parse_targets(cursor: Cursor) -> list[Node]:
    """Parse the comma-separated target columns of an INSERT."""
    targets = [parse_value(cursor)]
    while cursor.take(","):
        targets.append(parse_value(cursor))
    return targets


def parse_insert_tail(cursor: Cursor) -> tuple[statement_tree.OnConflict | None, tuple[tree.SelectItem, ...]]:
    """Parse the optional ON CONFLICT and RETURNING clauses of an INSERT."""
    conflict = None
    if cursor.take_words("on", "conflict"):
        constraint = cursor.name() if cursor.take_words("on", "constraint") else None
        columns = parse_parenthesized_list(cursor) if cursor.key == "(" and constraint is None else ()
        target_where = parse_expression(cursor) if columns and cursor.take("where") else None
        cursor.expect("do")
        if cursor.take("nothing"):
            conflict = statement_tree.OnConflict(columns, None, None, constraint, target_where)
        else:
            cursor.expect("update")
            cursor.expect("set")
            assignments = _parse_assignments(cursor)
            where = parse_expression(cursor) if cursor.take("where") else None
            conflict = statement_tree.OnConflict(columns, assignments, where, constraint, target_where)
    return conflict, _parse_returning(cursor)


def _parse_returning(cursor: Cursor) -> tuple[tree.SelectItem, ...]:
    """Parse an optional RETURNING clause, and return its items or an empty tuple."""
    if not cursor.take("returning"):
        return ()
    items = parse_select_items(cursor)
    if not items:
        raise cursor.error()
    return items


def _parse_assignments(cursor: Cursor) -> tuple[tuple[Node, Node], ...]:
    """Parse the list after SET into pairs of target and value."""
    assignments = _parse_assignment(cursor)
    while cursor.take(","):
        assignments += _parse_assignment(cursor)
    return tuple(assignments)


def _parse_assignment(cursor: Cursor) -> list[tuple[Node, Node]]:
    """Parse ``a = 1``, ``(a, b) = (1, 2)`` or ``(a, b) = (SELECT …)`` into (target, value) pairs."""
    is_list = cursor.key == "("
    target = parse_value(cursor)
    cursor.expect("=")
    value = parse_expression(cursor)
    if is_list and not isinstance(target, tree.RowNode) and isinstance(value, tree.RowNode) and len(value.items) == 1:
        return [(target, value.items[0])]
    if not isinstance(target, tree.RowNode):
        return [(target, value)]
    if isinstance(value, tree.ScalarSubquery):
        value = tree.split_subquery(value, len(target.items))
    if not isinstance(value, tree.RowNode) or len(value.items) != len(target.items):
        raise SQLParseError(f"An assignment to {len(target.items)} columns needs a list of as many values")
    return list(zip(target.items, value.items, strict=True))


def parse_update(cursor: Cursor) -> statement_tree.UpdateNode:
    cursor.advance()
    take_only(cursor)
    name = parse_qualified_name(cursor)
    alias = _parse_dml_alias(cursor, "set")
    cursor.expect("set")
    assignments = _parse_assignments(cursor)
    tables = parse_from(cursor) if cursor.take("from") else ()
    where = parse_expression(cursor) if cursor.take("where") else None
    return statement_tree.UpdateNode(
        name=name, alias=alias, assignments=assignments, tables=tables, where=where, returning=_parse_returning(cursor)
    )


def parse_delete(cursor: Cursor) -> statement_tree.DeleteNode:
    cursor.advance()
    cursor.expect("from")
    take_only(cursor)
    name = parse_qualified_name(cursor)
    alias = _parse_dml_alias(cursor, "where")
    tables = parse_from(cursor) if cursor.take("using") else ()
    where = parse_expression(cursor) if cursor.take("where") else None
    return statement_tree.DeleteNode(
        name=name, alias=alias, tables=tables, where=where, returning=_parse_returning(cursor)
    )


def parse_truncate(cursor: Cursor) -> Statement:
    """Parse TRUNCATE into a DELETE node."""
    cursor.advance()
    cursor.take("table")
    cursor.take("only")
    tables = parse_tables(cursor)
    if any(table.partition for table in tables):
        raise UnsupportedFeature("TRUNCATE empties whole tables; DELETE with the partition's values drops a partition")
    restarts = cursor.take_words("restart", "identity")
    cursor.take_words("continue", "identity")
    cascade = cursor.take("cascade")
    cursor.take("restrict")
    return statement_tree.DeleteNode(
        name=tables[0].name,
        alias=None,
        where=None,
        is_truncate=True,
        truncated_too=tuple(table.name for table in tables[1:]),
        cascade=cascade,
        restarts_identity=restarts,
    )


def _parse_dml_alias(cursor: Cursor, following: str) -> str | None:
    """Parse the alias of a statement's target table, or return None if there is none.

    RETURNING and the keyword ``following`` are not taken as an alias.
    """
    if cursor.take("as"):
        return cursor.name()
    if cursor.is_name() and cursor.key not in (following, "returning"):
        return cursor.name()
    return None


def parse_merge(cursor: Cursor) -> statement_tree.MergeNode:
    cursor.advance()
    cursor.expect("into")
    name, alias = parse_qualified_name(cursor), _parse_dml_alias(cursor, "using")
    cursor.expect("using")
    source, *others = parse_from(cursor)
    if others or isinstance(source, tree.JoinTable):
        raise UnsupportedFeature("The source of a MERGE is one relation; put a join into a subquery")
    cursor.expect("on")
    on = parse_expression(cursor)
    branches = [_parse_merge_branch(cursor)]
    while cursor.key == "when":
        branches.append(_parse_merge_branch(cursor))
    return statement_tree.MergeNode(name=name, alias=alias, source=source, on=on, branches=tuple(branches))


def _parse_merge_branch(cursor: Cursor) -> statement_tree.MergeBranch:
    """Parse one ``WHEN [NOT] MATCHED … THEN …`` clause of MERGE."""
    cursor.expect("when")
    is_matched = not cursor.take("not")
    cursor.expect("matched")
    condition = parse_expression(cursor) if cursor.take("and") else None
    cursor.expect("then")
    action = cursor.key
    columns: tuple[Node, ...] = ()
    values: tuple[Node, ...] = ()
    if cursor.take_words("do", "nothing"):
        action = "nothing"
    elif not is_matched:
        cursor.expect("insert")
        columns = parse_parenthesized_list(cursor) if cursor.key == "(" else ()
        cursor.expect("values")
        values = parse_parenthesized_list(cursor)
    elif cursor.take_words("update", "set"):
        columns, values = zip(*_parse_assignments(cursor), strict=True)
    elif not cursor.take("delete"):
        raise cursor.error("expecting {'UPDATE', 'DELETE', 'DO'}")
    return statement_tree.MergeBranch(
        is_matched=is_matched, condition=condition, action=action, columns=columns, values=values
    )


_DML_PARSERS: Final[dict[str, Callable[[Cursor], statement_tree.ChangeNode]]] = {
    "insert": parse_insert,
    "update": parse_update,
    "delete": parse_delete,
}


def parse_with(cursor: Cursor) -> Statement:
    """Parse a statement that begins with WITH. The result is an ordinary query if nothing in it changes rows."""
    cursor.advance()
    is_recursive = cursor.take("recursive")
    items: list[tree.WithItem | statement_tree.ModifyingWithItem] = []
    while not items or cursor.take(","):
        name, columns, is_materialized = parse_with_head(cursor)
        if cursor.key in _DML_PARSERS:
            items.append(statement_tree.ModifyingWithItem(name, columns, _DML_PARSERS[cursor.key](cursor)))
        else:
            items.append(tree.WithItem(name, columns, parse_query(cursor), is_materialized))
        cursor.expect(")")
    if cursor.key == "with":
        raise cursor.error()
    statement = _DML_PARSERS.get(cursor.key, parse_query)(cursor) if cursor.key != "merge" else parse_merge(cursor)
    queries = tuple(item for item in items if isinstance(item, tree.WithItem))
    if isinstance(statement, tree.Query) and len(queries) == len(items):
        return msgspec.structs.replace(statement, with_items=queries, is_recursive=is_recursive)
    return statement_tree.WithNode(tuple(items), is_recursive, statement)
