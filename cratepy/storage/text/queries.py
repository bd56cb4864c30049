"""Translates full-text queries into tantivy queries.

The text of a MATCH is analyzed like the indexed texts and then assembled from term and phrase queries, so tantivy's
query parser never sees user input. Queries that would make tantivy panic are avoided: one-word phrases become terms,
edit distances are at most 2, and numbers are bounded. Source: Elasticsearch 7's match and multi-match queries, on which
CrateDB's MATCH is based.

Differences from Elasticsearch:
- A fuzzy match scores one point plus the score of the exact word, regardless of the edit distance.
- ``cross_fields`` does not blend the term frequencies of its fields.
- Expansions (``phrase_prefix``, fuzzy with ``prefix_length``) use the most frequent words, where Lucene uses the
  alphabetically first.
- A phrase with several tokens at one position is expanded to at most 32 variants.
"""

from __future__ import annotations

import dataclasses
import enum
import itertools
from collections.abc import Mapping, Sequence
from dataclasses import field
from functools import partial
from typing import Any, Final, assert_never

import tantivy

from cratepy import limits
from cratepy.errors import BadRequest, StaleRouting
from cratepy.functions.analysis.analyzers import find_analyzer
from cratepy.functions.analysis.index_analyzers import TERM_BYTES_MAX, Analyzer, get_analyzer
from cratepy.functions.analysis.match_options import (
    BOOST_MAX,
    EXPANSIONS_DEFAULT,
    EXPANSIONS_MAX,
    FORMULA,
    MatchOptions,
    match_options,
    minimum_count,
)
from cratepy.functions.analysis.tokenizers import Token
from cratepy.model.catalog.full_text import (
    AnalyzerDefinition,
    Formula,
    IndexedSource,
    MatchQuery,
    PrefixQuery,
    TermsQuery,
    TextQuery,
)
from cratepy.resources.caches import Cache, CacheName
from cratepy.support.decoders import make_json_decoder
from cratepy.support.records import dataclass

#: The tantivy queries, and their costs, that are cached for one group of segments.
TEXT_QUERIES_CACHED_MAX: Final = 256

_MUST: Final = tantivy.Occur.Must
_SHOULD: Final = tantivy.Occur.Should
#: The maximum number of variants of a phrase that has several tokens at one position.
_PHRASES_MAX: Final = 32
#: A fuzzy word of up to this length is also looked for with a mark at each place, by two phrases for each.
_CUT_WORD_CHARS_MAX: Final = 64
#: Queries are cached per view. A changed shard gets a new view.
_new_cache: Final = partial(Cache[TextQuery, Any], CacheName.TEXT_QUERIES, TEXT_QUERIES_CACHED_MAX)
decode_formula: Final = make_json_decoder(Formula).decode
#: A cost higher than that of any short search.
UNKNOWN_COST: Final = 1 << 62
#: The cost of a MATCH with a longer text is not estimated.
_SHORT_TEXT_CHARS: Final = 256
#: The cost of reading a posting with positions, relative to one without.
_POSITIONS_COST: Final = 16
#: The cost of a posting that must be looked up in the other posting lists.
_SEEK_COST: Final = 4
#: The maximum number of index terms compared with a fuzzy word that has a fixed prefix.
_FUZZY_CANDIDATES_MAX: Final = 10_000


class Always(enum.Enum):
    """A query that matches all rows or none, and so needs no index."""

    EVERYTHING = enum.auto()
    NOTHING = enum.auto()


EVERYTHING: Final = Always.EVERYTHING
NOTHING: Final = Always.NOTHING
#: A tantivy query or an :class:`Always` value.
BuiltQuery = Any


@dataclass(frozen=True, slots=True)
class QueryBuilder:
    """Builds the tantivy queries for one group of segments. ``searcher`` is None if those segments have no index."""

    searcher: Any
    schema: Any
    #: The analyzer of each source that is indexed in these segments.
    indexed: Mapping[str, AnalyzerDefinition]
    #: The analyzer of every indexed source of the table.
    known: Mapping[str, AnalyzerDefinition]
    #: The table's custom analyzers.
    custom: Sequence[AnalyzerDefinition]
    #: The queries built so far. If few rows match, building a query takes longer than running it.
    _cache: Cache[TextQuery, BuiltQuery] = field(default_factory=_new_cache)
    _costs: Cache[TextQuery, int] = field(default_factory=_new_cache)

    def make(self, query: TextQuery) -> BuiltQuery:
        """Return the cached or newly built tantivy query, or the constant NOTHING or EVERYTHING if none is needed.

        Raises StaleRouting if the table has no text index of that name, and BadRequest for an invalid query.
        """
        built = self._cache.get(query)
        return self._cache.put(query, self._make(query)) if built is None else built

    def _make(self, query: TextQuery) -> BuiltQuery:
        """Translate a match, terms or prefix query into a tantivy query.

        Return NOTHING if it cannot match, and EVERYTHING if it matches every row.
        """
        match query:
            case MatchQuery():
                return self._match(query)
            case TermsQuery(source=source, values=values):
                values = tuple(value for value in dict.fromkeys(values) if _is_term(value))
                if not self._is_indexed(source) or not values:
                    return NOTHING
                if len(values) == 1:
                    return tantivy.Query.const_score_query(self._term(source, values[0]), 1.0)
                return tantivy.Query.term_set_query(self.schema, source, list(values))
            case PrefixQuery(source=source, prefix=prefix):
                if not self._is_indexed(source) or not _is_term(prefix):
                    return NOTHING
                return tantivy.Query.fuzzy_term_query(self.schema, source, prefix, 0, False, True)
            case _:
                assert_never(query)

    def estimate(self, query: TextQuery) -> int:
        """Estimate the number of matching documents from document frequencies."""
        match query:
            case TermsQuery(source=source, values=values):
                terms = [(source, value) for value in values if _is_term(value)]
            case PrefixQuery(source=source, prefix=prefix):
                if not self._is_indexed(source) or not _is_term(prefix):
                    return 0
                return int(self.searcher.search(self.make(query), limit=1).count)
            case MatchQuery():
                options = match_options(query.kind, query.options)
                if _has_unknown_terms(options):
                    built = self.make(query)
                    if isinstance(built, Always):
                        return int(self.searcher.num_docs) if built is EVERYTHING and self.searcher is not None else 0
                    return int(self.searcher.search(built, limit=1).count)
                per_source = [(s.source, self._tokens(s.source, query.text, options)) for s in query.sources]
                if options.is_and or options.kind == "phrase":
                    return sum(min((self._frequency(s, t.text) for t in tokens), default=0) for s, tokens in per_source)
                terms = [(source, token.text) for source, tokens in per_source for token in tokens]
            case _:
                assert_never(query)
        return sum(self._frequency(source, text) for source, text in dict.fromkeys(terms))

    def cost(self, query: TextQuery) -> int:
        """Estimate the maximum number of postings that a search reads.

        Return ``UNKNOWN_COST`` if document frequencies do not suffice.
        """
        known = self._costs.get(query)
        if known is None:
            known = self._costs.put(query, self._match_cost(query) if isinstance(query, MatchQuery) else UNKNOWN_COST)
        return known

    def _match_cost(self, query: MatchQuery) -> int:
        """Estimate the number of postings that a MATCH reads, with extra weight for phrases.

        ``UNKNOWN_COST`` means that document frequencies do not suffice.
        """
        options = match_options(query.kind, query.options)
        if (
            _has_unknown_terms(options)
            or len(query.text) > _SHORT_TEXT_CHARS
            or any(self._analyzer(source.source, options).may_be_costly for source in query.sources)
        ):
            return UNKNOWN_COST
        read = 0
        for source in query.sources:
            tokens = self._tokens(source.source, query.text, options)
            counts = [self._frequency(source.source, token.text) for token in tokens]
            words = self._analyzer(source.source, options).group_by_word(query.text, tokens)
            has_phrase = options.kind == "phrase" or any(word[0].position != word[-1].position for word in words)
            is_leapt = options.kind == "phrase" or (options.is_and and options.kind != "cross_fields")
            # If all words are required, the rarest one drives the intersection.
            here = min(sum(counts), _SEEK_COST * min(counts)) if counts and is_leapt else sum(counts)
            read += here * _POSITIONS_COST if has_phrase else here
        return read

    def _frequency(self, source: str, text: str) -> int:
        """Return the number of documents that have the term in the field, or 0 if it is not indexed."""
        return int(self.searcher.doc_freq(source, text)) if self._is_indexed(source) else 0

    def _is_indexed(self, source: str) -> bool:
        """Return True if these segments have an index for the source. Raise StaleRouting if the table has none."""
        if source in self.indexed:
            return True
        if source not in self.known:
            raise StaleRouting(f"there is no index {source} here")
        return False

    # --- MATCH -------------------------------------------------------------------------------------------------------

    def _match(self, query: MatchQuery) -> BuiltQuery:
        """Build the tantivy query for a MATCH over all of its fields, with their boosts."""
        options = match_options(query.kind, query.options)
        for source in query.sources:
            if not 0 <= source.boost <= BOOST_MAX:
                raise BadRequest(f"a boost must be a number from 0 to {BOOST_MAX:g}, not {source.boost}")
        if options.kind == "cross_fields":
            built = self._cross_fields(query, options)
        else:
            parts = [_apply_boost(self._one_field(s.source, query.text, options), s.boost) for s in query.sources]
            built = _disjunction_max(parts, options.tie_breaker)
        return _apply_boost(built, options.boost)

    def _analyzer(self, source: str, options: MatchOptions) -> Analyzer:
        """Return the analyzer for the query text: the one named in the options, or else the field's own."""
        if options.analyzer is not None:
            found = find_analyzer(options.analyzer, self.custom)
            if found is None:
                raise BadRequest(f"No analyzer found for [{options.analyzer}]")
            return get_analyzer(found)
        return get_analyzer(self.indexed[source] if self._is_indexed(source) else self.known[source])

    def _tokens(self, source: str, text: str, options: MatchOptions) -> list[Token]:
        """Analyze the query text for a field into searchable tokens. Raises BadRequest if there are too many."""
        tokens = [token for token in self._analyzer(source, options).tokens(text) if _is_term(token.text)]
        if len(tokens) > limits.MATCH_TOKENS_MAX:
            raise BadRequest(f"{len(tokens)} words in a MATCH are more than {limits.MATCH_TOKENS_MAX}")
        return tokens

    def _one_field(self, source: str, text: str, options: MatchOptions) -> BuiltQuery:
        """Build the query that matches a MATCH text against a single field."""
        if options.kind == FORMULA:
            return self._formula(source, decode_formula(text))
        tokens = self._tokens(source, text, options)
        if not tokens:
            return EVERYTHING if options.matches_all_without_terms else NOTHING
        if source not in self.indexed:
            return NOTHING
        match options.kind:
            case "phrase" if tokens[0].position != tokens[-1].position:
                return self._phrase(source, tokens, options.slop)
            case "phrase_prefix":
                return self._phrase_prefix(source, tokens, options)
            case _:
                words = self._analyzer(source, options).group_by_word(text, tokens)
                return _all_or_some([self._whole_word(source, word, options) for word in words], options)

    def _cross_fields(self, query: MatchQuery, options: MatchOptions) -> BuiltQuery:
        """Build a ``cross_fields`` query, in which each word may occur in any of the fields that analyze the text
        alike.
        """
        groups: dict[tuple[tuple[Token, ...], ...], list[IndexedSource]] = {}
        for source in query.sources:
            tokens = self._tokens(source.source, query.text, options)
            grouped = self._analyzer(source.source, options).group_by_word(query.text, tokens)
            groups.setdefault(tuple(map(tuple, grouped)), []).append(source)
        exact = dataclasses.replace(options, fuzziness=None)
        parts: list[BuiltQuery] = []
        for words, sources in groups.items():
            if not words:
                parts.append(EVERYTHING if options.matches_all_without_terms else NOTHING)
                continue
            present = [source for source in sources if source.source in self.indexed]
            clauses = [
                _disjunction_max(
                    [_apply_boost(self._whole_word(source.source, word, exact), source.boost) for source in present],
                    options.tie_breaker,
                )
                for word in words
            ]
            parts.append(_all_or_some(clauses, options) if present else NOTHING)
        return _disjunction_max(parts, 0.0)

    def _formula(self, source: str, formula: Formula) -> BuiltQuery:
        """Build the query for a formula. Segments without the index have no words, so a negation finds their rows."""
        if formula.operator == "phrase":
            return self._one_field(source, formula.text, match_options("phrase", ()))
        if formula.operator == "pattern":
            return tantivy.Query.regex_query(self.schema, source, formula.text) if self._is_indexed(source) else NOTHING
        parts = [self._formula(source, operand) for operand in formula.operands]
        if formula.operator == "or":
            return _disjunction_max(parts, 1.0)
        if formula.operator == "not":
            if isinstance(parts[0], Always):
                return EVERYTHING if parts[0] is NOTHING else NOTHING
            return tantivy.Query.boolean_query([(_MUST, tantivy.Query.all_query()), (tantivy.Occur.MustNot, parts[0])])
        if any(part is NOTHING for part in parts):
            return NOTHING
        required = [(_MUST, part) for part in parts if part is not EVERYTHING]
        return tantivy.Query.boolean_query(required) if required else EVERYTHING

    # --- words and phrases -------------------------------------------------------------------------------------------

    def _term(self, source: str, text: str) -> Any:
        """Return a tantivy query for one term in a field."""
        return tantivy.Query.term_query(self.schema, source, text, index_option="freq")

    def _whole_word(self, source: str, tokens: Sequence[Token], options: MatchOptions) -> Any:
        """Build the query for the tokens of one word, which the analyzer may have split."""
        found = self._word_parts(source, tokens, options)
        if options.fuzziness is None or not self._analyzer(source, options).splits_words:
            return found
        parts = [same[0].text for same in _group_by_position(tokens)]
        others = [
            self._phrase(source, [Token(text, at) for at, text in enumerate(cut)], 0)
            for cut in _list_other_cuts(parts, options)
        ]
        if len(parts) == 2 and options.edits(text := " ".join(parts)) and len(parts[0]) >= options.prefix_length:
            # The mark may be a surplus character, or stand for a letter.
            others.append(self._word(source, text, options))
        return _disjunction_max([found, tantivy.Query.const_score_query(_any(others), 1.0)], 0.0) if others else found

    def _word_parts(self, source: str, tokens: Sequence[Token], options: MatchOptions) -> Any:
        """Build the query for a word that is split in the index as it is here. Several parts are a phrase."""
        if tokens[0].position == tokens[-1].position:
            return _any([self._word(source, token.text, options) for token in tokens])
        phrase = self._phrase(source, tokens, 0)
        if not (edits := options.edits(" ".join(token.text for token in tokens))):
            return phrase
        # tantivy has no fuzzy phrases. Each part must be near a word of the row, and an edit spoils at most one part.
        each = dataclasses.replace(options, fuzziness=edits, prefix_length=0)
        parts = _group_by_position(tokens)
        near = [(_MUST, _any([self._word(source, token.text, each) for token in same])) for same in parts]
        exact = [(_SHOULD, _any([self._term(source, token.text) for token in same])) for same in parts]
        minimum = len(parts) - edits if len(parts) > edits else None
        return _any([phrase, tantivy.Query.boolean_query(near + exact, minimum_number_should_match=minimum)])

    def _word(self, source: str, text: str, options: MatchOptions) -> Any:
        """Build the query for one word: a term query, or a fuzzy query if the options allow edits."""
        edits = options.edits(text)
        if edits == 0:
            return self._term(source, text)
        if options.prefix_length:
            candidates = self.searcher.terms_with_prefix(
                source, text[: options.prefix_length], None, _FUZZY_CANDIDATES_MAX
            )
            near = [(term, count) for term, count in candidates if term != text and options.is_similar(text, term)]
            near.sort(key=lambda found: -found[1])
            words = [term for term, _ in near[: options.max_expansions - 1]]
            if not words:
                return self._term(source, text)
            fuzzy = tantivy.Query.term_set_query(self.schema, source, [text, *words])
        else:
            fuzzy = tantivy.Query.fuzzy_term_query(self.schema, source, text, edits, options.has_transpositions, False)
        return tantivy.Query.boolean_query([(_MUST, fuzzy), (_SHOULD, self._term(source, text))])

    def _phrase(self, source: str, tokens: Sequence[Token], slop: int) -> Any:
        """Return a phrase query for tokens at several positions. Those at the same position are alternatives."""
        choices = [[token.text for token in same] for same in _group_by_position(tokens)]
        positions = sorted({token.position for token in tokens})
        first = positions[0]
        ways = itertools.islice(itertools.product(*choices), _PHRASES_MAX)
        return _any(
            [
                tantivy.Query.phrase_query(
                    self.schema,
                    source,
                    [(position - first, text) for position, text in zip(positions, texts, strict=True)],
                    slop,
                )
                for texts in ways
            ]
        )

    def _phrase_prefix(self, source: str, tokens: Sequence[Token], options: MatchOptions) -> BuiltQuery:
        """Return a phrase query whose last token is expanded to the indexed terms that start with it."""
        *before, last = tokens
        is_single = all(token.position == last.position for token in before)
        # The parts of words are short and many, so the most frequent ones with a prefix would leave out too much.
        is_widened = self._analyzer(source, options).splits_words and options.max_expansions == EXPANSIONS_DEFAULT
        if is_widened and not is_single:
            rows = self._whole_word(source, before, dataclasses.replace(options, fuzziness=None))
            found = self.searcher.terms_with_prefix(source, last.text, None if options.slop else rows, EXPANSIONS_MAX)
        else:
            found = self.searcher.terms_with_prefix(source, last.text, None, options.max_expansions)
        if not found:
            return NOTHING
        ends = [term for term, _ in found]
        if is_single:
            others = [self._make(PrefixQuery(source=source, prefix=last.text))] if is_widened else []
            lowest = [tantivy.Query.const_score_query(query, 0.0) for query in others]
            return _disjunction_max([*(self._term(source, term) for term in ends), *lowest], 0.0)
        return _disjunction_max(
            [self._phrase(source, [*before, Token(term, last.position)], options.slop) for term in ends], 0.0
        )


def is_self_contained(query: TextQuery) -> bool:
    """Return True if whether a row matches depends only on the query and the row's segment.

    Words that are expanded to a limited number of terms depend on the other segments, and a named analyzer can change.
    """
    if not isinstance(query, MatchQuery):
        return True
    options = match_options(query.kind, query.options)
    return options.fuzziness is None and options.kind != "phrase_prefix" and options.analyzer is None


def has_pattern(query: TextQuery) -> bool:
    """Return True if every execution of the query walks the index's dictionary, however few rows it is limited to."""
    return isinstance(query, MatchQuery) and query.kind == FORMULA and decode_formula(query.text).has_pattern


def _list_other_cuts(parts: Sequence[str], options: MatchOptions) -> list[list[str]]:
    """Return the parts of the words that have one more mark than a fuzzy word, beside a character or in its place."""
    word = " ".join(parts)
    if not options.edits(word) or len(word) > _CUT_WORD_CHARS_MAX:
        return []
    places = range(max(options.prefix_length, 1), len(word))
    cuts = (f"{word[:at]} {word[at + lost :]}".split() for at in places for lost in (0, 1))
    return [cut for cut in cuts if len(cut) > len(parts)]


def _has_unknown_terms(options: MatchOptions) -> bool:
    """Return True if the tokens of a MATCH's text do not tell which rows it finds."""
    is_expanded = options.fuzziness is not None or options.kind in ("phrase_prefix", FORMULA)
    return is_expanded or options.matches_all_without_terms


def _is_term(text: str) -> bool:
    """Return True if the text is short enough to be an index term."""
    return len(text) <= TERM_BYTES_MAX // 4 or len(text.encode()) <= TERM_BYTES_MAX


def _group_by_position(tokens: Sequence[Token]) -> list[list[Token]]:
    """Group tokens by position. Tokens at the same position are alternatives."""
    return [list(same) for _, same in itertools.groupby(tokens, key=lambda token: token.position)]


def _any(queries: Sequence[Any]) -> Any:
    """Return a query that matches if any of the queries does."""
    if len(queries) == 1:
        return queries[0]
    return tantivy.Query.boolean_query([(_SHOULD, query) for query in queries])


def _all_or_some(clauses: Sequence[Any], options: MatchOptions) -> Any:
    """Combine clauses with AND, or with OR and ``minimum_should_match``, as the options specify."""
    if len(clauses) == 1:
        return clauses[0]
    if options.is_and:
        return tantivy.Query.boolean_query([(_MUST, clause) for clause in clauses])
    wanted = [(_SHOULD, clause) for clause in clauses]
    minimum = 1
    if options.minimum_should_match is not None:
        minimum = max(1, minimum_count(options.minimum_should_match, len(clauses)))
    # tantivy takes a faster path if no minimum is given.
    return tantivy.Query.boolean_query(wanted, minimum_number_should_match=minimum if minimum > 1 else None)


def _disjunction_max(parts: Sequence[BuiltQuery], tie_breaker: float) -> BuiltQuery:
    """Return a query that matches any of the parts, scoring the best one plus ``tie_breaker`` times the others."""
    if any(part is EVERYTHING for part in parts):
        return EVERYTHING
    present = [part for part in parts if part is not NOTHING]
    if not present:
        return NOTHING
    if len(present) == 1:
        return present[0]
    return tantivy.Query.disjunction_max_query(present, tie_breaker)


def _apply_boost(built: BuiltQuery, boost: float) -> BuiltQuery:
    if isinstance(built, Always) or boost == 1.0:
        return built
    return tantivy.Query.boost_query(built, boost)
