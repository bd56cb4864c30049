"""Offers the handlers of Prometheus' API the steps that they share: parameters, statements, memory and the reply."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Iterable, Sequence
from functools import partial
from typing import Any, Final

import pyarrow as pa
import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import BadRequest, BodyTooLarge, CircuitBreaking, NotJoined, ParsingError
from cratepy.execution.batches import batch_bytes, batch_of_rows, split_batch
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.results import Result
from cratepy.execution.rows.executor import Row, rows_of_batch
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.plan.plans import CompiledStatement
from cratepy.protocols.decoding.batches import table_name
from cratepy.protocols.promql.parameters import Parameters, invalid_parameter
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.promql.sources import Columns, check_may_read, describe_closed, list_readable
from cratepy.statements.session.compiling import run_compiler
from cratepy.telemetry.api.formats.replies import ListReply, compress
from cratepy.telemetry.decoders.compression import decompress
from cratepy.telemetry.decoders.prometheus.messages import TIME_MS_MAX, TIME_MS_MIN
from cratepy.telemetry.ingest.calls import Call
from cratepy.telemetry.ingest.endpoint import Reply
from cratepy.telemetry.ingest.remote_read import describe_relation
from cratepy.telemetry.ingest.tables import session_catalog
from cratepy.types.data_types import DataType

#: The rows of a list that are converted at once, if Python converts each of them.
PROMQL_API_SLICE_PYTHON_ROWS: Final = 512
#: The largest form that is parsed on the event loop.
PROMQL_API_INLINE_FORM_BYTES: Final = 4 * limits.KIB
#: A request's ``timeout`` beyond this is the same as none.
PROMQL_API_TIMEOUT_MS_MAX: Final = 2**31 - 1

#: How long a request waits for another that compiles the same statement, before it does so itself.
PROMQL_API_COMPILATION_WAIT_S: Final = 1.0
#: The statements that requests are compiling now, by their node's compiler, their user and their text.
_COMPILATIONS: Final[dict[Hashable, trio.Event]] = {}
_FORM: Final = "application/x-www-form-urlencoded"


#: The type and the value of each parameter of a statement.
Arguments = Sequence[tuple[DataType, Any]]


class ApiCall:
    """One request of the API. Its methods raise CrateError."""

    def __init__(self, call: Call, parameters: Parameters, schemas_in_path: str | None) -> None:
        self._call = call
        self.session = call.session
        self.parameters = parameters
        lists = [schemas_in_path] if schemas_in_path else parameters.list_values("schema")
        names = (table_name(name, "").schema for text in lists for name in text.split(",") if name)
        #: The schemas that the request has chosen. It is empty for the default.
        self.schemas = tuple(dict.fromkeys(names))
        #: The warnings of the statements so far.
        self.annotations: list[str] = []
        if parameters.text("timeout"):
            self._shorten_timeout(parameters.duration_ms("timeout"))

    @property
    def schema_option(self) -> str:
        """The last argument of a table function of PromQL, with its comma, if the request has chosen schemas."""
        return write_schema_option(self.schemas)

    @property
    def catalog(self) -> CatalogView:
        """The catalog as the user sees it now."""
        return session_catalog(self.session)

    def read_period_ms(self) -> tuple[int, int]:
        """Return the optional ``start`` and ``end``, within the times that a table can hold."""
        start, end = self.parameters.period_ms()
        return min(max(start, TIME_MS_MIN), TIME_MS_MAX), min(max(end, TIME_MS_MIN), TIME_MS_MAX)

    async def parse[T](self, parser: Callable[[str], T], text: str, *, parameter: str) -> T:
        """Return what the parser makes of a parameter's value."""
        try:
            with contextlib.suppress(NeedsWorkerThread):
                return WorkBudget().run(run_compiler, partial(parser, text))
            return await trio.to_thread.run_sync(parser, text)
        except ParsingError as error:
            raise invalid_parameter(parameter, error.message) from error

    async def stream(
        self,
        text: str,
        arguments: Arguments,
        consume: Callable[[pa.RecordBatch], Awaitable[bool]],
        *,
        shown: str = "",
    ) -> None:
        """Run a query, and pass its batches to ``consume`` for as long as that returns True.

        ``shown`` is the text for ``sys.jobs``. It must be equivalent, because it is compiled if the routing changes.
        """
        async with self._execute(text, arguments, shown) as result:
            while (batch := await result.receive()) is not None and await consume(batch):
                pass

    async def scan(self, text: str, arguments: Arguments, add: Callable[[pa.RecordBatch], None]) -> None:
        """Run a query, and pass its rows to ``add`` in slices, on a worker thread unless they are few."""
        async with self._execute(text, arguments) as result:
            while (batch := await result.receive()) is not None:
                is_quick = is_few(batch.num_rows) and batch_bytes(batch) <= limits.PROMQL_API_INLINE_REPLY_BYTES
                for part in split_batch(batch, bytes_max=limits.PROMQL_API_SLICE_BYTES):
                    await run_step(partial(add, part), is_quick=is_quick)

    async def scan_values(self, text: str, arguments: Arguments, add: Callable[[Iterable[Row]], None]) -> None:
        """Run a query, and pass its rows to ``add`` as SQL values, a few at a time and on a worker thread."""
        async with self._execute(text, arguments) as result:
            columns = result.columns or ()
            while (batch := await result.receive()) is not None:
                for part in split_batch(batch, PROMQL_API_SLICE_PYTHON_ROWS, limits.PROMQL_API_SLICE_BYTES):
                    await trio.to_thread.run_sync(lambda rows: add(rows_of_batch(rows, columns)), part)

    @contextlib.asynccontextmanager
    async def _execute(self, text: str, arguments: Arguments, shown: str = "") -> AsyncIterator[Result]:
        """Run a query during the ``with`` block, and yield its result as batches."""
        compiled = await self._compile(text, arguments)
        result = await self.session.execute(
            replace(compiled, text=shown or text), [value for _, value in arguments], is_refreshed=True
        )
        try:
            if result.rows is None:
                yield result
            else:
                columns = result.columns or ()
                batches = [await trio.to_thread.run_sync(batch_of_rows, result.rows, columns)] if result.rows else []
                yield Result(columns=columns, batches=batches)
            self.annotations += (*result.notices, *result.warnings)
        finally:
            await result.aclose()

    async def _compile(self, text: str, arguments: Arguments) -> CompiledStatement:
        """Compile a query. The panels of a dashboard arrive together, so those of one shape wait for the first."""
        types = tuple([kind for kind, _ in arguments])
        key = (self.session.services.compiler, self.session.user, text)
        if (under_way := _COMPILATIONS.get(key)) is not None:
            with trio.move_on_after(PROMQL_API_COMPILATION_WAIT_S):
                await under_way.wait()
            return await self.session.compile(text, types)
        _COMPILATIONS[key] = trio.Event()
        try:
            return await self.session.compile(text, types)
        finally:
            _COMPILATIONS.pop(key).set()

    async def select(self, text: str, arguments: Arguments = ()) -> list[tuple[Any, ...]]:
        """Run a query that has only a few rows, and return them."""
        compiled = await self._compile(text, arguments)
        return await collect_rows(await self.session.execute(compiled, [value for _, value in arguments]))

    async def find_tables(self, table: str) -> list[tuple[RelationName, Columns]]:
        """Return the name and the columns of each relation that is named like an agent's table and may be read."""
        check_may_read(self.catalog, self.schemas)
        self.annotations += map(describe_closed, list_readable(self.catalog, self.schemas, table, are_closed=True))
        names = list_readable(self.catalog, self.schemas, table)
        return [(name, await describe_relation(self.session, name)) for name in names]

    def reserve(self, size_bytes: int) -> None:
        """Count memory that the reply needs in the node's account, or with a negative size stop counting it.

        Raises TooManyRequests if other requests have it, after which the handler is run again.
        """
        try:
            self._call.allowance.take(size_bytes)
        except BodyTooLarge:
            raise CircuitBreaking(
                f"The reply needs more than the {self._call.allowance.bytes_max:,} bytes of memory that this node "
                "allows for it. Ask for fewer series or points, or raise memory.limit."
            ) from None

    def start_list(self, *, result_type: str = "") -> ListReply:
        """Return an empty reply, which keeps as many items as the request's ``limit`` allows."""
        return ListReply(limit=self.parameters.limit(), reserve=self.reserve, result_type=result_type)

    async def reply_with_list(self, items: ListReply) -> Reply:
        """Return the reply with these items and the annotations."""
        is_quick = items.size_bytes <= limits.PROMQL_API_INLINE_REPLY_BYTES
        return await run_step(lambda: self.reply_with(items.encode(self.annotations)), is_quick=is_quick)

    def reply_with(self, body: bytes) -> Reply:
        """Return the reply with this body, which is compressed if that suits the client."""
        body, headers = compress(body, self._call.request.headers.get("accept-encoding", ""))
        return Reply(200, body, "application/json", headers)

    def _shorten_timeout(self, timeout_ms: int) -> None:
        """Set the session's timeout, unless the user's own is shorter. A timeout of 0 would be none."""
        own_s = self.session.settings.statement_timeout_s
        if timeout_ms < (PROMQL_API_TIMEOUT_MS_MAX if own_s is None else own_s * 1000):
            self.session.settings.set("statement_timeout", f"{max(timeout_ms, 1)}ms")


async def open_call(call: Call, schemas_in_path: str | None) -> ApiCall:
    """Read the parameters of a request. Raises CrateError."""
    request = call.request
    if not call.session.services.cluster.is_joined:
        raise NotJoined("node has not joined the cluster yet")
    form, encoding = request.body if request.method == "POST" else b"", request.headers.get("content-encoding", "")
    if form and request.headers.get("content-type", "").partition(";")[0].strip().lower() != _FORM:
        raise BadRequest(f"The body must be a form, with the Content-Type {_FORM}")

    def read() -> Parameters:
        return Parameters(request.query, form and decompress(form, encoding, bytes_max=call.body_bytes_max))

    is_quick = not encoding and len(form) + len(request.query) <= PROMQL_API_INLINE_FORM_BYTES
    return ApiCall(call, await run_step(read, is_quick=is_quick), schemas_in_path)


def write_schema_option(schemas: Sequence[str]) -> str:
    """Return the option ``schema`` of a table function of PromQL, with its comma, or nothing for no schemas."""
    return f", schema => [{', '.join(map(quote_literal, schemas))}]" if schemas else ""


def is_few(rows: int) -> bool:
    """Return True if so many series or other items of a list may be converted on the event loop."""
    return rows * limits.PROMQL_API_SERIES_POINTS <= limits.PROMQL_API_INLINE_POINTS


async def run_step[T](step: Callable[[], T], *, is_quick: bool) -> T:
    """Run a step on the event loop if it is quick, and otherwise on a worker thread."""
    return step() if is_quick else await trio.to_thread.run_sync(step)
