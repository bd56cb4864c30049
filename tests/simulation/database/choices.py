"""Makes the random choices of steps so that they often hit the table, column and rows that the last steps touched."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from random import Random
from typing import Any, Final

from tests.simulation.database.layouts import SERIES, RowKey, find_day, find_start_ms
from tests.simulation.database.model import COLUMN_NAMES, KEY_NAMES, SUPERUSER, Database, is_key
from tests.simulation.database.values import BIGINT, BIGINTS, BOOLEAN, DOUBLE, DOUBLES, TEXT

#: Rows lie on every tenth day, and a period ends halfway between two, so the rounding of a boundary decides nothing.
DAYS_APART: Final = 10
RETENTION_DAYS: Final = (15, 35)
_AGES_DAYS: Final = (0, 0, 20, 40)
_MINUTES: Final = (0, 1, 61)
_SAME_TABLE, _SAME_COLUMN, _SAME_DAY = 0.85, 0.75, 0.5


class NoChoice(Exception):
    """The model has nothing that a step could work on."""


class Choices:
    """The random source of a history's steps, with the model as it is now and what the last steps touched."""

    def __init__(self, chance: Random, database: Database) -> None:
        self.chance = chance
        self.database = database
        self._table = ""
        self._columns: tuple[str, ...] = ()

    def note(self, database: Database, table: str, columns: tuple[str, ...]) -> None:
        """Record the model after a step, and what the step touched."""
        self.database = database
        self._table, self._columns = table or self._table, columns or self._columns

    def happens(self, probability: float) -> bool:
        return self.chance.random() < probability

    def pick[T](self, options: Iterable[T]) -> T:
        """Return one of the options. Raise NoChoice if there are none."""
        if not (listed := list(options)):
            raise NoChoice
        return self.chance.choice(listed)

    def pick_table(self, names: Iterable[str] | None = None) -> str:
        """Return one of the names, by default those of all tables."""
        listed = list(self.database.tables if names is None else names)
        return self._table if self._table in listed and self.happens(_SAME_TABLE) else self.pick(listed)

    def pick_name(self, names: Sequence[str] = (*COLUMN_NAMES, *KEY_NAMES)) -> str:
        """Return one of the names of columns or keys."""
        recent = [name for name in self._columns if name in names]
        return self.pick(recent if recent and self.happens(_SAME_COLUMN) else names)

    def pick_column(self, table: str, *, of_object: bool | None = None, types: Sequence[str] = ()) -> str:
        """Return a column or key that the table has, of one of the types if any are given."""
        # The target of a grouped series can be neither changed nor dropped.
        columns = [pair for pair in self.database.tables[table].columns.items() if pair[0] != ".instance"]
        return self.pick_name(
            [name for name, one in columns if of_object in (None, is_key(name)) and (not types or one.type in types)]
        )

    def pick_user(self) -> str:
        return self.pick(self.database.users) if self.database.users and self.happens(0.25) else SUPERUSER

    def pick_stored_key(self, table: str) -> RowKey:
        """Return the key of a row that the table has."""
        found = self.database.tables[table]
        recent = [key for key in found.written[-3:] if key in found.rows]
        return self.pick(recent if recent and self.happens(0.6) else found.rows)

    def make_key(self, table: str) -> RowKey:
        """Return a key that the table may or may not have. It is often that of a row which was just removed."""
        found = self.database.tables.get(table)
        removed = [key for key in found.written if key not in found.rows] if found else []
        if removed and self.happens(0.4):
            return self.pick(removed)
        day = self.database.today - self.pick(_AGES_DAYS)
        if found and found.written and self.happens(_SAME_DAY):
            day = find_day(found.written[-1][1])
        return self.pick(SERIES), find_start_ms(day) + self.pick(_MINUTES) * 60_000

    def pick_type(self) -> str:
        return self.pick((BIGINT, BIGINT, BIGINT, BIGINT, DOUBLE, TEXT, TEXT, BOOLEAN, BIGINTS))

    def make_value(self, value_type: str) -> Any:
        """Return a value of the type. Fractions are exact in binary, so sums do not depend on their order."""
        number = self.chance.randrange(1, 100)
        values = {
            BIGINT: number,
            DOUBLE: number + 0.25,
            TEXT: f"w{number}",
            BOOLEAN: number % 2 == 0,
            BIGINTS: [number, 2],
            DOUBLES: [number + 0.25, 2.25],
        }
        return values[value_type]
