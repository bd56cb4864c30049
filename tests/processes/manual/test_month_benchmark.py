"""The samples of the benchmark ``month`` get summaries and the right answers, with each protocol and no settings."""

import numpy as np
import pytest

from benchmarks.month import workload  # noqa: TID251 - it is the subject
from benchmarks.series.ingest import send  # noqa: TID251 - it is the subject
from harness.processes import Cluster
from tests.processes.promql_api import Api
from tests.promql.long_ranges import has_summaries

pytestmark = pytest.mark.processes


@pytest.mark.parametrize(
    ("protocol", "table"),
    [
        (workload.REMOTE_WRITE, "prometheus.samples"),
        pytest.param(workload.OTLP, "otel.metrics", marks=pytest.mark.long),
        pytest.param(workload.LINE_PROTOCOL, "telegraf.http", marks=pytest.mark.long),
    ],
)
def test_windows_of_days_agree_with_the_written_samples(protocol, table, tmp_path):
    hours = [hour[:3] for hour in workload.generate(1, is_untidy=True, hours=48)]
    times_ms = np.concatenate([series.times_ms for hour in hours for series in hour])
    values = np.concatenate([series.values for hour in hours for series in hour])
    with Cluster(tmp_path, size=1) as cluster:
        node = cluster.nodes[0]
        send(node.url, protocol.target, protocol.headers, map(protocol.encode, hours))
        node.sql(f"OPTIMIZE TABLE {table}")
        assert has_summaries(node)
        for window_hours in (40, 50):
            inside = values[times_ms > (workload.END_S - window_hours * workload.HOUR_S) * 1000]
            wanted = {"sum(count": len(inside), "sum(sum": inside.sum(), "max(max": inside.max()}
            for functions, value in wanted.items():
                query = f"{functions}_over_time(http_requests_total[{window_hours}h]))"
                assert Api(node).query(query, time=workload.END_S) == {"{}": value}
        cluster.discard()
