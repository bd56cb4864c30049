"""Finds the hidden columns that hold a value of a rollup, including those from before its source was widened.

A widening changes the types of the values, and can change their functions and constants too. Each value then gets a new
column, and the rows that were written earlier keep theirs. Two things connect the columns of a value: the stem of their
names, and their *roles*. A role is a place in the view's query, which no widening changes::

    mean/sum(v)/0   the first sum over ``v`` among the partial aggregates of the view's column ``mean``
    /1              the second group key

The role of an aggregate that has partial aggregates consists of its function and their roles.
"""

from __future__ import annotations

import dataclasses
import itertools
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from cratepy.errors import TypeMismatch
from cratepy.functions.aggregate.moments import is_mean_refinement
from cratepy.functions.aggregate.partial import split_aggregate
from cratepy.model.catalog.rollups import BUCKET_COLUMN
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.plan.expressions import Aggregate, Column, Expression
from cratepy.model.plan.walk import subexpressions
from cratepy.sql.plan.rollups.definition import Rollup, StoredValue, canonical_key
from cratepy.types.data_types import BIGINT, DOUBLE

#: Separates the parts of the role of a whole aggregate. No name of a column has it.
_JOINT: Final = "\0"


def assign_columns(rollup: Rollup) -> Rollup:
    """Return the rollup with the roles of its values, and with a new name for each whose column has another type."""
    roles: dict[bytes, list[str]] = {}
    for role, expression in _list_roles(rollup):
        roles.setdefault(canonical_key(expression), []).append(role)

    def assign(values: Mapping[bytes, StoredValue]) -> dict[bytes, StoredValue]:
        assigned = {}
        for key, value in values.items():
            named = dataclasses.replace(value, roles=tuple(roles.get(key, ())))
            # A name tells only the kind of its type, which is the same for all arrays, for example.
            while named.stem != BUCKET_COLUMN and _has_other_type(rollup.table.column(named.column_name), named):
                named = dataclasses.replace(named, stem=f"{named.stem}w")
            assigned[key] = named
        return assigned

    return dataclasses.replace(
        rollup, stored_keys=assign(rollup.stored_keys), stored_aggregates=assign(rollup.stored_aggregates)
    )


def find_columns(rollup: Rollup, value: StoredValue) -> list[ColumnDefinition]:
    """Return the columns that hold a value, the newest first. A row has it in one of them and NULL in the others."""
    current = {other.column_name for other in rollup.stored_values}

    def holds_value(column: ColumnDefinition) -> bool:
        if column.name in current:
            return column.name == value.column_name
        if column.roles and value.roles:
            return not set(column.roles).isdisjoint(value.roles)
        return column.name.rpartition("_")[0].rstrip("w") == value.stem.rstrip("w")

    return list(filter(holds_value, reversed(rollup.table.columns[len(rollup.outputs) :])))


def find_quotient(rollup: Rollup, value: StoredValue) -> tuple[ColumnDefinition, ColumnDefinition] | None:
    """Return the columns of the sum and the count that stood for an average, or None if no rows need them.

    With PostgreSQL's meaning, the average of integers is such a quotient, and that of doubles is one aggregate.
    """
    for function, *parts in (role.split(_JOINT) for role in value.roles):
        if function == "avg" and len(parts) == 2:
            total, count = ([column for column in rollup.table.columns if part in column.roles] for part in parts)
            if total and count and value.column_type == DOUBLE != total[0].type:
                return total[0], count[0]
    return None


def refuse_lost_values(rollup: Rollup) -> None:
    """Raise TypeMismatch if a stored column of the view needs a value now that its expired rows do not have."""
    stored = {role.rsplit("/", 2)[0] for column in rollup.table.columns for role in column.roles}
    for value in rollup.stored_aggregates.values() if rollup.progress.has_expired_rows else ():
        is_needed = any(_JOINT not in role and role.rsplit("/", 2)[0] in stored for role in value.roles)
        if is_needed and not find_columns(rollup, value):
            raise TypeMismatch(
                f"The expired rows of materialized view '{rollup.table.name}' have no {value.label} for the new types "
                "of its query"
            )


def _has_other_type(column: ColumnDefinition | None, value: StoredValue) -> bool:
    return column is not None and column.type != value.column_type


def _list_roles(rollup: Rollup) -> Iterator[tuple[str, Expression]]:
    """Yield each role in the view's query with its key, aggregate or partial aggregate."""
    for position, key in enumerate(rollup.groups.keys[1:], 1):
        yield f"/{position}", key.expression
    aggregates = {item.id: item.expression for item in rollup.groups.aggregates}
    places = [(column.name, output) for column, output in zip(rollup.table.columns, rollup.outputs, strict=False)]
    places += ((f"/having{position}", condition) for position, condition in enumerate(rollup.having))
    for name, expression in places:
        counts: Counter[str] = Counter()
        used = (node.id for node in subexpressions(expression) if isinstance(node, Column) and node.id in aggregates)
        for aggregate in map(aggregates.__getitem__, used):
            assert isinstance(aggregate, Aggregate)
            parts, roles = _list_parts(aggregate), []
            for part in parts:
                function = "sum" if part.function in ("_sum_exact", "_postgres_sum") else part.function
                columns = sorted({node.name for node in subexpressions(part) if isinstance(node, Column)})
                call = f"{function}({'distinct ' * part.is_distinct}{','.join(columns)})"
                roles.append(f"{name}/{call}/{counts[call]}")
                counts[call] += 1
            yield from zip(roles, parts, strict=True)
            if parts != [aggregate]:
                yield _JOINT.join((aggregate.function, *roles)), aggregate


def _list_parts(aggregate: Aggregate) -> list[Aggregate]:
    """Return the partial aggregates of an aggregate, or itself if it has none. An average always has two.

    The refinements of a mean have no role, because a row may lack them.
    """
    split = split_aggregate(aggregate, itertools.count().__next__)
    if split is not None:
        parts = (item.expression for item in split.partial)
        return [part for part in parts if isinstance(part, Aggregate) and not is_mean_refinement(part)]
    if aggregate.function == "avg":
        return [replace(aggregate, function="sum"), replace(aggregate, function="count", type=BIGINT)]
    return [aggregate]
