"""Tests that a failed refresh does not prevent a query, and that it fails a write."""

import logging
from functools import partial
from types import SimpleNamespace

import pytest
import trio

from cratepy.errors import CopiesBehind, DiskFull
from cratepy.execution.distributed.freshness import Freshness

CLUSTER = SimpleNamespace(has_master=True)


async def fail(_plan):
    raise ExceptionGroup("nodes", [ExceptionGroup("shards", [CopiesBehind("a silent replica"), DiskFull("no room")])])


def test_errors_of_several_shards_become_a_warning(caplog):
    with caplog.at_level(logging.INFO, logger="cratepy.execution.distributed.freshness"):
        warning = trio.run(Freshness(cluster=CLUSTER, refresh=fail).refresh, {"uuid"})
    assert "a silent replica" in caplog.text
    assert "a silent replica" in warning


def test_a_required_refresh_raises_the_first_error():
    with pytest.raises(CopiesBehind, match=r"would miss the latest writes.*a silent replica"):
        trio.run(partial(Freshness(cluster=CLUSTER, refresh=fail).refresh, {"uuid"}, is_required=True))
