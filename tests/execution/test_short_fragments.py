"""Checks that bound programs answer on the event loop what plain Python computes, and leave it before long work."""

from __future__ import annotations

import random
import threading
from collections.abc import Awaitable, Callable, Sequence
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.errors import CrateError
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.pending_jobs import Unanswered
from cratepy.execution.scan import programs
from cratepy.model.settings.access_paths import TAKEN, AccessPath
from cratepy.storage.buffer.buffered_segment import BufferedBlock
from cratepy.storage.shard import Shard
from tests import effort
from tests.named_limits import limits
from tests.privileges.node import LocalNode, start_node

DAY = 86_400_000
CREATE = """CREATE TABLE m (ts timestamptz, host text, device int, tags object AS (rack text), v double precision,
    day timestamptz AS date_trunc('day', ts)) CLUSTERED INTO 2 SHARDS PARTITIONED BY (day)"""
OF_HOST = "SELECT count(*), max(v) FROM m WHERE host = $1"

Row = tuple[Any, ...]


class Client:
    """A session that remembers whether its last query ran on the event loop."""

    def __init__(self, node: LocalNode, user: str = "crate") -> None:
        self.node, self.session, self.was_inline = node, node.open_session(user), False

    async def ask(self, text: str, *parameters: Any) -> list[Row]:
        rows = await collect_rows(await self.session.execute(await self.session.compile(text), parameters))
        self.session.finish()
        self.was_inline = (AccessPath.EVENT_LOOP, TAKEN) in self.node.services.execution.jobs.jobs_log()[-1].paths
        return rows

    async def ask_until_inline(self, text: str, *parameters: Any) -> list[Row]:
        for _ in range(4):
            rows = await self.ask(text, *parameters)
            if self.was_inline:
                return rows
        raise AssertionError(f"{text} never ran on the event loop")

    async def insert(self, rows: Sequence[Row]) -> None:
        compiled = await self.session.compile("INSERT INTO m (ts, host, device, tags, v) VALUES ($1, $2, $3, $4, $5)")
        items = await self.session.execute_bulk(compiled, [(*row[:3], {"rack": row[3]}, row[4]) for row in rows])
        assert all(item.error is None for item in items)
        await self.ask("REFRESH TABLE m")


def on_node(test: Callable[[Client], Awaitable[None]], *setup: str) -> None:
    async def run() -> None:
        async with start_node(setup or (CREATE,)) as node:
            await test(Client(node))

    trio.run(run)


def draw_rows(chance: random.Random, times: range, series: int) -> list[Row]:
    """Return rows of (ts, host, device, rack, v). Long and short strings are stored differently."""
    numbers = [chance.randrange(series) for _ in times]
    return [
        (ts, None, None, None, None)
        if not number
        else (ts, name_host(number), number, f"rack number {number % 7}", chance.choice((None, *range(9))))
        for ts, number in zip(times, numbers, strict=True)
    ]


def name_host(number: int) -> str:
    return f"h{number}" if number % 3 else f"a host with the long name {number}"


def draw_query(chance: random.Random, rows: list[Row], series: int) -> tuple[str, tuple[Any, ...], list[Row]]:
    """Return a query, its parameters, and its answer by plain Python."""
    one, other, start = chance.randrange(series + 1), chance.randrange(series), chance.randrange(2 * DAY)
    end = start + chance.randrange(DAY)
    of_one = [row for row in rows if row[2] == one]
    match chance.randrange(5):
        case 0:
            text = "SELECT ts, host, device, tags['rack'], v FROM m WHERE host = $1 ORDER BY ts DESC LIMIT $2"
            return text, (name_host(one), other % 12), of_one[::-1][: other % 12]
        case 1:
            text = f"SELECT ts, host, v FROM m WHERE device = {one} AND ts >= {start} AND ts < {end} ORDER BY ts"
            return text, (), [(row[0], row[1], row[4]) for row in of_one if start <= row[0] < end]
        case 2:
            text = (
                f"SELECT ts, host FROM m WHERE host IN ('{name_host(one)}', '{name_host(other)}') AND v > 4 ORDER BY 1"
            )
            return text, (), [row[:2] for row in rows if row[2] in (one, other) and (row[4] or 0) > 4]
        case 3:
            text = "SELECT ts, tags['rack'], host FROM m WHERE ts BETWEEN $1 AND $2 AND v % 2 = 0 ORDER BY ts"
            found = [row for row in rows if start <= row[0] <= start + DAY // 50 and row[4] in (0, 2, 4, 6, 8)]
            return text, (start, start + DAY // 50), [(row[0], row[3], row[1]) for row in found]
        case _:
            text = "SELECT count(*), max(ts) FROM m WHERE device >= $1 AND device < $2 AND ts < now()"
            times = [row[0] for row in rows if row[2] in (one, one + 1)]
            return text, (one, one + 2), [(len(times), max(times, default=None))]


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=18))
def test_programs_answer_as_plain_python_does_while_the_table_changes(seed: int) -> None:
    """The rows move from the write buffer to sorted segments, and some are deleted, under the same plans."""
    chance = random.Random(seed)
    series, sort_key = (2_000, 30)[seed % 2], ("host, ts", "device, ts", "")[seed % 3]

    async def test(client: Client) -> None:
        rows, inline = list[Row](), 0
        for step, times in enumerate((range(0, DAY + DAY // 4, 7_000), range(DAY + DAY // 4, 2 * DAY, 90_000))):
            rows += (new := draw_rows(chance, times, series))
            await client.insert(new)
            for change in ("OPTIMIZE TABLE m WITH (max_num_segments = 1)", f"DELETE FROM m WHERE v = {step}", None):
                for _ in range(25):
                    text, parameters, wanted = draw_query(chance, rows, series)
                    assert await client.ask(text, *parameters) == wanted, (text, parameters)
                    inline += client.was_inline
                if change is not None:
                    await client.node.run(f"{change}; REFRESH TABLE m")
                    rows = [row for row in rows if row[4] != step or "DELETE" not in change]
        assert inline > 40

    on_node(test, f"{CREATE} WITH (sort_key = '{sort_key}')")


def test_a_regular_expression_runs_on_the_event_loop_only_if_it_lists_values() -> None:
    async def test(client: Client) -> None:
        rows = draw_rows(random.Random(0), range(0, DAY, DAY // 300), 9)
        await client.insert(rows)
        text, wanted = "SELECT count(*) FROM m WHERE host ~ $1", [(sum(row[1] in ("h1", "h2") for row in rows),)]
        assert await client.ask_until_inline(text, "^(h1|h2)$") == wanted
        for _ in range(3):
            assert await client.ask(text, "h[1-2]+") == wanted
            assert not client.was_inline

    on_node(test)


def test_a_scan_drops_nulls_beside_another_condition() -> None:
    async def test(client: Client) -> None:
        rows = draw_rows(random.Random(0), range(0, 2 * DAY, DAY // 300), 9)
        await client.insert(rows)
        text = "SELECT ts FROM m WHERE v IS NOT NULL AND ts IS NOT NULL AND device = 1 ORDER BY ts DESC LIMIT 40"
        wanted = [row[:1] for row in rows[::-1] if row[2] == 1 and row[4] is not None][:40]
        for change in ("REFRESH TABLE m", "OPTIMIZE TABLE m"):
            await client.ask(change)
            assert await client.ask(text) == wanted
            assert (AccessPath.LEADING_ROWS, TAKEN) in client.node.services.execution.jobs.jobs_log()[-1].paths

    on_node(test)


def test_a_plan_is_bound_once_for_all_its_values(monkeypatch: pytest.MonkeyPatch) -> None:
    bound: list[object] = []
    bind = programs.FragmentProgram
    monkeypatch.setattr(programs, "FragmentProgram", lambda relation: bound.append(relation) or bind(relation))

    async def test(client: Client) -> None:
        await client.insert(draw_rows(random.Random(0), range(0, 2 * DAY, DAY // 50), 9))
        await client.ask("CREATE USER reader")
        await client.ask("GRANT DQL ON TABLE m TO reader")
        reader = Client(client.node, "reader")
        for number in range(12):
            if number == 5:
                bound.clear()
            await reader.ask(f"{OF_HOST} AND ts > now() - '100 years'::interval", f"h{number}")
            assert reader.was_inline or number < 5
            await reader.ask(f"SELECT v FROM m WHERE device = {number} AND ts > {number * DAY // 8 + 2**31 // 99}")
            assert reader.was_inline or number < 5
        assert not bound
        await client.ask("REVOKE DQL ON TABLE m FROM reader")
        with pytest.raises(CrateError):
            await reader.ask(f"{OF_HOST} AND ts > now() - '100 years'::interval", "h1")

    on_node(test)


def test_a_program_ends_with_its_plan() -> None:
    async def test(client: Client) -> None:
        await client.insert([(1, "a", 1, "r", 2.0)])
        assert await client.ask_until_inline(OF_HOST, "a") == [(1, 2.0)]
        await client.insert([(DAY, "a", 1, "r", 3.0)])
        assert await client.ask(OF_HOST, "a") == [(2, 3.0)]
        await client.node.run("DROP TABLE m; CREATE TABLE m (v text, host text); INSERT INTO m VALUES ('x', 'a')")
        await client.ask("REFRESH TABLE m")
        assert await client.ask(OF_HOST, "a") == await client.ask_until_inline(OF_HOST, "a") == [(1, "x")]

    on_node(test)


def test_an_inline_query_is_logged_like_any_other() -> None:
    async def test(client: Client) -> None:
        await client.insert([(1, "a", 1, "r", 2.0)])
        await client.ask_until_inline(OF_HOST, "a")
        jobs = client.node.services.execution.jobs
        job, operation = jobs.jobs_log()[-1], jobs.operations_log()[-1].operation
        assert (job.job.statement, job.job.classification, job.rowcount, job.error) == (OF_HOST, "SELECT", 1, None)
        assert (operation.job_id, operation.name) == (job.job.id, "collect")
        assert await client.ask_until_inline("SELECT 6 / device FROM m WHERE host = $1", "a") == [(6,)]
        await client.insert([(1, "b", 0, "r", 2.0)])
        with pytest.raises(CrateError, match="by zero"):
            await client.ask("SELECT 6 / device FROM m WHERE host = $1", "b")
        assert "by zero" in (jobs.jobs_log()[-1].error or "")

    on_node(test)


def test_long_and_cold_executions_leave_the_event_loop_and_short_ones_return(monkeypatch: pytest.MonkeyPatch) -> None:
    """The rows are cold twice: in the write buffer, whose columns must be encoded, and in packed chunks."""
    loop, on_loop = threading.get_ident(), list[int]()
    encode = BufferedBlock.encode_columns

    def watch_encoding(block: BufferedBlock, *arguments: Any, **options: Any) -> None:
        on_loop.extend([block.row_count] * (threading.get_ident() == loop and block.row_count > 1_000))
        encode(block, *arguments, **options)

    monkeypatch.setattr(BufferedBlock, "encode_columns", watch_encoding)
    monkeypatch.setattr(limits, "INLINE_WORK_NS", 700_000)
    # The caches fill in up to three steps. With the backoff after each, that would take seven queries on a thread.
    monkeypatch.setattr(limits, "INLINE_BACKOFF_DOUBLINGS_MAX", 0)
    text = "SELECT count(*), sum(v) FROM m WHERE ts >= $1 AND ts < $2"

    async def test(client: Client) -> None:
        await client.insert([(0, "a", 1, "r", 1.0), (DAY, "a", 1, "r", 1.0), (3 * DAY, "a", 1, "r", 1.0)])
        await client.ask(
            f"INSERT INTO m (ts, v) SELECT {DAY} + g, 1 + g % 2 / 2.0 FROM generate_series(1, 60000) AS t (g)"
        )
        await client.ask("REFRESH TABLE m")
        for change in ("REFRESH TABLE m", "OPTIMIZE TABLE m WITH (max_num_segments = 1)"):
            await client.ask(change)
            assert await client.ask_until_inline(text, 0, 9) == [(1, 1.0)]
            assert await client.ask(text, DAY + 1, DAY + 3) == [(2, 2.5)]
            assert not client.was_inline, "it is cold"
            assert await client.ask_until_inline(text, DAY + 1, DAY + 3) == [(2, 2.5)]
            for _ in range(3):
                assert await client.ask(text, DAY + 1, 2 * DAY) == [(60_000, 75_000.0)]
                assert not client.was_inline, "it is long"
        assert not on_loop

    on_node(test)


def test_a_few_new_rows_are_refreshed_on_the_event_loop_and_many_on_a_thread() -> None:
    async def test(client: Client) -> None:
        await client.insert([(1, "a", 1, "r", 2.0)])
        await client.ask_until_inline(OF_HOST, "a")
        with mock.patch.object(
            Shard, "refresh_for_query", autospec=True, side_effect=Shard.refresh_for_query
        ) as on_thread:
            await client.node.run("INSERT INTO m (ts, host, v) VALUES (2, 'a', 5)")
            assert await client.ask(OF_HOST, "a") == [(2, 5.0)]
            assert client.was_inline
            assert not on_thread.called
            await client.node.run("INSERT INTO m (ts, host, v) SELECT n, 'a', 7 FROM generate_series(3, 9000) AS n")
            assert await client.ask(OF_HOST, "a") == [(9000, 7.0)]
            assert on_thread.called

    on_node(test)


def test_a_callback_gets_only_results_that_it_can_encode() -> None:
    text = "SELECT host FROM m WHERE device = $1"

    async def test(client: Client) -> None:
        # The long strings get a partition of their own, because they make every row of their block look costly.
        await client.insert(
            [*((n, "a", 1, "r", 2.0) for n in range(9)), (DAY, "x" * limits.ENCODE_INLINE_BYTES, 2, "r", 0)] * 5
        )
        await client.ask_until_inline(text, 1)
        compiled = await client.session.compile(text)

        def start(device: int, rows_max: int) -> Any:
            return client.session.start(compiled, (device,), pytest.fail, lambda: rows_max)

        assert len(start(1, 45)) == 45
        assert start(1, 44) is start(2, 45) is Unanswered.NEEDS_TASK

    on_node(test)


def test_other_tasks_get_a_turn_between_inline_queries(monkeypatch: pytest.MonkeyPatch) -> None:
    async def test(client: Client) -> None:
        await client.insert([(1, "a", 1, "r", 2.0)])
        await client.ask_until_inline(OF_HOST, "a")
        monkeypatch.setattr(limits, "INLINE_TURN_WORK_NS", 1_000_000)
        answered, seen = 0, [0]

        async def watch() -> None:
            while True:
                seen.append(answered)
                await trio.lowlevel.checkpoint()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch)
            for answered in range(100):  # noqa: B007 - the watcher reads it
                await client.ask(OF_HOST, "a")
                assert client.was_inline
            nursery.cancel_scope.cancel()
        assert max(later - earlier for earlier, later in zip(seen, [*seen[1:], answered], strict=True)) <= 20

    on_node(test)
