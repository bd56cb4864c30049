"""Defines the cluster state of mirrors: tables whose shards copy the rows of another table and then follow its changes.

A resize builds a mirror with the new number of shards, which then replaces the table. A subscribed table is a mirror of
a table in another cluster. :mod:`cratepy.shards.mirroring` does the copying.
"""

from __future__ import annotations

import msgspec


class MirrorSource(msgspec.Struct, frozen=True, gc=False):
    """The table or partition that a mirror copies, and how its rows are spread over its shards."""

    uuid: str
    shards: int
    routing_shards: int
    #: The subscription that the source belongs to. Empty if the source is in this cluster and is being resized.
    subscription: str = ""
    #: True if a subscribed table or partition has stopped copying, and keeps its rows until a staging table has the new
    #: ones (:mod:`cratepy.cluster.metadata.replacements`).
    is_outdated: bool = False


class HashRange(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The rows of one shard: those whose routing hash, modulo ``modulus``, is at least ``first`` and below ``end``."""

    modulus: int
    first: int
    end: int

    @staticmethod
    def of_shard(shard: int, *, shards: int, routing_shards: int) -> HashRange:
        """Return the range of routing hash values that belongs to one of ``shards`` shards."""
        width = routing_shards // shards
        return HashRange(routing_shards, shard * width, (shard + 1) * width)

    def may_overlap(self, other: HashRange) -> bool:
        """Return True if a row can be in both ranges. Ranges with different moduli are assumed to overlap."""
        return self.modulus != other.modulus or (self.first < other.end and other.first < self.end)

    def covers(self, other: HashRange) -> bool:
        """Return True if every row of ``other`` is known to be in this range."""
        is_whole = self.end - self.first == self.modulus
        return is_whole or (self.modulus == other.modulus and self.first <= other.first and other.end <= self.end)


class LogPoint(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A position in a shard's history. A shard copy that has this operation also has all earlier ones."""

    seq_no: int
    primary_term: int | None


class ChangeCursor(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The seq_nos up to which the rows and the deletes of a shard have been read.

    The cursor is valid on every shard copy that has the operation ``seen``.
    """

    rows: int
    deletes: int
    seen: LogPoint


class MirrorCheckpoint(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """The progress of one shard of a mirror. A new primary of that shard resumes from here."""

    source_uuid: str
    #: The last operation of the mirror's own shard when the checkpoint was taken.
    written: LogPoint
    #: The cursor for each source shard. A shard without one is read from the beginning.
    cursors: dict[int, ChangeCursor] = {}
    #: Local rows up to this seq_no predate a restart of the copying. Those that remain when it completes are deleted.
    stale_until: int = -1
    #: The :attr:`Resize.step` (0 for a subscription) in which the shard last had all rows of the source, or -1.
    caught_up: int = -1
    percent: float = 0.0
    #: While a subscribed shard lags, the time at which it last had all rows of the source.
    behind_since_ms: int | None = None
    #: The reason why copying makes no progress. ``lacks_space`` is set if it is a full disk.
    problem: str = ""
    lacks_space: bool = False
    #: The class name and message of the error that ends a rewrite, such as a row that cannot be converted.
    error: tuple[str, str] | None = None
    #: True if a shard of a subscribed table has missed changes and has stopped, so that the master must replace it.
    needs_replacement: bool = False


class Resize(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A running or failed replacement of a table's shards, for another number of them or for a rewrite of its rows.

    In even steps the mirror copies rows while the table is in use. In odd steps the table is sealed: writes and reads
    by key wait, so that the mirror can apply the last changes and replace the table.
    """

    mirror_uuid: str
    shards: int
    started_ms: int
    step: int = 0
    failure: str = ""
    #: The class name and message of the error for the statement, if a row ended a rewrite. It may quote values.
    error: tuple[str, str] | None = None
    #: True from shortly before a rewritten table is sealed. New statements that write to it wait, and running ones end.
    holds_writes: bool = False
    #: True if what has failed was a rewrite. The table forgets the rewrite itself then.
    was_rewrite: bool = False

    @property
    def is_sealed(self) -> bool:
        """Return True if writes and reads by key must wait so that the resize target can apply the last changes.

        That is so in the odd steps of a resize that has not failed.
        """
        return self.step % 2 == 1 and not self.failure


class FormerIdentity(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The uuid and oid of a table or partition before a resize. Statements that started earlier still use them."""

    uuid: str
    oid: int
