"""Compiles SQL text to statements, through the node's plan cache.

A cache hit costs one dictionary lookup. After the cluster state or the table sizes have changed, the first hit also
checks that what the plan was made from is still the same (docs/architecture/compiler.md#when-a-plan-is-outdated).
Queries that differ only in their literals share a plan too (:mod:`plan_templates`). A statement is compiled on the
event loop only if that is quick. Otherwise it is compiled on a worker thread, where it can be cancelled. All sessions
of a node share one compiler, and use it only on the event loop.
"""

from __future__ import annotations

import copy
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence, Set
from functools import partial
from itertools import repeat
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from cratepy import limits
from cratepy.errors import CrateError, NotJoined, ParsingError, StatementTooComplex
from cratepy.model.cluster.node_health import NodeHealth
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.state_reads import StateReads, StateRecorder, identify_state
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import CompiledStatement, InsertPlan, QueryPlan
from cratepy.model.settings.access_paths import AccessPath, Declined, PlanningScope, run_path_async, take_path
from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL
from cratepy.resources.caches import Cache, CacheName
from cratepy.resources.scheduler import Lane, Scheduler
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget, allow_for_values, budget_for_compiling
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.primary.primary_routing import StateSource
from cratepy.sql.parse.literal_slots import SplitText
from cratepy.sql.parse.parser import statement_too_long
from cratepy.sql.plan.rollups.reading import follow_refreshes
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import make_target
from cratepy.statements.session.plan_templates import (
    SHARED_PLANS,
    PlanTemplates,
    Refusal,
    SearchTexts,
    find_shape,
    make_template,
)
from cratepy.support.records import dataclass
from cratepy.types.data_types import DataType

#: Statements that a node compiles on worker threads at the same time. Further statements wait.
COMPILE_THREADS_MAX: Final = 8
#: A plan counts as one more entry for this many partitions and shard marks, which it keeps even once it is outdated.
PLAN_CACHE_RECORDS_PER_ENTRY: Final = 512


class _Versions(NamedTuple):
    """The versions of what plans depend on. While they stay the same, no cached plan needs to be checked."""

    state: int
    #: Without a master a plan reads from fewer nodes, although the state's version is the same.
    master_id: str | None
    row_estimates: int


class ClusterView(StateSource, Protocol):
    """The subset of ``cluster.service.ClusterService`` that sessions read."""

    @property
    def node_id(self) -> str: ...
    @property
    def is_joined(self) -> bool:
        """Return True once this node has applied a committed cluster state since it started."""

    @property
    def refuses_reads(self) -> bool:
        """Return True if there is no master, and the node answers no query of a table without one."""

    @property
    def health(self) -> NodeHealth: ...

    @property
    def has_recovered(self) -> bool:
        """Return True once the shard copies that were recovering when this node joined are back."""


class RowEstimates(Protocol):
    """The interface of ``shards.lifecycle.row_counts.RowCounts``: row counts by table uuid, and the busy nodes.

    When ``version`` increases, some earlier plans may be based on outdated counts or busy nodes.
    """

    @property
    def version(self) -> int:
        """Return a counter that increases when the row estimates or busy nodes change enough to affect plans."""

    @property
    def table_versions(self) -> Mapping[str, int]:
        """Return the last version that has outdated the plans of each table, by its uuid."""

    @property
    def rows(self) -> Mapping[str, int]:
        """Return the estimated number of rows by table uuid."""

    @property
    def busy_nodes(self) -> Set[str]:
        """Return the ids of the nodes that are much busier than the others."""


class CompileText(Protocol):
    """The signature of ``sql.compiler.compile_text``."""

    def __call__(
        self,
        text: str,
        *,
        parameter_types: Sequence[DataType | None],
        session: SessionView,
        state: ClusterState,
        handler_id: str,
        fold: Callable[[Sequence[Expression]], list[Expression]],
        new_id: Callable[[], str],
        estimates: Mapping[str, int],
        busy_nodes: Set[str],
    ) -> list[CompiledStatement]: ...


class OffLoop(Protocol):
    """A callback that runs ``work``, which compiles ``text``, through :meth:`Compiler.run_on_thread`.

    A session registers this as a job.
    """

    def __call__[T](self, text: str, work: Callable[[], T], /) -> Awaitable[T]: ...


class _SizeRecorder(Mapping[str, int]):
    """The estimated rows by table uuid. It notes the tables whose sizes one compilation has asked for."""

    def __init__(self, rows: Mapping[str, int]) -> None:
        self._rows = rows
        self.asked: set[str] = set()
        #: The planner asks for a size hundreds of times, and each answer would add up the table's shards.
        self._answers: dict[str, int] = {}

    def __getitem__(self, table_uuid: str) -> int:
        if table_uuid not in self._answers:
            self.asked.add(table_uuid)
            self._answers[table_uuid] = self._rows[table_uuid]
        return self._answers[table_uuid]

    def __contains__(self, table_uuid: object) -> bool:
        # That a size is known stays true however much the table grows.
        return table_uuid in self._rows or super().__contains__(table_uuid)

    def __iter__(self) -> Iterator[str]:
        return iter(self._rows)

    def __len__(self) -> int:
        return len(self._rows)


@dataclass(slots=True)
class _Basis:
    """What a plan was made from, apart from its text and the session."""

    reads: StateReads
    #: The uuids of the tables whose sizes the planner has asked for. It asks for statistics only together with those.
    sized_tables: Set[str]
    #: True if :func:`_for_state` brings the plan up to date after a refresh of a rollup.
    follows_refreshes: bool
    protocol_level: int
    busy_nodes: Set[str]
    #: The last versions at which all of that was found unchanged.
    versions: _Versions


@dataclass(slots=True)
class _CachedPlan:
    compiled: CompiledStatement
    basis: _Basis


class Compiler:
    """A node's compiler, with a plan cache keyed by SQL text, parameter types and session view."""

    def __init__(
        self,
        compile_text: CompileText,
        *,
        cluster: ClusterView,
        fold: Callable[[Sequence[Expression]], list[Expression]],
        clock: Clock,
        check_syntax: Callable[[str], Any] | None = None,
        row_counts: RowEstimates | None = None,
        fetch_statistics: Callable[[], Awaitable[bool]] | None = None,
        protocol_level: Callable[[], int] = lambda: PROTOCOL_LEVEL,
        entries_max: int = limits.PLAN_CACHE_ENTRIES_MAX,
        chars_max: int = limits.STATEMENT_CHARS_MAX,
        scheduler: Scheduler | None = None,
    ) -> None:
        self.chars_max = chars_max
        self._compile_text = compile_text
        self._cluster = cluster
        self._fold = fold
        self._clock = clock
        self._check_syntax = check_syntax
        self._row_counts = row_counts
        #: Fetches the statistics that plans have lacked from other nodes, and returns True if any have arrived.
        self._fetch_statistics = fetch_statistics
        #: Returns the lowest protocol level of the cluster's nodes.
        self.protocol_level = protocol_level
        self._plans: Cache[tuple[Any, ...], _CachedPlan] = Cache(CacheName.PLANS, entries_max)
        lane = Lane(COMPILE_THREADS_MAX, spares=limits.SPARE_TURNS)
        self._threads = (scheduler or Scheduler()).add_lane("compiling", lane).limiter
        self._templates = PlanTemplates(entries_max)
        #: The versions at the start of the latest call of :meth:`compile`.
        self._versions = _Versions(-1, None, -1)
        #: The text that :meth:`find_cached` has missed last, which its caller may go on to compile.
        self._missed_text: str | None = None

    def with_own_cache(self, entries_max: int) -> Compiler:
        """Return a compiler like this one, whose plans neither evict those of this one nor are evicted by them."""
        other = copy.copy(self)
        other._plans, other._templates = Cache(CacheName.PLANS, entries_max), PlanTemplates(entries_max)
        return other

    async def compile(
        self,
        text: str,
        *,
        parameter_types: tuple[DataType | None, ...],
        view: SessionView,
        view_key: tuple[Any, ...],
        origin: tuple[str, int] | None = None,
        off_loop: OffLoop | None = None,
    ) -> CompiledStatement:
        """Compile text that holds exactly one statement, or return its cached plan. Raises the compiler's CrateErrors.

        ``origin`` is the script that the statement was cut from and its offset there. Positions in error messages then
        refer to the script.
        """
        if not self._cluster.is_joined:
            raise NotJoined("node has not joined the cluster yet")
        # Under the default limit, an INSERT may be longer. The parser refuses any other statement of that length.
        has_default_limit = self.chars_max == limits.STATEMENT_CHARS_MAX
        if len(text) > (limits.INSERT_CHARS_MAX if has_default_limit else self.chars_max):
            raise statement_too_long(len(text), self.chars_max)
        searches = view.search_texts
        has_just_missed = text is self._missed_text and not searches
        if not has_just_missed and (found := self.find_cached(text, parameter_types, view_key, searches)) is not None:
            return found
        self._missed_text = None

        # Compile against a stand-in for the state, which records what the plan depends on.
        state = self._cluster.state
        versions = self._read_versions()
        level = self.protocol_level()
        busy_nodes = self._get_busy_nodes()
        view = msgspec.structs.replace(view, target=make_target(level))
        recorder = StateRecorder(state)
        sizes = _SizeRecorder({} if self._row_counts is None else self._row_counts.rows)
        compile_text = partial(self._compile_uncached, view=view, state=recorder.state, sizes=sizes)
        work = partial(compile_text, text, parameter_types)
        try:
            compiled = _only_statement(await self.run(text, work, off_loop))
            if self._fetch_statistics is not None and await self._fetch_statistics():
                compiled = _only_statement(await self.run(text, work, off_loop))
        except CrateError as error:
            if origin is not None and origin[1]:
                _shift_error_position(error, *origin)
            raise
        paths = PlanningScope(view.settings, compiled.path_notes)
        if type(compiled.plan) is QueryPlan and len(text) > limits.PLAN_TEMPLATE_CHARS_MAX:
            take_path(AccessPath.PLAN_TEMPLATES, paths, unless="the text is too long")
        if len(text) > limits.PLAN_CACHE_TEXT_CHARS_MAX or not compiled.is_cacheable:
            return compiled

        # Cache the plan for this very text.
        follows_refreshes = type(compiled.plan) in (QueryPlan, InsertPlan)
        basis = _Basis(recorder.list_reads(), frozenset(sizes.asked), follows_refreshes, level, busy_nodes, versions)
        size = 1 + basis.reads.count_records() // PLAN_CACHE_RECORDS_PER_ENTRY
        self._plans.put((text, parameter_types, view_key, searches), _CachedPlan(compiled, basis), size=size)

        # Once ``WHERE id = 1`` is followed by ``WHERE id = 2``, make a template with a parameter for what has varied.
        if type(compiled.plan) not in SHARED_PLANS:
            return compiled
        if (split := find_shape(text, len(parameter_types), searches)) is None:
            return compiled

        async def make_template_for_later(split: SplitText) -> Declined:
            scope = view_key, parameter_types
            varied = self._templates.note_compiled(split, searches, scope, partial(self._holds, basis))
            if isinstance(varied, Declined):
                return varied
            make = partial(make_template, split, varied, compiled, state)
            template = await self.run(text, partial(make, compile_text, view), off_loop)
            if isinstance(template, Refusal) and view.is_postgres and not template.tokens:
                # A parameter has microseconds, but a literal in whole milliseconds takes its column's type.
                coarse = msgspec.structs.replace(view, has_exact_times=False)
                template = await self.run(text, partial(make, partial(compile_text, view=coarse), coarse), off_loop)
            # Compiling the template may have read more of the state.
            wider = _Basis(
                recorder.list_reads(), frozenset(sizes.asked), follows_refreshes, level, busy_nodes, versions
            )
            self._templates.add(split, scope, template, partial(self._holds, wider))
            return Declined(
                template.reason if isinstance(template, Refusal) else "the template was made from this query"
            )

        # This always declines, with a reason for EXPLAIN. Only the later texts that a template serves take the path.
        await run_path_async(AccessPath.PLAN_TEMPLATES, paths, make_template_for_later, split)
        return compiled

    def find_cached(
        self,
        text: str,
        parameter_types: tuple[DataType | None, ...],
        view_key: tuple[Any, ...],
        searches: SearchTexts = (),
    ) -> CompiledStatement | None:
        """Return what :meth:`compile` would if the cache or a template has the plan, and otherwise None."""
        if not self._cluster.is_joined or len(text) > self.chars_max:
            return None
        self._read_versions()
        may_cache = len(text) <= limits.PLAN_CACHE_TEXT_CHARS_MAX
        key = (text, parameter_types, view_key, searches)
        if may_cache and (found := self._plans.get_through(key, self._renew)) is not None:
            return found
        split = find_shape(text, len(parameter_types), searches)
        if split and (found := self._templates.find(split, searches, (view_key, parameter_types), self._update)):
            return found
        self._missed_text = text
        return None

    def _read_versions(self) -> _Versions:
        """Note and return the current versions of what plans are made from."""
        state = self._cluster.state
        current = (state.version, state.master_id, 0 if self._row_counts is None else self._row_counts.version)
        if current != self._versions:
            self._versions = _Versions(*current)
        return self._versions

    def _renew(self, cached: _CachedPlan) -> CompiledStatement | None:
        """Return a cached statement for the current cluster state, or None if it has to be compiled again."""
        if cached.basis.versions != self._versions and not self._holds(cached.basis):
            return None
        cached.compiled = self._update(cached.compiled)
        return cached.compiled

    def _update(self, compiled: CompiledStatement) -> CompiledStatement:
        """Return a statement that is still valid as the compiler would make it for the current cluster state."""
        if compiled.state_version == self._versions.state:
            return compiled
        return _for_state(compiled, self._cluster.state)

    def _holds(self, basis: _Basis) -> bool:
        """Return True if nothing that a plan was made from has changed. Call this before :meth:`compile` awaits."""
        if basis.versions == self._versions:
            return True
        estimate_versions = {} if self._row_counts is None else self._row_counts.table_versions
        newest_estimate = max(map(estimate_versions.get, basis.sized_tables, repeat(0)), default=0)
        if (
            basis.protocol_level != self.protocol_level()
            or (basis.busy_nodes != self._get_busy_nodes() and _has_replicas(basis.reads))
            or newest_estimate > basis.versions.row_estimates
            or not basis.reads.hold_in(self._cluster.state, ignores_refreshes=basis.follows_refreshes)
        ):
            return False
        basis.versions = self._versions
        return True

    def _get_busy_nodes(self) -> Set[str]:
        return frozenset() if self._row_counts is None else self._row_counts.busy_nodes

    async def check_syntax(self, text: str, statements: Sequence[tuple[int, str]], off_loop: OffLoop) -> None:
        """Raise ParsingError if any statement of the text does not parse, so that a script fails before its first
        statement runs. ``statements`` are its statements with their offsets.
        """
        if (check := self._check_syntax) is None:
            return

        def check_each() -> None:
            for offset, statement in statements:
                allow_for_values(0)
                try:
                    check(statement)
                except CrateError as error:
                    _shift_error_position(error, text, offset)
                    raise

        await self.run(text, check_each if len(text) > limits.STATEMENT_CHARS_MAX else partial(check, text), off_loop)

    async def run[T](self, text: str, work: Callable[[], T], off_loop: OffLoop | None = None) -> T:
        """Call ``work``, which compiles ``text``, on the event loop if that is quick and otherwise on a worker thread.

        ``work`` may be interrupted and called again, so it must have no side effects.
        """
        if len(text) <= limits.COMPILE_INLINE_CHARS_MAX:
            try:
                return WorkBudget().run(run_compiler, work)
            except NeedsWorkerThread:
                pass
        return await (self.run_on_thread(work) if off_loop is None else off_loop(text, work))

    async def run_on_thread[T](self, work: Callable[[], T]) -> T:
        """Call ``work`` on a worker thread.

        If the caller is cancelled, the thread stops at the compiler's next step, or within a constant that it computes.
        """
        budget = budget_for_compiling()
        try:
            return await run_in_thread(budget.run, run_compiler, work, limiter=self._threads, abandon_on_cancel=True)
        finally:
            budget.is_cancelled = True

    def _compile_uncached(
        self,
        text: str,
        parameter_types: Sequence[DataType | None],
        *,
        view: SessionView,
        state: ClusterState,
        sizes: Mapping[str, int],
    ) -> list[CompiledStatement]:
        def new_id() -> str:
            state.look_up(identify_state)  # An id is for one change of the state.
            return self._clock.new_id()

        return self._compile_text(
            text,
            parameter_types=parameter_types,
            session=view,
            state=state,
            handler_id=self._cluster.node_id,
            fold=self._fold,
            new_id=new_id,
            estimates=sizes,
            busy_nodes=self._get_busy_nodes(),
        )


def _has_replicas(reads: StateReads) -> bool:
    """Return True if a plan may have chosen between copies of a shard, which depends on the busy nodes."""
    _, tables = reads.tables
    return any(table is not None and table.definition.replicas != "0" for table in tables)


def _for_state(compiled: CompiledStatement, state: ClusterState) -> CompiledStatement:
    """Return a statement that is still valid as the compiler would make it for this later state."""
    plan = compiled.plan
    if type(plan) is QueryPlan:
        plan = follow_refreshes(plan, state)
    elif type(plan) is InsertPlan and plan.query is not None:
        plan = msgspec.structs.replace(plan, query=follow_refreshes(plan.query, state))
    return msgspec.structs.replace(compiled, plan=plan, state_version=state.version)


def run_compiler[T](work: Callable[[], T]) -> T:
    """Call ``work``, which compiles a statement. Raises StatementTooComplex if it exhausts Python's stack."""
    try:
        return work()
    except RecursionError:
        raise StatementTooComplex("Statement is nested too deeply") from None


def _only_statement(compiled: list[CompiledStatement]) -> CompiledStatement:
    """Return the one statement of a text. Raises ParsingError if it has none or several."""
    if len(compiled) != 1:
        raise ParsingError.at_line(1, 1, f"expected one statement, found {len(compiled)}")
    return compiled[0]


def _shift_error_position(error: CrateError, whole: str, offset: int) -> None:
    """Adjust an error's position from a single statement to the script ``whole``, in which the statement starts at
    ``offset``.
    """
    if error.line_and_column is not None:
        line, column = error.line_and_column
        before = whole[:offset]
        if line == 1:
            column += offset - (before.rfind("\n") + 1)
        error.move_to_line(line + before.count("\n"), column)
    if error.position is not None:
        error.position += offset
