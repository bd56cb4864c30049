"""ADBC's bulk ingest of Arrow tables, in each of its modes."""

import datetime
import os
from decimal import Decimal

import adbc_driver_postgresql.dbapi
import pyarrow as pa

MOMENT = datetime.datetime.fromisoformat("2024-01-02 03:04:05.123456")
TABLE = pa.table(
    {
        "id": pa.array([1, 2], pa.int16()),
        "price": pa.array([Decimal("12.25"), None], pa.decimal128(10, 2)),
        "seen": pa.array([MOMENT, None], pa.timestamp("us")),
        "moment": pa.array([MOMENT, None], pa.timestamp("us", "UTC")),
        "day": [MOMENT.date(), None],
        "ratio": pa.array([0.5, None], pa.float32()),
        "tags": [["a", "b c"], None],
        "raw": [b"\xff", None],
    }
)

with adbc_driver_postgresql.dbapi.connect(os.environ["DSN"] + "?options=-c%20compatibility%3Dpostgres") as connection:
    cursor = connection.cursor()
    for mode, count in (("create", 2), ("append", 4), ("create_append", 6), ("replace", 2)):
        assert cursor.adbc_ingest("ingested", TABLE, mode=mode) == 2
        connection.commit()
        cursor.execute("SELECT count(*) FROM ingested")
        assert cursor.fetchone() == (count,)
    cursor.execute("SELECT * FROM ingested ORDER BY id")
    # ADBC returns a numeric as a string.
    assert cursor.fetch_arrow_table().to_pydict() == TABLE.to_pydict() | {"price": ["12.25", None]}
    assert cursor.adbc_ingest("scratch", TABLE, temporary=True) == 2
