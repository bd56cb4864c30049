"""Keeps a failed CREATE TABLE AS from dropping rows that another statement has written to its table.

While such a table is being filled, the cluster state lists it in ``unfilled_tables``, and only then can it be dropped
for a failure. Any other statement has the master take it off that list before it writes its first row. So either that
row is never acknowledged, or the table stays.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Final

from cratepy.model.cluster.state import ClusterState

#: The uuid of the table that the current task's CREATE TABLE AS fills.
FILLED_TABLE: Final = ContextVar("filled_table", default="")


def may_be_dropped_by_another(state: ClusterState, table_uuid: str) -> bool:
    """Return True if the table is being filled by a statement other than the current one."""
    return table_uuid in state.unfilled_tables and FILLED_TABLE.get() != table_uuid
