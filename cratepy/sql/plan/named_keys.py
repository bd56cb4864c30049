"""Finds the tables whose rows a query looks up by primary key, even if the key is given far from the scan.

A lookup by key has to see the latest writes. ``key_leaves`` turns most such scans into reads by key, and the tables of
the others have to be refreshed.

The plan is walked from the top down, with the set of its *fixed* columns. A column is fixed if only the rows are needed
in which it has one of the values that the statement supplies. A scan is a lookup if its whole key is fixed. In
``SELECT (SELECT name FROM t WHERE t.id = n) FROM unnest($1) n``, the statement supplies the values of ``n``. So
``t.id = n`` fixes ``t.id``, and ``t`` is found. With a table in place of ``unnest($1)``, nothing would be fixed.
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
        """Work out which columns of an operator's inputs are fixed, and visit those inputs.

        ``fixed`` has the ids of the fixed columns so far. ``outer`` has the columns of enclosing queries whose rows the
        statement bounds.
        """
        match step:
            case SeriesEvaluation():
                return
            case Scan():
                fixed = {*fixed, *_list_equated(step.filter, outer)}
                if names_whole_key(step, state, fixed):
                    found.add(step.table_uuid)
            case Filter():
                fixed = {*fixed, *_list_equated(step.predicate, outer)}
            case Project(items=items) | Aggregation(keys=items):
                # An output that only renames or casts an input column fixes that column.
                values = (strip_casts(item.expression) for item in items if item.id in fixed)
                fixed = {value.id for value in values if isinstance(value, Column)}
            case SetOperation() if fixed:
                # The branches of a UNION correspond by position.
                indexes = [index for index, column in enumerate(step.columns) if column.id in fixed]
                branches = map(output_columns, step.children)
                fixed = {columns[index].id for columns in branches for index in indexes}
            case Join():
                if passes_keys(step, estimates, to_left=True):
                    fixed = {*fixed, *_list_equated(step.condition, output_ids(step.right))}
                if passes_keys(step, estimates, to_left=False):
                    fixed = {*fixed, *_list_equated(step.condition, output_ids(step.left))}
            case Apply() if is_bounded(step.left, estimates):
                # The correlated subquery on the right runs for a bounded number of rows.
                outer = outer | output_ids(step.left)
        for child in children(step):
            visit(child, fixed, outer)

    visit(query, frozenset(), frozenset())
    return found


def passes_keys(join: Join, estimates: Estimates, *, to_left: bool) -> bool:
    """Return True if one side of a join supplies the keys of the other, which is the left one if ``to_left``.

    The supplying side must be an IN subquery, or have a bounded size.
    """
    kinds_that_drop_rows = DROPS_LEFT if to_left else DROPS_RIGHT
    if join.kind not in kinds_that_drop_rows:
        return False  # The rows without a partner are needed too, as on the left of a LEFT JOIN.
    if to_left and join.kind == "semi":
        return True
    supplier = join.right if to_left else join.left
    return is_bounded(supplier, estimates)


def is_bounded(relation: Relation, estimates: Estimates) -> bool:
    """Return True if the statement itself bounds the rows of a relation, however large the tables are."""
    match relation:
        case Aggregation(keys=()):
            return True  # Without GROUP BY there is one row.
        case Limit(count=Literal(value=int(count))) if count <= limits.NESTED_KEY_READS_MAX:
            return True
        case Limit(count=given) if given is not None and not isinstance(given, Literal):
            return True  # The value of `LIMIT $1` is not known yet, and is taken to be small.
        case MaterializedScan():
            return (estimates.rows(relation) or 0) <= limits.NESTED_KEY_READS_MAX
        case Scan() | SystemScan() | RecursiveQuery():
            return False
        case Apply():
            return is_bounded(relation.left, estimates)
        case _:
            # This includes the leaves that read no table, such as VALUES and `unnest`.
            return all(is_bounded(child, estimates) for child in reversed(children(relation)))


def _list_equated(condition: Expression | None, given: Set[int]) -> Iterator[int]:
    """Yield the ids of the other columns that a condition makes equal to an expression of the ``given`` columns.

    If ``n`` is given, ``a = n + 1 AND b = c AND d > n`` yields only ``a``.
    """
    if not given:
        return
    for term in conjuncts(condition):
        if not isinstance(term, Call) or term.function != "op_=":
            continue
        left, right = term.arguments
        for side, value in ((left, right), (right, left)):
            column = strip_casts(side)
            if not isinstance(column, Column) or column.id in given:
                continue
            read_ids = column_ids(value) | outer_column_ids(value)
            if read_ids <= given:
                yield column.id
