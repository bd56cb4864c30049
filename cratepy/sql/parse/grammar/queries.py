"""Parses queries: SELECT, VALUES, set operations, WITH, FROM and joins."""

from __future__ import annotations

from typing import Final

from cratepy.errors import Fault, SQLParseError, UnsupportedFeature
from cratepy.model.catalog.temporary_schemas import PG_TEMP
from cratepy.sql.parse import tree
from cratepy.sql.parse.grammar.expressions import (
    holds_query,
    parse_expression,
    parse_parenthesized_list,
    parse_value,
    starts_query,
)
from cratepy.sql.parse.grammar.function_calls import parse_sort_items, parse_window
from cratepy.sql.parse.grammar.unenforced import parse_row_lock
from cratepy.sql.parse.tokens import FUNCTION_WORDS, NO_IMPLICIT_ALIAS, QUOTED, Cursor
from cratepy.sql.parse.tree import Node, Query, QueryBody, SelectItem, TableNode

_ITEM_ENDS: Final = frozenset(
    {"", ")", "from", "where", "group", "having", "order", "limit", "offset", "union", "intersect", "except", "fetch"}
)
#: The reserved words that PostgreSQL does not take as the name of a column without AS.
_NEED_AS: Final = _ITEM_ENDS | {"array", "create", "for", "grant", "into", "on", "returning", "window", "with"}
_JOIN_WORDS: Final = frozenset({"join", "inner", "left", "right", "full", "cross", "natural"})
_AFTER_ALIAS: Final = _ITEM_ENDS | _JOIN_WORDS | {",", "on", "using", "window", "returning"}
#: The words that are not reserved, but can begin the clause after a table.
_CLAUSE_WORDS: Final = NO_IMPLICIT_ALIAS | {"qualify", "asof"}


def parse_query(cursor: Cursor) -> Query:
    """Parse a query, including its WITH, ORDER BY, LIMIT and OFFSET clauses."""
    with_items: list[tree.WithItem] = []
    is_recursive = False
    if cursor.take("with"):
        is_recursive = cursor.take("recursive")
        with_items.append(_parse_with_item(cursor))
        while cursor.take(","):
            with_items.append(_parse_with_item(cursor))
    body = _parse_set_operation(cursor)
    order_by = parse_sort_items(cursor) if cursor.take_words("order", "by") else ()
    if cursor.key == "order":
        cursor.advance()
        cursor.expect("by")
    return Query(body, tuple(with_items), is_recursive, order_by, *_parse_limit(cursor))


def parse_with_head(cursor: Cursor) -> tuple[str, tuple[str, ...], bool]:
    """Parse ``name (columns) AS [[NOT] MATERIALIZED] (``, and return the name, the columns and whether it is
    MATERIALIZED.
    """
    name = cursor.name()
    columns = parse_names(cursor) if cursor.key == "(" else ()
    cursor.expect("as")
    is_materialized = not cursor.take_words("not", "materialized") and cursor.take("materialized")
    cursor.expect("(")
    return name, columns, is_materialized


def _parse_with_item(cursor: Cursor) -> tree.WithItem:
    """Parse one ``name AS (query)`` of a WITH clause."""
    name, columns, is_materialized = parse_with_head(cursor)
    query = parse_query(cursor)
    cursor.expect(")")
    return tree.WithItem(name, columns, query, is_materialized)


def parse_names(cursor: Cursor) -> tuple[str, ...]:
    """Parse a parenthesized list of names."""
    cursor.expect("(")
    names = cursor.parse_list(Cursor.name)
    cursor.expect(")")
    return names


def _parse_limit(cursor: Cursor) -> tuple[Node | None, Node | None, bool, tuple[tree.LockClause, ...]]:
    """Parse LIMIT, OFFSET, FETCH and locking clauses in any order. Return the limit, offset, WITH TIES and locks.

    A count is None if its clause is absent; LIMIT ALL gives a NULL literal.
    """
    limit = offset = None
    keeps_ties = False
    locks: tuple[tree.LockClause, ...] = ()
    while True:
        if cursor.key == "limit" and limit is None:
            cursor.advance()
            limit = tree.NullLiteral() if cursor.take("all") else _parse_row_count(cursor)
        elif cursor.key == "offset" and offset is None:
            cursor.advance()
            offset = _parse_row_count(cursor)
            if not cursor.take("rows"):
                cursor.take("row")
        elif cursor.key == "fetch" and limit is None:
            cursor.advance()
            if not cursor.take("next"):
                cursor.expect("first")
            limit = tree.NumberLiteral("1") if cursor.key in ("row", "rows") else _parse_row_count(cursor)
            if not cursor.take("rows"):
                cursor.expect("row")
            if keeps_ties := cursor.take_words("with", "ties"):
                cursor.new_syntax.append("WITH TIES")
            else:
                cursor.expect("only")
        elif cursor.take_words("for", "read", "only"):
            cursor.new_syntax.append("FOR READ ONLY")
        elif cursor.key == "for" and (lock := parse_row_lock(cursor)):
            locks += (lock,)
        else:
            return limit, offset, keeps_ties, locks


def _parse_row_count(cursor: Cursor) -> Node:
    """Parse the count of LIMIT, OFFSET or FETCH: an integer, a parameter, NULL, a subquery, a column of an enclosing
    query with its table, or a computation. It may be cast.

    Operators and calls are accepted too, and a string if it consists of digits or is cast. Anything
    else is a syntax error.
    """
    start = cursor.index
    node = parse_value(cursor)
    inner = node
    while isinstance(inner, tree.CastNode):
        inner = inner.operand
    if isinstance(inner, tree.Binary | tree.Function):
        cursor.new_syntax.append("A computed LIMIT or OFFSET")
        return node
    is_count = isinstance(inner, tree.NumberLiteral) and inner.text.isdigit()
    is_count |= isinstance(inner, tree.Binary | tree.Function | tree.CaseNode)
    is_count |= isinstance(inner, tree.Name) and len(inner.parts) > 1
    if not is_count and not isinstance(inner, tree.ParameterNode | tree.NullLiteral | tree.ScalarSubquery):
        # Drivers that interpolate values write '2', which PostgreSQL reads as a number.
        if not isinstance(inner, tree.StringLiteral) or (inner is node and not inner.value.isdecimal()):
            cursor.rewind(start)
            error = cursor.error()
            if cursor.key == "-":
                error.fault = Fault.NEGATIVE_OFFSET if cursor.peek(-1) == "offset" else Fault.NEGATIVE_LIMIT
            raise error
    return node


def _parse_set_operation(cursor: Cursor) -> QueryBody:
    """Parse one or more query terms joined by UNION or EXCEPT, which bind less tightly than INTERSECT."""
    left = _parse_intersection(cursor)
    while cursor.key in ("union", "except"):
        kind = cursor.advance()
        is_all = cursor.take("all")
        if not is_all:
            cursor.take("distinct")
        left = tree.SetNode(kind, is_all, left, _parse_intersection(cursor))
    return left


def _parse_intersection(cursor: Cursor) -> QueryBody:
    """Parse one or more query terms joined by INTERSECT."""
    left = _parse_query_term(cursor)
    while cursor.take("intersect"):
        is_all = cursor.take("all")
        if not is_all:
            cursor.take("distinct")
        left = tree.SetNode("intersect", is_all, left, _parse_query_term(cursor))
    return left


def _parse_query_term(cursor: Cursor) -> QueryBody:
    """Parse an operand of a set operation: SELECT, VALUES, ``TABLE name`` or a parenthesized query."""
    if cursor.key == "select":
        return _parse_select(cursor)
    if cursor.key == "values":
        cursor.advance()
        return parse_values(cursor)
    if cursor.key == "(" and starts_query(cursor):
        cursor.advance()
        query = parse_query(cursor)
        cursor.expect(")")
        return query
    if cursor.key == "table" and cursor.peek() != "(":
        cursor.advance()
        name = _parse_table_name(cursor)
        return tree.Select((SelectItem(tree.Star()),), tables=(name,))
    raise cursor.error("expecting {'SELECT', 'VALUES', 'WITH', '('}")


def parse_values(cursor: Cursor) -> tree.ValuesNode:
    """Parse the parenthesized rows after VALUES."""
    rows = [parse_parenthesized_list(cursor)]
    while cursor.take(","):
        rows.append(parse_parenthesized_list(cursor))
    return tree.ValuesNode(tuple(rows))


def _parse_select(cursor: Cursor) -> tree.Select:
    cursor.advance()
    distinct_on = parse_parenthesized_list(cursor) if cursor.take_words("distinct", "on") else ()
    is_distinct = not distinct_on and cursor.take("distinct")
    if not is_distinct:
        cursor.take("all")
    items = parse_select_items(cursor)
    into = _parse_into(cursor) if cursor.take("into") else None
    tables = parse_from(cursor) if cursor.take("from") else ()
    where = parse_expression(cursor) if cursor.take("where") else None
    group_by: tuple[tree.GroupingElement, ...] = ()
    groups_all = has_distinct_sets = False
    if cursor.take_words("group", "by"):
        groups_all = cursor.take("all")
        if not groups_all:
            has_distinct_sets = cursor.take("distinct")
            group_by = _parse_grouping_elements(cursor, may_nest=True)
    having = parse_expression(cursor) if cursor.take("having") else None
    windows: list[tuple[str, tree.WindowDef]] = []
    if cursor.take("window"):
        windows.append(_parse_named_window(cursor))
        while cursor.take(","):
            windows.append(_parse_named_window(cursor))
    qualify = parse_expression(cursor) if cursor.take("qualify") else None
    select = tree.Select(
        items,
        is_distinct,
        tables,
        where,
        group_by,
        groups_all,
        having,
        tuple(windows),
        distinct_on,
        qualify,
        has_distinct_sets,
    )
    if into is not None:
        cursor.selects_into.append((select, into))
    return select


def _parse_into(cursor: Cursor) -> tuple[str, ...]:
    """Parse what follows INTO in a SELECT, and return the name of the new table."""
    if cursor.peek() in ("temp", "temporary"):
        _ = cursor.take("local") or cursor.take("global")
    is_modifier = cursor.key in ("temp", "temporary", "unlogged") and cursor.peek() not in _ITEM_ENDS | {"."}
    is_temporary = is_modifier and cursor.advance() != "unlogged"
    cursor.take("table")
    return parse_new_name(cursor, is_temporary=is_temporary)


def parse_new_name(cursor: Cursor, *, is_temporary: bool) -> tuple[str, ...]:
    """Parse the name of a table or view that is being created. A temporary one is put in the schema ``pg_temp``."""
    name = parse_qualified_name(cursor)
    if is_temporary and name[:-1] not in ((), (PG_TEMP,)):
        raise SQLParseError("cannot create temporary relation in non-temporary schema")
    return (PG_TEMP, name[-1]) if is_temporary else name


def _parse_grouping_elements(cursor: Cursor, *, may_nest: bool) -> tuple[tree.GroupingElement, ...]:
    """Parse the elements of GROUP BY or GROUPING SETS or, without ``may_nest``, those of ROLLUP or CUBE."""
    elements = [_parse_grouping_element(cursor, may_nest=may_nest)]
    while cursor.take(","):
        elements.append(_parse_grouping_element(cursor, may_nest=may_nest))
    return tuple(elements)


def _parse_grouping_element(cursor: Cursor, *, may_nest: bool) -> tree.GroupingElement:
    """Parse an expression or a list of them in parentheses and, with ``may_nest``, ROLLUP, CUBE or GROUPING SETS."""
    if may_nest and cursor.take_words("(", ")"):
        return tree.GroupingSets("list", ())
    if may_nest and cursor.key == "grouping" and (cursor.peek(), cursor.peek(2)) == ("sets", "("):
        cursor.advance()
    elif not (may_nest and cursor.key in ("rollup", "cube") and cursor.peek() == "("):
        is_parenthesized = cursor.key == "("
        node = parse_expression(cursor)
        return tree.GroupingSets("list", node.items) if is_parenthesized and isinstance(node, tree.RowNode) else node
    kind = cursor.advance()
    cursor.expect("(")
    items = _parse_grouping_elements(cursor, may_nest=kind == "sets")
    cursor.expect(")")
    return tree.GroupingSets(kind, items)


def parse_from(cursor: Cursor) -> tuple[TableNode, ...]:
    """Parse the comma-separated tables and joins after FROM or USING."""
    tables = [_parse_table_expression(cursor)]
    while cursor.take(","):
        tables.append(_parse_table_expression(cursor))
    return tuple(tables)


def _parse_named_window(cursor: Cursor) -> tuple[str, tree.WindowDef]:
    """Parse one ``name AS (…)`` of a WINDOW clause."""
    name = cursor.name()
    cursor.expect("as")
    return name, parse_window(cursor)


def parse_select_items(cursor: Cursor) -> tuple[SelectItem, ...]:
    """Parse a select list or RETURNING list, which may be empty."""
    if cursor.key in _ITEM_ENDS:
        return ()
    items = [_parse_select_item(cursor)]
    while cursor.take(","):
        items.append(_parse_select_item(cursor))
    return tuple(items)


def _parse_select_item(cursor: Cursor) -> SelectItem:
    expression = parse_expression(cursor)
    if cursor.take("as"):
        return SelectItem(expression, cursor.any_word())
    if cursor.key == QUOTED or (cursor.is_name() and cursor.key not in NO_IMPLICIT_ALIAS):
        return SelectItem(expression, cursor.advance())
    is_last = cursor.peek() == "," or cursor.peek() in _ITEM_ENDS
    if is_last and cursor.key.isidentifier() and cursor.key not in _NEED_AS:
        cursor.new_syntax.append("A reserved word as an alias without AS")
        return SelectItem(expression, cursor.advance())
    cursor.unnamed_items[cursor.index] = expression
    return SelectItem(expression)


# --- FROM ------------------------------------------------------------------------------------------------------------


def _parse_table_expression(cursor: Cursor) -> TableNode:
    """Parse one FROM item with all joins that follow it."""
    left = _parse_table(cursor)
    while _starts_join(cursor):
        left = _parse_join(cursor, left)
    return left


def _starts_join(cursor: Cursor) -> bool:
    """Return True if a join follows. ASOF is not reserved, and is a keyword only directly before a join."""
    return cursor.key in _JOIN_WORDS or (cursor.key == "asof" and cursor.peek() in _JOIN_WORDS - {"cross", "natural"})


def _parse_join(cursor: Cursor, left: TableNode) -> TableNode:
    """Parse one JOIN and its condition, with ``left`` as its left side."""
    is_asof = cursor.take("asof")
    if is_natural := cursor.take("natural"):
        cursor.new_syntax.append("NATURAL JOIN")
    kind = "inner"
    if cursor.key in ("left", "right", "full"):
        kind = cursor.advance()
        cursor.take("outer")
    elif cursor.key == "inner" or (cursor.key == "cross" and not is_natural):
        kind = cursor.advance()
    cursor.expect("join")
    if is_asof and kind not in ("inner", "left"):
        raise UnsupportedFeature(f"ASOF {kind.upper()} JOIN is not supported, only ASOF JOIN and ASOF LEFT JOIN")
    right = _parse_table(cursor)
    if kind == "cross" or is_natural:
        return tree.JoinTable(kind, left, right, is_natural=is_natural)
    # In ``a JOIN b JOIN c ON … ON …``, the nested join is completed first.
    while _starts_join(cursor):
        right = _parse_join(cursor, right)
    if cursor.take("using"):
        return tree.JoinTable(kind, left, right, using=parse_names(cursor), is_asof=is_asof)
    cursor.expect("on")
    return tree.JoinTable(kind, left, right, on=parse_expression(cursor), is_asof=is_asof)


def _parse_table(cursor: Cursor) -> TableNode:
    """Parse one item of FROM without its joins: a table name, subquery, VALUES, function or parenthesized join."""
    is_lateral = cursor.key == "lateral" and _is_lateral(cursor.peek(), cursor.peek(2))
    if is_lateral:
        cursor.advance()
    if cursor.key == "(":
        cursor.advance()
        if holds_query(cursor):
            query = parse_query(cursor)
            cursor.expect(")")
            alias, columns = _parse_alias(cursor)
            return tree.DerivedTable(query, alias, columns, is_lateral)
        inner = _parse_table_expression(cursor)
        cursor.expect(")")
        return inner
    if cursor.key == "values" and cursor.peek() == "(":
        cursor.advance()
        values = parse_values(cursor)
        alias, columns = _parse_alias(cursor)
        return tree.DerivedTable(Query(values), alias, columns)
    is_call = _is_call(cursor)
    if is_call or (cursor.key in FUNCTION_WORDS and not cursor.is_name()):
        return _parse_function_table(cursor)
    return _parse_table_name(cursor)


def _is_lateral(following: str, second: str) -> bool:
    """Return True if the next two tokens show that LATERAL is the keyword here, and not the name of a table."""
    is_word = following[:1].isalpha() and following not in _ITEM_ENDS | _JOIN_WORDS
    return following == "(" or (is_word and second in ("(", ".")) or (following, second) == (QUOTED, ".")


def _is_call(cursor: Cursor) -> bool:
    """Return True if the cursor is at a possibly qualified name that is followed by an opening parenthesis."""
    ahead = 0
    while cursor.peek(ahead + 1) == ".":
        ahead += 2
    return cursor.peek(ahead + 1) == "("


def _parse_function_table(cursor: Cursor) -> TableNode:
    """Parse a function call in FROM, with its optional WITH ORDINALITY and alias."""
    call = parse_value(cursor)
    with_ordinality = cursor.take_words("with", "ordinality")
    types: list[tree.TypeName] = []
    if cursor.key == "as" and cursor.peek() == "(":
        cursor.advance()
        alias, columns = None, _parse_alias_columns(cursor, types)
    else:
        alias, columns = _parse_alias(cursor, types)
    return tree.FunctionTable(call, alias, columns, with_ordinality, tuple(types))


def _parse_table_name(cursor: Cursor) -> tree.TableName:
    """Parse a table name in FROM with its optional alias, column aliases and TABLESAMPLE."""
    take_only(cursor)
    start = cursor.start
    parts = parse_qualified_name(cursor)
    alias, columns = _parse_alias(cursor)
    return tree.TableName(parts, alias, columns, start, _parse_sample(cursor) if cursor.take("tablesample") else None)


def take_only(cursor: Cursor) -> None:
    """Skip ONLY before a table name with a schema or an alias. Tables have no children.

    A table may itself be named ``only``, so ``ONLY t`` alone is left to the analyzer.
    """
    start = cursor.index
    if cursor.peek() == "." or not cursor.take("only") or cursor.peek() == ".":
        return
    is_table = cursor.is_name() and cursor.key not in _CLAUSE_WORDS
    if is_table:
        cursor.advance()
        is_table = cursor.key == "as" or (cursor.is_name() and cursor.key not in _CLAUSE_WORDS)
    if is_table:
        cursor.new_syntax.append("ONLY before a name without a schema")
    cursor.rewind(start + is_table)


def _parse_sample(cursor: Cursor) -> tree.TableSample:
    """Parse ``method (percentage) [REPEATABLE (seed)]`` after TABLESAMPLE."""

    def parse_argument() -> Node:
        cursor.expect("(")
        argument = parse_expression(cursor)
        cursor.expect(")")
        return argument

    method, percentage = cursor.any_word(), parse_argument()
    return tree.TableSample(method, percentage, parse_argument() if cursor.take("repeatable") else None)


def parse_qualified_name(cursor: Cursor) -> tuple[str, ...]:
    """Parse a dotted name such as ``a.b.c`` into its components."""
    parts = [cursor.name()]
    while cursor.key == ".":
        cursor.advance()
        parts.append(cursor.any_word())
    return tuple(parts)


def _parse_alias(cursor: Cursor, types: list[tree.TypeName] | None = None) -> tuple[str | None, tuple[str, ...]]:
    """Parse an optional table alias and its optional column names, whose types are appended to ``types``."""
    alias = None
    if cursor.take("as"):
        alias = cursor.name()
    elif (cursor.key == "qualify" and cursor.peek() not in _AFTER_ALIAS) or (
        _starts_join(cursor) and not _is_asof_alias(cursor)
    ):
        return None, ()
    elif cursor.key == QUOTED or (cursor.is_name() and cursor.key not in NO_IMPLICIT_ALIAS):
        alias = cursor.advance()
    if alias is not None and cursor.key == "(":
        return alias, _parse_alias_columns(cursor, types)
    return alias, ()


def _is_asof_alias(cursor: Cursor) -> bool:
    """Return True if the word ``asof`` before a join is an alias, as in ``FROM t asof JOIN u ON asof.x = u.x``.

    It is one if the statement qualifies a column with it, and has no other table, schema or alias of that name.
    """
    if cursor.key != "asof":
        return False
    neighbours = [(cursor.peek(ahead - 1), cursor.peek(ahead + 1)) for ahead in cursor.find_word("asof") if ahead]
    is_named_elsewhere = any(
        before in ("from", "join") or (before != "." and after != "." and (before == "as" or after in ("on", "using")))
        for before, after in neighbours
    )
    return not is_named_elsewhere and any(after == "." for _before, after in neighbours)


def _parse_alias_columns(cursor: Cursor, types: list[tree.TypeName] | None = None) -> tuple[str, ...]:
    """Parse an alias's column names, ``(a, b)``.

    Types after the names, as for PostgreSQL's functions in FROM, are appended to ``types``, or else skipped.
    """
    cursor.expect("(")
    names: list[str] = []
    while True:
        names.append(cursor.name())
        if cursor.key not in (",", ")"):
            from cratepy.sql.parse.grammar.type_names import parse_type  # only for this rare form

            written = parse_type(cursor)
            if types is not None:
                types.append(written)
        if not cursor.take(","):
            cursor.expect(")")
            return tuple(names)
