"""Provides Arrow kernels for string functions whose other arguments are constant.

A kernel returns None, leaving the batch to the row function, if those arguments vary or the result could be too large.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import (
    PartialResult,
    as_large_string,
    constant_value_of,
    string_scalar,
    to_mask,
    to_numbers,
)
from cratepy.types import lazy_compute as pc
from cratepy.types.memory_checks import batch_bytes_max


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


def make_pad_kernel(side: str, length_max: int) -> Callable[..., Any]:
    """Return the kernel for ``lpad`` or ``rpad``, as ``side`` names it. It handles one constant fill character."""

    def kernel(texts: pa.Array, lengths: pa.Array, fills: pa.Array | None = None) -> pa.Array | None:
        length, fill = constant_value_of(lengths), " " if fills is None else constant_value_of(fills)
        if length is None or fill is None or len(fill) != 1 or not 0 < length <= length_max:
            return None
        if 4 * length * len(texts) > batch_bytes_max():
            return None
        return getattr(pc, f"utf8_{side}")(pc.utf8_slice_codeunits(as_large_string(texts), 0, length), length, fill)

    return kernel


def concat_ws_kernel(separators: pa.Array, *parts: pa.Array) -> pa.Array | None:
    """Apply ``concat_ws`` to arrays, or return None if the row function is needed.

    Arrow's own option to skip NULLs is not used, because it drops the rows in which everything is NULL.
    """
    separator = constant_value_of(separators)
    if separator is None or not parts or 4 * len(separator) * len(parts) * len(separators) > batch_bytes_max():
        return None
    # Put the separator before each part that is not NULL, join them, and cut off the first separator.
    led = (
        pc.binary_join_element_wise(string_scalar(separator), as_large_string(part), string_scalar("")).fill_null("")
        for part in parts
    )
    return pc.utf8_replace_slice(pc.binary_join_element_wise(*led, string_scalar("")), 0, len(separator), "")


def string_to_array_kernel(texts: pa.Array, delimiters: pa.Array) -> PartialResult | None:
    """Apply ``string_to_array`` to an array, or return None if the row function is needed.

    Empty strings are marked for fallback: they have no elements, but Arrow gives them one.
    """
    delimiter, given = constant_value_of(delimiters), as_large_string(texts)
    # Each element takes a view of 16 bytes.
    if not delimiter or 17 * given.nbytes > batch_bytes_max():
        return None
    return PartialResult(pc.split_pattern(given, delimiter), to_mask(pc.equal(given, string_scalar(""))))


def array_to_string_kernel(lists: pa.Array, separators: pa.Array, *_null_texts: pa.Array) -> PartialResult | None:
    """Apply ``array_to_string`` to lists of strings, or return None if the row function is needed.

    Lists with a NULL element are marked for fallback, because Arrow returns NULL for them.
    """
    separator, given = constant_value_of(separators), lists.cast(pa.list_(pa.string()))
    if separator is None or 4 * len(separator) * len(given.values) > batch_bytes_max():
        return None
    found = pc.binary_join(given, separator)
    return PartialResult(found, to_mask(pc.and_(found.is_null(), lists.is_valid())))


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
