"""Starts node processes on free loopback ports, waits until they respond, and stops them by their pids.

``cratepy.start`` uses these classes. The tests, the demo and the benchmarks extend them in ``harness.processes``.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, ClassVar, Protocol, Self

from cratepy import limits
from cratepy.library import guardian
from cratepy.library.connection import JSON, Connection
from cratepy.library.exceptions import Error, StartFailed


class Process(Protocol):
    """The part of ``subprocess.Popen`` that is used for nodes."""

    def poll(self) -> int | None: ...

    def wait(self, timeout: float | None = None) -> int: ...

    def send_signal(self, number: int, /) -> None: ...

    def kill(self) -> None: ...


@dataclass
class Node:
    """One ``cratepy start``: a server process, or a supervisor with several."""

    name: str
    data: Path
    http_port: int
    psql_port: int
    transport_port: int
    settings: tuple[str, ...]
    process: Process | None = None
    host: str = "127.0.0.1"
    processes: int = 1
    #: The directory of the log, if that is not the one that contains ``data``.
    log_directory: Path | None = None
    #: The process group of the guardian, if there is one.
    process_group: int | None = None

    @property
    def log(self) -> Path:
        return (self.log_directory or self.data.parent) / f"{self.name}.log"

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
            self.process = self.spawn(arguments, log)

    def spawn(self, arguments: Sequence[str], log: IO[bytes]) -> Process:
        """Run the ``cratepy`` command with these arguments in a new process that writes its output to the log."""
        command = [*self.build_interpreter_command(), "-m", "cratepy", *arguments]
        return subprocess.Popen(
            command, stdout=log, stderr=log, stdin=subprocess.DEVNULL, process_group=self.process_group
        )

    def build_interpreter_command(self) -> list[str]:
        """Return the command that runs Python. Modules in the working directory must not shadow the node's own."""
        is_in_checkout = Path.cwd() == Path(__file__).parents[2]
        return [sys.executable] if is_in_checkout else [sys.executable, "-P"]

    def is_ready_among(self, members: int, level: str) -> bool:
        """Return True if the node is ready at this level of ``/health/ready``, in a cluster of so many members."""
        question = json.dumps({"stmt": "SELECT count(*) FROM sys.nodes"}).encode()
        headers = {"Content-Type": JSON, "Connection": "close"}
        with contextlib.closing(Connection(self.url, timeout_s=limits.LIBRARY_PROBE_S)) as connection:
            try:
                if json.loads(connection.send("/_sql", question, headers).body)["rows"] != [[members]]:
                    return False
                connection.send(f"/health/ready?level={level}")
            except Error, ValueError:
                return False
        return True

    def stop(self, signal_number: int = signal.SIGTERM) -> int | None:
        """Stop the node with a signal, or with SIGKILL if that takes too long. Return its exit status."""
        process = self.process
        if process is None:
            return None
        self.process = None
        if process.poll() is None:
            process.send_signal(signal_number)
        try:
            return process.wait(limits.LIBRARY_STOP_S)
        except subprocess.TimeoutExpired:
            process.kill()
            return process.wait()


@dataclass
class Cluster:
    """A cluster of node processes. As a context manager, it starts them and always stops them."""

    node_class: ClassVar[type[Node]] = Node

    directory: Path
    size: int = 3
    settings: tuple[str, ...] = ()
    nodes: list[Node] = field(default_factory=list)
    #: The number of processes of each node.
    processes: int = 1
    #: The setting ``cluster.name``. By default it contains a port, so that no other running cluster has the same.
    name: str = ""
    #: The directory is removed when the cluster is closed.
    is_temporary: bool = False
    #: A guardian ends the nodes if this process dies.
    is_guarded: bool = True
    _guardian: subprocess.Popen[bytes] | None = field(default=None, init=False)

    def __post_init__(self) -> None:
        ports = free_ports(3 * self.size)
        transports = ports[2 * self.size :]
        names = [f"node-{number}" for number in range(1, self.size + 1)]
        self.name = self.name or f"local-{transports[0]}"
        for name, http_port, psql_port, transport_port in zip(
            names, ports, ports[self.size :], transports, strict=False
        ):
            node_settings = (
                f"cluster.name={self.name}",
                f"node.name={name}",
                f"http.port={http_port}",
                f"psql.port={psql_port}",
                f"transport.port={transport_port}",
                "discovery.seed_hosts=" + ",".join(f"127.0.0.1:{port}" for port in transports),
                "cluster.initial_master_nodes=" + ",".join(names),
            )
            self.nodes.append(
                self.node_class(
                    name=name,
                    data=self.directory / name,
                    http_port=http_port,
                    psql_port=psql_port,
                    transport_port=transport_port,
                    settings=node_settings + self.settings,
                    processes=self.processes,
                )
            )

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def start(self, level: str = "joined") -> None:
        """Start all nodes and wait until they are ready. If that fails, close the cluster and raise StartFailed."""
        try:
            if self.is_guarded:
                self._start_guardian()
            for node in self.nodes:
                node.start()
            self.wait_ready(level=level)
        except BaseException:
            self.close()
            raise

    def wait_ready(self, nodes: Sequence[Node] | None = None, *, level: str = "joined") -> None:
        """Wait until the given nodes (by default all running ones) answer queries and know each other."""
        running = [node for node in (nodes or self.nodes) if node.process is not None]
        members = sum(node.processes for node in self.nodes if node.process is not None)
        for node in running:
            for _ in polls(limits.LIBRARY_START_S):
                # Check every node, because the others would wait forever for one that has exited.
                for started in self.nodes:
                    if started.process is not None and (status := started.process.poll()) is not None:
                        raise StartFailed(f"{started.name} ended with {status}:\n{tail(started.log)}")
                if node.is_ready_among(members, level):
                    break
            else:
                raise StartFailed(f"{node.name} is not ready after {limits.LIBRARY_START_S:.0f} s:\n{tail(node.log)}")

    def stop(self) -> None:
        """Stop all nodes at the same time. They can be started again."""
        for node in self.nodes:
            if node.process is not None and node.process.poll() is None:
                node.process.send_signal(signal.SIGTERM)
        for node in self.nodes:
            node.stop()

    def close(self) -> None:
        """Stop all nodes and their guardian, and remove a temporary directory."""
        self.stop()
        if self.is_temporary:
            shutil.rmtree(self.directory, ignore_errors=True)
        if self._guardian is not None:
            with self._guardian:
                self._guardian.kill()
            self._guardian = None
            for node in self.nodes:
                node.process_group = None

    def _start_guardian(self) -> None:
        removed = str(self.directory) if self.is_temporary else ""
        self._guardian = subprocess.Popen(
            [sys.executable, "-I", "-S", guardian.__file__, str(os.getpid()), removed],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            process_group=0,
        )
        for node in self.nodes:
            node.process_group = self._guardian.pid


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
