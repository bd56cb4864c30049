"""Parses a template into a tree, and refuses unknown functions and variables.

An *action* stands between double braces. ``{{ $value | printf "%.1f" }}`` is a *pipeline* of two *commands*, of which
the second has two *operands*. The *dot* is the current value: the alert, or what ``with`` or ``range`` has chosen.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final, Literal

from cratepy.functions.templates.library import FUNCTIONS, SPECIAL_FUNCTIONS
from cratepy.functions.templates.printing import check_format
from cratepy.functions.templates.tokens import Token, read_literal, split_tokens
from cratepy.functions.templates.values import Failure

#: The nesting of a template's blocks and parentheses.
ALERT_TEMPLATE_DEPTH_MAX: Final = 50
#: The variables that Prometheus declares, with the fields of the alert that they stand for.
ALERT_VARIABLES: Final = {
    "$labels": "Labels",
    "$externalLabels": "ExternalLabels",
    "$externalURL": "ExternalURL",
    "$value": "Value",
}
_CONSTANTS: Final = {"true": True, "false": False, "nil": None}


@dataclass(frozen=True, slots=True)
class Operand:
    """A value, followed by the fields that are read from it."""

    kind: Literal["constant", "dot", "variable", "function", "pipeline"]
    value: Any = None
    fields: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Pipeline:
    """Commands that each pass their result to the next, and the variables that get the last one."""

    commands: list[list[Operand]]
    variables: list[str]
    declares: bool


@dataclass(frozen=True, slots=True)
class Branch:
    """An ``if``, a ``with`` or a ``range``."""

    keyword: str
    pipeline: Pipeline
    body: list[Node]
    otherwise: list[Node]


@dataclass(frozen=True, slots=True)
class Jump:
    """A ``break`` or a ``continue``."""

    keyword: str


@dataclass(frozen=True, slots=True)
class Inclusion:
    """A call of a template that ``define`` has named."""

    name: str
    pipeline: Pipeline | None


Node = str | Pipeline | Branch | Jump | Inclusion


class Parser:
    """Parses one template by recursive descent. Raises Failure."""

    def __init__(self, text: str) -> None:
        self._tokens = list(split_tokens(text))[::-1]  # A stack: the next token is the last element.
        self._variables = ["$", *ALERT_VARIABLES]
        self._included: set[str] = set()
        self._loops = 0
        self.definitions: dict[str, list[Node]] = {}

    def parse(self) -> list[Node]:
        """Return the nodes of the template, and fill ``definitions``."""
        nodes = self._parse_nodes(0, ("",))[0]
        if missing := self._included - self.definitions.keys():
            raise Failure(f'template "{min(missing)}" is not defined')
        return nodes

    def _accept(self, *texts: str) -> str:
        return self._tokens.pop().text if self._tokens[-1].text in texts else ""

    def _expect(self, text: str) -> None:
        if not self._accept(text):
            raise Failure(f"expected {text} and found {self._tokens[-1].text}")

    def _parse_nodes(self, depth: int, endings: tuple[str, ...] = ("end",)) -> tuple[list[Node], str]:
        """Return the nodes up to one of some keywords, and that keyword. The end of the text is the empty one."""
        check_depth(depth)
        nodes: list[Node] = []
        ending = ""
        while not ending and (token := self._tokens.pop()).kind != "end":
            if token.kind == "text":
                nodes.append(token.text)
            elif not (ending := self._accept("end", "else")):
                nodes.append(self._parse_action(depth))
        if ending not in endings:
            raise Failure(f"unexpected {{{{{ending}}}}}" if ending else "{{end}} is missing")
        if ending == "end":
            self._expect("}}")
        return [node for node in nodes if node], ending

    def _parse_action(self, depth: int) -> Node:
        if keyword := self._accept("if", "with", "range"):
            return self._parse_branch(keyword, depth + 1)
        if keyword := self._accept("break", "continue"):
            if not self._loops:
                raise Failure(f"{keyword} is outside a range")
            self._expect("}}")
            return Jump(keyword)
        if keyword := self._accept("define", "template", "block"):
            return self._parse_named(keyword, depth + 1)
        return self._parse_pipeline("}}", depth)

    def _parse_named(self, keyword: str, depth: int) -> Node:
        if (token := self._tokens.pop()).kind != "string":
            raise Failure(f"{keyword} needs a name in quotes")
        self._included.add(name := str(read_literal(token)))
        pipeline = None if self._accept("}}") else self._parse_pipeline("}}", depth)
        if keyword != "template":  # "define" and "block" have a body, which sees no outer variables or loops.
            outer = self._variables, self._loops
            self._variables, self._loops = ["$"], 0
            self.definitions[name] = self._parse_nodes(depth)[0]
            self._variables, self._loops = outer
        return "" if keyword == "define" else Inclusion(name, pipeline)

    def _parse_branch(self, keyword: str, depth: int) -> Branch:
        declared, is_loop = len(self._variables), keyword == "range"
        pipeline = self._parse_pipeline("}}", depth, is_loop=is_loop)
        self._loops += is_loop
        body, ending = self._parse_nodes(depth, ("end", "else"))
        self._loops -= is_loop
        otherwise: list[Node] = []
        if ending == "else" and not is_loop and self._accept(keyword):  # {{else if …}} shares the outer {{end}}.
            otherwise = [self._parse_branch(keyword, depth + 1)]
        elif ending == "else":
            self._expect("}}")
            otherwise = self._parse_nodes(depth)[0]
        del self._variables[declared:]
        return Branch(keyword, pipeline, body, otherwise)

    def _parse_pipeline(self, closing: str, depth: int, *, is_loop: bool = False) -> Pipeline:
        check_depth(depth)
        variables: list[str] = []  # "$x := …" has one, and only "range $key, $item := …" may have two.
        operator = ","
        while operator == "," and self._tokens[-1].kind == "variable" and self._tokens[-2].text in (":=", "=", ","):
            variables.append(self._tokens.pop().text)
            operator = self._tokens.pop().text
        if variables and (operator == "," or len(variables) > 1 + is_loop):
            raise Failure("too many declarations")
        commands = [self._parse_command(depth)]
        while self._accept("|") and self._tokens[-1].text != closing:
            commands.append(self._parse_command(depth))
        self._expect(closing)
        self._variables += variables
        return Pipeline(commands, variables, operator == ":=")

    def _parse_command(self, depth: int) -> list[Operand]:
        operands = [self._parse_operand(depth)]
        while (token := self._tokens[-1]).text not in ("|", ")", "}}"):
            if not token.follows_space:
                raise Failure(f"unexpected {token.text} in an operand")
            operands.append(self._parse_operand(depth))
        match operands:
            case [Operand("function", "printf"), Operand("constant", str(text)), *_]:
                check_format(text)
        return operands

    def _parse_operand(self, depth: int) -> Operand:
        term = self._parse_term(self._tokens.pop(), depth)
        fields = list(term.fields)
        while self._tokens[-1].kind == "field" and not self._tokens[-1].follows_space:
            fields.append(self._tokens.pop().text[1:])
        return Operand(term.kind, term.value, tuple(fields))

    def _parse_term(self, token: Token, depth: int) -> Operand:
        match token.kind, token.text:
            case "string" | "number" | "character", _:
                return Operand("constant", read_literal(token))
            case "word", name if name in _CONSTANTS:
                return Operand("constant", _CONSTANTS[name])
            case "word", name:
                if name not in FUNCTIONS and name not in SPECIAL_FUNCTIONS:
                    raise Failure(f'the function "{name}" is not supported')
                return Operand("function", name)
            case "variable", name:
                if name not in self._variables:
                    raise Failure(f'undefined variable "{name}"')
                return Operand("variable", name)
            case "field", name:
                return Operand("dot", fields=(name[1:],))
            case _, ".":
                return Operand("dot")
            case _, "(":
                return Operand("pipeline", self._parse_pipeline(")", depth + 1))
        raise Failure(f"a value is missing before {token.text}")


def check_depth(depth: int) -> None:
    """Raise Failure if blocks, parentheses and calls of templates are nested too deeply."""
    if depth > ALERT_TEMPLATE_DEPTH_MAX:
        raise Failure(f"the nesting is deeper than {ALERT_TEMPLATE_DEPTH_MAX} levels")
