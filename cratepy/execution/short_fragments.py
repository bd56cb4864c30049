"""Reads and computes a short fragment in one go: on the event loop if its work allows that, and otherwise on a thread.

This is the one driver of short fragments, those of SQL and of PromQL alike, for every caller and on every node.

A trip to a thread costs as much as a small query. Worse, a thread and the event loop hand the interpreter's lock back
and forth at every call of NumPy or of the kernel, so that many clients together got fewer answers than one.

Both places run the same function, which announces its work before it does it (:mod:`cratepy.resources.work_budget`). On
a thread that work is only counted. If it was little, the program's next execution is tried on the event loop, where it
is interrupted before it exceeds ``INLINE_WORK_NS``, as cold blocks or a wider range of time may make it.
Binding, and the imports of a first execution, therefore never hold the event loop.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import trio

from cratepy import limits
from cratepy.execution.batches import batch_bytes
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.interpreter_turns import INTERPRETER
from cratepy.execution.local_operators import OperatorResult, finish_in_engine, run_without_engine
from cratepy.execution.promql.fragments import SeriesFragment
from cratepy.execution.scan.programs import FragmentProgram, Pace, bind_fragment, find_program, has_series
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Relation
from cratepy.model.settings.access_paths import AccessPath, Declined, is_forced, run_path, take_path
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget, spend_work

if TYPE_CHECKING:
    from cratepy.execution.engine.engine import Engine
    from cratepy.shards.lifecycle.workers import Workers

#: After this much work of fragments, the event loop serves its other tasks and sockets before the next fragment.
INLINE_TURN_WORK_NS: Final = 8_000_000
#: How often the executions that a plan stays on threads may double, while its attempts on the event loop keep failing.
INLINE_BACKOFF_DOUBLINGS_MAX: Final = 4
#: The turns of the event loop that a short fragment waits for, before it takes a worker thread instead.
INLINE_TURNS_AWAITED_MAX: Final = 16
#: Returns the inputs of a fragment's leaves. It may be called more than once.
ReadInputs = Callable[[], Sequence[FragmentInput]]

#: Rough times in nanoseconds: for any execution, for each part of a program, and for each element or character of a
#: parameter.
_EXECUTION_NS: Final = 100_000
_PART_NS: Final = 2_000
_ELEMENT_NS: Final = 500
_CHARACTER_NS: Final = 50

_TOO_LONG: Final = Declined(
    "the plan is new, its blocks are not cached, or this or a recent execution is too much work"
)
_UNBOUNDED: Final = Declined(
    "the query may use a text index, reads more than tables, or calls a costly, volatile or user-defined function"
)
_BUSY: Final = Declined("other queries keep the event loop busy")


class ShortFragments:
    """Runs the short fragments of one node, and keeps them from monopolizing its event loop. Use it on that loop."""

    def __init__(self, *, engine: Engine, workers: Workers) -> None:
        self._engine, self._workers = engine, workers
        #: The work that has been done on the event loop since it is known to have served everything else.
        self._spent = 0.0
        #: Counts the times that ``_spent`` was reset.
        self._turn = 0

    @property
    def is_busy(self) -> bool:
        """Return True if the next fragment has to wait for a turn of the event loop."""
        return self._spent > INLINE_TURN_WORK_NS

    async def run(self, relation: Relation, read: ReadInputs, context: StatementContext) -> OperatorResult:
        """Return the complete result of a fragment, or only its inputs if they are too large for one call."""
        rest, result = await self._run_without_engine(relation, read, context)
        if not result.is_complete and has_series(rest):
            return await SeriesFragment(context, engine=self._engine, workers=self._workers).finish(rest, result.inputs)
        return await finish_in_engine(rest, result, context, engine=self._engine)

    async def _run_without_engine(
        self, relation: Relation, read: ReadInputs, context: StatementContext
    ) -> tuple[Relation, OperatorResult]:
        """Read the inputs. Return the operators that remain to be done, and their result unless it needs the engine."""
        is_eager = is_forced(context)
        program = bind_fragment(relation) if is_eager else find_program(relation)
        if program is not None and (is_eager or program.pace is not Pace.LONG) and program.may_run_inline:
            await self.wait_for_turn()
            if (done := self.try_inline(program, read, context)) is not None:
                return done
            return await self._workers.compute(INTERPRETER.run, self._run_and_measure, program, read, context)
        return await self._workers.compute(INTERPRETER.run, self._bind_and_measure, relation, read, context)

    async def wait_for_turn(self) -> None:
        """Let the event loop serve its other tasks and sockets, if fragments have held it for long enough."""
        for _ in range(INLINE_TURNS_AWAITED_MAX):
            if not self.is_busy:
                return
            turn = self._turn
            await trio.lowlevel.checkpoint()
            if turn == self._turn:
                self._spent, self._turn = 0, turn + 1

    def run_in_one_turn[T](self, work: Callable[[], T]) -> T:
        """Run the fragments of one query with a whole turn's budget, so that earlier queries do not cut it short."""
        earlier, self._spent = self._spent, 0
        try:
            return work()
        finally:
            self._add_spent(earlier)

    def _add_spent(self, nanoseconds: float) -> None:
        self._spent += nanoseconds
        if self.is_busy:  # Otherwise the next query would be declined, however much later it came.
            trio.lowlevel.spawn_system_task(self.wait_for_turn)

    def try_inline(
        self, program: FragmentProgram, read: ReadInputs, context: StatementContext
    ) -> tuple[Relation, OperatorResult] | None:
        """Run a program that may run inline, without waiting and without the engine, or return None."""
        return run_path(AccessPath.EVENT_LOOP, context, self._attempt, program, read, context)

    def _attempt(
        self, program: FragmentProgram, read: ReadInputs, context: StatementContext
    ) -> tuple[Relation, OperatorResult] | Declined:
        if self.is_busy:
            return _BUSY
        budget, notes, rows_read = WorkBudget(), context.path_notes.copy(), context.tally.rows_read
        try:
            done = budget.run(self._read_and_run, program, read, context)
        except NeedsWorkerThread:
            done = None
        finally:
            self._add_spent(limits.INLINE_WORK_NS - budget.left_ns)
        if done is None:
            # If each execution reads other blocks, most attempts fail late, and their work is done twice.
            program.pace, program.trips_left = Pace.LONG, 2**program.failures
            program.failures = min(program.failures + 1, INLINE_BACKOFF_DOUBLINGS_MAX)
            for key in context.path_notes.keys() - notes.keys():
                context.path_notes.pop(key, None)  # The repetition makes its own notes.
            context.tally.rewind(rows_read)
            return _TOO_LONG
        program.failures = max(program.failures - 1, 0)
        _record_outcome(program, done[1], context)
        return done

    def _bind_and_measure(
        self, relation: Relation, read: ReadInputs, context: StatementContext
    ) -> tuple[Relation, OperatorResult]:
        """Do what :meth:`_run_and_measure` does, for a fragment that was not tried on the event loop."""
        program = bind_fragment(relation)
        if program.may_run_inline:
            take_path(AccessPath.EVENT_LOOP, context, unless=_TOO_LONG.reason)
        elif program.scans:
            take_path(AccessPath.EVENT_LOOP, context, unless=_UNBOUNDED.reason)
        return self._run_and_measure(program, read, context)

    def _run_and_measure(
        self, program: FragmentProgram, read: ReadInputs, context: StatementContext
    ) -> tuple[Relation, OperatorResult]:
        """Run a fragment on a thread, and record whether the event loop could do that once the caches are filled."""
        budget = WorkBudget(math.inf)
        done = budget.run(self._read_and_run, program, read, context)
        program.trips_left = max(program.trips_left - 1, 0)
        if budget.repeated_ns <= limits.INLINE_WORK_NS and program.may_run_inline and not program.trips_left:
            _record_outcome(program, done[1], context)
        else:
            program.pace = Pace.LONG
        return done

    def _read_and_run(
        self, program: FragmentProgram, read: ReadInputs, context: StatementContext
    ) -> tuple[Relation, OperatorResult]:
        spend_work(_EXECUTION_NS + _PART_NS * program.size + _estimate_values(context))
        inputs = read()
        relation = program.find_remaining(inputs)
        if program.has_series:
            series = SeriesFragment(context, engine=self._engine, workers=self._workers)
            return relation, series.run_without_engine(relation, inputs)
        rows = sum([given.row_count for given in inputs])
        if rows <= limits.SMALL_FRAGMENT_ROWS_MAX:
            spend_work(program.row_work * rows)
        return relation, run_without_engine(relation, inputs, context, program.find_arrays)


def _estimate_values(context: StatementContext) -> int:
    """Return the time in nanoseconds that making ranges of the statement's long values may take."""
    work = 0
    for value in context.parameters + context.subquery_values:
        if type(value) is list:
            work += _ELEMENT_NS * len(value)
        elif type(value) is str:
            work += _CHARACTER_NS * len(value)
    return work


def count_reply_rows(result: OperatorResult, context: StatementContext) -> float:
    """Return the rows of a complete result, or infinity if only a task can send it: it is large, or has warnings."""
    if context.warnings or sum(map(batch_bytes, result.batches or ())) > limits.ENCODE_INLINE_BYTES:
        return math.inf
    return result.count_rows() or 0


def _record_outcome(program: FragmentProgram, result: OperatorResult, context: StatementContext) -> None:
    program.pace = Pace.SHORT if result.is_complete else Pace.NEEDS_ENGINE
    program.reply_rows = count_reply_rows(result, context)
