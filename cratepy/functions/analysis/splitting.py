"""Chooses how an analyzer gets from a text to its words: which spellings it unites, and which tokenizer splits them.

For example, the ``standard`` analyzer first *respells* a text, so that a curly apostrophe becomes a straight one (see
``words.spelling``), and then splits it. The choice depends on the token filters too, which run later.

Indexes that were built with version 1 of the analyzers keep that version's tokenizers, and respell nothing. Where a
function for respelling is needed, ``str`` leaves the text unchanged.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal, NamedTuple

from cratepy.errors import UnsupportedFeature
from cratepy.functions.analysis import first_tokenizers
from cratepy.functions.analysis.settings import Settings, boolean_setting, list_setting, with_version
from cratepy.functions.analysis.tokenizers import TOKENIZER_ALIASES, TOKENIZERS, Tokenizer, count_log_tokens
from cratepy.functions.analysis.words.normalization import LOWER_CASES
from cratepy.functions.analysis.words.spelling import Spelling
from cratepy.functions.analysis.words.unspaced import PAIRED_SCRIPTS, PairTokenizer
from cratepy.model.catalog.full_text import FIRST_ANALYZER_VERSION, AnalyzerDefinition

STANDARD_TOKENIZERS: Final = frozenset({"standard", "classic", "thai", "uax_url_email"})
#: The tokenizers for prose, which ignore typography such as the kind of apostrophe, and those for identifiers.
_LANGUAGE_TOKENIZERS: Final = STANDARD_TOKENIZERS | {"logs", "letter", "lowercase"}
_EXACT_TOKENIZERS: Final = frozenset(
    {"keyword", "whitespace", "path_hierarchy", "simple_pattern", "simple_pattern_split"}
)
#: What a zero-width non-joiner means: it separates the parts of a Persian word, and makes a vowel of Sorani's heh.
_NON_JOINERS: Final = {"persian_normalization": ("\u200c", " "), "sorani_normalization": ("\u0647\u200c", "\u06d5")}


class Splitter(NamedTuple):
    """The function that returns the words of a text. Most tokenizers return pieces of the respelled text."""

    respell: Callable[[str], str]
    tokenize: Tokenizer
    is_first_version: bool

    def __call__(self, text: str) -> list[str]:
        return self.tokenize(text if text.isascii() else self.respell(text))

    def count_log_tokens(self, text: str) -> list[int]:
        """Return the number of tokens that ``logs`` makes of each word of the ``standard`` tokenizer."""
        return (first_tokenizers.count_log_tokens if self.is_first_version else count_log_tokens)(self.respell(text))


def build_tokenizer(definition: AnalyzerDefinition) -> Splitter:
    """Build the function that splits a string for an analyzer. Raise UnsupportedFeature for an unknown tokenizer."""
    kind = tokenizer_kind(definition)
    if kind not in TOKENIZERS:
        raise UnsupportedFeature(f"tokenizer '{kind}' is not supported")
    settings = with_version(definition.tokenizer_settings, definition.version)
    if definition.version == FIRST_ANALYZER_VERSION:
        return Splitter(str, first_tokenizers.TOKENIZERS.get(kind, TOKENIZERS[kind])(settings), is_first_version=True)
    # The settings of each token filter by its kind. A custom filter names its kind as its ``type``.
    filters = {
        dict(given).get("type", name): with_version(given, definition.version)
        for name, given in definition.token_filters
    }
    tokenize = TOKENIZERS[kind](settings)
    # The overlapping pairs of Chinese, Japanese and Korean characters are made by the tokenizer, not by their filter.
    if kind in STANDARD_TOKENIZERS and (pairs := filters.get("cjk_bigram")):
        ignored = list_setting(pairs, "ignored_scripts", "")
        scripts = "".join(members for name, members in PAIRED_SCRIPTS.items() if name not in ignored)
        tokenize = PairTokenizer(tokenize, scripts, boolean_setting(pairs, "output_unigrams", False))
    return Splitter(_choose_spelling(kind, filters), tokenize, is_first_version=False)


def tokenizer_kind(definition: AnalyzerDefinition) -> str:
    """Return the name of the built-in tokenizer that an analyzer uses. A custom tokenizer names it as its ``type``."""
    name = dict(definition.tokenizer_settings).get("type", definition.tokenizer)
    return TOKENIZER_ALIASES.get(name, name)


def _choose_spelling(kind: str, filters: dict[str, Settings]) -> Callable[[str], str]:
    if kind in _EXACT_TOKENIZERS and filters.keys().isdisjoint(("lowercase", "asciifolding", "stemmer", "snowball")):
        return str  # The tokens are identifiers, which are compared exactly.
    language = filters.get("lowercase", {}).get("language", "").lower()
    # The languages in `LOWER_CASES`, such as Turkish, have their own rules for case, which respelling must not preempt.
    ignores_case = (kind == "lowercase" or "lowercase" in filters) and language not in LOWER_CASES
    # "dotted" only turns İ into I. "all" also unites small letters that share a capital, such as the two Greek sigmas.
    cases: Literal["none", "dotted", "all"]
    if not ignores_case:
        cases = "none"
    elif filters.keys() - {"lowercase"}:
        # Any further filter may know a language, and then needs the letters that it tells apart.
        cases = "dotted"
    else:
        cases = "all"
    return Spelling(
        cases=cases,
        ignores_typography=kind in _LANGUAGE_TOKENIZERS,
        # Blocks of logs list their runs of ASCII letters and digits, so respelling must not create new ones.
        keeps_ascii_words=kind == "logs",
        replacements=tuple(pair for name, pair in _NON_JOINERS.items() if name in filters),
    )
