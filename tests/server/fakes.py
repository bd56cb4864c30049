"""Provides a fake compiler and execution service for protocol tests. They know a few SQL texts and have no storage."""

from __future__ import annotations

import re
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from typing import Any

import pyarrow as pa
import trio

from cratepy.errors import ColumnUnknown, CrateError, DuplicateKey, ParsingError, RelationUnknown
from cratepy.execution.bound_statement import StatementKind, bind_statement
from cratepy.execution.pending_jobs import Answer, CountInlineRows, OnAnswer, Unanswered
from cratepy.execution.results import BulkItem, Result
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.node_health import HEALTHY
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.state_reads import identify_state
from cratepy.model.plan.expressions import Literal
from cratepy.model.plan.plans import (
    ClosePlan,
    CompiledStatement,
    DeallocatePlan,
    DeclarePlan,
    FetchPlan,
    InsertPlan,
    NoOperationPlan,
    Phase,
    Plan,
    QueryPlan,
    ResetPlan,
    SetPlan,
    ShowPlan,
    StatementContext,
    TransactionPlan,
)
from cratepy.model.plan.relations import KeyRead, OutputColumn, RowCount
from cratepy.runtime.clock import SystemClock
from cratepy.statements.session.compiling import Compiler
from cratepy.statements.session.session import SessionServices
from cratepy.types.arrow import arrow_schema, to_arrow
from cratepy.types.data_types import BIGINT, INTEGER, TEXT, DataType

TABLE = RelationName("doc", "t")


def columns_of(*columns: tuple[str, DataType]) -> tuple[OutputColumn, ...]:
    return tuple(OutputColumn(i, name, data_type) for i, (name, data_type) in enumerate(columns))


def _query_plan(leaf: KeyRead | RowCount, columns: tuple[OutputColumn, ...]) -> QueryPlan:
    return QueryPlan(phases=(Phase(id=0, nodes=("n1",), relation=leaf, output=None),), columns=columns)


def get_plan(columns: tuple[OutputColumn, ...]) -> QueryPlan:
    """Return the plan of a read by key."""
    return _query_plan(KeyRead(table_uuid="u", table=TABLE, keys=(), columns=()), columns)


INSERT = InsertPlan(table_uuid="u", table=TABLE, targets=("a",), rows=())


class FakeCluster:
    node_id = "n1"

    def __init__(self) -> None:
        self.state = ClusterState(version=1)
        self.is_joined = True
        self.refuses_reads = False
        self.health = HEALTHY


Run = Callable[[StatementContext], Result]


class Fakes:
    """The fake services. ``know`` registers a SQL text; ``contexts`` and ``bulks`` record what was executed."""

    def __init__(self) -> None:
        self.cluster = FakeCluster()
        self.known: dict[str, tuple[Plan, tuple[OutputColumn, ...] | None, tuple[DataType, ...], str]] = {}
        self.runs: dict[str, Run] = {}
        self.contexts: list[StatementContext] = []
        self.bulks: list[list[Any]] = []
        self.compiled: list[str] = []
        self.cancelled: list[str] = []
        self.refused: list[tuple[str, str]] = []
        self.events: dict[str, trio.Event] = {}
        self.is_blocked = trio.Event()
        self._reasons: dict[str, CrateError] = {}
        self.bulk_error_at: dict[int, CrateError] = {}
        #: If True, single inserts start on the fast path. ``disk`` holds their callbacks while ``is_disk_held`` is set.
        self.begins_inserts = False
        self.is_disk_held = False
        self.disk: list[Callable[[CrateError | None], None]] = []
        self.know("select 1 as a", columns_of(("a", INTEGER)), rows=[(1,)])
        self.know("select $1::int + 1 as a", columns_of(("a", INTEGER)), parameters=(INTEGER,), run=_plus_one)
        self.know("select $1 as x", columns_of(("x", TEXT)), parameters=(TEXT,), run=_echo)
        self.know_write("insert into t values ($1, $2)", (INTEGER, TEXT))

    def know(
        self,
        text: str,
        columns: tuple[OutputColumn, ...],
        *,
        rows: Sequence[tuple[Any, ...]] = (),
        parameters: tuple[DataType, ...] = (),
        run: Run | None = None,
    ) -> None:
        self.known[text] = (get_plan(columns), columns, parameters, "SELECT")
        self.runs[text] = run or (lambda context: Result(columns=columns, rows=list(rows)))

    def know_user(self, text: str) -> None:
        """Register ``text`` as a query that returns the session's user."""
        columns = columns_of(("user", TEXT))
        self.know(text, columns, run=lambda context: Result(columns=columns, rows=[(context.user,)]))

    def know_write(self, text: str, parameters: tuple[DataType, ...], *, error: CrateError | None = None) -> None:
        self.known[text] = (INSERT, None, parameters, "INSERT 0")

        def run(context: StatementContext) -> Result:
            if error is not None:
                raise error
            return Result(rowcount=1)

        self.runs[text] = run

    def services(self) -> SessionServices:
        clock = SystemClock()
        compiler = Compiler(
            self.compile, cluster=self.cluster, fold=lambda e: list(e), clock=clock, check_syntax=_check_syntax
        )
        return SessionServices(clock=clock, cluster=self.cluster, execution=self, compiler=compiler)

    # --- sql.compiler ---

    def compile(self, text: str, *, state: ClusterState, **_: Any) -> list[CompiledStatement]:
        state.look_up(identify_state)  # Tests change what a text means along with the state's version.
        self.compiled.append(text)
        text = text.strip().rstrip(";").strip()
        found = self.known.get(text) or _session_statement(text)
        if found is None:
            _check_syntax(text)
            if "nosuch" in text:
                raise ColumnUnknown("Column nosuch unknown")
            raise RelationUnknown(f"Relation '{text}' unknown")
        plan, columns, parameters, tag = found
        return [
            CompiledStatement(
                text=text,
                plan=plan,
                columns=columns,
                parameter_types=parameters,
                tag=tag,
                state_version=self.cluster.state.version,
            )
        ]

    # --- execution.service ---

    def start(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        on_answer: OnAnswer,
        inline_rows: CountInlineRows,
        *,
        has_timeout: bool,
    ) -> Answer | Unanswered:
        plan = compiled.plan
        if bind_statement(plan).kind in (StatementKind.KEY_READ, StatementKind.CONSTANT):
            if compiled.text not in self.runs:
                return Unanswered.NEEDS_TASK  # as if a shard were on another node
            self.contexts.append(context)
            rows = self.runs[compiled.text](context).rows
            return Unanswered.NEEDS_TASK if rows is None else rows
        if not self.begins_inserts or has_timeout or not isinstance(plan, InsertPlan):
            return Unanswered.NEEDS_TASK
        self.contexts.append(context)
        rowcount = self.runs[compiled.text](context).rowcount
        self.disk.append(lambda error: on_answer(rowcount if error is None else error))
        if not self.is_disk_held:
            trio.lowlevel.current_trio_token().run_sync_soon(self.complete_pending_inserts)
        return Unanswered.PENDING

    def complete_pending_inserts(self, error: CrateError | None = None) -> None:
        """Complete all pending inserts, with ``error`` if one is given."""
        waiting, self.disk = self.disk, []
        for end in waiting:
            end(error)

    async def execute(
        self, compiled: CompiledStatement, context: StatementContext, *, timeout_s: float | None
    ) -> Result:
        self.contexts.append(context)
        if compiled.text == "block":
            event = self.events[context.job_id] = trio.Event()
            self.is_blocked.set()
            try:
                await event.wait()
            except trio.Cancelled:
                self.cancelled.append(context.job_id)
                raise
            raise self._reasons[context.job_id]
        text = (
            compiled.text.lower().rpartition(" for ")[2]
            if compiled.text.lower().startswith("declare")
            else compiled.text
        )
        return self.runs[text](context)

    async def execute_bulk(
        self,
        compiled: CompiledStatement,
        context: StatementContext,
        parameter_rows: Sequence[Sequence[Any]],
        *,
        timeout_s: float | None,
        stops_at_error: bool = False,
    ) -> list[BulkItem]:
        self.bulks.append(list(parameter_rows))
        items = [BulkItem(1)] * len(parameter_rows)
        for position, error in self.bulk_error_at.items():
            items[position] = BulkItem(0, error)
        return items

    def compile_job(self, context: StatementContext, *, timeout_s: float | None) -> AbstractContextManager[None]:
        return nullcontext()

    def log_compile_failure(self, context: StatementContext, error: CrateError) -> None:
        self.refused.append((context.text, error.message))

    def cancel(self, job_id: str, reason: CrateError | None = None) -> bool:
        self.cancelled.append(job_id)
        if reason is not None:
            self._reasons[job_id] = reason
        event = self.events.get(job_id)
        if event is None:
            return False
        event.set()
        return True


def know_blocking(fakes: Fakes) -> None:
    """Register the statement ``block``, which waits until it is cancelled."""
    fakes.know("block", columns_of(("a", INTEGER)))


def big_result(rows: int, batch_rows: int = 1000) -> Callable[[StatementContext], Result]:
    columns = columns_of(("a", BIGINT), ("b", TEXT))

    def run(context: StatementContext) -> Result:
        batches = [
            pa.record_batch(
                [
                    to_arrow(list(range(start, min(start + batch_rows, rows))), BIGINT),
                    to_arrow([f"text {i}" for i in range(start, min(start + batch_rows, rows))], TEXT),
                ],
                schema=arrow_schema(columns),
            )
            for start in range(0, rows, batch_rows)
        ]
        return Result(columns=columns, batches=batches)

    return run


def _plus_one(context: StatementContext) -> Result:
    value = context.parameters[0]
    return Result(columns=columns_of(("a", INTEGER)), rows=[(None if value is None else value + 1,)])


def _echo(context: StatementContext) -> Result:
    return Result(columns=columns_of(("x", TEXT)), rows=[(context.parameters[0],)])


def _check_syntax(text: str) -> None:
    at = text.find("selct")
    if at >= 0:
        raise ParsingError.at_line(1, at + 1, "mismatched input 'selct'")


_PATTERNS: list[tuple[str, Callable[[re.Match[str]], tuple[Plan, str]]]] = [
    (r"begin.*|start transaction", lambda m: (TransactionPlan(action="begin"), "BEGIN")),
    (r"commit|end", lambda m: (TransactionPlan(action="commit"), "COMMIT")),
    (r"rollback", lambda m: (TransactionPlan(action="rollback"), "ROLLBACK")),
    (r'savepoint "?(\w+)"?', lambda m: (TransactionPlan(action="savepoint", name=m[1]), "SAVEPOINT")),
    (
        (
            r'release savepoint "?(\w+)"?|release '
            r'"?(\w+)"?'
        ),
        lambda m: (TransactionPlan(action="release", name=m[1] or m[2]), "RELEASE"),
    ),
    (r'rollback to (?:savepoint )?"?(\w+)"?', lambda m: (TransactionPlan(action="rollback_to", name=m[1]), "ROLLBACK")),
    (r"set (\w+)\s*(?:=|to)\s*'?([^']*)'?", lambda m: (SetPlan(values=((m[1], Literal(m[2], TEXT)),)), "SET")),
    (r"reset all", lambda m: (ResetPlan(name=None), "RESET")),
    (r"reset (\w+)", lambda m: (ResetPlan(name=m[1]), "RESET")),
    (r"show all", lambda m: (ShowPlan(name=None), "SHOW")),
    (r"show (\w+)", lambda m: (ShowPlan(name=m[1]), "SHOW")),
    (
        r"deallocate all|discard all",
        lambda m: (DeallocatePlan(name=None, discards_session=m[0] == "discard all"), "DEALLOCATE"),
    ),
    (r'deallocate "?(\w+)"?', lambda m: (DeallocatePlan(name=m[1]), "DEALLOCATE")),
    (r"close all", lambda m: (ClosePlan(name=None), "CLOSE")),
    (r'close "?(\w+)"?', lambda m: (ClosePlan(name=m[1]), "CLOSE")),
    (r"unlisten \*|listen \w+|select pg_advisory_unlock_all\(\)", lambda m: (NoOperationPlan(), "LISTEN")),
    (
        (
            r"fetch (?:(forward|backward) )?(\d+|all) from "
            r'"?(\w+)"?'
        ),
        lambda m: (
            FetchPlan(name=m[3], direction=m[1] or "forward", count=None if m[2] == "all" else int(m[2])),
            "FETCH",
        ),
    ),
    (
        (
            r"fetch (next|prior|first|last) from "
            r'"?(\w+)"?'
        ),
        lambda m: (FetchPlan(name=m[2], direction=m[1], count=None), "FETCH"),
    ),
    (
        (
            r"fetch (absolute|relative) (-?\d+) from "
            r'"?(\w+)"?'
        ),
        lambda m: (FetchPlan(name=m[3], direction=m[1], count=int(m[2])), "FETCH"),
    ),
    (
        (
            r'declare "?(\w+)"? (scroll )?cursor (with hold )?for '
            r"select 1 as a"
        ),
        lambda m: (
            DeclarePlan(
                name=m[1], query=get_plan(columns_of(("a", INTEGER))), is_scrollable=bool(m[2]), is_holdable=bool(m[3])
            ),
            "DECLARE",
        ),
    ),
]


def _session_statement(text: str) -> tuple[Plan, None, tuple[DataType, ...], str] | None:
    for pattern, make in _PATTERNS:
        match = re.fullmatch(pattern, text.lower())
        if match is not None:
            plan, tag = make(match)
            return plan, None, (), tag
    return None


DUPLICATE = DuplicateKey("A document with the same primary key exists already")
COUNT_COLUMNS = columns_of(("count", BIGINT))
COUNT = _query_plan(RowCount(table_uuid="u", table=TABLE, columns=COUNT_COLUMNS), COUNT_COLUMNS)


@asynccontextmanager
async def serving(server: Any) -> AsyncIterator[int]:
    """Run the server on a free loopback port, and yield the port."""
    listener = socket.socket()
    listener.setblocking(False)
    listener.bind(("127.0.0.1", 0))
    listener.listen(64)
    port = listener.getsockname()[1]
    async with trio.open_nursery() as nursery:
        await nursery.start(server.serve, [listener])
        yield port
        nursery.cancel_scope.cancel()
