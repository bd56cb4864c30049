"""Checks that the tests of the code that chooses rows notice the faults of :mod:`tests.execution.scan.mutants`."""

from __future__ import annotations

import pytest

from tests.execution.scan.mutants import MUTANTS, ROOT, Mutant, is_noticed


def test_every_mutant_still_applies() -> None:
    for mutant in MUTANTS:
        assert mutant.mutate()
        assert (ROOT / mutant.tests).is_file(), mutant.name


@pytest.mark.long
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_mutant_is_noticed(mutant: Mutant) -> None:
    assert is_noticed(mutant)
