"""Shares imports and exports among three real nodes, of which one may run release 0.6.0."""

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from harness.processes import Cluster, SqlError, checked_out
from tests.storage.repository.s3_server import ACCESS_KEY, BUCKET, S3Server

pytestmark = pytest.mark.processes

_BEFORE_SHARED_FILES = "a935f7013"
_ROWS = 20_000


@pytest.mark.parametrize("is_mixed", [False, pytest.param(True, marks=pytest.mark.long)])
def test_every_row_passes_through_a_bucket_once(is_mixed, tmp_path):
    cluster = Cluster(tmp_path, settings=("files.allowed_networks=127.0.0.1/32",))
    first, _, last = cluster.nodes
    if is_mixed:
        last.prefix = checked_out(_BEFORE_SHARED_FILES, tmp_path / "old")
    with cluster, S3Server() as server:
        login = f"endpoint = '{server.endpoint}', access_key = '{ACCESS_KEY}', secret_key = 'hush'"
        for table in ("t", "u"):
            first.sql(f"CREATE TABLE {table} (n int) CLUSTERED BY (n) INTO 6 SHARDS WITH (number_of_replicas = 0)")
        first.sql(f"INSERT INTO t SELECT * FROM generate_series(1, {_ROWS})")
        with pytest.raises(SqlError, match="by zero"):
            first.sql(f"COPY t (1 / (n - 7)) TO DIRECTORY 's3://{BUCKET}/out' WITH ({login})")
        assert not server.objects
        for node in (first, last):
            for kind in ("json_object", "parquet"):
                reply = node.sql(f"COPY t TO DIRECTORY 's3://{BUCKET}/out' WITH ({login}, format = '{kind}')")
                assert (reply["rowcount"], reply.get("warnings")) == (_ROWS, None)
            assert sorted(server.objects) == ["out/t.parquet", *(f"out/t_{shard}_.json" for shard in range(6))]
            content, modified = server.objects["out/t.parquet"]
            pq.write_table(pq.read_table(pa.BufferReader(content)), sink := pa.BufferOutputStream(), 3000)
            server.objects["out/t.parquet"] = bytes(sink.getvalue()), modified
            for files in ("*.json", "t.parquet"):
                reply = node.sql(f"COPY u FROM 's3://{BUCKET}/out/{files}' WITH ({login}, bulk_size = 1000)")
                assert reply["rowcount"] == _ROWS
            server.objects.clear()
        first.sql("REFRESH TABLE u")
        copies = first.sql("SELECT c, count(*) FROM (SELECT count(*) AS c FROM u GROUP BY n) z GROUP BY c")
        assert copies["rows"] == [[4, _ROWS]]
        assert not any("continues without" in node.log.read_text() for node in cluster.nodes)


def test_a_key_with_a_dot_late_in_a_shared_file_gets_its_column(cluster, tmp_path):
    """The simulation cannot run this, because the parser's thread calls back into the event loop."""
    lines = [f'{{"t": "{"x" * 1000}"}}\n' * 18_000, f'{{"a.b": 1, "t": "{"x" * 1000}"}}\n' * 12_000]
    (tmp_path / "late.json").write_text("".join(lines))
    node = cluster.nodes[0]
    node.sql("CREATE TABLE late_key (t text) WITH (column_policy = 'dynamic')")
    node.sql(f"COPY late_key FROM '{tmp_path}/late.json' WITH (shared = true)")
    node.sql("REFRESH TABLE late_key")
    assert node.sql("SELECT count(*), sum(a_b) FROM late_key")["rows"] == [[30_000, 12_000]]
    node.sql("DROP TABLE late_key")
