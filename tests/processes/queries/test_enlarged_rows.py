"""Queries that make much of a few rows stay within the memory of a real node, whose engine Python cannot trace."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.processes import Cluster, Node, SqlError, peak_memory_mib

_MEMORY_MIB = 512


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    with Cluster(tmp_path_factory.mktemp("enlarged"), size=1, settings=(f"memory.limit={_MEMORY_MIB}mb",)) as cluster:
        (node,) = cluster.nodes
        node.sql("CREATE TABLE t (ts TIMESTAMPTZ, v DOUBLE PRECISION) CLUSTERED INTO 1 SHARDS")
        node.sql("INSERT INTO t VALUES ('2026-01-01', 1), ('2026-01-02', 2)")
        node.sql("REFRESH TABLE t")
        yield node


def repeat(template: str, count: int = 100) -> str:
    return ", ".join(template.format(number) for number in range(count))


@pytest.mark.long
def test_a_long_gap_is_filled_in_many_columns(node: Node) -> None:
    bucket = "time_bucket_gapfill('1 second', ts, '2026-01-01', '2026-01-11')"
    filled = f"SELECT {bucket}, {repeat('locf(avg(v + {0})) AS a{0}')} FROM t GROUP BY 1"
    with peak_memory_mib(node) as peak:
        rows = node.sql(f"SELECT count(*), {repeat('max(a{})')} FROM ({filled}) AS q", timeout_s=300)["rows"]
    assert rows == [[864_000, *range(2, 102)]]
    assert peak() < _MEMORY_MIB


@pytest.mark.parametrize("function", ["percentile_cont", "percentile_disc"])
@pytest.mark.sampled(2)
def test_many_fractions_are_computed_for_a_few_groups_at_a_time(node: Node, function: str) -> None:
    found = f"SELECT {function}(?::DOUBLE PRECISION[]) WITHIN GROUP (ORDER BY n) AS p"
    query = f"SELECT sum(p[5000]) FROM ({found} FROM generate_series(1, 5000) AS s(n) GROUP BY n) AS q"
    with peak_memory_mib(node) as peak:
        assert node.sql(query, [[0.5] * 5_000], timeout_s=300)["rows"] == [[sum(range(5_001))]]
    assert peak() < _MEMORY_MIB


def test_a_row_of_long_constants_fits(node: Node) -> None:
    with peak_memory_mib(node) as peak:
        (row,) = node.sql("SELECT " + repeat("repeat('{}', 10000000)", 5), timeout_s=300)["rows"]
    assert [text.count(str(number)) for number, text in enumerate(row)] == [10_000_000] * 5
    assert peak() < _MEMORY_MIB


def test_a_long_parameter_counts_with_its_real_size(node: Node) -> None:
    query = "SELECT count(*) FROM generate_series(1, 3) a, generate_series(1, 3) b WHERE a::text || b = ?"
    with peak_memory_mib(node) as peak:
        assert node.sql(query, ["é" + "a" * 14_000_000], timeout_s=300)["rows"] == [[0]]
    assert peak() < _MEMORY_MIB


@pytest.mark.parametrize(("condition", "count"), [("a::text || b IN (?, '11')", 1), ("strpos(?, a::text || b) > 0", 2)])
def test_a_parameter_that_is_too_long_to_be_copied_is_shared(node: Node, condition: str, count: int) -> None:
    query = f"SELECT count(*) FROM generate_series(1, 3) a, generate_series(1, 3) b WHERE {condition}"
    with peak_memory_mib(node) as peak:
        assert node.sql(query, ["a" * 33_000_000 + "123"], timeout_s=300)["rows"] == [[count]]
    assert peak() < _MEMORY_MIB


@pytest.mark.parametrize(
    ("call", "lengths"),
    [("lag(word, 1, ?)", [33_000_000, 1, None]), ("lead(word, 1, ?) IGNORE NULLS", [3, 3, 33_000_000])],
)
def test_a_default_that_is_too_long_to_be_copied_is_shared(node: Node, call: str, lengths: list[int | None]) -> None:
    words = "SELECT n, nullif(repeat('w', n), 'ww') AS word FROM generate_series(1, 3) a(n), t WHERE v = 1"
    query = f"SELECT length({call} OVER (ORDER BY n)) FROM ({words}) AS words ORDER BY n"
    with peak_memory_mib(node) as peak:
        assert node.sql(query, ["a" * 33_000_000], timeout_s=300)["rows"] == [[length] for length in lengths]
    assert peak() < _MEMORY_MIB


@pytest.mark.long
@pytest.mark.parametrize("item", ["repeat('x', 10000000)", "repeat('x', 10000000) || v"])
def test_many_statements_with_long_constants_are_answered_or_refused(node: Node, item: str) -> None:
    def ask(_number: int) -> str:
        try:
            return node.sql(f"SELECT {item} FROM t LIMIT 1", timeout_s=300)["rows"][0][0][:1]
        except SqlError as error:
            return str(error)

    with peak_memory_mib(node) as peak, ThreadPoolExecutor(70) as clients:
        assert "x" in list(clients.map(ask, range(70)))
    assert peak() < _MEMORY_MIB
