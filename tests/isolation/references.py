"""Generates a graph of foreign keys, and blocks that change the parents, the children and their keys.

Each table has the key ``id`` (or ``id, g``), often a unique ``u``, and the referring columns ``a`` and ``b``, which
``ag`` and ``bg`` complete for a key of two columns. A table can refer to itself, and the graph can have cycles.
"""

from dataclasses import dataclass

from tests.isolation.blocks import LOCK_MODES, bind, interleave
from tests.isolation.schedules import PLAIN_WRITER, Schedule, Step

#: The ids of the rows at the start, and those that statements use. ``g`` is always 1 at first.
_FIRST_IDS = (1, 2, 3)
_IDS = (1, 1, 1, 1, 1, 1, 2, 2, 3, 4)
_ACTIONS = ("NO ACTION", "NO ACTION", "RESTRICT", "CASCADE", "CASCADE", "SET NULL", "SET DEFAULT")
_TIMINGS = ("", "", "", "", " DEFERRABLE", " DEFERRABLE INITIALLY DEFERRED")
_COLUMNS = (
    "id int NOT NULL, g int NOT NULL, u int, n int, "
    "a int DEFAULT 3, ag int DEFAULT 1, b int DEFAULT 4, bg int DEFAULT 1"
)
#: The constraints, the clauses for cratepy, and the keys to which others can refer.
_LAYOUTS = (
    ("PRIMARY KEY (id)", "CLUSTERED INTO 3 SHARDS", ("id",)),
    ("PRIMARY KEY (id), UNIQUE (u)", "", ("id", "u", "u")),
    ("PRIMARY KEY (id, g)", "CLUSTERED INTO 2 SHARDS", ("id, g",)),
    ("PRIMARY KEY (g, id)", "PARTITIONED BY (g) CLUSTERED INTO 1 SHARDS", ("id, g",)),
    ("UNIQUE (id), UNIQUE (u, g)", "", ("id", "u, g")),
)
#: A check or a cascade can reach any row.
_EVERYTHING = frozenset({"rows"})


@dataclass(frozen=True)
class _Key:
    child: str
    column: str
    parent: str
    target: str
    rules: str

    @property
    def name(self):
        return f"{self.child}_{self.column}"

    def declare(self):
        columns = f"{self.column}, {self.column}g" if "," in self.target else self.column
        reference = f"FOREIGN KEY ({columns}) REFERENCES {self.parent} ({self.target}) {self.rules}"
        return f"ALTER TABLE {self.child} ADD CONSTRAINT {self.name} {reference}", ""


def generate(random):
    layouts = {table: random.choice(_LAYOUTS) for table in "pqr"[: random.randint(1, 3)]}
    places = [(table, column) for table in layouts for column in "ab"]
    keys = []
    for child, column in random.sample(places, random.randint(1, min(len(places), 4))):
        parent = random.choice(list(layouts))
        rules = f"ON DELETE {random.choice(_ACTIONS)} ON UPDATE {random.choice(_ACTIONS)}{random.choice(_TIMINGS)}"
        keys.append(_Key(child, column, parent, random.choice(layouts[parent][2]), rules))
    tables = [(f"CREATE TABLE {table} ({_COLUMNS}, {layout[0]})", layout[1]) for table, layout in layouts.items()]
    tables += [(f"CREATE INDEX ON {key.child} ({key.column})", "") for key in keys if random.random() < 0.5]
    rows = {table: [_draw_first_row(random, key) for key in _FIRST_IDS] for table in layouts}

    def write_setup(direction):
        inserts = [(f"INSERT INTO {table} VALUES {', '.join(rows[table][::direction])}", "") for table in layouts]
        return (*tables, *inserts, *(key.declare() for key in keys[::direction]))

    sessions = [*"abc"[: random.randint(2, 3)], *[PLAIN_WRITER] * (random.random() < 0.3)]
    is_deferrable = any("DEFERRABLE" in key.rules for key in keys)
    draw = _Statements(random, list(layouts), keys).draw
    steps = interleave(random, sessions, draw, commit_locks=_EVERYTHING if is_deferrable else frozenset())
    audit = tuple(f"SELECT * FROM {table}" for table in layouts)
    return Schedule(write_setup(1), steps, audit, reversed_setup=write_setup(-1))


def _draw_first_row(random, key):
    a, b = (random.choice(("NULL", "NULL", *_FIRST_IDS)) for _ in range(2))
    return f"({key}, 1, {key}, {10 * key}, {a}, 1, {b}, 1)"


class _Statements:
    def __init__(self, random, tables, keys):
        self._random = random
        self._tables = tables
        self._keys = keys

    def draw(self, session):
        key = self._choose(self._keys[0], self._random.choice(self._keys))
        writes = (self._insert_child, self._change_child, self._delete_parent, self._change_parent)
        if session == PLAIN_WRITER:  # Only a transaction can change a primary key.
            kind = self._random.choice(writes if key.target == "u" else writes[:-1])
        else:
            kind = self._random.choice(
                (*writes, *writes, self._insert_parent, self._touch_row, self._other, self._read)
            )
        text = kind(key)
        locks = frozenset() if kind == self._read else _EVERYTHING
        return bind(self._random, Step(session, text, locks=locks, is_unordered=bool(locks)))

    def _choose(self, *options):
        return self._random.choice(options)

    def _draw_id(self):
        return f"#{self._random.choice(_IDS)}"

    def _draw_row(self, key=None):
        """Return the values of a row, which refers to a parent only through the given key."""
        row_id = self._random.randint(4, 9) if key else self._random.choice(_IDS)
        a, b = (self._draw_id() if key and key.column == column else "NULL" for column in "ab")
        return f"(#{row_id}, 1, #{row_id}, 0, {a}, {self._choose(1, 1, 1, 1, 'NULL')}, {b}, 1)"

    def _insert_child(self, key):
        return f"INSERT INTO {key.child} VALUES {self._draw_row(key)}{self._choose('', ' ON CONFLICT DO NOTHING')}"

    def _insert_parent(self, key):
        return f"INSERT INTO {key.parent} VALUES {self._draw_row()} ON CONFLICT DO NOTHING"

    def _change_child(self, key):
        value = self._choose(self._draw_id(), self._draw_id(), "NULL", "DEFAULT", key.column)
        return f"UPDATE {key.child} SET {key.column} = {value} WHERE id = {self._draw_id()} AND g = 1"

    def _delete_parent(self, key):
        table = self._choose(key.parent, key.parent, key.child)
        return f"DELETE FROM {table} WHERE id = {self._draw_id()} AND g = 1{self._choose('', ' RETURNING *')}"

    def _change_parent(self, key):
        column = self._random.choice(key.target.split(", "))
        value = self._choose(2, "g") if column == "g" else self._choose(self._draw_id(), "#5", column)
        return f"UPDATE {key.parent} SET {column} = {value} WHERE id = {self._draw_id()} AND g = 1"

    def _touch_row(self, key):
        table, row = self._choose(key.parent, key.child), f"id = {self._draw_id()} AND g = 1"
        return self._choose(
            f"UPDATE {table} SET n = n + 1 WHERE {row}",
            f"UPDATE {table} SET n = n + 1, id = id, u = u WHERE {row}",
            f"SELECT * FROM {table} WHERE {row} FOR {self._choose(*LOCK_MODES)}{self._choose('', ' NOWAIT')}",
        )

    def _other(self, key):
        parent, child, column = key.parent, key.child, key.column
        timing = self._choose("DEFERRED", "IMMEDIATE")
        return self._choose(
            f"SET CONSTRAINTS ALL {timing}",
            f"SET CONSTRAINTS {key.name if 'DEFERRABLE' in key.rules else 'ALL'} {timing}",
            f"DELETE FROM {parent} WHERE n > {self._choose(5, 15, 25)}",
            f"DELETE FROM {child} WHERE {column} = {self._draw_id()}",
            f"UPDATE {parent} SET {key.target.split(', ')[0]} = id + {self._random.randrange(10, 10_000, 10)}",
            f"UPDATE {child} SET {column} = {self._draw_id()} WHERE n > 15",
            f"INSERT INTO {child} VALUES {self._draw_row(key)}, {self._draw_row()}",
            f"MERGE INTO {parent} USING (VALUES ({self._draw_id()})) v (k) ON id = k WHEN MATCHED THEN DELETE",
        )

    def _read(self, _key):
        return f"SELECT * FROM {self._random.choice(self._tables)}"
