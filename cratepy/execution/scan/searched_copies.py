"""Leaves out of a search the shard copies whose summaries show that they lack its words.

A search for an order's number in a year of logs thus wakes the day that has it, and not 365. The words come from the
required MATCH predicates on the analyzer ``logs``, and from the terms of ``search`` and ``search_record`` in the
filter. A negation, a wildcard or a fuzzy word rules out nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from cratepy.execution.scan.index_scans import build_match_queries
from cratepy.functions.analysis.search_terms import HAS_TERM
from cratepy.functions.analysis.term_tests import get_term
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import Call, Column, Expression, Literal, Parameter
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import NEAREST, Scan
from cratepy.model.plan.walk import subexpressions
from cratepy.model.settings.access_paths import AccessPath, is_closed
from cratepy.resources.work_budget import spend_work
from cratepy.storage.segment.word_filters import hash_listed_words
from cratepy.storage.summary.summary_file import CopySummary
from cratepy.storage.text.buffered_words import WordTest, plan_word_test

if TYPE_CHECKING:
    from cratepy.storage.shard import Shard

#: Of a long phrase, only this many words are looked up.
_PHRASE_WORDS_MAX: Final = 8
#: The rough time in nanoseconds for looking up a word in a cached page.
_WORD_NS: Final = 5_000


class _Words(NamedTuple):
    """Says that a column has all the words with these hashes."""

    source: str
    hashes: Sequence[int]


class _Combination(NamedTuple):
    """Says that all of some conditions hold, or that one of them does."""

    needs_all: bool
    operands: Sequence[_Words | _Combination]


_Condition = _Words | _Combination
_ALWAYS: Final = _Combination(needs_all=True, operands=())


def choose_searched_copies(scan: Scan, shards: Sequence[Shard], context: StatementContext) -> Sequence[Shard]:
    """Return those of a scan's shards that may have a row with the words that it searches for."""
    if not scan.partition_columns or not derive(scan, _searches_for_words):
        return shards
    summaries = [shard.summary for shard in shards]
    if not any(summaries) or is_closed(AccessPath.WORD_FILTERS, context):
        return shards
    condition = _ScanWords(scan, shards[0].definition, context).describe_scan()
    pairs = zip(shards, summaries, strict=True)
    return [shard for shard, summary in pairs if summary is None or _may_hold(condition, summary, {})]


def _searches_for_words(scan: Scan) -> bool:
    if scan.matches:
        return all(match.kind != NEAREST for match in scan.matches)
    parts = () if scan.filter is None else subexpressions(scan.filter)
    return any(isinstance(part, Call) and part.function == HAS_TERM for part in parts)


class _ScanWords:
    """Translates the predicates of one execution of a scan into conditions on words."""

    def __init__(self, scan: Scan, definition: TableDefinition, context: StatementContext) -> None:
        self._scan = scan
        self._context = context
        self._sources = {column.id: column.source for column in scan.columns}
        queries = build_match_queries(scan, context) if scan.matches else {}
        self._matches = {
            source: _describe_match(plan_word_test([query], definition)) for source, query in queries.items()
        }
        #: The hashes of each term, which ``search_record`` repeats for every column.
        self._hashes: dict[tuple[str, bool], list[int]] = {}

    def describe_scan(self) -> _Condition:
        """Return a condition that every row of the scan's result satisfies."""
        required = [self._matches[match.source] for match in self._scan.matches if match.is_required]
        return _Combination(needs_all=True, operands=[*required, self._describe(self._scan.filter)])

    def _describe(self, expression: Expression | None) -> _Condition:
        match expression:
            case Call("op_and" | "op_or" as name, operands):
                return _Combination(name == "op_and", [self._describe(operand) for operand in operands])
            case Column() if expression.id in self._sources:
                return self._matches.get(self._sources[expression.id], _ALWAYS)
            case Call(name, (Column() as column, Literal() | Parameter() as term, Literal(value=bool(wildcards)))):
                if name == HAS_TERM and column.id in self._sources:
                    text = evaluate_expression(term, NO_COLUMNS, self._context)
                    return _Words(self._sources[column.id], self._hash_term(text, wildcards) if text else ())
        return _ALWAYS

    def _hash_term(self, text: str, has_wildcards: bool) -> list[int]:
        if (text, has_wildcards) not in self._hashes:
            words = get_term(text, has_wildcards).ascii_words[:_PHRASE_WORDS_MAX]
            self._hashes[text, has_wildcards] = hash_listed_words(words)
        return self._hashes[text, has_wildcards]


def _describe_match(test: WordTest | None) -> _Condition:
    if test is None or test.operator == "not":
        return _ALWAYS
    if test.operator != "has":
        return _Combination(test.operator == "and", [_describe_match(operand) for operand in test.operands])
    # A token is whole if it has a blank on both sides. Only ASCII letters and digits pass ``isalnum`` of bytes.
    tokens = [token.decode() for token in test.substring.split(b" ")[1:-1] if token.isalnum()]
    assert test.field is not None
    return _Words(test.field.source, hash_listed_words(tokens[:_PHRASE_WORDS_MAX]))


def _may_hold(condition: _Condition, summary: CopySummary, answers: dict[int, bool]) -> bool:
    """Return False if no row of a copy satisfies the condition. ``answers`` has the words that were looked up."""
    if isinstance(condition, _Combination):
        results = (_may_hold(operand, summary, answers) for operand in condition.operands)
        return all(results) if condition.needs_all else any(results)
    if not summary.has_words_of(condition.source):
        return True
    for word_hash in condition.hashes:
        if word_hash not in answers:
            spend_work(_WORD_NS)
            answers[word_hash] = summary.may_have_word(word_hash)
        if not answers[word_hash]:
            return False
    return True
