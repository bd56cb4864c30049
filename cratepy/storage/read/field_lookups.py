"""Rules out a value of ``field_text`` in a block without reading the key's chunks.

Their bounds and filters of values know the values of the key's own type, and the shapes have all others. That serves
the tables and the earlier segments that have no filters of words.
"""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa

from cratepy.functions.analysis.field_comparisons import INTEGER, compare_fields, list_spellings
from cratepy.functions.analysis.field_texts import INNER_SEPARATOR, SEPARATOR
from cratepy.storage.chunks.statistics import BlockStatistics, may_match
from cratepy.storage.operations import ColumnRange
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.object_keys import list_field_chunks, list_shape_values
from cratepy.storage.segment.stored_blocks import SegmentDamaged, StoredBlock


def lacks_field_value(block: LiveBlock, source: str, value: str) -> bool:
    """Return True if a source is the text of a field, and none of its values in a block can equal this one."""
    stored, field = block.stored, block.layout.subcolumns.get(source)
    if field is None or not field.is_field or not isinstance(stored, StoredBlock):
        return False
    if SEPARATOR in value or INNER_SEPARATOR in value or not (names := list_field_chunks(stored, field)):
        return False
    try:
        if any(_may_have(block, stored, name, list_spellings(value)) for name in names):
            return False
        return not compare_fields(list_shape_values(stored, field), "=", value).any()
    except SegmentDamaged as error:
        raise block.fail_as_corrupt(error) from error


def _may_have(block: LiveBlock, stored: StoredBlock, name: str, texts: Sequence[str]) -> bool:
    """Return False if the bounds or the filter of a chunk show that none of its values has one of some texts."""
    kind, chunk, filters = stored.schema.field(name).type, stored.chunk_metadata(name), block.live.segment.filters
    if chunk is None or kind not in (pa.string(), pa.int64()):
        return True
    values: Sequence[str | int] = texts if kind == pa.string() else list(map(int, filter(INTEGER.fullmatch, texts)))
    bounds = BlockStatistics(chunk.minimum, chunk.maximum, chunk.null_count, stored.row_count)
    ranges = (ColumnRange(source=name, minimum=value, maximum=value, values=frozenset({value})) for value in values)
    return any(
        may_match(bounds, wanted) and (filters is None or filters.narrow([block.index], wanted, block.layout))
        for wanted in ranges
    )
