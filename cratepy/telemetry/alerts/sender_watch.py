"""Keeps a node informed about the senders of the whole cluster, and about its own outages.

An agent may write to any node, so each node passes its receipts to all others once a second. What follows from them is
saved now and then, because a sender that is slow to come back after a restart has to be waited for too.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from typing import Final

import msgspec
import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import Condition, CrateError
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.state import ClusterState
from cratepy.model.settings.cluster_settings import SENDER_WAIT
from cratepy.model.settings.values import time_ms
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause
from cratepy.runtime.clock import Clock
from cratepy.support.decoders import make_msgpack_decoder
from cratepy.support.stored_times import is_in_future, is_recent
from cratepy.telemetry.alerts.senders import Progress, Sender, Senders, assess_deferral
from cratepy.telemetry.alerts.state_files import StateFiles
from cratepy.telemetry.ingest.receipts import Deferral, Receipt, Receipts

#: How often a node saves what it knows about senders.
SENDERS_SAVED_MS: Final = 10_000

PUT_RECEIPTS: Final = "rules/receipts"
GET_SENDERS: Final = "rules/senders"


class PutReceipts(msgspec.Struct, frozen=True):
    receipts: list[Receipt]
    deferrals: list[Deferral]


class Empty(msgspec.Struct, frozen=True):
    """A request or a reply without content."""


class SavedSenders(msgspec.Struct, frozen=True):
    """The senders as MessagePack, and the last time at which the node could hear from them."""

    watched_ms: int = 0
    senders: bytes = msgspec.msgpack.encode([])

    @property
    def is_empty(self) -> bool:
        return self.senders == SavedSenders().senders


def read_sender_wait_ms(state: ClusterState) -> int:
    """Return the longest time for which rules wait for a sender."""
    setting = state.setting(SENDER_WAIT)
    return limits.SENDER_WAIT_MS if setting is None else time_ms(SENDER_WAIT, setting)


def has_majority(cluster: ClusterService) -> bool:
    """Return True if this node may evaluate rules. A single node needs no master, which a full disk can cost it."""
    return cluster.has_master or len(cluster.state.nodes) == 1


class SenderWatch:
    """One node's knowledge of the senders. ``exchange`` is the round of a task, which alone uses the `Senders`."""

    def __init__(self, cluster: ClusterService, clock: Clock, receipts: Receipts, files: StateFiles) -> None:
        self._cluster = cluster
        self._clock = clock
        self._receipts = receipts
        self._files = files
        self._senders = Senders()
        self._received: deque[Receipt] = deque(maxlen=limits.RECEIPTS_MAX)
        self._progress: dict[RelationName, Progress] = {}
        #: The deferrals of all nodes. Their ``last_ms`` is when a node last reported them.
        self._deferrals: dict[RelationName, Deferral] = {}
        self._saved = SavedSenders()
        self._watched_ms = 0
        self._is_out = True
        #: True for one round after the watch has started or resumed, while the other nodes' receipts are on their way.
        self._awaits_peers = False
        #: When the node last started, or found a master again.
        self.resumed_ms = 0
        #: Up to this time, senders may have delivered samples whose receipts were lost in the node's last outage.
        self.unrecorded_ms = 0

    def start(self) -> None:
        """Register the handlers for other nodes' requests."""
        self._cluster.transport.register(PUT_RECEIPTS, PutReceipts, self._on_receipts)
        self._cluster.transport.register(GET_SENDERS, Empty, lambda _source, _request: self._saved)

    @property
    def is_informed(self) -> bool:
        """False from an outage until the node knows again whom to wait for."""
        return not (self._is_out or self._awaits_peers)

    def find_progress(self, table: RelationName) -> Progress | None:
        """Return how far the senders of a table have come, or None if it gets no current samples."""
        progress = self._progress.get(table)
        if table in self._deferrals and progress in (None, Progress()):
            wait_ms = read_sender_wait_ms(self._cluster.state)
            return assess_deferral(self._deferrals[table], self._clock.wall_ms(), wait_ms=wait_ms)
        if progress is None and self._receipts.written_ms.get(table, 0) > self._watched_ms - limits.RULE_DELAY_MS:
            return Progress()  # Its first receipt is on the way.
        return progress

    async def load(self) -> None:
        """Read the senders that the node had saved."""
        saved = await trio.to_thread.run_sync(self._files.load_senders, SavedSenders)
        await self._adopt(saved or SavedSenders())

    async def exchange(self) -> Pause:
        """Pass this node's receipts on, and bring the progress of all tables up to date."""
        if not has_majority(self._cluster):
            self._is_out = True
            return Pause(limits.SENDER_EXCHANGE_S)
        if is_in_future(self._watched_ms, self._clock.wall_ms()):
            # The senders would vouch for samples that are yet to be taken, and would never be missed.
            self._senders, self._saved, self._watched_ms = Senders(), SavedSenders(), 0
            self._receipts.written_ms.clear()
        # A process that was suspended has had an outage too.
        is_resuming = self._is_out or self._clock.wall_ms() - self._watched_ms > limits.RULE_GAP_MS
        if is_resuming:
            await self._resume()
        local = self._receipts.take()
        receipts = [*local, *self._received]
        self._received.clear()
        now_ms = self._clock.wall_ms()
        deferrals = self._receipts.list_deferrals(now_ms)
        self._note_deferrals(deferrals)
        if receipts or self._progress or self._is_out or not self._saved.is_empty:
            self._progress = await trio.to_thread.run_sync(self._update, receipts, self._cluster.state, now_ms)
        self._watched_ms = now_ms
        self._is_out = False
        self._awaits_peers = is_resuming and bool(self._list_peers())  # Some agents never write to this node.
        async with trio.open_nursery() as nursery:
            for node_id in self._list_peers() if local or deferrals else ():
                nursery.start_soon(self._send, node_id, PutReceipts(local, deferrals))
        return Pause(limits.SENDER_EXCHANGE_S)

    async def _resume(self) -> None:
        """Take over what other nodes have learned during this one's outage."""
        for node_id in self._list_peers():
            with suppress(CrateError, Condition):
                saved = await self._cluster.transport.request(
                    node_id, GET_SENDERS, Empty(), reply_type=SavedSenders, timeout_s=limits.RULE_COMMIT_WAIT_S
                )
                await self._adopt(saved)
        self.resumed_ms = self._clock.wall_ms()
        next_save_ms = self._watched_ms + SENDERS_SAVED_MS + int(2000 * limits.SENDER_EXCHANGE_S)
        self.unrecorded_ms = min(next_save_ms, self.resumed_ms)
        await trio.to_thread.run_sync(lambda: self._senders.excuse(since_ms=self._watched_ms, now_ms=self.resumed_ms))

    async def _adopt(self, saved: SavedSenders) -> None:
        if saved.watched_ms > self._watched_ms and not is_in_future(saved.watched_ms, self._clock.wall_ms()):
            decoder = make_msgpack_decoder(list[Sender])
            self._senders = await trio.to_thread.run_sync(lambda: Senders(decoder.decode(saved.senders)))
            self._saved = saved
            self._watched_ms = saved.watched_ms

    def _update(self, receipts: list[Receipt], state: ClusterState, now_ms: int) -> dict[RelationName, Progress]:
        for receipt in sorted(receipts, key=lambda receipt: receipt.arrived_ms):
            if not is_in_future(receipt.arrived_ms, now_ms):
                self._senders.add(receipt)
        has_senders = bool(self._senders.list_all()) or not self._saved.is_empty
        if has_senders and not is_recent(self._saved.watched_ms, now_ms, within_ms=SENDERS_SAVED_MS):
            self._senders.forget_old(now_ms)
            self._saved = SavedSenders(now_ms, msgspec.msgpack.encode(self._senders.list_all()))
            with suppress(OSError):  # Alerts have to work on a full disk.
                self._files.save_senders(self._saved)
        self._receipts.missed_ids = self._senders.list_missed_ids(now_ms)
        # An older node reports no receipts, so an agent that has moved to it would seem to be silent.
        wait_ms = read_sender_wait_ms(state) if state.all_nodes_have(Capability.SENDER_RECEIPTS) else 0
        if not wait_ms:
            self._senders.forget_overdue(now_ms)
        return self._senders.assess(now_ms, wait_ms=wait_ms)

    def _note_deferrals(self, reported: list[Deferral]) -> None:
        """Keep each deferral for a while after its last report, in which the agents send what they have held."""
        now_ms = self._clock.wall_ms()
        self._deferrals = {
            table: known
            for table, known in self._deferrals.items()
            if is_recent(known.last_ms, now_ms, within_ms=limits.SENDER_SETTLE_MS)
        }
        for deferral in reported:
            self._deferrals[deferral.table] = replace(self._deferrals.get(deferral.table, deferral), last_ms=now_ms)

    def _list_peers(self) -> list[str]:
        nodes = self._cluster.state.nodes.values()
        able = (node.id for node in nodes if node.protocol_level >= Capability.SENDER_RECEIPTS)
        return [node_id for node_id in able if node_id != self._cluster.node_id]

    async def _send(self, node_id: str, request: PutReceipts) -> None:
        """Send receipts to a node. If they are lost, its rules wait for the next ones."""
        with suppress(CrateError, Condition):
            await self._cluster.transport.request(
                node_id, PUT_RECEIPTS, request, reply_type=Empty, timeout_s=limits.RULE_COMMIT_WAIT_S
            )

    def _on_receipts(self, _source: str, request: PutReceipts) -> Empty:
        self._received.extend(request.receipts)
        self._note_deferrals(request.deferrals)
        return Empty()
