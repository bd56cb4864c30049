"""Tests resizing tables and partitions on real nodes, while clients work and nodes die."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.processes import Cluster, SqlError
from tests.chaos.clients import Clients
from tests.chaos.history import History
from tests.processes.waiting import wait_for, wait_until_green

COLUMNS = "id INT, g TEXT, p INT, n INT, o OBJECT AS (k INT), words TEXT INDEX USING FULLTEXT"
ROWS = (
    "INSERT INTO resized (id, g, p, n, o, words) SELECT x, 'g' || x % 17, x % 2, 0, {k = nullif(x % 5, 0)}, 'word' || x"
    " FROM generate_series(?::int, ?::int) s(x)"
)
#: The rest of the CREATE TABLE after the columns, and the partition clause of the resize.
LAYOUTS = {
    "key": (", PRIMARY KEY (id)) CLUSTERED INTO 2 SHARDS", ""),
    "part of the key": (", PRIMARY KEY (id, g)) CLUSTERED BY (g) INTO 2 SHARDS", ""),
    "part of an object": (") CLUSTERED BY (o['k']) INTO 2 SHARDS", ""),
    "partition": (", PRIMARY KEY (id, p)) CLUSTERED INTO 2 SHARDS PARTITIONED BY (p)", "PARTITION (p = 1)"),
}


@pytest.fixture
def nodes(cluster):
    yield cluster.nodes
    cluster.nodes[0].sql("DROP TABLE IF EXISTS resized")


@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.sampled(3)
def test_multi_row_statements_keep_working_during_resizes(nodes, layout):
    tail, partition = LAYOUTS[layout]
    first, second, third = nodes
    first.sql(f"CREATE TABLE resized ({COLUMNS}{tail}")
    first.sql(ROWS, [1, 300])
    first.sql("REFRESH TABLE resized")
    is_over = threading.Event()

    def update():
        count = 0
        while not is_over.is_set():
            assert first.sql("UPDATE resized SET n = n + 1 WHERE id <= 300")["rowcount"] == 300
            count += 1
        return count

    def insert_and_delete():
        while not is_over.is_set():
            assert second.sql(ROWS, [1001, 1040])["rowcount"] == 40
            second.sql("REFRESH TABLE resized")
            assert second.sql("SELECT count(*) FROM resized")["rows"] == [[340]]
            assert second.sql("SELECT count(*) FROM resized WHERE p = ?", [1])["rows"] == [[170]]
            assert second.sql("DELETE FROM resized WHERE id > 1000")["rowcount"] == 40

    with ThreadPoolExecutor() as threads:
        updates, others = threads.submit(update), threads.submit(insert_and_delete)
        try:
            for shards in (4, 1, 3):
                assert third.sql(f"ALTER TABLE resized {partition} SET (number_of_shards = {shards})")["rowcount"] == 0
        finally:
            is_over.set()
    others.result()
    count = updates.result()
    third.sql("REFRESH TABLE resized")
    assert third.sql("SELECT n, _version, count(*) FROM resized GROUP BY 1, 2")["rows"] == [[count, count + 1, 300]]
    assert third.sql("SELECT id, o['k'] FROM resized WHERE MATCH(words, 'word77')")["rows"] == [[77, 2]]
    shards = third.sql("SELECT count(DISTINCT id) FROM sys.shards WHERE table_name = 'resized'")
    assert shards["rows"] == [[3]]


def test_a_resized_table_keeps_its_oid_and_definition(nodes):
    node = nodes[0]
    node.sql("CREATE TABLE resized (id INT PRIMARY KEY) CLUSTERED INTO 2 SHARDS WITH (refresh_interval = 0)")
    node.sql("INSERT INTO resized VALUES (1), (2), (3)")
    node.sql('ALTER TABLE resized SET ("blocks.write" = true)')
    oid = node.sql("SELECT oid FROM pg_class WHERE relname = 'resized'")["rows"]
    ((text,),) = node.sql("SHOW CREATE TABLE resized")["rows"]
    node.sql("ALTER TABLE resized SET (number_of_shards = 5) WITH (timeout = '2m')")
    assert node.sql("SELECT oid FROM pg_class WHERE relname = 'resized'")["rows"] == oid
    assert node.sql("SHOW CREATE TABLE resized")["rows"] == [[text.replace("INTO 2", "INTO 5")]]
    assert node.sql("SELECT count(*) FROM resized")["rows"] == [[3]]
    node.sql('ALTER TABLE resized RESET ("blocks.write")')


def test_a_failed_resize_reports_the_reason_and_leaves_nothing_behind(nodes):
    node = nodes[0]
    node.sql("CREATE TABLE resized (id INT PRIMARY KEY) CLUSTERED INTO 2 SHARDS")
    node.sql("INSERT INTO resized VALUES (1)")
    with pytest.raises(SqlError, match="keeps its 2 shards and all its rows: no node may have new shard 0"):
        node.sql("ALTER TABLE resized SET (number_of_shards = 4, \"routing.allocation.enable\" = 'none')")
    assert node.sql("SELECT table_name, state, target_shards FROM sys.resizes")["rows"] == [["resized", "FAILED", 4]]
    assert node.sql("SELECT id FROM resized WHERE id = 1")["rows"] == [[1]]
    node.sql("ALTER TABLE resized SET (number_of_shards = 2)")
    assert node.sql("SELECT * FROM sys.resizes")["rows"] == []
    with pytest.raises(SqlError, match="1024"):
        node.sql("ALTER TABLE resized SET (number_of_shards = 5000)")


def test_a_split_and_a_shrink_continue_when_the_master_is_killed(tmp_path):
    with Cluster(tmp_path) as cluster:
        clients = Clients(cluster.nodes, {"t": 1}, History(), seed=1)
        clients.create_tables(shards=2, epochs=1)
        # A resize changes the _seq_no of unchanged rows, which the history checker does not expect.
        clients.compares_seq_nos = False
        wait_until_green(cluster.nodes[0])
        with clients:
            clients.wait_for_calls(50)
            cluster.nodes[0].sql("ALTER TABLE t SET (number_of_shards = 3)")
            clients.wait_for_calls(50)
            assert clients.errors == {}, clients.first_errors
            for shards in (6, 1):
                victim = cluster.master()
                node = next(node for node in cluster.nodes if node is not victim)
                node.sql(f"ALTER TABLE t SET (number_of_shards = {shards}) WITH (timeout = '50ms')")
                victim.kill()
                clients.wait_for_calls(20)
                victim.start()
                cluster.wait_ready()
                wait_for(
                    node, "SELECT number_of_shards FROM information_schema.tables WHERE table_name = 't'", [[shards]]
                )
                wait_until_green(node)
        assert clients.unexpected == []
        assert clients.history.check_final_state(node, ["t"]) == []
