"""Turns a syntax node into a typed expression, resolving its names in a scope.

Every name becomes a column, every operator and call becomes one overload from ``functions``, and every implicit cast is
made explicit. The analyzer collects the operators that an expression depends on: subqueries become Apply operators
below the operator that uses them, and set-returning calls become a ProjectSet. Aggregates and window functions stay in
the expression until the SELECT extracts them. Calls are in ``calls``, and subqueries in ``query.subqueries``.

For example, ``n > '1'`` with an integer column becomes a call of ``op_>`` on that column and the integer 1. Start at
``ExpressionAnalyzer.analyze``, which picks a function from ``_HANDLERS`` and passes itself as ``a``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from cratepy.errors import ColumnUnknown, Fault, FunctionUnknown, SQLParseError, UnsupportedFeature
from cratepy.functions import registry
from cratepy.model.plan.expressions import Call, Expression, InList, Literal, Parameter, strip_casts
from cratepy.model.plan.relations import Item, Relation
from cratepy.plan_analysis.time_bounds import round_time_bound
from cratepy.resources.work_budget import spend_steps
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.at_signs import analyze_with_at_sign
from cratepy.sql.analyze.expression.casts import analyze_cast
from cratepy.sql.analyze.expression.catalog_names import add_cut_names
from cratepy.sql.analyze.expression.coercion import (
    cast_to,
    coerce_concat_operand,
    default_to_any_json,
    find_common_type,
    resolve_overload,
)
from cratepy.sql.analyze.expression.compound import (
    analyze_array,
    analyze_case,
    analyze_in_list,
    analyze_object,
    analyze_row,
    build_balanced_tree,
)
from cratepy.sql.analyze.expression.kept_objects import align_compared_objects
from cratepy.sql.analyze.expression.key_numbers import build_with_key_numbers, keep_key_fractions, orders_or_adds_keys
from cratepy.sql.analyze.expression.key_types import build_untyped_object, merge_objects, write_objects_as_json
from cratepy.sql.analyze.expression.literals import (
    analyze_bit_string,
    analyze_boolean,
    analyze_column_name,
    analyze_interval,
    analyze_null,
    analyze_number,
    analyze_parameter,
    analyze_star,
    analyze_string,
    reject_default,
)
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.analyze.expression.operand_types import (
    as_comparable,
    cast_shared_arguments,
    cast_to_compared_array,
    coerce_for_comparison,
    fit_operands,
)
from cratepy.sql.analyze.expression.ordered_types import can_order
from cratepy.sql.analyze.expression.padded_strings import follows_postgres_padding, is_padded, keep_padding, pad
from cratepy.sql.analyze.expression.periods import analyze_overlaps
from cratepy.sql.analyze.expression.plain_indexes import list_indexed_columns
from cratepy.sql.analyze.expression.postgres_calls import build_postgres_call, numerics_to_doubles
from cratepy.sql.analyze.expression.real_comparisons import narrow_beside_reals
from cratepy.sql.analyze.expression.row_comparisons import (
    analyze_row_test,
    as_rows,
    expand_row_between,
    expand_row_comparison,
    expand_row_in_list,
)
from cratepy.sql.analyze.expression.shape_calls import (
    SHAPE_FUNCTIONS,
    build_shape_equality,
    expand_shape_list,
    prepare_shape,
    warn_of_shapes,
)
from cratepy.sql.analyze.expression.shared_operands import share_operands
from cratepy.sql.analyze.expression.subscripts import (
    analyze_field_access,
    analyze_slice,
    analyze_subscript,
    build_attribute_access,
)
from cratepy.sql.analyze.expression.text_search import analyze_text_operator, regroup_queries
from cratepy.sql.analyze.expression.time_calls import as_moments, build_time_call
from cratepy.sql.analyze.expression.time_comparisons import align_with_time
from cratepy.sql.analyze.expression.timestamp_precision import (
    follows_postgres,
    operand_type,
    widen_for_intervals,
    widen_for_operands,
)
from cratepy.sql.analyze.expression.whole_rows import expand_stars
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import tree
from cratepy.sql.parse.tree import Node
from cratepy.support.records import dataclass
from cratepy.types.data_types import (
    ANY_JSON,
    BOOLEAN,
    BPCHAR,
    GEO_SHAPE,
    INTEGER,
    INTERVAL,
    JSON_TEXT_KINDS,
    JSONB,
    NUMERIC,
    TEXT,
    TIME,
    TSQUERY,
    UNDEFINED,
    DataType,
    TypeKind,
    array_of,
    innermost,
)

#: Functions that treat the padding spaces of a ``character(n)`` as part of the string.
_KEEPS_PADDING: Final = frozenset({"op_like", "op_ilike", "op_~", "op_~*", "_postgres_match", "octet_length"})
#: Functions that write values of any type as text, without a cast.
_WRITE_ANY_TYPE: Final = frozenset({"format", "_postgres_format", "array_to_string"})
#: The beginnings of the names of functions and operators that read a string constant as a path, a document or an array.
_JSON_FUNCTIONS: Final = ("op_#>", "op_#-", "op_?", "jsonb_", "json_object", "array_fill", "setweight", "ts_")
#: The kind of a PendingApply that is no subquery. It makes its ``operand`` a column, to which a later subquery refers.
OUTER_VALUE: Final = "outer value"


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
    origin: int = 0


#: The functions that write their arguments into a string.
_JOINS_TEXTS: Final = frozenset({"op_||", "concat", "concat_ws", "_postgres_format"})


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
        clause: str,
        allows: frozenset[str] = frozenset(),
        windows: dict[str, tree.WindowDef] | None = None,
    ) -> None:
        self.context = context
        self.scope = scope
        self.clause = clause
        self.allows = allows
        self.windows = windows or {}
        self.applies: list[PendingApply] = []
        self.sets: list[Item] = []
        self.has_aggregate = False
        self.has_window = False
        #: The ids of the syntax nodes that only AND and OR separate from their WHERE or ON. NULL acts as false there.
        self.filter_operands: set[int] = set()
        #: Those of them that are below an OR, so that a row of the result need not satisfy them.
        self.filter_alternatives: set[int] = set()
        #: The values of the rows that are being compared, by the id of their syntax node.
        self.analyzed: dict[int, Expression] = {}
        #: The value of each subquery that returns a row, by the id of its syntax node.
        self.subquery_rows: dict[int, Expression] = {}

    def analyze(self, node: Node) -> Expression:
        """Return the typed expression for a syntax node. Errors have CrateDB's messages."""
        spend_steps(8)
        if self.analyzed and id(node) in self.analyzed:
            return self.analyzed[id(node)]
        return _HANDLERS[type(node)](self, node)

    def analyze_as_boolean(self, node: Node) -> Expression:
        """Analyze the node and implicitly cast the result to boolean."""
        return self.cast_to_boolean(self.analyze(node), node)

    def cast_to_boolean(self, operand: Expression, node: Node) -> Expression:
        """Cast an analyzed operand of ``node`` to boolean. Raise FunctionUnknown if its type does not allow that."""
        if operand.type == BOOLEAN:
            return operand
        if operand.type != ANY_JSON and not registry.can_cast(operand.type, BOOLEAN, explicit=False):
            shown = self.format_node(node)
            raise FunctionUnknown(f"Invalid arguments in: {shown} with ({operand.type.name}). Valid types: (boolean)")
        return cast_to(self.context, operand, BOOLEAN)

    def build_comparison(self, operator: str, left: Expression, right: Expression, node: Node) -> Expression:
        """Build a comparison with :func:`compare`. Modules that this one imports use this to avoid an import cycle."""
        return compare(self, operator, left, right, node)

    def analyze_condition(self, node: Node) -> Expression:
        """Analyze a WHERE, HAVING or ON condition. Raise SQLParseError unless it is boolean or untyped."""
        if self.clause in ("WHERE", "ON"):
            self.filter_operands, self.filter_alternatives = {id(node)}, set()
        condition = self.analyze(node)
        if condition.type.kind not in (TypeKind.BOOLEAN, TypeKind.UNDEFINED):
            message = f"Expected query value to be of type `Boolean`, but got: {self.format_node(node)}"
            raise SQLParseError(message, fault=Fault.NO_CONDITION)
        return cast_to(self.context, condition, BOOLEAN)

    def call(self, name: str, arguments: list[Expression], node: Node) -> Expression:
        """Return the call of a scalar function or operator. ``node`` is its syntax, for error messages."""
        build = build_postgres_call if self.context.is_postgres else build_time_call
        if (
            self.context.catalog.has_postgres_spelling
            and name in _JOINS_TEXTS
            and all(e.type.element is None for e in arguments)
        ):
            arguments = [self.name_relation(argument, node) for argument in arguments]
        bound = partial(build, self.context, partial(self._bind, node))
        return build_with_key_numbers(self.context, bound, name, arguments)

    def name_relation(self, value: Expression, node: Node) -> Expression:
        """Return a ``regclass`` as the name of its relation, and any other value as it is.

        The expressions of a table are computed without the catalog, so they keep the oid.
        """
        if value.type.kind != TypeKind.REGCLASS or self.context.catalog.is_in_stored_expression:
            return value
        return self._bind(node, "_regclass_text", [value])

    def _bind(self, node: Node, name: str, arguments: list[Expression]) -> Call:
        """Resolve the overload of a scalar function, and return a call with the arguments cast to its signature."""
        arguments = widen_for_intervals(self.context, name, arguments)
        types = [argument.type for argument in arguments]
        name = registry.overload(name, types)
        try:
            chosen, arguments = resolve_overload(
                partial(registry.resolve, name), arguments, takes_json=name.startswith(_JSON_FUNCTIONS)
            )
        except FunctionUnknown as error:
            raise self.unknown_function(error, types, node) from None
        # Each of these rules may give some arguments another type, and the overload is then chosen again.
        if self.context.has_local_times and (moments := as_moments(self.context, arguments, chosen.argument_types)):
            return self._bind(node, name, moments)
        if self.context.is_postgres and (
            doubles := numerics_to_doubles(self.context, arguments, chosen.argument_types)
        ):
            return self._bind(node, name, doubles)
        if finer := self.read_all_digits(arguments, chosen.argument_types):
            return self._bind(node, name, finer)
        if with_fractions := keep_key_fractions(self.context, chosen, arguments):
            return self._bind(node, name, with_fractions)
        if fitted := cast_shared_arguments(self.context, chosen, arguments):
            chosen, arguments = registry.resolve(name, [argument.type for argument in fitted]), fitted
        self.context.require(chosen, lambda: self.format_node(node))
        if chosen.function in _KEEPS_PADDING:
            text, *patterns = arguments
            trims_patterns = any(map(is_padded, patterns)) and follows_postgres_padding(self.context)
            arguments = [keep_padding(text), *(patterns if trims_patterns else map(keep_padding, patterns))]
        cast = tuple(
            argument if argument.type == wanted else cast_to(self.context, argument, wanted)
            for argument, wanted in zip(arguments, chosen.argument_types, strict=True)
        )
        if chosen.function in registry.CATALOG_READERS:
            self.context.reads_catalog = True
        if chosen.function in ("op_||", "concat") and chosen.result_type.kind == TypeKind.OBJECT:
            return merge_objects(self.context, Call(chosen.function, cast, chosen.result_type), arguments)
        if chosen.function in SHAPE_FUNCTIONS:
            cast = tuple(prepare_shape(self.context, argument) for argument in cast)
        if chosen.function == "_map":
            return build_untyped_object(self.context, cast)
        if chosen.result_type.kind in JSON_TEXT_KINDS or chosen.function in _WRITE_ANY_TYPE:
            cast = tuple(write_objects_as_json(self.context, argument) for argument in cast)
        return Call(chosen.function, cast, chosen.result_type)

    def read_all_digits(self, arguments: list[Expression], wanted: Sequence[DataType]) -> list[Expression] | None:
        """Return the arguments with microseconds in the strings that would lose them, or None if there is none."""
        takes_times = self.context.is_postgres and any(innermost(kind).is_timestamp for kind in wanted)
        if not takes_times or not follows_postgres(self.context):
            return None
        exact = [
            widen_for_operands(self.context, kind, (argument,))
            for argument, kind in zip(arguments, wanted, strict=True)
        ]
        if exact == list(wanted):
            return None
        return [
            argument if finer == kind else cast_to(self.context, argument, finer)
            for argument, kind, finer in zip(arguments, wanted, exact, strict=True)
        ]

    def unknown_function(self, error: FunctionUnknown, types: list[DataType], node: Node) -> FunctionUnknown:
        """Return a FunctionUnknown error that quotes the call as written.

        Printing is expensive, so it is done only here.
        """
        shown = self.format_node(node)
        if error.valid_types is None:
            return FunctionUnknown(f"Unknown function: {shown}")
        given = f" with ({', '.join(kind.name for kind in types)})" if types else ""
        return FunctionUnknown(f"Invalid arguments in: {shown}{given}. Valid types: {error.valid_types}")

    def format_node(self, node: Node) -> str:
        """Format the expression for an error message, with qualified column names."""
        return format_syntax_node(node, self.scope.qualify_name)


# --- operators -------------------------------------------------------------------------------------------------------

#: Operators whose right side is a key or a path. A parameter there does not take the type of the left side.
_JSON_OPERATORS: Final = frozenset({"->", "->>", "#>", "#>>", "#-", "?", "?|", "?&"})
_ORDERINGS: Final = frozenset({"<", "<=", ">", ">="})
_COMPARISONS: Final = _ORDERINGS | {"=", "<>"}
_SHIFTS: Final = {"<<": "_shift_left", ">>": "_shift_right"}


def _analyze_unary(a: ExpressionAnalyzer, node: tree.Unary) -> Expression:
    """Analyze NOT or unary minus, folding the sign into number and interval literals."""
    if node.operator == "not":
        return Call("op_not", (a.cast_to_boolean(a.analyze(node.operand), node),), BOOLEAN)
    if node.operator == "~":
        return _call_on_bits(a, "_invert_bits", [a.analyze(node.operand)], node)
    if isinstance(node.operand, tree.NumberLiteral):
        return analyze_number(a, node.operand, is_negative=True)
    operand = a.analyze(node.operand)
    if isinstance(operand, Literal) and operand.type == TEXT:
        raise UnsupportedFeature(
            f"Cannot negate {format_syntax_node(node.operand)}. You may need to add explicit type casts"
        )
    if isinstance(operand, Literal) and operand.type == INTERVAL and operand.value is not None:
        return Literal([-part for part in operand.value], INTERVAL)
    if operand.type.kind == TypeKind.BYTE:
        operand = cast_to(a.context, operand, INTEGER)
    return a.call("op_negate", [operand], node)


def _analyze_binary(a: ExpressionAnalyzer, node: tree.Binary) -> Expression:
    operator = node.operator
    if operator == "overlaps":
        return analyze_overlaps(a, node)
    if operator in _COMPARISONS and (rows := as_rows(*_expand_sides(a, node))) is not None:
        test = expand_row_comparison(a.context, operator, *rows)
        return analyze_row_test(a, test, rows, uses=2) if operator in _ORDERINGS else a.analyze(test)
    try:
        left = a.analyze(node.left)
    except ColumnUnknown:
        if (on_index := _match_plain_index(a, node)) is None:
            raise
        return on_index
    if operator == "#" and left.type == JSONB and isinstance(node.right, tree.Unary) and node.right.operator == "-":
        a.context.require("The operator #- with a computed path")
        return a.call("op_#-", [left, a.analyze(node.right.operand)], node)  # The grammar has read ``# -path``.
    if node.bare_operators and left.type == TSQUERY:
        return regroup_queries(a, node, left)
    right = a.analyze(node.right)
    if operator in ("%", "&&") and (on_texts := analyze_text_operator(a, node, left, right)) is not None:
        return on_texts
    if operator in _SHIFTS and _is_shift(left, right):
        a.context.require("A shift of bits")
        left = cast_to(a.context, left, INTEGER) if left.type == UNDEFINED else left
        return _call_on_bits(a, _SHIFTS[operator], [left, cast_to(a.context, right, INTEGER)], node)
    if operator == "+" and right.type == TIME:
        left, right = right, left
    if operator in _JSON_OPERATORS or (operator == "-" and left.type == JSONB):
        return a.call(f"op_{operator}", [left, right], node)
    if {left.type.kind, right.type.kind} == {TypeKind.RANGE, TypeKind.TEXT} and operator != "||":
        left, right = coerce_for_comparison(a.context, left, right)
    if operator in _COMPARISONS:
        return compare(a, operator, left, right, node)
    if operator in ("@>", "<@", "&&"):
        left, right = narrow_beside_reals(a.context, left, right)
    if left.type.kind == TypeKind.UNDEFINED or right.type.kind == TypeKind.UNDEFINED:
        left, right = _infer_operand_types(a, operator, left, right)
        if operator == "||":
            left, right = coerce_concat_operand(left, right), coerce_concat_operand(right, left)
    return a.call(f"op_{operator}", [left, right], node)


def _match_plain_index(a: ExpressionAnalyzer, node: tree.Binary) -> Expression | None:
    """Return the condition for ``index ~ pattern``, or None if the node is something else."""
    # A definition that stores results has to show which columns it reads.
    if node.operator not in ("~", "~*") or a.context.semantics.stored >= Stored.TABLE_EXPRESSION:
        return None
    if not isinstance(node.left, tree.Name) or not (columns := list_indexed_columns(a.scope, node.left)):
        return None
    a.context.require_in_definition("A regular expression on a named index")
    # An index has no entry for NULL, so such a column does not count unless all are NULL.
    return a.call("greatest", [a.analyze(replace(node, left=column)) for column in columns], node)


def _expand_sides(a: ExpressionAnalyzer, node: tree.Binary | tree.IsDistinct) -> tuple[Node, Node]:
    """Return both operands of a comparison, with ``ROW(t.*)`` spelled out."""
    left, right = node.left, node.right
    return (
        expand_stars(a.context, left, a.scope) if isinstance(left, tree.RowNode) else left,
        expand_stars(a.context, right, a.scope) if isinstance(right, tree.RowNode) else right,
    )


def _call_on_bits(a: ExpressionAnalyzer, name: str, arguments: list[Expression], node: Node) -> Expression:
    """Return a shift or an inversion. That of a bit string has the string's length."""
    kind = arguments[0].type
    return Call(name, tuple(arguments), kind) if kind.kind == TypeKind.BIT else a.call(name, arguments, node)


def _is_shift(left: Expression, right: Expression) -> bool:
    """Return True if ``<<`` or ``>>`` shifts bits, and does not compare ranges or an address with a network."""
    if left.type == UNDEFINED:
        return right.type.is_integer
    is_digits = isinstance(right, Literal) and str(right.value).isdigit()
    is_count = right.type.is_integer or right.type == UNDEFINED or is_digits
    return is_count and (left.type.is_integer or left.type.kind == TypeKind.BIT)


def _infer_operand_types(
    a: ExpressionAnalyzer, operator: str, left: Expression, right: Expression
) -> tuple[Expression, Expression]:
    """Return both operands of a binary operator, giving an untyped parameter the type of the other side.

    It stays untyped next to an interval or a date, to the right of a timestamp, and if both sides are untyped. For
    ``||`` the only change is that two untyped operands become text.
    """
    if not isinstance(left if left.type.kind == TypeKind.UNDEFINED else right, Parameter):
        return left, right
    if operator == "||":
        if left.type == right.type:
            return cast_to(a.context, left, TEXT), cast_to(a.context, right, TEXT)
        return left, right
    if left.type == right.type:
        return left, right
    if TypeKind.NUMERIC in (left.type.kind, right.type.kind):  # The other side's precision would round the parameter.
        if left.type.kind == TypeKind.UNDEFINED:
            return cast_to(a.context, left, NUMERIC), right
        return left, cast_to(a.context, right, NUMERIC)
    if left.type.kind == TypeKind.UNDEFINED and right.type.kind not in (TypeKind.INTERVAL, TypeKind.DATE):
        return cast_to(a.context, left, operand_type(a.context, right.type)), right
    if (
        right.type.kind == TypeKind.UNDEFINED
        and left.type.kind not in (TypeKind.INTERVAL, TypeKind.DATE)
        and not left.type.is_timestamp
    ):
        return left, cast_to(a.context, right, left.type)
    return left, right


def compare(a: ExpressionAnalyzer, operator: str, left: Expression, right: Expression, node: Node) -> Expression:
    """Build a comparison, casting both sides to a common type."""
    for name, other in ((left, right), (right, left)) if operator in ("=", "<>") else ():
        if (names := add_cut_names(a.context, name, [other])) is not None:
            return negate_if(InList(name, tuple(names)), operator == "<>")
    left, right = as_comparable(left), as_comparable(right)
    if left.type != right.type or innermost(left.type) == BPCHAR:
        if operator in _ORDERINGS and (left.type == TEXT) != (right.type == TEXT):
            _refuse_unordered(a, operator, left, right, node)
        left, right = align_compared_objects(a.context, left, right)
        left, right = coerce_for_comparison(a.context, *align_with_time(a.context, left, right))
        if operator in _ORDERINGS and a.context.is_postgres:
            left, right = round_time_bound(operator, left, right)
    if operator in _ORDERINGS and left.type.kind == TypeKind.ARRAY and not can_order(a.context, left.type):
        raise FunctionUnknown(f"Invalid arguments in: {a.format_node(node)}: {left.type.name} has no order")
    if operator in ("=", "<>") and left.type == right.type == GEO_SHAPE:
        return negate_if(build_shape_equality(left, right), operator == "<>")
    return a.call(f"op_{operator}", [left, right], node)


def _refuse_unordered(a: ExpressionAnalyzer, operator: str, left: Expression, right: Expression, node: Node) -> None:
    """Raise FunctionUnknown if a string is ordered against a type without an order, such as an object or a point.

    This check precedes the cast, so the error is the same whether or not the string is a valid value of that type.
    """
    types = [left.type, right.type]
    if ANY_JSON in types or JSONB in types or any(kind.kind == TypeKind.ARRAY for kind in types):
        return
    try:
        common = [find_common_type(types)] * 2
        registry.resolve(registry.overload(f"op_{operator}", common), common)
    except FunctionUnknown as error:
        raise a.unknown_function(error, types, node) from None


def _analyze_and_or(a: ExpressionAnalyzer, node: tree.Logic) -> Expression:
    if id(node) in a.filter_operands:
        a.filter_operands.update(map(id, node.operands))
        if node.operator == "or" or id(node) in a.filter_alternatives:
            a.filter_alternatives.update(map(id, node.operands))
    return build_balanced_tree(f"op_{node.operator}", [a.analyze_as_boolean(operand) for operand in node.operands])


def negate_if(expression: Expression, is_negated: bool) -> Expression:
    """Return ``NOT expression`` if ``is_negated`` is true, and otherwise the expression itself."""
    return Call("op_not", (expression,), BOOLEAN) if is_negated else expression


def _analyze_is_null(a: ExpressionAnalyzer, node: tree.IsNull) -> Expression:
    """Analyze IS [NOT] NULL. A row is NULL if all of its attributes are, and NOT NULL if none is."""
    operand = default_to_any_json(a.analyze(node.operand))
    count = len(operand.type.attributes) if operand.type.kind == TypeKind.COMPOSITE else 0

    def build(shared: Sequence[Expression]) -> Expression:
        parts = [build_attribute_access(shared[0], place) for place in range(count)] or shared
        return build_balanced_tree(
            "op_and", [negate_if(Call("op_isnull", (part,), BOOLEAN), node.is_negated) for part in parts]
        )

    return share_operands([operand], build, uses=count)


def _analyze_boolean_test(a: ExpressionAnalyzer, node: tree.IsTruth) -> Expression:
    """Analyze ``IS [NOT] TRUE``, ``FALSE`` or ``UNKNOWN``."""
    operand = a.analyze_as_boolean(node.operand)
    function = {True: "op_is_true", False: "op_is_false", None: "op_isnull"}[node.value]
    return negate_if(Call(function, (operand,), BOOLEAN), node.is_negated)


def _analyze_is_distinct(a: ExpressionAnalyzer, node: tree.IsDistinct) -> Expression:
    """Analyze IS [NOT] DISTINCT FROM. Two written rows are compared value by value."""
    node = tree.IsDistinct(*_expand_sides(a, node), node.is_negated)
    if tree.ScalarSubquery in (type(node.left), type(node.right)) and (rows := as_rows(node.left, node.right)):
        pairs = zip(rows[0].items, rows[1].items, strict=True)
        differs = tree.Logic("or", tuple(tree.IsDistinct(*pair, False) for pair in pairs))
        return negate_if(a.analyze(differs), node.is_negated)
    if isinstance(node.left, tree.RowNode) and isinstance(node.right, tree.RowNode):
        if len(node.left.items) == len(node.right.items) > 0:
            pairs = zip(node.left.items, node.right.items, strict=True)
            tests = [a.analyze(replace(node, left=left_item, right=right_item)) for left_item, right_item in pairs]
            return build_balanced_tree("op_and" if node.is_negated else "op_or", tests)
    left, right = align_compared_objects(a.context, a.analyze(node.left), a.analyze(node.right))
    left, right = coerce_for_comparison(a.context, *align_with_time(a.context, left, right))
    warn_of_shapes(a.context, left, "IS DISTINCT FROM")
    return negate_if(a.call("op_is_distinct_from", [left, right], node), node.is_negated)


def _analyze_between(a: ExpressionAnalyzer, node: tree.Between) -> Expression:
    """Analyze BETWEEN into comparisons that evaluate the operand only once."""
    written = [
        expand_stars(a.context, side, a.scope) if isinstance(side, tree.RowNode) else side
        for side in (node.operand, node.low, node.high)
    ]
    if (
        test := expand_row_between(a.context, replace(node, operand=written[0], low=written[1], high=written[2]))
    ) is not None:
        rows = [side for side in written if isinstance(side, tree.RowNode)]
        return negate_if(analyze_row_test(a, test, rows, uses=8 if node.is_symmetric else 4), node.is_negated)
    operand, low, high = a.analyze(node.operand), a.analyze(node.low), a.analyze(node.high)

    def within(value: Expression, lower: Expression, upper: Expression) -> Expression:
        return Call("op_and", (compare(a, ">=", value, lower, node), compare(a, "<=", value, upper, node)), BOOLEAN)

    def within_either(shared: Sequence[Expression]) -> Expression:
        value, first, second = shared
        return Call("op_or", (within(value, first, second), within(value, second, first)), BOOLEAN)

    if node.is_symmetric:
        inside = share_operands([operand, low, high], within_either, uses=4)
    else:
        inside = share_operands([operand], lambda shared: within(shared[0], low, high), uses=2)
    return negate_if(inside, node.is_negated)


def _analyze_in_items(a: ExpressionAnalyzer, node: tree.InItems) -> Expression:
    """Analyze ``[NOT] IN (…)`` with a list of values, for a scalar or a row operand."""
    if isinstance(node.operand, tree.RowNode):
        test = expand_row_in_list(a.context, node.operand, node.items)
        return negate_if(analyze_row_test(a, test, (node.operand,), uses=len(node.items)), node.is_negated)
    return negate_if(expand_shape_list(a.context, analyze_in_list(a, node)), node.is_negated)


def _analyze_like(a: ExpressionAnalyzer, node: tree.Like) -> Expression:
    arguments = [a.analyze(node.operand), a.analyze(node.pattern)]
    if node.escape is not None:
        arguments.append(a.analyze(node.escape))
    name = "op_ilike" if node.is_insensitive else "op_like"
    arguments = [cast_to(a.context, e, TEXT) if e.type.kind == TypeKind.UNDEFINED else e for e in arguments]
    if node.is_similar:
        pattern = a.call("_postgres_pattern", [a.call("similar_to_escape", arguments[1:], node)], node)
        name, arguments = "_postgres_match", [arguments[0], pattern]
    return negate_if(a.call(name, arguments, node), node.is_negated)


def _is_earlier_pattern(context: Context, text: Expression) -> bool:
    """Return True if the left side of LIKE ANY is a pattern too, as a constant is in definitions of 0.4.0 or before."""
    constant = strip_casts(text)
    if not isinstance(constant, Literal) or set(str(constant.value)).isdisjoint("%_\\"):
        return False
    return not context.follows_revised_rule(kept_from=Stored.VIEW, revision=2)


def _analyze_quantified(a: ExpressionAnalyzer, node: tree.Quantified) -> Expression:
    """Analyze ``left OP ANY (…)`` or ``left OP ALL (…)`` over an array or a subquery."""
    from cratepy.sql.analyze.query.subqueries import analyze_quantified_subquery  # avoids an import cycle

    if isinstance(node.right, tree.Query):
        return analyze_quantified_subquery(a, node, node.right)
    left = a.analyze(node.left)
    if isinstance(node.right, tree.ArrayNode) and left.type.is_numeric:
        right = analyze_array(a, node.right, is_compared=True)
    else:
        left, right = align_compared_objects(a.context, left, a.analyze(node.right), is_quantified=True)
    function = f"op_{node.quantifier}_{node.operator.replace(' ', '_')}"
    if orders_or_adds_keys(a.context, function, [left, right]):
        return a.call(function, [left, right], node)
    if left.type.kind == TypeKind.CHARACTER:
        left, right = _align_padding(a.context, node, left, right)
    if right.type.kind in (TypeKind.UNDEFINED, TypeKind.TEXT):
        right = cast_to_compared_array(a.context, left, right)
    if left.type.kind == TypeKind.UNDEFINED and right.type.element is not None:
        left = cast_to(a.context, left, fit_operands(a.context, right.type.element, (left, right), is_comparison=True))
    left, right = align_with_time(a.context, *narrow_beside_reals(a.context, left, right))
    if node.quantifier == "any" and function.endswith("like") and _is_earlier_pattern(a.context, left):
        function += "_either"
    warn_of_shapes(a.context, left, node.quantifier.upper())
    return a.call(function, [left, right], node)


def _align_padding(
    context: Context, node: tree.Quantified, left: Expression, right: Expression
) -> tuple[Expression, Expression]:
    """Return a ``character`` and the array of its ANY or ALL with the trailing spaces that count."""
    if node.operator not in _COMPARISONS:
        return keep_padding(left) if is_padded(left) and follows_postgres_padding(context) else left, right
    if not isinstance(right, Literal | Parameter):
        return left, right
    if right.type.kind == TypeKind.UNDEFINED or (right.type == TEXT and follows_postgres_padding(context)):
        right = cast_to(context, right, array_of(TEXT))
    if right.type.element != TEXT or left.type == BPCHAR:
        return left, right
    if isinstance(node.right, tree.ArrayNode) and isinstance(right, Literal):
        # In PostgreSQL, ARRAY['a '] has texts, whereas '{"a "}' takes the type of the other side.
        if any(text and text.endswith(" ") for text in right.value) and follows_postgres_padding(context):
            return cast_to(context, left, TEXT), right
    return left, pad(context, right, left.type)


# --- expressions that other modules analyze ---------------------------------------------------------------------------


def _analyze_function(a: ExpressionAnalyzer, node: tree.Function) -> Expression:
    from cratepy.sql.analyze.expression.calls import analyze_call  # avoids an import cycle
    from cratepy.sql.analyze.expression.matching import analyze_knn_match

    return analyze_knn_match(a, node) if node.name == ("knn_match",) else analyze_call(a, node)


def _analyze_subquery(a: ExpressionAnalyzer, node: Any) -> Expression:
    from cratepy.sql.analyze.query.subqueries import analyze_subquery  # avoids an import cycle

    return analyze_subquery(a, node)


def _analyze_match(a: ExpressionAnalyzer, node: tree.MatchNode) -> Expression:
    from cratepy.sql.analyze.expression.matching import analyze_match  # avoids an import cycle

    return analyze_match(a, node)


_HANDLERS: Final[dict[type, Callable[[ExpressionAnalyzer, Any], Expression]]] = {
    tree.NullLiteral: analyze_null,
    tree.BooleanLiteral: analyze_boolean,
    tree.NumberLiteral: analyze_number,
    tree.StringLiteral: analyze_string,
    tree.BitStringLiteral: analyze_bit_string,
    tree.IntervalLiteral: analyze_interval,
    tree.ParameterNode: analyze_parameter,
    tree.DefaultKeyword: reject_default,
    tree.Name: analyze_column_name,
    tree.Star: analyze_star,
    tree.Unary: _analyze_unary,
    tree.Binary: partial(analyze_with_at_sign, _analyze_binary),
    tree.Logic: _analyze_and_or,
    tree.IsNull: _analyze_is_null,
    tree.IsTruth: _analyze_boolean_test,
    tree.IsDistinct: _analyze_is_distinct,
    tree.Between: _analyze_between,
    tree.InItems: _analyze_in_items,
    tree.InSubquery: _analyze_subquery,
    tree.Like: _analyze_like,
    tree.Quantified: partial(analyze_with_at_sign, _analyze_quantified),
    tree.Function: _analyze_function,
    tree.CastNode: analyze_cast,
    tree.CaseNode: analyze_case,
    tree.Subscript: analyze_subscript,
    tree.Slice: analyze_slice,
    tree.FieldOf: analyze_field_access,
    tree.ArrayNode: analyze_array,
    tree.ObjectNode: analyze_object,
    tree.RowNode: analyze_row,
    tree.ScalarSubquery: _analyze_subquery,
    tree.SubqueryColumn: _analyze_subquery,
    tree.ArraySubquery: _analyze_subquery,
    tree.ExistsNode: _analyze_subquery,
    tree.MatchNode: _analyze_match,
}
