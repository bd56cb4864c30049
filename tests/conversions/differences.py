"""The intended differences between routes. ``docs/reference/converting-values.md`` prints this table."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, NamedTuple

from cratepy.types.data_types import BOOLEAN, INTEGER, TEXT, DataType

_FILES = ("CSV", "JSON", "Parquet", "Arrow", "line protocol")
_PARAMETERS = ("text parameters", "binary parameters")
_TEXTS = ("text parameters", "mixed HTTP bulk")
_INTEGERS = "byte|smallint|integer|bigint"
_NUMBERS = f"{_INTEGERS}|real|double precision|numeric.*"
_TIMES = "timestamp.*|date"


class Difference(NamedTuple):
    """Values for which some routes may have another outcome than an INSERT of a literal."""

    where: str
    what: str
    routes: tuple[str, ...]
    #: A pattern for the column's type, which starts with "inferred" if it was.
    column: str
    applies: Callable[[DataType, Any], bool]

    def covers(self, route: str, column: str, source: DataType, value: Any) -> bool:
        return route in self.routes and re.fullmatch(self.column, column) is not None and self.applies(source, value)


def _spelled(*texts: str) -> Callable[[DataType, Any], bool]:
    return lambda source, value: source == TEXT and value in texts


DIFFERENCES = (
    Difference(
        "Files and Arrow",
        "Numbers may be written as `1 234` or `1,234.5`, and integers as `1.0` or `0x1F`.",
        _FILES,
        _NUMBERS,
        _spelled("1 234", "1,234.5", "1.0", "0x1F", "0xFFFFFFFF"),
    ),
    Difference(
        "Files and Arrow",
        "`20240131` is a date, and elsewhere milliseconds. An inferred type also takes `2024/01/31`.",
        _FILES,
        _TIMES,
        _spelled("2024/01/31", "20240131"),
    ),
    Difference(
        "Parquet and Arrow",
        "A boolean becomes 1 or 0 in a declared number column, and a 32-bit integer counts days in a date column.",
        ("Parquet", "Arrow", "line protocol"),
        f"{_NUMBERS}|date",
        lambda source, _value: source in (BOOLEAN, INTEGER),
    ),
    Difference(
        "Text parameters",
        "Numbers may be written as `1_000`. Timestamps may have a year such as `01`, or an offset beyond 18 hours.",
        _TEXTS,
        f"{_NUMBERS}|{_TIMES}",
        _spelled("1_000", "1_0.5", "01-02-24", "2024-01-02T03:04:05+18:01"),
    ),
    Difference(
        "Text parameters",
        "`36 hours` stays a time, while a cast makes it `1 day 12:00:00`.",
        _TEXTS,
        "interval",
        _spelled("36 hours"),
    ),
    Difference(
        "A bulk column with several JSON types",
        "Its strings are read like text parameters, and a boolean becomes `true` or `false` in a text column.",
        ("mixed HTTP bulk",),
        "text",
        lambda source, _value: source == BOOLEAN,
    ),
    Difference(
        "PostgreSQL parameters",
        "In a declared column of another type, a timestamp keeps only milliseconds, and a numeric no trailing zeros.",
        _PARAMETERS,
        "text|double precision",
        lambda source, value: (source.has_micros and value % 1000 != 0) or (bool(source.scale) and value.endswith("0")),
    ),
    Difference(
        "CSV and text parameters",
        "All values are text there, so an inferred number or boolean also takes `1.10`, `TRUE` and spaces around them.",
        ("CSV", "text parameters"),
        "inferred (bigint|double precision|boolean)",
        _spelled(" 7 ", "1.10", "TRUE", "t"),
    ),
    Difference(
        "Files and text parameters",
        "A bit string of another length is refused, while a cast pads or cuts it.",
        (*_FILES, *_TEXTS),
        r"bit\(4\)",
        _spelled("01", "01010"),
    ),
    Difference(
        "`INSERT … SELECT`",
        "A text column needs a written cast to become an interval.",
        ("query",),
        "interval",
        lambda source, _value: source == TEXT,
    ),
)
