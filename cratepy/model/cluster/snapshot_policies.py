"""Defines snapshot policies and the outcomes of backups, and decides when a policy runs and what it may drop.

The id of a policy's snapshot is a hash of the policy's random id, the cluster's uuid and the snapshot's name. Every
other snapshot has a random id, so the name and id alone prove whether a snapshot belongs to a policy.
"""

from __future__ import annotations

import hashlib
import uuid
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from typing import Final

import msgspec

from cratepy import limits
from cratepy.errors import SQLParseError
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.retention import parse_age_ms
from cratepy.model.cluster.schedules import find_next_slot
from cratepy.support.stored_times import is_in_future

#: The delay before a policy repeats failed work. It doubles with every further failure, up to the maximum.
SNAPSHOT_POLICY_RETRY_FIRST_MS: Final = 10_000
SNAPSHOT_POLICY_RETRY_MAX_MS: Final = 15 * 60_000
#: How long after two missed runs a policy is reported as overdue.
SNAPSHOT_POLICY_GRACE_MS: Final = 10_000
#: The number of a policy's newest good snapshots that never expire together.
LAST_SNAPSHOTS_GUARDED: Final = 3
#: The number of digits of a policy's id in the names of its snapshots. The number of the execution follows them.
_ID_DIGITS: Final = 6


class PolicyOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The options of a policy, with the names and values that they have in SQL."""

    schedule: str = ""
    time_zone: str | None = None
    keep_count: int | None = None
    keep_for: str | None = None
    verify_interval: str | None = None
    enabled: bool = True
    ignore_unavailable: bool = False

    @property
    def keep_for_ms(self) -> int | None:
        return parse_age_ms("keep_for", self.keep_for)

    @property
    def verify_interval_ms(self) -> int | None:
        return parse_age_ms("verify_interval", self.verify_interval)

    def validate(self) -> None:
        """Raise SQLParseError if an option cannot be used, such as a time zone that this machine does not know."""
        self.find_next_slot(0)
        parse_age_ms("keep_for", self.keep_for)
        parse_age_ms("verify_interval", self.verify_interval)

    def find_next_slot(self, after_ms: int) -> int:
        """Return the first time of the schedule after the given one. Raises SQLParseError if it is invalid."""
        if not self.schedule:
            raise SQLParseError("A snapshot policy needs the setting 'schedule', such as '1 hour' or '30 2 * * *'")
        return find_next_slot(self.schedule, self.time_zone, after_ms=after_ms)


class PolicyTable(msgspec.Struct, frozen=True):
    """A table that a policy saves, with the values of one partition if it saves only that."""

    name: RelationName
    partition: tuple[str | None, ...] | None = None


class GoodSnapshot(msgspec.Struct, frozen=True):
    """A complete snapshot that is not known to be damaged. It has every row that was written before it started."""

    name: str
    started_ms: int


class BackupOutcomes(msgspec.Struct, frozen=True, kw_only=True):
    """The last good and the last failed snapshot of a policy, or of this cluster in a repository."""

    last_good: GoodSnapshot | None = None
    failed_ms: int | None = None
    error: str = ""
    #: The failures since the last success.
    failures: int = 0

    def with_success(self, snapshot: GoodSnapshot) -> BackupOutcomes:
        return msgspec.structs.replace(self, last_good=snapshot, failures=0)

    def with_failure(self, error: str, now_ms: int) -> BackupOutcomes:
        error = error[: limits.RECORDED_ERROR_CHARS_MAX]
        return msgspec.structs.replace(self, failed_ms=now_ms, error=error, failures=self.failures + 1)


class Upkeep(msgspec.Struct, frozen=True, kw_only=True):
    """The outcomes of verifying a policy's snapshots and of dropping old ones."""

    #: The last verification that came to a verdict. The error is also set if a later one could not be completed.
    verified_ms: int | None = None
    verified_name: str | None = None
    verification_error: str = ""
    cleanup_error: str = ""


class SnapshotPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot policy with its progress. ``tables`` is None for ALL."""

    id: str
    name: str
    owner: str
    repository: str
    tables: tuple[PolicyTable, ...] | None
    options: PolicyOptions
    #: When the first and the latest execution began, and the scheduled time of the next. The first is due at once.
    first_run_ms: int | None = None
    last_run_ms: int | None = None
    next_slot_ms: int = 0
    #: The number of executions that have begun. A master may begin one only if it knows this number.
    runs: int = 0
    is_run_requested: bool = False
    #: The id of the snapshot that is being taken.
    running_id: str | None = None
    outcomes: BackupOutcomes = BackupOutcomes()
    upkeep: Upkeep = Upkeep()

    @property
    def ended_executions(self) -> int:
        return self.runs - (self.running_id is not None)

    def find_next_execution(self, now_ms: int) -> int | None:
        """Return when the next execution is due, which may be in the past, or None if the policy is disabled."""
        if self.is_run_requested:
            return now_ms
        if not self.options.enabled:
            return None
        if is_in_future(self.last_run_ms, now_ms):
            return now_ms
        if self.outcomes.failures and self.outcomes.failed_ms is not None:
            return min(self.next_slot_ms, self.outcomes.failed_ms + compute_retry_delay_ms(self.outcomes.failures))
        return self.next_slot_ms

    def is_overdue(self, now_ms: int) -> bool:
        """Return True if two times of the schedule have passed without a good snapshot."""
        last_good = self.outcomes.last_good
        since_ms = self.first_run_ms if last_good is None else last_good.started_ms
        if since_ms is None or not self.options.enabled:
            return False
        if is_in_future(since_ms, now_ms):
            return self.outcomes.failures > 0
        try:
            missed_ms = self.options.find_next_slot(since_ms)
            return now_ms > self.options.find_next_slot(missed_ms) + SNAPSHOT_POLICY_GRACE_MS
        except SQLParseError:  # A policy whose schedule cannot be read takes no snapshots.
            return True

    def name_next_snapshot(self, now_ms: int) -> str:
        """Return the name for the snapshot of the next execution."""
        started = datetime.fromtimestamp(now_ms // 1000, UTC)
        return f"{self.name}-{started:%Y%m%d-%H%M%S}-{self.id[:_ID_DIGITS]}{self.runs + 1:06x}"

    def derive_snapshot_id(self, name: str, *, cluster_uuid: str) -> str:
        """Return the id that a snapshot of this name has if this policy took it in this cluster."""
        digest = hashlib.sha256(f"{self.id}/{cluster_uuid}/{name}".encode()).digest()
        return str(uuid.UUID(bytes=digest[:16], version=4))


class OwnSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of a policy, as found in the repository. A good one is complete and not known to be damaged."""

    name: str
    started_ms: int
    is_good: bool

    @property
    def number(self) -> int:
        """The number of the execution, which orders the snapshots even if the clocks of two masters disagree."""
        return int(self.name.rpartition("-")[2][_ID_DIGITS:], 16)


def compute_retry_delay_ms(failures: int) -> int:
    """Return how long to wait after this many consecutive failures."""
    return min(SNAPSHOT_POLICY_RETRY_FIRST_MS << min(failures - 1, 32), SNAPSHOT_POLICY_RETRY_MAX_MS)


def find_last_good(snapshots: Iterable[OwnSnapshot]) -> OwnSnapshot | None:
    """Return the newest good snapshot, or None."""
    return max(
        (snapshot for snapshot in snapshots if snapshot.is_good), key=lambda candidate: candidate.number, default=None
    )


def correct_starts(snapshots: Iterable[OwnSnapshot], noticed_ms: Mapping[str, int]) -> list[OwnSnapshot]:
    """Return the snapshots with the times from which their ages count.

    One that a clock has dated last year is no older than the one before it. One that is dated in the future ages from
    when that was noticed, which ``noticed_ms`` gives by its name.
    """
    corrected, latest_ms = [], 0
    for snapshot in sorted(snapshots, key=lambda snapshot: snapshot.number):
        if snapshot.name not in noticed_ms:
            latest_ms = max(latest_ms, snapshot.started_ms)
        corrected.append(msgspec.structs.replace(snapshot, started_ms=noticed_ms.get(snapshot.name, latest_ms)))
    return corrected


def list_last_few(snapshots: Iterable[OwnSnapshot], options: PolicyOptions) -> list[OwnSnapshot]:
    """Return the newest good snapshots, which age may take only one at a time. ``keep_count`` is not held up."""
    good = sorted((snapshot for snapshot in snapshots if snapshot.is_good), key=lambda snapshot: -snapshot.number)
    return good[:LAST_SNAPSHOTS_GUARDED][: options.keep_count]


def select_expired(snapshots: Iterable[OwnSnapshot], options: PolicyOptions, now_ms: int) -> list[OwnSnapshot]:
    """Return the snapshots that are beyond ``keep_count`` or ``keep_for``, oldest first.

    The newest snapshot and the newest good one always stay, and everything stays if none is good. Only good snapshots
    count against a good one, so a series of partial snapshots displaces none.
    """
    keep_for_ms = options.keep_for_ms
    expired = []
    newer_good = 0
    for newer, snapshot in enumerate(sorted(snapshots, key=lambda candidate: candidate.number, reverse=True)):
        rank = newer_good if snapshot.is_good else newer
        is_surplus = options.keep_count is not None and rank >= options.keep_count
        is_old = keep_for_ms is not None and now_ms - snapshot.started_ms > keep_for_ms
        if rank > 0 and (is_surplus or is_old):
            expired.append(snapshot)
        newer_good += snapshot.is_good
    return expired[::-1] if newer_good else []
