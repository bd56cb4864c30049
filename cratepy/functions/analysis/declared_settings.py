"""Lists the settings that each tokenizer and filter obeys, so that CREATE ANALYZER can give a notice of any other.

They are not refused, because schemas written for CrateDB or Elasticsearch have them. A test compares these lists with
what the components read.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.functions.analysis.settings import Settings
from cratepy.functions.analysis.tokenizers import TOKENIZER_ALIASES

_GRAMS: Final = ("min_gram", "max_gram")
_REPLACEMENT: Final = ("pattern", "flags", "replacement")
_WORD_DELIMITER: Final = (
    "generate_word_parts", "generate_number_parts", "catenate_words", "catenate_numbers", "catenate_all",
    "preserve_original", "split_on_case_change", "split_on_numerics", "stem_english_possessive", "protected_words",
    "type_table",
)  # fmt: skip

#: The settings by category and kind of component. A kind that is not listed has none.
DECLARED_SETTINGS: Final[Mapping[str, Mapping[str, tuple[str, ...]]]] = {
    "tokenizer": {
        **dict.fromkeys(("standard", "classic", "thai"), ("max_token_length",)),
        **dict.fromkeys(("ngram", "edge_ngram"), (*_GRAMS, "token_chars")),
        **dict.fromkeys(("simple_pattern", "simple_pattern_split"), ("pattern",)),
        "pattern": ("pattern", "flags", "group"),
        "char_group": ("tokenize_on_chars",),
        "path_hierarchy": ("delimiter", "replacement", "skip", "reverse"),
    },
    "token-filter": {
        **dict.fromkeys(("stemmer", "snowball"), ("language", "name")),
        **dict.fromkeys(("synonym", "synonym_graph"), ("synonyms", "format", "expand", "ignore_case", "lenient")),
        **dict.fromkeys(("word_delimiter", "word_delimiter_graph"), _WORD_DELIMITER),
        "asciifolding": ("preserve_original",),
        "cjk_bigram": ("ignored_scripts", "output_unigrams"),
        "edge_ngram": (*_GRAMS, "preserve_original", "side"),
        "elision": ("articles",),
        "fingerprint": ("separator",),
        "keep": ("keep_words", "keep_words_case"),
        "length": ("min", "max"),
        "limit": ("max_token_count",),
        "lowercase": ("language",),
        "ngram": (*_GRAMS, "preserve_original"),
        "pattern_replace": _REPLACEMENT,
        "shingle": (
            "min_shingle_size",
            "max_shingle_size",
            "output_unigrams",
            "output_unigrams_if_no_shingles",
            "token_separator",
        ),
        "stop": ("stopwords", "ignore_case"),
        "truncate": ("length",),
        "unique": ("only_on_same_position",),
    },
    "char-filter": {"mapping": ("mappings",), "pattern_replace": _REPLACEMENT},
}

_FLAGS: Final = ("expand", "lenient", "preserve_original", "keep_words_case", "output_unigrams_if_no_shingles")
#: The values of the settings that take any other value for their default, because earlier releases accepted it.
_CHOICES: Final[Mapping[str, tuple[str, ...]]] = {
    **dict.fromkeys(_FLAGS, ("true", "false")),
    "format": ("solr", "wordnet"),
    "side": ("front", "back"),
    "lowercase.language": ("greek", "irish", "turkish"),
}


def describe_ignored_settings(category: str, kind: str, settings: Settings) -> Iterator[str]:
    """Yield a notice for each setting of a component that has no effect."""
    declared = DECLARED_SETTINGS[category].get(TOKENIZER_ALIASES.get(kind, kind), ())
    for name, value in settings.items():
        choices = _CHOICES.get(name) or _CHOICES.get(f"{kind}.{name}")
        if name in declared:
            if choices is None or value.lower() in choices:
                continue
            advice = f"Its values are {', '.join(choices)}"
        elif (inline := name.removesuffix("_path")) in declared:
            advice = f"Files are not read, so list the lines of the file in {inline}"
        else:
            advice = f"Its settings are {', '.join(declared)}" if declared else "It has no settings"
        yield f"The setting {name} of the {category.replace('-', ' ')} {kind} has no effect. {advice}"
