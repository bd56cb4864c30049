"""Detects queries that the handler node answers without distributed phases: reads by primary key, and table row counts.

With the primary key ``(a, b)``, ``WHERE a = 1 AND b IN (2, 3) AND x > 0`` reads the keys (1, 2) and (1, 3), and tests
the *residual* predicate ``x > 0`` on those rows. Start at ``as_key_read``.

The scan of such a query is replaced by a :class:`KeyRead` or :class:`RowCount`. A predicate pins the primary key if it
restricts it to a list of values: its equalities (:mod:`cratepy.plan_analysis.restrictions`) are joined by AND, which
combines columns, and OR, which adds keys. For a single-column key, ``= ANY($1)`` reads as many keys as the array has.

These rows are read in real time, and the rest of the predicate is evaluated on the rows that were found. Above
``PRIMARY_KEY_GETS_MAX`` keys a scan is better. ``key_leaves`` reads the tables inside joins, aggregations and
subqueries by key. Modelled on CrateDB's ``EqualityExtractor``, ``DocKeys``, ``Get`` and ``Count``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from typing import Final

import msgspec

from cratepy import limits
from cratepy.functions.scalar.numbers.extended_numerics import EXTENDED_NUMERIC
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import get_key_column
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import (
    Aggregate,
    Call,
    Cast,
    Column,
    Expression,
    Literal,
    conjuncts,
    is_null_literal,
    strip_casts,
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
from cratepy.model.plan.walk import column_ids, expressions_of, map_keys, operators, subexpressions
from cratepy.model.settings.access_paths import Declined
from cratepy.plan_analysis.restrictions import AllOf, Restriction, Term, restrictions_of
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.sql.plan.distribute.placement import shard_sources
from cratepy.sql.plan.predicates import merge_predicates
from cratepy.sql.plan.rules.columns import prune_columns
from cratepy.support.records import dataclass
from cratepy.types import intervals
from cratepy.types.data_types import INTERVAL, TEXT, DataType, TypeKind, innermost
from cratepy.types.equal_values import is_reversible, may_equal_several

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


def as_key_read(relation: Relation, state: ClusterState) -> Relation | Declined | None:
    """Rewrite a single-table query whose filter fixes the primary key or ``_id`` to use a KeyRead.

    Only projections, sorts and limits may be above the scan, and nothing may be volatile. Return None for any other
    query, and if the filter names no key. Decline one that needs an index, or a system column that only a scan has.
    """
    above: list[Project | Sort | Limit] = []
    scan = relation
    while isinstance(scan, Project | Sort | Limit):
        above.append(scan)
        scan = scan.child
    if not isinstance(scan, Scan) or scan.filter is None or not _filters_by_key(scan, state):
        return None
    if (read := _build_key_read(scan, state)) is None:
        return Declined("the filter does not limit every column of the primary key to a short list of values")
    expressions = [expression for operator in above for expression in expressions_of(operator)]
    if scan.matches or any(map(_needs_index, (scan.filter, *expressions))):
        return Declined("the query searches an index")
    if is_volatile(scan.filter) or any(
        is_volatile(expression, counts_user_functions=False) for expression in expressions
    ):
        return None
    result: Relation = read
    for operator in reversed(above):
        if len(read.keys) != 1 or read.may_find_several or not _is_no_op_for_one_row(operator):
            result = _attach_operator(operator, result)
    result = prune_columns(result)
    read_columns = [column for leaf in operators(result) if isinstance(leaf, KeyRead) for column in leaf.columns]
    if not all(map(_is_readable, read_columns)):
        return Declined("the query selects a system column that only a scan has")
    return result


def as_key_leaf(scan: Scan, state: ClusterState) -> KeyRead | None:
    """Return the read by key that has the rows of a scan within a larger query, or None if only a scan has them."""
    if scan.filter is None or scan.matches or _needs_index(scan.filter):
        return None
    if not all(_is_readable(column) and column.source != "_score" for column in scan.columns):
        return None
    read = _build_key_read(scan, state)
    return read if read is not None and len(read.keys) <= limits.NESTED_KEY_READS_MAX else None


def _build_key_read(scan: Scan, state: ClusterState) -> KeyRead | None:
    """Return the read of the keys that a scan's filter allows, or None if it does not list them."""
    table = state.tables[scan.table_uuid].definition
    if (pinned := _extract_keys(scan, table)) is None:
        return None
    return KeyRead(
        table_uuid=scan.table_uuid,
        table=scan.table,
        columns=scan.columns,
        keys=pinned.keys,
        is_by_id=pinned.is_by_id,
        key_list=pinned.key_list,
        filter=pinned.residual,
        may_find_several=not pinned.is_by_id and _may_find_several(pinned.keys, table),
    )


def names_whole_key(scan: Scan, state: ClusterState, given: Set[int] = frozenset()) -> bool:
    """Return True if a scan's filter gives values for ``_id``, or for every column of the primary key.

    The ``given`` columns have values anyway. A read by key may still be impossible: many texts equal the number 5.
    """
    if scan.table_uuid not in state.tables or not (given or _filters_by_key(scan, state)):
        return False
    table, fixed_ids = state.tables[scan.table_uuid].definition, given | _find_fixed_columns(restrictions_of(scan))
    fixed = {column.source for column in scan.columns if column.id in fixed_ids}
    key = {get_key_column(table, name).source for name in table.primary_key}
    return bool(fixed & {"_id", "_uid"}) or (bool(key) and key <= fixed)


def _find_fixed_columns(restriction: Restriction) -> set[int]:
    """Return the ids of the columns that a restriction compares with a list of values, possibly after a conversion."""
    if isinstance(restriction, Term):
        operand = strip_casts(restriction.operand)
        while isinstance(operand, Call) and operand.function in ("_cast_in_zone", EXTENDED_NUMERIC):
            operand = strip_casts(operand.arguments[0])
        return {operand.id} if restriction.is_equality and isinstance(operand, Column) else set()
    found = list(map(_find_fixed_columns, restriction.parts)) or [set()]
    return set.union(*found) if isinstance(restriction, AllOf) else set.intersection(*found)


def _may_find_several(keys: Sequence[Sequence[Expression]], table: TableDefinition) -> bool:
    """Return True if one of the keys may equal the keys of several rows."""
    stored = [get_key_column(table, name).type for name in table.primary_key]
    return any(may_equal_several(kind, part.type) for key in keys for kind, part in zip(stored, key, strict=True))


def _filters_by_key(scan: Scan, state: ClusterState) -> bool:
    """Return True if the scan's filter reads ``_id`` or a column of the primary key."""
    if scan.filter is None or (table := state.tables.get(scan.table_uuid)) is None:
        return False
    sources = {"_id", "_uid", *(get_key_column(table.definition, name).source for name in table.definition.primary_key)}
    read = column_ids(scan.filter)
    return any(column.id in read and column.source in sources for column in scan.columns)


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

    Returns None if the filter does not restrict the whole key to a limited list of values.
    """
    conditions, parts = conjuncts(scan.filter), restrictions_of(scan).parts
    sources = {column.id: column.source for column in scan.columns}
    primary = tuple(get_key_column(table, name).source for name in table.primary_key)
    choices: list[tuple[tuple[str, ...], bool]] = [(primary, False)] if primary else []
    choices += [(("_id",), True), (("_uid",), True)]
    for wanted, is_by_id in choices:
        kept = {id_: source for id_, source in sources.items() if source in wanted}
        found = [_allowed_keys(part, kept) for part in parts]
        keyed = _combine_and([keys for keys in found if keys is not None])
        if keyed is not None and all(assignment.keys() == set(wanted) for assignment in keyed.assignments):
            keys = _deduplicate_keys(
                [tuple(assignment[source] for source in wanted) for assignment in keyed.assignments]
            )
            others = [condition for condition, pinned in zip(conditions, found, strict=True) if pinned is None]
            return _PinnedKeys(keys, merge_predicates(others) if keyed.is_exact else scan.filter, is_by_id)
        for condition, part in zip(conditions, parts, strict=True) if len(wanted) == 1 else ():
            if isinstance(part, Term) and (key_list := _as_key_list(part, kept)) is not None:
                others = [other for other in conditions if other is not condition]
                return _PinnedKeys((), merge_predicates(others), is_by_id, key_list)
    return None


def _as_key_list(term: Term, sources: dict[int, str]) -> Expression | None:
    """Return the array of keys of a term ``key = ANY(array)`` whose array is known only at run time, or None."""
    if _key_column(term, sources) is None or not term.is_array:
        return None
    (array,) = term.values
    if isinstance(array, Literal) or (element := array.type.element) is None or element.element is not None:
        return None
    return array


def _key_column(term: Term, sources: dict[int, str]) -> Column | None:
    """Return the key column that a term makes equal to its values, or None. The term may cast it to a wider type."""
    operand, column = term.operand, term.plain_column
    if not term.is_equality or any(innermost(value.type).kind != operand.type.kind for value in term.values):
        return None
    if isinstance(operand, Call) and operand.function == EXTENDED_NUMERIC:
        operand = Cast(operand.arguments[0], operand.type)
    if column is None and isinstance(operand, Cast) and not operand.is_try and isinstance(operand.argument, Column):
        column = operand.argument if is_reversible(operand.argument.type, operand.type) else None
    return column if column is not None and column.id in sources else None


def _deduplicate_keys(keys: list[tuple[Expression, ...]]) -> tuple[tuple[Expression, ...], ...]:
    """Remove duplicate keys if all their values are literals. Otherwise return the keys unchanged."""
    if all(isinstance(value, Literal) for key in keys for value in key):
        # Compare as strings, which distinguishes 0.0 from -0.0.
        seen = {
            tuple((str(value.value), value.type) for value in key if isinstance(value, Literal)): key for key in keys
        }
        return tuple(seen.values())
    return tuple(keys)


def _needs_index(expression: Expression) -> bool:
    """Return True if the expression calls ``match`` or ``knn_match``, which need an index."""
    return any(isinstance(node, Call) and node.function in _INDEX_FUNCTIONS for node in subexpressions(expression))


def _allowed_keys(restriction: Restriction, sources: dict[int, str]) -> KeySet | None:
    """Return the keys that a restriction allows, or None if they cannot be listed or are too many.

    ``sources`` maps the ids of the key columns to their stored names. NULL literals are left out.
    """
    if not isinstance(restriction, Term):
        found = [_allowed_keys(part, sources) for part in restriction.parts]
        return (_combine_and if isinstance(restriction, AllOf) else _combine_or)(found) if found else None
    if restriction.is_array or len(restriction.values) > limits.PRIMARY_KEY_GETS_MAX:
        return None
    known = [value for value in restriction.values if not is_null_literal(value)]
    if (column := _key_column(restriction, sources)) is not None:
        return KeySet(tuple({sources[column.id]: value} for value in known), is_exact=True)
    match restriction.operand:
        case Call("_cast_in_zone", (key, zone, _)) if restriction.is_equality:
            local = _find_local_column(key)
            if local is not None and local.id in sources and restriction.operand.type.kind == TypeKind.TIMESTAMPTZ:
                times = [time for value in known for time in _list_local_times(value, zone, local.type)]
                return KeySet(tuple({sources[local.id]: time} for time in times), is_exact=False)
    return None


def _find_local_column(time: Expression) -> Column | None:
    """Return the date or the timestamp without a zone that an expression reads, possibly with a finer precision."""
    if isinstance(time, Cast) and time.type.kind == TypeKind.TIMESTAMP and is_reversible(time.argument.type, time.type):
        time = time.argument
    return time if isinstance(time, Column) and time.type.kind in (TypeKind.DATE, TypeKind.TIMESTAMP) else None


def _list_local_times(moment: Expression, zone: Expression, kind: DataType) -> list[Expression]:
    """Return the dates or timestamps without a zone that may stand for a moment in a time zone.

    A time that the clocks skipped is read with the offset from before the change, which the previous day still had.
    """

    def as_local(time: Expression) -> Expression:
        return Call("_cast_in_zone", (time, zone, Literal("try", TEXT)), kind)

    if kind.kind == TypeKind.DATE:
        return [as_local(moment)]
    day = Literal(intervals.pack(0, 1, 0), INTERVAL)
    return [as_local(moment), Call("op_+", (as_local(Call("op_-", (moment, day), moment.type)), day), kind)]


def _combine_and(found: Sequence[KeySet | None]) -> KeySet | None:
    """Combine the key sets of predicates joined by AND, as far as the keys stay few. Return None if there is none."""
    known = [keys for keys in found if keys is not None]
    if not known:
        return None
    merged, is_exact = known[0].assignments, len(known) == len(found) and all(keys.is_exact for keys in known)
    for keys in known[1:]:
        if len(merged) * len(keys.assignments) > limits.PRIMARY_KEY_GETS_MAX:
            is_exact = False
            continue
        pairs = [(a, b) for a in merged for b in keys.assignments]
        # Two restrictions of one column: the keys of the first must still be tested against the second.
        is_exact = is_exact and not any(a.keys() & b.keys() for a, b in pairs)
        if not pairs or not all(b.keys() <= a.keys() for a, b in pairs):
            merged = tuple({**b, **a} for a, b in pairs)
    return KeySet(merged, is_exact)


def _combine_or(found: Sequence[KeySet | None]) -> KeySet | None:
    """Combine the key sets of predicates joined by OR. Return None if one is missing, or there are too many keys."""
    known = [keys for keys in found if keys is not None]
    total = tuple(assignment for keys in known for assignment in keys.assignments)
    is_listed = len(known) == len(found) and len(total) <= limits.PRIMARY_KEY_GETS_MAX
    return KeySet(total, all(keys.is_exact for keys in known)) if is_listed else None
