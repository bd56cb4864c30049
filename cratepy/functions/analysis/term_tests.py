"""Implements ``_has_term(value, term, has_wildcards)``, which tests whether a value has a word or a phrase.

The value may be an object or an array, in which any scalar may have the term. ``has_term`` tests one value, and
``match_values`` a column, in two steps. First NumPy searches the bytes of all texts for the term's *anchor*, its
longest run of ASCII letters and digits: ``connection`` for ``connection lost``. That rules out most texts. RE2 then
tests the rest with the term's regular expression.
"""

from __future__ import annotations

import functools
import json
import re
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.functions.analysis.scalar_texts import Texts, list_json_scalars, list_texts
from cratepy.functions.analysis.search_terms import (
    ASCII_SPELLINGS,
    CHARACTER_CLASSES,
    HAS_TERM,
    SearchTerm,
    analyze_term,
)
from cratepy.functions.analysis.tokenizers import COLORS, ESCAPE
from cratepy.functions.analysis.words.boundaries import find_all
from cratepy.functions.analysis.words.column_spelling import respell_column
from cratepy.functions.kernel_utils import constant_value_of, null_mask, to_mask, to_numbers
from cratepy.functions.scalar.text.patterns import compile_any_length, match_with_limits
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import JSON_KINDS
from cratepy.types.data_types import DataType, TypeKind, innermost
from cratepy.types.fixed_width import to_numpy
from cratepy.types.memory_checks import reserve

_CASE_BIT: Final = 0x20
_ASCII: Final = "".join(map(chr, range(128)))
_LOWER_CASE: Final = np.frombuffer(bytes(range(256)).lower(), np.uint8)
#: What a byte beside a word says: the word ends there, only the whole character can tell, or the word goes on.
_ENDS, _UNKNOWN, _GOES_ON = range(3)
_NEIGHBORS: Final = np.array([_GOES_ON if mark.isalnum() else _ENDS for mark in _ASCII] + [_UNKNOWN] * 128, np.uint8)
_CLASS_OR_ESCAPE: Final = "|".join([*map(re.escape, CHARACTER_CLASSES), r"\\."])
_PLAIN_KINDS: Final = frozenset({TypeKind.TEXT, TypeKind.IP, TypeKind.UUID, TypeKind.BOOLEAN, TypeKind.DOUBLE})
#: The SQL values of these kinds are texts of JSON.
_JSON_TEXT_KINDS: Final = frozenset({TypeKind.JSON, TypeKind.JSONB})
#: This many values show whether the others are likely to repeat.
_SAMPLE_ROWS: Final = 512
#: The memory for analyzing a term in which every other character is a word, like ``a.a.a``.
_TERM_BYTES_PER_CHARACTER: Final = 200


@functools.lru_cache(limits.RE2_PATTERNS_CACHED_MAX)
def get_term(text: str, has_wildcards: bool) -> SearchTerm:
    """Return the term for the last two arguments of a call."""
    reserve("a term of a search", 0, work_bytes=_TERM_BYTES_PER_CHARACTER * len(text))
    return analyze_term(text, has_wildcards=has_wildcards)


# --- one value -------------------------------------------------------------------------------------------------------


def has_term(value: Any, text: str, has_wildcards: bool) -> bool:
    """Return True if a SQL value, or any scalar within it, has the term. Keys are not searched."""
    term = get_term(text, has_wildcards)
    if has_wildcards and "*" in text.strip("*"):  # Only RE2 needs no backtracking for this.
        return bool(match_values(pa.array(_list_scalars(value), pa.string()), term, is_json=False).any())
    return any(_search(term.regex, term.respell(re.sub(COLORS, ESCAPE, scalar))) for scalar in _list_scalars(value))


def _make_row_function(types: tuple[DataType, ...], _result: DataType) -> Callable[..., bool]:
    if innermost(types[0]).kind not in _JSON_TEXT_KINDS:
        return has_term
    return lambda value, *term: has_term(list(map(_decode_if_valid, _list_scalars(value))), *term)


def _decode_if_valid(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError, RecursionError:
        return text


def _search(regex: str, text: str) -> bool:
    search = compile_any_length(regex, "").search
    return match_with_limits(lambda s, c: search(text, timeout=s, concurrent=c) is not None, regex, text)


def _list_scalars(value: Any) -> Iterator[str]:
    """Yield each string within a value, and the JSON of each other scalar but NULL."""
    pending = [value]
    while pending:
        if isinstance(value := pending.pop(), str):
            yield value
        elif isinstance(value, dict | list | tuple):
            pending.extend(value.values() if isinstance(value, dict) else value)
        elif value is not None:
            yield msgspec.json.encode(value).decode() if isinstance(value, int | float) else str(value)


# --- arrays ----------------------------------------------------------------------------------------------------------


def can_match_values(data_type: DataType) -> bool:
    """Return True if :func:`match_values` takes the arrays of a type."""
    element = innermost(data_type)
    return element.kind in _PLAIN_KINDS or element.is_integer or holds_json(data_type)


def holds_json(data_type: DataType) -> bool:
    """Return True if the strings in the arrays of a type are JSON."""
    return innermost(data_type).kind in JSON_KINDS | _JSON_TEXT_KINDS


def match_values(values: pa.Array, term: SearchTerm, *, is_json: bool) -> np.ndarray:
    """Return a mask of the values that have a term. They may be a dictionary array."""
    found: np.ndarray = np.zeros(len(values), bool)
    is_number = pa.types.is_integer(values.type)
    if values.null_count == len(values) or (is_number and not term.may_be_in_number):
        return found
    if is_number and term.is_anchor and term.anchor.isdigit():
        return _match_integers(values, term.anchor)
    if (is_json or is_number) and _are_repeated(values):
        values = values.dictionary_encode()
    if pa.types.is_dictionary(values.type):
        if (of_entries := match_values(values.dictionary, term, is_json=is_json)).any():
            found = of_entries[to_numbers(values.indices)] & to_mask(values.is_valid())
        return found
    for piece in list_texts(values):
        for texts in _list_candidate_scalars(piece, term) if is_json else (piece,):
            found[texts.rows[_match_texts(texts, term)]] = True
    return found


def _match_integers(values: pa.Array, digits: bytes) -> np.ndarray:
    """Return a mask of the integers whose one word is these digits, without printing them. The word of -7 is 7."""
    numbers, is_valid = to_numpy(values)
    wanted = int(digits)
    bounds = np.iinfo(numbers.dtype)
    found: np.ndarray = np.zeros(len(values), bool)
    if b"%d" % wanted == digits:  # No integer is printed as 007.
        for signed in (wanted, -wanted):
            if bounds.min <= signed <= bounds.max:
                found |= numbers == signed
    return found if is_valid is None else found & is_valid


def _are_repeated(values: pa.Array) -> bool:
    if len(values) <= _SAMPLE_ROWS or pa.types.is_nested(values.type) or pa.types.is_dictionary(values.type):
        return False
    sample = values[:_SAMPLE_ROWS]
    return bool(2 * len(sample.unique()) <= _SAMPLE_ROWS - sample.null_count)


def _list_candidate_scalars(documents: Texts, term: SearchTerm) -> Iterator[Texts]:
    """Yield the scalars of the JSON texts that may have a term. An escape can hide any letter, and 1e3 is 1000.0."""
    if not term.may_be_in_number:
        is_candidate = _mark_odd_cases(documents)
        for wanted in (term.anchor, b"\\u") if b"\\" in documents.data else (term.anchor,):
            is_candidate[documents.locate(_find_bytes(documents, wanted))] = True
        if not is_candidate.any():
            return
        documents = documents.keep(is_candidate)
    yield from list_json_scalars(documents)


def _match_texts(texts: Texts, term: SearchTerm) -> np.ndarray:
    """Return a mask of the texts that have a term."""
    if not term.anchor:
        return _match_regex(texts, term)
    found: np.ndarray = np.zeros(len(texts.rows), bool)
    # These texts are undecided, and need the regular expression.
    is_open = _mark_odd_cases(texts)
    starts = _find_bytes(texts, term.anchor)
    holders = texts.locate(starts)
    if len(starts) and term.is_anchor and ESCAPE.encode() not in texts.data:
        # The term is one plain word, so the bytes beside it decide. The edge of a text counts as 0, which is _ENDS.
        ends: np.ndarray = starts + len(term.anchor)
        text_ends = texts.offsets[holders + 1]
        before = _NEIGHBORS.take(texts.characters.take(starts - 1)) * (starts > texts.offsets[holders])
        after = _NEIGHBORS.take(texts.characters.take(ends, mode="clip")) * (ends < text_ends)
        neighbors = np.maximum(before, after)
        found[holders[(neighbors == _ENDS) & (ends <= text_ends)]] = True
        holders = holders[neighbors == _UNKNOWN]
    is_open[holders] = True
    if is_open.any():
        found[is_open] = _match_regex(texts.keep(is_open), term)
    return found


def _find_bytes(texts: Texts, wanted: bytes) -> np.ndarray:
    """Return where some bytes begin in the texts once their ASCII letters are in lower case. They may span texts."""
    characters, last = texts.characters, len(wanted) - 1
    if len(characters) <= last:
        return np.zeros(0, np.int64)
    # Compare the first, middle and last byte everywhere, and then all bytes at the few places that remain.
    folded, count = characters | _CASE_BIT, len(characters) - last
    is_start = folded[:count] == wanted[0] | _CASE_BIT
    for at in (last // 2, last):
        is_start &= folded[at : at + count] == wanted[at] | _CASE_BIT
    starts = np.flatnonzero(is_start)
    for at, byte in enumerate(wanted):
        if not len(starts):
            break
        starts = starts[_LOWER_CASE.take(characters[at:].take(starts)) == byte]
    return starts


def _mark_odd_cases(texts: Texts) -> np.ndarray:
    """Return a mask of the texts with a non-ASCII letter that matches an ASCII one, as the Kelvin sign matches k."""
    mask: np.ndarray = np.zeros(len(texts.rows), bool)
    for letter in () if texts.data.isascii() else ASCII_SPELLINGS:
        if (encoded := letter.encode())[-2:-1] in texts.data:  # One byte is found fastest.
            mask[texts.locate(_find_bytes(texts, encoded))] = True
    return mask


def _match_regex(texts: Texts, term: SearchTerm) -> np.ndarray:
    """Return a mask of the texts that contain a term's regular expression."""
    texts, regex = texts.shorten_colors(), term.regex
    strings, alphabet = texts.strings, ""
    if not texts.data.isascii():
        strings, alphabet = respell_column(strings, texts.data, term.respell)
    if len(regex) > limits.REGEX_PATTERN_CHARS_MAX:
        return np.array([_search(regex, text) for text in strings.to_pylist()], bool)
    return to_mask(pc.match_substring_regex(strings, _spell_for_re2(regex, alphabet)))


def _spell_for_re2(regex: str, alphabet: str) -> str:
    """Replace the classes of an expression, which RE2 does not know, with their members in ASCII and an alphabet."""
    spellings = {r"\Z": r"\z"}
    for name in CHARACTER_CLASSES:
        if name in regex:
            members = _list_ascii_members(name) + "".join(find_all(name, alphabet))
            spellings[name] = f"[{members}]" if members else "(?:)"  # Only marks can be absent, and they are optional.
    return re.sub(_CLASS_OR_ESCAPE, lambda token: spellings.get(token[0], token[0]), regex)


@functools.cache
def _list_ascii_members(name: str) -> str:
    return re.escape("".join(find_all(name, _ASCII)))


def _make_kernel(types: tuple[DataType, ...], _result: DataType) -> Callable[..., pa.Array | None] | None:
    def kernel(values: pa.Array, texts: pa.Array, flags: pa.Array) -> pa.Array | None:
        text, has_wildcards = constant_value_of(texts), constant_value_of(flags)
        if text is None or has_wildcards is None:
            return None
        found = match_values(values, get_term(text, has_wildcards), is_json=holds_json(types[0]))
        return pa.array(found, mask=null_mask(values))

    # A value of the type json is validated only when it is stored.
    return kernel if can_match_values(types[0]) and innermost(types[0]).kind != TypeKind.JSON else None


DECLARATIONS: Final = (
    Declaration(
        name=HAS_TERM,
        signatures=signatures("V,text,boolean -> boolean", protocol_level=18),
        row_of=_make_row_function,
        arrow=_make_kernel,
        is_costly=True,
    ),
)
