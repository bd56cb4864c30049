"""Provides Arrow kernels for string functions, most of which need their other arguments to be constant.

A kernel returns None, leaving the batch to the row function, if those arguments vary or the result could be too large.
"""

from __future__ import annotations

from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import (
    PartialResult,
    as_large_string,
    constant_value_of,
    leave_nulls,
    null_mask,
    string_scalar,
    to_mask,
    to_numbers,
)
from cratepy.functions.scalar.list_elements import Elements, build_lists, is_in_same_row
from cratepy.types import lazy_compute as pc
from cratepy.types.array_casts import Kernel
from cratepy.types.memory_checks import batch_bytes_max, value_bytes_max
from cratepy.types.string_arrays import (
    concatenate,
    cut_strings,
    find_rows,
    null_rows,
    string_bytes,
    take_strings,
    view_strings,
)

#: A kernel pads or repeats up to this length. The row function checks the size of a longer result first.
_GROWN_CHARS_MAX: Final = 512


def replace_kernel(texts: pa.Array, olds: pa.Array, news: pa.Array) -> pa.Array | None:
    """Apply ``replace`` to an array of strings, or return None if the row function is needed."""
    old, new, given = constant_value_of(olds), constant_value_of(news), as_large_string(texts)
    if not old or new is None or not replacement_fits_batch(given, len(old.encode()), new):
        return None
    return pc.replace_substring(given, old, new)


def replacement_fits_batch(texts: pa.Array, shortest: int, new: str, groups: int = 0) -> bool:
    """Return True if a replacement stays within the batch size limit even in the worst case.

    The worst case is that the strings consist of matches of ``shortest`` bytes, and each of the ``groups`` references
    repeats its match.
    """
    matches = texts.nbytes // shortest + len(texts)
    return bool(matches * len(new.encode()) + texts.nbytes * (1 + groups) <= batch_bytes_max())


def pad_kernel(
    texts: pa.Array, lengths: pa.Array, fills: pa.Array | None = None, *, is_left: bool
) -> PartialResult | None:
    """Compute ``lpad`` or ``rpad`` for a slice, with a constant fill."""
    if not (fill := " " if fills is None else constant_value_of(fills)):
        return None
    wanted = np.maximum(to_numbers(lengths), 0)
    is_long = wanted > _GROWN_CHARS_MAX
    missing = np.where(is_long, 0, wanted - to_numbers(pc.utf8_length(texts)))
    cycle = fill * (_GROWN_CHARS_MAX // len(fill) + 1)
    paddings = pa.array([cycle[:count] for count in range(missing.max(initial=0) + 1)], pa.string())
    padding = take_strings(paddings, np.maximum(missing, 0), to_mask(lengths.is_valid()))
    kept = _cut_characters(texts, 0, wanted) if missing.min() < 0 else texts
    return PartialResult(concatenate(padding, kept) if is_left else concatenate(kept, padding), is_long)


def character_kernel(texts: pa.Array, lengths: pa.Array) -> pa.Array | None:
    """Give a slice of strings just the trailing spaces that they need for a constant length."""
    if (length := constant_value_of(lengths)) is None or length > _GROWN_CHARS_MAX:
        return None
    return pc.utf8_rpad(pc.ascii_rtrim(texts, " "), length)


def repeat_kernel(texts: pa.Array, counts: pa.Array) -> PartialResult:
    """Compute ``repeat`` for a slice."""
    times = np.maximum(to_numbers(counts), 0).astype(np.int64)
    is_long = times * np.maximum(to_numbers(pc.binary_length(texts)), 1) > _GROWN_CHARS_MAX
    return PartialResult(pc.binary_repeat(texts, pa.array(times * ~is_long, mask=null_mask(counts))), is_long)


def overlay_kernel(texts: pa.Array, news: pa.Array, starts: pa.Array, counts: pa.Array | None = None) -> PartialResult:
    """Compute ``overlay`` for a slice."""
    counts = pc.utf8_length(news) if counts is None else counts
    start: np.ndarray = to_numbers(starts).astype(np.int64) - 1
    found = concatenate(
        _cut_characters(texts, 0, start), news, _cut_characters(texts, start + to_numbers(counts), 2**40)
    )
    return leave_nulls(
        null_rows(found, np.flatnonzero((start < 0) | to_mask(counts.is_null()))), texts, news, starts, counts
    )


def _cut_characters(texts: pa.Array, starts: np.ndarray | int, ends: np.ndarray | int) -> pa.Array:
    """Return the characters between two indexes of each string. An index outside the string stands for its edge."""
    data, offsets = string_bytes(texts)
    characters: np.ndarray = np.append(np.flatnonzero(data & 0xC0 != 0x80), len(data))
    firsts = np.asarray(np.searchsorted(characters, offsets))
    edges = (characters[np.clip(firsts[:-1] + index, firsts[:-1], firsts[1:])] for index in (starts, ends))
    return null_rows(cut_strings(data.data, *edges), find_rows(texts.is_null()))


def initcap_kernel(texts: pa.Array) -> PartialResult:
    """Compute ``initcap`` for a slice. It converts each distinct character once, and leaves those without one form."""
    data, offsets = string_bytes(texts.fill_null(""))
    points = np.frombuffer(data.tobytes().decode().encode("utf-32-le"), np.uint32)
    starts: np.ndarray = np.append(0, to_numbers(pc.utf8_length(texts)).cumsum())
    present = np.flatnonzero(np.bincount(points))
    table: np.ndarray = np.zeros((4, present.max(initial=0) + 1), np.uint32)
    table[:, present] = np.array([_describe_case(chr(point)) for point in present.tolist()]).reshape(-1, 4).T
    lower, upper, is_in_word, is_odd = (column.take(points) for column in table)
    continues_word: np.ndarray = np.append(False, is_in_word.astype(bool))
    continues_word[starts] = False
    found = view_strings(np.where(continues_word[:-1], lower, upper).tobytes().decode("utf-32-le").encode(), offsets)
    odd = np.searchsorted(starts, np.flatnonzero(is_odd), side="right") - 1
    return leave_nulls(null_rows(found, np.append(odd, find_rows(texts.is_null()))), texts)


def _describe_case(character: str) -> tuple[int, int, bool, bool]:
    """Return a character's lower and upper form, whether it is part of a word, and whether it is unusual."""
    forms = character.lower(), character.upper() if len(character.upper()) == 1 else character
    # The lower form of a sigma depends on its place in the word.
    is_odd = character == "\u03a3" or any(
        len(form) > 1 or len(form.encode()) != len(character.encode()) for form in forms
    )
    lower, upper = forms if character.isalnum() and not is_odd else (character, character)
    return ord(lower), ord(upper), character.isalnum(), is_odd


def trim_kernel(texts: pa.Array, characters: pa.Array | None = None, modes: pa.Array | None = None) -> pa.Array | None:
    """Compute ``trim`` for a slice."""
    removed = " " if characters is None else constant_value_of(characters)
    mode = "BOTH" if modes is None else constant_value_of(modes)
    if removed is None or mode is None:
        return None
    return {"LEADING": pc.utf8_ltrim, "TRAILING": pc.utf8_rtrim}.get(mode.upper(), pc.utf8_trim)(texts, removed)


def chr_kernel(codes: pa.Array) -> PartialResult:
    """Compute ``chr``."""
    points = to_numbers(codes)
    is_valid = (points > 0) & (points < 0x110000) & ((points < 0xD800) | (points >= 0xE000))
    characters = (points * is_valid).astype("<u4").tobytes().decode("utf-32-le")
    return leave_nulls(pa.array(list(characters), pa.string(), mask=~is_valid), codes)


def split_part_kernel(
    texts: pa.Array, delimiters: pa.Array, indexes: pa.Array, *, counts_back: bool
) -> PartialResult | None:
    """Compute ``split_part`` for a slice. With ``counts_back``, a negative index counts from the end."""
    if not (delimiter := constant_value_of(delimiters)):
        return None
    parts, index = Elements(pc.split_pattern(texts, delimiter)), to_numbers(indexes)
    wanted = np.where(index < 0, parts.ends, parts.starts - 1) + index
    found = take_strings(parts.values, wanted, (wanted >= parts.starts) & (wanted < parts.ends)).fill_null("")
    is_null = (index == 0 if counts_back else index < 1) | to_mask(texts.is_null())
    return leave_nulls(null_rows(found, np.flatnonzero(is_null)), texts, indexes)


def concat_ws_kernel(separators: pa.Array, *parts: pa.Array) -> pa.Array | None:
    """Apply ``concat_ws`` to arrays, or return None if the row function is needed.

    Arrow's own option to skip NULLs is not used, because it drops the rows in which everything is NULL.
    """
    separator = constant_value_of(separators)
    if separator is None or not parts or 4 * len(separator) * len(parts) * len(separators) > batch_bytes_max():
        return None
    if not any(part.null_count for part in parts):
        return pc.binary_join_element_wise(*map(as_large_string, parts), string_scalar(separator))
    # Put the separator before each part that is not NULL, join them, and cut off the first separator.
    led = (
        pc.binary_join_element_wise(string_scalar(separator), as_large_string(part), string_scalar("")).fill_null("")
        for part in parts
    )
    return pc.utf8_replace_slice(pc.binary_join_element_wise(*led, string_scalar("")), 0, len(separator), "")


def string_to_array_kernel(texts: pa.Array, delimiters: pa.Array, nulls: pa.Array | None = None) -> pa.Array | None:
    """Compute ``string_to_array`` for a slice."""
    if not (delimiter := constant_value_of(delimiters)):
        return None
    # An empty string has no elements, but Arrow gives it one.
    parts = Elements(pc.split_pattern(null_rows(texts, find_rows(pc.equal(texts, ""))), delimiter))
    values = parts.values
    if nulls is not None:
        values = null_rows(values, np.flatnonzero(is_in_same_row(parts.rows, values, np.arange(len(nulls)), nulls)))
    return build_lists(parts.lengths, values, texts.is_null())


def array_to_string_kernel(
    write: Kernel, lists: pa.Array, separators: pa.Array, nulls: pa.Array | None = None
) -> PartialResult | None:
    """Compute ``array_to_string`` for a slice. ``write`` gives the texts of the elements."""
    elements = Elements(lists)
    added = sum(to_numbers(pc.binary_length(texts)) for texts in (separators, nulls) if texts is not None)
    if 4 * (added * elements.lengths).sum() > value_bytes_max():
        return None
    texts, is_kept = write(elements.values), elements.values.is_valid()
    if nulls is not None:
        texts = pc.if_else(is_kept, texts, nulls.take(elements.rows))
        is_kept = pc.or_(is_kept, texts.is_valid())
    kept = build_lists(elements.count_per_row(to_mask(is_kept)), texts.filter(is_kept), lists.is_null())
    return leave_nulls(pc.binary_join(kept, separators), lists, separators)


def array_text_kernel(lists: pa.Array) -> pa.Array:
    """Return the literal of each list of integers or strings, as ``types.array_format.array_text`` does."""
    given = lists.cast(pa.large_list(pa.large_string()))
    texts, nothing = given.flatten(), string_scalar("")

    def enclose(before: str, inner: pa.Array, after: str) -> pa.Array:
        return pc.binary_join_element_wise(string_scalar(before), inner, string_scalar(after), nothing)

    if not pa.types.is_integer(lists.type.value_type):
        needs_quotes = pc.match_substring_regex(texts, r'[{},"\\ \t\n\r\v\f]|^(?i:null)?$')
        escaped = pc.replace_substring(pc.replace_substring(texts, "\\", "\\\\"), '"', '\\"')
        texts = pc.if_else(needs_quotes, enclose('"', escaped, '"'), texts)
    offsets: np.ndarray = np.append(0, np.cumsum(to_numbers(pc.list_value_length(given).fill_null(0))))
    elements = pa.LargeListArray.from_arrays(offsets, texts.fill_null("NULL"), mask=lists.is_null())
    return enclose("{", pc.binary_join(elements, string_scalar(",")), "}")
