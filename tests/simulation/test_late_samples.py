"""Tests that rules give the answers of a Prometheus that has all samples, although ours arrive late and in pieces."""

from __future__ import annotations

import json
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import pairwise
from unittest import mock

import pytest
import trio

from cratepy.telemetry.alerts.state_files import StateFiles
from harness.prometheus import HEADERS, compress, encode_series
from tests import effort
from tests.simulation.nodes.protocol_clients import HttpClient, Refused
from tests.simulation.nodes.rule_scenes import Scene, play
from tests.simulation.nodes.scenarios import wait_members, wait_until
from tests.simulation.nodes.scrapers import SCRAPE_S, Scraper

_FAULTS = ("stall", "restart", "quorum", "block", "all stall", "failover")
_SITES = ("east", "west")
_RATE = "sum(rate(accepted[30s]))"


@asynccontextmanager
async def _scrape(scene: Scene, gauges: dict[str, dict[str, float]], seed: int = 1) -> AsyncIterator[list[Scraper]]:
    """Run a sender for each site, with two equal counters around the site's gauges."""
    scrapers = [
        Scraper(scene, site, lambda now_s, site=site: {"accepted": now_s, **gauges[site], "stored": now_s}, seed=seed)
        for site in gauges
    ]
    async with trio.open_nursery() as nursery:
        for scraper in scrapers:
            nursery.start_soon(scraper.run)
        await trio.sleep(5.5 * SCRAPE_S)
        yield scrapers
        nursery.cancel_scope.cancel()


def _list_sent(scene: Scene) -> dict[str, list[str]]:
    """Return the changes that the webhook has got for each alert of a rule, without the repeated ones."""
    sent: dict[str, dict[tuple[str, str], None]] = {}
    for alert in scene.receivers.hooked:
        name = f"{alert['labels']['alertname']} {alert['labels'].get('site', '')}".strip()
        if not name.startswith("Cratepy"):
            sent.setdefault(name, {})[alert["status"], alert["startsAt"]] = None
    return {name: [status for status, _ in changes] for name, changes in sent.items()}


async def _go_through(scene: Scene, fault: str, scrapers: list[Scraper], draw: random.Random) -> None:
    world = scene.world
    killed = {
        "restart": world.names,
        "quorum": world.names[1:],
        "failover": [await scene.find_evaluator()],
    }
    for scraper in {"all stall": scrapers, "stall": scrapers[:1], "restart": scrapers[:1]}.get(fault, ()):
        scraper.is_stalled = True
    for name in killed.get(fault, ()):
        world.crash(name, is_power_cut=True)
    if fault == "block":
        await scene.sql('ALTER TABLE prometheus.samples SET ("blocks.write" = true)')
    await trio.sleep(draw.uniform(45, effort.choose(short=50, long=200)))
    if fault == "block":
        await scene.sql('ALTER TABLE prometheus.samples RESET ("blocks.write")')
    for name in killed.get(fault, ()):
        world.start(name)
    await wait_members(world, len(world.names))
    if fault == "restart":
        await trio.sleep(30)  # One sender is slow to come back.
    for scraper in scrapers:
        scraper.is_stalled = False


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=6))
def test_stalls_and_outages_change_no_alert_and_no_recorded_series(seed: int) -> None:
    draw = random.Random(seed)

    async def end_blip(gauges: dict[str, float]) -> None:
        await trio.sleep(15)
        gauges["blip"] = 0

    async def script(scene: Scene) -> None:
        gauges = {site: {"broken": 0.0, "blip": 0.0} for site in _SITES}
        expected = {"steady east": ["firing"], "steady west": ["firing"], "summed": ["firing"]}
        async with _scrape(scene, gauges, seed) as scrapers, trio.open_nursery() as nursery:
            await scene.sql(
                f"CREATE RULE GROUP sums WITH (interval = '13s') AS RECORD total AS PROMQL '{_RATE}'",
                """CREATE RULE GROUP alerts WITH (interval = '13s') AS
                ALERT steady AS PROMQL 'rate(accepted[30s]) > 0.9',
                ALERT summed AS PROMQL 'max_over_time(total[20s]) > 1.9',
                ALERT broken AS PROMQL 'broken == 1',
                ALERT slow AS PROMQL 'sum by (site) (rate(stored[40s])) < 0.8',
                ALERT brief WITH (for = '35s') AS PROMQL 'blip == 1',
                ALERT never AS PROMQL 'accepted != stored or absent_over_time(stored{site="east"}[30s])'""",
            )
            for fault in effort.choose(short=_FAULTS[:2], long=draw.sample(_FAULTS, len(_FAULTS))):
                gauges["east"]["blip"] = 1
                nursery.start_soon(end_blip, gauges["east"])
                await trio.sleep(draw.uniform(11, 15))
                for site, values in gauges.items():
                    values["broken"] = 1 - values["broken"]
                    expected.setdefault(f"broken {site}", []).append("firing" if values["broken"] else "resolved")
                await _go_through(scene, fault, scrapers, draw)
                end_ms = scene.now_ms
                await trio.sleep(55)
                assert _list_sent(scene) == expected, fault
            rows = await scene.sql(
                "REFRESH TABLE prometheus.samples",
                "SELECT time::bigint, value FROM prometheus.samples WHERE metric = 'total' ORDER BY time",
            )
        assert rows[-1][0] > end_ms
        assert max(later[0] - earlier[0] for earlier, later in pairwise(rows)) == 13_000
        assert [value for _, value in rows] == pytest.approx([2.0] * len(rows))

    play(script, nodes=effort.choose(short=1, long=3), seed=seed)


@pytest.mark.parametrize("keeps_samples", [True, False])
def test_a_scrape_whose_receipt_a_crash_has_lost_does_not_make_its_sender_look_alive(keeps_samples: bool) -> None:
    async def script(scene: Scene) -> None:
        world = scene.world
        async with _scrape(scene, {"east": {}, "west": {}}) as (east, _):
            await scene.sql(
                "CREATE ALERT slow WITH (interval = '5s') AS PROMQL 'count_over_time(stored[35s]) < 3'",
            )
            await trio.sleep(20)
            with mock.patch.object(
                StateFiles, "save_senders", autospec=True, side_effect=StateFiles.save_senders
            ) as save:
                await wait_until(lambda: save.called)
            await trio.sleep(SCRAPE_S - 0.5)  # One more scrape arrives before the next save.
            east.is_stalled, east.is_scraping = True, keeps_samples
            world.crash(world.names[0], is_power_cut=False)
            await trio.sleep(40)
            world.start(world.names[0])
            await trio.sleep(40)
            east.is_stalled, east.is_scraping = False, True
            await trio.sleep(12)
            assert _list_sent(scene) == {}

    play(script)


def test_a_vanished_target_fires_and_a_silent_sender_is_reported_and_given_up() -> None:
    async def script(scene: Scene) -> None:
        gauges = {"east": {"spare": 1.0}, "west": {"broken": 0.0}}
        async with _scrape(scene, gauges) as (east, _):
            await scene.sql(
                "SET GLOBAL alerts.max_sender_wait = '2m'",
                """CREATE RULE GROUP g WITH (interval = '10s') AS
                ALERT target AS PROMQL 'absent_over_time(spare[20s])',
                ALERT site AS PROMQL 'absent_over_time(stored{site="east"}[20s])',
                ALERT broken WITH (for = '30s') AS PROMQL 'broken == 1',
                ALERT summed AS PROMQL 'sum(broken) + count(stored) > 2',
                ALERT rows AS (SELECT * FROM t WHERE value > 7)""",
                "CREATE ALERT other WITH (interval = '10s') AS PROMQL 'stored < 0'",
            )
            del gauges["east"]["spare"]
            await trio.sleep(60)
            assert scene.receivers.list_firing() == ["target"]
            east.is_scraping = False
            await trio.sleep(30)
            gauges["west"]["broken"] = 1
            await scene.sql("UPDATE t SET value = 8")
            await trio.sleep(80)
            firing = {"broken", "rows", "target"}  # These do not depend on the silent sender.
            assert set(scene.receivers.list_firing()) == {*firing, "CratepySenderSilent"}
            await trio.sleep(55)
            assert set(scene.receivers.list_firing()) == {*firing, "CratepySenderSilent", "site", "summed"}
            east.is_scraping = True
            await wait_until(lambda: set(scene.receivers.list_firing()) == {*firing, "summed"})
            assert scene.receivers.list_changes("broken") == ["firing"]
            await scene.wait_changes("CratepySenderSilent", "firing", "resolved")

    play(script)


@pytest.mark.long
def test_a_stalled_collector_holds_up_only_the_rules_that_read_its_metrics() -> None:
    async def script(scene: Scene) -> None:
        gauges = {"east": {"broken": 0.0}}
        async with _scrape(scene, gauges):
            for _ in range(6):
                await scene.send_otlp_gauge("queue")
                await trio.sleep(5)
            await scene.sql(
                "CREATE ALERT broken WITH (interval = '10s') AS PROMQL 'broken == 1'",
                "CREATE ALERT queued WITH (interval = '10s') AS PROMQL 'max_over_time(queue[30s])'",
                "CREATE ALERT moved WITH (interval = '10s', query_offset = '1s') AS PROMQL 'max_over_time(queue[30s])'",
            )
            gauges["east"]["broken"] = 1
            await trio.sleep(55)
            assert _list_sent(scene) == {"broken east": ["firing"], "queued": ["firing"], "moved": ["firing"]}

    play(script)


def test_windows_that_equal_the_interval_miss_no_record() -> None:
    async def script(scene: Scene) -> None:
        client = HttpClient(scene.world.living[0], "crate")
        await client.post("/jsonlines", b'{"message": "started"}', {})
        await scene.sql(
            """CREATE ALERT panic WITH (interval = '2500ms') AS SELECT body, now()::bigint AS value FROM otel.logs
            WHERE time > now() - INTERVAL '2.5 seconds' AND body <> 'started'"""
        )
        await scene.wait_for("SELECT health FROM sys.rules", ("ok",))
        for number in range(30):
            await client.post("/jsonlines", json.dumps({"message": f"panic {number}"}).encode(), {})
            await trio.sleep(0.3)
        await scene.wait_for("SELECT count(DISTINCT labels['body']) FROM sys.alert_history", (30,))
        assert await scene.sql("SELECT count(DISTINCT value::bigint % 2500) FROM sys.alert_history") == [(1,)]

    play(script)


def test_refused_records_resolve_no_alert() -> None:
    async def script(scene: Scene) -> None:
        client = HttpClient(scene.world.living[0], "crate")
        await client.post("/jsonlines", b'{"message": "panic"}', {})
        await scene.sql(
            """CREATE ALERT panic WITH (interval = '5s') AS SELECT DISTINCT body FROM otel.logs
            WHERE time > now() - INTERVAL '15 seconds'""",
            'ALTER TABLE otel.logs SET ("blocks.write" = true)',
        )
        for _ in range(14):
            with pytest.raises(Refused, match="503"):
                await client.post("/jsonlines", b'{"message": "panic"}', {})
            await trio.sleep(5)
        assert scene.receivers.list_firing() == ["CratepySenderSilent", "panic"]
        await scene.sql('ALTER TABLE otel.logs RESET ("blocks.write")')
        await wait_until(lambda: not scene.receivers.list_firing())

    play(script)


def test_series_that_move_into_larger_requests_leave_no_silent_sender_behind() -> None:
    async def script(scene: Scene) -> None:
        async def send(numbers: range) -> None:
            series = (encode_series({"__name__": "m", "n": str(number)}, [(scene.now_ms, 1)]) for number in numbers)
            await HttpClient(scene.world.living[0], "crate").post("/api/v1/write", compress(b"".join(series)), HEADERS)

        await scene.sql("CREATE ALERT a WITH (interval = '20s') AS PROMQL 'count(m) > 300'")
        for numbers in [range(1)] * 4 + [range(300)] * 3 + [range(301)] * 5:
            await send(numbers)
            await trio.sleep(10)
        assert scene.receivers.list_firing() == ["a"]

    play(script)


def test_the_time_in_which_a_sender_was_down_fires_and_resolves_nothing() -> None:
    async def script(scene: Scene) -> None:
        gauges = {"east": {"blip": 1.0}}
        async with _scrape(scene, gauges) as (east,):
            await scene.sql(
                """CREATE RULE GROUP g WITH (interval = '4s') AS ALERT steady AS PROMQL 'rate(stored[25s])',
                ALERT brief WITH (for = '60s') AS PROMQL 'blip == 1',
                ALERT gone AS PROMQL 'absent_over_time(blip[25s])'"""
            )
            east.is_scraping = False
            await trio.sleep(55)
            east.is_scraping = True
            await trio.sleep(SCRAPE_S)
            gauges["east"]["blip"] = 0
            await trio.sleep(40)
            assert await scene.sql("SELECT count(*) FROM sys.checks WHERE id = 130 AND passed") == [(1,)]
            assert _list_sent(scene) == {"steady east": ["firing"]}

    play(script, hold_ms=30_000)
