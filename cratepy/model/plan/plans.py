"""Defines the plans that ``sql`` passes to ``execution``. They are immutable, cacheable and independent of parameter
values.

A query's plan is a list of **phases**. A phase is one fragment (a tree of operators whose leaves are scans, values or
exchange inputs) that runs on one or more nodes and sends its rows to another phase or to the client::

    phase 0  on n1,n2,n3   Aggregation (partial)        ── hash(origin) ──►  phase 1
                           └ Scan doc.flights
    phase 1  on n1,n2,n3   Aggregation (final)          ── gather ──►        phase 2
                           └ ExchangeInput 0
    phase 2  on n1         Limit                        ── client
                           └ Sort
                             └ ExchangeInput 1

The last phase runs on the handler node, to which the client is connected.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from cratepy.model.catalog.catalog_facts import CatalogFacts
from cratepy.model.catalog.expiry import Boundary
from cratepy.model.catalog.inferred_changes import Author
from cratepy.model.catalog.materialized_views import MaterializedView
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ColumnDefinition, SettingValue, TableDefinition
from cratepy.model.catalog.sequences import SequenceDefinition
from cratepy.model.cluster.commands import (
    AddColumns,
    AlterRole,
    ChangeTable,
    Command,
    CreateRole,
    CreateTable,
    CreateToken,
    DropToken,
)
from cratepy.model.cluster.repositories import Repository
from cratepy.model.plan.copy_format import CopyFormat
from cratepy.model.plan.expressions import Column, Expression, Literal
from cratepy.model.plan.lookup_steps import LookupStep
from cratepy.model.plan.relations import Item, KeyRead, Limit, OutputColumn, Project, Relation, RowCount, Sort
from cratepy.model.plan.rollup_reads import RollupRead
from cratepy.model.plan.routines import Routine
from cratepy.model.plan.row_conversions import RowConversion
from cratepy.model.plan.row_locks import LockInput
from cratepy.model.plan.statement_tally import StatementShape, Tally
from cratepy.model.settings.access_paths import PathNotes, add_former_names
from cratepy.types.data_types import DataType, Field


class Gather(msgspec.Struct, frozen=True, tag_field="$", tag="gather"):
    """An exchange that sends all rows to the single node of the receiving phase."""

    phase: int
    #: True if the query is expected to read few rows, so that each node may send its rows in the reply to a request.
    is_small: bool = False


class JoinFilter(msgspec.Struct, frozen=True, tag_field="$", tag="filter"):
    """Phase ``target`` may wait for the keys of phase ``source``. Only release 0.6.0 and earlier ones plan this."""

    source: int
    target: int


class SkewedKeys(msgspec.Struct, frozen=True, tag_field="$", tag="skew"):
    """Phase ``source`` sends the rows of its frequent keys to any node of a join, and ``target`` to every node."""

    source: int
    target: int


class TopGroups(msgspec.Struct, frozen=True, tag_field="$", tag="top"):
    """Only the ``count`` groups with the largest counts in the column with the id ``column`` are needed."""

    column: int
    count: Expression


class KeyRanges(msgspec.Struct, frozen=True, tag_field="$", tag="ranges"):
    """The rows are not sent by their hash. Each receiver gets one range of a column, and the first gets the first."""

    column: int
    is_descending: bool
    nulls_first: bool


#: What the senders of hash exchanges tell each other about their keys. Nodes of earlier versions ignore it, and the
#: result is the same. KeyRanges are planned only if all nodes know them.
KeySummary = JoinFilter | SkewedKeys | TopGroups | KeyRanges


class ShardLayout(msgspec.Struct, frozen=True):
    """Where a routing value leads: the number of hash slots, and the node that reads each shard."""

    routing_shards: int
    nodes: tuple[str, ...]


class HashPartition(msgspec.Struct, frozen=True, tag_field="$", tag="hash"):
    """An exchange that sends each row to the node chosen by the hash of its key columns, so equal keys go to the same
    node.

    ``keys`` are ids of output columns. Both sides of a join use keys of the same types in the same order.
    """

    phase: int
    keys: tuple[int, ...]
    summary: KeySummary | None = None
    #: If set, the keys are routing values, and each row goes to the node that reads their shard.
    layout: ShardLayout | None = None
    #: True if the rows are on the right nodes already. The exchange then exists only so that they are computed first.
    is_in_place: bool = False


class Broadcast(msgspec.Struct, frozen=True, tag_field="$", tag="broadcast"):
    """An exchange that sends all rows to every node of the receiving phase."""

    phase: int
    #: If set, the planner has only estimated that the rows are few. A sender that exceeds its share of this number, or
    #: of the memory for an exchange, raises BroadcastTooLarge.
    rows_max: int | None = None


class KeyOutput(msgspec.Struct, frozen=True):
    """Sends the distinct values of an output column to every node of another phase, where they filter rows."""

    phase: int
    column: int


Output = Gather | HashPartition | Broadcast


class ShardSource(msgspec.Struct, frozen=True):
    """The shards of one table or partition that a phase reads on one node."""

    node_id: str
    #: The uuid of the table or partition that has these shards.
    table_uuid: str
    shards: tuple[int, ...]
    #: For a partition, the uuid of its table.
    part_of: str = ""
    #: True if these are all shards of the table, for the scans with ``reads_whole_table``.
    is_whole_table: bool = False

    @property
    def scanned_uuid(self) -> str:
        """The uuid by which scans refer to these shards: that of their table, even if they belong to a partition."""
        return self.part_of or self.table_uuid


class Phase(msgspec.Struct, frozen=True, kw_only=True):
    """A plan fragment with the nodes that run it and the exchange that receives its rows.

    ``nodes`` are sorted. ``output`` is None for the last phase, whose rows go to the client.
    """

    id: int
    nodes: tuple[str, ...]
    relation: Relation
    output: Output | None
    shards: tuple[ShardSource, ...] = ()
    key_outputs: tuple[KeyOutput, ...] = ()
    #: If the rows stay in place: the phases that read them too, besides that of ``output``. All have the same nodes.
    further_readers: tuple[int, ...] = ()


#: The kind of a subplan that evaluates a materialized WITH query; its ``slot`` is that query's number.
MATERIALIZED: Final = "materialized"
#: The same in a step of a ChainPlan: the first step that has the subplan runs it, and later steps reuse its rows.
MATERIALIZED_FOR_STEPS: Final = "materialized for all steps"
#: The same for sums of floats that a query has in several places. Only the readers that run raise its error.
SHARED: Final = "shared sums"
#: The kind of a subplan that has a row if some row needs the subqueries in the slots from ``first_slot`` up to its own.
#: It runs only after one of them has failed.
GUARD: Final = "only after an error"
#: The kind of a subplan that is the whole query again, with each repeated sum computed where it is used. It runs in
#: place of the query if another subplan fails, because shared sums may fail for a group that no reader needs.
UNSHARED: Final = "without shared sums"


class RowLocking(msgspec.Struct, frozen=True, kw_only=True):
    """How a subplan locks its rows. Its plan returns candidates: a row of the result, and the values of each input."""

    inputs: tuple[LockInput, ...]
    #: Computes a row of the result, or none, from one row of each input.
    recheck: QueryPlan
    #: LIMIT and OFFSET if there is either, or a query for them if they have subqueries.
    bounds: tuple[Expression, ...] | QueryPlan
    is_ordered: bool
    #: In a LATERAL subquery, the distinct values of the outer columns. Everything else runs once for each of its rows.
    outer_values: QueryPlan | None = None

    @property
    def queries(self) -> tuple[QueryPlan, ...]:
        return tuple(part for part in (self.recheck, self.bounds, self.outer_values) if isinstance(part, QueryPlan))


class SubPlan(msgspec.Struct, frozen=True, tag_field="$", tag="subplan", kw_only=True):
    """An uncorrelated subquery that runs first and stores its value in ``slot``.

    ``kind`` is as in Apply, or one of the kinds above.
    """

    slot: int
    kind: str
    plan: QueryPlan
    first_slot: int = 0
    #: For materialized rows, the subqueries whose values restrict them. These run first, in this order.
    needed_slots: tuple[int, ...] = ()
    #: As in Apply.
    origin: int = 0
    #: Set for the materialized rows of a query with FOR UPDATE or another locking clause.
    locking: RowLocking | None = None

    @property
    def is_materialized(self) -> bool:
        """Return True if the subquery's rows are stored for later scans, instead of reduced to one value."""
        return self.kind in (MATERIALIZED, MATERIALIZED_FOR_STEPS, SHARED)

    @property
    def is_cut_out(self) -> bool:
        """Return True for first rows that the planner has cut out of the query. They may use its subqueries' values."""
        return self.is_materialized and self.slot < 0


class KeyedQuery(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """A form of a query that finds its rows by keys. Its parts may use the values of that query's subplans."""

    #: The reads by key, the queries that supply keys, and the steps between them. They run in this order.
    steps: tuple[SubPlan | LookupStep, ...]
    #: What computes the result from their rows.
    rest: QueryPlan

    @property
    def inputs(self) -> list[SubPlan]:
        """The steps whose rows are kept."""
        return [step for step in self.steps if isinstance(step, SubPlan)]


class QueryPlan(msgspec.Struct, frozen=True, tag_field="$", tag="query", kw_only=True, dict=True):
    """The physical plan of a query. Each phase comes after the phases whose rows it reads.

    ``columns`` are the output of the last phase. ``tables`` are the uuids of the tables read, for checking privileges
    and staleness.
    """

    phases: tuple[Phase, ...]
    columns: tuple[OutputColumn, ...]
    subplans: tuple[SubPlan, ...] = ()
    tables: tuple[str, ...] = ()
    #: The reads of rollups whose placeholders are in the phases.
    rollups: tuple[RollupRead, ...] = ()
    #: Once those have been replaced, the pinned snapshots that the scans read, by shard.
    snapshots: dict[str, int] = {}
    #: The tables to refresh before the phases scan them, mostly because the statement names their rows by key.
    tables_to_refresh: tuple[str, ...] = ()
    #: If subplans read the first rows of tables with cold partitions: the phases that do without those subplans. They
    #: run in place of ``phases`` if the subplans would keep too many rows, or would spare no cold partition.
    uncut_phases: tuple[Phase, ...] = ()
    #: If a broadcast relies on an estimate: the phases that rely on none. They run if it turns out too large.
    fallback_phases: tuple[Phase, ...] = ()
    #: This runs in place of the phases, unless there are too many keys or the primaries cannot be asked.
    by_key: KeyedQuery | None = None
    #: This runs in place of the phases, unless there are too many keys. It sees the same rows as they do.
    lookups: KeyedQuery | None = None


def list_all_forms(plan: QueryPlan) -> list[QueryPlan]:
    """Return every plan whose phases may run for a query after its subplans, beginning with itself."""
    form = plan.by_key or plan.lookups
    parts = [] if form is None else [*(part.plan for part in form.inputs), form.rest]
    return [plan, *(found for part in parts for found in list_all_forms(part))]


def list_usual_parts(plan: QueryPlan) -> list[QueryPlan]:
    """Return the plans whose phases usually run for a query after its subplans: its form by key, or else itself."""
    return [plan] if plan.by_key is None else [*(part.plan for part in plan.by_key.inputs), plan.by_key.rest]


def direct_leaf(plan: Plan) -> KeyRead | RowCount | None:
    """Return the leaf of a query whose rows the handler node fetches itself: a read by key or a row count.

    The query must have one phase, with only projections, sorts and limits above that leaf. Return None for any other
    plan.
    """
    if type(plan) is not QueryPlan or len(plan.phases) != 1:
        return None
    relation = plan.phases[0].relation
    while isinstance(relation, Project | Sort | Limit):
        relation = relation.child
    return relation if isinstance(relation, KeyRead | RowCount) else None


def key_read(plan: Plan) -> KeyRead | None:
    """Return the KeyRead leaf if the plan is a read by primary key, otherwise None."""
    if type(plan) is QueryPlan and type(relation := plan.phases[0].relation) is KeyRead:
        return relation  # the common case
    leaf = direct_leaf(plan)
    return leaf if type(leaf) is KeyRead else None


#: The index of the parameter that holds the rows for the query of a ConflictAction. It is appended to the others.
CONFLICT_ROWS: Final = -1


#: Stands for the primary key among the numbers of a table's unique indexes.
PRIMARY_KEY: Final = -1


class ConflictAction(msgspec.Struct, frozen=True, kw_only=True):
    """The ON CONFLICT clause of an INSERT. No assignments means DO NOTHING.

    The ``name`` of an assignment is its target column. In the expressions, a Column whose id is the oid of a table
    column is the stored value, and one whose id is the negated oid is the value in ``excluded``.
    """

    assignments: tuple[Item, ...] = ()
    #: The WHERE of DO UPDATE, over the same columns.
    condition: Item | None = None
    #: If DO UPDATE has subqueries: the query that tests the WHERE instead of ``condition``, and computes the subqueries
    #: of the assignments. It gets a record of an index and the ``query_inputs`` for each conflicting row, and returns
    #: the indexes of the rows to update with the subqueries' columns.
    query: QueryPlan | None = None
    query_inputs: tuple[Column, ...] = ()
    #: The numbers of the unique indexes whose conflicts the clause handles, or None for all and the primary key.
    arbiters: tuple[int, ...] | None = None
    #: As in UpdatePlan.
    moves_rows: bool = False
    drawn: tuple[tuple[int, SequenceDefinition], ...] = ()
    #: True if the statement fails when it meets a row that it has written itself.
    refuses_repeats: bool = False

    @property
    def handles_primary_key(self) -> bool:
        return self.arbiters is None or PRIMARY_KEY in self.arbiters


class ComputedValues(msgspec.Struct, frozen=True):
    """Expressions without column references for some rows of one target, which is given by its index."""

    target: int
    rows: list[int]
    expressions: list[Expression]


class InsertPlan(msgspec.Struct, frozen=True, tag_field="$", tag="insert", kw_only=True, dict=True):
    """The plan of an INSERT. Exactly one of ``rows``, ``columns_data`` and ``query`` is set.

    - ``rows``: for each row, one expression without column references per target (an ordinary VALUES list).
    - ``columns_data``: for each target, the SQL values of all rows (the fast path for a VALUES list of literals).
    - ``query``: a query whose output columns match the targets by position.

    The values are already cast to the targets' types. The executor adds defaults and generated columns, checks NOT NULL
    and CHECK constraints, and computes ``_id`` and the shard.
    """

    table_uuid: str
    table: RelationName
    #: Names of the target columns.
    targets: tuple[str, ...]
    rows: tuple[tuple[Expression, ...], ...] | None = None
    columns_data: tuple[list[Any], ...] | None = None
    #: The values that are known only at run time. ``columns_data`` has NULL in their places.
    computed: tuple[ComputedValues, ...] = ()
    query: QueryPlan | None = None
    conflict: ConflictAction | None = None
    returning: tuple[Item, ...] = ()
    #: The defaults of columns that are not targets, as expressions without column references.
    defaults: tuple[Item, ...] = ()
    #: Generated columns: expressions in which a Column's id is the oid of a table column.
    generated: tuple[Item, ...] = ()
    #: CHECK constraints, with the same column ids. ``name`` is the constraint's name.
    checks: tuple[Item, ...] = ()
    #: Targets that a dynamic table does not have yet (or has only seen as ``[]``), with the types of their values. The
    #: type is undefined if it must be inferred at run time. In DO UPDATE, the i-th is Column ``-(NEW_COLUMN_IDS + i)``.
    new_columns: tuple[Field, ...] = ()
    #: Columns whose NULLs are replaced by the next values of a sequence.
    numbered: tuple[tuple[str, SequenceDefinition], ...] = ()
    #: The columns that the table had when the statement was compiled.
    table_columns: tuple[ColumnDefinition, ...] = ()
    primary_key: tuple[str, ...] = ()


class Recheck(msgspec.Struct, frozen=True, kw_only=True):
    """How an UPDATE or DELETE decides again on a row that no longer has the version which its search saw.

    If the ``query_inputs`` have kept their values, so have the subqueries, and ``condition`` decides. Otherwise
    ``query`` does. A branch of a MERGE has no query, and leaves the row to the next round of that MERGE.
    """

    #: What has to hold of WHERE, over the columns of the new version and the ``carried`` columns of the search.
    condition: Item | None = None
    carried: tuple[Column, ...] = ()
    #: True if the condition joins the row to another. If it fails, the query looks for a new partner.
    has_join: bool = False
    #: The equalities of that join. If they fail, none of the partners that the search has found still fits.
    join_keys: Item | None = None
    #: True if an item of FROM reads columns of the row that can change.
    is_lateral: bool = False
    #: The table's columns on which subqueries and MATCH depend. One that the search does not return counts as changed.
    query_inputs: tuple[Column, ...] = ()
    #: The search again, for the present versions of some rows. The array of their ids is appended to the parameters.
    query: QueryPlan | None = None

    @property
    def needs_query(self) -> bool:
        return self.has_join or bool(self.query_inputs)


class UpdatePlan(msgspec.Struct, frozen=True, tag_field="$", tag="update", kw_only=True, dict=True):
    """The plan of an UPDATE: find the rows, compute new values, and write each row if its version is unchanged.

    A version conflict is retried. ``find`` is a query that returns ``_id``, ``_seq_no`` and ``_primary_term``, followed
    by the columns that the assignments, generated columns, checks and RETURNING read. In all expressions, a Column's id
    is the oid of a table column.
    """

    table_uuid: str
    table: RelationName
    find: QueryPlan
    recheck: Recheck = Recheck()
    #: The new value of each target column. An item named ``o['a']`` sets a sub-column of the object column ``o``.
    assignments: tuple[Item, ...]
    #: The defaults of sub-columns, for assigned objects that lack those keys.
    defaults: tuple[Item, ...] = ()
    generated: tuple[Item, ...] = ()
    checks: tuple[Item, ...] = ()
    returning: tuple[Item, ...] = ()
    #: Set for WHERE _seq_no = x AND _primary_term = y. A mismatch then updates 0 rows and is not retried.
    expects_version: bool = False
    #: The columns that the table had when the statement was compiled.
    table_columns: tuple[ColumnDefinition, ...] = ()
    #: True if the assignments may change a primary key or a routing value, which needs a transaction.
    moves_rows: bool = False
    #: True for a branch of a MERGE, whose RETURNING has the ids that the rows had before they were moved.
    returns_old_ids: bool = False
    #: The ids of the columns in the assignments that get the next value of a sequence for each row.
    drawn: tuple[tuple[int, SequenceDefinition], ...] = ()


class DeletePlan(msgspec.Struct, frozen=True, tag_field="$", tag="delete", kw_only=True, dict=True):
    """The plan of a DELETE. ``find`` returns ``_id``, ``_seq_no``, ``_primary_term`` and the columns that RETURNING
    reads.

    With ``refreshes`` (TRUNCATE), the table is refreshed before the delete, so that no row written so far survives, and
    again after it. With ``drops_partitions``, the WHERE clause refers only to partition columns and whole partitions
    are dropped; ``find`` is then a bare scan that selects them or, if WHERE has subqueries, a query of their uuids.
    """

    table_uuid: str
    table: RelationName
    find: QueryPlan
    recheck: Recheck = Recheck()
    returning: tuple[Item, ...] = ()
    expects_version: bool = False
    refreshes: bool = False
    drops_partitions: bool = False
    #: With RETURNING, the columns that the table had when the statement was compiled.
    table_columns: tuple[ColumnDefinition, ...] = ()


class CopyFromPlan(msgspec.Struct, frozen=True, tag_field="$", tag="copy_from", kw_only=True):
    """The plan of a COPY FROM that reads files. ``uris`` evaluates to a string or an array of strings."""

    table_uuid: str
    table: RelationName
    uris: Expression
    #: ``json``, ``csv`` or ``parquet``. If None, the file name decides.
    format: str | None
    options: dict[str, SettingValue]
    targets: tuple[str, ...] | None
    insert: InsertPlan
    returns_summary: bool
    #: The PARTITION clause: columns and the SQL values that they get in every row, overriding the files.
    partition: tuple[tuple[str, Any], ...] = ()
    #: The nodes that match ``node_filters``, or None without that option.
    nodes: tuple[str, ...] | None = None
    #: Set once the readers are chosen: this reader's index, and the number of readers that divide the files.
    share: tuple[int, int] | None = None
    waits: bool = True


class CopyToPlan(msgspec.Struct, frozen=True, tag_field="$", tag="copy_to", kw_only=True):
    """The plan of COPY TO DIRECTORY.

    For a table, the query returns the data to write, then the ``partition_columns``, then the routing value.
    """

    table_uuid: str
    #: None if the statement has a query of its own, all of whose columns are written.
    table: RelationName | None
    query: QueryPlan
    #: Evaluates to a string.
    directory: Expression
    #: True if whole rows are written, omitting NULL values.
    is_whole: bool
    partition_columns: int = 0
    #: The keys of the object written on each line. If None, each line is an array.
    names: tuple[str, ...] | None
    compression: str | None = None
    is_parquet: bool = False
    #: True if Parquet files use native types instead of strings for objects, uuid, bytea and time.
    has_native_types: bool = False
    csv: CopyFormat | None = None
    bucket: dict[str, str] = {}
    waits: bool = True
    #: Whether all nodes can write to the directory. If None, that is assumed of a bucket.
    is_shared: bool | None = None


class CopyStreamPlan(msgspec.Struct, frozen=True, tag_field="$", tag="copy_stream", kw_only=True):
    """The plan of COPY … FROM STDIN or TO STDOUT: a statement that inserts the client's rows or
    produces rows for it.
    """

    #: An INSERT with a parameter for each column, or a query.
    statement: str
    is_from_client: bool
    format: CopyFormat
    #: The columns that the client sends, for error messages.
    columns: tuple[str, ...] = ()
    table: str = ""


class CommandPlan(msgspec.Struct, frozen=True, tag_field="$", tag="command", kw_only=True):
    """The plan of a DDL statement that sends one command to the master."""

    command: Command
    #: The uuid of a table whose running writes have to end before the statement does. They may not know of the change.
    awaits_writes_to: str = ""
    #: The ``constraint_id`` of a new unique index, whose rows are then searched for duplicates.
    searched_index: str = ""
    #: True if the statement waits until all shard copies have the indexes of the table that it changes.
    awaits_indexes: bool = False
    #: The class name and message of the error if the table to which the command adds columns has rows.
    error_if_rows: tuple[str, str] | None = None


class RolePlan(msgspec.Struct, frozen=True, tag_field="$", tag="role", kw_only=True):
    """The plan of CREATE USER, ALTER USER, CREATE TOKEN or DROP TOKEN.

    The verifier of the password or token is added to the command when the statement runs.
    """

    command: CreateRole | AlterRole | CreateToken | DropToken
    password: Expression | None = None


class ResizePlan(msgspec.Struct, frozen=True, tag_field="$", tag="resize", kw_only=True):
    """The plan for changing the number of shards of a table or partition.

    The statement's other ``settings`` apply first.
    """

    table_uuid: str
    shards: int
    settings: Command | None = None
    #: How long the statement waits for the resize, or None for no limit. The resize continues after a timeout.
    timeout_ms: int | None = None


class RewritePlan(msgspec.Struct, frozen=True, tag_field="$", tag="rewrite", kw_only=True):
    """The plan for a change of a table's schema that rewrites its rows.

    ``catalog.schema.Rewrite`` has the same fields.
    """

    target: TableDefinition
    conversion: RowConversion
    used_columns: tuple[ColumnDefinition, ...]
    moves_rows: bool
    changes_values: bool = False
    new_indexes: tuple[int, ...] = ()


class AddColumnsPlan(msgspec.Struct, frozen=True, tag_field="$", tag="add_columns_plan", kw_only=True):
    """The plan of an ADD COLUMN whose defaults or constraints concern the existing rows."""

    command: AddColumns
    table: RelationName
    #: The command's columns, with the oids by which ``conversion`` refers to them.
    columns: tuple[ColumnDefinition, ...]
    #: Their values for existing rows, and the CHECK constraints on those.
    conversion: RowConversion
    #: The rewrite that has the same effect, or None if the table cannot be rewritten now.
    rewrite: RewritePlan | None
    #: True if each row has to store its values. Otherwise the rewrite is used only if a value is very large.
    needs_rewrite: bool


class KeyUpdatePlan(msgspec.Struct, frozen=True, tag_field="$", tag="key_update", kw_only=True):
    """The plan of an UPDATE of a primary key. ``rewrite`` changes the rows, and ``update`` serves to count them."""

    update: UpdatePlan
    rewrite: RewritePlan


class SubscribePlan(msgspec.Struct, frozen=True, tag_field="$", tag="subscribe", kw_only=True):
    """The plan of CREATE SUBSCRIPTION, which first asks the publisher for its tables."""

    name: str
    connection: Expression
    publications: tuple[str, ...]
    is_enabled: bool


class ReadPublicationPlan(msgspec.Struct, frozen=True, tag_field="$", tag="read_publication", kw_only=True):
    """The plan of a subscriber's request to the publisher. See :mod:`cratepy.shards.mirroring.publisher`."""

    request: Expression


class ImportSchemaPlan(msgspec.Struct, frozen=True, tag_field="$", tag="import_schema", kw_only=True):
    """The plan of IMPORT FOREIGN SCHEMA. It imports only ``tables`` if ``is_limited``, and otherwise all but those."""

    server: str
    remote_schema: str
    schema: str
    tables: tuple[str, ...]
    is_limited: bool


class CreateTableAsPlan(msgspec.Struct, frozen=True, tag_field="$", tag="create_as", kw_only=True):
    """The plan of CREATE TABLE AS: run the command, wait for the table and its primaries, and then run the insert."""

    command: Command
    insert: InsertPlan


class CreateMaterializedViewPlan(msgspec.Struct, frozen=True, tag_field="$", tag="create_materialized", kw_only=True):
    """The plan of CREATE MATERIALIZED VIEW WITH DATA: create the view's table, and fill it."""

    command: CreateTable


class RefreshViewPlan(msgspec.Struct, frozen=True, tag_field="$", tag="refresh_view", kw_only=True):
    """The plan of REFRESH MATERIALIZED VIEW. ``has_data`` is False for WITH NO DATA."""

    view: RelationName
    view_oid: int
    has_data: bool


class ChangeHistoryPlan(msgspec.Struct, frozen=True, tag_field="$", tag="change_history", kw_only=True):
    """The plan of an INSERT or DELETE of a rollup's expired rows. An insert leaves their generation to the executor."""

    view: RelationName
    view_oid: int
    write: InsertPlan | DeletePlan | None = None
    #: The columns that the view's table had when the statement was compiled, and the hidden ones that it needs.
    columns: tuple[ColumnDefinition, ...]
    added: tuple[ColumnDefinition, ...] = ()
    #: If the rows come from a dump: its table, which is then dropped, and what the dump says about the view's boundary.
    dump: RelationName | None = None
    dump_uuid: str = ""
    expired: Boundary | None = None
    skips: bool = False


class ExtendViewPlan(msgspec.Struct, frozen=True, tag_field="$", tag="extend_view", kw_only=True):
    """The plan of ALTER MATERIALIZED VIEW … ADD COLUMN. ``record`` has the new query."""

    view: RelationName
    view_oid: int
    #: The columns that the view's table had when the statement was compiled.
    known_columns: tuple[ColumnDefinition, ...]
    record: MaterializedView
    columns: tuple[ColumnDefinition, ...]
    #: The hidden columns to set in expired rows, each with the columns of which one must be true there, if any.
    unknown: tuple[tuple[str, tuple[str, ...]], ...]


class PutRepositoryPlan(msgspec.Struct, frozen=True, tag_field="$", tag="put_repository", kw_only=True):
    """The plan of CREATE REPOSITORY, or of ALTER REPOSITORY if ``replaced`` is set.

    Every node must be able to use it.
    """

    repository: Repository
    replaced: Repository | None = None
    #: True for ``RESET identity``, by which an operator says that the location is the repository despite a lost mark.
    accepts_location: bool = False


class ReleaseLostClusterPlan(msgspec.Struct, frozen=True, tag_field="$", tag="release_lost_cluster", kw_only=True):
    """The plan of ALTER REPOSITORY … RELEASE LOST CLUSTER. Without ids, it means the only other cluster."""

    repository: str
    owner_ids: tuple[str, ...] = ()
    is_dry_run: bool = False
    #: The columns in which a dry run lists the partitions that would be deleted.
    columns: tuple[OutputColumn, ...] | None = None


class CreateSnapshotPlan(msgspec.Struct, frozen=True, tag_field="$", tag="create_snapshot", kw_only=True):
    """The plan of CREATE SNAPSHOT.

    ``entries`` are the uuids of the tables and partitions that hold the shards. ``relations`` are the uuids of the
    tables that those belong to.
    """

    repository: str
    name: str
    entries: tuple[str, ...]
    relations: tuple[str, ...]
    has_global_state: bool
    waits: bool
    #: Those of ``relations`` that were named without a PARTITION clause.
    whole_tables: tuple[str, ...] = ()


class DropSnapshotPlan(msgspec.Struct, frozen=True, tag_field="$", tag="drop_snapshot", kw_only=True):
    repository: str
    name: str


class VerifySnapshotPlan(msgspec.Struct, frozen=True, tag_field="$", tag="verify_snapshot", kw_only=True):
    repository: str
    name: str


class ChosenTable(msgspec.Struct, frozen=True):
    """A table to restore from a snapshot, or only its partition with these values."""

    name: RelationName
    partition: tuple[tuple[str, Literal], ...] = ()


class Renaming(msgspec.Struct, frozen=True):
    """A regular expression replacement for the names of restored objects. Groups are written as ``$1``."""

    pattern: str = "(.+)"
    replacement: str = "$1"


class RestoreSnapshotPlan(msgspec.Struct, frozen=True, tag_field="$", tag="restore_snapshot", kw_only=True):
    repository: str
    name: str
    #: A subset of :data:`cratepy.model.cluster.snapshots.SECTIONS`.
    sections: tuple[str, ...]
    #: The tables to restore, or None for all.
    tables: tuple[ChosenTable, ...] | None
    #: True if cluster settings are restored too.
    has_settings: bool
    ignores_missing: bool
    waits: bool
    schemas: Renaming = Renaming()
    names: Renaming = Renaming()


class RefreshPlan(msgspec.Struct, frozen=True, tag_field="$", tag="refresh", kw_only=True):
    """The plan of REFRESH TABLE, which makes recent writes visible to scans."""

    tables: tuple[str, ...]
    #: True if another statement is about to scan them. Tables that are gone are then skipped, and rows that do not fit
    #: on a disk are shown from memory.
    is_implicit: bool = False


class OptimizePlan(msgspec.Struct, frozen=True, tag_field="$", tag="optimize", kw_only=True):
    """The plan of OPTIMIZE TABLE, which merges segments."""

    tables: tuple[str, ...]
    options: dict[str, SettingValue]


class SetPlan(msgspec.Struct, frozen=True, tag_field="$", tag="set", kw_only=True):
    """The plan of SET for session settings. A value of None means DEFAULT, and ``is_local`` means SET LOCAL."""

    values: tuple[tuple[str, Expression | None], ...]
    is_local: bool = False


class ResetPlan(msgspec.Struct, frozen=True, tag_field="$", tag="reset", kw_only=True):
    """The plan of RESET. A name of None means RESET ALL."""

    name: str | None


class ShowPlan(msgspec.Struct, frozen=True, tag_field="$", tag="show", kw_only=True):
    """The plan of SHOW. A name of None means SHOW ALL, which has the columns name, setting and description."""

    name: str | None


class TransactionPlan(msgspec.Struct, frozen=True, tag_field="$", tag="transaction", kw_only=True):
    """The plan of a transaction control statement.

    ``action`` is begin, commit, rollback, savepoint, release or rollback_to, or set or set_default for transaction
    modes. With set_snapshot, ``name`` is the snapshot. SET CONSTRAINTS is defer_constraints or check_constraints.
    """

    action: str
    name: str | None = None
    is_read_only: bool | None = None
    #: True for AND CHAIN, which begins the next block at once.
    is_chained: bool = False
    isolation: str | None = None
    #: The oid of the table and the name of each foreign key that SET CONSTRAINTS names, or None for ALL.
    constraints: tuple[tuple[int, str], ...] | None = None


class ReceiverTestPlan(msgspec.Struct, frozen=True, tag_field="$", tag="receiver_test", kw_only=True):
    """ALTER RECEIVER … TEST, which sends an alert from the handler node."""

    name: RelationName


class KillPlan(msgspec.Struct, frozen=True, tag_field="$", tag="kill", kw_only=True):
    """The plan of KILL. A job id of None means KILL ALL."""

    job_id: Expression | None


class ClusterPlan(msgspec.Struct, frozen=True, tag_field="$", tag="cluster", kw_only=True):
    """The plan of ALTER CLUSTER.

    ``action`` is decommission, step_down, retry_failed or gc; ``node`` is a name or an id.
    """

    action: str
    node: Expression | None = None


class DeallocatePlan(msgspec.Struct, frozen=True, tag_field="$", tag="deallocate", kw_only=True):
    """The plan of DEALLOCATE; a name of None means ALL. DISCARD ALL also closes cursors and resets settings."""

    name: str | None
    discards_session: bool = False
    #: "temporary" or "sequences" for a DISCARD of only those, which keeps the prepared statements.
    only: str | None = None


class DeclarePlan(msgspec.Struct, frozen=True, tag_field="$", tag="declare", kw_only=True):
    """The plan of DECLARE, which opens a cursor for a query."""

    name: str
    query: QueryPlan
    is_scrollable: bool = False
    is_holdable: bool = False


class FetchPlan(msgspec.Struct, frozen=True, tag_field="$", tag="fetch", kw_only=True):
    """The plan of FETCH or MOVE. A count of None means ALL.

    ``direction`` is next, prior, first, last, absolute, relative, forward or backward.
    """

    name: str
    direction: str
    count: int | None
    is_move: bool = False


class ClosePlan(msgspec.Struct, frozen=True, tag_field="$", tag="close", kw_only=True):
    """The plan of CLOSE. A name of None closes all cursors."""

    name: str | None


class ExplainedWrite(msgspec.Struct, frozen=True, tag_field="$", tag="explained_write", kw_only=True):
    """The write that EXPLAIN ANALYZE runs, with the result columns and the command tag that it would have alone."""

    plan: InsertPlan | UpdatePlan | KeyUpdatePlan | DeletePlan | MultiStepPlan
    columns: tuple[OutputColumn, ...] | None
    tag: str


class ExplainPlan(msgspec.Struct, frozen=True, tag_field="$", tag="explain", kw_only=True):
    """The plan of EXPLAIN, with the lines that the compiler rendered.

    ``analyze`` is the query or write to run and measure, if any, and ``text`` is its SQL.
    """

    lines: tuple[tuple[str, ...], ...]
    analyze: QueryPlan | ExplainedWrite | None = None
    text: str = ""
    #: True if a view hides rows from the user, so that no figure may be shown which counts them.
    has_hidden_rows: bool = False


class NoOperationPlan(msgspec.Struct, frozen=True, tag_field="$", tag="noop", kw_only=True):
    """The plan of a statement that is accepted for compatibility and has no effect (LISTEN, ANALYZE, SET TRANSACTION
    …).
    """

    notice: str | None = None
    rowcount: int = 0


class MultiStepPlan(msgspec.Struct, frozen=True, tag_field="$", tag="chain", kw_only=True):
    """The plan of a multi-step write: a MERGE, or a WITH that modifies data. The steps run in order.

    Later steps see the rows of step ``i`` as parameter ``first_parameter + i``. ``merge`` is the index of the step that
    joins a MERGE's source with its target. Its first columns are the target's ``_id`` and the number of a branch. The
    steps after it are those branches, and return the ids of the rows that they update or delete.
    """

    steps: tuple[QueryPlan | InsertPlan | UpdatePlan | DeletePlan, ...]
    first_parameter: int
    merge: int | None = None
    #: That join again, for those of its own rows whose target has changed so that their branch did not apply.
    rematch: QueryPlan | None = None


class ScriptPlan(msgspec.Struct, frozen=True, tag_field="$", tag="script", kw_only=True):
    """Statements that the session runs in order. If ``are_independent``, all are compiled before the first one runs."""

    texts: tuple[str, ...]
    are_independent: bool = True
    #: The statement that takes back the first one if a later one fails.
    undo: str = ""


class UniquePlan(msgspec.Struct, frozen=True, tag_field="$", tag="unique", kw_only=True):
    """The plan for adding a unique index, the last one of the command's definition, to a table that may have rows."""

    command: ChangeTable
    #: True if the index is recorded as not enforced when the rows prevent it, instead of failing the statement.
    accepts_unenforced: bool
    #: True if the definition has nothing new, because another statement is adding the index. Its end is awaited.
    is_waiting: bool = False


class RoutinePlan(msgspec.Struct, frozen=True, tag_field="$", tag="routine", kw_only=True):
    """The plan of DO, or of a statement that creates, calls or drops a temporary function in PL/pgSQL."""

    #: None drops the function.
    routine: Routine | None
    #: The name of the function to create or drop. Without one, the routine is run.
    stored_as: str = ""
    #: For each column of a call, the OUT parameter and the index of its field.
    outputs: tuple[tuple[str, int], ...] = ()


class ConstraintPlan(msgspec.Struct, frozen=True, tag_field="$", tag="constraint", kw_only=True):
    """The plan for adding or validating a CHECK, NOT NULL or FOREIGN KEY constraint of a table that may have rows.

    ``condition`` must hold for the existing rows, and is empty for a foreign key. ``undo`` is the ALTER TABLE clause
    that removes the constraint again, or empty if the table has it already.
    """

    command: ChangeTable
    table: RelationName
    condition: str
    undo: str
    #: The name of the constraint, or the oid of the column that becomes NOT NULL.
    constraint: str | int
    #: See ``Verification.former_state``.
    former_state: str = ""


class PreparePlan(msgspec.Struct, frozen=True, tag_field="$", tag="prepare", kw_only=True):
    """The plan of PREPARE: the statement's name, parameter types and SQL text."""

    name: str
    types: tuple[DataType, ...]
    text: str
    #: How many of the types were written in PREPARE; the session adds those that it infers.
    declared_count: int = 0


class ExecutePlan(msgspec.Struct, frozen=True, tag_field="$", tag="execute", kw_only=True):
    """The plan of EXECUTE, which runs the named prepared statement with these arguments."""

    name: str
    arguments: tuple[Expression, ...]


class SessionCallsPlan(msgspec.Struct, frozen=True, tag_field="$", tag="session_calls", kw_only=True):
    """The plan of a query whose select list calls functions that have to wait, such as ``nextval``.

    ``calls`` has the column index and name of each such function. In that column the query returns the arguments as a
    JSON array, and the session calls the function for each row.
    """

    query: QueryPlan
    calls: tuple[tuple[int, str], ...]


Plan = (
    QueryPlan
    | InsertPlan
    | UpdatePlan
    | KeyUpdatePlan
    | DeletePlan
    | CopyFromPlan
    | CopyToPlan
    | CopyStreamPlan
    | CommandPlan
    | CreateTableAsPlan
    | CreateMaterializedViewPlan
    | RefreshViewPlan
    | ChangeHistoryPlan
    | ExtendViewPlan
    | ImportSchemaPlan
    | RefreshPlan
    | OptimizePlan
    | SetPlan
    | ResetPlan
    | ShowPlan
    | TransactionPlan
    | KillPlan
    | ReceiverTestPlan
    | RolePlan
    | ResizePlan
    | RewritePlan
    | SubscribePlan
    | ReadPublicationPlan
    | PutRepositoryPlan
    | ReleaseLostClusterPlan
    | CreateSnapshotPlan
    | DropSnapshotPlan
    | VerifySnapshotPlan
    | RestoreSnapshotPlan
    | ClusterPlan
    | DeallocatePlan
    | DeclarePlan
    | FetchPlan
    | ClosePlan
    | ExplainPlan
    | MultiStepPlan
    | ScriptPlan
    | RoutinePlan
    | ConstraintPlan
    | UniquePlan
    | AddColumnsPlan
    | PreparePlan
    | ExecutePlan
    | SessionCallsPlan
    | NoOperationPlan
)


class CompiledStatement(msgspec.Struct, frozen=True, kw_only=True):
    """The result of compiling one statement.

    ``columns`` is None for a statement without a result set. ``tag`` is the command tag without its count (``SELECT``,
    ``INSERT 0``, ``CREATE``). ``is_cacheable`` is False if the plan depends on something that is only valid at the
    moment.
    """

    text: str
    plan: Plan
    columns: tuple[OutputColumn, ...] | None
    parameter_types: tuple[DataType, ...]
    tag: str
    #: The parameters whose only use is to be stored under an inferred type. Their values must not be cast before that.
    raw_parameters: frozenset[int] = frozenset()
    #: By parameter, the warning to give if its value has digits that its column in milliseconds loses.
    key_parameters: dict[int, str] = {}
    #: By parameter, the object type with numeric keys that it is cast to. Their fractions must not become doubles.
    numeric_keys: dict[int, DataType] = {}
    #: The parameters that become arrays or stored objects, with those types (:mod:`cratepy.types.input_losses`).
    lossy_parameters: dict[int, DataType] = {}
    #: By parameter, the type of timestamps with fewer than six digits that it is rounded to or compared with.
    rounded_parameters: dict[int, DataType] = {}
    #: True if PostgreSQL could raise an error where this statement computes Infinity or NaN.
    may_overflow: bool = False
    #: The parameters that are texts of ``search``. If there are any, the plan only describes the statement, which has
    #: to be compiled again with their values.
    search_parameters: tuple[int, ...] = ()
    #: The start and end in ``text``, and the index, of each parameter of a table definition that needs constants.
    parameter_places: tuple[tuple[int, int, int], ...] = ()
    #: See :class:`SessionView`.
    search_texts: tuple[tuple[int, str | None], ...] = ()
    #: True if intervals among the parameters must lose their microseconds, because the cluster has older nodes.
    cuts_intervals: bool = False
    is_cacheable: bool = True
    #: The version of the cluster state that the plan was made for, or in which a cached plan was last found valid.
    state_version: int = 0
    #: True if a function in the statement needs :attr:`StatementContext.catalog`.
    reads_catalog: bool = False
    calls_user_functions: bool = False
    #: True if the statement names a user's table, view or function. Its node then needs a lease to answer it.
    uses_user_objects: bool = False
    #: True if ``text`` is compiled again when the routing is stale. Otherwise the statement fails.
    may_recompile: bool = True
    #: True if the statement could violate a foreign key. It is then planned for a transaction, and has to get one.
    needs_transaction: bool = False
    #: True if the client may have received the types of ``columns``, so that recompiling must not change them.
    is_described: bool = False
    #: See :class:`SessionView`.
    sees_blob_parts: bool = False
    #: True if an ingest endpoint has written the statement.
    is_ingest: bool = False
    #: True if the statement writes rows of the audit log, which is then recorded there.
    changes_audit_log: bool = False
    #: For the audit log, the reason why the statement skips something for lack of a privilege instead of failing.
    refusal: str = ""
    #: The relations of which the views in the statement may show only some rows.
    filtered_relations: tuple[RelationName, ...] = ()
    #: Notices that are sent with every result.
    notices: tuple[str, ...] = ()
    #: The access paths that the compiler took or declined. Each execution starts with a copy.
    path_notes: PathNotes = {}
    #: If the plan is that of a template, the values of its parameters, which the text has as literals.
    literals: tuple[Any, ...] = ()
    #: What ``pg_stat_statements`` counts the statement under, or None if it is not counted.
    shape: StatementShape | None = None


class StatementContext(msgspec.Struct, frozen=True, kw_only=True):
    """The context of a running statement, which is sent to every node that works on its job.

    ``parameters`` and ``subquery_values`` are SQL values. ``now_ms`` (milliseconds since the epoch, UTC) is read once
    per statement, so that all nodes agree. Deadlines are absolute on the handler node's clock and relative on the wire.
    """

    job_id: str
    handler_id: str
    user: str
    text: str
    now_ms: int
    parameters: tuple[Any, ...] = ()
    parameter_types: tuple[DataType, ...] = ()
    subquery_values: tuple[Any, ...] = ()
    search_path: tuple[str, ...] = ()
    settings: dict[str, SettingValue] = {}
    #: The :attr:`Role.id` of the user.
    user_id: int = 0
    #: True if the session has logged in with a named token.
    is_token_login: bool = False
    #: The number of the client's session, as sys.jobs shows it.
    session_id: int = 0
    #: The id by which PostgreSQL clients know their session. It is -1 over HTTP.
    backend_pid: int = -1
    #: The session's record of the last value that it obtained from each sequence, with the most recent at the end.
    drawn: dict[str, int] | None = None
    #: Set only for statements that look up names and definitions by oid (``regclass::text``, ``pg_get_indexdef``).
    catalog: CatalogFacts | None = None
    #: If True, none of the statement's expressions is evaluated on the event loop.
    calls_user_functions: bool = False
    #: Set for EXPLAIN ANALYZE: each node keeps the metrics of its phases until the handler node fetches them.
    is_profiled: bool = False
    #: The client's trace, in W3C Trace Context format.
    traceparent: str = ""
    #: The secrets that were masked in ``text``. The job and operation logs mask them in errors too.
    secrets: tuple[str, ...] = ()
    #: The values that ``set_config`` set on the handler node, each with its is-local flag. The session applies them
    #: later.
    written_settings: dict[str, tuple[str | None, bool]] = {}
    #: The warnings that arose while the statement ran, such as those of PromQL, as an ordered set.
    warnings: dict[str, None] = {}
    #: The user's ceilings on the statement's time and on its memory on each node. No setting can raise them.
    duration_ms_max: int | None = None
    memory_bytes_max: int | None = None
    #: True for the refresh of a materialized view, which gives way to the statements of clients.
    is_background: bool = False
    #: See :class:`CompiledStatement`.
    changes_audit_log: bool = False
    #: Is set if the statement runs in a transaction. Its scans then read the views that its job has pinned.
    transaction_id: str = ""
    #: The start of the transaction, which ``now()`` returns, or 0 if that is ``now_ms``.
    transaction_start_ms: int = 0
    lock_timeout_s: float | None = None
    #: Set for the query of a :class:`Recheck` that keeps those views. It reads only its changed rows anew.
    rechecks_in_views: bool = False
    #: The access paths that the statement took or declined. All copies of the context on one node share them.
    path_notes: PathNotes = {}
    #: The counts for ``pg_stat_statements``, which those copies share too.
    tally: Tally = msgspec.field(default_factory=Tally)

    @property
    def author(self) -> Author:
        """The user and the session, for the record of the columns that the statement adds."""
        return Author(user=self.user, node_id=self.handler_id, session_id=self.session_id)

    def for_other_node(self) -> StatementContext:
        """Return the context to send to another node, which makes its own notes and counts."""
        return msgspec.structs.replace(
            self, settings=add_former_names(self.settings), path_notes={}, written_settings={}, tally=Tally()
        )

    def with_parameters(self, parameters: Sequence[Any]) -> StatementContext:
        """Return a copy of the context with other parameters, for one row of a bulk request."""
        return msgspec.structs.replace(self, parameters=tuple(parameters))


#: An empty context for folding. Expressions that depend on the statement are not folded.
NO_STATEMENT: Final = StatementContext(job_id="", handler_id="", user="", text="", now_ms=0)
