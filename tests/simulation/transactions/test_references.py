"""Tests foreign keys on simulated nodes. ``python -m tests.simulation.transactions --references`` runs more seeds."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import pytest

from tests import effort
from tests.simulation.runs import cause_of
from tests.simulation.transactions import references
from tests.simulation.transactions.history import make_world
from tests.simulation.transactions.mutants import broken
from tests.simulation.transactions.stage import Stage, play


@pytest.mark.parametrize("seed", effort.seeds(short=2, long=30))
def test_no_orphan_appears_under_faults(seed: int) -> None:
    assert references.explore(make_world(seed))["audits"]


@pytest.mark.parametrize("scene", [references.parent_deleted_before_commit, references.lock_lost_before_decision])
def test_a_delete_beside_a_commit_leaves_no_orphan(scene: Callable[[Stage], Awaitable[None]]) -> None:
    play(scene)


def test_the_histories_find_an_orphan_without_the_shared_lock() -> None:
    def explore_until_failure() -> None:
        for seed in range(30):
            references.explore(make_world(seed))

    with broken("no_shared_lock"), pytest.raises(Exception, match=r".") as raised:
        explore_until_failure()
    assert "orphans" in str(cause_of(raised.value))
