"""Defines what the checks between nodes say about their clocks."""

from __future__ import annotations

import msgspec


class ClockReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """The sender's clock when it sent a check or an answer."""

    wall_ms: int
