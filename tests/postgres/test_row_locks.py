"""Compares FOR UPDATE and the other locking clauses with PostgreSQL: the rows, the waits, and what ends up locked."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tests import effort
from tests.postgres.session_steps import play, run

SETUP = """
CREATE TABLE jobs (id int PRIMARY KEY, n int, owner int);
CREATE TABLE owners (id int PRIMARY KEY, name text, fee numeric(6, 2));
CREATE VIEW late AS SELECT id, n + 1 AS later FROM jobs WHERE n > 20;
CREATE VIEW totals AS SELECT owner, sum(n) AS total FROM jobs GROUP BY owner
"""
ROWS = "VALUES (1, 10, 1), (2, 20, 1), (3, 30, 2), (4, 40, 2), (5, 50, NULL)"
RESET = f"""
DELETE FROM jobs; DELETE FROM owners;
INSERT INTO jobs {ROWS}; INSERT INTO owners VALUES (1, 'ann', 1.5), (2, 'bob', 2), (3, 'cy', 3)
"""
FREE_ROWS = [f"c: SELECT id FROM {table} ORDER BY id FOR UPDATE SKIP LOCKED" for table in ("jobs", "owners")]
NEXT = "SELECT id FROM jobs WHERE n > 0 ORDER BY n FOR UPDATE SKIP LOCKED"
JOIN = "SELECT j.id, n, name FROM jobs j JOIN owners o ON o.id = owner"
LEFT_JOIN = JOIN.replace("JOIN", "LEFT JOIN")
OF_OWNER = "SELECT id, n FROM jobs WHERE owner = o.id ORDER BY n"
EACH = f"SELECT o.id AS owner, j.id FROM owners o, LATERAL ({OF_OWNER} LIMIT 1 FOR UPDATE SKIP LOCKED) j"
MODES = ("UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE")


@pytest.fixture(scope="module")
def open_session(cluster):
    """Return a function that opens a session with transactions, on each node in turn."""
    nodes = itertools.cycle(cluster.nodes)

    def connect(**options):
        session = psycopg.connect(next(nodes).dsn, autocommit=True, **options)
        session.execute("SET profile = postgres; SET search_path = row_locks")
        return session

    with connect() as session:
        for statement in SETUP.split(";"):
            session.execute(statement)
        yield connect
        session.execute("DROP SCHEMA row_locks CASCADE")


@pytest.fixture(scope="module")
def compare(open_session, shared_postgres):
    """Return a function that plays steps in both databases, and returns their equal outcomes."""

    def open_postgres():
        return psycopg.connect(shared_postgres.dsn, autocommit=True, options="-c search_path=row_locks")

    def compare_steps(*steps):
        expected = play(open_postgres, steps, RESET)
        assert list(zip(steps, play(open_session, steps, RESET), strict=True)) == list(
            zip(steps, expected, strict=True)
        )
        return expected

    with open_postgres() as session:
        session.execute(f"CREATE SCHEMA row_locks; {SETUP}")
    return compare_steps


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT * FROM jobs WHERE id = 2 FOR UPDATE",
        "SELECT n, n, 'x', NULL FROM jobs WHERE id = 2 LIMIT 21 FOR SHARE",
        "SELECT 1 FROM jobs WHERE id = 2 AND n = 0 FOR UPDATE",
        "SELECT id FROM jobs WHERE id = 1 FOR UPDATE NOWAIT",
        "SELECT id FROM jobs WHERE id = 1 FOR SHARE SKIP LOCKED FOR UPDATE NOWAIT",
        "SELECT id FROM jobs ORDER BY n DESC LIMIT 2 OFFSET 1 FOR UPDATE",
        "SELECT id FROM jobs LIMIT 0 OFFSET 2 FOR UPDATE",
        "SELECT fee / 2, fee::text FROM owners ORDER BY name DESC FOR UPDATE",
        "SELECT 1 FOR UPDATE",
        NEXT,
        f"{NEXT} LIMIT 1 + 1",
        f"{NEXT} LIMIT NULL OFFSET 1",
        f"{NEXT} LIMIT (SELECT count(*) FROM owners)",
        f"({NEXT}) LIMIT 1",
        f"{JOIN} WHERE j.id = 3 FOR UPDATE",
        f"{JOIN} WHERE j.id = 1 FOR UPDATE OF o",
        f"{JOIN} ORDER BY n LIMIT 2 FOR UPDATE OF j SKIP LOCKED FOR SHARE OF o",
        f"{LEFT_JOIN} WHERE n > 30 ORDER BY n FOR UPDATE OF j",
        "SELECT id, total FROM jobs JOIN totals USING (owner) WHERE id = 3 FOR UPDATE OF jobs",
        "SELECT id FROM jobs JOIN (VALUES (2), (4)) v (id) USING (id) ORDER BY id FOR UPDATE",
        "SELECT id FROM jobs, generate_series(2, 3) g WHERE id = g ORDER BY id FOR UPDATE",
        "SELECT id FROM jobs WHERE owner IN (SELECT id FROM owners WHERE name = 'bob') ORDER BY id FOR UPDATE",
        "SELECT * FROM late ORDER BY id LIMIT 1 FOR UPDATE",
        "SELECT * FROM (SELECT * FROM jobs) s WHERE n = 30 FOR UPDATE",
        "SELECT * FROM (SELECT * FROM jobs FOR UPDATE) s WHERE n = 30",
        "SELECT * FROM (SELECT * FROM jobs ORDER BY n LIMIT 2) s ORDER BY id FOR UPDATE SKIP LOCKED",
        f"SELECT count(*) FROM ({NEXT}) s",
        f"SELECT * FROM ({NEXT}) s LIMIT 2",
        f"SELECT * FROM ({NEXT}) s ORDER BY id DESC LIMIT 2",
        f"WITH next AS ({NEXT}) SELECT id + 1 FROM next LIMIT 1",
        f"INSERT INTO jobs VALUES (9, ({NEXT} LIMIT 1), 1)",
        f"UPDATE jobs SET n = ({NEXT} LIMIT 1) WHERE id = 5",
        f"MERGE INTO jobs j USING ({NEXT} LIMIT 2) s ON j.id = s.id WHEN MATCHED THEN UPDATE SET n = 0",
        "SELECT a.id FROM jobs a JOIN jobs b ON b.id = a.owner WHERE a.id = 4 FOR UPDATE OF b",
        f"SELECT EXISTS ({NEXT})",
        "WITH o AS (SELECT * FROM owners) SELECT n FROM jobs JOIN o USING (id) WHERE id = 2 FOR UPDATE",
        f"WITH next AS ({NEXT}) SELECT * FROM next WHERE id = 3",
        f"WITH next AS ({NEXT} LIMIT 1) SELECT * FROM next a, next b",
        f"WITH next AS ({NEXT} LIMIT 1) SELECT name FROM owners WHERE id IN (SELECT id FROM next) FOR UPDATE",
        f"UPDATE jobs SET n = 0 WHERE id = ({NEXT} LIMIT 1) RETURNING *",
        f"UPDATE jobs SET n = 0 WHERE id = ANY (ARRAY({NEXT} LIMIT 2))",
        f"UPDATE jobs SET n = 0 FROM ({NEXT} LIMIT 2) s WHERE s.id = jobs.id",
        f"DELETE FROM jobs WHERE id IN ({NEXT} LIMIT 2)",
        f"WITH next AS ({NEXT} LIMIT 1) UPDATE jobs SET n = 0 FROM next WHERE jobs.id = next.id RETURNING jobs.*",
        f"WITH next AS ({NEXT} LIMIT 2), done AS (DELETE FROM jobs WHERE id IN (SELECT id FROM next) RETURNING n) "
        "SELECT sum(n) FROM done",
        "INSERT INTO jobs SELECT id + 10, '7', NULL FROM owners WHERE id > 1 FOR KEY SHARE",
        f"{EACH} ORDER BY 1",
        f"{EACH} WHERE name = 'bob'",
        f"{EACH} WHERE (fee = 2) IS FALSE",
        f"{EACH} WHERE name = 'nobody'",
        f"SELECT name, j.* FROM owners o LEFT JOIN LATERAL ({OF_OWNER} LIMIT o.id FOR SHARE) j ON true ORDER BY 1, 2",
        f"SELECT j.* FROM (VALUES (2), (2), (NULL)) o (id), LATERAL ({OF_OWNER} FOR UPDATE) j ORDER BY 1",
        f"SELECT j.* FROM (SELECT * FROM owners ORDER BY fee LIMIT 1) o, LATERAL ({OF_OWNER} OFFSET 1 FOR UPDATE) j",
        f"SELECT j.* FROM (SELECT * FROM owners WHERE id = 2 FOR UPDATE) o, LATERAL ({OF_OWNER} LIMIT 1 FOR UPDATE) j",
        "SELECT j.* FROM (VALUES (NULL::int)) o (id), "
        "LATERAL (SELECT id FROM jobs WHERE owner IS NOT DISTINCT FROM o.id FOR UPDATE) j",
        "SELECT j.* FROM owners o, LATERAL (SELECT n, name, fee, fee * 2 FROM jobs WHERE id = o.id FOR UPDATE) j "
        "ORDER BY 1",
        "SELECT j.* FROM (VALUES (ARRAY[1, 3], '{\"a\": 1}'::jsonb, date '2024-01-02')) o (ids, doc, day), "
        "LATERAL (SELECT id, doc ->> 'a', day + id FROM jobs WHERE id = ANY (ids) FOR UPDATE) j ORDER BY 1",
        "SELECT j.* FROM (VALUES ('ann', 1), ('bob', NULL), ('cy', 2)) p (name, slots), LATERAL ("
        f"SELECT j.* FROM owners o, LATERAL ({OF_OWNER} LIMIT least(5, slots) FOR UPDATE SKIP LOCKED) j "
        "WHERE o.name = p.name ORDER BY n LIMIT 9) j WHERE p.name IN ('ann') ORDER BY 1",
        f"WITH next AS ({EACH}) SELECT * FROM next a JOIN next b USING (owner) ORDER BY 1",
        f"UPDATE jobs SET n = 0 WHERE id IN (SELECT id FROM ({EACH}) s)",
        f"WITH next AS ({EACH} WHERE o.id = 1) DELETE FROM jobs USING next WHERE jobs.id = next.id RETURNING n",
        "SELECT count(*) FROM jobs FOR UPDATE",
        "SELECT DISTINCT n FROM jobs FOR UPDATE",
        "SELECT n FROM jobs GROUP BY n FOR UPDATE",
        "SELECT rank() OVER () FROM jobs FOR UPDATE",
        "SELECT generate_series(1, n) FROM jobs FOR UPDATE",
        "SELECT id FROM jobs UNION SELECT 1 FOR UPDATE",
        "(SELECT id FROM jobs FOR UPDATE) UNION ALL SELECT 1",
        "VALUES (1) FOR UPDATE",
        "SELECT * FROM totals FOR UPDATE",
        "SELECT * FROM jobs j FOR UPDATE OF jobs",
        "SELECT * FROM jobs FOR UPDATE OF row_locks.jobs",
        "WITH o AS (SELECT * FROM owners) SELECT * FROM o FOR UPDATE OF o",
        f"{LEFT_JOIN} FOR UPDATE",
        f"{NEXT} FETCH FIRST ROW WITH TIES",
        f"DECLARE c CURSOR WITH HOLD FOR {NEXT}",
        f"SET TRANSACTION READ ONLY; {NEXT}",
        f"SET TRANSACTION READ ONLY; DECLARE c CURSOR FOR {NEXT}",
    ],
)
def test_a_statement_beside_a_locked_row_returns_and_locks_the_same_rows(compare, statement):
    held = "a: SELECT id FROM jobs WHERE id = 1 FOR UPDATE"
    compare(held, f"b: {statement}", *FREE_ROWS, "b: SELECT * FROM jobs ORDER BY id")


@pytest.mark.parametrize(
    "query",
    [
        "SELECT * FROM jobs WHERE id = 3 FOR UPDATE",
        "SELECT id, n * 2 FROM jobs WHERE n > 20 ORDER BY n LIMIT 2 FOR SHARE",
        "SELECT * FROM late ORDER BY later FOR UPDATE",
        f"{JOIN} WHERE j.id = 3 FOR UPDATE",
        f"{LEFT_JOIN} WHERE n > 20 ORDER BY n FOR UPDATE OF j",
        "SELECT id, n, total FROM jobs LEFT JOIN totals USING (owner) ORDER BY id FOR UPDATE OF jobs",
        "SELECT id, (SELECT name FROM owners WHERE id = owner) FROM jobs WHERE n > (SELECT min(n) FROM jobs) "
        "ORDER BY id FOR UPDATE",
        "UPDATE jobs SET n = -n WHERE id = (SELECT id FROM jobs WHERE n > 20 ORDER BY n LIMIT 1 FOR UPDATE) "
        "RETURNING *",
    ],
)
def test_a_query_that_has_waited_tests_the_newest_version(compare, query):
    for change in (
        "UPDATE jobs SET n = 99 WHERE id IN (3, 5); UPDATE owners SET name = 'new'",
        "UPDATE jobs SET n = 0 WHERE id = 3",
        "UPDATE jobs SET owner = 3 WHERE id = 3",
        "DELETE FROM jobs WHERE id = 3",
    ):
        compare(f"a: {change}", f"b waits: {query}", "a: COMMIT", *FREE_ROWS)


def test_the_modes_conflict_as_in_postgres(compare):
    steps = []
    for held in MODES:
        steps.append(f"a: ROLLBACK; BEGIN; SELECT 1 FROM jobs WHERE id = 1 FOR {held}")
        steps += [f"c: SELECT n FROM jobs WHERE id = 1 FOR {mode} NOWAIT" for mode in MODES]
    outcomes = compare(*steps, "c: UPDATE jobs SET n = 1", "b waits: DELETE FROM jobs WHERE id = 1", "a: COMMIT")
    assert outcomes.count("55P03") == 10


def test_rows_are_locked_in_the_order_of_the_result(compare):
    compare(
        "a: SELECT 1 FROM jobs WHERE id = 3 FOR UPDATE",
        "b waits: SELECT id, n FROM jobs ORDER BY n DESC FOR UPDATE",
        f"a: UPDATE jobs SET n = n + 1 WHERE id IN ({NEXT}); COMMIT",
    )


def test_cursors_prepared_statements_and_savepoints_hold_and_release_locks(compare):
    compare(
        "a: INSERT INTO jobs VALUES (6, 5, 1); SAVEPOINT s",
        f"a: DECLARE c CURSOR FOR {NEXT} LIMIT 2",
        "a: FETCH ALL FROM c",
        f"b: PREPARE p (int) AS {NEXT} LIMIT $1",
        "b: EXECUTE p (2)",
        *FREE_ROWS,
        "a: ROLLBACK TO s",
        "b: EXECUTE p (1)",
        *FREE_ROWS,
    )


def test_statements_that_differ_in_literals_lock_their_own_rows(compare):
    texts = ("SELECT n FROM jobs WHERE id = {} LIMIT 21 FOR UPDATE", NEXT + " LIMIT {}")
    compare(*(f"a: {text.format(number)}" for text in texts for number in (9, 8, 7, 6, 1, 2, 3, 4)), *FREE_ROWS)


def test_skip_locked_searches_further_until_the_limit_is_met(compare):
    outcomes = compare(
        "c: INSERT INTO jobs SELECT g, g * 10, 1 FROM generate_series(6, 700) g",
        "a: SELECT count(*) FROM (SELECT id FROM jobs WHERE id % 200 <> 0 FOR UPDATE) s",
        f"b: {NEXT} LIMIT 2",
        "b: SELECT sum(id) FROM (SELECT id FROM jobs ORDER BY random() LIMIT 4 FOR UPDATE SKIP LOCKED) s",
    )
    assert outcomes[2:] == [[(200,), (400,)], [(1200,)]]


@pytest.mark.parametrize(
    "layout",
    [
        ")",
        ") CLUSTERED BY (id)",
        ") PARTITIONED BY (owner) CLUSTERED BY (id) INTO 2 SHARDS",
        ", PRIMARY KEY (id, owner)) CLUSTERED BY (owner)",
        ", PRIMARY KEY (id, owner)) PARTITIONED BY (owner)",
    ],
)
def test_rows_are_locked_wherever_their_table_places_them(open_session, layout):
    with open_session() as session:
        session.execute("DROP TABLE IF EXISTS placed")
        session.execute(f"CREATE TABLE placed (id int, n int, owner int {layout}")
        session.execute(f"INSERT INTO placed {ROWS.replace('NULL', '2')}")
    steps = [
        "a: UPDATE placed SET n = n + 1 WHERE id IN (2, 3)",
        "c: SELECT n FROM placed ORDER BY n FOR UPDATE SKIP LOCKED",
        "b waits: SELECT n, owner FROM placed WHERE n < 31 ORDER BY n FOR UPDATE",
        "a: COMMIT",
    ]
    assert play(open_session, steps, RESET)[1:3] == [[(10,), (40,), (50,)], [(10, 1), (21, 1)]]


@pytest.mark.parametrize(
    "take",
    [
        f"UPDATE jobs SET n = 0 WHERE id = ({NEXT} LIMIT 1) RETURNING id",
        f"DELETE FROM jobs WHERE id IN ({NEXT} LIMIT 3) RETURNING id",
        f"WITH next AS ({NEXT} LIMIT 2) UPDATE jobs SET n = 0 FROM next WHERE jobs.id = next.id RETURNING jobs.id",
    ],
)
def test_each_job_goes_to_one_worker(open_session, take):
    def work(_):
        with open_session() as worker:
            return [job for rows in iter(lambda: worker.execute(take).fetchall(), []) for (job,) in rows]

    count = effort.choose(short=100, long=400)
    with open_session() as session, ThreadPoolExecutor(8) as pool:
        session.execute(f"DELETE FROM jobs; INSERT INTO jobs SELECT g, g, 1 FROM generate_series(1, {count}) g")
        assert sorted(itertools.chain(*pool.map(work, range(8)))) == list(range(1, count + 1))


def test_a_lateral_query_checks_a_changed_row_against_its_own_outer_row(compare):
    outcomes = compare(
        "a: UPDATE jobs SET owner = 2 WHERE id = 1",
        "a: UPDATE jobs SET n = 31 WHERE id = 3",
        f"b waits: SELECT name, j.* FROM owners o, LATERAL ({OF_OWNER} LIMIT 1 FOR UPDATE) j ORDER BY 1",
        "a: COMMIT",
        *FREE_ROWS,
    )
    assert outcomes[2] == [("ann", 2, 20), ("bob", 3, 31)]


def test_a_prepared_lateral_query_has_its_parameters_beside_the_outer_values(open_session):
    statement = f"SELECT j.id FROM owners o, LATERAL ({OF_OWNER} LIMIT %s FOR UPDATE) j WHERE o.id IN (%s::int)"
    with open_session() as session, open_session() as other:
        session.execute(RESET)
        for count, owner, ids in [(1, 1, {1}), (2, 2, {3, 4}), (1, 2, {3})]:
            with session.transaction():
                assert {job for (job,) in session.execute(statement, (count, owner), prepare=True)} == ids
                assert {job for (job,) in other.execute(NEXT)} == {1, 2, 3, 4, 5} - ids
            assert {job for (job,) in session.execute(statement % (count, owner))} == ids


@pytest.mark.parametrize(
    ("statement", "reason"),
    [
        ("SELECT (SELECT name FROM owners WHERE id = owner FOR UPDATE) FROM jobs", "outer query"),
        ("SELECT * FROM jobs, LATERAL (SELECT n + 1) s FOR UPDATE OF jobs", "LATERAL"),
        ("SELECT * FROM jobs ORDER BY n FETCH FIRST ROW WITH TIES FOR UPDATE", "WITH TIES"),
        ("SELECT _score FROM jobs FOR UPDATE", "_score"),
        ("SELECT name FROM sys.nodes FOR UPDATE", "system table"),
        ("CREATE VIEW locking AS SELECT * FROM jobs FOR UPDATE", "definition"),
        ("CREATE MATERIALIZED VIEW locking AS SELECT * FROM jobs FOR UPDATE", "definition"),
    ],
)
def test_a_form_that_cannot_be_locked_is_refused_by_name(open_session, statement, reason):
    with open_session() as session:
        session.execute("SET unenforced = notice")
        with pytest.raises(psycopg.errors.FeatureNotSupported, match=f"FOR UPDATE .*{reason}"):
            session.execute(statement)


def test_locking_needs_the_privilege_to_write(open_session):
    with open_session() as admin:
        admin.execute("CREATE USER locker WITH (password = 'long enough to pass')")
        admin.execute("GRANT DQL ON SCHEMA row_locks TO locker")
        admin.execute("GRANT DML ON TABLE owners TO locker")
        with open_session(user="locker", password="long enough to pass") as session:
            assert run(session, f"{JOIN} FOR KEY SHARE") == run(session, "SELECT * FROM late FOR SHARE") == "42501"
            session.execute(f"{JOIN} FOR UPDATE OF o", prepare=True)
            admin.execute("REVOKE DML ON TABLE owners FROM locker")
            assert run(session, f"{JOIN} FOR UPDATE OF o") == "42501"
        admin.execute("DROP USER locker")


def test_values_of_all_kinds_come_through_a_lock_and_a_recheck(open_session):
    query = "SELECT *, o['a'], o['extra'], _id, _version FROM kinds WHERE o['a'] = 1 AND c = 'x' ORDER BY c"
    with open_session() as session:
        session.execute(
            "CREATE TABLE kinds (n int, o OBJECT(IGNORED) AS (a int), j jsonb, t timestamptz, i interval, b bytea, "
            "c char(3), p geo_point, v float_vector(2), d numeric, u uuid, l text[], r real)"
        )
        session.execute(
            "INSERT INTO kinds VALUES (1, {a = 1, extra = [1.5]}, '{\"k\": [null, 1.10]}', now(), '1 month 2 s', 'ab', "
            "'x', [1, 2], [0.1, 2], 1.50, gen_random_uuid(), ['a', NULL], 0.1)"
        )
    steps = ["a: UPDATE kinds SET n = 2", f"b waits: {query} FOR SHARE", "a: COMMIT", f"c: {query} FOR SHARE"]
    _, rechecked, _, locked, (expected,) = play(open_session, [*steps, f"c: {query}"], RESET)
    assert rechecked == locked == [expected]


def test_lock_table_waits_for_another(compare):
    lock = 'LOCK TABLE ONLY "jobs", row_locks.owners IN SHARE UPDATE EXCLUSIVE MODE'
    compare(f"a: {lock}", "b: LOCK jobs IN ACCESS SHARE MODE", f"b waits: {lock}", "a: ROLLBACK", "b: LOCK missing")


def test_lock_table_says_what_it_does_not_do(open_session):
    with open_session() as session:
        severities = []
        session.add_notice_handler(lambda notice: severities.append(notice.severity))
        session.execute("BEGIN; LOCK jobs IN ACCESS SHARE MODE; LOCK jobs; COMMIT")
        assert severities == ["NOTICE", "WARNING"]
        assert (run(session, "LOCK jobs NOWAIT"), run(session, "LOCK jobs IN SHARE")) == ("0A000", "42601")
        session.execute("SET unenforced = error")
        assert run(session, "LOCK jobs") == "0A000"
