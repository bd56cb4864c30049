"""Defines the measures by which vectors are compared, and the scores that they give."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Final

from cratepy.errors import SQLParseError

if TYPE_CHECKING:
    import numpy as np

VECTOR_DIMENSIONS_MAX: Final = 4_096
#: The limit of CrateDB, and of nodes without the capability ``VECTOR_MEASURES``.
EARLIER_DIMENSIONS_MAX: Final = 2_048
#: The option of a column's index that names its measure.
SIMILARITY: Final = "similarity"
#: The methods of pgvector's CREATE INDEX.
VECTOR_INDEX_METHODS: Final = ("hnsw", "ivfflat")


class Measure(StrEnum):
    """A way to compare two vectors. Each has a *distance*, which is smaller for vectors that are more alike."""

    #: The distance is the sum of the squared differences.
    EUCLIDEAN = "euclidean"
    #: The distance is the Euclidean one after scaling both vectors to length 1, which is 2 - 2 * cosine.
    COSINE = "cosine"
    #: The distance is the negated dot product.
    DOT_PRODUCT = "dot_product"

    def score(self, distances: np.ndarray) -> np.ndarray:
        """Return Lucene's scores for some distances. They are never negative, so they can be added to a MATCH's."""
        scores: np.ndarray
        if self is Measure.COSINE:
            scores = (1 - distances / 4).clip(0, 1)
        else:
            scores = 1 / (1 + distances.clip(0, None)) - distances.clip(None, 0)
        return scores


#: The measures by their own names, by Elasticsearch's, and by pgvector's operator classes.
_MEASURES: Final = {
    **dict.fromkeys(("euclidean", "l2_norm", "vector_l2_ops", "halfvec_l2_ops"), Measure.EUCLIDEAN),
    **dict.fromkeys(("cosine", "vector_cosine_ops", "halfvec_cosine_ops"), Measure.COSINE),
    **dict.fromkeys(("dot_product", "max_inner_product", "vector_ip_ops", "halfvec_ip_ops"), Measure.DOT_PRODUCT),
}


def parse_measure(name: str) -> Measure:
    """Return the measure of this name, or raise SQLParseError."""
    if (measure := _MEASURES.get(name.lower())) is None:
        raise SQLParseError(f"The similarity of vectors is 'euclidean', 'cosine' or 'dot_product', not '{name}'")
    return measure


def read_measure(index_options: tuple[tuple[str, str], ...]) -> Measure:
    """Return the measure of a vector column that has these stored options."""
    return Measure(dict(index_options).get(SIMILARITY, Measure.EUCLIDEAN))


def format_measure_change(table: str, column: str, similarity: str) -> str:
    """Return the statement that sets the measure of a column. The names must be quoted already."""
    return f"ALTER TABLE {table} ALTER COLUMN {column} SET INDEX USING hnsw WITH ({SIMILARITY} = '{similarity}')"
