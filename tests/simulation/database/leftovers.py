"""Ends a history by dropping all its data, and checks that the disks and the repository get their space back."""

from __future__ import annotations

import gc
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import trio

from cratepy.model.catalog.names import COMMIT_TABLE
from tests.crash.disk import DIRECTORY, SimulatedDisk
from tests.named_limits import limits
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.model import ORDERS_SCHEMA, Database
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.node import HOME

#: A killed node may leave a claim in the repository, which holds up the cleanup until it expires.
_CLEANUP_S: Final = 2 * limits.REPOSITORY_CLAIM_S
#: The refresh of a rollup pins segments for half a minute.
_RELEASE_S: Final = 15.0
_RELEASE_ROUNDS: Final = 4
_POLL_S: Final = 0.25
#: What a repository keeps without any snapshot or cold partition. A killed node's claim stays until the next cleanup.
_PERMANENT: Final = ("identity", "index", "claims")


async def check_for_leftovers(cluster: Cluster, database: Database) -> None:
    """Check that no deleted file is open. Then drop all snapshots and tables, and check that nothing stays of them."""
    await _check_open_files(cluster)
    for name in database.snapshots:
        await cluster.sql(f"DROP SNAPSHOT backups.{name}")
    for name in reversed(database.rollups):
        await cluster.sql(f"DROP MATERIALIZED VIEW IF EXISTS {name} CASCADE")
    for name in database.tables:
        await cluster.sql(f"DROP TABLE {name} CASCADE")
    if database.shipped_orders:
        await cluster.sql(f"DROP SCHEMA {ORDERS_SCHEMA} CASCADE")
    if left := await _wait_until_empty(partial(_list_node_files, cluster), _RELEASE_S):
        raise Violation(f"files stay without their table: {left}")
    await _check_open_files(cluster)
    if left := await _wait_until_empty(partial(_list_objects, cluster), _CLEANUP_S):
        raise Violation(f"objects stay in the repository: {left}")


async def _check_open_files(cluster: Cluster) -> None:
    """Check that deleted files are closed without a garbage collection, unless an error has held them."""
    for _ in range(_RELEASE_ROUNDS):
        if not await _wait_until_empty(partial(_list_deleted_open_files, cluster), _RELEASE_S):
            return
        _break_cycles_of_errors()
    if left := _list_deleted_open_files(cluster):
        raise Violation(f"deleted files stay open: {left}")


def _break_cycles_of_errors() -> None:
    """Free what only the tracebacks of forgotten errors hold, and leave all other reference cycles as they are.

    An error that passes through a future or a thread forms a cycle with its frames. A node leaves those to the
    garbage collector, which it runs when a deleted file stays open.
    """
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
    finally:
        gc.set_debug(0)
    for unreachable in gc.garbage:
        if issubclass(type(unreachable), BaseException):
            unreachable.__traceback__ = None
    gc.garbage.clear()


async def _wait_until_empty(list_left: Callable[[], Sequence[str]], wait_s: float) -> Sequence[str]:
    """Wait until nothing is left or the time is over, and return what is left."""
    with trio.move_on_after(wait_s):
        while list_left():  # noqa: ASYNC110 - disks announce nothing
            await trio.sleep(_POLL_S)
    return list_left()


def _list_deleted_open_files(cluster: Cluster) -> list[str]:
    return [path for process in cluster.processes for path in process.statements.store.list_deleted_files().paths]


def _list_node_files(cluster: Cluster) -> list[str]:
    folders = [f"{HOME}/nodes/0/{name}" for name in ("indices", "cold-cache")]
    paths = [path for process in cluster.processes for folder in folders for path in _list_files(process.disk, folder)]
    commits = cluster.state.table(COMMIT_TABLE)  # It belongs to the cluster, and outlasts all other tables.
    return [path for path in paths if commits is None or not path.startswith(commits.definition.uuid)]


def _list_objects(cluster: Cluster) -> list[str]:
    """Return the paths of the objects in all locations, as ``location/name``, except the permanent ones."""
    paths = _list_files(cluster.world.shared_disk, f"{HOME}/repositories")
    return [path for path in paths if path.split("/")[1] not in _PERMANENT]


def _list_files(disk: SimulatedDisk, folder: str) -> list[str]:
    """Return the paths of the files below a folder, relative to it."""
    paths = (path for path, inode in disk._names.items() if inode != DIRECTORY)
    return [path.removeprefix(f"{folder}/") for path in paths if path.startswith(f"{folder}/")]
