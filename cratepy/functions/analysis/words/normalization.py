"""Unites the spellings that the writers of one language use for the same word, such as ``Müller`` and ``Mueller``.

Each function takes a word in Unicode's normal form C, and unites what Lucene's filter for that language does.

The module also has the lower cases of Greek, Irish and Turkish. A *virama* is the Indic sign that removes a consonant's
vowel, and a *nukta* is a dot that changes its sound. Alef, yeh, kaf, heh, reh and teh marbuta are Arabic letters.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Mapping
from typing import Final

#: The stroke that stretches an Arabic word, and the optional marks for vowels.
_ARABIC_MARKS: Final = "\u0640" + "".join(map(chr, range(0x64B, 0x653)))
_GREEK_ACCENTS: Final = str.maketrans("άέήίϊΐόύϋΰώς", "αεηιιιουυυωσ")
#: In each group of three characters, the first two together are drawn like the third, although Unicode does not treat
#: them as equivalent.
_INDIC_LOOKALIKES: Final = """
    अाआ अॅॲ अॆऄ अॉऑ अॊऒ अोओ अौऔ आॅऑ आॆऒ आेओ आैऔ उुऊ एॅऍ एॆऎ एेऐ ाॅॉ ाॆॊ ाेो ाैौ অাআ ਅਾਆ ਅੈਐ ਅੌਔ ੁੁੂ ੲਿਇ
    ੲੀਈ ੲੇਏ ੳੁਉ ੳੂਊ ੳੋਓ અાઆ અૅઍ અેએ અૈઐ અૉઑ અોઓ અૌઔ આૅઑ આેઓ આૈઔ ાૅૉ ાેો ાૈૌ ଅାଆ ଏୗଐ ଓୗଔ உௗஊ ఒౌఔ ఒౕఓ
    వుమ ెౕే ಒೌಔ ഇൗഈ ഉൗഊ എെഐ ഒാഓ ഒൗഔ െെൈ
"""


class Rewriting:
    """Applies regular expressions to a word, one after the other, and then replaces or removes single letters.

    ``Rewriting(("ß", "ss"), old="äö", new="ao")`` turns ``größe`` into ``grosse``. Each rule is a pattern and its
    replacement. Each letter of ``old`` becomes the one at the same index of ``new``.
    """

    def __init__(self, *rules: tuple[str, str], old: str = "", new: str = "", removed: str = "") -> None:
        self._rules = rules
        self._letters = str.maketrans(old, new, removed)

    @functools.cached_property
    def _compiled(self) -> list[tuple[re.Pattern[str], str]]:
        return [(re.compile(pattern), replacement) for pattern, replacement in self._rules]

    def __call__(self, word: str) -> str:
        for pattern, replacement in self._compiled:
            if pattern.search(word):
                word = pattern.sub(replacement, word)
        return word.translate(self._letters)


def _lower_turkish(word: str) -> str:
    return word.replace("İ", "i").replace("I", "ı").lower()


def _lower_greek(word: str) -> str:
    """Convert to lower case and remove accents, which Greek capitals do not have."""
    return word.replace("İ", "i").lower().translate(_GREEK_ACCENTS)


def _lower_irish(word: str) -> str:
    """Convert to lower case, in which a prefix needs a hyphen: ``nAthair`` becomes ``n-athair``."""
    has_prefix = len(word) > 1 and word[0] in "nt" and word[1] in "AEIOUÁÉÍÓÚ"
    return (f"{word[0]}-{word[1:]}" if has_prefix else word).replace("İ", "i").lower()


_LOOKALIKES: Final = {triple[:2]: triple[2] for triple in _INDIC_LOOKALIKES.split()}
_LOOKALIKE: Final = "|".join(_LOOKALIKES)


def _normalize_indic(word: str) -> str:
    for _ in range(2):  # A letter may be drawn in three parts.
        word = re.sub(_LOOKALIKE, lambda pair: _LOOKALIKES[pair[0]], word)
    return word


#: The values of the ``language`` of the filter ``lowercase``.
LOWER_CASES: Final[Mapping[str, Callable[[str], str]]] = {
    "greek": _lower_greek,
    "irish": _lower_irish,
    "turkish": _lower_turkish,
}
#: The filters whose names end in ``_normalization``.
NORMALIZATIONS: Final[Mapping[str, Callable[[str], str]]] = {
    # The forms of alef, yeh without dots, and teh marbuta.
    "arabic": Rewriting(
        old="\u0622\u0623\u0625\u0649\u0629", new="\u0627\u0627\u0627\u064a\u0647", removed=_ARABIC_MARKS
    ),
    # Letters that sound alike are united. After a virama (U+09CD), ya and ba only color or double the consonant.
    "bengali": Rewriting(
        ("\u0981", ""),  # The sign of a nasal vowel.
        # With a nukta, dda and ddha become ra, and ya becomes the single letter yya.
        ("[\u09a1\u09a2]\u09bc", "\u09b0"),
        ("\u09af\u09bc", "\u09df"),
        # A joined ya becomes the vowel e after the first letter, and is dropped elsewhere. A joined ba is dropped after
        # the first letter or another joined consonant, and otherwise doubles its consonant.
        ("(?<=^.)\u09cd\u09af\u09be?", "\u09c7"),
        ("\u09cd\u09af|(?:(?<=^.)|(?<=..\u09cd.))\u09cd\u09ac", ""),
        ("(.)\u09cd\u09ac", r"\1\1"),
        # A visarga (U+0983) becomes ha at the end of a short word, and otherwise doubles the next letter.
        ("^(.{0,2})\u0983$", "\\1\u09b9"),
        ("\u0983(.?)", r"\1\1"),
        old="\u09c0\u09c2ঙশষণৎ",
        new="\u09bf\u09c1\u0982সসনত",
    ),
    # ae, oe and ue lose their e, except for ue after a vowel or q, which is no umlaut in "Bauer" and "Quelle".
    "german": Rewriting(("([ao]|(?<![aeiouyqäöü])u)e", r"\1"), ("ß", "ss"), old="äöü", new="aou"),
    # Nasals are united, long and foreign vowels become short ones, and the nukta and the virama are dropped.
    "hindi": Rewriting(
        ("\u0928\u094d|\u0901", "\u0902"),
        old="\u0929\u0931\u0934ऍऎऐऑऒऔॲआईऊॠॡ\u0945\u0946\u0948\u0949\u094a\u094c\u0940\u0942\u0944\u0963",
        new="नरळएएएओओओअअइउऋऌ\u0947\u0947\u0947\u094b\u094b\u094b\u093f\u0941\u0943\u0962",
        removed="\u093c\u094d\u200c\u200d",
    ),
    "indic": _normalize_indic,
    # The Persian forms of yeh, kaf and heh become the Arabic ones, since keyboards have either.
    "persian": Rewriting(
        old="\u06cc\u06d2\u06d3\u06a9\u06c0\u06c1\u06c2", new="\u064a\u064a\u064a\u0643\u0647\u0647\u0647",
        removed="\u0654",
    ),
    "romanian": Rewriting(old="şţŞŢ", new="șțȘȚ"),
    "scandinavian": Rewriting(
        ("a[aoAO]", "å"), ("A[aoAO]", "Å"), ("a[eE]", "æ"), ("A[eE]", "Æ"), ("o[eoEO]", "ø"), ("O[eoEO]", "Ø"),
        old="äöÄÖ", new="æøÆØ",
    ),
    # Both alphabets become Latin letters without accents.
    "serbian": Rewriting(
        ("[ђđ]", "dj"), ("љ", "lj"), ("њ", "nj"), ("џ", "dz"),
        old="абвгдежзијклмнопрстћуфхцчшžčćš", new="abvgdezzijklmnoprstcufhccszccs",
    ),
    # A heh that joins no further letter is the vowel ae, and a first reh is always trilled.
    "sorani": Rewriting(
        ("\u0647(?:\u200c|$)", "\u06d5"),
        ("^\u0631", "\u0695"),
        old="\u064a\u0649\u0643\u0629\u06be\u0692",
        new="\u06cc\u06cc\u06a9\u06d5\u0647\u0695",
        removed=_ARABIC_MARKS + "\u200c\u200d\u200e\u200f",
    ),
}  # fmt: skip
