"""Reserves rows for a statement that decides on its handler node, so that faster writers cannot starve it.

Such a statement reads its rows, computes their new versions, and writes those if the rows have not changed meanwhile.
That is one *round*, and it is *lost* if they have. After two lost rounds, the statement asks the primaries to make
other writers of these rows wait for a short time, which is a *reservation*.

:mod:`cratepy.shards.primary.reservations` is the other side. Two rules prevent deadlocks between nodes: a statement
waits for them in the order of their ids, and the writes of a statement that holds a reservation never wait.

The *handler node* is the one that the client is connected to. A reservation's *holder* is a random id that its writes
carry, so that the primary lets them pass.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Final

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, PartitionUnknown, PeerUnavailable, RequestTimeout
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import resolve_shard_key, shard_key_of_id
from cratepy.model.cluster.routing import routing_column, shards_of
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.clock import Clock
from cratepy.shards.primary.reservations import (
    RELEASE,
    RESERVE,
    ReleaseRows,
    ReserveRows,
    RowReservations,
    RowsReserved,
)
from cratepy.shards.transactions.handler import get_transaction
from cratepy.support.records import dataclass

#: A statement reserves its rows once it has lost this many rounds. A single loss is usually chance.
RESERVE_AFTER_LOST_ROUNDS: Final = 2
#: A statement that loses in spite of its reservation doubles the duration of the next one, up to this.
RESERVATION_MAX_S: Final = 8.0
#: The rows that a statement reserves at once. It gets to the others in later rounds.
RESERVED_ROWS_MAX: Final = 256

_CURRENT: Final[ContextVar[Reservation | None]] = ContextVar("reservation", default=None)


def get_holder() -> str:
    """Return the id under which the current task's statement has reserved rows, or "". Its writes carry that id."""
    reservation = _CURRENT.get()
    return "" if reservation is None else reservation.holder


@dataclass(frozen=True, slots=True, kw_only=True)
class RowReserver:
    """Gives the statements of one node their reservations."""

    cluster: ClusterService
    clock: Clock
    local: RowReservations

    def register(self) -> None:
        """Register the handlers for the reservations of rows on this node."""
        self.cluster.transport.register(RESERVE, ReserveRows, lambda _, request: self.local.reserve(request))
        self.cluster.transport.register(RELEASE, ReleaseRows, lambda _, request: self.local.release(request.holder))

    @contextmanager
    def open(self) -> Iterator[Reservation]:
        """Yield a reservation that has no rows yet, and release it when the block ends.

        A loop within another shares that one's reservation, for which it might otherwise wait.
        """
        if (reservation := _CURRENT.get()) is not None and reservation.task is trio.lowlevel.current_task():
            yield reservation
            return
        token = _CURRENT.set(reservation := Reservation(self))
        try:
            yield reservation
        finally:
            _CURRENT.reset(token)
            reservation.release()

    @contextmanager
    def count_lost_rounds(self, table_uuid: str) -> Iterator[LostRounds]:
        """Yield the counter for one optimistic loop over rows of a table. What it reserves lasts as in `open`."""
        with self.open() as reservation:
            yield LostRounds(reservation, table_uuid)


class LostRounds:
    """Counts the rounds that an optimistic loop loses to other writers, and reserves its rows after a few."""

    def __init__(self, reservation: Reservation, table_uuid: str) -> None:
        self._reservation = reservation
        self._table_uuid = table_uuid
        self._count = 0
        self._duration_s = limits.RESERVATION_S

    async def record(self, ids: Sequence[str]) -> None:
        """Note the rows that the last round has lost, before the next one reads them. There may be none."""
        if not ids:
            # The writes of a holder never wait, so keeping the reservation would let later ones jump the queue.
            self._reservation.release()
            return
        self._count += 1
        if self._count >= RESERVE_AFTER_LOST_ROUNDS:
            await self._reservation.reserve(self._table_uuid, ids, duration_s=self._duration_s)
            self._duration_s = min(2 * self._duration_s, RESERVATION_MAX_S)


class Reservation:
    """The rows that a statement has reserved."""

    def __init__(self, reserver: RowReserver) -> None:
        self._reserver = reserver
        self._cluster = reserver.cluster
        #: The task that releases it. One that merely inherits its context may outlive the statement.
        self.task = trio.lowlevel.current_task()
        self.holder = ""
        self._node_ids: list[str] = []

    async def reserve(self, table_uuid: str, ids: Sequence[str], *, duration_s: float) -> None:
        """Wait until these rows are reserved in place of any earlier ones.

        Rows are left out if their primary cannot be asked. The read that follows waits for it, or reports the error.
        """
        self.release()
        # A transaction needs no reservation, because it locks the rows that it has lost.
        if (table := self._cluster.state.current(table_uuid)) is None or get_transaction() is not None:
            return
        by_node = _group_by_node(self._cluster.state, table.definition, list(ids[:RESERVED_ROWS_MAX]))
        node_ids = sorted(filter(self._takes_reservations, by_node))
        answers: list[bool] = []

        async def ask(node_id: str, may_wait: bool) -> None:
            request = ReserveRows(
                holder=self.holder,
                table=table.definition.name,
                ids=by_node[node_id],
                duration_s=duration_s,
                may_wait=may_wait,
            )
            with suppress(PeerUnavailable, RequestTimeout, CrateError):
                reply = await self._cluster.transport.request(node_id, RESERVE, request, reply_type=RowsReserved)
                answers.append(reply.is_granted)

        self._begin(node_ids)
        if len(node_ids) > 1:
            # The rows are usually free, and then all nodes share one round trip.
            async with trio.open_nursery() as nursery:
                for node_id in self._node_ids:
                    nursery.start_soon(ask, node_id, False)
            if all(answers):
                return
            # Some rows are taken. Give up the others, and wait for one node after the other, to avoid a deadlock.
            self.release()
            self._begin(node_ids)
        for node_id in self._node_ids:
            await ask(node_id, may_wait=True)

    def release(self) -> None:
        """Give up the rows without waiting. If the message is lost, the reservation expires."""
        if not self.holder:
            return
        for node_id in self._node_ids:
            if node_id == self._cluster.node_id:
                self._reserver.local.release(self.holder)
            elif self._takes_reservations(node_id):
                self._cluster.transport.notify(node_id, RELEASE, ReleaseRows(self.holder))
        self.holder = ""

    def _begin(self, node_ids: list[str]) -> None:
        """Take a new id, so that a late release of the last reservation cannot end this one."""
        self.holder, self._node_ids = self._reserver.clock.new_id(), node_ids

    def _takes_reservations(self, node_id: str) -> bool:
        """Return False for a node of an older release, which does not know these messages."""
        return self._cluster.transport.message_version(node_id) >= Capability.KEY_CHANGES


def _group_by_node(state: ClusterState, definition: TableDefinition, ids: list[str]) -> dict[str, list[str]]:
    """Return the ids by the nodes that may have their primaries."""
    # An id tells the shard if the table is routed by the id. In a partitioned table, it has to hold a primary key,
    # which includes the partition values. Otherwise all nodes are asked for all rows.
    is_located_by_id = definition.primary_key if definition.partitioned_by else routing_column(definition) is None
    if not is_located_by_id:
        return dict.fromkeys(state.nodes, ids)
    if definition.partitioned_by:
        shard_keys = [shard_key_of_id(state, definition, row_id) for row_id in ids]
    else:
        shard_keys = shards_of(ids, definition).tolist()
    by_node: dict[str, list[str]] = {}
    for row_id, shard_key in zip(ids, shard_keys, strict=True):
        with suppress(PartitionUnknown):
            entry, shard = resolve_shard_key(state, definition, shard_key)
            primary = state.tables[entry.uuid].routing[shard].primary
            if primary is not None and primary.node_id is not None:
                by_node.setdefault(primary.node_id, []).append(row_id)
    return by_node
