"""Rows of COPY to and from a client: PostgreSQL's text, CSV and binary formats, in pieces of any size."""

from __future__ import annotations

import struct
from typing import Any

import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cratepy.errors import BadCopyData
from cratepy.model.plan.copy_format import CopyFormat
from cratepy.model.plan.relations import OutputColumn
from cratepy.protocols.postgres.copy_input import copy_input
from cratepy.protocols.postgres.copy_output import copy_output
from cratepy.protocols.postgres.parameters import column_decoder, parameter_decoder
from cratepy.types.arrow import to_arrow
from cratepy.types.data_types import BIGINT, DOUBLE, TEXT, TIMESTAMPTZ

CSV = {"name": "csv", "delimiter": ",", "null": ""}
FORMATS = {
    "text": CopyFormat(),
    "text with other signs": CopyFormat(delimiter="|", null="\\Z"),
    "csv": CopyFormat(**CSV),
    "csv with other signs": CopyFormat(name="csv", delimiter=";", null="NULL", quote="'", escape="\\"),
    "csv with all quoted": CopyFormat(**CSV, force_quote=("*",)),
    "latin-1": CopyFormat(**CSV, encoding="iso8859-1"),
    "binary": CopyFormat(name="binary"),
}
COLUMNS = tuple(
    OutputColumn(i, name, kind) for i, (name, kind) in enumerate([("a", TEXT), ("b", BIGINT), ("c", TEXT)], 1)
)


def _read(
    copy_format: CopyFormat, data: bytes, columns: tuple[str, ...] = ("a", "b", "c"), *, step: int = 0
) -> list[Any]:
    reader = copy_input(copy_format, columns)
    rows = []
    for start in range(0, len(data), step or len(data) or 1):
        rows += reader.feed(data[start : start + (step or len(data))])
    return rows + reader.end()


def _payloads(messages: bytes) -> list[bytes]:
    found, at = [], 0
    while at < len(messages):
        assert messages[at : at + 1] == b"d"
        size = struct.unpack_from(">i", messages, at + 1)[0]
        found.append(messages[at + 5 : at + 1 + size])
        at += 1 + size
    return found


_TEXTS = st.one_of(
    st.none(), st.text(st.sampled_from("aÄ\\\n\r\t,;|'\".N \b\v"), max_size=6), st.just("\\."), st.just("NULL")
)
_ROWS = st.lists(st.tuples(_TEXTS, st.one_of(st.none(), st.integers(-(2**63), 2**63 - 1)), _TEXTS), max_size=5)


@pytest.mark.parametrize("name", FORMATS)
@given(rows=_ROWS, step=st.integers(1, 40))
def test_copy_output_round_trips_through_copy_input(name: str, rows: list[tuple[Any, ...]], step: int) -> None:
    copy_format = FORMATS[name]
    output = copy_output(copy_format, COLUMNS)
    by_row = output.rows(rows) + output.end()
    if rows:
        columns = [to_arrow([row[i] for row in rows], column.type) for i, column in enumerate(COLUMNS)]
        batch = pa.RecordBatch.from_arrays(columns, names=["a", "b", "c"])
        output = copy_output(copy_format, COLUMNS)
        assert bytes(output.batch(batch)) + output.end() == by_row
        assert len(_payloads(by_row)) == len(rows) + (name == "binary"), "a message for each row"
    decoders = [parameter_decoder(column.type, 0, is_binary=name == "binary") for column in COLUMNS]
    found = [
        tuple(None if value is None else decode(value) for value, decode in zip(row, decoders, strict=True))
        for row in _read(copy_format, b"".join(_payloads(by_row)), step=step)
    ]
    assert found == rows


def test_text_has_escapes_and_an_end_mark() -> None:
    text = FORMATS["text"]
    assert _read(text, b"a\\tb\\x41\\101\t1\t\\N\n\\.\nnever\tread\t\n") == [[b"a\tbAA", b"1", None]]
    assert _read(text, b"x\\\ty\t1\t\\\\N\r\n") == [[b"x\ty", b"1", b"\\N"]]
    assert _read(text, b"a\\\nb\t1\tc") == [[b"a\nb", b"1", b"c"]], "an escaped line end, and none at the end"


def test_csv_distinguishes_an_empty_string_from_null() -> None:
    assert _read(FORMATS["csv"], b'"",1,\n"a ""b""\nc",2,d"e"f\n') == [[b"", b"1", None], [b'a "b"\nc', b"2", b"def"]]
    forced = CopyFormat(**CSV, force_null=("a",), force_not_null=("c",))
    assert _read(forced, b'"",1,\n') == [[None, b"1", b""]]
    assert _read(forced, b",1,\n") == [[None, b"1", b""]]


def test_a_header_is_skipped_and_optionally_checked() -> None:
    assert _read(CopyFormat(**CSV, has_header=True), b"x,y,z\na,1,b\n") == [[b"a", b"1", b"b"]]
    checked = CopyFormat(**CSV, has_header=True, checks_header=True)
    assert _read(checked, b"a,b,c\na,1,b\n") == [[b"a", b"1", b"b"]]
    with pytest.raises(BadCopyData, match="the header names x, y, z, not a, b, c"):
        _read(checked, b"x,y,z\na,1,b\n")


@pytest.mark.parametrize(
    ("name", "data", "message"),
    [
        ("csv", b'"a,1,b\n', "unterminated CSV quoted field"),
        ("binary", b"no signature at all", "signature not recognized"),
        ("binary", b"PGCOPY\n\xff\r\n\0" + bytes(8) + b"\0\3\0", "unexpected EOF"),
        ("binary", b"PGCOPY\n\xff\r\n\0" + bytes(8) + b"\0\1\xff\xff\xff\xf0", "unexpected length"),
    ],
)
def test_malformed_copy_data_is_rejected(name: str, data: bytes, message: str) -> None:
    with pytest.raises(BadCopyData, match=message):
        _read(FORMATS[name], data)


_STAMPS = st.one_of(
    st.none(),
    st.datetimes().map(lambda at: at.isoformat(sep=" ", timespec="milliseconds")),
    st.sampled_from(
        ["2024-01-02T03:04:05Z", "2024-02-30 00:00:00", "1969-12-31 23:59:59.999", "17", "2024-01-02", "x"]
    ),
)


@pytest.mark.parametrize(
    ("kind", "values"),
    [
        (TIMESTAMPTZ, st.tuples(st.lists(_STAMPS, max_size=4), st.sampled_from(["", "+00", "-05:30", "+0200", "Z"]))),
        (
            BIGINT,
            st.tuples(st.lists(st.one_of(st.none(), st.integers(-(2**64), 2**64).map(str)), max_size=40), st.just("")),
        ),
        (
            DOUBLE,
            st.tuples(st.lists(st.one_of(st.none(), st.floats().map(str), st.just("x")), max_size=40), st.just("")),
        ),
    ],
)
@given(data=st.data())
def test_a_text_format_column_decodes_like_its_single_values(kind: Any, values: Any, data: Any) -> None:
    """Common forms take the vectorized path. Other forms and errors must give the same outcome."""
    texts, zone = data.draw(values)
    column = [None if text is None else (text + zone).encode() for text in texts]
    if kind is TIMESTAMPTZ:
        column += [b"2024-05-06 07:08:09.123" + zone.encode()] * 32  # enough values for the vectorized path
    one = parameter_decoder(kind, 0, is_binary=False)

    def outcome(read: Any) -> str:
        try:
            return repr(read())
        except Exception as error:
            return f"{type(error).__name__}: {error}"

    together = outcome(lambda: list(column_decoder(kind, 0, is_binary=False)(column)))
    assert together == outcome(lambda: [None if item is None else one(item) for item in column])


@pytest.mark.parametrize("step", [0, 1, 3])
@pytest.mark.parametrize(
    ("options", "data", "rows"),
    [
        ({}, b"1\ta\r2\tb\\\rc\r", [[b"1", b"a"], [b"2", b"b\rc"]]),
        ({}, b"1\ta\\\r\n2\tb\n", [[b"1", b"a\r"], [b"2", b"b"]]),
        ({"name": "csv", "delimiter": ","}, b'1,"a\nb\rc"\r2,b', [[b"1", b"a\nb\rc"], [b"2", b"b"]]),
        ({"name": "csv", "delimiter": ","}, b'1,"a\rb"\r\n2,b\r\n', [[b"1", b"a\rb"], [b"2", b"b"]]),
        (
            {"name": "csv", "delimiter": ",", "escape": "\\"},
            b'1,a\\"b"\n2,"\\"\n"\n',
            [[b"1", b"a\\b"], [b"2", b'"\n']],
        ),
    ],
)
def test_line_ends_and_escapes_are_read_as_postgresql_reads_them(
    options: dict[str, Any], data: bytes, rows: list[Any], step: int
) -> None:
    assert _read(CopyFormat(**options), data, step=step) == rows


def test_a_line_feed_among_rows_that_end_with_carriage_returns_is_refused() -> None:
    with pytest.raises(BadCopyData, match="line feed"):
        _read(CopyFormat(), b"a\rb\n")
