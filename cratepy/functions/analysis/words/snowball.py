"""Builds Snowball's stemmers from the package PyStemmer, which has more of them than tantivy."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

#: Fixed stems for the words that would otherwise get another stem than their plural, such as ``kind`` (``kinderen``).
_EXCEPTIONS: Final = {"dutch_porter": {"fiets": "fiets", "bromfiets": "bromfiets", "ei": "eier", "kind": "kinder"}}


def build_snowball_stemmer(language: str) -> Callable[[str], str] | None:
    """Return the function that stems a word in lower case, or None if Snowball lacks the language."""
    import Stemmer

    if language not in Stemmer.algorithms():
        return None
    # The 0 turns the stemmer's cache off. It then runs no Python code and keeps the interpreter's lock, so threads can
    # share it.
    stem, exceptions = Stemmer.Stemmer(language, 0).stemWord, _EXCEPTIONS.get(language, {})
    if language == "indonesian":
        return lambda word: _restore_indonesian_t(word, stem(word))
    return lambda word: exceptions.get(word) or stem(word) or word


def _restore_indonesian_t(word: str, stem: str) -> str:
    """Put back the t that the prefix ``pen`` swallows, so that ``penulis`` has the stem of ``tulisan``."""
    return f"t{stem}" if stem[:1] in "aeiou" and word.startswith(f"pen{stem}") else stem
