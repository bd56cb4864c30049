"""Builds the query for a phrase, whose words may have alternatives and whose last word may be a prefix.

The *slop* is how far the words may be from their places: "red fox" with a slop of 1 also matches "red old fox".
*Alternatives* are several terms at one position, such as synonyms. A *completion* is a term that starts with the
prefix.

tantivy is right about exact phrases, and about the slop between two different words. With more words, its answer
depends on their frequencies in the segment and on whether it computes scores. There it only selects candidates, whose
positions we read and check ourselves.

An exact phrase for each placement of the words would need 671 phrases for four words with a slop of 5.

A ``PhraseWord`` has its ``offset`` in the phrase and its alternatives as ``terms``. *Listed hits* are rows and scores
that were computed here, by the *ordinal* of their segment, which is its index in the shard's list.
"""

from __future__ import annotations

import itertools
import math
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import numpy as np
import tantivy

from cratepy.functions.analysis.phrase_positions import PhraseWord, find_phrase, group_repeats, merge_positions
from cratepy.storage.text.hits import Hits, ListedHits, hit_count, matching_rows
from cratepy.storage.text.postings import ROW_SHIFT, FieldIndex
from cratepy.storage.text.searched_field import SearchedField, compute_idf
from cratepy.support.regexes import escape_regex

#: A phrase with more combinations of alternatives is checked by its positions, instead of being spelled out.
_VARIANTS_MAX: Final = 32
#: A prefix with more completions becomes a pattern, instead of a phrase for each.
_SPELLED_COMPLETIONS_MAX: Final = 64
#: tantivy refuses a phrase whose patterns match over 16,384 terms. This leaves room for the words before the prefix.
_COMPLETIONS_MAX: Final = 12_000
#: tantivy refuses a regular expression with more than 1,000 states.
_PATTERN_BYTES_MAX: Final = 700
#: The candidates are checked in batches of about this many tokens, which bounds the memory.
_BATCH_TOKENS: Final = 1_000_000
#: So many pairs of neighbouring words select the candidates. Each costs a pass over their positions.
_SELECTING_PAIRS_MAX: Final = 6
#: A pair of words is ranked by this many of the smallest distances. Each costs a pass over their positions.
_RANKED_DISTANCES: Final = 3
#: The parameters of BM25 in Lucene and tantivy.
_K1: Final = 1.2
_B: Final = 0.75


def build_phrase(field: SearchedField, words: Sequence[PhraseWord], slop: int) -> Any:
    """Return a tantivy query or the listed hits for a phrase of at least two words."""
    query = None
    if not slop:
        query = _ask_tantivy(field, words, 0)
    elif not needs_positions(words, slop):
        if field.is_scored and not words[-1].is_prefix:
            query = _rank_pair(field, words, slop)
        else:
            query = _ask_tantivy(field, words, slop)
    return _check_positions(field, words, slop) if query is None else query


def needs_positions(words: Sequence[PhraseWord], slop: int) -> bool:
    """Return True if building the query for a phrase of whole words reads their positions, which may take long."""
    # There are fewer groups than words if two words share a term, as in "very very".
    if slop and (len(words) > 2 or len(group_repeats(words)) < len(words)):
        return True
    return math.prod(len(word.terms) for word in words) > _VARIANTS_MAX


def _rank_pair(field: SearchedField, words: Sequence[PhraseWord], slop: int) -> Any:
    """Return a query for two words that scores nearer ones higher, which tantivy's own slop does not."""
    steps = [*range(min(slop, _RANKED_DISTANCES)), slop]
    queries = [_ask_tantivy(field, words, step) for step in steps]
    # This is BM25's factor for 1 / (1 + step) occurrences in a row of average length. It is 1 for an exact match.
    weights = [(1 + _K1) / (1 + _K1 * (1 + step)) for step in steps]
    return tantivy.Query.disjunction_max_query(list(map(tantivy.Query.boost_query, queries, weights)))


def _ask_tantivy(field: SearchedField, words: Sequence[PhraseWord], slop: int) -> Any | None:
    """Return tantivy's own query for a phrase, or None if it has too many alternatives for that."""
    if not words[-1].is_prefix:
        return None if needs_positions(words, 0) else _spell_variants(field, words, slop, tantivy.Query.phrase_query)
    *before, last = words
    if (completions := _list_few_completions(field, before, last)) is not None:
        # Each completion gets its own phrase. The boost replaces its weight by that of a term that no row has, which is
        # what a pattern gets below. A rare completion thus scores no higher than a common one.
        weight, variants = _sum_idfs(field, before), []
        total = weight + compute_idf(0, sum(field.group.rows))
        for end in (PhraseWord(last.offset, (term,)) for term in completions):
            query = _spell_variants(field, [*before, end], slop, tantivy.Query.phrase_query)
            variants.append(tantivy.Query.boost_query(query, total / (weight + _sum_idfs(field, [end]))))
        return tantivy.Query.disjunction_max_query(variants) if variants else tantivy.Query.empty_query()
    # With many completions, each word becomes a regular expression.
    patterns = [PhraseWord(word.offset, ("|".join(map(escape_regex, word.terms)),)) for word in before]
    patterns.append(PhraseWord(last.offset, tuple(end for term in last.terms for end in _cover_prefix(field, term))))
    if any(not 0 < len(pattern.encode()) <= _PATTERN_BYTES_MAX for word in patterns for pattern in word.terms):
        return None
    return _spell_variants(field, patterns, slop, tantivy.Query.regex_phrase_query)


def _spell_variants(field: SearchedField, words: Sequence[PhraseWord], slop: int, build: Callable[..., Any]) -> Any:
    """Return a query with a phrase for each combination of the alternatives."""
    choices = [[(word.offset - words[0].offset, term) for term in word.terms] for word in words]
    variants = [build(field.group.schema, field.source, list(chosen), slop) for chosen in itertools.product(*choices)]
    return variants[0] if len(variants) == 1 else tantivy.Query.disjunction_max_query(variants)


def _list_few_completions(field: SearchedField, before: Sequence[PhraseWord], last: PhraseWord) -> list[str] | None:
    """Return all terms that can end a phrase, or None if they are so many that a pattern is faster."""
    # Each completion needs a phrase for every combination of the alternatives before it.
    allowed = _SPELLED_COMPLETIONS_MAX // math.prod(len(word.terms) for word in before)
    words = tantivy.Query.boolean_query([(tantivy.Occur.Must, field.find_any_term(word.terms)) for word in before])
    indexes = field.open_indexes().values()
    largest = max((index.dictionary for index in indexes), key=lambda dictionary: dictionary.term_count, default=None)
    is_ambiguous = largest is not None and sum(map(largest.count_completions, last.terms)) > allowed
    if is_ambiguous and hit_count(field.group, words) > allowed:
        return None
    # If the prefix has many completions but few rows have the words before it, only the terms of those rows count.
    within = words if is_ambiguous else None
    found = [term for prefix in last.terms for term in field.list_completions(prefix, within=within, limit=allowed + 1)]
    return found if len(found) <= allowed else None


def _sum_idfs(field: SearchedField, words: Sequence[PhraseWord]) -> float:
    counts = (0 if word.is_prefix else max(map(field.count_rows, word.terms)) for word in words)
    return sum(compute_idf(count, sum(field.group.rows)) for count in counts)


def _cover_prefix(field: SearchedField, prefix: str) -> Iterator[str]:
    """Yield patterns that together match the terms with a prefix, and each few enough of them for tantivy."""
    pending = [prefix]
    dictionaries = [index.dictionary for index in field.open_indexes().values()]
    large = [dictionary for dictionary in dictionaries if dictionary.term_count > _COMPLETIONS_MAX]
    while pending:
        start = pending.pop()
        if all(dictionary.count_completions(start) <= _COMPLETIONS_MAX for dictionary in large):
            yield f"{escape_regex(start)}(?s:.*)"
        else:
            # This prefix has too many terms. It is matched as a whole term, and split by its next character.
            yield escape_regex(start)
            pending += sorted({longer for dictionary in dictionaries for longer in dictionary.extend_prefix(start)})


def _check_positions(field: SearchedField, words: Sequence[PhraseWord], slop: int) -> Any:
    """Return the rows with the phrase. As in Lucene, a match counts in BM25 as 1 / (1 + its distance) occurrences."""
    query = _select_candidates(field, words, slop)
    if not (count := hit_count(field.group, query)):
        return tantivy.Query.empty_query()
    if slop and (exact := _ask_tantivy(field, words, 0)) is not None and hit_count(field.group, exact) == count:
        return exact  # The slop adds no row. That is usual for a long phrase, and in logs, which have many hits.
    candidates = matching_rows(field.group, field.segments, query, count)
    terms = {word: word.terms for word in words}
    if (last := words[-1]).is_prefix:
        terms[last] = tuple(term for prefix in last.terms for term in field.list_completions(prefix, within=query))
    indexes, all_rows = field.open_indexes(), sum(field.group.rows)
    mean_length = sum(index.token_count for index in indexes.values()) / all_rows
    idf = _sum_idfs(field, words)
    found = {}
    for ordinal, rows in candidates.items():
        lengths = indexes[ordinal].read_lengths(rows)
        batches = np.split(rows, 1 + np.flatnonzero(np.diff(lengths.cumsum() // _BATCH_TOKENS)))
        counts = np.concatenate([_count_matches(indexes[ordinal], batch, terms, slop) for batch in batches])
        scores = idf * (1 + _K1) * counts / (counts + _K1 * (1 - _B + _B * lengths / mean_length))
        if len(kept := np.flatnonzero(counts)):
            found[ordinal] = Hits(rows[kept], scores[kept].astype(np.float32))
    return ListedHits(found)


def _select_candidates(field: SearchedField, words: Sequence[PhraseWord], slop: int) -> Any:
    """Return a query for the rows that have all words, with each of the first ones near the next."""
    later = {word.terms for word in words[_SELECTING_PAIRS_MAX + 1 :] if not word.is_prefix}
    required = list(map(field.find_any_term, sorted(later)))
    for pair in itertools.pairwise(words[: _SELECTING_PAIRS_MAX + 1]):
        near = _ask_tantivy(field, pair, slop)
        if near is None:
            required += [field.find_any_term(word.terms) for word in pair if not word.is_prefix]
        else:
            required.append(near)
    return tantivy.Query.boolean_query([(tantivy.Occur.Must, query) for query in required])


def _count_matches(
    index: FieldIndex, rows: np.ndarray, terms: dict[PhraseWord, tuple[str, ...]], slop: int
) -> np.ndarray:
    """Return the weighted number of matches in each of some ascending rows."""
    read, possible = {}, rows
    for alternatives, repeats in Counter(terms.values()).most_common():
        lists = [index.read_occurrences(entry, possible) for entry in map(index.dictionary.find, alternatives) if entry]
        found = lists[0] if len(lists) == 1 else merge_positions([np.empty(0, np.int64), *lists])
        if repeats > 1:
            # The work grows with the repeats, so the rows that have the word too rarely are dropped first.
            possible, counts = np.unique(found >> ROW_SHIFT, return_counts=True)
            possible, found = possible[counts >= repeats], found[(counts >= repeats).repeat(counts)]
        if not len(found):
            return np.zeros(len(rows))
        read[alternatives] = found
    starts, distances = find_phrase({word: read[alternatives] for word, alternatives in terms.items()}, slop)
    # An occurrence is a row in the high bits and a position in the low bits. A match's start is an occurrence less a
    # word's offset, and can lie just before position 0. It is therefore rounded to the nearest row.
    matched = (starts + (1 << (ROW_SHIFT - 1))) >> ROW_SHIFT
    return np.bincount(rows.searchsorted(matched), 1 / (1 + distances), len(rows))
