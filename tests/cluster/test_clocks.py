"""Tests how the clocks of machines are compared, and when a jump is trusted."""

from __future__ import annotations

from pathlib import Path

import pytest

from cratepy.cluster.clocks.history_file import load_history
from cratepy.cluster.clocks.jumps import JUMPS_MAX, ClockHistory, Jump, add_reading
from cratepy.cluster.clocks.majority import judge_clocks
from cratepy.cluster.coordination.clock_reports import ClockReport
from cratepy.errors import RepositoryFailed
from cratepy.model.cluster.machines import MACHINE_ATTRIBUTE
from cratepy.model.cluster.state import ClusterState, Coordination, NodeInfo
from cratepy.storage.io.filesystem import RealFileSystem
from cratepy.storage.repository.claims import Claim
from cratepy.storage.repository.directories import DirectoryStore
from tests.fake_clock import FakeClock

_HOUR_MS = 3_600_000


def _make_node(name: str) -> NodeInfo:
    attributes = {MACHINE_ATTRIBUTE: name[0]} if "/" in name else {}
    return NodeInfo(
        id=name,
        name=name,
        ephemeral_id=name,
        host=name,
        transport_port=1,
        http_port=2,
        psql_port=3,
        attributes=attributes,
    )


def _step(history: ClockHistory, *, jump_hours: int = 0, run_hours: int = 0) -> ClockHistory:
    wall_ms = history.wall_ms + (jump_hours + run_hours) * _HOUR_MS
    return add_reading(history, wall_ms=wall_ms, elapsed_ms=run_hours * _HOUR_MS, tolerance_ms=1_000)


@pytest.mark.parametrize(
    ("voters", "hours", "expected"),
    [
        ("abc", {"a": 9, "b": 5, "c": 5}, (5, "a")),
        ("abc", {"a": 1, "b": 5, "c": 5}, (5, "a")),
        ("abc", {"a": 9, "b": 5}, (5, "ab")),
        ("abc", {"a": 9}, None),
        ("abc", {"a": 9, "b": 5, "c": 5, "d": 9, "e": 9}, (5, "ade")),
        ("abcde", {"a": 9, "b": 9, "c": 5}, (5, "abc")),
        ("a", {"a": 9, "a/1": 9, "a/2": 9, "b": 5}, (5, "ab")),
        ("abc", {"a": 9, "b": 5, "c": None}, (5, "ab")),
        ("abc", {"a": 5, "b": None}, (5, "")),
    ],
)
def test_things_expire_by_the_time_of_a_majority(
    voters: str, hours: dict[str, int | None], expected: tuple[int, str] | None
) -> None:
    nodes = {name: _make_node(name) for name in hours}
    state = ClusterState(nodes=nodes, coordination=Coordination(committed_config=tuple(voters)))
    reports = {name: None if hour is None else ClockReport(hour * _HOUR_MS) for name, hour in hours.items()}
    verdict = judge_clocks(state, reports, None)
    assert (verdict and (verdict.expiry_ms / _HOUR_MS, "".join(clock.machine for clock in verdict.wrong))) == expected


def test_each_jump_has_its_own_wait_of_at_most_a_day() -> None:
    history = _step(_step(ClockHistory(0), jump_hours=20), jump_hours=9_000, run_hours=1)
    unproven = [_step(history, run_hours=hours).unproven_ms / _HOUR_MS for hours in (0, 1, 23, 24)]
    assert unproven == [9_020, 9_000, 9_000, 0]


@pytest.mark.parametrize("hours", [-500, 500])
def test_a_correction_cancels_a_jump(hours: int) -> None:
    assert not _step(_step(ClockHistory(0), jump_hours=hours), jump_hours=-hours, run_hours=1).jumps


def test_many_jumps_are_merged_and_none_is_forgotten() -> None:
    history = ClockHistory(0)
    for _ in range(100):
        history = _step(history, jump_hours=1)
    assert (len(history.jumps), history.unproven_ms) == (JUMPS_MAX, 100 * _HOUR_MS)


def test_the_first_format_of_the_file_is_read_and_a_damaged_file_is_ignored(tmp_path: Path) -> None:
    text = '{"wall_ms":9,"jumps":[{"size_ms":4,"wait_ms":3}],"lead":{"size_ms":2,"wait_ms":1}}'
    (tmp_path / "clock").write_text(text)
    assert load_history(RealFileSystem(), tmp_path) == ClockHistory(9, (Jump(4, 3),), Jump(2, 1))
    (tmp_path / "clock").write_text(text[:20])
    assert load_history(RealFileSystem(), tmp_path) is None


def test_a_claim_on_a_repository_is_not_relied_on_after_a_jump(tmp_path: Path) -> None:
    clock = FakeClock()
    claim = Claim(DirectoryStore(tmp_path, writer="w"), "cleaning", id="c", clock=clock)
    claim.renew()
    claim.check()
    clock._wall_ms += _HOUR_MS
    with pytest.raises(RepositoryFailed):
        claim.check()


@pytest.mark.parametrize("names", [("a", "a/1"), ("a/1", "a")])
def test_a_new_process_does_not_vouch_for_a_jump_of_its_machine(names: tuple[str, str]) -> None:
    nodes = {name: _make_node(name) for name in names}
    state = ClusterState(nodes=nodes, coordination=Coordination(committed_config=("a",)))
    reports = {name: ClockReport(9 * _HOUR_MS, 4 * _HOUR_MS if name == "a" else 0) for name in names}
    verdict = judge_clocks(state, reports, None)
    assert verdict is not None
    assert verdict.expiry_ms == 5 * _HOUR_MS
