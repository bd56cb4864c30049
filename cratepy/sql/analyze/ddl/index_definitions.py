"""Builds the definition of an index from a CREATE INDEX or a UNIQUE constraint."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from cratepy.errors import UnsupportedFeature
from cratepy.model.catalog.names import AUDIT_LOG, quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import (
    INDEX_KEYS_MAX,
    INDEX_METHODS,
    ONLY_RECORDED,
    TABLE_INDEXES_MAX,
    SortedIndexDefinition,
)
from cratepy.model.cluster.index_names import name_indexes
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.index_keys import analyze_index, make_key
from cratepy.sql.parse.statement_tree import CreateIndexNode

#: The definition of an index, with its name and comment, is part of the cluster state.
INDEX_DEFINITION_BYTES_MAX: Final = 32 * 1024


def define_index(
    context: Context, table: TableDefinition, node: CreateIndexNode, *, is_only_recorded: bool = False
) -> SortedIndexDefinition:
    """Return a new index of a table, with a name. Raise a CrateError if the table cannot have it.

    An index that ``is_only_recorded`` appears in the catalogs, but is never built, so it may have any method.
    """
    _check_supported(node, table)
    if not is_only_recorded:
        _check_method(node)
    # An index has the lowest free number of its table, which identifies it even after a rename.
    free_numbers = set(range(TABLE_INDEXES_MAX)) - {other.number for other in table.sorted_indexes}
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
        number=min(free_numbers),
        included=tuple(make_key(context, table, quoted_name(name)) for name in node.included),
        condition=make_key(context, table, node.condition) if node.condition else None,
        options=node.options,
        is_unique=node.is_unique,
        nulls_are_equal=node.nulls_are_equal,
        is_constraint=not node.table,  # Only CREATE INDEX names its table.
        deferral=node.deferral,
        failure=ONLY_RECORDED if is_only_recorded else "",
    )
    index = analyze_index(context, table, index)
    check_index_size(index)
    return name_indexes(context.catalog.state, with_index(table, index)).sorted_indexes[-1]


def with_index(table: TableDefinition, index: SortedIndexDefinition) -> TableDefinition:
    """Return a table with a new index, or with a new definition of the index that has this number."""
    indexes = {known.number: known for known in (*table.sorted_indexes, index)}
    return replace(table, sorted_indexes=tuple(indexes.values()))


def _check_supported(node: CreateIndexNode, table: TableDefinition) -> None:
    if len(node.keys) + len(node.included) > INDEX_KEYS_MAX or len(table.sorted_indexes) >= TABLE_INDEXES_MAX:
        raise UnsupportedFeature(f"a table has at most {TABLE_INDEXES_MAX} indexes of {INDEX_KEYS_MAX} columns each")
    if table.name == AUDIT_LOG:
        raise UnsupportedFeature("the definition of the audit log cannot be changed")


def _check_method(node: CreateIndexNode) -> None:
    if node.method not in INDEX_METHODS:
        raise UnsupportedFeature(f'the method "{node.method}" is not supported')
    if node.is_unique and node.method != "btree":
        raise UnsupportedFeature(f'access method "{node.method}" does not support unique indexes')
    if any(key.modifiers.endswith("_trgm_ops") for key in node.keys):
        raise UnsupportedFeature("there are no indexes of trigrams. A full-text index can search within texts")


def check_index_size(index: SortedIndexDefinition) -> None:
    if len(msgspec.msgpack.encode(index)) > INDEX_DEFINITION_BYTES_MAX:
        raise UnsupportedFeature(f"the definition of an index has at most {INDEX_DEFINITION_BYTES_MAX} bytes")
