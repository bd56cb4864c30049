"""A value means the same on every route: it is stored as the same value, or refused, as when it is a literal.

Edge values and random values of every type go into declared and inferred columns. Most fast paths give up a whole batch
for one odd value, so the edge values are also sent alone. The long form sends more than a million values.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio

from cratepy.errors import CrateError, InternalError
from cratepy.statements.session.session import Session
from cratepy.types.data_types import BIGINT, BOOLEAN, TEXT
from cratepy.types.registry import DEFINITIONS
from tests import effort
from tests.conversions.differences import DIFFERENCES, Difference
from tests.conversions.routes import ROUTES, Sending, by_arrow, by_literals, by_rewrite, open_session, run
from tests.conversions.samples import DECLARED, INFERRED, USER_TYPES, Values
from tests.named_limits import limits

REFUSED = "refused"
PAGE_ROWS = 20_000
#: The short form sends edge values alone only to these columns, which are the ones that Arrow's readers parse.
PARSED = ("integer", "bigint", "real", "double precision", "timestamptz")
#: The columns and sources for which a written cast, as in USING, takes more: it cuts strings, and makes true 1.
CAST_ONLY = (("varchar(3)", TEXT), ("varchar(3)", BIGINT), ("char(3)", TEXT), ("integer", BOOLEAN))
NOT_IN_OBJECTS = ("json", "jsonb", "mood", "pair", "int4range")


async def make_batches(to: Sending, column: str, values: Values, chance: Random) -> list[list[Any]]:
    """Return the batches of values for a column.

    On most routes each refused value takes a statement, so a trial separates them, and few random ones are kept.
    """
    is_parsed = column in PARSED and values.source == TEXT
    batches = [[edge] for edge in values.edges] if effort.is_long or is_parsed else []
    count = effort.choose(short=limits.CAST_COLUMN_VALUES_MIN + 2 if is_parsed else 4, long=1700)
    # A file decides for a whole column whether its digits are dates.
    edges = [edge for edge in values.edges if edge != "20240131"]
    given = edges + [values.draw(chance) for _ in range(count)]
    errors = await by_arrow(to._replace(rows=[(-2 - chance.getrandbits(60), value) for value in given]))
    refused = [given[row] for row in sorted(errors)][: len(edges) + effort.choose(short=0, long=20)]
    batches += [
        [value for row, value in enumerate(given) if row not in errors and (row < len(edges)) == is_edge]
        for is_edge in ((False,) if batches else (True, False))
    ]
    return [batch for batch in (*batches, refused) if batch]


async def create_table(session: Session, table: str, column: str) -> None:
    """Create a table with the column ``v``, and the object ``o`` with the same key."""
    if column in DECLARED:
        key = "TEXT" if column in NOT_IN_OBJECTS else column
        columns = f"k BIGINT PRIMARY KEY, v {column}, o OBJECT(STRICT) AS (v {key})"
        await run(session, f"CREATE TABLE {table} ({columns}) CLUSTERED INTO 1 SHARDS")
        return
    options = "CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')"
    await run(session, f"CREATE TABLE {table} (k BIGINT PRIMARY KEY, o OBJECT(DYNAMIC)) {options}")
    literal = INFERRED[column][0]
    await run(session, f"INSERT INTO {table} (k, v, o) VALUES (-1, {literal}, {{v = {literal}}})")


async def compare_routes(
    session: Session, folder: Path, column: str, keys: Iterator[int], used: set[Difference]
) -> list[str]:
    """Send values to one type of column by all routes, and describe the outcomes that differ without a reason."""
    first = next(keys)
    table, chance, sent = f"t{first}", Random(effort.seed(column)), []
    await create_table(session, table, column)
    for values in DECLARED.get(column) or INFERRED[column][1]:
        to = Sending(session, folder, table, values.source, [])
        for batch in await make_batches(to, column, values, chance):
            keys_by_route: list[dict[str, int]] = [{} for _ in batch]
            for name, route in ROUTES.items():
                if name == "object keys" and column in NOT_IN_OBJECTS:
                    continue
                rows = [
                    (known.setdefault(name, next(keys)), value)
                    for known, value in zip(keys_by_route, batch, strict=True)
                    if route.carries(values.source, value)
                ]
                if rows:
                    await route.send(to._replace(rows=rows))
            sent += [(values.source, *pair) for pair in zip(batch, keys_by_route, strict=True)]
    await run(session, f"REFRESH TABLE {table}")
    found = []
    for start in range(first, next(keys), PAGE_ROWS):
        found += await run(session, f"SELECT k, v, o['v'] FROM {table} WHERE k >= {start} AND k < {start + PAGE_ROWS}")
    stored = {key: repr(value if value is not None else inner) for key, value, inner in found}
    faults = []
    for source, value, by_route in sent:
        expected = stored.get(by_route["literals"], REFUSED)
        for name, key in by_route.items():
            if (outcome := stored.get(key, REFUSED)) != expected:
                reasons = {one for one in DIFFERENCES if one.covers(name, column, source, value)}
                used |= reasons
                if not reasons:
                    faults.append(f"{source.name} {value!r} into {column}: {outcome} by {name}, not {expected}")
    accepted = sum(by_route["literals"] in stored for _, _, by_route in sent)
    assert accepted > len(sent) / 5, f"{column} takes only {accepted} of {len(sent)} values"
    await run(session, f"DROP TABLE {table}")
    return faults


@pytest.mark.timeout(effort.choose(short=300, long=3600))
def test_a_value_has_the_same_outcome_on_every_route(tmp_path: Path) -> None:
    keys, used, faults = itertools.count(), set[Difference](), list[str]()

    async def main() -> None:
        async with open_session(tmp_path) as session:
            # Literals are cast by the interpreter, so the query is left to the engine.
            for statement in (*USER_TYPES, "SET closed_access_paths = 'few_rows'"):
                await run(session, statement)
            for column in (*DECLARED, *INFERRED):
                faults.extend(await compare_routes(session, tmp_path, column, keys, used))

    trio.run(main)
    assert not faults, "\n".join(list(dict.fromkeys(faults))[:100])
    assert [one.what for one in DIFFERENCES if one not in used] == []
    assert next(keys) > effort.choose(short=10_000, long=1_000_000)


async def read_values(session: Session, table: str) -> dict[int, str]:
    await run(session, f"REFRESH TABLE {table}")
    return {key: repr(value) for key, value in await run(session, f"SELECT k, v FROM {table}")}


async def compare_rewrites(session: Session, folder: Path, column: str, values: Values) -> list[str]:
    """Rewrite a column of values to a type, and describe the outcomes that differ from those of literals."""
    chance = Random(effort.seed(column))
    given = [*values.edges, *(values.draw(chance) for _ in range(effort.choose(short=20, long=200)))]
    to = Sending(session, folder, "inserted", values.source, list(enumerate(given)))
    await create_table(session, "inserted", column)
    await by_literals(to)
    expected = await read_values(session, "inserted")
    await run(session, "DROP TABLE inserted")
    accepted = [row for row in to.rows if row[0] in expected]
    refused = [] if (column, values.source) in CAST_ONLY else [[row] for row in to.rows if row[0] not in expected]
    faults = []
    for rows in filter(None, (accepted, *refused[: effort.choose(short=1, long=20)])):
        try:
            await by_rewrite(to._replace(table="rewritten", rows=rows), column)
            stored = await read_values(session, "rewritten")
        except InternalError:
            raise
        except CrateError:
            stored = {}
        await run(session, "DROP TABLE rewritten")
        faults += [
            f"{to.source.name} {value!r} into {column}: {stored.get(key, REFUSED)}, not {expected.get(key, REFUSED)}"
            for key, value in rows
            if stored.get(key) != expected.get(key)
        ]
    return faults


@pytest.mark.timeout(effort.choose(short=300, long=3600))
def test_a_rewrite_converts_values_as_an_insert_does(tmp_path: Path) -> None:
    """This route is compared by itself, because each of its statements builds a new table."""
    faults = list[str]()

    async def main() -> None:
        async with open_session(tmp_path) as session:
            for statement in USER_TYPES:
                await run(session, statement)
            for column in DECLARED if effort.is_long else PARSED:
                for values in DECLARED[column]:
                    faults.extend(await compare_rewrites(session, tmp_path, column, values))

    trio.run(main)
    assert not faults, "\n".join(faults[:100])


def test_every_type_of_column_is_sampled() -> None:
    sampled = {column.partition("(")[0] for column in DECLARED}
    unsampled = [one.type.name for one in DEFINITIONS.values() if one.is_storable and sampled.isdisjoint(one.names)]
    # These have no name of their own. The samples have mood, int4range, pair and array(integer) for them.
    assert unsampled == ["undefined", "undefined_array", "enum", "range", "record"]


def test_the_manual_prints_the_table_of_differences() -> None:
    page = (Path(__file__).parents[2] / "docs" / "reference/converting-values.md").read_text()
    printed = page.partition("| Route | Difference |\n|---|---|\n")[2].partition("\n\n")[0]
    assert printed.splitlines() == [f"| {one.where} | {one.what} |" for one in DIFFERENCES]
