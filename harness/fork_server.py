"""Starts node processes by forking a process that has already imported cratepy, which saves most of a start.

A forked node is a process like any other: it runs ``cratepy start``, has its own pid, and can be stopped, frozen and
killed. It inherits the server's environment and hash seed, so :class:`ForkServers` takes turns among several servers.

For each node, the client sends the server the command line, the node's log file and one end of a pipe. The server forks
a supervisor, which forks the node and writes two numbers to the pipe: the node's pid, and later its exit status.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import gc
import importlib
import json
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Sequence
from typing import IO, Final

#: Consecutive nodes come from different servers, so the nodes of a cluster hash strings differently, as real ones do.
SERVERS: Final = 3
#: What nearly every node imports on first use, sooner or later. None of these starts a thread.
USUAL_MODULES: Final = (
    "cratepy.execution.external.arrow_columns",
    "cratepy.execution.promql.stages",
    "cratepy.runtime.loop_thread",
    "cratepy.telemetry.decoders.line_protocol.batches",
    "cratepy.telemetry.api.handlers",
    "datafusion",
    "numpy.ma",
    "numpy.random",
    "prometheus_client",
    "pyarrow.compute",
    "pyarrow.json",
)
#: Tells a node that nobody will read its exit status. Other processes ignore this signal.
_EXIT_QUICKLY: Final = signal.SIGURG
_REQUEST_BYTES_MAX: Final = 1 << 16


class ForkedProcess:
    """A forked node, with the methods of ``subprocess.Popen`` that are used for nodes."""

    def __init__(self, reports: int) -> None:
        self._reports = reports
        self.returncode: int | None = None

    @functools.cached_property
    def pid(self) -> int:
        """The process id. It is read on first use, so that several servers can be importing at the same time."""
        return self._read_number()

    def poll(self) -> int | None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """Return the exit status. Raises ``subprocess.TimeoutExpired`` if the process is still running by then."""
        if self.returncode is None:
            command = f"process {self.pid}"  # The pid precedes the status in the pipe.
            reports = select.poll()
            reports.register(self._reports, select.POLLIN)
            if not reports.poll(None if timeout is None else timeout * 1000):
                raise subprocess.TimeoutExpired(command, timeout or 0)
            self.returncode = self._read_number()
            os.close(self._reports)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def skip_finalization(self) -> None:
        """Let the node, once it has stopped, exit without freeing its modules, which costs as much as its start."""
        self.send_signal(_EXIT_QUICKLY)

    def _read_number(self) -> int:
        if not (data := os.read(self._reports, 4)):
            raise RuntimeError("the fork server has ended")
        return int.from_bytes(data, signed=True)


class ForkServers:
    """The client of the fork servers. Each server starts on first use and runs until :meth:`close`."""

    def __init__(self, preloaded: Sequence[str] = ()) -> None:
        """``preloaded`` names modules that the servers import, although a node would do so only on first use."""
        self._command = [sys.executable, "-m", __name__, *preloaded]
        self._surroundings = _get_surroundings()
        self._servers: list[tuple[subprocess.Popen[bytes], socket.socket]] = []
        self._started = 0
        self._lock = threading.Lock()

    def can_start(self, settings: Sequence[str]) -> bool:
        """Return True if a forked node with these settings would be the same as one that is started afresh."""
        if sys.platform != "linux":  # macOS has no SOCK_SEQPACKET, and its system libraries do not survive a fork.
            return False
        # The memory limit configures the allocators, which read their options when they are imported.
        return _get_surroundings() == self._surroundings and not any(one.startswith("memory.limit") for one in settings)

    def start(self, arguments: Sequence[str], log: IO[bytes]) -> ForkedProcess:
        """Run a module with its arguments, as ``python -m`` does, in a new process that writes to the log."""
        with self._lock:
            if len(self._servers) < SERVERS:
                ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
                with theirs:
                    self._servers.append((subprocess.Popen(self._command, stdin=theirs), ours))
            _, requests = self._servers[self._started % SERVERS]
            self._started += 1
        reading, writing = os.pipe()
        socket.send_fds(requests, [json.dumps(arguments).encode()], [log.fileno(), writing])
        os.close(writing)
        return ForkedProcess(reading)

    def close(self) -> None:
        for process, requests in self._servers:
            requests.close()
            process.wait()


def _get_surroundings() -> tuple[str, dict[str, str]]:
    """Return the working directory and the environment, without the variable that pytest changes for each test."""
    return os.getcwd(), {name: value for name, value in os.environ.items() if name != "PYTEST_CURRENT_TEST"}


def _serve() -> list[str]:
    """Fork a node for each request on standard input, until that is closed. Return only in a node, its arguments."""
    with socket.socket(fileno=os.dup(0)) as requests:
        while True:
            message, descriptors, _, _ = socket.recv_fds(requests, _REQUEST_BYTES_MAX, 2)
            if not message:
                os._exit(0)
            signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # The kernel then reaps the supervisors.
            if os.fork() == 0:
                break
            for descriptor in descriptors:
                os.close(descriptor)
    log, reports = descriptors
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    nothing = os.open(os.devnull, os.O_RDONLY)
    for source, target in ((nothing, 0), (log, 1), (log, 2)):
        os.dup2(source, target)
    if node := os.fork():
        _supervise(node, reports)
    for descriptor in (nothing, log, reports):
        os.close(descriptor)
    return json.loads(message)


def _supervise(node: int, reports: int) -> None:
    """Report the node's pid and then its exit status, and exit."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C reaches the node too, whose status is still wanted.
    try:
        os.write(reports, node.to_bytes(4))
        os.write(reports, os.waitstatus_to_exitcode(os.waitpid(node, 0)[1]).to_bytes(4, signed=True))
    finally:
        os._exit(0)


def _allow_quick_exit() -> None:
    """Make the signal for it end the process after all other exit handlers, which must be registered later."""
    received: list[int] = []
    signal.signal(_EXIT_QUICKLY, lambda number, _frame: received.append(number))
    atexit.register(lambda: os._exit(0) if received else None)


if __name__ == "__main__":
    _allow_quick_exit()
    # Import what `cratepy start` imports, in the same way.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    gc.disable()
    import cratepy.server.cli
    import cratepy.server.node  # noqa: F401

    for module in sys.argv[1:]:
        importlib.import_module(module)
    gc.freeze()
    sys.argv = _serve()
    runpy.run_module(sys.argv[0], run_name="__main__")
