"""The steps that let retention drop or move the oldest partitions of a table because of its size.

The model does not know sizes. A step names the number of days that stay, and derives a limit from the cluster's sizes
that lies halfway into the next older partition. The limit is removed afterwards.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

import trio

from tests.simulation.database.choices import DAYS_APART, Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.growth import wait_until_grown
from tests.simulation.database.layouts import PARTITION_COLUMN, RowKey, find_day
from tests.simulation.database.model import Database
from tests.simulation.database.steps import maintenance, retention, snapshots, writes
from tests.simulation.database.steps.step import require, require_table
from tests.simulation.nodes.ledger import Violation

_READ_TIERS: Final = """SELECT partition_ident, "values", tier, cold_bytes, reason
FROM sys.partition_tiers WHERE table_name = ?"""
_READ_LIVE_BYTES: Final = """SELECT partition_ident, sum(size * num_docs / (num_docs + deleted_docs))
FROM sys.segments WHERE table_name = ? AND "primary" AND num_docs > 0 GROUP BY 1"""
#: A partition is moved once it was quiet for a round, and only a few are moved at a time.
_MOVE_ROUNDS_MAX: Final = 20


@dataclass(frozen=True)
class ExpireBySize(retention.Expire):
    """Lets retention run while a table has room for only its newest days. With none, the newest still stays."""

    table: str
    kept_days: int

    weight = 4.0
    setting: ClassVar[str] = '"retention.max_size"'
    counts_cold_bytes: ClassVar[bool] = True

    @classmethod
    def draw(cls, choices: Choices) -> ExpireBySize:
        return cls(choices.pick_table(), choices.pick((0, 1, 1, 2)))

    def get_table(self) -> str:
        return ""

    def list_days(self, database: Database) -> list[int]:
        """Return the days of the table's rows that are not too old, newest first."""
        table = database.tables[self.table]
        old = retention.list_old_keys(database, table)
        return sorted({find_day(key[1]) for key in table.rows if key not in old}, reverse=True)

    def apply(self, database: Database) -> None:
        table = require_table(database, self.table)
        require(table.is_partitioned)
        days = self.list_days(database)
        missing = database.today - DAYS_APART if database.today in days else database.today
        require(len(days) > max(self.kept_days, 1), writes.Insert(self.table, (("a", missing, 0, {}),)))
        require(not table.unrefreshed, maintenance.Refresh(self.table))
        old = {name: retention.list_old_keys(database, table) for name, table in database.tables.items()}
        old[self.table] += self.list_dropped_keys(database)
        retention.remove_expired(database, old)

    def list_dropped_keys(self, database: Database) -> list[RowKey]:
        excess = self.list_days(database)[max(self.kept_days, 1) :]
        return [key for key in database.tables[self.table].rows if find_day(key[1]) in excess]

    async def run(self, cluster: Cluster, database: Database) -> None:
        await self.set_limit(cluster, database)
        await super().run(cluster, database)
        await cluster.sql(f"ALTER TABLE {self.table} RESET ({self.setting})")

    async def set_limit(self, cluster: Cluster, database: Database, further_settings: str = "") -> None:
        await wait_until_grown(cluster)
        await maintenance.Optimize(self.table).run(cluster, database)  # Only fully merged segments count.
        live_bytes = dict(map(tuple, await cluster.sql(_READ_LIVE_BYTES, args=[self.table])))
        by_day = {}
        for ident, values, tier, cold_bytes, _ in await cluster.sql(_READ_TIERS, args=[self.table]):
            size = cold_bytes * self.counts_cold_bytes if tier == "COLD" else live_bytes.get(ident, 0)
            by_day[find_day(values[PARTITION_COLUMN])] = int(size)
        sizes = [by_day.get(day, 0) for day in self.list_days(database)]
        next_size = next(filter(None, sizes[self.kept_days :]), 0)
        limit = sum(sizes[: self.kept_days]) + next_size // 2 + 1 if self.kept_days else 1
        settings = f""""retention.column" = 'time', {self.setting} = {{size}}{further_settings}"""
        await cluster.sql_with_size(f"ALTER TABLE {self.table} SET ({settings})", limit)


class MoveBySize(ExpireBySize):
    """Lets retention run while a table has local room for only its newest days. The others become cold."""

    weight = 3.0
    setting = '"retention.max_local_size"'
    counts_cold_bytes = False

    def list_dropped_keys(self, database: Database) -> list[RowKey]:
        return []

    async def run(self, cluster: Cluster, database: Database) -> None:
        await snapshots.create_repository(cluster)
        await self.set_limit(cluster, database, """, "retention.cold_repository" = 'backups'""")
        days, movable = self.list_days(database), await self._list_movable_days(cluster)
        kept, excess = days[: max(self.kept_days, 1)], days[max(self.kept_days, 1) :]
        await cluster.sql(retention.RESUME_RETENTION)
        for _ in range(_MOVE_ROUNDS_MAX):
            await retention.wait_for_round(cluster)
            if (left := await self._list_movable_days(cluster)).isdisjoint(excess):
                break
            await trio.sleep(0.5)
        await retention.Expire().run(cluster, database)
        await cluster.sql(f'ALTER TABLE {self.table} RESET ({self.setting}, "retention.cold_repository")')
        if left.intersection(days) != movable.intersection(kept):
            raise Violation(f"the wrong partitions are moved: of {sorted(movable)}, {sorted(left)} are local")

    async def _list_movable_days(self, cluster: Cluster) -> set[int]:
        """Return the days of the local partitions, except those that a statement has brought back."""
        return {
            find_day(values[PARTITION_COLUMN])
            for _, values, tier, _, reason in await cluster.sql(_READ_TIERS, args=[self.table])
            if tier == "LOCAL" and "brought back" not in (reason or "")
        }
