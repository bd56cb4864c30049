"""Normalizes the number notations of people and spreadsheets to SQL's, so that a cast accepts them.

Unambiguous thousands separators (``1 234``, ``1,234.5``) are accepted without an option, as are the negative forms
``(5)`` and ``5-``. A lone comma is ambiguous and needs the option ``decimal_separator``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from typing import Final

#: Thousands separators other than points and commas: spaces of all widths, and apostrophes.
_SPACE: Final = "[ \u00a0\u2009\u202f'\u2019]"
_SPACES: Final = re.compile(_SPACE)
_SPACED: Final = re.compile(rf"[+-]?\d{{1,3}}(?:{_SPACE}\d{{3}})+(?:[.,]\d*)?")
_POINTS: Final = re.compile(r"[+-]?\d{1,3}(?:\.\d{3})+(?:,\d*)?")
_COMMAS: Final = re.compile(r"[+-]?\d{1,3}(?:,\d{3})+(?:\.\d*)?")
_DECIMAL_COMMA: Final = re.compile(rf"[+-]?(?:\d+|\d{{1,3}}(?:(?:{_SPACE}|\.)\d{{3}})+)?,\d+")
#: Negative numbers in accounting notation and in SAP's notation.
_NEGATIVE: Final = re.compile(r"\(([\d.,].*)\)|([\d.,].*)-")
_HEXADECIMAL: Final = re.compile(r"0[xX][0-9a-fA-F]{1,16}")
_WHOLE: Final = re.compile(r"([+-]?\d+)\.0*")


def make_number_normalizer(texts: Collection[str], separator: str | None, *, is_integer: bool) -> Callable[[str], str]:
    """Return a function that rewrites a column's number strings in SQL notation, leaving unrecognized strings
    unchanged.

    If some strings have a decimal comma and no ``separator`` was given, ``1.200`` is ambiguous. It is then put in
    quotes so that the cast fails.
    """
    has_commas = separator is None and any(_DECIMAL_COMMA.fullmatch(text.strip()) for text in texts)

    def normalize(text: str) -> str:
        number = text.strip().replace("\u2212", "-")  # the typographic minus sign
        negative = _NEGATIVE.fullmatch(number)
        if negative is not None:
            number = f"-{negative[1] or negative[2]}"
        if _SPACED.fullmatch(number):
            number = _SPACES.sub("", number)
        if separator == ",":
            if "." in number and not _POINTS.fullmatch(number):
                return _make_unparsable(text)
            number = number.replace(".", "").replace(",", ".")
        elif _COMMAS.fullmatch(number) and (separator == "." or "." in number or number.count(",") > 1):
            number = number.replace(",", "")
        elif has_commas and _POINTS.fullmatch(number):
            return _make_unparsable(text)
        whole = _WHOLE.fullmatch(number) if is_integer else None
        return number if whole is None else whole[1]

    return normalize


def from_hexadecimal(text: str) -> str:
    """Rewrite an integer such as ``0x1F`` in decimal digits, and return any other string unchanged."""
    return str(int(text, 16)) if _HEXADECIMAL.fullmatch(text) else text


def number_hint(text: str) -> str:
    """Return a suffix for an error message that names the ``decimal_separator`` that would read the string, or ""."""
    text = text.strip()
    if not ("," in text and "." in text) and (_COMMAS.fullmatch(text) or _POINTS.fullmatch(text)):
        return ": it has a decimal comma or groups of thousands; say decimal_separator = ',' or '.'"
    return ": it has a decimal comma; say decimal_separator = ','" if _DECIMAL_COMMA.fullmatch(text) else ""


def _make_unparsable(text: str) -> str:
    """Wrap a string in quotes so that no cast accepts it as a number."""
    return f"'{text}'"
