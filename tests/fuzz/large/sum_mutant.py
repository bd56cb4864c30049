"""Starts a node whose planner does not materialize repeated sums of floats.

Use it as the ``prefix`` of a node: ``python -m tests.fuzz.large.sum_mutant python -m cratepy start …``.
"""

from __future__ import annotations

import runpy
import sys
from unittest import mock

from cratepy.sql.plan import repeated_sums

if __name__ == "__main__":
    mock.patch.object(repeated_sums, "_find_repeated", return_value=None).start()
    sys.argv = sys.argv[sys.argv.index("cratepy") :]
    runpy.run_module("cratepy", run_name="__main__")
