"""The kinds of statements that Telegraf's PostgreSQL output sends."""

import datetime
import os

import psycopg

COLUMNS = """
    SELECT column_name, CASE WHEN data_type = 'USER-DEFINED' THEN udt_name ELSE data_type END,
    col_description(format('%%I.%%I', table_schema, table_name)::regclass::oid, ordinal_position)
    FROM information_schema.columns WHERE table_schema = %s AND table_name = %s
"""
ROW = (datetime.datetime.fromisoformat("2024-01-02 03:04:05.123456"), "web 1", 2**64 - 1, 0.5)

options = "-c compatibility=postgres -c unenforced=notice"
with psycopg.connect(os.environ["DSN"], autocommit=True, options=options) as connection:
    assert connection.execute(COLUMNS, ["public", "Mem"]).fetchall() == []
    with connection.transaction():
        connection.execute("SELECT pg_advisory_xact_lock(%s)", [1])
        connection.execute(
            'CREATE TABLE "public"."Mem" ("time" timestamp without time zone, "host" text, "used" numeric)'
        )
        connection.execute('COMMENT ON COLUMN "public"."Mem"."host" IS \'tag\'')
        connection.execute('ALTER TABLE "public"."Mem" ADD COLUMN IF NOT EXISTS "share" double precision')
    assert sorted(connection.execute(COLUMNS, ["public", "Mem"])) == [
        ("host", "text", "tag"),
        ("share", "double precision", None),
        ("time", "timestamp without time zone", None),
        ("used", "numeric", None),
    ]
    with connection.cursor().copy('COPY "public"."Mem" ("time", "host", "used", "share") FROM STDIN BINARY') as copy:
        copy.set_types(["timestamp", "text", "numeric", "float8"])
        copy.write_row(ROW)
    assert connection.execute('SELECT * FROM public."Mem"').fetchall() == [ROW]
