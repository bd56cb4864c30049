"""Makes large PromQL evaluations take turns while the node's memory is short.

An evaluation learns its size only while it runs. It starts at once, and asks for the turn when it has become large in a
node that is nearly full. If another has the turn, it drops its work, waits without a thread, and starts again.
For example, ten panels that each need a fifth of the memory then run one after the other, and none of them fails.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from cratepy.resources.memory import LEDGER, MEDIUM_PRESSURE
from cratepy.resources.scheduler import Lane
from cratepy.shards.lifecycle.workers import Workers

#: Evaluations that have asked for the node's memory divided by this take turns above ``MEDIUM_PRESSURE``.
PROMQL_LARGE_MEMORY_FRACTION: Final = 64


class TurnTaken(Exception):
    """Another evaluation has the turn."""


class EvaluationTurn:
    """Runs one evaluation on a worker thread. ``lane`` is the node's.

    An evaluation that was not started by :meth:`run` cannot wait, so it never gets the turn.
    """

    def __init__(self, lane: Lane) -> None:
        self._lane = lane
        self._is_held = self._is_running = False
        self._requested_bytes = 0

    async def run[T](self, workers: Workers, evaluate: Callable[[EvaluationTurn], T]) -> T:
        """Return the result of the evaluation, which may be called twice and must tell :meth:`count` its memory."""
        self._is_running = True
        try:
            try:
                return await workers.compute(evaluate, self)
            except TurnTaken as error:
                error.__traceback__ = None  # Its frames hold the work so far.
            await self._lane.acquire_on_behalf_of(self)
            self._is_held = True
            return await workers.compute(evaluate, self)
        finally:
            self._is_running = False
            if self._is_held:
                self._lane.release_on_behalf_of(self)

    def count(self, size_bytes: int) -> None:
        """Count memory that the evaluation is about to use. The evaluation must let any exception pass."""
        self._requested_bytes += size_bytes
        is_large = self._requested_bytes > LEDGER.share(PROMQL_LARGE_MEMORY_FRACTION)
        if self._is_held or not is_large or LEDGER.measure_pressure(size_bytes) <= MEDIUM_PRESSURE:
            return
        if not self._is_running or not trio.from_thread.run_sync(self._try_take):
            raise TurnTaken

    def _try_take(self) -> bool:
        """Take the turn if it is free. The thread of a cancelled evaluation may still ask, and must not get it."""
        if self._is_running and self._lane.try_acquire(self):
            self._is_held = True
        return self._is_held
