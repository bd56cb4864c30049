"""Implements PostgreSQL's table size functions and statistics views as queries over ``sys.shards``.

Only primaries are counted, not replicas.
"""

from __future__ import annotations

from functools import cache
from typing import Final

from cratepy.errors import FunctionUnknown
from cratepy.model.catalog.names import SUPERUSER, RelationName
from cratepy.model.catalog.oids import system_relation_oids
from cratepy.model.catalog.schema import ViewDefinition
from cratepy.model.catalog.system_tables import system_tables
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.parse import tree

SIZE_FUNCTIONS: Final = frozenset({"pg_relation_size", "pg_table_size", "pg_total_relation_size", "pg_database_size"})

SIZES: Final = RelationName("pg_catalog", "_table_sizes")
#: The column names start with "#", so that they cannot shadow a name of the query that contains the call.
_SIZES_SQL: Final = """
    SELECT c.oid AS "#oid", s.schema_name AS "#schema", s.table_name AS "#table", sum(s.size) AS "#bytes",
    sum(s.num_docs) AS "#rows"
    FROM sys.shards s
    JOIN pg_catalog.pg_namespace n ON n.nspname = s.schema_name
    JOIN pg_catalog.pg_class c ON c.relnamespace = n.oid AND c.relname = s.table_name
    WHERE s."primary" GROUP BY 1, 2, 3
"""
_KNOWN: Final = {"relid": '"#oid"', "schemaname": '"#schema"', "relname": '"#table"', "n_live_tup": '"#rows"'}


@cache
def built_in_views() -> dict[RelationName, ViewDefinition]:
    """Return the built-in views of table sizes and statistics, by name.

    Users need no privilege on ``sys`` for them, because they show only rows that the user may see anyway.
    """
    views = {SIZES: ViewDefinition(SIZES, 0, _SIZES_SQL, SUPERUSER)}
    for table in ("pg_stat_user_tables", "pg_stat_all_tables", "pg_statio_user_tables", "pg_statio_all_tables"):
        name = RelationName("pg_catalog", table)
        items = ", ".join(
            f"{_KNOWN.get(column, f'NULL::{kind.name}')} AS {column}" for column, kind in system_tables()[name]
        )
        views[name] = ViewDefinition(
            name, system_relation_oids()[name], f"SELECT {items} FROM ({_SIZES_SQL}) sizes", SUPERUSER
        )
    return views


def rewrite_size_call(call: tree.Function) -> tree.Node:
    """Rewrite a call of one of ``SIZE_FUNCTIONS`` as a scalar subquery over the view of table sizes."""
    if len(call.arguments) not in (1, 2):
        raise FunctionUnknown(f"Invalid arguments in: {format_syntax_node(call)}. Valid types: (regclass)")
    oid = tree.CastNode(tree.CastNode(call.arguments[0], tree.TypeName("regclass")), tree.TypeName("integer"))
    where = None if call.name[-1] == "pg_database_size" else tree.Binary("=", tree.Name(("#oid",)), oid)
    total = tree.SelectItem(tree.Function(("sum",), (tree.Name(("#bytes",)),)))
    select = tree.Select((total,), tables=(tree.TableName((SIZES.schema, SIZES.name)),), where=where)
    return tree.Function(("coalesce",), (tree.ScalarSubquery(tree.Query(select)), tree.NumberLiteral("0")))
