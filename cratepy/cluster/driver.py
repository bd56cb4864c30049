"""Runs the coordinator state machine on trio. The driver persists, sends and applies, but makes no decisions.

The task that posts an event (a message, a broken connection, a timer, a submitted command) also steps the coordinator.
The resulting effects are performed in order. A :class:`Persist` runs on a dedicated thread
(:mod:`cratepy.cluster.state.state_saver`) and must finish before any later effect or event. A failed write stops the
node, because its outcome is unknown until a restart. A write to a full disk is retried. Only checks go on during a
write (:mod:`cratepy.cluster.save_heartbeats`).

States are published as diffs against the previous state. A node that has a different state requests the full one.

The driver also records requests and their replies for the *lease*: the time during which this node may serve reads
without asking another node (``cluster.lease``). On the master it records the leases that it grants, and announces which
state is *settled* (``cluster.lease_grants``). Start at ``Driver._advance``.
"""

from __future__ import annotations

import itertools
import logging
import math
from collections import Counter, deque
from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol, assert_never

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.clocks.cluster_time import ClusterTime
from cratepy.cluster.coordination.ancestry import lacks_election
from cratepy.cluster.coordination.coordinator import Coordinator
from cratepy.cluster.coordination.messages import (
    Answered,
    Applied,
    Apply,
    Commit,
    Connected,
    Disconnected,
    Effect,
    Event,
    FollowerCheck,
    FollowerCheckAnswer,
    HealthChanged,
    Join,
    JoinRequest,
    LeaderCheck,
    LeaderCheckAnswer,
    Leave,
    Message,
    ModeChanged,
    OutcomeLost,
    Persist,
    Publish,
    Published,
    Received,
    Refused,
    Report,
    Saving,
    Send,
    SetTimer,
    Settled,
    StartJoin,
)
from cratepy.cluster.lease import Lease, Request
from cratepy.cluster.lease_grants import LeaseGrants
from cratepy.cluster.packets import (
    CompressedPublish,
    FullStateRequest,
    Packet,
    PublishDiff,
    compress_publication,
    decompress_publication,
)
from cratepy.cluster.save_heartbeats import SaveHeartbeats
from cratepy.cluster.state.diff import BaseMismatch, StateDiff, diff, patch
from cratepy.cluster.state.features import find_unknown_feature
from cratepy.cluster.state.state_log import StateLogFull
from cratepy.cluster.state.state_saver import Done
from cratepy.cluster.timers import Timers
from cratepy.cluster.transport.coordination_actions import LEAVE_ACTION, PACKET_ACTION
from cratepy.cluster.transport.transport import Transport
from cratepy.model.cluster.state import ClusterState, NodeInfo, TableState
from cratepy.protocols.node.capabilities import Capability
from cratepy.support.records import dataclass

logger = logging.getLogger(__name__)

#: Events waiting for the coordination core of a node; more means that it is stuck.
COORDINATION_QUEUE_MAX: Final = 20_000
#: Coordination messages that are buffered from a peer while this node is still connecting to it.
COORDINATION_HELD_MAX: Final = 64
#: The delay between attempts to write the cluster state to a full disk.
STATE_LOG_RETRY_S: Final = 0.5
#: The shortest wait for the end of a lease. A shorter one could be lost in the rounding between two clocks.
SETTLE_WAIT_S_MIN: Final = 0.001


class Goodbye(msgspec.Struct, frozen=True):
    """Notifies the master that the sending node is shutting down."""


@dataclass(frozen=True, slots=True)
class QueuedPacket:
    """A queued packet. It is converted to an event only when it is dequeued, because a diff's base state is not known
    before.
    """

    source: str
    packet: Message | PublishDiff | CompressedPublish | FullStateRequest


class Saver(Protocol):
    """The interface of :class:`cratepy.cluster.state.state_saver.StateSaver` that the driver uses."""

    @property
    def state(self) -> ClusterState:
        """The most recently saved cluster state."""

    def save(self, term: int, state: ClusterState, change: StateDiff | None, done: Done) -> None:
        """Start writing the term and state, and call ``done`` with None once they are durable, or with the error.

        ``change`` is the diff from the last saved state, if the caller has it.
        """

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Carry out the writes that ``save`` starts, until cancelled."""


class Driver:
    """Runs one :class:`Coordinator`. The callbacks are called on the event loop, in the order of the effects."""

    def __init__(
        self,
        *,
        core: Coordinator,
        saver: Saver,
        transport: Transport,
        on_apply: Callable[[ClusterState], None],
        on_mode: Callable[[ModeChanged], None],
        on_answer: Callable[[Answered | Refused | OutcomeLost], None],
        on_new_tables: Callable[[Iterable[TableState], int], None],
        learn: Callable[[NodeInfo], None],
        on_settled: Callable[[], None] = lambda: None,
        monotonic: Callable[[], float] = trio.current_time,
        time: ClusterTime | None = None,
    ) -> None:
        """Register the coordination actions with the transport.

        ``monotonic`` is the lease's clock, which any thread may read. ``time`` gets the wall clocks of other nodes.
        """
        self._core = core
        self._saver = saver
        self._transport = transport
        self._on_apply = on_apply
        self._on_mode = on_mode
        self._on_answer = on_answer
        self._on_new_tables = on_new_tables
        self._learn = learn
        self._on_settled = on_settled
        self._monotonic = monotonic
        self._time = time
        self.lease = Lease(core.me.id)
        self._check_numbers = itertools.count(1)
        #: The number of the check that was last passed to the coordinator, which answers it before the next event.
        self._received_check = 0
        #: Set and replaced whenever the lease may have changed.
        self.lease_changed = trio.Event()
        #: True once a state from the current master is applied. Until then, other nodes may own this node's shards.
        self._is_current = False
        #: The last commit that has arrived, and its sender. It renews the lease only once its state is applied.
        self._commit: tuple[str, Commit] | None = None
        self._has_released_lease = False
        #: The version of the newest state that is known to be settled.
        self.settled_version = 0
        #: The leases that this node has granted, while it is the master, and when it has to look at them again.
        self._grants: LeaseGrants | None = None
        self._settle_at = math.inf
        #: The last time at which this node, or one that has voted for it, helped a master to renew its lease. An
        #: earlier process may have done so until this one started.
        self._supported_at = monotonic()
        self._events: deque[Event | QueuedPacket] = deque()
        #: The effects still to perform, in order. Empty unless a write is in progress.
        self._effects: deque[Effect] = deque()
        self._is_stopped = True
        self._is_advancing = False
        self._is_saving = False
        self._heartbeats = SaveHeartbeats(core)
        #: The number of queued events that arrived during a write. They precede the timers, which may wait for them.
        self._delayed_events = 0
        #: Why this node stays out of the cluster. The coordinator hears of it only when no write is in progress.
        self._problem: str | None = None
        self._failure: Exception | None = None
        #: The cancel scope whose deadline wakes ``run``.
        self._alarm = trio.CancelScope()
        #: The term and state that did not fit on a full disk, and the time of the next attempt.
        self._unsaved: tuple[int, ClusterState] | None = None
        self._retry_at = 0.0
        self._is_disk_full = False
        #: The state most recently published or received, and its diff, kept until the state is saved.
        self._change: tuple[ClusterState, StateDiff] | None = None
        self._timers = Timers(transport)
        #: Packets from nodes that this node is not yet connected to. They wait until it can reply.
        self._held: dict[str, list[QueuedPacket]] = {}
        # A publication goes to many nodes, so its diff is computed once and cached.
        self._packed: tuple[Publish, PublishDiff] | None = None
        #: The last compressed diff and the last compressed full state, each with what it was made from.
        self._compressed: dict[type, tuple[object, Packet]] = {}
        packet_type: Any = Packet
        transport.register(PACKET_ACTION, packet_type, self._on_packet)
        transport.register(LEAVE_ACTION, Goodbye, self._on_goodbye)
        transport.on_connect(self._on_connect)
        transport.on_disconnect(self._on_disconnect)
        transport.on_incoming_closed(self._forget_replies)

    @property
    def has_lease(self) -> bool:
        """True if the lease is valid now. Safe on any thread."""
        return self._monotonic() < self.lease.until

    @property
    def saving_s(self) -> float:
        """How long the present write of the cluster state has taken, or 0."""
        return self._heartbeats.saving_s

    def has_answered(self, node_id: str, *, within_s: float) -> bool:
        """Return True if the node has passed a check that this one sent within the given time."""
        return self._monotonic() - self.lease.get_confirmed_at(node_id) <= within_s

    def set_problem(self, problem: str | None) -> None:
        """Take this node out of the cluster, at once and even during a write. With None, let it return."""
        if problem == self._problem:
            return
        self._problem, self._is_current = problem, False
        self._renew_lease()
        leader_id = self._core.leader_id
        if problem is not None and self._is_saving and leader_id is not None and leader_id != self._core.me.id:
            self._send(leader_id, Leave(problem))
        self.post(HealthChanged(problem))

    def release_lease(self) -> None:
        """Give up the lease for good, which a node has to do before it says that it stops."""
        self._has_released_lease = True
        self._renew_lease()

    # --- events ------------------------------------------------------------------------------------------------------

    def post(self, event: Event | QueuedPacket) -> None:
        """Queue an event and process it immediately if possible.

        Packets are dropped if the queue is full, as on a network.
        """
        if len(self._events) >= COORDINATION_QUEUE_MAX and isinstance(event, QueuedPacket | Received):
            return
        if isinstance(event, Disconnected):
            self._heartbeats.disconnected[event.node_id] += 1
        self._events.append(event)
        self._advance()

    def _on_packet(self, source: str, packet: Packet) -> None:
        """Post a received packet to the coordinator, or hold it until this node is connected to the sender.

        The node that a join or a publication describes as its sender is passed to discovery. The packet is dropped if
        too many are held already, or if it is a join of a node whose id another live process has.
        """
        if isinstance(packet, Settled):
            self._record_settled(packet.version)
            return
        if isinstance(packet, CompressedPublish) and not self._transport.is_connected(source):
            # A full state may be how this node learns the sender's address. A diff has to wait for its turn.
            plain = decompress_publication(packet, self._core.coordination_state.accepted)
            packet = plain if isinstance(plain, Publish) else packet
        arrived = QueuedPacket(source, packet)
        if isinstance(packet, Join | JoinRequest):
            if self._is_duplicate_of_live_node(packet.node):
                logger.warning(
                    "node %s (%s) at %s:%d may not join: a node with its id is alive, so its data directory is a copy",
                    packet.node.name,
                    packet.node.id,
                    packet.node.host,
                    packet.node.transport_port,
                )
                return
            self._learn(packet.node)
        elif isinstance(packet, Publish) and source in packet.state.nodes:
            self._learn(packet.state.nodes[source])
        if self._transport.is_connected(source):
            self._post_packet(arrived)
            return
        held = self._held.setdefault(source, [])
        if len(held) < COORDINATION_HELD_MAX:
            held.append(arrived)
        self._transport.retry_now(source)

    def _post_packet(self, arrived: QueuedPacket) -> None:
        """Post a packet of a connected node, unless it is the join of a node that would misread the cluster state."""
        packet = arrived.packet
        if isinstance(packet, JoinRequest | Join):  # A vote makes its node a member too.
            level = self._transport.message_version(packet.node.id)
            if (feature := find_unknown_feature(self._core.coordination_state.accepted, level)) is not None:
                logger.warning(
                    "node %s may not join: its version does not have %s", packet.node.name, feature.description
                )
                return
        if self._time is not None and isinstance(packet, FollowerCheck | FollowerCheckAnswer):
            self._time.record_report(arrived.source, packet.clock)
        if isinstance(packet, Join | Applied | Leave):
            self._update_grants(arrived.source, packet)
        if self._is_saving and not self._is_disk_full:
            self._receive_while_saving(arrived)
        else:
            self.post(arrived)

    def _receive_while_saving(self, arrived: QueuedPacket) -> None:
        """Answer a check and count the answer to one, without waiting for the write. Queue any other packet."""
        source, packet = arrived.source, arrived.packet
        if isinstance(packet, LeaderCheckAnswer | FollowerCheckAnswer):
            self._update_lease_from_reply(source, packet)
            self.post(Received(source, packet))
            return
        if isinstance(packet, LeaderCheck | FollowerCheck):
            answer = self._heartbeats.answer(source, packet, is_healthy=self._problem is None)
            if answer is not None:
                self._send(source, answer, check_number=packet.number)
                return
            if isinstance(packet, FollowerCheck):
                self._send(source, Saving())
        if self._problem is None:  # Otherwise the disk may hang for days.
            self.post(arrived)

    def _is_duplicate_of_live_node(self, node: NodeInfo) -> bool:
        """Return True if a different process with the same node id is a cluster member and still connected."""
        known = self._core.coordination_state.accepted.nodes.get(node.id)
        return (
            known is not None
            and known.ephemeral_id != node.ephemeral_id
            and self._transport.peer_ephemeral_id(node.id) == known.ephemeral_id
        )

    def _on_connect(self, node_id: str) -> None:
        """Report a new connection to the coordinator, then post the packets that were held for it."""
        self.post(Connected(node_id))
        for held in self._held.pop(node_id, ()):
            self._post_packet(held)

    def _forget_replies(self, node_id: str) -> None:
        """Stop counting a node for the lease. A master removes a follower as soon as their connection ends."""
        self.lease.forget_node(node_id)
        self._renew_lease()

    def _on_disconnect(self, node_id: str) -> None:
        """Stop counting the node for the lease, drop its held packets and notify the coordinator."""
        self._forget_replies(node_id)
        self._held.pop(node_id, None)
        self.post(Disconnected(node_id))

    def _on_goodbye(self, source: str, _: Goodbye) -> None:
        """Pass a node's goodbye to the coordinator as a `Leave` message."""
        self._update_grants(source, Leave())
        self.post(Received(source, Leave()))

    # --- the loop ----------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Run the coordinator's timers and state writes until cancelled.

        Raise OSError if the state cannot be persisted.
        """
        async with trio.open_nursery() as nursery:
            await nursery.start(self._saver.run)
            self._effects.extend(self._core.start())
            self._is_stopped = False
            try:
                while self._failure is None:
                    with trio.CancelScope(deadline=self._wake_at) as self._alarm:
                        await trio.sleep_forever()
                    if self._unsaved is not None and trio.current_time() >= self._retry_at:
                        self._save(*self._unsaved)
                    if trio.current_time() >= self._heartbeats.due_at:
                        self._send_heartbeats()
                    if trio.current_time() >= self._settle_at:
                        self._settle()
                    self._advance()
            finally:
                self._is_stopped = True
            nursery.cancel_scope.cancel()
        assert self._failure is not None
        raise self._failure

    def _advance(self) -> None:
        """Perform pending effects and feed queued events to the coordinator, until none are left or a write is in
        progress.

        It is called directly by the code that posts an event, which avoids a task switch. Events posted meanwhile are
        processed too.
        """
        if self._is_stopped or self._is_advancing or self._is_saving:
            return
        self._is_advancing = True
        try:
            while not self._is_saving:
                if self._effects:
                    self._perform(self._effects.popleft())
                    continue
                event = self._next_event()
                if event is None:
                    break
                self._effects.extend(self._core.step(event, trio.current_time()))
        except Exception as error:  # the error is not the caller's; ``run`` raises it
            self._fail(error)
        finally:
            self._is_advancing = False
            self._set_alarm()

    def _fail(self, error: Exception) -> None:
        """Stop processing events and make ``run`` raise the error."""
        self._is_stopped = True
        self._failure = error
        self._set_alarm()

    @property
    def _wake_at(self) -> float:
        """The time at which ``run`` must next wake up."""
        if self._failure is not None or (self._effects and not self._is_saving):
            return -math.inf
        if self._is_saving:
            return min(self._settle_at, self._heartbeats.due_at if self._unsaved is None else self._retry_at)
        return min(self._settle_at, self._timers.due_at)

    def _set_alarm(self) -> None:
        """Move the driver's alarm to the time at which it must next wake up."""
        if self._alarm.deadline != (wake_at := self._wake_at):
            self._alarm.deadline = wake_at

    def _next_event(self) -> Event | None:
        """Dequeue the next event, or a timer that is due. Return None if there is none."""
        while True:
            if not self._delayed_events and (fired := self._timers.pop_due(self._core.leader_id)) is not None:
                return fired
            if not self._events:
                return None
            event = self._events.popleft()
            self._delayed_events = max(0, self._delayed_events - 1)
            if isinstance(event, Disconnected):
                self._heartbeats.disconnected -= Counter([event.node_id])
            if not isinstance(event, QueuedPacket):
                return event
            received = self._unpack(event)
            if received is not None:
                return received

    def _perform(self, effect: Effect) -> None:
        """Carry out one effect that the coordinator requested."""
        match effect:
            case Persist(term, state):
                self._save(term, state)
            case Send(target, message):
                self._send(target, message, check_number=self._received_check)
            case SetTimer():
                self._timers.add(effect)
            case Apply(state):
                self._apply(state)
            case ModeChanged():
                self._is_current = False
                self._renew_lease()
                self._reset_grants(is_master=effect.leader_id == self._core.me.id)
                self._on_mode(effect)
            case Answered() | Refused() | OutcomeLost():
                self._on_answer(effect)
            case Report(text):
                logger.info("%s", text)
            case _:
                assert_never(effect)

    def _apply(self, state: ClusterState) -> None:
        """Apply a committed state, and then count its commit for the lease."""
        if self._grants is not None:
            # A master without followers settles the state first, so that nothing begins to wait for that.
            self._grants.record_commit(state)
            self._settle()
        self._on_apply(state)
        self._is_current = True
        if self._commit is not None and self._commit[1].version == state.version:
            source, commit = self._commit
            self.lease.record_reply(source, Request("publication", commit.version, commit.term), age_s=commit.age_s)
        self._renew_lease()

    # --- the leases of other nodes -----------------------------------------------------------------------------------

    def _reset_grants(self, *, is_master: bool) -> None:
        """Begin or end the record of granted leases, because the mode has changed.

        An earlier master needed a majority for its lease and those that it granted. One node of that majority has voted
        for this one, so none of these leases counts from later than ``_supported_at``.
        """
        if self._grants is not None:
            self._supported_at = self._monotonic()
        self._grants = LeaseGrants(self._core.me.id, inherited_at=self._supported_at) if is_master else None
        self._settle_at = math.inf

    def _update_grants(self, source: str, message: Join | Applied | Leave) -> None:
        """Record what a message says about leases. That waits for no write of the state."""
        if isinstance(message, Join):
            self._supported_at = max(self._supported_at, self._monotonic() - message.quiet_s)
        elif self._grants is not None:
            if isinstance(message, Leave):
                self._grants.record_release(source)
            elif message.term == self._core.coordination_state.term:
                self._grants.record_applied(source, message.version)
            self._settle()

    def _grant_lease(self, target: str, message: LeaderCheckAnswer | Commit, now: float) -> float:
        """Record the renewal of a follower's lease, if it gets one, and return the age to send with the message.

        That is the age of the master's lease, so that the follower's does not last longer. A commit always renews,
        because it counts only once it is applied. The lease of a lagging node has to end, so that states can settle.
        """
        if self._grants is None:
            return limits.LEASE_S
        if isinstance(message, LeaderCheckAnswer):
            is_behind = self._grants.get_applied(target) < self.settled_version or self._core.is_lagging(target)
            if is_behind or not message.is_ok:
                return limits.LEASE_S
        self._grants.record_grant(target, now)
        return min(max(now - (self.lease.until - limits.LEASE_S), 0.0), limits.LEASE_S)

    def _settle(self) -> None:
        """As the master, announce a state that has become settled, and set the alarm for the end of a lease."""
        assert self._grants is not None
        now = self._monotonic()
        version, ends_at = self._grants.find_settled(now)
        self._settle_at = trio.current_time() + max(ends_at - now, SETTLE_WAIT_S_MIN)
        self._set_alarm()
        if version > self.settled_version:
            for node_id in self._core.coordination_state.accepted.nodes:
                if node_id != self._core.me.id:
                    self._transport.notify(node_id, PACKET_ACTION, Settled(version))
            self._record_settled(version)

    def _record_settled(self, version: int) -> None:
        if version > self.settled_version:
            self.settled_version = version
            self._on_settled()

    # --- writing -----------------------------------------------------------------------------------------------------

    def _save(self, term: int, state: ClusterState) -> None:
        """Start persisting the term and state. No other effect or event is processed until they are durable."""
        self._is_saving, self._unsaved = True, None
        self._heartbeats.start(trio.current_time())
        known, self._change = self._change, None
        change = known[1] if known is not None and known[0] is state else None
        self._saver.save(term, state, change, lambda failure: self._on_saved(term, state, failure))
        if change is not None and change.new_tables:
            self._on_new_tables(change.new_tables.values(), state.version)

    def _send_heartbeats(self) -> None:
        sends = self._heartbeats.beat(trio.current_time())
        if self._problem is None and not self._is_disk_full:
            for send in sends:
                if isinstance(send.message, Saving) or not self._is_changing_mode:
                    self._send(send.target, send.message)

    @property
    def _is_changing_mode(self) -> bool:
        """True if the coordinator is in a mode that takes effect only after a write."""
        return self._is_saving and any(isinstance(effect, ModeChanged) for effect in self._effects)

    def _on_saved(self, term: int, state: ClusterState, failure: Exception | None) -> None:
        """Handle the result of a state write: resume on success, retry later if the disk is full, and otherwise stop
        the node.

        While it waits for disk space, this node appears silent to the others.
        """
        self._heartbeats.stop()
        if isinstance(failure, StateLogFull):
            if not self._is_disk_full:
                self._is_disk_full = True
                logger.error(
                    "the disk is full, and so is the space that was reserved for the cluster state (%s): "
                    "this node takes no "
                    "part in changes of tables, settings and nodes until there is space",
                    failure,
                )
            self._unsaved, self._retry_at = (term, state), trio.current_time() + STATE_LOG_RETRY_S
            self._set_alarm()
            return
        if failure is not None:
            if isinstance(failure, OSError):
                logger.critical(
                    (
                        "the cluster state could not be made durable, and it is unknown how much of it reached the "
                        "disk (%s): this node stops. When restarted with a healthy disk, "
                        "it continues from the state that was saved"
                    ),
                    failure,
                )
            self._fail(failure)
            return
        if self._is_disk_full:
            self._is_disk_full = False
            logger.info("there is space for the cluster state again")
        self._is_saving, self._delayed_events = False, len(self._events)
        self._advance()

    # --- messages ----------------------------------------------------------------------------------------------------

    def _send(self, target: str, message: Message, *, check_number: int = 0) -> None:
        """Send a message, which may answer the check with that number. A failure may post `Disconnected`."""
        if isinstance(message, Saving) and self._transport.message_version(target) < Capability.HEALTH_REPORTS:
            return
        if self._problem is not None and isinstance(message, Join | JoinRequest | Published):
            return  # The coordinator made it before it heard of the problem, and it would make this node a member.
        message = self._prepare_for_lease(target, message, check_number)
        if self._time is not None and isinstance(message, FollowerCheck | FollowerCheckAnswer):
            message = msgspec.structs.replace(message, clock=self._time.make_report())
        packet: Packet = message
        if isinstance(message, Publish) and target in self._saver.state.nodes:
            packet = self._pack(message)
        if isinstance(packet, Publish | PublishDiff):
            packet = self._compress(packet, target)
        is_sent = self._transport.notify(target, PACKET_ACTION, packet)
        if not is_sent and isinstance(message, Publish | Commit | FollowerCheck | LeaderCheck):
            self.post(Disconnected(target))

    def _prepare_for_lease(self, target: str, message: Message, check_number: int) -> Message:
        """Record the send time of a request, and return the message with the fields that leases need."""
        now = self._monotonic()
        match message:
            case LeaderCheck() | FollowerCheck():
                message = msgspec.structs.replace(message, number=next(self._check_numbers))
                self.lease.record_request(target, Request("check", message.number), now)
            case StartJoin(term):
                self.lease.record_request(target, Request("vote", term=term), now)
            case Publish(state):
                self.lease.record_request(target, Request("publication", state.version, state.coordination.term), now)
            case Published(term, version):
                self.lease.record_request(target, Request("publication", version, term), now)
                self._supported_at = now
            case FollowerCheckAnswer(is_ok=is_ok):
                message = msgspec.structs.replace(message, number=check_number)
                self._supported_at = now if is_ok else self._supported_at
            case LeaderCheckAnswer():
                age_s = self._grant_lease(target, message, now)
                message = msgspec.structs.replace(message, number=check_number, age_s=age_s)
            case Commit():
                message = msgspec.structs.replace(message, age_s=self._grant_lease(target, message, now))
            case Join():
                message = msgspec.structs.replace(message, quiet_s=now - self._supported_at)
            case _:
                pass
        return message

    def _pack(self, message: Publish) -> Packet:
        """Return the publication as a diff against the last saved state, or unchanged if that state is not its base.

        The last saved state is the base for as long as the new state has not been saved.
        """
        before = self._saver.state
        if (before.coordination.term, before.version) != message.base:
            return message
        if self._packed is None or self._packed[0] is not message:
            change = diff(before, message.state)
            self._packed, self._change = (message, PublishDiff(change)), (message.state, change)
        return self._packed[1]

    def _compress(self, packet: Publish | PublishDiff, target: str) -> Packet:
        """Return a publication in the smallest form that the target can read. It is compressed once for all nodes."""
        if self._transport.message_version(target) < Capability.COMPRESSED_PUBLICATIONS:
            return packet
        content = packet.state if isinstance(packet, Publish) else packet.diff
        known = self._compressed.get(type(packet))
        if known is None or known[0] is not content:
            known = self._compressed[type(packet)] = content, compress_publication(packet, self._saver.state)
        return known[1]

    def _unpack(self, arrived: QueuedPacket) -> Received | None:
        """Convert a packet to a coordinator event, expanding a diff into the full state.

        Return None if the packet is a request for the full state, or a diff that does not apply; both are answered
        here.
        """
        match arrived.packet:
            case CompressedPublish() as compressed:
                plain = decompress_publication(compressed, self._core.coordination_state.accepted)
                return self._unpack(QueuedPacket(arrived.source, plain))
            case PublishDiff(change):
                try:
                    if lacks_election(self._core.coordination_state.accepted.coordination, change.coordination):
                        raise BaseMismatch("its base is from another master, even if term and version are equal")
                    state = patch(self._core.coordination_state.accepted, change)
                except BaseMismatch:
                    wanted = FullStateRequest(change.coordination.term, change.version)
                    self._transport.notify(arrived.source, PACKET_ACTION, wanted)
                    return None
                self._change = (state, change)
                return Received(arrived.source, Publish(state, change.base))
            case FullStateRequest(term, version):
                accepted = self._core.coordination_state.accepted
                if (term, version) == self._core.coordination_state.accepted_at:
                    self._transport.notify(
                        arrived.source, PACKET_ACTION, self._compress(Publish(accepted, (0, 0)), arrived.source)
                    )
                return None
            case LeaderCheck() | FollowerCheck() as check:
                self._received_check = check.number
                return Received(arrived.source, check)
            case message:
                self._update_lease_from_reply(arrived.source, message)
                return Received(arrived.source, message)

    def _update_lease_from_reply(self, source: str, message: Message) -> None:
        """Update the lease if the message confirms or denies that the sender still recognizes this node."""
        match message:
            case LeaderCheckAnswer(is_ok=True):
                self.lease.record_reply(source, Request("check", message.number), age_s=message.age_s)
            case FollowerCheckAnswer(is_ok=True):
                self.lease.record_reply(source, Request("check", message.number))
            case Join(vote):
                self.lease.record_reply(source, Request("vote", term=vote.term))
            case Published(term, version):
                self.lease.record_reply(source, Request("publication", version, term))
            case Commit():
                self._commit = source, message
                return
            case LeaderCheckAnswer() | FollowerCheckAnswer():
                self.lease.forget_node(source)
            case _:
                return
        self._renew_lease()

    def _renew_lease(self) -> None:
        """Recompute this node's lease from the master and voting configurations, and wake the tasks waiting on it."""
        coordination = self._core.coordination_state.accepted.coordination
        is_member = self._is_current and self._problem is None and not self._is_changing_mode
        leader_id = self._core.leader_id if is_member and not self._has_released_lease else None
        self.lease.renew(leader_id, (coordination.committed_config, coordination.accepted_config))
        self.lease_changed.set()
        self.lease_changed = trio.Event()
