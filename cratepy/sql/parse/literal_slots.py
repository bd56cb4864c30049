"""Cuts the text of a statement at its literals and comments, so that texts which differ only there are recognized.

Texts with the same *shape* differ only in their comments, and in literals of the same kinds that stand in conditions,
in SET or in the rows of an INSERT. The shape takes microseconds to find, because it comes from regular expressions and
not from the grammar. It is therefore only a proposal, which :mod:`cratepy.statements.session.plan_templates` checks by
compiling.

Literals that follow each other with commas are one *list*. The items of IN and ``= ANY`` are a set, which does not
change if the last one is repeated. Sets are filled up to a power of two in that way, so that few shapes cover all
lengths.
"""

from __future__ import annotations

import functools
import itertools
import re
from collections.abc import Sequence
from enum import Enum
from typing import Any, Final, NamedTuple

from cratepy import limits
from cratepy.sql.parse.tokenizer import TokenError, tokenize
from cratepy.support.records import dataclass
from cratepy.types.data_types import TypeKind
from cratepy.types.temporal import FLOAT_SECONDS_MAX
from cratepy.types.values import INTEGER_RANGES

#: The literals of a longer INSERT are converted column by column, which is then faster than a template.
INSERT_TEMPLATE_CHARS_MAX: Final = 2_048

_STRING: Final = r"'(?>[^']++|'')*+'"
_NUMBER: Final = r"-?(?:[0-9]{1,15}\.[0-9]++|[0-9]{1,18})(?![\w.])"
_ITEM: Final = re.compile(f"{_STRING}|{_NUMBER}")
#: Quoted names and strings with escapes are matched so that nothing is found inside them. A token that does not end
#: takes the rest of the text.
_TOKEN: Final = re.compile(
    rf"""(?=['"0-9/-])(
        (?<=[eE])(?<![\w$].)'(?>[^'\\]++|\\.|'')*+'?
        | {_STRING}(?>\s*+,\s*+{_STRING})*+
        | --[^\r\n\0]*+ | /\*.*?\*/ | "[^"]*+"
        | (?<![\w.$]){_NUMBER}(?>\s*+,\s*+{_NUMBER})*+
        | (?:['"]|/\*).*
    )""",
    re.VERBOSE | re.DOTALL,
)
#: Characters that the parser refuses, and the start of a dollar-quoted string.
_UNUSUAL: Final = re.compile(r"[\0\ud800-\udfff]|\$\w*+\$")
#: A comment that may nest, or that the tokenizer or the analyzer looks into.
_MEANINGFUL_COMMENT: Final = re.compile(r"/\*(?:[+/]|.*/\*| compatibility=)", re.DOTALL)
_BEFORE_STATEMENT: Final = re.compile(r"(?>[\s;]++|--[^\r\n]*+|/\*.*?\*/)*+", re.DOTALL)
_FIRST_WORD: Final = re.compile(r"[\s(]*+(?:select|with|update|delete|(?P<insert>insert))\b", re.IGNORECASE)
_INSERT_PART: Final = re.compile(r"[][(){}]|\b(?:values|select|on|returning)\b", re.IGNORECASE)

_CLAUSE: Final = re.compile(
    r"(?P<open>(?P<range>time_bucket_gapfill|generate_series)?\(|(?P<search>\bsearch(?:_record)?)\s*+\()"
    r"|\)|(?<![\w.])"
    r"(?:(?P<condition>where|having|on|qualify|set)|select|returning|distinct\s++on|by|limit|offset|fetch|using)\b",
    re.IGNORECASE,
)
_TYPE: Final = r"\b(?:date|interval|timestamptz|timestamp(?:\s++with(?:out)?\s++time\s++zone)?)"
#: These match the end of the text before a literal.
_TYPE_NAME: Final = re.compile(rf"({_TYPE})\s++\Z", re.IGNORECASE)
_COMPARISON: Final = re.compile(
    rf"(?:[<>=~]|\b(?:between|and|i?like|in))[\s(]*+(?:cast\s*+\(\s*+|{_TYPE}\s++)?\Z", re.IGNORECASE
)
_IN_LIST: Final = re.compile(r"\bin\s*+\(\s*+\Z", re.IGNORECASE)
_ARRAY: Final = re.compile(r"\b(?:any|all|some)\s*+\(\s*+(?:array\s*+)?\[\s*+\Z", re.IGNORECASE)
_NO_VALUE: Final = re.compile(r"(?:\A|[\w\])])(?<!array)\[\Z|[\w&]\Z", re.IGNORECASE)
_ARITHMETIC_BEFORE: Final = re.compile(r"[-+*/%^|]\s*+\Z")
_LOOK_BEHIND_CHARS: Final = 100
#: These match the start of the text after a literal.
_BETWEEN_ITEMS: Final = re.compile(r"(?:::[\w ]++)?\s*+,\s*+")
_ARITHMETIC_AFTER: Final = re.compile(r"\s*+(?:[-+*/%^|]|::|as\b)", re.IGNORECASE)
_COMPARISON_AFTER: Final = re.compile(r"\s*+(?:[<>=]|!=)")
_NAMED_TIME: Final = re.compile(rf"::{_TYPE}\s++as\b", re.IGNORECASE)
_CLOSING: Final = re.compile(r"\s*+[)\]]")
_INTERVAL_UNIT: Final = re.compile(r"\s*+(?:year|month|week|day|hour|minute|second)s?\b", re.IGNORECASE)
#: A word of a search that is neither an operator nor the name of a field.
_SEARCHED_WORD: Final = re.compile(r"(?<![\w.@/-])(-?)(?!(?:AND|OR|NOT)\b)(\w[\w.@/-]*+)(?!\s*+[:=<>!])")

_INTEGER_MAX: Final = INTEGER_RANGES[TypeKind.INTEGER][1]


class Kind(Enum):
    """What the analyzer's choices for a literal may depend on, apart from its sign."""

    TEXT = "text"
    INTEGER = "integer"
    BIGINT = "bigint"
    DOUBLE = "double"
    #: A float that counts milliseconds, not seconds, if it is compared with a time.
    LARGE_DOUBLE = "large double"

    __hash__ = object.__hash__  # That of Enum is written in Python.


class Place(NamedTuple):
    """Where a list of literals stands, as far as the text around it tells."""

    #: True if it is compared as it is, so that it takes the type of the other side.
    is_operand: bool
    is_set: bool
    #: False in a select list or in ORDER BY, where the literals after the first are other items of the clause.
    may_be_list: bool
    #: True for whole values in a row of an INSERT. Their columns decide their types, so all numbers have one shape.
    is_stored: bool = False
    #: True for the text of a search, whose fields and operators are part of the shape.
    is_search: bool = False


@dataclass(slots=True)
class SplitText:
    """A statement's text, cut at its tokens: lists of literals, comments and quoted names.

    There is one more piece than there are tokens.
    """

    text: str
    pieces: tuple[str, ...]
    tokens: list[str]
    #: The places of the lists that may differ within the shape, by the index of their token.
    places: dict[int, Place]
    #: The literals of those of the lists that have several, or are stored. A set is filled up.
    lists: dict[int, list[str]]
    #: The indexes of the comments that may differ within the shape.
    comments: list[int]
    shape: tuple[Any, ...]
    is_insert: bool

    def list_literals(self, index: int) -> list[str]:
        """Return the literals of the list that is the token with this index."""
        return self.lists.get(index) or [self.tokens[index]]

    def get_statement(self) -> str:
        """Return the text as the parser reports it, without what precedes its first word and without a semicolon."""
        return self.text[_find_start(self.text) :].rstrip(" \t\n\r\f\v;")


def split_text(text: str, *, masks_literals: bool = True) -> SplitText | None:
    """Cut a text at its tokens. Return None if no other text has its shape."""
    has_comments = "/*" in text or "--" in text
    start = _FIRST_WORD.match(text, _find_start(text) if has_comments else 0) if masks_literals else None
    is_insert = bool(start and start["insert"])
    if is_insert and len(text) > INSERT_TEMPLATE_CHARS_MAX:
        start = None
    if not (start or has_comments) or len(text) > limits.PLAN_TEMPLATE_CHARS_MAX:
        return None
    if ("$" in text or "\0" in text or not text.isascii()) and _UNUSUAL.search(text):
        return None
    parts = _TOKEN.split(text + "\0")
    if not parts[-1]:
        return None  # A token does not end.
    parts[-1] = parts[-1][:-1]
    pieces, tokens = tuple(parts[::2]), parts[1::2]
    masked: list[Any] = tokens.copy()
    places, lists = {}, {}
    for index, place in (_find_inserted_places if is_insert else _find_places)(pieces) if start else ():
        if (token := tokens[index]).startswith(('"', "/", "--")):
            continue
        if place.is_stored:
            lists[index] = _ITEM.findall(token)
            places[index], masked[index] = place, (len(lists[index]), token[0] == "'")
        elif place.is_search and _ITEM.fullmatch(token):
            places[index] = place
            masked[index] = (kind_of(token), outline_search(token))
        elif "," not in token or len(literals := _ITEM.findall(token)) == 1:
            places[index], masked[index] = place, (kind_of(token), token[0] == "-")
        elif place.may_be_list:
            places[index] = place
            lists[index], masked[index] = _describe_list(literals, is_set=place.is_set)
    comments = [index for index, token in enumerate(tokens) if _is_idle_comment(token)] if has_comments else []
    for index in comments:
        masked[index] = None
    if not (places or comments):
        return None
    return SplitText(text, pieces, tokens, places, lists, comments, (pieces, *masked), is_insert)


def outline_search(text: str) -> str:
    """Return what the searches that may share a plan have in common: ``late id:7f`` gives ``a id:0``."""
    outline = _SEARCHED_WORD.sub(lambda word: word[1] + ("a" if word[2].isalpha() else "0"), text)
    return " ".join(outline.split())


def kind_of(literal: str) -> Kind:
    if literal[0] == "'":
        return Kind.TEXT
    if "." in literal:
        return Kind.DOUBLE if abs(float(literal)) < FLOAT_SECONDS_MAX else Kind.LARGE_DOUBLE
    return Kind.INTEGER if len(literal) < 10 or abs(int(literal)) <= _INTEGER_MAX else Kind.BIGINT


def _describe_list(literals: list[str], *, is_set: bool) -> tuple[list[str], object]:
    """Return the literals of a list, filled up if they are a set of one kind, and what stands for them in the shape."""
    kinds = [Kind.TEXT] if literals[0][0] == "'" else [(kind_of(literal), literal[0] == "-") for literal in literals]
    if is_set and len(set(kinds)) == 1:
        literals += literals[-1:] * ((1 << (len(literals) - 1).bit_length()) - len(literals))
        kinds = kinds[:1]
    return literals, (len(literals), *kinds)


def _find_start(text: str) -> int:
    found = _BEFORE_STATEMENT.match(text)
    assert found is not None
    return found.end()


def _is_idle_comment(token: str) -> bool:
    return token.startswith(("/*", "--")) and not _MEANINGFUL_COMMENT.match(token)


@functools.lru_cache(limits.PLAN_CACHE_ENTRIES_MAX)
def _find_places(pieces: tuple[str, ...]) -> tuple[tuple[int, Place], ...]:
    """Return the tokens that seem to be values in conditions, by their indexes, given the text around them."""
    found, is_in_list = [], False
    #: For each open parenthesis and for the statement, whether a condition is being read.
    in_condition = [False]
    is_in_search = False
    for index, (piece, after) in enumerate(itertools.pairwise(pieces)):
        for word in _CLAUSE.finditer(piece):
            is_in_search = word["search"] is not None
            if word["open"]:
                in_condition.append(in_condition[-1] or word["range"] is not None)
            elif word[0] != ")":
                in_condition[-1] = word["condition"] is not None
            elif len(in_condition) > 1:
                in_condition.pop()
        before = piece[-_LOOK_BEHIND_CHARS:]
        is_in_list = bool(
            _BETWEEN_ITEMS.fullmatch(piece) if is_in_list and "(" not in piece else _IN_LIST.search(before)
        )
        is_compared = is_in_list or _COMPARISON.search(before) is not None
        is_value = is_compared or in_condition[-1] or _NAMED_TIME.match(after)
        if not is_value or _NO_VALUE.search(before) or _INTERVAL_UNIT.match(after):
            continue
        is_left = _COMPARISON_AFTER.match(after) and not _ARITHMETIC_BEFORE.search(before)
        is_set = _CLOSING.match(after) and (_IN_LIST.search(before) or _ARRAY.search(before))
        is_operand = is_left or (is_compared and not _ARITHMETIC_AFTER.match(after))
        may_be_list = is_in_list or in_condition[-1]
        found.append((index, Place(bool(is_operand), bool(is_set), may_be_list, is_search=is_in_search)))
    return tuple(found)


@functools.lru_cache(limits.PLAN_CACHE_ENTRIES_MAX)
def _find_inserted_places(pieces: tuple[str, ...]) -> tuple[tuple[int, Place], ...]:
    """Return the tokens that seem to be in the VALUES of an INSERT, by their indexes, given the text around them."""
    found, depth, is_in_values = [], 0, False
    for index, (piece, after) in enumerate(itertools.pairwise(pieces)):
        for part in _INSERT_PART.findall(piece):
            if part.isalpha():
                is_in_values = part.lower() == "values" and not depth
            else:
                depth += 1 if part in "([{" else -1
        before = piece[-_LOOK_BEHIND_CHARS:]
        if is_in_values and not _NO_VALUE.search(before) and not _INTERVAL_UNIT.match(after):
            is_whole = depth == 1 and before.rstrip().endswith(("(", ",")) and after.lstrip().startswith((",", ")"))
            found.append((index, Place(is_operand=is_whole, is_set=False, may_be_list=True, is_stored=is_whole)))
    return tuple(found)


def replace_literals(split: SplitText, replacements: dict[int, list[str]]) -> str:
    """Return the text with other expressions in place of the literals of some lists, which are given by index.

    The name of a type before a literal becomes a cast.
    """
    pieces, tokens = list(split.pieces), split.tokens.copy()
    for index, (first, *others) in replacements.items():
        if named := _TYPE_NAME.search(pieces[index], max(0, len(pieces[index]) - _LOOK_BEHIND_CHARS)):
            pieces[index], first = pieces[index][: named.start()], f"CAST({first} AS {named[1]})"
        tokens[index] = ", ".join([first, *others])
    return _join(pieces, tokens)


def has_real_comments(split: SplitText) -> bool:
    """Return True if the tokenizer agrees that the comments which may differ within the shape are comments."""
    blanked = set(split.comments)
    bare = _join(split.pieces, [" " if index in blanked else token for index, token in enumerate(split.tokens)])
    try:
        return [token.text for token in tokenize(bare)] == [token.text for token in tokenize(split.text)]
    except TokenError:
        return False


def _join(pieces: Sequence[str], tokens: Sequence[str]) -> str:
    return "".join(piece + token for piece, token in zip(pieces, [*tokens, ""], strict=True))
