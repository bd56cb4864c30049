"""Infers the types of columns of texts.

Every column begins with all readings. Each batch of values takes away those that do not fit it; the first that is left at the end is taken.
Nothing becomes a number that would lose something by it: ``007`` and numbers beyond 64 bits stay texts.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import pyarrow as pa

from cratepy.execution.files.cells import narrowed
from cratepy.execution.files.days import day_speller
from cratepy.execution.files.numbers import number_speller
from cratepy.model import compute as pc
from cratepy.model.schema import SettingValue
from cratepy.model.types import BIGINT, BOOLEAN, DATE, DOUBLE, TEXT, TIMESTAMP, TIMESTAMPTZ, DataType

_MISSING: Final = frozenset({"", "na", "n/a", "#n/a", "null", "none", "nil", "\\n", "-", "?"})
_DAY: Final = r"\d{4}-\d\d-\d\d"
_TIME: Final = r"[T ]([01]\d|2[0-3]):[0-5]\d(:[0-5]\d(\.\d{1,9})?)?"
#: What the values of a type look like once they are spelled as SQL has them.
_PATTERNS: Final = {
    BOOLEAN: "(?i:true|false)",
    BIGINT: r"-?(0|[1-9]\d{0,18})",
    DOUBLE: r"-?(0|[1-9]\d{0,14})|[+-]?((0|[1-9]\d*)\.\d*|\.\d+)([eE][+-]?\d{1,3})?|-?\d[eE][+-]\d{1,3}|(?i:nan|-?inf(inity)?)",
    DATE: _DAY,
    TIMESTAMP: f"{_DAY}({_TIME})?",
    TIMESTAMPTZ: rf"{_DAY}({_TIME}(Z|[+-]\d\d(:?\d\d)?)?)?",
}
_CHOICES: Final = {"decimal_separator": (",", "."), "date_order": ("dmy", "mdy")}
#: Values that are tried first, so that a reading that does not fit costs little.
_FIRST_VALUES: Final = 16


class Reading(NamedTuple):
    """A type, and the value that the option of its kind must have."""

    type: DataType
    option: str = ""
    choice: Any = None


def readings(options: Mapping[str, SettingValue], *, only_times: bool = False) -> list[Reading]:
    """All that the statement's options leave open, the narrowest first."""
    found = [] if only_times else [Reading(BOOLEAN)]
    for kind in (*(() if only_times else (BIGINT, DOUBLE)), DATE, TIMESTAMP, TIMESTAMPTZ):
        option = "decimal_separator" if kind.is_numeric else "date_order"
        choices = (str(options[option]).lower(),) if option in options else (None, *_CHOICES[option])
        found += (Reading(kind, option, choice) for choice in choices)
    return found


class TextColumn:
    """What the values of a column can be, as far as they were seen."""

    def __init__(self, candidates: list[Reading]) -> None:
        self._readings = candidates
        self.example: str | None = None
        self.missing_words: set[str] = set()

    def look_at(self, texts: pa.Array) -> None:
        if not self._readings:
            return
        values = pc.unique(texts).drop_null()
        is_missing = pc.is_in(pc.ascii_lower(pc.utf8_trim_whitespace(values)), pa.array(_MISSING, pa.string()))
        self.missing_words.update(values.filter(is_missing).to_pylist())
        values = values.filter(pc.invert(is_missing))
        if len(values):
            self.example = self.example or values[0].as_py()
            for some in (values[:_FIRST_VALUES], values):
                odd = {kind: _unlike(some, kind) for kind in {reading.type for reading in self._readings}}
                self._readings = [one for one in self._readings if _fits(one, some, odd[one.type])]

    def type(self, options: Mapping[str, SettingValue]) -> DataType:
        fitting = (
            one.type for one in self._readings if str(one.choice).lower() == str(options.get(one.option)).lower()
        )
        return TEXT if self.example is None else next(fitting, TEXT)


def _unlike(values: pa.Array, kind: DataType) -> pa.Array:
    """The values that do not look like those of the type; all if some of the others are out of its range."""
    is_like = pc.match_substring_regex(values, f"^(?:{_PATTERNS[kind]})$")
    like = values.filter(is_like)
    try:
        if kind == BIGINT:
            like.cast(pa.int64())
        elif kind == DATE or kind.is_timestamp:
            pc.utf8_slice_codeunits(like, 0, 10).cast(pa.date32())
    except pa.ArrowInvalid:
        return values
    return values.filter(pc.invert(is_like))


def _fits(reading: Reading, values: pa.Array, odd: pa.Array) -> bool:
    """``odd`` are those of the values that have to be spelled anew."""
    if reading.choice == ",":
        odd = pa.concat_arrays([odd, values.filter(pc.match_substring(values, "."))])
    if not len(odd):
        return True
    texts = [narrowed(text).strip() for text in odd.to_pylist()]
    if reading.type.is_numeric:
        texts = list(map(number_speller(texts, reading.choice, is_whole=False), texts))
    elif reading.type != BOOLEAN:
        texts = list(map(day_speller((), reading.choice), texts))
    is_spelled = re.fullmatch(_PATTERNS[reading.type], texts[0]) is not None
    return is_spelled and not len(_unlike(pa.array(texts, pa.string()), reading.type))


def settle(columns: Mapping[str, TextColumn], options: dict[str, SettingValue]) -> list[str]:
    """Add to the options those that the values leave no doubt of. Gives a notice for each choice that is the user's."""
    notices: list[str] = []
    for option, (first, second) in _CHOICES.items():
        if option in options:
            continue
        plain, one, other = (
            {name for name, column in columns.items() if column.type({**options, option: choice}) != TEXT}
            for choice in (None, first, second)
        )
        if one > plain | other or other > plain | one:
            options[option] = first if one > other else second
            continue
        notices += (
            f"column {name} has values like `{columns[name].example}` and is read as text; say {option} => '{first}' or '{second}'"
            for name in sorted((one | other) - plain)
        )
    return notices
