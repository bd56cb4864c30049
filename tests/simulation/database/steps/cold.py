"""The steps that move partitions to a repository and back, also beside a kill or a write.

A move changes no answer, so the model does not record it. Partitions stay cold until a step needs them writable.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import trio

from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.layouts import PARTITION_COLUMN, find_day, find_start_ms
from tests.simulation.database.model import Database
from tests.simulation.database.steps import (
    columns,
    deletes,
    dumps,
    faults,
    maintenance,
    overlaps,
    retention,
    rollups,
    snapshots,
    tables,
    users,
    writes,
)
from tests.simulation.database.steps.step import Step, require, require_table
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.protocol_clients import Refused

_DELAYS_MS: Final = (0, 2, 5, 10, 20, 30, 40, 60, 80, 120, 200)


async def _move(cluster: Cluster, table: str, start_ms: int, target: str) -> None:
    await cluster.sql(f"ALTER TABLE {table} PARTITION ({PARTITION_COLUMN} = {start_ms}) MOVE TO {target}")


@dataclass(frozen=True)
class MoveToRepository(Step):
    """Makes the partition of a day cold."""

    table: str
    day: int

    weight = 6.0

    @classmethod
    def draw(cls, choices: Choices) -> MoveToRepository:
        table = choices.pick_table()
        return cls(table, find_day(choices.pick_stored_key(table)[1]))

    def apply(self, database: Database) -> None:
        table = require_table(database, self.table)
        require(table.is_partitioned and not database.is_disk_full)
        require(any(find_day(time_ms) == self.day for _, time_ms in table.rows))

    async def run(self, cluster: Cluster, database: Database) -> None:
        await snapshots.create_repository(cluster)
        await _move(cluster, self.table, find_start_ms(self.day), "REPOSITORY backups")


class MoveToLocal(MoveToRepository):
    """Brings the partition of a day back, if it is cold."""

    weight = 1.0

    async def run(self, cluster: Cluster, database: Database) -> None:
        await _move(cluster, self.table, find_start_ms(self.day), "LOCAL")


class KillDuringMove(overlaps.KillDuring):
    """Kills nodes during a move in either direction. The client then repeats it, which has to succeed."""

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        fault = choices.pick((faults.Kill, faults.CutPower, faults.Restart)).draw(choices)
        return cls(choices.pick((MoveToRepository, MoveToLocal)).draw(choices), fault, choices.pick(_DELAYS_MS))

    async def run(self, cluster: Cluster, database: Database) -> None:
        await snapshots.create_repository(cluster)
        if isinstance(self.work, MoveToLocal):
            await MoveToRepository(self.work.table, self.work.day).run(cluster, database)
        await super().run(cluster, database)
        await self.work.run(cluster, database)


class WriteDuringMove(overlaps.Overlap):
    """Writes rows while their partition becomes cold. A write that is refused is repeated once it is back."""

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(MoveToRepository.draw(choices), writes.Upsert.draw(choices), choices.pick(_DELAYS_MS[:5]))

    async def run(self, cluster: Cluster, database: Database) -> None:
        is_written = False
        await snapshots.create_repository(cluster)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.work.run, cluster, database)
            await self.wait_for_moment(cluster)
            with suppress(Refused):
                await self.other.run(cluster, database)
                is_written = True
        if not is_written:
            await _bring_back(cluster)
            await self.other.run(cluster, database)


#: The steps that work on cold partitions.
_LEAVE_COLD: Final = (
    *(MoveToRepository, KillDuringMove, faults.Restart, deletes.DeleteDay, dumps.Dump, tables.DropTable),
    *(columns.AddColumn, columns.DropColumn, columns.RenameColumn, columns.AddKey, tables.CreateTable),
    *(maintenance.Refresh, maintenance.Flush, maintenance.Optimize, maintenance.Idle, maintenance.SetSortKey),
    *(retention.SetRetention, retention.PassDays, retention.Expire),
    *(rollups.CreateRollup, rollups.StackRollup, rollups.RefreshRollup, rollups.DropRollup, rollups.ChangeOwner),
    *(snapshots.Snapshot, snapshots.Restore, snapshots.SwapCopy, snapshots.RestoreUsers),
    *(users.CreateUser, users.DropUser, users.Grant, users.Revoke, users.Deny),
)


async def prepare_for(step: Step, cluster: Cluster) -> None:
    """Bring back the cold partitions that the step may need to change."""
    write = step.write if isinstance(step, writes.OddWrite) else step
    if isinstance(write, writes.Write) and not isinstance(write, writes.Update | writes.Merge):
        await _bring_back(cluster, {find_start_ms(day) for _, day, _, _ in write.points})
    elif not isinstance(step, _LEAVE_COLD) or isinstance(step, columns.DropKey | columns.RenameKey):
        await _bring_back(cluster)


async def _bring_back(cluster: Cluster, starts_ms: Collection[int] | None = None) -> None:
    """Bring back the partitions of all tables that begin at these times, or all partitions."""
    if not _has_cold_partitions(cluster):
        return
    for table, values in await cluster.sql(
        """SELECT table_name, "values" FROM sys.partition_tiers WHERE repository IS NOT NULL ORDER BY 1, since"""
    ):
        if starts_ms is None or values[PARTITION_COLUMN] in starts_ms:
            await _move(cluster, table, values[PARTITION_COLUMN], "LOCAL")
    await cluster.wait_until_settled()
    if starts_ms is None and _has_cold_partitions(cluster):
        raise Violation("a partition stays cold")


def _has_cold_partitions(cluster: Cluster) -> bool:
    return any(table.definition.cold is not None for table in cluster.state.tables.values())
