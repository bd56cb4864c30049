"""Runs a small cluster in one process, with real shards and write services and a fake cluster service, transport and
engine.

The fake engine evaluates the few operators that the tests use, row by row; the real engine has its own tests. The fake
transport passes requests between nodes and can lose requests or replies.
"""

from __future__ import annotations

import inspect
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pyarrow as pa
import trio
import trio.testing

from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.transport.progress import Progress
from cratepy.errors import (
    Condition,
    CrateError,
    PeerUnavailable,
    RequestTimeout,
    RowDivisionByZero,
)
from cratepy.execution.external.files.local_copy import LocalCopy
from cratepy.execution.results import Result
from cratepy.execution.scan.key_reads import KeyReads
from cratepy.execution.scan.row_reader import RowReader
from cratepy.execution.scan.table_counts import TableCounts
from cratepy.execution.writes.routing.pending import Outcome
from cratepy.execution.writes.write_service import WriteService
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import CheckConstraint, ColumnDefinition, TableDefinition
from cratepy.model.cluster.commands import AddColumns
from cratepy.model.cluster.state import ClusterState, NodeInfo, ShardCopy, ShardRouting, TableState
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal, Parameter
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL
from cratepy.runtime.future import Future
from cratepy.shards.lifecycle.workers import Workers
from cratepy.shards.primary.durability import Durability
from cratepy.shards.reading.searchable_copies import SearchableCopies
from cratepy.storage.io.filesystem import AppendFile, FileSystem, RealFileSystem
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore
from cratepy.types.arrow import from_arrow, to_arrow
from cratepy.types.data_types import BIGINT, BOOLEAN, INTEGER, TEXT, DataType
from tests.fake_clock import FakeClock

NAME = RelationName("doc", "t")


# --- expressions -----------------------------------------------------------------------------------------------------


class FakeEngine:
    """Implements Engine.evaluate for a few operators, and counts its calls."""

    def __init__(self) -> None:
        self.calls = 0

    def evaluate(self, items: tuple[Item, ...], batch: pa.RecordBatch, context: StatementContext) -> pa.RecordBatch:
        self.calls += 1
        arrays = []
        for item in items:
            values = [_value(item.expression, batch, row, context) for row in range(batch.num_rows)]
            arrays.append(to_arrow(values, item.expression.type))
        return pa.RecordBatch.from_arrays(arrays, names=[f"c{item.id}" for item in items])


def _value(expression: Expression, batch: pa.RecordBatch, row: int, context: StatementContext) -> Any:
    match expression:
        case Literal():
            return expression.value
        case Parameter():
            return context.parameters[expression.index]
        case Column():
            return from_arrow(batch.column(f"c{expression.id}").slice(row, 1), expression.type)[0]
        case Cast():
            return _value(expression.argument, batch, row, context)
        case Call():
            arguments = [_value(argument, batch, row, context) for argument in expression.arguments]
            if None in arguments:
                return None
            match expression.function:
                case "op_+":
                    return arguments[0] + arguments[1]
                case "op_>":
                    return arguments[0] > arguments[1]
                case "op_=":
                    return arguments[0] == arguments[1]
                case "op_||":
                    return arguments[0] + arguments[1]
                case "op_/":
                    if arguments[1] == 0:
                        raise RowDivisionByZero("/ by zero")
                    return arguments[0] // arguments[1]
    raise NotImplementedError(str(expression))


def literal(value: Any, data_type: DataType) -> Literal:
    return Literal(value, data_type)


def call(function: str, data_type: DataType, *arguments: Expression) -> Call:
    return Call(function, arguments, data_type)


def greater(left: Expression, right: int) -> Call:
    return call("op_>", BOOLEAN, left, literal(right, INTEGER))


# --- tables ----------------------------------------------------------------------------------------------------------


def column(oid: int, name: str, data_type: DataType, **more: Any) -> ColumnDefinition:
    return ColumnDefinition(oid=oid, name=name, type=data_type, **more)


ID = column(1, "id", INTEGER)
TABLE = (ID, column(2, "a", TEXT), column(3, "n", BIGINT))


def table(
    columns: tuple[ColumnDefinition, ...] = TABLE,
    *,
    key: tuple[str, ...] = ("id",),
    shards: int = 3,
    clustered_by: str | None = None,
    checks: tuple[CheckConstraint, ...] = (),
) -> TableDefinition:
    return TableDefinition(
        name=NAME,
        uuid="table-1",
        oid=100,
        columns=columns,
        primary_key=key,
        clustered_by=clustered_by,
        shards=shards,
        routing_shards=shards,
        checks=checks,
    )


def context(*parameters: Any, job_id: str = "job-1") -> StatementContext:
    return StatementContext(
        job_id=job_id, handler_id="n1", user="crate", text="", now_ms=1_700_000_000_000, parameters=parameters
    )


# --- nodes -----------------------------------------------------------------------------------------------------------

Handler = Callable[[str, Any], Awaitable[Any]]


class FakeTransport:
    """Delivers requests to other nodes, encoded and decoded as on the wire.

    ``faults`` are consumed in order: ``lost`` (the request never arrives), ``no_reply`` (it is executed, then the
    connection breaks), ``late`` (it is executed, then times out) and ``dies`` (like ``no_reply``, but also calls
    ``on_death``).
    """

    def __init__(self, node_id: str, network: dict[str, FakeTransport]) -> None:
        self.node_id = node_id
        self.network = network
        self.handlers: dict[str, tuple[type, Handler]] = {}
        self.faults: list[str] = []
        #: Called when the receiving node dies before its reply is sent.
        self.on_death: Callable[[], None] = lambda: None
        self.requests: list[tuple[str, str, Any]] = []
        self.progress = Progress()
        self.measure_silence_of_all = self.progress.measure_silence
        network[node_id] = self

    def register(self, action: str, request_type: type, handler: Handler, **_: bool) -> None:
        self.handlers[action] = (request_type, handler)

    def is_reachable(self, node_id: str) -> bool:
        return True

    def is_connected(self, node_id: str) -> bool:
        return True

    def message_version(self, node_id: str) -> int:
        return PROTOCOL_LEVEL

    def notify(self, node_id: str, action: str, request: Any) -> None:
        if node_id in self.network:
            self.network[node_id].handlers[action][1](self.node_id, request)

    def request_nowait(self, node_id: str, action: str, request: Any, *, reply_type: Any) -> Future[Any]:
        """Send a request from a background task, and return its pending reply."""
        reply: Future[Any] = Future()

        async def ask() -> None:
            try:
                reply.complete(await self.request(node_id, action, request, reply_type=reply_type))
            except (CrateError, Condition) as error:
                reply.fail(error)

        trio.lowlevel.spawn_system_task(ask)
        return reply

    async def request(
        self, node_id: str, action: str, request: Any, *, reply_type: Any = None, timeout_s: float = 30.0
    ) -> Any:
        await trio.lowlevel.checkpoint()
        self.requests.append((node_id, action, request))
        fault = self.faults.pop(0) if self.faults else ""
        if fault == "lost" or node_id not in self.network:
            raise PeerUnavailable(node_id, sent=False)
        request_type, handler = self.network[node_id].handlers[action]
        received = msgspec.msgpack.decode(msgspec.msgpack.encode(request), type=request_type)
        reply = handler(self.node_id, received)
        if isinstance(reply, Future):
            reply = await reply.wait()
        elif inspect.iscoroutine(reply):
            reply = await reply
        if fault == "dies":
            self.on_death()
        if fault in ("no_reply", "dies"):
            raise PeerUnavailable(node_id, sent=True)
        if fault == "late":
            raise RequestTimeout(node_id)
        return msgspec.msgpack.decode(msgspec.msgpack.encode(reply), type=reply_type)


class FakeCluster:
    """One node's cluster service. All nodes share one state object, so they all see a change immediately."""

    def __init__(self, node_id: str, transport: FakeTransport, shared: SharedState) -> None:
        self.node_id = node_id
        self.transport = transport
        self.has_master = True
        self.is_cut_off = self.allows_stale_reads = False
        self.has_lease = self.may_read = True
        self.on_inferred_change: list[Callable[[Any], None]] = []
        self._shared = shared

    @property
    def state(self) -> ClusterState:
        return self._shared.state

    async def submit(self, command: Any, *, timeout_s: float = 30.0) -> ClusterState:
        await trio.lowlevel.checkpoint()
        return self._shared.apply(command)

    async def wait_for(self, predicate: Callable[[ClusterState], bool], *, timeout_s: float) -> ClusterState:
        while not predicate(self.state):
            await self._shared.wait_changed()
        return self.state


class SharedState:
    def __init__(self, state: ClusterState, stores: list[ShardStore]) -> None:
        self.state = state
        self.stores = stores
        self.commands: list[Any] = []
        self._changed = trio.Event()

    async def wait_changed(self) -> None:
        await self._changed.wait()

    def publish(self, state: ClusterState) -> ClusterState:
        self.state = msgspec.structs.replace(state, version=self.state.version + 1)
        changed, self._changed = self._changed, trio.Event()
        changed.set()
        return self.state

    def apply(self, command: Any) -> ClusterState:
        self.commands.append(command)
        assert isinstance(command, AddColumns)
        state = apply(self.state, command)
        definition = state.tables[command.table_uuid].definition
        for store in self.stores:
            store.update_definition(definition)
        return self.publish(state)


class Node:
    def __init__(
        self,
        node_id: str,
        path: Path,
        network: dict[str, FakeTransport],
        queries: Queries,
        files: FileSystem | None = None,
    ) -> None:
        self.node_id = node_id
        self.clock = FakeClock(seed=sum(map(ord, node_id)))
        self.store = ShardStore(path / node_id, clock=self.clock, files=files)
        self.transport = FakeTransport(node_id, network)
        self.engine = FakeEngine()
        self.queries = queries
        self.cluster: Any = None
        self.writes: Any = None
        self.key_reads: Any = None
        self.copies: Any = None
        self.counts: Any = None

    def start(self, shared: SharedState) -> None:
        self.cluster = FakeCluster(self.node_id, self.transport, shared)
        durability = Durability(self.store)
        reader = RowReader(cluster=self.cluster, store=self.store, durability=durability)
        self.key_reads = KeyReads(cluster=self.cluster, reader=reader, engine=self.engine, workers=Workers())
        self.counts = TableCounts(cluster=self.cluster, copies=SearchableCopies(cluster=self.cluster, store=self.store))
        self.writes = WriteService(
            counts=self.counts,
            cluster=self.cluster,
            store=self.store,
            engine=self.engine,  # type: ignore[arg-type]
            run_query=self.queries.run,
            show_everywhere=_is_alone,
            durability=durability,
            reader=reader,
            key_reads=self.key_reads,
            clock=self.clock,
        )
        self.copies = LocalCopy(cluster=self.cluster, blocks=self.writes.blocks, outside=ExternalAccessPolicy())
        self.writes.register()
        self.key_reads.register()
        self.counts.register()


class Queries:
    """A fake ``run_query`` that returns preset batches, whatever the plan is."""

    def __init__(self) -> None:
        self.batches: list[pa.RecordBatch] = []
        self.columns: tuple[Any, ...] = ()

    async def run(self, _plan: Any, _context: StatementContext, _write: Any = None) -> Result:
        return Result(columns=self.columns, batches=list(self.batches))


class Cluster:
    """The nodes n1, n2, … with the table's shards spread over those named in ``owners``."""

    def __init__(self, nodes: list[Node], shared: SharedState, definition: TableDefinition) -> None:
        self.nodes = nodes
        self.shared = shared
        self.uuid = definition.uuid
        self.first = nodes[0]

    @property
    def definition(self) -> TableDefinition:
        return self.shared.state.tables[self.uuid].definition

    def rows(self, sources: Sequence[str] = ("c1", "c2", "c3")) -> list[tuple[Any, ...]]:
        """Build segments of the buffered rows, and return all rows of the table, sorted by ``repr``."""
        found: list[tuple[Any, ...]] = []
        for node in self.nodes:
            for shard in node.store.shards():
                shard.build_segment()
                for batch in shard.scan(sources):
                    found.extend(zip(*(column.to_pylist() for column in batch.columns), strict=True))
        return sorted(found, key=repr)


@asynccontextmanager
async def open_cluster(
    path: Path,
    definition: TableDefinition | None = None,
    *,
    nodes: int = 1,
    owners: Sequence[str] = ("n1",),
    files: FileSystem | None = None,
) -> AsyncIterator[Cluster]:
    definition = table() if definition is None else definition
    network: dict[str, FakeTransport] = {}
    queries = Queries()
    members = [Node(f"n{i + 1}", path, network, queries, files) for i in range(nodes)]
    by_id = {node.node_id: node for node in members}
    routing = []
    for shard in range(definition.shards):
        owner = owners[shard % len(owners)]
        by_id[owner].store.open_shard(definition, shard, f"a{shard}", primary_term=1, create=True)
        copy = ShardCopy(allocation_id=f"a{shard}", node_id=owner, is_primary=True, state="started")
        routing.append(ShardRouting(shard=shard, primary_term=1, in_sync=(f"a{shard}",), copies=(copy,)))
    state = ClusterState(
        version=1,
        nodes={
            n: NodeInfo(id=n, name=n, ephemeral_id=f"{n}-1", host="", transport_port=0, http_port=0, psql_port=0)
            for n in by_id
        },
        tables={definition.uuid: TableState(definition, tuple(routing))},
    )
    shared = SharedState(state, [node.store for node in members])
    for node in members:
        node.start(shared)
    try:
        yield Cluster(members, shared, definition)
    finally:
        for node in members:
            await trio.to_thread.run_sync(node.store.close)


def values_plan(
    rows: Sequence[Sequence[Any]], definition: TableDefinition, targets: Sequence[str] | None = None, **more: Any
) -> Any:
    """Return the plan of an INSERT … VALUES with literals of the targets' types."""
    from cratepy.model.plan.plans import InsertPlan

    names = tuple(targets or (c.name for c in definition.columns[: len(rows[0])]))
    types = []
    for name in names:
        found = definition.column(name)
        assert found is not None
        types.append(found.type)
    return InsertPlan(
        table_uuid=definition.uuid,
        table=definition.name,
        targets=names,
        rows=tuple(tuple(Literal(v, t) for v, t in zip(row, types, strict=True)) for row in rows),
        **more,
    )


def parameters_plan(definition: TableDefinition, targets: Sequence[str], **more: Any) -> Any:
    """Return the plan of an INSERT … VALUES ($1, $2, …)."""
    from cratepy.model.plan.plans import InsertPlan

    row = []
    for i, name in enumerate(targets):
        found = definition.column(name)
        assert found is not None
        row.append(Parameter(i, found.type))
    return InsertPlan(
        table_uuid=definition.uuid, table=definition.name, targets=tuple(targets), rows=(tuple(row),), **more
    )


async def drain(result: Result) -> list[tuple[Any, ...]]:
    """Return all rows of a result as SQL values."""
    if result.rows is not None:
        return result.rows
    assert result.columns is not None
    rows: list[tuple[Any, ...]] = []
    while (batch := await result.receive()) is not None:
        values = [from_arrow(batch.column(i), c.type) for i, c in enumerate(result.columns)]
        rows.extend(zip(*values, strict=True))
    return rows


async def error_of(awaitable: Awaitable[Any]) -> CrateError:
    """Await something that must fail, and return its CrateError."""
    try:
        await awaitable
    except CrateError as error:
        return error
    raise AssertionError("no error")


async def _is_alone(copy: Shard) -> bool:
    """Stand in for refreshing the replicas, of which there are none. Return True if the copy is the primary."""
    return copy.is_primary


class NoSync(RealFileSystem):
    """A file system on which syncs block until ``may_sync`` is set."""

    def __init__(self) -> None:
        self.may_sync = threading.Event()

    def append(self, path: Path, *, at: int | None = None) -> AppendFile:
        return Waiting(super().append(path, at=at), self.may_sync)

    def create(self, path: Path) -> AppendFile:
        return Waiting(super().create(path), self.may_sync)


class Waiting:
    def __init__(self, file: AppendFile, may_sync: threading.Event) -> None:
        self.write, self.reserve, self.truncate, self.close = file.write, file.reserve, file.truncate, file.close
        self._file, self._may_sync, self.begin_sync = file, may_sync, file.begin_sync

    def sync(self) -> None:
        self._may_sync.wait()
        self._file.sync()


class OutcomeCollector:
    """Collects the outcomes of several pending writes."""

    def __init__(self, expected: int) -> None:
        self.outcomes: list[Outcome] = []
        self.are_all = trio.Event()
        self._expected = expected

    def record(self, outcome: Outcome, error: BaseException | None) -> None:
        assert error is None
        self.outcomes.append(outcome)
        if len(self.outcomes) == self._expected:
            self.are_all.set()
