"""Splits the JSON texts of label sets into a column for each label.

A label is a top-level key of an object. Its value is its string, or the JSON text of any other value but null. Compact
objects of strings without escapes, which is what agents write, are cut at their quotes with NumPy. Python parses only
the others.

``split_labels`` turns ``{"job":"a"}`` and ``{"job":"b","env":"x"}`` into the columns ``job`` (rows 0 and 1, with the
values a and b) and ``env`` (row 1, with x).
"""

from __future__ import annotations

from itertools import pairwise
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.storage.segment.json_members import string_buffers
from cratepy.support.records import dataclass
from cratepy.types.fixed_width import view_numbers
from cratepy.types.string_arrays import take_strings, view_strings

_QUOTE, _COLON, _COMMA, _OPEN, _CLOSE, _BACKSLASH = b'":,{}\\'
#: A label has two quotes around its name and two around its value.
_QUOTES: Final = 4


@dataclass(frozen=True, slots=True)
class LabelColumn:
    """The values of one label, and the ascending indexes of the texts that have it."""

    rows: np.ndarray
    values: pa.Array
    #: False if a value is not a string in its object.
    is_text: bool = True


def split_labels(texts: pa.Array) -> dict[str, LabelColumn]:
    """Return the labels of JSON strings by name. A NULL, or JSON that is not an object, has none.

    Of a key that an object repeats, the last occurrence counts. Raises DecodeError or RecursionError for invalid JSON.
    """
    data, offsets = string_buffers(texts)
    rows, quotes, others = _find_flat_labels(data, offsets)
    found = _group_by_name(data, rows, quotes) if len(rows) else {}
    parsed: dict[str, tuple[list[int], list[Any]]] = {}
    for row, text in zip(others.tolist(), take_strings(texts, others).to_pylist(), strict=True):
        for name, value in parse_labels(text).items():
            parsed_rows, values = parsed.setdefault(name, ([], []))
            parsed_rows.append(row)
            values.append(value)
    for name, (parsed_rows, values) in parsed.items():
        label_rows, strings = np.array(parsed_rows), pa.array(list(map(to_label_text, values)), pa.string())
        if name in found:
            label_rows = np.concatenate([found[name].rows, label_rows])
            order = label_rows.argsort()
            label_rows, strings = (
                label_rows[order],
                take_strings(pa.concat_arrays([found[name].values, strings]), order),
            )
        found[name] = LabelColumn(label_rows, strings, all(type(value) is str for value in values))
    return found


def list_label_names(texts: pa.Array) -> set[str]:
    """Return the names of those labels of :func:`split_labels` that have a value other than the empty string."""
    data, offsets = string_buffers(texts)
    rows, quotes, others = _find_flat_labels(data, offsets)
    if len(others) or (quotes[:, 3] - quotes[:, 2] == 1).any():  # An empty value may replace an earlier one.
        labels = split_labels(texts).items()
        return {name for name, label in labels if np.diff(string_buffers(label.values)[1]).any()}
    if not len(rows):
        return set()
    # Each piece begins with its quote.
    pieces = view_strings(data, quotes.ravel())
    return {name[1:] for name in take_strings(pieces, np.arange(0, len(pieces), _QUOTES)).unique().to_pylist()}


def parse_labels(given: Any) -> dict[str, Any]:
    """Return the members of one object, or of its JSON text, that are not null."""
    given = msgspec.json.decode(given) if isinstance(given, str) else given
    return {name: value for name, value in given.items() if value is not None} if isinstance(given, dict) else {}


def to_label_text(value: Any) -> str:
    """Return the value of a label, given that of its member."""
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()


def _find_flat_labels(data: bytes, offsets: np.ndarray) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Return the row and the four quotes of each label of the plain texts, and the rows that need a parser."""
    characters = np.frombuffer(data, np.uint8)
    quotes: np.ndarray = np.flatnonzero(characters == _QUOTE).astype(np.int32)
    counts, lengths = np.diff(quotes.searchsorted(offsets)), np.diff(offsets)
    is_plain = (counts > 0) & (counts % _QUOTES == 0)
    if b"\\" in data:
        is_plain[offsets.searchsorted(np.flatnonzero(characters == _BACKSLASH), side="right") - 1] = False
    if not is_plain.all():
        quotes, counts = quotes[np.repeat(is_plain, counts)], counts * is_plain
    labels = quotes.reshape(-1, _QUOTES)
    rows: np.ndarray = np.repeat(np.arange(len(counts)), counts // _QUOTES)
    if len(rows):
        # Check the characters around the quotes: the text must be exactly {"name":"value","name":"value"}.
        before: np.ndarray = labels[:, 0] - 1
        after: np.ndarray = labels[:, 3] + 1
        is_first: np.ndarray = np.append(True, rows[1:] != rows[:-1])
        is_last: np.ndarray = np.append(is_first[1:], True)
        is_right = (labels[:, 2] == labels[:, 1] + 2) & (characters[labels[:, 1] + 1] == _COLON)
        is_right &= before == np.where(is_first, offsets[rows], np.roll(after, 1))
        is_right &= characters[before] == np.where(is_first, _OPEN, _COMMA)
        is_right &= ~is_last | ((after == offsets[rows + 1] - 1) & (characters.take(after, mode="clip") == _CLOSE))
        if not is_right.all():
            is_plain[rows[~is_right]] = False
            labels, rows = labels[is_plain[rows]], rows[is_plain[rows]]
    return rows, labels, np.flatnonzero(~is_plain & (lengths > 0))


def _group_by_name(data: bytes, rows: np.ndarray, quotes: np.ndarray) -> dict[str, LabelColumn]:
    """Return the columns of the labels that are given by their rows and their quotes."""
    pieces = view_strings(data, (quotes + np.array([1, 0, 1, 0], np.int32)).ravel())
    names = take_strings(pieces, np.arange(0, len(pieces), _QUOTES)).dictionary_encode()
    codes = view_numbers(names.indices).astype(np.min_scalar_type(len(names.dictionary)))
    order = codes.argsort(kind="stable")
    codes, rows = codes[order], rows[order]
    is_last: np.ndarray = np.append((rows[1:] != rows[:-1]) | (codes[1:] != codes[:-1]), True)
    if not is_last.all():
        order, codes, rows = order[is_last], codes[is_last], rows[is_last]
    bounds = pairwise(codes.searchsorted(np.arange(len(names.dictionary) + 1)).tolist())
    return {
        name: LabelColumn(rows[start:end], take_strings(pieces, _QUOTES * order[start:end] + 2))
        for name, (start, end) in zip(names.dictionary.to_pylist(), bounds, strict=True)
    }
