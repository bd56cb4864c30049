"""Tests changes by key that travel to their primaries: their messages, and that each is applied exactly once."""

from __future__ import annotations

from contextlib import suppress
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.cluster.transport.transport import Transport
from cratepy.errors import CrateError, DuplicateKey, OutcomeUnknown, PeerUnavailable
from cratepy.execution.writes.received_changes import CHANGE
from cratepy.protocols.node.capabilities import Capability
from cratepy.storage.replica.replication import ShardReplication
from tests.named_limits import limits
from tests.simulation.nodes.lost_writes import DELETE, ZERO, Shards
from tests.simulation.nodes.row_requests import intercept_once, record_row_requests
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World

_INCREMENT = "UPDATE t SET n = n + 1 WHERE id = 1"
_UPSERT = "INSERT INTO t VALUES (1, 1) ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n"
_READ = "SELECT n FROM t WHERE id = 1"
_KEY = "WHERE a = 1 AND b = 'x'"
_CONFLICT = "INSERT INTO t (a, b, n) VALUES (1, 'x', 5) ON CONFLICT (a, b) DO UPDATE SET n = t.n + excluded.n"


def _run(script: Any) -> None:
    async def create_and_run(world: World) -> None:
        shards = Shards(world)
        await shards.create()
        await script(shards)

    run_scenario(create_and_run)


@pytest.mark.parametrize("layout", [")", ", o OBJECT) CLUSTERED BY (b)", ") PARTITIONED BY (a)"])
def test_a_change_by_key_is_one_request(layout: str) -> None:
    async def script(world: World) -> None:
        node = find_master(world)
        await node.sql(
            f"CREATE TABLE t (a INT, b TEXT, n INT CHECK (n < 100), twice AS n * 2, PRIMARY KEY (a, b) {layout} "
            f"""WITH ("routing.allocation.exclude._name" = '{node.name}')"""
        )
        await node.sql("INSERT INTO t (a, b, n) VALUES (1, 'x', 0)")
        await wait_all_started(world)
        for statement, expected in (
            (f"UPDATE t SET n = n + 1 {_KEY}", 1),
            (f"UPDATE t SET n = n + 1 {_KEY} AND n > 1", 0),
            (f"UPDATE t SET n = n + 1 {_KEY} AND n = 1 RETURNING n, twice, _version", [(2, 4, 3)]),
            (f"UPDATE t SET n = 0 {_KEY} AND _version = 2", 0),
            (f"UPDATE t SET n = 0 {_KEY} AND _version = 3", 1),
            ("UPDATE t SET n = 0 WHERE a = 1 AND b = 'y' RETURNING n", []),
            (f"{_CONFLICT} RETURNING twice", [(10,)]),
            (f"{_CONFLICT} WHERE t.n < excluded.n", 0),
            (_CONFLICT.replace("'x'", "'y'") + " RETURNING b, n, _version", [("y", 5, 1)]),
            *[(_CONFLICT.replace("'x'", "'z'"), 1)] * 2,
            ("UPDATE t SET n = 0 WHERE a = 1 AND b = 'z' AND twice = 20", 1),
        ):
            with record_row_requests(node) as requests:
                answer = await (fetch(node, statement) if "RETURNING" in statement else node.sql(statement))
            assert (answer, requests.actions) == (expected, [CHANGE]), statement
        with pytest.raises(CrateError, match="CHECK"):
            await node.sql(f"UPDATE t SET n = n + 100 {_KEY}")
        assert await fetch(node, f"SELECT n, twice FROM t {_KEY}") == [(5, 10)]

    run_scenario(script)


@pytest.mark.parametrize("statement", [f"{_INCREMENT} AND n = 10", _UPSERT])
@pytest.mark.parametrize("fails_over", [False, True])
def test_a_change_whose_reply_is_lost_returns_the_row_that_it_wrote(statement: str, fails_over: bool) -> None:
    async def script(shards: Shards) -> None:
        async def lose_reply(send: Any) -> None:
            await send()
            await shards.primary.sql("UPDATE t SET n = n + 100 WHERE id = 1")
            if fails_over:
                shards.world.crash(shards.primary.name, is_power_cut=True)
            raise PeerUnavailable("", sent=True)

        with (
            # A simulated shard is otherwise flushed after three quiet seconds, which is less than a failover takes.
            mock.patch.multiple(limits, SHARD_INACTIVE_S=300.0, SHARD_INACTIVE_CROWDED_S=60.0),
            intercept_once(shards.handler, CHANGE, lose_reply),
        ):
            assert await fetch(shards.handler, f"{statement} RETURNING n, _version") == [(11, 2)]
        assert await fetch(shards.handler, _READ) == [(111,)]

    _run(script)


def test_a_returned_row_that_the_translog_has_dropped_is_an_unknown_outcome() -> None:
    async def script(shards: Shards) -> None:
        async def lose_reply(send: Any) -> None:
            await send()
            raise PeerUnavailable("", sent=True)

        with (
            mock.patch.object(ShardReplication, "read_logged_rows", return_value=None),
            intercept_once(shards.handler, CHANGE, lose_reply),
            pytest.raises(OutcomeUnknown, match="was written"),
        ):
            await shards.handler.sql(f"{_INCREMENT} RETURNING n")
        assert await fetch(shards.handler, _READ) == [(11,)]

    _run(script)


def test_a_late_first_attempt_does_not_overturn_the_answer_to_its_retry() -> None:
    async def script(shards: Shards) -> None:
        held = []

        async def hold(send: Any) -> None:
            held.append(send)
            raise PeerUnavailable("", sent=True)

        with intercept_once(shards.handler, CHANGE, hold):
            assert await shards.handler.sql(f"{_INCREMENT} AND n = 0") == 0
        await shards.handler.sql(ZERO)
        await held[0]()
        assert await fetch(shards.handler, _READ) == [(0,)]

    _run(script)


@pytest.mark.parametrize(
    ("lost_write", "statement"),
    [
        (ZERO, _INCREMENT),
        (ZERO, f"{_INCREMENT} AND n > 0"),
        (ZERO, f"{_INCREMENT} AND 100 / n = 10"),
        (ZERO, f"{_UPSERT} WHERE t.n = 10"),
        (DELETE, _INCREMENT),
        (DELETE, _UPSERT),
    ],
)
def test_a_change_that_has_seen_a_lost_write_is_decided_by_the_new_primary(lost_write: str, statement: str) -> None:
    async def script(shards: Shards) -> None:
        async def crash() -> None:
            await trio.sleep(0.3)
            shards.world.crash(shards.primary.name, is_power_cut=False)

        async with trio.open_nursery() as nursery:
            await shards.log_without_replicating(lost_write, nursery)
            nursery.start_soon(crash)
            with record_row_requests(shards.handler) as requests:
                assert await shards.handler.sql(statement) == 1
        assert requests.actions.count(CHANGE) >= 2
        assert await fetch(shards.handler, _READ) == [(11,)]

    _run(script)


@pytest.mark.parametrize("is_applied", [False, True])
def test_a_resize_does_not_repeat_a_change(is_applied: bool) -> None:
    async def script(shards: Shards) -> None:
        async def resize(send: Any) -> Any:
            if is_applied:
                await send()
            await shards.primary.sql("ALTER TABLE t SET (number_of_shards = 2)")
            if is_applied:
                raise PeerUnavailable("", sent=True)
            return await send()

        with intercept_once(shards.handler, CHANGE, resize), suppress(*[OutcomeUnknown] * is_applied):
            assert await shards.handler.sql(_INCREMENT) == 1
        assert await fetch(shards.handler, _READ) == [(11,)]

    _run(script)


def test_a_change_keeps_a_column_that_was_added_on_its_way() -> None:
    async def script(shards: Shards) -> None:
        async def add_column(send: Any) -> Any:
            await shards.primary.sql("ALTER TABLE t ADD COLUMN note TEXT")
            await shards.primary.sql("UPDATE t SET note = 'kept' WHERE id = 1")
            return await send()

        with intercept_once(shards.handler, CHANGE, add_column):
            assert await shards.handler.sql(_INCREMENT) == 1
        assert await fetch(shards.handler, "SELECT n, note FROM t WHERE id = 1") == [(11, "kept")]

    _run(script)


def test_no_change_is_sent_while_an_older_node_could_become_the_primary() -> None:
    async def script(shards: Shards) -> None:
        def find_level(_transport: Transport, node_id: str) -> int:
            return Capability.KEY_CHANGES - (node_id == shards.replica.cluster.node_id)

        with mock.patch.object(Transport, "message_version", find_level), record_row_requests(shards.handler) as sent:
            assert await shards.handler.sql(_INCREMENT) == await shards.handler.sql(_UPSERT) == 1
        assert CHANGE not in sent.actions
        assert await fetch(shards.handler, _READ) == [(12,)]

    _run(script)


def test_a_change_by_key_cannot_take_a_unique_key_that_another_shard_has() -> None:
    async def script(world: World) -> None:
        node = find_master(world)
        await node.sql(
            "CREATE TABLE t (id INT, k DOUBLE PRECISION, u INT, PRIMARY KEY (id, k), UNIQUE (k, u)) "
            "CLUSTERED BY (k) INTO 1 SHARDS"
        )
        await node.sql("ALTER TABLE t SET (number_of_shards = 8)")
        await node.sql("INSERT INTO t VALUES (1, '-0', 1), (2, 0, 2)")
        await node.sql("REFRESH TABLE t")
        assert await fetch(node, "SELECT max(num_docs) FROM sys.shards WHERE table_name = 't'") == [(1,)]
        await wait_all_started(world)
        for handler in world.living:
            for statement in (
                "UPDATE t SET u = 1 WHERE id = 2 AND k = 0",
                "INSERT INTO t VALUES (3, 0, 1) ON CONFLICT (id, k) DO UPDATE SET u = 3",
            ):
                with pytest.raises(DuplicateKey):
                    await handler.sql(statement)

    run_scenario(script)
