"""Lets a random search that stops by the clock tell the nightly run how much it has done."""

import re


def report_progress(count: int, unit: str) -> None:
    """Print a line such as ``completed: 12 rounds``."""
    print(f"completed: {count} {unit}", flush=True)


def read_progress(output: str) -> int:
    """Return the count that a program has reported. One that has reported none has done nothing."""
    return sum(int(count) for count in re.findall(r"^completed: (\d+) ", output, re.MULTILINE))
