"""Chooses between the short form of a test, which ``make test`` runs, and the long form of ``make test-long``."""

from typing import TypeVar

T = TypeVar("T")

#: True under ``pytest --long``. It is set before the tests are imported.
is_long = False


def choose(*, short: T, long: T) -> T:
    """Return the number of seeds, examples or steps for the form that is being run."""
    return long if is_long else short
