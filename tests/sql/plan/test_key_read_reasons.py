"""A query that names a key but is not read by key says why."""

from __future__ import annotations

import pytest

from tests.statements.session.test_plan_templates import CountingCompiler


@pytest.mark.parametrize(
    ("text", "reasons"),
    [
        ("SELECT a FROM big WHERE id = 1", [""]),
        ("SELECT a FROM big WHERE a = 1", []),
        ("SELECT a FROM big WHERE id > 1", ["the filter does not limit every column of the primary key"]),
        ("SELECT max(a) FROM big WHERE id IN (1, 2)", ["the query does more than select, sort and limit"]),
        ("SELECT a FROM big WHERE id = (SELECT max(a) FROM small)", ["the query has a subquery"]),
        ("SELECT random() FROM big WHERE id = 1", ["the query calls a function whose value may change"]),
        ("SELECT _docid FROM big WHERE id = 1", ["the query selects a system column"]),
        ("SELECT x FROM m WHERE _id = 'a' AND MATCH(body, 'b')", ["the query searches an index"]),
    ],
)
def test_the_note_of_key_reads_has_the_reason(text: str, reasons: list[str]) -> None:
    noted = [reason for path, reason in CountingCompiler().compile(text).path_notes if path == "key_reads"]
    assert [one[: len(start) or None] for one, start in zip(noted, reasons, strict=True)] == reasons
