"""Tests that groups of Binds keep their values when they are joined."""

from __future__ import annotations

import random
import struct

from cratepy.protocols.postgres.repeated_binds import RepeatedBinds, concat_binds, locate_parameters
from tests import effort

Rows = list[list[bytes | None]]


def _locate(rows: Rows) -> RepeatedBinds:
    """Locate the rows in a buffer that has other bytes before, between and after them."""
    buffer, starts, ends = b"before", [], []
    for row in rows:
        starts.append(len(buffer))
        buffer += b"".join(struct.pack(">i", -1 if value is None else len(value)) + (value or b"") for value in row)
        ends.append(len(buffer))
        buffer += b"other"
    return locate_parameters(buffer, starts, ends, skipped=0, tail=b"", parameter_count=len(rows[0]))


def test_joined_groups_have_the_rows_of_all_groups() -> None:
    chance, values = random.Random(effort.seed(1)), [None, b"", b"a", b"\xff" * 9]
    for _ in range(200):
        width = chance.randrange(1, 4)
        groups: list[Rows] = [
            [chance.choices(values, k=width) for _ in range(chance.randrange(1, 4))]
            for _ in range(chance.randrange(1, 5))
        ]
        joined = concat_binds([_locate(rows) if chance.random() < 0.5 else rows for rows in groups])
        assert joined.rows() == [row for rows in groups for row in rows]
