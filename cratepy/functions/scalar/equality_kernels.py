"""Provides the kernels of ``=``, ``<>`` and IS DISTINCT FROM for ``jsonb`` and for arrays.

Two arrays are equal if they have the same length, and all pairs of their elements are equal. Two documents with the
same text are equal. Cheap tests show that most others differ, and the *undecided* rest goes to the row function.

A *kernel* computes a function for whole columns. Its ``PartialResult`` marks the rows that it leaves to the *row
function*, which computes one row in Python. ``Elements`` flattens the lists of all rows into one array.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.functions.kernel_utils import PartialResult, to_mask
from cratepy.functions.scalar.comparison_keys import JSONB_MAY_DIFFER_FROM_KEY
from cratepy.functions.scalar.list_elements import Elements
from cratepy.functions.signatures import ArrowMaker
from cratepy.functions.sliced_kernels import in_slices
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import DATETIME_KINDS, JSONB, DataType, TypeKind
from cratepy.types.json_columns import NUMBER, kinds_of
from cratepy.types.string_arrays import string_bytes

#: Like integers, equal values of these kinds have the same bytes.
_KINDS_WITH_ONE_FORM: Final = frozenset(
    {TypeKind.TEXT, TypeKind.BOOLEAN, TypeKind.UUID, TypeKind.NUMERIC, *DATETIME_KINDS}
)


def equality_kernel(*, is_negated: bool, compares_nulls: bool) -> ArrowMaker:
    """Return the kernel factory of a test for equality. With ``compares_nulls``, NULL is a value like any other."""

    def make(arguments: tuple[DataType, ...], _result: DataType) -> Callable[..., Any] | None:
        element = arguments[0].element if arguments[0].kind == TypeKind.ARRAY else None
        is_plain_array = element is not None and (element.is_integer or element.kind in _KINDS_WITH_ONE_FORM)
        if arguments[0] != arguments[1] or not (is_plain_array or arguments[0] == JSONB):
            return None

        def kernel(left: pa.Array, right: pa.Array) -> PartialResult:
            compare = _compare_lists if is_plain_array else _compare_documents
            is_equal, is_unsure = compare(left, right)
            # The number of NULLs in each pair. If there is any, the pair is equal only if both are NULL.
            nulls = to_mask(left.is_null()).astype(np.int8) + to_mask(right.is_null())
            answers = np.where(nulls, nulls == 2, is_equal) != is_negated
            mask = None if compares_nulls else nulls > 0
            return PartialResult(pa.array(answers, mask=mask), is_unsure & (nulls == 0))

        return in_slices(kernel)

    return make


def _compare_lists(left: pa.Array, right: pa.Array) -> tuple[np.ndarray, np.ndarray]:
    """Return the masks of the equal pairs and of the undecided ones. Within a list, NULL equals NULL."""
    is_equal = to_mask(pc.equal(left.value_lengths(), right.value_lengths()))
    # Only pairs of the same length remain, so their flat elements line up.
    first, second = (Elements(side.filter(is_equal)) for side in (left, right))
    are_null = to_mask(pc.and_(first.values.is_null(), second.values.is_null()))
    matches = first.count_per_row(to_mask(pc.equal(first.values, second.values)) | are_null)
    is_equal[np.flatnonzero(is_equal)] = matches == first.lengths
    return is_equal, np.zeros(len(left), bool)


def _compare_documents(left: pa.Array, right: pa.Array) -> tuple[np.ndarray, np.ndarray]:
    """Return the masks of the equal pairs and of the undecided ones.

    Equal documents can differ only in how they spell their numbers, as ``[1.0]`` and ``[1]`` do.
    """
    is_equal, kinds = to_mask(pc.equal(left, right)), kinds_of(left)
    # Different texts can be equal only if they have the same kind of value. The kinds from NUMBER on are numbers,
    # booleans, arrays and objects. Nulls and strings have only one spelling.
    may_be_equal = ~is_equal & (kinds == kinds_of(right)) & (kinds >= NUMBER)
    # Two bare numbers differ if their doubles do.
    numbers = np.flatnonzero(may_be_equal & (kinds == NUMBER))
    may_be_equal[numbers] = to_mask(pc.equal(*(side.take(numbers).cast(pa.float64()) for side in (left, right))))
    rows = np.flatnonzero(may_be_equal)
    rows = rows[_count_spaces_and_quotes(left.take(rows)) == _count_spaces_and_quotes(right.take(rows))]
    # A remaining pair is undecided if a side has a number with other spellings, such as 1.0, -0 or 1e3.
    is_unsure: np.ndarray = np.zeros(len(left), bool)
    for side in (left, right):
        is_unsure[rows] |= to_mask(pc.match_substring_regex(side.take(rows), JSONB_MAY_DIFFER_FROM_KEY))
    return is_equal, is_unsure


def _count_spaces_and_quotes(texts: pa.Array) -> np.ndarray:
    """Count the spaces and quotes of each document, which no other spelling of its numbers changes."""
    data, offsets = string_bytes(texts)
    # The search gives the number of such bytes before each row, and the differences those within each row.
    return np.diff(np.searchsorted(np.flatnonzero((data == ord(" ")) | (data == ord('"'))), offsets))
