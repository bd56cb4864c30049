"""Exposes Arrow's compute functions, importing them on first use.

Use this module as ``pc`` instead of ``pyarrow.compute``. That module builds a documented Python function for each of
three hundred kernels, which takes a tenth of a second and 10 MiB, and a node without tables does not need them. After
its first lookup, a name is an ordinary attribute of this module. The first lookup may happen on any thread.
"""

from __future__ import annotations

from typing import Any


def load() -> None:
    """Import Arrow's compute functions now. Call this on a worker thread, so that no statement waits for the import."""
    import pyarrow.compute

    assert pyarrow.compute.call_function


def __getattr__(name: str) -> Any:
    import pyarrow.compute

    found = globals()[name] = getattr(pyarrow.compute, name)
    return found
