"""The steps that create and drop tables, and add or drop their primary keys."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from tests.simulation.database.choices import RETENTION_DAYS, Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.layouts import DECLARED, PARTITION_COLUMN
from tests.simulation.database.model import Database, Table
from tests.simulation.database.steps.maintenance import TableStep
from tests.simulation.database.steps.retention import format_retention
from tests.simulation.database.steps.rollups import DropRollup
from tests.simulation.database.steps.step import Step, require, require_table

#: More tables would make each check slower, and the steps would meet less often.
TABLES_MAX: Final = 2


def _format_primary_key(series_column: str, *, is_partitioned: bool) -> str:
    return f"PRIMARY KEY ({series_column}, time{f', {PARTITION_COLUMN}' if is_partitioned else ''})"


@dataclass(frozen=True)
class CreateTable(Step):
    """Creates a table with dynamic columns."""

    table: str
    has_primary_key: bool = True
    is_partitioned: bool = False
    shards: int = 1
    refreshes_itself: bool = False
    retention_days: int | None = None

    weight = 0.7

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(
            "t",
            has_primary_key=choices.happens(0.65),
            is_partitioned=choices.happens(0.45),
            shards=choices.pick((1, 1, 2)),
            refreshes_itself=choices.happens(0.4),
            retention_days=choices.pick((None, *RETENTION_DAYS)),
        )

    def apply(self, database: Database) -> None:
        require(not database.is_disk_full)
        require(not database.tables, DropTable(next(iter(database.tables), "")))
        database.tables[self.table] = Table(
            layout=DECLARED,
            id=database.make_id(),
            has_primary_key=self.has_primary_key,
            is_partitioned=self.is_partitioned,
            retention_days=self.retention_days,
            may_lag=not self.refreshes_itself,
        )

    async def run(self, cluster: Cluster, database: Database) -> None:
        elements = ["sensor TEXT", "time TIMESTAMPTZ(6)", "tags OBJECT(DYNAMIC)"]
        elements += [f"{PARTITION_COLUMN} AS date_trunc('day', time)"] * self.is_partitioned
        elements += [_format_primary_key("sensor", is_partitioned=self.is_partitioned)] * self.has_primary_key
        settings = ["column_policy = 'dynamic'"] + ["refresh_interval = 0"] * (not self.refreshes_itself)
        settings += [format_retention(self.retention_days)] if self.retention_days else []
        partitions = f"PARTITIONED BY ({PARTITION_COLUMN}) " if self.is_partitioned else ""
        await cluster.sql(
            f"CREATE TABLE {self.table} ({', '.join(elements)}) CLUSTERED INTO {self.shards} SHARDS {partitions}"
            f"WITH ({', '.join(settings)})"
        )

    def simplify(self) -> list[Step]:
        plain = vars(CreateTable(self.table))
        return [replace(self, **{name: value}) for name, value in plain.items() if getattr(self, name) != value]


class DropTable(TableStep):
    """Drops a table with its rollups."""

    weight = 0.3
    works_on_full_disks = True

    def apply(self, database: Database) -> None:
        require_table(database, self.table)
        for name, rollup in database.find_rollups(self.table).items():
            require(database.owner_may(rollup, "DDL"), DropRollup(self.table, name))
            del database.rollups[name]
        del database.tables[self.table]

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(f"DROP TABLE {self.table} CASCADE")


class AddPrimaryKey(TableStep):
    """Adds a primary key, which rewrites the table."""

    weight = 4.0

    def apply(self, database: Database) -> None:
        table = require_table(database, self.table)
        require(not table.has_primary_key)
        table.has_primary_key = True
        table.rewrites += 1

    async def run(self, cluster: Cluster, database: Database) -> None:
        table = database.tables[self.table]
        key = _format_primary_key(table.layout.series_column, is_partitioned=table.is_partitioned)
        await cluster.sql(f"ALTER TABLE {self.table} ADD {key}")


class DropPrimaryKey(TableStep):
    """Drops the primary key of a table that no agent has created, which rewrites it."""

    def apply(self, database: Database) -> None:
        table = require_table(database, self.table)
        require(table.has_primary_key and table.layout is DECLARED)
        table.has_primary_key = False
        table.rewrites += 1

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(f"ALTER TABLE {self.table} DROP CONSTRAINT {self.table}_pkey")
