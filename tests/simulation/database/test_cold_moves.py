"""Moves a partition with a kill at each step, and with each fault of the store. Random histories only sample those."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product
from unittest import mock

import pytest

from cratepy.storage.repository import cold_files
from tests import effort
from tests.named_limits import limits
from tests.simulation.database.generator import Setup
from tests.simulation.database.history import History, replay
from tests.simulation.database.mutants import broken
from tests.simulation.database.scripts import format_script
from tests.simulation.database.steps import cold, repositories
from tests.simulation.database.steps.faults import CutPower, Kill, NearlyFillDisks
from tests.simulation.database.steps.step import Step
from tests.simulation.database.steps.tables import CreateTable
from tests.simulation.database.steps.writes import Insert
from tests.simulation.database.store_faults import STORE_FAULTS

MOVES = (cold.MoveToRepository("t", 0), cold.MoveToLocal("t", 0))
QUICK_FAULTS = (("short_listings", 1.0), ("damaged", 0.4))
OPENING = (
    CreateTable("t", is_partitioned=True, shards=2),
    Insert("t", tuple((series, 0, 60000, {"x": 1.5}) for series in "abcd")),
)


def _run(steps: Sequence[Step], *, nodes: int) -> History:
    history = replay(Setup(effort.seed(1), nodes), [*OPENING, *steps])
    if history.failure is not None:
        raise AssertionError(format_script(history.setup, history.steps)) from history.failure
    assert history.steps == [*OPENING, *steps]
    return history


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.long)])
@pytest.mark.parametrize("move", MOVES, ids=["to the repository", "back"])
def test_a_kill_at_any_step_of_a_move_loses_no_row_and_leaves_no_orphan(
    move: cold.MoveToRepository, nodes: int
) -> None:
    for steps in range(1, cold.MOVE_STEPS_MAX, effort.choose(short=7, long=1)):
        kill = (Kill, CutPower)[steps % 2](steps % nodes)
        history = _run([cold.KillAtStepOfMove(move, kill, steps)], nodes=nodes)
        if any(cold.KILLED_AFTER_MOVE in event for event in history.events):
            assert steps > 10
            return
    pytest.fail("random histories do not reach the last steps of a move")


@pytest.mark.parametrize(
    ("fault", "share"),
    [
        pytest.param(*case, marks=() if case in QUICK_FAULTS else pytest.mark.long)
        for case in product(STORE_FAULTS, (0.4, 1.0))
    ],
)
def test_a_faulty_store_changes_no_answer_and_keeps_no_orphan(fault: str, share: float) -> None:
    _run([cold.MoveOnFaultyStore(move, fault, share) for move in MOVES], nodes=1)


@pytest.mark.parametrize("delay_ms", effort.choose(short=[20], long=[None, *cold.DELAYS_MS]))
def test_a_repository_that_is_unmounted_during_a_move_loses_no_row(delay_ms: int | None) -> None:
    _run([repositories.MoveWhileUnmounted(move, delay_ms) for move in MOVES], nodes=1)


@pytest.mark.long
def test_the_checks_find_rows_that_were_moved_to_an_empty_directory() -> None:
    with broken("an empty directory is taken for the repository"):
        history = replay(Setup(1), [*OPENING, repositories.MoveWhileUnmounted(MOVES[0])])
    assert "has lost files" in history.signature


@pytest.mark.parametrize("is_while_down", [False, True])
def test_nodes_on_one_disk_wait_for_each_others_caches_before_they_report_it(is_while_down: bool) -> None:
    steps = [MOVES[0], NearlyFillDisks(0, is_shared=True, is_while_down=is_while_down)]
    _run(steps, nodes=3)
    if effort.is_long:
        with mock.patch.object(limits, "DISK_YIELD_START_S" if is_while_down else "DISK_YIELD_WAITS_MAX", 0):
            assert "above a watermark" in replay(Setup(1, 3), [*OPENING, *steps]).signature


@pytest.mark.long
def test_the_check_finds_orphans() -> None:
    with mock.patch.object(cold_files, "release"):
        assert "objects stay" in replay(Setup(1), [*OPENING, MOVES[0]]).signature
