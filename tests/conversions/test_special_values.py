"""Values at the edges of their types keep their meaning, or are refused, on routes that treat them specially."""

from __future__ import annotations

import datetime
import math
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
import trio

from cratepy.errors import CrateError
from cratepy.execution.multi_step import collect_rows
from cratepy.statements.session.session import Session
from cratepy.types.data_types import TEXT
from tests.conversions.routes import ROUTES, Sending, open_session, run

MOMENT = datetime.datetime(2024, 1, 2, 3, 4, 5, 123456)


def in_session(test: Callable[[Session, Path], Awaitable[None]]) -> Callable[[Path], None]:
    async def main(folder: Path) -> None:
        async with open_session(folder) as session:
            await test(session, folder)

    return lambda tmp_path: trio.run(main, tmp_path)


async def create(session: Session, column: str = "") -> None:
    """Create the table anew. Without a type for ``v``, the first row adds that column."""
    await run(session, "DROP TABLE IF EXISTS t")
    columns = f"k BIGINT PRIMARY KEY{column and f', v {column}'}"
    await run(session, f"CREATE TABLE t ({columns}) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')")


async def read(session: Session, item: str = "v") -> list[Any]:
    await run(session, "REFRESH TABLE t")
    return [value for (value,) in await run(session, f"SELECT {item} FROM t ORDER BY k")]


async def insert(session: Session, key: int, value: Any) -> list[str]:
    """Insert one value as Arrow, and return the messages of the errors."""
    compiled = await session.compile("INSERT INTO t (k, v) VALUES (?, ?)", is_ingest=True)
    result = await session.insert_batch(compiled, pa.record_batch({"k": [key], "v": [value]}))
    return [error.message for error in result.errors.values()]


async def send_by_all_routes(session: Session, folder: Path, text: str, *, but: tuple[str, ...] = ()) -> int:
    """Send a string to the column ``v`` by each route, and return the number of routes."""
    routes = [route for name, route in ROUTES.items() if name not in ("object keys", "query", *but)]
    for key, route in enumerate(routes, 1):
        await route.send(Sending(session, folder, "t", TEXT, [(key, text)]))
    return len(routes)


@in_session
async def test_a_literal_beyond_a_double_is_a_numeric(session: Session, folder: Path) -> None:
    assert await run(session, "SELECT 1e400::text, -1.5e400 < -1e308") == [("1" + "0" * 400, True)]
    await create(session, "DOUBLE")
    await run(session, "INSERT INTO t VALUES (1, 1.5)")
    many = "".join(f", ({key}, 1.5)" for key in range(3, 100))
    for rows in ("(2, 1e400)", "(2, -1E+400)", f"(2, 1e400){many}", f"(2, {'9' * 310}.5){many}"):
        with pytest.raises(CrateError, match="Cannot cast"):
            await run(session, f"INSERT INTO t VALUES {rows}")
    assert await read(session, "v < 1e999") == [True]


@in_session
async def test_a_struct_keeps_its_values_where_its_keys_have_no_types(session: Session, folder: Path) -> None:
    given = {"t": MOMENT, "n": [math.nan, -math.inf], "d": datetime.timedelta(days=-1, microseconds=5)}
    literal = f"{{t = '{MOMENT}'::timestamp(6), n = ['NaN'::double, '-Inf'], d = '-86399.999995 seconds'::interval}}"
    for column in ("JSONB", "JSON", "OBJECT(IGNORED)", "OBJECT(DYNAMIC)"):
        await create(session, column)
        assert await insert(session, 1, given) == []
        assert await read(session, "v::jsonb") == [(await run(session, f"SELECT {literal}::jsonb"))[0][0]], column
    await create(session, "OBJECT AS (a TEXT, b TIME, c TIMESTAMP, d BIGINT)")
    assert await insert(session, 1, dict.fromkeys("abcd", MOMENT)) == []
    assert await read(session) == [{"a": str(MOMENT), "b": "03:04:05.123456", "c": 1704164645123, "d": 1704164645123}]
    assert await insert(session, 2, {"d": datetime.datetime(1970, 1, 1, 0, 0, 1, 2003)}) == []
    assert await read(session, "v['d']") == [1704164645123, 1002]


@in_session
async def test_a_declared_integer_counts_the_times_of_arrow(session: Session, folder: Path) -> None:
    await create(session, "BIGINT")
    for key, unit in enumerate(("s", "ms", "us", "ns")):
        assert await insert(session, key, pa.scalar(datetime.timedelta(seconds=2), pa.duration(unit))) == []
    assert await read(session) == [2000, 2000, 2_000_000, 2_000_000]
    for column, value, count in (
        ("BIGINT", datetime.time(0, 0, 1), 10**6),
        ("INTEGER", datetime.date(1970, 1, 3), 2),
        ("ARRAY(BIGINT)", [datetime.timedelta(seconds=1)], [10**6]),
    ):
        await create(session, column)
        assert (await insert(session, 1, value), await read(session)) == ([], [count])


@in_session
async def test_an_inferred_time_of_day_refuses_a_date_or_an_offset(session: Session, folder: Path) -> None:
    await create(session)
    assert [await insert(session, key, value) for key, value in enumerate((MOMENT.time(), "10:00"))] == [[], []]
    for value in (MOMENT, str(MOMENT), "10:00:00+02"):
        assert "was inferred" in (await insert(session, 2, value))[0]
    assert await read(session) == ["03:04:05.123456", "10:00:00"]


@in_session
async def test_an_inferred_number_takes_the_last_bound_of_a_histogram(session: Session, folder: Path) -> None:
    for first in ("1", "0.5"):
        await create(session)
        await run(session, f"INSERT INTO t (k, v) VALUES (0, {first})")
        count = await send_by_all_routes(session, folder, "+Inf")
        assert await read(session) == [float(first), *[math.inf] * count]
    await run(session, "INSERT INTO t (k, o) VALUES (-2, {le = 0.5})")
    await run(session, "INSERT INTO t (k, o) VALUES (-1, {le = '+Inf'})")
    assert (await read(session, "o['le']"))[:2] == [0.5, math.inf]


@in_session
async def test_a_file_function_casts_an_exact_spelling_and_warns(session: Session, folder: Path) -> None:
    (path := folder / "rows.json").write_text('{"n": 1, "o": {"b": true}}\n{"n": "503", "o": {"b": "false"}}\n')
    query = f"SELECT n, o['b'] FROM read_json('{path}', sample_size => 1)"
    result = await session.execute(await session.compile(query))
    assert await collect_rows(result) == [(1, True), (503, False)]
    assert "Values of another type were cast to bigint, the inferred type of n" in result.warnings


@in_session
async def test_an_array_is_read_from_a_string_on_every_route(session: Session, folder: Path) -> None:
    for text in ("{1,NULL}", "[1, null]"):
        await create(session, "ARRAY(INTEGER)")
        count = await send_by_all_routes(session, folder, text)
        assert await read(session) == [[1, None]] * count


@in_session
async def test_a_string_is_rounded_to_a_real_only_once(session: Session, folder: Path) -> None:
    for text, nearest in (("1.00000005960464477539062501", 1 + 2**-23), ("-16777217", -(2**24))):
        await create(session, "REAL")
        count = await send_by_all_routes(session, folder, text)
        assert await read(session) == [nearest] * count


@in_session
async def test_every_route_rounds_to_milliseconds_for_postgres(session: Session, folder: Path) -> None:
    await run(session, "SET compatibility = postgres")
    for column, text, expected in (
        ("TIMESTAMP(3)", "2024-01-02 03:04:05.1235", 1704164645124),
        ("TIMESTAMPTZ(3) DEFAULT 0", "1970-01-01 01:00:00.0006+01", 1),
        ("TIMESTAMP(3)[]", '{"1970-01-01 00:00:00.0006"}', [1]),
    ):
        await create(session, column)
        count = await send_by_all_routes(session, folder, text)
        assert await read(session) == [expected] * count, column
    await create(session, "TIMESTAMP(3) DEFAULT 7")
    assert await insert(session, 1, MOMENT.replace(microsecond=999_600)) == []
    assert await insert(session, 2, 1704164645123) == []
    (path := folder / "rows.json").write_text('{"k": 3}\n{"k": 4, "v": 5}\n{"k": 5, "v": "1970-01-01 00:00:00.0006"}\n')
    await run(session, f"COPY t FROM '{path}'")
    assert await read(session) == [1704164646000, 1704164645123, 7, 5, 1]
