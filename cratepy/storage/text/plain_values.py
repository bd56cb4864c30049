"""Scores the columns of a MATCH that have no full-text index, such as ``code`` in ``MATCH((code 10, name), 'k70')``.

As in CrateDB, the whole value is one term, so its BM25 score is its inverse document frequency. The statement's filter
decides which rows match, and a search that reads no scores never comes here.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import pyarrow as pa

from cratepy.functions.analysis.match_options import MatchOptions, count_slips
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.text.expansions import DISTANCE_WEIGHTS
from cratepy.storage.text.fetching import ColumnFetcher
from cratepy.storage.text.hits import Hits
from cratepy.storage.text.searched_field import compute_idf
from cratepy.types import lazy_compute as pc


def score_values(
    segments: Sequence[LiveSegment], layout: Layout, *, source: str, text: str, options: MatchOptions
) -> dict[int, Hits]:
    """Return the live rows whose value is the text, or is within the allowed edits of it, by segment ordinal."""
    fetcher, found = ColumnFetcher(segments, layout), {}
    for ordinal, live in enumerate(segments):
        rows = live.live_positions()
        blocks = enumerate(np.split(rows, rows.searchsorted(live.segment.starts[1:-1])))
        columns = (fetcher.column(source, ordinal, index, some) for index, some in blocks if len(some))
        weights = np.concatenate([np.empty(0, np.float32), *(_weigh(column, text, options) for column in columns)])
        if len(kept := np.flatnonzero(weights)):
            found[ordinal] = rows[kept], weights[kept]
    idf = compute_idf(sum(len(rows) for rows, _ in found.values()), sum(live.live_count for live in segments))
    return {ordinal: Hits(rows, weights * idf) for ordinal, (rows, weights) in found.items()}


def _weigh(column: pa.Array, text: str, options: MatchOptions) -> np.ndarray:
    """Return the weight of each value, which is 0 unless it matches."""
    values = column.cast(pa.large_string())
    similar = options.select_similar(text, values.unique().drop_null().to_pylist()) if options.edits(text) else [text]
    # The last weight is 0, and a value that is not similar gets it through the index -1.
    weights = np.array([*(DISTANCE_WEIGHTS[count_slips(text, value)] for value in similar), 0], np.float32)
    return np.asarray(weights[pc.index_in(values, pa.array(similar, values.type)).fill_null(-1).to_numpy()])
