"""Finds the hidden columns that hold a value of a rollup, including those from before its source was widened.

A widening changes the types of the values, and can change their functions and constants too. Each value then gets a new
column, and the rows that were written earlier keep theirs. Two things connect the columns of a value: the stem of their
names, and their *roles*. A role is a place in the view's query, which no widening changes::

    mean/0        the first aggregate in the view's column ``mean``
    mean/0/1of2   the first of that aggregate's two partial results
    /1            the second group key
"""

from __future__ import annotations

import dataclasses
import itertools
from collections.abc import Iterator, Mapping

from cratepy.functions.aggregate.partial import split_aggregate
from cratepy.model.catalog.rollups import BUCKET_COLUMN
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.plan.expressions import Aggregate, Column, Expression
from cratepy.model.plan.walk import subexpressions
from cratepy.sql.plan.rollups.definition import Rollup, StoredValue, canonical_key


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
        used = (node.id for node in subexpressions(expression) if isinstance(node, Column) and node.id in aggregates)
        for position, aggregate in enumerate(map(aggregates.__getitem__, used)):
            assert isinstance(aggregate, Aggregate)
            yield f"{name}/{position}", aggregate
            split = split_aggregate(aggregate, itertools.count().__next__)
            parts = () if split is None else split.partial
            for number, part in enumerate(parts, 1):
                yield f"{name}/{position}/{number}of{len(parts)}", part.expression
