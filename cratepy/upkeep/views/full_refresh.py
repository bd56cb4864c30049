"""Fills the empty table of a full refresh with the rows of a materialized view's query."""

from __future__ import annotations

from cratepy.errors import TypeMismatch
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.view_dependencies import has_same_shape
from cratepy.model.plan.relations import OutputColumn
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.analyze.expression.storable import EARLIER_NUMERIC, to_column_type
from cratepy.types.data_types import ANY_JSON, CHARACTER_KINDS, NUMERIC, TEXT, DataType, is_undetermined
from cratepy.upkeep.views.maintenance import MAINTAINED_SQL, MaintenanceSession


async def find_column_types(
    session: MaintenanceSession, view: TableDefinition, protocol_level: int
) -> tuple[DataType, ...]:
    """Return the types that the view's columns need for the rows that its query gives now.

    Writes to a source table can add sub-columns and widen inferred types, and the view follows. Raise TypeMismatch if a
    type has changed in any other way.
    """
    outputs, positions = await _describe_query(session, view)
    types = [column.type for column in view.columns]
    for index, position in enumerate(positions):
        if outputs[position].type == ANY_JSON and types[index].kind in CHARACTER_KINDS:
            types[index] = TEXT  # It holds ``min`` or ``max`` of an undeclared key, once as a single character.
            continue
        if is_undetermined(types[index]):  # It has only held empty arrays.
            types[index] = outputs[position].type
            continue
        old, new = types[index], to_column_type(outputs[position].type)
        if new == NUMERIC and protocol_level < Capability.BOUND_VIEWS:
            new = EARLIER_NUMERIC
        if not has_same_shape(old, new) and not _is_alike(old, new):
            raise TypeMismatch(
                f"The query of materialized view '{view.name}' now gives {new.name} instead of {old.name} for column "
                f"'{view.columns[index].name}'. Drop the view and create it again"
            )
        types[index] = new
    return tuple(types)


def _is_alike(old: DataType, new: DataType) -> bool:
    """Return True for two types of numbers or of timestamps, or for arrays of them."""
    if old.element is not None and new.element is not None:
        return _is_alike(old.element, new.element)
    return (old.is_numeric and new.is_numeric) or (old.is_timestamp and new.is_timestamp)


async def fill_from_query(session: MaintenanceSession, view: TableDefinition) -> int:
    """Insert the rows of the view's query into the session's table, and return their number."""
    assert view.materialized is not None
    outputs, positions = await _describe_query(session, view)
    targets = ", ".join(quoted_name(column.name) for column in view.columns)
    chosen, aliases = (", ".join(f"c{index}" for index in indexes) for indexes in (positions, range(len(outputs))))
    query = f"SELECT {chosen} FROM (\n{view.materialized.sql}\n) AS q ({aliases})"
    return (await session.run(f"INSERT INTO {MAINTAINED_SQL} ({targets}) {query}")).rowcount


async def _describe_query(
    session: MaintenanceSession, view: TableDefinition
) -> tuple[tuple[OutputColumn, ...], list[int]]:
    """Return the columns that the view's query has now, and the position among them of each of its original columns.

    A ``*`` stands for more columns once they have been added to a table. Raise TypeMismatch if a column is gone.
    """
    assert view.materialized is not None
    outputs = (await session.compile(view.materialized.sql)).columns or ()
    unused = dict(enumerate(column.name for column in outputs))
    positions: list[int] = []
    for name in view.materialized.output_names:
        position = next((index for index, known in unused.items() if known == name), None)
        if position is None:
            raise TypeMismatch(f"The query of materialized view '{view.name}' no longer has the column '{name}'")
        positions.append(position)
        del unused[position]
    return outputs, positions
