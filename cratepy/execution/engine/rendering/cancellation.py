"""Makes joins cancellable, by adding a check to their conditions.

The engine's operators end when their stream is dropped, but only at points where they yield, and a join does not yield
while it works through the pairs of one batch (apache/datafusion issue 19358). It does evaluate its condition for each
chunk of pairs, whichever side it has built and however few pairs pass. So **every join that can multiply rows has a
check as its first condition.** A *check* is a Python function that is true for every row, and raises once the statement
is cancelled.

The check names a column of each side, or the engine would move it to one side and might finish it before the join
begins. A side may have no column, as ``visits`` in ``SELECT p.email FROM people p, visits v``, and then gets one.

A chunk of a nested-loop join is one row with one batch, and takes less time than a call of Python. There the added
columns exempt most rows, and only a chunk with a pair of the remaining ones is checked. Start at ``JoinGuard.checks``.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Iterator, Sequence, Set
from typing import Final, assert_never

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.batch_sizes import check_repeated_row
from cratepy.execution.engine.rendering.context import RenderContext
from cratepy.model.plan.expressions import Call, Expression, Literal, conjuncts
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
    output_columns,
)
from cratepy.model.plan.walk import column_ids, operators
from cratepy.support.records import dataclass
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BOOLEAN, TypeKind

#: How many results of checks are kept, one for each length. Most chunks of a join have the same few lengths.
_KEPT_RESULTS_MAX: Final = 64
#: The share of each side's rows that are not exempt from the check.
_CHECKED_SHARE: Final = 1 / 8
#: Multiples of the golden ratio are spread evenly without a period, so no pattern of keys can avoid the checked rows.
_GOLDEN_RATIO: Final = (1 + math.sqrt(5)) / 2


@dataclass(frozen=True, slots=True)
class JoinChecks:
    """The SQL conditions to add to a join's left side, right side and join condition. None means no check there."""

    left: str | None = None
    right: str | None = None
    pairs: str | None = None
    #: The ids of the columns that ``pairs`` needs on the left and the right side, and the SQL of their value.
    added_ids: tuple[int, ...] = ()
    added_value: str = ""


class JoinGuard:
    """Places the cancellation and size checks of one fragment's joins.

    ``input_rows`` has the row count of each numbered input.
    """

    def __init__(self, input_rows: Sequence[int], ctx: RenderContext) -> None:
        self._ctx = ctx
        self._input_rows = input_rows

    def checks(self, join: Join, unused_ids: Iterator[int]) -> JoinChecks:
        """Return the cancellation and size checks to add to a join."""
        sizes = self._render_array_check(join.left), self._render_array_check(join.right)
        if join.follows_key or min(self.rows_max(join.left), self.rows_max(join.right)) <= 1:
            return JoinChecks(*sizes)
        if keys := column_ids(*(part for part in conjuncts(join.condition) if _is_equality(part, join))):
            columns = _choose_check_column(join.left, keys), _choose_check_column(join.right, keys)
            return JoinChecks(*sizes, self._render_check(*columns))
        left, right = (OutputColumn(next(unused_ids), "is_exempt", BOOLEAN) for _ in range(2))
        exempt = self._ctx.add_kernel(
            ("exempt",), lambda: _exempt_most, [pa.bool_()], pa.bool_(), is_volatile=True, is_light=True
        )
        pairs = f"(c{left.id} OR c{right.id} OR {self._render_check(left, right)})"
        return JoinChecks(*sizes, pairs, (left.id, right.id), f"{exempt}(true)")

    def _render_array_check(self, side: Relation) -> str | None:
        """Render a test that the side's computed arrays are small enough to repeat, or return None if it has none.

        The join may copy them into every row of a batch. The size of stored arrays is known before the fragment starts,
        and has already shortened its batches.
        """
        arrays = [column for column in output_columns(side) if column.type.kind == TypeKind.ARRAY]
        if not arrays:
            return None
        read = {column.id for node in operators(side) if isinstance(node, ExchangeInput) for column in node.columns}
        if not (computed := [column for column in arrays if column.id not in read]):
            return None
        status, types = self._ctx.status, [arrow_type(column.type) for column in computed]

        def kernel(*lists: pa.Array) -> pa.Array:
            check_repeated_row(lists, status.batch_rows)
            return _always_true(*lists)

        name = self._ctx.add_kernel(
            ("arrays", *types), lambda: kernel, types, pa.bool_(), is_volatile=True, checks_sizes=True
        )
        return f"{name}({', '.join(f'c{column.id}' for column in computed)})"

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
                left, right = self.rows_max(relation.left), self.rows_max(relation.right)
                return max(max(1, left) * max(1, right), left + right if relation.kind == "full" else 0)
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


def _choose_check_column(side: Relation, keys: Set[int]) -> OutputColumn:
    """Choose the column of an equi-join's side to pass to the check, preferring an integer that is not a key.

    From a check on a key, the engine infers one on the other side's key and evaluates it for all rows of that side.
    """
    return min(output_columns(side), key=lambda column: (column.id in keys, not column.type.is_integer))


def _exempt_most(rows: pa.Array) -> pa.Array:
    """Return false for the first row of a batch and for a share of the others, and true for the rest."""
    return _list_exemptions(1 << len(rows).bit_length()).slice(0, len(rows))


@functools.lru_cache(_KEPT_RESULTS_MAX)
def _list_exemptions(count: int) -> pa.Array:
    return pa.array(np.arange(count) * _GOLDEN_RATIO % 1 >= _CHECKED_SHARE)


def _always_true(*arrays: pa.Array) -> pa.Array:
    """Return true for every row. The cancellation check itself is in the wrapper around every kernel."""
    return _repeat_true(len(arrays[0]))


@functools.lru_cache(_KEPT_RESULTS_MAX)
def _repeat_true(count: int) -> pa.Array:
    return pa.Array.from_buffers(pa.bool_(), count, [None, pa.py_buffer(b"\xff" * (count // 8 + 1))])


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
