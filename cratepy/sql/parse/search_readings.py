"""Chooses between the basic reading of a search and the one with the forms of other search boxes.

See docs/architecture/search.md#finding-every-field.

``search_record`` prefers the latter. Programs rely on what ``search`` finds, also in a DELETE, so it prefers the former
and only learns more names of fields. Neither refuses a text that is valid in the basic syntax.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Final

from cratepy.errors import InvalidSearch
from cratepy.sql.parse.search_dialects import DialectParser, FieldNames
from cratepy.sql.parse.search_hints import find_hint
from cratepy.sql.parse.search_syntax import ORDERINGS, AnyOf, Condition, Not, Term, mark_terms, parse_search

_READ_AS_TEXT: Final = (
    "search reads the forms of other search boxes as text. Use search_record for them, or write a OR b, a AND NOT b, "
    '"a phrase", field:value, field:(a OR b) or field:*'
)

#: A parsed search and its notices.
Reading = tuple[Condition, list[str]]


def read_search(text: str, fields: FieldNames, *, is_record: bool, is_stored: bool) -> Reading:
    """Parse the text of ``search_record`` or ``search``. Raises InvalidSearch."""
    try:
        parser = DialectParser(text, fields, is_stored=is_stored, is_sentence=not is_record)
        condition = parser.parse()
        if is_record and parser.has_adjacent_words:
            parser = DialectParser(text, fields, is_stored=is_stored, is_sentence=True)
            condition = parser.parse()
    except InvalidSearch as error:
        return read_despite(error, text, fields, is_stored=is_stored)
    if is_record or parser.has_further_operator:
        return condition, parser.notices
    try:
        basic = parse_search(text, fields.declared, is_stored=is_stored)
    except InvalidSearch:
        return condition, parser.notices
    return _extend_basic_reading(basic, condition, parser, fields)


def _extend_basic_reading(basic: Condition, full: Condition, parser: DialectParser, fields: FieldNames) -> Reading:
    """Return the basic reading with the further fields that the full one knows, and a notice if they still differ.

    ``level:error`` is only a word in the basic syntax, and now finds that level too. ``a or b`` stays three words.
    """
    tests = {term: test for term in list_terms(basic) if (test := parser.get_field_test(term)) is not None}
    kept = replace_terms(basic, lambda term: _add_field_test(term, tests[term], fields) if term in tests else term)
    if replace_terms(basic, lambda term: tests.get(term, term)) == full:
        return kept, parser.notices
    hints = (
        find_hint(term.value, is_value=term.field is not None, is_bound=term.operator in ORDERINGS)
        for term in list_terms(basic)
        if not term.is_quoted
    )
    return kept, [_READ_AS_TEXT, *filter(None, hints)]


def read_despite(error: InvalidSearch, text: str, fields: FieldNames, *, is_stored: bool) -> Reading:
    """Return the basic reading of a text, with the mistake in the other as a notice. Raises that if there is none."""
    try:
        return parse_search(text, fields.declared, is_stored=is_stored), [f"{error.message}. It is searched as text"]
    except InvalidSearch:
        raise error from None


def _add_field_test(word: Term, test: Condition, fields: FieldNames) -> Condition:
    """Return a condition that finds a word like ``level:error`` as text, and as the test of a field."""
    terms = [mark_terms(term, is_tentative=True) for term in list_terms(test) if term.field is not None]
    if isinstance(test, Term) and test.operator == ":" and fields.is_searched_message(test.field or ""):
        return test  # A line with "msg:late" has the word "late", which its index can find.
    return AnyOf((*terms, replace(word, unknown_field=None))) if terms else word


def list_terms(condition: Condition) -> Iterator[Term]:
    """Yield the terms of a condition from left to right."""
    if isinstance(condition, Term):
        yield condition
    else:
        for operand in (condition.operand,) if isinstance(condition, Not) else condition.operands:
            yield from list_terms(operand)


def replace_terms(condition: Condition, change: Callable[[Term], Condition]) -> Condition:
    """Return a condition with what ``change`` makes of each term, which it gets from left to right."""
    if isinstance(condition, Term):
        return change(condition)
    if isinstance(condition, Not):
        return Not(replace_terms(condition.operand, change))
    return type(condition)(tuple(replace_terms(operand, change) for operand in condition.operands))
