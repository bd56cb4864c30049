"""Tests the formats of results over HTTP, with the readers of pyarrow and of the standard library."""

from __future__ import annotations

import csv
import datetime
import io
import json
import subprocess
from decimal import Decimal

import pyarrow as pa
import pyarrow.csv
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cratepy.errors import DatetimeOverflow, RowDivisionByZero
from cratepy.execution.results import Result
from cratepy.protocols.http.arrow_results import convert_column, result_field
from cratepy.server.http.result_formats import ARROW, CSV, JSON, JSON_LINES, ArrowEncoder, choose_format
from cratepy.types.arrow import to_arrow
from cratepy.types.data_types import (
    BIGINT,
    BYTEA,
    DOUBLE,
    NUMERIC,
    OBJECT,
    TEXT,
    TIME,
    TIMESTAMPTZ_MICROS,
    TypeKind,
    array_of,
)
from cratepy.types.registry import codec_of
from cratepy.types.sortable_numbers import decode_sortable, encode_sortable
from tests.server.fakes import Fakes, big_result, columns_of
from tests.server.http.test_listener import Wire, request, talk
from tests.types.test_registry import SAMPLES, sample

BIG_COLUMNS = columns_of(("a", BIGINT), ("b", TEXT))
READERS = {
    ARROW: lambda body: pa.ipc.open_stream(body).read_all().to_pylist(),
    JSON_LINES: lambda body: list(map(json.loads, body.splitlines())),
    CSV: lambda body: pyarrow.csv.read_csv(io.BytesIO(body)).to_pylist(),
}
#: What pyarrow reads for the second of the ``SAMPLES`` of a kind, unless that is the sample's text.
READ_SAMPLES = {
    TypeKind.TSVECTOR: "'b'",
    TypeKind.TSQUERY: "'b'",
    TypeKind.BOOLEAN: True,
    **dict.fromkeys((TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER, TypeKind.BIGINT, TypeKind.REGCLASS), 10),
    **dict.fromkeys((TypeKind.REAL, TypeKind.DOUBLE), 1e6),
    TypeKind.TIMESTAMP: datetime.datetime(2024, 1, 2, 3, 4),
    TypeKind.TIMESTAMPTZ: datetime.datetime(2024, 1, 2, 3, 4, tzinfo=datetime.UTC),
    TypeKind.DATE: datetime.date(2024, 1, 2),
    TypeKind.TIME: datetime.time(10, 0, 0, 500_000),
    TypeKind.TIMETZ: "10:00:00.5+00",
    TypeKind.INTERVAL: (1, 0, 0),
    TypeKind.BYTEA: b"\xff",
    TypeKind.OBJECT: '{"a":10}',
    TypeKind.GEO_SHAPE: '{"type":"Point","coordinates":[1,3]}',
    **dict.fromkeys((TypeKind.GEO_POINT, TypeKind.FLOAT_VECTOR, TypeKind.OIDVECTOR, TypeKind.ARRAY), (10, 1)),
}


def ask(fakes, accept, **options):
    """Send the statement ``q`` and return the status, the headers and the body."""

    def client(port):
        wire = Wire(port)
        wire.socket.sendall(request('{"stmt":"q"}', headers=f"Accept: {accept}\r\n", **options))
        return wire.reply()

    return talk(client, fakes)


def knowing(columns, run):
    fakes = Fakes()
    fakes.know("q", columns, run=run)
    return fakes


def returning(columns, rows, **fields):
    return knowing(columns, lambda context: Result(columns=columns, rows=rows, **fields))


def failing_after(batches):
    def run(context):
        result = big_result(batches * 8192, 8192)(context)
        receive = result.receive

        async def fail_at_the_end():
            if (batch := await receive()) is None:
                raise RowDivisionByZero('"/"\nby zero')
            return batch

        result.receive = fail_at_the_end
        return result

    return knowing(BIG_COLUMNS, run)


@pytest.mark.parametrize(
    ("accept", "chosen"),
    [
        *((other, JSON) for other in ("", "*/*", "text/html, application/xml;q=0.9, */*;q=0.8", "text/*", ";,;q=")),
        ("application/json, text/csv", JSON),
        ("application/x-ndjson, text/csv, application/json", JSON),
        ("text/csv;q=0", JSON),
        ("text/csv;q=high", JSON),
        ("text/csv;q=0.5, */*", JSON),
        ("*/*, Text/CSV; charset=utf-8", CSV),
        (f"application/json;q=0.9, {ARROW}", ARROW),
        ("application/jsonl", JSON_LINES),
    ],
)
def test_accept_chooses_the_format(accept, chosen):
    assert choose_format(accept) == chosen


@pytest.mark.parametrize("kind", SAMPLES)
def test_every_type_is_sent_as_arrow_alone_and_in_sliced_arrays(kind):
    data_type, (first, second) = sample(kind)
    expected = READ_SAMPLES.get(kind, SAMPLES[kind][1])
    if kind in (TypeKind.REGPROC, TypeKind.REGTYPE):
        expected = codec_of(data_type).format(second).decode()
    elif isinstance(expected, tuple) and kind != TypeKind.INTERVAL:
        expected = list(expected)
    columns = columns_of(("one", data_type), ("many", array_of(data_type)))
    arrays = [
        to_arrow([first, second, None, None], data_type),
        to_arrow([[first], [second, None], None, []], columns[1].type),
    ]
    batch, encoder = pa.record_batch(arrays, names=["c0", "c1"]), ArrowEncoder(columns)
    parts = [encoder.encode_batch(batch.slice(start)) for start in (1, 3)]
    table = pa.ipc.open_stream(encoder.encode_head() + b"".join(parts) + encoder.encode_tail(4, 0, ())).read_all()
    table.validate(full=True)
    assert table.to_pydict() == {"one": [expected, None, None, None], "many": [[expected, None], None, [], []]}
    assert table.schema.field("one").metadata == {b"cratepy.type": data_type.name.encode()}


@given(st.lists(st.none() | st.decimals(allow_nan=False, allow_infinity=False) | st.integers().map(Decimal)))
def test_numerics_of_any_size_keep_their_digits(numbers):
    texts = [None if number is None else format(number, "f") for number in numbers]
    expected = [text and decode_sortable(encode_sortable(text)) for text in texts]
    assert convert_column(to_arrow(texts, NUMERIC), NUMERIC).to_pylist() == expected


@given(st.lists(st.none() | st.binary()))
def test_bytea_is_sent_as_its_bytes(values):
    texts = [None if value is None else "\\x" + value.hex() for value in values]
    assert convert_column(to_arrow(["\\x00", *texts], BYTEA)[1:], BYTEA).to_pylist() == values


def test_times_keep_their_microseconds_and_the_end_of_a_day_is_refused():
    assert result_field("t", TIMESTAMPTZ_MICROS).type == pa.timestamp("us", "UTC")
    assert convert_column(to_arrow(["23:59:59.999999"], TIME), TIME).to_pylist() == [datetime.time.max]
    with pytest.raises(DatetimeOverflow):
        convert_column(to_arrow(["24:00:00"], TIME), TIME)


def test_text_formats_keep_special_values_and_repeated_names():
    columns = columns_of(("a", TEXT), ("a", DOUBLE), ("a_1", OBJECT))
    fakes = returning(columns, [('x,"y"\n', float("nan"), {"k": [1]}), ("", None, None)], warnings=("one\r\nü",))
    _, headers, body = ask(fakes, CSV)
    assert body == b'a,a,a_1\n"x,""y""\n",NaN,"{""k"":[1]}"\n"",,\n'
    assert json.loads(headers["X-Cratepy-Warnings"]) == "one\r\nü"
    assert READERS[JSON_LINES](ask(fakes, JSON_LINES)[2]) == [
        {"a": 'x,"y"\n', "a_2": "NaN", "a_1": {"k": [1]}},
        {"a": "", "a_2": None, "a_1": None},
    ]
    *_, (last, metadata) = pa.ipc.open_stream(ask(fakes, ARROW)[2]).iter_batches_with_custom_metadata()
    assert (last.schema.names, len(last)) == (["a", "a_2", "a_1"], 0)
    assert json.loads(metadata["cratepy.warnings"]) == ["one\r\nü"]


@pytest.mark.parametrize("accept", READERS)
@pytest.mark.parametrize("count", [0, 3, 80_000])
def test_a_result_arrives_whole_and_a_large_one_in_chunks(accept, count):
    status, headers, body = ask(knowing(BIG_COLUMNS, big_result(count, 8192)), accept)
    assert (status, headers["content-type"].partition(";")[0]) == (200, accept)
    assert ("transfer-encoding" in headers) == (count > 3)
    rows = READERS[accept](body)
    assert (len(rows), rows[-1:]) == (count, [{"a": count - 1, "b": f"text {count - 1}"}][:count])


def test_rows_without_columns_are_counted():
    fakes = returning((), [(), ()])
    assert [ask(fakes, accept)[2] for accept in (CSV, JSON_LINES)] == [b"\n\n\n", b"{}\n{}\n"]
    assert pa.ipc.open_stream(ask(fakes, ARROW)[2]).read_all().num_rows == 2


@pytest.mark.parametrize("accept", READERS)
def test_an_early_error_is_json_with_its_sqlstate(accept):
    status, headers, body = ask(failing_after(1), accept)
    error = RowDivisionByZero("")
    assert (status, json.loads(body)["error"]["code"]) == (error.http_status, error.code)
    assert headers["X-Cratepy-Sqlstate"] == "22012"


@pytest.mark.parametrize("accept", READERS)
@pytest.mark.parametrize(("version", "exit_status"), [("--http1.1", 18), ("--http1.0", 0)])
def test_readers_refuse_a_result_that_failed_midway(accept, version, exit_status):
    """Under HTTP/1.0 the closed connection is also the normal end of a body, so only the content shows the failure."""

    def client(port):
        command = ["curl", "--noproxy", "*", version, "-H", f"Accept: {accept}", "-d", '{"stmt":"q"}']
        return subprocess.run([*command, f"http://127.0.0.1:{port}/_sql"], capture_output=True, check=False)

    done = talk(client, failing_after(10))
    assert done.returncode == exit_status
    assert b"by zero" in done.stdout[-500:]
    with pytest.raises(ValueError):
        READERS[accept](done.stdout)
    if accept == CSV:
        with pytest.raises(csv.Error):
            list(csv.reader(io.StringIO(done.stdout.decode()), strict=True))


def test_an_arrow_stream_is_invalid_after_every_piece_but_the_last():
    encoder = ArrowEncoder(BIG_COLUMNS[:1])
    head, batch = encoder.encode_head(), encoder.encode_batch(pa.record_batch({"c0": [1]}))
    for unfinished in (head, head + batch):
        with pytest.raises(pa.ArrowInvalid):
            READERS[ARROW](unfinished)
