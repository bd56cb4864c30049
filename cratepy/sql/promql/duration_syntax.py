"""Reads the expressions in ranges, steps and offsets, which the parsing library does not know.

Each becomes one token of the kind ``formula``, whose text has the words of the expression in postfix order.
"""

from __future__ import annotations

from typing import Final

from cratepy.errors import ParsingError
from cratepy.functions.promql.durations import NEGATION, VARIABLES

_PRECEDENCES: Final = {"+": 1, "-": 1, "*": 2, "/": 2, "%": 2, "^": 3}


def read_duration(tokens: list[tuple[str, str]], start: int, *, is_offset: bool) -> tuple[list[tuple[str, str]], int]:
    """Return the tokens that stand for the duration at ``start``, and the position after it. Raises ParsingError.

    A plain number stays as it is. The caller has limited the brackets and operators, and with them the recursion.
    """
    reader = _Reader(tokens, start)
    # In "a offset 1m * 2", the product is that of the selector. Only a parenthesis begins a longer offset.
    if is_offset and reader.peek() != "(":
        is_negative = reader.peek() == "-"
        reader.position += reader.peek() in ("+", "-")
        reader.read_operand()
        if len(reader.words) == 1 and tokens[reader.position - 1][0] == "number":
            return tokens[start : reader.position], reader.position
        reader.words += [NEGATION] * is_negative
    else:
        reader.read_expression()
        if reader.position == start + 1:
            return [tokens[start]], reader.position
    return [("formula", " ".join(reader.words))], reader.position


class _Reader:
    def __init__(self, tokens: list[tuple[str, str]], position: int) -> None:
        self._tokens, self.position = tokens, position
        self.words: list[str] = []

    def peek(self) -> str:
        return self._tokens[self.position][1].lower() if self.position < len(self._tokens) else ""

    def read_expression(self, precedence_min: int = 1) -> None:
        self.read_operand()
        while (precedence := _PRECEDENCES.get(operator := self.peek(), 0)) >= precedence_min:
            self.position += 1
            self.read_expression(precedence + (operator != "^"))
            self.words.append(operator)

    def read_operand(self) -> None:
        token = self.peek()
        if token and self._tokens[self.position][0] == "number":
            self.words.append(self._tokens[self.position][1])
            self.position += 1
        elif token in ("+", "-"):
            self._skip(token)
            self.read_expression(_PRECEDENCES["^"])
            self.words += [NEGATION] * (token == "-")
        elif token in VARIABLES:
            self._skip(token, "(", ")")
            self.words.append(token)
        elif token in ("min_of", "max_of"):
            self._skip(token, "(")
            self.read_expression()
            self._skip(",")
            self.read_expression()
            self._skip(")")
            self.words.append(token)
        else:
            self._skip("(")
            self.read_expression()
            self._skip(")")

    def _skip(self, *expected: str) -> None:
        for token in expected:
            if (found := self.peek()) != token:
                shown = repr(found[:40]) if found else "end of input"
                raise ParsingError(f"parse error: unexpected {shown} in a duration")
            self.position += 1
