"""Parses the basic syntax of a search box for logs, which :mod:`cratepy.sql.parse.search_dialects` extends.

::

    search     = [ any ]
    any        = all { "OR" all }
    all        = negation { [ "AND" ] negation }
    negation   = { "NOT" | "-" } ( [ field ":" ] "(" any ")" | field operator value | value )
    operator   = ":" | "=" | "==" | "!=" | "<>" | [ ":" ] ( "<" | "<=" | ">" | ">=" )
    value      = word | '"' phrase '"'

Within ``field:(…)``, a value may follow a comparison, as in ``status:(>=500 <600)``.

People paste pieces of log lines, which are full of colons, brackets and quotes. A character is therefore an operator
only at the start of a word or after the name of a field, and the parser has to know these names. For the reasons, see
docs/architecture/search.md#from-a-search-box-to-conditions. Views store the text of their ``search``, so what this
parser makes of a text must never change.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import replace
from typing import Any, Final

from cratepy import limits
from cratepy.errors import InvalidSearch
from cratepy.functions.analysis.field_comparisons import NUMBER
from cratepy.support.records import dataclass

#: The terms and the levels of parentheses in the text of ``search``. More are refused.
SEARCH_TERMS_MAX: Final = 100
SEARCH_DEPTH_MAX: Final = 16

_BLANKS: Final = re.compile(r"\s*")
_KEYWORD: Final = re.compile(r"""(?:AND|OR|NOT)(?![^\s()"])""")
#: A minus sign that negates. In ``-``, ``--force`` and ``->`` it is text.
_MINUS: Final = re.compile(r"-[^\s)>-]")
QUOTED: Final = re.compile(r'"((?>[^"\\]|\\.)*+)"', re.DOTALL)
_ESCAPE: Final = re.compile(r'\\(["\\])')
NAME: Final = re.compile(r"(?:[^\W\d]|@)[\w.@/-]*+(?>\['(?>[^']|'')*+'\])*+")
OPERATOR: Final = re.compile(r"<>|:?[<>]=?|!=|:(?![:=]|//)|==?(?![=>])")
SPACED_OPERATOR: Final = re.compile(r"\s+(<>|[<>]=?|!=|==?)(?![<>=])\s*")
_ORDERING: Final = re.compile(r"[<>]=?")
_REGEX_OPERATOR: Final = re.compile(r"\s*[=!]~")
#: Other search boxes write AND and OR so.
_FOREIGN_KEYWORD: Final = re.compile(r"(?:&&|\|\|)(?!\S)")
_RANGE: Final = re.compile(r"[\[{]\S+ TO ")
ORDERINGS: Final = frozenset({"<", "<=", ">", ">="})
#: The operators of a term that is a whole value in its own case, and of one that is a regular expression.
EXACT: Final = "="
REGEX: Final = "~"
#: The operator of a term that finds the addresses of a network. It has no syntax of its own.
NETWORK: Final = "<<"
#: A shorter name is one typing error away from too many words.
_MISSPELLED_CHARS_MIN: Final = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class Term:
    """A test of one field, or of the searched column if ``field`` is None."""

    field: str | None
    #: ``:``, ``EXACT``, ``REGEX``, ``NETWORK``, or one of ``ORDERINGS``.
    operator: str
    value: str
    is_quoted: bool
    #: True if each ``*`` in the value is a wildcard, as it is outside quotes.
    has_wildcards: bool
    #: The position of the value in the text, from 1.
    position: int
    #: True if the search may mean a piece of a line instead, so that a value of another type is no mistake.
    is_tentative: bool = False
    #: True after ``=`` or ``!=``, which compare a whole value even where a colon finds words in any field.
    is_whole: bool = False
    #: For a piece of text that looks like ``name:value``, the name, which no field has.
    unknown_field: str | None = None
    #: Stands for the value once :class:`~cratepy.sql.search_words.SearchWords` has hidden that.
    number: int = -1


@dataclass(frozen=True, slots=True)
class Not:
    operand: Condition


@dataclass(frozen=True, slots=True)
class AllOf:
    """A conjunction. It has no operands if the search is empty."""

    operands: tuple[Condition, ...]


@dataclass(frozen=True, slots=True)
class AnyOf:
    operands: tuple[Condition, ...]


Condition = Term | Not | AllOf | AnyOf


def parse_search(text: str, fields: Collection[str], *, is_stored: bool = False) -> Condition:
    """Parse a search of a relation whose fields have these names. Raises InvalidSearch.

    In a search that ``is_stored``, an unknown field is never text. Otherwise a renamed column would change it.
    """
    return BasicParser(text, fields, is_stored=is_stored).parse()


def mark_terms(condition: Condition, **changes: Any) -> Condition:
    """Return a condition with some attributes of its terms changed. Comparisons keep their operators."""
    if isinstance(condition, Term):
        changed = replace(condition, **changes)
        return changed if condition.operator == ":" else replace(changed, operator=condition.operator)
    if isinstance(condition, Not):
        return Not(mark_terms(condition.operand, **changes))
    return type(condition)(tuple(mark_terms(operand, **changes) for operand in condition.operands))


def unescape(quoted: str) -> str:
    """Return the text that the characters between double quotes stand for."""
    return _ESCAPE.sub(r"\1", quoted)


class BasicParser:
    """A recursive descent parser. Its methods take the ``field`` of an enclosing ``field:(…)``, or None."""

    def __init__(self, text: str, fields: Collection[str], *, is_stored: bool) -> None:
        if len(text) > limits.SEARCH_CHARS_MAX:
            raise InvalidSearch.for_length(limits.SEARCH_CHARS_MAX)
        self._text, self._fields, self._is_stored = text, fields, is_stored
        self._at = self._depth = self._terms = 0

    def parse(self) -> Condition:
        if not self._peek():
            return AllOf(())
        condition = self._parse_any(None)
        if self._peek():
            raise self._error('this ")" closes nothing. Put it in double quotes to search for it')
        return condition

    def _parse_any(self, field: str | None) -> Condition:
        operands = [self._parse_all(field)]
        while self._accept("OR"):
            operands.append(self._parse_all(field))
        return operands[0] if len(operands) == 1 else AnyOf(tuple(operands))

    def _parse_all(self, field: str | None) -> Condition:
        operands = [self._parse_negation(field)]
        while self._peek() not in ("", ")", "OR"):
            self._accept("AND")
            operands.append(self._parse_negation(field))
        return operands[0] if len(operands) == 1 else AllOf(tuple(operands))

    def _parse_negation(self, field: str | None) -> Condition:
        """Parse one operand of AND with its NOT or minus. ``field`` is set inside ``field:(…)``."""
        is_negated = False
        while self._accept("NOT"):
            is_negated = not is_negated
        if _MINUS.match(self._text, self._at) and not (field and NUMBER.match(self._text, self._at)):
            # "-timeout" is NOT timeout, but the minus in "offset:(-5)" is a sign.
            self._at += 1
            is_negated = not is_negated
        found = self._peek()
        if found in ("", ")", "AND", "OR", "NOT"):
            raise self._error(f'a term is missing before "{found}"' if found else "a term is missing at the end")
        if foreign := _FOREIGN_KEYWORD.match(self._text, self._at):
            keyword = "AND" if found == "&" else "OR"
            raise self._error(f'write {keyword} instead of "{foreign[0]}", or put it in double quotes to search for it')
        if found == "(":
            operand = self._parse_group(field)
        elif field is None:
            # "status:500", or a word or a phrase.
            operand = self._parse_field_test() or self._parse_value(None, ":")
        elif ordering := _ORDERING.match(self._text, self._at):
            # The ">=500" of "status:(>=500 <600)".
            self._at = ordering.end()
            operand = self._parse_operand(field, ordering[0])
        else:
            # The "error" of "level:(error OR fatal)".
            operand = self._parse_value(field, ":")
        return Not(operand) if is_negated else operand

    def _parse_group(self, field: str | None) -> Condition:
        start = self._at
        if self._depth >= SEARCH_DEPTH_MAX:
            raise self._error(f"parentheses are nested at most {SEARCH_DEPTH_MAX} deep")
        self._at, self._depth = self._at + 1, self._depth + 1
        condition = self._parse_any(field)
        if not self._accept(")"):
            raise self._error('this "(" is not closed. Put it in double quotes to search for it', start)
        self._depth -= 1
        return condition

    def _parse_field_test(self) -> Condition | None:
        """Parse ``field operator value``. Return None, and consume nothing, if the word does not look like that."""
        text, start = self._text, self._at
        written = QUOTED.match(text, start) or NAME.match(text, start)
        if written is None:
            return None
        is_quoted = text[start] == '"'
        name = unescape(written[1]) if is_quoted else written[0]
        if name in self._fields and _REGEX_OPERATOR.match(text, written.end()):
            advice = "search_record in a view" if self._is_stored else "double quotes"
            raise self._error(f'regular expressions need {advice}, as in {name}=~"a.*"', written.end())
        found = OPERATOR.match(text, written.end()) or SPACED_OPERATOR.match(text, written.end())
        if found is None:
            return None
        if name not in self._fields:
            if self._is_stored:
                raise self._error(f"there is no field {name}. In a view, text that looks like a field needs quotes")
            if found.re is not OPERATOR or is_quoted:
                # In "retries > 3", an unknown name is an ordinary word.
                return None
            # "peer:10.0.0.1" is searched for as it is, unless it looks like a mistaken test of a field.
            self._refuse_unknown_field(name, found)
            pasted = self._parse_term(None, ":")
            return replace(pasted, unknown_field=name) if found[0] == ":" and self._at > found.end() else pasted
        operator = found[0].strip().removeprefix(":") or ":"
        if found[0] in ("=", "==") or (found[0] == ":" and is_quoted):
            # This is how logfmt and JSON write a key, so the piece may be in the line as well as in the field.
            pasted = self._parse_term(None, ":")
            end = self._at
            self._at = found.end()
            if not self._is_at_value() or self._find_value_end() != end:
                # What follows the operator is not one whole value, as in "status=", so the piece is only text.
                self._at = end
                return pasted
            return AnyOf((replace(self._parse_term(name, ":"), is_tentative=True, is_whole=found[0] != ":"), pasted))
        # "status:500", "status>=500" or "status != 500"
        self._at = found.end()
        return self._parse_operand(name, operator)

    def _parse_operand(self, name: str, operator: str) -> Condition:
        """Parse the value or the group that follows the operator of a field, and return the whole test."""
        text = self._text
        if operator != ":":
            self._peek()
        if not self._is_at_value():
            raise self._error(f'the field {name} needs a value. To search for "{name}{operator}", put it in quotes')
        if _RANGE.match(text, self._at):
            raise self._error(f"write a range as two comparisons, such as {name}>=1 {name}<=9")
        if text[self._at] == "(" and operator in ORDERINGS:
            raise self._error(f'"{operator}" compares with one value')
        if text[self._at] == "(":
            test = self._parse_group(name)
        else:
            test = self._parse_value(name, operator if operator in ORDERINGS else ":")
        if operator != ":":
            test = mark_terms(test, is_whole=True)
        return Not(test) if operator in ("!=", "<>") else test

    def _refuse_unknown_field(self, name: str, operator: re.Match[str]) -> None:
        """Raise InvalidSearch if what looks like a field was evidently not pasted from a line."""
        symbol, value = operator[0], self._text[operator.end() : self._find_word_end(operator.end())]
        if not value or symbol in ("=", "=="):
            return
        similar = find_misspelled(name, self._fields)
        if symbol == ":":
            is_key = "." in name and any(known.startswith(f"{name.partition('.')[0]}['") for known in self._fields)
            is_field = similar is not None or is_key or "['" in name or value == "*" or value[0] in '"('
        else:
            is_field = symbol == "!=" or NUMBER.fullmatch(value) is not None or value[0] in '"0123456789'
        if is_field:
            advice = "To search for this text, put it in quotes" if similar is None else f"Did you mean {similar}?"
            raise self._error(f"there is no field {name}. {advice}")

    def _count_term(self) -> None:
        self._terms += 1
        if self._terms > SEARCH_TERMS_MAX:
            raise self._error(f"a search has at most {SEARCH_TERMS_MAX} terms")

    def _parse_value(self, field: str | None, operator: str) -> Condition:
        """Parse a term that stands alone, and return the condition for its readings."""
        return self._parse_term(field, operator)

    def _parse_term(self, field: str | None, operator: str) -> Term:
        """Parse a word or a phrase. A word that only starts with a quoted part, as JSON does, keeps its quotes."""
        self._count_term()
        start, end = self._at, self._find_value_end()
        quoted = QUOTED.fullmatch(self._text, start, end)
        value = unescape(quoted[1]) if quoted else self._text[start:end]
        if field is None and not value.strip():
            raise self._error("the phrase is empty")
        self._at = end
        return Term(
            field=field,
            operator=operator,
            value=value,
            is_quoted=quoted is not None,
            has_wildcards=self._text[start] != '"' and "*" in value,
            position=start + 1,
        )

    def _is_at_value(self) -> bool:
        return self._text[self._at : self._at + 1].strip() not in ("", ")")

    def _find_value_end(self) -> int:
        if self._text[self._at] == '"' and not QUOTED.match(self._text, self._at):
            raise self._error("this quotation mark is not closed")
        return self._find_word_end(self._at)

    def _find_word_end(self, at: int) -> int:
        """Return the end of a word, which is a blank or a ``)`` that the word has not opened.

        Quotes at its start, or after a key's ``=`` or ``:``, take in blanks and parentheses.
        """
        text, start, opened = self._text, at, 0
        while at < len(text) and not text[at].isspace() and (opened or text[at] != ")"):
            if (at == start or text[at - 1] in "=:") and (quoted := QUOTED.match(text, at)):
                at = quoted.end()
            else:
                opened += (text[at] == "(") - (text[at] == ")")
                at += 1
        return at

    def _peek(self) -> str:
        """Skip blanks, and return the keyword or the character that follows. The end is an empty string."""
        blanks = _BLANKS.match(self._text, self._at)
        assert blanks is not None
        self._at = blanks.end()
        keyword = _KEYWORD.match(self._text, self._at)
        return keyword[0] if keyword else self._text[self._at : self._at + 1]

    def _accept(self, expected: str) -> bool:
        if is_next := self._peek() == expected:
            self._at += len(expected)
        return is_next

    def _error(self, problem: str, offset: int | None = None) -> InvalidSearch:
        return InvalidSearch.at(1 + (self._at if offset is None else offset), problem)


def find_misspelled(name: str, fields: Collection[str]) -> str | None:
    """Return a field whose name differs from ``name`` by its case, or by one typing error."""
    wanted = name.lower()
    similar = (field for field in fields if abs(len(field) - len(name)) <= 1 and _is_typo(wanted, field.lower()))
    return min(similar, default=None)


def _is_typo(first: str, second: str) -> bool:
    """Return True if two names are equal, or long and equal but for one wrong, extra or displaced character."""
    if first == second or max(len(first), len(second)) < _MISSPELLED_CHARS_MIN:
        return first == second
    same = next(
        (at for at, (a, b) in enumerate(zip(first, second, strict=False)) if a != b), min(len(first), len(second))
    )
    first, second = first[same:], second[same:]
    return second in (first[1:], first[1::-1] + first[2:]) or second[1:] in (first, first[1:])
