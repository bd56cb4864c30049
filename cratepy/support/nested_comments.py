"""Finds the block comments that contain other block comments, as PostgreSQL allows.

In CrateDB a comment ends at its first ``*/``, so ``/* logs/*.txt */`` is complete, and the tokenizer follows that rule.
Text that is not valid under it is read again with its nested comments blanked out.
"""

from __future__ import annotations

import re
from typing import Final

_DELIMITER: Final = re.compile(r"/\*|\*/")
#: Matches the start of a block comment, or something that can hide one. An unterminated quote takes the rest.
_PIECE: Final = re.compile(
    r"""(?P<comment>/\*)|--[^\r\n]*+|[eE]'(?>[^'\\]++|\\.|'')*+'?|'[^']*+'?|"[^"]*+"?"""
    r"|\$(?P<tag>(?:[^\W\d]\w*)?)\$.*?(?:\$(?P=tag)\$|\Z)|[\w$]++",
    re.DOTALL,
)
_NOT_NEWLINE: Final = re.compile(r"[^\n]")


def find_comment_end(text: str, start: int) -> int | None:
    """Return the offset after the comment that begins at ``start`` if comments nest, or None if it then has no end."""
    depth = 0
    for delimiter in _DELIMITER.finditer(text, start):
        depth += 1 if delimiter[0] == "/*" else -1
        if not depth:
            return delimiter.end()
    return None


def blank_nested_comments(text: str) -> str:
    """Return the text with spaces in place of each comment that contains another. Offsets and lines stay the same."""
    if text.count("*/") < 2:
        return text
    pieces: list[str] = []
    copied_to = position = 0
    while piece := _PIECE.search(text, position):
        position = piece.end()
        if piece["comment"]:
            end = find_comment_end(text, piece.start())
            if end is None:
                break
            if end != text.find("*/", position) + 2:
                pieces += (text[copied_to : piece.start()], _NOT_NEWLINE.sub(" ", text[piece.start() : end]))
                copied_to = end
            position = end
    return "".join(pieces) + text[copied_to:]
