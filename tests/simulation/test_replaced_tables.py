"""Tests the statements of a node that has missed the rewrite, the swap or the resize of their table."""

from __future__ import annotations

import itertools

import pytest
import trio

from cratepy.errors import CrateError, NoMaster, OutcomeUnknown
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.pending_jobs import Unanswered
from cratepy.statements.session.session import Session
from tests.simulation.nodes.node import PROCESS
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started, wait_members, wait_until
from tests.simulation.nodes.world import World
from tests.simulation.test_fresh_reads import open_session

_REWRITE = ("ALTER TABLE t ALTER COLUMN n TYPE int",)
_CHANGES = {
    "rewrite": ("", _REWRITE),
    "rewrite of partitions": ("PARTITIONED BY (day)", _REWRITE),
    "swap": ("", ("ALTER CLUSTER SWAP TABLE other TO t WITH (drop_source = true)",)),
    "resize": ("", ("ALTER TABLE t SET (number_of_shards = 4)",)),
}
#: Each statement has its own ``k``, for which the row ``-k`` exists. With it is what it adds to ``sum(n)`` of its rows.
_STATEMENTS = {
    "INSERT INTO t (id, day, n) VALUES ({k}, 0, 1)": 1,
    "INSERT INTO t (id, day, n) VALUES ({k}, 0, 1), ({k}, 1, 1)": 2,
    "INSERT INTO t (id, day, n) VALUES ({k}, {k}, 1) RETURNING n": 1,
    "INSERT INTO t (id, day, n) SELECT {k}, x, 1 FROM generate_series(0, 1) s (x)": 2,
    "INSERT INTO t (id, day, n) SELECT {k}, day, 1 FROM t WHERE id = -{k} AND day = 0": 1,
    "INSERT INTO t (id, day, n) VALUES (-{k}, 0, 1) ON CONFLICT (id, day) DO UPDATE SET n = t.n + 1": 1,
    "UPDATE t SET n = n + 1 WHERE id = -{k} AND day = 0": 1,
    "UPDATE t SET n = n + 1 WHERE id = -{k} AND day = 0 RETURNING n": 1,
    "INSERT INTO t (id, day, n, added) VALUES ({k}, 0, 1, 1)": 1,
    "UPDATE t SET n = n + 1 WHERE id = -{k}": 1,
    "DELETE FROM t WHERE id = -{k} AND day = 0": -10,
    "DELETE FROM t WHERE id = -{k} RETURNING n": -10,
    "MERGE INTO t USING (SELECT -{k} AS k) s ON id = k WHEN MATCHED THEN UPDATE SET n = n + 1": 1,
    "SELECT id FROM t WHERE id = -{k} AND day = 0": 0,
    "SELECT count(*) FROM t": 0,
    "SELECT max(id) FROM t": 0,
    "REFRESH TABLE t": 0,
}
_BULK = "INSERT INTO t (id, day, n) VALUES ({k}, ?, 1)"
_KEYS = 200


async def _run(session: Session, text: str) -> None:
    """Run a statement as a connection does, without a task if possible."""
    compiled = await session.compile(text)
    if "?" in text:
        for item in await session.execute_bulk(compiled, [(0,)]):
            if item.error is not None:
                raise item.error
        return
    send, receive = trio.open_memory_channel[object](1)
    answer = session.start(compiled, (), send.send_nowait)
    if answer is Unanswered.PENDING and isinstance(error := await receive.receive(), CrateError):
        raise error
    if answer is Unanswered.NEEDS_TASK:
        await collect_rows(await session.execute(compiled))


@pytest.mark.parametrize("change", _CHANGES)
def test_a_paused_node_finds_the_new_table_and_writes_each_row_once(change: str) -> None:
    clauses, changes = _CHANGES[change]

    async def script(world: World) -> None:
        master = find_master(world)
        paused = next(node for node in world.living if node is not master)
        for name in ("t", "other") if change == "swap" else ("t",):
            await master.sql(
                f"CREATE TABLE {name} (id int, day int, n bigint, PRIMARY KEY (id, day)) CLUSTERED INTO 2 SHARDS "
                f"{clauses} WITH (number_of_replicas = 1, column_policy = 'dynamic')"
            )
            await master.sql(f"INSERT INTO {name} SELECT -x, x / {_KEYS}, 10 FROM generate_series(1, {_KEYS}) s (x)")
            await master.sql(f"REFRESH TABLE {name}")
        await wait_all_started(world)
        keys, expected, errors = itertools.count(1), dict[int, int](), list[tuple[str, str]]()

        async def attempt(template: str, delay_s: float) -> None:
            PROCESS.set(paused.name)
            await trio.sleep(delay_s)
            key = next(keys)
            try:
                await _run(open_session(paused), template.format(k=key))
                expected[key] = 10 + _STATEMENTS.get(template, 1)
            except CrateError as error:
                if isinstance(error, NoMaster):  # The node may take a while to join again.
                    expected[key] = 10
                elif not isinstance(error, OutcomeUnknown):
                    errors.append((template, error.message))

        async with trio.open_nursery() as nursery:
            world.freezer.freeze(paused.name)
            for template, delay_s in itertools.product((*_STATEMENTS, _BULK), (0, 0.01, 0.2)):
                nursery.start_soon(attempt, template, delay_s)
            await wait_until(lambda: len(master.cluster.state.nodes) == 2)
            for text in changes:
                await master.sql(text)
            world.freezer.resume(paused.name)
        await wait_members(world, 3)
        await wait_all_started(world)
        await master.sql("REFRESH TABLE t")
        sums = dict(await master.sql("SELECT abs(id), sum(n) FROM t GROUP BY 1"))
        assert {key: sums.get(key, 0) for key in expected} == expected
        assert errors == []
        assert sum(total != 10 for total in expected.values()) > len(_STATEMENTS)

    run_scenario(script)
