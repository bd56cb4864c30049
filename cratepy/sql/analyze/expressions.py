"""Turns a syntax node into a typed expression, resolving its names in a scope.

Every name becomes a column, every operator and call becomes one overload from ``functions``, and every implicit cast is
made explicit. The analyzer collects the operators that an expression depends on: subqueries become Apply operators
below the operator that uses them, and set-returning calls become a ProjectSet. Aggregates and window functions stay in
the expression until the SELECT extracts them. Calls are in ``analyze.calls``, and subqueries in ``analyze.subqueries``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from cratepy.errors import (
    FunctionUnknown,
    SQLParseError,
    UnsupportedFeature,
)
from cratepy.functions import registry
from cratepy.model.compile_budget import spend
from cratepy.model.expressions import (
    Call,
    Cast,
    Expression,
    Literal,
    Parameter,
)
from cratepy.model.relations import Item, Relation
from cratepy.model.types import (
    ANY_JSON,
    BOOLEAN,
    INTEGER,
    INTERVAL,
    JSONB,
    TEXT,
    TIME,
    UNDEFINED,
    DataType,
    array_of,
)
from cratepy.records import dataclass
from cratepy.sql.analyze.casts import cast_node
from cratepy.sql.analyze.composed import (
    analyze_row_test,
    array_node,
    balanced,
    case_node,
    listed,
    object_node,
    row_alternatives,
    row_comparison,
    row_node,
)
from cratepy.sql.analyze.constants import (
    bits_node,
    boolean_node,
    default_node,
    interval_node,
    name_node,
    null_node,
    number_literal,
    number_node,
    parameter_node,
    star_node,
    string_node,
)
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.naming import printed
from cratepy.sql.analyze.parts import attribute, field_node, slice_node, subscript_node
from cratepy.sql.analyze.scope import Scope
from cratepy.sql.analyze.shared_operands import share_operands
from cratepy.sql.analyze.time_comparisons import align_with_time
from cratepy.sql.analyze.typing import appendable, cast_to, common, comparable, filled_up, resolved, settled
from cratepy.sql.parse import tree
from cratepy.sql.parse.tree import Node

#: Functions that treat the padding spaces of a ``character(n)`` as part of the string.
_SEES_BLANKS: Final = frozenset({"op_like", "op_ilike", "op_~", "op_~*", "octet_length"})


@dataclass(frozen=True, slots=True)
class PendingApply:
    """A subquery that still needs an Apply below the operator that uses it. ``id`` is the column id of its result."""

    kind: str
    right: Relation
    id: int
    name: str
    type: DataType
    operand: Expression | None = None
    operator: str | None = None


class ExpressionAnalyzer:
    """Analyzes the expressions of one clause, and collects their subqueries and set-returning calls.

    ``clause`` names the clause in error messages. ``allows`` says which of "aggregate", "window" and "set"
    (set-returning) functions the clause permits.
    """

    def __init__(
        self,
        context: Context,
        scope: Scope,
        *,
        place: str,
        allows: frozenset[str] = frozenset(),
        windows: dict[str, tree.WindowDef] | None = None,
    ) -> None:
        self.context = context
        self.scope = scope
        self.place = place
        self.allows = allows
        self.windows = windows or {}
        self.applies: list[PendingApply] = []
        self.sets: list[Item] = []
        self.has_aggregate = False
        self.has_window = False
        #: The values of the rows that are being compared, by the id of their syntax node.
        self.analyzed: dict[int, Expression] = {}

    def analyze(self, node: Node) -> Expression:
        """Return the typed expression for a syntax node. Errors have CrateDB's messages."""
        spend(8)
        if self.analyzed and id(node) in self.analyzed:
            return self.analyzed[id(node)]
        return _HANDLERS[type(node)](self, node)

    def boolean(self, node: Node) -> Expression:
        """Analyze the node and implicitly cast the result to boolean."""
        return self.truth(self.analyze(node), node)

    def truth(self, operand: Expression, node: Node) -> Expression:
        """Cast an analyzed operand of ``node`` to boolean. Raise FunctionUnknown if its type does not allow that."""
        if operand.type == BOOLEAN:
            return operand
        if operand.type != ANY_JSON and not registry.can_cast(operand.type, BOOLEAN, explicit=False):
            shown = self.shown(node)
            raise FunctionUnknown(f"Invalid arguments in: {shown} with ({operand.type.name}). Valid types: (boolean)")
        return cast_to(self.context, operand, BOOLEAN)

    def compared(self, operator: str, left: Expression, right: Expression, node: Node) -> Expression:
        """Build a comparison with :func:`compare`. Modules that this one imports use this to avoid an import cycle."""
        return compare(self, operator, left, right, node)

    def condition(self, node: Node) -> Expression:
        """Analyze a WHERE, HAVING or ON condition. Raise SQLParseError unless it is boolean or untyped."""
        condition = self.analyze(node)
        if condition.type.kind not in ("boolean", "undefined"):
            raise SQLParseError(f"Expected query value to be of type `Boolean`, but got: {self.shown(node)}")
        return cast_to(self.context, condition, BOOLEAN)

    def call(self, name: str, arguments: list[Expression], node: Node) -> Expression:
        """Resolve the overload of a scalar function, and return a call with the arguments cast to its signature."""
        types = [argument.type for argument in arguments]
        name = registry.overload(name, types)
        try:
            chosen, arguments = resolved(partial(registry.resolve, name), arguments)
        except FunctionUnknown as error:
            loose = _with_open_strings(name, arguments)
            if loose == types:
                raise self.unknown_function(error, types, node) from None
            try:
                chosen = registry.resolve(name, loose)
            except FunctionUnknown:
                raise self.unknown_function(error, types, node) from None
        if chosen.function in _SEES_BLANKS:
            arguments = [Call("_with_blanks", (e,), TEXT) if e.type.kind == "character" else e for e in arguments]
        cast = tuple(
            argument if argument.type == wanted else cast_to(self.context, argument, wanted)
            for argument, wanted in zip(arguments, chosen.argument_types, strict=True)
        )
        if chosen.function in registry.CATALOG_READERS:
            self.context.reads_catalog = True
        return Call(chosen.function, cast, chosen.result_type)

    def unknown_function(self, error: FunctionUnknown, types: list[DataType], node: Node) -> FunctionUnknown:
        """Return a FunctionUnknown error that quotes the call as written.

        Printing is expensive, so it is done only here.
        """
        shown = self.shown(node)
        if error.message.startswith("Unknown"):
            return FunctionUnknown(f"Unknown function: {shown}")
        valid = error.message.rpartition(" Valid types: ")[2]
        given = f" with ({', '.join(kind.name for kind in types)})" if types else ""
        return FunctionUnknown(f"Invalid arguments in: {shown}{given}. Valid types: {valid}")

    def shown(self, node: Node) -> str:
        """Format the expression for an error message, with qualified column names."""
        return printed(node, self.scope.qualified)


def _with_open_strings(name: str, arguments: list[Expression]) -> list[DataType]:
    """Return the argument types, with string literals untyped in calls that take an array or a JSON path.

    This follows PostgreSQL, and allows for example ``coalesce(names, '{}')``.
    """
    if not name.startswith(("op_#>", "op_#-", "op_?", "jsonb_")) and not any(e.type.kind == "array" for e in arguments):
        return [argument.type for argument in arguments]
    return [UNDEFINED if isinstance(a, Literal) and a.type == TEXT else a.type for a in arguments]


# --- operators -------------------------------------------------------------------------------------------------------

#: Operators whose right side is a key or a path. A parameter there does not take the type of the left side.
_JSON_OPERATORS: Final = frozenset({"->", "->>", "#>", "#>>", "#-", "?", "?|", "?&"})
_ORDERINGS: Final = frozenset({"<", "<=", ">", ">="})
_COMPARISONS: Final = _ORDERINGS | {"=", "<>"}


def _unary(a: ExpressionAnalyzer, node: tree.Unary) -> Expression:
    if node.operator == "not":
        return Call("op_not", (a.truth(a.analyze(node.operand), node),), BOOLEAN)
    if isinstance(node.operand, tree.NumberWord):
        literal = number_literal(node.operand.text)
        value = f"-{literal.value}" if isinstance(literal.value, str) else -literal.value
        return Literal(value, literal.type, literal.written and f"-{literal.written}")
    operand = a.analyze(node.operand)
    if isinstance(operand, Literal) and operand.type == TEXT:
        raise UnsupportedFeature(f"Cannot negate {printed(node.operand)}. You may need to add explicit type casts")
    if isinstance(operand, Literal) and operand.type == INTERVAL:
        return Literal([-part for part in operand.value], INTERVAL)
    if operand.type.kind == "byte":
        operand = cast_to(a.context, operand, INTEGER)
    return a.call("op_negate", [operand], node)


def _binary(a: ExpressionAnalyzer, node: tree.Binary) -> Expression:
    operator = node.operator
    if isinstance(node.left, tree.RowNode) and isinstance(node.right, tree.RowNode) and operator in _COMPARISONS:
        test = row_comparison(operator, node.left, node.right)
        return analyze_row_test(a, test, (node.left, node.right), uses=2) if operator in _ORDERINGS else a.analyze(test)
    left, right = a.analyze(node.left), a.analyze(node.right)
    if operator == "+" and right.type == TIME:
        left, right = right, left
    if operator in _JSON_OPERATORS or (operator == "-" and left.type == JSONB):
        return a.call(f"op_{operator}", [left, right], node)
    if {left.type.kind, right.type.kind} == {"range", "text"} and operator != "||":
        left, right = comparable(a.context, left, right)
    if operator in _COMPARISONS:
        return compare(a, operator, left, right, node)
    if left.type.kind == "undefined" or right.type.kind == "undefined":
        left, right = _typed_operands(a, operator, left, right)
        if operator == "||":
            left, right = appendable(left, right), appendable(right, left)
    return a.call(f"op_{operator}", [left, right], node)


def _typed_operands(
    a: ExpressionAnalyzer, operator: str, left: Expression, right: Expression
) -> tuple[Expression, Expression]:
    """Return both operands, giving an untyped parameter the type of the other side (except in ``array || element``)."""
    if not isinstance(left if left.type.kind == "undefined" else right, Parameter):
        return left, right
    if operator == "||":
        if left.type == right.type:
            return cast_to(a.context, left, TEXT), cast_to(a.context, right, TEXT)
        return left, right
    if left.type == right.type:
        return left, right
    if left.type.kind == "undefined" and right.type.kind not in ("interval", "date"):
        return cast_to(a.context, left, right.type), right
    if right.type.kind == "undefined" and left.type.kind not in ("interval", "date") and not left.type.is_timestamp:
        return left, cast_to(a.context, right, left.type)
    return left, right


def compare(a: ExpressionAnalyzer, operator: str, left: Expression, right: Expression, node: Node) -> Expression:
    """Build a comparison, casting both sides to a common type."""
    if left.type != right.type:
        if operator in _ORDERINGS and (left.type == TEXT) != (right.type == TEXT):
            _refuse_unordered(a, operator, left, right, node)
        left, right = comparable(a.context, *align_with_time(a.context, left, right))
    return a.call(f"op_{operator}", [left, right], node)


def _refuse_unordered(a: ExpressionAnalyzer, operator: str, left: Expression, right: Expression, node: Node) -> None:
    """Raise FunctionUnknown if a string is ordered against a type without an order, such as an object or a point.

    This check precedes the cast, so the error is the same whether or not the string is a valid value of that type.
    """
    types = [left.type, right.type]
    if ANY_JSON in types or JSONB in types:
        return
    try:
        registry.resolve(f"op_{operator}", [common(types)] * 2)
    except FunctionUnknown as error:
        raise a.unknown_function(error, types, node) from None


def _logic(a: ExpressionAnalyzer, node: tree.Logic) -> Expression:
    return balanced(f"op_{node.operator}", [a.boolean(operand) for operand in node.operands])


def negated(expression: Expression, is_negated: bool) -> Expression:
    """Return ``NOT expression`` if ``is_negated`` is true, and otherwise the expression itself."""
    return Call("op_not", (expression,), BOOLEAN) if is_negated else expression


def _is_null(a: ExpressionAnalyzer, node: tree.IsNull) -> Expression:
    """Analyze IS [NOT] NULL. A row is NULL if all of its attributes are, and NOT NULL if none is."""
    operand = settled(a.analyze(node.operand))
    count = len(operand.type.attributes) if operand.type.kind == "composite" else 0

    def build(shared: Sequence[Expression]) -> Expression:
        parts = [attribute(shared[0], place) for place in range(count)] or shared
        return balanced("op_and", [negated(Call("op_isnull", (part,), BOOLEAN), node.is_negated) for part in parts])

    return share_operands([operand], build, uses=count)


def _is_truth(a: ExpressionAnalyzer, node: tree.IsTruth) -> Expression:
    operand = a.boolean(node.operand)
    function = {True: "op_is_true", False: "op_is_false", None: "op_isnull"}[node.value]
    return negated(Call(function, (operand,), BOOLEAN), node.is_negated)


def _is_distinct(a: ExpressionAnalyzer, node: tree.IsDistinct) -> Expression:
    left, right = comparable(a.context, *align_with_time(a.context, a.analyze(node.left), a.analyze(node.right)))
    return negated(a.call("op_is_distinct_from", [left, right], node), node.is_negated)


def _between(a: ExpressionAnalyzer, node: tree.Between) -> Expression:
    operand, low, high = a.analyze(node.operand), a.analyze(node.low), a.analyze(node.high)

    def within(value: Expression, lower: Expression, upper: Expression) -> Expression:
        return Call("op_and", (compare(a, ">=", value, lower, node), compare(a, "<=", value, upper, node)), BOOLEAN)

    def within_either(shared: Sequence[Expression]) -> Expression:
        value, one, other = shared
        return Call("op_or", (within(value, one, other), within(value, other, one)), BOOLEAN)

    if node.is_symmetric:
        inside = share_operands([operand, low, high], within_either, uses=4)
    else:
        inside = share_operands([operand], lambda shared: within(shared[0], low, high), uses=2)
    return negated(inside, node.is_negated)


def _in_items(a: ExpressionAnalyzer, node: tree.InItems) -> Expression:
    if isinstance(node.operand, tree.RowNode):
        test = row_alternatives(node.operand, node.items)
        return negated(analyze_row_test(a, test, (node.operand,), uses=len(node.items)), node.is_negated)
    return negated(listed(a, node), node.is_negated)


def _like(a: ExpressionAnalyzer, node: tree.Like) -> Expression:
    arguments = [a.analyze(node.operand), a.analyze(node.pattern)]
    if node.escape is not None:
        arguments.append(a.analyze(node.escape))
    name = "op_ilike" if node.is_insensitive else "op_like"
    arguments = [cast_to(a.context, e, TEXT) if e.type.kind == "undefined" else e for e in arguments]
    return negated(a.call(name, arguments, node), node.is_negated)


def _is_given(expression: Expression) -> bool:
    """Return True if the expression is a literal or a parameter, possibly inside casts."""
    while isinstance(expression, Cast):
        expression = expression.argument
    return isinstance(expression, Literal | Parameter)


def _quantified(a: ExpressionAnalyzer, node: tree.Quantified) -> Expression:
    """Analyze ``left OP ANY (…)`` or ``left OP ALL (…)`` over an array or a subquery."""
    from cratepy.sql.analyze.subqueries import quantified_subquery  # avoids an import cycle

    if isinstance(node.right, tree.Query):
        return quantified_subquery(a, node, node.right)
    left, right = a.analyze(node.left), a.analyze(node.right)
    if left.type.kind == "character" and node.operator in _COMPARISONS and isinstance(right, Literal | Parameter):
        if right.type.kind == "undefined":
            right = cast_to(a.context, right, array_of(TEXT))
        if right.type.element == TEXT:
            right = filled_up(a.context, right, left.type)
    if right.type.kind != "array" and right.type.kind in ("undefined", "text"):
        right = cast_to(a.context, right, array_of(left.type if left.type.kind != "undefined" else TEXT))
    if left.type.kind == "undefined" and right.type.element is not None:
        left = cast_to(a.context, left, right.type.element)
    left, right = _aligned(a, *align_with_time(a.context, left, right))
    operator = node.operator.replace(" ", "_")
    if node.quantifier == "any" and operator.endswith("like") and _is_given(left):
        operator += "_either"
    return a.call(f"op_{node.quantifier}_{operator}", [left, right], node)


def _aligned(a: ExpressionAnalyzer, left: Expression, right: Expression) -> tuple[Expression, Expression]:
    """Cast a literal integer array to the type of the integer operand if it fits, so that a column needs no cast."""
    element = right.type.element
    if element is None or element == left.type or not isinstance(right, Literal) or isinstance(left, Literal):
        return left, right
    if left.type.is_integer and element.is_integer and left.type != element:
        try:
            return left, cast_to(a.context, right, array_of(left.type))
        except SQLParseError:
            return left, right
    return left, right


# --- expressions that other modules analyze ---------------------------------------------------------------------------


def _function(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    from cratepy.sql.analyze.calls import analyze_call  # avoids an import cycle
    from cratepy.sql.analyze.matching import knn_match

    return knn_match(a, node) if node.name == ("knn_match",) else analyze_call(a, node)


def _subquery(a: ExpressionAnalyzer, node: Any) -> Expression:
    from cratepy.sql.analyze.subqueries import analyze_subquery  # avoids an import cycle

    return analyze_subquery(a, node)


def _match(a: ExpressionAnalyzer, node: tree.MatchNode) -> Expression:
    from cratepy.sql.analyze.matching import match_node  # avoids an import cycle

    return match_node(a, node)


_HANDLERS: Final[dict[type, Callable[[ExpressionAnalyzer, Any], Expression]]] = {
    tree.NullWord: null_node,
    tree.BooleanWord: boolean_node,
    tree.NumberWord: number_node,
    tree.StringWord: string_node,
    tree.BitsWord: bits_node,
    tree.IntervalWord: interval_node,
    tree.ParameterWord: parameter_node,
    tree.DefaultWord: default_node,
    tree.Name: name_node,
    tree.Star: star_node,
    tree.Unary: _unary,
    tree.Binary: _binary,
    tree.Logic: _logic,
    tree.IsNull: _is_null,
    tree.IsTruth: _is_truth,
    tree.IsDistinct: _is_distinct,
    tree.Between: _between,
    tree.InItems: _in_items,
    tree.InSubquery: _subquery,
    tree.Like: _like,
    tree.Quantified: _quantified,
    tree.Function: _function,
    tree.CastNode: cast_node,
    tree.CaseNode: case_node,
    tree.Subscript: subscript_node,
    tree.Slice: slice_node,
    tree.FieldOf: field_node,
    tree.ArrayNode: array_node,
    tree.ObjectNode: object_node,
    tree.RowNode: row_node,
    tree.ScalarSubquery: _subquery,
    tree.ArraySubquery: _subquery,
    tree.ExistsNode: _subquery,
    tree.MatchNode: _match,
}
