"""Lets crowds of idle, slow and stalled clients loose on a small node, which must stay within its memory and serve."""

from __future__ import annotations

import contextlib
import itertools
import re
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from harness.processes import Cluster, checked_out, peak_memory_mib
from tests.server.postgres.wire import Wire
from tests.stress.client import PATIENCE_S, Client, Finding
from tests.stress.crowds import MB, WIDE_ROWS, Crowd, Script, load_data
from tests.stress.nodes import WatchedNode

LIMIT_MIB: Final = 512
#: A crowd has arrived once it has sent nothing for this long.
_SETTLE_S: Final = 1.0
_TRICKLE_S: Final = 0.1
_TEXTS_PER_INSERT: Final = 10_000
_QUIET_PERCENT: Final = 10
_BUSY_S_MAX: Final = 30.0
_HELD: Final = re.compile(rb'^cratepy_client_memory_bytes\{part="(\w+)"\} (?!0\.0$)(\S+)$', re.MULTILINE)


@dataclass
class _SmallCluster(Cluster):
    node_class = WatchedNode


def run_crowds(
    directory: Path,
    crowds: Iterable[Crowd],
    *,
    commit: str | None = None,
    indexed_rows: int = 0,
    report: Callable[[str], None] = print,
) -> list[str]:
    """Send the crowds to a node in turn, and return the findings. After one, the next crowd gets a restarted node.

    With a ``commit``, the node runs that version. With ``indexed_rows``, it builds a text index of that many rows
    again and again while each crowd is there.
    """
    findings = []
    with _SmallCluster(directory, size=1, settings=(f"memory.limit={LIMIT_MIB}mb",)) as cluster:
        (node,) = cluster.nodes
        if commit is not None:
            node.stop()
            node.prefix = checked_out(commit, directory / "source")
            _restart(cluster)
        with contextlib.closing(Client(node, threading.Event())) as client:
            load_data(client)
            _load_texts(client, indexed_rows)
        for crowd in crowds:
            with peak_memory_mib(node) as peak, _build_text_indexes(node, indexed_rows):
                before_mib = _anonymous_mib(node)
                problem = _try_crowd(node, crowd)
            report(f"{crowd.count} clients, {crowd.name}: from {before_mib:.0f} to {peak():.0f} MiB")
            if peak() > LIMIT_MIB:
                problem = f"the node reached {peak():.0f} MiB, and its limit is {LIMIT_MIB}"
            if problem := node.find_failure() or problem:
                findings.append(f"{crowd.name}: {problem}")
                node.kill()
                _restart(cluster)
    return findings


def _load_texts(client: Client, rows: int) -> None:
    """Write lines of about 300 bytes with an id of their own. 70,000 of them are indexed in two pieces."""
    client.sql("CREATE TABLE texts (n bigint, t text INDEX USING FULLTEXT) CLUSTERED INTO 1 SHARDS")
    line = "'line ' || n || repeat(' ' || md5((n % 1000)::text), 9)"
    for first in range(0, rows, _TEXTS_PER_INSERT):
        numbers = f"generate_series({first}, {min(first + _TEXTS_PER_INSERT, rows) - 1})"
        client.sql(f"INSERT INTO texts SELECT n, {line} FROM {numbers} AS g(n)")
    client.sql("REFRESH TABLE texts")


@contextlib.contextmanager
def _build_text_indexes(node: WatchedNode, rows: int) -> Iterator[None]:
    """Keep the node indexing during the ``with`` block. A merge that drops a row has to index all others again."""
    is_over = threading.Event()

    def build() -> None:
        with contextlib.closing(Client(node, threading.Event())) as client:
            while rows and not is_over.wait(_SETTLE_S):
                client.sql("UPDATE texts SET t = 'line' WHERE n = (SELECT min(n) FROM texts WHERE t <> 'line')")
                client.sql("REFRESH TABLE texts")
                client.sql("OPTIMIZE TABLE texts WITH (max_num_segments = 1)")
                assert client.sql("SELECT count(*) FROM texts WHERE MATCH(t, 'line')") == [[rows]]

    with ThreadPoolExecutor(1) as pool:
        building = pool.submit(build)
        try:
            yield
        finally:
            is_over.set()
        building.result()


def _anonymous_mib(node: WatchedNode) -> float:
    memory = node.list_processes()[0].memory_info()
    return (memory.rss - memory.shared) / 2**20


def _restart(cluster: Cluster) -> None:
    cluster.nodes[0].start()
    cluster.wait_ready()
    cluster.nodes[0].wait_for_copies(PATIENCE_S)


def _try_crowd(node: WatchedNode, crowd: Crowd) -> str | None:
    """Return what went wrong for other clients while the crowd was connected, or after it has left."""
    try:
        with contextlib.closing(Client(node, threading.Event())) as client:
            for script in crowd.scripts if crowd.reply_bytes else ():
                _check_reply_size(node, script, crowd.reply_bytes)
            with _gather(node, crowd):
                _wait_until_quiet(node)
                if crowd.is_idle:
                    _wait_until_nothing_is_held(client)
                _check_others_are_served(client)
            _wait_until_nothing_is_held(client)
    except (Finding, OSError) as error:
        return f"{type(error).__name__}: {error}"
    return None


def _check_reply_size(node: WatchedNode, script: Script, size_bytes: int) -> None:
    with _connect(node, script) as connection, connection.makefile("rb") as reply:
        connection.settimeout(PATIENCE_S)
        connection.sendall(script.data)
        if len(reply.read(size_bytes)) < size_bytes:
            raise Finding(f"{script.name}: the reply is too short")


def _wait_until_quiet(node: WatchedNode) -> None:
    """Wait until the node has done what it will do for the crowd."""
    process, deadline = node.list_processes()[0], time.monotonic() + _BUSY_S_MAX
    while process.cpu_percent(_SETTLE_S / 2) > _QUIET_PERCENT and time.monotonic() < deadline:
        pass


def _check_others_are_served(client: Client) -> None:
    """Raise Finding unless small requests succeed at the first attempt, and large ones at some attempt."""
    client.request("/health/ready")
    client.sql("SELECT 1")
    client.postgres("SELECT 1", lambda cursor: cursor.execute("SELECT 1"))
    client.request("/write?db=agents", b"cpu,host=a idle=1", {})
    if client.refusals:
        raise Finding(f"small requests were refused: {dict(client.refusals)}")
    client.request("/write?db=agents", b"# " + b"x" * (10 * MB) + b"\ncpu,host=a idle=1", {})
    if len(client.sql("SELECT * FROM wide")) != WIDE_ROWS:
        raise Finding("a large result is incomplete")


def _wait_until_nothing_is_held(client: Client) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while held := _HELD.findall(client.request("/metrics")):
        if time.monotonic() > deadline:
            raise Finding(f"the account still has {held}")
        time.sleep(_TRICKLE_S)


@dataclass
class _Peer:
    """One client of a crowd, with the bytes that it has yet to send."""

    socket: socket.socket
    rest: memoryview
    #: A client that trickles sends and reads a few bytes now and then. The others stall.
    trickles: bool


@contextlib.contextmanager
def _gather(node: WatchedNode, crowd: Crowd) -> Iterator[None]:
    """Connect the crowd, and keep it connected during the ``with`` block."""
    with contextlib.ExitStack() as stack:
        peers = []
        for number, script in zip(range(crowd.count), itertools.cycle(crowd.scripts)):
            connection = stack.enter_context(_connect(node, script))
            if crowd.is_idle:
                _exchange(connection, script)
            else:
                connection.setblocking(False)
                peers.append(_Peer(connection, memoryview(script.data), trickles=number % 3 == 0))
        has_arrived, is_over = threading.Event(), threading.Event()
        thread = threading.Thread(target=_drive, args=(peers, crowd.withheld_bytes, has_arrived, is_over))
        thread.start()
        try:
            has_arrived.wait()
            yield
        finally:
            is_over.set()
            thread.join()


def _connect(node: WatchedNode, script: Script) -> socket.socket:
    return Wire(node.psql_port).socket if script.is_postgres else socket.create_connection((node.host, node.http_port))


def _exchange(connection: socket.socket, script: Script) -> None:
    """Send a request, and read its reply."""
    connection.settimeout(PATIENCE_S)
    connection.sendall(script.data)
    received = b""
    while (b"Z\0\0\0\5" if script.is_postgres else b"\r\n\r\n") not in received:
        if not (data := connection.recv(MB)):
            raise Finding(f"{script.name}: the connection ended without a reply")
        received += data


def _drive(peers: list[_Peer], withheld_bytes: int, has_arrived: threading.Event, is_over: threading.Event) -> None:
    """Send all that the node takes, but for the withheld bytes, of which some clients trickle the first half."""
    moved_at = trickled_at = time.monotonic()
    while not is_over.wait(0.002):
        now = time.monotonic()
        if is_trickle_due := now > trickled_at + _TRICKLE_S:
            trickled_at = now
        for peer in peers:
            with contextlib.suppress(OSError):  # The node has stopped reading, or has disconnected the client.
                if len(peer.rest) > withheld_bytes:
                    peer.rest, moved_at = (
                        peer.rest[peer.socket.send(peer.rest[: len(peer.rest) - withheld_bytes]) :],
                        now,
                    )
                elif peer.trickles and is_trickle_due:
                    if len(peer.rest) > withheld_bytes // 2:
                        peer.rest = peer.rest[peer.socket.send(peer.rest[:1]) :]
                    peer.socket.recv(1000)
        if not peers or now > moved_at + _SETTLE_S:
            has_arrived.set()
