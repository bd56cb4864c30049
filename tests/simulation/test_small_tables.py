"""Tests that the few lines of a table are stored and refused alike as tuples and as blocks, in requests of any size."""

from __future__ import annotations

from collections import Counter
from random import Random
from typing import Any
from unittest import mock

import pytest

from cratepy.execution.writes.few_rows import FewRowsWriter, StartedRows
from tests import effort
from tests.named_limits import limits
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.disks import Disks
from tests.simulation.nodes.protocol_clients import Refused
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import FIRST_WALL_MS, World

#: The tables that a user has declared. The tag ``s`` fills their column unless a line has a field of that name.
_DECLARED = {
    "keyless": "time TIMESTAMPTZ(6), tags OBJECT, v DOUBLE, s TEXT",
    "keyed": "time TIMESTAMPTZ(6) PRIMARY KEY, series_id BIGINT PRIMARY KEY, tags OBJECT, v DOUBLE NOT NULL, s TEXT",
    "tagless": "time TIMESTAMPTZ(6), v DOUBLE, s TEXT",
}
_TABLES = (*_DECLARED, "created")


def _make_body(chance: Random, number: int) -> bytes:
    """Return lines that repeat points and, in every third request, lack fields. Every second request is large."""
    lines = []
    for table in _TABLES:
        for _ in range(chance.randint(1, 8)):
            fields = [f"v={chance.randrange(10)}", f's="{chance.choice("xyz")}"']
            given = chance.sample(fields, chance.randint(1, 2)) if number % 3 == 2 else fields
            time_ms = FIRST_WALL_MS + number + chance.randrange(2)
            lines.append(f"{table},host=h{chance.randrange(3)},s=tag {','.join(given)} {time_ms}")
    if number % 2:
        lines += (f"large,host=h{host} v=1 {FIRST_WALL_MS + number}" for host in range(limits.INGEST_FEW_LINES_MAX))
    return "\n".join(lines).encode()


async def _write_and_read(cluster: Cluster, schema: str, bodies: list[bytes]) -> list[object]:
    """Return the error of each request that has one, and then the rows of each table."""
    for table, columns in _DECLARED.items():
        await cluster.sql(f"CREATE TABLE {schema}.{table} ({columns}) CLUSTERED INTO 1 SHARDS")
    found: list[object] = []
    for body in bodies:
        try:
            await cluster.post(f"/write?db={schema}&precision=ms", body, {})
        except Refused as refusal:
            found.append(str(refusal).replace(schema, ""))
    for table in _TABLES:
        await cluster.sql(f"REFRESH TABLE {schema}.{table}")
        found.append(sorted(map(repr, await cluster.sql(f"SELECT * FROM {schema}.{table}"))))
    return found


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=10))
def test_tuples_and_blocks_give_the_same_rows_and_errors(seed: int) -> None:
    chance = Random(seed)
    bodies = [_make_body(chance, number) for number in range(6)]
    as_tuples = Counter[str]()
    start = FewRowsWriter.start

    def count(writer: FewRowsWriter, *arguments: Any) -> Any:
        started = start(writer, *arguments)
        if isinstance(started, StartedRows):
            as_tuples[str(started.plan.table)] += 1
        return started

    async def script(world: World) -> None:
        cluster = Cluster(world, Disks())
        await cluster.start()
        with mock.patch.object(limits, "FEW_ROWS_MAX", 0):
            expected = await _write_and_read(cluster, "blocks", bodies)
        with mock.patch.object(FewRowsWriter, "start", count):
            assert await _write_and_read(cluster, "tuples", bodies) == expected

    World(seed, nodes=1, make_process=ServingProcess).run(script)
    # The first request adds the columns and the keys of the tags.
    assert as_tuples["tuples.created"] == len(bodies) - 1
    assert as_tuples["tuples.keyless"] >= 3
