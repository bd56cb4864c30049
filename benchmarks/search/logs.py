"""Measures the writing and searching of log lines, which share their code with other searches."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Final

from benchmarks.common import Claim
from benchmarks.live.log_lines import WORDS, Shippers, name_service
from benchmarks.search.versions import Query, Server, Versions, have_same_rows
from benchmarks.series import ingest

#: Each has a thousand lines.
REQUESTS: Final = 60
_REQUEST_S: Final = 20
_VIEWS: Final = {
    "newest 100": "SELECT time, body FROM otel.logs WHERE {} ORDER BY time DESC LIMIT 100",
    "histogram": "SELECT date_bin(interval '10 minutes', time, 0), count(*) FROM otel.logs WHERE {} GROUP BY 1",
}
_SEARCHES: Final = {
    "a common word": ("search(body, ?)", lambda turn: [f"{WORDS[turn % len(WORDS)]} service:{name_service(turn)}"]),
    "a rare word": ("search(body, ?)", lambda turn: [str(3_000 + turn)]),
    "a phrase": ("search(body, ?)", lambda turn: [f'"by worker {turn}"']),
    "a prefix": ("search(body, ?)", lambda turn: [f"{300 + turn}*"]),
    "without a word": ("search(body, ?)", lambda turn: [f"{turn} -served"]),
}


def run(versions: Versions) -> Iterator[Claim]:
    count = versions.options.scale(REQUESTS, least=2)
    shippers = {server: Shippers(is_ours=True) for server in versions.both}
    next_ms = dict.fromkeys(versions.both, (int(time.time()) - (count + 100) * _REQUEST_S) * 1000)

    def ship(server: Server, shipper: int, *, seconds: int = _REQUEST_S) -> None:
        request = shippers[server].encode(shipper % 20, start_ms=next_ms[server], seconds=seconds)
        next_ms[server] += seconds * 1000
        ingest.send(server.node.url, request.target, request.headers, [request.body])

    def add_lines(server: Server, turn: int) -> None:
        ship(server, turn, seconds=1)
        server.sql("REFRESH TABLE otel.logs")

    for server in versions.both:
        add_lines(server, 0)  # This creates the table.
    began = versions.read_idle_clocks()
    for shipper in range(count):
        for server in versions.both:
            ship(server, shipper)
    versions.sql("OPTIMIZE TABLE otel.logs")
    versions.sql("REFRESH TABLE otel.logs")
    yield versions.claim_since(began, "logs: indexing, 1,000 lines", count=count)
    queries = [
        Query(f"{view}, {name}", sql.format(condition), arguments, check=have_same_rows)
        for name, (condition, arguments) in _SEARCHES.items()
        for view, sql in _VIEWS.items()
    ]
    yield from versions.ask("logs", queries)
    yield from versions.ask("logs", queries[:3], update=add_lines)
