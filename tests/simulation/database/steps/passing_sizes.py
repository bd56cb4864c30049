"""The step that rewrites, resizes or loads a table under a limit on size that its lasting rows never reach.

The tables of a history have so few rows that their size is mostly metadata. The step therefore brings its own table,
whose samples are several times as large until they are merged. Retention runs meanwhile, for all tables.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final
from unittest import mock

from tests.named_limits import limits
from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.layouts import find_start_ms
from tests.simulation.database.model import Database
from tests.simulation.database.steps import faults, maintenance, retention
from tests.simulation.database.steps.step import require
from tests.simulation.nodes.ledger import Violation

_TABLE: Final = "limited"
_DAY_ROWS: Final = 4_000
_CREATE: Final = f"""CREATE TABLE {_TABLE} (
    host TEXT, time TIMESTAMPTZ, tags OBJECT AS (rack TEXT, zone TEXT), packets INT, day AS date_trunc('day', time)
) CLUSTERED BY (host) INTO 2 SHARDS PARTITIONED BY (day) WITH (sort_key = 'host, time', "retention.column" = 'time')"""
_LOAD: Final = f"""INSERT INTO {_TABLE} (host, time, tags, packets)
SELECT 'web-' || n % 20, ?::bigint + n / 20 * 15000, {{rack = 'r1', zone = 'a'}}, n / 20 * 1000
FROM generate_series(1, {_DAY_ROWS}) AS numbers (n)"""
_MEASURE: Final = f"""SELECT sum(size) FROM sys.segments WHERE table_name = '{_TABLE}' AND "primary" """
#: None of these makes the lasting size more than half as large again. The limit allows twice the size.
_ALTERS: Final = {
    "drop a key": "DROP COLUMN tags['rack']",
    "retype": "ALTER COLUMN packets TYPE BIGINT USING packets + 1",
    "shrink": "PARTITION (day = {day_ms}) SET (number_of_shards = 1)",
    "split": "PARTITION (day = {day_ms}) SET (number_of_shards = 3)",
}


@dataclass(frozen=True)
class ChangeUnderSizeLimit(retention.Expire):
    """Changes a table that is at half of its limit, and perhaps kills the nodes afterwards. It must keep all rows."""

    change: str
    kills: bool = False

    weight = 0.3
    works_on_full_disks = False

    @classmethod
    def draw(cls, choices: Choices) -> ChangeUnderSizeLimit:
        return cls(choices.pick((*_ALTERS, "load")), kills=choices.happens(0.3))

    def apply(self, database: Database) -> None:
        require(not database.is_disk_full)
        old = {name: retention.list_old_keys(database, table) for name, table in database.tables.items()}
        retention.remove_expired(database, old)
        if self.kills:
            faults.Kill().apply(database)

    async def run(self, cluster: Cluster, database: Database) -> None:
        days_ms = [find_start_ms(database.today - age) for age in (2, 3)]
        await cluster.sql(_CREATE)
        for day_ms in days_ms:
            await cluster.sql(_LOAD, args=[day_ms])
        await maintenance.Optimize(_TABLE).run(cluster, database)
        [[size_bytes]] = await cluster.sql(_MEASURE)
        await cluster.sql_with_size(f'ALTER TABLE {_TABLE} SET ("retention.max_size" = {{size}})', 2 * size_bytes)
        await cluster.sql(retention.RESUME_RETENTION)
        if self.change == "load":
            days_ms.append(find_start_ms(database.today - 4))
            await cluster.sql(_LOAD, args=[days_ms[-1]])
        elif self.change == "grow":  # This is not drawn, because it needs a setup whose tables grow.
            with mock.patch.object(limits, "CHANGE_PAGE_BYTES", limits.MIB):
                await cluster.sql(f"ALTER TABLE {_TABLE} SET (auto_shards = true)")
                await cluster.wait_until(lambda: _has_grown(cluster), "the table does not grow")
        else:
            with mock.patch.object(limits, "CHANGE_PAGE_BYTES", limits.MIB):  # The simulation's pages are tiny.
                await cluster.sql(f"ALTER TABLE {_TABLE} {_ALTERS[self.change].format(day_ms=days_ms[0])}")
        # Either turns the buffered rows into segments, as a larger number of them would.
        await (faults.Kill() if self.kills else maintenance.Flush(_TABLE)).run(cluster, database)
        await super().run(cluster, database)
        await maintenance.Refresh(_TABLE).run(cluster, database)
        [[rows]] = await cluster.sql(f"SELECT count(*) FROM {_TABLE}")
        if rows != len(days_ms) * _DAY_ROWS:
            raise Violation(f"retention drops rows because of a passing size: {rows} are left")
        await cluster.sql(f"DROP TABLE {_TABLE}")


def _has_grown(cluster: Cluster) -> bool:
    definitions = (table.definition for table in cluster.state.tables.values())
    return all(definition.shards > 2 for definition in definitions if definition.name.name == _TABLE)
