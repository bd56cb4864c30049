"""Builds UPDATE and DELETE plans, and the rows that they change."""

from __future__ import annotations

from typing import Any

from cratepy.model.plan.expressions import Parameter
from cratepy.model.plan.plans import DeletePlan, Phase, QueryPlan, UpdatePlan
from cratepy.model.plan.relations import Item, KeyRead, OutputColumn, ScanColumn
from cratepy.types.data_types import BIGINT, INTEGER, TEXT
from tests.execution.writes.fakes import (
    NAME,
    Cluster,
    context,
    literal,
    values_plan,
)

IDENTITY = (
    OutputColumn(901, "_id", TEXT),
    OutputColumn(902, "_seq_no", BIGINT),
    OutputColumn(903, "_primary_term", BIGINT),
)

IDENTITY_SOURCES = ("_id", "_seq_no", "_primary_term")


def by_key(
    *keys: Any, columns: tuple[OutputColumn, ...] = IDENTITY, sources: tuple[str, ...] = IDENTITY_SOURCES, **more: Any
) -> QueryPlan:
    """Return the plan of WHERE id IN (keys)."""
    read = KeyRead(
        table_uuid="table-1",
        table=NAME,
        keys=tuple((key if isinstance(key, Parameter) else literal(key, INTEGER),) for key in keys),
        columns=tuple(ScanColumn(c.id, c.name, c.type, source) for c, source in zip(columns, sources, strict=True)),
        **more,
    )
    return QueryPlan(phases=(Phase(id=0, nodes=("n1",), relation=read, output=None),), columns=columns)


def update(find: Any, *assignments: tuple[str, Any], **more: Any) -> UpdatePlan:
    items = tuple(Item(500 + i, name, expression) for i, (name, expression) in enumerate(assignments))
    return UpdatePlan(table_uuid="table-1", table=NAME, find=find, assignments=items, **more)


def delete(find: Any, **more: Any) -> DeletePlan:
    return DeletePlan(table_uuid="table-1", table=NAME, find=find, **more)


async def fill(cluster: Cluster, count: int = 4) -> None:
    await cluster.first.writes.insert(
        values_plan([(i, f"v{i}", i) for i in range(count)], cluster.definition), context()
    )
