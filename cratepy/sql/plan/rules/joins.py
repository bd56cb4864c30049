"""The order of inner joins: equalities before products, and of these the one with the fewest rows first.

``FROM a, b, c WHERE a.x = c.x AND c.y = b.y`` is written as ``(a × b) ⋈ c``. The members of such a tree, whatever they are,
are joined again two by two: each time the pair that an equality connects and that likely gives the fewest rows, then one that
another condition connects; only when no condition connects two of them, the two smallest are multiplied. So a join may be
joined with another. Where sizes are not known the written order decides.

The tree stays as it was written unless the new one has fewer products or promises much less work: sizes are guesses, and
somebody may have written the order on purpose. Outer, semi and anti joins are members like tables and never taken apart; a semi or
anti join that tests one member of the joins below it moves down to that, if it has no more rows there.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from itertools import islice

from cratepy import limits
from cratepy.functions.failing import may_fail
from cratepy.model.expressions import Call, Expression, conjuncts
from cratepy.model.relations import Join, Project, Relation, children, output_columns, with_children
from cratepy.records import dataclass
from cratepy.sql.plan.estimates import UNKNOWN, Estimates
from cratepy.sql.plan.likely_rows import SHARE_OF_CONDITION, likely_rows, share_of_all, share_of_equal
from cratepy.sql.plan.volatility import is_volatile
from cratepy.sql.plan.walk import columns_of, conjunction, is_passed_on, output_ids, with_output

Members = frozenset[int]


@dataclass(frozen=True, slots=True)
class _Condition:
    """A condition of the joins; members are numbered."""

    expression: Expression
    members: Members
    #: What the two sides of an equality name; None: it is none, or one side is a constant.
    sides: tuple[Members, Members] | None
    #: Of the pairs of rows it is asked for, so many pass.
    share: float
    #: Others wait for the last join.
    is_early: bool


@dataclass(frozen=True, slots=True)
class _Part:
    """Members that are joined already."""

    relation: Relation
    members: Members
    rows: float
    #: Rows that the joins take, and pairs that those without an equality look at.
    work: float = 0.0
    products: int = 0


def order_joins(relation: Relation, estimates: Estimates = UNKNOWN) -> Relation:
    """The relation with its inner joins in another order where that is much better."""
    if isinstance(relation, Join) and relation.kind in ("semi", "anti"):
        relation = _lowered(relation, estimates)
    if not _is_inner(relation):
        return with_children(relation, [order_joins(child, estimates) for child in children(relation)])
    members = [order_joins(member, estimates) for member in _members(relation)]
    written = _with_members(relation, iter(members))
    if len(members) < 3:
        return written
    sizes = [size for member in members if (size := likely_rows(member, estimates)) is not None]
    if len(sizes) < len(members):
        sizes, estimates = [1.0] * len(members), UNKNOWN
    parts = [_Part(member, frozenset((i,)), sizes[i]) for i, member in enumerate(members)]
    conditions = _conditions(written, members, estimates)
    before = _as_written(written, iter(parts), iter(conditions))
    after = _ordered(parts, conditions)
    # The members are read in any order, and that is the cheaper part of the work.
    reading = 0 if estimates is UNKNOWN else 0.9 * sum(sizes)
    if after.products < before.products or (after.work - reading) * limits.JOIN_ORDER_GAIN_MIN <= before.work - reading:
        return with_output(after.relation, output_columns(relation))
    return written


# --- the tree --------------------------------------------------------------------------------------------------------


def _lowered(test: Join, estimates: Estimates) -> Relation:
    joins = test.left
    while isinstance(joins, Project) and all(map(is_passed_on, joins.items)):
        joins = joins.child
    if not _is_inner(joins) or test.condition is None or may_fail(test.condition) or is_volatile(test.condition):
        return test
    members, named = list(_members(joins)), columns_of(test.condition) - output_ids(test.right)
    for place, member in enumerate(members):
        if named <= output_ids(member) and (likely_rows(member, estimates) or math.inf) <= (
            likely_rows(joins, estimates) or 0
        ):
            members[place] = with_children(test, [member, test.right])
            return with_output(_with_members(joins, iter(members)), output_columns(test))
    return test


def _is_inner(relation: Relation) -> bool:
    return isinstance(relation, Join) and relation.kind in ("inner", "cross")


def _members(relation: Relation) -> Iterator[Relation]:
    if _is_inner(relation):
        for child in children(relation):
            yield from _members(child)
    else:
        yield relation


def _with_members(relation: Relation, members: Iterator[Relation]) -> Relation:
    if _is_inner(relation):
        return with_children(relation, [_with_members(child, members) for child in children(relation)])
    return next(members)


def _conditions(relation: Relation, members: Sequence[Relation], estimates: Estimates) -> list[_Condition]:
    """Those of the lower joins first."""
    owners = {id_: number for number, member in enumerate(members) for id_ in output_ids(member)}

    so_far: dict[Members, list[float]] = {}

    def named(expression: Expression) -> Members:
        return frozenset([owners[id_] for id_ in columns_of(expression)])

    def known(predicate: Expression) -> _Condition:
        sides, share = None, SHARE_OF_CONDITION
        if isinstance(predicate, Call) and predicate.function == "op_=":
            one, other = map(named, predicate.arguments)
            sides = (one, other) if one and other and not one & other else None
            if len(one) == len(other) == 1 and sides is not None:
                of_sides = [members[number] for number in (*one, *other)]
                share = share_of_equal(list(zip(predicate.arguments, of_sides, strict=True)), estimates)
                shares = so_far.setdefault(one | other, [])
                shares.append(share)
                share = share_of_all(shares, of_sides, estimates) / share_of_all(shares[:-1], of_sides, estimates)
        # What can raise waits for the last join, unless rows are found by it: others may still drop the row it fails for.
        is_early = (sides is not None or not may_fail(predicate)) and not is_volatile(predicate)
        return _Condition(predicate, named(predicate), sides, 1.0 if estimates is UNKNOWN else share, is_early)

    def below(relation: Relation) -> Iterator[Expression]:
        if isinstance(relation, Join) and _is_inner(relation):
            yield from below(relation.left)
            yield from below(relation.right)
            yield from conjuncts(relation.condition)

    return [known(predicate) for predicate in below(relation)]


# --- orders ----------------------------------------------------------------------------------------------------------


def _as_written(relation: Relation, parts: Iterator[_Part], conditions: Iterator[_Condition]) -> _Part:
    if not (isinstance(relation, Join) and _is_inner(relation)):
        return next(parts)
    left = _as_written(relation.left, parts, conditions)
    right = _as_written(relation.right, parts, conditions)
    return _joined(left, right, list(islice(conditions, len(conjuncts(relation.condition)))))


def _ordered(parts: Sequence[_Part], conditions: Sequence[_Condition]) -> _Part:
    """Two parts joined at a time, until there is one."""
    while len(parts) > 1:
        left, right = _next_pair(parts, conditions)
        members, is_last = left.members | right.members, len(parts) == 2
        is_ready = [condition.members <= members and (condition.is_early or is_last) for condition in conditions]
        joined = _joined(left, right, [one for one, ready in zip(conditions, is_ready, strict=True) if ready])
        conditions = [one for one, ready in zip(conditions, is_ready, strict=True) if not ready]
        parts = [joined if part is left else part for part in parts if part is not right]
    assert not conditions, "a join condition names a column of none of the joined relations"
    return parts[0]


def _next_pair(parts: Sequence[_Part], conditions: Sequence[_Condition]) -> tuple[_Part, _Part]:
    """The parts to join next, in their written order."""
    owners = {member: place for place, part in enumerate(parts) for member in part.members}
    #: Places of two parts → whether an equality connects them, and how many of their pairs pass.
    links: dict[tuple[int, int], tuple[bool, float]] = {}
    for condition in conditions:
        places = sorted({owners[member] for member in condition.members})
        if len(places) != 2 or not condition.is_early:
            continue
        pair = places[0], places[1]
        is_equal, share = links.get(pair, (False, 1.0))
        links[pair] = is_equal or _equates(condition, parts[pair[0]], parts[pair[1]]), share * condition.share
        if len(links) == limits.JOIN_CANDIDATES_MAX:
            break

    def rank(pair: tuple[int, int]) -> tuple[bool, float, tuple[int, int]]:
        is_equal, share = links[pair]
        return not is_equal, parts[pair[0]].rows * parts[pair[1]].rows * share, pair

    if links:
        left, right = min(links, key=rank)
    else:
        left, right = sorted(sorted(range(len(parts)), key=lambda place: parts[place].rows)[:2])
    return parts[left], parts[right]


def _equates(condition: _Condition, left: _Part, right: _Part) -> bool:
    """Whether it is an equality of something of the one and something of the other."""
    if condition.sides is None:
        return False
    one, other = condition.sides
    return (one <= left.members and other <= right.members) or (one <= right.members and other <= left.members)


def _joined(left: _Part, right: _Part, conditions: Sequence[_Condition]) -> _Part:
    on = conjunction([condition.expression for condition in conditions])
    pairs = left.rows * right.rows
    rows = pairs
    for condition in conditions:
        rows *= condition.share
    has_equality = any(_equates(condition, left, right) for condition in conditions)
    return _Part(
        relation=Join("cross" if on is None else "inner", left.relation, right.relation, on),
        members=left.members | right.members,
        rows=rows,
        work=left.work + right.work + left.rows + right.rows + (0.0 if has_equality else pairs),
        products=left.products + right.products + (on is None),
    )
