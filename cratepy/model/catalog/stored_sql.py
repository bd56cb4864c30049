"""Prints stored queries and expressions so that cratepy, psql and PostgreSQL split them into the same tokens.

Stored SQL is the text that its author wrote, and psql would read some of it differently: it nests comments, takes
``:name`` for a variable, and knows other white space and other characters in names. So the text is never copied. It is
parsed into a tree of tokens and brackets, and each token is printed in a form that has one reading
(docs/architecture/clients.md#dumps). The author's spelling and line breaks are kept, because the names
of output columns depend on the spelling.

For example, ``print_stored_sql`` prints ``SELECT $$it's$$ -- note`` as ``SELECT 'it''s'``.
"""

from __future__ import annotations

import functools
import itertools
import re
from collections.abc import Iterator
from dataclasses import field
from typing import Final

from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.stored_compatibility import find_mark_end
from cratepy.model.masking import MASK, is_secret_option, mask_address
from cratepy.support.records import dataclass

#: The number of stored definitions whose printed text is cached.
PRINTED_DEFINITIONS_MAX: Final = 4096
#: The file format of each function that reads files. None means that the format is detected from the files.
FILE_FUNCTIONS: Final = {
    "read_csv": "csv",
    "read_json": "json",
    "read_parquet": "parquet",
    "read_lines": "lines",
    "read_file": None,
}

#: The rules of ``sql.parse.tokenizer``, for text that the parser has accepted.
_TOKEN: Final = re.compile(
    r"""(?P<space>\s++)|(?P<comment>--[^\r\n]*+|/\*.*?\*/)
    |(?P<escaped>[eE]'(?>[^'\\]++|\\.|'')*+')|(?P<string>[bB]?'(?>[^']++|'')*+')
    |(?P<dollar>\$(?P<tag>(?:[^\W\d]\w*)?)\$.*?\$(?P=tag)\$)
    |(?P<quoted>"(?>[^"]++|"")*+")
    |(?P<sign>::|:=|=>|<@|@>|[][(){}&^:,.=><%!|+;/\\*~?\#'`"-])
    |(?P<number>[0-9][0-9_]*+(?:\.[0-9]*+)?(?:[eE][+-]?[0-9]++)?)
    |(?P<word>.(?>(?!@\?|@>(?![=>])|@@')[^][\s(){}&^:,.=><%!|+;/\\*~?\#'`"-])*+)""",
    re.VERBOSE | re.DOTALL,
)
#: Matches a comment of plain words, which cannot nest, be a hint or assign a secret.
_PLAIN_COMMENT: Final = re.compile(r"/\*[\w (),.-]+\*/")
#: Matches a word that is one name for psql too.
_PORTABLE_WORD: Final = re.compile(r"[\w$\x80-\U0010ffff]+")
#: Matches the first character of what psql takes for the name of a variable after a colon.
_VARIABLE: Final = re.compile(r"""[A-Za-z_'"{\x80-\U0010ffff]""")
_ESCAPE: Final = re.compile(
    r"\\(?:x([0-9A-Fa-f]{1,2})|u([0-9A-Fa-f]{4})|U([0-9A-Fa-f]{8})|([0-7]{1,3})|(.))", re.DOTALL
)
_CLOSING: Final = {"(": ")", "[": "]", "{": "}"}
_STRINGS: Final = ("string", "escaped")


@dataclass(slots=True)
class _Node:
    """A token as it is printed, and the space and comments before it. A bracket has its content as children."""

    kind: str
    text: str
    space: str
    #: The nodes up to and including the closing bracket.
    children: list[_Node] = field(default_factory=list)

    @property
    def name(self) -> str:
        """The name that the token stands for, or an empty string."""
        return self.text.lower() if self.kind == "word" else self.text[1:-1] if self.kind == "quoted" else ""


@functools.lru_cache(maxsize=PRINTED_DEFINITIONS_MAX)
def print_stored_sql(sql: str) -> str:
    """Return a stored query or expression for a catalog, SHOW CREATE or a dump.

    The credentials in calls that read files are masked. Comments are left out, except those of plain words and the
    one about compatibility.
    """
    nodes = _parse(sql)
    for siblings in (nodes, *(node.children for node in _walk(nodes) if node.children)):
        for name, call in itertools.pairwise(siblings):
            if call.text == "(" and name.name in FILE_FUNCTIONS:
                _mask_call(call)
    return "".join(node.space + node.text for node in _walk(nodes)).lstrip()


@functools.lru_cache(maxsize=PRINTED_DEFINITIONS_MAX)
def print_bare_expression(sql: str) -> tuple[str, str]:
    """Print a stored expression without outer parentheses and needless quotes.

    Also return the name of its column or function if it is only a column or a call, and otherwise an empty string.
    """
    nodes = _parse(sql)
    while len(nodes) == 1 and nodes[0].text == "(":
        nodes = nodes[0].children[:-1]
    is_named = [node.text for node in nodes[1:]] in ([], ["("]) and nodes[0].text.lower() not in (
        "not",
        "true",
        "false",
    )
    name = nodes[0].name.replace('""', '"') if is_named else ""
    tokens = list(_walk(nodes))
    for node, after in itertools.zip_longest(tokens, tokens[1:]):
        if node.kind == "quoted":
            node.text = format_identifier(node.name.replace('""', '"'))
        elif node.kind == "word" and after is not None and after.text == "(" and not after.space:
            node.text = node.name
    return "".join(node.space + node.text for node in tokens).lstrip(), name


def list_quoted_names(sql: str) -> set[str]:
    """Return the quoted names in a stored expression of a table, which quotes each of its columns.

    The names of functions and of their schemas are left out.
    """
    nodes = list(_walk(_parse(sql)))
    following = [node.text for node in nodes[1:]] + [""]
    return {
        node.name.replace('""', '"')
        for node, after in zip(nodes, following, strict=True)
        if node.kind == "quoted" and after not in ("(", ".")
    }


def _parse(sql: str) -> list[_Node]:
    """Return the top-level nodes of the text."""
    root = _Node("sign", "", "")
    open_brackets, previous = [root], root
    mark_end, space, has_comment = find_mark_end(sql), "", False
    for token in _TOKEN.finditer(sql):
        kind, text = str(token.lastgroup), token[0]
        if kind == "space":
            space += text if not text.strip(" \t\r\n") else " "
            continue
        if kind == "comment" and _PLAIN_COMMENT.fullmatch(text):
            space += text
            continue
        # A comment such as /* compatibility=postgres */ ends at mark_end. It is kept, like a token.
        if kind == "comment" and token.end() > mark_end:
            has_comment = True
            continue
        if kind == "dollar":
            quote = len(token["tag"]) + 2
            kind, text = "string", quote_literal(text[quote:-quote])
        elif text in ("@", "@@"):
            kind = "sign"  # These words are operators too.
        elif kind == "word" and not _PORTABLE_WORD.fullmatch(text):
            kind, text = "quoted", quoted_name(text.lower())
        if "\n" in space:
            space = space[space.rfind("\n") :] if has_comment else space.lstrip(" \t")
        elif has_comment:
            space = " "
        node = _Node(kind, text, space or " " * _would_join(previous, text))
        open_brackets[-1].children.append(node)
        if text in _CLOSING:
            open_brackets.append(node)
        elif text == _CLOSING.get(open_brackets[-1].text):
            open_brackets.pop()
        previous, space, has_comment = node, "", False
    return root.children


def _would_join(previous: _Node, text: str) -> bool:
    """Return True if a token would be read as a part of the previous one unless a space separates them."""
    if previous.text == ":":
        return _VARIABLE.match(text) is not None
    return previous.kind not in ("sign", "comment") and (text[-1] in "'\"" or text[0].isalnum())


def _walk(nodes: list[_Node]) -> Iterator[_Node]:
    """Yield the nodes and their descendants in the order of the text."""
    stack = nodes[::-1]
    while stack:
        node = stack.pop()
        yield node
        stack += reversed(node.children)


def _mask_call(call: _Node) -> None:
    """Mask the secret options of a call such as ``read_csv(…)``, and the credentials in its addresses."""
    arguments: list[list[_Node]] = [[]]
    for node in call.children[:-1]:
        if node.text == ",":
            arguments.append([])
        else:
            arguments[-1].append(node)
    _mask_addresses(arguments[0])
    for option in arguments[1:]:
        while len(option) == 1 and option[0].text == "(":
            option = option[0].children[:-1]
        name = next((node.name for node in _walk(option) if node.name), "")
        if name == "endpoint":
            _mask_addresses(option)
        elif is_secret_option(name):
            value = option[2:] if len(option) > 2 and option[1].text in ("=>", ":=", "=") else option[3:]
            if [node.name for node in value] != ["null"]:
                _replace_with_mask(value)


def _mask_addresses(expression: list[_Node]) -> None:
    """Mask the credentials in an address, an array of addresses, or an expression that computes them."""
    nodes = list(_walk(expression))
    strings = [node for node in nodes if node.kind in _STRINGS]
    is_computed = any(node.text in ("|", "(") for node in nodes) and len(strings) > 1
    joined = "".join(map(_string_value, strings))
    has_split_secret = is_computed and mask_address(joined) != joined
    for node in strings:
        if has_split_secret:
            node.text = MASK
        elif (masked := mask_address(_string_value(node))) != _string_value(node):
            node.text = quote_literal(masked)


def _string_value(node: _Node) -> str:
    """Return the characters of a string as far as masking needs them. An escape such as ``\\n`` gives its letter."""
    content = node.text[node.text.index("'") + 1 : -1].replace("''", "'")
    if node.kind == "string":
        return content

    def decode(escape: re.Match[str]) -> str:
        code = escape[1] or escape[2] or escape[3]
        return escape[5] or chr(int(code, 16) if code else int(escape[4], 8))

    return _ESCAPE.sub(decode, content).encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def _replace_with_mask(expression: list[_Node]) -> None:
    """Make an expression print as the mask."""
    for index, node in enumerate(expression):
        node.text, node.space, node.children = ("", "", []) if index else (MASK, node.space, [])
