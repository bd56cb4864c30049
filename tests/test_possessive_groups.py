"""No regular expression repeats a plain group possessively.

Python before 3.11.5, including that of Debian 12, matches ``(?:X)*+`` wrongly: a repetition that fails halfway keeps
the characters that it has consumed, so ``(?:ab?c)*+`` matches all of ``aca``. The atomic group ``(?>X)*+`` means the
same and is correct in every version.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[1] / "cratepy"
#: Only the files that contain a possessive quantifier need to be parsed.
_POSSESSIVE = re.compile(r"[*+?}]\+")
_TOKEN = re.compile(
    r"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]|(?P<open>\((?:\?>)?)|(?P<close>\)(?P<possessive>(?:[*+?]|\{[^{}]*\})\+)?)"
)


def _strings(node: ast.AST) -> Iterator[tuple[int, str]]:
    """Yield the line and text of each string expression, with ``X`` in place of its computed parts."""
    if (text := _text(node)) is not None:
        yield node.lineno, text
    if not isinstance(node, ast.JoinedStr):
        for child in ast.iter_child_nodes(node):
            yield from _strings(child)


def _text(node: ast.AST) -> str | None:
    match node:
        case ast.Constant(value=str() as text):
            return text
        case ast.Constant(value=bytes() as data):
            return data.decode("latin-1")
        case ast.JoinedStr(values=parts):
            return "".join(_text(part) or "X" for part in parts)
        case ast.BinOp(left, ast.Add(), right):
            return (_text(left) or "X") + (_text(right) or "X")
    return None


def _repeats_a_plain_group(pattern: str) -> bool:
    opened = []
    for token in _TOKEN.finditer(pattern):
        if token["open"]:
            opened.append(token["open"])
        elif token["close"] and opened and opened.pop() != "(?>" and token["possessive"]:
            return True
    return False


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("'(?:ab)*+'", True),
        ("'(?>(a)++b)*+'", True),
        ("f'(?:{a}){{0,9}}+'", True),
        ("b'(?:[^' + quote + b']|a)?+'", True),
        ("'(?>a(?:b)*)*+'", False),
        (r"r'(a\)*+[)]++)'", False),
    ],
)
def test_the_check_finds_the_construct(source: str, expected: bool) -> None:
    assert any(_repeats_a_plain_group(text) for _, text in _strings(ast.parse(source))) is expected


def test_no_pattern_repeats_a_plain_group_possessively() -> None:
    assert not [
        f"{file.relative_to(PACKAGE)}:{line}"
        for file in PACKAGE.rglob("*.py")
        if _POSSESSIVE.search(source := file.read_text(encoding="utf-8"))
        for line, text in _strings(ast.parse(source))
        if _repeats_a_plain_group(text)
    ]
