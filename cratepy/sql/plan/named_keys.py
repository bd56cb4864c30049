"""Finds the scans whose rows a query names by key, however far from the scan it does so.

``key_leaves`` turns most of them into reads by key. The tables of the others have to be refreshed, as for
``SELECT (SELECT name FROM t WHERE t.id = n) FROM unnest($1) n``. A column is *fixed* if only the rows are needed in
which it has one of the values that the statement supplies.
"""

from __future__ import annotations

from collections.abc import Iterator, Set

from cratepy import limits
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Call, Column, Expression, Literal, conjuncts, strip_casts
from cratepy.model.plan.relations import (
    DROPS_LEFT,
    DROPS_RIGHT,
    Aggregation,
    Apply,
    Filter,
    Join,
    Limit,
    MaterializedScan,
    Project,
    RecursiveQuery,
    Relation,
    Scan,
    SeriesEvaluation,
    SetOperation,
    SystemScan,
    children,
    output_columns,
)
from cratepy.model.plan.walk import column_ids, outer_column_ids, output_ids
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.direct_reads import names_whole_key


def find_named_tables(query: Relation, state: ClusterState, estimates: Estimates) -> set[str]:
    """Return the uuids of the tables that a query scans for rows whose whole key is fixed."""
    found: set[str] = set()

    def visit(step: Relation, fixed: Set[int], outer: Set[int]) -> None:
        """``outer`` has the columns of enclosing queries whose rows the statement bounds."""
        match step:
            case SeriesEvaluation():
                return
            case Scan():
                if names_whole_key(step, state, {*fixed, *_list_equated(step.filter, outer)}):
                    found.add(step.table_uuid)
            case Filter():
                fixed = {*fixed, *_list_equated(step.predicate, outer)}
            case Project(items=items) | Aggregation(keys=items):
                values = (strip_casts(item.expression) for item in items if item.id in fixed)
                fixed = {value.id for value in values if isinstance(value, Column)}
            case SetOperation() if fixed:
                places = [place for place, column in enumerate(step.columns) if column.id in fixed]
                fixed = {columns[place].id for columns in map(output_columns, step.children) for place in places}
            case Join():
                for side, to_left in ((step.right, True), (step.left, False)):
                    if passes_keys(step, estimates, to_left=to_left):
                        fixed = {*fixed, *_list_equated(step.condition, output_ids(side))}
            case Apply() if is_bounded(step.left, estimates):
                outer = outer | output_ids(step.left)
        for child in children(step):
            visit(child, fixed, outer)

    visit(query, frozenset(), frozenset())
    return found


def passes_keys(join: Join, estimates: Estimates, *, to_left: bool) -> bool:
    """Return True if a join names rows of one side, because the other is an IN subquery or has a bounded size."""
    if join.kind not in (DROPS_LEFT if to_left else DROPS_RIGHT):
        return False
    return (to_left and join.kind == "semi") or is_bounded(join.right if to_left else join.left, estimates)


def is_bounded(relation: Relation, estimates: Estimates) -> bool:
    """Return True if the statement itself bounds the rows of a relation, however large the tables are."""
    match relation:
        case Aggregation(keys=()):
            return True
        case Limit(count=Literal(value=int(count))) if count <= limits.NESTED_KEY_READS_MAX:
            return True
        case Limit(count=given) if given is not None and not isinstance(given, Literal):
            return True
        case MaterializedScan():
            return (estimates.rows(relation) or 0) <= limits.NESTED_KEY_READS_MAX
        case Scan() | SystemScan() | RecursiveQuery():
            return False
        case Apply():
            return is_bounded(relation.left, estimates)
        case _:
            return all(is_bounded(child, estimates) for child in reversed(children(relation)))


def _list_equated(condition: Expression | None, given: Set[int]) -> Iterator[int]:
    """Yield the ids of the other columns that a condition makes equal to an expression of the ``given`` columns."""
    for term in conjuncts(condition) if given else ():
        if isinstance(term, Call) and term.function == "op_=":
            for column, value in (term.arguments, term.arguments[::-1]):
                column = strip_casts(column)
                if isinstance(column, Column) and column.id not in given:
                    yield from [column.id] if column_ids(value) | outer_column_ids(value) <= given else ()
