"""Lets many clients of simulated nodes wait for one lock, in each way that SQL has, and counts the nodes' work."""

from __future__ import annotations

import itertools
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import CodeType

import trio

import cratepy
from tests.simulation.nodes.protocol_clients import PostgresClient
from tests.simulation.nodes.scenarios import wait_all_started, wait_members
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import World

_PACKAGE = str(Path(cratepy.__file__).parent)
_TOOL_ID = 4
#: The simulated time for which idle waiting is measured. It is longer than any interval at which a waiter might poll.
IDLE_S = 6.0
#: Each client sends its request so often, so that new requests meet those that have waited.
ROUNDS = 2

_SETUP = (
    "SET transactions = on",
    "CREATE TABLE t (id INT PRIMARY KEY, n INT) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)",
    "CREATE TABLE u (id INT PRIMARY KEY, name TEXT UNIQUE) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)",
    "CREATE TABLE child (id INT PRIMARY KEY, t_id INT REFERENCES parent) WITH (number_of_replicas = 0)",
    "INSERT INTO t VALUES (1, 0), (2, 0)",
    "INSERT INTO parent VALUES (1, 0)",
)
_PARENT = "CREATE TABLE parent (id INT PRIMARY KEY, n INT) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)"
_UPDATE = "UPDATE t SET n = n + 1 WHERE id = 1"
_UPSERT = "INSERT INTO t VALUES (1, 0) ON CONFLICT (id) DO UPDATE SET n = t.n + 1"
_LOCK_PARENT = "SELECT n FROM parent WHERE id = 1 FOR UPDATE"
_ADD_CHILD = "INSERT INTO child VALUES ({number}, 1)"
_ADVISORY = "SELECT pg_advisory_xact_lock(7)"


@dataclass(frozen=True)
class Contention:
    """A statement whose lock is held, and the requests that the waiting clients send, taking one kind each in turn.

    ``{number}`` stands for a number that no other client has. A request that begins with ``!`` has no transaction.
    """

    holder: str
    waiters: Sequence[str]


def _block(statement: str, end: str = "COMMIT") -> str:
    return f"BEGIN; {statement}; {end}"


CONTENTIONS = {
    "update": Contention(_UPDATE, [_block(_UPDATE)]),
    "update by search": Contention(_UPDATE, [_block("UPDATE t SET n = n + 1 WHERE id + 0 = 1")]),
    "for update": Contention(_UPDATE, [_block(f"SELECT n FROM t WHERE id = 1 FOR UPDATE; {_UPDATE}")]),
    "for share": Contention(_UPDATE, [_block("SELECT n FROM t WHERE id = 1 FOR SHARE"), _block(_UPDATE)]),
    "upsert": Contention(_UPDATE, [_block(_UPSERT)]),
    "primary key": Contention("INSERT INTO t VALUES (3, 0)", [_block("INSERT INTO t VALUES (3, 0)", "ROLLBACK")]),
    "unique key": Contention(
        "INSERT INTO u VALUES (0, 'a')", [_block("INSERT INTO u VALUES ({number}, 'a')", "ROLLBACK")]
    ),
    "parent": Contention(_LOCK_PARENT, [_block(_ADD_CHILD), _block(_LOCK_PARENT)]),
    "shared parent": Contention(_LOCK_PARENT, [_block(f"{_ADD_CHILD}; UPDATE parent SET n = n + 1 WHERE id = 1")]),
    "no block": Contention(_UPDATE, [_UPDATE]),
    "no transaction": Contention(_UPDATE, [f"!{_UPDATE}", f"!{_UPSERT}", _block(_UPDATE)]),
    "no transactions at all": Contention(_UPDATE, [f"!{_UPDATE}"]),
    "several rows": Contention(_UPDATE, ["!UPDATE t SET n = n + 1 WHERE id IN (1, 2)", _block(_UPDATE)]),
    "advisory": Contention(_ADVISORY, [_block(_ADVISORY)]),
    "shared advisory": Contention(_ADVISORY, [_block("SELECT pg_advisory_xact_lock_shared(7)"), _block(_ADVISORY)]),
}


@dataclass(slots=True)
class Work:
    """The calls, the resumed tasks and the rounds of loops in the product's code."""

    steps: int = 0


@contextmanager
def count_work(*, is_loop_only: bool = False) -> Iterator[Work]:
    loop = threading.get_ident()
    work, monitoring = Work(), sys.monitoring
    events = monitoring.events.PY_START, monitoring.events.PY_RESUME, monitoring.events.JUMP

    def count(code: CodeType, *_: int) -> object:
        if not code.co_filename.startswith(_PACKAGE):
            return monitoring.DISABLE
        work.steps += not is_loop_only or threading.get_ident() == loop
        return None

    monitoring.use_tool_id(_TOOL_ID, "contention")
    for event in events:
        monitoring.register_callback(_TOOL_ID, event, count)
    monitoring.set_events(_TOOL_ID, sum(events))
    try:
        yield work
    finally:
        monitoring.free_tool_id(_TOOL_ID)


def run_cluster(script: Callable[[World], Awaitable[None]], *, nodes: int) -> None:
    """Run a script against nodes that have the tables of the contentions."""

    async def start_and_run(world: World) -> None:
        for name in world.names:
            world.start(name)
        await wait_members(world, nodes)
        client = await connect(world, 0)
        for statement in (_PARENT, *_SETUP):
            await client.query(statement)
        await wait_all_started(world)
        with trio.fail_after(3_000):
            await script(world)

    world = World(2, nodes=nodes, make_process=ServingProcess)
    world.network.delay_s, world.sync_s = (0.0002, 0.001), 0.001
    world.run(start_and_run)


async def connect(world: World, number: int, user: str = "crate") -> PostgresClient:
    """Return a session with transactions. The clients with consecutive numbers are on different nodes."""
    client = PostgresClient(world.living[number % len(world.living)])
    await client.log_in(user)
    await client.query("SET transactions = on")
    return client


@dataclass(frozen=True)
class Costs:
    """The work for a second in which all clients wait, and for each request once the lock is released."""

    idle: float
    request: float


class Crowd:
    """Clients on all nodes in turn."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._clients: list[PostgresClient] = []
        self._numbers = itertools.count(1)

    async def measure(self, contention: Contention, count: int, *, idle_s: float = IDLE_S) -> Costs:
        """Let so many clients wait, and then finish. Raises Refused if a request fails."""
        while len(self._clients) <= count:
            self._clients.append(await connect(self._world, len(self._clients)))
        holder, *waiters = self._clients[: count + 1]
        await holder.query(f"BEGIN; {contention.holder}")
        with trio.fail_after(600):
            async with trio.open_nursery() as nursery:
                for index, client in enumerate(waiters):
                    # Dividing first gives each kind clients on all nodes.
                    kind = contention.waiters[index // len(self._world.living) % len(contention.waiters)]
                    nursery.start_soon(_send, client, kind, list(itertools.islice(self._numbers, ROUNDS)))
                await trio.sleep(2)
                with count_work() as idle:
                    await trio.sleep(idle_s)
                assert len(nursery.child_tasks) == count, "all clients have to wait"
                with count_work() as busy:
                    await holder.query("ROLLBACK")
                    while nursery.child_tasks:  # noqa: ASYNC110 - the count has to end inside the nursery
                        await trio.sleep(0.01)
        return Costs(idle.steps / IDLE_S, busy.steps / count / ROUNDS)


async def _send(client: PostgresClient, request: str, numbers: Sequence[int]) -> None:
    if request.startswith("!"):
        await client.query("SET transactions = off")
    for number in numbers:
        # Sent at once, the statements of a block could all run before any other client gets to see its lock.
        for statement in request.removeprefix("!").format(number=number).split("; "):
            await client.query(statement)
    if request.startswith("!"):
        await client.query("SET transactions = on")
