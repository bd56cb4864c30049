r"""Finds out whether two alternatives of a regular expression can match at the same place.

Only then does it matter whether the first or the longest one wins. ``cat|category`` is such a pattern, but
``(PUT|POST) (\d+|-)`` is not, because its alternatives differ in a character at a fixed distance from their start.

The answer errs on the safe side: alternatives that are not understood count as overlapping.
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
#: An escape that stands for one character: a class such as ``\d``, a control character, or an escaped sign.
_ESCAPE: Final = r"\\[dDsSwWnrt\W]"
#: The classes that Python's ``re`` is asked about. They have no nested brackets and no operators of sets.
_CLASS: Final = re.compile(rf"\.|{_ESCAPE}|\[(?!.*(?:--|&&|~~|\|\|))(?:{_ESCAPE}|[^\[\\])+\]")
#: The tokens that match no character: the start of the text, and PostgreSQL's tests for the boundaries of words.
_ANCHORS: Final = frozenset({"^", r"\A", r"\m", r"\M", r"\y", r"\Y"})
_ASCII: Final = "".join(map(chr, range(128)))
#: One character that stands for all those beyond ASCII.
_OTHER: Final = "\x80"


def have_common_start(pattern: str) -> bool:
    """Return False if no alternative can match a prefix of what another one of its group matches, ignoring case."""
    tokens = _TOKEN.findall(pattern)
    match tokens:
        case ["^", first, "+" | "*", "|", second, "+" | "*", "$"] if first == second:
            # A pattern such as "^\s+|\s+$" trims both ends. Its first alternative is never the shorter one.
            return False
    # A stack of the unclosed groups. Each is a list of alternatives, and each of those is a list of tokens.
    # After "a(b|c", it is [[["a", "("]], [["b"], ["c"]]]. An inner group leaves only its "(" in the outer one.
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
    """Return the possible characters for each of the first positions of a match, as far as those are certain.

    For ``a[bc]d?e``, those are {a} and {b, c}. The list ends before an optional token or one that is not understood.
    """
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
        # "$" can match before a line break, so it counts as one.
        return frozenset("\n\r" + _OTHER)
    if len(token) == 1 and token not in ".()[{?*+\\":
        return frozenset(token.lower() if token.isascii() else _OTHER + token.casefold())
    if not token.isascii() or not _CLASS.fullmatch(token):
        return frozenset()
    try:
        # Try the class on all of ASCII, and on a letter, a digit, a space and a symbol from beyond it.
        matched = re.findall(token, _ASCII + "é\u0663\u2003€", re.DOTALL)
    except re.error:
        return frozenset()
    return frozenset(character.lower() if character.isascii() else _OTHER for character in matched)
