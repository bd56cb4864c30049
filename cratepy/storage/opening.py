"""Opens a shard copy: creates or finds its files, opens its segments and replays its translogs.

Afterwards the copy is as the last process left it, with its rows durable and visible. :mod:`cratepy.storage.recovery`
reads the files and detects corruption; this module orders the steps.

Until its first flush, a copy keeps its manifest in the first record of ``translog-1``, so creating it takes only one
file. That file is synced before the directories above it, because one commit of the file system's journal then covers
them all. If the record is unreadable, the copy is created again, provided that it was never started and nothing was
appended. The directory is durably emptied first, so that no old file can reappear. Any other such copy is refused as
corrupt.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress

import msgspec

from cratepy.errors import ShardFailed
from cratepy.storage import recovery
from cratepy.storage.buffer.write_buffer import WriteBuffer
from cratepy.storage.cold.reader import ColdReader
from cratepy.storage.core.change_tracking import ChangeTracker
from cratepy.storage.core.health import DEFERRABLE_ERRORS
from cratepy.storage.core.history import OperationHistory
from cratepy.storage.core.idle_state import IdleState, describe_entry
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.maintenance.maintainer import ShardMaintainer
from cratepy.storage.manifest import Manifest, decode_payload
from cratepy.storage.read.lookup import ShardState
from cratepy.storage.replica.follower import PrimaryHistory, ShardFollower
from cratepy.storage.repository.layout import data_names
from cratepy.storage.segment.cold_segments import ColdSegments
from cratepy.storage.segment.segment import COLUMNS, segment_name
from cratepy.storage.tombstones import Tombstones, read_tombstones
from cratepy.storage.translog.replay import Replay
from cratepy.storage.translog.shard_log import ShardLog
from cratepy.storage.write.writer import ShardWriter


def open_copy(
    core: ShardCore,
    writer: ShardWriter,
    maintainer: ShardMaintainer,
    *,
    primary_term: int,
    create: bool,
    following: PrimaryHistory | None,
    cold_reader: ColdReader | None,
    find_buffer_quota: Callable[[], int],
) -> ShardFollower | None:
    """Load a shard copy from its directory into ``core``. Return its follower if ``following`` is given (a replica),
    otherwise None.

    ``find_buffer_quota`` returns how many bytes the replay may buffer, which changes as other copies are opened.
    The new primary of a cold partition starts idle, and has not contacted the repository.
    With ``create``, a missing copy is created. Raises ShardFailed if the copy is corrupt or missing, OSError, and for a
    replica Diverged.
    """
    files, directory = core.files, core.directory
    started = core.clock.monotonic()
    core.counters.was_created = create and recovery.create_if_missing(
        files, directory, _first_manifest(core, primary_term, is_primary=following is None), file_id=core.new_file_id()
    )
    core.manifest = manifest = recovery.read_current_manifest(files, directory)
    named = (manifest.table_uuid, manifest.shard, manifest.allocation_id)
    if named != (core.layout.definition.uuid, core.shard, core.allocation_id):
        raise ShardFailed(f"{directory} belongs to another shard copy: {named}")
    if manifest.cold_id:
        tier = core.layout.definition.cold
        if cold_reader is None or tier is None or tier.id != manifest.cold_id:
            raise ShardFailed(f"{directory} is the copy of a cold partition, and the table does not have its files")
        core.cold = ColdSegments(cold_reader, manifest, tier.repository, data_names(manifest))
    elif not core.counters.was_created:
        # A killed process may have left unsynced names. Sync them, so that the removals below are final.
        files.sync_directory(directory)
        recovery.remove_orphans(files, directory, manifest)
    core.history = OperationHistory(
        max_seq_no=manifest.max_seq_no, primary_term=max(primary_term, manifest.primary_term), terms=manifest.terms
    )
    core.visibility.seq_no = manifest.max_seq_no
    core.next_segment = manifest.next_segment
    if manifest.max_seq_no >= 0:
        core.deduplicator.forget()
    core.tombstones = Tombstones(
        read_tombstones(files, directory, manifest.tombstones), known_from=manifest.deletes_known_from
    )
    core.update_tombstone_retention()
    segments = () if manifest.cold_id else recovery.open_segments(core.source, manifest, core.cache)
    core.state = ShardState(WriteBuffer(), None, segments)
    rows = sum(entry.rows - entry.deleted for entry in manifest.segments)
    core.change_tracker = ChangeTracker(core.clock, manifest.max_seq_no, rows)
    # A copy opened as primary does not yet know what the other copies have, and its replay ends with a flush.
    core.role.is_fully_replicated = core.counters.was_created or following is not None
    follower = _replay(core, writer, maintainer, following, find_buffer_quota)
    core.role.checkpoint_at_open = min(manifest.local_checkpoint, manifest.max_seq_no)
    core.role.seq_no_at_open = core.history.max_seq_no
    if following is None:
        core.history.begin_term(core.history.primary_term)
    if manifest.cold_id:
        core.log.release_file()
        core.held = IdleState(tuple(map(describe_entry, manifest.segments)))
    core.counters.opening_s = core.clock.monotonic() - started
    return follower


def _replay(
    core: ShardCore,
    writer: ShardWriter,
    maintainer: ShardMaintainer,
    following: PrimaryHistory | None,
    find_buffer_quota: Callable[[], int],
) -> ShardFollower | None:
    """Replay the translogs and flush. Return the follower if the copy is a replica.

    Memory stays bounded, because a full buffer becomes a segment as it did during the original writes. A replica
    applies only the operations up to the global checkpoint and keeps the rest in its log.

    The final flush follows Elasticsearch. If a translog fsync failed before the last process ended, the page cache may
    show data that never reached the disk, and no newly acknowledged write may depend on that data.
    """
    replay = Replay(core.files, core.directory, core.manifest, is_new=core.counters.was_created)
    is_past_checkpoint = False
    with _BackgroundBuilder(core, maintainer) as builder:
        ends = () if following is None else {following.global_checkpoint, *following.lineage.term_ends()}
        for header, ids, rows, size in replay.operations(ends):
            last_seq_no = header.first_seq_no + len(ids) - 1
            if last_seq_no <= core.history.max_seq_no and replay.is_past_first:
                continue  # A replica logged it again when it started a new generation.
            if following is not None and not following.is_replicated(last_seq_no, header.primary_term):
                is_past_checkpoint = True
            if is_past_checkpoint:
                continue
            core.buffer_bytes_max = find_buffer_quota()
            with core.write_lock:
                writer.apply_logged(header, ids, rows, size)
            if core.state.active.buffered_bytes > core.buffer_bytes_max and not core.is_build_deferred:
                builder.build()
    core.log = ShardLog(core.files, core.directory, replay, max_seq_no=core.history.max_seq_no)
    core.health.is_open = True
    # Drop the memory maps of the translogs, so that a flush can free them.
    del replay
    follower = None
    if following is not None:
        core.role.is_primary = False
        follower = ShardFollower(core, writer, maintainer)
        follower.load(following)
    # Searches may have seen any of the replayed operations before the copy was closed.
    core.visibility.required_seq_no = core.history.max_seq_no
    maintainer.build_if_possible()
    # If the segment was built, there is nothing to index. Otherwise gets must find the rows in the buffer.
    writer.index_pending_rows()
    if core.log.operations and not core.is_build_deferred:
        with suppress(*DEFERRABLE_ERRORS):  # The translog stays, and a flush is tried again later.
            maintainer.flush()
    return follower


class _BackgroundBuilder:
    """Builds segments on a separate thread while replay keeps reading, because that takes twice as long as reading
    their records.

    Only one build runs at a time, so at most two buffers are in memory. A log that fits in one buffer starts no
    thread.
    """

    def __init__(self, core: ShardCore, maintainer: ShardMaintainer) -> None:
        self._core = core
        self._maintainer = maintainer
        self._threads = ThreadPoolExecutor(1, "replay")
        self._running: Future[None] | None = None

    def __enter__(self) -> _BackgroundBuilder:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        """Wait for the running build and raise its error, unless the replay has already failed."""
        self._threads.shutdown()
        if self._running is not None and kind is None:
            self._running.result()

    def build(self) -> None:
        """Start a background build, and return once the buffer is frozen or the build has given up.

        First waits for the previous build to finish, and raises its error if it failed.
        """
        if self._running is not None:
            self._running.result()
        is_frozen = threading.Event()
        self._running = self._threads.submit(self._build, is_frozen)
        is_frozen.wait()

    def _build(self, is_frozen: threading.Event) -> None:
        """Build a segment and start its write-back.

        Set ``is_frozen`` when the buffer is frozen, or at the end.
        """
        try:
            self._maintainer.build_if_possible(on_frozen=is_frozen.set)
            # Start write-back of the new segment now, so that the flush at the end of the replay has less to wait for.
            for live in self._core.state.segments[-1:]:
                self._core.files.begin_writing(self._core.directory / segment_name(live.segment.number) / COLUMNS)
        finally:
            is_frozen.set()


def _first_manifest(core: ShardCore, primary_term: int, *, is_primary: bool) -> Manifest:
    """Return the manifest of a new shard copy, which is empty unless it is the primary of a cold partition."""
    definition = core.layout.definition
    if is_primary and definition.cold is not None and definition.cold.is_remote:
        return msgspec.structs.replace(
            decode_payload(definition.cold.manifests[core.shard]),
            table_uuid=definition.uuid,
            allocation_id=core.allocation_id,
            revision=1,
            primary_term=primary_term,
            translog_generation=1,
        )
    return Manifest(
        table_uuid=core.layout.definition.uuid,
        shard=core.shard,
        allocation_id=core.allocation_id,
        revision=1,
        primary_term=primary_term,
        max_seq_no=-1,
        local_checkpoint=-1,
        translog_generation=1,
        next_segment=1,
    )
