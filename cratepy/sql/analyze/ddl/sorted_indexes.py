"""Analyzes the statements that create, change and drop indexes. Each of them changes the definition of a table.

Earlier releases accepted and ignored every such statement, and scripts rely on that. One that cannot be carried out
therefore gives a notice instead of an error, unless it is about a unique index.

Under the *profile postgres*, a session gets most of PostgreSQL's errors instead, and an unsupported index is *only
recorded*: the catalogs show it, but it is never built. ``dump_mode`` is RESTORE while a session runs a dump.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.errors import (
    ColumnUnknown,
    CrateError,
    DependentObjects,
    Fault,
    MissingPrivilege,
    RelationAlreadyExists,
    RelationUnknown,
    ResourceUnknown,
    SchemaUnknown,
    UnsupportedFeature,
)
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import TableDefinition, with_primary_key_name
from cratepy.model.cluster.commands import ChangeTable
from cratepy.model.cluster.index_names import list_taken_names
from cratepy.model.plan.plans import CommandPlan, NoOperationPlan, Plan
from cratepy.model.settings.session_settings import RESTORE
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.index_definitions import check_index_size, define_index, with_index
from cratepy.sql.analyze.ddl.reindexing import reindex, reindex_text_index
from cratepy.sql.analyze.ddl.unique_constraints import check_index_name, create_unique_index
from cratepy.sql.analyze.ddl.vector_indexes import explain_vector_index
from cratepy.sql.parse.statement_tree import ChangeIndexNode, CreateIndexNode
from cratepy.types.vector_measures import VECTOR_INDEX_METHODS

#: The errors that fail a statement under the profile postgres. Other sessions get a notice, as they always did.
_FAILURES: Final = (
    ColumnUnknown,
    DependentObjects,
    MissingPrivilege,
    RelationAlreadyExists,
    RelationUnknown,
    ResourceUnknown,
    SchemaUnknown,
)


def analyze_index_ddl(context: Context, node: CreateIndexNode | ChangeIndexNode) -> tuple[Plan, str]:
    """Return the plan of a statement about an index, and its command tag."""
    tag = "CREATE INDEX" if isinstance(node, CreateIndexNode) else node.tag
    if isinstance(node, CreateIndexNode) and node.is_unique:
        return create_unique_index(context, node), tag
    try:
        if context.session.is_read_only and not context.has_postgres_profile:
            raise UnsupportedFeature("the transaction is read-only")
        if isinstance(node, CreateIndexNode):
            return _create(context, node), tag
        return _change(context, node), tag
    except CrateError as error:
        if isinstance(node, ChangeIndexNode) and not context.accepts_unenforced_unique and _drops_unique(context, node):
            raise
        if context.has_postgres_profile and (isinstance(error, _FAILURES) or error.fault is Fault.VOLATILE_INDEX):
            raise
        context.catalog.note_tolerated(error)
        return NoOperationPlan(notice=f"{tag} does nothing: {error.message}"), tag


def _drops_unique(context: Context, node: ChangeIndexNode) -> bool:
    """Return True for the DROP INDEX of a unique index. Its client has to know if duplicates are still refused."""
    try:
        found = context.catalog.find_index(node.name) if node.tag == "DROP INDEX" else None
    except CrateError:
        return False
    return found is not None and found.declared is not None and found.declared.is_unique


def _create(context: Context, node: CreateIndexNode) -> Plan:
    table, state = context.catalog.table(node.table, "ALTER"), context.catalog.state
    # A restore may run without the profile, although the application that gets its schema has it.
    is_restore = context.dump_mode == RESTORE and context.target.records_unbuilt_indexes
    records_unbuilt = context.has_postgres_profile or is_restore
    if node.method in VECTOR_INDEX_METHODS and not records_unbuilt:
        raise UnsupportedFeature(explain_vector_index(node, table))
    context.require("An index")
    if node.name in list_taken_names(state, table.name.schema):
        return _skip_taken_name(node.name, is_error=context.has_postgres_profile and not node.if_not_exists)
    try:
        index = define_index(context, table, node)
    except UnsupportedFeature as error:
        if not records_unbuilt:
            raise
        # Later migrations look for the index in the catalogs, and rename or drop it.
        index = define_index(context, table, node, is_only_recorded=True)
        reason = explain_vector_index(node, table) if node.method in VECTOR_INDEX_METHODS else error.message
        context.notices.append(f"The index is only recorded: {reason}")
    return _plan_change(with_index(table, index))


def _change(context: Context, node: ChangeIndexNode) -> Plan:
    """Return the plan of REINDEX, ALTER INDEX, DROP INDEX or COMMENT ON INDEX."""
    if node.is_table:
        table = context.catalog.table(node.name, "ALTER")
        return reindex(context, table, table.sorted_indexes, [index.oid for index in table.text_indexes])
    if (found := context.catalog.find_index(node.name)) is None:
        plan = reindex_text_index(context, node.name) if node.tag == "REINDEX" else None
        return plan or _skip_missing_index(context, node)
    # The index of a primary key has a name, but no declared definition.
    if found.declared is None and node.tag == "ALTER INDEX" and context.has_postgres_profile:
        return _rename_primary_key(context, found.table.name, node.text)
    if (index := found.declared) is None:
        is_drop = node.tag == "DROP INDEX" and context.dump_mode != RESTORE
        error = DependentObjects if is_drop else UnsupportedFeature
        raise error(f'"{found.name.name}" is the primary key of {found.table.name}')
    operation = "ALTER SPACE" if node.tag == "DROP INDEX" else "ALTER"
    table = context.catalog.table((found.name.schema, found.table.name.name), operation)
    match node.tag:
        case "REINDEX":
            return reindex(context, table, (index,), ())
        case "ALTER INDEX" if node.text in list_taken_names(context.catalog.state, table.name.schema):
            return _skip_taken_name(node.text, is_error=context.has_postgres_profile)
        # A dump has some constraints as indexes.
        case "DROP INDEX" if index.is_constraint and context.dump_mode != RESTORE:
            raise DependentObjects(
                f"cannot drop index {index.name} because constraint {index.name} on table {table.name.name} requires "
                "it. Use ALTER TABLE with DROP CONSTRAINT"
            )
        case "DROP INDEX":
            indexes = tuple(other for other in table.sorted_indexes if other != index)
        case _:
            changed = replace(index, comment=node.text) if node.tag == "COMMENT" else replace(index, name=node.text)
            check_index_size(changed)
            indexes = tuple(changed if other == index else other for other in table.sorted_indexes)
    return _plan_change(replace(table, sorted_indexes=indexes))


def _rename_primary_key(context: Context, table_name: RelationName, name: str) -> Plan:
    table = context.catalog.table((table_name.schema, table_name.name), "ALTER")
    check_index_name(context, table, name)
    return _plan_change(with_primary_key_name(table, name))


def _skip_missing_index(context: Context, node: ChangeIndexNode) -> Plan:
    message = f'index "{node.name[-1]}" does not exist'
    # A dump that was made with --clean drops its indexes before their tables.
    if context.has_postgres_profile and not node.if_exists and context.dump_mode != RESTORE:
        raise ResourceUnknown(message) if node.tag == "DROP INDEX" else RelationUnknown(message)
    return NoOperationPlan(notice=f"{message}, skipping")


def _skip_taken_name(name: str, *, is_error: bool) -> Plan:
    if is_error:
        raise RelationAlreadyExists(f'relation "{name}" already exists')
    return NoOperationPlan(notice=f'relation "{name}" already exists, skipping')


def _plan_change(table: TableDefinition) -> Plan:
    return CommandPlan(command=ChangeTable(definition=table))
