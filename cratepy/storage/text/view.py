"""Opens a shard's text indexes as one searcher (a *view*), so that scores use shard-wide statistics and deleted rows
are skipped.

A view is a directory of hard links to the segments' text files, plus a ``meta.json`` and ``.del`` files that we write,
which tantivy opens as an index. It is derived data: created at the first search, updated in place when segments or
deletes change, and removed when the shard is closed or opened. A running search keeps its searcher, an immutable
snapshot that outlives its files.

During a REINDEX, the segments have different versions of an analyzer. Each version then has a directory and a searcher
of its own, so that a query is always split into tokens as the rows were.

These formats are internal to tantivy, so there is a fallback with the same interface: one index per segment, with
deleted rows filtered afterwards and per-segment scores. It is used if the view cannot be opened, or if the segments
number their fields differently (which would be a bug).

tantivy verifies no checksums, so a segment's files are checked against its manifest entry before it first joins a view.
Each open index has a thread that polls ``meta.json``; normally a shard has one index.
"""

from __future__ import annotations

import copy
import dataclasses
import itertools
import os
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final
from weakref import WeakMethod

import tantivy

from cratepy.functions.analysis.index_analyzers import get_analyzer
from cratepy.resources.caches import Cache, CacheName
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.manifest import FileEntry
from cratepy.storage.segment.segment import LiveSegment, Segment
from cratepy.storage.segment.sources import Link
from cratepy.storage.segment.stored_blocks import SegmentDamaged
from cratepy.storage.text.failures import TextIndexFailed, translating_errors
from cratepy.storage.text.formats import (
    EXTENSIONS,
    META,
    PREFIX,
    TIE_FIELD,
    FieldMeta,
    TextMeta,
    ViewSegment,
    decode_meta,
    encode_deletes_file,
    encode_view_meta,
)
from cratepy.storage.text.postings import IndexFiles
from cratepy.storage.text.scratch import view_directory
from cratepy.support.records import dataclass

#: The searches whose number of hits is kept for each searcher of a shard. A long query counts as several.
TEXT_HIT_COUNTS_MAX: Final = 64

_META_JSON: Final = "meta.json"


@dataclass(frozen=True, slots=True)
class SearchableGroup:
    """A tantivy searcher and the segments that it covers, in its order."""

    searcher: Any
    schema: Any
    #: The files that the searcher has mapped, which count as in use for as long as it lives.
    links: tuple[Link, ...]
    #: The same files for each segment, for what the searcher cannot be asked.
    files: tuple[IndexFiles, ...]
    #: The metadata, including the analyzer, of each indexed source.
    fields: dict[str, FieldMeta]
    #: The positions of the segments in the shard's segment list.
    ordinals: tuple[int, ...]
    #: The first ``TIE_FIELD`` value of each segment. Empty if any segment's values are not consecutive.
    tie_bases: tuple[int, ...]
    #: True if a tie value identifies its segment. The ranges start at random values, so they may overlap.
    has_distinct_ties: bool
    rows: tuple[int, ...]
    #: True if the searcher never returns deleted rows. Otherwise the caller filters them out.
    honours_deletes: bool
    #: The number of documents that the searcher can return.
    documents: int
    #: The number of hits of recent searches, by their encoded queries. A searcher's documents never change.
    hit_counts: Cache[bytes, int] = dataclasses.field(
        default_factory=lambda: Cache(CacheName.TEXT_QUERIES, TEXT_HIT_COUNTS_MAX), compare=False
    )


@dataclass(frozen=True, slots=True)
class TextView:
    """The searchable text indexes of a fixed set of segments."""

    #: The exact tuple of segments that this view covers; it is compared by identity.
    segments: tuple[LiveSegment, ...]
    groups: tuple[SearchableGroup, ...]
    #: The ordinals of the segments that have no text index.
    without_index: tuple[int, ...]


class ViewMaker:
    """Creates and updates the text views of one shard. Not thread-safe."""

    def __init__(self, files: FileSystem, directory: Path, *, on_evicted: Callable[[], None]) -> None:
        """``on_evicted`` is a method that closes the view. It is called when a linked file has been evicted."""
        # The reference is weak, so that a closed copy is freed without a garbage collection.
        self._on_evicted = WeakMethod(on_evicted)
        self._files = files
        self._directory = directory
        #: The index metadata of each segment whose files have been verified, by segment number.
        self._checked: dict[int, TextMeta] = {}
        self._directories: dict[tuple[FieldMeta, ...], _ViewDirectory] = {}
        #: The reason why the last call fell back to per-segment searchers, or None.
        self.view_failure: str | None = None

    def make(self, segments: tuple[LiveSegment, ...]) -> TextView:
        """Open the segments' text indexes for searching, with a single searcher if possible.

        Otherwise use one searcher per segment and record the reason in ``view_failure``. Raises SegmentDamaged,
        TextIndexFailed and OSError.
        """
        metas: dict[int, TextMeta] = {}
        for ordinal, live in enumerate(segments):
            if has_text_index(live):
                metas[ordinal] = self._meta(live)
        without = tuple(ordinal for ordinal in range(len(segments)) if ordinal not in metas)
        if not metas:
            self.close()
            return TextView(segments, (), without)
        if _are_compatible(list(metas.values())):
            try:
                families = _group_by_analyzers(metas)
                for unused in self._directories.keys() - families.keys():
                    self._directories.pop(unused).close()
                groups = tuple(self._open_combined(segments, family) for family in families.values())
                self.view_failure = None
                return TextView(segments, groups, without)
            except TextIndexFailed as error:
                self.view_failure = str(error)
        else:
            self.view_failure = "its segments number their fields differently"
        groups = tuple(self._open_single_segment(segments[ordinal], ordinal, meta) for ordinal, meta in metas.items())
        return TextView(segments, groups, without)

    def make_sibling(self) -> ViewMaker:
        """Return a maker with directories of its own, which does not verify the same files again."""
        sibling = copy.copy(self)
        sibling._checked, sibling._directories = dict(self._checked), {}
        return sibling

    def forget(self, numbers: set[int]) -> None:
        """Drop the cached metadata of the verified text indexes of the segments with these numbers."""
        for number in numbers:
            self._checked.pop(number, None)

    def touch(self) -> None:
        """Delay the eviction of the view's files. Any thread may call this."""
        for directory in tuple(self._directories.values()):
            for touch in directory.touches:
                touch()

    def close(self) -> None:
        """Release the combined tantivy indexes and delete their directories of links. The maker remains usable."""
        while self._directories:
            self._directories.popitem()[1].close()

    def _meta(self, live: LiveSegment) -> TextMeta:
        """Return a segment's index metadata, verifying the checksums of its text files on first use."""
        segment = live.segment
        meta = self._checked.get(segment.number)
        if meta is None:
            for entry in segment.entry.files:
                if entry.name.startswith(PREFIX):
                    segment.source.verify(segment.number, entry)
            meta = self._checked[segment.number] = read_text_meta(segment)
        return meta

    def _open_combined(self, segments: Sequence[LiveSegment], metas: dict[int, TextMeta]) -> SearchableGroup:
        """Open the segments of ``metas`` with a single searcher that skips deleted rows."""
        widest = max(metas.values(), key=lambda meta: len(meta.fields))
        if (directory := self._directories.get(widest.fields)) is None:
            directory = _ViewDirectory(self._files, self._directory, widest, self._on_evicted)
            self._directories[widest.fields] = directory
        try:
            searcher = directory.update([segments[ordinal] for ordinal in metas])
        except BaseException:
            # The directory may be half updated, so the next view starts from scratch.
            self.close()
            raise
        return _group(searcher, directory, widest, segments, metas, honours_deletes=True)

    def _open_single_segment(self, live: LiveSegment, ordinal: int, meta: TextMeta) -> SearchableGroup:
        """Open one segment with its own searcher, which does not skip deleted rows."""
        view_files = _ViewDirectory(self._files, self._directory, meta, self._on_evicted)
        try:
            searcher = view_files.update([LiveSegment(live.segment, None, 0)])
            return _group(searcher, view_files, meta, {ordinal: live}, {ordinal: meta}, honours_deletes=False)
        finally:
            # The searcher keeps its memory maps; the index and its thread are released.
            view_files.close()


def has_text_index(live: LiveSegment) -> bool:
    return any(entry.name == META for entry in live.segment.entry.files)


def read_text_meta(segment: Segment) -> TextMeta:
    """Read and verify the metadata of a segment's text index. Raises FileNotFoundError if it was merged away."""
    file = segment.source.open(segment.number, find_entry(segment, META))
    meta = decode_meta(file.read().to_pybytes(), file.path)
    if meta.rows != segment.rows:
        raise SegmentDamaged(f"{file.path} is damaged: {meta.rows} rows are not {segment.rows}")
    return meta


def find_entry(segment: Segment, name: str) -> FileEntry:
    return next(entry for entry in segment.entry.files if entry.name == name)


def _are_compatible(metas: Sequence[TextMeta]) -> bool:
    """Return True if every segment's list of sources is a prefix of the longest one."""
    widest = max((meta.fields for meta in metas), key=len)
    return all(field.source == widest[at].source for meta in metas for at, field in enumerate(meta.fields))


def _group_by_analyzers(metas: dict[int, TextMeta]) -> dict[tuple[FieldMeta, ...], dict[int, TextMeta]]:
    """Group the segments whose common fields have equal analyzers, under the longest list of fields among them."""
    widest_first = sorted((meta.fields for meta in metas.values()), key=len, reverse=True)
    families: dict[tuple[FieldMeta, ...], dict[int, TextMeta]] = {}
    for ordinal, meta in metas.items():
        widest = next(fields for fields in widest_first if fields[: len(meta.fields)] == meta.fields)
        families.setdefault(widest, {})[ordinal] = meta
    return families


def _group(
    searcher: Any,
    directory: _ViewDirectory,
    widest: TextMeta,
    segments: Any,
    metas: dict[int, TextMeta],
    *,
    honours_deletes: bool,
) -> SearchableGroup:
    """Build the SearchableGroup for a searcher over the segments whose ordinals are the keys of ``metas``."""
    rows = tuple(segments[ordinal].segment.rows for ordinal in metas)
    tie_bases = _tie_bases(searcher, rows)
    return SearchableGroup(
        searcher=searcher,
        schema=directory.schema,
        links=directory.list_links(),
        files=tuple(directory.mapped[segments[ordinal].segment.number] for ordinal in metas),
        fields={field.source: field for field in widest.fields},
        ordinals=tuple(metas),
        tie_bases=tie_bases,
        has_distinct_ties=_are_distinct(tie_bases, rows),
        rows=rows,
        honours_deletes=honours_deletes,
        documents=int(searcher.num_docs),
    )


def _tie_bases(searcher: Any, rows: Sequence[int]) -> tuple[int, ...]:
    """Return the first ``TIE_FIELD`` value of each segment, or an empty tuple if any segment's values are not
    consecutive.
    """
    ends = [tantivy.DocAddress(place, row) for place, count in enumerate(rows) for row in (0, count - 1)]
    with translating_errors("the index cannot be read"):
        values = searcher.fast_field_values(TIE_FIELD, ends)
    bases, lasts = tuple(values[::2]), values[1::2]
    return bases if all(base + count - 1 == last for base, count, last in zip(bases, rows, lasts, strict=True)) else ()


def _are_distinct(bases: Sequence[int], rows: Sequence[int]) -> bool:
    """Return True if the segments' ranges of ``TIE_FIELD`` values do not overlap. False if ``bases`` is empty.

    ``bases`` holds the first value of each segment and ``rows`` the number of its values.
    """
    ordered = sorted(zip(bases, rows, strict=False))
    return bool(bases) and all(base + count <= after for (base, count), (after, _) in itertools.pairwise(ordered))


class _ViewDirectory:
    """The directory of a view and the tantivy index opened on it."""

    def __init__(
        self, files: FileSystem, directory: Path, widest: TextMeta, on_evicted: WeakMethod[Callable[[], None]]
    ) -> None:
        self.fields = widest.fields
        self._on_evicted = on_evicted
        #: The links to the files of each segment, by segment number.
        self._links: dict[int, list[Link]] = {}
        self.mapped: dict[int, IndexFiles] = {}
        #: A call for each linked file that can be evicted, which delays that.
        self.touches: tuple[Callable[[], None], ...] = ()
        self._directory = directory
        self._widest = widest
        self._path = view_directory(files, directory)
        self._opstamp = 1
        self._index: Any = None
        self.schema: Any = None
        #: The (deletes generation, opstamp of the ``.del`` file) of each linked segment, by segment number.
        self._linked: dict[int, tuple[int, int]] = {}

    def update(self, segments: Sequence[LiveSegment]) -> Any:
        """Update the directory to contain exactly these segments, and return a searcher.

        After an error the caller must close it.
        """
        before = self._linked
        listed = self._put_files(segments)
        temporary = self._path / f"{_META_JSON}.tmp"
        temporary.write_bytes(encode_view_meta(listed, self._widest, opstamp=self._opstamp))
        os.replace(temporary, self._path / _META_JSON)
        with translating_errors(f"the view of {self._directory} cannot be opened"):
            searcher = self._searcher()
            found = (searcher.num_segments, searcher.num_docs)
        wanted = (len(listed), sum(view_segment.rows - view_segment.deleted for view_segment in listed))
        if found != wanted:
            raise TextIndexFailed(f"the view of {self._directory} shows {found} segments and rows, not {wanted}")
        self._remove_obsolete_files(before)
        return searcher

    def _put_files(self, segments: Sequence[LiveSegment]) -> list[ViewSegment]:
        """Link new segments into the directory, write changed ``.del`` files, and return the entries for
        ``meta.json``.
        """
        shown: dict[int, tuple[int, int]] = {}
        listed = []
        for live in segments:
            segment = live.segment
            view_segment = ViewSegment(segment.number, segment.rows, live.deleted, 0)
            if segment.number not in self._linked:
                self._link_files(segment, view_segment.stem)
            generation, opstamp = self._linked.get(segment.number, (-1, 0))
            if live.deletes is not None and live.deleted and generation != live.generation:
                # Never reuse a file name, because tantivy caches memory maps by path.
                self._opstamp += 1
                opstamp = self._opstamp
                named = ViewSegment(segment.number, segment.rows, live.deleted, opstamp)
                (self._path / named.deletes_name).write_bytes(encode_deletes_file(segment.rows, live.deletes))
            shown[segment.number] = (live.generation, opstamp)
            listed.append(ViewSegment(segment.number, segment.rows, live.deleted, opstamp))
        self._linked = shown
        return listed

    def _link_files(self, segment: Segment, stem: str) -> None:
        on_evicted = self._on_evicted()
        assert on_evicted is not None, "its object is making this view"
        links = self._links[segment.number] = []
        for extension in EXTENSIONS:
            file, target = find_entry(segment, f"{PREFIX}{extension}"), self._path / f"{stem}.{extension}"
            links.append(link := segment.source.link(segment.number, file, target, on_evicted))
            self.touches += () if link.touch is None else (link.touch,)
        self.mapped[segment.number] = IndexFiles(self._path, stem)

    def list_links(self) -> tuple[Link, ...]:
        return tuple(itertools.chain.from_iterable(self._links.values()))

    def _searcher(self) -> Any:
        """Reload the tantivy index, opening it on first use, and return a searcher."""
        if self._index is None:
            self._index = tantivy.Index.open(str(self._path))
            # Reload only here, so that the searcher covers exactly the segments just listed.
            self._index.config_reader("manual")
            for field in self.fields:
                self._index.register_tokenizer(field.source, get_analyzer(field.analyzer).native)
            self.schema = self._index.schema
        self._index.reload()
        return self._index.searcher()

    def _remove_obsolete_files(self, before: dict[int, tuple[int, int]]) -> None:
        """Delete the index and deletion files that were linked ``before`` and are no longer needed."""
        for number, (_, opstamp) in before.items():
            stem = f"{number:032x}"
            if number not in self._linked:
                del self._links[number], self.mapped[number]
                for extension in EXTENSIONS:
                    (self._path / f"{stem}.{extension}").unlink()
            if opstamp and (number not in self._linked or self._linked[number][1] != opstamp):
                (self._path / f"{stem}.{opstamp}.del").unlink()

    def close(self) -> None:
        """Release the index and delete the view's directory, and its parent if that is then empty."""
        self._index = None
        shutil.rmtree(self._path, ignore_errors=True)
        self._links, self.mapped, self.touches = {}, {}, ()
        parent = self._path.parent
        if parent.is_dir() and not any(parent.iterdir()):
            parent.rmdir()
