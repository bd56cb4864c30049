"""Tests the matchers of a selector or of remote read on labels.

A regular expression has to match the whole value, and a dot also matches a line break, as in Prometheus 3. Arrow
evaluates it with RE2, which has Go's syntax and takes linear time.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import compress
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from cratepy import limits
from cratepy.errors import ParsingError
from cratepy.functions.promql.arrays import Mask
from cratepy.functions.promql.labels import Labels, find_dicts
from cratepy.model.plan.promql import LabelMatcher
from cratepy.resources.caches import Cache, CacheName
from cratepy.resources.work_budget import leave_event_loop, spend_work

#: The values in a matcher such as ``=~"a|b"`` that become a list in the filter of a scan.
PROMQL_LISTED_VALUES_MAX: Final = 1_000

_ESCAPED: Final = r"\\[!-/:-@\[-`{-~]"
_PLAIN: Final = r"[^\\.+*?()|\[\]{}^$]"
_ALTERNATIVE: Final = re.compile(rf"((?:{_PLAIN}|{_ESCAPED})*)(?:\||\Z)")
_ESCAPE: Final = re.compile(r"\\(.)")
#: What makes RE2's program much larger than its pattern: a counted repetition, or a class of Unicode characters.
_EXPANDING: Final = re.compile(r"\{[0-9]{2}|,[0-9]{2}|\}[^{}]*+\{|\\[pP]", re.DOTALL)
#: Rough times in nanoseconds for compiling a pattern, and each of its characters.
_PATTERN_NS, _CHARACTER_NS = 40_000, 2_000
_CHECKED: Final[Cache[str, bool]] = Cache(CacheName.PROMQL_QUERIES, limits.PROMQL_PARSED_CHARS_MAX)


def match_labels(labels: Labels, matchers: Sequence[LabelMatcher]) -> Mask:
    """Return which label sets satisfy all matchers."""
    is_match: np.ndarray = np.ones(labels.count, np.bool_)
    sets = find_dicts(labels)
    for matcher in matchers if labels.count else ():
        if sets is not None and matcher.operator == "=":
            is_match &= [label_set.get(matcher.name, "") == matcher.value for label_set in sets]
        else:
            is_match &= match_values(labels.column(matcher.name), matcher)
    return is_match


def select_values(matchers: Sequence[LabelMatcher], values: Sequence[str]) -> list[str]:
    """Return the values of one label that satisfy all its matchers. Any value may satisfy one with a parameter."""
    kept = list(values)
    for matcher in (fixed for fixed in matchers if fixed.parameter is None):
        if matcher.operator == "=":
            kept = [value for value in kept if value == matcher.value]
        elif kept:
            kept = list(compress(kept, match_values(pa.array(kept, pa.string()), matcher)))
    return kept


def list_accepted(matcher: LabelMatcher) -> list[str] | None:
    """Return the only values that satisfy a matcher, or None if it does not list them."""
    return list_values(matcher) if matcher.operator in ("=", "=~") and matcher.parameter is None else None


def matches_missing_label(matcher: LabelMatcher) -> bool:
    """Return True if a series without the label satisfies the matcher. Raises ParsingError for a bad pattern."""
    if matcher.operator in ("=", "!="):
        return bool(matcher.value) == (matcher.operator == "!=")
    return (matcher.parameter is None and matches_empty_string(matcher.value)) == (matcher.operator == "=~")


def matches_empty_string(pattern: str) -> bool:
    """Return True if a regular expression matches the empty string. Raises ParsingError if it is not valid."""
    return _CHECKED.get_or_build(pattern, lambda: (_check_pattern(pattern), len(pattern) + 100))


def _check_pattern(pattern: str) -> bool:
    if (listed := list_values(matcher := LabelMatcher("", "=~", pattern))) is not None:
        return "" in listed
    announce_pattern(pattern)
    try:
        # A pattern such as "a)|(b" would become valid inside the group that anchors it.
        pc.match_substring_regex(empty := pa.array([""], pa.string()), pattern)
        return bool(match_values(empty, matcher)[0])
    except pa.ArrowInvalid as error:
        raise ParsingError(f"parse error: {str(error)[: limits.PROMQL_MESSAGE_CHARS_MAX]}") from None


def list_values(matcher: LabelMatcher) -> list[str] | None:
    """Return the values that a matcher compares with, or None if it has a pattern that is no list such as ``a|b``."""
    if matcher.operator in ("=", "!="):
        return [matcher.value]
    spend_work(_CHARACTER_NS // 10 * len(pattern := matcher.value))
    if pattern.startswith("(") and pattern.endswith(")"):
        pattern = pattern[1:-1]  # Grafana writes the values of a variable so.
    position = 0
    values: list[str] = []
    while position <= len(pattern):
        found = _ALTERNATIVE.match(pattern, position)
        if found is None or len(values) >= PROMQL_LISTED_VALUES_MAX:
            return None
        values.append(_ESCAPE.sub(r"\1", found[1]))
        position = found.end(1) + 1
    return values


def announce_pattern(pattern: str, values: pa.Array | None = None) -> None:
    """Announce the work of compiling a regular expression, and of matching it with some values."""
    if _EXPANDING.search(pattern):
        leave_event_loop()
    searched = 0 if values is None else values.nbytes * (2 + len(pattern) // 8)
    spend_work(_PATTERN_NS + _CHARACTER_NS * len(pattern) + searched)


def match_values(values: pa.Array, matcher: LabelMatcher) -> Mask:
    """Return which strings satisfy a matcher. None of them is NULL."""
    if (listed := list_values(matcher)) is not None:
        found = pc.is_in(values, pa.array(listed, pa.string()))
    else:
        announce_pattern(matcher.value, values)
        found = pc.match_substring_regex(values, f"^(?s:{matcher.value})$")
    is_found: Mask = found.to_numpy(zero_copy_only=False)
    return ~is_found if matcher.operator in ("!=", "!~") else is_found
