"""Decides which WITH queries are materialized: evaluated once, with their rows kept for all of their readers.

Inlining a WITH query lets the planner push filters into it and leave its rows on their nodes, so that is the default.
A WITH query is materialized where a reader could notice a second evaluation:

* it calls a volatile function, and is read twice or inside a subquery or a recursion;
* it is read twice, and its rows depend on the order in which its input arrives (LIMIT, ``row_number()``, …);
* it is read twice, and is declared MATERIALIZED or belongs to a statement with several writing steps. Other clients
  may write between two evaluations, and rows that one step deletes have to be those that another one has copied.

The handler node keeps the rows. If they stayed on the nodes that computed them, the loss of any such node would lose
rows that earlier steps have already used.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from typing import Any, Final

import msgspec

from cratepy.errors import UnsupportedFeature
from cratepy.model.catalog.names import RelationName
from cratepy.model.plan.expressions import Column, SortKey
from cratepy.model.plan.relations import (
    ROW_POSITION,
    Item,
    MaterializedScan,
    OutputColumn,
    Project,
    Relation,
    ScanColumn,
    Sort,
    output_columns,
)
from cratepy.model.plan.walk import expressions_of, operators, pass_through, reference
from cratepy.plan_analysis.repeatability import depends_on_row_order, is_repeatable_relation
from cratepy.plan_analysis.row_order import is_sorted
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.analyze.context import Context
from cratepy.sql.parse import tree
from cratepy.sql.plan.subqueries import is_self_contained
from cratepy.types.data_types import BIGINT

_SUBQUERIES: Final = (tree.ScalarSubquery, tree.ArraySubquery, tree.ExistsNode, tree.InSubquery, tree.Quantified)


class WithReaders:
    """Counts how often the names of one WITH clause are read. The syntax tree is only walked when a count is needed.

    A table of the same name in an inner scope is counted too, which at worst materializes a query needlessly.
    """

    def __init__(self, statement: msgspec.Struct, *, has_several_steps: bool = False) -> None:
        self._statement = statement
        self.has_several_steps = has_several_steps

    def count(self, name: str) -> int:
        """Return how many table references have this name."""
        return self._references[0][name]

    def may_loop(self, name: str) -> bool:
        """Return True if the name is read in a subquery or a recursive query, which may run many times."""
        return name in self._references[1]

    @property
    def searches_an_index(self) -> bool:
        """Return True if the statement has a MATCH, which needs the table behind a WITH query, not a
        copy of its rows.
        """
        return self._references[2]

    @cached_property
    def _references(self) -> tuple[Counter[str], set[str], bool]:
        """Walk the statement, and return the reference counts, the names read in loops, and whether it has a MATCH."""
        counts: Counter[str] = Counter()
        looped: set[str] = set()
        has_match = False
        pending: list[tuple[Any, bool]] = [(self._statement, False)]
        while pending:
            node, is_in_loop = pending.pop()
            if isinstance(node, tree.TableName) and len(node.parts) == 1:
                counts[node.parts[0]] += 1
                if is_in_loop:
                    looped.add(node.parts[0])
            elif isinstance(node, tuple):
                pending.extend((child, is_in_loop) for child in node)
            elif isinstance(node, msgspec.Struct):
                has_match = has_match or _is_match(node)
                is_in_loop = is_in_loop or isinstance(node, _SUBQUERIES) or getattr(node, "is_recursive", False)
                pending.extend((child, is_in_loop) for child in msgspec.structs.astuple(node))
        return counts, looped, has_match


def _is_match(node: msgspec.Struct) -> bool:
    """Return True if the syntax node is a MATCH predicate or a call of ``knn_match`` or of a search."""
    is_call = isinstance(node, tree.Function) and node.name[-1] in ("knn_match", "search", "search_record")
    return is_call or isinstance(node, tree.MatchNode)


def needs_materializing(name: str, relation: Relation, readers: WithReaders, *, is_requested: bool) -> bool:
    """Return True if the WITH query has to be evaluated once for all of its readers.

    That is so if it is volatile and read several times or in a loop, or if it depends on row order and is read several
    times. It is also so if it is read several times and ``is_requested`` (MATERIALIZED) is set or the statement has
    several steps, unless the statement has a MATCH.

    A query that depends on the row of an outer query is never materialized. Raise UnsupportedFeature if such a query
    calls a volatile built-in function and is read several times.
    """
    expressions = [expression for operator in operators(relation) for expression in expressions_of(operator)]
    if any(map(is_volatile, expressions)):
        is_needed = readers.count(name) > 1 or readers.may_loop(name)
    elif depends_on_row_order(relation):
        is_needed = readers.count(name) > 1
    else:
        is_wanted = is_requested or readers.has_several_steps
        is_needed = is_wanted and readers.count(name) > 1 and not readers.searches_an_index
    if not is_needed or is_self_contained(relation):
        return is_needed
    if readers.count(name) > 1 and any(
        is_volatile(expression, counts_user_functions=False) for expression in expressions
    ):
        raise UnsupportedFeature(
            f'WITH query "{name}" calls a volatile function and refers to an outer query, so it can be read only once'
        )
    return False


def evaluate_once(context: Context, relation: Relation, construct: str) -> Relation:
    """Return a relation with the same columns that a plan may read several times, and that has the same rows each time.

    The relation is materialized if that is needed and possible. Raise UnsupportedFeature, naming ``construct``, if it
    is volatile and refers to an outer query.
    """
    if is_repeatable_relation(relation) and not depends_on_row_order(relation):
        return relation
    if not is_self_contained(relation):
        if any(
            is_volatile(e, counts_user_functions=False) for node in operators(relation) for e in expressions_of(node)
        ):
            raise UnsupportedFeature(f"{construct} cannot use rows that are volatile and depend on an outer query")
        return relation
    columns = output_columns(relation)
    context.materialized.append(relation)
    rows = read_materialized(context, len(context.materialized) - 1, construct.lower(), columns)
    pairs = zip(columns, output_columns(rows), strict=True)
    return Project(rows, tuple(Item(old.id, old.name, reference(new)) for old, new in pairs))


def read_materialized(
    context: Context, number: int, name: str, columns: Sequence[OutputColumn], *, keeps_ids: bool = False
) -> Relation:
    """Return a relation that reads the rows of a materialized WITH query, in that query's order if it has one."""
    scanned = [
        ScanColumn(column.id if keeps_ids else context.next_id(), column.name, column.type, str(index))
        for index, column in enumerate(columns)
    ]
    scan = MaterializedScan(table=RelationName("", name), columns=tuple(scanned), number=number)
    locking = context.lockings.get(number)
    if not (locking.is_ordered if locking else is_sorted(context.materialized[number])):
        return scan
    position = ScanColumn(context.next_id(), ROW_POSITION, BIGINT, ROW_POSITION)
    key = SortKey(Column(position.id, position.name, BIGINT), False, False)
    ordered = Sort(msgspec.structs.replace(scan, columns=(*scanned, position)), (key,))
    return Project(ordered, tuple(map(pass_through, output_columns(scan))))
