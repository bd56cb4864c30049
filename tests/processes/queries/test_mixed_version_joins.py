"""Joins tables in a cluster that is being upgraded from release 0.6.0, which planned its key filters differently."""

import psycopg
import pytest

from harness.processes import Cluster, checked_out
from tests.packages.upgrades import upgrade

pytestmark = [pytest.mark.processes, pytest.mark.long]

BEFORE_PLACED_JOINS = "a935f7013"
_SETUP = (
    "CREATE TABLE clicks (n int, page int) CLUSTERED BY (n) INTO 3 SHARDS WITH (number_of_replicas = 0)",
    "CREATE TABLE pages (id int PRIMARY KEY, kind int) CLUSTERED INTO 4 SHARDS WITH (number_of_replicas = 0)",
    "CREATE TABLE kinds (id int PRIMARY KEY) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = '0-all')",
    # Half of the clicks have page 0.
    "INSERT INTO clicks SELECT n, nullif(n % 2 * n % 700, 5) FROM generate_series(1, 6000) g(n)",
    "INSERT INTO pages SELECT n, n % 10 FROM generate_series(0, 599) g(n)",
    "INSERT INTO kinds SELECT n FROM generate_series(0, 4) g(n)",
    "REFRESH TABLE clicks, pages, kinds",
)
_JOINED = "SELECT count(*), sum(n), sum(kind) FROM clicks"
_FILTERED = f"{_JOINED} JOIN pages ON id = page WHERE kind = 3"
_SKEWED = f"{_JOINED} LEFT JOIN pages ON id = page"
_QUERIES = (
    _FILTERED,
    _SKEWED,
    f"{_JOINED} JOIN pages ON id::text = page::text WHERE n < 100",
    f"{_JOINED} JOIN pages p ON p.id = page JOIN kinds k ON k.id = kind",
    "SELECT count(*) FROM (SELECT page FROM clicks EXCEPT SELECT id FROM pages) z",
    "SELECT median(page), percentile(n, 0.9) FROM clicks",
    "SELECT sum(total) FROM (SELECT sum(page) OVER (ORDER BY n) AS total FROM clicks) z",
    "SELECT n FROM clicks ORDER BY page, n LIMIT 20000 OFFSET 5990",
)
#: Without the sizes of the tables, both sides of a join are partitioned.
_PARTITIONING = "SET closed_access_paths = 'table_sizes, lookup_joins'"
_SETTINGS = ("SET closed_access_paths = ''", _PARTITIONING, "SET force_optimizations = on")


def _ask(node):
    answers = []
    with psycopg.connect(node.dsn, autocommit=True) as session:
        for setting in _SETTINGS:
            session.execute(setting)
            answers += [session.execute(query).fetchall() for query in _QUERIES]
    return answers


def _explain(node, query):
    with psycopg.connect(node.dsn, autocommit=True) as session:
        session.execute(_PARTITIONING)
        return str(session.execute(f"EXPLAIN VERBOSE {query}").fetchall())


def test_old_and_new_handlers_give_the_answers_of_the_old_cluster(tmp_path):
    cluster = Cluster(tmp_path)
    prefix = checked_out(BEFORE_PLACED_JOINS, tmp_path / "old")
    for node in cluster.nodes:
        node.prefix = prefix
    with cluster:
        first, last = cluster.nodes[0], cluster.nodes[-1]
        for statement in _SETUP:
            first.sql(statement)
        wanted = _ask(first)
        for upgraded in cluster.nodes:
            assert "filtered by the keys of phase" in _explain(last, _FILTERED)
            assert "frequent keys" in _explain(last, _SKEWED)
            upgrade(cluster, [upgraded])
            assert _ask(first) == _ask(last) == wanted
        assert "KeyFilter" in _explain(last, _FILTERED)
