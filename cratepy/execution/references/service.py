"""Gives each write that concerns a foreign key a transaction, and has its keys checked before it counts as done.

An INSERT of an order first writes its row, uncommitted. ``finish_statement`` then locks its customer (:mod:`.checker`),
or raises an error that undoes the row. In a session without transactions, ``own_transaction`` supplies one for that.

A *parent* is a referenced row, a *child* refers to it, and an *orphan* is a child without a parent.
``transaction.keys`` has the writes that are still unchecked. ``transactions.enter`` makes the statement's transaction
the current one for a block. A transaction's *step* is a counter, and ``undo`` takes back all writes from some step on.

Loads that skip bad rows use ``skipping_rows`` and ``savepoint`` instead. The lookups and the cascades are SQL
statements, which ``_run_statement`` runs.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from cratepy.cluster.service import ClusterService
from cratepy.errors import CommitUnknown, CrateError, PartitionUnknown, TransactionTooLarge
from cratepy.execution.references.checker import KeyChecker
from cratepy.execution.references.key_statements import KeyStatement
from cratepy.execution.references.key_values import Key
from cratepy.execution.references.parents import ParentLocks
from cratepy.execution.references.skipped_rows import write_valid_rows
from cratepy.execution.scan.row_reader import RowReader
from cratepy.execution.writes.routing.checked_writes import CHECKED_WRITE
from cratepy.execution.writes.routing.router import WriteReport
from cratepy.execution.writes.routing.shard_batches import RowWrites
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.roles import find_role_id
from cratepy.model.cluster.references import find_references
from cratepy.model.plan.key_checks import with_transactions
from cratepy.model.plan.plans import CompiledStatement, StatementContext
from cratepy.model.settings.session_settings import TIME_ZONE
from cratepy.runtime.clock import Clock
from cratepy.shards.transactions.handler import Transaction
from cratepy.shards.transactions.service import Transactions
from cratepy.types.data_types import DataType

#: The settings of the statements that look up parents and change children. No session can change their meaning.
KEY_STATEMENT_SETTINGS: Final = with_transactions({})

_SIZE_ADVICE: Final = "a foreign key needs a transaction even then, but COPY FROM gets one for each batch"

#: Compiles a statement for the superuser with those settings, given its parameter types and the search path.
CompileForSystem = Callable[[str, tuple[DataType, ...], tuple[str, ...]], Awaitable[CompiledStatement]]
#: Runs a statement as a job that is not logged, and returns its rows.
RunUnlogged = Callable[[CompiledStatement, StatementContext], Awaitable[list[Key]]]


class ForeignKeys:
    """The enforcement of foreign keys for the statements of one node."""

    def __init__(
        self, *, cluster: ClusterService, clock: Clock, transactions: Transactions, reader: RowReader, run: RunUnlogged
    ) -> None:
        self._cluster = cluster
        self._clock = clock
        self._transactions = transactions
        self._reader = reader
        self._run_unlogged = run
        self._parents = ParentLocks(cluster=cluster, clock=clock, reader=reader, run=self._run_statement)
        #: The server sets these, because only it may import both the compiler and the sessions.
        self.compile: CompileForSystem | None = None
        self.on_commit: Callable[[str], None] = lambda _table_uuid: None

    def has_unchecked(self, context: StatementContext) -> bool:
        """Return True if a statement of a transaction has written keys that are to be checked at its end."""
        transaction = self._transactions.running.get(context.transaction_id)
        return transaction is not None and bool(transaction.keys.written) and not transaction.keys.is_postponed

    def is_postponed(self, context: StatementContext) -> bool:
        """Return True while the checks wait for further jobs of the same statement, as in COPY FROM STDIN."""
        return self._get_transaction(context).keys.is_postponed

    def is_own(self, context: StatementContext) -> bool:
        """Return True if the statement's transaction comes from :meth:`own_transaction`, and not from its session."""
        return bool(context.transaction_id) and self._get_transaction(context).keys.ends_with_statement

    async def finish_statement(self, context: StatementContext) -> None:
        """Run the checks and actions for what a statement has written. Raises CrateError."""
        with self._transactions.enter(context):
            await self._make_checker(context).finish_statement()

    async def check_deferred(self, context: StatementContext, *, is_final: bool) -> None:
        """Run the deferred checks that are due, which are all of them before a commit. Raises CrateError."""
        with self._transactions.enter(context):
            await self._make_checker(context).check_deferred(is_final=is_final)

    async def check_earlier_rows(self, context: StatementContext, *, table_uuid: str, name: str) -> None:
        """Check the uncommitted rows of a transaction against a key that it has just added. Raises CrateError.

        A session that deletes a parent cannot see those rows, so only a lock keeps it from leaving orphans.
        """
        for reference in find_references(self._cluster.state, table_uuid).to_parents:
            if reference.key.name == name:
                with self._transactions.enter(context):
                    await self._make_checker(context).check_earlier_rows(reference)

    @contextlib.asynccontextmanager
    async def own_transaction(self, context: StatementContext) -> AsyncIterator[StatementContext]:
        """Give a statement of a session without transactions one, which commits if the block succeeds."""
        transaction = self._transactions.begin(context.session_id, context.user)
        transaction.keys.ends_with_statement = True
        try:
            yield replace(context, transaction_id=transaction.id, settings=with_transactions(context.settings))
            await self._transactions.commit(transaction)
        except CrateError as error:
            # Once the commit has begun, its own error says what is known of the outcome.
            if transaction.is_committing:
                raise
            await self._transactions.roll_back(transaction)
            # The outcome of a write was unknown, but the rollback has settled it, so the error must not claim
            # otherwise.
            if error.sqlstate == CommitUnknown.sqlstate:
                raise transaction.fail("a node did not confirm one of its writes") from error
            if isinstance(error, TransactionTooLarge):
                raise error.with_message(f"{error.message} ({_SIZE_ADVICE})") from error
            raise
        finally:
            # This cleans up after a cancellation too, and cannot undo a commit.
            self._transactions.abort(transaction)
            for table_uuid in transaction.tables:
                self.on_commit(table_uuid)

    @contextlib.asynccontextmanager
    async def savepoint(self, context: StatementContext) -> AsyncIterator[KeyChecker]:
        """Undo the writes of the block if it raises. The block has to call the checker after them."""
        transaction = self._get_transaction(context)
        transaction.step += 1
        first_step = transaction.step
        try:
            with self._transactions.enter(context):
                yield self._make_checker(context)
        except Exception:
            # A transaction that has failed as a whole has no savepoint to return to.
            if transaction.failure is None:
                await self._transactions.undo(transaction, first_step)
            raise

    @contextlib.contextmanager
    def skipping_rows(self, context: StatementContext) -> Iterator[None]:
        """Check each write of a load by itself, and let only the rows without parents fail.

        Without a transaction, each write gets its own, so that such a load can have any size.
        """
        turn = trio.Lock()  # The writes of one transaction cannot have savepoints at the same time.

        async def check(writes: RowWrites, write: Callable[[RowWrites], Awaitable[WriteReport]]) -> WriteReport:
            # While CHECKED_WRITE is set, each write is passed to this function. It is cleared here so that the actual
            # write and its cascades do not come back.
            token = CHECKED_WRITE.set(None)
            try:
                async with turn:
                    if context.transaction_id:
                        return await write_valid_rows(writes, write, partial(self.savepoint, context))
                    async with self.own_transaction(context) as in_transaction:
                        return await write_valid_rows(writes, write, partial(self.savepoint, in_transaction))
            except CrateError as error:
                if context.transaction_id or isinstance(error, PartitionUnknown):
                    raise
                # The write's own transaction has failed, which fails all of its rows, but not the load.
                return WriteReport(errors=dict.fromkeys(range(len(writes.ids)), error.without_frames()))
            finally:
                CHECKED_WRITE.reset(token)

        outer_token = CHECKED_WRITE.set(check)
        try:
            yield
        finally:
            CHECKED_WRITE.reset(outer_token)

    def _get_transaction(self, context: StatementContext) -> Transaction:
        transaction = self._transactions.enter(context).transaction
        assert transaction is not None
        return transaction

    def _make_checker(self, context: StatementContext) -> KeyChecker:
        return KeyChecker(
            self._get_transaction(context),
            context,
            cluster=self._cluster,
            reader=self._reader,
            parents=self._parents,
            run=self._run_statement,
        )

    async def _run_statement(self, statement: KeyStatement, outer: StatementContext) -> list[Key]:
        """Run a lookup or an action in the transaction of a client's statement, with the rights of the superuser."""
        assert self.compile is not None
        compiled = await self.compile(statement.text, statement.types, outer.search_path)
        zone = {TIME_ZONE: outer.settings[TIME_ZONE]} if TIME_ZONE in outer.settings else {}  # A default may read it.
        context = replace(
            outer,
            job_id=self._clock.new_id(),
            user=SUPERUSER,
            user_id=find_role_id(self._cluster.state.roles, SUPERUSER),
            text=statement.text,
            parameters=statement.parameters,
            parameter_types=compiled.parameter_types,
            settings=KEY_STATEMENT_SETTINGS | zone,
            calls_user_functions=compiled.calls_user_functions,
            is_profiled=False,
            warnings={},
            path_notes={},
        )
        return await self._run_unlogged(compiled, context)
