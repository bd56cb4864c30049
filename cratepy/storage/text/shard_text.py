"""Manages the text indexes of one shard copy: builds one for each new segment, keeps a view of the live ones, and
searches it.

Several builds may run concurrently (refresh, merges). Views are created one at a time, and searches of the same
segments share a view.
"""

from __future__ import annotations

import contextlib
import itertools
import threading
import weakref
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec
import pyarrow as pa

from cratepy.model.catalog.full_text import TextQuery
from cratepy.storage.buffer.buffered_segment import LiveRange
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.io.filesystem import FileSystem
from cratepy.storage.operations import SearchRequest
from cratepy.storage.segment.blocks import BEST_COMPRESSION, Layout
from cratepy.storage.segment.segment import LiveSegment, Segment
from cratepy.storage.text.building import build_text_index
from cratepy.storage.text.failures import TextIndexFailed, translate_error, translating_errors
from cratepy.storage.text.fields import text_fields
from cratepy.storage.text.formats import FieldMeta
from cratepy.storage.text.matches import Matches
from cratepy.storage.text.queries import UNKNOWN_COST
from cratepy.storage.text.row_search import RowSearch
from cratepy.storage.text.scratch import build_directory, remove_left_overs
from cratepy.storage.text.scratch_segments import extend_view
from cratepy.storage.text.searching import (
    QueryBuilders,
    find_matches,
    open_search,
    query_builders,
    search_segments,
    top_k_values,
)
from cratepy.storage.text.top_k import CorruptionHandler, ShortSearch, read_hit_values, top_k_hits, top_k_query
from cratepy.storage.text.view import TextView, ViewMaker, has_text_index, read_text_meta

#: Open full-text index views in a process, one for each searched shard. Each costs a thread that polls a file twice a
#: second. The least recently used view is closed.
TEXT_VIEWS_MAX: Final = 256

_searches: Final = itertools.count(1)
_open_lock: Final = threading.Lock()
_open_views: Final[weakref.WeakSet[ShardText]] = weakref.WeakSet()


def _register_view(newcomer: ShardText) -> None:
    """Register a shard as having an open text searcher, called a view.

    Close the least recently searched views beyond ``TEXT_VIEWS_MAX``.
    """
    with _open_lock:
        _open_views.add(newcomer)
        excess = len(_open_views) - TEXT_VIEWS_MAX
        oldest = sorted(_open_views, key=lambda text: text.searched)[: max(excess, 0)]
    for text in oldest:
        text.close()


def _is_outdated(fields: Sequence[FieldMeta], layout: Layout) -> bool:
    wanted = {f"c{index.oid}": index.analyzer_version for index in layout.definition.text_indexes}
    return any(field.source in wanted and field.analyzer.version != wanted[field.source] for field in fields)


class ShardText:
    """The full-text indexes of one shard copy."""

    def __init__(self, files: FileSystem, directory: Path) -> None:
        self._files = files
        self._directory = directory
        self._lock = threading.Lock()
        self._maker = ViewMaker(files, directory, on_evicted=self._on_evicted)
        #: The cached fields of each segment, by segment number.
        self._fields: dict[int, tuple[FieldMeta, ...]] = {}
        #: The fields of the last view. They outlast it, because a cold copy would have to fetch them again.
        self._searched_fields: tuple[FieldMeta, ...] = ()
        #: The value of a process-wide search counter at this shard's last search.
        self.searched = 0
        self._view: TextView | None = None
        #: The cached query builders, with the view and the layout that they were made for.
        self._cached_builders: tuple[TextView, Layout, QueryBuilders] | None = None
        #: True if the view links a file that has been evicted from the node's disk.
        self._has_evicted_files = False
        #: The last result of :meth:`include_ranges`, after the layout and the other things that it was made of.
        self._extended: tuple[tuple[object, ...], ShardText, tuple[LiveSegment, ...]] | None = None
        self._extending_lock = threading.Lock()
        remove_left_overs(files, directory)

    @property
    def is_opening(self) -> bool:
        """Return True while a view is being made, which may wait for its files to be fetched."""
        return self._lock.locked()

    def _on_evicted(self) -> None:
        # The evicting thread may be making the view of another shard, so it must not wait for this one.
        self._has_evicted_files = True
        if self._lock.acquire(blocking=False):
            try:
                self._drop_view()
            finally:
                self._lock.release()

    def _drop_view(self) -> None:
        self._view = self._cached_builders = self._extended = None
        self._has_evicted_files = False
        self._maker.close()

    def add_index(
        self,
        segment: Segment,
        layout: Layout,
        other_segments: Sequence[LiveSegment],
        *,
        sources: Sequence[LiveSegment] = (),
        check: Callable[[], None],
    ) -> None:
        """Build the text index of an unpublished segment, and add its files to the segment's manifest entry.

        Does nothing if the table has no text index. ``other_segments`` are the shard's current segments. ``sources``
        and ``check`` are as in :func:`build_text_index`. After an error, the caller removes the segment.
        """
        if not text_fields(layout.definition):
            return
        entries = build_text_index(
            self._files,
            self._directory,
            segment,
            layout.definition,
            known=self._widest_fields(other_segments),
            sources=sources,
            check=check,
        )
        segment.entry = msgspec.structs.replace(segment.entry, files=(*segment.entry.files, *entries))
        self._extended = None

    def include_ranges(
        self,
        segments: tuple[LiveSegment, ...],
        ranges: Sequence[LiveRange],
        layout: Layout,
        cache: ColumnCache,
        *,
        scores_together: bool,
    ) -> tuple[ShardText, tuple[LiveSegment, ...]]:
        """Index ranges of the buffer in memory. Return indexes and segments that have their rows after the others.

        With ``scores_together``, one searcher covers all rows if the disk allows, so that their scores are comparable.
        Raises the same errors as ``search``.
        """
        view = self._view_of(segments)
        rows = [(live.segment.key, live.generation) for group in (segments, ranges) for live in group]
        sources = (layout, scores_together, rows)
        with self._extending_lock:
            if (known := self._extended) is None or known[0][0] is not layout or known[0][1:] != sources[1:]:
                size_bytes = sum(buffer.ordinary_bytes for buffer in {live.buffer for live in ranges})
                try:
                    with build_directory(self._files, self._directory, bytes_expected=size_bytes) as scratch:
                        text = ShardText(self._files, scratch)
                        view = extend_view(view, ranges, scratch, layout=layout, cache=cache, on_evicted=text.close)
                        view = self._join_searchers(view) if scores_together else view
                except OSError as error:
                    raise TextIndexFailed(f"the newest rows of {self._directory} cannot be indexed: {error}") from error
                text._view = view
                known = self._extended = (sources, text, view.segments)
        return known[1:]

    def _join_searchers(self, view: TextView) -> TextView:
        """Return the view with one searcher, or as it is if the disk is full or a merge has removed a segment."""
        with self._lock, contextlib.closing(self._maker.make_sibling()) as maker:
            try:
                return maker.make(view.segments)
            except OSError:
                return view

    def release_ranges(self) -> None:
        """Drop the last result of :meth:`include_ranges` if it was for a transaction, which may have ended."""
        if (known := self._extended) is not None and known[0][1]:
            self._extended = None

    def _widest_fields(self, segments: Sequence[LiveSegment]) -> tuple[FieldMeta, ...]:
        """Return the index fields of the segment that has the most."""
        widest: tuple[FieldMeta, ...] = ()
        for live in segments:
            # Another merge may have removed it. The segment that replaced it has its fields.
            with contextlib.suppress(FileNotFoundError):
                widest = max(widest, self._fields_of(live), key=len)
        return widest

    def list_outdated(self, segments: Sequence[LiveSegment], layout: Layout) -> set[int]:
        """Return the numbers of the segments that were indexed by another version of an analyzer than the table's."""
        indexed = segments if layout.definition.text_indexes else ()
        return {live.segment.number for live in indexed if _is_outdated(self._fields_of(live), layout)}

    def is_known_outdated(self, segments: Sequence[LiveSegment], layout: Layout) -> bool:
        """Return True if :meth:`list_outdated` would find a segment, as far as that is known without reading a file."""
        return any(_is_outdated(self._fields.get(live.segment.number, ()), layout) for live in segments)

    def was_search_outdated(self, layout: Layout) -> bool:
        """Return True if the last search has used another version of an analyzer than the table now has."""
        return _is_outdated(self._searched_fields, layout)

    def _fields_of(self, live: LiveSegment) -> tuple[FieldMeta, ...]:
        """Return a segment's index fields. Their checksum is verified, because the next segment gets a copy of them."""
        if not has_text_index(live):
            return ()
        if (fields := self._fields.get(live.segment.number)) is None:
            fields = self._fields[live.segment.number] = read_text_meta(live.segment).fields
        return fields

    def search(self, segments: tuple[LiveSegment, ...], request: SearchRequest, layout: Layout) -> list[pa.RecordBatch]:
        """Search the given segments and return record batches.

        Raises StaleRouting, BadRequest, SegmentDamaged and TextIndexFailed, or FileNotFoundError if the segments were
        merged away.
        """
        view = self._view_of(segments)
        with translating_errors("the search failed"):
            return search_segments(view, self._query_builders(view, layout), request, layout)

    def matches(self, segments: tuple[LiveSegment, ...], request: SearchRequest, layout: Layout) -> Matches:
        """Return which rows of the given segments match, without reading them. Raises the same errors as ``search``."""
        view = self._view_of(segments)
        with translating_errors("the search failed"):
            return find_matches(view, self._query_builders(view, layout), request, layout)

    def open_search(self, segments: tuple[LiveSegment, ...], request: SearchRequest, layout: Layout) -> RowSearch:
        """Build the request's queries for the given segments. Raises the same errors as ``search``."""
        view = self._view_of(segments)
        with translating_errors("the search failed"):
            return open_search(view, self._query_builders(view, layout), request, layout)

    def search_top_k(
        self, segments: tuple[LiveSegment, ...], request: SearchRequest, layout: Layout
    ) -> list[tuple[Any, ...]]:
        """Return the top rows of a search with a limit, as tuples of SQL values.

        Raises the same errors as ``search``.
        """
        view = self._view_of(segments)
        makers = self._query_builders(view, layout)
        # Avoid ``translating_errors``, which costs three function calls to enter and leave.
        try:
            usual = top_k_query(makers, request)
            if usual is not None:
                group, query = usual
                hits = top_k_hits(group, query, request.limit or 0)
                return read_hit_values(group, segments, hits, request.sources, layout)
            return top_k_values(view, makers, request, layout)
        except BaseException as error:
            known = translate_error("the search failed", error)
            if known is error:
                raise
            raise known  # noqa: B904 - it has its cause

    def short_search(
        self, segments: tuple[LiveSegment, ...], request: SearchRequest, layout: Layout, damaged: CorruptionHandler
    ) -> ShortSearch | None:
        """Prepare a top-k search that is cheap to start and of known cost, or return None if this one is not.

        The text index must already be open for exactly these segments and this layout, no segment may have the codec
        ``best_compression``, and the request must qualify for :func:`top_k_query`. See :meth:`Shard.short_search`.
        """
        made = self._cached_builders
        if made is None or made[0].segments is not segments or made[1] is not layout:
            return None
        if any(live.segment.codec == BEST_COMPRESSION for live in segments):
            return None  # reading one row would decompress a whole block
        with translating_errors("the index cannot be asked"):
            cost = made[2][0][1].cost(request.queries[0])
            usual = None if cost >= UNKNOWN_COST else top_k_query(made[2], request)
        if usual is None:
            return None
        self.searched = next(_searches)
        self._maker.touch()
        return ShortSearch(*usual, segments, request, layout, cost, damaged)

    def estimate_hits(self, segments: tuple[LiveSegment, ...], query: TextQuery, layout: Layout) -> int:
        """Estimate the number of rows that match the query, at most the number of live rows."""
        view = self._view_of(segments)
        rows = sum(live.live_count for live in segments)
        with translating_errors("the index cannot be asked"):
            return min(rows, sum(maker.estimate(query) for _, maker in self._query_builders(view, layout)))

    def _query_builders(self, view: TextView, layout: Layout) -> QueryBuilders:
        """Return the query builders for the view and layout, reusing the last ones if both are unchanged."""
        made = self._cached_builders
        if made is None or made[0] is not view or made[1] is not layout:
            made = self._cached_builders = (view, layout, query_builders(view, layout))
            if view is not self._view:
                self._cached_builders = None  # The view has been closed, and they would keep its files on the disk.
        return made[2]

    def _view_of(self, segments: tuple[LiveSegment, ...]) -> TextView:
        """Return the open text searchers (the view) for exactly these segments, creating them if necessary.

        Creating a view may close those of the least recently searched shards.
        """
        self.searched = next(_searches)
        self._maker.touch()
        view = self._view
        if view is not None and view.segments is segments:
            return view
        _register_view(self)
        with self._lock:
            view = self._view
            if view is None or view.segments is not segments:
                try:
                    view = self._view = self._maker.make(segments)
                except FileNotFoundError:
                    raise
                except OSError as error:
                    raise TextIndexFailed(f"the view of {self._directory} cannot be made: {error}") from error
                self._searched_fields = tuple(field for group in view.groups for field in group.fields.values())
        if self._has_evicted_files:
            self._on_evicted()  # This search keeps its searcher.
        return view

    def forget(self, numbers: set[int]) -> None:
        """Drop cached data for segments that were merged away, including any view that would keep their
        files on disk.
        """
        with self._lock:
            self._maker.forget(numbers)
            for number in numbers:
                self._fields.pop(number, None)
            if self._view is not None and any(live.segment.number in numbers for live in self._view.segments):
                self._view = self._cached_builders = self._extended = None
                self._maker.close()

    @property
    def view_failure(self) -> str | None:
        """Return the reason why the segments are searched one by one instead of through a single view, or None."""
        return self._maker.view_failure

    def close(self) -> None:
        """Release the open text searchers and delete their directory of links.

        Running searches continue, and the next search opens new searchers.
        """
        with _open_lock:
            _open_views.discard(self)
        with self._lock:
            self._drop_view()
