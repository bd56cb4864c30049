"""Fetches query results over both protocols, and compares the results of two databases.

Results are compared as multisets unless the order matters, and floats to a relative 1e-9.
"""

from __future__ import annotations

import datetime
import decimal
import math
import time
from collections.abc import Sequence
from typing import Any

import psycopg

from harness.processes import Node

Row = tuple[Any, ...]


def normal(value: Any) -> Any:
    """Normalize a value so that all protocols and DuckDB can be compared.

    Timestamps become milliseconds since the epoch.
    """
    if isinstance(value, datetime.datetime):
        if value.tzinfo is None:
            value = value.replace(tzinfo=datetime.UTC)
        return round(value.timestamp() * 1000)
    if isinstance(value, datetime.date):
        return round(datetime.datetime(value.year, value.month, value.day, tzinfo=datetime.UTC).timestamp() * 1000)
    if isinstance(value, decimal.Decimal):
        return int(value) if value == value.to_integral_value() else float(value)
    if isinstance(value, list | tuple):
        return [normal(item) for item in value]
    return value


def same(left: Any, right: Any) -> bool:
    """Return True if two values are equal after normalization, allowing for rounding errors."""
    left, right = normal(left), normal(right)
    if isinstance(left, list) and isinstance(right, list):
        return len(left) == len(right) and all(map(same, left, right))
    if isinstance(left, bool) or isinstance(right, bool):
        return left is right
    if isinstance(left, int | float) and isinstance(right, int | float):
        return math.isclose(left, right, rel_tol=1e-9, abs_tol=1e-12) or (math.isnan(left) and math.isnan(right))
    return bool(left == right)


def difference(ours: Sequence[Row], theirs: Sequence[Row], *, is_ordered: bool) -> str | None:
    """Return a description of the first difference between two results, or None if they are equal."""
    if len(ours) != len(theirs):
        return f"{len(ours)} rows instead of {len(theirs)}"
    left = [tuple(row) for row in ours]
    right = [tuple(row) for row in theirs]
    if not is_ordered:
        left, right = sorted(left, key=_sort_key), sorted(right, key=_sort_key)
    for index, (mine, other) in enumerate(zip(left, right, strict=True)):
        if len(mine) != len(other) or not all(map(same, mine, other)):
            return f"row {index}: {mine} instead of {other}"
    return None


def _sort_key(row: Row) -> list[tuple[int, str]]:
    key = []
    for value in map(normal, row):
        if isinstance(value, int | float) and not isinstance(value, bool):
            key.append((1, f"{float(value):+032.6f}"))
        else:
            key.append((0 if value is not None else 2, str(value)))
    return key


def ask_postgres(node: Node, sql: str, *, schema: str = "doc") -> tuple[list[str], list[tuple[Any, ...]], float]:
    """Run the query over the PostgreSQL protocol, and return its column names, rows and duration in milliseconds."""
    address = f"host=127.0.0.1 port={node.psql_port} user=crate dbname={schema}"
    with psycopg.connect(address, autocommit=True) as connection:
        started = time.perf_counter()
        cursor = connection.execute(sql)
        rows = cursor.fetchall()
        milliseconds = (time.perf_counter() - started) * 1000
        return [column.name for column in cursor.description or ()], rows, milliseconds


def ask_http(node: Node, sql: str, *, schema: str = "doc") -> tuple[list[str], list[tuple[Any, ...]], float]:
    """Run the query over HTTP, and return its column names, rows and duration in milliseconds."""
    started = time.perf_counter()
    reply = node.sql(sql, schema=schema)
    milliseconds = (time.perf_counter() - started) * 1000
    return reply["cols"], [tuple(row) for row in reply["rows"]], milliseconds
