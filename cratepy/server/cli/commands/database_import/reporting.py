"""Prints the progress of an import, and what it has left out."""

from __future__ import annotations

import sys
from collections.abc import Collection
from enum import Enum
from typing import NamedTuple

from cratepy.server.monitoring.logs import escape_unprintable


class Consequence(Enum):
    """What an omission means for the application, the worst first. The value is the heading of its list."""

    INSERTS = "Left out, so inserts will fail or store other values"
    ANSWERS = "Left out, so answers change or statements fail"
    UNCHECKED = "Copied but not compared, so check these yourself"
    HARMLESS = "Left out, but harmless"


class Omission(NamedTuple):
    """Something that an import leaves out or changes."""

    consequence: Consequence
    text: str


def report(line: str) -> None:
    """Print a line of progress."""
    print(escape_unprintable(line), file=sys.stderr)


def print_omissions(omissions: Collection[Omission]) -> None:
    for consequence in Consequence:
        print_list(consequence.value, {omission.text for omission in omissions if omission.consequence == consequence})


def print_list(heading: str, lines: Collection[str]) -> None:
    if lines:
        print(f"{heading}:")
    for line in sorted(lines):
        print(f"  {escape_unprintable(line)}")
