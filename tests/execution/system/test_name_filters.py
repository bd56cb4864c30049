"""Queries of the catalogs describe only the relations that they name, and give the same rows as without that."""

from __future__ import annotations

import random
from unittest import mock

from cratepy.execution.system.name_filters import NameFilter
from cratepy.execution.system.view import SystemView, select_all
from cratepy.model.catalog.schema import ViewDefinition
from tests import effort
from tests.privileges.node import start_node
from tests.privileges.test_identities import in_trio

_SETUP = (
    "CREATE TABLE t (id serial PRIMARY KEY, n int DEFAULT 1 CHECK (n > 0)) CLUSTERED INTO 1 SHARDS",
    "CREATE TYPE pair AS (a int, b int)",
    *(f"CREATE VIEW {name} AS SELECT * FROM doc.t" for name in ("v", "w", "other.v", "other.t")),
)
_JOINED = "pg_namespace n JOIN pg_class c ON c.relnamespace = n.oid LEFT JOIN pg_attribute a ON a.attrelid = c.oid"
_CONDITIONS = (
    "c.relname = 't'", "c.relname LIKE 't%'", "c.relname ~ '(v|t_pkey|pair)'", "c.oid = 'other.v'::regclass", "true",
    "c.relname IS NULL", "coalesce(c.relname, 'v') ~ 'v'", "n.nspname = 'other'", "coalesce(n.nspname, 'doc') ~ 'doc'",
    "pg_table_is_visible(c.oid)", "(c.relname = 'w' OR n.nspname = 'other')", "c.relname = 'pg_am'",
)  # fmt: skip
_PARTNERS = (
    ("pg_attribute", "attrelid", "c.oid"),
    ("(SELECT * FROM pg_attribute ORDER BY attrelid DESC LIMIT 5)", "attrelid", "c.oid"),
    ("pg_attrdef", "adrelid", "c.oid"),
    ("pg_index", "indrelid", "c.oid"),
    ("pg_index", "indexrelid", "c.oid"),
    ("pg_constraint", "conrelid", "c.oid"),
    ("pg_class", "relname", "c.relname"),
    ("pg_class", "relnamespace", "c.relnamespace"),
    ("information_schema.columns", "table_name", "c.relname"),
    ("information_schema.tables", "table_schema", "n.nspname"),
    ("information_schema.key_column_usage", "table_name", "c.relname"),
)


@in_trio
async def test_only_the_named_view_is_compiled() -> None:
    described = set()
    list_columns = SystemView.list_view_columns

    def record(system: SystemView, view: ViewDefinition) -> object:
        described.add(str(view.name))
        return list_columns(system, view)

    with mock.patch.object(SystemView, "list_view_columns", record):
        async with start_node(_SETUP) as node:
            await node.run("SELECT relname FROM pg_class; SELECT * FROM pg_tables")
            for query in (
                "SELECT column_name FROM information_schema.columns WHERE table_schema = 'doc' AND table_name = 'v'",
                "SELECT attname FROM pg_attribute WHERE attrelid = 'v'::regclass",
                f"SELECT attname FROM {_JOINED} WHERE nspname LIKE 'doc' AND relname ~ '^(v)$'",
                f"SELECT attname FROM {_JOINED} WHERE relname IN ('v') AND pg_table_is_visible(c.oid)",
            ):
                assert sorted(await node.run(query)) == [("id",), ("n",)]
                assert described == {"doc.v"}, query


@in_trio
async def test_random_joins_of_catalogs_lose_no_row() -> None:
    chance = random.Random(effort.seed(0))
    async with start_node(_SETUP) as node:
        for _ in range(effort.choose(short=30, long=400)):
            first, second = chance.choices(["INNER", "INNER", "LEFT", "RIGHT", "FULL"], k=2)
            on_first, on_second, where = (chance.choice(["true", chance.choice(_CONDITIONS)]) for _ in range(3))
            partner, column, equal = chance.choice(_PARTNERS)
            query = (
                f"SELECT n.nspname, c.relname, p.{column} FROM pg_namespace n"
                f" {first} JOIN pg_class c ON c.relnamespace = n.oid AND {on_first}"
                f" {second} JOIN {partner} p ON p.{column} = {equal} AND {on_second} WHERE {where}"
            )
            rows = await node.run(query)
            with mock.patch.object(NameFilter, "selects", staticmethod(select_all)):
                assert sorted(rows, key=str) == sorted(await node.run(query), key=str), query
