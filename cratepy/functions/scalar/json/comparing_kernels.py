"""Provides the kernels that compare ``jsonb`` documents: ``@>``, ``<@`` and their order.

Containment is tested one level at a time, for all rows at once. ``{"a": [1, 2]} @> {"a": [2]}`` becomes ``[1, 2] @>
[2]``, and that becomes the pairs (1, 2) and (2, 2), of which one must be equal. Each answer is no, yes or maybe, and
the row function decides the rows that end with maybe.

A *kernel* computes a function for whole columns of JSON texts, and the *row function* for one row in Python.
``leave_nulls`` hands it the rows whose result is NULL although no argument is. ``kinds_of`` numbers the kinds of values
in the order of ``jsonb``: null, string, number, boolean, array, object. Below these are UNSURE, for NULL in the column,
and MISSING, for the empty text that stands for an absent key. ``Members`` lists the members of all rows in flat arrays
(``rows``, ``keys``, ``values``), with the ``counts`` and the first indexes (``offsets``) of the rows.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.functions.kernel_utils import PartialResult, is_repeated, leave_nulls, to_mask, to_numbers
from cratepy.functions.scalar.list_elements import encode_with_rows, expand_ranges
from cratepy.types import lazy_compute as pc
from cratepy.types.json_columns import (
    ARRAY,
    BOOLEAN,
    NUMBER,
    OBJECT,
    STRING,
    UNSURE,
    can_read_key,
    kinds_of,
    read_path,
    unquote,
)
from cratepy.types.json_members import JSON_KERNEL_DEPTH_MAX, Members
from cratepy.types.string_arrays import change_rows, concatenate, find_rows

#: The elements of two arrays are compared in pairs if one has at most so many. The row function builds an index.
_PAIRED_ELEMENTS_MAX: Final = 16
#: The pairs copy their elements, so this bounds their memory. The rows beyond it go to the row function.
_PAIRED_BYTES_MAX: Final = 8 * limits.MIB
#: Up to so many keys of a constant object are looked up one by one, each only in the rows that still match.
_LOOKED_UP_KEYS_MAX: Final = 8
#: Matches a number of which a double may not tell the exact value: it has 16 characters or an exponent.
_INEXACT: Final = r".{16}|[eE]"
#: In this order, AND is the minimum of the answers and OR is their maximum.
_NO, _MAYBE, _YES = range(3)


def compare_values(left: pa.Array, right: pa.Array) -> np.ndarray:
    """Return -1, 0 or 1 for each pair in the order of nested ``jsonb`` values, or NaN if that needs their members."""
    kinds, right_kinds = kinds_of(left), kinds_of(right)
    # Different kinds decide the order, and equal texts are equal. Other scalars are compared below.
    signs: np.ndarray = np.sign(kinds - right_kinds).astype(float)
    is_undecided = (signs == 0) & ~to_mask(pc.equal(left, right))
    signs[is_undecided | (kinds == UNSURE) | (right_kinds == UNSURE)] = np.nan
    if len(rows := np.flatnonzero(is_undecided & ((kinds == STRING) | (kinds == BOOLEAN)))):
        signs[rows] = np.where(to_mask(pc.less(unquote(left.take(rows)), unquote(right.take(rows)))), -1, 1)
    if len(rows := np.flatnonzero(is_undecided & (kinds == NUMBER))):
        first, second = (to_numbers(side.take(rows).cast(pa.float64())) for side in (left, right))
        signs[rows] = (first > second).astype(int) - (first < second)
        # Different texts can give the same double, although they are different numbers.
        if len(tied := rows[first == second]):
            for side in (left, right):
                signs[tied[find_rows(pc.match_substring_regex(side.take(tied), _INEXACT))]] = np.nan
    return signs


def compare(test: Callable[[Any, Any], Any], left: pa.Array, right: pa.Array) -> PartialResult:
    """Compute a comparison operator, except between two different arrays or objects."""
    signs = compare_values(left, right)
    # On its own, an empty array precedes every other value.
    by_emptiness = to_mask(pc.equal(right, "[]")).astype(int) - to_mask(pc.equal(left, "[]"))
    answers = test(np.where(by_emptiness, by_emptiness, signs), 0)
    return leave_nulls(pa.array(answers, mask=np.isnan(signs)), left, right)


def contains(whole: pa.Array, part: pa.Array) -> PartialResult:
    """Compute ``@>``. Only at the top can an array contain a bare scalar."""
    kinds, part_kinds = kinds_of(whole), kinds_of(part)
    # In the usual case, all wanted values are objects, which only an object can contain.
    if (part_kinds == OBJECT).all():
        answers = np.where(kinds == OBJECT, _contain_objects(whole, part, 0), _NO)
    else:
        bare = np.flatnonzero((kinds == ARRAY) & (part_kinds < ARRAY))
        answers = _contain(whole, change_rows(part, bare, lambda scalars: concatenate("[", scalars, "]")), 0)
    return leave_nulls(pa.array(answers == _YES, mask=(answers == _MAYBE) | (kinds == UNSURE)), whole, part)


def _contain(whole: pa.Array, part: pa.Array, depth: int) -> np.ndarray:
    """Return _NO, _MAYBE or _YES for whether each value of ``whole`` contains that of ``part``."""
    signs, kinds = compare_values(whole, part), kinds_of(whole)
    answers = np.where(np.isnan(signs), _MAYBE, np.where(signs == 0, _YES, _NO))
    is_undecided = (answers == _MAYBE) & (kinds == kinds_of(part)) & (depth < JSON_KERNEL_DEPTH_MAX)
    for kind, test in ((OBJECT, _contain_objects), (ARRAY, _contain_arrays)):
        if len(rows := np.flatnonzero(is_undecided & (kinds == kind))):
            sides = (whole, part) if len(rows) == len(whole) else (whole.take(rows), part.take(rows))
            answers[rows] = test(*sides, depth + 1)
    return answers


def _contain_objects(whole: pa.Array, part: pa.Array, depth: int) -> np.ndarray:
    """Test that each key of ``part`` is in ``whole``, with a value that contains the wanted one."""
    answers = np.full(len(whole), _YES)
    # A constant with few keys is faster to test by reading just those keys, without splitting the documents.
    if is_repeated(part):
        wanted = Members(part[:1])
        keys = unquote(wanted.keys[: _LOOKED_UP_KEYS_MAX + 1]).to_pylist()
        if len(keys) <= _LOOKED_UP_KEYS_MAX and all(map(can_read_key, keys)):
            for key, value in zip(keys, wanted.values, strict=True):
                # _NO is 0, so these are the rows that may still match.
                rows = np.flatnonzero(answers)
                found = read_path(whole if len(rows) == len(whole) else whole.take(rows), key)
                answers[rows] = np.minimum(answers[rows], _contain(found, pa.repeat(value, len(rows)), depth))
            return answers
    given, wanted = Members(whole), Members(part)
    # For each wanted member, find the given one with the same row and key. If there is none, its value is "".
    partners = pc.index_in(*map(pa.array, encode_with_rows(wanted.rows, wanted.keys, given.rows, given.keys)))
    # A row's answer is the AND of those of its wanted members.
    np.minimum.at(answers, wanted.rows, _contain(given.values.take(partners).fill_null(""), wanted.values, depth))
    return answers


def _contain_arrays(whole: pa.Array, part: pa.Array, depth: int) -> np.ndarray:
    """Test that each element of ``part`` is contained in some element of ``whole``, by trying all pairs."""
    given, wanted = Members(whole), Members(part)
    # These are the bytes of a row's pairs, in which each element is copied once for each element of the other side.
    sizes = to_numbers(pc.binary_length(whole)) * wanted.counts + to_numbers(pc.binary_length(part)) * given.counts
    is_paired = np.minimum(given.counts, wanted.counts) <= _PAIRED_ELEMENTS_MAX
    is_paired &= (sizes * is_paired).cumsum() <= _PAIRED_BYTES_MAX
    # Pair each wanted element with all given ones of its row. For [1, 2] @> [2, 3], "candidates" is 0, 1, 0, 1, and
    # "sought" is 0, 0, 1, 1.
    counts = (given.counts * is_paired)[wanted.rows]
    candidates = expand_ranges(given.offsets[wanted.rows], counts)
    sought: np.ndarray = np.repeat(np.arange(len(counts)), counts)
    is_found, answers = np.full(len(counts), _NO), np.full(len(whole), _YES)
    # Take the OR of the pairs of each wanted element, and then the AND of the wanted elements of each row.
    np.maximum.at(is_found, sought, _contain(given.values.take(candidates), wanted.values.take(sought), depth))
    np.minimum.at(answers, wanted.rows, is_found)
    return np.where(is_paired, answers, _MAYBE)
