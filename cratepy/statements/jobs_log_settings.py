"""Applies the settings ``stats.*`` to the node's jobs log, and runs the task that filters it.

A cluster setting takes precedence over the node's configuration. A value that cannot be used is ignored with a warning,
because earlier versions accepted any text.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError
from cratepy.execution.engine.constants import fold
from cratepy.execution.jobs_log import JobsLog, JobsLogPolicy
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.cluster.state import ClusterState
from cratepy.model.masking import mask_secrets
from cratepy.model.plan.job_filters import JobFilter
from cratepy.model.settings.cluster_settings import CLUSTER_SETTINGS
from cratepy.model.settings.cluster_values import parse_cluster_value
from cratepy.model.settings.declarations import (
    JOBS_LOG_EXPIRATION,
    JOBS_LOG_FILTER,
    JOBS_LOG_PERSISTENT_FILTER,
    JOBS_LOG_SETTINGS,
    JOBS_LOG_SIZE,
    STATEMENTS_ENABLED,
    STATS_ENABLED,
)
from cratepy.runtime.background import Task
from cratepy.sql.analyze.admin.job_filters import compile_job_filter

logger = logging.getLogger(__name__)


class JobsLogSettings:
    """Keeps the policy of a jobs log in line with the cluster state."""

    def __init__(self, cluster: ClusterService, log: JobsLog, configured: Mapping[str, Any]) -> None:
        """``configured`` has the node's settings as the operator wrote them."""
        self._cluster = cluster
        self._log = log
        self._defaults = {name: _read_default(name, configured) for name in JOBS_LOG_SETTINGS}
        self._applied: tuple[object, ...] = ()
        #: The names of the filters that are set and cannot be used.
        self.ignored: tuple[str, ...] = ()
        cluster.add_applier(self._apply)

    async def run(self) -> None:
        """Filter the finished statements until cancelled."""
        await self._cluster.tasks.repeat(Task.JOBS_LOG, self._log.run_round)

    def _apply(self, _old: ClusterState, state: ClusterState) -> None:
        """Give the log a new policy if one of its settings has changed."""
        values = {
            name: default if (value := state.setting(name)) is None else value
            for name, default in self._defaults.items()
        }
        node = state.nodes.get(self._cluster.node_id)
        node_name = "" if node is None else node.name
        if (wanted := (node_name, *values.values())) == self._applied:
            return
        self._applied = wanted
        filters = {name: _compile(name, str(values[name])) for name in (JOBS_LOG_FILTER, JOBS_LOG_PERSISTENT_FILTER)}
        self.ignored = tuple(name for name, compiled in filters.items() if compiled is None)
        memory, persistent = filters.values()
        policy = JobsLogPolicy(
            is_enabled=bool(values[STATS_ENABLED]),
            counts_shapes=bool(values[STATS_ENABLED] and values[STATEMENTS_ENABLED]),
            size=int(str(values[JOBS_LOG_SIZE])),
            expiration_ms=int(str(values[JOBS_LOG_EXPIRATION])),
            memory_filter=True if memory is None else memory,
            persistent_filter=False if persistent is None else persistent,
            node_id=self._cluster.node_id,
            node_name=node_name,
        )
        self._log.configure(policy)


def _read_default(name: str, configured: Mapping[str, Any]) -> SettingValue:
    """Return the setting's value in the node's configuration, or its default if that has no valid one."""
    if configured.get(name) is not None:
        try:
            return parse_cluster_value(name, configured[name])
        except CrateError as error:
            logger.warning("setting [%s] is ignored: %s", name, error.message)
    return parse_cluster_value(name, CLUSTER_SETTINGS[name].default)


def _compile(name: str, text: str) -> JobFilter | bool | None:
    """Return the compiled filter, or None after a warning if it cannot be used."""
    if text in ("true", "false"):
        return text == "true"
    try:
        return compile_job_filter(text, fold)
    except Exception as error:  # An error while a state is applied would stop the node, and again at each start.
        reason = error.message if isinstance(error, CrateError) else type(error).__name__
        logger.warning("setting [%s] is ignored: %s", name, mask_secrets(reason)[: limits.LOG_TEXT_CHARS_MAX])
        return None
