"""Tests that an inferred type never changes a value: on every write path, the value is read back equal or its row is
rejected.
"""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any, Final

import psycopg
import pytest
from psycopg import pq

from cratepy.model.catalog.sql_text import quote_literal
from harness.processes import Cluster, Node, SqlError
from tests import effort
from tests.processes.waiting import wait_until_green
from tests.processes.web import request

NUMBERS: Final = (0, 7, -3, 20.0, 99.25, -0.5, 1e-7, 1e300, 2**31, 2**53, 2**53 + 1, -(2**63), 2**70)
OTHERS: Final = (True, False, "01067", "17", "+49", "word", "1.50", "true", "2026-01-02", "2026-01-02T17:30:00+05:00")
ROUNDS: Final = 30

#: An id and the value of the column that a round writes.
Rows = list[tuple[int, Any]]


@dataclass(frozen=True)
class Target:
    """The target of the write paths: a column of a table, reached through one node."""

    node: Node
    connection: psycopg.Connection[Any]
    directory: Path
    table: str
    column: str

    @property
    def insert(self) -> str:
        return f"INSERT INTO {self.table} (id, {self.column})"

    def attempt(self, sql: str, **more: Any) -> None:
        """Run a statement. It may fail with a cast error, but with no other error."""
        try:
            self.node.sql(sql, **more)
        except SqlError as error:
            if "Cannot cast" not in str(error):
                raise


def literal(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{key} = {literal(part)}" for key, part in value.items()) + "}"
    if isinstance(value, list):
        return f"[{', '.join(map(literal, value))}]"
    return quote_literal(value) if isinstance(value, str) else json.dumps(value)


def cell(value: Any) -> str:
    """Return the value as a text format writes it."""
    return value if isinstance(value, str) else json.dumps(value)


def by_literals(to: Target, rows: Rows) -> None:
    to.attempt(f"{to.insert} VALUES {', '.join(f'({key}, {literal(value)})' for key, value in rows)}")


def by_queries(to: Target, rows: Rows) -> None:
    for key, value in rows:
        to.attempt(f"{to.insert} SELECT {key}, {literal(value)}")


def by_arguments(to: Target, rows: Rows) -> None:
    for row in rows:
        to.attempt(f"{to.insert} VALUES (?, ?)", args=list(row))


def by_bulk(to: Target, rows: Rows) -> None:
    to.attempt(f"{to.insert} VALUES (?, ?)", bulk_args=[list(row) for row in rows])


def by_unnest(to: Target, rows: Rows) -> None:
    rows = [row for row in rows if not isinstance(row[1], list)]
    # All elements of an array have one type in SQL.
    for kinds in ((int, float), (str,), (bool,), (dict,)):
        if some := [row for row in rows if type(row[1]) in kinds]:
            to.attempt(f"{to.insert} SELECT * FROM unnest(?, ?)", args=[list(part) for part in zip(*some, strict=True)])


def add_empty_rows(to: Target, rows: Rows) -> None:
    to.node.sql(f"INSERT INTO {to.table} (id) VALUES (?)", bulk_args=[[key] for key, _ in rows])


def by_updates(to: Target, rows: Rows) -> None:
    add_empty_rows(to, rows)
    for key, value in rows:
        to.attempt(f"UPDATE {to.table} SET {to.column} = {literal(value)} WHERE id = {key}")


def by_bulk_update(to: Target, rows: Rows) -> None:
    add_empty_rows(to, rows)
    to.attempt(f"UPDATE {to.table} SET {to.column} = ? WHERE id = ?", bulk_args=[[value, key] for key, value in rows])


def by_upserts(to: Target, rows: Rows) -> None:
    add_empty_rows(to, rows)
    change = f"ON CONFLICT (id) DO UPDATE SET {to.column} = excluded.{to.column}"
    to.attempt(f"{to.insert} VALUES (?, ?) {change}", bulk_args=[list(row) for row in rows])


def by_text_parameters(to: Target, rows: Rows) -> None:
    for key, value in rows:
        values = [str(key).encode(), cell(value).encode()]
        result = to.connection.pgconn.exec_params(f"{to.insert} VALUES ($1, $2)".encode(), values)
        assert result.status == pq.ExecStatus.COMMAND_OK or b"Cannot cast" in result.error_message


def by_copy_from_stdin(to: Target, rows: Rows) -> None:
    try:
        with to.connection.cursor().copy(f"COPY {to.table} (id, {to.column}) FROM STDIN") as copy:
            copy.write("".join(f"{key}\t{cell(value)}\n" for key, value in rows))
    except psycopg.Error as error:
        if "Cannot cast" not in str(error):
            raise


def json_file(to: Target, rows: Rows) -> str:
    return "".join(json.dumps({"id": key, to.column: value}) + "\n" for key, value in rows)


def csv_file(to: Target, rows: Rows) -> str:
    return f"id,{to.column}\n" + "".join(f"{key},{cell(value)}\n" for key, value in rows)


def copy_file(to: Target, text: str, extension: str) -> None:
    path = to.directory / f"rows.{extension}"
    path.write_text(text)
    to.attempt(f"COPY {to.table} FROM '{path}' WITH (shared = true)")


def upload(to: Target, text: str, extension: str) -> None:
    status, body = request(to.node, "POST", f"/_upload/{to.table}?format={extension}", text.encode())
    assert status == 200 or b"Cannot cast" in body, body


def by_json_file(to: Target, rows: Rows) -> None:
    copy_file(to, json_file(to, rows), "json")


def by_csv_file(to: Target, rows: Rows) -> None:
    copy_file(to, csv_file(to, rows), "csv")


def by_json_upload(to: Target, rows: Rows) -> None:
    upload(to, json_file(to, rows), "json")


def by_csv_upload(to: Target, rows: Rows) -> None:
    upload(to, csv_file(to, rows), "csv")


Writer = Callable[[Target, Rows], None]
WRITERS: Final[tuple[Writer, ...]] = (
    by_literals, by_queries, by_arguments, by_bulk, by_unnest, by_updates, by_bulk_update, by_upserts,
    by_json_file, by_json_upload,
)  # fmt: skip
#: These paths carry no types, so they are used only on existing scalar columns.
TEXT_WRITERS: Final[tuple[Writer, ...]] = (by_text_parameters, by_copy_from_stdin, by_csv_file, by_csv_upload)
#: Each function wraps a value for a column of a different shape.
SHAPES: Final[tuple[Callable[[Any], Any], ...]] = (
    lambda value: value,
    lambda value: [value],
    lambda value: {"k": value},
    lambda value: {"a": [{"b": {"k": [value]}}]},
)


def is_same(sent: Any, stored: Any) -> bool:
    """Return True if two JSON values are equal. Numbers are compared exactly, and true is not 1."""
    if isinstance(sent, dict):
        return (
            isinstance(stored, dict) and sent.keys() == stored.keys() and is_same([*sent.values()], [*stored.values()])
        )
    if isinstance(sent, list):
        return isinstance(stored, list) and len(sent) == len(stored) and all(map(is_same, sent, stored))
    return isinstance(sent, bool) == isinstance(stored, bool) and bool(sent == stored)


def readings_of(text: str) -> list[Any]:
    """Return what a cell of a text format may be stored as: itself, or the JSON value that it spells."""
    try:
        return [text, json.loads(text)]
    except ValueError:
        return [text]


def parse_strings(value: Any) -> Any:
    """Return the JSON value with each string that spells a JSON value replaced by that value."""
    if isinstance(value, dict):
        return {key: parse_strings(part) for key, part in value.items()}
    if isinstance(value, list):
        return [parse_strings(item) for item in value]
    return readings_of(value)[-1] if isinstance(value, str) else value


def unquote(value: Any) -> Any:
    """Return the JSON value with the strings that spell a number or a boolean exactly replaced by that value."""
    if isinstance(value, dict):
        return {key: unquote(part) for key, part in value.items()}
    if isinstance(value, list):
        return [unquote(item) for item in value]
    if isinstance(value, float) and value > 2**63:
        return int(Decimal(repr(value)))  # A bulk request sends it as a numeric if it is among longer numbers.
    return json.loads(value) if value in ("17", "true") else value


@pytest.fixture
def connection(cluster: Cluster) -> Iterator[psycopg.Connection[Any]]:
    with psycopg.connect(cluster.nodes[1].dsn, autocommit=True) as opened:
        yield opened


@pytest.mark.parametrize("seed", [effort.seed(1)])
def test_each_value_comes_back_equal_or_is_refused(
    cluster: Cluster, connection: psycopg.Connection[Any], tmp_path: Path, seed: int
) -> None:
    chance, node, table = random.Random(seed), cluster.nodes[1], f"inferred_{seed}"
    node.sql(f"CREATE TABLE {table} (id INT PRIMARY KEY) CLUSTERED INTO 2 SHARDS WITH (column_policy = 'dynamic')")
    keys, stored_by, refused = iter(range(10**6)), set[Writer](), 0
    for number in range(ROUNDS):
        to, shape = Target(node, connection, tmp_path, table, f"v{number}"), SHAPES[number % len(SHAPES)]
        pool = chance.choice((NUMBERS, NUMBERS, NUMBERS + OTHERS))
        first = next(keys), shape(chance.choice((7, 7, 7, 0.5, "word", True)))
        by_arguments(to, [first])
        sent: dict[int, tuple[Writer, list[Any]]] = {first[0]: (by_arguments, [first[1]])}
        for way in chance.sample(WRITERS, 3) + list(TEXT_WRITERS if shape is SHAPES[0] else ()):
            rows = [(next(keys), shape(chance.choice(pool))) for _ in range(chance.randint(1, 3))]
            way(to, rows)
            for key, value in rows:
                sent[key] = way, readings_of(cell(value)) if way in TEXT_WRITERS else [value, unquote(value)]
            if chance.random() < 0.3:
                node.sql(f"REFRESH TABLE {table}")
        node.sql(f"REFRESH TABLE {table}")
        stored = dict(node.sql(f"SELECT id, {to.column} FROM {table} WHERE {to.column} IS NOT NULL")["rows"])
        for key, value in stored.items():
            way, allowed = sent[key]
            # An inferred text holds numbers and booleans in their JSON spelling.
            forms = value, parse_strings(value)
            assert any(is_same(one, form) for one in allowed for form in forms), (way.__name__, allowed, value, first)
            stored_by.add(way)
        if shape is SHAPES[2]:
            leaves = node.sql(f"SELECT id, {to.column}['k'] FROM {table} WHERE {to.column} IS NOT NULL")["rows"]
            assert all(is_same(stored[key]["k"], leaf) for key, leaf in leaves), (stored, leaves)
        refused += len(sent) - len(stored)
    assert stored_by == {*WRITERS, *TEXT_WRITERS}
    assert refused > 0
    node.sql(f"DROP TABLE {table}")


def test_concurrent_writers_race_with_a_widening_and_every_copy_has_their_values(cluster: Cluster) -> None:
    """The nodes send a small integer, a fraction, and an integer that no double can hold.

    One of the last two must be rejected.
    """
    first = cluster.nodes[0]
    first.sql("CREATE TABLE inferred_race (id INT, o OBJECT) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 2)")
    wait_until_green(first)
    names = [f"k{number}" for number in range(8)]
    first.sql("INSERT INTO inferred_race VALUES (0, ?)", args=[dict.fromkeys(names, 1)])

    def write(node: Node, name: str, value: float) -> bool:
        try:
            node.sql("INSERT INTO inferred_race VALUES (1, ?)", args=[{name: value}])
        except SqlError as error:
            if "was inferred" not in str(error):
                raise
            return False
        return True

    values, expected = (2, 0.5, 2**53 + 1), {}
    with ThreadPoolExecutor(3) as threads:
        for name in names:
            written = list(threads.map(write, cluster.nodes, [name] * 3, values))
            assert written in ([True, True, False], [True, False, True])
            expected[name] = sorted(
                [1, *(value for value, is_written in zip(values, written, strict=True) if is_written)]
            )
    first.sql("REFRESH TABLE inferred_race")
    for node in cluster.nodes:
        for name in names:
            found = node.sql(f"SELECT o['{name}'] FROM inferred_race WHERE o['{name}'] > 0 ORDER BY 1")["rows"]
            assert [value for (value,) in found] == expected[name]
    first.sql("DROP TABLE inferred_race")


def test_a_prepared_statement_still_takes_binary_integers_after_its_column_was_widened(
    cluster: Cluster, connection: psycopg.Connection[Any]
) -> None:
    node, raw = cluster.nodes[1], connection.pgconn
    node.sql(
        "CREATE TABLE inferred_prepared (id INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')"
    )
    node.sql("INSERT INTO inferred_prepared (id, n) VALUES (1, 1)")
    raw.prepare(b"add", b"INSERT INTO inferred_prepared (id, n) VALUES (3, $1)")
    raw.prepare(b"find", b"SELECT id FROM inferred_prepared WHERE n = $1")
    connection.execute("PREPARE add_too AS INSERT INTO inferred_prepared (id, n) VALUES (2, $1)")
    connection.execute("EXECUTE add_too (0.5)")
    five = [(5).to_bytes(8, "big")]
    assert raw.exec_prepared(b"add", five, [1]).status == pq.ExecStatus.COMMAND_OK
    node.sql("REFRESH TABLE inferred_prepared")
    assert node.sql("SELECT n FROM inferred_prepared ORDER BY id")["rows"] == [[1], [0.5], [5]]
    assert raw.exec_prepared(b"find", five, [1]).get_value(0, 0) == b"3"
    node.sql("DROP TABLE inferred_prepared")


def test_the_first_value_of_a_mixed_bulk_request_gives_a_new_column_its_type(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    node.sql("CREATE TABLE inferred_mixed (id INT) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')")
    rows = [[1, 1], [2, "01067"], [3, 2.5], [4, "21"]]
    results = node.sql("INSERT INTO inferred_mixed (id, n) VALUES (?, ?)", bulk_args=rows)["results"]
    assert ["error" in result for result in results] == [False, True, False, False]
    node.sql("REFRESH TABLE inferred_mixed")
    assert node.sql("SELECT n FROM inferred_mixed ORDER BY id")["rows"] == [[1], [2.5], [21]]
    node.sql("DROP TABLE inferred_mixed")
