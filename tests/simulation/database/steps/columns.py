"""The steps that add, drop, rename and retype columns and the keys of the object."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, ClassVar

from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.model import COLUMN_NAMES, KEY_NAMES, Column, Database, Table, is_key
from tests.simulation.database.steps.step import MustRefuse, Step, require, require_column, require_table
from tests.simulation.database.values import BIGINT, DOUBLE, NUMBERS, SCALARS, TEXT, cast, format_literal


@dataclass(frozen=True)
class ColumnStep(Step):
    """A step on one column, or in a subclass on one key."""

    table: str
    column: str

    can_name = ("column",)
    names: ClassVar[tuple[str, ...]] = COLUMN_NAMES

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        return cls(*cls.pick_existing(choices))

    @classmethod
    def pick_existing(cls, choices: Choices) -> tuple[str, str]:
        table = choices.pick_table()
        return table, choices.pick_name([name for name in cls.names if name in choices.database.tables[table].columns])

    @classmethod
    def pick_unused(cls, choices: Choices, table: str) -> str:
        return choices.pick_name([name for name in cls.names if name not in choices.database.tables[table].columns])

    def require_changeable(self, database: Database) -> tuple[Table, Column]:
        """Return the table and the column. Raise MustRefuse if a rollup protects the column."""
        table = require_table(database, self.table)
        column = require_column(table, self.column)
        for rollup in database.find_rollups(self.table).values():
            if rollup.reads(self.column):
                require(database.owner_may(rollup, "DDL") and (rollup.group == "object" or not is_key(self.column)))
                raise MustRefuse
        return table, column

    async def alter(self, cluster: Cluster, database: Database, action: str, rest: str = "") -> None:
        column = database.tables[self.table].format_column(self.column)
        await cluster.sql(f"ALTER TABLE {self.table} {action} COLUMN {column} {rest}")


@dataclass(frozen=True)
class AddColumn(ColumnStep):
    """Adds a column with a declared type, and perhaps with a default that the existing rows get."""

    type: str
    default: Any = None

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        table, new_type = choices.pick_table(), choices.pick_type()
        name = cls.pick_unused(choices, table)
        return cls(
            table, name, new_type, None if is_key(name) or choices.happens(0.5) else choices.make_value(new_type)
        )

    def apply(self, database: Database) -> None:
        table = require_table(database, self.table)
        require(self.column not in table.columns)
        column = Column(id=database.make_id(), type=self.type, is_inferred=False, default=self.default)
        table.columns[self.column] = column
        if self.default is not None:
            table.change_rows(lambda row: {**row, column.id: self.default})

    async def run(self, cluster: Cluster, database: Database) -> None:
        default = "" if self.default is None else f" DEFAULT {format_literal(self.default)}"
        await self.alter(cluster, database, "ADD", self.type + default)


class DropColumn(ColumnStep):
    """Drops a column."""

    weight = 3.0

    def apply(self, database: Database) -> None:
        table, _ = self.require_changeable(database)
        del table.columns[self.column]
        table.rewrites += is_key(self.column)

    async def run(self, cluster: Cluster, database: Database) -> None:
        await self.alter(cluster, database, "DROP")


@dataclass(frozen=True)
class RenameColumn(ColumnStep):
    """Renames a column, often to the name of one that was dropped."""

    new_name: str

    weight = 1.5

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        table, name = cls.pick_existing(choices)
        return cls(table, name, cls.pick_unused(choices, table))

    def apply(self, database: Database) -> None:
        require(self.new_name not in require_table(database, self.table).columns)
        table, _ = self.require_changeable(database)
        table.columns[self.new_name] = table.columns.pop(self.column)
        table.rewrites += is_key(self.column)

    async def run(self, cluster: Cluster, database: Database) -> None:
        await self.alter(cluster, database, "RENAME", f"TO {database.tables[self.table].format_column(self.new_name)}")

    def list_columns(self, database: Database) -> tuple[str, ...]:
        return self.column, self.new_name


@dataclass(frozen=True)
class RetypeColumn(ColumnStep):
    """Changes the type of a column, which rewrites the table. With ``rounds``, USING rounds the numbers down."""

    type: str
    rounds: bool = False

    weight = 2.0

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        new_type = choices.pick((BIGINT, BIGINT, DOUBLE, TEXT))
        return cls(*cls.pick_existing(choices), new_type, new_type == BIGINT and choices.happens(0.6))

    def apply(self, database: Database) -> None:
        old = require_column(require_table(database, self.table), self.column)
        require(old.type != self.type and old.type in (SCALARS if self.type == TEXT else NUMBERS))
        require(old.default is None or self.type != BIGINT)
        table, _ = self.require_changeable(database)
        if self.type == BIGINT and not self.rounds and any((row.get(old.id) or 0) % 1 for row in table.rows.values()):
            raise MustRefuse

        def convert(value: Any) -> Any:
            # Unlike a write to an inferred text, a cast spells a boolean as one letter.
            return "ft"[value] if isinstance(value, bool) else cast(cast(value, old.type), self.type)

        table.change_rows(lambda row: {**row, old.id: convert(row.get(old.id))})
        table.columns[self.column] = replace(old, type=self.type, is_inferred=False, default=convert(old.default))
        table.rewrites += 1

    async def run(self, cluster: Cluster, database: Database) -> None:
        using = f" USING floor({self.column})::bigint" if self.rounds else ""
        await self.alter(cluster, database, "ALTER", f"TYPE {self.type}{using}")


class AddKey(AddColumn):
    """Declares a key of the object."""

    can_name, names = ("key",), KEY_NAMES


class DropKey(DropColumn):
    """Drops a key of the object, which rewrites the table."""

    weight = 1.5
    can_name, names = ("key",), KEY_NAMES


class RenameKey(RenameColumn):
    """Renames a key of the object, which rewrites the table."""

    weight = 2.5
    can_name, names = ("key",), KEY_NAMES
