"""Builds the services of one node, wires them together, and runs them until a signal stops the node.

::

    ports ──► PostgreSQL ─┐                      ┌─► cluster (state, transport, discovery)
    ports ──► HTTP ───────┴─► sessions ─► sql ─► execution ─► engine
                                                 └─► storage (shards of this node)

The client ports listen before the node has joined, so that clients get a "not joined yet" error (503 / 57P03) instead
of a refused connection. The last log line of the startup says that the node is ready and at which addresses. Cancelling
one nursery stops everything, and services are closed in the reverse order of their creation.

A node that is one of several processes of a machine has an ``Assignment`` from its supervisor. It accepts clients only
once the other processes have joined; until then they wait in the backlog of its ports.
"""

from __future__ import annotations

import contextlib
import errno
import gc
import logging
import math
import os
import platform
import shutil
import signal
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import Final

import trio

from cratepy import CRATEDB_VERSION, __version__, limits
from cratepy.cluster.allocation.gateway import GatewayOptions
from cratepy.cluster.coordination.settings import CoordinationSettings
from cratepy.cluster.options import ClusterOptions, SeedOptions
from cratepy.cluster.service import ClusterService
from cratepy.cluster.state.node_directory import DirectoryInUse
from cratepy.cluster.state.state_log import StateDamaged
from cratepy.cluster.transport.cluster_secret import from_secret
from cratepy.cluster.transport.network import TcpNetwork
from cratepy.cluster.transport.security import SecurityError, TransportSecurity, from_files, is_loopback
from cratepy.errors import CrateError, describe_missing_extra
from cratepy.model.catalog.roles import Role
from cratepy.model.cluster.machines import format_process_name
from cratepy.model.cluster.state import ClusterState, format_address
from cratepy.model.settings.node_settings import NodeConfig
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.resources import machine
from cratepy.runtime.background import Task
from cratepy.runtime.clock import Clock
from cratepy.runtime.loop_priority import LOOP_PRIORITY
from cratepy.runtime.tasks import run_with_priority
from cratepy.server.auth.authentication import Authenticator
from cratepy.server.auth.certificate_files import CertificateFiles
from cratepy.server.auth.client_tls import ClientCertificates, ClientTls
from cratepy.server.auth.console_logins import ConsoleLogins
from cratepy.server.auth.first_user import create_first_user, read_first_user
from cratepy.server.auth.host_based import Rule, get_exposure_warning, read_rules
from cratepy.server.free_memory import evict_columns_when_full, release_memory_periodically, sweep_periodically
from cratepy.server.http.listener import HttpServer
from cratepy.server.monitoring.metrics import MachineMetrics, Metrics
from cratepy.server.monitoring.slow_statements import log_if_slow
from cratepy.server.net.client_ports import ClientPort, ClientPorts, StartError, open_client_ports
from cratepy.server.postgres.listener import PostgresServer
from cratepy.server.processes.process_config import configure_process
from cratepy.server.processes.supervised import SupervisedProcess
from cratepy.server.processes.supervisor import Assignment, FirstProcess, Report
from cratepy.server.processes.systemd import ServiceManager
from cratepy.server.statement_services import StatementServices
from cratepy.shards.snapshots.locations import RepositoryLocations
from cratepy.shards.transactions.draining import drain_node
from cratepy.statements.session.temporary_relations import sweep_temporary_tables
from cratepy.telemetry.alerts.service import RuleService
from cratepy.telemetry.alerts.state_files import StateFiles
from cratepy.telemetry.api.routes import load_promql
from cratepy.telemetry.ingest.calls import IngestLoad
from cratepy.types import lazy_compute
from cratepy.upkeep.retention.retention_schedule import RetentionSchedule
from cratepy.upkeep.views.schedule import RefreshSchedule

log = logging.getLogger("cratepy.node")
http_log = logging.getLogger("cratepy.http")
psql_log = logging.getLogger("cratepy.psql")

#: After the first table exists, the modules that only data processing needs are loaded once the node has been idle for
#: the first duration, and at the latest after the second. Loading them blocks everything else for a tenth of a second.
#: See the section on startup in ``docs/architecture``.
LOAD_AFTER_QUIET_S: Final = 1.0
LOAD_AFTER_TABLE_MAX_S: Final = 15.0
#: How long a node that stops lets running statements finish.
STOP_STATEMENTS_S: Final = 5.0
#: How long it then waits for its requests to repositories, which cannot be cancelled.
STOP_REPOSITORIES_S: Final = 2.0
#: How long a decommissioned node keeps running so that its reply reaches the client.
DECOMMISSION_ANSWER_S: Final = 0.2


def run_node(
    config: NodeConfig,
    *,
    node_name: str,
    clock: Clock,
    service_manager: ServiceManager,
    assignment: Assignment | None = None,
) -> None:
    """Run a node until SIGTERM, SIGINT or its decommission. Raises StartError or SecurityError if it cannot start.

    With an ``assignment``, the configuration and the name are those of the whole machine.
    """
    if assignment is not None:
        config = configure_process(config, assignment)
        if assignment.number:  # Process 0 logs the start and the stop for the whole server.
            for logger in (log, http_log, psql_log):
                logger.setLevel(logging.ERROR)
    log.info("initializing ...")
    log.info("version %s (speaks CrateDB %s), Python %s", __version__, CRATEDB_VERSION, platform.python_version())
    for name in config.without_effect:
        log.warning("setting [%s] has no effect in this version", name)
    descriptors = machine.raise_descriptor_limit()
    log.info(
        "%d processors, %d MiB of memory, %d file descriptors",
        machine.processors(),
        machine.memory_bytes(limit=config.memory_limit) // limits.MIB,
        descriptors,
    )
    try:
        rules, user = read_rules(config.auth), read_first_user(os.environ)
        certificates = ClientCertificates(config) if config.ssl_http_enabled or config.ssl_psql_enabled else None
    except (CrateError, OSError) as error:
        raise StartError(
            error.message if isinstance(error, CrateError) else f"[CRATEPY_PASSWORD_FILE]: {error}"
        ) from error
    with contextlib.ExitStack() as stack:
        try:
            ports = stack.enter_context(open_client_ports(config, will_share=assignment is not None))
            transport_files = None
            if config.ssl_transport_mode == "on":
                transport_files = CertificateFiles(config, used_for="other nodes")
            options = _cluster_options(config, node_name, ports, assignment)
            network = TcpNetwork(is_own_user_only=_is_transport_for_own_user(config, options.security))
            cluster = ClusterService(options, clock=clock, network=network)
        except DirectoryInUse as error:
            raise StartError(str(error)) from error
        except StateDamaged as error:
            raise StartError(f"the cluster state in {config.path_data} cannot be read: {error}") from error
        except OSError as error:
            raise StartError(f"cannot use data directory {config.path_data}: {error}") from error
        node = _Node(
            config,
            cluster,
            ports,
            node_name=node_name,
            clock=cluster.time,
            rules=rules,
            first_user=user,
            certificates=certificates,
            transport_files=transport_files,
            options=options,
            assignment=assignment,
            service_manager=service_manager,
        )
        node.install_statement_hooks(stack, cluster.time)
        try:
            trio.run(run_with_priority, LOOP_PRIORITY, node.run)
        except BaseExceptionGroup as group:
            raise _find_expected_error(group) or group from None
    log.info("closed")


def _find_expected_error(group: BaseExceptionGroup[BaseException]) -> BaseException | None:
    """Return the error in an exception group that is reported without a traceback, or None if it has none.

    That is a SecurityError, or a port that is in use, which is returned as a StartError.
    """
    found: BaseException | None = group.subgroup(
        lambda error: (
            isinstance(error, SecurityError) or (isinstance(error, OSError) and error.errno == errno.EADDRINUSE)
        )
    )
    while isinstance(found, BaseExceptionGroup):
        found = found.exceptions[0]
    return StartError(str(found.strerror)) if isinstance(found, OSError) else found


def _exit_after_committer_error(error: BaseException) -> None:
    """End the process at once, because no write can be acknowledged, and closing the shards would wait for ever."""
    log.critical("stopping: the thread that syncs the translogs has failed", exc_info=error)
    os._exit(1)


def _own_hosts(config: NodeConfig) -> tuple[str, ...]:
    """Return the machine's name and every name that the settings give to this node."""
    return (
        os.uname().nodename,
        config.network_host,
        config.network_bind_host,
        config.network_publish_host,
        config.http_bind_host,
        str(config.given.get("http.publish_host", "")),
        *config.auth_trust_http_allowed_hosts,
    )


def _bind_host(config: NodeConfig) -> str:
    return config.network_bind_host or config.network_host


def _configured_transport_host(config: NodeConfig) -> str:
    return config.transport_bind_host or _bind_host(config)


def _cluster_options(
    config: NodeConfig, node_name: str, ports: ClientPorts, assignment: Assignment | None
) -> ClusterOptions:
    """Build the cluster service's options from the node's configuration and its bound client ports."""
    publish_host = config.network_publish_host or _configured_transport_host(config)
    if publish_host in ("0.0.0.0", "::"):
        publish_host = machine.find_external_address()
    security = _transport_security(config)
    bind_host = _choose_transport_host(config, security)
    if assignment is not None:
        node_name = format_process_name(node_name, assignment.number)
        if bind_host != _configured_transport_host(config):
            publish_host = bind_host  # The other processes can reach this one on loopback only.
    return ClusterOptions(
        data_path=config.path_data,
        cluster_name=config.cluster_name,
        node_name=node_name,
        bind_host=bind_host,
        publish_host=publish_host,
        transport_ports=range(config.transport_port.first, config.transport_port.last + 1),
        publish_port=config.transport_publish_port,
        http_port=config.http_publish_port or ports.http.number,
        psql_port=config.psql_publish_port or (ports.psql.number if ports.psql is not None else 0),
        seed_hosts=config.discovery_seed_hosts,
        security=security,
        seeds=SeedOptions(
            providers=config.discovery_seed_providers,
            config_path=config.path_conf,
            srv_query=config.discovery_srv_query,
            srv_resolver=config.discovery_srv_resolver,
            ec2=config.discovery_ec2,
        ),
        find_peers_interval_s=config.discovery_find_peers_interval_s,
        request_peers_timeout_s=config.discovery_request_peers_timeout_s,
        no_master_block=config.cluster_no_master_block,
        bootstrap_expect=config.cluster_bootstrap_expect,
        bootstrap_wait_for_all=config.cluster_bootstrap_wait_for_all,
        initial_master_nodes=config.cluster_initial_master_nodes,
        is_single_node=config.discovery_type == "single-node",
        is_master_eligible=config.node_master,
        is_data=config.node_data,
        attributes=config.node_attributes,
        coordination=CoordinationSettings(**config.coordination),  # type: ignore[arg-type]  # the reader gives each field's type
        gateway=GatewayOptions(**config.gateway),
        version=__version__,
    )


def _is_standalone(config: NodeConfig) -> bool:
    """Return True if the configuration names no other node, so that nothing needs to reach the transport port."""
    names_others = (
        config.discovery_seed_hosts
        or config.discovery_seed_providers
        or config.cluster_initial_master_nodes
        or config.cluster_bootstrap_expect
    )
    return config.discovery_type == "single-node" or not names_others


def _choose_transport_host(config: NodeConfig, security: TransportSecurity | None) -> str:
    """Return the address on which to listen for other nodes.

    It is loopback if the port is unprotected and the settings do not explicitly allow that.
    """
    if _needs_protection(config, security) and not is_loopback(_configured_transport_host(config)):
        log.info("the transport port listens on loopback only: it is unprotected, and no other node is configured")
        return "127.0.0.1"
    return _configured_transport_host(config)


def _is_transport_for_own_user(config: NodeConfig, security: TransportSecurity | None) -> bool:
    """Return True if only programs of this system user and of root may be nodes."""
    asked = config.auth_trust_own_user_only
    return _needs_protection(config, security) if asked is None else asked


def _needs_protection(config: NodeConfig, security: TransportSecurity | None) -> bool:
    """Return True if TLS does not protect the transport port, and the settings do not explicitly leave it open."""
    return security is None and not config.transport_insecure and not config.ssl_transport_mode


def _transport_security(config: NodeConfig) -> TransportSecurity | None:
    """Return the certificates or secret that protect the transport port, or None if it is unprotected.

    Raises StartError if certificate settings are missing, or if other nodes are configured and the port would be open
    to other machines without the settings explicitly allowing that.
    """
    if config.ssl_transport_mode == "on":
        files = (config.ssl_certificate, config.ssl_key, config.ssl_authority)
        certificate, key, authority = files
        if certificate is None or key is None or authority is None:
            raise StartError(
                "[ssl.transport.mode] is on: it needs [ssl.certificate_filepath], [ssl.key_filepath] and "
                "[ssl.authority_filepath] (PEM)"
            )
        return from_files(certificate=certificate, key=key, authority=authority)
    if config.cluster_secret:
        security = from_secret(config.cluster_secret)
        if security.weakness:
            log.warning("[cluster.secret] can be guessed: %s; give all nodes a better one", security.weakness)
        return security
    if config.transport_insecure or config.ssl_transport_mode or is_loopback(_configured_transport_host(config)):
        return None
    if _is_standalone(config):
        return None
    raise StartError(
        f"nodes on {_configured_transport_host(config)} would trust any peer that reaches the transport port: "
        "set the same [cluster.secret] on every node, or [ssl.transport.mode] to on with certificates; "
        "[transport.insecure] = true leaves it open"
    )


class _Node:
    """The services of a running node. They are created before the event loop starts and run inside it."""

    def __init__(
        self,
        config: NodeConfig,
        cluster: ClusterService,
        ports: ClientPorts,
        *,
        node_name: str,
        clock: Clock,
        rules: Sequence[Rule] | None,
        first_user: Role | None,
        certificates: ClientCertificates | None,
        transport_files: CertificateFiles | None,
        options: ClusterOptions,
        assignment: Assignment | None,
        service_manager: ServiceManager,
    ) -> None:
        self._config = config
        self._service_manager = service_manager
        self._rules = rules
        self._first_user = first_user
        self._certificates = certificates
        self._transport_files = transport_files
        self._node_name = node_name
        self._cluster = cluster
        self._options = options
        self._ports = ports
        node_path = config.path_data / "nodes" / "0"
        spill = node_path / "tmp"
        shutil.rmtree(spill, ignore_errors=True)  # left behind by a crash; spill files never outlive their job
        spill.mkdir(parents=True)
        self._outside = ExternalAccessPolicy(
            allowed_networks=config.files_allowed_networks,
            allows_local_databases=config.fdw_allow_local,
            scratch_path=spill,
        )
        self._statements = StatementServices(
            cluster,
            path=node_path,
            spill_path=spill,
            clock=clock,
            memory_bytes=machine.memory_bytes(limit=config.memory_limit),
            statement_chars_max=config.statement_max_length,
            places=RepositoryLocations(config.path_repo, config.repositories_allowed_urls),
            outside=self._outside,
            configured=config.given,
        )
        self._statements.store.on_committer_error(_exit_after_committer_error)
        self._ingest_load = IngestLoad(
            self._statements.for_sessions.client_memory, self._statements.for_sessions.scheduler
        )
        self._execution = self._statements.execution
        self._listeners: list[HttpServer | PostgresServer] = []
        #: Set when the services are cancelled.
        self._is_stopping = trio.Event()
        self._close_hooks: Callable[[], None] = lambda: None
        self._supervised = None if assignment is None else SupervisedProcess(assignment, cluster, node_path)
        self._metrics = Metrics(cluster, self._statements, memory_bytes=machine.memory_bytes(limit=config.memory_limit))

    def install_statement_hooks(self, stack: contextlib.ExitStack, clock: Clock) -> None:
        """Install the slow statement log and the trace exporter, if the settings enable them."""
        config, jobs = self._config, self._execution.jobs
        self._close_hooks = stack.close
        if config.log_slow_statement_threshold_s:
            jobs.on_statement.append(partial(log_if_slow, config.log_slow_statement_threshold_s))
        if config.tracing_endpoint:
            try:
                from cratepy.server.monitoring.traces import Traces
            except ModuleNotFoundError as error:
                raise StartError(describe_missing_extra("[tracing.endpoint]", "traces")) from error
            traces = Traces(
                config.tracing_endpoint,
                sample_ratio=config.tracing_sample_ratio,
                node_name=self._node_name,
                clock=clock,
            )
            stack.callback(traces.close)
            jobs.on_statement.append(traces.export_statement)
            jobs.on_phase.append(traces.export_phase)

    async def run(self) -> None:
        """Run the node, and show that its event loop is alive until its shards are closed."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._send_heartbeats)
            nursery.start_soon(self._exit_if_repository_hangs)
            await self._run_services()
            nursery.cancel_scope.cancel()

    async def _send_heartbeats(self) -> None:
        """Show the supervisor or systemd's watchdog that the event loop runs, until cancelled."""
        if self._supervised is None:
            while math.isfinite(self._service_manager.interval_s):
                self._service_manager.report_alive()
                await trio.sleep(min(limits.HEARTBEAT_INTERVAL_S, self._service_manager.interval_s))
        else:
            await self._supervised.send_heartbeats()

    async def _run_services(self) -> None:
        """Run the node until a signal or a decommission stops it, and then close the shard store."""
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._stop_on_signal, signals, nursery)
                    self._execution.alter_cluster.stop_node = lambda: nursery.start_soon(
                        self._stop_after_decommission, nursery
                    )
                    await self._serve(nursery)
            finally:
                with trio.move_on_after(STOP_STATEMENTS_S, shield=True):
                    await self._execution.jobs.log.filter_waiting()
                with trio.CancelScope(shield=True):
                    await self._statements.audit.close()
                    await trio.to_thread.run_sync(self._statements.store.close)
            if self._supervised is not None:
                self._supervised.report_closed()

    async def _exit_if_repository_hangs(self) -> None:
        """Once the services are cancelled, end the process rather than wait long for a request to a repository.

        A request cannot be cancelled, and the work that it belongs to is made to survive a kill.
        """
        await self._is_stopping.wait()
        while True:
            await trio.sleep(STOP_REPOSITORIES_S)
            if self._statements.shards.snapshots.repositories.has_requests:
                break
        log.warning("not waiting any longer for a repository")
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(self._statements.store.close)
        if self._supervised is not None:
            self._supervised.report_closed()
        self._close_hooks()
        log.info("closed")
        os._exit(0)

    async def _serve(self, nursery: trio.Nursery) -> None:
        """Start the client listeners and all background services, wait for the first cluster state, and log that the
        node is ready.
        """
        services, supervised = self._statements.for_sessions, self._supervised
        tasks = self._cluster.tasks
        log.info("starting ...")
        if supervised is None:
            await self._serve_clients(nursery, self._metrics.render)
        await nursery.start(self._execution.run)
        await nursery.start(self._statements.audit.run)
        nursery.start_soon(self._statements.row_counts.run)
        nursery.start_soon(self._statements.statistics.run)
        nursery.start_soon(self._statements.jobs_log_settings.run)
        nursery.start_soon(self._metrics.watch_event_loop)
        nursery.start_soon(self._execution.load_history.run, tasks)
        nursery.start_soon(release_memory_periodically, tasks, self._statements.engine)
        nursery.start_soon(evict_columns_when_full, tasks)
        nursery.start_soon(sweep_periodically, self._cluster, self._statements.engine)
        nursery.start_soon(tasks.complete, Task.ENGINE_PRELOAD, self._preload_engine)
        nursery.start_soon(tasks.complete, Task.PROMQL_PRELOAD, self._preload_promql)
        nursery.start_soon(RetentionSchedule(self._cluster, services, self._statements.views).run)
        nursery.start_soon(self._statements.dump_holds.run)
        nursery.start_soon(self._statements.backups.run)
        rule_files = StateFiles(self._statements.files, self._statements.store.path)
        rules = RuleService(self._cluster, services, self._ingest_load, self._statements.outside, rule_files)
        nursery.start_soon(rules.run)
        nursery.start_soon(RefreshSchedule(self._cluster, self._statements.views, services).run)
        nursery.start_soon(sweep_temporary_tables, self._cluster, services.sessions)
        if self._transport_files is not None:  # A node whose certificate has expired needs a new one to join.
            nursery.start_soon(self._transport_files.watch, tasks, self._reload_transport_security)
        await nursery.start(self._cluster.run)
        self._statements.warm_up()  # overlaps with peer discovery
        if supervised is not None:
            await self._join_machine(nursery, supervised)
        await self._cluster.wait_for(lambda state: state.version > 0, timeout_s=float("inf"))
        gc.freeze()  # objects created at startup are permanent, so collections can skip them
        if self._certificates is not None:
            nursery.start_soon(self._certificates.watch, tasks)
        if self._first_user is not None:
            nursery.start_soon(create_first_user, self._first_user, self._cluster)
        if supervised is not None:
            supervised.report(Report.READY)
        self._service_manager.report_ready()
        self._log_ready()
        self._log_exposure_warning()

    async def _join_machine(self, nursery: trio.Nursery, supervised: SupervisedProcess) -> None:
        """Connect this process with the others of its machine, and serve clients once they have joined."""
        assignment, cluster, psql = supervised.assignment, self._cluster, self._ports.psql
        metrics = MachineMetrics(self._metrics, cluster, number=assignment.number, count=assignment.count)
        if assignment.first is None:
            supervised.report(
                FirstProcess(
                    node_id=cluster.node_id,
                    http_port=self._ports.http.number,
                    psql_port=0 if psql is None else psql.number,
                    transport_host=self._options.bind_host,
                    transport_port=cluster.transport.port,
                    publish_host=self._options.publish_host,
                )
            )
        nursery.start_soon(supervised.admit_new_processes)
        await supervised.wait_for_all_processes()
        if assignment.is_surplus:
            nursery.start_soon(self._stop_after_handover, supervised, nursery.cancel_scope)
        else:
            await self._serve_clients(nursery, metrics.render)

    async def _serve_clients(self, nursery: trio.Nursery, render_metrics: Callable[[str], bytes]) -> None:
        """Start accepting clients on the HTTP and PostgreSQL ports."""
        services = self._statements.for_sessions
        host = _bind_host(self._config)
        authenticator = Authenticator(
            roles=lambda: self._cluster.state.roles,
            clock=services.clock,
            rules=self._rules,
            trusts_only_own_user=self._config.auth_trust_own_user_only is True,
            cluster_uuid=lambda: self._cluster.state.coordination.cluster_uuid,
            http_default_user=self._config.auth_trust_http_default_user,
            own_hosts=_own_hosts(self._config),
            outside=self._outside,
            console_logins=ConsoleLogins(
                self._cluster, services.clock, lifetime_s=self._config.auth_console_login_lifetime_s
            ),
        )
        http = HttpServer(
            services,
            node_name=self._node_name,
            metrics=render_metrics,
            ingest_load=self._ingest_load,
            ingest_counts=self._execution.ingest_counts,
            body_bytes_max=self._config.http_max_content_length,
            session_mode=self._config.http_sessions,
            authenticator=authenticator,
            tls=self._make_tls_getter("http", is_wanted=self._config.ssl_http_enabled),
        )
        http.own_user_only = self._config.auth_trust_own_user_only
        self._listeners.append(http)
        await nursery.start(http.serve, self._ports.http.listeners)
        _log_address(http_log, host, self._ports.http)
        if self._ports.psql is not None:
            postgres = PostgresServer(
                services,
                authenticator=authenticator,
                tls=self._make_tls_getter("psql", is_wanted=self._config.ssl_psql_enabled),
            )
            postgres.own_user_only = self._config.auth_trust_own_user_only
            postgres.ingest_counts = self._execution.ingest_counts
            self._listeners.append(postgres)
            await nursery.start(postgres.serve, self._ports.psql.listeners)
            _log_address(psql_log, host, self._ports.psql)

    def _reload_transport_security(self) -> None:
        self._cluster.transport.handshakes.security = _transport_security(self._config)

    def _make_tls_getter(self, protocol: str, *, is_wanted: bool) -> Callable[[], ClientTls | None]:
        """Return a function that gives the protocol's current TLS configuration. It gives None if TLS is off."""
        certificates = self._certificates
        if certificates is None or not is_wanted:
            return lambda: None
        return lambda: certificates.for_protocol(protocol)

    def _log_exposure_warning(self) -> None:
        """Log a warning if the node listens on a network address and its login rules are too open or too strict.

        That is, any remote client can act as the superuser, or none can log in.
        """
        if self._ports.are_loopback_only:
            return
        roles = self._cluster.state.roles.values()
        has_passwords = self._first_user is not None or any(role.password for role in roles)
        text = get_exposure_warning(self._rules, has_passwords=has_passwords)
        if text:
            log.warning(text)

    async def _stop_on_signal(self, signals: AsyncIterator[int], nursery: trio.Nursery) -> None:
        """Stop the node gracefully on the first signal, and immediately on the second.

        A supervised process leaves the second to its supervisor, because Ctrl-C reaches it both directly and that way.
        """
        is_first = True
        async for number in signals:
            if not is_first and self._supervised is not None:
                continue
            log.info("stopping ... (%s)", signal.Signals(number).name)
            if not is_first:
                self._is_stopping.set()
                nursery.cancel_scope.cancel()
            is_first = False
            nursery.start_soon(self._stop, nursery.cancel_scope)

    async def _stop_after_decommission(self, nursery: trio.Nursery) -> None:
        """Stop the node after a short delay, so that the node that requested the decommission receives the reply."""
        log.info("stopping ... (decommissioned)")
        await trio.sleep(DECOMMISSION_ANSWER_S)
        if self._supervised is None:
            await self._stop(nursery.cancel_scope)
        else:
            self._supervised.report(Report.DECOMMISSIONED)

    async def _stop_after_handover(self, supervised: SupervisedProcess, scope: trio.CancelScope) -> None:
        """Stop a surplus process once its shards have moved to other nodes."""
        await supervised.wait_until_handed_over()
        await self._stop(scope)

    async def _stop(self, scope: trio.CancelScope) -> None:
        """Wait a limited time for running statements and connections to finish, and then cancel all services."""
        with trio.move_on_after(STOP_STATEMENTS_S):
            async with trio.open_nursery() as nursery:
                for listener in self._listeners:
                    nursery.start_soon(listener.stop)
            await self._execution.wait_for_running_queries()
        await self._statements.audit.flush()
        if self._supervised is not None:
            await self._supervised.wait_for_permission_to_exit()
        await drain_node(self._cluster, self._execution.transactions.drafts)
        self._is_stopping.set()
        scope.cancel()

    async def _preload_engine(self) -> None:
        """Load Arrow's compute functions and the engine once the cluster has a table, so that the first query does not
        pay for it.

        Waits for a quiet moment, to avoid slowing the statements that create and fill the table. A statement that needs
        them earlier, or without any table, loads them itself on a worker thread.
        """
        await self._cluster.wait_for(lambda state: bool(state.tables), timeout_s=float("inf"))
        latest = trio.current_time() + LOAD_AFTER_TABLE_MAX_S
        before = None
        while (seen := (self._cluster.state.version, self._execution.statement_activity_count)) != before:
            if trio.current_time() >= latest:
                break
            before = seen
            await trio.sleep(LOAD_AFTER_QUIET_S)
        await trio.to_thread.run_sync(lazy_compute.load)
        await trio.to_thread.run_sync(self._statements.engine.prepare)

    async def _preload_promql(self) -> None:
        """Load PromQL once an agent has written series, without a delay: dashboards ask as soon as a node is back."""

        def has_series(state: ClusterState) -> bool:
            return any("series_id" in table.definition.primary_key for table in state.tables.values())

        await self._cluster.wait_for(has_series, timeout_s=float("inf"))
        await trio.to_thread.run_sync(load_promql)

    def _log_ready(self) -> None:
        """Log that the node is ready, with its URL and the command that connects psql on this machine."""
        scheme = "https" if self._config.ssl_http_enabled else "http"
        port = self._ports.psql
        psql = f", psql -h {port.local_host} -p {port.number} -U crate doc" if port is not None else ""
        address = format_address(self._config.network_host, self._ports.http.number)
        log.info("started: ready at %s://%s%s", scheme, address, psql)


def _log_address(logger: logging.Logger, host: str, port: ClientPort) -> None:
    bound = ", ".join(f"{{{listener.getsockname()[0]}:{port.number}}}" for listener in port.listeners)
    logger.info("publish_address {%s:%d}, bound_addresses %s", host, port.number, bound)
