"""Records real scrapes of this machine with node_exporter, and keeps them below ``build`` for later runs."""

from __future__ import annotations

import re
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import numpy as np
import orjson

from benchmarks.machine_data.workload import START_MS
from benchmarks.series.programs import NODE_EXPORTER, serving
from benchmarks.series.workloads import Samples
from harness.environments import ROOT
from harness.processes import free_ports

#: Each line is a scrape: its time in milliseconds, and its lines of samples.
RECORDING: Final = ROOT / "build" / "series" / "scrapes.jsonl"
INTERVAL_S: Final = 1
#: These collectors only read files, and work on every Linux machine.
_COLLECTORS: Final = (
    "cpu diskstats entropy filefd filesystem loadavg meminfo netdev netstat os pressure schedstat sockstat softnet "
    "stat time timex udp_queues uname vmstat"
)
_LABEL: Final = re.compile(r'(\w+)="((?:[^"\\]|\\.)+)"')


def load(count: int, path: Path = RECORDING) -> Samples:
    """Return the first ``count`` scrapes, and record them if the file has fewer.

    The times keep their real jitter. Series that are missing from a scrape are left out, and so are those with a NaN,
    which VictoriaMetrics does not store.
    """
    if not path.exists() or len(path.read_bytes().splitlines()) < count:
        print(f"recording {count * INTERVAL_S:,} seconds of scrapes into {path} …", file=sys.stderr, flush=True)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"\n".join(map(orjson.dumps, _record(count))))
    times, texts = zip(*map(orjson.loads, path.read_bytes().splitlines()[:count]), strict=True)
    scrapes = [dict(line.rsplit(" ", 1) for line in lines) for lines in texts]
    names = [name for name in scrapes[0] if all(scrape.get(name, "NaN") != "NaN" for scrape in scrapes)]
    values = np.array([[float(scrape[name]) for name in names] for scrape in scrapes])
    times_ms = np.array(times) - times[0] + START_MS
    return Samples([_parse_labels(name) for name in names], np.broadcast_to(times_ms[:, None], values.shape), values)


def _record(count: int) -> Iterator[tuple[int, list[str]]]:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    flags = [f"--web.listen-address={address}", "--collector.disable-defaults"]
    flags += (f"--collector.{name}" for name in _COLLECTORS.split())
    with serving(NODE_EXPORTER, flags, ready_url=f"http://{address}/", log=subprocess.DEVNULL):
        began = time.monotonic()
        for number in range(count):
            time.sleep(max(0, began + number * INTERVAL_S - time.monotonic()))
            time_ms = time.time_ns() // 10**6
            with urllib.request.urlopen(f"http://{address}/metrics", timeout=60) as reply:
                yield time_ms, [line for line in reply.read().decode().splitlines() if not line.startswith("#")]


def _parse_labels(series: str) -> dict[str, str]:
    """Return the labels that are not empty, with the two that Prometheus adds to a scrape."""
    name, _, labels = series.partition("{")
    return {"__name__": name, **dict(_LABEL.findall(labels)), "instance": "host-0.example.com:9100", "job": "node"}
