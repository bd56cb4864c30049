"""Runs the fuzzer briefly, and checks that it finds and shrinks an injected fault."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests import effort
from tests.fuzz.checking import Checker
from tests.fuzz.servers import open_checker, postgres_dsn


@pytest.fixture(scope="module")
def postgres() -> Iterator[str | None]:
    with postgres_dsn() as dsn:
        yield dsn


@pytest.fixture(scope="module")
def checker(postgres: str | None) -> Iterator[Checker]:
    """Yield a checker. Without PostgreSQL installed, it compares cratepy's answers with each other."""
    with open_checker(postgres, name="fuzz") as opened:
        yield opened


@pytest.mark.processes
@pytest.mark.parametrize(
    ("grammar", "count"),
    [
        ("expressions", effort.choose(short=20, long=40)),
        ("nested", effort.choose(short=40, long=200)),
        ("time", effort.choose(short=20, long=200)),
        ("analytical", effort.choose(short=20, long=100)),
    ],
)
def test_random_queries_give_the_same_answer_everywhere(checker: Checker, grammar: str, count: int) -> None:
    checker.counts.clear()
    failures = [str(failure) for seed in range(count) if (failure := checker.check(seed, grammar)) is not None]
    assert not failures, "\n\n".join(failures)
    assert checker.counts["answers compared"] > count // 3


@pytest.mark.processes
def test_an_injected_fault_is_found_and_shrunk(checker: Checker, monkeypatch: pytest.MonkeyPatch) -> None:
    """All connections but the first replace ``DESC`` by ``ASC``."""
    for database in checker.ours[1:]:
        monkeypatch.setattr(database, "mutation", ("DESC", "ASC"))
    found = next(failure for seed in range(300, 400) if (failure := checker.check(seed, "nested")) is not None)
    assert "DESC" in found.statement
    assert len(found.statement) < 200


@pytest.mark.processes
def test_the_same_text_gives_the_same_answer_with_postgres_compatibility(
    checker: Checker, postgres: str | None
) -> None:
    """It uses the first node of ``checker`` and replaces the tables there, so it comes last."""
    ours, count = checker.ours[0].connection.info.dsn, effort.choose(short=40, long=200)
    with open_checker(postgres, name="compatible", ours=ours, compatibility="postgres") as compatible:
        failures = [str(failure) for seed in range(count) if (failure := compatible.check(seed, "differing"))]
    assert not failures, "\n\n".join(failures)
    assert compatible.counts["answers compared"] > count // 3
