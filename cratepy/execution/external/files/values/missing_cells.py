"""Reads the CSV cells that stand for no value, such as an empty one or ``n/a``, as NULL in COPY FROM.

Only a cell that its column would refuse becomes NULL, so an empty text or an enum's label ``none`` is kept.
"""

from __future__ import annotations

import pyarrow as pa

from cratepy.errors import CrateError
from cratepy.execution.external.files.formats.parsed_block import ParsedBlock
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.external.files.values.text_types import MISSING_WORDS
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import CHARACTER_KINDS, DataType
from cratepy.types.input_casts import convert_raw


def clear_missing_cells(parsed: ParsedBlock, layout: TableLayout, options: CopyOptions) -> None:
    """Replace such cells with NULL in place, unless the statement says itself how the file writes NULL."""
    if options.given & {"empty_string_as_null", "unquoted_empty_as_null", "null_string"}:
        return
    for index, name in enumerate(parsed.targets):
        column, values = layout.find(name), parsed.columns[index]
        if column is None or column.type.kind in CHARACTER_KINDS:
            continue
        cells = values if isinstance(values, pa.Array) else pa.array(values, pa.string())
        # The parser has converted this column already.
        if not pa.types.is_string(cells.type):
            continue
        is_word = pc.is_in(pc.ascii_lower(pc.utf8_trim_whitespace(cells)), pa.array(MISSING_WORDS, pa.string()))
        words = [word for word in pc.unique(cells.filter(is_word)).to_pylist() if _is_refused(word, column.type)]
        if words:
            parsed.columns[index] = pc.if_else(pc.is_in(cells, pa.array(words)), None, cells)
        # Warn of the first word that is not blank. The leading dot marks a subject that is not just a column name.
        if word := next(filter(str.strip, words), None):
            parsed.warnings[f".missing {name}"] = (
                f"`{word}` in column {name} is read as NULL; say null_string = '' if it is an error"
            )


def _is_refused(cell: str, data_type: DataType) -> bool:
    """Return True if the type accepts a cell neither as it is nor without the spaces around it."""
    for spelling in (cell, cell.strip()):
        try:
            convert_raw(spelling, data_type)
        except CrateError:
            continue
        return False
    return True
