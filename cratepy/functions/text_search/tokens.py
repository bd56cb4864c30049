"""Splits a text into the tokens that PostgreSQL's text search knows (its manual, section 12.5).

Our other tokenizers follow Unicode's word boundaries, which keep ``l'eau`` whole and cut ``e-mail`` and paths apart.
Vectors that were imported from PostgreSQL would then not match the queries that are made here.

For example, ``<b>e-mail 42`` gives a tag, the word ``e-mail``, its parts ``e``, ``-`` and ``mail``, a blank and a
number. One pattern with a named group for each form of token does the work.
"""

from __future__ import annotations

import enum
import functools
from collections.abc import Iterator
from typing import Final

import regex

from cratepy.runtime.abandonment import end_if_abandoned


class Kind(enum.Enum):
    """The classes of tokens that are treated differently."""

    #: Letters, perhaps with hyphens. Only these tokens are stemmed.
    WORD = enum.auto()
    #: A word with digits, a host, an address or a path.
    NAME = enum.auto()
    NUMBER = enum.auto()
    TAG = enum.auto()
    ENTITY = enum.auto()
    PROTOCOL = enum.auto()
    BLANK = enum.auto()


#: The text and the kind of a token, and whether the next tokens repeat it in parts, as for ``e-mail`` and a URL.
Token = tuple[str, Kind, bool]

#: The most parts of a host name, and the most items within a tag, that a pattern looks at. They bound the time, because
#: each failed attempt reads them again.
_LABELS_MAX: Final = 64
_TAG_ITEMS_MAX: Final = 1_000
#: The most turns within a comment or a tag's string. Each takes up to 32 hyphens, tags or escapes, or other texts.
_INNER_TURNS_MAX: Final = 1_024
#: A longer token is skipped with its parts, unless it is a tag. A match cannot be interrupted, so the pattern sees only
#: twice as many characters.
TOKEN_CHARS_MAX: Final = 8_192

# The patterns use the syntax of the package regex. ``*+``, ``++`` and ``(?>...)`` never give back what they have
# matched, which avoids backtracking, and ``[A--B]`` is the characters of A that are not in B. Until such a repetition
# ends, it keeps some hundred bytes for each turn of a group. A group that may repeat often therefore takes up to 32
# steps in each turn.

#: As in the C library, the digits of other scripts count as letters.
LETTER: Final = r"[[\p{Alphabetic}\p{Nd}]--[0-9]]"
ALPHANUMERIC: Final = r"[\p{Alphabetic}\p{Nd}]"
#: After its first letter, a word may also have combining marks.
_INNER: Final = r"[\p{Alphabetic}\p{Nd}\p{M}]"
_WORD: Final = rf"[0-9]*+{LETTER}{_INNER}*+"
_WORD_WITH_DIGITS: Final = rf"(?={LETTER}*+[0-9]){_WORD}"
#: ``www.my-shop``. A host adds a last label of at least two letters, and perhaps a port: ``www.my-shop.com:80``.
_LABELS: Final = rf"[A-Za-z0-9]++(?:[._\-][A-Za-z0-9]++){{0,{_LABELS_MAX}}}"
_HOST: Final = rf"{_LABELS}\.[A-Za-z]{{2,}}+(?![0-9])(?::[0-9]++)?"
_FILE_NAME: Final = r"[A-Za-z0-9_][A-Za-z0-9_\-]*+"
_EXTENSIONS: Final = rf"(?>(?:\.{_FILE_NAME}){{1,32}}+)"
#: One step of a path with its slash, such as ``/notes.txt``, ``/../lib`` or ``/..``.
_PATH_STEP: Final = rf"(?>/(?:\.\.?/|~/){{0,{_LABELS_MAX}}}(?:[.~]?{_FILE_NAME}{_EXTENSIONS}*+|\.\.(?![^/\s])))"
_PATH: Final = rf"(?>{_PATH_STEP}{{1,32}}+)"
_EXPONENT: Final = r"[eE][\-+]?[0-9]++"
#: What follows the name of a tag: plain characters, and strings in double or single quotes.
_STRINGS: Final = "|".join(
    rf"{quote}(?>(?:[^{quote}\\]++|\\.){{1,32}}+){{0,{_INNER_TURNS_MAX}}}+{quote}" for quote in "\"'"
)
_ATTRIBUTES: Final = rf"(?>[A-Za-z0-9=_#/:.&?%~\s\-]++|{_STRINGS}){{0,{_TAG_ITEMS_MAX}}}+"
#: The patterns in the order in which they are tried. One of them matches at any position.
_PATTERNS: Final = {
    # An ASCII word before white space or the end. This shortcut spares most words the other patterns.
    "plain": r"[A-Za-z]++(?![\S])",
    # A comment, then <!DOCTYPE ...> or <?xml ...>, and then an ordinary opening or closing tag.
    "tag": rf"<!--(?>(?:[^<\-]++|(?!<!--|-->).){{1,32}}+){{0,{_INNER_TURNS_MAX}}}+-->"
    rf"|<(?:![dD]|\?x){_ATTRIBUTES}>"
    rf"|<(?:/?[A-Za-z]|[_:])[{ALPHANUMERIC}:_.\-]*+(?:/|\s{_ATTRIBUTES})?>",
    # &amp; or &#38; or &#x26;
    "entity": rf"&(?:[A-Za-z:_][{ALPHANUMERIC}:_.\-]*+|#[0-9]++|#[xX][0-9a-fA-F]++);",
    "protocol": r"[A-Za-z]++://",
    "scientific": rf"[0-9]++{_EXPONENT}",
    "email": rf"(?:{_LABELS}|{_WORD_WITH_DIGITS})@{_HOST}",
    # A host, a slash, and the printable ASCII characters that a URL may have.
    "url": rf"(?P<host>{_HOST})/[[!-~]--[\"<>\\^`{{|}}]]++",
    # A host, then a file that begins with a word (notes.txt, src/main), and then other paths (/usr, ./a, ~ann, ..).
    "name": rf"{_HOST}"
    rf"|(?:[A-Za-z]++|{_WORD_WITH_DIGITS})(?:{_EXTENSIONS}++{_PATH}*+|{_PATH}++)"
    rf"|(?:[0-9]++|\.\.?|~)?{_PATH}++|~{_FILE_NAME}{_EXTENSIONS}*+{_PATH}*+|\.\.(?![^/\s])",
    # Words with hyphens. A last hyphen is included if a digit follows, as in "e-mail-2".
    "compound": rf"{_WORD}(?>(?:-{_WORD}){{1,32}}+)++(?P<hyphen>-(?=[0-9]))?",
    "word": _WORD,
    # A version such as 1.2.3, or else a number with an optional sign, fraction and exponent.
    "number": r"[0-9]++\.[0-9]++(?>(?:\.[0-9]++){1,32}+)++"
    rf"|[\-+]?[0-9]++(?!\.[0-9]++\.[0-9])(?:\.[0-9]++)?(?:{_EXPONENT})?",
    # Any other character, and all after it up to one that could begin a token.
    "blank": rf".[^{ALPHANUMERIC}<\-+&/]*+",
}
#: The kinds of the patterns that give exactly one token of a fixed kind.
_KINDS: Final = {
    "plain": Kind.WORD,
    "entity": Kind.ENTITY,
    "protocol": Kind.PROTOCOL,
    "scientific": Kind.NUMBER,
    "email": Kind.NAME,
    "name": Kind.NAME,
    "number": Kind.NUMBER,
    "blank": Kind.BLANK,
}
_DIGITS: Final = frozenset("0123456789")


@functools.cache
def _compile() -> tuple[regex.Pattern[str], ...]:
    """Return the patterns of a token, of the rest of a long one, and of the tags between which a text is code."""
    token = "|".join(f"(?P<{name}>{pattern})" for name, pattern in _PATTERNS.items())
    return (
        regex.compile(token, regex.V1 | regex.DOTALL),
        regex.compile(rf"[{_INNER}._/~\-]{{1,{TOKEN_CHARS_MAX}}}+", regex.V1),
        regex.compile(r"(?i)<(?:script|style)[\s>]"),
        regex.compile(r"(?i)</(?:script|style)[\s>]"),
    )


def split_tokens(text: str) -> Iterator[Token]:
    """Yield the tokens of a text. Those that are not repeated in parts add up to the text."""
    pattern, long_piece, code_start, code_end = _compile()
    at = 0
    while found := pattern.match(text, at, len(text) if text.startswith("<", at) else at + 2 * TOKEN_CHARS_MAX):
        end_if_abandoned()
        token, name, at = found[0], found.lastgroup, found.end()
        if len(token) > TOKEN_CHARS_MAX and name not in ("tag", "blank"):
            yield token, Kind.BLANK, False
            while piece := long_piece.match(text, at):
                end_if_abandoned()
                yield piece[0], Kind.BLANK, False
                at = piece.end()
        elif name in _KINDS:
            yield token, _KINDS[name], False
        elif name == "word":
            yield token, _classify_word(token), False
        elif name == "compound":
            yield from _split_compound(token)
        elif name == "url":
            yield token, Kind.NAME, True
            yield found["host"], Kind.NAME, False
            yield token.removeprefix(found["host"]), Kind.NAME, False
        else:
            yield token, Kind.TAG, False
            # The contents of <script> and <style> are not searched, so they become one blank.
            if code_start.match(token):
                end = closing.start() if (closing := code_end.search(text, at)) else len(text)
                yield text[at:end], Kind.BLANK, False
                at = end


def _classify_word(word: str) -> Kind:
    return Kind.WORD if _DIGITS.isdisjoint(word) else Kind.NAME


def _split_compound(token: str) -> Iterator[Token]:
    """Yield a word with hyphens, and then its parts. A hyphen at its end is not the sign of the next number."""
    whole = token.removesuffix("-")
    yield whole, _classify_word(whole), True
    for number, part in enumerate(token.split("-")):
        if number:
            yield "-", Kind.BLANK, False
        if part:
            yield part, _classify_word(part), False


def to_lower_case(text: str) -> str:
    """Return a text in lower case, letter by letter. Python alone would add a dot to an İ, and use the final sigma."""
    return text.replace("İ", "i").replace("Σ", "σ").lower()
