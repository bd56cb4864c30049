"""Runs a slice of the grammar "sources", which compares three nodes with one."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import pytest

from tests import effort
from tests.fuzz import sources
from tests.fuzz.fuzzer import SOURCES, Fuzzer

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def fuzzer() -> Iterator[Fuzzer]:
    with contextlib.closing(Fuzzer(None, name="sources")) as opened:
        yield opened


@pytest.mark.timeout(effort.choose(short=300, long=1_800))
def test_every_source_gives_its_rows_once_under_the_operators(fuzzer: Fuzzer) -> None:
    """The short form has each source in a UNION ALL, and under two other operators."""
    count = effort.choose(short=3 * len(sources.SOURCES), long=sources.SEEDS_PER_ROUND)
    failures = [str(failure) for seed in range(count) if (failure := fuzzer.check(seed, SOURCES)) is not None]
    assert not failures, "\n\n".join(failures)
    assert not fuzzer.counts["refused by the reference"]
    assert fuzzer.counts["answers compared"] > count * 2 // 3
    assert fuzzer.counts["writes compared"] > 0
