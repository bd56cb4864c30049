"""Queries a column of any type in a table whose older rows have a directory of series, and whose newer ones have none.

The checker knows which of a column's values each row has, so it computes the answers itself. No statement may fail.
"""

from __future__ import annotations

import operator
import random
import re
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from tests.fuzz.closed_indexes import choose_closed
from tests.fuzz.comparing import Failure, describe_error, describe_rows
from tests.fuzz.databases import PROTOCOLS, TABLE_SETTINGS, Database, Refused, Rows
from tests.fuzz.indexes import replace_indexes
from tests.fuzz.marks import value as bound_value
from tests.fuzz.report import STATEMENTS
from tests.fuzz.servers import ORDINARY, SMALL_BLOCKS, Servers
from tests.fuzz.tables import SEEDS_PER_TABLES
from tests.fuzz.typed.columns import COLUMNS, USER_TYPES, Column

_SCHEMA: Final = "typed"
_HOSTS: Final = 8
#: The rows of a merged segment, of a segment that no merge has seen, and of the write buffer.
_GENERATIONS: Final = (range(320), range(320, 360), range(360, 400))
_IDS: Final = range(_GENERATIONS[-1].stop)
#: The share of the columns that have one value in each series, as a tag has. In the others, values change with time.
_TAG_SHARE: Final = 0.6
#: The columns that the seeds test in turn. Only geo columns use bounding boxes, so they are repeated.
_TESTED_COLUMNS: Final = (*COLUMNS, *[column for column in COLUMNS if column.declared.startswith("geo_")] * 4)
_ORDERINGS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
#: A condition in SQL, and its value for the row with an id.
Condition = tuple[str, Callable[[int], bool | None]]


class TypedChecker:
    def __init__(self, servers: Servers, counts: Counter[str]) -> None:
        self.servers, self.counts = servers, counts
        self._sessions: dict[str, Database] = {}
        self._number: int | None = None
        #: For each column, the index of each row's value, or None for NULL.
        self._picks: dict[Column, list[int | None]] = {}

    def check(self, seed: int, grammar: str, *, shrinks: bool) -> Failure | None:
        """Run the query of this seed, and return the failure, if any. The queries are too small to shrink."""
        if seed // SEEDS_PER_TABLES != self._number:
            self._load(seed // SEEDS_PER_TABLES)
        self.counts[STATEMENTS] += 1
        chance, column = random.Random(f"typed {seed}"), _TESTED_COLUMNS[seed % len(_TESTED_COLUMNS)]
        drawn = chance.choice(((), (), (), ("small_batches", "few_rows"), ("row_selection",), ("all",)))
        closed = ", ".join(choose_closed(drawn, seed=seed))
        settings = f"SET closed_access_paths = '{closed}'; SET force_optimizations = {chance.choice(('on', 'off'))};"
        self._ours.do(settings)
        text, wanted = self._choose_query(chance, column)
        self._ours.protocol = chance.choice(PROTOCOLS)
        context = [f"-- {column.name} {column.declared} has the values {', '.join(column.values)}.", settings]
        try:
            found = self._ours.read(text)
        except Refused as error:
            return Failure(seed, describe_error("cratepy", error), text, context=context)
        self.counts["answers compared" if wanted else "empty answers compared"] += 1
        if found == wanted:
            return None
        difference = describe_rows("the model", wanted, "cratepy", found)
        return Failure(seed, difference, text, context=context, label=f"column {column.name}")

    def _choose_query(self, chance: random.Random, column: Column) -> tuple[str, Rows]:
        """Return a query that tests the column, and its answer."""
        name, picks = column.name, self._picks[column]
        where, holds = self._choose_filter(chance, column)
        ids = [row for row in _IDS if holds(row)]
        groups = [[row for row in ids if picks[row] == pick] for pick in dict.fromkeys(picks[row] for row in ids)]
        shapes = ["rows", "rows", "count", "last"] + ["texts"] * column.has_text + ["first"] * column.is_ordered
        shapes += ["groups", "distinct", "join"] * (column.has_equality and column.declared != "geo_point")
        source = f"FROM typed WHERE {where}"
        match chance.choice(shapes):
            case "count":
                return f"SELECT count(*), count({name}) {source}", [(len(ids), sum(picks[i] is not None for i in ids))]
            case "last":
                last = sorted({row % _HOSTS: row for row in ids}.values())
                return f"SELECT max_by(id, ts) {source} GROUP BY host ORDER BY 1", [(row,) for row in last]
            case "texts" | "groups" as shape:
                key = name if shape == "groups" else f"CAST({name} AS text)"
                wanted = sorted((group[0], len(group)) for group in groups)
                return f"SELECT min(id), count(*) {source} GROUP BY {key} ORDER BY 1", wanted
            case "distinct":
                return f"SELECT count(*) FROM (SELECT DISTINCT {name} {source}) AS found", [(len(groups),)]
            case "join":
                firsts = Counter(pick for pick in picks[:_HOSTS] if pick is not None)
                other = f"(SELECT {name} AS value FROM typed WHERE id < {_HOSTS}) AS other"
                count = sum(firsts[picks[row]] for row in ids)
                return f"SELECT count(*) FROM typed JOIN {other} ON {name} = value WHERE {where}", [(count,)]
            case "first":
                sign, order = chance.choice(((1, "ASC"), (-1, "DESC")))
                ids.sort(key=lambda row: (picks[row] is None, sign * (picks[row] or 0), row))
                return f"SELECT id {source} ORDER BY {name} {order} NULLS LAST, id LIMIT 70", [(i,) for i in ids[:70]]
        return f"SELECT id {source} ORDER BY id", [(row,) for row in ids]

    def _choose_filter(self, chance: random.Random, column: Column) -> Condition:
        """Return a condition on the column, perhaps negated, or combined with one on the series or another column."""
        text, holds = self._choose_condition(chance, column)
        host, draw = chance.randrange(_HOSTS), chance.random()
        if draw < 0.5:
            return text, holds
        if draw < 0.6:
            return f"NOT ({text})", lambda row: holds(row) is False
        other, other_holds = chance.choice(
            (
                (f"host = 'h{host}'", lambda row: row % _HOSTS == host),
                ("ts >= 300000", lambda row: row >= 300),
                self._choose_condition(chance, chance.choice(COLUMNS)),
            )
        )
        if draw < 0.85:
            return f"{text} AND {other}", lambda row: holds(row) and other_holds(row)
        return f"({text} OR {other})", lambda row: holds(row) or other_holds(row)

    def _choose_condition(self, chance: random.Random, column: Column) -> Condition:
        name, picks = column.name, self._picks[column]
        first, second = chance.sample(range(len(column.values)), 2)
        value, other = column.values[first], column.values[second]
        if column.is_ordered and value.startswith("CAST('") and "[]" not in column.declared and chance.random() < 0.5:
            value = value.removeprefix("CAST(").rpartition(" AS ")[0]
        if column.declared.startswith("object") and chance.random() < 0.5:
            value = bound_value(_write_as_json(value))

        def of_values(text: str, test: Callable[[int], bool]) -> Condition:
            return f"{name} {text}", lambda row: None if (pick := picks[row]) is None else test(pick)

        choices: list[Condition] = [
            (f"{name} IS NULL", lambda row: picks[row] is None),
            (f"{name} IS NOT NULL", lambda row: picks[row] is not None),
        ]
        if column.has_equality:
            choices += [of_values(f"= {value}", lambda pick: pick == first)] * 4
            choices += [(f"{value} = {name}", choices[-1][1])] * 2
            choices.append(of_values(f"<> {value}", lambda pick: pick != first))
            choices.append((f"{name} IS DISTINCT FROM {value}", lambda row: picks[row] != first))
            choices.append(of_values(f"IN ({value}, {other})", lambda pick: pick in (first, second)))
        if column.is_ordered:
            sign, compare = chance.choice(list(_ORDERINGS.items()))
            choices += [of_values(f"{sign} {value}", lambda pick: compare(pick, first))] * 2
            choices.append(of_values(f"BETWEEN {value} AND {other}", lambda pick: first <= pick <= second))
        if column.declared in ("geo_point", "geo_shape"):  # Their values lie far apart, so each meets only itself.
            is_point = column.declared == "geo_point"
            meets = f"distance({name}, {value}) < 1000" if is_point else f"intersects({name}, {value})"
            choices += [(meets, lambda row: None if picks[row] is None else picks[row] == first)] * len(choices)
        return chance.choice(choices)

    def _load(self, number: int) -> None:
        kind, chance = (ORDINARY, SMALL_BLOCKS)[number % 2], random.Random(f"typed tables {number}")
        if kind not in self._sessions:
            self._sessions[kind] = self.servers.connect(kind, name="cratepy", schema=_SCHEMA)
        self._number, self._ours = None, self._sessions[kind]
        self._picks = {column: _choose_values(chance, column) for column in COLUMNS}
        self._ours.do("SET closed_access_paths = ''; DROP TABLE IF EXISTS typed")
        for name, definition in USER_TYPES.items():
            self._ours.do(f"DROP TYPE IF EXISTS {name}; CREATE TYPE {name} AS {definition}")
        columns = ", ".join(f"{column.name} {column.declared}" for column in COLUMNS)
        self._ours.do(
            f"CREATE TABLE typed (host TEXT, ts TIMESTAMPTZ, id INTEGER, {columns}, PRIMARY KEY (host, ts)) "
            f"CLUSTERED BY (host) INTO {chance.choice((1, 1, 2))} SHARDS "
            f'WITH ({TABLE_SETTINGS.format(0)}, "mapping.keep_conflicts" = true)'
        )
        self._insert([0])
        for age, ids in enumerate(_GENERATIONS):
            self._insert([row for row in ids if row])
            if ids is not _GENERATIONS[-1]:
                self._ours.build_segments("typed", is_merged=age == 0)
            if age == 0 and number % 3:  # The statement indexes the first segment, and a flush the next.
                keys = [column.name for column in COLUMNS]
                replace_indexes(self._ours, "typed", keys, count=len(keys) // 2, seed=number)
        self._ours.refresh("typed")
        self._number = number

    def _insert(self, ids: Sequence[int]) -> None:
        def write_value(column: Column, row: int) -> str:
            return "NULL" if (pick := self._picks[column][row]) is None else column.values[pick]

        rows = (
            f"('h{row % _HOSTS}', {row * 1000}, {row}, {', '.join(write_value(column, row) for column in COLUMNS)})"
            for row in ids
        )
        self._ours.do(f"INSERT INTO typed VALUES {', '.join(rows)}")


def _write_as_json(literal: str) -> str:
    """Return the JSON text of an object literal."""
    return re.sub(r"(\w+) =", r'"\1":', literal.replace("'", '"'))


def _choose_values(chance: random.Random, column: Column) -> list[int | None]:
    """Return the index of each row's value. The first row has the first value, from which keys get their types."""
    choices = [*range(len(column.values)), *[None] * (chance.random() < 0.85)]
    period = _HOSTS if chance.random() < _TAG_SHARE else len(_IDS)
    picks = [0, *chance.sample(choices, len(choices)), *chance.choices(choices, k=period)]
    return [picks[row % period] for row in _IDS]
