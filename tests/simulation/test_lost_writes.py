"""Tests that a write which is lost with its primary has no influence on the answer of another statement.

UPDATE, DELETE and upserts read rows that are not replicated yet. In each test, the statement reads such a row, and the
primary then dies without having sent it to the replica.
"""

from __future__ import annotations

from functools import partial
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.errors import OutcomeUnknown
from cratepy.execution.scan.row_reader import ShardRead
from cratepy.storage.shard import Shard
from tests.simulation.nodes.lost_writes import DELETE, ZERO, Shards, change_a_row_after_a_lost_write
from tests.simulation.nodes.scenarios import run_scenario
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World


@pytest.mark.parametrize(
    ("lost_write", "earlier_reads", "statement", "expected_rows"),
    [
        # The lookup by key sees the lost write.
        (ZERO, 0, "UPDATE t SET n = 11 WHERE id = 1 AND _version = 1", [(11,)]),
        (ZERO, 0, "UPDATE t SET n = 11 WHERE id = 1 AND 100 / n = 10", [(11,)]),
        (ZERO, 0, "DELETE FROM t WHERE id = 1 AND _seq_no = 0 AND _primary_term = 1", []),
        (DELETE, 0, "UPDATE t SET n = n + 1 WHERE id = 1", [(11,)]),
        # The read of the whole row sees it, after the row was found by key, by a scan or as a duplicate.
        (ZERO, 1, "UPDATE t SET n = 11 WHERE id = 1 AND _version = 1", [(11,)]),
        (ZERO, 1, "UPDATE t SET n = 100 / n + 1 WHERE id = 1", [(11,)]),
        (DELETE, 1, "UPDATE t SET n = n + 1 WHERE id = 1", [(11,)]),
        (ZERO, 0, "UPDATE t SET n = n - 1 WHERE n > 0", [(9,)]),
        (ZERO, 0, "UPDATE t SET n = 11 WHERE 100 / n = 10", [(11,)]),
        (ZERO, 0, "INSERT INTO t VALUES (1, 11) ON CONFLICT (id) DO UPDATE SET n = excluded.n WHERE t.n = 10", [(11,)]),
    ],
)
def test_a_lost_write_does_not_keep_a_row_from_being_changed(lost_write, earlier_reads, statement, expected_rows):
    run_scenario(
        partial(
            change_a_row_after_a_lost_write,
            lost_write=lost_write,
            earlier_reads=earlier_reads,
            statement=statement,
            expected_rows=expected_rows,
        )
    )


def test_a_primary_that_is_demoted_during_a_lookup_on_a_thread_shows_no_unreplicated_row():
    async def script(world: World) -> None:
        shards = Shards(world)
        await shards.create()
        copy, get = shards.primary_copy, Shard.get

        def get_until_demoted(*arguments: Any) -> Any:
            rows = get(*arguments)
            while world.threads.current is not None and copy.is_primary:
                world.threads.sleep(0.001)
            return rows

        async def demote() -> None:
            await trio.sleep(0.3)
            cancel = f"CANCEL SHARD 0 ON '{shards.primary.name}' WITH (allow_primary = true)"
            await shards.handler.sql(f"ALTER TABLE t REROUTE {cancel}")

        async with trio.open_nursery() as nursery:
            await shards.log_without_replicating(ZERO, nursery)
            nursery.start_soon(demote)
            with (
                mock.patch.object(ShardRead, "read_nowait", return_value=None),
                mock.patch.object(Shard, "get", get_until_demoted),
                pytest.raises(OutcomeUnknown),
            ):
                await shards.handler.sql("SELECT n FROM t WHERE id = 1")
            world.crash(shards.primary.name, is_power_cut=False)
        assert await fetch(shards.handler, "SELECT n FROM t WHERE id = 1") == [(10,)]

    run_scenario(script)
