"""Checks that what a statement has in quotes is still in quotes after its translation.

sqlglot turns some string arguments into keywords or pastes them into SQL, in places that change with its versions.
This module therefore looks at the output and keeps no list of functions.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final

from sqlglot import exp
from sqlglot.tokens import Token, TokenType

from cratepy.errors import ParsingError
from cratepy.sql.parse.tokens import QUOTED, STRING, tokenize_statements

#: A letter without an upper case, which sqlglot copies like any other.
_MARK: Final = "\u02ac"
#: A single word can be a unit of time, and cannot change the structure of a statement.
_WORD: Final = re.compile(r"\w*")
_KEYWORDS: Final = re.compile(r"[$@]*\w*(?: [A-Z]+)*")
_STANDARD_STRING: Final = re.compile(r"'(?>[^']|'')*+'")


def find_pasted_keyword(tree: exp.Expr, tokens: Sequence[Token]) -> Token | None:
    """Return a quoted token whose text sqlglot's parser has stored as a bare word, or None if there is none.

    Such text would be written to the translation without its quotes. Single words and ``_KEYWORDS`` are not reported.
    """
    pasted = {node.name.upper() for node in tree.find_all(exp.Var) if not _KEYWORDS.fullmatch(node.name)}
    return next((token for token in _quoted_tokens(tokens) if token.text.upper() in pasted), None) if pasted else None


def find_unquoted(tokens: Sequence[Token], output: str, translate: Callable[[], str]) -> Token | None:
    """Return a quoted token whose content ends up outside of quotes in the output, or None if there is none.

    Tokens that do not appear unchanged in the output, such as formats and paths, are marked. The statement is then
    translated again, and every mark must end up in quotes. ``translate`` returns "" if it rejects the marked statement.
    """
    given = Counter(token.text for token in _quoted_tokens(tokens))
    changed = given - Counter(_quoted_contents(output)) if given else given
    suspects = [(token, token.text) for token in _quoted_tokens(tokens) if token.text in changed]
    if not suspects:
        return None
    for token, text in suspects:
        # Mark after each quote, or else at the end. A path with a mark at its end would no longer parse as a path.
        marked = re.sub(r"""['"]|\$(?=\w*\$)|(?<=\$)\w*\$""", rf"\g<0>{_MARK}", text)
        token.text = marked if marked != text else text + _MARK
    try:
        again = translate()
    finally:
        for token, text in suspects:
            token.text = text
    try:
        is_quoted = again.count(_MARK) == sum(content.count(_MARK) for content in _quoted_contents(again))
    except ParsingError:
        is_quoted = False
    return None if is_quoted else suspects[0][0]


def find_incompatible_escape(text: str, tokens: Sequence[Token]) -> Token | None:
    """Return a quoted token that ends elsewhere by our rules than by the dialect's, or None.

    An example is a MySQL string that contains a backslash-escaped quote.
    """
    for token in tokens:
        written = text[token.start : token.end + 1]
        is_plain = written.startswith("'") and not re.fullmatch(r"\W[eE]", text[max(token.start - 2, 0) : token.start])
        if (is_plain and not _STANDARD_STRING.fullmatch(written)) or (
            written.startswith('"') and '\\"' in written[:-1]
        ):
            return token
    return None


def _quoted_tokens(tokens: Sequence[Token]) -> list[Token]:
    """Return the strings and quoted names among the tokens that contain more than a single word."""
    return [
        token
        for token in tokens
        if (token.token_type is TokenType.IDENTIFIER or token.token_type.name.endswith("STRING"))
        and not _WORD.fullmatch(token.text)
    ]


def _quoted_contents(text: str) -> list[str]:
    """Return the contents of all strings and quoted names of a text in our SQL."""
    found = []
    for cursor in tokenize_statements(text):
        while key := cursor.key:
            content = cursor.advance()
            if key in (STRING, QUOTED):
                found.append(content)
    return found
