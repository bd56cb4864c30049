"""Splits SQL text into statements and provides a :class:`Cursor` over the tokens of each, with CrateDB-style syntax
errors.

The tokenizer is sqlglot's. This module adds what it lacks: dollar quotes alongside ``$1``, the position of a lexical
error, and a limit on nesting. The limit is checked on the tokens, so that no recursion over hostile text ever starts.

The keywords that the grammar treats specially are here too. The reserved words are in ``model.catalog.keywords``.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from cratepy import limits
from cratepy.errors import ParsingError, StatementTooComplex
from cratepy.model.catalog.keywords import RESERVED
from cratepy.sql.parse.tokenizer import Token, TokenError, TokenType, tokenize
from cratepy.sql.parse.tree import Node, Select

#: Keys of tokens that are not words or operators. A word's key is the word in lower case, an operator's its text.
QUOTED: Final = '"'
STRING: Final = "'"
NUMBER: Final = "0"
PARAMETER: Final = "$"
BITS: Final = "b'"
END: Final = ""

#: CrateDB reserves more words than the grammar needs. PostgreSQL clients do not quote them: pandas has a column
#: ``index``.
_NO_NAMES: Final = RESERVED - {"index", "input", "function", "directory", "costs", "called", "returns", "first", "last"}
_SPECIAL: Final = {
    TokenType.STRING: STRING,
    TokenType.BYTE_STRING: STRING,
    TokenType.IDENTIFIER: QUOTED,
    TokenType.NUMBER: NUMBER,
    TokenType.BIT_STRING: BITS,
}
_NUMBER: Final = re.compile(r"\d+(?:_\d+)*(?:\.\d*)?(?:[eE][+-]?\d+)?")
_ATTACHED_OPERATOR: Final = re.compile(r"@(?<=\S@)(?:[>?]|@')")
_DOLLAR_QUOTE: Final = re.compile(r"\$(?:[^\W\d]\w*)?\$")
#: Matches dollar-quoted strings, and the things that can hide a dollar quote: strings, quoted identifiers and comments.
_PIECES: Final = re.compile(
    r"""(?:(?<![\w$])[eE]'(?:[^'\\]|\\.|'')*')|'(?:[^']|'')*'|"(?:[^"]|"")*"|--[^\r\n]*|/\*.*?\*/"""
    r"""|(?P<dollar>(?<![\w$])\$(?P<tag>(?:[^\W\d]\w*)?)\$(?P<body>.*?)\$(?P=tag)\$)"""
    # An unterminated piece consumes the rest of the text, so that the text is scanned only once.
    r"""|['"].*|/\*.*|(?<![\w$])\$(?:[^\W\d]\w*)?\$.*""",
    re.DOTALL,
)
_ATTACHED_MATCH: Final = re.compile(r"@@(?:(?<=[\w$]@@)|(?=[\w$]))")
_MATCH_OR_PIECE: Final = re.compile(rf"(?<!@){_ATTACHED_MATCH.pattern}(?!@)|{_PIECES.pattern}", re.DOTALL)
#: Prefix operators and keywords, whose operands can nest without parentheses.
_PREFIXES: Final = frozenset({"not", "case", "-", "+", "~", "@"})


#: Reserved words that are also names of functions when a parenthesis follows.
FUNCTION_WORDS: Final = frozenset(
    [
        "left",
        "right",
        "if",
        "array",
        "object",
        "index",
        "first",
        "last",
        "any",
        "some",
        "all",
        "exists",
        "extract",
        "current_date",
        "current_time",
        "current_timestamp",
        "current_user",
        "current_role",
        "session_user",
        "current_catalog",
        "user",
        "match",
    ]
)
#: Words that cannot be an alias without AS, although they are not reserved.
NO_IMPLICIT_ALIAS: Final = frozenset({"fetch", "window", "returning", "tablesample", "lateral"})


class Cursor:
    """The tokens of one statement and the current position in them.

    The grammar decides by ``key``: a word in lower case, an operator, or one of the constants above. A quoted
    identifier or a string never has the key of a word. ``text`` is the token's content: an identifier's name
    (lower-cased unless quoted), a string's characters, or a number's digits.
    """

    __slots__ = (
        "_keys",
        "_starts",
        "_texts",
        "collations",
        "end",
        "function_names",
        "index",
        "key",
        "needs_constants",
        "new_syntax",
        "parameter_places",
        "parameters",
        "positional",
        "selects_into",
        "source",
        "type_names",
        "unenforced",
        "unnamed_items",
    )

    def __init__(self, source: str, keys: list[str], texts: list[str], starts: list[int], end: int) -> None:
        self.source = source
        #: Where the statement ends: at its semicolon or at the end of the text.
        self.end = end
        self._keys = [*keys, END, END, END]
        self._texts = texts
        self._starts = starts
        self.index = 0
        self.key = self._keys[0]
        #: The highest parameter number so far, and the number of ``?`` placeholders so far.
        self.parameters = 0
        self.positional = 0
        #: By the offset at which each parameter starts, the offset of its end and its index.
        self.parameter_places: dict[int, tuple[int, int]] = {}
        #: True if a parameter is in a piece of the text that is stored, or compiled as a statement of its own.
        self.needs_constants = False
        #: A message for each constraint or lock that was skipped, saying why it cannot be enforced.
        self.unenforced: list[str] = []
        #: The names in the COLLATE clauses of expressions, which the syntax tree leaves out.
        self.collations: list[str] = []
        #: The names of the constructs in the statement that nodes below protocol level 13 cannot parse.
        self.new_syntax: list[str] = []
        #: Each SELECT that has an INTO clause, with the name of the new table.
        self.selects_into: list[tuple[Select, tuple[str, ...]]] = []
        #: The index of the first token of each name that the grammar has read as that of a function, or of a type.
        self.function_names: set[int] = set()
        self.type_names: set[int] = set()
        #: The expression of each item of a select list that has no alias, by the index of the token after it.
        self.unnamed_items: dict[int, Node] = {}

    @property
    def text(self) -> str:
        """Return the text of the current token, or an empty string at the end.

        Unquoted words are in lower case. Strings and quoted names are given without their quotes.
        """
        return self._texts[self.index] if self.index < len(self._texts) else ""

    @property
    def start(self) -> int:
        """The 0-based offset of the current token in the source text."""
        return self._starts[self.index] if self.index < len(self._starts) else self.end

    def peek(self, ahead: int = 1) -> str:
        """Return the key of the token ``ahead`` positions after the current one, or END past the last. Do not move.

        The key of a word or symbol is its text in lower case. Any other token has its kind, such as STRING, as its key.
        """
        position = self.index + ahead
        return self._keys[position] if position < len(self._keys) else END

    def find_word(self, word: str) -> list[int]:
        """Return the distances from the current token to all others with this key. Earlier ones are negative."""
        return [position - self.index for position, key in enumerate(self._keys) if key == word]

    def advance(self) -> str:
        """Move to the next token, and return the text of the token that was current.

        Unquoted words are in lower case. Strings and quoted names are given without their quotes.
        """
        text = self._texts[self.index]
        self.index += 1
        self.key = self._keys[self.index]
        return text

    def skip_rest(self) -> None:
        """Move past the last token of the statement."""
        self.rewind(len(self._texts))

    def rewind(self, index: int) -> None:
        """Move the cursor to the token with this index."""
        self.index = index
        self.key = self._keys[index]

    def take(self, key: str) -> bool:
        """Consume the current token and return True if it has this key. Otherwise return False."""
        if self.key == key:
            self.index += 1
            self.key = self._keys[self.index]
            return True
        return False

    def take_words(self, *words: str) -> bool:
        """Consume the given sequence of words and return True.

        If they do not all match, consume nothing and return False.
        """
        keys, index = self._keys, self.index
        for offset, word in enumerate(words):
            if keys[index + offset] != word:
                return False
        self.index += len(words)
        self.key = keys[self.index]
        return True

    def expect(self, key: str) -> None:
        """Consume the current token, which must have this key. Raises ParsingError otherwise."""
        if self.key != key:
            raise self.error(f"expecting '{key.upper()}'")
        self.index += 1
        self.key = self._keys[self.index]

    def name(self) -> str:
        """Consume and return an identifier: a quoted one, or a word that is not reserved.

        Raises ParsingError otherwise.
        """
        if self.key == QUOTED or self.is_name():
            return self.advance()
        raise self.error("expecting an identifier")

    def is_name(self) -> bool:
        """Return True if the current token can be an identifier, quoted or not."""
        key = self.key
        return key == QUOTED or (key not in _NO_NAMES and (key[:1].isalpha() or key[:1] == "_"))

    def any_word(self) -> str:
        """Consume and return an identifier in a position where reserved words are allowed too (after a
        dot, after AS).
        """
        if self.key == QUOTED or self.key[:1].isalpha() or self.key[:1] == "_":
            return self.advance()
        raise self.error("expecting an identifier")

    def string(self) -> str:
        """Consume a string literal and return its value. Raises ParsingError for any other token."""
        if self.key != STRING:
            raise self.error("expecting STRING")
        return self.advance()

    def integer(self) -> int:
        """Consume an unsigned integer literal and return its value. Raises ParsingError for any other token."""
        if self.key != NUMBER or not self.text.isdigit():
            raise self.error("expecting INTEGER_VALUE")
        return int(self.advance())

    def signed_integer(self) -> int:
        """Consume an integer with an optional minus sign and return its value."""
        return -self.integer() if self.take("-") else self.integer()

    def parse_list[Item](self, parse: Callable[[Cursor], Item]) -> tuple[Item, ...]:
        """Parse one or more comma-separated items.

        Rules that can nest have loops of their own, because a further stack frame would lower the possible depth.
        """
        items = [parse(self)]
        while self.take(","):
            items.append(parse(self))
        return tuple(items)

    def parse_parenthesized[Item](self, parse: Callable[[], Item]) -> tuple[Item, ...]:
        """Parse a possibly empty, comma-separated list in parentheses, calling ``parse`` for each item."""
        items: list[Item] = []
        self.expect("(")
        while not self.take(")"):
            if items:
                self.expect(",")
            items.append(parse())
        return tuple(items)

    def snippet(self, start: int, end_index: int) -> str:
        """Return the source text from the character offset ``start`` up to the token with index ``end_index``."""
        end = self._starts[end_index] if end_index < len(self._starts) else self.end
        return self.source[start:end].rstrip()

    def error(self, expectation: str = "") -> ParsingError:
        """Return a syntax error at the current token, for the caller to raise."""
        start = self.start
        shown = "<EOF>" if self.index >= len(self._texts) else self.source[start : self._token_end()]
        message = f"mismatched input '{shown}' {expectation}"
        return syntax_error(self.source, start, message if expectation else f"no viable alternative at input '{shown}'")

    def _token_end(self) -> int:
        """Return the offset at which the current token ends, for display in an error message.

        The token ends at the next token or at the first whitespace, even if that is inside a string.
        """
        following = self._starts[self.index + 1] if self.index + 1 < len(self._starts) else self.end
        words = self.source[self.start : following].split(None, 1)
        return self.start + (len(words[0]) if words else 1)


def syntax_error(source: str, start: int, message: str) -> ParsingError:
    """Return a ParsingError of the form ``line L:C: message`` for an offset in the source.

    Lines and columns count from 1.
    """
    line = source.count("\n", 0, start) + 1
    column = start - (source.rfind("\n", 0, start) + 1) + 1
    return ParsingError.at_line(line, column, message, position=start + 1)


def tokenize_statements(text: str) -> list[Cursor]:
    """Tokenize the text and return one cursor for each non-empty statement.

    Raises ParsingError for a lexical error, and StatementTooComplex for excessive nesting.
    """
    bodies: dict[int, str] = {}
    plain = _replace_dollar_quotes(text, bodies) if "$" in text and _DOLLAR_QUOTE.search(text) else text
    try:
        tokens = tokenize(plain)
        if "@" in plain and _ATTACHED_OPERATOR.search(plain):
            tokens = _detach_at_signs(tokens)
    except TokenError:
        raise _lexical_error(plain) from None
    found: list[Cursor] = []
    keys: list[str] = []
    texts: list[str] = []
    starts: list[int] = []
    special = _SPECIAL
    for token in tokens:
        start, content = token.start, token.text
        key = special.get(token.token_type)
        if key is None:
            if content == ";":
                if keys:
                    found.append(_check_nesting(Cursor(text, keys, texts, starts, start)))
                    keys, texts, starts = [], [], []
                continue
            key = content.lower()
            content = key
            if key[:1] == "$":
                key = PARAMETER
            elif key == "`":
                raise syntax_error(
                    text, start, "backquoted identifiers are not supported; use double quotes to quote identifiers"
                )
        elif key == NUMBER:
            if len(content) > limits.NUMBER_CHARS_MAX:
                raise syntax_error(text, start, f"a number has more than {limits.NUMBER_CHARS_MAX} characters")
            if not content.isdigit() and _NUMBER.fullmatch(content) is None:
                raise syntax_error(text, start, f"mismatched input '{content}', which is not a number")
        elif key == STRING and start in bodies:
            content = bodies[start]
        elif key == STRING and token.token_type == TokenType.BYTE_STRING:
            content = decode_escapes(plain, start + 2, token.end)
        keys.append(key)
        texts.append(content)
        starts.append(start)
    if keys:
        found.append(_check_nesting(Cursor(text, keys, texts, starts, len(text))))
    return found


def separate_match_operators(text: str) -> str:
    """Put spaces around each ``@@`` that touches a word. In CrateDB, ``a@@b`` is a name, but not in PostgreSQL."""
    if len(text) > limits.STATEMENT_CHARS_MAX or "@@" not in text or not _ATTACHED_MATCH.search(text):
        return text
    is_lost = False

    def separate(found: re.Match[str]) -> str:
        nonlocal is_lost
        # The pattern ends a nested comment too early, and could then take the inside of a string for SQL.
        is_lost = is_lost or (found[0].startswith("/*") and "/*" in found[0][2:])
        return " @@ " if found[0] == "@@" and not is_lost else found[0]

    return _MATCH_OR_PIECE.sub(separate, text)


def _detach_at_signs(tokens: list[Token]) -> list[Token]:
    """Return the tokens with ``@>``, ``@?`` and ``@@`` apart from the word before them, which may contain an ``@``."""
    found = tokens[:1]
    for token in tokens[1:]:
        word = found[-1]
        signs = "@@" if token.token_type == TokenType.STRING else "@" if token.text in (">", "?") else None
        is_attached = word.token_type not in _SPECIAL and word.end + 1 == token.start
        if signs and is_attached and word.text.endswith(signs) and word.text.strip("<@"):
            word.text, start = word.text.removesuffix(signs), token.start - len(signs)
            if token.text == ">" and signs == "@":
                token.text, token.start = "@>", start
            else:
                found.append(Token(TokenType.UNKNOWN, signs, start=start, end=word.end))
        found.append(token)
    return found


def _check_nesting(cursor: Cursor) -> Cursor:
    """Return the cursor, or raise StatementTooComplex if its statement nests too deeply for the recursive compiler."""
    depth = deepest = prefixes = 0
    for key in cursor._keys:
        if key in ("(", "[", "{"):
            depth += 1
            deepest = max(deepest, depth)
        elif key in (")", "]", "}"):
            depth -= 1
        elif key == "case":
            depth += 1
            deepest = max(deepest, depth)
        elif key == "end":
            depth = max(depth - 1, 0)
        prefixes = prefixes + 1 if key in _PREFIXES else 0
        deepest = max(deepest, depth + prefixes)
    if deepest > limits.STATEMENT_NESTING_MAX:
        raise StatementTooComplex(
            f"Statement is nested too deeply: {deepest} levels, {limits.STATEMENT_NESTING_MAX} are allowed"
        )
    return cursor


def _replace_dollar_quotes(text: str, bodies: dict[int, str]) -> str:
    """Return the text with each dollar-quoted string replaced by an ordinary string of the same length.

    The original contents are stored in ``bodies`` by offset.
    """

    def replaced(match: re.Match[str]) -> str:
        if match["dollar"] is None:
            return match[0]
        if "'" in (text[match.start() - 1 : match.start()], text[match.end() : match.end() + 1]):
            # The two strings would become one.
            raise syntax_error(text, match.start(), "mismatched input '$', which touches another string")
        bodies[match.start()] = match["body"]
        inner = "".join("\n" if char == "\n" else "." for char in match[0][1:-1])
        return f"'{inner}'"

    return _PIECES.sub(replaced, text)


def _lexical_error(text: str) -> ParsingError:
    """Return a syntax error that points at the unterminated string, identifier or comment in the text."""
    position = 0
    for match in _PIECES.finditer(text):
        opening = match[0][:2] if match[0].startswith("/*") else match[0][0]
        if match.end() == len(text) and (opening == "/*" or opening in "'\"") and not _is_closed(match[0], opening):
            return syntax_error(text, match.start(), f"mismatched input '{opening}' expecting <EOF>")
        position = match.end()
    return syntax_error(text, position, "token recognition error")


def _is_closed(piece: str, opening: str) -> bool:
    """Return True if the string, quoted identifier or comment at the end of the text is terminated."""
    if opening == "/*":
        return len(piece) > 3 and piece.endswith("*/")
    return piece.count(opening) % 2 == 0


_ESCAPE: Final = re.compile(r"\\(u[0-9A-Fa-f]{4}|U[0-9A-Fa-f]{8}|x[0-9A-Fa-f]{1,2}|[0-7]{1,3}|.)|''", re.DOTALL)
_CONTROLS: Final = {"b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t"}


def decode_escapes(text: str, start: int, end: int) -> str:
    """Decode the escapes of an ``E'…'`` string whose content is ``text[start:end]``. Raises ParsingError."""

    def value(match: re.Match[str]) -> str:
        escape = match[1]
        if escape is None:
            return "'"
        if escape[0] in "uUx":
            code = int(escape[1:], 16) if len(escape) > 1 else -1
            if not 0 <= code <= _CODE_MAX:
                raise syntax_error(text, start + match.start(), f"invalid escape sequence '\\{escape}'")
            return chr(code)
        if escape.isdigit() and escape[0] in "01234567":
            return chr(int(escape, 8))
        return _CONTROLS.get(escape, escape)

    found = _ESCAPE.sub(value, text[start:end])
    if _SURROGATE.search(found) is None:
        return found
    try:
        return found.encode("utf-16-le", "surrogatepass").decode("utf-16-le")
    except UnicodeDecodeError as error:
        raise syntax_error(text, start, "half of a surrogate pair without the other") from error


_CODE_MAX: Final = 0x10FFFF
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
