"""Opens, closes and removes the shard copies of a node.

The copies share a committer for group commit, a column cache, and the memory for write buffers. Each copy has a
directory below the node's directory (``path.data/nodes/0``, whose lock file the cluster layer owns):

  indices/<table uuid>/<shard>/<allocation id>/
"""

from __future__ import annotations

import operator
import threading
import weakref
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from cratepy import limits
from cratepy.errors import CrateError, StaleRouting
from cratepy.model.catalog.schema import TableDefinition
from cratepy.runtime.clock import Clock
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.cold.cache import DiskCache
from cratepy.storage.cold.reader import ColdReader
from cratepy.storage.copy_history import CopyHistory, read_copy_history
from cratepy.storage.io.filesystem import FileSystem, RealFileSystem
from cratepy.storage.io.tracked_files import DeletedFiles, TrackedFiles
from cratepy.storage.kept_copies import KEPT_DIRECTORY, TABLES_DIRECTORY, keep_copy
from cratepy.storage.manifest import Manifest
from cratepy.storage.replica.follower import PrimaryHistory
from cratepy.storage.replica.incoming import INCOMING_SUFFIX, IncomingCopy
from cratepy.storage.shard import Shard
from cratepy.storage.shard_stats import SHARD_METRICS
from cratepy.storage.translog.committer import Committer

#: The least buffer that a shard gets, however many shards there are.
SHARD_BUFFER_BYTES_MIN: Final = 1 * limits.MIB
#: The quota of a write buffer with a head, however few such buffers there are.
HEAD_BYTES_MAX: Final = 256 * limits.MIB

_COLD_CACHE: Final = "cold-cache"


class ShardStore:
    """All shard copies of a node, and the resources that they share. Thread-safe."""

    def __init__(
        self, path: Path, *, clock: Clock, files: FileSystem | None = None, memory_bytes: int | None = None
    ) -> None:
        """Create the store. Write buffers, replays and the column cache each use at most an eighth of
        ``memory_bytes``, the process's memory limit.
        """
        self._path = path / TABLES_DIRECTORY
        self._memory_quota = None if memory_bytes is None else memory_bytes // 8
        self._clock = clock
        self._files = TrackedFiles(RealFileSystem() if files is None else files)
        self._cache = ColumnCache(self._cap_to_memory_quota(limits.COLUMN_CACHE_BYTES_MAX))
        #: Reads the files of cold partitions. On a simulated disk it uses no threads, whose order would vary.
        self.cold = ColdReader(
            DiskCache(self._files, path / _COLD_CACHE, memory_bytes=memory_bytes), has_threads=files is None
        )
        self._committer = Committer()
        self._shards: dict[tuple[str, int], Shard] = {}
        #: The copies that need attention. Periodic work looks only at these, however many idle copies there are.
        self._active: dict[tuple[str, int], Shard] = {}
        #: The metrics of each of the other copies, which do not change while it is idle, and their sums.
        self._idle_metrics: dict[tuple[str, int], tuple[int, ...]] = {}
        self._idle_totals = [0] * len(SHARD_METRICS)
        #: The idle copies that wait for their summaries.
        self._unsummarized: dict[tuple[str, int], Shard] = {}
        #: The tables that had a copy opened, closed or made idle since :meth:`take_changed_tables`.
        self._changed_tables: set[str] = set()
        self._before_opening: list[Callable[[Shard], None]] = []
        self._on_opened: list[Callable[[Shard], None]] = []
        self._by_table: dict[str, dict[int, Shard]] = {}
        #: Held while a copy of the shard is opened or closed. A replica may be asked to follow while it is being
        #: promoted, and both steps write files, which must not happen while the table's directory is being deleted.
        self._opening: dict[tuple[str, int], threading.Lock] = {}
        #: The shards that are being opened, whose replays share memory.
        self._replaying: set[tuple[str, int]] = set()
        #: The copies whose files are being received, by table uuid, shard and directory name.
        self._incoming = weakref.WeakValueDictionary[tuple[str, int, str], IncomingCopy]()
        #: The closed copies that something still refers to: those that were closed since the last call of
        #: :meth:`release_deleted_files`, and those from before it.
        self._closed, self._closed_earlier = weakref.WeakSet[Shard](), weakref.WeakSet[Shard]()
        #: The cached result of :meth:`shards`, reset when a copy is opened or closed.
        self._sorted: list[Shard] | None = None
        #: The active copies that have had a head of series, and the quota of each of the others.
        self._with_heads: set[tuple[str, int]] = set()
        self._buffer_quota = 0
        #: The memory of all heads at the last call of :meth:`share_head_memory`.
        self._head_bytes = 0
        #: The tables whose parent directories are known to be durable, except for directories created since.
        self._synced_tables: set[str] = set()
        #: True if the directory of all tables, and the entries it had at startup, are known to be durable.
        self._is_root_synced = False
        self._lock = threading.Lock()
        #: Shared by all shards; see :meth:`Shard.share_small_segment_lock`.
        self._small_segment_lock = threading.Lock()

    @property
    def path(self) -> Path:
        """Return the node's data directory, whose disk determines the free space."""
        return self._path.parent

    def open_shard(
        self,
        definition: TableDefinition,
        shard: int,
        allocation_id: str,
        *,
        primary_term: int,
        create: bool,
        following: PrimaryHistory | None = None,
        is_wanted: Callable[[], bool] = lambda: True,
    ) -> Shard:
        """Open a shard copy and replay its translog, first closing the shard's open copy if there is one.

        With ``create``, create an empty copy if none has this allocation id. ``following`` is the primary's history if
        the copy is opened as a replica. Blocks during the replay, without affecting other shards.

        ``is_wanted`` is called once no other thread is opening this shard; if it returns False, StaleRouting is raised.
        Also raises ShardFailed (corrupt or missing), OSError, and for a replica Diverged.
        """
        with self._get_opening_lock(definition.uuid, shard):
            if not is_wanted():
                raise StaleRouting(f"copy {allocation_id} of [{definition.name}][{shard}] is not wanted any more")
            self._replaying.add((definition.uuid, shard))
            try:
                return self._open_shard(
                    definition, shard, allocation_id, primary_term=primary_term, create=create, following=following
                )
            finally:
                self._replaying.discard((definition.uuid, shard))

    def _get_opening_lock(self, table_uuid: str, shard: int) -> threading.Lock:
        with self._lock:
            return self._opening.setdefault((table_uuid, shard), threading.Lock())

    def _open_shard(
        self,
        definition: TableDefinition,
        shard: int,
        allocation_id: str,
        *,
        primary_term: int,
        create: bool,
        following: PrimaryHistory | None,
    ) -> Shard:
        """Close any open copy of the shard, then open or create the copy with this allocation id."""
        self._close_shard(definition.uuid, shard)
        directory = self._path / definition.uuid / str(shard) / allocation_id
        self._files.make_directory(self._path)
        try:
            opened = Shard(
                definition,
                shard,
                allocation_id,
                directory=directory,
                files=self._files,
                clock=self._clock,
                cache=self._cache,
                cold_reader=self.cold,
                primary_term=primary_term,
                create=create,
                following=following,
                find_replay_quota=lambda: self._compute_buffer_quota(len(self._replaying)),
            )
            try:
                self._sync_parent_directories(directory, is_new=opened.was_created)
                if len(self._active) >= limits.ACTIVE_SHARDS_SOFT_MAX:
                    opened.make_idle()
            except OSError, CrateError:
                opened.close()
                raise
        except BaseException:
            # The next attempt will not regard the directories left by this one as new, so make it sync them all.
            self._synced_tables.discard(definition.uuid)
            self._is_root_synced = False
            raise
        opened.share_small_segment_lock(self._small_segment_lock)
        for listener in self._before_opening:
            listener(opened)
        with self._lock:
            self._shards[definition.uuid, shard] = opened
            self._by_table.setdefault(definition.uuid, {})[shard] = opened
            self._sorted = None
        update = partial(self._update_activity, (definition.uuid, shard))
        opened.watch(update)
        update()
        for listener in self._on_opened:
            listener(opened)
        return opened

    def before_opening(self, listener: Callable[[Shard], None]) -> None:
        """Register a listener like :meth:`on_opened`, which gets each copy before anybody else can find it."""
        self._before_opening.append(listener)

    def on_opened(self, listener: Callable[[Shard], None]) -> None:
        """Register a listener that is called with each copy that is opened, on the thread that opened it."""
        self._on_opened.append(listener)

    def _update_activity(self, key: tuple[str, int]) -> None:
        """Record whether the shard has an open copy that needs attention."""
        with self._lock:
            copy = self._shards.get(key)
            self._changed_tables.add(key[0])
            if copy is not None and copy.needs_attention:
                self._active[key] = copy
            else:
                self._active.pop(key, None)
            if key in self._active and self._active[key].has_had_head:
                self._with_heads.add(key)
            else:
                self._with_heads.discard(key)
            self._update_buffer_quotas(copy)
            self._track_idle_copy(key, None if key in self._active else copy)

    def _track_idle_copy(self, key: tuple[str, int], idle: Shard | None) -> None:
        """Note what a shard's idle copy adds to the metrics and whether it needs a summary, or that it has none."""
        self._unsummarized.pop(key, None)
        if key in self._idle_metrics:
            self._idle_totals = list(map(operator.sub, self._idle_totals, self._idle_metrics.pop(key)))
        if idle is not None:
            self._idle_metrics[key] = idle.metrics()
            self._idle_totals = list(map(operator.add, self._idle_totals, self._idle_metrics[key]))
            if idle.needs_summary:
                self._unsummarized[key] = idle

    def take_unsummarized(self) -> Shard | None:
        """Return an idle copy that needs a summary, if there is one. It comes again only after it has been active."""
        with self._lock:
            return self._unsummarized.popitem()[1] if self._unsummarized else None

    def sum_metrics(self) -> tuple[int, list[int]]:
        """Return the number of open copies and the sums of their ``SHARD_METRICS``, without visiting the idle ones."""
        with self._lock:
            count = len(self._shards)
            idle_totals = self._idle_totals
            active = list(self._active.values())
        return count, list(map(sum, zip(idle_totals, *(shard.metrics() for shard in active), strict=True)))

    def _sync_parent_directories(self, directory: Path, *, is_new: bool) -> None:
        """Sync the parent directories of a copy, because the process that created them may have been killed before
        doing so.

        This runs after the files are synced: one journal commit covers all earlier changes, so only the first sync
        costs anything.
        """
        of_shard, of_table = directory.parent, directory.parent.parent
        self._files.sync_directory(of_shard)
        is_first = of_table.name not in self._synced_tables
        if is_new or is_first:
            self._files.sync_directory(of_table)
        if is_first:
            if is_new or not self._is_root_synced:
                self._files.sync_directory(self._path)
            if not self._is_root_synced:
                self._files.sync_directory(self.path)
                self._is_root_synced = True
            self._synced_tables.add(of_table.name)

    def receive_copy(self, table_uuid: str, shard: int, allocation_id: str, manifest: Manifest) -> IncomingCopy:
        """Start receiving a copy's files from another node.

        Once they are complete, the copy is opened like any other.
        """
        directory = self._path / table_uuid / str(shard) / allocation_id
        incoming = IncomingCopy(self._files, directory, manifest, allocation_id=allocation_id)
        with self._lock:
            self._incoming[table_uuid, shard, allocation_id + INCOMING_SUFFIX] = incoming
        return incoming

    def shard(self, table_uuid: str, shard: int) -> Shard | None:
        """Return the open copy of a shard if it is the primary, otherwise None."""
        copy = self._shards.get((table_uuid, shard))
        return copy if copy is not None and copy.is_primary else None

    def copy(self, table_uuid: str, shard: int) -> Shard | None:
        """Return the open copy of a shard, whether primary or replica, or None."""
        return self._shards.get((table_uuid, shard))

    def shards(self) -> list[Shard]:
        """Return all open copies, including failed ones, sorted by table and shard number."""
        with self._lock:
            if self._sorted is None:
                self._sorted = [self._shards[key] for key in sorted(self._shards)]
            return self._sorted.copy()

    def active_shards(self) -> list[Shard]:
        """Return the open copies that need attention, which are all but the idle ones that are healthy."""
        with self._lock:
            return list(self._active.values())

    def take_changed_tables(self) -> set[str]:
        """Return the uuids of the tables whose local copies or row counts may have changed since the last call."""
        with self._lock:
            changed, self._changed_tables = self._changed_tables, set()
            return changed.union(uuid for uuid, _ in self._active)

    def shards_of(self, table_uuid: str) -> list[Shard]:
        """Return the open copies of one table, sorted by shard number."""
        with self._lock:
            shards = self._by_table.get(table_uuid, {})
            return [shards[number] for number in sorted(shards)]

    def on_committer_error(self, listener: Callable[[BaseException], None]) -> None:
        """Have ``listener`` called, on that thread, if a thread that syncs the translogs ends with an error."""
        self._committer.on_error = listener

    def update_definition(self, definition: TableDefinition) -> None:
        """Apply a new table definition to the table's open copies."""
        for shard in self.shards_of(definition.uuid):
            shard.update_definition(definition)

    def close_shard(self, table_uuid: str, shard: int) -> None:
        """Close the open copy of a shard, if there is one, and keep its files."""
        with self._get_opening_lock(table_uuid, shard):
            self._close_shard(table_uuid, shard)

    def close_copy(self, copy: Shard) -> None:
        """Close this copy and keep its files. Another copy of its shard that was opened meanwhile stays open."""
        with self._get_opening_lock(copy.table_uuid, copy.shard):
            if self.copy(copy.table_uuid, copy.shard) is copy:
                self._close_shard(copy.table_uuid, copy.shard)

    def _close_shard(self, table_uuid: str, shard: int) -> None:
        """Unregister and close the shard's open copy, if there is one. Its files stay on disk."""
        with self._lock:
            found = self._shards.pop((table_uuid, shard), None)
            if found is not None:
                of_table = self._by_table[table_uuid]
                del of_table[shard]
                if not of_table:
                    del self._by_table[table_uuid]
                self._sorted = None
        if found is not None:
            self._update_activity((table_uuid, shard))
            found.close()
            with self._lock:
                self._closed.add(found)

    def remove_copy(self, table_uuid: str, shard: int, allocation_id: str) -> bool:
        """Close a copy and delete its directory, identified as in :meth:`copies_on_disk`.

        Return False if it did not exist.
        """
        with self._lock:
            incoming = self._incoming.get((table_uuid, shard, allocation_id))
        if incoming is not None:
            incoming.close()
        with self._get_opening_lock(table_uuid, shard):
            copy = self.copy(table_uuid, shard)
            if copy is not None and copy.allocation_id == allocation_id:
                self._close_shard(table_uuid, shard)
            return self._remove(self._path / table_uuid / str(shard) / allocation_id)

    def copies_on_disk(self) -> list[tuple[str, int, str]]:
        """Return the (table uuid, shard, allocation id) of every copy that has files on this node."""
        found = []
        for uuid in self.table_uuids_on_disk():
            for shard in filter(str.isdecimal, self._list_names(self._path / uuid)):
                found += [(uuid, int(shard), name) for name in self._list_names(self._path / uuid / shard)]
        return found

    def read_history(self, table_uuid: str, shard: int, allocation_id: str) -> CopyHistory:
        """Return the history of a copy on this node, whether or not it is open. Raises ShardFailed and OSError."""
        with self._get_opening_lock(table_uuid, shard):
            copy = self.copy(table_uuid, shard)
            if copy is not None and copy.allocation_id == allocation_id and copy.failure is None:
                return copy.replication.copy_history()
            return read_copy_history(self._files, self._path / table_uuid / str(shard) / allocation_id)

    def keep_copy(
        self,
        definition: TableDefinition,
        shard: int,
        allocation_id: str,
        *,
        is_wanted: Callable[[], bool] = lambda: True,
    ) -> Path:
        """Close a copy, move it to where only an operator deletes it, and return its new directory.

        Raises StaleRouting if ``is_wanted`` returns False once no other thread is opening the shard, and OSError.
        """
        with self._get_opening_lock(definition.uuid, shard):
            if not is_wanted():
                raise StaleRouting(f"the routing of [{definition.name}][{shard}] has changed")
            copy = self.copy(definition.uuid, shard)
            if copy is not None and copy.allocation_id == allocation_id:
                self._close_shard(definition.uuid, shard)
            return keep_copy(self._files, self.path, definition, shard, allocation_id)

    def list_kept(self) -> list[Path]:
        """Return the paths of all that is kept for an operator (:mod:`cratepy.storage.kept_copies`)."""
        kept = self.path / KEPT_DIRECTORY
        return [kept / name for name in sorted(self._list_names(kept))]

    def remove_shard(self, table_uuid: str, shard: int) -> None:
        """Close a shard and delete all copies of it on this node."""
        self.close_shard(table_uuid, shard)
        self._remove(self._path / table_uuid / str(shard))

    def close_table(self, table_uuid: str) -> None:
        """Close a table's shards and keep their files."""
        for shard in self.shards_of(table_uuid):
            self.close_shard(table_uuid, shard.shard)

    def remove_table(self, table_uuid: str) -> None:
        """Close a table's shards and delete their files, including copies that are being opened or received.

        The deletion is not synced, because a journal commit for every DROP TABLE would delay the next statements. If a
        power cut brings files back, the next start deletes them, since it knows which tables were dropped.
        """
        with self._lock:
            incoming = [copy for key, copy in self._incoming.items() if key[0] == table_uuid]
            shards = sorted(shard for uuid, shard in self._opening if uuid == table_uuid)
        for copy in incoming:
            copy.close()
        with ExitStack() as locks:
            for shard in shards:
                locks.enter_context(self._get_opening_lock(table_uuid, shard))
                self._close_shard(table_uuid, shard)
            self._files.remove_tree(self.table_path(table_uuid))
        self._synced_tables.discard(table_uuid)
        with self._lock:
            for key in [key for key, opening in self._opening.items() if key[0] == table_uuid and not opening.locked()]:
                del self._opening[key]

    def table_path(self, table_uuid: str) -> Path:
        """Return the directory that holds a table's shards."""
        return self._path / table_uuid

    def table_uuids_on_disk(self) -> list[str]:
        """Return the uuids of all tables that have files on this node, whether or not they are open."""
        return self._list_names(self._path)

    def _list_names(self, directory: Path) -> list[str]:
        """Return the names in a directory, or none if it does not exist, as when another thread has just removed it."""
        try:
            return self._files.names(directory)
        except FileNotFoundError:
            return []

    def _remove(self, directory: Path) -> bool:
        """Delete a directory tree durably. Return False if it did not exist."""
        if not self._files.exists(directory):
            return False
        self._files.remove_tree(directory)
        self._files.sync_directory(directory.parent)
        return True

    def when_durable(self, shard: Shard, position: int, done: Callable[[BaseException | None], None]) -> None:
        """Call ``done`` on the committer's thread with None once ``position`` is durable, or with the ShardFailed
        error.

        ``done`` must be quick, because all writers of the node wait for it. Raises TooManyRequests.
        """
        self._committer.wait(shard, position, done)

    def on_commit(self, listener: Callable[[], None]) -> None:
        """Register a listener that is called on the committer's thread once after each group of ``done`` callbacks."""
        self._committer.listeners.append(listener)

    @property
    def has_deleted_files(self) -> bool:
        """Return True if :meth:`list_deleted_files` would find any."""
        return self._files.has_deleted

    @property
    def has_dropped_drafts(self) -> bool:
        """Return True if the caches may have rows of drafts for :meth:`release_deleted_files` to drop."""
        return self._cache.has_retired_keys

    def release_deleted_files(self) -> None:
        """Drop the references to replaced segments that do not belong to a reader. Call on a worker thread."""
        with self._lock:
            # A request that was under way when its copy was closed has until the next call to finish with it.
            closed = list(self._closed_earlier)
            self._closed_earlier, self._closed = self._closed, weakref.WeakSet()
        for shard in closed:
            shard.release_segments()
        for shard in self.active_shards():
            shard.release_expired_snapshots()
        self._cache.drop_retired()

    def list_deleted_files(self) -> DeletedFiles:
        """Return the files of shard copies and of the cache on disk that are deleted, but still mapped or open."""
        return self._files.list_deleted()

    @property
    def column_indexes(self) -> ColumnCache:
        """Return the node's cache of column indexes."""
        return self._cache.indexes

    @property
    def cached_bytes(self) -> int:
        """Return the bytes held by the caches of decoded columns and of their indexes."""
        return self._cache.cached_bytes + self._cache.indexes.cached_bytes

    @property
    def buffered_bytes(self) -> int:
        """Return the estimated memory of all buffered rows.

        Callers hold back writes above :attr:`buffered_bytes_max`. Stuck buffers are left out, so that they do not hold
        back other shards. Each of them is bounded by its own quota.
        """
        with self._lock:
            return sum(shard.buffered_bytes for shard in self._active.values() if not shard.is_buffer_stuck)

    @property
    def buffered_bytes_max(self) -> int:
        """Return the limit in bytes for the write buffers of all shards on this node."""
        return self._cap_to_memory_quota(limits.WRITE_BUFFER_BYTES_MAX)

    def _cap_to_memory_quota(self, size: int) -> int:
        """Return ``size``, capped at an eighth of the process's memory limit if there is one."""
        return size if self._memory_quota is None else min(size, self._memory_quota)

    def _compute_buffer_quota(self, copies: int) -> int:
        """Return how many bytes each of so many copies may buffer."""
        # Distribute only half of the memory, to leave room for frozen buffers that are being written.
        share = self.buffered_bytes_max // 2 // max(1, copies)
        return max(SHARD_BUFFER_BYTES_MIN, min(limits.SHARD_BUFFER_BYTES_MAX, share))

    def _update_buffer_quotas(self, opened: Shard | None) -> None:
        """Recompute each active shard's write buffer quota after a copy was opened, closed, woken or made idle."""
        share = self._compute_buffer_quota(len(self._active))
        if share != self._buffer_quota:
            self._buffer_quota = share
            for shard in self._active.values():
                if not shard.has_had_head:
                    shard.buffer_bytes_max = share
        elif opened is not None and not opened.has_had_head:
            opened.buffer_bytes_max = share
        if opened is not None and opened.has_had_head:
            self._set_head_quota(opened)

    def share_head_memory(self) -> None:
        """Recompute the quotas of the copies with heads from what they use now. Call this about once a second."""
        with self._lock:
            shards = [self._active[key] for key in self._with_heads]
            self._head_bytes = sum(shard.growing_bytes for shard in shards)
            for shard in shards:
                self._set_head_quota(shard)

    def _set_head_quota(self, shard: Shard) -> None:
        """Let a copy with a head use what the other such copies leave of half the memory, or else an equal share.

        A head needs many rows of each series, and one table often has most of a node's series. With 192 MB, a head
        beside five others of 2 MB each may grow to 182 MB, where an equal share would be 32 MB.
        """
        total = self.buffered_bytes_max // 2
        left_by_others = total - max(self._head_bytes - shard.growing_bytes, 0)
        equal_share = total // max(len(self._with_heads), 1)
        wanted = min(max(left_by_others, equal_share), HEAD_BYTES_MAX)
        shard.buffer_bytes_max = max(wanted, self._buffer_quota)

    def close(self) -> None:
        """Close every shard durably, then notify the remaining durability waiters."""
        for shard in self.shards():
            self.close_shard(shard.table_uuid, shard.shard)
        self._committer.close()
