"""Defines the syntax tree of queries and expressions, which the grammar builds and the analyzer reads.

Nothing in it is resolved or typed. Types keep their spelling and numbers keep their digits, because output names show
them.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgspec

from cratepy.model.plan.transactions import LockMode, WaitPolicy

if TYPE_CHECKING:
    from cratepy.sql.parse.statement_tree import ColumnDef


class TypeName(msgspec.Struct, frozen=True):
    """A type as written. ``name`` is in lower case and unqualified; ``depth`` is the number of array dimensions."""

    name: str
    arguments: tuple[int, ...] = ()
    depth: int = 0
    #: OBJECT(policy) AS (…): the declared columns; None if there is no AS.
    columns: tuple[ColumnDef, ...] | None = None
    policy: str | None = None
    is_quoted: bool = False
    schema: str | None = None


# --- expressions -----------------------------------------------------------------------------------------------------


class NullLiteral(msgspec.Struct, frozen=True):
    pass


class BooleanLiteral(msgspec.Struct, frozen=True):
    value: bool


class NumberLiteral(msgspec.Struct, frozen=True):
    """A numeric literal, kept as written."""

    text: str


class StringLiteral(msgspec.Struct, frozen=True):
    value: str


class BitStringLiteral(msgspec.Struct, frozen=True):
    text: str


class IntervalLiteral(msgspec.Struct, frozen=True):
    """An interval literal such as ``INTERVAL '1' DAY``. ``unit`` and ``end`` are None if no field is given."""

    text: str
    unit: str | None = None
    end: str | None = None
    is_negative: bool = False


class ParameterNode(msgspec.Struct, frozen=True):
    """A parameter placeholder. ``index`` counts from 0."""

    index: int


class DefaultKeyword(msgspec.Struct, frozen=True):
    """The keyword DEFAULT in a VALUES row or an assignment."""


class Name(msgspec.Struct, frozen=True):
    """A column reference of one to four identifiers. ``start`` is its 0-based offset in the text."""

    parts: tuple[str, ...]
    start: int = -1


class Star(msgspec.Struct, frozen=True):
    """The wildcard ``*`` or ``t.*``."""

    qualifier: tuple[str, ...] = ()


class Unary(msgspec.Struct, frozen=True):
    """A unary operation. ``operator`` is ``-``, ``~`` or ``not``."""

    operator: str
    operand: Node


class Binary(msgspec.Struct, frozen=True, repr_omit_defaults=True):
    """A binary operation: arithmetic, comparison, concatenation, bitwise or regular expression."""

    operator: str
    left: Node
    right: Node
    #: For ``&&``, the number of operators such as ``||`` that make up ``right`` without parentheses.
    bare_operators: int = 0


class Logic(msgspec.Struct, frozen=True):
    """A chain of AND or OR. It is one flat node however long it is."""

    operator: str
    operands: tuple[Node, ...]


class IsNull(msgspec.Struct, frozen=True):
    operand: Node
    is_negated: bool


class IsTruth(msgspec.Struct, frozen=True):
    """The predicate IS [NOT] TRUE, FALSE or UNKNOWN. UNKNOWN has the value None."""

    operand: Node
    value: bool | None
    is_negated: bool


class IsDistinct(msgspec.Struct, frozen=True):
    """``left IS [NOT] DISTINCT FROM right``."""

    left: Node
    right: Node
    is_negated: bool


class Between(msgspec.Struct, frozen=True):
    operand: Node
    low: Node
    high: Node
    is_negated: bool
    is_symmetric: bool = False


class InItems(msgspec.Struct, frozen=True):
    """``operand [NOT] IN (item, …)``."""

    operand: Node
    items: tuple[Node, ...]
    is_negated: bool


class InSubquery(msgspec.Struct, frozen=True):
    operand: Node
    query: Query
    is_negated: bool


class Like(msgspec.Struct, frozen=True):
    """``[NOT] LIKE``, ILIKE if ``is_insensitive`` is set, or SIMILAR TO if ``is_similar`` is."""

    operand: Node
    pattern: Node
    escape: Node | None
    is_negated: bool
    is_insensitive: bool
    is_similar: bool = False


class Quantified(msgspec.Struct, frozen=True):
    """The predicate ``left OP ANY|ALL (right)``. ``operator`` may also be like, ilike, not like or not ilike."""

    operator: str
    left: Node
    quantifier: str
    right: Node | Query


class SortItem(msgspec.Struct, frozen=True):
    """An ORDER BY key. ``nulls_first`` is None if neither NULLS FIRST nor NULLS LAST was written."""

    expression: Node
    is_descending: bool = False
    nulls_first: bool | None = None


class FrameBoundNode(msgspec.Struct, frozen=True):
    """The start or end of a window frame. Only ``n PRECEDING`` and ``n FOLLOWING`` have an offset."""

    kind: str
    offset: Node | None = None


class WindowDef(msgspec.Struct, frozen=True):
    """The window of an OVER clause: a name, a specification, or both. ``frame`` is (unit, start, end)."""

    base: str | None = None
    partition_by: tuple[Node, ...] = ()
    order_by: tuple[SortItem, ...] = ()
    frame: tuple[str, FrameBoundNode, FrameBoundNode] | None = None
    #: What EXCLUDE takes out of the frame: ``current row``, ``group`` or ``ties``.
    exclusion: str | None = None


class Function(msgspec.Struct, frozen=True):
    """A function call. ``is_star`` is set for ``count(*)``, and ``without_parentheses`` for calls like
    ``current_date``.
    """

    name: tuple[str, ...]
    arguments: tuple[Node, ...] = ()
    is_distinct: bool = False
    is_star: bool = False
    order_by: tuple[SortItem, ...] = ()
    filter: Node | None = None
    over: WindowDef | None = None
    ignores_nulls: bool = False
    without_parentheses: bool = False
    #: The output name, if it differs from the function's: ``trim(leading …)`` calls ltrim but is named trim.
    label: str | None = None
    #: The keys of ``WITHIN GROUP (ORDER BY …)``.
    within_group: tuple[SortItem, ...] = ()


class CastNode(msgspec.Struct, frozen=True):
    """An explicit cast, or TRY_CAST if ``is_try`` is set."""

    operand: Node
    type: TypeName
    is_try: bool = False


class CaseNode(msgspec.Struct, frozen=True):
    """A CASE expression. ``operand`` is None for a searched CASE, and ``default`` is None without ELSE."""

    operand: Node | None
    branches: tuple[tuple[Node, Node], ...]
    default: Node | None


class Subscript(msgspec.Struct, frozen=True):
    """``base[index]``: an element of an array or a field of an object."""

    base: Node
    index: Node


class Slice(msgspec.Struct, frozen=True):
    """``base[low:high]``: an array slice, with None for an omitted bound."""

    base: Node
    low: Node | None
    high: Node | None


#: The field of ``(expression).*``.
ALL_FIELDS: Final = "\0*"


class FieldOf(msgspec.Struct, frozen=True):
    """A field access, ``(expression).field``."""

    base: Node
    field: str


class ArrayNode(msgspec.Struct, frozen=True):
    items: tuple[Node, ...]


class ObjectNode(msgspec.Struct, frozen=True):
    """An object constructor, ``{key = value, …}``."""

    entries: tuple[tuple[str, Node], ...]


class RowNode(msgspec.Struct, frozen=True):
    """A row constructor such as ``(a, b)``."""

    items: tuple[Node, ...]


class ScalarSubquery(msgspec.Struct, frozen=True):
    query: Query


class SubqueryColumn(msgspec.Struct, frozen=True):
    """One of the ``count`` columns of a subquery that returns a row. The nodes of one row share ``subquery``."""

    subquery: ScalarSubquery
    index: int
    count: int


def split_subquery(subquery: ScalarSubquery, count: int) -> RowNode:
    """Return the row of the values of a subquery that has to have ``count`` columns."""
    return RowNode(tuple(SubqueryColumn(subquery, index, count) for index in range(count)))


class ArraySubquery(msgspec.Struct, frozen=True):
    """``ARRAY(query)``, which collects a subquery's values into an array."""

    query: Query


class ExistsNode(msgspec.Struct, frozen=True):
    query: Query


class MatchNode(msgspec.Struct, frozen=True):
    """A MATCH predicate. ``columns`` pairs each column with its boost, or None."""

    columns: tuple[tuple[Node, Node | None], ...]
    term: Node
    method: str | None
    options: tuple[tuple[str, Node], ...] = ()


Node = (
    NullLiteral
    | BooleanLiteral
    | NumberLiteral
    | StringLiteral
    | BitStringLiteral
    | IntervalLiteral
    | ParameterNode
    | DefaultKeyword
    | Name
    | Star
    | Unary
    | Binary
    | Logic
    | IsNull
    | IsTruth
    | IsDistinct
    | Between
    | InItems
    | InSubquery
    | Like
    | Quantified
    | Function
    | CastNode
    | CaseNode
    | Subscript
    | Slice
    | FieldOf
    | ArrayNode
    | ObjectNode
    | RowNode
    | ScalarSubquery
    | SubqueryColumn
    | ArraySubquery
    | ExistsNode
    | MatchNode
)


# --- queries ---------------------------------------------------------------------------------------------------------


class SelectItem(msgspec.Struct, frozen=True):
    expression: Node
    alias: str | None = None


class TableSample(msgspec.Struct, frozen=True):
    """``TABLESAMPLE method (percentage) [REPEATABLE (seed)]``."""

    method: str
    percentage: Node
    seed: Node | None


class TableName(msgspec.Struct, frozen=True):
    """A relation named in FROM, with an optional alias and column aliases."""

    parts: tuple[str, ...]
    alias: str | None = None
    columns: tuple[str, ...] = ()
    start: int = -1
    sample: TableSample | None = None


class DerivedTable(msgspec.Struct, frozen=True):
    """A subquery in FROM, with its alias and column aliases."""

    query: Query
    alias: str | None
    columns: tuple[str, ...] = ()
    is_lateral: bool = False


class FunctionTable(msgspec.Struct, frozen=True):
    """A table function call in FROM, with its alias, its column aliases and the types that are written after them."""

    call: Node
    alias: str | None = None
    columns: tuple[str, ...] = ()
    with_ordinality: bool = False
    column_types: tuple[TypeName, ...] = ()


class JoinTable(msgspec.Struct, frozen=True):
    """A join in FROM. ``kind`` is inner, left, right, full or cross."""

    kind: str
    left: TableNode
    right: TableNode
    on: Node | None = None
    using: tuple[str, ...] = ()
    is_natural: bool = False
    is_asof: bool = False


TableNode = TableName | DerivedTable | FunctionTable | JoinTable


class GroupingSets(msgspec.Struct, frozen=True):
    """An element of GROUP BY. ``kind`` is rollup, cube, sets (GROUPING SETS) or list (expressions in parentheses)."""

    kind: str
    items: tuple[GroupingElement, ...]


GroupingElement = Node | GroupingSets


class Select(msgspec.Struct, frozen=True):
    """One SELECT block, without the WITH, ORDER BY and LIMIT clauses, which belong to `Query`."""

    items: tuple[SelectItem, ...]
    is_distinct: bool = False
    tables: tuple[TableNode, ...] = ()
    where: Node | None = None
    group_by: tuple[GroupingElement, ...] = ()
    groups_all: bool = False
    having: Node | None = None
    windows: tuple[tuple[str, WindowDef], ...] = ()
    distinct_on: tuple[Node, ...] = ()
    qualify: Node | None = None
    #: GROUP BY DISTINCT, which drops repeated grouping sets.
    has_distinct_sets: bool = False


class SetNode(msgspec.Struct, frozen=True):
    """A set operation. ``kind`` is union, intersect or except."""

    kind: str
    is_all: bool
    left: QueryBody
    right: QueryBody


class ValuesNode(msgspec.Struct, frozen=True):
    rows: tuple[tuple[Node, ...], ...]


class WithItem(msgspec.Struct, frozen=True):
    """A common table expression of a WITH clause."""

    name: str
    columns: tuple[str, ...]
    query: Query
    is_materialized: bool = False


class LockClause(msgspec.Struct, frozen=True):
    """FOR UPDATE or another locking clause. ``tables`` are the names after OF."""

    mode: LockMode
    policy: WaitPolicy = "wait"
    tables: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return f"FOR {self.mode.name.replace('_', ' ')}"


class Query(msgspec.Struct, frozen=True):
    """A complete query: its body with the WITH, ORDER BY, LIMIT and OFFSET clauses."""

    body: QueryBody
    with_items: tuple[WithItem, ...] = ()
    is_recursive: bool = False
    order_by: tuple[SortItem, ...] = ()
    limit: Node | None = None
    offset: Node | None = None
    #: FETCH … WITH TIES.
    keeps_ties: bool = False
    locks: tuple[LockClause, ...] = ()

    @property
    def has_locks(self) -> bool:
        """True if the query has a locking clause, inside or outside of its parentheses."""
        return bool(self.locks) or (isinstance(self.body, Query) and self.body.has_locks)


QueryBody = Select | SetNode | ValuesNode | Query


def is_same_syntax(first: Any, second: Any) -> bool:
    """Return True if two syntax nodes are equal, ignoring their positions in the SQL text."""
    if isinstance(first, tuple) and isinstance(second, tuple):
        return len(first) == len(second) and all(map(is_same_syntax, first, second))
    if not isinstance(first, msgspec.Struct) or type(first) is not type(second):
        return bool(first == second)
    names = [name for name in first.__struct_fields__ if name != "start" or not isinstance(getattr(first, name), int)]
    return all(is_same_syntax(getattr(first, name), getattr(second, name)) for name in names)
