"""Marks the structure of generated SQL, so that a failing query can be shrunk.

The generators are plain f-strings that wrap their results in marks. ``⟦integer:(a + 1)⟧`` is an expression of that
kind, and ``⟦?: WHERE …⟧`` is an optional clause. :func:`plain` removes the marks. :func:`smaller` yields every text in
which one marked span is omitted, or replaced by a constant or by a span of the same kind inside it.
"""

from __future__ import annotations

import ast
import itertools
import re
from collections.abc import Iterator
from typing import Final

OPTIONAL: Final = "?"
#: The simplest expressions of each kind.
CONSTANTS: Final = {
    "integer": ("1", "NULL"),
    "bigint": ("1", "NULL"),
    "double": ("1", "NULL"),
    "numeric": ("CAST(1 AS NUMERIC(12, 2))", "NULL"),
    "text": ("'a'", "NULL"),
    "boolean": ("TRUE", "FALSE", "NULL"),
    "timestamp": ("CAST('2024-02-29' AS TIMESTAMP)", "NULL"),
    "instant": ("ms", "us"),
    "local": ("local_ms", "local_us"),
    "source": ("t1", "t2", "t3"),
}
_MARK: Final = re.compile(r"⟦([\w?]+):|⟧")
_DIFFERING: Final = re.compile(r"⟪([^⟪∥]*)∥([^⟪⟫]*)⟫")
_VALUE: Final = re.compile(r"‹(.*?)›")


def mark(kind: str, text: str) -> str:
    return f"⟦{kind}:{text}⟧"


def optional(text: str) -> str:
    return mark(OPTIONAL, text)


def differing(ours: str, reference: str) -> str:
    """Return SQL that is written in one way for cratepy and in another for the reference. Neither may have marks."""
    return f"⟪{ours}∥{reference}⟫"


def written_for(text: str, *, is_ours: bool) -> str:
    """Choose one side of every :func:`differing` span. They may be nested."""
    while "⟪" in text:
        text = _DIFFERING.sub(r"\1" if is_ours else r"\2", text)
    return text


def value(given: str | float) -> str:
    """Return a literal that a session may send as a parameter instead. A string must not contain a quote."""
    return f"‹{given!r}›"


def inline_values(text: str) -> str:
    return _VALUE.sub(r"\1", text)


def bind_values(text: str) -> tuple[str, list[str | float]]:
    """Return the text with a parameter in place of every :func:`value`, and the values of these parameters."""
    numbers = itertools.count(1)
    return _VALUE.sub(lambda _: f"${next(numbers)}", text), list(map(ast.literal_eval, _VALUE.findall(text)))


def plain(text: str) -> str:
    return _MARK.sub("", text)


def smaller(text: str) -> Iterator[str]:
    """Yield every text that is one step simpler, starting with the largest reductions."""
    parts = sorted(_parts(text), key=lambda part: part[1] - part[2])
    for kind, start, end in parts:
        whole = text[start:end]
        replacements = [""] if kind == OPTIONAL else [mark(kind, constant) for constant in CONSTANTS.get(kind, ())]
        replacements += [text[s:e] for k, s, e in parts if k == kind and start < s and e < end]
        for replacement in replacements:
            if len(plain(replacement)) < len(plain(whole)):
                yield text[:start] + replacement + text[end:]


def _parts(text: str) -> list[tuple[str, int, int]]:
    """Return the (kind, start, end) of every marked span."""
    found, opened = [], []
    for match in _MARK.finditer(text):
        if match[1]:
            opened.append((match[1], match.start()))
        else:
            kind, start = opened.pop()
            found.append((kind, start, match.end()))
    return found
