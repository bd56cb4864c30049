"""The index of the design decisions is complete, and nothing refers to a decision that does not exist."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[1]
FOLDER = ROOT / "docs/decisions"
DECISIONS = sorted(page for page in FOLDER.glob("*.md") if page.name != "README.md")
NUMBERS = [page.name[:4] for page in DECISIONS]


def _find_broken_references(text: str) -> list[str]:
    """Return the file names and numbers of decisions that the text mentions, and that do not exist."""
    names = re.findall(r"\b0\d{3}-[a-z][\w-]*\.md", text)
    mentions = re.findall(r"[Dd]ecisions?[\s/]((?:0\d{3}(?:,\s|\sand\s)?)+)", text)
    numbers = re.findall(r"\d+", " ".join(mentions))
    return [name for name in names if not (FOLDER / name).exists()] + [one for one in numbers if one not in NUMBERS]


def test_the_index_lists_every_decision_once_under_its_heading() -> None:
    listed = re.findall(r"^- \[(.*)\]\((.*)\)$", (FOLDER / "README.md").read_text(encoding="utf-8"), re.MULTILINE)
    headings = [(page.read_text(encoding="utf-8").splitlines()[0].removeprefix("# "), page.name) for page in DECISIONS]
    assert sorted(listed) == headings


def test_each_decision_has_a_number_of_its_own() -> None:
    assert len(set(NUMBERS)) == len(NUMBERS)
    assert [page.read_text(encoding="utf-8")[:8] for page in DECISIONS] == [f"# {number}: " for number in NUMBERS]


def test_pages_and_sources_refer_only_to_decisions_that_exist() -> None:
    sources = [
        path for folder in ("cratepy", "tests", "harness", "benchmarks") for path in (ROOT / folder).rglob("*.py")
    ]
    assert [
        f"{path.relative_to(ROOT)}: {reference}"
        for path in (*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"), *sources)
        if path != Path(__file__)
        for reference in _find_broken_references(path.read_text(encoding="utf-8"))
    ] == []


def test_broken_references_are_found() -> None:
    text = "[Decision 0001](0001-struts.md), 0001-structs.md, decisions 0023 and\n0004, docs/decisions/0015, port 0999"
    assert _find_broken_references(text) == ["0001-struts.md", "0004", "0015"]
