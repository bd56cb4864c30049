"""Tests that the client is warned if a lack of memory makes an answer less exact."""

from __future__ import annotations

from pathlib import Path

import pytest

from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.rendering import origins
from cratepy.model.plan.expressions import FrameBound, Literal, SortKey, Window, WindowFrame
from cratepy.types import intervals
from cratepy.types.data_types import BIGINT, INTERVAL, TIMESTAMPTZ
from tests.execution.engine.tables import CONTEXT, Table
from tests.execution.engine.window.test_window_evaluators import compute
from tests.simulation.nodes.scripts import run_script


def test_a_variance_warns_of_too_many_groups_on_any_node(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(*nodes) -> None:
        await nodes[0].sql("CREATE TABLE t (k int, x double) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
        await nodes[0].sql("INSERT INTO t SELECT n % 3, 1e12 + n FROM generate_series(1, 9) n")
        await nodes[0].sql("REFRESH TABLE t")
        for count in (0, 1):
            for node in nodes:
                warnings: list[str] = []
                await node.sql("SELECT k, variance(x), corr(x, x) FROM t GROUP BY k", warnings=warnings)
                assert len({warning for warning in warnings if "lose digits" in warning}) == count
            monkeypatch.setattr(origins, "_MEMORY_BYTES_PER_GROUP", 2**60)

    run_script(script, nodes=2)


def test_a_window_that_exceeds_the_memory_counts_in_utc_and_says_so(tmp_path: Path) -> None:
    table = Table(1, 1, (BIGINT, TIMESTAMPTZ), [(hour, hour * 3_600_000) for hour in range(26_000)])
    day = FrameBound("preceding", Literal(intervals.pack(0, 1, 0), INTERVAL))
    frame = WindowFrame("range", day, FrameBound("current_row"), zone="America/New_York")
    small = Engine(memory_bytes=2 * 1024 * 1024, spill_path=tmp_path, partitions=1)
    try:
        (found,) = compute(small, [Window("count", (), BIGINT, (), (SortKey(table[1]),), frame)], table)
        assert set(found[24:]) == {25}
        assert any("in UTC" in warning for warning in CONTEXT.warnings)
    finally:
        CONTEXT.warnings.clear()
        small.close()
