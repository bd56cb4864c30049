"""Plans GROUPING SETS, ROLLUP and CUBE with ordinary operators, which read the input once.

Each row is repeated for each set, with NULL in the keys that the set lacks, and the rows are grouped by the keys and
the number of the set. If all aggregates can be split, only the partial aggregates of the finest groups are repeated. ::

    Aggregation [set, CASE WHEN set IN (0, 1) THEN a END, CASE WHEN set IN (0) THEN b END] [sum(partial)]
    └ Join cross                                                          GROUP BY ROLLUP (a, b)
      ├ Aggregation [a, b] [partial = sum(x)]
      └ Values [set = 0, 1, 2]
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from cratepy.errors import GroupingError, SQLParseError, StatementTooComplex
from cratepy.model.plan.expressions import Branch, Call, Case, Column, Expression, InList, Literal
from cratepy.model.plan.relations import (
    Aggregation,
    Item,
    Join,
    OutputColumn,
    Project,
    Relation,
    Values,
    output_columns,
)
from cratepy.model.plan.walk import identity_items, item_reference, reference
from cratepy.model.settings.access_paths import AccessPath, Declined, run_path
from cratepy.plan_analysis.dependent_join import default_for_empty_group
from cratepy.resources.work_budget import spend_steps
from cratepy.sql.analyze.context import Context
from cratepy.sql.parse import tree
from cratepy.sql.plan.distribute.aggregations import SplitAggregates, split_aggregates
from cratepy.support.records import dataclass
from cratepy.types.data_types import BOOLEAN, INTEGER, array_of

#: The grouping sets of one GROUP BY, as in PostgreSQL.
GROUPING_SETS_MAX: Final = 4_096

WrittenSet = tuple[tree.Node, ...]
#: The bits of a positive integer.
_GROUPING_ARGUMENTS_MAX: Final = 31


def list_grouping_sets(elements: Sequence[tree.GroupingElement]) -> list[WrittenSet]:
    """Return the grouping sets of a GROUP BY clause: every combination of one set from each of its elements.

    A clause without ROLLUP, CUBE and GROUPING SETS has one set. Raise StatementTooComplex if there are too many.
    """
    choices = [_limit_sets(_expand_element(element)) for element in elements]
    return _limit_sets(map(_concatenate, itertools.product(*choices)))


def _expand_element(element: tree.GroupingElement) -> Iterator[WrittenSet]:
    """Yield the grouping sets that one element of GROUP BY stands for."""
    if not isinstance(element, tree.GroupingSets):
        yield (element,)
    elif element.kind == "sets":
        for item in element.items:
            yield from _expand_element(item)
    else:
        units = [_concatenate(_expand_element(item)) for item in element.items]
        if element.kind == "list":
            yield _concatenate(units)
        elif element.kind == "rollup":
            yield from (_concatenate(units[:count]) for count in range(len(units), -1, -1))
        else:
            yield from map(_concatenate, itertools.product(*((unit, ()) for unit in units)))


def _concatenate(sets: Iterable[WrittenSet]) -> WrittenSet:
    """Return the expressions of all the sets as one set."""
    joined = tuple(itertools.chain.from_iterable(sets))
    spend_steps(len(joined))
    return joined


def _limit_sets(sets: Iterable[WrittenSet]) -> list[WrittenSet]:
    """Collect the sets in a list. Raise StatementTooComplex as soon as there are too many."""
    found = list(itertools.islice(sets, GROUPING_SETS_MAX + 1))
    if len(found) > GROUPING_SETS_MAX:
        raise StatementTooComplex(f"too many grouping sets present (maximum {GROUPING_SETS_MAX})")
    return found


@dataclass(frozen=True, slots=True)
class GroupingSets:
    """The grouping sets of a SELECT, each as the ids of its key columns. ``number`` holds the index of a row's set."""

    sets: Sequence[frozenset[int]]
    number: Column

    def build_grouping_call(self, keys: Sequence[Column | None]) -> Expression:
        """Return the value of ``grouping(keys)``: a bit for each key, which is set if the row's set lacks the key.

        None stands for an argument that is no group key, which is an error.
        """
        key_ids = [key.id for key in keys if key is not None]
        if len(key_ids) < len(keys):
            raise GroupingError("arguments to GROUPING must be grouping expressions of the associated query level")
        if len(keys) > _GROUPING_ARGUMENTS_MAX:
            raise SQLParseError(f"GROUPING must have fewer than {_GROUPING_ARGUMENTS_MAX + 1} arguments")
        masks = [
            sum(1 << bit for bit, key in enumerate(reversed(key_ids)) if key not in grouping_set)
            for grouping_set in self.sets
        ]
        if len(masks) == 1:
            return Literal(masks[0], INTEGER)
        position = Call("op_+", (self.number, Literal(1, INTEGER)), INTEGER)
        return Call("subscript", (Literal(masks, array_of(INTEGER)), position), INTEGER)

    def expand(self, context: Context, aggregation: Aggregation) -> Relation:
        """Rewrite an aggregation by all keys so that it returns the groups of each set, and the column ``number``."""
        if len(self.sets) == 1:
            return aggregation
        keys = tuple(Item(context.next_id(), key.name, key.expression) for key in aggregation.keys)
        aggregates = tuple(Item(context.next_id(), item.name, item.expression) for item in aggregation.aggregates)

        def split() -> SplitAggregates | Declined:
            return split_aggregates(aggregates, context.next_id) or Declined("an aggregate has no partial results")

        parts = run_path(AccessPath.SUBTOTALS, context.paths, split) if keys else None
        rows: Relation
        if parts is None:
            rows = Project(aggregation.child, (*identity_items(output_columns(aggregation.child)), *keys))
        else:
            rows = Aggregation(aggregation.child, keys, parts.partial)
        numbers, number = _list_numbers(context, range(len(self.sets)))
        group_keys = [
            Item(context.next_id(), new.name, self._mask_key(old.id, item_reference(new), number))
            for old, new in zip(aggregation.keys, keys, strict=True)
        ]
        group_keys.append(Item(number.id, number.name, number))
        groups: Relation = Aggregation(
            Join("cross", rows, numbers, None), tuple(group_keys), aggregates if parts is None else parts.merged
        )
        if parts is not None:
            groups = Project(groups, (*identity_items(output_columns(groups)[: len(group_keys)]), *parts.final))
        values: list[Expression] = [*map(item_reference, group_keys)]
        if empty := [index for index, members in enumerate(self.sets) if not members]:
            # A set without keys has a row even if the input has none.
            totals, total = _list_numbers(context, empty)
            groups = Join("full", groups, totals, Call("op_=", (number, total), BOOLEAN))
            values[-1] = Call("coalesce", (number, total), INTEGER)
        values += (default_for_empty_group(item_reference(item), item.expression) for item in aggregates)
        names: tuple[Item | Column, ...] = (*aggregation.keys, self.number, *aggregation.aggregates)
        return Project(
            groups, tuple(Item(name.id, name.name, value) for name, value in zip(names, values, strict=True))
        )

    def _mask_key(self, key_id: int, value: Column, number: Column) -> Expression:
        """Return the value of a key in the sets that have it, and NULL in the others."""
        members = tuple(Literal(index, INTEGER) for index, keys in enumerate(self.sets) if key_id in keys)
        if len(members) == len(self.sets):
            return value
        return Case((Branch(InList(number, members), value),), Literal(None, value.type), value.type)


def _list_numbers(context: Context, numbers: Iterable[int]) -> tuple[Values, Column]:
    """Return a relation with a row for each of the numbers, and its column."""
    column = OutputColumn(context.next_id(), "grouping_set", INTEGER)
    return Values(rows=tuple((Literal(number, INTEGER),) for number in numbers), columns=(column,)), reference(column)
