"""Maps the names of the system tables to their oids and back, for casts to and from ``regclass``.

The names belong to the type system because they are part of values: the canonical text of a composite value, which is
also what is stored, spells a ``regclass`` attribute by name. They come from ``system_tables.txt``.
"""

from __future__ import annotations

import re
from functools import cache
from importlib import resources
from typing import Final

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
_FIRST_SYSTEM_OID: Final = 14_000
_TABLE_NAME: Final = re.compile(r"^([a-z_]+)\.(\w+): ", re.MULTILINE)


def read_system_declarations() -> str:
    """Read the text that declares the system tables and their columns."""
    return resources.files("cratepy.types").joinpath("system_tables.txt").read_text(encoding="utf-8")


@cache
def assign_system_oids() -> dict[tuple[str, str], int]:
    """Return the oid of every system table, by schema and name."""
    oids = {}
    for position, (schema, table) in enumerate(sorted(_TABLE_NAME.findall(read_system_declarations()))):
        known = PG_CATALOG_OIDS.get(table) if schema == "pg_catalog" else None
        oids[schema, table] = known or _FIRST_SYSTEM_OID + position
    return oids


def system_relation_oid(name: str) -> int | None:
    """Return the oid of a system table by its qualified or unqualified name, or None if it is unknown."""
    schema, _, table = name.replace('"', "").rpartition(".")
    for candidate in (schema,) if schema else ("pg_catalog", "sys", "information_schema"):
        oid = assign_system_oids().get((candidate, table))
        if oid is not None:
            return oid
    return None


def system_relation_name(oid: int) -> str | None:
    """Return the name that ``regclass`` prints for a system table, or None if the oid is not one."""
    for (schema, table), known in assign_system_oids().items():
        if known == oid:
            return table if schema == "pg_catalog" else f"{schema}.{table}"
    return None
