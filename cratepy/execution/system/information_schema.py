"""Provides the information_schema tables from the cluster state.

Spellings and quirks follow CrateDB: primary key columns appear as NOT NULL checks in table_constraints, sub-columns of
objects are columns named ``o['a']``, and the ``data_type`` of an array is spelled like ``integer_array``.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from typing import Any, Final, NamedTuple

from cratepy import limits
from cratepy.execution.system import foreign_keys
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.functions.analysis.analyzers import (
    BUILTIN_ANALYZERS,
    CHAR_FILTER_NAMES,
    TOKEN_FILTER_NAMES,
    TOKENIZER_NAMES,
)
from cratepy.model.catalog.catalog_objects import ForeignTable, UserFunction
from cratepy.model.catalog.full_text import AnalyzerDefinition, subcolumn_path
from cratepy.model.catalog.index_text import list_unique_constraints
from cratepy.model.catalog.names import BLOB_SCHEMA, CATALOG_NAME, DEFAULT_SCHEMA, RelationName
from cratepy.model.catalog.schema import CheckConstraint, ColumnDefinition, TableDefinition, primary_key_name
from cratepy.model.catalog.sort_keys import SORT_KEY, show_sort_key
from cratepy.model.catalog.stored_sql import list_quoted_names, print_stored_sql
from cratepy.model.catalog.system_tables import required_system_columns, system_tables
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.catalog.unique_placement import list_key_columns
from cratepy.model.cluster.partitions import partition_ident, typed_values
from cratepy.model.cluster.state import ClusterState
from cratepy.model.settings.table_values import read_table_setting
from cratepy.types.data_types import VARCHAR, DataType, TypeKind, innermost
from cratepy.types.pg_names import format_type, short_type_name
from cratepy.types.registry import postgres_type_oid

#: The precision of numeric types in bits, as CrateDB reports it.
_NUMERIC_PRECISION: Final = {
    TypeKind.BYTE: 8,
    TypeKind.SMALLINT: 16,
    TypeKind.INTEGER: 32,
    TypeKind.BIGINT: 64,
    TypeKind.REAL: 24,
    TypeKind.DOUBLE: 53,
}


class _TypeNaming(NamedTuple):
    """The settings of a session that decide how a column's type is named. :class:`SystemView` explains both."""

    is_postgres: bool
    has_postgres_types: bool


def user_tables(state: ClusterState) -> list[TableDefinition]:
    """Return all tables sorted by name, without their partitions."""
    found = (table.definition for table in state.tables.values() if table.definition.partition is None)
    return sorted(found, key=lambda definition: definition.name)


def entries_with_shards(state: ClusterState) -> list[TableDefinition]:
    """Return all unpartitioned tables and all partitions, sorted by name and then by creation order."""
    found = (table.definition for table in state.tables.values() if not table.definition.partitioned_by)
    return sorted(found, key=lambda definition: (definition.name, definition.oid))


def schema_names(state: ClusterState) -> list[str]:
    """Return the sorted names of all schemas: built-in ones, explicitly created ones, and those that
    contain an object.
    """
    names = {"blob", "information_schema", "pg_catalog", "sys", DEFAULT_SCHEMA, *state.schemas}
    names.update(table.definition.name.schema for table in state.tables.values())
    names.update(view.name.schema for view in state.views.values())
    names.update(sequence.name.schema for sequence in state.sequences.values())
    names.update(known.name.schema for known in state.objects.values() if known.name.schema)
    names.update(kind.named.schema for kind in state.user_types() if kind.named)
    return sorted(names)


def flatten_columns(
    columns: Iterable[tuple[str, DataType]], *, wraps: bool = True
) -> Iterator[tuple[str, tuple[str, ...], DataType]]:
    """Yield (display name, path, type) for each column, followed by the sub-columns of its objects.

    With ``wraps``, a sub-column inside an array of objects has an array type, as its subscript expression does. For
    user tables CrateDB reports the sub-column's own type instead.
    """

    def parts(name: str, path: tuple[str, ...], data_type: DataType) -> Iterator[tuple[str, tuple[str, ...], DataType]]:
        yield name, path, data_type
        inner = data_type if data_type.element is None else data_type.element
        if inner.kind == TypeKind.OBJECT:
            for field in inner.fields:
                is_array = wraps and data_type.element is not None
                part = DataType(TypeKind.ARRAY, element=field.type) if is_array else field.type
                yield from parts(subcolumn_path(name, field.name), (*path, field.name), part)

    for name, data_type in columns:
        yield from parts(name, (name,), data_type)


def _schemata(view: SystemView) -> Iterable[Row]:
    """Return the rows of ``information_schema.schemata``."""
    return ({"catalog_name": CATALOG_NAME, "schema_name": name} for name in schema_names(view.state))


def _tables(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``information_schema.tables``: user tables, views, foreign tables and system tables."""
    for definition in view.list_selected_tables():
        yield {
            "table_catalog": CATALOG_NAME,
            "table_schema": definition.name.schema,
            "table_name": definition.name.name,
            "table_type": _table_type(definition),
            "number_of_shards": definition.shards,
            "number_of_replicas": definition.replicas,
            "clustered_by": _clustered_by(definition),
            "column_policy": definition.column_policy,
            "closed": definition.is_closed,
            "partitioned_by": list(definition.partitioned_by) or None,
            "routing_hash_function": "Murmur3",
            "reference_generation": "SYSTEM GENERATED",
            "self_referencing_column_name": "_id",
            "settings": _show_settings(definition),
            "version": {"created": "6.4.3", "upgraded": None},
        }
    for definition_of_view in view.list_selected_views():
        yield _unsharded_table_row(definition_of_view.name, "VIEW")
    for foreign in view.state.objects_of_kind(ForeignTable):
        yield _unsharded_table_row(foreign.name, "FOREIGN")
    for name in view.list_selected_system_tables():
        yield _unsharded_table_row(name, "BASE TABLE")


def _table_type(definition: TableDefinition) -> str:
    if definition.materialized is not None:
        return "MATERIALIZED VIEW"
    return "LOCAL TEMPORARY" if is_temporary(definition.name.schema) else "BASE TABLE"


def _clustered_by(definition: TableDefinition) -> str:
    """Return the name of the table's routing column, explicit or implied."""
    if definition.clustered_by is not None:
        return definition.clustered_by
    key = definition.primary_key
    return key[0] if len(key) == 1 and key != definition.partitioned_by else "_id"


def _table_partitions(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``information_schema.table_partitions``."""
    for definition in entries_with_shards(view.state):
        if definition.partition is None:
            continue
        table = view.state.tables[definition.partition.table_uuid].definition
        yield {
            "table_schema": definition.name.schema,
            "table_name": definition.name.name,
            "partition_ident": partition_ident(definition.partition.values),
            "values": dict(typed_values(table, definition)),
            "number_of_shards": definition.shards,
            "number_of_replicas": definition.replicas,
            "routing_hash_function": "Murmur3",
            "closed": definition.is_closed,
            "settings": table_settings(definition.settings),
            "version": {"created": "6.4.3", "upgraded": None},
        }


def _unsharded_table_row(name: RelationName, table_type: str) -> Row:
    """Return the information_schema.tables row for a view, foreign table or system table."""
    return {
        "table_catalog": CATALOG_NAME,
        "table_schema": name.schema,
        "table_name": name.name,
        "table_type": table_type,
        "column_policy": "strict",
        "reference_generation": "SYSTEM GENERATED",
    }


def _show_settings(definition: TableDefinition) -> dict[str, Any]:
    """Return the settings object of a table, with its sort key if it declares one."""
    sort_key = show_sort_key(definition)
    return table_settings(definition.settings) | ({} if sort_key is None else {SORT_KEY: sort_key})


def table_settings(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return a table's nested settings object: CrateDB's defaults, overridden by the ``given`` settings."""
    settings: dict[str, Any] = {
        "blocks": {
            "read_only": False,
            "read": False,
            "write": False,
            "metadata": False,
            "read_only_allow_delete": False,
        },
        "codec": "default",
        "refresh_interval": 1000,
        "store": {"type": "fs"},
        "translog": {"flush_threshold_size": 536_870_912, "sync_interval": 5000, "durability": "REQUEST"},
        "mapping": {"total_fields": {"limit": 1000}, "depth": {"limit": 100}},
        "write": {"wait_for_active_shards": "1"},
        "unassigned": {"node_left": {"delayed_timeout": 60_000}},
        "merge": {"scheduler": {"max_thread_count": limits.MERGE_THREADS_MAX, "max_merge_count": 6}},
        "routing": {"allocation": {"enable": "all", "total_shards_per_node": -1}},
    }
    for name in given:
        if (value := read_table_setting(given, name)) is None:
            continue
        *path, last = name.split(".")
        target = settings
        for part in path:
            child = target.get(part)
            if not isinstance(child, dict):
                child = {}
            target[part] = child
            target = child
        target[last] = value
    return settings


def visible_columns(definition: TableDefinition) -> tuple[tuple[str, DataType], ...]:
    """Return the names and types of a table's user-visible columns. A blob table exposes only its first two."""
    return tuple((c.name, c.type) for c in definition.columns[: 2 if definition.name.schema == BLOB_SCHEMA else None])


def _columns(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``information_schema.columns``, including sub-columns."""
    naming = _TypeNaming(view.is_postgres, view.has_postgres_types)
    for definition in map(view.show_table, view.list_selected_tables()):
        by_name = {column.name: column for column in definition.columns}
        flat = flatten_columns(visible_columns(definition), wraps=False)
        places = {path: place for place, path in enumerate(definition.ordinals, start=1)}
        for natural, (printed, path, data_type) in enumerate(flat, start=1):
            column = by_name[path[0]] if len(path) == 1 else None
            ordinal = places.get(printed, natural)
            row = _column_row(naming, definition.name, printed, path, data_type, ordinal, column, definition)
            default = column and view.show_default(definition, column)
            yield {**row, "column_default": print_stored_sql(default)} if default else row
    foreign = {
        foreign_table.name: tuple((c.name, c.type) for c in foreign_table.columns)
        for foreign_table in view.state.objects_of_kind(ForeignTable)
    }
    views = {found.name: view.list_view_columns(found) for found in view.list_selected_views()}
    for name, columns in sorted({**views, **foreign}.items()):
        for ordinal, (printed, path, data_type) in enumerate(flatten_columns(columns), start=1):
            yield _column_row(naming, name, printed, path, data_type, ordinal, None, None)
    for name in view.list_selected_system_tables():
        yield from _list_system_columns(naming, name)


@cache
def _list_system_columns(naming: _TypeNaming, name: RelationName) -> tuple[Row, ...]:
    """Return the rows for the columns of a system table. They never change, and are usually most of the rows."""
    rows: list[Row] = []
    required = required_system_columns()
    for ordinal, (printed, path, data_type) in enumerate(flatten_columns(system_tables()[name]), start=1):
        row = _column_row(naming, name, printed, path, data_type, ordinal, None, None)
        rows.append({**row, "is_nullable": "NO"} if printed in required[name] else row)
    return tuple(rows)


def _find_expressions(
    definition: TableDefinition | None, column: ColumnDefinition | None, path: str
) -> tuple[str | None, str | None]:
    """Return the default and the generation expression of a column, or else of the sub-column at ``path``.

    The default of a top-level column depends on the session, and is left to the caller.
    """
    if definition is None:
        return None, None
    if column is not None:
        return None, column.generated_shown or column.generated_sql
    for part in definition.part_defaults:
        if part.path == path:
            return None if part.is_generated else part.sql, part.generated_shown
    return None, None


def _describe_type(naming: _TypeNaming, data_type: DataType, column: ColumnDefinition | None) -> Row:
    """Return the fields of ``information_schema.columns`` that name a type, in the way that the session asks for.

    A column that may be either ``text`` or ``varchar`` has no ``udt_schema``. That stops TypeORM, which would drop the
    column if it were given the wrong one.
    """
    if column is not None and naming.has_postgres_types:
        data_type = column.declared_type
    name, named = type_name(data_type), innermost(data_type).named
    general = name
    if data_type.kind in (TypeKind.ENUM, TypeKind.COMPOSITE):
        general = "USER-DEFINED"
    elif data_type.element is not None and (naming.is_postgres or naming.has_postgres_types):
        general = "ARRAY"
    elif naming.is_postgres or data_type == VARCHAR:
        general = str(format_type(postgres_type_oid(data_type), None))
    if not naming.has_postgres_types:
        return {"data_type": general, "udt_schema": data_type.named and data_type.named.schema, "udt_name": name}
    schema = "pg_catalog" if named is None else named.schema
    is_unknown = column is not None and column.may_be_varchar
    return {"data_type": general, "udt_schema": None if is_unknown else schema, "udt_name": short_type_name(data_type)}


def _describe_identity(column: ColumnDefinition | None) -> Row:
    """Return the fields about an identity."""
    if column is None or column.identity is None or column.identity.kind == "serial":
        return {"is_identity": False}
    options = column.identity.options
    return {
        "is_identity": True,
        "identity_generation": column.identity.kind.upper(),
        "identity_start": str(options.start),
        "identity_increment": str(options.increment),
        "identity_minimum": str(options.minimum),
        "identity_maximum": str(options.maximum),
        "identity_cycle": False,
    }


def _column_row(
    naming: _TypeNaming,
    table: RelationName,
    printed: str,
    path: tuple[str, ...],
    data_type: DataType,
    ordinal: int,
    column: ColumnDefinition | None,
    definition: TableDefinition | None,
) -> Row:
    """Build one row of ``information_schema.columns``.

    ``column`` is None except for a user table's top-level column.
    """
    is_nullable = (column is None or column.is_nullable) and not (
        definition and (printed in definition.primary_key or printed in definition.required_parts)
    )
    default, generated = _find_expressions(definition, column, printed)
    digits = data_type.precision if data_type.kind == TypeKind.NUMERIC else _NUMERIC_PRECISION.get(data_type.kind)
    return {
        "table_catalog": CATALOG_NAME,
        "table_schema": table.schema,
        "table_name": table.name,
        "column_name": printed,
        "ordinal_position": ordinal,
        **_describe_type(naming, data_type, column),
        "is_nullable": "YES" if is_nullable else "NO",
        "is_generated": "ALWAYS" if generated else "NEVER",
        "generation_expression": generated,
        "column_default": default and print_stored_sql(default),
        "character_maximum_length": data_type.length,
        "numeric_precision": digits,
        "numeric_precision_radix": None if digits is None else (10 if data_type.kind == TypeKind.NUMERIC else 2),
        "numeric_scale": data_type.scale if data_type.kind == TypeKind.NUMERIC else None,
        "datetime_precision": data_type.second_digits if data_type.is_timestamp else None,
        **_describe_identity(column),
        "udt_catalog": CATALOG_NAME,
        "column_details": {
            "name": path[0],
            "oid": column.oid if column is not None else ordinal,
            "path": list(path[1:]),
            "policy": data_type.policy or None,
        },
    }


def type_name(data_type: DataType) -> str:
    """Return a type's name for the ``data_type`` column: ``varchar(3)`` is ``character varying``, and arrays
    end in ``_array``.
    """
    if data_type.kind == TypeKind.TEXT and data_type.length is not None:
        return "character varying"
    if data_type.kind == TypeKind.ARRAY:
        assert data_type.element is not None
        return f"{type_name(data_type.element)}_array"
    return data_type.name if data_type.named else data_type.kind


def _views(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``information_schema.views``."""
    for found in view.list_selected_views():
        yield {
            "table_catalog": CATALOG_NAME,
            "table_schema": found.name.schema,
            "table_name": found.name.name,
            "view_definition": view.show_query(found.sql),
            "check_option": "NONE",
            "is_updatable": False,
            "owner": found.owner,
        }


def _table_constraints(view: SystemView) -> Iterator[Row]:
    """Yield a row for each constraint of the user tables, including NOT NULL."""
    for definition in view.list_selected_tables():
        base = {
            "constraint_catalog": CATALOG_NAME,
            "constraint_schema": definition.name.schema,
            "table_catalog": CATALOG_NAME,
            "table_schema": definition.name.schema,
            "table_name": definition.name.name,
            "initially_deferred": "NO",
            "is_deferrable": "NO",
            "enforced": "YES",
        }
        if definition.primary_key:
            yield base | {"constraint_name": primary_key_name(definition), "constraint_type": "PRIMARY KEY"}
        for index in (listed.definition for listed in list_unique_constraints(definition)):
            yield base | {
                "constraint_name": index.name,
                "constraint_type": "UNIQUE",
                "is_deferrable": "YES" if index.deferral else "NO",
                "initially_deferred": "YES" if index.deferral.endswith("DEFERRED") else "NO",
                "enforced": "YES" if index.is_enforced else "NO",
                "nulls_distinct": "NO" if index.nulls_are_equal else "YES",
            }
        for check in definition.checks:
            yield base | {"constraint_name": check.name, "constraint_type": "CHECK"}
        for column in definition.columns:
            if not column.is_nullable or column.name in definition.primary_key:
                name = f"{definition.name.schema}_{definition.name.name}_{column.name}_not_null"
                yield base | {"constraint_name": name, "constraint_type": "CHECK"}
    yield from foreign_keys.table_constraints(view)


def _list_key_parts(definition: TableDefinition) -> Iterator[tuple[str, int, str]]:
    """Yield the constraint, the position and the name of each column of the primary key and the unique constraints."""
    keys = {primary_key_name(definition): list(definition.primary_key)}
    for listed in list_unique_constraints(definition):
        keys[listed.name.name] = list_key_columns(definition, listed.definition)
    for name, columns in keys.items():
        yield from ((name, position, column) for position, column in enumerate(columns, start=1))


def _key_column_usage(view: SystemView) -> Iterator[Row]:
    """Yield a row for each column of each key of the user tables."""
    for definition in view.list_selected_tables():
        for constraint, position, column in _list_key_parts(definition):
            yield {
                "constraint_catalog": CATALOG_NAME,
                "constraint_schema": definition.name.schema,
                "constraint_name": constraint,
                "table_catalog": CATALOG_NAME,
                "table_schema": definition.name.schema,
                "table_name": definition.name.name,
                "column_name": column,
                "ordinal_position": position,
            }
    yield from foreign_keys.key_column_usage(view)


def list_checked_columns(definition: TableDefinition, check: CheckConstraint) -> list[str]:
    """Return the names of the top-level columns that a check reads."""
    names = list_quoted_names(check.sql)
    return [column.name for column in definition.columns if column.name in names]


def _constraint_column_usage(view: SystemView) -> Iterator[Row]:
    """Yield a row for each column of each key and check of the user tables."""
    for definition in user_tables(view.state):
        used = [(constraint, column) for constraint, _, column in _list_key_parts(definition)]
        for check in definition.checks:
            used += [(check.name, column) for column in list_checked_columns(definition, check)]
        for constraint, column in used:
            yield {
                "constraint_catalog": CATALOG_NAME,
                "constraint_schema": definition.name.schema,
                "constraint_name": constraint,
                "table_catalog": CATALOG_NAME,
                "table_schema": definition.name.schema,
                "table_name": definition.name.name,
                "column_name": column,
            }
    yield from foreign_keys.constraint_column_usage(view)


def _character_sets(view: SystemView) -> Iterable[Row]:
    return (
        {
            "character_repertoire": "UCS",
            "character_set_name": "UTF8",
            "default_collate_catalog": CATALOG_NAME,
            "form_of_use": "UTF8",
        },
    )


def _collations(view: SystemView) -> Iterable[Row]:
    return (
        {
            "collation_catalog": CATALOG_NAME,
            "collation_schema": "pg_catalog",
            "collation_name": "C.utf8",
            "pad_attribute": "NO PAD",
        },
    )


def _routines(view: SystemView) -> Iterator[Row]:
    """Yield a row for each analyzer (including custom ones), tokenizer, filter and user-defined function."""
    kinds = (
        ("ANALYZER", BUILTIN_ANALYZERS.keys() - view.state.analyzers.keys()),
        ("CHAR_FILTER", set(CHAR_FILTER_NAMES)),
        ("TOKENIZER", set(TOKENIZER_NAMES)),
        ("TOKEN_FILTER", set(TOKEN_FILTER_NAMES)),
    )
    for kind, names in kinds:
        for name in sorted(names):
            yield {"routine_name": name, "routine_type": kind, "is_deterministic": False}
    for analyzer in view.state.analyzers.values():
        for kind, name, settings in _describe_analyzer(analyzer):
            definition = json.dumps(settings, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
            yield {
                "routine_name": name,
                "routine_type": kind,
                "routine_definition": definition,
                "is_deterministic": False,
            }
    for function in view.state.objects_of_kind(UserFunction):
        yield {
            "routine_name": function.name.name,
            "routine_schema": function.name.schema,
            "specific_name": function.specific_name,
            "routine_type": "FUNCTION",
            "routine_body": function.language,
            "routine_definition": function.source,
            "data_type": function.result.name,
            "is_deterministic": True,
        }


def _describe_analyzer(analyzer: AnalyzerDefinition) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield the routine type, name and settings of a custom analyzer, and of its components that have settings."""
    described: dict[str, Any] = {"type": "custom"}
    for kind, key, components in (
        ("TOKENIZER", "tokenizer", ((analyzer.tokenizer, analyzer.tokenizer_settings),)),
        ("TOKEN_FILTER", "filter", analyzer.token_filters),
        ("CHAR_FILTER", "char_filter", analyzer.char_filters),
    ):
        for number, (built_in, settings) in enumerate(components, 1):
            name = f"{analyzer.name}_{key}_{number}" if settings else built_in
            described[key] = name if kind == "TOKENIZER" else [*described.get(key, ()), name]
            if settings:
                yield kind, name, {"type": built_in, **{option: _read_list(value) for option, value in settings}}
    yield "ANALYZER", analyzer.name, described


def _read_list(setting: str) -> object:
    """Return an analyzer's setting as a list if it is the JSON of one, and otherwise unchanged."""
    with contextlib.suppress(ValueError, RecursionError):
        if setting.startswith('["') or setting == "[]":
            return json.loads(setting)
    return setting


PROVIDERS: Final[Mapping[str, Provider]] = {
    "schemata": _schemata,
    "tables": _tables,
    "columns": _columns,
    "table_partitions": _table_partitions,
    "views": _views,
    "table_constraints": _table_constraints,
    "key_column_usage": _key_column_usage,
    "constraint_column_usage": _constraint_column_usage,
    "referential_constraints": foreign_keys.referential_constraints,
    "character_sets": _character_sets,
    "collations": _collations,
    "routines": _routines,
}
