"""Tests that what a decoder says about its rows changes no result of writing them.

Seeded lines go into twin tables, once with their `FlatRows` and once like any Arrow batch. The tables differ from the
decoder's types in random ways, and are altered between the batches.
"""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import trio

from cratepy.errors import CrateError
from cratepy.protocols.decoding.batches import FlatRows, TableBatch
from cratepy.protocols.decoding.decoded_rows import expand_rows
from cratepy.statements.session.session import Session
from cratepy.telemetry.decoders.line_protocol.batches import decode_lines
from tests import effort
from tests.conversions.routes import open_session, run

TIMES = ["TIMESTAMPTZ(6)", "TIMESTAMPTZ(6)", "TIMESTAMPTZ(6)", "TIMESTAMPTZ", "TIMESTAMP(6)"]
TAGS = [
    *["OBJECT(DYNAMIC)"] * 3,
    "OBJECT(STRICT) AS (a TEXT)",
    "OBJECT(IGNORED)",
    "OBJECT AS (a VARCHAR(2), b TEXT NOT NULL)",
    "OBJECT AS (a INTEGER)",
    "OBJECT AS (a TEXT, c TEXT DEFAULT 'none')",
    "TEXT",
]
FIELDS = [
    "",
    "",
    ", f DOUBLE CONSTRAINT small CHECK (f < 2), g DOUBLE GENERATED ALWAYS AS f * 2",
    ", f REAL, s VARCHAR(1)",
    ", f DOUBLE NOT NULL, d TEXT DEFAULT 'default'",
    ", n SMALLINT, s TEXT",
]
CHANGES = ["ADD COLUMN tags['c'] BOOLEAN", "ADD COLUMN later INTEGER DEFAULT 7", "RENAME COLUMN n TO old"]


def make_batch(chance: random.Random) -> TableBatch:
    lines = []
    for _ in range(chance.choice([1, 3, 8, 30])):
        tags = "".join(
            f",{key}={chance.choice(['1', 'abc', 'é', chr(1) + chr(127)])}" for key in "abc"[: chance.randrange(4)]
        )
        given = [f"f={chance.choice(['1.5', '-0', '3', '1e300', 'NaN'])}", f"n={chance.choice([1, 2**60])}i", 's="xy"']
        lines.append(f"m{tags} {','.join(chance.sample(given, chance.randint(1, 3)))} {chance.randrange(40) * 250_000}")
    return decode_lines("\n".join(lines).encode(), schema="doc", unit_ns=1, now_ns=0)[0][0]


async def write(session: Session, table: str, batch: TableBatch, flat: FlatRows | None) -> Any:
    names = batch.rows.schema.names
    text = f"INSERT INTO {table} ({', '.join(names)}) VALUES ({', '.join('?' * len(names))}) ON CONFLICT DO NOTHING"
    rows = expand_rows(batch.rows) if flat is None else batch.rows
    result = await session.insert_batch(await session.compile(text, is_ingest=True), rows, flat)
    errors = {row: (type(error), error.message.replace(table, "")) for row, error in result.errors.items()}
    return result.written, result.skipped, errors, result.warnings


async def compare(session: Session, chance: random.Random) -> int:
    """Write to a new pair of tables, compare them, and return the number of their rows."""
    columns = (
        f"time {chance.choice(TIMES)}, tags {(tags := chance.choice(TAGS))}, series_id BIGINT, time_nanos SMALLINT"
    )
    columns += f"{chance.choice(FIELDS)}, PRIMARY KEY (series_id, time)"
    for table in ("t_flat", "t_arrow"):
        await run(session, f"DROP TABLE IF EXISTS {table}")
        await run(session, f"CREATE TABLE {table} ({columns}) CLUSTERED INTO 1 SHARDS WITH (column_policy = 'dynamic')")
    for step in range(6):
        batch = make_batch(chance)
        assert await write(session, "t_flat", batch, batch.flat) == await write(session, "t_arrow", batch, None), (
            columns
        )
        if step == 3:
            change = chance.choice(CHANGES)
            outcomes = [await try_to_alter(session, table, change) for table in ("t_flat", "t_arrow")]
            assert outcomes[0] == outcomes[1], (tags, change)
    await run(session, "REFRESH TABLE t_flat, t_arrow")
    flat, arrow = [await run(session, f"SELECT _id, * FROM {table} ORDER BY _id") for table in ("t_flat", "t_arrow")]
    assert repr(flat) == repr(arrow), columns
    return len(flat)


async def try_to_alter(session: Session, table: str, change: str) -> bool:
    try:
        await run(session, f"ALTER TABLE {table} {change}")
    except CrateError:
        return False
    return True


def test_flat_rows_are_stored_and_refused_like_any_arrow_batch(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_session(tmp_path) as session:
            seeds = map(effort.seed, range(effort.choose(short=4, long=300)))
            assert sum([await compare(session, random.Random(seed)) for seed in seeds]) > 0

    trio.run(main)
