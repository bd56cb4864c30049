"""Takes a condition apart into comparisons of single columns with constants. This is the one analysis of WHERE clauses.

The result is a tree of AND and OR whose leaves are *terms* of the form ``operand <operator> constants``::

    NOT (5 > a OR b <> 'x') AND (c IN (1, $1) OR c + d = 3)

    AllOf
      AllOf
        Term  a >= 5
        Term  b = 'x'
      AnyOf
        Term  c = 1, $1
        Term  c + d = 3         this one has no ``column``, so only a filter can test it

NOT is pushed into the leaves, the constant is on the right, and ``=``, IN and ``= ANY`` are one operator, so that a
reader of the tree treats all spellings alike. A constant is anything that has one value in a statement, such as a
parameter or ``now() - interval '1 hour'``. Nothing is evaluated here, so one tree serves all executions of a plan;
:mod:`cratepy.plan_analysis.bounds` computes its values. PostgreSQL's restriction clauses are the model.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Final

import msgspec

from cratepy import limits
from cratepy.functions.evaluate import PreparedExpression
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import (
    FALSE,
    MIRRORED_COMPARISONS,
    TRUE,
    Call,
    Cast,
    Column,
    Expression,
    InList,
    Literal,
    Parameter,
    conjuncts,
    operands,
)
from cratepy.model.plan.relations import ExternalScan, Scan
from cratepy.model.plan.walk import has_columns, subexpressions
from cratepy.plan_analysis.time_arithmetic import prepare_constant
from cratepy.plan_analysis.time_buckets import TimeBucket, as_time_bucket
from cratepy.plan_analysis.volatility import is_foldable_function, is_volatile
from cratepy.types.cast_rules import keeps_ticks
from cratepy.types.data_types import (
    BOOLEAN,
    DATETIME_KINDS,
    DOUBLE,
    FLOAT_KINDS,
    INTEGER_DIGITS,
    NUMERIC,
    TEXT,
    DataType,
    TypeKind,
    innermost,
)

#: For each inequality, the one that is true where it is false.
INEQUALITIES: Final = {"op_<": "op_>=", "op_<=": "op_>", "op_>": "op_<=", "op_>=": "op_<"}


class Term(msgspec.Struct, frozen=True, dict=True):
    """A condition without AND and OR, as ``operand <operator> values`` if it has that form."""

    #: An expression that is true for the same rows as the term.
    condition: Expression
    #: ``op_=`` (with any of the values), an inequality, ``op_like`` or ``op_ilike`` (the values are the pattern and
    #: its escape), ``op_~`` or ``_postgres_match``, or ``op_isnull``. It is empty for any other condition, whose
    #: operand is the condition without NOT.
    operator: str
    operand: Expression
    #: True if the operator has to give false, as in ``<>`` and NOT IN. An inequality is reversed instead.
    is_negated: bool
    values: tuple[Expression, ...] = ()
    #: True if the only value is an array, whose elements are compared.
    is_array: bool = False
    #: The column that the operand is, inside casts that keep its order or inside ``bucket``.
    column: Column | None = None
    bucket: TimeBucket | None = None
    #: True if the condition reads only parameters and literals, as ``$1 IS NULL`` does.
    is_constant: bool = False

    @cached_property
    def prepared_values(self) -> Sequence[PreparedExpression]:
        """The function that computes each of the values."""
        return list(map(prepare_constant, self.values))

    @property
    def plain_column(self) -> Column | None:
        """The column if its stored values can be compared with the term's values as they are, otherwise None."""
        return None if self.column is None else find_plain_column(self.operand)

    @property
    def is_equality(self) -> bool:
        """True for ``=``, IN and ``= ANY``."""
        return self.operator == "op_=" and not self.is_negated


class AllOf(msgspec.Struct, frozen=True):
    """Restrictions that are joined by AND. Without any, it is true."""

    parts: tuple[Restriction, ...]


class AnyOf(msgspec.Struct, frozen=True):
    """Restrictions that are joined by OR. Without any, it is false."""

    parts: tuple[Restriction, ...]


class _Comparison(msgspec.Struct, frozen=True):
    """The fields of a :class:`Term` that follow from the form of its condition alone."""

    operator: str
    operand: Expression
    values: tuple[Expression, ...]
    is_negated: bool
    is_array: bool = False


Restriction = Term | AllOf | AnyOf
#: Tells whether an expression counts as a constant.
IsConstant = Callable[[Expression], bool]


def restrictions_of(scan: Scan | ExternalScan) -> AllOf:
    """Return the analysis of a scan's filter, with one part for each of its conjuncts. The scan keeps the result."""
    return derive(scan, _analyze_filter)


def _analyze_filter(scan: Scan | ExternalScan) -> AllOf:
    return analyze_conjuncts(scan.filter)


def analyze_conjuncts(predicate: Expression | None) -> AllOf:
    """Analyze a predicate. The result has one part for each of its conjuncts, in their order."""
    return AllOf(tuple([analyze_condition(part) for part in conjuncts(predicate)]))


def _is_repeatable_constant(expression: Expression) -> bool:
    """Return True if the expression has one value in a statement, as ``now()`` has and ``random()`` has not."""
    return type(expression) in (Literal, Parameter) or not (has_columns(expression) or is_volatile(expression))


def analyze_condition(
    condition: Expression, is_constant: IsConstant = _is_repeatable_constant, *, is_negated: bool = False
) -> Restriction:
    """Return the restriction that holds exactly where the condition is true or, with ``is_negated``, false."""
    match condition:
        case Call("op_and" | "op_or" as function):
            parts = [
                analyze_condition(part, is_constant, is_negated=is_negated) for part in operands(condition, function)
            ]
            # NOT (a AND b) is NOT a OR NOT b, and NOT (a OR b) is NOT a AND NOT b.
            needs_all = function == ("op_or" if is_negated else "op_and")
            return AllOf(tuple(parts)) if needs_all else AnyOf(tuple(parts))
        case Call("op_not", (argument,)):
            return analyze_condition(argument, is_constant, is_negated=not is_negated)
        case Call("op_is_true" | "op_is_false" | "ignore3vl" as function, (argument,)) if not is_negated:
            # "(a > 5) IS FALSE" is a <= 5. Its negation is not a > 5, because it also holds where a is NULL.
            return analyze_condition(argument, is_constant, is_negated=function == "op_is_false")
        case Literal(value):
            # TRUE and NOT FALSE hold for all rows. NULL holds for none, and neither does NOT NULL.
            holds = value is (not is_negated)
            return AllOf(()) if holds else AnyOf(())
    return _build_term(condition, is_constant, is_negated=is_negated)


def required_parts(restriction: Restriction) -> list[Term | AnyOf]:
    """Return the restrictions that all have to hold, by flattening AND."""
    if isinstance(restriction, AllOf):
        return [required for part in restriction.parts for required in required_parts(part)]
    return [restriction]


def find_plain_column(expression: Expression) -> Column | None:
    """Return the column that has the same SQL values as the expression, which may cast it, or None."""
    column = _find_column(expression)
    return column if column is not None and _are_alike(column.type, expression.type) else None


def _build_term(written: Expression, is_constant: IsConstant, *, is_negated: bool) -> Term:
    """Bring a condition without AND, OR and NOT, or its negation, into the form of a term."""
    condition = Call("op_not", (written,), BOOLEAN) if is_negated else written
    if all(map(_is_known_in_advance, subexpressions(written))):
        # "$1 IS NULL" holds for all rows or for none.
        return Term(condition, "", written, is_negated, is_constant=True)
    comparison = _as_comparison(written, is_constant, is_negated=is_negated)
    if comparison is None or not all(map(is_constant, comparison.values)):
        # "starts_with(a, 'x')" has no known operator, and "a < b" has no constant.
        return Term(condition, "", written, is_negated)
    return _describe_comparison(condition, comparison)


def restate_term(term: Term, operand: Expression) -> Term:
    """Return the term with another operand that has the same values, such as a column that stands for an expression."""
    comparison = _Comparison(term.operator, operand, term.values, term.is_negated, term.is_array)
    return _describe_comparison(term.condition, comparison)


def _describe_comparison(condition: Expression, comparison: _Comparison) -> Term:
    operand = comparison.operand
    column = _find_column(operand)
    bucket = None
    if column is None and comparison.operator in MIRRORED_COMPARISONS:
        # "date_trunc('day', ts) >= $1" restricts ts.
        bucket = _find_bucket(operand)
        column = None if bucket is None else bucket.column
    value_types = {value.type for value in comparison.values}
    if not all(_are_alike(innermost(value_type), operand.type) for value_type in value_types):
        # Milliseconds that are compared with microseconds, for example, cannot serve as bounds of the column.
        column = bucket = None
    return Term(
        condition=condition,
        operator=comparison.operator,
        operand=operand,
        is_negated=comparison.is_negated,
        values=comparison.values,
        is_array=comparison.is_array,
        column=column,
        bucket=bucket,
    )


def _as_comparison(written: Expression, is_constant: IsConstant, *, is_negated: bool) -> _Comparison | None:
    """Return the one spelling of a comparison or of its negation, or None for any other condition."""
    match written:
        case Call(operator, (operand, value)) if operator in MIRRORED_COMPARISONS or operator == "op_<>":
            if operator == "op_<>":
                # "a <> 5" is NOT a = 5.
                operator = "op_="
                is_negated = not is_negated
            if not is_constant(value):
                # "5 < a" is a > 5.
                operand, value = value, operand
                operator = MIRRORED_COMPARISONS[operator]
            if is_negated and operator in INEQUALITIES:
                # "NOT a < 5" is a >= 5.
                return _Comparison(INEQUALITIES[operator], operand, (value,), is_negated=False)
            return _Comparison(operator, operand, (value,), is_negated)
        case InList(operand, values):
            return _Comparison("op_=", operand, values, is_negated)
        case Call("op_any_=" | "op_all_<>" as function, (operand, array)):
            if function == "op_all_<>":
                # "a <> ALL (list)" is NOT a = ANY (list).
                is_negated = not is_negated
            elements = _list_elements(array, operand.type)
            if elements is None:
                # "a = ANY ($1)": the elements are known only once the statement runs.
                return _Comparison("op_=", operand, (array,), is_negated, is_array=True)
            # "a = ANY ([1, 2])" is a IN (1, 2).
            return _Comparison("op_=", operand, elements, is_negated)
        case Call("op_like" | "op_ilike" | "op_~" | "_postgres_match" | "op_isnull" as operator, arguments):
            return _Comparison(operator, arguments[0], arguments[1:], is_negated)
        case Column():
            # "WHERE is_active" is is_active = TRUE, and "WHERE NOT is_active" is is_active = FALSE.
            return _Comparison("op_=", written, (FALSE if is_negated else TRUE,), is_negated=False)
    return None


def _find_bucket(operand: Expression) -> TimeBucket | None:
    """Return the time bucket that the operand is, if a range of its column can stand for a range of buckets."""
    bucket = as_time_bucket(operand)
    # try_cast makes NULL of a time that its type cannot hold, which a range of the column would not leave out.
    if bucket is not None and any(isinstance(part, Cast) and part.is_try for part in subexpressions(operand)):
        return None
    return bucket


def _is_known_in_advance(node: Expression) -> bool:
    """Return True if the node's value needs no row, provided that the values of its children need none."""
    if type(node) is Call:
        return is_foldable_function(node.function)
    return type(node) in (Literal, Parameter, Cast, InList)


def _list_elements(array: Expression, compared: DataType) -> tuple[Expression, ...] | None:
    """Return the elements of an array of one dimension, or None unless they are written out and not too many."""
    element = array.type.element
    if element is None or element.element is not None or compared.element is not None:
        return None
    match array:
        case Literal(list(values)) if len(values) <= limits.PRIMARY_KEY_GETS_MAX:
            # "[1, 2]", after constants were folded.
            return tuple([Literal(value, element) for value in values])
        case Call("_array", items) if len(items) <= limits.PRIMARY_KEY_GETS_MAX:
            # "[1, $1]"
            return items
        case Cast(Call("_array", items), is_try=False) if len(items) <= limits.PRIMARY_KEY_GETS_MAX:
            # "[1, $1]::bigint[]" is [1::bigint, $1::bigint].
            if all(_keeps_value(item.type, element) for item in items):
                return tuple([Cast(item, element, is_implicit=array.is_implicit) for item in items])
    return None


def _find_column(operand: Expression) -> Column | None:
    """Return the column inside casts that keep its order and cannot fail, or None if the operand is something else.

    Only the outermost cast may make a float of an integer, as in ``a::double > 1.5``. That cast rounds large integers,
    so the bounds that follow from it hold only for small constants.
    """
    if isinstance(operand, Cast) and operand.type.kind in FLOAT_KINDS and operand.argument.type.is_integer:
        operand = operand.argument
    while isinstance(operand, Cast) and _keeps_value(operand.argument.type, operand.type):
        operand = operand.argument
    return operand if isinstance(operand, Column) else None


def _keeps_value(source: DataType, target: DataType) -> bool:
    """Return True if the cast gives each value an equal one, as that from integer to bigint does."""
    if source.is_integer:
        is_wider = target.is_integer and INTEGER_DIGITS[source.kind] <= INTEGER_DIGITS[target.kind]
        return is_wider or msgspec.structs.replace(target, bounds=None) == NUMERIC
    if source.kind == TypeKind.DATE and target.is_timestamp:
        return not target.has_micros
    if source.kind == TypeKind.REAL and target == DOUBLE:
        return True
    return source == target or keeps_ticks(source, target) or (source.kind == TypeKind.TEXT and target == TEXT)


def _are_alike(first: DataType, second: DataType) -> bool:
    """Return True if equal values of the two types are the same SQL value."""
    if first.kind in DATETIME_KINDS:
        return second.kind in DATETIME_KINDS and first.unit is second.unit
    return first.kind == second.kind or (first.is_integer and second.is_integer)
