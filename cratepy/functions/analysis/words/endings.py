"""Replaces the ending of a word by a table of rules, which is the step that rule-based stemmers are made of."""

from __future__ import annotations

from collections.abc import Callable, Mapping


class Endings:
    """Replaces the longest ending of a word that leaves enough letters.

    The rules are listed by the number of letters that must remain. ``{2: "s ces>z"}`` removes ``s`` and turns ``ces``
    into ``z``, so ``luces`` becomes ``luz``, and ``es`` stays.
    """

    def __init__(self, rules: Mapping[int, str]) -> None:
        # "ces>z" under the key 2 becomes (("ces", ">", "z"), 2).
        parsed = [(rule.partition(">"), stem_min) for stem_min, listed in rules.items() for rule in listed.split()]
        self._by_last_letter: dict[str, list[tuple[str, str, int]]] = {}
        # Longer endings are tried first. Among equal ones, the rule that needs the longer stem is.
        for (ending, _, new), stem_min in sorted(parsed, key=lambda rule: (-len(rule[0][0]), -rule[1])):
            self._by_last_letter.setdefault(ending[-1], []).append((ending, new, stem_min))

    def __call__(self, word: str, start: int = 0) -> str:
        """Return the changed word. The letters that must remain are counted from the index ``start``."""
        for ending, new, stem_min in self._by_last_letter.get(word[-1:], ()):
            if word.endswith(ending, start + stem_min):
                return word[: -len(ending)] + new
        return word


def chain(*steps: Callable[[str], str], letters_min: int = 0) -> Callable[[str], str]:
    """Return a function that applies the steps in order to each word that has enough letters."""

    def apply(word: str) -> str:
        if len(word) >= letters_min:
            for step in steps:
                word = step(word)
        return word

    return apply


def combine(beginnings: str, endings: str) -> str:
    """Return each beginning with each ending, as rules for ``Endings``: ``a e`` and ``r`` give ``ar er``."""
    return "".join(f" {beginning}{ending} " for beginning in beginnings.split() for ending in endings.split())
