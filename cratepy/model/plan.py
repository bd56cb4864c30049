"""Plans: what ``sql`` hands to ``execution``, frozen, cacheable, and the same for every value of the parameters.

A query's plan is a list of **phases**. A phase is one fragment (a relation tree whose leaves are scans, values or
exchange inputs) that runs on one or several nodes and sends its rows somewhere::

    phase 0  on n1,n2,n3   Aggregation (partial)        ── hash(origin) ──►  phase 1
                           └ Scan doc.flights
    phase 1  on n1,n2,n3   Aggregation (final)          ── gather ──►        phase 2
                           └ ExchangeInput 0
    phase 2  on n1         Limit                        ── client
                           └ Sort
                             └ ExchangeInput 1

The last phase runs on the handler, the node the client talks to.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from cratepy.model.catalog_facts import CatalogFacts
from cratepy.model.commands import AlterRole, Command, CreateRole
from cratepy.model.copy_format import CopyFormat
from cratepy.model.expressions import Expression, Literal
from cratepy.model.names import RelationName
from cratepy.model.relations import Item, KeyRead, Limit, OutputColumn, Project, Relation, RowCount, Sort
from cratepy.model.repositories import Repository
from cratepy.model.schema import ColumnDefinition, SettingValue
from cratepy.model.sequences import SequenceDefinition
from cratepy.model.types import DataType, Field


class Gather(msgspec.Struct, frozen=True, tag_field="$", tag="gather"):
    """All rows to the one node of the receiving phase."""

    phase: int


class HashPartition(msgspec.Struct, frozen=True, tag_field="$", tag="hash"):
    """Each row to the node of the receiving phase chosen by the hash of the key columns; equal keys meet.

    Keys are ids of output columns. Both sides of a join name keys of the same types in the same order.
    """

    phase: int
    keys: tuple[int, ...]


class Broadcast(msgspec.Struct, frozen=True, tag_field="$", tag="broadcast"):
    """All rows to every node of the receiving phase."""

    phase: int


Output = Gather | HashPartition | Broadcast


class ShardSource(msgspec.Struct, frozen=True):
    """Which shards of which table a phase reads on one node."""

    node_id: str
    #: Of the table, or of the partition that has these shards.
    table_uuid: str
    shards: tuple[int, ...]
    #: Of a partition: the uuid of its table.
    part_of: str = ""

    @property
    def scanned_uuid(self) -> str:
        """The table that scans name."""
        return self.part_of or self.table_uuid


class Phase(msgspec.Struct, frozen=True, kw_only=True):
    """``nodes`` are sorted; ``output`` is None for the last phase, whose rows go to the client."""

    id: int
    nodes: tuple[str, ...]
    relation: Relation
    output: Output | None
    shards: tuple[ShardSource, ...] = ()


#: The kind of a subplan that evaluates a materialized WITH query; its ``slot`` is that query's number.
MATERIALIZED: Final = "materialized"
#: The same in a step of a ChainPlan: the first step that has the subplan runs it, and later steps reuse its rows.
MATERIALIZED_FOR_STEPS: Final = "materialized for all steps"


class SubPlan(msgspec.Struct, frozen=True, kw_only=True):
    """An uncorrelated subquery to run first; its value fills ``slot``. ``kind`` as in Apply, or MATERIALIZED."""

    slot: int
    kind: str
    plan: QueryPlan

    @property
    def is_materialized(self) -> bool:
        return self.kind in (MATERIALIZED, MATERIALIZED_FOR_STEPS)


class QueryPlan(msgspec.Struct, frozen=True, tag_field="$", tag="query", kw_only=True):
    """Phases in an order in which every phase stands after those it reads from.

    ``columns`` are the output of the last phase. ``tables`` are the uuids read, for privileges and for staleness.
    ``text`` is what EXPLAIN prints before the phases (the logical plan); filled only for EXPLAIN.
    """

    phases: tuple[Phase, ...]
    columns: tuple[OutputColumn, ...]
    subplans: tuple[SubPlan, ...] = ()
    tables: tuple[str, ...] = ()


def direct_leaf(plan: Plan) -> KeyRead | RowCount | None:
    """The only leaf of a query that reads no shards in its phases: its handler asks for the rows itself. None for any other plan."""
    if type(plan) is not QueryPlan or len(plan.phases) != 1:
        return None
    relation = plan.phases[0].relation
    while isinstance(relation, Project | Sort | Limit):
        relation = relation.child
    return relation if isinstance(relation, KeyRead | RowCount) else None


def key_read(plan: Plan) -> KeyRead | None:
    """The leaf of a query of rows by their keys; None for any other plan."""
    if type(plan) is QueryPlan and type(relation := plan.phases[0].relation) is KeyRead:
        return relation  # nearly every one
    leaf = direct_leaf(plan)
    return leaf if type(leaf) is KeyRead else None


class ConflictAction(msgspec.Struct, frozen=True, kw_only=True):
    """ON CONFLICT: no assignments is DO NOTHING.

    Assignments are items whose ``name`` is the target column; in their expressions a Column whose id is the oid of a
    table column is the stored value, and one whose id is minus the oid is ``excluded``'s.
    """

    assignments: tuple[Item, ...] = ()
    #: The WHERE of DO UPDATE, over the same columns.
    condition: Item | None = None


class InsertPlan(msgspec.Struct, frozen=True, tag_field="$", tag="insert", kw_only=True):
    """INSERT. Exactly one of ``rows``, ``columns_data`` and ``query`` is given.

    * ``rows``: expressions without columns (the usual VALUES), one per target.
    * ``columns_data``: per target the SQL values of all rows (a VALUES list of literals takes this fast path).
    * ``query``: its output columns match the targets by position.

    Values are already cast to the targets' types. The executor adds defaults and generated columns, checks NOT NULL and
    CHECK, computes ``_id`` and the shard.
    """

    table_uuid: str
    table: RelationName
    #: Names of the target columns.
    targets: tuple[str, ...]
    rows: tuple[tuple[Expression, ...], ...] | None = None
    columns_data: tuple[list[Any], ...] | None = None
    query: QueryPlan | None = None
    conflict: ConflictAction | None = None
    returning: tuple[Item, ...] = ()
    #: Expressions for columns that are not targets: defaults (name → expression without columns).
    defaults: tuple[Item, ...] = ()
    #: Generated columns: expressions in which a Column's id is the oid of a table column.
    generated: tuple[Item, ...] = ()
    #: CHECK constraints, same columns; ``name`` is the constraint's.
    checks: tuple[Item, ...] = ()
    #: Targets that a dynamic table does not have yet (or of which it has only seen ``[]``), and the types of their values;
    #: undefined if they must tell. In DO UPDATE the i-th of them is Column ``-(NEW_COLUMN_IDS + i)``.
    new_columns: tuple[Field, ...] = ()
    #: Columns whose NULLs are replaced by numbers of a sequence.
    numbered: tuple[tuple[str, SequenceDefinition], ...] = ()
    #: The columns that the table had when the statement was compiled.
    table_columns: tuple[ColumnDefinition, ...] = ()


class UpdatePlan(msgspec.Struct, frozen=True, tag_field="$", tag="update", kw_only=True):
    """UPDATE: find rows, compute new values, write each under the version that was read; retried on conflict.

    ``find`` is a query whose columns are ``_id``, ``_seq_no``, ``_primary_term`` and then the columns
    that the assignments, generated columns, checks and RETURNING read. In all expressions a Column's id is the oid of
    a table column.
    """

    table_uuid: str
    table: RelationName
    find: QueryPlan
    #: Name of the target column → new value; an item named ``o['a']`` sets a part of object column ``o``.
    assignments: tuple[Item, ...]
    generated: tuple[Item, ...] = ()
    checks: tuple[Item, ...] = ()
    returning: tuple[Item, ...] = ()
    #: WHERE _seq_no = x AND _primary_term = y: a mismatch is 0 rows, not a retry.
    expects_version: bool = False
    #: The columns that the table had when the statement was compiled.
    table_columns: tuple[ColumnDefinition, ...] = ()


class DeletePlan(msgspec.Struct, frozen=True, tag_field="$", tag="delete", kw_only=True):
    """DELETE: ``find`` gives ``_id``, ``_seq_no``, ``_primary_term`` (and the columns RETURNING reads).

    ``refreshes``: the table is refreshed before, so that no row written up to now stays, and after it (TRUNCATE).
    ``drops_partitions``: the WHERE speaks of partitions only, and they are dropped. ``find`` is the bare scan then, which says which.
    """

    table_uuid: str
    table: RelationName
    find: QueryPlan
    returning: tuple[Item, ...] = ()
    expects_version: bool = False
    refreshes: bool = False
    drops_partitions: bool = False


class CopyFromPlan(msgspec.Struct, frozen=True, tag_field="$", tag="copy_from", kw_only=True):
    """COPY t FROM files. ``uris`` evaluates to a text or an array of texts."""

    table_uuid: str
    table: RelationName
    uris: Expression
    #: ``json``, ``csv`` or ``parquet``; None is decided by the file name.
    format: str | None
    options: dict[str, SettingValue]
    targets: tuple[str, ...] | None
    insert: InsertPlan
    returns_summary: bool
    #: PARTITION: columns and the SQL values that they have in every row, whatever the files say.
    partition: tuple[tuple[str, Any], ...] = ()
    #: The nodes that ``node_filters`` leave; None without that option.
    nodes: tuple[str, ...] | None = None
    #: Once readers are chosen: this one's number, and among how many the files are divided.
    share: tuple[int, int] | None = None
    waits: bool = True


class CopyToPlan(msgspec.Struct, frozen=True, tag_field="$", tag="copy_to", kw_only=True):
    """COPY TO DIRECTORY. The query of a table gives what is written, the ``partition_columns`` and the routing text."""

    table_uuid: str
    #: None if the statement has a query of its own, all of whose columns are written.
    table: RelationName | None
    query: QueryPlan
    #: A text.
    directory: Expression
    #: Whole rows: what is NULL is left out.
    is_whole: bool
    partition_columns: int = 0
    #: Keys of an object per line; None: an array per line.
    names: tuple[str, ...] | None
    compression: str | None = None
    is_parquet: bool = False
    #: Whether a Parquet file has its own types for objects, uuid, bytea and time instead of strings.
    has_native_types: bool = False
    csv: CopyFormat | None = None
    bucket: dict[str, str] = {}
    waits: bool = True


class CopyStreamPlan(msgspec.Struct, frozen=True, tag_field="$", tag="copy_stream", kw_only=True):
    """COPY … FROM STDIN or TO STDOUT: a statement that is run for the rows that the client sends, or whose rows it gets."""

    #: An INSERT with a parameter for each column, or a query.
    statement: str
    is_from_client: bool
    format: CopyFormat
    #: What the client sends; errors name them.
    columns: tuple[str, ...] = ()
    table: str = ""


class CommandPlan(msgspec.Struct, frozen=True, tag_field="$", tag="command", kw_only=True):
    """DDL: a command for the master."""

    command: Command


class RolePlan(msgspec.Struct, frozen=True, tag_field="$", tag="role", kw_only=True):
    """CREATE or ALTER of a USER: the command, to which the verifier of the password is added when the statement runs."""

    command: CreateRole | AlterRole
    password: Expression | None = None


class ResizePlan(msgspec.Struct, frozen=True, tag_field="$", tag="resize", kw_only=True):
    """Another number of shards for a table or partition, after the other ``settings`` of the statement."""

    table_uuid: str
    shards: int
    settings: Command | None = None
    #: How long the statement waits for the end; None: as long as it takes. The resize goes on in any case.
    timeout_ms: int | None = None


class SubscribePlan(msgspec.Struct, frozen=True, tag_field="$", tag="subscribe", kw_only=True):
    """CREATE SUBSCRIPTION: the publisher is asked for its tables first."""

    name: str
    connection: Expression
    publications: tuple[str, ...]
    is_enabled: bool


class ReadPublicationPlan(msgspec.Struct, frozen=True, tag_field="$", tag="read_publication", kw_only=True):
    """What a subscriber asks: see :mod:`cratepy.execution.mirroring.publisher`."""

    request: Expression


class ImportSchemaPlan(msgspec.Struct, frozen=True, tag_field="$", tag="import_schema", kw_only=True):
    """IMPORT FOREIGN SCHEMA, limited to ``tables`` or without them."""

    server: str
    remote_schema: str
    schema: str
    tables: tuple[str, ...]
    is_limited: bool


class CreateTableAsPlan(msgspec.Struct, frozen=True, tag_field="$", tag="create_as", kw_only=True):
    """CREATE TABLE AS: the command, and when the new table is there (and its primaries are), the insert."""

    command: Command
    insert: InsertPlan


class PutRepositoryPlan(msgspec.Struct, frozen=True, tag_field="$", tag="put_repository", kw_only=True):
    """CREATE REPOSITORY; ALTER REPOSITORY, if one is ``replaced``. Every node has to be able to use it."""

    repository: Repository
    replaced: Repository | None = None


class CreateSnapshotPlan(msgspec.Struct, frozen=True, tag_field="$", tag="create_snapshot", kw_only=True):
    """``entries``: uuids of tables and partitions with shards; ``relations``: of the tables that they are, or are parts of."""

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


class ChosenTable(msgspec.Struct, frozen=True):
    """A table of a snapshot, or the partition of it with these values."""

    name: RelationName
    partition: tuple[tuple[str, Literal], ...] = ()


class Renaming(msgspec.Struct, frozen=True):
    """What a regular expression finds in a name, replaced; groups are ``$1``."""

    pattern: str = "(.+)"
    replacement: str = "$1"


class RestoreSnapshotPlan(msgspec.Struct, frozen=True, tag_field="$", tag="restore_snapshot", kw_only=True):
    repository: str
    name: str
    #: Of :data:`cratepy.model.snapshots.SECTIONS`.
    sections: tuple[str, ...]
    #: Only these; None: all.
    tables: tuple[ChosenTable, ...] | None
    #: Cluster settings, too.
    has_settings: bool
    ignores_missing: bool
    waits: bool
    schemas: Renaming = Renaming()
    names: Renaming = Renaming()


class RefreshPlan(msgspec.Struct, frozen=True, tag_field="$", tag="refresh", kw_only=True):
    tables: tuple[str, ...]


class OptimizePlan(msgspec.Struct, frozen=True, tag_field="$", tag="optimize", kw_only=True):
    tables: tuple[str, ...]
    options: dict[str, SettingValue]


class SetPlan(msgspec.Struct, frozen=True, tag_field="$", tag="set", kw_only=True):
    """Session settings by name; a value of None is DEFAULT. ``is_local`` is SET LOCAL."""

    values: tuple[tuple[str, Expression | None], ...]
    is_local: bool = False


class ResetPlan(msgspec.Struct, frozen=True, tag_field="$", tag="reset", kw_only=True):
    """RESET name; None is RESET ALL."""

    name: str | None


class ShowPlan(msgspec.Struct, frozen=True, tag_field="$", tag="show", kw_only=True):
    """SHOW name, or SHOW ALL if None (columns name, setting, description)."""

    name: str | None


class TransactionPlan(msgspec.Struct, frozen=True, tag_field="$", tag="transaction", kw_only=True):
    """``action``: begin, commit, rollback, savepoint, release, rollback_to; set and set_default of modes."""

    action: str
    name: str | None = None
    is_read_only: bool | None = None


class KillPlan(msgspec.Struct, frozen=True, tag_field="$", tag="kill", kw_only=True):
    """KILL job; None is KILL ALL."""

    job_id: Expression | None


class ClusterPlan(msgspec.Struct, frozen=True, tag_field="$", tag="cluster", kw_only=True):
    """ALTER CLUSTER. ``action``: decommission, step_down, retry_failed, gc; ``node`` is a name or an id."""

    action: str
    node: Expression | None = None


class DeallocatePlan(msgspec.Struct, frozen=True, tag_field="$", tag="deallocate", kw_only=True):
    """DEALLOCATE name; None is ALL. DISCARD ALL deallocates, closes cursors and resets settings."""

    name: str | None
    discards_session: bool = False


class DeclarePlan(msgspec.Struct, frozen=True, tag_field="$", tag="declare", kw_only=True):
    """DECLARE cursor FOR query."""

    name: str
    query: QueryPlan
    is_scrollable: bool = False
    is_holdable: bool = False


class FetchPlan(msgspec.Struct, frozen=True, tag_field="$", tag="fetch", kw_only=True):
    """FETCH / MOVE. ``direction``: next, prior, first, last, absolute, relative, forward, backward; count None is ALL."""

    name: str
    direction: str
    count: int | None
    is_move: bool = False


class ClosePlan(msgspec.Struct, frozen=True, tag_field="$", tag="close", kw_only=True):
    """CLOSE cursor; None is ALL."""

    name: str | None


class ExplainPlan(msgspec.Struct, frozen=True, tag_field="$", tag="explain", kw_only=True):
    """EXPLAIN: the lines are ready made by the compiler. ``analyze`` also runs the plan and adds its figures."""

    lines: tuple[tuple[str, ...], ...]
    analyze: QueryPlan | None = None


class NoOperationPlan(msgspec.Struct, frozen=True, tag_field="$", tag="noop", kw_only=True):
    """A statement accepted for clients that send it and without effect here (LISTEN, ANALYZE, SET TRANSACTION …)."""

    notice: str | None = None
    rowcount: int = 0


class ChainPlan(msgspec.Struct, frozen=True, tag_field="$", tag="chain", kw_only=True):
    """MERGE, or changes in a WITH: steps that run one after the other.

    The rows of step ``i`` are parameter ``first_parameter + i`` of the steps behind it. ``merge`` is the step that joins the source of a
    MERGE with its target; its first column is the target's ``_id``, and the steps behind it are counted together.
    """

    steps: tuple[QueryPlan | InsertPlan | UpdatePlan | DeletePlan, ...]
    first_parameter: int
    merge: int | None = None


class ScriptPlan(msgspec.Struct, frozen=True, tag_field="$", tag="script", kw_only=True):
    """Statements that the session runs in order. If they ``are_independent`` all are compiled before the first runs."""

    texts: tuple[str, ...]
    are_independent: bool = True


class ConstraintPlan(msgspec.Struct, frozen=True, tag_field="$", tag="constraint", kw_only=True):
    """A CHECK or NOT NULL for a table that may have rows. ``condition`` has to hold for them; ``undo`` is what ALTER TABLE removes it with."""

    command: Command
    table: RelationName
    condition: str
    undo: str
    is_not_null: bool


class PreparePlan(msgspec.Struct, frozen=True, tag_field="$", tag="prepare", kw_only=True):
    name: str
    types: tuple[DataType, ...]
    text: str
    #: How many of the types were written in PREPARE; the session adds those that it infers.
    declared_count: int = 0


class ExecutePlan(msgspec.Struct, frozen=True, tag_field="$", tag="execute", kw_only=True):
    name: str
    arguments: tuple[Expression, ...]


class SessionCallsPlan(msgspec.Struct, frozen=True, tag_field="$", tag="session_calls", kw_only=True):
    """A query with functions that have to wait, such as ``nextval``, by their place in its select list.

    The query gives their arguments there, as a JSON array, and the session calls them row by row.
    """

    query: QueryPlan
    calls: tuple[tuple[int, str], ...]


Plan = (
    QueryPlan
    | InsertPlan
    | UpdatePlan
    | DeletePlan
    | CopyFromPlan
    | CopyToPlan
    | CopyStreamPlan
    | CommandPlan
    | CreateTableAsPlan
    | ImportSchemaPlan
    | RefreshPlan
    | OptimizePlan
    | SetPlan
    | ResetPlan
    | ShowPlan
    | TransactionPlan
    | KillPlan
    | RolePlan
    | ResizePlan
    | SubscribePlan
    | ReadPublicationPlan
    | PutRepositoryPlan
    | CreateSnapshotPlan
    | DropSnapshotPlan
    | RestoreSnapshotPlan
    | ClusterPlan
    | DeallocatePlan
    | DeclarePlan
    | FetchPlan
    | ClosePlan
    | ExplainPlan
    | ChainPlan
    | ScriptPlan
    | ConstraintPlan
    | PreparePlan
    | ExecutePlan
    | SessionCallsPlan
    | NoOperationPlan
)


class CompiledStatement(msgspec.Struct, frozen=True, kw_only=True):
    """What ``sql.compile`` gives for one statement.

    ``columns`` is None for a statement without a result set. ``tag`` is the command tag without its count (``SELECT``,
    ``INSERT 0``, ``CREATE``). ``is_cacheable`` is False if the plan holds something that is only true now.
    """

    text: str
    plan: Plan
    columns: tuple[OutputColumn, ...] | None
    parameter_types: tuple[DataType, ...]
    tag: str
    #: The parameters whose only use is to be stored under a guessed type. Their values must not be cast before that.
    raw_parameters: frozenset[int] = frozenset()
    is_cacheable: bool = True
    #: The plan is good while the cluster state has this version (routing and schema are baked in).
    state_version: int = 0
    #: A function in it needs :attr:`StatementContext.catalog`.
    reads_catalog: bool = False
    calls_user_functions: bool = False
    #: Whether ``text`` is compiled again when the routing is stale; else the statement fails.
    may_recompile: bool = True
    #: The client may have been told the types of ``columns``, so compiling it again must not change them.
    is_described: bool = False
    #: See :class:`SessionView`.
    sees_blob_parts: bool = False
    #: Told with every result.
    notices: tuple[str, ...] = ()


class StatementContext(msgspec.Struct, frozen=True, kw_only=True):
    """What every node needs to know about the statement it is working for; travels with the job.

    ``parameters`` and ``subquery_values`` are SQL values. ``now_ms`` is read once per statement (milliseconds since the
    epoch, UTC), so that all nodes agree; deadlines are absolute on the handler's clock and relative on the wire.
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
    #: The number of the client's session, as sys.jobs shows it.
    session_id: int = 0
    #: What PostgreSQL's clients know their session by; -1 over HTTP.
    backend_pid: int = -1
    #: The session's own record of the last number that it drew from each sequence, the newest at the end.
    drawn: dict[str, int] | None = None
    #: Only for statements that ask for names and definitions by oid (``regclass::text``, ``pg_get_indexdef``).
    catalog: CatalogFacts | None = None
    #: Then none of its expressions is computed on the event loop.
    calls_user_functions: bool = False
    #: EXPLAIN ANALYZE: each node keeps what its phases did, until the handler asks.
    is_profiled: bool = False
    #: The trace that the client has named, as W3C Trace Context writes it.
    traceparent: str = ""
    #: What was masked in ``text``. The logs of jobs and operations leave it out of errors too.
    secrets: tuple[str, ...] = ()
    #: What ``set_config`` wrote while the statement ran on its handler, and whether locally; the session takes it over afterwards.
    written_settings: dict[str, tuple[str, bool]] = {}

    def with_parameters(self, parameters: Sequence[Any]) -> StatementContext:
        """Of one parameter row of a bulk request."""
        return msgspec.structs.replace(self, parameters=tuple(parameters))
