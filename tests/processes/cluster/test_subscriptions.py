"""Logical replication between real clusters."""

from __future__ import annotations

import os

import pytest

from harness.processes import Cluster, SqlError, polls
from tests.processes.guides import sql_blocks
from tests.processes.waiting import wait_for, wait_until_green

STATES = "SELECT srrelid::text, srsubstate FROM pg_subscription_rel ORDER BY 1"


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("publisher"), 1) as one, Cluster(tmp_path_factory.mktemp("sub"), 1) as other:
        yield one.nodes[0], other.nodes[0]


@pytest.fixture
def nodes(pair):
    yield pair
    for node in pair:
        for kind, listing in (
            ("SUBSCRIPTION", "SELECT subname FROM pg_subscription"),
            ("PUBLICATION", "SELECT pubname FROM pg_publication"),
            ("TABLE", "SELECT table_name FROM information_schema.tables WHERE table_schema = 'doc'"),
        ):
            for (name,) in node.sql(listing)["rows"]:
                node.sql(f"DROP {kind} {name}")


def subscribe(subscriber, *publishers, login="user=crate", publication="p"):
    hosts = ",".join(f"127.0.0.1:{node.psql_port}" for node in publishers)
    return subscriber.sql(f"CREATE SUBSCRIPTION s CONNECTION 'crate://{hosts}?{login}' PUBLICATION {publication}")


def wait_same(publisher, subscriber, table):
    publisher.sql(f"REFRESH TABLE {table}")
    query = f"SELECT _id, _version, * FROM {table} ORDER BY _id"
    wait_for(subscriber, query, publisher.sql(query)["rows"])


def test_the_steps_of_the_guide_work(nodes):
    publisher, subscriber = nodes
    publishing, subscribing, taking_over = sql_blocks("operations/logical-replication.md")
    for statement in (*publishing, "INSERT INTO orders VALUES (7, 1.5)"):
        publisher.sql(statement)
    for statement in subscribing:
        subscriber.sql(statement.replace("10.0.0.1:5432", f"127.0.0.1:{publisher.psql_port}"))
    wait_for(subscriber, STATES, [["orders", "r"]])
    for statement in ("DELETE FROM orders", "DROP TABLE orders", "ALTER TABLE orders ADD x INT", "TRUNCATE orders"):
        with pytest.raises(SqlError, match="included in a logical replication subscription"):
            subscriber.sql(statement)
    with pytest.raises(SqlError, match="included in a logical replication publication"):
        publisher.sql("ALTER TABLE orders RENAME TO other")
    shown = [subscriber.sql(f"SELECT * FROM {table}") for table in ("pg_subscription", "sys.jobs_log")]
    assert "long%20secret" not in f"{shown} {subscriber.log.read_text()}"
    assert "long secret" not in f"{shown} {subscriber.log.read_text()}"
    for statement in taking_over:
        subscriber.sql(statement)
    wait_for(subscriber, "SELECT id FROM orders ORDER BY id", [[1], [7]])


def test_the_default_of_an_added_column_and_a_new_key_reach_the_subscriber(nodes):
    publisher, subscriber = nodes
    publisher.sql("CREATE TABLE t (id INT PRIMARY KEY) CLUSTERED INTO 1 SHARDS")
    publisher.sql("INSERT INTO t VALUES (1), (2)")
    publisher.sql("ALTER TABLE t ADD early INT DEFAULT 5")
    publisher.sql("CREATE PUBLICATION p FOR TABLE t")
    subscribe(subscriber, publisher)
    wait_for(subscriber, STATES, [["t", "r"]])
    wait_same(publisher, subscriber, "t")
    publisher.sql("ALTER TABLE t ADD late INT DEFAULT 7")
    publisher.sql("INSERT INTO t VALUES (3, NULL, NULL)")
    wait_for(subscriber, "SELECT * FROM t ORDER BY id", [[1, 5, 7], [2, 5, 7], [3, None, None]])
    publisher.sql("UPDATE t SET id = 4 WHERE id = 1")
    wait_for(subscriber, "SELECT * FROM t ORDER BY id", [[2, 5, 7], [3, None, None], [4, 5, 7]])


def test_a_subscribed_table_has_the_indexes_of_its_publisher(nodes):
    publisher, subscriber = nodes
    publisher.sql("CREATE TABLE t (a INT, b INT) CLUSTERED INTO 1 SHARDS")
    publisher.sql("CREATE INDEX early ON t (a)")
    publisher.sql("CREATE PUBLICATION p FOR TABLE t")
    subscribe(subscriber, publisher)
    assert "subscription" in str(subscriber.sql("DROP INDEX early")["warnings"])
    for statement in ("CREATE INDEX late ON t (b)", "DROP INDEX early", "INSERT INTO t VALUES (1, 2), (2, 3)"):
        publisher.sql(statement)
    wait_for(subscriber, "SELECT indexname FROM pg_indexes WHERE tablename = 't'", [["late"]])
    wait_for(subscriber, "SELECT a FROM t WHERE b = 2", [[1]])


def test_rows_columns_partitions_and_tables_are_replicated(nodes):
    publisher, subscriber = nodes
    publisher.sql("CREATE TABLE t (id INT PRIMARY KEY, o OBJECT, s TEXT) WITH (column_policy = 'dynamic')")
    publisher.sql("INSERT INTO t (id, s) VALUES (?, ?)", bulk_args=[[n, os.urandom(99).hex()] for n in range(500)])
    publisher.sql("CREATE PUBLICATION p FOR ALL TABLES")
    subscribe(subscriber, publisher)
    wait_same(publisher, subscriber, "t")
    for statement in (
        "UPDATE t SET o = {a = 1} WHERE id < 100",
        "DELETE FROM t WHERE id % 7 = 0",
        "INSERT INTO t (id, new) VALUES (7, 1)",
        "INSERT INTO t (id, new) VALUES (14, 1.5)",
        "ALTER TABLE t RENAME s TO z",
        "CREATE TABLE parted (day INT, x TEXT) CLUSTERED INTO 2 SHARDS PARTITIONED BY (day)",
        "INSERT INTO parted VALUES (1, 'a'), (2, 'b'), (NULL, 'c')",
    ):
        publisher.sql(statement)
    wait_same(publisher, subscriber, "t")
    wait_same(publisher, subscriber, "parted")
    assert subscriber.sql("SELECT count(z) FROM t WHERE o['a'] = 1")["rows"] == [[85]]
    # The deletes are lost with the old shards, so the subscriber has to find them by copying everything.
    subscriber.sql("ALTER SUBSCRIPTION s DISABLE")
    for statement in (
        "DELETE FROM t WHERE id % 3 = 0",
        "ALTER TABLE t SET (number_of_shards = 3)",
        "ALTER TABLE parted PARTITION (day = 2) SET (number_of_shards = 1)",
        "DELETE FROM parted WHERE day = 1",
        "INSERT INTO parted VALUES (1, 'again'), (2, 'more')",
    ):
        publisher.sql(statement)
    assert subscriber.sql("SELECT id FROM t WHERE id = 3")["rows"] == [[3]]
    subscriber.sql("ALTER SUBSCRIPTION s ENABLE")
    wait_same(publisher, subscriber, "t")
    wait_same(publisher, subscriber, "parted")
    publisher.sql("DROP TABLE t")
    wait_for(subscriber, STATES, [["parted", "r"]])
    assert subscriber.sql("DELETE FROM t WHERE id = 1")["rowcount"] == 1


def test_blob_tables_and_closed_tables_do_not_stop_the_replication_of_others(nodes):
    publisher, subscriber = nodes
    publisher.sql("CREATE BLOB TABLE images CLUSTERED INTO 1 SHARDS")
    for name in ("t", "shut"):
        publisher.sql(f"CREATE TABLE {name} (id INT) CLUSTERED INTO 1 SHARDS")
        publisher.sql(f"INSERT INTO {name} VALUES (1)")
    publisher.sql("ALTER TABLE shut CLOSE")
    publisher.sql("CREATE PUBLICATION listed FOR TABLE blob.images, t")
    assert publisher.sql("SELECT tablename FROM pg_publication_tables")["rows"] == [["t"]]
    publisher.sql("DROP PUBLICATION listed")
    publisher.sql("CREATE PUBLICATION p FOR ALL TABLES")
    assert publisher.sql("SELECT tablename FROM pg_publication_tables ORDER BY 1")["rows"] == [["shut"], ["t"]]
    subscribe(subscriber, publisher)
    wait_same(publisher, subscriber, "t")
    publisher.sql("ALTER TABLE shut OPEN")
    wait_same(publisher, subscriber, "shut")
    publisher.sql("DROP BLOB TABLE images")


def test_a_table_beyond_the_limit_of_its_schema_waits_and_holds_up_no_other(nodes):
    publisher, subscriber = nodes
    publisher.sql("CREATE TABLE a (x INT) CLUSTERED INTO 1 SHARDS")
    publisher.sql("CREATE PUBLICATION p FOR ALL TABLES")
    try:
        subscriber.sql("SET GLOBAL cluster.max_shards_per_schema = 0")
        with pytest.raises(SqlError, match="would exceed its limit"):
            subscribe(subscriber, publisher)
        subscriber.sql("SET GLOBAL cluster.max_shards_per_schema = 1")
        subscribe(subscriber, publisher)
        publisher.sql("CREATE TABLE b (x INT) CLUSTERED INTO 1 SHARDS")
        publisher.sql("ALTER TABLE a ADD COLUMN y INT")
        publisher.sql("INSERT INTO a VALUES (1, 2)")
        wait_same(publisher, subscriber, "a")
        assert subscriber.sql("SELECT shard_copies FROM sys.schema_shards")["rows"] == [[1]]
    finally:
        subscriber.sql("RESET GLOBAL cluster.max_shards_per_schema")
    wait_for(subscriber, "SHOW TABLES", [["a"], ["b"]])


def test_a_subscriber_gets_what_its_user_may_read(nodes):
    publisher, subscriber = nodes
    for statement in (
        "CREATE TABLE shown (id INT) CLUSTERED INTO 1 SHARDS",
        "CREATE TABLE kept (id INT) CLUSTERED INTO 1 SHARDS",
        "CREATE USER reader WITH (password = 'pw')",
        "GRANT DQL ON TABLE shown TO reader",
        "CREATE PUBLICATION p FOR TABLE shown, kept",
    ):
        publisher.sql(statement)
    subscribe(subscriber, publisher, login="user=reader&password=pw")
    wait_for(subscriber, STATES, [["shown", "r"]])
    publisher.sql("REVOKE DQL ON TABLE shown FROM reader")
    wait_for(subscriber, STATES, [["shown", "e"]])
    publisher.sql("INSERT INTO shown VALUES (1)")
    publisher.sql("GRANT DQL TO reader")
    wait_for(subscriber, STATES, [["kept", "r"], ["shown", "r"]])
    wait_same(publisher, subscriber, "shown")


@pytest.mark.long
def test_a_subscription_that_cannot_work_is_refused_and_leaves_nothing(nodes):
    publisher, subscriber = nodes
    for statement in ("CREATE TABLE a (x INT)", "CREATE TABLE b (x INT)", "CREATE PUBLICATION p FOR ALL TABLES"):
        publisher.sql(statement)
    subscriber.sql("CREATE TABLE b (x INT)")
    there = f"crate://127.0.0.1:{publisher.psql_port}"
    for connection, publication, words in (
        (f"{there}?user=crate", "p", "relation 'doc.b' already exists"),
        (f"{there}?user=crate", "q", "Publication 'q' unknown"),
        (f"{there}?user=nobody&password=hush", "p", "authentication failed"),
        (f"{there}?user=crate&sslmode=require", "p", "SSL"),
        (f"{there}?user=crate&password=a&hush", "p", "another parameter"),
        (there, "p", "'user' must be provided"),
        ("crate://a:hush@127.0.0.1?user=a", "p", "host or host:port"),
        ("host=x password=hush", "p", "must start with"),
        (f"crate://127.0.0.1:{publisher.transport_port}?user=crate", "p", "psql.port"),
        (f"crate://127.0.0.1:{subscriber.psql_port}?user=crate", "p", "this cluster itself"),
    ):
        with pytest.raises(SqlError, match=words):
            subscriber.sql(f"CREATE SUBSCRIPTION s CONNECTION '{connection}' PUBLICATION {publication}")
    assert "hush" not in str(subscriber.sql("SELECT stmt, error FROM sys.jobs_log"))
    assert subscriber.sql("SELECT * FROM pg_subscription")["rows"] == []
    assert subscriber.sql("SHOW TABLES")["rows"] == [["b"]]
    with pytest.raises(SqlError, match="is used by subscribers"):
        publisher.sql("READ PUBLICATION 'x'")


def test_replication_resumes_when_nodes_of_either_cluster_die(nodes, tmp_path):
    """The three-node cluster in the middle both subscribes and republishes."""
    origin, last = nodes
    origin.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT) CLUSTERED INTO 3 SHARDS")
    origin.sql("CREATE PUBLICATION p FOR TABLE t")

    def write(number):
        origin.sql("INSERT INTO t SELECT x, 0 FROM generate_series(?::int, ?::int) g(x)", [number, number + 99])
        origin.sql("REFRESH TABLE t")
        origin.sql("UPDATE t SET n = n + 1 WHERE id % 2 = 0")
        origin.sql("DELETE FROM t WHERE id % 9 = ?", [number // 100])

    with Cluster(tmp_path) as middle:
        write(0)
        victim = middle.master()
        survivors = [node for node in middle.nodes if node is not victim]
        victim.sql("CREATE PUBLICATION p FOR ALL TABLES")
        subscribe(victim, origin)
        subscribe(last, victim, *survivors)
        wait_until_green(victim)
        wait_for(last, STATES, [["t", "r"]])
        before = last.log.read_text().count("will copy all rows again")
        write(100)
        victim.kill()
        write(200)
        wait_same(origin, last, "t")
        last.kill()
        write(300)
        origin.kill()
        for node in (last, origin):
            node.start()
        assert any(last.is_ready() and origin.is_ready() for _ in polls(120))
        wait_until_green(origin)
        write(400)
        wait_same(origin, last, "t")
        assert last.log.read_text().count("will copy all rows again") == before


def test_a_rewritten_table_is_copied_again_and_keeps_its_oid(nodes):
    publisher, subscriber = nodes
    publisher.sql("CREATE TABLE t (id INT, d INT, n TEXT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (d)")
    publisher.sql("INSERT INTO t VALUES (1, 1, '10'), (2, 2, '20')")
    publisher.sql("CREATE PUBLICATION p FOR TABLE t")
    subscribe(subscriber, publisher)
    wait_same(publisher, subscriber, "t")
    oid = subscriber.sql("SELECT 't'::regclass::int")["rows"]
    publisher.sql("ALTER TABLE t ADD PRIMARY KEY (id, d), ALTER n TYPE INT USING n::int")
    publisher.sql("UPDATE t SET n = n + 1 WHERE id = 1 AND d = 1")
    wait_same(publisher, subscriber, "t")
    wait_for(subscriber, STATES, [["t", "r"]])
    assert subscriber.sql("SELECT 't'::regclass::int")["rows"] == oid


@pytest.mark.parametrize("change", ["ALTER n TYPE BIGINT USING n * 10", "PARTITION (d = 1) SET (number_of_shards = 2)"])
@pytest.mark.sampled(2)
def test_a_standby_keeps_its_rows_until_it_has_the_new_ones_also_across_a_restart(nodes, change):
    publisher, subscriber = nodes
    rows = "SELECT d, n FROM t ORDER BY d"
    publisher.sql("CREATE TABLE t (d INT, n INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (d)")
    publisher.sql("INSERT INTO t VALUES (1, 1), (2, 2)")
    publisher.sql("CREATE PUBLICATION p FOR TABLE t")
    for is_failover in (False, True):
        if not is_failover:
            subscribe(subscriber, publisher)
        wait_same(publisher, subscriber, "t")
        old = subscriber.sql(rows)["rows"]
        subscriber.sql("ALTER SUBSCRIPTION s DISABLE")
        publisher.sql("UPDATE t SET n = n + 1 WHERE d = 1")
        publisher.sql(f"ALTER TABLE t {change.replace('= 2', '= 3') if is_failover else change}")
        # The new rows of a closed partition cannot be copied.
        publisher.sql("ALTER TABLE t PARTITION (d = 1) CLOSE")
        subscriber.sql("ALTER SUBSCRIPTION s ENABLE")
        wait_for(subscriber, "SELECT srsubstate <> 'r' FROM pg_subscription_rel", [[True]])
        if is_failover:
            subscriber.sql("DROP SUBSCRIPTION s")
        else:
            subscriber.kill()
            subscriber.start()
            assert any(subscriber.is_ready() for _ in polls(120))
            wait_until_green(subscriber)
        assert subscriber.sql(rows)["rows"] == old
        publisher.sql("ALTER TABLE t PARTITION (d = 1) OPEN")
    assert subscriber.sql("DELETE FROM t WHERE n > 0")["rowcount"] == 2
