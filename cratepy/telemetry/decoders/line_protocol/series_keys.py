"""Parses the series keys of line protocol, which are the measurement and the tags, into identities of ``series``."""

from __future__ import annotations

import re
from typing import Final

import orjson

from cratepy.protocols.decoding.series import KeyByKey, SeriesIdentity, fingerprint_text, series_id

ESCAPE_IN_NAME: Final = re.compile(r"\\([, =])")
ESCAPE_IN_QUESTDB: Final = re.compile(r"\\(.)", re.DOTALL)
_COMMA: Final = re.compile(r"(?<!\\),")
_EQUALS: Final = re.compile(r"(?<!\\)=")
_ESCAPE_IN_MEASUREMENT: Final = re.compile(r"\\(?=[, ])")
#: A name or value in QuestDB's dialect, and the separator after it.
_QUESTDB_PART: Final = re.compile(r"((?:\\.?|[^,=\\]+)*)([,=]|\Z)", re.DOTALL)


def choose_key_reader(*, is_questdb: bool) -> KeyByKey:
    """Return what identifies the keys of a dialect."""
    return _QUESTDB_READER if is_questdb else _INFLUXDB_READER


def find_fault(key: bytes, *, is_questdb: bool) -> str:
    """Return the reason why a key is malformed."""
    fault = _identify(*(_split_questdb_key if is_questdb else _split_key)(key))
    assert isinstance(fault, str)
    return fault


def _identify_key(key: bytes) -> SeriesIdentity | None:
    found = _identify(*_split_key(key))
    return None if isinstance(found, str) else found


def _identify_questdb_key(key: bytes) -> SeriesIdentity | None:
    found = _identify(*_split_questdb_key(key))
    return None if isinstance(found, str) else found


_INFLUXDB_READER: Final = KeyByKey(_identify_key)
_QUESTDB_READER: Final = KeyByKey(_identify_questdb_key)


def _split_key(key: bytes) -> tuple[str, list[list[str]]]:
    """Return the measurement of a key, and the parts of each tag between equals signs."""
    text = key.decode(errors="replace")
    if "\\" not in text:
        measurement, *parts = text.split(",")
        return measurement, [part.split("=") for part in parts]
    measurement, *parts = _COMMA.split(text)
    pairs = [
        [ESCAPE_IN_NAME.sub(r"\1", name) for name in _EQUALS.split(part)] if "\\" in part else part.split("=")
        for part in parts
    ]
    return _ESCAPE_IN_MEASUREMENT.sub("", measurement), pairs


def _split_questdb_key(key: bytes) -> tuple[str, list[list[str]]]:
    """Split a key in which a backslash escapes any character."""
    groups: list[list[str]] = [[]]
    for part in _QUESTDB_PART.finditer(key.decode(errors="replace")):
        groups[-1].append(ESCAPE_IN_QUESTDB.sub(r"\1", part[1]))
        if not part[2]:
            break
        if part[2] == ",":
            groups.append([])
    return "=".join(groups[0]), groups[1:]


def _identify(measurement: str, pairs: list[list[str]]) -> SeriesIdentity | str:
    """Return the identity of the series with these tags, or the reason why they are malformed."""
    if not measurement:
        return "missing measurement"
    if not all(len(pair) == 2 and pair[0] and pair[1] for pair in pairs):
        return "a tag is not key=value"
    tags = dict(pairs)
    if len(tags) < len(pairs):
        return "duplicate tags"
    text = orjson.dumps(tags, option=orjson.OPT_SORT_KEYS)
    return SeriesIdentity(series_id(text), fingerprint_text("tags", text), measurement, frozenset(tags), text)
