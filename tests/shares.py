"""Divides the tests into shares for several machines: ``pytest --share 2/4``.

A test's share depends only on its file and its parameters, so every machine divides the tests in the same way.
"""

from __future__ import annotations

import argparse
import zlib

import pytest

#: So many consecutive records of the corpus go to the same share, because neighbours often have the same setup.
RECORDS_PER_SHARE = 50
#: So many consecutive histories of the rollups' model go to the same share. They alternate between one and three nodes.
HISTORIES_PER_SHARE = 4


def parse_share(text: str) -> tuple[int, int]:
    """Return the number of a share and the count of all shares."""
    number, _, count = text.partition("/")
    if not (number.isdecimal() and count.isdecimal() and 1 <= int(number) <= int(count)):
        raise argparse.ArgumentTypeError(f"{text} is not a share like 2/3")
    return int(number), int(count)


def is_in_share(item: pytest.Item, share: tuple[int, int]) -> bool:
    number, count = share
    return _hash_for_share(item) % count == number - 1


def _hash_for_share(item: pytest.Item) -> int:
    """Return a number that all tests of a file have in common. Only the longest files are divided further."""
    if item.path.name == "test_awkward_dumps.py" and "seed" in item.fixturenames:
        return item.callspec.indices["seed"]
    if item.path.name == "test_rollup_model.py":
        return item.callspec.indices["seed"] // HISTORIES_PER_SHARE
    if item.path.name == "test_corpus.py" and hasattr(item, "callspec"):
        return item.callspec.indices.get("record", 0) // RECORDS_PER_SHARE
    return zlib.crc32(item.nodeid.partition("::")[0].encode())
