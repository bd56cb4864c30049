"""Tests that a statement's timeout ends its wait for the commit of another transaction."""

from __future__ import annotations

import pytest
import trio

from cratepy.shards.transactions.messages import APPLY
from tests.simulation.nodes.protocol_clients import PostgresClient, Refused
from tests.simulation.transactions.stage import EVEN, ODD, Stage, play


@pytest.mark.parametrize(("node", "opening"), [(EVEN, "SET transactions = on; BEGIN"), (ODD, "SET transactions = off")])
def test_a_change_by_key_ends_at_its_timeout_and_is_not_applied_later(node: str, opening: str) -> None:
    async def scene(stage: Stage) -> None:
        client = PostgresClient(stage.world.processes[node])
        await client.log_in("crate")
        await client.query("SET statement_timeout = '500ms'")
        await client.query(opening)
        gate = await stage.transfer_until(APPLY, EVEN)
        started = trio.current_time()
        with pytest.raises(Refused, match="statement_timeout"):
            await client.query("UPDATE t SET balance = balance + 1 WHERE id = 0 AND balance < 1000")
        assert trio.current_time() - started < 1
        await client.query("ROLLBACK")
        await trio.sleep(0.1)
        gate.opened.set()
        await trio.sleep(1)
        await stage.audit()

    play(scene)
