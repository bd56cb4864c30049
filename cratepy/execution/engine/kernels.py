"""Kernels: Python functions over Arrow arrays, registered with the engine for the life of one fragment.

In: a row function (SQL values) or an Arrow function. Out: a DataFusion UDF with a name of its own. What a kernel raises
is noted in the fragment's :class:`Notes`, because the engine keeps the text of an exception only. A kernel also looks
whether the job is still wanted, which is one of the ways a running fragment is stopped.
"""

from __future__ import annotations

import decimal
import threading
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import numpy as np
import pyarrow as pa

from cratepy.errors import CrateError, RowOverflow
from cratepy.execution.engine.batch_sizes import BatchTooLarge, with_batch_check
from cratepy.execution.engine.partitioning import take
from cratepy.functions.growth import value_bytes
from cratepy.functions.kernel_results import Partly, is_repeated, value_codes
from cratepy.functions.result_sizes import batch_bytes_max
from cratepy.model.arrow import arrow_type, from_arrow, is_text, to_arrow
from cratepy.model.catalog_objects import UserFunction
from cratepy.model.types import DataType, decimal_digits

if TYPE_CHECKING:
    from datafusion import ScalarUDF

_REPEATING_ROWS_MIN: Final = 256
_ROUNDING: Final = decimal.Context(prec=76, rounding=decimal.ROUND_HALF_UP)


class Notes:
    """What a fragment's kernels and its owner tell each other: the first error, and whether to stop."""

    __slots__ = ("_stop", "batch_rows", "error", "rows_in_python")

    def __init__(self) -> None:
        self.error: CrateError | None = None
        self._stop = threading.Event()
        #: The rows of a batch in the current attempt at the fragment.
        self.batch_rows = 0
        #: By function how many rows were computed one by one.
        self.rows_in_python: Counter[str] = Counter()

    @property
    def is_stopped(self) -> bool:
        return self._stop.is_set()

    def stop(self) -> None:
        self._stop.set()

    def guarded(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """A call that the engine makes: only while the fragment is wanted, and its error is noted."""
        if self.is_stopped:
            raise Stopped
        try:
            return function(*arguments)
        except CrateError as error:
            if self.error is None:
                self.error = error
            raise

    def wait(self, seconds: float) -> None:
        """Wait on a worker thread, not longer than the fragment is wanted. Raises Stopped."""
        if self._stop.wait(seconds):
            raise Stopped


class Stopped(Exception):
    """Raised inside the engine to end a fragment nobody wants any more."""


def weighed(values: Iterable[Any], data_type: DataType) -> list[Any]:
    """The values of a batch, as long as they take less than their limit. Raises BatchTooLarge."""
    if data_type.kind != "array" and not is_text(data_type):
        return list(values)
    found: list[Any] = []
    taken, taken_max = 0, batch_bytes_max()
    for value in values:
        found.append(value)
        taken += value_bytes(value)
        if taken > taken_max:
            raise BatchTooLarge(f"{taken} bytes in {len(found)} rows")
    return found


def encoded(values: list[Any], data_type: DataType, *, at_rest: bool = False) -> Any:
    """SQL values as an Arrow array of the type, in flight or at rest; numerics are rounded to the digits it holds."""
    held = [_held(value, data_type) for value in values] if _has_numeric(data_type) else values
    try:
        return to_arrow(held, data_type, at_rest=at_rest)
    except (pa.ArrowInvalid, OverflowError) as error:
        raise RowOverflow(f"value out of range of type {data_type.name}") from error


def _has_numeric(data_type: DataType) -> bool:
    return data_type.kind == "numeric" or (
        data_type.kind == "array" and data_type.element is not None and _has_numeric(data_type.element)
    )


def _held(value: Any, data_type: DataType) -> Any:
    if value is None:
        return None
    if data_type.kind == "array":
        assert data_type.element is not None
        return [_held(item, data_type.element) for item in value]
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
    notes: Notes,
    *,
    takes_null: bool,
) -> Callable[..., Any]:
    """A row function as a function over arrays. It looks before each row whether the fragment is still wanted, and after
    it whether the results are still few enough for the memory.
    """

    def wanted(rows: Iterable[Any]) -> Iterator[Any]:
        for row in rows:
            if notes.is_stopped:
                raise Stopped
            yield row

    def kernel(*arrays: Any) -> Any:
        notes.rows_in_python[name] += len(arrays[0])
        columns = [from_arrow(array, kind) for array, kind in zip(arrays, arguments, strict=True)]
        if takes_null:
            values = (compute(*row) for row in wanted(zip(*columns, strict=True)))
        elif len(columns) == 1:
            values = (None if value is None else compute(value) for value in wanted(columns[0]))
        else:
            values = (None if None in row else compute(*row) for row in wanted(zip(*columns, strict=True)))
        return encoded(weighed(values, result), result)

    return kernel


def once_for_equal_rows(kernel: Callable[..., Any]) -> Callable[..., Any]:
    """A slow kernel computed for each different value only, where one argument varies. Values of machine data repeat."""

    def shortened(*arrays: Any) -> Any:
        # Floats are equal and not the same: 0.0 and -0.0.
        if len(arrays[0]) < _REPEATING_ROWS_MIN or any(
            pa.types.is_nested(a.type) or pa.types.is_floating(a.type) or a.type == pa.null() for a in arrays
        ):
            return kernel(*arrays)
        varying = [array for array in arrays if not is_repeated(array)] or arrays[:1]
        if len(varying) > 1:
            return kernel(*arrays)
        codes = value_codes(varying[0]).dictionary_encode("encode")
        places = codes.indices.to_numpy()
        rows: np.ndarray = np.empty(len(codes.dictionary), np.int64)
        rows[places] = np.arange(len(places))
        return take(kernel(*(take(array, rows) for array in arrays)), places)

    return shortened


def user_kernel(function: UserFunction, notes: Notes) -> Callable[..., Any]:
    """Its process is killed when the fragment is stopped. Without parameters it is given a column that counts the rows."""
    from cratepy.functions.sandbox.calls import call_function

    return lambda *arrays: call_function(
        function, arrays[: len(function.parameters)], len(arrays[0]), lambda: notes.wait(0)
    )


def fallback_kernel(fast: Callable[..., Any], slow: Callable[..., Any], result: DataType) -> Callable[..., Any]:
    """The fast kernel, and the slow one for the batches and rows that it leaves."""
    wanted = arrow_type(result)

    def kernel(*arrays: Any) -> Any:
        found = fast(*arrays) if len(arrays[0]) else None
        if found is None:
            return slow(*arrays)
        values = found.values if isinstance(found, Partly) else found
        values = values if values.type == wanted else values.cast(wanted)
        if not isinstance(found, Partly) or not len(left := np.flatnonzero(found.is_left)):
            return values
        places = np.arange(len(values))
        places[left] = np.arange(len(values), len(values) + len(left))
        return take(pa.concat_arrays([values, slow(*(take(array, left) for array in arrays))]), places)

    return kernel


def as_udf(
    name: str,
    kernel: Callable[..., Any],
    arguments: Sequence[Any],
    result: Any,
    notes: Notes,
    *,
    is_volatile: bool = False,
    checks_sizes: bool = False,
) -> ScalarUDF:
    """The kernel as a function of the engine; ``arguments`` and ``result`` are Arrow types.

    Every kernel gets the check of batch sizes here, except one that is such a check itself (``checks_sizes``).
    """
    from datafusion import udf  # as late as the engine's session

    if not checks_sizes:
        kernel = with_batch_check(kernel, arguments, result)
    return udf(
        partial(notes.guarded, kernel), list(arguments), result, "volatile" if is_volatile else "immutable", name
    )


def arrow_types(types: Sequence[DataType]) -> list[Any]:
    return [arrow_type(data_type) for data_type in types]
