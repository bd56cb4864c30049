"""Finds the grouped targets that have too many series for the one shard in which they are kept."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Final

import numpy as np

from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.series_placement import SeriesPlacement, find_series_placement, place_target
from cratepy.storage.head.series_head import SeriesHead
from cratepy.storage.segment.shredding import shred
from cratepy.storage.shard import Shard

#: A grouped target is reported if it has so many series and this share of a shard's, judged by a sample of this size.
LARGE_TARGET_SERIES: Final = 5_000
LARGE_TARGET_SHARE: Final = 1 / 3
LARGE_TARGET_SAMPLE: Final = 512


def list_large_targets(shards: Iterable[Shard], access: Access) -> list[str]:
    """Describe the targets that crowd the fresh series of one of the shards, in the tables that the user may read."""
    found = set[str]()
    for shard in shards:
        table, head = shard.definition, shard.head
        if head is None or table.shards == 1 or (placement := find_series_placement(table)) is None:
            continue
        if access.may("DQL", table.name.schema, table.name.name):
            found.update(f"{target} in {table.name}" for target in _find_in_head(head, placement))
    return sorted(found)


def _find_in_head(head: SeriesHead, placement: SeriesPlacement) -> list[str]:
    """Return the large targets of a head, judged by a sample of its series."""
    series_count, source = head.series_count, f"c{placement.target.oid}"
    if series_count < LARGE_TARGET_SERIES or source not in head.series.schema.names:
        return []
    assert placement.target.subcolumn is not None
    numbers = np.random.default_rng(0).integers(series_count, size=LARGE_TARGET_SAMPLE)
    (targets,) = shred(head.read_series(source, np.sort(numbers)), [placement.target.subcolumn])
    share = max(LARGE_TARGET_SHARE, LARGE_TARGET_SERIES / series_count)
    return [
        target
        for target, count in Counter(targets.drop_null().to_pylist()).items()
        if count >= share * len(numbers) and place_target(target, placement.patterns) is not None
    ]
