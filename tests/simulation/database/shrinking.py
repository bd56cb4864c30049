"""Shrinks a failed history to a short one that fails in the same way."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from tests.simulation.database.generator import Setup
from tests.simulation.database.history import History, replay
from tests.simulation.database.steps.step import Step

_REPLAYS_MAX: Final = 150


def shrink(history: History) -> History:
    """Return the shortest history with the same signature that a bounded number of replays finds."""
    replays = 0

    def attempt(setup: Setup, steps: list[Step]) -> bool:
        nonlocal history, replays
        if replays >= _REPLAYS_MAX or (setup, steps) == (history.setup, history.steps):
            return False
        replays += 1
        if (tried := replay(setup, steps)).signature != history.signature:
            return False
        history = tried
        return True

    attempt(replace(history.setup, nodes=1), history.steps)
    attempt(replace(history.setup, has_small_buffers=False), history.steps)
    attempt(replace(history.setup, fills_heads=False), history.steps)
    size = max(1, len(history.steps) // 4)
    while True:
        count = end = len(history.steps)
        while end > 0:
            attempt(history.setup, history.steps[: max(0, end - size)] + history.steps[end:])
            end = min(end - size, len(history.steps))
        if size == 1 and len(history.steps) == count:
            break
        size = max(1, size // 2)
    while any(attempt(history.setup, steps) for steps in _simplify_one_step(history.steps)):
        pass
    return history


def _simplify_one_step(steps: list[Step]) -> Iterator[list[Step]]:
    for index, step in enumerate(steps):
        for simpler in step.simplify():
            yield [*steps[:index], simpler, *steps[index + 1 :]]
