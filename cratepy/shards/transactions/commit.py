"""Commits a transaction from its handler node.

    prepare on each node ─► store all parts in the commit table ─► apply on each node

The client hears of an error before the second step only if nothing was written. From then on, it hears "committed"
once the rows are durable on their own shards, and otherwise "unknown". The participants finish without this node.

The *handler node* is that of the client's session. A *part* is the changes to one shard. A *ticket* is a value that the
commit table has issued before the prepare. The table refuses it if it has told one of the shards since then that the
transaction has not committed, and the commit then starts again (see `commit_table`).

If all changes are one translog record on one node, that node commits during the prepare, and returns no parts.

A *draft* is a transaction's uncommitted rows and locks on one primary. A table is *marked* in the cluster state before
it first uses the commit table, so that its future primaries look there for parts. A transaction that has run DDL also
has an *undo log* on the master, which takes the DDL back unless it commits. ``PASSING_ERRORS`` are transient.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import msgspec

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import (
    CommitUnknown,
    CrateError,
    InternalError,
    NoMaster,
    PeerUnavailable,
    PublicationTimeout,
    ShardUnavailable,
    StaleRouting,
)
from cratepy.model.cluster.commands import MarkTransactional
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_concurrently
from cratepy.shards.transactions import messages
from cratepy.shards.transactions.commit_table import ask_decided, send_to_commit_table
from cratepy.shards.transactions.handler import Transaction
from cratepy.shards.transactions.local_drafts import make_abort_error
from cratepy.shards.transactions.messages import (
    Apply,
    Decide,
    Decision,
    FindCommit,
    Ids,
    Part,
    Parts,
    Prepare,
    ShardId,
    Ticket,
)
from cratepy.shards.transactions.primaries import (
    PASSING_ERRORS,
    describe_shard,
    find_primary,
    retry_through_failover,
    wait_for_state,
)
from cratepy.shards.transactions.undo_logs import UndoLogs, get_log_shard
from cratepy.storage.drafts.draft import check_transaction_size

#: How often a transaction is prepared before it gives up, because its tickets keep being outdated.
COMMIT_ATTEMPTS_MAX: Final = 8
#: Is added to the age of a repeated request, which spends some time in transit.
_REPEAT_MARGIN_S: Final = 1.0


class Committer:
    """Runs the commits of this node's sessions."""

    def __init__(self, cluster: ClusterService, clock: Clock, undo_logs: UndoLogs) -> None:
        self._undo_logs = undo_logs
        self._cluster = cluster
        self._clock = clock
        #: The ticket of the table's latest reply.
        self._ticket: Ticket | None = None

    async def commit(self, transaction: Transaction) -> bool:
        """Commit. Return True if that has released the locks, and False if the caller still has to release them.

        Raises CommitUnknown, or another CrateError if the transaction has certainly not committed.
        """
        log = transaction.undo_log if transaction.undo_log is not None and transaction.undo_log.is_known else None
        # A single node may commit during the prepare, unless DDL has to commit together with the rows.
        is_alone = len(transaction.nodes) == 1 and log is None
        try:
            for _ in range(COMMIT_ATTEMPTS_MAX):
                ticket, state = self._ticket, self._cluster.state
                # Without parts, the transaction has changed no rows, or its only node has committed them already.
                if not (parts := await self._prepare(transaction, state.version, is_alone=is_alone)):
                    if log is not None:
                        await self._undo_logs.commit_alone(log)
                    return is_alone
                check_transaction_size(sum(len(part.changes) for part in parts))
                written = [part.shard for part in parts]
                # These shards have only locks of the transaction, and no changes.
                locked = sorted(transaction.primaries.keys() - written)
                unmarked = {uuid for uuid, _ in written + locked}.difference(state.transactional_tables)
                if unmarked or ticket is None:
                    await self._set_up(sorted(unmarked))
                    continue  # The ticket has to be older than the prepare.
                if log is not None:
                    await self._undo_logs.prepare(log)
                    # An empty part stands for the DDL, so that one write decides both the DDL and the rows.
                    parts.append(Part(transaction.id, get_log_shard(log.id), b""))
                if (order := await self._decide(parts, locked, ticket)) is not None:
                    await self._apply(transaction, order, written)
                    if log is not None:
                        await self._undo_logs.forget(log.id)
                    return True
        except (*PASSING_ERRORS, NoMaster, PublicationTimeout) as error:
            raise make_abort_error(f"its commit could not begin ({error})") from error
        raise make_abort_error("the primaries of its shards kept changing")

    async def _set_up(self, unmarked: Sequence[str]) -> None:
        """Have the future primaries of some tables ask the commit table, which this may create, and get a ticket."""
        if unmarked:
            command = MarkTransactional(table_uuids=tuple(unmarked), commit_table_uuid=self._clock.new_id())
            await wait_for_state(self._cluster, (await self._cluster.submit(command)).version)
        self._ticket = (await ask_decided(self._cluster, ())).ticket

    async def _prepare(self, transaction: Transaction, state_version: int, *, is_alone: bool) -> list[Part]:
        """Have all nodes freeze the transaction's drafts, and return their parts."""
        request = Prepare(transaction_id=transaction.id, is_alone=is_alone, state_version=state_version)
        parts: list[Part] = []

        async def prepare(node_id: str) -> None:
            reply = await self._cluster.transport.request(node_id, messages.PREPARE, request, reply_type=Parts)
            parts.extend(reply.parts)

        try:
            await run_concurrently(transaction.nodes, prepare)
        except (*PASSING_ERRORS, InternalError) as error:
            # Only the prepare of a single node can have committed. After any other failure, nothing is written.
            if not is_alone or not _may_have_run(error):
                raise
            if not await self._find_commit(transaction):
                raise CommitUnknown(f"The transaction may or may not have committed: {error}") from error
        return parts

    async def _find_commit(self, transaction: Transaction) -> bool:
        """Return True if a primary has the single record of a commit whose reply was lost."""

        async def ask() -> bool:
            for shard in transaction.primaries:
                request = FindCommit(transaction.id, shard)
                node_id = self._get_node(shard)
                if (await self._cluster.transport.request(node_id, messages.FIND_COMMIT, request, reply_type=Ids)).ids:
                    return True
            return False

        with suppress(CrateError):
            return await retry_through_failover(ask, self._cluster)
        return False

    async def _decide(self, parts: list[Part], locked: list[ShardId], ticket: Ticket) -> int | None:
        """Store the parts, and return their order, or None if the ticket is outdated."""
        request = Decide(
            parts=parts,
            locked=locked,
            ticket=ticket,
            request_id=self._clock.new_id(),
            state_version=self._cluster.state.version,
        )
        # The time of the first attempt that may have arrived. From then on, an error leaves the outcome unknown.
        first_sent: float | None = None

        async def send() -> Decision:
            nonlocal first_sent
            now = self._clock.monotonic()
            # The age tells the commit table whether it may have stored an earlier attempt and forgotten its id.
            age_ms = 0 if first_sent is None else round((now - first_sent + _REPEAT_MARGIN_S) * 1000)
            try:
                decision: Decision = await send_to_commit_table(
                    self._cluster, messages.DECIDE, msgspec.structs.replace(request, sent_ms_ago=age_ms), Decision
                )
            except (*PASSING_ERRORS, InternalError) as error:
                if first_sent is None and _may_have_run(error):
                    first_sent = now
                raise
            return decision

        try:
            decision = await retry_through_failover(send, self._cluster)
        except CrateError as error:
            if first_sent is None:
                raise
            raise CommitUnknown(f"The transaction may or may not have committed: {error.message}") from error
        self._ticket = decision.ticket
        return decision.order

    async def _apply(self, transaction: Transaction, order: int, shards: Sequence[ShardId]) -> None:
        """Have the rows written, and wait until they are durable on whichever copies are the primaries by then."""
        pending = set(shards)

        async def send(node_id: str, of_node: list[ShardId]) -> None:
            request = Apply(transaction_id=transaction.id, order=order, shards=of_node)
            await self._cluster.transport.request(
                node_id, messages.APPLY, request, reply_type=Ids, timeout_s=limits.REQUEST_TIMEOUT_S
            )
            pending.difference_update(of_node)

        async def send_first(node_id: str) -> None:
            with suppress(*PASSING_ERRORS, CrateError):
                await send(node_id, [shard for shard in shards if transaction.primaries[shard].node_id == node_id])

        async def send_again() -> None:
            # A table that has been dropped needs no rows, and a resize has waited for them.
            for shard in sorted(pending):
                if shard[0] in self._cluster.state.tables:
                    await send(self._get_node(shard), [shard])

        # First tell the nodes that have prepared, including those that only have locks to release. The shards that do
        # not confirm are then tried again, wherever their primaries are by now.
        await run_concurrently(transaction.nodes, send_first)
        try:
            if pending:
                await retry_through_failover(send_again, self._cluster)
        except CrateError as error:
            raise CommitUnknown(
                f"The commit is recorded, but not all of its rows could be written yet: {error.message}. They stay "
                "locked until they are. Do not run the transaction again"
            ) from error

    def _get_node(self, shard: ShardId) -> str:
        if (target := find_primary(self._cluster.state, shard)) is None:
            raise ShardUnavailable(f"{describe_shard(self._cluster.state, shard)} has no primary")
        return target.node_id


def _may_have_run(error: Exception) -> bool:
    """Return False if a request has certainly had no effect."""
    return error.sent if isinstance(error, PeerUnavailable) else not isinstance(error, StaleRouting)
