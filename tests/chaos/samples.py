"""Sends scrapes by remote write, as an agent does, and checks that each acknowledged sample is stored exactly once.

Such samples stay in the heads of their shards, so the faults hit the heads' replay, replication and promotion.
"""

from __future__ import annotations

import http.client
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from typing import Final

from harness import prometheus
from harness.processes import Node, polls
from tests.chaos.answers import ANSWER_TIMEOUT_S, Unknown
from tests.chaos.ledgers import Period
from tests.chaos.linearizability import NEVER
from tests.chaos.sessions import Rows, Session

SAMPLES: Final = "side.samples"
#: All scrapes lie in one month, so that no partition is created while a disk is lost.
FIRST_SECOND: Final = 1_704_067_200
#: A request with fewer samples would be written as ordinary rows.
_PODS: Final = 80
#: This many of the pods get new names after every ten scrapes.
_REPLACED_PODS: Final = 10
_GROWTH_WAIT_S: Final = 20
_COUNT_SHARDS: Final = (
    "SELECT number_of_shards FROM sys.auto_shards WHERE table_schema = 'side' AND partition_ident <> ''"
)


def list_samples(scrape: int) -> dict[str, float]:
    """Return the value of each pod in a scrape."""
    samples = {}
    for number in range(_PODS):
        generation = scrape // 10 if number < _REPLACED_PODS else 0
        samples[f"pod-{number}-{generation}"] = number * (scrape + 0.5)
    return samples


class Samples:
    """The table, its agent and their ledger."""

    table: Final = SAMPLES
    columns: Final = f"extract(epoch FROM \"time\")::BIGINT - {FIRST_SECOND}, labels['pod'], value"

    def __init__(self, counts: Counter[str]) -> None:
        #: When each scrape that was sent was first acknowledged. A failed request may have stored some of its samples.
        self.acknowledged: dict[int, float] = {}
        self._counts = counts
        self._is_grouped = False

    def create(self, session: Session, *, is_grouped: bool = False) -> None:
        """Let the first scrape create the table. With ``is_grouped``, that groups some of its targets."""
        self._is_grouped = is_grouped
        if is_grouped:
            session.ask("SET GLOBAL ingest.grouped_targets = 'pod-1, pod-2, pod-3'")
        session.ask("SET GLOBAL ingest.number_of_shards = 0")
        self._send(session.nodes[0], 0)
        session.ask(f"ALTER TABLE {SAMPLES} SET (\"unassigned.node_left.delayed_timeout\" = '5s')")

    def write(self, session: Session, number: int) -> None:
        """Send the next scrape. Now and then send a recent one again, whose samples are then repeated or late."""
        self._send(session.chance.choice(session.nodes), number + 1)
        if session.chance.random() < 1 / 3:
            self._send(session.chance.choice(session.nodes), max(number - session.chance.randrange(20), 0))

    def grow(self, session: Session, _number: int) -> None:
        """Shrink the partition to one shard, and let the master resize it for the load of the scrapes."""
        partition = f"{SAMPLES} PARTITION (time_partition = {FIRST_SECOND * 1000})"
        session.ask(f"ALTER TABLE {partition} SET (number_of_shards = 1) WITH (timeout = '30s')")
        session.ask("SET GLOBAL cluster.auto_shards.interval = '500ms', cluster.auto_shards.rows_per_second = 40")
        try:
            session.ask(f"ALTER TABLE {SAMPLES} SET (auto_shards = true)")
            if session.read(_COUNT_SHARDS) == [[1]]:
                numbers = (session.read(_COUNT_SHARDS) for _ in polls(_GROWTH_WAIT_S, interval_s=0.5))
                self._counts["grown tables"] += any(rows and rows[0][0] > 1 for rows in numbers)
        finally:
            session.read(f"ALTER TABLE {SAMPLES} RESET (auto_shards)")  # No shard may be created while a disk is lost.

    def _send(self, node: Node, scrape: int) -> None:
        """Send a scrape once. Raises Unknown, or AssertionError for a reply after which an agent would drop it."""
        time_ms = (FIRST_SECOND + scrape) * 1000
        series = [
            prometheus.encode_series({"__name__": "load", "pod": pod} | self._name_target(pod), [(time_ms, value)])
            for pod, value in list_samples(scrape).items()
        ]
        body = prometheus.compress(b"".join(series))
        self.acknowledged.setdefault(scrape, NEVER)
        try:
            with closing(http.client.HTTPConnection(node.host, node.http_port, timeout=5)) as connection:
                connection.connect()
                connection.sock.settimeout(ANSWER_TIMEOUT_S)
                connection.request("POST", "/api/v1/write?schema=side", body, prometheus.HEADERS)
                reply = connection.getresponse()
                text = reply.read()
        except (OSError, http.client.HTTPException) as error:
            raise Unknown("connection lost") from error
        if reply.status in (429, 503):
            raise Unknown(repr(text))
        assert reply.status == 204, f"{node.name} answered scrape {scrape} with {reply.status}: {text!r}"
        self.acknowledged[scrape] = min(self.acknowledged[scrape], time.monotonic())
        self._counts["scrapes"] += 1

    def _name_target(self, pod: str) -> dict[str, str]:
        return {"instance": pod[:5]} if self._is_grouped else {}

    def find_wrong_rows(self, rows: Rows, period: Period) -> Iterator[str]:
        """Describe what is wrong with the ``columns`` of a copy of the table."""
        acknowledged = self.acknowledged.copy()
        sent = {scrape: list_samples(scrape) for scrape in acknowledged}
        counts = Counter((scrape, pod) for scrape, pod, _ in rows)
        for scrape, pod, value in rows:
            if sent.get(scrape, {}).get(pod) != value:
                yield f"scrape {scrape} did not have the value {value} for {pod}"
            elif counts[scrape, pod] > 1:
                yield f"the sample of {pod} in scrape {scrape} is there {counts[scrape, pod]} times"
        for scrape, moment in acknowledged.items():
            if moment < period.begun:
                missing = [pod for pod in sent[scrape] if (scrape, pod) not in counts]
                if missing:
                    yield f"the acknowledged scrape {scrape} lacks {len(missing)} samples, such as that of {missing[0]}"
