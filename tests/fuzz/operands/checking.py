"""Checks that a value means the same however it is sent, and that no statement rounds it to the type of a column.

The reference is PostgreSQL's answer for exact literals. A quoted literal or an untyped parameter has no type of its
own, so cratepy may instead do what PostgreSQL does with a quoted literal, which refuses ``'9.4'`` for an integer.
Consecutive seeds repeat a shape with other values, so that its later statements use a plan template.
"""

from __future__ import annotations

import random
from collections import Counter
from typing import Final

from tests.fuzz.comparing import Failure, describe_error, describe_rows
from tests.fuzz.databases import TABLE_SETTINGS, Refused, Rows
from tests.fuzz.operands import routes
from tests.fuzz.operands.columns import ROWS, Table, Value
from tests.fuzz.operands.routes import Client, Form, write_values
from tests.fuzz.operands.shapes import SELECT, Shape, choose_shape
from tests.fuzz.report import STATEMENTS
from tests.fuzz.servers import ORDINARY, Servers
from tests.fuzz.tables import SEEDS_PER_TABLES

SEEDS_PER_SHAPE: Final = 8
_SCHEMA: Final = "operands"
_UNTYPED: Final = (Form.QUOTED, Form.UNTYPED)
_OF_POSTGRES: Final = (routes.TEXT, routes.BINARY, routes.PREPARED)
_ALL_IDS: Final = list(range(ROWS))


class OperandChecker:
    def __init__(self, servers: Servers, counts: Counter[str]) -> None:
        self.counts = counts
        self.postgres = servers.connect_postgres(_SCHEMA)
        self.ours = servers.connect(ORDINARY, name="cratepy", schema=_SCHEMA)
        # The cluster's setting also reaches HTTP. All other sessions set their own.
        self.ours.do(f"SET GLOBAL TRANSIENT compatibility = '{servers.compatibility}'")
        self.client = Client(self.ours, schema=_SCHEMA)
        servers.call_later(self.client.close)
        self._number: int | None = None
        #: How often each row has been updated, and the rows that no scan sees yet.
        self._marks: dict[int, int] = {}
        self._unrefreshed: set[int] = set()

    def check(self, seed: int, grammar: str, *, shrinks: bool) -> Failure | None:
        """Send the statement of this seed, and return the failure, if any. The statements are too small to shrink."""
        if self.postgres is None:
            return None
        if seed // SEEDS_PER_TABLES != self._number:
            self._load(seed // SEEDS_PER_TABLES)
        self.counts[STATEMENTS] += 1
        chance, values_chance = random.Random(f"shape {seed // SEEDS_PER_SHAPE}"), random.Random(f"values {seed}")
        shape = choose_shape(chance, self._table.key)
        # A key of an ignored object has no type either, so a string beside it stays a string.
        choices = [form for form in Form if shape.column.parent != "ignored" or form not in _UNTYPED]
        forms = [chance.choice((Form.LITERAL, *choices))] * shape.value_count
        if chance.random() < 0.25:
            forms = [chance.choice(choices) for _ in forms]
        protocols = (*_OF_POSTGRES, routes.HTTP, routes.HTTP)
        protocol = chance.choice(protocols + (routes.BULK,) * (shape.verb != SELECT))
        values = [shape.column.choose(values_chance) for _ in forms]
        sent = write_values(values, forms, is_json=protocol in (routes.HTTP, routes.BULK))
        text = shape.write(sent.texts, is_ours=True)
        exact = self._ask_postgres(shape, values, [Form.LITERAL] * len(forms))
        if isinstance(exact, Refused):
            self.counts["refused by the reference"] += 1
            return None
        found = self._ask_ours(shape, text, sent.parameters, protocol)
        self.counts["answers compared" if exact else "empty answers compared"] += 1
        if found == exact:
            return None
        quoted = [Form.QUOTED if form in _UNTYPED else Form.LITERAL for form in forms]
        other = self._ask_postgres(shape, values, quoted)
        is_refusal = isinstance(found, Refused) and "internal error" not in str(found)
        if is_refusal and Form.QUOTED in quoted and not isinstance(other, Refused):
            # A literal widens a list to integer, but the driver sends a small number as a smallint, which does not.
            as_narrow = [Form.LITERAL if form == Form.LITERAL else Form.QUOTED for form in forms]
            other = self._ask_postgres(shape, values, as_narrow) if protocol in _OF_POSTGRES else other
        if found == other or (is_refusal and isinstance(other, Refused)):
            return None
        context = [
            f"{self._table.define(TABLE_SETTINGS.format(0), is_ours=True)};",
            f"{self._table.insert(_ALL_IDS, is_ours=True)};",
            f"-- The rows are {'not ' * shape.is_by_key}refreshed. The parameters {sent.parameters} go as {protocol}.",
        ]
        if isinstance(found, Refused):
            return Failure(seed, describe_error("cratepy", found), text, context=context)
        label = f"{'unrefreshed key' if shape.is_by_key else 'operand'} of type {shape.column.declared}"
        return Failure(seed, describe_rows("PostgreSQL", exact, "cratepy", found), text, context=context, label=label)

    def _ask_postgres(self, shape: Shape, values: list[Value], forms: list[Form]) -> Rows | Refused:
        assert self.postgres
        try:
            text = shape.write(write_values(values, forms, is_json=False).texts, is_ours=False)
            return sorted(self.postgres.read(text), key=repr)
        except Refused as error:
            return error

    def _ask_ours(self, shape: Shape, text: str, parameters: list[object], protocol: str) -> Rows | Refused:
        """Return the rows of a query, or the ids of the rows that a write has changed. Deleted rows are put back."""
        if not shape.is_by_key:
            self._refresh()
        elif len(self._unrefreshed) < ROWS:
            self._refresh()
            self.ours.do("DELETE FROM narrow")
            self.ours.refresh("narrow")
            self._insert(_ALL_IDS)
        try:
            found: Rows | Refused = sorted(self.client.send(text, parameters, protocol), key=repr)
        except Refused as error:
            found = error
        if shape.verb == SELECT:
            return found
        self.ours.refresh("narrow")
        self._unrefreshed.clear()
        before, self._marks = self._marks, dict(self.ours.read("SELECT id, mark FROM narrow"))
        changed = [(one,) for one in _ALL_IDS if self._marks.get(one) != before[one]]
        self._insert([one for one in _ALL_IDS if one not in self._marks])
        return found if isinstance(found, Refused) and not changed else changed

    def _insert(self, ids: list[int]) -> None:
        if ids:
            self.ours.do(self._table.insert(ids, is_ours=True))
            self._marks |= dict.fromkeys(ids, 0)
            self._unrefreshed.update(ids)

    def _refresh(self) -> None:
        if self._unrefreshed:
            self.ours.refresh("narrow")
            self._unrefreshed.clear()

    def _load(self, number: int) -> None:
        assert self.postgres
        self._number, self._table = None, Table(number)
        self.ours.connection.execute("DEALLOCATE ALL", prepare=False)
        for database in (self.ours, self.postgres):
            database.do("DROP TABLE IF EXISTS narrow")
            database.do(self._table.define(TABLE_SETTINGS.format(0), is_ours=database.is_ours))
            database.do(self._table.insert(_ALL_IDS, is_ours=database.is_ours))
        self.ours.build_segments("narrow", is_merged=number % 2 == 0)
        self.ours.refresh("narrow")
        self._number, self._marks, self._unrefreshed = number, dict.fromkeys(_ALL_IDS, 0), set()
