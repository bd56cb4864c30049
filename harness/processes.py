"""Starts node processes on free loopback ports, waits until they respond, and stops them by their pids."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, ClassVar, Final, Self

import psutil

from harness.fork_server import ForkedProcess, ForkServers

#: The time allowed for a cluster's nodes to start. A busy machine takes seconds for each.
START_TIMEOUT_S: Final = 120.0
STOP_TIMEOUT_S: Final = 10.0


def free_ports(count: int) -> list[int]:
    """Return unused ports that the kernel will not hand to another process for about a minute.

    Each is left in TIME_WAIT by a closed connection. A server that sets SO_REUSEADDR can still bind it.
    """
    ports = []
    for _ in range(count):
        with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()):
            listener.accept()[0].close()
            ports.append(listener.getsockname()[1])
    return ports


def checked_out(commit: str, directory: Path) -> tuple[str, ...]:
    """Unpack the source of a commit, and return the ``prefix`` with which a node runs that version."""
    directory.mkdir()
    archive = subprocess.check_output(["git", "archive", commit, "cratepy"], cwd=Path(__file__).parents[1])
    subprocess.run(["tar", "x"], input=archive, cwd=directory, check=True)
    return "env", "-C", str(directory)


class SqlError(Exception):
    """An error reply of ``/_sql``."""

    def __init__(self, status: int, code: int, message: str) -> None:
        super().__init__(f"{message} ({code})")
        self.status = status
        self.code = code
        self.message = message


@dataclass
class Node:
    """One ``cratepy start``: a server process, or a supervisor with several."""

    #: The tests set this to start nodes faster. The demo and the benchmarks start them as users do.
    fork_servers: ClassVar[ForkServers | None] = None

    name: str
    data: Path
    http_port: int
    psql_port: int
    transport_port: int
    settings: tuple[str, ...]
    process: subprocess.Popen[bytes] | ForkedProcess | None = None
    host: str = "127.0.0.1"
    #: A command prefix that runs the node somewhere else, such as ``ip netns exec …``.
    prefix: tuple[str, ...] = ()
    processes: int = 1

    @property
    def log(self) -> Path:
        return self.data.parent / f"{self.name}.log"

    @property
    def url(self) -> str:
        return f"http://{self.host}:{self.http_port}"

    @property
    def dsn(self) -> str:
        return f"postgresql://crate@{self.host}:{self.psql_port}/doc"

    def start(self) -> None:
        """Start the process without waiting for it to be ready."""
        self.data.mkdir(parents=True, exist_ok=True)
        arguments = ["start", "--data", str(self.data)]
        if self.processes > 1:
            arguments += ["--processes", str(self.processes)]
        for setting in self.settings:
            arguments += ["-C", setting]
        with self.log.open("ab") as log:
            # A supervisor forks, so it needs a fresh interpreter without threads.
            is_plain = not (self.prefix or self.processes > 1 or (self.data / "processes").exists())
            if self.fork_servers is not None and is_plain and self.fork_servers.can_start(self.settings):
                self.process = self.fork_servers.start(arguments, log)
            else:
                command = [*self.prefix, sys.executable, "-m", "cratepy", *arguments]
                self.process = subprocess.Popen(command, stdout=log, stderr=log, stdin=subprocess.DEVNULL)

    def sql(
        self,
        statement: str,
        args: Sequence[Any] | None = None,
        *,
        schema: str | None = None,
        timeout_s: float = 60.0,
        **fields: Any,
    ) -> Any:
        """Send a statement to ``POST /_sql`` and return the decoded reply. Raises SqlError."""
        body: dict[str, Any] = {"stmt": statement, **fields}
        if args is not None:
            body["args"] = list(args)
        headers = {"Content-Type": "application/json"}
        if schema is not None:
            headers["Default-Schema"] = schema
        request = urllib.request.Request(f"{self.url}/_sql?types", json.dumps(body).encode(), headers)
        try:
            with urllib.request.urlopen(request, timeout=timeout_s) as reply:
                return json.load(reply)
        except urllib.error.HTTPError as error:
            with error:
                found = json.loads(error.read())["error"]
            raise SqlError(error.code, found["code"], found["message"]) from None

    def is_ready(self) -> bool:
        """Return True if the node has joined the cluster and answers queries."""
        try:
            self.sql("SELECT 1", timeout_s=2.0)
        except (OSError, SqlError, ValueError):
            return False
        return True

    def list_processes(self) -> list[psutil.Process]:
        """Return the started process and then its children, or nothing if it is not running."""
        if self.process is None or self.process.poll() is not None:
            return []
        started = psutil.Process(self.process.pid)
        return [started, *started.children()]

    def kill(self) -> None:
        """Simulate a crash of the whole machine with SIGKILL."""
        processes = self.list_processes() if (self.data / "processes").exists() else []
        for process in processes:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        self._signal(signal.SIGKILL)
        wait_until_ended(processes)

    def stop(self) -> int | None:
        """Stop the node with SIGTERM, or SIGKILL if that takes too long. Return its exit status."""
        return self._signal(signal.SIGTERM)

    def _signal(self, number: int) -> int | None:
        process = self.process
        if process is None:
            return None
        self.process = None
        if process.poll() is None:
            process.send_signal(number)
        try:
            return process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.kill()
            return process.wait()


@dataclass
class Cluster:
    """A cluster of node processes. As a context manager, it starts them and always stops them."""

    directory: Path
    size: int = 3
    settings: tuple[str, ...] = ()
    nodes: list[Node] = field(default_factory=list)
    #: The number of processes of each node.
    processes: int = 1

    def __post_init__(self) -> None:
        ports = free_ports(3 * self.size)
        transports = ports[2 * self.size :]
        for index in range(self.size):
            name = f"node-{index + 1}"
            own = (
                f"cluster.name=demo-{transports[0]}",
                f"node.name={name}",
                f"http.port={ports[index]}",
                f"psql.port={ports[self.size + index]}",
                f"transport.port={transports[index]}",
                "discovery.seed_hosts=" + ",".join(f"127.0.0.1:{port}" for port in transports),
                "cluster.initial_master_nodes=" + ",".join(f"node-{number + 1}" for number in range(self.size)),
            )
            self.nodes.append(
                Node(
                    name=name,
                    data=self.directory / name,
                    http_port=ports[index],
                    psql_port=ports[self.size + index],
                    transport_port=transports[index],
                    settings=own + self.settings,
                    processes=self.processes,
                )
            )

    def __enter__(self) -> Self:
        try:
            for node in self.nodes:
                node.start()
            self.wait_ready()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def wait_ready(self, nodes: Sequence[Node] | None = None) -> None:
        """Wait until the given nodes (by default all running ones) answer queries and know each other."""
        running = [node for node in (nodes or self.nodes) if node.process is not None]
        expected = sum(node.processes for node in self.nodes if node.process is not None)
        for node in running:
            for _ in polls(START_TIMEOUT_S):
                # Check every node, because the others would wait forever for one that has exited.
                for one in self.nodes:
                    if one.process is not None and one.process.poll() is not None:
                        raise RuntimeError(f"{one.name} ended with {one.process.returncode}:\n{tail(one.log)}")
                if node.is_ready() and node.sql("SELECT count(*) FROM sys.nodes")["rows"][0][0] == expected:
                    break
            else:
                raise RuntimeError(f"{node.name} is not ready after {START_TIMEOUT_S:.0f} s:\n{tail(node.log)}")

    def stop(self) -> None:
        for node in self.nodes:
            if node.process is not None and node.process.poll() is None:
                node.process.send_signal(signal.SIGTERM)
        for node in self.nodes:
            node.stop()

    def master(self) -> Node:
        """Return the current master."""
        for node in self.nodes:
            if node.process is not None and node.is_ready():
                rows = node.sql("SELECT n.name FROM sys.nodes n, sys.cluster c WHERE n.id = c.master_node")["rows"]
                if rows:
                    return next(found for found in self.nodes if found.name == rows[0][0])
        raise RuntimeError("no master")


def polls(timeout_s: float, *, interval_s: float = 0.02) -> Iterator[None]:
    """Yield at intervals until the timeout has passed. Use it as the loop when waiting for another process."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        yield
        time.sleep(interval_s)


def tail(path: Path, lines: int = 30) -> str:
    """Return the last lines of a log, for error messages."""
    try:
        return "\n".join(path.read_text(errors="replace").splitlines()[-lines:])
    except OSError as error:
        return str(error)


def wait_until_ended(processes: Sequence[psutil.Process]) -> None:
    """Wait until the processes have exited and so released their files. Raise AssertionError if one does not."""
    for process in processes:
        with contextlib.suppress(psutil.NoSuchProcess):
            for _ in polls(START_TIMEOUT_S):
                if process.status() == psutil.STATUS_ZOMBIE and process.num_threads() == 1:
                    break
            else:
                raise AssertionError(f"process {process.pid} is still running")


def is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


@contextlib.contextmanager
def peak_memory_mib(node: Node) -> Iterator[Callable[[], float]]:
    """Yield a function that returns the node's peak memory so far, in MiB.

    Mapped files are excluded, because the system can reclaim them.
    """
    assert node.process is not None
    process, is_over, seen = psutil.Process(node.process.pid), threading.Event(), [0]

    def watch() -> None:
        while not is_over.wait(0.01):
            memory = process.memory_info()
            seen[0] = max(seen[0], memory.rss - memory.shared)

    threading.Thread(target=watch, daemon=True).start()
    try:
        yield lambda: seen[0] / 2**20
    finally:
        is_over.set()
