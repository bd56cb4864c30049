"""Tests that a rollup has the values of its query, also where earlier versions have computed others.

The expected rows are those of the same query over ``archive``, a table with the same rows and no retention.
"""

from __future__ import annotations

import itertools
import random
import shutil
import subprocess

import psycopg
import pytest

from harness.processes import Cluster, checked_out
from tests import effort
from tests.processes.views.test_rollup_history import ONE_SHARD, Owner, node  # noqa: F401 (a fixture)
from tests.processes.waiting import wait_until_green

#: The release whose rollups read undeclared keys as integers and characters.
BEFORE_EXACT_VALUES = "006f5d27"
COLUMNS = "id INT, ts TIMESTAMPTZ, p OBJECT(IGNORED), r REAL, span INTERVAL"
HOURLY = "SELECT date_trunc('hour', ts) AS hour, {} FROM {{}} GROUP BY {}"
NUMBERS = (
    "p['a']",
    "p['a'] + 1",
    "p['a'] * id",
    "p['a'] / 2",
    "p['a'] % 2",
    "-p['a']",
    "abs(p['a'])",
    "coalesce(p['a'], 0)",
    "greatest(p['a'], 1)",
    "CASE WHEN id > 3 THEN p['a'] ELSE 1 END",
)
OF_NUMBERS = ("sum({})", "round(avg({}), 6)", "min({})", "max({}) + 1", "sum({}) / 2", "max({})::text")
OTHERS = ("max(p['s'])", "min(p['s'])::text", "round(stddev(p['a'])::numeric, 4)")
#: These have another value or type with PostgreSQL's meaning.
OF_POSTGRES = (
    "sum(span)::text",
    "avg(span)::text",
    "max(coalesce(r, 0.1))::text",
    "max(nullif(r, 0.5))::text",
    "max(trunc(id, -1)) / 7",
    "max(ts)::text",
)
#: These cannot be merged, so they are only compared until rows expire.
LISTS = ("array_agg(p['a'] + 1 ORDER BY id)", "count(DISTINCT p['a'] * 1)")
SORTED_LIST = "array_agg(DISTINCT 100 - id)"
INEXACT = "computes as earlier versions did"
_SCHEMAS = itertools.count()


@pytest.fixture
def db(node):  # noqa: F811
    client = Owner(node, f"values_{next(_SCHEMAS)}")
    yield client
    client.run(f"DROP SCHEMA IF EXISTS {client.schema} CASCADE")
    client.connection.close()


def create_tables(db):
    db.run(*(f"CREATE TABLE {name} ({COLUMNS}) {ONE_SHARD}" for name in ("readings", "archive")))


def add(db, *rows):
    db.run(*(f"INSERT INTO {name} VALUES {', '.join(rows)}" for name in ("readings", "archive")))
    db.run("REFRESH TABLE readings, archive")


def create_view(db, name, query):
    db.notices.clear()
    db.run(f"CREATE MATERIALIZED VIEW {name} {ONE_SHARD} AS {query.format('readings')}")
    assert db.notices == [f'materialized view "{name}" is incremental']


def build_query(aggregates, key=None):
    items = [f"{one} AS c{index}" for index, one in enumerate([key, *aggregates] if key else aggregates)]
    return HOURLY.format(", ".join(items), "1, 2" if key else "1")


def draw_row(rng, number):
    time = rng.choice(["2020-01-01 00:10", "2020-01-01 01:10", "2200-01-01"])
    value, word = rng.choice([1.5, 2.25, -0.75, 7, 100, 9, "NULL"]), rng.choice(["world", "wide", "abc", "10"])
    real, hours = rng.choice([0.1, 0.5, "NULL"]), rng.choice([7, 20, 23])
    return f"({number}, '{time}', {{a = {value}, s = '{word}'}}, {real}, '{hours} hours')"


def find_inexact(db):
    return "".join(text for (text,) in db.run("SELECT description FROM sys.checks WHERE id = 123 AND NOT passed"))


@pytest.mark.parametrize("seed", range(effort.choose(short=2, long=8)))
def test_drawn_rollups_have_the_values_and_types_of_their_queries(db, seed):
    rng, is_postgres, numbers = random.Random(seed), seed % 2 == 1, itertools.count(1)
    db.run(f"SET compatibility = {'postgres' if is_postgres else 'cratedb'}")
    create_tables(db)
    drawn = [rng.choice(OF_NUMBERS).format(one) for one in NUMBERS]
    added, *others = rng.sample(OTHERS, len(OTHERS))
    merged = [*drawn, *others, *(OF_POSTGRES if is_postgres else ())]
    views = {
        "hourly": build_query(merged),
        "keyed": build_query(["count(*)"], rng.choice(NUMBERS[1:])),
        "lists": build_query([*LISTS, SORTED_LIST] if is_postgres else LISTS),
    }

    def check():
        for name, query in views.items():
            found = []
            for text in f"SELECT * FROM {name}", query.format("archive"):
                cursor = db.connection.execute(text)
                found.append(([one.type_code for one in cursor.description], sorted(cursor, key=repr)))
            assert found[0] == found[1], query

    add(db, *(draw_row(rng, next(numbers)) for _ in range(12)))
    for name, query in views.items():
        create_view(db, name, query)
    db.run(f"ALTER MATERIALIZED VIEW hourly ADD COLUMN c{len(merged)} AS {added}")
    views["hourly"] = build_query([*merged, added])
    check()
    del views["lists"]
    db.run("DROP MATERIALIZED VIEW lists")
    db.expire()
    add(db, *(draw_row(rng, next(numbers)) for _ in range(8)))
    check()
    assert not find_inexact(db)


def test_extremes_of_keys_can_be_stored_imported_and_rolled_up(db):
    create_tables(db)
    add(db, "(1, 0, {s = 'world', a = 9}, 0, NULL)", "(2, 3600000, {s = 'abc', a = 10.5}, 0, NULL)")
    create_view(db, "hourly", build_query(["max(p['s'])", "max(p['a'])", "sum(p['a'] + 1)"]))
    create_view(db, "daily", "SELECT date_trunc('day', hour), max(c0) AS s, max(c1) AS a FROM hourly GROUP BY 1")
    assert db.node.sql(f"SELECT s, a FROM {db.schema}.daily")["rows"] == [["world", 10.5]]
    db.run("INSERT INTO hourly SELECT '1969-01-01', to_jsonb('old'::text), to_jsonb(0.5), 1.25")
    first = f"SELECT c0, c1, c2::double precision FROM {db.schema}.hourly ORDER BY hour LIMIT 1"
    assert db.node.sql(first)["rows"] == [["old", 0.5, 1.25]]
    for kind, name in ("TABLE", "copied"), ("MATERIALIZED VIEW", "whole"):
        db.run(f"CREATE {kind} {name} AS SELECT max(p['s']) AS s FROM readings", f"REFRESH {kind} {name}")
        assert db.run(f"SELECT s FROM {name}") == [("world",)]


def test_a_query_that_is_incremental_only_with_integers_gets_a_notice_and_a_check(db):
    create_tables(db)
    query = build_query([" + ".join(["sum(p['a']) / 2"] * 30)]).format("readings")
    db.run(f"CREATE MATERIALIZED VIEW large {ONE_SHARD} AS {query} WITH NO DATA")
    assert db.notices[-2].endswith("is incremental")
    assert INEXACT in db.notices[-1]
    assert find_inexact(db).endswith(f"Affected: {db.schema}.large.")


def test_generated_columns_and_checks_keep_fractions_also_in_the_keys_of_rows(db):
    db.run(
        "CREATE TABLE hooks (p OBJECT(IGNORED), x AS p['a'] + 1, y DOUBLE PRECISION AS p['a'] / 2, "
        f"z INT AS p['a'] * 2, part INT AS p['a'] * 2, CHECK (p['a'] * 2 < 15)) PARTITIONED BY (part) {ONE_SHARD}"
    )
    rows = db.run("INSERT INTO hooks (p) VALUES ({a = 1.5}), ({a = 7}) RETURNING x::double precision, y, z, part")
    assert rows == [(2.5, 0.75, 3, 3), (8, 3, 14, 14)]
    with pytest.raises(psycopg.errors.CheckViolation):
        db.run("INSERT INTO hooks (p) VALUES ({a = 7.5})")


def restore(script, target):
    subprocess.run(["psql", "-q", "-v", "ON_ERROR_STOP=1", target.dsn], input=script, text=True, check=True)


@pytest.mark.long
@pytest.mark.skipif(shutil.which("pg_dump") is None, reason="needs pg_dump: apt-get install postgresql-client")
def test_earlier_rollups_keep_their_values_and_their_dumps_keep_their_history(tmp_path):
    cluster = Cluster(tmp_path / "data", size=1)
    (member,) = cluster.nodes
    member.prefix = checked_out(BEFORE_EXACT_VALUES, tmp_path / "old")
    dump = ["pg_dump", "--clean", "--if-exists", "-n", "earlier"]
    values = "SELECT c0::text, c1::text, c2::text FROM {} WHERE hour < '2021-01-01'"
    try:
        member.start()
        cluster.wait_ready()
        member.sql("SET GLOBAL cluster.retention.interval = '200ms'")
        db = Owner(member, "earlier")
        db.run("CREATE SCHEMA earlier")
        create_tables(db)
        add(db, *(f"({n}, '2020-01-01', {{s = 'world', a = {n}.5}}, 0, '{n} hours')" for n in (1, 3)))
        create_view(db, "hourly", build_query(["max(p['s'])", "sum(p['a'] + 1)"], "p['a'] / 9"))
        create_view(db, "counts", build_query(["count(*)"]))
        db.run(f"CREATE MATERIALIZED VIEW whole {ONE_SHARD} AS SELECT max(p['s']) AS s FROM archive")
        db.run("SET compatibility = postgres")
        create_view(db, "spans", build_query(["sum(span)", "avg(span)", "count(*)"]))
        db.expire()
        expected = {name: db.run(values.format(name)) for name in ("hourly", "spans")}
        assert expected == {"hourly": [("0", "w", "6")], "spans": [("04:00:00", "02:00:00", "2")]}
        script = subprocess.check_output([*dump, member.dsn], text=True)
        db.connection.close()
        member.stop()
        member.prefix = ()
        member.start()
        cluster.wait_ready()
        wait_until_green(member)

        db = Owner(member, "earlier")
        db.run("SET compatibility = postgres")
        add(db, "(5, '2200-01-01', {s = 'world', a = 1.5}, 0, NULL)")
        db.run(*(f"REFRESH MATERIALIZED VIEW {name}" for name in ("hourly", "spans", "whole")))
        assert db.run("SELECT c0, c1, c2 FROM hourly") == [(0, "w", 2), (0, "w", 6)]
        assert db.run("SELECT s FROM whole") == [("world",)]
        assert find_inexact(db).endswith("Affected: earlier.hourly, earlier.spans.")
        for name, total in ("counts", 1.5), ("hourly", 1):
            db.run(f"ALTER MATERIALIZED VIEW {name} ADD COLUMN total AS sum(p['a'])")
            assert any(INEXACT in notice for notice in db.notices) == (name == "hourly")
            assert db.run(f"SELECT total FROM {name} WHERE hour > '2021-01-01'") == [(total,)]

        for _ in range(2):  # The second dump has the columns of both versions.
            restore(script, member)
            add(db, "(6, '2200-01-01', {s = 'world', a = 1.5}, 0, NULL)")
            assert {name: db.run(values.format(name)) for name in expected} == expected
            assert db.run("SELECT DISTINCT c1::text FROM hourly WHERE hour > '2021-01-01'") == [("world",)]
            assert not find_inexact(db)
            script = subprocess.check_output([*dump, member.dsn], text=True)
        db.connection.close()
    finally:
        cluster.stop()
