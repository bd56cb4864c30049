"""Recognizes the conditions that search columns for terms, for :mod:`word_filters` and :mod:`term_tests`.

Such a condition combines calls of ``_has_term`` with AND, OR and IS DISTINCT FROM TRUE, which is how a search says NOT.
Each of these depends only on whether its operands are true, so NULL can be treated like false. The comparisons of
:mod:`value_finders` may stand in place of terms.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from cratepy.execution.scan.indexes.interface import ScanRequest
from cratepy.execution.scan.indexes.value_finders import ValueFinder, make_value_finder
from cratepy.execution.scan.programs import ScanProgram
from cratepy.functions.analysis.field_comparisons import COMPARE_FIELD
from cratepy.functions.analysis.search_terms import HAS_TERM
from cratepy.functions.analysis.term_tests import can_match_values, get_term
from cratepy.model.plan.expressions import Call, Column, Expression, Literal
from cratepy.model.plan.walk import subexpressions
from cratepy.resources.work_budget import leave_event_loop
from cratepy.storage.read.term_search import TermFinder


class TermTest(msgspec.Struct, frozen=True):
    """Says that the column with this source has a term, or passes a comparison."""

    source: str
    finder: TermFinder | ValueFinder


class Combination(msgspec.Struct, frozen=True):
    """Combines conditions. The operator is ``and``, ``or`` or ``not``."""

    operator: str
    operands: tuple[TermCondition, ...]


#: None stands for any other expression.
TermCondition = TermTest | Combination | None
#: The finders of one scan, by what they look for.
_Finders = dict[tuple[str, object], TermFinder | ValueFinder]


def has_terms(request: ScanRequest) -> bool:
    """Return True if any condition of a scan has a term in it."""
    return bool(request.program.analyze(_find_conditions))


def list_term_conditions(request: ScanRequest) -> Mapping[int, TermCondition]:
    """Return the conditions of a scan that have a term in them, by their bits."""
    return request.remember(_translate_conditions) if has_terms(request) else {}


def _find_conditions(program: ScanProgram) -> dict[int, Expression]:
    return {
        1 << index: condition
        for index, condition in enumerate(program.conditions)
        if any(type(part) is Call and part.function in (HAS_TERM, COMPARE_FIELD) for part in subexpressions(condition))
    }


def _translate_conditions(request: ScanRequest) -> dict[int, TermCondition]:
    leave_event_loop()
    sources = {
        column.id: column.source
        for column in request.program.plan.columns
        if not column.source.startswith("_") and can_match_values(column.type)
    }
    finders: _Finders = {}
    conditions = request.program.analyze(_find_conditions)
    return {bit: _translate(condition, sources, finders) for bit, condition in conditions.items()}


def _translate(expression: Expression, sources: Mapping[int, str], finders: _Finders) -> TermCondition:
    """Translate one condition. Equal terms share a finder, so that they ask each filter once."""
    match expression:
        case Call("op_and" | "op_or" as name, operands):
            return Combination(name.removeprefix("op_"), tuple(_translate(part, sources, finders) for part in operands))
        case Call("op_is_distinct_from", (operand, Literal(value=True))):
            return Combination("not", (_translate(operand, sources, finders),))
        case Call(name, (Column() as column, Literal(value=str(text)), Literal(value=bool(has_wildcards)))) if (
            name == HAS_TERM and column.id in sources
        ):
            if (text, has_wildcards) not in finders:
                finders[text, has_wildcards] = TermFinder(get_term(text, has_wildcards))
            return TermTest(sources[column.id], finders[text, has_wildcards])
        case Call(name, (Column() as column, *constants)) if column.id in sources:
            if (finder := make_value_finder(expression)) is not None:
                return TermTest(sources[column.id], finders.setdefault((name, tuple(constants)), finder))
    return None
