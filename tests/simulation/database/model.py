"""Holds what every table, rollup, user and snapshot should contain. It uses none of the product's code.

A column is named like ``x``, and a key of the table's object like ``.k``. A row maps the ids of its columns to values,
so renaming or dropping a column changes no row, and a column that returns under an old name starts empty.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from tests.simulation.database.layouts import DAY_MS, PARTITION_COLUMN, Layout, RowKey
from tests.simulation.database.values import Fit, find_fit

SUPERUSER: Final = "crate"
#: The names that steps give to columns and to keys. There are few, so that steps meet.
COLUMN_NAMES: Final = ("x", "y", "z")
KEY_NAMES: Final = (".k", ".m")
HOST_KEY: Final = ".host"
#: The schema of the numbered orders, which only their own step touches.
ORDERS_SCHEMA: Final = "orders"

#: Rows are never changed, so copies of the model share them.
Row = Mapping[int, Any]
#: Under this id, which no column has, a row names the request from which it has its ``_id``.
SENT_BY: Final = -1


def is_key(name: str) -> bool:
    """Return True for the name of a key of the object, and False for that of a column."""
    return name.startswith(".")


@dataclass(frozen=True, kw_only=True)
class Column:
    """A column, or a key of the object."""

    id: int
    type: str
    is_inferred: bool
    default: Any = None


@dataclass(kw_only=True)
class Table:
    """A table with its rows."""

    layout: Layout
    #: Tells this table from an earlier or a restored one of the same name.
    id: int
    has_primary_key: bool = True
    is_partitioned: bool = True
    retention_days: int | None = None
    #: True if the table sets a ``refresh_interval``. Any other has no unrefreshed rows.
    may_lag: bool = False
    columns: dict[str, Column] = field(default_factory=dict)
    rows: dict[RowKey, Row] = field(default_factory=dict)
    #: The versions that rows have had since the last refresh, which a scan may still return. None is a missing row.
    unrefreshed: dict[RowKey, tuple[Row | None, ...]] = field(default_factory=dict)
    #: The keys of the rows that were written or removed, with the latest last.
    written: tuple[RowKey, ...] = ()
    rewrites: int = 0

    def copy(self) -> Table:
        return replace(self, columns=dict(self.columns), rows=dict(self.rows), unrefreshed=dict(self.unrefreshed))

    def store(self, key: RowKey, row: Row | None) -> None:
        """Write a row, or remove it if it is None."""
        if self.may_lag:
            self.unrefreshed[key] = (*self.unrefreshed.get(key, ()), self.rows.get(key))
        self.written = (*self.written[-7:], key)
        if row is None:
            self.rows.pop(key, None)
        else:
            self.rows[key] = row

    def change_rows(self, change: Callable[[Row], Row]) -> None:
        """Change every version of every row, as a change of the schema does."""
        self.rows = {key: change(row) for key, row in self.rows.items()}
        self.unrefreshed = {
            key: tuple(None if row is None else change(row) for row in rows) for key, rows in self.unrefreshed.items()
        }

    def list_primary_key(self, key: RowKey) -> dict[str, Any]:
        """Return the columns that identify a row, including the partition's."""
        partition = {PARTITION_COLUMN: key[1] // DAY_MS * DAY_MS} if self.is_partitioned else {}
        placement = {"placement": self.layout.placements[key[0]]} if self.layout.placements else {}
        return self.layout.list_key_values(key) | partition | placement

    def read(self, row: Row, name: str) -> Any:
        return row.get(self.columns[name].id)

    def read_typed(self, row: Row, name: str) -> Any:
        """Return what a query reads. A key reads as NULL where the object has kept a value of another type."""
        value = self.read(row, name)
        return value if find_fit(value, self.columns[name].type, is_inferred=True) is Fit.EXACT else None

    def read_object(self, row: Row) -> dict[str, Any]:
        return {name[1:]: row[one.id] for name, one in self.columns.items() if is_key(name) and one.id in row}

    def format_column(self, name: str) -> str:
        """Return a column or key as SQL."""
        return f"{self.layout.object_column}['{name[1:]}']" if is_key(name) else name


@dataclass(frozen=True, kw_only=True)
class User:
    """A user, with the privileges that it has on the schema of the tables."""

    name: str
    id: int
    privileges: frozenset[str] = frozenset()


@dataclass(frozen=True, kw_only=True)
class Rollup:
    """A materialized view that counts, sums and takes the maximum of one column, for each bucket and group."""

    table: str
    bucket: str
    #: ``series``, ``object``, the name of a key, or nothing.
    group: str
    column: str
    #: The name and the id of the owner, or None for the superuser.
    owner: tuple[str, int] | None
    #: The rollup that this one reads, or "" if it reads the table.
    source: str = ""
    #: The bucket, group and value of each row that retention has removed.
    expired: tuple[tuple[int, Any, Any], ...] = ()

    def find_bucket(self, time_ms: int) -> int:
        return time_ms - time_ms % (DAY_MS if self.bucket == "day" else DAY_MS // 24)

    def describe_row(self, table: Table, key: RowKey, row: Row) -> tuple[int, Any, Any]:
        """Return the bucket, group and value of a row of the table."""
        match self.group:
            case "series":
                group = table.layout.series_values[key[0]]
            case "object":
                group = table.read_object(row)
            case name:
                group = table.read_typed(row, name) if name else None
        return self.find_bucket(key[1]), group, table.read_typed(row, self.column)

    def reads(self, name: str) -> bool:
        """Return True if the view's query reads a column or key."""
        return name == self.column or (is_key(name) and (self.group == "object" or is_key(self.group)))


@dataclass(frozen=True, kw_only=True)
class Rule:
    """An alerting rule that always has one alert, whose value is the number of a table's rows."""

    owner: str
    is_paused: bool = False
    #: A restored rule has lost its alert, and gets another only once it can read its table.
    is_restored: bool = False


@dataclass(kw_only=True)
class Database:
    """Everything that the cluster should hold."""

    nodes: int
    tables: dict[str, Table] = field(default_factory=dict)
    rollups: dict[str, Rollup] = field(default_factory=dict)
    users: dict[str, User] = field(default_factory=dict)
    #: The rules, by the name of the table that each reads. That table may have been dropped.
    rules: dict[str, Rule] = field(default_factory=dict)
    snapshots: dict[str, Database] = field(default_factory=dict)
    #: The steps whose requests may be repeated.
    log_requests: tuple[Any, ...] = ()
    shipped_orders: int = 0
    today: int = 0
    is_disk_full: bool = False
    last_id: int = 0

    def copy(self) -> Database:
        return replace(
            self,
            tables={name: table.copy() for name, table in self.tables.items()},
            rollups=dict(self.rollups),
            users=dict(self.users),
            rules=dict(self.rules),
            snapshots=dict(self.snapshots),
        )

    def make_id(self) -> int:
        self.last_id += 1
        return self.last_id

    def find_rollups(self, table: str) -> dict[str, Rollup]:
        return {name: rollup for name, rollup in self.rollups.items() if rollup.table == table}

    def may(self, user: str, privilege: str) -> bool:
        return user == SUPERUSER or (user in self.users and privilege in self.users[user].privileges)

    def owner_may(self, rollup: Rollup, privilege: str) -> bool:
        """Return True if the owner of a rollup exists and has the privilege."""
        if rollup.owner is None:
            return True
        name, owner_id = rollup.owner
        return self.may(name, privilege) and self.users[name].id == owner_id
