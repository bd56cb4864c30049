"""Defines the kinds of filters. The kind tells an analyzer how it can apply a filter to many texts at once."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Literal

from cratepy.functions.analysis.tokenizers import Token
from cratepy.support.records import dataclass

#: Distinct words of a synonym or stop filter.
WORDS_MAX: Final = 10_000


@dataclass(frozen=True, slots=True)
class NativeFilter:
    """A filter that the index applies itself.

    ``words`` are stop words, and ``language`` is for ``stop`` and ``stemmer``.
    """

    kind: Literal["lowercase", "ascii_fold", "stop", "stemmer"]
    language: str = ""
    words: tuple[str, ...] = ()


TokenFilter = Callable[[list[Token]], list[Token]]
CharFilter = Callable[[str], str]


@dataclass(frozen=True, slots=True)
class PerTokenFilter:
    """A token filter that transforms each token independently and drops those that become empty."""

    change: Callable[[str], str]
    #: True if the change never empties a token or puts a space into it.
    keeps_words: bool = False

    def __call__(self, tokens: list[Token]) -> list[Token]:
        change = self.change
        return [Token(text, token.position) for token in tokens if (text := change(token.text))]
