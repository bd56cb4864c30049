"""Tests when a snapshot policy runs, what it drops, and how it keeps older nodes away."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.state import state_log
from cratepy.cluster.state.features import find_unknown_feature
from cratepy.cluster.state.state_log import StateDamaged, StateLog
from cratepy.model.cluster.commands import BeginPolicyRun
from cratepy.model.cluster.schedules import advance_slot, find_next_slot
from cratepy.model.cluster.snapshot_policies import (
    OwnSnapshot,
    PolicyOptions,
    SnapshotPolicy,
    find_last_good,
    select_expired,
)
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.node.capabilities import Capability

POLICY = SnapshotPolicy(
    id="abcdef", name="p", owner="crate", repository="r", tables=None, options=PolicyOptions(schedule="1 minute")
)
STATE = ClusterState(version=1, snapshot_policies={"p": POLICY})


def _ms(text: str) -> int:
    return int(datetime.fromisoformat(text).timestamp()) * 1000


@pytest.mark.parametrize(
    ("after", "expected"),
    [
        ("2027-01-04T02:30+01:00", "2027-01-05T02:30+01:00"),
        ("2027-03-28T01:00+01:00", "2027-03-28T03:00+02:00"),
        ("2027-10-31T02:30+02:00", "2027-11-01T02:30+01:00"),
        ("2027-10-31T02:10+01:00", "2027-11-01T02:30+01:00"),
    ],
)
def test_a_daily_run_happens_once_when_clocks_change(after: str, expected: str) -> None:
    assert find_next_slot("30 2 * * *", "Europe/Berlin", after_ms=_ms(after)) == _ms(expected)


@pytest.mark.parametrize(("now_s", "next_s"), [(590, 600), (600, 660), (620, 660), (650, 710), (9000, 9060), (5, 65)])
def test_an_interval_keeps_its_rhythm_and_makes_up_for_nothing(now_s: int, next_s: int) -> None:
    assert advance_slot("1 minute", None, slot_ms=600_000, now_ms=now_s * 1000) == next_s * 1000


@given(st.lists(st.tuples(st.booleans(), st.integers(0, 9)), max_size=8), st.integers(1, 4), st.booleans())
def test_the_last_good_snapshot_is_never_dropped(runs: list[tuple[bool, int]], count: int, has_age: bool) -> None:
    snapshots = [
        OwnSnapshot(name=replace(POLICY, runs=run).name_next_snapshot(0), started_ms=second * 1000, is_good=is_good)
        for run, (is_good, second) in enumerate(runs, 12)
    ]
    options = PolicyOptions(keep_count=count, keep_for="5 seconds" if has_age else None)
    expired = select_expired(snapshots[::-1], options, 10_000)
    good = [one for one in snapshots if one.is_good]
    kept = [one for one in good[-count:] if not has_age or one.started_ms >= 5_000 or one is good[-1]]
    assert [one for one in good if one not in expired] == kept
    assert find_last_good(snapshots) == (good[-1] if good else None)
    assert good or not expired


def test_another_cluster_or_policy_derives_other_ids() -> None:
    policies = ((POLICY, "one"), (POLICY, "other"), (replace(POLICY, id="fedcba"), "one"))
    assert len({policy.derive_snapshot_id("name", cluster_uuid=uuid) for policy, uuid in policies}) == 3


def test_a_run_that_two_masters_begin_happens_once() -> None:
    run = BeginPolicyRun(policy_id=POLICY.id, runs=0, now_ms=1, error="no table")
    once = apply(STATE, run)
    assert once.snapshot_policies["p"].outcomes.failures == 1
    assert apply(once, run) == once


def test_a_policy_keeps_older_nodes_from_joining_and_from_reading_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    older = Capability.SNAPSHOT_POLICIES - 1
    assert find_unknown_feature(STATE, older) is not None
    assert find_unknown_feature(STATE, Capability.SNAPSHOT_POLICIES) is None
    assert find_unknown_feature(ClusterState(), older) is None
    log = StateLog(tmp_path, cluster_name="crate")
    log.save(1, STATE)
    log.close()
    log = StateLog(tmp_path, cluster_name="crate")
    log.close()
    assert log.state == STATE
    monkeypatch.setattr(state_log, "PROTOCOL_LEVEL", older)
    with pytest.raises(StateDamaged, match="later version"):
        StateLog(tmp_path, cluster_name="crate")
