"""Divides the tests into shares of about equal duration, for several machines or nights: ``pytest --share 2/4``.

The division depends only on the collected tests and the recorded durations, so every machine finds the same one.
"""

from __future__ import annotations

import argparse
import math
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import pytest

from tests import effort
from tests.durations import Durations, get_file, get_function

#: At most so many consecutive cases of a divided function go to the same share. Neighbours often have the same setup,
#: as the records of the corpus do, but they also tend to be slow together.
CONSECUTIVE_CASES_MAX: Final = 50


class Share(NamedTuple):
    """The ``number``-th of ``total`` shares, counted from 1."""

    number: int
    total: int


def parse_share(text: str) -> Share:
    number, _, total = text.partition("/")
    if not (number.isdecimal() and total.isdecimal() and 1 <= int(number) <= int(total)):
        raise argparse.ArgumentTypeError(f"{text} is not a share like 2/3")
    return Share(int(number), int(total))


def select_share(items: Sequence[pytest.Item], share: Share, durations: Durations) -> set[pytest.Item]:
    """Return the tests of one share.

    The tests of a file stay together, because they have fixtures in common. Only the cases of a function that could
    fill a share are spread over all shares.
    """
    files = {get_file(item.nodeid) for item in items}
    file_shares = _place_files(files, share.total, durations)
    share_seconds = sum(durations[path].seconds for path in sorted(files)) / share.total
    functions = defaultdict[tuple[str, str], list[pytest.Item]](list)
    for item in items:
        functions[get_file(item.nodeid), get_function(item.nodeid)].append(item)
    selected = set()
    for (path, _), cases in functions.items():
        blocks = 1
        if durations[path].seconds >= share_seconds or _grows_with_seeds(cases[0], durations):
            # With four shares, 16 histories form four blocks of 4, and 1,000 records form twenty blocks of 50.
            blocks = share.total * math.ceil(len(cases) / (share.total * CONSECUTIVE_CASES_MAX))
        for index, case in enumerate(cases):
            block = index * blocks // len(cases)
            if (file_shares[path] + block) % share.total == share.number - 1:
                selected.add(case)
    return selected


def _place_files(files: Iterable[str], total: int, durations: Durations) -> dict[str, int]:
    """Return the index of each file's share. The longest file is placed first, each in the emptiest share so far."""
    share_seconds = [0.0] * total
    file_shares = {}
    for path in sorted(files, key=lambda path: (-durations[path].seconds, path)):
        emptiest = share_seconds.index(min(share_seconds))
        share_seconds[emptiest] += durations[path].seconds
        file_shares[path] = emptiest
    return file_shares


def _grows_with_seeds(item: pytest.Item, durations: Durations) -> bool:
    """Return True for the long form of a slow test with a case for each seed, which takes far longer than recorded."""
    return effort.is_long and "seed" in item.fixturenames and durations.is_slow(item.nodeid)
