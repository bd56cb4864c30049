"""Rewrites a partitioned table again and again while rows are inserted, and checks which rows USING has reached.

Each rewrite adds 1 to ``amount``, and every row is inserted with 0. The amount of the first row is therefore the number
of rewrites, the table's *generation*, and any other row's amount tells in which generation it was written. A writer
reads the generation before and after its statement. Its rows must lie in between, and all in the same generation.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from tests.chaos.answers import PostgresClient, Refused
from tests.chaos.ledgers import Period, find_doubled_keys
from tests.chaos.linearizability import NEVER
from tests.chaos.sessions import Rows, Session

PRICES: Final = "side.prices"
_KEYS_PER_BATCH: Final = 10
_GENERATION: Final = f"SELECT amount FROM {PRICES} WHERE id = 0 AND part = 0"
#: A COPY pauses after each row, so that rewrites want to switch in the middle of it.
_COPY_PAUSE_S: Final = 0.4


@dataclass(frozen=True, slots=True)
class Batch:
    """The rows of one statement, and the first and last generation in which it may have run."""

    size: int
    earliest: int
    latest: float = math.inf
    acknowledged: float = NEVER


class Prices:
    """The table, its two activities and their ledger."""

    table: Final = PRICES
    columns: Final = "id, amount"

    def __init__(self, counts: Counter[str]) -> None:
        #: The statements by number. Those that certainly wrote nothing are removed.
        self.batches: dict[int, Batch] = {}
        #: When each rewrite was acknowledged, by number. Those that were refused are removed.
        self.rewrites: dict[int, float] = {}
        self._counts = counts

    @staticmethod
    def create(session: Session) -> None:
        session.ask(
            f"CREATE TABLE {PRICES} (id BIGINT PRIMARY KEY, part INTEGER PRIMARY KEY, amount BIGINT) "
            "CLUSTERED INTO 1 SHARDS PARTITIONED BY (part) "
            "WITH (number_of_replicas = 1, \"unassigned.node_left.delayed_timeout\" = '5s')"
        )
        # Both partitions exist from the start, so that writers create no shards.
        session.ask(f"INSERT INTO {PRICES} VALUES (0, 0, 0), (1, 1, 0)")

    def rewrite(self, session: Session, number: int) -> None:
        self.rewrites[number] = NEVER
        try:
            session.ask(f"ALTER TABLE {PRICES} ALTER amount TYPE {('INTEGER', 'BIGINT')[number % 2]} USING amount + 1")
        except Refused:
            del self.rewrites[number]
            raise
        self.rewrites[number] = time.monotonic()
        self._counts["rewrites"] += 1

    def write(self, session: Session, number: int) -> None:
        """Insert one row or several, with INSERT or a slow COPY FROM STDIN."""
        number += 1
        ((earliest,),) = session.read(_GENERATION)
        self.batches[number] = batch = Batch(session.chance.choice((1, 4, 4)), earliest)
        rows = [f"{key},{key % 2},0" for key in _keys_of(number, batch)]
        try:
            if batch.size > 1 and session.chance.random() < 0.5:
                with contextlib.closing(PostgresClient(session.chance.choice(session.nodes))) as client:
                    count = client.copy(f"COPY {PRICES} FROM STDIN (FORMAT csv)", rows, pause_s=_COPY_PAUSE_S)
            else:
                count = session.ask(f"INSERT INTO {PRICES} VALUES ({'), ('.join(rows)})").row_count
        except Refused:
            if batch.size == 1:  # A statement with several rows may have been applied in part.
                del self.batches[number]
            raise
        if count == batch.size:
            acknowledged = time.monotonic()
            ((latest,),) = session.read(_GENERATION)
            self.batches[number] = replace(batch, latest=latest, acknowledged=acknowledged)
            self._counts["statements beside a switch"] += latest > earliest

    def find_wrong_rows(self, rows: Rows, period: Period) -> Iterator[str]:
        """Describe what is wrong with the ``columns`` of a copy of the table."""
        yield from find_doubled_keys(rows)
        amounts = dict(map(tuple, rows))
        generation, other = amounts.pop(0, None), amounts.pop(1, None)
        if generation is None or generation != other:
            yield f"the first rows of the partitions have the amounts {generation} and {other}"
            return
        rewrites, batches = [*self.rewrites.values()], self.batches.copy()
        if not (least := sum(at < period.begun for at in rewrites)) <= generation <= len(rewrites):
            yield f"USING was applied {generation} times by {least} to {len(rewrites)} rewrites"
        written: dict[int, list[int]] = defaultdict(list)
        for key, amount in amounts.items():
            written[key // _KEYS_PER_BATCH].append(generation - amount)
        for number in sorted(written.keys() - batches.keys()):
            yield f"statement {number} was refused"
        for number, batch in batches.items():
            found = written[number]
            if batch.acknowledged < period.begun and len(found) != batch.size:
                yield f"statement {number} has {len(found)} rows: {batch}"
            is_split = batch.acknowledged != NEVER and len(set(found)) > 1
            if is_split or not all(batch.earliest <= one <= min(batch.latest, generation) for one in found):
                yield f"the rows of statement {number} are of the generations {found}: {batch}"


def _keys_of(number: int, batch: Batch) -> range:
    return range(number * _KEYS_PER_BATCH, number * _KEYS_PER_BATCH + batch.size)
