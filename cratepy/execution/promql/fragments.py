"""Replaces the PromQL operators of a fragment with their results, before the other operators run.

A scan directly below such an operator stays a list of unread blocks, from which the series are read. Any other input is
computed first, by the usual executors.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import numpy as np
import pyarrow as pa
import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import CircuitBreaking
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.local_operators import OperatorResult, run_operators
from cratepy.execution.promql.sample_rows import ComputedRows, InputRows, StoredRows, as_column
from cratepy.execution.promql.turns import EvaluationTurn, TurnTaken
from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.programs import leaves
from cratepy.execution.scan.reduction import reduce_scans
from cratepy.execution.scan.sources import LocalSources, local_shards, read_leaf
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
from cratepy.model.plan.walk import column_ids, identity_items, map_items, operators, unused_ids
from cratepy.shards.lifecycle.workers import Workers
from cratepy.types.memory_checks import reserve
from cratepy.work_budget import is_on_event_loop, spend_work

if TYPE_CHECKING:
    from cratepy.functions.promql.series import Context

#: The time in nanoseconds that the calls of NumPy and Arrow between two checks take, however few their values are.
_STEP_NS: Final = 30_000


def read_series_leaf(
    leaf: Scan | SystemScan, phase: Phase, context: StatementContext, sources: LocalSources
) -> FragmentInput:
    """Return the input for a leaf of a fragment that evaluates PromQL.

    The shards of a table with samples are refreshed first, unless they just were.
    """
    from cratepy.execution.promql.selector_scans import read_selected_rows

    for operator in operators(phase.relation) if isinstance(leaf, Scan) else ():
        if isinstance(operator, SeriesEvaluation) and isinstance(leaf, Scan):
            for number, (child, given) in enumerate(zip(operator.children, operator.inputs, strict=False)):
                if child is leaf or (not isinstance(child, Scan) and any(one is leaf for one in leaves(child))):
                    shards = list(local_shards(leaf, phase, sources))
                    for shard in shards:
                        shard.refresh_if_older(limits.PROMQL_STALENESS_S)
                    if child is leaf and _reads_columns(given) and not leaf.matches:
                        if (
                            found := read_selected_rows(operator, number, shards, context, _check_progress)
                        ) is not None:
                            return found
    return read_leaf(leaf, phase, context, sources)


def _check_progress() -> None:
    """Announce the fixed cost of one step of an evaluation, and on a thread raise Cancelled if its caller is."""
    spend_work(_STEP_NS)
    if not is_on_event_loop():
        trio.from_thread.check_cancelled()


def _list_row_expressions(given: SeriesInput) -> list[Expression]:
    """Return the expressions of an input that are needed for each row, and not only for each series."""
    is_stale = () if given.is_stale is None else (given.is_stale,)
    return [given.time, *given.keys, *is_stale, *(item.expression for item in given.fields)]


def _reads_columns(given: SeriesInput) -> bool:
    return all(isinstance(one, Column) for one in _list_row_expressions(given))


class SeriesFragment:
    """Evaluates the PromQL operators in one execution of a fragment. Its methods raise CrateError."""

    def __init__(self, context: StatementContext, *, engine: Engine, workers: Workers) -> None:
        self._context, self._engine, self._workers = context, engine, workers
        self._memory_bytes_max = engine.memory_limit(context)

    def run_without_engine(self, relation: Relation, inputs: Sequence[FragmentInput]) -> OperatorResult:
        """Evaluate a fragment in one call that announces its work. Return the inputs if :meth:`finish` has to."""
        if (operator := _find_evaluation(relation)) is None:
            return OperatorResult(inputs=inputs)
        turn, remaining = EvaluationTurn(self._engine.promql_limiter), iter(inputs)
        try:
            if operator.spreads and not operator.inputs:
                return _pick_columns(relation, self._finish(operator, inputs[0], turn))
            omitted, rows = self._decide_contests(operator) if operator.contests else {}, []
            for number, (child, given) in enumerate(zip(operator.children, operator.inputs, strict=True)):
                own_inputs, names = [next(remaining) for _ in leaves(child)], omitted.get(number, frozenset())
                own = InputRows(given, (), {}) if names is None else _find_stored_rows(child, own_inputs, given)
                if own is None:
                    return OperatorResult(inputs=inputs)
                rows.append(InputRows(own.given, own.parts, own.sources, names) if names else own)
            return _pick_columns(relation, self._evaluate(operator, rows, turn))
        except TurnTaken:
            return OperatorResult(inputs=inputs)

    async def finish(self, relation: Relation, inputs: Sequence[FragmentInput]) -> OperatorResult:
        """Return the complete result of a fragment that only picks columns of a PromQL query, or else its inputs."""
        if (operator := _find_evaluation(relation)) is None:
            return OperatorResult(inputs=inputs)
        _, (result,) = await self.replace_evaluations(operator, inputs)
        return _pick_columns(relation, result.partitions[0])

    async def replace_evaluations(
        self, relation: Relation, inputs: Sequence[FragmentInput]
    ) -> tuple[Relation, list[FragmentInput]]:
        """Return a fragment without PromQL that has the same result, and the inputs of its leaves."""
        if isinstance(relation, Scan | SystemScan | ExchangeInput):
            return relation, list(inputs)
        remaining = iter(inputs)
        below = [
            await self.replace_evaluations(one, [next(remaining) for _ in leaves(one)]) for one in children(relation)
        ]
        if not isinstance(relation, SeriesEvaluation):
            return with_children(relation, [child for child, _ in below]), [one for _, own in below for one in own]
        omitted = await self._workers.compute(self._decide_contests, relation) if relation.contests else {}
        if relation.spreads and not relation.inputs:
            batches = await self._compute(partial(self._finish, relation, below[0][1][0]))
        else:
            rows = []
            for number, (pair, given) in enumerate(zip(below, relation.inputs, strict=True)):
                names = omitted.get(number, frozenset())
                own = InputRows(given, (), {}) if names is None else await self._prepare_rows(*pair, given)
                rows.append(InputRows(own.given, own.parts, own.sources, names) if names else own)
            batches = await self._compute(partial(self._evaluate, relation, rows))
        return ExchangeInput(0, relation.columns), [FragmentInput(relation.columns, [batches])]

    async def _prepare_rows(self, child: Relation, inputs: Sequence[FragmentInput], given: SeriesInput) -> InputRows:
        """Return the rows of one input, as blocks if they can be read as they are stored."""
        if (stored := _find_stored_rows(child, inputs, given)) is not None:
            return stored
        child, given = _compute_row_expressions(child, given)
        batches = await self._run(child, inputs)
        return InputRows(given, [(ComputedRows(one), None, one.num_rows) for one in batches if one.num_rows], {})

    async def _run(self, relation: Relation, inputs: Sequence[FragmentInput]) -> list[pa.RecordBatch]:
        """Return all rows of a relation without PromQL."""
        context, engine, workers, columns = self._context, self._engine, self._workers, output_columns(relation)
        relation, inputs = await reduce_scans(relation, inputs, context, engine=engine, workers=workers)
        result = await run_operators(relation, inputs, context, engine=engine, workers=workers)
        if (batches := result.as_batches(columns)) is not None:
            return batches
        batches, size = [], 0
        async with engine.open(relation, inputs, context) as fragment:
            while (item := await fragment.receive()) is not None:
                size += item[1].nbytes
                self._reserve(item[1].nbytes, held_bytes=size)
                batches.append(item[1])
        return batches

    def _decide_contests(self, operator: SeriesEvaluation) -> dict[int, frozenset[str] | None]:
        from cratepy.execution.promql.contests import decide_contests

        return decide_contests(operator, self._context)

    async def _compute(self, evaluate: Callable[[EvaluationTurn], list[pa.RecordBatch]]) -> list[pa.RecordBatch]:
        return await EvaluationTurn(self._engine.promql_limiter).run(self._workers, evaluate)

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
        return InputRows(given, (), {})
    if isinstance(child, Scan) and child.filter is None and _reads_columns(given) and not inputs[0].partitions:
        blocks = [one for one in inputs[0].unread if isinstance(one, BlockRows)]
        if len(blocks) == len(inputs[0].unread):
            sources = {column.id: column.source for column in child.columns}
            parts = [(StoredRows(one.block, sources), one.positions, one.row_count) for one in blocks]
            return InputRows(given, [part for part in parts if part[2]], sources, listed=inputs[0].label_sets)
    return None


def _compute_row_expressions(child: Relation, given: SeriesInput) -> tuple[Relation, SeriesInput]:
    """Return a projection that computes what an input needs for each row, and the input that reads its columns."""
    used = column_ids(
        given.name, given.labels, *(one for one in _list_row_expressions(given) if isinstance(one, Column))
    )
    items, ids = [item for item in identity_items(output_columns(child)) if item.id in used], unused_ids(child)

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
