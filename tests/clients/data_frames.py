"""Inserts frames of pandas and Polars into the node at ``HTTP_PORT``. ``test_data_frames.py`` runs this program."""

import datetime
import math
import os
import sys
from decimal import Decimal

sys.path.append(sys.argv[1])  # The clients' packages come last, so that pyarrow is the project's version.

import pandas as pd
import polars as pl
import pytest

import cratepy
from tests.processes.frame_types import check_manual

DAY, TIME = datetime.date(2024, 1, 2), datetime.time(2, 30, 0, 123456)
NAIVE, SPAN = datetime.datetime.combine(DAY, TIME), datetime.timedelta(days=-1, microseconds=1)
INSTANT = NAIVE.replace(tzinfo=datetime.UTC)


def connect(schema):
    return cratepy.connect(f"127.0.0.1:{os.environ['HTTP_PORT']}", schema=f"frames_{schema}")


def check_pandas_types(db):
    def typed(dtype, *values):
        return pd.Series(values, dtype=dtype), list(values)

    samples = {
        "bool": typed("bool", True, False),
        "boolean": typed("boolean", True, None),
        **{name: typed(name, 255, 0) for name in ("int16", "int64", "Sparse[int64]")},
        **{name: typed(name, 255, None) for name in ("UInt8", "Int32")},
        **{name: typed(name, 2**63 - 1, None) for name in ("Int64", "int64[pyarrow]")},
        "uint64": typed("uint64", 2**64 - 1, 0),
        **{name: typed(name, 1.5, None) for name in ("float32", "float64", "Float64")},
        **{name: typed(name, "ä", None) for name in ("str", "category")},
        "date32[pyarrow]": typed("date32[pyarrow]", DAY, None),
        "datetime64": typed("datetime64[ns]", NAIVE, None),
        "datetime64 with a zone": typed("datetime64[us, Asia/Tokyo]", INSTANT, None),
        "timedelta64": typed("timedelta64[ns]", SPAN, None),
        "interval": (pd.cut([1, 9], [0, 5], right=False), [{"left": 0, "right": 5, "closed": "left"}, None]),
        "period": (pd.period_range("2024-01", periods=2, freq="M"), None),
        "complex128": typed("complex128", 1j),
    }
    check_manual(db, "pandas", samples, pd.DataFrame)


def check_polars_types(db):
    def typed(dtype, value):
        return pl.Series([value, None], dtype=dtype), [value, None]

    samples = {
        "Boolean": typed(pl.Boolean, True),
        **{name: typed(getattr(pl, name), 255) for name in ("Int16", "UInt8", "Int32", "Int64")},
        "Decimal": typed(pl.Decimal(38, 2), Decimal("1.25")),
        "UInt64": typed(pl.UInt64, 2**64 - 1),
        "Int128": typed(pl.Int128, -(2**100)),
        **{name: typed(getattr(pl, name), 1.5) for name in ("Float32", "Float64")},
        **{name: typed(getattr(pl, name), "a" * 20) for name in ("String", "Categorical")},
        "Enum": typed(pl.Enum(["a", "b"]), "b"),
        "Binary": typed(pl.Binary, b"\xff"),
        "Date": typed(pl.Date, DAY),
        "Time": typed(pl.Time, TIME),
        "Datetime": typed(pl.Datetime("ns"), NAIVE),
        "Datetime with a zone": typed(pl.Datetime("us", "Asia/Tokyo"), INSTANT),
        "Duration": typed(pl.Duration, SPAN),
        "Struct": typed(pl.Struct({"a": pl.Categorical, "b": pl.List(pl.String)}), {"a": "x", "b": ["y"]}),
        "List": typed(pl.List(pl.Int128), [2**100, None]),
        "Array": typed(pl.Array(pl.Enum(["a"]), 2), ["a", None]),
        "Null": typed(pl.Null, None),
    }
    check_manual(db, "Polars", samples, pl.LazyFrame)


def check_objects(db):
    objects = {
        "a": [DAY, NAIVE, pd.NaT],
        "b": [{"x": math.nan}, {"y": 1}, math.nan],
        "c": [2**64, pd.NA, math.nan],
        "d": [pd.Timestamp(NAIVE) + pd.Timedelta(1), None, None],
    }
    frame = pd.DataFrame({"n": range(3), **{name: pd.Series(one, dtype=object) for name, one in objects.items()}})
    assert db.insert("t", frame).warnings == ['The nanoseconds of column "d" are cut off']
    db.insert("t", pl.DataFrame({"n": [3], "b": pl.Series([{"z": 1}], dtype=pl.Object)}))
    assert db.sql("SELECT a, b, c, d FROM t ORDER BY n").rows() == [
        (datetime.datetime(2024, 1, 2), {"x": None}, 2**64, NAIVE),
        (NAIVE, {"y": 1}, None, None),
        (None, None, None, None),
        (None, {"z": 1}, None, None),
    ]
    for values in (pd.Series([1, "a"]), pd.Categorical([1, "a"]), pd.Series([None, pd.Period("2024")], dtype=object)):
        with pytest.raises(cratepy.DataError, match='column "v", row 2'):
            db.insert("t", pd.DataFrame({"v": values}))


def check_indexes_and_names(db):
    frame = pd.DataFrame({"k": [7, 8, 9], "v": [1, 2, 3]})
    cases = [
        (frame[::-1], ["k", "v"], 0),
        (frame[:0], ["k", "v"], 0),
        (frame.set_axis([NAIVE] * 3)[:0], ["index", "k", "v"], 0),
        (pd.concat([frame, frame]), ["k", "v"], 0),
        (frame[frame.v != 2], ["k", "v"], 1),
        (frame.rename_axis("id"), ["id", "k", "v"], 0),
        (frame.set_axis([-1, 0, 1]), ["index", "k", "v"], 0),
        (frame.set_axis([1_700_000_000] * 3), ["index", "k", "v"], 0),
        (frame.set_axis(list("abc")), ["index", "k", "v"], 0),
        (frame.set_index("k", drop=False), ["k", "v"], 0),
        (frame.set_index("k", append=True), ["level_0", "k", "v"], 0),
        (frame.set_axis([0, 1], axis=1), ["0", "1"], 0),
        (frame.groupby("k").agg(["sum"]), ["k", "('v', 'sum')"], 0),
    ]
    for number, (given, names, warning_count) in enumerate(cases):
        assert len(db.insert(f"t{number}", given).warnings) == warning_count, number
        found = db.sql(f"SELECT * FROM t{number}")
        assert (found.columns, found.rowcount) == (names, len(given)), (number, found.columns)
    for given in (frame.rename_axis("v"), frame.set_axis(["v", "v"], axis=1)):
        with pytest.raises(cratepy.DataError, match='column "v": 2 columns'):
            db.insert("refused", given)


for check in (check_pandas_types, check_polars_types, check_objects, check_indexes_and_names):
    with connect(check.__name__) as database:
        check(database)
