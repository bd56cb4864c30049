"""Compares the count of active series with a dictionary, and tests the rate of rows on a simulated clock."""

import contextlib
import random
from types import SimpleNamespace

import numpy as np
import trio
import trio.testing

from cratepy.errors import TooManyRequests
from cratepy.model.catalog.roles import UserLimits
from cratepy.protocols.decoding.batches import Outcome
from cratepy.telemetry.ingest.quotas import ActiveSeries, Quota
from tests.named_limits import limits


def test_active_series_are_always_admitted_and_new_ones_while_there_is_room():
    rng, series, seen, now_s = random.Random(5), ActiveSeries(), {}, 0
    for _ in range(300):
        now_s += rng.randrange(500)
        keys, count_max = rng.choices(range(-20, 20), k=rng.randrange(15)), rng.choice((5, 12))
        seen = {key: at for key, at in seen.items() if at > now_s - limits.SERIES_ACTIVE_S}
        for key in keys:
            if key in seen or len(seen) < count_max:
                seen[key] = now_s
        admitted = series.admit(np.array(keys, np.int64), count_max=count_max, now_s=now_s)
        assert admitted.tolist() == [key in seen for key in keys]


def test_requests_that_are_larger_than_the_burst_pass_at_the_rate():
    async def main():
        quota, passed_at = Quota(UserLimits(rows_per_s_max=10)), []
        await trio.sleep(1000)
        for second in range(100):
            with contextlib.suppress(TooManyRequests):
                await quota.charge([SimpleNamespace(rows=range(300))], Outcome())
                passed_at.append(second)
            await trio.sleep(1)
        assert passed_at == [0, 21, 51, 81]

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
