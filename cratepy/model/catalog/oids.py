"""Computes the object ids (oids) that the PostgreSQL catalog shows for schemas, relations, indexes and roles.

User tables and views have their oid in the cluster state. Everything else gets a fixed oid here: PostgreSQL's own where
clients hard-code it (``pg_class`` is 1259), a number below 16,384 for the other system tables, and a hash of the name
for schemas, which have no other identity. Every oid is positive and fits an int4.
"""

from __future__ import annotations

import zlib
from functools import cache
from typing import Final

from cratepy.model.catalog.names import CATALOG_NAME, SUPERUSER, RelationName
from cratepy.model.catalog.sorted_indexes import TABLE_INDEXES_MAX
from cratepy.types.system_relations import assign_system_oids

SCHEMA_OIDS: Final = {"pg_catalog": 11, "doc": 2200, "information_schema": 13_000, "sys": 13_001, "blob": 13_002}
#: The oid of the superuser, as in PostgreSQL.
SUPERUSER_OID: Final = 10
DATABASE_OID: Final = 1
#: The oid of a primary key index is its table's oid plus this offset.
PRIMARY_KEY_INDEX_OFFSET: Final = 1_000_000_000
#: The oid of the table in which a dump has the expired rows of a rollup is the view's oid plus this offset.
HISTORY_TABLE_OFFSET: Final = 500_000_000
_INDEX_OIDS: Final = range(600_000_000, PRIMARY_KEY_INDEX_OFFSET)


def index_oid(table_oid: int, number: int) -> int:
    """Return the oid of an index that CREATE INDEX has added."""
    return _INDEX_OIDS[(table_oid * TABLE_INDEXES_MAX + number) % len(_INDEX_OIDS)]


def constraint_oid(table_oid: int, name: str) -> int:
    """Return the oid of a constraint, which is a hash of its table and name."""
    return 0x6000_0000 | (zlib.crc32(f"{table_oid} {name}".encode()) & 0x1FFF_FFFF)


def default_oid(table_oid: int, column: int) -> int:
    """Return the oid of a column's default in pg_attrdef."""
    return 0x6000_0000 | (zlib.crc32(f"{table_oid}/{column}".encode()) & 0x1FFF_FFFF)


def database_oid(name: str) -> int:
    return DATABASE_OID if name == CATALOG_NAME else schema_oid(name)


def role_oid(name: str) -> int:
    """Return the oid of a user or role. It is the same on every node."""
    return SUPERUSER_OID if name == SUPERUSER else 0x4000_0000 | (zlib.crc32(f"role {name}".encode()) & 0x3FFF_FFFF)


def replication_oid(kind: str, name: str) -> int:
    """Return the oid of a publication or subscription. It is the same on every node."""
    return 0x4000_0000 | (zlib.crc32(f"{kind} {name}".encode()) & 0x3FFF_FFFF)


def schema_oid(name: str) -> int:
    """Return the oid of a schema. It is the same on every node."""
    return SCHEMA_OIDS.get(name) or 0x4000_0000 | (zlib.crc32(name.encode()) & 0x3FFF_FFFF)


@cache
def system_relation_oids() -> dict[RelationName, int]:
    """Return the oid of every system table, by name."""
    return {RelationName(*name): oid for name, oid in assign_system_oids().items()}
