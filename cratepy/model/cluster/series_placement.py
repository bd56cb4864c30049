"""Defines the routing value that keeps the series of one target in one shard, and finds the tables that have it.

    placement INTEGER GENERATED ALWAYS AS pg_catalog.series_placement(series_id, labels['instance'], '*:9100'),
    PRIMARY KEY (series_id, time, placement)) CLUSTERED BY (placement)

A target that the patterns choose gives all its series the same value. Every other series has a value of its own. The
column is an ordinary generated column of the primary key, so every write computes or checks it, and no UPDATE changes
it. Recognizing it only saves work. The values are stored, so they must never change. See
docs/architecture/telemetry.md#metrics.
"""

from __future__ import annotations

import re
from typing import Final

import numpy as np
import pyarrow as pa
import xxhash

from cratepy.errors import SQLParseError
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import KeyColumn, find_key_column
from cratepy.support.records import dataclass
from cratepy.types.data_types import BIGINT, INTEGER, TEXT

#: The characters of the patterns that choose the targets whose series share a shard.
TARGET_PATTERN_CHARS_MAX: Final = 1_000

SERIES_PLACEMENT: Final = "series_placement"
#: A million values fill any number of shards evenly, and keep the ids of rows short.
_VALUES: Final = 2**20
#: The generated expression in its display form. Without the schema, the name could mean a user's function.
_CALL: Final = re.compile(rf"pg_catalog\.{SERIES_PLACEMENT}\(series_id, (\w++\['[^']++'\]), '([^']*+)'\)")


@dataclass(frozen=True, slots=True, kw_only=True)
class SeriesPlacement:
    """The routing column of a table that groups series by target, and the arguments from which it is generated."""

    oid: int
    series: KeyColumn
    #: The key of an object that names the target.
    target: KeyColumn
    patterns: str


def find_series_placement(definition: TableDefinition) -> SeriesPlacement | None:
    """Return how a table groups its series, or None if it does not."""
    name = definition.clustered_by
    # Outside the primary key, an UPDATE could change the value and leave the row in its shard.
    column = definition.column(name) if name is not None and name in definition.primary_key else None
    if column is None or column.type != INTEGER or (call := _CALL.fullmatch(column.generated_shown or "")) is None:
        return None
    series, target = find_key_column(definition, "series_id"), find_key_column(definition, call[1])
    if series is None or series.type != BIGINT or target is None or target.type != TEXT or target.subcolumn is None:
        return None
    return SeriesPlacement(oid=column.oid, series=series, target=target, patterns=call[2])


def check_patterns(patterns: str) -> None:
    """Raise SQLParseError if the patterns are too long to be matched for every request."""
    if len(patterns) > TARGET_PATTERN_CHARS_MAX:
        raise SQLParseError(f"The patterns of targets may have {TARGET_PATTERN_CHARS_MAX:,} characters in all")


def place_target(target: str, patterns: str) -> int | None:
    """Return the routing value of all series of a target, or None if they are spread.

    Commas separate the patterns. A target is grouped if it matches one of them, and none that begins with ``!``.
    """
    check_patterns(patterns)
    is_chosen = False
    for pattern in filter(None, map(str.strip, patterns.split(","))):
        if _matches(target, pattern.removeprefix("!")):
            if pattern.startswith("!"):
                return None
            is_chosen = True
    return xxhash.xxh3_64_intdigest(target.encode(errors="replace")) % _VALUES if is_chosen else None


def _matches(text: str, pattern: str) -> bool:
    """Return True if the whole text matches a pattern in which ``*`` stands for any characters."""
    if "*" not in pattern:
        return text == pattern
    first, *middle, last = pattern.split("*")
    start, end = len(first), len(text) - len(last)
    if start > end or not text.startswith(first) or not text.endswith(last):
        return False
    for piece in middle:
        if (start := text.find(piece, start, end)) < 0:
            return False
        start += len(piece)
    return True


def place_series(series_id: int | None, target: str | None, patterns: str | None) -> int | None:
    """Return the routing value of one series."""
    if series_id is None:
        return None
    grouped = None if target is None or patterns is None else place_target(target, patterns)
    return series_id % _VALUES if grouped is None else grouped


def place_all_series(series_ids: np.ndarray, targets: pa.Array, patterns: str) -> np.ndarray:
    """Return :func:`place_series` of each row (int32). Each distinct target is matched once."""
    encoded = targets.dictionary_encode("encode")
    places = (None if target is None else place_target(target, patterns) for target in encoded.dictionary.to_pylist())
    grouped = np.array([-1 if place is None else place for place in places], np.int64)[encoded.indices.to_numpy()]
    return np.where(grouped < 0, series_ids % _VALUES, grouped).astype(np.int32)
