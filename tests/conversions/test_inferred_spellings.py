"""An inferred type takes a number for a string, or a string for a number, if nothing is lost, and warns."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest
import trio

from cratepy.errors import ConversionError
from cratepy.statements.session.session import Session
from tests.conversions.routes import open_session, run

AS_TEXT = "Values of another type were cast to text, the inferred type of o['s']"
AS_BIGINT = "Values of another type were cast to bigint, the inferred type of o['n']"


async def notices_of(session: Session, text: str) -> tuple[str, ...]:
    return (await session.execute(await session.compile(text))).notices


async def read(session: Session, items: str) -> list[Any]:
    await run(session, "REFRESH TABLE t")
    return await run(session, f"SELECT {items} FROM t WHERE k > 0 ORDER BY k")


async def create(session: Session, options: str = "") -> None:
    await run(session, f"CREATE TABLE t (k INT PRIMARY KEY, o OBJECT(DYNAMIC)) CLUSTERED INTO 1 SHARDS {options}")
    assert await notices_of(session, "INSERT INTO t VALUES (0, {s = 'none', n = 1, b = true, l = ['a']})") == ()


def test_every_kind_of_write_casts_and_warns(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_session(tmp_path) as session:
            await create(session)
            assert await notices_of(session, "INSERT INTO t VALUES (1, {s = 5, n = '503'})") == (AS_TEXT, AS_BIGINT)
            assert await notices_of(session, "INSERT INTO t VALUES (2, {s = 'x', n = 2})") == ()
            assert await notices_of(session, "UPDATE t SET o['s'] = 1.5 WHERE k = 2") == (AS_TEXT,)

            insert, warnings = await session.compile("INSERT INTO t (k, o) VALUES (?, ?)"), list[str]()
            await session.execute_bulk(insert, [(3, {"s": True}), (4, {"s": 2**70})], warnings=warnings)
            assert warnings == [AS_TEXT]
            batch = pa.record_batch({"k": [5], "o": [{"n": "-7"}]})
            assert (await session.insert_batch(insert, batch)).warnings == (AS_BIGINT,)
            (path := tmp_path / "rows.json").write_text('{"k": 6, "o": {"s": 6}}\n')
            assert await notices_of(session, f"COPY t FROM '{path}'") == (AS_TEXT,)

            found = await read(session, "o['s'], o['n']")
            assert found == [("5", 503), ("1.5", 2), ("true", None), (str(2**70), None), (None, -7), ("6", None)]
            await run(session, "INSERT INTO t VALUES (7, {b = 'false', l = [1, 2], new = 'a'}), (8, {new = 8})")
            assert (await read(session, "o"))[-2:] == [({"b": False, "l": ["1", "2"], "new": "a"},), ({"new": "8"},)]

    trio.run(main)


def test_a_value_that_would_lose_something_is_still_refused(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_session(tmp_path) as session:
            await create(session)
            for given in ("n = '007'", "n = '+5'", "n = ' 5'", "n = '1.10'", "n = true", "b = 1", "b = 't'", "s = [1]"):
                with pytest.raises(ConversionError, match="was inferred"):
                    await run(session, f"INSERT INTO t VALUES (1, {{{given}}})")

    trio.run(main)


def test_a_table_that_keeps_conflicts_keeps_the_value_as_it_is(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_session(tmp_path) as session:
            await create(session, 'WITH ("mapping.keep_conflicts" = true)')
            assert await notices_of(session, "INSERT INTO t VALUES (1, {s = 5, n = '503'})") == ()
            assert await read(session, "o, o['s'], o['n']") == [({"s": 5, "n": "503"}, None, None)]

    trio.run(main)
