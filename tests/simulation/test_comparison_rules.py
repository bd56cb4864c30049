"""Tests comparisons of rows, untyped strings, and infinities among numerics. The answers are those of PostgreSQL 15."""

import pytest

from cratepy.errors import CrateError
from tests.simulation.nodes.scripts import fetch, run_script

ROWS = {
    "(a, b) BETWEEN (1, 1) AND (2, 2)": None,
    "(a, b) BETWEEN (0, 1) AND (2, 2)": True,
    "(a, b) NOT BETWEEN SYMMETRIC (2, 2) AND (1, 1)": None,
    "(a + 0, b) BETWEEN (SELECT 1, 1) AND (SELECT 2, 2)": None,
    "((a, b), 2) = ((1, b), 2)": True,
    "((a, b), 2) IN (((1, b), 2))": True,
    "((a, b), 2) < ((1, 2), 2)": False,
    "((a, 2), b) <= ((1, b), 2)": True,
    "((a, b), b) >= ((1, b), 2)": None,
    "(a, b) IN (NULL, (3, 4))": None,
    "ROW(a) IN (SELECT 1)": True,
}
STRINGS = (
    "coalesce(i, '0 seconds') = i",
    "coalesce(NULL, '24 hours', i) = i",
    "nullif(i, '24 hours') IS NULL",
    "greatest(i, '1 hour') = i",
    "lag(i, 1, '1 day') OVER () = i",
    "lag(ARRAY[a], 1, '{1}') OVER () = ARRAY[a]",
    "B'10' BETWEEN '01' AND '11'",
    "'x ' IN (SELECT 'x'::char(3))",
)
ABOVE_ALL = ("'NaN'", "'Infinity'", "'NaN'::float8", "'Infinity'::real", "'NaN'::numeric", "f")
NUMERICS = (
    "n < {}",
    "n BETWEEN 0 AND {}",
    "n NOT IN ({}, 0.5)",
    "n IS DISTINCT FROM {}",
    "(n, 1) < ({}, 1)",
    "CASE n WHEN {} THEN false ELSE true END",
)


async def create_table(node) -> None:
    await node.sql("CREATE TABLE t (a int, b int, i interval, n numeric(5, 2), f double precision)")
    await node.sql("INSERT INTO t VALUES (1, NULL, '1 day', 1.5, 'NaN')")
    await node.sql("REFRESH TABLE t")


@pytest.mark.parametrize("compatibility", ["cratedb", "postgres"])
def test_comparisons_answer_as_postgres_does(compatibility):
    async def script(node) -> None:
        await node.sql(f"SET compatibility = {compatibility}")
        await create_table(node)
        numerics = [form.format(value) for form in NUMERICS for value in ABOVE_ALL]
        numerics += ["n <> ALL ('{1,NaN}')", "n < ALL (ARRAY[f])", "n NOT IN (SELECT f)", "nullif(n, f) = n"]
        for test, right in (ROWS | dict.fromkeys((*STRINGS, *numerics, "n > '-Infinity'"), True)).items():
            assert await fetch(node, f"SELECT {test} FROM t") == [(right,)], test
        with pytest.raises(CrateError, match="Cannot cast"):
            await node.sql("SELECT n < 'many' FROM t")

    run_script(script)


def test_a_double_key_is_still_read_by_a_numeric():
    async def script(node) -> None:
        await node.sql("CREATE TABLE k (f double precision PRIMARY KEY) WITH (refresh_interval = 0)")
        await node.sql("INSERT INTO k VALUES (1.5)")
        assert await fetch(node, "SELECT f FROM k WHERE f = 1.5::numeric") == [(1.5,)]

    run_script(script)


def test_stored_sql_keeps_the_rules_of_its_definition():
    """A restored definition without the comment stands for one of an earlier version."""

    async def script(node) -> None:
        await node.sql("SET compatibility = postgres")
        inside = "(a, b) BETWEEN (1, 1) AND (2, 2)"
        for name, mode, right in (("old", "restore", (2611, True)), ("new", "off", (2024, None))):
            await node.sql(f"SET dump_mode = '{mode}'")
            await node.sql(
                f"CREATE TABLE {name} (s text, a int, b int, ts timestamp AS s::timestamp, inside boolean AS {inside})"
            )
            query = f"SELECT s::timestamp AS ts, {inside} AS inside FROM {name}"
            await node.sql(f"CREATE VIEW {name}_view AS {query}")
            await node.sql(f"CREATE MATERIALIZED VIEW {name}_copy AS {query}")
            await node.sql(
                f"CREATE MATERIALIZED VIEW {name}_rollup AS SELECT date_trunc('day', ts) AS day, "
                f"max(s::timestamp) AS ts, bool_or({inside}) AS inside FROM {name} GROUP BY 1"
            )
            # A dump has the definition as it is shown.
            ((shown,),) = await fetch(node, f"SHOW CREATE TABLE {name}")
            await node.sql("SET dump_mode = 'restore'")
            await node.sql(shown.replace(f'"{name}"', f"{name}_restored"))
            await node.sql("SET dump_mode = 'off'")
            for table in (name, f"{name}_restored"):
                await node.sql(f"INSERT INTO {table} (s, a) VALUES ('20240107130500', 1)")
                await node.sql(f"REFRESH TABLE {table}")
            for view in ("copy", "rollup"):
                await node.sql(f"REFRESH MATERIALIZED VIEW {name}_{view}")
            for suffix in ("", "_restored", "_view", "_copy", "_rollup"):
                found = await fetch(node, f"SELECT extract(year FROM ts)::int, inside FROM {name}{suffix}")
                # A plain view stores no results, so its comparisons are corrected.
                assert found == [(right[0], None) if suffix == "_view" else right], name + suffix

    run_script(script)
