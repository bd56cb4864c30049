"""The client program for psycopg, psycopg2, pg8000 and asyncpg that ``test_drivers.py`` runs."""

import asyncio
import importlib
import json
import os
import sys
import threading

NAME = sys.argv[1]
TABLE = f"by_{NAME}"
driver = importlib.import_module(NAME)
WHERE = {"host": "127.0.0.1", "port": int(os.environ["PGPORT"]), "user": "crate"}


def connect():
    connection = driver.connect(**WHERE, **{"dbname" if NAME == "psycopg" else "database": "doc"})
    connection.autocommit = True
    return connection


def sqlstate_of(cursor, statement):
    try:
        cursor.execute(statement)
    except driver.Error as error:
        return error.args[0]["C"] if NAME == "pg8000" else error.diag.sqlstate


def by_dbapi():
    connection = connect()
    cursor = connection.cursor()
    if NAME == "psycopg":
        from psycopg.types import composite, enum

        composite.register_composite(composite.CompositeInfo.fetch(connection, "pair"), connection)
        enum.register_enum(enum.EnumInfo.fetch(connection, "level"), connection)
        cursor = connection.cursor(binary=True)
    elif NAME == "psycopg2":
        importlib.import_module("psycopg2.extras").register_composite("doc.pair", cursor)
    cursor.execute(f"CREATE TABLE {TABLE} (LIKE every_type)")
    cursor.execute("SELECT *, pg_backend_pid() FROM every_type")
    *row, process = (json.dumps(value) if isinstance(value, dict) else value for value in cursor.fetchone())
    print(cursor.description[0][0])
    cursor.execute(f"INSERT INTO {TABLE} VALUES ({', '.join(['%s'] * len(row))})", row)
    print(sqlstate_of(cursor, "SELECT * FROM nothing"))
    cancel = getattr(connection, "cancel", lambda: connect().cursor().execute(f"SELECT pg_cancel_backend({process})"))
    threading.Timer(1, cancel).start()
    print(sqlstate_of(cursor, "SELECT pg_sleep(60)"))


async def by_asyncpg():
    connection, other = [await driver.connect(**WHERE, database="doc") for _ in range(2)]
    await connection.execute(f"CREATE TABLE {TABLE} (LIKE every_type)")
    row = await connection.fetchrow("SELECT * FROM every_type")
    assert (row["a_composite"]["t"], row["a_range"].upper) == ("a b", 5)
    print(next(row.keys()))
    await connection.copy_records_to_table(TABLE, records=[row])
    for statement in ("SELECT * FROM nothing", "SELECT pg_sleep(60)"):
        running = asyncio.ensure_future(connection.execute(statement))
        await asyncio.wait([running], timeout=1)
        await other.execute("SELECT pg_cancel_backend($1)", connection.get_server_pid())
        await asyncio.wait([running])
        print(running.exception().sqlstate)


asyncio.run(by_asyncpg()) if NAME == "asyncpg" else by_dbapi()
