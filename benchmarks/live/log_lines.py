"""Generates the JSON lines of log shippers, and writes the searches for them in SQL and in LogsQL."""

from __future__ import annotations

import random
import urllib.parse
from collections import Counter
from dataclasses import dataclass
from typing import Final

import numpy as np
import orjson

from benchmarks.live.senders import Request

#: A shipper sends this many lines once a second.
LINES_PER_FLUSH: Final = 50
SEARCHED_S: Final = 900
_SERVICES: Final = 8
_VICTORIA_TARGET: Final = "/insert/jsonline?_time_field=time&_msg_field=message&_stream_fields=service,host"


@dataclass(frozen=True)
class _Message:
    #: A word that no other message has.
    word: str
    level: str
    text: str
    lines_per_flush: int


_MESSAGES: Final = (
    _Message("served", "info", "served GET /catalog/{0}?page={1} to 203.0.113.{2} with status 200 as text/html", 27),
    _Message("checkout", "info", "checkout of order {0} with {2} articles took {1} ms", 10),
    _Message("invoice", "info", "invoice {0} was rendered by worker {2} and has {1} bytes", 10),
    _Message("retrying", "warn", "retrying the payment of order {0} in {1} ms, after attempt {2}", 2),
    _Message("refused", "error", "connection to 203.0.113.{2}:5432 refused after {1} ms while loading item {0}", 1),
)
_FLUSH: Final = tuple(message for message in _MESSAGES for _ in range(message.lines_per_flush))
WORDS: Final = tuple(message.word for message in _MESSAGES)


def name_service(shipper: int) -> str:
    return f"shop-{shipper % _SERVICES}"


class Shippers:
    """Encodes the requests of all shippers for one server, and counts the lines that each search should find."""

    def __init__(self, *, is_ours: bool) -> None:
        self._target = "/jsonlines" if is_ours else _VICTORIA_TARGET
        self._headers = {"Content-Type": "application/x-ndjson" if is_ours else "application/stream+json"}
        self._chance = np.random.default_rng(3)
        #: The lines so far, by their word and their service.
        self.counts: Counter[tuple[str, str]] = Counter()

    def encode(self, shipper: int, *, start_ms: int, seconds: int) -> Request:
        """Return a request with the lines that a shipper logs in these seconds."""
        service, count = name_service(shipper), seconds * LINES_PER_FLUSH
        times_ms = start_ms + np.arange(count) * 1000 // LINES_PER_FLUSH
        times = np.datetime_as_string(times_ms.astype("datetime64[ms]"), timezone="UTC").tolist()
        draws = self._chance.integers((10**6, 5_000, 250, 2**63), size=(count, 4)).tolist()
        lines = (
            f'{{"time":"{time}","level":"{message.level}","service":"{service}","host":"web-{shipper}",'
            f'"request_id":"{numbers[3]:016x}","elapsed_ms":{numbers[1]},"message":"{message.text.format(*numbers)}"}}'
            for time, message, numbers in zip(times, _FLUSH * seconds, draws, strict=True)
        )
        self.counts.update({(message.word, service): message.lines_per_flush * seconds for message in _MESSAGES})
        return Request(target=self._target, headers=self._headers, body="\n".join(lines).encode(), count=count)


@dataclass(frozen=True, kw_only=True)
class Search:
    """What a view of logs asks for one search: the newest 100 lines, and the counts of all lines over time."""

    word: str
    service: str
    start_ms: int

    @staticmethod
    def choose(chance: random.Random, *, shippers: int, now_ms: int) -> Search:
        service = name_service(chance.randrange(shippers))
        return Search(word=chance.choice(WORDS), service=service, start_ms=now_ms - SEARCHED_S * 1000)

    def encode(self, *, is_ours: bool) -> list[Request]:
        """Return the request for the lines and the one for the histogram, whose last column has the counts."""
        if is_ours:
            source = "FROM otel.logs WHERE time >= ? AND search(body, ?)"
            statements = (
                f"SELECT * {source} ORDER BY time DESC LIMIT 100",
                f"SELECT date_bin(interval '10 seconds', time, 0), count(*) {source} GROUP BY 1",
            )
            arguments = self.start_ms, f"{self.word} service:{self.service}"
            bodies = [orjson.dumps({"stmt": statement, "args": arguments}) for statement in statements]
            target, content_type = "/_sql", "application/json"
        else:
            start = np.datetime_as_string(np.datetime64(self.start_ms, "ms"), timezone="UTC")
            source = f'_time:>={start} {self.word} {{service="{self.service}"}}'
            pipes = "sort by (_time desc) | limit 100", "stats by (_time:10s) count()"
            bodies = [urllib.parse.urlencode({"query": f"{source} | {pipe}"}).encode() for pipe in pipes]
            target, content_type = "/select/logsql/query", "application/x-www-form-urlencoded"
        return [Request(target=target, headers={"Content-Type": content_type}, body=body, count=0) for body in bodies]


def read_rows(reply: bytes, *, is_ours: bool) -> list[list[object]]:
    if is_ours:
        return orjson.loads(reply)["rows"]
    return [list(orjson.loads(line).values()) for line in reply.splitlines()]
