"""Defines the one interface through which the files of segments are read, wherever they are.

It has the shape of tantivy's ``Directory``: a source opens a file, and a file returns ranges of its bytes. Every byte
that a method returns has passed its checksum. The errors depend on the implementation:

  mapped_segments   files on the node's disk   SegmentDamaged and OSError, which fail the shard copy
  cold_segments     files in a repository      ColdUnavailable, which fails only the read
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple, Protocol

import pyarrow as pa

from cratepy.storage.chunks.encoding import ColumnChunk
from cratepy.storage.manifest import FileEntry, SegmentEntry

#: Tells from the first bytes of a file how long its head is, and whether they are exactly that head and intact.
MeasureHead = Callable[[pa.Buffer], tuple[int, bool]]
#: Lists the chunks that a scan will need next, given the file and the offset of the chunk that it has to wait for.
ListAhead = Callable[["SegmentFile", int], Iterable[tuple["SegmentFile", ColumnChunk]]]


class SegmentFile(Protocol):
    """An open file of a segment. Immutable and thread-safe."""

    #: Names the file in errors and in the keys of caches.
    path: str
    #: All bytes, unverified, if they can be read in place. Otherwise a read may wait, and its result is worth caching.
    mapped: pa.Buffer | None
    #: True if reading the whole file once is cheaper than reading a few ranges of it.
    is_best_read_whole: bool

    def read(self) -> pa.Buffer:
        """Return all bytes of a small file."""

    def read_range(self, offset: int, size: int, checksum: int) -> pa.Buffer:
        """Return a range that has a checksum of its own."""

    def read_head(self, measure: MeasureHead) -> pa.Buffer:
        """Return the start of a file that itself says how long that is."""

    def load[T](self, make: Callable[[pa.Buffer], T]) -> T:
        """Return the index that ``make`` builds on a map of the whole file. Keep it only for one search.

        The file keeps the index for as long as it can, so every call must pass the same kind of ``make``.
        """

    def check_size(self) -> None:
        """Raise if the file was truncated, in which case reading ``mapped`` would kill the process."""

    def expect(self, list_ahead: ListAhead) -> None:
        """Say what the latest scan is going to read. This method of the scan is referred to weakly."""

    def prefetch(self, chunk: ColumnChunk) -> None:
        """Wait until a chunk is on this node."""


class Link(NamedTuple):
    """Keeps a path that :meth:`SegmentSource.link` has made valid, and counts its file as in use, while it lives."""

    target: object
    #: Delays the eviction of the file. None if it is never evicted.
    touch: Callable[[], None] | None = None


class SegmentSource(Protocol):
    """The place where a shard copy has the files of its segments. Thread-safe."""

    def locate(self, number: int) -> str:
        """Return where the files of a segment are, for messages."""

    def open(self, number: int, file: FileEntry) -> SegmentFile:
        """Open a file of the segment with this number, without reading it."""

    def check_presence(self, segment: SegmentEntry) -> None:
        """Raise ShardFailed if a file is missing or has the wrong size, as far as that shows without a request."""

    def verify(self, number: int, file: FileEntry) -> None:
        """Verify the checksum of a whole file, unless that is done whenever the file is fetched."""

    def link(self, number: int, file: FileEntry, target: Path, on_evicted: Callable[[], None]) -> Link:
        """Make a file available at a path of the operating system, for a library that opens files itself.

        ``on_evicted`` is a method, referred to weakly, that is called when the caller should remove the path.
        """
