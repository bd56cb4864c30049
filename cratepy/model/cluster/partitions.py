"""Looks up the partitions of a table, their definitions and identifiers, and the shards that rows belong to.

In the cluster state, each partition has its own entry next to its table's. This module also defines **shard keys**:
integers that identify a shard of any partition, so that code which routes rows need not know about partitions. The low
bits of a shard key are the shard number, and the high bits are the partition's oid. Oids are never reused, so a shard
key always refers to the same partition.

Results are cached for the most recent cluster states, and are recomputed only for tables that changed.
"""

from __future__ import annotations

import base64
import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import field
from itertools import islice
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.errors import OperationOnInaccessibleRelation, PartitionUnknown
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.rewrites import build_mirror_schema
from cratepy.model.catalog.schema import Partition, TableDefinition
from cratepy.model.catalog.subcolumns import KeyColumn, get_key_column
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.routing import decode_document_id, shard_of, vint
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.table_changes import compare_tables
from cratepy.resources.caches import Cache, CacheName
from cratepy.support.records import dataclass
from cratepy.types.casts import to_json_value
from cratepy.types.data_types import UNDEFINED, DataType, TypeKind
from cratepy.types.object_numbers import make_type_remover

replace = msgspec.structs.replace

_SINGLE: Final = struct.Struct("<f")
#: The values of the PARTITIONED BY columns, as key strings.
PartitionValues = tuple[str | None, ...]


@dataclass(frozen=True, slots=True)
class PartitionEntry:
    """A partition, with its SQL values in the order of the PARTITIONED BY columns."""

    values: tuple[Any, ...]
    uuid: str


@dataclass(frozen=True, slots=True)
class Partitions:
    """The uuids of one table's partitions, indexed by partition values and by oid, in order of creation.

    ``entries`` caches the SQL values and the uuid of each partition. :mod:`cratepy.plan_analysis.partition_pruning`
    fills it on first use.
    """

    by_values: Mapping[PartitionValues, str]
    by_oid: Mapping[int, str]
    entries: list[PartitionEntry] = field(default_factory=list, compare=False)


NO_PARTITIONS: Final = Partitions({}, {})

_Tables = Mapping[str, TableState]
#: The table maps of the most recently seen states, each with the partitions of every partitioned table.
_RECENT_STATES: Final[list[tuple[_Tables, dict[str, Partitions]]]] = []
#: The number of cached states. Calls alternate between the accepted and the visible state, and readers may lag by one.
_RECENT_STATES_MAX: Final = 3


def partitions_of(state: ClusterState, table_uuid: str) -> Partitions:
    """Return the index of a table's partitions, by values and by oid. It is empty if the table has none."""
    return state.look_up(_find_partitions, table_uuid)


def is_cold(state: ClusterState, uuid: str) -> bool:
    """Return True if the uuid is that of a partition whose rows are read from a repository."""
    return (entry := state.tables.get(uuid)) is not None and entry.definition.is_remote


def has_cold_partitions(state: ClusterState, table_uuid: str) -> bool:
    """Return True if some partition of the table :func:`is_cold`."""
    return state.look_up(_has_cold_partitions, table_uuid)


def _has_cold_partitions(state: ClusterState, table_uuid: str) -> bool:
    return any(is_cold(state, uuid) for uuid in partitions_of(state, table_uuid).by_oid.values())


def _find_partitions(state: ClusterState, table_uuid: str) -> Partitions:
    return _all_partitions(state.tables).get(table_uuid, NO_PARTITIONS)


def _all_partitions(tables: _Tables) -> dict[str, Partitions]:
    """Return the partitions of every partitioned table by table uuid, reusing the results for recent states."""
    last = tuple(_RECENT_STATES)
    for known, found in last:
        if known is tables:
            return found
    known, found = last[0] if last else ({}, {})
    changed = _tables_with_other_partitions(known, tables)
    if changed:
        found = dict(found)
        appended = _find_appended(known, tables)
        if appended is None:
            for uuid in changed:
                found.pop(uuid, None)
        else:
            _forget_removed(found, {uuid: known[uuid] for uuid in compare_tables(known, tables).removed}, changed)
        for uuid, new in _index_partitions(tables if appended is None else appended, changed).items():
            old = found.get(uuid, NO_PARTITIONS)
            found[uuid] = Partitions({**old.by_values, **new.by_values}, {**old.by_oid, **new.by_oid})
    _RECENT_STATES[:] = [(tables, found), *last[: _RECENT_STATES_MAX - 1]]
    return found


def _find_appended(old: _Tables, new: _Tables) -> _Tables | None:
    """Return the new entries if they come last and the remaining ones keep their identity, as when a day begins."""
    changes = compare_tables(old, new)
    appended = {uuid: new[uuid] for uuid in changes.changed if uuid not in old}
    is_altered = any(_identify(old[uuid]) != _identify(new[uuid]) for uuid in changes.changed if uuid in old)
    if is_altered or list(islice(new, len(new) - len(appended), None)) != list(appended):
        return None
    return appended


def _forget_removed(found: dict[str, Partitions], removed: _Tables, table_uuids: set[str]) -> None:
    """Replace the indexes of these tables in ``found`` with ones that lack the removed partitions."""
    for uuid, gone in _index_partitions(removed, table_uuids).items():
        by_values = dict(found[uuid].by_values)
        by_oid = dict(found.pop(uuid).by_oid)
        for values in gone.by_values:
            by_values.pop(values, None)
        for oid in gone.by_oid:
            by_oid.pop(oid, None)
        if by_oid:
            found[uuid] = Partitions(by_values, by_oid)


def _identify(table: TableState | None) -> tuple[Partition | None, int]:
    """Return what the index of partitions knows of an entry."""
    return (None, 0) if table is None else (table.definition.partition, table.definition.oid)


def _tables_with_other_partitions(old: _Tables, new: _Tables) -> set[str]:
    """Return the uuids of the tables that have gained or lost a partition, or whose partition has another identity."""
    changes, found = compare_tables(old, new), set[str]()
    for uuid in (*changes.changed, *changes.removed):
        before = _identify(old.get(uuid))
        after = _identify(new.get(uuid))
        if before != after:
            found.update(partition.table_uuid for partition, _ in (before, after) if partition is not None)
    return found


def _index_partitions(tables: _Tables, table_uuids: set[str]) -> dict[str, Partitions]:
    """Build the partition index of each table whose uuid is in ``table_uuids``."""
    by_values: dict[str, dict[PartitionValues, str]] = {}
    by_oid: dict[str, dict[int, str]] = {}
    for uuid, table in tables.items():
        definition = table.definition
        part = definition.partition
        if part is not None and part.table_uuid in table_uuids:
            by_values.setdefault(part.table_uuid, {})[part.values] = uuid
            by_oid.setdefault(part.table_uuid, {})[definition.oid] = uuid
    return {uuid: Partitions(by_values[uuid], by_oid[uuid]) for uuid in by_values}


def tables_with_shards(state: ClusterState, table_uuid: str) -> Iterable[str]:
    """Return the uuids of the entries that hold a table's shards: its own, or those of its partitions."""
    table = state.tables.get(table_uuid)
    if table is None or not table.definition.partitioned_by:
        return (table_uuid,)
    return partitions_of(state, table_uuid).by_oid.values()


def check_all_blocks(state: ClusterState, table: TableDefinition, operation: str) -> None:
    """Raise an error if the table or one of its partitions is closed or has a block that forbids the operation."""
    check_blocks(table, operation)
    for uuid in partitions_of(state, table.uuid).by_oid.values():
        partition = state.tables[uuid].definition
        if partition.is_closed:
            raise OperationOnInaccessibleRelation(
                f'The partition {ident_of(partition)} of the relation "{table.name}" doesn\'t allow {operation} '
                "operations, as it is currently closed. Open it first"
            )
        check_blocks(partition if partition.cold is None else merge_definitions(table, partition), operation)


# --- definitions -----------------------------------------------------------------------------------------------------

#: The merged definitions by partition uuid. The version of each is the pair of definitions that it was made from.
_MERGED_DEFINITIONS: Final = Cache[str, TableDefinition](
    CacheName.PARTITIONS, limits.PARTITION_DEFINITIONS_KEPT, is_by_table=True
)


def full_definition(state: ClusterState, table: TableState) -> TableDefinition:
    """Return the complete definition by which the rows of a table, partition or resize target are stored.

    A partition combines its table's columns with its own shards and settings. The hidden target of a resize takes the
    columns of the table that it copies in the same way. The version rises whenever either definition changes; until
    then, the same object is returned while it stays cached.
    """
    partition = table.definition
    if partition.mirror_of is not None and not partition.mirror_of.subscription:
        return merge_definitions(full_definition(state, state.tables[partition.mirror_of.uuid]), partition)
    if partition.partition is None:
        return partition
    return merge_definitions(state.tables[partition.partition.table_uuid].definition, partition)


def merge_definitions(table: TableDefinition, partition: TableDefinition) -> TableDefinition:
    """Return a table's definition with the identity, shards and settings of its partition or resize target.

    ``partition`` is the definition of that partition or target. The version is the sum of both versions. The result is
    cached.
    """
    if (known := _MERGED_DEFINITIONS.get(partition.uuid, (table, partition))) is not None:
        return known
    full = replace(
        build_mirror_schema(table) if partition.is_hidden else table,
        uuid=partition.uuid,
        oid=partition.oid,
        shards=partition.shards,
        routing_shards=partition.routing_shards,
        replicas=partition.replicas,
        settings=partition.settings,
        is_closed=partition.is_closed,
        partition=partition.partition,
        restored_from=partition.restored_from,
        mirror_of=partition.mirror_of,
        resize=partition.resize,
        cold=partition.cold,
        version=table.version + partition.version,
    )
    return _MERGED_DEFINITIONS.put(partition.uuid, full, (table, partition))


# --- shard keys ------------------------------------------------------------------------------------------------------

#: A table or partition has at most 1,024 shards.
_SHARD_BITS: Final = 16
_SHARD_MASK: Final = (1 << _SHARD_BITS) - 1


#: The shard key of a row whose partition does not exist. No partition has the oid 0.
NO_SHARD: Final = 0


def make_shard_key(oid: int, shard: int) -> int:
    """Pack a partition's oid and a shard number into a shard key, an integer that identifies that shard."""
    return oid << _SHARD_BITS | shard


def resolve_shard_key(state: ClusterState, definition: TableDefinition, shard_key: int) -> tuple[TableDefinition, int]:
    """Resolve a shard key of a table to the definition of its table or partition, and the shard number.

    Raises PartitionUnknown if the partition was dropped. If it was resized, the returned definition has the old uuid,
    which is no longer in the state: see :func:`find_resize_successor`.
    """
    if not definition.partitioned_by:
        return definition, shard_key
    uuid = partitions_of(state, definition.uuid).by_oid.get(shard_key >> _SHARD_BITS)
    if uuid is not None:
        return full_definition(state, state.tables[uuid]), shard_key & _SHARD_MASK
    if shard_key != NO_SHARD:
        for other in partitions_of(state, definition.uuid).by_oid.values():
            for former in state.tables[other].definition.formerly:
                if former.oid == shard_key >> _SHARD_BITS:
                    return replace(
                        full_definition(state, state.tables[other]), uuid=former.uuid
                    ), shard_key & _SHARD_MASK
    raise PartitionUnknown(f"A partition of table '{definition.name}' was dropped at the same time")


def find_resize_successor(state: ClusterState, uuid: str) -> TableDefinition | None:
    """Return the full definition of the table or partition that replaced this one in a resize.

    Returns None if the uuid is still current, or if the table was dropped.
    """
    table = None if uuid in state.tables else state.current(uuid)
    return None if table is None else full_definition(state, table)


def shard_key_of_id(state: ClusterState, definition: TableDefinition, row_id: str) -> int:
    """Return the shard key for a row id of a partitioned table, whose primary key includes the partition values.

    Returns :data:`NO_SHARD` if the id is malformed or the partition does not exist.
    """
    try:
        texts = dict(zip(definition.primary_key, decode_document_id(row_id, definition), strict=True))
    except ValueError:
        return NO_SHARD
    values = tuple(texts[name] for name in definition.partitioned_by)
    routing = row_id if definition.clustered_by is None else texts[definition.clustered_by]
    return shard_key_of_row(state, definition, values, routing)


def shard_key_of_row(state: ClusterState, definition: TableDefinition, values: PartitionValues, routing: str) -> int:
    """Return the shard key for these partition values and routing value, or :data:`NO_SHARD` if there is no such
    partition.
    """
    uuid = partitions_of(state, definition.uuid).by_values.get(values)
    if uuid is None:
        return NO_SHARD
    partition = state.tables[uuid].definition
    return make_shard_key(partition.oid, shard_of(routing, partition))


def list_partition_shard_keys(state: ClusterState, definition: TableDefinition, shard_key: int) -> list[int]:
    """Return the shard keys of all shards of the partition that has this one, or of a table without partitions.

    Raises PartitionUnknown if the partition was dropped.
    """
    entry, _ = resolve_shard_key(state, definition, shard_key)
    oid = entry.oid if definition.partitioned_by else 0
    return [make_shard_key(oid, shard) for shard in range(entry.shards)]


def all_shard_keys(state: ClusterState, definition: TableDefinition) -> list[int]:
    """Return the shard keys of all shards of a table, across all its partitions.

    A shard key packs a partition's oid and a shard number. For an unpartitioned table it is the shard number.
    """
    if not definition.partitioned_by:
        return list(range(definition.shards))
    partitions = partitions_of(state, definition.uuid).by_oid
    return [
        make_shard_key(oid, s) for oid, uuid in partitions.items() for s in range(state.tables[uuid].definition.shards)
    ]


# --- names and values ------------------------------------------------------------------------------------------------


def partition_columns(definition: TableDefinition) -> tuple[KeyColumn, ...]:
    """Return the PARTITIONED BY columns, in order."""
    return tuple(get_key_column(definition, name) for name in definition.partitioned_by)


def partition_ident(values: Sequence[str | None]) -> str:
    """Return the identifier of a partition in the system tables: its values in lower-case base32hex, as in CrateDB."""
    data = bytearray(vint(len(values)))
    for value in values:
        if value is None:
            data += vint(0)
        else:
            encoded = value.encode()
            data += vint(len(encoded) + 1)
            data += encoded
    return base64.b32hexencode(data).decode().rstrip("=").lower()


def ident_of(definition: TableDefinition) -> str | None:
    """Return the partition identifier of a definition, or None if it is not a partition."""
    return None if definition.partition is None else partition_ident(definition.partition.values)


def unknown_partition_error(table: RelationName, values: Sequence[str | None]) -> PartitionUnknown:
    """Return the error for a partition that does not exist."""
    return PartitionUnknown(f"No partition for table '{table}' with ident '{partition_ident(values)}' exists")


def parse_key_string(text: str | None, data_type: DataType) -> Any:
    """Convert the string form of a partition or key value back to the SQL value of the type. None stays None."""
    if text is None:
        return None
    if data_type.is_integer or data_type.is_timestamp or data_type.kind == TypeKind.DATE:
        return int(text)
    match data_type.kind:
        case TypeKind.BOOLEAN:
            return text == "t"
        case TypeKind.REAL:
            single: float = _SINGLE.unpack(_SINGLE.pack(float(text)))[0]
            return single
        case TypeKind.DOUBLE:
            return float(text)
        case _:
            return text


def typed_values(table: TableDefinition, partition: TableDefinition) -> Iterator[tuple[str, Any]]:
    """Yield the name of each partition column with its value as in an object, for ``partition`` of ``table``."""
    assert partition.partition is not None
    return decode_values(table, partition.partition.values)


def decode_values(table: TableDefinition, texts: Sequence[str | None]) -> Iterator[tuple[str, Any]]:
    """Yield the name of each partition column with its value as in an object, given the values as strings.

    The object has no typed keys, so a ``real`` becomes the double with its digits, such as 19.99.
    """
    for column, text in zip(partition_columns(table), texts, strict=True):
        value = to_json_value(parse_key_string(text, column.type), column.type)
        yield column.name, make_type_remover(column.type, UNDEFINED)(value)
