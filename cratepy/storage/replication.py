"""A shard copy among the other copies of its shard: follows one, takes over from it, and feeds those that follow.

A copy that follows another one is written to by :mod:`follower` alone, and not read.
"""

from __future__ import annotations

from collections.abc import Iterator

from cratepy.errors import StaleRouting
from cratepy.storage.confirmation import Confirmation
from cratepy.storage.core import ShardCore
from cratepy.storage.feed import LogFeed
from cratepy.storage.follower import Following, ShardFollower
from cratepy.storage.frames import Frame
from cratepy.storage.history import LogReader
from cratepy.storage.lineage import Lineage
from cratepy.storage.maintainer import ShardMaintainer
from cratepy.storage.manifest import Manifest


class ShardReplication:
    """See the module. Safe on all threads."""

    def __init__(self, core: ShardCore, maintainer: ShardMaintainer, follower: ShardFollower | None) -> None:
        self._core = core
        self._maintainer = maintainer
        self._follower = follower
        self._has_led = False

    @property
    def is_following(self) -> bool:
        """Whether it takes the operations of another copy."""
        return self._follower is not None and not self._has_led

    @property
    def certain_seq_no(self) -> int:
        """Of a copy that was opened to lead: the last operation that other complete copies surely have."""
        return self._core.opened_seq_nos[0]

    def lead(self, primary_term: int) -> int:
        """Of a copy that follows: be the primary from now on. Returns the last operation that is known to be confirmed.

        Raises StaleRouting, ShardFailed.
        """
        assert self._follower is not None
        confirmed = self._follower.lead(primary_term)
        self._has_led = True
        return confirmed

    def resign(self) -> None:
        """Another copy leads: no write or read finds anything here any more. It has to be closed, and opened to follow."""
        self._core.is_leading = False

    def hold_writes(self, seconds: float) -> None:
        """Another copy is about to lead: refuse writes with StaleRouting for a moment, so that none is in flight then."""
        core = self._core
        with core.write_lock:
            core.held_until = core.clock.monotonic() + seconds

    def confirm_with(self, confirmation: Confirmation | None) -> None:
        """Other copies count from now on, or none does any more."""
        core = self._core
        with core.write_lock:
            core.is_certain = False
            core.confirmation = confirmation
            core.log.feed = None if confirmation is None else core.log.feed or LogFeed(after=core.log.tail[1])

    def lead_alone(self) -> None:
        """No other copy is complete: there is nobody who could lack an operation."""
        self._core.is_certain = True

    def lineage(self) -> Lineage:
        """What a copy that follows this one is compared with."""
        core = self._core
        with core.write_lock:
            return Lineage(core.terms, core.max_seq_no)

    def log_reader(self, *, after: int) -> LogReader:
        """The operations behind this one, for a replica. Raises StaleRouting if no other copies count any more: another one leads."""
        core = self._core
        feed = core.log.feed
        if feed is None:
            raise StaleRouting(f"{core} feeds no replicas any more")
        return LogReader(core.files, core.directory, core.log, feed, after=after)

    def forget_history(self, seq_no: int) -> None:
        """All replicas that keep up have the operations up to this one."""
        if self._core.log.feed is not None:
            self._core.log.feed.forget(seq_no)

    def follow(self, following: Following, *, primary_term: int) -> int:
        """See :meth:`ShardFollower.follow`. For a worker thread."""
        assert self._follower is not None
        return self._follower.follow(following, primary_term=primary_term)

    def take(self, frame: Frame | None, *, primary_term: int, confirmed: int, shown: int = -1) -> int:
        """See :meth:`ShardFollower.take`."""
        assert self._follower is not None
        return self._follower.take(frame, primary_term=primary_term, confirmed=confirmed, shown=shown)

    @property
    def was_complete(self) -> bool:
        """Whether nothing was found when it was opened that other complete copies may lack."""
        certain, found = self._core.opened_seq_nos
        return certain == found

    @property
    def is_certain(self) -> bool:
        """Of a copy that follows: whether all that was done here is confirmed. Files may bring operations that are not yet."""
        return self._core.is_certain

    @property
    def logged_seq_no(self) -> int:
        """Of a copy that follows: the last operation that it has."""
        return self._core.max_seq_no if self._follower is None else self._follower.last_seq_no

    def hold(self) -> Manifest:
        """Keep the files of the last flush, and all operations since, until :meth:`release`. For a worker thread."""
        return self._maintainer.hold()

    def pieces(self, name: str, size: int) -> Iterator[bytes]:
        """A file of the manifest that :meth:`hold` gave, in pieces. For a worker thread."""
        core = self._core
        return core.files.chunks(core.directory / name, size)

    def release(self) -> None:
        """For a worker thread. Raises OSError."""
        self._maintainer.release()

    def may_have_forgotten(self, operation: str, *, since: float) -> bool:
        """Whether a named write that was sent first at this time may have been done without being known here any more."""
        return self._core.done.may_lack(operation, since=since)
