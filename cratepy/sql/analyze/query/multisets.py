"""Plans INTERSECT ALL and EXCEPT ALL as a count of each row in each branch, which the nodes can compute partially.

A row is then repeated as often as the least of its counts says, or as the first count exceeds all others together.
"""

from __future__ import annotations

from cratepy.model.plan.expressions import Aggregate, Call, Column, Expression, Literal
from cratepy.model.plan.relations import (
    Aggregation,
    Filter,
    Item,
    OutputColumn,
    Project,
    ProjectSet,
    Relation,
    SetOperation,
    output_columns,
)
from cratepy.model.plan.walk import identity_items, reference
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.padded_strings import group_without_padding
from cratepy.types.data_types import BIGINT, BOOLEAN, INTEGER


def count_duplicates(context: Context, operation: SetOperation, *, is_all: bool) -> Relation:
    """Rewrite an INTERSECT or EXCEPT as a count of each operand's rows, with the same output columns.

    The ALL form needs that, and so does a ``bpchar``, which has to keep the spaces that it has in the first operand.
    """
    branch = OutputColumn(context.next_id(), "branch", INTEGER)
    numbers = [Literal(number, INTEGER) for number in range(len(operation.children))]
    branches = tuple(
        Project(child, (*identity_items(output_columns(child)), Item(context.next_id(), branch.name, number)))
        for child, number in zip(operation.children, numbers, strict=True)
    )
    rows = SetOperation(kind="union_all", children=branches, columns=(*operation.columns, branch))
    is_intersection = operation.kind == "intersect"
    tests = (
        [("op_=", number) for number in numbers] if is_intersection else [("op_=", numbers[0]), ("op_>", numbers[0])]
    )
    counts = tuple(
        Item(
            context.next_id(),
            "count",
            Aggregate("count", (), BIGINT, filter=Call(test, (reference(branch), number), BOOLEAN)),
        )
        for test, number in tests
    )
    found: tuple[Expression, ...] = tuple(Column(item.id, item.name, BIGINT) for item in counts)
    copies, start = Call("least" if is_intersection else "op_-", found, BIGINT), Literal(1, BIGINT)
    is_first = Call("op_=", (reference(branch), numbers[0]), BOOLEAN)
    groups = group_without_padding(
        context, Aggregation(rows, identity_items(operation.columns), counts), shown=is_first
    )
    if not is_all and not is_intersection:
        return Project(Filter(groups, Call("op_<", (found[1], start), BOOLEAN)), identity_items(operation.columns))
    kept = Filter(groups, Call("op_>=", (copies, start), BOOLEAN))
    if not is_all:
        return Project(kept, identity_items(operation.columns))
    repeated = ProjectSet(kept, (Item(context.next_id(), "copy", Call("generate_series", (start, copies), BIGINT)),))
    return Project(repeated, identity_items(operation.columns))
