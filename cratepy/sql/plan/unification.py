"""Unifies two operator trees that compute the same rows, such as two uses of a view, into one with the columns of both.

The trees must have the same operators and conditions. They may differ in their column ids and names, and in the columns
that they scan, project and aggregate.

``SELECT k, sum(x) FROM t GROUP BY k`` and ``SELECT k, count(*) FROM t GROUP BY k`` become one aggregation with both
aggregates. ``unify`` walks both trees bottom-up, and maps each column id of the second to an id in the result.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from cratepy.functions.aggregate.aggregates import NATIVE_EQUALITY
from cratepy.model.plan.expressions import TRUE, Column, Expression, OuterColumn, Parameter
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    Filter,
    Item,
    Join,
    Limit,
    Project,
    ProjectSet,
    RecursiveQuery,
    RecursiveReference,
    Relation,
    Scan,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    Values,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    expression_key,
    expressions_of,
    map_expressions,
    not_distinct_from,
    subexpressions,
    transform,
)
from cratepy.resources.work_budget import spend_steps
from cratepy.support.records import dataclass
from cratepy.types.data_types import innermost


@dataclass(frozen=True, slots=True)
class Unified:
    """The first of two trees, extended by the columns that only the second has."""

    relation: Relation
    #: The id in ``relation`` of each column of the second tree.
    ids: dict[int, int]
    #: The trees compute the same rows only if these conditions hold, which say that two parameters are equal. A client
    #: that writes a subquery twice with ``?`` gives each copy parameters of its own.
    conditions: list[Expression]


class _Different(Exception):
    """The trees compute different rows."""


def unify(first: Relation, second: Relation) -> Unified | None:
    """Return one tree for both, or None if they may compute different rows. Neither may be volatile."""
    unifier = _Unifier()
    try:
        return Unified(unifier.unify(first, second), unifier.ids, unifier.conditions)
    except _Different:
        return None


def _require(is_same: bool) -> None:
    if not is_same:
        raise _Different


class _Unifier:
    def __init__(self) -> None:
        self.ids: dict[int, int] = {}
        self.conditions: list[Expression] = []

    def unify(self, first: Relation, second: Relation) -> Relation:
        spend_steps(4)
        _require(type(first) is type(second) and len(children(first)) == len(children(second)))
        inputs = [self.unify(*pair) for pair in zip(children(first), children(second), strict=True)]
        first = with_children(first, inputs)
        match first, second:
            case (Scan() | SystemScan(), Scan() | SystemScan()):
                return self._unify_scans(first, second)
            case (Project() | WindowCalculation(), Project() | WindowCalculation()):
                return replace(first, items=self._merge_items(first.items, second.items))
            case ProjectSet(), ProjectSet():
                self._match_items(first.items, second.items)
            case Aggregation(), Aggregation():
                # A key may have the id of its input, so the aggregates are translated before the keys get their ids.
                aggregates = self._merge_items(first.aggregates, second.aggregates)
                self._match_items(first.keys, second.keys)
                return replace(first, aggregates=aggregates)
            case (Filter() | Join() | Sort() | Limit(), _):
                self._match_operators(first, second)
            case Apply(), Apply():
                self._match_operators(first, replace(second, id=first.id, name=first.name, origin=first.origin))
                self.ids[second.id] = first.id
            case (
                Values() | TableFunction() | SetOperation() | RecursiveQuery() | RecursiveReference(),
                Values() | TableFunction() | SetOperation() | RecursiveQuery() | RecursiveReference(),
            ):
                # These read and return columns by their positions.
                for kept, other in zip(inputs, children(second), strict=True):
                    _require([c.id for c in output_columns(kept)] == [self.ids[c.id] for c in output_columns(other)])
                _require([column.type for column in first.columns] == [column.type for column in second.columns])
                self._match_operators(first, replace(second, columns=first.columns))
                self.ids.update((new.id, old.id) for old, new in zip(first.columns, second.columns, strict=True))
            case _:
                raise _Different
        return first

    def _unify_scans[ScanT: Scan | SystemScan](self, first: ScanT, second: Scan | SystemScan) -> ScanT:
        _require(replace(first, columns=()) == replace(second, columns=()))
        columns = {column.source: column for column in first.columns}
        _require(len(columns) == len(first.columns))
        for column in second.columns:
            known = columns.setdefault(column.source, column)
            _require(known.type == column.type)
            self.ids[column.id] = known.id
        return replace(first, columns=tuple(columns.values()))

    def _merge_items(self, first: Sequence[Item], second: Sequence[Item]) -> tuple[Item, ...]:
        """Return the first items, and those of the second that compute something else."""
        merged, known = list(first), {_make_key(item.expression): item.id for item in reversed(first)}
        for item, expression in [(item, self._translate(item.expression)) for item in second]:
            if (key := _make_key(expression)) not in known:
                # An item that passes a column through has that column's id.
                is_passed = isinstance(item.expression, Column) and item.expression.id == item.id
                merged.append(Item(self.ids[item.id] if is_passed else item.id, item.name, expression))
                known[key] = merged[-1].id
            self.ids[item.id] = known[key]
        return tuple(merged)

    def _match_items(self, first: Sequence[Item], second: Sequence[Item]) -> None:
        """Require the same expressions, in any order."""
        keys = {_make_key(self._translate(item.expression)) for item in second}
        _require(keys == {_make_key(item.expression) for item in first})
        self._merge_items(first, second)

    def _match_operators(self, first: Relation, second: Relation) -> None:
        """Give up unless two operators are equal apart from their inputs and the parameters of a filter or join."""
        second = with_children(second, children(first))
        # With all expressions blanked out, this compares the other fields, such as the kind of a join.
        _require(map_expressions(first, lambda _: TRUE) == map_expressions(second, lambda _: TRUE))
        for wanted, given in zip(expressions_of(first), expressions_of(second), strict=True):
            found = self._translate(given)
            if isinstance(first, Filter | Join):
                found = self._equate_parameters(wanted, found)
            _require(_make_key(wanted) == _make_key(found))

    def _equate_parameters(self, wanted: Expression, found: Expression) -> Expression:
        """Return ``found`` with the parameters of ``wanted``, and note the conditions on which that changes nothing."""
        old, new = ([part for part in subexpressions(e) if isinstance(part, Parameter)] for e in (found, wanted))
        replacements = {}
        for before, after in zip(old, new, strict=False):
            if before != after and before.type == after.type and innermost(before.type).kind in NATIVE_EQUALITY:
                replacements[before.index] = after
                self.conditions.append(not_distinct_from(before, after))
        return transform(found, lambda node: replacements.get(node.index, node) if type(node) is Parameter else node)

    def _translate(self, expression: Expression) -> Expression:
        """Return an expression of the second tree over the columns of the first."""

        def change(node: Expression) -> Expression:
            return replace(node, id=self.ids[node.id]) if isinstance(node, Column | OuterColumn) else node

        return transform(expression, change)


def _make_key(expression: Expression) -> bytes:
    """Return a key that is equal for expressions that differ only in the names of their columns."""
    return expression_key(
        transform(expression, lambda node: replace(node, name="") if isinstance(node, Column | OuterColumn) else node)
    )
