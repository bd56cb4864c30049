"""Doubling the size of a statement multiplies its cost by a small factor, whatever is nested or listed.

The work is counted in Python calls and in the sizes of the plan, the engine's SQL and the engine's plan. Some walks
visit an expression once for each level above it, so calls may grow with the square of the nesting, which is bounded.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import pytest

from cratepy.errors import SQLParseError, StatementTooComplex
from cratepy.execution.engine.constants import fold
from cratepy.execution.engine.engine import Engine
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.model.plan.expressions import BIND, Call, Expression, Literal
from cratepy.model.plan.plans import QueryPlan
from cratepy.model.plan.relations import Project
from cratepy.model.plan.walk import subexpressions
from cratepy.plan_analysis.older_forms import inline_bound_operands
from cratepy.sql.dialects.translation import translate_statements
from cratepy.sql.plan.join_rules.rewriting import JOIN_REWRITES_MAX
from cratepy.types.data_types import INTEGER, TEXT
from tests import effort
from tests.costs.constructs import INHERENTLY_EXPONENTIAL, LISTS, NESTED_EXPRESSIONS, NESTED_QUERIES, nest
from tests.costs.measuring import CONTEXT, compile_query, count_calls, measure

CONSTRUCTS: Final = NESTED_EXPRESSIONS | NESTED_QUERIES | LISTS
#: Each level of these repeats the columns or filters of the levels before it, so their plans grow with the square.
QUADRATIC: Final = frozenset(
    {
        "join list",
        "join using list",
        "correlated list",
        "nested correlation",
        "not in subqueries",
        "integers in unions",
        "doubling in unions",
    }
)
#: Each level of these nests so deeply that 28 of them are too many.
DEEP: Final = frozenset({"set operations", "subqueries in rows", "nested correlation"})
#: The join rules give ``JOIN_REWRITES_MAX`` of these subqueries a far smaller plan than the others get. Growth is
#: measured for each kind of plan, because a longer list has a larger share of the costly kind.
PARTLY_REWRITTEN: Final = "correlated exists list"


def _smaller_size(name: str) -> int:
    """Return the smaller of the two sizes to compare.

    Small operands and filters are copied, so the first levels do grow quickly. The short form starts above them.
    """
    if not effort.is_long:
        return 9 if name == "doubling with filters" else 6
    if name in DEEP:
        return 10
    if name == PARTLY_REWRITTEN:
        return JOIN_REWRITES_MAX // 2
    return 32 if name in LISTS and name not in QUADRATIC else 14


@pytest.fixture(scope="module")
def engine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engine]:
    made = Engine(memory_bytes=64 * 1024 * 1024, spill_path=tmp_path_factory.mktemp("spill"), partitions=2)
    measure("SELECT floor(x) FROM ta", made)  # The first statement imports modules.
    yield made
    made.close()


@pytest.mark.parametrize("name", CONSTRUCTS)
@pytest.mark.sampled(2)
def test_compile_costs_grow_in_proportion_to_the_statement(name: str, engine: Engine) -> None:
    _check_growth(name, _smaller_size(name), engine)


def test_subqueries_without_join_rules_grow_in_proportion(engine: Engine) -> None:
    _check_growth(PARTLY_REWRITTEN, effort.choose(short=3, long=32), engine, closed_paths="join_rules")


def test_subqueries_beyond_the_rewritten_ones_grow_in_proportion(engine: Engine) -> None:
    further = effort.choose(short=1, long=20)
    for nodes in effort.choose(short=(1,), long=(1, 3)):
        base, small, large = (
            measure(LISTS[PARTLY_REWRITTEN](JOIN_REWRITES_MAX + n), engine, nodes=nodes, counts_calls=effort.is_long)
            for n in (0, further, 2 * further)
        )
        for kind, cost in large.items():
            assert cost - base[kind] <= (6 if "calls" in kind else 3) * (small[kind] - base[kind]), kind


def _check_growth(name: str, size: int, engine: Engine, *, closed_paths: str = "") -> None:
    for nodes in effort.choose(short=(1,), long=(1, 3)):
        small, large = (
            measure(CONSTRUCTS[name](n), engine, nodes=nodes, closed_paths=closed_paths) for n in (size, 2 * size)
        )
        for kind, cost in large.items():
            is_linear = effort.is_long and "calls" not in kind and name not in QUADRATIC
            assert cost <= (3 if is_linear else 6) * max(small[kind], 200), f"{kind}: {small[kind]}, then {cost}"


@pytest.mark.parametrize("name", INHERENTLY_EXPONENTIAL)
def test_a_statement_that_must_double_at_each_level_is_refused(name: str, engine: Engine) -> None:
    construct, message = INHERENTLY_EXPONENTIAL[name]
    assert measure(construct(2), engine)
    with pytest.raises(SQLParseError, match=message):
        measure(construct(24), engine, counts_calls=False)


def test_sql_that_is_too_deep_for_the_engine_is_refused(engine: Engine) -> None:
    with pytest.raises(StatementTooComplex, match="its plan has more than"):
        measure(NESTED_QUERIES["set operations"](36), engine, counts_calls=False)


def test_a_statement_that_exhausts_the_stack_is_refused() -> None:
    with pytest.raises(StatementTooComplex, match="nested too deeply"):
        compile_query("SELECT " + nest("(@" + " + a" * 100 + ")", "a", 20) + " FROM ta")


def _selected(plan: QueryPlan) -> Expression:
    project = plan.phases[-1].relation
    assert isinstance(project, Project)
    return project.items[0].expression


def _is_bound(plan: QueryPlan) -> bool:
    return any(isinstance(part, Call) and part.function == BIND for part in subexpressions(_selected(plan)))


def test_a_simple_operand_is_copied_so_that_its_comparisons_stay_visible() -> None:
    assert not _is_bound(compile_query(LISTS["branches"](300)))
    assert not _is_bound(compile_query("SELECT abs(a - g) * 2 BETWEEN 1 AND 5 FROM ta"))
    assert _is_bound(compile_query("SELECT random() BETWEEN 1 AND 5 FROM ta"))


def _nested_case_of_a_parameter(levels: int) -> QueryPlan:
    return compile_query("SELECT " + nest("CASE @ WHEN 1 THEN 2 WHEN 2 THEN 1 END", "length(current_user) - 4", levels))


def test_the_python_evaluator_computes_an_operand_once() -> None:
    def calls(levels: int) -> int:
        expression = _selected(_nested_case_of_a_parameter(levels))
        assert evaluate_expression(expression, NO_COLUMNS, CONTEXT) == 1
        return count_calls(lambda: evaluate_expression(expression, NO_COLUMNS, CONTEXT))

    assert calls(20) <= 2 * calls(10)


def test_a_node_of_an_earlier_version_gets_copies_of_bound_operands() -> None:
    plan = _nested_case_of_a_parameter(7)
    copied = inline_bound_operands(plan)
    assert (_is_bound(plan), _is_bound(copied)) == (True, False)
    assert evaluate_expression(_selected(copied), NO_COLUMNS, CONTEXT) == 2
    with pytest.raises(StatementTooComplex, match="earlier version"):
        inline_bound_operands(_nested_case_of_a_parameter(20))


def test_folding_computes_a_value_only_once_even_if_it_is_too_large_for_the_plan() -> None:
    def calls(levels: int) -> int:
        expression: Expression = Call("repeat", (Literal("x", TEXT), Literal(100_000, INTEGER)), TEXT)
        for _ in range(levels):
            expression = Call("reverse", (expression,), TEXT)
        length = Call("char_length", (expression,), INTEGER)
        assert fold([length]) == [Literal(100_000, INTEGER)]
        return count_calls(lambda: fold([length]), of=evaluate_expression)

    assert calls(20) <= 2 * calls(10)


@pytest.mark.parametrize(
    ("dialect", "template"),
    [
        ("duckdb", "ends_with(b, @)"),
        ("duckdb", "ARRAY[@]"),
        ("duckdb", "(SELECT 1 FROM t JOIN u JOIN v ON @)"),
        ("mysql", "(@ XOR a)"),
        ("snowflake", "decode(@, 1, 2, a, 4)"),
        ("snowflake", "date(@)"),
    ],
)
def test_a_translation_that_doubles_at_each_level_is_refused(dialect: str, template: str) -> None:
    assert translate_statements("SELECT " + nest(template, "a", 3), dialect)
    with pytest.raises(StatementTooComplex):
        translate_statements("SELECT " + nest(template, "a", 14), dialect)
