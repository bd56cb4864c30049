"""Precomputes the facts about a table that writes need, once per version of its definition."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pyarrow as pa

from cratepy import limits
from cratepy.execution.writes.rows.known_objects import KnownObjects, holds_objects
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.subcolumns import KeyColumn, Subcolumn, get_key_column
from cratepy.model.cluster.partitions import partition_columns
from cratepy.model.cluster.routing import clustered_position, routing_column, shard_router
from cratepy.model.cluster.series_placement import SeriesPlacement, find_series_placement
from cratepy.model.settings.access_paths import AccessPath, PathScope, may_try
from cratepy.resources.caches import Cache, CacheName
from cratepy.storage.head.series_keys import SeriesKey, find_series_key
from cratepy.storage.index.unique_keys import UniqueKey, list_unique_keys
from cratepy.storage.rows.missing_values import stored_field
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.key_recipes import KeyRecipe, find_key_recipe
from cratepy.storage.text.fields import costly_fields
from cratepy.support.records import dataclass
from cratepy.types.data_types import TEXT, DataType


@dataclass(frozen=True, slots=True, kw_only=True)
class TableLayout:
    """The precomputed columns, key and routing of one version of a table. Positions are indexes into ``columns``."""

    definition: TableDefinition
    columns: tuple[ColumnDefinition, ...]
    #: One field ``c<oid>`` per column.
    schema: pa.Schema
    position_by_name: dict[str, int]
    by_oid: dict[int, ColumnDefinition]
    #: Oids of the primary key columns in key order, and their types.
    key: tuple[int, ...]
    key_types: tuple[DataType, ...]
    #: The indexes of the primary key columns in ``columns``.
    key_positions: tuple[int, ...]
    #: For each key column, its sub-column if the key is inside an object. The oid is then that of the object.
    key_leaves: tuple[Subcolumn | None, ...]
    #: The index of the CLUSTERED BY column in the primary key, for composite ids.
    clustered_position: int | None
    #: The recipe of storage that is certain to give the same ids as the key columns do here, or None.
    key_recipe: KeyRecipe | None
    #: The key as storage needs it for rows of time series, or None if the table cannot take them in that form.
    series_key: SeriesKey | None
    #: Oid of the CLUSTERED BY column if rows are not routed by ``_id``.
    routing: int | None
    #: The sub-column that routes rows, if that column is an object.
    routing_leaf: Subcolumn | None
    #: How that column is generated, if it groups series by their target.
    placement: SeriesPlacement | None
    #: The PARTITIONED BY columns.
    partitioned_by: tuple[KeyColumn, ...]
    required: tuple[ColumnDefinition, ...]
    #: True if an analyzer of the table may reject a string.
    has_costly_analyzers: bool
    shard_of: Callable[[str], int]
    #: The check for each column that holds objects, by name.
    known_objects: dict[str, KnownObjects]
    unique_keys: Sequence[UniqueKey]

    def find_known_objects(self, scope: PathScope) -> dict[str, KnownObjects]:
        """Return ``known_objects``, or nothing if a statement has closed that path."""
        return self.known_objects if self.known_objects and may_try(AccessPath.KNOWN_OBJECTS, scope) else {}

    def column(self, name: str) -> ColumnDefinition:
        return self.columns[self.position_by_name[name]]

    def find(self, name: str) -> ColumnDefinition | None:
        """Return the column with this name, or None."""
        position = self.position_by_name.get(name)
        return None if position is None else self.columns[position]


class LayoutCache:
    """A bounded cache of the layout of each table's most recently used definition."""

    def __init__(self) -> None:
        self._known: Cache[str, TableLayout] = Cache(
            CacheName.TABLE_LAYOUTS, limits.PLAN_CACHE_ENTRIES_MAX, is_by_table=True
        )

    def of(self, definition: TableDefinition) -> TableLayout:
        """Return the layout of a table definition, computing it unless that version is cached."""
        known = self._known.get(definition.uuid, definition.version)
        return known or self._known.put(definition.uuid, make_layout(definition), definition.version)


def make_layout(definition: TableDefinition) -> TableLayout:
    """Precompute the Arrow schema, column lookups, key columns and routing that writes to the table need."""
    columns = definition.columns
    schema = pa.schema(map(stored_field, columns))
    key = tuple(get_key_column(definition, name) for name in definition.primary_key)
    clustered = routing_column(definition)
    has_plain_key = all(
        key_column.subcolumn is None
        and (key_column.type == TEXT or key_column.type.is_integer or key_column.type.is_timestamp)
        for key_column in key
    )
    return TableLayout(
        definition=definition,
        columns=columns,
        schema=schema,
        position_by_name={column.name: i for i, column in enumerate(columns)},
        by_oid={column.oid: column for column in columns},
        key=tuple(column.oid for column in key),
        key_types=tuple(column.type for column in key),
        key_positions=tuple([column.oid for column in columns].index(column.oid) for column in key),
        key_leaves=tuple(column.subcolumn for column in key),
        clustered_position=clustered_position(definition),
        key_recipe=find_key_recipe(definition) if has_plain_key else None,
        series_key=find_series_key(definition),
        routing=None if clustered is None else clustered.oid,
        routing_leaf=None if clustered is None else clustered.subcolumn,
        placement=find_series_placement(definition),
        partitioned_by=partition_columns(definition),
        required=tuple(c for c in columns if not c.is_nullable and c.name not in definition.primary_key),
        has_costly_analyzers=bool(costly_fields(definition)),
        shard_of=shard_router(definition),
        known_objects={column.name: KnownObjects(column) for column in columns if holds_objects(column.type)},
        unique_keys=list_unique_keys(Layout(definition)) if definition.unique_indexes else (),
    )
