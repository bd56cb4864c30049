"""Creates and drops indexes between the steps of a history, and compares their lookups with scans.

An index changes no answer, so the model need not know of it, and every kind of step meets tables that have some.
"""

from __future__ import annotations

from collections import Counter
from contextlib import closing, suppress
from random import Random
from typing import Final

import trio

from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import TableDefinition
from cratepy.storage.index.specs import list_declared
from cratepy.storage.segment.blocks import Layout
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.model import Database, Table
from tests.simulation.database.steps.faults import CutPower, Kill
from tests.simulation.database.values import BIGINT, DOUBLE, SCALARS, TEXT, format_literal
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.node import ConnectionLost
from tests.simulation.nodes.protocol_clients import Refused

_CHANGE_SHARE: Final = 0.5
_CRASH_SHARE: Final = 0.1
_INDEXES_MAX: Final = 3
_FUNCTIONS: Final = {TEXT: "upper", BIGINT: "abs", DOUBLE: "abs"}
_FORCED: Final = "SET force_optimizations = on"
_CLOSED: Final = "SET force_optimizations = off; SET closed_access_paths = 'stored_indexes, adaptive_indexes'"


class Indexes:
    """The indexes of one history."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self._cluster, self._chance = cluster, Random(f"indexes {seed}")
        #: For the name of each index: the model's ids of its table and first column, and the function of that column.
        self._created: dict[str, tuple[int, int, str]] = {}
        self._count = 0

    async def change(self, database: Database) -> None:
        """Perhaps create or drop an index, now and then with a crash."""
        chance = self._chance
        names = [name for name, table in database.tables.items() if table.columns]
        if not names or database.is_disk_full or chance.random() > _CHANGE_SHARE:
            return
        table = database.tables[name := chance.choice(names)]
        present = self._get_definition(name).sorted_indexes
        if chance.randint(1, _INDEXES_MAX) <= len(present):
            self._created.pop(dropped := chance.choice(present).name, None)
            statement = f"DROP INDEX {dropped}"
        else:
            self._count += 1
            column = chance.choice(list(table.columns))
            function = chance.choice(("", "", _FUNCTIONS.get(table.columns[column].type, "")))
            self._created[f"i{self._count}"] = table.id, table.columns[column].id, function
            keys = f"{function}({table.format_column(column)}){chance.choice(('', ', time DESC'))}"
            statement = f"CREATE INDEX i{self._count} ON {name} ({keys})"
        if chance.random() < _CRASH_SHARE:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._attempt, statement)
                await trio.sleep(chance.choice((0.002, 0.01, 0.02, 0.04, 0.08)))
                await chance.choice((Kill, CutPower))(chance.randrange(database.nodes)).run(self._cluster, database)
        await self._cluster.sql(statement)

    async def _attempt(self, statement: str) -> None:
        with suppress(Refused, ConnectionLost):
            await self._cluster.sql(statement)

    def _get_definition(self, name: str) -> TableDefinition:
        return self._cluster.state.table(RelationName("doc", name)).definition

    async def check(self, database: Database, name: str) -> None:
        """Check that a table has the indexes of its remaining columns, and that they find what a scan finds."""
        table, queries = database.tables[name], []
        usable = list_declared(Layout(self._get_definition(name)))
        columns = {column.id: column_name for column_name, column in table.columns.items()}
        for index, (table_id, column_id, function) in self._created.items():
            if column_id in columns:  # A restored table has another id, and the same columns.
                if table_id == table.id and not function and index not in usable:
                    raise Violation(f"a table has lost an index: {index}")
                queries += self._draw_queries(name, table, columns[column_id], function)
        # Two copies may have refreshed at different times, and the only one may refresh between two queries.
        if queries and not table.unrefreshed:
            with closing((client := await self._cluster.connect_postgres()).connection):
                await client.query(_FORCED)
                found = [(await client.query(query)).rows for query in queries]
                await client.query(_CLOSED)
                for query, rows in zip(queries, found, strict=True):
                    if Counter(map(tuple, rows)) != Counter(map(tuple, scanned := (await client.query(query)).rows)):
                        raise Violation(f"an index differs from a scan: {query} gives {rows}, not {scanned}")

    def _draw_queries(self, name: str, table: Table, column: str, function: str) -> list[str]:
        pick, kind = self._chance.choice, table.columns[column].type
        values = [one for row in table.rows.values() if (one := table.read_typed(row, column)) not in (None, [])]
        if not values:
            return []
        function = function and _FUNCTIONS.get(kind, "")
        key = f"{function}({table.format_column(column)})"
        if kind not in SCALARS:
            return [f"SELECT * FROM {name} WHERE {pick(pick(values))} = ANY {key}"]
        one, other = (f"{function}({format_literal(pick(values))})" for _ in range(2))
        test = pick((f"= {one}", f"= {one}", f"IN ({one}, {other})", f">= {one}", f"< {one}", "IS NULL"))
        page = f"SELECT {key}, time FROM {name} ORDER BY 1 {pick(('ASC', 'DESC'))}, 2 LIMIT 2"
        return [f"SELECT * FROM {name} WHERE {key} {test}", *pick(([], [page]))]
