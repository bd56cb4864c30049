"""Collects the parts that are taken out of a query to run before it. The handler node keeps their rows.

For ``orders JOIN lines … WHERE customer = 7``, the scan of the orders becomes a ``Part`` with a *slot*, which is the
number under which its rows are kept. In the ``rest`` of the query, a MaterializedScan of that slot takes its place.
``sql.plan.key_leaves`` and ``joins`` both build their plans in a ``KeySplit``.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from cratepy.model.catalog.names import RelationName
from cratepy.model.plan.expressions import Expression, Literal
from cratepy.model.plan.lookup_steps import KeyList, LookupStep
from cratepy.model.plan.relations import Item, Limit, MaterializedScan, Relation, ScanColumn, output_columns
from cratepy.model.plan.walk import reference, unused_ids, with_items
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.types.data_types import BIGINT


class Part(NamedTuple):
    """A query whose rows are kept in a slot."""

    slot: int
    relation: Relation


class KeySplit:
    """A query that is being split into steps, and the rest that computes its result from their rows."""

    def __init__(self, query: Relation, estimates: Estimates, slots: Iterator[int]) -> None:
        self.rest = query
        #: These cover the scans of the parts too.
        self.estimates = estimates
        #: The steps in the order in which they have to run.
        self.steps: list[Part | LookupStep] = []
        #: The uuids of the tables whose rows the query names by key, and of those that it still scans for that.
        self.named_tables: set[str] = set()
        self.scanned_tables: set[str] = set()
        self._slots = slots
        self.unused_ids = unused_ids(query)

    @property
    def parts(self) -> dict[int, Relation]:
        """The queries among the steps, by their slots."""
        return {step.slot: step.relation for step in self.steps if isinstance(step, Part)}

    def keep_values(
        self, rows: Relation, values: Sequence[Expression], *, likely_rows: int, rows_max: int | None
    ) -> tuple[MaterializedScan, list[int]]:
        """Make a part of the rows and of these values of each. Return its scan, and the indexes of the values in it.

        The rows are kept and not computed twice, because a second evaluation could find other keys. The part stops at
        one row more than ``rows_max``, which tells that there are too many.
        """
        stored: list[Expression] = list(map(reference, output_columns(rows)))
        computed = [Item(next(self.unused_ids), "key", value) for value in values if value not in stored]
        part = with_items(rows if rows_max is None else Limit(rows, Literal(rows_max + 1, BIGINT)), computed)
        stored += [item.expression for item in computed]
        return self.add_part(part, rows, RelationName("", "keys"), likely_rows), list(map(stored.index, values))

    def add_keys(self, keys: KeyList, likely_count: float) -> None:
        """Add a step that lists the keys of a part."""
        self.steps.append(keys)
        self.estimates = replace(
            self.estimates, key_counts={**self.estimates.key_counts, keys.value_slot: likely_count}
        )

    def add_part(self, part: Relation, replaced: Relation, name: RelationName, likely_rows: int) -> MaterializedScan:
        """Add a part that begins with the columns of ``replaced``, and return the scan that replaces it."""
        slot = next(self._slots)
        self.steps.append(Part(slot, part))
        self.estimates = replace(
            self.estimates, materialized_rows={**self.estimates.materialized_rows, slot: likely_rows}
        )
        columns = enumerate(output_columns(replaced))
        scanned = tuple(ScanColumn(column.id, column.name, column.type, str(index)) for index, column in columns)
        return MaterializedScan(table=name, columns=scanned, number=slot)
