"""Reorders inner joins greedily: equi-joins before cross products, and the join with the fewest estimated rows first.

``FROM a, b, c WHERE a.x = c.x AND c.y = b.y`` is written as ``(a × b) ⋈ c``. The inputs ("members") of such a tree are
rejoined in pairs. Each step picks the pair that an equality connects and that has the smallest estimated result, or
else a pair that another condition connects. Only if no condition connects any pair are the two smallest cross-joined.
The result may be a bushy tree. If sizes are unknown, the written order decides.

The written order is kept unless the new one has fewer cross products or much less estimated work, because sizes are
estimates and the user may have chosen the order on purpose. Outer, semi and anti joins are members and are never taken
apart. A semi or anti join that tests only one member of the joins below it moves down to that member, if it has no more
rows there.

For a cluster, the joins are ordered once more when their columns are final. The work of an order then includes its
exchanges, so tables that lie together are joined early, and wide rows late.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final

from cratepy.model.plan.expressions import Call, Expression, conjuncts
from cratepy.model.plan.relations import Filter, Join, Project, Relation, Scan, children, output_columns, with_children
from cratepy.model.plan.walk import (
    column_ids,
    output_ids,
    skip_pass_through,
    subexpressions,
    with_output,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.cost.cardinality import (
    DEFAULT_SELECTIVITY,
    combine_selectivities,
    equi_join_selectivity,
    estimate_cardinality,
)
from cratepy.sql.plan.cost.estimates import UNKNOWN, Estimates
from cratepy.sql.plan.cost.exchange_costs import Rows, estimate_move_cost, estimate_width
from cratepy.sql.plan.cost.row_locations import LocatedRows, Location, Meeting, choose_meeting
from cratepy.sql.plan.predicates import merge_predicates
from cratepy.sql.plan.routing_columns import find_routing_columns
from cratepy.support.records import dataclass

#: Joins are reordered only if the estimated cost falls by at least this factor.
JOIN_ORDER_GAIN_MIN: Final = 1.5
#: Candidate pairs for the next join, which keeps planning time linear in the number of joins.
JOIN_CANDIDATES_MAX: Final = 100
#: Sending a narrow row to another node takes about as long as passing this many rows through a join.
_EXCHANGE_WORK: Final = 6

Members = frozenset[int]


@dataclass(frozen=True, slots=True)
class _Condition:
    """One conjunct of the join conditions, with the numbers of the members that it refers to."""

    expression: Expression
    members: Members
    #: The members on each side of an equality. None if it is not an equality, or if one side is a constant.
    sides: tuple[Members, Members] | None
    #: The fraction of row pairs that satisfy the condition.
    selectivity: float
    #: True if it may be applied as soon as its members are joined. Otherwise it waits for the last join.
    is_early: bool


@dataclass(frozen=True, slots=True)
class _JoinTree:
    """A subtree of members that are already joined, with its estimated rows and cost."""

    relation: Relation
    members: Members
    rows: float
    #: The input rows of its joins, plus the row pairs that joins without an equality examine.
    work: float = 0.0
    #: Its cross products, and its joins that lack a key which a later join tests.
    products: int = 0
    #: The nodes whose exchanges count as work, or 1 if none do. Only with several are the other two fields set.
    nodes: int = 1
    width: float = 0.0
    location: Location = Location()


def order_joins(relation: Relation, estimates: Estimates = UNKNOWN, *, nodes: int = 1) -> Relation:
    """Reorder the inner joins of a relation where that removes a cross product or greatly reduces the
    estimated work, which on several ``nodes`` includes the exchanges.
    """
    if isinstance(relation, Join) and relation.kind in ("semi", "anti"):
        relation = _push_semi_join_down(relation, estimates)
    if not _is_inner(relation):
        return with_children(relation, [order_joins(child, estimates, nodes=nodes) for child in children(relation)])
    written = _with_members(
        relation, (order_joins(member, estimates, nodes=nodes) for member in _join_inputs(relation))
    )
    members = list(_join_inputs(written))  # An input whose semi join has moved down is now an inner join too.
    if len(members) < 3:
        return written
    sizes = [size for member in members if (size := estimate_cardinality(member, estimates)) is not None]
    if len(sizes) < len(members):
        sizes, estimates = [1.0] * len(members), UNKNOWN
    subtrees = [_JoinTree(member, frozenset((i,)), sizes[i]) for i, member in enumerate(members)]
    if nodes > 1:
        if estimates is UNKNOWN or sum(not estimates.is_small(member) for member in members) < 2:
            return written  # In any order, only small tables would move.
        subtrees = [_locate_member(subtree, estimates, nodes) for subtree in subtrees]
    conditions = _collect_conditions(written, members, estimates)
    before = _cost_written_order(written, iter(subtrees), iter(conditions))
    after = _order_greedily(subtrees, conditions)
    # The members have to be read in any order, and that is the cheaper part of the work.
    reading = 0 if estimates is UNKNOWN else 0.9 * sum(sizes)
    if after.products < before.products or (after.work - reading) * JOIN_ORDER_GAIN_MIN <= before.work - reading:
        return with_output(after.relation, output_columns(relation))
    return written


# --- the tree --------------------------------------------------------------------------------------------------------


def _push_semi_join_down(test: Join, estimates: Estimates) -> Relation:
    """Push a semi or anti join below the inner joins on its left, to the one input whose columns it tests.

    Return ``test`` unchanged if there is no such input, if that input has more estimated rows than the joins, or if the
    condition is volatile or may fail.
    """
    joins = skip_pass_through(test.left)
    if not _is_inner(joins) or test.condition is None or may_fail(test.condition) or is_volatile(test.condition):
        return test
    members, named = list(_join_inputs(joins)), column_ids(test.condition) - output_ids(test.right)
    for index, member in enumerate(members):
        if named <= output_ids(member) and (estimate_cardinality(member, estimates) or math.inf) <= (
            estimate_cardinality(joins, estimates) or 0
        ):
            members[index] = with_children(test, [member, test.right])
            return with_output(_with_members(joins, iter(members)), output_columns(test))
    return test


def _is_inner(relation: Relation) -> bool:
    """Return True if the relation is an inner or cross join."""
    return isinstance(relation, Join) and relation.kind in ("inner", "cross")


def _join_inputs(relation: Relation) -> Iterator[Relation]:
    """Yield the inputs of a tree of inner and cross joins, from left to right."""
    if _is_inner(relation):
        for child in children(relation):
            yield from _join_inputs(child)
    else:
        yield relation


def _with_members(relation: Relation, members: Iterator[Relation]) -> Relation:
    """Rebuild a tree of inner and cross joins with its inputs replaced by the next ones from ``members``."""
    if _is_inner(relation):
        return with_children(relation, [_with_members(child, members) for child in children(relation)])
    return next(members)


def _locate_member(member: _JoinTree, estimates: Estimates, nodes: int) -> _JoinTree:
    """Return a member with its width, and with its table's routing columns if it only scans one."""
    rows, location = member.relation, Location()
    while isinstance(rows, Filter | Project) or (isinstance(rows, Join) and rows.kind in ("semi", "anti")):
        rows = children(rows)[0]
    if isinstance(rows, Scan) and (table := estimates.tables.get(rows.table_uuid)) is not None:
        keys = tuple(frozenset({column.id}) for column in find_routing_columns(rows, table.definition))
        location = Location(keys, table.definition.shards)
    return replace(member, nodes=nodes, width=estimate_width(member.relation), location=location)


def _collect_conditions(relation: Relation, members: Sequence[Relation], estimates: Estimates) -> list[_Condition]:
    """Return the conjuncts of all conditions in a tree of inner joins, with their selectivities, lower joins first."""
    owners = {id_: number for number, member in enumerate(members) for id_ in output_ids(member)}

    so_far: dict[Members, list[float]] = {}

    def named(expression: Expression) -> Members:
        return frozenset([owners[id_] for id_ in column_ids(expression)])

    def known(predicate: Expression) -> _Condition:
        sides, selectivity = None, DEFAULT_SELECTIVITY
        if isinstance(predicate, Call) and predicate.function == "op_=":
            first, second = map(named, predicate.arguments)
            sides = (first, second) if first and second and not first & second else None
            if len(first) == len(second) == 1 and sides is not None:
                of_sides = [members[number] for number in (*first, *second)]
                selectivity = equi_join_selectivity(list(zip(predicate.arguments, of_sides, strict=True)), estimates)
                selectivities = so_far.setdefault(first | second, [])
                selectivities.append(selectivity)
                # Equalities between the same two members usually form one key. Each gets only the factor that it adds,
                # so that the product of all is their combined selectivity.
                selectivity = combine_selectivities(selectivities, of_sides, estimates) / combine_selectivities(
                    selectivities[:-1], of_sides, estimates
                )
        # A non-key condition that can raise waits for the last join, because other joins may drop the row it fails on.
        is_early = (sides is not None or not may_fail(predicate)) and not is_volatile(predicate)
        return _Condition(predicate, named(predicate), sides, 1.0 if estimates is UNKNOWN else selectivity, is_early)

    def below(relation: Relation) -> Iterator[Expression]:
        if isinstance(relation, Join) and _is_inner(relation):
            yield from below(relation.left)
            yield from below(relation.right)
            yield from conjuncts(relation.condition)

    return [known(predicate) for predicate in below(relation)]


# --- orders ----------------------------------------------------------------------------------------------------------


def _cost_written_order(
    relation: Relation, subtrees: Iterator[_JoinTree], conditions: Iterator[_Condition]
) -> _JoinTree:
    """Estimate the rows and the cost of the join tree in its written order."""
    if not (isinstance(relation, Join) and _is_inner(relation)):
        return next(subtrees)
    left = _cost_written_order(relation.left, subtrees, conditions)
    right = _cost_written_order(relation.right, subtrees, conditions)
    return _join_subtrees(left, right, list(islice(conditions, len(conjuncts(relation.condition)))))


def _order_greedily(subtrees: Sequence[_JoinTree], conditions: Sequence[_Condition]) -> _JoinTree:
    """Join the subtrees greedily, the best pair at a time, until one is left."""
    while len(subtrees) > 1:
        left, right = _choose_next_pair(subtrees, conditions)
        members, is_last = left.members | right.members, len(subtrees) == 2
        is_ready = [condition.members <= members and (condition.is_early or is_last) for condition in conditions]
        joined = _join_subtrees(
            left, right, [condition for condition, ready in zip(conditions, is_ready, strict=True) if ready]
        )
        conditions = [condition for condition, ready in zip(conditions, is_ready, strict=True) if not ready]
        subtrees = [joined if subtree is left else subtree for subtree in subtrees if subtree is not right]
    assert not conditions, "a join condition names a column of none of the joined relations"
    return subtrees[0]


def _choose_next_pair(subtrees: Sequence[_JoinTree], conditions: Sequence[_Condition]) -> tuple[_JoinTree, _JoinTree]:
    """Choose the two subtrees to join next, and return them in their written order."""
    owners = {member: index for index, subtree in enumerate(subtrees) for member in subtree.members}
    #: For each pair of subtree indexes: whether an equality connects them, and the combined selectivity.
    links: dict[tuple[int, int], tuple[bool, float]] = {}
    linking: dict[tuple[int, int], list[_Condition]] = {}
    for condition in conditions:
        indexes = sorted({owners[member] for member in condition.members})
        if len(indexes) != 2 or not condition.is_early:
            continue
        pair = indexes[0], indexes[1]
        linking.setdefault(pair, []).append(condition)
        is_equal, selectivity = links.get(pair, (False, 1.0))
        links[pair] = (
            is_equal or _equates(condition, subtrees[pair[0]], subtrees[pair[1]]),
            selectivity * condition.selectivity,
        )
        if len(links) == JOIN_CANDIDATES_MAX:
            break

    def rank(pair: tuple[int, int]) -> tuple[bool, float, tuple[int, int]]:
        is_equal, selectivity = links[pair]
        left, right = subtrees[pair[0]], subtrees[pair[1]]
        rows = left.rows * right.rows * selectivity
        if left.nodes == 1:
            return not is_equal, rows, pair
        # The result will probably have to move too.
        later_cost = estimate_move_cost(Rows(rows, left.width + right.width), nodes=left.nodes)
        return not is_equal, _choose_meeting(left, right, linking[pair], rows).cost + later_cost, pair

    if links:
        left, right = min(links, key=rank)
    else:
        left, right = sorted(sorted(range(len(subtrees)), key=lambda index: subtrees[index].rows)[:2])
    return subtrees[left], subtrees[right]


def _equates(condition: _Condition, left: _JoinTree, right: _JoinTree) -> bool:
    """Return True if the condition equates an expression of one subtree with an expression of the other."""
    if condition.sides is None:
        return False
    first, second = condition.sides
    return (first <= left.members and second <= right.members) or (first <= right.members and second <= left.members)


def _join_subtrees(left: _JoinTree, right: _JoinTree, conditions: Sequence[_Condition]) -> _JoinTree:
    """Join two subtrees on the given conditions, and estimate the rows and the cost of the result."""
    on = merge_predicates([condition.expression for condition in conditions])
    pairs = left.rows * right.rows
    rows = pairs
    for condition in conditions:
        rows *= condition.selectivity
    has_equality = any(_equates(condition, left, right) for condition in conditions)
    lacks_key = any(
        condition.sides
        and (condition.members <= left.members or condition.members <= right.members)
        and _is_offset(condition.expression)
        for condition in conditions
    )
    meeting = _choose_meeting(left, right, conditions, rows) if left.nodes > 1 else Meeting(0, Location())
    exchange_work = meeting.cost * left.nodes * _EXCHANGE_WORK
    return _JoinTree(
        relation=Join("cross" if on is None else "inner", left.relation, right.relation, on),
        members=left.members | right.members,
        rows=rows,
        work=left.work + right.work + left.rows + right.rows + (0.0 if has_equality else pairs) + exchange_work,
        products=left.products + right.products + (on is None or lacks_key),
        nodes=left.nodes,
        width=left.width + right.width,
        location=meeting.location,
    )


def _choose_meeting(left: _JoinTree, right: _JoinTree, conditions: Sequence[_Condition], rows: float) -> Meeting:
    """Return the cheapest exchange for a join of two subtrees that has this many result rows."""
    equalities = [column_ids(condition.expression) for condition in conditions if _equates(condition, left, right)]
    first, second = (LocatedRows(Rows(max(1.0, tree.rows), tree.width), tree.location) for tree in (left, right))
    return choose_meeting((first, second), equalities, rows, nodes=left.nodes)


def _is_offset(expression: Expression) -> bool:
    """Return True for an equality such as ``a.day = b.day + 1``, which only an overflow can make fail."""
    return all(
        part.function in ("op_=", "op_+", "op_-") if isinstance(part, Call) else not may_fail(part)
        for part in subexpressions(expression)
    )
