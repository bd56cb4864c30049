"""Tests that a type inferred from a file never changes a value, in that file or a later file, upload or COPY."""

import itertools
import json
from concurrent.futures import ThreadPoolExecutor
from datetime import date, datetime
from decimal import Decimal

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from tests import effort
from tests.processes.web import request

pytestmark = pytest.mark.one_node

_NUMBERS = itertools.count()
LONG = "0.12345678901234567890123"


@pytest.fixture(scope="module")
def node(cluster):
    return cluster.nodes[0]


@pytest.fixture(scope="module")
def connection(node):
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        yield connection


@pytest.fixture
def read(connection, tmp_path):
    """Return a function that reads a text as a file, and returns its columns and the statement's notices."""

    def read_file(text, options=""):
        (tmp_path / "file").write_text(text)
        notices = []
        connection.add_notice_handler(handler := lambda notice: notices.append(notice.message_primary))
        try:
            rows = connection.execute(f"SELECT * FROM read_file('{tmp_path}/file'{options})").fetchall()
        finally:
            connection.remove_notice_handler(handler)
        return [list(column) for column in zip(*rows, strict=True)], " ".join(notices)

    return read_file


@pytest.fixture
def table(connection):
    name = f"inferred_files_{next(_NUMBERS)}"
    yield name
    connection.execute(f"DROP TABLE IF EXISTS {name}")


def csv(*cells):
    return "k|v\n" + "".join(f"{number}|{cell}\n" for number, cell in enumerate(cells))


def jsonl(*values):
    return "".join(f'{{"k": {number}, "v": {value}}}\n' for number, value in enumerate(values))


def upload(node, table, body):
    return json.loads(request(node, "POST", f"/_upload/{table}", body.encode() if isinstance(body, str) else body)[1])


def parquet(values):
    sink = pa.BufferOutputStream()
    pq.write_table(pa.table({"k": range(len(values)), "v": values}), sink)
    return sink.getvalue().to_pybytes()


def test_each_column_has_its_own_decimal_separator_and_date_order(read):
    columns, notices = read(
        "a;b;c;d;e\n1.250;3,4;31/01/2024;01/31/2024;01/02/2024\n2.125;1.200,5;01/02/2024;01/02/2024;03/04/2024\n"
    )
    assert columns == [
        [1.25, 2.125],
        [3.4, 1200.5],
        [date(2024, 1, 31), date(2024, 2, 1)],
        [date(2024, 1, 31), date(2024, 1, 2)],
        ["01/02/2024", "03/04/2024"],
    ]
    assert "column a has values like `1.250`" in notices
    assert "column e has values like `01/02/2024` and is read as text; say date_order => 'dmy' or 'mdy'" in notices


def test_a_decimal_comma_in_a_comma_separated_file_is_read_with_a_warning(read):
    columns, notices = read('item,floors\na,"3,4"\n')
    assert columns[1] == [3.4]
    assert "column floors has values like `3,4`, which are read with a decimal comma" in notices
    assert read("item;floors\na;3,4\n") == ([["a"], [3.4]], "")


@pytest.mark.parametrize(
    ("cells", "option"),
    [
        (["17/06/09", "17/06/10"], "date_order"),
        (["1.13.10", "1.28.15"], "date_order"),
        (["31/01/2024", "17/06/09"], "date_order"),
        (["1,250", "2,125"], "decimal_separator"),
        (["192.168.100.200"], "decimal_separator"),
        (["2024-01-31T10:00:00.123456789"], "types"),
        (["0." + "123456789" * 5], "types"),
        (["2024-W05"], ""),
        (["10 Market 2024"], ""),
        (["123456789012345678901"], ""),
    ],
)
def test_cells_that_a_type_could_change_stay_text(read, cells, option):
    columns, notices = read(csv(*cells))
    assert columns[1] == cells
    assert option in notices if option else not notices


@pytest.mark.parametrize(
    ("text", "options", "expected"),
    [
        (csv("17/06/09"), ", date_order => 'ymd'", [date(2017, 6, 9)]),
        (csv("1.250"), ", decimal_separator => ','", [1250]),
        (csv("2024-01-31 10:00:00.123456"), ", types => {v = 'timestamp'}", [datetime(2024, 1, 31, 10, 0, 0, 123000)]),
        (csv("2024-01-31 10:00:00.123000"), "", [datetime(2024, 1, 31, 10, 0, 0, 123000)]),
        (csv("12.000", "1.500.000"), "", [12_000, 1_500_000]),
        (jsonl("[-122.419415999999998]"), "", [[-122.419416]]),
        (jsonl('"a"', f"[{LONG}]"), "", ["a", f"[{LONG}]"]),
        (jsonl('"a"', f'{{"b": {LONG}}}'), "", ["a", f'{{"b":{LONG}}}']),
        (csv("1.5", LONG), "", [Decimal("1.5"), Decimal(LONG)]),
        (csv("0.5", 2**53 + 1), "", [Decimal("0.5"), 2**53 + 1]),
        (csv("99999999999999,99", "1,5"), "", [Decimal("99999999999999.99"), Decimal("1.5")]),
        (csv("0.30000000000000004", "0.10000000000000001", f"{0.7:.18e}"), "", [0.30000000000000004, 0.1, 0.7]),
        (jsonl("1e-30", LONG), "", [Decimal("1e-30"), Decimal(LONG)]),
        (jsonl("0.5", 2**53 + 1), "", [Decimal("0.5"), 2**53 + 1]),
        (jsonl(f"[1, {LONG}]"), "", [[1, Decimal(LONG)]]),
        (jsonl(LONG), ", types => {v = 'double'}", [float(LONG)]),
        (jsonl("1.5e-400"), "", ["1.5E-400"]),
        (jsonl("1e-1000").rstrip(), "", ["1E-1000"]),
        (jsonl("1.5e-300"), "", [1.5e-300]),
        (jsonl("1.5e-400"), ", types => {v = 'double'}", [0.0]),
        (jsonl(10**40 + 1), "", [str(10**40 + 1)]),
        (jsonl("true", '"unknown"', LONG, "[false]"), "", ["true", "unknown", LONG, "[false]"]),
        (jsonl('{"a": [true, "x"]}'), "", [{"a": ["true", "x"]}]),
        (jsonl("false"), ", types => {v = 'text'}", ["false"]),
        (jsonl('"1.28.15"'), "", ["1.28.15"]),
        (jsonl('"Jan 31, 2024"'), "", ["Jan 31, 2024"]),
        (jsonl('"31/01/2024"'), "", ["31/01/2024"]),
        (jsonl('"31/01/2024"'), ", date_order => 'dmy'", [date(2024, 1, 31)]),
        (jsonl('"2024-01-31"', '"none"'), "", ["2024-01-31", "none"]),
        (jsonl('"2024-01-31"', "null"), "", [date(2024, 1, 31), None]),
    ],
)
def test_values_are_read_with_their_intended_meaning(read, text, options, expected):
    assert read(text, options)[0][1] == expected


def test_a_long_number_under_an_unusual_key_keeps_its_digits(node, tmp_path):
    (path := tmp_path / "a.json").write_text(jsonl(f'{{"a[0]": {LONG}}}'))
    assert node.sql(f"SELECT v::text FROM read_json('{path}')")["rows"] == [[f'{{"a[0]":{LONG}}}']]


#: The file format, a first value, and a later value that the type of the first would change.
MISFITS = [
    (csv, "53111", "01067"),
    (csv, "53111", "0x1F"),
    (csv, "1.5", "-007"),
    (csv, "1.5", "+4930123456"),
    (csv, "1.5", str(2**53 + 1)),
    (csv, "1.5", LONG),
    (csv, "1.5", "1e999"),
    (csv, "true", "1"),
    (csv, "2024-01-31", "2024-02-01 17:30:00"),
    (csv, "2024-01-31", "2024-W05"),
    (jsonl, '"2024-01-31"', '"n/a"'),
    (csv, "31/01/2024", "17/06/09"),
    (csv, "2024-01-31 10:00:00", "2024-02-01 10:00:00+05:00"),
    (csv, "2024-01-31 10:00:00", "2024-02-01 10:00:00.123456"),
    (csv, "2024-01-31 10:00:00", "1700000000"),
    (jsonl, "1", '"01067"'),
    (jsonl, "1.5", str(2**53 + 1)),
    (jsonl, "1.5", LONG),
    (jsonl, "1.5", "1.5e-400"),
    (jsonl, "true", "2"),
    (jsonl, "[1.5]", f"[{LONG}]"),
    (jsonl, '{"a": 1}', '{"a": "007"}'),
    (jsonl, '{"a": 1.5}', f'{{"a": {LONG}}}'),
    (jsonl, '"2024-01-31"', '"2024-02-01T17:30:00"'),
]


@pytest.mark.parametrize(
    ("write", "first", "later"), [*MISFITS, (csv, "1", "2.75"), (jsonl, "1", "2.75"), (jsonl, "[1]", "[2.75]")]
)
def test_a_value_after_the_sample_that_would_change_is_refused(read, write, first, later):
    line = 3 if write is csv else 2
    with pytest.raises(psycopg.Error, match=f"file: line {line}, column v: .*sample_size"):
        read(write(first, later), ", sample_size => 1")


def test_values_after_the_sample_that_fit_are_read(read):
    cells = ["1.5", "0", "-0.25", "+0.5", " 7", "0.30000000000000004", "1e-05", str(2**53), "1 234"]
    assert read(csv(*cells), ", sample_size => 1")[0][1] == [float(cell.replace(" ", "")) for cell in cells]


def test_later_uploads_and_copies_refuse_a_value_that_would_change(node, connection, table, tmp_path):
    """One table for each format has a column for each pair of values."""
    for write in (csv, jsonl):
        pairs = [(first, later) for writer, first, later in MISFITS if writer is write]
        names = [f"v{number}" for number in range(len(pairs))]
        if write is csv:
            body = "|".join(["k", *names]) + "\n" + "|".join(["0", *(first for first, _ in pairs)])
        else:
            body = (
                '{"k": 0, ' + ", ".join(f'"{name}": {pair[0]}' for name, pair in zip(names, pairs, strict=True)) + "}"
            )
        assert upload(node, table, body)["rowcount"] == 1
        for name, (_, later) in zip(names, pairs, strict=True):
            text = write(later).replace("v", name, 1)
            message = upload(node, table, text)["error"]["message"]
            assert all(part in message for part in ("line", f"column {name}", f"types.{name}=text")), message
            path = tmp_path / f"later.{write.__name__}"
            path.write_text(text)
            with pytest.raises(psycopg.Error, match="was inferred"):
                connection.execute(f"COPY {table} FROM '{path}'")
        connection.execute(f"REFRESH TABLE {table}")
        assert connection.execute(f"SELECT count(*) FROM {table}").fetchall() == [(1,)]
        connection.execute(f"DROP TABLE {table}")


def test_later_uploads_and_copies_widen_integers(node, connection, table, tmp_path):
    upload(node, table, '{"k": 1, "a": 20, "b": 20, "c": [20], "o": {"x": 20, "t": "a"}}')
    assert upload(node, table, '{"k": 2, "a": 19.99, "c": [0.5], "o": {"x": 0.25, "t": "b", "n": 1}}')["rowcount"] == 1
    (tmp_path / "third.csv").write_text("k,b\n3,19.99\n")
    connection.execute(f"COPY {table} FROM '{tmp_path}/third.csv'")
    connection.execute(f"REFRESH TABLE {table}")
    assert connection.execute(f"SELECT a, b, c, o['x'], o['t'], o['n'] FROM {table} ORDER BY k").fetchall() == [
        (20, 20, [20], 20, "a", None),
        (19.99, None, [0.5], 0.25, "b", 1),
        (None, 19.99, None, None, None, None),
    ]


@pytest.mark.parametrize("encode", [csv, jsonl])
def test_concurrent_first_uploads_all_fill_the_new_table(cluster, connection, table, encode):
    values = [1, 2.5, 3, 4, 5.25, 6]
    nodes = itertools.cycle(cluster.nodes)
    for _ in range(effort.choose(short=2, long=20)):
        with ThreadPoolExecutor(len(values)) as pool:
            replies = list(pool.map(lambda node, value: upload(node, table, encode(value)), nodes, values))
        assert [reply.get("rowcount", reply) for reply in replies] == [1] * len(values)
        assert connection.execute(f"SELECT v FROM {table} ORDER BY v").fetchall() == [(value,) for value in values]
        for node in cluster.nodes:  # Each node has to know of the drop before the next round.
            node.sql(f"DROP TABLE IF EXISTS {table}")


def test_an_inferred_text_column_refuses_a_column_of_numbers_from_a_later_upload(node, connection, table):
    upload(node, table, jsonl('"word"'))
    assert "line 1, column v" in upload(node, table, jsonl("1e-07"))["error"]["message"]
    upload(node, table, jsonl("true", '"mixed"'))
    upload(node, f"{table}?types.v=text", jsonl("5"))
    assert sorted(connection.execute(f"SELECT v FROM {table}")) == [("5",), ("mixed",), ("true",), ("word",)]


def test_a_later_upload_casts_exact_spellings_with_a_warning(node, connection, table):
    upload(node, table, jsonl('{"n": 1, "s": "a"}'))
    assert len(upload(node, table, jsonl('{"n": "503", "s": 5}'))["warnings"]) == 2
    assert sorted(connection.execute(f"SELECT v['n'], v['s'] FROM {table}")) == [(1, "a"), (503, "5")]


def test_an_upload_gives_a_type_to_a_key_that_was_only_null(node, connection, table):
    for value in ('{"a": 1}', '{"b": null, "c": []}', '{"b": 5, "c": [0.5]}'):
        assert upload(node, table, jsonl(value))["rowcount"] == 1
    assert connection.execute(f"SELECT v['b'], v['c'] FROM {table} WHERE v['b'] > 0").fetchall() == [(5, [0.5])]


def test_a_type_that_an_upload_names_casts_as_declared_types_do(node, connection, table):
    upload(node, f"{table}?types.v=bigint", jsonl(20))
    upload(node, table, jsonl(19.99))
    upload(node, table, csv("01067"))
    assert connection.execute(f"SELECT v FROM {table} ORDER BY v").fetchall() == [(19,), (20,), (1067,)]


def test_parquet_files_of_other_types_change_no_value(node, connection, table, tmp_path):
    upload(node, table, csv("2024-01-31"))
    assert "time of day" in upload(node, table, parquet([datetime(2024, 2, 1, 17, 30)]))["error"]["message"]
    for name, values in {"a1": [date(2024, 1, 31)], "a2": [datetime(2024, 2, 1, 17, 30)], "b1": [0.5]}.items():
        (tmp_path / name).write_bytes(parquet(values))
    found = connection.execute(f"SELECT v FROM read_parquet('{tmp_path}/a*') ORDER BY v").fetchall()
    assert found == [(datetime(2024, 1, 31),), (datetime(2024, 2, 1, 17, 30),)]
    for value in (2**53 + 1, Decimal(LONG)):
        (tmp_path / "b2").write_bytes(parquet([value]))
        with pytest.raises(psycopg.Error, match=r"b2: .*column v.*more digits.*types =>"):
            connection.execute(f"SELECT v FROM read_parquet('{tmp_path}/b*')")


def test_copy_keeps_the_digits_of_json_for_numeric_columns_and_rounds_for_declared_doubles(connection, table, tmp_path):
    (tmp_path / "a.json").write_text(f'{{"n": {LONG}, "d": {LONG}, "o": {{"d": {LONG}}}}}')
    connection.execute(f"CREATE TABLE {table} (n numeric(30, 23), d double, o object AS (d double))")
    connection.execute(f"COPY {table} FROM '{tmp_path}/a.json'")
    connection.execute(f"REFRESH TABLE {table}")
    assert connection.execute(f"SELECT n, d, o['d'] FROM {table}").fetchall() == [(Decimal(LONG), *[float(LONG)] * 2)]
