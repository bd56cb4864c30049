"""Extracts the SQL statements from a page of the manual."""

from __future__ import annotations

import re
from pathlib import Path


def sql_blocks(page: str) -> list[list[str]]:
    """Return the statements of each SQL block of a page below ``docs/``."""
    text = (Path(__file__).parents[2] / "docs" / page).read_text()
    blocks = re.findall(r"^```sql\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    return [[part.strip() for part in block.split(";\n") if part.strip()] for block in blocks]
