"""Simulates clients that write rows, read them by key and scan them through any node, and keep the ledger."""

from __future__ import annotations

from random import Random
from typing import Any, Final

import trio

from cratepy.errors import CrateError, DuplicateKey
from cratepy.types.data_types import INTEGER, TEXT
from tests.simulation.nodes.ledger import Ledger, Violation
from tests.simulation.nodes.node import ConnectionLost, Process
from tests.simulation.nodes.world import World

#: The number of rows that all clients write. Each other row is inserted by a single client.
SHARED_ROWS: Final = 6
#: The number of shared rows that get half of the reads and updates, and all upserts.
HOT_ROWS: Final = 2
#: The possible statement rates per client, assuming immediate replies.
_STATEMENTS_PER_S: Final = (5, 5, 30)
#: The possible numbers of rows of an insert with several. The largest is written on a worker thread.
_BATCH_ROWS: Final = (2, 3, 5, 40)
_CREATE: Final = (
    "CREATE TABLE t (id INTEGER PRIMARY KEY, words TEXT) CLUSTERED INTO {shards} SHARDS "
    "WITH (number_of_replicas = {replicas})"
)
_INSERT: Final = "INSERT INTO t (id, words) VALUES (?, ?)"
_APPEND: Final = "UPDATE t SET words = words || ? WHERE id = ?"
_UPSERT: Final = f"{_INSERT} ON CONFLICT (id) DO UPDATE SET words = t.words || excluded.words"
_READ: Final = "SELECT words FROM t WHERE id = ?"
_SCAN: Final = "SELECT id, words FROM t WHERE id >= 0"
_READ_VERSIONS: Final = "SELECT words, _seq_no, _primary_term, _version FROM t WHERE id = ?"
_SET: Final = "UPDATE t SET words = ? WHERE id = ?"
_SET_IF_SEQ_NO: Final = f"{_SET} AND _seq_no = ? AND _primary_term = ?"
_SET_IF_VERSION: Final = f"{_SET} AND _version = ?"
_SET_IF_WORDS: Final = f"{_SET} AND words = ?"
_UPSERT_IF_WORDS: Final = (
    "INSERT INTO t (words, id) VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET words = excluded.words WHERE t.words = ?"
)
#: The share of the statements for a frozen node that are sent all the same. Each blocks its client until it resumes.
_SENT_TO_FROZEN: Final = 0.1


class Client:
    """A client that runs one statement at a time."""

    def __init__(self, world: World, ledger: Ledger, number: int) -> None:
        self._world = world
        self._ledger = ledger
        self._number = number
        self._inserted = 0
        self._batch_rows = 0
        self._chance = world.chance.stream(f"client {number}")

    async def run(self, end: float) -> None:
        rate = self._world.chance.stream("rate").choice(_STATEMENTS_PER_S)
        while self._world.now() < end:
            ready = [process for process in self._world.living if process.is_ready]
            if ready:
                node = self._chance.choice(ready)
                if not self._world.freezer.is_frozen(node.name) or self._chance.random() < _SENT_TO_FROZEN:
                    await self.act(node)
            await trio.sleep(self._chance.expovariate(rate))

    async def act(self, node: Process) -> None:
        """Run a random statement, which may fail."""
        row = self._chance.choice([row for row in self._ledger.rows if row >= 0])
        # Clients must often meet on one row, however many rows have been inserted.
        shared_row = self._chance.randrange(HOT_ROWS)
        if self._chance.random() < 0.5:
            row = shared_row
        kind = self._chance.random()
        try:
            if kind < 0.22:
                await self.append(node, row)
            elif kind < 0.3:
                await self._upsert(node, shared_row)
            elif kind < 0.55:
                await self._compare_and_set(node, row)
            elif kind < 0.63:
                self._inserted += 1
                await self.insert(node, 1000 * (self._number + 1) + self._inserted)
            elif kind < 0.69:
                await self._insert_batch(node, self._chance.choice(_BATCH_ROWS))
            elif kind < 0.79:
                await self.scan(node)
            else:
                await self.read(node, row)
        except ConnectionLost:
            self._record_event("lost its node")
        except CrateError as error:
            self._record_event(f"{node.name} says {type(error).__name__}: {error.message}")

    def _record_event(self, what: str) -> None:
        self._world.record_event(f"client {self._number}", what)

    async def insert(self, node: Process, row: int) -> None:
        word = self._ledger.begin_write(row)
        try:
            count = await node.sql(_INSERT, (row, f"{word} "), (INTEGER, TEXT))
        except DuplicateKey as error:
            raise Violation(f"row {row} was inserted once and is said to be there already") from error
        if count != 1:
            raise Violation(f"an insert of row {row} counted {count}")
        self._ledger.acknowledge(row, word)
        self._record_event(f"{node.name} inserted {row} {word}")

    async def _insert_batch(self, node: Process, count: int) -> None:
        """Insert several rows with one statement. Their keys are negative, and only the final check reads them."""
        first, self._batch_rows = 1_000_000 * self._number + self._batch_rows, self._batch_rows + count
        words = {-row: self._ledger.begin_write(-row) for row in range(first, first + count)}
        values = ", ".join(f"({row}, '{word} ')" for row, word in words.items())
        try:
            written = await node.sql(f"INSERT INTO t (id, words) VALUES {values}")
        except DuplicateKey as error:
            raise Violation(f"a row from {-first} on was inserted once and is said to be there already") from error
        if written != count:
            raise Violation(f"an insert of {count} rows from {-first} on counted {written}")
        for row, word in words.items():
            self._ledger.acknowledge(row, word)
        self._record_event(f"{node.name} inserted {count} rows from {-first} on")

    async def append(self, node: Process, row: int) -> None:
        must_be_there = bool(self._ledger.begin_read(row).acknowledged)
        word = self._ledger.begin_write(row)
        count = await node.sql(_APPEND, (f"{word} ", row), (TEXT, INTEGER))
        self._check_row_count(node, row, word, count, must_be_there=must_be_there)

    async def _upsert(self, node: Process, row: int) -> None:
        word = self._ledger.begin_write(row)
        count = await node.sql(_UPSERT, (row, f"{word} "), (INTEGER, TEXT))
        self._check_row_count(node, row, word, count, must_be_there=True)

    async def _compare_and_set(self, node: Process, row: int) -> None:
        """Read a row, and append a word on one of the conditions that say that it has not changed since."""
        reading = self._ledger.begin_read(row)
        found = await node.sql(_READ_VERSIONS, (row,), (INTEGER,))
        self._check_read(node, reading, found)
        if not found:
            return
        ((words, seq_no, term, version),) = found
        conditions = {
            _SET_IF_SEQ_NO: (seq_no, term),
            _SET_IF_VERSION: (version,),
            _SET_IF_WORDS: (words,),
            _UPSERT_IF_WORDS: (words,),
        }
        statement = self._chance.choice([*conditions])
        # A client that pauses lets the write of another come in between.
        await trio.sleep(self._chance.choice((0, 0.1, 0.3)))
        word = self._ledger.begin_write(row)
        count = await node.sql(statement, (f"{words}{word} ", row, *conditions[statement]), (TEXT, INTEGER))
        self._check_row_count(node, row, word, count, must_be_there=False)
        # A resize gives a row another ``_seq_no`` without changing it.
        if count == 0 and statement != _SET_IF_SEQ_NO:
            self._ledger.record_mismatch(row, words)
            await self.read(node, row)

    def _check_row_count(self, node: Process, row: int, word: str, count: int, *, must_be_there: bool) -> None:
        self._record_event(f"{node.name} changed {count} of {row} {word}")
        if count == 1:
            self._ledger.acknowledge(row, word)
        elif count == 0 and not must_be_there:
            self._ledger.refuse(row, word)
        else:
            raise Violation(f"a change of row {row} counted {count}")

    async def read(self, node: Process, row: int) -> None:
        reading = self._ledger.begin_read(row)
        self._check_read(node, reading, await node.sql(_READ, (row,), (INTEGER,)))

    async def scan(self, node: Process) -> None:
        """Read all rows with a query and without a refresh, and check each like a read by key."""
        readings = [self._ledger.begin_read(row) for row in self._ledger.rows if row >= 0]
        found = await node.sql(_SCAN)
        self._record_event(f"{node.name} scanned {len(found)} rows")
        texts = dict(found)
        if len(texts) < len(found):
            raise Violation(f"a scan returns a row twice: {sorted(found)}")
        for reading in readings:
            self._ledger.check_read(reading, texts.get(reading.row))

    def _check_read(self, node: Process, reading: Any, found: list[tuple[Any, ...]]) -> None:
        self._record_event(f"{node.name} read {reading.row}: {found}")
        if len(found) > 1:
            raise Violation(f"row {reading.row} is there twice")
        self._ledger.check_read(reading, found[0][0] if found else None)


async def create_table(world: World, chance: Random, ledger: Ledger) -> None:
    """Create the table and its shared rows. On a slow network the cluster may lose its master meanwhile."""
    node = world.living[0]
    text = _CREATE.format(replicas=chance.choice((1, 1, 2)), shards=chance.choice((2, 4)))
    while not node.cluster.state.tables:
        try:
            await node.sql(text)
        except CrateError as error:
            world.record_event("operator", f"hears {type(error).__name__}: {error.message}")
            await trio.sleep(0.5)
    client = Client(world, ledger, 0)
    for row in range(SHARED_ROWS):
        try:
            await client.insert(node, row)
        except CrateError as error:
            world.record_event("operator", f"hears {type(error).__name__}: {error.message}")
