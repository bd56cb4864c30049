"""Checks that the join rules apply with default settings, leave cheap joins alone, and keep answers and errors."""

from __future__ import annotations

from typing import Any, Final

import pytest
import trio

from cratepy.errors import CrateError
from cratepy.execution.engine.kernels import encode_values
from cratepy.execution.engine.rendering.quantified import membership_kernel
from cratepy.execution.multi_step import collect_rows
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.relations import Join
from cratepy.model.plan.walk import operators
from cratepy.sql.plan.join_keys import find_equi_join_keys
from cratepy.sql.plan.join_rules.rewriting import JOIN_RULES
from cratepy.statements.session.session import Session
from cratepy.types.data_types import BIGINT, DATE, DOUBLE, INTEGER, TEXT, TIMESTAMPTZ, DataType
from tests.costs.measuring import compile_query
from tests.named_limits import limits
from tests.simulation.nodes.scripts import run_script

_COUNT: Final = "SELECT count(*) FROM t a"
_PEERS: Final = "FROM t b WHERE b.kind = a.kind"
_HOT: Final = "FROM t b WHERE b.hot = a.hot"
_SAME_OR_NULL: Final = "a.n = b.n OR a.n IS NULL AND b.n IS NULL"
_PAIRS: Final = ", ".join(f"({n}, 'k{n % 3}')" for n in range(limits.JOINED_LIST_ROWS_MIN))
#: Each query with the rule that has to apply. The table has 600 rows, and ``n`` is the id or, in every tenth, NULL.
_REWRITTEN: Final = (
    ("reduce_semi_join", f"{_COUNT} WHERE EXISTS (SELECT 1 {_PEERS})", 600),
    ("reduce_semi_join", f"{_COUNT} WHERE NOT EXISTS (SELECT 1 {_PEERS} AND b.id > a.id)", 3),
    ("reduce_semi_join", f"{_COUNT} WHERE NOT EXISTS (SELECT 1 {_PEERS} AND a.id - b.id > 3)", 6),
    ("reduce_semi_join", f"{_COUNT} WHERE NOT EXISTS (SELECT 1 {_PEERS} AND (b.hot, b.id) > (a.hot, a.id))", 3),
    ("reduce_semi_join", f"{_COUNT} WHERE EXISTS (SELECT 1 FROM t b WHERE b.hot = a.hot AND b.id <> a.id)", 301),
    ("reduce_semi_join", f"{_COUNT} WHERE NOT EXISTS (SELECT 1 FROM t b WHERE b.id - 2 = ANY(a.ids))", 2),
    ("reduce_semi_join", f"{_COUNT} WHERE EXISTS (SELECT 1 {_HOT} AND b.state <> a.state)", 301),
    ("reduce_semi_join", f"{_COUNT} WHERE EXISTS (SELECT 1 {_HOT} AND b.token <> a.token)", 301),
    ("reduce_semi_join", f"{_COUNT} WHERE EXISTS (SELECT 1 {_HOT} AND b.n * 0 IS DISTINCT FROM a.n * 0)", 301),
    ("reduce_semi_join", f"{_COUNT} WHERE NOT EXISTS (SELECT 1 FROM t b WHERE b.state = a.state AND b.id > a.id)", 3),
    (
        "hash_null_matches",
        "SELECT sum((SELECT count(*) FROM t b WHERE a.n = b.n OR a.n IS NULL AND b.n IS NULL)) FROM t a",
        540 + 60 * 60,
    ),
    ("hash_alternatives", f"{_COUNT} JOIN t b ON a.id = b.id OR (a.state = b.state AND b.id = 0)", 799),
    ("mark_subquery", f"{_COUNT} WHERE id * 2 >= ALL (SELECT id * 2 {_PEERS})", 3),
    ("mark_subquery", f"{_COUNT} WHERE (id >= ALL (SELECT n {_PEERS})) IS NULL", 3),
    ("mark_subquery", f"{_COUNT} WHERE (n, kind) NOT IN (SELECT n, lower('k0' || left(kind, 0)) FROM t)", 400),
    ("find_unmatched_rows", f"{_COUNT} LEFT JOIN t b ON b.kind = a.kind AND b.id > a.id WHERE b.id IS NULL", 3),
    ("find_unmatched_rows", f"{_COUNT} LEFT JOIN t b ON b.kind = a.kind WHERE b.n IS NULL", 12_000),
    ("drop_duplicates_early", "SELECT count(DISTINCT a.n) FROM t a JOIN t b USING (kind)", 540),
    ("drop_duplicates_early", "SELECT max(a.id) + min(b.n) FROM t a JOIN t b USING (kind)", 600),
    ("drop_duplicates_early", f"{_COUNT} WHERE id IN (SELECT b.n FROM t b JOIN t c USING (kind))", 540),
    ("join_aggregate_subquery", "SELECT sum((SELECT count(*) FROM t b WHERE b.id = ANY(a.ids))) FROM t a", 1_199),
    ("hash_null_matches", f"SELECT sum((SELECT count(*) FROM t b WHERE {_SAME_OR_NULL})) FROM t a", 540 + 60 * 60),
    ("hash_null_matches", f"{_COUNT} JOIN t b ON a.n::bigint IS NOT DISTINCT FROM b.n", 540 + 60 * 60),
    ("hash_null_matches", f"{_COUNT} FULL JOIN t b ON a.n IS NOT DISTINCT FROM b.n AND a.id < b.id", 2 * 541 + 1_770),
    ("hash_alternatives", f"{_COUNT} JOIN t b ON a.id IN (b.id, b.n)", 600),
    ("hash_alternatives", f"{_COUNT} FULL JOIN t b ON a.n = b.id OR a.id = b.n", 660),
    ("hash_alternatives", f"{_COUNT} LEFT JOIN t b ON b.id = ANY(a.ids)", 1_199),
    ("hash_alternatives", f"{_COUNT} JOIN t b ON a.ids && b.ids", 1_798),
    ("hash_alternatives", f"{_COUNT} JOIN t b ON a.ids @> b.ids", 600),
    ("limit_cross_join", "SELECT b.id FROM t a, t b ORDER BY a.id, b.id DESC LIMIT 1 OFFSET 2", 597),
    ("join_row_list", f"{_COUNT} WHERE (n, kind) IN ({_PAIRS})", 57),
    ("join_row_list", f"{_COUNT} WHERE (n, kind) NOT IN ({_PAIRS})", 540 - 57),
)
_UNCHANGED: Final = (
    f"{_COUNT} WHERE EXISTS (SELECT 1 FROM t b WHERE b.id = a.n)",
    f"{_COUNT} JOIN t b ON a.id IN (b.id, b.n) WHERE a.id = 7",
    f"{_COUNT} JOIN t b ON a.id = b.n OR a.id = b.id AND random() < 0.5",
    f"{_COUNT} JOIN t b ON a.id IN ({', '.join(f'b.id + {n}' for n in range(limits.JOIN_BRANCHES_MAX + 1))})",
    f"{_COUNT} WHERE (n, kind) IN ((1, 'k1'), (2, 'k2'))",
)
_OVERFLOWING: Final = f"a.n = b.id + {2**31 - 300}"
#: Each of these would fail for some row that the written condition keeps from the division or the sum.
_GUARDED: Final = (
    (f"{_COUNT} WHERE upper(kind) <> 'K0' AND EXISTS (SELECT 1 {_PEERS} AND 600 / b.id > a.id)", 300),
    (f"{_COUNT} JOIN t b ON a.id = b.n OR (b.id < 300 AND {_OVERFLOWING})", 540),
    (f"{_COUNT} JOIN t b ON b.id = 0 OR a.id = 0 / b.id", 1_199),
    (f"{_COUNT} WHERE EXISTS (SELECT 1 {_PEERS} AND (b.hot, b.id) < (a.hot, a.id)) AND 600 / id > 0", 597),
    (f"{_COUNT} WHERE (n, kind) IN ({_PAIRS}) AND 600 / id > 0", 57),
)


class Table:
    """A session on the table ``t``, in which half of the rows have one value of ``hot``."""

    def __init__(self, node: Any) -> None:
        self._session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)

    async def run(self, text: str) -> list[tuple[Any, ...]]:
        result = await self._session.execute(await self._session.compile(text))
        return [] if result.columns is None else [tuple(row) for row in await collect_rows(result)]

    async def fill(self) -> None:
        columns = "id int PRIMARY KEY, n int, hot int, kind text, ids int[], state state, token uuid"
        values = "i, CASE WHEN i % 10 > 0 THEN i END, greatest(i, 300), 'k' || i % 3, [i, i + 1, i]"
        values += ", ('k' || i % 3)::state, md5(i::text)::uuid"
        await self.run("CREATE TYPE state AS ENUM ('k2', 'k0', 'k1')")
        await self.run(f"CREATE TABLE t ({columns}) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 0)")
        await self.run(f"INSERT INTO t SELECT {values} FROM generate_series(0, 599) AS g (i)")
        await self.run("OPTIMIZE TABLE t")
        await trio.sleep(15)  # The nodes tell each other the sizes of their tables.

    async def list_rules(self, text: str) -> list[str]:
        names = [rule.__name__ for rule in JOIN_RULES]
        return [step for step, _ in await self.run(f"EXPLAIN VERBOSE {text}") if step in names]


@pytest.mark.parametrize(
    ("nodes", "closed"),
    [(1, ""), pytest.param(3, "", marks=pytest.mark.long), pytest.param(1, "in_memory", marks=pytest.mark.long)],
)
def test_joins_with_many_pairs_are_rewritten(nodes: int, closed: str) -> None:
    async def script(node: Any, *_: Any) -> None:
        await (table := Table(node)).fill()
        await table.run(f"SET closed_access_paths = '{closed}'")
        for rule, text, answer in _REWRITTEN:
            assert await table.run(text) == [(answer,)], text
            assert rule in await table.list_rules(text), text
        for text in _UNCHANGED:
            assert await table.list_rules(text) == [], text

    run_script(script, nodes=nodes)


def test_a_rewritten_join_fails_only_where_the_written_one_does() -> None:
    async def script(node: Any, *_: Any) -> None:
        await (table := Table(node)).fill()
        for setting in ("force_optimizations = on", "closed_access_paths = 'join_rules'"):
            await table.run(f"SET {setting}")
            for text, answer in _GUARDED:
                assert await table.run(text) == [(answer,)], text
            with pytest.raises(CrateError, match=r"overflow|out of range"):
                await table.run(f"{_COUNT} JOIN t b ON a.id = b.n OR {_OVERFLOWING}")

    run_script(script, nodes=1)


def test_the_engine_gets_plain_columns_as_keys() -> None:
    """It would join by the branch alone, because it does not hash an expression that has a shield."""
    (phase,) = compile_query("SELECT 1 FROM ta a JOIN ta b ON lower(trim(a.b)) = b.b OR a.g = b.a + 1").phases
    (join,) = (step for step in operators(phase.relation) if isinstance(step, Join))
    assert [type(key) for pair in find_equi_join_keys(join) for key in pair] == [Column] * 6


def test_the_rewrites_of_one_query_are_bounded() -> None:
    async def script(node: Any, *_: Any) -> None:
        await (table := Table(node)).fill()
        text = " UNION ALL ".join([_REWRITTEN[0][1]] * (limits.JOIN_REWRITES_MAX + 1))
        assert len(await table.list_rules(text)) == limits.JOIN_REWRITES_MAX

    run_script(script, nodes=1)


@pytest.mark.parametrize(
    ("data_type", "make"),
    [(INTEGER, int), (BIGINT, int), (TIMESTAMPTZ, int), (DATE, lambda n: n * 86_400_000), (DOUBLE, float), (TEXT, str)],
)
def test_the_many_values_of_a_subquery_are_searched(data_type: DataType, make: Any) -> None:
    kernel = membership_kernel([make(2 * n) for n in range(-1, limits.REHASHED_ITEMS_MAX)], data_type, is_all=False)
    asked = encode_values([None, None, *map(make, (-3, -2, 0, 1, 4, 99_999))], data_type)
    assert kernel(asked[1:]).to_pylist() == [None, False, True, True, False, True, False]
