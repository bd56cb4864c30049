"""Computes the values that ADD COLUMN gives to all existing rows, and tests them against the new constraints."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from cratepy.errors import CheckViolation, CrateError, NotNullViolation
from cratepy.execution.column_values import column_of_values, evaluate_constants
from cratepy.execution.writes.rows.layout import make_layout
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.execution.writes.rows.steps import check_columns
from cratepy.functions.evaluate import evaluate_expression
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import AddColumnsPlan, StatementContext
from cratepy.storage.rows.missing_values import encode_missing_value
from cratepy.support.records import dataclass
from cratepy.types.arrow import from_arrow


@dataclass(frozen=True, slots=True, kw_only=True)
class AddedValues:
    """The values of new columns for existing rows, and the reasons why the table must not have any."""

    #: The encoded values that are not NULL, by the name of the column.
    missing_values: dict[str, bytes]
    #: The error for a table that has rows, or None if the values are valid.
    error: CrateError | None
    #: The NOT NULL columns that the values leave NULL, and the CHECK constraints that they violate, by name.
    null_columns: tuple[str, ...]
    failed_checks: tuple[str, ...]


def compute_added_values(plan: AddColumnsPlan, context: StatementContext) -> AddedValues:
    """Evaluate each default once. Call on a worker thread, because a constraint may call a user's function."""
    columns = {column.oid: column for column in plan.columns}
    encoded: dict[str, bytes] = {}
    values: dict[int, Any] = {}
    errors: list[CrateError] = []
    null_columns, failed_checks = [], []
    for item in plan.conversion.new_values:
        column = columns[item.id]
        try:
            block = _store_value(plan.table, column, item.expression, context)
        except CrateError as error:
            errors.append(error)
            values[column.oid] = None
            continue
        (values[column.oid],) = from_arrow(stored := block.columns[column.oid], column.type)
        if not stored.null_count:
            encoded[column.name] = encode_missing_value(stored)
        elif not column.is_nullable:
            null_columns.append(column.name)
            errors.append(null_values_error(plan.table, column.name))
    for check in plan.conversion.checks:
        try:
            if evaluate_expression(check.expression, values, context) is False:
                failed_checks.append(check.name)
                errors.append(violated_check_error(plan.table, check.name))
        except CrateError as error:
            errors.append(error)
    return AddedValues(
        missing_values=encoded,
        error=next(iter(errors), None),
        null_columns=tuple(null_columns),
        failed_checks=tuple(failed_checks),
    )


def _store_value(
    table: RelationName, column: ColumnDefinition, value: Expression, context: StatementContext
) -> RowBlock:
    """Return a block whose only row has the value as an INSERT would store it. Raises CrateError if it does not fit."""
    layout = make_layout(TableDefinition(name=table, uuid="", oid=0, columns=(replace(column, is_nullable=True),)))
    block = RowBlock(layout, 1, {column.oid: column_of_values(evaluate_constants((value,), context), column.type)})
    check_columns(block)
    if block.errors:
        raise block.errors[0]
    return block


def null_values_error(table: RelationName, column: str) -> NotNullViolation:
    """Return PostgreSQL's error for existing rows that violate a new NOT NULL constraint."""
    return NotNullViolation(f'column "{column}" of relation "{table}" contains null values')


def violated_check_error(table: RelationName, name: str) -> CheckViolation:
    """Return PostgreSQL's error for existing rows that violate a new CHECK constraint."""
    return CheckViolation(f'check constraint "{name}" of relation "{table}" is violated by some row')
