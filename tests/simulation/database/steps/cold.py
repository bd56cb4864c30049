"""The steps that move partitions to a repository and back, also beside a kill, a write or a faulty store.

A move changes no answer, so the model does not record it. Partitions stay cold until a step needs them writable.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

import trio

from cratepy.errors import first_cause
from cratepy.model.cluster.state import ClusterState
from tests.named_limits import limits
from tests.simulation.database import checks
from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.layouts import PARTITION_COLUMN, find_day, find_start_ms
from tests.simulation.database.model import Database
from tests.simulation.database.steps import (
    columns,
    deletes,
    disasters,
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
from tests.simulation.database.store_faults import STORE_FAULTS, intercepting, make_fault
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.node import ConnectionLost
from tests.simulation.nodes.protocol_clients import Refused

DELAYS_MS: Final = (0, 2, 5, 10, 20, 30, 40, 60, 80, 120, 200)
#: No move of a history's small partitions has more steps.
MOVE_STEPS_MAX: Final = 64
#: The event of a kill that comes after all steps of its move.
KILLED_AFTER_MOVE: Final = "the move has ended before the kill"
#: The simulated time for which the store still fails after the statements, and for a failure to reach the master.
_FAULT_S: Final = 1.0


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
        return cls(choices.pick((MoveToRepository, MoveToLocal)).draw(choices), fault, choices.pick(DELAYS_MS))

    async def run(self, cluster: Cluster, database: Database) -> None:
        await snapshots.create_repository(cluster)
        if isinstance(self.work, MoveToLocal):
            await MoveToRepository(self.work.table, self.work.day).run(cluster, database)
        await super().run(cluster, database)
        await self.work.run(cluster, database)


@dataclass(frozen=True)
class DisturbedMove(Step):
    """A move in either direction that something happens to. The client then repeats it, which has to succeed."""

    move: MoveToRepository

    weight = 2.5

    @staticmethod
    def draw_move(choices: Choices) -> MoveToRepository:
        return choices.pick((MoveToRepository, MoveToLocal)).draw(choices)

    def apply(self, database: Database) -> None:
        self.move.apply(database)

    async def run(self, cluster: Cluster, database: Database) -> None:
        await snapshots.create_repository(cluster)
        opposite = MoveToRepository if isinstance(self.move, MoveToLocal) else MoveToLocal
        await opposite(self.move.table, self.move.day).run(cluster, database)
        await _wait_for_releases(cluster)
        await self.disturb(cluster, database)
        await cluster.wait_until_settled()
        await self.move.run(cluster, database)

    async def disturb(self, cluster: Cluster, database: Database) -> None:
        raise NotImplementedError

    def simplify(self) -> list[Step]:
        return [self.move]


@dataclass(frozen=True)
class KillAtStepOfMove(DisturbedMove):
    """Kills nodes after so many steps of a move and its cleanup: new cluster states, and requests to the store."""

    kill: Step
    steps: int

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        kill = choices.pick((faults.Kill, faults.CutPower)).draw(choices)
        return cls(cls.draw_move(choices), kill, choices.pick(range(1, MOVE_STEPS_MAX)))

    async def disturb(self, cluster: Cluster, database: Database) -> None:
        is_due, token, left = trio.Event(), trio.lowlevel.current_trio_token(), self.steps
        version = cluster.state.version

        def count_state(_old: ClusterState, new: ClusterState) -> None:
            nonlocal left, version
            if new.version > version:
                left, version = left - 1, new.version
                if left == 0:
                    is_due.set()

        def count_request(_method: str, _subject: Any, call: Callable[[], Any]) -> Any:
            nonlocal left
            try:
                return call()
            finally:
                if (left := left - 1) == 0:
                    token.run_sync_soon(is_due.set)
                    cluster.world.threads.sleep(0.001)

        async def move() -> None:
            with suppress(Refused, ConnectionLost):
                await self.move.run(cluster, database)
                await _wait_for_releases(cluster)
            if left > 0:
                cluster.world.record_event("step", KILLED_AFTER_MOVE)
                is_due.set()

        for process in cluster.processes:
            process.cluster.add_applier(count_state)
        try:
            with intercepting(count_request):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(move)
                    await is_due.wait()
                    await self.kill.run(cluster, database)
        except ExceptionGroup as group:
            raise first_cause(group) from None


@dataclass(frozen=True)
class MoveOnFaultyStore(DisturbedMove):
    """Reads a table and moves a partition while a share of the store's replies is late or wrong.

    Each statement gives the right answer, or says to try again.
    """

    fault: str
    share: float

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(cls.draw_move(choices), choices.pick(STORE_FAULTS), choices.pick((0.1, 0.4, 1.0)))

    async def disturb(self, cluster: Cluster, database: Database) -> None:
        with intercepting(make_fault(cluster.world, self.fault, self.share)):
            with self._allowing_outage():
                await checks.check_table(cluster, database, self.move.table)
            with self._allowing_outage():
                await self.move.run(cluster, database)
            await cluster.wait_until_settled()
            with self._allowing_outage():
                await checks.check_table(cluster, database, self.move.table)
            await trio.sleep(_FAULT_S)
        await trio.sleep(_FAULT_S)

    @contextmanager
    def _allowing_outage(self) -> Iterator[None]:
        try:
            yield
        except Refused as error:
            if self.fault in ("slow", "short_listings") or not str(error).startswith("503 "):
                raise


class WriteDuringMove(overlaps.Overlap):
    """Writes rows while their partition becomes cold. A write that is refused is repeated once it is back."""

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(MoveToRepository.draw(choices), writes.Upsert.draw(choices), choices.pick(DELAYS_MS[:5]))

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
            await bring_back(cluster)
            await self.other.run(cluster, database)


#: The steps that work on cold partitions.
_LEAVE_COLD: Final = (
    *(MoveToRepository, KillDuringMove, DisturbedMove),
    *(faults.Restart, faults.NearlyFillDisks, deletes.DeleteDay, dumps.Dump, tables.DropTable),
    *(columns.AddColumn, columns.DropColumn, columns.RenameColumn, columns.AddKey, tables.CreateTable),
    *(maintenance.Refresh, maintenance.Flush, maintenance.Optimize, maintenance.Idle, maintenance.SetSortKey),
    *(retention.SetRetention, retention.PassDays, retention.Expire),
    *(rollups.CreateRollup, rollups.StackRollup, rollups.RefreshRollup, rollups.DropRollup, rollups.ChangeOwner),
    *(snapshots.Snapshot, snapshots.Restore, snapshots.SwapCopy, snapshots.RestoreUsers),
    *(disasters.LoseCluster, disasters.ShipOrder, disasters.TieToNodes),
    *(users.CreateUser, users.DropUser, users.Grant, users.Revoke, users.Deny),
)


async def prepare_for(step: Step, cluster: Cluster) -> None:
    """Bring back the cold partitions that the step may need to change."""
    write = step.write if isinstance(step, writes.OddWrite) else step
    if isinstance(write, writes.Write) and not isinstance(write, writes.Update | writes.Merge):
        await bring_back(cluster, {find_start_ms(day) for _, day, _, _ in write.points})
    elif not isinstance(step, _LEAVE_COLD) or isinstance(step, columns.DropKey | columns.RenameKey):
        await bring_back(cluster)


async def bring_back(cluster: Cluster, starts_ms: Collection[int] | None = None) -> None:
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


async def wait_for_recovery(cluster: Cluster) -> None:
    """Wait until the moves that a fault has held up have ended by themselves."""

    def is_moving() -> bool:
        tiers = (table.definition.cold for table in cluster.state.tables.values())
        return any(tier is not None and tier.phase != "cold" for tier in tiers)

    await cluster.wait_until(lambda: not is_moving(), "a move does not go on after its fault")
    await cluster.wait_until_settled()


async def _wait_for_releases(cluster: Cluster) -> None:
    def is_done() -> bool:
        return bool(cluster.processes) and not cluster.state.cold_releases

    checks_s = (limits.COLD_COPY_CHECKS + 1) * limits.COLD_COPY_CHECK_MS / 1000  # A restart delays the releases.
    term = None
    with trio.move_on_after(checks_s) as waiting:
        while not is_done():
            if cluster.processes and term != (term := cluster.state.coordination.term):
                # The step's kill can come during this wait, and the next master begins its checks again.
                waiting.deadline = trio.current_time() + checks_s
            await trio.sleep(0.1)
    await cluster.wait_until(is_done, "cold files are never released")


def _has_cold_partitions(cluster: Cluster) -> bool:
    return any(table.definition.cold is not None for table in cluster.state.tables.values())
