"""Tests parameters in the options of statements and in table definitions, over both protocols."""

from __future__ import annotations

import datetime
import decimal
import uuid
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.processes import Cluster, SqlError
from tests.processes.connections import with_asyncpg

pytestmark = pytest.mark.one_node

_SETTINGS = (
    "SELECT number_of_shards, number_of_replicas, settings['refresh_interval'] FROM information_schema.tables "
    "WHERE table_name = ?"
)


def test_options_take_the_values_of_each_execution(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.nodes[0]
    node.sql("CREATE TABLE tuned (id INT) CLUSTERED INTO ? SHARDS WITH (number_of_replicas = ?)", [2, 0])
    for interval in (2500, 700):
        node.sql("ALTER TABLE tuned SET (refresh_interval = ?)", [interval])
        assert node.sql(_SETTINGS, ["tuned"])["rows"] == [[2, "0", interval]]
    with pytest.raises(SqlError, match="as a time value"):
        node.sql("ALTER TABLE tuned SET (refresh_interval = ?)", ["soon"])
    file = tmp_path / "rows"
    file.write_text("id\n1\n")
    summary = node.sql("COPY tuned FROM ? WITH (format = ?) RETURN SUMMARY", [str(file), "csv"])
    assert summary["rows"][0][summary["cols"].index("success_count")] == 1
    node.sql("SET GLOBAL TRANSIENT stats = ?", [{"jobs_log_size": 9876}])
    assert node.sql("SELECT settings['stats']['jobs_log_size'] FROM sys.cluster")["rows"] == [[9876]]
    node.sql("RESET GLOBAL stats.jobs_log_size")
    node.sql("DROP TABLE tuned")


def test_a_driver_prepares_a_statement_with_parameters_in_its_options(cluster: Cluster) -> None:
    node = cluster.nodes[0]

    async def create(connection: Any) -> None:
        text = "CREATE TABLE prepared_options (id INT) CLUSTERED INTO $1 SHARDS WITH (number_of_replicas = $2)"
        assert await connection.execute(text, 1, "0") == "CREATE 1"
        await connection.executemany("ALTER TABLE prepared_options SET (refresh_interval = $1)", [("5",), ("2s",)])

    with_asyncpg(node, create)
    assert node.sql(_SETTINGS, ["prepared_options"])["rows"] == [[1, "0", 2000]]
    node.sql("DROP TABLE prepared_options")


def test_a_parameter_names_a_partition(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    node.sql("CREATE TABLE tuned_days (day TIMESTAMP, n INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)")
    node.sql("INSERT INTO tuned_days VALUES (0, 1), (86400000, 2)")
    node.sql("ALTER TABLE tuned_days PARTITION (day = ?) SET (number_of_replicas = ?)", ["1970-01-02", 0])
    replicas = node.sql(
        "SELECT number_of_replicas FROM information_schema.table_partitions WHERE table_name = 'tuned_days' "
        "ORDER BY values['day']"
    )
    assert replicas["rows"] == [["0-1"], ["0"]]
    node.sql("DROP TABLE tuned_days")


@pytest.mark.parametrize("compatibility", ["cratedb", "postgres"])
def test_a_string_in_a_table_definition_stays_a_string(cluster: Cluster, compatibility: str) -> None:
    texts = ["", "it's", "'); DROP TABLE kept; --", "\\'", "a\nb -- c", "? $1 $$", "nextval('s')", "é😀", '"n"', "(1)"]
    texts += ["/* revised rules 4 */", "/* compatibility=postgres */ \\", "*/ /*"]

    async def create(connection: Any) -> None:
        await connection.execute(f"SET compatibility = {compatibility}")
        for text in texts:
            await connection.execute(
                "CREATE TABLE kept (n TEXT CHECK (n <> $1), d TEXT DEFAULT $1, g AS n||$1) CLUSTERED INTO $2 SHARDS",
                text,
                1,
            )
            shown = await connection.fetchval("SHOW CREATE TABLE kept")
            assert "/* revised rules 4 */" not in shown
            for again in ("SELECT 1", f"DROP TABLE kept; {shown}"):
                await connection.execute(again)
                row = await connection.fetchrow("INSERT INTO kept (n) VALUES ('x') RETURNING d, g")
                assert tuple(row) == (text, f"x{text}")
            with pytest.raises(Exception, match=r"Failed CONSTRAINT|violates check"):
                await connection.execute("INSERT INTO kept (n) VALUES ($1)", text)
            await connection.execute("DROP TABLE kept")

    with_asyncpg(cluster.nodes[0], create)


def test_json_arguments_become_the_constants_of_a_table(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    defaults = {
        "BIGINT": -(2**63),
        "NUMERIC(38, 0)": 10**30,
        "DOUBLE": -1e-7,
        "BOOLEAN": False,
        "INT": None,
        "INT[]": [1, None],
        "TEXT[]": [],
        "ARRAY(OBJECT)": [{"it's": "/*"}],
        "GEO_POINT": [9.5, 47.0],
    }
    columns = ", ".join(f"c{at} {name} DEFAULT?" for at, name in enumerate(defaults))
    node.sql(
        f"/* first */ CREATE TABLE constants (n INT, m AS n-?, {columns}) CLUSTERED INTO ? SHARDS",
        [-5, *defaults.values(), 1],
    )
    assert node.sql("INSERT INTO constants (n) VALUES (1) RETURNING *")["rows"] == [[1, 6, *defaults.values()]]
    with pytest.raises(SqlError, match="Cannot cast"):
        node.sql("ALTER TABLE constants ADD x INT DEFAULT ?", ["1 + 1"])
    with pytest.raises(SqlError, match="length"):
        node.sql(f"ALTER TABLE constants ADD x TEXT DEFAULT concat({', '.join(['$1'] * 100)})", ["x" * 10_000])
    node.sql("DROP TABLE constants")


def test_a_parameter_of_a_declared_type_keeps_its_value_as_a_default(cluster: Cluster) -> None:
    moment = datetime.datetime(2024, 3, 4, 5, 6, 7, 123456)
    defaults = {
        "SMALLINT": -3,
        "NUMERIC(10, 2)": decimal.Decimal("-1.50"),
        "DOUBLE PRECISION": float("inf"),
        "TIMESTAMP": moment,
        "TIMESTAMPTZ": moment.replace(tzinfo=datetime.UTC),
        "DATE": moment.date(),
        "TIME": moment.time(),
        "UUID": uuid.UUID(int=7),
        "BYTEA": b"\0'\\",
    }
    columns = ", ".join(f"c{at} {name} DEFAULT %s" for at, name in enumerate(defaults))
    options = "-c compatibility=postgres -c timezone=Asia/Tokyo"
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True, options=options) as connection:
        connection.execute(f"CREATE TABLE typed (n INT, {columns})", list(defaults.values()))
        assert connection.execute("INSERT INTO typed (n) VALUES (1) RETURNING *").fetchone() == (1, *defaults.values())
        connection.execute("DROP TABLE typed")


def test_a_json_argument_with_null_coordinates_is_a_null_point(cluster: Cluster) -> None:
    rows = cluster.nodes[0].sql("SELECT ?::geo_point, latitude(?)", [[None, None], [1.5, None]])["rows"]
    assert rows == [[None, None]]


@pytest.mark.parametrize("compatibility", ["cratedb", "postgres"])
def test_a_time_as_a_default_is_stored_like_an_inserted_one(cluster: Cluster, compatibility: str) -> None:
    local = datetime.datetime(1965, 3, 4, 5, 6, 7, 123999)
    names = ("TIMESTAMP", "TIMESTAMP(6)", "TIMESTAMPTZ", "TIMESTAMPTZ(6)")
    columns = ", ".join(f"d{at} {name} DEFAULT %(t)s, i{at} {name}" for at, name in enumerate(names))
    options = f"-c compatibility={compatibility} -c timezone=Asia/Tokyo"
    with psycopg.connect(cluster.nodes[0].dsn, autocommit=True, options=options) as connection:
        connection.execute(f"CREATE TABLE timed ({columns})", {"t": local})
        insert = "INSERT INTO timed (i0, i1, i2, i3) VALUES (%s, %s, %s, %s) RETURNING *"
        (row,) = connection.execute(insert, [local] * 4).fetchall()
        assert (row[::2], row[2]) == (row[1::2], local)
        connection.execute("DROP TABLE timed")


def test_version_begins_with_cratedb_only_by_its_setting(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    assert node.sql("SELECT version()")["rows"][0][0].startswith("CratePy ")
    node.sql("CREATE USER styled WITH (password = 'secret', version_style = 'cratedb')")
    with psycopg.connect(node.dsn, user="styled", password="secret", autocommit=True) as connection:
        assert connection.execute("SELECT left(version(), 14)").fetchone() == ("CrateDB 6.4.3 ",)
        connection.execute("SET version_style = cratepy")
        assert connection.execute("SELECT left(version(), 14)").fetchone() == ("PostgreSQL 14.",)
    node.sql("DROP USER styled")
