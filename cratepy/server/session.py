"""One client's session, the same for every protocol: settings, transaction status, cursors, running statements.

In: compiled statements and parameter values. Out: Results. Plans that only touch the session (SET, SHOW, BEGIN, FETCH…)
are ``session_plans``; everything else goes to the execution service with a StatementContext. There are no transactions: BEGIN
and COMMIT keep the status that clients expect to see, and ROLLBACK warns if rows were written since BEGIN (CrateDB
refuses ROLLBACK, which breaks most PostgreSQL drivers). The parse cache is in ``compiling``, portals are PostgreSQL's own.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import field
from typing import Any, Final, Protocol, TypeVar

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.clock import Clock
from cratepy.errors import (
    CLIENT_HUNG_UP,
    CrateError,
    InFailedTransaction,
    JobKilled,
    NoTemporarySchema,
    ReadOnlyTransaction,
    RoleUnknown,
    SQLParseError,
    StatementTooComplex,
    Unauthorized,
)
from cratepy.execution.local_view import JobProgress
from cratepy.execution.pending_jobs import Answer, OnAnswer, Unanswered
from cratepy.execution.results import BulkItem, Result
from cratepy.execution.sequences import Sequences
from cratepy.functions.catalog import facts_for
from cratepy.model.access_paths import CLOSED_PATHS, off_event_loop
from cratepy.model.expressions import Expression
from cratepy.model.external import FileCall, FilesWanted, FileTable
from cratepy.model.masking import split_secrets
from cratepy.model.names import SUPERUSER
from cratepy.model.plan import (
    ChainPlan,
    CommandPlan,
    CompiledStatement,
    CopyFromPlan,
    CopyToPlan,
    CreateTableAsPlan,
    DeletePlan,
    ExecutePlan,
    ExplainPlan,
    FetchPlan,
    ImportSchemaPlan,
    InsertPlan,
    NoOperationPlan,
    Plan,
    PreparePlan,
    PutRepositoryPlan,
    ResizePlan,
    RestoreSnapshotPlan,
    RolePlan,
    ShowPlan,
    StatementContext,
    SubscribePlan,
    TransactionPlan,
    UpdatePlan,
)
from cratepy.model.relations import OutputColumn
from cratepy.model.schema import SettingValue
from cratepy.model.searched_tables import is_by_key, searched_tables
from cratepy.model.session_settings import CATALOG_TYPES, READ_OWN_WRITES, SQL_DIALECT, UNENFORCED
from cratepy.model.temporary import temporary_schema
from cratepy.model.types import DataType
from cratepy.records import dataclass
from cratepy.server.authentication import Authenticator
from cratepy.server.compiling import ClusterView, Compiler
from cratepy.server.cursors import Cursor
from cratepy.server.nested_statements import described_execute
from cratepy.server.session_plans import SESSION_PLANS, show_columns
from cratepy.server.session_settings import SessionSettings
from cratepy.server.sessions import SessionRegistry
from cratepy.server.splitting import split_statements
from cratepy.server.temporary_relations import TemporaryRelations
from cratepy.server.transactions import TransactionBlock
from cratepy.server.unseen_writes import UnseenWrites
from cratepy.sql.session_view import SessionView

_T = TypeVar("_T")

#: Plans of which executions with other parameters can be run as one bulk.
BULK_PLANS: Final = (InsertPlan, UpdatePlan, DeletePlan)
_WRITE_PLANS: Final = (
    InsertPlan,
    UpdatePlan,
    DeletePlan,
    CopyFromPlan,
    CommandPlan,
    ChainPlan,
    CreateTableAsPlan,
    RolePlan,
    ResizePlan,
    RestoreSnapshotPlan,
    PutRepositoryPlan,
    SubscribePlan,
    ImportSchemaPlan,
)
#: Statements whose texts may name passwords and keys.
_PLANS_WITH_SECRETS: Final = (ExplainPlan, RolePlan, CopyFromPlan, CopyToPlan, PutRepositoryPlan, SubscribePlan)
#: Settings that may change a plan; only these are shown to the compiler and part of the cache's key.
_PLANNING_SETTINGS: Final = frozenset(
    {
        "error_on_unknown_object_key",
        "enable_hashjoin",
        "insert_select_fail_fast",
        CLOSED_PATHS,
        UNENFORCED,
        CATALOG_TYPES,
    }
)


class Execution(Protocol):
    """The part of ``execution.service.ExecutionService`` that sessions use."""

    def start(
        self, compiled: CompiledStatement, context: StatementContext, on_answer: OnAnswer, *, has_timeout: bool
    ) -> Answer | Unanswered: ...

    async def execute(
        self, compiled: CompiledStatement, context: StatementContext, *, timeout_s: float | None
    ) -> Result: ...

    async def execute_bulk(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        *,
        timeout_s: float | None,
        stops_at_error: bool = False,
    ) -> list[BulkItem]: ...

    async def describe_files(
        self, call: FileCall, context: StatementContext, *, timeout_s: float | None
    ) -> FileTable: ...

    def compile_job(self, context: StatementContext, *, timeout_s: float | None) -> AbstractContextManager[None]: ...

    def progress(self, job_id: str) -> JobProgress | None: ...

    async def show_writes(self, tables: Collection[str]) -> None: ...

    def cancel(self, job_id: str, reason: CrateError | None = None) -> bool: ...

    def note_refused(self, context: StatementContext, error: CrateError) -> None: ...


#: Values of expressions without columns (``execution.engine.constants.constant_values``).
ConstantValues = Callable[[Sequence[Expression], StatementContext], list[Any]]


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionServices:
    """What sessions are given of their node."""

    clock: Clock
    cluster: ClusterView
    execution: Execution
    compiler: Compiler
    constant_values: ConstantValues | None = None
    sequences: Sequences | None = None
    #: See :class:`Outside`.
    uploads: dict[str, bytes] = field(default_factory=dict)
    #: What the sessions of this node have written in blocks that they have committed.
    committed: UnseenWrites = field(default_factory=UnseenWrites)
    sessions: SessionRegistry = field(default_factory=SessionRegistry)


def default_authenticator(services: SessionServices) -> Authenticator:
    """By CrateDB's rules: ``crate`` is trusted on this machine, others need passwords."""
    return Authenticator(roles=lambda: services.cluster.state.roles, clock=services.clock)


class Session:
    """See the module. ``aborts_transactions``: an error inside BEGIN … COMMIT blocks until ROLLBACK (PostgreSQL)."""

    def __init__(
        self,
        services: SessionServices,
        *,
        user: str,
        aborts_transactions: bool,
        protocol: str = "psql",
        client_address: str = "",
        is_encrypted: bool = False,
    ) -> None:
        self.services = services
        #: Who has logged in, and who the statements are from: another one after SET SESSION AUTHORIZATION.
        self.login_user = self.user = user
        self.protocol = protocol
        self.client_address = client_address
        self.is_encrypted = is_encrypted
        self.started_ms = services.clock.wall_ms()
        self.last_statement = ""
        self.last_job_id: str | None = None
        self.settings = SessionSettings(has_styles=protocol != "http")
        #: ``I`` idle, ``T`` in a transaction block, ``E`` in a failed one.
        self.transaction_status = "I"
        self.cursors: dict[str, Cursor] = {}
        #: The job of the statement that runs, for cancel requests.
        self.running_job_id: str | None = None
        self._aborts_transactions = aborts_transactions
        self.block = TransactionBlock()
        #: Made by PREPARE, by name.
        self.prepared: dict[str, PreparePlan] = {}
        #: See :class:`StatementContext`.
        self.drawn: dict[str, int] = {}
        self.backend_pid = -1
        self.traceparent = ""
        #: Ends the connection; PostgreSQL's listener sets it.
        self.terminate: Callable[[], None] = lambda: None
        #: Who holds prepared statements; called with a name, or None for all.
        self.deallocate: Callable[[str | None], bool] = lambda name: False
        #: None until the session creates its first temporary table or view.
        self.temporary_relations: TemporaryRelations | None = None
        self._written = UnseenWrites()
        self._derived_version = -1
        self._view = SessionView(user=user)
        self._view_key: tuple[Any, ...] = ()
        self._context_settings: dict[str, SettingValue] = {}
        self.id = services.sessions.add(self)
        role = services.cluster.state.roles.get(user)
        for name, value in {} if role is None else role.settings.items():
            self.settings.set(name, value)

    def on_deallocate(self, deallocate: Callable[[str | None], bool]) -> None:
        """Say who holds prepared statements; called with a name or None for all."""
        self.deallocate = deallocate

    def become(self, user: str | None) -> None:
        """SET SESSION AUTHORIZATION; None: who has logged in. Raises Unauthorized, RoleUnknown."""
        user = self.login_user if user is None else user
        if user != self.login_user and self.login_user != SUPERUSER:
            raise Unauthorized(f'User "{self.login_user}" may not set the session authorization to another user')
        role = self.services.cluster.state.roles.get(user)
        if user != SUPERUSER and (role is None or not role.is_user):
            raise RoleUnknown(f"User '{user}' does not exist")
        self.user = user
        self._derived_version = -1

    # --- compiling ---------------------------------------------------------------------------------------------------

    def _derive(self) -> None:
        if self._derived_version != self.settings.version:
            changed = self.settings.changed_values
            planning: dict[str, SettingValue] = {
                name: value
                for name, value in changed.items()
                if name in _PLANNING_SETTINGS or name.startswith("optimizer_")
            }
            self._view = SessionView(
                user=self.user,
                search_path=self.settings.search_path,
                settings=planning,
                sees_blob_parts=self.protocol == "blob",
            )
            self._view_key = (
                self.user,
                self.settings.search_path,
                tuple(sorted(planning.items())),
                self._view.sees_blob_parts,
                self.settings.styles,
            )
            self._context_settings = changed
            self._derived_version = self.settings.version

    @property
    def view_key(self) -> tuple[Any, ...]:
        """What a plan depends on in this session."""
        self._derive()
        return self._view_key

    async def compile(
        self,
        text: str,
        parameter_types: tuple[DataType | None, ...] = (),
        *,
        origin: tuple[str, int] | None = None,
        files: Mapping[FileCall, FileTable] = {},
    ) -> CompiledStatement:
        """One statement, from the node's cache or new. ``files``: those that were looked at for it."""
        self.check_temporary_relations()
        self._derive()
        view = replace(self._view, files=files) if files else self._view
        try:
            compiled = await self.services.compiler.compile(
                text,
                parameter_types=parameter_types,
                view=view,
                view_key=self._view_key,
                origin=origin,
                off_loop=self._compile_as_job,
            )
        except FilesWanted as wanted:
            if len(files) >= limits.FILE_CALLS_MAX:
                raise StatementTooComplex(
                    f"A statement has at most {limits.FILE_CALLS_MAX} calls that read files"
                ) from None
            context, timeout_s = self._unplanned(text), self.settings.statement_timeout_s
            self.running_job_id = context.job_id
            table = await self.services.execution.describe_files(wanted.call, context, timeout_s=timeout_s)
            self.finish()
            return await self.compile(text, parameter_types, origin=origin, files={**files, wanted.call: table})
        except CrateError as error:
            if isinstance(error, NoTemporarySchema) and self._begin_temporary_schema():
                return await self.compile(text, parameter_types, origin=origin)
            self._note_refused(text, error)
            raise
        return await described_execute(self, compiled) if type(compiled.plan) is ExecutePlan else compiled

    async def _compile_as_job(self, text: str, work: Callable[[], _T]) -> _T:
        """Run a slow compilation on a worker thread, as a job that is listed in sys.jobs and can be stopped."""
        compiler = self.services.compiler
        if len(text) > limits.COMPILE_INLINE_CHARS_MAX:
            context = await trio.to_thread.run_sync(self._unplanned, text)  # Masking a long text takes time, too.
        else:
            context = self._unplanned(text)
        outer_job_id, self.running_job_id = self.running_job_id, context.job_id
        try:
            with self.services.execution.compile_job(context, timeout_s=self.settings.statement_timeout_s):
                return await compiler.run_on_thread(work)
        finally:
            self.running_job_id = outer_job_id

    def _begin_temporary_schema(self) -> bool:
        cluster = self.services.cluster
        node = cluster.state.nodes.get(cluster.node_id)
        if self.protocol == "http" or node is None or self.settings.temporary_schema is not None:
            return False
        schema = temporary_schema(node.ephemeral_id, self.id, self.user)
        self.settings.use_temporary_schema(schema)
        self.temporary_relations = TemporaryRelations(schema)
        return True

    def check_temporary_relations(self) -> None:
        """Raise TemporaryRelationLost if something other than this session removed one of its temporary relations."""
        if self.temporary_relations is not None:
            self.temporary_relations.check(self.services.cluster.state)

    async def split(self, text: str) -> list[tuple[int, str]]:
        """The statements of a text with their offsets; several are checked for syntax before the first may run."""
        dialect = self.settings.changed_values.get(SQL_DIALECT, "crate")
        if dialect != "crate":
            if len(text) > limits.STATEMENT_CHARS_MAX:
                # Read as our own SQL, its strings could end in other places.
                raise StatementTooComplex(f"A text in {dialect} has at most {limits.STATEMENT_CHARS_MAX} characters")
            translated = await self._compile_as_job(text, lambda: _translated(text, str(dialect)))
            if translated is not None:
                return translated
        pieces = split_statements(text)
        if len(pieces) > 1:
            try:
                await self.services.compiler.check_syntax(text, self._compile_as_job)
            except CrateError as error:
                self._note_refused(text, error)
                raise
        return pieces

    def _note_refused(self, text: str, error: CrateError) -> None:
        """A statement that never became a plan is in sys.jobs_log, too."""
        if not isinstance(error, JobKilled):  # A compilation that was stopped is logged under the id of its job.
            self.services.execution.note_refused(self._unplanned(text), error)

    def _unplanned(self, text: str) -> StatementContext:
        services = self.services
        shown, secrets = split_secrets(text[: limits.STATEMENT_CHARS_MAX])
        return StatementContext(
            job_id=services.clock.new_id(),
            session_id=self.id,
            handler_id=services.cluster.node_id,
            user=self.user,
            text=shown,
            secrets=secrets,
            now_ms=services.clock.wall_ms(),
        )

    # --- running -----------------------------------------------------------------------------------------------------

    async def execute(
        self, compiled: CompiledStatement, parameters: Sequence[Any] = (), *, is_refreshed: bool = False
    ) -> Result:
        """Run one statement. The caller drains or closes the Result and calls :meth:`finish` when it is done with it.

        ``is_refreshed``: it sees all that anybody has written before.
        """
        self.check_temporary_relations()
        plan_type = type(compiled.plan)
        if self.transaction_status == "E" and plan_type is not TransactionPlan:
            raise InFailedTransaction("current transaction is aborted, commands ignored until end of transaction block")
        self._check_writable(compiled)
        if is_refreshed:
            await self.services.execution.show_writes({uuid for _, uuid in searched_tables(compiled.plan)})
        elif unseen := self._unseen(compiled.plan):
            await self.services.execution.show_writes({uuid for _, uuid in unseen})
            for refreshed, uuid in unseen:
                refreshed.add(uuid)
        handler = SESSION_PLANS.get(plan_type)
        if handler is not None:
            result = await handler(self, compiled, parameters)
        else:
            context, timeout_s = self.context(compiled, parameters), self.settings.statement_timeout_s
            try:
                result = await self.services.execution.execute(compiled, context, timeout_s=timeout_s)
            except CrateError:
                if isinstance(compiled.plan, (*BULK_PLANS, CopyFromPlan, ChainPlan)):
                    self._note_write(compiled.plan)  # Some of its rows may be written.
                raise
            self._take_over(context, compiled.plan)
        if compiled.notices:
            result.notices = tuple(dict.fromkeys((*compiled.notices, *result.notices)))
        return result

    def _check_writable(self, compiled: CompiledStatement) -> None:
        """Raises ReadOnlyTransaction."""
        if self.settings.is_read_only and isinstance(compiled.plan, _WRITE_PLANS):
            raise ReadOnlyTransaction(f"cannot execute {compiled.tag.removesuffix(' 0')} in a read-only transaction")

    def start(self, compiled: CompiledStatement, parameters: Sequence[Any], on_answer: OnAnswer) -> Answer | Unanswered:
        """Answer or begin a statement without waiting, as ``Execution.start``; if it needs a task, :meth:`execute` it.

        The caller calls :meth:`finish` or :meth:`fail` when ``on_answer`` is called. Raises CrateError.
        """
        assert self.transaction_status != "E"
        self.check_temporary_relations()
        if type(compiled.plan) in SESSION_PLANS or compiled.notices or self._unseen(compiled.plan):
            return Unanswered.NEEDS_TASK
        if self.settings.is_read_only:
            self._check_writable(compiled)
        context = self.context(compiled, parameters)
        outcome: Answer | Unanswered = Unanswered.NEEDS_TASK
        try:
            has_timeout = self.settings.statement_timeout_s is not None
            outcome = self.services.execution.start(compiled, context, on_answer, has_timeout=has_timeout)
        finally:
            if outcome is not Unanswered.PENDING:
                self.running_job_id = None
        if outcome is not Unanswered.NEEDS_TASK:
            self._take_over(context, compiled.plan)
        return outcome

    def _unseen(self, plan: Plan) -> list[tuple[set[str], str]]:
        """What has to be refreshed before the statement: see :meth:`UnseenWrites.searched_by`."""
        own, committed = self._written, self.services.committed
        if not (own.tables or committed.tables) or is_by_key(plan) or self.protocol == "http":
            return []
        if self.settings.show(READ_OWN_WRITES) not in ("on", "true"):
            return []
        return [*own.searched_by(plan), *committed.searched_by(plan)]

    def _take_over(self, context: StatementContext, plan: Plan) -> None:
        """What a statement that was run leaves in its session."""
        for name, (value, is_local) in context.written_settings.items():
            if not is_local:
                self.settings.set(name, value)
            elif self.transaction_status != "I":
                self.settings.set_local(name, value)
        if type(plan) in _WRITE_PLANS:
            self._note_write(plan)
            if self.temporary_relations is not None and isinstance(plan, CommandPlan | CreateTableAsPlan):
                self.temporary_relations.record(plan.command, self.services.cluster.state)

    def _note_write(self, plan: Plan) -> None:
        if self.transaction_status != "I":
            self.block.writes += 1
        if self.protocol == "http":
            return  # Whoever writes much over HTTP would pay for it with each search: there a request asks for it.
        if isinstance(plan, InsertPlan | UpdatePlan | DeletePlan | CopyFromPlan):
            self._written.add(plan.table_uuid)
            if self.transaction_status != "I":
                self.block.written.add(plan.table_uuid)
        elif isinstance(plan, CreateTableAsPlan):
            self._note_write(plan.insert)
        elif isinstance(plan, ChainPlan):
            for step in plan.steps:
                self._note_write(step)

    async def execute_bulk(
        self, compiled: CompiledStatement, parameter_rows: Sequence[Sequence[Any]], *, stops_at_error: bool = False
    ) -> list[BulkItem]:
        """Run one INSERT, UPDATE or DELETE for many rows of parameters; with ``stops_at_error`` until one fails."""
        assert isinstance(compiled.plan, BULK_PLANS)
        self.check_temporary_relations()
        if self.transaction_status == "E":
            raise InFailedTransaction("current transaction is aborted, commands ignored until end of transaction block")
        self._check_writable(compiled)
        context = self.context(compiled, ())
        try:
            items = await self.services.execution.execute_bulk(
                compiled,
                context,
                parameter_rows,
                timeout_s=self.settings.statement_timeout_s,
                stops_at_error=stops_at_error,
            )
        finally:
            self.finish()
        self._note_write(compiled.plan)
        return items

    def context(self, compiled: CompiledStatement, parameters: Sequence[Any]) -> StatementContext:
        """A new job's context; from now on a cancel request stops this job."""
        self._derive()
        services = self.services
        job_id = services.clock.new_id()
        self.running_job_id = self.last_job_id = job_id
        # What reads files or defines something is never cached.
        has_secrets = not compiled.is_cacheable or isinstance(compiled.plan, _PLANS_WITH_SECRETS)
        text, secrets = split_secrets(compiled.text, parameters) if has_secrets else (compiled.text, ())
        self.last_statement = text
        return StatementContext(
            job_id=job_id,
            session_id=self.id,
            handler_id=services.cluster.node_id,
            user=self.user,
            text=text,
            secrets=secrets,
            now_ms=services.clock.wall_ms(),
            parameters=tuple(parameters),
            parameter_types=compiled.parameter_types,
            search_path=self.settings.search_path,
            settings=off_event_loop(self._context_settings)
            if compiled.calls_user_functions
            else self._context_settings,
            calls_user_functions=compiled.calls_user_functions,
            backend_pid=self.backend_pid,
            drawn=self.drawn,
            traceparent=self.traceparent,
            catalog=facts_for(services.cluster.state, self.user) if compiled.reads_catalog else None,
        )

    def finish(self) -> None:
        """The statement and its Result are done with."""
        self.running_job_id = None

    def fail(self) -> None:
        """A statement failed: inside a transaction block that block has failed."""
        self.running_job_id = None
        if self.transaction_status == "T" and self._aborts_transactions:
            self.transaction_status = "E"

    def cancel(self) -> bool:
        """Stop the statement that runs, at the wish of its client."""
        if self.running_job_id is None:
            return False
        return self.services.execution.cancel(self.running_job_id, JobKilled("canceling statement due to user request"))

    async def aclose(self) -> None:
        """End of the connection: nothing of the session goes on running."""
        if self.running_job_id is not None:
            self.services.execution.cancel(self.running_job_id, JobKilled(CLIENT_HUNG_UP))
            self.running_job_id = None
        self.services.sessions.remove(self.id)
        await self.close_cursors()

    def columns_of(self, compiled: CompiledStatement) -> tuple[OutputColumn, ...] | None:
        """The result columns, for Describe: a FETCH has those of its cursor."""
        plan = compiled.plan
        if isinstance(plan, FetchPlan) and not plan.is_move:
            cursor = self.cursors.get(plan.name)
            return cursor.columns if cursor is not None else compiled.columns
        if isinstance(plan, ShowPlan) and compiled.columns is None:
            return show_columns(plan)
        return compiled.columns

    async def close_cursors(self, *, holdable: bool = True) -> None:
        """Close all cursors, or all that end with their transaction."""
        for name in list(self.cursors):
            if holdable or not self.cursors[name].is_holdable:
                await self.cursors.pop(name).aclose()


def check_parameter_count(given: int, wanted: int) -> None:
    """A statement has a value for each of its parameters. Raises SQLParseError."""
    if wanted > given:
        raise SQLParseError(
            f"The query contains a parameter placeholder ${wanted}, but there are only {given} parameter values"
        )


def command_tag(compiled: CompiledStatement, result_rowcount: int, transaction_status: str) -> str:
    """The command tag with its count. ``transaction_status`` is the one before the statement ran.

    Transaction words stand alone, as in PostgreSQL; everything else is CrateDB's word and count. The count of DDL that
    has none is left out (CrateDB: ``ALTER -2``).
    """
    plan = compiled.plan
    tag = compiled.tag
    if isinstance(plan, TransactionPlan):
        return "ROLLBACK" if plan.action == "commit" and transaction_status == "E" else tag
    if isinstance(plan, NoOperationPlan) or result_rowcount < 0 or tag in ("TRUNCATE TABLE", "COMMENT"):
        return tag
    return f"{tag} {result_rowcount}"


def _translated(text: str, dialect: str) -> list[tuple[int, str]] | None:
    from cratepy.sql.dialects.translation import translated  # It loads all of sqlglot.

    return translated(text, dialect)
