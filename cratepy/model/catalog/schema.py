"""Defines tables, columns and views, which ``cluster`` publishes, ``sql`` plans with and ``storage`` stores.

Expressions in a schema (defaults, generated columns, checks) are kept as SQL text and analyzed where they are used.
SHOW CREATE TABLE prints that text, and it stays valid when the expression classes change.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable
from typing import Final

import msgspec

from cratepy.errors import Obstacle, SQLParseError
from cratepy.model.catalog.cold_tier import ColdTier
from cratepy.model.catalog.expiry import Seal, TableExpiry
from cratepy.model.catalog.full_text import (
    FIRST_ANALYZER_VERSION,
    NEWEST_ANALYZER_VERSION,
    AnalyzerDefinition,
    IndexDefinition,
    subcolumn_path,
)
from cratepy.model.catalog.materialized_views import MaterializedView, ViewSource
from cratepy.model.catalog.mirrors import FormerIdentity, MirrorSource, Resize
from cratepy.model.catalog.names import AUDIT_LOG, COMMIT_TABLE, RelationName
from cratepy.model.catalog.rollups import RollupProgress
from cratepy.model.catalog.shard_growth import AUTO_SHARDS, IdLayout, ShardGrowth
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.types.data_types import BIGINT, OBJECT, REAL, TEXT, VARCHAR, DataType, TypeKind, innermost, with_element

#: Columns of a table; CrateDB's ``mapping.total_fields.limit``.
TABLE_COLUMNS_MAX: Final = 1_000
#: Values a table setting can have.
SettingValue = bool | int | float | str | None
#: The path from a column to a key of its objects; empty for the column itself.
Keys = tuple[str, ...]
NO_ACTION: Final = "NO ACTION"
#: The states that a constraint can have before it is validated. See ``Verification.former_state``.
RECORDED: Final = "recorded"
NOT_VALID: Final = "not valid"
#: The setting that the master gives a table while one of its disks is full.
FULL_DISK_BLOCK: Final = "blocks.read_only_allow_delete"


#: The segment formats that this version reads and writes. docs/architecture/formats/segment.md specifies them.
OLDEST_SEGMENT_FORMAT: Final = 2
NEWEST_SEGMENT_FORMAT: Final = 5
#: From this format on, a segment may have a ``directory`` file.
DIRECTORY_SEGMENT_FORMAT: Final = 4
#: From this format on, ids may have the encoding DIGESTS.
DIGESTS_SEGMENT_FORMAT: Final = 5


class SequenceOptions(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """The type, start, increment and range of a sequence's values."""

    type: DataType
    start: int
    increment: int
    minimum: int
    maximum: int


class Identity(msgspec.Struct, frozen=True, gc=False):
    """The sequence that belongs to a column. ``kind`` is ``serial``, ``by default`` or ``always``."""

    kind: str
    options: SequenceOptions


class ForeignKey(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A foreign key as it was declared."""

    name: str
    columns: tuple[str, ...]
    target: RelationName
    target_columns: tuple[str, ...]
    is_full_match: bool = False
    on_update: str = NO_ACTION
    on_delete: str = NO_ACTION
    #: The DEFERRABLE clause as PostgreSQL prints it, if there is one.
    deferral: str = ""
    #: If this is False, only the catalogs read the key: nothing is checked, and no action is taken.
    is_enforced: bool = False
    #: True once all rows are known to satisfy an enforced key. Until then, older rows may lack their parents.
    is_validated: bool = False
    #: The positions in ``columns`` of those that ON DELETE SET NULL or SET DEFAULT lists. Without any, it sets all.
    reset_positions: tuple[int, ...] = ()

    @property
    def reset_columns(self) -> tuple[str, ...]:
        return tuple(self.columns[position] for position in self.reset_positions)

    @property
    def is_deferred(self) -> bool:
        return self.deferral.endswith("DEFERRED")


class ColumnDefinition(
    msgspec.Struct,
    frozen=True,
    gc=False,
    kw_only=True,
    omit_defaults=True,
    rename={"is_inferred": "is_guessed", "inferred_keys": "guessed_keys"},
):
    """A top-level column. Sub-columns of an object column are the fields of its type."""

    #: A stable id, unique in the table and never reused. The column's physical name on disk is ``c<oid>``.
    oid: int
    name: str
    type: DataType
    is_nullable: bool = True
    default_sql: str | None = None
    generated_sql: str | None = None
    #: The generated expression in display form, such as ``(a + 1)``, for catalogs and error messages.
    generated_shown: str | None = None
    #: True if the generated expression rounds and compares times as PostgreSQL does. One of an earlier version goes on
    #: cutting digits off, because keys and partitions have been computed so.
    has_exact_times: bool = False
    #: ``plain`` (default), ``off``, ``fulltext``, or for a geo_shape the requested kind of tree.
    index: str = "plain"
    analyzer: str | None = None
    analyzer_version: int = FIRST_ANALYZER_VERSION
    #: The analyzer for the text of a MATCH, if it is another one. The table keeps no copy of it.
    search_analyzer: str | None = None
    #: The options of a geo_shape's tree, or a vector's measure if not Euclidean, as SHOW CREATE TABLE prints them.
    index_options: tuple[tuple[str, str], ...] = ()
    has_columnstore: bool = True
    #: True if the type was inferred from values, so it must never alter a value. See
    #: :mod:`cratepy.model.catalog.inferred_types`.
    is_inferred: bool = False
    #: The keys of its objects whose types were inferred.
    inferred_keys: tuple[Keys, ...] = ()
    #: The inferred integers that can never be widened: they have been given a value beyond 2**53, or have kept a
    #: conflict that a double would read.
    large_integers: tuple[Keys, ...] = ()
    identity: Identity | None = None
    comment: str = ""
    #: For strings without a length, True if they were declared as ``varchar`` and False if as ``text``. Only the
    #: catalogs tell the two apart. It is None for other types, and in columns of earlier versions.
    is_varchar: bool | None = None
    #: The value of the rows that are older than the column, as :mod:`cratepy.storage.rows.missing_values` encodes it.
    #: None means NULL. It is empty if a rewrite has given each of those rows a value of its own.
    missing_value: bytes | None = None
    #: For a column that was made from a query, the trailing zeros with which its numerics are written.
    display_scales: tuple[tuple[int, int], ...] = ()
    #: The key of a file that the column was made for, or "" if that key is the column's own name. See
    #: :mod:`cratepy.model.catalog.source_keys`.
    source_key: str | None = None
    #: For a hidden column of a rollup, the places in the view's query whose values it has stored.
    roles: tuple[str, ...] = ()
    #: The table's foreign keys that start with this column.
    foreign_keys: tuple[ForeignKey, ...] = ()
    #: True if it was declared as ``timestamp(6)`` or the like, and False if as ``timestamp``. Only the catalogs tell
    #: the two apart. It is None for other types, and if the session had CrateDB's compatibility.
    has_written_precision: bool | None = None

    @property
    def declared_type(self) -> DataType:
        """The type as PostgreSQL's catalog would have it, where ``varchar`` is not ``text``."""
        return with_element(self.type, VARCHAR) if self.is_varchar else self.type

    @property
    def may_be_varchar(self) -> bool:
        """True for a stored string column of which it is unknown whether it was declared as ``text`` or ``varchar``."""
        is_declared = not self.is_inferred and self.generated_sql is None
        return self.is_varchar is None and is_declared and innermost(self.type) == TEXT


class CheckConstraint(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    name: str
    sql: str
    #: The path of an array of objects, if the condition is about one of its elements and each has to satisfy it.
    array_path: str = ""
    #: False for NOT VALID: the constraint applies to new and updated rows, but older ones may violate it.
    is_validated: bool = True


class SubcolumnDefault(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The expression that gives a sub-column its value when the enclosing object is present and lacks the key."""

    path: str
    sql: str
    #: None for a DEFAULT. For GENERATED ALWAYS AS, the expression in display form.
    generated_shown: str | None = None

    @property
    def is_generated(self) -> bool:
        """True if the expression may read the row, and is computed again whenever that changes."""
        return self.generated_shown is not None


class Partition(msgspec.Struct, frozen=True, gc=False):
    """Identifies a partition by its table and the values of the PARTITIONED BY columns, as key strings."""

    table_uuid: str
    values: tuple[str | None, ...]


class RestoreSource(msgspec.Struct, frozen=True, gc=False):
    """The source of a restored table's rows: the id of the restore, and the table's uuid in the snapshot."""

    restore_id: str
    table_uuid: str


class Rewrite(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A change of the schema that the running resize of a table, and of all its partitions, applies to every row."""

    #: The table's new definition, as of the start. See :func:`cratepy.model.catalog.rewrites.apply_rewrite`.
    target: TableDefinition
    #: The encoded :class:`cratepy.model.plan.row_conversions.RowConversion`.
    conversion: bytes
    #: The columns that the conversion reads or changes. The rewrite fails if a writer changes their definitions.
    used_columns: tuple[ColumnDefinition, ...]
    #: True if rows get other ids or routing values.
    moves_rows: bool
    #: True if a USING expression may change values, which a write block forbids as it forbids an UPDATE.
    changes_values: bool = False
    #: The numbers of the unique indexes that come with new columns, or that the old primary key has enforced.
    new_indexes: tuple[int, ...] = ()


class Verification(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A running statement's check that the rows of a table satisfy a constraint which the statement has added."""

    id: str
    #: The node of the statement. The constraint is removed if the statement no longer runs there.
    node_id: str
    #: The name of a CHECK constraint or a foreign key, the oid of a NOT NULL column, or the ``constraint_id`` of a
    #: unique index.
    constraint: str | int
    #: RECORDED or NOT_VALID if the constraint existed before. It then returns to that state instead of being removed.
    former_state: str = ""
    #: If the table shrinks for a unique index, the number of shards to which it returns if the index is removed.
    former_shards: int = 0
    #: The start of such a statement, which ``sys.resizes`` shows.
    started_ms: int = 0


class TableDefinition(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """The definition of a user table or of a partition.

    ``uuid`` is its identity: a table that is dropped and created again under the same name is a different table. A
    partitioned table has no shards. Each partition is a separate entry with its own shards, replicas and settings, but
    uses the table's columns (:func:`cratepy.model.cluster.partitions.full_definition`).
    """

    name: RelationName
    uuid: str
    oid: int
    columns: tuple[ColumnDefinition, ...]
    #: Column names, in the order of the PRIMARY KEY clause; empty if there is none.
    primary_key: tuple[str, ...] = ()
    primary_key_name: str | None = None
    #: The CLUSTERED BY column; None routes by ``_id``.
    clustered_by: str | None = None
    shards: int = 4
    #: shard = floorMod(murmur3(routing), routing_shards) / (routing_shards / shards)
    routing_shards: int = 4
    #: The number of replicas as written, such as ``'0-1'`` or ``'2'``.
    replicas: str = "0-1"
    column_policy: str = "strict"
    checks: tuple[CheckConstraint, ...] = ()
    #: The paths of the NOT NULL sub-columns, and the sub-columns that have a default or are generated.
    required_parts: tuple[str, ...] = ()
    part_defaults: tuple[SubcolumnDefault, ...] = ()
    #: Named indexes; a column's own index is in its definition.
    indexes: tuple[IndexDefinition, ...] = ()
    #: The custom analyzers of its indexes, as they were when the table was created. Redefining one affects no table.
    analyzers: tuple[AnalyzerDefinition, ...] = ()
    #: The partition columns. If there are any, ``shards``, ``replicas`` and ``settings`` apply to new partitions.
    partitioned_by: tuple[str, ...] = ()
    #: Set only for a partition.
    partition: Partition | None = None
    #: Explicitly given settings only, by CrateDB's names.
    settings: dict[str, SettingValue] = {}
    is_closed: bool = False
    #: Rises with every change of this definition. A node that encounters a higher version waits for the newer state.
    version: int = 1
    #: During a restore, the source of the first primaries' rows. Without it they start empty.
    restored_from: RestoreSource | None = None
    #: The oid of the next new column; 0 until the master has given oids to the first columns.
    next_column_oid: int = 0
    #: The paths of columns and sub-columns in order of creation, if that differs from :func:`column_paths`; a
    #: sub-column that is added later comes last. This determines only the ordinal positions that clients see.
    ordinals: tuple[str, ...] = ()
    #: For a mirror, the source of its rows.
    mirror_of: MirrorSource | None = None
    resize: Resize | None = None
    #: Its identities before resizes: the last ``FORMER_IDENTITIES_KEPT``, with the newest at the end.
    formerly: tuple[FormerIdentity, ...] = ()
    rewrite: Rewrite | None = None
    #: Its uuids before rewrites. Unlike ``formerly``, they do not lead a running statement to this table.
    rewritten_from: tuple[str, ...] = ()
    #: True if a publication includes the table.
    is_published: bool = False
    comment: str = ""
    #: Set if the table stores a materialized view. Its partitions do not have the record.
    materialized: MaterializedView | None = None
    #: Set once retention has moved rows into a rollup, or has removed rows that are published.
    expiry: TableExpiry | None = None
    #: True for the table, and its partitions, that is filled to replace a materialized view or a subscribed table.
    is_staging: bool = False
    #: For a subscribed table, the uuid of the staging table that is filled to replace it or some of its partitions.
    replacement_uuid: str = ""
    #: The running checks of constraints that apply to writes already, but that older rows may violate.
    unverified: tuple[Verification, ...] = ()
    #: The paths by which merges sort rows. None stands for the primary key, and no path for the order of writing.
    sort_key: tuple[str, ...] | None = None
    #: The format of new segments. The master raises it once every node reads the newer one.
    segment_format: int = OLDEST_SEGMENT_FORMAT
    #: Set for a partition whose rows are in a repository, or are being moved there or back.
    cold: ColdTier | None = None
    #: True for a partition that a statement has brought back, and that the table's policy therefore leaves local.
    stays_local: bool = False
    #: Set once the master has chosen a number of shards for a table or partition with ``auto_shards``.
    growth: ShardGrowth | None = None
    #: The indexes of CREATE INDEX and of UNIQUE constraints. Partitions use those of their table.
    sorted_indexes: tuple[SortedIndexDefinition, ...] = ()
    #: True if a statement has named the number of shards. It is None for a table from a dump or an earlier release.
    has_named_shards: bool | None = None

    @property
    def text_indexes(self) -> tuple[ColumnDefinition | IndexDefinition, ...]:
        """The columns that have a full-text index, and the named full-text indexes."""
        columns = (column for column in self.columns if column.index == "fulltext")
        return (*columns, *(index for index in self.indexes if index.method == "fulltext"))

    @property
    def has_newest_analyzers(self) -> bool:
        return any(index.analyzer_version == NEWEST_ANALYZER_VERSION for index in self.text_indexes)

    def with_analyzer_version(self, oids: Collection[int], version: int) -> TableDefinition:
        """Return the definition in which the full-text indexes with these oids have this version of their analyzers."""
        replace = msgspec.structs.replace
        columns = (replace(old, analyzer_version=version) if old.oid in oids else old for old in self.columns)
        indexes = (replace(old, analyzer_version=version) if old.oid in oids else old for old in self.indexes)
        return replace(self, columns=tuple(columns), indexes=tuple(indexes))

    @property
    def unique_indexes(self) -> tuple[SortedIndexDefinition, ...]:
        """The indexes that refuse duplicates, including those that are not verified yet."""
        return tuple(index for index in self.sorted_indexes if index.refuses_duplicates)

    def is_verified(self, index: SortedIndexDefinition) -> bool:
        """Return False while a unique index is being added, so that older rows may still violate it."""
        return all(verification.constraint != index.constraint_id for verification in self.unverified)

    @property
    def has_auto_shards(self) -> bool:
        """True if the number of shards follows the load."""
        return self.settings.get(AUTO_SHARDS) is True

    @property
    def id_layouts(self) -> tuple[IdLayout, ...]:
        """The shards for which the ids of a partitioned table's log records are chosen, by the records' time."""
        if self.growth is not None and self.growth.id_layouts:
            return self.growth.id_layouts
        return (IdLayout(0, self.shards, self.routing_shards),)

    @property
    def is_hidden(self) -> bool:
        """True for a staging table and the target of a resize, which statements cannot see until it is complete."""
        return self.is_staging or (self.mirror_of is not None and not self.mirror_of.subscription)

    @property
    def is_relation(self) -> bool:
        """True if the table name refers to this entry, that is, it is neither a partition nor a hidden
        resize target.
        """
        return self.partition is None and not self.is_hidden

    @property
    def is_permanent(self) -> bool:
        """True for a visible, non-temporary table of users, which snapshots and publications of all tables include."""
        return self.is_relation and not is_temporary(self.name.schema) and self.name not in (AUDIT_LOG, COMMIT_TABLE)

    @property
    def rollup(self) -> RollupProgress | None:
        """The progress of an incrementally maintained view, or None for any other table."""
        return None if self.materialized is None else self.materialized.rollup

    @property
    def seal(self) -> Seal | None:
        """What keeps writes away from the times whose rows are expiring, or None."""
        return None if self.expiry is None else self.expiry.seal

    @property
    def visible_columns(self) -> tuple[ColumnDefinition, ...]:
        """The columns that statements see, which are all except the hidden columns of a rollup."""
        return self.columns if self.materialized is None else self.columns[: len(self.materialized.output_names)]

    @property
    def running_resize(self) -> Resize | None:
        """Return the resize in progress, or None if there is none or it has failed."""
        return None if self.resize is None or self.resize.failure else self.resize

    @property
    def is_sealed(self) -> bool:
        """True if writes and reads by key must wait because a resize is about to replace the shards."""
        return self.resize is not None and self.resize.is_sealed

    @property
    def is_remote(self) -> bool:
        """True for a partition that is served from a repository, and so has no replicas."""
        return self.cold is not None and self.cold.is_remote

    @property
    def subscription(self) -> str:
        """The name of the subscription that writes to this table, or empty if users do."""
        return "" if self.mirror_of is None else self.mirror_of.subscription

    @property
    def uuids(self) -> tuple[str, ...]:
        """The current uuid, followed by those that the table or partition had before resizes."""
        return (self.uuid, *(former.uuid for former in self.formerly))

    def make_standalone(self) -> TableDefinition:
        """Return a copy of the definition without the state that ties it to this cluster's other tables or disks.

        That is its link to the table that it follows (``mirror_of``), its resize, publication and restore state, its
        former uuids, the full-disk block, a view's running refresh, and constraints that are not verified yet. A copy
        of the table starts with this definition.
        """
        verified = self
        for verification in self.unverified:
            verified = verified.after_failure(verification)
        view = self.materialized and msgspec.structs.replace(self.materialized, claim=None)
        settings = {name: value for name, value in self.settings.items() if name != FULL_DISK_BLOCK}
        return msgspec.structs.replace(
            verified,
            unverified=(),
            mirror_of=None,
            replacement_uuid="",
            resize=None,
            formerly=(),
            rewrite=None,
            rewritten_from=(),
            is_published=False,
            restored_from=None,
            cold=None,
            stays_local=False,
            settings=settings,
            materialized=view,
            expiry=self.expiry and self.expiry.for_copy(),
        )

    def has_constraint(self, constraint: str | int) -> bool:
        """Return True if the table has the constraint that a :class:`Verification` names."""
        required = (column.oid for column in self.columns if not column.is_nullable)
        unique = (index.constraint_id for index in self.unique_indexes)
        foreign = (key.name for column in self.columns for key in column.foreign_keys if key.is_enforced)
        return constraint in (*required, *unique, *foreign, *(check.name for check in self.checks))

    def after_success(self, verification: Verification) -> TableDefinition:
        """Return the definition in which the CHECK constraint or foreign key of a verification is validated."""
        replace, name = msgspec.structs.replace, verification.constraint
        checks = tuple(replace(check, is_validated=True) if check.name == name else check for check in self.checks)
        return replace(self, checks=checks)._change_key(name, lambda key: replace(key, is_validated=True))

    def after_failure(self, verification: Verification) -> TableDefinition:
        """Return the definition with the constraint of a verification as it was before that."""
        if verification.former_state == RECORDED:
            return self._change_key(
                verification.constraint, lambda key: msgspec.structs.replace(key, is_enforced=False)
            )
        return self if verification.former_state else self.without_constraint(verification.constraint)

    def _change_key(self, name: str | int, change: Callable[[ForeignKey], ForeignKey | None]) -> TableDefinition:
        return self.change_foreign_keys(lambda key: change(key) if key.name == name else key)

    def change_foreign_keys(self, change: Callable[[ForeignKey], ForeignKey | None]) -> TableDefinition:
        """Return the table with each key replaced by the result of ``change``. None drops a key."""
        columns = tuple(
            msgspec.structs.replace(column, foreign_keys=tuple(filter(None, map(change, column.foreign_keys))))
            if column.foreign_keys
            else column
            for column in self.columns
        )
        return msgspec.structs.replace(self, columns=columns)

    def mark_duplicates(self, numbers: Container[int], *, are_possible: bool) -> TableDefinition:
        """Return the definition with a record of whether the unique indexes with these numbers may have duplicates."""
        indexes = tuple(
            msgspec.structs.replace(index, may_have_duplicates=are_possible)
            if index.number in numbers and index.refuses_duplicates
            else index
            for index in self.sorted_indexes
        )
        return msgspec.structs.replace(self, sorted_indexes=indexes)

    def without_constraint(self, constraint: str | int) -> TableDefinition:
        """Return the definition without the constraint that a :class:`Verification` names.

        The columns of the primary key stay NOT NULL.
        """
        columns = tuple(
            msgspec.structs.replace(column, is_nullable=True)
            if column.oid == constraint and column.name not in self.primary_key
            else column
            for column in self.columns
        )
        checks = tuple(check for check in self.checks if check.name != constraint)
        indexes = tuple(index for index in self.sorted_indexes if index.constraint_id != constraint)
        changed = msgspec.structs.replace(self, columns=columns, sorted_indexes=indexes, checks=checks)
        return changed._change_key(constraint, lambda _: None)

    def column(self, name: str) -> ColumnDefinition | None:
        """Return the top-level column with this name, or None if there is none."""
        for column in self.columns:
            if column.name == name:
                return column
        return None


def has_missing_values(tables: Iterable[TableDefinition]) -> bool:
    """Return True if one of the tables has a column whose value for older rows is only in its definition."""
    return any(column.missing_value for table in tables for column in table.columns)


def column_paths(columns: tuple[ColumnDefinition, ...]) -> list[str]:
    """Return the paths of all columns and sub-columns (``o['a']['b']``), each column followed by its sub-columns."""
    found: list[str] = []

    def note(path: str, data_type: DataType) -> None:
        found.append(path)
        while data_type.element is not None:
            data_type = data_type.element
        for part in data_type.fields:
            note(subcolumn_path(path, part.name), part.type)

    for column in columns:
        note(column.name, column.type)
    return found


def total_columns(columns: tuple[ColumnDefinition, ...]) -> int:
    """Count the columns and sub-columns, which is what ``mapping.total_fields.limit`` restricts."""
    return sum(1 + _count_subcolumns(column.type) for column in columns)


def _count_subcolumns(data_type: DataType) -> int:
    """Count the sub-columns of a type at all depths, including those inside arrays."""
    while data_type.element is not None:
        data_type = data_type.element
    return sum(1 + _count_subcolumns(part.type) for part in data_type.fields)


def check_total_columns(definition: TableDefinition) -> None:
    """Raise SQLParseError if the table has more columns than its setting (default 1,000) allows."""
    if total_columns(definition.columns) > allowed_columns(definition):
        raise too_many_columns(definition)


def allowed_columns(definition: TableDefinition) -> int:
    """Return how many columns and sub-columns the table may have."""
    given = definition.settings.get("mapping.total_fields.limit")
    return given if isinstance(given, int) and not isinstance(given, bool) else TABLE_COLUMNS_MAX


def too_many_columns(definition: TableDefinition) -> SQLParseError:
    """Return the error for a column or key beyond the table's limit."""
    return SQLParseError(
        f"Limit of total columns [{allowed_columns(definition)}] in table [{definition.name}] exceeded",
        obstacle=Obstacle.COLUMN_LIMIT,
    )


class ViewDefinition(msgspec.Struct, frozen=True, gc=False):
    name: RelationName
    oid: int
    sql: str
    owner: str
    #: The search path under which the view was defined.
    search_path: tuple[str, ...] = ()
    comment: str = ""
    #: What the names in the query are bound to. It is empty in a view of an earlier version.
    sources: tuple[ViewSource, ...] = ()
    #: The option ``security_barrier``: the view is a barrier even for a reader who may read its tables.
    is_barrier: bool = False


def primary_key_name(definition: TableDefinition) -> str:
    """Return the name of the primary key constraint, which clients also see as the name of its index."""
    return definition.primary_key_name or f"{definition.name.name}_pkey"


def with_primary_key_name(definition: TableDefinition, name: str) -> TableDefinition:
    """Return a definition whose primary key has this name, which is not stored if it is the default."""
    unnamed = msgspec.structs.replace(definition, primary_key_name=None)
    return unnamed if name == primary_key_name(unnamed) else msgspec.structs.replace(definition, primary_key_name=name)


#: The analyzers that turn the whole string into one token.
WHOLE_TEXT_ANALYZERS: Final = frozenset({"keyword", "plain"})


def exact_indexes(definition: TableDefinition) -> tuple[tuple[str, str], ...]:
    """Return (column, index) for each text column that has an index of its whole, untokenized values.

    Both are given by their storage names, ``c<oid>``.
    """
    found = {
        f"c{column.oid}": f"c{column.oid}"
        for column in definition.columns
        if column.index == "fulltext" and column.analyzer in WHOLE_TEXT_ANALYZERS and column.type == TEXT
    }
    for index in definition.indexes:
        column = definition.column(index.columns[0]) if len(index.columns) == 1 else None
        is_whole = index.method == "plain" or index.analyzer in WHOLE_TEXT_ANALYZERS
        if column is not None and is_whole and column.type == TEXT:
            found.setdefault(f"c{column.oid}", f"c{index.oid}")
    return tuple(found.items())


#: The system columns of a user table, in CrateDB's order; not part of ``SELECT *``.
SYSTEM_COLUMNS: Final[dict[str, DataType]] = {
    "_doc": OBJECT,
    "_id": TEXT,
    "_raw": TEXT,
    "_score": REAL,
    "_uid": TEXT,
    "_version": BIGINT,
    "_seq_no": BIGINT,
    "_primary_term": BIGINT,
    "_docid": DataType(TypeKind.INTEGER),
}

#: Column ids of system columns in the expressions of a write, where a table column's id is its oid. Far above any oid.
SYSTEM_COLUMN_IDS: Final[dict[str, int]] = {name: (1 << 30) + i for i, name in enumerate(SYSTEM_COLUMNS)}

#: Column ids of the columns that an INSERT adds to a dynamic table: they have no oid yet.
NEW_COLUMN_IDS: Final = 1 << 29
