"""Writes a million active series to a node with little memory, and replaces a tenth of them before each scrape."""

from __future__ import annotations

import re
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import numpy as np

from benchmarks.machine_data.workload import START_MS
from benchmarks.series import ingest
from benchmarks.series.servers import TIMEOUT_S, Cratepy, WrongData
from benchmarks.series.workloads import CONNECTIONS, SCRAPE_INTERVAL_MS, encode_head, encode_requests
from harness import prometheus
from harness.processes import peak_memory_mib

LIMIT_MIB: Final = 2048
SERIES_PER_POD: Final = 100
#: A pod is replaced after this many scrapes, and its successor has other labels.
_POD_SCRAPES: Final = 10
_TABLE: Final = "prometheus.samples"


@dataclass(frozen=True, kw_only=True)
class Outcome:
    series: int
    samples: int
    cpu_us: float
    per_second: float
    merged_bytes: float
    #: The most memory that was resident, with and without mapped files, up to the end of the final merge.
    peak_mib: float
    unmapped_peak_mib: float


def measure(server: Cratepy, *, pods: int, scrapes: int) -> Outcome:
    """Write and merge the samples. Raises WrongData unless each pod then has its series, samples and sum of values."""
    node, wanted, wall_s = server.node, dict[str, list[float]](), 0.0
    with server.running() as pids:
        with peak_memory_mib(node) as unmapped_peak_mib:
            cpu_began_s = ingest.cpu_seconds(pids)
            for scrape in range(scrapes):
                bodies = _encode_scrape(scrape, pods, wanted)
                connections, began = [bodies[turn::CONNECTIONS] for turn in range(CONNECTIONS)], time.perf_counter()
                ingest.send_concurrently(server.urls, "/api/v1/write", prometheus.HEADERS, connections)
                wall_s += time.perf_counter() - began
            node.sql(f"REFRESH TABLE {_TABLE}", timeout_s=TIMEOUT_S)
            node.sql(f"OPTIMIZE TABLE {_TABLE} WITH (max_num_segments = 1)", timeout_s=TIMEOUT_S)
            cpu_s = ingest.cpu_seconds(pids) - cpu_began_s
        (peak_kib,) = re.findall(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{pids[0]}/status").read_text())
        query = f"SELECT labels['pod'], count(DISTINCT series_id), count(*), sum(value) FROM {_TABLE} GROUP BY 1"
        if {pod: figures for pod, *figures in node.sql(query, timeout_s=TIMEOUT_S)["rows"]} != wanted:
            raise WrongData(f"{server.name} returns other samples of the pods than were written")
    samples = pods * SERIES_PER_POD * scrapes
    return Outcome(
        series=len(wanted) * SERIES_PER_POD,
        samples=samples,
        cpu_us=cpu_s / samples * 1e6,
        per_second=samples / wall_s,
        merged_bytes=ingest.count_bytes(server.list_directories()) / samples,
        peak_mib=int(peak_kib) / 1024,
        unmapped_peak_mib=unmapped_peak_mib(),
    )


def _encode_scrape(scrape: int, pods: int, wanted: dict[str, list[float]]) -> list[bytes]:
    """Return the requests of one scrape of all pods, and add its samples to each pod's figures in ``wanted``."""
    metrics = [
        prometheus.encode_labels({"__name__": f"http_figure_{number % 20}_total", "code": str(200 + number // 20)})
        for number in range(SERIES_PER_POD)
    ]
    shape = pods, SERIES_PER_POD
    rates = np.random.default_rng(0).integers(100, size=shape)
    values = rates * scrape + np.random.default_rng(scrape).integers(rates + 1)
    heads = []
    for slot, total in enumerate(values.sum(axis=1).tolist()):
        generation = (scrape + slot) // _POD_SCRAPES
        pod = f"service-{slot % 300}-{(generation * pods + slot) * 2654435761 % 2**32:08x}"
        address = f"10.{generation % 256}.{slot // 256 % 256}.{slot % 256}:8080"
        target = {"instance": address, "job": f"service-{slot % 300}", "namespace": f"team-{slot % 30}", "pod": pod}
        encoded = prometheus.encode_labels(target)
        heads += (encode_head(metric + encoded) for metric in metrics)
        figures = wanted.setdefault(pod, [SERIES_PER_POD, 0, 0])
        figures[1:] = figures[1] + SERIES_PER_POD, figures[2] + total
    times_ms = START_MS + scrape * SCRAPE_INTERVAL_MS + np.arange(pods) * SCRAPE_INTERVAL_MS // pods
    return encode_requests(heads, times_ms.repeat(SERIES_PER_POD), values.ravel())
