"""The short form of ``make soak``, and proof that it notices growth."""

import pytest

from tests.soak.run import run_soak
from tests.soak.trends import compare_quarters


@pytest.mark.processes
@pytest.mark.long
def test_a_short_soak_finds_nothing(tmp_path):
    findings, samples = run_soak(tmp_path, seconds=90, kills=2)
    assert not findings, "\n\n".join(findings)
    assert samples


def test_only_growth_in_the_second_half_is_a_trend():
    def sample(step):
        flat = {"threads": 20, "descriptors a shard": 4, "files a shard": 30 if step == 50 else 9}
        return flat | {"memory (MiB)": 200 + 5 * step, "query (ms)": min(step, 30)}

    trends = compare_quarters([sample(step) for step in range(60)])
    assert [trend.name for trend in trends if not trend.is_flat] == ["memory (MiB)"]
