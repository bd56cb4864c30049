"""Cuts the long names of indexes and constraints to 63 bytes under the profile postgres, as PostgreSQL does.

Programs rely on that. One migration of Prefect creates an index with a name of 77 bytes, and its model knows that index
by the first 63. The names of tables and columns stay whole, because agents and other sessions create longer ones.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from msgspec.structs import replace

from cratepy.model.catalog.names import truncate_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.index_names import list_constraint_names
from cratepy.model.cluster.table_changes import skip_partitions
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

#: The actions of ALTER TABLE whose ``names`` are those of constraints or indexes, or short keywords.
_CONSTRAINT_ACTIONS: Final = frozenset(
    {"add_primary_key", "add_unique", "alter_constraint", "drop_constraint", "rename_constraint", "validate_constraint"}
)


def cut_long_names(context: Context, statement: Statement) -> Statement:
    """Return the statement with the names that its indexes and constraints have for this session.

    The constraint of ON CONFLICT is left to :func:`cut_name`.
    """
    if not _cuts_names(context):
        return statement
    return _cut_node(statement, lambda name: cut_name(context, name, _list_tables(context, statement)))


def cut_name(context: Context, name: str, tables: Iterable[TableDefinition]) -> str:
    """Return the name of an index or a constraint for this session, and add a notice if it was cut.

    A long name stays if one of the tables has it from a session without the profile, so that it can still be used.
    """
    short = truncate_name(name)
    if short == name or not _cuts_names(context) or any(name in list_constraint_names(table) for table in tables):
        return name
    context.notices.append(f'identifier "{name}" will be truncated to "{short}"')
    return short


def _cuts_names(context: Context) -> bool:
    # A restore keeps the names of its dump, which may differ only after the first 63 bytes.
    return context.has_postgres_profile and context.dump_mode != RESTORE


def _list_tables(context: Context, statement: Statement) -> Iterator[TableDefinition]:
    """Yield the visible tables whose indexes and constraints the statement may name."""
    catalog = context.catalog
    match statement:
        case AlterTableNode(name=table) | CreateIndexNode(table=table):
            if isinstance(found := catalog.find(table), TableDefinition):
                yield found
        case ChangeIndexNode():
            if (index := catalog.find_index(statement.name)) is not None:
                yield index.table
        case TransactionStatement():
            schemas = {name.schema for parts in statement.constraints for name in catalog.candidates(parts)}
            for entry in skip_partitions(catalog.state.tables):
                name = entry.definition.name
                if name.schema in schemas and catalog.find((name.schema, name.name)) is not None:
                    yield entry.definition


def _cut_node(node: Any, cut: Callable[[str], str]) -> Any:
    """Apply ``cut`` to the names in a statement, or in one of its columns or constraints."""

    def cut_all(nodes: tuple[Any, ...]) -> tuple[Any, ...]:
        return tuple(_cut_node(part, cut) for part in nodes)

    def cut_qualified(parts: tuple[str, ...]) -> tuple[str, ...]:
        return (*parts[:-1], cut(parts[-1]))

    def cut_check(check: Any) -> Any:
        return check and (check[0] and cut(check[0]), *check[1:])

    match node:
        case CreateIndexNode() | ForeignKeyNode():
            return replace(node, name=cut(node.name))
        case ChangeIndexNode(is_table=False):
            text = cut(node.text) if node.tag == "ALTER INDEX" else node.text
            return replace(node, name=cut_qualified(node.name), text=text)
        case TransactionStatement():
            return replace(node, constraints=tuple(map(cut_qualified, node.constraints)))
        case CreateTableNode() | ColumnDef():
            if isinstance(node, CreateTableNode):
                node = replace(node, columns=cut_all(node.columns))
            return replace(
                node,
                primary_key_name=node.primary_key_name and cut(node.primary_key_name),
                checks=tuple(map(cut_check, node.checks)),
                foreign_keys=cut_all(node.foreign_keys),
                uniques=cut_all(node.uniques),
            )
        case AlterTableNode():
            if node.action in _CONSTRAINT_ACTIONS:
                node = replace(node, names=tuple(map(cut, node.names)))
            return replace(
                node,
                columns=cut_all(node.columns),
                check=cut_check(node.check),
                key_index=cut(node.key_index),
                parts=cut_all(node.parts),
                unique=_cut_node(node.unique, cut),
                foreign_keys=cut_all(node.foreign_keys),
            )
    return node
