"""Tests that the product has no variable whose name says nothing about what it holds."""

from __future__ import annotations

import ast
import re
from pathlib import Path

ROOT = Path(__file__).parents[1]
#: Write ``for segment in segments``, and not ``for one in segments``.
VAGUE_NAMES = ("one", "own")
#: Only the lines that may bind such a name make a file worth parsing.
_MENTION = re.compile(rf"\b(?:{'|'.join(VAGUE_NAMES)})\b(?! (?!in\b|for\b|if\b)[a-z])")


def find_vague_names(source: str) -> list[int]:
    """Return the numbers of the lines that bind a variable, a parameter or a field with a vague name."""
    if not _MENTION.search(source):
        return []
    lines = []
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Name(id=name, ctx=ast.Store()) | ast.arg(arg=name) | ast.MatchAs(name=name) if name in VAGUE_NAMES:
                lines.append(node.lineno)
    return sorted(lines)


def test_variables_are_named_for_what_they_hold() -> None:
    assert [
        f"{path.relative_to(ROOT)}:{line}"
        for path in sorted((ROOT / "cratepy").rglob("*.py"))
        for line in find_vague_names(path.read_text(encoding="utf-8"))
    ] == []


def test_each_way_to_bind_a_vague_name_is_found() -> None:
    for source in ("own = 1", "[1 for one in x]", "lambda one: 1", "(one := 1)", "match x:\n  case (one, _): pass"):
        assert len(find_vague_names(source)) == 1, source
    assert find_vague_names("owner = 'one'  # its own, or one.") == []
