"""Finds the time of a series in a sort key. Merges choose their runs by it, and directories of series list it."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pyarrow as pa

from cratepy.storage.segment.blocks import Layout


def drop_partitioning(sources: Sequence[str], layout: Layout) -> list[str]:
    """Return the sources that can differ between the rows of a partition."""
    partitioning = {source for name, source in layout.columns if name in layout.definition.partitioned_by}
    return [source for source in sources if source not in partitioning]


def choose_time(key: Sequence[str], type_of: Callable[[str], pa.DataType]) -> str | None:
    """Return the time of a series, if the key has one. A first column that other times follow is rather a day."""
    times = [source for source in key if is_time(type_of(source))]
    return times[1] if len(times) > 1 and times[0] == key[0] else next(iter(times), None)


def is_time(kind: pa.DataType) -> bool:
    """Return True for the storage type of a timestamp or a date."""
    return bool(pa.types.is_timestamp(kind) or pa.types.is_date32(kind))
