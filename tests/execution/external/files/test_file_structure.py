"""Text files give the same rows wherever their lines break, and whatever comments and escapes they have."""

from __future__ import annotations

import csv
import io
import json
import random
from pathlib import Path
from typing import Any

import pytest

from cratepy.execution.external.files import chunks
from cratepy.execution.external.files.formats import csv_header
from tests import effort
from tests.execution.external.files.reading import rows_of
from tests.named_limits import limits

WORDS = ("a", "Zoë", 'say "hi"', "x,y", "back\\slash", "end\\", "two\n# lines", "}\n{", "[", "#1")


def read(tmp_path: Path, name: str, text: str, chunk_bytes: int = 1 << 20, **options: Any) -> list[tuple[Any, ...]]:
    (tmp_path / name).write_bytes(text.encode())
    return rows_of(str(tmp_path / name), options, chunk_bytes)


def spread(value: Any, chance: random.Random) -> str:
    """Return JSON with random white space between its tokens."""
    gaps = ("", "", " ", "\n", "\r\n", "\r", "\n  ")
    return "".join(token + chance.choice(gaps) for token in json.JSONEncoder(ensure_ascii=False).iterencode(value))


@pytest.mark.parametrize("seed", effort.seeds(short=40, long=120))
def test_json_gives_the_same_rows_and_correct_lines_wherever_its_lines_break(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    rows = [{"id": n, "name": chance.choice([*WORDS, [{"k": 1}, {"k": [{}]}]])} for n in range(8)]
    is_array = chance.random() < 0.5
    text, expected = "[" * is_array, []
    for row in rows:
        text += "," * (is_array and bool(expected))
        expected.append((len((text + "x").splitlines()), None, {name: str(value) for name, value in row.items()}))
        text += spread(row, chance)
    for chunk_bytes in (1, 37, 1 << 20):
        assert read(tmp_path, "a.json", text + "]" * is_array, chunk_bytes) == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{"id":1}{"id":2}\n{"id":3}\n', [(1, "1"), (1, "2"), (2, "3")]),
        ('\x1e{"id":1}\n\x1e{"id":2}\n\ufeff{"id":3}\n\x1a', [(1, "1"), (2, "2"), (3, "3")]),
        ('{"id":1,"name":\n{"id":2}\n{"id":3}\n', [(1, None), (2, "2"), (3, "3")]),
        ('{"id":1,"name":[\n{"id":7},\n{"id":8} x,\n{"id":9}\n]}\n{"id":2}\n', [(1, None), (3, None), (6, "2")]),
        ('[\n {\n  "id": x,\n  "name": [\n   {"id": 7}\n  ]\n },\n {\n  "id": 2\n }\n]', [(2, None), (8, "2")]),
        ('[\n {"id":1},\r\n {"id":2},\n {"id":3},\n {"id":4}\n]', [(2, "1"), (3, "2"), (4, "3"), (5, "4")]),
        ('[{"id":1,"name":[{"id":7},\n{"id":8}]},\n{"id":2}]', [(1, "1"), (3, "2")]),
        ('[{"id":1},null,{"id":2}]', [(1, "1"), (1, None), (1, "2")]),
        ('[INFO] started\n{"id":1}\n', [(1, None), (2, "1")]),
        ('[{"id":1},\n{"id":2},\n', [(1, "1"), (2, "2"), ("file", None)]),
    ],
)
def test_a_malformed_json_row_does_not_affect_other_rows(
    tmp_path: Path, text: str, expected: list[tuple[Any, ...]]
) -> None:
    for chunk_bytes in (1, 1 << 20):
        found = read(tmp_path, "a.json", text, chunk_bytes)
        assert [(line, None if error else values["id"]) for line, error, values in found] == expected


def test_only_one_json_row_has_to_fit_in_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "COPY_LINE_BYTES_MAX", 300)
    rows = [{"id": n} for n in range(200)]
    for text in (json.dumps(rows), json.dumps(rows, indent=1), "".join(map(json.dumps, rows))):
        assert [values["id"] for _, _, values in read(tmp_path, "a.json", text, 64)] == [str(n) for n in range(200)]
    ((place, message, _),) = read(tmp_path, "a.json", json.dumps({"name": rows}, indent=1), 64)
    assert (place, "no object ends within 300 bytes of line 1" in message) == ("file", True)


@pytest.mark.parametrize("quoting", [csv.QUOTE_ALL, csv.QUOTE_NONE])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_comments_and_escapes_do_not_change_values_or_line_numbers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, quoting: Any, line_end: str
) -> None:
    monkeypatch.setattr(csv_header, "HEADER_BYTES", 40)
    monkeypatch.setattr(chunks, "HEADER_BYTES", 40)
    text, expected = io.StringIO(newline=""), []
    writer = csv.writer(text, quoting=quoting, escapechar="\\", doublequote=False, lineterminator=line_end)
    text.write(f'// a "comment, long enough{line_end}' * 3 + f"id,name{line_end}")
    for number, word in enumerate(word.replace("\n", line_end[0]) for word in WORDS):
        text.write(f'// 5" more{line_end}')
        expected.append((len(text.getvalue().splitlines()) + 1, None, {"id": str(number), "name": word}))
        writer.writerow([number, word])
    for chunk_bytes in (1, 29, 1 << 20):
        assert read(tmp_path, "a.csv", text.getvalue(), chunk_bytes, comment="//", escape="\\") == expected
