"""Generates small tables of random rows, with few distinct values, NULLs and extremes. Some tables are empty."""

from __future__ import annotations

import random
from typing import Final

#: The number of statements that share one set of tables. Filling the tables costs as much as several queries.
SEEDS_PER_TABLES: Final = 200
#: The kind and type of each column. The extremes of ``big`` are compared, counted and sorted, but not computed with.
COLUMNS: Final = {
    "id": ("integer", "INTEGER PRIMARY KEY"),
    "num": ("integer", "INTEGER"),
    "alt": ("integer", "INTEGER"),
    "big": ("bigint", "BIGINT"),
    "dbl": ("double", "DOUBLE PRECISION"),
    "dec": ("numeric", "NUMERIC(12, 2)"),
    "txt": ("text", "TEXT"),
    "yes": ("boolean", "BOOLEAN"),
    "at": ("timestamp", "TIMESTAMP"),
}
#: The SQL type name of each kind.
TYPES: Final = {kind: declared.split(" PRIMARY")[0] for kind, declared in COLUMNS.values()}
SPECIAL_FLOATS: Final = ("NaN", "Infinity", "-Infinity", "-0.0")
#: The constants of each kind, as SQL.
VALUES: Final = {
    "integer": ("-3", "-1", "0", "1", "2", "3", "7"),
    "bigint": ("-9223372036854775807", "-1", "0", "1", "2", "2147483648", "9223372036854775807"),
    "double": (
        *("-1000000000.0", "-0.25", "0.0", "0.5", "1.0", "2.25"),
        *(f"CAST('{text}' AS DOUBLE PRECISION)" for text in SPECIAL_FLOATS),
    ),
    "numeric": tuple(
        f"CAST({number} AS NUMERIC(12, 2))" for number in ("-1.5", "0", "0.01", "1", "2.25", "1000000000")
    ),
    "text": ("''", "'a'", "'b'", "'ab'", "'Ab'", "'a%'", "'é'", "'10'", "'it''s'", "' a'"),
    "boolean": ("TRUE", "FALSE"),
    "timestamp": tuple(
        f"CAST('{text}' AS TIMESTAMP)"
        for text in (
            "1700-05-05",
            "1969-12-31 23:59:59.999",
            "1970-01-01",
            "2024-02-29 12:30:00",
            "2199-12-31 23:59:59",
        )
    ),
}
NAMES: Final = ("t1", "t2", "t3")
#: A table has at most this many rows, and its ids are below this number.
ROWS_MAX: Final = 12


def random_rows(chance: random.Random) -> list[tuple[str, str]]:
    """Return random rows for all tables, as (table name, row SQL) pairs."""
    sizes = (0, 1, 4, *(7, 10, 10, ROWS_MAX, ROWS_MAX) * 4)
    rows = [(name, random_row(chance, key)) for name in NAMES for key in range(chance.choice(sizes))]
    # Rows that are stored in the order of their ids would hide a missing sort.
    chance.shuffle(rows)
    return rows


def random_row(chance: random.Random, key: int) -> str:
    values = [str(key)]
    for kind, _ in list(COLUMNS.values())[1:]:
        values.append("NULL" if chance.random() < 0.2 else chance.choice(VALUES[kind]))
    return f"({', '.join(values)})"


def create_statement(name: str, more: str = "") -> str:
    columns = ", ".join(f'"{column}" {declared}' for column, (_, declared) in COLUMNS.items())
    return f"CREATE TABLE {name} ({columns}){more}"
