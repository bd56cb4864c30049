"""Implements LIKE and ILIKE, following CrateDB's LikeOperators.

The canonical names are ``op_like`` and ``op_ilike`` (2 arguments, or 3 with the escape character), and ``op_any_like
op_any_ilike op_any_not_like op_any_not_ilike`` with their ``op_all_`` forms for an array of patterns. The NOT form of a
binary operator is ``op_not`` applied to it.

LIKE takes at most the length of the string times the length of the pattern. If that product is large, it gets the time
limit of regular expressions.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from cratepy import limits
from cratepy.errors import SQLParseError
from cratepy.functions.scalar.operators import all_of, any_of
from cratepy.functions.scalar.text.pattern_sizes import ITEM_BYTES, estimate_cached_bytes
from cratepy.functions.scalar.text.patterns import check_pattern_length, compile_any_length, match_with_limits
from cratepy.functions.signatures import Declaration, signatures
from cratepy.model.plan.expressions import Call, Column, Literal
from cratepy.resources.caches import Cache, CacheName
from cratepy.resources.work_budget import leave_event_loop
from cratepy.types.data_types import BOOLEAN, TEXT, DataType
from cratepy.types.memory_checks import check_result

#: Longer patterns are refused, because compiling one cannot be interrupted.
LIKE_PATTERN_CHARS_MAX: Final = limits.MIB

_LIKE_TESTS_MAX: Final = 64
_QUANTIFIED_LIKE: Final = re.compile("op_(?:any|all)_(not_)?(i?like)")
#: Steps that LIKE may take without a time limit while holding the GIL: about ten milliseconds.
_LIKE_STEPS_MAX: Final = 4_000_000
_like_patterns: Final = Cache[tuple[str, str, bool], re.Pattern[str]](
    CacheName.PATTERNS, limits.PATTERN_CACHE_BYTES_MAX
)
_LIKE_SIGNATURES: Final = signatures("text,text -> boolean", "text,text,text -> boolean")


def compile_like(pattern: str, escape: str, *, ignores_case: bool) -> re.Pattern[str]:
    """Compile a LIKE pattern to a regular expression. Raise SQLParseError if it ends in its escape character."""
    key = (pattern, escape, ignores_case)
    if (known := _like_patterns.get(key)) is not None:
        return known
    if len(escape) > 1:
        raise SQLParseError("ESCAPE must be a single character")
    check_pattern_length("Pattern", pattern, LIKE_PATTERN_CHARS_MAX)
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


def escape_with_backslashes(pattern: str, escape: str) -> str:
    """Return a pattern that means the same without ESCAPE. Raise SQLParseError if the given one is malformed."""
    compile_like(pattern, escape, ignores_case=False)
    characters, parts = iter(pattern), []
    for character in characters:
        is_literal = character in (escape, "\\")
        meant = next(characters) if character == escape else character
        parts.append("\\" + meant if is_literal and meant in "%_\\" else meant)
    return "".join(parts)


def _make_like(ignores_case: bool) -> Callable[..., bool]:
    """Return the row function for LIKE or, with ``ignores_case``, ILIKE."""

    def like(text: str, pattern: str, escape: str = "\\") -> bool:
        expression = compile_like(pattern, escape, ignores_case=ignores_case)
        if len(text) * len(pattern) <= _LIKE_STEPS_MAX or "%" not in pattern[:-1]:
            return expression.fullmatch(text) is not None
        leave_event_loop()
        timed = compile_any_length(expression.pattern, "si" if ignores_case else "s")
        return match_with_limits(lambda s, c: timed.fullmatch(text, timeout=s, concurrent=c) is not None, pattern, text)

    return like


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
                pattern is None or pattern.endswith("\\") or len(pattern) > LIKE_PATTERN_CHARS_MAX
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

    The ``_either`` forms accept the pattern on either side. Only the definitions and the nodes of 0.4.0 and earlier
    use them.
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
    *_quantified_declarations(),
)
