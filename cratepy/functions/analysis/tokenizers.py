"""Implements the tokenizers, which split a string into tokens with consecutive positions.

They behave like Lucene's. ``standard`` follows Unicode's word boundaries (see ``words.boundaries``): words keep ``'``,
``.`` and ``:`` between letters, and numbers keep inner ``.`` and ``,``. Tokens longer than 255 characters are split.
"""

from __future__ import annotations

import functools
import re
import unicodedata
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from cratepy.errors import BadRequest
from cratepy.functions.analysis.budget import BoundedRegex, collect_within_budget
from cratepy.functions.analysis.settings import (
    Settings,
    boolean_setting,
    integer_setting,
    is_first_version,
    list_setting,
)
from cratepy.functions.analysis.words.boundaries import LETTER_WORD, LOGS_WORD, STANDARD_WORD, find_all
from cratepy.functions.analysis.words.unspaced import separate_by_dictionary
from cratepy.resources.work_budget import leave_event_loop

#: Lucene's default ``max_token_length`` in characters.
TOKEN_CHARS_MAX: Final = 255
#: The default minimum and maximum sizes of Lucene's n-gram tokenizers.
_GRAM_DEFAULTS: Final = {"ngram": (1, 2), "edge_ngram": (1, 2)}
#: The characters whose class an n-gram tokenizer remembers.
_CHARACTERS_CACHED_MAX: Final = 4096
#: The largest difference between max_gram and min_gram. Every position of a string yields about that many tokens.
_GRAM_SPAN_MAX: Final = 32


class Token(NamedTuple):
    """A term of an analyzed text, and its position counted in tokens."""

    text: str
    position: int


#: A function that splits a string into tokens.
Tokenizer = Callable[[str], list[str]]

#: The longest token of ``logs``. Any such token fits in a term of the index.
LOG_TOKEN_CHARS_MAX: Final = 16_000
#: The punctuation that any version of ``standard`` may keep in a token, and at which ``logs`` splits.
INNER_MARKS: Final = (
    "\"',.:;_\u00b7\u037e\u0387\u055f\u0589\u05f4\u060c\u060d\u066c\u07f8\u2018\u2019\u2024\u2027\u203f\u2040\u2044\u2054"
    "\ufe10\ufe13\ufe14\ufe33\ufe34\ufe4d\ufe4e\ufe4f\ufe50\ufe52\ufe54\ufe55\uff07\uff0c\uff0e\uff1a\uff1b\uff3f"
)
#: The patterns for ASCII-only strings, which are several times as fast as those for all scripts.
_STANDARD_ASCII: Final = re.compile(r"(?<!_)(?>_*+(?:[A-Za-z]++(?>['.:][A-Za-z]++)*+|[0-9]++(?>['.,;][0-9]++)*+))++_*+")
_LOGS_ASCII: Final = re.compile("[A-Za-z0-9]+")
ESCAPE: Final = "\x1b"
#: The sequences with which a terminal changes its colors. Their last letter would otherwise begin the next word.
COLORS: Final = rf"{ESCAPE}\[[0-9;]*m"
_LETTERS_ASCII: Final = re.compile("[A-Za-z]+")
_NOT_BLANK: Final = re.compile(r"\S+")
URL_OR_EMAIL: Final = (
    # Schemes and names are limited in length. Unbounded look-ahead at every position takes hours on some inputs.
    r"[A-Za-z][A-Za-z0-9+.-]{0,31}+://[^\s<>\"']++|[A-Za-z0-9._%+-]{1,64}+@[A-Za-z0-9-]++(?>\.[A-Za-z0-9-]++)++"
)


def split_standard(text: str) -> list[str]:
    """Split the text into words as the ``standard`` tokenizer does."""
    return split_long_tokens(find_standard_words(text))


def find_standard_words(text: str) -> list[str]:
    """Return the words of ``standard``, however long they are."""
    return _STANDARD_ASCII.findall(text) if text.isascii() else find_all(STANDARD_WORD, text)


def split_logs(text: str) -> list[str]:
    """Split the text as the ``logs`` tokenizer does: like ``standard``, and also at the punctuation within words."""
    text = blank_colors(text)
    if text.isascii():
        return split_long_tokens(_LOGS_ASCII.findall(text), LOG_TOKEN_CHARS_MAX)
    leave_event_loop()  # The pattern may have to be compiled.
    return split_long_tokens(find_all(LOGS_WORD, text), LOG_TOKEN_CHARS_MAX)


def blank_colors(text: str) -> str:
    """Replace a terminal's changes of color with blanks."""
    return re.sub(COLORS, " ", text) if ESCAPE in text else text


def count_log_tokens(text: str) -> list[int]:
    """Return the number of tokens that ``logs`` makes of each word of the ``standard`` tokenizer."""
    words = find_standard_words(blank_colors(text))
    return [len(split_logs(word)) for word in words]


def split_letters(text: str) -> list[str]:
    """Split the text into sequences of letters."""
    return split_long_tokens(_LETTERS_ASCII.findall(text) if text.isascii() else find_all(LETTER_WORD, text))


def split_whitespace(text: str) -> list[str]:
    return split_long_tokens(_NOT_BLANK.findall(text))


def split_long_tokens(tokens: list[str], chars_max: int = TOKEN_CHARS_MAX) -> list[str]:
    """Split the tokens that are longer than ``chars_max`` into pieces, as Lucene does."""
    if not tokens or max(map(len, tokens)) <= chars_max:
        return tokens
    return [token[at : at + chars_max] for token in tokens for at in range(0, len(token), chars_max)]


def _keyword_tokenizer(settings: Settings) -> Tokenizer:
    """Build a tokenizer that returns the whole text as one token, and none for an empty text.

    ``settings`` is ignored.
    """
    return lambda text: [text] if text else []


def standard_tokenizer(settings: Settings, find_words: Tokenizer = find_standard_words) -> Tokenizer:
    """Build a tokenizer that splits the words that are longer than ``max_token_length``."""
    chars_max = integer_setting(settings, "max_token_length", TOKEN_CHARS_MAX, low=1, high=1 << 20)
    return lambda text: split_long_tokens(find_words(text), chars_max)


def _thai_tokenizer(settings: Settings) -> Tokenizer:
    return standard_tokenizer(settings, lambda text: find_standard_words(separate_by_dictionary(text)))


def _lowercase_tokenizer(settings: Settings) -> Tokenizer:
    """Build a tokenizer that lowercases the text and splits it into sequences of letters."""
    return lambda text: split_letters(text.lower())


def _url_email_tokenizer(settings: Settings) -> Tokenizer:
    """Build a tokenizer that splits into words but keeps URLs and email addresses whole."""
    return lambda text: split_long_tokens(_find_with_addresses(text))


def _find_with_addresses(text: str) -> list[str]:
    has_address = "@" in text or "://" in text
    return find_all(f"{URL_OR_EMAIL}|{STANDARD_WORD}", text) if has_address else find_standard_words(text)


def _pattern_tokenizer(settings: Settings) -> Tokenizer:
    """Build a tokenizer that splits at a pattern, or returns a capture group of each match if one is set."""
    group = integer_setting(settings, "group", -1, low=-1, high=100)
    pattern = BoundedRegex(settings.get("pattern", r"\W+"), settings.get("flags", ""))
    if group > pattern.groups:
        raise BadRequest(f"pattern {pattern.pattern!r} has no group {group}")
    if group >= 0:
        return lambda text: [found.group(group) for found in pattern.matches(text) if found.group(group)]
    return lambda text: [part for part in pattern.split(text) if part]


def _simple_pattern_tokenizer(settings: Settings) -> Tokenizer:
    """Build a tokenizer whose tokens are the matches of a pattern."""
    pattern = BoundedRegex(settings.get("pattern", ""))
    return lambda text: [found.group() for found in pattern.matches(text) if found.group()]


def _simple_pattern_split_tokenizer(settings: Settings) -> Tokenizer:
    """Build a tokenizer that splits the text at the matches of a pattern."""
    pattern = BoundedRegex(settings.get("pattern", ""))
    return lambda text: [part for part in pattern.split(text) if part]


def _char_group_tokenizer(settings: Settings) -> Tokenizer:
    """Build a tokenizer that splits at the characters and character classes in ``tokenize_on_chars``."""
    classes = {
        "whitespace": r"\s",
        "letter": r"[^\W\d_]",
        "digit": r"\d",
        "punctuation": r"[^\w\s]",
        "symbol": r"[^\w\s]",
    }
    wanted = list_setting(settings, "tokenize_on_chars", "")
    splitters = [classes.get(item) or re.escape(item) for item in wanted]
    if not splitters:
        return _keyword_tokenizer(settings)
    pattern = BoundedRegex("|".join(splitters))
    return lambda text: split_long_tokens([part for part in pattern.split(text) if part])


def _path_hierarchy_tokenizer(settings: Settings) -> Tokenizer:
    """Build a tokenizer that returns each prefix of a path, or each suffix if ``reverse`` is set."""
    delimiter = settings.get("delimiter", "/")
    replacement = settings.get("replacement", delimiter)
    skip = integer_setting(settings, "skip", 0, low=0, high=1_000)
    is_reverse = boolean_setting(settings, "reverse", False)
    if len(delimiter) != 1 or len(replacement) != 1:
        raise BadRequest("delimiter and replacement of path_hierarchy must be one character")

    def split(text: str) -> list[str]:
        parts = text.split(delimiter)
        if is_reverse:
            parts = parts[: len(parts) - skip] if skip else parts
            return collect_within_budget(
                (token for at in range(len(parts)) if (token := replacement.join(parts[at:]))), len
            )
        parts = parts[skip:] if skip == 0 or parts[0] else ["", *parts[skip + 1 :]]
        return collect_within_budget(
            (token for end in range(1, len(parts) + 1) if (token := replacement.join(parts[:end]))), len
        )

    return split


def _is_letter_or_mark(character: str) -> bool:
    return unicodedata.category(character)[0] in "LM"


def _ngram_tokenizer(name: str, settings: Settings) -> Tokenizer:
    """Build the ``ngram`` or ``edge_ngram`` tokenizer, as ``name`` says."""
    low, high = gram_sizes(settings, _GRAM_DEFAULTS[name])
    wanted = list_setting(settings, "token_chars", "")
    classes = {
        "letter": str.isalpha if is_first_version(settings) else _is_letter_or_mark,
        "digit": str.isdigit,
        "whitespace": str.isspace,
        "punctuation": lambda char: not char.isalnum() and not char.isspace(),
        "symbol": lambda char: not char.isalnum() and not char.isspace(),
    }
    unknown = [item for item in wanted if item not in classes]
    if unknown:
        raise BadRequest(f"Unknown token type: '{unknown[0]}', must be one of {sorted(classes)}")
    kept = [classes[item] for item in wanted]

    @functools.lru_cache(_CHARACTERS_CACHED_MAX)
    def keep(char: str) -> str:
        return char if any(is_kept(char) for is_kept in kept) else "\0"

    def runs(text: str) -> list[str]:
        if not kept:
            return [text]
        separated = "".join(map(keep, text))
        return [run for run in separated.split("\0") if run]

    def split(text: str) -> list[str]:
        if name == "edge_ngram":
            pieces = (run[:size] for run in runs(text) for size in range(low, min(high, len(run)) + 1))
        else:
            pieces = (
                run[at : at + size]
                for run in runs(text)
                for at in range(len(run))
                for size in range(low, min(high, len(run) - at) + 1)
            )
        return collect_within_budget(pieces, len)

    return split


#: The tokenizer factories by CrateDB's names. ``classic`` behaves like ``standard``.
TOKENIZERS: Final[Mapping[str, Callable[[Settings], Tokenizer]]] = {
    "standard": standard_tokenizer,
    "classic": standard_tokenizer,
    "thai": _thai_tokenizer,
    "logs": lambda settings: split_logs,
    "letter": lambda settings: split_letters,
    "lowercase": _lowercase_tokenizer,
    "whitespace": lambda settings: split_whitespace,
    "uax_url_email": _url_email_tokenizer,
    "ngram": lambda settings: _ngram_tokenizer("ngram", settings),
    "edge_ngram": lambda settings: _ngram_tokenizer("edge_ngram", settings),
    "keyword": _keyword_tokenizer,
    "pattern": _pattern_tokenizer,
    "simple_pattern": _simple_pattern_tokenizer,
    "simple_pattern_split": _simple_pattern_split_tokenizer,
    "path_hierarchy": _path_hierarchy_tokenizer,
    "char_group": _char_group_tokenizer,
}
#: The tokenizers that run user-supplied patterns or produce more than their input (``pattern`` only with a custom
#: pattern).
COSTLY_TOKENIZERS: Final = frozenset(
    {"pattern", "simple_pattern", "simple_pattern_split", "char_group", "ngram", "edge_ngram", "path_hierarchy"}
)
#: Other spellings that CrateDB accepts.
TOKENIZER_ALIASES: Final[Mapping[str, str]] = {
    "nGram": "ngram", "edgeNGram": "edge_ngram", "PathHierarchy": "path_hierarchy", "plain": "keyword",
}  # fmt: skip


def gram_sizes(settings: Settings, default: tuple[int, int]) -> tuple[int, int]:
    """Return the validated ``min_gram`` and ``max_gram`` settings."""
    low = integer_setting(settings, "min_gram", default[0], low=1, high=TOKEN_CHARS_MAX)
    high = integer_setting(settings, "max_gram", max(default[1], low), low=1, high=TOKEN_CHARS_MAX)
    if high < low:
        raise BadRequest(f"min_gram {low} must not be above max_gram {high}")
    if high - low > _GRAM_SPAN_MAX:
        raise BadRequest(f"max_gram {high} is more than {_GRAM_SPAN_MAX} above min_gram {low}")
    return low, high
