"""Compiles the filters of the jobs log, which are boolean expressions over the columns of ``sys.jobs_log``.

A filter runs for the statements of all users and has no owner. It is therefore compiled against an empty catalog, and
may use nothing but its row and built-in functions without effects.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy import limits
from cratepy.errors import CrateError, SQLParseError, StatementTooComplex, UnsupportedFeature
from cratepy.functions.registry import declaration_of
from cratepy.functions.signatures import Volatility
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.system_tables import system_tables
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Call, Expression, Literal
from cratepy.model.plan.job_filters import JobFilter
from cratepy.model.plan.walk import subexpressions
from cratepy.sql.analyze.catalog import CatalogView, SystemTable
from cratepy.sql.analyze.context import Context, Fold
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.query.scope import Scope, TableSource
from cratepy.sql.parse import tree
from cratepy.sql.parse.grammar.expressions import parse_expression
from cratepy.sql.parse.tokens import tokenize_statements
from cratepy.sql.session_view import SessionView
from cratepy.types.data_types import BOOLEAN, UNDEFINED

_JOBS_LOG: Final = RelationName("sys", "jobs_log")
#: The volatile functions that change nothing and wait for nothing.
_HARMLESS_VOLATILE: Final = frozenset({"random", "gen_random_text_uuid", "gen_random_uuid", "clock_timestamp"})


def compile_job_filter(text: str, fold: Fold) -> JobFilter | bool:
    """Return the compiled filter, or its value if that is constant. Raise a CrateError if it cannot be used."""
    expression, source = _analyze(text, CatalogView(ClusterState(), SessionView().search_path), fold)
    calls = [declaration_of(node.function) for node in subexpressions(expression) if isinstance(node, Call)]
    for call in calls:
        is_volatile = call.volatility is Volatility.VOLATILE
        if call.reads_catalog or call.has_side_effect or (is_volatile and call.name not in _HARMLESS_VOLATILE):
            raise UnsupportedFeature(f"A filter cannot call {call.name}")
    if isinstance(expression, Literal):
        return expression.value is True
    return JobFilter(
        expression=expression,
        columns=tuple((column.id, name) for name, column in source.used.items()),
        is_volatile=any(call.volatility is Volatility.VOLATILE for call in calls),
    )


def check_job_filter(context: Context, name: str, text: str) -> None:
    """Add a notice if the value that SET GLOBAL gives to a filter cannot be used.

    It is not refused, because programs for earlier versions may set any text. The nodes ignore it, and fail a check.
    """
    try:
        if text.strip():
            _analyze(text, context.catalog, context.fold)
    except CrateError as error:
        context.notices.append(f'Setting "{name}" is ignored, and its default applies: {error.message}')
        return
    try:
        compile_job_filter(text, context.fold)
    except CrateError:
        context.notices.append(
            f'Setting "{name}" is ignored, and its default applies: a filter cannot be empty, and cannot use '
            "functions or types of users, nor functions that read the catalog, wait or change something"
        )


def _analyze(text: str, catalog: CatalogView, fold: Fold) -> tuple[Expression, TableSource]:
    """Return the typed condition, and the source of its columns. It has CrateDB's meaning, and times are in UTC."""
    if len(text) > limits.STATEMENT_CHARS_MAX:
        raise StatementTooComplex(f"A filter has at most {limits.STATEMENT_CHARS_MAX} characters")
    context = Context(catalog, SessionView(user=catalog.access.user), fold, str, ())
    source = TableSource(context, SystemTable(_JOBS_LOG, system_tables()[_JOBS_LOG]), _JOBS_LOG.name, _JOBS_LOG.schema)
    analyzer = ExpressionAnalyzer(context, Scope(sources=[source]), clause="a filter")
    cursors = list(tokenize_statements(text))
    if len(cursors) != 1:
        raise SQLParseError("A filter is one expression")
    try:
        node = parse_expression(cursors[0])
        if cursors[0].key:
            raise cursors[0].error()
        if cursors[0].parameters:
            raise SQLParseError("A filter cannot have parameters")
        if _has_query(node):
            raise UnsupportedFeature("A filter cannot have subqueries")
        expression = analyzer.analyze(node)
        if expression.type not in (BOOLEAN, UNDEFINED):
            raise SQLParseError(f"A filter must result in a boolean, not in {expression.type.name}")
        return fold([expression])[0], source
    except RecursionError:
        raise StatementTooComplex("The filter is nested too deeply") from None


def _has_query(node: object) -> bool:
    """Return True if a syntax tree contains a query. Analyzing one could already read files."""
    if isinstance(node, tree.Query):
        return True
    parts = msgspec.structs.astuple(node) if isinstance(node, msgspec.Struct) else node
    return isinstance(parts, tuple) and any(map(_has_query, parts))
