"""Defines what the cluster state records about a rollup, which is an incrementally maintained materialized view.

A rollup's table has a row of partial aggregates for each group. Every refresh writes its rows under a new *generation*
and then publishes a new :class:`RollupProgress`, which says which rows count. No row is ever changed, and rows are
deleted only after they have stopped counting. ``docs/architecture/lifecycle.md`` explains why readers are always right.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from cratepy import limits
from cratepy.model.catalog.expiry import Boundary
from cratepy.support.stored_times import is_recent
from cratepy.types.time_spans import ALL_TIMES, EARLIEST, Spans, subtract

#: The rows that a refresh of a rollup has replaced stay this long for queries that are being planned, unless those of
#: this many refreshes are waiting.
ROLLUP_REPLACED_KEPT_MS: Final = 2_000
ROLLUP_REPLACED_GENERATIONS_MAX: Final = 8
#: The expired partitions that a rollup without a boundary remembers, so that their rows are not counted twice.
ROLLUP_EXPIRED_PARTITIONS_KEPT: Final = 4_096
#: The names of the columns of a rollup's table that statements do not see begin with this.
HIDDEN_PREFIX: Final = "_rollup_"
#: The start of the row's time bucket.
BUCKET_COLUMN: Final = f"{HIDDEN_PREFIX}bucket"
GENERATION_COLUMN: Final = f"{HIDDEN_PREFIX}generation"
#: Ends the name of a hidden column that holds objects or JSON values as their texts.
DOCUMENT_SUFFIX: Final = "_document"
#: True if the row aggregates rows that retention has removed. Such a row is added to its group and is never replaced.
EXPIRED_COLUMN: Final = f"{HIDDEN_PREFIX}expired"
#: The hidden columns that only expired rows fill. A rollup gets each of them when it first needs it.
HISTORY_PREFIX: Final = f"{HIDDEN_PREFIX}history_"
#: Set in a *whole row*, to the number of rows in its group. Such a row is no part of its group. It has only the
#: aggregates that cannot be merged, as they were before the group began to expire in parts.
WHOLE_COLUMN: Final = f"{HISTORY_PREFIX}whole"
#: True in a row that the view's owner has inserted.
IMPORTED_COLUMN: Final = f"{HISTORY_PREFIX}imported"
#: The columns with values that the owner has inserted.
GIVEN_PREFIX: Final = f"{HISTORY_PREFIX}given_"
#: More generations than a view can start while a snapshot of it is being taken.
_GENERATIONS_PER_SNAPSHOT_MAX: Final = 2**26


class ShardMark(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The contents of a shard at one point of its history. A mark is valid on every copy of the shard."""

    #: The last operation that was visible, and its primary term if that was known.
    seq_no: int
    primary_term: int | None
    rows: int
    #: Spans that contain the time of every row.
    extent: Spans

    def has_only_added(self, seq_no: int, rows: int) -> bool:
        """Return True if each operation from the mark up to ``seq_no`` added a row, so that none removed one."""
        return seq_no - self.seq_no == rows - self.rows


class ObsoleteRows(msgspec.Struct, frozen=True, gc=False):
    """Rows of a rollup's table that no longer count: those of some generations in some buckets."""

    first_generation: int
    last_generation: int
    buckets: Spans
    kind: Literal["live", "expired", "all"]


class RollupProgress(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """Which rows of a rollup's table count, and which rows of the base table they aggregate."""

    #: Identifies the analyzed query that the rows were computed with. If it differs, no stored bucket is current.
    fingerprint: str = ""
    #: The generation of the last refresh that was completed, and the last that a refresh may have used.
    generation: int = 0
    started: int = 0
    #: Rows that count in generations before this one may have been deleted.
    readable_from: int = 0
    #: The first and last generation of each range of refreshes that failed. Their rows never count.
    aborted: tuple[tuple[int, int], ...] = ()
    #: Generations with the buckets whose older rows they replace, until those rows have been deleted.
    replaced: tuple[tuple[int, Spans], ...] = ()
    #: When the last of those was written.
    replaced_ms: int = 0
    #: For each shard of the base table, by :func:`shard_key`, the contents that the stored buckets aggregate.
    marks: dict[str, ShardMark] = {}
    #: Times whose buckets may have changed although the shards of the base table do not show that.
    pending: Spans = ()
    #: The view's own retention has removed the buckets before this time. The rollups above it still read them.
    shown_from: int | None = None
    #: As ``shown_from``, set by earlier versions. The rollups above have all earlier rows as expired, and read none.
    kept_from: int = EARLIEST
    #: Generations with a time before which they remove the older expired rows, until those rows have been deleted.
    removed: tuple[tuple[int, int], ...] = ()
    has_expired_rows: bool = False
    #: Buckets that contain every group in which a value that cannot be merged may leave out some rows.
    incomplete: Spans = ()
    #: Rises before and after the owner changes expired rows, and is odd meanwhile. The rollups above depend on it.
    revision: int = 0
    #: All rows of the source that have expired into the view were before this boundary, and when the last ones did.
    expired: Boundary | None = None
    expired_ms: int = 0
    #: The table's rows before this boundary do not count, because the view has them as expired rows.
    skipped: Boundary | None = None
    #: The values of the last partitions that have expired into the view while the cluster could record no boundary.
    expired_partitions: tuple[tuple[str | None, ...], ...] = ()

    @property
    def start(self) -> int:
        """The start of the first bucket that the view shows."""
        return self.kept_from if self.shown_from is None else self.shown_from

    def without_generations(self) -> RollupProgress:
        """Return the progress without what every refresh changes, which a cached plan can take from a later state."""
        return replace(
            self, generation=0, started=0, readable_from=0, aborted=(), replaced=(), replaced_ms=0, marks={}, pending=()
        )

    def start_generation(self, now_ms: int, *, revises: bool = False) -> RollupProgress:
        """Return the progress with the generations of a new refresh, which may delete the rows that no longer count."""
        may_be_read = is_recent(self.replaced_ms, now_ms, within_ms=ROLLUP_REPLACED_KEPT_MS)
        keeps_rows = may_be_read and len(self.replaced) < ROLLUP_REPLACED_GENERATIONS_MAX
        return replace(
            self,
            started=self.started + limits.ROLLUP_WRITE_ATTEMPTS_MAX,
            readable_from=self.readable_from if keeps_rows else self.generation,
            revision=self.end_revision().revision + revises,
        )

    def end_revision(self) -> RollupProgress:
        """Return the progress after a refresh that may have changed expired rows, whether or not it has succeeded."""
        return replace(self, revision=self.revision + self.revision % 2)

    def for_attempt(self, attempt: int) -> RollupProgress:
        """Return the progress for the running refresh's attempt with this number, which is counted from 1."""
        return replace(self, started=self.started - limits.ROLLUP_WRITE_ATTEMPTS_MAX + attempt)

    @property
    def failed_generations(self) -> tuple[tuple[int, int], ...]:
        """The ranges of failed generations before the last one that was started, newest last."""
        is_new = self.started > self.generation + 1
        return (*self.aborted, (self.generation + 1, self.started - 1)) if is_new else self.aborted

    def with_replaced(self, buckets: Spans, now_ms: int) -> RollupProgress:
        """Return the progress in which the last generation replaces the older rows of these buckets."""
        return replace(self, replaced=(*self.replaced, (self.generation, buckets)), replaced_ms=now_ms)

    def without_buckets_before(self, start: int, now_ms: int) -> RollupProgress:
        """Return the progress in which only expired rows count before a time, also among the last generation's."""
        if start <= EARLIEST:
            return self
        return replace(self, replaced=(*self.replaced, (self.generation + 1, ((EARLIEST, start),))), replaced_ms=now_ms)

    def with_start(self, start: int) -> RollupProgress:
        """Return the progress of a view that shows the buckets from this time on."""
        if self.shown_from is None and self.kept_from > EARLIEST:
            # The rows that an earlier version has removed may not have been deleted yet.
            return replace(
                self,
                shown_from=start,
                replaced=(*self.replaced, (self.generation, ((EARLIEST, self.kept_from),))),
                removed=(*self.removed, (self.generation, self.kept_from)),
            )
        return replace(self, shown_from=start)

    def with_history_before(self, end_us: int) -> RollupProgress:
        """Return the progress of a view whose expired rows are all before a time, or that has none with EARLIEST."""
        pending = self.pending if self.skipped is None or self.skipped.before_us <= end_us else ALL_TIMES
        if end_us <= EARLIEST:
            return replace(self, expired=None, skipped=None, expired_partitions=(), pending=pending)

        def lower(boundary: Boundary | None) -> Boundary | None:
            return boundary and replace(boundary, before_us=min(boundary.before_us, end_us))

        return replace(self, expired=lower(self.expired), skipped=lower(self.skipped), pending=pending)

    def with_expired_partitions(self, values: Iterable[tuple[str | None, ...]]) -> RollupProgress:
        """Return the progress that also remembers the partitions with these values as expired."""
        known = tuple(dict.fromkeys((*self.expired_partitions, *values)))
        return replace(self, expired_partitions=known[-ROLLUP_EXPIRED_PARTITIONS_KEPT:])

    def list_obsolete_rows(self, failed: tuple[tuple[int, int], ...]) -> list[ObsoleteRows]:
        """Return the rows that were replaced, were removed by retention, or are of the ``failed`` generations."""
        obsolete = [ObsoleteRows(first, last, ALL_TIMES, "all") for first, last in failed]
        for later, (generation, buckets) in enumerate(self.replaced, 1):
            # Every reader tests each entry, so one that a later generation covers is left out.
            if all(subtract(buckets, others) for _, others in self.replaced[later:]):
                obsolete.append(ObsoleteRows(0, generation - 1, buckets, "live"))
        obsolete += (ObsoleteRows(0, later - 1, ((EARLIEST, end),), "expired") for later, end in self.removed)
        if self.shown_from is None and self.kept_from > EARLIEST:
            obsolete.append(ObsoleteRows(0, self.generation, ((EARLIEST, self.kept_from),), "all"))
        return obsolete

    def after_restore(self) -> RollupProgress:
        """Return the progress for a table that was restored from a snapshot.

        Its shards were copied at other moments than this record, so only its expired rows are trusted.
        """
        return replace(self, fingerprint="", started=self.started + _GENERATIONS_PER_SNAPSHOT_MAX)


def name_unknown_column(position: int) -> str:
    """Return the hidden column that is true in the rows which lack the partial results for a column of the view."""
    return f"{HISTORY_PREFIX}unknown_{position}"


def name_given_column(position: int, kind: str = "") -> str:
    """Return the hidden column with the values of this kind that the owner has inserted into a column of the view."""
    return f"{GIVEN_PREFIX}{position}_{kind}"


def shard_key(table_uuid: str, shard: int) -> str:
    """Return the name of a shard of a table or partition, as marks and snapshots are keyed."""
    return f"{table_uuid}/{shard}"


def table_of_shard(key: str) -> str:
    """Return the uuid of the table or partition in a :func:`shard_key`."""
    return key.rpartition("/")[0]
