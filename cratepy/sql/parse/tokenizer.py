"""Configures sqlglot's compiled tokenizer for CrateDB's lexical rules.

The tokenizer knows operators but no keywords; the grammar (``parse.statements``) decides which word is reserved where.
Keywords of other databases (QUALIFY, PIVOT, CACHE, …) therefore cannot change the meaning of a column name, and
``$1,$2`` and ``::oid[]`` are ordinary tokens. Source of the rules: CrateDB's SqlBaseLexer (docs:
sql/general/lexical-structure).

Only sqlglot's tokenizer is loaded, because the grammar is our own. Importing the whole package would load the parsers,
generators and expressions of thirty databases, which costs 28 MiB and a tenth of a second at every start
(docs/architecture/compiler.md#parse).
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import sys
import threading
from collections.abc import Iterator
from typing import Final

#: Import sqlglot's names from here: importing them from sqlglot would load the whole package.
__all__ = ["Token", "TokenError", "TokenType", "tokenize"]


@contextlib.contextmanager
def _skip_package_init(*packages: str) -> Iterator[None]:
    """Let the block import modules of these packages without running the packages' own ``__init__``.

    Packages that are already loaded are not affected, and a later import of a package loads it completely.
    """
    missing = [package for package in packages if package not in sys.modules]
    for package in missing:
        spec = importlib.util.find_spec(package)
        assert spec is not None, f"{package} is installed"
        sys.modules[package] = importlib.util.module_from_spec(spec)
    try:
        yield
    finally:
        for package in missing:
            del sys.modules[package]


# ``expressions`` is listed because the tokenizer's compiled helpers import it for type annotations.
with _skip_package_init("sqlglot", "sqlglot.expressions"):
    from sqlglot.errors import TokenError
    from sqlglot.tokenizer_core import Token, TokenizerCore, TokenType
    from sqlglot.trie import new_trie

#: Multi-character operators; the longest match wins. Token types are unused here and below: the grammar compares text.
#: None may extend another one by two characters or more. With ``<<->`` here, sqlglot would drop the sign of ``1<<-1``.
_OPERATORS: Final = dict.fromkeys(
    (
        *("::", "||", ">=", "<=", "<>", "!=", "&&", "<<", ">>", "->", "->>", "=>", "@>", "<@", "#>", "#>>"),
        *("~*", "!~", "!~*", "~~", "~~*", "!~~", "!~~*", "&<", "&>", "-|-", ":=", "<->", "<=>", "<#>"),
        *("<%", "%>", "<<%", "%>>", "<->>", "<->>>"),
    ),
    TokenType.UNKNOWN,
)
#: Characters that are tokens on their own, even without surrounding spaces. ``$`` and ``@`` are part of words.
_SINGLE: Final = dict.fromkeys("()[]{}&^:,.-=><%!|+;/\\*~?#'`\"", TokenType.UNKNOWN)
_QUOTES: Final = {"'": "'"}
_COMMENTS: Final[dict[str, str | None]] = {"--": None, "/*": "*/"}
_PREFIXED: Final = {
    "b'": ("'", TokenType.BIT_STRING),
    "B'": ("'", TokenType.BIT_STRING),
    "e'": ("'", TokenType.BYTE_STRING),
    "E'": ("'", TokenType.BYTE_STRING),
}
_make_core: Final = functools.partial(
    TokenizerCore,
    single_tokens=_SINGLE,
    keywords=_OPERATORS,
    quotes=_QUOTES,
    format_strings=_PREFIXED,
    identifiers={'"': '"'},
    comments=_COMMENTS,
    string_escapes={"'"},
    byte_string_escapes={"'", "\\"},
    identifier_escapes=set(),
    commands=set(),
    command_prefix_tokens=set(),
    nested_comments=False,
    dash_comment_requires_boundary=False,
    comments_terminate_at_newline_only=False,
    hint_start="/*+",
    tokens_preceding_hint=set(),
    has_bit_strings=True,
    has_hex_strings=False,
    hex_string_whitespace=None,
    numeric_literals={},
    var_single_tokens={"$", "@"},
    string_escapes_allowed_in_raw_strings=True,
    heredoc_tag_pattern=None,
    heredoc_string_alternative=TokenType.UNKNOWN,
    keyword_trie=new_trie(key.upper() for key in (*_OPERATORS, *_COMMENTS, *_QUOTES, *_PREFIXED)),
    numbers_can_be_underscore_separated=True,
    numbers_can_have_decimals=True,
    identifiers_can_start_with_digit=False,
    # ``parse.tokens`` decodes the escapes of an E'…' string; the tokenizer only finds its end.
    unescaped_sequences={},
    numeric_escapes={},
    drop_unknown_escapes=True,
    numeric_escapes_are_bytes=False,
    byte_strings_are_bytes=False,
    lone_surrogate_replacement="",
    unquoted_path_terminators=set(),
)


class _PerThread(threading.local):
    """The tokenizer of the current thread.

    A tokenizer holds its text and position. Its compiled code keeps the GIL, but any Python code that it calls in the
    middle of a text can let another thread in.
    """

    def __init__(self) -> None:
        self.core = _make_core()


_CURRENT: Final = _PerThread()


def tokenize(text: str) -> list[Token]:
    """Return the tokens of the text, without comments.

    Raises TokenError for an unterminated string, identifier or comment.
    """
    return list(_CURRENT.core.tokenize(text))
