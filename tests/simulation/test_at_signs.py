"""Tests names that end in an at sign, which CrateDB allows, directly before a comparison."""

from tests.simulation.nodes.scripts import fetch, run_script

CONDITIONS = (
    "n@>2",
    "t.n@>2",
    "1+n@>3",
    "2- -n@>4",
    "n@>1+1",
    "n$@>2",
    "m@@>2",
    "n@>=3",
    "n@>ALL([1, 2])",
    "1+n@>ANY(SELECT 3)",
    "EXISTS (SELECT 1 FROM (VALUES (2)) v (x) WHERE n@>x)",
    "tags@>[3]",
    "EXISTS (SELECT 1 FROM (VALUES ([3])) v (n) WHERE n@>t.tags)",
)


def test_the_sign_belongs_to_the_name_if_only_that_column_exists() -> None:
    async def script(node) -> None:
        await node.sql("CREATE TABLE t (k INT, n@ INT, n$@ INT, m@@ INT, tags INT[])")
        await node.sql("INSERT INTO t VALUES (1, 1, 1, 1, [1]), (3, 3, 3, 3, [3])")
        await node.sql("REFRESH TABLE t")
        for condition in CONDITIONS:
            assert await fetch(node, f"SELECT k FROM t WHERE {condition}") == [(3,)], condition

    run_script(script)
