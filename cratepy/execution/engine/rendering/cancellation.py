"""Makes joins cancellable, by deciding where cancellation checks go and how short batches must be.

The engine's operators end when their stream is dropped, but only at points where they yield. Nested-loop joins and
many-to-many joins seldom reach one (apache/datafusion issue 19358), so they are ended by a kernel that raises:

- An equi-join evaluates its condition for each chunk of pairs. A check over both sides comes first in that condition (4
  ns per row), unless the join is on a key and so produces few pairs.
- In a nested-loop join such a check costs ten times as much as the join. The check filters each side instead, and
  batches are so short that few pairs are produced between two checks.
- If even the smaller side is too large for that, the check goes into the condition anyway: such a join takes hours.

A *check* is a Python function that is true for every row, and raises once the statement is cancelled. For example, a
cross join whose smaller side has 10,000 rows gets batches of 1,000 rows, so that each yields ten million pairs. Start
at ``JoinGuard.checks``.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final, assert_never

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.batch_sizes import check_repeated_row
from cratepy.execution.engine.rendering.expressions import RenderContext
from cratepy.model.plan.expressions import Call, Column, Expression, Literal, conjuncts
from cratepy.model.plan.relations import (
    ASOF,
    Aggregation,
    Apply,
    ExchangeInput,
    Filter,
    Join,
    KeyRead,
    Limit,
    OutputColumn,
    Project,
    ProjectSet,
    RecursiveQuery,
    RecursiveReference,
    Relation,
    RowCount,
    Scan,
    SeriesEvaluation,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    Values,
    WindowCalculation,
    children,
    output_columns,
)
from cratepy.model.plan.walk import column_ids, count_nodes, operators, subexpressions
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import TypeKind

#: The pairs that a nested-loop join may produce between two checks: a few milliseconds, whatever is done with them.
_PAIRS_MAX: Final = 10_000_000
_BATCH_ROWS: Final = 8_192
_BATCH_ROWS_MIN: Final = 64
#: A condition with more subexpressions than this is costly.
_CHEAP_PARTS_MAX: Final = 12


@dataclass(frozen=True, slots=True)
class JoinChecks:
    """The SQL conditions to add to a join's left side, right side and join condition. None means no check there."""

    left: str | None = None
    right: str | None = None
    pairs: str | None = None


class JoinGuard:
    """Places the cancellation and size checks of one fragment's joins, and limits its batch length.

    ``input_rows`` has the row count of each numbered input.
    """

    def __init__(self, relation: Relation, input_rows: Sequence[int], ctx: RenderContext) -> None:
        self._ctx = ctx
        self._input_rows = input_rows
        loops = _nested_loop_joins(relation)
        #: The most rows that a batch may have, or None for no limit.
        self.batch_rows = _BATCH_ROWS if loops else None
        for join in loops:
            wanted = self._wanted_batch_rows(join)
            if wanted >= _BATCH_ROWS_MIN:
                self.batch_rows = min(self.batch_rows or wanted, wanted)

    def _wanted_batch_rows(self, join: Join) -> int:
        """Return the batch length that keeps a nested-loop join within ``_PAIRS_MAX`` row pairs per batch.

        Return 0 if neither side has a known maximum size, or if the smaller side alone exceeds that number.
        """
        smaller = min(self.rows_max(join.left), self.rows_max(join.right))
        return 0 if math.isinf(smaller) else int(_PAIRS_MAX // max(smaller, 1))

    def checks(self, join: Join) -> JoinChecks:
        """Return the cancellation and size checks to add to a join."""
        checks = self._cancellation_checks(join)
        left, right = self._with_array_check(checks.left, join.left), self._with_array_check(checks.right, join.right)
        return JoinChecks(left, right, checks.pairs)

    def _with_array_check(self, check: str | None, side: Relation) -> str | None:
        """Add to the SQL condition ``check`` a test that the side's computed arrays are small enough to repeat.

        The join may copy them into every row of a batch. Return ``check`` unchanged, even if it is None, if the side
        computes no arrays. The size of stored arrays is known before the fragment starts, and has already shortened its
        batches.
        """
        arrays = [column for column in output_columns(side) if column.type.kind == TypeKind.ARRAY]
        if not arrays:
            return check
        read = {column.id for node in operators(side) if isinstance(node, ExchangeInput) for column in node.columns}
        if not (computed := [column for column in arrays if column.id not in read]):
            return check
        status, types = self._ctx.status, [arrow_type(column.type) for column in computed]

        def kernel(*lists: pa.Array) -> pa.Array:
            check_repeated_row(lists, status.batch_rows)
            return _always_true(*lists)

        name = self._ctx.add_kernel(
            ("arrays", *types), lambda: kernel, types, pa.bool_(), is_volatile=True, checks_sizes=True
        )
        array_check = f"{name}({', '.join(f'c{column.id}' for column in computed)})"
        return array_check if check is None else f"{check} AND {array_check}"

    def _cancellation_checks(self, join: Join) -> JoinChecks:
        """Return the SQL of the cancellation checks for the join's inputs and for its row pairs."""
        left, right = output_columns(join.left), output_columns(join.right)
        if join.follows_key:
            return JoinChecks()
        pairs = (
            self._render_check(_choose_check_column(left, join), _choose_check_column(right, join))
            if left and right
            else None
        )
        if not _is_nested_loop(join) or self._wanted_batch_rows(join) < _BATCH_ROWS_MIN:
            return JoinChecks(pairs=pairs)
        # Above another nested-loop join, the engine evaluates the condition for so few rows at a time that a batch
        # takes long.
        is_stacked = len(_nested_loop_joins(join)) > 1 and self._wanted_batch_rows(join) < _BATCH_ROWS
        return JoinChecks(
            left=self._render_check(*_covering_columns(join.left)) if left else None,
            right=self._render_check(*_covering_columns(join.right)) if right else None,
            # Next to a costly condition a check on the pairs is cheap, and without it cancellation would be slow.
            pairs=pairs if join.condition is not None and (is_stacked or _is_costly(join.condition)) else None,
        )

    def bigint_check_kernel(self) -> str:
        """Register a cancellation check that takes one bigint column, and return the kernel's name."""
        key = ("check", str(pa.int64()))
        return self._ctx.add_kernel(key, lambda: _always_true, [pa.int64()], pa.bool_(), is_volatile=True)

    def _render_check(self, *columns: OutputColumn) -> str:
        """Render a call of a cancellation check kernel over the columns."""
        types = [arrow_type(column.type) for column in columns]
        name = self._ctx.add_kernel(
            ("check", *map(str, types)), lambda: _always_true, types, pa.bool_(), is_volatile=True, is_light=True
        )
        return f"{name}({', '.join(f'c{column.id}' for column in columns)})"

    def rows_max(self, relation: Relation) -> float:
        """Return an upper bound on the relation's number of rows, or infinity if none is known."""
        match relation:
            case ExchangeInput():
                return self._input_rows[relation.phase]
            case Filter() | Project() | Sort() | WindowCalculation():
                return self.rows_max(relation.child)
            case Aggregation():
                return max(1, self.rows_max(relation.child)) if relation.keys else 1
            case Limit():
                return self._limit_rows_max(relation)
            case Join():
                if relation.kind in ("semi", "anti", ASOF):
                    return self.rows_max(relation.left)
                return max(1, self.rows_max(relation.left)) * max(1, self.rows_max(relation.right))
            case SetOperation():
                return sum(self.rows_max(child) for child in relation.children)
            case ProjectSet() | RecursiveQuery() | RecursiveReference() | Apply():
                return math.inf
            case Scan() | KeyRead() | RowCount() | SystemScan() | TableFunction() | Values():
                raise AssertionError(f"{type(relation).__name__} was left in the tree")
            case SeriesEvaluation():
                raise AssertionError("PromQL is evaluated before the other operators")
            case _:
                assert_never(relation)

    def _limit_rows_max(self, relation: Limit) -> float:
        """Return an upper bound on the number of rows that a Limit operator outputs."""
        rows = self.rows_max(relation.child)
        if isinstance(relation.count, Literal) and isinstance(relation.count.value, int):
            return min(rows, relation.count.value)
        return rows


def _choose_check_column(columns: Sequence[OutputColumn], join: Join) -> OutputColumn:
    """Choose the column to pass to a cancellation check, preferring an integer that is not a join key.

    From a check on a key, the engine infers one on the other side's key and evaluates it for all rows of that side.
    """
    equalities = [part for part in conjuncts(join.condition) if _is_equality(part, join)]
    keys = column_ids(*equalities)
    return min(columns, key=lambda column: (column.id in keys, not column.type.is_integer))


def _covering_columns(relation: Relation) -> list[OutputColumn]:
    """Choose output columns that together come from every leaf of the joins below.

    A check on fewer would be pushed down to their leaves.
    """
    origins = _origins(relation)
    missing = set[int]().union(*origins.values())
    chosen: list[OutputColumn] = []
    for column in output_columns(relation):
        if not chosen or missing & origins[column.id]:
            chosen.append(column)
            missing -= origins[column.id]
    return chosen


def _origins(relation: Relation) -> dict[int, frozenset[int]]:
    """Map each output column id to the join leaves that it comes from.

    An aggregation counts as a leaf, because filters are not silently pushed through it.
    """
    match relation:
        case Join(kind="semi" | "anti"):
            return _origins(relation.left)
        case Join():
            return _origins(relation.left) | _origins(relation.right)
        case Filter() | Sort():
            return _origins(relation.child)
        case Project():
            known = _origins(relation.child)
            return {
                item.id: frozenset[int]().union(
                    *(known[part.id] for part in subexpressions(item.expression) if isinstance(part, Column))
                )
                for item in relation.items
            }
        case _:
            return {column.id: frozenset((id(relation),)) for column in output_columns(relation)}


def _is_costly(condition: Expression) -> bool:
    """Return True if evaluating the condition takes much longer than producing a pair, as anything but a little
    arithmetic does.
    """
    return count_nodes(condition, up_to=_CHEAP_PARTS_MAX + 1) > _CHEAP_PARTS_MAX or any(
        not (part.type.is_integer or part.type.kind in (TypeKind.BOOLEAN, TypeKind.REAL, TypeKind.DOUBLE))
        for part in subexpressions(condition)
    )


def _always_true(*arrays: pa.Array) -> pa.Array:
    """Return true for every row. The cancellation check itself is in the wrapper around every kernel."""
    return pa.array(np.ones(len(arrays[0]), dtype=bool))


def _nested_loop_joins(relation: Relation) -> list[Join]:
    """Return all nested-loop joins in the tree, which are those without an equality between their sides."""
    found = [join for child in children(relation) for join in _nested_loop_joins(child)]
    return [relation, *found] if isinstance(relation, Join) and _is_nested_loop(relation) else found


def _is_nested_loop(join: Join) -> bool:
    """Return True if the join has no equality between its two sides, and so needs a nested loop."""
    return join.kind != ASOF and not any(_is_equality(part, join) for part in conjuncts(join.condition))


def _is_equality(condition: Expression, join: Join) -> bool:
    """Return True if the condition equates an expression of the join's left side with one of its right."""
    if not isinstance(condition, Call) or condition.function not in ("op_=", "op_is_not_distinct_from"):
        return False
    left = {column.id for column in output_columns(join.left)}
    right = {column.id for column in output_columns(join.right)}
    sides = [_side(argument, left, right) for argument in condition.arguments]
    return sides in (["left", "right"], ["right", "left"])


def _side(expression: Expression, left: set[int], right: set[int]) -> str:
    """Return "left" or "right" if the expression uses only that side's columns, and "both" otherwise.

    An expression without columns also gives "both".
    """
    ids = column_ids(expression)
    if ids and ids <= left:
        return "left"
    return "right" if ids and ids <= right else "both"
