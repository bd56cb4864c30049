"""Tests that PromQL gives the right answer or a warning if a series is in two tables, relabelled or unreadable."""

from __future__ import annotations

import pytest

from cratepy.errors import PromqlEvaluationError
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.promql.sources import find_schemas_for_any_name
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scripts import run_script
from tests.simulation.test_fresh_reads import open_session, run

_COLUMNS = {
    "prometheus.samples": "labels OBJECT, value DOUBLE",
    "otel.metrics": "attributes OBJECT, value DOUBLE, kind TEXT",
    "telegraf.cpu": "tags OBJECT, idle DOUBLE",
    "prometheus.histograms": (
        "labels OBJECT, count DOUBLE, zero_count DOUBLE, reset_hint TEXT, sum DOUBLE, scale INT, "
        "zero_threshold DOUBLE, positive_indexes BIGINT[], positive_counts DOUBLE[], negative_indexes BIGINT[], "
        "negative_counts DOUBLE[], custom_bounds DOUBLE[]"
    ),
}


async def _create(node: Process, table: str, *rows: str) -> None:
    """Create a table whose only shard is on this node."""
    await node.sql(
        f"CREATE TABLE {table} (time TIMESTAMPTZ, series_id BIGINT, metric TEXT, {_COLUMNS[table]}, "
        "PRIMARY KEY (series_id, time)) CLUSTERED BY (series_id) INTO 1 SHARDS "
        f"""WITH (number_of_replicas = 0, "routing.allocation.require._name" = '{node.name}')"""
    )
    names = ["time", "series_id", "metric", *(column.split()[0] for column in _COLUMNS[table].split(", "))]
    given = ", ".join(names[: 7 if table.endswith("histograms") else None])
    await node.sql(f"INSERT INTO {table} ({given}) VALUES ({'), ('.join(rows)})")
    await node.sql(f"REFRESH TABLE {table}")


async def _ask(node: Process, query: str) -> tuple[list[float], str]:
    warnings: list[str] = []
    rows = await node.sql(f"SELECT value FROM promql('{query}', 40000)", warnings=warnings)
    return [value for (value,) in rows], " ".join(warnings)


def test_a_series_of_two_protocols_is_one_series_or_gets_a_warning() -> None:
    async def script(first: Process, second: Process) -> None:
        await _create(first, "prometheus.samples", "0, 1, 'a', {host = 'x'}, 1", "0, 2, 'b', {host = 'x'}, 1")
        await _create(
            second, "otel.metrics", "9, 1, 'a', {host = 'x'}, 2, 'gauge'", "9, 2, 'b', {host = 'y'}, 2, 'gauge'"
        )
        for node in (first, second):
            assert await _ask(node, "a") == ([2], "")
            assert "counts twice" in (await _ask(node, "sum(a)"))[1]
            assert "counts twice" in (await _ask(node, "count without (zone) (a)"))[1]
            assert await _ask(node, "sum by (host) (b)") == ([1, 2], "")
            with pytest.raises(PromqlEvaluationError, match="same labelset"):
                await _ask(node, 'abs({host="x"})')

    run_script(script, nodes=2)


def test_a_series_that_changes_from_floats_to_histograms_counts_once() -> None:
    async def script(first: Process, second: Process) -> None:
        await _create(first, "prometheus.samples", "0, 1, 'a', {host = 'x'}, 1")
        await _create(
            second,
            "prometheus.histograms",
            "9, 1, 'a', {host = 'x'}, 5, 5, NULL",
            "9, 2, 'b', {host = 'x'}, 7, 7, NULL",
        )
        assert await _ask(first, "count(a)") == ([1], "")
        assert await _ask(first, "histogram_count(sum(a) + sum(b))") == ([12], "")
        assert await _ask(first, "histogram_count(sum(b))") == ([7], "")

    run_script(script, nodes=2)


def test_histograms_of_a_lagging_server_are_no_reset() -> None:
    copies = {
        ("lags", "a"): {0: 50, 10: 60},
        ("lags", "b"): {4: 30, 14: 40, 24: 55, 34: 70},
        ("restarts", "a"): {0: 50, 10: 60},
        ("restarts", "b"): {4: 54, 14: 1, 24: 11},
        ("hinted", "a"): {0: 50, 10: 61},
        ("hinted", "b"): {4: 30, 14: 40, 24: 55, 34: 70},
    }
    rows = [
        f"{at * 1000}, {number}, '{metric}', {{copy = '{copy}'}}, {count}, {count}, '{'yes' * (count == 61)}'"
        for number, ((metric, copy), counts) in enumerate(copies.items())
        for at, count in counts.items()
    ]

    async def script(node: Process) -> None:
        await _create(node, "prometheus.histograms", *rows)
        await node.sql("SET GLOBAL promql.replica_label = 'copy'")
        assert await _ask(node, "resets(lags[1m])") == ([0], "")
        assert await _ask(node, "histogram_count(irate(lags[1m]))") == ([1], "")
        assert await _ask(node, "resets(restarts[1m])") == await _ask(node, "resets(hinted[1m])") == ([1], "")

    run_script(script)


@pytest.mark.parametrize(
    ("block", "undo"), [("CLOSE", "OPEN"), ('SET ("blocks.read" = true)', 'RESET ("blocks.read")')]
)
def test_an_unreadable_table_is_left_out_with_a_warning(block: str, undo: str) -> None:
    async def script(node: Process) -> None:
        await _create(node, "prometheus.samples", "0, 1, 'a', {host = 'x'}, 1")
        await _create(node, "otel.metrics", "0, 1, 'b', {host = 'x'}, 1, 'gauge'")
        await _create(node, "telegraf.cpu", "0, 1, '', {host = 'x'}, 1")
        for table, metric in (("otel.metrics", "b"), ("telegraf.cpu", "cpu_idle")):
            assert await _ask(node, metric) == ([1], "")
            await node.sql(f"ALTER TABLE {table} {block}")
            warning = f"The table {table} was left out, because it is closed or blocked for reads"
            assert await _ask(node, metric) == ([], warning)
            assert await _ask(node, "a") == ([1], warning if metric == "b" else "")
            # The HTTP API would otherwise choose only the schemas that can be read.
            assert not find_schemas_for_any_name(CatalogView(node.cluster.state, (), "crate"), (), [metric])
            await node.sql(f"ALTER TABLE {table} {undo}")
            assert await _ask(node, metric) == ([1], "")

    run_script(script)


def test_a_change_of_labels_gets_a_warning() -> None:
    async def script(node: Process) -> None:
        await _create(node, "prometheus.samples", "0, 1, 'a', {host = 'x', zone = 'y'}, 1")
        assert await run(open_session(node), "UPDATE prometheus.samples SET value = 2") == (1, [])
        for text in (
            "UPDATE prometheus.samples SET labels['host'] = 'z'",
            "UPDATE prometheus.samples SET metric = 'b' WHERE series_id = 1 AND time = 0",
            "ALTER TABLE prometheus.samples RENAME COLUMN labels['host'] TO labels['node']",
            "ALTER TABLE prometheus.samples DROP COLUMN labels['zone']",
        ):
            assert "keep their series_id" in str(await run(open_session(node), text)), text

    run_script(script)
