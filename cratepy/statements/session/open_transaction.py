"""Gives a session's statements their transaction if the setting ``transactions`` is on, and ends it.

Outside a block, the transaction is *implicit*, and ends with the client's message or pipeline. One that has neither
written nor locked a row is simply kept for the next statements, so that reads need no bookkeeping.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from cratepy.errors import upgrade_needed
from cratepy.execution.bound_statement import BoundStatement, StatementKind
from cratepy.execution.statement_views import needs_pin
from cratepy.model.plan import plans
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.transactions.handler import Transaction

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session


class OpenTransaction:
    """The transaction of one session."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.current: Transaction | None = None
        #: The first step after each savepoint of the block.
        self._savepoint_steps: list[int] = []

    @property
    def has_drafts(self) -> bool:
        return self.current is not None and bool(self.current.contacted)

    @property
    def is_enabled(self) -> bool:
        """True if statements run in a transaction. One that has drafts goes on even if the setting is switched off."""
        return self._session.settings.uses_transactions or self.has_drafts

    def check_cluster(self) -> None:
        """Raise UnsupportedFeature if a node is too old to take part in transactions."""
        if not self._session.services.cluster.state.all_nodes_have(Capability.TRANSACTIONS):
            raise upgrade_needed("Transactions and the profile postgres")

    def get_id(self) -> str:
        """Return the id of the transaction, which this may begin."""
        if self.current is None:
            self.check_cluster()
            self.current = self._session.services.execution.transactions.begin(self._session.id)
        return self.current.id

    def set_savepoint(self, depth: int) -> None:
        """Begin the steps that belong to the savepoint with this index."""
        if self.current is not None:
            self.current.step += 1
        self._savepoint_steps[depth:] = [0 if self.current is None else self.current.step]

    async def roll_back_to(self, depth: int) -> None:
        """Undo what has followed the savepoint with this index. Raises TransactionAborted."""
        if self.current is not None:
            await self._session.services.execution.transactions.undo(self.current, self._savepoint_steps[depth])

    def note_error(self) -> None:
        """Release the locks since the last savepoint at once, as PostgreSQL does, and not only at the ROLLBACK."""
        if self.current is not None and (depth := len(self._session.transaction_block.savepoints)):
            self._session.services.execution.transactions.undo_soon(self.current, self._savepoint_steps[depth - 1])
        else:
            self.abort()

    async def commit_implicit(self) -> None:
        """Commit what the statements outside a block have done. Raises the errors of :meth:`commit`."""
        if self.current is not None and self._session.transaction_status == "I":
            if self.current.contacted or self.current.tables or self.current.failure is not None:
                await self.commit()

    async def commit(self) -> None:
        """End the transaction. Raises CommitUnknown, or another CrateError if it has been rolled back instead."""
        if (transaction := self._take()) is not None:
            await self._session.services.execution.transactions.commit(transaction)
            for table_uuid in transaction.tables:  # Sessions without transactions refresh these before they scan.
                self._session.services.committed.add(table_uuid)

    async def roll_back(self) -> None:
        if (transaction := self._take()) is not None:
            await self._session.services.execution.transactions.roll_back(transaction)

    def abort(self) -> None:
        """Roll back without waiting."""
        if (transaction := self._take()) is not None:
            self._session.services.execution.transactions.abort(transaction)

    def _take(self) -> Transaction | None:
        transaction, self.current = self.current, None
        self._savepoint_steps = [0] * len(self._session.transaction_block.savepoints)
        if transaction is not None and not self._session.settings.uses_transactions:
            self._session.settings.version += 1  # The closed paths open again.
        return transaction


def is_transactional(compiled: plans.CompiledStatement, bound: BoundStatement) -> bool:
    """Return True if a statement reads or writes rows within a transaction. DDL and agents stay outside."""
    return not compiled.is_ingest and (bool(bound.writes) or not bound.is_change)


def is_atomic_alone(plan: plans.Plan, bound: BoundStatement) -> bool:
    """Return True if a statement writes at most one row and reads no other, so that it needs no transaction."""
    if bound.kind is not StatementKind.DIRECT_WRITE:
        return False
    if isinstance(plan, plans.InsertPlan):
        return len(plan.rows or ()) == 1
    return isinstance(plan, plans.UpdatePlan | plans.DeletePlan) and not needs_pin(plan.find)
