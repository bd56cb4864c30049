"""Makes a query compute its sums of floats once, if it has the same aggregation in several places.

The last digits of such a sum depend on the order of its terms, which differs between evaluations. A query that reads a
view twice and compares its sums, as it does to find the best row of each group, would lose rows. So the aggregation is
materialized, as a WITH query is, with the aggregates of all of its readers::

    SELECT shop FROM sales GROUP BY shop
    HAVING sum(x) = (SELECT max(total) FROM (SELECT sum(x) AS total, count(*) FROM sales GROUP BY shop) AS t)

Both aggregations become scans of one result with the columns shop, sum(x) and count(*). The same is done for window
functions, and for rollups, whose changed buckets are aggregated when they are read.

Sharing must not add an error, so a query that fails because of its shared sums runs once more with a plan that shares
nothing.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from cratepy.functions.aggregate.frame_aggregates import FLOAT_AGGREGATES
from cratepy.model.catalog.names import RelationName
from cratepy.model.plan.expressions import Aggregate, Call, Column, Expression, Window, conjuncts
from cratepy.model.plan.relations import (
    Aggregation,
    Filter,
    Item,
    MaterializedScan,
    Project,
    Relation,
    Scan,
    ScanColumn,
    SetOperation,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.renumbering import renumber_columns
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    item_reference,
    largest_id,
    operators,
    reference,
    substitute,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.repeatability import is_volatile_relation
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.materialized import Definition, list_in_reading_order
from cratepy.sql.plan.subqueries import is_self_contained
from cratepy.sql.plan.unification import unify
from cratepy.support.records import dataclass
from cratepy.types.data_types import BOOLEAN, FLOAT_KINDS, TypeKind

_SMALL_INTEGERS: Final = frozenset({TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER})
#: Stands for the query itself among the numbers of its materialized relations.
_QUERY: Final = -1


@dataclass(frozen=True, slots=True)
class _Use:
    """An operator with inexact results, as the rows that it may share and the conditions on their keys."""

    operator: Relation
    rows: Relation
    conditions: Sequence[Expression]
    inexact_ids: frozenset[int]


@dataclass(frozen=True, slots=True)
class _Reader:
    """A use of shared rows. See :class:`~cratepy.sql.plan.unification.Unified` for ``ids`` and ``requirements``."""

    use: _Use
    ids: Mapping[int, int]
    requirements: Sequence[Expression]


def share_repeated_sums(
    query: Relation, definitions: Sequence[Definition], is_rollup: Callable[[Scan], bool]
) -> tuple[Relation, Sequence[Definition]]:
    """Return the query and the definitions of its materialized relations, with one more for each repeated sum."""
    numbers = list_in_reading_order([query], definitions)
    trees = {_QUERY: query} | {number: definitions[number].relation for number in numbers}
    found = list(definitions)
    # The inexact columns of the operators that are not considered again. Each round settles at least two.
    settled: set[int] = set()
    while len(uses := [*_list_uses(trees.values(), is_rollup, settled)]) > 1:
        if (repeated := _find_repeated(uses)) is None:
            break
        shared, readers = repeated
        new_id = itertools.count(max(map(largest_id, trees.values())) + 1).__next__
        replacements = {id(reader.use.operator): _read(shared, len(found), reader, new_id) for reader in readers}
        trees = {number: _replace_operators(tree, replacements) for number, tree in trees.items()}
        trees[len(found)] = shared
        found.append(Definition(shared, is_shared_by_planner=True, key_ids=_find_key_ids(shared)))
        for tree in (shared, *replacements.values()):
            outermost = next(_list_uses([tree], is_rollup, set()), None)
            settled |= outermost.inexact_ids if outermost else set()
    for number in trees.keys() - {_QUERY}:
        found[number] = found[number].with_relation(trees[number])
    return trees[_QUERY], found


def _list_uses(trees: Iterable[Relation], is_rollup: Callable[[Scan], bool], settled: set[int]) -> Iterator[_Use]:
    for operator in (operator for tree in trees for operator in operators(tree)):
        match operator:
            case Aggregation(aggregates=items) | WindowCalculation(items=items):
                inexact = frozenset(item.id for item in items if _is_inexact(item.expression))
            case Scan() if is_rollup(operator):
                inexact = frozenset(column.id for column in operator.columns if column.type.kind in FLOAT_KINDS)
            case _:
                continue
        if inexact and not inexact & settled:
            yield _Use(operator, *_lift_key_conditions(operator), inexact)


def _is_inexact(call: Expression) -> bool:
    """Return True for an aggregate or a window function whose last digits depend on the order of its rows."""
    assert isinstance(call, Aggregate | Window)
    if call.function == "avg" and call.arguments[0].type.kind in _SMALL_INTEGERS:
        return False  # A double holds their sum exactly.
    return (call.function in FLOAT_AGGREGATES or call.function == "_covariance") and call.type.kind in FLOAT_KINDS


def _lift_key_conditions(operator: Relation) -> tuple[Relation, Sequence[Expression]]:
    """Return an aggregation without the conditions of its WHERE that drop whole groups, and those conditions."""
    if not isinstance(operator, Aggregation) or not isinstance(where := operator.child, Filter):
        return operator, ()
    # Equal floats, numerics and intervals form one group, although a condition can tell them apart.
    keys = {
        key.expression.id: item_reference(key)
        for key in operator.keys
        if isinstance(key.expression, Column) and _has_one_form(key.expression)
    }
    lifted: list[Expression] = []
    kept: list[Expression] = []
    for condition in conjuncts(where.predicate):
        ids = column_ids(condition)
        is_of_keys = ids and ids <= keys.keys() and not is_volatile(condition) and not may_fail(condition)
        (lifted if is_of_keys else kept).append(condition)
    # A condition may be there to keep out the rows for which something else fails.
    arguments = (part for item in operator.aggregates for part in getattr(item.expression, "arguments", ()))
    if not lifted or any(map(may_fail, (*kept, *arguments, *(key.expression for key in operator.keys)))):
        return operator, ()
    rows = replace(operator, child=Filter(where.child, conjunction(kept)) if kept else where.child)
    return rows, [substitute(condition, keys) for condition in lifted]


def _has_one_form(key: Column) -> bool:
    return key.type.is_integer or key.type.is_timestamp or key.type.kind in (TypeKind.TEXT, TypeKind.BOOLEAN)


def _find_repeated(uses: Sequence[_Use]) -> tuple[Relation, list[_Reader]] | None:
    """Return the largest rows that several uses share, and their readers. What is inside them is then read once."""
    # Only trees with the same kinds of operators over the same tables can be shared, so only those are compared.
    by_shape: dict[tuple[object, ...], list[_Use]] = {}
    for use in uses:
        steps = (step.table_uuid if isinstance(step, Scan) else type(step) for step in operators(use.rows))
        by_shape.setdefault(tuple(steps), []).append(use)
    repeated_shapes = [shape for shape, alike in by_shape.items() if len(alike) > 1]
    for shape in sorted(repeated_shapes, key=len, reverse=True):
        alike = [use for use in by_shape[shape] if is_self_contained(use.rows) and not is_volatile_relation(use.rows)]
        for index, first in enumerate(alike):
            shared = first.rows
            shared_inexact_ids = set(first.inexact_ids)
            readers = [_Reader(first, {column.id: column.id for column in output_columns(shared)}, ())]
            for use in alike[index + 1 :]:
                unified = unify(shared, use.rows)
                if not unified:
                    continue
                inexact_ids = {unified.ids[column_id] for column_id in use.inexact_ids}
                # Two readers of sum(x) have to agree. A reader of sum(x) and one of sum(y) need not share their rows.
                if shared_inexact_ids & inexact_ids:
                    shared = unified.relation
                    shared_inexact_ids |= inexact_ids
                    readers.append(_Reader(use, unified.ids, unified.conditions))
            if len(readers) > 1:
                return shared, readers
    return None


def _read(shared: Relation, number: int, reader: _Reader, new_id: Callable[[], int]) -> Relation:
    """Return the relation that takes the place of a reader's operator, and has the same columns."""
    use, columns = reader.use, output_columns(reader.use.operator)
    scanned = {
        column.id: ScanColumn(new_id(), column.name, column.type, str(position))
        for position, column in enumerate(output_columns(shared))
    }
    rows: Relation = MaterializedScan(table=RelationName("", "shared"), columns=tuple(scanned.values()), number=number)
    values = {column.id: reference(scanned[reader.ids[column.id]]) for column in columns}
    if conditions := [*reader.requirements, *(substitute(condition, values) for condition in use.conditions)]:
        rows = Filter(rows, conjunction(conditions))
    if not reader.requirements:
        return Project(rows, tuple(Item(column.id, column.name, values[column.id]) for column in columns))
    # The values of the parameters decide which of the two branches has rows.
    differs = Call("op_not", (conjunction(reader.requirements),), BOOLEAN)
    separate = renumber_columns(use.operator, new_id)
    separate = with_children(separate, [Filter(child, differs) for child in children(separate)])
    rows = Project(rows, tuple(Item(new_id(), column.name, values[column.id]) for column in columns))
    return SetOperation(kind="union_all", children=(rows, Filter(separate, differs)), columns=columns)


def _replace_operators(tree: Relation, replacements: Mapping[int, Relation]) -> Relation:
    """Replace the operators whose ``id()`` is a key of ``replacements``."""
    return replacements.get(id(tree)) or with_children(
        tree, [_replace_operators(child, replacements) for child in children(tree)]
    )


def _find_key_ids(shared: Relation) -> frozenset[int]:
    """Return the columns whose conditions the optimizer can move below the operator."""
    match shared:
        case Aggregation():
            return frozenset(key.id for key in shared.keys)
        case WindowCalculation():
            windows = (item.expression for item in shared.items if isinstance(item.expression, Window))
            partitions = ({key.id for key in window.partition_by if isinstance(key, Column)} for window in windows)
            return frozenset(set.intersection(*partitions))
        case _:
            return frozenset(column.id for column in output_columns(shared) if column.type.kind not in FLOAT_KINDS)
