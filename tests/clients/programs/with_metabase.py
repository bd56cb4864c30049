"""The kinds of statements with which Metabase syncs a database. Metabase itself is in no package registry we use."""

import os

import psycopg

TABLES = """
    SELECT c.relname, c.relkind, d.description, stat.n_live_tup
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON c.relnamespace = n.oid
    LEFT JOIN pg_catalog.pg_description d ON c.oid = d.objoid AND d.objsubid = 0 AND d.classoid = 'pg_class'::regclass
    LEFT JOIN pg_stat_user_tables stat ON n.nspname = stat.schemaname AND c.relname = stat.relname
    WHERE n.nspname !~ '^pg_' AND c.relkind IN ('r', 'p', 'v', 'f', 'm') AND n.nspname IN ('synced')
"""
PRIVILEGES = """
    SELECT tablename,
    pg_catalog.has_any_column_privilege(current_user, '"' || schemaname || '"."' || tablename || '"', 'select')
    FROM pg_catalog.pg_tables WHERE schemaname = 'synced'
    AND pg_catalog.has_schema_privilege(current_user, schemaname, 'usage')
"""
FIELDS = """
    SELECT c.column_name,
    CASE WHEN c.udt_schema IN ('public', 'pg_catalog') THEN format('%s', c.udt_name)
    ELSE format('"%s"."%s"', c.udt_schema, c.udt_name) END,
    pk.column_name IS NOT NULL,
    col_description(format('%I.%I', c.table_schema::text, c.table_name::text)::regclass::oid, c.ordinal_position),
    (column_default IS NOT NULL AND column_default LIKE '%nextval(%') OR is_identity <> 'NO'
    FROM information_schema.columns c LEFT JOIN (
        SELECT tc.table_schema, tc.table_name, kc.column_name
        FROM information_schema.table_constraints tc JOIN information_schema.key_column_usage kc
        USING (constraint_name, table_schema, table_name) WHERE tc.constraint_type = 'PRIMARY KEY'
    ) pk ON c.table_schema = pk.table_schema AND c.table_name = pk.table_name AND c.column_name = pk.column_name
    WHERE c.table_schema !~ '^information_schema|catalog_history|pg_' AND c.table_schema IN ('synced')
    ORDER BY c.ordinal_position
"""
FOREIGN_KEYS = """
    SELECT a.attname FROM pg_constraint c JOIN pg_attribute a ON c.conrelid = a.attrelid
    JOIN pg_namespace n ON c.connamespace = n.oid
    WHERE c.contype = 'f'::char AND a.attnum = ANY(c.conkey) AND n.nspname IN ('synced')
"""
INDEXES = """
    SELECT trim(BOTH '"' FROM pg_catalog.pg_get_indexdef(ci_oid, pos, false)) FROM (
        SELECT i.indexrelid AS ci_oid, (information_schema._pg_expandarray(i.indkey)).n AS pos
        FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class ct ON ct.oid = i.indrelid
        WHERE pg_catalog.pg_get_expr(i.indpred, i.indrelid) IS NULL AND ct.relname = 'Order'
    ) tmp WHERE pos = 1
"""

with psycopg.connect(os.environ["DSN"], autocommit=True, options="-c compatibility=postgres") as connection:
    connection.execute("""
        CREATE TYPE synced.state AS ENUM ('new');
        CREATE TABLE synced."Order" (id serial PRIMARY KEY, state synced.state, placed timestamptz, price numeric);
        COMMENT ON TABLE synced."Order" IS 'Orders';
        COMMENT ON COLUMN synced."Order".price IS 'Net';
        SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL READ UNCOMMITTED
    """)
    assert connection.execute(TABLES).fetchall() == [("Order", "r", "Orders", 0)]
    assert connection.execute(PRIVILEGES).fetchall() == [("Order", True)]
    assert connection.execute(FIELDS).fetchall() == [
        ("id", "int4", True, None, True),
        ("state", '"synced"."state"', False, None, False),
        ("placed", "timestamptz", False, None, False),
        ("price", "numeric", False, "Net", False),
    ]
    assert connection.execute(FOREIGN_KEYS).fetchall() == []
    connection.execute("SET unenforced = except_unique")
    connection.execute('CREATE TABLE synced.line (id int PRIMARY KEY, order_id int REFERENCES synced."Order")')
    assert connection.execute(FOREIGN_KEYS).fetchall() == [("order_id",)]
    assert connection.execute(INDEXES).fetchall() == [("id",)]
