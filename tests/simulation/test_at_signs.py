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
    "k@>2",
    "k@>1+1",
    "tags@>2",
    "(o).x@>2",
    "(SELECT n@>2 FROM (VALUES (1)) v (n))",
    "EXISTS (SELECT 1 FROM (VALUES ([3])) v (n) WHERE n@>t.tags)",
)


def test_the_sign_belongs_to_the_name_unless_it_is_that_of_an_operator() -> None:
    async def script(node) -> None:
        await node.sql(
            "CREATE TABLE t (k INT, n@ INT, n$@ INT, m@@ INT, tags INT[], "
            "k@ INT AS n@, tags@ INT AS n@, o OBJECT AS (x INT, x@ INT))"
        )
        await node.sql(
            "INSERT INTO t (k, n@, n$@, m@@, tags, o) VALUES (1, 1, 1, 1, [1], {x@ = 1}), (3, 3, 3, 3, [3], {x@ = 3})"
        )
        await node.sql("REFRESH TABLE t")
        for condition in CONDITIONS:
            assert await fetch(node, f"SELECT k FROM t WHERE {condition}") == [(3,)], condition

    run_script(script)
