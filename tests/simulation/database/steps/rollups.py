"""The steps that create, refresh and drop rollups, and change their owners."""

from __future__ import annotations

from dataclasses import dataclass, replace

from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.model import COLUMN_NAMES, HOST_KEY, SUPERUSER, Database, Rollup, is_key
from tests.simulation.database.steps.columns import AddColumn
from tests.simulation.database.steps.step import MustRefuse, Step, require, require_table
from tests.simulation.database.values import BIGINT, NUMBERS


def _identify_owner(database: Database, user: str) -> tuple[str, int] | None:
    require(user == SUPERUSER or user in database.users)
    return None if user == SUPERUSER else (user, database.users[user].id)


def _pick_owner(choices: Choices) -> str:
    return choices.pick(choices.database.users) if choices.database.users and choices.happens(0.7) else SUPERUSER


@dataclass(frozen=True)
class CreateRollup(Step):
    """Creates the rollup ``<table>_by_<bucket>``."""

    table: str
    column: str
    bucket: str
    group: str = ""
    owner: str = SUPERUSER

    weight = 1.5
    can_name = ("column",)

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        table = choices.pick_table()
        columns = choices.database.tables[table].columns
        numbers = [name for name, column in columns.items() if column.type in NUMBERS and not is_key(name)]
        column = choices.pick_name(numbers or COLUMN_NAMES)
        group = choices.pick(("", "series", "object", "object", HOST_KEY))
        return cls(table, column, choices.pick(("hour", "hour", "day")), group, _pick_owner(choices))

    @property
    def name(self) -> str:
        return f"{self.table}_by_{self.bucket}"

    def apply(self, database: Database) -> None:
        table, owner = require_table(database, self.table), _identify_owner(database, self.owner)
        known = database.rollups.get(self.name)
        require(known is None, DropRollup(self.table, self.name) if known and known.source else None)
        require(not database.is_disk_full)
        require(not is_key(self.group) or self.group in table.columns)
        require(self.column in table.columns, AddColumn(self.table, self.column, BIGINT))
        require(table.columns[self.column].type in NUMBERS)
        if not database.may(self.owner, "DDL") or not database.may(self.owner, "DQL"):
            raise MustRefuse
        database.rollups[self.name] = Rollup(
            table=self.table, bucket=self.bucket, group=self.group, column=self.column, owner=owner
        )

    async def run(self, cluster: Cluster, database: Database) -> None:
        table = database.tables[self.table]
        names = {"series": table.layout.series_column, "object": table.layout.object_column}
        group = f"{names.get(self.group) or table.format_column(self.group)} AS part, " if self.group else ""
        await cluster.sql(
            f"CREATE MATERIALIZED VIEW {self.name} CLUSTERED INTO 1 SHARDS AS "
            f"SELECT date_trunc('{self.bucket}', time) AS bucket, {group}count(*) AS n, sum({self.column}) AS total, "
            f"max({self.column}) AS peak FROM {self.table} GROUP BY 1{', 2' if group else ''}",
            user=self.owner,
        )

    def simplify(self) -> list[Step]:
        return [one for one in (replace(self, group=""), replace(self, owner=SUPERUSER)) if one != self]


@dataclass(frozen=True)
class RollupStep(Step):
    """A step on an existing rollup of a table."""

    table: str
    rollup: str

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(*cls.pick_rollup(choices))

    @staticmethod
    def pick_rollup(choices: Choices) -> tuple[str, str]:
        table = choices.pick_table(rollup.table for rollup in choices.database.rollups.values())
        return table, choices.pick(choices.database.find_rollups(table))

    def require_rollup(self, database: Database) -> Rollup:
        require(self.rollup in database.rollups)
        return database.rollups[self.rollup]


class StackRollup(RollupStep):
    """Creates a rollup by day that reads a rollup by hour. Both then stay the superuser's."""

    weight = 2.5

    @property
    def name(self) -> str:
        return f"{self.table}_by_day"

    def apply(self, database: Database) -> None:
        lower = self.require_rollup(database)
        require(lower.bucket == "hour" and self.name not in database.rollups and not database.is_disk_full)
        require(lower.owner is None, ChangeOwner(self.table, self.rollup))
        upper = replace(lower, bucket="day", source=self.rollup)
        expired = tuple((upper.find_bucket(bucket), group, value) for bucket, group, value in lower.expired)
        database.rollups[self.name] = replace(upper, expired=expired)

    async def run(self, cluster: Cluster, database: Database) -> None:
        group = "part, " if database.rollups[self.rollup].group else ""
        await cluster.sql(
            f"CREATE MATERIALIZED VIEW {self.name} CLUSTERED INTO 1 SHARDS AS "
            f"SELECT date_trunc('day', bucket) AS bucket, {group}sum(n) AS n, sum(total) AS total, max(peak) AS peak "
            f"FROM {self.rollup} GROUP BY 1{', 2' if group else ''}"
        )


class RefreshRollup(RollupStep):
    """REFRESH MATERIALIZED VIEW."""

    weight = 2.5

    def apply(self, database: Database) -> None:
        if not database.owner_may(self.require_rollup(database), "DQL"):
            raise MustRefuse

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(f"REFRESH MATERIALIZED VIEW {self.rollup}")


class DropRollup(RollupStep):
    """Drops a rollup, and any that reads it."""

    works_on_full_disks = True

    def apply(self, database: Database) -> None:
        self.require_rollup(database)
        database.rollups = {
            name: one for name, one in database.rollups.items() if self.rollup not in (name, one.source)
        }

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(f"DROP MATERIALIZED VIEW {self.rollup} CASCADE")


@dataclass(frozen=True)
class ChangeOwner(RollupStep):
    """Gives a rollup to another user."""

    owner: str = SUPERUSER

    weight = 1.5

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(*cls.pick_rollup(choices), _pick_owner(choices))

    def apply(self, database: Database) -> None:
        owner = _identify_owner(database, self.owner)
        require(not any(rollup.source for rollup in database.find_rollups(self.table).values()))
        database.rollups[self.rollup] = replace(self.require_rollup(database), owner=owner)

    async def run(self, cluster: Cluster, database: Database) -> None:
        await cluster.sql(f"ALTER MATERIALIZED VIEW {self.rollup} OWNER TO {self.owner}")
