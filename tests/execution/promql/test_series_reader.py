"""Asks the same selectors again while the table changes, so that whatever is kept between queries has to follow.

The reference is a dictionary of the written samples. They are in heads, in segments and in ordinary buffered rows.
"""

from __future__ import annotations

import gc
import random
import re
import weakref
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from cratepy.errors import MissingPrivilege
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.promql import fragments, selectors, series_labels
from cratepy.resources.caches import COUNTERS, CacheName
from cratepy.statements.session.session import Session
from cratepy.storage.head.series_head import SeriesHead
from cratepy.storage.series import head_runs, reader
from tests import effort
from tests.named_limits import limits
from tests.simulation.nodes.scripts import LocalNode, run_local_script
from tests.storage.series import inserting_into_heads

_CREATE: Final = """CREATE TABLE prometheus.samples (
    time timestamptz(6), metric text, labels object AS (pod text, team text), series_id bigint, value double,
    is_stale boolean, PRIMARY KEY (series_id, time)
) CLUSTERED BY (series_id) INTO {shards} SHARDS WITH (sort_key = 'metric, series_id, time', refresh_interval = 0)"""
_REFRESH: Final = "REFRESH TABLE prometheus.samples"
#: Each selector has a pattern for the text "metric pod team".
_SELECTORS: Final = {
    "a": "a .*",
    'a{pod="p3"}': "a p3 .*",
    'b{pod=~"p1.*"}': "b p1.*",
    'b{pod=~"p2|p12", team!="t0"}': "b (p2|p12) (t1|)",
    '{team="t1", pod!~".*4"}': r". p\d*[^4] t1",
    'a{team=""}': r"a p\d+ ",
}
_VIEW_CONDITIONS: Final = (
    "labels['pod'] = 'p1'",
    "labels['pod'] IN ('p1', 'p2')",
    "labels['pod'] LIKE 'p1%' OR value < 20",
    "labels['team'] IS NULL",
    "4 / (series_id + 1) > 0",
    "value > series_id * 10",
    "time >= 2000 AND time < 3000",
    "value > 50",
    "time > 1000",
    "time <> 2000",
    "time IN (1000, 3000)",
    "time NOT BETWEEN 1500 AND 2500",
    "time BETWEEN 500 AND 1500 OR time BETWEEN 2500 AND 3500",
    "time = 1000 OR time > 2500",
)


@pytest.fixture(autouse=True)
def small_heads_and_blocks(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 64)
    monkeypatch.setattr(limits, "HEAD_RANGE_ROWS_MAX", 48)
    monkeypatch.setattr(limits, "DIRECTORY_ROWS_MIN", 2)
    monkeypatch.setattr(limits, "FEW_ROWS_MAX", 4)
    with inserting_into_heads():
        yield


class _Table:
    """The table, and the samples that it should have by their series and their time. A marker is None."""

    def __init__(self, node: LocalNode, chance: random.Random) -> None:
        self.node = node
        self.chance = chance
        self.samples: dict[tuple[str, str, str], dict[int, float | None]] = {}
        self.now_ms = 0
        self.pod_count = 3
        self.team_count = 2
        self.late_count = 0

    async def create(self) -> None:
        await self.node.sql(_CREATE.format(shards=self.chance.choice((1, 2))))

    async def insert(self, pods: range, times: list[int]) -> None:
        rows = []
        for time_ms in times:
            for series_id in range(2 * pods.start, 2 * pods.stop):
                pod = series_id // 2
                series = ("ab"[series_id % 2], f"p{pod}", f"t{pod % self.team_count}" if pod % 5 else "")
                value = None if self.chance.random() < 0.05 else float(self.chance.randrange(100))
                self.samples.setdefault(series, {})[time_ms] = value
                team = f", team = '{series[2]}'" if series[2] else ""
                labels = f"{{pod = '{series[1]}'{team}}}"
                rows.append(f"({time_ms}, '{series[0]}', {labels}, {series_id}, {value or 0}, {value is None})")
        await self.node.sql(f"INSERT INTO prometheus.samples VALUES {', '.join(rows)}")

    async def scrape(self) -> None:
        """Write the next samples. New pods appear, and the oldest ones end."""
        self.pod_count += self.chance.choice((0, 1, 3))
        times = [self.now_ms + 1000 * step for step in range(1, self.chance.choice((2, 3, 9)))]
        self.now_ms = times[-1]
        await self.insert(range(max(self.pod_count - 14, 0), self.pod_count), times)

    async def write_late(self) -> None:
        first_pod = self.chance.randrange(self.pod_count)
        pods = range(first_pod, min(first_pod + self.chance.choice((1, 4)), self.pod_count))
        self.late_count += 1
        await self.insert(pods, [self.chance.randrange(self.now_ms // 1000 + 1) * 1000 + self.late_count])

    async def delete_pod(self) -> None:
        pod = f"p{self.chance.randrange(self.pod_count)}"
        await self.node.sql(f"DELETE FROM prometheus.samples WHERE labels['pod'] = '{pod}'")
        self.samples = {series: points for series, points in self.samples.items() if series[1] != pod}

    async def delete_values(self) -> None:
        """Delete some samples of most series, so that their runs get holes and lose their first rows."""
        least = self.chance.choice((30, 80))
        await self.node.sql(f"DELETE FROM prometheus.samples WHERE value >= {least}")
        for series, points in self.samples.items():
            self.samples[series] = {time_ms: value for time_ms, value in points.items() if (value or 0) < least}

    async def merge(self) -> None:
        await self.node.sql(f"OPTIMIZE TABLE prometheus.samples WITH (max_num_segments = {self.chance.choice((1, 9))})")

    async def replace(self) -> None:
        """Drop the table, and fill another one in which the same ids have other labels."""
        await self.node.sql("DROP TABLE prometheus.samples")
        await self.create()
        self.samples = {}
        self.team_count = 3 - self.team_count
        await self.scrape()

    async def compare(self) -> None:
        await self.node.sql(_REFRESH)
        for selector, pattern in _SELECTORS.items():
            end_ms = self.now_ms + self.chance.choice((0, 0, -3000, 999))
            length_ms = self.chance.choice((2000, 7500, 10**6, 10**6))
            found = await self.node.sql(
                "SELECT metric, labels['pod'], coalesce(labels['team'], ''), time, value "
                f"FROM promql('{selector}[{length_ms}ms]', {end_ms})"
            )
            assert sorted(found) == sorted(
                (*series, time_ms, value)
                for series, points in self.samples.items()
                if re.fullmatch(pattern, " ".join(series))
                for time_ms, value in points.items()
                if value is not None and end_ms - length_ms < time_ms <= end_ms
            ), selector


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=60))
def test_repeated_selectors_follow_every_change(tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PROMQL_CHUNK_VALUES", (500_000, 40)[seed % 2])
    read_rows: Counter[str] = Counter()
    select_series = reader.SeriesReader.select_series

    def count_rows(self: reader.SeriesReader) -> Any:
        found = select_series(self)
        read_rows.update(type(runs.rows).__name__ for runs in found if runs.known is not None)
        return found

    monkeypatch.setattr(reader.SeriesReader, "select_series", count_rows)

    async def script(node: LocalNode) -> None:
        table = _Table(node, random.Random(seed))
        await table.create()
        changes = [*[table.scrape] * 8, table.write_late, table.delete_pod, table.merge, table.merge, table.replace]
        first_changes = [table.scrape, table.scrape, table.merge, table.scrape, table.delete_values]
        for change in (*first_changes, *table.chance.sample([*changes, table.delete_values], len(changes) + 1)):
            await change()
            await table.compare()

    hits = COUNTERS[CacheName.PROMQL_SELECTIONS].hits
    run_local_script(script, tmp_path)
    assert read_rows.keys() == {"HeadSamples", "StoredRows"}
    assert COUNTERS[CacheName.PROMQL_SELECTIONS].hits > hits


def test_a_repeated_query_scans_no_block_reads_no_label_and_keeps_no_head(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: Counter[str] = Counter()
    held_times = []

    def watch(module: Any, name: str) -> None:
        function = getattr(module, name)
        monkeypatch.setattr(module, name, lambda *arguments: (calls.update([name]), function(*arguments))[1])

    watch(series_labels, "number_series")
    watch(reader, "find_runs")
    find_series = head_runs.find_series

    def remember_head(head: SeriesHead, *arguments: Any) -> Any:
        held_times.append(weakref.ref(head.times))
        return find_series(head, *arguments)

    monkeypatch.setattr(head_runs, "find_series", remember_head)

    async def script(node: LocalNode) -> None:
        table = _Table(node, random.Random(1))
        await table.create()
        await table.insert(range(table.pod_count), list(range(0, 40_000, 1000)))
        await table.merge()
        for time_ms in (40_000, 41_000, 42_000):
            await table.insert(range(table.pod_count), [time_ms])
            await node.sql(_REFRESH)
            assert await node.sql(f"SELECT * FROM promql('a[1h]', {time_ms})")
        assert calls == {"number_series": 1}
        await table.merge()
        gc.collect()
        assert held_times
        assert not any(times() is not None for times in held_times)

    run_local_script(script, tmp_path)


def test_a_revoked_privilege_ends_the_answers(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        table = _Table(node, random.Random(1))
        await table.create()
        await table.scrape()
        for statement in (_REFRESH, "CREATE USER viewer", "GRANT DQL ON SCHEMA prometheus TO viewer"):
            await node.sql(statement)
        session = Session(node.statements.for_sessions, user="viewer", aborts_transactions=False)

        async def ask() -> list[Any]:
            return await collect_rows(await session.execute(await session.compile("SELECT * FROM promql('a', 1000)")))

        assert await ask() == await ask() != []
        await node.sql("REVOKE DQL ON SCHEMA prometheus FROM viewer")
        with pytest.raises(MissingPrivilege):
            await ask()

    run_local_script(script, tmp_path)


def test_the_condition_of_a_view_still_applies(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        table = _Table(node, random.Random(1))
        await table.create()
        # The rows are in a sorted segment, in a head, and among the ordinary rows of the buffer.
        await table.insert(range(4), list(range(50, 1001, 50)))
        await table.merge()
        await table.insert(range(4), [2000, 3000])
        await table.insert(range(1, 2), [2900])
        await node.sql(_REFRESH)
        for number, condition in enumerate(_VIEW_CONDITIONS):
            await node.sql(f"CREATE VIEW s{number}.samples AS SELECT * FROM prometheus.samples WHERE {condition}")
            columns = "SELECT labels['pod'], time::bigint, value"
            found = await node.sql(f"{columns} FROM promql('a[1h]', 3000, schema => 's{number}')")
            wanted = await node.sql(f"{columns} FROM s{number}.samples WHERE metric = 'a' AND NOT is_stale")
            assert sorted(found) == sorted(wanted) != [], condition
            listed = f"promql_series('a', 0, 3000, schema => 's{number}', values_of => 'pod')"
            wanted = await node.sql(f"SELECT DISTINCT labels['pod'] FROM s{number}.samples WHERE metric = 'a'")
            assert await node.sql(f"SELECT labels['pod'] FROM {listed}") == sorted(wanted), condition

    run_local_script(script, tmp_path)


def test_a_selector_is_bound_once_and_deleted_rows_need_no_scan(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bound = []
    bind = selectors.BoundSelector
    monkeypatch.setattr(selectors, "BoundSelector", lambda *arguments: bound.append(1) or bind(*arguments))
    # SQL's scan, the tests of a view's conditions, and the search for keys would each fail.
    monkeypatch.delattr(fragments, "read_leaf")
    monkeypatch.delattr(selectors, "list_row_filters")
    monkeypatch.delattr(reader, "find_runs")

    async def script(node: LocalNode) -> None:
        table = _Table(node, random.Random(1))
        await table.create()
        await table.insert(range(3), list(range(0, 40_000, 1000)))
        await table.merge()
        await table.insert(range(3), list(range(40_000, 50_000, 1000)))
        await node.sql(_REFRESH)
        await table.delete_values()
        await node.sql(_REFRESH)
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        compiled = await session.compile("SELECT time, value FROM promql('a{pod=$1}[1h]', 50000, label_values => [$1])")
        for (metric, pod, _), points in table.samples.items():
            if metric == "a":
                found = await collect_rows(await session.execute(compiled, (pod,)))
                assert found == [point for point in points.items() if point[1] is not None] != []

    run_local_script(script, tmp_path)
    assert bound == [1]
