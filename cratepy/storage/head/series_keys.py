"""Decides which tables can take rows of series, and makes the ids of such rows if they are ever needed.

A table can if its primary key consists of integers and times, and includes ``series_id`` and ``time``. Two rows then
differ in their keys whenever they differ in one of those two columns, which is all that a write has to compare.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, overload

import msgspec
import pyarrow as pa

from cratepy.model.catalog.schema import OLDEST_SEGMENT_FORMAT, TableDefinition
from cratepy.model.series_rows import SeriesRows
from cratepy.storage.chunks.dictionary_arrays import expand
from cratepy.storage.rows.ids import IdArray
from cratepy.storage.segment.key_recipes import KeyRecipe, find_key_recipe, make_ids
from cratepy.types.data_types import BIGINT

_SERIES_COLUMN: Final = "series_id"
_TIME_COLUMN: Final = "time"


class SeriesKey(msgspec.Struct, frozen=True):
    """The primary key of a table of series. The translog stores it, so that no later ALTER changes a logged id."""

    recipe: KeyRecipe
    #: The storage names of the series' id and of the time, both of which are in the recipe.
    series: str
    time: str

    def position_of(self, source: str) -> int:
        """Return the index of a key column in the recipe."""
        return [part.source for part in self.recipe].index(source)


def find_series_key(definition: TableDefinition) -> SeriesKey | None:
    """Return the key of a table that can take ``SeriesRows``, or None for any other table."""
    series = definition.column(_SERIES_COLUMN)
    time = definition.column(_TIME_COLUMN)
    if series is None or time is None or series.type != BIGINT or not time.type.is_timestamp:
        return None
    if definition.segment_format == OLDEST_SEGMENT_FORMAT:
        return None  # Its segments can neither be sorted nor derive their ids.
    key = SeriesKey(find_key_recipe(definition), series=f"c{series.oid}", time=f"c{time.oid}")
    sources = {part.source for part in key.recipe}
    columns = {f"c{column.oid}" for column in definition.columns}
    if not {key.series, key.time} <= sources <= columns:
        return None
    if not all(part.type.is_integer or part.type.is_timestamp for part in key.recipe):
        return None
    return key


class SeriesIds(Sequence[str]):
    """The ids of rows of series. Their number is known at once, and they are made when the first one is read."""

    __slots__ = ("_expanded", "key", "rows")

    def __init__(self, rows: SeriesRows, key: SeriesKey) -> None:
        self.rows = rows
        self.key = key
        self._expanded: tuple[IdArray, pa.RecordBatch] | None = None

    def expand(self) -> tuple[IdArray, pa.RecordBatch]:
        """Return the ids and the rows in their ordinary form, which takes about a microsecond for each."""
        if self._expanded is None:
            batch = to_plain_arrays(self.rows.to_batch())
            columns = [batch.column(part.source) for part in self.key.recipe]
            assert not any(column.null_count for column in columns), "a key has no NULL"
            self._expanded = IdArray(make_ids(self.key.recipe, columns), recipe=self.key.recipe), batch
        return self._expanded

    def __len__(self) -> int:
        return self.rows.num_rows

    @overload
    def __getitem__(self, index: int) -> str: ...
    @overload
    def __getitem__(self, index: slice) -> IdArray: ...
    def __getitem__(self, index: int | slice) -> str | IdArray:
        return self.expand()[0][index]

    def __iter__(self) -> Iterator[str]:
        return iter(self.expand()[0])


def to_plain_arrays(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Return the batch with its dictionary arrays expanded."""
    if not any(map(pa.types.is_dictionary, batch.schema.types)):
        return batch
    return pa.RecordBatch.from_arrays(list(map(expand, batch.columns)), schema=to_plain_schema(batch.schema))


def to_plain_schema(schema: pa.Schema) -> pa.Schema:
    """Return the schema that a batch has once its dictionary arrays are expanded."""
    fields = [
        field.with_type(field.type.value_type) if pa.types.is_dictionary(field.type) else field for field in schema
    ]
    return pa.schema(fields)


def find_series_schema(rows: SeriesRows) -> pa.Schema:
    """Return the names and storage types of the series columns."""
    if rows.series_schema is not None:
        return rows.series_schema
    return to_plain_schema(rows.read_series(rows.series_ids[:0]).schema)
