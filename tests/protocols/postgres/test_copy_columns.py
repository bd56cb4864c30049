"""Splitting and decoding the lines of COPY FROM STDIN by column gives what reading them one by one does."""

from random import Random

import pyarrow as pa
import pytest

from cratepy.errors import CrateError
from cratepy.model.plan.copy_format import CopyFormat
from cratepy.model.plan.parameter_columns import values_of_column
from cratepy.protocols.postgres.copy_columns import ColumnarRows, ColumnSplitter, TextColumn
from cratepy.protocols.postgres.copy_input import copy_input
from cratepy.protocols.postgres.parameters import column_decoder, parameter_decoder
from cratepy.types.data_types import BIGINT, DOUBLE, INTEGER, SMALLINT, TEXT, TIMESTAMP, TIMESTAMPTZ, with_micros

FORMATS = [
    CopyFormat(),
    CopyFormat(delimiter="|", null=""),
    CopyFormat(name="csv", delimiter=",", null=""),
    CopyFormat(name="csv", delimiter="^", null="NULL", quote="'", escape="\\"),
]
ODD_PIECES = [b"\\", b"\\.", b"\\t", b"\r", b"\n", b"\r\n", b"\0", b"\xff", b"\xef\xbb\xbf", b'"', b"'", b'""', b"''"]
SPELLINGS = [
    *(b"0", b"-7", b"007", b"+5", b" 5", b"--5", b"-", b"", b"1_0", b"0xFFFF", b"32768", b"-2147483649", b"\xff"),
    *(b"9223372036854775807", b"9223372036854775808", b"1.5", b"-0.0", b".5", b"1e3", b"1e999", b"NaN", b"nan(1)"),
    *(b"2024-03-01 12:00:00+02", b"2024-03-01T12:00:00.123456Z", b"1969-12-31 23:59:59.9995"),
    *(b"2024-02-30", b"infinity"),
]  # fmt: skip


def _generate_lines(random, copy_format, width):
    delimiter, quote = copy_format.delimiter.encode(), copy_format.quote.encode()

    def generate_value():
        pieces = [*ODD_PIECES, delimiter] if random.random() < 0.3 else [b"a", b" ", copy_format.null.encode()]
        value = b"".join(random.choices(pieces, k=random.randrange(3)))
        return quote + value + quote if random.random() < 0.3 else value

    lines = (delimiter.join(generate_value() for _ in range(width)) for _ in range(random.randint(1, 3)))
    return b"".join(line + random.choice([b"\n", b"\r\n"]) for line in lines)


def _attempt(function, *arguments):
    try:
        return function(*arguments)
    except CrateError as error:
        return error.message


@pytest.mark.parametrize("width", [1, 2])
@pytest.mark.parametrize("copy_format", FORMATS)
def test_columns_have_the_values_of_the_rows(copy_format, width, monkeypatch):
    def read(data):
        return _attempt(copy_input(copy_format, "ab"[:width]).feed, data)

    texts = [_generate_lines(Random(seed), copy_format, width) for seed in range(600)]
    split = {data: list(rows) for data in texts if isinstance(rows := read(data), ColumnarRows)}
    assert len(split) > 50
    monkeypatch.setattr(ColumnSplitter, "split", lambda self, lines: None)
    assert split == {data: read(data) for data in split}


def test_a_long_chunk_keeps_all_its_rows():
    rows = copy_input(CopyFormat(), ["a"]).feed(b"1\n2\n" * 300_000)
    assert isinstance(rows, ColumnarRows)
    assert (len(rows), list(rows[599_998:])) == (600_000, [[b"1"], [b"2"]])


@pytest.mark.parametrize(
    "data_type", [SMALLINT, INTEGER, BIGINT, DOUBLE, TEXT, TIMESTAMP, TIMESTAMPTZ, with_micros(TIMESTAMPTZ)]
)
def test_a_column_is_decoded_like_its_values(data_type):
    def decode_column(values):
        decoded = column_decoder(data_type, 0, is_binary=False)(TextColumn(pa.array(values, pa.binary())))
        return list(values_of_column(decoded))

    def decode_each(values):
        decode = parameter_decoder(data_type, 0, is_binary=False)
        return [None if value is None else decode(value) for value in values]

    for spelling in SPELLINGS:
        for values in ([spelling], [None, spelling]):
            assert repr(_attempt(decode_column, values)) == repr(_attempt(decode_each, values)), values
