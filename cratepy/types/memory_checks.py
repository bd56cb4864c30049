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

from typing import Final

from cratepy import limits
from cratepy.errors import CircuitBreaking, StatementTooComplex
from cratepy.resources.memory import LEDGER
from cratepy.resources.work_budget import spend_work
from cratepy.types.value_sizes import parsed_input_bytes

#: Bytes of strings and lists that a function may produce from one batch. Above this, the batch is split.
KERNEL_BATCH_BYTES_MAX: Final = 256 * limits.MIB
#: On a small node the batch limit is the memory divided by this. The same applies to the constants of a statement.
KERNEL_BATCH_MEMORY_FRACTION: Final = 8
#: On a small node, the largest value is the memory divided by this.
VALUE_MEMORY_FRACTION: Final = 16
#: The process's memory is measured again, in about 20 µs, after this many bytes were reserved for large values.
MEMORY_MEASURE_BYTES: Final = 16 * limits.MIB
#: Parsing takes up to a hundred times the input's size, so an input below memory / this fits in a fifth of the memory.
_UNCOUNTED_INPUT_FRACTION: Final = 512


#: The bytes that were reserved since the memory of the process was last measured.
_unmeasured_bytes = 0


def value_bytes_max() -> int:
    """Return the size of the largest value that a function may make."""
    return LEDGER.share(VALUE_MEMORY_FRACTION, limits.VALUE_BYTES_MAX)


def batch_bytes_max() -> int:
    """Return the bytes that one function may make of one batch of rows."""
    return LEDGER.share(KERNEL_BATCH_MEMORY_FRACTION, KERNEL_BATCH_BYTES_MAX)


def row_bytes_max() -> int:
    """Return the bytes that the computed constants of a statement may take together."""
    return LEDGER.share(KERNEL_BATCH_MEMORY_FRACTION, limits.RESULT_ROW_BYTES_MAX)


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
    if len(text) >= max(limits.LARGE_BATCH_BYTES, LEDGER.limit_bytes // _UNCOUNTED_INPUT_FRACTION):
        reserve(name, 0, work_bytes=parsed_input_bytes(text, separators))


def reserve(name: str, size: int, *, work_bytes: int = 0) -> None:
    """Raise CircuitBreaking if the node lacks memory for results of ``size`` bytes plus ``work_bytes``.

    Nothing is held, so nothing has to be released. The node's memory use is measured only once the requests since the
    last measurement add up to ``MEMORY_MEASURE_BYTES``. The bytes are also announced as work, which raises
    NeedsWorkerThread if the event loop may not process that many.
    """
    global _unmeasured_bytes
    spend_work(size + work_bytes)
    needed = limits.RESULT_COPIES * size + work_bytes
    # Threads may lose each other's additions. That only delays the next measurement a little.
    _unmeasured_bytes += needed
    if _unmeasured_bytes < MEMORY_MEASURE_BYTES:
        return
    _unmeasured_bytes = 0
    LEDGER.check_room(name, needed)


def nested_too_deeply(name: str) -> StatementTooComplex:
    """Return the error for a value whose nesting has exhausted Python's stack."""
    return StatementTooComplex(f"A value is nested too deeply for {name}")
