"""Random PromQL queries over random samples get the answers of Debian's Prometheus, on one node and on three.

``tests/promql`` generates both. A failure shows the request; ``--seed`` repeats a nightly run.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import math
import shutil
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from cratepy.functions.promql.thinning import NEEDS
from harness.processes import START_TIMEOUT_S, Cluster, free_ports, polls
from harness.prometheus import HEADERS, compress
from tests import effort
from tests.promql import samples
from tests.promql.long_ranges import has_summaries, list_used_ways
from tests.promql.queries import Generator, Request

pytestmark = pytest.mark.processes

SCHEMA = "promql_comparison"
#: The samples are written in this many parts. All but the last are merged into segments, or all stay in the head.
_PARTS = 3
_WRONG_VALUE = -123_456.0


@pytest.fixture(scope="module")
def prometheus(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of an empty Prometheus, whose look-back excludes its start as that of version 3 does."""
    if (program := shutil.which("prometheus")) is None:
        pytest.skip("needs Prometheus: apt-get install -y prometheus")
    directory, address = tmp_path_factory.mktemp("prometheus"), f"127.0.0.1:{free_ports(1)[0]}"
    (directory / "prometheus.yml").touch()
    flags = (
        *("--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"),
        *("--web.enable-remote-write-receiver", "--enable-feature=native-histograms"),
        "--query.lookback-delta=299999ms",
    )
    with subprocess.Popen([program, *flags], cwd=directory, stderr=subprocess.DEVNULL) as process:
        try:
            for _ in polls(START_TIMEOUT_S, interval_s=0.05):
                assert process.poll() is None
                with contextlib.suppress(OSError), urllib.request.urlopen(f"http://{address}/-/ready", timeout=5):
                    break
            yield f"http://{address}"
        finally:
            process.kill()


@pytest.fixture(scope="module")
def datasets(prometheus: str) -> dict[int, samples.Dataset]:
    """The samples of each seed, which Prometheus has."""
    generated = {seed: samples.generate(seed) for seed in effort.seeds(short=2, long=16)}
    for message in _encode_parts(generated):
        _write(f"{prometheus}/api/v1/write", message)
    return generated


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("size", "has_segments", "grouped"),
    [
        ("_one_node", True, ""),
        pytest.param("_three_nodes", True, "", marks=pytest.mark.long),
        ("_one_node", False, ""),
        ("_three_nodes", True, "*, !b"),
    ],
)
def test_random_queries_get_the_answers_of_prometheus(
    size: str,
    has_segments: bool,
    grouped: str,
    prometheus: str,
    datasets: dict[int, samples.Dataset],
    request: pytest.FixtureRequest,
) -> None:
    nodes = request.getfixturevalue(size).nodes
    tables = f"{SCHEMA}.samples, {SCHEMA}.histograms"
    count = effort.choose(short=40, long=250)
    requests = {}
    for seed, dataset in datasets.items():
        generator = Generator(dataset, seed * 10 + len(nodes))
        requests[seed] = [generator.request() for _ in range(count)]

    def ask_node(number: int, asked: Request) -> dict[str, Any]:
        return _ask(f"{nodes[number % len(nodes)].url}/api/v1/{asked.path}?schema={SCHEMA}", asked)

    nodes[0].sql("SET GLOBAL ingest.number_of_shards = 0")
    request.addfinalizer(lambda: nodes[0].sql("RESET GLOBAL ingest.number_of_shards"))
    if grouped:
        nodes[0].sql(f"SET GLOBAL ingest.grouped_targets = '{grouped}'")
        request.addfinalizer(lambda: nodes[0].sql("RESET GLOBAL ingest.grouped_targets"))
    for number, message in enumerate(_encode_parts(datasets)):
        if number:
            nodes[0].sql(f"REFRESH TABLE {tables}")
        if number and has_segments:
            nodes[0].sql(f"OPTIMIZE TABLE {tables}")
        if number == _PARTS - 1:
            # Some queries fill the caches before the last samples and series arrive, which those must not hide.
            for of_seed in requests.values():
                for index in range(0, count, 4):
                    ask_node(index, of_seed[index])
        _write(f"{nodes[number % len(nodes)].url}/api/v1/write?schema={SCHEMA}", message)
    nodes[0].sql(f"REFRESH TABLE {tables}")
    failures, filled = [], 0
    for seed, of_seed in requests.items():
        for number, asked in enumerate(of_seed):
            wanted = _ask(f"{prometheus}/api/v1/{asked.path}", asked)
            found = ask_node(number, asked)
            filled += bool(wanted.get("data", {}).get("result"))
            if problem := find_difference(found, wanted, is_ordered=asked.is_ordered):
                failures.append(f"seed {seed}: {asked.form}: {problem}")
    nodes[0].sql(f"DROP TABLE {tables}")
    assert not failures, f"{len(failures)} answers differ:\n" + "\n".join(sorted(failures, key=len)[:10])
    assert filled > count * len(datasets) / 2, "most queries should have a result"


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_table_gives_the_answers_of_prometheus_while_it_grows(
    prometheus: str, datasets: dict[int, samples.Dataset], tmp_path: Path
) -> None:
    with Cluster(tmp_path) as cluster:
        first = cluster.nodes[0]
        for message in _encode_parts(datasets):
            _write(f"{first.url}/api/v1/write", message)
        first.sql("REFRESH TABLE prometheus.samples, prometheus.histograms")
        first.sql("SET GLOBAL cluster.auto_shards.interval = '500ms', cluster.auto_shards.rows_per_second = 1")
        times = first.sql("SELECT min(time) FROM prometheus.samples GROUP BY time_partition")["rows"]
        fewest = "SELECT min(number_of_shards) FROM sys.auto_shards WHERE table_name = 'samples'"
        generators = itertools.cycle([Generator(dataset, seed) for seed, dataset in datasets.items()])
        answers = Counter[int]()
        for number, _ in enumerate(polls(600, interval_s=0)):
            node = cluster.nodes[number % 3]
            # The load is rows that are rewritten as they are, so that the answers stay the same.
            node.sql("UPDATE prometheus.samples SET value = value WHERE time = ANY(?)", [[time for (time,) in times]])
            asked = next(generators).request()
            found, wanted = (_ask(f"{url}/api/v1/{asked.path}", asked) for url in (node.url, prometheus))
            assert not find_difference(found, wanted, is_ordered=asked.is_ordered), asked.form
            answers[node.sql(fewest)["rows"][0][0]] += 1
            if answers[3] == 100:
                break
        assert answers[1] > 0
        assert answers[3] == 100


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("summaries", "size"),
    [("on", 1), pytest.param("off", 1, marks=pytest.mark.long), pytest.param("on", 3, marks=pytest.mark.long)],
)
def test_long_ranges_with_late_and_deleted_samples_get_the_answers_of_prometheus(
    summaries: str, size: int, prometheus: str, datasets: dict[int, samples.Dataset], tmp_path: Path
) -> None:
    cluster = Cluster(tmp_path, size=size)
    for node in cluster.nodes:
        node.patcher = ("tests.promql.long_ranges", summaries)
    failures = []
    with cluster:
        node = cluster.nodes[0]
        node.sql("SET GLOBAL ingest.number_of_shards = 0")
        disturbed = {seed: _disturb(dataset) for seed, dataset in datasets.items()}
        for message in _encode_parts({seed: timely for seed, (timely, _) in disturbed.items()}):
            _write(f"{node.url}/api/v1/write", message)
            node.sql("OPTIMIZE TABLE prometheus.samples, prometheus.histograms")
        for message in _encode_parts({seed: late for seed, (_, late) in disturbed.items()}):
            _write(f"{node.url}/api/v1/write", message)
        assert node.sql("DELETE FROM prometheus.samples WHERE value = ?", [_WRONG_VALUE])["rowcount"]
        node.sql("REFRESH TABLE prometheus.samples, prometheus.histograms")
        assert any(map(has_summaries, cluster.nodes)) == (summaries == "on")
        for seed, dataset in datasets.items():
            generator = Generator(dataset, seed)
            drawn = [generator.request() for _ in range(effort.choose(short=10, long=150))]
            for asked in (*drawn, *_list_wide_windows(dataset, seed)):
                found, wanted = (_ask(f"{url}/api/v1/{asked.path}", asked) for url in (node.url, prometheus))
                if problem := find_difference(found, wanted, is_ordered=asked.is_ordered):
                    failures.append(f"seed {seed}: {asked.form}: {problem}")
        ways = list_used_ways(tmp_path)
        cluster.discard()
    assert not failures, f"{len(failures)} answers differ:\n" + "\n".join(sorted(failures, key=len)[:10])
    assert ways >= {"cached", "streamed"}
    assert ("summarized" in ways) == (summaries == "on")


def _disturb(dataset: samples.Dataset) -> tuple[samples.Dataset, samples.Dataset]:
    """Return the samples that arrive in time, among which are wrong ones to be deleted, and those that come late."""
    timely = []
    late = []
    for number, (labels, points) in enumerate(dataset.series):
        middle = len(points) // 2
        if number % 7 == 0:
            late.append((labels, points[middle : middle + 2]))
            timely.append((labels, points[:middle] + points[middle + 2 :]))
        elif number % 7 == 1 and points:
            timely.append((labels, [*points[:middle], (points[middle][0] - 1, _WRONG_VALUE), *points[middle:]]))
        else:
            timely.append((labels, points))
    return replace(dataset, series=timely), replace(dataset, series=late)


def _list_wide_windows(dataset: samples.Dataset, seed: int) -> Iterator[Request]:
    """Yield a query of each function that is thinned, with windows that hold whole stretches."""
    end_s = (samples.START_MS + samples.SPAN_MS) // 1000
    times = {"start": str(end_s - 120), "end": str(end_s), "step": "60"}
    for function in sorted(NEEDS.keys() - {"first_over_time"}):  # Prometheus 2 lacks that one.
        metric = "total" if function in ("rate", "increase") else ("gauge", "odd")[seed % 2]
        query = f"{function}({dataset.prefix}{metric}[{(70, 45, 30)[seed % 3]}m500ms])"
        yield Request("query_range", {"query": query, **times}, is_ordered=False)


def test_differences_are_noticed() -> None:
    def reply(*series: tuple[str, str]) -> dict[str, Any]:
        result = [{"metric": {"job": job}, "value": [5, value]} for job, value in series]
        return {"status": "success", "data": {"resultType": "vector", "result": result}}

    wanted = reply(("a", "1"), ("b", "NaN"))
    assert not find_difference(reply(("b", "NaN"), ("a", "1.0000000000001")), wanted, is_ordered=False)
    assert find_difference(reply(("b", "NaN"), ("a", "1")), wanted, is_ordered=True)
    for found in (
        reply(("a", "1.0001"), ("b", "NaN")),
        reply(("a", "1"), ("b", "+Inf")),
        reply(("a", "1"), ("c", "NaN")),
        reply(("a", "1")),
        {"status": "error", "errorType": "execution", "error": ""},
    ):
        assert find_difference(found, wanted, is_ordered=False)


def _encode_parts(datasets: dict[int, samples.Dataset]) -> Iterator[bytes]:
    bounds = [samples.START_MS + samples.SPAN_MS * part // _PARTS for part in range(_PARTS + 1)]
    for start, end in itertools.pairwise(bounds):
        yield b"".join(dataset.encode(start, end) for dataset in datasets.values())


def _write(url: str, message: bytes) -> None:
    urllib.request.urlopen(urllib.request.Request(url, compress(message), HEADERS), timeout=120).close()


def _ask(url: str, request: Request) -> dict[str, Any]:
    try:
        reply = urllib.request.urlopen(url, urllib.parse.urlencode(request.form).encode(), timeout=120)
    except urllib.error.HTTPError as error:
        reply = error
    with reply:
        return json.load(reply)


def find_difference(found: dict[str, Any], wanted: dict[str, Any], *, is_ordered: bool) -> str | None:
    """Return how one reply differs from another. Errors only have to be of the same type."""
    assert wanted.get("errorType") != "bad_data", wanted
    if "error" in (found["status"], wanted["status"]):
        is_same = found.get("errorType") == wanted.get("errorType")
        return None if is_same else f"{found.get('error', 'a result')} instead of {wanted.get('error', 'a result')}"
    ours, theirs = found["data"], wanted["data"]
    if theirs["resultType"] == ours["resultType"] != "scalar" and not is_ordered:
        ours, theirs = (
            side | {"result": sorted(side["result"], key=lambda series: sorted(series["metric"].items()))}
            for side in (ours, theirs)
        )
    return _compare(ours, theirs, "data")


def _compare(found: Any, wanted: Any, path: str) -> str | None:
    if isinstance(wanted, dict) and isinstance(found, dict) and found.keys() == wanted.keys() and path[-6:] != "metric":
        where = f"{wanted['metric']}" if "metric" in wanted else path
        return next(filter(None, (_compare(found[key], wanted[key], f"{where}.{key}") for key in wanted)), None)
    if isinstance(wanted, list) and isinstance(found, list) and len(found) == len(wanted):
        pairs = enumerate(zip(found, wanted, strict=True))
        return next(
            filter(None, (_compare(*pair, f"{path}[{index}]") for index, pair in pairs if pair[0] != pair[1])), None
        )
    if found == wanted:
        return None
    if isinstance(wanted, str) and isinstance(found, str) and not path.endswith("resultType"):
        if math.isclose(float(found), float(wanted), rel_tol=1e-7, abs_tol=1e-7):
            return None
    return f"{path} is {str(found)[:300]} instead of {str(wanted)[:300]}"
