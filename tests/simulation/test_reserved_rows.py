"""Tests that a statement which decides on its handler node gets its turn on a row that others keep changing."""

from __future__ import annotations

from contextvars import copy_context
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.shards.primary.reservations import RESERVE
from cratepy.shards.primary.write_requests import GET, WRITE
from tests.named_limits import limits
from tests.simulation.nodes.lost_writes import Shards
from tests.simulation.nodes.row_requests import record_row_requests
from tests.simulation.nodes.scenarios import run_scenario
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World

_INCREMENT = "UPDATE t SET n = n + 1 WHERE id = 1"
_ONE = "(VALUES (1, 1)) AS s (id, step)"


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE t SET n = n + 1 WHERE n > 0",
        "UPDATE t SET n = (SELECT n + 1) WHERE id = 1",
        "UPDATE t SET n = (SELECT max(t.n + g) FROM generate_series(0, 1) g) WHERE id = 1",
        f"UPDATE t SET n = n + step FROM {_ONE} WHERE t.id = s.id",
        f"MERGE INTO t USING {_ONE} ON t.id = s.id WHEN MATCHED AND n > 0 THEN UPDATE SET n = n + step",
        f"MERGE INTO t USING {_ONE} ON t.id = s.id "
        "WHEN MATCHED THEN UPDATE SET n = (SELECT max(t.n + g) FROM unnest([1]) g)",
        "INSERT INTO t SELECT 1, 1 ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n",
        "DELETE FROM t WHERE n > 0",
    ],
)
def test_a_distant_statement_gets_its_turn_on_a_busy_row(statement: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WRITE_CONFLICT_ROUNDS_MAX", 4)

    async def script(world: World) -> None:
        shards = Shards(world)
        await shards.create()
        send, counts = shards.handler.cluster.transport.request, []
        outside = copy_context()  # The other clients must not inherit the statement's reservation.

        async def increment(node: Any) -> None:
            counts.append(await node.sql(_INCREMENT))

        async def overtake(node_id: str, action: str, *arguments: Any, **options: Any) -> Any:
            if action in (GET, WRITE):
                outside.run(nursery.start_soon, increment, shards.primary)
                outside.run(nursery.start_soon, increment, shards.replica)
                await trio.sleep(0.1)
            return await send(node_id, action, *arguments, **options)

        async with trio.open_nursery() as nursery:
            with (
                mock.patch.object(shards.handler.cluster.transport, "request", overtake),
                record_row_requests(shards.handler) as requests,
            ):
                assert await shards.handler.sql(statement) == 1
        assert requests.actions.count(RESERVE) == 1
        expected = [] if statement.startswith("DELETE") else [(11 + len(counts),)]
        assert await fetch(shards.handler, "SELECT n FROM t WHERE id = 1") == expected

    run_scenario(script)
