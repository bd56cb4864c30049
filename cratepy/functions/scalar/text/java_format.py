"""Implements ``format(template, …)`` with the subset of java.util.Formatter that SQL needs.

A specifier is ``%[index$][flags][width][.precision]conversion``. Widths are limited, whereas CrateDB tries to build a
string of a billion characters. Not supported: date conversions other than ``%tY %tm %td %tH %tM %tS``, and Java's hash
codes (``%h``) of anything but strings. PostgreSQL's ``%I`` and ``%L``, which quote a name and a literal, are added.
"""

from __future__ import annotations

import decimal
import math
import re
from collections.abc import Callable, Sequence
from typing import Any, Final

from cratepy import limits
from cratepy.errors import BadRequest, SQLParseError
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.sql_text import quote_escaped
from cratepy.types.array_format import array_text
from cratepy.types.casts import cast_to_text
from cratepy.types.data_types import INTEGER_KINDS, DataType, TypeKind
from cratepy.types.temporal import TICKS_PER_DAY, TICKS_PER_SECOND, civil_from_days

SPECIFIER: Final = re.compile(r"%(?:(\d{1,99})\$)?([-#+ 0,(<]*+)(\d{1,99})?(?:\.(\d{1,99}))?([tT]?[a-zA-Z%])")
_DATES: Final = {"Y": "{0:04d}", "m": "{1:02d}", "d": "{2:02d}", "H": "{3:02d}", "M": "{4:02d}", "S": "{5:02d}"}


def _plain_text(value: Any, data_type: DataType) -> str:
    return cast_to_text(value, data_type) if data_type.element is None else array_text(value, data_type)


def java_format(
    template: str,
    values: Sequence[Any],
    types: Sequence[DataType],
    *,
    is_postgres: bool = False,
    write: Callable[[Any, DataType], str] = _plain_text,
) -> str:
    """Format the values by a Java format string. With ``is_postgres``, ``%s`` follows PostgreSQL.

    ``write`` gives the text of a value for PostgreSQL's conversions.

    Raises SQLParseError if a specifier has no value or does not match the value's type.
    """
    state = {"next": 0, "last": 0}

    def replaced(match: re.Match[str]) -> str:
        index, flags, width, precision, conversion = match.groups()
        if conversion == "%":
            return _pad("%", flags, width)
        if conversion == "n":
            return "\n"
        position = argument_index(state, index, flags)
        if not values or position >= len(values):
            raise SQLParseError(f"Format specifier '{match.group()}'")
        if conversion in ("I", "L") or (is_postgres and conversion == "s" and precision is None):
            text = _format_as_postgres(values[position], types[position], conversion, write)
        else:
            text = _format_value(values[position], types[position], conversion, flags, precision)
        return _pad(text, flags, width)

    _refuse_stray_percent(template)
    return SPECIFIER.sub(replaced, template)


def _refuse_stray_percent(template: str) -> None:
    """Raise SQLParseError if the template has a ``%`` that is not part of a format specifier."""
    if "%" in SPECIFIER.sub("", template):
        raise SQLParseError(f"Conversion = '%' in format '{template}'")


def argument_index(state: dict[str, int], index: str | None, flags: str) -> int:
    """Return the index of the argument that a specifier refers to, and update the running indexes in ``state``."""
    if "<" in flags:
        return state["last"]
    if index is not None:
        position = int(index) - 1
    else:
        position = state["next"]
        state["next"] += 1
    state["last"] = position
    return position


def _pad(text: str, flags: str, width: str | None) -> str:
    """Pad the text to ``width``, honouring the flags ``-`` (left-justify) and ``0`` (zero-fill)."""
    if width is None:
        return text
    size = int(width)
    if size > limits.PADDED_CHARS_MAX:
        raise SQLParseError(f"width {size} exceeds the limit of {limits.PADDED_CHARS_MAX}")
    if "-" in flags:
        return text.ljust(size)
    if "0" in flags:
        sign = text[:1] if text[:1] in ("-", "+") else ""
        return sign + text[len(sign) :].rjust(size - len(sign), "0")
    return text.rjust(size)


def _format_value(value: Any, data_type: DataType, conversion: str, flags: str, precision: str | None) -> str:
    """Format one value for one conversion, without padding."""
    lowered = conversion.lower()
    if value is None:
        text = "false" if lowered == "b" else "null"
    elif lowered in ("s", "b", "h"):
        text = _format_general(value, data_type, lowered)
        text = text if precision is None else text[: int(precision)]
    elif lowered in ("d", "x", "o"):
        text = _format_integer(value, data_type, lowered, flags)
    elif lowered in ("f", "e", "g"):
        text = _format_float(value, data_type, lowered, flags, precision)
    elif lowered == "c":
        text = _format_code_point(value) if data_type.kind in INTEGER_KINDS else _raise_type_mismatch("c", data_type)
    elif lowered[0] == "t" and lowered[1:]:
        text = _format_date_field(value, data_type, conversion[1])
    else:
        raise SQLParseError(f"Conversion = '{conversion}'")
    return text.upper() if conversion[0].isupper() else text


def _format_as_postgres(value: Any, data_type: DataType, conversion: str, write: Callable[[Any, DataType], str]) -> str:
    """Format a value for PostgreSQL's conversions ``%s``, ``%I`` and ``%L``."""
    if value is None:
        if conversion == "I":
            raise BadRequest("null values cannot be formatted as an SQL identifier")
        return "NULL" if conversion == "L" else ""
    text = write(value, data_type)
    return format_identifier(text) if conversion == "I" else quote_escaped(text).lstrip() if conversion == "L" else text


def _format_general(value: Any, data_type: DataType, conversion: str) -> str:
    """Format a value for the conversions ``%s``, ``%b`` and ``%h``."""
    if conversion == "b":
        return str(value).lower() if isinstance(value, bool) else "true"
    if conversion == "h":
        digest = 0
        for character in cast_to_text(value, data_type):
            digest = (31 * digest + ord(character)) & 0xFFFFFFFF
        return format(digest, "x")
    return str(value).lower() if isinstance(value, bool) else cast_to_text(value, data_type)


def _format_code_point(code: int) -> str:
    """Return the character with this code point. Raises SQLParseError if there is none."""
    if not 0 <= code < 0x110000 or 0xD800 <= code < 0xE000:
        raise SQLParseError(f"Code point = 0x{code & 0xFFFFFFFF:x}")
    return chr(code)


def _raise_type_mismatch(conversion: str, data_type: DataType) -> str:
    """Raise SQLParseError because a conversion does not apply to the type."""
    raise SQLParseError(f"{conversion} != {data_type.name}")


def _format_integer(value: Any, data_type: DataType, conversion: str, flags: str) -> str:
    """Format an integer in decimal, or in hexadecimal or octal as two's complement of its type's width."""
    if data_type.kind == TypeKind.NUMERIC and "." not in value:
        value = int(value)
    if not isinstance(value, int) or isinstance(value, bool):
        return _raise_type_mismatch(conversion, data_type)
    if conversion == "d":
        return _add_sign(format(abs(value), ",d" if "," in flags else "d"), value < 0, flags)
    bits = {TypeKind.BYTE: 8, TypeKind.SMALLINT: 16, TypeKind.INTEGER: 32}.get(data_type.kind, 64)
    text = format(value & ((1 << bits) - 1), conversion)
    return ("0x" if conversion == "x" else "0") + text if "#" in flags else text


def _add_sign(text: str, is_negative: bool, flags: str) -> str:
    """Add the sign, parentheses or leading space that the flags ask for to a formatted magnitude."""
    if is_negative:
        return f"({text})" if "(" in flags else f"-{text}"
    return f"+{text}" if "+" in flags else f" {text}" if " " in flags else text


def _format_float(value: Any, data_type: DataType, conversion: str, flags: str, precision: str | None) -> str:
    """Format a number in fixed notation for ``%f``, in scientific notation for ``%e``, and by its size for ``%g``."""
    if data_type.kind not in (TypeKind.REAL, TypeKind.DOUBLE, TypeKind.NUMERIC):
        return _raise_type_mismatch(conversion, data_type)
    if isinstance(value, float) and not math.isfinite(value):
        return "NaN" if math.isnan(value) else _add_sign("Infinity", value < 0, flags)
    digits = 6 if precision is None else int(precision)
    if digits > limits.PADDED_CHARS_MAX:
        raise SQLParseError(f"precision {digits} exceeds the limit of {limits.PADDED_CHARS_MAX}")
    number = decimal.Decimal(value) if isinstance(value, str) else decimal.Decimal(repr(value))
    if conversion == "g":
        significant = max(digits, 1)
        number, magnitude = _round_significant(number, significant)
        digits = significant - 1
        if -4 <= magnitude < significant:
            conversion = "f"
            digits -= magnitude
    if conversion == "f":
        wide = decimal.Context(prec=digits + max(number.adjusted(), 0) + 2, rounding=decimal.ROUND_HALF_UP)
        rounded = number.copy_abs().quantize(decimal.Decimal(1).scaleb(-digits), context=wide)
        return _add_sign(format(rounded, ",f" if "," in flags else "f"), number < 0, flags)
    if conversion == "g" or "," not in flags:  # See keep_earlier_exponents.
        number, magnitude = _round_significant(number, digits + 1)
        mantissa = format(number.copy_abs(), f".{digits}e").partition("e")[0]
        return _add_sign(f"{mantissa}e{magnitude:+03d}", number < 0, flags)
    mantissa, _, exponent = format(number.copy_abs(), f".{digits}e").partition("e")
    return _add_sign(f"{mantissa}e{int(exponent):+03d}", number < 0, flags)


def _round_significant(number: decimal.Decimal, digits: int) -> tuple[decimal.Decimal, int]:
    """Round half up to this many significant digits. Return the result and its exponent in scientific notation."""
    rounded = decimal.Context(prec=digits, rounding=decimal.ROUND_HALF_UP).plus(number)
    return rounded, rounded.adjusted() if rounded else 0


def keep_earlier_exponents(template: str) -> str:
    """Return a template whose ``%e`` and ``%g`` print what they did in 0.4.0, because generated keys depend on that.

    Both become ``%,e``, which Java does not have. In every version, it rounds half to even and gives 0.0 an exponent.
    """

    def rewrite(match: re.Match[str]) -> str:
        if match[5] not in ("e", "E", "g", "G"):
            return match[0]
        through_flags = template[match.start() : match.end(2)]
        sizes = template[match.end(2) : match.start(5)]
        return f"{through_flags},{sizes}{'E' if match[5].isupper() else 'e'}"

    return SPECIFIER.sub(rewrite, template)


def _format_date_field(value: Any, data_type: DataType, letter: str) -> str:
    """Format a timestamp or date for the ``%t`` specifier with the given letter."""
    if (not data_type.is_timestamp and data_type.kind != TypeKind.DATE) or letter not in _DATES:
        return _raise_type_mismatch(f"t{letter}", data_type)
    days, time = divmod(value // data_type.unit.per_millisecond, TICKS_PER_DAY)
    seconds = time // TICKS_PER_SECOND
    return _DATES[letter].format(*civil_from_days(days), seconds // 3600, seconds // 60 % 60, seconds % 60)
