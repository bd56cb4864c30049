"""Waits for what nodes do in the background."""

from __future__ import annotations

from harness.processes import Node, SqlError, polls


def wait_for(node, query, expected):
    for _ in polls(60, interval_s=0.1):
        try:
            found = node.sql(query)["rows"]
        except SqlError as error:
            found = error
        if found == expected:
            return
    raise AssertionError(f"{query} gives {found}, not {expected}")


def _wait(what: str, node: Node, query: str, expected: object, timeout_s: float = 30) -> None:
    found: object = None
    for _ in polls(timeout_s, interval_s=0.1):
        try:
            found = node.sql(query)["rows"]
        except (SqlError, OSError) as error:
            found = error
        if found == expected:
            return
    raise AssertionError(f"{what}: {found} instead of {expected}")


def wait_until_green(node: Node) -> None:
    _wait("all copies", node, "SELECT health FROM sys.cluster_health", [["GREEN"]])
