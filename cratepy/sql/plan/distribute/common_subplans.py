"""Eliminates common subplans: finds aggregations that a statement computes more than once, and gives them the same
number.

They arise, for example, when a WITH query or a view is referenced twice. A node keeps the result of a marked one for
its other uses. That works only if it reads nothing but the node's shards, so one that needs an exchange instead becomes
a phase with several readers (``FragmentBuilder.compute_once``).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

import msgspec
import xxhash

from cratepy import limits
from cratepy.model.plan.expressions import Column, SubqueryValue
from cratepy.model.plan.plans import QueryPlan, ShardSource
from cratepy.model.plan.relations import (
    Aggregation,
    Item,
    OutputColumn,
    PartitionColumn,
    Relation,
    Scan,
    ScanColumn,
    children,
    with_children,
)
from cratepy.model.plan.walk import expressions_of, operators, outer_references, subexpressions
from cratepy.plan_analysis.repeatability import is_repeatable_relation
from cratepy.sql.plan.cost.cardinality import estimate_cardinality
from cratepy.sql.plan.cost.estimates import Estimates


def mark_common_aggregations(plan: QueryPlan, estimates: Estimates) -> QueryPlan:
    """Return the plan with ``shared`` set on the outermost aggregations that occur more than once in it.

    Subplans are included. Only aggregations that ``_may_be_shared`` accepts are marked, and equal ones get the same
    hash as their mark.
    """
    found = [
        (operator, phase)
        for query_plan in (plan, *(sub.plan for sub in plan.subplans))
        for phase in query_plan.phases
        for operator in operators(phase.relation)
        if isinstance(operator, Aggregation)
    ]
    if len(found) < 2:
        return plan
    digests = {
        id(operator): _fingerprint(operator, phase.shards)
        for operator, phase in found
        if _may_be_shared(operator, estimates)
    }
    counts = Counter(digests.values())

    def marked(relation: Relation) -> Relation:
        if counts[digest := digests.get(id(relation), 0)] > 1:
            return msgspec.structs.replace(relation, shared=digest)
        return with_children(relation, [marked(child) for child in children(relation)])

    def with_marks(query_plan: QueryPlan) -> QueryPlan:
        phases = tuple(msgspec.structs.replace(phase, relation=marked(phase.relation)) for phase in query_plan.phases)
        subplans = tuple(msgspec.structs.replace(sub, plan=with_marks(sub.plan)) for sub in query_plan.subplans)
        return msgspec.structs.replace(query_plan, phases=phases, subplans=subplans)

    return with_marks(plan) if max(counts.values(), default=0) > 1 else plan


def find_repeated_aggregations(relation: Relation, estimates: Estimates) -> dict[int, int]:
    """Return the fingerprints of the aggregations that one query would compute several times, by their identities.

    An aggregation does not count if it is repeated only because one above it is.
    """
    by_size: dict[int, list[Aggregation]] = {}
    _list_by_size(relation, by_size)
    alike = (groups for same_size in by_size.values() if len(same_size) > 1 for groups in same_size)
    digests = {id(groups): _fingerprint(groups, ()) for groups in alike if _may_be_shared(groups, estimates)}
    counts, waiting = Counter[int](), [relation]
    while waiting:
        operator = waiting.pop()
        if (digest := digests.get(id(operator))) is not None:
            counts[digest] += 1
        if digest is None or counts[digest] == 1:
            waiting += children(operator)
    return {identity: digest for identity, digest in digests.items() if counts[digest] > 1}


def _list_by_size(relation: Relation, found: dict[int, list[Aggregation]]) -> int:
    """Add a tree's aggregations to ``found`` by the number of their operators, and return that of the tree."""
    size = 1
    for child in children(relation):
        size += _list_by_size(child, found)
    if isinstance(relation, Aggregation):
        found.setdefault(size, []).append(relation)
    return size


def _may_be_shared(groups: Aggregation, estimates: Estimates) -> bool:
    """Return True if an aggregation depends only on shards and statement parameters, and is likely small enough to
    keep.
    """
    below = list(operators(groups))
    parts = (
        part for operator in below for expression in expressions_of(operator) for part in subexpressions(expression)
    )
    return (
        all(isinstance(operator, Scan) for operator in below if not children(operator))
        and not any(isinstance(part, SubqueryValue) for part in parts)
        and not outer_references(groups)
        and is_repeatable_relation(groups)
        and (estimate_cardinality(groups, estimates) or 0) <= limits.EARLY_ROWS_MAX
    )


def _fingerprint(groups: Aggregation, sources: Sequence[ShardSource]) -> int:
    """Return a non-zero hash of an aggregation's tree and the shards that it reads, ignoring column ids and names."""
    tables = {operator.table_uuid for operator in operators(groups) if isinstance(operator, Scan)}
    shards = sorted(repr(source) for source in sources if source.scanned_uuid in tables)
    tokens: list[object] = []
    _append_tokens(groups, {}, tokens)
    return xxhash.xxh3_64_intdigest(repr([*tokens, shards]).encode()) >> 1 | 1


def _append_tokens(value: Any, numbers: dict[int, int], tokens: list[object]) -> None:
    """Flatten a plan value into tokens for hashing.

    Columns are numbered in order of appearance, in place of ids and names. The expression of a partition column stays
    as it is, because its ids are those of the table, which may coincide with those of the plan.
    """
    if isinstance(value, PartitionColumn):
        tokens.append(value)
    elif isinstance(value, tuple):
        tokens.append(len(value))
        for item in value:
            _append_tokens(item, numbers, tokens)
    elif isinstance(value, msgspec.Struct):
        tokens.append(type(value).__name__)
        is_column = isinstance(value, Column | Item | ScanColumn | OutputColumn)
        for field in value.__struct_fields__:
            if is_column and field == "id":
                tokens.append(numbers.setdefault(getattr(value, field), len(numbers)))
            elif not (is_column and field == "name"):
                _append_tokens(getattr(value, field), numbers, tokens)
    else:
        tokens.append(value)
