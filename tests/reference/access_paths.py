"""Generates the tables of access paths in docs/architecture/indexes.md from their records."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

from cratepy.model.settings.access_paths import FORMER_NAMES, AccessPath

PAGE = Path(__file__).parents[2] / "docs/architecture/indexes.md"


def build_page() -> str:
    """Return the page with the current rows in each table. Workloads and savings are entered by hand, and are kept."""
    page = PAGE.read_text(encoding="utf-8")
    old_rows = re.findall(r"^\| `(\w+)` \| (.*?) \| .* \| (\d+ %) \|$", page, re.MULTILINE)
    measured = {name: (workload, saving) for name, workload, saving in old_rows}
    paths = []
    for path in AccessPath:
        workload, saving = measured.get(path.value, ("", ""))
        paths.append((f"`{path}`", workload, _summarize(path.description), saving))
    former = [(f"`{name}`", f"`{path}`" if path else "Nothing") for name, path in sorted(FORMER_NAMES.items())]
    return _replace_rows(_replace_rows(page, "Path", paths), "Former name", former)


def write_page() -> None:
    PAGE.write_text(build_page(), encoding="utf-8")


def _summarize(description: str) -> str:
    """Return the first sentence, without its links."""
    first_sentence = description.partition(". ")[0]
    return re.sub(r"\[(.*?)\]\(.*?\)", r"\1", first_sentence)


def _replace_rows(page: str, first_heading: str, rows: Sequence[tuple[str, ...]]) -> str:
    table = re.search(rf"^\| {first_heading} \|.*\n.*\n((?:\|.*\n)*)", page, re.MULTILINE)
    assert table is not None, f"the page has no table that starts with {first_heading}"
    return page[: table.start(1)] + "".join(f"| {' | '.join(row)} |\n" for row in rows) + page[table.end(1) :]


if __name__ == "__main__":
    write_page()
