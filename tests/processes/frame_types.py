"""Checks the table of the types of frames in ``docs/reference/python.md`` against a node."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import cratepy

_MANUAL = Path(__file__).parents[2] / "docs/reference/python.md"


def check_manual(db, heading, samples, make_frame):
    """Insert a sample of each type under a heading, twice, and compare the column's type and values with the manual.

    ``samples`` has a pair for each entry of the table: the column, and the values that a query returns for it.
    """
    section = _MANUAL.read_text().partition("### Types of frames")[2].partition("\n## ")[0]
    header, _, *rows = (re.split(r" ?\| ?", line)[1:-1] for line in section.splitlines() if line.startswith("|"))
    promised = {
        entry.replace("`", ""): row[-1] for row in rows for entry in row[header.index(heading)].split(", ") if entry
    }
    assert promised.keys() == samples.keys()
    for name in (name for name, outcome in promised.items() if outcome == "refused"):
        with pytest.raises(cratepy.DataError, match='column "v"'):
            db.insert("refused", make_frame({"v": samples[name][0]}))
        del samples[name]
    columns = {f"c{number}": column for number, (column, _) in enumerate(samples.values())}
    for first in (0, 2):
        warnings = db.insert("types", make_frame({"n": [first, first + 1], **columns})).warnings
    result = db.sql("SELECT * FROM types ORDER BY n")
    found = dict(zip(result.columns, map(list, zip(*result.rows(), strict=True)), strict=True))
    query = "SELECT column_name, data_type FROM information_schema.columns WHERE table_schema = current_schema"
    types = dict(db.sql(query).rows())
    for column, (name, (_, values)) in zip(columns, samples.items(), strict=True):
        if promised[name].startswith("none"):
            assert column not in found
            assert f'"{column}"' in warnings.pop()
            continue
        is_array = promised[name].startswith("an array")
        assert types[column].endswith("_array") if is_array else f"`{types[column]}`" in promised[name], (
            name,
            types[column],
        )
        assert found[column] == values * 2, (name, found[column])
    assert not warnings, warnings
