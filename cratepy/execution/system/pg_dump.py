"""Adapts the rows of pg_catalog for a session that serves pg_dump (docs/architecture/clients.md).

pg_dump writes a statement for everything that differs from PostgreSQL's defaults, and orders its statements by
pg_depend. So this module hides what cannot be restored from a dump, gives the defaults, and adds the dependencies.

For example, the schema ``sys`` is hidden, and a view gets a dependency on its table so that it is created after it. A
*hint* is a SQL comment in the dump that carries what PostgreSQL's syntax cannot express. Start at ``adapt_for_dump``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from cratepy.execution.system import pg_types
from cratepy.execution.system.information_schema import user_tables
from cratepy.execution.system.view import Row, SystemView
from cratepy.functions.catalog.pg_functions import get_dumped_columns
from cratepy.functions.registry import SCALARS
from cratepy.model.catalog.catalog_objects import RuleGroup, UserFunction, user_types_in
from cratepy.model.catalog.names import BLOB_SCHEMA, SUPERUSER, RelationName
from cratepy.model.catalog.oids import PRIMARY_KEY_INDEX_OFFSET, default_oid, role_oid, schema_oid
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.rule_text import make_carrier
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.catalog.sequences import shown_default
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.cluster.rollup_sources import list_history_tables
from cratepy.model.cluster.state import ClusterState, TableState, relation_oid
from cratepy.types.pg_types import procedure_oid
from cratepy.types.registry import type_oid
from cratepy.types.system_relations import PG_CATALOG_OIDS
from cratepy.types.temporal import RELATIVE_TIMES

_HIDDEN_SCHEMAS: Final = frozenset(map(schema_oid, ("sys", BLOB_SCHEMA)))
_DATABASE_OWNER: Final = 6171
#: The schema ``public`` as a new PostgreSQL database has it, for which pg_dump writes nothing.
_PUBLIC_SCHEMA: Final = {
    "nspowner": _DATABASE_OWNER,
    "nspacl": ["pg_database_owner=UC/pg_database_owner", "=U/pg_database_owner"],
}
_VIEW_RULE: Final = {"rulename": "_RETURN", "ev_type": "1", "ev_enabled": "O", "is_instead": True}
_LANGUAGES: Final = {"javascript": 13_100, "python": 13_101}
_SQL: Final = 14
#: The properties of a function for which pg_dump writes no clause.
_PLAIN_FUNCTION: Final = {"prokind": "f", "provolatile": "v", "proparallel": "u", "procost": 100.0, "prosupport": 0}
#: The names of the functions, and the strings for times, whose values can change.
_MUTABLE_WORDS: Final = frozenset(
    name for declaration in SCALARS if not declaration.is_immutable for name in (declaration.name, *declaration.aliases)
).union(RELATIVE_TIMES)


def adapt_for_dump(table: RelationName, view: SystemView, rows: Iterable[Row]) -> Iterable[Row]:
    """Return the rows of a system table as pg_dump is to see them."""
    adapt = _ADAPTERS.get(table.name) if table.schema == "pg_catalog" else None
    return rows if adapt is None else adapt(view, rows)


def add_history_tables(visible: ClusterState, state: ClusterState, user: str) -> ClusterState:
    """Return the part of a cluster state that a user sees, with the tables for the expired rows of rollups."""
    history = list_history_tables(state, Access(state.roles, user))
    tables = {
        f"{definition.uuid}/history": TableState(replace(definition, uuid=f"{definition.uuid}/history"), ())
        for definition in history
    }
    return replace(visible, tables={**visible.tables, **tables}) if tables else visible


def add_rule_carriers(visible: ClusterState) -> ClusterState:
    """Return the state with a function for each group of rules, because pg_dump knows no such groups."""
    carriers = {carrier.key: carrier for carrier in map(make_carrier, visible.objects_of_kind(RuleGroup))}
    return replace(visible, objects={**visible.objects, **carriers}) if carriers else visible


def _pg_namespace(view: SystemView, rows: Iterable[Row]) -> Iterator[Row]:
    for row in rows:
        if row["oid"] not in _HIDDEN_SCHEMAS:
            yield {**row, **_PUBLIC_SCHEMA} if row["nspname"] == "public" else row


def _pg_roles(view: SystemView, rows: Iterable[Row]) -> Iterable[Row]:
    """Add the owner of ``public``, and the owners of views that have no user. pg_dump fails on an unknown owner."""
    state = view.state
    owners = {found.owner for found in state.views.values()}
    owners.update(table.materialized.owner for table in user_tables(state) if table.materialized is not None)
    missing = ({"oid": role_oid(name), "rolname": name} for name in sorted(owners - {SUPERUSER, *state.roles}))
    return (*rows, *missing, {"oid": _DATABASE_OWNER, "rolname": "pg_database_owner"})


def _pg_description(view: SystemView, rows: Iterable[Row]) -> Iterable[Row]:
    of_public = {"objoid": schema_oid("public"), "classoid": PG_CATALOG_OIDS["pg_namespace"], "objsubid": 0}
    return (*rows, {**of_public, "description": "standard public schema"})


def _pg_class(view: SystemView, rows: Iterable[Row]) -> Iterator[Row]:
    """Hide system, blob and foreign tables."""
    return (row for row in rows if row["relnamespace"] not in _HIDDEN_SCHEMAS and row["relkind"] != "f")


def _pg_index(view: SystemView, rows: Iterable[Row]) -> Iterator[Row]:
    """Hide the primary keys of materialized views, and those on sub-columns, which only a hint can define."""
    hidden = {
        table.oid + PRIMARY_KEY_INDEX_OFFSET
        for table in user_tables(view.state)
        if table.materialized is not None or any(table.column(key) is None for key in table.primary_key)
    }
    return (row for row in rows if row["indexrelid"] not in hidden)


def _pg_attribute(view: SystemView, rows: Iterable[Row]) -> Iterator[Row]:
    """Give each column of a table the type modifier by which ``format_type`` finds it."""
    columns = {
        (table.oid, c.name): (number, table, c) for number, (table, c) in get_dumped_columns(view.context).items()
    }
    storage = {row["oid"]: row["typstorage"] for row in pg_types.PROVIDERS["pg_type"](view)}
    for row in rows:
        changes: dict[str, object] = {"attstorage": storage.get(row["atttypid"], "p")}
        if found := columns.get((row["attrelid"], row["attname"])):
            changes["atttypmod"], table, column = found
            if _has_dumped_values(view, table, column):
                changes |= {"attgenerated": "", "atthasdef": False}
        yield {**row, **changes}


def _pg_attrdef(view: SystemView, rows: Iterable[Row]) -> Iterator[Row]:
    tables = {table.oid: table for table in user_tables(view.state)}
    for row in rows:
        table = tables[row["adrelid"]]
        if not _has_dumped_values(view, table, table.columns[row["adnum"] - 1]):
            yield row


def _has_dumped_values(view: SystemView, table: TableDefinition, column: ColumnDefinition) -> bool:
    """Return True for a generated column that is dumped as an ordinary one, with its expression only in a hint.

    Computing it again could give other values, or PostgreSQL would probably refuse it, like most partition columns.
    """
    sql = column.generated_sql
    return sql is not None and (
        column.name in (split_path(path)[0] for path in table.partitioned_by)
        or not _MUTABLE_WORDS.isdisjoint(re.findall(r"\w+", sql.lower()))
        or any(function.sql_name in sql for function in view.state.objects_of_kind(UserFunction))
    )


def _pg_proc(view: SystemView, rows: Iterable[Row]) -> Iterator[Row]:
    """Show user-defined functions and aggregates alike as functions in their languages."""
    languages = {
        procedure_oid(function.key): function.language for function in view.state.objects_of_kind(UserFunction)
    }
    for row in rows:
        language = languages.get(row["oid"])
        yield row if language is None else {**row, **_PLAIN_FUNCTION, "prolang": _LANGUAGES.get(language, _SQL)}


def _pg_language(view: SystemView, rows: Iterable[Row]) -> Iterable[Row]:
    return (*rows, *({"oid": oid, "lanname": name, "lanispl": False} for name, oid in _LANGUAGES.items()))


def _pg_rewrite(view: SystemView, rows: Iterable[Row]) -> Iterator[Row]:
    """Give each view the rule by which PostgreSQL records its query.

    The dependencies of a view are those of its rule.
    """
    stored = (table for table in user_tables(view.state) if table.materialized is not None)
    for oid in (*(found.oid for found in view.state.views.values()), *(table.oid for table in stored)):
        yield {"oid": _rule_oid(oid), "ev_class": oid, **_VIEW_RULE}


def _rule_oid(view_oid: int) -> int:
    """Return the oid of a view's rule. It is that of the index which a table with the view's oid would have."""
    return view_oid + PRIMARY_KEY_INDEX_OFFSET


def _pg_depend(view: SystemView, rows: Iterable[Row]) -> Iterator[Row]:
    """Add the dependencies of views on relations, of defaults on sequences, and of composite types on types."""
    yield from rows
    state = view.state
    sequence_oids = {sequence.name: sequence.oid for sequence in state.all_sequences()}
    for found in state.views.values():
        for name in view.find_view_sources(found, view.whole_state):
            used = relation_oid(state, name) or sequence_oids.get(name, 0)
            yield _dependency("pg_rewrite", _rule_oid(found.oid), "pg_class", used)
    for table in user_tables(state):
        if table.materialized is not None:
            # pg_dump finds the materialized views, whose refreshes it orders, by their own rows.
            yield _dependency("pg_class", table.oid, "pg_namespace", schema_oid(table.name.schema))
            for source in table.materialized.sources:
                yield _dependency("pg_rewrite", _rule_oid(table.oid), "pg_class", relation_oid(state, source.name) or 0)
    sequences = {sequence.default_sql: sequence.oid for sequence in state.all_sequences()}
    for table in user_tables(state):
        for number, column in enumerate(table.columns, 1):
            if sequence := sequences.get(shown_default(table, column) or ""):
                yield _dependency("pg_attrdef", default_oid(table.oid, number), "pg_class", sequence)
    for group in state.objects_of_kind(RuleGroup):  # A group that came first would create this table itself.
        if samples := relation_oid(state, RelationName(group.series_schema, "samples")):
            yield _dependency("pg_proc", procedure_oid(make_carrier(group).key), "pg_class", samples)
    for outer in state.user_types():
        for inner in user_types_in(outer):
            if inner != outer:
                yield _dependency("pg_type", type_oid(outer), "pg_type", type_oid(inner))


def _dependency(catalog: str, oid: int, used_catalog: str, used_oid: int) -> Row:
    """Build the ``pg_depend`` row of an object that uses another. Each is given by its catalog table and its oid."""
    return {
        "classid": PG_CATALOG_OIDS[catalog],
        "objid": oid,
        "objsubid": 0,
        "refclassid": PG_CATALOG_OIDS[used_catalog],
        "refobjid": used_oid,
        "refobjsubid": 0,
        "deptype": "n",
    }


_ADAPTERS: Final[Mapping[str, Callable[[SystemView, Iterable[Row]], Iterable[Row]]]] = {
    "pg_attrdef": _pg_attrdef,
    "pg_attribute": _pg_attribute,
    "pg_class": _pg_class,
    "pg_depend": _pg_depend,
    "pg_description": _pg_description,
    "pg_index": _pg_index,
    "pg_language": _pg_language,
    "pg_namespace": _pg_namespace,
    "pg_proc": _pg_proc,
    "pg_rewrite": _pg_rewrite,
    "pg_roles": _pg_roles,
    **dict.fromkeys(("pg_publication", "pg_publication_rel", "pg_subscription"), lambda _view, _rows: ()),
}
