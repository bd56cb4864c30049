"""Browses, reads and writes through psqlODBC with its default settings. The argument is the driver's library."""

import os
import sys
from datetime import date, datetime
from decimal import Decimal

import pyodbc

ADDRESS = f"Driver={sys.argv[1]};Server=127.0.0.1;Port={os.environ['PGPORT']};Database=odbc;Uid=crate"
ROWS = [
    (f"é{number}", number, Decimal("19.99"), "north", date(2026, 1, 2), datetime(2026, 1, 2, 3, 4, 5, 6000), b"\0\xff")
    for number in range(250)
]

connection = pyodbc.connect(ADDRESS)
cursor = connection.cursor()
cursor.execute("""CREATE TABLE sales (note varchar(5), id integer, price numeric(6, 2) NOT NULL, region text, day date,
    at timestamp, data bytea, PRIMARY KEY (region, id))""")
cursor.execute("CREATE VIEW totals AS SELECT region, sum(price) AS total FROM sales GROUP BY 1")
cursor.executemany("INSERT INTO sales VALUES (?, ?, ?, ?, ?, ?, ?)", ROWS)
connection.commit()

assert [(row.table_name, row.table_type) for row in cursor.tables(schema="odbc")] == [
    ("sales", "TABLE"),
    ("totals", "VIEW"),
]
columns = [(row.column_name, row.column_size, row.nullable) for row in cursor.columns("sales")]
assert columns[:3] == [("note", 5, 1), ("id", 10, 0), ("price", 6, 0)], columns
assert [(row.column_name, row.key_seq) for row in cursor.primaryKeys("sales")] == [("region", 1), ("id", 2)]
indexed = [(row.index_name, row.column_name) for row in cursor.statistics("sales")]
assert indexed == [("sales_pkey", "region"), ("sales_pkey", "id")], indexed
assert cursor.foreignKeys(foreignTable="sales").fetchall() == []
assert cursor.foreignKeys(table="sales").fetchall() == []
assert cursor.procedures(schema="odbc").fetchall() == []
assert cursor.procedureColumns(schema="odbc").fetchall() == []
cursor.rowIdColumns("sales").fetchall()
assert cursor.getTypeInfo().fetchall()
# The application's own queries of the catalogs still get CrateDB's types.
assert cursor.execute("SELECT indkey[1] FROM pg_index WHERE indrelid = 'sales'::regclass").fetchval() == 4

assert list(map(tuple, cursor.execute("SELECT * FROM sales ORDER BY id"))) == ROWS
assert [is_nullable for *_, is_nullable in cursor.description[:3]] == [True, False, False]
assert cursor.execute("UPDATE sales SET price = ? WHERE id < ? AND day = {d '2026-01-02'}", 1, 10).rowcount == 10
assert cursor.execute("DELETE FROM sales WHERE {fn UCASE(region)} = ? AND id >= 200", "NORTH").rowcount == 50
try:
    cursor.execute("UPDATE sales SET note = ?", "too long")
except pyodbc.DataError:
    pass
else:
    raise AssertionError("a string that is too long was accepted")
assert cursor.execute("SELECT total FROM totals").fetchval() == 10 + 190 * Decimal("19.99")
connection.commit()

paged = pyodbc.connect(f"{ADDRESS};UseDeclareFetch=1;Fetch=30")
assert [row.id for row in paged.execute("SELECT id FROM sales ORDER BY id")] == list(range(200))
