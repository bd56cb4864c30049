"""Keeps the rendered SQL, and what the engine rewrites it to, linear in the size of an expression.

Some SQL needs an operand more than once: a function's template, the guard of an operand that can fail, and COALESCE,
which the engine turns into a CASE. When nested, such copies would multiply, and a volatile operand would have several
values. The renderer asks :class:`RepetitionTracker` before it repeats an operand. If that is not allowed, it passes the
operand once to a kernel.

For example, ``coalesce(x, 0)`` mentions ``x`` twice as a CASE, so ten nested calls would mention it 1,024 times.

Nesting also slows down the engine's type inference. An expression's *height* is its depth, weighted by that cost. One
that is too high is wrapped in a *barrier*: SQL that keeps the value, but that the engine does not look into.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Sequence
from typing import Any, Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import StatementTooComplex
from cratepy.execution.engine.kernels import FragmentStatus, fallback_kernel, once_per_distinct_value, row_kernel
from cratepy.functions.evaluate import OPERANDS_KEY, evaluate_expression
from cratepy.functions.scalar.engine_casts import arrow_cast
from cratepy.model.plan.expressions import BOUND_OPERAND, Call, Case, Column, Expression, Literal
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item
from cratepy.model.plan.walk import count_nodes, subexpressions
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DataType, TypeKind

#: How many times the engine's SQL may repeat a large subexpression.
RENDERED_COPIES_MAX: Final = 4
#: The height above which an expression gets an optimization barrier: 2 nested CASEs, 5 casts or 20 calls
#: (:func:`added_height`).
HEIGHT_WITHOUT_BARRIER_MAX: Final = 20
#: The height of a barrier. Any CASE above it gets another barrier, because for every batch the engine evaluates a
#: CASE's conditions to learn whether it can be NULL, which doubles the work of everything in them.
BARRIER_HEIGHT: Final = 13
#: The height and size of a column that the engine cannot inline.
_NOT_INLINED: Final = (0, 1)
_NESTING_WORDS: Final = re.compile(r"\((?:SELECT )?|\)|CASE | END")


class RepetitionTracker:
    """Tracks how many times the expression being rendered will be duplicated in one fragment's SQL, and how deeply it
    is nested.
    """

    def __init__(self) -> None:
        self.copies = 1
        #: The sum of :func:`added_height` along the deepest path of the last rendered expression, down to a barrier.
        self.height = 0
        #: By the ``id()`` of an operand: the operand, which must stay alive, and how often its parent repeats it.
        self._repeated: dict[int, tuple[Expression, int]] = {}
        #: By column id: the height and node count of the expression that the engine may inline for the column.
        self._columns: dict[int, tuple[int, int]] = {}

    def record_item(self, item: Item) -> bool:
        """Record the size of the select item that was just rendered. Return False if it is too large to inline and
        needs a barrier.

        The engine pushes a filter below a projection by replacing each column with its expression, through any number
        of projections. For a chain of ``x + x`` the filter would double at each one.
        """
        parts = subexpressions(item.expression)
        sizes = [self._columns.get(part.id, _NOT_INLINED)[1] if isinstance(part, Column) else 1 for part in parts]
        is_small = isinstance(item.expression, Column) or sum(sizes) - len(sizes) <= limits.COPIED_NODES_MAX // 4
        self._columns[item.id] = (self.height, sum(sizes)) if is_small else _NOT_INLINED
        return is_small

    def record_alias(self, old_id: int, new_id: int) -> None:
        """Give a set operation's output column the expression size of a branch's column, if that is the larger one.

        The engine may inline the expression of ``old_id`` wherever ``new_id`` is used.
        """
        old, new = self._columns.get(old_id, _NOT_INLINED), self._columns.get(new_id, _NOT_INLINED)
        self._columns[new_id] = (max(old[0], new[0]), max(old[1], new[1]))

    def height_of(self, expression: Expression) -> int:
        """Return the height of the expression that may be inlined for a column, or 0 if this is not a column."""
        return self._columns.get(expression.id, _NOT_INLINED)[0] if isinstance(expression, Column) else 0

    def allow_copies(self, operand: Expression, times: int) -> bool:
        """Return True if the operand may be duplicated ``times`` times in its parent's SQL, and record that if so."""
        if times <= 1 or isinstance(operand, Column | Literal):
            return True
        copies = self.copies * times
        nodes_max = max(limits.SMALL_OPERAND_NODES_MAX // self.copies, limits.COPIED_NODES_MAX // 2 // copies)
        if (copies > RENDERED_COPIES_MAX and count_nodes(operand, up_to=nodes_max + 1) > nodes_max) or is_volatile(
            operand
        ):
            return False
        self._repeated[id(operand)] = (operand, times)
        return True

    def copies_of(self, operand: Expression) -> int:
        """Return how many times the operand's parent duplicates it."""
        return self._repeated.get(id(operand), (operand, 1))[1]


def added_height(sql: str) -> int:
    """Return how much the SQL's outermost construct adds to the engine's cost of inferring the types of enclosing
    expressions.
    """
    if sql.startswith(("CASE", "(CASE", "coalesce(", "arrow_cast(CASE")):
        return 8
    if sql.startswith(("CAST(", "arrow_cast(")):
        return 4
    # Operators and columns count as zero, so that no barrier hides an equality from a join.
    return int(sql.endswith(")") and not sql.startswith("("))


def with_barrier(sql: str, data_type: DataType, *, number: int = 1) -> str:
    """Wrap SQL in a no-op optimization barrier that the engine neither inspects for its type nor copies into a filter.

    To find the type and nullability of a CASE or a cast, the engine walks its operands several times, so the time
    doubles with each level of nesting. It stops at a first branch that is NULL. ``random()`` keeps that branch from
    being simplified away, and the expression from being copied. ``greatest`` is there because the physical plan caches
    the type of a function call. Barriers with different values of ``number`` are different expressions.
    """
    return f"greatest(CASE random() WHEN {-max(abs(number), 1)} THEN {arrow_cast('NULL', data_type)} ELSE {sql} END)"


def check_nesting(sql: str) -> None:
    """Raise StatementTooComplex if the SQL is nested too deeply for the engine's stack."""
    if 2 * sql.count("(") + sql.count("CASE ") <= limits.RENDERED_NESTING_MAX:
        return
    depths = [0]
    for word in _NESTING_WORDS.findall(sql):
        if word in (")", " END"):
            depths.pop()
        else:
            depths.append(depths[-1] + (2 if word == "(SELECT " else 1))
        if depths[-1] > limits.RENDERED_NESTING_MAX:
            raise StatementTooComplex(
                f"Statement is nested too deeply: its plan has more than {limits.RENDERED_NESTING_MAX} levels"
            )


def compared_constants(body: Expression) -> list[Literal] | None:
    """Return the WHEN values if ``body`` is a CASE that only equates a bound operand with literals, or None.

    ``body`` is that of a ``_bind`` call, which evaluates its operands once and lets the body refer to them.
    """
    if not isinstance(body, Case):
        return None
    found: list[Literal] = []
    for branch in body.branches:
        match branch.condition:
            case Call("op_=", (Call(function), Literal() as constant)) if function == BOUND_OPERAND:
                found.append(constant)
            case _:
                return None
    return found


def body_columns(body: Expression) -> list[Column]:
    """Return the distinct columns that the body of a ``_bind`` refers to."""
    return list({part.id: part for part in subexpressions(body) if isinstance(part, Column)}.values())


def body_kernel(
    operands: Sequence[Expression], body: Expression, context: StatementContext, status: FragmentStatus
) -> Callable[..., Any]:
    """Return an Arrow function that computes the body of a ``_bind`` call, whose operands are evaluated once.

    It takes the values of the operands, followed by those of :func:`body_columns`.
    """
    columns = body_columns(body)
    ids, count = [column.id for column in columns], len(operands)

    def compute(*values: Any) -> Any:
        row = dict(zip(ids, values[count:], strict=True))
        row[OPERANDS_KEY] = values[:count]
        return evaluate_expression(body, row, context)

    types = [given.type for given in (*operands, *columns)]
    name = body.function if isinstance(body, Call) else type(body).__name__.lower()
    kernel = row_kernel(name, compute, types, body.type, status, takes_null=True)
    if count == 1 and (between := _between_kernel(body)) is not None:
        return fallback_kernel(between, kernel, body.type)
    return kernel if is_volatile(body) or body.type.element is not None else once_per_distinct_value(kernel)


def _between_kernel(body: Expression) -> Callable[[pa.Array], Any] | None:
    """Return an Arrow kernel if the body is BETWEEN two numeric literals, or None otherwise.

    An example is ``random() BETWEEN 0.1 AND 0.2``. The tested value must be the operand of a ``_bind`` call, and an
    integer or a double. Neither end may be NULL or NaN.
    """
    match body:
        case Call("op_and", (Call("op_>=", (tested, Literal(low))), Call("op_<=", (tested_again, Literal(high))))):
            is_operand = tested == tested_again and isinstance(tested, Call) and tested.function == BOUND_OPERAND
            is_number = tested.type.is_integer or tested.type.kind == TypeKind.DOUBLE
            if is_operand and is_number and all(end is not None and not math.isnan(end) for end in (low, high)):
                return lambda values: pc.and_(pc.greater_equal(values, low), pc.less_equal(values, high))
    return None
