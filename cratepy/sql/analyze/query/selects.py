"""Turns the clauses of one SELECT into a tree of operators.

  Project          output columns only            (if ORDER BY needs more than the select list)
  └ Sort
    └ Project      select list + hidden sort keys
      └ ProjectSet         set-returning functions
        └ WindowCalculation        (only the subqueries that it uses are below it)
          └ Apply …        subqueries of the select list and ORDER BY
            └ Filter       HAVING
              └ Aggregation
                └ Apply …  subqueries in aggregates and group keys, above the set-returning functions of group keys
                  └ Filter       WHERE
                    └ Apply …    subqueries of WHERE
                      └ FROM

Expressions are first analyzed over the columns of FROM. Group keys and aggregates in them are then replaced by columns
of the Aggregation, and window functions by columns of the WindowCalculation. In a grouped query, what remains must not
refer to a column that is not a group key.

Start at ``_analyze_clauses``. An *apply* is a subquery whose result becomes an extra column. ``Clauses.sets`` holds the
calls of set-returning functions, such as ``unnest``.
"""

from __future__ import annotations

from collections.abc import Callable, Set
from dataclasses import field, replace
from functools import partial

import msgspec

from cratepy.errors import ColumnUnknown, Fault, GroupingError, SQLParseError, TypeMismatch, UnsupportedFeature
from cratepy.functions import registry
from cratepy.functions.aggregate.aggregates import ORDERED_SETS
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.expressions import Aggregate, Call, Column, Expression, Literal, SortKey, Window
from cratepy.model.plan.relations import (
    Aggregation,
    Filter,
    Item,
    OutputColumn,
    Project,
    ProjectSet,
    Relation,
    Sort,
    WindowCalculation,
    output_columns,
)
from cratepy.model.plan.walk import (
    column_ids,
    expression_key,
    has_columns,
    item_reference,
    map_child_expressions,
    outer_columns,
    output_ids,
    referenced_columns,
    replace_subexpressions,
    subexpressions,
    with_items,
)
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.resources.work_budget import spend_steps
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import default_to_any_json
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer, PendingApply
from cratepy.sql.analyze.expression.key_numbers import is_key_number
from cratepy.sql.analyze.expression.naming import format_syntax_node, item_name, output_name
from cratepy.sql.analyze.expression.ordered_types import UNORDERED_KINDS
from cratepy.sql.analyze.expression.padded_strings import note_sources
from cratepy.sql.analyze.expression.stored_expressions import column_references
from cratepy.sql.analyze.expression.subscripts import expand_fields
from cratepy.sql.analyze.expression.time_comparisons import note_milliseconds
from cratepy.sql.analyze.expression.whole_rows import find_whole_row
from cratepy.sql.analyze.query.applies import filter_with_applies, read_ids, with_applies
from cratepy.sql.analyze.query.from_clause import FromClause, analyze_from
from cratepy.sql.analyze.query.gap_filling import GapFiller, find_gap_filler
from cratepy.sql.analyze.query.grouping_sets import GroupingSets, list_grouping_sets
from cratepy.sql.analyze.query.output_names import means_input
from cratepy.sql.analyze.query.queries import QueryRelation, ordinal, sort_key
from cratepy.sql.analyze.query.scope import NameTrace, Scope, TableSource, WithBinding
from cratepy.sql.parse import tree
from cratepy.support.records import dataclass
from cratepy.types.data_types import BIGINT, BOOLEAN, INTEGER, TypeKind

_ALL_FUNCTION_KINDS = frozenset({"aggregate", "window", "set"})
#: The types without an order that DISTINCT can compare all the same.
_DISTINCT_KINDS = frozenset({TypeKind.OBJECT, TypeKind.GEO_POINT, TypeKind.GEO_SHAPE, TypeKind.FLOAT_VECTOR})


@dataclass(slots=True)
class Output:
    """An item of the select list; ``node`` is how it was written (None for a column of ``*``)."""

    name: str
    expression: Expression
    node: tree.Node | None
    alias: str | None = None


@dataclass(slots=True)
class Clauses:
    """The analyzed clauses of a SELECT, collected while its operator tree is built."""

    context: Context
    source: FromClause
    outputs: list[Output] = field(default_factory=list)
    sort: list[tuple[Expression, tree.SortItem]] = field(default_factory=list)
    #: The ORDER BY items that compute with the names of output columns.
    sorts_over_outputs: list[tree.SortItem] = field(default_factory=list)
    applies: list[PendingApply] = field(default_factory=list)
    sets: list[Item] = field(default_factory=list)
    group_keys: list[tuple[Expression, str]] = field(default_factory=list)
    #: The grouping sets, each as indexes into ``group_keys``. A plain GROUP BY has one.
    grouping_sets: list[frozenset[int]] = field(default_factory=list)
    having: Expression | None = None
    #: The condition for QUALIFY or DISTINCT ON, which is evaluated after the window functions.
    qualify: Expression | None = None
    has_aggregate: bool = False
    has_window: bool = False
    is_grouped: bool = False

    def expressions(self) -> list[Expression]:
        """Return the expressions of the select list, ORDER BY, the set-returning calls and QUALIFY."""
        return [
            *(output.expression for output in self.outputs),
            *(expression for expression, _ in self.sort),
            *(item.expression for item in self.sets),
            *filter(None, (self.qualify,)),
        ]

    def rewrite(self, change: Callable[[Expression], Expression]) -> None:
        """Apply ``change`` to the select list, ORDER BY, QUALIFY and the set-returning calls."""
        # A sort key that is an item of the select list stays that object, which tells equal volatile items apart.
        written = [output.expression for output in self.outputs]
        changed = {id(expression): change(expression) for expression in written}
        for output in self.outputs:
            output.expression = changed[id(output.expression)]
        self.sort = [(changed.get(id(expression)) or change(expression), item) for expression, item in self.sort]
        self.qualify = None if self.qualify is None else change(self.qualify)
        self.sets = [Item(item.id, item.name, change(item.expression)) for item in self.sets]


def analyze_select(
    context: Context,
    select: tree.Select,
    order_by: tuple[tree.SortItem, ...],
    *,
    parent: Scope | None,
    with_names: dict[str, WithBinding],
) -> QueryRelation:
    """Analyze one SELECT into a relation whose output columns are its select list.

    In ``SELECT (SELECT max(t.x)) FROM t``, the aggregate belongs to the outer query, because it reads only that query's
    columns. If this makes an invalid grouped query, the SELECT is analyzed again with such aggregates left in their
    subqueries, where earlier versions always computed them.
    """
    spend_steps(100)
    trace = context.name_trace or NameTrace()
    relation_count, star_count = len(trace.relations), len(trace.stars)
    source = analyze_from(context, select.tables, parent=parent, with_names=with_names)
    source.scope.takes_aggregates = id(select) not in context.ungrouped_selects
    try:
        return _analyze_clauses(context, select, order_by, source)
    except GroupingError:
        if not source.scope.has_taken_aggregate:
            raise
    del trace.relations[relation_count:], trace.stars[star_count:]
    context.ungrouped_selects[id(select)] = select
    return analyze_select(context, select, order_by, parent=parent, with_names=with_names)


def _analyze_clauses(
    context: Context, select: tree.Select, order_by: tuple[tree.SortItem, ...], source: FromClause
) -> QueryRelation:
    """Analyze the clauses of a SELECT other than FROM, and build its operators."""
    windows = _named_windows(select)
    where = analyze_where(context, source.scope, select.where)
    clauses = Clauses(context, source)
    _analyze_select_list(clauses, select, windows)
    _analyze_group_by(clauses, select)
    _analyze_having(clauses, select, windows)
    _analyze_order_by(clauses, order_by, windows)
    if select.qualify is not None:
        _analyze_qualify(clauses, select.qualify, windows)
    if select.distinct_on:
        _analyze_distinct_on(clauses, select.distinct_on, windows)
    key_numbers = [at for at, output in enumerate(clauses.outputs) if is_key_number(context, output.expression)]
    # All expressions are analyzed now, so the scans know which columns to read.
    relation = source.build_for_condition(context, select.tables, None if where is None else where[0])
    if where is not None:
        relation = filter_with_applies(relation, where[1], where[0])
    if clauses.sets and clauses.group_keys:
        relation = _add_grouped_sets(clauses, relation)
    if context.fills_gaps and (filler := _find_gap_filler(clauses, relation, None if where is None else where[0])):
        relation = _add_filled_aggregation(clauses, relation, filler)
    elif clauses.is_grouped:
        relation = _add_aggregation(clauses, relation)
    elif clauses.having is not None:
        relation = Filter(relation, clauses.having)
    result = _add_projection(clauses, relation, is_distinct=select.is_distinct)
    context.key_number_ids.update(result.columns[at].id for at in key_numbers)
    return result


def _named_windows(select: tree.Select) -> dict[str, tree.WindowDef]:
    """Return the definitions of the WINDOW clause by name. Raises SQLParseError for a duplicate."""
    windows: dict[str, tree.WindowDef] = {}
    for name, window in select.windows:
        if name in windows:
            raise SQLParseError(f"Window {name} is already defined")
        windows[name] = window
    return windows


def analyze_where(
    context: Context, scope: Scope, node: tree.Node | None
) -> tuple[Expression, list[PendingApply]] | None:
    """Return the analyzed WHERE condition with its pending subqueries, or None if there is no WHERE."""
    if node is None:
        return None
    a = ExpressionAnalyzer(context, scope, clause="WHERE")
    return a.analyze_condition(node), a.applies


def _analyze_select_list(clauses: Clauses, select: tree.Select, windows: dict[str, tree.WindowDef]) -> None:
    """Analyze the select list into ``clauses.outputs``, expanding each ``*``."""
    a = ExpressionAnalyzer(
        clauses.context, clauses.source.scope, clause="the select list", allows=_ALL_FUNCTION_KINDS, windows=windows
    )
    for item in select.items:
        if isinstance(item.expression, tree.Star):
            if not select.tables and not item.expression.qualifier:
                raise SQLParseError('"SELECT *" requires a FROM clause')
            if clauses.context.name_trace is not None and not clauses.context.open_views:
                clauses.context.name_trace.stars.append((item.expression, clauses.source.scope))
            repeats = _may_repeat_names(clauses, select)
            for name, column in clauses.source.scope.expand_star(item.expression.qualifier, may_repeat_names=repeats):
                spend_steps(4)
                clauses.outputs.append(Output(name, column, None))
            continue
        if isinstance(item.expression, tree.FieldOf) and item.expression.field == tree.ALL_FIELDS:
            clauses.outputs += (Output(name, value, None) for name, value in expand_fields(a, item.expression))
            continue
        expression = default_to_any_json(a.analyze(item.expression))
        name = (
            item.alias
            if item.alias is not None
            else item_name(item.expression, is_postgres=clauses.context.is_postgres)
        )
        clauses.outputs.append(Output(name, expression, item.expression, item.alias))
    _collect(clauses, a)


def _may_repeat_names(clauses: Clauses, select: tree.Select) -> bool:
    """Return True if only the client reads the names of merged columns, and no view, outer query or ORDER BY."""
    query = clauses.context.final_query
    if query is None or query.body is not select:
        return False
    names = (key.expression.parts for key in query.order_by if isinstance(key.expression, tree.Name))
    return not any(len(parts) == 1 and parts[0] in clauses.source.scope.merged for parts in names)


def _collect(clauses: Clauses, a: ExpressionAnalyzer) -> None:
    """Add the subqueries, set-returning calls and aggregate and window flags that ``a`` found to ``clauses``."""
    clauses.applies.extend(a.applies)
    clauses.sets.extend(a.sets)
    clauses.has_aggregate = clauses.has_aggregate or a.has_aggregate
    clauses.has_window = clauses.has_window or a.has_window


# --- GROUP BY, HAVING, ORDER BY --------------------------------------------------------------------------------------


def _analyze_group_by(clauses: Clauses, select: tree.Select) -> None:
    """Analyze GROUP BY into ``clauses.group_keys``, and record whether the query is grouped."""
    if select.groups_all:
        for output in clauses.outputs:
            if not any(isinstance(node, Aggregate | Window) for node in subexpressions(output.expression)):
                _add_group_key(clauses, output.expression, output.name)
        clauses.is_grouped = True
    everywhere = frozenset(range(len(clauses.group_keys)))
    # The index of the first equal key, by the id of a syntax node and by the encoding of an expression.
    resolved: dict[int, int] = {}
    indexes: dict[bytes, int] = {}
    for written in list_grouping_sets(select.group_by):
        for node in written:
            if id(node) not in resolved:
                expression, name = _resolve_group_key(clauses, node)
                _add_group_key(clauses, expression, name)
                resolved[id(node)] = indexes.setdefault(expression_key(expression), len(clauses.group_keys) - 1)
        clauses.grouping_sets.append(everywhere.union(resolved[id(node)] for node in written))
    if select.has_distinct_sets:
        clauses.grouping_sets = list(dict.fromkeys(clauses.grouping_sets))
    clauses.is_grouped = clauses.is_grouped or clauses.has_aggregate or bool(select.group_by)


def _add_group_key(clauses: Clauses, expression: Expression, name: str) -> None:
    """Add a group key, refusing aggregate and window functions in it."""
    if any(isinstance(node, Aggregate) for node in subexpressions(expression)):
        raise GroupingError("Aggregate functions are not allowed in GROUP BY")
    if any(isinstance(node, Window) for node in subexpressions(expression)):
        raise SQLParseError("Window functions are not allowed in GROUP BY")
    clauses.group_keys.append((expression, name))


def _resolve_group_key(clauses: Clauses, node: tree.Node) -> tuple[Expression, str]:
    """Resolve a GROUP BY item to its expression and name.

    An integer is a position in the select list. A name is an input column, or else an alias.
    """
    position = ordinal(node)
    if position is not None:
        if not 1 <= position <= len(clauses.outputs):
            raise SQLParseError(f"GROUP BY position {position} is not in select list", fault=Fault.MISSING_OUTPUT)
        output = clauses.outputs[position - 1]
        return output.expression, output.name
    if (alias := _find_alias(clauses, node)) is not None and find_whole_row(node, clauses.source.scope):
        return alias.expression, alias.name
    a = ExpressionAnalyzer(clauses.context, clauses.source.scope, clause="GROUP BY", allows=frozenset({"set"}))
    try:
        expression = default_to_any_json(a.analyze(node))
    except ColumnUnknown:
        if alias is None:
            raise
        return alias.expression, alias.name
    _collect(clauses, a)
    return expression, output_name(node)


def _find_alias(clauses: Clauses, node: tree.Node) -> Output | None:
    """Return the select list item whose alias the node names, or None."""
    if isinstance(node, tree.Name) and len(node.parts) == 1:
        for output in clauses.outputs:
            if output.alias == node.parts[0]:
                return output
    return None


def _analyze_having(clauses: Clauses, select: tree.Select, windows: dict[str, tree.WindowDef]) -> None:
    if select.having is None:
        return
    a = ExpressionAnalyzer(
        clauses.context, clauses.source.scope, clause="HAVING", allows=frozenset({"aggregate"}), windows=windows
    )
    clauses.having = a.analyze_condition(select.having)
    _collect(clauses, a)
    clauses.is_grouped = clauses.is_grouped or a.has_aggregate or clauses.context.is_postgres
    if not clauses.is_grouped:
        raise SQLParseError("HAVING clause can only be used in GROUP BY or global aggregate queries")


def _analyze_order_by(
    clauses: Clauses, order_by: tuple[tree.SortItem, ...], windows: dict[str, tree.WindowDef]
) -> None:
    """Analyze ORDER BY into ``clauses.sort``, resolving positions and output names first."""
    for item in order_by:
        position = ordinal(item.expression)
        if position is not None:
            if not 1 <= position <= len(clauses.outputs):
                raise SQLParseError(f"ORDER BY position {position} is not in select list", fault=Fault.MISSING_OUTPUT)
            clauses.sort.append((clauses.outputs[position - 1].expression, item))
            continue
        output = _named_output(clauses, item.expression)
        if output is not None:
            clauses.sort.append((output.expression, item))
            continue
        a = ExpressionAnalyzer(
            clauses.context, clauses.source.scope, clause="ORDER BY", allows=_ALL_FUNCTION_KINDS, windows=windows
        )
        # Aggregates, windows and subqueries have analyzers of their own, so their arguments stay input columns.
        if clauses.context.target.has_cratedb_queries or not clauses.context.is_definition:
            a.analyzed = _resolve_output_names(clauses, item.expression)
        if a.analyzed:
            clauses.sorts_over_outputs.append(item)
        key = default_to_any_json(a.analyze(item.expression))
        if is_volatile(key):
            key = next((output.expression for output in clauses.outputs if output.expression == key), key)
        clauses.sort.append((key, item))
        _collect(clauses, a)
        if a.has_aggregate:
            clauses.is_grouped = True


def _resolve_output_names(clauses: Clauses, key: tree.Node) -> dict[int, Expression]:
    """Return the output columns that an ORDER BY expression names, by the ids of the syntax nodes."""
    resolved: dict[int, Expression] = {}
    for name in column_references(key):
        output = _named_output(clauses, name)
        if output is not None and not means_input(name, clauses.source.scope, partial(_is_readable, clauses)):
            resolved[id(name)] = output.expression
    return resolved


def _is_readable(clauses: Clauses, column: Column) -> bool:
    """Return False if the grouping of the query surely forbids reading an input column outside of an aggregate."""
    grouped = set(column_ids(*(key for key, _ in clauses.group_keys)))
    return not clauses.is_grouped or column.id in grouped or column.id in _dependent_columns(clauses, grouped)


def _analyze_qualify(clauses: Clauses, condition: tree.Node, windows: dict[str, tree.WindowDef]) -> None:
    """Analyze a QUALIFY condition. A name in it is a column of FROM, or else an alias from the select list."""
    scope = clauses.source.scope
    given = {name for source in scope.sources for name in source.names()}
    aliases = {out.alias: out.expression for out in clauses.outputs if out.alias and out.alias not in given}
    scope = replace(scope, merged=aliases | scope.merged)
    a = ExpressionAnalyzer(
        clauses.context, scope, clause="QUALIFY", allows=_ALL_FUNCTION_KINDS - {"set"}, windows=windows
    )
    clauses.qualify = a.analyze_condition(condition)
    _collect(clauses, a)
    clauses.is_grouped = clauses.is_grouped or a.has_aggregate
    if not clauses.has_window:
        raise SQLParseError("QUALIFY needs a window function in its condition or in the select list")


def _analyze_distinct_on(clauses: Clauses, written: tuple[tree.Node, ...], windows: dict[str, tree.WindowDef]) -> None:
    """Analyze DISTINCT ON as a ``row_number()`` filter that keeps the first row of each group.

    Its expressions are resolved like those of ORDER BY.
    """
    order, clauses.sort = clauses.sort, []
    _analyze_order_by(clauses, tuple(map(tree.SortItem, written)), windows)
    groups, clauses.sort = tuple(expression for expression, _ in clauses.sort), order
    wanted = set(map(expression_key, groups))
    if not wanted.issuperset(expression_key(expression) for expression, _ in order[: len(wanted)]):
        raise SQLParseError("SELECT DISTINCT ON expressions must match initial ORDER BY expressions")
    keys = tuple(sort_key(clauses.context, expression, item) for expression, item in order)
    used = (*groups, *(key.expression for key in keys))
    if (
        clauses.qualify is not None
        or clauses.sets
        or any(isinstance(n, Window) for e in used for n in subexpressions(e))
    ):
        raise UnsupportedFeature("DISTINCT ON needs a subquery to follow QUALIFY, window functions or table functions")
    clauses.qualify = equals_one(row_number(groups, keys))
    clauses.has_window = True


def row_number(groups: tuple[Expression, ...], order: tuple[SortKey, ...] = ()) -> Window:
    """Build ``row_number() OVER (PARTITION BY groups ORDER BY order)``."""
    result = registry.resolve_window("row_number", ()).result_type
    return Window("row_number", (), result, partition_by=groups, order_by=order)


def equals_one(number: Expression) -> Expression:
    """Build the condition ``number = 1``."""
    return Call("op_=", (number, Literal(1, number.type)), BOOLEAN)


def _named_output(clauses: Clauses, node: tree.Node) -> Output | None:
    """Return the output column that an ORDER BY name refers to, or None. Aliases take precedence over input columns."""
    alias = _find_alias(clauses, node)
    if alias is not None:
        return alias
    if isinstance(node, tree.Name) and len(node.parts) == 1:
        found = [output for output in clauses.outputs if output.name == node.parts[0] and output.alias is None]
        if found and all(expression_key(output.expression) == expression_key(found[0].expression) for output in found):
            return found[0]
    return None


# --- aggregation -----------------------------------------------------------------------------------------------------


def _add_grouped_sets(clauses: Clauses, relation: Relation) -> Relation:
    """Add the set-returning calls that group keys use, which run before the grouping."""
    if column_ids(*(key for key, _ in clauses.group_keys)).isdisjoint(item.id for item in clauses.sets):
        return relation
    clauses.context.require("A table function in GROUP BY")
    # A call that is written both in the select list and in GROUP BY is one call.
    distinct: dict[bytes, Item] = {}
    firsts: dict[int, int] = {}

    def unify(node: Expression) -> Expression:
        if isinstance(node, Column):
            return msgspec.structs.replace(node, id=firsts.get(node.id, node.id))
        return map_child_expressions(node, unify)

    for item in clauses.sets:
        call = unify(item.expression)
        firsts[item.id] = distinct.setdefault(expression_key(call), Item(item.id, item.name, call)).id
    clauses.rewrite(unify)
    clauses.group_keys = [(unify(key), name) for key, name in clauses.group_keys]
    needed = set(column_ids(*(key for key, _ in clauses.group_keys)))
    for item in reversed(distinct.values()):
        if item.id in needed:
            needed |= column_ids(item.expression)
    early = [item for item in distinct.values() if item.id in needed]
    if any(isinstance(node, Aggregate | Window) for item in early for node in subexpressions(item.expression)):
        raise GroupingError("Aggregate and window functions are not allowed in GROUP BY")
    clauses.sets = [item for item in distinct.values() if item.id not in needed]
    inside, clauses.applies = _partition_applies(clauses.applies, column_ids(*(item.expression for item in early)))
    return _add_project_sets(early, with_applies(relation, inside, [item.expression for item in early]))


def _add_aggregation(clauses: Clauses, relation: Relation) -> Relation:
    """Add the Aggregation and HAVING to the relation, and rewrite all later expressions to read its columns."""
    keys: list[Item] = []
    key_columns: dict[bytes, Column] = {}
    for expression, name in clauses.group_keys:
        encoded = expression_key(expression)
        if encoded in key_columns:
            continue
        key_id = expression.id if isinstance(expression, Column) else clauses.context.next_id()
        keys.append(Item(key_id, name, expression))
        note_sources(clauses.context, key_id, expression)
        key_columns[encoded] = Column(key_id, name, expression.type)
    aggregates: list[Item] = []
    aggregate_columns: dict[bytes, Column] = {}
    late_ids = {apply.id for apply in clauses.applies} | {item.id for item in clauses.sets}
    plain_keys = {e.id: key_columns[expression_key(e)] for e, _ in clauses.group_keys if isinstance(e, Column)}
    key_ids = [key_columns[expression_key(expression)].id for expression, _ in clauses.group_keys]
    sets = [frozenset(key_ids[index] for index in members) for members in clauses.grouping_sets]
    grouping = GroupingSets(sets, Column(clauses.context.next_id() if len(sets) > 1 else 0, "grouping_set", INTEGER))
    dependent = _dependent_columns(clauses, set(plain_keys).intersection(*sets))

    def keep(column: Column) -> None:
        """Pass on a column that is constant within each group. It keeps its id, because subqueries may refer to it."""
        aggregates.append(Item(column.id, column.name, Aggregate("any_value", (column,), column.type)))
        plain_keys[column.id] = column

    def replaced(expression: Expression) -> Expression:
        if isinstance(expression, Column) and expression.id not in plain_keys and expression.id in dependent:
            keep(dependent[expression.id])
        if isinstance(expression, Column) and expression.id in plain_keys:
            # The type may differ here: a varchar(3) is read as text where it is compared.
            return msgspec.structs.replace(plain_keys[expression.id], type=expression.type)
        if not isinstance(expression, Aggregate | Window):
            key = key_columns.get(expression_key(expression))
            if key is not None:
                return key
        if isinstance(expression, Aggregate) and expression.function == "grouping":
            named = [key_columns.get(expression_key(argument)) for argument in expression.arguments]
            return grouping.build_grouping_call(named)
        if isinstance(expression, Aggregate):
            if expression.function in ORDERED_SETS:
                replaced(expression.arguments[1])  # Raises unless the fraction is the same for the whole group.
            encoded = expression_key(expression)
            column = aggregate_columns.get(encoded)
            if column is None or is_volatile(expression):
                column = Column(clauses.context.next_id(), expression.function, expression.type)
                aggregate_columns[encoded] = column
                note_milliseconds(clauses.context, column.id, expression)
                aggregates.append(Item(column.id, column.name, expression))
            return column
        if isinstance(expression, Column) and expression.id not in late_ids:
            raise _ungrouped_column_error(expression.name)
        return map_child_expressions(expression, replaced)

    clauses.rewrite(replaced)
    clauses.having = None if clauses.having is None else replaced(clauses.having)
    operands: dict[int, Expression | None] = {}
    for apply in reversed(clauses.applies):
        # An operand may add aggregates, whose subqueries go below the Aggregation. Iterate in reverse, because a
        # subquery's users come after it.
        if all(candidate.id != apply.id for candidate in _split_applies(clauses, keys, aggregates)[0]):
            operands[apply.id] = None if apply.operand is None else replaced(apply.operand)
    early, late = _split_applies(clauses, keys, aggregates)
    if any(
        isinstance(node, Aggregate)
        for candidate in early
        if candidate.operand
        for node in subexpressions(candidate.operand)
    ):
        raise GroupingError("Aggregate functions are not allowed in GROUP BY")
    for column_id in sorted(
        {i for apply in late for i in outer_columns(apply.right)} & dependent.keys() - plain_keys.keys()
    ):
        keep(dependent[column_id])
    _check_outer_columns(relation, late, set(plain_keys))
    clauses.applies = [replace(apply, operand=operands[apply.id]) for apply in late]
    if not keys and not aggregates:  # An empty input must still give one group, and that needs a column.
        aggregates.append(Item(clauses.context.next_id(), "count", Aggregate("count", (), BIGINT)))
    rows = with_applies(relation, early, [item.expression for item in (*keys, *aggregates)])
    result = grouping.expand(clauses.context, Aggregation(rows, tuple(keys), tuple(aggregates)))
    if clauses.having is not None:
        inside, clauses.applies = _partition_applies(clauses.applies, column_ids(clauses.having))
        result = filter_with_applies(result, inside, clauses.having)
    return result


def _find_gap_filler(clauses: Clauses, relation: Relation, where: Expression | None) -> GapFiller | None:
    """Return the gap filler if the query is grouped by ``time_bucket_gapfill``."""
    shown = [*clauses.expressions(), *filter(None, (apply.operand for apply in clauses.applies))]
    a = ExpressionAnalyzer(clauses.context, clauses.source.scope, clause="GROUP BY")
    rows = with_applies(relation, clauses.applies, ())
    return find_gap_filler(a, [key for key, _ in clauses.group_keys], shown, rows, where)


def _add_filled_aggregation(clauses: Clauses, relation: Relation, filler: GapFiller) -> Relation:
    """Add the Aggregation and HAVING, and above them the operators that add the missing buckets."""
    if len(clauses.grouping_sets) > 1:
        raise UnsupportedFeature("time_bucket_gapfill cannot be combined with ROLLUP, CUBE or GROUPING SETS")

    def rewrite(change: Callable[[Expression], Expression]) -> None:
        clauses.rewrite(change)
        clauses.applies = [replace(apply, operand=apply.operand and change(apply.operand)) for apply in clauses.applies]

    clauses.group_keys = [(filler.replace_bucket(key), name) for key, name in clauses.group_keys]
    rewrite(filler.replace_bucket)
    return filler.fill(_add_aggregation(clauses, relation), rewrite)


def _ungrouped_column_error(name: str) -> GroupingError:
    return GroupingError(
        f"'{name}' must appear in the GROUP BY clause or be used in an aggregation function. "
        "Perhaps you grouped by an alias that clashes with a column in the relations"
    )


def _dependent_columns(clauses: Clauses, grouped: set[int]) -> dict[int, Column]:
    """Return, by id, the referenced columns of each table whose whole primary key is among the ids ``grouped``.

    They are constant within a group.
    """
    found: dict[int, Column] = {}
    for source in clauses.source.scope.sources:
        if (marker := source.marker.item) is not None:  # It only guards a whole row, whose columns are checked.
            found[marker.id] = Column(marker.id, marker.name, BOOLEAN)
        if isinstance(source, TableSource) and isinstance(source.definition, TableDefinition):
            key = source.definition.primary_key
            if key and all(name in source.used and source.used[name].id in grouped for name in key):
                found |= {column.id: Column(column.id, column.name, column.type) for column in source.used.values()}
    return found


def _check_outer_columns(relation: Relation, late: list[PendingApply], key_ids: set[int]) -> None:
    """Raise GroupingError if a subquery above the Aggregation refers to a column that is not a group key."""
    if not late:
        return
    hidden = {column.id: column.name for column in output_columns(relation) if column.id not in key_ids}
    for apply in late:
        for column_id in sorted(outer_columns(apply.right)):
            if column_id in hidden:
                raise _ungrouped_column_error(hidden[column_id])


def _split_applies(
    clauses: Clauses, keys: list[Item], aggregates: list[Item]
) -> tuple[list[PendingApply], list[PendingApply]]:
    """Split the subqueries into those below the Aggregation (used by group keys or aggregates) and those above it."""
    return _partition_applies(
        clauses.applies, {i for item in (*keys, *aggregates) for i in column_ids(item.expression)}
    )


def _partition_applies(applies: list[PendingApply], ids: Set[int]) -> tuple[list[PendingApply], list[PendingApply]]:
    """Split the subqueries into those needed to compute the columns ``ids``, and the rest.

    The first group includes subqueries that the operands of its members use. The order is kept: dependencies come
    first.
    """
    needed = set(ids)
    for apply in reversed(applies):
        if apply.id in needed:
            needed |= read_ids(apply)
    return [candidate for candidate in applies if candidate.id in needed], [
        candidate for candidate in applies if candidate.id not in needed
    ]


# --- window functions, set-returning functions, projection ------------------------------------------------------------


def _add_projection(clauses: Clauses, relation: Relation, *, is_distinct: bool) -> QueryRelation:
    """Add the remaining operators: windows, set-returning functions, QUALIFY, projection, DISTINCT and sorting."""
    if clauses.sets and any(item.id in read_ids(apply) for apply in clauses.applies for item in clauses.sets):
        raise TypeMismatch("A table function cannot be compared with a subquery. Call the function in FROM")
    if clauses.has_window:
        relation = _add_windows(clauses, relation)
    elif clauses.applies:
        relation = with_applies(relation, clauses.applies, clauses.expressions())
    relation = _add_project_sets(clauses.sets, relation)
    if clauses.qualify is not None:
        relation = Filter(relation, clauses.qualify)
    context = clauses.context
    items: list[Item] = []
    taken: set[int] = set()
    by_key: dict[bytes | int, Column] = {}
    for output in clauses.outputs:
        expression = output.expression
        item_id = expression.id if isinstance(expression, Column) and expression.id not in taken else context.next_id()
        taken.add(item_id)
        items.append(Item(item_id, output.name, expression))
        note_milliseconds(context, item_id, expression)
        note_sources(context, item_id, expression)
        by_key[id(expression)] = Column(item_id, output.name, expression.type)
        by_key.setdefault(expression_key(expression), by_key[id(expression)])
    columns = tuple(OutputColumn(item.id, item.name, item.expression.type) for item in items)
    if is_distinct:
        return _add_distinct(clauses, relation, items, columns, by_key)
    keys: list[SortKey] = []
    hidden: list[Item] = []
    for expression, written in clauses.sort:
        column = _find_sorted_output(by_key, expression)
        if column is None and is_volatile(expression) and written in clauses.sorts_over_outputs:
            # "SELECT random() AS r … ORDER BY -r" has to sort by the value that it returns.
            key = _read_from_outputs(by_key, expression)
            for other in referenced_columns([Item(0, "", key)]).values():
                if other.id not in taken:
                    taken.add(other.id)
                    hidden.append(Item(other.id, other.name, other))
            keys.append(sort_key(context, key, written))
            continue
        if column is None:
            hidden_id = (
                expression.id if isinstance(expression, Column) and expression.id not in taken else context.next_id()
            )
            taken.add(hidden_id)
            column = Column(hidden_id, output_name(written.expression), expression.type)
            hidden.append(Item(hidden_id, column.name, expression))
            by_key[expression_key(expression)] = column
        keys.append(sort_key(clauses.context, column, written))
    result: Relation = Project(relation, (*items, *hidden))
    if keys:
        result = Sort(result, tuple(keys))
    if hidden:
        result = Project(result, tuple(Item(c.id, c.name, Column(c.id, c.name, c.type)) for c in columns))
    return QueryRelation(result, columns)


def _find_sorted_output(by_key: dict[bytes | int, Column], key: Expression) -> Column | None:
    """Return the first output column that equals a sort key. A volatile key finds the very item that it names."""
    return (by_key.get(id(key)) if is_volatile(key) else None) or by_key.get(expression_key(key))


def _read_from_outputs(by_key: dict[bytes | int, Column], key: Expression) -> Expression:
    """Return a sort key that reads the output columns in it, instead of computing them again."""

    def find_output(part: Expression) -> Expression | None:
        return _find_sorted_output(by_key, part) if has_columns(part) or is_volatile(part) else part

    return replace_subexpressions(key, find_output)


def _add_distinct(
    clauses: Clauses,
    relation: Relation,
    items: list[Item],
    columns: tuple[OutputColumn, ...],
    by_key: dict[bytes | int, Column],
) -> QueryRelation:
    """Plan SELECT DISTINCT as an Aggregation by the whole select list. ORDER BY can only use items of that list."""
    result: Relation = Project(relation, tuple(items))
    passed = tuple(Item(c.id, c.name, Column(c.id, c.name, c.type)) for c in columns)
    for column in columns:
        if column.type.kind in UNORDERED_KINDS - _DISTINCT_KINDS:
            raise UnsupportedFeature(f"Cannot use DISTINCT on column '{column.name}' of type {column.type.name}")
        if column.type.kind in UNORDERED_KINDS - {TypeKind.OBJECT}:
            clauses.context.require_in_definition("DISTINCT on a {}", column.type.name)
    result = Aggregation(result, passed, ())
    keys: list[SortKey] = []
    for expression, written in clauses.sort:
        found: Expression | None = _find_sorted_output(by_key, expression)
        if found is None and written in clauses.sorts_over_outputs:
            found = _read_from_outputs(by_key, expression)
        if found is None or not column_ids(found) <= output_ids(result):
            raise SQLParseError(
                f"ORDER BY '{format_syntax_node(written.expression)}' must appear in the select list of SELECT "
                "DISTINCT",
                fault=Fault.MISSING_OUTPUT,
            )
        keys.append(sort_key(clauses.context, found, written))
    return QueryRelation(Sort(result, tuple(keys)) if keys else result, columns)


def _add_windows(clauses: Clauses, relation: Relation) -> Relation:
    """Add the WindowCalculation and the pending subqueries to the relation.

    Only the subqueries that the window functions use go below them.
    """
    windows: list[Item] = []
    known: dict[bytes, Column] = {}
    relation = _compute_volatile_outputs(clauses, relation)

    def replaced(expression: Expression) -> Expression:
        if isinstance(expression, Window):
            encoded = expression_key(expression)
            column = known.get(encoded)
            if column is None or is_volatile(expression):
                column = Column(clauses.context.next_id(), expression.function, expression.type)
                known[encoded] = column
                note_milliseconds(clauses.context, column.id, expression)
                windows.append(Item(column.id, column.name, expression))
            return column
        return map_child_expressions(expression, replaced)

    clauses.rewrite(replaced)
    applies = [replace(apply, operand=apply.operand and replaced(apply.operand)) for apply in clauses.applies]
    calls = [item.expression for item in windows]
    early, late = _partition_applies(applies, column_ids(*calls))
    relation = with_applies(relation, early, [*calls, *clauses.expressions()])
    relation = WindowCalculation(relation, tuple(windows)) if windows else relation
    return with_applies(relation, late, clauses.expressions())


def _compute_volatile_outputs(clauses: Clauses, relation: Relation) -> Relation:
    """Compute the volatile items of the select list that QUALIFY or DISTINCT ON uses, so that both see one value."""
    if clauses.qualify is None:
        return relation
    used = [node for node in subexpressions(clauses.qualify) if is_volatile(node)]
    items = [
        Item(clauses.context.next_id(), output.name, output.expression)
        for output in clauses.outputs
        if output.expression in used
        and column_ids(output.expression) <= output_ids(relation)
        and not any(isinstance(node, Window) for node in subexpressions(output.expression))
    ]
    columns = {expression_key(item.expression): item_reference(item) for item in items}
    if columns:
        clauses.rewrite(lambda value: replace_subexpressions(value, lambda node: columns.get(expression_key(node))))
    return with_items(relation, items)


def _add_project_sets(sets: list[Item], relation: Relation) -> Relation:
    """Add ProjectSet operators for the set-returning calls. A call that uses another's result goes above it."""
    waiting = list(sets)
    while waiting:
        open_ids = {item.id for item in waiting}
        ready = [item for item in waiting if not column_ids(item.expression) & open_ids]
        assert ready, "set-returning functions cannot depend on each other in a cycle"
        relation = ProjectSet(relation, tuple(ready))
        waiting = [item for item in waiting if item not in ready]
    return relation
