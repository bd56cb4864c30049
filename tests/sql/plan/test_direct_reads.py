"""Tests which queries become a read by key or a row count."""

from __future__ import annotations

import msgspec
import pytest

from cratepy.errors import ShardUnavailable
from cratepy.model.plan.expressions import Cast, Column, Expression, InList, Literal
from cratepy.model.plan.plans import QueryPlan, direct_leaf, key_read
from cratepy.model.plan.relations import KeyRead, Limit, Project, Relation, RowCount, Scan, ScanColumn, Sort
from cratepy.sql.plan.formatting import expression_text
from cratepy.types.data_types import BIGINT, INTEGER, TEXT, array_of
from tests.named_limits import limits
from tests.sql.plan.building import (
    Builder,
    both,
    call,
    count_all,
    either,
    eq,
    gt,
    limit,
    lit,
    order,
    parameter,
    state,
    where,
)
from tests.sql.plan.planning import planned


class Table(Builder):
    """A builder that starts with a scan of one table."""

    def __init__(self, name: str = "ta") -> None:
        super().__init__()
        self.last = self.scan(name)


def _plan(relation: Relation) -> QueryPlan:
    return planned(relation, state(3)).plan


def _read(relation: Relation) -> KeyRead:
    read = key_read(_plan(relation))
    assert read is not None
    return read


def _is_scanned(relation: Relation) -> bool:
    return direct_leaf(_plan(relation)) is None


def _get(b: Table, *predicates: Expression) -> KeyRead:
    return _read(b.project(where(b.last, *predicates), b["ta.id"], b["ta.b"]))


def _keys(read: KeyRead) -> list[list[str]]:
    return [[expression_text(value) for value in key] for key in read.keys]


def _sources(read: KeyRead) -> list[str]:
    return [column.source for column in read.columns]


def test_equality_with_a_parameter_is_a_read_by_key() -> None:
    b = Table()
    plan = _get(b, eq(b["ta.id"], parameter(0, INTEGER)))
    assert _keys(plan) == [["$1"]]
    assert _sources(plan) == ["c1", "c4"]
    assert [column.name for column in plan.columns] == ["id", "b"]
    assert plan.filter is None


def test_the_value_may_be_on_the_left_of_the_equality() -> None:
    b = Table()
    assert _keys(_get(b, eq(lit(3), b["ta.id"]))) == [["3"]]


def test_in_or_and_any_give_a_list_of_distinct_keys() -> None:
    b = Table()
    assert _keys(_get(b, InList(b["ta.id"], (lit(1), lit(2), lit(1))))) == [["1"], ["2"]]
    assert _keys(_get(b, either(eq(b["ta.id"], lit(1)), eq(b["ta.id"], lit(2))))) == [["1"], ["2"]]
    values = Literal([4, 5], array_of(INTEGER))
    assert _keys(_get(b, call("op_any_=", b["ta.id"], values))) == [["4"], ["5"]]


def test_a_null_key_finds_nothing() -> None:
    b = Table()
    assert _keys(_get(b, InList(b["ta.id"], (lit(1), Literal(None, INTEGER))))) == [["1"]]


def test_all_key_columns_are_needed() -> None:
    b = Table("tp")
    both_pinned = where(b.last, eq(b["tp.p"], lit(2)), eq(b["tp.id"], lit(1)))
    assert _keys(_read(b.project(both_pinned, b["tp.v"]))) == [["1", "2"]]
    assert _is_scanned(b.project(where(b.last, eq(b["tp.id"], lit(1))), b["tp.v"]))


def test_lists_of_key_columns_are_combined() -> None:
    b = Table("tp")
    filtered = where(b.last, InList(b["tp.id"], (lit(1), lit(2))), InList(b["tp.p"], (lit(3), lit(4))))
    assert _keys(_read(b.project(filtered, b["tp.v"]))) == [["1", "3"], ["1", "4"], ["2", "3"], ["2", "4"]]


def test_pairs_joined_by_or_stay_pairs() -> None:
    b = Table("tp")
    pairs = either(
        both(eq(b["tp.id"], lit(1)), eq(b["tp.p"], lit(2))), both(eq(b["tp.id"], lit(3)), eq(b["tp.p"], lit(4)))
    )
    assert _keys(_read(b.project(where(b.last, pairs), b["tp.v"]))) == [["1", "2"], ["3", "4"]]


def test_the_rest_of_the_filter_is_the_residual() -> None:
    b = Table()
    plan = _get(b, eq(b["ta.id"], lit(1)), gt(b["ta.a"], lit(5)))
    assert plan.filter == gt(b["ta.a"], lit(5))
    assert [column.name for column in plan.columns] == ["id", "a", "b"]


def test_a_second_restriction_of_the_key_is_evaluated_on_the_row() -> None:
    b = Table()
    plan = _get(b, eq(b["ta.id"], parameter(0, INTEGER)), eq(b["ta.id"], parameter(1, INTEGER)))
    assert _keys(plan) == [["$1"]]
    assert plan.filter is not None
    assert "$2" in expression_text(plan.filter)


def test_an_or_branch_without_a_key_forces_a_scan() -> None:
    b = Table()
    filtered = where(b.last, either(eq(b["ta.id"], lit(1)), gt(b["ta.a"], lit(5))))
    assert _is_scanned(b.project(filtered, b["ta.id"]))


def test_computed_columns_become_a_projection_above_the_read() -> None:
    b = Table()
    twice = b.item(call("op_*", b["ta.a"], lit(2), to=INTEGER), "twice")
    plan = _plan(b.project(where(b.last, eq(b["ta.id"], lit(1))), twice))
    project = plan.phases[0].relation
    assert isinstance(project, Project)
    assert isinstance(project.child, KeyRead)
    assert [column.name for column in project.child.columns] == ["a"]
    assert [column.name for column in plan.columns] == ["twice"]


def test_the_same_column_twice_has_two_ids() -> None:
    b = Table()
    plan = _read(b.project(where(b.last, eq(b["ta.id"], lit(1))), b["ta.b"], b["ta.b"]))
    assert _sources(plan) == ["c4", "c4"]
    assert len({column.id for column in plan.columns}) == 2


def test_order_by_and_limit_are_dropped_for_a_single_key() -> None:
    b = Table()
    one = where(b.last, eq(b["ta.id"], lit(1)))
    plan = _plan(limit(order(b.project(one, b["ta.id"]), b["ta.id"]), 10))
    assert isinstance(plan.phases[0].relation, KeyRead)


def test_the_rows_of_several_keys_are_sorted_and_limited() -> None:
    b = Table()
    two = where(b.last, InList(b["ta.id"], (lit(1), lit(2))))
    given = _plan(limit(order(b.project(two, b["ta.a"], b["ta.id"]), b["ta.id"]), 5, 1)).phases[0].relation
    assert isinstance(given, Limit)
    assert isinstance(given.child, Sort)
    assert isinstance(given.child.child, KeyRead)
    assert [column.name for column in given.child.child.columns] == ["a", "id"]
    # The sort key is not in the output.
    given = _plan(b.project(order(two, b["ta.a"]), b["ta.id"])).phases[0].relation
    assert isinstance(given, Project)
    assert isinstance(given.child, Sort)
    # A limit below a sort.
    given = _plan(order(limit(b.project(two, b["ta.id"]), 1), b["ta.id"])).phases[0].relation
    assert isinstance(given, Sort)
    assert isinstance(given.child, Limit)


def _with_id(b: Builder, table: str) -> tuple[Scan, ScanColumn]:
    scan = b.scan(table)
    column = ScanColumn(next(b.ids), "_id", TEXT, "_id")
    return msgspec.structs.replace(scan, columns=(*scan.columns, column)), column


def test_the_id_is_a_key_of_any_table() -> None:
    b = Builder()
    scan, column = _with_id(b, "tc")
    plan = _read(b.project(where(scan, eq(Column(column.id, "_id", TEXT), lit("x"))), b["tc.e"]))
    assert plan.is_by_id
    assert _sources(plan) == ["c3"]


def test_too_many_keys_force_a_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PRIMARY_KEY_GETS_MAX", 3)
    b = Table()
    many = InList(b["ta.id"], tuple(lit(i) for i in range(4)))
    assert _is_scanned(b.project(where(b.last, many), b["ta.id"]))


def test_a_value_of_another_type_is_not_used_as_a_key() -> None:
    b = Table()
    assert _is_scanned(b.project(where(b.last, eq(b["ta.id"], lit(1, BIGINT))), b["ta.id"]))


def test_the_count_of_a_whole_table_is_a_row_count() -> None:
    b = Table()
    plan = _plan(b.group(b.last, [], b.item(count_all(), "n")))
    assert isinstance(plan.phases[0].relation, RowCount)
    assert [column.name for column in plan.columns] == ["n"]


def test_a_count_with_a_filter_or_groups_needs_a_scan() -> None:
    b = Table()
    assert _is_scanned(b.group(where(b.last, gt(b["ta.a"], lit(1))), [], b.item(count_all(), "n")))
    b = Table()
    assert _is_scanned(b.group(b.last, [b["ta.g"]], b.item(count_all(), "n")))


def test_count_of_a_table_with_a_lost_shard_is_an_error() -> None:
    b = Table()
    cluster = state(3)
    nodes = {name: node for name, node in cluster.nodes.items() if name != "n3"}
    with pytest.raises(ShardUnavailable):
        planned(b.group(b.last, [], b.item(count_all(), "n")), msgspec.structs.replace(cluster, nodes=nodes))


def any_of(operand: Expression, array: Expression) -> Expression:
    return call("op_any_=", operand, array)


def test_any_of_an_array_parameter_reads_its_elements_by_key() -> None:
    b = Table()
    plan = _get(b, any_of(b["ta.id"], parameter(0, array_of(INTEGER))))
    assert plan.keys == ()
    assert plan.key_list == parameter(0, array_of(INTEGER))
    assert plan.filter is None


def test_other_conditions_next_to_a_key_array_are_evaluated_on_the_rows() -> None:
    b = Table()
    plan = _get(b, any_of(b["ta.id"], parameter(0, array_of(INTEGER))), gt(b["ta.b"], lit(5)))
    assert plan.key_list is not None
    assert plan.filter is not None


def test_a_key_compared_as_a_wider_integer_is_the_same_key() -> None:
    b = Table()
    wider = Cast(b["ta.id"], BIGINT, is_implicit=True)
    assert _keys(_get(b, eq(wider, parameter(0, BIGINT)))) == [["$1"]]
    b = Table()
    wider = Cast(b["ta.id"], BIGINT, is_implicit=True)
    assert _get(b, any_of(wider, parameter(0, array_of(BIGINT)))).key_list is not None
    b = Table()
    narrow = Cast(b["ta.id"], TEXT, is_implicit=True)
    searched = b.project(where(b.last, eq(narrow, lit("5", TEXT))), b["ta.id"])
    assert _is_scanned(searched), "the text of a number is not the number"


def test_the_rows_of_a_key_array_are_sorted_and_limited() -> None:
    b = Table()
    rows = where(b.last, any_of(b["ta.id"], parameter(0, array_of(INTEGER))))
    plan = _plan(limit(order(b.project(rows, b["ta.id"]), b["ta.id"]), 1))
    read = key_read(plan)
    assert read is not None
    assert read.key_list is not None
    assert isinstance(plan.phases[0].relation, Limit)
