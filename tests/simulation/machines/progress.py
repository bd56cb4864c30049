"""Checks, as a client behind a load balancer would, that a cluster works while one of its machines has a fault."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

import trio

from cratepy.errors import CrateError
from cratepy.server.http.readiness import unready_reason
from tests.simulation.nodes.clients import SHARED_ROWS, Client
from tests.simulation.nodes.ledger import Ledger, Violation
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.world import World

#: The time after the start of a fault by which the cluster has to serve again.
SETTLED_S: Final = 30.0
#: The time for one statement, unless the fault is one that makes work slower.
_STATEMENT_S: Final = 5.0


class Progress:
    def __init__(self, world: World, ledger: Ledger) -> None:
        self._world = world
        self._client = Client(world, ledger, 9)

    async def require(self, *, serving: int, within_s: float = 0.0, statement_s: float = _STATEMENT_S) -> None:
        """Raise Violation unless so many nodes serve every shard, and each other node says that it cannot."""
        deadline = self._world.now() + within_s
        while problem := await self._find_problem(serving, statement_s):
            if self._world.now() + 1 > deadline:
                raise Violation(f"no progress while the fault lasts: {problem}")
            await trio.sleep(1)

    async def _find_problem(self, serving: int, statement_s: float) -> str | None:
        ready = [node for node in self._world.living if unready_reason(node.cluster, "joined") is None]
        if len(ready) < serving:
            return f"only {[node.name for node in ready]} are ready"
        failures: list[str] = []

        async def attempt(node: Process, statement: Callable[[], Awaitable[object]]) -> None:
            try:
                with trio.fail_after(statement_s):
                    await statement()
            except (CrateError, trio.TooSlowError) as error:
                failures.append(f"{node.name} is ready, but a statement ends with {error!r}")

        async with trio.open_nursery() as nursery:
            for node in ready:
                for row in range(SHARED_ROWS):
                    nursery.start_soon(attempt, node, partial(self._client.append, node, row))
                nursery.start_soon(attempt, node, partial(self._client.read, node, 0))
                nursery.start_soon(attempt, node, partial(node.sql, "SELECT count(*) FROM t"))
        if failures:
            return failures[0]
        for node in self._world.living:
            if node not in ready and node.is_ready and (problem := await _find_false_claim(node)):
                return f"{node.name} is not ready, but {problem}"
        return None

    @contextmanager
    def limit_departures(self, count: int) -> Iterator[None]:
        """Raise Violation if the master removes nodes more often than this during the block."""
        before = len(self._world.departures)
        yield
        if len(departures := self._world.departures[before:]) > count:
            raise Violation(f"the master has removed {', then '.join(departures)}")


async def _find_false_claim(node: Process) -> str | None:
    if {color for (color,) in await node.sql("SELECT health FROM sys.health")} != {"RED"}:
        return "its sys.health is not RED"
    try:
        await node.sql("SELECT count(*) FROM t")
    except CrateError:
        return None
    return "it counts its outdated rows"
