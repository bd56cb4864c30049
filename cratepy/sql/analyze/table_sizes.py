"""PostgreSQL's sizes and row counts of tables, as queries over ``sys.shards``. Primaries count, replicas do not."""

from __future__ import annotations

from functools import cache
from typing import Final

from cratepy.errors import FunctionUnknown
from cratepy.model.names import SUPERUSER, RelationName
from cratepy.model.oids import system_relation_oids
from cratepy.model.schema import ViewDefinition
from cratepy.model.system_tables import system_tables
from cratepy.sql.analyze.naming import printed
from cratepy.sql.parse import tree

SIZE_FUNCTIONS: Final = frozenset({"pg_relation_size", "pg_table_size", "pg_total_relation_size", "pg_database_size"})

SIZES: Final = RelationName("pg_catalog", "_table_sizes")
#: No name of the query around a call can be mistaken for one of these columns.
_SIZES_SQL: Final = """
    SELECT c.oid AS "#oid", s.schema_name AS "#schema", s.table_name AS "#table", sum(s.size) AS "#bytes", sum(s.num_docs) AS "#rows"
    FROM sys.shards s
    JOIN pg_catalog.pg_namespace n ON n.nspname = s.schema_name
    JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = s.table_name
    WHERE s."primary" GROUP BY 1, 2, 3
"""
_KNOWN: Final = {"relid": '"#oid"', "schemaname": '"#schema"', "relname": '"#table"', "n_live_tup": '"#rows"'}


@cache
def built_in_views() -> dict[RelationName, ViewDefinition]:
    """Users need no right on ``sys`` for them; its rows are those that the user may know of in any case."""
    views = {SIZES: ViewDefinition(SIZES, 0, _SIZES_SQL, SUPERUSER)}
    for table in ("pg_stat_user_tables", "pg_stat_all_tables", "pg_statio_user_tables"):
        name = RelationName("pg_catalog", table)
        items = ", ".join(
            f"{_KNOWN.get(column, f'NULL::{kind.name}')} AS {column}" for column, kind in system_tables()[name]
        )
        views[name] = ViewDefinition(
            name, system_relation_oids()[name], f"SELECT {items} FROM ({_SIZES_SQL}) sizes", SUPERUSER
        )
    return views


def size_query(call: tree.Function) -> tree.Node:
    """What a call of one of ``SIZE_FUNCTIONS`` stands for."""
    if len(call.arguments) not in (1, 2):
        raise FunctionUnknown(f"Invalid arguments in: {printed(call)}. Valid types: (regclass)")
    oid = tree.CastNode(tree.CastNode(call.arguments[0], tree.TypeName("regclass")), tree.TypeName("integer"))
    where = None if call.name[-1] == "pg_database_size" else tree.Binary("=", tree.Name(("#oid",)), oid)
    total = tree.SelectItem(tree.Function(("sum",), (tree.Name(("#bytes",)),)))
    select = tree.Select((total,), tables=(tree.TableName((SIZES.schema, SIZES.name)),), where=where)
    return tree.Function(("coalesce",), (tree.ScalarSubquery(tree.Query(select)), tree.NumberWord("0")))
