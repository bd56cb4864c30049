"""Counts the messages that queries exchange between nodes, and checks their answers."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest
import trio

from cratepy.cluster.transport.wire import Wire
from cratepy.execution.distributed import messages
from cratepy.protocols.node.frames import Kind
from cratepy.protocols.node.messages import decode_request
from tests.named_limits import limits
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World

_ROWS = 600
#: Counts frames by their kinds, and requests by their actions.
Sent = Counter[Kind | str]
#: Counts the system calls that have carried the schema, a batch or the end of a stream.
_STREAM_WRITES = "stream writes"


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> Sent:
    counted, with_streams = Sent(), set[Wire]()
    send, write = Wire.send, Wire._write

    def count_frame(wire: Wire, kind: Kind, number: int, body: Any = b"", **options: Any) -> None:
        counted[decode_request(body)[0] if kind in (Kind.REQUEST, Kind.NOTICE) else kind] += 1
        if kind in (Kind.STREAM_SCHEMA, Kind.STREAM_DATA, Kind.STREAM_END):
            with_streams.add(wire)
        send(wire, kind, number, body, **options)

    def count_write(wire: Wire, buffers: list[memoryview]) -> list[memoryview]:
        counted[_STREAM_WRITES] += wire in with_streams
        with_streams.discard(wire)
        return write(wire, buffers)

    monkeypatch.setattr(Wire, "send", count_frame)
    monkeypatch.setattr(Wire, "_write", count_write)
    return counted


async def _create(world: World, *, shards: int, replicas: int) -> Process:
    handler = find_master(world)
    await handler.sql(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT, name TEXT, body TEXT INDEX USING FULLTEXT)"
        f" CLUSTERED INTO {shards} SHARDS WITH (number_of_replicas = {replicas})"
    )
    await wait_all_started(world)
    await handler.sql(
        f"INSERT INTO t SELECT g, g, 'row ' || g, 'word' || g % 100 FROM generate_series(1, {_ROWS}) AS s(g)"
    )
    await handler.sql("REFRESH TABLE t")
    await trio.sleep(10)  # The nodes report the sizes of their shards.
    return handler


def test_a_search_of_a_large_table_asks_one_node_once(sent: Sent, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "NEAR_ROWS_MAX", 10)

    async def script(world: World) -> None:
        handler = await _create(world, shards=3, replicas=1)
        sent.clear()
        newest = await fetch(handler, "SELECT n FROM t WHERE search(body, 'word7') ORDER BY n DESC LIMIT 2")
        counts = await fetch(handler, "SELECT n / 400, count(*) FROM t WHERE search(body, 'word7') GROUP BY 1")
        assert (newest, sorted(counts)) == ([(507,), (407,)], [(0, 4), (1, 2)])
        assert (sent[messages.FRAGMENT], sent[messages.START]) == (2, 0)

    run_scenario(script)


@pytest.mark.parametrize("nodes", [3, pytest.param(12, marks=pytest.mark.long)])
def test_a_join_sends_each_node_one_batch_of_each_side(nodes: int, sent: Sent, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "BROADCAST_ROWS_MAX", 10)

    async def script(world: World) -> None:
        handler = await _create(world, shards=4 * nodes, replicas=0)
        for key in ("n", "name"):  # The engine hashes strings, in a stream.
            sent.clear()
            query = f"SELECT count(*), sum(a.id + b.id) FROM t a JOIN t b ON a.{key} = b.{key}"
            assert await fetch(handler, query) == [(_ROWS, _ROWS * (_ROWS + 1))]
            pairs, others = nodes * (nodes - 1), nodes - 1
            assert pairs < sent[Kind.STREAM_DATA] <= 2 * pairs + others
            assert sent[messages.PATHS] <= others
            if key == "n":
                assert sent[_STREAM_WRITES] <= 4 * pairs + others

    run_scenario(script, nodes=nodes)


def test_a_plan_whose_rows_exceed_a_reply_seldom_runs_twice(sent: Sent, monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(world: World) -> None:
        handler = await _create(world, shards=3, replicas=0)

        async def count_requests(times: int) -> tuple[int, int]:
            sent.clear()
            for _ in range(times):
                assert await fetch(handler, "SELECT max(n * id) FROM t") == [(_ROWS**2,)]
            return sent[messages.FRAGMENT] // 2, sent[messages.START] // 2

        with monkeypatch.context() as patch:
            patch.setattr(limits, "SMALL_FRAGMENT_ROWS_MAX", 10)
            patch.setattr("cratepy.execution.local_operators.try_run_in_python", lambda *_, **__: None)
            assert await count_requests(15) == (4, 15)
        assert await count_requests(3) == (3, 0)

    run_scenario(script)


def test_a_plan_whose_replies_come_too_late_seldom_waits_for_them(sent: Sent, monkeypatch: pytest.MonkeyPatch) -> None:
    send = Wire.send

    def drop_fragments(wire: Wire, kind: Kind, number: int, body: Any = b"", **options: Any) -> None:
        if kind is Kind.REQUEST and decode_request(body)[0] == messages.FRAGMENT:
            sent[messages.FRAGMENT] += 1
        else:
            send(wire, kind, number, body, **options)

    async def script(world: World) -> None:
        handler = await _create(world, shards=3, replicas=0)
        sent.clear()
        with monkeypatch.context() as patch:
            patch.setattr(Wire, "send", drop_fragments)
            for _ in range(6):
                assert await fetch(handler, "SELECT max(n * id) FROM t") == [(_ROWS**2,)]
        assert (sent[messages.FRAGMENT] // 2, sent[messages.START] // 2) == (3, 6)

    run_scenario(script)
