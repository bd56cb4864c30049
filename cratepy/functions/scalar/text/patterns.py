"""Compiles and matches regular expressions, and implements the operators ``~`` and ``~*``.

The canonical names are ``op_~`` and ``op_~*``, which must match the whole string, as in CrateDB. The NOT form of an
operator is ``op_not`` applied to it. ``regexp_functions`` declares the functions.

Backtracking can take exponential time. A match therefore has a time limit (``REGEX_S``), releases the GIL if it
does not finish quickly, and is never evaluated at compile time (``is_costly``).

The behaviour follows CrateDB's RegexpMatchOperator and regexp functions, which use Java's regular expressions. The
``regex`` package lacks Java's Q…E quoting escapes, so such a pattern is rejected as invalid.
"""

from __future__ import annotations

import functools
import itertools
import re
from collections.abc import Callable, Iterator
from typing import Final

import regex

from cratepy import limits
from cratepy.errors import SQLParseError
from cratepy.functions.scalar.text.pattern_kernels import match_with_re2, regex_match_kernel, regex_search_kernel
from cratepy.functions.scalar.text.pattern_sizes import compile_bounded, estimate_cached_bytes, make_literal_test
from cratepy.functions.scalar.text.regex_timeout import match_within
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.size_prediction import check_text_length
from cratepy.resources.caches import Cache, CacheName
from cratepy.types.memory_checks import check_result

#: The short replacement strings of ``regexp_replace`` that stay parsed.
REPLACEMENTS_CACHED_MAX: Final = 512
#: A long literal may be compared at every position, so a pattern gets ``REGEX_CHARACTER_S`` once more for each so many
#: of its characters, up to this factor.
REGEX_CHARS_PER_ALLOWANCE: Final = 128
REGEX_ALLOWANCES_MAX: Final = 8

_REPLACEMENT_CACHED_CHARS: Final = 1_024
#: The memory of a match object, and the memory that the matcher keeps for each repetition of a group.
_MATCH_BYTES: Final = 400
_REPETITION_BYTES: Final = 200
_REPEATED_GROUP: Final = re.compile(r"\)[\s*+{]")
_COUNTED_MATCHES: Final = 4_096
_expressions: Final[Cache[tuple[str, str], regex.Pattern[str]]] = Cache(
    CacheName.PATTERNS, limits.PATTERN_CACHE_BYTES_MAX
)
_JAVA_FLAGS: Final = {
    "i": regex.IGNORECASE,
    "u": regex.UNICODE,
    "s": regex.DOTALL,
    "m": regex.MULTILINE,
    "x": regex.VERBOSE,
    "d": 0,
    "U": regex.UNICODE,
}
#: Matches a repeated group that contains a repetition. Python's matcher may take exponential time on it; RE2 never
#: does.
_NESTED_REPETITION: Final = re.compile(r"[*+}][^()*+}]*+\)[*+{]")
#: In a replacement string: an escaped character, a group reference by number or name, or an incomplete one of these.
_REFERENCE: Final = re.compile(r"\\(.)|\$(\d+)|\$\{([A-Za-z][A-Za-z0-9]*)\}|[\\$]", re.DOTALL)


def compile_regex(pattern: str, flags: str = "") -> regex.Pattern[str]:
    """Compile a regular expression with flags given as letters. Raise SQLParseError if it is invalid or too long.

    The flag ``g`` (all matches) is ignored here, because the callers handle it.
    """
    check_pattern_length("Regular expression", pattern, limits.REGEX_PATTERN_CHARS_MAX)
    return compile_any_length(pattern, flags)


def compile_any_length(pattern: str, flags: str) -> regex.Pattern[str]:
    """Compile and cache a regular expression. Raises SQLParseError for an invalid pattern or flag."""
    if (known := _expressions.get((pattern, flags))) is not None:
        return known
    options = 0
    for letter in flags:
        if letter == "g":
            continue
        if letter not in _JAVA_FLAGS:
            raise SQLParseError(f"The regular expression flag is unknown: {letter}")
        options |= _JAVA_FLAGS[letter]
    try:
        expression, items = compile_bounded(pattern, options)
    except regex.error as error:
        raise SQLParseError(f"Invalid regular expression '{pattern}': {error}") from error
    return _expressions.put((pattern, flags), expression, size=estimate_cached_bytes(items))


def check_pattern_length(what: str, pattern: str, limit: int) -> None:
    """Raise SQLParseError if the pattern has more than ``limit`` characters."""
    if len(pattern) > limit:
        raise SQLParseError(f"{what} of {len(pattern)} characters exceeds the limit of {limit}")


def match_with_limits[T](match: Callable[[float, bool], T], pattern: str, text: str) -> T:
    """Call ``match(seconds, is_concurrent)`` under the regex time limit and return its result.

    Raises SQLParseError if it runs out of time or memory.
    """
    allowances = min(1 + len(pattern) // REGEX_CHARS_PER_ALLOWANCE, REGEX_ALLOWANCES_MAX)
    seconds = limits.REGEX_S + limits.REGEX_CHARACTER_S * allowances * len(text)
    if len(text) >= limits.LARGE_VALUE_BYTES and _REPEATED_GROUP.search(pattern):
        check_result("a regular expression", 0, work_bytes=_REPETITION_BYTES * len(text))
    try:
        return match_within(seconds, match, text)
    except MemoryError as error:
        raise SQLParseError(f"Regular expression '{pattern}' needs too much memory") from error
    except TimeoutError as error:
        raise SQLParseError(
            f"Regular expression '{pattern}' took longer than {seconds:.2f} s for a text of {len(text)} characters"
        ) from error


def matches_whole(pattern: str, flags: str, text: str) -> bool:
    """Return True if the regular expression matches the whole string."""
    expression = compile_regex(pattern, flags)
    has_literal = make_literal_test(expression, text)
    if has_literal is not None and not has_literal(0):
        return False
    return match_with_limits(
        lambda s, c: expression.fullmatch(text, timeout=s, concurrent=c) is not None, pattern, text
    )


def find_matches(
    pattern: str, flags: str, text: str, start: int = 0, *, count: int | None = None
) -> list[regex.Match[str]]:
    """Return the first ``count`` matches from position ``start``, or all matches if ``count`` is None."""
    expression = compile_regex(pattern, flags)
    if start > len(text):
        return []
    has_literal = make_literal_test(expression, text)

    def find(seconds: float, is_concurrent: bool) -> list[regex.Match[str]]:
        matches: Iterator[regex.Match[str]] = expression.finditer(
            text, start, timeout=seconds, concurrent=is_concurrent
        )
        if has_literal is not None:
            matches = _stop_after_last_literal(matches, has_literal, start)
        matches = itertools.islice(matches, count)
        found = list(itertools.islice(matches, _COUNTED_MATCHES))
        while more := list(itertools.islice(matches, _COUNTED_MATCHES)):
            work = len(more) * (_MATCH_BYTES + 64 * expression.groups)
            check_result("the matches of a regular expression", 0, work_bytes=work)
            found += more
        return found

    return match_with_limits(find, pattern, text)


def _stop_after_last_literal(
    matches: Iterator[regex.Match[str]], has_literal: Callable[[int], bool], start: int
) -> Iterator[regex.Match[str]]:
    """Yield the matches, without searching a rest of the text that lacks the pattern's long literal."""
    while has_literal(start) and (match := next(matches, None)) is not None:
        yield match
        start = match.end()


def _matches(text: str, pattern: str) -> bool:
    """Return True if the regular expression matches the whole text. A dot also matches a newline."""
    if _NESTED_REPETITION.search(pattern):
        found = match_with_re2(regex_match_kernel(ignores_case=False), text, pattern)
        if found is not None:
            return found
    return matches_whole(pattern, "s", text)


def _matches_ignoring_case(text: str, pattern: str) -> bool:
    """Return True if the regular expression matches the whole text, ignoring case. A dot matches no newline."""
    if _NESTED_REPETITION.search(pattern):
        found = match_with_re2(regex_match_kernel(ignores_case=True), text, pattern)
        if found is not None:
            return found
    return matches_whole(pattern, "i", text)


def contains_match(text: str, pattern: str) -> bool:
    """Return True if the regular expression matches anywhere in the text."""
    if _NESTED_REPETITION.search(pattern):
        found = match_with_re2(regex_search_kernel, text, pattern)
        if found is not None:
            return found
    return bool(find_matches(pattern, "", text, count=1))


def _get_replacement(expression: regex.Pattern[str], written: str) -> tuple[str | tuple[int | str], ...]:
    """Return a replacement string parsed into literal strings and 1-tuples of group references, caching short ones."""
    return (_short_replacement if len(written) <= _REPLACEMENT_CACHED_CHARS else _parse_replacement)(
        expression, written
    )


def _parse_replacement(expression: regex.Pattern[str], written: str) -> tuple[str | tuple[int | str], ...]:
    """Parse a replacement string into literal strings and 1-tuples that hold a group number or name.

    Raises SQLParseError, with Java's message, for an invalid reference.
    """
    parts: list[str | tuple[int | str]] = []
    end = 0
    for found in _REFERENCE.finditer(written):
        parts.append(written[end : found.start()])
        end = found.end()
        escaped, digits, name = found.groups()
        if escaped is not None:
            parts.append(escaped)
        elif name is not None:
            if name not in expression.groupindex:
                raise SQLParseError(f"No group with name {{{name}}}")
            parts.append((name,))
        elif digits is not None:
            # Take as many digits as still name a group. The rest are literal text.
            count = max((n for n in range(1, len(digits) + 1) if int(digits[:n]) <= expression.groups), default=0)
            if not count:
                raise SQLParseError(f"No group {digits[0]}")
            parts += [(int(digits[:count]),), digits[count:]]
        elif found.group() == "\\":
            raise SQLParseError("character to be escaped is missing")
        else:
            raise SQLParseError(f"Illegal group reference{': group index is missing' if end == len(written) else ''}")
    return (*parts, written[end:])


_short_replacement = functools.lru_cache(REPLACEMENTS_CACHED_MAX)(_parse_replacement)


def regexp_replace(text: str, pattern: str, written: str, flags: str = "", *, start: int = 0, skipped: int = 0) -> str:
    """Replace the first match in the string, or all matches with flag ``g``.

    The search begins at the index ``start``, and the first ``skipped`` matches stay as they are.
    ``written`` is the replacement in Java's syntax, with ``$1`` or ``${name}`` for groups. Raise SQLParseError for an
    invalid argument, or if the time or size limit is exceeded.
    """
    expression = compile_regex(pattern, flags)
    parts: tuple[str | tuple[int | str], ...] | None = None
    taken = checked = replaced = 0

    def expanded(match: regex.Match[str]) -> str:
        nonlocal parts, taken, checked, replaced
        if replaced < skipped:
            replaced += 1
            return match[0]
        if parts is None:  # an invalid replacement is an error only if something matches
            parts = _get_replacement(expression, written)
        taken += sum(
            len(part) if isinstance(part, str) else match.end(part[0]) - match.start(part[0]) for part in parts
        )
        replaced += 1
        if replaced % _COUNTED_MATCHES == 0:
            check_result("regexp_replace", 0, work_bytes=_COUNTED_MATCHES * _MATCH_BYTES)
        if taken > checked + limits.LARGE_VALUE_BYTES:
            check_text_length("regexp_replace", taken)
            check_result("regexp_replace", taken, largest_argument=len(text), reserved_bytes=checked)
            checked = taken
        return "".join(part if isinstance(part, str) else match.group(part[0]) or "" for part in parts)

    count = 0 if "g" in flags else skipped + 1
    if make_literal_test(expression, text) is not None:  # The count keeps it from searching past the last match.
        count = len(find_matches(pattern, flags, text, start, count=count or None))
        if not count:
            return text
    return match_with_limits(
        lambda s, c: expression.sub(expanded, text, count, pos=start, timeout=s, concurrent=c), pattern, text
    )


def regexp_matches(text: str, pattern: str, flags: str = "") -> list[list[str | None]]:
    """Return the rows of ``regexp_matches``: one for the first match, or with flag ``g`` one for each match.

    A row holds the match's groups, or the whole match if the pattern has none.
    """
    found = find_matches(pattern, flags, text, count=None if "g" in flags else 1)
    # Groups inside of look-arounds may overlap, so the rows can hold far more than the text.
    size = sum(end - start for match in found for start, end in match.regs[bool(match.re.groups) :])
    check_result("regexp_matches", size, largest_argument=len(text))
    return [list(match.groups()) or [match.group()] for match in found]


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="op_~",
        is_costly=True,
        signatures=signatures("text,text -> boolean"),
        row=_matches,
        arrow=lambda _arguments, _result: regex_match_kernel(ignores_case=False),
    ),
    Declaration(
        name="op_~*",
        is_costly=True,
        signatures=signatures("text,text -> boolean"),
        row=_matches_ignoring_case,
        arrow=lambda _arguments, _result: regex_match_kernel(ignores_case=True),
    ),
    Declaration(
        name="_postgres_match",
        is_costly=True,
        signatures=signatures("text,text -> boolean"),
        row=contains_match,
        arrow=lambda _arguments, _result: regex_search_kernel,
    ),
)
