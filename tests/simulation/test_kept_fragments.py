"""Tests that nodes answer repeated short queries from the fragments that they keep, and never from an outdated one."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.cluster.transport.transport import Transport
from cratepy.errors import CrateError, JobKilled, RelationUnknown
from cratepy.execution.distributed import kept_fragments, messages
from cratepy.execution.distributed.fragment_host import FragmentHost
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.short_fragments import ShortFragments
from cratepy.protocols.node.capabilities import Capability
from cratepy.statements.session.session import Session
from tests import effort
from tests.named_limits import limits
from tests.simulation.nodes.node import PROCESS, Process
from tests.simulation.nodes.scenarios import (
    find_master,
    find_table,
    run_scenario,
    wait_all_started,
    wait_members,
    wait_until,
)
from tests.simulation.nodes.scripts import fetch, lagging
from tests.simulation.nodes.world import World

_QUERY = "SELECT id, v FROM t WHERE host = {} ORDER BY id"
_HOSTS = 3
#: The action of each request for rows, and "task" and "decoded" for what the other nodes did about them.
_EVENTS = messages.FRAGMENT, messages.COLLECT, messages.START, "task", "decoded"
Events = Counter[str]


@pytest.fixture
def events(monkeypatch: pytest.MonkeyPatch) -> Events:
    counted = Events()
    # Otherwise a fragment would now and then go to a task, to let the event loop serve the others.
    monkeypatch.setattr(limits, "INLINE_TURN_WORK_NS", math.inf)

    def watch(owner: object, name: str, describe: Callable[..., str]) -> None:
        inner = getattr(owner, name)

        def watched(*arguments: Any, **options: Any) -> Any:
            if (event := describe(*arguments)) in _EVENTS:
                counted[event] += 1
            return inner(*arguments, **options)

        monkeypatch.setattr(owner, name, watched)

    for method in ("request", "request_nowait"):
        watch(Transport, method, lambda _self, _node, action, _request: action)
    watch(FragmentHost, "_run_in_task", lambda *_: "task")
    watch(kept_fragments, "_decode", lambda _: "decoded")
    return counted


class Table:
    """The table ``t``, with two shards on each node and no replicas, and the rows that it should have."""

    def __init__(self, world: World) -> None:
        self.world, self.handler = world, find_master(world)
        self.rows: dict[int, Any] = {}

    @property
    def other(self) -> Process:
        return next(node for node in self.world.living if node is not self.handler)

    async def create(self, columns: str = "id INT, host INT, v INT", first: int = 0) -> None:
        await self.handler.sql(f"CREATE TABLE t ({columns}) CLUSTERED INTO 6 SHARDS WITH (number_of_replicas = 0)")
        await wait_all_started(self.world)
        await self.insert({key: first + key for key in range(36)})

    async def insert(self, rows: dict[int, Any]) -> None:
        values = ", ".join(f"({key}, {key % _HOSTS}, {value!r})" for key, value in rows.items())
        await self.handler.sql(f"INSERT INTO t (id, host, v) VALUES {values}")
        await self.handler.sql("REFRESH TABLE t")
        self.rows |= rows

    async def check(self, times: int = 2 * _HOSTS) -> None:
        """Compare the answers with the expected rows, by default often enough that the fragments are kept."""
        for host in (turn % _HOSTS for turn in range(times)):
            expected = sorted((key, value) for key, value in self.rows.items() if key % _HOSTS == host)
            assert await fetch(self.handler, _QUERY.format(host)) == expected


def _run(script: Callable[[Table], Awaitable[None]], *, seed: int = 1) -> None:
    """Run a script once all nodes keep the fragment of the query."""

    async def prepare_and_run(world: World) -> None:
        table = Table(world)
        await table.create()
        await table.check()
        await script(table)

    run_scenario(prepare_and_run, seed=seed)


async def _assert_kept(table: Table, events: Events) -> None:
    """Check the answers, and that they soon take only one message to each node and no task there.

    The handler node first has to learn that a new table is small, and a block that was just flushed needs a thread.
    """
    for _ in range(10):
        events.clear()
        await table.check(_HOSTS)
        if events == {messages.FRAGMENT: 2 * _HOSTS}:
            return
        await trio.sleep(0.3)
    pytest.fail(f"the queries still cause {events}")


async def _add_and_drop_a_column(table: Table) -> None:
    for statement in ("DROP COLUMN v", "ADD COLUMN v INT"):
        await table.handler.sql(f"ALTER TABLE t {statement}")
    table.rows = dict.fromkeys(table.rows)
    await table.check(1)
    await table.insert({key: -key for key in range(100, 112)})


async def _swap_two_columns(table: Table) -> None:
    await table.handler.sql("ALTER TABLE t ADD COLUMN w INT")
    await table.handler.sql("UPDATE t SET w = id * 7")
    for rename in ("v TO old", "w TO v", "old TO w"):
        await table.handler.sql(f"ALTER TABLE t RENAME COLUMN {rename}")
    await table.handler.sql("REFRESH TABLE t")
    table.rows = {key: key * 7 for key in table.rows}
    await table.check(1)
    await table.handler.sql("ALTER TABLE t DROP COLUMN w")


async def _widen(table: Table) -> None:
    await table.handler.sql("ALTER TABLE t ALTER COLUMN v TYPE BIGINT")
    await table.insert({key: 2**40 + key for key in range(200, 212)})


async def _recreate(table: Table) -> None:
    await table.handler.sql("DROP TABLE t")
    with pytest.raises(RelationUnknown):
        await table.check(1)
    table.rows = {}
    await table.create(first=1000)


async def _delete(table: Table) -> None:
    await table.handler.sql("DELETE FROM t WHERE id < 9")
    await table.handler.sql("REFRESH TABLE t")
    table.rows = {key: value for key, value in table.rows.items() if key >= 9}


async def _move_a_shard(table: Table) -> None:
    """Query all the while that a shard moves between the two other nodes."""
    handler = table.handler
    source, target = (node.cluster.transport.node_id for node in table.world.living if node is not handler)

    def list_shards(node_id: str) -> list[int]:
        routings = find_table(handler, "t").routing
        return [one.shard for one in routings if any(copy.node_id == node_id for copy in one.copies)]

    if len(list_shards(source)) < len(list_shards(target)):
        source, target = target, source
    await handler.sql("SET GLOBAL TRANSIENT \"cluster.routing.rebalance.enable\" = 'none'")
    shard = list_shards(source)[0]
    await handler.sql(f"ALTER TABLE t REROUTE MOVE SHARD {shard} FROM '{source}' TO '{target}'")
    with trio.fail_after(60):
        while shard in list_shards(source):
            await table.check(1)


async def _restart(table: Table, node: Process) -> None:
    world, is_handler = table.world, node is table.handler
    world.crash(node.name, is_power_cut=False)
    world.start(node.name)
    await trio.sleep(10)
    await wait_members(world, 3)
    await wait_all_started(world)
    if is_handler:
        table.handler = world.processes[node.name]


_CHANGES: list[Callable[[Table], Awaitable[None]]] = [
    _add_and_drop_a_column,
    _swap_two_columns,
    _widen,
    _recreate,
    _delete,
    _move_a_shard,
    lambda table: _restart(table, table.other),
    lambda table: _restart(table, table.handler),
]


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=12))
def test_answers_follow_every_change(seed: int, events: Events) -> None:
    async def script(table: Table) -> None:
        await _assert_kept(table, events)
        for change in table.world.chance.stream("order").sample(_CHANGES, len(_CHANGES)):
            await change(table)
            await _assert_kept(table, events)

    _run(script, seed=seed)


def test_a_node_with_an_older_state_waits_for_the_newer_one(events: Events) -> None:
    async def script(table: Table) -> None:
        handler, version = table.handler, table.handler.cluster.state.version
        async with trio.open_nursery() as nursery:
            with lagging(table.other):
                nursery.start_soon(handler.sql, "CREATE VIEW unrelated AS SELECT 1")
                await wait_until(lambda: handler.cluster.state.version > version)
                events.clear()
                nursery.start_soon(fetch, handler, _QUERY.format(0) + " ")
                await wait_until(lambda: events[messages.START])
        await _assert_kept(table, events)

    _run(script)


def test_a_kept_fragment_gives_no_privilege(events: Events) -> None:
    async def script(table: Table) -> None:
        handler = table.handler
        await handler.sql("CREATE USER reader")
        session = Session(handler.statements.for_sessions, user="reader", aborts_transactions=False)

        async def read() -> int:
            return len(await collect_rows(await session.execute(await session.compile(_QUERY.format(0)))))

        await handler.sql("GRANT DQL ON TABLE t TO reader")
        assert [await read() for _ in range(4)] == [12] * 4
        await handler.sql("REVOKE DQL ON TABLE t FROM reader")
        await table.check()
        events.clear()
        with pytest.raises(CrateError, match=r"unknown|privilege"):
            await read()
        assert not events

    _run(script)


def test_a_node_of_an_earlier_version_gets_the_whole_plan(events: Events) -> None:
    async def script(table: Table) -> None:
        transport, old = table.handler.cluster.transport, table.other.cluster.transport.node_id
        current = transport.message_version

        def find_version(node_id: str) -> int:
            return Capability.KEPT_FRAGMENTS - 1 if node_id == old else current(node_id)

        with mock.patch.object(transport, "message_version", find_version):
            events.clear()
            await table.check(3)
            assert events == {messages.FRAGMENT: 3, messages.COLLECT: 3, "task": 3}
        await _assert_kept(table, events)

    _run(script)


def test_an_error_on_another_node_reaches_the_client() -> None:
    async def script(table: Table) -> None:
        query = "SELECT id FROM t WHERE 100 / (v - {}) > 1000 ORDER BY id"
        for value in range(12):
            for _ in range(2):
                assert await fetch(table.handler, query.format(1000)) == []
            with pytest.raises(CrateError, match="by zero"):
                await fetch(table.handler, query.format(value))
        assert not any(len(node.statements.execution._running_queries) for node in table.world.living)

    _run(script)


def test_kill_ends_a_fragment_that_runs_in_a_task(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(table: Table) -> None:
        running: set[str] = set()
        run = ShortFragments.run

        async def hang(*arguments: Any) -> Any:
            if (name := PROCESS.get()) != table.other.name:
                return await run(*arguments)
            running.add(name)
            try:
                await trio.sleep_forever()
            finally:
                running.remove(name)

        async def ask() -> None:
            with pytest.raises(JobKilled):
                await table.check(1)

        monkeypatch.setattr(limits, "INLINE_WORK_NS", 0)
        monkeypatch.setattr(ShortFragments, "run", hang)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask)
            await wait_until(lambda: running)
            await table.handler.sql("KILL ALL")
        await trio.sleep(1)
        assert not running

    _run(script)
