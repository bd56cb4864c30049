"""Records in the cluster state that an index has exceeded its limits on this node.

The limits are on the time and the size of an index's expressions (:mod:`cratepy.storage.index.allowances`). The thread
that exceeds one only notes the failure in memory, and a background task here passes it on to the master.

All copies then stop building it, and none tries again after a restart. While the cluster has a node of an earlier
version, and on a subscriber, whose tables follow their publisher, only this node knows of the failure.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from cratepy.errors import RequestTimeout, VersionConflict
from cratepy.model.cluster.commands import ChangeTable
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task
from cratepy.storage.index.allowances import (
    IndexId,
    find_failure,
    forget_failure,
    identify_index,
    list_unrecorded_failures,
    retry_failed,
)

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: How often a node looks for failures to record.
INDEX_FAILURES_CHECK_S: Final = 1.0


async def keep_recording_failures(cluster: ClusterService) -> None:
    """Record the failures of indexes, until cancelled."""

    async def record() -> Pause:
        await record_failures(cluster)
        if not list_unrecorded_failures():
            return Pause(INDEX_FAILURES_CHECK_S)
        # Some failures could not be recorded. Look again after each new cluster state, so that a failure is forgotten
        # as soon as its index is dropped. An index that is created again would otherwise inherit it.
        version = cluster.state.version
        with contextlib.suppress(RequestTimeout):
            await cluster.wait_for(lambda state: state.version > version, timeout_s=INDEX_FAILURES_CHECK_S)
        return Pause(0)

    await cluster.tasks.repeat(Task.INVALID_INDEXES, record)


async def record_failures(cluster: ClusterService) -> None:
    """Record the failures that can be recorded now. Raises the errors of a command to the master."""
    for index_id in list_unrecorded_failures():
        with contextlib.suppress(VersionConflict):  # The table is being changed, so a later round does it.
            await _record(cluster, index_id)


def retry_unrecordable(state: ClusterState, table_uuid: str) -> None:
    """Let a table or partition try its invalid indexes again if REINDEX has no failure to clear in the state."""
    if not state.all_nodes_have(Capability.INVALID_INDEXES) and (entry := state.tables.get(table_uuid)) is not None:
        partition = entry.definition.partition
        retry_failed(table_uuid if partition is None else partition.table_uuid)


async def _record(cluster: ClusterService, index_id: IndexId) -> None:
    """Store one failure in the definition of its table, if that is possible and still needed, and forget it."""
    state = cluster.state
    if (entry := state.current(index_id.table_uuid)) is not None:
        table = entry.definition
        index = next((index for index in table.sorted_indexes if identify_index(table, index) == index_id), None)
        if index is not None and not index.failure:
            # The failure stays in memory for a table that is filled to replace another, for a subscribed table, and
            # while an older node would not understand it.
            if table.is_staging or table.mirror_of is not None or not state.all_nodes_have(Capability.INVALID_INDEXES):
                return
            failed = replace(index, failure=find_failure(table, index))
            indexes = tuple(failed if other is index else other for other in table.sorted_indexes)
            await cluster.submit(ChangeTable(definition=replace(table, sorted_indexes=indexes)))
    forget_failure(index_id)
