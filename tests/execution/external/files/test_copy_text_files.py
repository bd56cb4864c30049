"""Tests CSV and JSON files as people, Windows and spreadsheets save them: they are read, or rejected with line and
reason.
"""

from __future__ import annotations

import codecs
import gzip
from pathlib import Path
from typing import Any

import pytest
import trio

from cratepy.types.data_types import INTEGER, TEXT
from tests.execution.external.files.copying import copy, write
from tests.execution.writes.fakes import ID, column, error_of, open_cluster, table
from tests.named_limits import limits
from tests.nesting import PARSER_DEPTH_EXCEEDED

COLUMNS = (ID, column(2, "name", TEXT), column(3, "n", INTEGER))
PLAIN = "id,name,n\n1,Zoë,5\n2,Łukasz,6\n"
ROWS = [(1, "Zoë", 5), (2, "Łukasz", 6)]


def load(tmp_path: Path, name: str, data: str | bytes, **options: Any) -> tuple[list[tuple[Any, ...]], str]:
    """Import a file with COPY FROM, and return the table's rows and the warning or error message."""
    message = ""

    async def main() -> list[tuple[Any, ...]]:
        nonlocal message
        async with open_cluster(tmp_path, table(COLUMNS)) as cluster:
            path = write(tmp_path, name, data)
            try:
                message = "".join((await copy(cluster, path, **options)).warnings)
            except Exception:
                message = (await error_of(copy(cluster, path, **options))).message
            return cluster.rows()

    return trio.run(main), message


@pytest.mark.parametrize(
    ("name", "data", "options"),
    [
        ("utf16.csv", codecs.BOM_UTF16_LE + PLAIN.replace("\n", "\r\n").encode("utf-16-le"), {}),
        ("utf16be.csv", codecs.BOM_UTF16_BE + PLAIN.encode("utf-16-be"), {}),
        ("utf32.csv", codecs.BOM_UTF32_LE + PLAIN.encode("utf-32-le"), {}),
        ("mark.csv", codecs.BOM_UTF8 + PLAIN.encode(), {"encoding": "latin1"}),
        ("nomark.csv", PLAIN.encode("utf-16-le"), {"encoding": "UTF-16LE"}),
        ("eastern.csv", PLAIN.replace("Zoë", "Zoë").encode("iso-8859-2"), {"encoding": "iso-8859-2"}),
        ("old_mac.csv", PLAIN.replace("\n", "\r"), {}),
        ("semicolons.csv", PLAIN.replace(",", ";"), {}),
        ("excel.csv", "sep=;\r\n" + PLAIN.replace(",", ";").replace("\n", "\r\n"), {}),
        ("tabs.csv", PLAIN.replace(",", "\t"), {}),
        ("tabs.tsv", PLAIN.replace(",", "\t"), {}),
        ("pipes.txt", PLAIN.replace(",", "|"), {"format": "csv", "delimiter": "|"}),
        ("last_comma.csv", PLAIN.replace("\n", ",\n"), {}),
        ("rows_end_in_commas.csv", PLAIN.replace("5\n", "5,,\n").replace("6\n", "6,,\n"), {}),
        ("empty_rows.csv", "\n,,\n" + PLAIN + "\n,,\n , ,\n\n", {}),
        ("title.csv", "Sales 2024,,\n,,\n" + PLAIN, {"skip": 2}),
        ("capitals.csv", PLAIN.replace("id,name,n", "ID,Name,N"), {}),
        ("quoted.csv", '"id" , "name","n"\n"1" ,"Zoë","5"\n2, "Łukasz" ,6', {}),
        ("whole_floats.csv", PLAIN.replace("5", "5.0").replace("6", "6.0").replace("1,", "1.0,"), {}),
        (
            "packed.csv",
            gzip.compress(PLAIN[:20].encode(), mtime=0) + gzip.compress(PLAIN[20:].encode(), mtime=0) + bytes(512),
            {},
        ),
        ("lines.json", '{"id":1,"name":"Zoë","n":5}\r{"id":"2","name":"Łukasz","n":"6.0"}\r', {}),
        ("marked.json", codecs.BOM_UTF8 + '{"id":1,"name":"Zoë","n":5}\n{"id":2,"name":"Łukasz","n":6}'.encode(), {}),
        ("list.json", '[{"id":1,"name":"Zoë","n":5},\n{"id":2,"name":"Łukasz","n":6}]\n', {}),
        ("flat_list.json", '[{"id":1,"name":"Zoë","n":5}, {"id":2,"name":"Łukasz","n":6}]', {}),
    ],
)
def test_every_encoding_and_dialect_gives_the_same_rows(
    tmp_path: Path, name: str, data: str | bytes, options: dict[str, Any]
) -> None:
    assert load(tmp_path, name, data, **options) == (ROWS, "")


@pytest.mark.parametrize(
    ("name", "data", "ids", "words"),
    [
        ("open.csv", 'id,name\n1,"Ann\n2,Bob\n3,Cid\n', [2, 3], "line 2 of |A quote opens in line 2 and never closes"),
        (
            "stray.csv",
            'id,name\n1,"Ann"s\n2,"Bob"\n3,5" pipe\n',
            [2, 3],
            ("A quote opens in line 2 and does not close at"),
        ),
        ("latin.csv", "id,name\n1,Zoë\n2,Bob\n".encode("latin1"), [2], "Byte 5 of line 2 (0xEB) is not UTF-8; say enc"),
        ("latin.json", '{"id":1,"name":"é"}\n{"id":2}\n'.encode("latin1"), [2], "line 1 (0xE9) is not UTF-8; say enc"),
        ("surrogate.json", '{"id":1,"name":"\\ud800"}\n{"id":2}\n', [2], "line 1"),
        ("twice.csv", "id,name,name\n1,a,b\n", [], "line 1, the header, has the name 'name' twice"),
        (
            "title.csv",
            "Sales,,\n,,\nid,name,n\n1,a,2\n",
            [1],
            "line 3 is taken for the header; say skip = 0 if the first one is",
        ),
        ("more.csv", "id,name,other\n1,a,b\n", [], "Column other unknown; to leave it out, list the columns to import"),
        ("nomark.csv", PLAIN.encode("utf-16-le"), [], "looks like UTF-16 without a byte-order mark"),
        ("begun.csv.gz", b"\x1f\x8b\x08", [], "the file ends too early"),
        pytest.param(
            "deep.json",
            '{"id":1,"name":' + "[" * PARSER_DEPTH_EXCEEDED + "]" * PARSER_DEPTH_EXCEEDED + '}\n{"id":2}\n',
            [2],
            "line 1 of|nested too deeply",
            id="deep.json",
        ),
        (
            "nan.json",
            '{"id":1,"name":NaN}\n{"id":2,"n":NaN}\n',
            [1],
            ("line 2 of|Cannot cast value `NaN` to type `integer`"),
        ),
        ("null.json", 'null\n{"id":2}\nnull\n', [2], "2 of 3 rows|line 1 of|the line is not an object"),
        ("later.json", '{"id":1}\nnull\n', [1], "1 of 2 rows|line 2 of|the line is not an object"),
        ("cut.csv", codecs.BOM_UTF16_LE + PLAIN.encode("utf-16-le")[:-15], [1], "the file ends too early"),
        ("cut.csv.gz", gzip.compress(PLAIN.encode(), mtime=0)[:-9], [1, 2], "the file ends too early"),
        ("book.csv", b"PK\x03\x04" + bytes(99), [], "an Excel workbook; unpack it, or save the sheet as CSV"),
        ("unnamed.csv", "id,name,\n1,Ann,\n2,Bob,x\n", [1], "`x` stands where the header, line 1, has no name"),
    ],
)
def test_unreadable_content_is_reported_and_the_rest_is_loaded(
    tmp_path: Path, name: str, data: str | bytes, ids: list[int], words: str
) -> None:
    rows, message = load(tmp_path, name, data)
    assert [row[0] for row in rows] == ids
    for part in words.split("|"):
        assert part in message


def test_an_unclosed_quote_in_a_long_file_fails_only_its_own_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "COPY_CHUNK_BYTES", 64)
    monkeypatch.setattr(limits, "COPY_LINE_BYTES_MAX", 512)
    lines = [f"{i},name {i},{i}" for i in range(300)]
    lines[10] = '10,"open,10'
    rows, message = load(tmp_path, "open.csv", "id,name,n\n" + "\n".join(lines))
    assert sorted(row[0] for row in rows) == [i for i in range(300) if i != 10]
    assert "A quote opens in line 12 and never closes" in message


def test_the_null_string_option_defines_words_that_mean_null(tmp_path: Path) -> None:
    data = 'id,name,n\n1,n/a,5\n2,b,n/a\n3,,"n/a"\n'
    options = {"null_string": "n/a", "empty_string_as_null": True}
    assert load(tmp_path, "none.csv", data, **options) == ([(1, None, 5), (2, "b", None), (3, None, None)], "")


@pytest.mark.parametrize(
    ("name", "data", "sqlstate"),
    [
        ("twice.csv", "id,id\n1,2\n", "22P04"),
        ("open.csv", 'id,name\n1,"a\n', "22P04"),
        ("broken.parquet", b"PAR1" + bytes(99) + b"PAR1", "22P04"),
        ("latin.csv", "id,name\n1,é\n".encode("latin1"), "22021"),
        ("word.csv", "id,n\n1,x\n", "22P02"),
        ("unknown.csv", "id,other\n1,x\n", "42703"),
    ],
)
def test_errors_have_the_codes_of_postgresql(tmp_path: Path, name: str, data: str | bytes, sqlstate: str) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, table(COLUMNS)) as cluster:
            assert (await error_of(copy(cluster, write(tmp_path, name, data)))).sqlstate == sqlstate

    trio.run(main)
