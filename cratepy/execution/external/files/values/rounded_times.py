"""Rounds the times of files and Arrow batches to milliseconds, as INSERT does with PostgreSQL's compatibility.

Parsers cut further digits off. So they are given a layout with microseconds, and their results are rounded.
"""

from __future__ import annotations

import pyarrow as pa
from msgspec.structs import replace

from cratepy.execution.column_values import to_storage_array
from cratepy.execution.external.files.formats.parsed_block import ParsedBlock
from cratepy.execution.writes.rows.layout import TableLayout, make_layout
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.session_settings import COMPATIBILITY, POSTGRES
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import innermost, with_element, with_micros
from cratepy.types.input_casts import convert_column, convert_values
from cratepy.types.temporal import MILLIS


def choose_parsed_layout(layout: TableLayout, context: StatementContext) -> TableLayout:
    """Return the layout to parse with, in which each column that has to be rounded has microseconds."""
    if context.settings.get(COMPATIBILITY) != POSTGRES:
        return layout
    columns = tuple(
        column
        if column.is_inferred or innermost(column.type).has_micros
        else replace(column, type=with_micros(column.type))
        for column in layout.columns
    )
    return layout if columns == layout.columns else make_layout(replace(layout.definition, columns=columns))


def round_times(parsed: ParsedBlock, parsed_with: TableLayout, layout: TableLayout) -> None:
    """Round the columns that were parsed with microseconds, in place."""
    for index, name in enumerate(() if parsed_with is layout else parsed.targets):
        if (column := layout.find(name)) is None or (finer := parsed_with.column(name).type) == column.type:
            continue
        values = parsed.columns[index]
        if isinstance(values, pa.Array):
            array = to_storage_array(values, finer)
        else:
            array = convert_values(values, finer, parsed.errors, are_raw=False)
        rounded = with_element(finer, replace(innermost(finer), precision=MILLIS.digits))
        array = convert_column(convert_column(array, finer, rounded, parsed.errors), rounded, column.type, {})
        parsed.columns[index] = from_arrow(array, column.type) if name in parsed.absent else array
