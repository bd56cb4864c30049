"""Keeps the words of a statement's searches apart from the analyzer, so that one plan can serve other words.

``timeout service:api`` and ``refused service:db`` have the same plan but for two strings. ``level:warn`` and
``level:error`` do not, because each level becomes a range of numbers. To tell these cases apart, the analyzer gets the
terms without their values, and has only three ways to use one:

- :meth:`SearchWords.ask` answers a question, such as whether the value is a number.
- :meth:`SearchWords.spell` puts the value, or a string that is made of it, into the plan.
- :meth:`SearchWords.read` reveals the value, and so ties the plan to it.

Another text fits the plan if it parses to the same terms and gives the same answers. See
docs/architecture/compiler.md#plan-templates.

A list of the kinds of words, kept beside the analyzer, would silently give wrong rows once the analyzer made one more
distinction. Running the plan with the words as parameters would make every index handle terms that are not known yet.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Mapping
from dataclasses import replace
from typing import Any, NamedTuple

from cratepy.sql.parse import tree
from cratepy.sql.parse.search_readings import Reading, list_terms, replace_terms
from cratepy.sql.parse.search_syntax import Condition, Term


class _Search(NamedTuple):
    """A search whose text is a parameter of the statement."""

    parameter: int
    parse: Callable[[str], Reading]
    outline: Reading
    first_term: int


class SearchWords:
    """The terms of one statement's searches, and all that the analyzer has done with their values.

    With ``first_parameter``, the spelled strings become parameters from that index on. Otherwise they are literals.
    A function that is passed to a method gets terms with their values, and must depend on nothing that changes.
    """

    def __init__(self, first_parameter: int | None = None) -> None:
        self._first_parameter = first_parameter
        #: False once the plan depends on the text of a parameter in a way that is not recorded here.
        self.is_reusable = True
        self._terms: list[Term] = []
        self._searches: list[_Search] = []
        self._variable_terms: set[int] = set()
        #: Each answer by the question, the number of the term, and the question's further arguments.
        self._answers: dict[tuple[Callable[..., Any], int, tuple[Hashable, ...]], Any] = {}
        #: The index of each parameter by the function that spells it and the numbers of that function's terms.
        self._parameters: dict[tuple[Callable[..., str], tuple[int, ...]], int] = {}

    @property
    def parameters(self) -> range:
        """The indexes of the parameters that stand for spelled strings."""
        assert self._first_parameter is not None
        return range(self._first_parameter, self._first_parameter + len(self._parameters))

    def hide(self, condition: Condition) -> Condition:
        """Return a parsed search whose terms have numbers in place of their values."""

        def hide_value(term: Term) -> Term:
            self._terms.append(term)
            return replace(term, value="", number=len(self._terms) - 1)

        return replace_terms(condition, hide_value)

    def hide_parameter(self, parameter: int, reading: Reading, parse: Callable[[str], Reading]) -> Condition:
        """Do what :meth:`hide` does for the text of a parameter. ``parse`` will read the texts of later searches."""
        first_term = len(self._terms)
        hidden = self.hide(reading[0])
        if self._first_parameter is not None:
            self._searches.append(_Search(parameter, parse, _outline(reading), first_term))
            self._variable_terms.update(range(first_term, len(self._terms)))
        return hidden

    def ask[Answer](self, term: Term, question: Callable[..., Answer], *arguments: Hashable) -> Answer:
        """Return the answer to a question about a term's value. The plan then serves only values with that answer."""
        answer = question(self._terms[term.number], *arguments)
        self._answers[question, term.number, arguments] = answer
        return answer

    def matches(self, term: Term, pattern: re.Pattern[str]) -> bool:
        """Ask whether a regular expression matches the whole value of a term."""
        return self.ask(term, _matches, pattern)

    def read(self, term: Term) -> str:
        """Return the value of a term. The plan then serves no other value."""
        return self.ask(term, get_value)

    def spell(self, spelling: Callable[..., str], *terms: Term) -> tree.StringLiteral | tree.ParameterNode:
        """Return the syntax of the string that a function makes of some terms."""
        numbers = tuple(term.number for term in terms)
        if self._variable_terms.isdisjoint(numbers):
            return tree.StringLiteral(spelling(*[self._terms[number] for number in numbers]))
        return tree.ParameterNode(self._parameters.setdefault((spelling, numbers), self.parameters.stop))

    def spell_other(self, texts: Mapping[int, str]) -> list[str] | None:
        """Return the values of :attr:`parameters` for other texts, or None if those need another plan.

        ``texts`` has the text of each search by the index of its parameter. Raises InvalidSearch.
        """
        terms = self._terms.copy()
        for search in self._searches:
            reading = search.parse(texts[search.parameter])
            if _outline(reading) != search.outline:
                return None
            for number, term in enumerate(list_terms(reading[0]), search.first_term):
                terms[number] = term
        if _find_repetitions(terms) != _find_repetitions(self._terms):
            return None  # The optimizer tests a repeated word only once.
        for (question, number, arguments), answer in self._answers.items():
            if number in self._variable_terms and question(terms[number], *arguments) != answer:
                return None
        return [spelling(*[terms[number] for number in numbers]) for spelling, numbers in self._parameters]


def get_value(term: Term) -> str:
    """Spell a term as it was written."""
    return term.value


def _matches(term: Term, pattern: re.Pattern[str]) -> bool:
    return pattern.fullmatch(term.value) is not None


def _find_repetitions(terms: list[Term]) -> list[int]:
    """Return for each term the number of the first one with its value: ``a b a`` gives 0, 1, 0."""
    first_numbers: dict[str, int] = {}
    return [first_numbers.setdefault(term.value, number) for number, term in enumerate(terms)]


def _outline(reading: Reading) -> Reading:
    """Return a parsed search without the values of its terms, and without their positions, which only errors show."""
    condition, notices = reading
    return replace_terms(condition, lambda term: replace(term, value="", position=0)), notices
