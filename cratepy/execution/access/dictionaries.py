"""One dictionary for a column over all blocks of a scan, so that something can be computed once for each value instead of each row."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.execution.access.block_rows import BlockRows, row_count
from cratepy.records import dataclass
from cratepy.storage.codes import Codes

#: A dictionary pays if the scan has so many rows for each value.
_ROWS_A_VALUE: Final = 8


@dataclass(frozen=True, slots=True)
class ScanDictionary:
    #: In flight, NULL among them. There may be values that no row has.
    values: pa.Array
    #: For each part the codes of its rows, and where in ``values`` the values of these codes are.
    codes: Sequence[Codes]
    places: Sequence[np.ndarray | slice]

    def looked_up(self, table: np.ndarray, part: int) -> np.ndarray:
        """``table`` has something for each of the values; this has it for each of the part's codes."""
        return table[self.places[part]]


def scan_dictionary(parts: Sequence[BlockRows], source: str, *, is_forced: bool = False) -> ScanDictionary | None:
    """None if there are too many values. Of a block that has no codes, a small new one say, each row counts as a value."""
    room = limits.DICTIONARY_VALUES_MAX
    if not is_forced:
        room = min(room, row_count(parts) // _ROWS_A_VALUE)
    all_codes: list[Codes] = []
    listed: list[int] = []
    for part in parts:
        codes = part.codes(source)
        listed.append(part.row_count if codes is None else 0 if codes.dictionary is None else codes.count)
        if (room := room - listed[-1]) < 0:
            return None
        all_codes.append(codes or _each_row(part.column(source)))
    frames = [codes for codes in all_codes if codes.dictionary is None]
    least = min((codes.base for codes in frames), default=0)
    span = max((codes.base + codes.count for codes in frames), default=0) - least
    if span > room:
        return None
    kind = all_codes[0].type
    values = [Codes(np.arange(span), span, kind, base=least).decoded()] if frames else []
    numbers: np.ndarray = np.empty(0, np.int32)
    if dictionaries := [codes.dictionary for codes in all_codes if codes.dictionary is not None]:
        distinct, numbers = distinct_values(pa.concat_arrays(dictionaries))
        values, numbers = [*values, distinct], numbers + span
    ends = np.cumsum(listed).tolist()
    places = [
        slice(codes.base - least, codes.base - least + codes.count)
        if codes.dictionary is None
        else numbers[end - codes.count : end]
        for codes, end in zip(all_codes, ends, strict=True)
    ]
    return ScanDictionary(pa.concat_arrays(values), all_codes, places)


def distinct_values(values: pa.Array) -> tuple[pa.Array, np.ndarray]:
    """Each value once, NULL too, and for each of the given ones where it is there. Floats are the same if their bits are."""
    kind = values.type
    plain = values.cast(pa.large_string()) if kind == pa.string_view() else values
    if pa.types.is_floating(kind):
        plain = values.view(pa.int64() if kind == pa.float64() else pa.int32())
    encoded = plain.dictionary_encode(null_encoding="encode")
    distinct = encoded.dictionary.view(kind) if pa.types.is_floating(kind) else encoded.dictionary.cast(kind)
    return distinct, encoded.indices.to_numpy()


def _each_row(column: pa.Array) -> Codes:
    return Codes(np.arange(len(column), dtype=np.uint32), len(column), column.type, column)
