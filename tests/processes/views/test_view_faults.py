"""Tests that materialized views stay right, and say what went wrong, when nodes die, shards move or queries fail.

The faults that need a cluster of their own run only with ``pytest --long``. ``tests/chaos`` hits incremental refreshes
at random moments, and ``test_full_disk.py`` fills the disk.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import psycopg
import pytest

from harness.processes import Cluster, Node, SqlError, polls
from tests.processes.jobs import Running, wait_running
from tests.processes.waiting import wait_for, wait_until_green

HOUR_MS = 3_600_000
START_MS = 1_767_225_600_000
HOURLY = "SELECT date_trunc('hour', ts) AS hour, count(*) AS n, sum(100 / v) AS total FROM t GROUP BY 1"
STATUS = "SELECT {} FROM sys.materialized_views WHERE table_name = '{}'"
WAIT = "wait_for_completion = true"


@pytest.fixture(scope="module")
def own_cluster(tmp_path_factory) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp("view-faults")
    with Cluster(directory, settings=(f"path.repo={directory / 'repositories'}",)) as running:
        running.nodes[0].sql("CREATE REPOSITORY store TYPE fs WITH (location = 'store')")
        yield running


@pytest.fixture
def node(own_cluster) -> Iterator[Node]:
    """A node that is not the master, with the table ``t`` and its incremental view ``hourly``."""
    node = next(one for one in own_cluster.nodes if one is not own_cluster.master())
    node.sql("CREATE TABLE t (ts TIMESTAMPTZ, v INTEGER) CLUSTERED INTO 2 SHARDS WITH (number_of_replicas = 1)")
    insert(node, *range(10))
    node.sql(f"""CREATE MATERIALIZED VIEW hourly WITH ("refresh.every" = 'never') AS {HOURLY}""")
    wait_until_green(node)
    yield node
    node.sql("DROP TABLE t CASCADE")


def insert(node: Node, *hours: int, value: int = 5) -> None:
    node.sql("INSERT INTO t VALUES (?, ?)", bulk_args=[[START_MS + hour * HOUR_MS + 7, value] for hour in hours])


def check_hourly(node: Node, buckets: int) -> None:
    """Check that the view equals its query before a refresh, and that the refresh stores just that."""
    with psycopg.connect(node.dsn, autocommit=True) as session:
        session.execute("REFRESH TABLE t")
        fresh = sorted(session.execute("SELECT * FROM hourly"))
        session.execute("REFRESH MATERIALIZED VIEW hourly")
        session.execute("SET closed_access_paths = 'rollups'; SET materialized_view_reads = 'stored'")
        assert fresh == sorted(session.execute("SELECT * FROM hourly")) == sorted(session.execute(HOURLY))
        assert len(fresh) == buckets


def count_table_directories(cluster: Cluster) -> int:
    return len({path.name for one in cluster.nodes for path in (one.data / "nodes/0/indices").iterdir()})


def wait_for_directories(cluster: Cluster, count: int) -> None:
    assert any(count_table_directories(cluster) == count for _ in polls(60)), "a staging table is left on disk"


@pytest.mark.parametrize("victim", ["refreshing node", "master", "both"])
def test_a_full_refresh_survives_the_death_of_a_node_or_is_cleaned_up(own_cluster, node, victim):
    node.sql("CREATE OR REPLACE VIEW pause AS SELECT '' AS x")
    node.sql("CREATE MATERIALIZED VIEW copied AS SELECT v, x FROM t, pause")
    wait_for_directories(own_cluster, 3)
    node.sql("CREATE OR REPLACE VIEW pause AS SELECT pg_sleep(600)::text AS x")
    master = own_cluster.master()
    other = next(one for one in own_cluster.nodes if one not in (node, master))
    refreshing = master if victim == "both" else other
    refresh = Running(lambda: refreshing.sql("REFRESH MATERIALIZED VIEW copied"))
    job = wait_running(node, "INSERT%refresh of doc.copied")
    dead = other if victim == "refreshing node" else master
    dead.kill()
    if dead is not refreshing:
        wait_for(node, "SELECT count(*) FROM sys.nodes", [[2]])
        assert node.sql(STATUS.format("refreshing_since IS NOT NULL", "copied"))["rows"] == [[True]]
        node.sql("KILL ?", [job])
    assert refresh.result() is not None
    wait_for(node, STATUS.format("refreshing_since, last_error IS NOT NULL", "copied"), [[None, True]])
    insert(node, 20)
    assert node.sql("SELECT count(*) FROM copied")["rows"] == [[10]]
    dead.start()
    own_cluster.wait_ready()
    wait_for_directories(own_cluster, 3)
    node.sql("CREATE OR REPLACE VIEW pause AS SELECT '' AS x")
    assert node.sql("REFRESH MATERIALIZED VIEW copied")["rowcount"] == 11
    check_hourly(node, 11)


def test_the_next_master_continues_the_schedule(own_cluster, node):
    node.sql("""CREATE MATERIALIZED VIEW counted WITH ("refresh.every" = '1 second') AS SELECT count(*) FROM t""")
    wait_until_green(node)
    master = own_cluster.master()
    master.kill()
    wait_for(node, "SELECT count(*) FROM sys.nodes", [[2]])
    insert(node, 3, 30)
    wait_for(node, "SELECT * FROM counted", [[12]])
    check_hourly(node, 11)
    master.start()
    own_cluster.wait_ready()


@pytest.mark.long
@pytest.mark.parametrize("table", ["t", "hourly"])
def test_a_primary_moves_between_a_late_row_and_the_refresh(own_cluster, node, table):
    insert(node, -365 * 24)
    homes = f"SELECT node['name'] FROM sys.shards WHERE table_name = '{table}' AND id = 0 ORDER BY \"primary\" DESC"
    (source,), (replica,) = node.sql(homes)["rows"]
    (target,) = {one.name for one in own_cluster.nodes} - {source, replica}
    node.sql(f"ALTER TABLE {table} REROUTE MOVE SHARD 0 FROM '{source}' TO '{target}'")
    check_hourly(node, 11)
    wait_for(node, f"SELECT count(*) FROM ({homes}) AS homes (name) WHERE name = '{source}'", [[0]])
    node.sql(f"DELETE FROM t WHERE ts < {START_MS + HOUR_MS}")
    check_hourly(node, 9)


@pytest.mark.long
def test_the_table_is_resized_restored_and_truncated(node):
    node.sql(f"CREATE SNAPSHOT store.ten TABLE t, hourly WITH ({WAIT})")
    insert(node, 11, 12)
    node.sql("ALTER TABLE t SET (number_of_shards = 3)")
    check_hourly(node, 12)
    node.sql(f"RESTORE SNAPSHOT store.ten TABLE t WITH ({WAIT}, table_rename_replacement = 'old')")
    node.sql("ALTER CLUSTER SWAP TABLE old TO t WITH (drop_source = true)")
    check_hourly(node, 10)
    node.sql("TRUNCATE t")
    check_hourly(node, 0)
    node.sql("DROP TABLE t CASCADE")
    node.sql(f"RESTORE SNAPSHOT store.ten TABLES WITH ({WAIT})")
    insert(node, 0, 13)
    check_hourly(node, 11)


@pytest.mark.long
def test_a_table_and_its_view_from_different_snapshots_count_no_row_twice(node):
    node.sql("CREATE TABLE p (ts TIMESTAMPTZ, day AS date_trunc('day', ts)) PARTITIONED BY (day)")
    node.sql("INSERT INTO p (ts) VALUES (0)")
    node.sql("CREATE MATERIALIZED VIEW daily AS SELECT date_trunc('day', ts) AS d, count(*) AS n FROM p GROUP BY 1")
    node.sql(f"CREATE SNAPSHOT store.raw TABLE p WITH ({WAIT})")
    node.sql("SET GLOBAL cluster.retention.interval = '1s'")
    node.sql("""ALTER TABLE p SET ("retention.column" = 'ts', "retention.period" = '1 day')""")
    wait_for(node, "SELECT count(*) FROM information_schema.table_partitions WHERE table_name = 'p'", [[0]])
    node.sql("""ALTER TABLE p RESET ("retention.period")""")
    node.sql("INSERT INTO p (ts) VALUES (1)")
    node.sql(f"CREATE SNAPSHOT store.late TABLE p, daily WITH ({WAIT})")
    for first, second in itertools.permutations(("raw TABLE p", "late TABLE daily")):
        node.sql("DROP TABLE p CASCADE")
        node.sql(f"RESTORE SNAPSHOT store.{first} WITH ({WAIT})")
        node.sql(f"RESTORE SNAPSHOT store.{second} WITH ({WAIT})")
        # The first row is now in the table and among the view's expired rows. The late row is in neither.
        node.sql("REFRESH MATERIALIZED VIEW daily")
        assert node.sql("SELECT n, (SELECT count(*) FROM p) FROM daily")["rows"] == [[1, 1]]
    node.sql("DROP TABLE p CASCADE")
    node.sql(f"RESTORE SNAPSHOT store.late TABLES WITH ({WAIT})")
    assert node.sql("SELECT n FROM daily")["rows"] == [[2]]
    node.sql("DROP TABLE p CASCADE")


@pytest.mark.long
def test_a_query_that_begins_to_fail_stops_neither_ingest_nor_the_stored_rows(node):
    node.sql("""ALTER MATERIALIZED VIEW hourly SET ("refresh.every" = '1 second')""")
    insert(node, 4, value=0)
    wait_for(node, STATUS.format("last_error", "hourly"), [["/ by zero"]])
    insert(node, 40)
    with pytest.raises(SqlError, match="by zero"):
        node.sql("SELECT * FROM hourly")
    with psycopg.connect(node.dsn, autocommit=True) as session:
        session.execute("SET materialized_view_reads = 'stored'")
        assert session.execute("SELECT sum(n) FROM hourly").fetchall() == [(10,)]
    node.sql("DELETE FROM t WHERE v = 0")
    wait_for(node, STATUS.format("last_error", "hourly"), [[None]])
    check_hourly(node, 11)
