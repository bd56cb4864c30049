"""Waits until no node runs a statement that began to write to a table under an earlier cluster state.

A change of a table's schema uses this to make sure that no statement goes on writing by the old one.
:mod:`cratepy.execution.writes.admission` answers the requests.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec
import trio

from cratepy import limits
from cratepy.errors import PeerUnavailable, RequestTimeout

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: How often a change of the schema asks a node whether its earlier writes to the table have ended.
EARLIER_WRITES_POLL_S: Final = 0.02

EARLIER_WRITES: Final = "table/earlier_writes"


class EarlierWrites(msgspec.Struct, frozen=True, kw_only=True):
    """Asks a node whether it has applied a cluster state, and has ended the writes to a table that began before it."""

    table_uuid: str
    state_version: int
    #: The session of the asking node whose own transaction is not awaited.
    session_id: int | None = None
    #: True once the open transactions have had their time, and are to be rolled back.
    is_overdue: bool = False
    #: True if only running statements are awaited, and no open transaction.
    spares_transactions: bool = False


class WritesEnded(msgspec.Struct, frozen=True):
    """The reply to :class:`EarlierWrites`."""

    have_ended: bool


async def wait_for_earlier_writes(
    cluster: ClusterService, table_uuid: str, *, session_id: int | None = None, spares_transactions: bool = False
) -> None:
    """Wait until every node has this node's cluster state, and has ended the writes to the table that began before it.

    Only the wait for open transactions has a time limit. A node that does not answer is asked until it leaves.
    """
    first = EarlierWrites(
        table_uuid=table_uuid,
        state_version=cluster.state.version,
        session_id=session_id,
        spares_transactions=spares_transactions,
    )
    deadline = trio.current_time() + limits.OPEN_TRANSACTION_WAIT_S

    async def ask(node_id: str) -> None:
        while node_id in cluster.state.nodes:
            request = msgspec.structs.replace(first, is_overdue=trio.current_time() >= deadline)
            try:
                reply = await cluster.transport.request(node_id, EARLIER_WRITES, request, reply_type=WritesEnded)
            except PeerUnavailable, RequestTimeout:
                pass
            else:
                if reply.have_ended:
                    return
            await trio.sleep(EARLIER_WRITES_POLL_S)

    async with trio.open_nursery() as nursery:
        for node_id in sorted(cluster.state.nodes):
            nursery.start_soon(ask, node_id)
