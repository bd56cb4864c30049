"""Detects queries that the handler node answers without distributed phases: reads by primary key, and table row counts.

The scan of such a query is replaced by a :class:`KeyRead` or :class:`RowCount`. A predicate pins the primary key if it
restricts it to a list of values, with ``=``, ``IN`` or ``= ANY`` of an array literal, joined by AND (which combines
columns) and OR (which adds keys). For a single-column key, ``= ANY($1)`` reads as many keys as the array has.

These rows are read in real time, and the rest of the predicate is evaluated on the rows that were found. Above
``PRIMARY_KEY_GETS_MAX`` keys a scan is better. Tables inside joins, aggregations and subqueries are always scanned, so
they see the last refresh. Modelled on CrateDB's ``EqualityExtractor``, ``DocKeys``, ``Get`` and ``Count``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from cratepy import limits
from cratepy.functions.scalar.comparison_keys import FLOAT_KINDS
from cratepy.functions.volatility import is_volatile
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import get_key_column
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import (
    Aggregate,
    Branch,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    InList,
    Literal,
    conjuncts,
    disjuncts,
)
from cratepy.model.plan.relations import (
    Aggregation,
    Item,
    KeyRead,
    Limit,
    OutputColumn,
    Project,
    Relation,
    RowCount,
    Scan,
    ScanColumn,
    Sort,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import column_ids, expressions_of, has_columns, map_keys, operators, subexpressions
from cratepy.records import dataclass
from cratepy.sql.plan.distribute.placement import shard_sources
from cratepy.sql.plan.predicates import merge_predicates
from cratepy.sql.plan.rules.columns import prune_columns
from cratepy.types.data_types import BOOLEAN, INTEGER_KINDS, DataType, TypeKind, array_of, with_micros
from cratepy.types.temporal import MICROS

#: The system columns available in a read by key. ``_score`` is NULL because nothing is scored; ``_docid`` needs a scan.
GET_SYSTEM_COLUMNS: Final = frozenset({"_id", "_uid", "_version", "_seq_no", "_primary_term", "_raw", "_doc", "_score"})
#: Functions that can only be evaluated with an index.
_INDEX_FUNCTIONS: Final = frozenset({"match", "knn_match"})

#: Values for some of the key columns, by source, which a row must have at the same time.
Assignment = dict[str, Expression]

_REPEATED_COLUMNS_MAX: Final = 2


@dataclass(frozen=True, slots=True)
class KeySet:
    """The keys that a predicate allows. ``is_exact`` is True if every row with such a key satisfies the predicate."""

    assignments: tuple[Assignment, ...]
    is_exact: bool


# --- count(*) --------------------------------------------------------------------------------------------------------


def as_row_count(relation: Relation, columns: tuple[OutputColumn, ...], state: ClusterState) -> RowCount | None:
    """Return a RowCount if the relation is an unfiltered ``SELECT count(*) FROM t``, otherwise None.

    Raises ShardUnavailable if a shard cannot be read, because a count of only some shards would be wrong.
    """
    if isinstance(relation, Project):
        match relation.items:
            case (Item(expression=Column(id=named)),):
                inner = relation.child
                if isinstance(inner, Aggregation) and [c.id for c in output_columns(inner)] == [named]:
                    return as_row_count(inner, columns, state)
        return None
    match relation:
        case Aggregation(
            child=Scan(filter=None, limit=None, matches=()) as scan,
            keys=(),
            aggregates=(Item(expression=Aggregate(function="count", arguments=(), filter=None)),),
        ):
            shard_sources(state, scan)
            return RowCount(table_uuid=scan.table_uuid, table=scan.table, columns=columns)
        case _:
            return None


# --- rows by key -----------------------------------------------------------------------------------------------------


def as_key_read(relation: Relation, state: ClusterState) -> Relation | None:
    """Rewrite a single-table query whose filter fixes the primary key or ``_id`` to use a KeyRead.

    Only projections, sorts and limits may be above the scan. Return None for any other query, and for one that has
    volatile expressions, needs an index or reads a system column that a read by key cannot return.
    """
    above: list[Project | Sort | Limit] = []
    scan = relation
    while isinstance(scan, Project | Sort | Limit):
        above.append(scan)
        scan = scan.child
    if not isinstance(scan, Scan) or scan.filter is None or scan.matches:
        return None
    table = state.tables.get(scan.table_uuid)
    pinned = None if table is None else _extract_keys(scan, table.definition)
    if pinned is None:
        return None
    expressions = (expression for operator in above for expression in expressions_of(operator))
    if any(is_volatile(one, counts_user_functions=False) or _needs_index(one) for one in expressions):
        return None
    read = KeyRead(
        table_uuid=scan.table_uuid,
        table=scan.table,
        columns=scan.columns,
        keys=pinned.keys,
        is_by_id=pinned.is_by_id,
        key_list=pinned.key_list,
        filter=pinned.residual,
    )
    result: Relation = read
    for operator in reversed(above):
        if len(pinned.keys) != 1 or not _is_no_op_for_one_row(operator):
            result = _attach_operator(operator, result)
    result = prune_columns(result)
    read_columns = [column for leaf in operators(result) if isinstance(leaf, KeyRead) for column in leaf.columns]
    return result if all(_is_readable(column) for column in read_columns) else None


def _attach_operator(operator: Project | Sort | Limit, child: Relation) -> Relation:
    """Put the operator on top of ``child``.

    A projection that only selects columns is pushed down, if possible into the read.
    """
    if not isinstance(operator, Project) or not all(isinstance(item.expression, Column) for item in operator.items):
        return with_children(operator, [child])
    chosen = {item.expression.id: item for item in operator.items if isinstance(item.expression, Column)}
    match child:
        # The read copies a value each time that it is selected, whereas a projection checks the size.
        case KeyRead(filter=None) if len(operator.items) <= len(chosen) + _REPEATED_COLUMNS_MAX:
            stored = {column.id: column for column in child.columns}
            taken = [(item, stored[column]) for item in operator.items for column in column_ids(item.expression)]
            columns = tuple(ScanColumn(item.id, item.name, column.type, column.source) for item, column in taken)
            return msgspec.structs.replace(child, columns=columns)
        case Limit():
            return with_children(child, [_attach_operator(operator, child.child)])
        case Sort() if all(isinstance(k.expression, Column) and k.expression.id in chosen for k in child.keys):
            keys = map_keys(child.keys, lambda key: _projected_column(key, chosen))
            return Sort(_attach_operator(operator, child.child), keys)
        case _:
            return with_children(operator, [child])


def _projected_column(column: Expression, chosen: Mapping[int, Item]) -> Expression:
    """Return a reference to the output column under which a projection passes ``column`` on."""
    assert isinstance(column, Column)
    item = chosen[column.id]
    return Column(item.id, item.name, column.type)


def _is_no_op_for_one_row(operator: Project | Sort | Limit) -> bool:
    """Return True if the operator has no effect on an input of at most one row."""
    match operator:
        case Sort():
            return True
        case Limit(count=Literal(value=int(count)), offset=None | Literal(value=None | 0)):
            return count >= 1
        case _:
            return False


def _is_readable(column: ScanColumn) -> bool:
    """Return True if a read by key can return this column."""
    return not column.source.startswith("_") or column.source in GET_SYSTEM_COLUMNS


# --- keys ------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _PinnedKeys:
    """The keys and the residual predicate that were extracted from a filter. The fields are as in :class:`KeyRead`."""

    keys: tuple[tuple[Expression, ...], ...]
    residual: Expression | None
    is_by_id: bool
    key_list: Expression | None = None


def _extract_keys(scan: Scan, table: TableDefinition) -> _PinnedKeys | None:
    """Extract the primary keys (or ``_id`` values) and the residual predicate from a scan's filter.

    Returns None if the filter does not restrict the whole key to a limited list of values, or if it is volatile or
    needs an index.
    """
    assert scan.filter is not None
    if is_volatile(scan.filter) or _needs_index(scan.filter):
        return None
    sources = {column.id: column.source for column in scan.columns}
    primary = tuple(get_key_column(table, name).source for name in table.primary_key)
    choices: list[tuple[tuple[str, ...], bool]] = [(primary, False)] if primary else []
    choices += [(("_id",), True), (("_uid",), True)]
    for wanted, is_by_id in choices:
        kept = {id_: source for id_, source in sources.items() if source in wanted}
        found = _allowed_keys(scan.filter, kept)
        if found is None and len(wanted) == 1:
            pinned = _extract_key_array(scan.filter, kept, is_by_id=is_by_id)
            if pinned is not None:
                return pinned
        if found is None or not all(assignment.keys() == set(wanted) for assignment in found.assignments):
            continue
        keys = _deduplicate_keys([tuple(assignment[source] for source in wanted) for assignment in found.assignments])
        return _PinnedKeys(keys, None if found.is_exact else _residual_predicate(scan.filter, kept), is_by_id)
    return None


def _extract_key_array(predicate: Expression, sources: dict[int, str], *, is_by_id: bool) -> _PinnedKeys | None:
    """Extract a conjunct ``key = ANY(array)`` whose array is known only at run time, or return None if
    there is none.
    """
    parts = conjuncts(predicate)
    for index, part in enumerate(parts):
        match part:
            case Call(function="op_any_=", arguments=(operand, array)) if not isinstance(array, Literal):
                if (coarse := _millisecond_column(operand)) and coarse.id in sources and not has_columns(array):
                    # The cast cuts digits off, so the rows that it finds are compared again.
                    return _PinnedKeys((), predicate, is_by_id, key_list=Cast(array, array_of(coarse.type)))
                column, element = _key_column(operand), array.type.element
                is_known = column is not None and column.id in sources and not has_columns(array)
                if (
                    not is_known
                    or element is None
                    or element.kind != operand.type.kind
                    or element.kind == TypeKind.NUMERIC
                ):
                    continue
                others = merge_predicates([other for i, other in enumerate(parts) if i != index])
                keys = _with_both_zeros(array, element) if element.kind in FLOAT_KINDS else array
                return _PinnedKeys((), others, is_by_id, key_list=keys)
            case _:
                continue
    return None


def _key_column(operand: Expression) -> Column | None:
    """Return the column that the operand refers to, or None.

    An implicit cast to a wider integer is ignored, since it changes neither the number nor the key string.
    """
    if isinstance(operand, Cast) and operand.is_implicit and operand.type.kind in INTEGER_KINDS:
        argument = operand.argument
        if isinstance(argument, Column) and argument.type.kind in INTEGER_KINDS:
            return argument
    return operand if isinstance(operand, Column) else None


def _residual_predicate(predicate: Expression, sources: dict[int, str]) -> Expression | None:
    """Return the part of the predicate that must still be evaluated after reading by key.

    That is the conjuncts that do not restrict the key, or the whole predicate if they cannot be separated.
    """
    parts = conjuncts(predicate)
    found = [_allowed_keys(part, sources) for part in parts]
    keyed = _combine_and([keys for keys in found if keys is not None])
    if keyed is None or not keyed.is_exact:
        return predicate
    return merge_predicates([part for part, keys in zip(parts, found, strict=True) if keys is None])


def _deduplicate_keys(keys: list[tuple[Expression, ...]]) -> tuple[tuple[Expression, ...], ...]:
    """Remove duplicate keys if all their values are literals. Otherwise return the keys unchanged."""
    if all(isinstance(value, Literal) for key in keys for value in key):
        # Compare as strings, which distinguishes 0.0 from -0.0.
        seen = {tuple(str(value.value) for value in key if isinstance(value, Literal)): key for key in keys}
        return tuple(seen.values())
    return tuple(keys)


def _needs_index(expression: Expression) -> bool:
    """Return True if the expression calls ``match`` or ``knn_match``, which need an index."""
    return any(isinstance(node, Call) and node.function in _INDEX_FUNCTIONS for node in subexpressions(expression))


def _allowed_keys(predicate: Expression, sources: dict[int, str]) -> KeySet | None:
    """Return the keys that the predicate allows, or None if they cannot be listed or are too many.

    ``sources`` maps the ids of the key columns to their stored names. Unless the result's ``is_exact`` is set, rows
    with these keys must still be tested against the predicate.
    """
    match predicate:
        case Call(function="op_and"):
            return _combine_and([_allowed_keys(part, sources) for part in conjuncts(predicate)])
        case Call(function="op_or"):
            return _combine_or([_allowed_keys(part, sources) for part in disjuncts(predicate)])
        case Call(function="op_=", arguments=(one, other)):
            return _keys_from_values(one, [other], sources) or _keys_from_values(other, [one], sources)
        case InList(operand=operand, items=items):
            return _keys_from_values(operand, items, sources)
        case Call(function="op_any_=", arguments=(operand, Literal(value=list(values), type=array))):
            if array.element is None:
                return None
            element = array.element
            return _keys_from_values(operand, [Literal(value, element) for value in values], sources)
        case _:
            return None


def _keys_from_values(operand: Expression, values: Sequence[Expression], sources: dict[int, str]) -> KeySet | None:
    """Return the keys allowed by ``operand IN (values)``, leaving out NULLs.

    Return None unless the operand is one of the key columns in ``sources`` and the values are constants of the same
    type, at most ``PRIMARY_KEY_GETS_MAX`` of them.
    """
    if (coarse := _millisecond_column(operand)) is not None and all(value.type == operand.type for value in values):
        if coarse.id not in sources or any(map(has_columns, values)):
            return None
        operand, values = coarse, [_in_milliseconds(value, coarse.type) for value in values]
    column = _key_column(operand)
    if column is None or column.id not in sources or len(values) > limits.PRIMARY_KEY_GETS_MAX:
        return None
    source = sources[column.id]
    if not all(not has_columns(value) and value.type.kind == operand.type.kind for value in values):
        return None
    known = [value for value in values if not (isinstance(value, Literal) and value.value is None)]
    if column.type.kind == TypeKind.NUMERIC and any(value.type != column.type for value in known):
        return None  # Equal numbers of different scale have different strings, and the string is the key.
    if column.type.kind in FLOAT_KINDS:
        known = [key for value in known for key in _equal_floats(value)]
    return KeySet(tuple({source: value} for value in known), is_exact=True)


def _millisecond_column(operand: Expression) -> Column | None:
    """Return the timestamp column in milliseconds that the operand casts to all six digits, or None."""
    if isinstance(operand, Cast) and operand.type.is_timestamp and operand.type == with_micros(operand.type):
        column = operand.argument
        if isinstance(column, Column) and column.type.is_timestamp and not column.type.has_micros:
            return column
    return None


def _in_milliseconds(time: Expression, millis: DataType) -> Expression:
    """Return the key in milliseconds that equals a time in microseconds. It is NULL if there is none."""
    if isinstance(time, Literal):
        is_whole = time.value is not None and not time.value % MICROS.per_millisecond
        return Literal(time.value // MICROS.per_millisecond if is_whole else None, millis)
    key = Cast(time, millis)
    return Case((Branch(Call("op_=", (Cast(key, time.type), time), BOOLEAN), key),), Literal(None, millis), millis)


def _equal_floats(value: Expression) -> list[Expression]:
    """Return the keys that equal a float: 0.0 and -0.0 are equal, but their rows have different ids.

    For a value that is not a literal, the second key is an expression that gives NULL unless the value is zero.
    """
    if isinstance(value, Literal):
        return [value, Literal(-float(value.value), value.type)] if value.value == 0 else [value]
    is_zero = Call("op_=", (value, Literal(0.0, value.type)), BOOLEAN)
    other_zero = Branch(is_zero, Call("op_negate", (value,), value.type))
    return [value, Case((other_zero,), Literal(None, value.type), value.type)]


def _with_both_zeros(array: Expression, element: DataType) -> Expression:
    """Return an array of floats with both 0.0 and -0.0 appended if it contains a zero."""
    has_zero = Call("op_any_=", (Literal(0.0, element), array), BOOLEAN)
    extended = Call("array_cat", (array, Literal([0.0, -0.0], array.type)), array.type)
    return Case((Branch(has_zero, extended),), array, array.type)


def _combine_and(found: list[KeySet | None]) -> KeySet | None:
    """Combine the key sets of predicates joined by AND. Return None if there is none, or there are too many keys."""
    result: KeySet | None = None
    is_exact = None not in found
    for keys in found:
        if keys is None:
            continue
        if result is None:
            result = keys
            continue
        if len(result.assignments) * len(keys.assignments) > limits.PRIMARY_KEY_GETS_MAX:
            return None
        pairs = [(a, b) for a in result.assignments for b in keys.assignments]
        overlaps = any(a.keys() & b.keys() for a, b in pairs)
        # Two restrictions of one column: the keys of the first must still be tested against the second.
        is_exact = is_exact and not overlaps
        if all(b.keys() <= a.keys() for a, b in pairs):
            merged = result.assignments
        else:
            merged = tuple({**b, **a} for a, b in pairs)
        result = KeySet(merged, is_exact and result.is_exact and keys.is_exact)
    return None if result is None else KeySet(result.assignments, is_exact and result.is_exact)


def _combine_or(found: list[KeySet | None]) -> KeySet | None:
    """Combine the key sets of predicates joined by OR. Return None if one is missing, or there are too many keys."""
    total: list[Assignment] = []
    is_exact = True
    for keys in found:
        if keys is None:
            return None
        total.extend(keys.assignments)
        is_exact = is_exact and keys.is_exact
    return KeySet(tuple(total), is_exact) if len(total) <= limits.PRIMARY_KEY_GETS_MAX else None
