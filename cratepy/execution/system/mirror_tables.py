"""The system tables of resizes, publications and subscriptions."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.cluster.resizes import waits_for
from cratepy.execution.system.information_schema import entries_with_shards
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.partitions import ident_of


def _resizes(view: SystemView) -> Iterator[Row]:
    for definition in entries_with_shards(view.state):
        resize = definition.resize
        if resize is None:
            continue
        row = {
            "table_schema": definition.name.schema,
            "table_name": definition.name.name,
            "partition_ident": ident_of(definition) or "",
            "number_of_shards": definition.shards,
            "target_shards": resize.shards,
            "started": resize.started_ms,
        }
        if resize.failure:
            yield {**row, "state": "FAILED", "reason": resize.failure}
            continue
        checkpoints = [routing.mirrored for routing in view.whole_state.tables[resize.mirror_uuid].routing]
        yield {
            **row,
            "state": "SWITCHING" if resize.is_sealed else "COPYING",
            "percent": round(sum(one.percent for one in checkpoints if one is not None) / resize.shards, 1),
            "reason": waits_for(view.whole_state, definition) or None,
        }


SYS: Final[Mapping[str, Provider]] = {"resizes": _resizes}
