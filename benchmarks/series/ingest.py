"""Writes a workload to a server, and measures its processor time and its files in the same way for every server."""

from __future__ import annotations

import contextlib
import ctypes
import http.client
import itertools
import stat
import time
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.profiles import profile
from benchmarks.series.servers import TIMEOUT_S, Server
from benchmarks.series.workloads import Workload
from harness.processes import polls

#: A server is quiet if its files keep their size for this long, and it uses less than this share of a processor.
QUIET_S, _QUIET_SHARE = 1.0, 0.1
_LIBC: Final = ctypes.CDLL(None)
_HEADING: Final = ("bytes", "less empty", "CPU µs", "per second")


@dataclass(frozen=True, kw_only=True)
class Cost:
    """What one sample, line or row costs, on all nodes together."""

    #: The size of the files after the final merge.
    merged_bytes: float
    #: The merged size without the files that the empty server had, which do not grow with the data.
    added_bytes: float
    #: The processor time from the first request to the end of the final merge.
    cpu_us: float
    #: The rate at which the requests were acknowledged.
    per_second: float

    def __str__(self) -> str:
        figures = self.merged_bytes, self.added_bytes, self.cpu_us
        return "".join(f"{figure:12,.2f}" for figure in figures) + f"{self.per_second:12,.0f}"


def print_heading(title: str) -> None:
    print(f"  {title:<46}" + "".join(f"{name:>12}" for name in _HEADING), flush=True)


def measure(server: Server, workload: Workload, *, is_profiled: bool = False, quiet_s: float = QUIET_S) -> Cost:
    """Write the workload to an empty server, merge, and stop it. Then start it on the counted files and read back.

    Raises WrongData, so there is no figure for a server that has lost or changed anything.
    """
    with server.running() as pids:
        empty_bytes = count_bytes(server.list_directories())
        server.prepare(workload)
        send(server.urls[0], workload.target, workload.headers, workload.warm_up)
        server.refresh(workload)
        with profile(pids[0]) if is_profiled else contextlib.nullcontext():
            began, cpu_began_s = time.perf_counter(), cpu_seconds(pids)
            send_concurrently(server.urls, workload.target, workload.headers, workload.connections)
            wall_s = time.perf_counter() - began
            server.refresh(workload)
            server.merge(workload)
            wait_until_quiet(server, pids, quiet_s)
            cpu_merged_s = cpu_seconds(pids)
    merged_bytes = count_bytes(server.list_directories())
    server.drop_uncounted()
    with server.running():
        server.check(workload)
    timed = workload.count - workload.warm_up_count
    return Cost(
        merged_bytes=merged_bytes / workload.count,
        added_bytes=(merged_bytes - empty_bytes) / workload.count,
        cpu_us=(cpu_merged_s - cpu_began_s) / timed * 1e6,
        per_second=timed / wall_s,
    )


def send_concurrently(
    urls: Sequence[str], target: str, headers: Mapping[str, str], connections: Sequence[Sequence[bytes]]
) -> None:
    """Send the bodies of each connection in order. The connections go to the nodes in turn."""
    with ThreadPoolExecutor(len(connections)) as pool:
        list(pool.map(lambda url, bodies: send(url, target, headers, bodies), itertools.cycle(urls), connections))


def send(url: str, target: str, headers: Mapping[str, str], bodies: Iterable[bytes]) -> None:
    with contextlib.closing(http.client.HTTPConnection(url.removeprefix("http://"), timeout=TIMEOUT_S)) as connection:
        for body in bodies:
            connection.request("POST", target, body, dict(headers))
            reply = connection.getresponse()
            text = reply.read()
            if reply.status >= 300:
                raise RuntimeError(f"{url}{target} answers {reply.status}: {text[:500]!r}")


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the processor time of all threads of the processes, to the nanosecond. No server here has children."""
    total_s, clock = 0.0, ctypes.c_int()
    for pid in pids:
        if error := _LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
            raise OSError(error, f"process {pid} has no clock")
        total_s += time.clock_gettime(clock.value)
    return total_s


def count_bytes(directories: Iterable[Path]) -> int:
    """Return the size of all files below the directories. A file with several hard links counts once."""
    sizes = {}
    for directory in directories:
        # A running server can remove a file or a directory at any moment.
        with contextlib.suppress(FileNotFoundError):
            for path in (directory, *directory.rglob("*")):
                with contextlib.suppress(FileNotFoundError):
                    if stat.S_ISREG((status := path.lstat()).st_mode):
                        sizes[status.st_ino] = status.st_size
    return sum(sizes.values())


def wait_until_quiet(server: Server, pids: Sequence[int], quiet_s: float) -> None:
    """Wait until the server's background merges have ended."""
    for _ in polls(TIMEOUT_S, interval_s=0):
        size, cpu_s = count_bytes(server.list_directories()), cpu_seconds(pids)
        time.sleep(quiet_s)
        if cpu_seconds(pids) - cpu_s < _QUIET_SHARE * quiet_s and count_bytes(server.list_directories()) == size:
            return
    raise RuntimeError(f"{server.name} does not come to rest")
