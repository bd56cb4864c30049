"""Tests the suggestions for a name that does not exist."""

from __future__ import annotations

import pytest

from cratepy.sql.analyze.similar_names import SIMILAR_NAMES_MAX, SUGGESTED_NAMES_MAX, similar_names


@pytest.mark.parametrize(
    ("name", "known", "expected"),
    [
        ("reading", ["readings", "meters"], ["readings"]),
        ("readnigs_2024", ["readings_2024", "readings_2023"], ["readings_2024", "readings_2023"]),
        ("METERS", ["meters"], ["meters"]),
        ("meters", ["meters"], []),
        ("abcdefghij", ["abcdefg"], []),  # exactly 30 % of the characters are missing
        ("abcdefghij", ["abcdefgh"], ["abcdefgh"]),
        ("", ["a", ""], []),
        ("x", [], []),
    ],
)
def test_names_with_a_small_edit_distance_are_similar(name: str, known: list[str], expected: list[str]) -> None:
    assert similar_names(name, known) == expected


def test_suggestions_are_sorted_by_similarity_and_limited() -> None:
    known = [f"measurements_{number}" for number in range(9)]
    found = similar_names("measurements_x7", known)
    assert found[0] == "measurements_7"
    assert len(found) == SUGGESTED_NAMES_MAX


def test_the_number_of_compared_names_is_limited() -> None:
    known = [f"t{number:06d}" for number in range(10 * SIMILAR_NAMES_MAX)]
    assert similar_names("t000000x", known)
    assert not similar_names(f"t{9 * SIMILAR_NAMES_MAX:06d}x", [k for k in known if not k.startswith("t0000")])
