"""Frees the Python objects that the engine has finished with, such as the inputs of its last query.

The engine's threads do not hold the GIL. Its binding (PyO3) therefore queues the objects that they drop, until Python
next calls the engine. On an idle node that may be never, and a deleted file that they point into would keep its space.
"""

from __future__ import annotations

import sys


def release_finished_inputs() -> None:
    """Make a trivial call to the engine, so that it frees the queued objects. Do nothing if it was never imported."""
    if "datafusion" in sys.modules:
        from datafusion import RuntimeEnvBuilder

        RuntimeEnvBuilder()
