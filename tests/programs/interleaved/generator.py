"""Writes seeded programs whose statements go to several sessions in turn, without any REFRESH between them.

A program has writes of every shape, and queries by key. It has no query that scans, because that may be stale.

If a table is not refreshed automatically, a write's scan sees the loaded rows as they were, and has to decide again on
each that has changed. It may miss a row that has come to meet its condition since. The programs for such tables have no
such rows: a scan asks for ``stage = 0`` or a minimum of ``n``, no write sets that stage or raises ``n``, and new rows
meet neither condition. PostgreSQL's results are then the only right ones, whether or not a MERGE refreshes the table.
"""

import itertools
import random
from dataclasses import dataclass

from tests.programs.interleaved.spelling import Speller

SESSIONS = 6
USUAL_LENGTH = 25
_IDS = range(1, 7)
_SHOPS = (1, 2)
_COLUMNS = "t.shop, t.id, t.stage, t.n"


@dataclass(frozen=True)
class Table:
    """A table with the integer columns shop, id, stage and n."""

    layout: str
    is_refreshed: bool

    @property
    def name(self):
        return f"{self.layout}_{'automatic' if self.is_refreshed else 'manual'}"

    @property
    def key(self):
        return ("id",) if self.layout == "simple" else ("shop", "id")


TABLES = [Table(*choice) for choice in itertools.product(("simple", "composite", "partitioned"), (True, False))]


@dataclass(frozen=True)
class Step:
    """A statement with the parameters $1, $2 and so on, and one row of their values for each of its executions."""

    kind: str
    session: int
    text: str
    items: tuple[tuple[int, ...], ...] = ((),)
    #: True if the values are written into the text.
    is_inlined: bool = False

    @property
    def returns_rows(self):
        return self.text.startswith("SELECT") or "RETURNING" in self.text


@dataclass(frozen=True)
class Program:
    seed: int
    table: Table
    rows: tuple[tuple[int, ...], ...]
    steps: tuple[Step, ...]


def write_program(seed, length=USUAL_LENGTH, *, is_plain=False):
    """Return the program of a seed. Its plain form has values where the other has subqueries and joins."""
    return _Writer(seed, is_plain=is_plain).write(length)


class _Writer:
    def __init__(self, seed, *, is_plain):
        self.seed = seed
        self.random = random.Random(seed)
        self.speller = Speller(None if is_plain else random.Random(f"spelling {seed}"))
        self.table = TABLES[seed % len(TABLES)]
        self.name = self.table.name
        #: The possible values of each parameter of the statement that is being written.
        self.domains = []

    def write(self, length):
        pick = self.random
        if self.table.layout == "simple":
            keys = [(pick.choice(_SHOPS), key) for key in _IDS]
        else:
            keys = [*itertools.product(pick.choice((_SHOPS, _SHOPS, _SHOPS[:1])), _IDS)]
        rows = tuple((*key, 0, pick.randint(4, 12)) for key in pick.sample(keys, len(keys) - 1))
        weights = {
            self.update: 8,
            self.delete: 2,
            self.upsert: 4,
            self.merge: 2,
            self.change_in_with: 1.5,
            self.insert_from_query: 1.5,
            self.read: 7,
            self.export: 0.7,
            self.create_table: 0.3,
            self.use_other_rows: 3 * self.table.is_refreshed,
        }
        shapes = pick.choices([*weights], [*weights.values()], k=length)
        return Program(self.seed, self.table, rows, tuple(step for shape in shapes for step in self.draw_steps(shape)))

    def draw_steps(self, shape):
        pick = self.random
        self.domains = []
        kind, text = shape.__name__.replace("_", " "), shape()
        may_be_batch = text.startswith(("INSERT", "UPDATE", "DELETE", "MERGE"))
        count = pick.choice((1, 1, 1, 3)) if may_be_batch else 1
        items = tuple(tuple(map(pick.choice, self.domains)) for _ in range(count))
        is_inlined = shape in (self.export, self.create_table) or (count == 1 and pick.random() < 0.5)
        # Session 0 reads its own writes, and its refreshes would leave few changed rows to decide on again.
        session = pick.randrange(0 if self.table.is_refreshed else 1, SESSIONS)
        yield Step(kind, session, text, items, is_inlined)
        if shape == self.create_table:
            yield Step(kind, pick.randrange(SESSIONS), "DELETE FROM created RETURNING *")
            yield Step(kind, pick.randrange(SESSIONS), "DROP TABLE created")

    # --- parts of statements -----------------------------------------------------------------------------------------

    def add_parameter(self, domain):
        self.domains.append(domain)
        return f"${len(self.domains)}"

    def draw_ids(self):
        return [*map(self.add_parameter, self.random.choice(([_IDS], [_IDS[:2]], [_IDS[:2], _IDS[2:]])))]

    def draw_keys(self, *, may_join=True):
        shop = self.add_parameter(_SHOPS) if "shop" in self.table.key else None
        return self.speller.spell_keys(self.draw_ids(), shop, may_join=may_join)

    def draw_guard(self, *, is_fresh=True, may_join=False):
        """Return a condition on the values that writes change. ``is_fresh`` says that the row is read by key."""
        guards = [("t.stage", "=", [0]), ("t.n", ">=", range(3, 11))]
        if is_fresh or self.table.is_refreshed:
            guards += [("t.stage", "=", (1, 2)), ("t.n", "<", range(3, 11))]
        column, operator, domain = self.random.choice(guards)
        return self.speller.spell_condition(column, operator, self.add_parameter(domain), may_join=may_join)

    def draw_where(self, *, may_scan=True, is_narrow=False):
        pick = self.random
        if not may_scan or pick.random() < 0.5:
            return self.draw_keys() + (f" AND {self.draw_guard()}" if pick.random() < 0.4 else "")
        condition = self.draw_guard(is_fresh=False, may_join=True)
        if is_narrow or pick.random() < 0.5:
            column, domain = pick.choice((("t.shop", _SHOPS), ("mod(t.id, 3)", range(3))))
            condition += f" AND {self.speller.spell_condition(column, '=', self.add_parameter(domain))}"
        return condition

    def draw_assignments(self, *, may_join=False):
        operator = self.random.choice("+-" if self.table.is_refreshed else "-")
        text = f"n = {self.speller.spell_operation('t.n', operator, self.add_parameter((1, 2, 3)), may_join=may_join)}"
        return text + (f", stage = {self.draw_stage()}" if self.random.random() < 0.4 else "")

    def draw_stage(self):
        return self.speller.spell_value(self.add_parameter((0, 1, 2) if self.table.is_refreshed else (1, 2)))

    def draw_new_values(self):
        amount = self.add_parameter(range(12 if self.table.is_refreshed else 3))
        return f"{self.draw_stage()}, {self.speller.spell_value(amount)}"

    def draw_returning(self, share):
        return f" RETURNING {_COLUMNS}" if self.random.random() < share else ""

    def draw_source(self, *, may_scan=False, join=""):
        where = self.draw_where(may_scan=may_scan and self.table.is_refreshed)
        return f"FROM {self.name} t{join}{self.speller.take_joins(',')} WHERE {where}"

    # --- shapes of statements ----------------------------------------------------------------------------------------

    def update(self, returning_share=0.5):
        assignments, where = self.draw_assignments(may_join=True), self.draw_where()
        joins = self.speller.take_joins(" FROM")
        return f"UPDATE {self.name} t SET {assignments}{joins} WHERE {where}{self.draw_returning(returning_share)}"

    def delete(self, returning_share=0.5):
        where = self.draw_where(is_narrow=True)
        joins = self.speller.take_joins(" USING")
        return f"DELETE FROM {self.name} t{joins} WHERE {where}{self.draw_returning(returning_share)}"

    def upsert(self, returning_share=0.3):
        pick = self.random
        shop = self.add_parameter(_SHOPS)
        rows = ", ".join(f"({shop}, {key}, {self.draw_new_values()})" for key in self.draw_ids())
        action = "NOTHING"
        if pick.random() < 0.7:
            action = f"UPDATE SET {self.draw_assignments()}"
            action += f" WHERE {self.draw_guard()}" if pick.random() < 0.5 else ""
        conflict = f"ON CONFLICT ({', '.join(self.table.key)}) DO {action}"
        return f"INSERT INTO {self.name} AS t VALUES {rows} {conflict}{self.draw_returning(returning_share)}"

    def merge(self):
        pick = self.random
        shop = self.add_parameter(_SHOPS)
        rows = ", ".join(f"({shop}::int, {key}::int)" for key in self.draw_ids())
        is_by_key = pick.random() < 0.7
        if is_by_key:
            match = " AND ".join(f"t.{column} = s.{column}" for column in self.table.key)
        else:
            match = "t.id + 0 = s.id AND t.stage = 0"
        text = f"MERGE INTO {self.name} t USING (VALUES {rows}) s (shop, id) ON {match}"
        for action in pick.choices(("UPDATE", "DELETE", "DO NOTHING"), (4, 1, 1), k=pick.randint(1, 3)):
            text += f" WHEN MATCHED AND {self.draw_guard(is_fresh=is_by_key)} THEN {action}"
            text += f" SET {self.draw_assignments()}" if action == "UPDATE" else ""
        if is_by_key and pick.random() < 0.7:
            text += f" WHEN NOT MATCHED THEN INSERT VALUES (s.shop, s.id, {self.draw_new_values()})"
        return text

    def change_in_with(self):
        change = self.random.choice((self.update, self.delete, self.upsert))(returning_share=1)
        uses = ("SELECT count(*), sum(n) FROM changed", "INSERT INTO archive SELECT * FROM changed RETURNING *")
        return f"WITH changed AS ({change}) {self.random.choice(uses)}"

    def insert_from_query(self):
        return f"INSERT INTO archive SELECT {_COLUMNS} {self.draw_source(may_scan=True)}"

    def export(self):
        """Return the query of a COPY TO."""
        return f"SELECT {_COLUMNS} {self.draw_source(may_scan=True)}"

    def create_table(self):
        return f"CREATE TABLE created AS SELECT {_COLUMNS} {self.draw_source(may_scan=True)}"

    def use_other_rows(self):
        """Return a write whose subquery or join scans rows that other sessions have just written."""
        name, guard = self.name, self.draw_guard()
        counts = "(SELECT id, count(*) AS copies FROM archive GROUP BY id) a"
        texts = (
            f"UPDATE {name} t SET n = (SELECT max(n) FROM {name}) - t.id WHERE {guard}",
            f"UPDATE {name} t SET n = (SELECT count(*) FROM {name} o WHERE o.n <= t.n) WHERE {guard}",
            f"UPDATE {name} t SET stage = 1 WHERE id = (SELECT min(id) FROM {name} WHERE stage = 0) AND {guard}",
            f"UPDATE {name} t SET n = n + copies FROM {counts} WHERE a.id = t.id AND {guard}",
            f"UPDATE {name} t SET n = n + 1 WHERE id NOT IN (SELECT id FROM archive) AND {guard}",
            f"MERGE INTO {name} t USING {counts} ON a.id = t.id WHEN MATCHED AND {guard} THEN UPDATE SET n = copies",
            f"DELETE FROM {name} t USING archive a WHERE a.id = t.id AND a.n = t.n AND {guard}",
            f"DELETE FROM archive t WHERE EXISTS (SELECT 1 FROM {name} o WHERE o.id = t.id AND o.n <> t.n) AND {guard}",
            f"INSERT INTO archive VALUES (1, 1, 0, (SELECT count(*) FROM {name} t WHERE {guard}))",
        )
        return self.random.choice(texts)

    def read(self):
        source = self.draw_source
        queries = (
            lambda: f"SELECT {_COLUMNS} {source()}",
            lambda: f"SELECT count(*) {source()}",
            lambda: f"SELECT t.stage, sum(t.n), count(*) {source()} GROUP BY t.stage",
            lambda: f"SELECT DISTINCT t.stage, t.n {source()}",
            lambda: f"SELECT t.n, rank() OVER (ORDER BY t.n) {source()}",
            lambda: f"SELECT t.n {source()} ORDER BY t.n LIMIT 1",
            lambda: f"SELECT t.n, o.v {source(join=' JOIN numbers o ON o.k = t.stage')}",
            lambda: f"SELECT t.n, o.v {source(join=' LEFT JOIN numbers o ON o.v = t.n')}",
            lambda: f"SELECT a.n, b.n FROM (SELECT t.n {source()}) a FULL JOIN (SELECT t.n {source()}) b ON a.n = b.n",
            lambda: f"SELECT t.n {source()} UNION SELECT t.n {source()}",
            lambda: f"SELECT t.n {source()} UNION ALL SELECT v FROM numbers WHERE v < 2",
            lambda: f"SELECT EXISTS (SELECT 1 {source()}), (SELECT min(t.n) {source()})",
            lambda: f"SELECT o.k FROM numbers o WHERE o.v IN (SELECT t.n {source()})",
        )
        return self.random.choice(queries)()
