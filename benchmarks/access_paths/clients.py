"""Sends the requests of a workload, over any protocol, with some access paths closed."""

from __future__ import annotations

import base64
import urllib.request
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

import orjson
import psycopg

from benchmarks.machine_data.servers import Client
from harness import prometheus
from harness.processes import Node

HTTP_CONNECTIONS: Final = 8


class Clients:
    """The connections to one node for which ``closed_paths`` are closed. The caller closes them."""

    def __init__(self, node: Node, directory: Path, closed_paths: Sequence[str]) -> None:
        #: Where the files of the tables are.
        self.directory = directory
        self._node = node
        self._postgres = psycopg.connect(node.dsn, autocommit=True)
        self._http = [Client(node) for _ in range(HTTP_CONNECTIONS)]
        self._threads = ThreadPoolExecutor(HTTP_CONNECTIONS)
        setting = f"closed_access_paths = '{', '.join(closed_paths)}'"
        self._postgres.execute(f"SET {setting}")
        for client in self._http:
            client.rows(f"SET {setting}")
        # An agent has no SET, so it logs in as a user who has the setting.
        self._agent = "_".join(["agent", *closed_paths])
        if not node.sql("SELECT 1 FROM sys.users WHERE name = ?", [self._agent])["rows"]:
            node.sql(f"CREATE USER {self._agent} WITH (password = 'benchmark')")
            node.sql(f"GRANT DQL, DML, DDL TO {self._agent}")
        node.sql(f"ALTER USER {self._agent} SET ({setting})")

    def execute(self, statement: str, *parameters: Any, prepare: bool = True) -> None:
        self._postgres.execute(statement, parameters or None, prepare=prepare)

    def post_bulk(self, statement: str, rows: Sequence[Sequence[Any]], *, connections: int = 1) -> None:
        """Send the same bulk request over several HTTP connections at once."""
        body = orjson.dumps({"stmt": statement, "bulk_args": rows})
        list(self._threads.map(lambda client: client.post(body), self._http[:connections]))

    def post_samples(self, body: bytes) -> None:
        """Send a request of Prometheus' remote write, into a schema that only this user writes to."""
        login = base64.b64encode(f"{self._agent}:benchmark".encode()).decode()
        url = f"{self._node.url}/api/v1/write?schema={self._agent}"
        request = urllib.request.Request(url, body, {**prometheus.HEADERS, "Authorization": f"Basic {login}"})
        urllib.request.urlopen(request).close()

    def close(self) -> None:
        self._threads.shutdown()
        self._postgres.close()
        for client in self._http:
            client.close()
