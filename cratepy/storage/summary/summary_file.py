"""Writes and reads the ``summary`` file of a shard copy.

The file is derived from the segments, and no manifest lists it. It is never synced or sent to another node. One that is
missing, damaged or of other segments is ignored and made again. See docs/architecture/storage.md#idle-copies.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import xxhash

from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.manifest import Manifest
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.directory_pages import NumberList, Page, PageFile, PageWriter
from cratepy.storage.segment.mapped_segments import MappedFile
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.segment.segment_writing import write_file
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.storage.summary.series_digests import SeriesDigests, compute_series_digests
from cratepy.storage.summary.word_lists import WordList, write_word_list
from cratepy.support.decoders import make_msgpack_decoder

NAME: Final = "summary"
#: Increase this when digests or words are computed differently. Files with another number are made again.
_FORMAT: Final = 1
#: The memory of a cache entry, beyond its data.
_ENTRY_BYTES: Final = 512


class _Contents(msgspec.Struct, frozen=True, kw_only=True):
    #: The result of :func:`_identify` for the manifest whose rows are summarized.
    identity: bytes
    series: SeriesDigests | None
    words: WordList | None


_decode_contents: Final = make_msgpack_decoder(_Contents).decode


class _UnmappedPages:
    """The pages of a file that is mapped only while one of them is read, because an idle copy holds no file."""

    def __init__(self, files: FileSystem, path: Path, cache: ColumnCache) -> None:
        self._files = files
        self._path = path
        self._cache = cache
        self._key = object()

    def read_contents(self) -> memoryview:
        return self._open().read_contents()

    def read[T](self, page: Page, unpack: Callable[[memoryview], tuple[T, int]]) -> T:
        def read_page() -> tuple[T, int]:
            file = self._open()
            file.read_contents()
            value, size = unpack(file.read(page, lambda data: (data, len(data))))
            return value, size + _ENTRY_BYTES

        return self.cached(page.offset, read_page)

    def cached[T](self, name: Hashable, make: Callable[[], tuple[T, int]]) -> T:
        found: T = self._cache.get((self._key, name), make)
        return found

    def _open(self) -> PageFile:
        file = MappedFile(self._files.map(self._path), path=str(self._path), checksum=0)
        return PageFile(file, cache=ColumnCache(0), key=self._key)


class CopySummary:
    """What is known of a copy's rows for as long as it has no operation after ``max_seq_no``. Thread-safe."""

    def __init__(self, contents: _Contents, pages: _UnmappedPages, manifest: Manifest) -> None:
        self.max_seq_no = manifest.max_seq_no
        #: A merge leaves the summary true, but the next start would not recognize its file.
        self.segments = manifest.segments
        self.series = contents.series
        self._words = contents.words
        self._pages = pages
        #: True once a page could not be read.
        self.is_damaged = False

    def has_words_of(self, source: str) -> bool:
        """Return True if :meth:`may_have_word` knows the words of a column."""
        return self._words is not None and source in self._words.sources

    def may_have_word(self, word_hash: int) -> bool:
        """Return False if none of the known columns has the word with this hash."""
        assert self._words is not None
        fingerprints = NumberList(self._pages, self._words.fingerprints)
        try:
            _, is_listed = fingerprints.bisect(word_hash >> self._words.dropped_bits)
        except OSError, SegmentDamaged, IndexError, ValueError:  # Arrow raises the last two beyond the file's end.
            self.is_damaged = True
            return True
        return is_listed


def read_summary(files: FileSystem, directory: Path, manifest: Manifest, cache: ColumnCache) -> CopySummary | None:
    """Return the stored summary of the manifest's rows, or None if there is no intact one."""
    pages = _UnmappedPages(files, directory / NAME, cache.indexes)
    try:
        contents = _decode_contents(pages.read_contents())
    except OSError, SegmentDamaged, msgspec.MsgspecError:
        return None
    return CopySummary(contents, pages, manifest) if contents.identity == _identify(manifest) else None


def encode_summary(manifest: Manifest, segments: Sequence[LiveSegment], layout: Layout) -> list[bytes]:
    """Return the parts of the file for the manifest's open segments. Raises SegmentDamaged."""
    writer = PageWriter()
    series = compute_series_digests(segments, layout)
    words = write_word_list(writer, segments, layout)
    return writer.finish(_Contents(identity=_identify(manifest), series=series, words=words))


def write_summary(files: FileSystem, directory: Path, parts: Sequence[bytes]) -> None:
    """Replace the file. Raises OSError."""
    # Truncating the old file would kill the process if a search has it mapped.
    if files.exists(directory / NAME):
        files.unlink(directory / NAME)
    try:
        write_file(files, directory, NAME, parts)
    except OSError:
        with suppress(OSError):
            files.unlink(directory / NAME)
        raise


def _identify(manifest: Manifest) -> bytes:
    """Return a digest of the format and of the names, sizes and checksums of the files that hold the rows."""
    files = [(file.name, file.size, file.checksum) for segment in manifest.segments for file in segment.all_files]
    return xxhash.xxh3_128_digest(msgspec.msgpack.encode((_FORMAT, files)))
