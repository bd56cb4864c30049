"""Pattern matching terminates: LIKE without backtracking, and regular expressions at their time limit."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cratepy.errors import SQLParseError
from cratepy.functions.registry import declaration_of
from cratepy.functions.scalar.text.like import compile_like
from cratepy.functions.scalar.text.pattern_sizes import compile_bounded
from cratepy.functions.scalar.text.patterns import regexp_matches
from cratepy.functions.scalar.text.regex_timeout import match_within
from cratepy.plan_analysis.volatility import is_foldable_function
from tests.named_limits import limits

SLOW = "(?=a)(a|a)*[cd]"
TEXT = "a" * 5_000 + "b"


def _row(name: str) -> Callable[..., Any]:
    row = declaration_of(name).row
    assert row is not None
    return row


@pytest.mark.parametrize(
    "call",
    [
        lambda: regexp_matches(TEXT, SLOW),
        lambda: regexp_matches(TEXT, SLOW, "g"),
        lambda: _row("op_~")(TEXT, SLOW),
        lambda: _row("op_~*")(TEXT, SLOW),
        lambda: _row("regexp_replace")(TEXT, SLOW, "x"),
        lambda: _row("regexp_count")(TEXT, SLOW),
        lambda: _row("regexp_instr")(TEXT, SLOW),
    ],
)
def test_a_regex_that_exceeds_the_time_limit_raises(
    call: Callable[[], object], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "REGEX_S", 0.01)
    with pytest.raises(SQLParseError, match=r"took longer than 0.0\d s for a text of 5001 characters"):
        call()


def test_a_match_gets_more_time_if_other_threads_have_used_it_up() -> None:
    def match(timeout_s: float, _is_concurrent: bool) -> str:
        if timeout_s < needed_s:
            raise TimeoutError
        return "found"

    needed_s = 10
    assert match_within(1, match, TEXT) == "found"
    needed_s = 1_000
    with pytest.raises(TimeoutError):
        match_within(1, match, TEXT)


@pytest.mark.parametrize("name", ["op_~", "op_~*", "regexp_replace", "regexp_count", "regexp_instr"])
def test_regex_functions_are_not_constant_folded(name: str) -> None:
    assert not is_foldable_function(name)


def _is_like(text: str, pattern: str) -> bool:
    """Evaluate LIKE by tracking the set of reachable positions, as a reference."""
    places = {0}
    for character in pattern:
        if character == "%":
            places = set(range(min(places, default=len(text) + 1), len(text) + 1))
        else:
            places = {i + 1 for i in places if i < len(text) and character in ("_", text[i])}
    return len(text) in places


@given(st.text("ab\n", max_size=12), st.text("ab\n%_", max_size=10))
def test_like_matches_the_reference_implementation(text: str, pattern: str) -> None:
    assert (compile_like(pattern, "\\", ignores_case=False).fullmatch(text) is not None) == _is_like(text, pattern)


def test_like_with_many_wildcards_terminates() -> None:
    assert compile_like("%a" * 50 + "%b", "\\", ignores_case=False).fullmatch("a" * 20_000) is None


@pytest.mark.parametrize(
    ("name", "left", "right", "expected"),
    [
        ("op_any_like_either", "%stories%", ["netball", "short stories"], True),
        ("op_any_like_either", "foo", ["f%"], True),
        ("op_any_like_either", "x%", ["foo", None], None),
        ("op_any_ilike_either", "F%", ["foo"], True),
        ("op_any_not_like_either", "f%", ["foo"], False),
        ("op_any_not_like_either", "f%", ["foo", "bar"], True),
        ("op_any_like", "f%", ["foo"], False),
    ],
)
def test_either_side_of_like_any_may_be_the_pattern(
    name: str, left: str, right: list[str], expected: bool | None
) -> None:
    row = declaration_of(name).row
    assert row is not None
    assert row(left, right) is expected


@pytest.mark.parametrize(
    ("pattern", "written", "answer"),
    [
        ("(?<first>b)(?<last>c)", "${last}${first}", "acbd"),
        ("(b)(c)", "[$2$1]", "a[cb]d"),
        ("(b)c", "$12", "ab2d"),
        ("b(x)?", "<$1>", "a<>cd"),
        ("bc", r"\$1\\", r"a$1\d"),
        ("bc", "$0$0", "abcbcd"),
    ],
)
def test_a_replacement_refers_to_groups_by_number_and_name(pattern: str, written: str, answer: str) -> None:
    assert replaced("abcd", pattern, written) == answer


@pytest.mark.parametrize(
    ("pattern", "written", "words"),
    [
        ("b", "x$", "Illegal group reference: group index is missing"),
        ("b", "$x", "Illegal group reference"),
        ("(b)", "$3", "No group 3"),
        ("(?<n>b)", "${other}", "No group with name {other}"),
        ("b", "x\\", "character to be escaped is missing"),
    ],
)
def test_an_invalid_group_reference_is_rejected(pattern: str, written: str, words: str) -> None:
    with pytest.raises(SQLParseError) as raised:
        replaced("abcd", pattern, written)
    assert raised.value.message == words


def replaced(text: str, pattern: str, written: str) -> object:
    return _row("regexp_replace")(text, pattern, written)


def test_the_library_does_not_keep_the_text_of_a_pattern() -> None:
    pattern = f"request ({id(SLOW)}|x)"
    references = sys.getrefcount(pattern)
    compile_bounded(pattern)
    gc.collect()
    assert sys.getrefcount(pattern) == references
