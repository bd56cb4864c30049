"""Tests that Python values and Arrow columns arrive unchanged or are refused. pandas is in ``tests/clients``."""

from __future__ import annotations

import datetime
import ipaddress
import math
import pickle
import uuid
import zoneinfo
from decimal import Decimal

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pytest

import cratepy
from cratepy.library.frames import encode_streams
from tests.processes.frame_types import check_manual

pytestmark = pytest.mark.one_node

DAY, TIME = datetime.date(2024, 10, 27), datetime.time(2, 30, 0, 123456)
NAIVE, SPAN = datetime.datetime.combine(DAY, TIME), datetime.timedelta(days=-1, microseconds=1)
#: The second of the two times that the clocks of Vienna showed this, and the same instant in UTC.
ZONED = NAIVE.replace(tzinfo=zoneinfo.ZoneInfo("Europe/Vienna"), fold=1)
INSTANT = ZONED.astimezone(datetime.UTC)
ID = uuid.UUID(int=1)
CYCLE: list[object] = []
CYCLE.append(CYCLE)


@pytest.fixture
def db(cluster, request):
    with cratepy.connect(cluster.nodes[0].url, schema=request.node.originalname[:40]) as database:
        yield database


def same(*values):
    return list(values), list(values)


def typed(kind, value):
    return pa.array([value, None], kind), [value, None]


def extension(name, storage, metadata=""):
    """Return a table whose column has an extension type that is not registered."""
    described = {"ARROW:extension:name": name, "ARROW:extension:metadata": metadata}
    return pa.table([storage], schema=pa.schema([pa.field("v", storage.type, metadata=described)]))


def test_python_values_become_what_the_manual_says(db):
    samples = {
        "bool": same(True, None),
        "int": same(2**63 - 1, None),
        "Decimal": same(Decimal("1E+3"), Decimal("-0.001")),
        "int beyond 64 bits": same(-1, 2**64),
        "int with Decimal": same(2**63, Decimal("0.5")),
        "float": same(0.1, -math.inf),
        "int with float": same(2**60, 0.5),
        "str": same("ä\0", ""),
        "IPv4Address": ([ipaddress.ip_address("10.0.0.1"), None], ["10.0.0.1", None]),
        "int of 39 to 76 digits": ([10**40, None], [str(10**40), None]),
        "bytes": same(b"abc", None),
        "UUID": ([None, ID], [None, str(ID)]),
        "date": same(DAY, datetime.date.max),
        "time": same(TIME, None),
        "datetime": same(NAIVE, datetime.datetime.min),
        "date with datetime": ([DAY, NAIVE], [datetime.datetime(2024, 10, 27), NAIVE]),
        "datetime with a zone": ([INSTANT, ZONED], [INSTANT, INSTANT]),
        "timedelta": same(SPAN, None),
        "dict": same({"a": 1, "c": {}}, {"b": "x", "c": {"d": None}}),
        "list": same([{"a": 1}, {"b": [2]}], []),
        "tuple": ([(DAY, NAIVE), None], [[datetime.datetime(2024, 10, 27), NAIVE], None]),
        "ndarray": ([np.array([0.5], "f4"), None], [[0.5], None]),
        "None": same(None, None),
        "str with int": same("a", 1),
        "bool with int": same(1, True),
        "Decimal with float": same(Decimal(1), 0.5),
        "time with a zone": same(TIME.replace(tzinfo=datetime.UTC)),
        "complex": same(1j),
    }
    check_manual(db, "Python", samples, dict)


def test_arrow_columns_become_what_the_manual_says(db):
    views = pa.array(["a" * 20, "b"], pa.string_view())
    tensors = pa.FixedShapeTensorArray.from_numpy_ndarray(np.arange(18).reshape(3, 2, 3))
    samples = {
        "bool": typed(pa.bool_(), True),
        "bool8": (pa.array([2, 0], pa.int8()).cast(pa.bool8()), [True, False]),
        **{name: typed(name, int(np.iinfo(name).max)) for name in ("int16", "int32", "int64")},
        **{name: typed(name, int(np.iinfo(name).max)) for name in ("uint8", "uint16", "uint32", "uint64")},
        **{name: typed(name, 1.5) for name in ("float16", "float32", "float64")},
        "decimal128": typed(pa.decimal128(38, 2), Decimal("1" * 36 + ".25")),
        "decimal256 of more than 38 digits": (pa.array([Decimal(10**40), None]), [str(10**40), None]),
        **{name: typed(name, "a" * 20) for name in ("string", "string_view")},
        "dictionary": (pa.DictionaryArray.from_arrays([None, 0], views), [None, "a" * 20]),
        "run_end_encoded": (pc.run_end_encode(pa.array(["a", "b", "b"]))[1:], ["b", "b"]),
        **{name: typed(name, b"\xff") for name in ("binary", "binary_view")},
        "uuid": (pa.array([ID.bytes, None], pa.uuid()), [str(ID), None]),
        "date32": typed(pa.date32(), DAY),
        "time64": typed(pa.time64("ns"), TIME),
        "timestamp": typed(pa.timestamp("ns"), NAIVE),
        "timestamp with a zone": typed(pa.timestamp("us", "Asia/Tokyo"), INSTANT),
        "duration": typed(pa.duration("ns"), SPAN),
        "struct": typed(pa.struct({"a": pa.dictionary(pa.int8(), pa.string())}), {"a": "x"}),
        "map": (
            pa.array([{"z": "z"}, {"a": "x"}, None], pa.map_(pa.string(), pa.string_view()))[1:],
            [{"a": "x"}, None],
        ),
        "json": (pa.ExtensionArray.from_storage(pa.json_(views.type), pa.array(["{}", None], views.type)), [{}, None]),
        "list": (pa.array([[datetime.timedelta(seconds=1)], None]), [[pa.MonthDayNano([0, 0, 10**9])], None]),
        "list_view": (pa.ListViewArray.from_arrays([1, 0], [2, 2], [1, 2, 3]), [[2, 3], [1, 2]]),
        "fixed_shape_tensor": (tensors[1:], tensors.to_numpy_ndarray()[1:].tolist()),
        "null": typed(pa.null(), None),
        "union": (pa.UnionArray.from_sparse(pa.array([0], pa.int8()), [pa.array([1])]), None),
        "extension of integers": (pa.array([1], pa.opaque(pa.int64(), "ticks", "vendor")), None),
    }
    check_manual(db, "Arrow", samples, pa.table)


@pytest.mark.parametrize(
    ("values", "row"),
    [
        ([None, 0.5, True, "a"], 3),
        (["a", b"a"], 2),
        ([NAIVE, NAIVE, ZONED], 3),
        ([ZONED, DAY], 2),
        ([NAIVE, 5], 2),
        ([SPAN, 5], 2),
        ([0.5, 1, 2**53 + 1], 3),
        ([0.5, np.int64(2**53 + 1)], 2),
        ([1, 10**80], 2),
        ([Decimal(1), Decimal("NaN")], 2),
        (["a", "\ud800"], 2),
        ([SPAN, datetime.timedelta.max], 2),
        ([[1], [2], [3, "a"]], 3),
        ([[0.5], [True]], 2),
        ([["a"], "bc"], 2),
        ([{"a": 1}, 1], 2),
        ([{"a": 1}, {1: 1}], 2),
        ([{"a": 1}, {"a": object()}], 2),
        ([CYCLE], 1),
        ("abc", None),
        ({0: "a"}, None),
        (5, None),
    ],
    ids=lambda value: ascii(value)[:30],
)
def test_a_value_that_would_change_is_refused_by_column_and_row(values, row):
    with pytest.raises(cratepy.DataError, match='column "v"') as refused:
        next(encode_streams({"v": values}, []))
    assert pickle.loads(pickle.dumps(refused.value)).row == row


@pytest.mark.parametrize(
    "data",
    [
        pa.table([[1], [2]], names=["v", "v"]),
        {"a": [1], "v": [1, 2]},
        extension("pandas.period", pa.array([648]), '{"freq": "M"}'),
    ],
)
def test_a_column_is_refused_by_name(data):
    with pytest.raises(cratepy.DataError, match='column "v":'):
        next(encode_streams(data, []))


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        ("jsonb", [{"a": 1}, {"b": "x"}, {"a": "y", "n": None}, {}, None]),
        ("jsonb", [{"a": 2**70}, {"a": 1}]),
        ("jsonb", [[{"a": 1}, 5], []]),
        ("object(ignored)", [{"a": 1}, {"a": "x"}, {"b": 2**70}]),
        ("object[]", [[{"a": 1}, {"b": 2}], None]),
        ("object as (f double)", [{"f": 0.5}, {"g": 1}]),
        ("geo_shape", [{"type": "Point", "coordinates": [1.0, 2.0]}]),
        ("numeric(30)", [2**64, -1]),
        ("text", ["a\0b"]),
        ("float_vector(2)", [[0.5, 1]]),
    ],
)
def test_values_arrive_unchanged_in_a_declared_column(db, kind, values):
    db.sql("DROP TABLE IF EXISTS t")
    db.sql(f"CREATE TABLE t (n INT, v {kind}) CLUSTERED INTO 1 SHARDS")
    db.insert("t", {"n": range(len(values)), "v": np.array(values) if kind == "text" else values})
    assert [value for (value,) in db.sql("SELECT v FROM t ORDER BY n").rows()] == values


@pytest.mark.parametrize("values", [[1, 2**40], ["1", "x"], [None, {"a": 1}], [1.0, math.inf]])
def test_a_value_that_a_column_cannot_hold_is_refused_by_column_and_row(db, values):
    db.sql("CREATE TABLE IF NOT EXISTS t (n INT, v INT) CLUSTERED INTO 1 SHARDS")
    with pytest.raises(cratepy.SqlError, match='row 2: column "v": '):
        db.insert("t", {"n": [1, 2], "v": values})


def test_a_frame_of_nulls_is_refused_with_its_columns(db):
    with pytest.raises(cratepy.SqlError, match=r'only NULLs.*: "text"\. Create'):
        db.insert("t", {"text": [None]})


def test_nested_lists_of_dicts_keep_their_depth(db):
    values = [[], [[], [None, {"a": 1}]], [[{"b": 2}]]]
    db.insert("t", {"n": range(3), "v": values})
    assert [value for (value,) in db.sql("SELECT v FROM t ORDER BY n").rows()] == values


def test_times_inside_dicts_keep_their_microseconds(db):
    db.insert("t", [{"n": 1, "v": {"at": NAIVE}}])
    db.insert("t", [{"n": 2, "v": {"at": NAIVE}}, {"n": 3, "v": {"other": 1}}])
    assert db.sql("SELECT v['at'], object_keys(v) FROM t ORDER BY n").rows() == [
        *[(NAIVE, ["at"])] * 2,
        (None, ["other"]),
    ]


def test_nan_is_not_null_and_cut_nanoseconds_are_reported(db):
    nanos = {name: pa.array([1001, None], kind) for name, kind in [("a", "timestamp[ns]"), ("b", "duration[ns]")]}
    nanos["c"] = pa.array([[1001], None], pa.list_(pa.timestamp("ns")))
    nanos["d"] = pa.array([None, (0, 0, 1001)], pa.month_day_nano_interval())
    result = db.insert("t", {**nanos, 7: [math.nan, None]})
    assert sorted(result.warnings) == [f'The nanoseconds of column "{name}" are cut off' for name in nanos]
    assert db.sql('SELECT "7"::text FROM t ORDER BY 1').rows() == [("NaN",), (None,)]


def test_a_result_with_arrays_of_objects_is_copied(db):
    result = db.sql("SELECT [{a = 1}, {b = 'x'}] AS v")
    db.insert("t", result)
    assert db.sql("SELECT v FROM t").rows() == result.rows()


@pytest.mark.parametrize("wrap", [lambda time: time, lambda time: [time], lambda time: {"at": time}])
def test_an_inferred_column_without_a_zone_refuses_an_offset(db, wrap):
    db.sql("DROP TABLE IF EXISTS t")
    db.insert("t", {"v": [wrap(NAIVE)]})
    db.insert("t", {"v": [wrap(INSTANT)]})
    with pytest.raises(cratepy.SqlError, match=r"row 2: .*offset from UTC"):
        db.insert("t", {"v": [None, wrap(ZONED)]})


def test_decimals_keep_their_digits_in_parameters_and_objects(db):
    short, long = Decimal("99999999999999.99"), Decimal("0.12345678901234567890123")
    db.sql("CREATE TABLE t (v NUMERIC(18, 2), o OBJECT AS (n NUMERIC(30, 23))) CLUSTERED INTO 1 SHARDS")
    db.insert("t", {"v": [short, short], "o": [{"n": long}, {"n": long, "other": 1}]})
    db.sql("INSERT INTO t VALUES (?, ?)", [short, {"n": long}])
    db.sql("REFRESH TABLE t")
    assert db.sql("SELECT v, o['n'] FROM t WHERE v = ?", [short]).rows() == [(short, long)] * 3
