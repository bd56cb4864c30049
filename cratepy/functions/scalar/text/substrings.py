"""Implements the functions that find, take or overwrite a part of a string by its position."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from cratepy.errors import BadRequest, SQLParseError
from cratepy.functions.scalar.text.declaring import as_view, declare_string_function
from cratepy.functions.scalar.text.pattern_kernels import regex_substring_kernel
from cratepy.functions.scalar.text.patterns import regexp_matches
from cratepy.functions.scalar.text.string_kernels import (
    overlay_kernel,
)
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.sliced_kernels import for_all_types
from cratepy.model.plan.expressions import Call, Literal
from cratepy.types.data_types import DataType, TypeKind


def _postgres_substring(text: str, start: int, length: int) -> str:
    """Return the characters at ``length`` positions from ``start``, of which those before the first are empty."""
    return substring(text, start, length if length < 0 else max(length + min(start - 1, 0), 0))


def substring(text: str, start: int, length: int | None = None) -> str:
    """Return ``length`` characters from the 1-based position ``start``. A start below 1 counts as 1."""
    begin = max(start - 1, 0)
    if length is None:
        return text[begin:]
    if length < 0:
        raise SQLParseError("negative substring length not allowed")
    return text[begin : begin + length]


def _substring_by_pattern(text: str, pattern: str) -> str | None:
    """Return the first group of the first match, or the whole match if the pattern has no group.

    None means no match.
    """
    found = regexp_matches(text, pattern)
    return found[0][0] if found else None


def _substring_row(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any]:
    """Return the row function of ``substring``, by regular expression or by position."""
    return _substring_by_pattern if arguments[1].kind == TypeKind.TEXT and len(arguments) == 2 else substring


def _left(text: str, count: int) -> str:
    """Return the first ``count`` characters, or all but the last ``-count`` if it is negative."""
    return text[:count] if count >= 0 else text[: max(len(text) + count, 0)]


def _right(text: str, count: int) -> str:
    """Return the last ``count`` characters, or all but the first ``-count`` if it is negative."""
    if count >= 0:
        return text[max(len(text) - count, 0) :]
    return text[-count:]


def _substring_sql(arguments: tuple[DataType, ...], _result: DataType) -> str | None:
    """Return the engine SQL template of ``substring`` by position, or None for the pattern form.

    A start below 1 counts as 1.
    """
    if arguments[1].kind == TypeKind.TEXT:
        return None
    length = ", {2}" if len(arguments) == 3 else ""
    return as_view(f"substr({{0}}, CASE WHEN {{1}} < 1 THEN 1 ELSE {{1}} END{length})")


def _substring_can_raise(call: Call) -> bool:
    """Return True if the call may have a negative length or a malformed pattern."""
    last = call.arguments[-1]
    if not last.type.is_integer:
        return True
    is_valid_length = isinstance(last, Literal) and isinstance(last.value, int) and last.value >= 0
    return len(call.arguments) != 2 and not is_valid_length


def overlay[String: (str, bytes)](text: String, replacement: String, start: int, count: int | None = None) -> String:
    """Replace ``count`` characters from the 1-based position ``start``, or as many as the replacement has."""
    if start < 1:
        raise BadRequest("negative substring length not allowed")
    end = start - 1 + (len(replacement) if count is None else count)
    return text[: start - 1] + replacement + text[max(end, 0) :]


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="substring",
        aliases=("substr",),
        signatures=signatures("text,integer -> text", "text,integer,integer -> text", "text,text -> text"),
        row_of=_substring_row,
        sql=_substring_sql,
        arrow=lambda arguments, _result: regex_substring_kernel if arguments[1].kind == TypeKind.TEXT else None,
        can_raise=_substring_can_raise,
    ),
    Declaration(
        name="_postgres_substring",
        signatures=signatures("text,integer,integer -> text"),
        row=_postgres_substring,
        sql="arrow_cast(substr({0}, {1}, {2}), 'Utf8View')",
    ),
    declare_string_function("left", "text,integer -> text", _left, sql=as_view("left({0}, {1})"), can_raise=False),
    declare_string_function("right", "text,integer -> text", _right, sql=as_view("right({0}, {1})"), can_raise=False),
    declare_string_function(
        "strpos",
        "text,text -> integer",
        lambda text, part: text.find(part) + 1,
        sql="CAST(strpos({0}, {1}) AS INT)",
        can_raise=False,
    ),
    declare_string_function(
        "position",
        "text,text -> integer",
        lambda part, text: text.find(part) + 1,
        sql="CAST(strpos({1}, {0}) AS INT)",
        can_raise=False,
    ),
    declare_string_function(
        "starts_with", "text,text -> boolean", str.startswith, sql="starts_with({0}, {1})", can_raise=False
    ),
    Declaration(
        name="overlay",
        signatures=signatures("text,text,integer -> text", "text,text,integer,integer -> text"),
        row=overlay,
        arrow=for_all_types(overlay_kernel),
    ),
)
