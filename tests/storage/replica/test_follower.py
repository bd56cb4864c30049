"""Checks that replicas have their primary's rows, expose none that can be rolled back, and lose none in a failover."""

from __future__ import annotations

import random
from dataclasses import replace
from pathlib import Path

import pytest

from cratepy.errors import CopiesBehind, ShardFailed, StaleRouting
from cratepy.storage.core.global_checkpoint import GlobalCheckpoint
from cratepy.storage.replica.follower import Diverged, OutOfOrder, PrimaryHistory
from cratepy.storage.shard import Shard
from cratepy.storage.term_history import TermHistory, term_of
from cratepy.storage.translog.log_batches import HistoryTrimmed
from cratepy.storage.translog.log_reader import LogCursor, LogReader
from tests import effort
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.failing_builds import failing
from tests.storage.shards import delete, insert, open_shard, scanned

SOURCES = ("_id", "c1", "c2", "_seq_no", "_primary_term", "_version")
#: A primary that has not written anything.
NEW = PrimaryHistory(TermHistory((), -1), -1)


def _primary(path: Path) -> Shard:
    shard = open_shard(path)
    shard.replication.set_global_checkpoint(GlobalCheckpoint(on_wanted=lambda: None))
    return shard


def _replica(path: Path) -> Shard:
    return open_shard(path, following=NEW)


def _rows(shard: Shard) -> list[tuple[object, ...]]:
    shard.refresh()
    return sorted(tuple(row.values()) for batch in shard.scan(SOURCES) for row in batch.to_pylist())


def _write(shard: Shard, chance: random.Random, term: int = 1) -> None:
    ids = chance.sample("abcdefghijklmnop", chance.choice((1, 1, 2, 5)))
    match chance.randrange(5):
        case 0:
            batch = delete(*ids, primary_term=term)
        case 1:
            many = {f"m{chance.randrange(10**6)}": (n, "many") for n in range(chance.choice((30, 700)))}
            batch = insert(many, primary_term=term)
        case _:
            values = {i: (chance.randrange(100), chance.choice("xyz")) for i in ids}
            batch = insert(values, kind="index", primary_term=term)
    shard.write(batch, is_awaited=chance.random() < 0.5)


def _next(reader: LogReader, size: int):
    """Read as the replication driver does: from memory, or else from the translog files."""
    try:
        return reader.read_nowait(size)
    except HistoryTrimmed:
        return reader.read(size)


def test_a_demoted_primary_refuses_to_create_a_log_reader(tmp_path: Path) -> None:
    """A caller that has just asked for the replica's checkpoint does not know about the demotion yet."""
    primary = _primary(tmp_path)
    primary.replication.set_global_checkpoint(None)
    with pytest.raises(StaleRouting):
        primary.replication.log_reader(after=-1)


@pytest.mark.parametrize("seed", effort.seeds(short=12, long=36))
def test_a_replica_has_the_rows_of_its_primary(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    primary, replica = _primary(tmp_path / "1"), _replica(tmp_path / "2")
    reader = primary.replication.log_reader(after=-1)
    for _ in range(40):
        _write(primary, chance)
        if chance.random() < 0.2:
            primary.replication.trim_feed(primary.last_seq_no)
        if chance.random() < 0.5:
            continue
        while (frame := _next(reader, chance.choice((1, 500, 10**6)))) is not None:
            confirmed = chance.choice((frame.first_seq_no - 1, frame.last_seq_no))
            replica.replication.replicate(frame, primary_term=1, global_checkpoint=confirmed)
            if chance.random() < 0.1:
                replica.flush()
        assert replica.replication.logged_seq_no == primary.last_seq_no
    while (frame := _next(reader, 10**6)) is not None:
        replica.replication.replicate(frame, primary_term=1, global_checkpoint=-1)
    replica.replication.promote(2)
    assert _rows(replica) == _rows(primary)
    for shard in (primary, replica):
        shard.close()
    again = open_shard(tmp_path / "2", create=False)
    assert _rows(again) == _rows(open_shard(tmp_path / "1", create=False))


class _Copies:
    """Three copies of a shard on three nodes, any of which can fail and return."""

    def __init__(self, path: Path, chance: random.Random) -> None:
        self.path, self.chance = path, chance
        self.term = 1
        self.leader = 0
        self.open: dict[int, Shard] = {0: _primary(path / "0")}
        self.acked: dict[int, int] = {}
        #: The primary term of every replicated operation.
        self.confirmed: list[int] = []
        for replica in (1, 2):
            self.join(replica)

    @property
    def primary(self) -> Shard:
        return self.open[self.leader]

    def following(self) -> PrimaryHistory:
        return PrimaryHistory(self.primary.replication.term_history(), len(self.confirmed) - 1)

    def join(self, number: int) -> None:
        if number in self.open:
            self.acked[number] = self.open[number].replication.follow(self.following(), primary_term=self.term)
            return
        path = self.path / str(number)
        try:
            self.open[number] = open_shard(path, following=self.following(), primary_term=self.term)
        except Diverged:
            raise AssertionError("what is not confirmed is never done") from None
        self.acked[number] = self.open[number].replication.logged_seq_no

    def send(self, number: int) -> None:
        reader = self.primary.replication.log_reader(after=self.acked[number])
        frame = _next(reader, self.chance.choice((1, 300, 10**6)))
        self.open[number].replication.replicate(
            frame, primary_term=self.term, global_checkpoint=len(self.confirmed) - 1
        )
        if frame is not None:
            self.open[number].sync()
            self.acked[number] = frame.last_seq_no

    def confirm(self) -> None:
        self.primary.sync()
        reached = min([self.primary.durable_seq_no, *self.acked.values()])
        terms = self.primary.replication.term_history().terms
        self.confirmed += [term_of(terms, seq_no) for seq_no in range(len(self.confirmed), reached + 1)]
        confirmation = self.primary.global_checkpoint
        assert confirmation is not None
        confirmation.start_tracking(reached)
        confirmation.advance(reached)

    def fail_over(self) -> None:
        """Kill the primary and promote a replica. Its unsynced operations could be lost; here they survive."""
        self.open.pop(self.leader).close()
        before, self.leader = self.leader, self.chance.choice(list(self.open))
        self.term += 1
        del self.acked[self.leader]
        self.primary.replication.promote(self.term)
        self.primary.replication.set_global_checkpoint(GlobalCheckpoint(on_wanted=lambda: None))
        for number in {0, 1, 2} - {self.leader, before}:
            self.join(number)
        self.join(before)


@pytest.mark.parametrize("seed", effort.seeds(short=10, long=25))
def test_no_replicated_operation_is_lost_in_a_failover(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    copies = _Copies(tmp_path, chance)
    for _ in range(60):
        match chance.choice(("write", "write", "write", "send", "send", "send", "confirm", "flush", "fail")):
            case "write":
                _write(copies.primary, chance, copies.term)
            case "send":
                copies.send(chance.choice(list(copies.acked)))
            case "confirm":
                copies.confirm()
            case "flush":
                number = chance.choice([*copies.acked])
                copies.open[number].flush()
            case "fail" if chance.random() < 0.5:
                copies.fail_over()
        terms = copies.primary.replication.term_history().terms
        assert [term_of(terms, seq_no) for seq_no in range(len(copies.confirmed))] == copies.confirmed
    while any(acked < copies.primary.last_seq_no for acked in copies.acked.values()):
        for number in copies.acked:
            copies.send(number)
    copies.confirm()
    for number in copies.acked:
        copies.send(number)
        assert _rows(copies.open[number]) == _rows(copies.primary)


def test_a_replica_hides_operations_above_the_global_checkpoint(tmp_path: Path) -> None:
    primary, replica = _primary(tmp_path / "1"), _replica(tmp_path / "2")
    reader = primary.replication.log_reader(after=-1)
    primary.write(insert({"a": (1, "x")}))
    primary.write(insert({"b": (2, "y")}))
    replica.replication.replicate(reader.read_nowait(10**6), primary_term=1, global_checkpoint=0)
    assert [row[0] for row in _rows(replica)] == ["a"]
    replica.replication.replicate(None, primary_term=1, global_checkpoint=1)
    assert _rows(replica) == _rows(primary)


def test_a_primary_hides_operations_that_its_replicas_lack(tmp_path: Path) -> None:
    primary = _primary(tmp_path)
    primary.write(insert({"a": (1, "x")}))
    primary.sync()
    assert primary.position_to_await(["a"]) is None
    assert primary.global_checkpoint is not None
    primary.global_checkpoint.start_tracking(0)
    primary.write(insert({"b": (1, "x")}))
    primary.sync()
    assert primary.position_to_await(["a"]) is None
    assert primary.position_to_await(["b"]) is not None
    with pytest.raises(CopiesBehind, match="up to 0, not 1"):
        primary.refresh()
    assert primary.get(["b"], ["c1"]) == [(1,)]
    primary.global_checkpoint.advance(1)
    assert primary.position_to_await(["b"]) is None
    assert [row[0] for row in _rows(primary)] == ["a", "b"]


def test_log_batches_from_an_old_primary_or_out_of_order_are_refused(tmp_path: Path) -> None:
    primary, replica = _primary(tmp_path / "1"), _replica(tmp_path / "2")
    reader = primary.replication.log_reader(after=-1)
    for name in "abc":
        primary.write(insert({name: (1, "x")}))
    first, second = reader.read_nowait(1), reader.read_nowait(1)
    with pytest.raises(OutOfOrder, match="waits for operation 0"):
        replica.replication.replicate(second, primary_term=1, global_checkpoint=-1)
    replica.replication.replicate(first, primary_term=3, global_checkpoint=-1)
    with pytest.raises(StaleRouting, match="is over"):
        replica.replication.replicate(second, primary_term=2, global_checkpoint=-1)
    with pytest.raises(OutOfOrder, match="waits for operation 1"):
        replica.replication.replicate(first, primary_term=3, global_checkpoint=-1)


def test_only_a_primary_accepts_writes(tmp_path: Path) -> None:
    replica = _replica(tmp_path)
    with pytest.raises(StaleRouting):
        replica.write(insert({"a": (1, "x")}, primary_term=2))
    replica.replication.promote(2)
    replica.write(insert({"a": (1, "x")}, primary_term=2))
    with pytest.raises(StaleRouting):
        replica.replication.replicate(None, primary_term=3, global_checkpoint=-1)
    replica.replication.demote()
    with pytest.raises(StaleRouting):
        replica.write(insert({"b": (1, "x")}, primary_term=2))


def test_a_flush_on_a_replica_keeps_the_unapplied_operations(tmp_path: Path) -> None:
    primary, replica = _primary(tmp_path / "1"), _replica(tmp_path / "2")
    for name in "abc":
        primary.write(insert({name: (1, "x")}))
    replica.replication.replicate(
        primary.replication.log_reader(after=-1).read_nowait(10**6), primary_term=1, global_checkpoint=0
    )
    replica.flush()
    replica.close()
    assert _rows(open_shard(tmp_path / "2", create=False)) == _rows(primary)


def test_flushed_operations_stay_readable_only_while_files_are_pinned(tmp_path: Path) -> None:
    primary = open_shard(tmp_path)
    core = primary._core

    def cursor(after: int) -> LogCursor:
        return LogCursor(core.files, core.directory, core.log, after=after)

    for name in "abc":
        primary.write(insert({name: (1, "x")}))
    primary.replication.pin_files()
    primary.flush()
    frame = cursor(-1).read(10**6)
    assert frame is not None
    assert frame.last_seq_no == 2
    primary.replication.unpin_files()
    primary.write(insert({"d": (1, "x")}))
    primary.sync()
    with pytest.raises(HistoryTrimmed):
        cursor(-1).read(1)
    frame = cursor(2).read(1)
    assert frame is not None
    assert (frame.first_seq_no, frame.last_seq_no) == (3, 3)


def test_a_copy_that_applied_operations_its_primary_lacks_has_diverged(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    shard.write(insert({"a": (1, "x")}))
    shard.write(insert({"b": (1, "x")}))
    shard.flush()
    shard.close()
    with pytest.raises(Diverged):
        open_shard(tmp_path, following=PrimaryHistory(TermHistory(((0, 1), (1, 2)), 5), 5), primary_term=2)
    open_shard(tmp_path, following=PrimaryHistory(TermHistory(((0, 1), (2, 2)), 5), 5), primary_term=2)


def test_a_retried_write_is_applied_once_across_a_failover(tmp_path: Path) -> None:
    primary, replica = _primary(tmp_path / "1"), _replica(tmp_path / "2")
    primary.write(insert({"a": (1, "x")}))
    named = replace(insert({"a": (2, "y"), "b": (3, "z"), "c": (4, "z")}), operation="op-1")
    first = primary.write(named)
    assert first.failures == [(0, "duplicate")]
    assert primary.write(named).versions == first.versions == [0, 1, 1]
    replica.replication.replicate(
        primary.replication.log_reader(after=-1).read_nowait(10**6), primary_term=1, global_checkpoint=0
    )
    replica.replication.promote(2)
    again = replica.write(replace(named, primary_term=2))
    assert (again.failures, again.first_seq_no, again.versions, again.primary_term) == (
        first.failures, first.first_seq_no, first.versions, 1
    )  # fmt: skip
    assert [row[:2] for row in _rows(replica)] == [("a", 1), ("b", 3), ("c", 4)]
    assert not replica.replication.may_have_forgotten("op-2", since=0)


def test_a_copy_with_flushed_rows_may_have_forgotten_a_write(tmp_path: Path) -> None:
    shard = open_shard(tmp_path)
    shard.write(insert({"a": (1, "x")}))
    shard.close()
    clock = FakeClock(seed=0)
    clock.advance(100)
    again = open_shard(tmp_path, create=False, clock=clock)
    assert not again.replication.may_have_forgotten("op", since=0), "everything was in the log"
    again.close()
    again = open_shard(tmp_path, create=False, clock=clock)
    assert again.replication.may_have_forgotten("op", since=99)
    assert not again.replication.may_have_forgotten("op", since=101)


def test_a_search_on_a_replica_sees_what_a_search_on_the_primary_has_seen(tmp_path: Path) -> None:
    primary, replica = _primary(tmp_path / "1"), _replica(tmp_path / "2")
    reader = primary.replication.log_reader(after=-1)

    def send() -> None:
        replica.replication.replicate(
            reader.read_nowait(10**6),
            primary_term=1,
            global_checkpoint=primary.last_seq_no,
            visible_seq_no=primary.visible_seq_no,
        )

    primary.write(insert({"a": (1, "x")}))
    send()
    replica.prepare_for_search()
    assert (replica.needs_refresh, replica.row_count()) == (False, 0), "the primary was not refreshed"
    primary.refresh()
    send()
    assert replica.needs_refresh
    assert len(replica.scan(["c1"])) == 1
    assert not replica.needs_refresh
    primary.write(delete("nothing"))
    primary.refresh()
    send()
    replica.prepare_for_search()
    assert not replica.needs_refresh, "there was nothing to show"


def test_operations_replayed_by_a_primary_are_in_doubt_until_replicated(tmp_path: Path) -> None:
    primary = _primary(tmp_path)
    primary.write(insert({"a": (1, "x")}))
    primary.close()
    again = open_shard(tmp_path, create=False, primary_term=2)
    assert not again.replication.was_fully_replicated
    assert again.in_doubt_seq_no is None, "it is alone"
    confirmation = GlobalCheckpoint(on_wanted=lambda: None)
    again.replication.set_global_checkpoint(confirmation)
    confirmation.start_tracking(again.replication.checkpoint_at_open)
    assert again.in_doubt_seq_no == 0
    confirmation.advance(0)
    assert again.in_doubt_seq_no is None
    again.close()
    again = open_shard(tmp_path, create=False, primary_term=3)
    assert not again.replication.was_fully_replicated, (
        "the flush at the end of an opening knows nothing of other copies"
    )
    again.replication.set_global_checkpoint(confirmation)
    again.flush()
    again.close()
    assert open_shard(tmp_path, create=False, primary_term=4).replication.was_fully_replicated


def test_a_copy_recovered_from_files_knows_which_operations_are_not_replicated(tmp_path: Path) -> None:
    """After a full restart, a primary's files may hold operations that another in-sync copy lacks."""
    primary = open_shard(tmp_path)
    primary.write(insert({"a": (1, "x")}))
    primary.write(insert({"b": (1, "x")}))
    primary.flush()
    lineage = primary.replication.term_history()
    primary.close()
    replica = open_shard(tmp_path, following=PrimaryHistory(lineage, 0))
    assert (replica.last_seq_no, replica.replication.is_fully_replicated) == (1, False)
    replica.flush()
    replica.close()
    replica = open_shard(tmp_path, following=PrimaryHistory(lineage, 0))
    assert replica.replication.promote(2) == 0
    replica.close()
    replica = open_shard(tmp_path, following=PrimaryHistory(lineage, 0), primary_term=2)
    replica.replication.replicate(None, primary_term=2, global_checkpoint=1)
    assert replica.replication.is_fully_replicated
    assert replica.replication.promote(3) == 1


def test_each_copy_reports_the_global_checkpoint_that_it_knows(tmp_path: Path) -> None:
    primary, replica = _primary(tmp_path / "1"), _replica(tmp_path / "2")
    reader = primary.replication.log_reader(after=-1)
    primary.write(insert({"a": (1, "x"), "b": (2, "y")}, primary_term=1))
    assert primary.global_checkpoint is not None
    primary.global_checkpoint.start_tracking(0)
    replica.replication.replicate(_next(reader, 10**6), primary_term=1, global_checkpoint=-1)
    assert [copy.replication.limit_to_global_checkpoint(1) for copy in (primary, replica)] == [0, -1]
    primary.replication.set_global_checkpoint(None)
    assert primary.replication.limit_to_global_checkpoint(1) == 1


def test_a_replica_that_cannot_build_segments_shows_its_rows_up_to_a_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "STUCK_REPLICA_BYTES_MAX", 20_000)
    primary, replica = _primary(tmp_path / "p"), _replica(tmp_path / "r")
    replica.buffer_bytes_max = 1_000
    reader = primary.replication.log_reader(after=-1)

    def send(count: int) -> None:
        for _ in range(count):
            primary.write(insert({f"r{primary.last_seq_no}": (1, "x")}))
            primary.sync()
            last = primary.last_seq_no
            frame = _next(reader, 10_000)
            replica.replication.replicate(frame, primary_term=1, global_checkpoint=last, visible_seq_no=last)
            replica.enforce_limits()

    with failing():
        send(10)
        assert replica.is_buffer_full
        assert len(scanned(replica)) == 10
        with pytest.raises(ShardFailed, match="more rows than it can buffer"):
            send(100)
