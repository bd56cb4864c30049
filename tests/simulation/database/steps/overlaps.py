"""The steps in which something happens while longer work runs: a kill, a write, or the expiry of rows."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import trio

from cratepy.errors import first_cause
from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.model import Database, is_key
from tests.simulation.database.steps import columns, deletes, maintenance, rollups, size_limits, tables, writes
from tests.simulation.database.steps.dumps import read_dump
from tests.simulation.database.steps.faults import CutPower, Kill, Restart
from tests.simulation.database.steps.retention import RESUME_RETENTION, Expire, list_old_keys, wait_for_round
from tests.simulation.database.steps.step import Inapplicable, MustRefuse, Step, require
from tests.simulation.nodes.node import ConnectionLost
from tests.simulation.nodes.protocol_clients import Refused

#: The steps that take a while, and that have the same effect if they are repeated.
_WORK: Final = (
    *(Expire, Expire, Expire, rollups.RefreshRollup, maintenance.Resize, maintenance.Optimize),
    *(columns.RetypeColumn, columns.DropKey, columns.RenameKey, tables.AddPrimaryKey),
)
_WRITES: Final = (writes.Insert, writes.Bulk, writes.Upsert, writes.Update, writes.LineProtocol, writes.Widen)
#: A client may repeat these too. They end too soon for a write to overlap with them.
_SHORT_WORK: Final = (writes.Upsert, writes.Update, columns.DropColumn, columns.RenameColumn, deletes.DeleteDay)
_DELAYS_MS: Final = (0, 2, 5, 10, 20, 40, 80, 150, 300, 600)


@dataclass(frozen=True)
class Overlap(Step):
    """Starts ``work``, and takes another step after a delay."""

    work: Step
    other: Step
    delay_ms: int

    weight = 2.5

    def apply(self, database: Database) -> None:
        require(not database.is_disk_full)
        try:
            self.work.apply(database)
            self.other.apply(database)
        except MustRefuse:
            raise Inapplicable from None

    async def run(self, cluster: Cluster, database: Database) -> None:
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.work.run, cluster, database)
                await self.wait_for_moment(cluster)
                await self.other.run(cluster, database)
        except ExceptionGroup as group:
            raise first_cause(group) from None

    async def wait_for_moment(self, cluster: Cluster) -> None:
        if isinstance(self.work, Expire):
            begun = sum(process.retention.begun_rounds for process in cluster.processes)
            while sum(one.retention.begun_rounds for one in cluster.processes) == begun:  # noqa: ASYNC110
                await trio.sleep(0.01)
        await trio.sleep(self.delay_ms / 1000)

    def get_table(self) -> str:
        return ""

    def simplify(self) -> list[Step]:
        return [self.work, self.other]


class KillDuring(Overlap):
    """Kills nodes during the work. The client then repeats it, and is refused if the work had gone on by itself."""

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        fault = choices.pick((Kill, CutPower, Restart))
        if choices.happens(0.3):
            return cls(choices.pick(_SHORT_WORK).draw(choices), fault.draw(choices), choices.pick(_DELAYS_MS[:4]))
        work = choices.pick((*_WORK, size_limits.ExpireBySize, size_limits.ExpireBySize)).draw(choices)
        return cls(work, fault.draw(choices), choices.pick(_DELAYS_MS))

    async def run(self, cluster: Cluster, database: Database) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._try_work, cluster, database)
            await self.wait_for_moment(cluster)
            if isinstance(self.work, Expire):
                nursery.cancel_scope.cancel()  # Retention goes on. Only the waiting for it ends.
            with trio.CancelScope(shield=True):
                await self.other.run(cluster, database)
        await cluster.wait_until_settled()
        await self._try_work(cluster, database)

    async def _try_work(self, cluster: Cluster, database: Database) -> None:
        with suppress(Refused, ConnectionLost):
            await self.work.run(cluster, database)


class WriteDuring(Overlap):
    """Writes rows during the work. The model does not depend on which of the two is first."""

    weight = 5.0

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(choices.pick(_WORK).draw(choices), choices.pick(_WRITES).draw(choices), choices.pick(_DELAYS_MS))

    def apply(self, database: Database) -> None:
        # A rewrite fails if a writer changes a column that it converts, and the object is one column.
        changed, written = self.work.list_columns(database), self._list_written_columns(database)
        require(not any(one == other or (is_key(one) and is_key(other)) for one in changed for other in written))
        reverse = database.copy()
        Overlap(self.other, self.work, 0).apply(reverse)
        super().apply(database)
        if isinstance(self.work, Expire):
            require(not any(list_old_keys(database, table) for table in database.tables.values()))
        for name, table in database.tables.items():
            table.unrefreshed |= {
                key: (*table.unrefreshed.get(key, ()), *rows) for key, rows in reverse.tables[name].unrefreshed.items()
            }

    def _list_written_columns(self, database: Database) -> tuple[str, ...]:
        """Return the columns that the write names, and those that it adds, such as the tag of an agent's host."""
        require((name := self.other.get_table()) in database.tables)
        after = database.copy()
        with suppress(MustRefuse):
            self.other.apply(after)
        added = [column for column in after.tables[name].columns if column not in database.tables[name].columns]
        return (*self.other.list_columns(database), *added)


class WorkDuringExpiry(Overlap):
    """Resizes, rewrites or merges a table, or refreshes a rollup, while retention runs."""

    weight = 4.0

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        other = choices.pick(kind for kind in _WORK if kind is not Expire).draw(choices)
        return cls(Expire(), other, choices.pick(_DELAYS_MS[:7]))

    def apply(self, database: Database) -> None:
        Overlap(self.other, self.work, 0).apply(database.copy())
        super().apply(database)


class ExpireDuringDump(Expire):
    """Lets retention run between the tables of a dump, which must still have every row exactly once."""

    weight = 3.0

    def apply(self, database: Database) -> None:
        require(database.rollups)
        super().apply(database)

    async def run(self, cluster: Cluster, database: Database) -> None:
        async def expire() -> None:
            await cluster.sql(RESUME_RETENTION)
            await wait_for_round(cluster)

        try:
            await read_dump(cluster, database, meanwhile=expire)
        except Refused as error:
            # Retention does not wait on a full disk, and the dump then has to fail rather than be wrong.
            if not (database.is_disk_full and "during the dump" in str(error)):
                raise
        await super().run(cluster, database)
