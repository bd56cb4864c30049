"""Tests that the corpus files are valid, and that an invalid record is reported by file and line."""

from __future__ import annotations

import json
from decimal import Decimal
from pathlib import Path

import pytest

from tests.corpus.answers import Failure, Rows, is_ordered, problem, same
from tests.corpus.records import InvalidRecord, Record, read_all

GOOD = {"id": "one-row", "setup": [], "sql": "SELECT 1", "expect": {"rows": [[1]]}}


def _write(folder: Path, *records: object) -> Path:
    (folder / "some.jsonl").write_text("\n".join(json.dumps(record) for record in records))
    return folder


def test_every_record_is_valid_and_has_a_unique_id() -> None:
    assert read_all()


@pytest.mark.parametrize(
    ("change", "claim"),
    [
        ({"note": "x"}, "unknown keys"),
        ({"id": "Two Words"}, "words-and-hyphens"),
        ({"setup": "SELECT 1"}, "setup is a list"),
        ({"expect": {"rows": [[1], [1, 2]]}}, "one length"),
        ({"expect": {"rows": [], "error": "x"}}, "expect is"),
        ({"expect": {"error": ""}}, "error is"),
    ],
)
def test_an_invalid_record_is_reported_with_its_file_and_line(
    tmp_path: Path, change: dict[str, object], claim: str
) -> None:
    with pytest.raises(InvalidRecord, match=rf"some\.jsonl:2: .*{claim}"):
        read_all(_write(tmp_path, GOOD, GOOD | {"id": "another"} | change))


def test_a_duplicate_id_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidRecord, match=r"some\.jsonl:2: the id one-row is taken by some\.jsonl:1"):
        read_all(_write(tmp_path, GOOD, GOOD))


def test_rows_are_a_multiset_unless_the_query_itself_orders_them() -> None:
    def told(sql: str, got: list[list[object]]) -> str | None:
        return problem(Record("x", (), sql, (), {"rows": [[1], [2], [2]]}), Rows(got))

    assert told("SELECT a FROM t", [[2], [1], [2]]) is None
    assert told("SELECT a FROM t", [[2], [1], [1]]) is not None
    assert told("SELECT a FROM t ORDER BY a", [[2], [1], [2]]) is not None
    assert told("SELECT a FROM t ORDER BY a", [[1], [2], [2]]) is None
    assert not is_ordered("SELECT array_agg(a ORDER BY (a)), ' order by ' FROM (SELECT a FROM t ORDER BY a) x")


def test_numbers_are_compared_by_value_and_booleans_are_not_numbers() -> None:
    assert same(Decimal("1.0"), 1)
    assert same([Decimal("0.3000000000000000444")], [Decimal("0.3")])
    assert not same(Decimal("0.300001"), Decimal("0.3"))
    assert not same(10**18, 10**18 + 1)
    assert not same(1, True)


def test_an_error_matches_by_message_substring_code_or_sqlstate() -> None:
    def told(wanted: str, answer: Failure) -> str | None:
        return problem(Record("x", (), "SELECT x", (), {"error": wanted}), answer)

    assert told("unknown", Failure("Column x unknown", "4043")) is None
    assert told("4043", Failure("Column x unknown", "4043")) is None
    assert told("4043", Failure("Column x unknown", "42703")) is None
    assert told("4041", Failure("Column x unknown", "42703")) is not None
