"""Finds the equalities by which one input of a query restricts another, and follows their sides down to the leaves.

In ``a LEFT JOIN (SELECT k, count(*) FROM b GROUP BY k) g ON g.k = a.id``, only those rows of ``b`` are needed whose
``k`` is an ``id`` of ``a``. ``list_links`` finds the equality, ``find_scans`` follows ``g.k`` to the scan of ``b``, and
``list_sources`` follows ``a.id``.

A ``Barrier`` separates a view from its reader, whose expressions must not see the rows that the view hides. An
``Apply`` evaluates a correlated subquery, in which an *outer* column is one of the enclosing query. ``frozenset() < ids
<= others`` says that there is at least one id, and that all are among the others.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from cratepy.functions.scalar.comparison_keys import has_several_forms
from cratepy.model.plan.expressions import Call, Column, Expression, Window, conjuncts
from cratepy.model.plan.relations import (
    ASOF,
    DROPS_LEFT,
    DROPS_RIGHT,
    Aggregation,
    Apply,
    Barrier,
    Filter,
    Join,
    Limit,
    Project,
    ProjectSet,
    RecursiveQuery,
    Relation,
    Scan,
    SeriesEvaluation,
    SetOperation,
    Sort,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import column_ids, count_nodes, outer_column_ids, output_ids, reference, substitute
from cratepy.plan_analysis.key_columns import needs_whole_groups
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.decorrelation import localize_outer_columns

#: An expression is not followed any further once projections have made it this large.
TRACED_NODES_MAX: Final = 256
#: For each kind of join, the inputs that it never replaces by NULLs.
_PRESERVED_SIDES: Final[dict[str, tuple[int, ...]]] = {
    "inner": (0, 1), "cross": (0, 1), "left": (0,), "semi": (0,), "anti": (0,), ASOF: (0,), "right": (1,), "full": (),
}  # fmt: skip

#: The indexes of the children that lead from the root of a tree to one of its operators.
Path = tuple[int, ...]


class Operand(NamedTuple):
    """An expression over the rows of one operator of a tree."""

    path: Path
    rows: Relation
    expression: Expression


class Link(NamedTuple):
    """Says that a query needs a row of ``key`` only if its expression equals that of some row of ``value``."""

    key: Operand
    value: Operand
    #: True for IS NOT DISTINCT FROM.
    matches_null: bool = False


def walk_paths(relation: Relation, path: Path = ()) -> Iterator[tuple[Path, Relation]]:
    """Yield the operators of a tree with their paths, parents first, but nothing within a recursion or PromQL."""
    yield path, relation
    if not isinstance(relation, RecursiveQuery | SeriesEvaluation):
        for index, child in enumerate(children(relation)):
            yield from walk_paths(child, (*path, index))


def replace_at(relation: Relation, path: Path, replacement: Relation) -> Relation:
    """Return the tree with another operator at this path."""
    if not path:
        return replacement
    inputs = list(children(relation))
    inputs[path[0]] = replace_at(inputs[path[0]], path[1:], replacement)
    return with_children(relation, inputs)


def list_links(relation: Relation) -> Iterator[Link]:
    """Yield the links of all joins and correlated subqueries of a tree."""
    for path, step in walk_paths(relation):
        if isinstance(step, Join):
            yield from list_join_links(step, path, to_left=False)
            yield from list_join_links(step, path, to_left=True)
        elif isinstance(step, Apply):
            yield from _list_subquery_links(step, path)


def list_join_links(join: Join, path: Path = (), *, to_left: bool) -> Iterator[Link]:
    """Yield the links by which the other side of a join restricts its left or its right side."""
    if join.kind not in (DROPS_LEFT if to_left else DROPS_RIGHT):
        return
    keyed, other = (join.left, join.right) if to_left else (join.right, join.left)
    keyed_index, other_index = (0, 1) if to_left else (1, 0)
    keyed_ids, other_ids = output_ids(keyed), output_ids(other)
    for key, value, matches_null in _list_equalities(join.condition):
        if column_ids(key) <= keyed_ids and column_ids(value) <= other_ids and not outer_column_ids(value):
            yield Link(
                Operand((*path, keyed_index), keyed, key),
                Operand((*path, other_index), other, value),
                matches_null,
            )


def _list_subquery_links(apply: Apply, path: Path) -> Iterator[Link]:
    """Yield a link for each filter in a subquery that compares its rows with the outer row."""
    outer = output_ids(apply.left)
    for inner_path, step in walk_paths(apply.right, (*path, 1)):
        if isinstance(step, Filter):
            for key, value, matches_null in _list_equalities(step.predicate):
                if not column_ids(value) and frozenset() < outer_column_ids(value) <= outer:
                    source = Operand((*path, 0), apply.left, localize_outer_columns(value, outer))
                    yield Link(Operand((*inner_path, 0), step.child, key), source, matches_null)


def _list_equalities(condition: Expression | None) -> Iterator[tuple[Expression, Expression, bool]]:
    """Yield each side of an equality that may be a key, with the other side and ``Link.matches_null``."""
    for term in conjuncts(condition):
        if isinstance(term, Call) and term.function in ("op_=", "op_is_not_distinct_from") and not is_volatile(term):
            for key, value in (term.arguments, term.arguments[::-1]):
                if column_ids(key) and not outer_column_ids(key):
                    yield key, value, term.function != "op_="


def find_scans(key: Operand, above: tuple[Relation, ...] = ()) -> Iterator[tuple[Path, Scan, Expression]]:
    """Yield the scans in which a condition on the key may be tested instead, each with the key in its own columns.

    They may be below the barrier of a view, so the caller must not give them a condition that can fail. ``above`` has
    the operators that the condition has passed.
    """
    if isinstance(key.rows, Scan):
        yield key.path, key.rows, key.expression
    if isinstance(key.rows, SetOperation) and needs_whole_groups(above):
        return  # Only some of its branches might get the condition.
    for below in _list_inputs(key, _find_filterable_inputs(key)):
        yield from find_scans(below, (*above, key.rows))


def list_sources(link: Link) -> Iterator[Operand]:
    """Yield the operators that have at least all values of a link, from the top down.

    None is below a barrier: which rows of another table are read must not depend on the rows that a view hides.
    """
    value: Operand | None = link.value
    while value is not None:
        yield value
        match value.rows:
            case Barrier() | SetOperation():
                return
            case Limit() | WindowCalculation():
                indexes: tuple[int, ...] = (0,)
            case Join() if isinstance(value.expression, Column) and not link.matches_null:
                indexes = (0, 1)  # An outer join adds only NULLs, which equal nothing.
            case _:
                indexes = _find_filterable_inputs(value)
        value = next(_list_inputs(value, indexes), None)


def _find_filterable_inputs(key: Operand) -> tuple[int, ...]:
    """Return the inputs that can lose the rows with one value of the key, without an effect on rows with another."""
    match key.rows:
        case Filter() | Sort() | Barrier() | Project() | ProjectSet() | Apply():
            return (0,)
        case Join(kind=kind):
            return _PRESERVED_SIDES[kind]
        case SetOperation(kind="union_all", children=branches):
            return tuple(range(len(branches)))
        # A grouping or a window can lose whole groups, so the key may read only the columns that define those. Types
        # whose equal values have several forms, such as 0.0 and -0.0, are left out: a filter could split a group.
        case Aggregation(keys=items):
            groups = [{item.id for item in items if not has_several_forms(item.expression.type)}]
        case WindowCalculation(items=items):
            partitions = (item.expression.partition_by for item in items if isinstance(item.expression, Window))
            groups = [
                {part.id for part in parts if isinstance(part, Column) and not has_several_forms(part.type)}
                for parts in partitions
            ]
        case _:
            return ()
    return (0,) if all(column_ids(key.expression) <= ids for ids in groups) else ()


def _list_inputs(operand: Operand, indexes: tuple[int, ...]) -> Iterator[Operand]:
    """Yield the operand in the columns of each of these inputs of its operator, if that input has them all."""
    for index in indexes:
        child, expression = children(operand.rows)[index], operand.expression
        match operand.rows:
            case Project(items=items) | Aggregation(keys=items):
                expression = substitute(expression, {item.id: item.expression for item in items})
            case SetOperation(columns=columns):
                pairs = zip(columns, output_columns(child), strict=True)
                expression = substitute(expression, {column.id: reference(source) for column, source in pairs})
        if count_nodes(expression, up_to=TRACED_NODES_MAX) >= TRACED_NODES_MAX:
            continue
        reads_only_child = frozenset() < column_ids(expression) <= output_ids(child)
        if reads_only_child and not is_volatile(expression) and not outer_column_ids(expression):
            yield Operand((*operand.path, index), child, expression)
