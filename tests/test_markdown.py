"""The Markdown files are readable as plain text."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).parents[1]
LINE_LENGTH_MAX = 120


def _long_prose_lines(text: str) -> Iterator[int]:
    """Yield the numbers of the lines that are too long. Code, table rows and lone links cannot be wrapped."""
    is_code = False
    for number, line in enumerate(text.splitlines(), 1):
        content = line.strip()
        if content.startswith("```"):
            is_code = not is_code
        elif len(line) > LINE_LENGTH_MAX and not is_code and not re.fullmatch(r"\|.*|\W*\[[^]]*\]\(\S*\)\W*", content):
            yield number


def test_only_prose_counts_as_too_long() -> None:
    words = "word " * 25
    lines = [words, "```", words, "```", f"| {words} |", f"[{words}](page.md).", f"[a](page.md) {words}", "x" * 120]
    assert list(_long_prose_lines("\n".join(lines))) == [1, 7]


def test_lines_of_prose_are_not_too_long() -> None:
    pages = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]
    assert not [
        f"{page.relative_to(ROOT)}:{number}"
        for page in pages
        for number in _long_prose_lines(page.read_text(encoding="utf-8"))
    ]
