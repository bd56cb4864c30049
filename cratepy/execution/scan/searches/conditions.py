"""Works out once for a plan what its search has to test, and among which rows each ``knn_match`` looks.

A *flag* is the scan's Boolean column that stands for a MATCH or a ``knn_match``. The *candidates* of a ``knn_match``
are the rows that pass the conditions that are joined to it by AND, at any depth::

    a AND ((knn_match(…) AND b) OR c)        the candidates pass a AND b

Another ``knn_match`` and ``_score`` depend on the neighbours themselves, so they rule out no candidate.

A *text* is a MATCH predicate. A text or a ``knn_match`` is *required* if every row of the result has to satisfy it, and
its ``source`` is the name of its flag. A *mask* of conditions has the bit ``1 << index`` for each.
"""

from __future__ import annotations

from collections.abc import Set

from cratepy.execution.scan.index_scans import SCORE
from cratepy.execution.scan.programs import ScanProgram
from cratepy.model.plan.expressions import TRUE, Call, Column, Expression, conjuncts, disjuncts
from cratepy.model.plan.relations import NEAREST, Limit, Sort, TextMatch
from cratepy.model.plan.walk import child_expressions, column_ids, conjunction, disjunction
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.types.data_types import BOOLEAN


class SearchPlan:
    """What a search needs to know about its scan. A set of conditions is a mask, as in :class:`ScanProgram`."""

    def __init__(self, program: ScanProgram) -> None:
        scan = program.plan
        self._conditions = program.conditions
        self.columns = {column.id: column for column in scan.columns}
        matches = {match.source: match for match in scan.matches}
        #: The predicate of each flag, by the id of its column.
        self.flags = {column.id: matches[column.source] for column in scan.columns if column.source in matches}
        self.score_ids = {column.id for column in scan.columns if column.source == SCORE}
        #: The MATCH predicates, the required ones first.
        self.texts = sorted((m for m in scan.matches if m.kind != NEAREST), key=lambda match: not match.is_required)
        self.required_texts = sum(match.is_required for match in self.texts)
        self.nearest = [match for match in scan.matches if match.kind == NEAREST]

        # These columns are known only once the neighbours have been found.
        late_ids = self.score_ids | {key for key, match in self.flags.items() if match.kind == NEAREST}
        #: What each condition asks of the candidates, by the source of the ``knn_match``.
        self.candidates = {match.source: self._describe_candidates(match, late_ids) for match in self.nearest}
        #: The conditions that all candidates pass.
        self.before_nearest = 0
        #: The conditions that read only flags.
        self.of_flags = 0
        #: The conditions that a row passes if it matches any of the texts.
        self.of_any_text = 0
        #: True if a row that matches no text and is no neighbour cannot be in the result.
        self.needs_hit = self.required_texts > 0
        for index, condition in enumerate(program.conditions):
            ids, terms = column_ids(condition), disjuncts(condition)
            flags = [self.flags[term.id].source for term in terms if isinstance(term, Column) and term.id in self.flags]
            # Each test gives True or False, which the shift turns into this condition's bit or into 0.
            self.before_nearest |= ids.isdisjoint(late_ids) << index
            self.of_flags |= (ids <= self.flags.keys() and not may_fail(condition)) << index
            self.of_any_text |= all(match.source in flags for match in self.texts) << index
            # A condition that is only flags joined by OR fails for a row that no search has found.
            self.needs_hit |= len(flags) == len(terms)

        #: The operators above the scan, if they keep only its first rows in some order.
        self.order: tuple[Sort, Limit] | None = None
        match program.parents:
            case [Sort() as sort, Limit() as limit, *_] if not any(is_volatile(key.expression) for key in sort.keys):
                # The later keys are not computed for all rows, so an error of theirs could go unnoticed.
                if sort.keys and not any(may_fail(key.expression) for key in sort.keys[1:]):
                    self.order = sort, limit

    def _describe_candidates(self, match: TextMatch, late_ids: Set[int]) -> list[Expression]:
        flag_ids = {key for key, flagged in self.flags.items() if flagged is match}
        return [_relax(condition, flag_ids, late_ids, is_wanted=True) for condition in self._conditions]


def _relax(condition: Expression, flag_ids: Set[int], late_ids: Set[int], *, is_wanted: bool) -> Expression:
    """Return what a condition that has to equal ``is_wanted`` asks of the candidates of the flag in ``flag_ids``.

    The result reads none of ``late_ids``. Its parts keep their order, because one may guard the next against an error.

    A part that does read them is replaced by TRUE. With ``knn`` for the flag, ``knn AND b`` asks for b. ``(knn AND b)
    OR c`` also asks only for b, because the other branch does not use the neighbours.
    """
    if column_ids(condition).isdisjoint(late_ids):
        return condition if is_wanted else Call("op_not", (condition,), BOOLEAN)

    def has_flag(part: Expression) -> bool:
        return not column_ids(part).isdisjoint(flag_ids)

    def relax(part: Expression, *, is_wanted: bool = is_wanted) -> Expression:
        return _relax(part, flag_ids, late_ids, is_wanted=is_wanted)

    match condition:
        case Call("op_not", (operand,)):
            return relax(operand, is_wanted=not is_wanted)
        case Call("op_and") if is_wanted or has_flag(condition):
            # `NOT (knn_match(…) AND b)` excludes the nearest of the rows that pass b.
            return conjunction(
                [relax(part, is_wanted=is_wanted or not has_flag(part)) for part in conjuncts(condition)]
            )
        case Call("op_and"):
            # Here the AND has to be false, and `NOT (a AND b)` is `NOT a OR NOT b`.
            return disjunction(list(map(relax, conjuncts(condition))))
        case Call("op_or") if is_wanted:
            branches = disjuncts(condition)
            flagged = list(filter(has_flag, branches))
            return disjunction(list(map(relax, flagged or branches)))
        case Call("op_or"):
            # Likewise, `NOT (a OR b)` is `NOT a AND NOT b`.
            return conjunction(list(map(relax, disjuncts(condition))))
    # In any other expression, such as CASE, only the operands that contain the flag ask anything of its candidates.
    inner = [relax(part, is_wanted=True) for part in child_expressions(condition) if has_flag(part)]
    return disjunction(inner) if inner else TRUE
