"""Tests that a node answers the deepest statement of each kind that it accepts.

The engine recurses once for each level of a plan, and a thread that exhausts its stack ends the whole process.
"""

import bisect

import pytest

from harness.processes import Cluster, SqlError
from tests import effort
from tests.costs.constructs import NESTED_QUERIES


def nest_unsorted_windows(levels):
    """Return a query that cannot be cut into stages, because none of its operators has to read all its input first."""
    return NESTED_QUERIES["windows"](levels).replace("OVER (ORDER BY id)", "OVER ()")


def nest_windows_in_set_operations(levels):
    """Return a query whose deepest accepted form overflows even the usual stack of 8 MiB.

    It is the step of a recursion, which is never cut into stages.
    """
    deep = NESTED_QUERIES["set operations"](4).replace("SELECT id, x FROM ta", NESTED_QUERIES["windows"](levels), 1)
    return f"""WITH RECURSIVE r (id, x, round) AS (
        SELECT 0, 0::DOUBLE, 0 UNION ALL SELECT deep.id, deep.x, 1 FROM r, ({deep}) deep WHERE round = 0
    ) SELECT id, x FROM r WHERE round = 1"""


#: Each case has a construct, a range of levels that contains its limit, and the rows at any level.
CASES = {
    "windows in set operations": (nest_windows_in_set_operations, range(65, 72), lambda _: [[7, 1], [7, 2], [7, 3]]),
    "windows": (nest_unsorted_windows, range(80, 87), lambda _: [[1, 1]]),
}
#: These run in stages. As one query, each would be too deep for the engine at this level.
STAGED = {
    "set operations": (25, [[7, x] for x in range(1, 25)]),
    "windows": (87, [[1, 1]]),
    "doubling group keys": (67, [[1, 2**67]]),
}


@pytest.fixture(params=effort.choose(short=[2048], long=[2048, 8192]))
def node(request, tmp_path):
    """Start a node with this limit on its stack in KiB, which glibc takes as the default size for threads."""
    cluster = Cluster(tmp_path, size=1)
    (node,) = cluster.nodes
    node.prefix = ("sh", "-c", f'ulimit -s {request.param} && exec "$@"', "sh")
    with cluster:
        node.sql("CREATE TABLE ta (id INT PRIMARY KEY, x DOUBLE PRECISION) CLUSTERED INTO 1 SHARDS")
        node.sql("CREATE TABLE tb (c INT) CLUSTERED INTO 1 SHARDS")
        node.sql("INSERT INTO ta VALUES (1, 1)")
        node.sql("INSERT INTO tb VALUES (7)")
        node.sql("REFRESH TABLE ta, tb")
        yield node


@pytest.mark.parametrize("name", CASES)
def test_the_deepest_statement_is_answered_and_a_deeper_one_is_refused(node, name):
    construct, depths, list_expected_rows = CASES[name]

    def is_refused(levels):
        try:
            rows = node.sql(construct(levels), timeout_s=300)["rows"]
        except SqlError as error:
            if "nested too deeply" not in error.message:
                raise
            return True
        assert sorted(rows) == list_expected_rows(levels)
        return False

    assert 0 < bisect.bisect_left(depths, True, key=is_refused) < len(depths)


def test_statements_that_run_in_stages_are_answered(node):
    for name, (levels, rows) in STAGED.items():
        assert sorted(node.sql(NESTED_QUERIES[name](levels), timeout_s=300)["rows"]) == rows
