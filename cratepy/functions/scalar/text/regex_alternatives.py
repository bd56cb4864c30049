r"""Finds out whether two alternatives of a regular expression can match at the same place.

Only then does it matter whether the first or the longest one wins. ``cat|category`` is such a pattern, but
``(PUT|POST) (\d+|-)`` is not, because its alternatives differ in a character at a fixed distance from their start.
"""

from __future__ import annotations

import functools
import itertools
import re
from typing import Final

#: The pairs of alternatives that are compared for one group. With more, they count as overlapping.
PAIRS_MAX: Final = 2_000
#: The tokens whose characters are remembered, because finding those of a class compiles a pattern.
CHARACTER_SETS_CACHED_MAX: Final = 1_024
#: A token of a pattern: an escape, a class in brackets, the opening ``(?:``, a repetition in braces, or a character.
_TOKEN: Final = re.compile(r"\\.|\[\^?+\]?+(?>\[:[a-z]+:\]|\\.|[^\]])*+\]?|\(\?:|\{[0-9,]*\}|.", re.DOTALL)
_ESCAPE: Final = r"\\[dDsSwWnrt\W]"
#: The classes that Python's ``re`` is asked about. They have no nested brackets and no operators of sets.
_CLASS: Final = re.compile(rf"\.|{_ESCAPE}|\[(?!.*(?:--|&&|~~|\|\|))(?:{_ESCAPE}|[^\[\\])+\]")
_ANCHORS: Final = frozenset({"^", r"\A", r"\m", r"\M", r"\y", r"\Y"})
_ASCII: Final = "".join(map(chr, range(128)))
#: One character that stands for all those beyond ASCII.
_OTHER: Final = "\x80"


def have_common_start(pattern: str) -> bool:
    """Return False if no alternative can match a prefix of what another one of its group matches, in any case."""
    tokens = _TOKEN.findall(pattern)
    match tokens:
        case ["^", first, "+" | "*", "|", second, "+" | "*", "$"] if first == second:
            return False  # This trims both ends, and its first alternative is never the shorter one.
    # A stack of the unclosed groups. Each is a list of alternatives, and each of those is a list of tokens.
    open_groups: list[list[list[str]]] = [[[]]]
    for token in tokens:
        if token == "|":
            open_groups[-1].append([])
        elif token == ")" and len(open_groups) > 1:
            if _overlap(open_groups.pop()):
                return True
        else:
            open_groups[-1][-1].append(token)
            if token[0] == "(":
                open_groups.append([[]])
    return any(map(_overlap, open_groups))


def _overlap(alternatives: list[list[str]]) -> bool:
    """Return True unless each two alternatives are known to need different characters at some position."""
    if len(alternatives) == 1:
        return False
    if all(token.isalnum() or token in " _,;:/-" for tokens in alternatives for token in tokens):
        # All are plain words. In sorted order, a word is followed by one that starts with it, if there is any.
        words = sorted("".join(tokens).casefold() for tokens in alternatives)
        return any(longer.startswith(word) for word, longer in itertools.pairwise(words))
    pairs = itertools.combinations(map(_list_first_characters, alternatives), 2)
    for count, (left, right) in enumerate(pairs):
        if count >= PAIRS_MAX or not any(map(frozenset.isdisjoint, left, right)):
            return True
    return False


def _list_first_characters(tokens: list[str]) -> list[frozenset[str]]:
    """Return the possible characters for each of the first positions of a match, as far as those are certain."""
    found = []
    for token, following in itertools.pairwise([*tokens, ""]):
        if token in _ANCHORS:
            continue
        if following.startswith(("?", "*", "{0", "{,")) or not (characters := _find_characters(token)):
            break
        found.append(characters)
        if token == "$":
            break
    return found


@functools.lru_cache(CHARACTER_SETS_CACHED_MAX)
def _find_characters(token: str) -> frozenset[str]:
    """Return at least the characters that a token matches, in lower case. Return none if they are not known."""
    if token == "$":
        return frozenset("\n\r" + _OTHER)
    if len(token) == 1 and token not in ".()[{?*+\\":
        return frozenset(token.lower() if token.isascii() else _OTHER + token.casefold())
    if not token.isascii() or not _CLASS.fullmatch(token):
        return frozenset()
    try:
        # The characters after those of ASCII are a letter, a digit, a space and a symbol.
        matched = re.findall(token, _ASCII + "é\u0663\u2003€", re.DOTALL)
    except re.error:
        return frozenset()
    return frozenset(character.lower() if character.isascii() else _OTHER for character in matched)
