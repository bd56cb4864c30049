"""Tests that the extreme values of every type, written through every write path, survive a crash and a restart.

A bug here loses more than the row: a value that the translog accepts but no segment can hold keeps the shard closed
permanently.
"""

from __future__ import annotations

import csv
import json
import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from harness.processes import Cluster, Node

_ROWS: Final = 13
_TEXTS: Final = [
    "",
    " ",
    "\0",
    "a\0b",
    "\ud7ff\ue000\uffff",
    "😀" * 40,
    "\\xe9",
    '"',
    "'",
    "\r\n",
    "NULL",
    "x" * 8_000,
    "\x7f\x80",
]
#: Each column's type and values, as they are represented over HTTP.
_VALUES: Final[dict[str, tuple[str, list[Any]]]] = {
    "bo": ("BOOLEAN", [True, False]),
    "c": ("BYTE", [-128, 127, 0]),
    "sm": ("SMALLINT", [-(2**15), 2**15 - 1]),
    "i": ("INTEGER", [-(2**31), 2**31 - 1]),
    "b": ("BIGINT", [-(2**63), 2**63 - 1, 2**53 + 1]),
    "r": ("REAL", [3.4028235e38, -0.0, 1.5]),
    "d": ("DOUBLE PRECISION", [1.7976931348623157e308, 5e-324, -0.0]),
    "t": ("TEXT", _TEXTS),
    "v": ("VARCHAR(5)", ["", "ab\0", "😀😀😀😀😀"]),
    "ts": ("TIMESTAMP WITH TIME ZONE", [253_402_300_799_999, -62_135_596_800_000, 0, -1]),
    "tw": ("TIMESTAMP WITHOUT TIME ZONE", [253_402_300_799_999, -1]),
    "ip": ("IP", ["::1", "255.255.255.255", "0.0.0.0"]),
    "p": ("GEO_POINT", [[-180.0, -90.0], [180.0, 90.0], [0.0, 0.0]]),
    "o": (
        "OBJECT(DYNAMIC) AS (a TEXT, n BIGINT)",
        [{}, {"a": "\0"}, {"a": "", "n": -(2**63)}, {"a": "😀", "n": 2**63 - 1}],
    ),
    "g": ("OBJECT(IGNORED)", [{"": 1}, {"x": {"y": ["\0", None, 1.5]}}, {"a.b": True}]),
    "bs": ("ARRAY(BIGINT)", [[], [None], [-(2**63), 2**63 - 1, None]]),
    "tt": ("ARRAY(TEXT)", [[], ["", None, "\0", "😀"], ["a,b", '"', "{}", "NULL"]]),
    "f": ("FLOAT_VECTOR(2)", [[0.0, 1.5], [3.4028235e38, -0.0]]),
}
_NAMES: Final = tuple(_VALUES)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("edges"), size=1) as running:
        yield running


def make_rows(seed: int) -> list[list[Any]]:
    """Return rows with a key and a value for every column.

    The rows cycle through each column's values, and one value in eight is NULL.
    """
    chance = random.Random(seed)
    rows: list[list[Any]] = []
    for key in range(_ROWS):
        values = [None if chance.random() < 1 / 8 else found[key % len(found)] for _, found in _VALUES.values()]
        rows.append([key, *values])
    return rows


def by_arguments(node: Node, table: str, rows: list[list[Any]], _directory: Path) -> None:
    for row in rows:
        node.sql(f"INSERT INTO {table} VALUES ({_marks()})", row)


def by_bulk(node: Node, table: str, rows: list[list[Any]], _directory: Path) -> None:
    results = node.sql(f"INSERT INTO {table} VALUES ({_marks()})", bulk_args=rows)["results"]
    assert [result["rowcount"] for result in results] == [1] * len(rows)


def by_upsert(node: Node, table: str, rows: list[list[Any]], _directory: Path) -> None:
    sets = ", ".join(f"{name} = excluded.{name}" for name in _NAMES)
    for row in rows:
        node.sql(f"INSERT INTO {table} (id) VALUES (?)", row[:1])
        node.sql(f"INSERT INTO {table} VALUES ({_marks()}) ON CONFLICT (id) DO UPDATE SET {sets}", row)


def by_update(node: Node, table: str, rows: list[list[Any]], _directory: Path) -> None:
    sets = ", ".join(f"{name} = ?" for name in _NAMES)
    for key, *values in rows:
        node.sql(f"INSERT INTO {table} (id) VALUES (?)", [key])
        assert node.sql(f"UPDATE {table} SET {sets} WHERE id = ?", [*values, key])["rowcount"] == 1


def by_select(node: Node, table: str, rows: list[list[Any]], directory: Path) -> None:
    node.sql(f"CREATE TABLE {table}_source ({_columns()})")
    by_bulk(node, f"{table}_source", rows, directory)
    node.sql(f"REFRESH TABLE {table}_source")
    node.sql(f"INSERT INTO {table} SELECT * FROM {table}_source")


def by_postgres(placeholder: str) -> Callable[[Node, str, list[list[Any]], Path], None]:
    """Return a writer that uses the PostgreSQL protocol.

    ``%t`` sends text, which cannot contain NUL, and ``%b`` binary. The remaining values are set over HTTP.
    """

    def write(node: Node, table: str, rows: list[list[Any]], _directory: Path) -> None:
        with psycopg.connect(f"host=127.0.0.1 port={node.psql_port} user=crate dbname=doc", autocommit=True) as client:
            for key, *values in rows:
                plain = {
                    name: value
                    for name, value in zip(_NAMES, values, strict=True)
                    if name in ("bo", "sm", "i", "b", "d", "t", "v") and (placeholder == "%b" or "\0" not in str(value))
                }
                marks = ", ".join([placeholder] * len(plain))
                names = ", ".join(plain)
                client.execute(f"INSERT INTO {table} (id, {names}) VALUES ({key}, {marks})", list(plain.values()))
                rest = [name for name in _NAMES if name not in plain]
                sets = ", ".join(f"{name} = ?" for name in rest)
                others = [value for name, value in zip(_NAMES, values, strict=True) if name in rest]
                node.sql(f"UPDATE {table} SET {sets} WHERE id = ?", [*others, key])

    return write


def by_json_file(node: Node, table: str, rows: list[list[Any]], directory: Path) -> None:
    path = directory / f"{table}.json"
    path.write_text("".join(json.dumps(dict(zip(("id", *_NAMES), row, strict=True))) + "\n" for row in rows))
    _copy(node, table, path, len(rows))


def by_csv_file(node: Node, table: str, rows: list[list[Any]], directory: Path) -> None:
    """Write the rows through a CSV file.

    CSV cannot distinguish NULL from an empty string and has no vectors, so those columns are set by UPDATE.
    """
    path, others = directory / f"{table}.csv", ("t", "v", "f")
    names = [name for name in _NAMES if name not in others]
    with path.open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["id", *names])
        for key, *values in rows:
            cells = [value for name, value in zip(_NAMES, values, strict=True) if name not in others]
            writer.writerow([key, *(_cell(value) for value in cells)])
    _copy(node, table, path, len(rows), "empty_string_as_null = true")
    for key, *values in rows:
        found = dict(zip(_NAMES, values, strict=True))
        sets = ", ".join(f"{name} = ?" for name in others)
        node.sql(f"UPDATE {table} SET {sets} WHERE id = ?", [*(found[name] for name in others), key])


def _cell(value: Any) -> Any:
    return json.dumps(value) if isinstance(value, list | dict | bool) else value


def by_parquet_file(node: Node, table: str, rows: list[list[Any]], directory: Path) -> None:
    columns = dict(zip(("id", *_NAMES), zip(*rows, strict=True), strict=True))
    arrays = {
        name: pa.array([json.dumps(value) if isinstance(value, dict) else value for value in values])
        for name, values in columns.items()
    }
    path = directory / f"{table}.parquet"
    pq.write_table(pa.table(arrays), path)
    _copy(node, table, path, len(rows))


def _copy(node: Node, table: str, path: Path, count: int, option: str = "") -> None:
    options = f" WITH ({option})" if option else ""
    ((_, _, written, failed, errors),) = node.sql(f"COPY {table} FROM ?{options} RETURN SUMMARY", [str(path)])["rows"]
    assert (written, failed) == (count, 0), errors


def _marks() -> str:
    return ", ".join("?" * (len(_NAMES) + 1))


def _columns() -> str:
    return ", ".join(["id INTEGER PRIMARY KEY", *(f"{name} {kind}" for name, (kind, _) in _VALUES.items())])


WRITERS: Final[dict[str, Callable[[Node, str, list[list[Any]], Path], None]]] = {
    "arguments": by_arguments,
    "bulk": by_bulk,
    "upserts": by_upsert,
    "updates": by_update,
    "selects": by_select,
    "texts": by_postgres("%t"),
    "binary": by_postgres("%b"),
    "json": by_json_file,
    "csv": by_csv_file,
    "parquet": by_parquet_file,
}


def test_every_written_value_is_unchanged_after_a_crash(cluster: Cluster, tmp_path: Path) -> None:
    node, rows = cluster.nodes[0], make_rows(seed=1)
    for way, write in WRITERS.items():
        node.sql(f"CREATE TABLE {way} ({_columns()}) CLUSTERED INTO 2 SHARDS")
        write(node, way, rows, tmp_path)
    wanted = [json.dumps(row) for row in rows]

    def check(why: str) -> None:
        for way in WRITERS:
            names = ", ".join(("id", *_NAMES))
            by_key = [node.sql(f"SELECT {names} FROM {way} WHERE id = ?", [row[0]])["rows"][0] for row in rows]
            assert [json.dumps(row) for row in by_key] == wanted, f"{way} by key {why}"
            node.sql(f"REFRESH TABLE {way}")
            by_scan = node.sql(f"SELECT {names} FROM {way} ORDER BY id")["rows"]
            assert [json.dumps(row) for row in by_scan] == wanted, f"{way} by scan {why}"

    node.kill()
    node.start()
    cluster.wait_ready()
    check("after replay")
    node.stop()
    node.start()
    cluster.wait_ready()
    check("from segments")
    assert {row[0] for row in node.sql("SELECT DISTINCT health FROM sys.health")["rows"]} == {"GREEN"}


def test_only_the_row_with_an_invalid_encoding_is_rejected(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.nodes[0]
    node.sql("CREATE TABLE notes (id INTEGER, msg TEXT) CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO notes VALUES (1, 'old')")
    (tmp_path / "lines.json").write_bytes(b'{"id": 2, "msg": "tea"}\n{"id": 3, "msg": "Caf\xe9"}\n')
    texts = pa.array([b"tea", b"M\xfcller"], pa.binary()).view(pa.string())
    pq.write_table(pa.table({"id": [4, 5], "msg": texts}), tmp_path / "rows.parquet")
    for name in ("lines.json", "rows.parquet"):
        copied = node.sql("COPY notes FROM ? RETURN SUMMARY", [str(tmp_path / name)])
        ((_, _, written, failed, errors),) = copied["rows"]
        assert (written, failed) == (1, 1)
        ((message, found),) = errors.items()
        assert "UTF-8" in message or "utf-8" in message
        assert found["line_numbers"] == [2]
    node.sql("REFRESH TABLE notes")
    wanted = [[1, "old"], [2, "tea"], [4, "tea"]]
    assert node.sql("SELECT id, msg FROM notes ORDER BY id")["rows"] == wanted
    node.kill()
    node.start()
    cluster.wait_ready()
    assert node.sql("SELECT id, msg FROM notes ORDER BY id")["rows"] == wanted
