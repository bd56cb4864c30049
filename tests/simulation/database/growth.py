"""Makes the tables of a history grow in the background, although they have only a few rows."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Final
from unittest import mock

import trio

from cratepy.cluster.growth import loads
from cratepy.model.settings.cluster_settings import AUTO_SHARDS_INTERVAL
from tests.simulation.database.cluster import Cluster

GROW_EARLY: Final = "cluster.auto_shards.interval = '250ms', cluster.auto_shards.rows_per_second = 1"
#: The master decides on a resize within this time after a write, or after another resize has ended.
_DECISION_S: Final = 1.0


def counting_rows_as_load() -> AbstractContextManager[object]:
    """Let a shard count as if it received all its rows again in every second. It then grows with its second row."""
    return mock.patch.multiple(loads, LOAD_WINDOW_ROUNDS=2, _compute_rate=lambda _, last: last.counters.operations)


async def wait_until_grown(cluster: Cluster) -> None:
    """Wait for the resizes that the rows so far will cause, so that the sizes of partitions stay as they are."""
    if cluster.state.setting(AUTO_SHARDS_INTERVAL) is None:
        return
    uuids: set[str] = set()
    while uuids != set(cluster.state.tables):
        uuids = set(cluster.state.tables)
        await trio.sleep(_DECISION_S)
        await cluster.wait_until_settled()
