"""Implements the tokenizers, which split a string into tokens with consecutive positions.

They behave like Lucene's. ``standard`` follows Unicode Annex 29, "Word boundaries": words keep ``'``, ``.`` and ``:``
between letters, numbers keep inner ``.`` and ``,``, each ideograph and Hiragana character is a token, runs of Katakana,
Thai, Lao, Khmer and Burmese stay together, and emoji are tokens. Tokens longer than 255 characters are split, as in
Lucene.

Not supported: Unicode's rule for the Hebrew double quote, and dictionary-based segmentation of Thai.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from cratepy.errors import BadRequest
from cratepy.functions.analysis.budget import BoundedRegex, collect_within_budget
from cratepy.functions.analysis.settings import Settings, boolean_setting, integer_setting, list_setting
from cratepy.resources.work_budget import leave_event_loop

#: Lucene's default ``max_token_length`` in characters.
TOKEN_CHARS_MAX: Final = 255
#: The default minimum and maximum sizes of Lucene's n-gram tokenizers.
_GRAM_DEFAULTS: Final = {"ngram": (1, 2), "edge_ngram": (1, 2)}
#: The largest difference between max_gram and min_gram. Every position of a string yields about that many tokens.
_GRAM_SPAN_MAX: Final = 32


class Token(NamedTuple):
    """A term of an analyzed text, and its position counted in tokens."""

    text: str
    position: int


#: A function that splits a string into tokens.
Tokenizer = Callable[[str], list[str]]

IDEOGRAPHS: Final = (
    "\u2e80-\u2fdf\u3005-\u3007\u3021-\u3029\u3038-\u303b\u3041-\u309f"
    "\u3400-\u4dbf\u4e00-\u9fff\uf900-\ufaff\U00020000-\U0003ffff"
)
_KATAKANA: Final = "\u30a1-\u30fa\u30fc-\u30ff\u31f0-\u31ff\uff66-\uff9f"
_SOUTH_EAST: Final = "\u0e01-\u0e4e\u0e80-\u0ecf\u0edc-\u0eff\u1000-\u103f\u1050-\u109f\u1780-\u17dd"
#: The letters of scripts without blanks between their words. A run of them is one token.
UNSPACED_LETTERS: Final = f"{_KATAKANA}{_SOUTH_EAST}"
#: Characters that extend the preceding one: combining marks, variation selectors and joiners.
_EXTEND: Final = (
    "\u0300-\u036f\u0483-\u0489\u0591-\u05bd\u05bf\u05c1\u05c2\u05c4\u05c5\u0610-\u061a\u064b-\u065f\u0670\u06d6-\u06dc"
    "\u0900-\u0903\u093a-\u094f\u0981-\u0983\u09bc-\u09cd\u0a01-\u0a4d\u0a81-\u0acd\u0b01-\u0b4d\u0b82-\u0bcd\u0c00-\u0c4d"
    "\u0c81-\u0ccd\u0d00-\u0d4d\u0f71-\u0f84\u1ab0-\u1aff\u1dc0-\u1dff\u20d0-\u20ff\u3099\u309a\ufe20-\ufe2f\u00ad"
    "\u200c\u200d\u200e\u200f\ufe00-\ufe0f"
)
_SPECIAL: Final = f"{IDEOGRAPHS}{_KATAKANA}{_SOUTH_EAST}{_EXTEND}"
_LETTERS_RUN: Final = f"(?>[^\\W\\d_{_SPECIAL}]++[{_EXTEND}]*+)++"
_DIGITS_RUN: Final = f"(?>\\d++[{_EXTEND}]*+)++"
_JOINER: Final = "[_\u203f\u2040\u2054\ufe33\ufe34\ufe4d-\ufe4f\uff3f]"
_MID_LETTER: Final = "['.:\u00b7\u0387\u05f4\u2018\u2019\u2024\u2027\ufe13\ufe52\ufe55\uff07\uff0e\uff1a]"
_MID_NUMBER: Final = (
    "['.,;\u037e\u0589\u060c\u060d\u066c\u07f8\u2018\u2019\u2024\u2044\ufe10\ufe14\ufe50\ufe54\uff07\uff0c\uff0e\uff1b]"
)
#: The punctuation that ``standard`` may keep in a token, and at which ``logs`` splits.
INNER_MARKS: Final = "".join(sorted(set(_JOINER + _MID_LETTER + _MID_NUMBER) - set("[]")))
_BLANKED_MARKS: Final = dict.fromkeys(map(ord, INNER_MARKS), " ")
#: The longest token of ``logs``. Any such token fits in a term of the index.
LOG_TOKEN_CHARS_MAX: Final = 16_000
_PICTURE: Final = (
    "[\u00a9\u00ae\u203c\u2049\u2122\u2139\u2194-\u21aa\u231a-\u23ff\u24c2\u25aa-\u25fe\u2600-\u27bf\u2934\u2935\u2b05-\u2b55"
    "\u3030\u303d\u3297\u3299\U0001f004\U0001f0cf\U0001f170-\U0001f19a\U0001f201-\U0001f251\U0001f300-\U0001faff]"
)
_MODIFIER: Final = "[\u20e3\ufe0f\U0001f3fb-\U0001f3ff]"
#: No word starts after a joiner. Trying that would take quadratic time in a long run of them.
_STANDARD: Final = (
    f"(?<!{_JOINER})(?>{_JOINER}*+(?:{_LETTERS_RUN}(?>{_MID_LETTER}{_LETTERS_RUN})*+|"
    f"{_DIGITS_RUN}(?>{_MID_NUMBER}{_DIGITS_RUN})*+))++{_JOINER}*+"
    f"|[{_SOUTH_EAST}][{_SOUTH_EAST}{_EXTEND}]*"
    f"|[{_KATAKANA}][{_KATAKANA}{_EXTEND}]*"
    f"|[{IDEOGRAPHS}][{_EXTEND}]*"
    f"|[\U0001f1e6-\U0001f1ff]{{2}}"
    f"|{_PICTURE}{_MODIFIER}*(?:\u200d{_PICTURE}{_MODIFIER}*)*"
)
#: The same pattern for ASCII-only strings, which is six times as fast.
_STANDARD_ASCII: Final = re.compile(r"(?<!_)(?>_*+(?:[A-Za-z]++(?>['.:][A-Za-z]++)*+|[0-9]++(?>['.,;][0-9]++)*+))++_*+")
_LOGS_ASCII: Final = re.compile("[A-Za-z0-9]+")
ESCAPE: Final = "\x1b"
#: The sequences with which a terminal changes its colors. Their last letter would otherwise begin the next word.
COLORS: Final = rf"{ESCAPE}\[[0-9;]*m"
_WORD_CHARACTER: Final = rf"[^\W_]|[{_EXTEND}]"
_LETTERS: Final = re.compile(r"[^\W\d_]+")
_NOT_BLANK: Final = re.compile(r"\S+")
_URL_OR_EMAIL: Final = (
    # Schemes and names are limited in length. Unbounded look-ahead at every position takes hours on some inputs.
    r"[A-Za-z][A-Za-z0-9+.-]{0,31}+://[^\s<>\"']++|[A-Za-z0-9._%+-]{1,64}+@[A-Za-z0-9-]++(?>\.[A-Za-z0-9-]++)++|"
    + _STANDARD
)


def split_standard(text: str) -> list[str]:
    """Split the text into words as the ``standard`` tokenizer does."""
    return split_long_tokens((_STANDARD_ASCII if text.isascii() else _compile_cached(_STANDARD)).findall(text))


def split_logs(text: str) -> list[str]:
    """Split the text as the ``logs`` tokenizer does: like ``standard``, and also at the punctuation within words."""
    text = blank_colors(text)
    if text.isascii():
        return split_long_tokens(_LOGS_ASCII.findall(text), LOG_TOKEN_CHARS_MAX)
    leave_event_loop()  # The pattern may have to be compiled.
    return split_long_tokens(_compile_cached(_STANDARD).findall(text.translate(_BLANKED_MARKS)), LOG_TOKEN_CHARS_MAX)


def blank_colors(text: str) -> str:
    """Replace a terminal's changes of color with blanks."""
    return re.sub(COLORS, " ", text) if ESCAPE in text else text


def count_log_tokens(text: str) -> list[int]:
    """Return the number of tokens that ``logs`` makes of each word of the ``standard`` tokenizer."""
    words = (_STANDARD_ASCII if text.isascii() else _compile_cached(_STANDARD)).findall(blank_colors(text))
    return [len(split_logs(word)) for word in words]


def is_word_character(character: str) -> bool:
    """Return True for a letter, a digit or a mark that extends them."""
    return _compile_cached(_WORD_CHARACTER).match(character) is not None


@functools.cache
def _compile_cached(pattern: str) -> re.Pattern[str]:
    """Compile a pattern on first use and cache it. Each of the large character sets takes 20 ms to compile."""
    return re.compile(pattern)


def split_letters(text: str) -> list[str]:
    """Split the text into sequences of letters."""
    return split_long_tokens(_LETTERS.findall(text))


def split_whitespace(text: str) -> list[str]:
    return split_long_tokens(_NOT_BLANK.findall(text))


def split_long_tokens(tokens: list[str], chars_max: int = TOKEN_CHARS_MAX) -> list[str]:
    """Split the tokens that are longer than ``chars_max`` into pieces, as Lucene does."""
    if all(len(token) <= chars_max for token in tokens):
        return tokens
    return [token[at : at + chars_max] for token in tokens for at in range(0, len(token), chars_max)]


def _keyword_tokenizer(settings: Settings) -> Tokenizer:
    """Build a tokenizer that returns the whole text as one token, and none for an empty text.

    ``settings`` is ignored.
    """
    return lambda text: [text] if text else []


def _standard_tokenizer(settings: Settings) -> Tokenizer:
    chars_max = integer_setting(settings, "max_token_length", TOKEN_CHARS_MAX, low=1, high=1 << 20)
    return lambda text: split_long_tokens(
        (_STANDARD_ASCII if text.isascii() else _compile_cached(_STANDARD)).findall(text), chars_max
    )


def _lowercase_tokenizer(settings: Settings) -> Tokenizer:
    """Build a tokenizer that lowercases the text and splits it into sequences of letters."""
    return lambda text: split_letters(text.lower())


def _url_email_tokenizer(settings: Settings) -> Tokenizer:
    """Build a tokenizer that splits into words but keeps URLs and email addresses whole."""
    return lambda text: split_long_tokens(_compile_cached(_URL_OR_EMAIL).findall(text))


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


def _ngram_tokenizer(name: str, settings: Settings) -> Tokenizer:
    """Build the ``ngram`` or ``edge_ngram`` tokenizer, as ``name`` says."""
    low, high = gram_sizes(settings, _GRAM_DEFAULTS[name])
    wanted = list_setting(settings, "token_chars", "")
    classes = {
        "letter": str.isalpha,
        "digit": str.isdigit,
        "whitespace": str.isspace,
        "punctuation": lambda char: not char.isalnum() and not char.isspace(),
        "symbol": lambda char: not char.isalnum() and not char.isspace(),
    }
    unknown = [item for item in wanted if item not in classes]
    if unknown:
        raise BadRequest(f"Unknown token type: '{unknown[0]}', must be one of {sorted(classes)}")
    kept = [classes[item] for item in wanted]

    def runs(text: str) -> list[str]:
        if not kept:
            return [text]
        separated = "".join(char if any(is_kept(char) for is_kept in kept) else "\0" for char in text)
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


#: The tokenizer factories by CrateDB's names. ``classic`` and ``thai`` behave like ``standard``.
TOKENIZERS: Final[Mapping[str, Callable[[Settings], Tokenizer]]] = {
    "standard": _standard_tokenizer,
    "classic": _standard_tokenizer,
    "thai": _standard_tokenizer,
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
