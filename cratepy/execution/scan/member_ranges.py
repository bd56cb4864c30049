"""Finds the strings that a scan's filter requires of keys without sub-columns, such as those of an IGNORED object.

Such a key has no statistics, but the filters of blocks know the strings of the whole object. For
``attributes['user'] = 'ann'``, a block is therefore skipped if none of its objects has the string ``"ann"`` anywhere.
That does not work for ``attributes['user'] = '12'``, which the number 12 passes too.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.plan.expressions import Call, Cast, Column, Literal
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Scan
from cratepy.plan_analysis.bounds import evaluate_values
from cratepy.plan_analysis.restrictions import AllOf, Restriction, Term, required_parts, restrictions_of
from cratepy.storage.operations import ColumnRange
from cratepy.types.data_types import ANY_JSON, TEXT, UNDEFINED, TypeKind

#: A number, a boolean, an array or an object may read as such a text, although the object has no such string.
_MAY_BE_NO_STRING: Final = re.compile(
    r"[\[{].*|[-+]?(?:[0-9.]+(?:e[-+]?[0-9]+)?|inf(?:inity)?|nan)|t|f|true|false|null", re.IGNORECASE | re.DOTALL
).fullmatch


class MemberTest(NamedTuple):
    """An equality of a key's text with constants."""

    #: The source of the object column, and the key's name as a sub-column.
    source: str
    key: str
    term: Term


def find_member_tests(scan: Scan) -> list[list[MemberTest]]:
    """Return groups of tests of one object column. A row that passes the scan's filter passes a test of each group.

    ``(o['a'] = 'x' OR o['b'] = 'y') AND o['c'] = 'z'`` has a group of two tests and a group of one.
    """
    object_sources = {column.id: column.source for column in scan.columns if column.type.kind is TypeKind.OBJECT}
    if not object_sources:
        return []
    groups = []
    for restriction in required_parts(restrictions_of(scan)):
        tests = _list_alternatives(restriction, object_sources)
        # Each object column has a filter of its own, so an OR across two of them rules out nothing.
        if tests and len({test.source for test in tests}) == 1:
            groups.append(tests)
    return groups


def build_member_ranges(groups: list[list[MemberTest]], context: StatementContext) -> tuple[ColumnRange, ...]:
    """Return a range for each group whose constants only strings of the object can equal."""
    ranges = [_build_range(tests, context) for tests in groups]
    return tuple([wanted for wanted in ranges if wanted is not None])


def _build_range(tests: list[MemberTest], context: StatementContext) -> ColumnRange | None:
    members: list[tuple[str, str]] = []
    for test in tests:
        values = evaluate_values(test.term, context)
        if not values or not all(isinstance(value, str) and not _MAY_BE_NO_STRING(value) for value in values):
            return None
        members += [(test.key, value) for value in values]
    return ColumnRange(tests[0].source, members=tuple(members))


def _list_alternatives(restriction: Restriction, object_sources: dict[int, str]) -> list[MemberTest] | None:
    """Return tests of which one holds wherever the restriction does, or None."""
    if isinstance(restriction, AllOf):
        return None  # An AND inside an OR is rare, and is not taken apart.
    if isinstance(restriction, Term):
        test = _describe_test(restriction, object_sources)
        return None if test is None else [test]
    alternatives: list[MemberTest] = []
    for part in restriction.parts:
        tests = _list_alternatives(part, object_sources)
        if tests is None:
            return None  # In `o['a'] = 'x' OR n = 7`, a row can pass without the string.
        alternatives += tests
    return alternatives


def _describe_test(term: Term, object_sources: dict[int, str]) -> MemberTest | None:
    """Return the test for a term such as ``o['a']['b']::text = 'x'``, or None if it has another form."""
    operand = term.operand
    if not term.is_equality or operand.type != TEXT:
        return None
    while isinstance(operand, Cast) and operand.argument.type in (TEXT, ANY_JSON, UNDEFINED):
        if operand.type not in (TEXT, ANY_JSON):
            return None  # A cast to varchar(2) changes the string.
        operand = operand.argument
    # The last key is the outermost subscript.
    keys: list[str] = []
    while isinstance(operand, Call) and operand.function == "subscript":
        operand, key = operand.arguments[:2]
        if not (isinstance(key, Literal) and isinstance(key.value, str)):
            return None
        keys.insert(0, key.value)
    if not (keys and isinstance(operand, Column) and operand.id in object_sources):
        return None
    source = object_sources[operand.id]
    return MemberTest(source, subcolumn_path(source, *keys), term)
