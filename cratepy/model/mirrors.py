"""Mirrors: tables whose shards copy the rows of another table, and go on copying its changes.

A table gets another number of shards through a mirror that takes its place, and a subscribed table is a mirror of a table in another
cluster. Here is what the cluster state knows of both; :mod:`cratepy.execution.mirroring` does the work.
"""

from __future__ import annotations

import msgspec


class MirrorSource(msgspec.Struct, frozen=True, gc=False):
    """The table or partition that a mirror copies, and how its rows are spread over its shards."""

    uuid: str
    shards: int
    routing_shards: int
    #: Empty: it is in this cluster, and is being resized.
    subscription: str = ""


class HashRange(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The rows of one shard: those whose routing hash, modulo ``modulus``, is at least ``first`` and below ``end``."""

    modulus: int
    first: int
    end: int

    @staticmethod
    def of_shard(shard: int, *, shards: int, routing_shards: int) -> HashRange:
        width = routing_shards // shards
        return HashRange(routing_shards, shard * width, (shard + 1) * width)

    def may_overlap(self, other: HashRange) -> bool:
        return self.modulus != other.modulus or (self.first < other.end and other.first < self.end)

    def covers(self, other: HashRange) -> bool:
        return self.modulus == other.modulus and self.first <= other.first and other.end <= self.end


class LogPoint(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """An operation of a shard. A copy that has it has all those before it, too."""

    seq_no: int
    primary_term: int | None


class ChangeCursor(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """Up to which sequence numbers the rows and the deletes of a shard were read. It is good on every copy that has ``seen``."""

    rows: int
    deletes: int
    seen: LogPoint


class MirrorCheckpoint(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """How far a shard of a mirror has come: its next primary goes on from here."""

    source_uuid: str
    #: The last operation of the mirror's own shard at that moment.
    written: LogPoint
    #: By shard of the source; one that is missing is read from its beginning.
    cursors: dict[int, ChangeCursor] = {}
    #: Own rows up to this sequence number are from before the copy began anew; those left when it is complete are deleted.
    stale_until: int = -1
    #: The :attr:`Resize.step` (0 for a subscription) in which it last had all rows of the source; -1: not yet.
    caught_up: int = -1
    percent: float = 0.0
    #: Why it does not get on; ``lacks_space`` if that is a full disk.
    problem: str = ""
    lacks_space: bool = False


class Resize(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A change of the number of shards that runs, or has failed.

    In even steps the mirror copies while the table is in use. In odd steps the table is sealed: writes and reads by key wait, so that
    the mirror can get the last changes and take its place.
    """

    mirror_uuid: str
    shards: int
    started_ms: int
    step: int = 0
    failure: str = ""

    @property
    def is_sealed(self) -> bool:
        return self.step % 2 == 1 and not self.failure


class FormerIdentity(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """What a table or partition was known by before it was resized: statements that began then still name it so."""

    uuid: str
    oid: int
