"""Stems the languages for which CrateDB does not use Snowball, mostly by removing only the endings of nouns.

The algorithms are Jacques Savoy's for French, German, Italian, Portuguese and Spanish, and the others that Lucene has
chosen for its analyzers. They give Lucene's stems, except for Galician, which has fewer rules here. The file NOTICE
credits the lists of endings.

A stemmer is a ``chain`` of steps. ``Endings({3: "aux>al x"})`` turns ``aux`` into ``al`` or removes ``x``, if three
letters remain before it, so ``chevaux`` becomes ``cheval``. A ``Rewriting`` applies patterns and replaces letters.

Of the rules in one ``Endings``, only that with the longest fitting ending applies. ``combine("a e", "r s")`` is short
for the rules ``ar as er es``. ``Rewriting((pattern, replacement), old="é", new="e")`` applies the regular expression,
and then turns each letter of ``old`` into that of ``new``. The lists of endings are data, which the grammar of each
language dictates.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Final

from cratepy.functions.analysis.words.endings import Endings, chain, combine
from cratepy.functions.analysis.words.normalization import NORMALIZATIONS, Rewriting

_ACCENTED, _PLAIN = "àáâäòóôöùúûüìíîï", "aaaaoooouuuuiiii"
_remove_accents: Final = Rewriting(old=_ACCENTED + "èéêë", new=_PLAIN + "eeee")
_remove_portuguese_accents: Final = Rewriting(old=_ACCENTED + "èéêëãõç", new=_PLAIN + "eeeeaoc")
#: Matches a letter that is repeated, as in ``ll``.
_DOUBLE_LETTER: Final = r"([^\W\d_])\1+"

_stem_french: Final = chain(
    Endings({2: "eaux>eau", 3: "aux>al x"}),
    Endings({3: "s"}),
    Endings({
        0: "folle>fou molle>mou",
        1: "ivement>if",
        2: "issement>ir ement>e trice>teur ième euse>eu ète>et",
        3: "issant>ir ficatrice>fier ficateur>fier catrice>quer cateur>quer atrice>er ateur>er trice>ter teuse>ter "
           "teur>ter inage>in isation ualisation>uel",
        4: "nnelle>n ation ition",
        5: "ive>if ique esse>e",
        6: "ère>er nnel>n",
    }),
    chain(Rewriting(old="àáâôèéêùûîç", new="aaaoeeeuuic"), Rewriting((_DOUBLE_LETTER, r"\1")), letters_min=5),
    Endings({3: "ie"}),
    Endings({3: "er", 4: "r e"}),
)  # fmt: skip
_stem_german: Final = chain(
    Rewriting(old=_ACCENTED, new=_PLAIN),
    Endings({2: " ".join(f"{letter}s>{letter}" for letter in "bdfghklmnt"), 3: "ern em en er es e"}),
    Endings({2: " ".join(f"{letter}st>{letter}" for letter in "bdfghklmnt"), 3: "est er en"}),
)
_stem_italian: Final = chain(_remove_accents, Endings({0: "a e i o ia ie ii io he hi"}), letters_min=6)
_stem_spanish: Final = chain(_remove_accents, Endings({0: "a e o as es os ces>z"}), letters_min=5)
_stem_portuguese: Final = chain(
    Endings({1: "ões>ão ães>ão", 2: "res>r ses>s les>l zes>z ns>m eis>el éis>el ais>al óis>ol mente", 3: "is>il s"}),
    Endings({4: "ona>ão esa>ês a e o"}),
    Endings({4: "ão>ã"}),
    _remove_portuguese_accents,
    letters_min=4,
)
_stem_czech: Final = chain(
    Endings({
        3: "a e i o u y á é í ý ě ů at em es mi os ou us ám ém ím ým ům ama ami ata aty ech emi ete eti ich iho imu "
           "ovi ové ách ého ému ích ího ími ímu ých ými ěmi ěte ěti atům etem ětem atech",
    }),
    Endings({4: "in ov ův"}),
    # Consonants and vowels that alternate between the forms of a word, as in "dům" and "domu".
    Endings({0: "čt>ck št>sk"}),
    Rewriting(("(?<=.)ů([^cčzž])$", r"o\1"), ("e([^cčzž])$", r"\1")),
    Endings({0: "c>k č>k z>h ž>h"}),
)  # fmt: skip
_stem_bulgarian: Final = chain(
    Endings({3: "ят", 4: "ият ът то те та ия"}),
    Rewriting(("(?<=...)е([^цз])и$", r"я\1")),
    Endings({3: "овци>о ища си>х", 4: "ове еве>й та ци>к зи>г и"}),
    Endings({2: "ая оя ея", 3: "я а о е"}),
    Endings({3: "ен>н"}),
    Rewriting(("(?<=....)ъ(.)$", r"\1")),
)
_stem_hindi: Final = Endings({
    2: """
        ा ि ी ु ू े ो कर ता ती ते ना नी ने ाँ ां ाई ाए ाओ िए ीं ें ों तीं ाइए ाईं ाएं ाओं ाकर ाता ाती ाते ाना
        ाने ाया ुआं ुएं ुओं ेगा ेगी ोगी ोगे एंगी एंगे ताएं ताओं नाएं नाओं ाएगा ाएगी ाओगी ाओगे ातीं ियाँ ियां
        ियों ूंगा ूंगी ेंगी ेंगे ाइयाँ ाइयां ाइयों ाऊंगा ाऊंगी ाएंगी ाएंगे
    """,
})  # fmt: skip
_stem_bengali: Final = Endings({
    2: """
        ত ব া ি ী ে ো কে ছা ছি ছে টা টি তা তি তে নি বা বি বে রা লা লি লে িস ুক ুন েন ের ইতি ইতে ইবা ইবি ইবে
        ইলা ইলি ইলে ছেন তাম তেন দের বেন লাম লেন িতা িতি িতে িবা িবি িবে িলা িলি িলে েরা য়ের য়োন খানা খানি গুলি
        গুলো ছিলা ছিলি ছিলে তেছে িতাম িতেছ িতেন িবেন িলাম িলেন েদের য়েরা ছিলাম ছিলেন দেরকে িতেছা িতেছি িতেছে
        িয়াছা িয়াছি িয়াছে েছিলা েছিলে য়েদের িতেছিস িতেছেন িয়াছিস িয়াছেন েছিলাম েছিলেন েদেরকে িতেছিলা িতেছিলি
        িতেছিলে িয়াছিলা িয়াছিলি িয়াছিলে য়েদেরকে ইতেছিলেন ইয়াছিলেন িতেছিলাম িতেছিলেন িয়াছিলাম িয়াছিলেন
    """,
})  # fmt: skip
_stem_arabic: Final = chain(
    NORMALIZATIONS["arabic"],
    # Remove the article, with any prefix that is attached to it, or a leading "and", if enough letters remain.
    Rewriting(("^(?:(?:[وبكف]?ال|لل)(?=..)|و(?=...))", "")),
    *(Endings({2: ending}) for ending in ("ها", "ان", "ات", "ون", "ين", "يه", "ية", "ه", "ة", "ي")),
)
_stem_persian: Final = chain(*(Endings({2: ending}) for ending in ("ات", "ان", "ترين", "تر", "يي", "ي", "ها")))
_stem_sorani: Final = chain(
    Endings({3: "نا>ن", 4: "دا ەوە"}),
    Endings({4: "مان یان تان"}),
    Endings({3: "ایە>ا ەیە>ە", 4: "ە ی ان کە ێک انە انی کان یان یەک ێکی ەکە یانە یانی یەکی ەکان"}),
)

#: The endings of Latvian words, by the number of vowels that a word needs to lose them.
_LATVIAN_ENDINGS: Final = (
    (4, Endings({3: "ajiem ajai"})),
    (3, Endings({3: "ai ais ajam ajos ajā ajām ajās ei iem"})),
    (2, Endings({3: "a e i o u ā ē ī ū am im um ām ēm īm as es is os us ās ēs īs ie ij"})),
    (1, Endings({3: "s š"})),
)
_harden_latvian: Final = Endings({0: "pj>p bj>b mj>m vj>v šņ>sn žņ>zn šļ>sl žļ>zl ļņ>ln ļļ>ll č>c ļ>l ņ>n"})
_harden_latvian_genitive: Final = Endings({0: "kš>kst ņņ>nn"})


def _stem_latvian(word: str) -> str:
    """Remove the ending, and restore the consonant that some endings soften."""
    vowels = sum(map(word.count, "aeiouāēīū"))
    # Of the tables for which the word has enough vowels, the one that removes most wins.
    stem = min((cut(word) for vowels_min, cut in _LATVIAN_ENDINGS if vowels >= vowels_min), key=len, default=word)
    ending = word[len(stem) :]
    if ending in ("u", "us"):
        stem = _harden_latvian_genitive(stem)
    return _harden_latvian(stem) if ending in ("a", "i", "u", "os", "us", "iem") else stem


#: An ending may be removed only from a certain region of a word. These patterns match what precedes the regions that
#: Snowball calls R1 and RV. R1 begins after the first consonant that follows a vowel, as in "fal|amos".
_SYLLABLE: Final = re.compile("[^aeiou]*+[aeiou]++[^aeiou]|.*")
#: RV begins after the next vowel if the second letter is a consonant, after the next consonant if the word starts with
#: two vowels, and otherwise after three letters.
_VERB_ROOT: Final = re.compile(".[^aeiou]+[aeiou](?=.)|[aeiou]{2,}[^aeiou](?=.)|.{0,3}")
_cut_derivation: Final = Endings({
    0: combine("ic os iv", "a as o os") + combine("imento amento adora idade ismo ista eza", "s")
       + "imento amento adora idade ismo ista eza ador adores acao acoes avel ivel mente logia>log logias>log "
       "encia>ente encias>ente ucion>u uciones>u",
})  # fmt: skip
_cut_adverb: Final = Endings({0: "amente"})
_cut_trade: Final = Endings({0: "eira>eir eiras>eir"})
_cut_conjugation: Final = Endings({
    0: combine("a e i", "r ra ram ramos rao ras rdes rei reis rem remos res ria riam riamos rias rieis rmos s mos ndo "
                        "sse sseis ssem ssemos sses ste stes")
       + combine("ad id", "a as o os") + combine("av i", "am amos as eis") + "ais eis ear ia ei am em eu iu ou",
})  # fmt: skip
_cut_vowel: Final = Endings({0: "os a i o e gue>g cie>c"})


def _skip(pattern: re.Pattern[str], word: str, start: int = 0) -> int:
    """Return the index at which a match from ``start`` ends, or ``start`` if there is none."""
    return found.end() if (found := pattern.match(word, start)) else start


def _stem_brazilian(word: str) -> str:
    """Remove the accents first, so that they never matter, and then one suffix of a noun or a verb."""
    if len(word) <= len("pé") or not (word := _remove_portuguese_accents(word).replace("ñ", "n")).isalpha():
        return word
    syllable, root = _skip(_SYLLABLE, word), _skip(_VERB_ROOT, word)
    # Each table of endings comes with the start of its region. The first one that changes the word wins.
    for cut, start in (
        (_cut_adverb, syllable),
        (_cut_derivation, _skip(_SYLLABLE, word, syllable)),
        (_cut_trade, root - 1),
        (_cut_conjugation, root),
    ):
        if (stem := cut(word, start)) != word:
            return stem.removesuffix("e") if word.endswith("e") else stem
    return _cut_vowel(word, root)


_stem_galician: Final = chain(
    _remove_portuguese_accents,
    Endings({2: "s ais>al eis>el ois>ol les>l ces>z zes>z", 3: "res>r"}),
    Endings({4: "mente"}),
    Endings({3: combine("isim iñ", "a o")}),
    Endings({
        3: combine("a e i", "r ra ran ramo rei remo ria rian riamo ron rse se sen semo ndo ndose mo de che nte ncia "
                            "mento dor dora ble bel")
           + combine("ad id ic os ativ eir ari", "a o")
           + "aba aban abamo ia ian iamo an en ei eu iu ou ouse euse iuse acion icion cion idade ismo ista eza axe",
        2: "ar ado ada ando arse",
        4: "al ura iva ivo izacion izar izado izada",
    }),
    Endings({2: "gue>g que>c a e i o"}),
)  # fmt: skip

#: The stemmers by their names in the setting ``language``.
LIGHT_STEMMERS: Final[Mapping[str, Callable[[str], str]]] = {
    "bengali": _stem_bengali,
    "bulgarian": _stem_bulgarian,
    "czech": _stem_czech,
    "galician": _stem_galician,
    "hindi": _stem_hindi,
    "latvian": _stem_latvian,
    "light_arabic": _stem_arabic,
    "light_brazilian": _stem_brazilian,
    "light_french": _stem_french,
    "light_german": _stem_german,
    "light_italian": _stem_italian,
    "light_portuguese": _stem_portuguese,
    "light_spanish": _stem_spanish,
    "persian": _stem_persian,
    "possessive_english": Endings({1: "'s 'S ’s ’S"}),
    "sorani": _stem_sorani,
}
