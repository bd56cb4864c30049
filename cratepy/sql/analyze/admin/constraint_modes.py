"""Resolves the names in SET CONSTRAINTS. A name stands for all constraints that have it in its schema."""

from __future__ import annotations

from collections.abc import Iterator

from cratepy.errors import OperationOnInaccessibleRelation, ResourceUnknown
from cratepy.model.catalog.foreign_keys import list_foreign_keys
from cratepy.model.catalog.schema import TableDefinition, primary_key_name
from cratepy.model.cluster.table_changes import skip_partitions
from cratepy.model.settings.session_settings import TRANSACTIONS
from cratepy.sql.analyze.context import Context
from cratepy.sql.parse.statement_tree import TransactionStatement


def resolve_constraints(context: Context, node: TransactionStatement) -> tuple[tuple[int, str], ...] | None:
    """Return the table's oid and the name of each constraint, or None for ALL and in a session without transactions."""
    if not node.constraints or context.session.settings.get(TRANSACTIONS) != "on":
        return None
    context.is_cacheable = False
    found = []
    for parts in node.constraints:
        for table_oid, is_deferrable in _find_constraints(context, parts):
            if node.action == "defer_constraints" and not is_deferrable:
                raise OperationOnInaccessibleRelation(f'constraint "{parts[-1]}" is not deferrable')
            found.append((table_oid, parts[-1]))
    return tuple(found)


def _find_constraints(context: Context, parts: tuple[str, ...]) -> list[tuple[int, bool]]:
    """Return the oid of each visible table with such a constraint, and whether that is deferrable.

    Only the first schema that has one counts.
    """
    catalog = context.catalog
    tables = [entry.definition for entry in skip_partitions(catalog.state.tables) if entry.definition.is_relation]
    # The candidates are the name in each schema of the search path. find() gives None for a table that the user cannot
    # see.
    for wanted in catalog.candidates(parts):
        found = [
            (table.oid, deferral.startswith("DEFERRABLE"))
            for table in tables
            if table.name.schema == wanted.schema
            for name, deferral in _list_constraints(table)
            if name == wanted.name and catalog.find((table.name.schema, table.name.name)) is not None
        ]
        if found:
            return found
    raise ResourceUnknown(f'constraint "{parts[-1]}" does not exist')


def _list_constraints(table: TableDefinition) -> Iterator[tuple[str, str]]:
    """Yield the name and the DEFERRABLE clause of each constraint."""
    yield from ((key.name, key.deferral) for key in list_foreign_keys(table))
    yield from ((index.name, index.deferral) for index in table.sorted_indexes if index.is_constraint)
    yield from ((check.name, "") for check in table.checks)
    if table.primary_key:
        yield primary_key_name(table), ""
