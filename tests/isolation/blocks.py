"""Generates blocks that read, lock and write a few rows of two tables in every way.

Both tables have the columns ``id``, ``g`` (``id % 2``), ``k`` (a copy of the id, which only a search finds), ``u``
(often unique) and ``n`` (never negative). A statement marks its values as ``#5``, and they become literals or
parameters.
"""

import itertools
import re
from dataclasses import dataclass, replace

from tests.isolation.schedules import CANCEL, DISCONNECT, PLAIN_WRITER, Schedule, Step

#: The ids that statements compete for, of which the last two are free at first. Higher ids are inserted only once.
IDS = (1, 2, 3, 4, 5, 6)
LOCK_MODES = ("UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE")
_COLUMNS = "id int NOT NULL, g int NOT NULL, k int, u int, n int CHECK (n >= 0)"
_VALUE = re.compile(r"#(\d+)")


@dataclass(frozen=True)
class Layout:
    constraints: str
    clauses: str
    #: The columns of the key that includes the id, and of the unique constraint on ``u``.
    key: str | None = "id"
    unique: str | None = None


LAYOUTS = (
    Layout(", PRIMARY KEY (id)", "CLUSTERED INTO 3 SHARDS"),
    Layout(", PRIMARY KEY (id)", "CLUSTERED INTO 1 SHARDS"),
    Layout(", PRIMARY KEY (id), UNIQUE (u)", "", unique="u"),
    Layout(", UNIQUE (id), UNIQUE (u)", "", unique="u"),
    Layout(", UNIQUE (id)", "CLUSTERED BY (id) INTO 2 SHARDS"),
    Layout(", PRIMARY KEY (id, g), UNIQUE (u, g)", "CLUSTERED BY (g) INTO 2 SHARDS", "id, g", "u, g"),
    Layout(", PRIMARY KEY (id, g)", "PARTITIONED BY (g) CLUSTERED INTO 2 SHARDS", "id, g"),
    Layout("", "CLUSTERED INTO 2 SHARDS", key=None),
    Layout("", "PARTITIONED BY (g) CLUSTERED INTO 1 SHARDS", key=None),
)


def generate(random):
    layouts = {"t": random.choice(LAYOUTS), "s": random.choice(LAYOUTS)}
    setup = []
    for table, layout in layouts.items():
        setup.append((f"CREATE TABLE {table} ({_COLUMNS}{layout.constraints})", layout.clauses))
        if random.random() < 0.3:
            setup.append((f"CREATE INDEX ON {table} ({random.choice('kn')})", ""))
        rows = ", ".join(f"({key}, {key % 2}, {key}, {key}, {10 * key})" for key in IDS[:-2])
        setup.append((f"INSERT INTO {table} VALUES {rows}", ""))
    statements = _Statements(random, layouts)
    sessions = [*"abcd"[: random.choice((2, 3, 3, 4, 4))], *[PLAIN_WRITER] * (random.random() < 0.3)]
    steps = interleave(random, sessions, statements.draw)
    return Schedule(tuple(setup), steps, tuple(f"SELECT * FROM {table}" for table in layouts))


def interleave(random, sessions, draw, *, commit_locks=frozenset()):
    """Return a random merge of each session's blocks and single statements, which ``draw(session)`` provides.

    ``commit_locks`` are those of the deferred checks.
    """
    scripts = [_write_script(random, session, draw, commit_locks) for session in sessions]
    steps = []
    while scripts := [script for script in scripts if script]:
        (script,) = random.choices(scripts, [len(script) for script in scripts])
        steps.append(script.pop(0))
    return tuple(steps)


def _write_script(random, session, draw, commit_locks):
    if session == PLAIN_WRITER:
        return [draw(session) for _ in range(6)]
    script = []
    for _ in range(3):
        if random.random() < 0.3:
            script.append(draw(session))
        script.append(Step(session, "BEGIN"))
        savepoints = []
        for _ in range(random.randint(2, 5)):
            if random.random() < 0.2:
                savepoints.append(random.choice("pq"))
                script.append(Step(session, f"SAVEPOINT {savepoints[-1]}"))
            script.append(draw(session))
            if random.random() < 0.03:
                script.append(Step(session, CANCEL))
            if savepoints and random.random() < 0.4:
                command = random.choice(("ROLLBACK TO", "ROLLBACK TO", "ROLLBACK TO", "RELEASE"))
                script.append(Step(session, f"{command} {random.choice(savepoints)}"))
                if command == "RELEASE":
                    savepoints.pop()
        (end,) = random.choices(("COMMIT", "ROLLBACK", DISCONNECT), (7, 2, 1))
        locks = commit_locks if end == "COMMIT" else frozenset()
        script.append(Step(session, end, locks=locks, is_unordered=bool(locks)))
    return script


def bind(random, step):
    """Turn the marked values of a statement into literals, or into the parameters of a prepared statement."""
    values = tuple(map(int, _VALUE.findall(step.text)))
    if not values or random.random() < 0.7:
        return replace(step, text=_VALUE.sub(r"\1", step.text))
    numbers = itertools.count(1)
    return replace(step, text=_VALUE.sub(lambda _: f"${next(numbers)}", step.text), items=(values,))


class _Statements:
    """Draws statements. Each method for a kind returns the text, the ids that it may lock, and if it is unordered."""

    def __init__(self, random, layouts):
        self._random = random
        self._layouts = layouts
        self._fresh_ids = itertools.count(10)
        self._has_inserting_merges = random.random() < 0.4
        #: The sessions that insert no more. A waiting MERGE would take a deleted key's new row as matched, and so
        #: would a waiter after a TRUNCATE, but not after the DELETE that PostgreSQL gets in its place.
        self._deleters = set()
        #: Most statements of a schedule go to a few rows, so that they meet.
        self._weights = [*random.sample((1, 1, random.choice((1, 10)), 20), 4), random.choice((1, 10)), 1]
        kinds = {
            self._read: 3,
            self._lock_row: 4,
            self._lock_rows: 2,
            self._update_row: 6,
            self._update_rows: 2,
            self._update_unique: 2,
            self._change_with_other_rows: 3,
            self._delete: 1,
            self._insert: 2,
            self._insert_rows: 1,
            self._upsert: 4,
            self._merge: 2,
            self._write_in_with: 1,
            self._take_job: 1,
            self._send_batch: 2,
            self._truncate: 0.3,
            self._lock_advisory: 1,
            self._fail: 0.3,
        }
        # Leaving kinds out makes the others meet more often.
        self._kinds = {kind: weight for kind, weight in kinds.items() if random.random() < 0.7} or kinds

    def draw(self, session):
        self._session = session
        self._table, self._other = "st" if self._random.random() < 0.15 else "ts"
        self._layout = self._layouts[self._table]
        if session == PLAIN_WRITER:
            # Its statements are not atomic, so they write one row. It holds no lock while it waits.
            step = self._choose(self._update_row, self._update_row, self._delete_row, self._insert, self._upsert)()
            return bind(self._random, replace(step, is_unordered=len(step.locks) > 1))
        (kind,) = self._random.choices(list(self._kinds), self._kinds.values())
        step = kind()
        if session in self._deleters and re.search("INSERT|COPY", step.text):
            step = self._update_row()
        if kind == self._truncate or (self._has_inserting_merges and "DELETE" in step.text):
            self._deleters.add(session)
        return bind(self._random, step)

    # --- parts ---

    def _step(self, text, ids=(), **fields):
        return Step(self._session, text, locks=frozenset((self._table, key) for key in ids), **fields)

    def _choose(self, *options):
        return self._random.choice(options)

    def _draw_id(self):
        return self._random.choices(IDS, self._weights)[0]

    def _draw_new_id(self):
        """Return an id to insert. A table without a key gets no id twice, so that an id still names one row."""
        return self._draw_id() if self._layout.key and self._random.random() < 0.8 else next(self._fresh_ids)

    def _draw_amount(self):
        return f"#{self._random.randint(1, 45)}"

    def _draw_returning(self):
        return self._choose("", "", f" RETURNING {self._table}.*", f" RETURNING {self._table}.n + 1")

    def _draw_assignment(self):
        amount = self._draw_amount()
        return self._choose(f"n = n + {amount}", f"n = n + {amount}", f"n = {amount}", "n = n", "n = n / 2")

    def _draw_row_condition(self):
        key = self._draw_id()
        condition = self._choose(f"id = #{key}", f"id = #{key} AND g = #{key % 2}", f"k = #{key}")
        return condition + self._choose("", "", "", f" AND n < {self._draw_amount()} + 20", " AND n % 10 = 0"), [key]

    def _draw_search(self):
        first, second = self._draw_id(), self._draw_id()
        return self._choose(
            (f"id IN (#{first}, #{second})", [first, second]),
            (f"k IN (#{first}, #{second}) AND n % 10 = 0", [first, second]),
            (f"n > {self._draw_amount()}", IDS),
            (f"n BETWEEN 10 AND {self._draw_amount()}", IDS),
            (f"g = #{first % 2}", IDS),
            (f"u = #{first}", IDS),
            ("true", IDS),
        )

    def _draw_row(self, key):
        """Return the values of a new row, and the ids of the rows that it may conflict with."""
        unique = self._choose("NULL", f"#{self._draw_id()}")
        ids = IDS if self._layout.unique and unique != "NULL" else [key]
        return f"(#{key}, #{key % 2}, #{key}, {unique}, {self._draw_amount()})", ids

    def _match_key(self, alias):
        return " AND ".join(
            f"{self._table}.{column} = {alias}.{column}" for column in self._choose(["id"], ["id", "g"])
        )

    # --- reads and locks ---

    def _read(self):
        table, other = self._table, self._other
        return self._step(
            self._choose(
                f"SELECT * FROM {table} WHERE {self._draw_row_condition()[0]}",
                f"SELECT * FROM {table} WHERE {self._draw_search()[0]}",
                f"SELECT count(*) FROM {table}",
                f"SELECT g, count(u), sum(n), max(n) FROM {table} GROUP BY g",
                f"SELECT id, n FROM {table} ORDER BY n DESC, id LIMIT 2",
                f"SELECT id, {table}.n, {other}.n FROM {table} FULL JOIN {other} USING (id)",
                f"SELECT o.n FROM {table} x JOIN {other} o ON o.id = x.u WHERE x.id = #{self._draw_id()}",
                f"SELECT id FROM {table} x WHERE NOT EXISTS (SELECT 1 FROM {other} o WHERE o.n = x.n)",
                f"SELECT id, sum(n) OVER (ORDER BY id) FROM {table}",
                f"SELECT n FROM {table} UNION SELECT n FROM {other}",
            )
        )

    def _draw_locking_clause(self, of=""):
        return f"FOR {self._choose(*LOCK_MODES)}{of}{self._choose('', '', '', ' NOWAIT', ' SKIP LOCKED')}"

    def _lock_row(self):
        condition, ids = self._draw_row_condition()
        return self._step(f"SELECT * FROM {self._table} WHERE {condition} {self._draw_locking_clause()}", ids)

    def _lock_rows(self):
        table, (condition, ids) = self._table, self._draw_search()
        order = self._choose("", "ORDER BY id", "ORDER BY id DESC LIMIT 1", "ORDER BY n, id LIMIT 2")
        if self._random.random() < 0.3:
            source = f"{table} JOIN (SELECT id, n AS other_n FROM {self._other}) o USING (id)"
            clause = self._draw_locking_clause(f" OF {table}")
        else:
            source, clause = table, self._draw_locking_clause()
        return self._step(f"SELECT * FROM {source} WHERE {condition} {order} {clause}", ids, is_unordered=not order)

    def _take_job(self):
        table, policy = self._table, self._choose("", " SKIP LOCKED", " SKIP LOCKED")
        job = f"SELECT id FROM {table} WHERE n > 0 ORDER BY n, id LIMIT 1 FOR UPDATE{policy}"
        text = self._choose(
            f"UPDATE {table} SET n = 0 WHERE id = ({job}) RETURNING id",
            f"DELETE FROM {table} WHERE id = ({job}) RETURNING id",
            f"WITH job AS ({job}) UPDATE {table} SET n = 0 FROM job WHERE {table}.id = job.id RETURNING job.id",
        )
        return self._step(text, IDS)

    def _lock_advisory(self):
        key, shared = self._choose(1, 1, 2), self._choose("", "", "_shared")
        function = self._choose("advisory_xact_lock", "try_advisory_xact_lock", "advisory_lock", "try_advisory_lock")
        if self._random.random() < 0.3:
            return self._step(f"SELECT pg_advisory_unlock{shared}({key})")
        return Step(self._session, f"SELECT pg_{function}{shared}(#{key})", locks=frozenset({("advisory", key)}))

    def _fail(self):
        return self._step(self._choose("SELECT 1 / 0", "SELECT * FROM missing", "SELEKT"))

    # --- updates and deletes ---

    def _update_row(self):
        condition, ids = self._draw_row_condition()
        return self._step(
            f"UPDATE {self._table} SET {self._draw_assignment()} WHERE {condition}{self._draw_returning()}", ids
        )

    def _update_rows(self):
        condition, ids = self._draw_search() if self._random.random() < 0.7 else self._draw_row_condition()
        # A value that the CHECK refuses may be found before or after a wait, so even a single row counts as unordered.
        assignment = self._choose(self._draw_assignment(), f"n = n - {self._draw_amount()}", "u = NULL")
        text = f"UPDATE {self._table} SET {assignment} WHERE {condition}{self._draw_returning()}"
        return self._step(text, ids, is_unordered=True)

    def _update_unique(self):
        condition, _ = self._draw_row_condition()
        value = self._choose(f"#{self._draw_id()}", f"#{self._draw_id()}", "u + 1", "u")
        return self._step(f"UPDATE {self._table} SET u = {value} WHERE {condition}{self._draw_returning()}", IDS)

    def _change_with_other_rows(self):
        table, source, key = self._table, self._choose(self._table, self._other, self._other), self._draw_id()
        is_one_row = self._random.random() < 0.6
        rows = f"{table}.{self._choose('id', 'k')} = #{key}" if is_one_row else f"{table}.n > {self._draw_amount()}"
        partner = self._choose(self._match_key("o"), f"o.id = {table}.u", f"o.id = #{self._draw_id()}")
        # After a wait, it depends on PostgreSQL's plan whether EXISTS may find another row than before.
        fixed_partner = self._choose(self._match_key("o"), f"o.id = #{self._draw_id()}")
        test = self._choose(
            f"EXISTS (SELECT 1 FROM {source} o WHERE {fixed_partner} AND o.n >= {table}.n)",
            f"NOT EXISTS (SELECT 1 FROM {source} o WHERE {partner} AND o.n > {table}.n)",
            f"n <= (SELECT max(n) FROM {source})",
            f"id IN (SELECT id FROM {source} WHERE n % 10 = 0)",
        )
        text = self._choose(
            f"UPDATE {table} SET n = {table}.n + o.n FROM {source} o WHERE {partner} AND {rows}",
            f"UPDATE {table} SET n = o.n + 1 FROM {source} o WHERE {partner} AND {rows} AND o.n >= {table}.n",
            f"UPDATE {table} SET n = n + (SELECT count(*) + coalesce(max(n), 0) FROM {source}) WHERE {rows}",
            f"UPDATE {table} SET n = (SELECT coalesce(max(o.n), 0) FROM {source} o WHERE {partner}) WHERE {rows}",
            f"UPDATE {table} SET n = n + 1 WHERE {rows} AND {test}",
            f"DELETE FROM {table} WHERE {rows} AND {test}",
            f"DELETE FROM {table} USING {source} o WHERE {partner} AND {rows} AND o.n >= {table}.n",
        )
        returning = self._draw_returning()
        if returning and f"{source} o WHERE {partner} AND {rows}" in text:
            returning += ", o.n"
        return self._step(text + returning, [key] if is_one_row else IDS, is_unordered=not is_one_row)

    def _delete_row(self):
        condition, ids = self._draw_row_condition()
        return self._step(f"DELETE FROM {self._table} WHERE {condition}{self._draw_returning()}", ids)

    def _delete(self):
        if self._random.random() < 0.7:
            return self._delete_row()
        condition, ids = self._draw_search()
        text = f"DELETE FROM {self._table} WHERE {condition}{self._draw_returning()}"
        return self._step(text, ids, is_unordered=True)

    def _truncate(self):
        table = self._table
        return self._step(f"TRUNCATE {table}", IDS, is_unordered=True, postgres_text=f"DELETE FROM {table}")

    # --- inserts ---

    def _insert(self):
        row, ids = self._draw_row(self._draw_new_id())
        return self._step(f"INSERT INTO {self._table} VALUES {row}{self._draw_returning()}", ids)

    def _insert_rows(self):
        table, first = self._table, self._draw_new_id()
        if self._layout.key and self._random.random() < 0.5:
            source = f"SELECT id, g, k, NULL, n FROM {self._other} WHERE {self._draw_search()[0]}"
        else:
            source = f"VALUES {self._draw_row(first)[0]}, {self._draw_row(next(self._fresh_ids))[0]}"
            return self._step(f"INSERT INTO {table} {source}{self._draw_returning()}", IDS, is_unordered=True)
        conflict = self._choose("", " ON CONFLICT DO NOTHING", self._draw_conflict_clause(self._layout.key))
        return self._step(f"INSERT INTO {table} {source}{conflict}{self._draw_returning()}", IDS, is_unordered=True)

    def _draw_conflict_clause(self, target):
        table = self._table
        action = self._choose(
            "NOTHING",
            "UPDATE SET n = excluded.n",
            f"UPDATE SET n = {table}.n + excluded.n",
            f"UPDATE SET n = excluded.n WHERE {table}.n < excluded.n",
        )
        return f" ON CONFLICT ({target}) DO {action}"

    def _upsert(self):
        layout = self._layout
        if layout.key is None:
            return self._insert()
        row, ids = self._draw_row(self._draw_id())
        conflict = self._choose(
            self._draw_conflict_clause(layout.key),
            self._draw_conflict_clause(layout.unique or layout.key),
            self._draw_conflict_clause(layout.key),
            " ON CONFLICT DO NOTHING",
        )
        return self._step(f"INSERT INTO {self._table} VALUES {row}{conflict}{self._draw_returning()}", ids)

    def _merge(self):
        table, key = self._table, self._draw_id()
        is_one_row = self._random.random() < 0.7
        source = (
            f"(VALUES ({key}, {key % 2}, {self._draw_amount()})) o (id, g, n)" if is_one_row else f"{self._other} o"
        )
        branches = self._choose(
            f"WHEN MATCHED THEN UPDATE SET n = {table}.n + o.n",
            f"WHEN MATCHED AND {table}.n > o.n THEN DELETE WHEN MATCHED THEN UPDATE SET n = o.n + 1",
            f"WHEN MATCHED AND {table}.n % 10 = 0 THEN UPDATE SET n = {table}.n + 1",
        )
        if self._layout.key and self._has_inserting_merges:
            branches += " WHEN NOT MATCHED THEN INSERT VALUES (o.id, o.g, o.id, NULL, o.n)"
        text = f"MERGE INTO {table} USING {source} ON {self._match_key('o')} {branches}"
        return self._step(text, [key] if is_one_row else IDS, is_unordered=not is_one_row)

    def _write_in_with(self):
        table, other, (condition, _) = self._table, self._other, self._draw_row_condition()
        change = self._choose(f"DELETE FROM {table}", f"UPDATE {table} SET {self._draw_assignment()}")
        key = next(self._fresh_ids)
        rest = self._choose(
            f"SELECT (SELECT sum(n) FROM changed), (SELECT sum(n) FROM {other})",
            f"INSERT INTO {other} SELECT {key}, {key % 2}, {key}, NULL, n FROM changed RETURNING *",
            f"UPDATE {other} SET n = {other}.n + changed.n FROM changed WHERE {other}.id = changed.id",
        )
        text = f"WITH changed AS ({change} WHERE {condition} RETURNING id, n) {rest}"
        return Step(self._session, text, locks=frozenset(itertools.product("ts", IDS)), is_unordered=True)

    def _send_batch(self):
        table, layout = self._table, self._layout
        keys, new_keys = [self._draw_id() for _ in range(3)], [self._draw_new_id(), next(self._fresh_ids)]
        rows = [(key, key % 2, key, None, self._random.randint(1, 45)) for key in new_keys]
        insert = f"INSERT INTO {table} VALUES ($1, $2, $3, $4, $5)"
        upsert = f"{insert} ON CONFLICT ({layout.key}) DO UPDATE SET n = {table}.n + excluded.n"
        text, items = self._choose(
            (f"UPDATE {table} SET n = n + $1 WHERE id = $2", list(enumerate(keys, 1))),
            (f"UPDATE {table} SET n = $1 WHERE id = $2 RETURNING *", list(enumerate(keys, 1))),
            (f"DELETE FROM {table} WHERE id = $1", [(key,) for key in keys[:2]]),
            (f"COPY {table} FROM STDIN", rows),
            (insert, rows),
            (upsert, [*rows, rows[0]]) if layout.key else (insert, rows),
        )
        return self._step(text, IDS, items=tuple(items), is_unordered=True)
