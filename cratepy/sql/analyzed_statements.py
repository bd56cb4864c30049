"""Defines the analyzed statements, which the analyzer hands to the planner.

Every name is resolved and every expression is typed, but nothing is decided yet about where rows are read or how
operators are distributed. A statement that needs no query is already a finished plan (:class:`AnalyzedDirect`).

In a query, column ids are unique numbers. In an INSERT, UPDATE or DELETE, the columns of the target table have their
oids as ids, and its system columns have :data:`cratepy.model.catalog.schema.SYSTEM_COLUMN_IDS`. Anything else that the
statement computes, such as a subquery in SET, has an id above all of these. The ``find`` query of an UPDATE or DELETE
returns ``_id``, ``_seq_no`` and ``_primary_term``, then every column that the statement's expressions read.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.sequences import SequenceDefinition
from cratepy.model.cluster.commands import CreateTable
from cratepy.model.plan.advisory_calls import ADVISORY_CALLS
from cratepy.model.plan.plans import ChangeHistoryPlan, CopyFromPlan, CopyToPlan, InsertPlan, Plan, Recheck
from cratepy.model.plan.relations import ColumnOrigin, Item, OutputColumn, Project, Relation
from cratepy.model.plan.row_conversions import RowUpdate
from cratepy.model.plan.row_locks import LockInput
from cratepy.model.settings.access_paths import PathNotes
from cratepy.types.data_types import BIGINT, BOOLEAN, TEXT, TIMESTAMPTZ, DataType
from cratepy.types.display_scales import Scales

#: CrateDB's messages (``VersioningValidationException``) for misuse of version columns in an UPDATE or DELETE.
SEQ_NO_USAGE: Final = (
    '"_seq_no" and "_primary_term" columns can only be used together in the '
    "WHERE clause with equals comparisons and if "
    "there are also equals comparisons on primary key columns"
)
VERSION_USAGE: Final = (
    '"_version" column can only be used in the WHERE clause with equals comparisons and there must be also equals '
    "comparisons on primary key columns"
)


#: For each function: its parameter types, the number of required arguments, and its result type.
#: The parameters of an advisory lock depend on the call.
SESSION_CALLS: Final[dict[str, tuple[tuple[str, ...], int, DataType]]] = {
    "nextval": (("regclass",), 1, BIGINT),
    "setval": (("regclass", "bigint", "boolean"), 2, BIGINT),
    "set_config": (("text", "text", "boolean"), 3, TEXT),
    "pg_cancel_backend": (("integer",), 1, BOOLEAN),
    "pg_terminate_backend": (("integer", "bigint"), 1, BOOLEAN),
    "pg_stat_statements_reset": (("bigint", "bigint", "bigint"), 0, TIMESTAMPTZ),
    **{name: ((), 0, TEXT if call.is_void else BOOLEAN) for name, call in ADVISORY_CALLS.items()},
}


class AnalyzedQuery(msgspec.Struct, frozen=True, kw_only=True):
    """An analyzed query.

    ``columns`` is the output in the client's order; ids may repeat, as in ``SELECT a, a``. ``relation`` produces
    exactly these columns. ``tables`` has the uuids of the user tables that are read.
    """

    relation: Relation
    columns: tuple[OutputColumn, ...]
    tables: tuple[str, ...] = ()
    #: The display scales of each column, or nothing if no column has any.
    scales: tuple[Scales, ...] = ()
    #: The origin of each column, or nothing if the rows do not go to a client.
    origins: tuple[ColumnOrigin, ...] = ()
    #: The tables whose scans have to see every write, even if their automatic refresh is off.
    fresh_tables: tuple[str, ...] = ()
    #: The tables that the statement has begun to write when this query runs. Reads by key would show it those writes.
    written_tables: tuple[str, ...] = ()


class AnalyzedLocking(msgspec.Struct, frozen=True, kw_only=True):
    """An analyzed query with a locking clause. It has the fields of RowLocking, and the search for its candidates."""

    #: The clause, for errors.
    name: str
    candidates: Relation
    recheck: Relation
    inputs: tuple[LockInput, ...]
    is_ordered: bool
    bounds: Project | None = None
    outer_values: Relation | None = None
    columns: tuple[OutputColumn, ...] = ()
    #: True for a subquery in FROM, which locks only the rows that pass its reader's conditions, unlike a WITH query.
    takes_conditions: bool = False


class AnalyzedInsert(msgspec.Struct, frozen=True, kw_only=True):
    """An analyzed INSERT. The planner fills in ``plan.query`` from ``query``, if any. ``columns`` is for RETURNING."""

    plan: InsertPlan
    query: AnalyzedQuery | None
    columns: tuple[OutputColumn, ...] | None
    #: What becomes ``plan.conflict.query``.
    conflict_query: AnalyzedQuery | None = None


class AnalyzedCreateTableAs(msgspec.Struct, frozen=True, kw_only=True):
    """An analyzed CREATE TABLE AS: the command that creates the table, and the INSERT that fills it."""

    command: CreateTable
    insert: AnalyzedInsert


class AnalyzedUpdate(msgspec.Struct, frozen=True, kw_only=True):
    """An analyzed UPDATE. It has the fields of UpdatePlan, but ``find`` is not yet planned as a query or key lookup."""

    table_uuid: str
    table: RelationName
    find: AnalyzedQuery
    recheck: Recheck = Recheck()
    recheck_query: AnalyzedQuery | None = None
    assignments: tuple[Item, ...]
    defaults: tuple[Item, ...] = ()
    generated: tuple[Item, ...]
    checks: tuple[Item, ...]
    returning: tuple[Item, ...]
    expects_version: bool
    columns: tuple[OutputColumn, ...] | None
    drawn: tuple[tuple[int, SequenceDefinition], ...] = ()
    moves_rows: bool = False
    returns_old_ids: bool = False
    #: Set if the statement changes primary keys without a transaction, which a rewrite of the table has to do.
    key_update: RowUpdate | None = None


class AnalyzedDelete(msgspec.Struct, frozen=True, kw_only=True):
    """An analyzed DELETE. It has the fields of DeletePlan, but ``find`` is not yet planned as a query or key lookup."""

    table_uuid: str
    table: RelationName
    find: AnalyzedQuery
    recheck: Recheck = Recheck()
    recheck_query: AnalyzedQuery | None = None
    returning: tuple[Item, ...]
    expects_version: bool
    refreshes: bool = False
    columns: tuple[OutputColumn, ...] | None


class AnalyzedHistoryChange(msgspec.Struct, frozen=True, kw_only=True):
    """An analyzed change of a rollup's expired rows. The planner fills in ``plan.write`` from ``write``."""

    plan: ChangeHistoryPlan
    write: AnalyzedInsert | AnalyzedDelete


AnalyzedStep = AnalyzedQuery | AnalyzedInsert | AnalyzedUpdate | AnalyzedDelete


class AnalyzedMultiStep(msgspec.Struct, frozen=True, kw_only=True):
    """An analyzed multi-step write (MERGE or a data-modifying WITH). It has the fields of ChainPlan."""

    steps: tuple[AnalyzedStep, ...]
    first_parameter: int
    merge: int | None = None
    rematch: AnalyzedQuery | None = None


class AnalyzedSessionCalls(msgspec.Struct, frozen=True, kw_only=True):
    """An analyzed query with calls that the session evaluates. It has the fields of SessionCallsPlan."""

    query: AnalyzedQuery
    calls: tuple[tuple[int, str], ...]


class AnalyzedCopyFrom(msgspec.Struct, frozen=True, kw_only=True):
    """An analyzed COPY FROM: its plan, and its result columns, or None if it returns no rows."""

    plan: CopyFromPlan
    columns: tuple[OutputColumn, ...] | None


class AnalyzedCopyTo(msgspec.Struct, frozen=True, kw_only=True):
    """An analyzed COPY TO. The planner fills in ``plan.query`` from ``query``."""

    plan: CopyToPlan
    query: AnalyzedQuery


class AnalyzedExplain(msgspec.Struct, frozen=True, kw_only=True):
    """An analyzed EXPLAIN of a query, or of another statement that has a plan to show."""

    statement: AnalyzedStatement
    #: The SQL of that statement alone.
    text: str = ""
    is_verbose: bool = False
    is_analyze: bool = False
    #: The command tag of ``statement``.
    tag: str = ""
    shows_costs: bool = False
    #: True if a view hides rows from the user, so that no figure may be shown which counts them.
    has_hidden_rows: bool = False
    is_json: bool = False


class AnalyzedDeclare(msgspec.Struct, frozen=True, kw_only=True):
    """An analyzed DECLARE … CURSOR FOR query."""

    name: str
    query: AnalyzedQuery
    is_scrollable: bool = False
    is_holdable: bool = False


class AnalyzedDirect(msgspec.Struct, frozen=True, kw_only=True):
    """A statement whose plan is finished after analysis, so that the planner has nothing to do.

    ``columns`` is None if there is no result set. ``tag`` is the command tag, as in CompiledStatement.
    """

    plan: Plan
    columns: tuple[OutputColumn, ...] | None
    tag: str


AnalyzedStatement = (
    AnalyzedQuery
    | AnalyzedInsert
    | AnalyzedCreateTableAs
    | AnalyzedUpdate
    | AnalyzedDelete
    | AnalyzedHistoryChange
    | AnalyzedMultiStep
    | AnalyzedSessionCalls
    | AnalyzedCopyFrom
    | AnalyzedCopyTo
    | AnalyzedExplain
    | AnalyzedDeclare
    | AnalyzedDirect
)


class Analysis(msgspec.Struct, frozen=True, kw_only=True):
    """The result of analyzing a statement.

    ``parameter_types`` has the declared or inferred type of every parameter. ``is_cacheable`` is False if the statement
    contains something that is valid only now, such as a folded ``regclass`` or a fresh uuid. ``reads_catalog`` is True
    if a function in it needs the relations of the cluster state.
    """

    statement: AnalyzedStatement
    parameter_types: tuple[DataType, ...]
    tag: str
    raw_parameters: frozenset[int] = frozenset()
    key_parameters: dict[int, str] = {}
    numeric_keys: dict[int, DataType] = {}
    lossy_parameters: dict[int, DataType] = {}
    rounded_parameters: dict[int, DataType] = {}
    may_overflow: bool = False
    search_parameters: tuple[int, ...] = ()
    is_cacheable: bool = True
    reads_catalog: bool = False
    calls_user_functions: bool = False
    notices: tuple[str, ...] = ()
    #: The queries that the statement's MaterializedScans read, by their numbers.
    materialized: tuple[Relation, ...] = ()
    #: Those of them that lock their rows.
    lockings: dict[int, AnalyzedLocking] = {}
    path_notes: PathNotes = {}
    #: True if the statement meets rows that its user may not read.
    has_hidden_rows: bool = False
    may_fail_on_hidden_rows: bool = False
    filtered_relations: tuple[RelationName, ...] = ()


def wrap_plan(plan: Plan, tag: str) -> tuple[AnalyzedStatement, str]:
    """Wrap a finished plan as an analyzed statement, and return it with the command tag."""
    return AnalyzedDirect(plan=plan, columns=None, tag=tag), tag
