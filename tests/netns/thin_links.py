"""Checks with real TCP that thin links between the nodes make work slower, and make nothing fail."""

from __future__ import annotations

import base64
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Any, Final

from tests.netns.network import Network, network

_ROWS: Final = 60_000
_BATCH_ROWS: Final = 5_000
_TIMEOUT_S: Final = 400.0
#: A step that sends less has not kept a link busy for long enough to prove anything.
_STEP_BYTES_MIN: Final = 15_000_000
#: What a node logs when it loses a peer or gives up a replica.
_LOSS: Final = re.compile(r".*(?:connection to node \S+ ended|it took no write|did not answer a refresh).*")


def thin_links(path: Path) -> str:
    """At 20 Mbit/s, a large join, a recovery and a resize remove no node and fail no statement."""
    with network(path, 3) as net, ThreadPoolExecutor() as clients:
        _load(net)
        net.limit_rate(megabits=20, queue_s=2)
        logged = {log: log.stat().st_size for log in path.glob("*.log")}
        assert logged
        master, is_done, reports = net.master(0), threading.Event(), []
        writers = [clients.submit(_write_and_read, net, index, is_done) for index in range(3)]
        try:
            for name, step in (("join", _join), ("recovery", _recover), ("resize", _resize)):
                started, before = time.monotonic(), net.count_sent_bytes()
                step(net)
                sent = net.count_sent_bytes() - before
                reports.append(f"{name} of {sent / 1e6:.0f} MB in {time.monotonic() - started:.0f} s")
                assert sent >= _STEP_BYTES_MIN, reports
                losses = [_LOSS.findall(log.read_bytes()[start:].decode()) for log, start in logged.items()]
                assert not any(losses), losses
        finally:
            is_done.set()
        slowest_s = max(writer.result() for writer in writers)
        assert net.master(0) == master
        return f"{', '.join(reports)}; a small write and its read took at most {slowest_s:.1f} s"


def _sql(net: Network, statement: str, *arguments: object, index: int = 0) -> Any:
    return net.nodes[index].sql(statement, list(arguments), timeout_s=_TIMEOUT_S)["rows"]


def _load(net: Network) -> None:
    _sql(net, "CREATE TABLE small (id INT PRIMARY KEY, n INT) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 2)")
    _sql(net, "CREATE TABLE large (id INT, body TEXT INDEX OFF) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 0)")
    chance = Random(1)
    for start in range(0, _ROWS, _BATCH_ROWS):
        ids = list(range(start, start + _BATCH_ROWS))
        bodies = [base64.b64encode(chance.randbytes(900)).decode() for _ in ids]
        _sql(net, "INSERT INTO large SELECT * FROM unnest(?::INT[], ?::TEXT[])", ids, bodies)
    _sql(net, "OPTIMIZE TABLE large")
    _sql(net, "REFRESH TABLE large")
    _wait_green(net)


def _write_and_read(net: Network, index: int, is_done: threading.Event) -> float:
    """Run small statements through one node until told to stop, and return the seconds of the slowest write."""
    slowest_s, key = 0.0, index
    while not is_done.wait(0.2):
        started, key = time.monotonic(), key + len(net.nodes)
        _sql(net, "INSERT INTO small VALUES (?, 1)", key, index=index)
        assert _sql(net, "SELECT n FROM small WHERE id = ?", key, index=index) == [[1]]
        slowest_s = max(slowest_s, time.monotonic() - started)
        assert len(_sql(net, "SELECT name FROM sys.nodes", index=index)) == len(net.nodes)
    return slowest_s


def _join(net: Network) -> None:
    assert _sql(net, "SELECT count(*) FROM large a JOIN large b ON a.body = b.body") == [[_ROWS]]


def _recover(net: Network) -> None:
    _sql(net, "ALTER TABLE large SET (number_of_replicas = 1)")
    _wait_green(net)


def _resize(net: Network) -> None:
    _sql(net, "ALTER TABLE large SET (number_of_shards = 2)")
    _wait_green(net)
    assert _sql(net, "SELECT count(DISTINCT id), count(*) FROM large") == [[_ROWS, _ROWS]]


def _wait_green(net: Network) -> None:
    query = "SELECT 1 FROM sys.health WHERE health <> 'GREEN'"
    net.wait(lambda: not _sql(net, query), "all copies have started", timeout_s=_TIMEOUT_S)
