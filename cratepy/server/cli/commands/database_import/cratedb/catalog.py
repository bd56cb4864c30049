"""Reads the definitions of a CrateDB cluster. ``read_cluster`` returns what the module ``move`` creates.

An *omission* is a line of the final report about something that is left out, under the heading of its `Consequence`.
``failures.isolate`` records an error as the failure of one object, and lets the import go on. A *block* is a setting
that forbids an operation, such as ``blocks.write``.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import field
from typing import Any, Final

from cratepy.model.catalog.names import BLOB_SCHEMA, DEFAULT_SCHEMA, SYSTEM_SCHEMAS, RelationName, quoted_name
from cratepy.server.cli.commands.client import RequestFailed
from cratepy.server.cli.commands.database_import.cratedb.definitions import Clause, Definition, parse_definition
from cratepy.server.cli.commands.database_import.cratedb.literals import format_value
from cratepy.server.cli.commands.database_import.cratedb.roles import Roles, read_roles
from cratepy.server.cli.commands.database_import.cratedb.routines import format_analyzer, format_function
from cratepy.server.cli.commands.database_import.cratedb.source import CrateSource
from cratepy.server.cli.commands.database_import.failures import Failures
from cratepy.server.cli.commands.database_import.names import find_invalid_name, is_excluded
from cratepy.server.cli.commands.database_import.reporting import Consequence, Omission
from cratepy.server.cli.commands.database_import.target import TableFailed
from cratepy.support.records import dataclass

#: Matches a name without a schema after FROM, JOIN or a comma, such as ``orders`` in ``FROM ("orders" o``. It also
#: matches some columns, which matters only if a relation has the same name.
_BARE_NAME: Final = re.compile(r'(?:FROM|JOIN|,)[\s(]*"?([^"\s.,()]+)"?(?=[\s,)]|$)', re.IGNORECASE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Table:
    name: RelationName
    definition: Definition
    partitioned_by: Sequence[str]
    #: The settings in which partitions differ from the table, as SQL: ``{'PARTITION ("day" = 1)': {"blocks.write":
    #: "true"}}``.
    partition_settings: Mapping[str, Mapping[str, str]]
    #: The partition's identifier and the number of each shard, if the table is partitioned.
    partition_shards: frozenset[tuple[str, int]]
    #: True if the table or one of its partitions has a block.
    is_read_only: bool
    #: The text that stands for each clause which the import has changed or left out.
    replacements: Mapping[Clause, str] = field(default_factory=dict)
    kind: str = "table"


@dataclass(frozen=True, slots=True, kw_only=True)
class View:
    name: RelationName
    query: str
    owner: str | None
    search_path: Sequence[str]
    kind: str = "view"


@dataclass(slots=True)
class Cluster:
    """What is to be created, what is left out, and what cannot be read."""

    failures: Failures
    #: The schemas that have nothing in them.
    empty_schemas: list[str] = field(default_factory=list)
    #: The statements that create analyzers and functions, by ``name`` and by ``schema.name(types)``.
    analyzers: dict[str, str | Omission] = field(default_factory=dict)
    functions: dict[str, str] = field(default_factory=dict)
    tables: list[Table] = field(default_factory=list)
    views: list[View] = field(default_factory=list)
    roles: Roles = field(default_factory=Roles)
    omissions: list[Omission] = field(default_factory=list)

    def omit(self, consequence: Consequence, text: str) -> None:
        self.omissions.append(Omission(consequence, text))


def read_cluster(source: CrateSource, *, schemas: Sequence[str], excluded: Sequence[str]) -> Cluster:
    """Read these schemas, or all, without the relations that match a pattern of ``excluded``."""
    relations = {
        _name_of(row): row
        for row in source.read_catalog("information_schema.tables")
        if row["table_schema"] == BLOB_SCHEMA or row["table_schema"] not in SYSTEM_SCHEMAS
    }
    routines = source.read_routines()
    functions = [row for row in routines if row["routine_type"] == "FUNCTION"]
    cluster = Cluster(Failures(source.check_available))
    used = {name.schema for name in relations} | {row["routine_schema"] for row in functions}
    known = used | _read_schemas(cluster, source)
    if unknown := set(schemas) - known:
        raise RequestFailed(f"CrateDB at {source.address} shows no schema {min(unknown)}")
    chosen_schemas = set(schemas) or known
    chosen = {name for name in relations if name.schema in chosen_schemas and not is_excluded(name, excluded)}
    cluster.empty_schemas = sorted(chosen_schemas - used - {DEFAULT_SCHEMA})
    for row in routines:
        if row["routine_type"] == "ANALYZER":
            with cluster.failures.isolate("analyzer", row["routine_name"]):
                cluster.analyzers[row["routine_name"]] = format_analyzer(row["routine_name"], routines)
    for row in functions:
        if row["routine_schema"] in chosen_schemas:
            _add_function(cluster, row)
    _add_tables(cluster, source, {name: relations[name] for name in sorted(chosen)})
    for row in source.read_catalog("information_schema.views", chosen_schemas):
        if _name_of(row) in chosen:
            with cluster.failures.isolate("view", _name_of(row)):
                _add_view(cluster, row, relations)
    with cluster.failures.isolate("catalog", "of users, roles and privileges"):
        try:
            cluster.roles = read_roles(source, schemas=schemas, excluded=excluded)
        except TableFailed as error:
            cluster.omit(Consequence.ANSWERS, f"users, roles and privileges: {error}")
    cluster.omissions += cluster.roles.list_omissions()
    return cluster


def _read_schemas(cluster: Cluster, source: CrateSource) -> set[str]:
    try:
        names = {row["schema_name"] for row in source.read_catalog("information_schema.schemata")}
    except TableFailed as error:
        cluster.omit(Consequence.HARMLESS, f"empty schemas: {error}")
        return set()
    return names - {BLOB_SCHEMA, *SYSTEM_SCHEMAS}


def _add_function(cluster: Cluster, row: Any) -> None:
    name = f"{row['routine_schema']}.{row['specific_name']}"
    with cluster.failures.isolate("function", name):
        cluster.functions[name] = format_function(row)
        if row["data_type"].startswith("timestamp"):
            reason = "if it returns a computed whole number, that counts milliseconds here, but seconds in CrateDB"
            cluster.omit(Consequence.UNCHECKED, f"function {name}: {reason}")


def _add_tables(cluster: Cluster, source: CrateSource, relations: Mapping[RelationName, Any]) -> None:
    partitions: dict[RelationName, list[Any]] = {}
    for row in source.read_catalog("information_schema.table_partitions", {name.schema for name in relations}):
        partitions.setdefault(_name_of(row), []).append(row)
    for name, row in relations.items():
        if name.schema == BLOB_SCHEMA:
            cluster.failures.add("table", name, "it is a blob table, whose blobs have to be uploaded again")
        elif row["table_type"] == "BASE TABLE":
            with cluster.failures.isolate("table", name):
                cluster.tables.append(_read_table(source, row, partitions.get(name, ())))
            if any(part["number_of_shards"] != row["number_of_shards"] for part in partitions.get(name, ())):
                cluster.omit(Consequence.HARMLESS, f"shards of {name}: all partitions get the table's number")
        elif row["table_type"] != "VIEW":
            cluster.omit(Consequence.ANSWERS, f"{row['table_type'].lower()} table {name}")
    if any(not table.definition.primary_key for table in cluster.tables):
        cluster.omit(Consequence.ANSWERS, "_id: the rows of a table without a primary key get new ones")


def _read_table(source: CrateSource, row: Any, partitions: Sequence[Any]) -> Table:
    name = _name_of(row)
    if any(part["closed"] for part in (row, *partitions)):
        # Both queries and count(*) skip a closed partition, so no comparison would miss its rows.
        raise TableFailed("it is closed, or has a closed partition. Open it with ALTER TABLE … OPEN")
    try:
        definition = parse_definition(source.read_definition(name))
    except TableFailed as error:
        if _list_settings(row).get("blocks.read_only"):  # CrateDB then refuses SHOW CREATE TABLE.
            raise TableFailed(f'{error}. Protect it by "blocks.write" instead of "blocks.read_only"') from error
        raise
    except (ValueError, RecursionError) as error:
        raise TableFailed(f"the result of SHOW CREATE TABLE has an unknown form: {error}") from error
    if reason := find_invalid_name(name, definition.column_names):
        raise TableFailed(reason)
    changes = {}
    for partition in partitions:
        differences = sorted(_list_settings(partition).items() - _list_settings(row).items())
        if differences:
            values = ", ".join(
                f"{_quote_path(path)} = {format_value(value)}" for path, value in partition["values"].items()
            )
            changes[f"PARTITION ({values})"] = {setting: format_value(value) for setting, value in differences}
    return Table(
        name=name,
        definition=definition,
        partitioned_by=row["partitioned_by"] or (),
        partition_settings=changes,
        partition_shards=frozenset(
            (part["partition_ident"], number) for part in partitions for number in range(part["number_of_shards"])
        ),
        is_read_only=any(True in _list_settings(part).values() for part in (row, *partitions)),
    )


def _list_settings(row: Any) -> dict[str, Any]:
    """Return the number of replicas and the blocks of a table or partition."""
    blocks = (row["settings"] or {}).get("blocks") or {}
    return {
        "number_of_replicas": row["number_of_replicas"],
        **{f"blocks.{name}": bool(is_set) for name, is_set in blocks.items()},
    }


def _quote_path(path: str) -> str:
    """Quote only the column of a path such as ``o['key']``."""
    column, bracket, keys = path.partition("['")
    return (column if column.startswith('"') else quoted_name(column)) + bracket + keys


def _add_view(cluster: Cluster, row: Any, relations: Collection[RelationName]) -> None:
    """Add a view. CrateDB does not show the search path that it was created with, so doubtful names are listed."""
    name = _name_of(row)
    bare_names = set(_BARE_NAME.findall(row["view_definition"]))
    candidates = sorted(other for other in relations if other.name in bare_names and other != name)
    path = list(dict.fromkeys([name.schema, DEFAULT_SCHEMA, *(other.schema for other in candidates)]))
    for bare_name in sorted(bare_names):
        schemas = [schema for schema in path if RelationName(schema, bare_name) in candidates]
        if len(schemas) > 1:
            cluster.omit(
                Consequence.ANSWERS,
                f"search path of view {name}: it looks for {bare_name} in {', then '.join(schemas)}",
            )
    if name.name in bare_names:  # The view cannot have meant itself.
        # So its own schema is searched last.
        path.append(path.pop(0))
    cluster.views.append(View(name=name, query=row["view_definition"], owner=row["owner"], search_path=path))


def _name_of(row: Any) -> RelationName:
    return RelationName(row["table_schema"], row["table_name"])
