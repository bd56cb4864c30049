"""Checks that small PromQL queries are evaluated on the event loop of every node, and all others on threads."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from cratepy.execution.multi_step import collect_rows
from cratepy.execution.pending_jobs import Unanswered
from cratepy.execution.promql import samples, stages
from cratepy.resources.work_budget import spend_bytes
from cratepy.shards.lifecycle.workers import Workers
from cratepy.statements.session.session import Session
from cratepy.storage.head import sorted_rows
from cratepy.storage.head.series_codes import SeriesCodes
from cratepy.storage.read.scanning import LiveBlock
from cratepy.types.data_types import TEXT
from tests.named_limits import limits
from tests.privileges.node import start_node
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started
from tests.simulation.nodes.scripts import LocalNode, run_local_script
from tests.simulation.nodes.world import World
from tests.storage.series import inserting_into_heads

_CREATE = """CREATE TABLE prometheus.samples ("time" TIMESTAMPTZ, metric TEXT, labels OBJECT, series_id BIGINT,
    value DOUBLE, PRIMARY KEY (series_id, "time")) CLUSTERED BY (series_id) INTO 3 SHARDS"""
#: Each of 30 hosts has 40 samples, which grow by the host's number in a second.
_FILL = """INSERT INTO prometheus.samples SELECT at * 1000, 'a', {host = 'h' || host}, host, at * host
    FROM generate_series(0, 29) AS hosts (host), generate_series(0, 39) AS times (at)"""
_REFRESH = "REFRESH TABLE prometheus.samples"


async def _ask_small_queries(world: World, trips: list[object]) -> None:
    node = find_master(world)
    await node.sql(f"{_CREATE} WITH (number_of_replicas = '0-1')")
    await wait_all_started(world)
    for statement in (_FILL, _REFRESH):
        await node.sql(statement)
    await trio.sleep(15)  # The nodes learn the size of the table.
    text = "SELECT value FROM promql('sum(irate(a{host=$1}[5s]))', 30000, label_values => [$1])"
    for _ in range(2):
        trips.clear()
        for host in (1, 2, 3, 4, 5):
            assert await node.sql(text, [f"h{host}"], [TEXT]) == [(host,)]
    assert trips == []
    await node.sql("INSERT INTO prometheus.samples VALUES (29500, 'a', {host = 'h1'}, 1, 0)")
    assert await node.sql(text, ["h1"], [TEXT]) == [(60,)]


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_small_query_makes_no_trip_to_a_thread(nodes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    trips, compute = list[object](), Workers.compute
    monkeypatch.setattr(Workers, "compute", lambda *arguments: (trips.append(arguments), compute(*arguments))[1])
    run_scenario(partial(_ask_small_queries, trips=trips), nodes=nodes)


def test_long_work_leaves_the_event_loop_and_warnings_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    on_loop, build = list[bool](), stages.build_result_batches

    def watch(*arguments: Any) -> Any:
        on_loop.append(trio.lowlevel.in_trio_run())
        return build(*arguments)

    monkeypatch.setattr(stages, "build_result_batches", watch)

    async def run() -> None:
        async with start_node([_CREATE, _FILL, _REFRESH]) as node:
            session = node.open_session("crate")

            async def ask(query: str, value: str, step_s: float = 10) -> tuple[str, ...]:
                text = f"SELECT value FROM promql('{query}', 0, 39000, $1::double, label_values => [$2])"
                compiled = await session.compile(text)
                if "quantile" in query:  # The callback of a socket cannot send warnings.
                    assert session.start(compiled, (step_s, value), print, lambda: 1_000) is Unanswered.NEEDS_TASK
                result = await session.execute(compiled, (step_s, value))
                assert await collect_rows(result)
                session.finish()
                return result.notices + result.warnings

            for query, small, large in [
                ("sum(a{host=~$1})", ("h1.*",), ("h.*", 0.01)),
                ("a{host=~$1}", ("h1.*",), (r"\pL1",)),
                ("quantile_over_time(2, a{host=$1}[1m])", ("h1",), ("h1", 0.004)),
                ("sum_over_time(rate(a{host=$1}[5s])[9s:1s])", ("h1",), ("h1", 0.001)),
            ]:
                warnings = [await ask(query, *small) for _ in range(3)]
                assert on_loop[-1], query
                assert [len(one) for one in warnings] == ["quantile" in query] * 3
                await ask(query, *large)
                assert not on_loop[-1], query

    trio.run(run)


def test_a_plan_whose_attempts_keep_failing_is_seldom_attempted(monkeypatch: pytest.MonkeyPatch) -> None:
    on_loop, cold_bytes, run_on_samples = list[bool](), [limits.INLINE_WORK_NS + 1], stages.run_on_samples

    def read_other_blocks(*arguments: Any) -> Any:
        on_loop.append(trio.lowlevel.in_trio_run())
        spend_bytes(cold_bytes[0])
        return run_on_samples(*arguments)

    monkeypatch.setattr(stages, "run_on_samples", read_other_blocks)

    async def run() -> None:
        async with start_node([_CREATE, _FILL, _REFRESH]) as node:
            session = node.open_session("crate")
            compiled = await session.compile("SELECT value FROM promql('a{host=$1}', 9000, label_values => [$1])")

            async def repeat(count: int) -> None:
                for _ in range(count):
                    assert await collect_rows(await session.execute(compiled, ("h1",))) == [(9,)]
                    session.finish()

            await repeat(32)
            assert 1 <= sum(on_loop) <= 6
            cold_bytes[0] = 0
            await repeat(18)
            assert on_loop[-1]

    trio.run(run)


@pytest.mark.parametrize("query", ["a{host=~$1}", "sum(a{host=~$1})", "max(a{host=~$1}) / min(a{host=~$1})"])
def test_a_query_that_has_grown_leaves_the_event_loop_before_it_reads_a_sample(
    query: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    reads_on_loop: list[bool] = []
    read_chunk = samples.SelectedSeries._read_chunk

    def watch(*arguments: Any) -> Any:
        reads_on_loop.append(trio.lowlevel.in_trio_run())
        return read_chunk(*arguments)

    monkeypatch.setattr(samples.SelectedSeries, "_read_chunk", watch)
    selector_count = query.count("$1")

    async def script(node: LocalNode) -> None:
        await node.sql(f"{_CREATE.replace('3 SHARDS', '1 SHARDS')} WITH (sort_key = 'metric, series_id, time')")
        rows = [f"({at}000, 'a', {{host = 'h{host}'}}, {host}, 1)" for at in range(4) for host in range(30)]
        await node.sql(f"INSERT INTO prometheus.samples VALUES {', '.join(rows)}")
        await node.sql(_REFRESH)
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        text = f"SELECT * FROM promql_arrays('{query}', 0, 40000, $1::double, label_values => [$2])"
        compiled = await session.compile(text)

        async def ask(pattern: str, step_s: float) -> list[bool]:
            reads_on_loop.clear()
            assert await collect_rows(await session.execute(compiled, (step_s, pattern)))
            session.finish()
            return reads_on_loop

        await ask("h1.*", 10.0)
        assert await ask("h1.*", 10.0) == [True] * selector_count
        # Each selector now has 30 series at 1,601 steps. Its few samples would fit, but are read only on the thread.
        assert await ask("h.*", 0.025) == [False] * selector_count

    with inserting_into_heads():
        run_local_script(script, tmp_path)


def test_a_refresh_codes_the_series_of_a_new_head_before_a_panel_asks(tmp_path, monkeypatch):
    coded, append = [], SeriesCodes.append
    monkeypatch.setattr(SeriesCodes, "append", lambda codes, values: (coded.append(values), append(codes, values)))
    panel = """SELECT value FROM promql('a{host="h2"}', 90000)"""

    async def script(node):
        for statement in (_CREATE, _FILL, _REFRESH, panel, "OPTIMIZE TABLE prometheus.samples"):
            await node.sql(statement)
        coded.clear()
        await node.sql(_FILL.replace("(0, 39)", "(40, 79)"))
        await node.sql(_REFRESH)
        assert coded
        coded.clear()
        assert await node.sql(panel) == [(158,)]
        assert not coded

    with inserting_into_heads():
        run_local_script(script, tmp_path)


def test_the_first_panel_finds_an_unsearched_head_sorted_and_coded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 256)

    async def scenario(world: World) -> None:
        node = find_master(world)
        await node.sql(_CREATE.replace("3 SHARDS", "1 SHARDS"))
        await trio.sleep(2 * limits.SEARCH_IDLE_S)
        await node.sql(_FILL.replace("{host =", "{instance ="))
        await trio.sleep(limits.UNSEARCHED_HEAD_REFRESH_S + 10)
        monkeypatch.delattr(SeriesCodes, "append")
        monkeypatch.delattr(sorted_rows, "sort_by_series")
        assert await node.sql("""SELECT value FROM promql('a{instance="h2"}', 90000)""") == [(78,)]
        monkeypatch.undo()

    with inserting_into_heads():
        run_scenario(scenario, nodes=1)


@pytest.mark.parametrize("has_room", [True, False])
def test_a_panel_unpacks_nothing_after_its_head_is_written(has_room, tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 600)
    if not has_room:
        monkeypatch.setattr(limits, "HEAD_PRELOAD_CACHE_FRACTION", 2**60)
    missed, unpack_few = [], LiveBlock._unpack_few
    monkeypatch.setattr(LiveBlock, "_unpack_few", lambda *given: (missed.append(given[1]), unpack_few(*given))[1])

    async def script(node):
        async def count_misses(metric, host):
            missed.clear()
            assert await node.sql(f"""SELECT value FROM promql('{metric}{{host="h{host}"}}', 90000)""") == [
                (39 * host,)
            ]
            return len(missed)

        await node.sql(f"{_CREATE.replace('3 SHARDS', '1 SHARDS')} WITH (sort_key = 'metric, series_id, time')")
        for statement in (_FILL, _FILL.replace("'a'", "'b'").replace(", host, at", ", host + 100, at"), _REFRESH):
            await node.sql(statement)
        assert not await count_misses("a", 2)
        await node.sql("OPTIMIZE TABLE prometheus.samples WITH (only_expunge_deletes = true, flush = true)")
        assert bool(await count_misses("a", 29)) != has_room
        assert await count_misses("b", 29)  # Nobody has asked for this metric.

    with inserting_into_heads():
        run_local_script(script, tmp_path)
