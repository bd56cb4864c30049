"""Removes a new constraint whose statement has ended, or has lost its node, before all rows were checked against it.

A statement adds its constraint together with a :class:`Verification` in the table's definition. Each node ends the
verifications that name it but that it does not run, as after a restart. The master ends those of nodes that have left.
"""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import AsyncIterator
from functools import partial
from typing import TYPE_CHECKING

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.cluster.service import lowest_protocol_level, until_state
from cratepy.errors import CrateError, JobKilled, RelationUnknown, VersionConflict
from cratepy.model.catalog.schema import Verification
from cratepy.model.cluster.commands import EndVerification
from cratepy.model.cluster.table_changes import TableFindings
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.clock import Clock
from cratepy.shards.primary.primary_routing import newer_than

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

logger = logging.getLogger(__name__)


class Verifications:
    """Tracks the verifications that this node's statements run, and ends the abandoned ones."""

    def __init__(self, *, cluster: ClusterService, clock: Clock) -> None:
        self._cluster = cluster
        self._clock = clock
        self._running: set[str] = set()
        self._published: set[str] = set()
        self._unverified = TableFindings(lambda table: table.definition.unverified)

    @property
    def is_supported(self) -> bool:
        """True if all nodes keep verifications in the cluster state."""
        return lowest_protocol_level(self._cluster) >= Capability.CONSTRAINT_VERIFICATIONS

    @contextlib.asynccontextmanager
    async def verify(
        self, table_oid: int, constraint: str | int, *, former_shards: int = 0, former_state: str = ""
    ) -> AsyncIterator[Verification]:
        """Yield a verification, which the block adds to the table with the constraint before it checks the rows.

        The constraint stays only if the block succeeds. If it is removed after :meth:`note_published`, this raises
        JobKilled and not VersionConflict, because a statement that began again would undo another's DROP.
        """
        verification = Verification(
            id=self._clock.new_id(), node_id=self._cluster.node_id, constraint=constraint, former_state=former_state
        )
        if former_shards:
            verification = replace(verification, former_shards=former_shards, started_ms=self._clock.wall_ms())
        self._running.add(verification.id)
        try:
            yield verification
            await self._cluster.submit(
                EndVerification(table_oid=table_oid, verification=verification, is_verified=True)
            )
        except BaseException as error:
            is_explained = isinstance(error, CrateError) and verification.id in self._published
            removal = self._find_removal(table_oid, verification, error) if is_explained else None
            with trio.move_on_after(limits.ALTER_UNDO_S, shield=True):
                await self._abandon(table_oid, verification)
            if removal is not None:
                raise removal from error
            raise
        finally:
            self._running.remove(verification.id)
            self._published.discard(verification.id)

    def note_published(self, verification: Verification) -> None:
        """Record that other statements have been able to see the constraint of a running verification."""
        self._published.add(verification.id)

    def _find_removal(self, table_oid: int, verification: Verification, error: BaseException) -> CrateError | None:
        """Return the error for a verification whose constraint is gone, or None if it has failed for another reason."""
        definitions = (entry.definition for entry in self._cluster.state.tables.values())
        table = next((table for table in definitions if table.oid == table_oid and table.is_relation), None)
        if table is None:
            return RelationUnknown("The table was dropped while its rows were checked against the new constraint")
        # The master may have seen the removal before this node has.
        if verification in table.unverified and not isinstance(error, VersionConflict):
            return None
        return JobKilled(
            f"The new constraint of '{table.name}' was dropped while its rows were checked, by another statement or "
            "because this node lost contact with the master"
        )

    async def run(self) -> None:
        """Remove the constraints whose verifications no statement runs, until cancelled."""
        await self._cluster.tasks.repeat(Task.UNVERIFIED_CONSTRAINTS, self._remove_abandoned)

    async def _remove_abandoned(self) -> Pause:
        state = self._cluster.state
        entries = [state.tables[uuid] for uuid in self._unverified.update(state.tables)]
        found = [(entry.definition, known) for entry in entries for known in entry.definition.unverified]
        for table, verification in found:
            is_own, is_member = verification.node_id == self._cluster.node_id, verification.node_id in state.nodes
            if verification.id not in self._running if is_own else self._cluster.is_master and not is_member:
                logger.warning("removing a new constraint of %s: its statement did not check all rows", table.name)
                abandon = partial(self._abandon, table.oid, verification)
                await self._cluster.tasks.try_once(Task.UNVERIFIED_CONSTRAINTS, abandon, f"table {table.name}")
        return until_state(self._cluster, newer_than(state), limits.SHARD_RETRY_S if found else math.inf)

    async def _abandon(self, table_oid: int, verification: Verification) -> None:
        """Remove an unverified constraint. A failure is only logged, because :meth:`run` tries again."""
        try:
            await self._cluster.submit(
                EndVerification(table_oid=table_oid, verification=verification, is_verified=False)
            )
        except CrateError as error:
            logger.info("could not remove an unverified constraint, will retry: %s", error.message)
