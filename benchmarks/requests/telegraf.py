"""Sends what Telegraf's default inputs report to cratepy or InfluxDB, and measures the server's processor time."""

from __future__ import annotations

import contextlib
import gzip
import itertools
import random
import time
import urllib.parse
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

import orjson

from benchmarks.machine_data.servers import Cost
from benchmarks.machine_data.workload import FIELDS, INTERVAL_MS, START_MS
from benchmarks.requests import clients
from benchmarks.requests.clients import SUPERUSER, USER, Http, Statement
from benchmarks.series import programs
from benchmarks.series.servers import WrongData
from harness.processes import free_ports

HOSTS: Final = 500
INFLUXDB: Final = programs.Program("influxdb", "influxd")
_SENDERS: Final = 16
_MEMORY: Final = """active available buffered cached commit_limit committed_as dirty free high_free high_total
    huge_page_size huge_pages_free huge_pages_total inactive low_free low_total mapped page_tables shared slab
    sreclaimable sunreclaim swap_cached swap_free swap_total total used vmalloc_chunk vmalloc_total vmalloc_used
    write_back write_back_tmp"""
_DISK_IO: Final = """io_time iops_in_progress merged_reads merged_writes read_bytes read_time reads weighted_io_time
    write_bytes write_time writes"""
_NETWORK: Final = "bytes_recv bytes_sent drop_in drop_out err_in err_out packets_recv packets_sent"
#: The 19 lines of a flush: the measurement, its further tags, its integer fields and its float fields.
_LINES: Final = (
    *(("cpu", f",cpu={cpu}", "", " ".join(FIELDS)) for cpu in ("cpu0", "cpu1", "cpu2", "cpu3", "cpu-total")),
    *(
        ("disk", f",device={name},fstype=ext4,mode=rw", "free inodes_free inodes_total total used", "used_percent")
        for name in ("sda1", "sda2", "sdb1")
    ),
    *(("diskio", f",name={name}", _DISK_IO, "") for name in ("sda", "sda1", "sdb")),
    ("kernel", "", "boot_time context_switches entropy_avail interrupts processes_forked", ""),
    ("mem", "", _MEMORY, "available_percent used_percent"),
    *(("net", f",interface={name}", _NETWORK, "") for name in ("eth0", "eth1")),
    ("processes", "", "blocked dead idle paging running sleeping stopped total total_threads unknown zombies", ""),
    # Telegraf reports one point of swap as two lines.
    ("swap", "", "free total used", "used_percent"),
    ("swap", "", "in out", ""),
    ("system", "", "n_cpus n_users uptime", "load1 load15 load5"),
)
#: A field of each measurement that is read back.
_CHECKED: Final = {name: (integers or floats).split()[0] for name, _, integers, floats in _LINES}


@dataclass(frozen=True)
class Spelling:
    """A way of sending line protocol. The target has a ``{}`` for the database."""

    name: str
    target: str = "/write?db={}"
    is_compressed: bool = False
    user: str = SUPERUSER
    #: What follows the seconds of a timestamp.
    time_suffix: str = "000000000"


SPELLINGS: Final = (
    Spelling("/write"),
    Spelling("gzip", is_compressed=True),
    Spelling("/api/v2/write", "/api/v2/write?org=none&bucket={}", is_compressed=True),
    Spelling("/api/v3/write_lp", "/api/v3/write_lp?db={}"),
    Spelling("times in seconds", "/write?db={}&precision=s", time_suffix=""),
    Spelling("an ordinary user", user=USER),
)


class Fleet:
    """The hosts that report to one database of one server. It remembers what they have sent."""

    def __init__(self, port: int, pid: int, *, is_influxdb: bool, hosts: int = HOSTS) -> None:
        self._port, self._pid, self._is_influxdb, self._hosts = port, pid, is_influxdb, hosts
        self._database = f"telegraf_{time.time_ns()}"
        self._numbers = itertools.count()
        self._totals = Counter[str]()
        self._query(f"CREATE DATABASE {self._database}")

    def send(self, spelling: Spelling, *, flushes: int, is_paced: bool = False) -> Cost:
        """Send the next flushes, and return the cost of one, which includes making its rows visible.

        They are sent as fast as possible on 16 connections, or else every host keeps its own connection and sends a
        flush every ten seconds.
        """
        bodies = [self._encode(next(self._numbers), spelling) for _ in range(flushes)]
        target = spelling.target.format(self._database)
        headers = {"Content-Type": "text/plain"} | ({"Content-Encoding": "gzip"} if spelling.is_compressed else {})
        with contextlib.ExitStack() as stack:
            count = min(flushes, self._hosts if is_paced else _SENDERS)
            sessions = [
                stack.enter_context(contextlib.closing(Http(self._port, user=spelling.user))) for _ in range(count)
            ]
            began, pause_s = time.perf_counter(), is_paced * INTERVAL_MS / 1000 / self._hosts

            def send_share(turn: int) -> int:
                own = [number for number in range(flushes) if number % count % _SENDERS == turn]
                for number in own:
                    time.sleep(max(0, began + number * pause_s - time.perf_counter()))
                    sessions[number % count].post(target, bodies[number], headers)
                return len(own)

            return clients.measure([self._pid], [partial(send_share, turn) for turn in range(_SENDERS)], self._refresh)

    def check(self) -> None:
        """Raise WrongData unless the sum of a field of every measurement is what was sent. Then drop the data."""
        for name, field in _CHECKED.items():
            if self._is_influxdb:
                found = self._query(f'SELECT sum("{field}") FROM "{name}"')["series"][0]["values"][0][1]
            else:
                found = self._ask(f'SELECT sum("{field}") FROM {self._database}."{name}"')
                self._ask(f'DROP TABLE {self._database}."{name}"')
            if abs(found - self._totals[name]) > 1e-9 * self._totals[name]:
                raise WrongData(f"the sum of {name}.{field} is {found} instead of {self._totals[name]}")

    def _encode(self, number: int, spelling: Spelling) -> bytes:
        (step, host), chance, lines = divmod(number, self._hosts), random.Random(number), []
        time_s = (START_MS + step * INTERVAL_MS) // 1000
        for name, tags, integers, floats in _LINES:
            values = {field: (host + 1) * 4096 * len(field) + chance.randrange(1000) for field in integers.split()}
            values |= {field: chance.random() * 100 for field in floats.split()}
            self._totals[name] += values.get(_CHECKED[name], 0)
            fields = ",".join(f"{field}={value}{'i' * isinstance(value, int)}" for field, value in values.items())
            lines.append(f"{name}{tags},host=host-{host} {fields} {time_s}{spelling.time_suffix}\n")
        body = "".join(lines).encode()
        return gzip.compress(body) if spelling.is_compressed else body

    def _refresh(self) -> None:
        if not self._is_influxdb:
            self._ask("REFRESH TABLE " + ", ".join(f'{self._database}."{name}"' for name in _CHECKED))

    def _ask(self, text: str) -> float:
        with contextlib.closing(Http(self._port)) as session:
            rows = session.ask(Statement(text))
        return rows[0][0] if rows and rows[0] else 0

    def _query(self, text: str) -> dict[str, list[dict[str, list[list[float]]]]]:
        with contextlib.closing(Http(self._port)) as session:
            target = "/query?" + urllib.parse.urlencode({"db": self._database, "q": text})
            return orjson.loads(session.post(target, b"", {}))["results"][0]


@contextlib.contextmanager
def running_influxdb(directory: Path) -> Iterator[tuple[int, int]]:
    """Run InfluxDB 1 with its default durability, and yield its port and its pid. It logs no requests."""
    port, backup_port = free_ports(2)
    (directory / "influxdb.conf").write_text(
        f"""reporting-disabled = true
        reporting-enabled = false
        bind-address = "127.0.0.1:{backup_port}"
        [meta]
        dir = "{directory}/meta"
        [data]
        dir = "{directory}/data"
        wal-dir = "{directory}/wal"
        [monitor]
        store-enabled = false
        [http]
        bind-address = "127.0.0.1:{port}"
        log-enabled = false
        """
    )
    flags, ready_url = ("run", "-config", f"{directory}/influxdb.conf"), f"http://127.0.0.1:{port}/ping"
    with (directory / "log").open("ab") as log, programs.serving(INFLUXDB, flags, ready_url=ready_url, log=log) as pid:
        yield port, pid
