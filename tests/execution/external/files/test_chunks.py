"""Tests that rows, errors and line numbers do not depend on the size of the chunks into which a file is cut.

The files are ordinary ones with a few bytes inserted, removed or repeated, because quotes, line endings and split
characters are what goes wrong at a chunk boundary.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final
from unittest.mock import patch

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from cratepy.execution.external.files import chunks as copy_chunks
from cratepy.execution.external.files.formats import csv_header as copy_header
from tests import effort
from tests.execution.external.files.reading import rows_of

CSV: Final = (
    'id,name,n,ok\n1,Zoë,5,true\n2,"a ""q"" b",6,f\n3,"two\nlines",7.0,t\n4,,8,\n5,5" pipe,9,true\n',
    'id;name\r\n1;"a;b"\r\n2;c\r\n;;\r\n3;"x"\r\n',
)
JSON: Final = '{"id":1,"name":"Zoë","n":5,"ok":true}\n{"id":2,"n":null}\n\n[{"id":3},\n{"id":4,"name":"x"}]\n'
PIECES: Final = (
    b'"',
    b'""',
    b",",
    b"\n",
    b"\r",
    b"\r\n",
    b";",
    b"\xff",
    b"\xc3",
    b"\0",
    b" ",
    b'"\n',
    b',"',
    b'",',
    b"{",
    b"}",
    b"[",
    b"null\n",
)
CHANGES: Final = st.lists(
    st.tuples(st.integers(0, 400), st.one_of(st.sampled_from(PIECES), st.integers(1, 6))), max_size=5
)


def changed(data: bytes, changes: list[tuple[int, bytes | int]]) -> bytes:
    """Apply the changes, each of which inserts bytes or removes a number of them at an offset."""
    for place, change in changes:
        place %= len(data) + 1
        inserted, removed = (b"", change) if isinstance(change, int) else (change, 0)
        data = data[:place] + inserted + data[place + removed :]
    return data


@pytest.mark.parametrize(("text", "ending"), [(CSV[0], "csv"), (CSV[1], "csv"), (JSON, "json")])
@settings(
    max_examples=effort.choose(short=15, long=40),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
@given(times=st.sampled_from([1, 3]), changes=CHANGES, chunk_bytes=st.sampled_from([1, 7, 50, 200]))
def test_chunks_of_any_size_give_the_same_rows(
    tmp_path: Path, text: str, ending: str, times: int, changes: list[tuple[int, bytes | int]], chunk_bytes: int
) -> None:
    path = tmp_path / f"changed.{ending}"
    path.write_bytes(changed(text.encode() * times, changes))
    with patch.object(copy_header, "HEADER_BYTES", 100), patch.object(copy_chunks, "HEADER_BYTES", 100):
        for options in ({}, {"encoding": "latin1"}, {"empty_string_as_null": True}):
            assert rows_of(str(path), options, chunk_bytes) == rows_of(str(path), options, 4 * 1024 * 1024)
