"""A short pattern cannot take much memory when it is compiled or matched."""

from __future__ import annotations

import pyarrow as pa
import pytest

from cratepy.functions.analysis.budget import BoundedRegex
from cratepy.functions.evaluate import row_function
from cratepy.functions.scalar.text import patterns
from cratepy.functions.scalar.text.pattern_kernels import regex_match_kernel
from cratepy.functions.scalar.text.pattern_sizes import ITEM_BYTES, compile_bounded
from cratepy.resources.caches import Cache, CacheName
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.types.data_types import BOOLEAN, TEXT
from tests.costs.allocations import measure, small_node
from tests.named_limits import limits

#: Without the check each takes 100 to 300 MB: enough to fail, and too little to endanger the machine.
EXPANDING = [
    "((a{100}){100}){50}",
    "(?:(?:a{700}?){700}+)",
    "(" * 19 + "a" + ")+" * 19,
    "(?x) (a {7 00}) # ( \n {700}",
    "(a{700})(?#comment){700}",
    "(?:b|(?=[)(]{700})x){700}",
    "a{500000}",
    "(?V1)(?:[[a-c]--[)]]{700}){700}",
]


@pytest.mark.parametrize("pattern", EXPANDING)
def test_repetitions_are_counted_before_they_are_compiled(pattern: str) -> None:
    users = [
        lambda: patterns.compile_regex(pattern),
        lambda: patterns.regexp_replace("a", pattern, "b"),
        lambda: patterns.regexp_matches("a", pattern),
        lambda: BoundedRegex(pattern),
    ]
    for use in users:
        outcome = measure(use)
        assert "repetitions expand to more than" in str(outcome.error)
        assert outcome.peak_bytes < limits.MIB
    assert regex_match_kernel(ignores_case=False)(pa.array(["a"]), pa.array([pattern])) is None


@pytest.mark.parametrize(
    "pattern", ["(a{50}){50}", "(" * 10 + "a" + ")+" * 10, r"(?:\X|[^b]\b){500}", "(?:(a)|b){1,9999}"]
)
def test_the_item_count_bounds_the_memory_that_compiling_allocates(pattern: str) -> None:
    outcome = measure(lambda: compile_bounded(pattern))
    assert outcome.peak_bytes < 2 * ITEM_BYTES * outcome.result[1] + 64 * limits.KIB


def test_consecutive_repetition_counts_do_not_multiply() -> None:
    pattern = "[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}x{1000}y{1000}"
    assert patterns.compile_regex(pattern).fullmatch("12345678-1234-1234-1234-123456789abc" + "x" * 1000 + "y" * 1000)


def test_the_cache_of_compiled_patterns_is_limited_by_their_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(patterns, "_expressions", Cache(CacheName.PATTERNS, 1_000 * ITEM_BYTES))
    outcome = measure(lambda: [patterns.compile_regex(f"a{{{count}}}") and None for count in range(500, 530)])
    assert outcome.peak_bytes < 2_500 * ITEM_BYTES


def test_a_like_with_quadratic_cost_has_a_time_limit_and_runs_off_the_event_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    like = row_function("op_like", (TEXT, TEXT), BOOLEAN)
    pattern = "%" + "a_" * 200 + "b%"
    assert like("a" * 20_000 + "b", pattern) is True
    with pytest.raises(NeedsWorkerThread):
        WorkBudget().run(like, "a" * 20_000, pattern)
    monkeypatch.setattr(limits, "REGEX_S", 1e-6)
    monkeypatch.setattr(limits, "REGEX_CHARACTER_S", 0.0)
    assert "took longer than" in str(measure(lambda: like("b" + "a" * 200_000, pattern)).error)


@pytest.mark.parametrize(
    ("text", "pattern"), [("a" * 200_000, "a"), ("a" * 10_000, "(?=(a*))"), ("a" * 200_000, "(a|b)*")], ids=range(3)
)
def test_regular_expression_matches_stay_within_the_memory_of_the_node(text: str, pattern: str) -> None:
    with small_node(16 * limits.MIB):
        outcome = measure(lambda: patterns.regexp_matches(text, pattern, "g"))
    assert outcome.error is not None
    assert outcome.peak_bytes < 16 * limits.MIB
