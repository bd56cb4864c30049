"""Analyzes UNIQUE constraints and CREATE UNIQUE INDEX, and decides whether their table needs a single shard.

With ``unenforced = notice`` nothing here fails a statement. An index that cannot be enforced is recorded as such, and
one that cannot even be defined is left out. :mod:`cratepy.statements.session.unique_constraints` checks existing rows.

Equal keys have to meet on one shard (:mod:`cratepy.model.catalog.unique_placement`). ``CREATE TABLE users (id int
PRIMARY KEY, email text UNIQUE)`` is routed by ``id``, so it gets one shard and a notice. If the statement asks for
several shards, it fails instead.

The checks of that placement mean the following:

- ``has_routing_columns``: the index includes the routing and partition columns.
- ``follows_routing``: its keys also decide the partition and the shard, so it holds with any number of shards.
- ``is_one_shard_enough``: it would hold if the table, or each partition, had one shard.
- ``can_enforce``: it holds with the shards that the table has now.
- ``has_one_text``: equal values of a column always give the same row id. The floats 0 and -0 do not.

``context.accepts_unenforced_unique`` is True with ``unenforced = notice``. A new index is *verified* once the older
rows have been checked. The job that does this finds the index by its ``constraint_id``.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from cratepy.errors import (
    CrateError,
    OperationOnInaccessibleRelation,
    RelationAlreadyExists,
    ResourceUnknown,
    SQLParseError,
    UnsupportedFeature,
)
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.foreign_keys import list_foreign_keys
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.index_text import IndexPrinter, list_indexes
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.row_placement import has_one_text
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.catalog.unique_placement import (
    can_enforce,
    describe_remedies,
    describe_scattering,
    describe_single_shard,
    follows_routing,
    has_routing_columns,
    is_implied_by_key,
    is_one_shard_enough,
)
from cratepy.model.cluster.commands import ChangeTable
from cratepy.model.cluster.index_names import list_taken_names
from cratepy.model.cluster.machines import DEFAULT_SHARDS_MIN, choose_default_shards
from cratepy.model.cluster.partitions import partitions_of
from cratepy.model.plan.plans import CommandPlan, NoOperationPlan, Plan, RewritePlan, ScriptPlan, UniquePlan
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.index_definitions import define_index, with_index
from cratepy.sql.analyze.ddl.subcolumn_constraints import walk_declarations
from cratepy.sql.parse.statement_tree import AlterTableNode, ColumnDef, CreateIndexNode, CreateTableNode, IndexKeyNode


def with_unique_constraints(context: Context, table: TableDefinition, node: CreateTableNode) -> TableDefinition:
    """Return a new table with the constraints of its statement, and with one shard if they need that."""
    key = tuple(IndexKeyNode(text=_quote_path(path)) for path in table.primary_key)
    for written in _without_repetitions([*list_column_uniques(node.columns), *node.uniques]):
        # An unnamed constraint that only repeats the primary key needs no index.
        if written.keys == key and not written.name and all(has_one_text(table, path) for path in table.primary_key):
            continue
        # Earlier releases accepted a constraint with the whole primary key in any session, since it holds anyway.
        is_implied = bool(key) and set(key) <= set(written.keys)
        with contextlib.suppress(CrateError) if is_implied else _tolerate_errors(context):
            table = with_index(table, _define(context, table, written))
    return _place_table(context, table)


def _place_table(context: Context, table: TableDefinition) -> TableDefinition:
    """Return a new or rewritten table with one shard if its unique indexes need that and may have it."""
    for index in table.unique_indexes:
        if not _check_placement(context, table, index):
            table = with_index(table, replace(index, is_enforced=False))
        elif not can_enforce(table, index) and is_one_shard_enough(table, index):
            context.notices.append(describe_single_shard(table, index))
            table = replace(table, shards=1)
    return table


def shrink_for_indexes(context: Context, table: TableDefinition, plan: RewritePlan) -> RewritePlan:
    """Return the rewrite that drops a table's primary key, with one shard if an index has relied on that key."""
    target = plan.target
    if table.partitioned_by or not _may_shrink(context, table):
        return plan  # The master refuses the change if an index could not be enforced.
    for index in target.unique_indexes:
        if not can_enforce(target, index) and not has_routing_columns(target, index):
            context.notices.append(describe_single_shard(target, index))
            return replace(plan, target=replace(target, shards=1), new_indexes=(index.number,))
    return plan


def create_unique_index(context: Context, node: CreateIndexNode) -> Plan:
    """Analyze CREATE UNIQUE INDEX."""
    with _tolerate_errors(context):
        if context.session.is_read_only and context.accepts_unenforced_unique:
            raise UnsupportedFeature("the transaction is read-only")
        table = context.catalog.table(node.table, "ALTER")
        if node.if_not_exists and node.name in list_taken_names(context.catalog.state, table.name.schema):
            return _skip_existing(context, table, node.name)
        return _plan_index(context, table, node)
    return NoOperationPlan()  # An error has become a warning.


def add_unique(
    context: Context, node: AlterTableNode, table: TableDefinition
) -> CommandPlan | UniquePlan | NoOperationPlan:
    """Analyze ALTER TABLE … ADD UNIQUE."""
    assert node.unique is not None
    # This is the name after USING INDEX.
    if node.names:
        return _adopt_index(context, table, node.names[0], node.unique)
    with _tolerate_errors(context):
        return _plan_index(context, table, node.unique)
    return NoOperationPlan()  # An error has become a warning.


def with_new_constraints(context: Context, plan: RewritePlan, constraints: Sequence[CreateIndexNode]) -> RewritePlan:
    """Return the rewrite of an ADD COLUMN … UNIQUE, which brings the columns, constraints and single shard at once."""
    target, numbers = plan.target, []
    for written in _without_repetitions(constraints):
        index = replace(_define(context, target, written), constraint_id=context.new_uuid())
        target = with_index(target, index)
        numbers.append(index.number)
    return replace(plan, target=_place_table(context, target), new_indexes=tuple(numbers))


def add_unique_columns(context: Context, node: AlterTableNode, target: TableDefinition) -> ScriptPlan:
    """Plan ADD COLUMN … UNIQUE as statements that add the columns, which ``target`` has, and then each constraint.

    Unlike one rewrite, they can keep a column whose constraint is not enforced, or extend the primary key first.
    """
    head, texts = f"ALTER TABLE {quoted_name(target.name.schema, target.name.name)}", [node.without_uniques]
    for written in _without_repetitions(list_column_uniques(node.columns)):
        with _tolerate_errors(context):
            index = _define(context, target, written)
            _check_placement(context, target, index)
            target = with_index(target, index)
            clause = IndexPrinter(context.is_postgres).format_constraint(index, has_options=True)
            texts.append(f"ADD CONSTRAINT {quoted_name(index.name)} {clause}")
    drops = (f"DROP COLUMN {_quote_path(subcolumn_path(column.name, *column.path))}" for column in node.columns)
    return ScriptPlan(
        texts=tuple(f"{head} {text}" for text in texts), are_independent=False, undo=f"{head} {', '.join(drops)}"
    )


def list_column_uniques(columns: Sequence[ColumnDef]) -> list[CreateIndexNode]:
    """Return the constraints that columns and sub-columns declare, each with its key."""
    return [
        replace(written, keys=(IndexKeyNode(text=_quote_path(path)),))
        for path, column in walk_declarations(columns)
        for written in column.uniques
    ]


def check_index_name(context: Context, table: TableDefinition, name: str) -> None:
    """Raise RelationAlreadyExists if a relation of the schema, or a constraint of the table, has this name."""
    state, schema = context.catalog.state, table.name.schema
    if name in _list_own_names(table) or name in list_taken_names(state, schema, without_table=table.name):
        raise RelationAlreadyExists(f'relation "{name}" already exists')


def _list_own_names(table: TableDefinition) -> list[str]:
    indexes = (index.name.name for index in list_indexes(table))
    return [
        table.name.name,
        *indexes,
        *(check.name for check in table.checks),
        *(key.name for key in list_foreign_keys(table)),
    ]


def _quote_path(path: str) -> str:
    name, keys = split_path(path)
    return quoted_name(name) + "".join(f"[{quote_literal(key)}]" for key in keys)


def _without_repetitions(constraints: Sequence[CreateIndexNode]) -> list[CreateIndexNode]:
    """Return one of each group of equal constraints of a statement, with the first name, as PostgreSQL does."""
    found: dict[CreateIndexNode, CreateIndexNode] = {}
    for written in constraints:
        meaning = replace(written, name="", span=None)
        if meaning not in found or not found[meaning].name:
            found[meaning] = written
    return list(found.values())


@contextlib.contextmanager
def _tolerate_errors(context: Context) -> Iterator[None]:
    """Turn an error into a warning if the session accepts constraints that are not enforced."""
    try:
        yield
    except CrateError as error:
        if not context.accepts_unenforced_unique:
            raise
        context.catalog.note_tolerated(error)
        context.notices.append(WarningText(f"UNIQUE is not enforced: {error.message}"))


def _define(context: Context, table: TableDefinition, node: CreateIndexNode) -> SortedIndexDefinition:
    """Return a new unique index. A session that tolerates a name which is taken gets a generated one."""
    context.require("A unique constraint")
    if not context.accepts_unenforced_unique:
        check_index_name(context, table, node.name)
        # Only CREATE INDEX names its table, and it may repeat a column.
        if not node.table and len(set(node.keys)) < len(node.keys):
            raise SQLParseError("a column appears twice in a unique constraint")
    index = define_index(context, table, replace(node, name="") if node.name in _list_own_names(table) else node)
    if node.name and index.name != node.name:
        context.notices.append(f'relation "{node.name}" already exists, so the constraint is named "{index.name}"')
    if index.deferral:
        context.notices.append(f'the constraint "{index.name}" is checked with each write, and cannot be deferred')
    return index


def _plan_index(
    context: Context, table: TableDefinition, node: CreateIndexNode
) -> CommandPlan | UniquePlan | NoOperationPlan:
    """Return the plan that adds a unique index to a table which may have rows."""
    if context.accepts_unenforced_unique and any(
        index.is_unique and index.name == node.name for index in table.sorted_indexes
    ):
        return _skip_existing(context, table, node.name)
    index = _define(context, table, node)
    if not _check_placement(context, table, index):
        return _plan_change(table, replace(index, is_enforced=False))
    if is_implied_by_key(table, index):
        return _plan_change(table, index)
    if table.partitioned_by and not can_enforce(table, index) and _may_have_one_shard(context, table, index):
        context.notices.append(describe_single_shard(table, index))
        table = replace(table, shards=1)
    changed = with_index(table, replace(index, constraint_id=context.new_uuid()))
    return UniquePlan(command=ChangeTable(definition=changed), accepts_unenforced=context.accepts_unenforced_unique)


def _skip_existing(context: Context, table: TableDefinition, name: str) -> UniquePlan | NoOperationPlan:
    """Return the plan for a name that is taken. An index that is still being added may yet fail, so it is awaited."""
    if any(index.name == name and not table.is_verified(index) for index in table.unique_indexes):
        return UniquePlan(
            command=ChangeTable(definition=table), accepts_unenforced=context.accepts_unenforced_unique, is_waiting=True
        )
    _check_enforced(context, table, name)
    return NoOperationPlan(notice=f'relation "{name}" already exists, skipping')


def _check_enforced(context: Context, table: TableDefinition, name: str) -> None:
    """Raise UnsupportedFeature if a statement relies on a unique index that is only recorded."""
    if not context.accepts_unenforced_unique and any(
        index.name == name and not index.is_enforced for index in table.sorted_indexes
    ):
        raise UnsupportedFeature(f'UNIQUE "{name}" exists, but is not enforced. Drop it, and add it again')


def _plan_change(table: TableDefinition, index: SortedIndexDefinition) -> CommandPlan:
    return CommandPlan(command=ChangeTable(definition=with_index(table, index)))


def _adopt_index(context: Context, table: TableDefinition, name: str, node: CreateIndexNode) -> CommandPlan:
    """Return the plan of ADD UNIQUE USING INDEX, which turns a unique index into a constraint."""
    index = find_adoptable_index(context, table, name)
    if node.name != name:
        check_index_name(context, table, node.name)
    return _plan_change(table, replace(index, name=node.name or name, is_constraint=True, deferral=node.deferral))


def find_adoptable_index(context: Context, table: TableDefinition, name: str) -> SortedIndexDefinition:
    """Return the index that a constraint names with USING INDEX. Raise an error unless it can become one."""
    index = next((index for index in table.sorted_indexes if index.name == name), None)
    if index is None:
        raise ResourceUnknown(f'index "{name}" does not exist on table "{table.name.name}"')
    obstacles = {
        "is not a unique index": not index.is_unique,
        "is already associated with a constraint": index.is_constraint,
        "is not valid yet": not table.is_verified(index),
        "is a partial index": index.condition is not None,
        "contains expressions": any(key.expression for key in index.keys),
        "does not have the default order": any(
            key.is_descending or key.nulls_first or key.modifiers for key in index.keys
        ),
    }
    for obstacle, applies in obstacles.items():
        if applies:
            raise OperationOnInaccessibleRelation(f'index "{name}" {obstacle}')
    _check_enforced(context, table, name)
    return index


def _check_placement(context: Context, table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if an index can be enforced, if need be with one shard. Otherwise raise an error, or warn."""
    shards = max(table.shards, (table.running_resize or table).shards)
    if table.materialized is not None:
        reason = "the query of a materialized view decides its rows. Create an index that is not unique"
    elif follows_routing(table, index) or _may_have_one_shard(context, table, index):
        return True
    elif has_routing_columns(table, index):
        context.notices.append(WarningText(describe_scattering(table, index)))
        return True
    else:
        layout = "is partitioned" if table.partitioned_by else f"has {shards} shards"
        reason = (
            f"{table.name} {layout}, and equal values could be on different shards. {describe_remedies(table, index)}"
        )
    if not context.accepts_unenforced_unique:
        raise UnsupportedFeature(f'UNIQUE "{index.name}" cannot be enforced: {reason}')
    context.notices.append(WarningText(f'UNIQUE "{index.name}" is not enforced: {reason}'))
    return False


def _may_have_one_shard(context: Context, table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if a table, or each of its partitions, has one shard or may be given one for an index."""
    if not table.partitioned_by:
        shards = max(table.shards, (table.running_resize or table).shards)
        return shards == 1 or has_routing_columns(table, index) or _may_shrink(context, table)
    state = context.catalog.state
    partitions = (state.tables[uuid].definition for uuid in partitions_of(state, table.uuid).by_oid.values())
    return is_one_shard_enough(table, index) and all(
        partition.shards == (partition.running_resize or partition).shards == 1 for partition in partitions
    )


def _may_shrink(context: Context, table: TableDefinition) -> bool:
    """Return True if no statement named the number of shards. Without a record, a default number counts as unnamed."""
    if table.has_named_shards is None:
        defaults = (DEFAULT_SHARDS_MIN, choose_default_shards(context.catalog.state.nodes.values()))
        # A table with former identities has been resized or rewritten, so its number may have been chosen.
        return table.shards in defaults and not table.formerly
    return not table.has_named_shards
