"""Defines the messages, events and effects of the coordination protocol.

Messages are msgspec Structs that travel between nodes. They may be lost, duplicated, delayed or reordered, which timers
and terms account for. Events (the coordinator's input) and effects (its output) never leave the process.
"""

from __future__ import annotations

import msgspec

from cratepy.cluster.coordination.clock_reports import ClockReport
from cratepy.cluster.coordination.coordination_state import Vote
from cratepy.errors import CrateError
from cratepy.model.cluster.commands import Command
from cratepy.model.cluster.state import ClusterState, NodeInfo
from cratepy.support.records import dataclass


class PreVote(msgspec.Struct, frozen=True, tag_field="$", tag="pre_vote"):
    """Asks whether the receiver would vote for the sender. A candidate also uses it to find the current master."""

    term: int
    round: int


class PreVoteAnswer(msgspec.Struct, frozen=True, tag_field="$", tag="pre_vote_answer"):
    """The reply to a `PreVote`. If the node has a master other than the requester, ``leader_id`` names it and the reply
    is not a vote.
    """

    term: int
    last_term: int
    last_version: int
    leader_id: str | None
    round: int
    #: False if the node is unhealthy and takes no part in elections.
    is_willing: bool = True


class StartJoin(msgspec.Struct, frozen=True, tag_field="$", tag="start_join", rename={"successor": "heir"}):
    """Asks for a vote in this term: for the sender, or for the ``successor`` that a master names when it steps down."""

    term: int
    successor: str | None = None


class Join(msgspec.Struct, frozen=True, tag_field="$", tag="join"):
    """A vote, and the node that casts it."""

    vote: Vote
    node: NodeInfo
    #: The time since the node last helped a master to renew its lease, filled in on sending.
    quiet_s: float = 0.0


class JoinRequest(msgspec.Struct, frozen=True, tag_field="$", tag="join_request"):
    """Asks the master to add the node to the cluster.

    ``vote`` is included if the node's last vote went to that master.
    """

    term: int
    node: NodeInfo
    cluster_uuid: str
    vote: Vote | None = None


class JoinRefused(msgspec.Struct, frozen=True, tag_field="$", tag="join_refused"):
    """The master's message that a node may not join the cluster."""

    reason: str


class Publish(msgspec.Struct, frozen=True, tag_field="$", tag="publish"):
    """Asks a node to accept this state.

    The driver may send it as a diff against ``base``, the previous (term, version).
    """

    state: ClusterState
    base: tuple[int, int]


class Published(msgspec.Struct, frozen=True, tag_field="$", tag="published"):
    """Confirms that a state is accepted and durable.

    ``join`` is the node's vote for the master in this term, if it cast one.
    """

    term: int
    version: int
    join: Join | None


class PublishRejected(msgspec.Struct, frozen=True, tag_field="$", tag="publish_rejected"):
    """Rejects a published state. ``current_term`` is the rejecting node's term."""

    term: int
    version: int
    current_term: int


class Commit(msgspec.Struct, frozen=True, tag_field="$", tag="commit"):
    """Announces that the state with this term and version is committed.

    ``age_s`` is as in :class:`LeaderCheckAnswer`.
    """

    term: int
    version: int
    age_s: float = 0.0


class Applied(msgspec.Struct, frozen=True, tag_field="$", tag="applied"):
    """A follower's acknowledgement that it has applied a committed state."""

    term: int
    version: int


class Settled(msgspec.Struct, frozen=True, tag_field="$", tag="settled"):
    """Announces that every node with a lease has applied the state of this version. Only the driver handles it."""

    version: int


class LeaderCheck(msgspec.Struct, frozen=True, tag_field="$", tag="leader_check"):
    """A follower's check that the receiver is still master and still counts the sender as a member."""

    term: int
    #: Filled in on sending, and repeated in the reply. It is 0 in the messages of earlier versions.
    number: int = 0


class LeaderCheckAnswer(msgspec.Struct, frozen=True, tag_field="$", tag="leader_check_answer"):
    """The reply to a `LeaderCheck`.

    ``age_s``, filled in on sending, is the time since a majority last confirmed the master.
    """

    is_ok: bool
    age_s: float = 0.0
    #: The number of the check, filled in on sending.
    number: int = 0


class FollowerCheck(msgspec.Struct, frozen=True, tag_field="$", tag="follower_check"):
    """The master's check that the receiver still follows it."""

    term: int
    #: As in :class:`LeaderCheck`.
    number: int = 0
    #: The sender's clock, filled in on sending. Earlier versions neither send nor read it.
    clock: ClockReport | None = None


class FollowerCheckAnswer(msgspec.Struct, frozen=True, tag_field="$", tag="follower_check_answer"):
    """The reply to a master's liveness check. ``is_ok`` is True if the node is healthy and follows in that term."""

    term: int
    is_ok: bool
    #: The number of the check, filled in on sending.
    number: int = 0
    #: The sender's clock, filled in on sending. Earlier versions neither send nor read it.
    clock: ClockReport | None = None


class Leave(msgspec.Struct, frozen=True, tag_field="$", tag="leave"):
    """Asks the master to remove the sender, which has no lease any more, without waiting for failure detection."""

    reason: str = "stopped"


class Saving(msgspec.Struct, frozen=True, tag_field="$", tag="saving"):
    """Asks the master for patience, because the sender is healthy and is still writing to its disk."""


Message = (
    PreVote
    | PreVoteAnswer
    | StartJoin
    | Join
    | JoinRequest
    | JoinRefused
    | Publish
    | Published
    | PublishRejected
    | Commit
    | Applied
    | LeaderCheck
    | LeaderCheckAnswer
    | FollowerCheck
    | FollowerCheckAnswer
    | Leave
    | Saving
)


# --- events ----------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Received:
    """The event that a message arrived from the node ``source``."""

    source: str
    message: Message


@dataclass(frozen=True, slots=True)
class TimerFired:
    """The event that a timer expired. ``generation`` tells it apart from an earlier timer of the same name."""

    name: str
    generation: int


class Change(msgspec.Struct, frozen=True):
    """A command with the id that makes its submission idempotent."""

    command: Command
    #: Empty if the change is never resubmitted.
    id: str = ""
    #: Only the master of this term may apply the change; in any later term it is too late. 0 allows any term.
    term: int = 0
    #: The submitting node's state version. No state up to that version contains the change.
    since: int = 0
    #: True if the change was submitted before and the reply was lost.
    is_repeated: bool = False


@dataclass(frozen=True, slots=True)
class Submitted:
    """A change submitted to the master. The effect that reports its outcome carries the same ``ticket``."""

    ticket: int
    change: Change


@dataclass(frozen=True, slots=True)
class Connected:
    """The event that the connection to a node was established."""

    node_id: str


@dataclass(frozen=True, slots=True)
class Disconnected:
    """The connection to a node broke, or a message could not be sent to it."""

    node_id: str


@dataclass(frozen=True, slots=True)
class Bootstrapped:
    """Supplies the first voting configuration of a new cluster."""

    config: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class StepDown:
    """Asks the master to finish the publication in flight and hand over to ``successor``, or to the best candidate if
    that is None.
    """

    successor: str | None = None


@dataclass(frozen=True, slots=True)
class HealthChanged:
    """Reports why the node has to stay out of the cluster. ``problem`` is None once it may return."""

    problem: str | None


Event = Received | TimerFired | Submitted | Connected | Disconnected | Bootstrapped | StepDown | HealthChanged


# --- effects, to be performed in order -------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Persist:
    """Persist the term and state. They must be durable before any later effect and before the next event."""

    term: int
    state: ClusterState


@dataclass(frozen=True, slots=True)
class Send:
    """The effect of sending a message to the node ``target``."""

    target: str
    message: Message


@dataclass(frozen=True, slots=True)
class SetTimer:
    """The effect of scheduling a `TimerFired` event with this name and generation."""

    name: str
    delay_s: float
    generation: int


@dataclass(frozen=True, slots=True)
class Apply:
    """Apply this committed state on the local node."""

    state: ClusterState


@dataclass(frozen=True, slots=True)
class ModeChanged:
    """Reports a change of mode. ``leader_id`` is None for a candidate, and the node's own id for the master."""

    term: int
    leader_id: str | None


@dataclass(frozen=True, slots=True)
class Answered:
    """The outcome of a command: it is contained in the state of this version, or it was rejected with ``error``."""

    ticket: int
    version: int
    error: CrateError | None = None


@dataclass(frozen=True, slots=True)
class Refused:
    """The command was not attempted, because this node is not master."""

    ticket: int


@dataclass(frozen=True, slots=True)
class OutcomeLost:
    """The outcome of the command is unknown, because the master stepped down meanwhile or no longer remembers it."""

    ticket: int


@dataclass(frozen=True, slots=True)
class Report:
    """A message for the operator, to be written to the log."""

    text: str


Effect = Persist | Send | SetTimer | Apply | ModeChanged | Answered | Refused | OutcomeLost | Report
