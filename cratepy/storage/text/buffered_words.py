"""Finds words and phrases in the refreshed lines of a write buffer, which have no text index yet.

The tokens of a range of rows are spelled out as one string of bytes, exactly as an index would get them::

    GET /Shop/item?id=7        " get shop item id 7 \\n"

A word, a phrase and a pattern of ``search`` are then substrings. This works for the analyzer ``logs``, which drops no
token, and gives no scores. Any other search has the buffer written as a segment first.

A temporary index of the buffer at every refresh would index each line twice, and cost a commit each time.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.functions.analysis.analyzers import LOGS_ANALYZER, is_builtin
from cratepy.functions.analysis.index_analyzers import Analyzer, get_analyzer
from cratepy.functions.analysis.match_options import FORMULA, match_options
from cratepy.model.catalog.full_text import FIRST_ANALYZER_VERSION, AnalyzerDefinition, Formula, MatchQuery, TextQuery
from cratepy.model.catalog.schema import TableDefinition
from cratepy.storage.buffer.buffered_segment import BufferedBlock
from cratepy.storage.segment.word_filter_writing import holds_logs
from cratepy.storage.text.fields import TextField, text_fields
from cratepy.storage.text.queries import decode_formula
from cratepy.types.data_types import TypeKind

_BLANK, _LINE_END = b" \n"
#: The patterns of ``search``: a part of a word, which may go on at either side.
_PATTERN: Final = re.compile(r"(\.\*)?([0-9a-z\x80-\U0010ffff]+)(\.\*)?")
#: The bytes of a substring that are compared at every position of the text. The others are compared where those match.
_LEADING_BYTES: Final = 3


class WordTest(NamedTuple):
    """A condition on the tokens of a column: ``has`` a substring, or ``and``, ``or`` or ``not`` of other conditions."""

    operator: str
    operands: tuple[WordTest, ...] = ()
    field: TextField | None = None
    substring: bytes = b""


class _NeedsIndex(Exception):
    """Only a text index can answer the query."""


def has_searchable_lines(definition: TableDefinition) -> bool:
    """Return True for a table of logs in which any text index is that of a text column with the analyzer ``logs``."""
    if not holds_logs(definition):
        return False
    texts = {f"c{column.oid}" for column in definition.columns if column.type.kind == TypeKind.TEXT}
    return all(is_builtin(field.analyzer, LOGS_ANALYZER) and field.source in texts for field in text_fields(definition))


def plan_word_test(queries: Sequence[TextQuery], definition: TableDefinition) -> WordTest | None:
    """Return the test for the rows that match all queries, or None if one of them needs a text index."""
    if not has_searchable_lines(definition):
        return None
    fields = {field.source: field for field in text_fields(definition)}
    try:
        return WordTest("and", tuple(_plan_query(query, fields) for query in queries))
    except _NeedsIndex:
        return None


def _plan_query(query: TextQuery, fields: Mapping[str, TextField]) -> WordTest:
    if not isinstance(query, MatchQuery) or any(name != "operator" for name, _ in query.options):
        raise _NeedsIndex
    if any(indexed.source not in fields for indexed in query.sources if not indexed.is_plain):
        raise _NeedsIndex
    options = match_options(query.kind, query.options)
    if options.kind == FORMULA:
        plan = partial(_plan_formula, decode_formula(query.text))
    elif options.kind == "phrase":
        plan = partial(_plan_formula, Formula("phrase", query.text))
    elif options.kind in ("best_fields", "most_fields"):
        plan = partial(_plan_words, query.text, "and" if options.is_and else "or")
    else:
        raise _NeedsIndex
    return WordTest("or", tuple(plan(fields[indexed.source]) for indexed in query.sources if not indexed.is_plain))


def _plan_words(text: str, operator: str, field: TextField) -> WordTest:
    analyzer = get_analyzer(field.analyzer)
    words = analyzer.group_by_word(text, analyzer.tokens(text))
    phrases = tuple(_plan_phrase([token.text for token in word], field) for word in words)
    return WordTest(operator if phrases else "or", phrases)


def _plan_formula(formula: Formula, field: TextField) -> WordTest:
    if formula.operator == "phrase":
        return _plan_phrase([token.text for token in get_analyzer(field.analyzer).tokens(formula.text)], field)
    if formula.operator == "first_version":
        return WordTest("and" if field.analyzer.version == FIRST_ANALYZER_VERSION else "or")
    if formula.operator != "pattern":
        return WordTest(formula.operator, tuple(_plan_formula(operand, field) for operand in formula.operands))
    if (found := _PATTERN.fullmatch(formula.text)) is None:
        raise _NeedsIndex
    before, after = ("" if wildcard else " " for wildcard in (found[1], found[3]))
    return WordTest("has", (), field, f"{before}{found[2]}{after}".encode())


def _plan_phrase(tokens: Sequence[str], field: TextField) -> WordTest:
    """Return the test for adjacent tokens. No row has a phrase without any."""
    return WordTest("has", (), field, f" {' '.join(tokens)} ".encode()) if tokens else WordTest("or")


def find_rows(block: BufferedBlock, test: WordTest) -> np.ndarray:
    """Return a mask of the block's rows that pass the test, deleted ones included. It must not be changed."""
    if test.field is not None:
        key = (test.field.source, f"version {test.field.analyzer.version} has {test.substring.decode()}")
        return block.cached(key, partial(_find_substring, block, test.field, test.substring))
    if test.operator == "not":
        return ~find_rows(block, test.operands[0])
    mask: np.ndarray = np.full(block.row_count, test.operator == "and")
    for operand in test.operands:
        (np.logical_and if test.operator == "and" else np.logical_or)(mask, find_rows(block, operand), out=mask)
    return mask


def _find_substring(block: BufferedBlock, field: TextField, substring: bytes) -> tuple[np.ndarray, int]:
    """Return a mask of the rows whose tokens have the substring, and its size in the cache."""
    pieces = block.derive_pieces(field.source, _make_speller(field.analyzer))
    mask = np.concatenate([piece.find(substring) for piece in pieces] or [np.zeros(block.row_count, bool)])
    return mask, mask.nbytes + len(substring) + limits.KIB


class _Tokens(NamedTuple):
    """The tokens of some rows, with one blank around each, and the position of the line end after each row."""

    text: bytes
    ends: np.ndarray

    def find(self, substring: bytes) -> np.ndarray:
        """Return a mask of the rows that have the substring."""
        mask: np.ndarray = np.zeros(len(self.ends), bool)
        text: np.ndarray = np.frombuffer(self.text, np.uint8)
        count = max(len(text) - len(substring) + 1, 0)
        is_start = text[:count] == substring[0]
        for at, byte in enumerate(substring[1:_LEADING_BYTES], 1):
            is_start &= text[at : at + count] == byte
        starts = is_start.nonzero()[0]
        if len(starts) * len(substring) > len(text):
            # In a text that repeats itself, comparing each start could take quadratic time.
            return np.array([substring in line for line in self.text.split(b"\n")[:-1]])
        if len(starts):
            windows: np.ndarray = np.ndarray(count, f"S{len(substring)}", self.text, strides=(1,))
            mask[self.ends.searchsorted(starts[windows[starts] == substring])] = True
        return mask


@cache
def _make_speller(definition: AnalyzerDefinition) -> Callable[[pa.Array], tuple[_Tokens, int]]:
    """Return the same function for each version of ``logs``, because a block keeps its results under it."""
    return partial(_spell_tokens, get_analyzer(definition))


def _spell_tokens(analyzer: Analyzer, texts: pa.Array) -> tuple[_Tokens, int]:
    """Return the tokens of some texts, and their size."""
    lines: list[str] = analyzer.prepare_column(texts.fill_null("") if texts.null_count else texts)
    if not (joined := " \n ".join(lines)).isascii():
        # Python and tantivy disagree about the lower case of some letters.
        joined = " \n ".join(line if line.isascii() else " ".join(analyzer.native.analyze(line)) for line in lines)
    text: np.ndarray = np.frombuffer(f"\n {joined} \n".encode().lower(), np.uint8)
    is_kept = text != _BLANK
    text = text[1:][is_kept[1:] | is_kept[:-1]]
    ends = np.flatnonzero(text == _LINE_END)
    return _Tokens(text.tobytes(), ends), text.nbytes + ends.nbytes
