"""Finds the relations that a query of the catalogs asks about, so that the rows of all others need not be built.

The conditions on names and oids come from the scan's own filter, and from the catalogs that it is joined with::

    FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid WHERE c.relname LIKE 'orders'

Here ``pg_attribute`` needs only the relations whose name is like ``orders``. All filters and joins still run
afterwards, so it is never wrong to select too many.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from enum import Flag, auto
from typing import Any, Final, NamedTuple

from cratepy.errors import CrateError
from cratepy.functions.evaluate import prepare_expression
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.oids import schema_oid
from cratepy.model.plan.expressions import Call, Column, Expression, conjuncts
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    ASOF,
    DROPS_LEFT,
    DROPS_RIGHT,
    Filter,
    Join,
    Project,
    Relation,
    Sort,
    SystemScan,
)
from cratepy.model.plan.walk import column_ids, operators, outer_column_ids, output_ids
from cratepy.plan_analysis.volatility import is_volatile


class _Part(Flag):
    """The parts of a relation's identity that a column of a catalog can hold."""

    OID = auto()
    NAME = auto()
    SCHEMA = auto()
    SCHEMA_OID = auto()


_OF_SCHEMA: Final = _Part.SCHEMA | _Part.SCHEMA_OID
_ALL_PARTS: Final = _Part.OID | _Part.NAME | _OF_SCHEMA
#: The parts that two rows share if they are equal in one part.
_IMPLIED: Final = {
    _Part.OID: _ALL_PARTS,
    _Part.NAME: _Part.NAME,
    _Part.SCHEMA: _OF_SCHEMA,
    _Part.SCHEMA_OID: _OF_SCHEMA,
}
_STANDARD_NAMES: Final = {"table_schema": _Part.SCHEMA, "table_name": _Part.NAME}
#: For each catalog, the columns that say which relation a row is about.
_IDENTITY_COLUMNS: Final[Mapping[str, Mapping[str, _Part]]] = {
    "information_schema.columns": _STANDARD_NAMES,
    "information_schema.tables": _STANDARD_NAMES,
    "information_schema.views": _STANDARD_NAMES,
    "information_schema.table_constraints": _STANDARD_NAMES,
    "information_schema.key_column_usage": _STANDARD_NAMES,
    "pg_catalog.pg_namespace": {"oid": _Part.SCHEMA_OID, "nspname": _Part.SCHEMA},
    "pg_catalog.pg_class": {"oid": _Part.OID, "relname": _Part.NAME, "relnamespace": _Part.SCHEMA_OID},
    "pg_catalog.pg_attribute": {"attrelid": _Part.OID},
    "pg_catalog.pg_attrdef": {"adrelid": _Part.OID},
    "pg_catalog.pg_index": {"indrelid": _Part.OID},
    "pg_catalog.pg_constraint": {"conrelid": _Part.OID},
}


class _Condition(NamedTuple):
    """A condition that reads nothing but the identity of a relation."""

    expression: Expression
    #: What each of its columns holds, by the column's id.
    parts: Mapping[int, _Part]


class _Origin(NamedTuple):
    """The scan from which a column comes unchanged, and what the column holds."""

    scan: SystemScan
    part: _Part


class NameFilter:
    """Tells whether a query can have a use for the rows that one of its scans would give for a relation."""

    def __init__(self, scan: SystemScan, query: Relation, context: StatementContext) -> None:
        self._context = context
        conditions = sorted(_collect_conditions(scan, query), key=_reads_oid)
        self._tests = [(prepare_expression(condition.expression), condition.parts) for condition in conditions]
        #: The outcomes by the number of a test and its arguments, because many relations share a schema.
        self._outcomes: dict[tuple[Any, ...], bool] = {}

    def selects(self, oid: int, name: RelationName) -> bool:
        """Return False if a condition rules the relation out."""
        for number, (evaluate, parts) in enumerate(self._tests):
            row = {column_id: _get_part(part, oid, name) for column_id, part in parts.items()}
            key = (number, *row.values())
            if key not in self._outcomes:
                try:
                    self._outcomes[key] = evaluate(row, self._context) is True
                except CrateError:
                    return True  # The query raises the error itself if it gets that far.
            if not self._outcomes[key]:
                return False
        return True


def _reads_oid(condition: _Condition) -> bool:
    """Return True for a condition such as ``pg_table_is_visible(oid)``, which costs more than comparing a name."""
    return _Part.OID in condition.parts.values()


def _get_part(part: _Part, oid: int, name: RelationName) -> int | str:
    if part is _Part.OID:
        return oid
    if part is _Part.NAME:
        return name.name
    return name.schema if part is _Part.SCHEMA else schema_oid(name.schema)


def _collect_conditions(scan: SystemScan, query: Relation) -> Iterator[_Condition]:
    """Yield the conditions of a scan, and those of the scans in which its rows need a partner."""
    steps = list(operators(query)) if str(scan.table) in _IDENTITY_COLUMNS else []
    joins = [step for step in steps if isinstance(step, Join)]
    links = [link for join in joins for link in _list_links(join)]
    pending = [(scan, _ALL_PARTS)]
    visited = {(id(scan), _ALL_PARTS)}
    while pending:
        current, shared = pending.pop()
        # The rewrite of a subquery can put one scan into several places, each of which needs other rows.
        is_unique = sum(step is current for step in steps) == 1
        yield from _list_conditions(current, shared, joins if is_unique else [])
        for dependent, partner in links if is_unique else []:
            still_shared = shared & _IMPLIED[dependent.part]
            if dependent.scan is current and (id(partner.scan), still_shared) not in visited:
                visited.add((id(partner.scan), still_shared))
                pending.append((partner.scan, still_shared))


def _list_conditions(scan: SystemScan, shared: _Part, joins: Sequence[Join]) -> Iterator[_Condition]:
    """Yield the conditions on a scan's rows that read only the ``shared`` parts of their identity."""
    candidates: list[tuple[Expression, Relation]] = [(condition, scan) for condition in conjuncts(scan.filter)]
    # A condition that can fail, such as "relname LIKE $1", stays in the join above its scan.
    for join in joins:
        for side, _ in _list_dependent_sides(join):
            candidates += [(condition, side) for condition in conjuncts(join.condition)]
    for condition, rows in candidates:
        ids = column_ids(condition)
        origins = {column_id: _trace(rows, column_id, passes_padding=False) for column_id in ids}
        parts = {
            column_id: origin.part
            for column_id, origin in origins.items()
            if origin is not None and origin.scan is scan and origin.part in shared
        }
        if ids and parts.keys() == ids and not is_volatile(condition) and not outer_column_ids(condition):
            yield _Condition(condition, parts)


def _list_dependent_sides(join: Join) -> Iterator[tuple[Relation, Relation]]:
    """Yield each side of a join whose rows count only if they have a partner, together with the other side."""
    if join.kind in DROPS_LEFT:
        yield join.left, join.right
    if join.kind in DROPS_RIGHT:
        yield join.right, join.left


def _list_links(join: Join) -> Iterator[tuple[_Origin, _Origin]]:
    """Yield the pairs of columns that a join equates, of which the first is useless without a partner in the second."""
    for condition in conjuncts(join.condition):
        match condition:
            case Call(function="op_=", arguments=(Column(id=first), Column(id=second))):
                for side, other_side in _list_dependent_sides(join):
                    dependent = _trace(side, first) or _trace(side, second)
                    partner = _trace(other_side, first) or _trace(other_side, second)
                    if dependent is not None and partner is not None and dependent.part is partner.part:
                        yield dependent, partner


def _trace(relation: Relation, column_id: int, *, passes_padding: bool = True) -> _Origin | None:
    """Follow an output column down to a catalog, through operators that treat each of its rows on its own.

    An outer join puts NULLs in the place of a row that was not built. No equality accepts those, but another condition
    could, so its caller sets ``passes_padding`` to False.
    """
    match relation:
        case SystemScan() if type(relation) is SystemScan:
            parts = _IDENTITY_COLUMNS.get(str(relation.table), {})
            for column in relation.columns:
                if column.id == column_id and column.source in parts:
                    return _Origin(relation, parts[column.source])
        case Filter() | Sort():
            return _trace(relation.child, column_id, passes_padding=passes_padding)
        case Project():
            for item in relation.items:
                if item.id == column_id and isinstance(item.expression, Column):
                    return _trace(relation.child, item.expression.id, passes_padding=passes_padding)
        case Join(kind=kind) if kind != ASOF:
            is_left = column_id in output_ids(relation.left)
            is_padded = kind in ("full", "right" if is_left else "left")
            if passes_padding or not is_padded:
                return _trace(relation.left if is_left else relation.right, column_id, passes_padding=passes_padding)
    return None
