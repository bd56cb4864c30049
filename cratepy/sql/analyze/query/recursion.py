"""Analyzes a query of WITH RECURSIVE, which has the form ``base UNION [ALL] step``.

The step reads the query's own columns, so their types and its own depend on each other. The columns start with the
types of the base, and the step is analyzed again with wider ones until its values fit: ``0`` and ``x + 0.25`` give
fractions. PostgreSQL refuses such a query instead.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.errors import Fault, InvalidRecursion, RelationUnknown, TypeMismatch, UnsupportedFeature
from cratepy.model.plan.expressions import Call, Cast, Column, Expression
from cratepy.model.plan.relations import OutputColumn, RecursiveQuery
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.operand_types import choose_operand_type
from cratepy.sql.analyze.query.queries import (
    QueryRelation,
    analyze_body,
    apply_limit,
    apply_order_by,
    cast_columns,
    projected_value,
)
from cratepy.sql.analyze.query.scope import NameTrace, Scope, WithBinding
from cratepy.sql.analyze.view_binding import walk_syntax
from cratepy.sql.parse import tree
from cratepy.types.data_types import CHARACTER_KINDS, DataType, TypeKind, innermost, unbounded

#: How often the step of a recursive query is analyzed with wider types. One column can widen another each time.
RECURSION_WIDENINGS_MAX: Final = 32


def names_itself(item: tree.WithItem, part: tree.QueryBody) -> bool:
    """Return True if a table in this part of a WITH query has the query's name."""
    return any(isinstance(node, tree.TableName) and node.parts == (item.name,) for node in walk_syntax(part))


def analyze_recursive_query(context: Context, binding: WithBinding) -> QueryRelation:
    """Analyze a set operation that names itself. Raise InvalidRecursion unless only its step does so, and once."""
    item, body = binding.item, binding.item.query.body
    assert isinstance(body, tree.SetNode)
    if body.kind != "union":
        raise InvalidRecursion(f"Recursive query '{item.name}' must have the form base UNION [ALL] step")
    try:
        base = analyze_body(context, body.left, parent=binding.parent, with_names=binding.names)
    except RelationUnknown as error:
        if f"'{item.name}'" in str(error) and names_itself(item, body.left):
            raise InvalidRecursion(f"Recursive query '{item.name}' can read itself only after its last UNION") from None
        raise
    names = [item.columns[at] if at < len(item.columns) else column.name for at, column in enumerate(base.columns)]
    step, types = _analyze_step(context, binding, body.right, base, names)
    columns = tuple(OutputColumn(context.next_id(), name, kind) for name, kind in zip(names, types, strict=True))
    relation = RecursiveQuery(
        name=item.name,
        base=cast_columns(context, base, types),
        step=cast_columns(context, step, types),
        columns=columns,
        is_distinct=not body.is_all,
    )
    result = QueryRelation(relation, columns)
    if item.query.order_by:
        result = apply_order_by(context, result, item.query.order_by)
    return apply_limit(context, result, item.query, Scope())


def _analyze_step(
    context: Context, binding: WithBinding, body: tree.QueryBody, base: QueryRelation, names: Sequence[str]
) -> tuple[QueryRelation, list[DataType]]:
    """Return the step, and the types that hold both its values and those of the base."""
    item, trace = binding.item, context.name_trace or NameTrace()
    relation_count, star_count = len(trace.relations), len(trace.stars)
    # The step may produce numbers with more digits than the base has.
    types = [unbounded(column.type) for column in base.columns]
    for _ in range(RECURSION_WIDENINGS_MAX):
        previous = WithBinding(item, binding.names, binding.parent, reference=tuple(zip(names, types, strict=True)))
        step = analyze_body(context, body, parent=binding.parent, with_names={**binding.names, item.name: previous})
        if len(step.columns) != len(types):
            raise UnsupportedFeature(
                "Number of output columns must be the same for all parts of a UNION", fault=Fault.WRONG_COLUMN_COUNT
            )
        values = [projected_value(step.relation, column) for column in step.columns]
        wider = [_widen(context, kind, value) for kind, value in zip(types, values, strict=True)]
        if wider == types:
            return step, types
        types = wider
        del trace.relations[relation_count:], trace.stars[star_count:]
    raise TypeMismatch(f"The types of recursive query '{item.name}' change with every step. Cast its first term")


def _widen(context: Context, kind: DataType, value: Expression) -> DataType:
    """Return the type of a column that has values of type ``kind``, and gets this one from the step."""
    if kind.is_integer and not value.type.is_integer and _is_rounded(value):
        return kind  # No fraction can be lost, and a wider type would change what `n / 3` gives.
    known, given = innermost(kind), innermost(value.type)
    if known.kind != TypeKind.UNDEFINED:
        is_text, gets_text = known.kind in CHARACTER_KINDS, given.kind in CHARACTER_KINDS
        if is_text != gets_text or (known.is_numeric and not given.is_numeric):
            return kind  # The value is converted, as by a cast.
    return unbounded(choose_operand_type(context, [Column(0, "", kind), value]))


def _is_rounded(value: Expression) -> bool:
    """Return True for the result of ``floor``, ``ceil``, or ``round`` or ``trunc`` without digits."""
    match value:
        case Cast(argument, is_implicit=True):  # PostgreSQL's rounding of an integer only makes it a double.
            return argument.type.is_integer or _is_rounded(argument)
        case Call(name, (_,)):
            return name.removeprefix("_postgres_") in ("floor", "ceil", "round", "trunc")
        case _:
            return False
