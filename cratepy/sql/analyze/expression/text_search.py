"""Analyzes the calls and operators of PostgreSQL's text search and of pg_trgm.

Their operators have other meanings too, which the grammar cannot tell apart: ``@@`` tests a JSON path, ``<->`` measures
the distance of vectors, and ``%`` divides. The types of the operands decide here, and what had a meaning keeps it.

A *vector* is a ``tsvector`` and a *query* a ``tsquery``, except in ``_may_be_vector``, which is about embeddings. A
*configuration* names a language, such as ``english``. A function that returns None leaves the operator to its other
meaning. ``semantics.stored`` says what kind of stored SQL is being analyzed, if any.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from cratepy.errors import SQLParseError
from cratepy.functions.text_search.declarations import (
    CONFIGURED_FUNCTIONS,
    TEXT_MATCH,
    VECTOR_CONCAT,
    VECTOR_MATCH,
    find_configuration,
    is_json_path,
)
from cratepy.model.plan.expressions import Call, Expression, Literal, Parameter
from cratepy.sql.analyze.context import Stored
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.parse import tree
from cratepy.types.data_types import CHARACTER_KINDS, REGCONFIG, TEXT, TSQUERY, TSVECTOR, UNDEFINED

if TYPE_CHECKING:
    from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer

#: The grammar writes ``@@`` and ``<->`` as calls of the last two.
TEXT_SEARCH_CALLS: Final = CONFIGURED_FUNCTIONS | {"jsonb_path_match", "l2_distance"}
#: A dump of PostgreSQL names the functions of pg_trgm with the schema where it is usually installed.
TRIGRAM_ALIASES: Final = frozenset(
    f"public.{name}" for name in ("similarity", "word_similarity", "strict_word_similarity", "show_trgm")
)


def analyze_text_search_call(
    a: ExpressionAnalyzer, node: tree.Function, arguments: list[Expression]
) -> Expression | None:
    """Return a call of one of ``TEXT_SEARCH_CALLS``, or None if it has nothing to do with text search."""
    name = node.name[-1]
    if name in CONFIGURED_FUNCTIONS:
        return a.call(".".join(node.name), _with_configuration(a, name, arguments, node), node)
    # Only a call that the grammar has made of an operator has a label. Otherwise the user has named the function.
    if not node.label:
        return None
    analyze = _analyze_match if name == "jsonb_path_match" else _analyze_distance
    return analyze(a, arguments[0], arguments[1], node)


def _with_configuration(
    a: ExpressionAnalyzer, name: str, arguments: list[Expression], node: tree.Node
) -> list[Expression]:
    """Return the arguments with a configuration as the first, which is that of the session unless they have one."""
    # ts_headline([configuration,] text, query [, options]) has two forms with three arguments.
    if name == "ts_headline" and len(arguments) == 3:
        has_configuration = arguments[1].type != TSQUERY
    else:
        has_configuration = len(arguments) > (2 if name == "ts_headline" else 1)
    if not has_configuration:
        return [a.call("get_current_ts_config", [], node), *arguments]
    if isinstance(first := arguments[0], Literal) and isinstance(first.value, str):
        return [Literal(find_configuration(first.value), REGCONFIG), *arguments[1:]]
    return arguments


def _analyze_match(a: ExpressionAnalyzer, left: Expression, right: Expression, node: tree.Node) -> Expression | None:
    """Analyze ``@@``. A string constant beside a vector is a query, and a text beside a query is analyzed."""
    # Put the document on the left, and the query on the right.
    if left.type == TSQUERY or right.type == TSVECTOR:
        left, right = right, left
    if left.type == TSVECTOR:
        # The operands of "a || b || c" are passed one by one, as "a, query, b, c".
        appended: list[Expression] = []
        while isinstance(left, Call) and left.function == VECTOR_CONCAT:
            left, last = left.arguments
            appended.insert(0, last)
        return a.call(VECTOR_MATCH, [left, right, *appended], node)
    if right.type == TSQUERY:
        if left.type.kind in CHARACTER_KINDS:
            left = a.call("to_tsvector", [a.call("get_current_ts_config", [], node), left], node)
        return a.call(VECTOR_MATCH, [left, right], node)
    if not _are_texts(left, right) or not a.context.target.has_text_search:
        return None
    # Between two texts, @@ keeps testing a JSON path if the right one is such a path. If that is not a constant, it
    # also does so in the expressions of tables, which earlier releases have stored with that meaning.
    if isinstance(right, Literal):
        if "$" in str(right.value) and is_json_path(right.value):
            return None
    elif a.context.semantics.stored >= Stored.TABLE_EXPRESSION:
        return None
    return a.call(TEXT_MATCH, [left, right], node)


def _analyze_distance(a: ExpressionAnalyzer, left: Expression, right: Expression, node: tree.Node) -> Expression | None:
    """Analyze ``<->``, which makes a phrase of queries, and measures the distance of texts by their trigrams."""
    if TSQUERY in (left.type, right.type):
        return a.call("tsquery_phrase", [left, right], node)
    if _are_texts(left, right) and not (_may_be_vector(left) and _may_be_vector(right)):
        return a.call("_similarity_distance", [left, right], node)
    return None


def _may_be_vector(operand: Expression) -> bool:
    if isinstance(operand, Literal):
        return operand.value is None or str(operand.value).lstrip().startswith(("[", "{"))
    return isinstance(operand, Parameter) or operand.type == UNDEFINED


def _are_texts(left: Expression, right: Expression) -> bool:
    """Return True if one operand is a text, and the other one is a text too or has no type."""
    types = {left.type, right.type} - {UNDEFINED}
    return bool(types) and all(kind.kind in CHARACTER_KINDS for kind in types)


def regroup_queries(a: ExpressionAnalyzer, node: tree.Binary, left: Expression) -> Expression:
    """Analyze ``a && b || c`` for queries, as ``(a && b) || c``. The grammar has grouped it as arrays need it.

    The grammar gives ``a && (b || c)``. ``node.bare_operators`` counts the operators on the right that were written
    without parentheses, here 1. ``left`` is the analyzed ``a``, which ``a.analyzed`` keeps from being analyzed again.
    """

    def attach(right: tree.Node, depth: int) -> tree.Node:
        """Put ``left &&`` in front of the first operand of ``right``, which is ``depth`` operators down."""
        if depth == 0:
            return tree.Binary("&&", node.left, right)
        if isinstance(right, tree.Binary):
            return replace(right, left=attach(right.left, depth - 1))
        assert isinstance(right, tree.Function)
        return replace(right, arguments=(attach(right.arguments[0], depth - 1), *right.arguments[1:]))

    a.analyzed[id(node.left)] = left
    try:
        return a.analyze(attach(node.right, node.bare_operators))
    finally:
        del a.analyzed[id(node.left)]


def analyze_text_operator(
    a: ExpressionAnalyzer, node: tree.Binary, left: Expression, right: Expression
) -> Expression | None:
    """Return ``text % text``, or None for other operands. Raise an error for an ``&&`` that was not regrouped."""
    if node.bare_operators and right.type == TSQUERY:
        raise SQLParseError(f"Cast the left operand of && to tsquery in {a.format_node(node)}")
    if node.operator != "%" or not _are_texts(left, right) or not _means_similarity(a, left, right):
        return None
    return a.call("_has_similarity", [cast_to(a.context, left, TEXT), cast_to(a.context, right, TEXT)], node)


def _means_similarity(a: ExpressionAnalyzer, left: Expression, right: Expression) -> bool:
    """Return True if ``text % text`` compares trigrams. Otherwise it converts both to numbers, as ``'7' % '4'`` does.

    Stored SQL has to mean the same to all sessions, so a view notes in a comment that the profile has decided.
    """
    if _is_word(left) or _is_word(right):
        return True
    context = a.context
    if context.semantics.stored == Stored.NOTHING:
        return context.has_postgres_profile
    if not context.semantics.compares_trigrams or not context.adopts_revision(4):
        return False
    context.uses_trigram_operator = True
    return True


def _is_word(operand: Expression) -> bool:
    """Return True for a string constant that is no number."""
    if not isinstance(operand, Literal) or not isinstance(operand.value, str):
        return False
    try:
        float(operand.value)
    except ValueError:
        return True
    return False
