"""Loads the records into cratepy or VictoriaLogs once, and starts the server on them again for each part."""

from __future__ import annotations

import contextlib
import shutil
import urllib.parse
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgspec
import orjson

from benchmarks.logs.records import OTLP, Protocol, generate_requests
from benchmarks.series import ingest, programs
from benchmarks.series.report import OURS
from benchmarks.series.servers import TIMEOUT_S, Cratepy, VictoriaServer, WrongData
from benchmarks.series.workloads import Workload
from benchmarks.size.asking import Session
from benchmarks.size.options import Options
from benchmarks.size.stores import WriteCost

_MEMORY_LIMIT: Final = "2gb"
#: The name of cratepy with a table of logs that has no text index.
UNINDEXED: Final = "without text index"
#: The table that the servers refresh and merge.
LOGS_TABLE: Final = Workload(
    target="", headers={}, table="otel.logs", warm_up=[], warm_up_count=0, connections=[], count=0
)


class VictoriaLogs(VictoriaServer):
    """A single node of VictoriaLogs with its default settings."""

    name = "VictoriaLogs"
    program = programs.VICTORIA_LOGS

    def merge(self, workload: Workload) -> None:
        urllib.request.urlopen(f"{self.urls[0]}/internal/force_merge", b"", TIMEOUT_S).close()

    def list_directories(self) -> list[Path]:
        return [self._data]


@dataclass(frozen=True)
class Store:
    """One server's copy of the records, which it got through one protocol."""

    name: str
    count: int
    options: Options
    protocol: Protocol = OTLP

    @property
    def directory(self) -> Path:
        server, prefix = (OURS, "unindexed-") if self.name == UNINDEXED else (self.name, "")
        return self.options.find_directory(server, f"{prefix}logs-{self.count}{self.protocol.target.replace('/', '-')}")

    def create_server(self, memory_limit: str = _MEMORY_LIMIT) -> Cratepy | VictoriaLogs:
        """Return the server, which is not started yet."""
        self.directory.mkdir(parents=True, exist_ok=True)
        if self.name == VictoriaLogs.name:
            return VictoriaLogs(self.directory)
        return self.options.create_cratepy(self.directory, nodes=1, memory_limit=memory_limit)

    def load(self) -> WriteCost:
        """Write the records unless an earlier part or run has, and return what one cost.

        The processor time includes the merges that the server does by itself. The size is that after a forced merge.
        """
        if not (record := self.directory / "cost.json").exists():
            shutil.rmtree(self.directory, ignore_errors=True)
            server, protocol = self.create_server(), self.protocol
            target = protocol.target if self.name != VictoriaLogs.name else f"/insert/opentelemetry{OTLP.target}"
            with server.running() as pids:
                if self.name == UNINDEXED:
                    server.node.sql('SET GLOBAL "ingest.logs_text_index" = false')
                cpu_began_s = ingest.cpu_seconds(pids)
                bodies = map(protocol.encode, generate_requests(self.count))
                ingest.send(server.urls[0], target, protocol.headers, bodies)
                server.refresh(LOGS_TABLE)
                ingest.wait_until_quiet(server, pids, ingest.QUIET_S)
                cpu_us = (ingest.cpu_seconds(pids) - cpu_began_s) / self.count * 1e6
                server.merge(LOGS_TABLE)
                ingest.wait_until_quiet(server, pids, ingest.QUIET_S)
                with contextlib.closing(Session(server.urls[0], pids)) as session:
                    ((found,),) = ask(session, self.name, sql="SELECT count(*) FROM otel.logs", logsql="* | count()")
                if int(found) != self.count:
                    raise WrongData(f"{self.name} has {found} of the {self.count} records of {protocol.name}")
            size = ingest.count_bytes(server.list_directories()) / self.count
            record.write_bytes(msgspec.json.encode(WriteCost(cpu_us, size)))
        return msgspec.json.decode(record.read_bytes(), type=WriteCost)


def ask(session: Session, server: str, *, sql: str, logsql: str, is_timed: bool = False) -> list[list[Any]]:
    """Return the rows that a server finds for the query in its language."""
    send = session.time if is_timed else session.send
    if server != VictoriaLogs.name:
        return orjson.loads(send("/_sql", orjson.dumps({"stmt": sql})))["rows"]
    lines = send(f"/select/logsql/query?{urllib.parse.urlencode({'query': logsql})}").splitlines()
    return [list(orjson.loads(line).values()) for line in lines]
