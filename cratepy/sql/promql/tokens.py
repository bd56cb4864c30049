"""Bounds the size of a PromQL query, and takes out the literals that the parsing library reads wrongly.

``promql_parser`` 0.12 differs from Prometheus 3 in these points, so it gets a text with placeholders:

- It decodes escapes in raw strings, and takes the bytes of ``"\\xc3\\xa9"`` for two characters.
- It compiles each regular expression in Rust's dialect, which refuses ``\\Q…\\E`` and can take a quarter of a second.
- It panics at a negative time after ``@`` and at a huge duration, and refuses ``0s`` and ``1_000``.
- It takes some names for keywords, as in ``a{or="b"}``.
- It lacks expressions in durations, the modifiers ``anchored`` and ``smoothed``, and the operators ``</`` and ``>/``.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from cratepy.errors import ParsingError, StatementTooComplex
from cratepy.limits import KIB
from cratepy.model.plan.promql import ANCHORED, NAME_LABEL, SMOOTHED, TRIM_OPERATORS
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.invalid_text import repair_utf8
from cratepy.resources.work_budget import spend_work
from cratepy.sql.promql.duration_syntax import read_duration
from cratepy.support.records import dataclass

#: The length of a query. Most of a long one is a regular expression that lists the values of a dashboard's variable.
PROMQL_QUERY_CHARS_MAX: Final = 256 * KIB
#: The tokens, the operators and the nested brackets of a query. The parser's time grows with the square of the depth.
PROMQL_TOKENS_MAX: Final = 5_000
PROMQL_OPERATORS_MAX: Final = 128
PROMQL_NESTING_MAX: Final = 50

_NUMBER: Final = r"(?:0[xX]\w+|(?:\d[\d_]*\.?[\d_]*|\.\d[\d_]*)(?:[eE][-+]?[\d_]+)?\w*)"
_TOKEN: Final = re.compile(
    rf"""(?P<space>[ \t\r\n]+|\#[^\r\n]*)
    |(?P<string>"[^"\\\n]*(?:\\.[^"\\\n]*)*"|'[^'\\\n]*(?:\\.[^'\\\n]*)*'|`[^`]*`)
    |(?P<number>{_NUMBER})
    |(?P<parameter>\$[1-9]\d{{0,3}}\b)
    |(?P<word>[a-zA-Z_:][\w:]*)
    |(?P<sign>=~|!~|[=!<>]=|[<>]/|[\s\S])""",
    re.VERBOSE | re.ASCII,
)
#: A colon in square brackets is that of a subquery, and begins no name.
_IN_RANGE: Final = re.compile(rf"(?P<colon>:)|{_TOKEN.pattern}", _TOKEN.flags)
_ESCAPE: Final = re.compile(
    rb"\\(?:([0-3][0-7]{2})|x([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|(.))", re.DOTALL
)
_ESCAPED: Final = dict(zip(b"abfnrtv\\", b"\a\b\f\n\r\t\v\\", strict=True))
_DIGIT_SEPARATOR: Final = re.compile(r"(?<=[0-9a-fA-FxX])_(?=[0-9a-fA-F])")
_OPERATORS: Final = frozenset({*"+-*/%^<>", "==", "!=", "<=", ">=", *TRIM_OPERATORS, "and", "or", "unless", "atan2"})
#: The keywords that a list of labels follows.
GROUPINGS: Final = frozenset({"by", "without", "on", "ignoring", "group_left", "group_right"})
_RANGE_MODIFIERS: Final = (ANCHORED, SMOOTHED)
#: What may stand between a selector and its modifier, in the masked text.
_SELECTOR_SUFFIX: Final = re.compile(r"(?:\[ \d+ \]|(?:offset|@) (?:[-+] )?\d+|@ (?:start|end) \( \))", re.IGNORECASE)
#: This is put before a metric's name that begins with a colon, or that the library takes for a keyword.
NAME_PREFIX: Final = ":m"
#: With the index of a label value, this stands for a parameter in the place of a metric's name.
NAME_PARAMETER: Final = ":p"
#: The operators of matchers.
MATCH_OPERATORS: Final = ("=", "!=", "=~", "!~")
#: A placeholder is this character, which no name in a query has, and the index of the string.
_MARK: Final = "~"
#: The label of a matcher that is added to each selector with braces or a modifier. Its value is the modifier.
ADDED_LABEL: Final = _MARK
#: The time in nanoseconds that splitting and masking a query take at most for a character.
_CHARACTER_NS: Final = 2_000
_PLACEHOLDER: Final = re.compile(rf"{_MARK}(\d+)")


@dataclass(frozen=True, slots=True, kw_only=True)
class MaskedQuery:
    """A query for the parsing library, and the literals that its placeholders stand for."""

    text: str
    strings: tuple[str, ...]
    #: The numbers and durations, with their sign only after ``@``. The text has their positions, counted from 1.
    numbers: tuple[str, ...]
    #: The positions of those that are expressions, whose words are in postfix order.
    formulas: frozenset[int]
    #: Each ``<`` and ``>`` of the text as the query has it, which may be an operator that trims.
    angle_operators: tuple[str, ...]
    #: The index of the label value for each placeholder of a string that stands for ``$1`` and so on.
    parameters: dict[str, int]
    token_count: int

    def unmask(self, text: str) -> str:
        """Return a name, a string or a message of the library with the query's own strings."""
        return _PLACEHOLDER.sub(lambda found: self.strings[int(found[1])], text)


def mask_literals(query: str, parameter_count: int = 0) -> MaskedQuery:
    """Replace the literals and labels of a query. Raises ParsingError or StatementTooComplex."""
    tokens = split_tokens(query)
    _check_structure(tokens)
    token_count, tokens = len(tokens), _mark_extensions(tokens)
    formulas: set[int] = set()
    angle_operators: list[str] = []
    strings: list[str] = []
    numbers: list[str] = []
    written: list[str] = []
    parameters: dict[str, int] = {}
    # Within braces or a list of labels, this is what may follow the name of a label.
    after_label: tuple[str, ...] = ()
    for (kind, token), (_, following) in zip(tokens, [*tokens[1:], ("", "")], strict=False):
        is_label = kind == "word" and following in after_label and ":" not in token
        if kind == "string" or is_label:
            written.append(f'"{_MARK}{len(strings)}"')
            strings.append(token if is_label else decode_string(token))
        elif kind == "parameter" and parameter_count:
            if int(token[1:]) > parameter_count:
                raise ParsingError(f"parse error: label_values has no item for {token}")
            if not after_label:
                written.append(f"{NAME_PARAMETER}{int(token[1:]) - 1}")
                continue
            if written[-1] not in MATCH_OPERATORS or strings[-1:] == [NAME_LABEL]:
                raise ParsingError(f"parse error: {token} must follow the operator of a label other than {NAME_LABEL}")
            parameters[f"{_MARK}{len(strings)}"] = int(token[1:]) - 1
            written.append(f'"{_MARK}{len(strings)}"')
            strings.append(token)
        elif after_label:
            written.append(token)
            after_label = () if token in (")", "}") else after_label
        elif token == "{":
            # The library cannot tell from placeholders whether a selector has a matcher that requires a label.
            written.append(_open_matchers("x"))
            after_label = MATCH_OPERATORS
        elif token == "(" and written and written[-1].lower() in GROUPINGS:
            written.append(token)
            after_label = (",", ")")
        elif kind == "modifier":
            _attach_modifier(written, token)
        elif kind == "formula":
            numbers.append(_DIGIT_SEPARATOR.sub("", token))
            formulas.add(len(numbers))
            written.append(str(len(numbers)))
        elif token in ("<", ">", *TRIM_OPERATORS):
            angle_operators.append(token)
            written.append(token[0])
        elif kind == "number" or token.lower() in ("inf", "nan"):
            sign = written.pop() if written[-2:] in (["@", "-"], ["@", "+"]) else ""
            numbers.append(sign + _DIGIT_SEPARATOR.sub("", token))
            written.append(str(len(numbers)))
        elif kind == "word" and (token[0] == ":" or token.lower() in _RANGE_MODIFIERS):
            written.append(NAME_PREFIX + token)
        else:
            written.append(token)
    return MaskedQuery(
        text=" ".join(written),
        strings=tuple(strings),
        numbers=tuple(numbers),
        formulas=frozenset(formulas),
        angle_operators=tuple(angle_operators),
        parameters=parameters,
        token_count=token_count,
    )


def _open_matchers(value: str) -> str:
    return f'{{"{ADDED_LABEL}"="{value}",'


def _mark_extensions(tokens: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Return the tokens with the kinds ``formula`` and ``modifier``. Their words are plain names anywhere else."""
    marked: list[tuple[str, str]] = []
    position, follows_operand = 0, False
    while position < len(tokens):
        kind, text = tokens[position]
        token, position = text.lower() if kind == "word" else text, position + 1
        marked.append(("modifier", token) if token in _RANGE_MODIFIERS and follows_operand else (kind, text))
        is_offset = token == "offset" and follows_operand
        if is_offset or token == "[" or (kind == "colon" and tokens[position : position + 1] != [("sign", "]")]):
            duration, position = read_duration(tokens, position, is_offset=is_offset)
            marked += duration
        # After other parentheses, such as those of on(), an operand may begin.
        ends_time = token == ")" and marked[-4:-3] == [("sign", "@")]
        is_keyword = token in _OPERATORS or token in GROUPINGS or token == "bool"
        is_name = kind in ("word", "number", "parameter") and not is_keyword
        follows_operand = ends_time or is_name or token in ("]", "}")
    return marked


def _attach_modifier(written: list[str], modifier: str) -> None:
    """Put a modifier into the added matcher of the selector with which the masked text ends."""
    end = len(written)
    for _ in ("range", "offset", "@"):
        starts = range(max(end - 4, 0), end)
        end = next((start for start in starts if _SELECTOR_SUFFIX.fullmatch(" ".join(written[start:end]))), end)
    last = written[end - 1] if end > 0 else ""
    openings = (at for at in reversed(range(end)) if written[at].startswith("{"))
    if last == "}" and (opening := next(openings, None)) is not None:
        if written[opening] not in (_open_matchers("x"), _open_matchers(modifier)):
            raise ParsingError("parse error: anchored and smoothed modifiers cannot be used together")
        written[opening] = _open_matchers(modifier)
    elif last[:1].isalpha() or last[:1] in ("_", ":"):
        written[end:end] = [_open_matchers(modifier), "}"]
    else:
        raise ParsingError(
            f"parse error: the modifier {modifier} must follow a selector, and not a subquery or a value"
        )


def scan_tokens(query: str) -> Iterator[tuple[str, str]]:
    """Yield the kind and the text of each token of any text. Spaces and comments have the kind ``space``."""
    position = 0
    pattern = _TOKEN
    while found := pattern.match(query, position):
        yield str(found.lastgroup), found[0]
        if found[0] in ("[", "]"):
            pattern = _IN_RANGE if found[0] == "[" else _TOKEN
        position = found.end()


def split_tokens(query: str) -> list[tuple[str, str]]:
    """Return the kind and the text of each token, without spaces and comments."""
    if len(query) > PROMQL_QUERY_CHARS_MAX:
        raise StatementTooComplex(f"A PromQL query may have {PROMQL_QUERY_CHARS_MAX:,} characters")
    spend_work(_CHARACTER_NS * len(query))
    tokens: list[tuple[str, str]] = []
    for count, (kind, token) in enumerate(scan_tokens(query), 1):
        if count > 2 * PROMQL_TOKENS_MAX or len(tokens) >= PROMQL_TOKENS_MAX:
            raise StatementTooComplex(f"A PromQL query may have {PROMQL_TOKENS_MAX:,} tokens")
        if token in ('"', "'", "`"):
            raise ParsingError("parse error: unterminated quoted string")
        if kind == "sign" and (token == _MARK or not token.isascii() or not token.isprintable()):
            raise ParsingError(f"parse error: unexpected character: {token!r}")
        if kind != "space":
            tokens.append((kind, token))
    return tokens


def _check_structure(tokens: list[tuple[str, str]]) -> None:
    """Refuse a query that is too deep."""
    brackets: list[str] = []
    operators = 0
    for kind, text in tokens:
        token, inside = text.lower() if kind == "word" else text, brackets[-1] if brackets else ""
        if token in ("(", "[", "{"):
            brackets.append(token)
        elif token in (")", "]", "}") and brackets:
            brackets.pop()
        operators += token in _OPERATORS and inside != "{"
        if len(brackets) > PROMQL_NESTING_MAX:
            raise StatementTooComplex(f"A PromQL query may nest {PROMQL_NESTING_MAX} brackets")
        if operators > PROMQL_OPERATORS_MAX:
            raise StatementTooComplex(f"A PromQL query may have {PROMQL_OPERATORS_MAX} operators")


def decode_string(token: str) -> str:
    """Return the value of a string literal, by the rules of Go."""
    if token[0] == "`" or "\\" not in token:
        return token[1:-1]

    def decode(escape: re.Match[bytes]) -> bytes:
        octal, byte, short, long, other = escape.groups()
        if octal or byte:
            return bytes([int(octal, 8) if octal else int(byte, 16)])
        if other is None:
            return chr(int(short or long, 16)).encode()
        if other[0] in _ESCAPED or other == token[0].encode():
            return bytes([_ESCAPED.get(other[0], other[0])])
        raise ParsingError(f"parse error: unknown escape sequence \\{other.decode(errors='replace')}")

    try:
        data = _ESCAPE.sub(decode, token[1:-1].encode())
    except ValueError, OverflowError:
        raise ParsingError("parse error: escape sequence is an invalid Unicode code point") from None
    return repair_utf8(data, Allowance()).decode()
