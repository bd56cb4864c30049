"""Defines a client's session, which is the same for every protocol: settings, transaction status, cursors and the
running statement.

Every method that runs a statement begins with ``admit`` and ends with ``settle``, which hold the rules (``admission``).
Plans that affect only the session (SET, SHOW, BEGIN, FETCH and so on) are handled in ``session_plans``. All others go
to the execution service with a StatementContext. The plan cache is in ``compiling``, and portals belong to the
PostgreSQL protocol.

With the setting ``transactions``, each protocol has to call ``transaction.commit_implicit`` before it reports the
success of a request, and ``fail`` for every error (``open_transaction``).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Hashable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, nullcontext
from dataclasses import field
from functools import partial
from typing import Any, Final, Protocol
from weakref import WeakValueDictionary

import pyarrow as pa
import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.growth.future_records import FutureRecords
from cratepy.cluster.service import ClusterService
from cratepy.errors import (
    BLOCK_ABORTED,
    CLIENT_DISCONNECTED,
    CrateError,
    DeadlockDetected,
    InFailedTransaction,
    JobKilled,
    MissingPrivilege,
    NoTemporarySchema,
    ParsingError,
    SQLParseError,
    StatementTooComplex,
    UnsupportedFeature,
)
from cratepy.execution.bound_statement import BoundStatement, StatementKind, bind_statement
from cratepy.execution.cluster_totals import ClusterTotals
from cratepy.execution.commands.verifications import Verifications
from cratepy.execution.distributed.freshness import Freshness
from cratepy.execution.distributed.rollup_reads import RollupReads
from cratepy.execution.local_view import JobProgress
from cratepy.execution.pending_jobs import Answer, CountInlineRows, OnAnswer, Unanswered
from cratepy.execution.references.service import ForeignKeys
from cratepy.execution.results import BatchResult, BulkItem, Result, run_length_encode
from cratepy.execution.row_statements import RowStatement, RowStatements
from cratepy.execution.sequences import Sequences
from cratepy.execution.writes.returning_batches import can_return_together
from cratepy.functions.catalog.pg_functions import visible_catalog
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.dump_escapes import unescape_dumped
from cratepy.model.catalog.inferred_changes import Author
from cratepy.model.catalog.named_tokens import NamedToken
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Role, find_role_id
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.catalog.temporary_schemas import belongs_to, temporary_schema
from cratepy.model.cluster.rule_states import GroupState
from cratepy.model.masking import split_secrets
from cratepy.model.plan.advisory_calls import USES_ADVISORY_LOCKS
from cratepy.model.plan.audit_events import find_audit_event
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.external import FileCall, FilesWanted, FileTable
from cratepy.model.plan.parameter_columns import ParameterColumns
from cratepy.model.plan.plans import (
    CommandPlan,
    CompiledStatement,
    CopyFromPlan,
    CopyToPlan,
    DeallocatePlan,
    ExecutePlan,
    ExplainPlan,
    FetchPlan,
    InsertPlan,
    NoOperationPlan,
    Plan,
    PreparePlan,
    PutRepositoryPlan,
    QueryPlan,
    RestoreSnapshotPlan,
    RolePlan,
    ShowPlan,
    StatementContext,
    SubscribePlan,
    TransactionPlan,
)
from cratepy.model.plan.relations import OutputColumn
from cratepy.model.plan.routines import Routine
from cratepy.model.plan.statement_tally import Tally
from cratepy.model.settings.access_paths import (
    CLOSED_PATHS,
    FORCE_OPTIMIZATIONS,
    PATHS_WITHOUT_TRANSACTIONS,
    close_inline_paths,
    close_paths,
)
from cratepy.model.settings.session_settings import (
    CATALOG_SPELLING,
    CATALOG_TYPES,
    CLIENT_ENCODING,
    COMPATIBILITY,
    DATABASE,
    DEFAULT_ISOLATION,
    DEFAULT_READ_ONLY,
    DUMP,
    DUMP_MODE,
    DUMP_SNAPSHOT,
    HAD_TRANSACTIONS,
    ISOLATION,
    NO_ROLE,
    POSTGRES,
    PROFILE,
    RESTORE,
    ROLE,
    SESSION_AUTHORIZATION,
    SQL_DIALECT,
    TIME_ZONE,
    TIMESTAMP_PRECISION,
    TRANSACTION_READ_ONLY,
    TRANSACTIONS,
    TRIGRAM_THRESHOLDS,
    UNENFORCED,
    VIEW_READS,
)
from cratepy.model.settings.session_values import TRUE_WORDS, format_value, read_threshold
from cratepy.model.token_secrets import TOKEN_PREFIX
from cratepy.protocols.decoding.batches import FlatRows
from cratepy.protocols.decoding.decoded_rows import Rows
from cratepy.resources.scheduler import CURRENT_USER, Scheduler
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.runtime.clock import Clock, SystemClock
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.transactions.service import Transactions
from cratepy.sql.analyze.catalog import list_schemas
from cratepy.sql.parse.parser import is_valid_without_nested_comments
from cratepy.sql.parse.tokens import separate_match_operators
from cratepy.sql.session_view import SessionView
from cratepy.statements.audit.entries import Actor
from cratepy.statements.audit.recorder import AuditRecorder, Change
from cratepy.statements.client_memory import ClientMemory, KeptMemory
from cratepy.statements.session.admission import admit, settle
from cratepy.statements.session.audited_changes import run_and_assess
from cratepy.statements.session.compiling import ClusterView, Compiler
from cratepy.statements.session.cursors import Cursor
from cratepy.statements.session.dump_holds import DumpHolds
from cratepy.statements.session.dumps import warn_of_losses
from cratepy.statements.session.nested_statements import describe_execute
from cratepy.statements.session.open_transaction import (
    OpenTransaction,
    is_atomic_alone,
    is_schema_change,
    is_transactional,
)
from cratepy.statements.session.registry import SessionRegistry
from cratepy.statements.session.schema_changes import prepare_step, run_schema_change, run_step
from cratepy.statements.session.search_parameters import bind_searches
from cratepy.statements.session.session_plans import SESSION_PLANS, show_columns
from cratepy.statements.session.session_roles import SessionRoles
from cratepy.statements.session.session_settings import SessionSettings
from cratepy.statements.session.splitting import split_statements
from cratepy.statements.session.temporary_relations import TemporaryRelations
from cratepy.statements.session.transaction_block import TransactionBlock
from cratepy.statements.session.unrefreshed_writes import UnrefreshedWrites
from cratepy.support.records import dataclass
from cratepy.types import intervals
from cratepy.types.data_types import INTERVAL, DataType

#: The characters of its last statement that a session keeps for ``sys.sessions`` and ``pg_stat_activity``.
LAST_STATEMENT_CHARS_MAX: Final = 16_384


_PLANS_THAT_DROP_USERS: Final = frozenset({CommandPlan, RestoreSnapshotPlan})
#: The plans whose SQL text may contain passwords or keys.
_PLANS_WITH_SECRETS: Final = (ExplainPlan, RolePlan, CopyFromPlan, CopyToPlan, PutRepositoryPlan, SubscribePlan)
#: The protocols whose sessions run SQL that clients wrote.
_CLIENT_PROTOCOLS: Final = ("psql", "http")
#: The settings that can change a plan. Only these are passed to the compiler and included in the cache key.
_PLANNING_SETTINGS: Final = frozenset(
    {
        "error_on_unknown_object_key",
        "enable_hashjoin",
        "insert_select_fail_fast",
        CLIENT_ENCODING,
        CLOSED_PATHS,
        FORCE_OPTIMIZATIONS,
        TRANSACTIONS,
        HAD_TRANSACTIONS,
        DATABASE,
        PROFILE,
        UNENFORCED,
        VIEW_READS,
        DUMP_MODE,
        CATALOG_SPELLING,
        CATALOG_TYPES,
        COMPATIBILITY,
        TIMESTAMP_PRECISION,
        TIME_ZONE,
    }
)


class Execution(Protocol):
    """The subset of ``execution.service.ExecutionService`` that sessions use."""

    cluster_totals: ClusterTotals
    foreign_keys: ForeignKeys
    rollup_reads: RollupReads
    row_statements: RowStatements
    transactions: Transactions
    verifications: Verifications

    @property
    def cluster(self) -> ClusterService:
        """The service that takes commands, for the uploads that add columns."""

    def start(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        on_answer: OnAnswer,
        inline_rows: CountInlineRows,
        *,
        has_timeout: bool,
    ) -> Answer | Unanswered:
        """Answer or start a statement inline on the event loop, or return why there is no answer yet."""

    async def execute(
        self, compiled: CompiledStatement, context: StatementContext, *, timeout_s: float | None
    ) -> Result:
        """Execute a statement in the caller's task and return its result."""

    async def execute_bulk(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        *,
        timeout_s: float | None,
        stops_at_error: bool = False,
    ) -> list[BulkItem]:
        """Execute a statement for each row of parameters, and return each row's count or error."""

    async def execute_in_turn(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        admit_item: Callable[[Sequence[Any]], Awaitable[CompiledStatement]],
        *,
        timeout_s: float | None,
    ) -> list[BulkItem]:
        """Do the same for one row after the other, each with the statement that ``admit_item`` returns for it."""

    async def insert_batch(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        batch: Rows,
        flat: FlatRows | None,
        *,
        timeout_s: float | None,
        is_trial: bool = False,
        ids: pa.StringArray | None = None,
    ) -> BatchResult:
        """Execute an INSERT for the rows of an Arrow batch, and return the rows that failed or were skipped."""

    def admit_stream(self, session_id: int, table_uuid: str) -> AbstractAsyncContextManager[None]:
        """Return a context manager within which all of a session's writes to a table are on one side of a rewrite."""

    async def count_rows(self, uuid: str, name: RelationName) -> int:
        """Return the number of rows of a table or partition."""

    def are_clients_busy(self) -> bool:
        """Return True if this node runs at least as many statements of clients as it has processors."""

    async def describe_files(self, call: FileCall, context: StatementContext, *, timeout_s: float | None) -> FileTable:
        """Infer the columns of the files that a table function such as ``read_csv`` reads."""

    def compile_job(self, context: StatementContext, *, timeout_s: float | None) -> AbstractContextManager[None]:
        """Return a context manager that lists a statement in ``sys.jobs`` while it is compiled."""

    def progress(self, job_id: str) -> JobProgress | None:
        """Return the progress of a COPY FROM on this node, or None for any other job."""

    def count_stream(self, context: StatementContext, *, took_s: float, rows: int) -> None:
        """Count a whole COPY FROM STDIN for ``pg_stat_statements``."""

    async def collect_profile(self, job_id: str, plan: Plan) -> list[str]:
        """Return the figures of the phases of a statement that ran for EXPLAIN ANALYZE."""

    @property
    def freshness(self) -> Freshness:
        """The service that refreshes tables for the statements that have to see the latest writes."""

    def cancel(self, job_id: str, reason: CrateError | None = None) -> bool:
        """Stop a statement whose handler is this node. Return False if it is not running."""

    def log_compile_failure(self, context: StatementContext, error: CrateError) -> None:
        """Add a statement that failed to compile to the jobs log."""


#: Evaluates expressions that have no columns (``execution.engine.constants.compute_constants``).
ConstantValues = Callable[[Sequence[Expression], StatementContext], list[Any]]


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionServices:
    """The services of a node that its sessions use."""

    clock: Clock
    cluster: ClusterView
    execution: Execution
    compiler: Compiler
    constant_values: ConstantValues | None = None
    sequences: Sequences | None = None
    #: The state of each group of rules, by its id.
    rule_states: dict[str, GroupState] = field(default_factory=dict)
    dump_holds: DumpHolds | None = None
    future_records: FutureRecords = field(default_factory=FutureRecords)
    #: The bodies of the HTTP uploads in progress, shared with :class:`ExternalAccessPolicy`.
    uploads: dict[str, bytes] = field(default_factory=dict)
    #: The tables that this node's sessions have written in committed transaction blocks.
    committed: UnrefreshedWrites = field(default_factory=UnrefreshedWrites)
    #: The tables that each connection pool has written, by what the pool's connections have in common.
    pools: WeakValueDictionary[Hashable, UnrefreshedWrites] = field(default_factory=WeakValueDictionary)
    sessions: SessionRegistry = field(default_factory=SessionRegistry)
    client_memory: ClientMemory = field(default_factory=ClientMemory)
    scheduler: Scheduler = field(default_factory=Scheduler)
    audit: AuditRecorder = field(default_factory=lambda: AuditRecorder(SystemClock()))


class Session:
    """The state of one client, and the methods that compile and run its statements.

    If ``aborts_transactions`` is set, an error inside BEGIN … COMMIT rejects all statements until ROLLBACK, as in
    PostgreSQL. With transactions, it always does.
    """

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
        stored = services.cluster.state.roles.get(user)
        user_settings = {} if stored is None else stored.settings
        role = user_settings.get(ROLE) if protocol in _CLIENT_PROTOCOLS else None
        self.roles = SessionRoles(user, role=None if role is None else format_value(role))
        self._identity = self.roles.current
        #: The name and the id of the user or role that statements run as.
        self.user = self._identity.user
        self.user_id = find_role_id(services.cluster.state.roles, self.user)
        #: If this is set, it says why statements may not change the role or the session user.
        self.role_refusal = ""
        #: True if the latest statement is one that can drop its own user.
        self.may_drop_user = False
        #: The named token by which the user logged in, if any.
        self.token: NamedToken | None = None
        #: The same for an agent's request, whose token is checked once and not for each statement.
        self.agent_token: NamedToken | None = None
        self.protocol = protocol
        self.client_address = client_address
        self.is_encrypted = is_encrypted
        self.started_ms = services.clock.wall_ms()
        self.last_statement = ""
        self.last_job_id: str | None = None
        self.settings = SessionSettings(
            has_styles=protocol != "http", memory=KeptMemory(services.client_memory, self.login_user)
        )
        #: ``I`` idle, ``T`` in a transaction block, ``E`` in a failed one.
        self.transaction_status = "I"
        self.cursors: dict[str, Cursor] = {}
        #: The job id of the running statement, for cancel requests.
        self.running_job_id: str | None = None
        #: The text and the job id of the latest slow compilation, until the next job begins.
        self._compile_job: tuple[str, str] | None = None
        self._aborts_transactions = aborts_transactions
        self.transaction_block = TransactionBlock()
        self.transaction = OpenTransaction(self)
        #: True from the first advisory lock until all are released together.
        self.uses_advisory_locks = False
        #: The statements created by SQL PREPARE, by name.
        self.prepared: dict[str, PreparePlan] = {}
        self.prepared_memory = KeptMemory(services.client_memory, self.login_user)
        #: The temporary functions in PL/pgSQL, by name.
        self.routines: dict[str, Routine] = {}
        self.routine_memory = KeptMemory(services.client_memory, self.login_user)
        #: The sequence values that this session allocated last, as passed to :class:`StatementContext`.
        self.sequence_values: dict[str, int] = {}
        self.backend_pid = -1
        #: The secret that a cancel request for this session must present.
        self.backend_secret = 0
        self.traceparent = ""
        #: Closes the connection. The PostgreSQL listener sets it.
        self.terminate: Callable[[], None] = lambda: None
        #: Removes a protocol-level prepared statement by name, or all of them for None.
        self.deallocate: Callable[[str | None], bool] = lambda name: False
        #: Lists the named protocol-level prepared statements. The PostgreSQL listener sets it.
        self.list_parsed: Callable[[], Iterable[PreparePlan]] = tuple
        #: The uuid of the table that the last statement wrote to, which an error about a constraint names.
        self.target_uuid = ""
        #: None until the session creates its first temporary table or view.
        self.temporary_relations: TemporaryRelations | None = None
        #: See :attr:`SessionView.maintained_uuid`. It is set before the first statement.
        self.maintained_uuid = ""
        #: See :attr:`SessionView.has_exact_times`. It is set before the first statement.
        self.has_exact_times = True
        #: The writes that the session's statements have to see. An HTTP client that writes a lot would pay for a
        #: refresh on each query, so there each request has to ask for one.
        self.own_writes = None if protocol == "http" else UnrefreshedWrites()
        #: True while a message with several statements runs, which is a transaction block of its own in PostgreSQL.
        self.is_in_script = False
        #: True after SET LOCAL or SET ROLE, until the end of the block or request decides what remains of them.
        self.has_pending_settings = False
        #: True once a dump has been told what it leaves out, or a restore who owns its views.
        self.has_warned_of_dump = False
        self._reported: dict[str, str] = {}
        self._reported_version = -1
        self._view_version = -1
        self._view = SessionView(user=user)
        self._view_key: tuple[Any, ...] = ()
        self._context_settings: dict[str, SettingValue] = {}
        of_cluster = services.cluster.state.setting(COMPATIBILITY)
        if of_cluster == POSTGRES:  # The default value must not override a profile.
            self.settings.set(COMPATIBILITY, of_cluster)
        self.settings.apply_user_settings(user_settings)
        if protocol not in _CLIENT_PROTOCOLS:  # The server's own statements are written for the default compatibility.
            self.settings.reset(COMPATIBILITY)
            self.settings.reset_user_sql_settings()
        else:
            self.settings.keep_as_defaults()
        self.id = services.sessions.add(self)
        #: Identifies the client's connection on this node. The successive sessions of an agent's connection share it.
        self.connection_key = (self.started_ms, self.id)

    @property
    def login_user(self) -> str:
        """The user who logged in."""
        return self.roles.login_user

    @property
    def serves_client(self) -> bool:
        """True unless the session runs the server's own background work."""
        return self.protocol in _CLIENT_PROTOCOLS or self.protocol == "blob"

    @property
    def actor(self) -> Actor:
        """The session's client as the audit log describes it."""
        return self.get_actor(self.user)

    def get_actor(self, user: str) -> Actor:
        """Return the session's client for a statement of this user. A cursor can outlast the role that declared it."""
        is_postgres, token = self.protocol == "psql", self.token or self.agent_token
        return Actor(
            username=user,
            login_user=self.login_user,
            address=self.client_address or None,
            protocol="psql" if is_postgres else "http",
            token=None if token is None else token.name,
            session_id=self.id if is_postgres else None,
        )

    @property
    def author(self) -> Author:
        """The user and the session, for the record of the columns that an upload adds."""
        return Author(user=self.user, node_id=self.services.cluster.node_id, session_id=self.id)

    def audit_refusal(self, request: str, error: CrateError) -> None:
        """Record an error that is becoming the reply to a request in the audit log, if it is a refusal."""
        if error.is_refusal and self.services.audit.is_enabled and self.serves_client:
            self.services.audit.record_refusal(self.actor, request, error)

    # --- settings and roles ------------------------------------------------------------------------------------------

    def change_setting(self, name: str, value: Any, *, is_local: bool = False) -> str | None:
        """Change a setting or the role for SET, RESET, ``set_config`` or a connection's option. None resets it.

        Return a notice for the client or None. Raises a CrateError if the value is invalid or not allowed.
        """
        name = name.lower()
        if self.role_refusal and name in (ROLE, SESSION_AUTHORIZATION) and value is not None:
            unchanged = NO_ROLE if name == ROLE else self.user
            if self.roles.current.role is not None or format_value(value) != unchanged:
                raise UnsupportedFeature(self.role_refusal)
        if is_local and self.transaction_status == "I" and self.protocol != "psql":
            return None  # The request ends with this statement.
        if name == TRANSACTION_READ_ONLY and self.transaction_status != "I" and not self.settings.is_lasting(name):
            is_local = True  # It is the mode of this block, which the next client of a pool must not inherit.
        if name in (TRANSACTIONS, PROFILE) and format_value(value).strip().lower() in (*TRUE_WORDS, POSTGRES):
            self.transaction.check_cluster()
        if name in TRIGRAM_THRESHOLDS and value is not None and self.settings.has_postgres_profile:
            read_threshold(name, format_value(value))  # Other sessions accept any value, as earlier releases did.
        self.settings.reserve(name, value, is_local=is_local)
        self.remember_settings()
        if name in (ISOLATION, TRANSACTION_READ_ONLY):
            self.transaction.check_mode(name, None if value is None else format_value(value))
        elif name in (DEFAULT_ISOLATION, DEFAULT_READ_ONLY):
            self.transaction.keep_modes()
        is_local |= name == ISOLATION and self.transaction_status != "I" and self.transaction.is_enabled
        self.has_pending_settings |= is_local or (name == ROLE and self.protocol == "psql")
        if name not in (ROLE, SESSION_AUTHORIZATION):
            return self.settings.set_local(name, value) if is_local else self.settings.set(name, value)
        change = self.roles.set_role if name == ROLE else self.roles.set_session_user
        change(self.services.cluster.state.roles, None if value is None else format_value(value), is_local=is_local)
        self.follow_roles()
        return None

    def remember_settings(self) -> None:
        """Call this before a setting changes. Under the profile postgres, a request that fails undoes the change."""
        is_undone = self.settings.has_postgres_profile and self.protocol == "psql" and self.transaction_status == "I"
        if is_undone and self.settings.before_request is None:
            self.settings.before_request = self.settings.take_snapshot()
            self.has_pending_settings = True

    def roll_back_request(self) -> None:
        """Undo the SET ROLE of a message or pipeline outside a block, and the settings that it has remembered."""
        self.roles.roll_back_request()
        self.follow_roles()
        if self.settings.before_request is not None:
            self.settings.roll_back(self.settings.before_request)

    def end_request(self) -> None:
        """End a message or pipeline of a PostgreSQL client. Outside a block, that is a transaction of its own."""
        self.is_in_script = False
        if self.has_pending_settings and self.transaction_status == "I":
            self.end_local_settings()

    def end_local_settings(self) -> None:
        """Undo what SET LOCAL has changed, and keep the role of SET ROLE."""
        self.has_pending_settings = False
        self.settings.before_request = None
        self.settings.end_local()
        self.roles.end_local()
        self.follow_roles()

    def follow_roles(self) -> None:
        """Run further statements as the current user of :attr:`roles`, which may have changed."""
        if self._identity == self.roles.current:
            return
        self._identity = self.roles.current
        self.user = self._identity.user
        self.user_id = find_role_id(self.services.cluster.state.roles, self.user)
        self.settings.version += 1
        self.last_statement = ""  # The other sessions of the new role can read it.
        if self.temporary_relations is not None:
            self.settings.use_temporary_schemas(self.temporary_relations.keep_used_schemas(self.user))

    def detach_from(self, role: Role) -> None:
        """Go on without any privileges if the session acts as this user or role, which has been dropped."""
        if any(belongs_to(schema, role.name) for schema in self.settings.temporary_schemas):
            self.terminate()  # Its temporary tables would be open to the next user of the name.
        self.roles.detach_from(role)
        self.follow_roles()

    def take_unreported_settings(self) -> dict[str, str]:
        """Return the settings that a PostgreSQL client or pool keeps track of, as far as they are new to it."""
        if self._reported_version == self.settings.version:
            return {}
        before = self._reported
        self._reported = self.settings.describe_for_client() | self.roles.describe()
        self._reported_version = self.settings.version
        return {name: value for name, value in self._reported.items() if name != ROLE and before.get(name) != value}

    # --- compiling ---------------------------------------------------------------------------------------------------

    def _update_view(self) -> None:
        """Recompute the compiler's view of the session and the plan cache key if the settings have changed."""
        if self.settings.has_user_in_path:
            self.settings.resolve_user_schema(self.user, list_schemas(self.services.cluster.state))
        if self._view_version != self.settings.version:
            changed = self.settings.changed_values
            if self.transaction.is_enabled:
                changed = close_paths({**changed, TRANSACTIONS: "on"}, *PATHS_WITHOUT_TRANSACTIONS)
            planning: dict[str, SettingValue] = {
                name: value
                for name, value in changed.items()
                if name in _PLANNING_SETTINGS or name.startswith("optimizer_")
            }
            if self.uses_advisory_locks and not self.transaction.is_enabled:
                planning[USES_ADVISORY_LOCKS] = True
            if changed.get(SQL_DIALECT, "crate") not in ("crate", POSTGRES):
                planning.pop(COMPATIBILITY, None)  # A translation is written for CrateDB's meaning.
            self._view = SessionView(
                user=self.user,
                search_path=self.settings.search_path,
                settings=planning,
                sees_blob_parts=self.protocol == "blob",
                is_read_only=self.settings.is_read_only,
                maintained_uuid=self.maintained_uuid,
                has_exact_times=self.has_exact_times,
            )
            self._view_key = (
                self.user,
                self.settings.search_path,
                tuple(sorted(planning.items())),
                self._view.sees_blob_parts,
                self.maintained_uuid,
                self.has_exact_times,
                self.settings.styles,
            )
            self._context_settings = changed if self._identity.role is None else {**changed, **self.roles.describe()}
            self._view_version = self.settings.version

    @property
    def view_key(self) -> tuple[Any, ...]:
        """The session's part of the plan cache key: the user, search path and settings that a plan depends on."""
        self._update_view()
        return self._view_key

    async def compile(
        self,
        text: str,
        parameter_types: tuple[DataType | None, ...] = (),
        *,
        origin: tuple[str, int] | None = None,
        files: Mapping[FileCall, FileTable] = {},
        is_ingest: bool = False,
        search_texts: tuple[tuple[int, str | None], ...] = (),
    ) -> CompiledStatement:
        """Compile one statement, or take it from the node's plan cache.

        If it reads files, they are inspected and the statement is compiled again. ``files`` holds those inspected so
        far. Only an ingest endpoint may set ``is_ingest``, for text that it has written itself: see :class:`Access`.
        """
        if self.services.cluster.state.undo_logs and not self.transaction.started_ms:
            await self.transaction.wait_for_abandoned_ddl()
        if self.settings.has_postgres_profile:
            text = separate_match_operators(text)
        self.check_temporary_relations()
        self._update_view()
        view = replace(self._view, files=files) if files else self._view
        view_key = self._view_key
        if is_ingest:
            view, view_key = replace(view, is_ingest=True), (*view_key, "ingest")
        if search_texts:
            view = replace(view, search_texts=search_texts)
        if self.routines:
            view = replace(view, routines=self.routines)
        try:
            compiled = await self.services.compiler.compile(
                text if self.settings.dump_mode == "off" else unescape_dumped(text),
                parameter_types=parameter_types,
                view=view,
                view_key=view_key,
                origin=origin,
                off_loop=self._compile_as_job,
            )
        except FilesWanted as wanted:
            if len(files) >= limits.FILE_CALLS_MAX:
                raise StatementTooComplex(
                    f"A statement has at most {limits.FILE_CALLS_MAX} calls that read files"
                ) from None
            context, timeout_s = self._make_unplanned_context(text), self.settings.statement_timeout_s
            self.running_job_id = context.job_id
            try:
                table = await self.services.execution.describe_files(wanted.call, context, timeout_s=timeout_s)
            except CrateError as error:
                error.note_statement(text)
                raise
            self.finish()
            files = {**files, wanted.call: table}
            return await self.compile(text, parameter_types, origin=origin, files=files, search_texts=search_texts)
        except CrateError as error:
            if isinstance(error, NoTemporarySchema) and self._begin_temporary_schema():
                return await self.compile(text, parameter_types, origin=origin, search_texts=search_texts)
            self._log_compile_error(text, error)
            if self.transaction_status == "E" and not isinstance(error, ParsingError):
                # As in PostgreSQL, only the syntax is checked first.
                raise InFailedTransaction(BLOCK_ABORTED) from error
            raise
        return await describe_execute(self, compiled) if type(compiled.plan) is ExecutePlan else compiled

    def compile_nowait(self, text: str, parameter_types: tuple[DataType | None, ...]) -> CompiledStatement | None:
        """Return the cached statement for a client's text, or None if the text has to be split and compiled."""
        self._update_view()
        if self.settings.dump_mode != "off" or SQL_DIALECT in self._context_settings:
            return None
        compiled = self.services.compiler.find_cached(text, parameter_types, self._view_key)
        return None if compiled is None or type(compiled.plan) is ExecutePlan else compiled

    async def _compile_as_job[T](self, text: str, work: Callable[[], T]) -> T:
        """Run a slow compilation on a worker thread, as a job that is listed in sys.jobs and can be stopped."""
        return await self.prepare_as_job(text, partial(self.services.compiler.run_on_thread, work))

    async def convert_parameters[T](self, text: str, convert: Callable[[], T]) -> T:
        """Call ``convert``, which parses the parameters of a statement and must be safe to repeat.

        If a value takes long, as a large ``tsvector`` does, it runs on a thread as a job that can be stopped.
        """
        try:
            return WorkBudget().run(convert)
        except NeedsWorkerThread:
            pass
        return await self.prepare_as_job(text, partial(run_in_thread, convert, abandon_on_cancel=True))

    async def prepare_as_job[T](self, text: str, work: Callable[[], Awaitable[T]]) -> T:
        """Await what a statement needs before it starts, as a job that is listed in sys.jobs and can be stopped."""
        if len(text) > limits.COMPILE_INLINE_CHARS_MAX:
            # Masking secrets in a long text is slow too.
            context = await trio.to_thread.run_sync(self._make_unplanned_context, text)
        else:
            context = self._make_unplanned_context(text)
        outer_job_id, self.running_job_id = self.running_job_id, context.job_id
        try:
            with self.services.execution.compile_job(context, timeout_s=self.settings.statement_timeout_s):
                CURRENT_USER.set(self.user)
                result = await work()
            self._compile_job = text, context.job_id
            return result
        finally:
            self.running_job_id = outer_job_id

    def _take_job_id(self, text: str) -> str:
        """Return the id that sys.jobs showed while this statement was compiled, so that KILL finds it, or a new id."""
        earlier, self._compile_job = self._compile_job, None
        return earlier[1] if earlier is not None and text in earlier[0] else self.services.clock.new_id()

    def _begin_temporary_schema(self) -> bool:
        """Give the current user a temporary schema. Return False if it already has one or cannot have one."""
        cluster = self.services.cluster
        node = cluster.state.nodes.get(cluster.node_id)
        if self.protocol == "http" or node is None:
            return False
        schema = temporary_schema(node.ephemeral_id, self.id, self.user)
        if schema in self.settings.temporary_schemas:
            return False
        if self.temporary_relations is None:
            self.temporary_relations = TemporaryRelations()
        self.temporary_relations.schemas.insert(0, schema)
        self.settings.use_temporary_schemas(self.temporary_relations.schemas)
        return True

    def check_temporary_relations(self) -> None:
        """Raise TemporaryRelationLost if something other than this session removed one of its temporary relations."""
        if self.temporary_relations is not None and not self.transaction.is_being_undone:
            self.temporary_relations.check(self.services.cluster.state)

    async def split(self, text: str) -> list[tuple[int, str]]:
        """Split SQL text into (offset, statement) pairs, and translate it if the session uses another dialect.

        If there are several statements, the syntax of all is checked before the first runs.
        """
        dialect = self.settings.changed_values.get(SQL_DIALECT, "crate")
        if dialect != "crate" and not (dialect == POSTGRES and self.settings.is_postgres):
            if len(text) > (chars_max := max(self.services.compiler.chars_max, limits.STATEMENT_CHARS_MAX)):
                # Do not fall back to our own dialect, in which its strings could end in different places.
                raise StatementTooComplex(
                    f"A text in {dialect} has at most {chars_max} characters (`statement_max_length`)"
                )
            translated = await self._compile_as_job(text, lambda: _translate(text, str(dialect)))
            if translated is not None:
                return translated
        if self.settings.has_postgres_profile:
            text = separate_match_operators(text)
        is_long = len(text) > limits.STATEMENT_CHARS_MAX
        pieces, unnested = await trio.to_thread.run_sync(_split_both_ways, text) if is_long else _split_both_ways(text)
        if unnested != pieces and await self._compile_as_job(text, lambda: is_valid_without_nested_comments(text)):
            return unnested
        if len(pieces) > 1:
            try:
                await self.services.compiler.check_syntax(text, pieces, self._compile_as_job)
            except CrateError as error:
                self._log_compile_error(text, error)
                raise
        return pieces

    def _log_compile_error(self, text: str, error: CrateError) -> None:
        """Record a statement that failed to compile in ``sys.jobs_log``."""
        error.note_statement(text)
        if not isinstance(error, JobKilled):  # A cancelled compilation is logged under its own job id.
            self.services.execution.log_compile_failure(self._make_unplanned_context(text), error)

    async def check_keys(self, text: str, check: Callable[[StatementContext], Awaitable[None]]) -> None:
        """Await a check of the transaction's foreign keys, as a job of the statement with this text."""
        self._update_view()
        context = replace(
            self._make_unplanned_context(text),
            transaction_id=self.transaction.get_id(),
            transaction_start_ms=self.transaction.started_ms,
            lock_timeout_s=self.settings.lock_timeout_s,
            search_path=self.settings.search_path,
            settings=self._context_settings,
        )
        outer_job_id, self.running_job_id = self.running_job_id, context.job_id
        try:
            with self.services.execution.compile_job(context, timeout_s=self.settings.statement_timeout_s):
                await check(context)
        finally:
            self.running_job_id = outer_job_id

    def _make_unplanned_context(self, text: str) -> StatementContext:
        """Return a new job context, with secrets masked, for a statement that has no plan yet."""
        services = self.services
        shown, secrets = split_secrets(text[: limits.STATEMENT_CHARS_MAX])
        ceilings = self.roles.find_ceilings(services.cluster.state.roles)
        return StatementContext(
            job_id=self._take_job_id(text),
            session_id=self.id,
            handler_id=services.cluster.node_id,
            user=self.user,
            user_id=self.user_id,
            text=shown,
            secrets=secrets,
            now_ms=services.clock.wall_ms(),
            duration_ms_max=ceilings.statement_ms_max,
            memory_bytes_max=ceilings.statement_bytes_max,
        )

    # --- running -----------------------------------------------------------------------------------------------------

    def execute(
        self,
        compiled: CompiledStatement,
        parameters: Sequence[Any] = (),
        *,
        is_refreshed: bool = False,
        is_export: bool = False,
    ) -> Coroutine[Any, Any, Result]:
        """Run one statement. The caller must drain or close the Result, and then call :meth:`finish`.

        If ``is_refreshed`` is set, the tables it reads are refreshed first, so that it sees all earlier writes of any
        client. ``is_export`` says that the client stores the rows of this query, as with COPY TO STDOUT.
        """
        # A command may be the one that switches the audit log on.
        if self.services.audit.is_enabled or type(compiled.plan) is CommandPlan:
            return self._execute_audited(compiled, parameters, is_refreshed=is_refreshed, is_export=is_export)
        return self._execute(compiled, parameters, is_refreshed=is_refreshed, is_export=is_export)

    async def _execute_audited(
        self, compiled: CompiledStatement, parameters: Sequence[Any], *, is_refreshed: bool, is_export: bool
    ) -> Result:
        """Run one statement, and record it in the audit log if it is a change or skips one for lack of a privilege."""
        if compiled.refusal:
            self.audit_refusal(compiled.text, MissingPrivilege(compiled.refusal))
        try:
            with self._audit(compiled, parameters) as change:
                if change is None:
                    return await self._execute(compiled, parameters, is_refreshed=is_refreshed, is_export=is_export)
                run = partial(self._execute, compiled, parameters, is_refreshed=is_refreshed, is_export=is_export)
                return await run_and_assess(run, compiled, change, self.services.cluster, self.user)
        except CrateError as error:
            error.note_statement(compiled.text, parameters)
            raise

    def _audit(self, compiled: CompiledStatement, parameters: Sequence[Any]) -> AbstractContextManager[Change | None]:
        """Return a context manager that records the statement in the audit log if it is a client's change."""
        if (event := find_audit_event(compiled)) is None or not self.serves_client:
            return nullcontext()
        return self.services.audit.record_change(event, self.actor, compiled.text, parameters)

    async def execute_explained(self, compiled: CompiledStatement, context: StatementContext) -> Result:
        """Run the write of an EXPLAIN ANALYZE under the rules of any other, in the context that measures it."""
        return await self._execute(compiled, context.parameters, is_refreshed=False, is_export=False, context=context)

    async def _execute(
        self,
        compiled: CompiledStatement,
        parameters: Sequence[Any],
        *,
        is_refreshed: bool,
        is_export: bool,
        context: StatementContext | None = None,
    ) -> Result:
        """Run one statement as :meth:`execute` describes."""
        plan_type, bound = type(compiled.plan), bind_statement(compiled.plan)
        prepare = admit(self, compiled, bound, is_refreshed=is_refreshed, is_export=is_export)
        if compiled.search_parameters:
            return await self.execute(
                await bind_searches(self, compiled, parameters),
                parameters,
                is_refreshed=is_refreshed,
                is_export=is_export,
            )
        if self.transaction.is_enabled:
            self.transaction.note_start()
            if is_schema_change(compiled.plan, bound) and not self.transaction.is_in_schema_change:
                run = partial(
                    self._execute, compiled, parameters, is_refreshed=True, is_export=is_export, context=context
                )
                return await run_schema_change(self, compiled, run)
            if self.transaction.is_in_schema_change and is_schema_change(compiled.plan, bound):
                await prepare_step(self, compiled.plan)
        warning = None if prepare is None else await prepare()
        handler, is_restoring = SESSION_PLANS.get(plan_type), self.settings.dump_mode == RESTORE
        if handler is not None:
            result = await handler(self, compiled, parameters)
        else:
            context, timeout_s = context or self.make_context(compiled, parameters), self.settings.statement_timeout_s
            dumps = self.get_dump_holds()
            try:
                if self.transaction.is_in_schema_change and self.transaction.has_drafts:
                    run = partial(self.services.execution.execute, compiled, context, timeout_s=timeout_s)
                    result = await run_step(self, compiled.plan, run)
                else:
                    result = await self.services.execution.execute(compiled, context, timeout_s=timeout_s)
            except BaseException as error:
                settle(self, compiled, bound, context, error)
                raise
            try:
                settle(self, compiled, bound, context, result.rowcount)
            except CrateError:
                await result.aclose()
                raise
            if dumps is not None:
                await dumps.confirm_start(self, result)
            result.is_repeatable = plan_type is QueryPlan
            if compiled.may_overflow:
                result.watch_floats()
            if context.warnings:
                result.early_warnings = tuple(map(WarningText, context.warnings))
                result.notices += result.early_warnings
        if warning is not None:
            result.notices += (WarningText(warning),)
        if compiled.notices:
            result.notices = tuple(dict.fromkeys((*compiled.notices, *result.notices)))
        if is_restoring:
            result.notices = warn_of_losses(result.notices)
        return result

    def get_dump_holds(self) -> DumpHolds | None:
        """Return the node's dumps if this session is one of them, which takes a transaction block."""
        return self.services.dump_holds if self.settings.dump_mode == DUMP and self.transaction_status != "I" else None

    def end_dump(self) -> None:
        """Stop holding back retention, if this session serves a dump."""
        if self.services.dump_holds is not None:
            self.services.dump_holds.release(self)

    def start(
        self,
        compiled: CompiledStatement,
        parameters: Sequence[Any],
        on_answer: OnAnswer,
        inline_rows: CountInlineRows = int,
    ) -> Answer | Unanswered:
        """Complete or start a statement without waiting, like ``Execution.start``. Raises CrateError.

        If this returns NEEDS_TASK, the caller must use :meth:`execute` instead. If it returns PENDING, the caller calls
        :meth:`finish` or :meth:`fail` once ``on_answer`` is called. A scan is answered only if its result has at
        most ``inline_rows()`` rows, which are none by default. The caller sends the notices of ``compiled``.
        """
        bound = bind_statement(compiled.plan)
        if admit(self, compiled, bound) is not None or compiled.search_parameters or bound.kind is StatementKind.OTHER:
            return Unanswered.NEEDS_TASK
        if compiled.notices and self.settings.dump_mode == RESTORE:  # A restore turns some notices into warnings.
            return Unanswered.NEEDS_TASK
        # Only a task ends the SET LOCAL of a request.
        if bound.changes_settings or (self.has_pending_settings and self.transaction_status == "I"):
            return Unanswered.NEEDS_TASK
        is_alone = bound.is_change and self.transaction_status == "I"
        # Only a task commits the earlier statements of a request, or a write that is not atomic by itself.
        if self.transaction_status == "I" and self.transaction.started_ms:
            return Unanswered.NEEDS_TASK
        if is_alone and self.transaction.is_enabled and not is_atomic_alone(compiled.plan, bound):
            return Unanswered.NEEDS_TASK
        context = self.make_context(compiled, parameters, needs_transaction=not is_alone)
        if bound.is_change:  # A query without set_config has nothing to settle.
            on_answer = partial(self._settle_pending, compiled, bound, context, on_answer)
        outcome: Answer | Unanswered = Unanswered.NEEDS_TASK
        try:
            has_timeout = self.settings.statement_timeout_s is not None or context.duration_ms_max is not None
            outcome = self.services.execution.start(compiled, context, on_answer, inline_rows, has_timeout=has_timeout)
        finally:
            if outcome is not Unanswered.PENDING:
                self.running_job_id = None
        return outcome

    def _settle_pending(
        self,
        compiled: CompiledStatement,
        bound: BoundStatement,
        context: StatementContext,
        on_answer: OnAnswer,
        answer: Any,
    ) -> None:
        """Settle a write that was started without a task, and pass on its row count or error."""
        try:
            settle(self, compiled, bound, context, len(answer) if type(answer) is list else answer)
        except CrateError as error:
            answer = error
        if context.written_settings:
            self.end_request()
        on_answer(answer)

    def record_written_tables(self, bound: BoundStatement) -> None:
        """Record the tables that a statement writes, so that later ones see its rows."""
        if self.own_writes is None:
            return
        for write in bound.writes:
            self.own_writes.add(write.table_uuid)
            if self.transaction_status != "I":
                self.transaction_block.written.add(write.table_uuid)

    async def execute_bulk(
        self,
        compiled: CompiledStatement,
        parameter_rows: Sequence[Sequence[Any]],
        *,
        stops_at_error: bool = False,
        is_refreshed: bool = False,
        warnings: list[str] | None = None,
    ) -> list[BulkItem]:
        """Do what a loop of :meth:`execute` does for one INSERT, UPDATE, DELETE or MERGE and many rows of parameters.

        ``stops_at_error`` stops at the first row that fails, and is only for statements that :func:`can_combine`
        accepts. The statement's warnings are added to ``warnings``.
        """
        bound = bind_statement(compiled.plan)
        execution, timeout_s = self.services.execution, self.settings.statement_timeout_s

        async def admit_item(parameters: Sequence[Any]) -> CompiledStatement:
            nonlocal compiled
            if compiled.state_version != self.services.cluster.state.version:
                compiled = await self.compile(compiled.text, compiled.parameter_types)
            current = await bind_searches(self, compiled, parameters) if compiled.search_parameters else compiled
            if (prepare := admit(self, current, bind_statement(current.plan), is_refreshed=is_refreshed)) is not None:
                await prepare()
            self.record_written_tables(bind_statement(current.plan))
            return current

        async def write(context: StatementContext) -> list[BulkItem]:
            is_read_on_thread = isinstance(compiled.plan, InsertPlan) and bound.kind is StatementKind.DIRECT_WRITE
            if not is_read_on_thread and isinstance(parameter_rows, ParameterColumns):
                if parameter_rows.has_many_texts:
                    await trio.to_thread.run_sync(parameter_rows.decode_objects)
                else:
                    parameter_rows.decode_objects()
            try:
                with self._audit(compiled, ()):  # TRUNCATE can run this way.
                    if can_combine(compiled):
                        return await execution.execute_bulk(
                            compiled, context, parameter_rows, timeout_s=timeout_s, stops_at_error=stops_at_error
                        )
                    assert not stops_at_error
                    return await execution.execute_in_turn(
                        compiled, context, parameter_rows, admit_item, timeout_s=timeout_s
                    )
            finally:
                if warnings is not None:
                    warnings.extend([warning for warning in context.warnings if warning not in warnings])

        items = await self._write_many(compiled, write, _summarize_items)
        if self.transaction.is_enabled:
            for item, _ in run_length_encode(items):
                self.transaction.check(item.error)
        return items

    async def _write_many[T](
        self,
        compiled: CompiledStatement,
        write: Callable[[StatementContext], Awaitable[T]],
        summarize: Callable[[T], int | CrateError],
    ) -> T:
        """Admit, run and settle a statement that takes many rows. ``summarize`` gives the outcome to settle."""
        bound = bind_statement(compiled.plan)
        if (prepare := admit(self, compiled, bound)) is not None:
            await prepare()
        if self.transaction.is_enabled:
            self.transaction.note_start()
        context = self.make_context(compiled, ())
        try:
            result = await write(context)
        except BaseException as error:
            settle(self, compiled, bound, context, error)
            raise
        finally:
            self.finish()
        settle(self, compiled, bound, context, summarize(result))
        return result

    async def insert_batch(
        self,
        compiled: CompiledStatement,
        batch: Rows,
        flat: FlatRows | None = None,
        *,
        is_trial: bool = False,
        ids: pa.StringArray | None = None,
    ) -> BatchResult:
        """Run an INSERT whose targets are the columns of an Arrow batch, for the rows of that batch.

        A trial finds the errors, and writes no row.
        """
        insert = partial(
            self.services.execution.insert_batch,
            compiled,
            batch=batch,
            flat=flat,
            timeout_s=self.settings.statement_timeout_s,
            is_trial=is_trial,
            ids=ids,
        )
        return await self._write_many(compiled, insert, lambda result: result.written)

    async def insert_rows(
        self, statements: Sequence[tuple[CompiledStatement, Sequence[Sequence[Any]], list[str] | None]]
    ) -> list[BatchResult | None]:
        """Run INSERTs for a few rows of parameters each. One whose result is None has to be run as a batch instead."""
        if self.transaction.is_enabled or any(compiled.needs_transaction for compiled, _, _ in statements):
            return [None] * len(statements)
        bounds = [bind_statement(compiled.plan) for compiled, _, _ in statements]
        for (compiled, _, _), bound in zip(statements, bounds, strict=True):
            if (prepare := admit(self, compiled, bound)) is not None:
                await prepare()
        jobs = [
            RowStatement(compiled, self.make_context(compiled, ()), rows, ids) for compiled, rows, ids in statements
        ]
        try:
            timeout_s = self.settings.statement_timeout_s
            results = await self.services.execution.row_statements.insert(jobs, timeout_s=timeout_s)
        except BaseException as error:
            for job, bound in zip(jobs, bounds, strict=True):
                settle(self, job.compiled, bound, job.context, error)
            raise
        finally:
            self.finish()
        for job, bound, result in zip(jobs, bounds, results, strict=True):
            settle(self, job.compiled, bound, job.context, 0 if result is None else result.written)
        return results

    def make_context(
        self, compiled: CompiledStatement, parameters: Sequence[Any], *, needs_transaction: bool = True
    ) -> StatementContext:
        """Create the context of a new job for the statement, and make that job the target of cancel requests."""
        self._update_view()
        services = self.services
        ceilings = self.roles.find_ceilings(services.cluster.state.roles)
        job_id = services.clock.new_id() if self._compile_job is None else self._take_job_id(compiled.text)
        self.running_job_id = self.last_job_id = job_id
        # Statements that read files or define objects are never cacheable.
        has_secrets = (
            not compiled.is_cacheable or isinstance(compiled.plan, _PLANS_WITH_SECRETS) or TOKEN_PREFIX in compiled.text
        )
        text, secrets = split_secrets(compiled.text, parameters) if has_secrets else (compiled.text, ())
        self.last_statement = text[:LAST_STATEMENT_CHARS_MAX]
        self.may_drop_user = type(compiled.plan) in _PLANS_THAT_DROP_USERS
        self.target_uuid = getattr(compiled.plan, "table_uuid", "")
        if compiled.cuts_intervals:
            typed = zip(parameters, compiled.parameter_types, strict=False)
            parameters = [
                intervals.without_micros(value) if value and kind == INTERVAL else value for value, kind in typed
            ]
        settings = self._context_settings
        if self.transaction_status != "I" and (dumps := self.get_dump_holds()) is not None:
            settings = {**settings, DUMP_SNAPSHOT: dumps.export_snapshot(self)}
        transaction_id = ""
        if needs_transaction and settings.get(TRANSACTIONS) == "on" and is_transactional(bind_statement(compiled.plan)):
            transaction_id = self.transaction.get_id()
        return StatementContext(
            job_id=job_id,
            transaction_id=transaction_id,
            transaction_start_ms=self.transaction.started_ms,
            lock_timeout_s=self.settings.lock_timeout_s,
            session_id=self.id,
            handler_id=services.cluster.node_id,
            user=self.user,
            user_id=self.user_id,
            is_token_login=self.token is not None,
            text=text[: limits.STATEMENT_CHARS_MAX],
            secrets=secrets,
            now_ms=services.clock.wall_ms(),
            parameters=tuple(parameters),
            parameter_types=compiled.parameter_types,
            search_path=self.settings.search_path,
            settings=close_inline_paths(settings) if compiled.calls_user_functions else settings,
            calls_user_functions=compiled.calls_user_functions,
            backend_pid=self.backend_pid,
            drawn=self.sequence_values,
            traceparent=self.traceparent,
            catalog=visible_catalog(
                services.cluster.state,
                self.user,
                is_dump=self.settings.dump_mode == DUMP,
                database=self.settings.database,
            )
            if compiled.reads_catalog
            else None,
            is_background=bool(self.maintained_uuid),
            changes_audit_log=compiled.changes_audit_log,
            path_notes=compiled.path_notes.copy(),
            tally=Tally(compiled.shape),
            duration_ms_max=ceilings.statement_ms_max,
            memory_bytes_max=ceilings.statement_bytes_max,
        )

    def finish(self) -> None:
        """Record that the current statement has ended and its Result is no longer in use."""
        self.running_job_id = None

    def fail(self, error: CrateError, request: str = "") -> CrateError:
        """Record that the current statement, or a ``request`` that is none, has failed. Return the error to send.

        This aborts an open transaction block, if the protocol does that, and the error then says which of the block's
        changes stay. A refusal goes to the audit log.
        """
        self.audit_refusal(request or self.last_statement, error)
        if type(error) is DeadlockDetected:
            self.services.execution.transactions.counts["deadlocks"] += 1
        self.running_job_id = None
        is_transactional_block = self.transaction.is_enabled
        staying = self.transaction_block.describe_changes(staying=self.transaction.predict_staying())
        self.transaction.note_error()
        if self.transaction_status == "I" and self.has_pending_settings:
            self.roll_back_request()  # The RESET ROLE at the end of the message will not run.
        if self.transaction_status == "E":
            return error
        if self.transaction_status == "T" and (self._aborts_transactions or is_transactional_block):
            self.transaction_status = "E"
        if staying and staying not in error.message:
            error = error.copy()
            error.message = f"{error.message} ({staying})"
        return error

    def cancel(self) -> bool:
        """Cancel the running statement at the client's request. Return False if there is none."""
        if self.running_job_id is None:
            return False
        return self.services.execution.cancel(self.running_job_id, JobKilled("canceling statement due to user request"))

    async def aclose(self) -> None:
        """Close the session: cancel its running statement, unregister it and close its cursors."""
        if self.running_job_id is not None:
            self.services.execution.cancel(self.running_job_id, JobKilled(CLIENT_DISCONNECTED))
            self.running_job_id = None
        self.transaction.abort()
        if self.uses_advisory_locks:
            self.services.execution.transactions.advisory.unlock_all(self.id)
        self.services.sessions.remove(self.id)
        self.end_dump()
        self.prepared_memory.hold(0)
        self.routine_memory.hold(0)
        self.settings.release_memory()
        await self.close_cursors()

    def get_result_columns(self, compiled: CompiledStatement) -> tuple[OutputColumn, ...] | None:
        """Return a statement's result columns for Describe, or None if it returns no rows.

        A FETCH has the columns of its cursor.
        """
        plan = compiled.plan
        if isinstance(plan, FetchPlan) and not plan.is_move:
            cursor = self.cursors.get(plan.name)
            return cursor.columns if cursor is not None else compiled.columns
        if isinstance(plan, ShowPlan) and compiled.columns is None:
            return show_columns(plan)
        return compiled.columns

    async def close_cursors(self, *, holdable: bool = True) -> None:
        """Close the session's cursors. With ``holdable=False``, those declared WITH HOLD stay open."""
        for name in list(self.cursors):
            if holdable or not self.cursors[name].is_holdable:
                await self.cursors.pop(name).aclose()


def can_combine(compiled: CompiledStatement) -> bool:
    """Return True if the executions of a statement with different parameters can be combined into one write."""
    bound = bind_statement(compiled.plan)
    if bound.kind is not StatementKind.DIRECT_WRITE or compiled.search_parameters:
        return False
    return compiled.columns is None or (
        type(compiled.plan) is InsertPlan and derive(compiled.plan, can_return_together)
    )


def _summarize_items(items: Sequence[BulkItem]) -> int | CrateError:
    """Return the first row count of a bulk write that is not 0, or else its first error, or else 0."""
    counts = (item.rowcount for item in items if item.rowcount)
    errors = (item.error for item in items if item.error is not None)
    return next(counts, 0) or next(errors, 0)


def check_parameter_count(given: int, wanted: int) -> None:
    """Raise SQLParseError if fewer values are given than the statement has parameters."""
    if wanted > given:
        raise SQLParseError(
            f"The query contains a parameter placeholder ${wanted}, but there are only {given} parameter values"
        )


def command_tag(compiled: CompiledStatement, result_rowcount: int, transaction_status: str) -> str:
    """Return the command tag of a completed statement, with its row count.

    ``transaction_status`` is the status before the statement ran: COMMIT of a failed block gives ROLLBACK. Transaction
    commands, TRUNCATE TABLE, COMMENT, DEALLOCATE and statements without effect have no count. All other tags are
    CrateDB's word and count, but DDL without a count omits it (CrateDB sends ``ALTER -2``).
    """
    plan = compiled.plan
    tag = compiled.tag
    if isinstance(plan, TransactionPlan):
        return "ROLLBACK" if plan.action == "commit" and transaction_status == "E" else tag
    if (
        # A statement with parameters in its options gets its real plan only when it runs.
        (isinstance(plan, NoOperationPlan | DeallocatePlan) and not compiled.search_parameters)
        or result_rowcount < 0
        or tag in ("TRUNCATE TABLE", "COMMENT")
    ):
        return tag
    return f"{tag} {result_rowcount}"


def _split_both_ways(text: str) -> tuple[list[tuple[int, str]], list[tuple[int, str]]]:
    """Return the statements of the text if comments nest, and if they do not."""
    pieces = split_statements(text)
    return pieces, split_statements(text, do_comments_nest=False) if text.count("/*") > 1 else pieces


def _translate(text: str, dialect: str) -> list[tuple[int, str]] | None:
    """Translate SQL text from another dialect into statements with their offsets, importing sqlglot lazily.

    None means that the text was not translated, and is to be read in cratepy's own dialect.
    """
    from cratepy.sql.dialects.translation import translate_statements  # It loads all of sqlglot.

    return translate_statements(text, dialect)
