"""Defines what a table records about the rows that retention moves from it into rollups.

A row is counted in one place at a time: as a row of the table, or in an expired row of a rollup. Where a table has rows
that a rollup has counted, the rollup *skips* the table's rows before a :class:`Boundary`, and a :class:`Seal` keeps
writes away from those times. ``docs/architecture/lifecycle.md`` has the whole protocol.
"""

from __future__ import annotations

import msgspec

from cratepy.model.catalog.names import RelationName
from cratepy.types.temporal import TimeUnit


class Boundary(msgspec.Struct, frozen=True, gc=False):
    """Selects the rows whose timestamp in ``column`` is before a time. A row with NULL is never before it."""

    column: str
    #: Microseconds since 1970, whatever the precision of the column is.
    before_us: int

    def to_ticks(self, unit: TimeUnit) -> int:
        """Return the first timestamp of this unit that is not before the boundary."""
        return -(-self.before_us // unit.micros)

    def unite(self, other: Boundary | None) -> Boundary:
        """Return the later of two boundaries of one column, or this one if the other has another column."""
        return other if other is not None and other.column == self.column and other.before_us > self.before_us else self


class Seal(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """Keeps the primaries from writing or replacing rows before a boundary. Such writes wait until the seal ends."""

    id: str
    boundary: Boundary
    #: The claim of a refresh that is counting the rows. Once that claim is gone, the master takes over.
    claim_id: str = ""
    #: True once the rows of the table's last removal are counted, and remain to be deleted.
    deletes: bool = False
    #: True if the counted rows are staying. Writes are then refused instead.
    is_lasting: bool = False
    #: True while a statement copies rows back from a restored table. Writes are then allowed.
    is_open: bool = False


class Removal(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """One round of retention, as subscribers repeat it: it has removed the partitions or the rows before a boundary."""

    boundary: Boundary
    #: Rises with every round, also if the clock of a new master is behind.
    at_ms: int
    by_partitions: bool


class TableExpiry(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """The record of a table whose rows have begun to expire into rollups or on subscribers, or of a restored copy."""

    seal: Seal | None = None
    last: Removal | None = None
    #: The table, or the rollup, has no row that a rollup above had counted as expired by this time.
    clean_ms: int = 0
    #: For a table that was restored under another name, the name that it had in the snapshot.
    copy_of: RelationName | None = None
    #: For a subscribed table, a removal of the publisher that is still to be repeated, and the partitions that it took.
    due: Removal | None = None
    due_partitions: tuple[str, ...] = ()

    def for_copy(self) -> TableExpiry:
        """Return the record of a copy of the table, on which no work is under way."""
        return TableExpiry(last=self.last, clean_ms=self.clean_ms, copy_of=self.copy_of)

    def is_behind(self, removal: Removal | None) -> bool:
        """Return True if a removal of the publisher is later than the last one that this table has repeated."""
        return removal is not None and (self.last is None or self.last.at_ms < removal.at_ms)
