"""Takes large rows through every bulk operation, and checks that no node's real memory exceeds ``memory.limit``.

The long form has twice as much data as memory in each shape. ``pytest --long -s`` prints the peaks.
"""

import itertools

import psycopg
import pytest

from harness.processes import Cluster, checked_out, peak_memory_mib, polls
from tests import effort
from tests.processes.storage.bulk_operations import SHAPES, TIMEOUT_S, BulkTable, measure

pytestmark = pytest.mark.timeout(4 * TIMEOUT_S)

LIMIT_MIB = 512
#: The work grows with the limit, so most of the long form runs on smaller nodes. Below this, the interpreter and its
#: libraries leave too little room: an update of large objects takes 316 of 320 MiB.
SMALL_LIMIT_MIB = 384
#: Release 0.5.0, which wrote blocks of 256 MiB on any node.
EARLIER = "b03299c8"
EVERYTHING = (
    "load insert merge query insert_query export_json export_parquet import_foreign update recover sort replicate "
    "restore rewrite resize"
)
#: The shape, its MiB, the limit and the operations. The short form has those that take the most memory for their time.
SHORT = [
    ("texts", 250, LIMIT_MIB, "load merge import_foreign update"),
    ("sparse", 2 * LIMIT_MIB, LIMIT_MIB, "load insert merge"),
]
LONG_LIMITS_MIB = dict.fromkeys(SHAPES, SMALL_LIMIT_MIB) | {"documents": LIMIT_MIB}
LONG = [(shape, 2 * limit_mib, limit_mib, EVERYTHING) for shape, limit_mib in LONG_LIMITS_MIB.items()]


def make_cluster(directory, operations, limit_mib=LIMIT_MIB):
    settings = (f"memory.limit={limit_mib}mb", f"path.repo={directory}")
    return Cluster(directory, size=2 if "replicate" in operations else 1, settings=settings)


def check_peaks(cluster, table, operations, limit_mib=LIMIT_MIB):
    peaks = {operation: measure(cluster, table, operation) for operation in operations.split()}
    print(peaks)
    assert {operation: peak for operation, peak in peaks.items() if peak >= limit_mib} == {}
    reserved = "SELECT max(used_bytes) FROM sys.memory WHERE account IN ('bulk writes', 'foreign scans')"
    assert cluster.nodes[0].sql(reserved)["rows"] == [[0]]
    cluster.discard()


@pytest.mark.parametrize(("shape", "size_mib", "limit_mib", "operations"), effort.choose(short=SHORT, long=LONG))
def test_bulk_operations_stay_below_the_limit(tmp_path, shape, size_mib, limit_mib, operations):
    with make_cluster(tmp_path, operations, limit_mib) as cluster:
        check_peaks(cluster, BulkTable(cluster, SHAPES[shape], size_mib=size_mib), operations, limit_mib)


@pytest.mark.long
@pytest.mark.parametrize("operations", ["recover query sort", "recover resize"])
@pytest.mark.parametrize("shape", [shape for shape in SHAPES if shape != "documents"])
def test_the_large_blocks_of_an_earlier_version_fit_too(tmp_path, shape, operations):
    cluster = make_cluster(tmp_path, operations)
    (node,) = cluster.nodes
    settings, node.prefix = node.settings, checked_out(EARLIER, tmp_path / "earlier")
    node.settings = tuple(setting for setting in settings if not setting.startswith("memory.limit"))
    with cluster:
        table = BulkTable(cluster, SHAPES[shape], size_mib=2 * LIMIT_MIB)
        table.load()
        table.merge()
        node.settings, node.prefix = settings, ()
        check_peaks(cluster, table, operations)


@pytest.mark.parametrize("size_mib", [20, 40], ids=["read at once", "streamed"])
def test_a_small_node_counts_more_distinct_vectors_than_fit_into_its_pool(tmp_path, size_mib):
    with make_cluster(tmp_path, "", SMALL_LIMIT_MIB) as cluster:
        BulkTable(cluster, SHAPES["vectors"], size_mib=size_mib).load()
        (node,) = cluster.nodes
        for statement in (
            "SELECT count(DISTINCT body) FROM t",
            "SELECT count(*) FROM (SELECT body FROM t UNION SELECT body FROM t) AS u",
        ):
            with peak_memory_mib(node) as peak:
                assert node.sql(statement)["rows"] == [[size_mib * 128]]
                assert peak() < SMALL_LIMIT_MIB
        cluster.discard()


def test_a_few_large_rows_are_grouped_in_a_stream_whichever_node_is_asked(tmp_path):
    """A single call of the engine could not be cancelled, and would go on beside the streams after a timeout."""
    with make_cluster(tmp_path, "replicate", SMALL_LIMIT_MIB) as cluster:
        table = BulkTable(cluster, SHAPES["texts"], size_mib=50)
        table.load()
        table.merge()
        for node, (column, is_large) in itertools.product(cluster.nodes, [("id", False), ("body", True)]):
            query = f"SELECT count(DISTINCT {column}) AS on_port_{node.psql_port} FROM t"
            with peak_memory_mib(node) as peak:
                assert node.sql(query)["rows"] == [[1_048]]
                assert peak() < SMALL_LIMIT_MIB
            ((declined,),) = node.sql("SELECT declined_paths FROM sys.jobs_log WHERE stmt = ?", args=[query])["rows"]
            assert ("short_fragments: the rows of a phase are too large for one call" in declined) == is_large
        cluster.discard()


def test_a_scan_of_a_few_large_rows_does_not_read_them_all_at_once(tmp_path):
    with make_cluster(tmp_path, "", SMALL_LIMIT_MIB) as cluster:
        (node,) = cluster.nodes
        BulkTable(cluster, SHAPES["documents"], size_mib=300).load()
        node.sql("OPTIMIZE TABLE t")
        with peak_memory_mib(node) as peak:
            assert node.sql("SELECT count(*), max(left(body, 9)::int) FROM t")["rows"] == [[60, 59]]
            assert peak() < SMALL_LIMIT_MIB
        cluster.discard()


def test_sys_memory_shows_what_buffers_caches_and_the_engine_hold(tmp_path):
    with make_cluster(tmp_path, "") as cluster:
        (node,) = cluster.nodes

        def read_used():
            return dict(node.sql("SELECT account, used_bytes FROM sys.memory")["rows"])

        assert [read_used()[name] for name in ("engine pools", "write buffers", "merges")] == [0, 0, 0]
        node.sql("CREATE TABLE t (body text) WITH (refresh_interval = 0)")
        node.sql("INSERT INTO t SELECT repeat(n::text, 1000) FROM generate_series(1, 500) AS s (n)")
        assert read_used()["write buffers"] > 1_000_000
        node.sql("OPTIMIZE TABLE t")
        node.sql("SELECT max(md5(body)) FROM t")
        assert read_used()["caches"] > 1_000_000
        with psycopg.connect(host="127.0.0.1", port=node.psql_port, user="crate") as connection:
            connection.execute(
                "DECLARE c NO SCROLL CURSOR FOR SELECT n FROM generate_series(1, 2000000) AS s (n) ORDER BY -n"
            )
            connection.execute("FETCH 1 FROM c")
            assert any((read_used()["engine pools"] or 0) > 1_000_000 for _ in polls(20))
        cluster.discard()
