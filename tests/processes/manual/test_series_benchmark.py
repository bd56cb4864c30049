"""The series benchmark reads back what it writes, notices wrong data, and counts every file once."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from benchmarks.options import Options  # noqa: TID251
from benchmarks.series import ingest, programs, report, scrapes, workloads  # noqa: TID251 - it is the subject
from benchmarks.series.servers import Cratepy, Prometheus, VictoriaMetrics, WrongData  # noqa: TID251
from harness import prometheus
from harness.processes import Cluster

pytestmark = pytest.mark.processes

_WORKLOADS = {
    "samples": lambda: workloads.remote_write(workloads.fleet(3, hosts=2)),
    "lines": lambda: workloads.lines(3, hosts=5),
    "devices": lambda: workloads.devices(3, count=400),
}


def _change_one_value(workload: workloads.Workload) -> workloads.Workload:
    """Return the workload with the same requests, and with an expectation that they do not meet."""
    samples, rows = workload.samples, workload.rows
    if samples is not None:
        samples = replace(samples, values=samples.values.copy())
        samples.values[-1, -1] = samples.values[-1, -1] * 1.001 + 1
    return replace(workload, samples=samples, rows=rows and replace(rows, digest=rows.digest + 1))


@pytest.mark.parametrize(
    "name", ["samples", *(pytest.param(name, marks=pytest.mark.long) for name in ("lines", "devices"))]
)
def test_a_workload_is_measured_and_read_back(name: str, tmp_path: Path) -> None:
    server, workload = Cratepy("cratepy", Cluster(tmp_path, size=1)), _WORKLOADS[name]()
    cost = ingest.measure(server, workload, quiet_s=0.05)
    assert 0 < cost.added_bytes < cost.merged_bytes
    assert cost.cpu_us > 0
    with server.running(), pytest.raises(WrongData):
        server.check(_change_one_value(workload))


@pytest.mark.long
@pytest.mark.parametrize(
    ("create", "program"), [(Prometheus, programs.PROMETHEUS), (VictoriaMetrics, programs.VICTORIA_METRICS)]
)
def test_a_peer_answers_from_the_counted_files(
    create: Callable[[Path], Prometheus | VictoriaMetrics], program: programs.Program, tmp_path: Path
) -> None:
    if program.find() is None:
        pytest.skip(f"{program.package} is not installed")
    server, workload = create(tmp_path), _WORKLOADS["samples"]()
    assert ingest.measure(server, workload, quiet_s=0.2).added_bytes > 0
    with server.running(), pytest.raises(WrongData, match="other values"):
        server.check(_change_one_value(workload))


def test_requests_are_those_of_the_plain_encoder() -> None:
    labels, times_ms, values = {"__name__": "up", "job": "x" * 200}, [2**35, 2**42 - 1], [-0.0, 0.1]
    heads = [workloads.encode_head(prometheus.encode_labels(labels))] * 2
    plain = b"".join(prometheus.encode_series(labels, [sample]) for sample in zip(times_ms, values, strict=True))
    assert workloads.encode_requests(heads, np.array(times_ms), np.array(values)) == [prometheus.compress(plain)]


def test_a_recording_keeps_its_jitter_and_its_complete_series(tmp_path: Path) -> None:
    (path := tmp_path / "scrapes.jsonl").write_text(
        r'[5000, ["a{x=\"1 2\",y=\"\"} 1", "b 2", "c 3"]]' + "\n" + r'[6003, ["a{x=\"1 2\",y=\"\"} 1e3", "c NaN"]]'
    )
    samples = scrapes.load(2, path)
    assert [(labels["__name__"], labels["x"], "y" in labels) for labels in samples.labels] == [("a", "1 2", False)]
    assert samples.values.tolist() == [[1], [1000]]
    assert np.diff(samples.times_ms, axis=0).tolist() == [[1003]]


def test_a_file_with_two_names_counts_once(tmp_path: Path) -> None:
    (tmp_path / "inner").mkdir()
    (tmp_path / "one").write_bytes(b"12345")
    (tmp_path / "inner" / "two").write_bytes(b"123")
    (tmp_path / "inner" / "link").hardlink_to(tmp_path / "one")
    assert ingest.count_bytes([tmp_path]) == 8


def test_missing_peers_are_named_before_anything_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(programs, "_ROOT", tmp_path)
    with pytest.raises(SystemExit, match="apt-get install --no-install-recommends victoria-metrics`"):
        report.run(Options(parts=["logs", "remote_write"], without=["Prometheus"]))
