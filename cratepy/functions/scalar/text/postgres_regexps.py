"""Implements the functions of regular expressions that PostgreSQL has and CrateDB lacks (its manual, section 9.7.3).

Their patterns and flags have PostgreSQL's syntax with either value of ``compatibility``.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.functions.kernel_utils import PartialResult, constant_value_of
from cratepy.functions.scalar.text.pattern_kernels import (
    regex_search_kernel,
    regex_split_kernel,
    regex_substring_kernel,
)
from cratepy.functions.scalar.text.patterns import check_at_least, compile_regex, contains_match, find_matches
from cratepy.functions.scalar.text.postgres_patterns import FLAGS, translate_pattern
from cratepy.functions.signatures import ArrowMaker, Declaration, Row, TableFunctionDeclaration, signatures
from cratepy.types.data_types import TEXT, DataType

_translate_short: Final = functools.lru_cache(limits.TEMPLATES_CACHED_MAX)(translate_pattern)


def _translate(pattern: str, flags: str) -> str:
    """Return the pattern with its flags in the syntax of ``patterns``. Raise BadRequest for an invalid flag."""
    if unknown := flags.strip(FLAGS):
        raise BadRequest(f'invalid regular expression option for this function: "{unknown[0]}"')
    is_short = len(pattern) + len(flags) <= limits.PATTERN_KERNEL_CHARS_MAX
    return (_translate_short if is_short else translate_pattern)(pattern, flags)


def _with_constant_pattern(kernel: Callable[[pa.Array, pa.Array], PartialResult | None]) -> ArrowMaker:
    """Return the factory of a kernel that translates a constant pattern and its flags for ``kernel``."""

    def translating(texts: pa.Array, patterns: pa.Array, flags: pa.Array | None = None) -> PartialResult | None:
        pattern, letters = constant_value_of(patterns), "" if flags is None else constant_value_of(flags)
        if pattern is None or letters is None or letters.strip(FLAGS):
            return None
        return kernel(texts, pa.array([_translate(pattern, letters)], pa.string()))

    return lambda _arguments, _result: translating


def _find_substring(
    text: str, pattern: str, start: int = 1, nth: int = 1, flags: str = "", group: int = 0
) -> str | None:
    """Implement ``regexp_substr``: return a group of the nth match from a 1-based position, or None."""
    check_at_least(1, start=start, N=nth)
    check_at_least(0, subexpr=group)
    translated = _translate(pattern, flags)
    groups = compile_regex(translated).groups
    found = find_matches(translated, "", text, start - 1, count=nth)
    # The first group of a pattern without groups is the whole match.
    return found[-1][min(group, groups)] if len(found) == nth and group <= max(groups, 1) else None


def _split(text: str, pattern: str, flags: str = "") -> list[str]:
    """Split a string at the matches. An empty match does not count at either end, or directly after another match."""
    parts, end = [], 0
    for match in find_matches(_translate(pattern, flags), "", text):
        if match.start() < len(text) and match.end() > end:
            parts.append(text[end : match.start()])
            end = match.end()
    return [*parts, text[end:]]


def _split_rows(values: Sequence[Any], _types: tuple[DataType, ...]) -> Iterator[Row]:
    return zip(() if None in values else _split(*values))


_FIRST_MATCH: Final = _with_constant_pattern(functools.partial(regex_substring_kernel, is_whole=True))

DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="regexp_like",
        is_costly=True,
        signatures=signatures("text,text -> boolean", "text,text,text -> boolean"),
        row=lambda text, pattern, flags="": contains_match(text, _translate(pattern, flags)),
        arrow=_with_constant_pattern(regex_search_kernel),
    ),
    Declaration(
        name="regexp_substr",
        is_costly=True,
        signatures=signatures(
            "text,text -> text",
            "text,text,integer -> text",
            "text,text,integer,integer -> text",
            "text,text,integer,integer,text -> text",
            "text,text,integer,integer,text,integer -> text",
        ),
        row=_find_substring,
        arrow=lambda arguments, result: _FIRST_MATCH(arguments, result) if len(arguments) == 2 else None,
    ),
    Declaration(
        name="regexp_split_to_array",
        is_costly=True,
        signatures=signatures("text,text -> text[]", "text,text,text -> text[]"),
        row=_split,
        arrow=_with_constant_pattern(regex_split_kernel),
    ),
)

TABLE_FUNCTIONS: Final = (
    TableFunctionDeclaration(
        name="regexp_split_to_table",
        signatures=signatures("text,text -> text", "text,text,text -> text"),
        columns=lambda _arguments, _result: (("regexp_split_to_table", TEXT),),
        rows=_split_rows,
    ),
)
