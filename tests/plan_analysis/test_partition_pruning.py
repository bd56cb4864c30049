"""Partition pruning never drops a partition with a matching row, and prunes as much as these examples expect."""

from __future__ import annotations

import random
from typing import Any

import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.cluster.commands import CreatePartitions, NewPartition
from cratepy.model.cluster.routing import key_text
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Scan, children
from cratepy.plan_analysis.partition_pruning import filters_whole_partitions, remaining_partitions, whole_partitions
from cratepy.sql.analyzed_statements import AnalyzedQuery
from tests.plan_analysis.partitions import CONTEXT, DAY, partitioned_scan
from tests.sql.analyze.helpers import analysis, with_tables

DDL = """CREATE TABLE t (ts timestamp, n int, kind text, month timestamp AS date_trunc('month', ts), tens int AS n / 10)
         PARTITIONED BY (month, tens, kind)"""
GENERATOR = random.Random(5)
ROWS = [
    (GENERATOR.choice([None, *range(0, 500 * DAY, 7 * DAY + 1)]), GENERATOR.choice([None, *range(-25, 40)]), kind)
    for kind in ("a", "b", "", None) * 60
]


def _with_rows() -> tuple[ClusterState, dict[tuple[str | None, ...], list[dict[str, Any]]]]:
    """Return a state with the partitions of all rows, and the rows grouped by partition values."""
    state = with_tables(DDL)
    columns = state.tables["table-0"].definition.columns
    by_values: dict[tuple[str | None, ...], list[dict[str, Any]]] = {}
    for ts, n, kind in ROWS:
        row = {"c1": ts, "c2": n, "c3": kind}
        row["c4"] = _computed("date_trunc('month', ts)", row)
        row["c5"] = _computed("n / 10", row)
        texts = (row["c4"], row["c5"], kind)
        kinds = (columns[3].type, columns[4].type, columns[2].type)
        values = tuple(None if v is None else key_text(v, of) for v, of in zip(texts, kinds, strict=True))
        by_values.setdefault(values, []).append(row)
    new = tuple(NewPartition(f"part-{number}", values) for number, values in enumerate(by_values))
    return apply(state, CreatePartitions(table_uuid="table-0", partitions=new)), by_values


def _computed(expression: str, row: dict[str, Any]) -> Any:
    state = with_tables("CREATE TABLE t (ts timestamp, n int, kind text)")
    statement = analysis(f"SELECT {expression} FROM t", state).statement
    assert isinstance(statement, AnalyzedQuery)
    (scan,) = children(statement.relation)
    assert isinstance(scan, Scan)
    named = {column.id: row[column.source] for column in scan.columns}
    return evaluate_expression(statement.relation.items[0].expression, named, CONTEXT)  # type: ignore[union-attr]


STATE, BY_VALUES = _with_rows()


def _needed(scan: Scan) -> set[str]:
    """Return the partitions that hold a matching row, found by evaluating the filter for every row."""
    found = set()
    for number, rows in enumerate(BY_VALUES.values()):
        for row in rows:
            named = {column.id: row[column.source] for column in scan.columns}
            if scan.filter is None or evaluate_expression(scan.filter, named, CONTEXT) is True:
                found.add(f"part-{number}")
    return found


def _left(scan: Scan, context: StatementContext | None = CONTEXT) -> set[str]:
    return set(remaining_partitions(STATE, scan, context))


TERMS = (
    *(
        f"ts {op} '1970-{month}-{day}'"
        for op in ("=", "<", "<=", ">", ">=", "<>")
        for month, day in (("03", "01"), ("09", "17"))
    ),
    *(f"n {op} {value}" for op in ("=", "<", "<=", ">", ">=") for value in (-10, -5, 0, 9, 10, 35)),
    *(
        f"{bucket} {op} '1970-05-01'"
        for op in ("=", "<", "<=", ">", ">=")
        for bucket in ("date_trunc('week', ts)", "date_trunc('quarter', ts)", "ts::date")
    ),
    *(f"month {op} '1970-05-01'" for op in ("=", "<", ">=", "<>")),
    *(
        "tens = 1",
        "tens IS NULL",
        "n IS NULL",
        "ts IS NULL",
        "kind IN ('a', 'c')",
        "kind IS NULL",
        "kind = ''",
        "kind <> 'a'",
    ),
    *("n IN (1, 25, NULL)", "n = ANY([7, 8])", "ts > $1", "kind = $2", "ts < now()", "n + 1 = 5", "kind LIKE 'a%'"),
    *("ts BETWEEN '1970-02-10' AND '1970-03-10'", "n::bigint = 12", "coalesce(kind, 'a') = 'a'", "n = 5.5"),
)


def _condition(generator: random.Random, depth: int) -> str:
    if depth == 0 or generator.random() < 0.3:
        return generator.choice(TERMS)
    parts = [_condition(generator, depth - 1) for _ in range(2)]
    return generator.choice(["({} AND {})", "({} OR {})", "(NOT ({}) AND {})", "(NOT ({} OR {}))"]).format(*parts)


def test_a_pruned_partition_has_no_matching_row() -> None:
    """Compare random conditions with a full evaluation, and check that pruning is effective overall."""
    generator = random.Random(11)
    left = needed = 0
    for condition in (*TERMS, *(_condition(generator, 3) for _ in range(300))):
        scan = partitioned_scan(STATE, condition)
        wanted, found = _needed(scan), _left(scan)
        assert wanted <= found, condition
        assert found <= _left(scan, None), condition
        left, needed = left + len(found), needed + len(wanted)
        if filters_whole_partitions(scan):
            assert set(whole_partitions(STATE, scan, CONTEXT)) == wanted, condition
    assert left < 1.5 * needed


@pytest.mark.parametrize(
    ("condition", "share"),
    [
        ("ts >= '1970-05-17' AND ts < '1970-05-18'", "month = '1970-05-01'"),
        ("ts = '1970-05-17' AND kind = 'a'", "month = '1970-05-01' AND kind = 'a'"),
        ("n IN (5, 7, 31)", "tens IN (0, 3)"),
        ("date_trunc('day', ts) = '1970-05-31'", "month = '1970-05-01'"),
        ("date_trunc('hour', ts) < '1970-06-01' AND ts::date > '1970-05-02'", "month = '1970-05-01'"),
        ("date_trunc('day', 'Asia/Tokyo', ts) >= $1", "month >= '1971-01-01'"),
        ("ts > now() - interval '1 day'", "month >= '1971-02-01'"),
        ("ts >= 11750400000 AND ts < 11836800.0", "month = '1970-05-01'"),
        ("ts::timestamptz BETWEEN '1970-05-02' AND '1970-05-03'::date", "month = '1970-05-01'"),
        ("ts::date IN ('1970-05-02', '1970-08-31')", "month IN ('1970-05-01', '1970-08-01')"),
        ("ts + interval '30 days' > now() AND ts::bigint > 0", "month >= '1971-01-01'"),
        ("extract(epoch FROM ts) BETWEEN 11750400 AND 11836800", "month = '1970-05-01'"),
        ("n > 20", "tens >= 2"),
        ("n > 19.5 AND n < 30", "tens = 2"),
        ("ts >= '1970-05-01' AND ts < '1970-06-01'", "month = '1970-05-01'"),
        ("NOT (n <> 5 AND n <> 31)", "tens IN (0, 3)"),
        ("ts::date = ANY(['1970-05-02'::date, '1970-08-31'::date])", "month IN ('1970-05-01', '1970-08-01')"),
        ("ts > $1", "month >= '1971-01-01'"),
        ("kind = $2 OR kind IS NULL", "kind = 'b' OR kind IS NULL"),
        ("n = 5 OR ts IS NOT NULL", "true"),
    ],
)
def test_conditions_on_source_columns_prune_generated_partitions(condition: str, share: str) -> None:
    """The first condition keeps the same partitions as the second, which names the partition columns."""
    assert _left(partitioned_scan(STATE, condition)) == _left(partitioned_scan(STATE, share))


def test_parameters_prune_nothing_at_compile_time() -> None:
    assert _left(partitioned_scan(STATE, "kind = $2"), None) == _left(partitioned_scan(STATE, "true"))
