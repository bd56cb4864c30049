"""Generates the tables of docs/architecture/access-paths.md from the records of the access paths."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

from cratepy.model.settings.access_paths import FORMER_NAMES, AccessPath

PAGE = Path(__file__).parents[2] / "docs/architecture/access-paths.md"


def build_page() -> str:
    """Return the page with the current rows below the header of each table."""
    paths = [
        (
            f"`{path}`",
            ", ".join(path.serves) + ("" if path.supports_transactions else ", without transactions"),
            path.description,
            re.sub(r"[\w.]+", r"`\g<0>`", path.modules),
            path.when_closed,
        )
        for path in AccessPath
    ]
    former = [(f"`{name}`", f"`{path}`" if path else "Nothing") for name, path in sorted(FORMER_NAMES.items())]
    return _replace_rows(_replace_rows(PAGE.read_text(encoding="utf-8"), "Name", paths), "Former name", former)


def write_page() -> None:
    PAGE.write_text(build_page(), encoding="utf-8")


def _replace_rows(page: str, first_heading: str, rows: Sequence[tuple[str, ...]]) -> str:
    table = re.search(rf"^\| {first_heading} \|.*\n.*\n((?:\|.*\n)*)", page, re.MULTILINE)
    assert table is not None, f"the page has no table that starts with {first_heading}"
    return page[: table.start(1)] + "".join(f"| {' | '.join(row)} |\n" for row in rows) + page[table.end(1) :]


if __name__ == "__main__":
    write_page()
