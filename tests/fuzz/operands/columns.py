"""Describes a table of narrow types, its rows, and the values that lie just beside theirs or outside their range."""

from __future__ import annotations

import random
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Final

#: A value with all its digits.
Value = Decimal | str | date | datetime
ROWS: Final = 8


@dataclass(frozen=True)
class Column:
    name: str
    declared: str
    #: Different values that the type holds exactly. There is one for each row.
    stored: tuple[Value, ...]
    #: Values that the type cannot hold.
    outside: tuple[Value, ...]
    #: Adding one of these to a stored value gives one that a cast to the type would change back.
    steps: tuple[Decimal | timedelta | str, ...]
    #: False if some values are too long for a double, which is the type of a result that mixes them with fractions.
    is_in_results: bool = True
    #: The object of which this is a key in cratepy. PostgreSQL has a column instead.
    parent: str | None = None

    def written(self, *, is_ours: bool) -> str:
        return f"{self.parent}['{self.name}']" if is_ours and self.parent else self.name

    def choose(self, chance: random.Random) -> Value:
        """Return a stored value, one beside it, or one outside the type."""
        stored, draw = chance.choice(self.stored), chance.random()
        if draw < 0.15 and self.outside:
            return chance.choice(self.outside)
        if draw < 0.45 or (isinstance(stored, Decimal) and abs(stored) > 10**10):
            return stored
        step = chance.choice(self.steps)
        if type(stored) is date and step % timedelta(days=1):
            stored = datetime(stored.year, stored.month, stored.day)
        return stored + step


def _numbers(text: str) -> tuple[Decimal, ...]:
    return tuple(map(Decimal, text.split()))


_FRACTIONS: Final = _numbers("0.4 0.5 0.6 -0.4 -0.5 0.001 1 -1")
_DAY: Final = date(2024, 2, 28)
_NOON: Final = datetime(2024, 2, 28, 12)
_MILLISECOND: Final = timedelta(milliseconds=1)
#: Floats are short and exact in binary, because the databases differ in the type of a decimal beside a REAL.
COLUMNS: Final = (
    Column("small", "SMALLINT", _numbers("-32768 -1 0 1 2 7 9 32767"), _numbers("32768 65543 -40000"), _FRACTIONS),
    Column(
        "whole",
        "INTEGER",
        _numbers("-2147483648 -1 0 1 7 9 16777217 2147483647"),
        _numbers("2147483648 4294967303 -5000000000"),
        _FRACTIONS,
    ),
    Column(
        "big",
        "BIGINT",
        _numbers("-9223372036854775807 -1 0 7 9 9007199254740992 9007199254740993 9223372036854775807"),
        _numbers("100000000000000000000 -100000000000000000000"),
        _FRACTIONS,
        is_in_results=False,
    ),
    Column(
        "price",
        "NUMERIC(5, 2)",
        _numbers("-999.99 -0.01 0 1.26 2.99 3 12.5 999.99"),
        _numbers("1000 5000 -1000.005"),
        _numbers("0.004 0.005 -0.004 -0.005 0.0001 0.01"),
    ),
    Column("count", "NUMERIC(4, 0)", _numbers("-9999 -1 0 1 2 7 9 9999"), _numbers("10000 123456.5"), _FRACTIONS),
    Column(
        "share",
        "REAL",
        _numbers("-1.5 0 0.25 0.5 1 2.75 9 1024"),
        _numbers("1e39 -1e39"),
        _numbers("0.125 -0.125 0.5"),
    ),
    Column("ratio", "DOUBLE PRECISION", _numbers("-1.5 0 0.25 0.5 1 2.75 9 1024"), (), _numbers("0.0078125 -0.5")),
    Column("code", "VARCHAR(3)", ("", "a", "ab", "abc", "abd", "b", "zzz", "é€x"), ("abcdefgh",), ("d", " ", "  x")),
    Column(
        "day",
        "DATE",
        tuple(_DAY + timedelta(days=days) for days in range(ROWS)),
        (),
        (timedelta(hours=12), _MILLISECOND, -_MILLISECOND, timedelta(days=1)),
        is_in_results=False,
    ),
    Column(
        "moment",
        "TIMESTAMP(0)",
        tuple(_NOON + timedelta(seconds=seconds) for seconds in range(ROWS)),
        (),
        (400 * _MILLISECOND, 500 * _MILLISECOND, -_MILLISECOND, timedelta(seconds=1)),
        is_in_results=False,
    ),
    Column("items", "INTEGER", _numbers("-3 -1 0 1 2 7 9 100"), _numbers("5000000000"), _FRACTIONS, parent="known"),
    Column(
        "amount",
        "NUMERIC",
        _numbers("-1 0 0.5 1 1.5 2 9.25 100"),
        _numbers("5000000000"),
        _numbers("0.25 -0.5 1"),
        is_in_results=False,
        parent="ignored",
    ),
)
_OBJECTS: Final = {"known": "OBJECT(STRICT) AS (items INTEGER)", "ignored": "OBJECT(IGNORED)"}


def write_literal(value: Value) -> str:
    """Return a literal of the value's own type."""
    if isinstance(value, Decimal):
        return f"{value:f}"
    kind = "TIMESTAMP " if isinstance(value, datetime) else "DATE " if isinstance(value, date) else ""
    return f"{kind}'{value}'"


class Table:
    """The table ``narrow`` with this number. One column is its primary key, and ``id`` numbers the rows."""

    def __init__(self, number: int) -> None:
        chance, keys = random.Random(f"operands {number}"), [column for column in COLUMNS if not column.parent]
        self.key = chance.choice(keys)
        self._shards = chance.choice((1, 3))
        self._values = {
            column.name: [
                None if column is not self.key and chance.random() < 0.15 else value
                for value in chance.sample(column.stored, ROWS)
            ]
            for column in COLUMNS
        }

    def define(self, settings: str, *, is_ours: bool) -> str:
        types = {column.name: column.declared for column in COLUMNS if not (is_ours and column.parent)}
        columns = ", ".join(f"{name} {declared}" for name, declared in (types | (_OBJECTS if is_ours else {})).items())
        more = f" CLUSTERED INTO {self._shards} SHARDS WITH ({settings})" if is_ours else ""
        return f"CREATE TABLE narrow (id INTEGER, mark INTEGER, {columns}, PRIMARY KEY ({self.key.name})){more}"

    def insert(self, ids: list[int], *, is_ours: bool) -> str:
        def write_value(column: Column, row: int) -> str:
            value = self._values[column.name][row]
            text = "NULL" if value is None else write_literal(value)
            return f"{{{column.name} = {text}}}" if is_ours and column.parent else text

        rows = (f"({row}, 0, {', '.join(write_value(column, row) for column in COLUMNS)})" for row in ids)
        return f"INSERT INTO narrow VALUES {', '.join(rows)}"
