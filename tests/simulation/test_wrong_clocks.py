"""Tests that wrong clocks delete nothing, and that background work goes on once they are corrected."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.cluster.clocks import cluster_time
from cratepy.cluster.clocks.jumps import ClockHistory
from cratepy.errors import SQLParseError, Unauthorized
from cratepy.server.auth.console_logins import ConsoleLogins
from cratepy.statements.logins import Login
from tests.named_limits import limits
from tests.simulation.nodes.protocol_clients import HttpClient
from tests.simulation.nodes.rule_scenes import Scene, play
from tests.simulation.nodes.scenarios import find_master, wait_all_started, wait_members, wait_until
from tests.simulation.nodes.world import FIRST_WALL_MS, World

_HOUR_MS = 3_600_000
_YEAR_MS = 365 * 24 * _HOUR_MS
_ONE = "CLUSTERED INTO 1 SHARDS"
_PERIOD = """"retention.period" = '30 days'"""
_PLAIN = f"CREATE TABLE t (ts timestamptz) {_ONE}"
_DAILY = f"CREATE TABLE t (ts timestamptz, day AS date_trunc('day', ts)) {_ONE} PARTITIONED BY (day)"
_WITH = """WITH ("retention.column" = 'ts', """
_ROWS = f"{_PLAIN} {_WITH} {_PERIOD})"
_INSERT = "INSERT INTO t (ts) VALUES (now())"
_GROUPS = "AS SELECT date_trunc('day', ts) AS day, count(*) AS n FROM t GROUP BY 1"
_COUNT = "SELECT count(*) FROM t"
_REPOSITORY = "CREATE REPOSITORY r TYPE fs WITH (location = 'r')"
_POLICY = "CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '1000 days', keep_for = '7 days')"
_SNAPSHOTS = "SELECT count(*) FROM sys.snapshots"

#: For all that acts on age: the statements that set it up, and a query whose result it changes after a year.
_DELETERS = {
    "rows": ([_ROWS, _INSERT], _COUNT),
    "partitions": ([f"{_DAILY} {_WITH} {_PERIOD})", _INSERT], _COUNT),
    "size": (
        [f"""{_DAILY} {_WITH} "retention.max_size" = '1b')""", f"{_INSERT}, (now() + INTERVAL '9 days')"],
        _COUNT,
    ),
    "downsampling": ([_ROWS, _INSERT, f"CREATE MATERIALIZED VIEW v {_ONE} {_GROUPS}"], _COUNT),
    "buckets": (
        [_PLAIN, _INSERT, f"""CREATE MATERIALIZED VIEW v WITH ("retention.column" = 'day', {_PERIOD}) {_GROUPS}"""],
        "SELECT count(*) FROM v",
    ),
    "read only": (
        [f"""{_DAILY} {_WITH} "retention.read_only_after" = '30 days')""", _INSERT],
        "SELECT settings['blocks']['write'] FROM information_schema.table_partitions",
    ),
    "cold": (
        [
            _REPOSITORY,
            f"""{_DAILY} {_WITH} "retention.cold_after" = '30 days', "retention.cold_repository" = 'r')""",
            _INSERT,
        ],
        "SELECT count(*) FROM sys.retention_log",
    ),
    "audit log": (
        ["SET GLOBAL audit.enabled = true", "CREATE USER ann"],
        f"SELECT count(*) > 0 FROM sys.audit_log WHERE ts < {FIRST_WALL_MS + _HOUR_MS}",
    ),
    "statement log": (
        ["SET GLOBAL stats.jobs_log_expiration = '1h'", "SELECT 42"],
        "SELECT count(*) FROM sys.jobs_log WHERE stmt = 'SELECT 42'",
    ),
}


def _run(script: Callable[[World], Awaitable[None]], nodes: int = 1) -> None:
    scene = Scene(1, nodes)

    async def prepare_and_run(world: World) -> None:
        await scene.start()
        await _sql(world, "SET GLOBAL PERSISTENT \"cluster.retention.interval\" = '1s'")
        await trio.sleep(3)
        await script(world)

    scene.world.run(prepare_and_run)


async def _sql(world: World, *statements: str) -> Any:
    return [await find_master(world).sql(statement) for statement in statements][-1]


async def _read_later(world: World, query: str, seconds: float = 6) -> Any:
    await trio.sleep(seconds)
    return (await _sql(world, query))[0][0]


async def _read_check(world: World, check_id: int) -> str:
    return "".join(text for (text,) in await _sql(world, f"SELECT description FROM sys.checks WHERE id = {check_id}"))


async def _confirm(world: World) -> None:
    ((today,),) = await _sql(world, "SELECT to_char(now(), 'YYYY-MM-DD')")
    await _sql(world, f"SET GLOBAL cluster.clock.confirmed_date = '{today}'")


async def _restart(world: World, offset_ms: int) -> None:
    for name in world.names:
        world.crash(name, is_power_cut=True)
        world.clock_offsets_ms[name] = offset_ms
    for name in world.names:
        world.start(name)
    await wait_members(world, len(world.names))
    await wait_all_started(world)


async def _take_snapshots(world: World, count: int) -> None:
    for _ in range(count):
        await trio.sleep(4)
        await _sql(world, "ALTER SNAPSHOT POLICY p RUN")
    await trio.sleep(4)


@pytest.mark.parametrize("deleter", _DELETERS)
def test_a_jump_expires_nothing_until_it_is_confirmed(deleter: str) -> None:
    statements, query = _DELETERS[deleter]
    seconds = 70 if deleter == "cold" else 8  # A partition moves only after a time without writes.

    async def script(world: World) -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(world.living[0].statements.audit.run)
            await _sql(world, *statements)
            await trio.sleep(5)
            nursery.cancel_scope.cancel()
        before = await _read_later(world, query)
        world.clock_offsets_ms["n0"] = 2 * _YEAR_MS
        assert await _read_later(world, query, seconds) == before
        await _confirm(world)
        assert await _read_later(world, query, seconds) != before

    _run(script)


@pytest.mark.parametrize(("nodes", "offset_ms"), [(2, _YEAR_MS), (3, _YEAR_MS), (3, -_YEAR_MS)])
def test_a_master_whose_clock_stays_wrong_is_outvoted_and_named(nodes: int, offset_ms: int) -> None:
    async def script(world: World) -> None:
        await _sql(world, _ROWS, _INSERT)
        name = find_master(world).name
        world.clock_offsets_ms[name] = offset_ms
        await _sql(world, _INSERT, f"INSERT INTO t VALUES ({FIRST_WALL_MS - 40 * 24 * _HOUR_MS})")
        assert await _read_later(world, _COUNT, 10) == 2
        assert await _read_later(world, "SELECT max(ts) FROM t", 0) < FIRST_WALL_MS + _HOUR_MS
        text = await _read_check(world, 132)
        assert f"Affected: {name} (36" in text
        assert text.endswith("days ahead)." if offset_ms > 0 else "days behind).")
        world.clock_offsets_ms.clear()
        assert await _read_later(world, _COUNT) == 2
        assert not await _read_check(world, 132)

    with mock.patch.object(limits, "JUMP_WAIT_MS_MAX", 3_000):
        _run(script, nodes)


@pytest.mark.parametrize("nodes", [2, 3])
def test_a_wrong_clock_is_not_trusted_when_a_right_one_leaves(nodes: int) -> None:
    async def script(world: World) -> None:
        await _sql(world, f"{_PLAIN} {_WITH} {_PERIOD}, number_of_replicas = '0-all')", _INSERT)
        master = find_master(world).name
        with mock.patch.object(limits, "JUMP_WAIT_MS_MAX", 2_000):
            world.clock_offsets_ms[master] = _YEAR_MS
            await trio.sleep(5)
        await trio.sleep(2)
        world.crash(next(name for name in world.names if name != master), is_power_cut=False)
        assert await _read_later(world, _COUNT, 10) == 1

    _run(script, nodes)


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_wrong_date_on_all_machines_survives_restarts_and_ends_with_its_correction(nodes: int) -> None:
    async def script(world: World) -> None:
        await _sql(world, _ROWS, _INSERT)
        for _ in range(2):
            await _restart(world, _YEAR_MS)
            assert await _read_later(world, _COUNT) == 1
            assert "days behind the clock" in await _read_check(world, 133)
        assert await _sql(world, "SELECT state FROM sys.retention") == [("WAITING",)]
        await _restart(world, 5 * 60_000)
        await _sql(world, "INSERT INTO t VALUES (now() - INTERVAL '30 days')")
        assert await _read_later(world, _COUNT) == 1
        assert not await _read_check(world, 133)

    _run(script, nodes)


def test_deleting_resumes_by_itself_after_a_sleep() -> None:
    async def script(world: World) -> None:
        await _sql(world, f"""{_PLAIN} {_WITH} "retention.period" = '1 hour')""", _INSERT)
        await _sql(world, 'RESET GLOBAL "cluster.retention.interval"')
        with pytest.raises(SQLParseError, match="must be a date"):
            await _sql(world, "SET GLOBAL cluster.clock.confirmed_date = 'today'")
        await _sql(world, "SET GLOBAL cluster.clock.confirmed_date = '2023-11-14'")  # That is the day before.
        world.clock_offsets_ms["n0"] = 2 * _HOUR_MS
        assert await _read_later(world, _COUNT, 11 * 60) == 1
        assert await _read_later(world, _COUNT, 130) == 0

    _run(script)


def test_a_policy_waits_after_a_jump_and_then_keeps_its_last_few_snapshots() -> None:
    async def script(world: World) -> None:
        await _sql(world, _PLAIN, _REPOSITORY, _POLICY)
        await _take_snapshots(world, 3)
        world.clock_offsets_ms["n0"] = _YEAR_MS
        await _take_snapshots(world, 1)
        assert await _read_later(world, _SNAPSHOTS) == 5
        await _confirm(world)
        assert await _read_later(world, _SNAPSHOTS, 65) == 3
        assert await _read_later(world, _SNAPSHOTS, 40) == 2

    with mock.patch.object(limits, "LAST_SNAPSHOTS_PAUSE_MS", 40_000):
        _run(script)


def test_snapshots_that_a_clock_has_dated_last_year_are_kept() -> None:
    async def script(world: World) -> None:
        await _sql(world, _PLAIN, _REPOSITORY, _POLICY)
        await trio.sleep(4)
        world.clock_offsets_ms["n0"] = -_YEAR_MS
        assert await _read_later(world, _SNAPSHOTS, 15) == 2  # The last run lies in the future, so one is due.
        world.clock_offsets_ms.clear()
        await _take_snapshots(world, 3)
        assert await _read_later(world, _SNAPSHOTS) == 5

    _run(script)


def test_a_snapshot_that_is_dated_in_the_future_ages_from_the_correction() -> None:
    async def script(world: World) -> None:
        world.clock_offsets_ms["n0"] = _YEAR_MS
        await _sql(world, _PLAIN, _REPOSITORY, _POLICY.replace("7 days", "30 seconds"))
        await trio.sleep(40)
        world.clock_offsets_ms.clear()
        assert await _read_later(world, _SNAPSHOTS, 25) == 2
        assert await _read_later(world, _SNAPSHOTS, 25) == 1

    _run(script)


@pytest.mark.parametrize("query", ["AS SELECT count(*) AS n FROM t", _GROUPS])
def test_views_are_refreshed_after_the_clock_is_corrected(query: str) -> None:
    async def script(world: World) -> None:
        world.clock_offsets_ms["n0"] = 8 * _HOUR_MS
        await _sql(world, _PLAIN, f"""CREATE MATERIALIZED VIEW v WITH ("refresh.every" = '2 seconds') {query}""")
        await _sql(world, f"CREATE MATERIALIZED VIEW by_hand {_ONE} AS SELECT 1 AS n")
        await trio.sleep(5)
        world.clock_offsets_ms.clear()
        await _sql(world, _INSERT)
        assert await _read_later(world, "SELECT sum(n) FROM v", 10) == 1
        lags = "SELECT lag_ms > 0 FROM sys.materialized_views ORDER BY last_refresh"
        assert await _sql(world, lags) == [(True,), (None,)]

    _run(script)


def test_arrival_times_follow_a_corrected_clock() -> None:
    async def script(world: World) -> None:
        for offset_ms in (_YEAR_MS, 0):
            world.clock_offsets_ms["n0"] = offset_ms
            await HttpClient(world.living[0], "crate").post("/write?db=doc", b"t v=1", {})
        assert await _read_later(world, f"{_COUNT} WHERE time < now()") == 1

    _run(script)


def test_an_alert_names_the_wrong_clock() -> None:
    async def script(scene: Scene) -> None:
        await scene.sql("CREATE ALERT a WITH (interval = '3s') AS SELECT host FROM t WHERE value > 9")
        await trio.sleep(4)
        scene.world.clock_offsets_ms[await scene.find_evaluator()] = -_YEAR_MS
        await wait_until(lambda: scene.receivers.list_firing() == ["CratepyClockWrong"])
        scene.world.clock_offsets_ms.clear()
        await scene.wait_changes("CratepyClockWrong", "firing", "resolved")

    play(script, nodes=3)


def test_an_alert_that_became_pending_in_the_future_fires() -> None:
    async def script(scene: Scene) -> None:
        scene.world.clock_offsets_ms["n0"] = _YEAR_MS
        await scene.sql("""CREATE ALERT a WITH (interval = '3s', "for" = '20s') AS SELECT host FROM t""")
        await scene.wait_changes("CratepyClockJumped", "firing")
        await scene.wait_for("SELECT state FROM sys.rules", ("pending",))
        scene.world.clock_offsets_ms.clear()
        await scene.wait_changes("a", "firing")
        await scene.wait_changes("CratepyClockJumped", "firing", "resolved")

    play(script)


def test_a_second_machine_that_was_off_for_a_day_holds_nothing_back() -> None:
    async def script(world: World) -> None:
        await _sql(world, _ROWS)
        other = next(node.name for node in world.living if not node.cluster.is_master)
        world.crash(other, is_power_cut=False)
        last_reading = ClockHistory(FIRST_WALL_MS - 24 * _HOUR_MS)
        with mock.patch.object(cluster_time, "load_history", return_value=last_reading):
            world.start(other)
            await wait_members(world, 2)
        await trio.sleep(5)
        await _sql(world, "INSERT INTO t VALUES (now() - INTERVAL '30 days 12 hours')")
        assert await _read_later(world, _COUNT) == 0
        assert not await _read_check(world, 133)

    _run(script, 2)


def test_a_login_of_the_console_from_next_year_ends_with_the_correction() -> None:
    async def script(world: World) -> None:
        await _sql(world, "CREATE USER ann PASSWORD 'secret'")
        cluster = world.living[0].cluster
        logins = ConsoleLogins(cluster, cluster.time, lifetime_s=3_600)
        world.clock_offsets_ms["n0"] = _YEAR_MS
        login = await logins.store(Login("ann", verifier=cluster.state.roles["ann"].password))
        world.clock_offsets_ms["n0"] -= _HOUR_MS // 2
        assert (await logins.admit(login.key, [login.cookie])).user == "ann"
        world.clock_offsets_ms.clear()
        with pytest.raises(Unauthorized):
            await logins.admit(login.key, [login.cookie])

    _run(script)
