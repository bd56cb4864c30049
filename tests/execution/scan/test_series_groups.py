"""Checks the search for one row of each group where a sample of series misleads it, and that few rows are left."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from cratepy.execution.promql import samples
from cratepy.storage.series.group_keys import NO_GROUP, combine_codes
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script


def test_combined_codes_are_equal_exactly_where_all_codes_are() -> None:
    chance = np.random.default_rng(1)
    # Nine columns of such large codes have more combinations than fit into 64 bits.
    distinct = chance.choice([NO_GROUP, 0, 1, 2**20], (40, 9), p=[0.02, 0.48, 0.25, 0.25])
    rows = distinct[chance.integers(40, size=200)]
    numbers = combine_codes(list(rows.T))
    is_grouped = (rows != NO_GROUP).all(axis=1)
    assert 0 < is_grouped.sum() < len(rows)
    assert ((numbers != NO_GROUP) == is_grouped).all()
    rows, numbers = rows[is_grouped], numbers[is_grouped]
    assert ((numbers[:, None] == numbers) == (rows[:, None] == rows).all(axis=2)).all()


def test_a_group_is_found_although_its_sampled_series_have_ended(tmp_path: Path) -> None:
    """Of 50 pods, only pod 25 of the metrics ``late`` and ``gap`` goes on after second 19, and ``gap`` pauses then."""

    async def script(node: LocalNode) -> None:
        await node.sql("""CREATE TABLE prometheus.samples (
            time timestamptz, metric text, labels object, series_id bigint, value double, PRIMARY KEY (series_id, time)
        ) CLUSTERED BY (series_id) INTO 1 SHARDS WITH (sort_key = 'metric, series_id, time')""")
        await node.sql("""INSERT INTO prometheus.samples (time, metric, labels, series_id, value)
            SELECT t * 1000, name, ('{"of_' || name || '":"pod-' || (100 + p) || '"}')::object, m * 100 + p, t
            FROM generate_series(0, 59) AS times (t), generate_series(0, 49) AS pods (p),
                (VALUES (0, 'always'), (1, 'late'), (2, 'gap'), (3, 'ended')) AS metrics (m, name)
            WHERE t < 20 OR name = 'always' OR p = 25 AND (name = 'late' OR name = 'gap' AND t > 50) ORDER BY t""")
        await node.sql("OPTIMIZE TABLE prometheus.samples WITH (max_num_segments = 1)")
        for end, metrics in ((40_000, ["always", "late"]), (55_000, ["always", "gap", "late"])):
            distinct = f"SELECT DISTINCT metric FROM prometheus.samples WHERE time BETWEEN 30000 AND {end} ORDER BY 1"
            assert await fetch(node, distinct) == [(metric,) for metric in metrics]
            listed = f"SELECT labels FROM promql_series('{{}}', 30000, {end}, "
            values = await fetch(node, listed + "values_of => '__name__')")
            assert values == [({"__name__": metric},) for metric in metrics]
            names = await fetch(node, listed + "names_only => true)")
            assert names == [(dict.fromkeys(["__name__", *(f"of_{metric}" for metric in metrics)], "1"),)]

    run_local_script(script, tmp_path)


def test_a_list_of_line_protocol_reads_one_row_of_each_group_in_all_shards(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    row_counts: list[int] = []
    select = samples.SelectedSeries.__init__

    def count_rows(self: Any, selector: Any, inputs: Any, *args: Any, **kwargs: Any) -> None:
        row_counts.append(sum(part.row_count for rows in inputs for part in rows.parts))
        select(self, selector, inputs, *args, **kwargs)

    async def script(node: LocalNode) -> None:
        await node.sql("""CREATE TABLE telegraf.net (
            time timestamptz, tags object AS (host text), series_id bigint, bytes double, errors double,
            PRIMARY KEY (series_id, time)
        ) CLUSTERED BY (series_id) INTO 3 SHARDS WITH (sort_key = 'series_id, time')""")
        await node.sql("""INSERT INTO telegraf.net (time, tags, series_id, bytes, errors)
            SELECT t * 1000, {host = 'h' || h}, h, t, CASE WHEN h % 2 = 0 THEN 1 END
            FROM generate_series(0, 39) AS times (t), generate_series(0, 59) AS hosts (h) ORDER BY t""")
        await node.sql("OPTIMIZE TABLE telegraf.net WITH (max_num_segments = 1)")
        found = await fetch(node, "SELECT labels FROM promql_series('{}', 0, 60000, values_of => '__name__')")
        assert found == [({"__name__": "net_bytes"},), ({"__name__": "net_errors"},)]
        assert set(row_counts) == {2}

    monkeypatch.setattr(samples.SelectedSeries, "__init__", count_rows)
    run_local_script(script, tmp_path)
