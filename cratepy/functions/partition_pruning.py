"""Prunes the partitions of a scan by their partition values, before any shard is read.

Conditions on the PARTITIONED BY columns are evaluated for each partition. A condition on another column also counts if
a partition column is generated from it. With ``month GENERATED ALWAYS AS date_trunc('month', ts)``, the rows with ``ts
>= '2024-05-17'`` are in partitions with ``month >= '2024-05-01'``, because date_trunc is monotonic.

All other conditions keep every partition. Parameters prune nothing at compile time, but do once the statement runs.
Modelled on CrateDB's ``PartitionResolver`` and ``GeneratedColumnExpander``.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Sequence
from functools import reduce
from typing import Any, Final

from cratepy.errors import CrateError
from cratepy.functions.evaluate import NO_COLUMNS
from cratepy.functions.evaluate import evaluate_expression as evaluated
from cratepy.functions.generated_partitions import describe_generated
from cratepy.functions.scalar.arrays import flatten_array
from cratepy.functions.scalar.operators import array_depth
from cratepy.functions.time_buckets import as_time_bucket
from cratepy.functions.volatility import is_foldable, is_volatile
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.partitions import parse_key_string, partitions_of
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import MIRRORED_COMPARISONS, Call, Cast, Column, Expression, InList, Literal
from cratepy.model.plan.plans import NO_STATEMENT, StatementContext
from cratepy.model.plan.relations import PartitionColumn, Scan
from cratepy.model.plan.rollup_reads import as_placeholder
from cratepy.model.plan.walk import column_ids, has_columns, subexpressions
from cratepy.types.cast_rules import keeps_ticks
from cratepy.types.data_types import (
    BOOLEAN,
    DATETIME_KINDS,
    INTEGER_KINDS,
    TypeKind,
)

#: A partition: its SQL values in the order of the PARTITIONED BY columns, followed by its uuid.
PartitionEntry = tuple[Any, ...]
#: A function that returns the partitions which may hold matching rows, in their original order.
Pruner = Callable[[Sequence[PartitionEntry]], Sequence[PartitionEntry]]

#: The type kinds that Python compares as SQL does, and whose equal values behave alike in every function.
_PLAIN: Final = INTEGER_KINDS | DATETIME_KINDS | {TypeKind.TEXT, TypeKind.BOOLEAN}
_COMPARISONS: Final[dict[str, Callable[[Any, Any], bool]]] = {
    "op_=": operator.eq,
    "op_<": operator.lt,
    "op_<=": operator.le,
    "op_>": operator.gt,
    "op_>=": operator.ge,
}
#: The negation of each comparison.
_OPPOSITE: Final = {"op_<": "op_>=", "op_<=": "op_>", "op_>": "op_<=", "op_>=": "op_<"}


def remaining_partitions(state: ClusterState, scan: Scan, context: StatementContext | None = None) -> list[str]:
    """Return the uuids of the partitions, except closed ones, that may hold rows matching the scan's filter.

    Without ``context``, only the parts of the filter that can be computed at compile time prune.
    Raise OperationOnInaccessibleRelation if a table block forbids reading one of the partitions.
    """
    entries = _partition_entries(state, scan.table_uuid, scan.partition_columns)
    choice = None if scan.filter is None else _PrunerBuilder(scan, context).build(scan.filter)
    found = []
    for entry in entries if choice is None else choice(entries):
        uuid = entry[-1]
        own = state.tables[uuid].definition
        if not own.is_closed:
            check_blocks(own, "READ")
            found.append(uuid)
    return found


def filters_whole_partitions(scan: Scan) -> bool:
    """Return True if the scan has no filter, or a deterministic one that reads only partition columns.

    Such a scan matches either all rows of a partition or none.
    """
    if scan.filter is None:
        return True
    named = column_ids(scan.filter)
    return named <= _partition_column_indexes(scan).keys() and not is_volatile(scan.filter)


def whole_partitions(state: ClusterState, scan: Scan, context: StatementContext) -> list[str]:
    """Return the uuids of the partitions in which the filter matches every row.

    The scan must satisfy :func:`filters_whole_partitions`. Errors of the filter are raised.
    """
    by_id, found = _partition_column_indexes(scan), []
    for entry in _partition_entries(state, scan.table_uuid, scan.partition_columns):
        row = {column_id: entry[index] for column_id, index in by_id.items()}
        if scan.filter is None or evaluated(scan.filter, row, context) is True:
            found.append(entry[-1])
    return found


def partitions_before(
    state: ClusterState, table_uuid: str, columns: Sequence[PartitionColumn], time: ColumnDefinition, bound_ms: int
) -> list[str] | None:
    """Return the uuids of the partitions in which every row's ``time`` column is before ``bound_ms``.

    Returns None if the partition values imply nothing about that column.
    """
    bounds, ticks = {}, bound_ms * time.type.unit.per_millisecond
    for index, column in enumerate(columns):
        if column.source == f"c{time.oid}":
            bounds[index] = ticks
        elif (derived := describe_generated(column)) and derived.is_monotone and derived.column.id == time.oid:
            bounds[index] = derived.bound(ticks, is_lower=True)
    if not bounds:
        return None
    return [
        entry[-1]
        for entry in _partition_entries(state, table_uuid, columns)
        if any(None not in (entry[index], bound) and entry[index] < bound for index, bound in bounds.items())
    ]


def _partition_column_indexes(scan: Scan) -> dict[int, int]:
    """Map the id of each partition column that the scan reads to its index among the PARTITIONED BY columns."""
    places = {column.source: index for index, column in enumerate(scan.partition_columns)}
    return {column.id: places[column.source] for column in scan.columns if column.source in places}


def _partition_entries(
    state: ClusterState, table_uuid: str, columns: Sequence[PartitionColumn]
) -> Sequence[PartitionEntry]:
    """Return the table's partitions as tuples of their values and their uuid."""
    partitions = partitions_of(state, table_uuid)
    if partitions.by_values and not partitions.entries:
        # Built on first use and cached. The types of partition columns never change.
        kinds = [column.type for column in columns]
        partitions.entries[:] = [
            (*(parse_key_string(text, kind) for text, kind in zip(texts, kinds, strict=True)), uuid)
            for texts, uuid in partitions.by_values.items()
        ]
    return partitions.entries


class _PrunerBuilder:
    """Translates the filter of one scan into a pruner of partitions."""

    def __init__(self, scan: Scan, context: StatementContext | None) -> None:
        self._context = context
        self._sources = {column.id: column.source for column in scan.columns}
        self._columns = scan.partition_columns
        self._places = _partition_column_indexes(scan)

    def build(self, expression: Expression) -> Pruner | None:
        """Return a pruner that keeps the partitions in which the expression may be true, or None if it
        rules out none.
        """
        match expression:
            case Call(function="op_and", arguments=parts):
                return _combine_and(map(self.build, parts))
            case Call(function="op_or", arguments=parts):
                return _combine_or(map(self.build, parts))
            case Call(function="op_not", arguments=(argument,)):
                return self._build_negated(argument) or self._build_by_evaluation(expression)
            case Call(function="op_is_true" | "ignore3vl", arguments=(argument,)):
                return self.build(argument)
            case Call(function=function, arguments=(one, other)) if function in _COMPARISONS:
                return (
                    self._build_comparison(function, one, other)
                    or self._build_comparison(MIRRORED_COMPARISONS[function], other, one)
                    or self._build_by_evaluation(expression)
                )
            case InList(operand=operand, items=items) if as_time_bucket(operand):
                choices = (self._build_comparison("op_=", operand, item) for item in items)
                return _combine_or(choices) or self._build_by_evaluation(expression)
            case InList(operand=operand, items=items):
                return self._build_in_list(
                    operand, [constant_value(item, self._context) for item in items]
                ) or self._build_by_evaluation(expression)
            case Call(function="op_any_=", arguments=(operand, array)):
                values = constant_value(array, self._context)
                if values is None or not isinstance(values[0], list):
                    return self._build_by_evaluation(expression)
                elements = flatten_array(values[0], array_depth(array.type))
                return self._build_in_list(operand, [[element] for element in elements]) or self._build_by_evaluation(
                    expression
                )
            case _:
                return self._build_by_evaluation(expression)

    def _build_negated(self, expression: Expression) -> Pruner | None:
        """Return a pruner that keeps the partitions in which the expression may be false, or None if it
        rules out none.
        """
        match expression:
            case Call(function="op_and", arguments=parts):
                return _combine_or(map(self._build_negated, parts))
            case Call(function="op_or", arguments=parts):
                return _combine_and(map(self._build_negated, parts))
            case Call(function="op_not", arguments=(argument,)):
                return self.build(argument)
            case Call(function=function, arguments=arguments) if function in _OPPOSITE:
                return self.build(Call(_OPPOSITE[function], arguments, BOOLEAN))
            case _:
                return self._build_by_evaluation(Call("op_not", (expression,), BOOLEAN))

    def _build_comparison(self, function: str, one: Expression, other: Expression) -> Pruner | None:
        """Return a pruner for ``column <function> constant``, or None if the comparison rules out no partition.

        That is so if the operands are not of that form, or the column implies nothing about the partition columns. A
        time bucket may stand for a column from which a partition column is generated.
        """
        if (bucket := as_time_bucket(one)) is not None and bucket.column.id not in self._places:
            known = constant_value(other, self._context) if other.type.kind == one.type.kind else None
            if known is None or known[0] is None:
                return None
            bounds = zip(("op_>=", "op_<="), bucket.column_bounds(function, known[0]), strict=True)
            return _combine_and(
                self._build_implied(f, bucket.column, bound) for f, bound in bounds if bound is not None
            )
        column = _unwrap_column(one)
        if column is None or not _is_directly_comparable(column, one, other):
            return None
        if (known := constant_value(other, self._context)) is None:
            return None
        if known[0] is None:
            return _keep_none
        if column.id in self._places:
            return _keep_compared(self._places[column.id], _COMPARISONS[function], known[0])
        return self._build_implied(function, column, known[0])

    def _build_implied(self, function: str, column: Column, value: Any) -> Pruner | None:
        """Return the pruner that a comparison of a column implies for the partition columns generated
        from it, or None.
        """
        choices: list[Pruner | None] = []
        for index, partition in enumerate(self._columns):
            derived = describe_generated(partition)
            if derived is None or not derived.is_stable or f"c{derived.column.id}" != self._sources.get(column.id):
                continue
            if function == "op_=":
                image = derived.evaluate(value)
                choices.append(None if image is None else _keep_equal(index, image[0]))
            else:
                # Even a strict bound may share its partition with matching values, so the comparison is inclusive.
                is_lower = function in ("op_>", "op_>=")
                bound = derived.bound(value, is_lower=is_lower)
                if bound is not None:
                    choices.append(_keep_compared(index, operator.ge if is_lower else operator.le, bound))
        return _combine_and(choices)

    def _build_in_list(self, operand: Expression, items: Sequence[Sequence[Any] | None]) -> Pruner | None:
        """Return a pruner for ``operand IN (items)``, or None if the test rules out no partition.

        The operand must be a partition column or a column from which one is generated. Each item is a 1-tuple of a
        constant, or None if its value is unknown, which prevents pruning.
        """
        column = _unwrap_column(operand)
        if column is None or not _is_directly_comparable(column, operand, operand) or None in items:
            return None
        wanted = [item[0] for item in items if item is not None and item[0] is not None]
        if column.id in self._places:
            index, allowed = self._places[column.id], frozenset(wanted)
            return lambda entries: [entry for entry in entries if entry[index] in allowed]
        return _combine_or(self._build_implied("op_=", column, value) for value in wanted)

    def _build_by_evaluation(self, expression: Expression) -> Pruner | None:
        """Return a pruner that evaluates the expression for each partition and keeps it on True or an error.

        Return None unless the expression reads at least one column, reads only partition columns and can be computed
        now.
        """
        named = column_ids(expression) if self._places else frozenset()
        if not named or not named <= self._places.keys() or not _is_computable(expression, self._context):
            return None
        if any(map(as_placeholder, subexpressions(expression))):
            return None  # The times that a rollup recomputes are not known yet.
        places = {column_id: self._places[column_id] for column_id in named}
        context = self._context or NO_STATEMENT

        def may_be_true(entry: PartitionEntry) -> bool:
            try:
                return evaluated(expression, {key: entry[index] for key, index in places.items()}, context) is True
            except CrateError:
                return True  # Keep the partition, so that the error is raised only if it has rows.

        return lambda entries: [entry for entry in entries if may_be_true(entry)]


def constant_value(expression: Expression, context: StatementContext | None) -> tuple[Any] | None:
    """Return the value of a constant expression in a 1-tuple, or None if it cannot be computed yet or raises."""
    if isinstance(expression, Literal):
        return (expression.value,)
    if has_columns(expression) or not _is_computable(expression, context):
        return None
    try:
        return (evaluated(expression, NO_COLUMNS, context or NO_STATEMENT),)
    except CrateError:
        return None


def _is_computable(expression: Expression, context: StatementContext | None) -> bool:
    """Return True if the expression may be evaluated now.

    While a statement runs it must not be volatile. At compile time, without a context, it must be foldable.
    """
    return is_foldable(expression) if context is None else not is_volatile(expression)


def _combine_and(choices: Iterable[Pruner | None]) -> Pruner | None:
    """Combine pruners with AND, ignoring those that are None. Return None if all are."""
    known = [choice for choice in choices if choice is not None]
    if len(known) < 2:
        return known[0] if known else None
    return lambda entries: reduce(lambda left, choice: choice(left), known, entries)


def _combine_or(choices: Iterable[Pruner | None]) -> Pruner | None:
    """Combine pruners with OR. Return None if any of them is None."""
    found = list(choices)
    known = [choice for choice in found if choice is not None]
    if len(known) < len(found):
        return None

    def choose(entries: Sequence[PartitionEntry]) -> Sequence[PartitionEntry]:
        kept = {entry[-1] for choice in known for entry in choice(entries)}
        return [entry for entry in entries if entry[-1] in kept]

    return choose


def _keep_none(_entries: Sequence[PartitionEntry]) -> Sequence[PartitionEntry]:
    """Prune every partition."""
    return ()


def _keep_compared(index: int, compare: Callable[[Any, Any], bool], bound: Any) -> Pruner:
    """Return a pruner that keeps the partitions whose value at the index is non-NULL and satisfies ``compare(value,
    bound)``.
    """
    return lambda entries: [e for e in entries if (value := e[index]) is not None and compare(value, bound)]


def _keep_equal(index: int, image: Any) -> Pruner:
    """Return a pruner that keeps the partitions whose value at the index equals the given one. NULL matches NULL."""
    return lambda entries: [entry for entry in entries if entry[index] == image]


def _unwrap_column(expression: Expression) -> Column | None:
    """Return the column inside any casts that keep its numeric value, or None if the expression is something else."""
    while isinstance(expression, Cast) and not expression.is_try:
        kinds = {expression.type.kind, expression.argument.type.kind}
        if not (kinds <= INTEGER_KINDS or keeps_ticks(expression.argument.type, expression.type)):
            return None
        expression = expression.argument
    return expression if isinstance(expression, Column) else None


def _is_directly_comparable(column: Column, one: Expression, other: Expression) -> bool:
    """Return True if both operands can be compared with the column's values in Python without a conversion."""
    kinds = {column.type.kind, one.type.kind, other.type.kind}
    return column.type.length is None and (
        kinds <= INTEGER_KINDS or kinds <= DATETIME_KINDS or (len(kinds) == 1 and kinds <= _PLAIN)
    )
