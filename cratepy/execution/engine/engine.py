"""The engine's entry point: runs a fragment over its inputs and returns batches.

It takes a relation tree, one :class:`FragmentInput` per scan or exchange leaf, and the statement's context. The result
is a :class:`~cratepy.execution.engine.stream.FragmentStream` if its size is large or unknown, a list of batches
(``run_small``), or one batch (``evaluate``). A fragment has a DataFusion session to itself while it needs one; the
memory pool and the spill directory belong to the node. docs/architecture/engine.md explains this design.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CircuitBreaking, CrateError, StatementTooComplex, drop_tracebacks
from cratepy.execution.batches import batch_bytes
from cratepy.execution.engine import failures
from cratepy.execution.engine.allocator import open_stream, release_engine_memory
from cratepy.execution.engine.batch_sizes import WIDE_ROW_BYTES, BatchTooLarge, limit_batch_rows
from cratepy.execution.engine.input_tables import register_inputs
from cratepy.execution.engine.inputs import FragmentInput, Series, bind
from cratepy.execution.engine.kernels import FragmentStatus, collect_within_limit, encode_values
from cratepy.execution.engine.layout import (
    BATCH_ROWS,
    NARROW_BATCH_ROWS,
    ONE_PARTITION_ROWS_MAX,
    choose_session_config,
    computed_row_bytes,
    has_join,
    input_row_bytes,
    repeated_row_bytes,
)
from cratepy.execution.engine.operator_metrics import PROFILED_DATA_FRAMES
from cratepy.execution.engine.partitioning import JoinedStream, Partitioning
from cratepy.execution.engine.rendering.cancellation import JoinGuard
from cratepy.execution.engine.rendering.context import RenderContext
from cratepy.execution.engine.rendering.relations import Renderer
from cratepy.execution.engine.rendering.repetition import check_nesting
from cratepy.execution.engine.rewrite.arrival_order import rely_on_arrival_order
from cratepy.execution.engine.rewrite.asof_joins import rewrite_asof_joins
from cratepy.execution.engine.rewrite.counted_products import multiply_counts
from cratepy.execution.engine.rewrite.decorrelate import decorrelate_subqueries
from cratepy.execution.engine.rewrite.held_rows import HeldRows
from cratepy.execution.engine.rewrite.join_sizes import JoinSizes
from cratepy.execution.engine.rewrite.keyed_operators import apply_comparison_keys
from cratepy.execution.engine.rewrite.listed_groups import list_groups
from cratepy.execution.engine.rewrite.range_joins import rewrite_range_joins
from cratepy.execution.engine.rewrite.volatile_conditions import pin_volatile_conditions
from cratepy.execution.engine.running_operators import OPERATORS_START_S, RunningOperators
from cratepy.execution.engine.sessions import ExecutionMode, SessionOptions, SessionPool, hash_function
from cratepy.execution.engine.stages import Stage, StageRunner
from cratepy.execution.engine.stream import FragmentStream, StreamLoop
from cratepy.execution.engine.wide_results import choose_result_rows, limit_result_threads
from cratepy.execution.engine.window.batched_windows import batch_windows
from cratepy.execution.engine.window.frame_sizes import with_frame_sizes
from cratepy.execution.engine.window.window_stages import split_windows
from cratepy.functions.evaluate import evaluate_expression
from cratepy.functions.scalar.engine_casts import arrow_cast
from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import ExchangeInput, Item, OutputColumn, Project, Relation, output_columns
from cratepy.model.plan.walk import referenced_columns, substitute
from cratepy.model.settings.access_paths import AccessPath, Declined, is_forced, may_try, note_path, take_path
from cratepy.model.settings.session_settings import OPERATION_LIMIT
from cratepy.resources.memory import MemoryUse, Promise
from cratepy.resources.scheduler import Lane, Scheduler
from cratepy.resources.work_budget import leave_event_loop
from cratepy.runtime.abandonment import IS_ABANDONED, report_abandoned
from cratepy.runtime.tasks import run_in_thread
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_schema, arrow_type, from_arrow

if TYPE_CHECKING:
    from datafusion import SessionContext

#: The copies that the engine makes of a constant while it plans a fragment, outside its pools.
ENGINE_CONSTANT_COPIES: Final = 9
#: The small fragments that run in the engine at once.
ENGINE_CALLS_MAX: Final = 40
#: Up to this many rows, evaluate() computes in Python. DataFusion needs a millisecond to start.
PYTHON_ROWS_MAX: Final = 256

#: Does what :meth:`Engine.evaluate` does without DataFusion, or declines.
EvaluateItems = Callable[[tuple[Item, ...], pa.RecordBatch, StatementContext], pa.RecordBatch | Declined]


def start_loop_thread() -> StreamLoop:
    """Start a thread with an asyncio loop. This imports asyncio, which only streams need."""
    from cratepy.runtime.loop_thread import LoopThread

    return LoopThread()


def _advance_mode(modes: list[ExecutionMode], error: BaseException, status: FragmentStatus) -> bool:
    """Remove the execution mode that just failed from the front of ``modes``, and return True to retry.

    If a batch was too large, ``modes`` is replaced by the modes with shorter batches. Running out of memory allows a
    retry unless the failed mode already had short batches. Any other error does not, nor does an empty ``modes``.
    The spilling mode stays for a second attempt if the first has held all rows, which the engine cannot spill.
    """
    if modes[0] is ExecutionMode.SPILLING and status.holds_rows:
        status.holds_rows = status.may_hold_rows = False
        return failures.is_batch_too_large(error) or failures.is_out_of_memory(error)
    tried = modes.pop(0)
    if failures.is_batch_too_large(error):
        modes[:] = [mode for mode in NARROW_BATCH_ROWS if tried not in NARROW_BATCH_ROWS or mode.value > tried.value]
    elif not failures.is_out_of_memory(error) or tried in NARROW_BATCH_ROWS:
        return False
    return bool(modes)


@dataclass(slots=True)
class _Fragment:
    """A fragment that is ready to run: its DataFusion session, and its SQL over that session's tables."""

    session: SessionContext
    sql: str
    render_context: RenderContext
    status: FragmentStatus
    schema: pa.Schema
    #: Returns the session to the pool. Call it after planning, when the plan holds everything it needs.
    release: Callable[[], None]
    #: The memory for the engine's copies of the constants.
    promise: Promise
    #: The queries whose rows ``sql`` reads.
    stages: Sequence[Stage]
    stage_runner: StageRunner

    def with_hash(self, keys: Sequence[OutputColumn]) -> _Fragment:
        """Return the fragment with an additional last column that holds the hash of the keys.

        The keys are cast first: an integer and a bigint hash differently, and batches get their declared types only
        after hashing.
        """
        self.session.register_udf(hash_function())
        hashed = ", ".join(arrow_cast(f"c{key.id}", key.type) for key in keys)
        sql = f"SELECT *, xxhash64({hashed}) AS hash FROM ({self.sql}) AS hashed"
        return replace(self, sql=sql, schema=self.schema.append(pa.field("hash", pa.int64())))

    def plan_data_frame(self) -> Any:
        """Plan the SQL as a DataFusion DataFrame, and give the session back to the pool if it is reusable.

        Return the DataFrame, which has not been executed yet. Call this only once.
        """
        self.stage_runner.run(self.stages)
        frame = self.session.sql(self.sql, param_values=self.render_context.parameters)
        self.release()
        if (measured := PROFILED_DATA_FRAMES.get()) is not None:
            measured.append((frame, self.status.rows_in_python))
        return frame

    def collect(self) -> list[pa.RecordBatch]:
        """Run the fragment to completion, and return its non-empty batches."""
        return [_cast_to_schema(batch, self.schema) for batch in self.plan_data_frame().collect() if batch.num_rows]


class Engine:
    """Runs fragments in DataFusion. One per node.

    ``open`` and ``run_small`` are for trio tasks; ``evaluate`` may be called from any thread.
    """

    def __init__(
        self,
        *,
        memory_bytes: int,
        spill_path: Path,
        partitions: int,
        operation_limit: Callable[[], int] = lambda: 0,
        start_loop: Callable[[], StreamLoop] = start_loop_thread,
        scheduler: Scheduler | None = None,
        evaluate_on_arrays: EvaluateItems | None = None,
    ) -> None:
        assert memory_bytes > 0
        assert partitions > 0
        spill_path.mkdir(parents=True, exist_ok=True)
        self._memory_bytes = memory_bytes
        self._partitions = partitions
        self._spill_path = spill_path
        self._evaluate_on_arrays = evaluate_on_arrays
        self._operation_limit = operation_limit
        self._sessions = SessionPool(memory_bytes=memory_bytes, spill_path=spill_path)
        add_lane, heavy_max = (scheduler or Scheduler()).add_lane, memory_bytes // limits.HEAVY_FRAGMENT_BYTES
        self._small_lane = add_lane("small fragments", Lane(ENGINE_CALLS_MAX, spares=limits.SPARE_TURNS))
        self._heavy_lane = add_lane("large fragments", Lane(max(2, heavy_max), spares=min(1, heavy_max)))
        self._spilling_lane = add_lane("spilling", Lane(1))
        #: Limits how many aggregations partition their input to spill files at a time, which takes memory outside the
        #: pools.
        self.partitioning_lane = add_lane("partitioning", Lane(max(1, memory_bytes // limits.ENGINE_MEMORY_BYTES)))
        #: Lets one large PromQL evaluation run at a time while the node's memory is short.
        self.promql_lane = add_lane("large promql", Lane(1))
        self._start_loop = start_loop
        self._loop: StreamLoop | None = None
        self.started_fragments = 0
        self._lock = threading.Lock()

    @property
    def waiting(self) -> int:
        """Return the number of fragments that are waiting for a concurrency slot."""
        return sum(lane.waiting for lane in (self._heavy_lane, self._spilling_lane, self.partitioning_lane))

    def close(self) -> None:
        """Close the engine's event loop thread, if it was started."""
        with self._lock:
            if self._loop is not None:
                self._loop.close()
                self._loop = None

    def prepare(self) -> None:
        """Load DataFusion and asyncio and create a session on this thread, so that the first fragment does not have to
        wait for that.
        """
        import cratepy.runtime.loop_thread  # noqa: F401

        kind = SessionOptions(1, BATCH_ROWS, ExecutionMode.SPILLING, False)
        self._sessions.put_back(self._sessions.take(kind), kind)

    def release_unused(self) -> None:
        """Make the engine's allocator return free memory to the operating system, if the engine has been used."""
        if self.started_fragments:
            release_engine_memory()

    def _loop_thread(self) -> StreamLoop:
        """Return the asyncio loop thread, starting it on first use.

        Call this on a worker thread: the first call imports asyncio, which only streams need.
        """
        with self._lock:
            if self._loop is None:
                self._loop = self._start_loop()
            return self._loop

    def open(
        self,
        relation: Relation,
        inputs: Sequence[FragmentInput],
        context: StatementContext,
        *,
        partitioning: Partitioning | None = None,
        raise_on_group_overflow: bool = False,
        is_serial: bool = False,
        is_result: bool = False,
    ) -> FragmentStream:
        """Return the fragment's result as a stream. The fragment starts when the stream is entered and stops when it is
        exited.

        With ``raise_on_group_overflow``, groups that do not fit in memory raise GroupsExhausted instead of being
        spilled. With ``is_serial``, the fragment runs on one thread. With ``is_result``, a client may read the rows
        at its own pace, and wide ones are produced in short batches.
        """
        status, columns = FragmentStatus(), {column.id: column for column in output_columns(relation)}
        hashed = [columns[key] for key in partitioning.keys] if partitioning and partitioning.by_engine else []
        modes = self._execution_modes(relation, inputs, context)
        if is_serial:
            modes = [mode for mode in modes if mode is not ExecutionMode.PARALLEL]
        if raise_on_group_overflow and not may_try(AccessPath.IN_MEMORY, context):
            raise failures.GroupsExhausted
        if raise_on_group_overflow and modes[0] is not ExecutionMode.PARALLEL and self._partitions == 1:
            modes.insert(0, ExecutionMode.PARALLEL)
        attempts: list[RunningOperators] = []

        def start() -> Any:
            fragment = self._prepare_fragment(relation, inputs, context, status, modes[0], is_result=is_result)
            stream = _TypedStream(fragment.with_hash(hashed) if hashed else fragment)
            attempts.append(stream.operators)
            return JoinedStream(stream) if partitioning and partitioning.joins_batches else stream

        def stop() -> None:
            status.stop()
            report_abandoned(lambda: any(attempt.is_running() for attempt in attempts))

        def restart(error: BaseException) -> Callable[[], Any] | None:
            if failures.is_out_of_memory(error):
                note_path(AccessPath.IN_MEMORY, context, "the rows do not fit in memory")
            if (
                raise_on_group_overflow
                and modes[0] is ExecutionMode.PARALLEL
                and status.error is None
                and failures.is_aggregation_out_of_memory(error)
            ):
                raise failures.GroupsExhausted
            return start if status.error is None and _advance_mode(modes, error, status) else None

        first_mode, is_heavy = modes[0], sum(source.row_count for source in inputs) > limits.HEAVY_FRAGMENT_ROWS

        def turn() -> Lane | None:
            if modes[0] is not first_mode:
                return self._spilling_lane
            return self._heavy_lane if is_heavy else None

        ids = [column.id for column in output_columns(relation)]
        return FragmentStream(
            loop_of=self._loop_thread,
            start=start,
            restart=restart,
            lane=turn,
            translate=lambda error: self._translate_error(error, status, context),
            stop=stop,
            split=(partitioning or Partitioning((), 1)).splitter(ids),
            is_result=is_result,
        )

    async def run_small(
        self, relation: Relation, inputs: Sequence[FragmentInput], context: StatementContext
    ) -> list[pa.RecordBatch]:
        """Run a fragment that is known to be small in one call on a worker thread, and return all its batches."""
        status = FragmentStatus()
        try:
            return await run_in_thread(
                self._collect,
                relation,
                inputs,
                context,
                status,
                limiter=self._small_lane.limiter,
                abandon_on_cancel=True,
            )
        finally:
            status.stop()  # After an error in one partition, the others still run.

    def _collect(
        self,
        relation: Relation,
        inputs: Sequence[FragmentInput],
        context: StatementContext,
        status: FragmentStatus,
        *,
        keeps_order: bool = False,
    ) -> list[pa.RecordBatch]:
        """Run a fragment to completion on this thread, and return its non-empty batches.

        Retry in another execution mode if it runs out of memory or a batch is too large. With ``keeps_order``, start in
        a mode that preserves the row order. Raise CrateError on failure.
        """
        modes = [ExecutionMode.SPILLING] if keeps_order else self._execution_modes(relation, inputs, context)
        while True:
            try:
                return self._prepare_fragment(relation, inputs, context, status, modes[0]).collect()
            except CrateError:
                raise
            except BaseException as error:
                if status.error is None and _advance_mode(modes, error, status):
                    continue
                raise self._translate_error(error, status, context) from error.with_traceback(None)

    def explain(self, relation: Relation, inputs: Sequence[FragmentInput], context: StatementContext) -> str:
        """Return the SQL that a fragment is rendered to, for EXPLAIN VERBOSE and debugging."""
        fragment = self._prepare_fragment(relation, inputs, context, FragmentStatus(), ExecutionMode.SPILLING)
        return ";\n".join([*(query for stage in fragment.stages for query in stage.queries), fragment.sql])

    def evaluate(self, items: tuple[Item, ...], batch: pa.RecordBatch, context: StatementContext) -> pa.RecordBatch:
        """Evaluate the items over a batch with columns ``c<id>``, and return a batch with columns ``c<item id>``.

        Raise CrateError on failure.
        """
        simple = [_column_array(item.expression, batch) for item in items]
        if all(array is not None for array in simple):
            arrays = simple
        elif batch.num_rows <= PYTHON_ROWS_MAX:
            try:
                arrays = _evaluate_in_python(items, batch, context)
            except BatchTooLarge as error:
                raise self._translate_error(error, FragmentStatus(), context) from error
        else:
            leave_event_loop()
            return self._evaluate_in_engine(items, batch, context)
        fields = [pa.field(f"c{item.id}", arrow_type(item.expression.type)) for item in items]
        return pa.RecordBatch.from_arrays(arrays, schema=pa.schema(fields))

    def _evaluate_in_kernel(self, context: StatementContext, value: Expression, batch: pa.RecordBatch) -> pa.Array:
        """Evaluate an expression on one of DataFusion's threads, which cannot run another query."""
        items = (Item(0, "", value),)
        found = self._evaluate_on_arrays(items, batch, context) if self._evaluate_on_arrays else None
        return found.column(0) if isinstance(found, pa.RecordBatch) else _evaluate_in_python(items, batch, context)[0]

    def _evaluate_in_engine(
        self, items: tuple[Item, ...], batch: pa.RecordBatch, context: StatementContext
    ) -> pa.RecordBatch:
        """Evaluate the items over a large batch in DataFusion, preserving the row order."""
        referenced = referenced_columns(items).values()
        # Renumber the columns: ids become names in the engine's SQL, and those of ``excluded`` are negative.
        columns = tuple(OutputColumn(index, column.name, column.type) for index, column in enumerate(referenced))
        numbered = {old.id: Column(new.id, new.name, new.type) for old, new in zip(referenced, columns, strict=True)}
        items = tuple(Item(item.id, item.name, substitute(item.expression, numbered)) for item in items)
        selected = batch.select([f"c{column.id}" for column in referenced])
        given = FragmentInput(columns, [[selected.rename_columns([f"c{column.id}" for column in columns])]])
        project = Project(ExchangeInput(0, columns), items)
        batches = self._collect(project, [given], context, FragmentStatus(IS_ABANDONED.get()), keeps_order=True)
        schema = arrow_schema(output_columns(project))
        if len(batches) == 1:
            return batches[0]
        table = pa.Table.from_batches(batches, schema=schema).combine_chunks()
        return table.to_batches(max_chunksize=None)[0]

    # --- preparing ---

    def _execution_modes(
        self, relation: Relation, inputs: Sequence[FragmentInput], context: StatementContext
    ) -> list[ExecutionMode]:
        """Return the execution modes to try for a fragment, fastest first."""
        modes = [ExecutionMode.SPILLING, ExecutionMode.MERGING] if has_join(relation) else [ExecutionMode.SPILLING]
        if not take_path(AccessPath.IN_MEMORY, context):
            return modes[-1:]
        if self._partitions > 1 and sum(source.row_count for source in inputs) > ONE_PARTITION_ROWS_MAX:
            return [ExecutionMode.PARALLEL, *modes]
        return modes

    def _prepare_fragment(
        self,
        relation: Relation,
        given: Sequence[FragmentInput],
        context: StatementContext,
        status: FragmentStatus,
        mode: ExecutionMode,
        *,
        is_result: bool = False,
    ) -> _Fragment:
        """Rewrite and render a fragment, and register its inputs and kernels with a session for the given execution
        mode.
        """
        in_order = rely_on_arrival_order(relation, may_spill=mode is not ExecutionMode.PARALLEL)
        bound, inputs = bind(in_order or relation, given, context)
        may_index = mode in (ExecutionMode.PARALLEL, ExecutionMode.SPILLING)
        input_rows = [source.row_count for source in inputs]
        memory_bytes = self.memory_limit(context)
        flat = rewrite_asof_joins(multiply_counts(decorrelate_subqueries(bound), input_rows), may_index=may_index)
        if may_index and in_order is None:
            flat = rewrite_range_joins(flat, JoinSizes(inputs, memory_bytes, status), context)
        flat = apply_comparison_keys(pin_volatile_conditions(flat))
        row_bytes = repeated_row_bytes(flat, inputs)
        is_narrow = mode in NARROW_BATCH_ROWS
        has_room = mode is ExecutionMode.PARALLEL or (
            mode is ExecutionMode.SPILLING
            and status.may_hold_rows
            and (self._partitions == 1 or sum(input_rows) <= ONE_PARTITION_ROWS_MAX)
        )
        held = HeldRows(
            sizes=JoinSizes(inputs, memory_bytes, status),
            memory_bytes=memory_bytes if has_room and row_bytes < WIDE_ROW_BYTES else 0,
            measure_row=partial(input_row_bytes, inputs),
            is_forced=is_forced(context),
        )
        if not is_narrow:
            plain, flat = flat, batch_windows(list_groups(flat, held), held, context)
            status.holds_rows = has_room and flat is not plain and flat != plain
        flat = with_frame_sizes(flat, has_wide_rows=row_bytes >= limits.LARGE_VALUE_BYTES, prefers_streaming=is_narrow)
        flat = split_windows(flat, context, prefers_streaming=is_narrow)
        evaluate = partial(self._evaluate_in_kernel, context)
        has_partitions = mode in (ExecutionMode.PARALLEL, ExecutionMode.MERGING)

        def render(
            *, shares_constants: bool, cuts_below_limits: bool
        ) -> tuple[RenderContext, JoinGuard, str, list[Stage]]:
            ctx = RenderContext(context, status, memory_bytes, shares_constants=shares_constants)
            guard = JoinGuard(input_rows, ctx)
            renderer = Renderer(
                ctx, guard, evaluate, gathers_sides=mode is ExecutionMode.MERGING, has_partitions=has_partitions
            )
            sql, stages = renderer.render_query(flat, cuts_below_limits=cuts_below_limits), renderer.stages
            for query in (*(query for stage in stages for query in stage.queries), sql):
                check_nesting(query)
            return ctx, guard, sql, stages

        for shares_constants in (False, True):
            try:
                ctx, guard, sql, stages = render(shares_constants=shares_constants, cuts_below_limits=False)
            except StatementTooComplex:
                # Computing rows that a LIMIT does not need is better than refusing the statement.
                ctx, guard, sql, stages = render(shares_constants=shares_constants, cuts_below_limits=True)
            try:
                promise = Promise("the constants of a statement", ENGINE_CONSTANT_COPIES * ctx.parameter_bytes)
                break
            except CircuitBreaking:
                if shares_constants:
                    raise
        series_check = guard.bigint_check_kernel() if any(isinstance(source, Series) for source in inputs) else ""
        batch_rows = ctx.batch_rows_max
        threads = self._partitions
        if is_result and (result_rows := choose_result_rows(bound, inputs, context)) is not None:
            batch_rows, status.result_bytes = min(batch_rows, result_rows), 0
            threads = limit_result_threads(bound, threads)
        kind = choose_session_config(
            flat,
            inputs,
            mode,
            threads=threads,
            batch_rows_max=limit_batch_rows(batch_rows, row_bytes + ctx.literal_bytes + computed_row_bytes(flat)),
            memory_bytes=memory_bytes,
            has_own_pool=memory_bytes < self._memory_bytes,
            keeps_order=in_order is not None,
        )
        status.batch_rows = kind.batch_rows
        session = self._sessions.take(kind)
        self.started_fragments += 1
        for kernel in (*ctx.kernels, hash_function()) if ctx.has_hashes else ctx.kernels:
            session.register_udf(kernel)
        for function in ctx.window_functions:
            session.register_udwf(function)
        eager_bytes_max = self.held_bytes_max(context) if may_try(AccessPath.WHOLE_SCANS, context) else -1
        are_plain = register_inputs(
            session, inputs, kind, status, eager_bytes_max=eager_bytes_max, series_check=series_check
        )
        if are_plain and any(isinstance(source, FragmentInput) and source.unread for source in inputs):
            note_path(AccessPath.WHOLE_SCANS, context)
        is_reusable = are_plain and not stages and not kind.memory_bytes and kind.batch_rows >= BATCH_ROWS
        is_reusable = is_reusable and status.result_bytes is None  # The lengths of those batches vary too much.

        def release() -> None:
            if is_reusable:
                for number in range(len(inputs)):
                    session.deregister_table(f"i{number}")
                for number in range(len(ctx.kernels)):
                    session.deregister_udf(f"k{number + 1}")
                for function in ctx.window_functions:
                    session.deregister_udwf(function.name)
                self._sessions.put_back(session, kind)

        runner = StageRunner(
            session=session,
            parameters=ctx.parameters,
            status=status,
            partitions=kind.scan_partitions,
            held_bytes_max=self.held_bytes_max(context),
            spill_path=self._spill_path,
        )
        schema = arrow_schema(output_columns(relation))
        return _Fragment(session, sql, ctx, status, schema, release, promise, stages, runner)

    def measure_pools(self) -> MemoryUse:
        """Return what the shared memory pools hold. This needs a worker thread."""
        leave_event_loop()
        return self._sessions.measure_pools()

    def held_bytes_max(self, context: StatementContext) -> int:
        """Return the memory that a fragment's inputs may take when they are read completely."""
        return min(self.memory_limit(context) // 4, limits.COLUMN_CACHE_BYTES_MAX)

    def memory_limit(self, context: StatementContext) -> int:
        """Return a statement's memory limit in bytes: ``memory.operation_limit``, at most the node's pool size.

        The session's setting takes precedence over the cluster's, and is raised to
        ``OPERATION_MEMORY_BYTES_MIN`` if lower. If neither is set, the limit is the pool size. The user's
        ceiling applies in any case.
        """
        asked = int(str(context.settings.get(OPERATION_LIMIT, 0))) or self._operation_limit()
        most = min(self._memory_bytes, context.memory_bytes_max or self._memory_bytes)
        return min(max(asked, limits.OPERATION_MEMORY_BYTES_MIN), most) if asked > 0 else most

    def _translate_error(self, error: BaseException, status: FragmentStatus, context: StatementContext) -> CrateError:
        """Convert an exception from the engine into the error for the client."""
        if status.is_stopped and not isinstance(error, CrateError):
            return failures.killed_error(context.job_id)
        return failures.translate_error(
            error, kernel_error=status.error, job_id=context.job_id, memory_bytes=self.memory_limit(context)
        )


class _TypedStream:
    """Executes a fragment as an async stream whose batches have exactly the declared schema."""

    def __init__(self, fragment: _Fragment) -> None:
        frame = fragment.plan_data_frame()
        self._stream = open_stream(frame)
        self.operators = RunningOperators(frame.execution_plan())
        weakref.finalize(self, self.operators.release_plan).atexit = False
        self._has_begun = False
        self._schema = fragment.schema
        self._fragment = fragment
        fragment.promise.size_bytes = 0  # The copies that remain are measured from now on.

    def __aiter__(self) -> _TypedStream:
        return self

    async def __anext__(self) -> pa.RecordBatch:
        if not self._has_begun:
            import asyncio  # already imported by the loop thread

            self._has_begun = True
            asyncio.get_running_loop().call_later(OPERATORS_START_S, self.operators.release_plan)
        try:
            received = await self._stream.__anext__()
        except StopAsyncIteration as end:
            # DataFusion may keep this error until it is next called, and its frames would keep deleted files mapped.
            drop_tracebacks(end)
            raise StopAsyncIteration from None
        batch = _cast_to_schema(received.to_pyarrow(), self._schema)
        if (status := self._fragment.status).result_bytes is not None:
            status.result_bytes += batch_bytes(batch)
        return batch


def _cast_to_schema(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """Cast a batch to the declared schema. The engine may return a string column as another string type."""
    if batch.schema.equals(schema):
        return batch
    if len(schema) == 0:
        return batch.select([])
    arrays = [
        column if column.type == field.type else column.cast(field.type)
        for column, field in zip(batch.columns, schema, strict=True)
    ]
    return pa.RecordBatch.from_arrays(arrays, schema=schema)


# --- small batches ---------------------------------------------------------------------------------------------------


def _column_array(expression: Expression, batch: pa.RecordBatch) -> Any:
    """Return the batch's array for an expression that is a bare column, or None for any other expression."""
    return batch.column(f"c{expression.id}") if isinstance(expression, Column) else None


def _evaluate_in_python(items: tuple[Item, ...], batch: pa.RecordBatch, context: StatementContext) -> list[Any]:
    """Evaluate the items row by row in Python, and return one array for each."""
    columns = referenced_columns(items)
    values = {i: from_arrow(batch.column(f"c{i}"), column.type) for i, column in columns.items()}
    rows = [{i: column[number] for i, column in values.items()} for number in range(batch.num_rows)]
    kinds = [item.expression.type for item in items]
    found = (
        collect_within_limit((evaluate_expression(i.expression, row, context) for row in rows), k)
        for i, k in zip(items, kinds, strict=True)
    )
    return [encode_values(values, kind) for values, kind in zip(found, kinds, strict=True)]
