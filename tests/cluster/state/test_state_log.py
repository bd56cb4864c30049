"""Tests that the state log survives restarts, rejects corruption and stays intact on a full disk."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from cratepy.cluster.state.diff import diff
from cratepy.cluster.state.state_log import StateDamaged, StateLog, StateLogFull
from cratepy.model.catalog.catalog_objects import UserMapping
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.passwords import parse_verifier, verify_password
from cratepy.model.catalog.roles import Access, JwtIdentity
from cratepy.model.cluster.partitions import full_definition, partitions_of
from cratepy.model.cluster.state import AppliedChange, ClusterState, Coordination
from tests import effort
from tests.archives import unpack
from tests.cluster.states import THREE, created, next_version, started
from tests.named_limits import limits
from tests.storage.simulated_disk import PowerCut, SimulatedDisk

replace = msgspec.structs.replace
HOME = Path("/state")


@pytest.fixture(autouse=True)
def no_reserve(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disable the reserved space, so that a file holds only its records. Tests of the reserve enable it again."""
    monkeypatch.setattr(limits, "STATE_LOG_RESERVE_BYTES", 0)


def _states(count: int) -> list[ClusterState]:
    states = [replace(THREE, cluster_name="c")]
    for number in range(count):
        states.append(next_version(created(states[-1], f"t{number}", shards=1)))
    return states


def _saved(path: Path, states: list[ClusterState]) -> Path:
    log = StateLog(path, cluster_name="c")
    for term, state in enumerate(states, 1):
        log.save(term, state)
    log.close()
    return max(path.glob("state-*"))


def test_the_last_saved_term_and_state_are_read_again(tmp_path: Path) -> None:
    states = _states(5)
    for count in range(len(states) + 1):
        directory = tmp_path / str(count)
        directory.mkdir()
        _saved(directory, states[:count])
        log = StateLog(directory, cluster_name="c")
        assert (log.term, log.state) == (count, states[count - 1] if count else ClusterState(cluster_name="c"))
        log.save(count + 7, log.state)  # a new term without a new state
        log.close()
        assert StateLog(directory, cluster_name="c").term == count + 7


def test_the_password_of_a_dropped_user_mapping_leaves_the_disk(tmp_path: Path) -> None:
    mapping = UserMapping(name=RelationName("", "ann"), server="shop", options={"password": "open sesame"})
    (first,) = _states(0)
    second = next_version(replace(first, objects={mapping.key: mapping}))
    third = next_version(replace(second, objects={}))
    _saved(tmp_path, [first, second, third])
    assert not [file for file in tmp_path.iterdir() if b"open sesame" in file.read_bytes()]
    assert StateLog(tmp_path, cluster_name="c").state == third


def test_a_precomputed_diff_produces_the_same_log(tmp_path: Path) -> None:
    states = _states(5)
    known, found = tmp_path / "known", tmp_path / "found"
    for directory in (known, found):
        directory.mkdir()
    file = _saved(found, states)
    log = StateLog(known, cluster_name="c")
    for term, state in enumerate(states, 1):
        log.write(term, state, diff(log.state, state))
    log.close()
    assert (known / file.name).read_bytes() == file.read_bytes()
    with pytest.raises(AssertionError):
        StateLog(known, cluster_name="c").write(9, states[1], diff(states[0], states[1]))


def test_a_prepared_log_never_starts_a_generation_during_a_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "STATE_LOG_BYTES_MIN", 100)
    begun: list[bool] = []
    begin = StateLog._begin_generation

    def watched(log: StateLog, term: int, state: ClusterState) -> None:
        begun.append(is_writing)
        begin(log, term, state)

    is_writing = False
    monkeypatch.setattr(StateLog, "_begin_generation", watched)
    log = StateLog(tmp_path, cluster_name="c")
    for term, state in enumerate(_states(20), 1):
        is_writing = True
        log.write(term, state)
        is_writing = False
        log.prepare()
    assert len(begun) > 2
    assert not any(begun)
    assert StateLog(tmp_path, cluster_name="c").state == log.state


def test_a_committed_configuration_of_the_same_version_is_saved(tmp_path: Path) -> None:
    state = replace(started(created(THREE)), cluster_name="c")
    committed = replace(
        state, coordination=Coordination(term=0, committed_config=("a",), is_cluster_uuid_committed=True)
    )
    log = StateLog(tmp_path, cluster_name="c")
    log.save(0, state)
    log.save(0, committed)
    assert StateLog(tmp_path, cluster_name="c").state == committed


def test_a_torn_last_record_is_cut_off_at_every_byte(tmp_path: Path) -> None:
    states = _states(2)
    file = _saved(tmp_path, states[:2])
    before = file.read_bytes()
    log = StateLog(tmp_path, cluster_name="c")
    log.save(3, states[2])
    log.close()
    after = file.read_bytes()
    for size in range(len(before), len(after)):
        file.write_bytes(after[:size])
        log = StateLog(tmp_path, cluster_name="c")
        assert (log.term, log.state) == (2, states[1])
        log.close()
        assert file.read_bytes() == before
    file.write_bytes(after)
    assert StateLog(tmp_path, cluster_name="c").state == states[2]


def test_corruption_before_valid_records_is_rejected(tmp_path: Path) -> None:
    file = _saved(tmp_path, _states(4))
    good = file.read_bytes()
    for place in range(0, len(good) // 2, 7):
        bad = bytearray(good)
        bad[place] ^= 0xFF
        file.write_bytes(bad)
        with pytest.raises(StateDamaged):
            StateLog(tmp_path, cluster_name="c")


def test_a_new_generation_starts_when_the_diffs_outgrow_the_first_record(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "STATE_LOG_BYTES_MIN", 2_000)
    states = _states(60)
    file = _saved(tmp_path, states)
    assert [entry.name for entry in tmp_path.iterdir()] == [file.name]
    assert file.name != "state-1"
    assert StateLog(tmp_path, cluster_name="c").state == states[-1]


def test_a_crash_while_starting_a_generation_leaves_a_readable_state(tmp_path: Path) -> None:
    states = _states(2)
    file = _saved(tmp_path, states)
    (tmp_path / "state-2.tmp").write_bytes(b"half")
    log = StateLog(tmp_path, cluster_name="c")
    assert log.state == states[-1]
    log.close()
    (tmp_path / "state-2").write_bytes(file.read_bytes())  # renamed, but the old file is not yet deleted
    assert StateLog(tmp_path, cluster_name="c").state == states[-1]
    assert sorted(entry.name for entry in tmp_path.iterdir()) == ["state-2"]


def test_after_a_failed_write_the_log_is_not_used_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = StateLog(tmp_path, cluster_name="c")

    def fail(_: int) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(os, "fdatasync", fail)
    with pytest.raises(OSError, match="Input/output"):
        log.save(1, log.state)
    monkeypatch.undo()
    with pytest.raises(AssertionError):
        log.save(2, log.state)


def test_the_data_of_another_cluster_is_refused(tmp_path: Path) -> None:
    _saved(tmp_path, _states(1))
    with pytest.raises(StateDamaged, match=r"belongs to cluster \[c\]"):
        StateLog(tmp_path, cluster_name="other")


# --- a full disk -----------------------------------------------------------------------------------------------------


def _disk() -> SimulatedDisk:
    disk = SimulatedDisk()
    disk.make_directory(HOME)
    return disk


def _log(disk: SimulatedDisk) -> StateLog:
    return StateLog(HOME, cluster_name="c", files=disk)


def test_a_write_to_a_full_disk_leaves_the_log_unchanged_and_can_be_retried() -> None:
    states = _states(2)
    disk = _disk()
    log = _log(disk)
    log.save(1, states[0])
    before = disk.read(HOME / "state-1")
    for room in range(1, 200, 7):  # however much of the record fits
        disk.quota = disk.used() + room
        with pytest.raises(StateLogFull, match="No space left on device"):
            log.save(2, states[1])
        assert (log.term, log.state) == (1, states[0])
        assert disk.read(HOME / "state-1") == before
        assert (_log(disk).term, _log(disk).state) == (1, states[0])
    disk.quota = None
    log.save(2, states[1])
    log.save(3, states[2])
    assert (_log(disk).term, _log(disk).state) == (3, states[2])


def test_a_log_that_cannot_be_truncated_durably_is_not_used_again() -> None:
    states = _states(1)
    disk = _disk()
    log = _log(disk)
    log.save(1, states[0])
    disk.quota = disk.used() + 50
    disk.failing_sync = disk.syncs + 1
    with pytest.raises(OSError, match="Input/output") as caught:
        log.save(2, states[1])
    assert not isinstance(caught.value, StateLogFull)
    with pytest.raises(AssertionError):
        log.save(2, states[1])


def test_states_are_saved_into_reserved_space_when_the_disk_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STATE_LOG_RESERVE_BYTES", 8_000)
    states = _states(40)
    disk = _disk()
    log = _log(disk)
    log.save(1, states[0])
    disk.quota = disk.used()  # rows have filled the rest of the disk
    saved = 0
    with pytest.raises(StateLogFull):
        for term, state in enumerate(states[1:], 2):
            log.save(term, state)
            saved += 1
    assert saved > 5
    assert log.state == states[saved]
    disk.quota = disk.used() + 20_000
    log.save(90, states[saved + 1])
    assert log.reserved_bytes >= 8_000  # reserved again as soon as there is space
    again = _log(disk)
    assert (again.term, again.state) == (90, states[saved + 1])
    assert again.reserved_bytes >= 8_000


def test_the_old_generation_stays_in_use_when_there_is_no_space_for_a_new_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STATE_LOG_RESERVE_BYTES", 30_000)
    monkeypatch.setattr(limits, "STATE_LOG_BYTES_MIN", 2_000)
    states = _states(60)
    disk = _disk()
    log = _log(disk)
    log.save(1, states[0])
    disk.quota = disk.used() + 100
    for term, state in enumerate(states[1:20], 2):
        log.save(term, state)
    assert disk.names(HOME) == ["state-1"]
    assert (_log(disk).term, _log(disk).state) == (20, states[19])
    disk.quota = None
    log = _log(disk)
    for term, state in enumerate(states[20:60], 21):
        log.save(term, state)
    assert disk.names(HOME) not in ([], ["state-1"])
    assert (_log(disk).term, _log(disk).state) == (60, states[59])


def _histories(quota_after: int | None) -> Iterator[tuple[int, SimulatedDisk, int, list[ClusterState], bool]]:
    """Save states with a power cut at each file system call in turn.

    Yield (seed, disk, last saved term, states, was cut).
    """
    states = _states(12)
    for seed in effort.seeds(short=400, long=1200):
        disk, saved = _disk(), 0
        log = _log(disk)
        disk.sync_directory(HOME.parent)
        disk.cut_at = disk.calls + 1 + seed % 60
        try:
            for term, state in enumerate(states, 1):
                if quota_after is not None and term == quota_after:
                    disk.quota = disk.used() + seed % 500
                try:
                    log.save(term, state)
                except StateLogFull:
                    disk.quota = None
                    log.save(term, state)
                saved = term
        except PowerCut:
            yield seed, disk, saved, states, True
        else:
            yield seed, disk, saved, states, False


@pytest.mark.parametrize("quota_after", [None, 2, 5])
def test_a_power_cut_at_any_call_loses_nothing_that_was_saved(
    quota_after: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The histories include new generations and a temporarily full disk."""
    monkeypatch.setattr(limits, "STATE_LOG_RESERVE_BYTES", 1_500)
    monkeypatch.setattr(limits, "STATE_LOG_BYTES_MIN", 1_000)
    cuts = 0
    for seed, disk, saved, states, is_cut in _histories(quota_after):
        disk.power_cut(random.Random(seed))
        disk.quota = None
        log = _log(disk)
        assert log.term in (saved, saved + 1), seed
        assert log.state == (states[log.term - 1] if log.term else ClusterState(cluster_name="c")), seed
        log.save(99, log.state)
        assert _log(disk).term == 99
        cuts += is_cut
    assert cuts > 100


def test_a_state_without_done_changes_is_read_and_can_be_extended(tmp_path: Path) -> None:
    """``state_1`` was written in the first format."""
    unpack(Path(__file__).parent / "fixtures" / "state_1.tar.gz", tmp_path)
    log = StateLog(tmp_path / "_state", cluster_name=None)
    state = log.state
    assert state.done == ()
    assert [str(table.definition.name) for table in state.tables.values()] == ["doc.kept"]
    newer = replace(state, version=state.version + 1, done=(AppliedChange("a", state.version + 1),))
    log.save(log.term, newer)
    log.close()
    again = StateLog(tmp_path / "_state", cluster_name=None)
    assert again.state == newer
    again.close()


def test_a_state_with_a_relocating_copy_is_read(tmp_path: Path) -> None:
    """``state_2`` was written by the first version that relocates shards, and includes full disks and a relocation."""
    unpack(Path(__file__).parent / "fixtures" / "state_2.tar.gz", tmp_path)
    log = StateLog(tmp_path / "_state", cluster_name=None)
    state = log.state
    log.close()
    assert state.full_disks == {"a": "low"}
    (table,) = state.tables.values()
    source, target = table.routing[0].copies
    assert (source.node_id, target.node_id, target.replaces) == ("a", "b", source.allocation_id)
    assert table.routing[1].copies[0].attempt == 1


def test_a_state_with_users_is_read(tmp_path: Path) -> None:
    """``state_3`` was written by the first version that has users."""
    unpack(Path(__file__).parent / "fixtures" / "state_3.tar.gz", tmp_path)
    log = StateLog(tmp_path / "_state", cluster_name=None)
    state = log.state
    log.close()
    ann, readers = state.roles["ann"], state.roles["readers"]
    assert ann.password is not None
    assert verify_password("pencil", parse_verifier(ann.password))
    assert (ann.jwt, ann.settings) == (JwtIdentity(iss="https://i", username="a"), {"search_path": "hers"})
    assert Access(state.roles, "ann").may("DQL", "doc", "t")
    assert [(p.permission, p.on.ident, p.is_denied) for p in readers.privileges] == [
        ("DML", "doc.t", True),
        ("DQL", "doc", False),
    ]


def test_a_state_with_a_departed_node_is_read(tmp_path: Path) -> None:
    """``state_5`` is from the master of three nodes, of which one was killed while it had a lease."""
    unpack(Path(__file__).parent / "fixtures" / "state_5.tar.gz", tmp_path)
    log = StateLog(tmp_path / "_state", cluster_name=None)
    state = log.state
    log.close()
    (departed,) = state.coordination.departed
    assert len(state.nodes) == 2
    assert departed not in state.nodes
    assert "keeper" in state.roles


def test_a_state_with_partitions_is_read(tmp_path: Path) -> None:
    """``state_4`` was written by the first version that has partitions, as diffs against a state without any."""
    unpack(Path(__file__).parent / "fixtures" / "state_4.tar.gz", tmp_path)
    log = StateLog(tmp_path / "_state", cluster_name=None)
    state = log.state
    log.close()
    (table,) = (table for table in state.tables.values() if table.definition.partitioned_by)
    found = {
        values: full_definition(state, state.tables[uuid])
        for values, uuid in partitions_of(state, table.definition.uuid).by_values.items()
    }
    assert {values: (full.shards, full.settings) for values, full in found.items()} == {
        ("1", "at"): (2, {}),
        ("1", "de"): (2, {"blocks.write": True}),
        ("3", "at"): (3, {}),
    }
    assert {tuple(column.name for column in full.columns) for full in found.values()} == {("id", "day", "land", "n")}
    assert all(len(state.tables[full.uuid].routing) == full.shards for full in found.values())
