"""The steps that give tables a retention period, let rows grow old, and let retention run.

Retention is paused except during ``Expire``, so the model always knows whether a row has expired.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

import trio

from tests.simulation.database.choices import DAYS_APART, RETENTION_DAYS, Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.layouts import DAY_MS, RowKey, find_day
from tests.simulation.database.model import Database, Table
from tests.simulation.database.steps.maintenance import Refresh
from tests.simulation.database.steps.step import Step, require, require_table

PAUSE_RETENTION: Final = "SET GLOBAL PERSISTENT cluster.retention.interval = 0"
RESUME_RETENTION: Final = "SET GLOBAL PERSISTENT cluster.retention.interval = '200ms'"
#: After a restart or a failover, retention may need another round.
_ROUNDS_MAX: Final = 8


def format_retention(days: int) -> str:
    return f""""retention.column" = 'time', "retention.period" = '{days} days'"""


def list_old_keys(database: Database, table: Table) -> list[RowKey]:
    """Return the keys of the rows that are older than the table's retention period."""
    if table.retention_days is None:
        return []
    return [key for key in table.rows if find_day(key[1]) < database.today - table.retention_days]


def is_held_back(database: Database, table: str) -> bool:
    """Return True if retention has to wait for a rollup whose owner cannot read the table."""
    return not all(database.owner_may(rollup, "DQL") for rollup in database.find_rollups(table).values())


def remove_expired(database: Database, old: Mapping[str, Sequence[RowKey]]) -> None:
    """Remove these rows of each table and hand them over to its rollups, unless the table is held back."""
    for name, table in database.tables.items():
        if is_held_back(database, name):
            continue
        # Retention finds single rows with a scan. Once it has found one, a rollup has to get them all.
        is_found = database.find_rollups(name) and any(key not in table.unrefreshed for key in old[name])
        require(table.is_partitioned or is_found or not set(old[name]) & set(table.unrefreshed), Refresh(name))
        for view, rollup in database.find_rollups(name).items():
            expired = tuple(rollup.describe_row(table, key, table.rows[key]) for key in old[name])
            database.rollups[view] = replace(rollup, expired=rollup.expired + expired)
        for key in old[name]:
            table.store(key, None)


@dataclass(frozen=True)
class SetRetention(Step):
    """Sets or removes a table's retention period."""

    table: str
    days: int | None

    weight = 1.5

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(choices.pick_table(), choices.pick((None, *RETENTION_DAYS, *RETENTION_DAYS)))

    def apply(self, database: Database) -> None:
        table = require_table(database, self.table)
        require(table.retention_days != self.days)
        table.retention_days = self.days

    async def run(self, cluster: Cluster, database: Database) -> None:
        change = 'RESET ("retention.period")' if self.days is None else f"SET ({format_retention(self.days)})"
        await cluster.sql(f"ALTER TABLE {self.table} {change}")


class PassDays(Step):
    """Moves the wall clocks ahead."""

    weight = 0.3
    works_on_full_disks = True

    def apply(self, database: Database) -> None:
        database.today += 2 * DAYS_APART

    async def run(self, cluster: Cluster, database: Database) -> None:
        cluster.world.first_wall_ms += 2 * DAYS_APART * DAY_MS


class Expire(Step):
    """Lets retention run until it has nothing left to do."""

    weight = 6.0
    works_on_full_disks = True

    def apply(self, database: Database) -> None:
        old = {name: list_old_keys(database, table) for name, table in database.tables.items()}
        can_age = any(table.retention_days and table.rows for table in database.tables.values())
        require(any(old.values()), PassDays() if can_age else None)
        remove_expired(database, old)

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(RESUME_RETENTION)
        free = {name for name in database.tables if not is_held_back(database, name)}
        for _ in range(_ROUNDS_MAX):
            await wait_for_round(cluster)
            state = cluster.state
            delayed = {oid for oid, progress in state.retention.items() if progress.delay is not None}
            tables = (table.definition for table in state.tables.values())
            if not any(table.name.name in free and str(table.oid) in delayed for table in tables):
                break
            await trio.sleep(1)
        await cluster.sql(PAUSE_RETENTION)
        await cluster.wait_until(
            lambda: all(one.retention.begun_rounds == one.retention.ended_rounds for one in cluster.processes),
            "a round of retention does not end",
        )


async def wait_for_round(cluster: Cluster) -> None:
    """Wait until a round of retention has begun and ended."""
    begun = {process: process.retention.begun_rounds for process in cluster.processes}
    await cluster.wait_until(
        lambda: any(process.retention.ended_rounds > count for process, count in begun.items()),
        "a round of retention does not end",
    )
