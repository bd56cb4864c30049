"""Applies the tables' retention settings (:mod:`cratepy.model.catalog.retention`) on the master: removes old rows and
makes old partitions read-only.

If the partition values determine the time, a whole partition is dropped once its newest possible row is too old.
Otherwise a DELETE is run, which appears in ``sys.jobs`` like any other. No state is kept between rounds, so a new
master simply continues. Rollups keep the buckets of dropped partitions (:mod:`cratepy.server.views.downsampling`).
"""

from __future__ import annotations

import logging
from contextlib import aclosing

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError
from cratepy.execution.engine.constants import fold
from cratepy.functions.partition_pruning import partitions_before
from cratepy.model.catalog.names import SUPERUSER, quoted_name
from cratepy.model.catalog.retention import RetentionPolicy, retention_policy
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import AlterTableSettings
from cratepy.model.cluster.partitions import typed_values
from cratepy.model.plan.plans import DeletePlan
from cratepy.server.session.session import Session, SessionServices
from cratepy.server.views.downsampling import WRITE_BLOCK, Downsampler
from cratepy.server.views.maintenance import MAINTAINED_SQL, MaintenanceSession
from cratepy.server.views.refresh import ViewRefresher
from cratepy.sql.compiler import compile_partition_columns

logger = logging.getLogger(__name__)


class RetentionSchedule:
    """The background task that enforces retention policies while this node is the master."""

    def __init__(self, cluster: ClusterService, services: SessionServices, refresher: ViewRefresher) -> None:
        self._cluster = cluster
        self._services = services
        self._clock = services.clock
        self._downsampler = Downsampler(cluster, services, refresher)

    async def run(self) -> None:
        """Apply the retention policy of every table once per ``cluster.retention.interval``, until cancelled.

        Nothing is done unless this node is the master and the interval is positive.
        """
        last = self._clock.monotonic()
        while True:
            await trio.sleep(limits.RETENTION_WATCH_S)
            given = self._cluster.state.setting("cluster.retention.interval")
            interval_s = float(limits.RETENTION_INTERVAL_MS if given is None else given) / 1000
            if self._cluster.is_master and 0 < interval_s <= self._clock.monotonic() - last:
                for uuid in [
                    uuid for uuid, table in self._cluster.state.tables.items() if table.definition.is_relation
                ]:
                    await self._apply_policy(uuid)
                last = self._clock.monotonic()

    async def _apply_policy(self, uuid: str) -> None:
        """Remove a table's expired rows and make its old partitions read-only, as its retention policy specifies.

        A table that is read-only, closed or being restored is skipped. A CrateError is only logged.
        """
        entry = self._cluster.state.tables.get(uuid)
        policy = None if entry is None else retention_policy(entry.definition)
        if entry is None or policy is None or _is_exempt(entry.definition):
            return
        try:
            if policy.period_ms is not None:
                await self._remove_old_rows(entry.definition, policy, self._clock.wall_ms() - policy.period_ms)
            if policy.read_only_after_ms is not None and entry.definition.rollup is None:
                await self._block_old_partitions(
                    entry.definition, policy, self._clock.wall_ms() - policy.read_only_after_ms
                )
        except CrateError as error:
            logger.warning("retention of %s failed, will retry: %s", entry.definition.name, error.message)

    def _find_old_partitions(
        self, table: TableDefinition, policy: RetentionPolicy, bound_ms: int
    ) -> list[TableDefinition] | None:
        """Return the partitions whose rows are all older than ``bound_ms``, in milliseconds since 1970.

        Those that are read-only, closed or being restored are left out. Return None if the partitioning does not
        determine the time.
        """
        state = self._cluster.state
        columns = compile_partition_columns(table, state=state, fold=fold, new_id=self._clock.new_id)
        uuids = partitions_before(state, table.uuid, columns, policy.column, bound_ms)
        if uuids is None:
            return None
        return [partition for uuid in uuids if not _is_exempt(partition := state.tables[uuid].definition)]

    async def _remove_old_rows(self, table: TableDefinition, policy: RetentionPolicy, bound_ms: int) -> None:
        """Remove the rows older than ``bound_ms``, by dropping partitions if possible and with a DELETE otherwise.

        If the partitioning determines the time, only whole partitions are dropped, so old rows remain in a partition
        that may also hold newer ones.
        """
        if table.rollup is not None:
            await self._downsampler.drop_buckets(table, bound_ms)
        elif (partitions := self._find_old_partitions(table, policy, bound_ms)) is None:
            await self._delete_rows(table, policy, bound_ms)
        elif partitions:
            await self._downsampler.drop_partitions(table, partitions)
            for partition in partitions:
                logger.info(
                    "retention has dropped partition %s of %s", dict(typed_values(table, partition)), table.name
                )

    async def _delete_rows(self, table: TableDefinition, policy: RetentionPolicy, bound_ms: int) -> None:
        """Delete the rows whose retention column is before ``bound_ms``, in milliseconds since 1970."""
        if table.materialized is not None:
            async with aclosing(MaintenanceSession(self._services, table, table.uuid)) as view_session:
                await view_session.run(
                    f"DELETE FROM {MAINTAINED_SQL} WHERE {quoted_name(policy.column.name)} < {bound_ms}"
                )
            return
        schema, name, column = map(quoted_name, (table.name.schema, table.name.name, policy.column.name))
        session = Session(self._services, user=SUPERUSER, aborts_transactions=False, protocol="retention")
        try:
            compiled = await session.compile(f"DELETE /* retention */ FROM {schema}.{name} WHERE {column} < {bound_ms}")
            if isinstance(compiled.plan, DeletePlan) and compiled.plan.table_uuid == table.uuid:
                # Never recompile it from its text: after a swap, the name belongs to another table.
                result = await session.execute(msgspec.structs.replace(compiled, may_recompile=False))
                if result.rowcount:
                    logger.info("retention has deleted %d rows of %s", result.rowcount, table.name)
        finally:
            await session.aclose()

    async def _block_old_partitions(self, table: TableDefinition, policy: RetentionPolicy, bound_ms: int) -> None:
        """Set ``blocks.write`` on the partitions older than ``bound_ms``, unless they already have that setting."""
        partitions = self._find_old_partitions(table, policy, bound_ms)
        if partitions is None:
            logger.warning(
                (
                    "cannot make old partitions of %s read-only: its partition values do not determine the time in "
                    "column %s"
                ),
                table.name,
                policy.column.name,
            )
        for partition in partitions or ():
            if WRITE_BLOCK not in partition.settings:
                await self._cluster.submit(
                    AlterTableSettings(name=table.name, settings={WRITE_BLOCK: True}, partition=partition.uuid)
                )
                logger.info("partition %s of %s is read-only now", dict(typed_values(table, partition)), table.name)


def _is_exempt(definition: TableDefinition) -> bool:
    """Return True if retention must skip the table or partition because it is read-only, closed or being restored."""
    is_read_only = definition.settings.get("blocks.read_only") is True
    return is_read_only or definition.is_closed or definition.restored_from is not None
