"""Decides whether the keys of a segment are so scattered that it needs a stored index of its ids.

The order in which its rows arrived predicts the keys that come next. If the newest rows lie among the older ones in
every key column, as random UUIDs do, then bounds will exclude nothing, and each batch would have to search every block.
If they move on in one column, as times and serial numbers do, new keys will miss the segment. A sort key can also
scatter the keys, over all blocks of a run. The decision only affects speed and size.

A history that is loaded series by series moves on in no column either, because the ids of series are hashes. It needs
no file, since a small index of its series does the same job (:mod:`cratepy.storage.segment.series_index`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.model.catalog.schema import OLDEST_SEGMENT_FORMAT
from cratepy.storage.chunks.packing import is_tiny
from cratepy.storage.chunks.statistics import TEXT_BOUND_CHARS
from cratepy.storage.io.hashing import hash_array, stored_hashes
from cratepy.storage.segment.blocks import ID, SEQ_NO
from cratepy.storage.segment.key_recipes import KeyPart, KeyRecipe
from cratepy.storage.segment.key_search import SEARCHED_BLOCKS_MAX
from cratepy.storage.segment.segment import Segment
from cratepy.storage.segment.stored_blocks import StoredBlock
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import view_numbers

_SAMPLE_BLOCKS: Final = 24
_SAMPLE_BLOCK_ROWS: Final = 256
#: The newest eighth of the sample is compared with its older half.
_NEWEST_SHARE: Final = 8
#: This share of the older values is ignored at each end, so that a few wrong clocks do not count.
_OUTLIER_SHARE: Final = 10
#: Keys come in stretches if the newest rows of the sample have each of their values this often.
_STRETCH_ROWS_MIN: Final = 4
#: Rows form series if at least this share of them continue the series of the row before.
_CONTINUED_SHARE_MIN: Final = 7 / 8
#: At least this share of those must have arrived in order. Random keys reach a half. If an UPDATE corrects any part of
#: the samples, or a second load fills their gaps, about three quarters or more remain.
_IN_ORDER_SHARE_MIN: Final = 2 / 3
#: A segment gets the file if it has fewer rows than this for each digest without a time.
_TIMELESS_SHARE: Final = 8


def needs_id_file(segment: Segment) -> bool:
    """Return True if a segment whose other files are written must or should have an ``ids`` file."""
    if segment.entry.format == OLDEST_SEGMENT_FORMAT or segment.key_search is None:
        return True
    if not (search := segment.key_search).recipe:
        # Generated ids move on, and rows are seldom read by them. Only digests without a time are scattered.
        chunks = (block.chunk_metadata(ID) for block in segment.blocks)
        return _TIMELESS_SHARE * sum(chunk.base for chunk in chunks if chunk is not None) > segment.rows
    if segment.has_directory and is_tiny(segment.rows):
        return False  # Searching these few sorted series costs less than sampling them.
    run = max(segment.runs, key=lambda run: len(run.blocks) if run.sorted_by else 0)
    is_long = bool(run.sorted_by) and len(run.blocks) > SEARCHED_BLOCKS_MAX
    is_spread = is_long and search.count_searched_blocks(run) > SEARCHED_BLOCKS_MAX
    return is_spread or _are_scattered(segment.blocks, search.recipe)


def hash_stored_ids(segment: Segment) -> np.ndarray:
    """Return the stored hash of the id of each row (uint32)."""
    return np.concatenate([stored_hashes(hash_array(block.values(ID, None))) for block in segment.blocks])


def _are_scattered(blocks: Sequence[StoredBlock], recipe: KeyRecipe) -> bool:
    """Return True if no key column moves on as rows arrive, neither in the whole segment nor within each series."""
    # A fixed seed makes equal rows give equal files. Even steps could fall in with the period of the series.
    random = np.random.default_rng(0)
    count = min(len(blocks), _SAMPLE_BLOCKS)
    sampled = [blocks[index] for index in np.linspace(0, len(blocks) - 1, count).round().astype(int)]
    sample = [(block, np.unique(random.integers(block.row_count, size=_SAMPLE_BLOCK_ROWS))) for block in sampled]
    arrival = np.argsort(view_numbers(_read_sample(sample, SEQ_NO)))
    if len(arrival) < 2:
        return True
    older, newest = arrival[: len(arrival) // 2], arrival[-max(len(arrival) // _NEWEST_SHARE, 1) :]
    for part in sorted(recipe, key=lambda part: not part.is_number):
        if _has_bounds(part, sampled):
            ranks = _rank(_read_sample(sample, part.source))
            if _moves_on(np.sort(ranks[older]), ranks[newest]):
                return False
    return not _form_series(sample, recipe)


def _form_series(sample: Sequence[tuple[StoredBlock, np.ndarray]], recipe: KeyRecipe) -> bool:
    """Return True if adjacent rows mostly differ in just one number of the key, which rose or fell as they arrived."""
    if len(recipe) < 2 or not all(part.is_ordered for part in recipe):
        return False
    rows = [(block, positions[positions > 0]) for block, positions in sample if positions[-1] > 0]
    if not rows:
        return False
    previous_rows = [(block, positions - 1) for block, positions in rows]

    def compare(function: Callable[[pa.Array, pa.Array], pa.Array], source: str) -> np.ndarray:
        return np.asarray(function(_read_sample(rows, source), _read_sample(previous_rows, source)))

    differs = {part: compare(pc.not_equal, part.source) for part in recipe}
    differs_in_one = np.sum(list(differs.values()), axis=0) == 1
    arrived_later = compare(pc.greater, SEQ_NO)
    for part in recipe:
        continues = differs_in_one & differs[part]
        if part.is_number and continues.mean() >= _CONTINUED_SHARE_MIN:
            rose = compare(pc.greater, part.source) == arrived_later
            rising_share = rose[continues].mean()
            if max(rising_share, 1 - rising_share) >= _IN_ORDER_SHARE_MIN:
                return True
    return False


def _has_bounds(part: KeyPart, blocks: Sequence[StoredBlock]) -> bool:
    chunks = (block.chunk_metadata(part.source) for block in blocks)
    return part.is_ordered and all(chunk is not None and chunk.minimum is not None for chunk in chunks)


def _read_sample(sample: Sequence[tuple[StoredBlock, np.ndarray]], source: str) -> pa.Array:
    return pa.concat_arrays([block.values(source, positions) for block, positions in sample])


def _rank(values: pa.Array) -> np.ndarray:
    """Return numbers in the order of the values. Only as much of a string counts as its bounds keep."""
    if values.type != pa.string():
        return view_numbers(values)
    return view_numbers(pc.rank(pc.utf8_slice_codeunits(values, 0, TEXT_BOUND_CHARS), tiebreaker="dense"))


def _moves_on(older: np.ndarray, newest: np.ndarray) -> bool:
    """Return True if most of the newest values of a column lie outside the older ones, which are sorted.

    It is also enough that they are a few new values with many rows each, as when one series is loaded after the other.
    Each batch then searches the same few blocks as the one before.
    """
    margin = len(older) // _OUTLIER_SHARE
    is_outside = (newest < older[margin]) | (newest > older[-1 - margin])
    if len(np.unique(newest)) * _STRETCH_ROWS_MIN <= len(newest):
        is_outside = ~np.isin(newest, older)
    return 4 * int(is_outside.sum()) > 3 * len(newest)
