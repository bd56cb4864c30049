"""Defines the data that a provider of system table rows can read."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import field
from operator import attrgetter
from typing import Any, Final, NamedTuple

from cratepy.execution.local_view import LocalView
from cratepy.functions.catalog.pg_functions import is_dumping, shows_postgres_sql, split_qualified_name
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.oids import system_relation_oids
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition, ViewDefinition
from cratepy.model.catalog.sequences import shown_default
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.stored_compatibility import show_query, show_table, without_default_marks
from cratepy.model.catalog.stored_sql import print_stored_sql
from cratepy.model.catalog.system_tables import system_tables
from cratepy.model.cluster.hidden_keys import find_hidden_keys, hide_keys
from cratepy.model.cluster.index_names import list_taken_names
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.session_settings import CATALOG_SPELLING, CATALOG_TYPES, COMPATIBILITY, POSTGRES, PROFILE
from cratepy.model.settings.session_values import TRUE_WORDS
from cratepy.support.records import dataclass
from cratepy.types.data_types import DataType, TypeKind, innermost
from cratepy.types.pg_names import format_type
from cratepy.types.registry import postgres_type_oid

#: Matches a default that calls ``nextval``, as it is stored.
_NEXTVAL: Final = re.compile(r"nextval\('((?:[^']|'')*)'::regclass\)")
_STRING: Final = re.compile(r"'(?>[^']|'')*+'")
#: How PostgreSQL shows the common defaults, in whichever case they were written.
_SPELLINGS: Final = {
    "null": None,
    **{text: text for text in ("true", "false", "now()", "gen_random_uuid()", "uuid_generate_v4()")},
    **{text: text.upper() for text in ("current_date", "current_time", "current_timestamp", "localtimestamp")},
}


class DescribedView(NamedTuple):
    """The names and types of a view's columns, and the relations of which it may show only some rows."""

    columns: tuple[tuple[str, DataType], ...] = ()
    filtered_relations: tuple[RelationName, ...] = ()


Row = Mapping[str, Any]
#: Returns the columns of a view in a cluster state. It is injected, because compiling a view needs ``sql``, which
#: ``execution`` may not import.
DescribeView = Callable[[ViewDefinition, ClusterState], DescribedView]
#: Returns False for the oid and the name of a relation whose rows a query would drop anyway.
SelectsRelation = Callable[[int, RelationName], bool]
#: Returns the names of the relations that a view reads directly. It is injected for the same reason.
FindViewSources = Callable[[ViewDefinition, ClusterState], Iterable[RelationName]]
#: Returns True for a rollup whose values can differ from those of its query. It is injected for the same reason.
MayDifferFromQuery = Callable[[TableDefinition, ClusterState], bool]


def find_no_sources(_view: ViewDefinition, _state: ClusterState) -> Iterable[RelationName]:
    """Return no relations. This stands in where no compiler is at hand."""
    return ()


def select_all(_oid: int, _name: RelationName) -> bool:
    """Select every relation, for a query that does not say which it wants."""
    return True


@dataclass(frozen=True, slots=True)
class SystemView:
    """The cluster state and this node's local state, as one statement may see them."""

    local: LocalView
    context: StatementContext
    describe_view: DescribeView
    #: The unfiltered cluster state, including what the user may not see and the hidden target tables of resizes.
    whole_state: ClusterState = field(default_factory=ClusterState)
    find_view_sources: FindViewSources = find_no_sources
    may_differ_from_query: MayDifferFromQuery | None = None
    selects: SelectsRelation = select_all
    #: The names of the columns that the query reads. A provider may leave out others that are costly.
    wanted_columns: frozenset[str] = frozenset()

    @property
    def state(self) -> ClusterState:
        return self.local.state

    @property
    def is_postgres(self) -> bool:
        """True if the session has PostgreSQL's compatibility, in which a string without a length is a ``text``."""
        return self.context.settings.get(COMPATIBILITY) == POSTGRES

    @property
    def has_postgres_types(self) -> bool:
        """True if the session has asked for PostgreSQL's types in the catalogs."""
        return self.context.settings.get(CATALOG_TYPES) == POSTGRES

    @property
    def has_postgres_spelling(self) -> bool:
        """True if the session has asked for the spellings that migration tools compare with their models."""
        return self.context.settings.get(CATALOG_SPELLING) == POSTGRES

    def list_selected_tables(self) -> list[TableDefinition]:
        """Return the tables that the query may ask about, sorted by name and without their partitions."""
        tables = (table.definition for table in self.state.tables.values() if table.definition.partition is None)
        return sorted((table for table in tables if self.selects(table.oid, table.name)), key=attrgetter("name"))

    def list_selected_views(self) -> list[ViewDefinition]:
        """Return the views that the query may ask about, sorted by name."""
        views = self.state.views.values()
        return sorted((view for view in views if self.selects(view.oid, view.name)), key=attrgetter("name"))

    def list_selected_system_tables(self) -> list[RelationName]:
        """Return the sorted names of the system tables that the query may ask about."""
        oids = system_relation_oids()
        return sorted(name for name in system_tables() if self.selects(oids[name], name))

    def list_view_columns(self, view: ViewDefinition) -> tuple[tuple[str, DataType], ...]:
        """Return the names and types of a view's columns, without the keys that hidden rows may have added."""
        columns, filtered = self.describe_view(view, self.whole_state)
        if not any(innermost(data_type).fields for _, data_type in columns):
            return columns
        access = Access(self.whole_state.roles, self.context.user)
        may_read = access.may("DQL", view.name.schema, view.name.name)
        hidden = find_hidden_keys(self.whole_state, access, filtered if may_read else (view.name, *filtered))
        return tuple((name, hide_keys(data_type, hidden)) for name, data_type in columns)

    def show_table(self, table: TableDefinition) -> TableDefinition:
        """Return a table with its SQL as the session would have to write it."""
        is_postgres = shows_postgres_sql(self.context)
        shown = show_table(table, is_postgres=is_postgres)
        return (
            without_default_marks(shown, of_all_revisions=self.has_postgres_spelling)
            if is_postgres and not is_dumping(self.context)
            else shown
        )

    def show_default(self, table: TableDefinition, column: ColumnDefinition) -> str | None:
        """Return a column's default. With ``catalog_spelling = postgres``, a simple one is as in PostgreSQL.

        Tools compare that text with their model. With PostgreSQL's types too, a sequence is named as the cast of its
        ``regclass`` names it, which is how tools recognize a serial column.
        """
        sql = shown_default(table, column)
        if sql is None or not (self.has_postgres_types or self.has_postgres_spelling) or is_dumping(self.context):
            return sql
        if self.has_postgres_spelling and self.context.settings.get(PROFILE) == POSTGRES and _STRING.fullmatch(sql):
            return self._show_constant(sql, column.declared_type)
        if (call := _NEXTVAL.fullmatch(sql)) is None:
            return _SPELLINGS.get(sql.lower(), sql) if self.has_postgres_spelling else sql
        parts, path = split_qualified_name(call[1].replace("''", "'")), self.context.search_path
        if len(parts) > 1 and parts[0] in path:
            earlier = (schema for schema in path[: path.index(parts[0])] if schema != "pg_catalog")
            if not any(parts[1] in list_taken_names(self.state, schema) for schema in earlier):
                parts = parts[1:]
        return f"nextval({quote_literal(format_identifier(*parts))}::regclass)"

    def _show_constant(self, sql: str, data_type: DataType) -> str:
        """Return a string constant with the cast to its column's type. Without one, Rails sees no default."""
        if data_type.kind == TypeKind.BOOLEAN:
            return "true" if sql.strip("' ").lower() in TRUE_WORDS else "false"
        element = innermost(data_type)
        if (named := element.named) is not None:
            parts = (named.name,) if named.schema in self.context.search_path else (named.schema, named.name)
            name: str | None = format_identifier(*parts)
        else:
            name = "bpchar" if element.kind == TypeKind.CHARACTER else format_type(postgres_type_oid(element), None)
        return f"{sql}::{name}{'' if data_type.element is None else '[]'}"

    def show_query(self, sql: str) -> str:
        """Return the query of a view as the session would have to write it, without secrets."""
        return print_stored_sql(show_query(sql, is_postgres=shows_postgres_sql(self.context)))


Provider = Callable[[SystemView], Iterable[Row]]
