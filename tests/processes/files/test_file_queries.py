"""Tests querying files as tables: on the node's disk, uploaded, on a web server and in a bucket."""

import functools
import http.server
import json
import threading
import urllib.request
from decimal import Decimal

import numpy as np
import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from moto.server import ThreadedMotoServer

from harness.processes import Cluster, SqlError, polls
from tests.processes.web import request

pytestmark = pytest.mark.one_node

EXPORT = (
    "\ufeffMeter readings\r\n\r\nDay;Site Name;ZIP;Power (kWh)\r\n"
    '30.01.2024;Köln;01067;1.200,5\r\n31.01.2024;Köln;01067;n/a\r\n01.02.2024;"Bonn; Süd";53111;3,25\r\n'
).encode()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(
        tmp_path_factory.mktemp("files"), size=1, settings=("files.allowed_networks=127.0.0.1/32",)
    ) as cluster:
        yield cluster.nodes[0]


def test_three_statements_turn_a_raw_export_into_chart_data(node, tmp_path):
    (tmp_path / "export.csv").write_bytes(EXPORT)
    source = f"read_csv('{tmp_path}/export.csv', normalize_names => true)"
    first = node.sql(f"SELECT * FROM {source} LIMIT 1")
    assert dict(zip(first["cols"], *first["rows"], strict=True)) == {
        "day": 1706572800000,
        "site_name": "Köln",
        "zip": "01067",
        "power_kwh": 1200.5,
    }
    assert node.sql(f"CREATE TABLE meters AS SELECT * FROM {source}")["rowcount"] == 3
    chart = node.sql("SELECT to_char(day, 'YYYY-MM'), sum(power_kwh) FROM meters GROUP BY 1 ORDER BY 1")
    assert chart["rows"] == [["2024-01", 1200.5], ["2024-02", 3.25]]


def test_an_error_beyond_the_sample_names_its_line_and_the_sample_size_option(node, tmp_path):
    (tmp_path / "late.csv").write_text("n,m\n" + "1,1\n" * 30_000 + "many,1\n")
    with pytest.raises(SqlError) as error:
        node.sql(f"SELECT max(n) FROM read_csv('{tmp_path}/late.csv')")
    assert all(part in error.value.message for part in ("late.csv", "30002", "many", "sample_size"))
    assert node.sql(f"SELECT max(n) FROM read_csv('{tmp_path}/late.csv', sample_size => -1)")["rows"] == [["many"]]


def test_compressed_files_with_different_columns_are_one_table(node, tmp_path):
    for codec, rows in {"gzip": [{"a": 1, "o": {"x": 1}}], "zstd": [{"a": 2.5, "b": ["t"]}]}.items():
        with pa.CompressedOutputStream(tmp_path / f"{codec}.json", codec) as file:
            file.write(json.dumps(rows, indent=2).encode())
    found = node.sql(f"SELECT a, o['x'], b FROM read_json('{tmp_path}/*') ORDER BY a")
    assert found["rows"] == [[1.0, 1, None], [2.5, None, ["t"]]]


def test_unneeded_row_groups_and_columns_are_not_read(node, tmp_path):
    """The unneeded parts are corrupted, so reading them would fail."""
    path = tmp_path / "t.parquet"
    pq.write_table(pa.table({"a": range(300), "b": range(300)}), path, row_group_size=100, use_dictionary=False)
    described = pq.read_metadata(path)
    with path.open("r+b") as file:
        for group, column in ((2, 0), (1, 1)):
            file.seek(described.row_group(group).column(column).data_page_offset)
            file.write(b"\xff" * 20)
    assert node.sql(f"SELECT sum(a) FROM read_parquet('{path}') WHERE a BETWEEN 100 AND ?", [101])["rows"] == [[201]]
    with pytest.raises(SqlError, match=r"t\.parquet"):
        node.sql(f"SELECT sum(a) FROM read_parquet('{path}')")


def _query_with_both_readers(node, sql):
    """Check that the engine's decoder and the general reader give the same rows.

    Return the rows, and whether the engine decoded the files.
    """
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        rows = repr(connection.execute(sql).fetchall())
        is_decoded = "Read: rows=" in str(connection.execute(f"EXPLAIN ANALYZE {sql}").fetchall())
        connection.execute("SET closed_access_paths = 'files_in_engine'")
        assert repr(connection.execute(sql).fetchall()) == rows
    return rows, is_decoded


TICKS = [-1_000_001, -999, None, 1, 999_999, 1_000_000, 1_000_001, 1_700_000_000_123_456]
TEXTS = ["", "b", None, "é" * 20, "a", "b", "zz", "B"]
COLUMNS = {
    "tiny": (pa.array([-128, 0, None, 1, 2, 3, 4, 127], pa.int8()), "v > 1", True),
    "long": (pa.array([-(2**63), 0, None, 1, 2, 3, 4, 2**63 - 1]), "v <= 1.5", True),
    "nan": (pa.array([1.0, float("nan"), None, -0.0, 0.0, 2.0, float("inf"), 3.0]), "v > 2.5", True),
    "flag": (pa.array([True, False, None] * 2), "v", True),
    "text": (pa.array(TEXTS), "v >= 'b'", True),
    "large": (pa.array(TEXTS, pa.large_string()), "v LIKE '%é%'", True),
    "codes": (pa.array(TEXTS).dictionary_encode(), "v IN ('a', 'b')", True),
    "day": (pa.array([-1, 0, None, 19_000], pa.date32()), "v < '1970-01-02'", True),
    "price": (pa.array([Decimal("1.25"), None, Decimal("-3.50")], pa.decimal128(9, 2)), "v > 1", True),
    "millis": (pa.array(TICKS[:-1], pa.timestamp("ms", "Asia/Tokyo")), "v >= 1", True),
    "micros": (pa.array(TICKS, pa.timestamp("us", "UTC")), "v = 1000", True),
    "nanos": (pa.array(TICKS, pa.timestamp("ns")), "v <= 0", True),
    "unsigned": (pa.array([0, 255, None], pa.uint8()), "v > 200", False),
    "binary": (pa.array([b"a", None, b"b"]), "v = 'a'", False),
}


@pytest.mark.parametrize("name", COLUMNS)
def test_the_engine_decodes_parquet_as_the_general_reader_does(node, tmp_path, name):
    values, condition, is_for_engine = COLUMNS[name]
    for file in ("it's [1] 100%.parquet", "other"):
        pq.write_table(pa.table({'A "b"': range(len(values)), "v": values}), tmp_path / file, row_group_size=2)
    for where in ("true", condition, f"NOT ({condition})"):
        sql = f'''SELECT "A ""b""", v::text FROM read_parquet('{tmp_path}/*') WHERE {where} ORDER BY 1'''
        assert _query_with_both_readers(node, sql)[0] != "[]"
    joined = f"SELECT count(a.v) FROM read_parquet('{tmp_path}/*') a, generate_series(1, 10000)"
    assert _query_with_both_readers(node, joined)[1] is is_for_engine


@pytest.mark.long
def test_large_text_files_are_grouped_as_they_are_read(node, tmp_path):
    lines = "".join(f"{n},site {n % 7},{'x' * 40}\n" for n in range(200_000))
    (tmp_path / "a.csv").write_text(f"n,site,more\n{lines}")
    sql = f"SELECT site, count(*), sum(n) FROM read_csv('{tmp_path}/*.csv') GROUP BY 1 ORDER BY 1 LIMIT 1"
    assert "Read block by block" in str(node.sql(f"EXPLAIN ANALYZE {sql}")["rows"])
    assert _query_with_both_readers(node, sql)[0] == repr([("site 0", 28_572, sum(range(0, 200_000, 7)))])
    (tmp_path / "b.csv").write_text(f"n,site,more\n{lines}many,site 1,x\n")
    with pytest.raises(SqlError, match=r"b\.csv: line 200002.*many.*sample_size"):
        node.sql(sql)


def test_parquet_larger_than_the_pool_is_read_in_chunks(node, tmp_path):
    pq.write_table(pa.table({"v": np.random.default_rng(1).random(800_000)}), tmp_path / "a")
    sql = f"SELECT count(v) FROM read_parquet('{tmp_path}/a')"
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        connection.execute('SET "memory.operation_limit" = 4000000')
        assert connection.execute(sql).fetchall() == [(800_000,)]
        assert "Read block by block" in str(connection.execute(f"EXPLAIN ANALYZE {sql}").fetchall())


def test_parquet_files_of_different_types_or_named_twice_are_read_whole(node, tmp_path):
    pq.write_table(pa.table({"v": [1, 2]}), tmp_path / "a")
    pq.write_table(pa.table({"v": [0.5]}), tmp_path / "b")
    pq.write_table(pa.table({"w": [7]}), tmp_path / "c")
    assert (
        _query_with_both_readers(node, f"SELECT count(*), sum(v) FROM read_parquet('{tmp_path}/*')")[0] == "[(4, 3.5)]"
    )
    assert (
        _query_with_both_readers(node, f"SELECT sum(v) FROM read_parquet(['{tmp_path}/a', '{tmp_path}/a'])")[0]
        == "[(6,)]"
    )


@pytest.mark.parametrize("is_nested", [False, True])
def test_invalid_utf8_in_parquet_is_reported_with_its_file_and_row(node, tmp_path, is_nested):
    texts = pa.array([b"fine", b"\xff", b"also"]).view(pa.string())
    pq.write_table(pa.table({"v": pa.ListArray.from_arrays(range(4), texts) if is_nested else texts}), tmp_path / "bad")
    with pytest.raises(SqlError, match=r"bad: (row|line) 2\b.*UTF-8"):
        node.sql(f"SELECT count(DISTINCT v) FROM read_parquet('{tmp_path}/bad')")


def test_the_sample_table_answers_the_first_query_of_cratedbs_guides(node):
    found = node.sql("SELECT mountain, height, latitude(coordinates) FROM sys.summits ORDER BY height DESC LIMIT 2")
    assert found["rows"] == [["Mont Blanc", 4808, 45.8325], ["Monte Rosa", 4634, 45.93694]]


def test_an_upload_creates_a_table_and_the_next_one_appends_to_it(node):
    for _ in range(2):
        status, body = request(node, "POST", "/_upload/sent?normalize_names=true", EXPORT)
        assert (status, json.loads(body)["rowcount"]) == (200, 3)
    forged = request(
        node,
        "POST",
        "/_upload/sent?normalize_names=true",
        EXPORT,
        origin="http://other.example",
        sec_fetch_site="cross-site",
    )
    assert forged[0] == 403
    assert node.sql("SELECT count(*), sum(power_kwh) FROM sent")["rows"] == [[6, 2407.5]]


def test_a_web_server_on_a_private_network_is_read_only_if_that_network_is_allowed(node, cluster, tmp_path):
    (tmp_path / "a.csv").write_bytes(EXPORT)
    pq.write_table(pa.table({"a": range(3)}), tmp_path / "a.parquet")
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        count = f"SELECT count(*) FROM read_file('http://127.0.0.1:{server.server_port}/{{}}')".format
        assert node.sql(count("a.csv"))["rows"] == node.sql(count("a.parquet"))["rows"] == [[3]]
        with pytest.raises(SqlError, match="404"):
            node.sql(count("none.csv"))
        with pytest.raises(SqlError, match=r"files\.allowed_networks"):
            cluster.nodes[0].sql(count("a.csv"))
        server.shutdown()


def test_a_bucket_is_written_queried_and_loaded(node):
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    host = "{}:{}".format(*server.get_host_and_port())
    urllib.request.urlopen(urllib.request.Request(f"http://{host}/logs", method="PUT")).close()
    place = f"s3://key:hush@{host}/logs/day"
    node.sql("CREATE TABLE out AS SELECT g AS n FROM generate_series(1, 1000) g")
    node.sql(f"COPY out TO DIRECTORY '{place}' WITH (format = 'parquet', protocol = 'http')")
    assert node.sql(f"SELECT sum(n) FROM read_parquet('{place}/*', protocol => 'http')")["rows"] == [[500500]]
    assert node.sql(f"COPY out FROM '{place}/*.parquet' WITH (protocol = 'http')")["rowcount"] == 1000
    with pytest.raises(SqlError, match=r"none\.csv"):
        node.sql(f"SELECT * FROM read_csv('{place}/none.csv', protocol => 'http')")
    assert "hush" not in str(node.sql("SELECT stmt, error FROM sys.jobs_log")["rows"])
    server.stop()


@pytest.mark.linux
def test_files_and_python_are_privileges_that_only_the_superuser_grants(node, tmp_path):
    (tmp_path / "a.csv").write_text("n\n1\n")
    needs = {
        "FILES": f"SELECT * FROM read_csv('{tmp_path}/a.csv')",
        "PYTHON": "CREATE FUNCTION one() RETURNS int LANGUAGE python AS 'def one(): return 1'",
    }
    node.sql("CREATE USER analyst WITH (password = 'analysing')")
    node.sql("GRANT ALL TO analyst")
    with psycopg.connect(node.dsn, user="analyst", password="analysing", autocommit=True) as connection:
        for right, statement in needs.items():
            for refused in (statement, f"GRANT {right} TO analyst"):
                with pytest.raises(psycopg.errors.InsufficientPrivilege):
                    connection.execute(refused)
            node.sql(f"GRANT {right} TO analyst")
            connection.execute(statement)


def test_a_copy_continues_in_the_background_without_wait_for_completion(node, tmp_path):
    (tmp_path / "a.csv").write_text("n\n1\n")
    node.sql("CREATE TABLE later (n int PRIMARY KEY)")
    assert node.sql(f"COPY later FROM '{tmp_path}/a.csv' WITH (wait_for_completion = false)")["rowcount"] == -1
    assert any(node.sql("SELECT n FROM later WHERE n = 1")["rows"] for _ in polls(30))


def test_generated_values_of_a_large_load_stay_with_their_rows(node, tmp_path):
    (tmp_path / "many.csv").write_text("a\n" + "\n".join(map(str, range(400_000))))
    node.sql("CREATE TABLE many (a int, g AS a + 1, CHECK (a <> 300000))")
    node.sql(f"COPY many FROM '{tmp_path}/many.csv'")
    node.sql("REFRESH TABLE many")
    assert node.sql("SELECT count(*) FROM many WHERE g - a = 1 AND a <> 300000")["rows"] == [[399_999]]
