"""Replaces the scans of any query by reads by key, where the query names the keys of their rows.

The handler node fetches such rows first, and passes them on like those of a materialized WITH query. The keys are
constants of the scan's filter, including the values of subqueries, or they come from the other side of a join::

    SELECT title FROM members JOIN plans ON plans.id = plan WHERE members.id = 2

    slot -1   KeyRead members, key 2
    slot -2   KeyRead plans, with the "plan" of slot -1 as keys
    rest      Join of slot -1 and slot -2

Such rows are as fresh as those of any read by key. Start at ``split_key_reads``. ``direct_reads`` finds the keys in a
filter.

The *handler* is the node that the client is connected to. A *part* is a query that runs first, and a *slot* is the
number under which its rows are kept. A *link* is an equality of a join, whose ``key`` is on the side that is looked up,
and whose ``value`` is on the side that supplies the keys. A *path* is the child indexes that lead to an operator.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

import msgspec

from cratepy import limits
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Call, Expression, SubqueryValue, conjuncts
from cratepy.model.plan.relations import (
    Join,
    KeyRead,
    MaterializedScan,
    Relation,
    Scan,
    SeriesEvaluation,
    children,
    with_children,
)
from cratepy.model.plan.walk import (
    conjunction,
    reference,
)
from cratepy.sql.plan.cost.cardinality import estimate_cardinality
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.direct_reads import as_key_leaf, names_whole_key
from cratepy.sql.plan.lookups.parts import KeySplit
from cratepy.sql.plan.lookups.tracing import Path, find_scans, list_join_links, replace_at
from cratepy.sql.plan.named_keys import find_named_tables, is_bounded, passes_keys
from cratepy.sql.plan.subqueries import is_self_contained
from cratepy.types.data_types import BOOLEAN


def split_key_reads(
    query: Relation, state: ClusterState, estimates: Estimates, slots: Iterator[int] | None, skipped: Collection[str]
) -> KeySplit | None:
    """Take the reads by key out of an optimized query, or return None if it names no row by its key.

    Without ``slots``, all scans stay, and only their tables are listed. The ``skipped`` tables are ignored.
    """
    split = KeySplit(query, estimates, iter(()) if slots is None else slots)
    if slots is not None:
        split.rest = _Splitter(split, state, skipped).visit(query)
    for tree in (split.rest, *split.parts.values()):
        split.scanned_tables |= find_named_tables(tree, state, split.estimates).difference(skipped)
    split.named_tables |= split.scanned_tables
    return split if split.named_tables else None


class _Splitter:
    """Rewrites one query from its leaves upwards, and collects the parts that it takes out."""

    def __init__(self, split: KeySplit, state: ClusterState, skipped: Collection[str]) -> None:
        self.split = split
        self._state = state
        self._skipped = skipped

    def visit(self, relation: Relation) -> Relation:
        # The scans of a PromQL query stay scans.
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
        other = join.right if to_left else join.left
        if not passes_keys(join, self.split.estimates, to_left=to_left) or not is_self_contained(other):
            return None
        links = [link for link in list_join_links(join, to_left=to_left) if not link.matches_null]
        # Collect, for each scan, the equalities of its columns with placeholders for the other side's values.
        narrowed: dict[Path, tuple[Scan, list[Expression]]] = {}
        for number, link in enumerate(links, 1):
            placeholder = SubqueryValue(-number, link.value.expression.type)  # See KeyRead.key_rows.
            for path, scan, key in find_scans(link.key):
                narrowed.setdefault(path, (scan, []))[1].append(Call("op_=", (key, placeholder), BOOLEAN))
        for path, (scan, equalities) in sorted(narrowed.items()):
            with_keys = msgspec.structs.replace(scan, filter=conjunction([*equalities, *conjuncts(scan.filter)]))
            read = self._find_read(with_keys)
            if read is not None and self._has_few_rows(other):
                # The placeholders are -1, -2, …, which count from the end, so the values are listed in reverse.
                kept, key_rows = self._keep_keys(other, [link.value.expression for link in reversed(links)])
                found = self._cut_read(msgspec.structs.replace(read, filter=scan.filter, key_rows=key_rows))
                with_kept_side = replace_at(join, links[0].value.path, kept)
                return replace_at(with_kept_side, path, found)
        return None

    def _has_few_rows(self, relation: Relation) -> bool:
        rows = estimate_cardinality(relation, self.split.estimates)
        return is_bounded(relation, self.split.estimates) if rows is None else rows <= limits.NESTED_KEY_READS_MAX

    def _cut_read(self, read: KeyRead) -> MaterializedScan:
        """Make a read by key a part, and return the scan of its rows, which applies its filter."""
        self.split.named_tables.add(read.table_uuid)
        rows = len(read.keys) if read.key_list is None else None
        if read.key_rows is not None:
            rows = self.split.estimates.materialized_rows[read.key_rows[0]]
        scan = self.split.add_part(msgspec.structs.replace(read, filter=None), read, read.table, _cap_rows(rows))
        return msgspec.structs.replace(scan, filter=read.filter)

    def _keep_keys(self, rows: Relation, values: Sequence[Expression]) -> tuple[Relation, tuple[int, tuple[int, ...]]]:
        """Make sure that a part has these values of a join's side. Return that side, and ``KeyRead.key_rows``."""
        if isinstance(rows, MaterializedScan) and rows.number in self.split.parts:
            stored: list[Expression] = list(map(reference, rows.columns))
            if all(value in stored for value in values):
                return rows, (rows.number, tuple(map(stored.index, values)))
        likely_rows = _cap_rows(self.split.estimates.rows(rows))
        scan, indexes = self.split.keep_values(
            rows, values, likely_rows=likely_rows, rows_max=limits.NESTED_KEY_READS_MAX
        )
        return scan, (scan.number, tuple(indexes))


def _cap_rows(rows: int | None) -> int:
    return limits.NESTED_KEY_READS_MAX if rows is None else min(rows, limits.NESTED_KEY_READS_MAX)
