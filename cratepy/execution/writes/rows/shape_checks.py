"""Warns of doubtful shapes in a write, and refuses those on which the functions of older nodes would fail.

A *shape* is a GeoJSON value, and its *heights* are the third coordinates of its points, which older nodes do not know.
``block.protocol_level`` is the level that all nodes support. The block collects the warnings of a batch, and its errors
by row.
"""

from __future__ import annotations

from typing import Any

import msgspec
import pyarrow as pa

from cratepy.errors import upgrade_needed
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.functions.scalar.geo.shape_warnings import list_shape_warnings
from cratepy.protocols.node.capabilities import Capability
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import GEO_SHAPE, DataType, innermost
from cratepy.types.parsing import Unparsable
from cratepy.types.shapes import has_heights, validate_shape


def check_shapes(block: RowBlock, array: pa.Array, data_type: DataType) -> None:
    """Record the warnings and errors for a column of any type in the block."""
    if data_type == GEO_SHAPE:
        for text in filter(None, array.to_pylist()):  # Decoding all at once would keep the garbage collector busy.
            block.warnings.update(dict.fromkeys(list_shape_warnings(msgspec.json.decode(text))))
    if block.protocol_level < Capability.SHAPE_HEIGHTS and _holds_shapes(data_type):
        for row, value in enumerate(from_arrow(array, data_type)):
            if _holds_heights(value, data_type):
                block.errors.setdefault(row, upgrade_needed("A shape with heights"))


def _holds_shapes(data_type: DataType) -> bool:
    element = innermost(data_type)
    return element == GEO_SHAPE or any(_holds_shapes(field.type) for field in element.fields)


def _holds_heights(value: Any, data_type: DataType) -> bool:
    if isinstance(value, list) and data_type.element is not None:
        return any(_holds_heights(item, data_type.element) for item in value)
    if not isinstance(value, dict):
        return False
    if data_type != GEO_SHAPE:
        return any(_holds_heights(value.get(field.name), field.type) for field in data_type.fields)
    try:
        return has_heights(validate_shape(value))
    except Unparsable:
        return False  # An object may keep a value that does not have the type of its key.
