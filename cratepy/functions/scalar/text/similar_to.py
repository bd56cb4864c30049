"""Translates the patterns of SIMILAR TO into regular expressions. Source: PostgreSQL's manual, section 9.7.2."""

from __future__ import annotations

import re
from typing import Final

from cratepy.errors import SQLParseError
from cratepy.functions.signatures import Declaration, signatures

#: Matches the start of a bracket expression, in which a ``]`` that comes first is an ordinary character.
_BRACKET_START: Final = re.compile(r"\[\^?\]?")
_TRANSLATED: Final = {"%": ".*", "_": ".", "(": "(?:", "\\": r"\\", ".": r"\.", "^": r"\^", "$": r"\$"}
#: What the first and the second escaped double quote become. They mark the part that ``substring`` returns.
_SEPARATORS: Final = ("){1,1}?(", "){1,1}(?:")


def similar_to_regex(pattern: str, escape: str = "\\", *, has_lazy_start: bool = False) -> str:
    """Translate a pattern of SIMILAR TO into a regular expression of PostgreSQL that matches whole strings.

    With ``has_lazy_start``, the quantifiers before the first separator take as little as they can. PostgreSQL's engine
    gets that from the separator alone, but one that backtracks does not.
    """
    if len(escape) > 1:
        raise SQLParseError("ESCAPE must be a single character")
    pieces, separators = ["^(?:"], iter(_SEPARATORS)
    position = brackets = 0
    is_lazy = has_lazy_start and bool(escape) and f'{escape}"' in pattern
    while position < len(pattern):
        piece, size = pattern[position], 1
        if piece == escape:
            following, size = pattern[position + 1 : position + 2], 2
            piece = following and f"\\{following}"
            if following == '"' and not brackets and not (piece := next(separators, "")):
                raise SQLParseError(
                    "SQL regular expression may not contain more than two escape-double-quote separators"
                )
            is_lazy &= piece not in _SEPARATORS
        elif brackets:
            is_class = piece == "[" and pattern[position + 1 : position + 2] in (":", ".", "=")
            brackets += is_class - (piece == "]")
            piece = piece.replace("\\", r"\\")
        elif start := _BRACKET_START.match(pattern, position):
            piece, size, brackets = start[0], len(start[0]), 1
        else:
            is_repeated = piece in "%*+?}" and pattern[position + 1 : position + 2] != "?"
            is_marker = piece == "?" and pieces[-1] in (".*", "*", "+", "?", "}")
            piece = _TRANSLATED.get(piece, piece) + "?" * (is_lazy and is_repeated and not is_marker)
        pieces.append(piece)
        position += size
    return "".join(pieces) + ")$"


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="similar_to_escape", signatures=signatures("text -> text", "text,text -> text"), row=similar_to_regex
    ),
    Declaration(
        name="_similar_part_pattern",
        signatures=signatures("text,text -> text", protocol_level=13),
        row=lambda pattern, escape: similar_to_regex(pattern, escape, has_lazy_start=True),
    ),
)
