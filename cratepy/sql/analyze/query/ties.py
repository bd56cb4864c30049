"""Plans FETCH … WITH TIES as a filter on ``rank()``: a row is kept unless the offset and the count precede it."""

from __future__ import annotations

import msgspec

from cratepy.errors import SQLParseError
from cratepy.functions import registry
from cratepy.model.plan.expressions import Branch, Call, Case, Cast, Column, Expression, Literal, Window
from cratepy.model.plan.relations import Filter, Item, Limit, Project, Relation, Sort, WindowCalculation, output_columns
from cratepy.model.plan.walk import identity_items
from cratepy.sql.analyze.context import Context
from cratepy.sql.parse import tree
from cratepy.types.data_types import BIGINT, BOOLEAN


def limit_with_ties(
    context: Context, relation: Relation, query: tree.Query, count: Expression | None, offset: Expression | None
) -> Relation:
    """Return the first ``count`` rows of the sorted relation after ``offset``, and all that tie with the last one."""
    if not query.order_by:
        raise SQLParseError("WITH TIES cannot be specified without ORDER BY clause")
    if count is None:
        raise SQLParseError("row count cannot be null in FETCH FIRST ... WITH TIES clause")
    ordered = relation.child if isinstance(relation, Project) else relation
    assert isinstance(ordered, Sort)
    kind, zero = registry.resolve_window("rank", ()).result_type, Literal(0, BIGINT)
    rank = Item(context.next_id(), "rank", Window("rank", (), kind, order_by=ordered.keys))
    place: Expression = Cast(Column(rank.id, rank.name, kind), BIGINT, is_implicit=True)
    if offset is not None:
        place = Call("op_-", (place, Call("greatest", (offset, zero), BIGINT)), BIGINT)
    is_kept = Call("op_<=", (place, Call("coalesce", (count, place), BIGINT)), BOOLEAN)
    kept = Sort(Filter(WindowCalculation(ordered.child, (rank,)), is_kept), ordered.keys)
    # A count of 0 gives no rows even if the offset ends among ties, and the Limit refuses a negative one.
    limit = Case((Branch(Call("op_<=", (count, zero), BOOLEAN), count),), Literal(None, BIGINT), BIGINT)
    if isinstance(relation, Project):
        return msgspec.structs.replace(relation, child=Limit(kept, limit, offset))
    return Project(Limit(kept, limit, offset), identity_items(output_columns(relation)))
