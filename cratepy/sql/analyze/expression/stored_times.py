"""Writes the session's offset into the times of a new definition, so that they mean one moment wherever it is used.

In Tokyo, ``CHECK (issued >= '2025-01-01')`` is stored as ``"issued" >= '2025-01-01 00:00:00+09'``, as in PostgreSQL.
Without the offset, an expression of a table would read that time in UTC, and a view in the zone of each reader. Only an
analysis can tell which strings are moments, since the same string may be a date or a text elsewhere in the definition.

A *moment* is a ``timestamptz``. A *trial* is a separate analysis of the text, which records the strings that it casts
to moments. The entry points are ``fix_expression_times``, ``fix_query_times`` and ``show_table_times``.

A ``zone`` of None means UTC. ``meant`` is what an expression means in the session's zone, which no edit may change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from cratepy.errors import CrateError
from cratepy.functions.scalar.time.zones import CAST_IN_ZONE, TRUNCATE_IN_ZONE
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.key_rules import find_type, with_one_element
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.sorted_indexes import IndexKey
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.stored_compatibility import is_postgres_sql
from cratepy.model.plan.expressions import Call, Cast, Expression, Literal
from cratepy.model.plan.walk import has_columns, replace_subexpressions, subexpressions
from cratepy.model.settings.session_settings import RESTORE
from cratepy.plan_analysis.volatility import is_foldable
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.stored_expressions import as_written, cast_to_column, parse_stored_sql, table_scope
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import tree
from cratepy.sql.parse.grammar.statements import parse_statement
from cratepy.sql.parse.tokens import NUMBER, STRING, Cursor, tokenize_statements
from cratepy.types.data_types import BOOLEAN, TEXT, TIMESTAMPTZ, UNDEFINED, DataType
from cratepy.types.time_zones import UTC, TimeZone
from cratepy.types.zoned_casts import LOCAL_KINDS, holds_moments, resolve_local_times

#: So many constants such as ``DATE '2025-01-01'`` are looked at in one expression. Each takes two more analyses.
LOCAL_CONSTANTS_MAX: Final = 16
_SELECT: Final = "SELECT "
#: The tokens of each name of a type that has no zone.
_LOCAL_TYPES: Final = (
    ("date",),
    ("timestamp", "(", NUMBER, ")", "without", "time", "zone"),
    ("timestamp", "(", NUMBER, ")"),
    ("timestamp", "without", "time", "zone"),
    ("timestamp",),
)
#: The tokens of a constant of such a type: ``date '…'``, ``'…'::date`` and ``CAST('…' AS date)``.
_LOCAL_CONSTANTS: Final = tuple(
    spelling
    for name in _LOCAL_TYPES
    for spelling in ((*name, STRING), (STRING, "::", *name), ("cast", "(", STRING, "as", *name, ")"))
)


def fix_expression_times(
    context: Context, text: str, table: TableDefinition | None, target: DataType, *, subject: str = ""
) -> str:
    """Return the text of a new expression with the offsets of its times. An invalid one is returned as it is.

    ``target`` is the type that it is cast to, or undefined. If ``subject`` names the expression, the session is warned
    when another part of it depends on the zone, and is therefore computed in UTC.
    """
    if not _fixes_times(context) or (context.zone is None and "'" not in text):
        return text
    analyze = partial(_analyze_folded, context, table, target)
    meant = analyze(text, context.zone)
    if meant is None:
        return text
    fixed = text
    # A stored date_trunc('day', issued) is computed in UTC. The times that it is compared with then have to stay in UTC
    # too, so they get no offsets.
    if not any(map(_begins_local_day, subexpressions(meant))):
        fixed = _add_expression_offsets(context, text, table, target, context.zone)
        if context.zone is not None:
            fixed = _fix_local_constants(fixed, analyze, context.zone)
    if subject and context.zone is not None and analyze(fixed, None) != meant:
        context.notices.append(WarningText(f"{subject} is computed in UTC, unless it names a time zone"))
    return fixed


def fix_query_times(context: Context, text: str, analyze: Callable[[Context, tree.Query], object]) -> str:
    """Return the query of a new view with the offsets of its times."""
    if not _fixes_times(context):
        return text
    return _add_offsets(_make_trial(context, context.zone), text, Stored.VIEW, analyze)


def show_table_times(context: Context, table: TableDefinition) -> TableDefinition:
    """Add the offset of UTC to the times of a table that lack one, if the session would read them in another zone."""
    if context.zone is None:
        return table

    def show(sql: str, target: DataType, scope: TableDefinition = table) -> str:
        with context.with_compatibility(is_postgres=is_postgres_sql(sql)):
            return _add_expression_offsets(context, sql, scope, target, None)

    def show_column(column: ColumnDefinition) -> ColumnDefinition:
        default, generated = (sql and show(sql, column.type) for sql in (column.default_sql, column.generated_sql))
        return replace(column, default_sql=default, generated_sql=generated)

    def show_key(key: IndexKey) -> IndexKey:
        return replace(key, sql=show(key.sql, UNDEFINED))

    return replace(
        table,
        columns=tuple(map(show_column, table.columns)),
        checks=tuple(
            replace(check, sql=show(check.sql, BOOLEAN, with_one_element(table, check.array_path)))
            for check in table.checks
        ),
        part_defaults=tuple(
            replace(part, sql=show(part.sql, find_type(table, part.path))) for part in table.part_defaults
        ),
        sorted_indexes=tuple(
            replace(
                index, keys=tuple(map(show_key, index.keys)), condition=index.condition and show_key(index.condition)
            )
            for index in table.sorted_indexes
        ),
    )


def fold_constants(context: Context, expression: Expression) -> Expression:
    """Replace the constant parts of an expression by their values, so that two spellings of a time compare equal."""

    def fold(node: Expression) -> Expression | None:
        is_constant = isinstance(node, Call | Cast) and not has_columns(node) and is_foldable(node)
        return context.fold([node])[0] if is_constant else None

    return replace_subexpressions(expression, fold)


def _fixes_times(context: Context) -> bool:
    """Return False where a text has to stay as it is: in a dump, and in UTC with CrateDB's compatibility."""
    return context.dump_mode != RESTORE and (context.zone is not None or context.is_postgres)


def _begins_local_day(node: Expression) -> bool:
    """Return True for a moment that a zone makes of a time, such as ``date_trunc('day', issued)``."""
    if not isinstance(node, Call) or not holds_moments(node.type):
        return False
    return node.function == TRUNCATE_IN_ZONE or (
        node.function == CAST_IN_ZONE and node.arguments[0].type.kind in LOCAL_KINDS
    )


def _make_trial(context: Context, zone: TimeZone | None) -> Context:
    """Return a context for an analysis that leaves no trace in that of the statement."""
    trial = Context(context.catalog, context.session, context.fold, context.new_uuid, ())
    trial.is_ddl, trial.is_postgres, trial.zone = True, context.is_postgres, zone
    return trial


def _analyze(trial: Context, table: TableDefinition | None, target: DataType, node: tree.Node) -> Expression:
    scope = Scope() if table is None else table_scope(trial, table)[0]
    expression = ExpressionAnalyzer(trial, scope, clause="a definition").analyze(node)
    return expression if target == UNDEFINED else cast_to_column(trial, expression, target)


def _analyze_folded(
    context: Context, table: TableDefinition | None, target: DataType, text: str, zone: TimeZone | None
) -> Expression | None:
    """Return what an expression means in a zone, or None if it is invalid."""
    trial = _make_trial(context, zone)
    try:
        with as_written(trial, text):
            return fold_constants(trial, _analyze(trial, table, target, parse_stored_sql(text)))
    except CrateError:
        return None


def _add_expression_offsets(
    context: Context, text: str, table: TableDefinition | None, target: DataType, zone: TimeZone | None
) -> str:
    def analyze(trial: Context, query: tree.Query) -> Expression:
        assert isinstance(query.body, tree.Select)
        with as_written(trial, text):
            return _analyze(trial, table, target, query.body.items[0].expression)

    query = _add_offsets(_make_trial(context, zone), _SELECT + text, Stored.TABLE_EXPRESSION, analyze)
    return query.removeprefix(_SELECT)


def _add_offsets(trial: Context, text: str, stored: Stored, analyze: Callable[[Context, tree.Query], object]) -> str:
    """Add the offset of the trial's zone to each string of a query that its analysis casts to a moment."""
    # Without a quote or a dollar quote, the text has no strings.
    if "'" not in text and "$" not in text:
        return text
    casts: list[tuple[object, Literal, DataType]] = []
    trial.moment_casts = casts
    try:
        (cursor,) = tokenize_statements(text)
        query = parse_statement(cursor)
        assert isinstance(query, tree.Query)
        with as_written(trial, text, stored), trial.with_keys_of_view(text):
            analyze(trial, query)
    except CrateError:
        return text  # The analysis of the statement reports it.
    # The syntax tree has no positions, but its strings are the same Python objects as those of the tokens. So id()
    # finds the token of each constant, even if two constants have the same text.
    resolved: dict[int, str] = {}
    for constant, operand, target in casts:
        with_offsets = resolve_local_times(operand.value, operand.type, target, trial.zone or UTC)
        for before, after in _pair_strings(constant, with_offsets):
            resolved[id(before)] = after
    edits = []
    cursor.rewind(0)
    while cursor.key:
        start, is_string, written = cursor.start, cursor.key == STRING, cursor.advance()
        if is_string and (new := resolved.get(id(written), written)) != written:
            edits.append((start, _find_token_end(cursor, start), quote_literal(new)))
    return _apply_edits(text, edits)


def _pair_strings(written: Any, resolved: Any) -> Iterator[tuple[str, str]]:
    """Yield each string in a constant, together with the one at its place in another."""
    if isinstance(written, str) and isinstance(resolved, str):
        yield written, resolved
    elif isinstance(written, list) and isinstance(resolved, list):
        for pair in zip(written, resolved, strict=False):
            yield from _pair_strings(*pair)
    elif isinstance(written, dict) and isinstance(resolved, dict):
        for key, value in written.items():
            yield from _pair_strings(value, resolved.get(key))


def _find_token_end(cursor: Cursor, start: int) -> int:
    """Return where the token before the cursor ends. Comments after it are dropped with it."""
    return start + len(cursor.snippet(start, cursor.index))


def _fix_local_constants(
    text: str, analyze: Callable[[str, TimeZone | None], Expression | None], zone: TimeZone
) -> str:
    """Turn each constant such as ``DATE '2025-01-01'`` into a moment, if the expression uses it only as one."""
    meant, in_utc = analyze(text, zone), analyze(text, None)
    for start, end, written in reversed(_find_local_constants(text)[:LOCAL_CONSTANTS_MAX]):
        if in_utc == meant:
            break  # The zone no longer matters. Further edits could turn a date's default into the day before.
        moment = quote_literal(resolve_local_times(written, TEXT, TIMESTAMPTZ, zone))
        # The second type keeps microseconds, for a constant that the first one would cut.
        for name in ("timestamptz", "timestamptz(6)"):
            changed = _apply_edits(text, [(start, end, f"CAST({moment} AS {name})")])
            # Keep the change if it means the same in the session's zone, and makes a difference in UTC.
            if analyze(changed, zone) == meant and (new := analyze(changed, None)) != in_utc:
                text, in_utc = changed, new
                break
    return text


def _find_local_constants(text: str) -> list[tuple[int, int, str]]:
    """Return the start, the end and the string of each constant date, or timestamp without a zone."""
    (cursor,) = tokenize_statements(text)
    found = []
    while cursor.key:
        start = cursor.start
        spelling = next(
            (keys for keys in _LOCAL_CONSTANTS if all(cursor.peek(n) == key for n, key in enumerate(keys))), ()
        )
        texts = [cursor.advance() for _ in range(max(len(spelling), 1))]
        if spelling:
            found.append((start, _find_token_end(cursor, start), texts[spelling.index(STRING)]))
    return found


def _apply_edits(text: str, edits: Sequence[tuple[int, int, str]]) -> str:
    """Replace parts of a text, which are given in order by their start and end."""
    pieces, copied_to = list[str](), 0
    for start, end, new in edits:
        pieces += (text[copied_to:start], new)
        copied_to = end
    return "".join(pieces) + text[copied_to:]
