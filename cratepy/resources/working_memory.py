"""Checks the memory of a function's temporary objects while it makes them.

That serves where the input's length does not predict them: a text of a megabyte may have one word, or 200,000.
"""

from __future__ import annotations

from typing import Final

from cratepy import limits
from cratepy.resources.memory import LEDGER
from cratepy.runtime.abandonment import end_if_abandoned

#: Objects of up to the node's memory divided by this are not worth measuring the process, which takes 20 µs.
_UNCHECKED_FRACTION: Final = 512
_UNCHECKED_BYTES_MAX: Final = 4 * limits.MIB


class WorkingMemory:
    """Counts the temporary objects of one call. Nothing is held, so nothing has to be released.

    Each time that they have doubled, the node must have room for twice as much again. That covers the next doubling,
    and the copies that making the result takes.
    """

    __slots__ = ("_bytes", "_checked_bytes", "_name")

    def __init__(self, name: str) -> None:
        self._name, self._bytes = name, 0
        self._checked_bytes = LEDGER.share(_UNCHECKED_FRACTION, _UNCHECKED_BYTES_MAX)

    def add(self, size: int) -> None:
        """Announce objects of so many bytes. Raises CircuitBreaking or Abandoned."""
        end_if_abandoned()
        self._bytes += size
        if self._bytes > self._checked_bytes:
            self._checked_bytes = 2 * self._bytes
            LEDGER.check_room(self._name, self._checked_bytes)
