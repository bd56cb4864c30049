"""Implements the operators for comparison, logic, concatenation, ANY and ALL.

Their canonical names are::

  op_= op_<> op_< op_<= op_> op_>= op_is_distinct_from   comparison
  op_and op_or op_not op_isnull op_is_true op_is_false   logic
  op_|| op_<< op_&&                                      concatenation, IP in CIDR block, overlap
  op_any_= … op_any_>=  op_all_= … op_all_>=             operand OP ANY/ALL (array), operand first

Arithmetic operators are in ``arithmetic``, LIKE in ``like``, regular expressions in ``patterns``, and bitwise operators
in ``bitwise``. As in CrateDB, comparisons other than equality exist only for primitive types.
"""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Any, Final

from cratepy.functions.kernel_utils import PartialResult
from cratepy.functions.scalar.array_kernels import COMPARISONS, quantified_kernel
from cratepy.functions.scalar.equality_kernels import equality_kernel
from cratepy.functions.scalar.ip_addresses import in_network, in_network_kernel, make_address_comparison
from cratepy.functions.scalar.object_kernels import concatenation_kernel
from cratepy.functions.scalar.time.datetime_kernels import interval_lengths
from cratepy.functions.signatures import ArrowMaker, Declaration, Signature, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import CONSTRUCTED_KINDS, DataType, TypeKind
from cratepy.types.ordering import order_key
from cratepy.types.registry import NAMES_ORDERED_AS_TEXT, ORDERED_AS_TEXT

PRIMITIVES: Final = (
    "byte",
    "boolean",
    "char",
    "text",
    "ip",
    "double",
    "real",
    "smallint",
    "integer",
    "interval",
    "bigint",
    "timestamptz",
    "timestamp",
    "date",
    "numeric",
)
#: Kinds that the engine's own comparison orders as SQL does.
_NATIVE_COMPARISON: Final = frozenset(
    {
        TypeKind.BOOLEAN,
        TypeKind.BYTE,
        TypeKind.SMALLINT,
        TypeKind.INTEGER,
        TypeKind.BIGINT,
        TypeKind.TEXT,
        TypeKind.IP,
        *ORDERED_AS_TEXT,
        *CONSTRUCTED_KINDS,
        TypeKind.NUMERIC,
        TypeKind.DATE,
        TypeKind.REGCLASS,
        TypeKind.BIT,
    }
    | {TypeKind.CHARACTER}
    | {TypeKind.REAL, TypeKind.DOUBLE}
    | {TypeKind.TIMESTAMPTZ, TypeKind.TIMESTAMP, TypeKind.REGPROC, TypeKind.REGTYPE, TypeKind.UNDEFINED}
)


# --- comparison ------------------------------------------------------------------------------------------------------

_COMPARE: Final[dict[str, Callable[[Any, Any], bool]]] = {
    "=": operator.eq,
    "<>": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


def make_comparator(symbol: str, data_type: DataType) -> Callable[[Any, Any], bool]:
    """Return a function that applies the comparison ``symbol`` to two non-NULL values of the type."""
    compare = _COMPARE[symbol]
    return lambda left, right: compare(order_key(left, data_type), order_key(right, data_type))


def _comparison_row(symbol: str) -> Callable[[tuple[DataType, ...], DataType], Callable[..., Any]]:
    """Return a factory of the row function for the comparison operator ``symbol``."""
    return lambda arguments, _result: make_comparator(symbol, arguments[0])


def _comparison_sql(symbol: str) -> Callable[[tuple[DataType, ...], DataType], str | None]:
    """Return a factory of the engine SQL template for a comparison, where the engine's own is correct."""

    def choose(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
        if symbol not in ("=", "<>") and arguments[0].kind in (TypeKind.IP, *CONSTRUCTED_KINDS):
            return None  # The engine holds these as strings, whose order differs.
        if all(argument.kind in _NATIVE_COMPARISON for argument in arguments):
            return f"({{0}} {symbol} {{1}})"
        return None

    return choose


def _comparison_kernel(symbol: str) -> ArrowMaker:
    """Return a factory of the kernel for the types that the engine cannot compare, such as intervals and arrays."""

    def compare_intervals(left: Any, right: Any) -> PartialResult:
        left_lengths, right_lengths = interval_lengths(left), interval_lengths(right)
        compared = getattr(pc, COMPARISONS[symbol])(left_lengths.values, right_lengths.values)
        return PartialResult(compared, left_lengths.needs_fallback | right_lengths.needs_fallback)

    def choose(arguments: tuple[DataType, ...], result: DataType) -> Callable[..., Any] | None:
        if all(argument.kind == TypeKind.INTERVAL for argument in arguments):
            return compare_intervals
        if symbol in ("=", "<>"):
            return equality_kernel(is_negated=symbol == "<>", compares_nulls=False)(arguments, result)
        return make_address_comparison(COMPARISONS[symbol])(arguments, result)

    return choose


def _is_distinct_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[[Any, Any], bool]:
    """Return the row function of IS DISTINCT FROM."""
    differs = make_comparator("<>", arguments[0])
    return lambda left, right: (
        (left is None) != (right is None) if left is None or right is None else differs(left, right)
    )


def _negation(predicate: Callable[[Any, Any], bool]) -> Callable[[Any, Any], bool]:
    return lambda left, right: not predicate(left, right)


def _is_distinct_sql(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
    """Return the engine SQL template of IS DISTINCT FROM, or None if the engine cannot compare the types."""
    native = all(argument.kind in _NATIVE_COMPARISON for argument in arguments)
    return "({0} IS DISTINCT FROM {1})" if native else None


# --- logic -----------------------------------------------------------------------------------------------------------


def sql_and(left: bool | None, right: bool | None) -> bool | None:
    """Return ``left AND right`` in three-valued logic, where None is NULL."""
    if left is False or right is False:
        return False
    return None if left is None or right is None else True


def sql_or(left: bool | None, right: bool | None) -> bool | None:
    """Return ``left OR right`` in three-valued logic, where None is NULL."""
    if left is True or right is True:
        return True
    return None if left is None or right is None else False


# --- concatenation, ANY, ALL -----------------------------------------------------------------------------------------


def _concat_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[[Any, Any], Any]:
    """Return the row function of ``||`` for arrays, objects or strings.

    A NULL string makes the result NULL, but a NULL array or object counts as empty. Two NULL objects give NULL.
    """
    if result.kind == TypeKind.ARRAY:
        left_is_array, right_is_array = (argument == result for argument in arguments)
        return lambda left, right: (
            _as_list(left, is_array=left_is_array or (left is None and right_is_array is False))
            + _as_list(right, is_array=right_is_array)
        )
    if result.kind == TypeKind.OBJECT:
        return lambda left, right: None if left is None and right is None else {**(left or {}), **(right or {})}
    return lambda left, right: None if left is None or right is None else left + right


def _as_list(value: Any, *, is_array: bool) -> list[Any]:
    """Return an operand of array concatenation as a list. A NULL array is empty, and a scalar is one element."""
    if value is None:
        return [] if is_array else [None]
    return list(value) if is_array else [value]


def _concat_sql(_arguments: tuple[DataType, ...], result: DataType) -> str | None:
    """Return the engine SQL template of ``||`` for strings, or None for other types."""
    return "({0} || {1})" if result.kind == TypeKind.TEXT else None


def flatten_levels(array: list[Any], depth: int) -> list[Any]:
    """Flatten a nested array by ``depth`` levels, skipping NULL subarrays."""
    for _ in range(depth):
        array = [item for inner in array if inner is not None for item in inner]
    return array


def any_of(compare: Callable[[Any, Any], bool | None], operand: Any, array: list[Any]) -> bool | None:
    """Evaluate ``operand OP ANY (array)`` in three-valued logic."""
    found: bool | None = False
    for item in array:
        answer = None if operand is None or item is None else compare(operand, item)
        if answer:
            return True
        if answer is None:
            found = None
    return found


def all_of(compare: Callable[[Any, Any], bool | None], operand: Any, array: list[Any]) -> bool | None:
    """Evaluate ``operand OP ALL (array)`` in three-valued logic."""
    found: bool | None = True
    for item in array:
        answer = None if operand is None or item is None else compare(operand, item)
        if answer is False:
            return False
        if answer is None:
            found = None
    return found


def quantified_row(
    quantifier: Callable[..., bool | None], symbol: str
) -> Callable[[tuple[DataType, ...], DataType], Callable[[Any, Any], bool | None]]:
    """Return a row function factory for the comparison ``symbol`` with ANY or ALL, as ``quantifier`` decides."""

    def make(arguments: tuple[DataType, ...], _result: DataType) -> Callable[[Any, Any], bool | None]:
        operand, array = arguments
        compare = make_comparator(symbol, operand)
        depth = array_depth(array) - array_depth(operand) - 1
        return lambda value, items: (
            None if items is None else quantifier(compare, value, flatten_levels(items, depth) if depth > 0 else items)
        )

    return make


def array_depth(data_type: DataType) -> int:
    """Return the number of array dimensions of a type, which is 0 for a scalar."""
    depth = 0
    while data_type.kind == TypeKind.ARRAY:
        assert data_type.element is not None
        data_type, depth = data_type.element, depth + 1
    return depth


def _declare_comparison(symbol: str, candidates: tuple[Signature, ...]) -> Declaration:
    return Declaration(
        name=f"op_{symbol}",
        signatures=candidates,
        row_of=_comparison_row(symbol),
        sql=_comparison_sql(symbol),
        arrow=_comparison_kernel(symbol),
        can_raise=False,
    )


_EQUALITY: Final = signatures("E,E -> boolean")
_ORDER: Final = signatures(
    *(f"{name},{name} -> boolean" for name in (*PRIMITIVES, *NAMES_ORDERED_AS_TEXT)),
    "C,C -> boolean",
    "regclass,regclass -> boolean",
    "bit,bit -> boolean",
)
_QUANTIFIED: Final = signatures("E,E[] -> boolean", "E,E[][] -> boolean", "E,E[][][] -> boolean")

DECLARATIONS: Final[tuple[Declaration, ...]] = (
    _declare_comparison("=", _EQUALITY),
    _declare_comparison("<>", _EQUALITY),
    _declare_comparison("<", _ORDER),
    _declare_comparison("<=", _ORDER),
    _declare_comparison(">", _ORDER),
    _declare_comparison(">=", _ORDER),
    Declaration(
        name="op_is_distinct_from",
        signatures=_EQUALITY,
        row_of=_is_distinct_row,
        sql=_is_distinct_sql,
        arrow=equality_kernel(is_negated=True, compares_nulls=True),
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="op_is_not_distinct_from",
        signatures=_EQUALITY,
        row_of=lambda arguments, result: _negation(_is_distinct_row(arguments, result)),
        sql=lambda arguments, result: "({0} IS NOT DISTINCT FROM {1})" if _is_distinct_sql(arguments, result) else None,
        arrow=equality_kernel(is_negated=False, compares_nulls=True),
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="op_and",
        signatures=signatures("boolean,boolean -> boolean"),
        row=sql_and,
        sql="({0} AND {1})",
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="op_or",
        signatures=signatures("boolean,boolean -> boolean"),
        row=sql_or,
        sql="({0} OR {1})",
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="op_not",
        signatures=signatures("boolean -> boolean"),
        row=lambda value: not value,
        sql="(NOT {0})",
        can_raise=False,
    ),
    Declaration(
        name="op_isnull",
        signatures=signatures("E -> boolean"),
        row=lambda value: value is None,
        sql="({0} IS NULL)",
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="op_is_true",
        signatures=signatures("boolean -> boolean"),
        row=lambda value: value is True,
        sql="({0} IS TRUE)",
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="op_is_false",
        signatures=signatures("boolean -> boolean"),
        row=lambda value: value is False,
        sql="({0} IS FALSE)",
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="ignore3vl",
        signatures=signatures("boolean -> boolean"),
        row=lambda value: value is True,
        sql="({0} IS TRUE)",
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="op_||",
        signatures=signatures(
            "text,text -> text", "E[],E[] -> E[]", "E[],E -> E[]", "E,E[] -> E[]", "object,object -> object"
        ),
        row_of=_concat_row,
        sql=_concat_sql,
        arrow=concatenation_kernel(keeps_null=True),
        takes_null=True,
        can_raise=False,
    ),
    Declaration(
        name="op_<<",
        signatures=signatures("ip,text -> boolean"),
        row=in_network,
        arrow=lambda _arguments, _result: in_network_kernel,
    ),
    *(
        Declaration(
            name=f"op_any_{symbol}",
            aliases=(f"any_{symbol}",),
            signatures=_QUANTIFIED,
            row_of=quantified_row(any_of, symbol),
            arrow=quantified_kernel(symbol, is_all=False),
            takes_null=True,
            can_raise=False,
        )
        for symbol in _COMPARE
    ),
    *(
        Declaration(
            name=f"op_all_{symbol}",
            aliases=(f"_all_{symbol}",),
            signatures=_QUANTIFIED,
            row_of=quantified_row(all_of, symbol),
            arrow=quantified_kernel(symbol, is_all=True),
            takes_null=True,
            can_raise=False,
        )
        for symbol in _COMPARE
    ),
)
