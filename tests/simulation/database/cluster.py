"""Gives the steps and the checks their access to the simulated nodes: connections, restarts and waiting."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import trio

from cratepy.model.cluster.state import ClusterState
from tests.simulation.database.disks import Disks
from tests.simulation.database.model import SUPERUSER
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.node import HOME
from tests.simulation.nodes.protocol_clients import HttpClient, PostgresClient
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import World

REPOSITORY_PATH: Final = HOME / "repositories" / "backups"
#: The simulated time after which a condition counts as never met.
_WAIT_S: Final = 90.0
_POLL_S: Final = 0.05


class Cluster:
    """The nodes of one history. Every request goes to a node that the seed chooses."""

    def __init__(self, world: World, disks: Disks) -> None:
        self.world, self.disks = world, disks
        self.chance = world.chance.stream("clients")
        self._idle: dict[tuple[str, str], HttpClient] = {}
        #: The number of clusters that have been lost.
        self._generation = 0
        self._assign_zones()

    @property
    def processes(self) -> list[ServingProcess]:
        return self.world.living  # type: ignore[return-value]

    @property
    def state(self) -> ClusterState:
        """The newest cluster state that a node has."""
        return max((process.cluster.state for process in self.processes), key=lambda state: state.version)

    async def start(self) -> None:
        """Start the nodes that are not running, and wait until they serve all shards."""
        for name in self.world.names:
            self.world.start(name)
        await self.wait_until(self._has_formed, "the nodes form no cluster")
        await self.wait_for_disk_reports()
        await self.wait_until_settled()

    async def replace_nodes(self, count: int | None = None, *, downtime_s: float = 0) -> None:
        """Lose the cluster, and start an empty one whose nodes have other names, zones and disks."""
        self._generation += 1
        self.world.replace_nodes(f"g{self._generation}n{number}" for number in range(count or len(self.world.names)))
        self._assign_zones()
        self.disks.renew()
        await trio.sleep(downtime_s)
        await self.start()

    def _assign_zones(self) -> None:
        """Give each node a zone of its own, and an attribute whose name no other generation has."""
        for name in self.world.names:
            self.world.attributes[name] = {"zone": f"zone-{name}", f"rack{self._generation}": name}

    async def wait_for_disk_reports(self) -> None:
        """Wait until every node has reported the level that its disk has."""

        def has_reported(process: ServingProcess) -> bool:
            return self.state.full_disks.get(process.cluster.node_id, "") == self.disks.level

        await self.wait_until(lambda: all(map(has_reported, self.processes)), "a node does not report its disk")

    async def wait_until(self, condition: Callable[[], object], otherwise: str) -> None:
        with trio.move_on_after(_WAIT_S):
            while not condition():  # noqa: ASYNC110 - nodes announce nothing to the test
                await trio.sleep(_POLL_S)
            return
        raise Violation(otherwise)

    async def wait_until_settled(self) -> None:
        """Wait until all nodes have the same state, every primary is started, and no table is being resized."""
        await self.wait_until(self._has_formed, "the nodes do not agree on a cluster state")
        await self.wait_until(self._has_primaries, "a table stays RED")
        await self.wait_until(
            lambda: self._has_primaries() and not any(map(_is_resized, self.state.tables.values())),
            "a resize or rewrite does not end",
        )

    def _has_formed(self) -> bool:
        states = [one.cluster.state for one in self.processes if one.is_ready and one.cluster.has_master]
        count = len(self.world.names)
        return len(states) == len(states and states[0].nodes) == count and len({one.version for one in states}) == 1

    def _has_primaries(self) -> bool:
        return self._has_formed() and all(
            routing.primary is not None for table in self.state.tables.values() for routing in table.routing
        )

    # --- clients -----------------------------------------------------------------------------------------------------

    async def post(self, path: str, body: bytes, headers: dict[str, str], *, user: str = SUPERUSER) -> bytes:
        """Send an HTTP request and return the body of its reply. Raise Refused or ConnectionLost."""
        self.world.record_event(user, f"posts to {path}: {body[:300]!r}")
        return await self._request(user, lambda client: client.post(path, body, headers))

    async def ask(self, statement: str, *, user: str = SUPERUSER, **arguments: Any) -> dict[str, Any]:
        """Return the reply of ``/_sql``. Raise Refused or ConnectionLost."""
        self.world.record_event(user, f"{statement[:400]} {str(arguments or '')[:300]}")
        return await self._request(user, lambda client: client.sql(statement, **arguments))

    async def sql(self, statement: str, *, user: str = SUPERUSER, **arguments: Any) -> list[list[Any]]:
        """Return the rows of a statement. Raise Refused or ConnectionLost."""
        return (await self.ask(statement, user=user, **arguments)).get("rows", [])

    async def sql_with_size(self, statement: str, size_bytes: int) -> None:
        """Run a statement with a size in the place of ``{size}``. Raise Refused or ConnectionLost.

        The size is left out of the history's digest, because text indexes differ by a few bytes from run to run.
        """
        self.world.record_event(SUPERUSER, statement)
        await self._request(SUPERUSER, lambda client: client.sql(statement.format(size=f"'{size_bytes}b'")))

    async def _request(self, user: str, send: Callable[[HttpClient], Any]) -> Any:
        process = self.chance.choice(self.processes)
        client = self._idle.pop((process.name, user), None)
        if client is None or client.connection.is_closed:
            client = HttpClient(process, user)
        try:
            return await send(client)
        except trio.Cancelled:
            client.connection.close()  # The next request would otherwise get the reply to this one.
            raise
        finally:
            if user == SUPERUSER:  # The connection of any other user would outlive DROP USER.
                self._idle[process.name, user] = client
            else:
                client.connection.close()

    async def connect_postgres(self, user: str = SUPERUSER) -> PostgresClient:
        """Open a connection of the PostgreSQL protocol, which the caller closes."""
        client = PostgresClient(self.chance.choice(self.processes))
        await client.log_in(user)
        return client


def _is_resized(table: Any) -> bool:
    return table.definition.resize is not None and not table.definition.resize.failure
