"""Implements ``_compare_field(text, operator, operand)``, which is true if any value in a field's text passes a test.

It serves the search syntax, in which a field has no fixed type. The text comes from
:mod:`cratepy.functions.analysis.field_texts`, and has the field's values separated by form feeds. A field with the
values 200 and 503 passes ``>= 500``. ``compare_field`` tests one text and ``compare_fields`` an array. Operators:

  <  <=  >  >=    compares numbers if the operand is one, and otherwise texts
  =               the value is the operand, or 5.0 for 5
  like, ilike     ``*`` in the operand stands for any characters, and ``ilike`` ignores the case of ASCII letters
  words           the operand (a number, perhaps with ``*``) is a word in a non-numeric value: 500 in ``error 500``
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.analysis.field_texts import SEPARATOR
from cratepy.functions.analysis.term_tests import get_term, has_term, match_values
from cratepy.functions.kernel_utils import as_large_string, constant_value_of, null_mask, to_mask, to_numbers
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc

COMPARE_FIELD: Final = "_compare_field"
#: A number, as a search or a field may spell it.
NUMBER: Final = re.compile(r"[-+]?(?:[0-9]+(?:\.[0-9]+)?|\.[0-9]+)(?:[eE][-+]?[0-9]{1,3})?")
INTEGER: Final = re.compile(r"[-+]?[0-9]{1,19}")
ORDERS: Final[dict[str, Callable[[Any, Any], Any]]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
_EXACT_INTEGER_MAX: Final = 2**53


def compare_field(text: str, symbol: str, operand: str) -> bool:
    """Test one text."""
    values = [text] if SEPARATOR in operand else text.split(SEPARATOR)
    return any(_test_value(value, symbol, operand) for value in values)


def _test_value(value: str, symbol: str, operand: str) -> bool:
    if symbol in ORDERS and NUMBER.fullmatch(operand):
        return bool(NUMBER.fullmatch(value) and ORDERS[symbol](_read_number(value), _read_number(operand)))
    if symbol in ORDERS:
        return bool(ORDERS[symbol](value, operand))
    if symbol == "like":
        return _is_like(value, operand)
    if symbol == "ilike":
        return _is_like(_lower(value), _lower(operand))
    if symbol == "words" and NUMBER.fullmatch(operand.rstrip("*")):
        return NUMBER.fullmatch(value) is None and has_term(value, operand, "*" in operand)
    return value in list_spellings(operand)


def _read_number(text: str) -> float:
    return int(text) if INTEGER.fullmatch(text) else float(text)


def _lower(text: str) -> str:
    return text.encode().lower().decode()


def list_spellings(operand: str) -> list[str]:
    """Return the texts that ``=`` takes for an operand."""
    if operand == "0":
        return ["0", "0.0", "-0.0"]
    return [operand, f"{operand}.0"] if INTEGER.fullmatch(operand) else [operand]


def _is_like(value: str, pattern: str) -> bool:
    if "*" not in pattern:
        return value == pattern
    first, *inner, last = pattern.split("*")
    at = len(first)
    for piece in inner:
        if (at := value.find(piece, at)) < 0:
            return False
        at += len(piece)
    return value.startswith(first) and value.endswith(last, at)


def compare_fields(texts: pa.Array, symbol: str, operand: str) -> np.ndarray:
    """Return a mask of the texts for which :func:`compare_field` is true."""
    texts = as_large_string(texts)
    if SEPARATOR in operand or not (np.frombuffer(texts.buffers()[2] or b"", np.uint8) == ord(SEPARATOR)).any():
        return _test_values(texts, symbol, operand)
    lists = pc.split_pattern(texts, SEPARATOR)
    owners = to_numbers(pc.list_parent_indices(lists))
    return np.bincount(owners[_test_values(lists.flatten(), symbol, operand)], minlength=len(texts)) > 0


def _test_values(values: pa.Array, symbol: str, operand: str) -> np.ndarray:
    if symbol in ORDERS and NUMBER.fullmatch(operand):
        return _compare_numbers(values, symbol, operand)
    if symbol in ORDERS:
        function = ("less" if "<" in symbol else "greater") + "_equal" * ("=" in symbol)
        return to_mask(pc.call_function(function, [values, pa.scalar(operand, values.type)]))
    if symbol == "ilike":
        return _test_values(pc.ascii_lower(values), "like", _lower(operand))
    if symbol == "like":
        # RE2 takes linear time. Text between \Q and \E is literal; a backslash is escaped outside, since it may end it.
        pieces = (piece.replace("\\", r"\E\\\Q") for piece in operand.split("*"))
        regex = r"(?s)^\Q" + r"\E.*\Q".join(pieces) + r"\E$"
        return to_mask(values.is_valid() if operand == "*" else pc.match_substring_regex(values, regex))
    if symbol == "words" and NUMBER.fullmatch(operand.rstrip("*")):
        passes = match_values(values, get_term(operand, "*" in operand), is_json=False)
        passes[passes] = ~to_mask(_are_numbers(values.filter(pa.array(passes))))
        return passes
    return to_mask(pc.is_in(values, pa.array(list_spellings(operand), values.type)))


def _are_numbers(values: pa.Array) -> pa.Array:
    return pc.match_substring_regex(values, f"^{NUMBER.pattern}$")


def _compare_numbers(values: pa.Array, symbol: str, operand: str) -> np.ndarray:
    texts = pc.if_else(_are_numbers(values).fill_null(False), values, pa.scalar("nan", values.type))
    numbers, bound = to_numbers(texts.cast(pa.float64())), float(operand)
    passes: np.ndarray = ORDERS[symbol](numbers, bound)
    if abs(bound) >= _EXACT_INTEGER_MAX:
        # Different large integers can round to the same double, so ties are compared again exactly.
        close = np.flatnonzero(numbers == bound)
        passes[close] = [_test_value(value, symbol, operand) for value in values.take(close).to_pylist()]
    return passes


def _compare_for_engine(texts: pa.Array, symbols: pa.Array, operands: pa.Array) -> pa.Array | None:
    if texts.null_count == len(texts):
        return pa.nulls(len(texts), pa.bool_())
    symbol, operand = constant_value_of(symbols), constant_value_of(operands)
    if symbol is None or operand is None:
        return None
    return pa.array(compare_fields(texts, symbol, operand), mask=null_mask(texts))


DECLARATIONS: Final = (
    Declaration(
        name=COMPARE_FIELD,
        signatures=signatures("text,text,text -> boolean", protocol_level=18),
        row=compare_field,
        arrow=lambda _types, _result: _compare_for_engine,
        can_raise=False,
    ),
)
