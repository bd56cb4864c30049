"""Defines the relational operators that make up logical plans and the fragments of physical plans.

A plan is a tree of immutable operators. Column ids are unique in a statement, so an operator can be moved without
renaming; :func:`output_columns` returns the columns of an operator. The same operators are used before and after
distribution: the physical planner cuts the tree at exchanges and replaces each detached branch with an
:class:`ExchangeInput`::

    Limit 3                              SELECT origin, count(*) FROM flights
    └ Sort [#5 DESC]                     WHERE month = 1
      └ Aggregation [#4] [#5 count(*)]   GROUP BY origin ORDER BY 2 DESC LIMIT 3
        └ Filter [#2 = 1]
          └ Scan doc.flights [#2 month, #4 origin]

Each operator has a ``__dict__`` for what is derived from it (:mod:`cratepy.model.plan.derived`).
"""

from __future__ import annotations

import operator
from collections.abc import Sequence
from typing import Final, assert_never

import msgspec

from cratepy.model.catalog.full_text import IndexedSource
from cratepy.model.catalog.names import RelationName
from cratepy.model.plan.expressions import Expression, Literal, SortKey
from cratepy.model.plan.external import FileTable, ForeignQuery
from cratepy.model.plan.promql import Node
from cratepy.types.data_types import BIGINT, BOOLEAN, DataType

#: The oid of a table or view, and the number of one of its columns in pg_attribute.
ColumnOrigin = tuple[int, int]
NO_ORIGIN: Final = (0, 0)


class OutputColumn(msgspec.Struct, frozen=True, omit_defaults=True):
    """An output column of an operator: its id, its display name and its type."""

    id: int
    name: str
    type: DataType
    #: Only the columns of a client's result have an origin.
    origin: ColumnOrigin = NO_ORIGIN


class ScanColumn(msgspec.Struct, frozen=True):
    """A stored column: ``source`` is its physical name (``c<oid>``) or a system column (``_id``)."""

    id: int
    name: str
    type: DataType
    source: str


#: Sources of the boolean columns that say whether a row satisfies a MATCH: ``_match_0``, ``_match_1``, …
MATCH_SOURCE_PREFIX: Final = "_match_"


#: The match kind of a knn_match. Its ``text`` is the vector, and its only late option is the number of neighbours.
NEAREST: Final = "nearest"


class TextMatch(msgspec.Struct, frozen=True, kw_only=True):
    """A MATCH predicate on columns of one scan. Its result is the scan's virtual column ``source``, which is never
    NULL.

    ``text`` refers to no columns, so it is constant within a statement; NULL is an error at run time. Every row that a
    scan returns satisfies all matches that are ``is_required``. The row's ``_score`` is the sum of their scores, or 1.0
    if there are none.
    """

    source: str
    #: The predicate as EXPLAIN prints it.
    name: str
    columns: tuple[IndexedSource, ...]
    text: Expression
    kind: str
    options: tuple[tuple[str, str], ...] = ()
    is_required: bool = False
    #: Options whose values are known only at run time (parameters).
    late_options: tuple[tuple[str, Expression], ...] = ()
    #: Empty, or one entry per column: a boost known only at run time, or None if the boost is in ``columns``.
    late_boosts: tuple[Expression | None, ...] = ()
    #: True if a vector of the wrong length is an error only where a row has a vector. Such an error tells of that row,
    #: so this is False if a view hides rows from the user.
    checks_length_by_rows: bool = False


class TopKLimit(msgspec.Struct, frozen=True, kw_only=True):
    """A top-k limit on a scan: each shard only has to return its ``count`` rows with the highest score.

    With ``with_ties`` it also returns the rows that tie with the last one. ``count`` is an expression without column
    references; NULL means all rows. A shard may always return more. With ``tests_filter``, rows that the scan's filter
    rejects do not count.
    """

    count: Expression
    with_ties: bool = False
    tests_filter: bool = False


class PartitionColumn(msgspec.Struct, frozen=True):
    """A PARTITIONED BY column. For a generated column, ``generated`` is its expression, with oids as column ids."""

    source: str
    type: DataType
    generated: Expression | None = None


class Scan(msgspec.Struct, frozen=True, tag_field="$", tag="scan", kw_only=True, dict=True):
    """Reads the rows of a user table.

    The source may use ``filter`` to skip blocks and rows (zone maps, text index), but the reader must evaluate it again
    on the returned rows. ``limit`` lets a source stop early; it may return more. ``matches`` are evaluated by the text
    index.
    """

    table_uuid: str
    table: RelationName
    columns: tuple[ScanColumn, ...]
    filter: Expression | None = None
    limit: int | None = None
    matches: tuple[TextMatch, ...] = ()
    #: The sources of matches of which every row that passes the filter satisfies at least one. The filter implies this.
    #: Only nodes of release 0.5.0 need it to run the scan.
    any_of: tuple[str, ...] = ()
    best: TopKLimit | None = None
    #: (column source, index source) of text columns that have an index of whole values.
    exact_indexes: tuple[tuple[str, str], ...] = ()
    #: The table's partition columns, with which the filter selects the partitions to read.
    partition_columns: tuple[PartitionColumn, ...] = ()
    #: The source of the routing column or of a series' target, if the filter's conditions on it may select shards.
    routing_source: str = ""
    #: True if each node of the phase reads the whole table, from its own copies of all shards.
    reads_whole_table: bool = False


class KeyRead(msgspec.Struct, frozen=True, tag_field="$", tag="key", kw_only=True, dict=True):
    """Reads the current rows of a user table by key from the primaries, refreshed or not. It runs only on the handler
    node.

    Each of ``keys`` is a tuple of expressions without column references, in the order of the primary key. They have the
    types in which they are compared with it, and the reader finds the keys that equal them. With ``is_by_id``, each key
    is a single string, the ``_id``. If the number of keys is not known in advance (``= ANY($1)``), ``key_list``
    replaces them with an array of single-column keys.

    A key that contains NULL finds nothing, and duplicate keys return their row once. Rows are returned in the order of
    the keys. ``filter`` is an additional predicate, which the reader evaluates.
    """

    table_uuid: str
    table: RelationName
    columns: tuple[ScanColumn, ...]
    keys: tuple[tuple[Expression, ...], ...]
    is_by_id: bool = False
    key_list: Expression | None = None
    filter: Expression | None = None
    #: True if one of ``keys`` may find more than one row, as 0.0 finds -0.0 too.
    may_find_several: bool = False
    #: If a join supplies the keys: the slot of its materialized rows, and the indexes of the columns with their values.
    #: ``keys`` are evaluated for each of those rows, and a SubqueryValue with the slot -1 reads the last of the values.
    key_rows: tuple[int, tuple[int, ...]] | None = None


class RowCount(msgspec.Struct, frozen=True, tag_field="$", tag="rows", kw_only=True, dict=True):
    """Returns a user table's row count as one row.

    It runs only on the handler node.
    """

    table_uuid: str
    table: RelationName
    columns: tuple[OutputColumn, ...]


class SystemScan(msgspec.Struct, frozen=True, tag_field="$", tag="sys", kw_only=True, dict=True):
    """Reads a table of sys, information_schema or pg_catalog. The ``source`` of a column is its name in that table."""

    table: RelationName
    columns: tuple[ScanColumn, ...]
    filter: Expression | None = None


class ExternalScan(SystemScan, frozen=True, tag="ext", kw_only=True, dict=True):
    """Reads files or a foreign table. As with a system table, there are no shards and the handler node produces the
    rows.

    The scan may stop once ``limit`` rows have passed the filter.
    """

    origin: FileTable | ForeignQuery
    limit: int | None = None


#: The source of the column that numbers the rows of a materialized WITH query in the order it gave them.
ROW_POSITION: Final = "position"


class MaterializedScan(SystemScan, frozen=True, tag="mat", kw_only=True):
    """Reads the rows of a WITH query that has been evaluated before and is kept on the handler node.

    ``number`` identifies the WITH query in its statement. A column's ``source`` is its index there, or
    ``ROW_POSITION``.
    """

    number: int


class TableFunction(msgspec.Struct, frozen=True, tag_field="$", tag="tfn", kw_only=True, dict=True):
    """A table function in FROM, such as unnest or generate_series. Its arguments may refer only to OuterColumns."""

    function: str
    arguments: tuple[Expression, ...]
    columns: tuple[OutputColumn, ...]
    #: The last column counts the rows from 1.
    with_ordinality: bool = False


class Values(msgspec.Struct, frozen=True, tag_field="$", tag="val", kw_only=True, dict=True):
    """Rows of expressions without column references. A SELECT without FROM reads one row with no columns."""

    rows: tuple[tuple[Expression, ...], ...]
    columns: tuple[OutputColumn, ...]


class Item(msgspec.Struct, frozen=True):
    """A computed column: its id, name and expression."""

    id: int
    name: str
    expression: Expression


class Filter(msgspec.Struct, frozen=True, tag_field="$", tag="fil", dict=True):
    """Keeps the rows for which the predicate is true (neither false nor NULL)."""

    child: Relation
    predicate: Expression


class Project(msgspec.Struct, frozen=True, tag_field="$", tag="pro", dict=True):
    """Computes one output column per item.

    An item that is a Column with the item's own id passes that column through.
    """

    child: Relation
    items: tuple[Item, ...]


class ProjectSet(msgspec.Struct, frozen=True, tag_field="$", tag="pset", dict=True):
    """Evaluates set-returning functions of the select list, adding one column per item and repeating the child's rows.

    The functions advance together, and shorter results are padded with NULL (PostgreSQL 10's rule).
    """

    child: Relation
    items: tuple[Item, ...]


class Aggregation(msgspec.Struct, frozen=True, tag_field="$", tag="agn", dict=True):
    """Groups rows by ``keys`` and computes ``aggregates``.

    Without keys it returns exactly one row; DISTINCT has only keys.
    """

    child: Relation
    keys: tuple[Item, ...]
    aggregates: tuple[Item, ...]
    #: If not 0, aggregations with this number compute the same groups of the same shards, so a node computes them once.
    shared: int = 0
    #: The estimated number of groups, or 0 if there is no estimate.
    likely_rows: float = 0


class WindowCalculation(msgspec.Struct, frozen=True, tag_field="$", tag="wnd", dict=True):
    """Adds one column per window function to the child's columns."""

    child: Relation
    items: tuple[Item, ...]


#: The kind of a left join that pairs each left row with at most one right row. Its condition has equalities and one
#: call of ``NEAREST_ROW``, all with an expression of the left side first and a column of the right side second.
ASOF: Final = "asof"


#: The join kinds that output nothing for an unmatched row of their left (right) side.
DROPS_LEFT: Final = frozenset({"inner", "right", "semi"})
DROPS_RIGHT: Final = frozenset({"inner", "left", "semi", "anti"})


class Join(msgspec.Struct, frozen=True, tag_field="$", tag="join", dict=True):
    """Joins two relations. ``kind`` is inner, left, right, full, cross, semi, anti or asof.

    Semi and anti joins return only the left columns. The condition refers to columns of both sides, and is None only
    for a cross join.
    """

    kind: str
    left: Relation
    right: Relation
    condition: Expression | None
    #: The estimated row counts of the two sides. The hash table is built from the smaller one.
    likely_rows: tuple[float, float] | None = None
    #: True if the equalities cover a unique key of one side, so the join has no more pairs than the other side has
    #: rows.
    follows_key: bool = False
    #: True for a *key filter*: a semi join that only drops rows early which a later join would drop.
    is_key_filter: bool = False

    @property
    def builds_right(self) -> bool:
        """True if the right side is estimated to be smaller, and is therefore the build side of the hash join."""
        return self.likely_rows is not None and self.likely_rows[1] < self.likely_rows[0]


class Apply(msgspec.Struct, frozen=True, tag_field="$", tag="app", kw_only=True, dict=True):
    """Evaluates the subquery ``right`` for each row of ``left``, and appends the result as column ``id``.

    The value of the new column depends on ``kind``:
    - ``scalar``: the single value of the subquery's single row; NULL if it has no row, and CardinalityViolation if it
      has several.
    - ``exists``: true if the subquery has a row.
    - ``any`` and ``all``: ``operand <operator> ANY (subquery)`` or the same with ALL, in three-valued logic. IN is
      ``any`` with ``op_=``, and NOT IN is ``op_not`` of that.
    - ``array``: an array of the values of the subquery's only column, in the subquery's order.

    A correlated subquery refers to columns of ``left`` as OuterColumn.

    ``guard`` is a condition on ``left`` that is true wherever the value is read. For the other rows the subquery must
    raise no error, and the value is arbitrary. An Apply runs only on the node that has planned it.
    """

    kind: str
    left: Relation
    right: Relation
    id: int
    name: str
    type: DataType = BOOLEAN
    operand: Expression | None = None
    operator: str | None = None
    guard: Expression | None = None
    #: If not 0, the number of an uncorrelated subquery in the text of a write. Wherever and however often the statement
    #: computes that subquery in advance, it gets the first value.
    origin: int = 0


class Sort(msgspec.Struct, frozen=True, tag_field="$", tag="sort", dict=True):
    child: Relation
    keys: tuple[SortKey, ...]


class Limit(msgspec.Struct, frozen=True, tag_field="$", tag="lim", dict=True):
    """Applies LIMIT and OFFSET. Both are expressions without column references (literals, parameters);
    NULL means none.
    """

    child: Relation
    count: Expression | None
    offset: Expression | None = None


#: The count of a limit that is never reached.
ALL_ROWS: Final = Literal(2**62, BIGINT)


class Barrier(Limit, frozen=True, tag="lim"):
    """Passes on all rows of a view, and keeps its reader's expressions away from the rows that the view hides.

    It is a limit that is never reached, because neither our rules nor the engine's move a condition or a join below a
    limit. Code that does not know barriers is therefore safe, and other nodes receive one as a plain limit.
    """


class SetOperation(msgspec.Struct, frozen=True, tag_field="$", tag="set", kw_only=True, dict=True):
    """A set operation. ``kind`` is union_all, union, intersect or except.

    The columns of each child match ``columns`` by position and type.
    """

    kind: str
    children: tuple[Relation, ...]
    columns: tuple[OutputColumn, ...]


class RecursiveQuery(msgspec.Struct, frozen=True, tag_field="$", tag="rec", kw_only=True, dict=True):
    """A WITH RECURSIVE query: evaluates ``base``, then repeats ``step`` on the newest rows until it returns none."""

    name: str
    base: Relation
    step: Relation
    columns: tuple[OutputColumn, ...]
    is_distinct: bool = False


class RecursiveReference(msgspec.Struct, frozen=True, tag_field="$", tag="ref", dict=True):
    """The rows of the previous iteration, inside the step of a RecursiveQuery."""

    name: str
    columns: tuple[OutputColumn, ...]


#: Each field is the value of the metric that it is named after; or the fields are the columns of OTLP's data points.
METRIC_FIELDS, OTLP_POINTS = "fields", "otlp"


class SeriesInput(msgspec.Struct, frozen=True, kw_only=True):
    """Says how the rows of one input of a SeriesEvaluation are samples. The expressions refer to that input."""

    #: The number of the selector that the samples are for.
    selector: int
    time: Expression
    #: The value of a float, or the named fields of a native histogram. It is empty if only the series are wanted.
    fields: tuple[Item, ...]
    is_stale: Expression | None
    #: Rows with equal keys belong to one series, so ``name`` and ``labels`` are computed for only one of them.
    keys: tuple[Expression, ...]
    name: Expression
    labels: Expression
    #: True if each label set has only one key.
    has_unique_keys: bool = True
    #: How rows with equal keys hold several series: METRIC_FIELDS, OTLP_POINTS, or empty if they hold one.
    layout: str = ""
    #: For OTLP_POINTS, the attributes of a resource that are labels of its series. ``*`` stands for all.
    promoted: tuple[str, ...] = ()


class SeriesPrecedence(msgspec.Struct, frozen=True, kw_only=True):
    """Says that an input of a SeriesEvaluation supplies no metric that certain tables of other schemas have."""

    input: int
    selector: int
    schema: str
    #: Indexes of :attr:`SeriesEvaluation.metric_lists`, for the input's own metrics and for those of the other tables.
    offered: int = msgspec.field(name="own")
    preferred: tuple[int, ...] = msgspec.field(name="rivals")
    #: True if the input supplies nothing as soon as the other tables have any metric that the selector accepts.
    is_exclusive: bool


class SeriesSpread(msgspec.Struct, frozen=True):
    """Says where the samples of each series of an input are, if several nodes read them."""

    selector: int
    #: The samples of a series are on one node as long as these buckets of their time are the same. None means that
    #: they may be on any node.
    partitions: tuple[PartitionColumn, ...] | None
    #: True if the nodes may thin the samples that they send. An earlier version neither sets this nor reads it.
    takes_thinned: bool = False
    #: True for native histograms whose results the nodes mark as such. The same holds for an earlier version.
    marks_histograms: bool = False


#: What a SeriesEvaluation returns: a row for each value, one with arrays for each series, or only the label sets.
POINTS, ARRAYS, LABEL_SETS = "points", "arrays", "label sets"


class SeriesEvaluation(msgspec.Struct, frozen=True, tag_field="$", tag="promql", kw_only=True, dict=True):
    """Evaluates a PromQL expression at the steps from ``start`` to ``end``, over the samples that its children return.

    The times, the step and the look-back are milliseconds, and refer to no columns. Without a step, it is an instant
    query. Like an aggregation, it can be split in two. Both stages have ``spreads``, one for each input. The first
    returns partial results. The second has those as its only child, and no ``inputs``.
    """

    children: tuple[Relation, ...]
    inputs: tuple[SeriesInput, ...]
    expression: Node
    #: The query as EXPLAIN prints it.
    text: str
    start: Expression
    end: Expression
    step: Expression | None
    lookback: Expression
    output: str
    columns: tuple[OutputColumn, ...]
    spreads: tuple[SeriesSpread, ...] = ()
    #: The strings for the parameters of ``expression``. They refer to no columns.
    label_values: tuple[Expression, ...] = ()
    precedences: tuple[SeriesPrecedence, ...] = msgspec.field(default=(), name="contests")
    #: Arrays of metrics, each of which is an array with the arguments of ``otlp_names.list_series_names``. The analyzer
    #: may give the column of a further child instead, which the planner turns into a subquery that runs first.
    metric_lists: tuple[Expression, ...] = ()
    #: These reduce LABEL_SETS: to a set for each value of one label, or to one set in which every name has the value 1.
    listed_label: str | None = None
    lists_names: bool = False

    @property
    def is_partial(self) -> bool:
        """True for the first of two stages."""
        return bool(self.spreads and self.inputs)


class PeerTotals(msgspec.Struct, frozen=True, tag_field="$", tag="totals"):
    """One row for each node of a phase, with ``aggregates`` of the rows that this node has received."""

    aggregates: tuple[Item, ...]
    #: True if a node gets only the rows of the nodes before it.
    of_earlier_nodes: bool


class WantedRank(msgspec.Struct, frozen=True):
    """The constant arguments of a percentile. ``fraction`` may be an array of several."""

    fraction: Expression
    is_descending: Expression


class RankedList(msgspec.Struct, frozen=True):
    """The ids of a column of lists and of the column for their weights, and the ranks that will be taken from them."""

    values: int
    weights: int
    ranks: tuple[WantedRank, ...]


class TrimmedLists(msgspec.Struct, frozen=True, tag_field="$", tag="trimmed"):
    """The received partial groups, whose lists lack the values that cannot have a wanted rank in the whole group."""

    keys: tuple[int, ...]
    lists: tuple[RankedList, ...]


class ExchangeInput(msgspec.Struct, frozen=True, tag_field="$", tag="ex", dict=True):
    """The rows that another phase sends to this one. It occurs only in physical plans."""

    phase: int
    columns: tuple[OutputColumn, ...]
    #: True if these are not the phase's rows, but the distinct values of one of its columns, for a key filter.
    is_keys: bool = False
    #: True if other leaves read the same rows, so that this one's filters and columns must not narrow them.
    is_shared: bool = False
    #: If set, these rows are derived from the received ones, by all nodes of this phase together.
    peer_step: PeerTotals | TrimmedLists | None = None

    @property
    def is_summary(self) -> bool:
        """True if another leaf reads the phase's rows, and this one only their keys or totals."""
        return self.is_keys or isinstance(self.peer_step, PeerTotals)


Relation = (
    Scan
    | KeyRead
    | RowCount
    | SystemScan
    | ExternalScan
    | MaterializedScan
    | TableFunction
    | Values
    | Filter
    | Project
    | ProjectSet
    | Aggregation
    | WindowCalculation
    | Join
    | Apply
    | Sort
    | Limit
    | SetOperation
    | RecursiveQuery
    | RecursiveReference
    | SeriesEvaluation
    | ExchangeInput
)


def children(relation: Relation) -> tuple[Relation, ...]:
    """Return the direct inputs of an operator, from left to right."""
    match relation:  # The most frequent operators come first, because each class that does not match takes time.
        case Scan():
            return ()
        case Project() | Aggregation() | Sort() | Limit() | Filter() | ProjectSet() | WindowCalculation():
            return (relation.child,)
        case ExchangeInput() | KeyRead() | RowCount() | SystemScan() | TableFunction() | Values():
            return ()
        case RecursiveReference():
            return ()
        case Join() | Apply():
            return (relation.left, relation.right)
        case SetOperation() | SeriesEvaluation():
            return relation.children
        case RecursiveQuery():
            return (relation.base, relation.step)
        case _:
            assert_never(relation)


def with_children(relation: Relation, new: Sequence[Relation]) -> Relation:
    """Return a copy of the operator with new children, or the operator itself if they are the same objects."""
    if all(map(operator.is_, children(relation), new)):
        return relation
    match relation:
        case Scan() | KeyRead() | RowCount() | SystemScan() | TableFunction() | Values():
            return relation
        case RecursiveReference() | ExchangeInput():
            return relation
        case Filter() | Project() | ProjectSet() | Aggregation() | WindowCalculation() | Sort() | Limit():
            return msgspec.structs.replace(relation, child=new[0])
        case Join() | Apply():
            return msgspec.structs.replace(relation, left=new[0], right=new[1])
        case SetOperation() | SeriesEvaluation():
            return msgspec.structs.replace(relation, children=tuple(new))
        case RecursiveQuery():
            return msgspec.structs.replace(relation, base=new[0], step=new[1])
        case _:
            assert_never(relation)


def output_columns(relation: Relation) -> tuple[OutputColumn, ...]:
    """Return the output columns of an operator, in order."""
    match relation:
        case Scan() | KeyRead() | SystemScan():
            return tuple([OutputColumn(c.id, c.name, c.type) for c in relation.columns])
        case TableFunction() | Values() | SetOperation() | RecursiveQuery() | RecursiveReference() | ExchangeInput():
            return relation.columns
        case RowCount() | SeriesEvaluation():
            return relation.columns
        case Filter() | Sort() | Limit():
            return output_columns(relation.child)
        case Project():
            return tuple(map(_item_column, relation.items))
        case ProjectSet() | WindowCalculation():
            return output_columns(relation.child) + tuple(map(_item_column, relation.items))
        case Aggregation():
            return tuple(map(_item_column, relation.keys + relation.aggregates))
        case Join():
            if relation.kind in ("semi", "anti"):
                return output_columns(relation.left)
            return output_columns(relation.left) + output_columns(relation.right)
        case Apply():
            return (*output_columns(relation.left), OutputColumn(relation.id, relation.name, relation.type))
        case _:
            assert_never(relation)


def _item_column(item: Item) -> OutputColumn:
    """Return the output column that a select item produces."""
    return OutputColumn(item.id, item.name, item.expression.type)
