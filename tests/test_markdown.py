"""The Markdown files are readable as plain text, and they and the sources name only what the other has."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from tests.named_limits import limits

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


def test_the_page_of_limits_names_only_constants_that_exist() -> None:
    rows = re.findall(r"([^|\n]*)\|$", (ROOT / "docs/reference/limits.md").read_text(encoding="utf-8"), re.MULTILINE)
    names = set(re.findall(r"`([A-Z_]+)`", " ".join(rows)))
    assert names
    assert names - set(vars(limits)) == set()


def test_sources_name_only_pages_that_exist() -> None:
    sources = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "cratepy").rglob("*.py"))
    assert [page for page in set(re.findall(r"\bdocs/[\w./-]+\.md", sources)) if not (ROOT / page).exists()] == []
