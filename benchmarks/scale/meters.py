"""Measures the processor time and the traffic of each node, and the share of its work under the interpreter's lock.

The traffic is read with ``ss`` (iproute2). The lock is sampled with py-spy, and left out if that is not installed.
"""

from __future__ import annotations

import contextlib
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from harness.processes import Node

_SAMPLES_PER_S: Final = 50
#: With fewer samples, a share would be mostly chance.
_SAMPLES_MIN: Final = 20
#: One established socket in the output of ``ss -HOtinp``.
_SOCKET: Final = re.compile(
    r":(?P<own>\d+) +\S+:(?P<peer>\d+) .*?pid=(?P<pid>\d+),"
    r".*? bytes_sent:(?P<sent>\d+).*? data_segs_out:(?P<segments>\d+)"
)


@dataclass(frozen=True)
class Usage:
    """What each node used for some work. ``lock_share`` is that of the first node, or None if it is unknown."""

    cpu_s: list[float]
    sent_bytes: list[int]
    #: The TCP segments with data that it sent to other nodes. On loopback, a message of up to 64 KiB is one segment.
    messages: list[int]
    lock_share: float | None

    def __str__(self) -> str:
        lock = "unknown" if self.lock_share is None else f"{self.lock_share:.0%}"
        return (
            f"CPU s: {' '.join(f'{seconds:.2f}' for seconds in self.cpu_s)}; "
            f"MB sent to nodes: {' '.join(f'{sent / 1e6:.1f}' for sent in self.sent_bytes)}; "
            f"messages: {' '.join(map(str, self.messages))}; under the lock: {lock}"
        )


def measure_usage(nodes: Sequence[Node], work: Callable[[], object], *, samples_lock: bool = True) -> Usage:
    """Do the work, and return what the nodes used meanwhile.

    The share under the lock compares two samplings of the first node: of the thread that holds the lock, and of all
    threads that run or wait for a processor. A crowded machine inflates both alike.
    """
    pids = [node.list_processes()[0].pid for node in nodes]
    with contextlib.ExitStack() as stack:
        locked, active = (
            stack.enter_context(_count_samples(pids[0], *options)) if samples_lock else []
            for options in (["--gil"], [])
        )
        traffic_before, cpu_before = read_traffic(nodes), list(map(read_cpu_seconds, pids))
        work()
        cpu_s = [read_cpu_seconds(pid) - before for pid, before in zip(pids, cpu_before, strict=True)]
        traffic = read_traffic(nodes) - traffic_before
    share = min(1.0, sum(locked) / sum(active)) if sum(active) >= _SAMPLES_MIN else None
    return Usage(cpu_s, [traffic[pid, "sent"] for pid in pids], [traffic[pid, "segments"] for pid in pids], share)


def read_cpu_seconds(pid: int) -> float:
    """Return the processor time of a process. Its clock (``clock_getcpuclockid``) is finer than the ticks in /proc."""
    return time.clock_gettime(~pid << 3 | 2)


def read_traffic(nodes: Sequence[Node]) -> Counter[tuple[int, str]]:
    """Return the bytes (``sent``) and the ``segments`` that each pid has sent on its connections to other nodes."""
    ports = {node.transport_port for node in nodes}
    traffic = Counter[tuple[int, str]]()
    for found in _SOCKET.finditer(subprocess.check_output(["ss", "-HOtinp", "state", "established"], text=True)):
        if ports & {int(found["own"]), int(found["peer"])}:
            traffic.update({(int(found["pid"]), name): int(found[name]) for name in ("sent", "segments")})
    return traffic


@contextlib.contextmanager
def _count_samples(pid: int, *options: str) -> Iterator[list[int]]:
    """Sample a process during the block. The yielded list is then filled with the count of each stack."""
    counts: list[int] = []
    if shutil.which("py-spy") is None:
        yield counts
        return
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        path = Path(directory) / "samples"
        command = f"py-spy record --nonblocking --format raw --rate {_SAMPLES_PER_S} --pid {pid} -o {path}".split()
        with subprocess.Popen([*command, *options], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as spy:
            assert spy.stdout is not None
            spy.stdout.readline()  # py-spy prints a line once it samples.
            try:
                yield counts
            finally:
                spy.send_signal(signal.SIGINT)
                spy.communicate()
        if path.exists():
            counts += (int(line.rpartition(" ")[2]) for line in path.read_text(errors="replace").splitlines())
