"""Replaces the scans of any query by reads by key, where the query names the keys of their rows.

The handler node fetches such rows first, and passes them on like those of a materialized WITH query. The keys are
constants of the scan's filter, including the values of subqueries, or they come from the other side of a join::

    SELECT title FROM members JOIN plans ON plans.id = plan WHERE members.id = 2

    slot -1   KeyRead members, key 2
    slot -2   KeyRead plans, with the "plan" of slot -1 as keys
    rest      Join of slot -1 and slot -2

The other side is kept and not computed twice, because a second evaluation could find other keys. Start at
``split_key_reads``. ``direct_reads`` finds the keys in a filter.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

import msgspec

from cratepy import limits
from cratepy.model.catalog.names import RelationName
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Call, Expression, Literal, SubqueryValue, conjuncts
from cratepy.model.plan.relations import (
    Barrier,
    Filter,
    Item,
    Join,
    KeyRead,
    Limit,
    MaterializedScan,
    Project,
    Relation,
    Scan,
    ScanColumn,
    SeriesEvaluation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    outer_column_ids,
    output_ids,
    reference,
    substitute,
    unused_ids,
)
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.cost.cardinality import estimate_cardinality
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.direct_reads import as_key_leaf, names_whole_key
from cratepy.sql.plan.distribute.physical import KeySplit
from cratepy.sql.plan.named_keys import find_named_tables, is_bounded, passes_keys
from cratepy.sql.plan.subqueries import is_self_contained
from cratepy.types.data_types import BIGINT, BOOLEAN

#: The joins whose result has the same rows with a given key if one side is first reduced to that key.
_PLAIN_JOINS: Final = frozenset({"inner", "cross", "left", "right", "semi", "anti"})


def split_key_reads(
    query: Relation, state: ClusterState, estimates: Estimates, slots: Iterator[int] | None, skipped: Collection[str]
) -> KeySplit | None:
    """Take the reads by key out of an optimized query, or return None if it names no row by its key.

    Without ``slots``, all scans stay, and only their tables are listed. The ``skipped`` tables are ignored.
    """
    split = KeySplit(query, estimates)
    if slots is not None:
        split.rest = _Splitter(split, state, slots, skipped).visit(query)
    for tree in (split.rest, *split.parts.values()):
        split.scanned_tables |= find_named_tables(tree, state, split.estimates).difference(skipped)
    split.named_tables |= split.scanned_tables
    return split if split.named_tables else None


class _Splitter:
    """Rewrites one query from its leaves upwards, and collects the parts that it takes out."""

    def __init__(self, split: KeySplit, state: ClusterState, slots: Iterator[int], skipped: Collection[str]) -> None:
        self.split = split
        self._state = state
        self._slots = slots
        self._skipped = skipped
        self._ids = unused_ids(split.rest)

    def visit(self, relation: Relation) -> Relation:
        if isinstance(relation, SeriesEvaluation):
            return relation
        if isinstance(relation, Scan):
            read = self._find_read(relation)
            return relation if read is None else self._cut_read(read)
        relation = with_children(relation, [self.visit(child) for child in children(relation)])
        if isinstance(relation, Join):
            return self._pass_keys(relation, to_left=True) or self._pass_keys(relation, to_left=False) or relation
        return relation

    def _find_read(self, scan: Scan) -> KeyRead | None:
        if scan.table_uuid in self._skipped or not names_whole_key(scan, self._state):
            return None
        return as_key_leaf(scan, self._state)

    def _pass_keys(self, join: Join, *, to_left: bool) -> Relation | None:
        """Read a table on one side of a join by the keys that the other side has. Return None if that is impossible."""
        keyed, other = (join.left, join.right) if to_left else (join.right, join.left)
        if not passes_keys(join, self.split.estimates, to_left=to_left):
            return None
        equalities, values = _list_equalities(join, output_ids(keyed), output_ids(other))
        if not equalities or not is_self_contained(other):
            return None

        def has_few_keys() -> bool:
            rows = estimate_cardinality(other, self.split.estimates)
            return is_bounded(other, self.split.estimates) if rows is None else rows <= limits.NESTED_KEY_READS_MAX

        def read_by_key(scan: Scan, conditions: Sequence[Expression]) -> Relation | None:
            nonlocal other
            narrowed = msgspec.structs.replace(scan, filter=conjunction([*conditions, *conjuncts(scan.filter)]))
            if (read := self._find_read(narrowed)) is None or not has_few_keys():
                return None
            other, key_rows = self._keep_keys(other, values[::-1])
            return self._cut_read(msgspec.structs.replace(read, filter=scan.filter, key_rows=key_rows))

        found = _replace_scan(keyed, equalities, read_by_key)
        return found and with_children(join, [found, other] if to_left else [other, found])

    def _cut_read(self, read: KeyRead) -> MaterializedScan:
        """Make a read by key a part, and return the scan of its rows, which applies its filter."""
        self.split.named_tables.add(read.table_uuid)
        rows = len(read.keys) if read.key_list is None else None
        if read.key_rows is not None:
            rows = self.split.estimates.materialized_rows[read.key_rows[0]]
        scan = self._add_part(msgspec.structs.replace(read, filter=None), read, read.table, rows)
        return msgspec.structs.replace(scan, filter=read.filter)

    def _keep_keys(self, rows: Relation, values: Sequence[Expression]) -> tuple[Relation, tuple[int, tuple[int, ...]]]:
        """Make sure that a part has these values of a join's side. Return that side, and ``KeyRead.key_rows``."""
        if isinstance(rows, MaterializedScan) and rows.number in self.split.parts:
            stored: list[Expression] = list(map(reference, rows.columns))
            if all(value in stored for value in values):
                return rows, (rows.number, tuple(map(stored.index, values)))
        expressions = [*map(reference, output_columns(rows)), *values]
        items = tuple(Item(next(self._ids), str(index), value) for index, value in enumerate(expressions))
        # One further row tells that there are too many.
        part = Project(Limit(rows, Literal(limits.NESTED_KEY_READS_MAX + 1, BIGINT)), items)
        scan = self._add_part(part, rows, RelationName("", "keys"), self.split.estimates.rows(rows))
        return scan, (scan.number, tuple(range(len(scan.columns), len(items))))

    def _add_part(self, part: Relation, replaced: Relation, name: RelationName, rows: int | None) -> MaterializedScan:
        split, slot = self.split, next(self._slots)
        split.parts[slot] = part
        rows = limits.NESTED_KEY_READS_MAX if rows is None else min(rows, limits.NESTED_KEY_READS_MAX)
        split.estimates = replace(split.estimates, materialized_rows={**split.estimates.materialized_rows, slot: rows})
        columns = enumerate(output_columns(replaced))
        scanned = tuple(ScanColumn(column.id, column.name, column.type, str(index)) for index, column in columns)
        return MaterializedScan(table=name, columns=scanned, number=slot)


def _list_equalities(
    join: Join, keyed_ids: frozenset[int], other_ids: frozenset[int]
) -> tuple[list[Expression], list[Expression]]:
    """Return a join's equalities with the placeholders of ``KeyRead.key_rows``, and the values that these stand for."""
    equalities: list[Expression] = []
    values: list[Expression] = []
    for condition in conjuncts(join.condition):
        match condition:
            case Call("op_=", (first, second)) if not is_volatile(condition) and not outer_column_ids(condition):
                key, value = (first, second) if column_ids(first) & keyed_ids else (second, first)
                if column_ids(key) and column_ids(key) <= keyed_ids and column_ids(value) <= other_ids:
                    values.append(value)
                    equalities.append(Call("op_=", (key, SubqueryValue(-len(values), value.type)), BOOLEAN))
    return equalities, values


def _replace_scan(
    relation: Relation,
    conditions: Sequence[Expression],
    change: Callable[[Scan, Sequence[Expression]], Relation | None],
) -> Relation | None:
    """Offer ``change`` each scan to which conditions on the relation's rows apply, until it replaces one."""
    available = output_ids(relation)
    conditions = [condition for condition in conditions if column_ids(condition) and column_ids(condition) <= available]
    if not conditions:
        return None
    match relation:
        case Scan():
            return change(relation, conditions)
        case Project(items=items):
            values = {item.id: item.expression for item in items}
            conditions = [substitute(condition, values) for condition in conditions]
        case Filter() | Barrier():
            pass
        case Join(kind=kind) if kind in _PLAIN_JOINS:
            pass
        case _:
            return None
    inputs = children(relation)
    for index, child in enumerate(inputs):
        if (changed := _replace_scan(child, conditions, change)) is not None:
            return with_children(relation, [*inputs[:index], changed, *inputs[index + 1 :]])
    return None
