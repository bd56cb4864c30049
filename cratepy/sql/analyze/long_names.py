"""Cuts the long names of indexes and constraints to 63 bytes under the profile postgres, as PostgreSQL does.

Programs rely on that. One migration of Prefect creates an index with a name of 77 bytes, and its model knows that index
by the first 63. The names of tables and columns stay whole, because agents and other sessions create longer ones.
"""

from __future__ import annotations

from typing import Any, Final, TypeVar

from msgspec.structs import replace

from cratepy.model.cluster.index_names import NAME_BYTES_MAX, list_constraint_names
from cratepy.model.settings.session_settings import RESTORE
from cratepy.sql.analyze.context import Context
from cratepy.sql.parse.statement_tree import (
    AlterTableNode,
    ChangeIndexNode,
    ColumnDef,
    CreateIndexNode,
    CreateTableNode,
    ForeignKeyNode,
    Statement,
    TransactionStatement,
)

_Name = TypeVar("_Name", str, str | None)
#: The actions of ALTER TABLE whose ``names`` are those of constraints or indexes, or short keywords.
_CONSTRAINT_ACTIONS: Final = frozenset(
    {"add_primary_key", "add_unique", "alter_constraint", "drop_constraint", "rename_constraint", "validate_constraint"}
)


def cut_name(context: Context, name: _Name) -> _Name:
    """Return the name that an index or a constraint has for this session, and add a notice if it was cut.

    A long name stays if a session without the profile has created it, so that it can still be dropped or renamed.
    """
    if name is None or len(name.encode()) <= NAME_BYTES_MAX or not _cuts_names(context) or _exists(context, name):
        return name
    short = name.encode()[:NAME_BYTES_MAX].decode(errors="ignore")  # A character is never split.
    context.notices.append(f'identifier "{name}" will be truncated to "{short}"')
    return short


def cut_long_names(context: Context, statement: Statement) -> Statement:
    """Return the statement with :func:`cut_name` applied to its indexes and constraints, except ON CONFLICT's."""
    return _cut_node(context, statement) if _cuts_names(context) else statement


def _cuts_names(context: Context) -> bool:
    # A restore keeps the names of its dump, which may differ only after the first 63 bytes.
    return context.has_postgres_profile and context.dump_mode != RESTORE


def _exists(context: Context, name: str) -> bool:
    catalog = context.catalog
    tables = (entry.definition for entry in catalog.state.tables.values() if entry.definition.is_relation)
    return any(
        name in list_constraint_names(table) and catalog.find((table.name.schema, table.name.name)) is not None
        for table in tables
    )


def _cut_node(context: Context, node: Any) -> Any:
    """Cut the names in a statement, or in one of its columns or constraints."""

    def cut_all(nodes: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple(_cut_node(context, part) for part in nodes)

    def cut_qualified(parts: tuple[str, ...]) -> tuple[str, ...]:
        return (*parts[:-1], cut_name(context, parts[-1]))

    def cut_check(check: Any) -> Any:
        return check and (cut_name(context, check[0]), *check[1:])

    match node:
        case CreateIndexNode() | ForeignKeyNode():
            return replace(node, name=cut_name(context, node.name))
        case ChangeIndexNode(is_table=False):
            text = cut_name(context, node.text) if node.tag == "ALTER INDEX" else node.text
            return replace(node, name=cut_qualified(node.name), text=text)
        case TransactionStatement():
            return replace(node, constraints=tuple(map(cut_qualified, node.constraints)))
        case CreateTableNode() | ColumnDef():
            if isinstance(node, CreateTableNode):
                node = replace(node, columns=cut_all(node.columns))
            return replace(
                node,
                primary_key_name=cut_name(context, node.primary_key_name),
                checks=tuple(map(cut_check, node.checks)),
                foreign_keys=cut_all(node.foreign_keys),
                uniques=cut_all(node.uniques),
            )
        case AlterTableNode():
            if node.action in _CONSTRAINT_ACTIONS:
                node = replace(node, names=tuple(cut_name(context, name) for name in node.names))
            return replace(
                node,
                columns=cut_all(node.columns),
                check=cut_check(node.check),
                key_index=cut_name(context, node.key_index),
                parts=cut_all(node.parts),
                unique=_cut_node(context, node.unique),
                foreign_keys=cut_all(node.foreign_keys),
            )
    return node
