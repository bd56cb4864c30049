"""Tests the watermarks of senders against a model of Prometheus' queues, which knows what has not been delivered."""

from __future__ import annotations

import math
import random
from collections.abc import Sequence

import pytest

from cratepy.model.catalog.names import RelationName
from cratepy.telemetry.alerts.senders import Progress, Senders
from cratepy.telemetry.alerts.timing import Backlog, find_hole_start
from cratepy.telemetry.ingest.receipts import Receipt
from tests import effort
from tests.named_limits import limits

TABLE = RelationName("prometheus", "samples")


def add(senders: Senders, second: int, samples: Sequence[tuple[int, int]], connection: str, **more: bool) -> None:
    """Add a request with samples, each of which is a time in seconds and a series."""
    times_ms = [1000 * time_s for time_s, _ in samples]
    lowest = sorted(series for _, series in samples)[: limits.RECEIPT_SERIES]
    senders.add(
        Receipt(1000 * second, min(times_ms), max(times_ms), lowest, tables=(TABLE,), connection=connection, **more)
    )


def assess(senders: Senders, second: int) -> Progress:
    return senders.assess(1000 * second, wait_ms=limits.SENDER_WAIT_MS)[TABLE]


class Agent:
    """Scrapes some targets into parallel queues, each sending a full batch, or what it has after five seconds."""

    def __init__(self, draw: random.Random, name: str) -> None:
        self._draw = draw
        self._name = name
        self._targets = [
            (draw.randrange(15), [draw.getrandbits(60) for _ in range(draw.randint(5, 60))])
            for _ in range(draw.choice((1, 2, 8)))
        ]
        self.queues: list[list[tuple[int, int]]] = [[] for _ in range(draw.choice((1, 1, 3)))]
        self._flush_s = [draw.randrange(5) for _ in self.queues]

    def step(self, senders: Senders, second: int, *, is_stalled: bool) -> None:
        for offset_s, all_series in self._targets:
            for series in all_series if second % 15 == offset_s else ():
                self.queues[series % len(self.queues)].append((second, series))
        for number, queue in enumerate(self.queues):
            while not is_stalled and (len(queue) >= 40 or second >= self._flush_s[number]):
                self._flush_s[number] = second + 5
                if queue:
                    add(senders, second, queue[:40], f"{self._name} {self._draw.randrange(len(self.queues))}")
                del queue[:40]


@pytest.mark.parametrize("seed", effort.seeds(short=20, long=500))
def test_a_watermark_passes_no_missing_sample_and_is_at_most_half_a_minute_old(seed: int) -> None:
    draw = random.Random(seed)
    senders = Senders()
    agents = [Agent(draw, name) for name in "ab"]
    stall = range(draw.randint(150, 180), draw.randint(190, 400))
    for second in range(450):
        for agent in agents:
            agent.step(senders, second, is_stalled=agent is agents[0] and second in stall)
        if second > 100:
            ready_s = min(assess(senders, second).watermark_ms - 1, 1000 * second - limits.RULE_DELAY_MS) / 1000
            assert all(queue[0][0] > ready_s for agent in agents for queue in agent.queues if queue)
            if not stall.start <= second <= stall.stop + 20:
                assert second - ready_s <= 30


def test_nobody_waits_for_an_import_a_single_request_or_a_target_that_has_ended() -> None:
    senders = Senders()
    add(senders, 1000, [(1000, 1)], "once")
    for second in range(1000, 1100, 10):
        add(senders, second, [(second - 900, 2)], "import")
        add(senders, second, [(second, 3)], "ended", is_final=second == 1090)
    assert assess(senders, 1200) == Progress()


@pytest.mark.parametrize(("gone", "is_waiting"), [(2, False), (3, True)])
def test_a_fleet_does_not_wait_for_a_few_hosts(gone: int, is_waiting: bool) -> None:
    senders = Senders()
    for second in range(0, 200, 10):
        for host in range(gone if second > 100 else 0, 2 * limits.FLEET_SENDERS):
            add(senders, second, [(second, host)], f"host {host}")
    progress = assess(senders, 195)
    assert (progress.watermark_ms < 110_000, bool(progress.silent)) == (is_waiting, is_waiting)


def test_senders_are_bounded_given_up_and_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "USER_SENDERS_MAX", 4)
    senders = Senders()
    for second in range(1000):
        add(senders, second, [(second, 0), (second, second)], f"connection {second}")
        add(senders, second, [(second, -1 - second)], f"stranger {second}")
    assert len(senders.list_all()) == 4
    assert len(senders.list_all()[0].links) <= limits.SENDER_LINKS_MAX
    assert assess(senders, 1590).watermark_ms < 1_000_000
    assert assess(senders, 1610).watermark_ms == math.inf
    assert assess(senders, 1610).silent
    senders.forget_old(limits.SENDER_KEPT_MS_MAX)
    assert not senders.list_all()


@pytest.mark.parametrize(("behind_ms", "is_overloaded"), [(90_000, False), (110_000, True)])
def test_a_group_stops_catching_up_if_it_gains_nothing(behind_ms: int, is_overloaded: bool) -> None:
    backlog = Backlog()
    backlog.note(now_ms=0, behind_ms=100_000)
    backlog.note(now_ms=limits.RULE_GAP_MS, behind_ms=behind_ms)
    assert backlog.is_overloaded == is_overloaded


def test_senders_that_leave_one_after_the_other_do_not_hold_alerts_for_good() -> None:
    holes = [(1_000, 600_000), (5_000, 615_000), (300_000, 900_000)]
    times_ms = range(10_000, 900_000, 10_000)
    assert [ms for ms in times_ms if not find_hole_start(holes, time_ms=ms, interval_ms=10_000)] == [620_000]


@pytest.mark.parametrize("order", ["by time", "by series"])
def test_a_backfill_up_to_the_present_is_not_missed_afterwards(order: str) -> None:
    senders = Senders()
    for step in range(6):
        second = 5000 + step
        samples = [(4955 + 10 * step, 1)] if order == "by time" else [(0, step), (second, step)]
        add(senders, second, samples, "backfill")
    assert assess(senders, 5100) == Progress()


def test_a_backfill_of_the_series_of_two_senders_does_not_make_them_one() -> None:
    senders = Senders()
    for second in range(5000, 5200, 10):
        add(senders, second, [(second, 1)], "west")
        if second <= 5100:
            add(senders, second, [(second, 2)], "east")
        add(senders, second, [(second - 5000, 1), (second - 5000, 2)], "backfill")
    assert assess(senders, 5195).stopped_ms == 5_100_000


def test_a_job_that_sends_every_few_minutes_delays_no_rule_until_it_is_overdue() -> None:
    senders = Senders()
    for second in range(0, 3001, 300):
        add(senders, second, [(second, 1)], "job", has_several_requests=True)
    assert assess(senders, 3290).watermark_ms >= 3_290_000 - limits.RULE_DELAY_MS
    assert assess(senders, 3500).silent


def test_a_lag_that_grows_slowly_does_not_become_usual() -> None:
    senders = Senders()
    for step in range(1000):
        add(senders, 10 * step, [(9 * step, 1)], "overloaded")
    progress = assess(senders, 9995)
    assert progress.silent
    assert progress.watermark_ms == math.inf
