"""Resolves column names against the relations that are visible at one point of a query.

A scope holds the relations of one FROM clause. A name that is not found there is looked up in the enclosing scope (a
correlated subquery) and becomes an OuterColumn. A table's column gets an id when it is first referenced, so that a scan
reads only the columns that the statement uses.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import field
from typing import Final

import msgspec

from cratepy.errors import AmbiguousColumn, RelationUnknown, SQLParseError
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.kept_conflicts import may_hold_conflicts
from cratepy.model.catalog.names import DEFAULT_SCHEMA
from cratepy.model.catalog.oids import system_relation_oids
from cratepy.model.catalog.schema import (
    SYSTEM_COLUMN_IDS,
    SYSTEM_COLUMNS,
    ColumnDefinition,
    TableDefinition,
    exact_indexes,
)
from cratepy.model.catalog.system_tables import XMIN
from cratepy.model.plan.expressions import Column, Expression, Literal, OuterColumn, Parameter
from cratepy.model.plan.relations import (
    MATCH_SOURCE_PREFIX,
    Item,
    OutputColumn,
    PartitionColumn,
    Project,
    Relation,
    Scan,
    ScanColumn,
    SystemScan,
    TextMatch,
    output_columns,
)
from cratepy.model.plan.walk import column_ids, identity_items, map_child_expressions
from cratepy.sql.analyze.catalog import CatalogView, SystemTable
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.scales import has_derived_scale
from cratepy.sql.analyze.query.materialization import WithReaders
from cratepy.sql.analyze.similar_names import unknown_column
from cratepy.sql.parse import tree
from cratepy.support.records import dataclass
from cratepy.types.data_types import BIGINT, BOOLEAN, INTEGER, DataType, Field, object_of

#: The name of a hidden column of every FROM item, which is true, or NULL in a row that an outer join fills in.
ROW_MARKER: Final = "\0row"
#: The columns of the catalogs that can have the name of an index or a constraint.
_CUT_NAME_COLUMNS: Final = frozenset(
    {"conname", "constraint_name", "indexname", "indexrelname", "relname", "unique_constraint_name"}
)


@dataclass(slots=True)
class RowMarker:
    """The state of the column ``ROW_MARKER`` of one FROM item."""

    #: Set, to a function that gives the column an id, if the item is on a side of an outer join that can be missing.
    new_id: Callable[[], int] | None = None
    item: Item | None = None

    def reference(self) -> Expression:
        """Return the marker's value. The item's relation has a column for it from now on, if it needs one."""
        if self.new_id is None:
            return Literal(True, BOOLEAN)
        self.item = self.item or Item(self.new_id(), "row", Literal(True, BOOLEAN))
        return Column(self.item.id, self.item.name, BOOLEAN)

    def add_to(self, relation: Relation) -> Relation:
        """Return the FROM item's relation with the marker's column, if an expression refers to it."""
        return (
            relation if self.item is None else Project(relation, (*identity_items(output_columns(relation)), self.item))
        )


@dataclass(slots=True)
class TableSource:
    """A user or system table in FROM. With ``by_oid`` the ids of its columns are their oids (the target of a write)."""

    context: Context
    definition: TableDefinition | SystemTable
    alias: str | None
    schema: str | None
    by_oid: bool = False
    #: The column aliases of ``AS t (a, b)``, mapped to the real column names.
    renamed: dict[str, str] = field(default_factory=dict)
    used: dict[str, ScanColumn] = field(default_factory=dict)
    #: The MATCH predicates on this table, each with its virtual column.
    matches: list[tuple[TextMatch, ScanColumn]] = field(default_factory=list)
    #: The value for :attr:`Scan.partition_columns`.
    partition_columns: tuple[PartitionColumn, ...] = ()
    #: The real names of the columns that the view whose query is analyzed is not bound to.
    unbound: frozenset[str] = frozenset()
    marker: RowMarker = field(default_factory=RowMarker)
    _types: dict[str, tuple[DataType, int]] = field(default_factory=dict)
    #: The numbers of the columns in pg_attribute, if a query itself names this user table.
    _numbers: dict[str, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        if isinstance(self.definition, TableDefinition):
            is_maintained = self.definition is self.context.catalog.maintained
            columns = self.definition.columns if is_maintained else self.definition.visible_columns
            self._types = {column.name: (column.type, column.oid) for column in columns}
            if not self.by_oid and not self.context.open_views:
                self._numbers = {column.name: number for number, column in enumerate(self.definition.columns, 1)}
            if may_hold_conflicts(self.definition):
                self.context.tables_with_conflicts[self.definition.uuid] = self.definition
        else:
            self._types = {name: (data_type, 0) for name, data_type in self.definition.columns}

    def names(self) -> Iterator[str]:
        """Return the names of the columns that ``*`` expands to, with aliases applied."""
        if not self.renamed and not self.unbound:
            return iter(self._types)
        given = {real: name for name, real in self.renamed.items()}
        return iter([given.get(name, name) for name in self._types if name not in self.unbound])

    def rename(self, names: tuple[str, ...]) -> None:
        """Give the table's leading columns the aliases ``names``. Raises SQLParseError if there are too many."""
        if len(names) > len(self._types):
            raise SQLParseError(
                f'table "{self.alias}" has {len(self._types)} columns available but {len(names)} columns specified'
            )
        self.renamed = dict(zip(names, self._types, strict=False))

    def real_name(self, name: str) -> str | None:
        """Return the real name of the column that a name or alias refers to, or None if there is none."""
        real = self.renamed.get(name)
        if real is None and name in self.renamed.values():
            return None
        real = real or name
        return real if real in self._types else None

    def get_type(self, name: str) -> DataType:
        """Return the type of one of :meth:`names`, without making the scan read the column."""
        return self._types[self.renamed.get(name, name)][0]

    def find(self, name: str) -> list[Expression]:
        """Return the column with this name as a list of one, or [] if there is none. The scan will read it."""
        real = self.real_name(name)
        if real is None or real in self.unbound:
            return []
        name = real
        found = self.used.get(name)
        if found is None:
            found = self._add_scan_column(name, *self._types[name])
        column = Column(found.id, found.name, found.type)
        if self.context.is_postgres and isinstance(self.definition, TableDefinition):
            if (stored := self.definition.column(name)) is not None:
                self._note_declaration(column, stored)
        if name in _CUT_NAME_COLUMNS and isinstance(self.definition, SystemTable):
            self.context.catalog_names[id(column)] = column
        return [column]

    def _note_declaration(self, column: Column, stored: ColumnDefinition) -> None:
        """Record what PostgreSQL would know from the type of a column. An oid may equal the id of another column."""
        if (stored.is_inferred or stored.inferred_keys) and not self.by_oid:
            self.context.widenable_ids.add(column.id)
        if stored.is_varchar:
            self.context.varchars[id(column)] = column
            if not self.by_oid:
                self.context.column_sources[column.id] = (column,)
        if self.by_oid and has_derived_scale(column.type):
            self.context.constant_scales[id(column)] = column, stored.display_scales

    def _add_scan_column(self, name: str, data_type: DataType, oid: int) -> ScanColumn:
        """Assign an id to a column and add it to the columns that the scan reads."""
        is_user = isinstance(self.definition, TableDefinition)
        column_id = oid if self.by_oid else self.context.next_id()
        column = ScanColumn(column_id, name, data_type, f"c{oid}" if is_user else name)
        self.used[name] = column
        if name in self._numbers:
            self.context.column_origins[column_id] = (self._oid(), self._numbers[name])
        if isinstance(self.definition, TableDefinition) and not self.by_oid and has_derived_scale(data_type):
            stored = self.definition.column(name)
            self.context.column_scales[column_id] = () if stored is None else stored.display_scales
        return column

    def find_system(self, name: str) -> list[Expression]:
        """Return the system column with this name as a list of one, or [] if there is none.

        User tables have ``_id``, ``_score`` and so on. Every table has PostgreSQL's ``tableoid``.
        """
        if name == "tableoid":
            return [Literal(self._oid(), INTEGER)]
        if name == XMIN and self.definition.name.schema == "pg_catalog":
            version = self.used.setdefault(name, ScanColumn(self.context.next_id(), name, BIGINT, name))
            return [Column(version.id, name, BIGINT)]
        if name not in SYSTEM_COLUMNS or not isinstance(self.definition, TableDefinition):
            return []
        found = self.used.get(name)
        if found is None:
            data_type = SYSTEM_COLUMNS[name]
            if name == "_doc":
                data_type = object_of(tuple(Field(n, t) for n, (t, _) in self._types.items()), "ignored")
            column_id = SYSTEM_COLUMN_IDS[name] if self.by_oid else self.context.next_id()
            self.used[name] = found = ScanColumn(column_id, name, data_type, name)
        return [Column(found.id, found.name, found.type)]

    def add_match(self, match: TextMatch) -> Column:
        """Add a MATCH to the table's scan, and return the boolean column that holds its result for each row."""
        match = msgspec.structs.replace(match, source=f"{MATCH_SOURCE_PREFIX}{len(self.matches)}")
        column = ScanColumn(self.context.next_id(), match.name, BOOLEAN, match.source)
        self.matches.append((match, column))
        return Column(column.id, column.name, column.type)

    def _oid(self) -> int:
        """Return the oid of the table or system relation."""
        if isinstance(self.definition, TableDefinition):
            return self.definition.oid
        return system_relation_oids()[self.definition.name]

    def relation(self) -> Relation:
        """Build the scan of the columns referenced so far. Call this after all expressions have been analyzed."""
        columns = tuple(self.used.values())
        if isinstance(self.definition, TableDefinition):
            return Scan(
                table_uuid=self.definition.uuid,
                table=self.definition.name,
                columns=(*columns, *(column for _, column in self.matches)),
                matches=tuple(match for match, _ in self.matches),
                exact_indexes=exact_indexes(self.definition),
                partition_columns=self.partition_columns,
            )
        return SystemScan(table=self.definition.name, columns=columns)


@dataclass(frozen=True, slots=True)
class FromItem:
    """An item of FROM that a locking clause may apply to, with the catalog of the user or view that names it."""

    node: tree.TableNode
    source: TableSource | DerivedSource
    catalog: CatalogView
    is_with_query: bool


@dataclass(slots=True)
class DerivedSource:
    """A subquery, view, CTE or table function in FROM."""

    built: Relation
    columns: tuple[tuple[str, Expression], ...]
    alias: str | None
    schema: str | None = None
    #: True for a table function, whose only column can also be referenced by the alias.
    is_function: bool = False
    #: Columns that can be named, but that ``*`` leaves out.
    hidden: dict[str, Expression] = field(default_factory=dict)
    #: The columns that were left out, because the view whose query is analyzed is not bound to them.
    unbound: frozenset[str] = frozenset()
    marker: RowMarker = field(default_factory=RowMarker)

    def names(self) -> Iterator[str]:
        """Yield the column names in order."""
        return (name for name, _ in self.columns)

    def find(self, name: str) -> list[Expression]:
        """Return all columns with this name. More than one means that the name is ambiguous."""
        return [column for known, column in self.columns if known == name]

    def find_system(self, name: str) -> list[Expression]:
        """Return a hidden column, or a function's only column by its alias, as a list of one; otherwise []."""
        if self.is_function and len(self.columns) == 1 and name == self.alias:
            return [self.columns[0][1]]
        return [self.hidden[name]] if name in self.hidden else []

    def relation(self) -> Relation:
        """Return the relation that produces this FROM item's rows."""
        return self.built


Source = TableSource | DerivedSource


@dataclass(slots=True)
class NameTrace:
    """What the analysis of a view's own text has found, for writing a text that means the same without its binding."""

    #: Each named relation with all of its column names, and those of them that are hidden from the query.
    relations: list[tuple[tree.TableName, Sequence[str], frozenset[str]]] = field(default_factory=list)
    #: The scope of each ``*`` of a select list.
    stars: list[tuple[tree.Star, Scope]] = field(default_factory=list)


@dataclass(slots=True)
class WithBinding:
    """The meaning of a WITH name: a query in the scope of its definition, or the previous iteration of a recursion."""

    item: tree.WithItem
    names: dict[str, WithBinding]
    #: The scope around the query that has the WITH. A WITH in a subquery may refer to columns of the outer query.
    parent: Scope | None = None
    is_recursive: bool = False
    reference: tuple[tuple[str, DataType], ...] | None = None
    #: The place where the step of the recursion reads that iteration.
    reader: tree.TableName | None = None
    #: The rows that an earlier step of the statement returned, as an array of records.
    rows: Parameter | None = None
    #: How many of their first columns ``*`` leaves out, and the schema by which their names may be qualified.
    hidden_count: int = 0
    schema: str | None = None
    readers: WithReaders | None = None
    #: The number and the columns of the query, once its first reader has decided to materialize it.
    materialized: tuple[int, tuple[OutputColumn, ...]] | None = None


@dataclass(frozen=True, slots=True)
class MergedColumn:
    """The one column that JOIN … USING or NATURAL JOIN makes of the equally named columns of its two sides."""

    name: str
    value: Expression
    #: The first FROM item of the join.
    start: Source
    #: The FROM items whose columns give the value. A FULL JOIN has several, and takes the first that is not NULL.
    origins: tuple[Source, ...]


@dataclass(slots=True)
class Scope:
    """The relations and WITH queries that names can refer to at one level of a query.

    ``merged`` maps each USING column to the expression that both sides of the join share.
    """

    sources: list[Source] = field(default_factory=list)
    parent: Scope | None = None
    with_names: dict[str, WithBinding] = field(default_factory=dict)
    merged: dict[str, Expression] = field(default_factory=dict)
    merged_sources: dict[str, list[Source]] = field(default_factory=dict)
    #: For each merged column of a NATURAL JOIN, in the order of ``*``, the first FROM item of that join.
    natural_starts: dict[str, Source] = field(default_factory=dict)
    #: All merged columns, with those of the outermost join first. Separate joins can merge the same name.
    merged_columns: list[MergedColumn] = field(default_factory=list)
    #: True if ``*`` has the merged columns at the start of their own join, as in standard SQL.
    has_standard_order: bool = False
    #: The analysis that the scope belongs to, once it has merged columns.
    context: Context | None = None
    #: In ON CONFLICT DO UPDATE: the columns of the proposed row.
    excluded: dict[str, Expression] | None = None
    #: In the empty scope between a subquery and its parent: the ExpressionAnalyzer of the clause that has the subquery.
    host: object = None
    #: Whether an aggregate in a subquery belongs to this query if it names only its columns, and whether one has.
    takes_aggregates: bool = True
    has_taken_aggregate: bool = False

    def column_ids(self) -> set[int]:
        """Return the ids of this scope's own columns that have been referred to, and possibly of its others."""
        ids: set[int] = set()
        for source in self.sources:
            if isinstance(source, TableSource):
                ids.update(column.id for column in source.used.values())
            else:
                ids.update(column_ids(*(value for _, value in source.columns), *source.hidden.values()))
        return ids

    def resolve(self, parts: tuple[str, ...], shown: str | None = None) -> Expression:
        """Return the column that a name refers to, searching enclosing scopes too.

        A column of an enclosing scope is returned as an OuterColumn. Raise ColumnUnknown, RelationUnknown or
        AmbiguousColumn if there is not exactly one. ``shown`` replaces the name in a ColumnUnknown error.
        """
        scope: Scope | None = self
        depth = 0
        searched: list[Source] = []
        while scope is not None:
            is_excluded = scope.excluded is not None and parts[:-1] == ("excluded",)
            found = scope._resolve_excluded(parts[-1]) if is_excluded else scope._find(parts)
            if found is not None:
                return found if depth == 0 else as_outer(found)
            searched += [source for source in scope.sources if len(parts) == 1 or matches_qualifier(source, parts[:-1])]
            scope = scope.parent
            depth += 1
        if len(parts) > 1 and not searched:
            schema = parts[-3] if len(parts) > 2 else DEFAULT_SCHEMA
            raise RelationUnknown(f"Relation '{schema}.{parts[-2]}' unknown")
        raise unknown_column(parts[-1], (name for source in searched for name in source.names()), shown=shown)

    def _resolve_excluded(self, name: str) -> Expression:
        """Resolve ``excluded.name`` in ON CONFLICT DO UPDATE to the value proposed for insertion."""
        assert self.excluded is not None
        found = self.excluded.get(name)
        if found is None:
            raise unknown_column(name, self.excluded)
        return found

    def _find(self, parts: tuple[str, ...]) -> Expression | None:
        """Resolve a column name in this scope alone, or return None. Raises AmbiguousColumn if several match."""
        name = parts[-1]
        if len(parts) == 1:
            if name in self.merged:
                if self.context is not None and sum(column.name == name for column in self.merged_columns) > 1:
                    self.context.notices.append(
                        WarningText(f'Column "{name}" is ambiguous, and stands for that of the last join. Qualify it')
                    )
                return self.merged[name]
            candidates = self.sources
        else:
            candidates = [source for source in self.sources if matches_qualifier(source, parts[:-1])]
        found = [column for source in candidates for column in source.find(name)]
        if not found and name == ROW_MARKER:
            found = [source.marker.reference() for source in candidates]
        elif not found:
            found = [column for source in candidates for column in source.find_system(name)]
        if len(found) > 1:
            raise AmbiguousColumn(f'Column "{name}" is ambiguous')
        return found[0] if found else None

    def resolve_doc_subscript(self, qualifier: tuple[str, ...], name: str) -> Expression | None:
        """Return the column that ``_doc['name']`` refers to, or None if it cannot be read directly.

        That requires that ``qualifier``, or the scope if it is empty, selects exactly one FROM item, which is a user
        table with this column.
        """
        candidates = [source for source in self.sources if not qualifier or matches_qualifier(source, qualifier)]
        if len(candidates) != 1 or candidates[0].find("_doc"):
            return None
        source = candidates[0]
        if not isinstance(source, TableSource) or not isinstance(source.definition, TableDefinition):
            return None
        found = source.find(name)
        return found[0] if len(found) == 1 else None

    def qualify_name(self, parts: tuple[str, ...]) -> str:
        """Return a column's name for error messages, qualified by its relation and, without an alias, by its schema.

        Return the bare name if no relation has the column.
        """
        scope: Scope | None = self
        while scope is not None:
            for source in scope.sources:
                if (len(parts) == 1 or matches_qualifier(source, parts[:-1])) and source.find(parts[-1]):
                    shown = (source.schema, source.alias, parts[-1])
                    return ".".join(part for part in shown if part is not None)
            scope = scope.parent
        return parts[-1]

    def list_merged_before(self, source: Source) -> list[MergedColumn]:
        """Return the merged columns that ``*`` has just before those of the source.

        Without ``has_standard_order``, those of USING precede all sources, and each name appears once.
        """
        if self.has_standard_order:
            return [column for column in self.merged_columns if column.start is source]
        latest = {column.name: column for column in reversed(self.merged_columns)}
        natural = [name for name, start in self.natural_starts.items() if start is source]
        using = [name for name in self.merged if name not in self.natural_starts] if source is self.sources[0] else []
        return [latest[name] for name in (*natural, *using) if name in latest]

    def _needs_standard_order(self) -> bool:
        """Return True if ``*`` would otherwise lose a column, or differ from PostgreSQL's with its compatibility."""
        if self.context is None:
            return False
        is_wrong = len(self.merged_columns) > len(self.merged_sources) or (
            self.context.is_postgres
            and any(
                [column.name for column in self.list_merged_before(source)]
                != [column.name for column in self.merged_columns if column.start is source]
                for source in self.sources
            )
        )
        return is_wrong and self.context.follows_revised_rule(kept_from=Stored.VIEW, revision=3)

    def name_merged(self, column: MergedColumn) -> str:
        """Return a distinct name for a merged column. Of several called x, the last is x and the first is x_1."""
        same = [other for other in reversed(self.merged_columns) if other.name == column.name]
        if column is same[-1]:
            return column.name
        taken = {name for source in self.sources for name in source.names()}
        free = (name for number in itertools.count(1) if (name := f"{column.name}_{number}") not in taken)
        return next(name for other, name in zip(same, free, strict=False) if other is column)

    def expand_star(self, qualifier: tuple[str, ...], *, may_repeat_names: bool = True) -> list[tuple[str, Expression]]:
        """Expand ``*`` or ``t.*`` to (name, column) pairs."""
        if not qualifier:
            self.has_standard_order = self.has_standard_order or self._needs_standard_order()
            expanded: list[tuple[str, Expression]] = []
            for source in self.sources:
                expanded += (
                    (merged.name if may_repeat_names else self.name_merged(merged), merged.value)
                    for merged in self.list_merged_before(source)
                )
                for name, column in _all_columns(source):
                    if not any(source is merged for merged in self.merged_sources.get(name, ())):
                        expanded.append((name, column))
            return expanded
        for source in self.sources:
            if matches_qualifier(source, qualifier):
                return _all_columns(source)
        if self.parent is not None:
            return [(name, as_outer(column)) for name, column in self.parent.expand_star(qualifier)]
        raise SQLParseError(f'The relation "{".".join(qualifier)}" is not in the FROM clause.')


def _all_columns(source: Source) -> list[tuple[str, Expression]]:
    """Return the name and expression of each column of the source."""
    if isinstance(source, DerivedSource):
        return list(source.columns)
    return [(name, source.find(name)[0]) for name in source.names()]


def with_match(scan: Scan, match: TextMatch, column_id: int) -> tuple[Scan, Column]:
    """Return the scan with a MATCH added, and the boolean column that holds its result for each row."""
    match = msgspec.structs.replace(match, source=f"{MATCH_SOURCE_PREFIX}{len(scan.matches)}")
    column = ScanColumn(column_id, match.name, BOOLEAN, match.source)
    new = msgspec.structs.replace(scan, columns=(*scan.columns, column), matches=(*scan.matches, match))
    return new, Column(column.id, column.name, column.type)


def matches_qualifier(source: Source, qualifier: tuple[str, ...]) -> bool:
    """Return True if a qualifier such as ``t`` or ``schema.t`` refers to this FROM item."""
    if source.alias != qualifier[-1]:
        return False
    if len(qualifier) > 1 and source.schema != qualifier[-2]:
        return False
    return len(qualifier) < 3 or qualifier[0] in ("crate", source.schema)  # A database has its schema's name.


def as_outer(expression: Expression) -> Expression:
    """Rewrite the columns of an expression as OuterColumns, which is how a subquery refers to an enclosing scope."""
    if isinstance(expression, Column):
        return OuterColumn(expression.id, expression.name, expression.type)
    return map_child_expressions(expression, as_outer)
