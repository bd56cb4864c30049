"""Tests that sequence values stay unique across nodes, crashes and restores."""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from harness.processes import Cluster, polls
from tests.processes.waiting import wait_until_green


def test_no_sequence_value_is_allocated_twice(tmp_path):
    def insert(node):
        statement = "INSERT INTO t (n) SELECT * FROM generate_series(1, ?) RETURNING id"
        return [number for rows in range(1, 40, 5) for (number,) in node.sql(statement, [rows])["rows"]]

    with Cluster(tmp_path, settings=(f"path.repo={tmp_path}/repo",)) as cluster, ThreadPoolExecutor(6) as pool:
        master = cluster.master()
        other = next(node for node in cluster.nodes if node is not master)
        other.sql("CREATE TABLE t (id SERIAL, n INT) CLUSTERED INTO 2 SHARDS")
        drawn = list(pool.map(insert, cluster.nodes * 2))
        with psycopg.connect(master.dsn, autocommit=True) as session:
            session.execute("CREATE TEMP TABLE orphan (id SERIAL)")
            wait_until_green(other)
            master.kill()
        master.start()
        cluster.wait_ready()
        assert any(not other.sql("SELECT 1 FROM pg_class WHERE relname LIKE 'orphan%'")["rows"] for _ in polls(30))
        wait_until_green(other)
        drawn += pool.map(insert, cluster.nodes * 2)
        other.sql("ALTER TABLE t SET (number_of_shards = 1)")
        drawn.append(insert(other))
        other.sql(f"CREATE REPOSITORY r TYPE fs WITH (location = '{tmp_path}/repo')")
        other.sql("CREATE SNAPSHOT r.s ALL WITH (wait_for_completion = true)")
        other.sql("DROP TABLE t")
        other.sql("RESTORE SNAPSHOT r.s TABLE t WITH (wait_for_completion = true)")
        drawn += pool.map(insert, cluster.nodes)
    assert all(numbers == sorted(numbers) for numbers in drawn)
    assert len(set().union(*drawn)) == 16 * 148


def test_with_the_profile_values_rise_across_nodes_and_masters(tmp_path):
    def draw(nodes):
        numbers = []
        for node in nodes * 2:
            with psycopg.connect(node.dsn, autocommit=True, user="app", password="secret") as session:
                for statement in ("INSERT INTO doc.t (n) VALUES (1), (2) RETURNING id", "SELECT nextval('doc.s')"):
                    numbers += [number for (number,) in session.execute(statement)]
        return numbers

    with Cluster(tmp_path) as cluster:
        master = cluster.master()
        others = [node for node in cluster.nodes if node is not master]
        master.sql("CREATE USER app WITH (password = 'secret', profile = 'postgres')")
        master.sql("GRANT ALL TO app")
        master.sql("CREATE SEQUENCE s")
        master.sql("CREATE TABLE t (id BIGINT DEFAULT nextval('s'), n INT) CLUSTERED INTO 1 SHARDS")
        for node in others:  # The next master is left with lower values than the first.
            node.sql("SELECT nextval('s')")
        before = draw(cluster.nodes)
        assert before == list(range(before[0], before[0] + 18))
        wait_until_green(master)
        master.kill()
        after = draw(others)
        assert after == list(range(after[0], after[0] + 12))
        assert after[0] > before[-1]
        others[0].sql("SELECT setval('s', 1000)")
        assert draw(others) == list(range(1001, 1013))
        cluster.discard()


def test_setval_discards_the_ranges_of_all_nodes_and_needs_a_privilege(connect):
    first, second = connect(0), connect(1)
    first.execute("CREATE SEQUENCE tickets; CREATE USER guest WITH (password = 'p'); GRANT DQL TO guest")
    assert second.execute("SELECT nextval('tickets')").fetchall() == [(1,)]
    first.execute("SELECT setval('tickets', 1000)")
    assert second.execute("SELECT nextval(%s)", ("tickets",)).fetchall() == [(1001,)]
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        connect(user="guest", password="p").execute("SELECT setval('tickets', 1)")
