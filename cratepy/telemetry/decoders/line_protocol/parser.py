"""Parses InfluxDB's line protocol into arrays, with one pass over the body for each kind of separator.

    cpu,host=a,region=eu usage=0.5,cores=8i,state="idle" 1767225600000000000
    └──── series key ──┘ └─────────── fields ──────────┘ └──── timestamp ──┘

Outside strings, a backslash escapes the comma, space or equals sign after it, and is otherwise an ordinary character,
as in InfluxDB 1 and 2. Inside a string it escapes a quote or a backslash, and a string may span lines. Unlike InfluxDB,
this parser accepts CRLF, NaN and infinities. Source: InfluxDB's "Line protocol reference".

QuestDB's dialect differs in three ways. A backslash escapes any character, also a newline or another backslash. A field
may be a time, in microseconds with the suffix ``t`` or in nanoseconds with ``n``. And lines without a timestamp are
different rows, so they get consecutive nanoseconds. Source: the ``Buffer`` of the client library questdb-rs.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Sequence
from enum import IntEnum
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import BodyTooLarge
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc

#: The separators of one kind in a request, each of which takes about 100 bytes.
INGEST_SEPARATORS_MAX: Final = 4_000_000

_NEWLINE, _SPACE, _COMMA, _EQUALS, _QUOTE, _BACKSLASH, _HASH = b'\n ,="\\#'
_IS_BLANK: Final = np.isin(np.arange(256), list(b" \t\r"))
_AFTER_STRING: Final = list(b", \t\r\n")
_TRUE: Final = (b"t", b"T", b"true", b"True", b"TRUE")
_FALSE: Final = (b"f", b"F", b"false", b"False", b"FALSE")
_INTEGER: Final = re.compile(rb"(-?)0*(\d{1,20})")
_FLOAT: Final = re.compile(rb"[+-]?(?:\d+(?:\.\d*)?|\.\d+)(?:[eE][+-]?\d+)?")
_NOT_FINITE: Final = r"(?i)^[+-]?(nan|inf|infinity)$"
#: Without a precision, InfluxDB 3 reads a timestamp below each of these as seconds, milliseconds and microseconds.
GUESS_BOUNDS: Final = (5 * 10**9, 5 * 10**12, 5 * 10**15)
GUESSED_UNITS_NS: Final = (10**9, 10**6, 10**3, 1)


class FieldKind(IntEnum):
    """The type of a field's value."""

    FLOAT = 0
    INTEGER = 1
    UNSIGNED = 2
    STRING = 3
    BOOLEAN = 4
    TIME = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class Points:
    """The lines of a body, without blank lines and comments, and the fields of all of them in order."""

    #: For each line: its number, counted from 1, its series key as it was written, and its time in nanoseconds.
    numbers: np.ndarray
    series: pa.DictionaryArray
    times: np.ndarray
    #: The byte positions at which each line starts and ends.
    starts: np.ndarray
    ends: np.ndarray
    #: For each field: the index of its line, its key as it was written, its kind, and its index in that kind's values.
    field_lines: np.ndarray
    keys: pa.DictionaryArray
    kinds: np.ndarray
    value_indexes: np.ndarray
    values: dict[FieldKind, pa.Array]
    #: The indexes of malformed lines, with the reason. A line may be listed more than once.
    faults: list[tuple[np.ndarray, str]]


def parse_points(body: bytes, *, unit_ns: int | None, now_ns: int, is_questdb: bool = False) -> Points:
    """Parse a body. Timestamps count units of ``unit_ns``, or of a guessed size, and default to ``now_ns``.

    Raises BodyTooLarge if the body has too many separators.
    """
    text = _Text(body, is_questdb=is_questdb)
    lines = text.find_lines(text.newlines)
    strings = text.find_strings(lines)
    if len(strings):
        lines = text.find_lines(_outside(text.newlines, strings))
    lines = lines.take(np.flatnonzero(lines.is_point))
    fields_start = np.minimum(text.skip_blanks(lines.series_end), lines.end)
    fields_end = np.minimum(_next(_outside(text.spaces, strings), fields_start), lines.end)
    commas, equals = text.find_within(fields_start, fields_end, (_COMMA, _EQUALS))
    field_lines, starts, ends = _split(_outside(commas, strings), fields_start, fields_end)
    if len(equals) != len(starts) or not ((starts <= equals) & (equals < ends)).all():
        equals = np.minimum(_next(equals, starts), ends)  # Some field has no equals sign, or more than one.
    kinds, value_indexes, values, is_valid = _parse_values(text, np.minimum(equals + 1, ends), ends, strings)
    invalid = np.flatnonzero(~is_valid)
    has_time = np.flatnonzero(fields_end < lines.end)
    times = np.full(len(fields_end), now_ns)
    if is_questdb:
        times += np.arange(len(times))
    times[has_time], is_time = _parse_times(text, text.skip_blanks(fields_end[has_time]), lines.end[has_time], unit_ns)
    return Points(
        numbers=np.searchsorted(text.newlines, lines.start) + 1,
        series=text.slices(lines.start, lines.series_end).dictionary_encode(),
        times=times,
        starts=lines.start,
        ends=lines.end,
        field_lines=field_lines,
        keys=text.slices(starts, equals).dictionary_encode(),
        kinds=kinds,
        value_indexes=value_indexes,
        values=values,
        faults=[
            (_find_invalid_utf8(body, lines), "the line is not UTF-8"),
            (np.flatnonzero(fields_start == lines.end), "missing fields"),
            (field_lines[equals == starts], "missing field key"),
            (field_lines[equals + 1 >= ends], "missing field value"),
            *((field_lines[invalid[kinds[invalid] == kind]], f"invalid {kind.name.lower()} value") for kind in values),
            (has_time[~is_time], "invalid timestamp, or a time outside the years 1678 to 2261"),
        ],
    )


@dataclass(frozen=True, slots=True)
class _Lines:
    """The byte positions of lines, without the blanks at their ends."""

    start: np.ndarray
    series_end: np.ndarray
    end: np.ndarray
    #: False for a blank line or a comment.
    is_point: np.ndarray

    def take(self, indexes: np.ndarray) -> _Lines:
        """Return the lines at the given indexes."""
        return _Lines(self.start[indexes], self.series_end[indexes], self.end[indexes], self.is_point[indexes])


class _Text:
    """The bytes of a body with a final newline, and the ascending positions of its separators."""

    def __init__(self, body: bytes, *, is_questdb: bool) -> None:
        self.is_questdb = is_questdb
        self._body, self._buffer = body, pa.py_buffer(body + b"\n")
        self.data = data = np.frombuffer(self._buffer, np.uint8)
        self._has_backslashes = b"\\" in body
        controls = _positions(data <= _SPACE)
        found = data[controls]
        self.newlines = controls[found == _NEWLINE]
        if is_questdb:
            self.newlines = np.append(self._drop_escaped(self.newlines[:-1]), len(body))
        self._blanks = controls[_IS_BLANK.take(found)]
        self.spaces = self._drop_escaped(controls[found == _SPACE])
        if len(self.newlines) > limits.INGEST_LINES_MAX + 2:
            raise BodyTooLarge(f"The body has more than {limits.INGEST_LINES_MAX:,} lines. Send smaller batches.")
        if len(body) > INGEST_SEPARATORS_MAX:  # The separators of tags count too, though they are found later.
            _check_count(data == _COMMA)
            _check_count(data == _EQUALS)

    def find_within(self, starts: np.ndarray, ends: np.ndarray, wanted: Sequence[int]) -> Iterator[np.ndarray]:
        """Yield the positions of each wanted byte that lie in the given ranges and do not follow a backslash."""
        _, bounds, contents = self.slices(starts, ends).buffers()
        offsets = np.frombuffer(bounds, np.int32, len(starts) + 1)
        data = np.frombuffer(contents, np.uint8, offsets[-1])
        for byte in wanted:
            found = _positions(data == byte)
            found += np.repeat(starts - offsets[:-1], np.diff(np.searchsorted(found, offsets)))
            yield self._drop_escaped(found)

    def _drop_escaped(self, positions: np.ndarray) -> np.ndarray:
        if not self._has_backslashes:
            return positions
        if self.is_questdb:
            return positions[
                _run_lengths(_positions(self.data == _BACKSLASH), positions - 1, is_forward=False) % 2 == 0
            ]
        return positions[self.data[positions - 1] != _BACKSLASH]

    def skip_blanks(self, positions: np.ndarray) -> np.ndarray:
        """Return, for each position, the first one from there on that holds no blank."""
        return positions + self._count_blanks(positions, step=1)

    def _count_blanks(self, positions: np.ndarray, *, step: int) -> np.ndarray:
        """Return the number of consecutive blanks from each position on, or with a step of -1 from it backwards."""
        counts: np.ndarray = _IS_BLANK.take(self.data.take(positions)).astype(np.int64)
        several = np.flatnonzero(_IS_BLANK.take(self.data.take(positions + step * counts)))
        if len(several):
            counts[several] = _run_lengths(self._blanks, positions[several], is_forward=step > 0)
        return counts

    def find_lines(self, newlines: np.ndarray) -> _Lines:
        """Return the lines that end at these newlines."""
        start = self.skip_blanks(np.concatenate(([0], newlines[:-1] + 1)))
        end = np.maximum(newlines - self._count_blanks(newlines - 1, step=-1), start)
        is_point = (start < end) & (self.data[start] != _HASH)
        return _Lines(start, np.minimum(_next(self.spaces, start), end), end, is_point)

    def find_strings(self, lines: _Lines) -> np.ndarray:
        """Return the positions of the opening and the closing quote of each string, given the physical lines.

        A string starts after an equals sign among the fields, and ends at the next quote if a separator follows that.
        """
        if _QUOTE not in self._body:
            return np.arange(0)
        data, quotes = self.data, _positions(self.data == _QUOTE)
        quotes = quotes[_run_lengths(_positions(data == _BACKSLASH), quotes - 1, is_forward=False) % 2 == 0]
        opening, closing = quotes[:-1], quotes[1:]
        may_open = (data[opening - 1] == _EQUALS) & (data[opening - 2] != _BACKSLASH)
        may_be_string = may_open & np.isin(data[closing + 1], _AFTER_STRING)
        opening, closing = opening[may_be_string], closing[may_be_string]
        first_line = np.asarray(np.searchsorted(self.newlines, opening))
        last_line = np.asarray(np.searchsorted(self.newlines, closing))
        is_in_fields = lines.is_point[first_line] & (opening > lines.series_end[first_line])
        is_string = is_in_fields & (opening != np.roll(closing, 1))
        # The rare others depend on the string before them: its closing quote opens nothing, and its last line goes on
        # with fields.
        for index in np.flatnonzero(~is_string).tolist():
            before = next((other for other in (index - 1, index - 2) if other >= 0 and is_string[other]), None)
            if before is None:
                is_string[index] = is_in_fields[index]
            elif opening[index] != closing[before]:
                is_string[index] = is_in_fields[index] or first_line[index] == last_line[before]
        return np.stack((opening[is_string], closing[is_string]), axis=1).ravel()

    def slices(self, starts: np.ndarray, ends: np.ndarray) -> pa.BinaryArray:
        """Return the bytes of ascending ranges that do not overlap."""
        offsets: np.ndarray = np.zeros(2 * len(starts) + 1, np.int32)
        offsets[1::2], offsets[2::2] = starts, ends
        with_gaps = pa.Array.from_buffers(pa.binary(), 2 * len(starts), [None, pa.py_buffer(offsets), self._buffer])
        return pc.take(with_gaps, np.arange(1, 2 * len(starts), 2, dtype=np.int32), boundscheck=False)


def _positions(is_found: np.ndarray) -> np.ndarray:
    """Return the positions at which a mask is true. Raises BodyTooLarge if they would take too much memory."""
    _check_count(is_found)
    return np.flatnonzero(is_found)


def _check_count(is_found: np.ndarray) -> None:
    """Raise BodyTooLarge if a mask of separators has too many."""
    if len(is_found) > INGEST_SEPARATORS_MAX and np.count_nonzero(is_found) > INGEST_SEPARATORS_MAX:
        raise BodyTooLarge("The body has too many fields, tags or words. Send smaller batches.")


def _next(separators: np.ndarray, positions: np.ndarray) -> np.ndarray:
    """Return the first separator at or after each position, or a position beyond any body if there is none."""
    return np.append(separators, np.iinfo(np.int32).max)[np.searchsorted(separators, positions)]


def _outside(positions: np.ndarray, strings: np.ndarray) -> np.ndarray:
    """Return the positions that are not between the quotes of a string."""
    return positions[np.searchsorted(strings, positions) % 2 == 0] if len(strings) else positions


def _run_lengths(members: np.ndarray, positions: np.ndarray, *, is_forward: bool) -> np.ndarray:
    """Return how many consecutive positions are among ``members``, from each position on, or from it backwards."""
    lengths = np.zeros_like(positions)
    indexes = np.asarray(np.searchsorted(members, positions))
    inside = np.flatnonzero(np.append(members, -2)[indexes] == positions)
    indexes = indexes[inside]
    runs = members - np.arange(len(members))  # It is the same for all members of a run.
    if is_forward:
        lengths[inside] = np.searchsorted(runs, runs[indexes], side="right") - indexes
    else:
        lengths[inside] = indexes - np.searchsorted(runs, runs[indexes]) + 1
    return lengths


def _split(commas: np.ndarray, starts: np.ndarray, ends: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Split ranges at commas, which all lie in them. Return the index of the range, start and end of each part."""
    first_comma, end_comma = np.searchsorted(commas, starts), np.searchsorted(commas, ends)
    ranges = np.arange(len(starts))
    is_inner: np.ndarray = np.ones(len(commas) + len(starts), bool)
    is_inner[end_comma + ranges] = False
    part_starts: np.ndarray = np.empty(len(is_inner), np.int64)
    part_ends = np.empty_like(part_starts)
    part_ends[is_inner], part_ends[end_comma + ranges] = commas, ends
    np.add(part_ends[:-1], 1, out=part_starts[1:])
    part_starts[first_comma + ranges] = starts
    return np.repeat(ranges, end_comma - first_comma + 1), part_starts, part_ends


def _parse_values(
    text: _Text, starts: np.ndarray, ends: np.ndarray, strings: np.ndarray
) -> tuple[np.ndarray, np.ndarray, dict[FieldKind, pa.Array], np.ndarray]:
    """Parse the values of fields. Return their kinds, their indexes in the arrays, the arrays, and which are valid."""
    first, last = text.data.take(starts), text.data.take(ends - 1)
    kinds: np.ndarray = np.full(len(starts), FieldKind.FLOAT, np.uint8)
    kinds[last == ord("i")], kinds[last == ord("u")] = FieldKind.INTEGER, FieldKind.UNSIGNED
    if text.is_questdb:
        is_digit = text.data.take(ends - 2, mode="clip") - ord("0") < 10
        kinds[is_digit & ((last == ord("t")) | (last == ord("n")))] = FieldKind.TIME
    kinds[((first | 0x20) == ord("t")) | ((first | 0x20) == ord("f"))] = FieldKind.BOOLEAN
    kinds[first == _QUOTE] = FieldKind.STRING
    kinds[starts == ends] = FieldKind.FLOAT
    indexes: np.ndarray = np.empty(len(starts), np.int32)
    is_valid: np.ndarray = np.empty(len(starts), bool)
    values = {}
    for kind in FieldKind:
        is_chosen = kinds == kind.value
        if not (count := np.count_nonzero(is_chosen)):
            continue
        chosen = slice(None) if count == len(kinds) else np.flatnonzero(is_chosen)
        start, end = starts[chosen], ends[chosen]
        if kind == FieldKind.FLOAT:
            array = _parse_floats(text.slices(start, end))
        elif kind == FieldKind.BOOLEAN:
            array = pc.less(pc.index_in(text.slices(start, end), pa.array(_TRUE + _FALSE)), len(_TRUE))
        elif kind == FieldKind.STRING:
            array = _parse_strings(text, start, end, strings)
        elif kind == FieldKind.TIME:
            counts = _parse_integers(text, start, end - 1, pa.int64())
            micros = counts.fill_null(0).to_numpy() // np.where(last[chosen] == ord("n"), 1000, 1)
            array = pa.array(micros, mask=counts.is_null().to_numpy(zero_copy_only=False)).view(
                pa.timestamp("us", "UTC")
            )
        else:
            array = _parse_integers(text, start, end - 1, pa.int64() if kind == FieldKind.INTEGER else pa.uint64())
        values[kind], indexes[chosen] = array, np.arange(count, dtype=np.int32)
        is_valid[chosen] = array.is_valid().to_numpy(zero_copy_only=False) if array.null_count else True
    return kinds, indexes, values, is_valid


def _parse_floats(texts: pa.BinaryArray) -> pa.Array:
    """Parse floats, with NULL for what is none or is too large."""
    try:
        numbers = texts.cast(pa.float64())
    except pa.ArrowInvalid:
        is_number = pc.match_substring_regex(texts, f"^{_FLOAT.pattern.decode()}$|{_NOT_FINITE}")
        numbers = pc.if_else(is_number, texts, None).cast(pa.float64())
    is_finite = pc.is_finite(numbers)
    if not is_finite.false_count:
        return numbers
    return pc.if_else(pc.or_(is_finite, pc.match_substring_regex(texts, _NOT_FINITE)), numbers, None)


def _parse_integers(text: _Text, starts: np.ndarray, ends: np.ndarray, arrow_type: pa.DataType) -> pa.Array:
    """Parse decimal integers, with NULL for what is none or is out of the type's range."""
    texts, second = text.slices(starts, ends), text.data.take(starts + 1, mode="clip")
    if not ((second | 0x20) == ord("x")).any():  # Arrow also reads hexadecimal numbers.
        with contextlib.suppress(pa.ArrowInvalid):
            return texts.cast(arrow_type)
    is_signed = pa.types.is_signed_integer(arrow_type)
    allowed = range(-(2**63), 2**63) if is_signed else range(2**64)
    matches = map(_INTEGER.fullmatch, texts.to_pylist())
    numbers = (int(found[1] + found[2]) if found and (is_signed or not found[1]) else None for found in matches)
    return pa.array([number if number is not None and number in allowed else None for number in numbers], arrow_type)


def _parse_strings(text: _Text, starts: np.ndarray, ends: np.ndarray, strings: np.ndarray) -> pa.Array:
    """Return the contents of quoted values, with NULL for a value that is not exactly one string.

    The bytes are not checked to be UTF-8.
    """
    is_string = (_next(strings[::2], starts) == starts) & (_next(strings[1::2], starts) == ends - 1)
    contents = text.slices(starts + is_string, ends - is_string)
    if pc.match_substring(contents, b"\\").true_count:
        contents = pc.replace_substring_regex(contents, rb"(?s)\\(.)" if text.is_questdb else rb'\\(["\\])', rb"\1")
    return pc.if_else(pa.array(is_string), contents, None).view(pa.string())


def _parse_times(text: _Text, starts: np.ndarray, ends: np.ndarray, unit_ns: int | None) -> tuple[np.ndarray, ...]:
    """Parse timestamps. Return them in nanoseconds, and which of them are valid."""
    parsed = _parse_integers(text, starts, ends, pa.int64())
    counts = parsed.fill_null(0).to_numpy()
    units = unit_ns or np.take(
        GUESSED_UNITS_NS, np.searchsorted(GUESS_BOUNDS, np.abs(counts.astype(float)), side="right")
    )
    largest = (2**63 - 1) // units
    is_valid = parsed.is_valid().to_numpy(zero_copy_only=False) & (counts <= largest) & (counts >= -largest)
    return np.where(is_valid, counts, 0) * units, is_valid


def _find_invalid_utf8(body: bytes, lines: _Lines) -> np.ndarray:
    """Return the indexes of the lines that are not UTF-8."""
    bounds = () if is_utf8(body) else zip(lines.start.tolist(), lines.end.tolist(), strict=True)
    return np.flatnonzero([not is_utf8(body[start:end]) for start, end in bounds])


def is_utf8(data: bytes) -> bool:
    """Return True if the bytes are valid UTF-8."""
    try:
        return data.isascii() or bool(data.decode())
    except UnicodeDecodeError:
        return False
