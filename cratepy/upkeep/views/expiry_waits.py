"""Decides how long retention waits for each rollup that is to take over expiring rows, and goes on without some.

A rollup that may hold back retention (:func:`~cratepy.model.cluster.view_dependencies.is_awaited`) has the time
limit of any scheduled refresh, and its failure stops the removal. The rollups of mere readers share a shorter time. One
that fails is left out, and loses the rows as it would by a DELETE.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

import trio

from cratepy.errors import (
    CrateError,
    NodeStopping,
    NodeUnavailable,
    NoMaster,
    OutcomeUnknown,
    PublicationTimeout,
    ShardUnavailable,
)
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import find_awaited_rollups, find_rollups_above
from cratepy.upkeep.views.supervision import Supervisor, find_time_limit_s

logger = logging.getLogger(__name__)

#: How long retention waits for rollups whose owners may not hold it back. Expired partitions refuse writes meanwhile.
VIEW_READERS_WAIT_S: Final = 300.0
#: The errors that a restart or an election causes. They say nothing about the rollup.
_OUTAGES: Final = (NodeStopping, NodeUnavailable, NoMaster, OutcomeUnknown, PublicationTimeout, ShardUnavailable)


class ExpiryWaits:
    """The time limits of the rollups in one removal of a relation's old rows."""

    def __init__(self, supervisor: Supervisor, state: ClusterState, source: TableDefinition, *, now_ms: int) -> None:
        self._supervisor, self._source, self._limit_s = supervisor, source, find_time_limit_s(state)
        protected = {view.oid for view in find_awaited_rollups(state, source.name)}
        self._readers = {view.oid for view in find_rollups_above(state, source.name)} - protected
        self._readers_s = VIEW_READERS_WAIT_S
        progress = state.retention.get(str(source.oid))
        waited_ms = 0 if progress is None or progress.delay is None else now_ms - progress.delay.since_ms
        self._waits_for_outage = waited_ms < VIEW_READERS_WAIT_S * 1000

    @asynccontextmanager
    async def attempt(self, view: TableDefinition, stack: AsyncExitStack) -> AsyncIterator[AsyncExitStack]:
        """Run a block that refreshes one rollup, within that rollup's time limit.

        If its owner can only read the table, a CrateError is logged instead of raised, except during a short outage.
        What the block enters on the provided stack, such as its claim, moves to ``stack`` if it succeeds.
        """
        is_readers, started = view.oid in self._readers, trio.current_time()
        timeout_s = min(self._limit_s, self._readers_s / len(self._readers)) if is_readers else self._limit_s
        try:
            with self._supervisor.supervise(view.oid, timeout_s=timeout_s):
                async with AsyncExitStack() as attempt_stack:
                    yield attempt_stack
                    stack.push_async_exit(attempt_stack.pop_all())
        except CrateError as error:
            # The restart of a node must not cost a reader's view its history.
            is_passing = isinstance(error, _OUTAGES) and self._waits_for_outage
            if not is_readers or is_passing:
                raise
            logger.warning("retention of %s goes on without view %s: %s", self._source.name, view.name, error.message)
        finally:
            if is_readers:
                self._readers.remove(view.oid)
                self._readers_s = max(0.0, self._readers_s - (trio.current_time() - started))
