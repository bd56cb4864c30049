"""Runs a fixed script of statements on in-process nodes, for tests that need one exact interleaving and no faults."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final
from unittest import mock

import trio

from cratepy.cluster.options import ClusterOptions
from cratepy.cluster.service import ClusterService
from cratepy.execution.multi_step import collect_rows
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.clock import SystemClock
from cratepy.server.statement_services import StatementServices
from cratepy.shards.snapshots.locations import RepositoryLocations
from cratepy.statements.session.session import Session
from tests.named_limits import limits
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.world import World

#: In simulated seconds.
_SCRIPT_TIMEOUT_S: Final = 300.0


def run_script(script: Callable[..., Awaitable[None]], *, nodes: int = 1) -> None:
    """Start a simulated cluster and call the script with its processes."""

    async def start_and_run(world: World) -> None:
        for name in world.names:
            world.start(name)
        while not all(process.is_ready for process in world.living):  # noqa: ASYNC110 - nodes do not signal it
            await trio.sleep(0.1)
        with trio.fail_after(_SCRIPT_TIMEOUT_S):
            await script(*world.living)

    World(1, nodes=nodes).run(start_and_run)


class LocalNode:
    """A single node in the test's process that has real threads and files."""

    def __init__(self, path: Path) -> None:
        options = ClusterOptions(
            data_path=path,
            node_name="local",
            bind_host="127.0.0.1",
            publish_host="127.0.0.1",
            transport_ports=(0,),
            seed_hosts=(),
            initial_master_nodes=("local",),
        )
        clock = SystemClock()
        self.cluster = ClusterService(options, clock=clock)
        self.statements = StatementServices(
            self.cluster,
            path=path / "nodes" / "0",
            spill_path=path / "spill",
            clock=self.cluster.time,
            memory_bytes=1024 * limits.MIB,
            places=RepositoryLocations((path / "repositories",)),
        )

    async def sql(self, text: str) -> Any:
        """Return the rows of a statement, or its row count."""
        session = Session(self.statements.for_sessions, user="crate", aborts_transactions=False)
        result = await session.execute(await session.compile(text))
        return result.rowcount if result.columns is None else await collect_rows(result)


def run_local_script(script: Callable[..., Awaitable[None]], *paths: Path) -> None:
    """Start a :class:`LocalNode` in each directory, as a cluster of its own, and call the script with them."""

    async def start_and_run() -> None:
        nodes = [LocalNode(path) for path in paths]
        try:
            async with trio.open_nursery() as nursery:
                for node in nodes:
                    await nursery.start(node.statements.execution.run)
                    nursery.start_soon(node.statements.backups.run)
                    await nursery.start(node.cluster.run)
                    await node.cluster.wait_for(lambda state: state.version > 0, timeout_s=_SCRIPT_TIMEOUT_S)
                await script(*nodes)
                nursery.cancel_scope.cancel()
        finally:
            for node in nodes:
                node.statements.store.close()

    trio.run(start_and_run)


async def fetch(node: Process | LocalNode, query: str) -> list[tuple[object, ...]]:
    """Return the rows of a query as tuples."""
    return [tuple(row) for row in await node.sql(query)]


@contextmanager
def lagging(node: Process) -> Iterator[None]:
    """Keep new cluster states from becoming visible on a node until the block ends."""
    held: list[ClusterState] = []
    with mock.patch.object(node.cluster, "_set_visible_state", held.append):
        yield
    if held:
        node.cluster._set_visible_state(held[-1])
