"""Runs a few histories of the whole database, and tests the tools around them. ``make histories`` runs many."""

from __future__ import annotations

import itertools
from pathlib import Path

import pytest

from cratepy.errors import NoMaster, PublicationTimeout, VersionConflict
from cratepy.upkeep.views.refresh import ViewRefresher
from tests import effort
from tests.simulation.database import pairs
from tests.simulation.database.generator import STEPS, Setup, draw_setup
from tests.simulation.database.history import History, explore, replay
from tests.simulation.database.mutants import MUTANTS, broken
from tests.simulation.database.results import Results
from tests.simulation.database.scripts import format_script, parse_script
from tests.simulation.database.shrinking import shrink
from tests.simulation.database.steps.columns import DropColumn
from tests.simulation.database.steps.faults import Kill
from tests.simulation.database.steps.maintenance import Refresh
from tests.simulation.database.steps.writes import Insert

SCRIPTS = Path(__file__).parent / "regressions"
#: Each of these scripts is a short history that finds a mutant.
_SCRIPT_NAMES = (
    *("dropped_wide_column", "locked_out_owner"),
    *("numbers_after_disaster", "numbers_after_disaster", "zones_after_disaster", "zones_after_disaster"),
    *("handover_on_full_disk", "empty_repository", "forgotten_deletions"),
    *("damaged_cold_file", "cache_above_watermarks", "mapped_in_cycle", "newest_partition", "passing_size"),
)
MUTANT_SCRIPTS = dict(zip(MUTANTS, _SCRIPT_NAMES, strict=True))


def _require_success(history: History) -> None:
    if history.failure is not None:
        raise AssertionError(format_script(history.setup, history.steps)) from history.failure


def _read_script(name: str) -> tuple:
    return parse_script((SCRIPTS / f"{name}.txt").read_text())


@pytest.mark.parametrize("seed", effort.seeds(short=4, long=40))
def test_a_random_history_agrees_with_the_model(seed: int) -> None:
    _require_success(explore(draw_setup(seed, nodes=3 if seed % 4 == 3 else 1), STEPS))


@pytest.mark.parametrize("name", sorted(path.stem for path in SCRIPTS.glob("*.txt")))
def test_a_script_that_once_failed_passes(name: str) -> None:
    setup, steps = _read_script(name)
    history = replay(setup, steps)
    _require_success(history)
    assert history.steps == steps


@pytest.mark.parametrize(("error", "failures"), [(VersionConflict, 500), (NoMaster, 1), (PublicationTimeout, 1)])
def test_a_readers_rollup_keeps_its_rows_if_its_claim_fails_at_first(monkeypatch, error, failures) -> None:
    """Force the failures, because the script alone meets one only as long as the timing of its steps stays the same."""
    claim_rollup = ViewRefresher.claim_rollup
    attempts = itertools.count()

    def fail_first_handovers(self, oid, **options):
        if "added" in options and next(attempts) < failures:
            raise error("The claim has failed")
        return claim_rollup(self, oid, **options)

    monkeypatch.setattr(ViewRefresher, "claim_rollup", fail_first_handovers)
    _require_success(replay(*_read_script("lost_race_for_claim")))
    assert next(attempts) > failures


@pytest.mark.parametrize("mutant", MUTANTS)
def test_the_checks_detect_a_mutant(mutant: str) -> None:
    with broken(mutant):
        assert replay(*_read_script(MUTANT_SCRIPTS[mutant])).failure is not None


def test_the_script_of_a_history_repeats_it_exactly() -> None:
    first = explore(draw_setup(effort.seed(5), nodes=1), 6)
    assert replay(*parse_script(format_script(first.setup, first.steps))).digest == first.digest


@pytest.mark.long
def test_shrinking_removes_the_steps_that_a_failure_does_not_need() -> None:
    mutant = next(iter(MUTANTS))
    setup, steps = _read_script(MUTANT_SCRIPTS[mutant])
    padded = [steps[0], Kill(), Insert(steps[0].table, (("b", 0, 7, {".m": 1}),)), *steps[1:]]
    with broken(mutant):
        assert len(shrink(replay(setup, padded)).steps) <= len(steps)


def test_steps_meet_in_their_order_and_only_on_the_same_table_or_column() -> None:
    touches = [
        pairs.Touch(Insert, ("t",), ("x",)),
        pairs.Touch(Refresh, ("u",), ()),
        pairs.Touch(DropColumn, ("t",), ("y",)),
        *[pairs.Touch(Kill, ("t",), ())] * pairs.TABLE_DISTANCE_MAX,
        pairs.Touch(DropColumn, ("t",), ("x",)),
    ]
    met = pairs.count_pairs(touches)
    assert set(met) == {
        *(f"table: {pair}" for pair in ("Insert > DropColumn", "Insert > Kill", "DropColumn > Kill", "Kill > Kill")),
        "table: Kill > DropColumn",
        "column: Insert > DropColumn",
    }
    assert "column: DropColumn > Insert" in pairs.find_unmet_pairs(met)


def test_the_latest_result_of_a_history_counts(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    Results(tmp_path).add(History(Setup(1), failure=KeyError()), length=STEPS, cpu_s=1)
    Results(tmp_path).add(History(Setup(2)), length=STEPS, cpu_s=1)
    assert not Results(tmp_path).report(requires_pairs=False)
    Results(tmp_path).add(History(Setup(1)), length=STEPS, cpu_s=1)
    assert Results(tmp_path).report(requires_pairs=False)
    assert not Results(tmp_path).report(requires_pairs=True)
    assert capsys.readouterr().out.endswith("2 passed, 0 failed\n")
