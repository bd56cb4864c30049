"""Reads how long the writes to a growing table have to wait."""

from __future__ import annotations

from cratepy.model.cluster.state import ClusterState


def get_write_delay_ms(state: ClusterState, table_uuid: str) -> int:
    """Return the delay of each write to a table. It is 0 unless a running resize cannot keep up with the writes."""
    table = state.tables.get(table_uuid)
    if table is None or table.definition.growth is None:
        return 0
    delay = table.definition.growth.write_delay
    if delay is None or delay.mirror_uuid not in state.tables:
        return 0
    return delay.delay_ms if state.tables[delay.mirror_uuid].definition.is_hidden else 0
