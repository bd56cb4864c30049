"""Writes files and loads them with COPY FROM."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from cratepy.model.plan.plans import CopyFromPlan, InsertPlan
from cratepy.types.data_types import TEXT, array_of
from tests.execution.writes.fakes import (
    NAME,
    Cluster,
    context,
    literal,
)


def plan(uris: Any, *, targets: tuple[str, ...] | None = None, summary: bool = False, **options: Any) -> CopyFromPlan:
    insert: dict[str, Any] = options.pop("insert", {})
    value = literal(uris, array_of(TEXT) if isinstance(uris, list) else TEXT)
    return CopyFromPlan(
        table_uuid="table-1",
        table=NAME,
        uris=value,
        format=None,
        options=options,
        targets=targets,
        insert=InsertPlan(table_uuid="table-1", table=NAME, targets=targets or (), **insert),
        returns_summary=summary,
    )


async def copy(cluster: Cluster, *args: Any, **more: Any) -> Any:
    return await cluster.first.copies.copy_from(plan(*args, **more), context())


def write(path: Path, name: str, data: str | bytes) -> str:
    target = path / name
    target.write_bytes(data.encode() if isinstance(data, str) else data)
    return str(target)
