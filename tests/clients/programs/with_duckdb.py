"""DuckDB's ATTACH, which lists, reads and writes the tables of a PostgreSQL server."""

import datetime
import os
from decimal import Decimal
from importlib import resources

import duckdb

(EXTENSION,) = (resources.files("duckdb_extension_postgres_scanner") / "extensions").iterdir()
database = duckdb.connect(config={"autoinstall_known_extensions": False})
database.execute(f"LOAD '{EXTENSION / 'postgres_scanner.duckdb_extension'}'")
database.execute(f"ATTACH '{os.environ['DSN']}' AS crate (TYPE postgres)")

database.execute("""
    CREATE TABLE crate.doc.attached (
        device TEXT, seen TIMESTAMP, price DECIMAL(8, 2), counts INTEGER[], is_ok BOOLEAN, PRIMARY KEY (device, seen)
    )
""")
ROWS = [
    ("a", datetime.datetime.fromisoformat("2024-01-02 03:04"), Decimal("1.50"), [1, 2], True),
    ("ü", datetime.datetime.fromisoformat("2024-01-03"), None, [], None),
]
database.executemany("INSERT INTO crate.doc.attached VALUES (?, ?, ?, ?, ?)", ROWS)
database.execute("CALL postgres_clear_cache()")
assert ("attached",) in database.sql("SELECT table_name FROM duckdb_tables() WHERE database_name = 'crate'").fetchall()
assert database.sql("SELECT * FROM crate.doc.attached ORDER BY device").fetchall() == ROWS
assert database.sql("SELECT count(*) FROM crate.doc.attached").fetchall() == [(2,)]
assert database.sql("SELECT device FROM crate.doc.attached WHERE price > 1 AND device = 'a'").fetchall() == [("a",)]
assert database.sql("SELECT * FROM postgres_query('crate', 'SELECT max(device) FROM attached')").fetchall() == [("ü",)]
database.execute("DROP TABLE crate.doc.attached")
