"""Defines the kinds of filters. The kind tells an analyzer how it can apply a filter to many texts at once."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, Literal

from cratepy.functions.analysis.budget import collect_within_budget
from cratepy.functions.analysis.readings import FindRewrites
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

    def __call__(self, tokens: list[Token]) -> list[Token]:
        change = self.change
        return [Token(text, token.position) for token in tokens if (text := change(token.text))]


@dataclass(frozen=True, slots=True)
class StackingFilter:
    """A token filter that replaces each token, independently, with any number of tokens at the same position."""

    expand: Callable[[str], Iterable[str]]
    #: The most characters that it makes for each character of a token.
    growth: float

    def __call__(self, tokens: list[Token]) -> list[Token]:
        made = (Token(text, token.position) for token in tokens for text in self.expand(token.text))
        return collect_within_budget(made, lambda token: len(token.text))


@dataclass(frozen=True, slots=True)
class VariantsFilter:
    """A token filter that puts the distinct results of a few filters at a token's position, such as its two stems.

    Its cost is proportional to the text, so it is not charged to the analysis budget.
    """

    filters: tuple[NativeFilter | PerTokenFilter, ...]


@dataclass(frozen=True, slots=True)
class RewritingFilter:
    """A token filter that replaces runs of positions with readings that may be longer or shorter."""

    find: FindRewrites
