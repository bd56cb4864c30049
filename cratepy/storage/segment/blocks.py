"""Defines the system columns, the storage layout of a table, and blocks of rows that can be read cell by cell.

A block wraps a record batch in storage representation. Columns are identified by their *source*, which is their
physical name: ``c<oid>`` for table columns, and ``_id``, ``_seq_no`` and so on for system columns. The write buffer and
segments both use blocks to answer ``get``.

Start at ``Layout``. Stored rows may be older than the table's definition. A column that a block lacks reads as its
*missing value*, usually NULL. After a *widening*, such as from bigint to double, a stored 5 reads as 5.0.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final, Protocol
from weakref import WeakValueDictionary

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.errors import StaleRouting
from cratepy.model.catalog.schema import OLDEST_SEGMENT_FORMAT, TableDefinition
from cratepy.model.catalog.sort_keys import find_sort_sources
from cratepy.model.catalog.subcolumns import (
    Subcolumn,
    SubcolumnsBySource,
    get_key_column,
    is_subcolumn_source,
    subcolumns_of,
)
from cratepy.model.cluster.routing import clustered_position
from cratepy.model.settings.table_values import may_lag
from cratepy.protocols.decoding.batches import PARTITION_COLUMN
from cratepy.storage.rows.cells import CellReader, cast_stored_column, cell_reader, read_null
from cratepy.storage.rows.missing_values import fill_missing, repeat_value, stored_field
from cratepy.storage.rows.widening import as_double, choose_wider_field, pad_to_scale
from cratepy.storage.segment.key_recipes import KeyRecipe, find_key_recipe
from cratepy.storage.segment.shredding import shred, subcolumn_reader
from cratepy.types.arrow import arrow_type
from cratepy.types.casts import to_document_value
from cratepy.types.data_types import BIGINT, DOUBLE, TEXT, DataType, TypeKind, innermost
from cratepy.types.null_arrays import shared_nulls

ID: Final = "_id"
SEQ_NO: Final = "_seq_no"
PRIMARY_TERM: Final = "_primary_term"
VERSION: Final = "_version"

#: Values of the table setting ``codec``.
DEFAULT_CODEC: Final = "default"
BEST_COMPRESSION: Final = "best_compression"
UNCOMPRESSED: Final = "uncompressed"
#: The codec of the segments that merges write in format 3 for a table with the default codec.
COMPACT: Final = "compact"

#: The system columns of every stored row, in file order.
SYSTEM_TYPES: Final[dict[str, DataType]] = {ID: TEXT, SEQ_NO: BIGINT, PRIMARY_TERM: BIGINT, VERSION: BIGINT}
SYSTEM_FIELDS: Final = (
    pa.field(ID, pa.string()),
    pa.field(SEQ_NO, pa.int64()),
    pa.field(PRIMARY_TERM, pa.int64()),
    pa.field(VERSION, pa.int64()),
)


def _find_inferred_doubles(definition: TableDefinition) -> frozenset[str]:
    """Return the storage names of the columns and sub-columns inferred as double precision or an array of it."""
    found = set()
    for column in definition.columns:
        if column.is_inferred and innermost(column.type) == DOUBLE:
            found.add(f"c{column.oid}")
        if inferred := set(column.inferred_keys):
            leaves = subcolumns_of(column)
            found.update(leaf.source for leaf in leaves if leaf.path in inferred and innermost(leaf.type) == DOUBLE)
    return frozenset(found)


def _find_missing_values(definition: TableDefinition) -> dict[str, pa.Array]:
    """Return a stored array of one value for each column and sub-column that has a missing value, by source."""
    found = {}
    for column in definition.columns:
        if column.missing_value:
            value = found[f"c{column.oid}"] = fill_missing(stored_field(column), 1)
            leaves = list(subcolumns_of(column))
            found.update(zip((leaf.source for leaf in leaves), shred(value, leaves), strict=True))
    return found


class _ColumnLayout:
    """The part of a layout that depends only on the columns. All shards of a table and of its partitions share it."""

    def __init__(self, definition: TableDefinition) -> None:
        self._definitions = definition.columns  # Keeps their id from being reused.
        #: The recipes of ids, by the primary key and the position of the routing column in it.
        self.key_recipes: dict[object, KeyRecipe] = {}
        #: The sub-columns of object columns, by source.
        leaves = {leaf.source: leaf for column in definition.columns for leaf in subcolumns_of(column)}
        has_objects = any(innermost(column.type).kind == TypeKind.OBJECT for column in definition.columns)
        self.subcolumns: Mapping[str, Subcolumn] = SubcolumnsBySource(leaves) if has_objects else leaves
        #: The sub-columns of each column of objects that has any, by its source. Arrays of objects are left out.
        self.object_subcolumns: dict[str, list[Subcolumn]] = {}
        for leaf in self.subcolumns.values():
            if leaf.array_at != 0:
                self.object_subcolumns.setdefault(leaf.base, []).append(leaf)
        #: The SQL type of every table column, sub-column and system column, by source.
        self.types: Mapping[str, DataType] = {
            **{f"c{column.oid}": column.type for column in definition.columns},
            **{source: leaf.type for source, leaf in self.subcolumns.items()},
            **SYSTEM_TYPES,
        }
        #: The double precision columns and sub-columns whose older rows may have been stored as integers.
        self.inferred_doubles = _find_inferred_doubles(definition)
        #: The value, in an array of one, that a column has in blocks that lack it. It is NULL for any other source.
        self.missing: Mapping[str, pa.Array] = _find_missing_values(definition)
        #: The conversions of the columns whose older rows may have integers, or fewer digits after the point.
        self.widenings: dict[str, Callable[[Any], Any]] = dict.fromkeys(self.inferred_doubles, as_double)
        for column in definition.columns:
            if column.is_inferred and (scale := innermost(column.type).scale):
                self.widenings[f"c{column.oid}"] = partial(pad_to_scale, scale=scale)
        #: The sources for which a column index may be built.
        self.indexed = frozenset(
            source
            for column in definition.columns
            if column.index != "off"
            for source in (f"c{column.oid}", *(leaf.source for leaf in subcolumns_of(column)))
        )
        #: The (name, source) of each table column, in table order.
        self.columns: tuple[tuple[str, str], ...] = tuple((c.name, f"c{c.oid}") for c in definition.columns)


#: The column layouts in use, by the id of the tuple of column definitions.
_COLUMN_LAYOUTS: Final = WeakValueDictionary[int, _ColumnLayout]()


class Layout:
    """The storage view of one table definition: the physical name (source) and SQL type of every column."""

    __slots__ = (
        "_shared",
        "columns",
        "definition",
        "has_sealed_times",
        "index_specs",
        "indexed",
        "inferred_doubles",
        "is_sealed",
        "is_synchronous",
        "key_recipe",
        "may_lag",
        "missing",
        "refuses_writes",
        "subcolumns",
        "types",
        "widenings",
    )

    def __init__(self, definition: TableDefinition) -> None:
        self.definition = definition
        self.is_sealed = definition.is_sealed
        self.refuses_writes = self.is_sealed or definition.cold is not None
        #: The target of a resize only copies what the table has accepted.
        is_resize_target = definition.mirror_of is not None and not definition.subscription
        self.has_sealed_times = definition.seal is not None and not definition.seal.is_open and not is_resize_target
        #: True if ``translog.durability`` is REQUEST (the default), so writes are acknowledged and visible only once
        #: they are on disk. ASYNC does not wait.
        self.is_synchronous = has_synchronous_log(definition)
        self.may_lag = may_lag(definition.settings)
        shared = _COLUMN_LAYOUTS.get(id(definition.columns))
        if shared is None:
            shared = _COLUMN_LAYOUTS[id(definition.columns)] = _ColumnLayout(definition)
        self._shared = shared
        key = (definition.primary_key, clustered_position(definition))
        if key not in shared.key_recipes:
            shared.key_recipes[key] = find_key_recipe(definition)
        #: The key columns that the ids of new rows are made from, or nothing if ids are generated.
        self.key_recipe = shared.key_recipes[key]
        self.subcolumns, self.types, self.columns = shared.subcolumns, shared.types, shared.columns
        self.inferred_doubles, self.indexed, self.missing = shared.inferred_doubles, shared.indexed, shared.missing
        self.widenings = shared.widenings
        #: What :mod:`cratepy.storage.index.specs` has derived from this definition.
        self.index_specs: dict[object, Any] = {}

    @property
    def is_compacted(self) -> bool:
        """Return True if writes to the table are blocked and ``merge.compact_read_only`` is set.

        Such a table is to be compacted into few, highly compressed segments. This does not tell whether that has
        happened.
        """
        settings = self.definition.settings
        is_read_only = settings.get("blocks.write") is True or settings.get("blocks.read_only") is True
        return is_read_only and settings.get("merge.compact_read_only") is True

    @property
    def codec(self) -> str:
        """Return the codec for new segments: ``default`` or ``best_compression``."""
        if self.is_compacted:
            return BEST_COMPRESSION
        value = self.definition.settings.get("codec", DEFAULT_CODEC)
        return BEST_COMPRESSION if value == BEST_COMPRESSION else DEFAULT_CODEC

    @property
    def merge_codec(self) -> str:
        """Return the codec for the segments that merges write. ``compact`` packs their column chunks.

        A table with an index is not packed, because reading one value of a packed chunk means unpacking them all.
        """
        codec = self.codec
        if self.definition.sorted_indexes and not is_agent_table(self.definition):
            return codec
        if self.segment_format == OLDEST_SEGMENT_FORMAT or self.definition.settings.get("codec") == UNCOMPRESSED:
            return codec
        return COMPACT if codec == DEFAULT_CODEC else codec

    @property
    def segment_format(self) -> int:
        """Return the format of new segments. It is the oldest one while some node cannot read the newest."""
        return self.definition.segment_format

    @property
    def sort_sources(self) -> tuple[str, ...]:
        """Return the columns and sub-columns by which merges sort rows, or nothing if rows keep their order."""
        if self.segment_format == OLDEST_SEGMENT_FORMAT:
            return ()
        return find_sort_sources(self.definition)

    @property
    def object_subcolumns(self) -> Mapping[str, Sequence[Subcolumn]]:
        """Return the sub-columns of the object columns, by source, for which each new block chooses its own form."""
        return {} if self.segment_format == OLDEST_SEGMENT_FORMAT else self._shared.object_subcolumns

    @property
    def segment_subcolumns(self) -> Mapping[str, Subcolumn]:
        """Return the sub-columns that all blocks of a new segment store, by source.

        Of the :attr:`object_subcolumns`, these are only the parts of the primary key and of the sort key.
        """
        if not (chosen := self.object_subcolumns):
            return self.subcolumns
        key = (get_key_column(self.definition, name).source for name in self.definition.primary_key)
        wanted = {*key, *self.sort_sources}
        return {source: leaf for source, leaf in self.subcolumns.items() if leaf.base not in chosen or source in wanted}

    def widen(self, source: str, cells: list[Any]) -> list[Any]:
        """Convert a column's values to its current type, since rows from before a widening have the earlier one."""
        convert = self.widenings.get(source)
        return cells if convert is None else list(map(convert, cells))

    def type_of(self, source: str) -> DataType:
        """Return the SQL type of the column whose storage name is ``source``, such as ``c3``.

        Raise StaleRouting if this node does not know the column yet.
        """
        found = self.types.get(source)
        if found is None:
            if (leaf := self.subcolumns.get(source)) is not None and leaf.base in self.types:
                return leaf.type
            # The caller planned with a newer definition than this node has applied.
            raise StaleRouting(f"table {self.definition.name} has no column {source} on this node")
        return found

    def fill_missing(self, source: str, count: int) -> pa.Array:
        """Return a column in execution representation for ``count`` rows that lack it."""
        wanted, value = arrow_type(self.type_of(source)), self.missing.get(source)
        return shared_nulls(count, wanted) if value is None else cast_stored_column(repeat_value(value, count), wanted)

    def stored_schema(self, schemas: Iterable[pa.Schema]) -> pa.Schema:
        """Return the schema for a segment built from batches with these schemas: the union of their columns, then the
        system columns.

        Table columns have the order of the definition. Dropped columns remain as long as any input has them. Each
        column has the widest of its types in the inputs and the definition, which may be older than the rows.
        Sub-columns are left out; see ``storage.segment.shredding``.
        """
        fields: dict[str, pa.Field] = {}
        for schema in schemas:
            for field in schema:
                if not is_subcolumn_source(field.name):
                    fields[field.name] = choose_wider_field(fields.get(field.name, field), field)
        for field in SYSTEM_FIELDS:
            fields.pop(field.name, None)
        known = [
            choose_wider_field(stored_field(column), written)
            for column in self.definition.columns
            if (written := fields.pop(f"c{column.oid}", None)) is not None
        ]
        return pa.schema([*known, *fields.values(), *SYSTEM_FIELDS])


class Block:
    """A record batch with cached cell readers. ``reader`` is thread-safe: at worst, a reader is created twice."""

    __slots__ = ("batch", "readers")

    def __init__(self, batch: pa.RecordBatch) -> None:
        self.batch = batch
        #: The readers created so far, by source. They can be larger than a one-row block, but the write buffer keeps
        #: few such blocks.
        self.readers: dict[str, CellReader] = {}

    def column(self, source: str) -> pa.Array | None:
        """Return a column in storage representation, or None if it was added later."""
        index = self.batch.schema.get_field_index(source)
        return self.batch.column(index) if index >= 0 else None

    def take(self, positions: np.ndarray) -> pa.RecordBatch:
        """Return the rows at the ascending ``positions``."""
        return self.batch if len(positions) == self.row_count else self.batch.take(pa.array(positions))

    def slice_column(self, source: str, start: int, stop: int) -> pa.Array | None:
        """Return the rows ``start`` to ``stop`` of a column, or None if it was added later."""
        column = self.column(source)
        return column if column is None or stop - start == len(column) else column.slice(start, stop - start)

    @property
    def schema(self) -> pa.Schema:
        return self.batch.schema

    @property
    def row_count(self) -> int:
        rows: int = self.batch.num_rows
        return rows

    def has(self, source: str) -> bool:
        """Return True if the block stores the column ``source``."""
        return bool(self.batch.schema.get_field_index(source) >= 0)

    def reader(self, source: str, data_type: DataType) -> CellReader:
        """Return a cached function that maps a row position to the column's SQL value."""
        reader = self.readers.get(source)
        if reader is None:
            array = self.column(source)
            reader = read_null if array is None else cell_reader(array, data_type)
            self.readers[source] = reader
        return reader


class ReadableBlock(Protocol):
    """A block of rows, in memory or in a segment, whose cells can be read one at a time."""

    def has(self, source: str, /) -> bool:
        """Return True if the block stores the column ``source``."""

    def reader(self, source: str, data_type: DataType, /) -> CellReader:
        """Return a function from a row's position in the block to its SQL value of the column ``source``."""


def column_reader(block: ReadableBlock, source: str, layout: Layout) -> CellReader:
    """Return a cell reader for a column of the layout, which gives its missing value if the block lacks the column."""
    data_type = layout.type_of(source)
    leaf = layout.subcolumns.get(source)
    if leaf is not None and not block.has(source):
        return subcolumn_reader(leaf, column_reader(block, leaf.base, layout))
    if source not in layout.missing or block.has(source):
        return block.reader(source, data_type)
    read = cell_reader(layout.missing[source], data_type)
    return lambda _row: read(0)


def read_document(block: ReadableBlock, row: int, layout: Layout) -> dict[str, Any]:
    """Return a row as a dict of its non-NULL columns, which is the value of ``_doc``."""
    document = {}
    for name, source in layout.columns:
        if (value := column_reader(block, source, layout)(row)) is not None:
            document[name] = to_document_value(layout.widen(source, [value])[0], layout.types[source])
    return document


def to_raw_json(document: dict[str, Any]) -> str:
    """Serialize a document to JSON, which is the value of ``_raw``."""
    return msgspec.json.encode(document).decode()


def conform_to_schema(batch: pa.RecordBatch, schema: pa.Schema) -> pa.RecordBatch:
    """Cast a batch to ``schema``, and fill the columns that it lacks with their missing values."""
    if batch.schema.equals(schema):
        return batch
    arrays = []
    for field in schema:
        index = batch.schema.get_field_index(field.name)
        column = batch.column(index) if index >= 0 else fill_missing(field, batch.num_rows)
        arrays.append(column if column.type == field.type else cast_stored_column(column, field.type))
    return pa.RecordBatch.from_arrays(arrays, schema=schema)


def make_batch(columns: list[pa.Array], sources: Sequence[str], count: int) -> pa.RecordBatch:
    """Return a batch of ``count`` rows whose columns, if there are any, are named by ``sources``."""
    if columns:
        return pa.RecordBatch.from_arrays(columns, names=list(sources))
    # A batch without columns keeps its row count only if it is made by dropping columns.
    return pa.RecordBatch.from_arrays([pa.nulls(count)], names=["rows"]).select([])


def is_agent_table(definition: TableDefinition) -> bool:
    """Return True for a table as agents create it. Unpacked, its samples would take many times the space."""
    return definition.column_policy == "dynamic" and definition.column(PARTITION_COLUMN) is not None


def has_synchronous_log(definition: TableDefinition) -> bool:
    """Return True if the table's writes wait for the disk before they are acknowledged."""
    return str(definition.settings.get("translog.durability")).upper() != "ASYNC"
