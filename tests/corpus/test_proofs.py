"""Every access path has a test which proves, from the notes of a statement, that it is taken."""

from __future__ import annotations

from collections import Counter

from cratepy.model.settings.access_paths import AccessPath
from tests.corpus.records import read_all
from tests.processes.queries.test_access_paths import SCENARIOS


def test_every_path_is_claimed_by_a_record_or_a_scenario() -> None:
    claimed = {path for record in read_all() if record.fails is None for path in record.takes}
    assert set(AccessPath) - claimed - SCENARIOS.keys() == set(), "add a record with `takes` to records/paths.jsonl"


def test_no_other_record_can_leave_the_notes_of_a_proof() -> None:
    records = read_all()
    queries = Counter(record.sql for record in records)
    setups = Counter(text for setup in {record.setup for record in records} for text in set(setup))
    for record in records:
        if record.takes:
            assert queries[record.sql] == 1, record.id
            assert all(setups[text] == 1 for text in record.setup), record.id
