"""Builds one dictionary for a column across all blocks of a scan, so that an expression can be evaluated once per
distinct value instead of once per row.

For example, blocks with the dictionaries ['a', 'b'] and ['b', 'c'] give the values ['a', 'b', 'c']. ``remap`` turns the
three results of a condition into the two that a block's codes refer to.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.execution.batches import distinct_values
from cratepy.execution.scan.block_rows import BlockRows, row_count
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.access_paths import is_forced
from cratepy.storage.chunks.dictionary_codes import Codes
from cratepy.support.records import dataclass

#: Dictionary entries, over all blocks of a column, up to which a condition or key is computed per entry instead of per
#: row.
DICTIONARY_VALUES_MAX: Final = 500_000
#: A dictionary is worthwhile if the scan has at least this many rows per value.
_ROWS_PER_VALUE_MIN: Final = 8
#: Even a forced dictionary has only this many more numbers than the scan has rows. Two times can be millions apart.
_UNUSED_NUMBERS_MAX: Final = 4_096


@dataclass(frozen=True, slots=True)
class ScanDictionary:
    """The values of one column across the blocks of a scan, and how each block's codes map to them."""

    #: The values in execution representation, including NULL. Some may not occur in any row.
    values: pa.Array
    #: For each block: the codes of its rows, and the indexes in ``values`` that those codes stand for.
    codes: Sequence[Codes]
    value_indexes: Sequence[np.ndarray | slice]

    def remap(self, table: np.ndarray, block_index: int) -> np.ndarray:
        """Convert an array indexed by the scan's dictionary into one indexed by the codes of one block."""
        return table[self.value_indexes[block_index]]


def build_scan_dictionary(blocks: Sequence[BlockRows], source: str, context: StatementContext) -> ScanDictionary | None:
    """Merge the blocks' dictionaries of a column into one. Return None if there are too many values.

    In a block that has no codes, such as a small new one, each row counts as a value.
    """
    values_left = DICTIONARY_VALUES_MAX
    if not is_forced(context):
        values_left = min(values_left, row_count(blocks) // _ROWS_PER_VALUE_MIN)
    all_codes: list[Codes] = []
    entry_counts: list[int] = []
    for block in blocks:
        codes = block.codes(source)
        entry_counts.append(block.row_count if codes is None else 0 if codes.dictionary is None else codes.count)
        if (values_left := values_left - entry_counts[-1]) < 0:
            return None
        all_codes.append(codes or _identity_codes(block.column(source)))
    # Codes without a dictionary are offsets from a base (frame of reference). One range of numbers covers all such
    # blocks. It comes first among the values, followed by the distinct entries of the dictionaries.
    frames = [codes for codes in all_codes if codes.dictionary is None]
    least = min((codes.base for codes in frames), default=0)
    span = max((codes.base + codes.count for codes in frames), default=0) - least
    if span > min(values_left, row_count(blocks) + _UNUSED_NUMBERS_MAX):
        return None
    kind = all_codes[0].type
    values = [Codes(np.arange(span), span, kind, base=least).decode()] if frames else []
    numbers: np.ndarray = np.empty(0, np.int32)
    if dictionaries := [codes.dictionary for codes in all_codes if codes.dictionary is not None]:
        distinct, numbers = distinct_values(pa.concat_arrays(dictionaries))
        values, numbers = [*values, distinct], numbers + span
    ends = np.cumsum(entry_counts).tolist()
    value_indexes = [
        slice(codes.base - least, codes.base - least + codes.count)
        if codes.dictionary is None
        else numbers[end - codes.count : end]
        for codes, end in zip(all_codes, ends, strict=True)
    ]
    return ScanDictionary(pa.concat_arrays(values), all_codes, value_indexes)


def _identity_codes(column: pa.Array) -> Codes:
    """Dictionary-encode a column trivially, with a separate code for every row."""
    return Codes(np.arange(len(column), dtype=np.uint32), len(column), column.type, column)
