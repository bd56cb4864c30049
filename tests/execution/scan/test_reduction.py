"""Checks that each step of a scan keeps the result, and notes what it kept or why it declined."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any, Final

import pytest

from cratepy.errors import JobKilled
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.scan import reduction
from cratepy.statements.session.session import Session
from tests.simulation.nodes.scripts import LocalNode, run_local_script

#: Each of the six partitions is one block. ``far`` ties as a float, and ``zero`` has both zeros in different blocks.
_SETUP: Final = (
    """CREATE TABLE t (part int, n int, ts timestamp, late timestamp, host text, far bigint, x double, zero double,
    flag int) CLUSTERED INTO 1 SHARDS PARTITIONED BY (part)""",
    """INSERT INTO t SELECT g / 500, g, g * 6000::bigint, CASE WHEN g % 700 > 0 THEN g * 6000::bigint END,
    'the name of host ' || g % 10, 4611686018427387904 + g / 500, CASE WHEN g = 1700 THEN 'NaN'::double ELSE -g END,
    CASE WHEN g / 500 = 4 THEN '-0'::double ELSE 0 END, g % 2 FROM generate_series(0, 2999) AS s (g)""",
    "REFRESH TABLE t",
    "DELETE FROM t WHERE n = 2999",
    "REFRESH TABLE t",
    "CREATE TABLE spread (part int, n bigint) CLUSTERED INTO 1 SHARDS PARTITIONED BY (part)",
    "INSERT INTO spread SELECT g % 2, g % 2 * 100000 + g * g % 97 FROM generate_series(0, 99) AS s (g)",
    "OPTIMIZE TABLE spread WITH (only_expunge_deletes = true)",
)
_BY_MINUTE: Final = "SELECT date_trunc('minute', {}), count(*), sum(n) FROM t WHERE {} GROUP BY 1 ORDER BY 1 {}"
_JOIN: Final = "SELECT count(*) FROM t a JOIN (SELECT {0} FROM t WHERE n % 1000 = 1) b USING ({0})"
#: Each group of these sides has a row with a 1, so the division fails only if a filter leaves a group without it.
_DIVIDING_JOIN: Final = (
    "SELECT count(share) FROM (SELECT k, 1 / max(v) AS share FROM ({}) u GROUP BY k) a "
    "JOIN (SELECT n AS k FROM t WHERE n = 1) b USING (k)"
)
_ONES_AND_ZEROS: Final = "SELECT n AS k, 1 AS v FROM t UNION ALL SELECT n, 0 FROM (SELECT n FROM t LIMIT 5000) l"
#: Queries, and the start of a line that EXPLAIN ANALYZE prints for each while paths are forced.
_FORCED: Final = {
    "SELECT min(n), max(n) FROM t": "leading_rows: taken (rows=2, blocks=2",
    "SELECT min(n), max(x), max(n), min_by(n, x) FROM t WHERE n < 2000": "leading_rows: taken",
    "SELECT min(flag) FROM t": "leading_rows: taken (rows=250, blocks=1",
    "SELECT min(far), max(far) FROM t": "leading_rows: taken (rows=2999, blocks=6",
    "SELECT min(zero), max(zero) FROM t": "leading_rows: taken (rows=2999, blocks=6",
    "SELECT max(_seq_no) FROM t": "leading_rows: taken (rows=1, blocks=1",
    _BY_MINUTE.format("ts", "true", "LIMIT 3"): "leading_rows: taken (rows=31, blocks=1",
    _BY_MINUTE.format("ts", "n < 1505", "DESC LIMIT 2 OFFSET 1"): "leading_rows: taken (rows=26, blocks=2",
    _BY_MINUTE.format("late", "true", "DESC NULLS FIRST LIMIT 2"): "leading_rows: taken",
    _BY_MINUTE.format("late", "true", "NULLS LAST LIMIT 400"): "leading_rows: taken (rows=2999, blocks=6",
    "SELECT far, count(*) FROM t GROUP BY 1 ORDER BY 1 DESC LIMIT 2": "leading_rows: taken (rows=2999",
    "SELECT * FROM t WHERE n % 7 = 0 ORDER BY ts DESC LIMIT 3": "leading_rows: taken (rows=3, blocks=1",
    "SELECT n, host FROM t WHERE n % 7 = 0 ORDER BY _docid DESC, n LIMIT 3": "leading_rows: declined because blocks",
    "SELECT n FROM t ORDER BY n LIMIT 20000": "leading_rows: declined because the limit is too large",
    "SELECT sum(x) FROM t WHERE n >= 2500": "block_statistics: taken (rows=499, blocks=1",
    "SELECT sum(n) FROM t WHERE flag = 1": "block_statistics: declined because every block may have a row",
    "SELECT sum(n) FROM t WHERE host = 'the name of host 3'": "row_selection: taken (rows=300, blocks=6",
    "SELECT sum(n) FROM t WHERE host LIKE '%3'": "row_selection: taken (rows=300, blocks=6",
    "SELECT sum(n) FROM t WHERE n > flag": "row_selection: declined because no condition is a plain comparison",
    "SELECT sum(n) FROM spread WHERE n % 7 = 0": "row_selection: declined because the columns of the remaining",
    "SELECT host, flag, sum(n) FROM t GROUP BY 1, 2 ORDER BY 1, 2": "code_groups: taken (rows=10,",
    "SELECT flag, sum(n + 1) FROM t GROUP BY 1 ORDER BY 1": "code_groups: declined because an aggregate is not",
    _JOIN.format("n"): "join_filters: taken",
    _DIVIDING_JOIN.format(_ONES_AND_ZEROS): "row_selection: taken",
    _DIVIDING_JOIN.format("SELECT n AS k, 1 AS v FROM t"): "join_filters: taken",
    "SELECT count(*) FROM t a JOIN t b USING (n)": "undeclared_keys: taken",
    _JOIN.format("flag"): "undeclared_keys: declined because no key of a join could be proved unique",
}


def test_each_step_keeps_the_result_and_says_what_it_did(tmp_path: Path) -> None:
    async def script(node: LocalNode) -> None:
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)

        async def run(text: str) -> Any:
            result = await session.execute(await session.compile(text))
            return None if result.columns is None else await collect_rows(result)

        for statement in (*_SETUP, "SET force_optimizations = on"):
            await run(statement)
        missing = {}
        for sql, line in _FORCED.items():
            await run("SET closed_access_paths = 'all'")
            wanted = await run(sql)
            await run("SET closed_access_paths = ''")
            assert repr(await run(sql)) == repr(wanted), sql
            notes = re.findall("^Path (.*)", (await run(f"EXPLAIN ANALYZE {sql}"))[-1][0], re.MULTILINE)
            if not any(note.startswith(line) for note in notes):
                missing[sql] = notes
        assert not missing, "\n".join(map(str, missing.items()))

    run_local_script(script, tmp_path)


def test_a_step_that_fails_leaves_no_cycle_that_holds_the_blocks(tmp_path: Path, monkeypatch) -> None:
    """The files of a dropped segment stay open for as long as anything holds its blocks."""
    states = []

    async def fail(_: object, steps: object) -> None:
        states.append(steps)
        raise JobKilled("The step was stopped")

    async def script(node: LocalNode) -> None:
        session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
        for statement in (*_SETUP[:3], "SET force_optimizations = on"):
            await session.execute(await session.compile(statement))
        monkeypatch.setattr(reduction, "_FRAGMENT_STEPS", [reduction._Step(None, None, fail)])
        with pytest.raises(JobKilled):
            await collect_rows(await session.execute(await session.compile(_JOIN.format("n"))))

    run_local_script(script, tmp_path)
    assert {steps.run_later_steps for steps in states} == {None}
