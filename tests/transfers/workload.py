"""Draws the transactions and audits of a client, and reports them to the ledger.

Rows with even ids are in the table ``t``, and the others in ``u``.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from random import Random
from typing import Any, Final, Protocol

from tests.chaos.answers import Answer, Refused, Unknown
from tests.simulation.nodes.ledger import Violation
from tests.transfers.ledger import ACCOUNTS, Change, Ledger, Outcome

TABLES: Final = ("t", "u")
_SELECT: Final = "SELECT id, balance, words FROM"
_UPDATE: Final = "UPDATE {table} SET balance = balance + ?, words = words || ? WHERE"
_INSERT: Final = "INSERT INTO {table} AS a (balance, words, id) VALUES (?, ?, ?)"
_APPENDS: Final = (
    f"{_UPDATE} id = ?",
    f"{_UPDATE} id = ?",
    f"{_UPDATE} abs(id) = ?",
    f"{_INSERT} ON CONFLICT (id) DO UPDATE SET balance = a.balance + excluded.balance, "
    "words = a.words || excluded.words",
)
#: The classes of SQLSTATEs that no fault excuses: bugs, refused features, bad data and a wrong state of the block.
_WRONG_CLASSES: Final = ("0A", "22", "23", "25", "3B", "42")
#: A full disk blocks the writes to its tables, which then fail with this SQLSTATE.
_BLOCKED: Final = "42809"


class Connection(Protocol):
    async def ask(self, statement: str, parameters: Sequence[Any], *, has_transactions: bool) -> Answer:
        """Run a statement in the session with transactions, or in that without. Raises Refused and Unknown."""

    def close(self) -> None:
        """Hang up. The next statement gets a new session."""


def list_setup(*, shards: Sequence[int], settings: str, schema: str = "doc") -> list[str]:
    """Return the statements that create the tables and the accounts. Each can be repeated."""
    statements = []
    for number, table in enumerate(TABLES):
        rows = ", ".join(f"({row}, 0, '')" for row in ACCOUNTS[number::2])
        statements += (
            f"CREATE TABLE IF NOT EXISTS {schema}.{table} (id INT PRIMARY KEY, balance INT, words TEXT) "
            f"CLUSTERED INTO {shards[number]} SHARDS WITH ({settings})",
            f"INSERT INTO {schema}.{table} VALUES {rows} ON CONFLICT DO NOTHING",
        )
    return statements


def make_audit_query(schema: str) -> str:
    return " UNION ALL ".join(f"{_SELECT} {schema}.{table}" for table in TABLES)


class Teller:
    """A client that does one thing at a time. Its methods raise Violation, and most also Refused and Unknown."""

    def __init__(self, ledger: Ledger, connection: Connection, chance: Random, schema: str = "doc") -> None:
        self.connection = connection
        self._ledger = ledger
        self._chance = chance
        self._schema = schema

    async def write_something(self) -> None:
        tasks = (self._run_block, self._transfer_at_once, self._commit_one_record, self._write_alone)
        with suppress(Refused, Unknown):
            await self._chance.choices(tasks, (7, 1, 1, 3))[0]()

    async def read_something(self) -> None:
        keys = ACCOUNTS[self._chance.randrange(2) :: 2]
        with suppress(Refused, Unknown):
            if self._chance.random() < 0.1:
                self._ledger.check_rows((await self._ask(make_audit_query(self._schema), has_transactions=False)).rows)
            else:
                await self.audit(self._chance.choice(((), (), keys, [self._chance.choice(keys)])))

    async def audit(self, keys: Sequence[int] = (), reader: Change | None = None) -> None:
        """Read some accounts of one table by their keys, or else scan both tables."""
        begun, query = self._ledger.tick(), make_audit_query(self._schema)
        if keys:
            query = f"{_SELECT} {self._get_table(keys[0])} WHERE id IN ({', '.join('?' * len(keys))})"
        self._ledger.audit((await self._ask(query, *keys)).rows, begun=begun, keys=keys, reader=reader)

    @asynccontextmanager
    async def block(self) -> AsyncIterator[Change]:
        """Run the body in a transaction, and commit that unless the body raises an error."""
        change = self._ledger.begin()
        try:
            await self._ask("BEGIN")
            yield change
        except Refused, Unknown:
            self._ledger.end(change, Outcome.ROLLED_BACK)
            if self._chance.random() < 0.3:
                self.connection.close()
            else:
                await self._ask("ROLLBACK")
            raise
        async with self.committing(change):
            await self._ask("COMMIT")

    @asynccontextmanager
    async def committing(self, change: Change) -> AsyncIterator[None]:
        """Take the answer to the body's statement for the outcome of a change."""
        change.outcome = Outcome.UNKNOWN
        try:
            yield
        except Refused:
            self._ledger.end(change, Outcome.ROLLED_BACK)
            raise
        self._ledger.end(change, Outcome.COMMITTED)

    async def add(
        self, change: Change, row: int, amount: int, *, shape: str = _APPENDS[0], has_transactions: bool = True
    ) -> None:
        """Add an amount to an account, or insert a cheque."""
        statement = (shape if row in ACCOUNTS else _INSERT).format(table=self._get_table(row))
        word = self._ledger.add(change, row, amount)
        await self._ask(statement, amount, word, row, count=1, has_transactions=has_transactions)

    async def delete(self, row: int, *, key: str = "id", has_transactions: bool = True) -> None:
        statement = f"DELETE FROM {self._get_table(row)} WHERE {key} = ?"
        await self._ask(statement, row, count=1, has_transactions=has_transactions)

    async def touch_accounts(self) -> None:
        async with self.block() as change:
            for row in ACCOUNTS:
                await self.add(change, row, 0)

    async def _run_block(self) -> None:
        chance = self._chance
        async with self.block() as change:
            if chance.random() < 0.15:
                await self._move_money(change)
            if chance.random() < 0.2:
                await self._take_back()
            await self._move_money(change)
            if chance.random() < 0.15:
                await self.audit(reader=change)
            if chance.random() < 0.08:
                raise Refused("the client changes its mind")

    async def _take_back(self) -> None:
        await self._ask("SAVEPOINT s")
        undone = self._ledger.begin()
        try:
            with suppress(Refused):
                await self._move_money(undone)
            await self._ask("ROLLBACK TO s")
        finally:
            self._ledger.end(undone, Outcome.ROLLED_BACK)

    async def _move_money(self, change: Change) -> None:
        """Move an amount from an account or a cheque to another account or a new cheque."""
        chance = self._chance
        (source, target), amount = sorted(chance.sample(ACCOUNTS, 2)), chance.choice((0, chance.randint(-99, 99)))
        if chance.random() < 0.3 and (cheque := self._ledger.take_cheque(change, is_blank=False)):
            source, amount = cheque
            await self.delete(source, key=chance.choice(("id", "abs(id)")))
        else:
            if chance.random() < 0.15:
                query = f"{_SELECT} {self._get_table(source)} WHERE id = ? FOR UPDATE"
                await self._ask(query, source, count=1)
            await self.add(change, source, -amount, shape=chance.choice(_APPENDS))
        target = self._ledger.tick() if chance.random() < 0.4 else target
        await self.add(change, target, amount, shape=chance.choice(_APPENDS))

    async def _transfer_at_once(self) -> None:
        source, target = self._chance.sample(ACCOUNTS[::2], 2)
        statement = (
            f"UPDATE {self._get_table(source)} SET balance = balance + CASE id WHEN ? THEN -1 ELSE 1 END, "
            "words = words || CASE id WHEN ? THEN ?::TEXT ELSE ?::TEXT END WHERE id IN (?, ?)"
        )
        async with self.committing(change := self._ledger.begin()):
            words = self._ledger.add(change, source, -1), self._ledger.add(change, target, 1)
            await self._ask(statement, source, source, *words, source, target, count=2)

    async def _commit_one_record(self) -> None:
        row = self._chance.choice(ACCOUNTS)
        async with self.block() as change:
            await self.add(change, row, 1)
            await self.add(change, row, -1)

    async def _write_alone(self) -> None:
        has_transactions = self._chance.random() < 0.3
        async with self.committing(change := self._ledger.begin()):
            if cheque := self._ledger.take_cheque(change, is_blank=True):
                await self.delete(cheque[0], has_transactions=has_transactions)
            else:
                await self.add(change, self._chance.choice(ACCOUNTS), 0, has_transactions=has_transactions)

    def _get_table(self, row: int) -> str:
        return f"{self._schema}.{TABLES[row % 2]}"

    async def _ask(
        self, statement: str, *parameters: Any, count: int | None = None, has_transactions: bool = True
    ) -> Answer:
        try:
            answer = await self.connection.ask(statement, parameters, has_transactions=has_transactions)
        except (Refused, Unknown) as error:
            is_wrong = str(error).startswith(_WRONG_CLASSES) and not str(error).startswith(_BLOCKED)
            if is_wrong or "internal error" in str(error).lower():
                raise Violation(f"wrong error: {statement} {parameters} has got {error}") from error
            raise
        if count not in (None, answer.row_count):
            raise Violation(f"told wrong: {statement} {parameters} has counted {answer.row_count} rows")
        return answer
