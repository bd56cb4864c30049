"""Keeps what a transaction has written to the columns of foreign keys, until ``execution.references`` has checked it.

Like writes and locks, everything here has the step at which it happened, so that ROLLBACK TO can take it back.

The primaries report the keys of each write, which are ``written`` until their statement ends. Those that a deferred
foreign key has yet to check are then ``deferred`` until the commit, or until SET CONSTRAINTS … IMMEDIATE.

A *step* is a number that rises with each savepoint. A `Reference` is a foreign key together with its *child* table,
which declares it, and its *parent* table, which it refers to. A `ShardId` is a table's uuid and a shard's number.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from cratepy.model.cluster.references import Reference
from cratepy.shards.transactions.messages import ShardId
from cratepy.storage.operations import KeyChanges

#: The oid of the child table, which a rename keeps, and the name of a foreign key.
KeyName = tuple[int, str]


@dataclass(slots=True, eq=False)
class WrittenKeys:
    """The keys of one write to one shard."""

    step: int
    shard: ShardId
    changes: KeyChanges
    #: The step at which the rows were checked, by foreign key and by whether they are its parents.
    checked: dict[tuple[KeyName, bool], int] = field(default_factory=dict)


class _Mode(NamedTuple):
    """A SET CONSTRAINTS. ``names`` is None for ALL."""

    step: int
    names: Collection[KeyName] | None
    is_deferred: bool


class PendingKeys:
    """The unchecked writes of one transaction. Their number is bounded by its size."""

    def __init__(self) -> None:
        #: The writes of the running statement, and the earlier ones that a deferred key has yet to check.
        self.written: list[WrittenKeys] = []
        self.deferred: list[WrittenKeys] = []
        #: The new id of each row that the running statement has deleted and inserted again, by table and old id.
        self.moves: dict[str, dict[str, str]] = {}
        self.modes: list[_Mode] = []
        #: True while several jobs form one statement, as the batches of COPY FROM STDIN do.
        self.is_postponed = False
        #: True if the transaction only serves one statement of a session that has none. Nothing can be deferred then.
        self.ends_with_statement = False

    @property
    def is_checked(self) -> bool:
        """True if nothing is left that a commit would have to check."""
        return not self.written and not self.deferred

    def note_moves(self, table_uuid: str, old_ids: Sequence[str], new_ids: Sequence[str]) -> None:
        """Record that the deletes of some rows and the inserts of others, which both have happened, are updates."""
        # Without written keys there is nothing to check, so nobody will ask for the moves.
        if self.written:
            self.moves.setdefault(table_uuid, {}).update(zip(old_ids, new_ids, strict=True))

    def set_mode(self, step: int, names: Collection[KeyName] | None, *, is_deferred: bool) -> None:
        """Do what SET CONSTRAINTS does for later checks."""
        # The modes of earlier steps stay for a ROLLBACK TO. Those of this step go if the new one overrides them.
        kept = (mode for mode in self.modes if mode.step < step or (names is not None and mode.names != names))
        self.modes = [*kept, _Mode(step, names, is_deferred)]

    def is_deferred(self, reference: Reference) -> bool:
        """Return True if the checks of a key wait for the commit."""
        if not reference.key.deferral.startswith("DEFERRABLE"):
            return False
        for mode in reversed(self.modes):
            if mode.names is None or (reference.child.oid, reference.key.name) in mode.names:
                return mode.is_deferred
        return reference.key.is_deferred

    def take_tables(self, table_uuids: Collection[str]) -> PendingKeys:
        """Remove the unchecked writes to some tables and partitions, and return them with the same modes."""
        taken = PendingKeys()
        taken.modes = list(self.modes)
        taken.written = [written for written in self.written if written.shard[0] in table_uuids]
        self.written = [written for written in self.written if written.shard[0] not in table_uuids]
        taken.deferred = [written for written in self.deferred if written.shard[0] in table_uuids]
        self.deferred = [written for written in self.deferred if written.shard[0] not in table_uuids]
        return taken

    def undo(self, first_step: int) -> None:
        """Forget the writes and modes from a step on. Later checks have lost their locks, and are due again.

        A check locks the parent rows that it has found. ROLLBACK TO releases those locks, so the check no longer holds.
        """
        self.written = [written for written in self.written if written.step < first_step]
        self.deferred = [written for written in self.deferred if written.step < first_step]
        self.modes = [mode for mode in self.modes if mode.step < first_step]
        self.moves.clear()
        for written in self.deferred:
            written.checked = {key: step for key, step in written.checked.items() if step < first_step}
