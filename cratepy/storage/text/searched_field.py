"""Gives the builders of queries the terms, statistics and files of one field in a group of segments.

A *group* is the segments that one tantivy searcher covers, and a *view* is all searched segments of the shard. A
segment's *ordinal* is its index in the view, and a *source* is the name under which a column is stored.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any, NamedTuple

import tantivy

from cratepy.storage.segment.segment import LiveSegment
from cratepy.storage.text.postings import FieldIndex
from cratepy.storage.text.view import SearchableGroup


class SearchedField(NamedTuple):
    """An indexed source in a group. ``segments`` are those of the whole view."""

    group: SearchableGroup
    segments: Sequence[LiveSegment]
    source: str
    #: False if the search reads no scores, so that the work of ranking can be left out.
    is_scored: bool

    def find_term(self, term: str) -> Any:
        """Return the query for a term, which scores by BM25."""
        return tantivy.Query.term_query(self.group.schema, self.source, term, index_option="freq")

    def find_any_term(self, terms: Sequence[str]) -> Any:
        """Return the query for the rows with any of the terms. Its scores mean nothing."""
        if len(terms) == 1:
            return self.find_term(terms[0])
        return tantivy.Query.term_set_query(self.group.schema, self.source, list(terms))

    def find_prefix(self, prefix: str) -> Any:
        """Return the query for the rows with a term that starts with the prefix. They all score 1."""
        # The last arguments mean no edits, no transpositions, and a match of the prefix.
        return tantivy.Query.fuzzy_term_query(self.group.schema, self.source, prefix, 0, False, True)

    def count_rows(self, term: str) -> int:
        """Return the number of rows that have a term, including deleted ones."""
        return int(self.group.searcher.doc_freq(self.source, term))

    def list_completions(self, prefix: str, *, within: Any = None, limit: int | None = None) -> list[str]:
        """Return the terms with a prefix, the most frequent first. ``within`` is a query for the rows that count."""
        return [term for term, _ in self.group.searcher.terms_with_prefix(self.source, prefix, within, limit)]

    def open_indexes(self) -> dict[int, FieldIndex]:
        """Return the field's index in each segment that has terms in it, by ordinal."""
        number = 1 + list(self.group.fields).index(self.source)  # The columns' fields are numbered from 1.
        opened = zip(self.group.ordinals, (files.open_field(number) for files in self.group.files), strict=True)
        return {ordinal: index for ordinal, index in opened if index is not None}


def compute_idf(matching_rows: int, all_rows: int) -> float:
    """Return BM25's weight of a term, which is the higher the fewer rows have it."""
    return math.log(1 + (all_rows - matching_rows + 0.5) / (matching_rows + 0.5))
