"""Checks that directories of series change no result, and that a question costs what it asks for.

SQL is compared with itself without access paths, and PromQL with a loop over the table's rows.
"""

from __future__ import annotations

import random
import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any, Final

import pytest

from cratepy.execution.multi_step import collect_rows
from cratepy.statements.session.session import Session
from cratepy.storage.chunks.column_cache import ColumnCache
from cratepy.storage.segment.mapped_segments import MappedFile
from cratepy.storage.segment.segment import Segment
from cratepy.storage.segment.stored_blocks import StoredBlock
from tests import effort
from tests.named_limits import limits
from tests.simulation.nodes.scripts import LocalNode, run_local_script
from tests.storage.series import inserting_into_heads

Run = Callable[[str], Awaitable[Any]]

_CREATE: Final = """CREATE TABLE prometheus.samples (
    time timestamptz, metric text, labels object AS (pod text, team text, rare text, rack int), series_id bigint,
    site int, value double, PRIMARY KEY (series_id, time)
) CLUSTERED BY (series_id) INTO {shards} SHARDS WITH (sort_key = 'metric, series_id, time', refresh_interval = 0)"""
#: Each pod has three metrics, and is scraped every second.
_INSERT: Final = """INSERT INTO prometheus.samples (time, metric, labels, series_id, site, value)
SELECT t * 1000, 'm' || m, {{pod = 'pod-' || p, team = nullif('t' || p % 3, 't2'), rack = p % 4,
    rare = CASE WHEN p = 5 AND m = 1 THEN 'a "b"' WHEN p = 6 THEN '' END}},
    (p * 3 + m) * 6364136223::bigint % 1000000007, p % 5, t + p
FROM generate_series({first}, {last}) AS times (t), generate_series(0, {pods} - 1) AS pods (p),
    generate_series(0, 2) AS metrics (m)
WHERE {condition} ORDER BY t"""
_CONDITIONS: Final = (
    "metric = 'm1'",
    "metric IN ('m0', 'm2', 'none')",
    "metric <> 'm0'",
    "metric > 'm0'",
    "labels['pod'] = 'pod-3'",
    "labels['pod'] IN ('pod-1', 'pod-5', 'pod-11')",
    "labels['pod'] LIKE 'pod-1%'",
    "labels['pod'] NOT LIKE '%1'",
    "labels['pod'] ~ 'pod-[2-5]'",
    "labels['pod'] BETWEEN 'pod-10' AND 'pod-3'",
    "upper(labels['team']) = 'T1'",
    "labels['team'] IS NULL",
    "labels['team'] IS DISTINCT FROM 't0'",
    "labels['rare'] IS NOT NULL",
    "labels['rack'] = 1",
    "labels['rack'] > 1.5",
    "site % 2 = 0",
    "series_id < 500000000",
    "(metric = 'm1' OR labels['pod'] = 'pod-2')",
    "(metric = 'm1' AND site = 0 OR labels['team'] IS NULL)",
    "(metric = 'm1' OR value > 30)",
    "NOT (metric = 'm1' OR site = 2)",
    "value > 20",
    "labels['pod'] = 'none'",
)
_QUERIES: Final = (
    "SELECT count(*), sum(value) FROM {0}",
    "SELECT time, series_id, labels FROM {0} ORDER BY time DESC, series_id LIMIT 7",
    "SELECT labels['team'], date_trunc('minute', time), sum(value) FROM {0} GROUP BY 1, 2 ORDER BY 1, 2",
    "SELECT DISTINCT metric FROM {0} ORDER BY 1",
    "SELECT DISTINCT labels['team'], length(labels['pod']), site FROM {0} ORDER BY 1, 2, 3",
    "SELECT count(*) FROM (SELECT DISTINCT metric, labels FROM {0}) AS series",
    "SELECT DISTINCT metric, value FROM {0} ORDER BY 1, 2",
    "SELECT series_id, max(time), max_by(value, time) FROM {0} GROUP BY 1 ORDER BY 1",
    "SELECT labels['team'], metric, min(time) FROM {0} GROUP BY 1, 2 ORDER BY 1, 2",
    "SELECT DISTINCT ON (site) site, time, series_id FROM {0} ORDER BY site, time DESC, series_id",
)
_MATCHERS: Final = (
    ("__name__", "=", "m1"),
    ("__name__", "=~", "m[02]"),
    ("__name__", "!=", "m0"),
    ("pod", "=", "pod-5"),
    ("pod", "=~", "pod-1.*"),
    ("pod", "=~", "pod-12?"),
    ("pod", "=~", "pod-3|pod-4|"),
    ("pod", "!~", ".*[123]"),
    ("team", "=", ""),
    ("team", "!=", "t1"),
    ("team", "=~", ".+"),
    ("rare", "!=", ""),
    ("rack", "=~", "[12]"),
    ("rack", "=", "3"),
    ("missing", "=", ""),
    ("missing", "=", "x"),
)


@pytest.fixture(autouse=True)
def small_blocks_and_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 256)
    monkeypatch.setattr(limits, "RUN_ROWS_PER_SERIES", 16)
    monkeypatch.setattr(limits, "DIRECTORY_PAGE_NUMBERS", 16)
    monkeypatch.setattr(limits, "DIRECTORY_PAGE_STRINGS", 8)


@pytest.fixture(params=["ordinary", "head"])
def fresh_rows(request: pytest.FixtureRequest) -> Iterator[None]:
    """Runs a test twice, with inserted rows in the ordinary write buffer and in the head."""
    with inserting_into_heads("site") if request.param == "head" else nullcontext():
        yield


def connect(node: LocalNode) -> Run:
    session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)

    async def run(text: str) -> Any:
        result = await session.execute(await session.compile(text))
        return None if result.columns is None else await collect_rows(result)

    return run


async def load(run: Run, chance: random.Random) -> None:
    """Write sorted segments with gaps and series that end, and newer rows that no merge has seen."""
    await run(_CREATE.format(shards=chance.choice((1, 2))))
    for first, last, condition in ((0, 39, "(p <> 5 OR t < 9 OR t > 30) AND (p <> 7 OR t < 20)"), (40, 49, "p > 1")):
        await run(_INSERT.format(first=first, last=last, pods=13, condition=condition))
        await run(f"OPTIMIZE TABLE prometheus.samples WITH (max_num_segments = {chance.choice((1, 9))})")
    await run(_INSERT.format(first=50, last=53, pods=15, condition="p > 2"))
    await run("REFRESH TABLE prometheus.samples")


async def change(run: Run, chance: random.Random) -> None:
    first = chance.randrange(50) * 1000
    await run(f"DELETE FROM prometheus.samples WHERE labels['pod'] = 'pod-{chance.choice((3, 5, 11))}'")
    await run(f"DELETE FROM prometheus.samples WHERE site = 1 AND time NOT BETWEEN {first} AND {first + 5000}")
    await run("REFRESH TABLE prometheus.samples")
    await run("UPDATE prometheus.samples SET labels['team'] = 'new' WHERE labels['pod'] = 'pod-4'")
    await run("REFRESH TABLE prometheus.samples")


def draw_period(chance: random.Random) -> tuple[int, int]:
    start = chance.randrange(-2, 54) * 1000 + chance.choice((0, 1))
    return chance.choice(((0, 60_000), (start, 60_000), (start, start + chance.choice((0, 500, 3_000, 15_000)))))


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=40))
@pytest.mark.usefixtures("fresh_rows")
def test_directories_keep_the_results_of_sql(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)

    async def script(node: LocalNode) -> None:
        await load(run := connect(node), chance)
        await run(f"SET force_optimizations = {('off', 'on')[seed % 2]}")
        for _ in range(2):
            for query in _QUERIES * effort.choose(short=2, long=5):
                conditions = chance.sample(_CONDITIONS, chance.choice((0, 1, 1, 2, 3)))
                conditions += ["time BETWEEN {} AND {}".format(*draw_period(chance))] * (chance.random() < 0.7)
                sql = query.format(f"prometheus.samples WHERE {' AND '.join(conditions) or 'true'}")
                await run("SET closed_access_paths = 'all'")
                wanted = await run(sql)
                await run("SET closed_access_paths = ''")
                assert await run(sql) == wanted, sql
            await change(run, chance)

    run_local_script(script, tmp_path)


def _matches(labels: dict[str, str], name: str, operator: str, value: str) -> bool:
    is_found = re.fullmatch(value, labels.get(name, "")) if "~" in operator else labels.get(name, "") == value
    return bool(is_found) != operator.startswith("!")


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=40))
@pytest.mark.usefixtures("fresh_rows")
def test_selectors_and_lists_have_the_series_with_a_live_row_in_their_period(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)

    async def script(node: LocalNode) -> None:
        await load(run := connect(node), chance)
        for _ in range(2):
            rows = [
                (
                    time,
                    {name: str(text) for name, text in labels.items() if text not in (None, "")} | {"__name__": name},
                )
                for time, name, labels in await run("SELECT time, metric, labels FROM prometheus.samples")
            ]
            for _ in range(effort.choose(short=12, long=40)):
                matchers, (start, end) = chance.sample(_MATCHERS, chance.choice((0, 1, 2))), draw_period(chance)
                matchers += [("__name__", "=~", ".+")] * all(_matches({}, *one) for one in matchers) * bool(matchers)
                selector = "{" + ",".join(f'{name}{operator}"{value}"' for name, operator, value in matchers) + "}"
                kept = [row for row in rows if start <= row[0] <= end and all(_matches(row[1], *m) for m in matchers)]
                series = sorted({tuple(sorted(labels.items())) for _, labels in kept})
                pairs, label = {pair for one in series for pair in one}, chance.choice(_MATCHERS)[0]
                for option, wanted in (
                    ("", series),
                    (f", values_of => '{label}'", sorted((pair,) for pair in pairs if pair[0] == label)),
                    (", names_only => true", [tuple(sorted({(name, "1") for name, _ in pairs}))] * bool(pairs)),
                ):
                    sql = f"SELECT labels FROM promql_series('{selector}', {start}, {end}{option})"
                    assert sorted(tuple(sorted(labels.items())) for (labels,) in await run(sql)) == wanted, sql
                if matchers:
                    sql = f"SELECT time, metric, labels FROM promql('{selector}[{end - start + 1}ms]', {end})"
                    found = [
                        (time, *sorted({**labels, "__name__": name}.items())) for time, name, labels in await run(sql)
                    ]
                    assert sorted(found) == sorted((time, *sorted(labels.items())) for time, labels in kept), sql
            await change(run, chance)

    run_local_script(script, tmp_path)


def test_a_condition_that_fails_only_for_deleted_rows_raises_nothing(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        await load(run := connect(node), random.Random(0))
        await run("DELETE FROM prometheus.samples WHERE site = 0")
        await run("REFRESH TABLE prometheus.samples")
        assert await run("SELECT DISTINCT site FROM prometheus.samples WHERE 4 / site = 2") == [(2,)]

    run_local_script(script, tmp_path)


# --- growth ----------------------------------------------------------------------------------------------------------

_QUESTIONS: Final = (
    """SELECT * FROM promql('rate(m1{{pod="pod-7"}}[5s])', {end} - 2000, {end}, 1)""",
    """SELECT * FROM promql('m1{{pod=~"pod-0.*", team!="t1"}}', {end}, lookback => 5)""",
    """SELECT value FROM prometheus.samples
    WHERE labels['pod'] LIKE 'pod-0%' AND metric = 'm2' AND time >= {end} - 5000""",
)
_LISTS: Final = (
    "SELECT * FROM promql_series('{{}}', 2500, {end}, values_of => '__name__')",
    "SELECT * FROM promql_series('{{}}', 2500, {end}, names_only => true)",
    """SELECT * FROM promql_series('m1{{pod="pod-7"}}', 2500, {end})""",
)


def measure(directory: Path, *, pods: int, scrapes: int) -> list[tuple[int, int]]:
    """Return the blocks and the bytes, of columns and of directories, that each question reads with empty caches."""
    blocks: set[int] = set()
    sizes: dict[tuple[int, int], int] = {}
    costs, read_chunk, read_page = [], StoredBlock._verified_chunk, MappedFile.read_range
    read_head = MappedFile.read_head

    def count_chunk(block: StoredBlock, index: int) -> Any:
        blocks.add(id(block))
        sizes[id(block), index] = block.chunks[index].size
        return read_chunk(block, index)

    def count_page(file: MappedFile, offset: int, size: int, checksum: int) -> Any:
        sizes[id(file), offset] = size
        return read_page(file, offset, size, checksum)

    def count_head(file: MappedFile, measure: Any) -> Any:
        sizes[id(file), 0] = (head := read_head(file, measure)).size
        return head

    async def script(node: LocalNode) -> None:
        await (run := connect(node))(_CREATE.format(shards=1))
        await run(f"""INSERT INTO prometheus.samples (time, metric, labels, series_id, value)
            SELECT t * 1000, 'm' || m, ('{{"pod":"pod-' || p || '","team":"t' || p % 3 || '"}}')::object,
                (p * 3 + m) * 6364136223::bigint % 1000000007, sin(t + p * 1000 + m * 100)
            FROM generate_series(0, {scrapes - 1}) AS times (t), generate_series(0, {pods - 1}) AS pods (p),
                generate_series(0, 2) AS metrics (m) ORDER BY t""")
        await run("OPTIMIZE TABLE prometheus.samples WITH (max_num_segments = 1)")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(StoredBlock, "_verified_chunk", count_chunk)
            patch.setattr(MappedFile, "read_range", count_page)
            patch.setattr(MappedFile, "read_head", count_head)
            for question in (*_QUESTIONS, *_LISTS):
                for cache in (one for made in caches for one in (made, made.indexes, made.unpacked)):
                    cache.drop(lambda _: True)
                assert await run(question.format(end=(scrapes - 1) * 1000))
                costs.append((len(blocks), sum(sizes.values())))
                blocks.clear()
                sizes.clear()

    def open_segment(segment: Segment, *args: Any, **kwargs: Any) -> None:
        caches.add(kwargs["cache"])
        create(segment, *args, **kwargs)

    caches, create = set[ColumnCache](), Segment.__init__
    directory.mkdir()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Segment, "__init__", open_segment)
        run_local_script(script, directory)
    return costs


@pytest.mark.long
def test_ten_times_the_series_or_the_history_cost_little_more(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 768)
    monkeypatch.setattr(limits, "RUN_ROWS_PER_SERIES", 8)
    monkeypatch.setattr(limits, "DIRECTORY_PAGE_NUMBERS", 64)
    monkeypatch.setattr(limits, "DIRECTORY_PAGE_STRINGS", 32)
    small = measure(tmp_path / "small", pods=32, scrapes=8)
    assert [blocks for blocks, _ in small] == [1] * len(_QUESTIONS) + [0] * len(_LISTS)
    for name, larger in (("series", {"pods": 320, "scrapes": 8}), ("history", {"pods": 32, "scrapes": 80})):
        costs = measure(tmp_path / name, **larger)
        assert [blocks for blocks, _ in costs] == [blocks for blocks, _ in small], name
        growth = [size / before for (_, size), (_, before) in zip(costs, small, strict=True)]
        assert max(growth[: len(_QUESTIONS)]) <= 1.5, (name, growth)
