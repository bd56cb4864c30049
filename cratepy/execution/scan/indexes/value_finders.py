"""Tests the comparisons that a search combines with its terms, once for each value of a block's dictionary."""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.functions.analysis.field_comparisons import COMPARE_FIELD, ORDERS, compare_fields
from cratepy.functions.kernel_utils import to_mask, to_numbers
from cratepy.model.plan.expressions import Call, Literal
from cratepy.storage.buffer.buffered_segment import SearchableSegment
from cratepy.storage.read.field_lookups import lacks_field_value
from cratepy.storage.read.scanning import LiveBlock
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.word_filters import ALL_SLICES

_COMPARISONS: Final = {"op_=": operator.eq} | {f"op_{symbol}": holds for symbol, holds in ORDERS.items()}


class ValueFinder:
    """Has the methods of a ``TermFinder`` for a test of values, which NULL never passes."""

    def __init__(self, test: Callable[[pa.Array], np.ndarray], equal_to: str | None = None) -> None:
        self._test, self._equal_to = test, equal_to

    def find_slices(self, _live: SearchableSegment, _index: int, _source: str, _layout: Layout) -> int:
        """Return all slices of a block, because its filter knows only words."""
        return ALL_SLICES

    def find_rows(self, block: LiveBlock, source: str, among: np.ndarray, *, uses_filters: bool) -> np.ndarray:
        """Return a mask of those of some stored rows, which are live, whose value in a column passes."""
        found = np.zeros_like(among)
        if uses_filters and self._equal_to is not None and lacks_field_value(block, source, self._equal_to):
            return found
        if (chunk := block.chunk_metadata(source)) is not None and chunk.null_count == len(among):
            return found
        rows = np.flatnonzero(among)
        positions = None if len(rows) == block.row_count else block.live_positions(rows)
        if (codes := block.codes(source)) is None or codes.count > len(rows):
            found[rows] = self._test(block.column(source, positions))
        else:
            passes = self._test(codes.with_numbers(np.arange(codes.count)).decode())
            found[rows] = passes.take(codes.numbers if positions is None else codes.numbers[positions])
        return found


def make_value_finder(call: Call) -> ValueFinder | None:
    """Return the finder for a call that compares a field, or a column of integers, with a constant."""
    match call.arguments:
        case _, Literal(value=str(symbol)), Literal(value=str(operand)) if call.function == COMPARE_FIELD:
            return ValueFinder(lambda texts: compare_fields(texts, symbol, operand), operand if symbol == "=" else None)
        case column, Literal(value=int(number)) if column.type.is_integer and call.function in _COMPARISONS:
            holds = _COMPARISONS[call.function]
            return ValueFinder(lambda values: holds(to_numbers(values), number) & to_mask(values.is_valid()))
    return None
