"""Describes how a generated partition column, such as ``date_trunc('day', ts)``, follows from another column.

Partition pruning uses this to turn a condition on that column into one on the partition values, and a write to
see from the least and the greatest value that all its rows belong to one partition.

For example, ``ts >= '2024-03-05 10:00'`` can only match the partitions from March 5 on. ``GeneratedPartition.bound``
computes that day. This needs a *monotone* expression: one that never decreases when the column increases.
"""

from __future__ import annotations

import functools
from typing import Any, Final

from cratepy.errors import CrateError
from cratepy.functions.evaluate import PreparedExpression, prepare_expression
from cratepy.functions.registry import declaration_of
from cratepy.functions.scalar.time.datetimes import offset_change_ms
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.model.plan.plans import NO_STATEMENT
from cratepy.model.plan.relations import PartitionColumn
from cratepy.model.plan.walk import expression_key, has_columns, subexpressions
from cratepy.plan_analysis.volatility import is_foldable
from cratepy.resources.caches import Cache, CacheName
from cratepy.support.records import dataclass
from cratepy.types.data_types import DATETIME_KINDS, INTEGER_KINDS, TypeKind

#: The generated partition columns whose analysis a node keeps for pruning.
PARTITION_EXPRESSIONS_CACHED_MAX: Final = 256
#: The starts of partitions for which it is remembered whether their time zone's clocks change then.
PARTITION_STARTS_CACHED_MAX: Final = 8_192
#: Earlier versions gave other results for some calls of these functions, and rows may be in partitions of those values.
_REDEFINED: Final = frozenset({"to_char", "timezone", "_number_to_char", "_interval_times"})


@dataclass(frozen=True, slots=True, kw_only=True)
class GeneratedPartition:
    """The expression of a partition column that is generated from exactly one other column."""

    expression: Expression
    prepared: PreparedExpression
    #: The column that the expression reads. Its id is the column's oid.
    column: Column
    #: True if the expression gives the same result now as when any stored row was written.
    is_stable: bool
    is_monotone: bool
    #: The time zones of the expression's ``date_trunc`` calls.
    zones: tuple[str, ...]

    def evaluate(self, value: Any) -> tuple[Any] | None:
        """Return the partition value for this value of the column, in a tuple, or None if computing it fails."""
        return _try_evaluate(self.prepared, {self.column.id: value})

    @property
    def is_one_truncation(self) -> bool:
        """True if the expression is one call that makes a timestamp of a timestamp, apart from casts between those."""
        parts = [part for part in subexpressions(self.expression) if has_columns(part)]
        return all(part.type.is_timestamp for part in parts) and sum(isinstance(part, Call) for part in parts) == 1

    def may_overlap_earlier(self, start: int) -> bool:
        """Return True if clocks change near the start of a partition, so that its times may mix with earlier ones.

        An expression with time zones must be ``is_one_truncation``.
        """
        return any(_changes_offset(zone, start // self.expression.type.unit.per_millisecond) for zone in self.zones)

    def bound(self, value: Any, *, is_lower: bool) -> Any:
        """Return the least partition value of the rows from ``value`` on, or the greatest of those up to it.

        Return None if that is unknown. ``date_trunc`` in a time zone decreases when clocks go back over midnight or
        over a full hour. Near a change of the zone's offset the bound therefore also covers the rows within twice that
        change.
        """
        if not self.is_monotone:
            return None
        per_ms = self.column.type.unit.per_millisecond
        margin = 2 * per_ms * max([offset_change_ms(zone, value // per_ms) for zone in self.zones], default=0)
        points = [value, value - margin if is_lower else value + margin] if margin else [value]
        images: list[Any] = [image[0] if (image := self.evaluate(point)) else None for point in points]
        return None if None in images else (min if is_lower else max)(images)


#: The descriptions so far, by the key of their expression. Every query of a partitioned table needs them.
_described: Final = Cache[bytes, GeneratedPartition | None](CacheName.PARTITIONS, PARTITION_EXPRESSIONS_CACHED_MAX)


def describe_generated(partition: PartitionColumn) -> GeneratedPartition | None:
    """Describe a partition column, or return None unless it is generated from exactly one column."""
    return None if partition.generated is None else describe_expression(partition.generated)


def describe_expression(generated: Expression) -> GeneratedPartition | None:
    """Describe the expression of a partition column, or return None unless it reads exactly one column."""
    return _described.get_or_build(expression_key(generated), lambda: (_describe(generated), 1))


def _describe(generated: Expression) -> GeneratedPartition | None:
    parts = list(subexpressions(generated))
    columns = {part.id: part for part in parts if isinstance(part, Column)}
    if len(columns) != 1:
        return None
    calls = [part for part in parts if isinstance(part, Call)]
    is_monotone = _is_monotone(generated)
    zoned = [call for call in calls if is_monotone and call.function == "date_trunc" and len(call.arguments) == 3]
    zones = [_try_evaluate(prepare_expression(call.arguments[1]), {}) for call in zoned]
    return GeneratedPartition(
        expression=generated,
        prepared=prepare_expression(generated),
        column=columns.popitem()[1],
        is_stable=is_foldable(generated) and not any(call.function in _REDEFINED for call in calls),
        is_monotone=is_monotone,
        zones=tuple(zone[0] for zone in zones if zone is not None and zone[0] is not None),
    )


@functools.lru_cache(maxsize=PARTITION_STARTS_CACHED_MAX)
def _changes_offset(zone: str, time_ms: int) -> bool:
    return offset_change_ms(zone, time_ms) > 0


def _try_evaluate(evaluate: PreparedExpression, row: dict[int, Any]) -> tuple[Any] | None:
    """Return the expression's value for the row, in a tuple, or None if computing it fails."""
    try:
        return (evaluate(row, NO_STATEMENT),)
    except CrateError:
        return None


def _is_monotone(generated: Expression) -> bool:
    """Return True if the expression is non-decreasing in its column, and NULL only where the column is.

    Changes of a time zone's offset are the exception, which :meth:`GeneratedPartition.bound` allows for.
    """
    match generated:
        case Column():
            return True
        case Cast(argument=argument, is_try=False):
            kinds = {generated.type.kind, argument.type.kind}
            keeps_order = kinds <= INTEGER_KINDS | DATETIME_KINDS or kinds <= INTEGER_KINDS | {TypeKind.DOUBLE}
            return keeps_order and _is_monotone(argument)
        case Call(function="op_/", arguments=(argument, Literal(value=int(divisor)))) if divisor > 0:
            return argument.type.kind in INTEGER_KINDS | DATETIME_KINDS and _is_monotone(argument)
        case Call(function=function, arguments=arguments) if (
            index := declaration_of(function).monotonic_argument
        ) is not None:
            changing = arguments[index]
            others = [argument for argument in arguments if argument is not changing]
            return all(not has_columns(other) and is_foldable(other) for other in others) and _is_monotone(changing)
        case _:
            return False
