"""Replaces the PromQL operators of a fragment with their results, before the other operators run.

A scan directly below such an operator is answered by storage's reader of series. Any other input is
computed first, by the usual executors::

    Sort                                      Sort
    └ SeriesEvaluation of rate(a[5m])    →    └ the rows of that result
      ├ Scan of prometheus.samples            becomes runs of unread samples
      └ Project of a view                     is computed into batches first
"""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

import numpy as np
import pyarrow as pa
import trio
from msgspec.structs import replace

from cratepy.errors import CircuitBreaking
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.local_operators import OperatorResult, run_operators
from cratepy.execution.promql.input_rows import InputRows, Omission, as_column, list_row_expressions
from cratepy.execution.promql.turns import EvaluationTurn, TurnTaken
from cratepy.execution.scan.programs import leaves
from cratepy.execution.scan.reduction import reduce_scans
from cratepy.execution.scan.sources import LocalSources, local_shards, read_leaf
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.plans import Phase, StatementContext
from cratepy.model.plan.relations import (
    ExchangeInput,
    Item,
    Project,
    Relation,
    Scan,
    SeriesEvaluation,
    SeriesInput,
    SystemScan,
    Values,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import column_ids, identity_items, map_items, unused_ids
from cratepy.resources.work_budget import is_on_event_loop, spend_work
from cratepy.shards.lifecycle.workers import Workers, offer_thread
from cratepy.types.memory_checks import reserve

if TYPE_CHECKING:
    from cratepy.functions.promql.series import Context

#: The time in nanoseconds that the calls of NumPy and Arrow between two checks take, however few their values are.
_STEP_NS: Final = 30_000


class Fragment(NamedTuple):
    """Operators, and the inputs of their leaves."""

    relation: Relation
    inputs: list[FragmentInput]


def read_series_leaf(
    leaf: Scan | SystemScan, phase: Phase, context: StatementContext, sources: LocalSources
) -> FragmentInput:
    """Return the input for a leaf of a fragment that evaluates PromQL."""
    from cratepy.execution.promql.selectors import bind_selectors

    selectors = derive(phase.relation, bind_selectors)
    if isinstance(leaf, Scan) and id(leaf) in selectors:
        shards = local_shards(leaf, phase, sources)
        selector = selectors[id(leaf)]
        if selector is not None and (selected := selector.read(shards, context, _check_progress)) is not None:
            return selected
    return read_leaf(leaf, phase, context, sources)


def _check_progress() -> None:
    """Announce one step of an evaluation. On a thread, let others have a turn, and raise Cancelled if the caller is."""
    spend_work(_STEP_NS)
    if not is_on_event_loop():
        offer_thread()
        trio.from_thread.check_cancelled()


class SeriesFragment:
    """Evaluates the PromQL operators in one execution of a fragment. Its methods raise CrateError."""

    def __init__(self, context: StatementContext, *, engine: Engine, workers: Workers) -> None:
        self._context = context
        self._engine = engine
        self._workers = workers
        self._memory_bytes_max = engine.memory_limit(context)

    def run_without_engine(self, relation: Relation, inputs: Sequence[FragmentInput]) -> OperatorResult:
        """Evaluate a fragment in one call that announces its work. Return the inputs if :meth:`finish` has to."""
        if (operator := _find_evaluation(relation)) is None:
            return OperatorResult(inputs=inputs)
        turn = EvaluationTurn(self._engine.promql_lane)
        try:
            if _is_second_stage(operator):
                return _pick_columns(relation, self._finish(operator, inputs[0], turn))
            omissions = self._find_omissions(operator) if operator.precedences else {}
            remaining = iter(inputs)
            all_rows = []
            for number, (child, given) in enumerate(zip(operator.children, operator.inputs, strict=True)):
                child_inputs = [next(remaining) for _ in leaves(child)]
                omission = omissions.get(number)
                if omission is not None and omission.is_whole_input:
                    all_rows.append(InputRows(given))
                    continue
                rows = _find_stored_rows(child, child_inputs, given)
                if rows is None:
                    # For example, a view computes the values, which needs the engine.
                    return OperatorResult(inputs=inputs)
                all_rows.append(_omit_metrics(rows, omission))
            return _pick_columns(relation, self._evaluate(operator, all_rows, turn))
        except TurnTaken:
            return OperatorResult(inputs=inputs)

    async def finish(self, relation: Relation, inputs: Sequence[FragmentInput]) -> OperatorResult:
        """Return the complete result of a fragment that only picks columns of a PromQL query, or else its inputs."""
        if (operator := _find_evaluation(relation)) is None:
            return OperatorResult(inputs=inputs)
        _, (result,) = await self.replace_evaluations(operator, inputs)
        return _pick_columns(relation, result.partitions[0])

    async def replace_evaluations(self, relation: Relation, inputs: Sequence[FragmentInput]) -> Fragment:
        """Return a fragment without PromQL that has the same result."""
        if isinstance(relation, Scan | SystemScan | ExchangeInput):
            return Fragment(relation, list(inputs))
        remaining = iter(inputs)
        below = [
            await self.replace_evaluations(child, [next(remaining) for _ in leaves(child)])
            for child in children(relation)
        ]
        if not isinstance(relation, SeriesEvaluation):
            # For example, a sort or a join above the query stays as it is.
            replaced = with_children(relation, [child.relation for child in below])
            return Fragment(replaced, [leaf_input for child in below for leaf_input in child.inputs])
        omissions = await self._workers.compute(self._find_omissions, relation) if relation.precedences else {}
        if _is_second_stage(relation):
            batches = await self._compute(partial(self._finish, relation, below[0].inputs[0]))
        else:
            all_rows = []
            for number, (child, given) in enumerate(zip(below, relation.inputs, strict=True)):
                omission = omissions.get(number)
                if omission is not None and omission.is_whole_input:
                    all_rows.append(InputRows(given))
                else:
                    rows = await self._prepare_rows(child.relation, child.inputs, given)
                    all_rows.append(_omit_metrics(rows, omission))
            batches = await self._compute(partial(self._evaluate, relation, all_rows))
        return Fragment(ExchangeInput(0, relation.columns), [FragmentInput(relation.columns, [batches])])

    async def _prepare_rows(self, child: Relation, inputs: Sequence[FragmentInput], given: SeriesInput) -> InputRows:
        """Return the rows of one input, as runs if they can be read as they are stored."""
        if (stored := _find_stored_rows(child, inputs, given)) is not None:
            return stored
        child, given = _compute_row_expressions(child, given)
        batches = await self._run(child, inputs)
        return InputRows(given, batches=[batch for batch in batches if batch.num_rows])

    async def _run(self, relation: Relation, inputs: Sequence[FragmentInput]) -> list[pa.RecordBatch]:
        """Return all rows of a relation without PromQL."""
        context, engine, workers = self._context, self._engine, self._workers
        columns = output_columns(relation)
        relation, inputs = await reduce_scans(relation, inputs, context, engine=engine, workers=workers)
        result = await run_operators(relation, inputs, context, engine=engine, workers=workers)
        if (batches := result.as_batches(columns)) is not None:
            return batches
        batches = []
        held_bytes = 0
        async with engine.open(relation, inputs, context) as fragment:
            while (received := await fragment.receive()) is not None:
                _, batch = received
                held_bytes += batch.nbytes
                self._reserve(batch.nbytes, held_bytes=held_bytes)
                batches.append(batch)
        return batches

    def _find_omissions(self, operator: SeriesEvaluation) -> dict[int, Omission]:
        from cratepy.execution.promql.omitted_metrics import find_omissions

        return find_omissions(operator, self._context)

    async def _compute(self, evaluate: Callable[[EvaluationTurn], list[pa.RecordBatch]]) -> list[pa.RecordBatch]:
        return await EvaluationTurn(self._engine.promql_lane).run(self._workers, evaluate)

    def _evaluate(
        self, operator: SeriesEvaluation, rows: Sequence[InputRows], turn: EvaluationTurn
    ) -> list[pa.RecordBatch]:
        from cratepy.execution.promql.stages import run_on_samples

        with self._open_context(turn) as context:
            return run_on_samples(operator, rows, self._context, context)

    def _finish(
        self, operator: SeriesEvaluation, received: FragmentInput, turn: EvaluationTurn
    ) -> list[pa.RecordBatch]:
        from cratepy.execution.promql.stages import run_second_stage

        batches = itertools.chain(*received.partitions, (part.read() for part in received.unread))
        with self._open_context(turn) as context:
            return run_second_stage(operator, batches, self._context, context)

    @contextlib.contextmanager
    def _open_context(self, turn: EvaluationTurn) -> Iterator[Context]:
        """Connect an evaluation on this thread to the job's cancellation, the node's memory and the warnings."""
        from cratepy.functions.promql.series import Context

        def reserve_in_turn(size: int) -> None:
            turn.count(size)
            self._reserve(size, held_bytes=size + context.held_bytes)

        context: Context = Context(check=_check_progress, reserve=reserve_in_turn)
        with np.errstate(all="ignore"):
            yield context
        self._context.warnings.update(dict.fromkeys(sorted(context.warnings | context.infos)))

    def _reserve(self, size: int, *, held_bytes: int = 0) -> None:
        """Raise CircuitBreaking if the node lacks the memory, or the statement may not have that much."""
        if max(size, held_bytes) > self._memory_bytes_max:
            raise CircuitBreaking(
                f"A PromQL query needs more memory than the statement's limit of {self._memory_bytes_max} bytes"
            )
        reserve("a PromQL query", 0, work_bytes=size)


def _find_evaluation(relation: Relation) -> SeriesEvaluation | None:
    """Return the evaluation that a fragment consists of, apart from a choice of its columns."""
    if isinstance(relation, Project) and all(isinstance(item.expression, Column) for item in relation.items):
        relation = relation.child
    return relation if isinstance(relation, SeriesEvaluation) else None


def _is_second_stage(operator: SeriesEvaluation) -> bool:
    return bool(operator.spreads) and not operator.inputs


def _omit_metrics(rows: InputRows, omission: Omission | None) -> InputRows:
    return rows if omission is None else dataclasses.replace(rows, omitted=omission.metrics)


def _pick_columns(relation: Relation, batches: Sequence[pa.RecordBatch]) -> OperatorResult:
    """Return the result of a fragment that :func:`_find_evaluation` accepts, given that of its evaluation."""
    if not isinstance(relation, Project):
        return OperatorResult(batches=list(batches))
    picked = [f"c{as_column(item.expression).id}" for item in relation.items]
    names = [f"c{item.id}" for item in relation.items]
    return OperatorResult(batches=[batch.select(picked).rename_columns(names) for batch in batches])


def _find_stored_rows(child: Relation, inputs: Sequence[FragmentInput], given: SeriesInput) -> InputRows | None:
    """Return the rows of one input if they can be read as they are stored, and None if they have to be computed."""
    if isinstance(child, Values) and not child.rows:
        # The planner has found that no row can match.
        return InputRows(given)
    found = inputs[0].found if isinstance(child, Scan) else None
    return found if isinstance(found, InputRows) else None


def _compute_row_expressions(child: Relation, given: SeriesInput) -> tuple[Relation, SeriesInput]:
    """Return a projection that computes what an input needs for each row, and the input that reads its columns."""
    plain_columns = [expression for expression in list_row_expressions(given) if isinstance(expression, Column)]
    used = column_ids(given.name, given.labels, *plain_columns)
    items = [item for item in identity_items(output_columns(child)) if item.id in used]
    ids = unused_ids(child)

    def compute(expression: Expression) -> Expression:
        if isinstance(expression, Column):
            return expression
        items.append(Item(next(ids), "sample", expression))
        return Column(items[-1].id, "sample", expression.type)

    given = replace(
        given,
        time=compute(given.time),
        keys=tuple(map(compute, given.keys)),
        is_stale=None if given.is_stale is None else compute(given.is_stale),
        fields=map_items(given.fields, compute),
    )
    return Project(child, tuple(items)), given
