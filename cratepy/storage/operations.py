"""Defines the data types of the storage interface: write batches and results, search requests, and shard statistics.

The execution layer uses them without knowing how a shard works. Versions and sequence numbers follow CrateDB and
Elasticsearch 7 ("optimistic concurrency control"). A new row starts at version 1, even after a delete.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Literal, NamedTuple

import msgspec
import pyarrow as pa

from cratepy.model.catalog.full_text import TextQuery
from cratepy.model.plan.plans import PRIMARY_KEY
from cratepy.model.plan.transactions import TransactionStamp
from cratepy.model.series_rows import SeriesRows
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.support.records import dataclass

#: The reason why a row was not written. "duplicate": an ``insert`` of an existing id. "conflict": the row does not have
#: the ``expected`` (seq_no, primary_term). "missing": a ``delete`` or an ``expected`` version for a row that does not
#: exist. In a table with unique indexes, "conflict" also marks any row that the sender may offer again.
Refusal = Literal["duplicate", "conflict", "missing"]
#: The ``expected`` version of a row that may replace only what an earlier row of its batch has written. No stored row
#: has this primary term.
EARLIER_IN_BATCH: Final = (0, -1)
#: The position of a write to a draft that has read only durable rows, and so has nothing to wait for.
NO_POSITION: Final = -1
#: The rows of a write that stay unwritten if one violates a key: only that, also those after it, or all of them.
FailureScope = Literal["row", "rest", "all"]


class KeyRefusal(msgspec.Struct, frozen=True, array_like=True):
    """The reason why a unique index, which has this number and name, has refused a row."""

    number: int
    name: str
    #: The id of the row that has the key.
    owner: str = ""
    #: The key as an error shows it. It is empty if the index is an arbiter.
    key: str = ""
    #: The class and the message of the error, if the key could not be computed.
    error: tuple[str, str] | None = None


def has_key_refusal(failures: Sequence[tuple[int, str | KeyRefusal]]) -> bool:
    """Return True if a unique index has refused the only row of a write, which the general path has to handle."""
    return bool(failures) and isinstance(failures[0][1], KeyRefusal)


class ConflictRule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """How a write to a table with unique indexes treats keys that exist."""

    #: As in ``ConflictAction``. A conflict in any other key is a violation.
    arbiters: tuple[int, ...] | None = ()
    scope: FailureScope = "row"
    #: The signatures of the keys that each row has in common with the ``expected`` version, and that need no check.
    unchanged: tuple[str, ...] = ()
    #: The numbers of the indexes in which DO UPDATE may free a key for a later row of the statement.
    updated: tuple[int, ...] = ()
    #: If True, the rows are only checked, and none is written.
    is_trial: bool = False

    def handles(self, number: int) -> bool:
        return self.arbiters is None or number in self.arbiters

    def is_violation(self, refusal: str | KeyRefusal) -> bool:
        """Return True if a refused row makes its statement fail."""
        if isinstance(refusal, KeyRefusal):
            return refusal.error is not None or not self.handles(refusal.number)
        return refusal == "duplicate" and not self.handles(PRIMARY_KEY)


DEFAULT_RULE: Final = ConflictRule()


class KeyColumns(NamedTuple):
    """The stored names of the columns that matter to a table's foreign keys, in one version of the cluster state."""

    sources: tuple[str, ...]
    state_version: int


class KeyChanges(msgspec.Struct, frozen=True, array_like=True):
    """The SQL values of written rows in their `KeyColumns`. Inserts lack ``old``, and deletes ``new``."""

    ids: list[str]
    old: dict[str, list[Any]]
    new: dict[str, list[Any]]
    state_version: int


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteBatch:
    """Rows to write to, or delete from, one shard. Each row is accepted or refused individually, in order."""

    #: ``insert`` refuses a row whose id exists. ``index`` replaces the existing row entirely.
    kind: Literal["insert", "index", "delete"]
    ids: Sequence[str]
    #: One row per id, in storage representation (columns ``c<oid>``, text as utf8), or None for a delete. A column
    #: that is left out has its missing value. ``SeriesRows`` can only be inserted, and their ids are ``SeriesIds``.
    rows: pa.RecordBatch | TupleRow | SeriesRows | None
    primary_term: int
    #: The (seq_no, primary_term) that each row must currently have, or None for a row without a condition.
    expected: Sequence[tuple[int, int] | None] | None = None
    #: The request id, by which any copy can recognize a retry, even after a failover. Empty if the write is never
    #: retried.
    operation: str = ""
    #: True if the rows are copied into a mirror (the target table of a resize or subscription). Refused once the table
    #: is not a mirror.
    is_mirrored: bool = False
    #: For mirrored rows, the ``_version`` of each in the source table.
    versions: Sequence[int] | None = None
    #: True if the ids were generated for this first attempt to insert the rows, so that they need no lookup.
    has_new_ids: bool = False
    #: The copy's last seq_no before its ids were found to be new. They need no second lookup while it is the same.
    checked_at: int | None = None
    #: The id under which the writer has reserved rows, if any. Storage does not look at it.
    holder: str = ""
    #: None unless the writer knows of a unique index. The shard checks those that it has in either case.
    rule: ConflictRule | None = None
    #: If this is set, the rows go into the draft of that transaction, which the caller has created.
    transaction: TransactionStamp | None = None
    #: The columns whose changes the result has to report, in a transaction.
    key_columns: KeyColumns | None = None

    def __post_init__(self) -> None:
        assert len(self.ids) > 0, "an empty batch is the caller's to skip"
        assert (self.rows is None) == (self.kind == "delete")
        assert self.rows is None or self.rows.num_rows == len(self.ids)
        assert type(self.rows) is not SeriesRows or (self.kind, self.expected, self.versions) == ("insert", None, None)
        assert self.expected is None or len(self.expected) == len(self.ids)


@dataclass(frozen=True, slots=True)
class WriteResult:
    """The outcome of a write batch. It is not durable until the translog is synced up to ``position``."""

    position: int
    #: The (row index, reason) of each refused row, ascending. All other rows were written.
    failures: Sequence[tuple[int, Refusal | KeyRefusal]]
    #: The seq_no of the first written row. The others follow consecutively, in batch order.
    first_seq_no: int
    #: The new version of each row of the batch, or 0 if the row was refused.
    versions: Sequence[int]
    #: The primary term in which the rows were written. For a retry, this can be an earlier term.
    primary_term: int
    key_changes: KeyChanges | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentStats:
    """The statistics of one segment, for ``sys.segments``."""

    name: str
    rows: int
    deleted: int
    size_bytes: int
    is_committed: bool
    generation: int = 0
    #: The segment's file format version.
    format: int = 0
    files: int = 0
    #: True while a merge is rewriting it.
    is_merging: bool = False
    #: True if columns are compressed, because it was written with the ``best_compression`` codec.
    is_compressed: bool = False
    #: The memory of the write buffer if this describes its refreshed rows. A stored segment is mapped, and has -1.
    memory_bytes: int = -1


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardStats:
    """A snapshot of a shard copy's statistics."""

    #: The live and the deleted rows of the segments, as of the last refresh.
    docs: int
    deleted: int
    #: The size of the segments and the translog on disk.
    size_bytes: int
    buffered_rows: int
    buffered_bytes: int
    max_seq_no: int
    local_checkpoint: int
    translog_bytes: int
    translog_operations: int
    translog_generation: int
    uncommitted_bytes: int
    refresh_count: int
    flush_count: int
    merge_count: int
    segments: tuple[SegmentStats, ...]
    path: str = ""
    primary_term: int = 0
    refresh_s: float = 0.0
    flush_s: float = 0.0
    merge_s: float = 0.0
    merged_bytes: int = 0
    #: The number of merges that are running.
    merges_running: int = 0
    #: How long opening took, including translog replay, and whether the copy was newly created.
    opening_s: float = 0.0
    was_created: bool = False
    #: The reason why the copy failed, and the last maintenance error.
    failure: str | None = None
    last_error: str | None = None


#: A scalar value in the form that min/max statistics use; see :mod:`cratepy.storage.chunks.statistics`.
Scalar = int | float | str | bool | None


@dataclass(frozen=True, slots=True)
class ColumnRange:
    """The condition that a filter puts on one column.

    A scan uses it only to skip blocks, never to filter rows.
    """

    #: ``c<oid>``, a system column, or a sub-column of an object.
    source: str
    #: The inclusive limits as SQL values, or None if unbounded.
    minimum: Scalar = None
    maximum: Scalar = None
    #: True if only NULL can match, False if NULL cannot. Any limit already implies False.
    is_null: bool | None = None
    #: The only values within the limits that can match. If empty, any can.
    values: frozenset[Scalar] = frozenset()
    #: If there are any, a matching value is also in one of these ranges.
    alternatives: tuple[ColumnRange, ...] = ()
    #: For an object column: pairs of a key, named like a sub-column, and a string. If there are any, a matching object
    #: has one of these strings under its key.
    members: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchRequest:
    """A full-text search on one shard: the queries, and the columns to return for matching rows.

    The result is like a scan's: live rows as of the last refresh, with columns named by source and in execution
    representation. There are two extra virtual sources. ``_match_<n>`` (boolean, never NULL) says whether the row
    matches ``queries[n]``. ``_score`` (real, never NaN) is the sum of the scores of the ``scored`` queries that the row
    matches, or 1.0 if none is scored. Scores are comparable within a shard.
    """

    queries: tuple[TextQuery, ...]
    #: The number of leading queries that every result row must match. The others only feed ``_match_<n>`` and
    #: ``_score``. With 0, all rows are returned.
    required: int
    sources: tuple[str, ...]
    #: If None, return all rows in scan order. Otherwise return the top rows by (_score descending, scan order) in one
    #: batch, or no batch if nothing matches. The columns of other rows are not read.
    limit: int | None = None
    #: Used to skip blocks, as in a scan. Not allowed with ``limit``, which would count rows that the filter drops
    #: later.
    ranges: tuple[ColumnRange, ...] = ()
    #: The indexes of the queries that contribute to the score. None means every MATCH; filters that merely use the
    #: index do not score.
    scored: tuple[int, ...] | None = None

    def __post_init__(self) -> None:
        assert 0 <= self.required <= len(self.queries)
        assert self.limit is None or (self.limit > 0 and not self.ranges)
        assert all(0 <= ordinal < len(self.queries) for ordinal in self.scored or ())


@dataclass(frozen=True, slots=True)
class Bounds:
    """The minimum and maximum SQL value of a column over a shard's segments, including deleted rows.

    They are None if they are unknown or all values are NULL.
    """

    minimum: int | float | str | bool | None
    maximum: int | float | str | bool | None
    null_count: int
    rows: int
