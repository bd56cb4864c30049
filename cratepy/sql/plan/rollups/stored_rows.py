"""Builds the relation that reads the rows which count from a rollup's table."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from cratepy.errors import TypeMismatch, UnsupportedFeature
from cratepy.functions.aggregate.moments import is_mean_refinement
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.rollups import BUCKET_COLUMN, EXPIRED_COLUMN, GENERATION_COLUMN
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.cluster.partitions import partition_columns
from cratepy.model.plan.expressions import FALSE, Call, Column, Expression, Literal
from cratepy.model.plan.relations import Filter, Item, PartitionColumn, Project, Relation, Scan, ScanColumn
from cratepy.model.plan.rollup_reads import IS_COUNTED, IS_KEPT, IS_STORED, build_placeholder
from cratepy.model.plan.walk import column_ids, conjunction, disjunction, substitute
from cratepy.plan_analysis.span_conditions import build_span_condition
from cratepy.sql.plan.rollups.definition import Rollup, StoredValue, canonical_key, cast_if_needed, cast_stored
from cratepy.sql.plan.rollups.widening import find_columns, find_quotient
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE
from cratepy.types.time_spans import complement

#: The columns that decide whether a row counts.
_COUNTED_BY: Final = (BUCKET_COLUMN, GENERATION_COLUMN, EXPIRED_COLUMN)


def build_counted_condition(view: TableDefinition) -> Expression:
    """Return the condition for the rows of a rollup's table that count. Its column ids index ``_COUNTED_BY``."""
    progress = view.rollup
    assert progress is not None
    types = {column.name: column.type for column in view.columns}
    bucket, generation, is_expired = (Column(index, name, types[name]) for index, name in enumerate(_COUNTED_BY))

    def compare(operator: str, value: int) -> Expression:
        return Call(operator, (generation, Literal(value, BIGINT)), BOOLEAN)

    conditions = [compare("op_<=", progress.generation)]
    for obsolete in progress.list_obsolete_rows(progress.aborted):
        reasons = [compare("op_>", obsolete.last_generation)]
        if obsolete.first_generation:
            reasons.append(compare("op_<", obsolete.first_generation))
        if obsolete.kind == "expired":
            reasons.append(Call("op_not", (is_expired,), BOOLEAN))
        elif obsolete.kind == "live" and progress.has_expired_rows:
            reasons.append(is_expired)
        if others := complement(obsolete.buckets):
            reasons.append(build_span_condition(bucket, others))
        conditions.append(disjunction(reasons))
    return conjunction(conditions)


class StoredRows:
    """One scan of a rollup's table. ``shown_name`` is what EXPLAIN and errors call the table."""

    def __init__(self, rollup: Rollup, shown_name: RelationName, new_id: Callable[[], int]) -> None:
        self._rollup, self._shown_name, self._new_id = rollup, shown_name, new_id
        self._columns: dict[str, ScanColumn] = {}

    def build(self, values: Sequence[StoredValue], names: Iterable[str], slot: int, *, with_expired: bool) -> Relation:
        """Return the values and named columns of current buckets and, ``with_expired``, of expired rows."""
        progress, bucket = self._rollup.progress, self._read_named(BUCKET_COLUMN)
        is_read: Expression = build_placeholder(IS_STORED, bucket, slot)
        if progress.has_expired_rows:
            is_expired = self._read_named(EXPIRED_COLUMN)
            is_read = conjunction([Call("op_not", (is_expired,), BOOLEAN), is_read])
            if with_expired:
                is_read = disjunction([conjunction([is_expired, build_placeholder(IS_KEPT, bucket, slot)]), is_read])
        items = tuple(Item(self._new_id(), value.label, self._read_value(value)) for value in values)
        items += tuple(Item(self._new_id(), name, self._read_named(name)) for name in names)
        expired = self._read_named(EXPIRED_COLUMN) if progress.has_expired_rows or progress.removed else FALSE
        counts = build_placeholder(IS_COUNTED, bucket, slot, self._read_named(GENERATION_COLUMN), expired)
        return self._build_scan(items, [is_read, counts])

    def build_expired(self, columns: Sequence[ScanColumn]) -> Relation:
        """Return some columns of all expired rows, also of those that the view no longer shows.

        Raise UnsupportedFeature for one of the view's own columns that is not computed from the group keys.
        """
        rollup, items = self._rollup, []
        outputs = {
            f"c{column.oid}": output for column, output in zip(rollup.table.columns, rollup.outputs, strict=False)
        }
        keys = {key.id: rollup.stored_keys[canonical_key(key.expression)] for key in rollup.groups.keys}
        for column in columns:
            if (output := outputs.get(column.source)) is None or column.name in rollup.filled_outputs:
                read = self._columns.setdefault(column.source, replace(column, id=self._new_id()))
                value: Expression = Column(read.id, read.name, read.type)
            elif column_ids(output) <= keys.keys():
                value = substitute(output, {key: self._read_value(keys[key]) for key in column_ids(output)})
            else:
                raise UnsupportedFeature(
                    f"Select expired buckets of '{rollup.table.name}' by their time and keys, not by '{column.name}'"
                )
            items.append(Item(column.id, column.name, cast_if_needed(value, column.type)))
        read_columns = dict(enumerate(map(self._read_named, _COUNTED_BY)))
        counts = substitute(build_counted_condition(rollup.table), read_columns)
        return self._build_scan(tuple(items), [self._read_named(EXPIRED_COLUMN), counts])

    def _build_scan(self, items: tuple[Item, ...], conditions: Sequence[Expression]) -> Relation:
        """Return the items of the rows that satisfy the conditions."""
        table = self._rollup.table
        scan = Scan(
            table_uuid=table.uuid,
            table=self._shown_name,
            columns=tuple(self._columns.values()),
            partition_columns=tuple(PartitionColumn(part.source, part.type) for part in partition_columns(table)),
        )
        return Project(Filter(scan, conjunction(conditions)), items)

    def _read_value(self, value: StoredValue) -> Expression:
        """Return a stored value. Rows from before a column of the base table was widened have it in another column.

        Raise TypeMismatch if no column has it.
        """
        if not value.stem:
            return self._rollup.apply_to_bucket(value.expression, self._read_named(BUCKET_COLUMN))
        wanted = value.expression.type
        found = [cast_stored(self._read(column, value.label), wanted) for column in find_columns(self._rollup, value)]
        if (quotient := find_quotient(self._rollup, value)) is not None:
            total, count = (self._read(column, value.label) for column in quotient)
            divisor = cast_if_needed(Call("nullif", (count, Literal(0, BIGINT)), BIGINT), DOUBLE)
            found.append(cast_if_needed(Call("op_/", (cast_if_needed(total, DOUBLE), divisor), DOUBLE), wanted))
        if not found and is_mean_refinement(value.expression):
            return Literal(None, wanted)  # An earlier version has made the table.
        if not found:
            raise TypeMismatch(
                f"Materialized view '{self._shown_name}' has not stored {value.label} as {wanted.name}. "
                "Use REFRESH MATERIALIZED VIEW"
            )
        return Call("coalesce", tuple(found), wanted) if len(found) > 1 else found[0]

    def _read_named(self, name: str) -> Column:
        column = self._rollup.table.column(name)
        assert column is not None
        return self._read(column, name)

    def _read(self, column: ColumnDefinition, label: str) -> Column:
        """Add a column to the scan, and return the reference to it."""
        if (source := f"c{column.oid}") not in self._columns:
            self._columns[source] = ScanColumn(self._new_id(), label, column.type, source)
        found = self._columns[source]
        return Column(found.id, found.name, found.type)
