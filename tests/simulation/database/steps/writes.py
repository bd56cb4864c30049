"""The steps that write rows, one for each route, and those that send a value which widens or conflicts."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, ClassVar, Final

from tests.simulation.database import layouts, routes
from tests.simulation.database.choices import Choices, NoChoice
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.layouts import Layout, RowKey, find_day, find_start_ms
from tests.simulation.database.model import COLUMN_NAMES, KEY_NAMES, SUPERUSER, Column, Database, Table, is_key
from tests.simulation.database.steps.maintenance import Refresh
from tests.simulation.database.steps.step import MustRefuse, Step, require, require_table
from tests.simulation.database.steps.tables import TABLES_MAX
from tests.simulation.database.values import (
    BIGINT,
    BIGINTS,
    DOUBLE,
    DOUBLES,
    TEXT,
    WIDER,
    Fit,
    cast,
    find_fit,
    format_literal,
    infer_type,
)

#: A row in a script: its series, its day, the milliseconds within that day, and its values.
Point = tuple[str, int, int, dict[str, Any]]
#: So many rows take the paths that work on Arrow arrays.
_MANY_COPIES: Final = 300


def make_point(key: RowKey, values: dict[str, Any]) -> Point:
    day = find_day(key[1])
    return key[0], day, key[1] - find_start_ms(day), values


def format_key_condition(table: Table, key: RowKey) -> str:
    return " AND ".join(f"{name} = {format_literal(one)}" for name, one in table.list_primary_key(key).items())


def require_writer(database: Database, user: str) -> None:
    """Raise MustRefuse unless the user may write."""
    require(user == SUPERUSER or user in database.users)
    if not database.may(user, "DML"):
        raise MustRefuse
    require(database.may(user, "DQL"))


@dataclass(frozen=True)
class Write(Step):
    """Writes rows. A subclass names the route, and says what it does with a key that exists."""

    table: str
    points: tuple[Point, ...]
    user: str = SUPERUSER
    #: Each point is written so many times, a millisecond apart.
    copies: int = 1

    can_name = ("column", "key")
    send: ClassVar[routes.Send]
    #: ``refuse``, ``skip``, ``replace`` the given columns and the object, or ``set`` the given columns and keys.
    on_existing: ClassVar[str] = "refuse"
    adds_columns: ClassVar[bool] = True
    #: The fits for which the route is documented to act like a literal.
    fits: ClassVar[tuple[Fit, ...]] = (Fit.EXACT, Fit.WIDENS, Fit.CONFLICTS)

    @classmethod
    def draw(cls, choices: Choices) -> Write:
        table = cls.pick_table(choices)
        found = choices.database.tables.get(table)
        columns = found.columns if found else {}
        names = dict.fromkeys(cls.pick_name(choices) for _ in range(choices.pick((1, 1, 2, 3))))
        types = {name: columns[name].type if name in columns else choices.pick_type() for name in names}
        keys = dict.fromkeys(cls.pick_key(choices, table) for _ in range(choices.pick((1, 1, 2, 3))))
        points = tuple(
            make_point(
                key, {name: None if choices.happens(0.08) else choices.make_value(types[name]) for name in names}
            )
            for key in keys
        )
        if choices.happens(0.02):
            return cls(table, points[:1], copies=_MANY_COPIES)
        return cls(table, points, choices.pick_user())

    @classmethod
    def pick_table(cls, choices: Choices) -> str:
        return choices.pick_table()

    @classmethod
    def pick_name(cls, choices: Choices) -> str:
        return choices.pick_name()

    @classmethod
    def pick_key(cls, choices: Choices, table: str) -> RowKey:
        found = choices.database.tables.get(table)
        if found and found.rows and choices.happens(0.05 if cls.on_existing == "refuse" else 0.5):
            return choices.pick_stored_key(table)
        return choices.make_key(table)

    def get_layout(self, database: Database) -> Layout:
        return database.tables[self.table].layout

    def list_rows(self, layout: Layout) -> list[tuple[RowKey, dict[str, Any]]]:
        targets = {series: {".instance": layout.tags[series]["instance"]} for series in layout.placements}
        return [
            ((series, find_start_ms(day) + time_ms + copy), values | targets.get(series, {}))
            for series, day, time_ms, values in self.points
            for copy in range(self.copies)
        ]

    def list_columns(self, database: Database) -> tuple[str, ...]:
        rows = self.list_rows(self.get_layout(database))
        return tuple(dict.fromkeys(name for _, values in rows for name in values if name in COLUMN_NAMES + KEY_NAMES))

    def apply(self, database: Database) -> None:
        table = require_table(database, self.table)
        rows = self.list_rows(table.layout)
        require(len({key for key, _ in rows}) == len(rows))
        require_writer(database, self.user)
        columns_before = dict(table.columns)
        try:
            for key, values in rows:
                stored = {name: self._admit(database, table, name, value) for name, value in values.items()}
                self._store(table, key, stored)
        except MustRefuse:
            # The routes differ in what becomes of a request's other rows, and of the row's new columns.
            require(len(rows) == 1 and table.columns == columns_before)
            require(all(name in columns_before for name in rows[0][1]))
            raise
        if database.is_disk_full:
            require(len(rows) == 1 and table.columns == columns_before)

    def _admit(self, database: Database, table: Table, name: str, value: Any) -> Any:
        """Add or widen the column for a value, and return the value as it is stored."""
        if name not in table.columns:
            require(value is not None and (self.adds_columns or is_key(name)))
            table.columns[name] = Column(id=database.make_id(), type=infer_type(value), is_inferred=True)
        column = table.columns[name]
        fit = find_fit(value, column.type, is_inferred=column.is_inferred)
        require(fit in self.fits)
        if fit in (Fit.CONFLICTS, Fit.CONVERTED) and table.layout.keeps_conflicts:
            require(column.is_inferred)
            if is_key(name):
                return value
            raise MustRefuse
        if fit is Fit.CONFLICTS:
            raise MustRefuse
        if fit is Fit.WIDENS:
            column = table.columns[name] = replace(column, type=WIDER[column.type])
        return cast(value, column.type)

    def _store(self, table: Table, key: RowKey, values: dict[str, Any]) -> None:
        given = {table.columns[name].id: value for name, value in values.items()}
        if (old := table.rows.get(key)) is None:
            defaults = {one.id: one.default for one in table.columns.values() if one.default is not None}
            table.store(key, defaults | given)
            return
        require(table.has_primary_key or self.finds_rows_by_scan())
        if self.on_existing == "refuse":
            raise MustRefuse
        if self.on_existing == "replace":
            keys = {one.id for name, one in table.columns.items() if is_key(name)}
            old = {column: value for column, value in old.items() if column not in keys}
        if self.on_existing != "skip":
            table.store(key, {**old, **given})

    def finds_rows_by_scan(self) -> bool:
        return False

    def make_batch(self, database: Database) -> routes.Batch:
        layout, table = self.get_layout(database), database.tables.get(self.table)
        is_partitioned = table is None or table.is_partitioned
        rows = self.list_rows(layout)
        return routes.Batch(
            table=self.table,
            layout=layout,
            is_partitioned=is_partitioned,
            user=self.user,
            has_expired_rows=any(rollup.expired for rollup in database.find_rollups(self.table).values()),
            rows=rows,
        )

    async def run(self, cluster: Cluster, database: Database) -> None:
        await type(self).send(cluster, self.make_batch(database))

    def simplify(self) -> list[Step]:
        points, names = self.points, list(self.points[0][3])
        fewer_points = [points[:index] + points[index + 1 :] for index in range(len(points)) if len(points) > 1]
        fewer_values = [
            tuple((*point[:3], {name: point[3][name] for name in names if name != left_out}) for point in points)
            for left_out in names
            if len(names) > 1
        ]
        simpler = [replace(self, points=fewer) for fewer in fewer_points + fewer_values]
        return [one for one in (replace(self, copies=1), replace(self, user=SUPERUSER), *simpler) if one != self]


_LITERAL_FITS: Final = (Fit.EXACT, Fit.WIDENS, Fit.CONFLICTS, Fit.CONVERTED)


class Insert(Write):
    """INSERT with literals."""

    weight = 2.0
    send = routes.send_insert
    fits = _LITERAL_FITS


class InsertSelect(Write):
    """INSERT from a query."""

    send = routes.send_select

    def apply(self, database: Database) -> None:
        # It skips a row that it cannot write, and only its row count says so.
        table = require_table(database, self.table)
        require(not any(key in table.rows for key, _ in self.list_rows(table.layout)))
        super().apply(database)


class Bulk(Write):
    """A bulk request over HTTP."""

    send = routes.send_bulk
    fits = _LITERAL_FITS


class Prepared(Write):
    """A prepared statement of the PostgreSQL protocol, which is run once for each row."""

    send = routes.send_prepared
    adds_columns = False
    fits = (Fit.EXACT,)


class Copy(Write):
    """COPY FROM STDIN."""

    send = routes.send_copy
    adds_columns = False
    fits = (Fit.EXACT, Fit.WIDENS)


class Upload(Write):
    """The upload of a JSON file, which runs COPY FROM."""

    send = routes.send_upload


class ArrowStream(Write):
    """The upload of an Arrow stream."""

    send = routes.send_arrow


class Upsert(Write):
    """INSERT … ON CONFLICT DO UPDATE."""

    weight = 1.3
    send = routes.send_upsert
    on_existing = "replace"
    fits = _LITERAL_FITS

    def apply(self, database: Database) -> None:
        if not require_table(database, self.table).has_primary_key:
            raise MustRefuse
        super().apply(database)


class Merge(Write):
    """MERGE."""

    send = routes.send_merge
    on_existing = "replace"
    adds_columns = False

    def apply(self, database: Database) -> None:
        require(not require_table(database, self.table).unrefreshed, Refresh(self.table))
        super().apply(database)

    def finds_rows_by_scan(self) -> bool:
        return True


class Update(Write):
    """UPDATE of one row, by its primary key if the table has one."""

    weight = 1.5
    on_existing = "set"
    fits = _LITERAL_FITS

    @classmethod
    def draw(cls, choices: Choices) -> Write:
        drawn = super().draw(choices)
        return replace(drawn, points=(make_point(choices.pick_stored_key(drawn.table), drawn.points[0][3]),), copies=1)

    def apply(self, database: Database) -> None:
        table = require_table(database, self.table)
        require(all(key in table.rows for key, _ in self.list_rows(table.layout)))
        require(table.has_primary_key or not table.unrefreshed, Refresh(self.table))
        super().apply(database)

    def finds_rows_by_scan(self) -> bool:
        return True

    async def run(self, cluster: Cluster, database: Database) -> None:
        table = database.tables[self.table]
        ((key, values),) = self.list_rows(table.layout)
        changes = ", ".join(f"{table.format_column(name)} = {format_literal(one)}" for name, one in values.items())
        await cluster.sql(f"UPDATE {self.table} SET {changes} WHERE {format_key_condition(table, key)}", user=self.user)


class AgentWrite(Write):
    """A request of an agent, which creates its table. The series decides the keys of the object."""

    layout: ClassVar[Layout]
    #: The table that the route creates.
    own_table: ClassVar[str]

    @classmethod
    def pick_table(cls, choices: Choices) -> str:
        if cls.own_table not in choices.database.tables and choices.database.tables and choices.happens(0.9):
            raise NoChoice
        return cls.own_table

    def get_layout(self, database: Database) -> Layout:
        return database.tables[self.table].layout if self.table in database.tables else self.layout

    def list_rows(self, layout: Layout) -> list[tuple[RowKey, dict[str, Any]]]:
        return [
            (key, {**{f".{name}": one for name, one in layout.tags[key[0]].items()}, **values})
            for key, values in super().list_rows(layout)
        ]

    def apply(self, database: Database) -> None:
        require(all(one is not None and not isinstance(one, list) for *_, row in self.points for one in row.values()))
        require(all(is_key(name) == self.layout.is_log for *_, row in self.points for name in row))
        if self.table not in database.tables:
            require(self.table == self.own_table and self.user == SUPERUSER and not database.is_disk_full)
            require(len(database.tables) < TABLES_MAX)
            table = database.tables[self.table] = Table(layout=self.get_layout(database), id=database.make_id())
            if table.layout.placements:
                table.columns[".instance"] = Column(id=database.make_id(), type=TEXT, is_inferred=False)
            table.has_primary_key = not self.layout.is_log
            if self.layout.has_value:
                table.columns["value"] = Column(id=database.make_id(), type=DOUBLE, is_inferred=False)
        super().apply(database)


class LineProtocol(AgentWrite):
    """A request of Telegraf, to its own table or to one that SQL has declared."""

    weight = 2.0
    send = routes.send_lines
    on_existing = "replace"
    layout = layouts.LINE_PROTOCOL
    own_table = "cpu"

    @classmethod
    def pick_table(cls, choices: Choices) -> str:
        names = [name for name, table in choices.database.tables.items() if cls._can_write(table.layout)]
        return choices.pick_table(names) if names and choices.happens(0.95) else super().pick_table(choices)

    @classmethod
    def pick_name(cls, choices: Choices) -> str:
        return choices.pick_name(COLUMN_NAMES)

    def apply(self, database: Database) -> None:
        require(self._can_write(self.get_layout(database)))
        super().apply(database)

    @staticmethod
    def _can_write(layout: Layout) -> bool:
        return not layout.has_value and not layout.is_log


class SampleWrite(AgentWrite):
    """A request of an agent that sends one number for each row."""

    weight = 2.5
    can_name = ("key",)
    on_existing = "skip"
    fits = _LITERAL_FITS

    @classmethod
    def pick_name(cls, choices: Choices) -> str:
        return "value"

    @classmethod
    def draw(cls, choices: Choices) -> Write:
        drawn = super().draw(choices)
        points = tuple((*point[:3], {"value": choices.make_value(DOUBLE)}) for point in drawn.points)
        return replace(drawn, points=points)

    def apply(self, database: Database) -> None:
        if (table := database.tables.get(self.table)) is not None:
            require(table.layout.has_value and table.layout.object_column == self.layout.object_column)
            require("value" in table.columns and table.columns["value"].type == DOUBLE)
        super().apply(database)


class RemoteWrite(SampleWrite):
    """A request of Prometheus."""

    send = routes.send_remote_write
    layout = layouts.REMOTE_WRITE
    own_table = "samples"

    def get_layout(self, database: Database) -> Layout:
        """Return the table's layout. A new one groups series by target if the first point is of series c or d."""
        if self.table not in database.tables and self.points[0][0] in "cd":
            return layouts.GROUPED
        return super().get_layout(database)


class Otlp(SampleWrite):
    """A request of OpenTelemetry with the points of a gauge."""

    send = routes.send_otlp
    layout = layouts.OTLP
    own_table = "metrics"


class ShipLogs(AgentWrite):
    """A request of a log shipper: to Loki's push API, to ``_bulk``, or with JSON lines."""

    weight = 2.5
    can_name = ("key",)
    send = routes.send_logs
    on_existing = "skip"
    fits = _LITERAL_FITS
    layout = layouts.LOGS
    own_table = "logs"

    @classmethod
    def pick_name(cls, choices: Choices) -> str:
        return choices.pick_name(KEY_NAMES)

    def apply(self, database: Database) -> None:
        require(self.get_layout(database) is self.layout)
        super().apply(database)


_TYPED_ROUTES: Final = (Insert, InsertSelect, Bulk, Copy, Upload, ArrowStream, Upsert, Merge, Update, LineProtocol)


@dataclass(frozen=True)
class OddWrite(Step):
    """Sends one value of another type than its column's, by any route."""

    write: Write

    can_name = ("column", "key")

    @classmethod
    def draw_write(cls, choices: Choices, table: str, name: str, value: Any) -> OddWrite:
        route = choices.pick(_TYPED_ROUTES)
        key = choices.pick_stored_key(table) if route is Update else route.pick_key(choices, table)
        return cls(route(table, (make_point(key, {name: value}),)))

    def apply(self, database: Database) -> None:
        self.write.apply(database)

    async def run(self, cluster: Cluster, database: Database) -> None:
        await self.write.run(cluster, database)

    def get_table(self) -> str:
        return self.write.table

    def list_columns(self, database: Database) -> tuple[str, ...]:
        return tuple(self.write.points[0][3])


class Widen(OddWrite):
    """Sends a fraction to a column or key of integers."""

    weight = 8.0

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        table = choices.pick_table()
        name = choices.pick_column(table, types=(BIGINT, BIGINTS))
        is_array = choices.database.tables[table].columns[name].type == BIGINTS
        return cls.draw_write(choices, table, name, choices.make_value(DOUBLES if is_array else DOUBLE))


class Conflict(OddWrite):
    """Sends a value that its column or key refuses or converts."""

    weight = 2.5

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        table = choices.pick_table()
        name = choices.pick_column(table)
        column, value = choices.database.tables[table].columns[name], choices.make_value(choices.pick_type())
        if find_fit(value, column.type, is_inferred=column.is_inferred) in (Fit.EXACT, Fit.WIDENS):
            raise NoChoice
        return cls.draw_write(choices, table, name, value)
