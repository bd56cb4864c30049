"""Writes numbers by PostgreSQL's templates, such as ``FM999G990D00`` (``to_char``; its manual, section 9.8).

With that template, 1234.5 becomes ``1,234.50``. Each ``9`` or ``0`` is a *place* for a digit; an unused leading ``9``
is a blank, which ``FM`` removes. The locale is C: ``D`` is a point, ``G`` a comma, and the currency symbol ``L`` a
space. ``_format_row`` rounds a number, and ``_lay_out`` assigns its digits to the places.

That layout depends only on a number's *shape*: its sign, its length and its trailing zeros. The kernel computes one
layout for each shape in a batch, and copies the digits of all rows into it.
"""

from __future__ import annotations

import decimal
import functools
import math
import re
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import SQLParseError
from cratepy.functions.kernel_utils import PartialResult, constant_value_of, null_mask, to_mask, to_numbers
from cratepy.functions.scalar.time.fields import ordinal_suffix
from cratepy.functions.scalar.time.templates import LITERAL, check_template_length, literal_text, to_char_row
from cratepy.functions.signatures import Declaration, signatures
from cratepy.support.records import dataclass
from cratepy.types import decimal_arrays
from cratepy.types.casts import convert
from cratepy.types.data_types import TIMESTAMPTZ, DataType, TypeKind
from cratepy.types.decimal_conversion import read_numerics, write_integers
from cratepy.types.values import EXACT_CONTEXT

_KEYWORDS: Final = "EEEE|FM|MI|PL|PR|RN|SG|SP|TH|[BCDGLSV]"
_TOKEN: Final = re.compile(rf"(?P<keyword>[09.,]|{_KEYWORDS}|{_KEYWORDS.lower()})|{LITERAL}", re.DOTALL)
_SYNONYMS: Final = {"D": ".", "G": ","}
_EXCLUSIVE: Final = (
    ("V", "."), ("S", "MI"), ("S", "PL"), ("S", "SG"),
    *(("PR", sign) for sign in ("S", "MI", "PL", "SG")),
    *(("EEEE", other) for other in ("B", "FM", "S", "MI", "PL", "SG", "PR", "RN", "V")),
)  # fmt: skip
#: The digits 0 to 9, where a, b and c stand for the letters of one, five and ten, such as I, V and X.
_ROMAN_DIGITS: Final = ("", "a", "aa", "aaa", "ab", "b", "ba", "baa", "baaa", "ac")
_ROMAN_WIDTH: Final = 15
#: The significant digits that are written of a floating point number.
_FLOAT_DIGITS: Final = {TypeKind.REAL: 6, TypeKind.DOUBLE: 15}
#: The kernel writes floats of up to this many digits, for which the error of a product is far below a thousandth.
_KERNEL_DIGITS_MAX: Final = 12
#: It writes other numbers as long as their digits fit in a bigint.
_EXACT_KERNEL_DIGITS_MAX: Final = 18
_TIME_KEYWORD: Final = re.compile("YY|(?<!F)MM|FMMM|DD|HH|yyyy|hh24")
_NUMBER_KEYWORD: Final = re.compile("[09]|RN|rn")
_QUOTED: Final = re.compile('"[^"]*+"')


@dataclass(frozen=True, slots=True, kw_only=True)
class NumberTemplate:
    """A parsed template."""

    #: Each keyword in upper case with its spelling, or "" with literal text.
    tokens: tuple[tuple[str, str], ...]
    keywords: frozenset[str]
    #: The places before and after the decimal point, and the places after ``V``, which count as before it too.
    whole: int
    scale: int
    shift: int
    #: The first place before the point that is a ``0``, if any, and the number of places up to the last ``0``.
    zeros_from: int | None
    zeros_end: int
    #: True if ``S`` follows the digits.
    has_trailing_sign: bool


def is_number_template(template: str) -> bool:
    """Return True if a template is meant for numbers. With any other, ``to_char`` reads a number as a timestamp."""
    plain = _QUOTED.sub("", template)
    return _NUMBER_KEYWORD.search(plain) is not None and _TIME_KEYWORD.search(plain) is None


@functools.lru_cache(limits.TEMPLATES_CACHED_MAX)
def parse_number_template(text: str) -> NumberTemplate:
    """Parse a template. Raise SQLParseError if its keywords contradict each other."""
    check_template_length(text)
    tokens = tuple(
        (_SYNONYMS.get(word.upper(), word.upper()), word) if (word := found["keyword"]) else ("", literal_text(found))
        for found in _TOKEN.finditer(text)
    )
    keywords = [keyword for keyword, _ in tokens if keyword]
    for first, second in _EXCLUSIVE:
        if first in keywords and second in keywords:
            raise SQLParseError(f'cannot use "{first}" and "{second}" together')
    if repeated := next((keyword for keyword in (".", "S", "EEEE") if keywords.count(keyword) > 1), None):
        raise SQLParseError(f'cannot use "{repeated}" twice')
    if "EEEE" in keywords[:-1] or ("PR" in keywords and {"9", "0"} & {*keywords[keywords.index("PR") :]}):
        raise SQLParseError('"EEEE" and "PR" must follow the digits')
    places = "".join(keyword for keyword in keywords if keyword in ("9", "0", ".", "V", "S"))
    before, _, after = places.replace("S", "").partition(".")
    shift = before.partition("V")[2].count("9")
    before = before.replace("V", "")
    return NumberTemplate(
        tokens=tokens,
        keywords=frozenset(keywords),
        whole=len(before),
        scale=len(after),
        shift=shift,
        zeros_from=before.index("0") if "0" in before else None,
        zeros_end=(before + after).rfind("0") + 1,
        has_trailing_sign="S" in places and not shift and len(places.partition("S")[0]) >= len(before),
    )


def _lay_out(template: NumberTemplate, digits: str, *, is_negative: bool) -> list[str | int]:
    """Return the parts of a number's text: strings, and indexes of characters of ``digits``.

    ``digits`` is the rounded number without its sign, such as ``0.50``.
    """
    keywords, sign = template.keywords, "-" if is_negative else "+"
    is_filled, has_point = "FM" not in keywords, "." in keywords
    blank = " " if is_filled else ""
    whole, _, fraction = digits.partition(".")
    missing = template.whole - len(whole)
    if overflows := missing < 0:
        digits, missing = "#" * template.whole + "." + "#" * len(fraction), 0
    # With FM, the digits after ``last`` are left out.
    last = None
    if not is_filled and "." in digits:
        last = max(len(digits.rstrip("0")) - 1, min(template.zeros_end - missing, len(digits) - 1))
    ends_at_point = last is not None and digits[last] == "."
    # Unless the template has a 0 before the point, 0.5 is written as ".5".
    has_blank_zero = template.zeros_from is None and digits[0] == "0" and "." in digits and template.scale > 0
    opening, closing = _sign_marks(template, sign, blank)
    first = missing if template.zeros_from is None else min(missing, template.zeros_from)
    opening_place = first + (has_blank_zero and not ends_at_point)
    closing_place = missing + last if has_point and last is not None else template.whole + len(fraction) + has_point - 1

    parts: list[str | int] = []
    place, follows_digit = 0, False
    for keyword, text in template.tokens:
        if keyword in ("9", "0", "."):
            index = place - missing
            part: str | int = index
            if index < 0:
                part = "0" if place >= first else blank
            elif index >= len(digits) or (last is not None and index > last):
                part = ""
            elif index == 0 and has_blank_zero:
                part = "0" if ends_at_point else blank
            follows_digit = digits[part] != "." if isinstance(part, int) else part == "0" and index < 0
            part = digits[part] if overflows and isinstance(part, int) else part
            parts += (opening if place == opening_place else "", part, closing if place == closing_place else "")
            place += 1
        elif keyword == ",":
            parts.append("," if follows_digit else blank)
        elif keyword in ("MI", "PL", "SG"):
            parts.append(sign if keyword == "SG" or is_negative == (keyword == "MI") else blank)
        elif keyword == "TH" and not (is_negative or has_point) and digits.isdigit():
            parts.append((str.upper if text == "TH" else str)(ordinal_suffix(int(digits[-2:]))))
        elif keyword in ("", "L"):
            parts.append(" " if keyword else text)
    return parts


def _sign_marks(template: NumberTemplate, sign: str, blank: str) -> tuple[str, str]:
    """Return what shows the sign directly before the digits, and what shows it directly after them."""
    if "S" in template.keywords:
        return ("", sign) if template.has_trailing_sign else (sign, "")
    if "PR" in template.keywords:
        return ("<", ">") if sign == "-" else (blank, blank)
    if template.keywords & {"MI", "SG"}:
        return "", ""
    return "-" if sign == "-" else blank, ""


def _round(value: Any, kind: TypeKind, scale: int, shift: int = 0) -> str:
    """Return the text of a number times ``10 ** shift``, rounded to ``scale`` places as PostgreSQL rounds its type."""
    if kind not in _FLOAT_DIGITS:
        number = decimal.Decimal(value).scaleb(shift, EXACT_CONTEXT)
        number = number.quantize(decimal.Decimal(1).scaleb(-scale), decimal.ROUND_HALF_UP, EXACT_CONTEXT)
        return format(number if number else abs(number), "f")
    if not math.isfinite(value := value * 10.0 ** min(shift, 308)):
        return "NaN" if math.isnan(value) else "-Infinity" if value < 0 else "Infinity"
    return f"{value:.{max(0, min(scale, _FLOAT_DIGITS[kind] - len(f'{abs(value):.0f}')))}f}"


def _write_scientific(template: NumberTemplate, value: Any, kind: TypeKind) -> str:
    if kind in _FLOAT_DIGITS and not math.isfinite(value):
        return f" {'#' * template.whole}.{'#' * (template.scale + 4)}"
    if kind != TypeKind.NUMERIC and kind != TypeKind.BIGINT:
        return f"{value: .{template.scale}e}"
    number = decimal.Decimal(value)
    exponent = number.adjusted() if number else 0
    return f"{'' if number < 0 else ' '}{_round(number, kind, template.scale, -exponent)}e{exponent:+03d}"


def _write_roman(template: NumberTemplate, value: Any, kind: TypeKind) -> str:
    text = _round(value, kind, 0)
    if text.isdigit() and len(text) <= 4 and 1 <= int(text) <= 3999:
        roman = "".join(
            _ROMAN_DIGITS[int(digit)].translate(str.maketrans("abc", letters))
            for digit, letters in zip(text.zfill(4), ("M??", "CDM", "XLC", "IVX"), strict=True)
        )
    else:
        roman = "#" * _ROMAN_WIDTH
    roman = roman if "FM" in template.keywords else roman.rjust(_ROMAN_WIDTH)
    spelled = {"RN": roman, "rn": roman.lower()}
    return "".join(spelled.get(word, "") if keyword else word for keyword, word in template.tokens)


def _format_row(arguments: tuple[DataType, ...], result: DataType) -> Callable[[Any, str], str]:
    """Return the row function of ``to_char`` for a number."""
    kind, write_timestamp = arguments[0].kind, to_char_row((TIMESTAMPTZ,), result)

    def write(value: Any, text: str) -> str:
        if not is_number_template(text):
            return write_timestamp(convert(value, arguments[0], TIMESTAMPTZ), text)
        template = parse_number_template(text)
        if "EEEE" in template.keywords:
            return _write_scientific(template, value, kind)
        if "RN" in template.keywords:
            return _write_roman(template, value, kind)
        rounded = _round(value, kind, template.scale, template.shift)
        digits = rounded.removeprefix("-")
        parts = _lay_out(template, digits, is_negative=digits != rounded)
        return "".join([part if isinstance(part, str) else digits[part] for part in parts])

    return write


def _format_arrow(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any] | None:
    """Return the kernel of ``to_char`` for numbers and a constant template."""
    return functools.partial(_format_array, arguments[0].kind)


def _format_array(kind: TypeKind, numbers: Any, templates: Any) -> PartialResult | None:
    """Write an array of numbers. Long ones, and those too near a tie to round safely, go to the row function."""
    text = constant_value_of(templates)
    if text is None or len(text) > limits.PATTERN_KERNEL_CHARS_MAX or not is_number_template(text):
        return None
    template = parse_number_template(text)
    scale = template.scale
    digits_max = min(_KERNEL_DIGITS_MAX, _FLOAT_DIGITS[kind]) if kind in _FLOAT_DIGITS else _EXACT_KERNEL_DIGITS_MAX
    if template.keywords & {"EEEE", "RN"} or scale + template.shift >= digits_max:
        return None
    round_array = _round_floats if kind in _FLOAT_DIGITS else _round_exactly
    units, is_negative, is_sure = round_array(numbers, scale + template.shift)
    is_sure &= units < 10**digits_max - 10**scale
    units = np.where(is_sure, units, 0).astype(np.int64)
    powers: np.ndarray = 10 ** np.arange(digits_max)
    # One integer encodes each row's shape, so that sorting brings equal shapes together.
    shapes = powers.searchsorted(units, "right") * 2 + is_negative
    if "FM" in template.keywords:
        shapes = shapes * 100 + sum(units % power == 0 for power in powers[1 : scale + 1])
    if "TH" in template.keywords:
        shapes = shapes * 100 + units % 100
    order = shapes.astype(np.int32).argsort(kind="stable")
    groups = np.split(order, np.flatnonzero(np.diff(shapes[order])) + 1)
    texts = pa.concat_arrays(
        [_format_shape(template, units[rows], is_negative=bool(is_negative[rows[0]])) for rows in groups]
    )
    places = np.empty_like(order)
    places[order] = np.arange(len(order))
    return PartialResult(texts.take(pa.array(places, mask=null_mask(numbers))), ~is_sure)


def _round_floats(floats: pa.Array, places: int) -> tuple[Any, Any, Any]:
    """Return the magnitudes in units of the last place, a mask of the negative numbers, and one of the sure results."""
    values = to_numbers(floats.cast(pa.float64()))
    with np.errstate(over="ignore", invalid="ignore"):
        scaled = np.abs(values) * 10.0**places
        return np.rint(scaled), np.signbit(values), np.abs(scaled - np.rint(scaled)) < 0.499


def _round_exactly(numbers: pa.Array, places: int) -> tuple[Any, Any, Any]:
    """Do what :func:`_round_floats` does for integers or numerics."""
    found = write_integers(decimal_arrays.round_to(decimal_arrays.shift(read_numerics(numbers), places), 0))
    units = to_numbers(found)
    return np.abs(units), units < 0, to_mask(found.is_valid()) | to_mask(numbers.is_null())


def _format_shape(template: NumberTemplate, units: np.ndarray, *, is_negative: bool) -> Any:
    """Write numbers of one shape, which are given in units of the template's last place."""
    whole, fraction = divmod(int(units[0]), 10**template.scale)
    digits = f"{whole}.{fraction:0{template.scale}d}" if template.scale else str(whole)
    columns: list[Any] = []
    for part in _lay_out(template, digits, is_negative=is_negative):
        if isinstance(part, str) or digits[part] == ".":
            columns += (part if isinstance(part, str) else ".").encode()
        else:
            columns.append(units // 10 ** len(digits[part + 1 :].replace(".", "")) % 10 + ord("0"))
    characters: np.ndarray = np.empty((len(units), len(columns)), np.uint8)
    for index, column in enumerate(columns):
        characters[:, index] = column
    offsets: np.ndarray = np.arange(len(units) + 1) * len(columns)
    return pa.LargeStringArray.from_buffers(len(units), pa.py_buffer(offsets), pa.py_buffer(characters))


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="_number_to_char",
        signatures=signatures(*(f"{kind},text -> text" for kind in ("integer", "bigint", "real", "double", "numeric"))),
        row_of=_format_row,
        arrow=_format_arrow,
    ),
)
