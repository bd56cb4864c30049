"""What a kernel over Arrow arrays gives, and what kernels have in common.

The row function of a declaration says what it means. A kernel computes the usual rows faster and leaves the odd ones to it, errors among them:
some by :class:`Partly`, the whole batch by None.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import pyarrow as pa

from cratepy.model import compute as pc
from cratepy.records import dataclass


@dataclass(frozen=True, slots=True)
class Partly:
    """The results of a batch, but for the rows that are flagged."""

    values: pa.Array
    is_left: np.ndarray


def flags(booleans: pa.Array) -> np.ndarray:
    """NULL is false."""
    found: np.ndarray = (booleans.fill_null(False) if booleans.null_count else booleans).to_numpy(zero_copy_only=False)
    return found


def numbers(array: pa.Array) -> np.ndarray:
    """NULL is 0; a timestamp is its milliseconds."""
    plain = array.view(pa.int64()) if pa.types.is_timestamp(array.type) else array
    found: np.ndarray = (plain.fill_null(0) if plain.null_count else plain).to_numpy()
    return found


def nulls_of(*arrays: pa.Array) -> np.ndarray | None:
    """Which rows have a NULL; None if none has."""
    masks = [flags(array.is_null()) for array in arrays if array.null_count]
    return np.logical_or.reduce(masks) if masks else None


def plain_texts(array: pa.Array) -> pa.Array:
    """Few of Arrow's functions take views."""
    return array.cast(pa.large_string()) if array.type == pa.string_view() else array


def text(value: str | None) -> pa.Scalar:
    """To stand beside :func:`plain_texts`."""
    return pa.scalar(value, pa.large_string())


def only_value(array: pa.Array) -> Any:
    """The value all rows have; None if there is none."""
    return array[0].as_py() if is_repeated(array) else None


def is_repeated(array: pa.Array) -> bool:
    """Whether all rows have one value, as they have where the engine passes a constant."""
    if len(array) == 0 or array.null_count:
        return False
    codes = value_codes(array)
    return bool(codes[1:].equals(codes[:-1]) or array[1:].equals(array[:-1]))


def value_codes(array: pa.Array) -> pa.Array:
    """Equal codes mean equal values. Texts out of one dictionary have equal views, so their characters need not be looked at."""
    if array.type != pa.string_view():
        return array
    return pa.Array.from_buffers(pa.binary(16), len(array), array.buffers()[:2], offset=array.offset)


def of_form(texts: pa.Array, form: str) -> tuple[pa.Array, np.ndarray]:
    """The texts that a pattern of RE2 matches as a whole, NULL for the others, and which those are."""
    plain = plain_texts(texts)
    fits = pc.match_substring_regex(plain, rf"\A(?:{form})\z")
    is_left = flags(pc.invert(fits))
    return pc.if_else(fits, plain, None) if is_left.any() else plain, is_left
