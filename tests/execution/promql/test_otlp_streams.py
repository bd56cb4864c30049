"""Checks that the streams of a series stay together when a long range is thinned and read in many chunks."""

import pytest

from tests.execution.scan.test_series_filters import connect
from tests.named_limits import limits
from tests.simulation.nodes.scripts import run_local_script

_TABLE = """CREATE TABLE otel.metrics (time timestamptz, start_time timestamptz, metric text, kind text,
    temporality text, series_id bigint, attributes object (ignored), resource object (ignored), value double,
    PRIMARY KEY (series_id, time)) CLUSTERED BY (series_id) INTO 1 SHARDS WITH (sort_key = 'metric, series_id, time')"""
#: Job j has j hosts, which each count one a second, and whose points two replicas have both stored.
_ROWS = """INSERT INTO otel.metrics SELECT t * 600000 + h, {start}, 'n', 'sum', '{temporality}', h * 100 + j * 10 + r,
    {{copy = r}}, {{"service.name" = j, host = h}}, {value}
    FROM generate_series(1, 400) AS a (t), generate_series(1, 4) AS b (j), generate_series(1, 4) AS c (h),
    generate_series(1, 2) AS d (r) WHERE h <= j"""


@pytest.mark.parametrize(
    ("temporality", "start", "value"),
    [
        ("cumulative", "h", "t * 600 + h * 1e6"),
        pytest.param("cumulative", "h + t * t % 7 * 5000", "t * 600 + h * 1e6", marks=pytest.mark.long),
        ("delta", "(t - 1) * 600000 + h", "600"),
    ],
)
def test_hosts_add_up_and_replicas_do_not(tmp_path, monkeypatch, temporality, start, value):
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 1024)
    monkeypatch.setattr(limits, "PROMQL_CHUNK_VALUES", 64)
    monkeypatch.setattr(limits, "PROMQL_CHUNK_SAMPLES", 500)
    monkeypatch.setattr(limits, "LONG_SERIES_SAMPLES", 50)

    async def script(node):
        run = connect(node)
        await run(_TABLE)
        await run(_ROWS.format(temporality=temporality, start=start, value=value))
        await run("OPTIMIZE TABLE otel.metrics")
        for copies in (2, 1):
            for function in ("rate", "irate"):
                query = f"promql('{function}(n[10h])', 50000000, 230000000, INTERVAL '25 hours')"
                found = await run(f"SELECT labels['job'], value FROM {query} ORDER BY 1")
                assert found == [(str(job), pytest.approx(job)) for job in range(1, 5) for _ in range(3 * copies)]
            await run("SET GLOBAL promql.replica_label = 'copy'")

    run_local_script(script, tmp_path)


@pytest.mark.parametrize("start", ["1", "NULL"])
@pytest.mark.parametrize("host", ["t * t % 7", "t / 144 % 2"])
def test_a_counter_whose_resource_varies_counts_once_in_a_thinned_range(tmp_path, monkeypatch, host, start):
    monkeypatch.setattr(limits, "LONG_SERIES_SAMPLES", 50)

    async def script(node):
        run = connect(node)
        await run(_TABLE)
        await run(
            f"INSERT INTO otel.metrics SELECT t * 60000, {start}, 'n', 'sum', 'cumulative', {host}, {{}}, "
            f"{{host = {host}}}, t * 60 FROM generate_series(1, 4000) AS a (t)"
        )
        await run("OPTIMIZE TABLE otel.metrics")
        found = await run("SELECT value FROM promql('rate(n[10h])', 50000000, 230000000, INTERVAL '25 hours')")
        assert found == [(pytest.approx(1),)] * 3

    run_local_script(script, tmp_path)
