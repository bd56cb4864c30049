"""Translates full-text queries into tantivy queries.

The text of a MATCH is analyzed like the indexed texts and then assembled from term and phrase queries, so tantivy's
query parser never sees user input. Queries that would make tantivy panic are avoided: one-word phrases become terms,
edit distances are at most 2, and numbers are bounded. Source: Elasticsearch 7's match and multi-match queries, on which
CrateDB's MATCH is based.

Unlike there, ``cross_fields`` does not blend the term frequencies of its fields, and ``max_expansions`` limits only the
terms that are ranked (:mod:`cratepy.storage.text.expansions`).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import field
from functools import partial
from typing import Any, Final, assert_never

import tantivy

from cratepy import limits
from cratepy.errors import BadRequest, StaleRouting
from cratepy.functions.analysis.index_analyzers import TERM_BYTES_MAX, Analyzer, get_analyzer
from cratepy.functions.analysis.match_options import (
    BOOST_MAX,
    FORMULA,
    MatchOptions,
    match_options,
    minimum_count,
)
from cratepy.functions.analysis.phrase_positions import PhraseWord
from cratepy.functions.analysis.query_analyzers import find_query_analyzer
from cratepy.functions.analysis.tokenizers import Token
from cratepy.functions.analysis.word_forms import add_typed_prefix, correct_words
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
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.text.combining import EVERYTHING, NOTHING, Always, BuiltQuery, Combiner, apply_boost
from cratepy.storage.text.expansions import DISTANCE_WEIGHTS, expand_fuzzy_word, expand_pattern, expand_prefix
from cratepy.storage.text.hits import ListedHits, hit_count
from cratepy.storage.text.phrases import build_phrase, needs_positions
from cratepy.storage.text.plain_values import score_values
from cratepy.storage.text.searched_field import SearchedField
from cratepy.storage.text.view import SearchableGroup, TextView
from cratepy.support.decoders import make_json_decoder
from cratepy.support.records import dataclass

#: The tantivy queries, and their costs, that are cached for one group of segments.
TEXT_QUERIES_CACHED_MAX: Final = 256

_MUST: Final = tantivy.Occur.Must
#: So many listed hits take the place of one query in the cache.
_HITS_PER_CACHED_QUERY: Final = 512
#: A fuzzy word of up to this length is also looked for with a mark at each place, by two phrases for each.
_CUT_WORD_CHARS_MAX: Final = 64
#: Queries are cached per view. A changed shard gets a new view.
_new_cache: Final = partial(Cache[Any, Any], CacheName.TEXT_QUERIES, TEXT_QUERIES_CACHED_MAX)
decode_formula: Final = make_json_decoder(Formula).decode
#: A cost higher than that of any short search.
UNKNOWN_COST: Final = 1 << 62
#: The cost of a MATCH with a longer text is not estimated.
_SHORT_TEXT_CHARS: Final = 256
#: The cost of reading a posting with positions, relative to one without.
_POSITIONS_COST: Final = 16
#: The cost of a posting that must be looked up in the other posting lists.
_SEEK_COST: Final = 4

#: The tokens of one way to read a word or a phrase. Synonyms give several readings.
_Reading = Sequence[Token]


@dataclass(frozen=True, slots=True)
class QueryBuilder:
    """Builds the queries for one group of a view's segments. ``group`` is None for the segments without an index."""

    view: TextView
    group: SearchableGroup | None
    layout: Layout
    #: The analyzer of each source that is indexed in these segments.
    indexed: Mapping[str, AnalyzerDefinition]
    #: The analyzer of every indexed source of the table.
    known: Mapping[str, AnalyzerDefinition]
    #: The queries built so far. If few rows match, building a query takes longer than running it.
    _cache: Cache[tuple[TextQuery, bool], BuiltQuery] = field(default_factory=_new_cache)
    _costs: Cache[TextQuery, int] = field(default_factory=_new_cache)

    def make(self, query: TextQuery, *, is_scored: bool = True) -> BuiltQuery:
        """Return the cached or newly built query. Unless it ``is_scored``, its scores may mean nothing.

        Raises StaleRouting if the table has no text index of that name, and BadRequest for an invalid query.
        """
        if (built := self._cache.get((query, is_scored))) is None:
            built = self._make(query, is_scored=is_scored)
            size = 1 + built.count // _HITS_PER_CACHED_QUERY if isinstance(built, ListedHits) else 1
            self._cache.put((query, is_scored), built, size=size)
        return built

    def _make(self, query: TextQuery, *, is_scored: bool) -> BuiltQuery:
        match query:
            case MatchQuery():
                return _MatchBuilder(self, query, is_scored=is_scored).build()
            case TermsQuery(source=source, values=values):
                searched, terms = self.open_field(source, is_scored=False), list(filter(_is_term, values))
                if searched is None or not terms:
                    return NOTHING
                return tantivy.Query.const_score_query(searched.find_any_term(terms), 1.0)
            case PrefixQuery(source=source, prefix=prefix):
                searched = self.open_field(source, is_scored=False)
                return searched.find_prefix(prefix) if searched is not None and _is_term(prefix) else NOTHING
            case _:
                assert_never(query)

    def estimate(self, query: TextQuery) -> int:
        """Estimate the number of matching documents from document frequencies, or count them if those say nothing."""
        if isinstance(query, TermsQuery):
            return sum(self._frequency(query.source, value) for value in set(query.values) if _is_term(value))
        if isinstance(query, MatchQuery) and not _has_unknown_terms(
            options := match_options(query.kind, query.options)
        ):
            combine = min if options.is_and or options.kind == "phrase" else sum
            return sum(
                combine(self._count_words(source, self.read_words(source, query.text, options)) or [0])
                for source in (column.source for column in query.sources if not column.is_plain)
            )
        built = self.make(query, is_scored=False)
        if self.group is None or built is NOTHING:
            return 0
        return self.group.documents if built is EVERYTHING else hit_count(self.group, built)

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
            or any(
                source.is_plain or self.find_analyzer(source.source, options).may_be_costly for source in query.sources
            )
        ):
            return UNKNOWN_COST
        read = 0
        for source in query.sources:
            words = self.read_words(source.source, query.text, options)
            counts = self._count_words(source.source, words)
            if options.kind == "phrase":
                phrases = self.read_phrases(source.source, query.text, options)
            else:
                phrases = [tokens for word in words for tokens in word if tokens[0].position != tokens[-1].position]
            if any(needs_positions(_list_phrase_words(tokens), options.slop) for tokens in phrases):
                return UNKNOWN_COST
            is_leapt = options.kind == "phrase" or (options.is_and and options.kind != "cross_fields")
            # If all words are required, the rarest one drives the intersection.
            here = min(sum(counts), _SEEK_COST * min(counts)) if counts and is_leapt else sum(counts)
            read += here * _POSITIONS_COST if phrases else here
        return read

    def _count_words(self, source: str, words: Sequence[Sequence[_Reading]]) -> list[int]:
        """Return the number of rows with each token. The readings of a word are alternatives, and count together."""
        counts = []
        for word in words:
            found = [self._frequency(source, token.text) for tokens in word for token in tokens]
            counts += found if len(word) == 1 else [sum(found)]
        return counts

    def _frequency(self, source: str, text: str) -> int:
        """Return the number of documents that have the term in the field, or 0 if it is not indexed."""
        return int(self.group.searcher.doc_freq(source, text)) if self._is_indexed(source) and self.group else 0

    def _is_indexed(self, source: str) -> bool:
        """Return True if these segments have an index for the source. Raise StaleRouting if the table has none."""
        if source in self.indexed:
            return True
        if source not in self.known:
            raise StaleRouting(f"there is no index {source} here")
        return False

    def open_field(self, source: str, *, is_scored: bool) -> SearchedField | None:
        """Return the field of a source, or None if these segments lack it. Raises StaleRouting."""
        if not self._is_indexed(source) or self.group is None:
            return None
        return SearchedField(self.group, self.view.segments, source, is_scored)

    def find_analyzer(self, source: str, options: MatchOptions) -> Analyzer:
        return get_analyzer(self.find_definition(source, options))

    def find_definition(self, source: str, options: MatchOptions) -> AnalyzerDefinition:
        """Return the analyzer for the query text: the one named in the options, or else the field's own."""
        definition = self.indexed[source] if self._is_indexed(source) else self.known[source]
        return find_query_analyzer(options, source, definition, self.layout.definition.analyzers)

    def read_words(self, source: str, text: str, options: MatchOptions) -> list[list[list[Token]]]:
        """Return the readings of each word of the query text. Raises BadRequest if it has too many tokens."""
        words = list(filter(None, map(_keep_terms, self.find_analyzer(source, options).query_words(text))))
        _check_token_count(sum(max(map(len, word)) for word in words))
        return words

    def read_phrases(self, source: str, text: str, options: MatchOptions) -> list[list[Token]]:
        """Return the readings of the whole query text. Raises BadRequest if it has too many tokens."""
        phrases = _keep_terms(self.find_analyzer(source, options).query_phrases(text))
        _check_token_count(max(map(len, phrases), default=0))
        return phrases


class _MatchBuilder:
    """Builds the query of one MATCH for one group of segments."""

    def __init__(self, builder: QueryBuilder, query: MatchQuery, *, is_scored: bool) -> None:
        self._builder = builder
        self._query = query
        self._is_scored = is_scored
        self._options = match_options(query.kind, query.options)
        self._combiner = Combiner(builder.group, builder.view.segments)
        #: The other stems that each fuzzy term may stand for, by source.
        self._corrections: dict[str, Mapping[str, set[str]]] = {}

    def build(self) -> BuiltQuery:
        """Return the query over all columns, with their boosts."""
        options, sources = self._options, self._query.sources
        for source in sources:
            if not 0 <= source.boost <= BOOST_MAX and not source.is_plain:
                raise BadRequest(f"a boost must be a number from 0 to {BOOST_MAX:g}, not {source.boost}")
        parts = []
        if options.kind == "cross_fields":
            parts.append(self._cross_fields([source for source in sources if not source.is_plain]))
            sources = tuple(source for source in sources if source.is_plain)
        parts += [apply_boost(self._column(source), min(max(0.0, source.boost), BOOST_MAX)) for source in sources]
        return apply_boost(self._combiner.take_best(parts, options.tie_breaker), options.boost)

    def _column(self, column: IndexedSource) -> BuiltQuery:
        """Build the query for a single column or index."""
        source, text, options = column.source, self._query.text, self._options
        if column.is_plain:
            return self._plain_column(source) if self._is_scored else NOTHING
        if options.kind == FORMULA:
            return self._formula(source, decode_formula(text))
        if options.kind in ("phrase", "phrase_prefix"):
            return self._phrases(source, text)
        if not (words := self._builder.read_words(source, text, options)):
            return EVERYTHING if options.matches_all_without_terms else NOTHING
        searched = self._open(source)
        return NOTHING if searched is None else self._all_or_some([self._word(searched, word) for word in words])

    def _open(self, source: str) -> SearchedField | None:
        return self._builder.open_field(source, is_scored=self._is_scored)

    def _plain_column(self, source: str) -> BuiltQuery:
        view, group, layout = self._builder.view, self._builder.group, self._builder.layout
        found = score_values(view.segments, layout, source=source, text=self._query.text, options=self._options)
        ordinals = view.without_index if group is None else group.ordinals
        return ListedHits({ordinal: found[ordinal] for ordinal in ordinals if ordinal in found}) if found else NOTHING

    def _cross_fields(self, columns: Sequence[IndexedSource]) -> BuiltQuery:
        """Build a query in which each word may occur in any of the fields that analyze the text alike."""
        options, take_best = self._options, self._combiner.take_best
        groups: dict[tuple[tuple[_Reading, ...], ...], list[tuple[SearchedField, float]]] = {}
        for column in columns:
            read = self._builder.read_words(column.source, self._query.text, options)
            fields = groups.setdefault(tuple(tuple(map(tuple, word)) for word in read), [])
            if (searched := self._open(column.source)) is not None:
                fields.append((searched, column.boost))
        if () in groups and options.matches_all_without_terms:
            return EVERYTHING
        parts = []
        for words, fields in groups.items():
            if words and fields:
                each = [[apply_boost(self._word(where, word), boost) for where, boost in fields] for word in words]
                parts.append(self._all_or_some([take_best(clauses, options.tie_breaker) for clauses in each]))
        return take_best(parts)

    def _formula(self, source: str, formula: Formula) -> BuiltQuery:
        """Build the query for a formula. Segments without the index have no words, so a negation finds their rows."""
        if formula.operator == "phrase":
            return self._phrases(source, formula.text)
        if formula.operator == "pattern":
            return NOTHING if (searched := self._open(source)) is None else expand_pattern(searched, formula.text)
        if formula.operator == "first_version":
            analyzer = self._builder.find_analyzer(source, self._options)
            return EVERYTHING if analyzer.split.is_first_version else NOTHING
        parts = [self._formula(source, operand) for operand in formula.operands]
        if formula.operator == "or":
            return self._combiner.take_best(parts, 1.0)
        if formula.operator == "not":
            if isinstance(parts[0], Always):
                return EVERYTHING if parts[0] is NOTHING else NOTHING
            return tantivy.Query.boolean_query([(_MUST, tantivy.Query.all_query()), (tantivy.Occur.MustNot, parts[0])])
        if NOTHING in parts:
            return NOTHING
        required = [part for part in parts if part is not EVERYTHING]
        return self._combiner.require_all(required) if required else EVERYTHING

    def _all_or_some(self, clauses: Sequence[BuiltQuery]) -> BuiltQuery:
        """Combine clauses with AND, or with OR and ``minimum_should_match``, as the options specify."""
        if self._options.is_and:
            return self._combiner.require_all(clauses)
        wanted = self._options.minimum_should_match
        return self._combiner.require_some(clauses, 1 if wanted is None else minimum_count(wanted, len(clauses)))

    # --- words and phrases -------------------------------------------------------------------------------------------

    def _phrases(self, source: str, text: str) -> BuiltQuery:
        """Build the query for any reading of a phrase."""
        if not (readings := self._builder.read_phrases(source, text, self._options)):
            return EVERYTHING if self._options.matches_all_without_terms else NOTHING
        if (searched := self._open(source)) is None:
            return NOTHING
        return self._combiner.take_best([self._phrase(searched, tokens) for tokens in readings])

    def _phrase(self, searched: SearchedField, tokens: _Reading) -> BuiltQuery:
        options = self._options
        if options.kind == "phrase_prefix":
            return self._unfinished_phrase(searched, tokens)
        words = _list_phrase_words(tokens)
        return build_phrase(searched, words, options.slop) if words[1:] else self._reading(searched, tokens)

    def _unfinished_phrase(self, searched: SearchedField, tokens: _Reading) -> BuiltQuery:
        options = self._options
        definition = self._builder.find_definition(searched.source, options)
        *before, last = _list_phrase_words(add_typed_prefix(definition, self._query.text, tokens))
        if before:
            return build_phrase(searched, [*before, last._replace(is_prefix=True)], options.slop)
        return self._combiner.take_best([expand_prefix(searched, term, options.max_expansions) for term in last.terms])

    def _word(self, searched: SearchedField, readings: Sequence[_Reading]) -> BuiltQuery:
        if len(readings) == 1 and len(readings[0]) == 1 and self._options.fuzziness is None:
            return searched.find_term(readings[0][0].text)
        return self._combiner.take_best([self._reading(searched, tokens) for tokens in readings])

    def _reading(self, searched: SearchedField, tokens: _Reading) -> BuiltQuery:
        """Build the query for the tokens of one word. If the analyzer has split it, its parts are a phrase."""
        options, parts = self._options, _list_phrase_words(tokens)
        found = build_phrase(searched, parts, 0) if parts[1:] else self._alternatives(searched, parts[0], options)
        if options.fuzziness is None or not self._builder.find_analyzer(searched.source, options).splits_words:
            return found
        return self._combiner.take_best([found, *self._list_misspelt_parts(searched, parts)])

    def _alternatives(self, searched: SearchedField, word: PhraseWord, options: MatchOptions) -> BuiltQuery:
        if (stems := self._corrections.get(searched.source)) is None:
            definition = self._builder.find_definition(searched.source, options)
            stems = self._corrections[searched.source] = correct_words(definition, self._query.text, self._options)
        parts = [expand_fuzzy_word(searched, term, options, stems.get(term, ())) for term in word.terms]
        return self._combiner.require_some(parts)

    def _list_misspelt_parts(self, searched: SearchedField, parts: Sequence[PhraseWord]) -> Iterator[BuiltQuery]:
        """Yield queries for the typing errors in a word such as ``user_id``, which the index has in parts."""
        options, texts = self._options, [part.terms[0] for part in parts]
        for cut in _list_other_cuts(texts, options):
            phrase = build_phrase(searched, [PhraseWord(at, (text,)) for at, text in enumerate(cut)], 0)
            yield apply_boost(phrase, DISTANCE_WEIGHTS[1] * len(parts) / len(cut))
        if len(parts) == 1 or not (edits := options.edits(" ".join(texts))):
            return
        if len(parts) == 2 and len(texts[0]) >= options.prefix_length:
            # The mark may be a surplus character, or stand for a letter.
            yield expand_fuzzy_word(searched, " ".join(texts), options)
        # tantivy has no fuzzy phrases. Each part must be near a word of the row, and an edit spoils at most one part.
        each = dataclasses.replace(options, fuzziness=edits, prefix_length=0)
        required = [self._alternatives(searched, part, each) for part in parts]
        if len(parts) > edits:
            exact = [searched.find_any_term(part.terms) for part in parts]
            required.append(apply_boost(self._combiner.require_some(exact, len(parts) - edits), 0.0))
        yield apply_boost(self._combiner.require_all(required), DISTANCE_WEIGHTS[1])


def is_self_contained(query: TextQuery) -> bool:
    """Return True if whether a row matches depends only on the query and the row. A named analyzer can change."""
    return not isinstance(query, MatchQuery) or match_options(query.kind, query.options).analyzer is None


def has_pattern(query: TextQuery) -> bool:
    """Return True if every execution of the query walks the index's dictionary, however few rows it is limited to."""
    if not isinstance(query, MatchQuery):
        return False
    if query.kind == FORMULA:
        return decode_formula(query.text).has_pattern
    return query.kind == "phrase_prefix" and not query.text.isalnum()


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


def _keep_terms(readings: Sequence[_Reading]) -> list[list[Token]]:
    """Leave out the tokens that are too long for an index, and the readings that have no others."""
    return [kept for tokens in readings if (kept := [token for token in tokens if _is_term(token.text)])]


def _check_token_count(count: int) -> None:
    if count > limits.MATCH_TOKENS_MAX:
        raise BadRequest(f"{count} words in a MATCH are more than {limits.MATCH_TOKENS_MAX}")


def _list_phrase_words(tokens: _Reading) -> list[PhraseWord]:
    """Group tokens by position. Tokens at the same position are alternatives."""
    terms: dict[int, list[str]] = {}
    for token in tokens:
        terms.setdefault(token.position, []).append(token.text)
    return [PhraseWord(position, tuple(terms[position])) for position in sorted(terms)]
