"""The steps that delete rows, or change those that a scan finds."""

from __future__ import annotations

from dataclasses import dataclass

from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.layouts import PARTITION_COLUMN, find_day, find_start_ms
from tests.simulation.database.model import SUPERUSER, Database, RowKey
from tests.simulation.database.steps.maintenance import Refresh
from tests.simulation.database.steps.step import Step, require, require_column, require_table
from tests.simulation.database.steps.writes import format_key_condition, make_point, require_writer
from tests.simulation.database.values import NUMBERS, format_literal


@dataclass(frozen=True)
class Delete(Step):
    """DELETE of one row, by its primary key if the table has one."""

    table: str
    series: str
    day: int
    time_ms: int
    user: str = SUPERUSER

    works_on_full_disks = True

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        table = choices.pick_table()
        return cls(table, *make_point(choices.pick_stored_key(table), {})[:3], choices.pick_user())

    def apply(self, database: Database) -> None:
        table, key = require_table(database, self.table), (self.series, find_start_ms(self.day) + self.time_ms)
        require(key in table.rows)
        require(table.has_primary_key or not table.unrefreshed, Refresh(self.table))
        require_writer(database, self.user)
        table.store(key, None)

    async def run(self, cluster: Cluster, database: Database) -> None:
        key = self.series, find_start_ms(self.day) + self.time_ms
        condition = format_key_condition(database.tables[self.table], key)
        await cluster.sql(f"DELETE FROM {self.table} WHERE {condition}", user=self.user)


@dataclass(frozen=True)
class DeleteDay(Step):
    """DELETE of the rows of one day, which drops their partition if the table has partitions."""

    table: str
    day: int

    works_on_full_disks = True

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        table = choices.pick_table()
        return cls(table, find_day(choices.pick_stored_key(table)[1]))

    def apply(self, database: Database) -> None:
        table = require_table(database, self.table)
        require(table.is_partitioned or not table.unrefreshed, Refresh(self.table))
        for key in [key for key in table.rows if find_day(key[1]) == self.day]:
            table.store(key, None)

    async def run(self, cluster: Cluster, database: Database) -> None:
        start_ms, end_ms = find_start_ms(self.day), find_start_ms(self.day + 1)
        if database.tables[self.table].is_partitioned:
            await cluster.sql(f"DELETE FROM {self.table} WHERE {PARTITION_COLUMN} = {start_ms}")
        else:
            await cluster.sql(f"DELETE FROM {self.table} WHERE time >= {start_ms} AND time < {end_ms}")


@dataclass(frozen=True)
class Increment(Step):
    """UPDATE that adds one to a number in all rows of a series."""

    table: str
    column: str
    series: str

    weight = 1.5
    can_name = ("column",)

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        table = choices.pick_table()
        return cls(table, choices.pick_column(table, of_object=False, types=NUMBERS), choices.pick_stored_key(table)[0])

    def apply(self, database: Database) -> None:
        table = require_table(database, self.table)
        column = require_column(table, self.column)
        require(column.type in NUMBERS)
        require(not table.unrefreshed, Refresh(self.table))
        for key, row in list(table.rows.items()):
            if key[0] == self.series and row.get(column.id) is not None:
                table.store(key, {**row, column.id: row[column.id] + 1})

    async def run(self, cluster: Cluster, database: Database) -> None:
        layout = database.tables[self.table].layout
        condition = f"{layout.series_column} = {format_literal(layout.series_values[self.series])}"
        await cluster.sql(f"UPDATE {self.table} SET {self.column} = {self.column} + 1 WHERE {condition}")


@dataclass(frozen=True)
class MoveRow(Step):
    """UPDATE in a transaction that moves a row to another day, and so to another key, shard or partition."""

    table: str
    series: str
    day: int
    time_ms: int
    new_day: int

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        table = choices.pick_table()
        return cls(table, *make_point(choices.pick_stored_key(table), {})[:3], find_day(choices.make_key(table)[1]))

    def _list_keys(self) -> list[RowKey]:
        return [(self.series, find_start_ms(day) + self.time_ms) for day in (self.day, self.new_day)]

    def apply(self, database: Database) -> None:
        table, (old, new) = require_table(database, self.table), self._list_keys()
        require(old in table.rows and new not in table.rows and not database.is_disk_full)
        row = table.rows[old]
        table.store(old, None)
        table.store(new, row)

    async def run(self, cluster: Cluster, database: Database) -> None:
        old, new = self._list_keys()
        condition = format_key_condition(database.tables[self.table], old)
        client = await cluster.connect_postgres()
        try:
            await client.query("SET transactions = on")
            await client.query(f"UPDATE {self.table} SET time = {new[1]} WHERE {condition}")
        finally:
            client.connection.close()
