"""Writes seeded client programs that mix writes, queries, DDL, settings, roles, resets and transaction blocks.

A program has no REFRESH. It avoids only what needs transactions: a statement that can fail writes at most one row
unless its table has a unique constraint, and a block that has written is committed.
"""

import random
from dataclasses import dataclass, replace

NAMES = ("bolt", "nut", "washer", "pin")
KEYS = range(1, 10)
USUAL_LENGTH = 7
DISCARD_ALL = "DISCARD ALL"
_STATE = (
    "SELECT current_user::text, session_user::text, current_setting('role'), current_schema::text, "
    "current_setting('default_transaction_read_only'), current_setting('statement_timeout') IN ('0', '0s')"
)


@dataclass(frozen=True)
class Step:
    """A statement with the parameters $1, $2 and so on, and one row of their values for each of its executions."""

    kind: str
    text: str
    items: tuple[tuple, ...] = ((),)
    #: The table to which COPY can send the items instead.
    copy_table: str = ""
    #: A clause for the end of the text that only cratepy has.
    own_clause: str = ""
    may_fail: bool = False
    #: True if the step changes the session beyond its block, which a pool in transaction mode does not allow.
    changes_session: bool = False

    @property
    def returns_rows(self):
        return self.text.startswith(("SELECT", "FETCH")) or "RETURNING" in self.text

    @property
    def has_count(self):
        return self.text.startswith(("INSERT", "UPDATE", "DELETE", "MERGE"))


@dataclass(frozen=True)
class Program:
    seed: int
    user: str
    #: The settings of the connection string.
    options: tuple[tuple[str, str], ...]
    steps: tuple[Step, ...]
    #: False if the items after a failed one still run, as those of a bulk request do.
    stops_at_error: bool = True


# A letter stands for each parameter: a key, a name, an amount, or a large amount that can violate the CHECK.
_UPSERT = "INSERT INTO stock VALUES ($1, $2, $3) ON CONFLICT (id) DO "
WRITES = {
    "insert or skip": (_UPSERT + "NOTHING", "kna"),
    "upsert": (_UPSERT + "UPDATE SET name = excluded.name, amount = excluded.amount", "kna"),
    "upsert with a parameter": (_UPSERT + "UPDATE SET amount = stock.amount + $4", "knaa"),
    "upsert with a condition": (_UPSERT + "UPDATE SET name = $4 WHERE stock.amount < $5", "knana"),
    "upsert with a subquery": (_UPSERT + "UPDATE SET amount = (SELECT count(*) FROM stock WHERE name = $4)", "knan"),
    "upsert that returns": (_UPSERT + "UPDATE SET amount = stock.amount + 1 RETURNING id, amount", "kna"),
    "insert of two rows": ("INSERT INTO tags VALUES ($1, $2), ($3, $4)", "nana"),
    "insert unless present": (
        "INSERT INTO tags SELECT $1::text, $2::int WHERE NOT EXISTS (SELECT 1 FROM tags WHERE name = $1)",
        "na",
    ),
    "insert of a count": ("INSERT INTO tags SELECT $1::text, count(*) FROM tags", "n"),
    "values with a subquery": (
        "INSERT INTO tags VALUES ('a', (SELECT max(id) FROM stock)), ('b', $1), ('c', (SELECT count(*) FROM tags)), "
        "('d', $2) RETURNING name, n",
        "aa",
    ),
    "duplicates with a subquery": (
        "INSERT INTO stock VALUES ($1, 'first', (SELECT count(*) FROM tags)), ($1, 'second', 0) ON CONFLICT DO NOTHING",
        "k",
    ),
    "update by key": ("UPDATE stock SET name = $1 WHERE id = $2", "nk"),
    "increment by key": ("UPDATE stock SET amount = amount + $1 WHERE id = $2", "ak"),
    "update by key with a subquery": (
        "UPDATE stock SET amount = (SELECT max(amount) FROM stock) + 1 WHERE id = $1",
        "k",
    ),
    "update by name": ("UPDATE stock SET amount = $1 WHERE name = $2", "an"),
    "rename": ("UPDATE stock SET name = $1 WHERE name = $2", "nn"),
    "update of tags": ("UPDATE tags SET n = n + 1 WHERE n = $1", "a"),
    "delete by key": ("DELETE FROM stock WHERE id = $1", "k"),
    "delete by name": ("DELETE FROM tags WHERE name = $1", "n"),
    "delete of the least": ("DELETE FROM stock WHERE id = (SELECT min(id) FROM stock WHERE amount >= $1)", "a"),
    "merge": (
        "MERGE INTO tags USING (SELECT $1::text AS name, $2::int AS n) AS new ON tags.name = new.name "
        "WHEN MATCHED THEN UPDATE SET n = tags.n + new.n WHEN NOT MATCHED THEN INSERT VALUES (new.name, new.n)",
        "na",
    ),
}
FAILING_WRITES = {
    "insert of a duplicate": ("INSERT INTO stock VALUES ($1, $2, $3)", "kna"),
    "upsert beyond the check": (_UPSERT + "UPDATE SET amount = stock.amount + $4", "knaL"),
    "update beyond the check": ("UPDATE stock SET amount = $1 WHERE id = $2", "Lk"),
    "two rows beyond the check": ("INSERT INTO tags VALUES ($1, $2), ($3, $4)", "nanL"),
}
_MEMBER = "INSERT INTO members (id, name, desk) VALUES ($1, $2, $3)"
_LINK = "INSERT INTO links VALUES ($1, $2, $3)"
UNIQUE_WRITES = {
    "new member": (_MEMBER, "knk"),
    "new member that returns": (_MEMBER + " RETURNING id, desk", "knk"),
    "two members": (_MEMBER + ", ($4, upper($5), NULL)", "knkkn"),
    "member unless any key exists": (_MEMBER + " ON CONFLICT DO NOTHING", "knk"),
    "member unless the id exists": (_MEMBER + " ON CONFLICT (id) DO NOTHING", "knk"),
    "member unless the desk is taken": (_MEMBER + " ON CONFLICT (desk) DO NOTHING RETURNING id", "knk"),
    "upsert that takes a desk": (_MEMBER + " ON CONFLICT (id) DO UPDATE SET desk = excluded.desk", "knk"),
    "upsert that keeps its desk": (_MEMBER + " ON CONFLICT (desk) DO UPDATE SET desk = excluded.desk", "knk"),
    "upsert by a partial index": (
        _MEMBER + " ON CONFLICT (lower(name)) WHERE visits < 3 DO UPDATE SET visits = members.visits + 2 RETURNING id",
        "knk",
    ),
    "change of a desk": ("UPDATE members SET desk = $1 WHERE id = $2", "kk"),
    "change of several members": ("UPDATE members SET name = upper($1) WHERE id > $2", "nk"),
    "leaving and entering an index": ("UPDATE members SET visits = $1 WHERE id = $2", "ak"),
    "freeing a desk": ("DELETE FROM members WHERE desk = $1", "k"),
    "merge of a member": (
        "MERGE INTO members USING (SELECT $1::int AS id, $2::int AS desk) AS new ON members.id = new.id WHEN MATCHED "
        "THEN UPDATE SET desk = new.desk WHEN NOT MATCHED THEN INSERT (id, desk) VALUES (new.id, new.desk)",
        "kk",
    ),
    "new link": (_LINK, "ana"),
    "two links": (_LINK + ", ($4, $2, 0)", "anaa"),
    "link that is replaced": (_LINK + " ON CONFLICT (name, item) DO UPDATE SET n = excluded.n", "ana"),
    "link that counts": (_LINK + " ON CONFLICT ON CONSTRAINT one_link DO UPDATE SET n = links.n + $4", "anaa"),
    "renaming links": ("UPDATE links SET name = $1 WHERE n >= $2", "na"),
}
QUERIES = {
    "read by key": ("SELECT name, amount FROM stock WHERE id = $1", "k"),
    "scan": ("SELECT id, amount FROM stock WHERE name <> $1 ORDER BY id", "n"),
    "count": ("SELECT count(*) FROM tags", ""),
    "join": ("SELECT id, count(*) FROM stock JOIN tags USING (name) GROUP BY id ORDER BY id", ""),
}
SETTINGS = (
    ("search_path", "archive,shop"),
    ("search_path", "shop"),
    ("statement_timeout", "0"),
    ("statement_timeout", "90000"),
    ("default_transaction_read_only", "on"),
    ("default_transaction_read_only", "off"),
)


def write_program(seed, length=USUAL_LENGTH):
    """Return the program of a seed. After its load, it has ``length`` parts, such as a batch or a whole block."""
    return _Writer(seed).write(length)


class _Writer:
    def __init__(self, seed):
        self.seed = seed
        self.random = random.Random(seed)
        self.user = self.random.choice(("app", "app", "app", "crate", "crate", "report"))

    def write(self, length):
        pick = self.random
        options = (pick.choice((*SETTINGS, ("role", "writer"))),) if pick.random() < 0.3 else ()
        steps = self.load()
        parts = (self.change, self.failure, self.query, self.setting, self.role, self.reset, self.block, self.ddl)
        for part in pick.choices((*parts, self.unique), (9, 2, 3, 2, 2, 3, 3, 0.25, 4), k=length):
            steps += part()
        return Program(self.seed, self.user, options, tuple(steps))

    def draw(self, statements, *, items_max=4):
        pick = self.random
        kind = pick.choice(sorted(statements))
        text, letters = statements[kind]
        values = {"k": KEYS, "n": NAMES, "a": range(4), "L": (1, 2, 2_000_000)}
        count = pick.randint(1, items_max) if letters else 1
        items = tuple(tuple(pick.choice(values[letter]) for letter in letters) for _ in range(count))
        return Step(kind, text, items, may_fail=True)  # The session may be read-only, or have the role reader.

    def load(self):
        pick = self.random
        stock = tuple((key, pick.choice(NAMES), pick.randrange(4)) for key in pick.sample(KEYS, 4))
        tags = tuple((pick.choice(NAMES), pick.randrange(4)) for _ in range(2))
        return [
            Step("load", "INSERT INTO stock VALUES ($1, $2, $3)", stock, copy_table="stock", may_fail=True),
            Step("load", "INSERT INTO tags VALUES ($1, $2)", tags, copy_table="tags", may_fail=True),
        ]

    def change(self):
        return [self.draw(WRITES)]

    def failure(self):
        return [self.draw(FAILING_WRITES, items_max=6)]

    def unique(self):
        """Return some rows for the tables with unique constraints, and writes that may conflict with them."""
        members = self.draw({"load of members": (_MEMBER + " ON CONFLICT DO NOTHING", "knk")})
        links = replace(self.draw({"load of links": (_LINK, "ana")}, items_max=6), copy_table="links")
        return [members, links, *(self.draw(UNIQUE_WRITES, items_max=6) for _ in range(3))]

    def query(self):
        return [replace(self.draw(QUERIES, items_max=1), may_fail=False)]

    def assign(self, kind, name, value, *, is_local=False, may_fail=False):
        """Return a change of a setting in one of its spellings, and a look at the session."""
        scope = "LOCAL " if is_local else self.random.choice(("", "SESSION "))
        spellings = [f"SET {scope}{name} TO {value}", f"SELECT set_config('{name}', '{value}', {is_local}) IS NULL"]
        if name in ("role", "session_authorization"):
            keyword = name.replace("_", " ").upper()
            spellings += [f"SET {scope}{keyword} {value}", f"SET {scope}{keyword} '{value}'"]
        step = Step(kind, self.random.choice(spellings), may_fail=may_fail, changes_session=not is_local)
        return [step, Step(f"state after {kind}", _STATE)]

    def setting(self):
        return self.assign("a setting", *self.random.choice(SETTINGS))

    def role(self):
        if self.user == "crate" and self.random.random() < 0.3:
            return self.assign("a session user", "session_authorization", "app")
        role = self.random.choice(("reader", "writer", "writer", "none", "stranger", "nobody"))
        return self.assign("a role", "role", role, may_fail=True)

    def reset(self):
        name = self.random.choice(SETTINGS)[0]
        texts = (DISCARD_ALL, DISCARD_ALL, "RESET ALL", "RESET ROLE", f"RESET {name}", f"SET {name} TO DEFAULT")
        return [Step("reset", self.random.choice(texts), changes_session=True), Step("state after a reset", _STATE)]

    def block(self):
        pick = self.random
        steps = [Step("block", "BEGIN READ WRITE")]
        if self.user == "crate" and pick.random() < 0.3:
            steps += self.assign("a local session user", "session_authorization", "app", is_local=True)
        steps += self.assign("a local role", "role", pick.choice(("writer", "none")), is_local=True)
        if pick.random() < 0.3:
            steps += self.assign("a local setting", *pick.choice(SETTINGS[:4]), is_local=True)
        if pick.random() < 0.3:
            steps += [Step("block", "SAVEPOINT before"), *self.assign("a role", "role", "reader")]
            steps += [Step("block", "ROLLBACK TO before"), Step("state after a savepoint", _STATE)]
        if pick.random() < 0.25:
            steps += self.assign("a role", "role", "reader")
            steps.append(Step("block", "ROLLBACK"))
        else:
            steps += [replace(self.draw(WRITES), may_fail=False), *self.query()]
            if pick.random() < 0.2:
                steps.append(Step("cursor", "DECLARE parts CURSOR FOR SELECT id, amount FROM stock ORDER BY id"))
                steps += [Step("cursor", "SET LOCAL ROLE reader"), Step("cursor", "FETCH 3 FROM parts")]
            steps.append(Step("block", "COMMIT"))
        return [*steps, Step("state after a block", _STATE)]

    def ddl(self):
        """Return a migration, in which a batch also has to find the partitions that its earlier items have created."""
        clause = " CLUSTERED INTO 1 SHARDS" + self.random.choice(("", " PARTITIONED BY (day)"))
        changes = (
            "ALTER TABLE shop.extra ALTER COLUMN n TYPE bigint USING n * 2",
            "ALTER TABLE shop.extra ADD COLUMN note text DEFAULT 'none'",
            "ALTER TABLE shop.extra ADD CONSTRAINT positive CHECK (n >= 0)",
            "TRUNCATE shop.extra",
            *(() if "PARTITIONED" in clause else ("ALTER TABLE shop.extra ADD UNIQUE (n)",)),
        )
        return [
            Step("ddl", "BEGIN READ WRITE"),
            Step("ddl", "SET LOCAL ROLE NONE"),
            Step("ddl", "CREATE TABLE shop.extra (day int, n int)", own_clause=clause),
            Step("ddl", "INSERT INTO shop.extra (day, n) SELECT $1::int, count(*) FROM shop.extra", ((1,), (2,), (1,))),
            Step("ddl", self.random.choice(changes)),
            Step("ddl", "SELECT day, n::bigint FROM shop.extra ORDER BY n"),
            Step("ddl", "DROP TABLE shop.extra"),
            Step("ddl", "COMMIT"),
        ]
