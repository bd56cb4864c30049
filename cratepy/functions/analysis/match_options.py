"""Parses and validates the options of MATCH: ``USING kind WITH (option = value, …)``.

Options and error messages follow CrateDB's MATCH predicate, and Elasticsearch 7 for ``fuzziness`` and
``minimum_should_match``. ``cutoff_frequency``, ``rewrite`` and ``fuzzy_rewrite`` are ignored with a notice.
"""

from __future__ import annotations

import functools
import math
import re
from collections.abc import Sequence
from typing import Final

from cratepy.errors import BadRequest
from cratepy.functions.analysis.tokenizers import TOKEN_CHARS_MAX
from cratepy.support.records import dataclass

#: The combinations of options of MATCH that stay validated.
MATCH_OPTIONS_CACHED_MAX: Final = 1_024

KINDS: Final = ("best_fields", "most_fields", "cross_fields", "phrase", "phrase_prefix")
#: A match type that only ``search`` uses. Its text is a ``model.catalog.full_text.Formula``.
FORMULA: Final = "formula"
#: Lucene's ``FuzzyQuery.defaultMaxExpansions``, and our limit.
EXPANSIONS_DEFAULT: Final = 50
EXPANSIONS_MAX: Final = 1_024
_SLOP_MAX: Final = 1_000_000
#: Scores are 32-bit floats. The product of two such boosts stays well within their range.
BOOST_MAX: Final = 1e9
_WORDS: Final = ("best_fields", "most_fields", "cross_fields")
_PHRASES: Final = ("phrase", "phrase_prefix")
#: An option that only the SQL analyzer adds. It puts the names of a user's options into lower case.
SENT_ANALYZERS: Final = "Analyzers"
#: Option → kinds it may be used with.
_ALLOWED: Final = {
    "analyzer": KINDS,
    "boost": KINDS,
    "zero_terms_query": KINDS,
    "max_expansions": KINDS,
    "fuzziness": KINDS,
    "prefix_length": KINDS,
    "fuzzy_transpositions": KINDS,
    "fuzzy_rewrite": KINDS,
    "tie_breaker": KINDS,
    "cutoff_frequency": _WORDS,
    "operator": _WORDS,
    "minimum_should_match": _WORDS,
    "slop": _PHRASES,
    "rewrite": KINDS,
}
_REWRITE: Final = re.compile(r"(constant_score(_auto|_filter|_boolean)?|scoring_boolean|top_terms(_boost)?_\d+)", re.I)
_MINIMUM: Final = re.compile(r"(\d{1,18}<)?-?\d{1,9}%?")


@dataclass(frozen=True, slots=True, kw_only=True)
class MatchOptions:
    """The validated match type and options of a MATCH predicate."""

    kind: str
    analyzer: str | None = None
    #: A ``query_analyzers.SentAnalyzers`` as JSON, or "".
    sent_analyzers: str = ""
    boost: float = 1.0
    is_and: bool = False
    minimum_should_match: str | None = None
    #: None for exact matching, a fixed edit distance, or for ``AUTO`` the word lengths from which 1 and 2 edits are
    #: allowed.
    fuzziness: int | tuple[int, int] | None = None
    prefix_length: int = 0
    has_transpositions: bool = False
    max_expansions: int = EXPANSIONS_DEFAULT
    slop: int = 0
    tie_breaker: float = 0.0
    matches_all_without_terms: bool = False

    def edits(self, word: str) -> int:
        """Return the edit distance that is allowed for a word of the query."""
        if len(word) > TOKEN_CHARS_MAX or len(word) < self.prefix_length:
            return 0
        match self.fuzziness:
            case None:
                return 0
            case int() as edits:
                return edits
            case low, high:
                return 0 if len(word) < low else 1 if len(word) < high else 2

    def is_similar(self, word: str, term: str) -> bool:
        """Return True if a word of the query finds this term, with the edits that are allowed for it."""
        return bool(self.select_similar(word, [term]))

    def select_similar(self, word: str, terms: Sequence[str]) -> list[str]:
        """Return the terms that a word of the query finds."""
        from rapidfuzz import distance, process

        measure = distance.OSA.distance if self.has_transpositions else distance.Levenshtein.distance
        near = process.extract(word, terms, scorer=measure, score_cutoff=self.edits(word), limit=None)
        return [term for term, _, _ in near if term.startswith(word[: self.prefix_length])]


def match_options(kind: str | None, options: Sequence[tuple[str, str]]) -> MatchOptions:
    """Parse the match type and options of a MATCH. Raise BadRequest for an unknown type, option or value."""
    return MatchOptions(kind=FORMULA) if kind == FORMULA else _match_options(kind, tuple(options))


def check_option_names(kind: str | None, names: Sequence[str]) -> str:
    """Validate the match type and the option names, and return the type in lower case.

    Raises BadRequest for an unknown type or option, or an option that does not apply to the type.
    """
    kind = "best_fields" if kind is None else kind.lower()
    if kind not in KINDS:
        raise BadRequest(f"invalid MATCH type '{kind}' for type 'text'")
    for name in names:
        if name.lower() not in _ALLOWED:
            raise BadRequest(f"unknown match option '{name}'")
    refused = [name for name in dict.fromkeys(map(str.lower, names)) if kind not in _ALLOWED[name]]
    if refused:
        raise BadRequest(f'match predicate option(s) "{", ".join(refused)}" cannot be used with matchType "{kind}"')
    return kind


@functools.lru_cache(MATCH_OPTIONS_CACHED_MAX)
def _match_options(kind: str | None, options: tuple[tuple[str, str], ...]) -> MatchOptions:
    """Validate the match type and options of a MATCH predicate, and fill in the defaults."""
    kind = check_option_names(kind, [name for name, _ in options if name != SENT_ANALYZERS])
    given = {name.lower(): value for name, value in options}
    for name in ("rewrite", "fuzzy_rewrite"):
        if name in given and not _REWRITE.fullmatch(given[name]):
            raise _invalid_option_error(name, given[name])
    if "cutoff_frequency" in given:
        _parse_number(given, "cutoff_frequency", 0.0, low=0.0, high=1e18)
    fuzziness = _parse_fuzziness(given)
    if fuzziness is not None and kind == "cross_fields":
        raise BadRequest("Fuzziness not allowed for type [cross_fields]")
    return MatchOptions(
        kind=kind,
        analyzer=given.get("analyzer"),
        sent_analyzers=dict(options).get(SENT_ANALYZERS, ""),
        boost=_parse_number(given, "boost", 1.0, low=0.0, high=BOOST_MAX),
        is_and=_parse_choice(given, "operator", ("or", "and")) == "and",
        minimum_should_match=_parse_minimum_should_match(given),
        fuzziness=fuzziness,
        prefix_length=int(_parse_number(given, "prefix_length", 0, low=0, high=1_000)),
        has_transpositions=_parse_choice(given, "fuzzy_transpositions", ("false", "true")) == "true",
        max_expansions=int(_parse_number(given, "max_expansions", EXPANSIONS_DEFAULT, low=1, high=EXPANSIONS_MAX)),
        slop=int(_parse_number(given, "slop", 0, low=0, high=_SLOP_MAX)),
        tie_breaker=_parse_number(given, "tie_breaker", 1.0 if kind == "most_fields" else 0.0, low=0.0, high=1.0),
        matches_all_without_terms=_parse_choice(given, "zero_terms_query", ("none", "all")) == "all",
    )


def _invalid_option_error(name: str, value: str) -> BadRequest:
    return BadRequest(f"invalid value for option '{name}': {value}")


def _parse_number(given: dict[str, str], name: str, default: float, *, low: float, high: float) -> float:
    """Return the numeric option ``name``, or its default. Raises BadRequest if invalid or out of range."""
    text = given.get(name)
    if text is None:
        return default
    try:
        value = float(text)
    except ValueError:
        raise _invalid_option_error(name, text) from None
    if not math.isfinite(value) or not low <= value <= high:
        raise _invalid_option_error(name, text)
    return value


def _parse_choice(given: dict[str, str], name: str, values: tuple[str, str]) -> str:
    """Return the lowercased value of an option that must be one of ``values``. The first is the default."""
    text = given.get(name, values[0])
    if text.lower() not in values:
        raise _invalid_option_error(name, text)
    return text.lower()


def _parse_fuzziness(given: dict[str, str]) -> int | tuple[int, int] | None:
    """Return the edit distance, or for AUTO the word lengths that allow 1 and 2 edits. None if not set."""
    text = given.get("fuzziness")
    if text is None:
        return None
    auto = re.fullmatch(r"auto(?::(\d{1,4}),(\d{1,4}))?", text.strip(), re.I)
    if auto is not None:
        low, high = int(auto.group(1) or 3), int(auto.group(2) or 6)
        if low > high:
            raise _invalid_option_error("fuzziness", text)
        return low, high
    try:
        value = float(text)
    except ValueError:
        raise _invalid_option_error("fuzziness", text) from None
    # More than two edits are not supported. Elasticsearch also treats larger numbers as two.
    if not value >= 0:
        raise _invalid_option_error("fuzziness", text)
    return int(min(value, 2.0))


def _parse_minimum_should_match(given: dict[str, str]) -> str | None:
    """Return the validated ``minimum_should_match`` specification, or None if it is not set."""
    text = given.get("minimum_should_match")
    if text is None:
        return None
    parts = text.split()
    # Several parts need conditions to choose between them.
    if not all(map(_MINIMUM.fullmatch, parts)) or (len(parts) != 1 and "<" not in text):
        raise _invalid_option_error("minimum_should_match", text)
    return text.strip()


def minimum_count(specification: str, clauses: int) -> int:
    """Return how many of the optional clauses must match under a ``minimum_should_match`` specification.

    Examples: ``2``, ``-1``, ``75%``, ``-25%``, ``3<90%``, ``2<-25% 9<-3``.
    """
    chosen = specification
    if "<" in specification:
        chosen = str(clauses)
        for part in specification.split():
            bound, _, value = part.rpartition("<")
            if clauses <= int(bound or -1):
                break
            chosen = value
    if chosen.endswith("%"):
        share = int(chosen[:-1])
        count = clauses * abs(share) // 100
        wanted = clauses - count if share < 0 or chosen.startswith("-") else count
    else:
        number = int(chosen)
        wanted = clauses + number if number < 0 else number
    return max(0, min(wanted, clauses))


def count_slips(word: str, term: str) -> int:
    """Return the edit distance by which terms are ranked. A swap of neighbours always counts as one."""
    from rapidfuzz.distance import OSA

    return OSA.distance(word, term)


def describe_ignored_options(kind: str, names: Sequence[str]) -> list[str]:
    """Return a notice for each of the given options that has no effect on a MATCH of this type."""
    ignored = [name for name in names if name in ("cutoff_frequency", "rewrite", "fuzzy_rewrite")]
    notices = [f"The option {name} of MATCH has no effect" for name in ignored]
    if kind in _PHRASES and "fuzziness" in names:
        notices.append("The option fuzziness of MATCH has no effect on a prefix or on a phrase of several words")
    return notices
