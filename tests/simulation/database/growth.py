"""Makes the tables of a history grow in the background, although they have only a few rows."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Final
from unittest import mock

from cratepy.cluster.growth import loads

GROW_EARLY: Final = "cluster.auto_shards.interval = '250ms', cluster.auto_shards.rows_per_second = 1"


def counting_rows_as_load() -> AbstractContextManager[object]:
    """Let a shard count as if it received all its rows again in every second. It then grows with its second row."""
    return mock.patch.multiple(loads, LOAD_WINDOW_ROUNDS=2, _compute_rate=lambda _, last: last.counters.operations)
