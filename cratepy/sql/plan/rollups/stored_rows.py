"""Builds the relation that reads the rows which count from a rollup's table."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from cratepy.errors import TypeMismatch
from cratepy.functions.span_conditions import build_span_condition
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.rollups import BUCKET_COLUMN, EXPIRED_COLUMN, GENERATION_COLUMN, ObsoleteRows
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.cluster.partitions import partition_columns
from cratepy.model.plan.expressions import Call, Column, Expression, Literal
from cratepy.model.plan.relations import Filter, Item, PartitionColumn, Project, Relation, Scan, ScanColumn
from cratepy.model.plan.rollup_reads import IS_STORED, build_placeholder
from cratepy.model.plan.walk import conjunction, disjunction
from cratepy.sql.plan.rollups.definition import Rollup, StoredValue, cast_if_needed
from cratepy.sql.plan.rollups.widening import find_columns, find_quotient
from cratepy.types.data_types import BIGINT, BOOLEAN, DOUBLE
from cratepy.types.time_spans import complement


class StoredRows:
    """One scan of a rollup's table. ``shown_name`` is what EXPLAIN and errors call the table."""

    def __init__(self, rollup: Rollup, shown_name: RelationName, new_id: Callable[[], int]) -> None:
        self._rollup, self._shown_name, self._new_id = rollup, shown_name, new_id
        self._columns: dict[str, ScanColumn] = {}

    def build(self, values: Sequence[StoredValue], slot: int, *, with_expired: bool) -> Relation:
        """Return the values of the current buckets' rows and, ``with_expired``, of all expired rows."""
        table, progress = self._rollup.table, self._rollup.progress
        is_current: Expression = build_placeholder(IS_STORED, self._read_named(BUCKET_COLUMN), slot)
        if with_expired and progress.has_expired_rows:
            is_current = disjunction([self._read_named(EXPIRED_COLUMN), is_current])
        elif progress.has_expired_rows:
            is_current = conjunction([Call("op_not", (self._read_named(EXPIRED_COLUMN),), BOOLEAN), is_current])
        conditions = [
            is_current,
            self._compare_generation("op_<=", progress.generation),
            *map(self._exclude, progress.list_obsolete_rows(progress.aborted)),
        ]
        items = tuple(Item(self._new_id(), value.label, self._read_value(value)) for value in values)
        scan = Scan(
            table_uuid=table.uuid,
            table=self._shown_name,
            columns=tuple(self._columns.values()),
            partition_columns=tuple(PartitionColumn(part.source, part.type) for part in partition_columns(table)),
        )
        return Project(Filter(scan, conjunction(conditions)), items)

    def _exclude(self, obsolete: ObsoleteRows) -> Expression:
        """Return the condition that a row is not among the obsolete rows."""
        reasons = [self._compare_generation("op_>", obsolete.last_generation)]
        if obsolete.first_generation:
            reasons.append(self._compare_generation("op_<", obsolete.first_generation))
        if obsolete.spares_expired and self._rollup.progress.has_expired_rows:
            reasons.append(self._read_named(EXPIRED_COLUMN))
        return disjunction(
            [*reasons, build_span_condition(self._read_named(BUCKET_COLUMN), complement(obsolete.buckets))]
        )

    def _compare_generation(self, operator: str, generation: int) -> Expression:
        return Call(operator, (self._read_named(GENERATION_COLUMN), Literal(generation, BIGINT)), BOOLEAN)

    def _read_value(self, value: StoredValue) -> Expression:
        """Return a stored value. Rows from before a column of the base table was widened have it in another column.

        Raise TypeMismatch if no column has it.
        """
        if not value.stem:
            return self._rollup.apply_to_bucket(value.expression, self._read_named(BUCKET_COLUMN))
        wanted = value.expression.type
        found = [
            cast_if_needed(self._read(column, value.label), wanted) for column in find_columns(self._rollup, value)
        ]
        if (quotient := find_quotient(self._rollup, value)) is not None:
            total, count = (self._read(column, value.label) for column in quotient)
            divisor = cast_if_needed(Call("nullif", (count, Literal(0, BIGINT)), BIGINT), DOUBLE)
            found.append(cast_if_needed(Call("op_/", (cast_if_needed(total, DOUBLE), divisor), DOUBLE), wanted))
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
        if column.name not in self._columns:
            self._columns[column.name] = ScanColumn(self._new_id(), label, column.type, f"c{column.oid}")
        found = self._columns[column.name]
        return Column(found.id, found.name, found.type)
