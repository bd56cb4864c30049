"""Plans the materialized WITH queries that a query reads, as subplans that run before it.

Each subplan returns only the columns that its optimized readers still need. It names each by its index among all
columns of the WITH query, which is the ``source`` by which a :class:`~cratepy.model.plan.relations.MaterializedScan`
finds it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from cratepy.model.plan.plans import MATERIALIZED, MATERIALIZED_FOR_STEPS, QueryPlan, SubPlan
from cratepy.model.plan.relations import Item, MaterializedScan, Project, Relation, output_columns
from cratepy.model.plan.walk import operators, reference, unused_ids


def plan_materialized(
    reader: Relation,
    reader_plan: QueryPlan,
    definitions: Sequence[Relation],
    plan: Callable[[Relation], QueryPlan],
    *,
    is_step: bool,
) -> tuple[SubPlan, ...]:
    """Return the subplans of the materialized WITH queries that ``reader`` needs, each after those that it reads.

    ``is_step`` means that later steps of the statement read the same rows. All columns are then kept, and the WITH
    query runs even if this step does not need it, because the step may change the tables that it reads.
    """
    needed: dict[int, set[str]] = {}

    def add_reads(relation: Relation, planned: QueryPlan) -> None:
        for scan in _find_materialized_scans([relation] if is_step else _phase_relations(planned)):
            needed.setdefault(scan.number, set()).update(column.source for column in scan.columns)

    add_reads(reader, reader_plan)
    subplans: list[SubPlan] = []
    while needed:
        # A WITH query reads only those with lower numbers, so all readers of the highest one are known.
        number = max(needed)
        relation = _with_columns(definitions[number], needed.pop(number))
        planned = plan(relation)
        subplans.append(SubPlan(slot=number, kind=MATERIALIZED_FOR_STEPS if is_step else MATERIALIZED, plan=planned))
        add_reads(relation, planned)
    return tuple(reversed(subplans))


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
