"""Prints the titles, statements and results of the tours."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from harness.answers import difference
from harness.processes import Node

ROWS_SHOWN_MAX: Final = 6


def print_title(title: str, remark: str) -> None:
    print(f"\n\033[1m{title}\033[0m   {remark}")


def print_statement(statement: str) -> None:
    print("   " + statement.replace("\n", "\n   "))


def show_answer(node: Node, query: str, expected: Sequence[Sequence[Any]]) -> bool:
    """Print a query and its answer. Return True if that is the expected one."""
    print_statement(query)
    print()
    reply = node.sql(query)
    rows = reply["rows"]
    print_rows(reply["cols"], [[f"{value:.2f}" if type(value) is float else value for value in row] for row in rows])
    problem = difference(rows, expected, is_ordered=True)
    verdict = "and the answer matches what the shop sent" if problem is None else f"WRONG: {problem}"
    print(f"   {reply['duration']:.1f} ms, {verdict}")
    return problem is None


def print_rows(columns: Sequence[str], rows: Sequence[Sequence[Any]]) -> None:
    shown = [[("NULL" if value is None else str(value)) for value in row] for row in rows[:ROWS_SHOWN_MAX]]
    widths = [max([len(name), *(len(row[i]) for row in shown)]) for i, name in enumerate(columns)]
    print("   " + "  ".join(name.ljust(width) for name, width in zip(columns, widths, strict=True)))
    for row in shown:
        print("   " + "  ".join(value.ljust(width) for value, width in zip(row, widths, strict=True)))
    if len(rows) > ROWS_SHOWN_MAX:
        print(f"   … {len(rows):,} rows")
