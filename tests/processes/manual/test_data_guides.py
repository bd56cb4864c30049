"""The examples on the pages about files, exports, inferred types and blobs do what the pages say."""

from __future__ import annotations

import gzip
import json
import shutil
from itertools import chain

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from harness.processes import Cluster, SqlError
from tests.execution.external.files.sample_logs import LOGS
from tests.processes.guides import blocks, run_shell, sql_blocks

needs_curl = pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("data-guides"), size=1) as cluster:
        yield cluster.nodes[0]


@pytest.fixture
def readings(node):
    node.sql("CREATE TABLE readings (sensor TEXT, value DOUBLE PRECISION)")
    yield
    node.sql("DROP TABLE readings")


def run(node, statements, directory):
    """Run statements with a directory in place of ``/data``, refreshing after each, and return their replies."""
    replies = []
    for statement in statements:
        replies.append(node.sql(statement.replace("/data/", f"{directory}/")))
        for (table,) in node.sql("SELECT table_name FROM information_schema.tables WHERE table_schema = 'doc'")["rows"]:
            node.sql(f"REFRESH TABLE {table}")
    return replies


@needs_curl
def test_a_file_is_queried_and_uploaded(node, tmp_path):
    (tmp_path / "export.csv").write_text(blocks("guides/files.md", "text")[0])
    assert run(node, sql_blocks("guides/files.md")[0], tmp_path)[-1]["rows"] == [[1704067200000, 4.0]]
    run_shell(blocks("guides/files.md", "sh")[0], node, tmp_path)
    node.sql("REFRESH TABLE meters")
    assert node.sql("SELECT count(*) FROM meters WHERE zip = '01067'")["rows"] == [[2]]


def test_files_are_loaded_into_a_table(node, readings, tmp_path):
    (tmp_path / "2024").mkdir()
    (tmp_path / "readings.csv").write_text("sensor,value\na,1\n")
    (tmp_path / "2024/may.json.gz").write_bytes(gzip.compress(b'{"sensor": "b", "value": 2}\n'))
    pq.write_table(pa.table({"sensor": ["c"], "value": [3.0]}), tmp_path / "last.parquet")
    (tmp_path / "export.csv").write_text("day;sensor;value\n01/02/2024;d;4,5\n")
    run(node, sql_blocks("guides/files.md")[1], tmp_path)
    assert node.sql("SELECT * FROM readings ORDER BY 1")["rows"] == [["a", 1], ["b", 2], ["c", 3], ["d", 4.5]]


@needs_curl
def test_logs_are_uploaded_queried_and_loaded(node, tmp_path):
    log = "2026-03-03 09:00:01,500 ERROR [main] failed\n\tat a.B.c(B.java:1)\n"
    for name, text in {"app/a.log": log, "nginx/access.log": LOGS["access"]}.items():
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_text(text)
    (tmp_path / "app.log.gz").write_bytes(gzip.compress(log.encode()))
    run_shell(blocks("guides/files.md", "sh")[1].replace("/var/log/", ""), node, tmp_path)
    query, _ = run(node, [one.replace("/var/log/", "/data/") for one in sql_blocks("guides/files.md")[2]], tmp_path)
    assert query["rows"] == [["ERROR", 1]]
    assert node.sql("SELECT message FROM app")["rows"] == [[log.strip()]] * 2
    assert node.sql("SELECT status FROM requests ORDER BY 1")["rows"] == [[200], [204], [400]]


def test_the_features_of_geojson_are_read(node, tmp_path):
    feature = {
        "type": "Feature",
        "properties": {"name": "Graz"},
        "geometry": {"type": "Point", "coordinates": [15, 47]},
    }
    (tmp_path / "places.geojson").write_text(json.dumps({"type": "FeatureCollection", "features": [feature]}))
    assert run(node, sql_blocks("guides/files.md")[3], tmp_path)[0]["rows"] == [["Graz"]]


def test_skipped_rows_give_the_warnings_that_the_page_shows(node, tmp_path):
    (tmp_path / "export.csv").write_text("id,power\n" + "1,1.5\n" * 5 + "2,off\n3,2.5\n4,2.5,extra\n")
    (reply,) = run(node, sql_blocks("guides/files.md")[4], tmp_path)
    _, *shown = blocks("guides/files.md", "sql")[4].replace("/data/", f"{tmp_path}/").strip().split("\n-- WARNING: ")
    assert reply["rows"] == [[6]]
    assert reply["warnings"] == shown


def test_partition_folders_become_columns(node, tmp_path):
    for year in (2023, 2024):
        folder = tmp_path / f"sales/year={year}/month=01"
        folder.mkdir(parents=True)
        pq.write_table(pa.table({"amount": [1, 2]}), folder / "part-0.parquet")
    node.sql("CREATE TABLE sales (amount BIGINT, year BIGINT, month TEXT, source TEXT)")
    query, _ = run(node, sql_blocks("guides/files.md")[5], tmp_path)
    assert [row[1:] for row in query["rows"]] == [["01", 3]]
    assert node.sql("SELECT count(DISTINCT year), count(DISTINCT source) FROM sales")["rows"] == [[2, 2]]


@pytest.mark.skipif(not shutil.which("psql"), reason="psql is not installed")
def test_exports_are_loaded_again(node, readings, tmp_path):
    run(node, ["INSERT INTO readings VALUES ('a', 1), (NULL, 21)"], tmp_path)
    run(node, chain.from_iterable(sql_blocks("guides/files.md")[6:]), tmp_path)
    assert pq.read_table(tmp_path / "averages/query.parquet").num_rows == 2
    assert run_shell(blocks("guides/files.md", "sh")[3], node, tmp_path).split() == ["COPY", "2", "COPY", "2"]
    node.sql("REFRESH TABLE readings")
    assert node.sql("SELECT count(*) FROM readings WHERE sensor IS NULL AND value = 21")["rows"] == [[4]]


def test_an_inferred_type_widens_or_refuses(node, tmp_path):
    ((*accepted, refused),) = sql_blocks("reference/inferred-types.md")
    (copying,) = sql_blocks("releases/upgrade-notes.md")
    run(node, accepted, tmp_path)
    with pytest.raises(SqlError, match="n/a"):
        node.sql(refused)
    run(node, copying, tmp_path)
    assert node.sql("SELECT fields['idle'] FROM metrics ORDER BY id")["rows"] == [[100], [99.25]]


@needs_curl
def test_a_blob_is_stored_and_fetched(node, tmp_path):
    (tmp_path / "cat.png").write_bytes(bytes(range(256)))
    node.sql(sql_blocks("guides/blobs.md")[0][0])
    run_shell(*blocks("guides/blobs.md", "sh"), node, tmp_path)
    assert (tmp_path / "copy.png").read_bytes() == bytes(range(256))
