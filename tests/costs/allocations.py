"""Measures allocated bytes, and gives a test a node with little memory."""

from __future__ import annotations

import contextlib
import tracemalloc
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from cratepy.errors import CrateError
from cratepy.resources import machine
from cratepy.resources.memory import LEDGER
from tests.named_limits import limits


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a call or the error that a client would get, and the most bytes that Python held meanwhile."""

    result: Any
    error: CrateError | None
    peak_bytes: int


def measure(compute: Callable[[], Any]) -> Outcome:
    """Call ``compute`` and trace its allocations. An exception that is no CrateError fails the test."""
    result, error = None, None
    tracemalloc.start()
    try:
        try:
            result = compute()
        except CrateError as raised:
            error = raised
        return Outcome(result, error, tracemalloc.get_traced_memory()[1])
    finally:
        tracemalloc.stop()


@contextlib.contextmanager
def small_node(memory_bytes: int) -> Iterator[None]:
    """Set the memory limit of the process. The memory in use is what :func:`measure` has traced, so runs repeat."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(LEDGER, "limit_bytes", memory_bytes)
        patch.setattr(limits, "MEMORY_MEASURE_BYTES", memory_bytes // 64)
        patch.setattr(machine, "private_memory_bytes", lambda: tracemalloc.get_traced_memory()[0])
        yield
