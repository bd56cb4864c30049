"""Runs cratepy, Prometheus and VictoriaMetrics behind one interface, each with its default settings."""

from __future__ import annotations

import contextlib
import re
import shutil
import time
import urllib.parse
import urllib.request
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, Protocol

import numpy as np
import orjson
import pyarrow as pa

from benchmarks.series import programs
from benchmarks.series.workloads import Samples, Workload, digest_rows
from cratepy.telemetry.decoders.prometheus.messages import ReadResponse
from harness import prometheus
from harness.processes import START_TIMEOUT_S, Cluster, SqlError, free_ports, polls

TIMEOUT_S: Final = 3600
#: The samples that one request reads back.
_READ_SAMPLES: Final = 500_000
#: The labels, the times in milliseconds and the values of a series, or of a part of it.
_Series = tuple[Mapping[str, str], list[int], list[float]]


class WrongData(Exception):
    """A server has not returned what was written."""


class Server(Protocol):
    """A database that keeps its data from one start to the next."""

    name: str
    #: The address of each node.
    urls: list[str]

    def running(self) -> contextlib.AbstractContextManager[list[int]]:
        """Run the server during the block, and yield the ids of its processes."""

    def prepare(self, workload: Workload) -> None:
        """Create the workload's table if that is needed."""

    def refresh(self, workload: Workload) -> None:
        """Make all written rows visible to queries."""

    def merge(self, workload: Workload) -> None:
        """Write all rows to files, and merge those as far as the server can. The work may go on after the call."""

    def list_directories(self) -> list[Path]:
        """Return the directories whose files count."""

    def drop_uncounted(self) -> None:
        """Remove all other files of the stopped server, so that reading back proves that they were not needed."""

    def check(self, workload: Workload) -> None:
        """Read everything back. Raises WrongData."""


class Cratepy:
    """A cluster of cratepy. With several nodes, its tables have one replica by default."""

    def __init__(self, name: str, cluster: Cluster) -> None:
        self.name, self.cluster, self.node = name, cluster, cluster.nodes[0]
        self.urls = [node.url for node in cluster.nodes]

    @contextlib.contextmanager
    def running(self) -> Iterator[list[int]]:
        with self.cluster:
            self._wait_for_copies()
            yield [node.list_processes()[0].pid for node in self.cluster.nodes]

    def _wait_for_copies(self) -> None:
        for _ in polls(START_TIMEOUT_S, interval_s=0.1):
            with contextlib.suppress(SqlError):
                if self.node.sql("SELECT count(*) FROM sys.health WHERE health <> 'GREEN'")["rows"] == [[0]]:
                    return
        raise RuntimeError(f"the shards of {self.name} did not start")

    def prepare(self, workload: Workload) -> None:
        if workload.create:
            self.node.sql(workload.create)

    def refresh(self, workload: Workload) -> None:
        self._wait_for_copies()
        self.node.sql(f"REFRESH TABLE {workload.table}", timeout_s=TIMEOUT_S)

    def merge(self, workload: Workload) -> None:
        self.node.sql(f"OPTIMIZE TABLE {workload.table} WITH (max_num_segments = 1)", timeout_s=TIMEOUT_S)

    def list_directories(self) -> list[Path]:
        return [node.data for node in self.cluster.nodes]

    def drop_uncounted(self) -> None:
        """Keep everything, because every file counts."""

    def check(self, workload: Workload) -> None:
        if workload.rows is not None:
            pages = (self.node.sql(query, timeout_s=TIMEOUT_S)["rows"] for query in workload.rows.queries)
            if sum(map(digest_rows, pages)) != workload.rows.digest:
                raise WrongData(f"{self.name} returns other rows of {workload.table} than were written")
        else:
            assert workload.samples is not None
            _compare(self.name, _read_remotely(self.urls[0], workload.samples), workload.samples, tolerance=0)


class Prometheus:
    """Prometheus as a receiver of remote write.

    It keeps its newest hours in memory and in a log. A snapshot compacts them into a block at once, as time would, and
    only that block counts.
    """

    name = "Prometheus"

    def __init__(self, directory: Path) -> None:
        self._directory, self._data = directory, directory / "data"
        self.urls = [f"http://127.0.0.1:{free_ports(1)[0]}"]

    @contextlib.contextmanager
    def running(self) -> Iterator[list[int]]:
        self._data.mkdir(parents=True, exist_ok=True)
        (self._directory / "empty.yml").touch()
        flags = (
            f"--config.file={self._directory / 'empty.yml'}",
            f"--storage.tsdb.path={self._data}",
            f"--web.listen-address={self.urls[0].removeprefix('http://')}",
            "--web.enable-remote-write-receiver",
            "--web.enable-admin-api",
        )
        with (
            (self._directory / "log").open("ab") as log,
            programs.serving(programs.PROMETHEUS, flags, ready_url=f"{self.urls[0]}/-/ready", log=log) as pid,
        ):
            yield [pid]

    def prepare(self, workload: Workload) -> None:
        """Do nothing, because there are no tables."""

    def refresh(self, workload: Workload) -> None:
        """Do nothing, because samples are visible at once."""

    def merge(self, workload: Workload) -> None:
        _request(f"{self.urls[0]}/api/v1/admin/tsdb/snapshot", b"")

    def list_directories(self) -> list[Path]:
        return list(self._data.glob("snapshots/*"))

    def drop_uncounted(self) -> None:
        (snapshot,) = self.list_directories()
        kept = snapshot.rename(self._directory / "snapshot")
        shutil.rmtree(self._data)
        kept.rename(self._data)

    def check(self, workload: Workload) -> None:
        assert workload.samples is not None
        _compare(self.name, _read_remotely(self.urls[0], workload.samples), workload.samples, tolerance=0)


class VictoriaServer:
    """A single node of VictoriaMetrics or VictoriaLogs, which have the same flags and the same route for flushing."""

    program: programs.Program

    def __init__(self, directory: Path) -> None:
        self._directory, self._data = directory, directory / "data"
        self.urls = [f"http://127.0.0.1:{free_ports(1)[0]}"]

    @contextlib.contextmanager
    def running(self) -> Iterator[list[int]]:
        self._data.mkdir(parents=True, exist_ok=True)
        address = self.urls[0].removeprefix("http://")
        flags = f"-storageDataPath={self._data}", f"-httpListenAddr={address}", "-retentionPeriod=50y"
        with (
            (self._directory / "log").open("ab") as log,
            programs.serving(self.program, flags, ready_url=f"{self.urls[0]}/health", log=log) as pid,
        ):
            yield [pid]

    def refresh(self, workload: Workload) -> None:
        _request(f"{self.urls[0]}/internal/force_flush")


class VictoriaMetrics(VictoriaServer):
    """A single node of VictoriaMetrics. The caches that it saves when it stops do not count."""

    name = "VictoriaMetrics"
    program = programs.VICTORIA_METRICS
    #: It stores floats as decimals, which loses their last digits.
    _TOLERANCE: Final = 1e-9

    def prepare(self, workload: Workload) -> None:
        """Do nothing, because there are no tables."""

    def merge(self, workload: Workload) -> None:
        """Ask for merges until one part is left, because a single request can leave several."""
        for _ in polls(TIMEOUT_S, interval_s=0):
            time.sleep(1.1)  # The metrics are cached for a second.
            metrics = _request(f"{self.urls[0]}/metrics").decode()
            if re.search(r"^vm_active_(force_)?merges\S* [1-9]", metrics, re.MULTILINE):
                continue
            parts = sum(map(int, re.findall(r'^vm_parts\{type="storage/\w+"\} (\d+)', metrics, re.MULTILINE)))
            if parts == len(list(self._data.rglob("values.bin"))) == 1:
                return
            _request(f"{self.urls[0]}/internal/force_merge")
        raise RuntimeError("VictoriaMetrics did not finish its merge")

    def list_directories(self) -> list[Path]:
        return [path for path in self._data.iterdir() if path.name != "cache"]

    def drop_uncounted(self) -> None:
        shutil.rmtree(self._data / "cache")

    def check(self, workload: Workload) -> None:
        assert workload.samples is not None
        query = urllib.parse.urlencode({"match[]": '{__name__!=""}', "start": 1})
        with urllib.request.urlopen(f"{self.urls[0]}/api/v1/export?{query}", timeout=TIMEOUT_S) as reply:
            found = ((line["metric"], line["timestamps"], line["values"]) for line in map(orjson.loads, reply))
            _compare(self.name, found, workload.samples, tolerance=self._TOLERANCE)


def _request(url: str, body: bytes | None = None, headers: Mapping[str, str] | None = None) -> bytes:
    with urllib.request.urlopen(urllib.request.Request(url, body, dict(headers or {})), timeout=TIMEOUT_S) as reply:
        return reply.read()


def _read_remotely(url: str, samples: Samples) -> Iterator[_Series]:
    """Read all series with Prometheus' remote read, one range of time after another."""
    first_ms, last_ms = int(samples.times_ms.min()), int(samples.times_ms.max())
    width_ms = (last_ms - first_ms) // (1 + samples.values.size // _READ_SAMPLES) + 1
    for start_ms in range(first_ms, last_ms + 1, width_ms):
        query = prometheus.encode_query(start_ms, start_ms + width_ms - 1, [("__name__", "!=", "")])
        reply = _request(f"{url}/api/v1/read", prometheus.compress(query), prometheus.HEADERS)
        for series in ReadResponse.FromString(_decompress(reply)).results[0].timeseries:
            labels = {label.name: label.value for label in series.labels}
            yield labels, [one.timestamp for one in series.samples], [one.value for one in series.samples]


def _decompress(block: bytes) -> bytes:
    """Decompress a block of Snappy, which begins with its size as a varint."""
    digits = block[: next(index for index, byte in enumerate(block) if byte < 0x80) + 1]
    size = sum((byte & 0x7F) << 7 * index for index, byte in enumerate(digits))
    return pa.decompress(block, size, codec="snappy", asbytes=True)


def _compare(name: str, found: Iterator[_Series], wanted: Samples, *, tolerance: float) -> None:
    """Raise WrongData unless the series are the wanted ones. The tolerance is relative to a series' largest value."""
    parts: dict[frozenset[tuple[str, str]], list[np.ndarray]] = {}
    for labels, times_ms, values in found:
        parts.setdefault(frozenset(labels.items()), []).append(np.array([times_ms, values], float))
    if parts.keys() != {frozenset(labels.items()) for labels in wanted.labels}:
        raise WrongData(f"{name} returns {len(parts):,} series, which are not the {len(wanted.labels):,} written ones")
    for labels, times_ms, values in zip(wanted.labels, wanted.times_ms.T, wanted.values.T, strict=True):
        own = np.hstack(parts[frozenset(labels.items())])
        own = own[:, own[0].argsort()]
        if not np.array_equal(own[0], times_ms):
            raise WrongData(f"{name} returns other times of {labels}")
        if not np.allclose(own[1], values, rtol=0, atol=tolerance * np.abs(values).max()):
            raise WrongData(f"{name} returns other values of {labels}")
