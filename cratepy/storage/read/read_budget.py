"""Counts the bytes of the values that a read by id makes, so that the read can end before it fills the memory."""

from __future__ import annotations

from typing import Any

from cratepy.storage.rows.cells import CellReader
from cratepy.types.data_types import DataType
from cratepy.types.value_sizes import has_variable_size, value_bytes


class BudgetSpent(Exception):
    """The values that have been read exceed their :class:`ReadBudget`."""


class ReadBudget:
    """The bytes that the values of variable size may still take in one read."""

    __slots__ = ("_left_bytes",)

    def __init__(self, size_bytes: int) -> None:
        self._left_bytes = size_bytes

    def spend(self, size_bytes: int) -> None:
        """Count values that have been read. Raises BudgetSpent."""
        self._left_bytes -= size_bytes
        if self._left_bytes < 0:
            raise BudgetSpent

    def meter(self, read: CellReader, data_type: DataType) -> CellReader:
        """Return a reader of the same values that raises BudgetSpent at the first one that does not fit."""

        def read_and_count(row: int) -> Any:
            value = read(row)
            self._left_bytes -= len(value) if type(value) is str else value_bytes(value)
            if self._left_bytes < 0:
                raise BudgetSpent
            return value

        return read_and_count if has_variable_size(data_type) else read
