"""Decides when a cluster has had data for so long that it should have a backup.

Tables do not record when they were created, so the master notes the time at which it first sees one. A single machine
is left alone, because it is often a developer's.
"""

from __future__ import annotations

from typing import Final

from cratepy.model.cluster.machines import count_machines
from cratepy.model.cluster.state import ClusterState
from cratepy.model.settings.cluster_settings import BACKUP_WARN_AFTER
from cratepy.support.stored_times import is_in_future

#: The default of ``cluster.backups.warn_after``.
NO_BACKUP_WARNING_MS: Final = 2 * 24 * 3_600_000


def find_data_since_ms(state: ClusterState, now_ms: int) -> int | None:
    """Return the time that the state should have as its ``data_since_ms``. The loss of a node does not reset it."""
    if not any(table.definition.is_permanent for table in state.tables.values()):
        return None
    if state.data_since_ms is None and count_machines(state.nodes.values()) > 1:
        return now_ms
    return now_ms if is_in_future(state.data_since_ms, now_ms) else state.data_since_ms


def find_time_without_backup_ms(state: ClusterState, now_ms: int) -> int | None:
    """Return how long the cluster has had data, or None unless that is too long for having no good snapshot."""
    if state.data_since_ms is None or any(outcomes.last_good for outcomes in state.backups.values()):
        return None
    setting = state.setting(BACKUP_WARN_AFTER)
    allowed_ms = NO_BACKUP_WARNING_MS if setting is None else float(setting)
    age_ms = now_ms - state.data_since_ms
    return age_ms if allowed_ms and age_ms >= allowed_ms else None
