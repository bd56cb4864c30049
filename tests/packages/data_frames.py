"""Tests the Python interface and the result formats with pandas and Polars.

``installs.py`` runs this file outside the checkout, where the fixtures come from the installed wheel.
"""

import datetime
import http.client
import io
import json
import urllib.request
from decimal import Decimal

import pandas as pd
import polars as pl
import pytest

import cratepy

ARROW = "application/vnd.apache.arrow.stream"
NOON = datetime.datetime(2026, 1, 2, 12, 0, 0, 123456, datetime.UTC)
SPECIAL = """
    SELECT 9007199254740993 * n AS big, n > 0 AS flag, {a = n} AS document, [n, NULL] AS numbers,
           '1.25'::numeric AS exact,
           '2.5'::numeric(38, 1) * n AS wide, INTERVAL '1 day 1 second' AS span, ['{}'::json] AS documents
    FROM unnest([1, NULL]) AS t(n)
"""


def test_a_pandas_frame_comes_back(cratepy_db):
    frame = pd.DataFrame(
        {
            "number": pd.array([2**62 + 1, None], "Int64"),
            "value": [0.5, None],
            "name": ["ä", None],
            "kind": pd.Categorical(["x", "y"]),
            "tags": [{"a": 1}, {"a": 2}],
        },
        index=pd.DatetimeIndex([NOON, NOON + datetime.timedelta(1)], name="ts").as_unit("ns"),
    )
    assert cratepy_db.insert("t", frame).rowcount == 2
    found = cratepy_db.sql("SELECT * FROM t ORDER BY ts").to_pandas().set_index("ts")
    expected = frame.astype({"kind": str})
    pd.testing.assert_frame_equal(found, expected, check_index_type=False)
    assert cratepy_db.sql("SELECT ?, ?, ?::timestamptz(6)", [pd.NA, pd.NaT, frame.index[0]]).rows() == [
        (None, None, NOON)
    ]


def test_a_polars_frame_comes_back(cratepy_db):
    frame = pl.DataFrame(
        {"ts": [NOON, None], "day": [NOON.date(), None], "names": [["a" * 20, None], []], "small": [1, 2]},
        schema_overrides={"small": pl.Int16},
    )
    cratepy_db.insert("t", frame)
    found = cratepy_db.sql("SELECT * FROM t ORDER BY small").to_polars()
    assert (found.schema, found.rows()) == (frame.schema, frame.rows())


def test_no_value_is_rounded_for_a_frame(cratepy_db):
    result = cratepy_db.sql(SPECIAL)
    span = datetime.timedelta(days=1, seconds=1)
    expected = [2**53 + 1, True, {"a": 1}, [1, None], Decimal("1.25"), Decimal("2.5"), span, [{}]]
    assert result.to_pandas().iloc[0].tolist() == expected
    expected[2], expected[-1] = '{"a":1}', ["{}"]
    assert list(result.to_polars().row(0)) == expected
    empty = cratepy_db.sql(f"{SPECIAL} LIMIT 0")
    assert empty.to_pandas().shape == empty.to_polars().shape == (0, 8)
    for value in ("INTERVAL '1 month'", "repeat('9', 40)::numeric", "repeat('9', 80)::numeric"):
        with pytest.raises(cratepy.Error, match="column c"):
            cratepy_db.sql(f"SELECT {value} AS c").to_polars()


@pytest.mark.parametrize(
    ("accept", "read"),
    [(ARROW, pl.read_ipc_stream), ("application/x-ndjson", pl.read_ndjson), ("text/csv", pl.read_csv)],
)
def test_polars_reads_each_format_and_refuses_a_failed_result(cratepy_db, accept, read):
    def fetch(statement):
        request = urllib.request.Request(f"{cratepy_db.url}/_sql", json.dumps({"stmt": statement}).encode())
        request.add_header("Accept", accept)
        with urllib.request.urlopen(request) as reply:
            try:
                return io.BytesIO(reply.read())
            except http.client.IncompleteRead as error:
                return io.BytesIO(error.partial)

    assert read(fetch("SELECT 1 AS n, 'a,b' AS t, 0.5 AS x")).rows() == [(1, "a,b", 0.5)]
    failed = fetch("SELECT n, 1 / (n - 1500000) AS m FROM generate_series(1, 2000000) g(n)")
    with pytest.raises((pl.exceptions.PolarsError, OSError)):
        read(failed)
