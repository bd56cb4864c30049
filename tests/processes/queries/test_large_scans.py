"""Tests on tables of many blocks that every scan optimization gives DuckDB's answer and really reads less."""

import os
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import duckdb
import psutil
import psycopg
import pytest

from harness.answers import difference
from harness.processes import Cluster, peak_memory_mib, polls
from tests import effort
from tests.named_limits import limits
from tests.processes.jobs import figure
from tests.processes.lower_limits import make_patcher

#: The gate divides the tables, their blocks and the sizes at which a node changes its plans by this.
SCALE = effort.choose(short=4, long=1)
SCALED_LIMITS = (
    "ARRAY_EXECUTOR_ROWS_MAX BROADCAST_ROWS_MAX EAGER_SCAN_ROWS_MAX EARLY_GROUPING_ROWS_MIN GATHERED_GROUPS_MAX "
    "INDEXED_SCAN_ROWS_MIN NEAR_ROWS_MAX ONE_PARTITION_ROWS_MAX SEGMENT_BLOCK_ROWS SMALL_FRAGMENT_ROWS_MAX"
)
ROWS = 400_000 // SCALE
TEXTS = 100_003 // SCALE
LOG_ROWS = 300_000 // SCALE
SETUP = (
    (
        "CREATE TABLE facts (id bigint PRIMARY KEY, k int, far bigint, x double precision, s text, "
        "hidden int /*INDEX OFF*/) /*CLUSTERED INTO 12 SHARDS*/"
    ),
    f"""INSERT INTO facts SELECT n, nullif(n * 7919 % 5000 - 100, 7), (n % 1000 - 500) * 18000000000000000,
    nullif(n * 104729 % 99991, 5),
        'text number ' || (n * 31 % {TEXTS}), n % 5000 FROM generate_series(1::bigint, {ROWS}::bigint) g(n)""",
    "CREATE TABLE kinds (k int PRIMARY KEY, far bigint, name text)",
    (
        "INSERT INTO kinds SELECT n, (n % 500) * 18000000000000000, 'kind ' || n % 700 "
        "FROM generate_series(-200::bigint, 5200::bigint) g(n)"
    ),
    "DELETE FROM facts WHERE id % 97 = 0",
    (
        "CREATE TABLE logs (id int, agent text, level text, status smallint, day date, "
        "price double precision) /*CLUSTERED INTO 2 SHARDS*/"
    ),
    *(
        f"""INSERT INTO logs SELECT n, nullif('a browser with a long name ' || n * 7 % 301,
        'a browser with a long name 3'), 'level ' || n % 23,
        (n % 256 - 100)::smallint, CASE WHEN n % 50 > 0 OR n < {LOG_ROWS // 3}
        THEN ('2024-0' || n % 9 + 1 || '-11')::date END, (n % 11 - 2) / 4.0
        FROM generate_series({first}, {last}) g(n)"""
        for first, last in ((1, LOG_ROWS), (LOG_ROWS + 1, LOG_ROWS + 40))
    ),
    "DELETE FROM logs WHERE id % 1000 = 1",
)
GROUPED = "(SELECT {0}, count(*) AS n FROM facts GROUP BY {0})"
FEW = "(SELECT * FROM kinds WHERE name IN ('kind 0', 'kind 7', 'kind -3'))"
TWICE = "WITH g AS (SELECT status, sum(id) AS n FROM logs WHERE id > {} GROUP BY 1) "
QUERIES = [
    TWICE.format(7) + "SELECT * FROM g WHERE n = (SELECT max(n) FROM g)",
    TWICE.format(7) + "SELECT a.status, a.n - b.n FROM g a JOIN g b ON a.status = b.status + 1",
    TWICE.format(7) + "SELECT * FROM g UNION ALL SELECT status, sum(id) FROM logs WHERE id > 1000 GROUP BY 1",
    *(
        f"SELECT * FROM facts WHERE {one}"
        for one in (
            "k = 12",
            "k IN (-100, 7, 4899, NULL)",
            "k IN (1.5, 2)",
            "x BETWEEN 3 AND 9",
            "x > 99988",
            "s LIKE 'text number 2222%'",
            "s = 'none'",
            "k = 1 OR k = 3",
        )
    ),
    *(
        f"SELECT * FROM facts {where} ORDER BY {key}, id LIMIT 7 OFFSET 2"
        for where in ("", "WHERE k % 1000 = 1")
        for key in ("id DESC", "x NULLS FIRST", "x DESC NULLS LAST", "k NULLS LAST", "s")
    ),
    *(
        f"SELECT count(*), sum(n), count(name) FROM {FEW} d {kind} JOIN {GROUPED.format(key)} f ON d.{key} = f.{key}"
        for kind in ("INNER", "LEFT", "RIGHT", "FULL")
        for key in ("k", "far")
    ),
    *(
        f"SELECT count(*) FROM facts f JOIN kinds d ON f.k = d.k WHERE {test} (SELECT 1 FROM {FEW} e WHERE e.k = d.k)"
        for test in ("EXISTS", "NOT EXISTS")
    ),
    f"SELECT count(*), count(f.id) FROM {FEW} e JOIN (kinds d LEFT JOIN facts f ON d.k = f.k) ON e.k = d.k",
    (
        "SELECT count(*) FROM facts f, kinds d WHERE (f.k = d.k AND x < 900 AND name = 'kind 1') OR (f.k = d.k "
        "AND name = 'kind 2')"
    ),
    "SELECT count(*), max(x) FROM facts WHERE now() < '2000-01-01'::timestamptz",
    "SELECT id FROM facts WHERE k NOT IN (k) GROUP BY id",
    "SELECT id FROM facts WHERE k <> k",
    *(
        f"SELECT count(*), sum(id), min(agent), max(status), count(day), sum(price) FROM logs WHERE {one}"
        for one in (
            "agent LIKE '%name 1_'",
            "agent IS NULL AND upper(level) <> 'LEVEL 1'",
            "coalesce(agent, 'none') IN ('none', 'a browser with a long name 300')",
            "status IN (-100, 155, 0, 2, 4, 6, 8, 10, 12, 14, 16) AND id > status",
            "abs(status) > 150 AND level >= 'level 2'",
            f"price BETWEEN 0 AND 0.25 AND price <> 0.25 AND id < {200_000 // SCALE}",
            "day < '2024-02-11' AND level LIKE '%1'",
            "day IS NULL AND NOT level LIKE '%1%'",
            "CASE WHEN id > 0 THEN true ELSE 1 / status > 0 END AND level LIKE '%22'",
            "status <> 0 AND 1000 % status = 1 AND level LIKE '%22'",
            "level LIKE 'none%'",
            f"level = 'level 7' AND id BETWEEN {70_000 // SCALE} AND {LOG_ROWS + 20} AND price > 0",
            "agent IN ('a browser with a long name 3', 'a browser with a long name 7') AND status <= 0 AND id % 2 = 0",
            "level IN ('none', 'level 22') AND level = 'level 22' AND status IN (1, 2, 3)",
        )
    ),
    "SELECT count(*) FROM logs WHERE level LIKE '%22'",
    "SELECT min(id), max(id), min(day), max(day), max(price), min(status) FROM logs",
    "SELECT min(id), max(id), max(x), min(far) FROM facts",
    "SELECT min(id), count(*) FROM logs",
    f"SELECT {', '.join(f'sum(status + {n})' for n in range(12))} FROM logs",
    "SELECT 1, status, status + 1, status, 'x' || (status + 1), count(*) FROM logs GROUP BY 1, 2, 3, 4, 5",
    "SELECT 1, 2, count(*) FROM logs WHERE id < 0 GROUP BY 1, 2",
    "SELECT agent, count(*), max(agent) FROM logs WHERE id > status GROUP BY 1",
    "SELECT right(agent, 1), length(level), status % 2, sum(id) FROM logs WHERE level LIKE '%1' GROUP BY 1, 2, 3",
    "SELECT 'code ' || status % 7, count(DISTINCT agent) FROM logs GROUP BY 1",
    "SELECT DISTINCT agent, upper(agent) FROM logs",
    (
        "SELECT agent FROM logs WHERE level LIKE '%22' AND status = 5 UNION ALL SELECT level FROM logs "
        "WHERE agent LIKE '%300' AND status = 5"
    ),
    *(
        (
            "SELECT count(*), sum(n) FROM (SELECT nullif('a browser with a long name ' || k, "
            f"'a browser with a long name 2') AS agent FROM kinds WHERE k < 9) d {kind} "
            "JOIN (SELECT agent, count(*) AS n FROM logs GROUP BY 1) g USING (agent)"
        )
        for kind in ("INNER", "LEFT", "RIGHT")
    ),
    "SELECT split_part(name, ' ', 2), count(*) FROM facts JOIN kinds USING (k) GROUP BY 1",
]
MANY_GROUPS = "SELECT count(*), max(n) FROM (SELECT id, s, count(*) AS n FROM facts GROUP BY 1, 2) g"


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("large"), size=1, settings=("memory.limit=512mb",))
    (node,) = cluster.nodes
    if SCALE > 1:
        node.patcher = make_patcher(**{name: getattr(limits, name) // SCALE for name in SCALED_LIMITS.split()})
    with cluster:
        for statement in SETUP:
            node.sql(re.sub(r"/\*|\*/", "", statement))
            node.sql("REFRESH TABLE " + ("logs" if "logs" in statement else "facts"))
        node.sql("REFRESH TABLE kinds")
        for _ in polls(30):
            if "rows=5401" in str(node.sql("EXPLAIN (COSTS true) SELECT * FROM kinds")):
                break
        yield node


@pytest.fixture(scope="module")
def duck():
    with duckdb.connect() as connection:
        for statement in SETUP:
            connection.execute(statement)
        yield connection


@pytest.fixture
def session(node):
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        yield connection


@pytest.mark.parametrize("sql", QUERIES)
def test_all_access_paths_give_the_same_answer(session, duck, sql):
    wanted = duck.execute(sql).fetchall()
    for closed in ("", "short_fragments", "short_fragments, row_selection, lookup_joins", "whole_scans", "all"):
        session.execute(f"SET closed_access_paths = '{closed}'")
        assert not difference(session.execute(sql).fetchall(), wanted, is_ordered="ORDER" in sql), closed


@pytest.mark.parametrize(
    ("path", "sql"),
    [
        ("row_selection", "SELECT * FROM facts WHERE k = 44"),
        ("row_selection", "SELECT * FROM facts WHERE s LIKE 'text number 2222%'"),
        ("row_selection", "SELECT sum(id) FROM logs WHERE level IN ('level 1', 'level 2') AND price > 1.5"),
        ("row_selection", "SELECT sum(id) FROM logs WHERE agent LIKE '%name 1_'"),
        ("leading_rows", "SELECT * FROM facts ORDER BY s LIMIT 5"),
        ("join_filters", f"SELECT n FROM {FEW} d JOIN {GROUPED.format('k')} f USING (k)"),
    ],
)
def test_an_access_path_reads_fewer_rows(session, path, sql):
    session.execute("SET closed_access_paths = 'lookup_joins'")  # It would take the place of a join filter.
    assert any(figure(session, sql, "read") < ROWS / 20 for _ in polls(30))
    session.execute(f"SET closed_access_paths = 'lookup_joins, {path}'")
    assert figure(session, sql, "read") > ROWS / 2


def test_a_limit_stops_the_selection_of_rows(session):
    assert figure(session, "SELECT * FROM logs WHERE level = 'level 1' AND id > 9 LIMIT 5 OFFSET 2", "read") == 7


def test_min_and_max_read_only_the_blocks_that_hold_them_unless_those_rows_were_deleted(session):
    rows = 600_000 // SCALE
    kept = rows - 1_000
    session.execute(f"CREATE TABLE ticks AS SELECT n, -n / 2.0::float8 AS x FROM generate_series(1, {rows}) g(n)")
    session.execute("REFRESH TABLE ticks")
    sql = "SELECT max(n), min(x) FROM ticks"
    assert figure(session, sql, "read") <= limits.SEGMENT_BLOCK_ROWS // SCALE
    assert session.execute(sql).fetchall() == [(rows, -rows / 2)]
    session.execute(f"DELETE FROM ticks WHERE n > {kept}")
    assert session.execute(sql).fetchall() == [(kept, -kept / 2)]
    session.execute("INSERT INTO ticks VALUES (NULL, 'NaN'), (NULL, '-Infinity')")
    assert str(session.execute("SELECT max(n), min(x), max(x) FROM ticks").fetchall()) == f"[({kept}, -inf, nan)]"


def test_a_value_that_fails_a_condition_or_a_key_still_fails_the_statement(session):
    for sql in ("SELECT count(*) FROM logs WHERE 1 / status > 0", "SELECT 'x' || 1 / status FROM logs GROUP BY 1"):
        with pytest.raises(psycopg.Error, match="by zero"):
            session.execute(sql)


def test_a_grouped_with_query_used_twice_is_computed_once_per_statement(session):
    sql = TWICE + "SELECT n FROM g WHERE n = (SELECT max(n) FROM g)"
    for _ in range(2):
        assert session.execute(f"EXPLAIN ANALYZE {sql.format(0)}").fetchall()[-1][0].count("Aggregate[Partial]") == 1
    answers = [session.execute(sql.format("%s"), [least], prepare=True).fetchall() for least in (0, LOG_ROWS + 39)]
    assert answers[0] != answers[1] == [(LOG_ROWS + 40,)]
    session.execute("SET closed_access_paths = 'shared_groups'")
    assert figure(session, sql.format(0), "read") > 500_000 // SCALE


@pytest.mark.parametrize("table", ["facts", "parts"])
def test_a_view_with_sums_of_floats_equals_itself_within_a_statement(session, table):
    """Two computations would add the floats in different orders."""
    if table == "parts":
        session.execute(
            "CREATE TABLE parts (k int, x double precision, p int GENERATED ALWAYS AS k % 2) PARTITIONED BY (p)"
        )
        session.execute("INSERT INTO parts (k, x) SELECT k, x FROM facts")
        session.execute("REFRESH TABLE parts")
    session.execute(
        f"CREATE OR REPLACE VIEW sums AS SELECT k % 100 AS k, sum(x * 0.93) AS total FROM {table} GROUP BY 1"
    )
    sql = "SELECT count(*), count(*) FILTER (WHERE a.total = b.total) FROM sums a JOIN sums b USING (k)"
    assert session.execute(f"EXPLAIN {sql}").fetchall()[0][0].count("MaterializedCollect") >= 2
    for _ in range(5):
        assert session.execute(sql).fetchall() == [(199, 199)]


def test_a_column_with_index_off_gets_no_column_index(session):
    session.execute("SET force_optimizations = on")
    # Only an index applies a condition that bounds a column without being equivalent to those bounds.
    sql = "EXPLAIN ANALYZE SELECT * FROM facts WHERE ({0} = 44 AND abs(x) > 0) OR ({0} = 45 AND abs(x) <= 0)"
    for column, expected in (("k", "taken"), ("hidden", "declined because no condition is a plain comparison")):
        notes = re.findall("^Path row_selection: (.*)", session.execute(sql.format(column)).fetchall()[-1][0], re.M)
        assert notes[0].startswith(expected)


def test_statistics_need_no_analyze(session):
    sql = "SELECT n_distinct, histogram_bounds FROM pg_stats WHERE tablename = 'facts' AND attname = 'k'"
    assert session.execute(sql).fetchall() == [(5000, ["-100", "4899"])]
    sparse = "SELECT n_distinct FROM pg_stats WHERE tablename = 'facts' AND attname IN ('far', 's') ORDER BY attname"
    assert [n for (n,) in session.execute(sparse)] == pytest.approx([1000, TEXTS], rel=0.2)
    ((plan,),) = session.execute("EXPLAIN (COSTS true) SELECT id FROM facts WHERE k >= 0 AND k < 500")
    assert int(re.search(r"rows=(\d+)", plan)[1]) == pytest.approx(ROWS / 10, rel=0.1)


@pytest.mark.parametrize(
    "sql",
    [
        MANY_GROUPS,
        "SELECT count(*) FROM (SELECT id, 1 FROM facts EXCEPT SELECT id * 2, 1 FROM facts) e",
        (
            "SELECT s, id % 3, count(*), min(x) FROM facts GROUP BY 1, 2 HAVING min(x) > 5 "
            "ORDER BY 3 DESC, 1, 2 LIMIT 5 OFFSET 3"
        ),
        "SELECT s, count(DISTINCT id) FROM facts GROUP BY 1 ORDER BY 2, 1 LIMIT 3",
        "SELECT max(name), count(*) FROM kinds JOIN (SELECT id, s, max(k) AS k FROM facts GROUP BY 1, 2) g USING (k)",
        (
            "SELECT count(c.x), max(a.x) FROM facts a JOIN facts b ON a.id = b.id + 1 LEFT JOIN facts c "
            "ON c.id = b.id * 2 WHERE NOT EXISTS (SELECT 1 FROM facts d WHERE d.id = a.id * 3)"
        ),
    ],
)
@pytest.mark.sampled(4)
def test_a_query_spills_under_a_small_memory_limit(session, duck, sql):
    session.execute(f'SET "memory.operation_limit" = {effort.choose(short=6, long=12) * 2**20}')
    assert session.execute(sql).fetchall() == duck.execute(sql).fetchall()
    assert figure(session, sql, "spilled") > 0


def test_an_aggregation_cancelled_while_spilling_leaves_no_files_and_blocks_no_later_query(node, session):
    spill_path = node.data / "nodes" / "0" / "tmp"

    def has_spill_file():
        for descriptor in Path(f"/proc/{node.process.pid}/fd").iterdir():
            with suppress(FileNotFoundError):  # The node has closed it since the directory was listed.
                if descriptor.readlink().is_relative_to(spill_path.resolve()):
                    return True
        return False

    # An earlier statement can close its file just after its answer. Seeing that file, we would cancel too early.
    assert any(not has_spill_file() for _ in polls(30))
    session.execute("SET closed_access_paths = 'in_memory'")
    # The kernel of initcap leaves a sigma to the row function. With one copy, the query could end before the cancel.
    copies = " UNION ALL ".join(f"SELECT s || {copy} AS s, id FROM facts" for copy in range(30))
    slow = f"SELECT count(*) FROM (SELECT initcap(s || id || 'Σ'), id FROM ({copies}) c GROUP BY 1, 2) g"
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(session.execute, slow)
        assert any(has_spill_file() for _ in polls(30))
        session.cancel()
        assert isinstance(running.exception(), psycopg.errors.QueryCanceled)
    assert any(not has_spill_file() for _ in polls(30))
    assert any(not any(files for _, _, files in os.walk(spill_path)) for _ in polls(30))
    assert session.execute(MANY_GROUPS).fetchall() == [(ROWS - ROWS // 97, 1)]


@pytest.mark.long
def test_the_memory_of_a_query_is_returned_to_the_system(tmp_path):
    """Uses a node with much memory, whose allocators retain freed memory."""
    with Cluster(tmp_path, size=1, settings=("memory.limit=8gb",)) as cluster:
        (node,) = cluster.nodes
        node.sql("CREATE TABLE t AS SELECT repeat('x', 60) || n AS s FROM generate_series(1, 1500000) g(n)")
        groups = "SELECT count(*) FROM (SELECT s FROM t WHERE s > '{}' GROUP BY 1) g"

        def held_mib():
            memory = psutil.Process(node.process.pid).memory_info()
            return (memory.rss - memory.shared) / 2**20

        def is_given_back():
            with peak_memory_mib(node) as peak:
                assert node.sql(groups.format(""))["rows"] == [[1_500_000]]
            return any(held_mib() - before < (peak() - before) / 2 for _ in polls(12))

        node.sql("OPTIMIZE TABLE t")
        node.sql("SELECT max(s) FROM t")
        before = min(held_mib() for _ in polls(5))
        # Sometimes the allocator retains it until the next large query.
        assert any(is_given_back() for _ in range(5))


@pytest.mark.linux
def test_engine_threads_run_at_a_lower_priority(node):
    node.sql(MANY_GROUPS)
    threads = Path(f"/proc/{node.process.pid}/task").iterdir()
    engines = [int(one.name) for one in threads if (one / "comm").read_text().startswith("tokio-rt")]
    own = os.getpriority(os.PRIO_PROCESS, node.process.pid)
    assert own == os.getpriority(os.PRIO_PROCESS, 0)
    assert max(os.getpriority(os.PRIO_PROCESS, one) for one in engines) == min(own + limits.ENGINE_NICENESS, 19)


def test_an_operator_that_cannot_spill_names_the_limit_and_its_setting(session):
    session.execute('SET "memory.operation_limit" = 2000000')
    with pytest.raises(psycopg.Error, match=r"2000000 bytes.*memory\.operation_limit"):
        session.execute("SELECT array_length(array_agg(s), 1) FROM facts")


def test_a_window_holds_no_more_rows_than_fit(session):
    session.execute('SET "memory.operation_limit" = 2000000')
    rows = f"facts, generate_series(1, {SCALE})"  # The smallest memory limit does not shrink with the table.
    sql = f"SELECT max(n) FROM (SELECT count(id) OVER () AS n FROM {rows} WHERE id % {{}} = 1) w"
    assert session.execute(sql.format(97_000 // SCALE)).fetchall() == [(5 * SCALE,)]
    with pytest.raises(psycopg.Error, match="2000000 bytes"):
        session.execute(sql.format(2))


@pytest.mark.long
def test_ten_concurrent_large_statements_finish(node):
    with ThreadPoolExecutor(10) as threads:
        answers = [answer["rows"] for answer in threads.map(node.sql, [MANY_GROUPS] * 10)]
    assert answers == [[[ROWS - ROWS // 97, 1]]] * 10


def test_sums_of_one_column_are_shared(session):
    sql = (
        "SELECT g, sum(v + 1), sum(v + 70000), max(v) FROM unnest([1, 1, 1, 2], [5, NULL, 32767, "
        "NULL]::smallint[]) t(g, v) GROUP BY g ORDER BY g"
    )
    assert session.execute(sql).fetchall() == [(1, 32774, 172772, 32767), (2, None, None, None)]


def test_explain_names_what_runs_in_python(session):
    ((plan,),) = session.execute(
        "EXPLAIN SELECT unistr(s), upper(s), date_format(id), split_part(s, ' ', 2) FROM facts"
    )
    assert plan.endswith("In Python, row by row: unistr")
    ((plan,),) = session.execute(
        "EXPLAIN SELECT s::ip, s::int, s LIKE ANY(['a%']), 'a' = ANY(string_to_array(s, ' ')) FROM facts"
    )
    assert plan.endswith("In Python, row by row: text::ip")


def test_explain_analyze_counts_the_rows_that_a_kernel_left_to_python(session):
    sql = "EXPLAIN ANALYZE SELECT sum((CASE WHEN id <= 5 THEN '+' ELSE '' END || id)::bigint) FROM facts"
    assert "In Python, row by row: text::bigint (5 rows)" in session.execute(sql).fetchall()[-1][0]


@pytest.fixture(scope="module")
def lines(node, duck):
    """Create a log table, here and in DuckDB, with words that occur in a third, in most and in few of its rows."""
    words = (
        "CASE WHEN n % 3 = 0 THEN 'error ' ELSE '' END || CASE WHEN n % 10 > 0 THEN 'usual ' ELSE '' END || 'w' || "
        "n % 4999"
    )
    node.sql("CREATE TABLE lines (n int, k int, line text INDEX USING FULLTEXT) CLUSTERED INTO 2 SHARDS")
    duck.execute("CREATE TABLE lines (n int, k int, line text)")
    rows = effort.choose(short=300_000 // SCALE, long=700_000)  # Each shard has at least three blocks.
    for statement in (
        f"INSERT INTO lines SELECT n, n % 7, {words} FROM generate_series(1, {rows}) g(n)",
        f"DELETE FROM lines WHERE n % 1001 = 0 OR n > {rows - 10}",
    ):
        duck.execute(statement)
        node.sql(statement)
        node.sql("REFRESH TABLE lines")


@pytest.mark.usefixtures("lines")
@pytest.mark.parametrize("word", ["error", "usual", "w17", "absent"])
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FROM lines WHERE {}",
        f"SELECT count(*) FROM (SELECT 1 FROM lines WHERE {{}} LIMIT {70_000 // SCALE}) s",
        "SELECT count(n) FROM (SELECT n FROM lines WHERE {} AND k = 1 LIMIT 9) s",
        "SELECT k, count(*), sum(n) FROM lines WHERE {} AND n > 1000 GROUP BY 1",
        "SELECT * FROM lines WHERE {} ORDER BY n DESC LIMIT 5",
        f"SELECT * FROM lines WHERE {{}} AND n % {100_000 // SCALE} < 30 ORDER BY n LIMIT 50",
        "SELECT * FROM lines WHERE {} ORDER BY line, n LIMIT 5",
        f"SELECT * FROM lines WHERE {{}} AND k = 1 AND n < {LOG_ROWS // 2} AND n IS NOT NULL ORDER BY n DESC LIMIT 40",
        "SELECT min(n), max(n) FROM lines WHERE {} AND n > 1000",
        "SELECT k, max(n) FROM lines WHERE {} GROUP BY 1",
    ],
)
@pytest.mark.sampled(3)
def test_match_gives_the_same_answers_with_counting_and_late_materialization(session, duck, word, sql):
    wanted = duck.execute(sql.format(f"list_contains(string_split(line, ' '), '{word}')")).fetchall()
    for closed in ("", "short_fragments", "leading_rows"):
        session.execute(f"SET closed_access_paths = '{closed}'")
        found = session.execute(sql.format(f"MATCH(line, '{word}')")).fetchall()
        assert not difference(found, wanted, is_ordered="ORDER" in sql), closed


@pytest.mark.usefixtures("lines")
def test_the_newest_matches_are_found_in_one_short_fragment(session):
    sql = "EXPLAIN ANALYZE SELECT * FROM lines WHERE MATCH(line, 'usual') AND n > 9 ORDER BY n DESC LIMIT 5"
    plan = "\n".join(row[0] for row in session.execute(sql).fetchall())
    assert "leading_rows: taken (rows=5," in plan
    assert "became a stream" not in plan


@pytest.mark.usefixtures("lines")
def test_a_top_k_query_with_match_reads_only_the_returned_rows(session):
    sql = "SELECT * FROM lines WHERE MATCH(line, 'error') ORDER BY n DESC LIMIT 5"
    session.execute(sql)  # The first query of a table reads a few more, and this test must not rely on the others.
    assert figure(session, sql, "read") == 5
