"""Compares what the cluster returns with the model. No check refreshes or flushes a table.

Every read has to return the latest version of a row. Only a scan of a table that sets a ``refresh_interval`` may
return any version since the last refresh.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from cratepy.model.catalog.names import COMMIT_TABLE, RelationName
from cratepy.storage.manifest import decode_payload
from cratepy.storage.repository.layout import data_names
from tests.simulation.database.cluster import REPOSITORY_PATH, Cluster
from tests.simulation.database.layouts import RowKey
from tests.simulation.database.model import COLUMN_NAMES, ORDERS_SCHEMA, Database, Rollup, Row, Table
from tests.simulation.database.values import NUMBERS, TYPE_IDS, make_comparable
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.protocol_clients import Refused

_KEYS_READ: Final = 2
_OBJECT: Final = "the object"

#: The count, sum and maximum of each bucket and group.
Groups = dict[tuple[int, Any], tuple[int, Any, Any]]


async def check_table(cluster: Cluster, database: Database, name: str) -> None:
    """Check the latest rows of a table by their keys, then all by a scan, and then its rollups."""
    table = database.tables[name]
    definition = cluster.state.table(RelationName("doc", name)).definition
    if surplus := {column.name for column in definition.columns} & set(COLUMN_NAMES) - set(table.columns):
        raise Violation(f"a table has more columns than the model: {surplus}")
    listed = [table.layout.series_column, "time", table.layout.object_column, *map(table.format_column, table.columns)]
    select = f"SELECT {', '.join(listed)} FROM {name}"
    for key in list(dict.fromkeys(reversed(table.written)))[:_KEYS_READ] if table.has_primary_key else ():
        values = table.list_primary_key(key)
        condition = " AND ".join(f"{column} = ?" for column in values)
        found = _read_rows(table, await cluster.ask(f"{select} WHERE {condition}", args=list(values.values())))
        _compare_row("a read by key", table, key, found.get(key), [table.rows.get(key)])
    found = _read_rows(table, await cluster.ask(select))
    _compare_rows("a scan", table, found)
    if table.layout.placements:
        by_target = {}
        for target in sorted({tags["instance"] for tags in table.layout.tags.values()}):
            by_target |= _read_rows(table, await cluster.ask(f"{select} WHERE labels['instance'] = ?", args=[target]))
        _compare_rows("the scans by target", table, by_target)
    if database.nodes == 1 and all(
        found.get(key) == describe_row(table, table.rows.get(key)) for key in table.unrefreshed
    ):
        table.unrefreshed.clear()  # The only copy has refreshed itself.
    for view, rollup in database.find_rollups(name).items():
        if database.owner_may(rollup, "DQL"):
            groups = _read_groups(rollup, await cluster.sql(f"SELECT * FROM {view}"))
            if not table.unrefreshed:
                _compare_groups("a rollup", groups, compute_groups(rollup, table))


async def check_filter(cluster: Cluster, database: Database, name: str, column: str) -> None:
    """Check a query that filters by a number and aggregates it, which statistics and rollups may answer."""
    table = database.tables[name]
    if table.unrefreshed or column not in table.columns or table.columns[column].type not in NUMBERS:
        return
    values = [one for row in table.rows.values() if (one := table.read_typed(row, column)) is not None]
    least = cluster.chance.choice(values or [0])
    values, spelled = [one for one in values if one >= least], table.format_column(column)
    query = f"SELECT count(*), sum({spelled}), max({spelled}) FROM {name} WHERE {spelled} >= {least}"
    expected = [[len(values), sum(values) if values else None, max(values, default=None)]]
    if (found := await cluster.sql(query)) != expected:
        raise Violation(f"a filtered query differs from the model: {query} gives {found}, not {expected}")


async def check_catalog(cluster: Cluster, database: Database) -> None:
    """Check the users' privileges, that they take effect, and that the cluster has the model's tables and rollups."""
    relations = (table.definition.name for table in cluster.state.tables.values() if table.definition.is_relation)
    names = {name.name for name in relations if name.schema != ORDERS_SCHEMA and name != COMMIT_TABLE}
    if names != {*database.tables, *database.rollups}:
        raise Violation(f"the cluster has other tables than the model: {sorted(names)}")
    if set(cluster.state.roles) - {"crate"} != set(database.users):
        raise Violation(f"the cluster has other users than the model: {sorted(cluster.state.roles)}")
    if not database.users:
        return
    granted = await cluster.sql("SELECT grantee, type FROM sys.privileges WHERE state = 'GRANT' AND type <> 'AL'")
    expected = [[user.name, privilege] for user in database.users.values() for privilege in user.privileges]
    if sorted(granted) != sorted(expected):
        raise Violation(f"the privileges differ from the model: {sorted(granted)}, not {sorted(expected)}")
    for user, table in zip(database.users, list(database.tables) * len(database.users), strict=False):
        try:
            may_read = bool(await cluster.sql(f"SELECT count(*) FROM {table}", user=user))
        except Refused:
            may_read = False
        if may_read != database.may(user, "DQL"):
            raise Violation(f"a user's access differs from the model: {user} {'can' if may_read else 'cannot'} read")


def check_cold_files(cluster: Cluster) -> None:
    """Check that the repository has every file of the cold partitions. A query may get a lost one from a cache."""
    if lost := [path for path in list_cold_files(cluster) if not cluster.world.shared_disk.exists(path)]:
        raise Violation(f"a cold partition has lost files: {lost}")


def list_cold_files(cluster: Cluster, table: str = "") -> list[Path]:
    """Return the paths of the files that the cold partitions of a table need, or those of all tables."""
    definitions = (state.definition for state in cluster.state.tables.values())
    tiers = (found.cold for found in definitions if found.cold and found.is_remote and table in ("", found.name.name))
    manifests = (decode_payload(manifest) for tier in tiers for manifest in tier.manifests)
    return sorted(REPOSITORY_PATH / name for manifest in manifests for name in data_names(manifest).values())


# --- rows ------------------------------------------------------------------------------------------------------------


def describe_row(table: Table, row: Row | None) -> dict[str, Any] | None:
    """Return the comparable values of a row's columns, of its keys and of its whole object."""
    if row is None:
        return None
    values = {name: table.read_typed(row, name) for name in table.columns} | {_OBJECT: table.read_object(row)}
    return {name: make_comparable(value) for name, value in values.items()}


def _read_rows(table: Table, reply: Mapping[str, Any]) -> dict[RowKey, dict[str, Any]]:
    """Check the types of a reply's columns, and return its rows like :func:`describe_row`."""
    if (types := reply["col_types"][3:]) != (expected := [TYPE_IDS[one.type] for one in table.columns.values()]):
        raise Violation(f"the types differ from the model: {list(table.columns)} have {types}, not {expected}")
    rows: dict[RowKey, dict[str, Any]] = {}
    for series, time_ms, *values in reply["rows"]:
        if (key := (table.layout.find_series(series), time_ms)) in rows:
            raise Violation(f"a row is returned twice: {key}")
        rows[key] = dict(zip([_OBJECT, *table.columns], map(make_comparable, values), strict=True))
    return rows


def _compare_rows(reader: str, table: Table, found: Mapping[RowKey, dict[str, Any]]) -> None:
    for key in dict.fromkeys([*table.rows, *found]):
        _compare_row(reader, table, key, found.get(key), [table.rows.get(key), *table.unrefreshed.get(key, ())])


def _compare_row(reader: str, table: Table, key: RowKey, found: Any, versions: list[Row | None]) -> None:
    if not any(found == describe_row(table, row) for row in versions):
        expected = describe_row(table, versions[0])
        fault = "misses a row" if found is None else "has a surplus row" if expected is None else "has wrong values"
        raise Violation(f"{reader} {fault}: {key} is {found}, not {expected}")


# --- rollups ---------------------------------------------------------------------------------------------------------


def compute_groups(rollup: Rollup, table: Table) -> Groups:
    """Return what a rollup should hold: the aggregates of the table's rows and of those that have expired."""
    rows = [*rollup.expired, *(rollup.describe_row(table, key, row) for key, row in table.rows.items())]
    return _add_up((bucket, group, 1, value, value) for bucket, group, value in rows)


def _read_groups(rollup: Rollup, rows: list[list[Any]]) -> Groups:
    """Return the groups of a rollup. Those of objects that differ only in keys with NULL are added up."""
    if len({json.dumps(row[:-3], sort_keys=True) for row in rows}) != len(rows):
        raise Violation(f"a rollup has a group twice: {rows}")
    return _add_up((row[0], row[1] if rollup.group else None, *row[-3:]) for row in rows)


def _add_up(parts: Iterable[tuple[int, Any, int, Any, Any]]) -> Groups:
    """Merge the counts, sums and maximums of the parts that have the same bucket and group."""
    merged = defaultdict(list)
    for bucket, group, *aggregates in parts:
        merged[bucket, make_comparable(group)].append(aggregates)
    groups = {}
    for key, some in merged.items():
        counts, sums, peaks = ([one for one in column if one is not None] for column in zip(*some, strict=True))
        groups[key] = sum(counts), sum(sums) if sums else None, max(peaks, default=None)
    return groups


def _compare_groups(reader: str, found: Groups, expected: Groups) -> None:
    for key in dict.fromkeys([*expected, *found]):
        if found.get(key) != expected.get(key):
            raise Violation(f"{reader} differs from the model: {key} is {found.get(key)}, not {expected.get(key)}")
