"""Limits the cost of analyzing one string: time in regular expressions, tokens and characters.

Backtracking patterns take exponential time, and n-grams, shingles, synonyms and replacements can produce far more than
their input. All steps inside :func:`bounded_analysis` therefore share one budget, and :class:`AnalysisTooCostly` is
raised when it runs out. Outside of it, each step has a budget of its own.

``patience`` multiplies the time limit. Writes and queries use 1. A segment's index is built long after its rows were
acknowledged and uses more, so that it does not time out where the write did not
(:mod:`cratepy.functions.analysis.index_analyzers` says what happens if it does).
"""

from __future__ import annotations

import contextlib
import itertools
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from typing import Final

import regex

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.functions.scalar.text.pattern_sizes import compile_bounded
from cratepy.functions.scalar.text.regex_timeout import match_within
from cratepy.resources.machine import processor_seconds
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.runtime.clock import SystemClock
from cratepy.types.memory_checks import reserve

#: The tokens (and regex matches), and their total characters, that all steps of an analyzer may produce from one
#: string.
ANALYSIS_TOKENS_MAX: Final = 4_000_000
ANALYSIS_CHARACTERS_MAX: Final = 128 * limits.MIB
#: The free time allowance for one regex call, in addition to the allowance per character.
_CALL_S: Final = 0.000_005
#: The Python objects of a token, without its characters.
_TOKEN_BYTES: Final = 150
_FLAGS: Final = {
    "CASE_INSENSITIVE": regex.I,
    "MULTILINE": regex.M,
    "DOTALL": regex.S,
    "UNICODE_CASE": 0,
    "COMMENTS": regex.X,
}
_REFERENCE: Final = re.compile(r"\$(\d{1,4})")
_clock: Final = SystemClock()


class AnalysisTooCostly(BadRequest):
    """Analyzing a string exceeds the limit on time, tokens or characters."""


class _Budget:
    """The remaining time, tokens and characters for analyzing one string."""

    __slots__ = ("characters", "pending_bytes", "reserves_for", "seconds", "tokens")

    def __init__(self, patience: float, reserves_for: str | None = None) -> None:
        self.reserves_for = reserves_for
        #: The memory that the terms charged so far will take once they become tokens.
        self.pending_bytes = 0
        self.seconds = limits.REGEX_S * patience
        self.tokens = ANALYSIS_TOKENS_MAX
        self.characters = ANALYSIS_CHARACTERS_MAX


_current_budget: ContextVar[_Budget | None] = ContextVar("spent", default=None)


@contextlib.contextmanager
def bounded_analysis(*, patience: float = 1.0, reserves_for: str | None = None) -> Iterator[None]:
    """Make all analysis steps inside this context share one budget. ``patience`` multiplies its time limit.

    With ``reserves_for``, the name of an SQL function, the steps raise CircuitBreaking before they fill the node.
    """
    end_if_abandoned()
    token = _current_budget.set(_Budget(patience, reserves_for))
    try:
        yield
    finally:
        _current_budget.reset(token)


@contextlib.contextmanager
def without_charges() -> Iterator[None]:
    """Do not count the tokens inside this context, because they mirror some that have been counted."""
    with bounded_analysis():
        budget = _current_budget.get()
        assert budget is not None
        budget.tokens = sys.maxsize
        yield


def collect_within_budget[T](made: Iterable[T], length: Callable[[T], int]) -> list[T]:
    """Collect items into a list, and charge their number and total ``length`` to the current analysis budget.

    Outside :func:`bounded_analysis` each call has its own budget. Raise AnalysisTooCostly if it runs out.
    """
    budget = _current_budget.get() or _Budget(1.0)
    found: list[T] = []
    tokens, characters = budget.tokens, budget.characters
    for token in made if budget.reserves_for is None else _reserve_each(made, length, budget.reserves_for):
        found.append(token)
        characters -= length(token)
        if characters < 0 or len(found) > tokens:
            raise _too_many_tokens()
    budget.tokens, budget.characters = tokens - len(found), characters
    return found


def charge_tokens(count: int, characters: int) -> None:
    """Charge tokens to the current analysis budget. Raise AnalysisTooCostly if it runs out."""
    budget = _current_budget.get() or _Budget(1.0)
    budget.tokens -= count
    budget.characters -= characters
    if budget.tokens < 0 or budget.characters < 0:
        raise _too_many_tokens()
    if budget.reserves_for is not None:
        budget.pending_bytes += _TOKEN_BYTES * count + characters
        reserve(budget.reserves_for, 0, work_bytes=budget.pending_bytes)


def collect_cached_terms(made: Iterable[tuple[str, ...]]) -> list[tuple[str, ...]]:
    """Collect groups of terms from a cache, and charge each term once. Raises AnalysisTooCostly.

    Whether a text is refused must not depend on what is cached, so the charges for filling the cache are taken back.
    """
    budget = _current_budget.get() or _Budget(1.0)
    before = budget.tokens, budget.characters
    found = list(made)
    budget.tokens, budget.characters = before
    charge_tokens(sum(map(len, found)), 0)
    charge_tokens(0, sum(map(len, itertools.chain.from_iterable(found))))
    return found


def _too_many_tokens() -> AnalysisTooCostly:
    return AnalysisTooCostly(
        f"a text became more than {ANALYSIS_TOKENS_MAX} words or {ANALYSIS_CHARACTERS_MAX} characters of words"
    )


def _reserve_each[T](made: Iterable[T], length: Callable[[T], int], name: str) -> Iterator[T]:
    """Pass items through, and check the node's memory whenever they add up to a large value."""
    size = 0
    for token in made:
        size += _TOKEN_BYTES + length(token)
        if size >= limits.LARGE_VALUE_BYTES:
            reserve(name, 0, work_bytes=size)
            size = 0
        yield token


class BoundedRegex:
    """A user-supplied regular expression whose matching is charged to the analysis budget."""

    __slots__ = ("_pattern", "groups", "pattern")

    def __init__(self, pattern: str, flags: str = "") -> None:
        """Compile a pattern with Java's flag names separated by ``|``. Raise BadRequest if either is invalid."""
        value = 0
        for flag in flags.split("|"):
            if flag and flag not in _FLAGS:
                raise BadRequest(f"Unknown regex flag [{flag}]")
            value |= int(_FLAGS.get(flag, 0))
        try:
            self._pattern = compile_bounded(pattern, value)[0]
        except regex.error as error:
            raise BadRequest(f"pattern {pattern!r} is not a valid regular expression: {error}") from None
        self.pattern = pattern
        self.groups: int = self._pattern.groups

    def matches(self, text: str) -> list[regex.Match[str]]:
        """Return all matches in the string. Raise AnalysisTooCostly if the budget runs out."""

        def find(seconds: float, concurrent: bool) -> list[regex.Match[str]]:
            return collect_within_budget(
                self._pattern.finditer(text, timeout=seconds, concurrent=concurrent), lambda match: 0
            )

        return self._match_within_budget(find, text)

    def split(self, text: str) -> list[str]:
        """Split the string at the matches. Raise AnalysisTooCostly if the budget runs out."""
        parts, end = [], 0
        for found in self.matches(text):
            parts.append(text[end : found.start()])
            end = found.end()
        return [*parts, text[end:]]

    def replace(self, text: str, replacement: Callable[[regex.Match[str]], Iterable[str]]) -> str:
        """Replace each match by the strings that ``replacement`` yields.

        Raise AnalysisTooCostly if the budget runs out.
        """
        matches = self.matches(text)
        if not matches:
            return text

        def parts() -> Iterator[str]:
            end = 0
            for found in matches:
                yield text[end : found.start()]
                yield from replacement(found)
                end = found.end()
            yield text[end:]

        return "".join(collect_within_budget(parts(), len))

    def compile_replacement(self, replacement: str) -> Callable[[regex.Match[str]], list[str]]:
        """Compile a replacement string with ``$1`` references into a function for :meth:`replace`.

        Raises BadRequest if it refers to a group that the pattern does not have.
        """
        parts: list[str | int] = [
            int(part) if at % 2 else part for at, part in enumerate(_REFERENCE.split(replacement)) if part
        ]
        beyond = [part for part in parts if isinstance(part, int) and part > self.groups]
        if beyond:
            raise BadRequest(
                f"replacement {replacement!r} does not fit {self.pattern!r}: there is no group {beyond[0]}"
            )
        return lambda found: [part if isinstance(part, str) else found.group(part) or "" for part in parts]

    def _match_within_budget[T](self, match: Callable[[float, bool], T], text: str) -> T:
        """Return the result of ``match``, run with the remaining time of the analysis budget as its timeout.

        Only processor time beyond a free allowance, which grows with the length of ``text``, is charged. Raise
        AnalysisTooCostly on a timeout.
        """
        budget = _current_budget.get() or _Budget(1.0)
        free = _CALL_S + limits.REGEX_CHARACTER_S * len(text)
        left = budget.seconds + free
        (used, _), started = processor_seconds(), _clock.monotonic()
        try:
            if left <= _CALL_S:
                raise TimeoutError
            return match_within(left, match, text)
        except TimeoutError:
            budget.seconds = 0.0
            raise AnalysisTooCostly(
                f"the pattern '{self.pattern}' of an analyzer takes more than {limits.REGEX_S} s for a text of "
                f"{len(text)} characters"
            ) from None
        finally:
            if (elapsed := _clock.monotonic() - started) > free:  # On a busy machine, most of it may be waiting.
                budget.seconds -= max(0.0, min(elapsed, processor_seconds()[0] - used) - free)
