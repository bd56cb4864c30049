"""Makes trio's scheduler repeatable."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

from trio._core import _run

from tests.simulation.loop import RandomStreams


@contextmanager
def deterministic_scheduling(chance: RandomStreams) -> Iterator[None]:
    """Make trio's task order depend only on the seed."""
    with mock.patch.object(_run, "_ALLOW_DETERMINISTIC_SCHEDULING", True):
        _run._r.seed(chance.stream("trio").getrandbits(64))
        yield
