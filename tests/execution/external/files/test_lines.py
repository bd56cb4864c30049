"""Tests how files of lines are recognized, cut into records and given times."""

from __future__ import annotations

import datetime
import gzip
import random
import re
from dataclasses import replace
from decimal import Decimal
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pyarrow as pa
import pytest
import trio

from cratepy.errors import BadCopyFileFormat
from cratepy.execution.external.files import chunks
from cratepy.execution.external.files.inference import infer_file_table
from cratepy.execution.external.files.line_rows import parse_lines
from cratepy.execution.external.files.options import parse_copy_options
from cratepy.execution.external.files.sources import find_files
from cratepy.execution.external.files.values.log_times import parse_times
from cratepy.model.plan.external import FileCall, FileTable
from cratepy.outbound.access_policy import ExternalAccessPolicy
from tests.execution.external.files.copying import write
from tests.execution.external.files.sample_logs import DOUBTFUL_TABLES, LOGS, TABLES
from tests.named_limits import limits
from tests.protocols.log_reader.logger_lines import LINES, make_line

_PIECES = ("E 1 ", "E 22 ", " ", "\tat ", ",", '"', "\\", "é", "😀", "\0", "\x0b", "\u2028", "x" * 300, "")
_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)


def describe(path: str, **options: Any) -> FileTable:
    call = FileCall(uris=(path,), options=tuple(options.items()))
    return trio.run(trio.to_thread.run_sync, infer_file_table, call, ExternalAccessPolicy())


def read(path: str, **options: Any) -> list[dict[str, Any]]:
    checked = parse_copy_options(options, "lines")
    (file,) = find_files([path], checked, ExternalAccessPolicy())
    blocks = (parse_lines(chunk, checked) for chunk in chunks.read_chunks(file, checked))
    return [row for block in blocks for row in pa.table(block.columns, block.targets).to_pylist()]


@pytest.mark.parametrize("name", LOGS)
def test_a_log_is_recognized_and_is_never_read_as_csv_without_a_warning(tmp_path: Path, name: str) -> None:
    path = write(tmp_path, "a", LOGS[name])
    found = describe(path)
    pattern = {"access": "access_log", "syslog": "syslog"}.get(name, "")
    assert (found.options["format"], found.options["pattern"]) == ("lines", pattern)
    assert len(read(path, pattern=pattern)) == LOGS[name].count("\n")
    try:
        assert describe(path, format="csv").notices
    except BadCopyFileFormat as error:
        assert "line" in error.message  # An error is as good as a warning.


@pytest.mark.parametrize("banner", ["", "Starting the shop now\n"])
@pytest.mark.parametrize("messages", [("up", "slow", "down"), ("a, b", "c", 'd; "e"'), ("a, b", "c, d", "e, f")])
def test_the_lines_of_no_logger_are_read_as_csv(tmp_path: Path, banner: str, messages: tuple[str, ...]) -> None:
    texts = {name: banner + "".join(make_line(name, message) + "\n" for message in messages) for name in LINES}
    formats = {
        name: describe(write(tmp_path, "a", text)).options["format"] for name, text in texts.items() if text[0] != "{"
    }
    assert [name for name in formats if formats[name] != "lines"] == []


@pytest.mark.parametrize("mark", ",;")
def test_a_cell_that_begins_with_a_level_makes_no_log(tmp_path: Path, mark: str) -> None:
    text = "".join(f"2026-03-23 09:00:0{n}{mark}error in pump{mark}{n}\n" for n in range(4))
    assert describe(write(tmp_path, "a", text)).options["format"] == "csv"


@pytest.mark.parametrize("name", [*TABLES, *DOUBTFUL_TABLES])
def test_csv_that_resembles_a_log_is_csv(tmp_path: Path, name: str) -> None:
    found = describe(write(tmp_path, "a", (TABLES | DOUBTFUL_TABLES)[name]))
    assert (found.options["format"], bool(found.notices)) == ("csv", name in DOUBTFUL_TABLES)


def test_text_that_turns_out_not_to_be_csv_is_read_as_lines_or_refused_with_that_advice(tmp_path: Path) -> None:
    text = "Reading the list of packages\n" + "Unpacking\n" * 100 + "Done, at last\n"
    assert describe(write(tmp_path, "a", text)).options["format"] == "lines"
    with pytest.raises(BadCopyFileFormat, match="say format => 'lines'"):
        describe(write(tmp_path, "b", "name\nAnn\nBob\nLee, Cy\n"))


def test_the_name_or_an_option_of_csv_rules_out_lines(tmp_path: Path) -> None:
    assert describe(write(tmp_path, "a.csv", LOGS["dpkg"])).options["format"] == "csv"
    assert describe(write(tmp_path, "a", LOGS["dpkg"]), header=False).options["format"] == "csv"


@pytest.mark.parametrize("seed", range(150))
def test_the_records_are_those_of_a_simple_reader_for_any_encoding_and_size_of_chunks(
    tmp_path: Path, seed: int
) -> None:
    chance = random.Random(seed)
    encoding, ending = chance.choice(["utf-8", "utf-8-sig", "utf-16"]), chance.choice(["\n", "\r\n", "\r"])
    pieces = _PIECES + ("\udcff",) * (encoding != "utf-16") + ("\r.",) * (ending != "\r")
    lines = ["first", *("".join(chance.choices(pieces, k=chance.randrange(4))) for _ in range(chance.randrange(60)))]
    lines.append("last")
    data = (ending.join(lines) + chance.choice([ending, ""])).encode(encoding, "surrogateescape")
    data = chance.choice([bytes, gzip.compress, lambda raw: pa.compress(raw, "zstd", asbytes=True)])(data)
    skip, joins, splits = chance.choice([0, 0, 3]), chance.random() < 0.6, chance.random() < 0.5
    expected: list[dict[str, Any]] = []
    for number, line in enumerate(lines[skip:], skip + 1):
        line = line.replace("\udcff", "\\xff")
        if joins and expected and not line.startswith("E ") and number - expected[-1]["line_number"] < 5:
            expected[-1]["message"] += "\n" + line
        elif splits and (found := re.match(r"E (\d+) (.*)", line)):
            expected.append({"line_number": number, "code": found[1], "message": found[2]})
        else:
            expected.append({"line_number": number, "message": line} | ({"code": None} if splits else {}))
    with (
        patch.object(limits, "COPY_CHUNK_BYTES", chance.choice([7, 64, 500, 10_000])),
        patch.object(limits, "LOG_RECORD_LINES_MAX", 5),
        patch.object(chunks, "HEADER_BYTES", chance.choice([2000, 64 * 1024])),
    ):
        rows = read(
            write(tmp_path, "a", data),
            skip=skip,
            multiline="^E " if joins else False,
            pattern=r"^(E) (?<code>[(\d]+) (?P<message>.*)" if splits else "",
        )
    assert [row | {"line_number": int(row["line_number"])} for row in rows] == expected


@pytest.mark.parametrize("start", ["2026-03-03 09:00:01 ERROR ", "it has "])
def test_stack_traces_are_joined_without_an_expression(tmp_path: Path, start: str) -> None:
    records = [
        f"{start}failed\njava.io.IOException: at 09:00:01 it was\n\tat a.B.c(B.java:1)\nCaused by: a.D\n\t... 3 more",
        f'{start}failed\nTraceback (most recent call last):\n  File "a.py", line 1\nKeyError: 1\n',
        f"{start}ended",
    ]
    assert [row["message"] for row in read(write(tmp_path, "a", "\n".join(records)), multiline=True)] == records


@pytest.mark.parametrize("host", ["", "www.example.com ", "www.example.com:443 "])
@pytest.mark.parametrize(
    ("user", "method", "path", "status"),
    [("ann lee", "GET", "/a b", "400"), (None, "M-SEARCH", "*", "000"), ("ann", "GET", "/", "200")],
)
def test_an_access_log_may_have_virtual_hosts_and_odd_requests(
    tmp_path: Path, host: str, user: str | None, method: str, path: str, status: str
) -> None:
    line = f'{host}192.0.2.1 - {user or "-"} [03/Mar/2026:09:00:01 +0000] "{method} {path} HTTP/1.1" {status} 0'
    (row,) = read(write(tmp_path, "a", line), pattern="access_log")
    names = ("remote_addr", "remote_user", "method", "path", "protocol", "status")
    assert [row[name] for name in names] == ["192.0.2.1", user, method, path, "HTTP/1.1", status]


def test_a_record_ends_at_the_size_limit_of_a_row_and_a_longer_line_is_an_error(tmp_path: Path) -> None:
    lines = ["E 1", *["x" * 999] * 300]
    with patch.object(limits, "COPY_CHUNK_BYTES", 10_000), patch.object(limits, "COPY_LINE_BYTES_MAX", 100_000):
        messages = [row["message"] for row in read(write(tmp_path, "a", "\n".join(lines)), multiline="^E")]
        with pytest.raises(BadCopyFileFormat, match="longer than 100000 bytes"):
            read(write(tmp_path, "b", "short\n" + "x" * 200_000))
    assert len(messages) == 3
    assert "\n".join(messages).split("\n") == lines


@pytest.mark.parametrize("seed", range(20))
def test_each_notation_gives_the_time_that_was_written(seed: int) -> None:
    chance = random.Random(seed)
    texts, expected = [], []
    for _ in range(100):
        micros = chance.randrange(10**15, 3 * 10**15)
        zone = datetime.timezone(datetime.timedelta(minutes=chance.choice([0, 60, -450])))
        exact = _EPOCH + datetime.timedelta(microseconds=micros)
        local, whole = exact.astimezone(zone), exact.replace(microsecond=0)
        text, time = chance.choice(
            [
                (f"{local:%Y-%m-%dT%H:%M:%S.%f}999{local:%z}", exact),
                (f"{exact:%Y-%m-%d %H:%M:%S,%f} UTC", exact),
                (f"{exact:%Y/%m/%d %H:%M:%S}", whole),
                (f"{local:%d/%b/%Y:%H:%M:%S %z}", whole),
                (f"{exact:%a %b %d %H:%M:%S.%f %Y}", exact),
                (f"{exact:%y/%m/%d %H:%M:%S}", whole),
                (f"{exact:%y%m%d %H%M%S}", whole),
                (f"{exact:%d %B %Y %I:%M:%S %p}", whole),
                (str(Decimal(micros).scaleb(-chance.choice([0, 3, 6]))), exact),
                (f"{micros}999", exact),
                (chance.choice(["2026-02-30 09:00:00", "2026-03-03 25:00:00", "soon", "9" * 25, None]), None),
            ]
        )
        texts.append(text)
        expected.append(time)
    found = parse_times(pa.array(texts), parse_copy_options({"date_order": "ymd"}, None), {}).to_pylist()
    times = [text and datetime.datetime.fromisoformat(text) for text in found]
    assert [time and time.replace(tzinfo=time.tzinfo or datetime.UTC) for time in times] == expected


@pytest.mark.parametrize(("options", "years"), [({}, [2025, 2026, 2024]), ({"year": 2019}, [2019, 2020, 2020])])
def test_times_without_a_year_may_cross_new_year(options: dict[str, int], years: list[int]) -> None:
    new_years_eve_ms = 1_767_222_000_000
    checked = replace(parse_copy_options(options, None), now_ms=new_years_eve_ms)
    texts = pa.array(["Dec 31 23:59:59", "Jan  1 00:00:01", "Feb 29 00:00:00"])
    assert [int(text[:4]) for text in parse_times(texts, checked, {}, first_month=12).to_pylist()] == years
