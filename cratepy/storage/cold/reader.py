"""Fetches ranges and whole files of cold partitions, checks them against their checksums, and caches them.

A cold partition keeps its segment files in a repository, such as S3. Start at ``ColdReader.read``: a scan asks for one
column chunk (an ``Extent``) and lists those it needs next. On a cache miss, neighbouring extents share a request.

No byte reaches a caller unchecked, whether it comes from the repository or from the cache. Whatever goes wrong, the
error is ColdUnavailable, which says nothing about the data: the next attempt asks the repository again.

Work that was tried on the event loop leaves it before waiting for a repository (:mod:`cratepy.resources.work_budget`).
"""

from __future__ import annotations

import contextlib
import logging
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, wait
from contextlib import AbstractContextManager
from contextvars import ContextVar
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import google_crc32c
import pyarrow as pa

from cratepy import limits
from cratepy.errors import ColdUnavailable, Condition, CrateError
from cratepy.resources.work_budget import TOO_SLOW, spend_bytes
from cratepy.storage.cold.cache import CacheKey, DiskCache, Place
from cratepy.storage.cold.request_pool import RequestPool
from cratepy.storage.cold.whole_files import WholeFile
from cratepy.storage.io.hashing import checksum_of
from cratepy.support.records import dataclass

logger = logging.getLogger(__name__)

#: A node's concurrent range requests to one repository, and the largest size of one that joins several chunks.
#: As many threads fetch the metadata of the cold shards which scans have not reached yet.
COLD_REQUESTS_MAX: Final = 32
COLD_REQUEST_BYTES_MAX: Final = 2 * limits.MIB
#: Two chunks share a request if the bytes between them are at most one part in this many of their own.
COLD_GAP_PARTS: Final = 4
#: Once a repository has fallen silent, reads wait only this long, until it answers again.
COLD_STALLED_WAIT_S: Final = 0.5


#: Returns ``size`` bytes from ``start`` of an object, given (repository, object, start, size). Raises CrateError.
ReadRange = Callable[[str, str, int, int], bytes]

#: Opening a file of the cache takes about as long as unpacking this many bytes.
_OPENING_COST_BYTES: Final = 64 * limits.KIB
#: The first request for the head of a file, whose length only the head itself says.
_HEAD_BYTES: Final = 4 * limits.KIB
#: A request's own headers are about this large, so a smaller gap is always worth reading.
_FREE_GAP_BYTES: Final = 512


@dataclass(slots=True)
class FetchCounts:
    """What a node, or one phase of a query, has requested from repositories and found in the cache."""

    requests: int = 0
    fetched_bytes: int = 0
    cache_hits: int = 0
    failures: int = 0


#: The counts of the phase that EXPLAIN ANALYZE is measuring.
PROFILED_FETCHES: Final = ContextVar[FetchCounts | None]("profiled_fetches", default=None)
#: Called before a read first waits for the repository, so that a scan can start the reads of its other shards.
_ON_MISS: Final = ContextVar[Callable[[], None] | None]("on_cold_miss", default=None)
_IS_AHEAD: Final = ContextVar("is_reading_ahead", default=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ColdFile:
    """A file of a segment in a repository."""

    repository: str
    object_name: str
    size: int
    checksum: int
    cache_key: CacheKey


class Extent(NamedTuple):
    """A range of a cold file that has a checksum of its own."""

    file: ColdFile
    offset: int
    size: int
    checksum: int

    @property
    def cache_key(self) -> CacheKey:
        folder, name = self.file.cache_key
        return folder, f"{name}-at-{self.offset}"


class _Mismatch(Exception):
    """A download does not match its checksum."""


def _read_nothing(repository: str, _name: str, _start: int, _size: int) -> bytes:
    raise CrateError(f"this node cannot open repository [{repository}]")


class ColdReader:
    """Reads cold files for all shard copies of a node. Thread-safe. Every read raises ColdUnavailable."""

    def __init__(self, cache: DiskCache, *, has_threads: bool) -> None:
        self.cache = cache
        self.counts = FetchCounts()
        #: The node replaces these two. The second is entered while a thread waits for a repository.
        self.read_range: ReadRange = _read_nothing
        self.while_waiting: Callable[[], AbstractContextManager[object]] = contextlib.nullcontext
        #: Called, on any thread, with a file whose bytes from the repository have failed their checksum repeatedly.
        self.on_damage: Callable[[ColdFile], None] = lambda _file: None
        self._has_threads = has_threads
        self._lock = threading.Lock()
        self._pools: dict[str, RequestPool] = {}
        self._listers = RequestPool(COLD_REQUESTS_MAX)
        #: The requests under way, by the cache key of each extent that they bring.
        self._running: dict[CacheKey, Future[dict[CacheKey, pa.Buffer]]] = {}
        #: The whole files that a thread is fetching or verifying. The result is the message of its error, if any.
        self._opening: dict[CacheKey, Future[str | None]] = {}

    # --- ranges ---

    def read(self, wanted: Extent, list_ahead: Callable[[], Sequence[Extent]] = tuple) -> pa.Buffer:
        """Return an extent. If the cache lacks it, the extents of ``list_ahead`` are requested together with it."""
        key = wanted.cache_key
        is_intact = partial(_has_checksum, size=wanted.size, checksum=wanted.checksum)
        if (data := self._read_cached(key, wanted.size, is_intact)) is not None:
            return data
        self._announce_miss(wanted.file)
        future = self._request(wanted, () if self._get_pool(wanted.file).is_failing else list_ahead())
        if (data := self._wait(wanted.file, future).get(key)) is None:
            raise self._damaged(wanted.file, f"its bytes at {wanted.offset} do not match their checksum")
        return data

    def read_head(self, file: ColdFile, measure: Callable[[pa.Buffer], tuple[int, bool]]) -> pa.Buffer:
        """Return a file's header. Given its first bytes, ``measure`` returns its length and whether it is intact."""
        key = file.cache_key[0], f"{file.cache_key[1]}-head"
        if (data := self._read_cached(key, _HEAD_BYTES, lambda head: measure(head)[1])) is not None:
            return data
        self._announce_miss(file)
        for _ in range(limits.COLD_READ_ATTEMPTS):
            head = self._wait(file, self._request_piece(file, 0, min(_HEAD_BYTES, file.size)))
            if len(head) < (size := measure(pa.py_buffer(head))[0]) <= file.size:
                head += self._wait(file, self._request_piece(file, len(head), size - len(head)))
            if measure(data := pa.py_buffer(head[:size]))[1]:
                self.cache.put(key, head[:size])
                return data
        raise self._damaged(file, "its first bytes do not match their checksum")

    def _read_cached(self, key: CacheKey, size: int, is_intact: Callable[[pa.Buffer], bool]) -> pa.Buffer | None:
        self._load_cache()
        if (kept := self.cache.find_in_memory(key)) is not None:
            self._count_hit()
            return pa.py_buffer(kept)
        if (path := self.cache.find(key)) is None:
            return None
        spend_bytes(_OPENING_COST_BYTES + size)
        with contextlib.suppress(OSError):
            if is_intact(data := pa.py_buffer(self.cache.files.read(path))):
                self._count_hit()
                return data
        self.cache.discard(key)
        return None

    def _request(self, wanted: Extent, ahead: Sequence[Extent]) -> Future[dict[CacheKey, pa.Buffer]]:
        """Request the extents that are not under way yet, and return the request that brings the wanted one."""
        started = []
        with self._lock:
            by_key = {extent.cache_key: extent for extent in (wanted, *ahead)}
            for group in _join_extents([extent for key, extent in by_key.items() if key not in self._running]):
                future = Future[dict[CacheKey, pa.Buffer]]()
                self._running.update(dict.fromkeys((extent.cache_key for extent in group), future))
                started.append((future, group))
            awaited = self._running[wanted.cache_key]
        for future, group in sorted(started, key=lambda fetch: fetch[0] is not awaited):
            future.add_done_callback(partial(self._forget, group))
            self._count_request(group[-1].offset + group[-1].size - group[0].offset)
            self._get_pool(group[0].file).submit(future, partial(self._fetch_group, group))
        return awaited

    def _forget(self, group: Sequence[Extent], _future: object) -> None:
        with self._lock:
            for extent in group:
                del self._running[extent.cache_key]

    def _fetch_group(self, group: Sequence[Extent]) -> dict[CacheKey, pa.Buffer]:
        """Fetch neighbouring extents with one request, and cache and return those that are intact."""
        found: dict[CacheKey, pa.Buffer] = {}
        for attempt in range(limits.COLD_READ_ATTEMPTS):
            start, size = group[0].offset, group[-1].offset + group[-1].size - group[0].offset
            if attempt:
                self._count_request(size)
            reply = self._fetch(group[0].file, start, size)
            for extent in group:
                data = reply[extent.offset - start : extent.offset - start + extent.size]
                if _has_checksum(buffer := pa.py_buffer(data), size=extent.size, checksum=extent.checksum):
                    self.cache.put(extent.cache_key, data)
                    found[extent.cache_key] = buffer
            if not (group := [extent for extent in group if extent.cache_key not in found]):
                break
        return found

    # --- whole files ---

    def map(self, file: ColdFile) -> pa.Buffer:
        """Return a whole file as a memory map of its copy in the cache."""
        return self.use_file(file, lambda copy: copy.map())

    def link(self, file: ColdFile, target: Path) -> object:
        """Make a whole file available at a path of the operating system, for as long as the result is kept."""

        def link_copy(copy: WholeFile) -> WholeFile:
            target.unlink(missing_ok=True)  # An earlier copy may have been linked before the disk refused it.
            copy.link(target)
            return copy

        return self.use_file(file, link_copy)

    def use_file[T](self, file: ColdFile, use: Callable[[WholeFile], T]) -> T:
        """Return what ``use`` makes of a verified copy of a file. The copy may be evicted afterwards."""
        spend_bytes(TOO_SLOW)
        self._load_cache()
        with self._using_alone(file):
            if (copy := self.cache.find_whole(file.cache_key)) is not None:
                with contextlib.suppress(OSError):
                    if _has_checksum(copy.map(), size=file.size, checksum=file.checksum):
                        self._count_hit()
                        return use(copy)
                self.cache.discard(file.cache_key)
            self._announce_miss(file)
            refusal = ""
            for place in self.cache.list_places(file.size):
                try:
                    return self._use_download(file, place, use)
                except OSError as error:
                    refusal = error.strerror or str(error)
            raise self._unavailable(file, f"this node cannot keep it: {refusal}")

    def _use_download[T](self, file: ColdFile, place: Place, use: Callable[[WholeFile], T]) -> T:
        """Fetch a file into a place of the cache, and use it before anything can evict it. Raises OSError."""
        for _ in range(limits.COLD_READ_ATTEMPTS):
            with contextlib.suppress(_Mismatch), place(file.cache_key, file.size) as new:
                self._download(file, new.write)
                return use(new.copy)
        raise self._damaged(file, "it does not match its checksum")

    @contextlib.contextmanager
    def _using_alone(self, file: ColdFile) -> Iterator[None]:
        """Wait for other threads that open this file, so that concurrent queries do not each write a copy of it.

        The wait has no time limit of its own: the other thread may only be verifying a large file of the cache, and
        it fails if the repository is silent. Those that wait then fail with it, instead of trying one after the other.
        """
        opened = Future[str | None]()
        failure: str | None = None
        while self._has_threads and (other := self._opening.setdefault(file.cache_key, opened)) is not opened:
            with contextlib.nullcontext() if _IS_AHEAD.get() else self.while_waiting():
                if (message := other.result()) is not None:
                    self.counts.failures += 1
                    raise ColdUnavailable(message)
        try:
            yield
        except ColdUnavailable as error:
            failure = error.message
            raise
        finally:
            self._opening.pop(file.cache_key, None)
            opened.set_result(failure)

    def _download(self, file: ColdFile, write: Callable[[bytes], object]) -> None:
        """Fetch a file with several requests at a time, and write it. Raise _Mismatch unless it is intact."""
        step, size, checksum = COLD_REQUEST_BYTES_MAX, 0, 0
        starts, running = deque(range(0, file.size, step)), deque[Future[bytes]]()
        while starts or running:
            while starts and len(running) * step < limits.COLD_READ_AHEAD_BYTES_MAX:
                start = starts.popleft()
                running.append(self._request_piece(file, start, min(step, file.size - start)))
            piece = self._wait(file, running.popleft())
            write(piece)
            size += len(piece)
            checksum = google_crc32c.extend(checksum, piece)
        if (size, checksum) != (file.size, file.checksum):
            raise _Mismatch

    def _request_piece(self, file: ColdFile, start: int, size: int) -> Future[bytes]:
        self._count_request(size)
        return self._get_pool(file).submit(Future[bytes](), partial(self._fetch, file, start, size))

    # --- several shards ---

    @contextlib.contextmanager
    def reading_ahead(self, list_reads: Callable[[], Sequence[Callable[[], object]]]) -> Iterator[None]:
        """Start some reads on other threads as soon as the ``with`` block has to wait for the repository.

        They only fill the caches, so their results and errors are dropped, as are those that have not begun by the
        end of the block. An unexpected error is logged, because it would otherwise only make queries slow.
        """
        futures: list[Future[object]] = []

        def run(read: Callable[[], object], counts: FetchCounts | None) -> None:
            _IS_AHEAD.set(True)
            PROFILED_FETCHES.set(counts)
            try:
                read()
            except CrateError, Condition:
                return
            except Exception:
                logger.exception("reading ahead in a cold partition has failed")

        def start() -> None:
            if self._has_threads and not futures:
                reads = (partial(run, read, PROFILED_FETCHES.get()) for read in list_reads())
                futures.extend(self._listers.submit(Future[object](), read) for read in reads)

        token = _ON_MISS.set(start)
        try:
            yield
        finally:
            _ON_MISS.reset(token)
            for future in futures:
                future.cancel()

    # --- requests ---

    def _load_cache(self) -> None:
        if not self.cache.is_loaded:
            spend_bytes(TOO_SLOW)
            self.cache.load()

    def _announce_miss(self, file: ColdFile) -> None:
        """Leave the event loop, and let the scan read ahead. During an outage a query costs only one request."""
        spend_bytes(TOO_SLOW)
        if (on_miss := _ON_MISS.get()) is not None and not self._get_pool(file).is_failing:
            on_miss()

    def _get_pool(self, file: ColdFile) -> RequestPool:
        threads = COLD_REQUESTS_MAX if self._has_threads else 0
        return self._pools.get(file.repository) or self._pools.setdefault(file.repository, RequestPool(threads))

    def _fetch(self, file: ColdFile, start: int, size: int) -> bytes:
        return self.read_range(file.repository, file.object_name, start, size)

    def _wait[T](self, file: ColdFile, future: Future[T]) -> T:
        """Wait for the result of a request. Give up if no request to its repository succeeds for a while."""
        pool = self._get_pool(file)
        with contextlib.nullcontext() if future.done() or _IS_AHEAD.get() else self.while_waiting():
            while not future.done():
                successes = pool.successes
                wait([future], COLD_STALLED_WAIT_S if pool.stalled_at == successes else limits.COLD_SILENCE_S)
                if not future.done() and pool.successes == successes:
                    pool.stalled_at = successes
                    pool.fail_waiting(CrateError("the repository does not answer"))
                    raise self._unavailable(file, "the repository does not answer")
        try:
            return future.result()
        except CrateError as error:
            raise self._unavailable(file, error.message) from None

    def _damaged(self, file: ColdFile, reason: str) -> ColdUnavailable:
        self.on_damage(file)
        return self._unavailable(file, reason)

    def _unavailable(self, file: ColdFile, reason: str) -> ColdUnavailable:
        self.counts.failures += 1
        return ColdUnavailable(
            f"A cold partition cannot be read from repository [{file.repository}] at the moment; try again later. "
            f"{file.object_name}: {reason}"
        )

    def _count_request(self, size: int) -> None:
        for counts in filter(None, (self.counts, PROFILED_FETCHES.get())):
            counts.requests += 1
            counts.fetched_bytes += size

    def _count_hit(self) -> None:
        for counts in filter(None, (self.counts, PROFILED_FETCHES.get())):
            counts.cache_hits += 1


def _has_checksum(data: pa.Buffer, *, size: int, checksum: int) -> bool:
    return bool(data.size == size and checksum_of(data) == checksum)


def _join_extents(extents: Sequence[Extent]) -> list[list[Extent]]:
    """Divide extents into groups of neighbours, each of which is worth one request. Files keep their order."""
    by_file: dict[CacheKey, list[Extent]] = {}
    for extent in extents:
        by_file.setdefault(extent.file.cache_key, []).append(extent)
    groups: list[list[Extent]] = []
    for file_extents in by_file.values():
        start = end = useful_bytes = 0
        for extent in sorted(file_extents, key=lambda candidate: candidate.offset):
            size, gaps = extent.offset + extent.size - start, extent.offset - start - useful_bytes
            is_near = extent.offset - end <= _FREE_GAP_BYTES or gaps * COLD_GAP_PARTS <= useful_bytes + extent.size
            if not useful_bytes or not is_near or size > COLD_REQUEST_BYTES_MAX:
                groups.append([])
                start, useful_bytes = extent.offset, 0
            groups[-1].append(extent)
            end, useful_bytes = extent.offset + extent.size, useful_bytes + extent.size
    return groups
