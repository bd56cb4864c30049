"""Builds kernels: Python functions over Arrow arrays that are registered as DataFusion UDFs for one fragment.

A kernel wraps a row function over SQL values, or an Arrow function. An error that it raises is recorded in the
fragment's :class:`FragmentStatus`, because the engine keeps only an exception's text. Kernels also check whether the
job was cancelled, which is one of the mechanisms that stop a running fragment.
"""

from __future__ import annotations

import decimal
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import CrateError, RowOverflow, SQLParseError
from cratepy.execution.engine.batch_sizes import BatchTooLarge, with_batch_check
from cratepy.execution.engine.partitioning import take
from cratepy.functions.kernel_utils import PartialResult, is_repeated, to_numbers, value_codes
from cratepy.limits import MIB
from cratepy.model.catalog.catalog_objects import UserFunction
from cratepy.runtime.abandonment import IS_ABANDONED, Abandoned
from cratepy.runtime.loop_priority import give_way
from cratepy.storage.cold.reader import PROFILED_FETCHES
from cratepy.types.arrow import arrow_type, from_arrow, is_text, to_arrow
from cratepy.types.data_types import DataType, TypeKind, decimal_digits, innermost
from cratepy.types.memory_checks import batch_bytes_max
from cratepy.types.value_sizes import value_bytes

if TYPE_CHECKING:
    from datafusion import ScalarUDF

_REPEATING_ROWS_MIN: Final = 256
_SAMPLED_ROWS: Final = 1_024
#: A row function lets the event loop go first once in this many rows.
_ROWS_PER_TURN: Final = 8
#: A row function converts about this much of its results at once, because that cannot be stopped and holds the GIL.
_CONVERTED_BYTES: Final = 8 * MIB
_ROUNDING: Final = decimal.Context(prec=76, rounding=decimal.ROUND_HALF_UP)


class FragmentStatus:
    """The state shared between a running fragment's kernels and its owner: the first error, and whether to stop."""

    __slots__ = (
        "_fetches",
        "_is_abandoned",
        "_stop",
        "batch_rows",
        "error",
        "holds_rows",
        "may_hold_rows",
        "result_bytes",
        "rows_in_python",
    )

    def __init__(self, is_abandoned: Callable[[], bool] = lambda: False) -> None:
        """``is_abandoned`` stops the fragment too, for an owner that cannot call ``stop`` while it waits."""
        self._is_abandoned = is_abandoned
        self.error: CrateError | None = None
        self._stop = threading.Event()
        #: Where EXPLAIN ANALYZE counts requests to repositories. The engine's threads do not inherit that.
        self._fetches = PROFILED_FETCHES.get()
        #: The number of rows per batch in the current attempt to run the fragment.
        self.batch_rows = 0
        #: Whether the current attempt has batched windows or listed groups, and whether the next may choose them.
        self.holds_rows, self.may_hold_rows = False, True
        #: The size of the batches that the fragment has returned, if it streams a wide result. Otherwise None.
        self.result_bytes: int | None = None
        #: The number of rows evaluated one by one in Python, by function name.
        self.rows_in_python: Counter[str] = Counter()

    @property
    def is_stopped(self) -> bool:
        return self._stop.is_set() or self._is_abandoned()

    def stop(self) -> None:
        """Ask the fragment to stop, without waiting for it. ``call_checked`` and ``wait`` then raise Stopped."""
        self._stop.set()

    def call_checked(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function on behalf of the engine, recording the first CrateError it raises.

        Raise Stopped if the fragment was stopped.
        """
        if self.is_stopped:
            raise Stopped
        token = None if self._fetches is None else PROFILED_FETCHES.set(self._fetches)
        stop_token = IS_ABANDONED.set(lambda: self.is_stopped)
        try:
            return function(*arguments)
        except Abandoned:
            raise Stopped from None
        except CrateError as error:
            if self.error is None:
                self.error = error.copy()  # The frames of the original refer back to this status.
            raise
        finally:
            IS_ABANDONED.reset(stop_token)
            if token is not None:
                PROFILED_FETCHES.reset(token)

    def wait(self, seconds: float) -> None:
        """Sleep on a worker thread. Raise Stopped as soon as the fragment is stopped."""
        if self._stop.wait(seconds) or self._is_abandoned():
            raise Stopped


class Stopped(Exception):
    """Raised inside the engine to end a fragment that was cancelled."""


def collect_within_limit(values: Iterable[Any], data_type: DataType) -> list[Any]:
    """Collect a batch's values into a list.

    For arrays and strings, raise BatchTooLarge as soon as their total size exceeds the limit.
    """
    if data_type.kind != TypeKind.ARRAY and not is_text(data_type):
        return list(values)
    found: list[Any] = []
    taken, taken_max = 0, batch_bytes_max()
    for value in values:
        found.append(value)
        taken += value_bytes(value)
        if taken > taken_max:
            raise BatchTooLarge(f"{taken} bytes in {len(found)} rows")
    return found


def encode_values(values: list[Any], data_type: DataType, *, at_rest: bool = False) -> Any:
    """Convert SQL values to an Arrow array of the type, in execution form or, with ``at_rest``, storage form.

    Numerics are rounded to the type's scale. Raise RowOverflow if a value does not fit, or SQLParseError if that
    happens because the type is undefined.
    """
    held = [_round_to_scale(value, data_type) for value in values] if _has_numeric(data_type) else values
    try:
        return to_arrow(held, data_type, for_storage=at_rest)
    except (pa.ArrowInvalid, OverflowError) as error:
        if innermost(data_type).kind == TypeKind.UNDEFINED:
            raise SQLParseError(
                "Cannot determine the type of an argument with values of mixed types; cast it"
            ) from error
        raise RowOverflow(f"value out of range of type {data_type.name}") from error


def _has_numeric(data_type: DataType) -> bool:
    """Return True if the type is NUMERIC or an array of NUMERIC at any depth."""
    return data_type.kind == TypeKind.NUMERIC or (
        data_type.kind == TypeKind.ARRAY and data_type.element is not None and _has_numeric(data_type.element)
    )


def _round_to_scale(value: Any, data_type: DataType) -> Any:
    """Round a numeric, or each one in an array, to the scale of the type, and return it as a decimal string.

    NULL, and a value of a type without fixed digits, are returned unchanged.
    """
    if value is None:
        return None
    if data_type.kind == TypeKind.ARRAY:
        assert data_type.element is not None
        return [_round_to_scale(item, data_type.element) for item in value]
    digits = decimal_digits(data_type)
    if digits is None:
        return value
    scale = digits[1]
    number = decimal.Decimal(value)
    exponent = number.as_tuple().exponent
    if isinstance(exponent, int) and -exponent > scale:
        number = number.quantize(decimal.Decimal(1).scaleb(-scale), context=_ROUNDING)
    return format(number, "f")


def row_kernel(
    name: str,
    compute: Callable[..., Any],
    arguments: Sequence[DataType],
    result: DataType,
    status: FragmentStatus,
    *,
    takes_null: bool,
) -> Callable[..., Any]:
    """Turn a row function into a kernel over Arrow arrays.

    Unless ``takes_null`` is set, a row with a NULL argument gives NULL without a call of ``compute``. The kernel checks
    for cancellation before each row, and checks the total size of the results after it. Its rows are counted in
    ``status`` under ``name``.
    """

    is_measured = result.kind == TypeKind.ARRAY or is_text(result)

    def kernel(*arrays: Any) -> Any:
        status.rows_in_python[name] += len(arrays[0])
        columns = [from_arrow(array, kind) for array, kind in zip(arrays, arguments, strict=True)]
        skips_nulls = not takes_null and any(None in column for column in columns)
        values: list[Any] = []
        pieces: list[pa.Array] = []
        taken, taken_max, piece_end = 0, batch_bytes_max(), _CONVERTED_BYTES
        # This is one loop without generators, because each call in it costs as much as a simple function.
        for index, row in enumerate(zip(*columns, strict=True)):
            if status.is_stopped:
                raise Stopped
            if not index % _ROWS_PER_TURN:
                give_way()
            values.append(value := None if skips_nulls and None in row else compute(*row))
            if is_measured:
                taken += len(value) if type(value) is str and value.isascii() else value_bytes(value)
                if taken > taken_max:
                    raise BatchTooLarge(f"{taken} bytes in {index + 1} rows")
                if taken > piece_end:
                    pieces.append(encode_values(values, result))
                    values, piece_end = [], taken + _CONVERTED_BYTES
        last = encode_values(values, result)
        return pa.concat_arrays([*pieces, last]) if pieces else last

    return kernel


def once_per_distinct_value(kernel: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a slow kernel so that it is evaluated once per distinct value when only one argument varies.

    Machine data repeats its values: a thousand rows with three host names need only three evaluations.
    """

    def shortened(*arrays: Any) -> Any:
        # Floats are excluded because 0.0 and -0.0 are equal but not identical.
        if len(arrays[0]) < _REPEATING_ROWS_MIN or any(
            pa.types.is_nested(a.type) or pa.types.is_floating(a.type) or a.type == pa.null() for a in arrays
        ):
            return kernel(*arrays)
        varying = [array for array in arrays if not is_repeated(array)] or arrays[:1]
        if len(varying) > 1:
            return kernel(*arrays)
        codes = value_codes(varying[0]).dictionary_encode("encode")
        indexes = codes.indices.to_numpy()
        rows: np.ndarray = np.empty(len(codes.dictionary), np.int64)
        rows[indexes] = np.arange(len(indexes))
        return take(kernel(*(take(array, rows) for array in arrays)), indexes)

    return shortened


def choose_by_repetition(for_repeated: Callable[..., Any], for_distinct: Callable[..., Any]) -> Callable[..., Any]:
    """Return a kernel that uses ``for_repeated`` if a sample of its first argument has few different strings."""

    def kernel(*arrays: Any) -> Any:
        is_sampled = arrays[0].type == pa.string_view() and len(arrays[0]) >= _SAMPLED_ROWS
        # One value is most likely a constant, which says nothing about the other arguments.
        is_repeating = is_sampled and 1 < len(value_codes(arrays[0][:_SAMPLED_ROWS]).unique()) <= _SAMPLED_ROWS // 2
        return (for_repeated if is_repeating else for_distinct)(*arrays)

    return kernel


def leave_long_sets(fast: Callable[..., Any], rows_max: int) -> Callable[..., Any]:
    """Wrap the kernel of a set-returning function, so that the row function cuts or refuses a set of too many rows."""

    def kernel(*arrays: Any) -> PartialResult | None:
        if (found := fast(*arrays)) is None:
            return None
        return PartialResult(found.values, found.needs_fallback | (to_numbers(found.values.value_lengths()) > rows_max))

    return kernel


def user_kernel(function: UserFunction, status: FragmentStatus) -> Callable[..., Any]:
    """Return a kernel that calls a user-defined function in its sandbox process, which is killed if the fragment is
    stopped.

    For a function without parameters, the kernel receives a dummy column that gives the row count.
    """
    from cratepy.functions.sandbox.calls import call_function

    return lambda *arrays: call_function(
        function, arrays[: len(function.parameters)], len(arrays[0]), lambda: status.wait(0)
    )


def fallback_kernel(fast: Callable[..., Any], slow: Callable[..., Any], result: DataType) -> Callable[..., Any]:
    """Return a kernel that tries ``fast`` first, and uses ``slow`` for the batches and rows that ``fast`` does not
    handle.
    """
    wanted = arrow_type(result)

    def kernel(*arrays: Any) -> Any:
        found = fast(*arrays) if len(arrays[0]) else None
        if found is None:
            return slow(*arrays)
        values = found.values if isinstance(found, PartialResult) else found
        values = values if values.type == wanted else values.cast(wanted)
        if not isinstance(found, PartialResult) or not len(left := np.flatnonzero(found.needs_fallback)):
            return values
        return replace_rows(values, left, slow(*(take(array, left) for array in arrays)))

    return kernel


def bind_constants(
    kernel: Callable[..., Any], constants: dict[int, pa.Array], *, repeats: bool = False
) -> Callable[..., Any]:
    """Give a kernel some of its arguments, by position. Each has one row, or with ``repeats`` as many as the others."""

    def bound(*arrays: Any) -> Any:
        arguments = list(arrays)
        for at, constant in sorted(constants.items()):
            arguments.insert(at, take(constant, np.zeros(len(arrays[0]), np.int64)) if repeats else constant)
        return kernel(*arguments)

    return bound


def replace_rows(values: pa.Array, rows: np.ndarray, replacements: pa.Array) -> pa.Array:
    """Return an array in execution representation with other values at the indexes ``rows``."""
    indexes = np.arange(len(values))
    indexes[rows] = np.arange(len(values), len(values) + len(rows))
    return take(pa.concat_arrays([values, replacements]), indexes)


def as_udf(
    name: str,
    kernel: Callable[..., Any],
    arguments: Sequence[Any],
    result: Any,
    status: FragmentStatus,
    *,
    is_volatile: bool = False,
    checks_sizes: bool = False,
) -> ScalarUDF:
    """Wrap a kernel as a DataFusion UDF. ``arguments`` and ``result`` are Arrow types.

    The batch size check is added to every kernel, unless the kernel is such a check itself (``checks_sizes``).
    """
    from datafusion import udf  # imported lazily, like the engine's session

    if not checks_sizes:
        kernel = with_batch_check(kernel, arguments, result)
    return udf(
        partial(status.call_checked, kernel), list(arguments), result, "volatile" if is_volatile else "immutable", name
    )


def arrow_types(types: Sequence[DataType]) -> list[Any]:
    return [arrow_type(data_type) for data_type in types]
