"""Computes a digest of the tokens of every built-in analyzer, tokenizer and filter.

Run as a script, it prints those of the newest version of the installed release, as ``token_digests_<version>.txt`` has
them. The first file comes from release 0.5.0.
"""

from __future__ import annotations

import functools
import hashlib
import json
import sys
from unicodedata import ucd_3_2_0

from cratepy.errors import CrateError
from cratepy.functions.analysis import analyzers
from cratepy.functions.analysis.first_languages import LANGUAGES, STEMMERS
from cratepy.functions.analysis.index_analyzers import get_analyzer
from cratepy.model.catalog.full_text import AnalyzerDefinition

TEXTS = (
    "",
    "The TV's running foxes, and U.S.A. trousers: a t-shirt a tv, snake_case PowerShot500 3.14 1,000 10.0.0.1",
    " <b>R&amp;D</b> /var/log/app.log me@example.org http://example.org/a?b=c \x1b[31mphoto\x1b[0m\t$5+x " + "y" * 300,
    "Women’s shoes; l’Hôtel et les chevaux d'été; die Häuser und Straßen, Muenchen; o relógio e as informações",
    "İstanbul'da ve IŞIKLAR; las canciones y niños; dell'università e gli uomini; de huizen; blåbærene og räksmörgås",
    "taloissa ja; a házakban és; městech a ženami; orașele și; grāmatas un; namuose ir; etxeak eta; membaca yang",
    'ΟΔΟΣ και άνθρωποι; Ёлки и книгами; градовете; գրքերը և; წიგნი; צה"ל שָׁלוֹם; الْكِتَابُ في أحمد ١٢٣; کتاب\u200cها و ي',
    "किताबें और हिंदी ज़रूर; বইগুলো এবং; புத்தகம்; పుస్తకం; પુસ્તક; ਕਿਤਾਬ; ಪುಸ್ತಕ; പുസ്തകം; ପୁସ୍ତକ; පොත; བོད་ཡིག; መጽሐፍ",
    "東京都のワイヤレスイヤホン ｶﾞｲﾄﾞ ＡＢＣ１ 서울에서 中华人民 ร้านอาหารไทย ພາສາລາວ ភាសាខ្មែរ မြန်မာ",
    "cafe\u0301 Việt ﬁne x² ½ Ⅷ ǅ soft\u00adhyphen no\u00a0break 👍🏽 👩\u200d💻 🇩🇪 1\ufe0f\u20e3 ™ 𝐀𝐁 𠮷",
)

_TOKENIZERS = (
    ("standard", {"max_token_length": "5"}),
    ("whitespace", {"max_token_length": "5"}),
    ("letter", {"max_token_length": "5"}),
    ("pattern", {"pattern": r"(\w)\w", "group": "1"}),
    ("simple_pattern", {"pattern": "[a-z]+"}),
    ("simple_pattern_split", {"pattern": ";"}),
    ("path_hierarchy", {"reverse": "true", "skip": "1"}),
    *(("char_group", {"tokenize_on_chars": chars}) for chars in ('["whitespace", ",", "\'"]', "symbol", "letter")),
    *(("ngram", {"token_chars": chars}) for chars in ('["letter", "digit"]', "punctuation", "symbol")),
    ("edge_ngram", {"token_chars": "letter", "max_gram": "4"}),
)
_FILTERS = (
    ("lowercase", {"language": "turkish"}),
    ("lowercase", {"language": "unknown"}),
    ("asciifolding", {"preserve_original": "true"}),
    ("stop", {"stopwords": '["THE", "a, and"]', "ignore_case": "true"}),
    ("stop", {"stopwords_path": "words.txt"}),
    ("keep", {"keep_words": '["tv", "a, and"]', "keep_words_case": "true"}),
    ("elision", {"articles": '["L", "dell"]', "articles_case": "false"}),
    ("length", {"min": "3", "max": "5"}),
    ("limit", {"max_token_count": "4"}),
    ("pattern_replace", {"pattern": "([aeo])", "replacement": "$1$1", "all": "false"}),
    ("ngram", {"min_gram": "3", "max_gram": "4", "preserve_original": "true"}),
    ("edge_ngram", {"side": "back"}),
    ("shingle", {"max_shingle_size": "3", "output_unigrams": "false", "token_separator": "_"}),
    ("fingerprint", {"separator": "+", "max_output_size": "10"}),
    ("cjk_bigram", {"output_unigrams": "true"}),
    ("synonym", {"synonyms": '["TV, Television", "trousers, pants", "t-shirt, tee", "foxes => dogs", "&, and"]'}),
    ("synonym", {"synonyms": "TV, Television; shoes =>", "ignore_case": "true", "expand": "false"}),
    ("synonym", {"synonyms_path": "synonyms.txt"}),
    *(("stop", {"stopwords": f"_{language}_"}) for language in LANGUAGES),
    *(("stemmer", {"language": language}) for language in STEMMERS),
)
_CHAR_FILTERS = (
    ("mapping", {"mappings": json.dumps(["ph=>f", r"_=>\u0020", "’=>'"], ensure_ascii=False)}),
    ("mapping", {"mappings": '["a=>b,c=>d"]'}),
    ("pattern_replace", {"pattern": r"\d", "replacement": "#"}),
    ("html_strip", {"escaped_tags": '["b"]'}),
)
#: The samples that also analyze every character.
_EXHAUSTIVE = {"analyzer standard", "analyzer logs", "analyzer simple", "analyzer cjk", "filter asciifolding {}"}


def list_samples() -> dict[str, AnalyzerDefinition | None]:
    """Return the custom analyzer of each sample, or None for a built-in one."""
    samples: dict[str, AnalyzerDefinition | None] = {f"analyzer {name}": None for name in analyzers.BUILTIN_ANALYZERS}
    for name in ("standard", "french", "cjk"):
        samples[f"extended {name}"] = analyzers.extend_builtin("custom", name, {"stopwords": '["les"]'})
    for category, names, configured in (
        ("tokenizer", analyzers.TOKENIZER_NAMES, _TOKENIZERS),
        ("filter", analyzers.TOKEN_FILTER_NAMES, _FILTERS),
        ("char_filter", analyzers.CHAR_FILTER_NAMES, _CHAR_FILTERS),
    ):
        for name, settings in (*((name, {}) for name in names), *configured):
            pairs = tuple(settings.items())
            parts = {
                "tokenizer": {"tokenizer": name, "tokenizer_settings": pairs},
                "filter": {"tokenizer": "whitespace", "token_filters": ((name, pairs),)},
                "char_filter": {"tokenizer": "whitespace", "char_filters": ((name, pairs),)},
            }
            samples[f"{category} {name} {json.dumps(settings)}"] = AnalyzerDefinition(name="custom", **parts[category])
    return samples


def find_definition(sample: str, custom: AnalyzerDefinition | None, *version: int) -> AnalyzerDefinition:
    found = analyzers.find_analyzer(custom.name if custom else sample.split()[1], [custom] if custom else [], *version)
    assert found is not None
    return found


@functools.cache
def _spell_characters() -> list[str]:
    """Return texts with the characters that every supported Python knows, apart from most of Han and Hangul."""
    codes = (*range(1, 0x3500), *range(0x9F00, 0xAD00), *range(0xF900, 0x20100))
    words = [f"{char} a{char}b" for char in map(chr, codes) if ucd_3_2_0.category(char) != "Cn"]
    return [" ".join(words[start : start + 500]) for start in range(0, len(words), 500)]


def compute_digest(sample: str, definition: AnalyzerDefinition) -> str:
    texts = (*TEXTS, *(_spell_characters() if sample in _EXHAUSTIVE else ()))
    tokens = [[(token.text, token.position) for token in get_analyzer(definition).tokens(text)] for text in texts]
    return hashlib.sha256(json.dumps(tokens).encode()).hexdigest()[:12]


def main() -> None:
    for sample, custom in list_samples().items():
        try:
            sys.stdout.write(f"{compute_digest(sample, find_definition(sample, custom))} {sample}\n")
        except CrateError:
            continue  # No index can have it.


if __name__ == "__main__":
    main()
