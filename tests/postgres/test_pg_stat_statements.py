"""Tests ``pg_stat_statements`` through the protocols, with the kinds of queries that monitoring tools send."""

import pytest


def test_each_way_in_is_counted(cluster, connect):
    session = connect()
    session.execute("SELECT pg_stat_statements_reset()")
    session.execute("CREATE TABLE counted (id int PRIMARY KEY, a int)")
    session.cursor().executemany("INSERT INTO counted VALUES (%s, 0)", [(key,) for key in range(20)])
    with session.cursor().copy("COPY counted FROM STDIN") as copy:
        copy.write("20\t0\n21\t0\n")
    session.cursor().executemany("UPDATE counted SET a = 1 WHERE id = %s", [(key,) for key in range(20)])
    for key in range(10):
        session.execute("SELECT a FROM counted WHERE id = %s", (key,), prepare=True)
        session.execute(f"SELECT a FROM counted WHERE id = {key} /* request {key} */")
        cluster.node(1).sql("select a from counted where id = ?", [key])
        session.execute("UPDATE counted SET a = %s WHERE id = %s", (2, key))
    session.execute("PREPARE one AS SELECT a FROM counted WHERE id = $1; EXECUTE one (3)")
    session.execute("BEGIN; DECLARE c CURSOR FOR SELECT a FROM counted; FETCH ALL FROM c; COMMIT")
    session.execute("EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) DELETE FROM counted WHERE id = %s", (1,))
    session.execute("DROP TABLE counted")
    found = connect(1).execute(
        "SELECT split_part(query, ' ', 1), calls, rows, rows_read FROM pg_stat_statements "
        "WHERE query LIKE '%counted%' AND query NOT LIKE '%TABLE%' ORDER BY 1, 2"
    )
    assert found.fetchall() == [
        ("COPY", 1, 2, 0),
        ("DECLARE", 1, 22, 22),
        ("EXPLAIN", 1, 1, 1),
        ("INSERT", 20, 20, 0),
        ("SELECT", 31, 31, 31),
        ("UPDATE", 30, 30, 30),
    ]


@pytest.mark.parametrize(
    "query",
    [
        "SELECT extversion FROM pg_extension WHERE extname = 'pg_stat_statements'",
        "SELECT query, calls, total_exec_time, rows, 100.0 * shared_blks_hit / "
        "nullif(shared_blks_hit + shared_blks_read, 0) FROM pg_stat_statements ORDER BY total_exec_time DESC LIMIT 5",
        "SELECT substring(query, 1, 50), round((100 * total_time / sum(total_time::numeric) OVER ())::numeric, 2), "
        "interval '1 millisecond' * mean_exec_time FROM pg_stat_statements",
        "SELECT rolname, datname, s.* FROM pg_stat_statements s JOIN pg_roles r ON r.oid = userid "
        "JOIN pg_database d ON d.oid = dbid WHERE datname = current_database() AND total_exec_time >= "
        "(SELECT percentile_cont(0.1) WITHIN GROUP (ORDER BY total_exec_time) FROM pg_stat_statements)",
        "SELECT userid::regrole, queryid FROM public.pg_stat_statements(showtext := false)",
        "SELECT 1 FROM pg_roles r WHERE EXISTS (SELECT 1 FROM pg_stat_statements WHERE userid = r.oid LIMIT 1)",
        "SELECT pg_stat_statements.calls FROM public.pg_stat_statements, public.pg_stat_statements_info",
        "SELECT dealloc FROM pg_stat_statements_info WHERE stats_reset <= now()",
        "SELECT pg_stat_statements_reset(userid, dbid, queryid) FROM pg_stat_statements LIMIT 1",
    ],
)
def test_the_usual_queries_of_tools_find_rows(connect, query):
    session = connect()
    session.execute("CREATE EXTENSION IF NOT EXISTS pg_stat_statements WITH SCHEMA public; SELECT 1")
    assert session.execute(query).fetchall()


def test_sub_columns_have_their_own_shapes_and_other_keys_are_values(connect):
    session = connect()
    session.execute("CREATE TEMP TABLE keyed (o object(ignored) AS (city text, geo object AS (zip text)))")
    for path in ("['city']", "['geo']['zip']", "['ann']", "['bob']") * 5:
        session.execute(f"SELECT o FROM keyed WHERE o{path} = 'city'")
    found = session.execute(
        "SELECT split_part(query, 'WHERE ', 2), calls FROM pg_stat_statements WHERE query LIKE '%FROM keyed%'"
    )
    assert dict(found.fetchall()) == {"o['city'] = $1": 5, "o['geo']['zip'] = $1": 5, "o[$1] = $2": 10}
