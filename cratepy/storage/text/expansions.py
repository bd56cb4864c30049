"""Expands a word into scored terms, for typing errors, prefixes and the patterns of ``search``.

Every row with any of the terms matches, so the result never depends on what else a shard holds. The nearest and most
frequent terms also rank their rows by BM25, and the rows of the others come last. For ``kettel``, ``kettle`` thus ranks
its rows as if it had been typed, ahead of those with ``kennel``.

A term's *distance* is its number of edits from the word. Its *idf* is BM25's weight, which is higher for rarer terms.
"""

from __future__ import annotations

import heapq
from collections.abc import Collection, Mapping
from typing import Any, Final

import tantivy

from cratepy.functions.analysis.match_options import EXPANSIONS_DEFAULT, EXPANSIONS_MAX, MatchOptions, count_slips
from cratepy.functions.analysis.search_terms import WORD_PATTERN_PARTS
from cratepy.storage.text.searched_field import SearchedField, compute_idf
from cratepy.storage.text.vocabulary import list_containing_terms, list_near_terms

#: The weight of a term by its distance from the word. A longer term that contains the word has the distance 1.
DISTANCE_WEIGHTS: Final = (1.0, 0.7, 0.3)
#: A term that is a hundred times rarer than an equally near one is less likely to be meant, and gets half the weight.
_RARITY_EXPONENT: Final = 0.15
#: The score of a row that has none of the ranked terms. It is positive, but meant to be below any of theirs.
_UNRANKED_SCORE: Final = 1e-6


def expand_fuzzy_word(field: SearchedField, word: str, options: MatchOptions, stems: Collection[str] = ()) -> Any:
    """Return the query for a word with the edits that the options allow. ``stems`` count as one edit away."""
    # These are the stems that some row has, each with the distance 1.
    corrected = dict.fromkeys(filter(field.count_rows, stems), 1)
    if not (edits := options.edits(word)) and not corrected:
        return field.find_term(word)
    if not field.is_scored and not options.prefix_length:
        # Without scores or a fixed prefix, tantivy can find the rows itself, and no terms need to be listed.
        rows = tantivy.Query.fuzzy_term_query(field.group.schema, field.source, word, edits, options.has_transpositions)
        return tantivy.Query.disjunction_max_query([rows, field.find_any_term(list(corrected))]) if corrected else rows
    terms = {word, *corrected}
    if len(word) <= edits and not options.prefix_length:
        terms.add("")  # A keyword can be empty, and no list of terms has that one.
    for ordinal, index in field.open_indexes().items():
        segment = field.segments[ordinal].segment
        for near in list_near_terms(
            segment, field.source, index.dictionary, word, edits=edits, prefix_length=options.prefix_length
        ):
            terms.update(options.select_similar(word, near))
    if not field.is_scored:
        return field.find_any_term(sorted(terms))
    distances = {term: count_slips(word, term) for term in terms} | corrected | {word: 0}
    ranked_max = options.max_expansions
    all_matches = field.find_any_term(sorted(terms)) if len(terms) > ranked_max else None
    return _rank(field, distances, ranked_max, all_matches)


def expand_prefix(field: SearchedField, prefix: str, ranked_max: int) -> Any:
    """Return the query for the terms that start with a prefix."""
    terms = field.list_completions(prefix, limit=ranked_max + 1)
    rows = field.find_prefix(prefix) if len(terms) > ranked_max else None
    if rows is not None and not field.is_scored:
        return rows
    return _rank(field, dict.fromkeys(terms, 1) | {prefix: 0}, ranked_max, rows)


def expand_pattern(field: SearchedField, pattern: str) -> Any:
    """Return the query for the terms that match a pattern of ``search``."""
    rows = tantivy.Query.regex_query(field.group.schema, field.source, pattern)
    if not field.is_scored or (parts := WORD_PATTERN_PARTS.fullmatch(pattern)) is None:
        return rows
    # The pattern is a plain word, with ``.*`` or an optional group at either side. The parts "before" and "after" are
    # set where it has ``.*``, as both are in ``.*ket.*``.
    word = parts["word"]
    terms = field.list_completions(word, limit=EXPANSIONS_DEFAULT)
    # If the pattern has something before the word, terms that have the word in their middle can match too.
    if parts.start("word"):
        for ordinal, index in field.open_indexes().items():
            terms += list_containing_terms(field.segments[ordinal].segment, field.source, index.dictionary, word)
    distances = {word: 0}
    for term in terms:
        before, _, after = term.partition(word)
        # On a side without ``.*``, the word must not be continued by a letter or a digit.
        if (parts["before"] or not before[-1:].isalnum()) and (parts["after"] or not after[:1].isalnum()):
            distances.setdefault(term, 1)
    return _rank(field, distances, EXPANSIONS_DEFAULT, rows)


def _rank(field: SearchedField, distances: Mapping[str, int], ranked_max: int, rows: Any | None) -> Any:
    """Return a query that scores each row by the best of its terms.

    ``rows`` is the query for the matching rows, or None if the terms are complete and at most ``ranked_max``.
    """
    nearest = heapq.nsmallest(EXPANSIONS_MAX + 1, distances, key=lambda term: (distances[term], len(term), term))
    counts = {term: count for term in nearest if (count := field.count_rows(term))}
    all_rows, commonest, clauses = sum(field.group.rows), 0, []
    for term in sorted(counts, key=lambda term: (distances[term], -counts[term]))[:ranked_max]:
        # BM25 alone would put the rarest spelling first. So a term counts as no rarer than any that is as near.
        commonest = max(commonest, counts[term])
        blend = compute_idf(commonest, all_rows) / compute_idf(counts[term], all_rows)
        weight = DISTANCE_WEIGHTS[distances[term]] * (counts[term] / commonest) ** _RARITY_EXPONENT
        clauses.append(tantivy.Query.boost_query(field.find_term(term), blend * weight))
    ranked = tantivy.Query.disjunction_max_query(clauses) if clauses else tantivy.Query.empty_query()
    if rows is None:
        return ranked
    unranked = tantivy.Query.const_score_query(rows, _UNRANKED_SCORE)
    return tantivy.Query.boolean_query([(tantivy.Occur.Must, unranked), (tantivy.Occur.Should, ranked)])
