"""Provides the main pg_catalog tables from the cluster state, so that PostgreSQL clients can introspect the schema.

User tables and system tables are described as PostgreSQL relations, attributes, indexes and constraints. Tables without
a provider exist and are empty.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import cache, partial
from itertools import permutations
from typing import Any, Final

from cratepy.execution.system.foreign_keys import describe_for_pg_constraint, list_references
from cratepy.execution.system.information_schema import list_checked_columns, schema_names, user_tables, visible_columns
from cratepy.execution.system.pg_indexes import (
    list_index_columns,
    list_selected_indexes,
    number_index_columns,
    number_key_columns,
    pg_index,
    pg_indexes,
    pg_stat_user_indexes,
)
from cratepy.execution.system.pg_types import OPERATOR_CLASS_OID, composite_relation_oid, list_io_functions
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.functions.catalog.function_descriptions import pseudo_type_oid
from cratepy.functions.catalog.pg_functions import is_dumping
from cratepy.functions.registry import procedures
from cratepy.model.catalog.catalog_objects import ForeignTable, UserFunction, user_type
from cratepy.model.catalog.index_text import list_indexes, list_unique_constraints
from cratepy.model.catalog.names import CATALOG_NAME, RelationName
from cratepy.model.catalog.oids import (
    PRIMARY_KEY_INDEX_OFFSET,
    SUPERUSER_OID,
    constraint_oid,
    database_oid,
    default_oid,
    role_oid,
    schema_oid,
    system_relation_oids,
)
from cratepy.model.catalog.schema import TableDefinition, primary_key_name
from cratepy.model.catalog.sorted_indexes import INDEX_METHODS
from cratepy.model.catalog.stored_sql import print_stored_sql
from cratepy.model.catalog.system_tables import required_system_columns, system_tables
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.types.data_types import DataType, TypeKind, innermost
from cratepy.types.pg_names import type_modifier
from cratepy.types.pg_types import procedure_oid
from cratepy.types.registry import definition_of, postgres_type_oid, type_oid
from cratepy.types.system_relations import PG_CATALOG_OIDS

_IDENTITIES: Final = {"serial": "", "by default": "d", "always": "a"}
_INTERNAL_LANGUAGE: Final = 12
_INTERNAL_TYPE: Final = 2281
_ANY_ELEMENT_TYPE: Final = 2283
#: The oids of ``text``, ``bpchar`` and ``varchar``. Rails follows their casts to learn what ``lower`` takes.
_STRING_TYPES: Final = (25, 1042, 1043)
#: As for PostgreSQL's own casts, the oids are below 16,384, so that pg_dump leaves them out.
_FIRST_CAST_OID: Final = 10_000
#: The oid, name, kind and handler function of each access method. All methods of indexes work alike.
_ACCESS_METHODS: Final = (
    (2, "heap", "t", "heap_tableam_handler"),
    *((oid, name, "i", "bthandler") for name, oid in INDEX_METHODS.items()),
)


def _pg_namespace(view: SystemView) -> Iterator[Row]:
    for name in schema_names(view.state):
        yield {"oid": schema_oid(name), "nspname": name, "nspowner": SUPERUSER_OID}


def _pg_database(view: SystemView) -> Iterable[Row]:
    return (
        {
            "oid": database_oid(name),
            "datname": name,
            "datdba": SUPERUSER_OID,
            "encoding": 6,
            "datcollate": "C.UTF-8",
            "datctype": "C.UTF-8",
            "datistemplate": False,
            "datallowconn": True,
            "datconnlimit": -1,
            "datlocprovider": "c",
            "dattablespace": 1663,
        }
        for name in (CATALOG_NAME, *view.state.databases)
    )


def _relations(
    view: SystemView, *, describes_views: bool = True
) -> Iterator[tuple[int, RelationName, str, tuple[tuple[str, DataType], ...]]]:
    """Yield (oid, name, relkind, columns) for the tables, views and composite types that the query may ask about.

    Finding the columns of a view means compiling it, so they are left out unless ``describes_views`` is set.
    """
    for definition in view.list_selected_tables():
        yield (
            definition.oid,
            definition.name,
            "r" if definition.materialized is None else "m",
            visible_columns(definition),
        )
    for foreign in view.state.objects_of_kind(ForeignTable):
        yield foreign.oid, foreign.name, "f", tuple((column.name, column.type) for column in foreign.columns)
    for found in view.list_selected_views():
        yield found.oid, found.name, "v", view.list_view_columns(found) if describes_views else ()
    for of in view.state.user_types():
        if of.kind == TypeKind.COMPOSITE:
            yield (
                composite_relation_oid(of),
                user_type(of).name,
                "c",
                tuple((field.name, field.type) for field in of.attributes),
            )
    oids = system_relation_oids()
    for name in view.list_selected_system_tables():
        kind = "v" if name.schema == "information_schema" else "r"
        yield oids[name], name, kind, system_tables()[name]


def _pg_class(view: SystemView) -> Iterator[Row]:
    tables = {definition.oid: definition for definition in view.list_selected_tables()}
    views = {found.oid: found for found in view.state.views.values()}
    # PostgreSQL checks foreign keys with triggers, so psql and pg_dump look for keys only where there are triggers.
    references = list_references(view) if "relhastriggers" in view.wanted_columns else ()
    linked = {table.oid for reference in references for table in (reference.child, reference.parent)}
    for oid, name, kind, columns in _relations(view, describes_views="relnatts" in view.wanted_columns):
        table = tables.get(oid)
        row = _class_row(oid, name, kind, len(columns), has_index=table is not None and any(list_indexes(table)))
        if table is not None and (stored := table.materialized) is not None:
            row |= {"relispopulated": stored.is_populated, "relowner": role_oid(stored.owner)}
        elif oid in views:
            row["relowner"] = role_oid(views[oid].owner)
            row["reloptions"] = ["security_barrier=true"] if views[oid].is_barrier else None
        yield row if table is None else row | {"relchecks": len(table.checks), "relhastriggers": oid in linked}
    for sequence in view.state.all_sequences():
        yield _class_row(sequence.oid, sequence.name, "S", 0, has_index=False)
    for listed in list_selected_indexes(view):
        index = listed.definition
        yield _class_row(listed.oid, listed.name, "i", len(index.columns), has_index=False) | {
            "relam": INDEX_METHODS.get(index.method, 0),
            "reloptions": [f"{option}={value}" for option, value in index.options] or None,
        }


def _class_row(oid: int, name: RelationName, kind: str, columns: int, *, has_index: bool) -> dict[str, Any]:
    """Build a ``pg_class`` row. ``kind`` is the ``relkind`` letter and ``columns`` the number of columns."""
    return {
        "oid": oid,
        "relname": name.name,
        "relnamespace": schema_oid(name.schema),
        "reltype": oid - 2 if kind == "c" else 0,
        "reloftype": 0,
        "relowner": SUPERUSER_OID,
        "relam": 2,
        "relfilenode": 0,
        "reltablespace": 0,
        "relpages": 0,
        "reltuples": -1.0,
        "relallvisible": 0,
        "reltoastrelid": 0,
        "relhasindex": has_index,
        "relisshared": False,
        "relpersistence": "t" if is_temporary(name.schema) else "p",
        "relkind": kind,
        "relnatts": columns,
        "relchecks": 0,
        "relhasrules": False,
        "relhastriggers": False,
        "relhassubclass": False,
        "relrowsecurity": False,
        "relforcerowsecurity": False,
        "relispopulated": True,
        "relreplident": "n" if kind == "i" else "d",
        "relispartition": False,
        "relrewrite": 0,
        "relfrozenxid": 0,
        "relminmxid": 0,
    }


def _pg_attribute(view: SystemView) -> Iterator[Row]:
    attribute_row = partial(_attribute_row, view)
    declared: dict[tuple[int, str], DataType] = {}
    precisions: dict[tuple[int, str], int] = {}
    required: dict[int, frozenset[str]] = {}
    defaulted: dict[int, frozenset[str]] = {}
    generated: dict[int, frozenset[str]] = {}
    identities: dict[tuple[int, str], str] = {}
    for definition in view.list_selected_tables():
        columns = definition.columns
        required[definition.oid] = frozenset(c.name for c in columns if not c.is_nullable) | set(definition.primary_key)
        generated[definition.oid] = frozenset(c.name for c in columns if c.generated_sql is not None)
        defaulted[definition.oid] = generated[definition.oid] | {
            c.name for c in columns if view.show_default(definition, c)
        }
        identities |= {(definition.oid, c.name): _IDENTITIES[c.identity.kind] for c in columns if c.identity}
        if view.has_postgres_types:
            declared |= {(definition.oid, c.name): c.declared_type for c in columns if c.is_varchar}
        if view.has_postgres_spelling:
            precisions |= {
                (definition.oid, c.name): innermost(c.type).second_digits if c.has_written_precision else -1
                for c in columns
                if c.has_written_precision is not None
            }
    nothing: frozenset[str] = frozenset()
    for table, table_oid in system_relation_oids().items():
        required[table_oid] = required_system_columns()[table]
    for oid, _, _, columns_of in _relations(view):
        for number, (name, data_type) in enumerate(columns_of, start=1):
            row = attribute_row(
                oid,
                number,
                name,
                declared.get((oid, name), data_type),
                is_required=name in required.get(oid, nothing),
                has_default=name in defaulted.get(oid, nothing),
                is_generated=name in generated.get(oid, nothing),
                identity=identities.get((oid, name), ""),
            )
            yield {**row, "atttypmod": precisions[oid, name]} if (oid, name) in precisions else row
    for listed in list_selected_indexes(view):
        for number, (name, data_type) in enumerate(list_index_columns(view, listed), start=1):
            yield attribute_row(
                listed.oid,
                number,
                name,
                data_type,
                is_required=not listed.declared,
                has_default=False,
                is_generated=False,
            )


def _attribute_row(
    view: SystemView,
    oid: int,
    number: int,
    name: str,
    data_type: DataType,
    *,
    is_required: bool,
    has_default: bool,
    is_generated: bool,
    identity: str = "",
) -> Row:
    """Build the ``pg_attribute`` row of column ``number`` of the relation ``oid``."""
    is_array = data_type.kind == TypeKind.ARRAY
    return {
        "attrelid": oid,
        "attname": name,
        "atttypid": postgres_type_oid(data_type) if view.is_postgres else type_oid(data_type),
        "attstattarget": -1,
        "attlen": definition_of(data_type).postgres.length,
        "attnum": number,
        "attndims": 1 if is_array else 0,
        "attcacheoff": -1,
        "atttypmod": type_modifier(innermost(data_type) if view.has_postgres_types else data_type),
        "attbyval": False,
        "attalign": "i",
        "attstorage": "p",
        "attcompression": "",
        "attnotnull": is_required,
        "atthasdef": has_default,
        "atthasmissing": False,
        "attidentity": identity,
        "attgenerated": "s" if is_generated else "",
        "attisdropped": False,
        "attislocal": True,
        "attinhcount": 0,
        "attcollation": 0,
    }


def _pg_attrdef(view: SystemView) -> Iterator[Row]:
    for definition in map(view.show_table, view.list_selected_tables()):
        for number, column in enumerate(definition.columns, start=1):
            text = column.generated_sql or view.show_default(definition, column)
            if text is not None:
                yield {
                    "oid": default_oid(definition.oid, number),
                    "adrelid": definition.oid,
                    "adnum": number,
                    "adbin": print_stored_sql(text),
                    "adsrc": print_stored_sql(text),
                }


def _pg_description(view: SystemView) -> Iterator[Row]:
    """Yield a ``pg_description`` row for each comment on a table, table column, index or view."""
    comments = {found.oid: [found.comment] for found in view.state.views.values()}
    comments |= {table.oid: [table.comment, *(c.comment for c in table.columns)] for table in user_tables(view.state)}
    comments |= {index.oid: [index.declared.comment] for index in list_selected_indexes(view) if index.declared}
    for oid, texts in comments.items():
        for number, text in enumerate(texts):
            if text:
                yield {"objoid": oid, "classoid": PG_CATALOG_OIDS["pg_class"], "objsubid": number, "description": text}


def _pg_constraint(view: SystemView) -> Iterator[Row]:
    """Yield a ``pg_constraint`` row for each constraint of the user tables."""
    for definition in map(view.show_table, view.list_selected_tables()):
        if definition.primary_key:
            keys = number_key_columns(definition)
            yield _constraint_row(definition, primary_key_name(definition), "p", keys=keys)
        for check in definition.checks:
            checked = list_checked_columns(definition, check)
            keys = [number for number, column in enumerate(definition.columns, 1) if column.name in checked]
            row = _constraint_row(definition, check.name, "c", keys=keys or None, text=print_stored_sql(check.sql))
            yield row | {"convalidated": check.is_validated}
        for listed in list_unique_constraints(definition):
            index = listed.definition
            if index.nulls_are_equal and is_dumping(view.context):
                continue  # pg_dump does not ask a server of version 14 about NULLS, but it copies the text of an index.
            yield {
                **_constraint_row(definition, index.name, "u", keys=number_index_columns(listed)[: len(index.keys)]),
                "conindid": listed.oid,
                "condeferrable": bool(index.deferral),
                "condeferred": index.deferral.endswith("DEFERRED"),
                "convalidated": index.is_enforced and definition.is_verified(index) and not index.may_have_duplicates,
                "conenforced": index.is_enforced,
            }
    for reference in list_references(view):
        yield {**_constraint_row(reference.child, reference.key.name, "f"), **describe_for_pg_constraint(reference)}


def _constraint_row(
    definition: TableDefinition,
    name: str,
    kind: str,
    *,
    keys: list[int] | None = None,
    text: str | None = None,
) -> dict[str, Any]:
    """Build a ``pg_constraint`` row.

    ``kind`` is "p" or "u" for a primary key or a unique constraint, or "c" for a check, which also has ``text``.
    """
    return {
        "oid": constraint_oid(definition.oid, name),
        "conname": name,
        "connamespace": schema_oid(definition.name.schema),
        "contype": kind,
        "condeferrable": False,
        "condeferred": False,
        "convalidated": True,
        "conenforced": True,
        "conrelid": definition.oid,
        "contypid": 0,
        "conindid": definition.oid + PRIMARY_KEY_INDEX_OFFSET if kind == "p" else 0,
        "conparentid": 0,
        "confrelid": 0,
        "confupdtype": " ",
        "confdeltype": " ",
        "confmatchtype": " ",
        "conislocal": True,
        "coninhcount": 0,
        "connoinherit": True,
        "conkey": keys,
        "conbin": text,
    }


def _pg_tables(view: SystemView) -> Iterator[Row]:
    indexed = {index.table.oid for index in list_selected_indexes(view)}
    for oid, name, kind, _ in _relations(view, describes_views=False):
        if kind == "r":
            yield {
                "schemaname": name.schema,
                "tablename": name.name,
                "tableowner": "crate",
                "hasindexes": oid in indexed,
                "hasrules": False,
                "hastriggers": False,
                "rowsecurity": False,
            }


def _pg_views(view: SystemView) -> Iterator[Row]:
    for found in sorted(view.state.views.values(), key=lambda found: found.name):
        yield {
            "schemaname": found.name.schema,
            "viewname": found.name.name,
            "viewowner": found.owner,
            "definition": view.show_query(found.sql),
        }


def _pg_cast(_view: SystemView) -> Iterator[Row]:
    for oid, (source, target) in enumerate(permutations(_STRING_TYPES, 2), _FIRST_CAST_OID):
        yield {
            "oid": oid,
            "castsource": source,
            "casttarget": target,
            "castfunc": 0,
            "castcontext": "i",
            "castmethod": "b",
        }


def _pg_am(view: SystemView) -> Iterable[Row]:
    for oid, name, kind, handler in _ACCESS_METHODS:
        yield {"oid": oid, "amname": name, "amtype": kind, "amhandler": procedure_oid(handler)}


def _pg_opclass(view: SystemView) -> Iterator[Row]:
    """Yield the one operator class, which stands for the usual order of any type."""
    yield {
        "oid": OPERATOR_CLASS_OID,
        "opcmethod": 403,
        "opcname": "default_ops",
        "opcnamespace": schema_oid("pg_catalog"),
        "opcowner": SUPERUSER_OID,
        "opcfamily": OPERATOR_CLASS_OID,
        "opcintype": _ANY_ELEMENT_TYPE,
        "opcdefault": True,
        "opckeytype": 0,
    }


def _pg_opfamily(view: SystemView) -> Iterator[Row]:
    yield {
        "oid": OPERATOR_CLASS_OID,
        "opfmethod": 403,
        "opfname": "default_ops",
        "opfnamespace": schema_oid("pg_catalog"),
        "opfowner": SUPERUSER_OID,
    }


def _pg_tablespace(view: SystemView) -> Iterable[Row]:
    return ({"oid": 1663, "spcname": "pg_default", "spcowner": SUPERUSER_OID},)


@cache
def pg_procs() -> tuple[Row, ...]:
    """Return a pg_proc row for each built-in function name, with its first signature.

    Overloads have no oids of their own. The functions that pg_type and pg_am refer to cannot be called, but clients
    join them: Npgsql recognizes an array type by its receive function.
    """
    functions = [
        (name, kind, list(map(pseudo_type_oid, signature.parameters)), pseudo_type_oid(signature.result))
        for name, kind, signature in procedures()
    ]
    functions += [(name, "f", [parameter], result) for name, (parameter, result) in list_io_functions().items()]
    handlers = dict.fromkeys(handler for *_, handler in _ACCESS_METHODS)
    functions += [(handler, "f", [_INTERNAL_TYPE], _INTERNAL_TYPE) for handler in handlers]
    rows: list[Row] = []
    for name, kind, parameters, result in functions:
        rows.append(
            {
                "oid": procedure_oid(name),
                "proname": name,
                "pronamespace": schema_oid("pg_catalog"),
                "proowner": SUPERUSER_OID,
                "prolang": _INTERNAL_LANGUAGE,
                "prokind": "f" if kind == "s" else kind,
                "proretset": kind == "s",
                "prosecdef": False,
                "proleakproof": False,
                "proisstrict": True,
                "provolatile": "i",
                "proparallel": "s",
                "pronargs": len(parameters),
                "pronargdefaults": 0,
                "proargtypes": parameters,
                "prorettype": result,
                "prosrc": name,
                "provariadic": 0,
                "procost": 1.0,
                "prorows": 100.0 if kind == "s" else 0.0,
            }
        )
    return tuple(rows)


def _pg_proc(view: SystemView) -> Iterable[Row]:
    yield from pg_procs()
    for function in view.state.objects_of_kind(UserFunction):
        yield {
            **pg_procs()[0],
            "oid": procedure_oid(function.key),
            "proname": function.name.name,
            "pronamespace": schema_oid(function.name.schema),
            "prokind": "a" if function.is_aggregate else "f",
            "proisstrict": False,
            "pronargs": len(function.parameters),
            "proargtypes": list(map(type_oid, function.parameters)),
            "prorettype": type_oid(function.result),
            "prosrc": function.source,
        }


def _pg_language(view: SystemView) -> Iterable[Row]:
    owned = {"lanowner": SUPERUSER_OID, "lanispl": False}
    return (
        owned | {"oid": _INTERNAL_LANGUAGE, "lanname": "internal", "lanpltrusted": False},
        owned | {"oid": 14, "lanname": "sql", "lanpltrusted": True},
    )


def _pg_collation(view: SystemView) -> Iterable[Row]:
    base = {
        "collnamespace": schema_oid("pg_catalog"),
        "collowner": SUPERUSER_OID,
        "collencoding": -1,
        "collisdeterministic": True,
    }
    return (
        base | {"oid": 100, "collname": "default", "collprovider": "d"},
        base | {"oid": 950, "collname": "C", "collprovider": "c", "collcollate": "C", "collctype": "C"},
    )


PROVIDERS: Final[Mapping[str, Provider]] = {
    "pg_am": _pg_am,
    "pg_attrdef": _pg_attrdef,
    "pg_attribute": _pg_attribute,
    "pg_cast": _pg_cast,
    "pg_class": _pg_class,
    "pg_collation": _pg_collation,
    "pg_constraint": _pg_constraint,
    "pg_database": _pg_database,
    "pg_description": _pg_description,
    "pg_index": pg_index,
    "pg_indexes": pg_indexes,
    "pg_language": _pg_language,
    "pg_namespace": _pg_namespace,
    "pg_opclass": _pg_opclass,
    "pg_opfamily": _pg_opfamily,
    "pg_proc": _pg_proc,
    "pg_stat_user_indexes": pg_stat_user_indexes,
    "pg_tables": _pg_tables,
    "pg_tablespace": _pg_tablespace,
    "pg_views": _pg_views,
}
