"""Finds the strings that a scan's filter demands of keys without sub-columns, such as those of an IGNORED object.

Such a key has no statistics, but the filters of blocks know the strings of the whole object.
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
    """Return groups of tests of one object column. A row that passes the scan's filter passes a test of each group."""
    sources = {one.id: one.source for one in scan.columns if one.type.kind is TypeKind.OBJECT}
    if not sources:
        return []
    groups = (_list_alternatives(part, sources) for part in required_parts(restrictions_of(scan)))
    return [group for group in groups if group and len({test.source for test in group}) == 1]


def build_member_ranges(groups: list[list[MemberTest]], context: StatementContext) -> tuple[ColumnRange, ...]:
    """Return a range for each group whose constants only strings of the object can equal."""
    ranges = []
    for group in groups:
        members: list[tuple[str, str]] = []
        for test in group:
            values = evaluate_values(test.term, context)
            if not values or not all(isinstance(value, str) and not _MAY_BE_NO_STRING(value) for value in values):
                break
            members += [(test.key, value) for value in values]
        else:
            ranges.append(ColumnRange(group[0].source, members=tuple(members)))
    return tuple(ranges)


def _list_alternatives(restriction: Restriction, sources: dict[int, str]) -> list[MemberTest] | None:
    """Return tests of which one holds wherever the restriction does, or None."""
    if isinstance(restriction, AllOf):
        return None
    if isinstance(restriction, Term):
        return None if (test := _describe_test(restriction, sources)) is None else [test]
    found: list[MemberTest] = []
    for part in restriction.parts:
        if (tests := _list_alternatives(part, sources)) is None:
            return None
        found += tests
    return found


def _describe_test(term: Term, sources: dict[int, str]) -> MemberTest | None:
    operand, keys = term.operand, list[str]()
    if not term.is_equality or operand.type != TEXT:
        return None
    while isinstance(operand, Cast) and operand.argument.type in (TEXT, ANY_JSON, UNDEFINED):
        if operand.type not in (TEXT, ANY_JSON):
            return None
        operand = operand.argument
    while isinstance(operand, Call) and operand.function == "subscript":
        operand, key = operand.arguments[:2]
        if not (isinstance(key, Literal) and isinstance(key.value, str)):
            return None
        keys.insert(0, key.value)
    if not (keys and isinstance(operand, Column) and operand.id in sources):
        return None
    return MemberTest(sources[operand.id], subcolumn_path(sources[operand.id], *keys), term)
