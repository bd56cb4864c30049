"""Takes the fixes of known faults out again. Random histories have to find each, without a step that is made for it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final
from unittest import mock

from cratepy.cluster.allocation import deciders, full_disks
from cratepy.model.cluster import view_dependencies
from cratepy.storage.segment import blocks
from tests.simulation.database.generator import STEPS, draw_setup
from tests.simulation.database.history import History, explore, replay

#: The (object, attribute, replacement) patches of each mutant.
MUTANTS: Final[dict[str, tuple[tuple[Any, str, Any], ...]]] = {
    "a dropped column keeps the first type that is met": ((blocks, "choose_wider_field", lambda first, second: first),),
    "retention does not wait for a rollup whose owner is locked out": (
        (view_dependencies, "is_locked_out", lambda state, view, source: False),
    ),
    "a full disk blocks the handover to a rollup": (
        (full_disks, "stores_rollup", lambda state, definition: False),
        (deciders, "stores_rollup", lambda state, definition: False),
    ),
}


@contextmanager
def broken(name: str) -> Iterator[None]:
    """Activate a mutant."""
    with ExitStack() as stack:
        for where, what, instead in MUTANTS[name]:
            stack.enter_context(mock.patch.object(where, what, instead))
        yield


def find_mutant(name: str, seeds: Iterable[int]) -> History | None:
    """Return the first history of one node that fails with the mutant and passes without it, or None."""
    for seed in seeds:
        with broken(name):
            history = explore(draw_setup(seed, nodes=1), STEPS)
        if history.failure is not None and replay(history.setup, history.steps).failure is None:
            return history
    return None
