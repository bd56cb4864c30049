"""Implements the functions that look up relations by oid or name: ``regclass`` casts, pg_get_indexdef,
pg_get_constraintdef, pg_table_is_visible and others.

A statement that calls one of them carries the relations of the cluster state in ``StatementContext.catalog``. The
output follows PostgreSQL's ruleutils as psql, pgjdbc and SQLAlchemy read it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import field
from typing import Final

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import ConversionError, NothingDrawn, RelationUnknown, SchemaUnknown
from cratepy.functions.signatures import Declaration, Volatility, signatures
from cratepy.model.catalog.catalog_facts import CatalogFacts
from cratepy.model.catalog.catalog_objects import ForeignTable, RuleGroup, UserFunction
from cratepy.model.catalog.dump_hints import ENFORCED_HINT, UNENFORCED_HINT, format_dumped_column
from cratepy.model.catalog.foreign_keys import format_foreign_key, format_key_state, resolve_foreign_keys
from cratepy.model.catalog.index_text import IndexPrinter, ListedIndex, list_indexes, list_unique_constraints
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.names import DEFAULT_SCHEMA, RelationName, truncate_name
from cratepy.model.catalog.oids import constraint_oid, schema_oid, system_relation_oids
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.rule_text import make_carrier
from cratepy.model.catalog.schema import (
    CheckConstraint,
    ColumnDefinition,
    ForeignKey,
    TableDefinition,
    ViewDefinition,
    primary_key_name,
)
from cratepy.model.catalog.sequences import SequenceDefinition, own_sequences
from cratepy.model.catalog.stored_compatibility import show_query, show_table
from cratepy.model.catalog.stored_sql import print_stored_sql
from cratepy.model.catalog.system_tables import order_search_path
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.cluster.rollup_sources import list_history_tables
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.visibility import filter_visible
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.session_settings import COMPATIBILITY, DUMP, DUMP_MODE, POSTGRES, PROFILE
from cratepy.resources.caches import Cache, CacheName
from cratepy.support.records import dataclass
from cratepy.types.data_types import TypeKind
from cratepy.types.pg_names import format_type, type_oid_of_name

_NAME_PIECE: Final = re.compile(r'"((?>[^"]|"")*+)"?|(\.)|([^".]+)')

# --- definitions as text ---------------------------------------------------------------------------------------------


def key_definition(definition: TableDefinition) -> str:
    """Return the ``PRIMARY KEY (…)`` clause of a table."""
    return f"PRIMARY KEY ({', '.join(map(format_identifier, definition.primary_key))})"


def check_definition(check: CheckConstraint) -> str:
    """Return the SQL text ``CHECK (…)`` of a constraint."""
    return f"CHECK ({print_stored_sql(check.sql)})" + ("" if check.is_validated else " NOT VALID")


# --- the relations of a statement ------------------------------------------------------------------------------------


@dataclass(slots=True)
class _CatalogIndex:
    """Lookup tables for relations, indexes and constraints by oid and by name."""

    #: True if the SQL in the definitions is written for a session with PostgreSQL's compatibility.
    is_postgres: bool
    names: dict[int, RelationName] = field(default_factory=dict)
    oids: dict[RelationName, int] = field(default_factory=dict)
    tables: dict[int, TableDefinition] = field(default_factory=dict)
    views: dict[int, ViewDefinition] = field(default_factory=dict)
    indexes: dict[int, ListedIndex] = field(default_factory=dict)
    constraints: dict[int, str] = field(default_factory=dict)
    #: The text of a foreign key depends on the search path.
    foreign_keys: dict[int, ForeignKey] = field(default_factory=dict)
    sequences: dict[int, SequenceDefinition] = field(default_factory=dict)
    #: The columns of all tables, by the type modifiers that pg_dump sees.
    dumped_columns: dict[int, tuple[TableDefinition, ColumnDefinition]] = field(default_factory=dict)

    def add(self, oid: int, name: RelationName) -> None:
        """Index a relation by oid and by name. The first oid added for a name is kept."""
        self.names[oid] = name
        self.oids.setdefault(name, oid)


#: The lookup tables of the two most recently used catalogs. A statement may need one for every row.
_INDEX_CACHE: Final = Cache[tuple[int, bool], _CatalogIndex](CacheName.CATALOGS, limits.CATALOGS_CACHED_MAX)
_EMPTY_CATALOG: Final = CatalogFacts()


def shows_postgres_sql(context: StatementContext) -> bool:
    """Return True if the SQL that the statement reads from the catalogs is meant for PostgreSQL's compatibility.

    A dump is always restored with that compatibility.
    """
    return context.settings.get(COMPATIBILITY) == POSTGRES or is_dumping(context)


def _get_catalog_index(context: StatementContext) -> _CatalogIndex:
    """Return the lookup tables for the statement's catalog, building and caching them on first use."""
    facts = context.catalog if context.catalog is not None else _EMPTY_CATALOG
    is_postgres = shows_postgres_sql(context)
    if (index := _INDEX_CACHE.get((id(facts), is_postgres), facts)) is not None:
        return index
    index = _CatalogIndex(is_postgres)
    for name, oid in system_relation_oids().items():
        index.add(oid, name)
    by_name = {table.name: table for table in facts.tables}
    for stored in facts.tables:
        table = show_table(stored, is_postgres=is_postgres)
        index.add(table.oid, table.name)
        index.tables[table.oid] = table
        index.indexes.update((listed.oid, listed) for listed in list_indexes(table))
        if table.primary_key:
            index.constraints[constraint_oid(table.oid, primary_key_name(table))] = key_definition(table)
        for key, _ in resolve_foreign_keys(table, by_name):
            index.foreign_keys[constraint_oid(table.oid, key.name)] = key
        for check in table.checks:
            index.constraints[constraint_oid(table.oid, check.name)] = check_definition(check)
        for unique in (listed.definition for listed in list_unique_constraints(table)):
            index.constraints[constraint_oid(table.oid, unique.name)] = IndexPrinter(is_postgres).format_constraint(
                unique
            )
    for view in facts.views:
        index.add(view.oid, view.name)
        index.views[view.oid] = replace(view, sql=show_query(view.sql, is_postgres=is_postgres))
    for foreign in facts.objects:
        if isinstance(foreign, ForeignTable):
            index.add(foreign.oid, foreign.name)
    for sequence in facts.sequences:
        index.add(sequence.oid, sequence.name)
        index.sequences[sequence.oid] = sequence
    for listed in index.indexes.values():  # They come last, because another relation may have taken the name of one.
        index.add(listed.oid, listed.name)
    return _INDEX_CACHE.put((id(facts), is_postgres), index, facts)


def get_dumped_columns(context: StatementContext) -> dict[int, tuple[TableDefinition, ColumnDefinition]]:
    """Return every column of the statement's catalog by a number below -1, which pg_dump sees as its type modifier.

    pg_dump passes the modifier to ``format_type``, which thereby learns the column and can add its hints.
    """
    index = _get_catalog_index(context)
    if not index.dumped_columns:
        columns = ((table, column) for table in index.tables.values() for column in table.columns)
        index.dumped_columns = {-number: pair for number, pair in enumerate(columns, 2)}
    return index.dumped_columns


def is_dumping(context: StatementContext) -> bool:
    """Return True if the statement comes from pg_dump."""
    return context.settings.get(DUMP_MODE) == DUMP


def _resolve_on_search_path(context: StatementContext, index: _CatalogIndex, name: str) -> int | None:
    """Return the oid of the relation that an unqualified name refers to on the search path, or None."""
    for schema in order_search_path(context.search_path, name):
        oid = index.oids.get(RelationName(schema, name))
        if oid is not None:
            return oid
    return None


def _is_visible(context: StatementContext, oid: int) -> bool | None:
    """Return True if the relation's unqualified name resolves to it on the search path, or None if the
    oid is unknown.
    """
    index = _get_catalog_index(context)
    name = index.names.get(oid)
    return None if name is None else _resolve_on_search_path(context, index, name.name) == oid


def _regclass_text(context: StatementContext, oid: int) -> str:
    """Format a regclass as PostgreSQL does: the relation's name, qualified unless the search path finds it."""
    index = _get_catalog_index(context)
    name = index.names.get(oid)
    if name is None:
        return str(oid) if oid else "-"
    if _resolve_on_search_path(context, index, name.name) == oid:
        return format_identifier(name.name)
    return format_identifier(name.schema, name.name)


def split_qualified_name(text: str) -> tuple[str, ...]:
    """Split a qualified name such as ``a."B c"`` into its identifiers, lowercasing the unquoted ones."""
    parts = [""]
    for quoted, dot, plain in _NAME_PIECE.findall(text):
        if dot:
            parts.append("")
        else:
            parts[-1] += quoted.replace('""', '"') or plain.strip().lower()
    return tuple(parts)


def _to_regclass(context: StatementContext, text: str) -> int | None:
    """Return the oid of the relation with this possibly qualified name, or None."""
    index = _get_catalog_index(context)
    *qualifiers, name = split_qualified_name(text)

    def find(name: str) -> int | None:
        if qualifiers:
            return index.oids.get(RelationName(qualifiers[-1], name))
        return _resolve_on_search_path(context, index, name)

    oid = find(name)
    if oid is None and context.settings.get(PROFILE) == POSTGRES:  # The profile cuts the long names of indexes.
        return find(truncate_name(name))
    return oid


def find_relation_name(context: StatementContext, relation: str | int) -> RelationName | None:
    """Return the name of the relation with this name or oid, or None if there is none that the user may see."""
    oid = relation if isinstance(relation, int) else _to_regclass(context, relation)
    return None if oid is None else _get_catalog_index(context).names.get(oid)


def find_schema_name(context: StatementContext, schema: str | int) -> str | None:
    """Return the name of the schema with this oid, or None if there is none.

    For a string, return its last part. Any name is accepted, because privileges can be granted on a schema before it
    has a table.
    """
    if isinstance(schema, str):
        return split_qualified_name(schema)[-1]
    return next((name for name in _schemas(context) if schema_oid(name) == schema), None)


def _parse_oid(text: str) -> int | None:
    """Return the oid that the text gives as a number, or None if it is not a 32-bit integer."""
    is_number = text.isascii() and text.removeprefix("-").isdigit() and len(text) <= len(str(-(2**31)))
    return int(text) if is_number and -(2**31) <= int(text) < 2**31 else None


def _regclass(context: StatementContext, text: str) -> int:
    """Cast a relation name or an oid in digits to regclass. Raise RelationUnknown for an unknown name."""
    number = _parse_oid(text)
    oid = _to_regclass(context, text) if number is None else number
    if oid is None:
        raise RelationUnknown(f"Relation '{text}' unknown")
    return oid


def _get_constraintdef(context: StatementContext, oid: int, _pretty: bool = False) -> str | None:
    """Return the SQL definition of a constraint, or None if the oid is unknown."""
    index = _get_catalog_index(context)
    if (key := index.foreign_keys.get(oid)) is None:
        return index.constraints.get(oid)
    if is_dumping(context):
        # Rows may violate a key that is not validated, and PostgreSQL must restore them all the same.
        clause = format_foreign_key(key, format_identifier(key.target.schema, key.target.name))
        validity = "" if key.is_validated else " NOT VALID"
        return clause + validity + (ENFORCED_HINT if key.is_enforced else UNENFORCED_HINT)
    return format_foreign_key(key, _regclass_text(context, index.oids[key.target])) + format_key_state(key)


def _get_indexdef(context: StatementContext, oid: int, column: int = 0, is_pretty: bool = False) -> str | None:
    """Return the definition of an index, or that of its 1-based ``column`` if that is not 0.

    This implements pg_get_indexdef. Return None if the oid belongs to no index or ``column`` is out of range.
    """
    catalog = _get_catalog_index(context)
    if (listed := catalog.indexes.get(oid)) is None:
        return None
    printer, columns = IndexPrinter(catalog.is_postgres, is_pretty), listed.definition.columns
    if column == 0:
        return printer.format_statement(listed, _regclass_text(context, listed.table.oid) if is_pretty else "")
    return printer.format_column(columns[column - 1]) if 1 <= column <= len(columns) else None


def _get_viewdef(context: StatementContext, oid: int, _pretty: object = None) -> str | None:
    """Return the SQL text of a view's query, or None if the oid is not that of a view."""
    index = _get_catalog_index(context)
    view = index.tables[oid].materialized if oid in index.tables else index.views.get(oid)
    return None if view is None else f" {print_stored_sql(view.sql)};"


def _get_viewdef_by_name(context: StatementContext, name: str, _pretty: object = None) -> str | None:
    """Return the SQL text of a view's query, given its name or its oid as a string, or None if unknown."""
    oid = _parse_oid(name) or _to_regclass(context, name)
    return None if oid is None else _get_viewdef(context, oid)


def _obj_description(context: StatementContext, oid: int, catalog: str = "pg_class") -> str | None:
    """Return the comment on a table, view or index, or None if there is none or ``catalog`` is not ``pg_class``.

    This implements obj_description.
    """
    known = _get_catalog_index(context)
    found = known.indexes[oid].declared if oid in known.indexes else known.tables.get(oid) or known.views.get(oid)
    return None if found is None or catalog != "pg_class" else found.comment or None


def _column_comment(context: StatementContext, oid: int, number: int) -> str | None:
    """Return the comment on a table's column, counted from 1, or None if there is none."""
    table = _get_catalog_index(context).tables.get(oid)
    return table.columns[number - 1].comment or None if table and 1 <= number <= len(table.columns) else None


def _is_other_temporary(context: StatementContext, oid: int) -> bool:
    """Return True if the oid is that of another session's temporary schema."""
    name = find_schema_name(context, oid)
    return name is not None and is_temporary(name) and name not in context.search_path


def resolve_sequence(context: StatementContext, name: str | int) -> SequenceDefinition:
    """Return the sequence with this name or oid. Raise RelationUnknown if there is none."""
    found = _get_catalog_index(context).sequences.get(_regclass(context, str(name)))
    if found is None:
        raise RelationUnknown(f"Sequence '{name}' unknown")
    return found


def _current_value(context: StatementContext, name: str | int | None = None) -> int:
    """Return the value that the session last drew from this sequence, or from any sequence without ``name``.

    This implements ``currval`` and ``lastval``. Raise NothingDrawn if there is no such value yet.
    """
    drawn = context.drawn or {}
    key = next(reversed(drawn), "") if name is None else resolve_sequence(context, name).key
    if key not in drawn:
        raise NothingDrawn(f"{'lastval' if name is None else f'currval of {name}'} is not yet defined in this session")
    return drawn[key]


def _last_value(context: StatementContext, name: str | int) -> int | None:
    """Return what ``pg_sequences.last_value`` shows for a sequence."""
    return (context.catalog or _EMPTY_CATALOG).last_values.get(resolve_sequence(context, name).key)


def _serial_sequence(context: StatementContext, table: str, column: str) -> str | None:
    """Implement pg_get_serial_sequence: return the name of the sequence that a column owns, or None."""
    found = _get_catalog_index(context).tables.get(_to_regclass(context, table) or 0)
    owned = own_sequences([found] if found else [])
    return next((sequence.sql_name for sequence in owned if sequence.column == column), None)


def _to_regtype(context: StatementContext, text: str) -> int | None:
    """Return the oid of the named built-in or user-defined type, or None if it is unknown."""
    *schema, name = split_qualified_name(text.removesuffix("[]"))
    types = (context.catalog or _EMPTY_CATALOG).types
    # The array type of a user-defined type has the next oid, and an underscore before its name.
    found = (
        kind.oid + (text.endswith("[]") or kind.name != name)
        for place in schema[-1:] or context.search_path
        for wanted in (name, name.removeprefix("_"))
        for kind in types
        if (kind.schema, kind.name) == (place, wanted)
    )
    return type_oid_of_name(text) or next(found, None)


def _regtype(context: StatementContext, text: str) -> int:
    """Cast a type name or an oid in digits to regtype. Raise ConversionError for an unknown name."""
    number = _parse_oid(text)
    oid = _to_regtype(context, text) if number is None else number
    if oid is None:
        raise ConversionError(f"Cannot cast `'{text}'` of type `text` to type `regtype`")
    return oid


def _format_type(context: StatementContext, oid: int | None, modifier: int | None = None) -> str | None:
    """Return the SQL name of a type oid, or None for a NULL oid.

    A user-defined type is qualified with its schema if its plain name does not resolve to it, and ``modifier`` is
    ignored for it.
    """
    if is_dumping(context) and (dumped := get_dumped_columns(context).get(modifier or 0)):
        return format_dumped_column(*dumped)
    for kind in (context.catalog or _EMPTY_CATALOG).types:
        if oid in (kind.oid, kind.oid + 1):
            name = format_identifier(kind.name) + ("" if oid == kind.oid else "[]")
            is_visible = _to_regtype(context, name) == oid and not is_dumping(context)
            return name if is_visible else f"{format_identifier(kind.schema)}.{name}"
    return format_type(oid, modifier)


def _format_types(context: StatementContext, oids: list[int]) -> str:
    return ", ".join(str(_format_type(context, oid or 0)) for oid in oids)


def _is_type_visible(context: StatementContext, oid: int) -> bool:
    """Return False only for a user-defined type that its unqualified name does not resolve to."""
    types = (kind for kind in (context.catalog or _EMPTY_CATALOG).types if oid in (kind.oid, kind.oid + 1))
    return all(_to_regtype(context, format_identifier(kind.name)) == kind.oid for kind in types)


def catalog_function(name: str, types: str, row: Callable[..., object], *, takes_null: bool = False) -> Declaration:
    """Declare a function that reads the statement's catalog. ``types`` holds signatures separated by "; "."""
    return Declaration(
        name=name,
        signatures=signatures(*types.split("; ")),
        row=row,
        takes_null=takes_null,
        takes_context=True,
        volatility=Volatility.STABLE,
        reads_catalog=True,
    )


def _regnamespace(context: StatementContext, schema: int | str) -> int | str:
    """Convert a schema name to its oid, or a schema oid to its quoted name.

    An unknown name raises SchemaUnknown. An unknown oid is returned as a string of digits, and 0 as ``-``.
    """
    if isinstance(schema, str):
        name = split_qualified_name(schema)[-1]
        if name not in _schemas(context):
            raise SchemaUnknown(f"Schema '{name}' unknown")
        return schema_oid(name)
    names = (format_identifier(name) for name in _schemas(context) if schema_oid(name) == schema)
    return next(names, str(schema) if schema else "-")


def _schemas(context: StatementContext) -> set[str]:
    """Return the names of the schemas that contain a relation, plus the default schema."""
    return {name.schema for name in _get_catalog_index(context).oids} | {DEFAULT_SCHEMA}


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    catalog_function("_regclass_text", "regclass -> text", _regclass_text),
    catalog_function("_regclass", "text -> regclass", _regclass),
    catalog_function("_regnamespace", "integer -> text; text -> integer", _regnamespace),
    catalog_function("obj_description", "integer,text -> text; integer -> text", _obj_description),
    catalog_function("col_description", "integer,integer -> text", _column_comment),
    catalog_function("pg_is_other_temp_schema", "integer -> boolean", _is_other_temporary),
    catalog_function("currval", "text -> bigint; regclass -> bigint", _current_value),
    catalog_function("pg_sequence_last_value", "text -> bigint; regclass -> bigint", _last_value),
    catalog_function("lastval", "-> bigint", _current_value),
    catalog_function("pg_get_serial_sequence", "text,text -> text", _serial_sequence),
    catalog_function("to_regtype", "text -> regtype", _to_regtype),
    catalog_function("_regtype", "text -> regtype", _regtype),
    catalog_function("_regtype_text", "regtype -> text", _format_type),
    catalog_function("format_type", "integer,integer -> text", _format_type, takes_null=True),
    catalog_function("oidvectortypes", "oidvector -> text", _format_types),
    catalog_function("pg_type_is_visible", "integer -> boolean", _is_type_visible),
    catalog_function("to_regclass", "text -> regclass", _to_regclass),
    catalog_function("pg_table_is_visible", "integer -> boolean", _is_visible),
    catalog_function("pg_get_constraintdef", "integer -> text; integer,boolean -> text", _get_constraintdef),
    catalog_function("pg_get_indexdef", "integer -> text; integer,integer,boolean -> text", _get_indexdef),
    Declaration(
        name="pg_get_viewdef",
        signatures=signatures(
            "integer -> text",
            "integer,boolean -> text",
            "integer,integer -> text",
            "text -> text",
            "text,boolean -> text",
        ),
        row_of=lambda arguments, _result: _get_viewdef_by_name if arguments[0].kind == TypeKind.TEXT else _get_viewdef,
        takes_context=True,
        volatility=Volatility.STABLE,
        reads_catalog=True,
    ),
)

#: The latest catalogs, by user, database and whether they serve a dump. Their version is the cluster state.
_CATALOG_CACHE: Final = Cache[tuple[str, str, bool], CatalogFacts](CacheName.CATALOGS, limits.CATALOGS_CACHED_MAX)


def visible_catalog(state: ClusterState, user: str, *, is_dump: bool = False, database: str = "") -> CatalogFacts:
    """Return the catalog objects of a cluster state that the user may see. Recent results are cached."""
    if (facts := _CATALOG_CACHE.get((user, database, is_dump), state)) is not None:
        return facts
    access = Access(state.roles, user, database=database)
    visible = filter_visible(state, access)
    history = list_history_tables(state, access) if is_dump else ()
    carriers = map(make_carrier, visible.objects_of_kind(RuleGroup) if is_dump else ())
    made = CatalogFacts(
        (*(table.definition for table in visible.tables.values() if table.definition.is_relation), *history),
        tuple(visible.views.values()),
        state.roles,
        tuple(visible.all_sequences()),
        tuple(kind.named for kind in visible.user_types() if kind.named),
        (*(known for known in visible.objects.values() if isinstance(known, ForeignTable | UserFunction)), *carriers),
        {key: counter.last for key, counter in state.counters.items() if counter.is_taken},
        visible.databases,
    )
    return _CATALOG_CACHE.put((user, database, is_dump), made, state)
