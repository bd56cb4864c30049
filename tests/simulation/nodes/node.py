"""Runs one whole node in the simulation: the product's own classes on a simulated network, disk, clock and threads.

A process runs what ``cratepy.server.node`` runs, without the client listeners: the cluster service, execution and the
shard store. Statements go through a server session, as they do for HTTP and PostgreSQL. When a process dies, it is
first detached from its disk and connections, so whatever it still does has no effect.
"""

from __future__ import annotations

import contextvars
import uuid
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final
from unittest import mock

import trio

from cratepy.cluster import service
from cratepy.cluster.options import ClusterOptions
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, first_cause
from cratepy.execution.pending_jobs import Answer, Unanswered
from cratepy.execution.rows.executor import rows_of_batch
from cratepy.model.plan.plans import DeletePlan, InsertPlan, UpdatePlan
from cratepy.runtime.background import Task, TaskSupervisor
from cratepy.server.statement_services import StatementServices
from cratepy.shards.snapshots.locations import RepositoryLocations
from cratepy.statements.session.session import Session
from cratepy.telemetry.alerts.service import RuleService
from cratepy.telemetry.alerts.state_files import StateFiles
from cratepy.telemetry.ingest.calls import IngestLoad
from cratepy.types.data_types import DataType
from tests.crash.disk import FIRST_DRAWN, KILLED, Image, SimulatedDisk
from tests.named_limits import limits
from tests.simulation.nodes.engine_loop import SimulatedLoop
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.skipped_days import TimeWithSkippedDays
from tests.simulation.nodes.sockets import HostNetwork

if TYPE_CHECKING:
    from tests.simulation.nodes.world import World

HOME: Final = Path("/d")
PORT: Final = 4300
#: The name of the node whose code is running, for log lines and for freezing the node.
PROCESS: Final = contextvars.ContextVar("PROCESS", default="")
#: Returns False if the running code belongs to a process that has died.
IS_ALIVE: Final = contextvars.ContextVar("IS_ALIVE", default=lambda: True)
_MEMORY_BYTES: Final = 1024 * limits.MIB


class ConnectionLost(Exception):
    """Raised when the client's node died, which leaves the statement's outcome unknown."""


class _Clock:
    """The clock and random source of one process."""

    def __init__(self, world: World, name: str, chance: Random) -> None:
        self._name = name
        self._world = world
        self._now = world.now
        self._chance = chance
        self._start = chance.uniform(0, 1e6)

    def monotonic(self) -> float:
        return self._start + self._now()

    def wall_ms(self) -> int:
        offset_ms = self._world.clock_offsets_ms.get(self._name, 0)
        return self._world.first_wall_ms + offset_ms + round(self._now() * 1000)

    def random(self) -> float:
        return self._chance.random()

    def new_id(self) -> str:
        return str(uuid.UUID(int=self._chance.getrandbits(128), version=4))


class Process:
    """One run of a node, from its start until it dies."""

    def __init__(self, world: World, name: str, image: Image | None) -> None:
        self.world = world
        self.name = name
        self.is_alive = True
        self.is_ready = False
        self._chance = world.chance.stream(f"process {name}")
        self.disk = SimulatedDisk(image, faults=world.disk_faults.copy())
        self.disk.watcher = self._take_time
        self.network = HostNetwork(world.network, name)
        clock = _Clock(world, name, self._chance)
        with mock.patch.object(service, "ClusterTime", partial(TimeWithSkippedDays, lambda: world.skipped_ms)):
            self.cluster = ClusterService(self._options(), clock=clock, files=self.disk, network=self.network)
        self.statements = StatementServices(
            self.cluster,
            path=HOME / "nodes" / "0",
            spill_path=world.spill_path,
            clock=self.cluster.time,
            memory_bytes=_MEMORY_BYTES,
            files=self.disk,
            places=RepositoryLocations((HOME / "repositories",), files=world.shared_disk),
            start_engine_loop=SimulatedLoop,
        )
        self.ingest_load = IngestLoad(
            self.statements.for_sessions.client_memory, self.statements.for_sessions.scheduler
        )
        self.cluster.add_applier(world.on_state)
        self.cluster.tasks.record_failure = self._record_task_failure
        self._scope = trio.CancelScope()
        self._has_ended = trio.Event()
        self._clients: dict[trio.CancelScope, None] = {}
        self._session = Session(self.statements.for_sessions, user="crate", aborts_transactions=False)

    def _record_task_failure(self, task: Task, error: BaseException, subject: str = "") -> None:
        """Record the error of a background task. A node survives a bug, but the history must not."""
        TaskSupervisor.record_failure(self.cluster.tasks, task, error, subject)
        if self.is_alive and not isinstance(first_cause(error), self.world.tolerated_errors):
            self.world.fail(error)

    def _options(self) -> ClusterOptions:
        return ClusterOptions(
            data_path=HOME,
            node_name=self.name,
            bind_host=self.name,
            publish_host=self.name,
            transport_ports=(PORT,),
            seed_hosts=tuple(f"{name}:{PORT}" for name in self.world.names),
            initial_master_nodes=tuple(self.world.names),
            attributes=self.world.attributes.get(self.name, {}),
        )

    def _take_time(self, call: str, path: str) -> None:
        """Delay the calling thread before a disk call, which lets other threads run."""
        if call in ("sync", "sync_directory"):
            self.world.threads.sleep(self._chance.uniform(0.0002, self.world.sync_s))
            self._wait_for_slow_disk(path)
        elif call in ("create", "rename", "unlink", "write", "append"):
            self.world.threads.sleep(self._chance.uniform(0, 0.0005))

    def _wait_for_slow_disk(self, path: str) -> None:
        """Delay a sync. A sleep ends early only if the event loop waits for it, which would freeze a real node."""
        waited_s = 0.0
        while self.is_alive and (left_s := self.world.slow_syncs_s.get(self.name, 0.0) - waited_s) > 0:
            until = self.world.now() + min(left_s, 1.0)
            self.world.threads.sleep(min(left_s, 1.0))
            if self.is_ready and self.world.now() < until:
                self.world.fail_soon(Violation(f"the event loop of {self.name} waits for a sync of {path}"))
            waited_s += 1.0

    async def run(self) -> None:
        """Run the node until it dies or is stopped."""
        PROCESS.set(self.name)
        IS_ALIVE.set(lambda: self.is_alive)
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    await nursery.start(self.statements.execution.run)
                    nursery.start_soon(self.statements.row_counts.run)
                    nursery.start_soon(self.statements.statistics.run)
                    nursery.start_soon(self.statements.backups.run)
                    rule_files = StateFiles(self.statements.files, self.statements.store.path)
                    rules = RuleService(
                        self.cluster,
                        self.statements.for_sessions,
                        self.ingest_load,
                        self.statements.outside,
                        rule_files,
                    )
                    nursery.start_soon(rules.run)
                    self._start_further_services(nursery)
                    await nursery.start(self.cluster.run)
                    await self.cluster.wait_for(lambda state: state.version > 0, timeout_s=float("inf"))
                    self.is_ready = True
                    self.world.record_event(self.name, "is ready")
        except Exception as error:
            if self.is_alive:
                self.world.fail(error)
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(self.statements.store.close)
            self.statements.engine.close()
            self._has_ended.set()

    def _start_further_services(self, nursery: trio.Nursery) -> None:
        """Start the services that a subclass adds."""

    async def stop(self) -> None:
        """Stop the services and close the shards, as SIGTERM does. The process still has to :meth:`die`."""
        self._scope.cancel()
        await self._has_ended.wait()

    def die(self, *, is_power_cut: bool) -> Image:
        """Kill the process, and return the disk image that the next one will find."""
        self.is_alive = self.is_ready = False
        variant = self._chance.randrange(FIRST_DRAWN + 4) if is_power_cut else KILLED
        image = self.disk.image().settled(variant, self._chance)
        self.disk.watcher = None
        self.network.end(is_power_cut=is_power_cut)
        for client in list(self._clients):
            client.cancel()
        self._scope.cancel()
        return image

    # --- clients -----------------------------------------------------------------------------------------------------

    async def sql(
        self,
        text: str,
        parameters: Sequence[Any] = (),
        types: Sequence[DataType] = (),
        *,
        warnings: list[str] | None = None,
    ) -> Any:
        """Run a statement and return its rows or its row count. Raise CrateError or ConnectionLost.

        The notices and warnings of a query are added to ``warnings``.
        """
        outcome: list[Any] = []
        if not self.is_alive:
            raise ConnectionLost
        with trio.CancelScope() as scope:
            self._clients[scope] = None
            # The caller's task runs the node's code from here on, and so freezes with the node.
            caller = PROCESS.set(self.name)
            try:
                if self.world.freezer.is_frozen(self.name):
                    await trio.lowlevel.checkpoint()
                outcome.append(await self._run(text, parameters, tuple(types), warnings))
            except CrateError as error:
                if self.is_alive:
                    raise
                raise ConnectionLost from error
            finally:
                PROCESS.reset(caller)
                del self._clients[scope]
        if not self.is_alive or not outcome:
            raise ConnectionLost
        return outcome[0]

    async def _run(
        self, text: str, parameters: Sequence[Any], types: tuple[DataType, ...], warnings: list[str] | None
    ) -> Any:
        session = self._session
        compiled = await session.compile(text, types)
        if isinstance(compiled.plan, InsertPlan | UpdatePlan | DeletePlan) and self._chance.random() < 0.5:
            # Take the path that PostgreSQL's extended protocol takes.
            told: list[Answer | CrateError] = []
            is_told = trio.Event()

            def tell(outcome: Answer | CrateError) -> None:
                told.append(outcome)
                is_told.set()

            if session.start(compiled, parameters, tell) is Unanswered.PENDING:
                await is_told.wait()
                if isinstance(told[0], CrateError):
                    raise told[0]
                return told[0]
        result = await session.execute(compiled, parameters)
        if result.columns is None:
            return result.rowcount
        if (rows := result.rows) is None:
            rows = []
            while (batch := await result.receive()) is not None:
                rows += rows_of_batch(batch, result.columns)
        if warnings is not None:
            warnings += (*result.notices, *result.warnings)
        return rows
