"""Collects the transactions and locks of all nodes for ``sys.transactions``, ``sys.locks`` and ``pg_locks``.

A lock is kept on another node than its session, so only the reports of all nodes together say whose it is. A node that
does not answer causes a warning and no error, because these tables are needed most when a cluster is in trouble.

A node reports its sessions and three kinds of entries:

* Row locks, counted by transaction, shard and mode. They are kept in *drafts*. A draft is what one transaction has
  written and locked in one shard, and has not committed yet.
* Waits for row locks, with the sessions that hold those.
* Advisory locks. The *keeper* has a *claim* for each one that a session holds or waits for.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final

import trio

from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, PeerUnavailable, RequestTimeout
from cratepy.execution.local_view import LockEntry, LockReport, TransactionEntry
from cratepy.model.cluster.state import NodeInfo
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.transactions import LockMode
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.tasks import run_concurrently
from cratepy.shards.transactions.messages import Ids
from cratepy.shards.transactions.service import Transactions

#: How long the tables of locks wait for a silent node.
LOCK_REPORT_ANSWER_S: Final = 2.0
#: The row locks that are counted between two turns of the event loop.
_COUNTED_ROWS_MAX: Final = 10_000

_READ: Final = "transaction/report"


class LockReports:
    """Answers the requests for this node's report, and makes such requests."""

    def __init__(self, cluster: ClusterService, transactions: Transactions) -> None:
        self._cluster = cluster
        self._transactions = transactions
        #: Lists the sessions of this node that may hold a lock or wait for one. The server sets it.
        self.list_sessions: Callable[[], list[TransactionEntry]] = list

    def register(self) -> None:
        self._cluster.transport.register(_READ, Ids, self._on_read)

    async def collect(self, context: StatementContext) -> list[LockReport]:
        """Return the reports of all nodes that answer, whatever the user may see of them."""
        reports: list[LockReport] = []

        async def ask(node: NodeInfo) -> None:
            try:
                reports.append(
                    await self._cluster.transport.request(
                        node.id, _READ, Ids([]), reply_type=LockReport, timeout_s=LOCK_REPORT_ANSWER_S
                    )
                )
            except CrateError, PeerUnavailable, RequestTimeout:
                warning = f"the transactions and locks of node {node.name} are missing: it did not answer"
                context.warnings[warning] = None

        nodes = self._cluster.state.nodes.values()
        await run_concurrently([node for node in nodes if node.protocol_level >= Capability.TRANSACTIONS], ask)
        return reports

    async def _on_read(self, _source: str, _request: Ids) -> LockReport:
        """Return this node's report. The request has no content, and is just an empty list of ids."""
        locks = [*await self._count_row_locks(), *self._list_row_waits(), *self._list_advisory_locks()]
        return LockReport(self.list_sessions(), locks)

    async def _count_row_locks(self) -> list[LockEntry]:
        entries: list[LockEntry] = []
        for local in list(self._transactions.drafts.transactions.values()):
            for held in local.list_locking():
                # `locks` has the mode of each locked row. It is copied, because it may change while this yields.
                modes, counts = list(held.draft.locks.values()), Counter[int]()
                for start in range(0, len(modes), _COUNTED_ROWS_MAX):
                    counts.update(modes[start : start + _COUNTED_ROWS_MAX])
                    await trio.lowlevel.checkpoint()
                entries += (
                    LockEntry(session=local.session, id=local.id, mode=_format_mode(mode), shard=held.shard, rows=rows)
                    for mode, rows in counts.items()
                )
        return entries

    def _list_row_waits(self) -> Iterator[LockEntry]:
        for group in self._transactions.queues.list_waits():
            holders = set(group.holders)
            for session, since_ms in group.waiters:
                yield LockEntry(
                    session=session,
                    mode=_format_mode(group.mode or LockMode.UPDATE),
                    shard=group.shard,
                    waiting_since_ms=since_ms,
                    blockers=tuple(sorted(holders - {session})) if session in holders else group.holders,
                )

    def _list_advisory_locks(self) -> Iterator[LockEntry]:
        keeper = self._transactions.advisory.keeper
        # A claim that is in `blockers` still waits for those sessions. Any other has been granted.
        blockers = {claim.id: sessions for claim, sessions in keeper.list_blocked()}
        for claim in (kept.claim for kept in keeper.claims.values()):
            yield LockEntry(
                session=claim.session,
                id=None if claim.id in blockers else claim.id,
                mode="SHARE" if claim.is_shared else "EXCLUSIVE",
                key=claim.key,
                waiting_since_ms=claim.since_ms if claim.id in blockers else None,
                blockers=blockers.get(claim.id, ()),
            )


def _format_mode(mode: int) -> str:
    return LockMode(mode).name.replace("_", " ")
