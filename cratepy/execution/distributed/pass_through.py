"""Runs a last phase that only selects columns and applies LIMIT and OFFSET, without the engine.

Such a pass-through phase consists of a ``Limit`` and projections of bare columns over one exchange input. It does not
have to wait for its input to be complete, so the first rows reach the client early, and a LIMIT stops the senders as
soon as it is reached.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

import pyarrow as pa

from cratepy.errors import BadRequest
from cratepy.execution.batches import select_and_rename
from cratepy.execution.engine.constants import compute_constants
from cratepy.model.plan.expressions import Column, Expression
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import ExchangeInput, Limit, Project, Relation, output_columns
from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class PassThrough:
    """A pass-through phase. ``columns`` are indexes into the exchange input, and ``names`` are their output field
    names.
    """

    input: ExchangeInput
    columns: tuple[int, ...]
    names: tuple[str, ...]
    limit: Limit | None


def as_pass_through(relation: Relation) -> PassThrough | None:
    """Return the relation as a pass-through phase, which only forwards the rows of one exchange input.

    It may select columns and apply one LIMIT. Return None if the relation does anything else.
    """
    limit: Limit | None = None
    projects: list[Project] = []
    below = relation
    while not isinstance(below, ExchangeInput):
        if isinstance(below, Limit) and limit is None:
            limit = below
            below = below.child
        elif isinstance(below, Project) and all(isinstance(item.expression, Column) for item in below.items):
            projects.append(below)
            below = below.child
        else:
            return None
    positions = {column.id: i for i, column in enumerate(below.columns)}
    for project in reversed(projects):
        positions = {item.id: positions[_column_id(item.expression)] for item in project.items}
    outputs = output_columns(relation)
    return PassThrough(
        input=below,
        columns=tuple(positions[column.id] for column in outputs),
        names=tuple(f"c{column.id}" for column in outputs),
        limit=limit,
    )


def _column_id(expression: Expression) -> int:
    assert isinstance(expression, Column)
    return expression.id


class PassThroughRunner:
    """Applies a :class:`PassThrough` to a stream of batches, tracking the offset and limit."""

    def __init__(
        self, plan: PassThrough, context: StatementContext, deliver: Callable[[pa.RecordBatch], Awaitable[bool]]
    ) -> None:
        self._plan = plan
        self._deliver = deliver
        self._skip, self._left = limit_values(plan.limit, context)

    @property
    def wants_rows(self) -> bool:
        """Return True if there is no LIMIT or it has not been reached yet."""
        return self._left is None or self._left > 0

    async def forward(self, batch: pa.RecordBatch) -> bool:
        """Apply the offset, limit and projection to a batch and deliver it. Return False if no more rows are wanted."""
        if self._skip > 0:
            skipped = min(self._skip, batch.num_rows)
            self._skip -= skipped
            batch = batch.slice(skipped)
        if self._left is not None:
            batch = batch.slice(0, self._left)
            self._left -= batch.num_rows
        if batch.num_rows > 0 and not await self._deliver(
            select_and_rename(batch, self._plan.columns, self._plan.names)
        ):
            return False
        return self.wants_rows


def limit_values(limit: Limit | None, context: StatementContext) -> tuple[int, int | None]:
    """Evaluate a limit into (offset, count), where a count of None means all rows.

    Raise BadRequest for a negative value.
    """
    if limit is None:
        return 0, None
    expressions: Sequence[Expression] = [e for e in (limit.count, limit.offset) if e is not None]
    values = iter(compute_constants(expressions, context))
    count = next(values) if limit.count is not None else None
    offset = next(values) if limit.offset is not None else None
    for name, value in (("LIMIT", count), ("OFFSET", offset)):
        if value is not None and value < 0:
            raise BadRequest(f"invalid {name}: value must be >= 0; got: {value}")
    return offset or 0, count
