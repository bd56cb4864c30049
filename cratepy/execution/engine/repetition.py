"""Keeps the engine's SQL, and what the engine rewrites it to, linear in the size of an expression.

Some SQL needs an operand more than once: a function's template, the guard of an operand that can fail, and COALESCE,
which the engine turns into a CASE. Nested, such copies would multiply, and a volatile operand would have several
values. The renderer asks :class:`Repetition` before it repeats an operand. If the answer is no, it passes the operand
to a kernel once.
"""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Callable, Sequence
from typing import Any, Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import StatementTooComplex
from cratepy.execution.engine.kernels import Notes, fallback_kernel, once_for_equal_rows, row_kernel
from cratepy.functions.engine_casts import arrow_cast
from cratepy.functions.evaluate import OPERANDS_KEY, is_volatile, subexpressions, value_of
from cratepy.model import compute as pc
from cratepy.model.expressions import BOUND_OPERAND, Call, Case, Column, Expression, Literal
from cratepy.model.plan import StatementContext
from cratepy.model.relations import Item
from cratepy.model.types import DataType

#: The height at which an expression is shielded: above 2 nested CASEs, 5 casts or 20 calls (:func:`added_height`).
UNSHIELDED_HEIGHT_MAX: Final = 20
#: The height of a shield. Any CASE above it is shielded again, because the engine evaluates the conditions of a CASE
#: to learn whether it can be NULL, for every batch, and so doubles the work of all that is in them.
SHIELD_HEIGHT: Final = 13
#: The height and the size of a column that the engine cannot expand.
_PLAIN: Final = (0, 1)
_NESTING_WORDS: Final = re.compile(r"\((?:SELECT )?|\)|CASE | END")


class Repetition:
    """Tracks how often the expression that is being rendered will stand in the SQL of one fragment."""

    def __init__(self) -> None:
        self.copies = 1
        #: The sum of :func:`added_height` along the deepest path of what was rendered last, down to a shield.
        self.height = 0
        #: By the id of an operand: the operand, which must stay alive, and how often its parent repeats it.
        self._repeated: dict[int, tuple[Expression, int]] = {}
        #: By column id: the height and the number of nodes of what the engine may put in the column's place.
        self._columns: dict[int, tuple[int, int]] = {}

    def define(self, item: Item) -> bool:
        """Remember the item that was just rendered. Return False if it has to be shielded.

        The engine moves a filter below a projection by replacing each column with its expression, through any number of
        projections. For a chain of ``x + x`` the filter would double at each one.
        """
        parts = subexpressions(item.expression)
        sizes = [self._columns.get(part.id, _PLAIN)[1] if isinstance(part, Column) else 1 for part in parts]
        is_small = isinstance(item.expression, Column) or sum(sizes) - len(sizes) <= limits.COPIED_NODES_MAX // 4
        self._columns[item.id] = (self.height, sum(sizes)) if is_small else _PLAIN
        return is_small

    def rename(self, old_id: int, new_id: int) -> None:
        """Remember that a column of a set operation stands for a column of one of its branches."""
        old, new = self._columns.get(old_id, _PLAIN), self._columns.get(new_id, _PLAIN)
        self._columns[new_id] = (max(old[0], new[0]), max(old[1], new[1]))

    def height_of(self, expression: Expression) -> int:
        """Return the height of what a column stands for, and 0 for any other expression."""
        return self._columns.get(expression.id, _PLAIN)[0] if isinstance(expression, Column) else 0

    def allow(self, operand: Expression, times: int) -> bool:
        """Return whether the operand may stand ``times`` times in its parent's SQL, and remember it if so."""
        if times <= 1 or isinstance(operand, Column | Literal):
            return True
        copies = self.copies * times
        nodes_max = max(limits.SMALL_OPERAND_NODES_MAX // self.copies, limits.COPIED_NODES_MAX // 2 // copies)
        if (copies > limits.RENDERED_COPIES_MAX and _has_more_nodes(operand, nodes_max)) or is_volatile(operand):
            return False
        self._repeated[id(operand)] = (operand, times)
        return True

    def times(self, operand: Expression) -> int:
        """Return how often the operand's parent repeats it."""
        return self._repeated.get(id(operand), (operand, 1))[1]


def _has_more_nodes(operand: Expression, count: int) -> bool:
    return next(itertools.islice(subexpressions(operand), count, None), None) is not None


def added_height(sql: str) -> int:
    """Return what the outermost construct of the SQL adds to the cost of finding the types of those around it."""
    if sql.startswith(("CASE", "(CASE", "coalesce(", "arrow_cast(CASE")):
        return 8
    if sql.startswith(("CAST(", "arrow_cast(")):
        return 4
    # Operators and columns count as nothing, so that no equality is hidden from a join.
    return int(sql.endswith(")") and not sql.startswith("("))


def shielded(sql: str, data_type: DataType) -> str:
    """Return SQL with the same value that the engine neither looks into for its type nor copies into a filter.

    To find the type of a CASE or a cast, and whether it can be NULL, the engine walks its operands several times, so
    the time doubles with each level of nesting. It stops at a first branch that is NULL. ``random()`` keeps that branch
    from being simplified away, and the expression from being copied. The physical plan keeps the type of a function
    call, which is what ``greatest`` is for.
    """
    return f"greatest(CASE random() WHEN -1 THEN {arrow_cast('NULL', data_type)} ELSE {sql} END)"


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
    """Return the WHEN values if the body of a ``_bind`` is a simple CASE of its operand over constants."""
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
    """Return the columns that the body of a ``_bind`` names, each once."""
    return list({part.id: part for part in subexpressions(body) if isinstance(part, Column)}.values())


def body_kernel(
    operands: Sequence[Expression], body: Expression, context: StatementContext, notes: Notes
) -> Callable[..., Any]:
    """Return a kernel that computes the body of a ``_bind`` from its operands and its :func:`body_columns`."""
    columns = body_columns(body)
    ids, count = [column.id for column in columns], len(operands)

    def compute(*values: Any) -> Any:
        row = dict(zip(ids, values[count:], strict=True))
        row[OPERANDS_KEY] = values[:count]
        return value_of(body, row, context)

    types = [given.type for given in (*operands, *columns)]
    name = body.function if isinstance(body, Call) else type(body).__name__.lower()
    kernel = row_kernel(name, compute, types, body.type, notes, takes_null=True)
    if count == 1 and (between := _between_kernel(body)) is not None:
        return fallback_kernel(between, kernel, body.type)
    return kernel if is_volatile(body) or body.type.element is not None else once_for_equal_rows(kernel)


def _between_kernel(body: Expression) -> Callable[[pa.Array], Any] | None:
    """Return an Arrow kernel if the body is BETWEEN of two numbers, as in ``random() BETWEEN 0.1 AND 0.2``."""
    match body:
        case Call("op_and", (Call("op_>=", (one, Literal(low))), Call("op_<=", (other, Literal(high))))):
            is_operand = one == other and isinstance(one, Call) and one.function == BOUND_OPERAND
            is_number = one.type.is_integer or one.type.kind == "double precision"
            if is_operand and is_number and all(end is not None and not math.isnan(end) for end in (low, high)):
                return lambda values: pc.and_(pc.greater_equal(values, low), pc.less_equal(values, high))
    return None
