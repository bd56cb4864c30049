"""Generates migrations that fail at a random step, lose their connection or are rolled back, and then run again.

One session migrates, and another reads the catalogs and the rows between its blocks. It does not look during a block,
because cratepy shows DDL early. No DDL is drawn that destroys something from before its block or savepoint, since
such DDL stays. Primary keys and checks get names, because cratepy would choose other ones than PostgreSQL.
"""

import copy
import itertools
from dataclasses import dataclass, field

from tests.isolation.schedules import DISCONNECT, Schedule, Step

_SETUP = (
    ("CREATE TABLE t1 (id int CONSTRAINT p1 PRIMARY KEY, c1 int, c2 int DEFAULT 2)", "CLUSTERED INTO 1 SHARDS"),
    ("INSERT INTO t1 VALUES (1, 1, 1), (2, 2, 2)", ""),
    (
        "CREATE TABLE t2 (id int CONSTRAINT p2 PRIMARY KEY, c3 int CONSTRAINT k1 CHECK (c3 >= 0))",
        "CLUSTERED INTO 2 SHARDS",
    ),
    ("INSERT INTO t2 VALUES (1, 1), (2, NULL)", ""),
)
_IN_SCHEMA = "JOIN pg_namespace n ON n.oid = {} AND nspname = 'isolation'"
_CATALOGS = (
    "SELECT table_name::text, column_name::text, data_type::text, is_nullable::text, column_default IS NULL "
    "FROM information_schema.columns WHERE table_schema = 'isolation'",
    f"SELECT relname::text, relkind::text FROM pg_class {_IN_SCHEMA.format('relnamespace')}",
    f"SELECT conname::text, contype::text, convalidated FROM pg_constraint {_IN_SCHEMA.format('connamespace')}",
    f"SELECT typname::text FROM pg_type {_IN_SCHEMA.format('typnamespace')} WHERE typtype = 'e'",
)
_FAILURES = ("SELECT 1 / 0", "ALTER TABLE missing ADD COLUMN x int", "CREATE TABLE broken (x int,)")


@dataclass
class _Table:
    #: The columns apart from ``id``, which are all integers.
    columns: list
    #: True if the block has created it, and the columns that the block has added. It may destroy those.
    is_new: bool = False
    new_columns: list = field(default_factory=list)
    #: True if the block has written rows of its own, which an index on an older table would have to commit.
    is_written: bool = False


@dataclass
class _Catalog:
    """What probably exists. A statement that fails unexpectedly makes it wrong, which only causes further errors."""

    tables: dict
    #: The table of each constraint, and the kind of each other object.
    constraints: dict
    objects: dict


def generate(random):
    writer = _Writer(random)
    for _ in range(2):
        writer.write_migration()
    return Schedule(_SETUP, tuple(writer.steps), ())


class _Writer:
    def __init__(self, random):
        self._random = random
        self._numbers = itertools.count(4)
        self._catalog = _Catalog({"t1": _Table(["c1", "c2"]), "t2": _Table(["c3"])}, {"k1": "t2"}, {})
        #: The tables and the columns from before the open savepoint.
        self._saved_tables, self._saved_columns = [], set()
        self.steps = []

    def write_migration(self):
        """Add a block that ends early, and usually the same block again with a COMMIT."""
        random, before = self._random, copy.deepcopy(self._catalog)
        statements = self._draw_block()
        done = statements[: random.randint(1, len(statements))]
        failure = random.choice(_FAILURES)
        end = random.choice(([failure, "ROLLBACK"], [failure, "COMMIT"], ["ROLLBACK"], [DISCONNECT]))
        self._send("a", "BEGIN", *done, *end)
        self._inspect(before)
        if random.random() < 0.2:
            self._catalog = before
            return
        self._send("a", "BEGIN", *statements, "COMMIT")
        self._inspect(self._catalog)
        self._catalog.tables = {name: _Table(table.columns) for name, table in self._catalog.tables.items()}

    def _send(self, session, *texts):
        self.steps += [Step(session, text) for text in texts]

    def _inspect(self, catalog):
        """Read everything, and try a row that shows which constraints and defaults are in force."""
        self._send("z", "BEGIN", *_CATALOGS, "COMMIT")  # BEGIN waits for the undo after a lost connection.
        for name, table in catalog.tables.items():
            self._send("z", self._write_insert(name, table), f"SELECT * FROM {name}")

    def _draw_block(self):
        statements = []
        for _ in range(self._random.randint(3, 7)):
            if self._random.random() < 0.8:
                statements += self._draw_change()
                continue
            saved = copy.deepcopy(self._catalog)
            self._saved_tables = list(self._catalog.tables.values())
            self._saved_columns = {column for table in self._saved_tables for column in table.columns}
            statements += ["SAVEPOINT p", *self._draw_change(), *self._draw_change()]
            self._saved_tables, self._saved_columns = [], set()
            end = self._random.choice((["RELEASE p"], ["ROLLBACK TO p"], [_FAILURES[0], "ROLLBACK TO p"]))
            statements += end
            if "ROLLBACK TO p" in end:
                self._catalog = saved
        return statements

    def _draw_change(self):
        kinds = (self._create_table, self._add_column, self._constrain, self._write, self._rename, self._alter_column)
        kinds += (self._add_column, self._constrain, self._write, self._create_object, self._drop)
        while True:
            name, table = self._random.choice(list(self._catalog.tables.items()))
            if statements := self._random.choice(kinds)(name, table):
                return statements

    def _make_name(self, prefix):
        return f"{prefix}{next(self._numbers)}"

    def _write_insert(self, name, table):
        row = {"id": next(self._numbers)}
        for column in table.columns:
            row[column] = self._random.choice((row["id"], row["id"], row["id"], 1, "DEFAULT"))
        return f"INSERT INTO {name} ({', '.join(row)}) VALUES ({', '.join(map(str, row.values()))})"

    def _create_table(self, other, _table):
        name, column = self._make_name("t"), self._make_name("c")
        self._catalog.tables[name] = _Table([column], is_new=True)
        rule = self._random.choice(("", "UNIQUE", f"REFERENCES {other} ON DELETE CASCADE", "DEFAULT 1"))
        statements = [f"CREATE TABLE {name} (id int CONSTRAINT {name}_id PRIMARY KEY, {column} int {rule})"]
        return statements + [f"INSERT INTO {name} SELECT id, id FROM {other}"] * self._random.randint(0, 1)

    def _add_column(self, name, table):
        column = self._make_name("c")
        table.columns.append(column)
        table.new_columns.append(column)
        rule = self._random.choice(
            ("", "", "DEFAULT 1", "NOT NULL DEFAULT 2", f"CONSTRAINT k{column} CHECK ({column} > 0)")
        )
        statements = [f"ALTER TABLE {name} ADD COLUMN {column} int {rule}"]
        if self._random.random() < 0.5:
            statements += [f"UPDATE {name} SET {column} = id", f"ALTER TABLE {name} ALTER {column} SET NOT NULL"]
            table.is_written = True
        return statements

    def _constrain(self, name, table):
        column, constraint = self._random.choice(table.columns), self._make_name("k")
        parent = self._random.choice(list(self._catalog.tables))
        reference = f"FOREIGN KEY ({column}) REFERENCES {parent}"
        rules = [f"CHECK ({column} > 0)", f"CHECK ({column} <> 1) NOT VALID", reference, f"{reference} NOT VALID"]
        if table.is_new or (name == "t1" and not table.is_written):  # Others would have to be copied to one shard.
            rules.append(f"UNIQUE ({column})")
        self._catalog.constraints[constraint] = name
        return [f"ALTER TABLE {name} ADD CONSTRAINT {constraint} {self._random.choice(rules)}"]

    def _write(self, name, table):
        table.is_written = True
        column = self._random.choice(table.columns)
        changes = (f"UPDATE {name} SET {column} = id", f"DELETE FROM {name} WHERE id > 2", f"SELECT * FROM {name}")
        return [self._random.choice((self._write_insert(name, table), *changes))]

    def _rename(self, name, table):
        catalog = self._catalog
        if self._random.random() < 0.5:
            old, new = table.columns.pop(0), self._make_name("c")
            table.columns.append(new)
            return [f"ALTER TABLE {name} RENAME COLUMN {old} TO {new}"]
        new = self._make_name("t")
        catalog.tables[new] = catalog.tables.pop(name)
        catalog.constraints = {key: new if owner == name else owner for key, owner in catalog.constraints.items()}
        return [f"ALTER TABLE {name} RENAME TO {new}"]

    def _alter_column(self, name, table):
        change = self._random.choice(
            ("SET DEFAULT 1", "SET DEFAULT 7", "DROP DEFAULT", "DROP NOT NULL", "SET NOT NULL")
        )
        return [f"ALTER TABLE {name} ALTER COLUMN {self._random.choice(table.columns)} {change}"]

    def _create_object(self, name, table):
        definitions = {
            "INDEX": f"ON {name} ({self._random.choice(table.columns)})",
            "VIEW": "AS SELECT 1 AS one",
            "SEQUENCE": "START 5",
            "TYPE": "AS ENUM ('x', 'y')",
        }
        kind, created = self._random.choice(list(definitions)), self._make_name("o")
        self._catalog.objects[created] = kind
        return [f"CREATE {kind} {created} {definitions[kind]}"]

    def _drop(self, name, table):
        catalog, kind = self._catalog, self._random.randrange(4)
        if kind == 0 and catalog.objects:
            dropped = self._random.choice(list(catalog.objects))
            return [f"DROP {catalog.objects.pop(dropped)} IF EXISTS {dropped}"]
        if kind == 1 and catalog.constraints:
            dropped = self._random.choice(list(catalog.constraints))
            return [f"ALTER TABLE IF EXISTS {catalog.constraints.pop(dropped)} DROP CONSTRAINT IF EXISTS {dropped}"]
        if kind == 2 and table.is_new and not any(table is saved for saved in self._saved_tables):
            del catalog.tables[name]
            return [f"DROP TABLE {name} CASCADE"]
        if kind == 3 and table.columns[-1] in set(table.new_columns) - self._saved_columns and len(table.columns) > 1:
            return [f"ALTER TABLE {name} DROP COLUMN {table.columns.pop()}"]
        return []
