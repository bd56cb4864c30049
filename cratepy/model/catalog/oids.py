"""Computes the object ids (oids) that the PostgreSQL catalog shows for schemas, relations, indexes and roles.

User tables and views have their oid in the cluster state. Everything else gets a fixed oid here: PostgreSQL's own where
clients hard-code it (``pg_class`` is 1259), a number below 16,384 for the other system tables, and a hash of the name
for schemas, which have no other identity. Every oid is positive and fits an int4.
"""

from __future__ import annotations

import zlib
from functools import cache
from typing import Final

from cratepy.model.catalog.names import SUPERUSER, RelationName
from cratepy.model.catalog.system_tables import system_tables
from cratepy.types.pg_names import RelationNames

#: PostgreSQL's oids of its catalog tables (src/include/catalog).
PG_CATALOG_OIDS: Final = {
    "pg_attrdef": 2604, "pg_attribute": 1249, "pg_auth_members": 1261, "pg_authid": 1260, "pg_cast": 2605,
    "pg_class": 1259, "pg_collation": 3456, "pg_constraint": 2606, "pg_conversion": 2607, "pg_database": 1262,
    "pg_default_acl": 826, "pg_depend": 2608, "pg_description": 2609, "pg_enum": 3501, "pg_event_trigger": 3466,
    "pg_extension": 3079, "pg_foreign_data_wrapper": 2328, "pg_foreign_server": 1417, "pg_foreign_table": 3118,
    "pg_index": 2610, "pg_inherits": 2611, "pg_language": 2612, "pg_namespace": 2615, "pg_opclass": 2616,
    "pg_operator": 2617, "pg_opfamily": 2753, "pg_partitioned_table": 3350, "pg_policy": 3256, "pg_proc": 1255,
    "pg_publication": 6104, "pg_publication_rel": 6106, "pg_range": 3541, "pg_rewrite": 2618, "pg_sequence": 2224,
    "pg_shdepend": 1214, "pg_shdescription": 2396, "pg_statistic_ext": 3381, "pg_subscription": 6100,
    "pg_tablespace": 1213, "pg_trigger": 2620, "pg_type": 1247, "pg_am": 2601, "pg_ts_config": 3602,
    "pg_ts_dict": 3600, "pg_ts_parser": 3601, "pg_ts_template": 3764, "pg_user_mapping": 1418,
}  # fmt: skip
SCHEMA_OIDS: Final = {"pg_catalog": 11, "doc": 2200, "information_schema": 13_000, "sys": 13_001, "blob": 13_002}
#: The oid of the superuser, as in PostgreSQL.
SUPERUSER_OID: Final = 10
DATABASE_OID: Final = 1
_FIRST_SYSTEM_OID: Final = 14_000
#: The oid of a primary key index is its table's oid plus this offset.
PRIMARY_KEY_INDEX_OFFSET: Final = 1_000_000_000


def constraint_oid(table_oid: int, name: str) -> int:
    """Return the oid of a constraint, which is a hash of its table and name."""
    return 0x6000_0000 | (zlib.crc32(f"{table_oid} {name}".encode()) & 0x1FFF_FFFF)


def default_oid(table_oid: int, column: int) -> int:
    """Return the oid of a column's default in pg_attrdef."""
    return 0x6000_0000 | (zlib.crc32(f"{table_oid}/{column}".encode()) & 0x1FFF_FFFF)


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
    oids: dict[RelationName, int] = {}
    for position, name in enumerate(sorted(system_tables())):
        known = PG_CATALOG_OIDS.get(name.name) if name.schema == "pg_catalog" else None
        oids[name] = known or _FIRST_SYSTEM_OID + position
    return oids


def system_relation_oid(name: str) -> int | None:
    """Return the oid of a system table by its qualified or unqualified name, or None if it is unknown."""
    schema, _, table = name.replace('"', "").rpartition(".")
    schemas = (schema,) if schema else ("pg_catalog", "sys", "information_schema")
    for candidate in schemas:
        oid = system_relation_oids().get(RelationName(candidate, table))
        if oid is not None:
            return oid
    return None


def system_relation_name(oid: int) -> str | None:
    """Return the name that ``regclass`` prints for a system table, or None if the oid is not one."""
    for name, known in system_relation_oids().items():
        if known == oid:
            return name.name if name.schema == "pg_catalog" else str(name)
    return None


#: The names of the system tables, for casts to and from ``regclass``.
SYSTEM_RELATIONS: Final = RelationNames(system_relation_oid, system_relation_name)
