"""Plans lookup joins: a small input runs first, and its keys become a condition of the scans that it is joined to.

::

    SELECT title FROM orders JOIN lines ON order_id = orders.id JOIN products ON products.id = product_id
    WHERE customer_id = 7

    slot -1   Scan orders, customer_id = 7
    slot -2   Scan lines, order_id = ANY(the ids of slot -1)
    rest      the same joins of slot -1, slot -2 and Scan products, id = ANY(the product ids of slot -2)

The joins stay as they are, so a condition may keep rows that have no partner. Keys therefore come from single tables
where they can, whatever the order of the joins. Each step is then one scan, which needs neither the engine nor streams.
Start at ``split_lookups``.

Compiling the rest once the keys are known would take several times as long as the lookups. Runtime filters remain for
large joins, because they test up to a million keys far faster than such a list does.

A *slot* holds the rows of an input that has run first. A scan is *narrowed* once it has the condition with the keys. A
*page* is the result of a LIMIT. If the join may drop rows, the page is computed in *rounds*, each from more of its
input's first rows than the last (``pages``).

A ``Link`` is an equality of a join: the rows of its ``key`` side are needed only if they match its ``value`` side. A
``Path`` is the child indexes that lead to an operator. A *step* is something that runs before the rest: a ``Part``
fills a slot, a ``KeyList`` lists its keys, and ``PageStart`` and ``PageEnd`` enclose the steps of a round. If a step
finds too many keys, the lookups are *given up*, and the query runs as a plain join.

``paths`` has the switches of optimizations. ``may_try`` and ``take_path`` return False for one that is switched off,
and the latter also records its use. Tests can *force* them whatever the sizes, and ``pays`` then ignores its estimate.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from cratepy import limits
from cratepy.model.plan.expressions import Call, Expression, Literal, SubqueryValue, conjuncts
from cratepy.model.plan.lookup_steps import KeyList, PageEnd, PageStart
from cratepy.model.plan.relations import (
    ROW_POSITION,
    Aggregation,
    Apply,
    Filter,
    Join,
    Limit,
    MaterializedScan,
    RecursiveQuery,
    Relation,
    Scan,
    SeriesEvaluation,
    Sort,
    SystemScan,
    children,
    with_children,
)
from cratepy.model.plan.walk import conjunction, operators, reference
from cratepy.model.settings.access_paths import AccessPath, PlanningScope, is_forced, may_try, pays, take_path
from cratepy.plan_analysis.can_raise import may_fail, strip_widening
from cratepy.plan_analysis.repeatability import is_volatile_relation
from cratepy.sql.plan.cost.cardinality import estimate_cardinality
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.lookups.pages import PageInput, list_page_inputs
from cratepy.sql.plan.lookups.parts import KeySplit, Part
from cratepy.sql.plan.lookups.sizes import Size, Sizes
from cratepy.sql.plan.lookups.tracing import (
    Link,
    Operand,
    Path,
    find_scans,
    list_links,
    list_sources,
    replace_at,
    walk_paths,
)
from cratepy.sql.plan.rules.limits import max_input_rows
from cratepy.sql.plan.subqueries import is_self_contained
from cratepy.types.data_types import BIGINT, BOOLEAN, DataType, TypeKind, array_of

#: A query with more operators has no lookups, because the search for each of them walks the whole tree.
LOOKUP_OPERATORS_MAX: Final = 96
#: Apart from integers, timestamps and ``char(n)``, the kinds whose lists every executor tests by a hash.
_KEY_KINDS: Final = frozenset({TypeKind.TEXT, TypeKind.UUID, TypeKind.DATE})


class _Lookup(NamedTuple):
    """A small input, and a scan that can take its values as keys."""

    size: Size
    source: Operand
    path: Path
    scan: Scan
    key: Expression
    matches_null: bool


def split_lookups(
    query: Relation,
    estimates: Estimates,
    paths: PlanningScope,
    *,
    slots: Iterator[int],
    first_value_slot: int,
    is_cluster: bool,
) -> KeySplit | None:
    """Return an optimized query with its small inputs as steps, or None if that would narrow no large table.

    The lists of keys get the slots of subquery values from ``first_value_slot`` on.
    """
    steps = list(operators(query))
    if len(steps) > LOOKUP_OPERATORS_MAX or not any(isinstance(step, Join | Apply) for step in steps):
        return None
    sizes = Sizes(estimates, is_forced=is_forced(paths))
    if not any(isinstance(step, Scan) and sizes.is_worth_narrowing(step) for step in steps):
        return None
    if not may_try(AccessPath.LOOKUP_JOINS, paths):
        return None
    split = KeySplit(query, estimates, slots)
    planner = _Planner(split, sizes, paths, first_value_slot, is_cluster=is_cluster)
    limited = planner.limit_early(query)
    split.rest = planner.hand_over_keys(limited)
    if not pays(paths, not _regroups_in_rounds(split, sizes)):
        return None
    # An early LIMIT is always worth it. Lookups alone have to spare most of the rows that the query would read.
    if limited is not query or (split.steps and pays(paths, sizes.spares_most_rows(split.rest))):
        return split
    return None


def _regroups_in_rounds(split: KeySplit, sizes: Sizes) -> bool:
    """Return True if each round of a page would read all of a large table to aggregate it.

    That is so if no keys narrow its scan. Under a HAVING, the keys need an index too: such a condition usually looks
    for rare groups, so all rounds would run, and then the plain join.
    """
    if not any(isinstance(step, PageEnd) for step in split.steps):
        return False
    steps = [step for part in split.steps if isinstance(part, Part) for step in operators(part.relation)]
    groupings = [step for step in steps if isinstance(step, Aggregation)]
    if any(sizes.is_worth_narrowing(scan) and not sizes.estimate(scan).is_small for scan in _list_scans(groupings)):
        return True
    with_having = [step for step in steps if isinstance(step, Filter) and isinstance(step.child, Aggregation)]
    return any(map(sizes.is_large_without_index, _list_scans(with_having)))


def _list_scans(relations: Sequence[Relation]) -> list[Scan]:
    return [step for relation in relations for step in operators(relation) if isinstance(step, Scan)]


class _Planner:
    """Splits a query into inputs that run first and are materialized, and the rest, which reads their rows."""

    def __init__(
        self, split: KeySplit, sizes: Sizes, paths: PlanningScope, first_value_slot: int, *, is_cluster: bool
    ) -> None:
        self._split = split
        self._sizes = sizes
        self._paths = paths
        self._value_slots = itertools.count(first_value_slot)
        self._is_cluster = is_cluster

    # --- limits ---

    def limit_early(self, relation: Relation) -> Relation:
        """Apply each LIMIT of a tree before the joins and subqueries that allow it."""
        # Nothing is taken out of a recursive query or a PromQL query.
        if isinstance(relation, RecursiveQuery | SeriesEvaluation):
            return relation
        if isinstance(relation, Limit) and (paged := self._plan_page(relation)) is not None:
            return paged
        return with_children(relation, [self.limit_early(child) for child in children(relation)])

    def _plan_page(self, limit: Limit) -> Relation | None:
        """Apply a LIMIT to the deepest input that allows it, at once or in rounds. Return None if none does."""
        wanted = max_input_rows(limit)
        if wanted is None or not _may_run_first(limit):
            return None
        inputs = [found for found in list_page_inputs(limit, self._split.estimates) if self._has_large_scan(found.rows)]
        # An input is complete if each of its rows gives a result, so it needs no rounds. The last is the deepest.
        if complete := [found for found in inputs if not found.may_drop]:
            if not take_path(AccessPath.EARLY_LIMITS, self._paths):
                return None
            return self._push_limit(limit, complete[-1], wanted)
        if inputs and self._suits_rounds(limit, inputs[-1], wanted) and take_path(AccessPath.EARLY_LIMITS, self._paths):
            return self._read_in_rounds(limit, inputs[-1], wanted)
        return None

    def _has_large_scan(self, rows: Relation) -> bool:
        return any(isinstance(step, Scan) and self._sizes.is_worth_narrowing(step) for step in operators(rows))

    def _push_limit(self, limit: Limit, first: PageInput, wanted: Expression) -> Relation:
        """Limit an input of which every row gives a result. If it gives exactly one, the OFFSET moves too."""
        if first.may_repeat:
            early = Limit(first.sort_rows(self._split.unused_ids), wanted)
        else:
            early = replace(limit, child=first.sort_rows(self._split.unused_ids))
            limit = replace(limit, offset=None)
        if early.count is not None and not isinstance(early.count, Literal):
            early = replace(early, count=self._start_page(early.count))
        return replace_at(limit, first.path, self.limit_early(early))

    def _suits_rounds(self, limit: Limit, first: PageInput, wanted: Expression) -> bool:
        """Return True if a small LIMIT should join more and more of one table's first rows, until it has enough.

        That does not pay if another input is so selective that looking up its keys reads fewer rows.
        """
        if (
            not first.order
            or not isinstance(first.rows, Scan)
            or not self._sizes.estimate(Limit(first.rows, wanted)).is_small
        ):
            return False
        if is_forced(self._paths):
            return True
        others = (lookup for lookup in self._list_lookups(limit) if lookup.source.path != first.path)
        share = min((self._sizes.estimate_share(lookup.scan, lookup.key, lookup.size) for lookup in others), default=1)
        # If a fortieth of the rows has a partner, rounds read 40 pages, and a direct lookup a fortieth of the table.
        page_rows = self._sizes.estimate(Limit(first.rows, wanted)).rows
        # Rounds thus win if page_rows / share < share * table_rows. A share of 1 means that no other lookup helps.
        return share == 1 or page_rows < share * share * (estimate_cardinality(first.rows, self._split.estimates) or 0)

    def _read_in_rounds(self, limit: Limit, first: PageInput, wanted: Expression) -> Relation:
        """Make steps that compute a page from more and more of an input's first rows. Return the scan of that page."""
        assert limit.count is not None
        assert isinstance(limit.child, Sort)
        count = self._start_page(wanted)
        rows, _ = self._keep(Limit(first.sort_rows(self._split.unused_ids), count))
        page, _ = self._keep(replace_at(limit, first.path, rows))
        self._split.steps.append(
            PageEnd(value_slot=count.slot, input_slot=rows.number, page_slot=page.number, count=limit.count)
        )
        return Sort(page, limit.child.keys)

    def _start_page(self, count: Expression) -> SubqueryValue:
        """Add a step that sets how many of an input's first rows are read, and return a reference to that number."""
        start = PageStart(value_slot=next(self._value_slots), count=count)
        self._split.steps.append(start)
        return SubqueryValue(start.value_slot, BIGINT)

    # --- keys ---

    def hand_over_keys(self, tree: Relation) -> Relation:
        """Narrow the scans of a tree, each time by the smallest input. A narrowed scan may supply the next keys."""
        while lookups := list(self._list_lookups(tree)):  # Each turn narrows a scan, and none is narrowed twice.
            best = min(lookups, key=lambda lookup: lookup.size)
            same = [lookup for lookup in lookups if (lookup.source.path, lookup.path) == (best.source.path, best.path)]
            tree = self._narrow_scan(tree, same)
        return self._gather_scans(tree) if self._is_cluster and self._split.steps else tree

    def _list_lookups(self, tree: Relation) -> Iterator[_Lookup]:
        for link in list_links(tree):
            if not _are_listable(link.key.expression.type, link.value.expression.type):
                continue
            targets = [(path, scan, key) for path, scan, key in find_scans(link.key) if self._takes_keys(scan, key)]
            if not targets or (source := self._choose_source(link)) is None:
                continue
            size = self._sizes.estimate(source.rows)
            if size.is_guess and self._split.steps and not is_forced(self._paths):
                continue  # A wrong guess would end the other lookups too.
            for path, scan, key in targets:
                if self._sizes.is_selective(source.rows, scan, key):
                    yield _Lookup(size, source, path, scan, key, link.matches_null)

    def _takes_keys(self, scan: Scan, key: Expression) -> bool:
        """Return True if a scan gains from a further condition, which changes neither its errors nor its scores."""
        is_search = scan.matches or any(column.source == "_score" for column in scan.columns)
        return self._sizes.is_worth_narrowing(scan) and not (is_search or may_fail(key) or is_volatile_relation(scan))

    def _choose_source(self, link: Link) -> Operand | None:
        """Return the small input that supplies a join's keys: a LIMIT, or else the operator nearest to its table."""
        chosen = None
        for source in list_sources(link):
            if self._sizes.estimate(source.rows).is_small:
                chosen = source
                if isinstance(source.rows, Limit) and _may_run_first(source.rows):
                    return source
        return chosen if chosen is not None and _may_run_first(chosen.rows) else None

    def _narrow_scan(self, tree: Relation, lookups: Sequence[_Lookup]) -> Relation:
        """Give one scan the keys of one input, with a list for each equality between the two."""
        size, source, path, scan, *_ = lookups[0]
        kept, sources = self._keep(source.rows, [strip_widening(lookup.source.expression) for lookup in lookups])
        # Later keys are handed over even if they rule out little, because giving up would waste the earlier ones.
        is_first = not any(isinstance(step, KeyList | PageStart) for step in self._split.steps)
        conditions: list[Expression] = []
        for lookup, column in zip(lookups, sources, strict=True):
            keys = KeyList(
                value_slot=next(self._value_slots),
                slot=kept.number,
                source=column,
                keys_max=self._sizes.count_useful_keys(scan, lookup.key) if is_first else limits.LOOKUP_VALUES_MAX,
                matches_null=lookup.matches_null,
            )
            self._split.add_keys(keys, size.rows)
            conditions.append(
                Call("op_any_=", (lookup.key, SubqueryValue(keys.value_slot, array_of(lookup.key.type))), BOOLEAN)
            )
        narrowed = replace(scan, filter=conjunction([*conditions, *conjuncts(scan.filter)]))
        self._sizes.record(narrowed, min(self._sizes.estimate_partners(scan, lookup.key, size) for lookup in lookups))
        return replace_at(replace_at(tree, source.path, kept), path, narrowed)

    def _keep(self, rows: Relation, values: Sequence[Expression] = ()) -> tuple[MaterializedScan, list[str]]:
        """Make sure that the rows are kept with these values. Return their scan, and the source of each value."""
        if isinstance(rows, MaterializedScan) and rows.filter is None:
            sources = [column.source for value in values for column in rows.columns if reference(column) == value]
            # Rows that are kept already can be reused if they store every value. Their position is not a stored value.
            if len(sources) == len(values) and ROW_POSITION not in sources:
                return rows, sources
        size = self._sizes.estimate(rows)
        rows_max = None if self._is_short_page(rows) else limits.LOOKUP_VALUES_MAX
        if any(isinstance(step, Join | Apply) for step in operators(rows)):
            rows = self.hand_over_keys(rows)
        kept, indexes = self._split.keep_values(
            rows, values, likely_rows=math.ceil(min(size.rows, limits.LOOKUP_VALUES_MAX)), rows_max=rows_max
        )
        self._sizes.record(kept, size._replace(is_guess=False))
        return kept, list(map(str, indexes))

    def _is_short_page(self, rows: Relation) -> bool:
        """Return True for a LIMIT that cannot have too many rows, so that it needs no second one."""
        match rows:
            case Limit(count=Literal(value=int(count))):
                return count <= limits.LOOKUP_VALUES_MAX
            case Limit(count=SubqueryValue(slot=slot)):
                return any(isinstance(step, PageStart) and step.value_slot == slot for step in self._split.steps)
        return False

    def _gather_scans(self, tree: Relation) -> Relation:
        """Make steps of the remaining scans if all are small. A join on other nodes would need streams."""
        scans = [(path, step) for path, step in walk_paths(tree) if isinstance(step, Scan)]
        for _, scan in scans:
            size = self._sizes.estimate(scan)
            if size.is_guess or not size.is_small or scan.matches or not scan.columns or not _may_run_first(scan):
                return tree
        for path, scan in scans:
            tree = replace_at(tree, path, self._keep(scan)[0])
        return tree


def _may_run_first(rows: Relation) -> bool:
    """Return True if an input can run alone, and a second time if the lookups are given up."""
    reads_outside = any(
        isinstance(step, SystemScan) and not isinstance(step, MaterializedScan) for step in operators(rows)
    )
    return not reads_outside and is_self_contained(rows) and not is_volatile_relation(rows)


def _are_listable(key: DataType, value: DataType) -> bool:
    """Return True if the values of one type can be listed as keys of the other, as they are."""
    if key.is_timestamp or key.kind is TypeKind.CHARACTER:
        return key == value
    return key.kind == value.kind and (key.is_integer or key.kind in _KEY_KINDS)
