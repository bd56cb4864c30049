"""The steps that take snapshots, and restore tables, partitions and users from them."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final

from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.layouts import PARTITION_COLUMN, find_day, find_start_ms
from tests.simulation.database.model import Database, Table, is_key
from tests.simulation.database.steps.deletes import DeleteDay
from tests.simulation.database.steps.maintenance import TableStep
from tests.simulation.database.steps.step import MustRefuse, Step, require, require_table
from tests.simulation.database.steps.tables import TABLES_MAX, DropTable
from tests.simulation.database.values import NUMBERS, WIDER
from tests.simulation.nodes.ledger import Violation

_WAIT: Final = "wait_for_completion = true"
COPY_SUFFIX: Final = "_copy"
CREATE_REPOSITORY: Final = "CREATE REPOSITORY backups TYPE fs WITH (location = 'backups')"


async def create_repository(cluster: Cluster) -> None:
    if not cluster.state.repositories:
        await cluster.sql(CREATE_REPOSITORY)


@dataclass(frozen=True)
class Snapshot(Step):
    """Takes a snapshot of everything."""

    name: str

    weight = 2.0
    works_on_full_disks = True

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(f"s{len(choices.database.snapshots) + 1}")

    def apply(self, database: Database) -> None:
        require(database.tables and self.name not in database.snapshots)
        database.snapshots[self.name] = database.copy()

    async def run(self, cluster: Cluster, database: Database) -> None:
        await create_repository(cluster)
        await cluster.sql(f"CREATE SNAPSHOT backups.{self.name} ALL WITH ({_WAIT})")
        found = await cluster.sql("SELECT state, failures FROM sys.snapshots WHERE name = ?", args=[self.name])
        if found != [["SUCCESS", []]]:
            raise Violation(f"a snapshot has not succeeded: {found}")


@dataclass(frozen=True)
class Restore(Step):
    """A step that restores one table of a snapshot, or a part of it."""

    snapshot: str
    table: str

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(*cls.pick_saved(choices))

    @staticmethod
    def pick_saved(choices: Choices) -> tuple[str, str]:
        snapshot = choices.pick(choices.database.snapshots)
        return snapshot, choices.pick_table(choices.database.snapshots[snapshot].tables)

    def require_saved(self, database: Database) -> Table:
        require(self.snapshot in database.snapshots and not database.is_disk_full)
        return require_table(database.snapshots[self.snapshot], self.table)

    def add_table(self, database: Database, name: str) -> None:
        require(len(database.tables) < TABLES_MAX)
        database.tables[name] = replace(self.require_saved(database).copy(), id=database.make_id(), unrefreshed={})

    async def restore(self, cluster: Cluster, what: str, options: str = "") -> None:
        await cluster.sql(f"RESTORE SNAPSHOT backups.{self.snapshot} TABLE {what} WITH ({_WAIT}{options})")


class RestoreTable(Restore):
    """Restores a dropped table with its rollups."""

    weight = 2.0

    def apply(self, database: Database) -> None:
        self.require_saved(database)
        require(self.table not in database.tables, DropTable(self.table))
        self.add_table(database, self.table)
        database.rollups |= database.snapshots[self.snapshot].find_rollups(self.table)

    async def run(self, cluster: Cluster, database: Database) -> None:
        await self.restore(
            cluster, ", ".join([self.table, *database.snapshots[self.snapshot].find_rollups(self.table)])
        )


class RestoreCopy(Restore):
    """Restores a table without its rollups, under another name."""

    weight = 2.0

    def apply(self, database: Database) -> None:
        require(self.table + COPY_SUFFIX not in database.tables and not self.table.endswith(COPY_SUFFIX))
        self.add_table(database, self.table + COPY_SUFFIX)

    async def run(self, cluster: Cluster, database: Database) -> None:
        await self.restore(cluster, self.table, f", table_rename_replacement = '$1{COPY_SUFFIX}'")


class SwapCopy(TableStep):
    """Swaps a table with its restored copy, and drops the former. The rollups then read the copy."""

    weight = 4.0

    def apply(self, database: Database) -> None:
        require(not database.is_disk_full)
        old = require_table(database, self.table)
        latest = next(reversed(database.snapshots), "")
        require(self.table + COPY_SUFFIX in database.tables, RestoreCopy(latest, self.table))
        new = database.tables[self.table] = database.tables.pop(self.table + COPY_SUFFIX)
        require(new.layout is old.layout and not database.find_rollups(self.table + COPY_SUFFIX))
        for rollup in database.find_rollups(self.table).values():
            require(not rollup.expired and database.owner_may(rollup, "DQL") and database.owner_may(rollup, "DDL"))
            require(rollup.column in new.columns and new.columns[rollup.column].type in NUMBERS)
            require(not is_key(rollup.group) or rollup.group in new.columns)
        read = [rollup.column for rollup in database.find_rollups(self.table).values() if not is_key(rollup.column)]
        if any(new.columns[name].type != old.columns[name].type for name in read):
            raise MustRefuse

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(f"ALTER CLUSTER SWAP TABLE {self.table}{COPY_SUFFIX} TO {self.table}")
        await cluster.sql(f"DROP TABLE {self.table}{COPY_SUFFIX}")


@dataclass(frozen=True)
class RestorePartition(Restore):
    """Restores the partition of a day into its table, whose columns may have changed since."""

    day: int

    weight = 10.0

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        snapshot, table = cls.pick_saved(choices)
        return cls(snapshot, table, find_day(choices.pick(choices.database.snapshots[snapshot].tables[table].rows)[1]))

    def apply(self, database: Database) -> None:
        saved, table = self.require_saved(database), require_table(database, self.table)
        rows = {key: row for key, row in saved.rows.items() if find_day(key[1]) == self.day}
        require(rows and table.is_partitioned and table.id == saved.id)
        require(not any(rollup.expired for rollup in database.find_rollups(self.table).values()))
        require(all(find_day(time_ms) != self.day for _, time_ms in table.rows), DeleteDay(self.table, self.day))
        known = {column.id: column.type for column in saved.columns.values()}
        if table.rewrites != saved.rewrites:
            retyped = [one for one in table.columns.values() if known.get(one.id, one.type) != one.type]
            is_incompatible = any(WIDER.get(known[one.id]) != one.type for one in retyped)
            require(is_incompatible or table.has_primary_key != saved.has_primary_key)
            raise MustRefuse
        defaults = {one.id: one.default for one in table.columns.values() if one.id not in known}
        for key, row in rows.items():
            table.store(key, {**{column: one for column, one in defaults.items() if one is not None}, **row})

    async def run(self, cluster: Cluster, database: Database) -> None:
        await DeleteDay(self.table, self.day).run(cluster, database)  # An empty partition may be left.
        await self.restore(cluster, f"{self.table} PARTITION ({PARTITION_COLUMN} = {find_start_ms(self.day)})")


@dataclass(frozen=True)
class RestoreUsers(Step):
    """Restores the users with their privileges."""

    snapshot: str

    weight = 4.0
    works_on_full_disks = True

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(choices.pick(choices.database.snapshots))

    def apply(self, database: Database) -> None:
        require(self.snapshot in database.snapshots and database.snapshots[self.snapshot].users)
        owners = {rule.owner for rule in database.rules.values()}
        for name, saved in database.snapshots[self.snapshot].users.items():
            if name not in owners or database.users[name].id == saved.id:  # The owner of a rule is not displaced.
                database.users[name] = saved

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(f"RESTORE SNAPSHOT backups.{self.snapshot} USERMANAGEMENT WITH ({_WAIT})")
