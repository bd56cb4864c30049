"""Lets CREATE TABLE AS be planned again after it has created its table, if its query has met outdated routing."""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.errors import VersionConflict
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import CreateTableAsPlan, Plan


def hide_created(plan: Plan, state: ClusterState) -> ClusterState:
    """Return the state in which the name of the table that the plan has created is still free."""
    if not isinstance(plan, CreateTableAsPlan) or (table := state.tables.get(plan.insert.table_uuid)) is None:
        return state
    hidden = replace(table.definition, name=RelationName(table.definition.name.schema, table.definition.uuid))
    return replace(state, tables={**state.tables, hidden.uuid: replace(table, definition=hidden)})


def keep_created(old: Plan, new: Plan, state: ClusterState) -> Plan:
    """Return the new plan of a statement, which fills the table that the old one has created instead of another."""
    if not isinstance(old, CreateTableAsPlan) or old.insert.table_uuid not in state.tables:
        return new
    assert isinstance(new, CreateTableAsPlan)
    assert old.insert.query is not None
    assert new.insert.query is not None
    before, after = (
        [(column.name, column.type) for column in query.columns] for query in (old.insert.query, new.insert.query)
    )
    if before != after:
        raise VersionConflict(f"The columns of the query changed while '{old.insert.table}' was created")
    return replace(old, insert=replace(old.insert, query=new.insert.query))
