"""Evaluates the conditions that match an index into *probes*, which are the keys to search each segment for.

For an index of (shop, created), ``shop IN (1, 2) AND created >= 5`` gives a probe with two ranges of keys. An OR across
indexes gives a probe for each branch.

A *part* is one column of an index, and its *domain* is the values that the conditions leave for it, as a list or a
range. A set of conditions is a mask of bits. :mod:`.few_rows` and ``indexes.sorted_indexes`` call ``list_searches``.

A ``Domain`` has ``values`` if they can be listed, and otherwise the ends ``low`` and ``high``, perhaps with several
ranges as ``alternatives``. The ``choices`` of a plan are *matches*, which say what conditions restrict each part of an
index. To *bind* a match is to compute its keys from the parameters of one execution. A condition is *decided* if every
row with those keys passes it.

A part's ``form`` says how its values become keys, and ``ORDER_KEY`` is the slow way for numerics and the like. A part
that ``has_elements`` indexes the elements of an array, and one that ``has_lexemes`` the words of a tsvector.
``bind_order`` serves reading an index in order, for ORDER BY with LIMIT.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from decimal import Decimal
from itertools import product
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.execution.scan.lookups.lexemes import look_up_lexemes
from cratepy.execution.scan.lookups.plans import LookupPlan
from cratepy.model.plan.expressions import Column
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.access_paths import AccessPath
from cratepy.plan_analysis.bounds import ORDERED_KINDS, Domain, compute_bounds, evaluate_values, intersect_bounds
from cratepy.plan_analysis.index_conditions import PART_ID, Choices, KeyMatch, OrderMatch, PartCondition, UnionMatch
from cratepy.plan_analysis.restrictions import INEQUALITIES, Term, required_parts
from cratepy.resources.work_budget import spend_work
from cratepy.storage.index.keys import Form, KeyRange, Lookup
from cratepy.storage.index.specs import IndexSpec, KeyPart
from cratepy.types.data_types import TypeKind, innermost

#: In the conditions of a match, a column with this id stands for the part.
_PART: Final = (PART_ID,)
_NOTHING: Final = Domain(values=frozenset())
#: The rough time in nanoseconds for encoding a key.
_KEY_NS: Final = 1_500
#: Searching a segment for one range of keys takes as long as scanning this many rows. A few ranges always pay.
_ROWS_PER_RANGE: Final = 64
_FEW_RANGES: Final = 256


class Probe(msgspec.Struct, frozen=True):
    """A search of one index."""

    #: The index's place in its :class:`LookupPlan`.
    number: int
    spec: IndexSpec
    path: AccessPath
    lookup: Lookup
    #: The values that each of the first parts may have, and the number of keys or ranges that they make.
    domains: Sequence[Domain]
    key_count: int


class Search(msgspec.Struct, frozen=True):
    """Probes that together find all rows that pass a filter."""

    probes: Sequence[Probe]
    #: The conditions that hold for all those rows, provided that the indexes are exact.
    decided: int


def list_searches(
    plan: LookupPlan, choices: Choices, paths: Container[AccessPath], context: StatementContext, segment_rows: int
) -> Iterator[Search]:
    """Yield the searches that need only the indexes of some access paths, the most promising first.

    None has so many keys that a scan of a segment with ``segment_rows`` rows would be faster.
    """
    for match in choices.matches:
        if isinstance(match, UnionMatch):
            search = _bind_union(plan, match, paths, context, segment_rows)
        elif plan.indexes[match.number].path in paths:
            search = _bind_key(plan, match, context, segment_rows)
        else:
            continue
        if search is not None:
            yield search


def is_scan_faster(spec: IndexSpec, range_count: int, rows: int) -> bool:
    """Return True if testing a segment's rows costs less than a search for each of so many ranges.

    That is never assumed for numerics and the like, which a scan may compare with a list row by row.
    """
    is_many = range_count > max(_FEW_RANGES, rows // _ROWS_PER_RANGE)
    return is_many and all(part.form is not Form.ORDER_KEY for part in spec.parts)


def bind_order(spec: IndexSpec, order: OrderMatch, context: StatementContext) -> KeyRange | None:
    """Return one range with all wanted keys, or None unless the parts before the ordered ones have one value each.

    For an index of (shop, created), ``shop = 1 AND created >= 5 ORDER BY created`` has one *fixed* part, and gives the
    keys of shop 1 from 5 on.
    """
    equal: list[Any] = []
    for part, conditions in zip(spec.parts[: order.fixed + 1], order.key.parts, strict=False):
        domain, _ = _compute_domain(part, conditions, context)
        if len(equal) < order.fixed:
            if domain is None or domain.values is None or len(values := _list_values(domain)) != 1:
                return None
            equal += values
        # This is the first ordered part, whose ends narrow the range. The ends of a list are valid only if Python
        # orders its type as the index does.
        elif domain is not None and not domain.allows_null:
            if domain.values is None or part.type.kind in ORDERED_KINDS:
                return spec.key_range(equal, low=domain.low, high=domain.high)
    return spec.key_range(equal)


def _bind_union(
    plan: LookupPlan, union: UnionMatch, paths: Container[AccessPath], context: StatementContext, segment_rows: int
) -> Search | None:
    """Return the probes of the best search for each branch of an OR, or None if a branch has none."""
    probes: list[Probe] = []
    decided = union.bit
    for branch in union.branches:
        search = next(list_searches(plan, branch, paths, context, segment_rows), None)
        if search is None:
            return None
        probes += search.probes
        # The OR is decided only if each branch is decided entirely.
        if search.decided != branch.all_conditions:
            decided = 0
    return Search(probes, decided)


def _bind_key(plan: LookupPlan, match: KeyMatch, context: StatementContext, segment_rows: int) -> Search | None:
    """Use lists of values for as many parts as have them, and then a range of the next part."""
    spec, path = plan.indexes[match.number]
    # Such an index only finds candidates, so it has no domains and decides nothing.
    if spec.parts[0].has_lexemes:
        found = look_up_lexemes(spec, match.parts[0], context)
        return None if found is None else Search((Probe(match.number, spec, path, found, (), 1),), 0)
    domains: list[Domain] = []
    lists: list[list[Any]] = []
    decided, key_count = 0, 1
    for part, conditions in zip(spec.parts, match.parts, strict=False):
        domain, exact = _compute_domain(part, conditions, context)
        if domain is None:
            break
        if domain.values is None:
            count = domain.allows_null + (len(domain.alternatives) or 1)  # Each range counts as one key.
        else:
            count = domain.allows_null + len(domain.values)
        # The keys are all combinations of the values of the parts. If those become too many, use only the earlier
        # parts.
        if key_count * count > limits.LOOKUP_VALUES_MAX:
            break
        is_one_search = not domains and part.form is Form.INTEGER  # NumPy finds a list of integers all at once.
        if not is_one_search and is_scan_faster(spec, key_count * count, segment_rows):
            break
        key_count *= count
        decided |= exact
        domains.append(domain)
        if domain.values is None:
            break  # After a range, the keys for the values of later parts are not adjacent.
        lists.append(_list_values(domain))
    # A row with an empty array need not be in the index. So a part with elements must have a domain, which such a row
    # could not satisfy anyway.
    if not domains or (spec.has_elements and any(part.has_elements for part in spec.parts[len(domains) :])):
        return None
    spend_work(_KEY_NS * key_count)
    # The last domain is a range, which is searched for each combination of the values before it.
    if len(lists) < len(domains):
        lookup = Lookup([found for equal in product(*lists) for found in _list_ranges(spec, equal, domains[-1])])
    elif len(lists) == 1:
        lookup = spec.look_up(lists[0])
    else:
        lookup = Lookup([spec.key_range(equal) for equal in product(*lists)])
    return Search((Probe(match.number, spec, path, lookup, domains, key_count),), decided)


def _list_values(domain: Domain) -> list[Any]:
    assert domain.values is not None
    return [*domain.values, None] if domain.allows_null else [*domain.values]


def _list_ranges(spec: IndexSpec, equal: Sequence[Any], domain: Domain) -> Iterator[KeyRange]:
    """Yield the ranges of keys that begin with the values ``equal``, and go on with a value of the domain."""
    if domain.allows_null:
        yield spec.key_range((*equal, None))
    if not domain.alternatives:
        yield spec.key_range(equal, low=domain.low, high=domain.high)
    for span in domain.alternatives:
        low = max((end for end in (span.low, domain.low) if end is not None), default=None)
        high = min((end for end in (span.high, domain.high) if end is not None), default=None)
        yield spec.key_range(equal, low=low, high=high)


def _compute_domain(
    part: KeyPart, conditions: Sequence[PartCondition], context: StatementContext
) -> tuple[Domain | None, int]:
    """Return the values that a part may have, or None for any, and the conditions that all those values satisfy."""
    each, exact = [], 0
    for condition in conditions:
        # This is a condition such as `tags @> [1, 2]`.
        if condition.needs_all:
            return _compute_required_element(part, condition, context)
        bounds = compute_bounds(condition.restriction, _PART, context)
        each.append(bounds)
        if bounds.is_exact:
            exact |= condition.bit
    bounds = each[0] if len(each) == 1 else intersect_bounds(each)
    domain = _NOTHING if bounds.is_empty else bounds.domains.get(PART_ID)
    if domain is not None and domain.values is not None:
        return domain, exact
    # `compute_bounds` gives ranges only for the types that Python orders as SQL does.
    if part.type.kind not in ORDERED_KINDS:
        return _compute_unordered_domain(conditions, context), 0
    if domain is None or (domain.low is None and domain.high is None and not _has_bounded_alternatives(domain)):
        return None, 0
    return domain, exact


def _has_bounded_alternatives(domain: Domain) -> bool:
    return bool(domain.alternatives) and all(
        span.low is not None or span.high is not None for span in domain.alternatives
    )


def _compute_required_element(
    part: KeyPart, condition: PartCondition, context: StatementContext
) -> tuple[Domain | None, int]:
    """Return a domain with one of the values that an array must all have, and the conditions that this decides.

    For ``tags @> [1, 2]``, it is enough to look up 1 and to test the rows that are found. For an empty list, every
    array passes, so there is no domain.
    """
    assert isinstance(condition.restriction, Term)
    required = evaluate_values(condition.restriction, context)
    domain, exact = _compute_domain(part, [PartCondition(condition.restriction, condition.bit)], context)
    if not required or domain is None or domain.values is None:
        return None, 0
    first = Domain(values=frozenset(sorted(domain.values, key=str)[:1]))
    return first, (exact if len(required) == 1 else 0)


def _compute_unordered_domain(conditions: Sequence[PartCondition], context: StatementContext) -> Domain | None:
    """Return a list or a range of a type that an index can order although Python cannot, such as a numeric or UUID.

    It may be wider than the conditions, since it takes ``>`` for ``>=``, so it decides none of them.
    """
    low = high = None
    for term in (term for condition in conditions for term in required_parts(condition.restriction)):
        if not isinstance(term, Term) or term.is_negated or term.column is None or term.column.id != PART_ID:
            continue
        kind = term.column.type
        # The values are used as keys without a cast, so they must have the part's type, unless that is a numeric.
        is_alike = kind.kind is TypeKind.NUMERIC or all(innermost(value.type) == kind for value in term.values)
        values = evaluate_values(term, context) if is_alike and isinstance(term.operand, Column) else None
        if not values or not all(isinstance(value, str | int | Decimal) for value in values):
            continue
        if term.is_equality:
            return Domain(values=frozenset(values))
        if term.operator in ("op_>", "op_>="):
            low = values[0]
        elif term.operator in INEQUALITIES:
            high = values[0]
    return None if low is None and high is None else Domain(low, high)
