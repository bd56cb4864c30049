"""Tests that the items of a batch share their round trips, and do what they would do in turn."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.cluster.transport.transport import Transport
from cratepy.execution.writes.block_writer import BlockWriter
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.primary.reservations import RESERVE
from cratepy.shards.primary.write_requests import GET, WRITE, WRITE_BATCHES
from tests.named_limits import limits
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.disks import Disks
from tests.simulation.nodes.protocol_clients import HttpClient, PostgresClient, Refused
from tests.simulation.nodes.row_requests import intercept_once, record_row_requests
from tests.simulation.nodes.scenarios import wait_all_started
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import World
from tests.simulation.test_changed_rows import changing_once

_ADD = "UPDATE t SET n = n + $1 WHERE id = $2"


def _run(script: Callable[..., Awaitable[None]]) -> None:
    async def start_and_run(world: World) -> None:
        cluster = Cluster(world, Disks())
        await cluster.start()
        await script(*cluster.processes)

    World(1, make_process=ServingProcess).run(start_and_run)


async def _create(node: ServingProcess, name: str = "t", rest: str = ") CLUSTERED INTO 2 SHARDS") -> None:
    """Create a table on the other nodes, in which the ids 1 to 5 have the value 10."""
    await node.sql(
        f"CREATE TABLE {name} (id SERIAL PRIMARY KEY, n INT CHECK (n >= 0) {rest} "
        f"""WITH ("routing.allocation.exclude._name" = '{node.name}')"""
    )
    await node.sql(f"INSERT INTO {name} (n) SELECT 10 FROM generate_series(1, 5)")
    await wait_all_started(node.world)


async def _execute(node: ServingProcess, text: str, rows: list[Any]) -> list[list[str | None]]:
    client = PostgresClient(node)
    await client.log_in("crate")
    try:
        return (await client.execute(text, [[None if one is None else str(one) for one in row] for row in rows])).rows
    finally:
        client.connection.close()


async def _read(node: ServingProcess, columns: str = "n", name: str = "t") -> list[tuple[object, ...]]:
    return await fetch(node, f"SELECT {columns} FROM {name} WHERE id IN (1, 2, 3, 4, 5, 6, 7, 8) ORDER BY id")


def test_the_round_trips_of_a_batch_do_not_depend_on_its_items() -> None:
    async def script(node: ServingProcess, *_: ServingProcess) -> None:
        await _create(node)
        increments = [(1, item % 5 + 1) for item in range(20)]
        for text in (_ADD, f"{_ADD} AND n < 16"):
            with record_row_requests(node) as requests:
                await _execute(node, text, increments)
            assert requests.round_trips == 3
        with record_row_requests(node) as requests:
            await HttpClient(node, "crate").sql(_ADD, bulk_args=increments)
        assert requests.round_trips == 3
        assert await _read(node, "n, _version") == [(20, 11)] * 5
        with record_row_requests(node) as requests:
            rows = await _execute(node, "INSERT INTO t (n) VALUES ($1) RETURNING id, n", [(n,) for n in range(20)])
        assert (rows, requests.round_trips) == ([[str(n + 6), str(n)] for n in range(20)], 2)

    _run(script)


@pytest.mark.parametrize(
    ("rest", "text"),
    [
        (", twice AS n * 2)", f"{_ADD} AND 100 / (n - 7) <> 20"),
        (", o OBJECT)", "UPDATE t SET n = n + $1, o['last'] = n WHERE id = $2 AND n < 15"),
        (", o OBJECT AS (k INT))", "UPDATE t SET o['k'] = $1 + n WHERE id = $2 AND coalesce(o['k'], 0) < 13"),
        (") CLUSTERED INTO 1 SHARDS PARTITIONED BY (id)", _ADD),
    ],
)
def test_a_batch_does_what_its_items_do_in_turn(rest: str, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CHANGE_GROUP_ITEMS_FIRST", 6)
    monkeypatch.setattr(limits, "CHANGE_GROUP_BYTES_MAX", 200)

    async def run_batches(node: ServingProcess) -> list[object]:
        chance, seen = random.Random(1), list[object]()
        await _create(node, rest=rest)
        for number in range(8):
            rows = [(chance.randint(-8, 6), chance.choice([1, 1, 2, 3, 4, 5, 6] * 3 + [None])) for _ in range(15)]
            try:
                if number % 2:
                    seen.append((await HttpClient(node, "crate").sql(text, bulk_args=rows))["results"])
                else:
                    await _execute(node, text, rows)
            except Refused as error:
                seen.append(str(error))
            seen.append(await _read(node, "*, _version"))
        await node.sql("DROP TABLE t")
        return seen

    async def script(node: ServingProcess, *_: ServingProcess) -> None:
        with record_row_requests(node) as requests:
            together = await run_batches(node)
        assert RESERVE in requests.actions
        older = mock.patch.object(Transport, "message_version", return_value=Capability.KEY_CHANGES - 1)
        with older, record_row_requests(node) as requests:
            assert together == await run_batches(node)
        assert set(requests.actions) <= {GET, WRITE, WRITE_BATCHES}

    _run(script)


def test_a_blocked_partition_stops_a_batch_at_its_item() -> None:
    async def script(node: ServingProcess, *_: ServingProcess) -> None:
        await _create(node, rest=") CLUSTERED INTO 1 SHARDS PARTITIONED BY (id)")
        await node.sql('ALTER TABLE t PARTITION (id = 3) SET ("blocks.write" = true)')
        with pytest.raises(Refused, match=r"blocks\.write"):
            await _execute(node, _ADD, [(1, key) for key in range(1, 6)])
        assert await _read(node) == [(11,), (11,), (10,), (10,), (10,)]
        with pytest.raises(Refused, match=r"blocks\.write"):
            text = "INSERT INTO t VALUES ($1, 1) ON CONFLICT (id) DO UPDATE SET n = excluded.n RETURNING id"
            await _execute(node, text, [(key,) for key in range(1, 6)])
        assert await _read(node) == [(1,), (1,), (10,), (10,), (10,)]

    _run(script)


@pytest.mark.parametrize(("meanwhile", "expected"), [(100, [(98,), (9,)]), (0, [(0,), (9,)])])
def test_a_batch_that_outlasts_its_reservation_loses_no_change(meanwhile: int, expected: list[object]) -> None:
    async def script(node: ServingProcess, other: ServingProcess, _: ServingProcess) -> None:
        await _create(node, rest=") CLUSTERED INTO 1 SHARDS")

        async def overtake(send: Any) -> Any:
            rows = await send()
            await other.sql(f"UPDATE t SET n = {meanwhile} WHERE id = 1")
            return rows

        fails = nullcontext() if meanwhile else pytest.raises(Refused, match=r"40003 .*CHECK.*later statements")
        with intercept_once(node, GET, overtake), fails:
            await _execute(node, _ADD, [(-1, 1), (-1, 2), (-1, 1)])
        assert (await _read(node))[:2] == expected

    _run(script)


def test_concurrent_batches_neither_deadlock_nor_lose_a_round(monkeypatch: pytest.MonkeyPatch) -> None:
    # A deadlock would now end in the timeout of a request, and then in a lost round.
    monkeypatch.setattr(limits, "RESERVATION_S", 1_000)
    monkeypatch.setattr(limits, "RESERVATION_WAIT_S", 1_000)

    async def script(*nodes: ServingProcess) -> None:
        await _create(nodes[0], rest=") CLUSTERED INTO 4 SHARDS")

        async def work(number: int) -> None:
            for _ in range(5):
                keys = random.Random(number).sample(range(1, 6), 5)
                await _execute(nodes[number % 3], _ADD, [(1, key) for key in keys * 2])

        with record_row_requests(nodes[0]) as requests:
            async with trio.open_nursery() as nursery:
                for number in range(6):
                    nursery.start_soon(work, number)
        assert "shard/change" not in requests.actions
        assert await _read(nodes[0]) == [(70,)] * 5

    _run(script)


def test_of_two_batches_with_the_same_first_key_only_one_writes() -> None:
    async def script(node: ServingProcess, other: ServingProcess, *_: ServingProcess) -> None:
        await _create(node)

        async def insert(sender: ServingProcess, first: int, second: int) -> None:
            with suppress(Refused):
                await _execute(sender, "INSERT INTO t (id, n) VALUES ($1, 7) RETURNING id", [(first,), (second,)])

        for first in range(100, 200, 10):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(insert, node, first, first + 1)
                nursery.start_soon(insert, other, first, first + 2)
        assert await node.sql("DELETE FROM t WHERE n = 7") == 20

    _run(script)


def test_items_whose_key_is_the_time_run_in_turn() -> None:
    async def script(node: ServingProcess, *_: ServingProcess) -> None:
        await node.sql("CREATE TABLE t (at TIMESTAMPTZ DEFAULT now() PRIMARY KEY, n INT)")
        for values in ("(n) VALUES ($1)", "VALUES (clock_timestamp(), $1)", "VALUES (current_timestamp, $1)"):
            text = f"INSERT INTO t {values} ON CONFLICT DO NOTHING RETURNING n"
            assert await _execute(node, text, [(1,), (2,), (3,)]) == [["1"], ["2"], ["3"]]

    _run(script)


def test_a_batch_that_loses_a_key_after_its_lookup_names_its_later_writes() -> None:
    async def script(node: ServingProcess, other: ServingProcess, *_: ServingProcess) -> None:
        await _create(node)
        rival = changing_once(other, "INSERT INTO t (id, n) VALUES (100, 1)", BlockWriter, "write")
        with rival, pytest.raises(Refused, match=r"23505 .*1 later statements"):
            await _execute(node, "INSERT INTO t (id, n) VALUES ($1, 7) RETURNING id", [(100,), (101,)])

    _run(script)
