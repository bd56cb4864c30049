"""Defines what requests say about their transaction, and the modes of row locks."""

from __future__ import annotations

from enum import IntEnum
from typing import Final, Literal

import msgspec

#: What a request for locks does about a row that another transaction holds:
#:
#: - ``wait``, ``skip`` and ``nowait`` are SQL's default, SKIP LOCKED and NOWAIT.
#: - ``probe`` only reports such rows, and locks no row at all.
#: - ``existing`` is like ``skip``, but also reports the ids that have no row. Foreign keys lock their parents with it.
WaitPolicy = Literal["wait", "skip", "nowait", "probe", "existing"]
#: If several clauses name one table, the policy that comes last here applies.
WAIT_POLICIES: Final[tuple[WaitPolicy, ...]] = ("wait", "skip", "nowait")


class LockMode(IntEnum):
    """PostgreSQL's four row locks, from the weakest to the strongest."""

    KEY_SHARE = 1
    SHARE = 2
    NO_KEY_UPDATE = 3
    UPDATE = 4

    def conflicts_with(self, other: int) -> bool:
        """Return True if two transactions cannot hold these modes together. An ``other`` of 0 means no lock.

        KEY SHARE conflicts only with UPDATE, and each stronger mode with one more.
        """
        # The modes are numbered so that exactly the conflicting pairs add up to more than 4: 1 + 4, 2 + 3, 2 + 4, …
        return self + other > LockMode.UPDATE


class TransactionStamp(msgspec.Struct, frozen=True, array_like=True):
    """Names the transaction for which a request reads, writes or locks rows."""

    id: str
    #: The id of the node that runs the transaction's session.
    handler_id: str
    session_id: int
    #: Rises with each savepoint and each rollback to one. Writes and locks carry this number, so that ROLLBACK TO can
    #: undo all those from a certain step on.
    step: int
    #: The nodes that have confirmed a write or a lock. If such a node does not know the transaction, then it has lost
    #: those writes and locks.
    nodes: tuple[str, ...]
    #: The wall time at which it began. Only the order of waiting depends on it.
    began_ms: int = 0
    #: True during a TRUNCATE.
    is_truncating: bool = False
    #: The user whose share of memory its rows and locks take.
    user: str = ""
