"""Extends the launcher of ``cratepy.start`` for the tests, the demo and the benchmarks: SQL, crashes and forking."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any, ClassVar, Final

import psutil

from cratepy import limits
from cratepy.library import launcher
from cratepy.library.launcher import free_ports as free_ports
from cratepy.library.launcher import polls as polls
from cratepy.library.launcher import tail as tail
from harness.environments import install_other_versions
from harness.fork_server import ForkedProcess, ForkServers

START_TIMEOUT_S: Final = limits.LIBRARY_START_S


def checked_out(commit: str, directory: Path) -> tuple[str, ...]:
    """Unpack the source of a commit, and return the ``prefix`` with which a node runs that version.

    The libraries of which the commit needs another version than this environment has are linked beside the source.
    """
    directory.mkdir()
    archive = subprocess.check_output(["git", "archive", commit, "cratepy"], cwd=Path(__file__).parents[1])
    subprocess.run(["tar", "x"], input=archive, cwd=directory, check=True)
    for library in install_other_versions(commit):
        (directory / library.name).symlink_to(library)
    return "env", "-C", str(directory)


class SqlError(Exception):
    """An error reply of ``/_sql``."""

    def __init__(self, status: int, code: int, message: str) -> None:
        super().__init__(f"{message} ({code})")
        self.status = status
        self.code = code
        self.message = message


@dataclass
class Node(launcher.Node):
    """A node that can also be forked, run under another command, queried and killed."""

    #: The tests set this to start nodes faster. The demo starts them as users do.
    fork_servers: ClassVar[ForkServers | None] = None

    #: A command prefix that runs the node somewhere else, such as ``ip netns exec …``.
    prefix: tuple[str, ...] = ()
    #: A module that patches the product and then runs its command line, followed by the module's own arguments. The
    #: node is forked with the product already imported, so a patch of something that is read on import needs a prefix.
    patcher: tuple[str, ...] = ()

    def spawn(self, arguments: Sequence[str], log: IO[bytes]) -> launcher.Process:
        # A supervisor forks, so it needs a fresh interpreter without threads.
        is_plain = not (self.prefix or self.processes > 1 or (self.data / "processes").exists())
        if self.fork_servers is not None and is_plain and self.fork_servers.can_start(self.settings):
            return self.fork_servers.start([*self.patcher, "cratepy", *arguments], log)
        return super().spawn(arguments, log)

    def build_interpreter_command(self) -> list[str]:
        """Return a command that prefers the source in its working directory, which a prefix can choose."""
        # A patcher ignores its arguments up to "cratepy".
        patching = ["-m", *self.patcher] if self.patcher else []
        return [*self.prefix, sys.executable, *patching]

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
        except OSError, SqlError, ValueError:
            return False
        return True

    def wait_for_copies(self, timeout_s: float) -> None:
        """Wait until every shard of the cluster has all its replicas. Raises RuntimeError after the timeout."""
        for _ in polls(timeout_s, interval_s=0.1):
            if self.sql("SELECT health FROM sys.cluster_health")["rows"] == [["GREEN"]]:
                return
        raise RuntimeError("Some shards still lack a replica")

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
        self.stop(signal.SIGKILL)
        wait_until_ended(processes)


@dataclass
class Cluster(launcher.Cluster):
    """A cluster of such nodes."""

    node_class = Node

    nodes: list[Node] = field(default_factory=list)
    #: Forked nodes stay in the process group of the test run, where a guardian could not reach them.
    is_guarded: bool = field(default_factory=lambda: Node.fork_servers is None)

    def close(self) -> None:
        """Stop all nodes, whose exit statuses nobody reads here."""
        for node in self.nodes:
            if isinstance(node.process, ForkedProcess):
                node.process.skip_finalization()
        super().close()

    def discard(self) -> None:
        """End a cluster whose data is no longer needed, without waiting for the flush of every shard."""
        if "COVERAGE_RUN" not in os.environ:  # A killed node would not record the lines that it has run.
            for node in self.nodes:
                node.kill()
        self.close()

    def node(self, number: int) -> Node:
        """Return the node with this index, counting around in a cluster that has fewer."""
        return self.nodes[number % len(self.nodes)]

    def master(self) -> Node:
        """Return the current master."""
        for node in self.nodes:
            if node.process is not None and node.is_ready():
                rows = node.sql("SELECT n.name FROM sys.nodes n, sys.cluster c WHERE n.id = c.master_node")["rows"]
                if rows:
                    return next(found for found in self.nodes if found.name == rows[0][0])
        raise RuntimeError("no master")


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
