"""Splits a Go template into its text and the tokens of its *actions*, the parts in double braces, and reads literals.

``Load {{ $value }}%`` gives tokens of the kinds ``text``, ``open``, ``variable``, ``close``, ``text`` and ``end``.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from cratepy.functions.templates.values import Failure

_SPACE: Final = " \t\r\n"
#: The start of an action. Group 1 is the ``-`` that trims the white space before it, and group 2 begins a comment.
_OPEN: Final = re.compile(r"\{\{(-[ \t\r\n])?(/\*)?")
_TOKEN: Final = re.compile(
    r"(?P<close>\}\}|[ \t\r\n]++-\}\}[ \t\r\n]*+)|(?P<space>[ \t\r\n]++)"
    r"""|(?P<string>"(?>[^"\\\n]|\\.)*+"|`[^`]*+`)|(?P<character>'(?>[^'\\\n]|\\.)*+')"""
    r"|(?P<number>[-+]?\.?[0-9](?>[eE][-+]|[\w.])*+)"
    r"|(?P<variable>\$\w*+)|(?P<field>\.\w++)|(?P<word>\w++)|(?P<symbol>:=|[=|(),.])"
)
_ESCAPE: Final = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|([0-3][0-7]{2})|(u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8})|(.))")
_ESCAPED: Final = dict(zip(b"abfnrtv\\\"'", b"\a\b\f\n\r\t\v\\\"'", strict=True))


class Token(NamedTuple):
    """A token. Its kind is ``text``, ``open``, ``end`` or the name of a group of ``_TOKEN``."""

    kind: str
    text: str = ""
    follows_space: bool = False


def split_tokens(text: str) -> Iterator[Token]:
    """Yield the tokens of a template, without comments and without the white space that a ``-`` trims."""
    position = 0
    while opening := _OPEN.search(text, position):
        yield Token("text", text[position : opening.start()].rstrip(_SPACE if opening[1] else ""))
        position = opening.end()
        if opening[2]:
            position = _skip_comment(text, position)
            continue
        yield Token("open")
        kind = "space"
        while kind != "close":
            if (found := _TOKEN.match(text, position)) is None:
                raise Failure(f"unexpected {text[position]!r} in an action" if text[position:] else "unclosed action")
            follows_space, kind, position = kind == "space", str(found.lastgroup), found.end()
            if kind != "space":
                yield Token(kind, "}}" if kind == "close" else found[0], follows_space)
    yield Token("text", text[position:])
    yield Token("end")


def _skip_comment(text: str, position: int) -> int:
    if (end := text.find("*/", position)) < 0 or not (found := _TOKEN.match(text, end + 2)) or not found["close"]:
        raise Failure("a comment has to end with */}}")
    return found.end()


def read_literal(token: Token) -> str | int | float:
    """Return the value of a string, a character or a number."""
    text = token.text
    try:
        if token.kind == "number":
            return _read_number(text)
        if text[0] == "`":
            return text[1:-1].replace("\r", "")
        value = _ESCAPE.sub(_unescape, text[1:-1].encode()).decode()
        return ord(value) if token.kind == "character" else value
    except ValueError, KeyError, TypeError, OverflowError:
        raise Failure(f"the {token.kind} {text} is not valid") from None


def _read_number(text: str) -> int | float:
    if "x" not in text.lower() and any(mark in text for mark in ".eE"):
        return float(text)
    digits = text.lstrip("+-")
    if not -(2**63) <= (number := int(text, 8 if digits[0] == "0" and digits.isdigit() else 0)) < 2**63:
        raise OverflowError
    return number


def _unescape(found: re.Match[bytes]) -> bytes:
    if found[3]:
        return chr(int(found[3][1:], 16)).encode()
    return bytes([int(found[1], 16) if found[1] else int(found[2], 8) if found[2] else _ESCAPED[found[4][0]]])
