"""Tests that files become the same records in a table of logs as shipped lines do, and that its exports stay rows."""

import io
import itertools
import json

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from harness.processes import Cluster
from tests.named_limits import limits
from tests.processes.files.test_log_files import copy, has_warning, stored, to_json, upload
from tests.processes.web import request
from tests.protocols.log_reader.logger_lines import (
    COMPLETE,
    ISO,
    LINES,
    LOCAL,
    MIXED_FILES,
    SECOND_US,
    make_line,
)

SECOND_MS = SECOND_US // 1000
PANIC = "panic: index out of range\n\ngoroutine 1 [running]:\nmain.main()\n\t/shop/main.go:9 +0x1d\n"
_NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("log_records"), size=1) as cluster:
        yield cluster.nodes[0]


def create_logs(node):
    upload(node, table := f"s{next(_NUMBERS)}.logs", "", log_records="true")
    return table


@pytest.fixture(params=["upload", "copy"])
def load(request, node, tmp_path):
    """Return a function that loads a file into a new table of logs, and returns the table."""

    def load_file(body, **options):
        table = create_logs(node)
        if request.param == "upload":
            upload(node, table, body, **options)
        else:
            copy(node, table, tmp_path / "file", body, **options)
        return table

    return load_file


def test_a_file_gives_the_rows_that_a_shipper_gives(node, load):
    lines = [make_line(name, name) for name in COMPLETE]
    odd = [1, "a", {"b": [1, "c"]}, 2**70, [[1], 2], 0.5, "2026-03-23", ISO]
    lines += (json.dumps({"ts": ISO, "msg": f"odd {n}", "odd": one, "host": "a"}) for n, one in enumerate(odd))
    lines.append(json.dumps({"ts": ISO, "msg": "wide", **{f"k{n}": n for n in range(1100)}}))
    loaded, shipped = load("\n".join(lines)), create_logs(node)
    sent = "\n".join(line if line.startswith("{") else json.dumps({"message": line}) for line in lines)
    assert request(node, "POST", f"/schemas/{shipped.split('.')[0]}/jsonlines", sent.encode())[0] == 200
    assert len(rows := stored(node, loaded, order="body")) == len(lines)
    assert rows == stored(node, shipped, order="body")


def test_the_first_upload_creates_the_table_of_logs(node):
    text = f"{LOCAL} WARN disk is slow\n"
    assert "severity_text" in upload(node, "otel.logs", text, preview="true")["cols"]
    upload(node, "otel.logs", text)
    upload(node, "otel.logs", text, service="shop", timezone="Europe/Berlin")
    found = node.sql("SELECT time, service FROM otel.logs WHERE search(body, 'slow') ORDER BY 1")["rows"]
    assert found == [[SECOND_MS - 3_600_000, "shop"], [SECOND_MS, None]]


@pytest.mark.parametrize("name", MIXED_FILES)
def test_no_line_of_a_mixed_file_is_lost(node, name):
    lines = MIXED_FILES[name].splitlines()
    assert [row[1] for row in upload(node, "new", MIXED_FILES[name], preview="true")["rows"]] == lines
    rows = upload(node, "new", MIXED_FILES[name], preview="true", log_records="true")["rows"]
    assert [row[0] // 1000 for row in rows] == [SECOND_MS // 1000] * len(lines)


def test_a_panic_in_a_json_log_is_kept_at_its_time(node, load):
    text = to_json({"time": ISO, "level": "info", "msg": "paying"}) + PANIC
    columns, time_ms = "time, severity_number, body", SECOND_MS + 120
    rows = stored(node, load(text), columns, "attributes['log.file.line'] NULLS FIRST")
    assert rows == [[time_ms, 9, "paying"], *([time_ms, 21, line] for line in PANIC.splitlines())]
    assert stored(node, load(text, multiline="true"), columns, "2") == [rows[0], [time_ms, 21, PANIC.rstrip()]]


def test_multiline_begins_a_record_at_the_line_of_every_logger(node, tmp_path):
    lines = [*map(make_line, LINES), "Mar 23, 2026 9:00:01 AM Shop main"]
    records = [f"{line}\nand more\n\tat a.B.c(B.java:1)" for line in lines if line[0] != "{"]
    (tmp_path / "a").write_text("\n".join([*records, '{"msg": "alone"}', "unrelated output"]))
    rows = node.sql(f"SELECT body FROM read_file('{tmp_path}/a', log_records => true, multiline => true)")["rows"]
    assert [body for (body,) in rows] == [*records, "alone", "unrelated output"]


@pytest.mark.parametrize(
    "record",
    [
        f"{LOCAL} ERROR failed\nTraceback (most recent call last):\n  x()\nshop.errors.Duplicate: a",
        f'[{LOCAL}] local.ERROR: failed\n[stacktrace]\n#0 /a.php(1): f()\n#1 {{main}}\n"}} ',
        f"{LOCAL} [ERR] failed\nSystem.SqlException (0x8013): a\n   at A.B()\n--- End of stack trace ---\n   at C()",
        f"{LOCAL} ERROR failed\nTypeError [ERR_ARG]: a\n    at f (a.js:1:1) {{\n  code: 1\n}}",
        "Mar 23, 2026 9:00:01 AM a.Shop main\nSEVERE: failed\njava.lang.Throwable: a\n\tat a.B",
        f"web-1  | {LOCAL} ERROR failed\nweb-1  | java.io.IOException: a\nweb-1  | \tat a.B",
    ],
)
def test_a_stack_trace_belongs_to_its_record(node, record):
    rows = upload(node, "otel.logs", f"{record}\n" * 2, preview="true", multiline="true")["rows"]
    assert [(row[0], row[1], row[3]) for row in rows] == [(SECOND_MS, 17, record)] * 2
    rows = upload(node, "otel.logs", record, preview="true")["rows"]
    assert [row[:2] for row in rows[1:]] == [[SECOND_MS, 17]] * record.count("\n")


def test_ignore_errors_skips_a_panic_in_an_ordinary_table(node):
    text = to_json({"msg": "a", "n": 1, "o": {"k": [1]}, "l": ["x"]}) + PANIC + to_json({"msg": "b" * 50})
    for _ in range(2):
        reply = upload(node, "panicked", text, ignore_errors="true")
        assert reply["rowcount"] == 2
        assert has_warning(reply, "4 rows were skipped")


def test_a_stack_trace_keeps_its_time_across_chunks(node, tmp_path):
    count = 3 * limits.COPY_CHUNK_BYTES // 4000
    (tmp_path / "a").write_text(f"{LOCAL} ERROR failed\n" + f"\tat {'x' * 4000}\n" * count)
    query = f"SELECT time, severity_text, count(*) FROM read_file('{tmp_path}/a', log_records => true) GROUP BY 1, 2"
    assert node.sql(query)["rows"] == [[SECOND_MS, "ERROR", count + 1]]


def test_records_are_read_from_every_format(node, load):
    record = {"timestamp": LOCAL, "level": "warn", "message": "007", "status": 502}
    times = pa.array([SECOND_US * 1000], pa.timestamp("ns", "UTC"))
    pq.write_table(pa.Table.from_pylist([record]).set_column(0, "timestamp", times), parquet := io.BytesIO())
    columns = "time, severity_text, body, attributes['status']"
    for body, options in (
        (json.dumps([record]), {}),
        (json.dumps(record, indent=1), {}),
        (f"Timestamp;Level;Message;status\n{LOCAL};warn;007;502\n", {}),
        (f"at,level,text,status\n{LOCAL},warn,007,502\n", {"time_field": "at", "message_field": "text"}),
        (parquet.getvalue(), {}),
    ):
        assert stored(node, load(body, **options), columns) == [[SECOND_MS, "warn", "007", 502]]
    assert stored(node, load(line := make_line("access")), columns) == [[SECOND_MS, None, line, 200]]
    table = load(line := f"502 warn {LOCAL}", pattern=r"(?P<status>\d+) (?P<level>\w+) (?P<time>.*)")
    assert stored(node, table, columns) == [[SECOND_MS, "warn", line, 502]]


@pytest.mark.parametrize("format", ["json", "csv", "parquet"])
def test_an_export_loads_unchanged(node, load, tmp_path, format):
    table = create_logs(node)
    node.sql(f"INSERT INTO {table} (time, body, attributes) VALUES ('{ISO}', 'level=error a=1', {{level = 'x'}})")
    rows = stored(node, table)
    node.sql(f"COPY {table} TO DIRECTORY '{tmp_path}' WITH (format = '{format.replace('json', 'json_object')}')")
    body = max((path.read_bytes() for path in tmp_path.rglob(f"*.{format}")), key=len)
    options = {"format": "csv", "unquoted_empty_as_null": "true"} if format == "csv" else {}
    assert stored(node, load(body, **options)) == rows
