"""Checks the size of every result of a function or a cast against the node's memory.

Row functions call this module through ``functions.size_prediction.with_size_check``, casts through
:func:`check_result`, and Arrow kernels and the engine's own functions through ``execution.engine.batch_sizes``. There
are two checks:

* One value may not be larger than :func:`value_bytes_max`. Its size is predicted before it is allocated.
* Many large values together, of one statement or of several, may not fill the node. :func:`reserve` compares the
  memory that the process really uses with ``memory.limit``, so no caller has to report when a value is freed.

Values below ``LARGE_VALUE_BYTES`` pass both checks with one comparison.
"""

from __future__ import annotations

import ctypes
import gc
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CircuitBreaking, StatementTooComplex
from cratepy.resources import machine
from cratepy.resources.work_budget import spend_work
from cratepy.types.value_sizes import parsed_input_bytes

#: Bytes of strings and lists that a function may produce from one batch. Above this, the batch is split.
KERNEL_BATCH_BYTES_MAX: Final = 256 * limits.MIB
#: On a small node the batch limit is the memory divided by this. The same applies to the constants of a statement.
KERNEL_BATCH_MEMORY_FRACTION: Final = 8
#: On a small node, the largest value is the memory divided by this.
VALUE_MEMORY_FRACTION: Final = 16
#: The share of the node's memory that large values may reserve together.
LARGE_VALUES_MEMORY_SHARE: Final = 0.9
#: The process's memory is measured again, in about 20 µs, after this many bytes were reserved for large values.
MEMORY_MEASURE_BYTES: Final = 16 * limits.MIB
#: Parsing takes up to a hundred times the input's size, so an input below memory / this fits in a fifth of the memory.
_UNCOUNTED_INPUT_FRACTION: Final = 512


class _NodeMemory:
    """The memory limit of the process, and the bytes that were reserved since its real use was last measured."""

    __slots__ = ("limit_bytes", "unmeasured_bytes")

    def __init__(self) -> None:
        self.limit_bytes = 0
        self.unmeasured_bytes = 0


#: Memory belongs to the process, not to a statement. A limit of 0 means that no node has set one.
NODE_MEMORY: Final = _NodeMemory()


def value_bytes_max() -> int:
    """Return the size of the largest value that a function may make."""
    return share_of_memory(VALUE_MEMORY_FRACTION, limits.VALUE_BYTES_MAX)


def batch_bytes_max() -> int:
    """Return the bytes that one function may make of one batch of rows."""
    return share_of_memory(KERNEL_BATCH_MEMORY_FRACTION, KERNEL_BATCH_BYTES_MAX)


def row_bytes_max() -> int:
    """Return the bytes that the computed constants of a statement may take together."""
    return share_of_memory(KERNEL_BATCH_MEMORY_FRACTION, limits.RESULT_ROW_BYTES_MAX)


def share_of_memory(fraction: int, bytes_max: int) -> int:
    """Return one ``fraction``-th of the node's memory, but at most ``bytes_max``."""
    return min(NODE_MEMORY.limit_bytes // fraction, bytes_max) if NODE_MEMORY.limit_bytes else bytes_max


def check_result(
    name: str, size: int, *, largest_argument: int = 0, work_bytes: int = 0, reserved_bytes: int = 0
) -> None:
    """Raise CircuitBreaking if a function may not use ``work_bytes`` to make a value of ``size`` bytes.

    A result that is no larger than ``largest_argument`` is exempt from the limit for one value, so that a stored value
    can be processed, but the node must still have the memory; see :func:`reserve`. Small results are not checked.
    ``reserved_bytes`` is the part of a growing result that an earlier call has covered.
    """
    if size + work_bytes < limits.LARGE_VALUE_BYTES:
        return
    if size > max(value_bytes_max(), largest_argument):
        raise CircuitBreaking(
            f"The result of {name} would take {size} bytes, more than the limit of {value_bytes_max()} bytes "
            "for one value"
        )
    reserve(name, size - reserved_bytes, work_bytes=work_bytes)


def reserve_for_parsing(name: str, text: bytes, separators: bytes) -> None:
    """Raise CircuitBreaking if the node lacks the memory to parse a long input whose values are split by
    ``separators``.

    A few compressed kilobytes can be a line of millions of values, and each value becomes a Python object.
    """
    # Counting the values of an input that is small compared with the node's memory would only slow bulk writes down.
    if len(text) >= max(limits.LARGE_BATCH_BYTES, NODE_MEMORY.limit_bytes // _UNCOUNTED_INPUT_FRACTION):
        reserve(name, 0, work_bytes=parsed_input_bytes(text, separators))


def reserve(name: str, size: int, *, work_bytes: int = 0) -> None:
    """Raise CircuitBreaking if the node lacks memory for results of ``size`` bytes plus ``work_bytes``.

    Nothing is held, so nothing has to be released. The node's memory use is measured only once the requests since the
    last measurement add up to ``MEMORY_MEASURE_BYTES``. The bytes are also announced as work, which raises
    NeedsWorkerThread if the event loop may not process that many.
    """
    spend_work(size + work_bytes)
    needed = limits.RESULT_COPIES * size + work_bytes
    # Threads may lose each other's additions. That only delays the next measurement a little.
    NODE_MEMORY.unmeasured_bytes += needed
    if not NODE_MEMORY.limit_bytes or NODE_MEMORY.unmeasured_bytes < MEMORY_MEASURE_BYTES:
        return
    NODE_MEMORY.unmeasured_bytes = 0
    _check_room(name, needed)


class Promise:
    """Memory that is about to be allocated where nothing checks it. It counts as used while this object lives.

    Creating one raises CircuitBreaking if the node lacks that memory.
    """

    def __init__(self, name: str, size_bytes: int) -> None:
        self.size_bytes = size_bytes
        if NODE_MEMORY.limit_bytes and size_bytes >= limits.LARGE_BATCH_BYTES:
            with _MEASURING:
                _check_room(name, size_bytes)
                _PROMISES.add(self)


@contextmanager
def promise_memory(name: str, size_bytes: int) -> Iterator[None]:
    """Hold a :class:`Promise` during the ``with`` block, which copies so many bytes in one step.

    With :func:`reserve`, five threads that each need 40 MB would all be granted the last free 50 MB.
    """
    promise = Promise(name, size_bytes)
    try:
        yield
    finally:
        promise.size_bytes = 0  # The traceback of an error may keep the object alive.


_PROMISES: Final[weakref.WeakSet[Promise]] = weakref.WeakSet()
#: Measuring lets other threads run. Without this lock, all of them would be granted the same free memory.
_MEASURING: Final = threading.RLock()


def _measure_use() -> int:
    return machine.private_memory_bytes() + sum(promise.size_bytes for promise in _PROMISES)


def _check_room(name: str, needed: int) -> None:
    """Raise CircuitBreaking unless the node has room for so many more bytes."""
    allowed = int(NODE_MEMORY.limit_bytes * LARGE_VALUES_MEMORY_SHARE)
    with _MEASURING:
        used = _measure_use()
    if needed <= allowed < used + needed:
        # The frames of an earlier error may still hold large values, and allocators keep what was freed.
        gc.collect()
        release_free_memory()
        with _MEASURING:
            used = _measure_use()
    if used + needed > allowed:
        raise _node_full_error(name, needed=needed, used=used, allowed=allowed)


def _node_full_error(name: str, *, needed: int, used: int, allowed: int) -> CircuitBreaking:
    error = CircuitBreaking(
        f"Allocating {needed} bytes for {name} failed: the node uses {used} bytes, and large values may fill it "
        f"up to the limit of {allowed} bytes (see the setting memory.limit)"
    )
    error.is_node_full = needed <= allowed
    return error


def release_free_memory() -> None:
    """Make Arrow's allocator and the C library give their free memory back to the system."""
    pa.default_memory_pool().release_unused()
    if trim := getattr(ctypes.CDLL(None), "malloc_trim", None):  # glibc's
        trim(ctypes.c_size_t(0))


def nested_too_deeply(name: str) -> StatementTooComplex:
    """Return the error for a value whose nesting has exhausted Python's stack."""
    return StatementTooComplex(f"A value is nested too deeply for {name}")
