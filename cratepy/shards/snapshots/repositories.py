"""Opens the cluster's repositories on this node, and runs calls to them on dedicated threads with rate limits.

A slow repository server blocks only these threads. File transfers use one pool and metadata requests another.
"""

from __future__ import annotations

import logging
import weakref
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Final, Literal
from weakref import WeakValueDictionary

import trio

from cratepy import limits
from cratepy.cluster.metadata.snapshots import get_repository
from cratepy.errors import CrateError, RepositoryFailed, SQLParseError, StoreUnavailable
from cratepy.model.cluster.repositories import Repository, parse_repository_value
from cratepy.model.masking import mask_secrets
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_in_turns
from cratepy.shards.lifecycle.throttle import Throttle
from cratepy.shards.snapshots.locations import RepositoryLocations
from cratepy.storage.repository.directories import DirectoryStore
from cratepy.storage.repository.layout import SnapshotLibrary
from cratepy.storage.repository.object_store import ObjectStore
from cratepy.storage.repository.remote import RemoteStore
from cratepy.storage.repository.transfer import Pace

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)

#: Settings ``max_snapshot_bytes_per_sec`` and ``max_restore_bytes_per_sec`` of a repository: bytes a second of one
#: node; CrateDB's default.
REPOSITORY_BYTES_PER_S: Final = 40 * limits.MIB

Direction = Literal["max_snapshot_bytes_per_sec", "max_restore_bytes_per_sec"]


class Repositories:
    """This node's cache of open repositories, with their thread pools and throttles."""

    def __init__(
        self, *, cluster: ClusterService, clock: Clock, places: RepositoryLocations, outside: ExternalAccessPolicy
    ) -> None:
        self._outside = outside
        self._cluster = cluster
        self._clock = clock
        self._locations = places
        #: The open repositories by name, each with the definition that it was opened with.
        self._opened: dict[str, tuple[Repository, SnapshotLibrary]] = {}
        self._throttles: dict[tuple[str, str], Throttle] = {}
        self._metadata_threads = trio.CapacityLimiter(limits.REPOSITORY_THREADS_MAX)
        #: A transfer holds its thread while it is throttled, so each repository has its own threads.
        self._transfer_threads = WeakValueDictionary[str, trio.CapacityLimiter]()

    @property
    def has_requests(self) -> bool:
        """True while a task waits for a call to a repository."""
        return any(limiter.borrowed_tokens for limiter in (self._metadata_threads, *self._transfer_threads.values()))

    def get_library(self, name: str) -> SnapshotLibrary:
        """Return the snapshot library of the named repository, opening it if the repository is new or was altered.

        Call on any worker thread. Raises RepositoryUnknown or RepositoryFailed.
        """
        repository = get_repository(self._cluster.state, name)
        known, library = self._opened.get(name, (None, None))
        if library is None or known != repository:
            library = self.open(repository)
            self._opened[name] = repository, library
        return library

    def open(self, repository: Repository) -> SnapshotLibrary:
        """Open a repository without caching it. Call on any worker thread.

        Raises RepositoryFailed if this node may not use it or its settings are invalid.
        """
        try:
            for name, value in repository.settings.items():
                parse_repository_value(repository.type, name, value)
            return self._open_library(repository)
        except (SQLParseError, ValueError, OSError) as error:  # The last two are about a malformed path or URL.
            raise RepositoryFailed(f"[{repository.name}] invalid settings: {mask_secrets(str(error))}") from error

    def _open_library(self, repository: Repository) -> SnapshotLibrary:
        settings = repository.settings
        store: ObjectStore
        if repository.type == "fs":
            path = self._locations.resolve_directory(repository.name, str(settings["location"]))
            store = DirectoryStore(path, writer=self._clock.new_id(), files=self._locations.files)
        elif repository.type == "url":
            directory = self._locations.resolve_url_directory(repository.name, str(settings["url"]))
            store = (
                self._open_remote(repository)
                if directory is None
                else DirectoryStore(directory, writer=self._clock.new_id(), files=self._locations.files)
            )
            return SnapshotLibrary(store, is_indexed=directory is None)
        else:
            store = self._open_remote(repository)
        return SnapshotLibrary(store, is_compressed=settings.get("compress") is not False)

    def _open_remote(self, repository: Repository) -> RemoteStore:
        """Open a remote repository through its configured proxy, or one that enforces the access policy."""
        from cratepy.outbound.store_proxy import StoreProxy  # Most nodes never need an HTTP client.

        settings = repository.settings
        # The operator has allowed the address of a ``url`` repository in the node's settings.
        named_by = "superuser" if repository.type == "url" else repository.named_by
        if settings.get("proxy_type") in ("http", "socks"):
            # The node connects to the repository's own proxy only.
            host = self._outside.resolve(str(settings.get("proxy_host")), protocol="http", named_by=named_by)[0]
            scheme = "socks5" if settings["proxy_type"] == "socks" else "http"
            host = f"[{host}]" if ":" in host else host
            return RemoteStore(repository, proxy_url=f"{scheme}://{host}:{settings.get('proxy_port')}")
        proxy = StoreProxy(self._outside, named_by)
        try:
            store = RemoteStore(
                repository, proxy_url=proxy.url, proxy_failure=proxy.last_failure, is_denied=proxy.is_denied
            )
        except RepositoryFailed:
            proxy.close()
            raise
        weakref.finalize(store, proxy.close)
        return store

    async def run_in_thread[*Args, R](self, function: Callable[[*Args], R], *args: *Args) -> R:
        """Call a function that reads or writes repository metadata, on a thread of the metadata pool."""
        return await trio.to_thread.run_sync(function, *args, limiter=self._metadata_threads)

    async def run_read[*Args, R](self, function: Callable[[*Args], R], *args: *Args) -> R:
        """Like :meth:`run_in_thread` for a function that changes nothing. Cancelling does not wait for its request."""
        return await trio.to_thread.run_sync(function, *args, limiter=self._metadata_threads, abandon_on_cancel=True)

    async def run_transfer[*Args, R](self, name: str, function: Callable[[*Args], R], *args: *Args) -> R:
        """Call a function that uploads or downloads a file, on one of the named repository's threads."""
        threads = self._transfer_threads.setdefault(name, trio.CapacityLimiter(limits.REPOSITORY_THREADS_MAX))
        return await trio.to_thread.run_sync(function, *args, limiter=threads)

    async def transfer_all[T](self, transfer_one: Callable[[T], Awaitable[None]], files: Iterable[T]) -> None:
        """Call ``transfer_one`` for each file, several at a time.

        The first error cancels the remaining transfers and is raised.
        """
        await run_in_turns(files, transfer_one, tasks=limits.REPOSITORY_THREADS_MAX)

    def make_rate_limiter(self, name: str, direction: Direction) -> Pace:
        """Return a callback that enforces the repository's rate limit on this node. It is for functions run by
        :meth:`run_transfer`.

        The callback also aborts the transfer when its task is cancelled.
        """
        return lambda size: trio.from_thread.run(self.pace, name, direction, size)

    async def pace(self, name: str, direction: Direction, size: int) -> None:
        """Wait until the repository's rate limit allows this node to transfer ``size`` more bytes."""
        throttle = self._throttles.setdefault((name, direction), Throttle(burst_s=limits.REPOSITORY_BURST_S))
        repository = self._cluster.state.repositories.get(name)
        rate = None if repository is None else repository.settings.get(direction)
        await throttle.pace(size, rate=REPOSITORY_BYTES_PER_S if rate is None else int(rate))

    def mark_damaged(self, name: str, file: str) -> None:
        """Keep later snapshots from reusing a data file that was found damaged in the named repository.

        A read-only repository may be a second name for a writable one, so every writable one that has the file gets
        the mark. Call on a worker thread. Raises StoreUnavailable; other failures are only logged.
        """
        known = self._cluster.state.repositories
        writable = [repository.name for repository in known.values() if not repository.is_read_only]
        for target in [name] if name in writable else writable:
            try:
                library = self.get_library(target)
                if target == name or any(
                    stored.name == file for stored in library.store.names(file.rpartition("/")[0])
                ):
                    library.mark_damaged(file)
            except CrateError as error:
                if target == name and isinstance(error, StoreUnavailable):
                    raise
                logger.warning("cannot mark %s as damaged in repository [%s]: %s", file, target, error.message)
