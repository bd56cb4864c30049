"""Gives the rules new columns and copies of their inputs, and decides whether a rewrite pays.

Every rule gets one ``RuleContext``. Most ask ``has_many_pairs`` first: two inputs of 10,000 rows whose key has 10
values form 10 million pairs, so a rewrite pays, whereas with a unique key they form at most 10,000.

A *pair* is a left and a right row that a join has to test. The *engine* executes the finished plan. An *item* is a
named expression that gives an operator's output a column. ``is_forced`` is for tests, whose tables are small.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from cratepy.model.plan.expressions import TRUE, Column, Expression, Window, conjuncts
from cratepy.model.plan.relations import (
    Aggregation,
    ExternalScan,
    Item,
    Join,
    KeyRead,
    MaterializedScan,
    Relation,
    Scan,
    SystemScan,
    WindowCalculation,
    children,
    output_columns,
)
from cratepy.model.plan.renumbering import renumber_columns
from cratepy.model.plan.unique_keys import UniqueKeyProver
from cratepy.model.plan.walk import conjunction, item_reference, operators, reference, with_items
from cratepy.plan_analysis.can_raise import strip_widening
from cratepy.plan_analysis.repeatability import depends_on_row_order, is_volatile_relation
from cratepy.sql.plan.cost.cardinality import estimate_cardinality, estimate_distinct
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.join_rules.conditions import Sides, is_true
from cratepy.types.data_types import BIGINT

#: A join that tests fewer pairs is over before the engine has planned further operators.
REWRITTEN_PAIRS_MIN: Final = 100_000
#: An input with more operators is not read a second time, so that nested rewrites cannot keep doubling a plan.
COPIED_OPERATORS_MAX: Final = 32
#: Grouping or unnesting a row costs about as much as testing this many pairs.
_PAIRS_PER_ROW: Final = 16
#: The assumed size of an input without an estimate, such as a table function.
_UNKNOWN_ROWS: Final = 10_000
#: A right side is grouped as a mere precaution if it has at most this many times the rows of the left side.
_PRECAUTION_FACTOR: Final = 10


class Marked(NamedTuple):
    """Each row of a join's left side once, with further columns from which ``is_matched`` is computed."""

    rows: Relation
    is_matched: Expression


class RuleContext:
    """What the rules share while they rewrite one tree. With ``is_forced``, they apply to inputs of any size."""

    def __init__(self, estimates: Estimates, ids: Iterator[int], *, is_forced: bool) -> None:
        self._estimates = estimates
        self.new_id = ids.__next__
        self.is_forced = is_forced

    def add_item(self, items: list[Item], name: str, value: Expression) -> Column:
        """Append an item that computes the value, and return its column."""
        items.append(Item(self.new_id(), value.name if isinstance(value, Column) else name, value))
        return item_reference(items[-1])

    def select_distinct(self, rows: Relation, values: Iterable[Expression]) -> tuple[Relation, list[Column]]:
        """Return the distinct combinations of the values, and their columns."""
        items: list[Item] = []
        columns = [self.add_item(items, "key", value) for value in values]
        return Aggregation(rows, tuple(items), ()), columns

    def join_with_marker(self, join: Join) -> Marked:
        """Return the left join of the same sides. It marks the left rows, provided that none has two partners."""
        marker = Item(self.new_id(), "matched", TRUE)
        rows = Join("left", join.left, with_items(join.right, [marker]), join.condition)
        return Marked(rows, is_true(item_reference(marker)))

    def with_key_columns(self, join: Join, written: Join) -> Join:
        """Compute the keys that a rule has added below the join. The engine does not hash deeply nested ones.

        ``written`` is the join before the rule changed it. Its own terms stay as they are.
        """
        sides, terms = Sides(join), conjuncts(join.condition)
        items: tuple[list[Item], list[Item]] = [], []
        for index, term in enumerate(terms):
            if term not in conjuncts(written.condition) and (key := sides.find_key(term)):
                left, right = (
                    value if isinstance(value, Column) else self.add_item(of_side, "key", value)
                    for of_side, value in zip(items, (key.left, key.right), strict=True)
                )
                terms[index] = key._replace(left=left, right=right).as_term()
        return Join(join.kind, with_items(join.left, items[0]), with_items(join.right, items[1]), conjunction(terms))

    def number_rows(self, rows: Relation) -> tuple[Relation, Column]:
        """Add a column that tells the rows apart, also equal ones."""
        number = Item(self.new_id(), "number", Window("row_number", (), BIGINT))
        return WindowCalculation(rows, (number,)), item_reference(number)

    def copy(self, relation: Relation) -> tuple[Relation, dict[int, Expression]]:
        """Return the relation with new column ids, and the new column for each of its old output ids."""
        copied = renumber_columns(relation, self.new_id)
        pairs = zip(output_columns(relation), output_columns(copied), strict=True)
        return copied, {old.id: reference(new) for old, new in pairs}

    def is_unique(self, relation: Relation, values: Iterable[Expression]) -> bool:
        """Return True if the values are certain to tell the relation's rows apart."""
        prover = UniqueKeyProver(
            lambda leaf, ids: isinstance(leaf, Scan) and self._estimates.has_key(leaf, ids), lambda _: set()
        )
        return prover.is_unique(relation, {key.id for key in map(strip_widening, values) if isinstance(key, Column)})

    def repeats(self, column: Column, rows: Relation) -> bool:
        """Return True if statistics show that the column has far fewer values than there are rows."""
        distinct = estimate_distinct(column, rows, self._estimates)
        return distinct is not None and distinct * _PAIRS_PER_ROW < self.estimate_rows(rows)

    def estimate_rows(self, relation: Relation) -> float:
        return estimate_cardinality(relation, self._estimates) or _UNKNOWN_ROWS

    def has_many_pairs(self, join: Join, pairs_per_row: int = _PAIRS_PER_ROW, *, fears_skew: bool = False) -> bool:
        """Return True if the join's keys may leave many more pairs to be tested than its inputs have rows.

        A key without statistics may have a single value. Statistics do not show that one value of many fills half of a
        table, so with ``fears_skew`` any key that repeats on both sides counts, unless the right side is far larger.
        """
        if self.is_forced:
            return not _reads_only_catalogs(join)
        left, right = map(self.estimate_rows, children(join))
        pairs_max = max(REWRITTEN_PAIRS_MIN, pairs_per_row * (left + right))
        if left * right <= pairs_max or _reads_only_catalogs(join):
            return False
        keys = Sides(join).classify(join.condition).keys
        values = 1.0  # The most distinct values that any key has on either side.
        looks_unique = False
        for side, operands in ((join.left, [key.left for key in keys]), (join.right, [key.right for key in keys])):
            if self.is_unique(side, operands):
                return False
            distinct = max((estimate_distinct(key, side, self._estimates) or 1 for key in operands), default=1)
            values = max(values, distinct)
            looks_unique = looks_unique or distinct == self._estimates.rows(side)
        if fears_skew and not looks_unique and right <= _PRECAUTION_FACTOR * left:
            return True
        # If the key's values are spread evenly, one in ``values`` of all pairs has equal keys.
        return left * right / values > pairs_max


def may_copy(relation: Relation) -> bool:
    """Return True if the relation is small as a tree, and gives the same rows when a plan reads it twice."""
    steps = list(operators(relation))
    if any(isinstance(step, SystemScan | KeyRead) and not isinstance(step, MaterializedScan) for step in steps):
        return False
    return (
        len(steps) <= COPIED_OPERATORS_MAX and not is_volatile_relation(relation) and not depends_on_row_order(relation)
    )


def _reads_only_catalogs(join: Join) -> bool:
    """Return True for a join of system tables, whose estimates are far above their usual sizes."""
    scans = [step for step in operators(join) if isinstance(step, Scan | SystemScan)]
    return bool(scans) and not any(isinstance(scan, Scan | ExternalScan | MaterializedScan) for scan in scans)
