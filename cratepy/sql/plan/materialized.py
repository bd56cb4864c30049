"""Plans the materialized WITH queries and repeated sums that a query reads, as subplans that run before it.

Each subplan returns only the columns that its optimized readers still need. It names each by its index among all
columns of the WITH query, which is the ``source`` by which a :class:`~cratepy.model.plan.relations.MaterializedScan`
finds it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace

from cratepy.functions.can_raise import may_fail
from cratepy.functions.volatility import is_volatile
from cratepy.model.plan.expressions import Expression, OuterColumn, SubqueryValue, conjuncts
from cratepy.model.plan.plans import MATERIALIZED, MATERIALIZED_FOR_STEPS, QueryPlan, SubPlan
from cratepy.model.plan.relations import Filter, Item, MaterializedScan, Project, Relation, output_columns
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    disjunction,
    operators,
    reference,
    subexpressions,
    substitute,
    unused_ids,
)
from cratepy.records import dataclass


@dataclass(frozen=True, slots=True)
class Definition:
    """The query of a materialized relation. Its number is its index among those of the statement."""

    relation: Relation
    #: True if it is no WITH query, but a repeated part of one query. Other steps of the statement do not read it.
    is_shared_by_planner: bool = False
    #: The output columns by which the conditions of its readers may restrict it.
    key_ids: frozenset[int] = frozenset()

    def with_relation(self, relation: Relation) -> Definition:
        return replace(self, relation=relation)


def plan_materialized(
    reader: Relation,
    reader_plan: QueryPlan,
    definitions: Sequence[Definition],
    plan: Callable[[Relation], QueryPlan],
    *,
    is_step: bool,
) -> tuple[SubPlan, ...]:
    """Return the subplans of the materialized relations that ``reader`` needs, each after those that it reads.

    ``is_step`` means that later steps of the statement read the same rows. All columns are then kept, and the WITH
    query runs even if this step does not need it, because the step may change the tables that it reads.
    """
    scans: dict[int, list[MaterializedScan]] = {}

    def is_for_steps(number: int) -> bool:
        return is_step and not definitions[number].is_shared_by_planner

    def add_reads(relation: Relation, planned: QueryPlan) -> None:
        written = [
            scan for scan in _find_materialized_scans([relation] if is_step else ()) if is_for_steps(scan.number)
        ]
        for scan in (*written, *_find_materialized_scans(_phase_relations(planned))):
            scans.setdefault(scan.number, []).append(scan)

    add_reads(reader, reader_plan)
    subplans: list[SubPlan] = []
    # In this order, all readers of a relation are known when it is planned.
    for number in reversed(list_in_reading_order([reader], definitions)):
        if number in scans:
            sources = {column.source for scan in scans[number] for column in scan.columns}
            relation = _with_columns(_restrict(definitions[number], scans[number]), sources)
            kind, planned = MATERIALIZED_FOR_STEPS if is_for_steps(number) else MATERIALIZED, plan(relation)
            subplans.append(SubPlan(slot=number, kind=kind, plan=planned))
            add_reads(relation, planned)
    return tuple(reversed(subplans))


def list_in_reading_order(readers: Iterable[Relation], definitions: Sequence[Definition]) -> list[int]:
    """Return the numbers of the materialized relations that these trees need, each after those that it reads."""
    ordered: dict[int, None] = {}
    reads: dict[int, list[int]] = {}
    pending = sorted({scan.number for scan in _find_materialized_scans(readers)}, reverse=True) if definitions else []
    while pending:
        if (number := pending[-1]) in reads:
            ordered[pending.pop()] = None
        else:
            reads[number] = sorted({scan.number for scan in _find_materialized_scans([definitions[number].relation])})
            pending += reversed(reads[number])
    return list(ordered)


def _restrict(definition: Definition, scans: Sequence[MaterializedScan]) -> Relation:
    """Return the query without the rows whose keys no reader wants, so that their conditions reach its scans."""
    outputs = enumerate(output_columns(definition.relation))
    keys = {str(position): reference(column) for position, column in outputs if column.id in definition.key_ids}
    wanted: list[Expression] = []
    for scan in scans:
        values = {column.id: keys[column.source] for column in scan.columns if column.source in keys}
        conditions = [
            part for part in conjuncts(scan.filter) if column_ids(part) <= values.keys() and _is_movable(part)
        ]
        if not keys or not conditions:
            return definition.relation
        if (condition := substitute(conjunction(conditions), values)) not in wanted:
            wanted.append(condition)
    return Filter(definition.relation, disjunction(wanted))


def _is_movable(condition: Expression) -> bool:
    """Return True if a condition can be tested earlier, before the subqueries of its query have run."""
    is_late = any(isinstance(part, OuterColumn | SubqueryValue) for part in subexpressions(condition))
    return not is_late and not is_volatile(condition) and not may_fail(condition)


def _phase_relations(plan: QueryPlan) -> list[Relation]:
    """Return the root operator of every phase of a plan and of its subplans."""
    return [phase.relation for one in (plan, *(subplan.plan for subplan in plan.subplans)) for phase in one.phases]


def _find_materialized_scans(relations: Iterable[Relation]) -> list[MaterializedScan]:
    """Return the scans of WITH queries in these trees. A scan with a negative number has its subplan already."""
    steps = (step for relation in relations for step in operators(relation))
    return [step for step in steps if isinstance(step, MaterializedScan) and step.number >= 0]


def _with_columns(relation: Relation, sources: set[str]) -> Relation:
    """Project the output columns whose positions, written as strings, are in ``sources``.

    Each is named after its position. One is always kept: a batch without columns loses its row count.
    """
    columns = output_columns(relation)
    first_id = next(unused_ids(relation))
    indexes = [index for index in range(len(columns)) if str(index) in sources] or [0]
    return Project(relation, tuple(Item(first_id + index, str(index), reference(columns[index])) for index in indexes))
