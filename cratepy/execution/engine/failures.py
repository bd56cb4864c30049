"""Translates DataFusion's and Arrow's error messages into our own errors. Their wording never reaches a client.

Kernels raise CrateErrors, but those lose their class on the way through the engine, so a kernel's error is recorded
beforehand and takes precedence. An unrecognized error is a bug: it is logged in full and reported as an internal error.
"""

from __future__ import annotations

import logging
import re
from typing import Final

from cratepy.errors import (
    BadCopyFileFormat,
    CardinalityViolation,
    CircuitBreaking,
    CrateError,
    InternalError,
    JobKilled,
    RowDivisionByZero,
    RowOverflow,
    SQLParseError,
    StatementTooComplex,
)
from cratepy.execution.engine.batch_sizes import BatchTooLarge
from cratepy.types.memory_checks import batch_bytes_max

_log = logging.getLogger(__name__)

_PATTERNS: Final[tuple[tuple[re.Pattern[str], type[CrateError], str], ...]] = (
    (re.compile("Divide by zero"), RowDivisionByZero, "/ by zero"),
    # A division does not name its type, but these operands overflow only in 32 bits.
    (
        re.compile(r"to type Int32|Int32Array overflow|Overflow happened on: -2147483648 / -1\b"),
        RowOverflow,
        "integer overflow",
    ),
    (
        re.compile("Arithmetic ?[oO]verflow|Overflow happened|out of range Int64|Timestamp out of range|to type Int64"),
        RowOverflow,
        "long overflow",
    ),
    (
        re.compile("too large to store in a Decimal|is too small to store|Decimal.*overflow", re.I),
        RowOverflow,
        "numeric overflow",
    ),
    (re.compile("[oO]verflow"), RowOverflow, "long overflow"),
    (re.compile("negative (substring length|count)"), SQLParseError, "negative substring length not allowed"),
    (
        re.compile("RecursionError|maximum recursion depth|Recursion level in Arrow|Max recursion depth"),
        StatementTooComplex,
        "A value or its type is nested too deeply for the engine",
    ),
    (re.compile("more than one row"), CardinalityViolation, "Subquery returned more than 1 row when it shouldn't."),
)
_EXHAUSTED: Final = re.compile(
    "Resources exhausted|Failed to allocate|Memory Exhausted|MemoryError|malloc of size", re.I
)
#: The strings of one engine batch must total less than 2 GB.
_BATCH_TOO_LARGE: Final = re.compile(f"{BatchTooLarge.__name__}|[oO]ffset ?[oO]verflow")


_FILE_ERROR: Final = re.compile("Parquet|Object ?Store")


class FilesNotDecoded(BadCopyFileFormat):
    """The engine could not read its Parquet files.

    It does not say which file or where, so the read is retried with our own reader.
    """


def is_out_of_memory(error: BaseException) -> bool:
    """Return True if the error means that the engine ran out of memory."""
    return isinstance(error, MemoryError) or _EXHAUSTED.search(str(error)) is not None


class GroupsExhausted(Exception):
    """An aggregation's groups did not fit in the memory pool, and no row has been output.

    Raised only if the caller asked for it.
    """


def is_aggregation_out_of_memory(error: BaseException) -> bool:
    """Return True if the engine probably ran out of memory in an aggregation.

    The message names the operator that allocated last, which may be the one that passes groups to another thread.
    """
    return is_out_of_memory(error) and re.search("Join|Sort|TopK|Window", str(error)) is None


def is_batch_too_large(error: BaseException) -> bool:
    """Return True if the error means that a function's result for one batch was too large."""
    return isinstance(error, BatchTooLarge) or _BATCH_TOO_LARGE.search(str(error)) is not None


def translate_error(
    error: BaseException, *, kernel_error: CrateError | None, job_id: str, memory_bytes: int
) -> CrateError:
    """Convert an exception from the engine into the error for the client.

    ``kernel_error`` is the error that a kernel raised, if any.
    """
    if kernel_error is not None:
        return kernel_error.copy()  # Once raised, it would hold the engine, whose cycles no collector can see.
    if isinstance(error, CrateError):
        return error
    text = str(error)
    if is_batch_too_large(error):
        return CircuitBreaking(
            f"Allocating memory for job {job_id} failed: a function makes more than the limit of "
            f"{batch_bytes_max()} bytes of a few rows, or more than the node has left of memory.limit"
        )
    if is_out_of_memory(error):
        _log.info("job %s: %s", job_id, text)
        return out_of_memory_error(job_id, memory_bytes)
    if _FILE_ERROR.search(text):
        return FilesNotDecoded("a Parquet file is damaged, or has changed while it was read")
    for pattern, kind, message in _PATTERNS:
        if pattern.search(text):
            return kind(message)
    _log.error("job %s: the engine failed: %s", job_id, text, exc_info=error)
    return InternalError(f"internal error in job {job_id}")


def killed_error(job_id: str) -> JobKilled:
    return JobKilled(f"Job killed. statement of job {job_id} was stopped")


def out_of_memory_error(job_id: str, memory_bytes: int) -> CircuitBreaking:
    """Return the error for a statement that exceeded its memory limit."""
    return CircuitBreaking(
        f"Allocating memory for job {job_id} failed: the statement needs more than the limit of {memory_bytes} bytes "
        "(engine memory: see the settings memory.limit and memory.operation_limit)"
    )
