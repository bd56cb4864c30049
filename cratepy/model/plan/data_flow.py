"""Describes from which columns a plan takes its values, and into which it stores them.

``UPDATE t SET b = a`` reads the column ``a``, and both stores and replaces values in ``b``. A transaction records this
for each statement, so that a ROLLBACK never deletes the only copy of some data (``statements.session.copied_data``).
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.cluster.undo_logs import WHOLE
from cratepy.model.plan import plans
from cratepy.model.plan.relations import KeyRead, Scan
from cratepy.model.plan.scanned_tables import list_queries
from cratepy.model.plan.walk import column_ids, operators

#: The uuid of a table or partition, and the oid of one of its columns, WHOLE or EVERY_COLUMN.
Place = tuple[str, int]
#: WHOLE stands for the rows as such, which ``count(*)`` reads too. This stands for the values of all columns.
EVERY_COLUMN: Final = -1

#: Matches the start of a column's name in storage, such as ``c5`` or ``c5['a']``. The number is the column's oid.
_COLUMN_SOURCE: Final = re.compile(r"c(\d+)")
#: The system columns that hold all values of a row.
_WHOLE_ROW_SOURCES: Final = ("_doc", "_raw")


class DataFlow(NamedTuple):
    """The places that a statement uses."""

    #: ``SELECT a FROM t`` reads two places: WHOLE of ``t``, and its column ``a``.
    read: frozenset[Place]
    #: Where it stores values. WHOLE stands for new rows.
    stored: frozenset[Place]
    #: Where it replaces values. WHOLE stands for rows that it deletes, or in which it may replace any value.
    replaced: frozenset[Place]
    #: True if the client gets rows, which it may store by later statements.
    returns_rows: bool


def describe_flow(plan: plans.Plan) -> DataFlow:
    """Return what a plan reads and writes. For a plan that has nothing to do with rows, that is nothing."""
    read = set(_list_read(plan))
    stored: set[Place] = set()
    replaced: set[Place] = set()
    returns_rows = False
    for step in plan.steps if isinstance(plan, plans.MultiStepPlan) else (plan,):
        match step:
            case plans.InsertPlan():
                stored.add((step.table_uuid, WHOLE))
                # ON CONFLICT DO UPDATE counts as reading and replacing any value of an existing row.
                if step.conflict is not None and step.conflict.assignments:
                    read |= {(step.table_uuid, WHOLE), (step.table_uuid, EVERY_COLUMN)}
                    replaced.add((step.table_uuid, WHOLE))
                returns_rows = bool(step.returning)
            case plans.CopyFromPlan() | plans.CreateTableAsPlan():
                stored.add((step.insert.table_uuid, WHOLE))
            case plans.UpdatePlan():
                assigned = set(_list_assigned(step))
                stored |= assigned
                replaced |= assigned
                returns_rows = bool(step.returning)
            case plans.DeletePlan():
                replaced.add((step.table_uuid, WHOLE))
                returns_rows = bool(step.returning)
            case plans.RewritePlan() if (change := step.conversion.type_change) is not None:
                # This is ALTER COLUMN ... TYPE, whose USING may take the values from other columns. The ids of the
                # columns in that expression are their oids.
                read |= {(step.target.uuid, oid) for oid in column_ids(change.value) - {change.oid}}
                stored.add((step.target.uuid, change.oid))
            case plans.QueryPlan() | plans.DeclarePlan():
                returns_rows = True
    return DataFlow(frozenset(read), frozenset(stored), frozenset(replaced), returns_rows)


def _list_read(plan: plans.Plan) -> Iterator[Place]:
    pending = list(list_queries(plan))
    while pending:
        query = pending.pop()
        pending += [subplan.plan for subplan in query.subplans]
        yield from ((uuid, WHOLE) for uuid in query.tables)
        for leaf in (operator for phase in query.phases for operator in operators(phase.relation)):
            if isinstance(leaf, Scan | KeyRead):
                yield leaf.table_uuid, WHOLE
                for column in leaf.columns:
                    if found := _COLUMN_SOURCE.match(column.source):
                        yield leaf.table_uuid, int(found[1])
                    elif column.source in _WHOLE_ROW_SOURCES:
                        yield leaf.table_uuid, EVERY_COLUMN


def _list_assigned(plan: plans.UpdatePlan) -> Iterator[Place]:
    """Yield the columns that an UPDATE sets. An assignment to ``o['a']`` counts as one to the column ``o``."""
    oids = {column.name: column.oid for column in plan.table_columns}
    for item in plan.assignments:
        yield plan.table_uuid, oids.get(item.name) or oids.get(split_path(item.name)[0], WHOLE)
