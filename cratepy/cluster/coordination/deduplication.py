"""Applies each submitted change at most once, even if it is resubmitted, possibly to another master, after a lost
reply.

The ids of applied changes are published and committed together with the changes, so every later master knows them.

The oldest entry of ``ClusterState.done`` marks the version since which all changes are recorded. A state without
entries comes from a master of an earlier version that recorded none, so it is unknown whether it contains older
changes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from cratepy.cluster.coordination.messages import Change
from cratepy.errors import CrateError, PublicationTimeout
from cratepy.model.cluster.commands import Command
from cratepy.model.cluster.state import AppliedChange, ClusterState

#: Ids of recent changes in the cluster state, so that a change whose reply was lost can be retried safely.
DONE_CHANGES_MAX: Final = 1_000


class ChangeDeduplicator:
    """Deduplicates submitted changes by id, during one term as master."""

    def __init__(self) -> None:
        self._base = ClusterState()
        self._new: dict[str, None] = {}
        #: The outcomes of resubmitted changes that left no trace in the state. The original request may still arrive
        #: and must get the same outcome.
        self._outcomes: dict[str, CrateError | None] = {}

    def begin(self, base: ClusterState) -> None:
        """Start a new batch of changes on top of the state ``base``."""
        self._base, self._new = base, {}

    def apply_once(
        self, state: ClusterState, change: Change, apply: Callable[[ClusterState, Command], ClusterState]
    ) -> ClusterState:
        """Apply the change unless it was already applied, and return the resulting state.

        Raise the CrateError that the change is rejected with, or PublicationTimeout if it is too old to know whether it
        was applied.
        """
        if change.id in self._outcomes:
            if (refusal := self._outcomes[change.id]) is not None:
                raise refusal
            return state
        if self._is_applied(change):
            return state
        try:
            new = apply(state, change.command)
        except CrateError as refusal:
            self._remember_outcome(change, refusal)
            raise
        if new is state:
            self._remember_outcome(change, None)
        elif change.id:
            self._new[change.id] = None
        return new

    def _is_applied(self, change: Change) -> bool:
        """Return True if the change was already applied.

        Raise PublicationTimeout if it is a resubmission too old to know that.
        """
        if not change.id:
            return False
        if change.id in self._new:
            return True
        for done in reversed(self._base.done):
            if done.version <= change.since:
                return False
            if done.id == change.id:
                return True
        if change.is_repeated and change.since < self._base.version:
            raise PublicationTimeout(
                f"{type(change.command).__name__} may or may not have taken effect: its answer was lost, "
                "and the master does "
                "not remember changes of that time. See whether it did before you repeat it"
            )
        return False

    def _remember_outcome(self, change: Change, refusal: CrateError | None) -> None:
        """Remember the outcome of a resubmitted change that was rejected or changed nothing."""
        if change.is_repeated:
            self._outcomes[change.id] = refusal
            if len(self._outcomes) > DONE_CHANGES_MAX:
                del self._outcomes[next(iter(self._outcomes))]

    def record_applied(self, state: ClusterState) -> ClusterState:
        """Return the state with the ids of this batch's changes recorded in ``done``, under the next version.

        The state's own version does not change. Only the last ``DONE_CHANGES_MAX`` entries are kept.
        """
        done = self._base.done
        if done and not self._new:
            return state
        if not done:
            done = (AppliedChange("", self._base.version),)
        version = self._base.version + 1
        done = (*done, *(AppliedChange(change_id, version) for change_id in self._new))
        return msgspec.structs.replace(state, done=done[-DONE_CHANGES_MAX:])
