"""Tests that clusters running earlier commits can be upgraded while a client writes."""

import contextlib
import itertools
import random
import re
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import psycopg
import pytest

from harness.processes import Cluster, SqlError, checked_out, polls
from harness.prometheus import encode_series
from harness.shippers import encode_lines
from tests.chaos.answers import Unknown
from tests.chaos.ledgers import Period
from tests.chaos.samples import FIRST_SECOND, Samples
from tests.chaos.sessions import Session
from tests.processes import cold_tables
from tests.processes.agents.test_repeated_requests import FINE_NS, count_lines, send
from tests.processes.promql_api import START, Api, write_samples
from tests.processes.storage.test_cold_copies import BEFORE_IDENTITIES
from tests.processes.web import request
from tests.promql.long_ranges import has_summaries

FIRST_FORMAT, WITH_REPLICAS = "790f2d3", "c5023aa"
FIRST_RELEASE, SECOND_RELEASE, THIRD_RELEASE, FOURTH_RELEASE = "d204bc2", "006f5d27", "013ce313", "134a4804"
FIFTH_RELEASE, LATEST_RELEASE = "b03299c8", "a935f7013"
#: The format of the segments that these releases write.
SEGMENT_FORMATS = {SECOND_RELEASE: 3, THIRD_RELEASE: 5, FOURTH_RELEASE: 5}
#: A version from before segments of format 3 and the limits of users.
BEFORE_FORMAT_3 = "08eecb55"
#: Queries that old and new nodes run together, with their answers. Each release alone answers them correctly.
MIXED_QUERIES = {
    "SELECT count(*) FROM m a JOIN m b ON a.x = b.x AND a.id = b.id": 60_000,
    "SELECT count(*) FROM (SELECT x, s FROM m GROUP BY x, s) g": 700,
    "SELECT count(DISTINCT x) FROM m WHERE x * 2 BETWEEN 1 AND 20": 20,
    "SELECT sum(CASE id % 3 WHEN 0 THEN 1 WHEN 1 THEN 2 ELSE 0 END) FROM m": 60_000,
    "SELECT count(*) FROM m WHERE nullif(length(repeat(s, 2)), 4) IN (4, 5) OR (id + 1) BETWEEN 2 AND 11": 10,
    "SELECT max(n) FROM (SELECT sum(x * 0 + 1) OVER (PARTITION BY s ORDER BY id ROWS 2 PRECEDING) n FROM m) w": 3,
    "SELECT id FROM m ORDER BY x DESC, id LIMIT 1 OFFSET 2": 299,
    (
        "WITH top AS (SELECT id FROM m ORDER BY id LIMIT 5) SELECT count(*) FROM m JOIN top USING (id) "
        "JOIN top t USING (id)"
    ): 5,
}
#: Statements that give a cluster of an earlier release one object of each kind, with rows in compressed segments.
OBJECTS = (
    "CREATE TYPE mood AS ENUM ('sad', 'fine')",
    "CREATE ANALYZER lowered (TOKENIZER whitespace, TOKEN_FILTERS (lowercase))",
    (
        "CREATE TABLE readings (device text, ts timestamp(6), day AS date_trunc('day', ts), value double precision, "
        "tags object, note text INDEX USING fulltext WITH (analyzer = 'lowered'), PRIMARY KEY (device, ts, day)) "
        "CLUSTERED INTO 2 SHARDS PARTITIONED BY (day)"
    ),
    (
        "INSERT INTO readings (device, ts, value, tags, note) SELECT 'd' || g % 20, "
        "'2026-01-01'::timestamp + g * INTERVAL '1 minute', g / 4.0, {rack = g % 5}, 'Word' || g % 10 || ' seen' "
        "FROM generate_series(0, 2799) g"
    ),
    "CREATE TABLE things (id serial PRIMARY KEY, m mood, n numeric(20, 5), j jsonb, p geo_point, v float_vector(2))",
    "INSERT INTO things (m, n, j, p, v) VALUES ('sad', 1.5, '[1]', [1, 2], [1, 0]), ('fine', -2, '{}', [3, 4], [0, 1])",
    "ALTER TABLE things ADD COLUMN added text DEFAULT 'given'",
    "OPTIMIZE TABLE readings, things",
    "DELETE FROM readings WHERE device = 'd3'",
    "REFRESH TABLE readings, things",
    (
        "CREATE MATERIALIZED VIEW hourly CLUSTERED INTO 1 SHARDS AS "
        "SELECT date_trunc('hour', ts) AS hour, device, avg(value) AS mean FROM readings GROUP BY 1, 2"
    ),
    "CREATE VIEW peaks AS SELECT device, max(value) AS peak FROM readings GROUP BY 1",
    "CREATE USER ann PASSWORD 'pw' CONNECTION LIMIT 9",
    "GRANT DQL ON VIEW peaks TO ann",
    "SET GLOBAL PERSISTENT ingest.number_of_shards = 1",
)
#: Queries over those objects and over the tables of agents, whose answers no upgrade or restore may change.
QUERIES = (
    "SELECT _id, _version, * FROM readings ORDER BY device, ts",
    "SELECT count(*) FROM readings WHERE MATCH(note, 'WORD4') AND tags['rack'] = 4",
    "SELECT value FROM readings WHERE device = 'd1' AND ts = '2026-01-01 00:01' AND day = '2026-01-01'",
    "SELECT device, last(value, ts) FROM readings WHERE device LIKE 'd1%' GROUP BY 1 ORDER BY 1",
    "SELECT * FROM things ORDER BY m",
    "SELECT id FROM things WHERE knn_match(v, [0, 1], 1) ORDER BY _score DESC LIMIT 1",
    "SELECT * FROM hourly ORDER BY 1, 2",
    "SELECT * FROM peaks ORDER BY 1",
    "SELECT * FROM telegraf.cpu ORDER BY time",
    "SELECT body FROM otel.logs WHERE MATCH(body, 'failed') ORDER BY 1",
    "SELECT * FROM sys.privileges ORDER BY grantee, ident",
    "SHOW CREATE TABLE readings",
)
#: Queries for the names that programs use.
NAMES = (
    (
        "SELECT table_schema || '.' || table_name || '.' || column_name FROM information_schema.columns "
        "WHERE table_schema IN ('sys', 'information_schema', 'pg_catalog')"
    ),
    "SELECT proname FROM pg_proc",
    "SELECT typname FROM pg_type",
    "SELECT name FROM pg_settings",
)


def _directory_of(node):
    """Return the node's working directory, from which it has imported its version."""
    return Path(psutil.Process(node.process.pid).cwd())


def wait_for(node, level):
    assert any(request(node, "GET", f"/health/ready?level={level}")[0] == 200 for _ in polls(60))


@contextlib.contextmanager
def written_cluster(commit, directory, *settings):
    """Yield a cluster of three old nodes under write load.

    On exit, all must be upgraded with every acknowledged row.
    """
    cluster, prefix = Cluster(directory, settings=settings), checked_out(commit, directory / "old")
    acknowledged, is_over = set(), threading.Event()
    for node in cluster.nodes:
        node.prefix = prefix

    def write():
        for number in itertools.takewhile(lambda _: not is_over.wait(0.005), itertools.count()):
            with contextlib.suppress(OSError, SqlError):  # Its node may be down.
                if cluster.nodes[number % 3].sql("INSERT INTO t VALUES (?)", [number], timeout_s=10)["rowcount"] == 1:
                    acknowledged.add(number)

    def goes_on():
        before = len(acknowledged)
        assert any(len(acknowledged) > before + 50 for _ in polls(60))

    with cluster, ThreadPoolExecutor() as threads:
        first = cluster.nodes[0]
        assert all(_directory_of(node) == directory / "old" for node in cluster.nodes)
        first.sql("CREATE TABLE t (id int PRIMARY KEY)")
        writer = threads.submit(write)
        try:
            goes_on()
            yield cluster, goes_on
        finally:
            is_over.set()
        writer.result()
        first.sql("REFRESH TABLE t")
        for node in cluster.nodes:
            assert _directory_of(node) == Path.cwd()
            assert acknowledged <= {number for (number,) in node.sql("SELECT id FROM t")["rows"]}


def upgrade(cluster, nodes):
    for node in nodes:
        assert node.stop() == 0
    for node in nodes:
        node.prefix = ()
        node.start()
    cluster.wait_ready()
    wait_for(nodes[0], "green")


def _run_command(node, *arguments):
    """Run the ``cratepy`` command of the node's version, and return its output."""
    return subprocess.check_output([*node.prefix, sys.executable, "-m", "cratepy", *arguments], text=True, timeout=120)


def _fail_to_start(node):
    """Start a node that has to exit, and return the end of its log."""
    node.start()
    assert node.process.wait(60) != 0
    return node.log.read_text()[-2000:]


def _downgrade(node, prefix):
    """Check that an earlier version refuses an upgraded node's data. Return why it still does after an override."""
    node.stop()
    version = _run_command(node, "--version")
    node.prefix = prefix
    if _run_command(node, "--version") != version:  # A commit keeps the number of the last release until the next one.
        assert "an older version may not understand it" in _fail_to_start(node)
        _run_command(node, "node", "override-version", "--yes", "-C", f"path.data={node.data}")
    return _fail_to_start(node)


def _list_names(node):
    """Return the names of the node's system columns, functions, types, settings and metrics."""
    names = {(query, name) for query in NAMES for (name,) in node.sql(query)["rows"]}
    settings = re.findall(r"^\w+ +\S+", _run_command(node, "config"), re.MULTILINE)
    metrics = re.findall(r"^# TYPE (\w+)", request(node, "GET", "/metrics")[1].decode(), re.MULTILINE)
    assert len(settings) > 100
    assert len(metrics) > 20
    return names | {("setting", name) for name in settings} | {("metric", name) for name in metrics}


def _send_as_agents(node, step):
    """Send new points and log records over line protocol, OTLP and remote write."""
    line = f"cpu,host=a idle={step}.5 {START + step}000000000"
    assert request(node, "POST", "/write?db=telegraf", line)[0] == 204
    assert send(node, "otlp", "otel", [(FINE_NS + step, f"step {step} failed")])[0] == 200
    write_samples(node, "prometheus", encode_series({"__name__": "up", "job": f"j{step}"}, [(START * 1000, step)]))
    node.sql("REFRESH TABLE telegraf.cpu, otel.logs")


def _read_answers(node):
    """Return the answers to ``QUERIES``, to a PromQL query and to a user with a password."""
    answers = {query: node.sql(query)["rows"] for query in QUERIES}
    with psycopg.connect(node.dsn, user="ann", password="pw") as ann:
        answers["ann"] = ann.execute("SELECT * FROM peaks WHERE peak > %s ORDER BY 1", [698]).fetchall()
    answers["promql"] = Api(node).query("sum by (job) (up)")
    assert all(answers.values())
    return answers


@pytest.mark.parametrize("is_rolling", [True, False], ids=["rolling", "crashed"])
@pytest.mark.parametrize("commit", SEGMENT_FORMATS)
def test_the_data_snapshots_and_programs_of_a_release_keep_working(tmp_path, commit, is_rolling):
    with written_cluster(commit, tmp_path, f"path.repo={tmp_path / 'repos'}") as (cluster, goes_on):
        first, _, last = cluster.nodes
        release = first.prefix
        for statement in OBJECTS:
            first.sql(statement)
        _send_as_agents(first, 0)
        saved = _read_answers(first)
        first.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        first.sql("CREATE SNAPSHOT r.s ALL WITH (wait_for_completion = true)")
        _send_as_agents(first, 1)
        wait_for(first, "green")
        answers, names = _read_answers(first), _list_names(first)
        assert answers != saved

        if is_rolling:
            for step, node in enumerate(cluster.nodes, 2):
                assert _formats_on_disk(cluster) == {SEGMENT_FORMATS[commit]}
                upgrade(cluster, [node])
                assert all(_read_answers(asked) == answers for asked in cluster.nodes)
                _send_as_agents(node, step)
                answers = _read_answers(last)
                assert len(answers["promql"]) == step + 1
        else:
            for node in cluster.nodes:
                node.kill()
            for node in cluster.nodes:
                node.prefix = ()
                node.start()
            cluster.wait_ready()
            wait_for(first, "green")
            first.sql("REFRESH TABLE telegraf.cpu, otel.logs, prometheus.samples")
        goes_on()
        assert _read_answers(last) == answers
        assert not names - _list_names(first)
        first.sql("OPTIMIZE TABLE t, readings, things, hourly, telegraf.cpu, otel.logs, prometheus.samples")
        assert any(_formats_on_disk(cluster) == {5} for _ in polls(30))
        assert _read_answers(first) == answers

        first.sql("VERIFY SNAPSHOT r.s")
        first.sql("DROP MATERIALIZED VIEW hourly")
        tables = "readings, things, telegraf.cpu, otel.logs, prometheus.samples"
        for table in tables.split(", "):
            first.sql(f"DROP TABLE {table}")
        first.sql(f"RESTORE SNAPSHOT r.s TABLE {tables}, hourly WITH (wait_for_completion = true)")
        wait_for(first, "green")
        assert _read_answers(last) == saved

        if commit == THIRD_RELEASE:
            # This release knows the format of the segments, so only a new feature stops it after an override.
            last.sql("""ALTER TABLE otel.logs SET ("retention.column" = 'time', "retention.max_size" = '50gb')""")
        elif commit == FOURTH_RELEASE:
            last.sql("CREATE TABLE squares (side int, o object AS (area AS side * side))")
        assert "uses features of a later version" in _downgrade(last, release)
        last.prefix = ()
        last.start()
        cluster.wait_ready()
        wait_for(first, "green")


def test_a_rolling_upgrade_keeps_all_rows(tmp_path):
    with written_cluster(WITH_REPLICAS, tmp_path) as (cluster, goes_on):
        first = cluster.nodes[0]
        first.sql("CREATE TABLE wide AS SELECT repeat('x', 99) || n AS s FROM generate_series(1, 120000) g(n)")
        first.sql("REFRESH TABLE wide")
        wait_for(first, "green")
        for node in cluster.nodes:
            upgrade(cluster, [node])
            goes_on()
            for asked in cluster.nodes:
                assert asked.sql("SELECT count(*) FROM wide a JOIN wide b USING (s)")["rows"] == [[120_000]]
                assert len(asked.sql("SELECT s, _id, _seq_no FROM wide ORDER BY s LIMIT 2000")["rows"]) == 2_000


@pytest.mark.parametrize(
    "release",
    [FIRST_RELEASE, BEFORE_FORMAT_3, SECOND_RELEASE, THIRD_RELEASE, FOURTH_RELEASE, FIFTH_RELEASE, LATEST_RELEASE],
)
def test_a_rolling_upgrade_from_a_release_keeps_queries_and_ddl_working(tmp_path, release):
    with written_cluster(release, tmp_path) as (cluster, goes_on):
        first = cluster.nodes[0]
        first.sql("CREATE TABLE m (id int PRIMARY KEY, x double precision, s text) CLUSTERED INTO 6 SHARDS")
        first.sql("INSERT INTO m SELECT g, g % 100 / 2.0, 'v' || g % 7 || 'w' FROM generate_series(1, 60000) g")
        first.sql("REFRESH TABLE m")
        wait_for(first, "green")
        for step, node in enumerate(cluster.nodes):
            upgrade(cluster, [node])
            goes_on()
            for number, asked in enumerate(cluster.nodes):
                assert {sql: asked.sql(sql)["rows"][0][0] for sql in MIXED_QUERIES} == MIXED_QUERIES
                _changes_a_table(asked, f"made_{step}_{number}")


def test_transactions_are_refused_during_a_rolling_upgrade_and_work_on_old_tables_afterwards(tmp_path):
    sums = "SELECT sum(v), sum(abs(v)) FROM accounts"
    with written_cluster(LATEST_RELEASE, tmp_path, f"path.repo={tmp_path / 'repos'}") as (cluster, goes_on):
        first, _, last = cluster.nodes
        release = last.prefix
        first.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        first.sql("CREATE TABLE accounts (id int PRIMARY KEY, v int) CLUSTERED INTO 3 SHARDS")
        first.sql("INSERT INTO accounts SELECT g, 0 FROM generate_series(1, 20) g")
        for step, node in enumerate(cluster.nodes[:2], 1):
            wait_for(first, "green")
            upgrade(cluster, [node])
            with psycopg.connect(node.dsn, autocommit=True) as client:
                for setting in ("transactions = on", "profile = 'postgres'"):
                    with pytest.raises(psycopg.Error, match="until all nodes of the cluster are upgraded"):
                        client.execute(f"SET {setting}")
            # These wait for transactions, of which the older nodes know nothing.
            node.sql(f"ALTER TABLE accounts ADD CONSTRAINT small_{step} CHECK (v < 100)")
            node.sql(f"ALTER TABLE accounts SET (number_of_shards = {6 * step})")
            node.sql(f"CREATE SNAPSHOT r.mixed_{step} ALL WITH (wait_for_completion = true)")
        wait_for(first, "green")
        upgrade(cluster, [last])
        goes_on()
        for commits, node in enumerate(cluster.nodes, 1):
            with psycopg.connect(node.dsn, autocommit=True) as client:
                client.execute("SET transactions = on")
                for is_undone in (True, False):
                    with client.transaction(force_rollback=is_undone):
                        client.execute("UPDATE accounts SET v = v - 1 WHERE id <= 10")
                        client.execute("UPDATE accounts SET v = v + 1 WHERE id > 10")
                assert client.execute(sums).fetchone() == (0, 20 * commits)
        assert first.sql("SELECT state FROM sys.snapshots")["rows"] == [["SUCCESS"]] * 2
        assert "uses features of a later version" in _downgrade(last, release)
        last.prefix = ()
        last.start()
        cluster.wait_ready()
        wait_for(first, "green")


def test_upgraded_nodes_keep_conditions_and_fresh_keys_beside_older_ones(tmp_path):
    increments = (
        "UPDATE counts SET n = n + 1 WHERE id = ?",
        "UPDATE counts SET n = (SELECT n + 1) WHERE id + 0 = ?",
        "INSERT INTO counts VALUES (?, 1) ON CONFLICT (id) DO UPDATE SET n = counts.n + 1",
        "MERGE INTO counts USING (SELECT ?::int AS k) s ON id = k WHEN MATCHED THEN UPDATE SET n = n + 1",
    )
    with written_cluster(FIFTH_RELEASE, tmp_path) as (cluster, goes_on), ThreadPoolExecutor(4) as threads:
        last = cluster.nodes[-1]
        last.sql("CREATE TABLE counts (id int PRIMARY KEY, n int) WITH (refresh_interval = 600000)")
        wait_for(last, "green")
        for step, node in enumerate(cluster.nodes):
            upgrade(cluster, [node])
            goes_on()
            keys = [[key] for key in range(10 * step, 10 * step + 10)]
            last.sql("INSERT INTO counts VALUES (?, 0)", bulk_args=keys)
            list(threads.map(node.sql, increments * len(keys), [key for key in keys for _ in increments]))
            for sender in (node, last):
                sender.sql(increments[0], bulk_args=keys)
            query = "SELECT sum(n) FROM counts, (SELECT count(*) FROM t) c WHERE id = ?"
            assert [node.sql(query, key)["rows"] for key in keys] == [[[len(increments) + 2]]] * len(keys)


def test_indexes_are_ignored_until_the_last_node_is_upgraded_and_then_cover_the_old_rows(tmp_path):
    creations = ("CREATE INDEX by_n ON old (n, id)", "CREATE INDEX by_name ON old (lower(name))")
    conditions = ("n = 7", "n > 497 ORDER BY n DESC, id LIMIT 5", "lower(name) IN ('n7', 'n8', 'n507')")
    queries = [f"SELECT * FROM old WHERE {condition}" for condition in conditions]

    def read_answers(node, closed=""):
        with psycopg.connect(node.dsn, autocommit=True) as session:
            session.execute(f"SET closed_access_paths = '{closed}'")
            return [sorted(session.execute(query)) for query in queries]

    with written_cluster(FIFTH_RELEASE, tmp_path) as (cluster, goes_on):
        first, _, last = cluster.nodes
        first.sql("CREATE TABLE old (id int PRIMARY KEY, n int, name text) CLUSTERED INTO 2 SHARDS")
        first.sql("INSERT INTO old SELECT g, g % 500, 'N' || g FROM generate_series(1, 10000) g")
        for statement in ("OPTIMIZE TABLE old", "DELETE FROM old WHERE id = 507", "REFRESH TABLE old"):
            first.sql(statement)
        wait_for(first, "green")
        answers = read_answers(first)
        for node in cluster.nodes:
            assert all("does nothing" in str(first.sql(statement)["warnings"]) for statement in creations)
            upgrade(cluster, [node])
            assert "skipping" in str(node.sql("DROP INDEX by_n")["warnings"])
        for statement in (*creations, "CREATE INDEX ON t (id)"):
            first.sql(statement)
        goes_on()
        last.kill()
        last.start()
        cluster.wait_ready()
        wait_for(first, "green")
        assert all("stored_indexes" in str(last.sql(f"EXPLAIN ANALYZE {query}")) for query in queries)
        for node in cluster.nodes:
            assert read_answers(node) == read_answers(node, "stored_indexes, adaptive_indexes") == answers
        last.sql("DROP INDEX by_n, by_name")
        assert read_answers(first) == answers


def test_text_indexes_keep_their_words_through_an_upgrade_until_they_are_rebuilt(tmp_path):
    columns = "(day int, body text INDEX USING fulltext WITH (analyzer = 'shop'))"
    layout = "CLUSTERED INTO 1 SHARDS PARTITIONED BY (day) WITH (number_of_replicas = 2)"
    check = "SELECT description FROM sys.checks WHERE id = 128 AND NOT passed"

    def add_row(node, table, day):
        node.sql(f"INSERT INTO {table} VALUES (?, 'Women\u2019s shoes புத்தகம்')", [day])
        wait_for(node, "green")
        node.sql(f"REFRESH TABLE {table}")

    def count_hits(table):
        query = f"SELECT day FROM {table} WHERE MATCH (body, ?)"
        words = ("Women\u2019s", "women", "புத்தகம்")
        return {tuple(node.sql(query, [word])["rowcount"] for word in words) for node in cluster.nodes}

    with written_cluster(FIFTH_RELEASE, tmp_path) as (cluster, goes_on):
        first, second, last = cluster.nodes
        first.sql("CREATE ANALYZER shop EXTENDS english WITH (stopwords = ['sale'])")
        first.sql(f"CREATE TABLE old {columns} {layout}")
        add_row(first, "old", 1)
        for rows, node in enumerate((first, second), 2):
            upgrade(cluster, [node])
            assert "not upgraded" in str(node.sql("REINDEX TABLE old")["warnings"])
            add_row(node, "old", rows % 2)
            assert (count_hits("old"), node.sql(check)["rows"]) == ({(rows, 0, 0)}, [])
        assert last.stop() == 0
        assert any(first.sql("SELECT count(*) FROM sys.nodes")["rows"] == [[2]] for _ in polls(60))
        first.sql(f"CREATE TABLE meanwhile {columns} {layout}")
        last.start()  # The new table must not keep the older node out.
        cluster.wait_ready()
        add_row(last, "meanwhile", 1)
        upgrade(cluster, [last])
        first.sql("OPTIMIZE TABLE old WITH (max_num_segments = 1)")
        first.sql("CREATE TABLE fresh (LIKE old INCLUDING ALL)")
        add_row(first, "fresh", 1)
        assert [count_hits(table) for table in ("old", "meanwhile", "fresh")] == [{(3, 0, 0)}, {(1, 0, 0)}, {(1, 1, 1)}]
        for statement in re.findall(r'REINDEX TABLE \S+"', last.sql(check)["rows"][0][0]):
            last.sql(statement)
        assert (count_hits("old"), count_hits("meanwhile"), last.sql(check)["rows"]) == ({(3, 3, 3)}, {(1, 1, 1)}, [])
        goes_on()


def test_unique_constraints_wait_for_the_last_node_and_then_shrink_an_old_table(tmp_path):
    add = "ALTER TABLE old ADD UNIQUE (n)"
    with written_cluster(FIFTH_RELEASE, tmp_path) as (cluster, goes_on):
        first, *others = cluster.nodes
        first.sql("CREATE TABLE old (id int PRIMARY KEY, n int)")
        first.sql("INSERT INTO old SELECT g, g FROM generate_series(1, 100) g")
        wait_for(first, "green")
        upgrade(cluster, [first])
        with psycopg.connect(first.dsn, autocommit=True) as session:
            with pytest.raises(psycopg.errors.FeatureNotSupported, match="A unique constraint"):
                session.execute(add)
            session.execute("CREATE TABLE keyed (id int PRIMARY KEY, n int, UNIQUE (id, n)) CLUSTERED INTO 1 SHARDS")
            session.execute(f"SET unenforced = notice; {add}; ALTER TABLE old ADD COLUMN m int UNIQUE")
            wait_for(first, "green")
            upgrade(cluster, others)
            assert "gets one shard" in str(first.sql(add)["warnings"])
            with pytest.raises(psycopg.errors.UniqueViolation):
                session.execute("INSERT INTO old (id, n) VALUES (101, 1)")
        goes_on()


def test_users_keep_their_sessions_views_and_tokens_through_a_rolling_upgrade(tmp_path):
    with written_cluster(SECOND_RELEASE, tmp_path, f"path.repo={tmp_path / 'repos'}") as (cluster, _):
        first = cluster.nodes[0]
        for text in ("CREATE USER ann PASSWORD 'pw'", "GRANT ALL TO ann", "CREATE VIEW v AS SELECT 1"):
            first.sql(text)
        first.sql("ALTER VIEW v OWNER TO ann")
        kept, leaked = (first.sql(f"CREATE TOKEN {name} FOR ann")["rows"][0][0] for name in ("kept", "leaked"))
        first.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        first.sql("CREATE SNAPSHOT r.s ALL WITH (wait_for_completion = true)")
        first.sql("DROP TOKEN leaked FOR ann")
        upgrade(cluster, [first])
        with psycopg.connect(first.dsn, user="ann", password=kept, autocommit=True) as ann:
            for node in (*cluster.nodes[1:], None):
                first.sql("CREATE USER sam PASSWORD 'pw'")
                with psycopg.connect(first.dsn, user="sam", password="pw", autocommit=True) as sam:
                    for text in ("DROP USER sam", "CREATE USER sam", "GRANT ALL TO sam"):
                        first.sql(text)
                    with pytest.raises(psycopg.Error):
                        sam.execute("SELECT * FROM v")
                first.sql("DROP USER sam")
                first.sql("RESTORE SNAPSHOT r.s USERMANAGEMENT, VIEWS")
                assert ann.execute("SELECT * FROM v").fetchall() == [(1,)]
                with pytest.raises(psycopg.Error):
                    psycopg.connect(first.dsn, user="ann", password=leaked)
                if node is not None:
                    upgrade(cluster, [node])
        for text in ("DROP USER ann", "CREATE USER ann", "RESTORE SNAPSHOT r.s VIEWS"):
            first.sql(text)
        with pytest.raises(SqlError, match="does not exist any more"):
            first.sql("SELECT * FROM v")


def test_repeated_logs_are_stored_once_on_the_shards_of_older_nodes(tmp_path):
    with written_cluster(SECOND_RELEASE, tmp_path) as (cluster, _):
        first, sent = cluster.nodes[0], []
        assert send(first, "otlp", "otel", [(FINE_NS, "old")])[0] == 200
        wait_for(first, "green")
        for step, node in enumerate(cluster.nodes):
            upgrade(cluster, [node])
            node.sql("SET GLOBAL ingest.recognize_retries = true")
            sent += [[(FINE_NS, f"{step} {size} {line}") for line in range(size)] for size in (1, 2, 40, 41, 42, 900)]
            own_ids = [({"create": {"_id": line}}, {"time": FINE_NS, "message": f"id {line}"}) for line in range(900)]
            for upgraded in (first, node):
                assert all(send(upgraded, "otlp", "otel", lines)[0] == 200 for lines in sent)
                body = encode_lines(line for pair in own_ids for line in pair)
                assert request(upgraded, "POST", "/elasticsearch/_bulk", body)[0] == 200
                upgraded.sql("OPTIMIZE TABLE otel.logs WITH (max_num_segments = 1)")
            for asked in cluster.nodes:
                assert asked.sql("SELECT settings FROM sys.cluster")["rows"]
                assert list(count_lines(asked, "otel").values()) == [1] * (901 + sum(map(len, sent)))


def test_samples_arrive_through_a_rolling_upgrade_and_go_into_heads_after_it(tmp_path):
    counts = Counter()
    samples = Samples(counts)
    is_over = threading.Event()

    def keep_sending(session):
        for number in itertools.takewhile(lambda _: not is_over.wait(0.1), itertools.count()):
            with contextlib.suppress(Unknown):  # Its node may be down.
                samples.write(session, number)

    def check_after_more_scrapes(nodes):
        wanted = counts["scrapes"] + 10
        assert any(counts["scrapes"] > wanted for _ in polls(60))
        for node in nodes:
            begun = time.monotonic()
            node.sql(f"REFRESH TABLE {samples.table}")
            rows = node.sql(f"SELECT {samples.columns} FROM {samples.table}")["rows"]
            assert [*samples.find_wrong_rows(rows, Period(begun, time.monotonic()))] == []
            assert Api(node, "side").query('load{pod="pod-40-0"}', time=FIRST_SECOND) == {"load{pod=pod-40-0}": 20}

    with written_cluster(THIRD_RELEASE, tmp_path) as (cluster, _), ThreadPoolExecutor() as threads:
        session = Session(cluster.nodes, random.Random(0), failures=[])
        samples.create(session)
        wait_for(cluster.nodes[0], "green")
        agent = threads.submit(keep_sending, session)
        try:
            for node in cluster.nodes:
                upgrade(cluster, [node])
                check_after_more_scrapes(cluster.nodes)
            paths = cluster.nodes[0].sql("SELECT DISTINCT unnest(access_paths) FROM sys.jobs_log")["rows"]
            assert ["series_rows"] in paths
            cluster.nodes[1].kill()
            cluster.nodes[1].start()
            cluster.wait_ready()
            wait_for(cluster.nodes[1], "green")
            check_after_more_scrapes(cluster.nodes)
        finally:
            is_over.set()
        agent.result()


def test_older_nodes_read_segments_with_summaries_and_share_long_ranges(tmp_path):
    # The two days of each counter lie in two partitions, so the nodes have to send samples to one another.
    times_ms = range((START - 86_400) * 1000, (START + 86_400) * 1000, 8_000)
    chance = random.Random(0)
    counters = [itertools.accumulate(chance.random() for _ in times_ms) for _ in range(6)]
    series = [
        encode_series({"__name__": "a", "pod": str(pod)}, list(zip(times_ms, values, strict=True)))
        for pod, values in enumerate(counters)
    ]

    def ask(node, schema):
        queries = ("increase(a[47h])", "count_over_time(a[3d])", "max_over_time(a[3d])")
        return [Api(node, schema).query(query, time=START + 86_400) for query in queries]

    def move_to(node, schema):
        node.sql(f"ALTER TABLE {schema}.samples SET (number_of_replicas = 0)")
        node.sql(f"ALTER TABLE {schema}.samples SET (\"routing.allocation.include._name\" = '{node.name}')")
        placed = "SELECT DISTINCT node['name'] FROM sys.shards WHERE schema_name = ? AND table_name = 'samples'"
        assert any(node.sql(placed, [schema])["rows"] == [[node.name]] for _ in polls(120))

    cluster = Cluster(tmp_path, size=2)
    new, old = cluster.nodes
    new.prefix = old.prefix = checked_out(FOURTH_RELEASE, tmp_path / "old")
    with cluster:
        write_samples(old, "spread", *series)
        old.sql("ALTER TABLE spread.samples SET (number_of_replicas = 0)")
        old.sql("OPTIMIZE TABLE spread.samples")
        wanted = ask(old, "spread")
        assert all(len(answer) == len(series) for answer in wanted)
        upgrade(cluster, [new])
        assert ask(new, "spread") == ask(old, "spread") == wanted
        write_samples(old, "moved", series[0])
        move_to(new, "moved")
        write_samples(old, "moved", *series[1:])
        old.sql("OPTIMIZE TABLE moved.samples WITH (max_num_segments = 1)")
        move_to(old, "moved")
        assert has_summaries(old)
        assert ask(new, "moved") == ask(old, "moved") == wanted


def _formats_on_disk(cluster):
    """Return the format numbers in the headers of all segments."""
    formats = set()
    for path in cluster.directory.glob("node-*/nodes/0/indices/*/*/*/seg-*/meta"):
        with contextlib.suppress(FileNotFoundError):  # It may have been merged away.
            formats.update(path.read_bytes()[8:9])
    return formats


@pytest.mark.parametrize("release", [FIRST_RELEASE, BEFORE_FORMAT_3])
def test_segments_keep_their_format_until_the_last_node_is_upgraded(tmp_path, release):
    query = "SELECT _id, device, ts, tags, readings, _seq_no, _version FROM series ORDER BY device, ts"
    with written_cluster(release, tmp_path, f"path.repo={tmp_path}/store") as (cluster, goes_on):
        first, _, last = cluster.nodes

        def add(start):
            first.sql(
                "INSERT INTO series SELECT 'd' || g % 50, g / 50 * 1000, {rack = g % 50 / 10}, {level = g / 10.0} "
                f"FROM generate_series({start}, {start + 9_999}) g"
            )
            first.sql("OPTIMIZE TABLE series WITH (max_num_segments = 1)")
            first.sql("REFRESH TABLE series")
            return first.sql(query)["rows"]

        first.sql(
            "CREATE TABLE series (device text, ts timestamptz, tags object, readings object, PRIMARY KEY (device, ts)) "
            "CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 2)"
        )
        saved = add(0)
        first.sql(f"CREATE REPOSITORY store TYPE fs WITH (location = '{tmp_path}/store')")
        first.sql("CREATE SNAPSHOT store.before TABLE series WITH (wait_for_completion = true)")
        for node in cluster.nodes[:2]:
            upgrade(cluster, [node])
        with pytest.raises(SqlError, match="until all nodes of the cluster are upgraded"):
            first.sql("ALTER TABLE series SET (sort_key = 'ts')")
        assert last.stop() == 0
        first.sql("CREATE TABLE meanwhile AS SELECT 1 AS n")
        first.sql("CREATE TABLE found (body text INDEX USING fulltext) CLUSTERED INTO 1 SHARDS")
        first.sql("INSERT INTO found SELECT 'word' || g % 10 FROM generate_series(1, 1000) g")
        first.sql("OPTIMIZE TABLE found")
        rows = add(10_000)
        last.start()
        cluster.wait_ready()
        wait_for(first, "green")
        assert last.sql(query)["rows"] == rows
        first.sql(
            f"""ALTER TABLE found SET ("routing.allocation.require._name" = '{last.name}', number_of_replicas = 0)"""
        )
        holders = "SELECT node['name'] FROM sys.shards WHERE table_name = 'found'"
        assert any(first.sql(holders)["rows"] == [[last.name]] for _ in polls(60))
        for limit, count in (5, 5), (1000, 100):
            search = f"SELECT body FROM found WHERE MATCH(body, 'word3') ORDER BY _score DESC LIMIT {limit}"
            assert last.sql(search)["rows"] == [["word3"]] * count
        assert _formats_on_disk(cluster) == {2}

        upgrade(cluster, [last])
        goes_on()
        first.sql("OPTIMIZE TABLE series, meanwhile, found, t WITH (max_num_segments = 1)")
        assert any(_formats_on_disk(cluster) == {5} for _ in polls(30))
        assert all(node.sql(query)["rows"] == rows for node in cluster.nodes)
        assert first.sql("INSERT INTO series (device, ts) VALUES ('d7', 3000) ON CONFLICT DO NOTHING")["rowcount"] == 0
        first.sql("DROP TABLE series")
        first.sql("RESTORE SNAPSHOT store.before TABLE series WITH (wait_for_completion = true)")
        assert first.sql(query)["rows"] == saved
        assert add(10_000)[:200] == saved[:200]


def test_new_processes_start_only_when_no_node_would_take_them_for_machines(tmp_path):
    shared = "SELECT 1 FROM sys.shards GROUP BY table_name, id, split_part(node['name'], '/', 1) HAVING count(*) > 1"
    with written_cluster(FIRST_RELEASE, tmp_path) as (cluster, goes_on):
        first = cluster.nodes[0]
        master = cluster.master()
        for number, node in enumerate(sorted(cluster.nodes, key=lambda node: node is master)):
            assert first.sql("SELECT count(*) FROM sys.nodes")["rows"] == [[3]]
            assert node.stop() == 0
            node.prefix, node.processes = (), 2 if number == 0 else 1
            node.start()
            assert any(node.is_ready() for _ in polls(120))
            wait_for(node, "green")
            goes_on()
            first.sql(f"CREATE TABLE made_{number} (x int) CLUSTERED INTO 8 SHARDS WITH (number_of_replicas = 1)")
            wait_for(first, "green")
            assert not first.sql(shared)["rows"]
        assert any(first.sql("SELECT count(*) FROM sys.nodes")["rows"] == [[4]] for _ in polls(60))


def _changes_a_table(node, name):
    node.sql(f"CREATE TABLE {name} (id int PRIMARY KEY, o object) CLUSTERED INTO 3 SHARDS")
    node.sql(f"INSERT INTO {name} SELECT g, {{n = g}} FROM generate_series(1, 30) g")
    node.sql(f"ALTER TABLE {name} ADD COLUMN note text")
    node.sql(f"REFRESH TABLE {name}")
    assert node.sql(f"UPDATE {name} SET note = 'seen', o['more'] = 1 WHERE id > 10")["rowcount"] == 20
    node.sql(f"REFRESH TABLE {name}")
    assert node.sql(f"SELECT count(note), sum(o['n']), count(o['more']) FROM {name}")["rows"] == [[20, 465, 20]]
    node.sql(f"DROP TABLE {name}")


def test_a_full_restart_upgrades_from_the_first_data_format(tmp_path):
    with written_cluster(FIRST_FORMAT, tmp_path) as (cluster, goes_on):
        upgrade(cluster, cluster.nodes)
        goes_on()


def test_a_node_with_another_protocol_version_logs_why_it_cannot_join(tmp_path):
    cluster = Cluster(tmp_path)
    stranger = cluster.nodes.pop()
    stranger.prefix = checked_out("HEAD", tmp_path / "other")
    with (tmp_path / "other/cratepy/protocols/node/frames.py").open("a") as source:
        source.write("PROTOCOL_VERSION = 99\n")
    with cluster, contextlib.ExitStack() as stack:
        stranger.start()
        stack.callback(stranger.stop)
        assert any("protocol version 99 is not" in stranger.log.read_text() for _ in polls(30))


def test_a_node_that_would_ignore_nologin_delays_it_and_cannot_join_afterwards(tmp_path):
    cluster = Cluster(tmp_path)
    first, _, old = cluster.nodes
    old.prefix = prefix = checked_out(BEFORE_FORMAT_3, tmp_path / "old")
    with cluster:
        first.sql("CREATE USER u PASSWORD 'x'")
        for text in ("GRANT ALL TO u", "REVOKE ALL FROM u", "ALTER USER u RESET ALL"):
            first.sql(text)
        assert old.sql("SELECT password FROM sys.users WHERE name = 'u'")["rows"] == [["********"]]
        with pytest.raises(SqlError, match="until all nodes of the cluster are upgraded"):
            first.sql("ALTER USER u NOLOGIN")
        old.stop()
        assert any(first.is_ready_among(2, "joined") for _ in polls(60))
        first.sql("ALTER USER u NOLOGIN")
        old.start()
        assert any("may not join" in node.log.read_text() for _ in polls(60) for node in cluster.nodes)
        upgrade(cluster, [old])
        assert old.sql("SELECT can_login FROM sys.users WHERE name = 'u'")["rows"] == [[False]]
        assert "limits of users" in _downgrade(old, prefix)


def test_cold_partitions_work_through_a_rolling_upgrade_and_their_repository_gets_its_identity(tmp_path):
    store = tmp_path / "repos" / "r"
    with written_cluster(BEFORE_IDENTITIES, tmp_path, f"path.repo={store.parent}") as (cluster, goes_on):
        first = cluster.nodes[0]
        first.sql("SET GLOBAL PERSISTENT cluster.cold.copy_check_interval = '300ms'")
        first.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        cold_tables.create_logs(first, days=4, per_day=50)
        before = cold_tables.answers(first)
        cold_tables.move(first, 0, "REPOSITORY r")
        for day, node in enumerate(cluster.nodes, start=1):
            upgrade(cluster, [node])
            goes_on()
            cold_tables.move(first, day, "REPOSITORY r")
            cluster.nodes[-1].sql(f"ALTER REPOSITORY r SET (max_restore_bytes_per_sec = '{day}gb')")
            first.sql(f"ALTER REPOSITORY r SET (max_snapshot_bytes_per_sec = '{day}gb')")
            first.sql(f"CREATE SNAPSHOT r.s{day} TABLE logs {cold_tables.WAIT}")
            first.sql(f"VERIFY SNAPSHOT r.s{day}")
            first.sql(f"DROP SNAPSHOT r.s{day}")
            assert [cold_tables.answers(asked) for asked in cluster.nodes] == [before] * 3
        assert first.sql("SELECT id FROM sys.checks WHERE id IN (121, 124, 125) AND NOT passed")["rows"] == []
        first.sql("DROP TABLE logs")
        first.sql("DROP REPOSITORY r")
        assert cold_tables.list_kinds(store) == ["identity", "index"]


def test_an_older_subscriber_can_restore_the_definition_of_an_agents_table(tmp_path):
    subscribers = Cluster(tmp_path / "subscriber", size=1)
    (subscriber,) = subscribers.nodes
    subscriber.prefix = checked_out(FOURTH_RELEASE, tmp_path / "old")
    with Cluster(tmp_path / "publisher", size=1) as publishers, subscribers:
        (publisher,) = publishers.nodes
        assert send(publisher, "otlp", "shipped", [(FINE_NS, "a line")])[0] == 200
        publisher.sql("CREATE PUBLICATION p FOR ALL TABLES")
        connection = f"crate://127.0.0.1:{publisher.psql_port}?user=crate"
        subscriber.sql(f"CREATE SUBSCRIPTION s CONNECTION '{connection}' PUBLICATION p")
        [[definition]] = subscriber.sql("SHOW CREATE TABLE shipped.logs")["rows"]
        assert subscriber.sql(definition.replace("shipped", "restored"))["rowcount"] == 1


def test_tables_of_agents_grow_only_once_all_nodes_are_upgraded(tmp_path):
    def send_lines(node, schema, step):
        lines = [(FINE_NS + step, f"step {step}")] * 40
        assert send(node, "otlp", schema, lines)[0] == 200

    numbers = "SELECT table_schema, number_of_shards FROM information_schema.table_partitions ORDER BY 1"
    with written_cluster(FOURTH_RELEASE, tmp_path) as (cluster, goes_on):
        first, second, last = cluster.nodes
        wait_for(first, "green")
        for node in (first, second):
            upgrade(cluster, [node])
        for node in (first, last):
            send_lines(node, "mixed", 0)
        with pytest.raises(SqlError, match="until all nodes"):
            first.sql("ALTER TABLE mixed.logs SET (auto_shards = true)")
        wait_for(first, "green")
        upgrade(cluster, [last])
        send_lines(first, "upgraded", 0)
        assert first.sql(numbers)["rows"] == [["mixed", 3], ["upgraded", 1]]
        first.sql("ALTER TABLE mixed.logs SET (auto_shards = true)")
        first.sql("SET GLOBAL cluster.auto_shards.interval = '500ms', cluster.auto_shards.rows_per_second = 1")
        for step, _ in enumerate(polls(120, interval_s=0.1), 1):
            send_lines(last, "upgraded", step)
            if first.sql(numbers)["rows"][1] == ["upgraded", 3]:
                break
        assert first.sql(numbers)["rows"] == [["mixed", 3], ["upgraded", 3]]
        for schema in ("mixed", "upgraded"):
            send_lines(second, schema, 0)
            first.sql(f"REFRESH TABLE {schema}.logs")
            assert first.sql(f"SELECT count(*) FROM {schema}.logs WHERE body = 'step 0'")["rows"] == [[40]]
        goes_on()


def test_a_fraction_is_kept_while_the_master_would_not_widen_its_key(tmp_path):
    """The previous release takes the keys ``id``, ``d`` and ``w`` for used, because they occur in ``width``."""
    with written_cluster(FOURTH_RELEASE, tmp_path) as (cluster, _):
        first = cluster.nodes[0]
        first.sql(
            "CREATE TABLE boxes (n int PRIMARY KEY, o object AS (width int), CHECK (o['width'] > 0)) "
            'WITH ("mapping.keep_conflicts" = true)'
        )
        first.sql("INSERT INTO boxes VALUES (1, {id = 1, d = 1, w = 1})")
        wait_for(first, "green")
        [[master]] = first.sql("SELECT n.name FROM sys.nodes n JOIN sys.cluster c ON n.id = c.master_node")["rows"]
        new, *others = sorted(cluster.nodes, key=lambda node: node.name == master)
        upgrade(cluster, [new])
        assert new.sql("INSERT INTO boxes VALUES (2, {id = 2.5}), (3, {id = 3})")["rowcount"] == 2
        assert new.sql("UPDATE boxes SET o = {d = 1.5} WHERE n = 1")["rowcount"] == 1
        for node in others:
            upgrade(cluster, [node])
        new.sql("INSERT INTO boxes VALUES (4, {w = 4.5})")
        assert new.sql("SELECT o, o['w'] FROM boxes WHERE n IN (1, 2, 3, 4) ORDER BY n")["rows"] == [
            [{"d": 1.5}, None],
            [{"id": 2.5}, None],
            [{"id": 3}, None],
            [{"w": 4.5}, 4.5],
        ]
