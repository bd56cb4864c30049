"""Prepares a statement for the node: numbers its named parameters, and makes the paths of its files absolute.

``number_parameters`` turns ``a = :x OR b = :x`` into ``a = $1 OR b = $1``. In the directory ``/data``,
``resolve_paths`` turns ``FROM read_csv('a.csv')`` into ``FROM read_csv('/data/a.csv')``. Neither parses the SQL. They
scan its tokens, so that the contents of strings and comments are not mistaken for code.
"""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import PurePath
from typing import Any, Final

from cratepy.support.nested_comments import blank_nested_comments

#: One token. A quote or a comment that is never closed takes the rest of the text, which the node then refuses.
_TOKEN: Final = re.compile(
    r"""(?P<comment>--[^\r\n]*|/\*.*?(?:\*/|\Z))
    |[eE]'(?:[^'\\]|\\.|'')*'?
    |(?P<string>'[^']*(?:''[^']*)*')|"[^"]*"|(?P<unclosed>['"].*)
    |(?P<tag>\$(?:[^\W\d]\w*)?\$).*?(?:(?P=tag)|\Z)
    |(?P<position>\?|\$\d+)
    |::|(?:\$|(?<![\w\])'"]):)(?P<name>[^\W\d]\w*)
    |\w[\w$]*|\S""",
    re.DOTALL | re.VERBOSE,
)
#: The tokens that a value follows. After any other, ``?`` is the operator that looks for a key in JSON.
_BEFORE_VALUE: Final = re.compile(
    r"[^\w)\]}]|select|distinct|where|having|on|by|and|or|not|in|i?like|between|case|when|then|else|from|for|to"
    r"|limit|offset|returning",
    re.IGNORECASE,
)
_FILE_FUNCTION: Final = re.compile(r"read_(?:csv|json|parquet|file)", re.IGNORECASE)
#: The words that end a list of tables, and the functions whose FROM does not begin one.
_AFTER_TABLES: Final = frozenset({"select", "values", "where", "by", "having", "set", "returning", "then"})
_FUNCTIONS_WITH_FROM: Final = frozenset({"extract", "overlay", "substring", "trim"})
_ADDRESS: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:/")


def number_parameters(statement: str, named: Mapping[str, Any]) -> tuple[str, list[Any]]:
    """Replace each ``:name`` and ``$name`` by ``$n``, and return the values in that order. Raises TypeError."""
    numbers: dict[str, int] = {}
    pieces, end, before = [], 0, ""
    for token in _read_tokens(statement):
        if token["position"] and (token[0] != "?" or _BEFORE_VALUE.fullmatch(before)):
            raise TypeError(f"{token[0]} needs a list or a tuple of parameters. With a dict, write :name")
        name = token["name"]
        if name is not None and name in named:
            pieces += [statement[end : token.start()], f"${numbers.setdefault(name, len(numbers) + 1)}"]
            end = token.end()
        elif name is not None and before != "[":  # a[:n] is a slice
            raise TypeError(f"The parameters have no value for {token[0]}")
        before = token[0]
    return "".join(pieces) + statement[end:], [named[name] for name in numbers]


def _read_tokens(statement: str) -> Iterator[re.Match[str]]:
    """Return the tokens outside comments. Comments nest unless that would leave a quote unclosed."""
    blanked = blank_nested_comments(statement)
    if blanked != statement and not any(token["unclosed"] for token in _TOKEN.finditer(blanked)):
        statement = blanked
    return (token for token in _TOKEN.finditer(statement) if not token["comment"])


def resolve_paths(statement: str) -> str:
    """Make the paths that ``read_csv`` and the like are given absolute, as ``open`` would read them."""
    if not _FILE_FUNCTION.search(statement):
        return statement
    pieces, end = [], 0
    for token in _find_paths(statement):
        path = token[0][1:-1].replace("''", "'")
        if path and not path.startswith("/") and not _ADDRESS.match(path):
            absolute = _make_absolute(path).replace("'", "''")
            pieces += [statement[end : token.start()], f"'{absolute}'"]
            end = token.end()
    return "".join(pieces) + statement[end:]


def _make_absolute(path: str) -> str:
    """Return an absolute path or pattern, in which only the wildcards of ``path`` itself count."""
    folder, parts = ".", list(PurePath(path).parts)
    if os.path.expanduser(path) != path:
        folder = os.path.expanduser(parts.pop(0))
    while ".." in parts and os.path.isdir(os.path.join(folder, parts[0])):
        folder = os.path.join(folder, parts.pop(0))
    folder = os.path.realpath(folder)  # After a symbolic link, ``..`` is the parent of its target.
    whole = os.path.join(folder, *parts)
    return whole if os.path.isfile(whole) else os.path.join(glob.escape(folder), *parts)


def _find_table_places(words: list[str]) -> Iterator[int]:
    """Yield the indexes of the words that stand where a table is named. Elsewhere a function is the user's own."""
    levels = [("", False)]  # For each open bracket: the word before it, and whether a comma in it separates tables.
    is_table = False
    for place, word in enumerate(words[:-1]):
        before, (opener, is_listing) = words[place - 1], levels[-1]
        if is_table:
            yield place
        if word in ("(", "[", "{"):
            levels.append((before, is_table))
        elif word in ("from", "join", "using") and before != "distinct" and opener not in _FUNCTIONS_WITH_FROM:
            levels[-1], is_table = (opener, True), True
        elif word not in (".", "lateral") and words[place + 1] != ".":
            is_table = word == "," and is_listing
            if word in _AFTER_TABLES:
                levels[-1] = opener, False
        if word in (")", "]", "}") and len(levels) > 1:
            levels.pop()


def _find_paths(statement: str) -> Iterator[re.Match[str]]:
    """Yield the string literals that are the first argument of a file function, or an element of it."""
    tokens = list(_read_tokens(statement))
    # With this padding, words[place] is two tokens before tokens[place]: the function's name, for its first argument.
    words = ["", "", *(token[0].lower() for token in tokens), ""]
    tables, is_in_list = set(_find_table_places(words)), False
    for place, token in enumerate(tokens):
        earlier, before, word, after = words[place : place + 4]
        is_first = place in tables and before == "(" and _FILE_FUNCTION.fullmatch(earlier) is not None
        if token["string"] and (is_first or (is_in_list and before in ("[", ","))) and after in (",", ")", "]"):
            yield token
        is_in_list = (is_in_list and word not in ("]", "(", ")")) or (is_first and word in ("[", "array"))
