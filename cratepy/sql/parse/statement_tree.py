"""Defines the syntax tree of statements, which the grammar builds and the analyzer reads. Nothing in it is resolved or
typed.

Queries and expressions are in :mod:`cratepy.sql.parse.tree`.
"""

from __future__ import annotations

from typing import Literal

import msgspec

from cratepy.model.plan.routines import Block
from cratepy.sql.parse.tree import Node, Query, SelectItem, TableNode, TypeName, WithItem


class SequenceClauses(msgspec.Struct, frozen=True, kw_only=True):
    """The options written for a sequence. None means that the clause was omitted."""

    type: TypeName | None = None
    start: int | None = None
    increment: int = 1
    minvalue: int | None = None
    maxvalue: int | None = None
    #: The SEQUENCE NAME of an identity column, without its schema.
    name: str | None = None


class ForeignKeyNode(msgspec.Struct, frozen=True, kw_only=True):
    """A foreign key. That of a column has no ``columns`` yet, and no ``target_columns`` stand for the primary key."""

    name: str
    columns: tuple[str, ...]
    target: tuple[str, ...]
    target_columns: tuple[str, ...]
    #: The word after MATCH.
    match_type: str
    on_update: str
    on_delete: str
    deferral: str
    #: The columns after ON DELETE SET NULL or SET DEFAULT, if it lists any.
    reset_columns: tuple[str, ...] = ()
    #: True for ENFORCED, and False for NOT ENFORCED. Without either, the session decides.
    is_enforced: bool | None = None
    #: False for NOT VALID.
    is_valid: bool = True
    #: For the key of a column, the index of its first token, and the offset of the token after it.
    span: tuple[int, int] | None = None


class ColumnDef(msgspec.Struct, frozen=True, kw_only=True):
    """A column of CREATE TABLE or of an object type. Each expression is stored with its source text."""

    name: str
    type: TypeName | None = None
    is_nullable: bool | None = None
    declares_both: bool = False
    is_primary_key: bool = False
    primary_key_name: str | None = None
    default: tuple[Node, str] | None = None
    generated: tuple[Node, str] | None = None
    checks: tuple[tuple[str | None, Node, str], ...] = ()
    #: From the hints of a dump: the paths whose types were inferred, and the text about the whole table.
    inferred: tuple[tuple[str, ...], ...] = ()
    #: From a dump's hint, the key of a file that the column was made for.
    source_key: str | None = None
    table_hint: str = ""
    collation: str = "default"
    index: str | None = None
    index_options: tuple[tuple[str, Node], ...] = ()
    storage: tuple[tuple[str, Node], ...] = ()
    path: tuple[str, ...] = ()
    #: ``serial``, ``by default`` or ``always``.
    identity: str | None = None
    sequence: SequenceClauses = SequenceClauses()
    foreign_keys: tuple[ForeignKeyNode, ...] = ()
    #: Its UNIQUE constraints, which have no keys yet.
    uniques: tuple[CreateIndexNode, ...] = ()


class IndexDef(msgspec.Struct, frozen=True, kw_only=True):
    """A named INDEX clause of a table definition."""

    name: str
    method: str
    columns: tuple[Node, ...]
    options: tuple[tuple[str, Node], ...] = ()


class CreateTableNode(msgspec.Struct, frozen=True, kw_only=True):
    name: tuple[str, ...]
    if_not_exists: bool = False
    columns: tuple[ColumnDef, ...] = ()
    primary_key: tuple[Node, ...] | None = None
    primary_key_name: str | None = None
    checks: tuple[tuple[str | None, Node, str], ...] = ()
    indexes: tuple[IndexDef, ...] = ()
    foreign_keys: tuple[ForeignKeyNode, ...] = ()
    uniques: tuple[CreateIndexNode, ...] = ()
    partitioned_by: tuple[Node, ...] = ()
    clustered_by: Node | None = None
    shards: Node | None = None
    settings: tuple[tuple[str, Node], ...] = ()
    query: Query | None = None
    #: The table in ``(LIKE table)``, and the properties that are copied in addition to its columns.
    like: tuple[str, ...] | None = None
    like_parts: tuple[str, ...] = ()


class CreateViewNode(msgspec.Struct, frozen=True, kw_only=True):
    """CREATE VIEW, with its query both parsed and as SQL text."""

    name: tuple[str, ...]
    query: Query
    text: str
    or_replace: bool = False
    options: tuple[tuple[str, Node], ...] = ()


class CreateMaterializedViewNode(msgspec.Struct, frozen=True, kw_only=True):
    """CREATE MATERIALIZED VIEW. ``table`` has its name and layout, and ``text`` is its query."""

    table: CreateTableNode
    columns: tuple[str, ...]
    text: str
    has_data: bool
    #: From the hint of a dump: the time zone in which the view was created.
    zone: str | None = None


class RefreshMaterializedViewNode(msgspec.Struct, frozen=True, kw_only=True):
    """REFRESH MATERIALIZED VIEW. ``has_data`` is False for WITH NO DATA."""

    name: tuple[str, ...]
    has_data: bool


class DropNode(msgspec.Struct, frozen=True, kw_only=True):
    """A DROP statement. ``kind`` is table, view, materialized view, schema, sequence or type."""

    kind: str
    names: tuple[tuple[str, ...], ...]
    if_exists: bool = False
    cascade: bool = False


class CreateSchemaNode(msgspec.Struct, frozen=True, kw_only=True):
    name: tuple[str, ...]
    if_not_exists: bool = False


class CreateDatabaseNode(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    options: tuple[tuple[str, str], ...] = ()


class DropDatabaseNode(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    if_exists: bool = False


class AnalyzerComponent(msgspec.Struct, frozen=True):
    """A tokenizer or filter of an analyzer. If the statement defines the name itself, the settings include ``type``."""

    name: str
    settings: tuple[tuple[str, Node], ...] = ()


class CreateAnalyzerNode(msgspec.Struct, frozen=True, kw_only=True):
    """CREATE ANALYZER, which defines a text analyzer. None means that the clause was omitted."""

    name: str
    extends: str | None = None
    tokenizer: AnalyzerComponent | None = None
    token_filters: tuple[AnalyzerComponent, ...] | None = None
    char_filters: tuple[AnalyzerComponent, ...] | None = None
    settings: tuple[tuple[str, Node], ...] = ()


class DropAnalyzerNode(msgspec.Struct, frozen=True):
    name: str


#: The clause ``PARTITION (column = value, …)``. It is empty if the statement has none.
PartitionClause = tuple[tuple[str, Node], ...]


class AlterTableNode(msgspec.Struct, frozen=True, kw_only=True):
    """An ALTER TABLE statement with one action.

    ``action`` is add, set, reset, rename, rename_column, drop, drop_constraint, set_default, drop_default, open, close,
    add_check, add_primary_key, set_not_null, drop_not_null, set_type, set_index, owner, add_foreign_key, move, reroute,
    add_unique, replace_primary_key, rename_constraint, validate_constraint or alter_constraint. The last has its
    clauses after the name.
    For reroute, ``names`` holds the command, and ``settings`` holds the shard, node, target and options. For owner,
    ``names`` is empty for CURRENT_USER. For move, it holds the repository, or is empty for LOCAL.
    """

    name: tuple[str, ...]
    action: str
    columns: tuple[ColumnDef, ...] = ()
    settings: tuple[tuple[str, Node], ...] = ()
    names: tuple[str, ...] = ()
    #: The paths of the columns or sub-columns to drop, of the one to alter, or the old and new name.
    paths: tuple[tuple[str, ...], ...] = ()
    #: The ``paths`` that were marked IF EXISTS.
    optional_paths: tuple[tuple[str, ...], ...] = ()
    if_exists: bool = False
    default: tuple[Node, str] | None = None
    partition: PartitionClause = ()
    if_table_exists: bool = False
    #: True for ALTER VIEW and ALTER MATERIALIZED VIEW.
    is_view: bool = False
    #: For add_check, the name, the condition and its source text. For set_type, the type.
    check: tuple[str | None, Node, str] | None = None
    type: TypeName | None = None
    using: Node | None = None
    #: For add_primary_key, the columns. ``names`` has the constraint's name, if it has one.
    key: tuple[Node, ...] = ()
    #: The index of an ADD PRIMARY KEY USING INDEX.
    key_index: str = ""
    #: For replace_primary_key, the DROP CONSTRAINT and the ADD PRIMARY KEY, and each as a statement of its own.
    parts: tuple[AlterTableNode, ...] = ()
    part_texts: tuple[str, ...] = ()
    #: For add_unique, the constraint. With USING INDEX it has no keys, and ``names`` has the index.
    unique: CreateIndexNode | None = None
    foreign_keys: tuple[ForeignKeyNode, ...] = ()
    #: For an add whose columns have UNIQUE constraints, the text of the action without those.
    without_uniques: str = ""
    #: For an add whose columns have foreign keys, the text of the action without those.
    without_foreign_keys: str = ""
    #: False for an add_check with NOT VALID.
    is_valid: bool = True
    #: True for a drop or drop_constraint with CASCADE.
    cascade: bool = False
    #: ALTER TABLE ONLY: existing partitions are not changed.
    is_only: bool = False
    #: The WITH (…) clause after SET or RESET.
    options: tuple[tuple[str, Node], ...] = ()


class OnConflict(msgspec.Struct, frozen=True):
    """The ON CONFLICT clause of an INSERT. ``assignments`` is None for DO NOTHING."""

    columns: tuple[Node, ...]
    assignments: tuple[tuple[Node, Node], ...] | None
    where: Node | None = None
    #: ON CONSTRAINT, instead of columns.
    constraint: str | None = None
    #: The WHERE after the columns, which chooses a partial index.
    target_where: Node | None = None


class LiteralRows(msgspec.Struct, frozen=True):
    """A VALUES list of simple literals, stored by column: int, str (also for non-integer numbers), bool or None."""

    columns: tuple[list[object], ...]
    #: The kinds of literal in each column: i (integer), n (other number, kept as a string), s (string), b (boolean).
    kinds: tuple[frozenset[str], ...]


class LongValues(msgspec.Struct, frozen=True, kw_only=True):
    """A VALUES list that stays in the statement's text, because a tree of it would be too large."""

    source: str
    width: int
    #: The start and end offset of each range of rows, and whether all of its values are simple literals.
    chunks: tuple[tuple[int, int, bool], ...]
    #: The values that have parameters, by their number in the whole list.
    with_parameters: dict[int, Node]


class InsertNode(msgspec.Struct, frozen=True, kw_only=True):
    """An INSERT statement. Without ``query``, ``rows`` and ``long_values``, it inserts DEFAULT VALUES."""

    name: tuple[str, ...]
    columns: tuple[Node, ...] = ()
    query: Query | None = None
    rows: LiteralRows | None = None
    long_values: LongValues | None = None
    conflict: OnConflict | None = None
    #: OVERRIDING SYSTEM VALUE.
    overrides_identity: bool = False
    alias: str | None = None
    returning: tuple[SelectItem, ...] = ()


class UpdateNode(msgspec.Struct, frozen=True, kw_only=True):
    """UPDATE. ``tables`` holds the tables of its FROM clause."""

    name: tuple[str, ...]
    alias: str | None
    assignments: tuple[tuple[Node, Node], ...]
    where: Node | None
    tables: tuple[TableNode, ...] = ()
    returning: tuple[SelectItem, ...] = ()


class DeleteNode(msgspec.Struct, frozen=True, kw_only=True):
    """DELETE or TRUNCATE. ``tables`` holds the tables of a USING clause."""

    name: tuple[str, ...]
    alias: str | None
    where: Node | None
    returning: tuple[SelectItem, ...] = ()
    tables: tuple[TableNode, ...] = ()
    #: TRUNCATE, which also deletes the rows written since the last refresh.
    is_truncate: bool = False
    #: The further tables that a TRUNCATE names, and whether it has CASCADE.
    truncated_too: tuple[tuple[str, ...], ...] = ()
    cascade: bool = False
    restarts_identity: bool = False


class CopyFromNode(msgspec.Struct, frozen=True, kw_only=True):
    name: tuple[str, ...]
    columns: tuple[str, ...] | None
    source: Node
    partition: PartitionClause = ()
    options: tuple[tuple[str, Node], ...] = ()
    returns_summary: bool = False


class CopyToNode(msgspec.Struct, frozen=True, kw_only=True):
    """A COPY TO DIRECTORY of a table, or of ``query`` if that is set. ``columns`` is empty for whole rows."""

    name: tuple[str, ...] = ()
    columns: tuple[Node, ...] = ()
    where: Node | None = None
    query: Query | None = None
    directory: Node
    partition: PartitionClause = ()
    options: tuple[tuple[str, Node], ...] = ()


#: The value of a streaming COPY option: a string, a flag, or column names (``*`` for all).
CopyOption = str | bool | tuple[str, ...]


class CopyStreamNode(msgspec.Struct, frozen=True, kw_only=True):
    """A COPY … FROM STDIN or TO STDOUT of a table, or of a query given by its text."""

    name: tuple[str, ...] = ()
    partition: PartitionClause = ()
    columns: tuple[str, ...] | None = None
    query: str | None = None
    is_from_client: bool = False
    options: tuple[tuple[str, CopyOption], ...] = ()


class UnsupportedCopyNode(msgspec.Struct, frozen=True):
    """An unsupported form of COPY, with the reason to report."""

    reason: str


class TableReference(msgspec.Struct, frozen=True):
    """A table, or a partition of it."""

    name: tuple[str, ...]
    partition: PartitionClause = ()


class RefreshNode(msgspec.Struct, frozen=True):
    tables: tuple[TableReference, ...]


class OptimizeNode(msgspec.Struct, frozen=True):
    tables: tuple[TableReference, ...]
    options: tuple[tuple[str, Node], ...] = ()


class SetStatement(msgspec.Struct, frozen=True, kw_only=True):
    """A SET statement. ``scope`` is session, local, global or global persistent. A value of None means DEFAULT."""

    scope: str
    values: tuple[tuple[str, tuple[Node, ...] | None], ...]


class ResetStatement(msgspec.Struct, frozen=True, kw_only=True):
    """A RESET statement. ``names`` is None for ALL."""

    names: tuple[str, ...] | None
    is_global: bool = False


class ShowStatement(msgspec.Struct, frozen=True, kw_only=True):
    """A SHOW statement. ``kind`` is tables, schemas, columns, create_table, setting or all."""

    kind: str
    name: tuple[str, ...] = ()
    schema: str | None = None
    like: str | None = None
    where: Node | None = None


class TransactionStatement(msgspec.Struct, frozen=True, kw_only=True):
    """A transaction control statement, such as BEGIN, COMMIT or SAVEPOINT."""

    action: str
    name: str | None = None
    isolation: str | None = None
    is_read_only: bool | None = None
    #: True for AND CHAIN, which begins the next block at once.
    is_chained: bool = False
    #: The names of SET CONSTRAINTS, or none for ALL.
    constraints: tuple[tuple[str, ...], ...] = ()


class KillStatement(msgspec.Struct, frozen=True):
    """KILL for one job, or KILL ALL if ``job_id`` is None."""

    job_id: Node | None


class AlterClusterStatement(msgspec.Struct, frozen=True):
    """An ALTER CLUSTER statement. ``action`` is decommission, step_down, retry_failed or gc."""

    action: str
    node: Node | None = None


class DeallocateStatement(msgspec.Struct, frozen=True, kw_only=True):
    """DEALLOCATE or DISCARD. A ``name`` of None means all prepared statements."""

    name: str | None
    discards_session: bool = False
    #: "temporary" or "sequences" for a DISCARD of only those, which keeps the prepared statements.
    only: str | None = None


class DeclareStatement(msgspec.Struct, frozen=True, kw_only=True):
    """DECLARE, which opens a cursor over a query."""

    name: str
    query: Query
    is_scrollable: bool
    is_holdable: bool


class FetchStatement(msgspec.Struct, frozen=True, kw_only=True):
    """FETCH from a cursor, or MOVE if ``is_move`` is set."""

    name: str
    direction: str
    count: int | None
    is_move: bool


class CloseStatement(msgspec.Struct, frozen=True):
    """CLOSE for one cursor, or CLOSE ALL if ``name`` is None."""

    name: str | None


class ExplainStatement(msgspec.Struct, frozen=True, kw_only=True):
    statement: Statement
    #: The SQL of that statement alone.
    text: str = ""
    is_analyze: bool = False
    is_verbose: bool = False
    shows_costs: bool = False
    is_json: bool = False


class TableLocks(msgspec.Struct, frozen=True):
    """What LOCK TABLE asks for. ``mode`` is in lower case."""

    names: tuple[tuple[str, ...], ...]
    mode: str
    is_nowait: bool


class NoOperation(msgspec.Struct, frozen=True):
    """A statement accepted without effect; ``tag`` is its command tag."""

    tag: str
    rowcount: int = 0
    notice: str | None = None
    #: Set for LOCK TABLE, which does have an effect with transactions.
    locks: TableLocks | None = None
    #: If this is set, the statement fails with it under the profile postgres, whose programs rely on its effect.
    refusal: str = ""


class LoginClauses(msgspec.Struct, frozen=True, kw_only=True):
    """LOGIN or NOLOGIN, CONNECTION LIMIT and VALID UNTIL. None stands for a clause that is absent."""

    can_login: bool | None = None
    connection_limit: int | None = None
    valid_until: str | None = None


class CreateRoleNode(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    is_user: bool
    options: tuple[tuple[str, Node], ...] = ()
    login: LoginClauses = LoginClauses()


class AlterRoleNode(msgspec.Struct, frozen=True, kw_only=True):
    """ALTER ROLE or ALTER USER, with the options to set and to reset."""

    name: str
    options: tuple[tuple[str, Node], ...] = ()
    resets: tuple[str, ...] = ()
    resets_all: bool = False
    login: LoginClauses = LoginClauses()


class CreateTokenNode(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    user: str
    valid_until: str | None


class DropTokenNode(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    user: str
    if_exists: bool


class DropRoleNode(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    if_exists: bool


class PrivilegesNode(msgspec.Struct, frozen=True, kw_only=True):
    """A GRANT, DENY or REVOKE (``verb``) of privileges or roles. ``roles`` are the grantees."""

    verb: str
    #: Privileges or roles as written; empty for ALL.
    names: tuple[str, ...]
    #: ``schema``, ``table`` or ``view``; empty for the whole cluster.
    kind: str = ""
    objects: tuple[tuple[str, ...], ...] = ()
    roles: tuple[str, ...]


class SwapTablesNode(msgspec.Struct, frozen=True, kw_only=True):
    """ALTER CLUSTER SWAP TABLE, which exchanges the names of two tables."""

    source: tuple[str, ...]
    target: tuple[str, ...]
    options: tuple[tuple[str, Node], ...] = ()


class CreateRepositoryNode(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    type: str
    settings: tuple[tuple[str, Node], ...] = ()


class AlterRepositoryNode(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    settings: tuple[tuple[str, Node], ...] = ()
    resets: tuple[str, ...] = ()
    action: Literal["change", "forget deletions", "release lost cluster"] = "change"
    #: The ids of the lost clusters, if the statement names any.
    owner_ids: tuple[str, ...] = ()


class DropRepositoryNode(msgspec.Struct, frozen=True):
    name: str


class RuleNode(msgspec.Struct, frozen=True, kw_only=True):
    """A rule of a group. ``query`` is None if ``text`` is PromQL."""

    name: str
    query: Query | None
    text: str
    is_recording: bool = False
    options: tuple[tuple[str, Node], ...] = ()


class RuleStatement(msgspec.Struct, frozen=True, kw_only=True):
    """The ``action`` ``create``, ``alter`` or ``drop`` on the ``kind`` ``rule group``, ``alert`` or ``receiver``."""

    action: str
    kind: str
    name: tuple[str, ...]
    #: True with IF EXISTS or IF NOT EXISTS.
    is_optional: bool = False
    or_replace: bool = False
    options: tuple[tuple[str, Node], ...] = ()
    resets: tuple[str, ...] = ()
    rules: tuple[RuleNode, ...] = ()
    receiver_type: str = ""
    #: The owner of a group that comes from a dump.
    dumped_owner: str = ""


class CreateSnapshotPolicyNode(msgspec.Struct, frozen=True, kw_only=True):
    """A CREATE SNAPSHOT POLICY statement. ``tables`` is None for ALL."""

    name: str
    repository: str
    tables: tuple[TableReference, ...] | None
    options: tuple[tuple[str, Node], ...]
    if_not_exists: bool


class AlterSnapshotPolicyNode(msgspec.Struct, frozen=True, kw_only=True):
    """An ALTER SNAPSHOT POLICY statement with SET, RESET or RUN."""

    name: str
    options: tuple[tuple[str, Node], ...] = ()
    resets: tuple[str, ...] = ()
    requests_run: bool = False


class DropSnapshotPolicyNode(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    if_exists: bool


class CreateSnapshotNode(msgspec.Struct, frozen=True, kw_only=True):
    """A CREATE SNAPSHOT statement. ``tables`` is None for ALL."""

    name: tuple[str, ...]
    tables: tuple[TableReference, ...] | None
    options: tuple[tuple[str, Node], ...] = ()


class DropSnapshotNode(msgspec.Struct, frozen=True):
    name: tuple[str, ...]


class VerifySnapshotNode(msgspec.Struct, frozen=True):
    name: tuple[str, ...]


class RestoreSnapshotNode(msgspec.Struct, frozen=True, kw_only=True):
    """A RESTORE SNAPSHOT statement.

    ``sections`` are as written, including ALL and METADATA, or empty if ``tables`` is set.
    """

    name: tuple[str, ...]
    sections: tuple[str, ...] = ()
    tables: tuple[TableReference, ...] = ()
    options: tuple[tuple[str, Node], ...] = ()


class PublicationNode(msgspec.Struct, frozen=True, kw_only=True):
    """A CREATE PUBLICATION, or an ALTER PUBLICATION that changes the tables. ``tables`` is None for all tables."""

    name: str
    action: Literal["create", "add", "drop", "set"]
    tables: tuple[tuple[str, ...], ...] | None


class CreateSubscriptionNode(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    connection: Node
    publications: tuple[str, ...]
    options: tuple[tuple[str, Node], ...] = ()


class AlterSubscriptionNode(msgspec.Struct, frozen=True, kw_only=True):
    """ALTER SUBSCRIPTION … ENABLE or DISABLE."""

    name: str
    is_enabled: bool


class DropReplicationNode(msgspec.Struct, frozen=True, kw_only=True):
    """A DROP PUBLICATION or DROP SUBSCRIPTION. ``kind`` is publication or subscription."""

    kind: str
    name: str
    if_exists: bool


class ReadPublicationNode(msgspec.Struct, frozen=True):
    """READ PUBLICATION, a statement of logical replication whose argument is the request."""

    request: Node


ChangeNode = InsertNode | UpdateNode | DeleteNode


class MergeBranch(msgspec.Struct, frozen=True, kw_only=True):
    """A WHEN [NOT] MATCHED branch of a MERGE.

    ``action`` is insert, update, delete or nothing. ``columns`` and ``values`` are what it writes.
    """

    is_matched: bool
    condition: Node | None
    action: str
    columns: tuple[Node, ...] = ()
    values: tuple[Node, ...] = ()


class MergeNode(msgspec.Struct, frozen=True, kw_only=True):
    name: tuple[str, ...]
    alias: str | None
    source: TableNode
    on: Node
    branches: tuple[MergeBranch, ...]


class ModifyingWithItem(msgspec.Struct, frozen=True):
    """A data-modifying WITH item, such as ``name AS (DELETE … RETURNING …)``."""

    name: str
    columns: tuple[str, ...]
    change: ChangeNode


class WithNode(msgspec.Struct, frozen=True):
    """A statement with a WITH clause, in which an item or the main statement changes rows."""

    items: tuple[WithItem | ModifyingWithItem, ...]
    is_recursive: bool
    statement: Query | ChangeNode | MergeNode


class RoutineNode(msgspec.Struct, frozen=True, kw_only=True):
    """DO, or with a ``name``, CREATE FUNCTION of a temporary function in PL/pgSQL with these OUT parameters."""

    body: Block
    name: str = ""
    parameters: tuple[tuple[str, TypeName], ...] = ()
    or_replace: bool = False
    source_chars: int = 0
    #: The error of the first step whose SQL is not supported, if there is one.
    refusal: str = ""


class ScriptNode(msgspec.Struct, frozen=True):
    """A statement that expands to several, given by their texts, such as ``DROP TABLE a, b``.

    ``are_independent`` means that none of them depends on an earlier one.
    """

    tag: str
    texts: tuple[str, ...]
    are_independent: bool = True


class IndexKeyNode(msgspec.Struct, frozen=True, kw_only=True):
    """The text of a column or expression in CREATE INDEX. ``modifiers`` has its collation and operator class as SQL."""

    text: str
    modifiers: str = ""
    is_descending: bool = False
    nulls_first: bool | None = None


class CreateIndexNode(msgspec.Struct, frozen=True, kw_only=True):
    """A CREATE INDEX or a UNIQUE constraint. The name and the text of the condition are empty if it has none."""

    name: str
    #: Empty for a constraint, whose statement names the table.
    table: tuple[str, ...] = ()
    method: str = "btree"
    keys: tuple[IndexKeyNode, ...] = ()
    included: tuple[str, ...] = ()
    options: tuple[tuple[str, str], ...] = ()
    condition: str = ""
    if_not_exists: bool = False
    is_unique: bool = False
    nulls_are_equal: bool = False
    deferral: str = ""
    #: For the constraint of a column, the index of its first token and the offset of what follows it.
    span: tuple[int, int] | None = None


class ChangeIndexNode(msgspec.Struct, frozen=True, kw_only=True):
    """A DROP INDEX, ALTER INDEX … RENAME, COMMENT ON INDEX or REINDEX, which their command tags tell apart."""

    tag: str
    name: tuple[str, ...]
    #: The new name or the comment.
    text: str = ""
    #: True for REINDEX TABLE, which has the name of a table.
    is_table: bool = False
    cascade: bool = False
    if_exists: bool = False


class CommentNode(msgspec.Struct, frozen=True, kw_only=True):
    """A COMMENT ON a table, view or column."""

    name: tuple[str, ...]
    column: str | None
    text: str


class PrepareNode(msgspec.Struct, frozen=True, kw_only=True):
    """PREPARE, with the declared parameter types and the SQL text of the statement."""

    name: str
    types: tuple[TypeName, ...]
    text: str


class ExecuteNode(msgspec.Struct, frozen=True, kw_only=True):
    """EXECUTE of a prepared statement."""

    name: str
    arguments: tuple[Node, ...]


class SequenceNode(msgspec.Struct, frozen=True, kw_only=True):
    """A statement about a sequence, whose ``action`` is create, restart, retype, rename or own.

    ``is_optional`` means IF [NOT] EXISTS, and ``owner`` is the qualified name of the owning column.
    """

    action: str
    name: tuple[str, ...]
    clauses: SequenceClauses
    is_optional: bool = False
    owner: tuple[str, ...] = ()


class CreateTypeNode(msgspec.Struct, frozen=True, kw_only=True):
    """A CREATE TYPE statement. An enum has ``labels``, and a composite type has ``attributes``."""

    name: tuple[str, ...]
    labels: tuple[str, ...] | None = None
    attributes: tuple[tuple[str, TypeName], ...] = ()


class RenameTypeNode(msgspec.Struct, frozen=True, kw_only=True):
    name: tuple[str, ...]
    new_name: str


class AddLabelNode(msgspec.Struct, frozen=True, kw_only=True):
    """An ALTER TYPE … ADD VALUE, which adds a label before or after ``neighbour``."""

    name: tuple[str, ...]
    label: str
    if_not_exists: bool
    neighbour: str | None
    is_before: bool


class FunctionNode(msgspec.Struct, frozen=True, kw_only=True):
    """A CREATE FUNCTION or CREATE AGGREGATE, or the corresponding DROP if there is no ``result``.

    ``is_optional`` means OR REPLACE for CREATE, and IF EXISTS for DROP.
    """

    name: tuple[str, ...]
    parameters: tuple[TypeName, ...]
    is_aggregate: bool
    is_optional: bool
    result: TypeName | None = None
    language: str = ""
    source: str = ""


class ForeignNode(msgspec.Struct, frozen=True, kw_only=True):
    """A statement about a foreign server, user mapping, foreign table or foreign schema, as given by ``kind``.

    ``action`` is ``create``, ``alter``, ``drop`` or ``import``. ``names`` are the objects' names; for an import they
    are the remote schema, the local schema and the tables. ``is_optional`` means IF [NOT] EXISTS, or LIMIT TO for an
    import.
    """

    action: str
    kind: str
    names: tuple[tuple[str, ...], ...]
    is_optional: bool = False
    #: The server's name. For CREATE SERVER, the foreign data wrapper.
    server: str = ""
    columns: tuple[tuple[str, TypeName], ...] = ()
    #: Each option is (``add``, ``set`` or ``drop``; name; value).
    options: tuple[tuple[str, str, str], ...] = ()
    cascade: bool = False


class CreateBlobTableNode(msgspec.Struct, frozen=True):
    table: CreateTableNode


ReplicationStatement = (
    PublicationNode | CreateSubscriptionNode | AlterSubscriptionNode | DropReplicationNode | ReadPublicationNode
)
SnapshotPolicyStatement = CreateSnapshotPolicyNode | AlterSnapshotPolicyNode | DropSnapshotPolicyNode
DdlStatement = (
    CreateTableNode
    | CreateViewNode
    | CreateMaterializedViewNode
    | RefreshMaterializedViewNode
    | CreateSchemaNode
    | CreateDatabaseNode
    | DropDatabaseNode
    | DropNode
    | CreateAnalyzerNode
    | DropAnalyzerNode
    | AlterTableNode
    | SwapTablesNode
    | RefreshNode
    | OptimizeNode
    | SequenceNode
    | FunctionNode
    | ForeignNode
    | CreateBlobTableNode
    | CreateTypeNode
    | AddLabelNode
    | RenameTypeNode
    | CommentNode
    | CreateIndexNode
    | ChangeIndexNode
)
RoleStatement = CreateRoleNode | AlterRoleNode | DropRoleNode | CreateTokenNode | DropTokenNode | PrivilegesNode
SnapshotStatement = (
    CreateRepositoryNode
    | AlterRepositoryNode
    | DropRepositoryNode
    | CreateSnapshotNode
    | DropSnapshotNode
    | VerifySnapshotNode
    | RestoreSnapshotNode
)
SessionStatement = (
    SetStatement
    | ResetStatement
    | TransactionStatement
    | KillStatement
    | AlterClusterStatement
    | DeallocateStatement
    | FetchStatement
    | CloseStatement
    | UnsupportedCopyNode
    | NoOperation
    | ScriptNode
    | PrepareNode
    | ExecuteNode
)
Statement = (
    Query
    | InsertNode
    | UpdateNode
    | DeleteNode
    | CopyFromNode
    | CopyToNode
    | CopyStreamNode
    | RoutineNode
    | ShowStatement
    | DeclareStatement
    | ExplainStatement
    | RuleStatement
    | SnapshotPolicyStatement
    | MergeNode
    | WithNode
    | ReplicationStatement
    | DdlStatement
    | RoleStatement
    | SnapshotStatement
    | SessionStatement
)


class ParsedStatement(msgspec.Struct, frozen=True):
    """A statement's source text and syntax tree. ``parameters`` is the highest ``$n``, or the number of ``?``."""

    text: str
    tree: Statement
    parameters: int = 0
    #: See :attr:`Cursor.unenforced`.
    unenforced: tuple[str, ...] = ()
    #: See :attr:`Cursor.new_syntax`.
    new_syntax: tuple[str, ...] = ()
    #: See :attr:`Cursor.collations`.
    collations: tuple[str, ...] = ()
    #: See :attr:`CompiledStatement.parameter_places`.
    parameter_places: tuple[tuple[int, int, int], ...] = ()
