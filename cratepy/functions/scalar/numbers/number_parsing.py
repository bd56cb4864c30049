"""Reads numbers by PostgreSQL's templates (``to_number``; its manual, section 9.8). The locale is C.

``to_number('1,234.5-', '9G999D9S')`` is -1234.5. ``_to_number`` walks the template, while a ``_Reader`` collects the
sign and the digits. Each *place* (``9``, ``0`` or the point) consumes one character, and ignores it if it does not fit.
"""

from __future__ import annotations

import contextlib
from decimal import Decimal
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import ConversionError, CrateError, NumericOverflow, UnsupportedFeature
from cratepy.functions.kernel_utils import PartialResult, as_large_string, constant_value_of, leave_nulls
from cratepy.functions.scalar.numbers.number_templates import NumberTemplate, parse_number_template
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import NUMERIC
from cratepy.types.decimal_conversion import ARRAY_ROWS_MIN, parse_numbers, write_numerics
from cratepy.types.string_arrays import string_offsets, view_strings
from cratepy.types.values import EXACT_CONTEXT, numeric_text

_DIGITS: Final = frozenset("0123456789")
#: The kernel reads the texts of up to this many bytes, and of the first so many shapes in a batch.
_KERNEL_BYTES_MAX: Final = 64
_SHAPES_MAX: Final = 128
_SIGNS: Final = {"MI": ("-",), "PL": ("+",), "SG": ("-", "+")}


class _Reader:
    """The position in the text, with the sign and the digits that were read so far."""

    def __init__(self, text: str, template: NumberTemplate) -> None:
        self._text, self._template = text, template
        self.position = 0
        self.sign = ""
        self.whole: list[str] = []
        #: None until the decimal point is read.
        self.fraction: list[str] | None = None

    def peek(self, ahead: int = 0) -> str:
        return self._text[self.position + ahead : self.position + ahead + 1]

    def skip_text(self, count: int) -> None:
        """Skip up to ``count`` characters that cannot be part of a number."""
        for _ in range(count):
            self.position += self.peek() not in "0123456789.,+-"

    def read_place(self, keyword: str) -> None:
        """Read a digit or the point, with a blank and a sign before it or a sign after it."""
        keywords = self._template.keywords
        self.position += self.peek() == " "
        if keyword != "." and not (self.sign or self.whole or self.fraction):
            if self.peek() in ("+", "-") or (self.peek() == "<" and "PR" in keywords):
                self.sign = self.peek().replace("<", "-")
                self.position += 1
        character, is_read = self.peek(), True
        if character in _DIGITS and self.fraction is not None and len(self.fraction) == self._template.scale:
            # The fraction already has all the digits that the template allows, so this one is dropped.
            self.position += 1
            return
        if character in _DIGITS:
            (self.whole if self.fraction is None else self.fraction).append(character)
        elif character == "." and "." in keywords and self.fraction is None:
            self.fraction = []
        else:
            is_read = False
        self.position += 1
        if self.sign or not (self.whole or self.fraction):
            return
        if "S" in keywords and is_read and self.peek() in ("+", "-"):
            self.sign = self.peek()
            self.position += 1
        elif "S" not in keywords and character in ("+", "-") and not keywords.isdisjoint(_SIGNS):
            self.sign = character


def _to_number(text: str, written: str) -> str | None:
    if not written:
        return None
    template = parse_number_template(written)
    if unsupported := template.keywords & {"RN", "EEEE"}:
        raise UnsupportedFeature(f'"{min(unsupported)}" not supported for input')
    reader = _Reader(text, template)
    for keyword, literal in template.tokens:
        match keyword:
            case "9" | "0" | ".":
                reader.read_place(keyword)
            case "," if "FM" not in template.keywords:
                reader.position += reader.peek() == ","
            case "MI" | "PL" | "SG" if reader.peek() in _SIGNS[keyword]:
                reader.sign = reader.peek()
                reader.position += 1
            case "MI" | "PL" | "SG" | "L":
                reader.skip_text(1)
            case "TH" if "." not in template.keywords:
                reader.skip_text(2)
            case "":
                reader.position += len(literal)
    if not (reader.whole or reader.fraction):
        raise ConversionError(f"to_number found no digits in '{text[:100]}'")
    number = Decimal(f"{reader.sign}{''.join(reader.whole)}.{''.join(reader.fraction or ())}")
    if number and number.adjusted() >= template.whole:
        raise NumericOverflow(f"numeric field overflow: the template has {template.whole} digits before the point")
    return numeric_text(number.scaleb(-template.shift, EXACT_CONTEXT))


def _to_numbers(texts: pa.Array, templates: pa.Array) -> PartialResult | None:
    """Read an array by a constant template, with one call of the row function for each *shape*.

    A shape is a text with 1 for each digit. If ``1,111.1-`` gives -1111.1, then ``1,234.5-`` is -12345e-1.
    """
    template = constant_value_of(templates)
    if not template or len(template) > limits.PATTERN_KERNEL_CHARS_MAX or len(texts) < ARRAY_ROWS_MIN:
        return None
    plain = as_large_string(texts)
    short = pc.if_else(pc.less_equal(pc.binary_length(plain), _KERNEL_BYTES_MAX).fill_null(False), plain, "")
    short = short.cast(pa.string())
    data, offsets = np.frombuffer(short.buffers()[2] or b"", np.uint8), string_offsets(short)
    is_digit = (data >= ord("0")) & (data <= ord("9"))
    shapes = view_strings(np.where(is_digit, ord("1"), data).tobytes(), offsets).dictionary_encode()
    signs, exponents = np.full((2, len(shapes.dictionary)), None)
    for index, shape in enumerate(shapes.dictionary[:_SHAPES_MAX].to_pylist()):
        with contextlib.suppress(CrateError):
            if (number := _to_number(shape, template)) and number.count("1") == shape.count("1"):
                signs[index], exponents[index] = "-" * (number[0] == "-"), f"e-{len(number.partition('.')[2])}"
    digits = view_strings(data[is_digit].tobytes(), np.append(0, is_digit.cumsum())[offsets])
    before, after = (pa.array(parts, pa.string()).take(shapes.indices) for parts in (signs, exponents))
    numbers = parse_numbers(pc.binary_join_element_wise(before, digits, after, ""))
    return leave_nulls(write_numerics(numbers, NUMERIC), texts)


DECLARATIONS: Final = (
    Declaration(
        name="to_number", signatures=signatures("text,text -> numeric"), row=_to_number, arrow=lambda *_: _to_numbers
    ),
)
