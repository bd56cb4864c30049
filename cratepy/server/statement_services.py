"""Builds and wires the services that run a node's statements: the shard store, the shard services, the engine, the
execution service and the compiler. Each is built once, here, and handed to those that need it.

This is the only module that knows both the compiler and execution. Listeners, signals and the startup order are in
:mod:`cratepy.server.node`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import CrateError, TemporaryRelationLost, UnsupportedFeature
from cratepy.execution.bound_statement import bind_statement
from cratepy.execution.distributed.query_context import QueryRegistry
from cratepy.execution.engine.constants import compute_constants, fold
from cratepy.execution.engine.engine import Engine, start_loop_thread
from cratepy.execution.engine.finished_inputs import release_finished_inputs
from cratepy.execution.engine.stream import StreamLoop
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.references.service import KEY_STATEMENT_SETTINGS
from cratepy.execution.rows.batch_expressions import evaluate_on_arrays
from cratepy.execution.sequences import Sequences
from cratepy.execution.service import ExecutionService
from cratepy.execution.system.tables import SystemTables
from cratepy.execution.system.view import DescribedView
from cratepy.execution.writes.rows.conversion import convert_rows
from cratepy.model.catalog.inferred_types import is_declared_untyped
from cratepy.model.catalog.names import SUPERUSER, RelationName, quoted_name
from cratepy.model.catalog.schema import ViewDefinition
from cratepy.model.catalog.sequences import SequenceDefinition
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Cast
from cratepy.model.plan.plans import (
    CompiledStatement,
    DeclarePlan,
    ExplainedWrite,
    ExplainPlan,
    InsertPlan,
    QueryPlan,
    SessionCallsPlan,
    StatementContext,
    UpdatePlan,
)
from cratepy.model.settings.access_paths import add_notes
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.protocols.postgres.binary import to_result_type
from cratepy.resources import machine
from cratepy.resources.scheduler import Scheduler
from cratepy.resources.work_budget import budget_for_compiling
from cratepy.runtime.clock import Clock
from cratepy.shards.lifecycle.planner_statistics import PlannerStatistics
from cratepy.shards.lifecycle.row_counts import RowCounts
from cratepy.shards.service import ShardServices
from cratepy.shards.snapshots.locations import NO_LOCATIONS, RepositoryLocations
from cratepy.sql.analyze.query.rollups import may_differ_from_query, show_current_types
from cratepy.sql.analyze.query.view_texts import find_view_sources
from cratepy.sql.compiler import compile_text
from cratepy.sql.parse.parser import parse
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import make_target
from cratepy.statements.audit.recorder import AuditRecorder
from cratepy.statements.audit.saved_entries import SavedEntries
from cratepy.statements.audit_writer import AuditWriter
from cratepy.statements.jobs_log_settings import JobsLogSettings
from cratepy.statements.session.added_columns import hide_added_columns
from cratepy.statements.session.compiling import Compiler, run_compiler
from cratepy.statements.session.created_tables import hide_created, keep_created
from cratepy.statements.session.dump_holds import DumpHolds
from cratepy.statements.session.explain import unwrap_write
from cratepy.statements.session.lock_holders import kill_holders, list_possible_holders
from cratepy.statements.session.nested_statements import run_text
from cratepy.statements.session.session import Session, SessionServices
from cratepy.storage.io.filesystem import FileSystem, RealFileSystem
from cratepy.storage.store import ShardStore
from cratepy.types.data_types import TEXT, DataType, innermost, with_element
from cratepy.types.registry import type_oid
from cratepy.upkeep.backups.schedule import BackupSchedule
from cratepy.upkeep.views.history import ViewHistory
from cratepy.upkeep.views.refresh import ViewRefresher

#: The fraction of the process's memory for each of the engine's two pools, and the largest fraction on a node with
#: little memory.
ENGINE_MEMORY_SHARE: Final = 0.2
ENGINE_MEMORY_SHARE_MAX: Final = 0.25


def engine_memory_bytes(memory: int) -> int:
    """Return the size of each of the engine's memory pools, on a node that may use ``memory`` bytes."""
    return min(
        max(limits.ENGINE_MEMORY_BYTES, int(memory * ENGINE_MEMORY_SHARE)), int(memory * ENGINE_MEMORY_SHARE_MAX)
    )


class StatementServices:
    """A node's statement services.

    The caller must run ``execution``, ``row_counts``, ``statistics``, ``backups``, ``jobs_log_settings`` and ``audit``,
    and close ``audit`` and ``store``.
    """

    def __init__(
        self,
        cluster: ClusterService,
        *,
        path: Path,
        spill_path: Path,
        clock: Clock,
        memory_bytes: int,
        statement_chars_max: int = limits.STATEMENT_CHARS_MAX,
        files: FileSystem | None = None,
        places: RepositoryLocations = NO_LOCATIONS,
        outside: ExternalAccessPolicy | None = None,
        start_engine_loop: Callable[[], StreamLoop] = start_loop_thread,
        configured: Mapping[str, Any] = {},
    ) -> None:
        """Build the services. ``path`` is the node's directory, and ``files`` its file system (by default the operating
        system's). ``configured`` has the node's settings as the operator wrote them.
        """
        self._cluster = cluster
        self._clock = clock
        self.store = ShardStore(path, clock=clock, files=files, memory_bytes=memory_bytes)
        scheduler = Scheduler()
        self.engine = Engine(
            memory_bytes=engine_memory_bytes(memory_bytes),
            spill_path=spill_path,
            partitions=machine.compute_threads(),
            operation_limit=lambda: int(str(cluster.state.setting("memory.operation_limit") or 0)),
            start_loop=start_engine_loop,
            evaluate_on_arrays=evaluate_on_arrays,
            scheduler=scheduler,
        )
        self.outside = outside = outside or ExternalAccessPolicy()
        sequences = Sequences(cluster, self._query_extreme_value)
        running_queries = QueryRegistry()
        self.shards = ShardServices(
            cluster=cluster,
            store=self.store,
            clock=clock,
            readers=running_queries,
            scheduler=scheduler,
            places=places,
            outside=outside,
            convert_rows=partial(convert_rows, self.engine),
            release_inputs=release_finished_inputs,
        )
        self.execution = ExecutionService(
            cluster=cluster,
            shards=self.shards,
            running_queries=running_queries,
            engine=self.engine,
            clock=clock,
            system_tables=SystemTables(
                describe_view=self._describe_view,
                find_view_sources=find_view_sources,
                show_current_types=partial(show_current_types, fold=fold),
                may_differ_from_query=partial(may_differ_from_query, fold=fold),
            ),
            recompile=self._recompile,
            spill_path=spill_path,
            outside=outside,
            sequences=sequences,
        )
        self.jobs_log_settings = JobsLogSettings(cluster, self.execution.jobs.log, configured)
        self.execution.ignored_settings = lambda: self.jobs_log_settings.ignored
        self.row_counts = RowCounts(cluster=cluster, store=self.store)
        self.statistics = PlannerStatistics(
            cluster=cluster, store=self.store, row_counts=self.row_counts, workers=self.shards.workers, clock=clock
        )
        self._described: tuple[int, dict[RelationName, DescribedView]] = (-1, {})
        compiler = Compiler(
            partial(compile_text, statistics=self.statistics.look_up, chars_max=statement_chars_max),
            cluster=cluster,
            fold=fold,
            clock=clock,
            check_syntax=partial(parse, chars_max=max(statement_chars_max, limits.STATEMENT_CHARS_MAX)),
            row_counts=self.row_counts,
            fetch_statistics=self.statistics.fetch_missing,
            scheduler=scheduler,
            protocol_level=partial(lowest_protocol_level, cluster),
            chars_max=statement_chars_max,
        )
        self.dump_holds = DumpHolds(cluster, clock, self.execution.cancel)
        self.for_sessions = SessionServices(
            clock=clock,
            cluster=cluster,
            execution=self.execution,
            compiler=compiler,
            scheduler=scheduler,
            constant_values=compute_constants,
            uploads=outside.uploads,
            sequences=sequences,
            dump_holds=self.dump_holds,
            future_records=self.shards.replicator.future_records,
            rule_states=self.execution.rule_states,
            audit=AuditRecorder(clock),
        )
        self.execution.foreign_keys.compile = self._compile_for_key
        self.execution.foreign_keys.on_commit = self.for_sessions.committed.add
        self.files = RealFileSystem() if files is None else files
        saved_entries = SavedEntries(self.files, path)
        self.audit = AuditWriter(cluster, self.for_sessions, self.execution.jobs, saved_entries)
        self.execution.audit_problems = self.audit.problems.list_all
        self.execution.sessions = self.for_sessions.sessions.entries
        self.for_sessions.sessions.signals.connect(cluster)
        self.execution.lock_reports.list_sessions = partial(list_possible_holders, self.for_sessions.sessions)
        self.execution.killer.kill_holders = partial(kill_holders, self.for_sessions.sessions)
        cluster.add_applier(partial(self.for_sessions.sessions.detach_dropped_users, self.execution))
        self.views = ViewRefresher(cluster, self.for_sessions)
        self.execution.use_views(self.views, ViewHistory(cluster, self.for_sessions, self.views))
        self.backups = BackupSchedule(cluster, self.for_sessions, self.shards.snapshots)

    def warm_up(self) -> None:
        """Compile a sample query, so that the first real statement does not pay for loading the compiler and the system
        tables' columns.
        """
        self._compile("SELECT count(*) FROM sys.nodes", SessionView(), (), self._cluster.state)

    async def _query_extreme_value(self, sequence: SequenceDefinition) -> int | None:
        """Return the largest value in the column that owns a sequence (the smallest for a descending one), or None if
        there is none.
        """
        table = quoted_name(sequence.name.schema, sequence.table)
        function = "max" if sequence.options.increment > 0 else "min"
        session = Session(self.for_sessions, user=SUPERUSER, aborts_transactions=False, protocol="sequence")
        try:
            await run_text(session, f"REFRESH TABLE {table}")
            rows = await collect_rows(
                await run_text(session, f"SELECT {function}({quoted_name(sequence.column)}) FROM {table}")
            )
        finally:
            await session.aclose()
        value: int | None = rows[0][0]
        return value

    async def _compile_for_key(
        self, text: str, types: tuple[DataType, ...], search_path: tuple[str, ...]
    ) -> CompiledStatement:
        """Compile a lookup or an action of a foreign key. The search path gives access to temporary tables."""
        view = SessionView(user=SUPERUSER, search_path=search_path, settings=KEY_STATEMENT_SETTINGS)
        view_key = ("foreign key", search_path)
        return await self.for_sessions.compiler.compile(text, parameter_types=types, view=view, view_key=view_key)

    async def _recompile(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        without: Collection[str],
        earlier: ClusterState | None,
    ) -> CompiledStatement:
        """Compile a statement again against the newest cluster state, as if the nodes in ``without`` had left.

        The columns that were added after the ``earlier`` state are left out.
        """
        self._check_temporary_relations(compiled, context)
        session = self.for_sessions.sessions.get(context.session_id)
        view = SessionView(
            maintained_uuid="" if session is None else session.maintained_uuid,
            user=context.user,
            search_path=context.search_path,
            settings=context.settings,
            sees_blob_parts=compiled.sees_blob_parts,
            is_ingest=compiled.is_ingest,
            search_texts=compiled.search_texts,
        )
        state = self._cluster.state if earlier is None else hide_added_columns(self._cluster.state, earlier)
        if without:
            nodes = {node_id: node for node_id, node in state.nodes.items() if node_id not in without}
            state = msgspec.structs.replace(state, nodes=nodes)
        work = partial(self._compile, compiled.text, view, compiled.parameter_types, hide_created(compiled.plan, state))
        (again,) = await self.for_sessions.compiler.run(compiled.text, work)
        again = msgspec.structs.replace(again, plan=keep_created(compiled.plan, again.plan, state))
        if isinstance(again.plan, ExplainPlan) and isinstance(again.plan.analyze, ExplainedWrite):
            again = unwrap_write(again, again.plan.analyze)
        if session is not None:
            session.record_written_tables(bind_statement(again.plan))  # A rewrite gives a table another uuid.
        for outdated in compiled.path_notes:
            context.path_notes.pop(outdated, None)
        add_notes(context.path_notes, again.path_notes)
        match again.plan:
            case DeclarePlan(query=query) | SessionCallsPlan(query=query) | ExplainPlan(analyze=QueryPlan() as query):
                # Execution was given only the inner query.
                again = msgspec.structs.replace(again, plan=query, columns=query.columns)
        if compiled.is_described:
            again = _keep_described_text(compiled, again)
            pairs = zip(compiled.columns or (), again.columns or (), strict=False)
            if any(_differ_on_the_wire(described.type, column.type) for described, column in pairs):
                # Drivers recognize this message and prepare the statement again.
                raise UnsupportedFeature("cached plan must not change result type")
            again = msgspec.structs.replace(again, is_described=True)
        return again

    def _check_temporary_relations(self, compiled: CompiledStatement, context: StatementContext) -> None:
        """Raise a CrateError if a name in the statement could now mean a permanent table, not a temporary one."""
        session = self.for_sessions.sessions.get(context.session_id)
        if session is None and any(map(is_temporary, context.search_path)):
            # A background COPY outlives its session, whose temporary tables are then dropped.
            raise TemporaryRelationLost("The statement cannot be retried: its session's temporary tables are dropped")
        if session is not None and session.temporary_relations is not None:
            session.temporary_relations.check_retry(self._cluster.state, compiled_version=compiled.state_version)

    def _compile(
        self, text: str, view: SessionView, types: tuple[DataType, ...], state: ClusterState
    ) -> list[CompiledStatement]:
        """Compile SQL text against the given cluster state, without the plan cache."""
        return compile_text(
            text,
            parameter_types=types,
            session=msgspec.structs.replace(
                view, files=self.execution.external.described, target=make_target(lowest_protocol_level(self._cluster))
            ),
            state=state,
            handler_id=self._cluster.node_id,
            fold=fold,
            new_id=self._clock.new_id,
            estimates=self.row_counts.rows,
            statistics=self.statistics.look_up,
            busy_nodes=self.row_counts.busy_nodes,
        )

    def _describe_view(self, view: ViewDefinition, state: ClusterState) -> DescribedView:
        """Return the columns of a view, cached until the cluster state changes.

        A view whose tables are gone has none.
        """
        version, described = self._described
        if version != state.version:
            described = {}
            self._described = (state.version, described)
        if view.name not in described:
            described[view.name] = self._compile_view_columns(view)
        return described[view.name]

    def _compile_view_columns(self, view: ViewDefinition) -> DescribedView:
        """Return the names and types of a view's columns, or none if it does not compile.

        The view's query runs as its owner, so ``SELECT *`` does not reveal the columns of a table that the owner may no
        longer read.
        """
        session = SessionView(search_path=view.search_path)
        query = f"SELECT * FROM {quoted_name(view.name.schema, view.name.name)}"
        try:
            work = partial(self._compile, query, session, (), self._cluster.state)
            (compiled,) = budget_for_compiling().run(run_compiler, work)
        except CrateError:
            return DescribedView()
        columns = tuple((column.name, column.type) for column in compiled.columns or ())
        return DescribedView(columns, compiled.filtered_relations)


def _keep_described_text(described: CompiledStatement, new: CompiledStatement) -> CompiledStatement:
    """Return a write whose RETURNING gives text for the elements of an ``ARRAY(UNDEFINED)`` that it has just typed.

    The client has been told to expect text, and has no reason to expect a change of the table.
    """
    if not (isinstance(described.plan, InsertPlan | UpdatePlan) and isinstance(new.plan, InsertPlan | UpdatePlan)):
        return new
    if not any(map(is_declared_untyped, described.plan.table_columns)):
        return new
    items, columns = list(new.plan.returning), list(new.columns or ())
    for at, (old, item) in enumerate(zip(described.plan.returning, new.plan.returning, strict=False)):
        expected, found = to_result_type(old.expression.type), item.expression.type
        if expected != found and expected == with_element(found, TEXT):
            items[at] = msgspec.structs.replace(item, expression=Cast(item.expression, expected))
            columns[at] = msgspec.structs.replace(columns[at], type=expected)
    plan = msgspec.structs.replace(new.plan, returning=tuple(items))
    return msgspec.structs.replace(new, plan=plan, columns=tuple(columns))


def _differ_on_the_wire(described: DataType, new: DataType) -> bool:
    """Return True if values of the new type cannot be sent with the encoder of the type that was described."""
    described, new = to_result_type(described), to_result_type(new)
    return (type_oid(described), innermost(described).has_micros) != (type_oid(new), innermost(new).has_micros)
