"""Defines the messages of transactions between nodes.

The node of the session sends the actions ``transaction/…`` to the nodes of the primaries, except that those ask it
which transactions are still ``RUNNING``. The actions ``commits/…`` go to the primary of the commit table::

    a commit           Prepare ─► Decide ─► Apply
    a read             Pin ─► Decided ─► OpenViews
    after a failure    AskForParts

A *draft* is a transaction's uncommitted rows and locks on one primary. `commit_table` explains tickets.

The *commit table* is an internal table, in which one write decides a commit. A *part* is the changes of one transaction
to one shard. To *pin* shards is to fix which rows a statement sees, and a *view* is a shard with just those rows. A
*step* is a number that rises with each savepoint. The messages up to `Split` serve a transaction that is still open.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.model.plan.transactions import LockMode, TransactionStamp, WaitPolicy
from cratepy.storage.drafts.locks import Blocker

LOCK: Final = "transaction/lock"
END_TURN: Final = "transaction/end_turn"
BLOCKERS: Final = "transaction/blockers"
WAITS: Final = "transaction/waits"
UNDO: Final = "transaction/undo"
SPLIT: Final = "transaction/split"
ABORT: Final = "transaction/abort"
PREPARE: Final = "transaction/prepare"
APPLY: Final = "transaction/apply"
FIND_COMMIT: Final = "transaction/find_commit"
RUNNING: Final = "transaction/running"
PIN: Final = "transaction/pin"
OPEN_VIEWS: Final = "transaction/open_views"
UNPIN: Final = "transaction/unpin"
DECIDE: Final = "commits/decide"
DECIDED: Final = "commits/decided"
PARTS: Final = "commits/parts"
FORGET: Final = "commits/forget"

#: The uuid of a table or partition, and the number of one of its shards.
ShardId = tuple[str, int]
#: The id of a node, and the number of one of its sessions.
SessionId = tuple[str, int]


class Ids(msgspec.Struct, frozen=True):
    """The ids of some transactions, pins or rows, as a request or a reply."""

    ids: list[str]


class LockRows(msgspec.Struct, frozen=True, kw_only=True):
    """Asks a primary to lock rows in their order, or to wait for a blocker. The reply is `LockReply`."""

    shard: ShardId
    ids: list[str]
    #: What the sender waits for: a lock of some mode, a key, another transaction's draft, or the shard's recovery.
    blocker: Blocker
    #: Without a transaction, the rows are only reserved for a moment.
    transaction: TransactionStamp | None
    session: SessionId
    #: The wall time at which the wait began.
    since_ms: int
    #: The time that orders the waiters. It is earlier if the statement has had a turn for the same key in vain.
    place_ms: int
    #: The statement's last turn on this primary, which ends once this request has its place.
    turn: int | None = None
    policy: WaitPolicy = "wait"
    #: The cluster state that the primary must have, so that it knows the foreign key which relies on the lock.
    state_version: int = 0
    #: The sequence number that a query has seen of each row. It gets no lock on a later row with the same id.
    seen: dict[str, int] = {}


class LockReply(msgspec.Struct, frozen=True):
    """Says whether the wait is over, and which rows were not locked because of the policy or their deletion."""

    is_done: bool
    refused: list[str] = []
    #: If the waiter could lock nothing, it has got a turn instead, which it should end with this number.
    turn: int | None = None


class EndTurn(msgspec.Struct, frozen=True):
    """Tells a primary that a writer no longer needs the keys that were reserved for it."""

    shard: ShardId
    turn: int


class Sessions(msgspec.Struct, frozen=True):
    """Some sessions: the reply to ``BLOCKERS``, and the request for their waits. None stands for all."""

    ids: list[SessionId] | None = None


class WaitGroup(msgspec.Struct, frozen=True, kw_only=True):
    """Sessions that wait for the same holders. A waiter that is among those does not wait for itself."""

    #: Tells the group from all others in the cluster.
    subject: str
    #: Each with the wall time at which its wait began.
    waiters: list[tuple[SessionId, int]]
    holders: tuple[SessionId, ...]
    shard: ShardId | None = None
    mode: LockMode | None = None


class WaitGroups(msgspec.Struct, frozen=True):
    """The waits for the locks of one node."""

    groups: list[WaitGroup]


class Undo(msgspec.Struct, frozen=True):
    """Removes the writes and locks from ``first_step`` up to the stamp's step."""

    transaction: TransactionStamp
    first_step: int


class Split(msgspec.Struct, frozen=True, kw_only=True):
    """Gives a transaction's drafts in some tables and partitions to a new transaction of the same session."""

    transaction_id: str
    part: TransactionStamp
    table_uuids: list[str]


class Part(msgspec.Struct, frozen=True, array_like=True):
    """The changes of one transaction on one shard, from ``encode_changes``."""

    transaction_id: str
    shard: ShardId
    changes: bytes
    #: Its sequence number in the commit table, once it is there.
    order: int = -1


class Parts(msgspec.Struct, frozen=True):
    """The reply to `Prepare` and to `AskForParts`."""

    parts: list[Part]


class Prepare(msgspec.Struct, frozen=True, kw_only=True):
    """Asks a node to confirm its drafts, and to keep them until it knows the outcome.

    If the node ``is_alone`` and needs at most one record, it commits at once, and replies without parts.
    """

    transaction_id: str
    is_alone: bool
    state_version: int


class Apply(msgspec.Struct, frozen=True, kw_only=True):
    """Tells a node of a commit. It replies once that is durable on these shards, whose primaries it must have."""

    transaction_id: str
    order: int
    shards: list[ShardId]


class FindCommit(msgspec.Struct, frozen=True):
    """Asks a primary for a commit of one record. The reply has the id if that is known to be durable."""

    transaction_id: str
    shard: ShardId


class Ticket(msgspec.Struct, frozen=True, array_like=True):
    """A moment in the life of the commit table's primary: its random id, and the questions that it has answered.

    A *question* is an `AskForParts`. A shard that asks one and hears of no part takes the transaction for rolled back.
    The ticket lets the table refuse a commit that was prepared before such a question.
    """

    epoch: str
    questions: int


class Decide(msgspec.Struct, frozen=True, kw_only=True):
    """Asks the commit table to store all parts of a transaction, which were prepared after the ticket was issued."""

    parts: list[Part]
    #: The shards on which the transaction only holds locks. If one of them has sent `AskForParts` since the ticket was
    #: issued, it may have released the locks, so the commit is refused.
    locked: list[ShardId]
    ticket: Ticket
    request_id: str
    state_version: int
    #: The age of the first attempt that may have arrived, or 0.
    sent_ms_ago: int = 0


class Decision(msgspec.Struct, frozen=True):
    """The reply to `Decide`: the place in the order of commits, or None for an outdated ticket, and a new ticket."""

    order: int | None
    ticket: Ticket


class Decided(msgspec.Struct, frozen=True):
    """Says which of some transactions the commit table has, and the last place in the order of commits."""

    ids: list[str]
    last_order: int
    ticket: Ticket


class AskForParts(msgspec.Struct, frozen=True):
    """Asks for the committed parts of some shards, and outdates the tickets of all others on those shards."""

    shards: list[ShardId]


class Pin(msgspec.Struct, frozen=True, kw_only=True):
    """Asks a node to fix what a statement sees of some primaries. The reply is `Pinned`."""

    #: The statement's job, and an id for this attempt.
    job_id: str
    pin_id: str
    transaction: TransactionStamp
    shards: list[ShardId]
    #: How long new commits wait for `OpenViews`. With 0, no other node is pinned, and the views are opened at once.
    hold_s: float


class Pinned(msgspec.Struct, frozen=True):
    """The transactions whose outcome the node did not know, and the newest cluster state that a commit has used."""

    undecided: list[str]
    state_version: int


class OpenViews(msgspec.Struct, frozen=True):
    """Tells a node which of its undecided transactions belong to a pin."""

    pin_id: str
    decided: Decided | None
