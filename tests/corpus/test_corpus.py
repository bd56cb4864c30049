"""Tests that every record of the corpus gives its expected answer in each configuration."""

from __future__ import annotations

from concurrent.futures import Future

import pytest

from tests.corpus.records import Record, read_all
from tests.corpus.running import Problems


@pytest.mark.processes
@pytest.mark.parametrize("record", read_all(), ids=lambda record: record.id)
def test_record(record: Record, outcomes: dict[str, Future[Problems]]) -> None:
    """A record that is marked as failing must fail, so that the mark is removed when it is fixed."""
    problems = outcomes[record.id].result()[record.id]
    if record.fails is not None:
        assert problems, "the record passes: take its mark away"
        pytest.xfail(record.fails)
    if problems:
        pytest.fail("\n".join((f"{record.id}: {record.sql}", *problems)), pytrace=False)
