"""Reads and writes values of ``tsvector``, which list the lexemes of a text with their positions.

A value is the string that PostgreSQL prints, such as ``'cat':3 'fat':2A,4``. Its lexemes are sorted, so equal vectors
have equal strings. A search looks its few lexemes up in that string, and never parses the others.
"""

from __future__ import annotations

import re
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Mapping
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.errors import TextSearchLimit
from cratepy.resources.work_budget import spend_work
from cratepy.resources.working_memory import WorkingMemory
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types import lazy_compute as pc
from cratepy.types.parsing import Unparsable

#: PostgreSQL's limits. Its binary format has 14 bits for a position, and later positions count as the last one.
POSITION_MAX: Final = 16_383
LEXEME_POSITIONS_MAX: Final = 256
LEXEME_BYTES_MAX: Final = 2_046
#: The bytes of a vector's lexemes, and two for each position and for each list of them.
VECTOR_BYTES_MAX: Final = 1_048_575
#: The longest text or binary form that is read as a vector. The canonical string of the largest vector is shorter.
VECTOR_CHARS_MAX: Final = 4 * (VECTOR_BYTES_MAX + 1)
#: The memory of Python's objects for a lexeme and for a position of a parsed vector.
LEXEME_OBJECT_BYTES: Final = 300
_POSITION_OBJECT_BYTES: Final = 60
#: The letter of each weight, from the lowest, which is the default and is not printed.
WEIGHT_LETTERS: Final = "DCBA"
#: The rough time in nanoseconds for parsing a character of a vector or a query.
PARSED_CHARACTER_NS: Final = 200
#: After so many searches in a vector's string, or so many finds of one search, parsing it whole costs little more.
_TEXT_SEARCHES_MAX: Final = 128
_SEARCHED_ENTRIES_MAX: Final = 64

#: The weight at each position of a lexeme, as an index of ``WEIGHT_LETTERS``. A stripped lexeme has none.
Positions = dict[int, int]

#: Matches a lexeme in quotes. Within them, a quote is doubled or follows a backslash.
QUOTED_LEXEME: Final = r"'(?>[^'\\]++|''|\\.)++'"
#: Matches a lexeme with or without quotes, and its list of positions if it has one.
_ENTRY: Final = re.compile(
    rf"\s*+({QUOTED_LEXEME}|(?!')(?:[^\s\\]|\\.)(?>[^\s:\\]++|\\.)*+)"
    r"(?::([0-9]++[a-dA-D*]?(?>,[0-9]++[a-dA-D*]?)*+)(?!\S)|(?!:))",
    re.DOTALL,
)
#: Matches a piece of a list of positions, which may have millions as a client writes it.
_SOME_POSITIONS: Final = re.compile(rf"[^,]++(?:,[^,]++){{0,{LEXEME_POSITIONS_MAX}}}+")
_QUOTED: Final = re.compile(QUOTED_LEXEME, re.DOTALL)
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_ESCAPE_IN_QUOTES: Final = re.compile(r"[\\'](.)", re.DOTALL)
_WEIGHTS: Final = {"A": 3, "a": 3, "*": 3, "B": 2, "b": 2, "C": 1, "c": 1, "D": 0, "d": 0}
_SUFFIXES: Final = ("", "C", "B", "A")
#: In the binary format, the weight has the two bits above those of the position.
_WEIGHT_SHIFT: Final = 14


def parse_vector(text: str) -> str:
    """Return the canonical string of a vector. Raises Unparsable or a CrateError."""
    _check_input_length(len(text))
    return format_vector(read_vector(text))


def read_vector(text: str) -> dict[str, Positions]:
    """Return the positions of each lexeme of a vector as a client writes it. Raises Unparsable."""
    spend_work(PARSED_CHARACTER_NS * len(text))
    lexemes: dict[str, Positions] = {}
    memory, at = WorkingMemory("a tsvector"), 0
    while entry := _ENTRY.match(text, at):
        if len(entry[1]) > 2 * LEXEME_BYTES_MAX + 2:  # It is too long even if each character is escaped.
            raise Unparsable(text)
        positions = find_or_add_lexeme(lexemes, unquote_lexeme(entry[1]), memory)
        if listed := entry[2]:
            for piece in (listed,) if len(listed) < LEXEME_POSITIONS_MAX else _SOME_POSITIONS.findall(listed):
                _add_read_positions(positions, _read_positions(piece), memory)
        at = entry.end()
    if text[at:].strip():
        raise Unparsable(text)
    return lexemes


def format_vector(lexemes: Mapping[str, Positions]) -> str:
    """Return the canonical string of some lexemes. Raises TextSearchLimit."""
    check_vector_size(len(lexemes))  # Millions would take long to sort.
    entries, size = [], 0
    for lexeme in sorted(lexemes):
        end_if_abandoned()
        positions = lexemes[lexeme]
        kept = sorted(positions)[:LEXEME_POSITIONS_MAX]
        size += len(lexeme.encode()) + (2 + 2 * len(kept) if kept else 0)
        check_vector_size(size)
        listed = ",".join([f"{position}{_SUFFIXES[positions[position]]}" for position in kept])
        entries.append(f"{quote_lexeme(lexeme)}:{listed}" if listed else quote_lexeme(lexeme))
    return " ".join(entries)


def check_vector_size(size: int) -> None:
    """Raise TextSearchLimit if a vector has more bytes than PostgreSQL allows."""
    if size > VECTOR_BYTES_MAX:
        raise TextSearchLimit(f"string is too long for tsvector (max {VECTOR_BYTES_MAX} bytes)")


def _check_input_length(length: int) -> None:
    if length > VECTOR_CHARS_MAX:
        raise TextSearchLimit(f"string is too long for tsvector ({length} characters, max {VECTOR_CHARS_MAX})")


def find_or_add_lexeme(lexemes: dict[str, Positions], lexeme: str, memory: WorkingMemory) -> Positions:
    """Return the positions of a lexeme, which is added without any if it is new. Raises Unparsable."""
    if (positions := lexemes.get(lexeme)) is not None:
        end_if_abandoned()
        return positions
    memory.add(LEXEME_OBJECT_BYTES + len(lexeme))
    return lexemes.setdefault(check_lexeme(lexeme), {})


def _add_read_positions(positions: Positions, added: Iterable[tuple[int, int]], memory: WorkingMemory) -> None:
    before = len(positions)
    add_positions(positions, added)
    memory.add(_POSITION_OBJECT_BYTES * (len(positions) - before))


def add_positions(positions: Positions, added: Iterable[tuple[int, int]]) -> None:
    """Add positions with their weights. A position that occurs twice keeps the higher weight."""
    for given, weight in added:
        position = min(given, POSITION_MAX)
        positions[position] = max(weight, positions.get(position, 0))


class VectorEntries:
    """Finds the entries of a canonical vector.

    A few lexemes are sought in the string. Each search reads all of it, so for many the vector is parsed instead.
    """

    __slots__ = ("_lexemes", "_positions", "_searches", "_vector")

    def __init__(self, vector: str) -> None:
        self._vector, self._searches = vector, 0
        self._positions: dict[str, Positions] | None = None
        self._lexemes: list[str] = []

    def find(self, lexeme: str, *, is_prefix: bool) -> list[tuple[str, Positions]]:
        """Return the lexemes that equal a lexeme or begin with it, with their positions."""
        if self._positions is None:
            self._searches += 1
            can_search = self._searches <= _TEXT_SEARCHES_MAX and can_find_as_text(lexeme)
            if can_search and (found := _search_entries(self._vector, lexeme, is_prefix=is_prefix)) is not None:
                return found
            self._positions = read_vector(self._vector)
            self._lexemes = sorted(self._positions)
        if not is_prefix:
            return [(lexeme, self._positions[lexeme])] if lexeme in self._positions else []
        first = bisect_left(self._lexemes, lexeme)
        end = bisect_right(self._lexemes, lexeme, first, key=lambda known: known[: len(lexeme)])
        return [(known, self._positions[known]) for known in self._lexemes[first:end]]


def _search_entries(vector: str, lexeme: str, *, is_prefix: bool) -> list[tuple[str, Positions]] | None:
    """Return the entries of a lexeme or a prefix without parsing the others, or None if there are too many."""
    spend_work(len(vector))
    quoted = quote_lexeme(lexeme)
    sought = quoted[:-1] if is_prefix else quoted
    found: list[tuple[str, Positions]] = []
    at = vector.find(sought)
    for _ in range(_SEARCHED_ENTRIES_MAX):
        if at < 0:
            return found
        # Only a match at the beginning of an entry counts.
        if (at == 0 or vector[at - 1] == " ") and (entry := _ENTRY.match(vector, at)):
            if is_prefix or entry[1] == quoted:
                found.append((unquote_lexeme(entry[1]), dict(_read_positions(entry[2]))))
        at = vector.find(sought, at + 1)
    return None


def count_entries(vector: str) -> tuple[int, int]:
    """Return the number of lexemes in a canonical vector, and that of its positions. A stripped lexeme has one."""
    spend_work(10 * len(vector))
    # Removing the lexemes counts them, and leaves the lists of positions. Each comma there adds a position.
    positions, lexemes = _QUOTED.subn("", vector)
    return lexemes, lexemes + positions.count(",")


def can_find_as_text(lexeme: str) -> bool:
    """Return True if a space, a quote and this lexeme can occur in a canonical vector only where an entry begins.

    Any other quote ends a lexeme or is doubled, so a space, a colon or a quote follows it.
    """
    return lexeme[0] not in " :'"


def list_lexemes(vectors: pa.Array) -> pa.Array:
    """Return the list of lexemes of each canonical vector in a ``string`` array. That of NULL is empty."""
    vectors = vectors.fill_null("")
    spend_work(10 * vectors.nbytes)
    has_escapes = pc.match_substring_regex(vectors, r"''|\\")
    pieces = pc.split_pattern(pc.if_else(has_escapes, "", vectors), "'")
    # Without escapes, every second piece of a vector is a lexeme.
    rows = pc.list_parent_indices(pieces).to_numpy()
    places = np.flatnonzero((np.arange(len(rows)) - pieces.offsets.to_numpy()[rows]) % 2)
    lexemes, rows = pieces.values.take(places), rows[places]
    if has_escapes.true_count:
        # The vectors with escapes are parsed one by one, and their lexemes are merged in by row.
        others = pa.array([list(read_vector(vector)) for vector in vectors.filter(has_escapes).to_pylist()])
        other_rows = pc.indices_nonzero(has_escapes).take(pc.list_parent_indices(others))
        rows = np.concatenate([rows, other_rows.to_numpy().astype(rows.dtype)])
        order = rows.argsort(kind="stable")
        lexemes, rows = pa.concat_arrays([lexemes, others.values]).take(order), rows[order]
    return pa.ListArray.from_arrays(rows.searchsorted(np.arange(len(vectors) + 1)).astype(np.int32), lexemes)


def quote_lexeme(lexeme: str) -> str:
    """Return a lexeme in quotes, as vectors and queries print it."""
    return "'" + lexeme.replace("\\", "\\\\").replace("'", "''") + "'"


def unquote_lexeme(written: str) -> str:
    """Return a lexeme without its quotes, if it has any, and without its escapes."""
    if written[0] != "'":
        return _ESCAPE.sub(r"\1", written)
    inner = written[1:-1]
    return _ESCAPE_IN_QUOTES.sub(r"\1", inner) if "'" in inner or "\\" in inner else inner


def check_lexeme(lexeme: str) -> str:
    """Return the lexeme, or raise Unparsable if the binary format could not hold it."""
    if not lexeme or "\0" in lexeme or len(lexeme.encode()) > LEXEME_BYTES_MAX:
        raise Unparsable(lexeme)
    return lexeme


def _read_positions(listed: str | None) -> list[tuple[int, int]]:
    """Return the positions and the weights of a list such as ``2A,4``."""
    items = listed.split(",") if listed else ()
    positions = [(int(item[:-1]), _WEIGHTS[item[-1]]) if item[-1] in _WEIGHTS else (int(item), 0) for item in items]
    if positions and min(positions)[0] == 0:
        raise Unparsable(str(listed))
    return positions


def encode_vector(vector: str) -> bytes:
    """Return a vector in PostgreSQL's binary format."""
    lexemes = read_vector(vector)
    pieces = [struct.pack(">i", len(lexemes))]
    for lexeme, positions in lexemes.items():
        end_if_abandoned()
        numbers = [weight << _WEIGHT_SHIFT | position for position, weight in positions.items()]
        pieces += [lexeme.encode(), b"\0", struct.pack(f">H{len(numbers)}H", len(numbers), *numbers)]
    return b"".join(pieces)


def decode_vector(data: bytes) -> str:
    """Return the vector that is given in PostgreSQL's binary format. Raises ValueError or a CrateError."""
    _check_input_length(len(data))
    spend_work(PARSED_CHARACTER_NS * len(data))
    lexemes: dict[str, Positions] = {}
    memory, at = WorkingMemory("a tsvector"), 4
    try:
        for _ in range(struct.unpack_from(">I", data)[0]):
            end = data.index(b"\0", at)
            (count,) = struct.unpack_from(">H", data, end + 1)
            numbers = struct.unpack_from(f">{count}H", data, end + 3)
            positions = [(number & POSITION_MAX, number >> _WEIGHT_SHIFT) for number in numbers]
            if any(position == 0 for position, _ in positions):
                raise Unparsable("a position of a tsvector is zero")
            _add_read_positions(find_or_add_lexeme(lexemes, data[at:end].decode(), memory), positions, memory)
            at = end + 3 + 2 * count
    except struct.error as error:
        raise Unparsable("a tsvector is incomplete") from error
    if at != len(data):
        raise Unparsable("a tsvector is followed by other bytes")
    return format_vector(lexemes)
