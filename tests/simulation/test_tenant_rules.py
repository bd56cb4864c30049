"""Tests that a tenant's rules wait for, and name, only the agents whose rows its views show."""

from __future__ import annotations

import pytest
import trio

from tests.simulation.nodes.protocol_clients import HttpClient
from tests.simulation.nodes.rule_scenes import Scene, play

_OWN = "FROM metrics.cpu WHERE tags['tenant'] = current_user"
_RECENT = "time > now() - INTERVAL '30 seconds'"
_TOTAL = f"SELECT max(used) AS value FROM portal.cpu WHERE {_RECENT} HAVING max(used) > 90"
_VIEWS = {
    "no series": (f"cpu AS SELECT time, used {_OWN}", _TOTAL),
    "aggregate": (
        f"cpu AS SELECT max(used) AS value {_OWN} AND {_RECENT}",
        "SELECT * FROM portal.cpu WHERE value > 90",
    ),
    "ratio": (
        f"cpu AS SELECT 100 * count(*) FILTER (WHERE used > 90) / count(*) AS value {_OWN} AND {_RECENT}",
        "SELECT * FROM portal.cpu WHERE value > 90",
    ),
    "inventory": (
        "cpu AS SELECT host, value FROM generate_series(1, 500) hosts (host) "
        f"LEFT JOIN (SELECT 500 AS host, max(used) AS value {_OWN} AND {_RECENT}) latest USING (host)",
        "SELECT value FROM portal.cpu WHERE value > 90",
    ),
    "function": (
        "cpu AS SELECT value FROM promql('max_over_time(cpu_used[30s])', schema => 'metrics') "
        "WHERE labels['tenant'] = current_user",
        "SELECT * FROM portal.cpu WHERE value > 90",
    ),
    "members": (
        "cpu AS SELECT c.* FROM metrics.cpu c WHERE c.tags['tenant'] IN (SELECT name FROM members "
        "WHERE name = current_user)",
        _TOTAL,
    ),
    "promql": (
        f"samples AS SELECT time, 'used' AS metric, tags AS labels, used AS value {_OWN}",
        "PROMQL 'max(max_over_time(used[30s])) > 90'",
    ),
}


async def _send(scene: Scene, seconds: int, **agents: str) -> None:
    for _ in range(seconds // 10):
        for user, lines in agents.items():
            await HttpClient(scene.world.living[0], user).post("/write?db=metrics", lines.encode(), {})
        await trio.sleep(10)


async def _set_up(scene: Scene, view: str, query: str, **agents: str) -> None:
    await scene.sql(*(f"CREATE USER {user}" for user in ("acme", *agents)))
    await scene.sql(f"GRANT INSERT ON SCHEMA metrics TO {', '.join(agents)}")
    await _send(scene, 60, **agents)
    await scene.sql("CREATE TABLE members AS SELECT 'acme' AS name", f"CREATE VIEW portal.{view}")
    await scene.sql("GRANT ALL ON SCHEMA portal TO acme", "GRANT FILES TO acme")
    await scene.sql_as("acme", f"CREATE ALERT portal.busy WITH (interval = '20s') AS {query}")


async def _observe(scene: Scene) -> tuple[list[str], list[str]]:
    """Return the alerts that fire, and the users of the agents that the group reports as silent."""
    firing = await scene.sql("SELECT name FROM sys.alerts WHERE state = 'firing'")
    (state,) = scene.world.living[0].statements.for_sessions.rule_states.values()
    return [name for (name,) in firing], [alert.labels.get("user", "") for alert in state.built_in]


@pytest.mark.parametrize("view", _VIEWS)
def test_only_the_tenants_own_agent_holds_up_its_rule(view: str) -> None:
    async def script(scene: Scene) -> None:
        await _set_up(scene, *_VIEWS[view], ours="cpu,tenant=acme used=1", theirs="cpu,tenant=globex used=1")
        await _send(scene, 40, ours="cpu,tenant=acme used=1")
        await _send(scene, 60, ours="cpu,tenant=acme used=99")
        assert await _observe(scene) == (["busy"], [])
        await trio.sleep(100)
        assert await _observe(scene) == (["busy"], ["ours"])

    play(script)


def test_an_agent_of_many_tenants_is_waited_for_even_if_none_of_its_known_series_is_visible() -> None:
    async def script(scene: Scene) -> None:
        shared = "disk,tenant=globex used=1\ncpu,tenant=acme used="  # A receipt has the series of the first table.
        theirs = "\n".join(f"cpu,tenant=globex,core={core} used=1" for core in range(20))
        await _set_up(scene, *_VIEWS["no series"], shared=f"{shared}1", theirs=theirs)
        await _send(scene, 40, shared=f"{shared}1")
        await _send(scene, 60, shared=f"{shared}99")
        assert await _observe(scene) == (["busy"], [])
        await trio.sleep(100)
        assert await _observe(scene) == (["busy"], [""])

    play(script)


def test_a_tenants_own_view_does_not_make_another_agent_visible() -> None:
    async def script(scene: Scene) -> None:
        await _set_up(scene, *_VIEWS["no series"], ours="cpu,tenant=acme used=1", theirs="cpu,tenant=globex used=1")
        for statement in (
            "CREATE VIEW portal.noisy AS SELECT count(*) + random() AS value FROM portal.cpu",
            "DROP ALERT portal.busy",
            "CREATE ALERT portal.busy WITH (interval = '20s') AS SELECT * FROM portal.noisy",
        ):
            await scene.sql_as("acme", statement)
        await _send(scene, 100, ours="cpu,tenant=acme used=1")
        assert await _observe(scene) == (["busy"], [])

    play(script)


def test_a_stopped_host_of_a_tenant_holds_up_no_alert_of_its_other_hosts() -> None:
    async def script(scene: Scene) -> None:
        query = f"SELECT tags['host'] AS host FROM portal.cpu WHERE {_RECENT} GROUP BY 1 HAVING max(used) > 90"
        line = "cpu,tenant=acme,host={} used={}".format
        await _set_up(scene, f"cpu AS SELECT * {_OWN}", query, east=line("east", 1), west=line("west", 1))
        await _send(scene, 40, west=line("west", 1))
        await _send(scene, 60, west=line("west", 99))
        assert await _observe(scene) == (["busy"], ["east"])

    play(script)


def test_a_lagging_agent_is_waited_for_if_the_view_shows_only_recent_rows() -> None:
    async def script(scene: Scene) -> None:
        view = f"cpu AS SELECT time, used {_OWN} AND time > now() - INTERVAL '20 seconds'"
        query = f"SELECT count(*) AS value FROM portal.cpu WHERE {_RECENT} AND time <= now() HAVING count(*) = 0"
        await _set_up(scene, view, query, ours="cpu,tenant=acme used=1")
        start_ms = scene.world.living[0].statements.for_sessions.clock.wall_ms()
        for step in range(12):
            await _send(scene, 10, ours=f"cpu,tenant=acme used=1 {start_ms + 1_000 * step}000000")
            assert (await _observe(scene))[0] == []

    play(script)
