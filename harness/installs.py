"""Starts nodes from a plain ``pip install .``, which has none of the packages that only development needs.

Those packages can hide a missing dependency, and libraries behave differently when an optional one is there.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from harness.environments import install
from harness.processes import Cluster, Node


@dataclass
class InstalledNode(Node):
    """A node that runs in the virtual environment of an installation."""

    fork_servers = None

    python: Path | None = None

    def build_interpreter_command(self) -> list[str]:
        """Return a command that finds cratepy neither in the working directory nor through PYTHONPATH."""
        return [*self.prefix, "env", "-u", "PYTHONPATH", str(self.python), "-P"]


@dataclass
class InstalledCluster(Cluster):
    """A cluster of such nodes. Creating it installs cratepy if necessary, so create it before a clock is started."""

    node_class = InstalledNode

    #: The version to run. The default is the commit in ``BENCH_VERSION``, or else the working tree.
    commit: str | None = None
    #: The name of optional dependencies that are installed too.
    extra: str | None = None

    def __post_init__(self) -> None:
        super().__post_init__()
        for node in self.nodes:
            node.python = install(self.commit or os.environ.get("BENCH_VERSION") or None, self.extra)
