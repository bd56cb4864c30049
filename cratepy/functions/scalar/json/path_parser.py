"""Parses the text of a SQL/JSON path into a tree of steps. Start at ``parse_path``.

The last operation is the root. ``$.a[*]`` becomes a step ``[*]``, whose operand is a step ``key`` with the value ``a``,
whose operand is the step ``$``. From loosest to tightest, the grammar has ``||``, ``&&``, comparisons, sums, products,
signs, and *accessors*: ``.key``, ``[index]`` and the filter ``? (condition)``.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final, NamedTuple

from cratepy import limits
from cratepy.errors import SQLParseError, StatementTooComplex, UnsupportedFeature
from cratepy.types.canonical_strings import json_document

#: The longest JSON path.
JSON_PATH_CHARS_MAX: Final = 8_192

COMPARISONS: Final = frozenset({"==", "!=", "<>", "<", "<=", ">", ">="})
#: The kinds of steps that are true, false or unknown.
PREDICATES: Final = COMPARISONS | {"&&", "||", "!", "exists", "is unknown", "starts with", "like_regex"}
#: The level ``last`` of ``.**``, which is beyond that of any value.
LAST_LEVEL: Final = 2**32

_STRING: Final = r'"(?>[^"\\]++|\\.)*+"'
_WORD: Final = r"""[^\s?%$.\[\]{}()|&!=<>@#,*:\-+/\\"]+"""
_NUMBER: Final = r"(?:[0-9]+(?:\.(?![^\W\deE])[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]{1,5})?(?!\w)"
_TOKEN: Final = re.compile(rf"\$?{_STRING}|{_NUMBER}|\$?{_WORD}|\*\*|&&|\|\||[=!<>]=|<>|\S", re.DOTALL)
_CONSTANTS: Final = {"true": True, "false": False, "null": None}
_METHODS: Final = frozenset({"type", "size", "double", "ceiling", "floor", "abs", "keyvalue"})


class Step(NamedTuple):
    """A node of a path. An accessor or a method is applied to the items of its first operand."""

    kind: str
    operands: tuple[Step, ...] = ()
    value: Any = None


class Path(NamedTuple):
    """A parsed path. A strict one raises where the document lacks the structure that it expects."""

    top: Step
    is_strict: bool


@functools.lru_cache(limits.TEMPLATES_CACHED_MAX)
def parse_path(text: str) -> Path:
    """Parse a path. Raise SQLParseError if it is invalid, and StatementTooComplex if it is too long."""
    if len(text) > JSON_PATH_CHARS_MAX:
        raise StatementTooComplex(f"A JSON path is longer than the limit of {JSON_PATH_CHARS_MAX} characters")
    parser = _Parser(text)
    is_strict = parser.take("strict", "lax") == "strict"
    top = parser.parse_disjunction()
    parser.expect("")
    return Path(top, is_strict)


class _Parser:
    """A recursive-descent parser over the tokens of one path. The empty token is its end."""

    def __init__(self, text: str) -> None:
        self._text = text
        tokens = []
        for token in _TOKEN.finditer(text):
            tokens.append(token[0])
            if token[0] == '"':
                break  # An unclosed string is an error. Going on would scan the rest again at every quote.
        self._tokens = ["", *reversed(tokens)]
        #: The symbols that may be used here: ``@`` inside a filter, and ``last`` inside a subscript.
        self._symbols: tuple[str, ...] = ("$",)

    def take(self, *wanted: str) -> str | None:
        """Consume the next token and return it in lower case, if it is one of these."""
        return self._advance().lower() if self._tokens[-1].lower() in wanted else None

    def expect(self, wanted: str) -> None:
        if self.take(wanted) is None:
            raise self._error(self._tokens[-1])

    def parse_disjunction(self) -> Step:
        return self._parse_chain(("||",), lambda: self._parse_chain(("&&",), self._parse_predicate))

    def _advance(self) -> str:
        return self._tokens.pop() if len(self._tokens) > 1 else ""

    def _error(self, token: str) -> SQLParseError:
        place = f"'{token}'" if token else "the end"
        return SQLParseError(f"Syntax error at {place} of the JSON path '{self._text}'")

    def _combine(self, kind: str, *operands: Step, value: Any = None) -> Step:
        """Build an operator's step, and check that it has conditions or values as its operands, whichever it needs."""
        needs_predicates = kind in ("&&", "||", "!", "is unknown")
        if any((operand.kind in PREDICATES) != needs_predicates for operand in operands):
            raise self._error(kind)
        return Step(kind, operands, value)

    def _parse_chain(self, operators: tuple[str, ...], parse_operand: Callable[[], Step]) -> Step:
        step = parse_operand()
        while operator := self.take(*operators):
            step = self._combine(operator, step, parse_operand())
        return step

    def _parse_predicate(self) -> Step:
        if self.take("!"):
            return self._combine("!", self._parse_accessors())
        left = self._parse_sum()
        if operator := self.take(*COMPARISONS):
            return self._combine(operator, left, self._parse_sum())
        if self.take("is"):
            self.expect("unknown")
            return self._combine("is unknown", left)
        if self.take("starts"):
            self.expect("with")
            return self._combine("starts with", left, self._parse_primary())
        if self.take("like_regex"):
            pattern = self._read_string(self._advance())
            flags = self._read_string(self._advance()) if self.take("flag") else ""
            if flags.strip("ismq"):
                raise self._error(flags)
            return self._combine("like_regex", left, value=(pattern, flags))
        return left

    def _parse_sum(self) -> Step:
        return self._parse_chain(("+", "-"), lambda: self._parse_chain(("*", "/", "%"), self._parse_signed))

    def _parse_signed(self) -> Step:
        sign = self.take("+", "-")
        return self._combine("sign", self._parse_signed(), value=sign) if sign else self._parse_accessors()

    def _parse_accessors(self) -> Step:
        step = self._parse_primary()
        while opening := self.take(".", "[", "?"):
            if opening == ".":
                step = self._parse_member(step)
            elif opening == "[":
                step = Step("[*]", (step,)) if self.take("*") else Step("[]", (step, *self._parse_subscripts()))
                self.expect("]")
            else:
                self.expect("(")
                condition = self._parse_with("@", self.parse_disjunction)
                if condition.kind not in PREDICATES:
                    raise self._error(self._tokens[-1])
                self.expect(")")
                step = Step("?", (step, condition))
        return step

    def _parse_with(self, symbol: str, parse: Callable[[], Step]) -> Step:
        outer = self._symbols
        self._symbols = (*outer, symbol)
        step = parse()
        self._symbols = outer
        return step

    def _parse_subscripts(self) -> list[Step]:
        """Parse the ranges between brackets, and return the first and the last index of each."""
        bounds: list[Step] = []
        while not bounds or self.take(","):
            first = self._parse_with("last", self._parse_sum)
            bounds += [first, self._parse_with("last", self._parse_sum) if self.take("to") else first]
        return bounds

    def _parse_member(self, base: Step) -> Step:
        """Parse what follows a dot: a key, a wildcard or a method."""
        token = self._advance()
        if token == "*":
            return Step(".*", (base,))
        if token == "**":
            levels = (0, LAST_LEVEL)
            if self.take("{"):
                first = self._parse_level()
                levels = (first, self._parse_level() if self.take("to") else first)
                self.expect("}")
            return Step(".**", (base,), levels)
        if not re.fullmatch(_WORD, token):
            return Step("key", (base,), self._read_string(token))
        if not self.take("("):
            return Step("key", (base,), token)
        if token.lower() == "datetime":
            raise UnsupportedFeature("The method datetime() of JSON paths is not supported")
        if token.lower() not in _METHODS:
            raise self._error(token)
        self.expect(")")
        return Step(token.lower(), (base,))

    def _parse_level(self) -> int:
        if self.take("last"):
            return LAST_LEVEL
        if not re.fullmatch("[0-9]{1,9}", token := self._advance()):
            raise self._error(token)
        return int(token)

    def _parse_primary(self) -> Step:
        if symbol := self.take(*self._symbols):
            return Step(symbol)
        if opening := self.take("(", "exists"):
            if opening == "exists":
                self.expect("(")
            inner = self.parse_disjunction()
            self.expect(")")
            return inner if opening == "(" else self._combine("exists", inner)
        token = self._advance()
        if token.startswith("$"):
            return Step("variable", value=self._read_string(token[1:]) if token[1] == '"' else token[1:])
        if token in _CONSTANTS:
            return Step("constant", value=_CONSTANTS[token])
        return Step("constant", value=Decimal(token) if re.fullmatch(_NUMBER, token) else self._read_string(token))

    def _read_string(self, token: str) -> str:
        """Return the value of a quoted token. A backslash that begins none of JSON's escapes is dropped."""
        if len(token) < 2 or token[0] != '"':
            raise self._error(token)
        try:
            return str(json_document(re.sub(r'(\\["\\bfnrtu])|\\(.)', r"\1\2", token)))
        except ValueError:
            raise self._error(token) from None
