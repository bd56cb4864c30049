"""Chooses from the amount that a selector reads whether its samples go through the column cache.

With a cache of 256 MiB and a sample every 15 seconds::

    an hour of 10,000 series    whole blocks are cached, and also serve the panels of other series
    a week of 16 series         only these 10 MB are cached, although their blocks have 100 MB
    a month of 400 series       no sample is cached, because a gigabyte would only displace the other two
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

import msgspec

#: A series with more selected samples than this is worth thinning, and lies in too many blocks to cache those whole.
LONG_SERIES_SAMPLES: Final = 10_000
#: The share of the column cache that the samples of one long range may take.
LONG_RANGE_CACHE_SHARE: Final = 1 / 8
#: The memory of a cached time and value. The times of a whole block usually take four bytes each.
_BLOCK_ROW_BYTES: Final = 12
_SELECTED_ROW_BYTES: Final = 16


class ReadingMode(Enum):
    """What a selector leaves in the cache. With the last two, it is a *long range*, whose samples are thinned."""

    CACHE_BLOCKS = auto()
    CACHE_STRETCHES = auto()
    CACHE_NOTHING = auto()


class ReadAmount(msgspec.Struct):
    """What a selector reads in some blocks, as far as is known before any of them is read."""

    block_rows: int = 0
    #: The rows of the selected stretches, and all rows of a block that has no stretches.
    selected_rows: int = 0
    #: The number and the total time of the intervals between neighbouring samples in those stretches.
    interval_count: int = 0
    interval_time: int = 0


def choose_mode(amount: ReadAmount, *, duration: int, cache_bytes: int) -> ReadingMode:
    """Return how to read an amount whose samples cover a duration, which has the unit of the intervals."""
    samples_per_series = duration * amount.interval_count / max(amount.interval_time, 1)
    if samples_per_series <= LONG_SERIES_SAMPLES and _BLOCK_ROW_BYTES * amount.block_rows <= cache_bytes:
        return ReadingMode.CACHE_BLOCKS
    if _SELECTED_ROW_BYTES * amount.selected_rows <= LONG_RANGE_CACHE_SHARE * cache_bytes:
        return ReadingMode.CACHE_STRETCHES
    return ReadingMode.CACHE_NOTHING
