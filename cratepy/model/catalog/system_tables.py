"""Loads the columns and types of the tables in sys, information_schema and pg_catalog from ``system_tables.txt``.

The file has CrateDB's tables in CrateDB's (alphabetical) column order, with the additions of PostgreSQL 15, followed by
PostgreSQL tables that CrateDB lacks and clients query (these are empty). A column that is never NULL is marked ``not
null``. ``execution.system`` produces the rows.
"""

from __future__ import annotations

import re
from functools import cache
from typing import Final

from cratepy.model.catalog.names import RelationName
from cratepy.types.data_types import (
    CATALOG_CHAR,
    CATALOG_NAME_TYPE,
    INT2VECTOR,
    INTEGER,
    TEXT,
    DataType,
    Field,
    array_of,
    object_of,
)
from cratepy.types.registry import TYPE_NAMES
from cratepy.types.system_relations import read_system_declarations

#: Tables in which each node reports its own state, so they are read on every node. The rest are read on the handler
#: node.
PER_NODE_TABLES: Final = frozenset(
    RelationName("sys", name)
    for name in (
        "background_tasks",
        "caches",
        "cold_caches",
        "ingest_counts",
        "jobs",
        "jobs_log",
        "jobs_metrics",
        "load_history",
        "memory",
        "nodes",
        "node_checks",
        "object_conflicts",
        "operations",
        "operations_log",
        "scheduler",
        "segments",
        "sessions",
        "shards",
    )
)

STATEMENT_STATISTICS: Final = RelationName("pg_catalog", "pg_stat_statements")
#: The tables for which the handler node first fetches the totals of statements from all nodes.
TABLES_OF_TOTALS: Final = (STATEMENT_STATISTICS, RelationName("pg_catalog", "pg_stat_statements_info"))
#: Those for which it fetches their transactions and locks.
TABLES_OF_LOCKS: Final = (
    RelationName("sys", "locks"),
    RelationName("sys", "transactions"),
    RelationName("pg_catalog", "pg_locks"),
)
#: The tables of pg_catalog that are sought last, because a user's table of that name may be older.
_ADDED_CATALOGS: Final = frozenset({"pg_stat_statements", "pg_stat_statements_info", "pg_statio_all_tables"})
#: The columns that are booleans in CrateDB, and YES or NO in PostgreSQL.
YES_OR_NO_COLUMNS: Final = ("is_identity", "identity_cycle")

#: The hidden column of pg_catalog's tables by which tools notice changes. It has the version of the cluster state.
XMIN: Final = "xmin"
#: Matches the queries for indexes of SQLAlchemy and Rails, which leave out primary keys, and that of pgjdbc.
_INDEX_QUERY: Final = re.compile(
    r"""\bnot [\w."]{0,64}indisprimary|indisprimary"? ?= ?'?f|indoption\[""", re.IGNORECASE
)
#: How psqlODBC's queries for SQLStatistics and SQLPrimaryKeys begin. They work only with PostgreSQL's type of
#: ``indkey``, and the driver does not say who it is.
_PSQLODBC_KEY_QUERIES: Final = (
    "select c.relname, i.indkey, i.indisunique, i.indisclustered, a.amname, c.relhasrules,",
    "select ta.attname, ia.attnum, ic.relname, n.nspname,",
)

SystemColumns = tuple[tuple[str, DataType], ...]

_ENTRY = re.compile(r"^([a-z_]+)\.(\w+): ")
_PATH = re.compile(r"\['([^']*)'\]")
_NOT_NULL: Final = " not null"


@cache
def system_tables() -> dict[RelationName, SystemColumns]:
    """Return the columns (name, type) of every system table, in order."""
    return {
        name: _parse_columns([line.removesuffix(_NOT_NULL) for line in lines])
        for name, lines in _load_declarations().items()
    }


def with_postgres_types(columns: SystemColumns) -> SystemColumns:
    """Return the columns of a catalog's table with PostgreSQL's types in the places where CrateDB's break clients."""
    types = {
        "indkey": INT2VECTOR,
        "indoption": INT2VECTOR,
        "attname": CATALOG_NAME_TYPE,
        "enumlabel": CATALOG_NAME_TYPE,
        "typname": CATALOG_NAME_TYPE,
    }
    return tuple((name, types.get(name, kind)) for name, kind in columns)


def with_postgres_spelling(columns: SystemColumns) -> SystemColumns:
    """Return the columns of a catalog's table with the types that they have for ``catalog_spelling = postgres``."""
    types = {"srrelid": INTEGER, **dict.fromkeys(YES_OR_NO_COLUMNS, TEXT)}
    return tuple((name, types.get(name, kind)) for name, kind in columns)


def order_search_path(search_path: tuple[str, ...], name: str) -> tuple[str, ...]:
    """Return the schemas in which a relation's name is sought. ``pg_catalog`` comes first, unless it is listed."""
    if name in _ADDED_CATALOGS:
        return (*(schema for schema in search_path if schema != "pg_catalog"), "pg_catalog")
    return search_path if "pg_catalog" in search_path else ("pg_catalog", *search_path)


@cache
def required_system_columns() -> dict[RelationName, frozenset[str]]:
    """Return the names of the NOT NULL columns of each system table."""
    return {
        name: frozenset(line.split(" ", 1)[0] for line in lines if line.endswith(_NOT_NULL))
        for name, lines in _load_declarations().items()
    }


@cache
def _load_declarations() -> dict[RelationName, list[str]]:
    """Read ``system_tables.txt`` and return the column declarations of each table."""
    text = read_system_declarations()
    entries: dict[RelationName, list[str]] = {}
    for entry in re.split(r"\n(?=\S)", text.strip()):
        head = _ENTRY.match(entry)
        assert head is not None, f"not a system table: {entry[:60]}"
        entries[RelationName(head[1], head[2])] = re.sub(r"\s+", " ", entry[head.end() :]).split(", ")
    return entries


def _parse_columns(lines: list[str]) -> SystemColumns:
    """Parse ``name type`` declarations into columns.

    ``name['key'] type`` declares a field of the object column ``name``.
    """
    parts: dict[tuple[str, ...], tuple[str, ...]] = {}
    types: dict[tuple[str, ...], str] = {}
    for line in lines:
        name, _, type_name = _split_line(line)
        path = (name.split("[", 1)[0], *_PATH.findall(name))
        types[path] = type_name
        parts[path] = ()
        if len(path) > 1:
            parts[path[:-1]] = (*parts[path[:-1]], path[-1])
    return tuple((path[0], _build_type(path, types, parts)) for path in types if len(path) == 1)


def _split_line(line: str) -> tuple[str, str, str]:
    """Split a column declaration into its name, a space and its type name."""
    cut = line.rindex("'] ") + 2 if "'] " in line else line.index(" ")
    return line[:cut], " ", line[cut + 1 :]


def _build_type(
    path: tuple[str, ...], types: dict[tuple[str, ...], str], parts: dict[tuple[str, ...], tuple[str, ...]]
) -> DataType:
    """Build the data type of the column or field at ``path`` from the parsed type names and child keys."""
    name, depth = types[path], 0
    while name.endswith("[]"):
        name, depth = name[:-2], depth + 1
    if name == "object":
        fields = tuple(Field(part, _build_type((*path, part), types, parts)) for part in parts[path])
        # An object without declared fields has whatever keys a row has, such as a node's attributes or a partition's
        # values.
        data_type = object_of(fields) if fields else object_of((), "ignored")
        if depth:  # the fields of an array of objects are listed as arrays of their values
            data_type = object_of(tuple(Field(f.name, f.type.element or f.type) for f in fields))
    else:
        data_type = CATALOG_CHAR if name == '"char"' else TYPE_NAMES[name]
    for _ in range(depth):
        data_type = array_of(data_type)
    return data_type


def needs_postgres_types(text: str) -> bool:
    """Return True for a driver's query about indexes, which would misread ``indkey`` and ``indoption`` as arrays."""
    return text.startswith(_PSQLODBC_KEY_QUERIES) or ("pg_index" in text and _INDEX_QUERY.search(text) is not None)
