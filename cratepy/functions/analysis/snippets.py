"""Implements ``highlight``, which returns the best passage of a text as HTML, with the words of a MATCH marked.

For the query ``fox``, the text ``a quick fox`` gives ``a quick <mark>fox</mark>``. ``highlight`` finds the *hits* (the
ranges of text that match), chooses the passage with the most different query words, and marks the hits in it.

The text is analyzed again, as its index would, because the index stores no offsets. The SQL analyzer appends the MATCH
predicates on the column to the call's arguments: their :class:`Searches` as JSON, and then each one's query text and
the values of its options that are parameters.
"""

from __future__ import annotations

import bisect
import collections
import contextlib
import dataclasses
import functools
import itertools
import re
import threading
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.functions.analysis.analyzers import find_analyzer, may_be_costly
from cratepy.functions.analysis.match_options import MatchOptions, match_options
from cratepy.functions.analysis.query_analyzers import find_query_analyzer
from cratepy.functions.analysis.tokenizers import Token
from cratepy.functions.analysis.words.spelling import LOGS_SPELLING
from cratepy.functions.scalar.text.patterns import find_matches
from cratepy.functions.signatures import Declaration, signatures
from cratepy.model.catalog.full_text import FIRST_ANALYZER_VERSION, AnalyzerDefinition
from cratepy.resources.work_budget import leave_event_loop
from cratepy.support.decoders import make_json_decoder
from cratepy.types.memory_checks import reserve

if TYPE_CHECKING:
    from cratepy.functions.analysis.word_offsets import LocatedToken

#: The characters of a text that ``highlight`` looks at, and the analyzed queries that it remembers.
HIGHLIGHT_CHARS_MAX: Final = 1_000_000
HIGHLIGHT_QUERIES_MAX: Final = 16
#: The occurrences of each term of ``search`` that ``highlight`` finds in one text.
HIGHLIGHT_OCCURRENCES_MAX: Final = 1_000
#: The words that ``highlight`` compares to find phrases in one text. It does not look for them beyond them.
HIGHLIGHT_PHRASE_STEPS_MAX: Final = 5_000_000

HIGHLIGHT: Final = "highlight"
#: The characters of the text that a snippet has unless the call says otherwise.
DEFAULT_LENGTH: Final = 200
#: The memory of a token that is kept until the queries have been matched, and of a hit without its query words.
_TOKEN_BYTES: Final = 150
_HIT_BYTES: Final = 200
#: How many tokens an analyzer such as an n-gram tokenizer may make of a character.
_COSTLY_TOKENS: Final = 32
#: Long texts take turns, so that each check of the node's memory sees what the others use. They would share the
#: interpreter's lock anyway.
_LONG_TEXT_LOCK: Final = threading.Lock()
_ESCAPES: Final = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "'": "&#39;"})
_FIRST_WORD_END: Final = re.compile(r"\S*\s+")


class Search(msgspec.Struct, frozen=True, omit_defaults=True):
    """A MATCH on one index that covers the text. ``analyzer`` is the index's."""

    analyzer: str
    kind: str
    options: tuple[tuple[str, str], ...] = ()
    #: The names of the options whose values are arguments of the call.
    late_options: tuple[str, ...] = ()
    version: int = FIRST_ANALYZER_VERSION
    #: The physical name of the index.
    source: str = ""


class Searches(msgspec.Struct, frozen=True, omit_defaults=True):
    """The MATCH predicates of one call, and the custom analyzers of their table. This is sent in plans."""

    searches: tuple[Search, ...] = ()
    analyzers: tuple[AnalyzerDefinition, ...] = ()
    #: The regular expressions of the terms of ``search``. The first group of each is marked.
    terms: tuple[str, ...] = ()
    #: True if they expect a respelled text. Nodes of release 0.5.0 neither make nor understand such terms.
    are_respelled: bool = False


class _Query(NamedTuple):
    """A search whose text has been analyzed. ``terms`` has the alternatives at each position of the text."""

    analyzer: AnalyzerDefinition
    options: MatchOptions
    terms: dict[int, frozenset[str]]

    @property
    def is_phrase(self) -> bool:
        """True if the words have to be next to each other. A phrase of one word is searched like any word."""
        return len(self.terms) > 1 and self.options.kind in ("phrase", "phrase_prefix")


class _Hit(NamedTuple):
    """A range of the text to mark. ``origins`` has a bit set for each position of a query that found the range."""

    start: int
    end: int
    origins: int


def highlight(text: str, length: int = DEFAULT_LENGTH, searches: str = "{}", *values: str) -> str:
    """Return the passage of at most ``length`` characters that has the most words of the searches, as HTML.

    Raises CircuitBreaking if the node lacks the memory to analyze the text.
    """
    from cratepy.functions.analysis.word_offsets import strip_markup  # imports tantivy

    if not 0 < length <= HIGHLIGHT_CHARS_MAX:
        raise BadRequest(f"The length of highlight must be from 1 to {HIGHLIGHT_CHARS_MAX}, not {length}")
    leave_event_loop()
    queries, given = _analyze_queries(searches, values)
    analyzers = dict.fromkeys(query.analyzer for query in queries)
    is_cut, text = len(text) > HIGHLIGHT_CHARS_MAX, text[:HIGHLIGHT_CHARS_MAX]
    text = min((strip_markup(text, analyzer) for analyzer in analyzers), key=len, default=text)
    tokens_max = len(text) * (_COSTLY_TOKENS if any(map(may_be_costly, analyzers)) else 1)
    with _LONG_TEXT_LOCK if tokens_max >= limits.LARGE_VALUE_BYTES else contextlib.nullcontext():
        hits = _find_hits(text, queries, given)
        start, end = _choose_passage(text, hits, length)
        return "…" * (start > 0) + _mark_hits(text, hits, start, end) + "…" * (is_cut or end < len(text))


@functools.lru_cache(maxsize=HIGHLIGHT_QUERIES_MAX)
def _analyze_queries(encoded: str, values: tuple[str, ...]) -> tuple[tuple[_Query, ...], Searches]:
    """Return the analyzed searches of a call, and the decoded ones. Raises BadRequest for an invalid option."""
    given, remaining, queries = make_json_decoder(Searches).decode(encoded), iter(values), []
    for search in given.searches:
        text = next(remaining)
        options = match_options(search.kind, (*search.options, *zip(search.late_options, remaining, strict=False)))
        indexing = find_analyzer(search.analyzer, given.analyzers, search.version)
        if indexing is None:
            raise BadRequest(f"No analyzer found for [{search.analyzer}]")
        analyzer = find_query_analyzer(options, search.source, indexing, given.analyzers)
        for part_options, part in _list_query_parts(analyzer, text, options):
            groups = itertools.groupby(part, key=lambda token: token.position)
            queries.append(
                _Query(indexing, part_options, {at: frozenset(token.text for token in same) for at, same in groups})
            )
    return tuple(queries), given


def _list_query_parts(
    definition: AnalyzerDefinition, text: str, options: MatchOptions
) -> list[tuple[MatchOptions, list[Token]]]:
    """Return the phrases or lists of words that a search looks for, each with the options to find it."""
    from cratepy.functions.analysis.index_analyzers import get_analyzer
    from cratepy.functions.analysis.word_forms import add_typed_prefix, correct_words

    analyzer, exact = get_analyzer(definition), dataclasses.replace(options, kind="phrase", fuzziness=None)
    has_inner_phrases = analyzer.splits_words or analyzer.chain.has_rewrites
    if options.kind in ("phrase", "phrase_prefix") or not has_inner_phrases:
        parts = analyzer.query_phrases(text)
    else:
        parts = [reading for word in analyzer.query_words(text) for reading in word][: limits.MATCH_TOKENS_MAX]
        options = exact if options.fuzziness is None else options
    parts, others = [tokens[: limits.MATCH_TOKENS_MAX] for tokens in parts], []
    if options.kind == "phrase_prefix":
        parts = [add_typed_prefix(definition, text, tokens) for tokens in parts]
    elif options.kind != "phrase" or all(tokens[0].position == tokens[-1].position for tokens in parts):
        others = [[Token(stem, 0) for stem in stems] for stems in correct_words(definition, text, options).values()]
    # A search without tokens still tells which analyzer strips the markup of the text.
    return [(options, tokens) for tokens in parts or [[]]] + [(exact, tokens) for tokens in others if tokens]


# --- matching, as ``storage.text.queries`` asks the index ------------------------------------------------------------


def _find_hits(text: str, queries: Sequence[_Query], searches: Searches) -> list[_Hit]:
    """Return the ranges that the queries find, in order. A range is listed once, however many query words find it."""
    found: dict[tuple[int, int], int] = {}
    first_bit = steps = 0
    for analyzer in dict.fromkeys(query.analyzer for query in queries):
        by_term = _group_tokens(text, analyzer)
        for query in queries:
            if query.analyzer != analyzer:
                continue
            if query.is_phrase:  # Synonyms can make hundreds of phrases of one.
                if steps >= HIGHLIGHT_PHRASE_STEPS_MAX:
                    continue
                steps += sum(len(by_term.get(term, ())) for terms in query.terms.values() for term in terms)
            bits = {position: 1 << bit for bit, position in enumerate(query.terms, first_bit)}
            first_bit += len(bits)
            for token, origins in _find_matches(query, by_term, bits):
                span = token.start, token.end
                found[span] = found.get(span, 0) | origins
        del by_term
    for span, bit in _find_terms(text, searches, first_bit) if searches.terms else ():
        found[span] = found.get(span, 0) | 1 << bit
    hits = [_Hit(*span, origins) for span, origins in (found.popitem() for _ in range(len(found)))]
    hits.sort()
    return hits


def _find_terms(text: str, searches: Searches, first_bit: int) -> Iterator[tuple[tuple[int, int], int]]:
    """Return each range that has a term of ``search``, with the number of that term's bit."""
    from cratepy.functions.analysis.word_offsets import respell_traceably

    respelled, restore_spans = respell_traceably(text, LOGS_SPELLING) if searches.are_respelled else (text, None)
    found = [
        (occurrence.span(1), bit)
        for bit, term in enumerate(searches.terms, first_bit)
        for occurrence in find_matches(term, "", respelled, count=HIGHLIGHT_OCCURRENCES_MAX)
    ]
    if restore_spans is None:
        return iter(found)
    return zip(restore_spans(span for span, _ in found), (bit for _, bit in found), strict=True)


def _group_tokens(text: str, analyzer: AnalyzerDefinition) -> dict[str, list[LocatedToken]]:
    """Analyze the text, and return the tokens of each term."""
    from cratepy.functions.analysis.word_offsets import locate_tokens

    by_term: dict[str, list[LocatedToken]] = collections.defaultdict(list)
    tokens = locate_tokens(text, analyzer)
    while some := list(itertools.islice(tokens, limits.LARGE_VALUE_BYTES // _TOKEN_BYTES)):
        reserve(HIGHLIGHT, 0, work_bytes=_TOKEN_BYTES * len(some))
        for token in some:
            by_term[token.text].append(token)
    return by_term


def _find_matches(
    query: _Query, by_term: Mapping[str, list[LocatedToken]], bits: Mapping[int, int]
) -> Iterator[tuple[LocatedToken, int]]:
    """Yield each token that the query finds, with the ``bits`` of the positions in the query that it stands for."""
    origins: dict[str, int] = collections.defaultdict(int)
    candidates: dict[int, list[LocatedToken]] = {}
    # The positions with the same words share one list, because a query may repeat a frequent word many times.
    merge = functools.cache(
        lambda terms: sorted((token for term in terms for token in by_term[term]), key=_get_position)
    )
    for position, bit in bits.items():
        terms = tuple(_expand_terms(query, position, by_term))
        for term in terms:
            origins[term] |= bit
        if query.is_phrase:
            candidates[position] = merge(terms)
    hit_bytes = _HIT_BYTES + max(bits.values(), default=0).bit_length() // 8
    reserve(HIGHLIGHT, 0, work_bytes=hit_bytes * sum(len(by_term[term]) for term in origins))
    if query.is_phrase:
        return ((token, bits[position]) for token, position in _find_phrases(candidates, query.options.slop))
    return ((token, same) for term, same in origins.items() for token in by_term[term])


def _expand_terms(query: _Query, position: int, present: Collection[str]) -> list[str]:
    """Return the terms of the text that the alternatives at one position of a query stand for."""
    wanted, options = query.terms[position], query.options
    if options.kind == "phrase_prefix" and position == next(reversed(query.terms)):
        return [term for term in present if term.startswith(tuple(wanted))]
    if options.fuzziness is None or query.is_phrase:
        return [term for term in sorted(wanted) if term in present]
    return [term for term in present if any(options.is_similar(word, term) for word in wanted)]


def _find_phrases(found: dict[int, list[LocatedToken]], slop: int) -> Iterator[tuple[LocatedToken, int]]:
    """Yield the tokens that form the phrase, given the candidates for each of its positions, in order."""
    import numpy as np

    from cratepy.functions.analysis.phrase_positions import PhraseWord, find_phrase

    if not all(found.values()):
        return
    # Each candidate may begin a match, which is then compared with the other words.
    count_max = HIGHLIGHT_PHRASE_STEPS_MAX // max(len(found) * (len(found) - 1), 1)
    positions = {}
    for offset, tokens in found.items():
        word = PhraseWord(offset, tuple(sorted({token.text for token in tokens[:count_max]})))
        positions[word] = np.unique([token.position for token in tokens[:count_max]])
    starts, distances = find_phrase(positions, slop)
    for start, end in zip(starts.tolist(), (starts + distances).tolist(), strict=True):
        taken: set[int] = set()
        for offset, tokens in found.items():
            at = bisect.bisect_left(tokens, start + offset, key=_get_position)
            while tokens[at].position in taken and at + 1 < len(tokens) and tokens[at + 1].position <= end + offset:
                at += 1
            taken.add(tokens[at].position)
            yield tokens[at], offset


def _get_position(token: LocatedToken) -> int:
    return token.position


# --- the passage -----------------------------------------------------------------------------------------------------


def _choose_passage(text: str, hits: Sequence[_Hit], length: int) -> tuple[int, int]:
    """Return the start and end of the passage: centred on the best hits, and without partial words where possible."""
    low, high = _choose_best_hits(hits, length)
    high = min(high, low + length)
    start = max(0, min(low - (length - (high - low)) // 2, len(text) - length))
    end = min(len(text), start + length)
    if start and (partial := _FIRST_WORD_END.match(text, start - 1, low)):
        start = partial.end()
    if end < len(text) and (partial := _FIRST_WORD_END.match(text[max(high, start + 1) : end + 1][::-1])):
        end += 1 - partial.end()
    return start, end


def _choose_best_hits(hits: Sequence[_Hit], length: int) -> tuple[int, int]:
    """Return the first range of hits within ``length`` that has the most different query words, then most hits."""
    best, chosen, first, count = (0, 0), (0, 0), 0, 0
    # A window slides over the hits. These count its hits by their origins, and its distinct origins by query word.
    origins: collections.Counter[int] = collections.Counter()
    words: collections.Counter[int] = collections.Counter()
    for last, hit in enumerate(hits):
        count += hit.origins.bit_count()
        origins[hit.origins] += 1
        if origins[hit.origins] == 1:
            words.update(_list_bits(hit.origins))
        while first < last and hit.end - hits[first].start > length:
            dropped, first = hits[first].origins, first + 1
            count -= dropped.bit_count()
            if _count_down(origins, dropped):
                for bit in _list_bits(dropped):
                    _count_down(words, bit)
        score = (len(words), count) if hit.end - hit.start <= length else (1, 1)  # A hit that is cut counts once.
        if score > best:
            best, chosen = score, (hits[first].start, hit.end)
    return chosen


def _list_bits(number: int) -> Iterator[int]:
    """Yield the index of each bit that is set."""
    while number:
        yield (bit := number.bit_length() - 1)
        number ^= 1 << bit


def _count_down(counts: collections.Counter[int], key: int) -> bool:
    """Subtract one from a count. If that makes it zero, remove the key and return True."""
    counts[key] -= 1
    if is_last := not counts[key]:
        del counts[key]
    return is_last


def _mark_hits(text: str, hits: Sequence[_Hit], start: int, end: int) -> str:
    """Escape a passage of the text, and put its hits in ``mark`` elements. Hits that touch or overlap share one."""
    ranges: list[list[int]] = []
    for hit in hits:
        low, high = max(hit.start, start), min(hit.end, end)
        if ranges and low <= ranges[-1][1]:
            ranges[-1][1] = max(ranges[-1][1], high)
        elif low < high:
            ranges.append([low, high])
    cuts = itertools.pairwise([start, *itertools.chain.from_iterable(ranges), end])
    pieces = (text[low:high].translate(_ESCAPES) for low, high in cuts)
    return "".join(f"<mark>{piece}</mark>" if number % 2 else piece for number, piece in enumerate(pieces))


DECLARATIONS: Final = (
    Declaration(
        name=HIGHLIGHT,
        signatures=signatures("text -> text", "text,integer -> text"),
        row=highlight,
        is_costly=True,
        library="tantivy",
    ),
)
