"""Folds constant expressions during planning, and simplifies boolean logic that has constant operands.

A constant expression that cannot be evaluated fails the statement with CrateDB's error, unless it may never be
evaluated: in a later branch of CASE, or a later argument of COALESCE, IF or NULLIF. There it is left unchanged, and
fails only if a row reaches it. Branches that are known not to be taken are removed before anything in them is
evaluated.

Source: CrateDB's ``Function.normalizeSymbol`` and its literal folding in ``EvaluatingNormalizer``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import is_
from typing import Final

import msgspec

from cratepy.errors import CrateError
from cratepy.functions.registry import declaration_of
from cratepy.model.plan.expressions import (
    FALSE,
    TRUE,
    Aggregate,
    Branch,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    InList,
    Literal,
    Parameter,
    conjuncts,
    is_null_literal,
    operands,
)
from cratepy.model.plan.relations import Aggregation, Filter, ProjectSet, Relation, Scan, TableFunction
from cratepy.model.plan.walk import (
    conjunction,
    map_child_expressions,
    map_expressions,
    map_relations,
    subexpressions,
    with_type,
)
from cratepy.plan_analysis.volatility import is_foldable_function, is_volatile
from cratepy.sql.plan.predicates import merge_predicates
from cratepy.sql.plan.row_subqueries import is_row_operand
from cratepy.types.data_types import BOOLEAN
from cratepy.types.time_zones import find_zone_or_abbreviation

#: A function that evaluates deterministic calls and casts of constants. It returns a literal or the unchanged
#: expression.
Fold = Callable[[Sequence[Expression]], list[Expression]]

UNKNOWN: Final = Literal(None, BOOLEAN)
#: Functions that evaluate their later arguments only if the earlier ones require it.
_LAZY_FUNCTIONS: Final = frozenset({"coalesce", "if", "nullif"})


# --- folding ---------------------------------------------------------------------------------------------------------


def fold_constants(relation: Relation, fold: Fold) -> Relation:
    """Replace each maximal constant subexpression in the tree with its value, and simplify conditions.

    Raises the CrateError of a constant expression that cannot be evaluated, unless it is in a part of a conditional
    expression, such as CASE, that may never run. There it is left unevaluated.
    """
    relation = simplify_booleans(relation)
    wanted: list[Expression] = []

    _map_operands(relation, lambda expression: _collect_foldable(expression, wanted))
    # Keyed by identity: literals may hold lists, so expressions are unhashable.
    values = {id(e): value for e, value in zip(wanted, fold(wanted), strict=True)} if wanted else {}

    def replaced(expression: Expression) -> Expression:
        if id(expression) in values:
            return values[id(expression)]
        if _compares_column(expression):
            return expression
        if _is_lazy(expression):
            return _fold_lazy(expression, values, fold)
        return map_child_expressions(expression, replaced)

    folded = _map_operands(relation, replaced)
    return relation if folded is relation else simplify_booleans(folded)


def fold_conditions(relation: Relation, fold: Fold) -> Relation:
    """Evaluate the conditions that have become constant on their way into the branches of a union.

    Above ``SELECT 'web' AS channel … UNION ALL SELECT 'shop' …``, the condition ``channel = 'web'`` rules out the
    second branch. One that fails stays, because no row may reach it.
    """

    def fold_parts(condition: Expression) -> Expression:
        parts = conjuncts(condition)
        folded = [try_fold_call(part, fold) if _is_foldable(part) else part for part in parts]
        return condition if all(map(is_, parts, folded)) else conjunction(folded)

    def change(operator: Relation) -> Relation:
        match operator:
            case Filter():
                return map_expressions(operator, fold_parts)
            case Scan(filter=written) if written is not None and (folded := fold_parts(written)) is not written:
                return msgspec.structs.replace(operator, filter=merge_predicates(conjuncts(folded)))
        return operator

    return map_relations(relation, change)


def _map_operands(relation: Relation, change: Callable[[Expression], Expression]) -> Relation:
    """Apply ``change`` to the expressions of every operator in the tree.

    For a set-returning function, which has no single value, only to its arguments.
    """

    def change_operator(operator: Relation) -> Relation:
        if isinstance(operator, ProjectSet):
            return map_expressions(operator, lambda call: map_child_expressions(call, change))
        return map_expressions(operator, change)

    return map_relations(relation, change_operator)


def _collect_foldable(expression: Expression, wanted: list[Expression]) -> Expression:
    """Append to ``wanted`` the foldable subexpressions that are certain to be evaluated, and return the expression."""
    if _compares_column(expression):
        return expression
    if _is_lazy(expression):
        # The part that is always evaluated may fail the statement. The other parts are tried one by one later.
        if isinstance(expression, Case):
            _collect_foldable(expression.branches[0].condition, wanted)
        elif isinstance(expression, Call):
            _collect_foldable(expression.arguments[0], wanted)
        return expression
    if _is_foldable(expression):
        wanted.append(expression)
        return expression
    return map_child_expressions(expression, lambda part: _collect_foldable(part, wanted))


def _compares_column(expression: Expression) -> bool:
    """Return True for a term like ``shop = 7``, which is as simple as can be. A list of rows has thousands of them."""
    if not isinstance(expression, Call) or expression.function not in _COMPARISONS:
        return False
    column, value = expression.arguments
    return isinstance(column, Column) and isinstance(value, Literal) and value.value is not None


def _is_lazy(expression: Expression) -> bool:
    """Return True for CASE, COALESCE, IF and NULLIF, which may not evaluate all their operands."""
    return (isinstance(expression, Call) and expression.function in _LAZY_FUNCTIONS) or isinstance(expression, Case)


def _is_foldable(expression: Expression) -> bool:
    """Return True if the expression is a deterministic call, cast or IN list that is built only from literals.

    Parameters do not count as constants, because one plan serves all their values.
    """
    if not isinstance(expression, Call | Cast | InList):
        return False
    return all(
        isinstance(node, Literal | Cast | InList)
        or (isinstance(node, Call) and is_foldable_function(node.function) and node.function not in _LAZY_FUNCTIONS)
        for node in subexpressions(expression)
    )


def _fold_lazy(expression: Expression, values: dict[int, Expression], fold: Fold) -> Expression:
    """Fold the constants inside a CASE, COALESCE, IF or NULLIF, leaving those that fail unevaluated."""

    def tried(part: Expression) -> Expression:
        if id(part) in values:
            return values[id(part)]
        if _is_lazy(part):
            return _fold_lazy(part, values, fold)
        if not _is_foldable(part):
            return map_child_expressions(part, tried)
        return try_fold_call(part, fold)  # It may never be evaluated. If it is, the engine raises the same error.

    folded = simplify_node(map_child_expressions(expression, tried))
    arguments_are_literal = isinstance(folded, Call) and all(isinstance(a, Literal) for a in folded.arguments)
    return try_fold_call(folded, fold) if arguments_are_literal else folded


def try_fold_call(call: Expression, fold: Fold) -> Expression:
    """Evaluate a call of literals and return its value, or return the call unchanged if evaluation fails."""
    try:
        return fold([call])[0]
    except CrateError:
        return call


# --- boolean logic ---------------------------------------------------------------------------------------------------


def simplify_booleans(relation: Relation) -> Relation:
    """Apply ``simplify_node`` to the tree's expressions, except in ProjectSet and TableFunction operators.

    That simplifies AND, OR, NOT, IN, CASE and COALESCE with constant operands, and calls and casts of NULL.
    """

    def change(operator: Relation) -> Relation:
        if isinstance(operator, ProjectSet | TableFunction):
            return operator
        return map_expressions(operator, _simplify_tree)

    return map_relations(relation, change)


def _simplify_tree(expression: Expression) -> Expression:
    if _compares_column(expression):
        return expression
    return simplify_node(map_child_expressions(expression, _simplify_tree))


def simplify_node(expression: Expression) -> Expression:
    """Simplify one expression node using its constant operands. Its children must already be simplified."""
    match expression:
        case Column() | Literal() | Parameter():  # Most nodes are these, and each pattern that fails takes time.
            return expression
        case Cast():
            return Literal(None, expression.type) if is_null_literal(expression.argument) else expression
        case Call(function="op_and", arguments=(left, right)):
            return _simplify_and_or(expression, left, right, neutral=TRUE, absorbing=FALSE)
        case Call(function="op_or", arguments=(left, right)):
            return _simplify_and_or(expression, left, right, neutral=FALSE, absorbing=TRUE)
        case Call(function="op_not", arguments=(Literal(value=value),)):
            return Literal(None if value is None else not value, BOOLEAN)
        case Call(function="op_not", arguments=(Call(function="op_not", arguments=(inner,)),)):
            return inner
        case Call(function=name, arguments=(left, right)) if name in _COMPARISONS and (
            is_null_literal(left) or is_null_literal(right)
        ):
            other = right if is_null_literal(left) else left
            return expression if is_volatile(other) else UNKNOWN
        case Call() if any(map(is_null_literal, expression.arguments)) and _is_strict(expression):
            return Literal(None, expression.type)
        case Call(function="coalesce"):
            return _simplify_coalesce(expression)
        case Call(
            "date_add" | "date_subtract" as name, (time, Literal([0, 0, *_]) as interval, Literal(str()) as zone)
        ) if time.type == expression.type and find_zone_or_abbreviation(zone.value):
            # Hours have the same length in every time zone.
            return Call("op_+" if name == "date_add" else "op_-", (time, interval), expression.type)
        case Case():
            return _simplify_case(expression)
        case InList(items=(only,)):
            return Call("op_=", (expression.operand, only), BOOLEAN)
        case InList(items=()):
            return FALSE
        case _:
            return expression


_COMPARISONS: Final = frozenset({"op_=", "op_<>", "op_<", "op_<=", "op_>", "op_>="})


def _is_strict(call: Call) -> bool:
    """Return True if a NULL argument makes the call NULL, and its other arguments are literals or depend on columns.

    Those arguments then do not have to be evaluated.
    """
    if call.function in _LAZY_FUNCTIONS or is_row_operand(call):
        return False
    if declaration_of(call.function).takes_null or is_volatile(call):
        return False
    return all(
        isinstance(argument, Literal) or any(isinstance(node, Column) for node in subexpressions(argument))
        for argument in call.arguments
    )


def _simplify_and_or(
    whole: Expression, left: Expression, right: Expression, *, neutral: Literal, absorbing: Literal
) -> Expression:
    """Simplify an AND or OR of two operands, given the operator's neutral and absorbing constants."""
    if left == neutral:
        return right
    if right == neutral or (left == right and not is_volatile(left)):
        return left
    if absorbing in (left, right):
        return absorbing
    return UNKNOWN if is_null_literal(left) and is_null_literal(right) else whole


def _simplify_coalesce(call: Call) -> Expression:
    """Flatten nested COALESCE calls, and drop NULL literals and everything after the first other literal."""
    kept: list[Expression] = []
    # Each FULL JOIN … USING nests one more COALESCE, and the engine plans a flat one much faster.
    is_uniform = all(argument.type == call.type for argument in call.arguments)
    for argument in operands(call, "coalesce") if is_uniform else call.arguments:
        if is_null_literal(argument):
            continue
        kept.append(argument)
        if isinstance(argument, Literal):
            break
    if not kept:
        return Literal(None, call.type)
    if len(kept) == 1:
        return with_type(kept[0], call.type)
    is_same = len(kept) == len(call.arguments) and all(map(is_, kept, call.arguments))
    return call if is_same else msgspec.structs.replace(call, arguments=tuple(kept))


def _simplify_case(case: Case) -> Expression:
    """Drop the CASE branches that can never be taken, and make an always-true branch the default."""
    kept: list[Branch] = []
    default = case.default
    for branch in case.branches:
        if branch.condition == FALSE or is_null_literal(branch.condition):
            continue
        if branch.condition == TRUE:
            default = branch.value
            break
        kept.append(branch)
    if not kept:
        return with_type(default, case.type)
    if len(kept) == len(case.branches):
        return case
    return msgspec.structs.replace(case, branches=tuple(kept), default=default)


def count_rows(relation: Relation) -> Relation:
    """Rewrite ``count(1)``, or the count of any other non-NULL constant, to ``count(*)``."""

    def change(expression: Expression) -> Expression:
        match expression:
            case Aggregate(function="count", arguments=(Literal(value=value),), is_distinct=False) if value is not None:
                return msgspec.structs.replace(expression, arguments=())
            case _:
                return expression

    def operator(node: Relation) -> Relation:
        return map_expressions(node, change) if isinstance(node, Aggregation) else node

    return map_relations(relation, operator)
