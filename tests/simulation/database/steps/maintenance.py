"""The steps that change how a table's rows are stored, and none of the rows."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import trio

from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.layouts import PARTITION_COLUMN, find_day, find_start_ms
from tests.simulation.database.model import Database
from tests.simulation.database.steps.step import Step, require, require_column, require_table
from tests.simulation.database.values import SCALARS

#: Longer than the simulation's ``SHARD_INACTIVE_S``.
_IDLE_S: Final = 4.5


@dataclass(frozen=True)
class TableStep(Step):
    """A step that needs only the name of a table."""

    table: str

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(choices.pick_table())

    def apply(self, database: Database) -> None:
        require_table(database, self.table)


class Refresh(TableStep):
    """REFRESH TABLE."""

    weight = 1.5
    works_on_full_disks = True

    def apply(self, database: Database) -> None:
        require_table(database, self.table).unrefreshed.clear()

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(f"REFRESH TABLE {self.table}")


class Flush(TableStep):
    """Writes the buffered rows to a segment, and merges only segments with many deleted rows."""

    weight = 2.5

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(f"OPTIMIZE TABLE {self.table} WITH (only_expunge_deletes = true)")


class Optimize(TableStep):
    """Merges each shard into one segment."""

    weight = 1.5

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(f"OPTIMIZE TABLE {self.table} WITH (max_num_segments = 1)")


class Idle(Step):
    """Waits until the shards are idle, which flushes and closes them."""

    weight = 0.7

    async def run(self, cluster: Cluster, database: Database) -> None:
        await trio.sleep(_IDLE_S)


@dataclass(frozen=True)
class SetSortKey(Step):
    """Sorts the table by a column or key and then by time."""

    table: str
    column: str

    can_name = ("column", "key")

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        table = choices.pick_table()
        return cls(table, choices.pick_column(table, types=SCALARS))

    def apply(self, database: Database) -> None:
        require(require_column(require_table(database, self.table), self.column).type in SCALARS)

    async def run(self, cluster: Cluster, database: Database) -> None:
        column = database.tables[self.table].format_column(self.column).replace("'", "''")
        await cluster.sql(f"ALTER TABLE {self.table} SET (sort_key = '{column}, time')")


@dataclass(frozen=True)
class Resize(Step):
    """Changes the number of shards of a table, or of the partition of a day."""

    table: str
    day: int
    shards: int

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        table = choices.pick_table()
        return cls(table, find_day(choices.pick_stored_key(table)[1]), choices.pick((1, 2, 3)))

    def apply(self, database: Database) -> None:
        require(any(find_day(time_ms) == self.day for _, time_ms in require_table(database, self.table).rows))

    async def run(self, cluster: Cluster, database: Database) -> None:
        is_partitioned = database.tables[self.table].is_partitioned
        partition = f"PARTITION ({PARTITION_COLUMN} = {find_start_ms(self.day)}) " if is_partitioned else ""
        await cluster.sql(f"ALTER TABLE {self.table} {partition}SET (number_of_shards = {self.shards})")
