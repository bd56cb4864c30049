"""Evaluates a parsed JSON path on a decoded document.

Each step of the path yields a sequence of JSON values, called *items*. On ``{"a": [1, 2, 3]}``, the path
``$.a[*] ? (@ > 1)`` yields 2 and 3. Start at ``Evaluation._evaluate``.

In lax mode, an array is *unwrapped* into its elements where a step expects something else, a single value counts as an
array of one element, and a missing key or index gives no item. In strict mode these are errors.
"""

from __future__ import annotations

import decimal
import math
import operator
from collections.abc import Callable, Iterable, Iterator
from decimal import Decimal
from typing import Any, Final, NamedTuple

from cratepy.errors import BadRequest, StatementTooComplex
from cratepy.functions.scalar.json.json_documents import type_of
from cratepy.functions.scalar.json.path_parser import LAST_LEVEL, PREDICATES, Path, Step
from cratepy.functions.scalar.numbers.arithmetic import check_digit_limit
from cratepy.functions.scalar.numbers.division import divide_numerics
from cratepy.functions.scalar.text.patterns import contains_match
from cratepy.functions.scalar.text.regex_translation import translate_pattern
from cratepy.types.values import EXACT_CONTEXT, truncate_near_bigint

#: The number of items that a JSON path may visit: a fixed allowance, plus more for each character of the document.
JSON_PATH_STEPS_MIN: Final = 20_000
JSON_PATH_STEPS_PER_CHARACTER: Final = 16

COMPARE: Final[dict[str, Callable[[Any, Any], bool]]] = {
    "==": operator.eq, "!=": operator.ne, "<>": operator.ne,
    "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge,
}  # fmt: skip
_CALCULATE: Final[dict[str, Callable[[Decimal, Decimal], Decimal]]] = {
    "+": EXACT_CONTEXT.add,
    "-": EXACT_CONTEXT.subtract,
    "*": EXACT_CONTEXT.multiply,
    "/": lambda left, right: Decimal(divide_numerics(format(left, "f"), format(right, "f"))),
    "%": EXACT_CONTEXT.remainder,
}
_ROUNDINGS: Final = {"floor": decimal.ROUND_FLOOR, "ceiling": decimal.ROUND_CEILING}
#: The accessors and methods that in lax mode are applied to the elements of an array.
_UNWRAPPING: Final = frozenset({"key", ".*", "?", "double", "ceiling", "floor", "abs", "keyvalue"})
#: The flags of a regular expression by those of ``like_regex``: whether a dot matches a newline, and ``^`` a line.
_LINE_FLAGS: Final = {(False, False): "p", (False, True): "n", (True, False): "s", (True, True): "w"}


class PathMismatch(Exception):
    """The document does not fit the path. That makes a condition unknown, and is no error for a silent call."""


class _Place(NamedTuple):
    """The values of ``@`` and ``last``."""

    current: Any = None
    last: int = 0


class Evaluation:
    """One evaluation of a path. ``size`` is the length of the document's text, which bounds the number of steps."""

    def __init__(self, path: Path, document: Any, variables: dict[str, Any], *, size: int) -> None:
        self._path = path
        self._document = document
        self._variables = variables
        self._steps_left = JSON_PATH_STEPS_MIN + JSON_PATH_STEPS_PER_CHARACTER * size

    def items(self) -> Iterator[Any]:
        """Yield the items of the path. Raises PathMismatch."""
        return self._evaluate(self._path.top, _Place())

    def exists(self) -> bool:
        """Return True if the path has an item. Raises PathMismatch."""
        return self._has_item(self._path.top, _Place())

    def _has_item(self, step: Step, place: _Place) -> bool:
        found = (True for _ in self._evaluate(step, place))
        # A strict path is evaluated to its end, because a later item may still raise.
        return sum(found) > 0 if self._path.is_strict else any(found)

    def _spend(self, steps: int = 1) -> None:
        self._steps_left -= steps
        if self._steps_left < 0:
            raise StatementTooComplex("A JSON path takes too many steps for the size of its document")

    def _evaluate(self, step: Step, place: _Place) -> Iterator[Any]:
        self._spend()
        match step.kind:
            case "$":
                yield self._document
            case "@":
                yield place.current
            case "last":
                yield place.last
            case "constant":
                yield step.value
            case "variable":
                if step.value not in self._variables:
                    raise BadRequest(f'could not find jsonpath variable "{step.value}"')
                yield self._variables[step.value]
            case "sign":
                for number in map(_as_number, self._unwrap(self._evaluate(step.operands[0], place))):
                    yield EXACT_CONTEXT.minus(number) if step.value == "-" else number
            case kind if kind in _CALCULATE:
                yield self._calculate(step, place)
            case kind if kind in PREDICATES:
                yield self._test(step, place)
            case kind:
                items = self._evaluate(step.operands[0], place)
                # The steps after ``.**`` meet values of every type, so they skip those that do not fit.
                is_strict = self._path.is_strict and not _follows_descent(step)
                for item in self._unwrap(items) if kind in _UNWRAPPING else items:
                    self._spend()
                    yield from self._access(step, item, place, is_strict=is_strict)

    def _unwrap(self, items: Iterable[Any]) -> Iterator[Any]:
        for item in items:
            if isinstance(item, list) and not self._path.is_strict:
                self._spend(len(item))
                yield from item
            else:
                yield item

    def _access(self, step: Step, item: Any, place: _Place, *, is_strict: bool) -> Iterable[Any]:
        """Return the items that an accessor or a method gives for one item."""
        array = item if isinstance(item, list) else None if self._path.is_strict else [item]
        match step.kind:
            case "key" if isinstance(item, dict) and step.value in item:
                return (item[step.value],)
            case ".*" if isinstance(item, dict):
                self._spend(len(item))
                return item.values()
            case "[*]" if array is not None:
                self._spend(len(array))
                return array
            case "[]" if array is not None:
                return self._select(step, array, _Place(place.current, len(array) - 1), is_strict=is_strict)
            case "size" if array is not None:
                return (len(array),)
            case "key" | ".*" | "[*]" | "[]" | "size":
                if is_strict:
                    wanted = f'key "{step.value}"' if step.kind == "key" else step.kind
                    raise PathMismatch(f"{wanted} of a strict JSON path does not apply to this {type_of(item)}")
                return ()
            case ".**":
                return self._descend(item, 0, *step.value)
            case "?":
                return (item,) if self._test(step.operands[1], _Place(item, place.last)) else ()
        return _call_method(step.kind, item)

    def _select(self, step: Step, array: list[Any], place: _Place, *, is_strict: bool) -> Iterator[Any]:
        """Yield the elements at the subscripts of a step."""
        bounds = [truncate_near_bigint(_only_number(list(self._evaluate(bound, place)))) for bound in step.operands[1:]]
        for first, last in zip(bounds[::2], bounds[1::2], strict=True):
            if max(abs(first), abs(last)) >= 2**31 or (is_strict and not 0 <= first <= last < len(array)):
                raise PathMismatch("jsonpath array subscript is out of bounds")
            selected = array[max(first, 0) : max(last + 1, 0)]
            self._spend(len(selected))
            yield from selected

    def _descend(self, item: Any, level: int, first: int, last: int) -> Iterator[Any]:
        """Yield the item and its descendants at a range of levels. The level ``last`` alone means the leaves."""
        self._spend()
        is_container = isinstance(item, dict | list)
        if level >= first or (first == last == LAST_LEVEL and level > 0 and not is_container):
            yield item
        if is_container and level < last:
            for child in item.values() if isinstance(item, dict) else item:
                yield from self._descend(child, level + 1, first, last)

    def _calculate(self, step: Step, place: _Place) -> Decimal:
        left, right = (_only_number(list(self._unwrap(self._evaluate(operand, place)))) for operand in step.operands)
        if step.kind in "/%" and not right:
            raise PathMismatch("division by zero")
        found = _CALCULATE[step.kind](left, right)
        return found if found else found.copy_abs()

    def _test(self, step: Step, place: _Place) -> bool | None:
        """Evaluate a condition in three-valued logic."""
        self._spend()
        match step.kind:
            case "&&" | "||":
                decisive = step.kind == "||"
                if (left := self._test(step.operands[0], place)) is decisive:
                    return decisive
                right = self._test(step.operands[1], place)
                return left if right is (not decisive) else right
            case "!":
                inner = self._test(step.operands[0], place)
                return None if inner is None else not inner
            case "is unknown":
                return self._test(step.operands[0], place) is None
        try:
            if step.kind == "exists":
                return self._has_item(step.operands[0], place)
            lefts, *others = (list(self._unwrap(self._evaluate(operand, place))) for operand in step.operands)
        except PathMismatch:
            return None
        rights = others[0] if others else [step.value]
        self._spend(len(lefts) * len(rights))
        # One pair that is true decides in lax mode, and one that is unknown decides in strict mode.
        truths = {_test_pair(step.kind, left_value, right_value) for left_value in lefts for right_value in rights}
        if None in truths and (self._path.is_strict or True not in truths):
            return None
        return True in truths


def _follows_descent(step: Step) -> bool:
    return bool(step.operands) and (step.operands[0].kind == ".**" or _follows_descent(step.operands[0]))


def _test_pair(kind: str, left: Any, right: Any) -> bool | None:
    """Apply a comparison or a test of strings to two items. Return None if their types do not allow it."""
    if kind == "like_regex":
        pattern, flags = right
        letters = _LINE_FLAGS["s" in flags, "m" in flags] + "".join(letter for letter in "iq" if letter in flags)
        return contains_match(left, translate_pattern(pattern, letters)) if isinstance(left, str) else None
    if kind == "starts with":
        return left.startswith(right) if isinstance(left, str) and isinstance(right, str) else None
    if left is None or right is None:
        return COMPARE[kind](0, 0) if left is right else kind in ("!=", "<>")
    if type_of(left) != type_of(right) or isinstance(left, dict | list):
        return None
    return COMPARE[kind](left, right)


def _call_method(name: str, item: Any) -> Iterable[Any]:
    """Return the items of a method other than ``size``."""
    match name:
        case "type":
            return (type_of(item),)
        case "keyvalue":
            if not isinstance(item, dict):
                raise PathMismatch(f"keyvalue() of a JSON path needs an object, but got a {type_of(item)}")
            return ({"id": 0, "key": key, "value": value} for key, value in item.items())
        case "double":
            try:
                number = float(item if isinstance(item, str) and "_" not in item else _as_number(item))
            except ValueError:
                number = math.nan
            if not math.isfinite(number):
                raise PathMismatch("the argument of double() in a JSON path is not a valid double precision number")
            return (Decimal(f"{number:.15g}") if isinstance(item, str) else item,)
        case "abs":
            return (_as_number(item).copy_abs(),)
    return (EXACT_CONTEXT.plus(_as_number(item).to_integral_value(_ROUNDINGS[name], EXACT_CONTEXT)),)


def _only_number(items: list[Any]) -> Decimal:
    if len(items) != 1:
        raise PathMismatch(f"A JSON path needs a single number, but got {len(items)} items")
    return _as_number(items[0])


def _as_number(item: Any) -> Decimal:
    if type_of(item) != "number":
        raise PathMismatch(f"A JSON path needs a number, but got a value of type {type_of(item)}")
    number = Decimal(item)
    check_digit_limit("in a JSON path with", abs(number.adjusted()) + len(str(number)))
    return number
