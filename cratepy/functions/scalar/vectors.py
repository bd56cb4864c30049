"""Implements ``vector_similarity``, and the distances and lengths of vectors under pgvector's names.

All of them are exact, and compute with double precision.

Each function is a *formula* on two matrices, which have one vector in each row. ``_compute_row`` applies it to a single
pair, and ``_compute_arrays`` to Arrow's lists, in groups of vectors that have the same length.

In a ``Declaration``, ``row`` computes one row, and ``arrow`` returns the function for whole arrays. With
``takes_constants_once``, that function gets a constant as an array of one row. ``protocol_level`` says from which
version on the nodes know a signature.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.errors import SQLParseError
from cratepy.functions.kernel_utils import to_mask
from cratepy.functions.signatures import Declaration, signatures
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.input_casts import read_argument
from cratepy.types.vector_measures import Measure, parse_measure

#: Copies of about so many numbers stay in the processor's cache.
_SLICE_NUMBERS: Final = 131_072

#: Computes a number for each row of two matrices of doubles. One of them may have a single row.
_Formula = Callable[[np.ndarray, np.ndarray], np.ndarray]


def _multiply(left: np.ndarray, right: np.ndarray) -> np.ndarray:
    """Return the inner product of each pair of rows."""
    return np.einsum("ij,ij->i", left, right)


def _sum_squares(left: np.ndarray, right: np.ndarray) -> np.ndarray:
    differences = left - right
    return _multiply(differences, differences)


def _cosine_distance(left: np.ndarray, right: np.ndarray) -> np.ndarray:
    """Return 1 - cosine. As in pgvector, that is NaN for a vector of zeros, which therefore sorts last."""
    return 1 - (_multiply(left, right) / np.sqrt(_multiply(left, left) * _multiply(right, right))).clip(-1, 1)


def _score(measure: Measure, left: np.ndarray, right: np.ndarray) -> np.ndarray:
    """Return the scores of ``vector_similarity``, which are higher for vectors that are more alike."""
    if measure is Measure.COSINE:
        # The measure expects the squared distance of the unit vectors, which is twice the cosine distance. The NaN of a
        # vector of zeros becomes 0, because it would sort as the best score.
        scores = np.nan_to_num(measure.score(2 * _cosine_distance(left, right)))
    else:
        scores = measure.score(_sum_squares(left, right) if measure is Measure.EUCLIDEAN else -_multiply(left, right))
    return scores.astype(np.float32)


def _compute_row(formula: _Formula, left: list[float], right: list[float]) -> float:
    if len(left) != len(right):
        raise SQLParseError("Vectors must have same length")
    with np.errstate(all="ignore"):
        return float(formula(np.array([left], np.float64), np.array([right], np.float64))[0])


def _compute_arrays(formula: _Formula, left: pa.Array, right: pa.Array) -> pa.Array:
    """Apply a formula to each pair of vectors. An array with one row stands for a constant."""
    is_known = to_mask(left.is_valid()) & to_mask(right.is_valid())
    lengths, others = np.broadcast_arrays(np.diff(left.offsets), np.diff(right.offsets))
    if (is_known & (lengths != others)).any():
        raise SQLParseError("Vectors must have same length")
    results = np.zeros(len(is_known))
    with np.errstate(all="ignore"):
        for length in np.unique(lengths[is_known]).tolist():
            rows = np.flatnonzero(is_known & (lengths == length))
            # This many vectors make one slice. The ones avoid a division by zero and a step of zero.
            step = _SLICE_NUMBERS // (length + 1) + 1
            read_left, read_right = _open_rows(left, length), _open_rows(right, length)
            for start in range(0, len(rows), step):
                part = rows[start : start + step]
                results[part] = formula(read_left(part), read_right(part))
    return pa.array(results, mask=~is_known)


def _open_rows(vectors: pa.Array, length: int) -> Callable[[np.ndarray], np.ndarray]:
    """Return a function that copies some rows of this length into a matrix of doubles."""
    # Row n of this view is the vector that starts at number n, so that a row's offset selects its vector.
    windows = np.lib.stride_tricks.sliding_window_view(np.asarray(vectors.values), length)
    starts = np.asarray(vectors.offsets)[:-1]
    return lambda rows: windows[starts if len(starts) == 1 else starts[rows]].astype(np.float64)


def _similarity(left: list[float], right: list[float], name: str = Measure.EUCLIDEAN) -> float:
    return _compute_row(partial(_score, parse_measure(name)), left, right)


def _similarities(left: pa.Array, right: pa.Array, names: pa.Array | None = None) -> pa.Array | None:
    """Compute ``vector_similarity``, unless the rows ask for different measures."""
    name, *others = [Measure.EUCLIDEAN] if names is None else names.cast(pa.string()).unique().to_pylist()
    # The last test finds two constant vectors beside a column of names, for which the result would have too few rows.
    if name is None or others or max(len(left), len(right)) < len(names or ()):
        return None
    return _compute_arrays(partial(_score, parse_measure(name)), left, right)


def _declare(name: str, formula: _Formula) -> Declaration:
    return Declaration(
        name=name,
        signatures=signatures("float_vector,float_vector -> double", protocol_level=28),
        row=partial(_compute_row, formula),
        arrow=lambda _arguments, _result: partial(_compute_arrays, formula),
        takes_constants_once=True,
    )


def _norm(vectors: np.ndarray, _same: np.ndarray) -> np.ndarray:
    return np.sqrt(_multiply(vectors, vectors))


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    Declaration(
        name="vector_similarity",
        signatures=(
            *signatures("float_vector,float_vector -> real"),
            *signatures("float_vector,float_vector,text -> real", protocol_level=28),
        ),
        row=_similarity,
        arrow=lambda _arguments, _result: _similarities,
        takes_constants_once=True,
    ),
    _declare("l2_distance", lambda left, right: np.sqrt(_sum_squares(left, right))),
    _declare("cosine_distance", _cosine_distance),
    _declare("inner_product", _multiply),
    _declare("vector_negative_inner_product", lambda left, right: -_multiply(left, right)),
    Declaration(
        name="vector_norm",
        signatures=signatures("float_vector -> double", protocol_level=28),
        row=lambda vector: _compute_row(_norm, vector, vector),
        arrow=lambda _arguments, _result: lambda vectors: _compute_arrays(_norm, vectors, vectors),
    ),
    Declaration(
        name="vector_dims",
        signatures=signatures("float_vector -> integer", protocol_level=28),
        row=len,
        arrow=lambda _arguments, _result: lambda vectors: vectors.value_lengths(),
    ),
    Declaration(
        name="_parse_vector",
        signatures=signatures("text -> float_vector", protocol_level=28),
        row=lambda text: read_argument(text, DataType(TypeKind.FLOAT_VECTOR)),
    ),
    Declaration(
        name="_vector_elements",
        signatures=signatures("float_vector -> real[]", protocol_level=28),
        row=list,
        arrow=lambda _arguments, _result: lambda vectors: vectors,
    ),
)
