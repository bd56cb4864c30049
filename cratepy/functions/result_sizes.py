"""Forwards the memory limit to :mod:`cratepy.types.memory_checks` for the command line, which imports it from here."""

from cratepy.types.memory_checks import NODE_MEMORY

__all__ = ["NODE_MEMORY"]
