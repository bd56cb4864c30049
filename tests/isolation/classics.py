"""Lists directed schedules: the anomalies that READ COMMITTED excludes or allows, and the well-known cases of waits.

PostgreSQL provides the outcomes. The sessions a, b and c begin in a block, and z has none. A step that is written as
``b waits: …`` has to wait there, which keeps a schedule from silently losing its point.
"""

from tests.isolation.schedules import Schedule, Step

_SETUP = (
    ("CREATE TABLE t (id int PRIMARY KEY, n int CHECK (n >= 0))", "CLUSTERED INTO 3 SHARDS"),
    ("INSERT INTO t VALUES (1, 10), (2, 20), (3, 30)", ""),
    ("CREATE TABLE s (id int PRIMARY KEY, u text UNIQUE, n int)", ""),
    ("INSERT INTO s VALUES (1, 'x', 1), (2, 'y', 2)", ""),
)
_REFERRING_SETUP = (
    ("CREATE TABLE c (id int PRIMARY KEY, t int REFERENCES t, n int)", "CLUSTERED INTO 2 SHARDS"),
    ("CREATE TABLE d (id int PRIMARY KEY, u text REFERENCES s (u) ON DELETE CASCADE ON UPDATE CASCADE)", ""),
    ("CREATE TABLE e (id int PRIMARY KEY, t int REFERENCES t DEFERRABLE INITIALLY DEFERRED)", ""),
    ("INSERT INTO c VALUES (1, 1, 0)", ""),
    ("INSERT INTO d VALUES (1, 'x')", ""),
)
_UPSERT = "INSERT INTO t VALUES (4, 1) ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n RETURNING *"
_MERGE = (
    "MERGE INTO t USING (VALUES (1, 5)) v (id, n) ON t.id = v.id WHEN MATCHED AND t.n > 50 THEN DELETE "
    "WHEN MATCHED THEN UPDATE SET n = t.n + v.n WHEN NOT MATCHED THEN INSERT VALUES (v.id, v.n)"
)

CLASSICS = {
    # --- anomalies ---
    "G0: writes do not interleave": """
        a: UPDATE t SET n = 11 WHERE id = 1; b waits: UPDATE t SET n = 12 WHERE id = 1
        a: UPDATE t SET n = 21 WHERE id = 2; a: COMMIT; z: SELECT * FROM t
        b: UPDATE t SET n = 22 WHERE id = 2; b: COMMIT""",
    "G1a: an aborted write is never read": """
        a: UPDATE t SET n = 99 WHERE id = 1; b: SELECT * FROM t; b: SELECT n FROM t WHERE id = 1
        a: ROLLBACK; b: SELECT * FROM t""",
    "G1b: an intermediate version is never read": """
        a: UPDATE t SET n = 99 WHERE id = 1; b: SELECT * FROM t; a: UPDATE t SET n = 11 WHERE id = 1
        a: COMMIT; b: SELECT * FROM t""",
    "G1c: two transactions do not read each other's writes": """
        a: UPDATE t SET n = 11 WHERE id = 1; b: UPDATE t SET n = 22 WHERE id = 2
        a: SELECT n FROM t WHERE id = 2; b: SELECT n FROM t WHERE id = 1; a: COMMIT; b: COMMIT""",
    "OTV: an observed transaction does not vanish": """
        a: UPDATE t SET n = n + 1 WHERE id < 3; b waits: UPDATE t SET n = 12 WHERE id = 1; a: COMMIT
        c: SELECT n FROM t WHERE id = 1; b: UPDATE t SET n = 18 WHERE id = 2; c: SELECT n FROM t WHERE id = 2
        b: COMMIT; c: SELECT * FROM t""",
    "PMP: a second search sees a new row": """
        a: SELECT * FROM t WHERE n = 40; b: INSERT INTO t VALUES (4, 40); b: COMMIT
        a: SELECT * FROM t WHERE n % 20 = 0""",
    "PMP: a waiting delete misses a row that comes to match": """
        a: UPDATE t SET n = n + 10; b waits: DELETE FROM t WHERE n = 20; a: COMMIT
        b: SELECT * FROM t WHERE n = 20; b: COMMIT""",
    "P4: a value that the client has computed overwrites another": """
        a: SELECT n FROM t WHERE id = 1; b: SELECT n FROM t WHERE id = 1; a: UPDATE t SET n = 11 WHERE id = 1
        b waits: UPDATE t SET n = 11 WHERE id = 1; a: COMMIT; b: COMMIT""",
    "P4: increments are not lost": """
        a: UPDATE t SET n = n + 1 WHERE id = 1; b waits: UPDATE t SET n = n + 2 WHERE id = 1 RETURNING n; a: COMMIT
        z waits: UPDATE t SET n = n + 4 WHERE n < 15 RETURNING n; b: COMMIT""",
    "G-single: reads of two statements can be skewed": """
        a: SELECT n FROM t WHERE id = 1; b: UPDATE t SET n = 30 - n WHERE id < 3; b: COMMIT
        a: SELECT n FROM t WHERE id = 2""",
    "G2-item: writes can be skewed": """
        a: UPDATE t SET n = 0 WHERE id = 1 AND (SELECT min(n) FROM t) > 0
        b: UPDATE t SET n = 0 WHERE id = 2 AND (SELECT min(n) FROM t) > 0; a: COMMIT; b: COMMIT""",
    # --- rechecks ---
    "a waiter skips a deleted row": """
        a: DELETE FROM t WHERE id = 1; b waits: UPDATE t SET n = 0 WHERE id = 1; a: COMMIT; b: COMMIT""",
    **{
        f"a waiter does not follow a key to a new row: {statement}": f"""
        a: DELETE FROM t WHERE id < 3; a: INSERT INTO t VALUES (1, 10), (2, 20); b waits: {statement}; a: COMMIT
        z: SELECT id FROM t FOR UPDATE SKIP LOCKED; b: COMMIT"""
        for statement in (
            "UPDATE t SET n = 0 WHERE id = 1",
            "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n",
            "UPDATE t SET n = n + 1",
            "DELETE FROM t WHERE id = 2",
            "DELETE FROM t WHERE id IN (1, 2, 3)",
            "SELECT * FROM t ORDER BY id FOR UPDATE",
        )
    },
    "a waiter finds the row that was inserted after a TRUNCATE": """
        a: TRUNCATE t; b waits: UPDATE t SET n = n + 1 WHERE id = 1; a: INSERT INTO t VALUES (1, 3); a: COMMIT
        b: COMMIT""",
    "a waiter keeps the lock of a row that no longer matches": """
        a: UPDATE t SET n = 11 WHERE id = 1; b waits: UPDATE t SET n = 0 WHERE n = 10; a: COMMIT
        z: SELECT id FROM t FOR UPDATE SKIP LOCKED""",
    "a waiter checks its constraint on the new version": """
        a: UPDATE t SET n = 3 WHERE id = 1; b waits: UPDATE t SET n = n - 5 WHERE id = 1; a: COMMIT""",
    "a waiter does not see rows that are inserted meanwhile": """
        a: UPDATE t SET n = 11 WHERE id = 1; b waits: UPDATE t SET n = n + 100; z: INSERT INTO t VALUES (4, 40)
        a: INSERT INTO t VALUES (5, 50); a: COMMIT; b: COMMIT""",
    "a recheck keeps the old result of a subquery": """
        a: UPDATE t SET n = n + 1; b waits: UPDATE t SET n = n + (SELECT sum(n) FROM t) WHERE id = 1 RETURNING n
        a: COMMIT; b: COMMIT""",
    "a recheck runs a correlated subquery on the old rows": """
        a: UPDATE t SET n = 2 WHERE id = 1; a: UPDATE s SET n = n + 100
        b waits: UPDATE t SET n = (SELECT max(s.n) FROM s WHERE s.id <= t.n) WHERE id = 1 RETURNING n; a: COMMIT""",
    "a recheck keeps the old partner of a join": """
        a: UPDATE t SET n = n + 1; a: UPDATE s SET n = n + 100
        b waits: UPDATE t SET n = t.n + s.n FROM s WHERE s.id = t.id RETURNING t.*; a: COMMIT; b: COMMIT""",
    "a recheck does not look for another partner": """
        z: UPDATE t SET n = 1 WHERE id = 3; a: UPDATE t SET n = 2 WHERE id = 3
        b waits: DELETE FROM t USING s WHERE s.id = t.n; a: COMMIT; b: COMMIT""",
    "a merge chooses its branch again": f"""
        a: UPDATE t SET n = 60 WHERE id = 1; b waits: {_MERGE}; a: COMMIT
        c waits: {_MERGE}; b: COMMIT; c: COMMIT""",
    "a merge does not see a concurrent insert": f"""
        z: DELETE FROM t WHERE id = 1; a: {_MERGE}; b waits: {_MERGE}; a: COMMIT""",
    "a row is moved once": """
        a: WITH m AS (DELETE FROM t WHERE id = 3 RETURNING *) INSERT INTO s SELECT id, 'a', n FROM m
        b waits: WITH m AS (DELETE FROM t WHERE id = 3 RETURNING *) INSERT INTO s SELECT id + 1, 'b', n FROM m
        a: COMMIT; b: COMMIT""",
    "a sorted locking query returns the new version in the old place": """
        a: UPDATE t SET n = 99 WHERE id = 1; b waits: SELECT * FROM t ORDER BY n LIMIT 2 FOR UPDATE; a: COMMIT""",
    # --- keys and upserts ---
    "an insert waits for the end of an equal one": """
        a: INSERT INTO t VALUES (4, 1); b waits: INSERT INTO t VALUES (4, 2); a: ROLLBACK
        c waits: INSERT INTO t VALUES (4, 3); b: COMMIT""",
    "an insert waits for a delete of its key": """
        a: DELETE FROM s WHERE id = 1; b waits: INSERT INTO s VALUES (3, 'x', 0); a: ROLLBACK
        c: UPDATE s SET u = 'w' WHERE id = 1; z waits: INSERT INTO s VALUES (3, 'x', 0); c: COMMIT""",
    "an insert waits for an update of the row that has its key": """
        a: UPDATE s SET n = 5 WHERE id = 1; b waits: INSERT INTO s VALUES (3, 'x', 0); a: DELETE FROM s WHERE id = 1
        a: COMMIT; b: COMMIT""",
    "an insert does not wait for a mere lock": """
        a: SELECT * FROM s FOR UPDATE; z: INSERT INTO s VALUES (1, 'w', 0); z: INSERT INTO s VALUES (3, 'x', 0)
        b: INSERT INTO s VALUES (1, 'x', 0) ON CONFLICT DO NOTHING""",
    "a key that was inserted and deleted again is free": """
        a: INSERT INTO s VALUES (3, 'w', 0); a: DELETE FROM s WHERE id = 3; b waits: INSERT INTO s VALUES (4, 'w', 0)
        a: COMMIT; b: COMMIT""",
    "an upsert updates the row that it has waited for": f"""
        a: {_UPSERT}; b waits: {_UPSERT}; a: COMMIT; c waits: {_UPSERT}; b: ROLLBACK; c: COMMIT""",
    "an upsert inserts after a delete": f"""
        z: {_UPSERT}; a: DELETE FROM t WHERE id = 4; b waits: {_UPSERT}; a: COMMIT; b: COMMIT""",
    "an upsert locks the row that its condition rejects": """
        a: INSERT INTO t VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET n = 0 WHERE false
        z: SELECT id FROM t FOR SHARE SKIP LOCKED; z: SELECT id FROM t FOR KEY SHARE SKIP LOCKED""",
    "DO NOTHING waits, and locks nothing": """
        a: INSERT INTO s VALUES (3, 'w', 0); b waits: INSERT INTO s VALUES (4, 'w', 1) ON CONFLICT (u) DO NOTHING
        a: COMMIT; z: SELECT id FROM s FOR UPDATE NOWAIT; b: SELECT * FROM s""",
    "two inserts of each other's keys deadlock": """
        a: INSERT INTO s VALUES (3, 'v', 0); b: INSERT INTO s VALUES (4, 'w', 0)
        a waits: UPDATE s SET u = 'w' WHERE id = 1; b: UPDATE s SET u = 'v' WHERE id = 2; a: COMMIT""",
    # --- row locks ---
    "waiters get a row in their order": """
        a: SELECT * FROM t WHERE id = 1 FOR UPDATE; b waits: UPDATE t SET n = n * 2 WHERE id = 1
        c waits: UPDATE t SET n = n + 1 WHERE id = 1; a: COMMIT; b: COMMIT; c: COMMIT""",
    "a writer waits for all sharers": """
        a: SELECT * FROM t WHERE id = 1 FOR SHARE; b: SELECT * FROM t WHERE id = 1 FOR SHARE
        c waits: DELETE FROM t WHERE id = 1; a: COMMIT; b: ROLLBACK; c: COMMIT""",
    "a sharer passes a waiting writer": """
        a: SELECT * FROM t WHERE id = 1 FOR SHARE; b waits: UPDATE t SET n = 0 WHERE id = 1
        c: SELECT * FROM t WHERE id = 1 FOR SHARE; a: COMMIT; c: COMMIT; b: COMMIT""",
    "a holder strengthens its lock before a waiter": """
        a: SELECT * FROM t WHERE id = 1 FOR SHARE; b waits: UPDATE t SET n = n * 2 WHERE id = 1
        a: UPDATE t SET n = n + 1 WHERE id = 1; a: COMMIT; b: COMMIT""",
    "two sharers that both write deadlock": """
        a: SELECT * FROM t WHERE id = 1 FOR SHARE; b: SELECT * FROM t WHERE id = 1 FOR SHARE
        a waits: UPDATE t SET n = 1 WHERE id = 1; b: UPDATE t SET n = 2 WHERE id = 1; a: COMMIT""",
    "a key share admits all but changes of keys": """
        a: SELECT * FROM s FOR KEY SHARE; z: UPDATE s SET n = 5; z: UPDATE s SET u = u WHERE id = 1
        b waits: UPDATE s SET u = 'w' WHERE id = 1; c waits: DELETE FROM s WHERE id = 2; a: COMMIT""",
    "a key share passes an update, and holds its new version": """
        a: UPDATE s SET n = 5 WHERE id = 1; b: SELECT * FROM s WHERE id = 1 FOR KEY SHARE; a: COMMIT
        c waits: DELETE FROM s WHERE id = 1; b: COMMIT""",
    "a savepoint gives back the stronger lock only": """
        a: SELECT * FROM t WHERE id = 1 FOR SHARE; a: SAVEPOINT p; a: DELETE FROM t WHERE id = 1
        b waits: SELECT * FROM t WHERE id = 1 FOR SHARE; a: ROLLBACK TO p; b: COMMIT
        c waits: UPDATE t SET n = 0 WHERE id = 1; a: COMMIT""",
    "an error releases the locks since the last savepoint": """
        a: UPDATE t SET n = 1 WHERE id = 1; a: SAVEPOINT p; a: UPDATE t SET n = 2 WHERE id = 2
        b waits: DELETE FROM t WHERE id = 1; c waits: DELETE FROM t WHERE id = 2; a: SELECT 1 / 0
        a: ROLLBACK TO p; a: COMMIT""",
    "three transactions deadlock over rows and an advisory lock": """
        a: DELETE FROM t WHERE id = 1; b: DELETE FROM s WHERE id = 1; c: SELECT pg_advisory_xact_lock(1)
        a waits: DELETE FROM s WHERE id = 1; b waits: SELECT pg_advisory_xact_lock(1); c: DELETE FROM t WHERE id = 1
        b: COMMIT; a: COMMIT""",
    "the holder of an advisory lock passes a waiter, unless it only tries another mode": """
        a: SELECT pg_advisory_lock_shared(1); b waits: SELECT pg_advisory_lock(1); a: SELECT pg_try_advisory_lock(1)
        a: SELECT pg_try_advisory_lock_shared(1); a: SELECT pg_advisory_lock(1); a: SELECT pg_advisory_unlock_all()""",
    "a lost connection releases rows and advisory locks": """
        a: UPDATE t SET n = 0; a: SELECT pg_advisory_lock(1); b waits: SELECT * FROM t WHERE id = 1 FOR SHARE
        c waits: SELECT pg_advisory_lock(1); a: (disconnect)""",
    "a cancelled waiter leaves the queue": """
        a: DELETE FROM t WHERE id = 1; b waits: DELETE FROM t WHERE id = 1; b: (cancel); a: ROLLBACK
        z: SELECT id FROM t FOR UPDATE NOWAIT""",
}
#: Schedules that also have the tables c, d and e, which refer to the others.
REFERRING_CLASSICS = {
    "a child waits for the delete of its parent": """
        a: DELETE FROM t WHERE id = 2; b waits: INSERT INTO c VALUES (2, 2, 0); a: ROLLBACK
        c: DELETE FROM t WHERE id = 3; b waits: UPDATE c SET t = 3 WHERE id = 2; c: COMMIT""",
    "a child does not wait for an uncommitted parent": """
        a: INSERT INTO t VALUES (4, 40); b: INSERT INTO c VALUES (2, 4, 0)""",
    "a child of a parent that is inserted again fails": """
        a: DELETE FROM t WHERE id = 2; a: INSERT INTO t VALUES (2, 21); b waits: INSERT INTO c VALUES (2, 2, 0)
        a: COMMIT""",
    "children and updates of their parent do not deadlock": """
        a: INSERT INTO c VALUES (2, 2, 0); b: INSERT INTO c VALUES (3, 2, 0); a: UPDATE t SET n = 1, id = 2 WHERE id = 2
        b waits: UPDATE t SET n = n + 1 WHERE id = 2; a: COMMIT; b: COMMIT""",
    "a parent waits for a new child": """
        a: INSERT INTO c VALUES (2, 2, 0); b waits: DELETE FROM t WHERE id = 2; a: COMMIT
        c: INSERT INTO c VALUES (3, 3, 0); z waits: UPDATE t SET id = 4 WHERE id = 3; c: ROLLBACK""",
    "a parent waits for the delete of its last child": """
        a: DELETE FROM c WHERE id = 1; b waits: DELETE FROM t WHERE id = 1; a: ROLLBACK
        c: UPDATE c SET t = 2 WHERE id = 1; z: DELETE FROM t WHERE id = 1; c: COMMIT""",
    "an update of a child leaves its parent alone": """
        a: SELECT * FROM t FOR UPDATE; b: UPDATE c SET n = 1, t = 1 WHERE id = 1; b: COMMIT""",
    "a cascade reaches the child that it has waited for": """
        a: INSERT INTO d VALUES (2, 'x'); b waits: UPDATE s SET u = 'w' WHERE id = 1; a: COMMIT; b: SELECT * FROM d
        c waits: DELETE FROM s WHERE id = 1; b: COMMIT; c: COMMIT""",
    "a cascade spares a child that has got another parent": """
        a: UPDATE d SET u = 'y' WHERE id = 1; b waits: DELETE FROM s WHERE id = 1; a: COMMIT; b: COMMIT""",
    "a deferred check locks only at the commit": """
        a: INSERT INTO e VALUES (1, 2); b: DELETE FROM t WHERE id = 2; a waits: COMMIT; b: COMMIT""",
    "a savepoint releases the lock on a parent": """
        a: SAVEPOINT p; a: INSERT INTO c VALUES (2, 2, 0); b waits: DELETE FROM t WHERE id = 2; a: ROLLBACK TO p
        b: COMMIT""",
    "two deletes of each other's parents deadlock": """
        a: INSERT INTO c VALUES (2, 2, 0); b: INSERT INTO c VALUES (3, 3, 0); a waits: DELETE FROM t WHERE id = 3
        b: DELETE FROM t WHERE id = 2; a: COMMIT""",
}


def parse(name):
    """Return the schedule with a name, and the steps that have to wait."""
    text = (CLASSICS | REFERRING_CLASSICS)[name]
    setup, tables = (_SETUP, "ts") if name in CLASSICS else (_SETUP + _REFERRING_SETUP, "tscde")
    steps, waiters = [], []
    for line in text.strip().replace("\n", ";").split(";"):
        head, statement = line.strip().split(": ", 1)
        steps.append(Step(head[0], statement))
        waiters += steps[-1:] if head.endswith("waits") else []
    begins = [Step(session, "BEGIN") for session in sorted({step.session for step in steps} - {"z"})]
    return Schedule(setup, (*begins, *steps), tuple(f"SELECT * FROM {table}" for table in tables)), waiters
