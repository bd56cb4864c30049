"""Implements ``highlight``, which returns the best passage of a text as HTML, with the words of a MATCH marked.

The text is analyzed again, as its index would, because the index stores no offsets. The SQL analyzer appends the MATCH
predicates on the column to the call's arguments: their :class:`Searches` as JSON, and then each one's query text and
the values of its options that are parameters.
"""

from __future__ import annotations

import bisect
import collections
import functools
import itertools
import re
from collections.abc import Collection, Iterator, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from cratepy import limits
from cratepy.errors import BadRequest
from cratepy.functions.analysis.analyzers import find_analyzer
from cratepy.functions.analysis.match_options import MatchOptions, match_options
from cratepy.functions.signatures import Declaration, signatures
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.types.memory_checks import require_worker_thread

if TYPE_CHECKING:
    from cratepy.functions.analysis.word_offsets import LocatedToken

HIGHLIGHT: Final = "highlight"
#: The characters of the text that a snippet has unless the call says otherwise.
DEFAULT_LENGTH: Final = 200
_ESCAPES: Final = str.maketrans({"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "'": "&#39;"})
_FIRST_WORD_END: Final = re.compile(r"\S*\s+")


class Search(msgspec.Struct, frozen=True, omit_defaults=True):
    """A MATCH on one index that covers the text. ``analyzer`` is the index's."""

    analyzer: str
    kind: str
    options: tuple[tuple[str, str], ...] = ()
    #: The names of the options whose values are arguments of the call.
    late_options: tuple[str, ...] = ()


class Searches(msgspec.Struct, frozen=True, omit_defaults=True):
    """The MATCH predicates of one call, and the custom analyzers of their table. This is sent in plans."""

    searches: tuple[Search, ...] = ()
    analyzers: tuple[AnalyzerDefinition, ...] = ()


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
    """A range of the text to mark, and the numbers of the query and of the position in it that found the range."""

    start: int
    end: int
    origin: tuple[int, int]


def highlight(text: str, length: int = DEFAULT_LENGTH, searches: str = "{}", *values: str) -> str:
    """Return the passage of at most ``length`` characters that has the most words of the searches, as HTML."""
    from cratepy.functions.analysis.word_offsets import locate_tokens, strip_markup  # imports tantivy

    if not 0 < length <= limits.HIGHLIGHT_CHARS_MAX:
        raise BadRequest(f"The length of highlight must be from 1 to {limits.HIGHLIGHT_CHARS_MAX}, not {length}")
    require_worker_thread()
    queries = _analyze_queries(searches, values)
    analyzers = dict.fromkeys(query.analyzer for query in queries)
    is_cut, text = len(text) > limits.HIGHLIGHT_CHARS_MAX, text[: limits.HIGHLIGHT_CHARS_MAX]
    text = min((strip_markup(text, analyzer) for analyzer in analyzers), key=len, default=text)
    tokens = {analyzer: locate_tokens(text, analyzer) for analyzer in analyzers}
    hits = sorted(
        _Hit(token.start, token.end, (number, position))
        for number, query in enumerate(queries)
        for token, position in _find_matches(query, tokens[query.analyzer])
    )
    start, end = _choose_passage(text, hits, length)
    return "…" * (start > 0) + _mark_hits(text, hits, start, end) + "…" * (is_cut or end < len(text))


@functools.lru_cache(maxsize=limits.HIGHLIGHT_QUERIES_MAX)
def _analyze_queries(encoded: str, values: tuple[str, ...]) -> tuple[_Query, ...]:
    """Decode the searches of a call and analyze their texts. Raises BadRequest for an invalid option."""
    from cratepy.functions.analysis.index_analyzers import get_analyzer

    given, remaining, queries = msgspec.json.decode(encoded, type=Searches), iter(values), []
    for search in given.searches:
        text = next(remaining)
        options = match_options(search.kind, (*search.options, *zip(search.late_options, remaining, strict=False)))
        indexing = find_analyzer(search.analyzer, given.analyzers)
        searching = find_analyzer(options.analyzer or search.analyzer, given.analyzers)
        if indexing is None or searching is None:
            raise BadRequest(f"No analyzer found for [{options.analyzer or search.analyzer}]")
        tokens = get_analyzer(searching).tokens(text)[: limits.MATCH_TOKENS_MAX]
        groups = itertools.groupby(tokens, key=lambda token: token.position)
        queries.append(_Query(indexing, options, {at: frozenset(one.text for one in same) for at, same in groups}))
    return tuple(queries)


# --- matching, as ``storage.text.queries`` asks the index ------------------------------------------------------------


def _find_matches(query: _Query, tokens: Sequence[LocatedToken]) -> Iterator[tuple[LocatedToken, int]]:
    """Yield each token that the query finds, with the position in the query that it stands for."""
    by_term: dict[str, list[LocatedToken]] = collections.defaultdict(list)
    for token in tokens:
        by_term[token.text].append(token)
    found = {
        position: [token for term in _expand_terms(query, position, by_term) for token in by_term[term]]
        for position in query.terms
    }
    if query.is_phrase:
        yield from _find_phrases(found, query.options.slop)
    else:
        yield from ((token, position) for position, same in found.items() for token in same)


def _expand_terms(query: _Query, position: int, present: Collection[str]) -> list[str]:
    """Return the terms of the text that the alternatives at one position of a query stand for."""
    wanted, options = query.terms[position], query.options
    if options.kind == "phrase_prefix" and position == next(reversed(query.terms)):
        return [term for term in present if term.startswith(tuple(wanted))]
    if options.fuzziness is None or query.is_phrase:
        return [term for term in sorted(wanted) if term in present]
    return [term for term in present if any(options.is_similar(word, term) for word in wanted)]


def _find_phrases(found: dict[int, list[LocatedToken]], slop: int) -> Iterator[tuple[LocatedToken, int]]:
    """Yield the tokens that form the phrase, given the candidates for each of its positions.

    Each word is the candidate nearest to where the word before it suggests, and the distances add up to the slop.
    """
    (first, openings), *others = ((at, sorted(same, key=_get_position)) for at, same in found.items())
    if not all(found.values()):
        return
    for opening in openings:
        phrase, spare = [(opening, first)], slop
        for position, candidates in others:
            expected = phrase[-1][0].position + position - phrase[-1][1]
            at = bisect.bisect_left(candidates, expected, key=_get_position)
            distance, nearest = min((abs(one.position - expected), one) for one in candidates[max(at - 1, 0) : at + 1])
            if (spare := spare - distance) < 0:
                break
            phrase.append((nearest, position))
        else:
            yield from phrase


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
    """Return the range of the first hits within ``length`` that have the most different query words, then most hits."""
    best, chosen, first = (0, 0), (0, 0), 0
    origins: collections.Counter[tuple[int, int]] = collections.Counter()
    for last, hit in enumerate(hits):
        origins[hit.origin] += 1
        while first < last and hit.end - hits[first].start > length:
            origins[hits[first].origin] -= 1
            if not origins[hits[first].origin]:
                del origins[hits[first].origin]
            first += 1
        if (score := (len(origins), last - first)) > best:
            best, chosen = score, (hits[first].start, hit.end)
    return chosen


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
