"""Traverses and rewrites expressions and operator trees. The analyzer, the planner and the engine all use it.

These pure helpers list children, rebuild nodes, substitute columns and find the columns that an expression uses. A
rewrite returns the same object for anything that does not change, so it is cheap to check whether a rule did anything.
During a compilation, every step is charged to its budget.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from operator import is_
from typing import Final, assert_never

import msgspec

from cratepy.model.plan.expressions import (
    FALSE,
    TRUE,
    Aggregate,
    Branch,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    InList,
    Literal,
    OuterColumn,
    Parameter,
    SortKey,
    SubqueryValue,
    Window,
    operands,
)
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    ExchangeInput,
    Filter,
    Item,
    Join,
    KeyRead,
    Limit,
    OutputColumn,
    Project,
    ProjectSet,
    RecursiveQuery,
    RecursiveReference,
    Relation,
    RowCount,
    Scan,
    ScanColumn,
    SeriesEvaluation,
    SeriesInput,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    TextMatch,
    Values,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.resources.work_budget import spend_steps
from cratepy.types.data_types import BOOLEAN, UNDEFINED, DataType

ExpressionMap = Callable[[Expression], Expression]
_LITERALS: Final = frozenset({Literal})
_LEAVES: Final = frozenset({Literal, Column, OuterColumn, Parameter, SubqueryValue})
_ROW_DEPENDENT: Final = frozenset({Column, OuterColumn, Aggregate, Window})


# --- expressions -----------------------------------------------------------------------------------------------------


def _are_same(old: Iterable[object], new: Iterable[object]) -> bool:
    """Return True if two sequences of equal length hold the identical objects in the same order."""
    return all(map(is_, old, new))


def child_expressions(expression: Expression) -> tuple[Expression, ...]:
    """Return the direct children of an expression in written order, and charge them to the compile budget.

    The items of an IN list of literals are omitted: no rule changes them, and there may be thousands.
    """
    if type(expression) in _LEAVES:
        return ()
    found = expression.arguments if type(expression) is Call else _list_children(expression)
    spend_steps(len(found))
    return found


def _list_children(expression: Expression) -> tuple[Expression, ...]:
    """Return the direct children of any kind of expression, without charging the compile budget.

    The items of an IN list of literals are omitted.
    """
    match expression:
        case Cast():  # This is the most frequent, and each pattern that does not match takes time.
            return (expression.argument,)
        case Literal() | Column() | OuterColumn() | Parameter() | SubqueryValue():
            return ()
        case Call():
            return expression.arguments
        case Case():
            branches = tuple(part for branch in expression.branches for part in (branch.condition, branch.value))
            return (*branches, expression.default)
        case InList():
            if _LITERALS.issuperset(map(type, expression.items)):
                return (expression.operand,)
            return (expression.operand, *expression.items)
        case Aggregate():
            condition = () if expression.filter is None else (expression.filter,)
            return (*expression.arguments, *condition, *(key.expression for key in expression.order_by))
        case Window():
            condition = () if expression.filter is None else (expression.filter,)
            order = tuple(key.expression for key in expression.order_by)
            return (*expression.arguments, *condition, *expression.partition_by, *order, *_frame_offsets(expression))
        case _:
            assert_never(expression)


def _frame_offsets(window: Window) -> tuple[Expression, ...]:
    """Return the offset expressions of a window's frame bounds."""
    if window.frame is None:
        return ()
    return tuple(b.offset for b in (window.frame.start, window.frame.end) if b.offset is not None)


def map_child_expressions(expression: Expression, change: ExpressionMap) -> Expression:
    """Apply ``change`` to each direct child of an expression. Return the same object if no child changes.

    The items of an IN list of literals are skipped.
    """
    if type(expression) in _LEAVES:
        return expression
    before = child_expressions(expression)
    after = tuple([change(part) for part in before])
    if all(map(is_, before, after)):
        return expression
    match expression:
        case Literal() | Column() | OuterColumn() | Parameter() | SubqueryValue():
            return expression
        case Call():
            return msgspec.structs.replace(expression, arguments=after)
        case Cast():
            return msgspec.structs.replace(expression, argument=after[0])
        case Case():
            branches = tuple(Branch(after[i], after[i + 1]) for i in range(0, len(after) - 1, 2))
            return msgspec.structs.replace(expression, branches=branches, default=after[-1])
        case InList():
            return msgspec.structs.replace(expression, operand=after[0], items=after[1:] or expression.items)
        case Aggregate():
            return _rebuild_aggregate(expression, list(after))
        case Window():
            return _rebuild_window(expression, list(after))
        case _:
            assert_never(expression)


def _rebuild_aggregate(aggregate: Aggregate, after: list[Expression]) -> Aggregate:
    """Return the aggregate with new children, given in the order of :func:`child_expressions`."""
    arguments = tuple(after.pop(0) for _ in aggregate.arguments)
    condition = None if aggregate.filter is None else after.pop(0)
    order = tuple(msgspec.structs.replace(key, expression=after.pop(0)) for key in aggregate.order_by)
    return msgspec.structs.replace(aggregate, arguments=arguments, filter=condition, order_by=order)


def _rebuild_window(window: Window, after: list[Expression]) -> Window:
    """Return the window function with new children, given in the order of :func:`child_expressions`."""
    arguments = tuple(after.pop(0) for _ in window.arguments)
    condition = None if window.filter is None else after.pop(0)
    partition = tuple(after.pop(0) for _ in window.partition_by)
    order = tuple(msgspec.structs.replace(key, expression=after.pop(0)) for key in window.order_by)
    frame = window.frame
    if frame is not None:
        start, end = (
            bound if bound.offset is None else msgspec.structs.replace(bound, offset=after.pop(0))
            for bound in (frame.start, frame.end)
        )
        frame = msgspec.structs.replace(frame, start=start, end=end)
    return msgspec.structs.replace(
        window, arguments=arguments, filter=condition, partition_by=partition, order_by=order, frame=frame
    )


def transform(expression: Expression, change: ExpressionMap) -> Expression:
    """Rewrite an expression bottom-up by applying ``change`` to each node.

    The items of an IN list of literals are skipped.
    """
    if type(expression) in _LEAVES:
        return change(expression)
    return change(map_child_expressions(expression, lambda part: transform(part, change)))


def replace_subexpressions(expression: Expression, replace: Callable[[Expression], Expression | None]) -> Expression:
    """Rewrite an expression top-down. ``replace`` returns the replacement of a node, or None to descend into it."""
    return _Replacer(replace).visit(expression)


class _Replacer:
    """Applies ``replace`` recursively.

    A nested function would refer to itself. That cycle would keep what ``replace`` holds, such as the parameters of a
    bulk request, until the next garbage collection.
    """

    __slots__ = ("_replace",)

    def __init__(self, replace: Callable[[Expression], Expression | None]) -> None:
        self._replace = replace

    def visit(self, node: Expression) -> Expression:
        replacement = self._replace(node)
        return map_child_expressions(node, self.visit) if replacement is None else replacement


def subexpressions(expression: Expression) -> Iterator[Expression]:
    """Yield the expression and all expressions nested in it, in pre-order.

    The items of an IN list of literals are omitted, as in :func:`child_expressions`.
    """
    stack = [expression]
    while stack:
        node = stack.pop()
        yield node
        if type(node) not in _LEAVES:
            stack += child_expressions(node)[::-1]


def count_nodes(expression: Expression, *, up_to: float = math.inf) -> int:
    """Count the nodes of the expression, the literals of IN lists included, but stop once there are ``up_to``."""
    count = 0
    for node in subexpressions(expression):
        count += 1 + (len(node.items) if isinstance(node, InList) and len(child_expressions(node)) == 1 else 0)
        if count >= up_to:
            break
    return count


def depth_of(expression: Expression) -> int:
    """Return the number of levels of the expression. A column has one."""
    level, depth = [expression], 0
    while level:
        level, depth = [part for node in level for part in child_expressions(node)], depth + 1
    return depth


def column_ids(*expressions: Expression) -> frozenset[int]:
    """Return the ids of the columns that the expressions refer to, excluding those of an outer query."""
    nodes = [
        n
        for expression in expressions
        for n in ((expression,) if type(expression) is Column else subexpressions(expression))
    ]
    return frozenset([node.id for node in nodes if type(node) is Column])


def is_join_key(condition: Expression, left: frozenset[int]) -> bool:
    """Return True if the condition equates an expression of a join's ``left`` columns with one of its other columns."""
    if not isinstance(condition, Call) or condition.function != "op_=":
        return False
    first, second = map(column_ids, condition.arguments)
    return bool(first and second) and ((first <= left and not second & left) or (second <= left and not first & left))


def referenced_columns(items: Iterable[Item]) -> dict[int, Column]:
    """Return the columns that the items' expressions read, keyed by id."""
    return {part.id: part for item in items for part in subexpressions(item.expression) if isinstance(part, Column)}


def outer_column_ids(expression: Expression) -> frozenset[int]:
    """Return the ids of the outer query's columns that the expression refers to."""
    return frozenset(node.id for node in subexpressions(expression) if isinstance(node, OuterColumn))


def substitute(expression: Expression, values: Mapping[int, Expression]) -> Expression:
    """Replace each column whose id is in ``values`` with the corresponding expression."""
    if not values:
        return expression

    def change(node: Expression) -> Expression:
        return values.get(node.id, node) if isinstance(node, Column) else node

    return transform(expression, change)


def bind_outer_columns(expression: Expression, values: Mapping[int, Expression]) -> Expression:
    """Replace each outer column whose id is in ``values`` with the corresponding expression."""
    return transform(expression, lambda node: values.get(node.id, node) if isinstance(node, OuterColumn) else node)


def has_columns(expression: Expression) -> bool:
    """Return True if the expression depends on rows: it has a column, an aggregate or a window function."""
    return type(expression) is not Literal and not _ROW_DEPENDENT.isdisjoint(map(type, subexpressions(expression)))


def expression_key(expression: Expression) -> bytes:
    """Return a hashable key that is equal for equal expressions, which may contain lists and so are not hashable."""
    return msgspec.msgpack.encode(expression)


def with_type(expression: Expression, data_type: DataType) -> Expression:
    """Return the expression with exactly this type, which holds all its values, such as ``text`` for ``varchar(3)``."""
    is_same = data_type in (expression.type, UNDEFINED)
    return expression if is_same else Cast(expression, data_type, is_implicit=True)


def not_distinct_from(left: Expression, right: Expression) -> Call:
    """Return the expression ``left IS NOT DISTINCT FROM right``."""
    return Call("op_is_not_distinct_from", (left, right), BOOLEAN)


def conjunction(predicates: Sequence[Expression]) -> Expression:
    """Join predicates with AND, in their order. Without any predicates, the result is TRUE."""
    return _build_chain("op_and", predicates) if predicates else TRUE


def disjunction(predicates: Sequence[Expression]) -> Expression:
    """Join predicates with OR, in their order. Without any predicates, the result is FALSE."""
    return _build_chain("op_or", predicates) if predicates else FALSE


#: Longer chains of AND and OR are kept as balanced trees, so that walking them needs few frames of Python's stack.
_CHAIN_MAX: Final = 16


def _build_chain(function: str, terms: Sequence[Expression]) -> Expression:
    """Join terms with a binary boolean operator: left-deep if they are few, and as a balanced tree otherwise."""
    if len(terms) > _CHAIN_MAX:
        middle = len(terms) // 2
        return Call(function, (_build_chain(function, terms[:middle]), _build_chain(function, terms[middle:])), BOOLEAN)
    result = terms[0]
    for term in terms[1:]:
        result = Call(function, (result, term), BOOLEAN)
    return result


def balance_chains(expression: Expression) -> Expression:
    """Rebalance the long AND and OR chains in an expression. Return the same object if there are none."""
    if isinstance(expression, Call) and expression.function in ("op_and", "op_or"):
        terms = operands(expression, expression.function)
        if len(terms) > _CHAIN_MAX:
            return _build_chain(expression.function, [balance_chains(term) for term in terms])
    return map_child_expressions(expression, balance_chains)


# --- relations -------------------------------------------------------------------------------------------------------


def map_relations(relation: Relation, change: Callable[[Relation], Relation]) -> Relation:
    """Rewrite an operator tree bottom-up by applying ``change`` to every operator."""
    spend_steps(2)
    if not (before := children(relation)):
        return change(relation)
    if len(before) == 1:  # Most operators have one input, and every rule walks the tree.
        child = map_relations(before[0], change)
        return change(relation if child is before[0] else with_children(relation, (child,)))
    return change(with_children(relation, [map_relations(child, change) for child in before]))


def operators(relation: Relation) -> Iterator[Relation]:
    """Yield the operator and all operators below it, depth first and from left to right."""
    stack = [relation]
    while stack:
        spend_steps(1)
        operator = stack.pop()
        yield operator
        stack += children(operator)[::-1]


def map_expressions(relation: Relation, change: ExpressionMap) -> Relation:
    """Apply ``change`` to an operator's own expressions, not its inputs'. Return the same object if none changes."""
    match relation:
        case RowCount() | RecursiveReference() | ExchangeInput() | SetOperation() | RecursiveQuery():
            return relation
        case Scan():
            return _map_scan(relation, change)
        case KeyRead():
            keys = tuple(_map_each(key, change) for key in relation.keys)
            return _replace_if_changed(
                relation,
                keys=relation.keys if _are_same(keys, relation.keys) else keys,
                key_list=_map_optional(relation.key_list, change),
                filter=_map_optional(relation.filter, change),
            )
        case SystemScan():
            return _replace_if_changed(relation, filter=_map_optional(relation.filter, change))
        case TableFunction():
            return _replace_if_changed(relation, arguments=_map_each(relation.arguments, change))
        case Values():
            rows = tuple(_map_each(row, change) for row in relation.rows)
            same = _are_same(rows, relation.rows)
            return relation if same else msgspec.structs.replace(relation, rows=rows)
        case Filter():
            return _replace_if_changed(relation, predicate=change(relation.predicate))
        case Project() | ProjectSet() | WindowCalculation():
            return _replace_if_changed(relation, items=map_items(relation.items, change))
        case Aggregation():
            return _replace_if_changed(
                relation, keys=map_items(relation.keys, change), aggregates=map_items(relation.aggregates, change)
            )
        case Join():
            return _replace_if_changed(relation, condition=_map_optional(relation.condition, change))
        case Apply():
            operand, guard = _map_optional(relation.operand, change), _map_optional(relation.guard, change)
            return _replace_if_changed(relation, operand=operand, guard=guard)
        case Sort():
            return _replace_if_changed(relation, keys=map_keys(relation.keys, change))
        case Limit():
            count = _map_optional(relation.count, change)
            offset = _map_optional(relation.offset, change)
            return _replace_if_changed(relation, count=count, offset=offset)
        case SeriesEvaluation():
            inputs = tuple([_map_series_input(source, change) for source in relation.inputs])
            texts = tuple(map(change, relation.label_values))
            lists = tuple(map(change, relation.metric_lists))
            return _replace_if_changed(
                relation,
                inputs=relation.inputs if _are_same(inputs, relation.inputs) else inputs,
                start=change(relation.start),
                end=change(relation.end),
                step=_map_optional(relation.step, change),
                lookback=change(relation.lookback),
                label_values=relation.label_values if _are_same(texts, relation.label_values) else texts,
                metric_lists=relation.metric_lists if _are_same(lists, relation.metric_lists) else lists,
            )
        case _:
            assert_never(relation)


def map_all_expressions(relation: Relation, change: ExpressionMap) -> Relation:
    """Apply ``change`` to the expressions of every operator in the tree."""
    return map_relations(relation, lambda operator: map_expressions(operator, change))


def _map_match(match: TextMatch, change: ExpressionMap) -> TextMatch:
    """Return the full-text match with ``change`` applied to its query text, options and boosts.

    Only the options and boosts that are still expressions (``late_options`` and ``late_boosts``) are affected.
    """
    text = change(match.text)
    if match.late_options or match.late_boosts:
        options = tuple((name, change(value)) for name, value in match.late_options)
        boosts = tuple(_map_optional(boost, change) for boost in match.late_boosts)
        return msgspec.structs.replace(match, text=text, late_options=options, late_boosts=boosts)
    return match if text is match.text else msgspec.structs.replace(match, text=text)


def _map_scan(scan: Scan, change: ExpressionMap) -> Relation:
    """Return the scan with ``change`` applied to its filter, full-text matches and top-k count."""
    matches: list[TextMatch] = [_map_match(match, change) for match in scan.matches]
    same = _are_same(matches, scan.matches)
    best = scan.best
    if best is not None:
        count = change(best.count)
        best = best if count is best.count else msgspec.structs.replace(best, count=count)
    return _replace_if_changed(
        scan,
        filter=_map_optional(scan.filter, change),
        matches=scan.matches if same else tuple(matches),
        best=best,
    )


def _map_series_input(given: SeriesInput, change: ExpressionMap) -> SeriesInput:
    return _replace_if_changed(
        given,
        time=change(given.time),
        fields=map_items(given.fields, change),
        is_stale=_map_optional(given.is_stale, change),
        keys=_map_each(given.keys, change),
        name=change(given.name),
        labels=change(given.labels),
    )


def _replace_if_changed[StructT: msgspec.Struct](relation: StructT, **values: object) -> StructT:
    """Return the operator with these fields replaced, or itself if they already hold these identical objects."""
    for name, value in values.items():
        if getattr(relation, name) is not value:
            return msgspec.structs.replace(relation, **values)
    return relation


def _map_optional(expression: Expression | None, change: ExpressionMap) -> Expression | None:
    return None if expression is None else change(expression)


def _map_each(expressions: tuple[Expression, ...], change: ExpressionMap) -> tuple[Expression, ...]:
    """Apply ``change`` to each expression. Return the same tuple if none changes."""
    spend_steps(len(expressions))
    new = tuple([change(expression) for expression in expressions])
    return expressions if _are_same(expressions, new) else new


def map_items(items: tuple[Item, ...], change: ExpressionMap) -> tuple[Item, ...]:
    """Apply ``change`` to the expression of each item. Return the same tuple if none changes."""
    spend_steps(len(items))
    new = tuple([_map_item(item, change) for item in items])
    return items if _are_same(items, new) else new


def _map_item(item: Item, change: ExpressionMap) -> Item:
    """Return the item with ``change`` applied to its expression, or the same item if nothing changed."""
    expression = change(item.expression)
    return item if expression is item.expression else Item(item.id, item.name, expression)


def map_keys(keys: tuple[SortKey, ...], change: ExpressionMap) -> tuple[SortKey, ...]:
    """Apply ``change`` to the expression of each sort key. Return the same tuple if none changes."""
    new = []
    for key in keys:
        expression = change(key.expression)
        new.append(key if expression is key.expression else msgspec.structs.replace(key, expression=expression))
    return keys if _are_same(keys, new) else tuple(new)


def expressions_of(relation: Relation) -> list[Expression]:
    """Return an operator's own expressions, excluding those of its inputs."""
    if type(relation) is Project:  # It may have hundreds of items, and none has to be rebuilt.
        spend_steps(len(relation.items))
        return [item.expression for item in relation.items]
    found: list[Expression] = []

    def note(expression: Expression) -> Expression:
        found.append(expression)
        return expression

    map_expressions(relation, note)
    return found


def output_ids(relation: Relation) -> frozenset[int]:
    """Return the ids of the relation's output columns, charging the work to the compile budget."""
    ids: list[int] = []
    unvisited = [relation]
    while unvisited:
        # Most of the planner's calls are for trees of joins, whose columns need not be built for this.
        operator = unvisited.pop()
        if type(operator) is Join:
            unvisited += (operator.left,) if operator.kind in ("semi", "anti") else (operator.left, operator.right)
        else:
            ids += [column.id for column in (operator.columns if type(operator) is Scan else output_columns(operator))]
    spend_steps(len(ids))
    return frozenset(ids)


def reference(column: OutputColumn | ScanColumn) -> Column:
    """Return the Column expression that refers to an output column or a scanned one."""
    return Column(column.id, column.name, column.type)


def item_reference(item: Item) -> Column:
    """Return a reference to the column that an item computes."""
    return Column(item.id, item.name, item.expression.type)


def pass_through(column: OutputColumn) -> Item:
    """Return the projection item that passes an output column through unchanged."""
    return Item(column.id, column.name, reference(column))


def identity_items(columns: Iterable[OutputColumn]) -> tuple[Item, ...]:
    """Return projection items that pass these columns through unchanged."""
    return tuple(map(pass_through, columns))


def skip_pass_through(relation: Relation) -> Relation:
    """Return the first operator below any projections that only select or reorder columns."""
    while isinstance(relation, Project) and all(map(is_pass_through, relation.items)):
        relation = relation.child
    return relation


def is_pass_through(item: Item) -> bool:
    """Return True if the item passes an input column through under the same id."""
    return isinstance(item.expression, Column) and item.expression.id == item.id


def with_output(relation: Relation, columns: Sequence[OutputColumn]) -> Relation:
    """Project the relation to exactly these columns, in this order.

    Return it unchanged if that is already its output.
    """
    if output_columns(relation) == tuple(columns):
        return relation
    return Project(relation, identity_items(columns))


def with_items(relation: Relation, items: Sequence[Item]) -> Relation:
    """Return the relation with these computed columns after its own."""
    return Project(relation, (*identity_items(output_columns(relation)), *items)) if items else relation


def outer_references(relation: Relation) -> frozenset[int]:
    """Return the ids of the enclosing queries' columns that the tree refers to: outer columns that no Apply in it
    binds.
    """
    referenced = frozenset(i for expression in expressions_of(relation) for i in outer_column_ids(expression))
    if isinstance(relation, Apply):
        inner = outer_references(relation.right) - output_ids(relation.left)
        return referenced | outer_references(relation.left) | inner
    return referenced.union(*(outer_references(child) for child in children(relation)))


def outer_columns(relation: Relation) -> dict[int, OuterColumn]:
    """Return all outer columns in the tree by id, including those that an Apply in the tree binds."""
    nodes = (node for expression in _all_expressions(relation) for node in subexpressions(expression))
    return {node.id: node for node in nodes if isinstance(node, OuterColumn)}


def referenced_column_ids(relation: Relation) -> frozenset[int]:
    """Return the ids of all columns that the tree's expressions refer to, excluding outer column references."""
    return column_ids(*_all_expressions(relation))


def _all_expressions(relation: Relation) -> Iterator[Expression]:
    """Yield the expressions of every operator in the tree."""
    return (expression for operator in operators(relation) for expression in expressions_of(operator))


def has_subquery_or_recursion(relation: Relation) -> bool:
    """Return True if the tree has a subquery or a recursive query, so that part of it may run repeatedly or depend on
    outer values.
    """
    return any(isinstance(node, Apply | RecursiveQuery) for node in operators(relation))


def has_outer_recursion(relation: Relation) -> bool:
    """Return True if the tree refers to a recursive query that is defined outside it."""
    bound = {node.name for node in operators(relation) if isinstance(node, RecursiveQuery)}
    return any(isinstance(node, RecursiveReference) and node.name not in bound for node in operators(relation))


def largest_id(relation: Relation) -> int:
    """Return the largest id of an output column of any operator in the tree, or 0 if there is none."""
    return max((column.id for operator in operators(relation) for column in output_columns(operator)), default=0)


def unused_ids(relation: Relation) -> Iterator[int]:
    """Yield column ids that the tree does not use. The tree is walked only when the first id is requested."""
    yield from itertools.count(largest_id(relation) + 1)
