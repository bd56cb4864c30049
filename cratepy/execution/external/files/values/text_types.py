"""Infers the type of a column of strings from its values.

A column starts with every candidate, where a candidate is a type combined with a decimal separator or a date order.
Each batch of values eliminates the candidates that do not fit, and `StringColumnInference.decide` chooses among the
rest. No candidate may change a value, so ``007``, integers beyond 64 bits and timestamps with nanoseconds remain text.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

import pyarrow as pa

from cratepy.execution.external.files.formats.long_numbers import SAFE_DIGITS_MAX, Digits, count_digits, loses_digits
from cratepy.execution.external.files.values.cells import to_half_width
from cratepy.execution.external.files.values.dates import SHORT_YEAR, WEEK, make_date_normalizer
from cratepy.execution.external.files.values.numbers import make_number_normalizer
from cratepy.model.catalog.schema import SettingValue
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import BIGINT, BOOLEAN, DATE, DOUBLE, TEXT, TIMESTAMP, TIMESTAMPTZ, DataType, with_micros
from cratepy.types.temporal import MICROS, MILLIS

MISSING_WORDS: Final = frozenset({"", "na", "n/a", "#n/a", "null", "none", "nil", "\\n", "-", "?"})
_DAY: Final = r"\d{4}-\d\d-\d\d"
_TIME: Final = r"[T ]([01]\d|2[0-3]):[0-5]\d(:[0-5]\d(\.\d{1,9})?)?"
#: The pattern of each type's values after normalization to SQL notation.
_PATTERNS: Final = {
    BOOLEAN: "(?i:true|false)",
    BIGINT: r"-?(0|[1-9]\d{0,18})",
    DOUBLE: (
        r"-?(0|[1-9]\d*)|[+-]?((0|[1-9]\d*)\.\d*|\.\d+)([eE][+-]?\d{1,3})?|-?\d[eE][+-]\d{1,3}|(?i:nan|"
        r"-?inf(inity)?)"
    ),
    DATE: _DAY,
    TIMESTAMP: f"{_DAY}({_TIME})?",
    TIMESTAMPTZ: rf"{_DAY}({_TIME}(Z|[+-]\d\d(:?\d\d)?)?)?",
}
#: The less usual forms of ISO 8601.
_OTHER_ISO: Final = r"^\d{4}-?(\d\d-?\d\d|W\d\d-?\d)([T ]\d\d[\d:.,]*(Z|[+-]\d\d(:?\d\d)?)?)?$"
#: 192.168.100.200 would pass for a number with groups of thousands.
_ADDRESS: Final = r"^\s*\d+(\.\d+){3}\s*$"
_CHOICES: Final = {"decimal_separator": (",", "."), "date_order": ("dmy", "mdy", "ymd")}
#: This many values are tried first, so that candidates that do not fit are eliminated cheaply.
_FIRST_VALUES: Final = 16
#: Deduplication costs more than it saves if this fraction of this many probed values is distinct.
_PROBED_VALUES: Final = 2048
_DISTINCT_SHARE: Final = 0.98


class TypeCandidate(NamedTuple):
    """A candidate type, with the value (``choice``) that its ``option`` must have. A choice of None needs no option."""

    type: DataType
    option: str = ""
    choice: str | None = None


class InferredType(NamedTuple):
    """The inferred type and options of a column.

    ``warning`` is empty, or the part of a warning that follows the column's name.
    """

    type: DataType = TEXT
    #: The value of ``decimal_separator`` or ``date_order`` that was inferred from the column's values.
    decimal_separator: str | None = None
    date_order: str | None = None
    warning: str = ""


class StringColumnInference:
    """Tracks which types fit all strings of a column seen so far.

    JSON strings can only be inferred as dates or timestamps.
    """

    def __init__(self, options: Mapping[str, SettingValue], *, is_json: bool = False) -> None:
        self._candidates = [] if is_json else [TypeCandidate(BOOLEAN)]
        self._stated = _CHOICES.keys() & options.keys()
        for kind in (*(() if is_json else (BIGINT, DOUBLE)), DATE, TIMESTAMP, TIMESTAMPTZ):
            option = "decimal_separator" if kind.is_numeric else "date_order"
            choices = (str(options[option]).lower(),) if option in self._stated else (None, *_CHOICES[option])
            self._candidates += (TypeCandidate(kind, option, choice) for choice in choices)
        self._takes_iso_only = is_json and "date_order" not in self._stated
        self._is_iso = True
        self._are_addresses = True
        #: The first value of each category that affects the decision.
        self._samples: dict[str, str] = {}
        #: For each decimal separator: the digit counts of the numbers, and whether double precision would change one.
        self._digits: dict[str | None, Digits] = {}
        self._too_long: set[str | None] = set()
        #: In a comma-separated file, a cell like ``3,4`` may also be a list.
        self.is_comma_separated = False
        self.example: str | None = None
        self.missing_words: set[str] = set()

    @property
    def has_fractions(self) -> bool:
        """Return True if some value had a point or a comma while the column could still be numeric."""
        return "point" in self._samples or "comma" in self._samples

    def observe(self, texts: pa.Array) -> None:
        """Eliminate the candidate types that do not fit a batch of strings, ignoring strings that mean NULL."""
        if not self._candidates:
            return
        probe = texts[:_PROBED_VALUES]
        are_distinct = len(pc.unique(probe)) > _DISTINCT_SHARE * len(probe)
        values = (texts if are_distinct else pc.unique(texts)).drop_null()
        is_missing = pc.is_in(pc.ascii_lower(pc.utf8_trim_whitespace(values)), pa.array(MISSING_WORDS, pa.string()))
        self.missing_words.update(pc.unique(values.filter(is_missing)).to_pylist())
        values = values.filter(pc.invert(is_missing))
        if len(values):
            self.example = self.example or values[0].as_py()
            self._narrow(values[:_FIRST_VALUES])
            if len(values) > _FIRST_VALUES:
                self._narrow(values)

    def _narrow(self, values: pa.Array) -> None:
        """Eliminate the candidates that do not fit the values, and record the examples and digit counts that `decide`
        needs.
        """
        odd: dict[DataType, pa.Array] = {}
        for kind in dict.fromkeys(candidate.type for candidate in self._candidates):
            # Each pattern accepts every value that the narrower type's pattern accepts.
            narrower = {DOUBLE: BIGINT, TIMESTAMP: DATE, TIMESTAMPTZ: TIMESTAMP}.get(kind, kind)
            odd[kind] = (
                odd[narrower] if narrower in odd and not len(odd[narrower]) else _non_matching_values(values, kind)
            )
        if DOUBLE in odd:
            self._record_example("point", odd.get(BIGINT, values), r"\.")
            if self._are_addresses:
                self._are_addresses = pc.all(pc.match_substring_regex(values, _ADDRESS)).as_py()
            self._record_example("comma", odd[DOUBLE], "[,\uff0c]")
        normalized = {
            candidate: _normalize_values(candidate, values, odd[candidate.type]) for candidate in self._candidates
        }
        self._candidates = [candidate for candidate in self._candidates if normalized[candidate] is not None]
        unchanged = [
            candidate.choice
            for candidate in self._candidates
            if candidate.type == DOUBLE and normalized[candidate] is values
        ]
        if unchanged:
            self._record_digits(values, unchanged)
        for candidate_type in self._candidates:
            if candidate_type.type == DOUBLE and candidate_type.choice not in unchanged:
                self._record_digits(normalized[candidate_type], [candidate_type.choice])
        if any(candidate.type == TIMESTAMPTZ for candidate in self._candidates):
            unusual = odd[TIMESTAMPTZ]
            if pc.any(pc.match_substring(values, ".")).as_py() or len(unusual):
                self._record_example("microseconds", values, MILLIS.finer_pattern)
                if "microseconds" in self._samples:
                    self._record_example("nanoseconds", values, MICROS.finer_pattern)
            self._record_example("short year", unusual, SHORT_YEAR)
            self._record_example("week", unusual, WEEK)
            self._is_iso &= pc.all(pc.match_substring_regex(unusual, _OTHER_ISO)).as_py() is not False

    def _record_example(self, sort: str, values: pa.Array, pattern: str) -> None:
        """Remember the first value that matches ``pattern`` as the example of a category, unless it already has one."""
        if sort not in self._samples and len(found := values.filter(pc.match_substring_regex(values, pattern))):
            self._samples[sort] = found[0].as_py()

    def _record_digits(self, numbers: pa.Array, choices: list[str | None]) -> None:
        """Record the digit counts of the numbers for each of the decimal separators in ``choices``."""
        digits = count_digits(numbers)
        for choice in choices:
            self._digits[choice] = digits.merge(self._digits.get(choice, digits))
        if not self._too_long.issuperset(choices) and loses_digits(numbers):
            self._too_long.update(choices)

    def decide(self) -> InferredType:
        """Choose the narrowest type that preserves every value. A column with ambiguous values remains text."""
        if self.example is None or not self._candidates or "week" in self._samples:
            return InferredType()
        # For each choice, the first candidate is the narrowest.
        types = {candidate.choice: candidate.type for candidate in reversed(self._candidates)}
        if self._candidates[0].type == BOOLEAN:
            return InferredType(BOOLEAN)
        return self._decide_number(types) if self._candidates[0].type.is_numeric else self._decide_time(types)

    def _decide_number(self, types: dict[str | None, DataType]) -> InferredType:
        """Choose a number type and decimal separator from the candidates, or text if they are ambiguous."""
        is_stated, warning = "decimal_separator" in self._stated, ""
        choice = None if None in types else next(iter(types))
        if choice is None and "," in types and "point" in self._samples:
            warning = (
                f"has values like `{self._samples['point']}`, which are read as fractions; "
                "say decimal_separator => ',' if the point groups thousands, or '.' if it does not"
            )
        elif choice is not None and not is_stated and (len(types) > 1 or self._are_addresses):
            example = self._samples.get("comma") or self._samples.get("point", self.example)
            return InferredType(warning=_ambiguity_warning(example, f"decimal_separator => {_format_choices(types)}"))
        elif choice == "," and not is_stated and self.is_comma_separated and "comma" in self._samples:
            warning = (
                f"has values like `{self._samples['comma']}`, which are read with a decimal comma; "
                "say decimal_separator => ',' if that is right, or name the type text in types"
            )
        kind = types[choice]
        if kind == DOUBLE:
            digits = self._digits[choice]
            if not self.has_fractions and digits.whole > SAFE_DIGITS_MAX and choice in self._too_long:
                kind = TEXT
            elif choice in self._too_long and (kind := digits.choose_type()) == TEXT:
                warning = "has numbers with too many digits and is read as text; name a type in types to round them"
        return InferredType(kind, decimal_separator=None if is_stated else choice, warning=warning)

    def _decide_time(self, types: dict[str | None, DataType]) -> InferredType:
        """Choose a date or timestamp type and date order from the candidates, or text if none is safe."""
        is_stated = "date_order" in self._stated
        choice = None if None in types else next(iter(types))
        is_open = choice is not None and not is_stated
        stays_text = InferredType(
            warning=_ambiguity_warning(self.example, f"date_order => {_format_choices(types)}") if is_open else ""
        )
        if is_open and (len(types) > 1 or "short year" in self._samples):
            return stays_text
        order = choice if is_open else None
        if self._takes_iso_only and (self.missing_words or not self._is_iso):
            return stays_text._replace(date_order=order)
        if "nanoseconds" in self._samples:
            warning = (
                f"has values like `{self._samples['nanoseconds']}`, finer than microseconds, and is read as text; name "
                f"the type {'timestamp' if types[choice] == TIMESTAMP else 'timestamptz'}(6) in types to round them, "
                "or name the column in time_field"
            )
            return InferredType(date_order=order, warning=warning)
        kind = with_micros(types[choice]) if "microseconds" in self._samples else types[choice]
        return InferredType(kind, date_order=order)


def _ambiguity_warning(example: str | None, advice: str) -> str:
    """Return the warning for a column that is read as text because its values are ambiguous."""
    return f"has values like `{example}` and is read as text; say {advice}"


def _format_choices(types: Mapping[str | None, DataType]) -> str:
    """Format the remaining option values as "'a' or 'b'" for a warning."""
    return " or ".join(f"'{choice}'" for choice in reversed(list(types)))


def _non_matching_values(values: pa.Array, kind: DataType) -> pa.Array:
    """Return the values that do not match the type's pattern, or all values if a matching one is out of the type's
    range.
    """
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


def _normalize_values(candidate: TypeCandidate, values: pa.Array, odd: pa.Array) -> pa.Array | None:
    """Return the values normalized to SQL notation, in any order, or None if the candidate does not fit them.

    ``odd`` are the values that need normalizing. If there are none, the result is ``values`` itself.
    """
    if candidate.choice == ",":
        odd = pa.concat_arrays([odd, values.filter(pc.match_substring(values, "."))])
    if not len(odd):
        return values
    texts = [to_half_width(text).strip() for text in pc.unique(odd).to_pylist()]
    if candidate.type.is_numeric:
        texts = list(map(make_number_normalizer(texts, candidate.choice, is_integer=False), texts))
    elif candidate.type != BOOLEAN:
        texts = list(map(make_date_normalizer((), candidate.choice), texts))
    if re.fullmatch(_PATTERNS[candidate.type], texts[0]) is None:
        return None
    normalized = pa.array(texts, pa.string())
    if len(_non_matching_values(normalized, candidate.type)):
        return None
    return pa.concat_arrays([normalized, values.filter(pc.invert(pc.is_in(values, odd)))])
