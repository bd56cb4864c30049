"""Resolves names to the definitions of tables, views, system tables and other catalog objects.

Start at ``CatalogView.relation``. With the search path ``a, b``, the name ``t`` means the first of ``pg_catalog.t``,
``a.t`` and ``b.t`` that exists and that the user can see. A hidden relation gives the same message as a missing one.

The index by name is built once per cluster state and shared by all statements that are compiled against that state.
Unknown names raise CrateDB's errors (``Relation 'x' unknown``, ``Schema 'x' unknown``).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from typing import Final

import msgspec

from cratepy import limits
from cratepy.errors import (
    CrateError,
    Fault,
    NoTemporarySchema,
    OperationOnInaccessibleRelation,
    RelationUnknown,
    SchemaUnknown,
    SQLParseError,
    UnsupportedFeature,
)
from cratepy.functions.analysis.analyzers import BUILTIN_ANALYZERS
from cratepy.model.catalog.catalog_objects import ForeignTable, UserFunction, user_type, user_types_in
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.model.catalog.index_text import ListedIndex
from cratepy.model.catalog.materialized_views import MAINTAINED, RECOMPUTED
from cratepy.model.catalog.names import (
    BLOB_SCHEMA,
    CATALOG_NAME,
    COMMIT_TABLE,
    DEFAULT_SCHEMA,
    SUPERUSER,
    SYSTEM_SCHEMAS,
    RelationName,
)
from cratepy.model.catalog.roles import Access, Permission
from cratepy.model.catalog.schema import TableDefinition, ViewDefinition
from cratepy.model.catalog.sequences import SequenceDefinition
from cratepy.model.catalog.system_tables import (
    TABLES_OF_TOTALS,
    SystemColumns,
    order_search_path,
    system_tables,
    with_postgres_spelling,
    with_postgres_types,
)
from cratepy.model.catalog.table_blocks import check_blocks, check_replication, operation_display_name
from cratepy.model.catalog.temporary_schemas import PG_TEMP, belongs_to, is_temporary
from cratepy.model.cluster.index_names import find_indexes
from cratepy.model.cluster.rollup_space import check_rollup_space
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.table_changes import skip_partitions
from cratepy.model.cluster.view_dependencies import find_filled_view
from cratepy.model.cluster.visibility import filter_visible
from cratepy.resources.caches import Cache, CacheName
from cratepy.sql.analyze.similar_names import similar_names
from cratepy.sql.analyze.view_binding import ViewBinding
from cratepy.types.data_types import DataType, innermost
from cratepy.types.registry import type_oid


class SystemTable(msgspec.Struct, frozen=True):
    """A table of sys, information_schema or pg_catalog."""

    name: RelationName
    columns: SystemColumns


CatalogRelation = TableDefinition | ViewDefinition | ForeignTable | SystemTable


class _Index(msgspec.Struct, frozen=True):
    """The relations of a cluster state by name, and its schema names."""

    relations: dict[RelationName, TableDefinition | ViewDefinition | ForeignTable]
    schemas: frozenset[str]
    #: The uuids of the rollups, by the name of the relation that they read.
    rollups: dict[RelationName, list[str]]


#: The indexes by the ``id`` of their cluster state. Each entry holds its state, so Python cannot reuse that id.
_INDEX_CACHE: Final = Cache[int, _Index](CacheName.CATALOGS, limits.CATALOGS_CACHED_MAX)


def list_schemas(state: ClusterState) -> frozenset[str]:
    """Return the names of all schemas, whoever may see them."""
    return _get_index(state).schemas


def _get_index(state: ClusterState) -> _Index:
    """Return the relations by name and the schema names of a cluster state, from a cache if possible."""
    if (index := _INDEX_CACHE.get(id(state), state)) is not None:
        return index
    relations: dict[RelationName, TableDefinition | ViewDefinition | ForeignTable] = {}
    for table in skip_partitions(state.tables):
        # No name leads to the commit table, so no statement can read or change the rows of others in it.
        if table.definition.is_relation and table.definition.name != COMMIT_TABLE:
            relations[table.definition.name] = table.definition
    for view in state.views.values():
        relations[view.name] = view
    for foreign in state.objects_of_kind(ForeignTable):
        relations[foreign.name] = foreign
    schemas = frozenset(
        {
            *SYSTEM_SCHEMAS,
            DEFAULT_SCHEMA,
            *state.schemas,
            *(known.name.schema for known in state.objects.values() if known.name.schema),
            *(name.schema for name in (*relations, *(sequence.name for sequence in state.sequences.values()))),
        }
    )
    rollups: dict[RelationName, list[str]] = {}
    for relation in relations.values():
        if isinstance(relation, TableDefinition) and relation.materialized is not None and relation.rollup is not None:
            rollups.setdefault(relation.materialized.sources[0].name, []).append(relation.uuid)
    return _INDEX_CACHE.put(id(state), _Index(relations, schemas, rollups), state)


def list_rollups(state: ClusterState, source: RelationName) -> Sequence[str]:
    """Return the uuids of the rollups that read a relation, whether or not the user may see them."""
    return _get_index(state).rollups.get(source, ())


def _find_relation(state: ClusterState, name: RelationName) -> CatalogRelation | None:
    return _get_index(state).relations.get(name)


def _list_functions(state: ClusterState, name: str) -> list[UserFunction]:
    """Return the user-defined functions of all schemas that have this name."""
    return [known for known in state.objects_of_kind(UserFunction) if known.name.name == name]


def _list_visible_type_oids(state: ClusterState, user: str) -> set[int]:
    return set(map(type_oid, filter_visible(state, Access(state.roles, user)).user_types()))


#: The permission that each table operation requires. All other operations require DDL.
_PERMISSIONS: Final[dict[str, Permission]] = {
    "INSERT": "INSERT",
    "UPDATE": "DML",
    "DELETE": "DML",
    "COPY TO": "DQL",
    "REFRESH": "DQL",
}


class CatalogView:
    """The catalog of one cluster state as one user sees it, with names resolved through a search path."""

    def __init__(
        self,
        state: ClusterState,
        search_path: tuple[str, ...],
        user: str = SUPERUSER,
        *,
        has_postgres_types: bool = False,
        is_ingest: bool = False,
        database: str = "",
    ) -> None:
        self._has_postgres_types = has_postgres_types
        #: True for ``catalog_spelling = postgres``. Stored SQL never has it, so that it means the same to all sessions.
        self.has_postgres_spelling = False
        #: The tables that the text names outside of views, by uuid.
        self._named_tables: dict[str, TableDefinition] = {}
        self.state = state
        self.sees_blob_content = False
        #: The table that a refresh fills. Its statements name it ``MAINTAINED``, and need no privilege on it.
        self.maintained: TableDefinition | None = None
        #: For a session that serves a dump, the tables with the expired rows of rollups, by their qualified names.
        self.history_tables: dict[tuple[str, ...], TableDefinition] = {}
        #: Set while the stored query of a view is analyzed.
        self.binding: ViewBinding | None = None
        #: False inside another user's view, where a suggestion would name a relation that only the owner can see.
        self.suggests_names = True
        #: True while a table's default, generated column or check is analyzed. These may use functions and types that
        #: are hidden from the user.
        self.is_in_stored_expression = False
        #: Oids of the types in the columns of the views that the statement has read so far.
        self._types_of_views: set[int] = set()
        #: True once a lookup has failed only because the object is hidden from the user.
        self.has_hidden_object = False
        #: True once a lookup has found a relation that is not a system table.
        self.has_user_relation = False
        #: The message of an error for a missing privilege that the statement has turned into a notice.
        self.tolerated_refusal = ""
        self.search_path = search_path
        self.access = Access(state.roles, user, is_ingest=is_ingest, database=database)

    def maintain(self, table: TableDefinition) -> None:
        """Make this the catalog of a refresh that fills a table, which is a materialized view or its staging table."""
        self.maintained = table
        if (view := self.state.look_up(find_filled_view, table.uuid)) is not None:
            self.binding = ViewBinding(view)

    @property
    def is_in_stored_sql(self) -> bool:
        """True while the stored query of a view or a stored expression of a table is analyzed."""
        return self.binding is not None or self.is_in_stored_expression

    @property
    def _index(self) -> _Index:
        """The index of all relations. A plan whose compilation reads it depends on all of them."""
        return self.state.look_up(_get_index)

    @property
    def schemas(self) -> frozenset[str]:
        """Return the names of the schemas that the user may see."""
        if self.access.is_superuser:
            return self._index.schemas
        return frozenset(filter(self.access.sees, self._index.schemas))

    @property
    def current_schema(self) -> str:
        """Return the schema in which new relations are created.

        That is the first schema of the search path that is neither a system schema nor temporary, or the default schema
        if there is none.
        """
        for schema in self.search_path:
            if schema not in SYSTEM_SCHEMAS and not is_temporary(schema):
                return schema
        return DEFAULT_SCHEMA

    @property
    def temporary_schema(self) -> str | None:
        """Return the schema for new temporary relations, or None before the current user's first one."""
        first = self.search_path[0] if self.search_path else ""
        return first if is_temporary(first) and belongs_to(first, self.access.user) else None

    def _find_temporary_schema(self, name: str) -> str | None:
        """Return the schema that ``pg_temp`` stands for before this name. A session has one for each of its roles."""
        for schema in filter(is_temporary, self.search_path):
            if self.access.may("DDL", schema) and self._find_exact(RelationName(schema, name)) is not None:
                return schema
        return self.temporary_schema

    def is_private(self, schema: str) -> bool:
        """Return True for another session's temporary schema, unless it is that of the user itself.

        The members of a role must not reach each other's temporary tables.
        """
        if self.access.is_superuser or not is_temporary(schema) or schema in self.search_path:
            return False
        role = self.state.roles.get(self.access.user)
        return role is None or not role.is_user or not belongs_to(schema, role.name)

    def analyzer(self, name: str) -> AnalyzerDefinition | None:
        """Return the custom analyzer with this name, or None."""
        return self.state.analyzers.get(name)

    def has_analyzer(self, name: str) -> bool:
        """Return True if a built-in or custom analyzer has this name."""
        return name in self.state.analyzers or name in BUILTIN_ANALYZERS

    def find(self, parts: tuple[str, ...]) -> CatalogRelation | None:
        """Return the relation with this possibly qualified name, or None if the user can see none."""
        schema, name = self._split_name(parts)
        if schema == PG_TEMP:
            schema = self._find_temporary_schema(name) or schema
        is_hidden = False
        for candidate in (schema,) if schema is not None else self._list_schemas_for(name):
            found = self._find_exact(RelationName(candidate, name))
            if found is not None and (self.access.is_superuser or self.access.sees(candidate, name)):
                if not self.is_private(candidate):
                    return found
            is_hidden |= found is not None
            if found is not None and is_temporary(candidate):
                break  # After SET SESSION AUTHORIZATION, a temporary relation still shadows a permanent one.
        self.has_hidden_object |= is_hidden
        return None

    def _split_name(self, parts: tuple[str, ...]) -> tuple[str | None, str]:
        """Split a name as ``split_name`` does, but let it start with a database, as ``shop.shop.orders`` does.

        A view keeps such a name, and is also read by sessions that have not connected to its database.
        """
        match parts:
            case (catalog, schema, name) if catalog and catalog in (schema, self.access.database):
                return schema, name
            case (catalog, schema, name) if schema in SYSTEM_SCHEMAS and catalog in self.search_path:
                return (schema, name) if catalog in self.state.databases else split_name(parts)
        return split_name(parts)

    def note_tolerated(self, error: CrateError) -> None:
        """Record that the statement goes on after an error, which the audit log has to show if it is a refusal."""
        if error.is_refusal:
            self.tolerated_refusal = error.message

    def candidates(self, parts: tuple[str, ...]) -> list[RelationName]:
        """Return the fully qualified names that a name may refer to, in search path order."""
        schema, name = self._split_name(parts)
        if schema == PG_TEMP:
            schema = self._find_temporary_schema(name) or schema
        return [RelationName(place, name) for place in ((schema,) if schema else self._effective_search_path())]

    def functions(self, parts: tuple[str, ...]) -> list[UserFunction]:
        """Return the overloads of a user-defined function from the first schema in which the user can see any."""
        named = self.state.look_up(_list_functions, parts[-1])
        found = [
            name
            for name in (self.candidates(parts) if named else ())
            if any(function.name == name for function in named)
        ]
        name = self._choose_visible(
            found, lambda candidate: self._is_stored_name(parts) or self.access.sees(candidate.schema, candidate.name)
        )
        return [known for known in named if known.name == name]

    def _choose_visible[T](self, found: Sequence[T], is_visible: Callable[[T], bool]) -> T | None:
        """Return the first of the objects with a name that the user can see, or None."""
        chosen = next(filter(is_visible, found), None)
        self.has_hidden_object |= chosen is None and bool(found)
        return chosen

    def user_type(self, parts: tuple[str, ...]) -> DataType | None:
        """Return the first visible enum or composite type with this name in the search path, or None.

        A qualified name is looked up in its own schema only. In a stored expression, it need not be visible.
        """
        known = {user_type(kind).name: kind for kind in reversed(self.state.user_types())}
        found = [known[name] for name in self.candidates(parts) if name in known]
        return self._choose_visible(found, lambda kind: self._is_stored_name(parts) or self.sees_type(kind))

    def sees_type(self, kind: DataType) -> bool:
        """Return True if the user has a privilege on the type's schema, or can see an object that uses the type."""
        name = user_type(kind).name
        if self.access.sees(name.schema, name.name) or type_oid(kind) in self._types_of_views:
            return True
        return type_oid(kind) in self._visible_type_oids

    def reveal_types(self, kinds: Iterable[DataType]) -> None:
        """Make the user-defined types of a view's columns visible to the rest of the statement."""
        self._types_of_views.update(type_oid(inner) for kind in kinds for inner in user_types_in(kind))

    @cached_property
    def _visible_type_oids(self) -> set[int]:
        return self.state.look_up(_list_visible_type_oids, self.access.user)

    def _is_stored_name(self, parts: tuple[str, ...]) -> bool:
        """Return True for a schema-qualified name in a stored expression, which needs no visibility check.

        Stored expressions always qualify the names of functions and types.
        """
        return self.is_in_stored_expression and len(parts) > 1

    def find_index(self, parts: tuple[str, ...]) -> ListedIndex | None:
        """Return the first index with this name on the search path whose table the user can see, or None."""
        found = (index for name in self.candidates(parts) for index in self.state.look_up(find_indexes, name))
        return next((index for index in found if self.find((index.name.schema, index.table.name.name))), None)

    def sequence(self, parts: tuple[str, ...]) -> SequenceDefinition | None:
        """Resolve a sequence name, using the search path if it is unqualified.

        Return None if no such one is visible.
        """
        schema, name = self._split_name(parts)
        named = [sequence for sequence in self.state.all_sequences() if sequence.name.name == name]
        places = (schema,) if schema else self._effective_search_path()
        found = [sequence for place in places for sequence in named if sequence.name.schema == place]
        return self._choose_visible(found, lambda sequence: self.access.sees(*sequence.privilege_target))

    def relation(self, parts: tuple[str, ...], *, permission: Permission | None = "DQL") -> CatalogRelation:
        """Return the relation with this name, after checking that the user has the permission on it.

        Raise RelationUnknown, SchemaUnknown or MissingPrivilege otherwise. With ``permission=None``, the relation only
        has to be visible.
        """
        if self.maintained is not None and parts == (MAINTAINED.schema, MAINTAINED.name):
            return self.maintained
        if self.maintained is not None and parts == (RECOMPUTED.schema, RECOMPUTED.name):
            return msgspec.structs.replace(self.maintained, name=RECOMPUTED, materialized=None)
        if (history := self.history_tables.get(parts)) is not None and permission in ("DQL", None):
            return history
        found = self.find(parts)
        if found is None and permission == "DQL" and parts[-2:-1] == ("public",):
            # Monitoring tools name the schema in which PostgreSQL installs an extension.
            found = next((self._find_exact(name) for name in TABLES_OF_TOTALS if name.name == parts[-1]), None)
        if isinstance(found, TableDefinition):
            self._named_tables[found.uuid] = found
        if found is not None:
            # A request that writes a blob also reads its chunks, and needs only DML.
            is_blob_read = permission == "DQL" and self.sees_blob_content and found.name.schema == BLOB_SCHEMA
            if permission is not None and not is_blob_read:
                self.access.require(permission, found.name.schema, found.name.name)
            return found
        if self.find_commit_table(parts) is not None:
            raise OperationOnInaccessibleRelation(
                f'The relation "{COMMIT_TABLE}" is internal, and allows only ALTER TABLE … REROUTE'
            )
        if parts == ("only",):
            raise UnsupportedFeature("ONLY in a definition is not supported before a name without a schema or an alias")
        error = self._describe_unknown(parts)
        if permission != "DDL":
            error.fault = Fault.UNKNOWN_RELATION
        is_hidden = any(self._find_exact(name) is not None for name in self.candidates(parts))
        raise error.as_refusal() if is_hidden else error

    def find_commit_table(self, parts: tuple[str, ...]) -> TableDefinition | None:
        """Return the commit table if this is its qualified name, and the user may allocate its copies."""
        if parts[-2:] != (COMMIT_TABLE.schema, COMMIT_TABLE.name) or not self.access.may("DDL", *parts[-2:]):
            return None
        table = self.state.table(COMMIT_TABLE)
        return None if table is None else table.definition

    def is_subcolumn(self, path: Sequence[str]) -> bool:
        """Return True if a table that the text names has this sub-column, such as ``("address", "city")``."""
        kinds = [column.type for table in self._named_tables.values() if (column := table.column(path[0]))]
        for key in path[1:]:
            kinds = [inner for kind in kinds if (inner := innermost(kind).field(key)) is not None]
        return bool(kinds)

    def _describe_unknown(self, parts: tuple[str, ...]) -> CrateError:
        """Return the error for a relation that does not exist, which is the same for one that is hidden."""
        schema, name = self._split_name(parts)
        if not self.access.is_superuser and not self.access.sees(schema or self.current_schema):
            return self.access.describe_unknown_schema(schema or self.current_schema)
        if schema is None:
            return RelationUnknown(f"Relation '{name}' unknown{self._suggestion(self._effective_search_path(), name)}")
        if schema not in self._index.schemas:
            return SchemaUnknown(f"Schema '{schema}' unknown")
        return RelationUnknown(f"Relation '{schema}.{name}' unknown{self._suggestion((schema,), name)}")

    def table(self, parts: tuple[str, ...], operation: str, *, is_local: bool = False) -> TableDefinition:
        """Return the user table with this name, after checking privileges and table blocks for the operation.

        ``is_local`` marks an operation that changes only how this cluster stores the table. A subscribed table allows
        those.
        """
        found = self.relation(parts, permission=_PERMISSIONS.get(operation, "DDL"))
        is_hidden = self.hides_blob_content(found) and not (is_local or operation in ("DROP", "REFRESH", "OPTIMIZE"))
        if not isinstance(found, TableDefinition) or is_hidden:
            raise OperationOnInaccessibleRelation(
                f'The relation "{found.name}" doesn\'t support or allow {operation_display_name(operation)} operations'
            )
        changes_rows = _PERMISSIONS.get(operation) in ("INSERT", "DML")
        if found.materialized is not None and found is not self.maintained and changes_rows:
            raise OperationOnInaccessibleRelation(f'cannot change materialized view "{found.name}"')
        check_blocks(found, operation)
        if operation == "ALTER":
            check_rollup_space(self.state, found, operation)
        if not is_local and found is not self.maintained:
            check_replication(found, operation)
        return found

    def hides_blob_content(self, found: CatalogRelation) -> bool:
        """Return True if the relation is a blob table whose content is hidden: SQL sees only digests and timestamps."""
        return found.name.schema == BLOB_SCHEMA and not self.sees_blob_content

    def new_name(self, parts: tuple[str, ...]) -> RelationName:
        """Return the qualified name for a new relation, in the current schema unless the name has one."""
        schema, name = self._split_name(parts)
        return RelationName(schema if schema is not None else self.current_schema, name)

    def new_relation(self, parts: tuple[str, ...]) -> RelationName:
        """Return the qualified name for a new table or view, after checking that the user has DDL on its schema.

        Raise SchemaUnknown or MissingPrivilege otherwise. A temporary name resolves to the session's temporary schema,
        and raises NoTemporarySchema if there is none. Whether the name is taken is not checked.
        """
        name = self.new_name(parts)
        if name.schema == PG_TEMP or is_temporary(name.schema):
            self.access.require("DDL", self.current_schema)
            schema = self._find_temporary_schema(name.name)
            if schema is None:
                raise NoTemporarySchema("Temporary tables need a session over PostgreSQL's protocol")
            return RelationName(schema, name.name)
        self.access.require_to_create_table(name)
        return name

    def _effective_search_path(self) -> tuple[str, ...]:
        """Return the search path, with ``pg_catalog`` in front unless it is already listed."""
        return self.search_path if "pg_catalog" in self.search_path else ("pg_catalog", *self.search_path)

    def _list_schemas_for(self, name: str) -> Sequence[str]:
        """Return the search path for a relation. In a view, the schema that the name is bound to comes first."""
        path, binding = order_search_path(self.search_path, name), self.binding
        return (
            path
            if binding is None
            else sorted(path, key=lambda schema: RelationName(schema, name) not in binding.sources)
        )

    def _find_exact(self, name: RelationName) -> CatalogRelation | None:
        """Return the user or system relation with this qualified name, or None. Privileges are not checked."""
        found = self.state.look_up(_find_relation, name)
        if found is not None:
            self.has_user_relation = True
            return found
        columns = system_tables().get(name) if name.schema in SYSTEM_SCHEMAS else None
        if columns is not None and self._has_postgres_types:
            columns = with_postgres_types(columns)
        if columns is not None and self.has_postgres_spelling:
            columns = with_postgres_spelling(columns)
        return SystemTable(name, columns) if columns is not None else None

    def _suggestion(self, schemas: tuple[str, ...], name: str) -> str:
        """Return the "Maybe you meant" suffix for an unknown relation, or "" if no visible name is similar."""
        if not self.suggests_names:
            return ""
        names = [
            known.name
            for known in self._index.relations
            if known.schema in schemas and (self.access.is_superuser or self.access.sees(known.schema, known.name))
        ]
        names += [known.name for known in system_tables() if known.schema in schemas and known.schema != "pg_catalog"]
        match similar_names(name, names):
            case []:
                return ""
            case [alike]:
                return f". Maybe you meant '{alike}'"
            case several:
                return f". Maybe you meant one of: {', '.join(several)}"


def split_name(parts: tuple[str, ...]) -> tuple[str | None, str]:
    """Split a qualified name into its schema (None if absent) and its relation name."""
    match parts:
        case (name,):
            return None, name
        case (schema, name):
            return schema, name
        case (catalog, schema, name):
            if catalog != CATALOG_NAME:
                raise SQLParseError(f"Unexpected catalog name: {catalog}. Only available catalog is {CATALOG_NAME}")
            return schema, name
        case _:
            raise SQLParseError(
                "Table with more than 3 QualifiedName parts is not supported. "
                "Only <catalog>.<schema>.<tableName> works."
            )
