"""Implements LIKE, ILIKE, the regular expression operators and the regexp functions.

The canonical names are ``op_like`` and ``op_ilike`` (2 arguments, or 3 with the escape character), ``op_~`` and
``op_~*`` (which must match the whole string, as in CrateDB), and ``op_any_like op_any_ilike op_any_not_like
op_any_not_ilike`` with their ``op_all_`` forms for an array of patterns. The NOT form of a binary operator is
``op_not`` applied to it.

Backtracking can take exponential time. A match therefore has a time limit (``limits.REGEX_S``), releases the GIL if it
does not finish quickly, and is never evaluated at compile time (``is_costly``). LIKE takes at most the length of the
string times the length of the pattern, and gets the same limit if that product is large.

The behaviour follows CrateDB's LikeOperators, RegexpMatchOperator and regexp functions, which use Java's regular
expressions. The ``regex`` package lacks Java's Q…E quoting escapes, so such a pattern is rejected as invalid.
"""

from __future__ import annotations

import functools
import itertools
import re
from collections.abc import Callable
from typing import Any, Final, TypeVar

import regex

from cratepy import limits
from cratepy.caches import Cache, CacheName
from cratepy.errors import SQLParseError
from cratepy.functions.scalar.operators import all_of, any_of
from cratepy.functions.scalar.text.pattern_kernels import (
    match_with_re2,
    regex_match_kernel,
    regex_search_kernel,
    regexp_count_kernel,
    regexp_replace_kernel,
)
from cratepy.functions.scalar.text.pattern_sizes import ITEM_BYTES, compile_bounded, estimate_cached_bytes
from cratepy.functions.scalar.text.regex_timeout import match_within
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.size_prediction import check_text_length
from cratepy.model.plan.expressions import Call, Column, Literal
from cratepy.types.data_types import BOOLEAN, INTEGER, TEXT, DataType
from cratepy.types.memory_checks import check_result
from cratepy.work_budget import leave_event_loop

_PATTERNS_CACHED: Final = 512
_LIKE_TESTS_MAX: Final = 64
_QUANTIFIED_LIKE: Final = re.compile("op_(?:any|all)_(not_)?(i?like)")
_REPLACEMENT_CACHED_CHARS: Final = 1_024
#: Steps that LIKE may take without a time limit while holding the GIL: about ten milliseconds.
_LIKE_STEPS_MAX: Final = 4_000_000
#: The memory of a match object, and the memory that the matcher keeps for each repetition of a group.
_MATCH_BYTES: Final = 400
_REPETITION_BYTES: Final = 200
_REPEATED_GROUP: Final = re.compile(r"\)[\s*+{]")
_COUNTED_MATCHES: Final = 4_096

_like_patterns: Final = Cache[tuple[str, str, bool], re.Pattern[str]](
    CacheName.PATTERNS, limits.PATTERN_CACHE_BYTES_MAX
)
_expressions: Final[Cache[tuple[str, str], regex.Pattern[str]]] = Cache(
    CacheName.PATTERNS, limits.PATTERN_CACHE_BYTES_MAX
)


def compile_like(pattern: str, escape: str, *, ignores_case: bool) -> re.Pattern[str]:
    """Compile a LIKE pattern to a regular expression. Raise SQLParseError if it ends in its escape character."""
    key = (pattern, escape, ignores_case)
    if (known := _like_patterns.get(key)) is not None:
        return known
    if len(escape) > 1:
        raise SQLParseError("ESCAPE must be a single character")
    _check_length("Pattern", pattern, limits.LIKE_PATTERN_CHARS_MAX)
    check_result("a pattern of LIKE", 0, work_bytes=ITEM_BYTES * len(pattern))
    runs: list[list[str]] = [[]]  # the pieces between % signs
    position = 0
    while position < len(pattern):
        character = pattern[position]
        if escape and character == escape:
            position += 1
            if position == len(pattern):
                raise SQLParseError(f"pattern '{pattern}' must not end with escape character '{escape}'")
            runs[-1].append(re.escape(pattern[position]))
        elif character == "%":
            runs.append([])
        else:
            runs[-1].append("." if character == "_" else re.escape(character))
        position += 1
    first, *rest = map("".join, runs)
    if rest:
        # The first position where a piece matches is as good as any later one, so there is no need to backtrack.
        first += "".join([f"(?>.*?{run})" for run in rest[:-1] if run]) + f".*{rest[-1]}"
    expression = re.compile(first, re.DOTALL | (re.IGNORECASE if ignores_case else 0))
    if len(pattern) > limits.LARGE_VALUE_BYTES:
        re.purge()  # The re module would cache 512 patterns, whatever their size.
    return _like_patterns.put(key, expression, size=estimate_cached_bytes(len(pattern)))


def _make_like(ignores_case: bool) -> Callable[..., bool]:
    """Return the row function for LIKE or, with ``ignores_case``, ILIKE."""

    def like(text: str, pattern: str, escape: str = "\\") -> bool:
        expression = compile_like(pattern, escape, ignores_case=ignores_case)
        if len(text) * len(pattern) <= _LIKE_STEPS_MAX or "%" not in pattern[:-1]:
            return expression.fullmatch(text) is not None
        leave_event_loop()
        timed = _compile(expression.pattern, "si" if ignores_case else "s")
        return _match_with_limits(
            lambda s, c: timed.fullmatch(text, timeout=s, concurrent=c) is not None, pattern, text
        )

    return like


_JAVA_FLAGS: Final = {
    "i": regex.IGNORECASE,
    "u": regex.UNICODE,
    "s": regex.DOTALL,
    "m": regex.MULTILINE,
    "x": regex.VERBOSE,
    "d": 0,
    "U": regex.UNICODE,
}


def compile_regex(pattern: str, flags: str = "") -> regex.Pattern[str]:
    """Compile a regular expression with flags given as letters. Raise SQLParseError if it is invalid or too long.

    The flag ``g`` (all matches) is ignored here, because the callers handle it.
    """
    _check_length("Regular expression", pattern, limits.REGEX_PATTERN_CHARS_MAX)
    return _compile(pattern, flags)


def _compile(pattern: str, flags: str) -> regex.Pattern[str]:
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


def _check_length(what: str, pattern: str, limit: int) -> None:
    """Raise SQLParseError if the pattern has more than ``limit`` characters."""
    if len(pattern) > limit:
        raise SQLParseError(f"{what} of {len(pattern)} characters exceeds the limit of {limit}")


_T = TypeVar("_T")


def _match_with_limits(match: Callable[[float, bool], _T], pattern: str, text: str) -> _T:
    """Call ``match(seconds, is_concurrent)`` under the regex time limit and return its result.

    Raises SQLParseError if it runs out of time or memory.
    """
    seconds = limits.REGEX_S + limits.REGEX_CHARACTER_S * len(text)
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


def _full_match(pattern: str, flags: str, text: str) -> bool:
    """Return True if the regular expression matches the whole string."""
    expression = compile_regex(pattern, flags)
    return _match_with_limits(
        lambda s, c: expression.fullmatch(text, timeout=s, concurrent=c) is not None, pattern, text
    )


def find_matches(
    pattern: str, flags: str, text: str, start: int = 0, *, count: int | None = None
) -> list[regex.Match[str]]:
    """Return the first ``count`` matches from position ``start``, or all matches if ``count`` is None."""
    expression = compile_regex(pattern, flags)
    if start > len(text):
        return []

    def find(seconds: float, is_concurrent: bool) -> list[regex.Match[str]]:
        matches = itertools.islice(expression.finditer(text, start, timeout=seconds, concurrent=is_concurrent), count)
        found = list(itertools.islice(matches, _COUNTED_MATCHES))
        while more := list(itertools.islice(matches, _COUNTED_MATCHES)):
            work = len(more) * (_MATCH_BYTES + 64 * expression.groups)
            check_result("the matches of a regular expression", 0, work_bytes=work)
            found += more
        return found

    return _match_with_limits(find, pattern, text)


#: Matches a repeated group that contains a repetition. Python's matcher may take exponential time on it; RE2 never
#: does.
_NESTED_REPETITION: Final = re.compile(r"[*+}][^()]*\)[*+{]")


def _matches(text: str, pattern: str) -> bool:
    """Return True if the regular expression matches the whole text. A dot also matches a newline."""
    if _NESTED_REPETITION.search(pattern):
        found = match_with_re2(regex_match_kernel(ignores_case=False), text, pattern)
        if found is not None:
            return found
    return _full_match(pattern, "s", text)


def _matches_ignoring_case(text: str, pattern: str) -> bool:
    """Return True if the regular expression matches the whole text, ignoring case. A dot matches no newline."""
    if _NESTED_REPETITION.search(pattern):
        found = match_with_re2(regex_match_kernel(ignores_case=True), text, pattern)
        if found is not None:
            return found
    return _full_match(pattern, "i", text)


def contains_match(text: str, pattern: str) -> bool:
    """Return True if the regular expression matches anywhere in the text."""
    if _NESTED_REPETITION.search(pattern):
        found = match_with_re2(regex_search_kernel, text, pattern)
        if found is not None:
            return found
    return bool(find_matches(pattern, "", text, count=1))


#: In a replacement string: an escaped character, a group reference by number or name, or an incomplete one of these.
_REFERENCE: Final = re.compile(r"\\(.)|\$(\d+)|\$\{([A-Za-z][A-Za-z0-9]*)\}|[\\$]", re.DOTALL)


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


_short_replacement = functools.lru_cache(maxsize=_PATTERNS_CACHED)(_parse_replacement)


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
    return _match_with_limits(
        lambda s, c: expression.sub(expanded, text, count, pos=start, timeout=s, concurrent=c), pattern, text
    )


def check_at_least(least: int, **arguments: int) -> None:
    """Raise SQLParseError if one of the named arguments is less than ``least``."""
    for name, number in arguments.items():
        if number < least:
            raise SQLParseError(f"{name} must be >= {least}")


def _replace(text: str, pattern: str, written: str, *options: Any) -> str:
    """Implement ``regexp_replace``, whose fourth argument is either its flags or a start."""
    if options and isinstance(options[0], int):
        return _replace_from(text, pattern, written, *options)
    return regexp_replace(text, pattern, written, *options)


def _replace_from(text: str, pattern: str, written: str, start: int, nth: int | None = None, flags: str = "") -> str:
    """Replace the nth match from the 1-based position ``start``, or all matches from there if ``nth`` is 0."""
    check_at_least(1, start=start)
    check_at_least(0, N=nth or 0)
    found = find_matches(pattern, flags, text, start - 1, count=1 if nth is None else nth or None)
    if len(found) < (nth or 1):
        return text
    if nth == 0:
        return regexp_replace(text, pattern, written, flags + "g", start=start - 1)
    return regexp_replace(text, pattern, written, flags.replace("g", ""), start=start - 1, skipped=len(found) - 1)


def _regexp_count(text: str, pattern: str, start: int = 1, flags: str = "") -> int:
    """Count the matches of the pattern from the 1-based position ``start``."""
    if start < 1:
        raise SQLParseError("`start` must be greater than or equal to 1")
    return len(find_matches(pattern, flags, text, start - 1))


def _regexp_instr(
    text: str, pattern: str, start: int = 1, nth: int = 1, end: int = 0, flags: str = "", group: int = 0
) -> int:
    """Return the 1-based position at which the nth match starts or, if ``end`` is set, the position after it.

    The search begins at the 1-based ``start``. A ``group`` above 0 selects that capture group of the match. Return 0 if
    there is no such match or group.
    """
    check_at_least(1, start=start, N=nth)
    check_at_least(0, subexpr=group)
    expression = compile_regex(pattern, flags)
    if group > expression.groups:
        return 0
    found = find_matches(pattern, flags, text, start - 1, count=nth)
    if nth > len(found):
        return 0
    match = found[nth - 1]
    return (match.end(group) if end else match.start(group)) + 1


def regexp_matches(text: str, pattern: str, flags: str = "") -> list[list[str | None]]:
    """Return the rows of ``regexp_matches``: one for the first match, or with flag ``g`` one for each match.

    A row holds the match's groups, or the whole match if the pattern has none.
    """
    found = find_matches(pattern, flags, text, count=None if "g" in flags else 1)
    # Groups inside of look-arounds may overlap, so the rows can hold far more than the text.
    size = sum(end - start for match in found for start, end in match.regs[bool(match.re.groups) :])
    check_result("regexp_matches", size, largest_argument=len(text))
    return [list(match.groups()) or [match.group()] for match in found]


def _regexp_match(text: str, pattern: str, flags: str = "") -> list[str | None] | None:
    """Return the row that :func:`regexp_matches` gives for the first match, or None if there is no match."""
    if "g" in flags:
        raise SQLParseError("regexp_match does not support the flag g. Use regexp_matches instead")
    return next(iter(regexp_matches(text, pattern, flags)), None)


def _either_like(ignores_case: bool) -> Callable[..., bool]:
    """Return a LIKE function that is true if either argument matches the other as a pattern."""
    like = _make_like(ignores_case)
    return lambda left, right: like(left, right) or like(right, left)


def _quantified_like(
    quantifier: Callable[..., bool | None], like: Callable[..., bool], *, negated: bool
) -> Callable[[Any, Any], bool | None]:
    """Return the row function for ``[NOT] LIKE ANY`` or ``ALL`` over an array of patterns."""
    return lambda text, patterns: (
        None if patterns is None else quantifier(lambda t, p: like(t, p) != negated, text, patterns)
    )


def expand_quantified_like(call: Call) -> list[Call] | None:
    """Expand a call such as ``column LIKE ANY (['a%', 'b%'])`` into one test per pattern.

    The caller combines the tests. Return None for other calls, if there are no or too many patterns, or if one is NULL,
    too long or ends in a backslash.
    """
    match _QUANTIFIED_LIKE.fullmatch(call.function), call.arguments:
        case re.Match() as name, (Column() as column, Literal(list() as patterns)) if (
            0 < len(patterns) <= _LIKE_TESTS_MAX
        ):
            if any(
                pattern is None or pattern.endswith("\\") or len(pattern) > limits.LIKE_PATTERN_CHARS_MAX
                for pattern in patterns
            ):
                return None
            tests = [Call(f"op_{name[2]}", (column, Literal(pattern, TEXT)), BOOLEAN) for pattern in patterns]
            return [Call("op_not", (test,), BOOLEAN) for test in tests] if name[1] else tests
    return None


def _like_sql(operator: str) -> Callable[[tuple[DataType, ...], DataType], str | None]:
    """Return a factory of the engine SQL template for LIKE or ILIKE without an ESCAPE clause."""
    return lambda arguments, _result: f"({{0}} {operator} {{1}})" if len(arguments) == 2 else None


def _quantified_declarations() -> tuple[Declaration, ...]:
    """Return the declarations of the ANY and ALL forms of LIKE and ILIKE.

    The ``_either`` forms accept the pattern on either side, for ``'%x%' LIKE ANY(column)`` as in CrateDB's
    documentation.
    """
    found: list[Declaration] = []
    for word, quantifier in (("any", any_of), ("all", all_of)):
        for negated in (False, True):
            for name in ("like", "ilike"):
                plain = f"{word}_{'not_' if negated else ''}{name}"
                ignores_case = name == "ilike"
                row = _quantified_like(quantifier, _make_like(ignores_case), negated=negated)
                if word == "any":
                    either = _quantified_like(quantifier, _either_like(ignores_case), negated=negated)
                    found.append(
                        Declaration(
                            name=f"op_{plain}_either",
                            signatures=signatures("text,text[] -> boolean"),
                            row=either,
                            takes_null=True,
                        )
                    )
                found.append(
                    Declaration(
                        name=f"op_{plain}",
                        aliases=(plain if word == "any" else f"_{plain}",),
                        signatures=signatures("text,text[] -> boolean"),
                        row=row,
                        takes_null=True,
                    )
                )
    return tuple(found)


_LIKE_SIGNATURES: Final = signatures("text,text -> boolean", "text,text,text -> boolean")


def _like_can_raise(call: Call) -> bool:
    """Return True if the call has an ESCAPE clause, or its pattern may end with the escape character."""
    pattern = call.arguments[-1]
    return len(call.arguments) != 2 or not isinstance(pattern, Literal) or str(pattern.value).endswith("\\")


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="op_like",
        signatures=_LIKE_SIGNATURES,
        row=_make_like(False),
        sql=_like_sql("LIKE"),
        can_raise=_like_can_raise,
    ),
    Declaration(
        name="op_ilike",
        signatures=_LIKE_SIGNATURES,
        row=_make_like(True),
        sql=_like_sql("ILIKE"),
        can_raise=_like_can_raise,
    ),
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
    *_quantified_declarations(),
    Declaration(
        name="regexp_replace",
        is_costly=True,
        signatures=signatures("text,text,text -> text", "text,text,text,text -> text")
        + signatures(
            "text,text,text,integer -> text",
            "text,text,text,integer,integer -> text",
            "text,text,text,integer,integer,text -> text",
            protocol_level=13,
        ),
        row=_replace,
        arrow=lambda arguments, _result: None if INTEGER in arguments else regexp_replace_kernel,
    ),
    Declaration(
        name="regexp_match",
        is_costly=True,
        signatures=signatures("text,text -> text[]", "text,text,text -> text[]"),
        row=_regexp_match,
    ),
    Declaration(
        name="regexp_count",
        is_costly=True,
        signatures=signatures(
            "text,text -> integer", "text,text,integer -> integer", "text,text,integer,text -> integer"
        ),
        row=_regexp_count,
        arrow=lambda arguments, _result: regexp_count_kernel if len(arguments) == 2 else None,
    ),
    Declaration(
        name="regexp_instr",
        is_costly=True,
        signatures=signatures(
            "text,text -> integer",
            "text,text,integer -> integer",
            "text,text,integer,integer -> integer",
            "text,text,integer,integer,integer -> integer",
            "text,text,integer,integer,integer,text -> integer",
            "text,text,integer,integer,integer,text,integer -> integer",
        ),
        row=_regexp_instr,
    ),
)
