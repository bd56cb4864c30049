"""Tests that indexes, rollups, series and partitions show a block its own rows, and show them to nobody else."""

import urllib.request

import psycopg
import pytest

from tests import effort
from tests.processes.cold_tables import DAY_MS, create_logs, move

pytestmark = pytest.mark.processes


@pytest.fixture
def compare(connect):
    """Yield a function that asks queries inside a block, beside it and after its commit. Each answer has to change."""
    inside, other, plain = (
        connect(at, options=f"-c transactions={value}") for at, value in enumerate(("on", "on", "off"))
    )
    tables = set()

    def run(table, changes, queries):
        def ask(session):
            return {query: session.execute(query).fetchall() for query in queries}

        tables.add(table)
        plain.execute(f"REFRESH TABLE {table}")
        before = ask(plain)
        with inside.transaction():
            assert ask(inside) == before
            for change in changes:
                assert inside.execute(change).rowcount > 0, change
            uncommitted = ask(inside)
            assert ask(plain) == ask(other) == before
            assert ask(inside) == uncommitted
        assert ask(other) == uncommitted
        plain.execute(f"REFRESH TABLE {table}")
        assert ask(plain) == uncommitted
        assert not [query for query in queries if before[query] == uncommitted[query]]

    yield run
    for table in tables:
        plain.execute(f"DROP TABLE {table} CASCADE")


def test_stored_indexes(connect, compare):
    connect().execute(
        "CREATE TABLE shelf (id INT PRIMARY KEY, n INT, words TEXT INDEX USING FULLTEXT, place FLOAT_VECTOR(2)) "
        "CLUSTERED INTO 1 SHARDS; CREATE INDEX ON shelf (n);"
        "INSERT INTO shelf SELECT g, g % 5000, 'w' || g % 5000, [g % 130, g / 130] FROM generate_series(1, 17000) g;"
        "OPTIMIZE TABLE shelf WITH (max_num_segments = 1)"
    )
    changes = (
        "DELETE FROM shelf WHERE id IN (7, 5000)",
        "UPDATE shelf SET n = 7, words = 'w7 w7', place = [7, 0.1] WHERE id = 900",
        "INSERT INTO shelf VALUES (0, 7, 'w7 and more', [7, 0.2])",
    )
    queries = (
        "SELECT count(*) FROM shelf",
        "SELECT id FROM shelf WHERE n = 7 ORDER BY id",
        "SELECT n FROM shelf ORDER BY n LIMIT 3",
        "SELECT b.id FROM shelf a JOIN shelf b USING (n) WHERE a.id = 5007 ORDER BY 1",
        "SELECT count(*) FROM shelf WHERE MATCH (words, 'w7')",
        "SELECT words, _score FROM shelf WHERE MATCH (words, 'w7') ORDER BY _score DESC LIMIT 9",
        "SELECT id FROM shelf WHERE knn_match(place, [7.1, 0], 3) ORDER BY _score DESC",
    )
    compare("shelf", changes, queries)


def test_rollups(connect, compare):
    hourly = "SELECT date_trunc('hour', ts) AS hour, sum(n) AS total FROM gauge GROUP BY 1"
    connect().execute(
        "CREATE TABLE gauge (ts TIMESTAMPTZ, n INT) CLUSTERED INTO 3 SHARDS;"
        "INSERT INTO gauge SELECT g * 600000, g FROM generate_series(1, 60) g; REFRESH TABLE gauge;"
        f"CREATE MATERIALIZED VIEW gauge_hourly AS {hourly}; REFRESH MATERIALIZED VIEW gauge_hourly"
    )
    changes = ("DELETE FROM gauge WHERE n < 9", "UPDATE gauge SET ts = '2001-01-01' WHERE n = 30")
    queries = (
        f"{hourly} ORDER BY 1",
        "SELECT * FROM gauge_hourly ORDER BY 1",
        "SELECT count(*) FROM gauge JOIN gauge_hourly ON ts = hour",
    )
    compare("gauge", changes, queries)


@pytest.mark.parametrize("is_merged", [False, True])
def test_series(cluster, connect, compare, is_merged):
    lines = [f"web,host=h{host} hits={second * host} {second}" for second in range(1, 200) for host in range(20)]
    urllib.request.urlopen(f"{cluster.node(0).url}/write?db=drafted&precision=s", "\n".join(lines).encode()).close()
    if is_merged:
        connect().execute("OPTIMIZE TABLE drafted.web WITH (max_num_segments = 1)")
    changes = (
        "DELETE FROM drafted.web WHERE tags['host'] = 'h3'",
        "DELETE FROM drafted.web WHERE tags['host'] = 'h4' AND time > 190000",
        "UPDATE drafted.web SET hits = 99999 WHERE tags['host'] = 'h5' AND time = 199000",
    )
    queries = [
        f"SELECT labels['host'], value FROM promql('{query}', 200000, schema => 'drafted') ORDER BY 1"
        for query in ("web_hits", "sum_over_time(web_hits[1h])", 'rate(web_hits{host="h5"}[1m])', "count(web_hits)")
    ]
    queries += [
        "SELECT DISTINCT tags['host'] FROM drafted.web ORDER BY 1",
        "SELECT tags['host'], max_by(hits, time) FROM drafted.web GROUP BY 1 ORDER BY 1",
        "SELECT date_trunc('minute', time), sum(hits) FROM drafted.web WHERE time > 150000 GROUP BY 1 ORDER BY 1",
    ]
    compare("drafted.web", changes, queries)


def test_new_and_cold_partitions(cluster, connect, compare):
    node = cluster.node(0)
    create_logs(node, "diary", per_day=40, shards=1)
    node.sql("CREATE REPOSITORY attic TYPE fs WITH (location = 'attic')")
    move(node, 0, "REPOSITORY attic", "diary")
    changes = (
        f"DELETE FROM diary WHERE day = {DAY_MS}",
        f"INSERT INTO diary (id, ts, message) VALUES (1000, {9 * DAY_MS}, 'number17')",
    )
    queries = (
        "SELECT day, count(*) FROM diary GROUP BY 1 ORDER BY 1",
        "SELECT id FROM diary ORDER BY ts DESC LIMIT 2",
        f"SELECT id FROM diary WHERE id IN (1, 1000) AND day IN (0, {9 * DAY_MS}) ORDER BY 1",
        "SELECT id FROM diary WHERE MATCH (message, 'number17 number50') ORDER BY id",
    )
    compare("diary", changes, queries)
    move(node, 0, "LOCAL", "diary")
    node.sql("DROP REPOSITORY attic")


def test_a_large_transaction_commits_and_a_larger_one_is_refused(connect):
    count, session = effort.choose(short=40_000, long=1_000_000), connect(options="-c transactions=on")
    session.execute("CREATE TABLE heap (id INT PRIMARY KEY, n INT, filler TEXT) CLUSTERED INTO 2 SHARDS")
    session.execute(f"INSERT INTO heap (id, n) SELECT g, 1 FROM generate_series(1, {count}) g")
    with session.transaction():
        session.execute("UPDATE heap SET n = n + 1")
        with pytest.raises(psycopg.errors.ProgramLimitExceeded, match="transactions = off"), session.transaction():
            session.execute("INSERT INTO heap SELECT -g, 1, repeat('x', 5000) FROM generate_series(1, 1000000000) g")
        session.execute("DELETE FROM heap WHERE id % 2 = 0")
    assert session.execute("SELECT count(*), sum(n) FROM heap").fetchone() == (count // 2, count)
    session.execute("DROP TABLE heap")
