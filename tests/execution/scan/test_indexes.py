"""Checks the list of indexes: each can be closed alone and says what it did, and none changes a result.

Results are compared with a loop over the rows. The table has a sorted segment with a directory and filters, deleted
rows in it, and newer rows without either.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

from cratepy.execution.scan.indexes import notes, order
from cratepy.execution.scan.indexes.interface import EngineIndex, ScanIndex, SegmentIndex, ShardIndex
from cratepy.model.settings.access_paths import AccessPath
from tests import effort
from tests.corpus.configurations import INDEX_PATHS
from tests.execution.scan.test_series_filters import Run, connect
from tests.named_limits import limits
from tests.simulation.nodes.scripts import LocalNode, run_local_script

_PAGE: Final = Path(__file__).parents[3] / "docs/architecture/indexes.md"
_CREATE: Final = """CREATE TABLE t (
    n int, site int, host text, team text, ts timestamp, event_id bigint, x double, level int, color text, state text,
    is_error boolean, body text INDEX USING fulltext WITH (analyzer = 'logs')
) CLUSTERED INTO 1 SHARDS WITH (sort_key = 'site, host, ts', refresh_interval = 0)"""
_INSERT: Final = """INSERT INTO t SELECT n, n % 16 / 2, 'host ' || n % 16, nullif('t' || n % 16 % 3, 't2'), n / 16 * 10,
    n * 7919 % 100003, CASE WHEN n % 97 = 0 THEN 'NaN'::double ELSE n % 13 END, CASE WHEN n % 5 > 0 THEN n % 7 END,
    CASE WHEN n % 11 > 0 THEN 'the color ' || n % 9 END, CASE WHEN n % 3 > 0 THEN 'on' END,
    CASE WHEN n % 4 > 0 THEN n % 3 = 0 END, 'word w' || n % 50
FROM generate_series({}, {}) AS numbers (n)"""


class Row(NamedTuple):
    n: int
    site: int
    host: str
    team: str | None
    ts: int
    event_id: int
    x: float
    level: int | None
    color: str | None
    state: str | None
    is_error: bool | None
    body: str


#: Each condition, and what it means in Python.
_CONDITIONS: Final[dict[str, Callable[[Row], object]]] = {
    "host = 'host 3'": lambda row: row.host == "host 3",
    "host <= 'host 12'": lambda row: row.host <= "host 12",
    "team IS DISTINCT FROM 't0'": lambda row: row.team != "t0",
    "host LIKE '%1' OR site = 2": lambda row: row.host.endswith("1") or row.site == 2,
    "site = 1 AND ts IN (0, 590)": lambda row: row.site == 1 and row.ts in (0, 590),
    "site = 1 AND ts BETWEEN 0 AND 590": lambda row: row.site == 1 and row.ts <= 590,
    "site = 1 AND ts <= 610": lambda row: row.site == 1 and row.ts <= 610,
    "site BETWEEN 2 AND 3": lambda row: row.site in (2, 3),
    "ts >= 500": lambda row: row.ts >= 500,
    "event_id IN (7919, 15838, 5)": lambda row: row.event_id in (7919, 15838, 5),
    "x >= 12": lambda row: math.isnan(row.x) or row.x >= 12,
    "level >= 0": lambda row: row.level is not None,
    "state = 'on'": lambda row: row.state == "on",
    "color ~ '.*[2345]'": lambda row: row.color is not None and row.color[-1] in "2345",
    "level * 2 BETWEEN 3 AND 8": lambda row: row.level in (2, 3, 4),
    "match(body, 'w7') AND level = 1": lambda row: row.body == "word w7" and row.level == 1,
    "site = 6 AND n % 7 = level + 0": lambda row: row.site == 6 and row.level is not None,
    "site < 3 AND _has_term(body, 'W7', false)": lambda row: row.site < 3 and row.body == "word w7",
    "match(body, 'w7') AND _has_term(host, '3', false)": lambda row: (row.body, row.host) == ("word w7", "host 3"),
    "is_error": lambda row: row.is_error,
    "is_error AND site = 3": lambda row: row.is_error and row.site == 3,
    "is_error AND match(body, 'w9')": lambda row: row.is_error and row.body == "word w9",
}
#: For each index, a query that takes it.
_TAKERS: Final = {
    AccessPath.SERIES_DIRECTORIES: "SELECT n FROM t WHERE host LIKE '%3'",
    AccessPath.DICTIONARY_FILTERS: "SELECT n FROM t WHERE color LIKE '%3'",
    AccessPath.BLOCK_BOUNDS: "SELECT n FROM t WHERE n > 970",
    AccessPath.BLOCK_FILTERS: "SELECT n FROM t WHERE event_id = 47514",
    AccessPath.WORD_FILTERS: "SELECT n FROM t WHERE _has_term(host, '3', false)",
    AccessPath.TERM_TESTS: "SELECT n FROM t WHERE _has_term(color, '3', false)",
    AccessPath.TIME_SLICES: "SELECT sum(n) FROM t WHERE ts < 20",
    AccessPath.TEXT_INDEX: "SELECT n FROM t WHERE match(body, 'w7')",
    AccessPath.ADAPTIVE_INDEXES: "SELECT n FROM t WHERE level = 1 AND x > 0 OR level = 2 AND x < 9",
    AccessPath.COMPARISONS: "SELECT n FROM t WHERE level > 4",
}


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SEGMENT_BLOCK_ROWS", 128)
    monkeypatch.setattr(limits, "WORD_FILTER_SLICE_ROWS", 16)
    monkeypatch.setattr(limits, "RUN_ROWS_PER_SERIES", 16)


async def load(node: LocalNode) -> Run:
    run = connect(node)
    await run(_CREATE)
    await run(_INSERT.format(0, 959))
    await run("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
    await run("DELETE FROM t WHERE n % 41 = 3")
    await run(_INSERT.format(960, 1023))
    await run("REFRESH TABLE t")
    return run


async def compare_with_rows(run: Run, conditions: list[str], closed_paths: list[str]) -> None:
    """Check the rows of each condition with each value of ``closed_access_paths``, also with all paths forced."""
    rows = [Row(*values) for values in await run("SELECT * FROM t")]
    for closed in closed_paths:
        await run(f"SET closed_access_paths = '{closed}'")
        for forced in ("off", "on"):
            await run(f"SET force_optimizations = {forced}")
            for condition in conditions:
                wanted = sorted(row.n for row in rows if _CONDITIONS[condition](row))
                assert wanted, condition
                found = [n for (n,) in await run(f"SELECT n FROM t WHERE {condition}")]
                assert sorted(found) == wanted, (condition, closed, forced)
                if not closed:
                    first = {n for (n,) in await run(f"SELECT n FROM t WHERE {condition} LIMIT 30")}
                    assert len(first & set(wanted)) == len(first) == min(30, len(wanted)), (condition, forced)


async def list_notes(run: Run, sql: str) -> list[str]:
    return re.findall("^Path (.*)", (await run(f"EXPLAIN ANALYZE {sql}"))[-1][0], re.MULTILINE)


def test_the_kinds_are_listed_in_the_order_in_which_they_are_asked() -> None:
    kinds = [(SegmentIndex, ShardIndex, ScanIndex, EngineIndex).index(type(index)) for index in order.INDEXES]
    assert kinds == sorted(kinds)


def test_one_row_stands_for_its_series_only_if_the_whole_filter_is_decided(tmp_path: Path) -> None:
    """These rows lie in the middle of their series, and no directory knows ``n``."""

    async def script(node: LocalNode) -> None:
        run = await load(node)
        assert await run("SELECT DISTINCT site FROM t WHERE n BETWEEN 400 AND 403 ORDER BY 1") == [(0,), (1,)]

    run_local_script(script, tmp_path)


def test_no_index_changes_a_result(tmp_path: Path) -> None:
    """Closing an index leaves its conditions to the next. The short form closes those that hide others most."""
    hiding = [AccessPath.SERIES_DIRECTORIES, AccessPath.ADAPTIVE_INDEXES, AccessPath.COMPARISONS]
    closed_paths = ["", *effort.choose(short=hiding, long=list(INDEX_PATHS)), "series_directories, adaptive_indexes"]

    async def script(node: LocalNode) -> None:
        await compare_with_rows(await load(node), list(_CONDITIONS), closed_paths)

    run_local_script(script, tmp_path)


def test_each_index_is_noted_with_its_group_and_is_closed_by_either_name(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        run = await load(node)
        await run("SET force_optimizations = on")
        for path, sql in _TAKERS.items():
            await run("SET closed_access_paths = ''")
            wanted = sorted(await run(sql))
            taken = await list_notes(run, sql)
            logged = await run(f"SELECT access_paths FROM sys.jobs_log WHERE stmt = $${sql}$$")
            for name in path.with_group:
                assert any(note.startswith(f"{name}: taken (rows=") for note in taken), (name, taken)
                assert name in logged[0][0]
                await run(f"SET closed_access_paths = '{name}'")
                assert sorted(await run(sql)) == wanted
                own_notes = [note for note in await list_notes(run, sql) if note.startswith(f"{path}:")]
                assert own_notes == [f"{path}: declined because it is closed"]

    run_local_script(script, tmp_path)


def test_the_example_of_the_manual_is_an_index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It borrows a path that these queries do not take otherwise."""
    example: dict[str, Any] = {}
    exec(re.findall(r"```python\n(.*?)```", _PAGE.read_text(encoding="utf-8"), re.DOTALL)[0], example)
    indexes = list(order.INDEXES)
    position = [index.path for index in indexes].index(AccessPath.TIME_SLICES)
    indexes.insert(position, ShardIndex(AccessPath.VECTOR_INDEX, example["choose_true_rows"]))
    monkeypatch.setattr(notes, "INDEXES", indexes)
    monkeypatch.setattr(order, "_ALL_OPEN", order._group_by_kind(indexes))

    async def script(node: LocalNode) -> None:
        run = await load(node)
        await compare_with_rows(run, [condition for condition in _CONDITIONS if "is_error" in condition], [""])
        ((count,),) = await run("SELECT count(*) FROM t WHERE is_error")
        taken = await list_notes(run, "SELECT n FROM t WHERE is_error")
        assert any(note.startswith(f"vector_index: taken (rows={count},") for note in taken), taken

    run_local_script(script, tmp_path)
