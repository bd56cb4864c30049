"""Compares the plan of a statement that has parameters with the plan of the same statement with literals.

The compiler folds ``to_timestamp(5)``, but it cannot fold ``to_timestamp($1)``. :func:`extract_constants` therefore
replaces each such expression with a further parameter, whose value is computed before the plan runs. The two plans are
then the same, except that one has parameters where the other has literals.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence, Set
from typing import Any, Final

import msgspec
from msgspec.structs import astuple, replace

from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.registry import declaration_of
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import (
    MIRRORED_COMPARISONS,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    InList,
    Literal,
    Parameter,
    conjuncts,
)
from cratepy.model.plan.plans import (
    NO_STATEMENT,
    CompiledStatement,
    DeletePlan,
    InsertPlan,
    KeyedQuery,
    QueryPlan,
    SubPlan,
    UpdatePlan,
)
from cratepy.model.plan.relations import Aggregation, Item, KeyRead, Scan, ScanColumn, TextMatch
from cratepy.model.plan.row_locks import is_lock_parameter
from cratepy.model.plan.walk import has_columns, subexpressions
from cratepy.plan_analysis.shard_pruning import prune_phases
from cratepy.plan_analysis.volatility import is_foldable_function
from cratepy.resources.work_budget import spend_steps
from cratepy.sql.plan.rules.constants import simplify_node
from cratepy.types.arrow import is_text
from cratepy.types.data_types import BOOLEAN, DOUBLE, TEXT, DataType, TypeKind, innermost

#: A plan with more nodes is not shared with queries that have other literals.
PLAN_TEMPLATE_NODES_MAX: Final = 4_096
#: The fields that do not change what a plan returns: names that only EXPLAIN shows, estimates, and the lookups
#: that follow from estimates.
_DISPLAYED_NAMES: Final = (Column, Item, ScanColumn, TextMatch)
_ESTIMATES: Final = frozenset({"likely_rows", "lookups"})
_LOGIC: Final = frozenset({"op_and", "op_or", "op_not"})
_COMPARISONS: Final = frozenset(
    {*MIRRORED_COMPARISONS, "op_<>", "op_is_distinct_from", "op_like", "op_ilike", "op_~", "op_~*", "_postgres_match"}
)

GenericPlan = QueryPlan | InsertPlan | UpdatePlan | DeletePlan


class Unsuitable(Exception):
    """A plan cannot serve other values. The message is the reason, and ``parameters`` are those to blame, if known."""

    def __init__(self, reason: str, parameters: Sequence[int] = ()) -> None:
        super().__init__(reason)
        self.parameters = parameters


def extract_constants[Plan: GenericPlan](
    plan: Plan, types: Sequence[DataType], *, searched: Set[int]
) -> tuple[Plan, list[Expression]]:
    """Return the plan with further parameters for what is computed from its parameters, and their expressions.

    Raise Unsuitable unless every parameter is used, with its one type. In the filter of a scan and in the keys of
    groups, it must not be the argument of a function of columns, which would hide what that function does. The
    ``searched`` parameters are exempt, because they are the texts and words of searches, and are gone when a plan runs.
    """
    constants: list[Expression] = []
    used = set(searched)

    def extract(node: Any) -> Any:
        if isinstance(node, Scan | Aggregation):
            _refuse_constant_arguments(
                conjuncts(node.filter) if isinstance(node, Scan) else [key.expression for key in node.keys], searched
            )
        if not isinstance(node, Call | Cast | InList | Case | Parameter) or not (found := _list_parameters(node)):
            return None
        if any(types[parameter.index] != parameter.type for parameter in found):
            raise Unsuitable("a literal is used with several types")
        if isinstance(node, Call) and _is_comparison(node) and any(map(_is_widened_column, node.arguments)):
            raise Unsuitable("the size of a literal decides whether a column is cast")
        if isinstance(node, Parameter) or not all(map(_is_computable, subexpressions(node))):
            used.update([node.index] if isinstance(node, Parameter) else ())
            return None
        used.update(parameter.index for parameter in found)
        if node not in constants:
            constants.append(node)
        return Parameter(len(types) + constants.index(node), node.type)

    extracted: Plan = _Rewriter(before=extract).rewrite(plan)
    if unused := sorted(set(range(len(types))) - used):
        raise Unsuitable("a literal that varies is not a value in the plan", unused)
    return extracted, constants


def check_inserted_values(plan: InsertPlan) -> None:
    """Raise Unsuitable unless the writer stores the parameters in an INSERT's rows as it would store literals."""
    if plan.rows is None:
        raise Unsuitable("its rows come from a query")
    if plan.new_columns:
        raise Unsuitable("its values decide the type of a column")
    # The writer reads a parameter for an object or for an inferred type as if a client had sent it as JSON.
    raw = {
        table_column.name
        for table_column in plan.table_columns
        if table_column.is_inferred or innermost(table_column.type).kind == TypeKind.OBJECT
    }
    for row in plan.rows:
        for name, value in zip(plan.targets, row, strict=True):
            if name in raw and not all(is_plain_json(parameter.type) for parameter in _list_parameters(value)):
                raise Unsuitable("a value for an object or an inferred column has a type that JSON lacks")


def check_assigned_values(plan: UpdatePlan) -> None:
    """Raise Unsuitable unless the writer treats the parameters in an UPDATE's SET as it would treat literals."""
    plain = {
        column.name
        for column in plan.table_columns
        if not column.is_inferred and (column.type.is_integer or column.type == DOUBLE or is_text(column.type))
    }
    for item in plan.assignments:
        parameters = _list_parameters(item.expression)
        # With PostgreSQL's compatibility, 2.0 is a decimal, which has another text than the double.
        is_converted = type(item.expression) is not Parameter and any(found.type == DOUBLE for found in parameters)
        is_widened = any(map(_is_widened_column, subexpressions(item.expression)))
        if parameters and (item.name not in plain or is_converted or is_widened):
            indexes = [parameter.index for parameter in parameters]
            raise Unsuitable("the type of an assigned value may depend on a literal that varies", indexes)


def fold_written_values(statement: CompiledStatement) -> CompiledStatement:
    """Return an INSERT or UPDATE with its constant values computed, which its plan leaves to the writer.

    Any other statement is returned as it is. Raises CrateError.
    """

    def fold(node: Any) -> Literal | None:
        if isinstance(node, Call | Cast | InList | Case) and all(map(_is_computable, subexpressions(node))):
            return Literal(evaluate_expression(node, NO_COLUMNS, NO_STATEMENT), node.type)
        return None

    if isinstance(plan := statement.plan, UpdatePlan):
        return replace(statement, plan=replace(plan, assignments=_Rewriter(before=fold).rewrite(plan.assignments)))
    if not isinstance(plan, InsertPlan):
        return statement
    return replace(statement, plan=replace(plan, rows=_Rewriter(before=fold).rewrite(plan.rows)))


def is_plain_json(kind: DataType) -> bool:
    """Return True if the type has only strings, booleans, integers and doubles, in any arrays and objects."""
    if (kind := innermost(kind)).kind == TypeKind.OBJECT:
        return all(is_plain_json(field.type) for field in kind.fields)
    return kind.is_integer or kind in (TEXT, BOOLEAN, DOUBLE)


def _list_parameters(expression: Expression) -> list[Parameter]:
    found = list(subexpressions(expression))
    spend_steps(len(found) // 8)
    return [node for node in found if isinstance(node, Parameter) and not is_lock_parameter(node)]


def _is_computable(node: Expression) -> bool:
    """Return True if the compiler would fold this node given its operands, and its value cannot be very large."""
    if isinstance(node, Call):
        may_grow = node.type.kind in (TypeKind.ARRAY, TypeKind.NUMERIC) or is_text(node.type)
        is_bounded = not may_grow or node.function == "_array" or not declaration_of(node.function).can_raise
        return is_foldable_function(node.function) and is_bounded
    if isinstance(node, Cast):
        return innermost(node.type).kind not in (TypeKind.CHARACTER, TypeKind.BIT)
    return isinstance(node, Literal | Parameter | InList | Case) and not is_lock_parameter(node)


def _is_comparison(call: Call) -> bool:
    return call.function in _COMPARISONS or call.function in _LOGIC or call.function.startswith(("op_any", "op_all"))


def _is_widened_column(node: Expression) -> bool:
    """Return True for the cast that a narrow integer column needs only beside a constant that it cannot hold."""
    is_cast = isinstance(node, Cast) and node.is_implicit and node.type.kind == TypeKind.INTEGER
    return is_cast and has_columns(node)


def _refuse_constant_arguments(expressions: Sequence[Expression], exempt: Set[int]) -> None:
    nodes = (node for expression in expressions if _list_parameters(expression) for node in subexpressions(expression))
    functions = (node for node in nodes if isinstance(node, Call) and not _is_comparison(node) and has_columns(node))
    constants = (argument for call in functions for argument in call.arguments if not has_columns(argument))
    indexes = {parameter.index for constant in constants for parameter in _list_parameters(constant)}
    if blamed := sorted(indexes - exempt):
        raise Unsuitable("a literal that varies is an argument of a function of columns", blamed)


def fill_in(plan: GenericPlan, values: Sequence[Any], state: ClusterState, *, first: int = 0) -> GenericPlan:
    """Return the plan with literals for its parameters from the ``first`` on, simplified and with its shards pruned."""

    def fill(node: Any) -> Any:
        if isinstance(node, Parameter) and node.index >= first:
            return Literal(values[node.index], node.type)
        return simplify_node(node) if isinstance(node, Call | Case) else node

    plan = _Rewriter(after=fill).rewrite(plan)
    return _prune_shards(plan, state) if isinstance(plan, QueryPlan) else plan


def _prune_shards(plan: QueryPlan, state: ClusterState) -> QueryPlan:
    def prune[Step: msgspec.Struct](step: Step) -> Step:
        return replace(step, plan=_prune_shards(step.plan, state)) if isinstance(step, SubPlan) else step

    by_key = plan.by_key
    return replace(
        plan,
        phases=prune_phases(plan.phases, state),
        uncut_phases=prune_phases(plan.uncut_phases, state),
        fallback_phases=prune_phases(plan.fallback_phases, state),
        subplans=tuple(map(prune, plan.subplans)),
        by_key=by_key and KeyedQuery(steps=tuple(map(prune, by_key.steps)), rest=_prune_shards(by_key.rest, state)),
    )


class _Rewriter:
    """Copies the parts of a plan that change, whatever their types.

    ``before`` returns the replacement of a node, or None to go on with its fields. ``after`` gets each parameter, and
    each node whose fields have changed.
    """

    def __init__(
        self, *, before: Callable[[Any], Any] = lambda _: None, after: Callable[[Any], Any] = lambda node: node
    ) -> None:
        self._before, self._after = before, after
        self._nodes_left = PLAN_TEMPLATE_NODES_MAX

    def rewrite(self, node: Any) -> Any:
        if not isinstance(node, tuple | msgspec.Struct) or isinstance(node, DataType | Literal):
            return node
        spend_steps(1)
        self._nodes_left -= 1
        if self._nodes_left < 0:
            raise Unsuitable("the plan is too large")
        if (replaced := self._before(node)) is not None:
            return replaced
        parts = node if isinstance(node, tuple) else astuple(node)
        changed = tuple(map(self.rewrite, parts))
        if all(new is old for new, old in zip(changed, parts, strict=True)):
            return self._after(node) if isinstance(node, Parameter) else node
        if isinstance(node, tuple):
            return changed
        return self._after(replace(node, **dict(zip(node.__struct_fields__, changed, strict=True))))


def is_equivalent(first: Any, second: Any) -> bool:
    """Return True if two statements, or parts of them, differ at most in estimates, shown names and repeated items."""
    if first == second:
        return True
    if type(first) is not type(second):
        return False
    if isinstance(first, tuple):
        return len(first) == len(second) and all(map(is_equivalent, first, second))
    if not isinstance(first, msgspec.Struct) or isinstance(first, Literal):
        return False
    ignored = {"name"} if isinstance(first, _DISPLAYED_NAMES) else _ESTIMATES
    first, second = _drop_repeated(first), _drop_repeated(second)
    names = (name for name in first.__struct_fields__ if name not in ignored)
    return all(is_equivalent(getattr(first, name), getattr(second, name)) for name in names)


def _drop_repeated(node: Any) -> Any:
    """Return a list of values or of keys with each of them only once."""
    match node:
        case InList(items=items):
            return replace(node, items=_list_once(items))
        case KeyRead(keys=keys):
            return replace(node, keys=_list_once(keys))
        case Call(function, (operand, Literal(list(values)) as array)) if function.startswith(("op_any", "op_all")):
            return replace(node, arguments=(operand, replace(array, value=_list_once(values))))
    return node


def _list_once(items: Sequence[Any]) -> tuple[Any, ...]:
    return tuple({msgspec.msgpack.encode(item): item for item in items}.values())
