"""Joins and groups a few tuples by Python's dictionaries, for the row executor.

Lookups return tuples, and turning those into arrays takes several times as long as the join itself. Only columns can be
keys here, and only of the types whose Python values are equal exactly if their SQL values are.

The *row executor* runs small queries on Python tuples instead of Arrow arrays. It calls ``prepare_join`` or
``prepare_groups`` for an operator, and ``run`` with the rows. A result of None from either means that the operator has
to be computed on arrays after all.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.model.plan.expressions import Aggregate, Call, Column, Expression, conjuncts
from cratepy.model.plan.relations import Aggregation, Join, Relation, output_columns
from cratepy.plan_analysis.can_raise import strip_widening
from cratepy.support.records import dataclass
from cratepy.types.data_types import BIGINT, TypeKind
from cratepy.types.value_sizes import value_bytes

_Rows = list[tuple[Any, ...]]

#: Kinds whose SQL values compare and sort the same way in Python as in the engine.
PYTHON_ORDERED_KINDS: Final = frozenset(
    {
        TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER, TypeKind.BIGINT, TypeKind.BOOLEAN, TypeKind.TEXT,
        TypeKind.DATE, TypeKind.TIMESTAMPTZ, TypeKind.TIMESTAMP, TypeKind.UUID,
    }
)  # fmt: skip
_JOIN_KINDS: Final = frozenset({"inner", "left", "semi", "anti"})


@dataclass(frozen=True, slots=True, kw_only=True)
class RowJoin:
    """A join on equal columns, which are given by their indexes in the rows of each side."""

    kind: str
    left_keys: Sequence[int]
    right_keys: Sequence[int]
    right_width: int

    def run(self, left: _Rows, right: _Rows) -> _Rows | None:
        """Return the result in the order of the left rows, or None if it is large or outnumbers both sides."""
        rows_max = len(left) + len(right)
        # A NULL key equals nothing in SQL, but None would equal None in a dictionary.
        for index in self.right_keys:
            right = [row for row in right if row[index] is not None]
        partners = _group_rows(right, itemgetter(*self.right_keys))
        key_of = itemgetter(*self.left_keys)
        if self.kind in ("semi", "anti"):
            is_wanted = self.kind == "semi"
            return [row for row in left if (key_of(row) in partners) is is_wanted]
        # The partners of a left row without a match: one row of NULLs in a left join, and otherwise none.
        padding: _Rows = [(None,) * self.right_width] if self.kind == "left" else []
        found = [partners.get(key, padding) for key in map(key_of, left)]
        count = sum(map(len, found))
        # ENCODE_INLINE_BYTES is the size up to which a reply is encoded on the event loop.
        if count > rows_max or (count > 1 and count * _measure_widest(left + right) > limits.ENCODE_INLINE_BYTES):
            return None
        return [row + other for row, others in zip(left, found, strict=True) for other in others]


@dataclass(frozen=True, slots=True)
class RowGroups:
    """A grouping by columns. Each aggregate is a function of the known values of a column, or of the whole rows."""

    keys: Sequence[int]
    #: Each function with the index of its column, which is None for count(*).
    aggregates: Sequence[tuple[Callable[[list[Any]], Any], int | None]]

    def run(self, rows: _Rows) -> _Rows | None:
        """Return a row for each group, or None if a sum overflows."""
        groups = list(_group_rows(rows, itemgetter(*self.keys)).values()) if self.keys else [rows]
        # Sort by the keys, with NULL last. Grouping on arrays gives this order, and a result should not change its
        # order with the way in which it is computed.
        groups.sort(key=lambda group: [(group[0][key] is None, group[0][key]) for key in self.keys])
        columns = [[group[0][key] for group in groups] for key in self.keys]
        for compute, index in self.aggregates:
            known: Sequence[list[Any]] = groups
            if index is not None:
                known = [[row[index] for row in group if row[index] is not None] for group in groups]
            # Without any values, a count is 0 and the other aggregates are NULL.
            columns.append([compute(values) if values or compute is len else None for values in known])
            if compute is sum and not all(-(2**63) <= total < 2**63 for total in filter(None, columns[-1])):
                return None
        # Without keys and aggregates, the result is one row that has no columns.
        return list(zip(*columns, strict=True)) if columns else [()]


def prepare_join(join: Join) -> RowJoin | None:
    """Return how to run a join on tuples, or None unless its whole condition is equalities of columns."""
    left_keys, right_keys = [], []
    for term in conjuncts(join.condition):
        if not isinstance(term, Call) or term.function != "op_=" or not _are_comparable(*term.arguments):
            return None
        # Either operand may be the one from the left side.
        for first, second in (term.arguments, term.arguments[::-1]):
            left, right = _find_index(first, join.left), _find_index(second, join.right)
            if left is not None and right is not None:
                left_keys.append(left)
                right_keys.append(right)
                break
        else:
            return None
    if join.kind not in _JOIN_KINDS or not left_keys:
        return None
    return RowJoin(
        kind=join.kind, left_keys=left_keys, right_keys=right_keys, right_width=len(output_columns(join.right))
    )


def prepare_groups(groups: Aggregation) -> RowGroups | None:
    """Return how to run an aggregation on tuples, or None unless it has only counts, extremes and sums of integers."""
    keys = [index for item in groups.keys if (index := _find_index(item.expression, groups.child)) is not None]
    functions: dict[str, Callable[[list[Any]], Any]] = {"count": len, "sum": sum, "min": min, "max": max}
    aggregates: list[tuple[Callable[[list[Any]], Any], int | None]] = []
    for item in groups.aggregates:
        match item.expression:
            case Aggregate("count", (), filter=None):
                aggregates.append((len, None))
            case Aggregate(name, (value,), kind, filter=None, is_distinct=False, order_by=()) if name in functions:
                index = _find_index(value, groups.child)
                if index is None or (name == "sum" and not (value.type.is_integer and kind == BIGINT)):
                    return None
                aggregates.append((functions[name], index))
            case _:
                return None
    return RowGroups(keys, aggregates) if len(keys) == len(groups.keys) else None


def _measure_widest(rows: _Rows) -> int:
    """Return the bytes of the widest row. A join repeats it for free, but the reply has to hold every copy."""
    try:
        return max(map(len, map(msgspec.msgpack.encode, rows)))
    except OverflowError, TypeError:  # For example, an object has an integer of more than 64 bits.
        return max(sum(map(value_bytes, row)) for row in rows)


def _are_comparable(first: Expression, second: Expression) -> bool:
    """Return True if the values have the same kind, and for timestamps the same unit."""
    return first.type.kind == second.type.kind and first.type.has_micros == second.type.has_micros


def _find_index(value: Expression, rows: Relation) -> int | None:
    """Return the index of the column that a value is, apart from a cast to a wider integer."""
    value = strip_widening(value)
    if not isinstance(value, Column) or value.type.kind not in PYTHON_ORDERED_KINDS:
        return None
    return next((index for index, column in enumerate(output_columns(rows)) if column.id == value.id), None)


def _group_rows(rows: _Rows, key_of: Callable[[tuple[Any, ...]], Any]) -> dict[Any, _Rows]:
    groups: dict[Any, _Rows] = {}
    for row in rows:
        groups.setdefault(key_of(row), []).append(row)
    return groups
