"""Measures for how long a call keeps other threads from running, and builds the values that make that long.

The measure is the processor time of the calling thread, so the load of the machine does not add to it.
"""

from __future__ import annotations

import contextlib
import gc
import itertools
import linecache
import signal
import threading
import time
import traceback
from collections.abc import Callable
from types import FrameType
from typing import Any

from cratepy.errors import CrateError
from cratepy.types.data_types import DataType
from tests.costs.calls import VALUES

#: One pass over an argument of this size takes about a millisecond, and a quadratic one takes seconds.
SIZE = 100_000
HOLD_S_MAX = 0.15

NUMERICS = [
    "7" * 131_000,
    "1." + "0" * 16_000 + "1",
    "3." + "14" * 8_000,
    "0.5",
    "-3",
    "1" + "0" * 131_000,
    "9" * 8_000,
]
TEXTS = [
    "a" + "\u0301" * (SIZE // 2) + "\u0316" * (SIZE // 2),
    "\u0101" * SIZE + "\u0301\u0316a",
    *(f"1{piece * (SIZE // len(piece))}!" for piece in ("1", " ", "a.", "\\")),
    *(piece * (SIZE // len(piece)) for piece in ("1", "a", "(", '"', "%0")),
    "a" * (SIZE // 4) + "b" + "a" * (SIZE // 4),
    "%" + "0" * SIZE,
    "1e130000",
    "a" * 3_000,
]
_DOCUMENTS = [str(list(range(SIZE // 8))), "7" * SIZE + ".5", f'"{"a" * SIZE}"', "[1e130000]"]
_VALUES: dict[str, list[Any]] = {
    **VALUES,
    "text": [*TEXTS, "a"],
    "character": TEXTS[:4],
    "numeric": NUMERICS,
    "integer": [1, 100, -100_000, 2**31 - 1],
    "bigint": [1, 32_000, 2**63 - 1],
    "json": _DOCUMENTS,
    "jsonb": _DOCUMENTS[:3],
    "bit": ["1" * SIZE],
}
_ELEMENTS: dict[str, Callable[[int], Any]] = {
    "text": str,
    "numeric": str,
    "integer": int,
    "bigint": int,
    "double precision": float,
    "object": lambda number: {"a": number},
}


def list_hard_values(data_type: DataType) -> list[Any]:
    """Return values of the type on which a careless algorithm takes more than linear time."""
    if data_type.element is None:
        return _VALUES.get(data_type.kind, [])
    arrays = [[value, value] for value in list_hard_values(data_type.element)[:2]]
    if make := _ELEMENTS.get(data_type.element.kind):
        arrays += [list(map(make, range(start, start + SIZE // 16))) for start in (0, SIZE)]
    return arrays


class _Enough(BaseException):
    """Ends a call that has been watched for long enough."""


def _interrupt(_signal: int, frame: FrameType | None) -> None:
    """End the call, unless that would break an import, a finalizer or a lock. The timer then fires again.

    Python 3.14 can run a signal handler after ``with`` has taken a lock, and before its block would release it again.
    """
    if frame is not None and linecache.getline(frame.f_code.co_filename, frame.f_lineno).lstrip().startswith("with "):
        return
    for caller, _ in traceback.walk_stack(frame):
        if caller.f_code is _run_for.__code__:
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
            raise _Enough
        if caller.f_code.co_name in ("__del__", "_find_and_load"):
            return


def _run_for(compute: Callable[[], object], seconds: float) -> float:
    """Run the call until it ends or has had so much processor time, and return the time that it has had."""
    started, handler = time.thread_time(), signal.signal(signal.SIGVTALRM, _interrupt)
    was_collecting = gc.isenabled()
    gc.disable()  # A collection takes time for the objects of other tests.
    try:
        with contextlib.suppress(CrateError, _Enough):
            try:
                signal.setitimer(signal.ITIMER_VIRTUAL, seconds, 0.01)
                compute()
            finally:
                signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        return time.thread_time() - started
    finally:
        signal.signal(signal.SIGVTALRM, handler)
        if was_collecting:
            gc.enable()


def _measure_hold(compute: Callable[[], object]) -> float:
    """Return the most processor time that the call has had between two turns of another thread."""
    clock, has_ended = time.pthread_getcpuclockid(threading.get_ident()), threading.Event()
    turns = [time.clock_gettime(clock)]

    def watch() -> None:
        while not has_ended.wait(0.001):
            turns.append(time.clock_gettime(clock))

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        _run_for(compute, 3 * HOLD_S_MAX)
    finally:
        has_ended.set()
        watcher.join()
    turns.append(time.clock_gettime(clock))
    return max(later - earlier for earlier, later in itertools.pairwise(turns))


def holds_lock_too_long(compute: Callable[[], object]) -> bool:
    """Return True if the call exceeds the bound three times in a row. A late watcher or an import can cause it once."""
    first = _measure_hold(compute)
    if first > 10 * HOLD_S_MAX:
        return True  # No accident is that long, and a cache may hide the cause from a repetition.
    return first > HOLD_S_MAX and all(_measure_hold(compute) > HOLD_S_MAX for _ in range(2))
