"""Turns the panics of ``obstore`` into ordinary exceptions.

The library panics if a setting does not fit into a URL or a header. A panic is a BaseException, so it would pass every
handler and stop the node.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def convert_panics() -> Iterator[None]:
    """Raise ValueError in place of a panic, whose class cannot be imported."""
    try:
        yield
    except BaseException as error:
        if type(error).__name__ != "PanicException":
            raise
        raise ValueError(f"no request can be made with these settings: {error}") from None
