"""Gives strings of digits the meaning that they have as dates and times in PostgreSQL.

CrateDB reads ``'20240107'`` as milliseconds since 1970, and so do the casts. With ``compatibility = postgres``, every
route first passes its strings through :func:`spell_digit_times`. The last four digits are then the month and the day,
and a year of two digits is between 1970 and 2069. Fourteen digits are a date and a time, which PostgreSQL refuses.
"""

from __future__ import annotations

import re
from typing import Any, Final

import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.types import lazy_compute as pc
from cratepy.types.canonical_strings import json_text
from cratepy.types.data_types import DATETIME_KINDS, DataType, TypeKind, innermost
from cratepy.types.user_type_values import map_component_strings
from cratepy.types.zoned_casts import parse_container

#: A number on its own, or a short date in digits before a time. Arrow and Python read these patterns alike.
_DIGITS: Final = re.compile(r"^\s*(?:([+-]?[0-9]+)\s*$|([0-9]{6}|[0-9]{14})([ T.+Z-].*)$)")
#: The same, as an element or a field in the text of an array, a range, a composite value or an object.
_NESTED_DIGITS: Final = re.compile(r"""[\[{(,"]\s*[+-]?[0-9]+\s*[\]}),"\\]|[\[{(,"]\s*[0-9]{6}""")
_SCALAR_KINDS: Final = DATETIME_KINDS | {TypeKind.TIMETZ}
#: Appended to digits that spell nothing, so that the cast refuses them on every route and says why.
_NO_TIME: Final = " (digits that spell no date or time)"
_LAST_YEAR: Final = 294_276


def holds_times(data_type: DataType) -> bool:
    """Return True if a cast to the type would read a string of digits, or one inside its text, as a count."""
    inner = innermost(data_type)
    parts = inner.fields if inner.named is None else inner.attributes
    return inner.kind in _SCALAR_KINDS or any(holds_times(part.type) for part in parts)


def may_have_digit_times(texts: pa.Array, target: DataType) -> bool:
    """Return False if :func:`spell_digit_times` changes none of the strings in an Arrow array."""
    pattern = _DIGITS if target.kind in _SCALAR_KINDS else _NESTED_DIGITS
    return bool(pc.match_substring_regex(texts, pattern.pattern).true_count)


def spell_digit_times(value: Any, target: DataType) -> Any:
    """Return a string, a list or a dict with separators in the strings of digits that ``target`` reads as times.

    Numbers, and whatever is no valid value, are returned unchanged.
    """
    if isinstance(value, list) and target.element is not None:
        return [spell_digit_times(item, target.element) for item in value]
    if isinstance(value, dict):
        parts = target.fields if target.named is None else target.attributes
        return value | {
            part.name: spell_digit_times(value[part.name], part.type) for part in parts if part.name in value
        }
    if not isinstance(value, str):
        return value
    if target.kind in _SCALAR_KINDS:
        return value if (found := _DIGITS.match(value)) is None else _spell(found, target)
    if not holds_times(target) or not _NESTED_DIGITS.search(value):
        return value
    try:
        return _spell_inside(value, target)
    except CrateError, ValueError:
        return value


def _spell(found: re.Match[str], target: DataType) -> str:
    """Rewrite matched digits in ISO 8601, or mark them so that the cast refuses them."""
    digits = found[1] or found[2]
    rest = found[3] or ""
    if target.kind == TypeKind.TIMETZ:
        # "1305" and "130500" are times of day.
        is_clock = digits.isdigit() and len(digits) in (4, 6)
        return found.string.strip() if is_clock else found.string + _NO_TIME
    if len(digits) == 6 and rest and rest[0] not in " T":
        # "100000-01-07" begins with a year of six digits.
        return found.string
    if len(digits) == 14 and digits.isdigit():
        # "20240107130500" is "20240107 13:05:00".
        rest = f" {digits[8:10]}:{digits[10:12]}:{digits[12:]}{rest}"
        digits = digits[:8]
    if digits.isdigit() and 6 <= len(digits) <= 10:
        # "20240107" and "240107" are both 2024-01-07.
        year, month, day = int(digits[:-4]), digits[-4:-2], digits[-2:]
        if len(digits) == 6:
            year += 2000 if year < 70 else 1900
        if 1 <= year <= _LAST_YEAR and 1 <= int(month) <= 12 and 1 <= int(day) <= 31:
            return f"{year:04d}-{month}-{day}{rest}"
    return found.string + _NO_TIME


def _spell_inside(text: str, target: DataType) -> str:
    """Apply :func:`spell_digit_times` to the parts of the text of an array, an object, a range or a composite value."""
    if target.named is not None:
        return map_component_strings(text, target, spell_digit_times)
    parsed = parse_container(text, target)
    spelled = spell_digit_times(parsed, target)
    return text if spelled == parsed else json_text(spelled)
