"""Forwards to harness.processes until the last importer has moved."""

from harness.processes import *  # noqa: F403
