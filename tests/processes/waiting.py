"""Waits for what nodes do in the background."""

from __future__ import annotations

from harness.processes import SqlError, polls


def wait_for(node, query, expected):
    for _ in polls(60, interval_s=0.1):
        try:
            found = node.sql(query)["rows"]
        except SqlError as error:
            found = error
        if found == expected:
            return
    raise AssertionError(f"{query} gives {found}, not {expected}")
