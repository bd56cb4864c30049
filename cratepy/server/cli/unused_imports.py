"""Keeps a node from importing pandas.

pyarrow imports pandas, if that is installed, when it builds its first array. That would hold the event loop for some
tenths of a second and take memory in every node that shares an environment with a notebook.
"""

from __future__ import annotations

import sys


class _PandasHider:
    """An import finder for which pandas is not installed. ``None`` in ``sys.modules`` would reach pyarrow as is."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if name == "pandas":
            raise ModuleNotFoundError("A node does not import pandas", name=name)


def hide_pandas() -> None:
    """Make every later import of pandas in this process fail as if it were not installed."""
    sys.meta_path.insert(0, _PandasHider())
