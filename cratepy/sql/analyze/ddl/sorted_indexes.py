"""Analyzes the statements that create, change and drop indexes. Each of them changes the definition of a table.

Earlier releases accepted and ignored every such statement, and scripts rely on that. One that cannot be carried out
therefore gives a notice instead of an error.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from cratepy.errors import CrateError, UnsupportedFeature
from cratepy.model.catalog.names import AUDIT_LOG, quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import INDEX_KEYS_MAX, INDEX_METHODS, TABLE_INDEXES_MAX, SortedIndexDefinition
from cratepy.model.cluster.commands import ChangeTable
from cratepy.model.cluster.index_names import list_taken_names, name_indexes
from cratepy.model.plan.plans import CommandPlan, NoOperationPlan, Plan
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.index_keys import analyze_index, analyze_indexes_again, make_key
from cratepy.sql.parse.statement_tree import ChangeIndexNode, CreateIndexNode

#: The definition of an index, with its name and comment, is part of the cluster state.
INDEX_DEFINITION_BYTES_MAX: Final = 32 * 1024


def analyze_index_ddl(context: Context, node: CreateIndexNode | ChangeIndexNode) -> tuple[Plan, str]:
    """Return the plan of a statement about an index, and its command tag."""
    tag = "CREATE INDEX" if isinstance(node, CreateIndexNode) else node.tag
    try:
        if context.session.is_read_only:
            raise UnsupportedFeature("the transaction is read-only")
        return _create(context, node) if isinstance(node, CreateIndexNode) else _change(context, node), tag
    except CrateError as error:
        return NoOperationPlan(notice=f"{tag} does nothing: {error.message}"), tag


def _create(context: Context, node: CreateIndexNode) -> Plan:
    table, state = context.catalog.table(node.table, "ALTER"), context.catalog.state
    context.require("An index")
    if node.name in list_taken_names(state, table.name.schema):
        return _skip_taken_name(node.name)
    _check_supported(node, table)
    keys = (
        replace(
            make_key(context, table, key.text),
            modifiers=key.modifiers,
            is_descending=key.is_descending,
            nulls_first=key.nulls_first,
        )
        for key in node.keys
    )
    index = SortedIndexDefinition(
        name=node.name,
        keys=tuple(keys),
        method=node.method,
        number=min(set(range(TABLE_INDEXES_MAX)) - {other.number for other in table.sorted_indexes}),
        included=tuple(make_key(context, table, quoted_name(name)) for name in node.included),
        condition=make_key(context, table, node.condition) if node.condition else None,
        options=node.options,
    )
    index = analyze_index(context, table, index)
    _check_size(index)
    return _plan_change(name_indexes(state, replace(table, sorted_indexes=(*table.sorted_indexes, index))))


def _check_supported(node: CreateIndexNode, table: TableDefinition) -> None:
    if len(node.keys) + len(node.included) > INDEX_KEYS_MAX or len(table.sorted_indexes) >= TABLE_INDEXES_MAX:
        raise UnsupportedFeature(f"a table has at most {TABLE_INDEXES_MAX} indexes of {INDEX_KEYS_MAX} columns each")
    if node.method not in INDEX_METHODS:
        raise UnsupportedFeature(f'the method "{node.method}" is not supported')
    if any(key.modifiers.endswith("_trgm_ops") for key in node.keys):
        raise UnsupportedFeature("there are no indexes of trigrams. A full-text index can search within texts")
    if table.name == AUDIT_LOG:
        raise UnsupportedFeature("the definition of the audit log cannot be changed")


def _check_size(index: SortedIndexDefinition) -> None:
    if len(msgspec.msgpack.encode(index)) > INDEX_DEFINITION_BYTES_MAX:
        raise UnsupportedFeature(f"the definition of an index has at most {INDEX_DEFINITION_BYTES_MAX} bytes")


def _change(context: Context, node: ChangeIndexNode) -> Plan:
    if node.is_table:
        table = context.catalog.table(node.name, "ALTER")
        return _reindex(context, table, table.sorted_indexes)
    if (found := context.catalog.find_index(node.name)) is None:
        return NoOperationPlan(notice=f'index "{node.name[-1]}" does not exist, skipping')
    if (index := found.declared) is None:
        raise UnsupportedFeature(f'"{found.name.name}" is the primary key of {found.table.name}')
    operation = "ALTER SPACE" if node.tag == "DROP INDEX" else "ALTER"
    table = context.catalog.table((found.name.schema, found.table.name.name), operation)
    match node.tag:
        case "REINDEX":
            return _reindex(context, table, (index,))
        case "ALTER INDEX" if node.text in list_taken_names(context.catalog.state, table.name.schema):
            return _skip_taken_name(node.text)
        case "DROP INDEX":
            indexes = tuple(other for other in table.sorted_indexes if other != index)
        case _:
            changed = replace(index, comment=node.text) if node.tag == "COMMENT" else replace(index, name=node.text)
            _check_size(changed)
            indexes = tuple(changed if other == index else other for other in table.sorted_indexes)
    return _plan_change(replace(table, sorted_indexes=indexes))


def _reindex(context: Context, table: TableDefinition, indexes: tuple[SortedIndexDefinition, ...]) -> Plan:
    """Adapt indexes to the columns that writers have widened. Immutable files never need repacking."""
    changed = analyze_indexes_again(context, table, indexes)
    if changed == table:
        return NoOperationPlan(notice="REINDEX does nothing: no index is out of date")
    return _plan_change(changed)


def _skip_taken_name(name: str) -> Plan:
    return NoOperationPlan(notice=f'relation "{name}" already exists, skipping')


def _plan_change(table: TableDefinition) -> Plan:
    return CommandPlan(command=ChangeTable(definition=table))
