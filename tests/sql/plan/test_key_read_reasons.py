"""A query that names a key but is not read by key says why."""

from __future__ import annotations

import pytest

from cratepy.model.plan.plans import key_read
from tests.statements.session.test_plan_templates import CountingCompiler


@pytest.mark.parametrize(
    ("text", "reasons"),
    [
        ("SELECT a FROM big WHERE id = 1", [""]),
        ("SELECT a FROM big WHERE a = 1", []),
        ("SELECT a FROM big WHERE id > 1", ["the filter does not limit every column of the primary key"]),
        ("SELECT _docid FROM big WHERE id = 1", ["the query selects a system column"]),
        ("SELECT x FROM m WHERE _id = 'a' AND MATCH(body, 'b')", ["the query searches an index"]),
    ],
)
def test_the_note_of_key_reads_has_the_reason(text: str, reasons: list[str]) -> None:
    noted = [reason for path, reason in CountingCompiler().compile(text).path_notes if path == "key_reads"]
    assert [one[: len(start) or None] for one, start in zip(noted, reasons, strict=True)] == reasons


@pytest.mark.parametrize(
    "text",
    [
        "SELECT max(a) FROM big WHERE id IN (1, 2)",
        "SELECT a FROM big WHERE id = (SELECT max(a) FROM small)",
        "SELECT random() FROM big WHERE id = 1",
    ],
)
def test_a_larger_query_reads_by_key_too(text: str) -> None:
    by_key = CountingCompiler().compile(text).plan.by_key
    assert [key_read(part.plan).table.name for part in by_key.inputs] == ["big"]
    assert not any(phase.shards for phase in by_key.rest.phases)
