"""Defines two tables whose rows fill several batches, segments and partitions of the engine.

Some faults need many rows: the order in which batches arrive, or in which floats are added, cannot vary with a dozen.
Each database computes the rows from their ids, so filling is cheap, and it is done once.
"""

from __future__ import annotations

from typing import Final

from tests.fuzz.databases import Database

#: The number of rows of each table. ``large`` has more than two batches, and more than the engine runs on one thread.
#: A statement that returns rows or runs a subquery for each one should read ``medium``, or a range of ids.
ROWS: Final = {"large": 20_000, "medium": 600}
#: The type of each column, and its value as an expression of ``g``, which is a bigint.
COLUMNS: Final = {
    "id": ("INTEGER PRIMARY KEY", "g"),
    "shop": ("INTEGER", "g % 50"),
    "region": ("TEXT", "'r' || CAST(g % 5 AS TEXT)"),
    "num": ("INTEGER", "nullif(g * 7 % 11, 10) - 3"),
    # Sums of these are inexact, and those of different rows are not equal.
    "amount": ("DOUBLE PRECISION", "CAST(g * g * 7919 % 1000000007 AS DOUBLE PRECISION) / 1000003"),
    # These are large and close to each other, as the milliseconds since 1970 of one second are.
    "ms": ("BIGINT", "1700000000000 + g * g % 997"),
    "hops": ("INTEGER[]", "CAST(ARRAY[g * 31 % 97, g % 13, g * 17 % 89, g % 7] AS INTEGER[])"),
    # Equal lengths are written in different ways.
    "waited": (
        "INTERVAL",
        "CASE g % 6 WHEN 0 THEN INTERVAL '1 day' WHEN 1 THEN INTERVAL '24 hours' WHEN 2 THEN INTERVAL '1 month' "
        "WHEN 3 THEN INTERVAL '30 days' WHEN 4 THEN INTERVAL '90 minutes' END",
    ),
}
#: The rows are written in this many parts: a merged segment, a new one, and the write buffer.
_PARTS: Final = 3


def create_tables(database: Database, more: str = "") -> None:
    """Create and fill the tables. ``more`` ends each CREATE TABLE."""
    columns = ", ".join(f"{name} {declared}" for name, (declared, _) in COLUMNS.items())
    values = ", ".join(value for _, value in COLUMNS.values())
    for name, count in ROWS.items():
        database.do(f"DROP TABLE IF EXISTS {name} CASCADE")
        database.do(f"CREATE TABLE {name} ({columns}){more}")
        for part in range(_PARTS):
            ids = f"generate_series(CAST({part} AS BIGINT), {count - 1}, {_PARTS})"
            database.do(f"INSERT INTO {name} SELECT {values} FROM {ids} AS s (g)")
            if part < _PARTS - 1:
                database.build_segments(name, is_merged=part == 0)
        database.refresh(name)
        database.do("ANALYZE" if database.is_ours else f"ANALYZE {name}")
