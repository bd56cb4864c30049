"""Prunes unused columns so that they are not read, computed or sent, and merges or removes projections.

Pruning works top-down with the set of needed column ids. An operator may return more than is needed (a scan keeps the
columns of its filter), so consumers that read by position (set operations, subqueries, recursion, the client) get a
projection to exactly their columns. A scan of which no column is needed keeps its cheapest one, because a batch without
columns has no length. Follows CrateDB's ``LogicalPlan.pruneOutputsExcept``, ``RemoveRedundantEval`` and
``MergeFilterAndCollect``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import msgspec

from cratepy import limits
from cratepy.functions.table_functions import POSITION
from cratepy.model.plan.expressions import Column, Literal, Parameter, SubqueryValue
from cratepy.model.plan.relations import (
    MATCH_SOURCE_PREFIX,
    Aggregation,
    Apply,
    ExchangeInput,
    Filter,
    Item,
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
    ScanColumn,
    SeriesEvaluation,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    Values,
    WindowCalculation,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    column_ids,
    depth_of,
    expressions_of,
    map_items,
    map_relations,
    outer_references,
    output_ids,
    subexpressions,
    substitute,
    with_output,
)
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.data_types import DataType, TypeKind

Ids = frozenset[int]


def prune_columns(relation: Relation) -> Relation:
    """Remove the columns that are never read from the tree. Its output stays the same."""
    return with_output(prune(relation, output_ids(relation)), output_columns(relation))


def prune(relation: Relation, needed: Ids) -> Relation:
    """Remove unused columns from the tree. The result returns at least the ``needed`` columns, and possibly more."""
    match relation:
        case Scan():
            used = needed if relation.filter is None else needed | column_ids(relation.filter)
            return _prune_scan(relation, used)
        case KeyRead() | SystemScan():
            used = needed if relation.filter is None else needed | column_ids(relation.filter)
            return _with_columns(relation, _select_needed(relation.columns, used))
        case ExchangeInput():
            return _with_columns(relation, _select_needed(relation.columns, needed))
        case RowCount() | TableFunction() | RecursiveReference():
            return relation
        case Values():
            return _prune_values(relation, needed)
        case Filter():
            return with_children(relation, [prune(relation.child, needed | column_ids(relation.predicate))])
        case Project():
            return _prune_project(relation, needed)
        case ProjectSet():
            # Every call multiplies the rows, whether or not its column is needed.
            items = tuple(item for item in relation.items if item.id in needed or item.expression != POSITION)
            relation = relation if len(items) == len(relation.items) else ProjectSet(relation.child, items)
            used = column_ids(*(item.expression for item in items))
            return with_children(relation, [prune(relation.child, (needed & output_ids(relation.child)) | used)])
        case Aggregation():
            return _prune_aggregation(relation, needed)
        case WindowCalculation():
            return _prune_window(relation, needed)
        case Join():
            return _prune_join(relation, needed)
        case Apply():
            return _prune_apply(relation, needed)
        case Sort():
            used = column_ids(*(key.expression for key in relation.keys))
            return with_children(relation, [prune(relation.child, needed | used)])
        case Limit():
            return with_children(relation, [prune(relation.child, needed)])
        case SetOperation():
            return _prune_set_operation(relation, needed)
        case SeriesEvaluation():
            # The second stage has no expressions over its input, and reads all of it.
            used = column_ids(*expressions_of(relation))
            kept = [
                prune(child, used & output_ids(child) if relation.inputs else output_ids(child))
                for child in relation.children
            ]
            return with_children(relation, kept)
        case RecursiveQuery():
            return with_children(relation, [prune_columns(relation.base), prune_columns(relation.step)])


def _with_columns(
    relation: Scan | KeyRead | SystemScan | ExchangeInput, columns: tuple[ScanColumn, ...] | tuple[OutputColumn, ...]
) -> Relation:
    return relation if columns == relation.columns else msgspec.structs.replace(relation, columns=columns)


def _prune_scan(scan: Scan, needed: Ids) -> Relation:
    """Remove from a scan the columns that are not needed, and the matches that are neither required nor read.

    If no column is needed, a cheap one is kept. A match is a full-text or vector search of the scan.
    """
    required = {match.source for match in scan.matches if match.is_required}
    kept = tuple(column for column in scan.columns if column.id in needed)
    if not kept and scan.columns:
        # Every row satisfies a required match, so its column is free to produce; other matches and scores are not.
        free = [column for column in scan.columns if column.source in required]
        plain = [column for column in scan.columns if not column.source.startswith((MATCH_SOURCE_PREFIX, "_score"))]
        kept = _select_needed(tuple(free[:1] or plain or scan.columns), needed)
    sources = required.union(column.source for column in kept)
    if "_score" in sources:
        # No filter reads a match of plain columns. It exists only for its scores.
        sources.update(match.source for match in scan.matches if all(column.is_plain for column in match.columns))
    matches = tuple(match for match in scan.matches if match.source in sources)
    if len(matches) < len(scan.matches):
        scan = msgspec.structs.replace(scan, matches=matches)
    return _with_columns(scan, kept)


def _select_needed[AnyColumn: (ScanColumn, OutputColumn)](
    columns: tuple[AnyColumn, ...], needed: Ids
) -> tuple[AnyColumn, ...]:
    """Return the needed columns, or only the cheapest column if none is needed."""
    kept = tuple(column for column in columns if column.id in needed)
    return kept or tuple(sorted(columns, key=lambda column: _read_cost(column.type))[:1])


def _read_cost(data_type: DataType) -> int:
    """Return the approximate cost of reading a value of this type, in bytes."""
    if data_type.kind in (TypeKind.BOOLEAN, TypeKind.BYTE):
        return 1
    if data_type.is_numeric or data_type.is_timestamp or data_type.kind == TypeKind.DATE:
        return 8
    return (
        1_000
        if data_type.kind
        in (TypeKind.ARRAY, TypeKind.OBJECT, TypeKind.GEO_SHAPE, TypeKind.JSON, TypeKind.JSONB, TypeKind.BYTEA)
        else 100
    )


def _prune_values(values: Values, needed: Ids) -> Relation:
    """Drop the unneeded columns of VALUES, keeping at least one unless there is exactly one row."""
    if all(column.id in needed for column in values.columns):
        return values
    kept = [i for i, column in enumerate(values.columns) if column.id in needed]
    if not kept and len(values.rows) != 1:
        kept = [0]
    columns = tuple(values.columns[i] for i in kept)
    return Values(rows=tuple(tuple(row[i] for i in kept) for row in values.rows), columns=columns)


def _prune_project(project: Project, needed: Ids) -> Relation:
    """Drop the unneeded items of a projection, keeping at least one, and prune its child."""
    items = tuple(item for item in project.items if item.id in needed) or project.items[:1]
    child = prune(project.child, column_ids(*(item.expression for item in items)))
    if len(items) == len(project.items):
        return with_children(project, [child])
    return Project(child, items)


def _prune_aggregation(aggregation: Aggregation, needed: Ids) -> Relation:
    """Drop the unneeded aggregates and prune the child. Without keys, one aggregate is always kept."""
    aggregates = tuple(item for item in aggregation.aggregates if item.id in needed)
    if not aggregation.keys:
        aggregates = aggregates or aggregation.aggregates[:1]
    used = column_ids(*(item.expression for item in aggregation.keys + aggregates))
    child = prune(aggregation.child, used)
    if len(aggregates) == len(aggregation.aggregates):
        return with_children(aggregation, [child])
    return msgspec.structs.replace(aggregation, child=child, aggregates=aggregates)


def _prune_window(window: WindowCalculation, needed: Ids) -> Relation:
    """Drop the unneeded window functions, or the operator if none remains, and prune its child."""
    items = tuple(item for item in window.items if item.id in needed)
    used = column_ids(*(item.expression for item in items))
    child = prune(window.child, (needed & output_ids(window.child)) | used)
    if not items:
        return child
    return with_children(window, [child]) if len(items) == len(window.items) else WindowCalculation(child, items)


def _prune_join(join: Join, needed: Ids) -> Relation:
    """Prune both inputs to the needed columns and those of the join condition."""
    used = needed if join.condition is None else needed | column_ids(join.condition)
    left = prune(join.left, used & output_ids(join.left))
    return with_children(join, [left, prune(join.right, used & output_ids(join.right))])


def _prune_apply(apply: Apply, needed: Ids) -> Relation:
    """Prune both sides of an Apply, or remove the subquery if its value is not read."""
    if apply.id not in needed:
        return prune(apply.left, needed & output_ids(apply.left))
    used = needed | outer_references(apply.right) | column_ids(*expressions_of(apply))
    right = prune(apply.right, frozenset()) if apply.kind == "exists" else prune_columns(apply.right)
    return with_children(apply, [prune(apply.left, used & output_ids(apply.left)), right])


def _prune_set_operation(operation: SetOperation, needed: Ids) -> Relation:
    """Drop the unneeded columns of a UNION ALL. Other set operations keep all, because they compare whole rows."""
    if operation.kind != "union_all":
        return with_children(operation, [prune_columns(child) for child in operation.children])
    kept = [i for i, column in enumerate(operation.columns) if column.id in needed] or [0]
    if not operation.columns:
        kept = []
    new = []
    for child in operation.children:
        wanted = [output_columns(child)[i] for i in kept]
        new.append(with_output(prune(child, frozenset(column.id for column in wanted)), wanted))
    if len(kept) == len(operation.columns):
        return with_children(operation, new)
    columns = tuple(operation.columns[i] for i in kept)
    return SetOperation(kind=operation.kind, children=tuple(new), columns=columns)


# --- projections -----------------------------------------------------------------------------------------------------


def merge_projects(relation: Relation) -> Relation:
    """Merge a projection into the projection or aggregation above it.

    This is skipped if it would evaluate an expression twice, move a volatile one, or nest expressions too deeply.
    """

    def change(operator: Relation) -> Relation:
        match operator:
            case Project(child=Project() as inner) if _may_inline(inner.items, operator.items):
                return Project(inner.child, _inline_items(operator.items, inner.items))
            case Aggregation(child=Project() as inner) if _may_inline(
                inner.items, (*operator.keys, *operator.aggregates)
            ):
                keys, aggregates = (
                    _inline_items(operator.keys, inner.items),
                    _inline_items(operator.aggregates, inner.items),
                )
                return msgspec.structs.replace(operator, child=inner.child, keys=keys, aggregates=aggregates)
            case _:
                return operator

    return map_relations(relation, change)


def _inline_items(items: tuple[Item, ...], inner: tuple[Item, ...]) -> tuple[Item, ...]:
    """Return ``items`` with each reference to a column of ``inner`` replaced by that column's expression."""
    values = {item.id: item.expression for item in inner}
    return map_items(items, lambda expression: substitute(expression, values))


def _may_inline(inner: tuple[Item, ...], outer: Sequence[Item]) -> bool:
    """Return True if the ``inner`` items can be substituted into ``outer`` safely and without repeating work."""
    uses = Counter(n.id for item in outer for n in subexpressions(item.expression) if isinstance(n, Column))
    computed = [item for item in inner if not isinstance(item.expression, Column | Literal | Parameter | SubqueryValue)]
    if any(uses[item.id] > 1 or is_volatile(item.expression) for item in computed):
        return False
    depths = {item.id: depth_of(item.expression) for item in computed}
    for item in outer if computed else ():
        added = max((depths.get(column_id, 1) for column_id in column_ids(item.expression)), default=1) - 1
        depth = 1 if not added else depth_of(item.expression)
        if depth > 1 and depth + added > limits.MERGED_EXPRESSION_DEPTH_MAX:
            return False
    return True


def remove_redundant_projects(relation: Relation) -> Relation:
    """Remove projections that return exactly their input columns."""

    def change(operator: Relation) -> Relation:
        if not isinstance(operator, Project):
            return operator
        incoming = output_columns(operator.child)
        same = len(incoming) == len(operator.items) and all(
            isinstance(item.expression, Column)
            and item.id == item.expression.id == column.id
            and item.name == column.name
            for item, column in zip(operator.items, incoming, strict=True)
        )
        return operator.child if same else operator

    return map_relations(relation, change)
