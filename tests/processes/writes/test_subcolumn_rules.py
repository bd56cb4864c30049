"""Tests the defaults and constraints of sub-columns, in every kind of write."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from harness.processes import Cluster, SqlError


def test_every_write_applies_sub_column_defaults_and_constraints(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.nodes[0]
    node.sql(
        "CREATE TABLE ruled (id INTEGER PRIMARY KEY, o OBJECT AS (a INTEGER DEFAULT 2 + 3, t TEXT NOT NULL, "
        "n OBJECT AS (x TEXT DEFAULT gen_random_text_uuid()), ts TIMESTAMP DEFAULT '2020-01-01') , "
        "CHECK (o['a'] > 0)) CLUSTERED INTO 3 SHARDS"
    )
    given = {"t": "x", "n": {}}
    node.sql("INSERT INTO ruled VALUES (1, {t = 'x', n = {}})")
    node.sql("INSERT INTO ruled (id, o) VALUES (?, ?)", [2, given])
    node.sql("INSERT INTO ruled (id, o) VALUES (?, ?)", bulk_args=[[3, given], [4, {**given, "a": 5}]])
    node.sql("INSERT INTO ruled (id, o) SELECT 5, {t = 'x', n = {}}")
    node.sql("INSERT INTO ruled (id, o) VALUES (5, {t = 'x', n = {}}) ON CONFLICT (id) DO UPDATE SET o = excluded.o")
    file = tmp_path / "rows.json"
    file.write_text("".join(json.dumps({"id": key, "o": given}) + "\n" for key in (6, 7)))
    node.sql("COPY ruled FROM ?", [str(file)])
    node.sql("REFRESH TABLE ruled")
    rows = node.sql("SELECT id, o FROM ruled ORDER BY id")["rows"]
    assert [key for key, _ in rows] == list(range(1, 8))
    for _, document in rows:
        assert (document["a"], document["ts"], document["t"]) == (5, 1577836800000, "x")
    assert len({document["n"]["x"] for _, document in rows}) == 7
    node.sql("INSERT INTO ruled (id, o) VALUES (8, {t = 'y', a = null})")
    ((a, x),) = node.sql("SELECT o['a'], o['n']['x'] FROM ruled WHERE id = 8")["rows"]
    assert a is None, "a NULL that was given stays"
    assert x is not None, "the default of a part holds where the object around it is left out"
    for statement, words in (
        ("INSERT INTO ruled (id, o) VALUES (9, {a = 1})", "\"o\\['t'\\]\" must not be null"),
        ("INSERT INTO ruled (id) VALUES (9)", "\"o\\['t'\\]\" must not be null"),
        ("UPDATE ruled SET o['t'] = NULL WHERE id = 1", "\"o\\['t'\\]\" must not be null"),
        ("INSERT INTO ruled (id, o) VALUES (9, {t = 'x', a = 0})", "Failed CONSTRAINT"),
    ):
        with pytest.raises(SqlError, match=words):
            node.sql(statement)
    node.sql("DROP TABLE ruled")


def test_generated_keys_survive_copies_renames_and_exports(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.nodes[1]
    node.sql(
        "CREATE TABLE tiles (id INTEGER PRIMARY KEY, side REAL, o OBJECT AS (same AS side, "
        "day TIMESTAMP AS '2020-01-01', cents NUMERIC(6, 2) AS id, token TEXT AS gen_random_text_uuid())) "
        "CLUSTERED INTO 1 SHARDS"
    )
    node.sql("INSERT INTO tiles (id, side) VALUES (?, ?)", bulk_args=[[1, 0.1], [2, 2]])
    node.sql("ALTER TABLE tiles RENAME COLUMN side TO edge")
    before = node.sql("SELECT o['token'] FROM tiles WHERE id = 2")["rows"]
    node.sql("UPDATE tiles SET edge = ? WHERE id = ?", bulk_args=[[3.5, 2]])
    assert node.sql("SELECT o['same'], o['token'] = ? FROM tiles WHERE id = 2", before[0])["rows"] == [[3.5, False]]
    with pytest.raises(SqlError, match="used in generated column"):
        node.sql("ALTER TABLE tiles DROP COLUMN edge")
    node.sql(node.sql("SHOW CREATE TABLE tiles")["rows"][0][0].replace('"tiles"', "tiles_again"))
    node.sql("REFRESH TABLE tiles")
    node.sql("COPY tiles TO DIRECTORY ?", [str(tmp_path)])
    node.sql("COPY tiles_again FROM ?", [f"{tmp_path}/*"])
    read = "SELECT * FROM {} WHERE id IN (1, 2) ORDER BY id"
    assert node.sql(read.format("tiles_again"))["rows"] == node.sql(read.format("tiles"))["rows"]
    described = node.sql(
        "SELECT is_generated, generation_expression, column_default FROM information_schema.columns "
        "WHERE table_name = 'tiles_again' AND column_name = 'o[''same'']'"
    )
    assert described["rows"] == [["ALWAYS", "edge", None]]
    node.sql("DROP TABLE tiles, tiles_again")


def test_added_keys_give_their_rules_to_old_and_new_rows(cluster: Cluster) -> None:
    node = cluster.nodes[2]
    node.sql("CREATE TABLE added_keys (id INTEGER PRIMARY KEY, o OBJECT, items ARRAY(OBJECT)) CLUSTERED INTO 1 SHARDS")
    node.sql("ALTER TABLE added_keys ADD COLUMN o['next'] AS id + 1")
    node.sql("INSERT INTO added_keys VALUES (1, {}, [{}, {}]), (2, NULL, [])")
    for column, words in (("o['must'] INT NOT NULL", "null values"), ("o['late'] AS id", "isn't empty")):
        with pytest.raises(SqlError, match=words):
            node.sql(f"ALTER TABLE added_keys ADD COLUMN {column}")
    node.sql(
        "ALTER TABLE added_keys ADD COLUMN items['n'] INT DEFAULT 1 NOT NULL CHECK (items['n'] > 0), "
        "ADD COLUMN extra OBJECT AS (lang TEXT DEFAULT 'en' CHECK (extra['lang'] <> ''))"
    )
    node.sql("INSERT INTO added_keys (id, items) VALUES (3, [{}])")
    assert node.sql("SELECT o, items['n'], extra['lang'] FROM added_keys WHERE id IN (1, 2, 3) ORDER BY id")[
        "rows"
    ] == [
        [{"next": 2}, [1, 1], "en"],
        [None, [], "en"],
        [{"next": 4}, [1], "en"],
    ]
    for assignment in ("items = [{}, {n = 0}]", "extra['lang'] = ''"):
        with pytest.raises(SqlError, match="Failed CONSTRAINT"):
            node.sql(f"UPDATE added_keys SET {assignment} WHERE id = 1")
    node.sql("DROP TABLE added_keys")
