"""Generates the WHERE clauses of dashboards, in the forms from which bounds of blocks, partitions and shards follow.

Two sources of chance are kept apart. ``shape`` decides everything but the values, and ``values`` decides only those,
so that the same seed for ``shape`` gives the same query with other values.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from tests.fuzz.dashboards import tables
from tests.fuzz.dashboards.tables import Tables, truncate_in_utc
from tests.fuzz.marks import differing, mark, optional, value

RACK: Final = differing("tags['rack']", "(tags ->> 'rack')")
SLOT: Final = differing("tags['slot']", "CAST(tags ->> 'slot' AS INTEGER)")
DAY: Final = differing("day", truncate_in_utc("day", "ts"))
_ORDERINGS: Final = ("<", "<=", ">", ">=")
_MIRRORED: Final = {"<": ">", "<=": ">=", ">": "<", ">=": "<=", "=": "=", "<>": "<>"}
#: The words of a message as PostgreSQL finds them.
_WORDS: Final = "string_to_array(coalesce(message, ''), ' ')"
#: The texts of a row of ``logs``, which are NULL if all of them are, and some words in them.
_RECORD: Final = "concat_ws(' | ', host, level, service, message) || left(coalesce(host, level, service, message), 0)"
_RECORD_WORDS: Final = (*tables.WORDS, *tables.LEVELS, *tables.SERVICES, "web", "queue", "absent")


class Conditions:
    def __init__(self, data: Tables, *, shape: random.Random, values: random.Random) -> None:
        self.data, self.shape, self.values = data, shape, values
        #: The values that each column is compared with. Some of them occur in no row.
        self._choices: dict[str, Sequence[str | float]] = {
            "id": range(-1, len(data.rows) + 30),
            "host": (*data.hosts, *data.hosts, "absent"),
            "name": data.hosts,
            "region": (*tables.REGIONS, "moved"),
            "core": range(-1, 5),
            "cores": range(5),
            "usage": tables.USAGES,
            "requests": (*range(-2, 60), 2**40),
            "price": range(-1, 20),
            RACK: tables.RACKS,
            SLOT: range(7),
            "site": tables.SITES,
            "level": tables.LEVELS,
            "service": (*tables.SERVICES, "au"),
            "status": tables.STATUSES,
            "samples": range(6),
        }

    def where(self, columns: Sequence[str], *more: str, has_time: bool = True, is_plain: bool = False) -> str:
        """Return a WHERE clause, or nothing. Usually it has a range of time, and conditions on some of the columns.

        With ``is_plain``, the time is only compared with constants, as a rollup needs it.
        """
        shape, parts = self.shape, []
        if has_time and shape.random() < 0.7:
            parts += self.time_range() if is_plain or shape.random() < 0.7 else [self._other_times()]
        parts += [self.one(columns, 2) for _ in range(shape.choice((0, 0, 1, 1, 1, 2)) if columns else 0)]
        marked = [*more, *(mark("boolean", part) for part in parts)]
        shape.shuffle(marked)
        return (str if more else optional)(f" WHERE {' AND '.join(marked)}") if marked else ""

    def one(self, columns: Sequence[str], depth: int) -> str:
        """Return a condition on some of the columns."""
        shape = self.shape
        if depth > 0 and shape.random() < 0.2:
            left, right = (mark("boolean", self.one(columns, depth - 1)) for _ in range(2))
            return shape.choice(
                (f"({left} OR {right})", f"({left} AND {right})", f"NOT ({left} OR {right})", f"NOT {left}")
            )
        column = shape.choice(columns)
        if column == "up":
            return shape.choice(("up", "(NOT up)", "(up = FALSE)", "(up IS NOT TRUE)"))
        is_text = isinstance(self._choices[column][0], str)
        forms = [self._equality] * (3 if is_text else 1) + [self._list, self._range, self._null_test]
        return f"({shape.choice([*forms, *[self._pattern if is_text else self._range] * 2])(column)})"

    def value_of(self, column: str) -> str:
        return value(self.values.choice(self._choices[column]))

    # --- of one column ---

    def _compare(self, column: str, symbol: str, other: str) -> str:
        return f"{other} {_MIRRORED[symbol]} {column}" if self.shape.random() < 0.15 else f"{column} {symbol} {other}"

    def _equality(self, column: str) -> str:
        return self._compare(column, self.shape.choice(("=", "=", "=", "<>")), self.value_of(column))

    def _list(self, column: str) -> str:
        items = ", ".join(self.value_of(column) for _ in range(self.shape.choice((1, 2, 3, 5))))
        items += ", NULL" * (self.shape.random() < 0.1)
        return column + self.shape.choice(
            (f" IN ({items})", f" IN ({items})", f" NOT IN ({items})", f" = ANY (ARRAY[{items}])")
        )

    def _range(self, column: str) -> str:
        shape, (low, high) = self.shape, sorted(self.values.choices(self._choices[column], k=2))
        forms = [
            *[self._compare(column, shape.choice(_ORDERINGS), value(low))] * 2,
            f"{column} {shape.choice(('', '', 'NOT '))}BETWEEN {value(low)} AND {value(high)}",
        ]
        if not isinstance(low, str):
            # The constant lies between two integers, or beyond the column's type, or the column is computed with.
            computed = shape.choice((f"-{column}", f"{column} + 1", f"abs({column})"))
            forms += [
                self._compare(column, shape.choice(tuple(_MIRRORED)), value(low + 0.5)),
                f"{column} {shape.choice(_ORDERINGS)} {value(self.values.choice((-(2**35), 2**35)))}",
                f"{computed} {shape.choice(_ORDERINGS)} {value(high)}",
            ]
        return shape.choice(forms)

    def _null_test(self, column: str) -> str:
        given = self.value_of(column)
        tests = ("IS NULL", "IS NOT NULL", f"IS DISTINCT FROM {given}", f"IS NOT DISTINCT FROM {given}")
        return f"{column} {self.shape.choice(tests)}"

    def _pattern(self, column: str) -> str:
        text = str(self.values.choice(self._choices[column]))
        prefix = text[: self.values.randint(1, 5)]
        return self.shape.choice(
            (
                f"{column} LIKE {value(f'{prefix}%')}",
                f"{column} LIKE {value(f'{prefix}_%')}",
                f"{column} NOT LIKE {value(f'%{text[-2:]}')}",
                f"{column} ILIKE {value(f'%{prefix.upper()}%')}",
                f"lower({column}) = {value(text.lower())}",
                f"coalesce({column}, {self.value_of(column)}) = {value(text)}",
                f"length({column}) > {value(len(text))}",
            )
        )

    # --- of time ---

    def moment(self, first: float = 0.0, last: float = 1.0) -> datetime:
        """Return a time in this part of the rows' span: that of some rows, the start of a bucket, or next to one."""
        values, data = self.values, self.data
        time = data.time_of(round(values.uniform(first, last) * data.steps))
        time = values.choice((time, time, time, time.replace(minute=0), time.replace(minute=0)))
        time = time.replace(hour=0, minute=0) if values.random() < 0.1 else time
        tick = timedelta(microseconds=10 ** (6 - data.precision))
        return time + values.choice((0, 0, 0, 0, 1, -1, 250, 500)) * tick

    def _time(self, time: datetime) -> str:
        given = value(time.isoformat(" ", "microseconds" if self.data.precision == 6 else "milliseconds"))
        typed = f"CAST({given} AS TIMESTAMP({self.data.precision}) WITH TIME ZONE)"
        return self.shape.choice((given, given, given, typed, f"({typed} - INTERVAL '90 minutes')"))

    def time_range(self) -> list[str]:
        shape = self.shape
        start, end = self._time(self.moment(-0.1, 0.6)), self._time(self.moment(0.5, 1.3))
        after = self._compare("ts", shape.choice((">=", ">=", ">")), start)
        before = self._compare("ts", shape.choice(("<", "<", "<=")), end)
        return shape.choice(([after, before], [after, before], [after], [before], [f"ts BETWEEN {start} AND {end}"]))

    def _other_times(self) -> str:
        shape, time = self.shape, self.moment()
        symbol, midnight = shape.choice(tuple(_MIRRORED)), time.replace(hour=0, minute=0, second=0, microsecond=0)
        unit, start = shape.choice((("hour", time), ("day", time), ("day", midnight)))
        return shape.choice(
            (
                f"ts = {self._time(time)}",
                f"ts IN ({self._time(time)}, {self._time(self.moment())})",
                f"(ts < {self._time(self.moment(0, 0.3))} OR ts >= {self._time(self.moment(0.7, 1))})",
                f"NOT (ts {symbol} {self._time(time)})",
                f"(ts IS NULL OR ts > {self._time(time)})",
                f"date_trunc('{unit}', ts) {symbol} {self._time(start)}",
                f"CAST(ts AS DATE) {symbol} {value(str(time.date()))}",
                f"ts {shape.choice(_ORDERINGS)} CAST({value(str(time.date()))} AS DATE)",
                f"ts {symbol} {value(f'{time:%Y-%m-%d %H:%M}')}",
                f"ts + INTERVAL '1 hour' {symbol} {self._time(time)}",
                f"extract(hour FROM ts) {symbol} {value(time.hour)}",
            )
        )

    def day(self) -> str:
        """Return a condition on the generated column by which ``metrics`` may be partitioned."""
        time = self.moment().replace(hour=self.values.choice((0, 0, 0, 12)), minute=0, second=0, microsecond=0)
        return self._compare(DAY, self.shape.choice(tuple(_MIRRORED)), self._time(time))

    # --- of messages ---

    def match(self) -> str:
        """Return a MATCH, which PostgreSQL gets as a test of the message's words."""
        words = " ".join(self.values.sample((*tables.WORDS, "absent"), self.shape.choice((1, 1, 2))))
        call, wanted = f"MATCH(message, {value(words)})", f"string_to_array('{words}', ' ')"
        padded = "' ' || coalesce(message, '') || ' '"
        ours, reference = self.shape.choice(
            (
                (call, f"{_WORDS} && {wanted}"),
                (call, f"{_WORDS} && {wanted}"),
                (f"{call} USING best_fields WITH (operator = 'and')", f"{_WORDS} @> {wanted}"),
                (f"{call} USING phrase", f"{padded} LIKE '% {words} %'"),
                (f"{call} USING phrase_prefix", f"{padded} LIKE '% {words}%'"),
            )
        )
        return f"({differing(ours, reference)})"

    def search_record(self) -> str:
        """Return a search of the whole row, which PostgreSQL gets as regular expressions."""
        (one, has_one), (other, has_other) = self._term(), self._term()
        text, reference = self.shape.choice(
            (
                (one, has_one),
                (f"{one} {other}", f"{has_one} AND {has_other}"),
                (f"{one} OR {other}", f"{has_one} OR {has_other}"),
                (f"{one} -{other}", f"{has_one} AND {has_other} IS NOT TRUE"),
            )
        )
        return f"({differing(f'search_record(message, {value(text)})', reference)})"

    def _term(self) -> tuple[str, str]:
        """Return a word, a phrase or a pattern, and PostgreSQL's test for it."""
        word, phrase = self.values.choice(_RECORD_WORDS), " ".join(self.values.sample(tables.WORDS, 2))
        text, pattern = self.shape.choice(
            (
                (word, rf"\m{word}\M"),
                (word.upper(), rf"\m{word}\M"),
                (f'"{phrase}"', rf"\m{phrase}\M"),
                (f"{word[:3]}*", rf"\m{word[:3]}"),
                (f"*{word[-3:]}", rf"{word[-3:]}\M"),
            )
        )
        return text, f"({_RECORD} ~* '{pattern}')"
