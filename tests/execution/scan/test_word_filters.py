"""Compares searches for terms with a loop over the rows, with and without the indexes that serve them.

The table has a merged segment, a flushed one and buffered rows, each with deleted rows and without a later column.
"""

from __future__ import annotations

import itertools
import json
import random
import re
from pathlib import Path
from typing import Any, Final
from unittest import mock

import pytest

from cratepy.functions.analysis.term_tests import has_term
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.storage.segment import object_keys
from tests import effort
from tests.execution.scan.test_indexes import list_notes
from tests.execution.scan.test_series_filters import Run, connect
from tests.named_limits import limits
from tests.search.odd_records import draw_json, draw_term, draw_text
from tests.simulation.nodes.scripts import LocalNode, run_local_script

_CREATE: Final = """CREATE TABLE logs (
    n int, body text, severity_text text INDEX OFF, attributes object,
    resource object(ignored), tags text[], events array(object(ignored))
) CLUSTERED INTO 1 SHARDS WITH ("mapping.keep_conflicts" = true, refresh_interval = 0)"""
_VALUES: Final = (
    "field_text(attributes, 'in')",
    "body",
    "severity_text",
    "attributes",
    "attributes['user']",
    "resource",
    "tags",
    "events",
    "added",
)


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    small = {"SEGMENT_BLOCK_ROWS": 128, "WORD_FILTER_SLICE_ROWS": 16, "FILTER_ROWS_MIN": 1, "TERM_TEST_ROWS_MAX": 300}
    for name, value in {**small, "SPLIT_OBJECTS_MIN": 1}.items():
        monkeypatch.setattr(limits, name, value)


async def load(run: Run, chance: random.Random) -> None:
    def draw_row(n: int) -> str:
        body, level, tag = (quote_literal(f"{draw_text(chance)} row{n}") for _ in range(3))
        # A key whose type is inferred from an integer beyond a bigint refuses fractions.
        objects = [quote_literal(draw_json(chance).replace("0" * 19, "0")) + "::object" for _ in range(3)]
        values = (body, level, objects[0], objects[1], f"[{tag}, NULL]", f"[{objects[2]}]")
        return f"({n}, {', '.join(value if chance.random() < 0.8 or n == 100 else 'NULL' for value in values)})"

    await run(_CREATE)
    await run("""INSERT INTO logs (n, attributes) VALUES (3, {"user" = 'a', ratio = 0.5})""")
    steps = ("OPTIMIZE TABLE logs WITH (max_num_segments = 1)", "OPTIMIZE TABLE logs", "REFRESH TABLE logs")
    for numbers, step in zip((range(300), range(300, 360), range(360, 400)), steps, strict=True):
        await run(f"INSERT INTO logs VALUES {', '.join(map(draw_row, numbers))}")
        await run(step)
    await run("ALTER TABLE logs ADD COLUMN added text DEFAULT 'later'")
    await run("DELETE FROM logs WHERE n % 13 = 3")
    await run("REFRESH TABLE logs")


def draw_condition(chance: random.Random, rows: dict[int, Any], depth: int) -> tuple[str, set[int]]:
    """Return a condition and the rows that pass it."""
    kind = chance.choice(("AND", "OR", "OR", "NOT", "term") if depth else ("term",) * 5 + ("other",))
    if kind == "other":
        return f"n < {(end := chance.randrange(400))}", {n for n in rows if n < end}
    if kind == "term":
        places = chance.sample(range(len(_VALUES)), chance.choice((1, 4)))
        text, has_wildcards = draw_term(chance, [row[places[0]] for row in rows.values()])
        calls = " OR ".join(f"_has_term({_VALUES[at]}, {quote_literal(text)}, {has_wildcards})" for at in places)
        return f"({calls})", {n for n, row in rows.items() if has_term([row[at] for at in places], text, has_wildcards)}
    first, passed = draw_condition(chance, rows, depth - 1)
    if kind == "NOT":
        return f"(({first}) IS DISTINCT FROM TRUE)", rows.keys() - passed
    second, others = draw_condition(chance, rows, depth - 1)
    return f"({first} {kind} {second})", passed & others if kind == "AND" else passed | others


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=20))
def test_no_index_changes_the_result_of_a_search(tmp_path: Path, seed: int) -> None:
    async def script(node: LocalNode) -> None:
        chance, run = random.Random(seed), connect(node)
        await load(run, chance)
        rows = {n: values for n, *values in await run(f"SELECT n, {', '.join(_VALUES)} FROM logs")}
        assert len(rows) == 369
        for _ in range(30):
            condition, wanted = draw_condition(chance, rows, chance.randrange(3))
            query = f"SELECT n FROM logs WHERE {condition}"
            await run(f"SET force_optimizations = {chance.choice(('on', 'off'))}")
            for closed in (chance.choice(("word_filters", "term_tests", "word_filters, term_tests")), ""):
                await run(f"SET closed_access_paths = '{closed}'")
                assert sorted(n for (n,) in await run(query)) == sorted(wanted), (condition, closed)
            assert [n for (n,) in await run(f"{query} ORDER BY n DESC LIMIT 3")] == sorted(wanted)[::-1][:3], condition
            assert len(wanted & {n for (n,) in await run(f"{query} LIMIT 9")}) == min(9, len(wanted)), condition

        async def count_left(query: str) -> dict[str, str]:
            return dict(re.findall(r"(\w+): taken \(rows=(\d+)", "\n".join(await list_notes(run, query))))

        assert await run("SELECT count(*) FROM logs WHERE _has_term(added, 'later', false)") == [(len(rows),)]
        assert await run("SELECT n FROM logs WHERE _has_term(severity_text, 'row100', false)") == [(100,)]
        left = await count_left("SELECT n FROM logs WHERE _has_term(body, 'row100', false) AND n < 360")
        assert int(left["word_filters"]) <= limits.WORD_FILTER_SLICE_ROWS
        assert left["term_tests"] == "1"

    run_local_script(script, tmp_path)


def test_filters_of_values_serve_a_key_of_any_type_without_filters_of_words(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "TERM_TEST_ROWS_MAX", 10_000)
    records: list[Any] = [{"user_id": n * 7919 % 10007, "name": f"u-{n * 7919 % 10007}"} for n in range(768)]
    records[200] = {"user_id": "7919", "name": ["x", "u-7919"]}
    records[400] = {"user_id": {"old": 7919.0}, "name": "u-7919\fx", "zero": -0.0}
    expected = {"user_id:7919": [1, 200, 400], "name:u-7919": [1, 200], 'name:"u-7919\fx"': [400], "zero:0": [400]}

    async def script(node: LocalNode) -> None:
        run = connect(node)
        await run(
            'CREATE TABLE t (n int, s text, o object) CLUSTERED INTO 1 SHARDS WITH ("mapping.keep_conflicts" = true)'
        )
        rows = [f"({n}, '', {quote_literal(json.dumps(record))})" for n, record in enumerate(records)]
        for part in (rows[:128], rows[128:]):
            await run(f"INSERT INTO t VALUES {', '.join(part)}")
            await run("OPTIMIZE TABLE t WITH (max_num_segments = 1)")

        async def find(text: str) -> list[int]:
            return sorted(n for (n,) in await run(f"SELECT n FROM t WHERE search(s, '{text}')"))

        for text in ("user_id:5831", "name:u-5831"):
            with mock.patch.object(object_keys, "_add_chunk_values", wraps=object_keys._add_chunk_values) as read:
                assert (await find(text), read.call_count) == ([2], 1)
        for closed in ("", "word_filters, term_tests"):
            await run(f"SET closed_access_paths = '{closed}'")
            assert {text: await find(text) for text in expected} == expected
            assert len(await find("-user_id:7919")) == len(records) - 3

    run_local_script(script, tmp_path)


def test_json_is_searched_by_its_scalars(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        run, text = connect(node), r"""'{"key" : ["at\nMain", 1.50, 1e400]}'"""
        await run("CREATE TABLE t (line text INDEX USING FULLTEXT WITH (analyzer = 'logs'), a json, b jsonb)")
        await run(f"INSERT INTO t (a, b) VALUES ({text}, {text})")
        await run("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
        for closed, column in itertools.product(("", "word_filters, term_tests"), "ab"):
            await run(f"SET closed_access_paths = '{closed}'")
            for term, count in {"main": 1, "1.5": 1, "key": 0, "nmain": 0}.items():
                assert await run(f"SELECT count(*) FROM t WHERE _has_term({column}, '{term}', false)") == [(count,)]
        assert await run("""SELECT _has_term('{"cut off'::json, 'off', false)""") == [(True,)]

    run_local_script(script, tmp_path)
