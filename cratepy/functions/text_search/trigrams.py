"""Implements PostgreSQL's extension pg_trgm, which measures how many groups of three characters two texts share.

The word ``cat`` is padded with spaces, shown as ``_`` here, and has the *trigrams* ``__c``, ``_ca``, ``cat`` and
``at_``. ``cap`` shares two of them, and both words together have six, so their similarity is 1/3.

Each measure also has two operators. ``a % b``, for example, calls ``_has_similarity``, which compares the measure with
a threshold from the session's settings, and ``a <-> b`` calls ``_similarity_distance``.
"""

from __future__ import annotations

import functools
from collections import OrderedDict
from collections.abc import Callable, Iterator, Mapping, Set
from typing import Any, Final

import regex

from cratepy.errors import BadRequest, TextSearchLimit
from cratepy.functions.signatures import Declaration, Volatility, signatures
from cratepy.functions.text_search.allowance import Allowance
from cratepy.functions.text_search.tokens import ALPHANUMERIC, to_lower_case
from cratepy.model.settings.session_settings import (
    SILENT_SETTINGS,
    SIMILARITY_THRESHOLD,
    STRICT_WORD_SIMILARITY_THRESHOLD,
    WORD_SIMILARITY_THRESHOLD,
)
from cratepy.model.settings.session_values import read_threshold
from cratepy.resources.working_memory import WorkingMemory
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types.casts import convert
from cratepy.types.data_types import DOUBLE, REAL

#: The texts whose trigrams are kept, because one argument is usually the same for all rows, and their greatest length.
TRIGRAMS_CACHED_MAX: Final = 16
CACHED_TEXT_CHARS_MAX: Final = 1_000
#: The distinct trigrams of a text. Sets of them are compared and sorted without a check for cancellation.
TRIGRAMS_MAX: Final = 500_000
#: The trigrams of a word that are made at once, and those whose memory is announced at once.
_PIECE_TRIGRAMS: Final = 1_024
#: The memory of a trigram in a set, and the rough time in nanoseconds for trying a start of a stretch.
_TRIGRAM_BYTES: Final = 150
_START_NS: Final = 300
#: The protocol level from which nodes know the functions of the operators.
_LEVEL: Final = 31

Measure = Callable[[str, str], float]


@functools.cache
def _compile_word() -> regex.Pattern[str]:
    return regex.compile(f"{ALPHANUMERIC}+")


def _split_words(text: str) -> Iterator[tuple[list[str], bool]]:
    """Yield the trigrams of each word, which has two spaces before it and one after it, and whether they end it.

    A long word comes in several pieces.
    """
    for word in _compile_word().finditer(to_lower_case(text)):
        end_if_abandoned()
        padded, first = f"  {word[0]} ", 0
        while len(padded) - 2 - first > _PIECE_TRIGRAMS:
            yield [padded[at : at + 3] for at in range(first, first + _PIECE_TRIGRAMS)], False
            first += _PIECE_TRIGRAMS
            end_if_abandoned()
        yield [padded[at : at + 3] for at in range(first, len(padded) - 2)], True


def _collect(text: str) -> frozenset[str]:
    """Return the distinct trigrams of a text. A long text bypasses the cache."""
    return (_collect_cached if len(text) <= CACHED_TEXT_CHARS_MAX else _collect_cached.__wrapped__)(text)


@functools.lru_cache(TRIGRAMS_CACHED_MAX)
def _collect_cached(text: str) -> frozenset[str]:
    found: set[str] = set()
    memory, counted = WorkingMemory("trigrams"), 0
    for trigrams, _ in _split_words(text):
        found.update(trigrams)
        if len(found) > TRIGRAMS_MAX:
            raise TextSearchLimit(f"A text may have at most {TRIGRAMS_MAX} distinct trigrams")
        if len(found) > counted + _PIECE_TRIGRAMS:
            memory.add(_TRIGRAM_BYTES * (len(found) - counted))
            counted = len(found)
    return frozenset(found)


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
    allowance, memory = Allowance("word_similarity", sought, text), WorkingMemory("trigrams")
    #: The distinct trigrams of the stretch, in the order of their last occurrences. Each has the number of the trigram
    #: or, if strict, of the word where that is. A stretch starts at such a number.
    latest: OrderedDict[str, int] = OrderedDict()
    best, shared, number, longest = 0.0, 0, 0, 0
    for trigrams, ends_word in _split_words(text) if wanted else ():
        for place, trigram in enumerate(trigrams, 1):
            is_wanted = trigram in wanted
            if trigram in latest:
                latest.move_to_end(trigram)
            elif is_wanted:
                shared += 1
            latest[trigram] = number
            may_end_here = ends_word and place == len(trigrams) if is_strict else is_wanted
            number += may_end_here or not is_strict
            if may_end_here:
                score, dropped = _choose_start(latest, wanted, shared, allowance)
                for _ in range(dropped):
                    shared -= latest.popitem(last=False)[0] in wanted
                best = max(best, score)
        if len(latest) > longest + _PIECE_TRIGRAMS:
            memory.add(2 * _TRIGRAM_BYTES * (len(latest) - longest))
            longest = len(latest)
    return to_real(best)


def _choose_start(latest: Mapping[str, int], wanted: Set[str], shared: int, allowance: Allowance) -> tuple[float, int]:
    """Return the best score of a stretch if its start may move forward, and how many of ``latest`` it then loses.

    The score is the ``shared`` trigrams, divided by all that the stretch or ``wanted`` has. It changes only when the
    start passes the last occurrence of a trigram.
    """
    others, score, dropped, passed, previous = len(latest) - shared, -1.0, 0, 0, -1
    for trigram, number in latest.items():
        if shared / len(wanted) <= score:
            break  # No later start can be better, even if it loses all other trigrams.
        if number > previous and shared / (len(wanted) + others) > score:
            score, dropped = shared / (len(wanted) + others), passed
        if trigram in wanted:
            shared -= 1
        else:
            others -= 1
        passed, previous = passed + 1, number
    allowance.spend(_START_NS * passed)
    return score, dropped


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
