"""Sends state changes and step-down requests to the master, and handles them when this node is the master.

A request may be retried across several masters, and ends in bounded time as done, rejected or unknown.

A change whose reply is lost is resubmitted under the same id. The cluster state remembers recently applied ids, so the
next master applies the change only if no earlier one did. As long as that cannot be determined, the outcome is reported
as unknown and never as rejected.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, Protocol

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.coordination.messages import Answered, Change, Event, OutcomeLost, Refused, StepDown, Submitted
from cratepy.cluster.transport.transport import Transport
from cratepy.errors import (
    NO_MASTER,
    BadRequest,
    CrateError,
    InternalError,
    NoMaster,
    PeerUnavailable,
    PublicationTimeout,
    RequestTimeout,
    TooManyRequests,
)
from cratepy.model.cluster.commands import Command, RecordedCommand
from cratepy.model.cluster.state import ClusterState

logger = logging.getLogger(__name__)

#: How long a change whose reply was lost is retried while there is no master. After that its outcome is unknown.
LOST_ANSWER_PATIENCE_S: Final = 3.0
#: How long it may take to elect a new master after the current one is asked to step down.
STEP_DOWN_TIMEOUT_S: Final = 5.0
#: A master that has not stepped down after this time is asked again. It may have missed the request between two terms.
STEP_DOWN_PATIENCE_S: Final = 0.5
replace = msgspec.structs.replace
SUBMIT_ACTION = "cluster/submit"
#: The action for resubmitting a change whose reply was lost. Masters of earlier versions, which would apply the change
#: twice, do not have it.
REPEAT_ACTION = "cluster/repeat"
STEP_DOWN_ACTION = "cluster/step_down"
#: The pause before retrying a master that declined or could not be reached.
_RETRY_S = 0.02
#: How long to keep waiting for the reply of a master that was replaced during the request.
_REPLACED_MASTER_GRACE_S = 0.1


class SubmitReply(msgspec.Struct, frozen=True):
    """The reply to a submitted change.

    ``version`` is the version of the state that contains the change. If it is None, the node was not master and did
    nothing, unless ``is_lost`` is set: then it was master, and the outcome is unknown.
    """

    version: int | None = None
    is_lost: bool = False


class StepDownRequest(msgspec.Struct, frozen=True, rename={"successor": "heir"}):
    """Asks the master to hand over to the node with the given id, or to the best candidate if the id is None."""

    successor: str | None = None


class KnownMaster:
    """The current master and term as this node knows them, with methods to wait for a change."""

    def __init__(self) -> None:
        self.id: str | None = None
        self.term = 0
        self._changed = trio.Event()

    def set(self, node_id: str | None, term: int) -> None:
        """Record the master and term, and wake the tasks waiting for a change. None means that no master is known."""
        self.id, self.term = node_id, term
        self._changed.set()
        self._changed = trio.Event()

    async def wait_for_change(self) -> None:
        """Wait until the master or term is next updated."""
        await self._changed.wait()

    async def wait_until_none_of(self, *ids: str | None) -> None:
        """Wait until the master's id is none of ``ids``. The id None stands for having no master."""
        while self.id in ids:
            await self._changed.wait()

    async def require(self) -> None:
        """Wait briefly for a master if there is none, and raise NoMaster if none appears."""
        if self.id is not None:
            return
        with trio.move_on_after(limits.NO_MASTER_PATIENCE_S):
            await self.wait_until_none_of(None)
        if self.id is None:
            raise NoMaster(NO_MASTER)


class WaitForState(Protocol):
    """The signature of :meth:`cratepy.cluster.service.ClusterService.wait_for`."""

    async def __call__(self, predicate: Callable[[ClusterState], bool], *, timeout_s: float) -> ClusterState: ...


class _Ticket:
    """The pending outcome of a change that this node is processing as master."""

    def __init__(self) -> None:
        self.is_done = trio.Event()
        self.answer: Answered | Refused | OutcomeLost | None = None


class MasterRequests:
    """Sends this node's requests to the master and serves those of other nodes. Each node has one instance.

    ``post`` passes an event to the local coordinator, and ``is_leader`` returns True if that considers itself the
    leader. ``version`` returns the version of the locally applied state.
    """

    def __init__(
        self,
        *,
        transport: Transport,
        node_id: str,
        master: KnownMaster,
        wait_for: WaitForState,
        post: Callable[[Event], None],
        is_leader: Callable[[], bool],
        new_id: Callable[[], str],
        version: Callable[[], int],
    ) -> None:
        self._transport = transport
        self._node_id = node_id
        self._master = master
        self._wait_for = wait_for
        self._post = post
        self._is_leader = is_leader
        self._new_id = new_id
        self._version = version
        self._tickets: dict[int, _Ticket] = {}
        self._last_ticket = 0
        transport.register(SUBMIT_ACTION, Change, self._on_submit)
        transport.register(REPEAT_ACTION, Change, self._on_submit)
        transport.register(STEP_DOWN_ACTION, StepDownRequest, self._on_step_down)

    # --- changes of the state ----------------------------------------------------------------------------------------

    async def submit(self, command: Command, scope: trio.CancelScope) -> int:
        """Submit a command to the master, retrying across master changes, and return the version of the state that
        contains it.

        ``scope`` carries the deadline. Raise the CrateError that the command is rejected with, NoMaster if it was not
        applied and never will be, or PublicationTimeout if its outcome is unknown.
        """
        change = Change(command, self._new_id(), since=self._version())
        waits_since: float | None = None
        while True:
            reply = SubmitReply()
            if (leader_id := self._master.id) is not None:
                change = replace(change, term=self._master.term)
                reply = await self._send_unless_replaced(leader_id, change, scope)
                if reply.version is not None:
                    return reply.version
            now = trio.current_time()
            if reply.is_lost:
                change, waits_since = replace(change, is_repeated=True), None
            waits_since = now if waits_since is None else waits_since
            patience_s = LOST_ANSWER_PATIENCE_S if change.is_repeated else limits.NO_MASTER_PATIENCE_S
            remaining_s = waits_since + patience_s - now
            if remaining_s <= 0:
                raise outcome_unknown(command) if change.is_repeated else NoMaster(NO_MASTER)
            with trio.move_on_after(min(remaining_s, _RETRY_S if self._master.id is not None else remaining_s)):
                await self._master.wait_for_change()

    async def _send_unless_replaced(self, leader_id: str, change: Change, scope: trio.CancelScope) -> SubmitReply:
        """Send a change to the master and return the reply.

        Report it as lost if that master is replaced, since it may never reply.
        """
        reply, refusal = SubmitReply(is_lost=True), None
        async with trio.open_nursery() as nursery:

            async def give_up_when_replaced() -> None:
                await self._wait_until_replaced(leader_id)
                nursery.cancel_scope.cancel()

            nursery.start_soon(give_up_when_replaced)
            try:
                reply = await self._send_change(leader_id, change, max(scope.deadline - trio.current_time(), 0.001))
            except CrateError as error:
                refusal = error  # re-raised outside the nursery, which would wrap it
            nursery.cancel_scope.cancel()
        if refusal is not None:
            raise refusal
        return reply

    async def _wait_until_replaced(self, leader_id: str) -> None:
        """Wait until another node is master, or there has been no master for so long that a reply is no longer
        expected.
        """
        while True:
            await self._master.wait_until_none_of(leader_id)
            with trio.move_on_after(LOST_ANSWER_PATIENCE_S):
                await self._master.wait_until_none_of(None)
            if self._master.id is None:
                return
            if self._master.id != leader_id:
                # If it is reachable, the old master may still know the outcome.
                await trio.sleep(_REPLACED_MASTER_GRACE_S)
                return

    async def _send_change(self, leader_id: str, change: Change, timeout_s: float) -> SubmitReply:
        """Send a change to the master once and return the reply.

        Raise the CrateError that the change is rejected with.
        """
        try:
            if leader_id == self._node_id:
                return await self._on_submit(self._node_id, change)
            action = REPEAT_ACTION if change.is_repeated else SUBMIT_ACTION
            reply: SubmitReply = await self._transport.request(
                leader_id, action, change, reply_type=SubmitReply, timeout_s=timeout_s
            )
        except PeerUnavailable as error:
            return SubmitReply(is_lost=error.sent)
        except RequestTimeout:
            return SubmitReply(is_lost=True)
        except TooManyRequests:
            if not change.is_repeated:
                raise
            return SubmitReply()  # this rejection says nothing about the earlier attempt
        except InternalError as error:
            if not change.is_repeated:
                raise
            raise outcome_unknown(
                change.command, f"its answer was lost, and the master cannot determine the outcome ({error})"
            ) from error
        return reply

    async def _on_submit(self, _: str, change: Change) -> SubmitReply:
        """Handle a submitted change as master and return its outcome.

        An empty reply means that the change was not attempted, because this node is not, or no longer, master. Raise
        the CrateError that the change is rejected with.
        """
        if not self._is_leader():
            return SubmitReply()
        self._last_ticket += 1
        number, ticket = self._last_ticket, _Ticket()
        self._tickets[number] = ticket
        try:
            self._post(Submitted(number, change))
            await ticket.is_done.wait()
        finally:
            self._tickets.pop(number, None)
        match ticket.answer:
            case Answered(version=version, error=None):
                return SubmitReply(version)
            case Answered(error=error):
                assert error is not None
                raise error
            case OutcomeLost():
                return SubmitReply(is_lost=True)
            case _:
                return SubmitReply()

    def on_answer(self, answer: Answered | Refused | OutcomeLost) -> None:
        """Deliver the coordinator's result for a change to the request that submitted it."""
        ticket = self._tickets.get(answer.ticket)
        if ticket is not None:  # None if the request is no longer waiting
            ticket.answer = answer
            ticket.is_done.set()

    # --- stepping down -----------------------------------------------------------------------------------------------

    async def step_down(self, successor: str | None = None) -> str:
        """Make the master hand over to ``successor``, or to the best candidate, and return the new master's id.

        A successor whose state is out of date loses the election, and the winner is then asked to step down in turn.
        The request is also repeated if the master misses it between two terms or is gone.

        Raise NoMaster if there is no master, BadRequest if no node or not this node can take over, and
        PublicationTimeout if none took over in time (the old master may have been re-elected).
        """
        if self._master.id is None:
            raise NoMaster(NO_MASTER)
        old = self._master.id
        _check_successor(await self._wait_for(lambda _: True, timeout_s=0), old, successor)
        with trio.move_on_after(STEP_DOWN_TIMEOUT_S):
            while True:
                if old != successor and old == self._master.id:
                    await self._ask_to_step_down(old, successor)
                with trio.move_on_after(STEP_DOWN_PATIENCE_S):
                    new = await self._wait_for_next_master(old, successor)
                    if successor in (None, new):
                        return new
                    old = new
        who = "no other node" if successor is None else f"node {successor}"
        raise PublicationTimeout(f"{who} has not become master within {STEP_DOWN_TIMEOUT_S:g} s")

    async def _wait_for_next_master(self, old: str, successor: str | None) -> str:
        """Wait for a master other than ``old`` and return its id. If ``old`` is the successor, any master will do."""
        state = await self._wait_for(
            lambda state: state.master_id is not None and (state.master_id != old or old == successor),
            timeout_s=float("inf"),
        )
        assert state.master_id is not None
        return state.master_id

    async def _ask_to_step_down(self, master: str, successor: str | None) -> None:
        """Ask the master to step down in favour of ``successor``, if given. A missing reply is only logged."""
        request = StepDownRequest(successor)
        if master == self._node_id:
            self._on_step_down(master, request)
            return
        try:
            await self._transport.request(master, STEP_DOWN_ACTION, request, timeout_s=STEP_DOWN_PATIENCE_S)
        except (PeerUnavailable, RequestTimeout) as error:
            logger.info("the master did not acknowledge the request to step down: %s", error)

    def _on_step_down(self, _: str, request: StepDownRequest) -> None:
        self._post(StepDown(request.successor))


def outcome_unknown(command: Command, why: str = "the master was lost while it processed it") -> PublicationTimeout:
    """Return the error for a client whose command may or may not have been applied."""
    command = command.command if isinstance(command, RecordedCommand) else command
    return PublicationTimeout(
        f"{type(command).__name__} may or may not take effect: {why}. See whether it did before you repeat it"
    )


def _check_successor(state: ClusterState, master_id: str, successor: str | None) -> None:
    """Raise BadRequest if the master cannot hand over to ``successor``, or to any node if that is None."""
    if successor is None:
        if not any(node.is_master_eligible for node_id, node in state.nodes.items() if node_id != master_id):
            raise BadRequest("the master cannot step down: there is no other node that can be master")
        return
    node = state.nodes.get(successor)
    if node is None:
        raise BadRequest(f"the master cannot step down to node [{successor}]: it is not in the cluster")
    if successor == master_id:
        raise BadRequest(f"node [{node.name}] is master already")
    if not node.is_master_eligible:
        raise BadRequest(f"the master cannot step down to node [{node.name}]: it cannot be master (node.master: false)")
    if successor in state.coordination.retired:
        raise BadRequest(f"the master cannot step down to node [{node.name}]: it is being taken out of service")
