"""Implements the functions that measure a string, change its case, pad it, trim it and replace parts of it."""

from __future__ import annotations

import re
from functools import partial
from typing import Any, Final

from cratepy import limits
from cratepy.errors import SQLParseError
from cratepy.functions.scalar.text.declaring import as_view, declare_string_function
from cratepy.functions.scalar.text.string_kernels import (
    character_kernel,
    initcap_kernel,
    pad_kernel,
    repeat_kernel,
    replace_kernel,
    trim_kernel,
)
from cratepy.functions.signatures import Declaration, signatures
from cratepy.functions.sliced_kernels import in_slices
from cratepy.resources.work_budget import spend_work

#: Python's ``strip`` compares each character with all that it may remove, so more of them are looked up in a set.
STRIPPED_CHARACTERS_MAX: Final = 64

_WORD: Final = re.compile(r"[^\W_]+")
_TRIMMED: Final = " "
_LOOKUP_NS: Final = 50


def _pad(text: str, length: int, fill: str, *, left: bool) -> str:
    """Pad the text with ``fill`` to ``length`` characters, or truncate it if it is longer."""
    if length > limits.PADDED_CHARS_MAX:
        raise SQLParseError(f"len argument exceeds predefined limit of {limits.PADDED_CHARS_MAX}")
    if length <= len(text):
        return text[: max(length, 0)]
    if not fill:
        return text
    missing = length - len(text)
    padding = (fill * (missing // len(fill) + 1))[:missing]
    return padding + text if left else text + padding


def _repeat(text: str, count: int) -> str:
    return text * count


def _replace(text: str, old: str, new: str) -> str:
    """Replace every occurrence of ``old`` with ``new``. An empty ``old`` leaves the text unchanged."""
    return text.replace(old, new) if old else text


def _translate(text: str, source: str, target: str) -> str:
    """Replace each character of ``source`` with its counterpart in ``target``, or drop it if there is none."""
    mapping: dict[int, str | None] = {}
    for index, character in enumerate(source):
        mapping.setdefault(ord(character), target[index] if index < len(target) else None)
    return text.translate(mapping)


def _trim(text: str, characters: str = _TRIMMED, mode: str = "BOTH") -> str:
    mode = mode.upper()
    if len(characters) > STRIPPED_CHARACTERS_MAX:
        spend_work(_LOOKUP_NS * (len(text) + len(characters)))
        removed, start, end = set(characters), 0, len(text)
        while mode != "TRAILING" and start < end and text[start] in removed:
            start += 1
        while mode != "LEADING" and start < end and text[end - 1] in removed:
            end -= 1
        return text[start:end]
    if mode == "LEADING":
        return text.lstrip(characters) if characters else text
    if mode == "TRAILING":
        return text.rstrip(characters) if characters else text
    return text.strip(characters) if characters else text


def _initcap(text: str) -> str:
    """Capitalize the first letter of each word and lowercase the rest."""
    return _WORD.sub(lambda word: _upper_one(word.group()[0]) + word.group()[1:].lower(), text)


def _upper_one(character: str) -> str:
    """Uppercase a character, unless that would give several characters, as it does for a ligature."""
    upper = character.upper()
    return upper if len(upper) == 1 else character


def _pad_to_char_length(given: Any, length: int) -> Any:
    """Pad a string, or each string of an array, to ``character(length)``. Only trailing spaces are ever cut off."""
    if isinstance(given, list):
        return [None if item is None else _pad_to_char_length(item, length) for item in given]
    return given.rstrip(" ").ljust(length)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    declare_string_function(
        "char_length",
        "text -> integer",
        len,
        sql="CAST(character_length({0}) AS INT)",
        aliases=("length",),
        can_raise=False,
    ),
    Declaration(
        name="character_length",
        signatures=signatures("text -> integer"),
        row=len,
        sql="CAST(character_length({0}) AS INT)",
        can_raise=False,
    ),
    declare_string_function(
        "octet_length",
        "text -> integer",
        lambda text: len(text.encode("utf-8")),
        sql="CAST(octet_length({0}) AS INT)",
        can_raise=False,
    ),
    declare_string_function(
        "bit_length",
        "text -> integer",
        lambda text: 8 * len(text.encode("utf-8")),
        sql="CAST(bit_length({0}) AS INT)",
        can_raise=False,
    ),
    declare_string_function("lower", "text -> text", str.lower, sql=as_view("lower({0})"), can_raise=False),
    declare_string_function("upper", "text -> text", str.upper, sql=as_view("upper({0})"), can_raise=False),
    declare_string_function("initcap", "text -> text", _initcap, arrow=in_slices(initcap_kernel)),
    declare_string_function(
        "reverse", "text -> text", lambda text: text[::-1], sql=as_view("reverse({0})"), can_raise=False
    ),
    declare_string_function(
        "lpad",
        ("text,integer -> text", "text,integer,text -> text"),
        lambda t, n, fill=" ": _pad(t, n, fill, left=True),
        arrow=in_slices(partial(pad_kernel, is_left=True)),
    ),
    declare_string_function(
        "rpad",
        ("text,integer -> text", "text,integer,text -> text"),
        lambda t, n, fill=" ": _pad(t, n, fill, left=False),
        arrow=in_slices(partial(pad_kernel, is_left=False)),
    ),
    declare_string_function("repeat", "text,integer -> text", _repeat, arrow=in_slices(repeat_kernel)),
    Declaration(
        name="replace",
        signatures=signatures("text,text,text -> text"),
        row=_replace,
        # The engine's replace does not limit the size of its result.
        arrow=lambda _arguments, _result: replace_kernel,
    ),
    declare_string_function("translate", "text,text,text -> text", _translate, sql=as_view("translate({0}, {1}, {2})")),
    declare_string_function(
        "trim",
        ("text -> text", "text,text -> text", "text,text,text -> text"),
        _trim,
        sql=lambda arguments, _result: as_view("btrim({args})") if len(arguments) < 3 else None,
        can_raise=lambda call: len(call.arguments) > 2,
        arrow=in_slices(trim_kernel),
    ),
    declare_string_function(
        "btrim", ("text -> text", "text,text -> text"), _trim, sql=as_view("btrim({args})"), can_raise=False
    ),
    declare_string_function(
        "ltrim",
        ("text -> text", "text,text -> text"),
        lambda text, c=_TRIMMED: _trim(text, c, "LEADING"),
        sql=as_view("ltrim({args})"),
        can_raise=False,
    ),
    declare_string_function(
        "rtrim",
        ("text -> text", "text,text -> text"),
        lambda text, c=_TRIMMED: _trim(text, c, "TRAILING"),
        sql=as_view("rtrim({args})"),
        can_raise=False,
    ),
    Declaration(
        name="_filled_up",
        signatures=signatures("text,integer -> char", "text[],integer -> char[]"),
        row=_pad_to_char_length,
        arrow=lambda arguments, _result: None if arguments[0].element else in_slices(character_kernel),
    ),
    Declaration(name="_with_blanks", signatures=signatures("char -> text"), row=lambda text: text, sql="{0}"),
)
