"""Numbers as people and spreadsheets write them, as SQL has them.

In: the texts of a column of numbers. Out: texts that a cast takes. Groups of thousands are read unasked if they can be nothing
else: ``1 234``, ``1,234.5``; so are ``(5)`` and ``5-``, which are negative. With a comma alone a number may be one or the other; that takes the option ``decimal_separator``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from typing import Final

#: Between groups of three digits, beside points and commas: blanks of all widths, and apostrophes.
_SPACE: Final = "[ \u00a0\u2009\u202f'\u2019]"
_SPACES: Final = re.compile(_SPACE)
_SPACED: Final = re.compile(rf"[+-]?\d{{1,3}}(?:{_SPACE}\d{{3}})+(?:[.,]\d*)?")
_POINTS: Final = re.compile(r"[+-]?\d{1,3}(?:\.\d{3})+(?:,\d*)?")
_COMMAS: Final = re.compile(r"[+-]?\d{1,3}(?:,\d{3})+(?:\.\d*)?")
_DECIMAL_COMMA: Final = re.compile(rf"[+-]?(?:\d+|\d{{1,3}}(?:(?:{_SPACE}|\.)\d{{3}})+)?,\d+")
#: Negative numbers of accountants and of SAP.
_NEGATIVE: Final = re.compile(r"\(([\d.,].*)\)|([\d.,].*)-")
_WHOLE: Final = re.compile(r"([+-]?\d+)\.0*")


def number_speller(texts: Collection[str], separator: str | None, *, is_whole: bool) -> Callable[[str], str]:
    """What makes SQL's numbers of the texts of a column; what it does not know stays as it is.

    Where some of them have a decimal comma and nobody said so, ``1.200`` may be 1200: it stays, in quotes.
    """
    has_commas = separator is None and any(_DECIMAL_COMMA.fullmatch(text.strip()) for text in texts)

    def spell(text: str) -> str:
        number = text.strip().replace("\u2212", "-")  # the minus sign of typesetters
        negative = _NEGATIVE.fullmatch(number)
        if negative is not None:
            number = f"-{negative[1] or negative[2]}"
        if _SPACED.fullmatch(number):
            number = _SPACES.sub("", number)
        if separator == ",":
            if "." in number and not _POINTS.fullmatch(number):
                return _no_number(text)
            number = number.replace(".", "").replace(",", ".")
        elif _COMMAS.fullmatch(number) and (separator == "." or "." in number or number.count(",") > 1):
            number = number.replace(",", "")
        elif has_commas and _POINTS.fullmatch(number):
            return _no_number(text)
        whole = _WHOLE.fullmatch(number) if is_whole else None
        return number if whole is None else whole[1]

    return spell


def number_hint(text: str) -> str:
    """The option that would read a text that was not read, as the end of a message; "" if there is none."""
    text = text.strip()
    if not ("," in text and "." in text) and (_COMMAS.fullmatch(text) or _POINTS.fullmatch(text)):
        return ": it has a decimal comma or groups of thousands; say decimal_separator = ',' or '.'"
    return ": it has a decimal comma; say decimal_separator = ','" if _DECIMAL_COMMA.fullmatch(text) else ""


def _no_number(text: str) -> str:
    """A text that no cast takes for a number."""
    return f"'{text}'"
