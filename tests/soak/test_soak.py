"""``make soak`` notices growth, and a node forgets the tables that are dropped."""

import pytest

from harness.processes import polls
from tests.soak.nodes import SMALL_LIMITS, SmallCluster, SmallNode, read_metrics
from tests.soak.trends import GROWTH_MAX, Fill, Sample, compare_quarters, describe_caches


@pytest.mark.processes
def test_a_dropped_table_and_its_partitions_leave_the_caches(tmp_path, monkeypatch):
    monkeypatch.setattr(SmallNode, "limits", SMALL_LIMITS | {"SWEEP_INTERVAL_S": 0.1})
    with SmallCluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes

        def read_sizes():
            metrics = read_metrics(node)
            return [metrics[f"cache_size {name}"] for name in ("partitions", "table_layouts")]

        node.sql("CREATE TABLE t (day INT, n INT) PARTITIONED BY (day) CLUSTERED INTO 1 SHARDS")
        node.sql("INSERT INTO t VALUES (1, 1), (2, 2)")
        node.sql("SELECT sum(n) FROM t")
        assert all(read_sizes())
        node.sql("DROP TABLE t")
        assert any(read_sizes() == [0, 0] for _ in polls(30))


def test_only_growth_in_the_second_half_is_a_trend():
    def sample(step):
        flat = dict.fromkeys(GROWTH_MAX, 20) | {"files a shard": 30 if step == 50 else 9}
        return Sample(flat | {"private memory (MiB)": 200 + step, "query (ms)": min(step, 30)}, {})

    trends = compare_quarters([sample(step) for step in range(60)])
    assert [trend.name for trend in trends if not trend.is_flat] == ["private memory (MiB)"]


@pytest.mark.parametrize(("records", "is_flat"), [(lambda step: 4 * (step > 45), True), (lambda step: step, False)])
def test_commit_records_may_be_those_of_a_running_commit_but_must_not_pile_up(records, is_flat):
    samples = [Sample(dict.fromkeys(GROWTH_MAX, 20) | {"commit records": records(step)}, {}) for step in range(60)]
    assert all(trend.is_flat for trend in compare_quarters(samples)) == is_flat


def test_the_report_names_the_caches_that_filled_late_or_never():
    limits = {"early": 10, "late": 40, "never": 99}
    fills = ({name: Fill(min(step, one), one, step >= one) for name, one in limits.items()} for step in range(60))
    assert list(describe_caches([Sample({}, one) for one in fills]))[-1].endswith(": late, never")
