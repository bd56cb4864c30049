"""COPY … FROM STDIN and TO STDOUT with real clients: psql, psycopg and asyncpg."""

from __future__ import annotations

import asyncio
import io
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import asyncpg
import psycopg
import pytest

from harness.processes import Cluster, Node, SqlError, polls


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Cluster(tmp_path_factory.mktemp("copy"), size=1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def client(node: Node) -> Iterator[psycopg.Connection[Any]]:
    with psycopg.connect(f"host=127.0.0.1 port={node.psql_port} user=crate dbname=doc", autocommit=True) as connection:
        connection.execute("DROP TABLE IF EXISTS t")
        connection.execute(
            'CREATE TABLE t (id INT PRIMARY KEY, "order" TEXT, v DOUBLE PRECISION, ts TIMESTAMPTZ, tags ARRAY(TEXT),'
            " twice INT GENERATED ALWAYS AS (id * 2))"
        )
        yield connection


def _rows(client: psycopg.Connection[Any], columns: str = 'id, "order", v') -> list[Any]:
    client.execute("REFRESH TABLE t")
    return client.execute(f"SELECT {columns} FROM t ORDER BY id").fetchall()


@pytest.mark.skipif(shutil.which("psql") is None, reason="needs psql")
def test_psql_copies_from_and_to_files(node: Node, client: psycopg.Connection[Any], tmp_path: Path) -> None:
    def psql(command: str, given: str = "") -> tuple[str, str]:
        address = ["-h", "127.0.0.1", "-p", str(node.psql_port), "-U", "crate", "doc"]
        done = subprocess.run(["psql", "-AtX", *address, "-c", command], input=given, capture_output=True, text=True)
        return done.stdout, done.stderr

    rows = "1\ta\\tb\t1.5\t2024-01-02 03:04:05+00\t{x,y}\n2\t\\N\t\\N\t\\N\t\\N\n\\.\n"
    assert psql("COPY t FROM STDIN", rows) == ("COPY 2\n", "")
    assert _rows(client, "*") == [
        (1, "a\tb", 1.5, _rows(client, "ts")[0][0], ["x", "y"], 2),
        (2, None, None, None, None, 4),
    ]
    (tmp_path / "rows.csv").write_text('id,order\n3,"say ""x"""\n')
    assert psql(rf"""\copy t (id, "order") FROM '{tmp_path}/rows.csv' CSV HEADER""") == ("COPY 1\n", "")
    client.execute("REFRESH TABLE t")
    assert (
        psql(rf"""\copy (SELECT id, "order" FROM t ORDER BY id) TO '{tmp_path}/out.csv' CSV HEADER""")[0] == "COPY 3\n"
    )
    assert (tmp_path / "out.csv").read_text() == 'id,order\n1,a\tb\n2,\n3,"say ""x"""\n'


def test_psycopg_copies_rows_in_both_formats(client: psycopg.Connection[Any]) -> None:
    expected = [(key, f"n{key}\t\\", key / 2) for key in range(25_000)]
    with client.cursor() as cursor:
        with cursor.copy('COPY t (id, "order", v) FROM STDIN') as copy:
            for row in expected[:20_000]:
                copy.write_row(row)
        assert (cursor.rowcount, cursor.statusmessage) == (20_000, "COPY 20000")
        with cursor.copy('COPY t (id, "order", v) FROM STDIN (FORMAT binary)') as copy:
            copy.set_types(["int4", "text", "float8"])
            for row in expected[20_000:]:
                copy.write_row(row)
        assert _rows(client) == expected
        with cursor.copy('COPY (SELECT id, "order", v FROM t ORDER BY id) TO STDOUT (FORMAT binary)') as copy:
            copy.set_types(["int4", "text", "float8"])
            assert list(copy.rows()) == expected
        with cursor.copy("COPY (SELECT id, v FROM t WHERE id < %s ORDER BY id) TO STDOUT", [2]) as copy:
            assert list(copy.rows()) == [("0", "0.0"), ("1", "0.5")]
        with cursor.copy("COPY (SELECT id FROM t WHERE id < 0) TO STDOUT (FORMAT binary)") as copy:
            assert list(copy.rows()) == []


def test_a_rejected_row_is_identified_and_earlier_rows_stay(client: psycopg.Connection[Any]) -> None:
    def copy(data: str, options: str = "") -> None:
        with client.cursor().copy(f"COPY t (id, v) FROM STDIN (FORMAT csv{options})") as stream:
            stream.write(data)

    with pytest.raises(psycopg.DataError, match=r"Cannot cast value `x` .*, column v \(COPY t, line 3\)"):
        copy("id,v\n1,1\n2,x\n3,1\n", ", HEADER")
    with pytest.raises(psycopg.IntegrityError, match=r"\(COPY t, line 2\)"):
        copy("4,1\n1,1\n5,1\n")
    with pytest.raises(psycopg.errors.BadCopyFileFormat, match=r'missing data for column "v" \(COPY t, line 2\)'):
        copy("6,1\n7\n")
    with (
        pytest.raises(RuntimeError),
        client.cursor().copy("COPY t (id) FROM STDIN") as stream,
    ):
        stream.write("100\n")
        raise RuntimeError("the client has changed its mind")
    notices: list[str] = []
    client.add_notice_handler(lambda notice: notices.append(notice.message_primary or ""))
    copy("8,1\n8,2\n9,x\n10,3\n", ", ON_ERROR ignore")
    assert len(notices) == 1
    assert notices[0].startswith("2 of 4 rows were left out; the first: ")
    assert [row[0] for row in _rows(client)] == [1, 4, 6, 8, 10]


def test_asyncpg_copies_records_and_queries(node: Node, client: psycopg.Connection[Any]) -> None:
    async def main() -> None:
        connection = await asyncpg.connect(host="127.0.0.1", port=node.psql_port, user="crate", database="doc")
        records = [(key, "it's", None) for key in range(3)]
        assert await connection.copy_records_to_table("t", records=records, columns=["id", "order", "v"]) == "COPY 3"
        await connection.execute("REFRESH TABLE t")
        output = io.BytesIO()
        query = 'SELECT id FROM t WHERE "order" = $1 ORDER BY id'
        assert await connection.copy_from_query(query, "it's", output=output, format="csv") == "COPY 3"
        assert output.getvalue() == b"0\n1\n2\n"
        await connection.close()

    asyncio.run(main())


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("COPY t FROM STDIN (FORMAT xml)", 'COPY format "xml" not recognized'),
        ("COPY t FROM STDIN (DELIMITER 'ab')", "COPY delimiter must be a single one-byte character"),
        ("COPY t FROM STDIN (FORMAT binary, HEADER)", "cannot specify HEADER in BINARY mode"),
        ("COPY t (nosuch) FROM STDIN", "Column nosuch unknown"),
        ("COPY nosuch TO STDOUT", "Relation 'nosuch' unknown"),
    ],
)
def test_an_invalid_copy_is_rejected_before_any_row_is_sent(
    client: psycopg.Connection[Any], statement: str, message: str
) -> None:
    with pytest.raises(psycopg.Error, match=message.replace("(", r"\(")):
        client.execute(statement)  # type: ignore[call-overload]
    assert client.execute("SELECT 1").fetchall() == [(1,)]


def test_copy_to_stdout_is_rejected_over_http(node: Node) -> None:
    with pytest.raises(SqlError, match="need a client that speaks PostgreSQL's protocol"):
        node.sql("COPY sys.cluster TO STDOUT")


def test_a_partition_clause_selects_the_rows_sent_and_supplies_no_values_for_rows_received(
    client: psycopg.Connection[Any],
) -> None:
    client.execute(
        "CREATE TABLE parted (id INT, day TIMESTAMPTZ, ok BOOLEAN, o OBJECT AS (k TEXT))"
        " CLUSTERED INTO 1 SHARDS PARTITIONED BY (day, ok, o['k'])"
    )
    client.execute(
        "INSERT INTO parted VALUES (1, '2024-05-01', true, {k = 'it''s'}), (2, '2024-05-02', true, {k = 'it''s'}),"
        " (3, NULL, false, {k = 'x'})"
    )
    client.execute("REFRESH TABLE parted")

    def export(values: str) -> list[Any]:
        with client.cursor().copy(f"COPY parted PARTITION ({values}) (id) TO STDOUT") as copy:
            return list(copy.rows())

    assert export("ok = true, day = '2024-05-02', o['k'] = 'it''s'") == [("2",)]
    assert export("day = NULL, ok = false, o['k'] = 'x'") == [("3",)]
    with pytest.raises(psycopg.Error, match="No partition"):
        export("day = NULL, ok = true, o['k'] = 'x'")
    first = "ok = true, day = '2024-05-02', o['k'] = 'it''s'"
    with client.cursor().copy(f"COPY parted PARTITION ({first}) (id) FROM STDIN") as copy:
        copy.write_row((5,))
    client.execute("REFRESH TABLE parted")
    assert sorted(export(first)) == [("2",), ("5",)]
    with client.cursor().copy("COPY parted PARTITION (day = NULL, ok = false, o['k'] = 'x') FROM STDIN") as copy:
        copy.write_row((4, None, False, '{"k": "x"}'))
    client.execute("REFRESH TABLE parted")
    assert sorted(export("day = NULL, ok = false, o['k'] = 'x'")) == [("3",), ("4",)]
    client.execute("DROP TABLE parted")


def test_a_rewrite_converts_all_rows_of_a_copy_that_began_before_it(
    node: Node, client: psycopg.Connection[Any]
) -> None:
    with ThreadPoolExecutor() as threads:
        with client.cursor().copy("COPY t (id, v) FROM STDIN") as copy:
            copy.write("1\t5\n")
            alter = threads.submit(node.sql, "ALTER TABLE t ALTER v TYPE BIGINT USING (v * 100)::bigint")
            waiting = "SELECT 1 FROM sys.resizes WHERE reason LIKE '%an open COPY%'"
            assert any(node.sql(waiting)["rows"] for _ in polls(60))
            assert not any(alter.done() for _ in polls(1))
            copy.write("2\t5\n")
        alter.result()
    assert _rows(client, "v") == [(500,), (500,)]
