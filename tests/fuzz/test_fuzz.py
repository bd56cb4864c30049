"""Runs the fuzzer briefly, and checks that it finds and shrinks injected faults."""

from __future__ import annotations

import contextlib
import random
from collections import Counter
from collections.abc import Iterable, Iterator

import pytest

from cratepy.model.settings.access_paths import AccessPath
from cratepy.sql.plan.join_rules.rewriting import JOIN_RULES
from tests import effort
from tests.fuzz import placed_joins, scalars, small_blocks, spellings
from tests.fuzz.checking import Checker
from tests.fuzz.dashboards.checking import DashboardChecker
from tests.fuzz.fuzzer import DASHBOARDS, OPERANDS, PLACED_JOINS, SAMPLES, SCALARS, SPELLINGS, TYPED, Fuzzer
from tests.fuzz.report import COLD_STATEMENTS, STATEMENTS
from tests.fuzz.sampling import find_problem
from tests.fuzz.servers import SMALL_BATCHES, postgres_dsn
from tests.fuzz.tables import ROWS_MAX
from tests.named_limits import limits

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def postgres() -> Iterator[str | None]:
    with postgres_dsn() as dsn:
        yield dsn


@pytest.fixture(scope="module")
def fuzzer(postgres: str | None) -> Iterator[Fuzzer]:
    """Yield a fuzzer. Without PostgreSQL installed, it compares cratepy's answers with each other."""
    with contextlib.closing(Fuzzer(postgres, name="fuzz")) as opened:
        yield opened


def assert_no_failures(fuzzer: Fuzzer, grammar: str, seeds: Iterable[int]) -> None:
    fuzzer.counts.clear()
    failures = [str(failure) for seed in seeds if (failure := fuzzer.check(seed, grammar)) is not None]
    assert not failures, "\n\n".join(failures)


def check_and_count_rules(fuzzer: Fuzzer, grammar: str, seeds: Iterable[int]) -> Counter[str]:
    """Check the seeds, and return the number of statements in whose EXPLAIN VERBOSE each rule appears."""
    checker = fuzzer.find_checker(grammar)
    assert isinstance(checker, Checker)
    counts = checker.rule_counts = Counter()
    try:
        assert_no_failures(fuzzer, grammar, seeds)
    finally:
        checker.rule_counts = None
    return counts


@pytest.mark.parametrize(
    ("grammar", "count"),
    [
        ("expressions", effort.choose(short=20, long=40)),
        ("nested", effort.choose(short=40, long=200)),
        ("time", effort.choose(short=20, long=200)),
        ("analytical", effort.choose(short=20, long=100)),
        ("large", effort.choose(short=12, long=150)),
        ("subqueries", effort.choose(short=20, long=200)),
    ],
)
def test_random_queries_give_the_same_answer_everywhere(fuzzer: Fuzzer, grammar: str, count: int) -> None:
    assert_no_failures(fuzzer, grammar, range(count))
    assert fuzzer.counts["answers compared"] > count // 3


@pytest.mark.timeout(effort.choose(short=300, long=1_200))
def test_dashboards_give_the_same_answers_and_take_their_paths(fuzzer: Fuzzer) -> None:
    before, count = fuzzer.count_paths().copy(), effort.choose(short=80, long=1_000)
    assert_no_failures(fuzzer, DASHBOARDS, range(count))
    assert fuzzer.counts["answers compared"] > count * 2 // 3
    taken = fuzzer.count_paths() - before
    assert {AccessPath.BLOCK_STATISTICS, AccessPath.ROW_SELECTION, AccessPath.OBJECT_PARTS} <= taken.keys()
    assert AccessPath.SINGLE_WRITES not in taken
    assert max(taken.values()) <= 2 * count


def test_joins_on_ranges_are_searched_and_give_the_same_answers(fuzzer: Fuzzer) -> None:
    before, count = fuzzer.count_paths().copy(), effort.choose(short=30, long=600)
    assert_no_failures(fuzzer, "ranges", range(count))
    assert (fuzzer.count_paths() - before)[AccessPath.RANGE_JOINS] > count // 2


def test_lookup_joins_give_the_answers_of_plain_joins(fuzzer: Fuzzer) -> None:
    before, count = fuzzer.count_paths().copy(), effort.choose(short=40, long=600)
    assert_no_failures(fuzzer, "lookups", range(count))
    taken = fuzzer.count_paths() - before
    assert taken[AccessPath.LOOKUP_JOINS] > count // 2
    assert taken[AccessPath.EARLY_LIMITS] > count // 10


@pytest.mark.long
@pytest.mark.timeout(600)
def test_three_nodes_plan_every_kind_of_exchange_and_keep_the_answers(postgres: str | None) -> None:
    with contextlib.closing(Fuzzer(postgres, name="placed", nodes=3)) as fuzzer:
        assert_no_failures(fuzzer, PLACED_JOINS, range(270))
    assert [step for step in placed_joins.STEPS if not fuzzer.counts[placed_joins.name_count(step)]] == []


def test_every_join_rule_fires_and_keeps_the_answers(fuzzer: Fuzzer) -> None:
    fired = check_and_count_rules(fuzzer, "join_rules", range(effort.choose(short=60, long=400)))
    assert [rule.__name__ for rule in JOIN_RULES if not fired[rule.__name__]] == []
    assert {"postpone_left_joins", "fold_conditions"} <= fired.keys()


@pytest.mark.long
def test_the_node_with_small_batches_batches_the_windows_of_the_largest_tables(fuzzer: Fuzzer) -> None:
    session = fuzzer.servers.connect(SMALL_BATCHES, name="windows", schema="windows")
    session.do("SET closed_access_paths = 'few_rows, small_batches'")
    for rows, operator in ((ROWS_MAX, " WindowAgg:"), (7, " BoundedWindowAgg:")):
        session.do(f"CREATE TABLE t{rows} AS SELECT n FROM generate_series(1, {rows}) n")
        query = f"EXPLAIN ANALYZE SELECT rank() OVER (PARTITION BY n % 2 ORDER BY n) FROM t{rows}"
        assert operator in str(session.read(query))
        session.do(f"DROP TABLE t{rows}")


def test_half_of_the_small_tables_are_cold_in_two_of_three_sessions(fuzzer: Fuzzer) -> None:
    assert_no_failures(fuzzer, "nested", range(560, 630))
    assert fuzzer.counts[COLD_STATEMENTS] > 30


def test_values_mean_the_same_however_they_are_sent(fuzzer: Fuzzer, postgres: str | None) -> None:
    if postgres is None:
        pytest.skip("PostgreSQL is not installed")
    before, count = fuzzer.count_paths().copy(), effort.choose(short=400, long=2_400)
    assert_no_failures(fuzzer, OPERANDS, range(count))
    assert fuzzer.counts["answers compared"] > count // 2
    assert {AccessPath.PLAN_TEMPLATES, AccessPath.KEY_READS} <= (fuzzer.count_paths() - before).keys()


def test_every_type_is_found_in_old_and_fresh_rows(fuzzer: Fuzzer) -> None:
    count = effort.choose(short=200, long=4_000)
    assert_no_failures(fuzzer, TYPED, range(count))
    assert fuzzer.counts["answers compared"] > count // 2


def test_every_spelling_of_a_type_joins_every_other(fuzzer: Fuzzer) -> None:
    before, count = fuzzer.count_paths().copy(), len(spellings.PAIRS) * effort.choose(short=2, long=20)
    assert_no_failures(fuzzer, SPELLINGS, range(count))
    assert fuzzer.counts["answers compared"] > count * 0.9
    assert {AccessPath.JOIN_FILTERS, AccessPath.LOOKUP_JOINS} <= (fuzzer.count_paths() - before).keys()


def test_volatile_filters_draw_once_for_each_row(fuzzer: Fuzzer) -> None:
    count = effort.choose(short=12, long=300)
    assert_no_failures(fuzzer, SAMPLES, range(count))
    assert fuzzer.counts["samples checked"] == count


def test_a_sample_that_no_fair_coin_gives_is_noticed() -> None:
    chance, rows = random.Random(0), [(a, b, 0) for a in range(120) for b in range(6)]
    assert find_problem(rows, [row for row in rows if chance.random() < 0.5]) is None
    assert find_problem(rows, [row for row in rows if chance.random() < 0.25])
    assert find_problem(rows, [row for row in rows if row[0] % 2])
    assert find_problem(rows, [(a, b, 1) for a, b, _ in rows if chance.random() < 0.5])


def test_the_limits_that_are_lowered_exist() -> None:
    assert all(getattr(limits, name) > value for name, value in small_blocks.LIMITS.items())


@pytest.mark.long
def test_an_injected_fault_is_found_and_shrunk(fuzzer: Fuzzer, monkeypatch: pytest.MonkeyPatch) -> None:
    """All connections but the first replace ``DESC`` by ``ASC``."""
    for database in fuzzer.find_checker("nested").ours[1:]:
        monkeypatch.setattr(database, "mutation", ("DESC", "ASC"))
    found = next(failure for seed in range(300, 400) if (failure := fuzzer.check(seed, "nested")) is not None)
    assert "DESC" in found.statement
    assert len(found.statement) < 200


@pytest.mark.long
def test_a_dashboard_notices_a_write_that_is_lost(
    fuzzer: Fuzzer, postgres: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only PostgreSQL gets the changes after the first rows, as if cratepy answered from a stale cache."""
    if postgres is None:
        pytest.skip("PostgreSQL is not installed")
    checker = fuzzer.find_checker(DASHBOARDS)
    assert isinstance(checker, DashboardChecker)
    assert fuzzer.check(0, DASHBOARDS) is None
    monkeypatch.setattr(checker.writer, "do", lambda _: None)
    seeds = [seed for seed in range(20, 80) if fuzzer.check(seed, DASHBOARDS, shrinks=False)]
    assert seeds
    assert min(seeds) >= 24


@pytest.mark.parametrize("compatibility", ["cratedb", "postgres"])
def test_expressions_have_postgresqls_values_without_a_node(postgres: str | None, compatibility: str) -> None:
    if postgres is None:
        pytest.skip("PostgreSQL is not installed")
    seeds = range(0, 800, effort.choose(short=49, long=1))
    with contextlib.closing(Fuzzer(postgres, name="scalars", compatibility=compatibility)) as fuzzer:
        assert_no_failures(fuzzer, SCALARS, seeds)
        assert not fuzzer.servers.list_observers()
    assert fuzzer.counts["expressions compared"] > 0.9 * len(seeds) * scalars.EXPRESSIONS_PER_SEED
    assert fuzzer.counts[STATEMENTS] == len(seeds)  # The nightly run takes this count as the progress.


def test_a_wrong_function_is_found_and_shrunk_without_a_node(
    fuzzer: Fuzzer, postgres: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    if postgres is None:
        pytest.skip("PostgreSQL is not installed")
    read = scalars.Evaluator.read
    monkeypatch.setattr(scalars.Evaluator, "read", lambda self, sql: read(self, sql.replace("least(", "greatest(")))
    found = next(failure for seed in range(20) if (failure := fuzzer.check(seed, SCALARS)) is not None)
    assert "least(" in found.statement
    assert len(found.statement) < 120


def test_every_spelling_joins_with_postgres_compatibility(fuzzer: Fuzzer, postgres: str | None) -> None:
    """The first pairs are strings, which here have trailing spaces. This replaces the tables of that grammar."""
    ours, count = fuzzer.find_checker("all").ours[0].connection.info.dsn, effort.choose(short=36, long=1_000)
    with contextlib.closing(Fuzzer(postgres, name="padded", ours=ours, compatibility="postgres")) as compatible:
        assert_no_failures(compatible, SPELLINGS, range(count))


def test_the_same_text_gives_the_same_answer_with_postgres_compatibility(fuzzer: Fuzzer, postgres: str | None) -> None:
    """It uses the first node of ``fuzzer`` and replaces the tables there, so it comes last."""
    ours, count = fuzzer.find_checker("all").ours[0].connection.info.dsn, effort.choose(short=40, long=200)
    with contextlib.closing(Fuzzer(postgres, name="compatible", ours=ours, compatibility="postgres")) as compatible:
        assert_no_failures(compatible, "differing", range(count))
    assert compatible.counts["answers compared"] > count // 3
