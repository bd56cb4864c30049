"""Tests that waiting for one sender neither hides nor delays an outage that the others report."""

from __future__ import annotations

from collections.abc import Callable

import pytest
import trio

from harness.prometheus import HEADERS, STALE, compress, encode_series
from tests.simulation.nodes.protocol_clients import HttpClient
from tests.simulation.nodes.rule_scenes import Scene, play

_PERIOD_S = 10
_GROUP = """CREATE RULE GROUP g WITH (interval = '20s') AS
    RECORD "host:used" WITH (labels = {kind = 'cpu'}) AS PROMQL 'sum by (host) (cpu_used)',
    RECORD "host:share" AS PROMQL 'host:used{kind="cpu"} / 100',
    ALERT recorded AS PROMQL 'host:share > 0.9',
    ALERT filtered AS PROMQL 'host:share{host="east"} > 0.9',
    ALERT thin AS PROMQL 'count_over_time(cpu_used[1m]) < 3',
    ALERT rows AS (SELECT tags['host'] AS machine, max(used) AS value FROM doc.cpu
        WHERE time > now() - INTERVAL '1 minute' GROUP BY 1 HAVING max(used) > 90 OR count(*) < 3),
    ALERT total AS (SELECT count(*) AS value FROM doc.cpu
        WHERE time > now() - INTERVAL '40 seconds' HAVING count(*) < 5)"""


class Hosts:
    """Agents of one user at one address, which send line protocol to different nodes."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self.used = {"east": 1, "west": 1}
        self.lag_ms = {"east": 0, "west": 0}

    async def send_for(self, seconds: int, before_each: Callable[[], None] = lambda: None) -> None:
        for _ in range(seconds // _PERIOD_S):
            before_each()
            for host, used in self.used.items():
                line = f"cpu,host={host} used={used} {self._scene.now_ms - self.lag_ms[host]}000000"
                node = self._scene.world.living[0 if host == "east" else -1]
                await HttpClient(node, "crate").post("/write?db=doc", line.encode(), {})
            await trio.sleep(_PERIOD_S)


def _list_fired(scene: Scene) -> set[str]:
    labels = (alert["labels"] for alert in scene.receivers.hooked)
    return {f"{each['alertname']} {each.get('host') or each.get('machine', '')}".strip() for each in labels}


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.long)])
def test_a_retired_host_holds_up_no_alert_of_another_and_can_be_forgotten(nodes: int) -> None:
    async def script(scene: Scene) -> None:
        hosts = Hosts(scene)
        await hosts.send_for(60)
        await scene.sql(_GROUP)
        await hosts.send_for(20)
        del hosts.used["east"]
        await hosts.send_for(50)
        hosts.used["west"] = 99
        await hosts.send_for(50)
        assert _list_fired(scene) == {"CratepySenderSilent", "recorded west", "rows west"}
        await scene.sql("SET GLOBAL alerts.max_sender_wait = 0")
        await hosts.send_for(10)
        await scene.sql("RESET GLOBAL alerts.max_sender_wait")
        await hosts.send_for(30)
        assert scene.receivers.list_firing() == ["recorded", "rows", "total"]
        assert scene.receivers.list_changes("recorded") == scene.receivers.list_changes("rows") == ["firing"]

    play(script, nodes=nodes)


@pytest.mark.long
@pytest.mark.parametrize(
    "query",
    [
        "PROMQL 'cpu_used > 90'",
        "SELECT tags['host'] AS host, count(*) AS n FROM cpu WHERE time > now() - INTERVAL '5 minutes' GROUP BY 1",
    ],
)
def test_the_time_that_one_host_has_lost_counts_for_the_alerts_of_another(query: str) -> None:
    async def script(scene: Scene) -> None:
        hosts = Hosts(scene)
        hosts.used = {"east": 99, "west": 99}
        await hosts.send_for(50)
        await scene.sql(f"CREATE ALERT busy WITH (interval = '10s', for = '3m') AS {query}")
        await hosts.send_for(20)
        del hosts.used["east"]
        await hosts.send_for(130)
        hosts.used["east"] = 99
        await hosts.send_for(70)
        assert _list_fired(scene) == {"CratepySenderSilent", "busy west"}

    play(script)


@pytest.mark.long
def test_a_host_that_falls_behind_slowly_is_reported_and_holds_up_no_other() -> None:
    async def script(scene: Scene) -> None:
        def fall_behind() -> None:
            hosts.lag_ms["east"] += 4_000

        hosts = Hosts(scene)
        await hosts.send_for(60)
        await scene.sql("CREATE ALERT busy WITH (interval = '20s') AS PROMQL 'cpu_used > 90'")
        await hosts.send_for(400, fall_behind)
        hosts.used["west"] = 99
        await hosts.send_for(50, fall_behind)
        assert _list_fired(scene) == {"CratepySenderSilent", "busy west"}

    play(script)


@pytest.mark.long
def test_a_pod_that_was_replaced_is_not_taken_for_one_of_the_stalled_sender() -> None:
    async def script(scene: Scene) -> None:
        async def send(scrapes: int, **pods_by_host: dict[str, float]) -> None:
            for _ in range(scrapes):
                for host, pods in pods_by_host.items():
                    series = b"".join(
                        encode_series({"__name__": "errors", "host": host, "pod": pod}, [(scene.now_ms, value)])
                        for pod, value in pods.items()
                    )
                    await HttpClient(scene.world.living[0], "crate").post("/api/v1/write", compress(series), HEADERS)
                await trio.sleep(_PERIOD_S)

        await send(4, east={"a": 0}, west={"old": 0})
        await scene.sql("CREATE ALERT failing WITH (interval = '10s') AS PROMQL 'sum by (host) (errors) > 0'")
        await send(1, east={"a": 0}, west={"old": STALE, "new": 0})
        await send(2, east={"a": 0}, west={"new": 0})
        await send(5, west={"new": 1})
        assert _list_fired(scene) == {"failing west"}

    play(script)


@pytest.mark.long
def test_a_sum_over_a_retired_host_fires_after_the_longest_wait_despite_a_restart() -> None:
    async def script(scene: Scene) -> None:
        hosts = Hosts(scene)
        await hosts.send_for(90)
        await scene.sql(
            """CREATE RULE GROUP g WITH (interval = '15s') AS ALERT summed AS PROMQL 'sum(cpu_used) > 90',
            ALERT gone AS PROMQL 'absent(cpu_used{host="east"})'"""
        )
        hosts.used = {"west": 99}
        await hosts.send_for(170)
        scene.world.crash(scene.world.names[0], is_power_cut=False)
        await scene.start()
        await hosts.send_for(470)
        assert scene.receivers.list_firing() == ["CratepySenderSilent", "gone", "summed"]

    play(script)
