"""pandas, and polars over ADBC and connectorx."""

import datetime
import os

import adbc_driver_postgresql.dbapi
import pandas
import polars
import sqlalchemy

DSN = os.environ["DSN"].replace("/doc", "/crate")  # ADBC lists tables only if the database has the name of the catalog.
COLUMNS = {
    "id": [1, 2],
    "name": ["a", "ü"],
    "value": [1.5, 2.0],
    "ok": [True, False],
    "at": [datetime.datetime.fromisoformat("2024-01-02 03:04")] * 2,
}

engine = sqlalchemy.create_engine(DSN)
pandas.DataFrame(COLUMNS).to_sql("pandas_frame", engine, if_exists="replace")
assert pandas.read_sql_table("pandas_frame", engine, index_col="index").sort_index().to_dict("list") == COLUMNS

frame = polars.DataFrame(COLUMNS | {"raw": [b"\xff", None]})
with adbc_driver_postgresql.dbapi.connect(DSN) as connection:
    frame.write_database("polars_frame", connection, engine="adbc", if_table_exists="replace")
    assert connection.adbc_get_table_schema("polars_frame").names == frame.columns
    assert "polars_frame" in str(connection.adbc_get_objects(table_name_filter="polars%").read_all().to_pylist())
for reader in ("adbc", "connectorx"):
    assert polars.read_database_uri("SELECT * FROM polars_frame ORDER BY id", DSN, engine=reader).rows() == frame.rows()
