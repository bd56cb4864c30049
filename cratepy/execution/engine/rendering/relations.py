"""Renders a relation tree as one SQL query for the engine: nested SELECTs whose columns are named ``c<id>``.

The tree must have no OuterColumns (``decorrelate`` removes them), and its leaves must be numbered inputs. What the SQL
refers to is collected in a :class:`~cratepy.execution.engine.rendering.context.RenderContext`. SQL text is our
interface to DataFusion because it is readable in EXPLAIN and is DataFusion's best-tested interface.

The engine discards the order of a subquery, so a sort is carried outwards (see :class:`_Select`) until an operator
above it makes the order meaningless. The engine also draws wrong conclusions from the orders that it knows of, and
those rules cannot be switched off. No operator may therefore see the order of its input: limits, windows and merge
joins pass their columns through ``opaque`` (docs/architecture/engine.md#optimizer-rules). ::

  Limit 3 ← Sort [#5 DESC] ← Aggregation [#4] [#5 count(*)] ← Filter ← Scan
  SELECT * FROM (SELECT greatest(c4) AS c4, count(*) AS c5 FROM i0 WHERE … GROUP BY c4) AS r1
  ORDER BY c5 DESC NULLS FIRST LIMIT 3
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Container, Iterable, Iterator, Sequence, Set
from dataclasses import field, replace
from typing import Final, assert_never

import msgspec

from cratepy.errors import BadRequest, UnsupportedFeature
from cratepy.execution.engine.rendering.aggregates import render_aggregate, render_window
from cratepy.execution.engine.rendering.cancellation import JoinGuard
from cratepy.execution.engine.rendering.context import RenderContext, opaque
from cratepy.execution.engine.rendering.expressions import join_conditions, render, render_conditions, render_item
from cratepy.execution.engine.rendering.set_calls import check_unnested, render_set_call
from cratepy.execution.engine.rendering.set_pieces import render_pieces
from cratepy.execution.engine.rendering.set_positions import render_positions
from cratepy.execution.engine.rendering.short_circuit import guard_join_conditions
from cratepy.execution.engine.rendering.sort_keys import render_sort_keys
from cratepy.execution.engine.rendering.sorted_joins import SortedJoinRenderer
from cratepy.execution.engine.rendering.text_keys import equate_as_texts
from cratepy.execution.engine.rendering.window_memory import render_window_memory_check
from cratepy.execution.engine.rewrite.keyed_operators import split_off_nan
from cratepy.execution.engine.rewrite.sort_keys import key_columns, with_key_columns, with_order_columns
from cratepy.execution.engine.search.collected_rows import IndexResources
from cratepy.execution.engine.search.join_index import Evaluate
from cratepy.execution.engine.search.sorted_join import SortedJoin
from cratepy.execution.engine.stages import ROW_POSITION, Stage, is_worth_a_stage, may_end_input_early, name_stage
from cratepy.execution.engine.window.window_groups import WindowCall, group_by_sort, sort_expressions
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.scalar.engine_casts import arrow_cast
from cratepy.functions.table_functions import POSITION
from cratepy.model.plan.expressions import Aggregate, Column, Expression, SortKey, operands
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    ExchangeInput,
    Filter,
    Item,
    Join,
    KeyRead,
    Limit,
    OutputColumn,
    Project,
    ProjectSet,
    RecursiveQuery,
    RecursiveReference,
    Relation,
    RowCount,
    Scan,
    SeriesEvaluation,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    Values,
    WindowCalculation,
    output_columns,
)
from cratepy.model.plan.walk import (
    child_expressions,
    column_ids,
    expressions_of,
    identity_items,
    operators,
    reference,
    unused_ids,
)
from cratepy.plan_analysis.row_order import ARRIVAL
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.support.records import dataclass
from cratepy.types.data_types import TypeKind

#: The copies of a row with up to this many columns take about as much memory as the set itself, so it is not cut.
UNCUT_SET_COLUMNS_MAX: Final = 3
#: From this many sorts on, windows are computed separately, and not by nested SELECTs that each sort all columns.
SEPARATE_WINDOWS_MIN: Final = 12

_JOINS = {
    "inner": "JOIN",
    "left": "LEFT JOIN",
    "right": "RIGHT JOIN",
    "full": "FULL JOIN",
    "semi": "LEFT SEMI JOIN",
    "anti": "LEFT ANTI JOIN",
}
#: The join keywords for swapped sides. The engine builds its hash table from the left side.
_MIRRORED_JOINS = _JOINS | {
    "left": "RIGHT JOIN",
    "right": "LEFT JOIN",
    "semi": "RIGHT SEMI JOIN",
    "anti": "RIGHT ANTI JOIN",
}
#: A LIMIT that is never reached.
_ALL_ROWS: Final = 2**63 - 1
#: A stage may read all rows within a LIMIT of this size, although an outer LIMIT may need only the first.
_STAGED_LIMIT_MAX: Final = 65_536
_SET_WORDS = {"union_all": "UNION ALL", "union": "UNION", "intersect": "INTERSECT", "except": "EXCEPT"}


@dataclass(slots=True, kw_only=True)
class _Select:
    """One SELECT block, built from the inside out. If ``items`` is None, it outputs all columns of the source."""

    source: str
    columns: tuple[OutputColumn, ...]
    conditions: list[Expression] = field(default_factory=list)
    #: Conditions that are already SQL, such as a join's size checks.
    checks: list[str] = field(default_factory=list)
    items: tuple[Item, ...] | None = None
    order: tuple[SortKey, ...] = ()
    count: int | None = None
    offset: int = 0
    #: The SQL of the source, if that is a SELECT that outputs exactly these columns and can be used without wrapping.
    source_sql: str = ""
    #: True if the engine can see a limit or an order in the source, which must be hidden from the next operator.
    exposes_order: bool = False

    @property
    def is_filtered(self) -> bool:
        """Return True if the SELECT has a WHERE clause, from conditions or cancellation checks."""
        return bool(self.conditions or self.checks)

    @property
    def is_limited(self) -> bool:
        """Return True if the SELECT has a LIMIT or an OFFSET."""
        return self.count is not None or self.offset > 0

    @property
    def is_bare(self) -> bool:
        """Return True if the block has no select list, order or limit of its own. It may have a filter."""
        return self.items is None and not self.order and not self.is_limited


class Renderer:
    """Renders one fragment as SQL. Its leaves are numbered inputs: input 3 is the table ``i3``.

    ``guard`` decides where the cancellation checks of joins go. The kernels of sorted joins call ``evaluate``.
    """

    def __init__(
        self, ctx: RenderContext, guard: JoinGuard, evaluate: Evaluate, *, gathers_sides: bool, has_partitions: bool
    ) -> None:
        """Create a renderer for one fragment.

        ``gathers_sides`` brings each side of a join into one partition, by means of a limit. ``has_partitions`` says
        that the fragment runs in more than one partition.
        """
        self._has_partitions = has_partitions
        self._gathers_sides = gathers_sides
        self._ctx = ctx
        self._guard = guard
        self._index_resources = IndexResources(ctx.memory_bytes, evaluate)
        self._aliases = 0
        self._column_ids: Iterator[int] = iter(())
        #: The sort and grouping columns, for which the engine's plan depends on whether they are constant. Computed
        #: only if there is an outer join.
        self._key_columns: set[int] = set()
        self._recursive: dict[str, tuple[str, tuple[OutputColumn, ...]]] = {}
        self._recursion_depth = 0
        #: True while a LIMIT above the current operator may need only its first rows.
        self._may_end_early = False
        self._cuts_below_limits = False
        #: The operators above the current one that get its rows one by one, up to the first grouping, join or the like.
        self._readers: tuple[Relation, ...] = ()
        #: The queries that have to run before the rendered one, in this order (:mod:`cratepy.execution.engine.stages`).
        self.stages: list[Stage] = []

    def render_query(self, relation: Relation, *, cuts_below_limits: bool) -> str:
        """Render the relation tree as one SQL query.

        ``cuts_below_limits`` also allows stages that may compute far more rows than a LIMIT above them needs.
        """
        self._cuts_below_limits = cuts_below_limits
        self._column_ids = unused_ids(relation)
        if any(isinstance(node, Join) and _padded_sides(node) for node in operators(relation)):
            self._key_columns = key_columns(relation, merges_joins=self._gathers_sides)
        select, wanted = self._build_select(relation), output_columns(relation)
        if select.source_sql and select.is_bare and not select.is_filtered and select.columns == wanted:
            return select.source_sql
        return self._to_sql(select, wanted)

    # --- SELECT blocks ---

    def _new_alias(self) -> str:
        self._aliases += 1
        return f"r{self._aliases}"

    def _to_sql(self, select: _Select, wanted: tuple[OutputColumn, ...]) -> str:
        """Render a SELECT block as SQL. ``wanted`` are its output columns if it has no select list."""
        ctx = self._ctx
        if select.items is None:
            shown = ", ".join(f"c{column.id}" for column in wanted)
        else:
            shown = ", ".join(render_item(item, ctx) for item in select.items)
        parts = [f"SELECT {shown or '1 AS none'} FROM {select.source}"]
        parts.extend(self._where(select))
        if select.order:
            parts.append("ORDER BY " + render_sort_keys(select.order, ctx))
        if select.count is not None:
            parts.append(f"LIMIT {select.count}")
        if select.offset:
            parts.append(f"OFFSET {select.offset}")
        return " ".join(parts)

    def _where(self, select: _Select) -> list[str]:
        """Return the rendered WHERE clause as a list of one string, or an empty list if there is none."""
        conditions = [render_conditions(select.conditions, self._ctx)] if select.conditions else []
        return [f"WHERE {' AND '.join([*conditions, *select.checks])}"] if select.is_filtered else []

    def _as_from_item(self, select: _Select) -> str:
        """Render a SELECT block as a FROM item for an enclosing SELECT."""
        if select.order and select.offset and select.count is None:
            select = self._skip_by_row_number(select)
        if select.is_bare and not select.is_filtered:
            return select.source
        return f"({self._to_sql(select, select.columns)}) AS {self._new_alias()}"

    def _wrap(self, select: _Select) -> _Select:
        """Return a new SELECT block that reads the given one and keeps its order."""
        if replace(select, order=()).is_bare and not select.is_filtered:
            if all(isinstance(key.expression, Column) for key in select.order):
                # The source already has all columns, and the sort keys keep their ids.
                return replace(select, source_sql="")
        inner = self._select_sort_keys(select)
        source = self._as_from_item(inner if inner.is_limited else replace(inner, order=()))
        if select.order and select.count is not None:
            source = self._cut_if_deep(source)
        exposes_order = select.exposes_order or select.is_limited
        return _Select(source=source, columns=select.columns, order=inner.order, exposes_order=exposes_order)

    def _hide_order(self, select: _Select) -> _Select:
        """Return a SELECT block with the same rows, whose order the engine can neither see nor push a sort into.

        The block is returned unchanged unless it has a limit or offset, or ``exposes_order`` is set.
        """
        return self._make_opaque(select, set()) if select.exposes_order or select.is_limited else select

    def _make_opaque(self, select: _Select, keys: Set[int]) -> _Select:
        """Wrap a SELECT block so that all its columns pass through ``opaque``, a no-op that hides their order.

        For the column ids in ``keys``, also hide from the engine whether they are constant.
        """
        select = self._wrap(select)
        source = (
            f"(SELECT {', '.join(_opaque_columns(select, keys)) or '1 AS none'} "
            f"FROM {select.source}) AS {self._new_alias()}"
        )
        return replace(select, source=source, exposes_order=False)

    def _hide_tested_columns(self, select: _Select) -> _Select:
        """Wrap a filtered SELECT block so that the engine cannot compute a later select list before the filter.

        The engine moves a list there if it is narrower than the filter's input and has all columns that are tested.
        ``SELECT s, a / b … WHERE s LIKE 'x%'`` would then divide by the zeros of other rows. A column that has passed
        through ``opaque`` is no longer recognized.
        """
        tested = column_ids(*select.conditions)
        if any(map(is_volatile, select.conditions)):
            # Such a condition may test no column, like ``clock_timestamp() > $1``, and still cannot be decided at once.
            tested = frozenset(column.id for column in select.columns)
            select.checks.append(f"({_mention_columns(f'c{number}' for number in sorted(tested))})")
        if not all(isinstance(key.expression, Column) for key in select.order):
            select = self._wrap(select)  # It computes the sort keys.
        shown = (f"{opaque(f'c{kept}')} AS c{kept}" if kept in tested else f"c{kept}" for kept in _list_ids(select))
        rows = " ".join([f"SELECT {', '.join(shown) or '1 AS none'} FROM {select.source}", *self._where(select)])
        return _Select(source=f"({rows}) AS {self._new_alias()}", columns=select.columns, order=select.order)

    def _drop_order(self, select: _Select) -> _Select:
        """Prepare a SELECT block as the input of an operator that does not preserve order.

        The result has no limit of its own.
        """
        return replace(self._hide_order(select if select.is_limited else replace(select, order=())), order=())

    def _select_sort_keys(self, select: _Select) -> _Select:
        """Add the block's sort keys to its output columns, so that an enclosing block can sort by them."""
        shown = {column.id for column in select.columns}
        if all(isinstance(key.expression, Column) and key.expression.id in shown for key in select.order):
            return select
        added = tuple(Item(next(self._column_ids), "", key.expression) for key in select.order)
        columns = tuple(OutputColumn(item.id, "", item.expression.type) for item in added)
        order = tuple(
            msgspec.structs.replace(key, expression=reference(column))
            for key, column in zip(select.order, columns, strict=True)
        )
        items = identity_items(select.columns) if select.items is None else select.items
        return replace(select, items=items + added, columns=select.columns + columns, order=order)

    def _skip_by_row_number(self, select: _Select) -> _Select:
        """Replace an ORDER BY with OFFSET but no LIMIT by a filter on row numbers.

        The engine drops the sort of a subquery unless it has a LIMIT or an operator requires it, as a window does. A
        huge LIMIT would keep it too, but the engine cannot spill a sort with a limit.
        """
        rows = self._wrap(replace(select, offset=0))
        rows = self._make_opaque(rows, column_ids(*(key.expression for key in rows.order)))
        number = f"c{next(self._column_ids)}"
        shown = _opaque_columns(rows)
        shown.append(f"row_number() OVER (ORDER BY {render_sort_keys(rows.order, self._ctx)}) AS {number}")
        source = f"(SELECT {', '.join(shown)} FROM {rows.source}) AS {self._new_alias()}"
        # The limit keeps the conditions of enclosing blocks from being evaluated on the skipped rows.
        return _Select(source=source, columns=select.columns, checks=[f"{number} > {select.offset}"], count=_ALL_ROWS)

    def _table(self, name: str, columns: tuple[OutputColumn, ...]) -> _Select:
        """Return a new SELECT of the given columns from ``name``, a table name or an aliased subquery."""
        return _Select(source=name, columns=columns)

    def _cut_if_deep(self, source: str) -> str:
        """Return a FROM item with the rows of another, which are those of a stage if the SQL has become too deep.

        A stage computes all its rows, so the source must not be able to return many more than it reads.
        """
        if self._recursion_depth or not is_worth_a_stage(source):
            return source
        return self._add_stage(source, ())

    def _add_stage(self, source: str, additions: Sequence[str]) -> str:
        self.stages.append(Stage(f"SELECT * FROM {source}", additions))
        return f"{name_stage(len(self.stages) - 1)} AS {self._new_alias()}"

    # --- operators ---

    def _build_select(self, relation: Relation) -> _Select:
        """Build the SELECT block for an operator and everything below it."""
        around = self._may_end_early
        self._may_end_early = not self._cuts_below_limits and may_end_input_early(relation, may_end_early=around)
        readers = self._readers
        self._readers = (relation, *readers) if isinstance(relation, Filter | Project | Sort | Limit) else (relation,)
        match relation:
            case ExchangeInput():
                select = self._table(f"i{relation.phase}", relation.columns)
            case RecursiveReference():
                select = self._render_recursive_reference(relation)
            case Filter():
                select = self._render_filter(relation, readers)
            case Project():
                select = self._add_projection(self._build_select(relation.child), relation.items)
            case ProjectSet():
                select = self._render_project_set(relation)
            case Aggregation():
                select = self._render_aggregation(relation)
            case WindowCalculation(items=(Item(name=name),)) if name == ARRIVAL:
                select = self._render_arrival(relation)
            case WindowCalculation():
                select = self._render_windows(relation)
            case SortedJoin():
                select = self._render_sorted_join(relation)
            case Join():
                select = self._render_join(relation)
            case Sort():
                select = self._add_sort(self._sort_input(relation.child, relation.keys), relation.keys)
            case Limit():
                select = self._add_limit(self._build_select(relation.child), relation)
            case SetOperation():
                select = self._render_set_operation(relation)
            case RecursiveQuery():
                select = self._render_recursive_query(relation)
            case Apply() | Scan() | KeyRead() | RowCount() | SystemScan() | Values() | TableFunction():
                raise AssertionError(f"{type(relation).__name__} was left in the tree")
            case SeriesEvaluation():
                raise AssertionError("PromQL is evaluated before the other operators")
            case _:
                assert_never(relation)
        self._may_end_early, self._readers = around, readers
        return select

    def _may_fail_for_a_row(self, relation: Relation) -> bool:
        """Return True if the operator computes something for each row of its input that can raise an error."""
        match relation:
            case Aggregation():
                computed = [key.expression for key in relation.keys]
                computed += (part for item in relation.aggregates for part in child_expressions(item.expression))
                return any(map(self._ctx.may_fail, computed))
            case Project() | Filter() | Sort() | Join():
                return any(map(self._ctx.may_fail, expressions_of(relation)))
            case _:
                # Windows and set operations hide all columns of their inputs anyway.
                return isinstance(relation, ProjectSet)

    def _sort_input(self, relation: Relation, keys: Iterable[SortKey]) -> _Select:
        """Build the SELECT block for the input of a sort, without an order of its own.

        The engine would push the sort into joins and unions, drop it where a key is constant, and then reject its own
        plan for merging the partitions. A single partition needs no merge, so small queries skip this workaround and
        save a millisecond of planning.
        """
        select = self._build_select(relation)
        if not select.is_limited:
            select.order = ()
        while isinstance(relation, Filter | Project | ProjectSet | Sort):
            relation = relation.child
        if self._has_partitions and not isinstance(relation, ExchangeInput | Aggregation):
            select = self._make_opaque(select, column_ids(*(key.expression for key in keys)))
        return self._drop_order(select)

    def _render_filter(self, relation: Filter, readers: Sequence[Relation]) -> _Select:
        """Build the SELECT block for a filter, so that none of its readers can fail for a row that it removes."""
        select = self._add_filter(self._filter_input(relation), relation.predicate)
        if not any(map(self._may_fail_for_a_row, readers)):
            return select
        select = self._hide_tested_columns(select)
        if not select.order and (not self._may_end_early or self._has_few_rows(relation.child)):
            select.source = self._cut_if_deep(select.source)
        return select

    def _has_few_rows(self, relation: Relation) -> bool:
        """Return True if a small LIMIT bounds the rows of a relation, so that a stage can read them all."""
        while isinstance(relation, Project):
            relation = relation.child
        count = self._evaluate_limit(relation.count, "LIMIT") if isinstance(relation, Limit) else None
        return count is not None and count <= _STAGED_LIMIT_MAX

    def _add_filter(self, select: _Select, predicate: Expression) -> _Select:
        """Add a predicate to the WHERE clause, wrapping the SELECT in a subquery first if needed."""
        select = self._hide_order(select)
        if select.items is not None:
            select = self._wrap(select)
        select.conditions.extend(operands(predicate, "op_and"))
        return select

    def _filter_input(self, relation: Filter) -> _Select:
        """Build the SELECT block for a filter's input, blocking the pushdown of a predicate that can fail below an anti
        join.

        The engine would evaluate the predicate before joining, and so also on the rows that have a match. It never
        pushes a filter below a limit.
        """
        select = self._build_select(relation.child)
        if (
            isinstance(relation.child, Join)
            and relation.child.kind == "anti"
            and self._ctx.may_fail(relation.predicate)
        ):
            select.count = _ALL_ROWS
        return select

    def _add_projection(self, select: _Select, items: tuple[Item, ...]) -> _Select:
        """Set the select list, wrapping the SELECT in a subquery first if needed."""
        # An expression that can fail is computed only for the rows within the limit.
        if (select.is_limited or select.exposes_order) and any(self._ctx.may_fail(i.expression) for i in items):
            select = self._hide_order(select)  # The engine would also move it below a sort whose keys it repeats.
        if select.items is not None:
            select = self._wrap(select)
        columns = tuple(OutputColumn(item.id, item.name, item.expression.type) for item in items)
        return replace(select, items=items, columns=columns)

    def _add_sort(self, select: _Select, keys: tuple[SortKey, ...]) -> _Select:
        """Set the ORDER BY keys, wrapping the SELECT in a subquery first if it has a select list."""
        if select.items is not None:
            select = self._wrap(select)
        select.order = keys
        return select

    def _add_limit(self, select: _Select, relation: Limit) -> _Select:
        """Evaluate the LIMIT and OFFSET of the relation and set them on the SELECT."""
        select = self._hide_order(select)
        select.count = self._evaluate_limit(relation.count, "LIMIT")
        select.offset = self._evaluate_limit(relation.offset, "OFFSET") or 0
        if select.count is not None and select.count + select.offset >= _ALL_ROWS:
            select.count = None
        return select

    def _evaluate_limit(self, expression: Expression | None, word: str) -> int | None:
        """Evaluate a LIMIT or OFFSET, or return None if it is absent or NULL.

        Raise BadRequest, naming the clause ``word``, if it is negative.
        """
        if expression is None:
            return None
        value = evaluate_expression(expression, NO_COLUMNS, self._ctx.context)
        if value is None:
            return None
        if value < 0:
            raise BadRequest(f"invalid {word}: value must be >= 0; got: {value}")
        return int(value)

    def _render_aggregation(self, relation: Aggregation) -> _Select:
        relation = with_order_columns(relation, self._column_ids)
        order = [
            key for i in relation.aggregates if isinstance(i.expression, Aggregate) for key in i.expression.order_by
        ]
        child = (
            self._sort_input(relation.child, order) if order else self._drop_order(self._build_select(relation.child))
        )
        if child.items is not None:
            child = self._wrap(child)
        if not relation.keys and any(isinstance(n, Aggregation) and not n.keys for n in operators(relation.child)):
            # To answer an aggregate from statistics, the engine looks down through single-input operators and may find
            # the inner aggregate instead. A cross join stops it.
            child = replace(child, source=f"{child.source} CROSS JOIN (SELECT 1 AS one) AS {self._new_alias()}")
        computed = tuple(key for key in relation.keys if not isinstance(key.expression, Column))
        if computed:
            passed = tuple(Item(c.id, c.name, Column(c.id, c.name, c.type)) for c in output_columns(relation.child))
            child = self._wrap(self._add_projection(child, passed + computed))
        keys = [f"c{k.id}" if k in computed else render(k.expression, self._ctx) for k in relation.keys]
        typed_keys = [(sql, key.expression.type) for sql, key in zip(keys, relation.keys, strict=True)]
        values: list[str] = []
        for item in relation.aggregates:
            assert isinstance(item.expression, Aggregate)
            values.append(f"{render_aggregate(item.expression, self._ctx, keys=typed_keys)} AS c{item.id}")
        grouping = [f"GROUP BY {', '.join(dict.fromkeys(keys))}"] if keys else []
        rows = " ".join([f"FROM {child.source}", *self._where(child), *grouping])

        def select(shown: Iterable[str]) -> str:
            named = [f"{sql} AS c{key.id}" for sql, key in zip(shown, relation.keys, strict=True)]
            return f"SELECT {', '.join(named + values) or '1 AS none'} {rows}"

        # When unique keys are joined and grouped again, the engine wrongly assumes that they determine all other
        # columns. Without keys there is one row, whatever the enclosing WHERE says; the limit keeps the engine from
        # pushing that filter down.
        source = select(map(opaque, keys)) if keys else f"{select(())} LIMIT 1"
        source = f"({source}) AS {self._new_alias()}"
        table = self._table(self._cut_if_deep(source), output_columns(relation))
        return replace(table, source_sql=select(keys)) if table.source is source else table

    def _render_arrival(self, relation: WindowCalculation) -> _Select:
        """Number rows as they come. The engine would deal them out to its partitions to compute ``opaque`` first."""
        source = self._as_from_item(self._build_select(relation.child))
        sql = f"SELECT *, CAST(row_number() OVER () AS BIGINT) AS c{relation.items[0].id} FROM {source}"
        return self._make_opaque(self._table(f"({sql}) AS {self._new_alias()}", output_columns(relation)), set())

    def _render_windows(self, relation: WindowCalculation) -> _Select:
        """Build the SELECT block for window functions, with one nested SELECT for each sort that they need."""
        columns = output_columns(relation)
        relation = with_key_columns(relation, self._column_ids)
        rows = self._wrap(self._build_select(relation.child))
        groups = group_by_sort(relation.items, rows.order)
        rows = self._make_opaque(rows, column_ids(*(key for group in groups for key in sort_expressions(group))))
        source, shown = rows.source, _opaque_columns(rows)
        if check := render_window_memory_check(relation, self._guard.rows_max(relation.child), self._ctx):
            # Without the limit the check would be pushed down, and count rows that filters and joins drop.
            limited = f"(SELECT * FROM {source} LIMIT {_ALL_ROWS}) AS {self._new_alias()}"
            source = f"(SELECT {', '.join(shown) or '1 AS none'} FROM {limited} WHERE {check}) AS {self._new_alias()}"
        if len(groups) >= SEPARATE_WINDOWS_MIN and not self._recursion_depth:
            return self._table(self._add_window_stage(source, groups), columns)
        for group in groups:
            values = [f"{opaque(render_window(call, self._ctx))} AS c{ids[0]}" for call, ids in group]
            source = f"(SELECT {', '.join(shown + values)} FROM {source}) AS {self._new_alias()}"
            if any(len(ids) > 1 for _, ids in group):
                # The engine refuses to compute the same window function twice.
                copies = [f"c{ids[0]} AS c{copy}" for _, ids in group for copy in ids[1:]]
                source = f"(SELECT *, {', '.join(copies)} FROM {source}) AS {self._new_alias()}"
            shown += [f"{opaque(f'c{column_id}')} AS c{column_id}" for _, ids in group for column_id in ids]
            if sort_expressions(group):
                source = self._cut_if_deep(source)
        return self._table(source, columns)

    def _add_window_stage(self, source: str, groups: Sequence[Sequence[WindowCall]]) -> str:
        """Return a FROM item with the results of windows added. Each of their sorts moves only its own columns."""
        name, additions = name_stage(len(self.stages)), []
        for group in groups:
            values = [f"{opaque(render_window(call, self._ctx))} AS c{ids[0]}" for call, ids in group]
            rows = f"(SELECT {opaque(ROW_POSITION)} AS {ROW_POSITION}, {', '.join(values)} FROM {name}) AS computed"
            shown = ", ".join(f"c{ids[0]} AS c{column_id}" for _, ids in group for column_id in ids)
            additions.append(f"SELECT {shown} FROM {rows} ORDER BY {ROW_POSITION}")
        return self._add_stage(source, additions)

    def _render_project_set(self, relation: ProjectSet) -> _Select:
        """Render the set-returning functions of a select list as ``unnest`` calls over arrays."""
        source = self._as_from_item(self._drop_order(self._build_select(relation.child)))
        passed = [f"c{column.id}" for column in output_columns(relation.child)]
        calls = [item for item in relation.items if item.expression != POSITION]
        positions = [item.id for item in relation.items if item.expression == POSITION]
        arrays = {item.id: render_set_call(item.expression, self._ctx) for item in calls}
        if positions or any(column.type.kind == TypeKind.ARRAY for column in output_columns(relation.child)):
            # Unnest copies an array into each row that it outputs. The engine drops the check of an unused column.
            made = [f"{array} AS s{number}" for number, array in arrays.items()]
            arrays = {number: f"s{number}" for number in arrays}
            checked = [check_unnested(column, calls, self._ctx) for column in output_columns(relation.child)]
            source = f"(SELECT {', '.join(passed + made)} FROM {source}) AS {self._new_alias()}"
            checked += [f"{render_positions(calls, self._ctx)} AS s{number}" for number in positions]
            source = f"(SELECT {', '.join([*checked, *arrays.values()])} FROM {source}) AS {self._new_alias()}"
            arrays |= {number: f"s{number}" for number in positions}
        if len(passed) > UNCUT_SET_COLUMNS_MAX:
            pieces = [
                f"unnest({render_pieces(arrays[item.id], item.expression.type, self._ctx)}) AS p{item.id}"
                for item in relation.items
            ]
            source = f"(SELECT {', '.join(passed + pieces)} FROM {source}) AS {self._new_alias()}"
            arrays = {number: f"p{number}" for number in arrays}
        sets = [f"unnest({array}) AS c{number}" for number, array in arrays.items()]
        sql = f"SELECT {', '.join(passed + sets)} FROM {source}"
        return self._table(f"({sql}) AS {self._new_alias()}", output_columns(relation))

    def _render_sorted_join(self, relation: SortedJoin) -> _Select:
        checks = self._guard.checks(relation, self._column_ids)
        left, right = self._render_side(relation.left, checks.left), self._render_side(relation.right, checks.right)
        renderer = SortedJoinRenderer(relation, self._ctx, self._index_resources, self._new_alias)
        sql = renderer.render(left, right, self._guard.rows_max(relation.right))
        return self._table(f"({sql}) AS {self._new_alias()}", renderer.columns)

    def _render_join(self, relation: Join) -> _Select:
        checks = self._guard.checks(relation, self._column_ids)
        left = self._render_side(relation.left, checks.left, hides_computed=relation.kind in ("right", "full"))
        may_end_early = self._may_end_early
        self._may_end_early = may_end_early and relation.kind not in ("semi", "anti")  # Those read this side whole.
        right = self._render_side(relation.right, checks.right, hides_computed=relation.kind in ("left", "full"))
        self._may_end_early = may_end_early
        if checks.added_ids:
            left, right = (
                f"(SELECT *, {checks.added_value} AS c{column_id} FROM {side}) AS {self._new_alias()}"
                for side, column_id in zip((left, right), checks.added_ids, strict=True)
            )
        columns = output_columns(relation)
        # The engine moves the filters above an inner join in front of its condition, innermost first. The check must
        # be the first of them, because it would be skipped for a chunk in which no pair passes the others.
        takes_filters = relation.kind in ("inner", "cross") and not (self._gathers_sides and relation.condition)
        conditions = [checks.pairs] if checks.pairs and not takes_filters else []
        if relation.condition is not None:
            left_ids = frozenset(column.id for column in output_columns(relation.left))
            written = guard_join_conditions(operands(relation.condition, "op_and"), left_ids, self._ctx.may_fail)
            if self._gathers_sides and relation.kind in ("semi", "anti"):
                written = [part for condition in written for part in split_off_nan(condition)]
            conditions.extend(render(condition, self._ctx) for condition in equate_as_texts(written, left_ids))
            if self._gathers_sides and relation.kind == "full" and len(written) > 1 and (read := column_ids(*written)):
                # A full merge join ignores its additional conditions if they name no column, like ``a = b AND NULL``.
                conditions.append(_mention_column(f"c{min(read)}"))
        words = _JOINS
        if relation.builds_right:
            left, right, words = right, left, _MIRRORED_JOINS
        if conditions:
            kind = "inner" if relation.kind == "cross" else relation.kind
            source = f"{left} {words[kind]} {right} ON {join_conditions(conditions)}"
        else:
            source = f"{left} CROSS JOIN {right}"
        shown = ", ".join(f"c{column.id}" for column in columns) or "1 AS none"
        if checks.pairs and takes_filters:
            source += f" WHERE {checks.pairs}"
        joined_rows = f"SELECT {shown} FROM {source}"
        if self._gathers_sides and conditions and relation.kind not in ("semi", "anti"):
            # If a column is projected away directly above a merge join, the join condition reads the wrong columns. A
            # filter that mentions the condition's columns keeps them, including those that the check has added.
            kept = [f"c{column_id}" for column_id in (*(column.id for column in columns), *checks.added_ids)]
            named = set(re.findall(r"\bc\d+\b", " ".join(conditions))).intersection(kept)
            always = _mention_columns(sorted(named))
            all_rows = f"SELECT {', '.join(kept) or shown} FROM {source} LIMIT {_ALL_ROWS}"
            joined_rows = f"SELECT {shown} FROM ({all_rows}) AS {self._new_alias()} WHERE {always}"
        # The engine assumes that a constant column of one side is still constant after an outer join has added NULLs.
        padded = {column.id for side in _padded_sides(relation) for column in output_columns(side)}
        if hidden := padded & self._key_columns:
            joined_rows = f"SELECT {_hide_constants(columns, hidden)} FROM ({joined_rows}) AS {self._new_alias()}"
        source = f"({joined_rows}) AS {self._new_alias()}"
        if not checks.pairs and not self._may_end_early:
            source = self._cut_if_deep(source)
        return _Select(source=source, columns=columns, exposes_order=self._gathers_sides)

    def _render_side(self, relation: Relation, check: str | None = None, *, hides_computed: bool = False) -> str:
        """Render one side of a join or set operation as an unordered FROM item, filtered by ``check`` if given.

        With ``hides_computed``, and only if the query uses merge joins, hide from the engine whether the columns that
        the side computes are constant or nullable.
        """
        select = self._drop_order(self._build_select(relation))
        if check is not None:
            if not select.is_bare:
                select = self._wrap(select)
            select.checks.append(check)
        if self._gathers_sides:
            select.count = _ALL_ROWS
        source = self._as_from_item(select)
        if not (hides_computed and self._gathers_sides):
            return source
        # A merge join with an additional condition fails on NULLs in a column that was not nullable before the join,
        # such as a count.
        read = {column.id for node in operators(relation) if isinstance(node, ExchangeInput) for column in node.columns}
        columns = output_columns(relation)
        hidden = {column.id for column in columns} - read
        return f"(SELECT {_hide_constants(columns, hidden)} FROM {source}) AS {self._new_alias()}" if hidden else source

    def _render_set_operation(self, relation: SetOperation) -> _Select:
        # A merge join on constant keys is planned without their order, and then rejected for lacking it.
        is_merged = relation.kind in ("intersect", "except")
        parts = [self._render_branch(child, relation.columns, hides_computed=is_merged) for child in relation.children]
        word = f" {_SET_WORDS[relation.kind]} "
        # INTERSECT binds tighter than the other operators, so parentheses make the order explicit.
        if relation.kind == "except":
            sql = parts[0]
            for part in parts[1:]:
                sql = f"({sql}){word}({part})"
        else:
            # The other operators are associative. Nest them in pairs, because the engine's parser allows only 400
            # levels.
            while len(parts) > 1:
                pairs = itertools.zip_longest(parts[::2], parts[1::2])
                parts = [left if right is None else f"({left}){word}({right})" for left, right in pairs]
            sql = parts[0]
        if relation.kind != "union_all":
            # Distinct rows are unique keys too: see _render_aggregation.
            shown = ", ".join(f"{opaque(f'c{column.id}')} AS c{column.id}" for column in relation.columns)
            sql = f"SELECT {shown or '1 AS none'} FROM ({sql}) AS {self._new_alias()}"
            return self._table(self._cut_if_deep(f"({sql}) AS {self._new_alias()}"), relation.columns)
        return self._table(f"({sql}) AS {self._new_alias()}", relation.columns)

    def _render_branch(
        self, relation: Relation, columns: tuple[OutputColumn, ...], *, hides_computed: bool = False
    ) -> str:
        """Render a branch of a set operation as a SELECT whose columns have the ids and types of ``columns``."""
        source = self._render_side(relation, hides_computed=hides_computed)
        pairs = list(zip(output_columns(relation), columns, strict=True))
        for old, new in pairs:
            self._ctx.repetition.record_alias(old.id, new.id)
        # If the branches of a union are sorted by one column and constant in another, the engine wrongly assumes that
        # the union is sorted by both.
        shown = ", ".join(f"{opaque(self._as_type(old, new))} AS c{new.id}" for old, new in pairs) or "1 AS none"
        return f"SELECT {shown} FROM {source}"

    def _as_type(self, old: OutputColumn, new: OutputColumn) -> str:
        """Return the SQL for column ``old``, cast to the type of ``new`` if the types differ."""
        return f"c{old.id}" if old.type == new.type else arrow_cast(f"c{old.id}", new.type)

    def _render_recursive_query(self, relation: RecursiveQuery) -> _Select:
        name = f"w{self._new_alias()}"
        base = self._render_branch(relation.base, relation.columns)
        around = self._recursive.get(relation.name)
        self._recursive[relation.name] = (name, relation.columns)
        self._recursion_depth += 1
        step = self._render_branch(relation.step, relation.columns)
        self._recursion_depth -= 1
        if around is not None:
            self._recursive[relation.name] = around
        word = "UNION" if relation.is_distinct else "UNION ALL"
        shown = ", ".join(f"c{column.id}" for column in relation.columns)
        sql = f"WITH RECURSIVE {name} AS ({base} {word} {step}) SELECT {shown} FROM {name}"
        return self._table(f"({sql}) AS {self._new_alias()}", relation.columns)

    def _render_recursive_reference(self, relation: RecursiveReference) -> _Select:
        """Render the reference that the step of a recursive query makes to that query's own rows."""
        if relation.name not in self._recursive:  # The engine can read the rows of an iteration only once.
            raise UnsupportedFeature(
                f"This step of recursive query '{relation.name}' is not supported, because its subqueries need the "
                "previous rows twice. Use a join instead"
            )
        name, columns = self._recursive.pop(relation.name)
        pairs = zip(columns, relation.columns, strict=True)
        shown = ", ".join(f"c{old.id} AS c{new.id}" for old, new in pairs)
        return self._table(f"(SELECT {shown} FROM {name}) AS {self._new_alias()}", relation.columns)


def _padded_sides(join: Join) -> tuple[Relation, ...]:
    """Return the sides whose columns an outer join pads with NULLs for unmatched rows."""
    return {"left": (join.right,), "right": (join.left,), "full": (join.left, join.right)}.get(join.kind, ())


def _mention_column(column: str) -> str:
    """Return a condition that is always true, and that the engine takes to depend on the column."""
    return f"(CASE WHEN random() < 0 THEN {column} END) IS NULL"


def _mention_columns(columns: Iterable[str]) -> str:
    """Return an always true condition that the engine takes to depend on all these columns, but that reads none."""
    return join_conditions(["random() >= 0", *map(_mention_column, columns)], "OR")


def _hide_constant(column: str) -> str:
    """Wrap a column in no-op SQL that hides from the engine its order, whether it is constant, and whether it is
    nullable.

    The condition is true before ``random()`` is reached, so this costs less than a nanosecond per row. It takes five
    times as long to plan as ``opaque``.
    """
    return f"CASE WHEN greatest({column}) IS NOT NULL OR least({column}) IS NULL OR random() < 0 THEN {column} END"


def _hide_constants(columns: tuple[OutputColumn, ...], hidden: set[int]) -> str:
    """Render a select list of the columns, in which the engine cannot detect that the ``hidden`` ones are constant."""
    return ", ".join(f"{_hide_constant(f'c{c.id}')} AS c{c.id}" if c.id in hidden else f"c{c.id}" for c in columns)


def _opaque_columns(select: _Select, varying: Container[int] = ()) -> list[str]:
    """Render a select list that passes a block's columns and sort keys through the no-op ``opaque``.

    The keys must be columns of its source. For the column ids in ``varying``, also hide whether they are constant.
    """
    return [
        f"{(_hide_constant if column_id in varying else opaque)(f'c{column_id}')} AS c{column_id}"
        for column_id in _list_ids(select)
    ]


def _list_ids(select: _Select) -> list[int]:
    """Return the ids of a block's columns, and of those sort keys that are further columns of its source."""
    keys = [key.expression.id for key in select.order if isinstance(key.expression, Column)]
    return list(dict.fromkeys([*(column.id for column in select.columns), *keys]))
