"""Tests that only the tables that may lag are refreshed for a statement, which fails if their refresh does."""

from types import SimpleNamespace

import pytest
import trio

from cratepy.errors import CopiesBehind, DiskFull
from cratepy.execution.distributed.freshness import Freshness
from cratepy.model.cluster.state import ClusterState, TableState
from tests.storage.shards import table


def make_freshness(settings) -> Freshness:
    async def fail(_plan):
        errors = [CopiesBehind("a silent replica"), DiskFull("no room")]
        raise ExceptionGroup("nodes", [ExceptionGroup("shards", errors)])

    state = ClusterState(tables={"table-1": TableState(table(settings=settings), ())})
    cluster = SimpleNamespace(state=state, allows_stale_reads=False, require_master=trio.lowlevel.checkpoint)
    return Freshness(cluster=cluster, refresh=fail)


def test_a_failed_refresh_raises_the_first_error_except_after_a_write():
    freshness = make_freshness({"refresh_interval": 1000})
    with pytest.raises(CopiesBehind, match=r"would miss the latest writes.*a silent replica"):
        trio.run(freshness.refresh, {"table-1"})
    trio.run(freshness.refresh_after_write, "table-1")


def test_a_table_without_an_interval_is_not_refreshed():
    freshness = make_freshness({})
    trio.run(freshness.refresh, {"table-1"})
    assert not freshness.lagging_tables
