"""Defines a transaction as the node of its session sees it, and tells the layers below a statement which one runs.

That node is the transaction's *handler node*. The uncommitted rows and the locks are not here, but in a *draft* on each
primary. :class:`Transaction` only records where those are. Each request carries a *stamp* with the transaction's id and
its *step*, which rises with each savepoint, so that ROLLBACK TO can name the writes to take back.

A transaction that has run DDL has an *undo log* on the master, which takes the DDL back unless it commits. A
transaction can be *split*: a new one, its *part*, takes over the drafts in some tables (``move_tables``).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.transactions import TransactionStamp
from cratepy.shards.transactions.local_drafts import make_abort_error
from cratepy.shards.transactions.messages import ShardId
from cratepy.shards.transactions.moved_rows import MovedIds
from cratepy.shards.transactions.pending_keys import PendingKeys, WrittenKeys
from cratepy.shards.transactions.primaries import PrimaryTarget, describe_shard, find_primary
from cratepy.shards.transactions.waiting import Turn, Waiting
from cratepy.storage.operations import KeyChanges


@dataclass(slots=True, kw_only=True)
class OpenLog:
    """What the node of a session knows of its transaction's undo log."""

    id: str
    user: str
    started_ms: int
    #: The number of the last statement that has sent a command to the master, even if that failed.
    last_statement: int | None = None
    #: True once the master has confirmed that it has the log.
    is_known: bool = False
    #: The uuids of the tables that have shrunk for a unique index, and that an undo lets grow back.
    shrunk_tables: tuple[str, ...] = ()


class Transaction:
    """Where a transaction has drafts, and whether it can still commit. Change it only on the event loop."""

    def __init__(self, transaction_id: str, session_id: int, cluster: ClusterService, began_ms: int, user: str) -> None:
        self.id = transaction_id
        self.session_id = session_id
        #: The user whose shares it takes from. That is the one who has logged in, so that roles give no more.
        self.user = user
        self._cluster = cluster
        self._began_ms = began_ms
        #: Rises with each savepoint, and with each rollback to one.
        self.step = 0
        #: The primaries that have confirmed a write or a lock, and their nodes.
        self.primaries: dict[ShardId, PrimaryTarget] = {}
        self.nodes: tuple[str, ...] = ()
        #: The last step in which each node was sent a write or a lock, even if the request failed or got no reply.
        self.contacted: dict[str, int] = {}
        #: The tables that it has written or locked, each with the version of the cluster state that admitted it.
        self.tables: dict[str, int] = {}
        #: The rows to which it has given new ids.
        self.moves: list[MovedIds] = []
        #: The log that commits or is undone with it, if it has run DDL.
        self.undo_log: OpenLog | None = None
        #: The number that its latest savepoint has among the statements of its log.
        self.last_savepoint = 0
        #: The value of ``last_savepoint`` at the last write, by the uuid of a table and the oid of a column. The oid 0
        #: stands for the whole table.
        self.written: dict[tuple[str, int], int] = {}
        #: The error of all further statements, once the database has rolled it back.
        self.failure: CrateError | None = None
        self.is_truncating = False
        self.is_committing = False
        #: True if it has been split from a transaction that goes on. That one keeps the advisory locks.
        self.is_part = False
        #: The written values that have yet to be checked against foreign keys.
        self.keys = PendingKeys()

    def check(self) -> None:
        """Raise the error of a transaction that has been rolled back."""
        if self.failure is not None:
            raise self.failure.copy()

    def make_stamp(self) -> TransactionStamp:
        """Return the stamp for a read. Raises the error of :meth:`check`."""
        self.check()
        return TransactionStamp(
            self.id,
            self._cluster.node_id,
            self.session_id,
            self.step,
            self.nodes,
            self._began_ms,
            self.is_truncating,
            self.user,
        )

    def contact(self, node_id: str) -> TransactionStamp:
        """Return the stamp for a write or a lock on a node, which will be told of the transaction's end."""
        self.contacted[node_id] = self.step
        return self.make_stamp()

    def confirm(self, shard: ShardId, target: PrimaryTarget, keys: KeyChanges | None) -> None:
        """Record that a primary has a draft, and the keys that it has written. Raises TransactionAborted."""
        if keys is not None:
            self.keys.written.append(WrittenKeys(self.step, shard, keys))
        if shard not in self.primaries:
            self.primaries[shard] = target
            if target.node_id not in self.nodes:
                self.nodes += (target.node_id,)
            self._check_primary(self._cluster.state, shard)
        self.check()

    def move_tables(self, table_uuids: Collection[str], part: Transaction) -> None:
        """Hand all that is known about some tables and partitions to a new transaction."""
        part.step, part.is_part, part.contacted = self.step, True, dict(self.contacted)
        part.primaries = {shard: self.primaries.pop(shard) for shard in list(self.primaries) if shard[0] in table_uuids}
        part.tables = {uuid: self.tables.pop(uuid) for uuid in list(self.tables) if uuid in table_uuids}
        part.moves = [moved for moved in self.moves if moved.table_uuid in table_uuids]
        self.moves = [moved for moved in self.moves if moved.table_uuid not in table_uuids]
        part.keys = self.keys.take_tables(table_uuids)
        self.written = {key: savepoint for key, savepoint in self.written.items() if key[0] not in table_uuids}
        for transaction in (self, part):
            transaction.nodes = tuple(dict.fromkeys(target.node_id for target in transaction.primaries.values()))

    def check_primaries(self, state: ClusterState) -> None:
        """Fail the transaction if one of its drafts is not on a primary of this cluster state."""
        for shard in self.primaries:
            self._check_primary(state, shard)

    def _check_primary(self, state: ClusterState, shard: ShardId) -> None:
        if find_primary(state, shard) != self.primaries[shard]:
            self.fail(f"{describe_shard(self._cluster.state, shard)} has been moved, replaced or dropped")

    def fail(self, reason: str) -> CrateError:
        """Make all further statements and the commit fail, and return their error."""
        self.failure = self.failure or make_abort_error(reason)
        return self.failure.copy()


@contextmanager
def truncating() -> Iterator[None]:
    """Mark the deletes of the current transaction, if there is one, as those of a TRUNCATE."""
    if (transaction := get_transaction()) is not None:
        transaction.is_truncating = True
    try:
        yield
    finally:
        if transaction is not None:
            transaction.is_truncating = False


class ActiveStatement:
    """A context manager within which reads by key, writes and waits for locks belong to a statement.

    A context variable spares each layer between the executor and the primaries an argument that it would only pass on.
    """

    __slots__ = ("_token", "context", "transaction", "turns", "waiting")

    def __init__(self, context: StatementContext, transaction: Transaction | None, waiting: Waiting) -> None:
        self.context = context
        self.transaction = transaction
        self.waiting = waiting
        #: The turn that it has got on each shard, and for which other writers wait.
        self.turns: dict[ShardId, Turn] = {}

    def __enter__(self) -> None:
        self._token = ACTIVE_STATEMENT.set(self)

    def __exit__(self, *_: object) -> None:
        ACTIVE_STATEMENT.reset(self._token)
        while self.turns:
            self.end_turn(next(iter(self.turns)))

    def end_turn(self, shard: ShardId) -> None:
        """Let the next waiter have the keys that the statement has waited for on a shard, if it has a turn there."""
        if (turn := self.turns.pop(shard, None)) is not None:
            self.waiting.end_turn(shard, turn)


ACTIVE_STATEMENT: Final[ContextVar[ActiveStatement | None]] = ContextVar("statement", default=None)


def get_transaction() -> Transaction | None:
    """Return the transaction of the statement that the current task or thread works for."""
    statement = ACTIVE_STATEMENT.get()
    return None if statement is None else statement.transaction
