"""Applies the ``standard`` or ``logs`` tokenizer to whole columns, leaving only spaces between the words of a text.

Splitting the result at spaces gives the same words as the tokenizer in :mod:`~cratepy.functions.analysis.tokenizers`,
so the index only needs its fastest tokenizer. With a regular expression per text, building was six times slower.

All bytes are classified at once with numpy, which suffices for ASCII, Latin and Cyrillic letters. Separators are
overwritten in place: ``a=1.5`` becomes ``a 1.5`` for ``standard`` and ``a 1 5`` for ``logs``. Rows with other
characters, isolated underscores or overlong words are called *hard*, and go to ``words.code_points``. Only the few that
it gives back are split one by one.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy.functions.analysis.splitting import Splitter, build_tokenizer, tokenizer_kind
from cratepy.functions.analysis.tokenizers import ESCAPE, TOKEN_CHARS_MAX, blank_colors
from cratepy.functions.analysis.words.code_points import separate_texts
from cratepy.functions.analysis.words.column_spelling import replace_frequent_characters
from cratepy.functions.analysis.words.unspaced import PairTokenizer
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.types.string_arrays import take_strings

#: The classes of bytes. A "mid" mark stays inside a word between two letters (``a:b``), two digits (``1,5``), or both.
_SEPARATOR, _LETTER, _DIGIT, _MID_LETTER, _MID_NUMBER, _MID_BOTH, _JOINER, _HARD = range(8)
_BLANK: Final = 32
#: The number of bytes of text that are processed at a time.
_SLICE_BYTES: Final = 1 << 18
#: With fewer characters in the hard rows, calling NumPy costs more than it saves. With more, it takes too much memory.
_BATCH_CHARS: Final = range(1_000, 4_000_000)


class ColumnTokenizer(NamedTuple):
    """A tokenizer with its tables for ``bytes.translate``, which takes a tenth of the time of numpy's indexing."""

    split: Splitter
    #: True if punctuation may stay within a word, as for ``standard``.
    has_inner_marks: bool
    #: Maps each byte to its character class.
    classes: bytes
    #: Maps separator bytes to a space and leaves all others unchanged.
    blanked: bytes


def build_column_tokenizer(definition: AnalyzerDefinition) -> ColumnTokenizer | None:
    """Return an analyzer's tokenizer for whole columns, or None if it can only split one text at a time."""
    kind, split = tokenizer_kind(definition), build_tokenizer(definition)
    if "max_token_length" in dict(definition.tokenizer_settings) or isinstance(split.tokenize, PairTokenizer):
        return None
    if kind in ("standard", "classic", "logs") or (kind == "thai" and split.is_first_version):
        return _build_tokenizer(split, has_inner_marks=kind != "logs")
    return None


def _build_tokenizer(split: Splitter, *, has_inner_marks: bool) -> ColumnTokenizer:
    """Classify each of the 256 byte values. Without inner marks, all punctuation separates words."""
    classes: np.ndarray = np.full(256, _HARD, dtype=np.uint8)
    for byte in range(128):
        char = chr(byte)
        classes[byte] = _LETTER if char.isalpha() else _DIGIT if char.isdigit() else _SEPARATOR
    for chars, kind in ((":", _MID_LETTER), (",;", _MID_NUMBER), (".'", _MID_BOTH), ("_", _JOINER)):
        for char in chars:
            classes[ord(char)] = kind if has_inner_marks else _SEPARATOR
    if not has_inner_marks:
        classes[ord(ESCAPE)] = _HARD  # It may begin a change of color.
    # Continuation bytes, and the lead bytes of U+00C0-U+017F and U+0400-U+047F. All are letters except U+00D7 and
    # U+00F7.
    classes[0x80:0xC0] = _LETTER
    classes[[0xC3, 0xC4, 0xC5, 0xD0, 0xD1]] = _LETTER
    blanked = np.where(classes == _SEPARATOR, _BLANK, np.arange(256)).astype(np.uint8)
    return ColumnTokenizer(split, has_inner_marks, classes.tobytes(), blanked.tobytes())


def separate_column_words(array: pa.Array, tokenizer: ColumnTokenizer) -> list[str | None]:
    """Return each text of a ``string`` array with its words separated by spaces. NULL stays None."""
    assert array.type == pa.string()
    rows = len(array)
    if rows == 0:
        return []
    offsets: np.ndarray = np.frombuffer(array.buffers()[1], dtype=np.int32)[array.offset : array.offset + rows + 1]
    size = int(offsets[-1]) - int(offsets[0])
    if size == 0:
        return [None if text is None else "" for text in array.to_pylist()]
    # Work in slices that fit in the CPU cache, because each is traversed ten times.
    step = max(1, rows * _SLICE_BYTES // size)
    texts: list[str | None] = []
    for first in range(0, rows, step):
        texts.extend(_separate_slice(array.slice(first, step), offsets[first : first + step + 1], tokenizer))
    return texts


def _separate_slice(array: pa.Array, offsets: np.ndarray, tokenizer: ColumnTokenizer) -> list[str | None]:
    """Return each string of the array with its words separated only by spaces, and None for NULL."""
    rows = len(array)
    validity, _, data_buffer = array.buffers()
    content = memoryview(data_buffer)[int(offsets[0]) : int(offsets[-1])].tobytes()
    if not content:
        return [None if text is None else "" for text in array.to_pylist()]
    if (
        not content.isascii()
        and (plain := replace_frequent_characters(array, content, tokenizer.split.respell)) is not array
    ):
        offsets = np.frombuffer(plain.buffers()[1], dtype=np.int32)[plain.offset : plain.offset + rows + 1]
        content = memoryview(plain.buffers()[2])[int(offsets[0]) : int(offsets[-1])].tobytes()
    offsets = offsets - offsets[0]
    kinds: np.ndarray = np.frombuffer(content.translate(tokenizer.classes), dtype=np.uint8)
    words: np.ndarray = np.frombuffer(bytearray(content.translate(tokenizer.blanked)), dtype=np.uint8)
    begins_row: np.ndarray = np.zeros(len(kinds) + 1, dtype=bool)
    begins_row[offsets] = True
    special = np.flatnonzero(kinds >= _MID_LETTER)
    hard = []
    if len(special):
        found = kinds[special]
        _blank_outer_marks(special[found <= _MID_BOTH], kinds, words, begins_row)
        hard.append(special[found == _HARD])
        hard.append(_isolated_underscores(special[found == _JOINER], kinds, begins_row))
    if not content.isascii():
        data: np.ndarray = np.frombuffer(content, dtype=np.uint8)
        # The multiplication and division signs share their first byte with letters.
        hard.append(np.flatnonzero((data[:-1] == 0xC3) & ((data[1:] == 0x97) | (data[1:] == 0xB7))))
    if int(np.diff(offsets).max()) > TOKEN_CHARS_MAX:
        hard.append(_offsets_in_long_words(words, begins_row))
    hard_rows = np.unique(offsets.searchsorted(np.concatenate(hard), side="right") - 1).tolist() if hard else []
    if array.null_count:
        bits = np.unpackbits(np.frombuffer(validity, dtype=np.uint8), bitorder="little")
        validity = pa.py_buffer(np.packbits(bits[array.offset : array.offset + rows], bitorder="little"))
    else:
        validity = None
    buffers = [validity, pa.py_buffer(offsets.astype(np.int32)), pa.py_buffer(words)]
    texts: list[str | None]
    if not hard_rows:
        texts = pa.StringArray.from_buffers(rows, buffers[1], buffers[2], validity).to_pylist()
        return texts
    # A row that needs the slow path may no longer be valid UTF-8, but it is replaced before decoding.
    raw = pa.BinaryArray.from_buffers(pa.binary(), rows, buffers).to_pylist()
    hard_rows = [row for row in hard_rows if raw[row] is not None]
    for row in hard_rows:
        raw[row] = None
    texts = [None if text is None else text.decode() for text in raw]
    originals = take_strings(array, np.array(hard_rows, np.int64)).to_pylist()
    for row, separated in zip(hard_rows, _separate_hard_texts(originals, tokenizer), strict=True):
        texts[row] = separated
    return texts


def _separate_hard_texts(texts: list[str], tokenizer: ColumnTokenizer) -> list[str]:
    split = tokenizer.split
    if split.is_first_version or sum(len(text) for text in texts if not text.isascii()) not in _BATCH_CHARS:
        return [" ".join(split(text)) for text in texts]
    texts = list(map(split.respell, texts))
    if not tokenizer.has_inner_marks:
        texts = list(map(blank_colors, texts))
    found = separate_texts(texts, has_inner_marks=tokenizer.has_inner_marks, word_chars_max=TOKEN_CHARS_MAX)
    return [
        " ".join(split.tokenize(text)) if words is None else words for text, words in zip(texts, found, strict=True)
    ]


def _blank_outer_marks(at: np.ndarray, kinds: np.ndarray, words: np.ndarray, begins_row: np.ndarray) -> None:
    """Replace ``.``, ``'``, ``:``, ``,`` and ``;`` by spaces, unless Unicode's rules keep them between two letters or
    two digits of a row.
    """
    mark = kinds[at]
    before = kinds[np.maximum(at - 1, 0)]
    after = kinds[np.minimum(at + 1, len(kinds) - 1)]
    in_letters = (before == _LETTER) & (after == _LETTER) & (mark != _MID_NUMBER)
    in_digits = (before == _DIGIT) & (after == _DIGIT) & (mark != _MID_LETTER)
    is_inner = ~(begins_row[at] | begins_row[at + 1])
    words[at[~(is_inner & (in_letters | in_digits))]] = _BLANK


def _isolated_underscores(at: np.ndarray, kinds: np.ndarray, begins_row: np.ndarray) -> np.ndarray:
    """Return the offsets of the underscores that have no adjacent letter or digit, and so may not
    belong to any word.
    """
    before = kinds[np.maximum(at - 1, 0)]
    after = kinds[np.minimum(at + 1, len(kinds) - 1)]
    has_before = ((before == _LETTER) | (before == _DIGIT)) & ~begins_row[at]
    has_after = ((after == _LETTER) | (after == _DIGIT)) & ~begins_row[at + 1]
    return at[~(has_before | has_after)]


def _offsets_in_long_words(words: np.ndarray, begins_row: np.ndarray) -> np.ndarray:
    """Return at least one byte offset inside every overlong word.

    Wherever it starts, such a word fully covers an aligned window of half the length limit.
    """
    stretch = TOKEN_CHARS_MAX // 2 + 1
    count = len(words) // stretch
    ends = (words[: count * stretch] == _BLANK) | begins_row[: count * stretch]
    unbroken = np.flatnonzero(~ends.reshape(count, stretch).any(axis=1))
    return unbroken * stretch
