"""Provides a node's view of the committed cluster state, and the way to change that state.

The service wires together the data directory (lock, node id, state log), the transport, discovery, the coordinator and
its driver. Appliers see every applied state in order, on the event loop, before it becomes visible.

Any node accepts commands: :meth:`ClusterService.submit` sends one to the master (``master_requests``) and waits until
the resulting state is applied locally and *settled*: applied by every node that holds a lease.
"""

from __future__ import annotations

import dataclasses
import logging
import math
from collections.abc import Callable, Iterable
from functools import partial
from typing import Final

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.allocation.gateway import Gateway
from cratepy.cluster.clocks.cluster_time import ClusterTime
from cratepy.cluster.command_recorder import RECORDER, is_recorded
from cratepy.cluster.coordination.coordinator import Coordinator, Mode
from cratepy.cluster.coordination.messages import Event, ModeChanged, StepDown
from cratepy.cluster.discovery.bootstrapping import Bootstrapper
from cratepy.cluster.discovery.discovery import Discovery
from cratepy.cluster.discovery.seeds import Seeds
from cratepy.cluster.driver import Driver, Goodbye
from cratepy.cluster.health.monitor import HealthMonitor
from cratepy.cluster.master_requests import KnownMaster, MasterRequests, outcome_unknown
from cratepy.cluster.options import ClusterOptions
from cratepy.cluster.recovery_watch import RecoveryWatch
from cratepy.cluster.state.lost_states import keep_lost_state
from cratepy.cluster.state.node_directory import NodeDirectory
from cratepy.cluster.state.state_saver import StateSaver
from cratepy.cluster.state.tools import RECOVERY_FILE, recover_from_file
from cratepy.cluster.transport.coordination_actions import LEAVE_ACTION
from cratepy.cluster.transport.network import Network
from cratepy.cluster.transport.transport import Transport
from cratepy.errors import NO_MASTER, Condition, CrateError, NoMaster, RequestTimeout
from cratepy.model.catalog.inferred_changes import InferredChange
from cratepy.model.cluster.commands import Command, ReportMirrors
from cratepy.model.cluster.new_types import refuse_new_types
from cratepy.model.cluster.node_health import HEALTHY, NodeHealth
from cratepy.model.cluster.state import ClusterState, Coordination, NodeInfo, TableState
from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL, Capability
from cratepy.runtime.background import Pause, TaskSupervisor
from cratepy.runtime.clock import Clock
from cratepy.storage.io.filesystem import FileSystem

logger = logging.getLogger(__name__)

#: How long a read waits for its node to renew an expired lease.
LEASE_WAIT_S: Final = 5.0
#: How long a stopping node tries to notify the master.
LEAVE_TIMEOUT_S: Final = 1.0
_UNSETTLED: Final = "no master has confirmed that all nodes know of it"
replace = msgspec.structs.replace
Applier = Callable[[ClusterState, ClusterState], None]
NewTablesListener = Callable[[Iterable[TableState], int], None]


class _Waiter:
    """A task's wait for a cluster state that satisfies a predicate."""

    def __init__(self, predicate: Callable[[ClusterState], bool]) -> None:
        self.predicate = predicate
        self.is_met = trio.Event()
        self.state: ClusterState | None = None
        self.error: Exception | None = None

    def check(self, state: ClusterState) -> None:
        """End the wait if the state satisfies the predicate, or if the predicate raises an error."""
        try:
            if not self.predicate(state):
                return
            self.state = state
        except Exception as error:  # It belongs to the waiting task, and would otherwise stop the coordinator.
            self.error = error
        self.is_met.set()


def lowest_protocol_level(cluster: ClusterService) -> int:
    """Return the lowest protocol level of this node and the members of the cluster that it is connected to."""
    transport = cluster.transport
    older = (node for node in cluster.state.nodes if transport.message_version(node) < PROTOCOL_LEVEL)
    return min((transport.message_version(n) for n in older if transport.is_connected(n)), default=PROTOCOL_LEVEL)


def until_state(
    cluster: ClusterService,
    predicate: Callable[[ClusterState], bool],
    seconds: float = math.inf,
    *,
    error: Exception | None = None,
) -> Pause:
    """Return a pause of a background task that ends when the cluster state satisfies the predicate, or in time."""
    return Pause(seconds, partial(cluster.wait_for, predicate, timeout_s=math.inf), error)


class ClusterService:
    """A node's entry point to the cluster: it exposes the applied cluster state and submits commands to the master.

    The constructor locks and opens the data directory, and may raise DirectoryInUse or StateDamaged. ``run`` starts
    everything else.
    """

    def __init__(
        self,
        options: ClusterOptions,
        *,
        clock: Clock,
        files: FileSystem | None = None,
        network: Network | None = None,
    ) -> None:
        """Open the data directory and create the components.

        ``files`` and ``network`` default to the operating system's.
        """
        self._options = options
        self._clock = clock
        path = options.data_path / "nodes" / "0"
        self._directory = NodeDirectory(path, new_node_id=new_node_id(clock), version=options.version, files=files)
        try:
            self._log = self._directory.open_log(cluster_name=options.cluster_name)
            voters = recover_from_file(self._directory, self._log)
        except BaseException:
            self._directory.close()
            raise
        if voters is not None:
            logger.warning("the voting configuration is %s now, as %s said", ", ".join(voters), RECOVERY_FILE)
        self._log.before_write = lambda old, new: keep_lost_state(
            self._directory.files, self._directory.path, old, new, self._state.version
        )
        self.node_id = self._directory.node_id
        self.location = self._directory.location
        earlier = self._log.state.nodes.get(self.node_id)
        #: True if the node had another address when it last ran.
        self.has_new_address = earlier is not None and earlier.host != options.publish_host
        #: Decides, on the master, how long to wait for shard copies after a full restart.
        self.gateway = Gateway(options.gateway)
        self.transport = Transport(
            node_id=self.node_id,
            cluster_name=options.cluster_name,
            clock=clock,
            bind_host=options.bind_host,
            bind_ports=options.transport_ports,
            security=options.security,
            cluster_uuid=self._committed_uuid,
            network=network,
        )
        #: The client ports advertised to other nodes. The server sets them before ``run`` if they were not known
        #: earlier.
        self.http_port = options.http_port
        self.psql_port = options.psql_port
        self._state = ClusterState(cluster_name=options.cluster_name)
        #: True if the state on this node's disk had other members, which may have outlived its last process.
        self.had_peers_before_start = False
        #: The time that the machines agree on. It is the clock of all services above this one.
        self.time = ClusterTime(clock, self._directory, lambda: self._state)
        self._master = KnownMaster()
        self._recovery = RecoveryWatch(node_id=self.node_id, ephemeral_id=self.transport.ephemeral_id)
        self._appliers: list[Applier] = []
        #: Called whenever :attr:`settled_version` has grown. They must not block or raise.
        self.on_settled: list[Callable[[], None]] = []
        self._new_tables_listeners: list[NewTablesListener] = []
        #: Called with each change of a schema that a write on this node has submitted. They must not block or raise.
        self.on_inferred_change: list[Callable[[InferredChange], None]] = []
        self._waiters: list[_Waiter] = []
        #: Runs the background tasks of all services of this node.
        self.tasks = TaskSupervisor(clock, is_master=lambda: self.is_master, wait_until=self._wait_until)
        self._driver: Driver | None = None
        self._core: Coordinator | None = None
        self._discovery: Discovery | None = None
        self._requests = MasterRequests(
            transport=self.transport,
            node_id=self.node_id,
            master=self._master,
            wait_for=self.wait_for,
            post=self._post,
            is_leader=lambda: self._core is not None and self._core.mode is Mode.LEADER,
            new_id=clock.new_id,
            version=lambda: self._state.version,
        )
        self._health: HealthMonitor | None = None
        #: The coordinator's last mode. It can be outdated while a hung disk stops the coordinator.
        self._mode = ModeChanged(0, None)

    # --- reading the state --------------------------------------------------------------------------------------------

    @property
    def state(self) -> ClusterState:
        """The last committed state applied on this node. Its ``master_id`` is None while no master is known."""
        return self._state

    @property
    def settled_version(self) -> int:
        """The version of the newest state that every node with a lease is known to have applied."""
        return 0 if self._driver is None else self._driver.settled_version

    @property
    def is_joined(self) -> bool:
        """True once a committed state has been applied since the start.

        From then on reads can be served, even without a master.
        """
        return self._state.version > 0

    @property
    def has_recovered(self) -> bool:
        """True once the shard copies that were recovering when this node joined are back. It then stays True."""
        return self._recovery.has_recovered

    @property
    def has_master(self) -> bool:
        return self._master.id is not None

    @property
    def is_cut_off(self) -> bool:
        """True if this node is outside the cluster or reaches no majority, so that no newer state can be expected."""
        return self._health is not None and self._health.is_cut_off

    @property
    def health(self) -> NodeHealth:
        """This node's verdict on its own health. Safe on any thread."""
        return HEALTHY if self._health is None else self._health.verdict

    @property
    def disk_problem(self) -> str | None:
        """Describes this node's disk if it fails or is slow, even if the node stays in the cluster."""
        return None if self._health is None else self._health.disk_problem

    def find_extra_patience_s(self, node_id: str) -> float:
        """See :meth:`HealthMonitor.find_extra_patience_s`."""
        return 0.0 if self._health is None else self._health.find_extra_patience_s(node_id)

    @property
    def is_master(self) -> bool:
        """True if this node is the master and has applied a state of its own term.

        Until then its state may lack what the previous master committed, so it must not begin that master's work anew.
        """
        return self._master.id == self.node_id and self._state.coordination.term == self._master.term

    @property
    def state_reserve_bytes(self) -> int:
        """The disk space reserved for future cluster states."""
        return self._log.reserved_bytes

    @property
    def pending_changes(self) -> int:
        """The number of changes queued for the next publication; 0 unless this node is master."""
        return 0 if self._core is None else self._core.pending_changes

    def add_applier(self, applier: Applier) -> None:
        """Register ``applier(old, new)`` to be called for every committed state before it becomes visible.

        It must not block or raise.
        """
        self._appliers.append(applier)

    def on_new_tables(self, listener: NewTablesListener) -> None:
        """Register ``listener(tables, version)`` to be called with the new tables of each accepted state, which may
        never be committed.
        """
        self._new_tables_listeners.append(listener)

    async def wait_for(self, predicate: Callable[[ClusterState], bool], *, timeout_s: float) -> ClusterState:
        """Return the first state, starting with the current one, that satisfies the predicate.

        Raise RequestTimeout if none does in time.
        """
        if predicate(self._state):
            return self._state
        waiter = _Waiter(predicate)
        self._waiters.append(waiter)
        try:
            with trio.move_on_after(timeout_s):
                await waiter.is_met.wait()
        finally:
            if waiter in self._waiters:
                self._waiters.remove(waiter)
        if waiter.error is not None:
            raise waiter.error
        if waiter.state is None:
            raise RequestTimeout(f"the cluster state did not become as expected within {timeout_s:g} s")
        return waiter.state

    async def _wait_for_settling(self, version: int) -> bool:
        """Wait until the state of this version is settled and return True, or return False once the node is cut off."""
        await self._wait_until(lambda: self.settled_version >= version or self.is_cut_off)
        return self.settled_version >= version

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        await self.wait_for(lambda _state: condition(), timeout_s=math.inf)

    # --- running -----------------------------------------------------------------------------------------------------

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run all cluster components until cancelled.

        The task counts as started once the transport listens, before the node has joined.
        """
        is_stopping = trio.Event()
        try:
            async with trio.open_nursery() as nursery:
                try:
                    await nursery.start(self._run_components, is_stopping)
                    task_status.started()
                    await trio.sleep_forever()
                finally:
                    is_stopping.set()
        finally:
            self._log.close()
            self._directory.close()

    async def _run_components(
        self, is_stopping: trio.Event, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Run the transport, discovery, the driver and the monitors until ``is_stopping`` is set, then leave the
        cluster.

        They are shielded from the cancellation of ``run`` for as long as it takes to notify the master, which has a
        deadline.
        """
        with trio.CancelScope(shield=True):
            async with trio.open_nursery() as nursery:
                await nursery.start(self.transport.run)
                me = self._node_info()
                driver, discovery, health = self._build_components(me)
                await nursery.start(discovery.run)
                nursery.start_soon(driver.run)
                nursery.start_soon(self.time.run, self.tasks)
                bootstrapping = Bootstrapper(
                    self._options,
                    me=me,
                    transport=self.transport,
                    discovery=discovery,
                    clock=self._clock,
                    is_joined=lambda: self.is_joined,
                    post=driver.post,
                )
                nursery.start_soon(bootstrapping.run, self._log.state)
                nursery.start_soon(health.run, self.tasks)
                logger.info("node %s (%s) listens on %s:%d", me.name, me.id, me.host, me.transport_port)
                task_status.started()
                await is_stopping.wait()
                await self._leave()
                nursery.cancel_scope.cancel()

    def _node_info(self) -> NodeInfo:
        """Build the description of this node that the other nodes see."""
        options = self._options
        return NodeInfo(
            id=self.node_id,
            name=options.node_name or self.node_id,
            ephemeral_id=self.transport.ephemeral_id,
            host=options.publish_host,
            transport_port=options.publish_port or self.transport.port,
            http_port=self.http_port,
            psql_port=self.psql_port,
            is_master_eligible=options.is_master_eligible,
            is_data=options.is_data,
            version=options.version,
            attributes=dict(options.attributes),
            protocol_level=PROTOCOL_LEVEL,
            location=self.location.fingerprint,
        )

    def _build_components(self, me: NodeInfo) -> tuple[Driver, Discovery, HealthMonitor]:
        """Create the coordinator, its driver, discovery and the health monitor, and return the last three."""
        self._core = Coordinator(
            me=me,
            term=self._log.term,
            accepted=self._log.state,
            settings=self._options.coordination,
            random=self._clock.random,
            new_id=self._clock.new_id,
            untried_members=lambda: filter(self.transport.is_untried, self._state.nodes),
            is_settled=lambda version: self.settled_version >= version,
        )
        self._discovery = Discovery(
            transport=self.transport,
            seeds=Seeds(dataclasses.replace(self._options.seeds, hosts=self._options.seed_hosts)),
            me=me,
            master_id=lambda: self._master.id,
            cluster_uuid=self._committed_uuid,
            voters=self._voters,
            initial_master_nodes=self._options.initial_master_nodes,
            find_interval_s=self._options.find_peers_interval_s,
            request_timeout_s=self._options.request_peers_timeout_s,
        )
        self._driver = Driver(
            core=self._core,
            saver=StateSaver(self._log),
            transport=self.transport,
            on_apply=self._apply,
            on_mode=self._on_mode,
            on_answer=self._requests.on_answer,
            on_new_tables=self._notify_new_tables,
            learn=self._discovery.add_node,
            on_settled=self._notify_settled,
            monotonic=self._clock.monotonic,
            time=self.time,
        )
        self._discovery.add_nodes(self._log.state.nodes.values())
        self.had_peers_before_start = len(self._log.state.nodes) > 1
        self._health = HealthMonitor(
            me=me,
            transport=self.transport,
            driver=self._driver,
            directory=self._directory.path,
            files=self._directory.files,
            settings=self._options.coordination,
            state=lambda: self._state,
            is_quorum=self._core.coordination_state.is_election_quorum,
            learn=self._discovery.add_node,
            on_change=self._on_health,
        )
        return self._driver, self._discovery, self._health

    @property
    def _coordination(self) -> Coordination:
        """The coordination metadata of the last accepted state, whether or not the service is running."""
        accepted = self._log.state if self._core is None else self._core.coordination_state.accepted
        return accepted.coordination

    def _voters(self) -> tuple[str, ...]:
        """Return the ids of the nodes in the last accepted voting configuration."""
        return self._coordination.accepted_config

    def _committed_uuid(self) -> str:
        """Return the uuid of the cluster that this node permanently belongs to, or an empty string if it has never
        joined one.
        """
        coordination = self._coordination
        return coordination.cluster_uuid if coordination.is_cluster_uuid_committed else ""

    async def _leave(self) -> None:
        """Notify the master that this node is leaving, which is faster than failure detection.

        A master steps down first. The node gives up its lease, so that nobody has to wait for the end of that.
        """
        with trio.move_on_after(LEAVE_TIMEOUT_S):
            if self._master.id == self.node_id and len(self._state.nodes) > 1:
                self._post(StepDown())
                await self._master.wait_until_none_of(None, self.node_id)
            leader_id = self._master.id
            if leader_id is None or leader_id == self.node_id:
                return
            assert self._driver is not None
            self._driver.release_lease()
            try:
                await self.transport.request(leader_id, LEAVE_ACTION, Goodbye(), timeout_s=LEAVE_TIMEOUT_S)
            except (Condition, CrateError) as error:
                logger.info("could not notify the master that this node is leaving: %s", error)

    def _post(self, event: Event) -> None:
        """Pass an event to the coordinator. The event is dropped if the coordinator does not exist yet."""
        if self._driver is not None:
            self._driver.post(event)

    # --- from the driver ---------------------------------------------------------------------------------------------

    def _apply(self, state: ClusterState) -> None:
        """Make a committed state visible, first running the appliers if its version is new to this node."""
        old = self._state
        assert state.version >= old.version
        visible = state if self._master.id is not None else replace(state, master_id=None)
        if state.version > old.version:
            assert self._discovery is not None
            if state.nodes != old.nodes:
                # Only when membership changes: otherwise a joining node that is still being connected to would be
                # forgotten.
                removed = [node for node_id, node in old.nodes.items() if node_id not in state.nodes]
                self._discovery.update_members(state.nodes.values(), removed)
            for applier in self._appliers:
                applier(old, visible)
            self._recovery.observe(state)
        self._set_visible_state(visible)

    def _notify_settled(self) -> None:
        for listener in self.on_settled:
            listener()
        self._wake_waiters()

    def _notify_new_tables(self, tables: Iterable[TableState], version: int) -> None:
        for listener in self._new_tables_listeners:
            listener(tables, version)

    def _on_mode(self, change: ModeChanged) -> None:
        assert self._health is not None
        self._mode = change
        if change.leader_id is not None:
            self._health.record_joining()
        self._update_master()

    def _on_health(self) -> None:
        """Leave or rejoin the cluster as the node's health demands, and recheck the waits for a cluster state."""
        assert self._driver is not None
        self._driver.set_problem(self.health.problem if self.health.has_withdrawn else None)
        self._update_master()

    def _update_master(self) -> None:
        """Record the master, and run discovery only while there is none. A node outside the cluster has none."""
        assert self._discovery is not None
        change = ModeChanged(self._mode.term, None) if self.health.is_outside else self._mode
        if change.leader_id != self._master.id:
            logger.info("master is %s in term %d", change.leader_id or "not known", change.term)
        self._master.set(change.leader_id, change.term)
        self._discovery.set_searching(change.leader_id is None)
        if self._state.version:
            self._set_visible_state(replace(self._state, master_id=change.leader_id))

    def _set_visible_state(self, state: ClusterState) -> None:
        """Make the state the visible one, and wake the waiters whose predicate it satisfies."""
        self._state = state
        self._wake_waiters()

    def _wake_waiters(self) -> None:
        for waiter in self._waiters:
            waiter.check(self._state)
        self._waiters = [waiter for waiter in self._waiters if not waiter.is_met.is_set()]

    # --- commands ----------------------------------------------------------------------------------------------------

    async def submit(self, command: Command, *, timeout_s: float = limits.DDL_TIMEOUT_S) -> ClusterState:
        """Have the master apply a command, and return the first locally applied state that contains it, once settled.

        Raise the CrateError that the command is rejected with, NoMaster if there is no master for a second (nothing was
        done), or PublicationTimeout if the outcome is unknown.
        """
        if lowest_protocol_level(self) < Capability.MICROSECONDS:
            refuse_new_types(command)
        if (record := RECORDER.get()) is not None and is_recorded(command):
            return await record(command, partial(self._submit, timeout_s=timeout_s))
        return await self._submit(command, timeout_s=timeout_s)

    async def _submit(self, command: Command, *, timeout_s: float) -> ClusterState:
        with trio.move_on_after(timeout_s) as scope:
            version = await self._requests.submit(command, scope)
            state = await self.wait_for(lambda state: state.version >= version, timeout_s=float("inf"))
            if await self._wait_for_settling(version):
                return state
            raise outcome_unknown(command, _UNSETTLED)
        raise outcome_unknown(command, f"it was not confirmed within {timeout_s:g} s")

    async def catch_up(self) -> ClusterState:
        """Wait until this node has every state that the master has committed, and return the local state.

        Call this before refusing a statement because of something that another node may have reported as over. Raises
        the errors of :meth:`submit`.
        """
        # Masters of every version answer this command, which changes nothing, with the version of their state.
        return await self.submit(ReportMirrors(()))

    async def require_master(self) -> None:
        """Wait briefly for a master if there is none, and raise NoMaster if none appears."""
        if self.health.is_outside:
            raise self._make_outside_error()
        await self._master.require()

    def _make_outside_error(self) -> NoMaster:
        assert self.health.impairment is not None
        return NoMaster(f"{NO_MASTER}: {self.health.impairment.value}. Use another node")

    @property
    def refuses_reads(self) -> bool:
        """True if the node has no master, and is not set to answer queries of tables without one."""
        return self._master.id is None and not self.allows_stale_reads

    @property
    def has_lease(self) -> bool:
        """True if this node's shards cannot have been reassigned; see :mod:`cratepy.cluster.lease`.

        Safe on any thread.
        """
        return self._driver is not None and self._driver.has_lease

    @property
    def may_read(self) -> bool:
        """True if this node has a lease, or has no master and is configured to allow stale reads.

        Only then may it return rows of tables. Safe on any thread.
        """
        return self.has_lease or self.allows_stale_reads

    async def wait_lease(self) -> None:
        """Wait until this node may return rows of tables.

        Raise NoMaster if it may not in time, since another node may have newer rows.
        """
        assert self._driver is not None, "shards open only after the driver has applied a state"
        with trio.move_on_after(LEASE_WAIT_S):
            while not (self.may_read or self.is_cut_off):
                with trio.move_on_after(limits.ISOLATION_WATCH_S):
                    await self._driver.lease_changed.wait()
        if self.may_read:
            return
        if self.health.is_outside:
            raise self._make_outside_error()
        raise NoMaster(
            f"{NO_MASTER}: another node may have newer rows. With cluster.no_master_block: write in its "
            "configuration, this node answers all the same"
        )

    @property
    def allows_stale_reads(self) -> bool:
        """True if there is no master and ``cluster.no_master_block`` is ``write``, which allows reads that may be
        stale.
        """
        if self._master.id is not None:
            return False
        return (self._state.setting("cluster.no_master_block") or self._options.no_master_block) == "write"

    async def step_down(self, successor: str | None = None) -> str:
        """Make the master hand over, and return the new master's id; see :meth:`MasterRequests.step_down`."""
        return await self._requests.step_down(successor)


def new_node_id(clock: Clock) -> str:
    """Generate a random node id of 22 characters, in CrateDB's format."""
    return msgspec.json.encode(bytes.fromhex(clock.new_id().replace("-", ""))).decode().strip('"=').translate(_URL_SAFE)


_URL_SAFE = str.maketrans("+/", "-_")
