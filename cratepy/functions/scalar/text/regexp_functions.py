"""Implements the functions whose names start with ``regexp_`` (PostgreSQL's manual, section 9.7.3).

CrateDB lacks ``regexp_like``, ``regexp_substr`` and the two that split. The patterns and flags of these four therefore
have PostgreSQL's syntax with either value of ``compatibility``.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import BadRequest, SQLParseError
from cratepy.functions.kernel_utils import PartialResult, constant_value_of
from cratepy.functions.scalar.text.pattern_kernels import (
    regex_search_kernel,
    regex_split_kernel,
    regex_substring_kernel,
    regexp_count_kernel,
    regexp_instr_kernel,
    regexp_match_kernel,
    regexp_replace_kernel,
)
from cratepy.functions.scalar.text.patterns import (
    compile_regex,
    contains_match,
    find_matches,
    regexp_matches,
    regexp_replace,
)
from cratepy.functions.scalar.text.regex_translation import FLAGS, translate_pattern
from cratepy.functions.signatures import ArrowMaker, Declaration, Row, TableFunctionDeclaration, signatures
from cratepy.functions.sliced_kernels import for_all_types, in_slices
from cratepy.types.data_types import INTEGER, TEXT, DataType

_translate_short: Final = functools.lru_cache(limits.TEMPLATES_CACHED_MAX)(translate_pattern)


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


def _regexp_match(text: str, pattern: str, flags: str = "") -> list[str | None] | None:
    """Return the row that :func:`regexp_matches` gives for the first match, or None if there is no match."""
    if "g" in flags:
        raise SQLParseError("regexp_match does not support the flag g. Use regexp_matches instead")
    return next(iter(regexp_matches(text, pattern, flags)), None)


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
        arrow=for_all_types(regexp_match_kernel),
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
        arrow=lambda arguments, _result: in_slices(regexp_instr_kernel) if len(arguments) == 2 else None,
    ),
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
        arrow=_with_constant_pattern(regex_split_kernel),
    ),
)
