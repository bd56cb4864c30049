"""Builds the remote SQL of foreign table scans, pushing down filters, aggregations, sorts and limits where that is
safe.

Operations whose result could differ stay local: the order of strings, which follows the remote collation, and the
equality of timestamps, which have microseconds there. Constants are sent as parameters. Columns whose remote type
differs from the declared one are converted when the scan runs (``execution.external.foreign_types``). This module loads
all of sqlglot, so it is imported only once a foreign table exists.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Sequence
from typing import Any, Final

from msgspec.structs import replace
from sqlglot import exp

from cratepy.model.plan.expressions import (
    Aggregate,
    Call,
    Cast,
    Column,
    Expression,
    InList,
    Literal,
    SortKey,
    conjuncts,
)
from cratepy.model.plan.external import ForeignQuery
from cratepy.model.plan.relations import (
    Aggregation,
    ExternalScan,
    Limit,
    Relation,
    ScanColumn,
    Sort,
    children,
    with_children,
)
from cratepy.model.plan.walk import has_columns, skip_pass_through
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.predicates import merge_predicates
from cratepy.sql.plan.rules.limits import max_input_rows
from cratepy.types.data_types import INTERVAL, NUMERIC_KINDS, TIMESTAMP_KINDS, Field, TypeKind
from cratepy.types.temporal import MICROS

#: A condition with more constants is evaluated locally instead of being pushed down.
FOREIGN_PARAMETERS_MAX: Final = 10_000

_COMPARISONS: Final = {
    "op_=": exp.EQ,
    "op_<>": exp.NEQ,
    "op_<": exp.LT,
    "op_<=": exp.LTE,
    "op_>": exp.GT,
    "op_>=": exp.GTE,
}
_AGGREGATES: Final = {"count": exp.Count, "sum": exp.Sum, "avg": exp.Avg, "min": exp.Min, "max": exp.Max}
_ORDERED: Final = NUMERIC_KINDS - {TypeKind.BYTE} | {TypeKind.DATE}
_EQUAL: Final = _ORDERED | {TypeKind.TEXT, TypeKind.BOOLEAN, TypeKind.UUID}
#: UUIDs have the same order everywhere, but PostgreSQL has no ``min`` and ``max`` of them.
_COMPARED: Final = _ORDERED | {TypeKind.UUID}
#: Another cratepy would cut a parameter to milliseconds if its type had no precision.
_WITH_MICROS: Final = {TypeKind.TIMESTAMP: "timestamp(6)", TypeKind.TIMESTAMPTZ: "timestamptz(6)"}


class _NotPushable(Exception):
    """Raised when an expression or operator cannot be pushed down and must be evaluated locally."""


def push_down_to_foreign(relation: Relation) -> Relation:
    """Return the relation with the remote SQL of each foreign scan filled in, pushing down the operators
    that allow it.
    """
    below = skip_pass_through(relation.child) if isinstance(relation, Limit | Aggregation) else relation
    keys = below.keys if isinstance(below, Sort) and isinstance(relation, Limit) else ()
    scan = skip_pass_through(children(below)[0]) if keys else below
    if isinstance(scan, ExternalScan) and isinstance(scan.origin, ForeignQuery):
        with contextlib.suppress(_NotPushable):  # On failure, the recursion below pushes down only the scan.
            query = _RemoteQuery(scan, scan.origin)
            if isinstance(relation, Aggregation):
                return query.push_aggregation(relation)
            if isinstance(relation, Limit):
                query.push_limit(keys, max_input_rows(relation))
            return _with_leaf(relation, query.build_scan())
    return with_children(relation, [push_down_to_foreign(child) for child in children(relation)])


def _with_leaf(relation: Relation, leaf: Relation) -> Relation:
    """Replace the leaf at the bottom of a chain of single-input operators."""
    below = children(relation)
    return with_children(relation, [_with_leaf(below[0], leaf)]) if below else leaf


class _RemoteQuery:
    """Builds the remote SELECT for one foreign scan, starting with the filter conditions that can be pushed down."""

    def __init__(self, scan: ExternalScan, origin: ForeignQuery) -> None:
        self._scan, self._origin = scan, origin
        self._parameters: list[Expression] = []
        self._local_conditions: list[Expression] = []
        #: The remote names of the columns that the query computes with, and of those that it compares between rows.
        self._compared: set[str] = set()
        self._keys: set[str] = set()
        self._select = exp.select().from_(exp.table_(origin.table, origin.schema, quoted=True))
        for condition in conjuncts(scan.filter):
            before, compared, keys = len(self._parameters), set(self._compared), set(self._keys)
            try:
                self._select = self._select.where(self._translate(condition))
            except _NotPushable:
                del self._parameters[before:]
                self._compared, self._keys = compared, keys
                self._local_conditions.append(condition)

    def push_limit(self, keys: Sequence[SortKey], count: Expression | None) -> None:
        """Add ORDER BY and LIMIT to the remote query. Raises _NotPushable if that could change the result."""
        if self._local_conditions or count is None:
            raise _NotPushable
        for key in keys:
            value = self._translate(key.expression, _ORDERED | TIMESTAMP_KINDS if key is keys[-1] else _ORDERED)
            self._select = self._select.order_by(
                exp.Ordered(this=value, desc=key.is_descending, nulls_first=key.nulls_first)
            )
        self._record_keys(*(key.expression for key in keys[:-1]))
        self._select = self._select.limit(self._translate(count))

    def build_scan(self) -> ExternalScan:
        """Return the scan with a remote query that selects its columns."""
        return self._finish({column: _remote_column(column) for column in self._scan.columns})

    def push_aggregation(self, aggregation: Aggregation) -> ExternalScan:
        """Return a scan whose remote query computes the aggregation. Raises _NotPushable if it cannot."""
        if self._local_conditions or not all(isinstance(key.expression, Column) for key in aggregation.keys):
            raise _NotPushable
        self._select = self._select.group_by(*(self._translate(key.expression, _EQUAL) for key in aggregation.keys))
        self._record_keys(*(key.expression for key in aggregation.keys))
        items = aggregation.keys + aggregation.aggregates
        if not items:
            raise _NotPushable
        return self._finish(
            {
                ScanColumn(item.id, item.name, item.expression.type, item.name): self._translate(item.expression)
                for item in items
            }
        )

    def _finish(self, columns: dict[ScanColumn, Any]) -> ExternalScan:
        """Finish the remote query with this select list, and return the scan that runs it."""
        items = [exp.alias_(value, f"c{column.id}") for column, value in columns.items()] or [exp.true()]
        select = self._select.select(*items)
        # Qualify the columns, because remote names may clash with our aliases.
        for column in select.find_all(exp.Column):
            column.set("table", exp.to_identifier(self._origin.table, quoted=True))
        named = {column.name for column in select.find_all(exp.Column)}
        origin = replace(
            self._origin,
            sql=select.sql("postgres"),
            parameters=tuple(self._parameters),
            columns=tuple(
                Field(scan_column.source, scan_column.type)
                for scan_column in self._scan.columns
                if scan_column.source in named
            ),
            compared=tuple(sorted(self._compared)),
            keys=tuple(sorted(self._keys)),
        )
        return replace(
            self._scan, columns=tuple(columns), filter=merge_predicates(self._local_conditions), origin=origin
        )

    def _record_keys(self, *expressions: Expression) -> None:
        """Record the columns among these expressions as ones whose values the remote query compares with each other."""
        ids = {expression.id for expression in expressions if isinstance(expression, Column)}
        self._keys.update(column.source for column in self._scan.columns if column.id in ids)

    def _translate(self, expression: Expression, kinds: Collection[str] = _EQUAL | TIMESTAMP_KINDS) -> Any:
        """Translate an expression to a sqlglot node.

        Parts without columns are appended to the remote query's parameters, and the columns that are used are recorded.
        Raises _NotPushable if the expression is unsupported or volatile, if its type is not of one of ``kinds``, or if
        there are too many parameters.
        """
        kind = expression.type.kind
        if kind not in kinds or is_volatile(expression) or len(self._parameters) >= FOREIGN_PARAMETERS_MAX:
            raise _NotPushable
        if not has_columns(expression):
            self._parameters.append(expression)
            parameter = exp.Parameter(this=exp.Literal.number(len(self._parameters)))
            # Use our type name, which both PostgreSQL and CrateDB know. sqlglot would write DECIMAL for numeric.
            type_name = _WITH_MICROS[kind] if expression.type.has_micros else kind
            return exp.Cast(this=parameter, to=exp.DataType(this=exp.DataType.Type.USERDEFINED, kind=type_name))
        match expression:
            case Column():
                column = next(column for column in self._scan.columns if column.id == expression.id)
                self._compared.add(column.source)
                return _remote_column(column)
            case Cast(argument, is_implicit=True) if argument.type.is_integer and kind in (
                TypeKind.BIGINT,
                TypeKind.DOUBLE,
            ):
                return exp.cast(self._translate(argument), kind, dialect="postgres")
            case Call("op_and" | "op_or" as name, arguments):
                return exp.paren((exp.and_ if name == "op_and" else exp.or_)(*map(self._translate, arguments)))
            case Call("op_not", (argument,)):
                return exp.paren(exp.not_(self._translate(argument)))
            case Call("op_isnull", (argument,)):
                return exp.paren(self._translate(argument).is_(exp.null()))
            case Call("op_like", (text, Literal(str(written)) as pattern)) if "\\" not in written:
                return exp.paren(self._translate(text).like(self._translate(pattern)))
            case Call(name, (left, right)) if name in _COMPARISONS:
                if has_columns(left) and has_columns(right):
                    self._record_keys(left, right)
                return exp.paren(self._translate_comparison(name, left, right))
            case InList(operand, items):
                if any(map(has_columns, items)):
                    self._record_keys(operand, *items)
                return exp.paren(self._translate(operand, _EQUAL).isin(*map(self._translate, items)))
            case Aggregate(name, arguments, filter=None, order_by=()) if name in _AGGREGATES:
                of = (
                    _EQUAL
                    if name == "count"
                    else _ORDERED | TIMESTAMP_KINDS
                    if name in ("min", "max")
                    else _ORDERED - {"date", "real"}
                )
                if (expression.is_distinct and name != "count") or (name == "avg" and kind == TypeKind.NUMERIC):
                    raise _NotPushable
                if expression.is_distinct:
                    self._record_keys(*arguments)
                value = self._translate(arguments[0], of) if arguments else exp.Star()
                return _AGGREGATES[name](this=exp.Distinct(expressions=[value]) if expression.is_distinct else value)
        raise _NotPushable

    def _translate_comparison(self, name: str, left: Expression, right: Expression) -> Any:
        """Translate a comparison, adjusting timestamp bounds for the remote side's higher precision.

        Raises _NotPushable if it is unsupported, which includes ``=`` and ``<>`` of timestamps, and a timestamp
        comparison with columns on its right side.
        """
        if not left.type.is_timestamp or left.type.precision == MICROS.digits:
            return _COMPARISONS[name](
                this=self._translate(left, (_EQUAL if name in ("op_=", "op_<>") else _COMPARED) | TIMESTAMP_KINDS),
                expression=self._translate(right),
            )
        if has_columns(right) or name in ("op_=", "op_<>"):
            raise _NotPushable
        # Every remote instant within a millisecond is read as that millisecond.
        bound = right if name in ("op_<", "op_>=") else Call("op_+", (right, Literal([0, 0, 1], INTERVAL)), right.type)
        return (exp.LT if name in ("op_<", "op_<=") else exp.GTE)(
            this=self._translate(left), expression=self._translate(bound)
        )


def _remote_column(column: ScanColumn) -> Any:
    """Return the sqlglot reference to a remote column.

    Text and user-defined types are cast to text, which any type allows.
    """
    plain = exp.column(column.source, quoted=True)
    return exp.cast(plain, "text") if column.type.kind == TypeKind.TEXT or column.type.named else plain
