"""Plans the materialized WITH queries and repeated sums that a query reads, as subplans that run before it.

Each subplan returns only the columns that its optimized readers still need. It names each by its index among all
columns of the WITH query, which is the ``source`` by which a :class:`~cratepy.model.plan.relations.MaterializedScan`
finds it.

Repeated sums are computed only for the groups that some reader wants. A reader's condition may have the value of a
subquery, as in ``shop = (SELECT max(id) FROM shops)``. That subquery then runs before the sums, unless it reads them.

A *reader* is a scan of the materialized rows. If two readers filter by ``shop = 1`` and ``shop = 2``, the sums are
computed for ``shop = 1 OR shop = 2``. ``sql.plan.repeated_sums`` explains why sums are shared. A *slot* is the number
under which a subplan stores its result. Start at ``plan_materialized``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import replace

import msgspec

from cratepy.model.plan.expressions import (
    Aggregate,
    Expression,
    Literal,
    OuterColumn,
    Parameter,
    SubqueryValue,
    conjuncts,
)
from cratepy.model.plan.plans import GUARD, MATERIALIZED, MATERIALIZED_FOR_STEPS, SHARED, QueryPlan, SubPlan
from cratepy.model.plan.relations import (
    ROW_POSITION,
    Aggregation,
    Filter,
    Item,
    Limit,
    MaterializedScan,
    Project,
    Relation,
    Sort,
    Values,
    output_columns,
)
from cratepy.model.plan.walk import (
    child_expressions,
    column_ids,
    conjunction,
    disjunction,
    expressions_of,
    map_relations,
    operators,
    reference,
    subexpressions,
    substitute,
    unused_ids,
)
from cratepy.plan_analysis.can_raise import may_fail
from cratepy.plan_analysis.repeatability import is_volatile_relation
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.analyzed_statements import AnalyzedLocking
from cratepy.support.records import dataclass
from cratepy.types.data_types import BIGINT


@dataclass(frozen=True, slots=True)
class Definition:
    """The query of a materialized relation. Its number is its index among those of the statement."""

    relation: Relation
    #: True if it is no WITH query, but a repeated part of one query. Other steps of the statement do not read it.
    is_shared_by_planner: bool = False
    #: The output columns by which the conditions of its readers may restrict it.
    key_ids: frozenset[int] = frozenset()
    #: Set for a query with a locking clause. ``relation`` then only serves for estimates, and says what it reads.
    locking: AnalyzedLocking | None = None

    def with_relation(self, relation: Relation) -> Definition:
        return replace(self, relation=relation)


@dataclass(frozen=True, slots=True)
class _Read:
    """A scan of a materialized relation."""

    scan: MaterializedScan
    #: False in another materialized relation, whose subqueries have slots of their own.
    is_in_query: bool
    #: The slot of the GUARD subplan that has the scan, if it is in one.
    guard_slot: int | None = None


def plan_materialized(
    reader: Relation,
    reader_plan: QueryPlan,
    definitions: Sequence[Definition],
    plan: Callable[[Relation, int], QueryPlan],
    plan_locking: Callable[[int, AnalyzedLocking], SubPlan],
    *,
    is_step: bool,
) -> tuple[SubPlan, ...]:
    """Return the subplans of ``reader_plan``, preceded by those of the materialized relations that it needs, each after
    those that it reads. ``plan`` takes a relation and the first slot for its subqueries.

    ``is_step`` means that later steps of the statement read the same rows. All columns are then kept, and the WITH
    query runs even if this step does not need it, because the step may change the tables that it reads.
    """
    reads: dict[int, list[_Read]] = {}
    subqueries = {subplan.slot: subplan for subplan in reader_plan.subplans if not subplan.is_materialized}

    def is_for_steps(number: int) -> bool:
        return is_step and not definitions[number].is_shared_by_planner

    def add_reads(relation: Relation, planned: QueryPlan) -> None:
        is_in_query = planned is reader_plan
        written = _find_materialized_scans([relation] if is_step else ())
        found = [_Read(scan, is_in_query) for scan in written if is_for_steps(scan.number)]
        found += [_Read(scan, is_in_query) for scan in _find_materialized_scans(p.relation for p in planned.phases)]
        for subplan in planned.subplans:
            guard_slot = subplan.slot if is_in_query and subplan.kind == GUARD else None
            found += [
                _Read(scan, is_in_query, guard_slot) for scan in _find_materialized_scans(_list_roots(subplan.plan))
            ]
        for read in found:
            reads.setdefault(read.scan.number, []).append(read)

    add_reads(reader, reader_plan)
    subplans: list[SubPlan] = []
    dropped: set[int | None] = set()
    earlier = list_in_reading_order([reader], definitions)
    # In this order, all readers of a relation are known when it is planned.
    while earlier:
        if (number := earlier.pop()) not in reads:
            continue
        definition, readers = definitions[number], reads[number]
        if (locking := definition.locking) is not None:
            if locking.bounds is None:
                locking = _restrict_locks(
                    locking, readers, None if is_step else _find_count(reader, definitions, number)
                )
            subplans.append(locked := plan_locking(number, locking))
            assert locked.locking is not None
            for query in (locked.plan, *locked.locking.queries):
                add_reads(definition.relation, query)
            continue
        early = _find_early_subqueries(subqueries, set(earlier)) if definition.key_ids else {}
        wanted = [(read, _find_key_condition(definition, read, early.keys())) for read in readers]
        if definition.key_ids and all(
            condition is not None or read.guard_slot is not None for read, condition in wanted
        ):
            # A GUARD subplan runs only after an error, so it is dropped if it alone would need all groups. After an
            # error, the query then runs again without shared sums (the UNSHARED subplan).
            dropped |= {read.guard_slot for read, condition in wanted if condition is None}
            wanted = [(read, condition) for read, condition in wanted if condition is not None]
        if not wanted:
            continue
        rows, slots = _restrict(definition.relation, wanted)
        if not definition.is_shared_by_planner and not is_step:
            rows = _drop_unwanted_rows(rows, [read.scan for read in readers])
        relation = _with_columns(rows, {column.source for read, _ in wanted for column in read.scan.columns})
        needed = tuple(sorted({needed for slot in slots for needed in early[slot]}))
        planned = plan(relation, len(subqueries) if needed else 0)
        kind = SHARED if definition.is_shared_by_planner else MATERIALIZED_FOR_STEPS if is_step else MATERIALIZED
        subplans.append(SubPlan(slot=number, kind=kind, plan=planned, needed_slots=needed))
        add_reads(relation, planned)
    return (*reversed(subplans), *(subplan for subplan in reader_plan.subplans if subplan.slot not in dropped))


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


def put_key_conditions_first(reader: Relation, definitions: Sequence[Definition]) -> Relation:
    """Make the scans of shared sums test their keys first, as the optimizer would below an aggregation.

    In ``1 / total > 0 AND shop = 1``, the division then never sees a group that only another reader wants.
    """

    def change(scan: Relation) -> Relation:
        if not isinstance(scan, MaterializedScan) or scan.filter is None or not may_fail(scan.filter):
            return scan
        keys = _map_keys(definitions[scan.number], scan).keys()
        parts = sorted(conjuncts(scan.filter), key=lambda part: not column_ids(part) <= keys)
        return msgspec.structs.replace(scan, filter=conjunction(parts)) if keys else scan

    return map_relations(reader, change)


def _map_keys(definition: Definition, scan: MaterializedScan) -> dict[int, Expression]:
    """Return the definition's column for each key that a scan reads, by its id in the scan."""
    outputs = enumerate(output_columns(definition.relation))
    keys = {str(position): reference(column) for position, column in outputs if column.id in definition.key_ids}
    return {column.id: keys[column.source] for column in scan.columns if column.source in keys}


def _find_early_subqueries(subqueries: Mapping[int, SubPlan], numbers: Set[int]) -> dict[int, set[int]]:
    """Return the subqueries that can run as soon as the materialized relations with these ``numbers`` are computed.

    The slot of each maps to the slots that have to be evaluated for it, including itself.
    """
    early: dict[int, set[int]] = {}
    for slot, subquery in subqueries.items():
        roots = _list_roots(subquery.plan)
        used = _find_slots(part for root in roots for step in operators(root) for part in expressions_of(step))
        if used <= early.keys() and all(scan.number in numbers for scan in _find_materialized_scans(roots)):
            early[slot] = {slot}.union(*(early[other] for other in used))
    return early


def _find_key_condition(definition: Definition, read: _Read, early_slots: Set[int]) -> Expression | None:
    """Return what a reader requires of the keys, over the definition's columns, or None if it may want any row."""
    values = _map_keys(definition, read.scan)
    conditions = _list_movable_conditions(read.scan, values.keys(), early_slots if read.is_in_query else set())
    return substitute(conjunction(conditions), values) if definition.key_ids and conditions else None


def _list_movable_conditions(scan: MaterializedScan, known_ids: Set[int], early_slots: Set[int]) -> list[Expression]:
    """Return the parts of a reader's filter that its WITH query can test: the movable ones over ``known_ids``."""
    return [part for part in conjuncts(scan.filter) if column_ids(part) <= known_ids and _is_movable(part, early_slots)]


def _is_movable(condition: Expression, early_slots: Set[int]) -> bool:
    """Return True if a condition can be tested before its query runs, when only ``early_slots`` have values."""
    is_correlated = any(isinstance(part, OuterColumn) for part in subexpressions(condition))
    return not is_correlated and not is_volatile(condition) and _find_slots([condition]) <= early_slots


def _restrict(relation: Relation, wanted: Sequence[tuple[_Read, Expression | None]]) -> tuple[Relation, set[int]]:
    """Return the relation without the rows whose keys no reader wants, and the slots of the values that it now needs.

    An aggregate that can fail is computed only for the groups of the readers that use it.
    """
    restriction = _combine_conditions([condition for _, condition in wanted])
    added = [] if restriction is None else [restriction]
    if isinstance(relation, Aggregation):
        keys = {key.id: key.expression for key in relation.keys}
        sources = {column.id: str(position) for position, column in enumerate(output_columns(relation))}
        aggregates = []
        for item in relation.aggregates:
            call, source = item.expression, sources[item.id]
            assert isinstance(call, Aggregate)
            guard = _combine_conditions(
                [condition for read, condition in wanted if any(c.source == source for c in read.scan.columns)]
            )
            if guard is not None and guard != restriction and any(map(may_fail, child_expressions(call))):
                added.append(guard)
                both = conjunction([substitute(guard, keys), *conjuncts(call.filter)])
                call = msgspec.structs.replace(call, filter=both)
            aggregates.append(Item(item.id, item.name, call))
        relation = msgspec.structs.replace(relation, aggregates=tuple(aggregates))
    return relation if restriction is None else Filter(relation, restriction), _find_slots(added)


def _find_count(reader: Relation, definitions: Sequence[Definition], number: int) -> Expression | None:
    """Return the LIMIT of a materialized relation's only reader, if that simply takes its first rows."""
    trees = [reader, *(definition.relation for definition in definitions)]
    scans = [scan for scan in _find_materialized_scans(trees) if scan.number == number]
    positions = [reference(column) for scan in scans for column in scan.columns if column.source == ROW_POSITION]
    for limit in operators(reader):
        if type(limit) is Limit and limit.offset is None and isinstance(limit.count, Literal | Parameter):
            step = limit.child
            while isinstance(step, Project) or (isinstance(step, Sort) and step.keys[0].expression in positions):
                step = step.child
            if [step] == scans:
                return limit.count
    return None


def _restrict_locks(locking: AnalyzedLocking, readers: Sequence[_Read], count: Expression | None) -> AnalyzedLocking:
    """Keep a query without a limit from locking the rows that its reader's LIMIT or conditions drop."""
    if count is not None:
        items = Item(1, "count", count), Item(2, "offset", Literal(None, BIGINT))
        return msgspec.structs.replace(locking, bounds=Project(Values(rows=((),), columns=()), items))
    if not locking.takes_conditions:
        return locking
    candidates = _drop_unwanted_rows(locking.candidates, [read.scan for read in readers])
    return msgspec.structs.replace(locking, candidates=candidates)


def _drop_unwanted_rows(query: Relation, scans: Sequence[MaterializedScan]) -> Relation:
    """Filter a WITH query by what its readers require, as far as that can neither fail nor skip a volatile call."""
    columns = {str(position): reference(column) for position, column in enumerate(output_columns(query))}
    conditions = []
    for scan in scans:
        values = {column.id: columns[column.source] for column in scan.columns if column.source in columns}
        movable = _list_movable_conditions(scan, values.keys(), set())
        # Even a constant such as "10 / $1" may be guarded by a condition that stays with the reader.
        parts = [part for part in movable if not may_fail(part, lambda constant: not isinstance(constant, Parameter))]
        conditions.append(substitute(conjunction(parts), values) if parts else None)
    wanted = _combine_conditions(conditions)
    return query if wanted is None or is_volatile_relation(query) else Filter(query, wanted)


def _combine_conditions(conditions: Sequence[Expression | None]) -> Expression | None:
    """Return the condition for the rows that any of several readers wants. None stands for all rows."""
    distinct: list[Expression] = []
    for condition in conditions:
        if condition is None:
            return None
        if condition not in distinct:
            distinct.append(condition)
    return disjunction(distinct) if distinct else None


def _find_slots(expressions: Iterable[Expression]) -> set[int]:
    """Return the slots of the subqueries whose values the expressions use."""
    parts = (part for expression in expressions for part in subexpressions(expression))
    return {part.slot for part in parts if isinstance(part, SubqueryValue)}


def _list_roots(plan: QueryPlan) -> list[Relation]:
    """Return the root operator of every phase of a plan and of its subplans."""
    return [phase.relation for part in (plan, *(subplan.plan for subplan in plan.subplans)) for phase in part.phases]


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
