"""Reads the corpus: files of records, each a statement with its expected answer. See README.md in this folder."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

from cratepy.model.settings.access_paths import AccessPath

FOLDER = Path(__file__).parent / "records"
_KEYS = {"id", "setup", "sql", "args", "expect", "fails", "takes"}


class InvalidRecord(Exception):
    """A line is not a valid record. The message names the file, the line and the problem."""


@dataclass(frozen=True)
class Record:
    id: str
    setup: tuple[str, ...]
    sql: str
    args: tuple[Any, ...]
    #: ``{"rows": [...]}`` or ``{"error": "..."}``.
    expect: dict[str, Any]
    #: Why the record is expected to fail, or None if it should pass.
    fails: str | None = None
    #: The access paths that the record must be seen to take.
    takes: tuple[AccessPath, ...] = ()


def read_all(folder: Path = FOLDER) -> list[Record]:
    """Return every record in the folder, file by file. Raise InvalidRecord for a malformed one."""
    places: dict[str, str] = {}
    records = []
    for path in sorted(folder.glob("*.jsonl")):
        for place, record in _read(path):
            if record.id in places:
                raise InvalidRecord(f"{place}: the id {record.id} is taken by {places[record.id]}")
            places[record.id] = place
            records.append(record)
    return records


def _read(path: Path) -> Iterator[tuple[str, Record]]:
    for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1):
        if line.strip():
            place = f"{path.name}:{number}"
            try:
                yield place, _record(json.loads(line, parse_float=Decimal, object_pairs_hook=_without_repeats))
            except ValueError as error:
                raise InvalidRecord(f"{place}: {error}") from error


def _without_repeats(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError("a key stands twice in an object")
    return found


def _record(fields: Any) -> Record:
    _check(isinstance(fields, dict), "a record is a JSON object")
    _check(not fields.keys() - _KEYS, f"unknown keys {sorted(fields.keys() - _KEYS)}")
    _check(isinstance(fields.get("id"), str) and fields["id"].replace("-", "a").isalnum(), "an id is words-and-hyphens")
    _check(fields["id"] == fields["id"].lower(), "an id is in small letters")
    _check(isinstance(fields.get("sql"), str), "sql is a text")
    _check(_is_list_of(fields.get("setup"), str), "setup is a list of statements")
    _check(isinstance(fields.get("args", []), list), "args is a list of values")
    _check(fields.get("args") != [], "args without a value is not needed")
    _check(isinstance(fields.get("fails", ""), str), "fails is the reason")
    _check(_is_list_of(fields.get("takes", []), str), "takes is a list of access paths")
    expect = fields.get("expect")
    _check(isinstance(expect, dict) and len(expect) == 1, 'expect is {"rows": …} or {"error": …}')
    if "rows" in expect:
        rows = expect["rows"]
        _check(_is_list_of(rows, list), "rows is a list of lists")
        _check(len({len(row) for row in rows}) <= 1, "rows have one length")
    else:
        error = expect.get("error")
        _check(isinstance(error, str | int) and bool(error), "error is part of the message, or the code")
    return Record(
        id=fields["id"],
        setup=tuple(fields["setup"]),
        sql=fields["sql"],
        args=tuple(fields.get("args", ())),
        expect=expect,
        fails=fields.get("fails"),
        takes=tuple(map(AccessPath, fields.get("takes", ()))),
    )


def _check(is_right: bool, claim: str) -> None:
    if not is_right:
        raise ValueError(claim)


def _is_list_of(value: Any, kind: type) -> bool:
    return isinstance(value, list) and all(isinstance(item, kind) for item in value)
