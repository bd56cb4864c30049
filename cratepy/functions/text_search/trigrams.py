"""Implements PostgreSQL's extension pg_trgm, which measures how many groups of three characters two texts share.

The word ``cat`` is padded with spaces, shown as ``_`` here, and has the *trigrams* ``__c``, ``_ca``, ``cat`` and
``at_``. ``cap`` shares two of them, and both words together have six, so their similarity is 1/3.

Each measure also has two operators. ``a % b``, for example, calls ``_has_similarity``, which compares the measure with
a threshold from the session's settings, and ``a <-> b`` calls ``_similarity_distance``.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from typing import Any, Final

import regex

from cratepy.errors import BadRequest
from cratepy.functions.signatures import Declaration, Volatility, signatures
from cratepy.functions.text_search.tokens import ALPHANUMERIC, to_lower_case
from cratepy.model.settings.session_settings import (
    SILENT_SETTINGS,
    SIMILARITY_THRESHOLD,
    STRICT_WORD_SIMILARITY_THRESHOLD,
    WORD_SIMILARITY_THRESHOLD,
)
from cratepy.model.settings.session_values import read_threshold
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types.casts import convert
from cratepy.types.data_types import DOUBLE, REAL

#: The texts whose trigrams are kept, because one argument is usually the same for all rows, and their greatest length.
TRIGRAMS_CACHED_MAX: Final = 16
CACHED_TEXT_CHARS_MAX: Final = 1_000
#: The protocol level from which nodes know the functions of the operators.
_LEVEL: Final = 31

Measure = Callable[[str, str], float]


@functools.cache
def _compile_word() -> regex.Pattern[str]:
    return regex.compile(f"{ALPHANUMERIC}+")


def _split_words(text: str) -> Iterator[list[str]]:
    """Yield the trigrams of each word, which has two spaces before it and one after it."""
    for word in _compile_word().finditer(to_lower_case(text)):
        end_if_abandoned()
        padded = f"  {word[0]} "
        yield [padded[at : at + 3] for at in range(len(padded) - 2)]


def _collect(text: str) -> frozenset[str]:
    """Return the distinct trigrams of a text. A long text bypasses the cache."""
    return (_collect_cached if len(text) <= CACHED_TEXT_CHARS_MAX else _collect_cached.__wrapped__)(text)


@functools.lru_cache(TRIGRAMS_CACHED_MAX)
def _collect_cached(text: str) -> frozenset[str]:
    return frozenset[str]().union(*_split_words(text))


def to_real(number: float) -> float:
    """Round a double to the precision of the type real."""
    rounded: float = convert(number, DOUBLE, REAL)
    return rounded


def _similarity(left: str, right: str) -> float:
    """Return the share of all trigrams of two texts that both have."""
    ours, theirs = _collect(left), _collect(right)
    shared = len(ours & theirs)
    return to_real(shared / (len(ours) + len(theirs) - shared)) if shared else 0.0


def _word_similarity(sought: str, text: str, *, is_strict: bool = False) -> float:
    """Return the similarity of ``sought`` and the best stretch of a text, which consists of whole words if strict.

    As in PostgreSQL, the search is greedy: the end of the stretch moves forward, and its start follows where that
    improves the result.
    """
    wanted = _collect(sought)
    trigrams: list[str] = []
    #: For each trigram, the first later index at which a stretch may start.
    next_starts: list[int] = []
    #: The last index of each distinct trigram in the stretch.
    latest: dict[str, int] = {}
    best, start = 0.0, 0
    for word in _split_words(text) if wanted else ():
        next_word = len(trigrams) + len(word)
        for number, trigram in enumerate(word, 1):
            latest[trigram] = len(trigrams)
            trigrams.append(trigram)
            next_starts.append(next_word if is_strict else len(trigrams))
            may_end_here = number == len(word) if is_strict else trigram in wanted
            if not may_end_here:
                continue
            end_if_abandoned()
            # The stretch now ends here. Its score is the shared trigrams, divided by all that it or "sought" has.
            shared, others = len(wanted.intersection(latest)), len(latest.keys() - wanted)
            score, candidate = -1.0, start
            # Try later starts. The score changes only when the start passes the last occurrence of a trigram, so only
            # those indexes are visited. Each round scores the start "candidate", and then drops the trigram at "at".
            # A candidate beyond "at" is not scored yet, because the counts still include trigrams before it.
            for at in sorted(latest.values()):
                if candidate <= at and shared / (len(wanted) + others) > score:
                    score, start = shared / (len(wanted) + others), candidate
                shared -= trigrams[at] in wanted
                others -= trigrams[at] not in wanted
                candidate = next_starts[at]
            latest = {known: at for known, at in latest.items() if at >= start}
            best = max(best, score)
    return to_real(best)


def _read_limit(context: Any, setting: str) -> float:
    return read_threshold(setting, str(context.settings.get(setting, SILENT_SETTINGS[setting].default)))


def _set_limit(context: Any, limit: float) -> float:
    if not 0 <= limit <= 1:
        raise BadRequest(f"{SIMILARITY_THRESHOLD} must be between 0 and 1")
    # The session applies this later. False means that it is not local to the transaction.
    context.written_settings[SIMILARITY_THRESHOLD] = f"{limit:g}", False
    return limit


def _declare_measure(name: str, measure: Measure, setting: str) -> Iterator[Declaration]:
    """Declare a measure, the operator that compares it with its threshold, and the one that gives its distance."""
    yield Declaration(name=name, signatures=signatures("text,text -> real"), row=measure, is_costly=True)
    yield Declaration(
        name=f"_{name}_distance",
        signatures=signatures("text,text -> real", protocol_level=_LEVEL),
        row=lambda left, right: to_real(1 - measure(left, right)),
        is_costly=True,
    )
    yield Declaration(
        name=f"_has_{name}",
        signatures=signatures("text,text -> boolean", protocol_level=_LEVEL),
        row=lambda context, left, right: measure(left, right) >= _read_limit(context, setting),
        takes_context=True,
        volatility=Volatility.STABLE,
        is_costly=True,
    )


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    *_declare_measure("similarity", _similarity, SIMILARITY_THRESHOLD),
    *_declare_measure("word_similarity", _word_similarity, WORD_SIMILARITY_THRESHOLD),
    *_declare_measure(
        "strict_word_similarity",
        functools.partial(_word_similarity, is_strict=True),
        STRICT_WORD_SIMILARITY_THRESHOLD,
    ),
    Declaration(
        name="show_trgm",
        signatures=signatures("text -> text[]"),
        row=lambda text: sorted(_collect(text)),
        is_costly=True,
    ),
    Declaration(
        name="show_limit",
        signatures=signatures("-> real"),
        row=lambda context: to_real(_read_limit(context, SIMILARITY_THRESHOLD)),
        takes_context=True,
        volatility=Volatility.STABLE,
    ),
    Declaration(
        name="set_limit",
        signatures=signatures("real -> real"),
        row=_set_limit,
        takes_context=True,
        volatility=Volatility.VOLATILE,
        has_side_effect=True,
    ),
)
