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
from tests.simulation.nodes.node import ConnectionLost, Process
from tests.simulation.nodes.world import World

#: The time after the start of a fault by which the cluster has to serve again.
SETTLED_S: Final = 30.0
#: The time for one statement, unless the fault is one that makes work slower.
_STATEMENT_S: Final = 5.0
_Statement = Callable[[], Awaitable[object]]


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
        statements = [(node, statement) for node in ready for statement in self._list_statements(node)]
        if failure := await self._run_together(statements, statement_s):
            return failure
        for node in self._world.living:
            if node not in ready and node.is_ready and (problem := await _find_false_claim(node)):
                return f"{node.name} is not ready, but {problem}"
        return None

    def _list_statements(self, node: Process) -> list[_Statement]:
        appends = [partial(self._client.append, node, row) for row in range(SHARED_ROWS)]
        return [*appends, partial(self._client.read, node, 0), partial(node.sql, "SELECT count(*) FROM t")]

    async def _run_together(self, statements: list[tuple[Process, _Statement]], timeout_s: float) -> str | None:
        """Describe the first failure, if there is one. Like a real client, this leaves late statements running."""
        failures = dict.fromkeys(statements, "no answer")
        ended = trio.Semaphore(0)

        async def run(node: Process, statement: _Statement) -> None:
            try:
                await statement()
                del failures[node, statement]
            except (CrateError, ConnectionLost) as error:
                failures[node, statement] = repr(error)
            except Exception as error:
                self._world.fail(error)
            ended.release()

        for entry in statements:
            self._world.nursery.start_soon(run, *entry)
        with trio.move_on_after(timeout_s):
            for _ in statements:
                await ended.acquire()
        return next((f"{node.name} is ready, but gives {failure}" for (node, _), failure in failures.items()), None)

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
