"""Checks that a completed snapshot keeps all its files despite concurrent cleanups, crashes and slow nodes.

In hundreds of random histories, several clusters create and drop snapshots that share files in one repository.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from cratepy.errors import RepositoryFailed
from cratepy.storage.repository.claims import Claim
from cratepy.storage.repository.cleaning import clean
from cratepy.storage.repository.directories import DirectoryStore
from cratepy.storage.repository.layout import SnapshotContents, SnapshotHead, SnapshotLibrary, data_names
from cratepy.storage.repository.transfer import missing_files, send_file
from tests import effort
from tests.fake_clock import FakeClock
from tests.named_limits import limits
from tests.storage.repository.interleaved import TurnStore, World
from tests.storage.repository.manifests import head, id_of, manifest, pieces

_HISTORIES = 300


class _History:
    def __init__(self, seed: int) -> None:
        self.world = World(seed, check=self.check)
        #: The snapshots that were reported as complete, and the objects that each needs.
        self.reported: dict[str, set[str]] = {}
        self.made = 0
        for number in range(self.world.random.randint(2, 4)):
            self.world.add(self._maker(number) if number else self._dropper())

    def run(self) -> None:
        self.world.run()
        if self.world.problems:
            raise self.world.problems[0]

    def check(self) -> None:
        for name, needed in self.reported.items():
            missing = needed - self.world.objects.keys()
            assert not missing, f"snapshot {name} lacks {sorted(missing)}"

    def _maker(self, number: int) -> Callable[[], None]:
        wanted = [self.world.random.sample(range(1, 5), self.world.random.randint(1, 3)) for _ in range(3)]

        def work() -> None:
            for turn, segments in enumerate(wanted):
                self._make(f"s{number}-{turn}", sorted(segments))

        return work

    def _make(self, name: str, segments: list[int]) -> None:
        store, clock = TurnStore(self.world), self.world.clock
        shard = manifest("t", segments)
        claim = Claim(store, "snapshot", id=name, clock=clock)
        while claim.other_claims("cleaning"):
            continue
        for file in missing_files(store, shard):
            if claim.is_due:
                claim.renew()
            send_file(store, file, pieces("t", file), pace=lambda size: None)
        contents = SnapshotContents(tables=(), shards=(shard,))
        SnapshotLibrary(store).write(
            contents,
            snapshot_id=id_of(name),
            attempt=id_of("1"),
            describe=lambda key, size: head(name, key, size),
            check=claim.check,
        )
        self.reported[name] = {f"contents/{id_of(name)}-{id_of('1')}", *data_names(shard).values()}
        self.made += 1
        claim.release()

    def _dropper(self) -> Callable[[], None]:
        def work() -> None:
            store = TurnStore(self.world)
            library = SnapshotLibrary(store)
            for turn in range(4):
                for key in library.head_keys()[:1]:
                    self.reported.pop(library.head(key).name, None)
                    library.drop([key])
                claim = Claim(store, "cleaning", id=f"c{turn}", clock=self.world.clock)
                clean(library, claim)
                claim.release()

        return work


def _fails() -> int | None:
    """Return the first seed whose history makes a snapshot lose a file, or None."""
    for seed in range(_HISTORIES):
        try:
            _History(seed).run()
        except AssertionError:
            return seed
    return None


def test_a_completed_snapshot_never_loses_a_file() -> None:
    made = 0
    for seed in effort.seeds(short=_HISTORIES, long=3 * _HISTORIES):
        history = _History(seed)
        history.run()
        made += history.made
    assert made > _HISTORIES


def _sees_nobody(self: Claim, kind: str) -> list[str]:
    self.renew()
    return []


def test_the_histories_detect_lost_files_if_claims_are_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Claim, "other_claims", _sees_nobody)
    assert _fails() is not None


def test_an_expired_claim_creates_no_snapshot_even_after_renewal(tmp_path: Path) -> None:
    clock, store = FakeClock(), DirectoryStore(tmp_path, writer="w")
    claim = Claim(store, "snapshot", id="s", clock=clock)
    claim.renew()
    clock.advance(limits.REPOSITORY_CLAIM_RENEWED_S)
    claim.renew()
    claim.check()
    clock.advance(limits.REPOSITORY_CLAIM_S)
    claim.renew()
    with pytest.raises(RepositoryFailed, match="too slow"):
        SnapshotLibrary(store).write(
            SnapshotContents(tables=(), shards=()),
            snapshot_id="s",
            attempt="1",
            describe=lambda key, size: head("s", key, size),
            check=claim.check,
        )
    assert SnapshotLibrary(store).head_keys() == []


def test_cleanup_defers_to_live_claims_and_removes_the_files_of_expired_ones(tmp_path: Path) -> None:
    clock, store, shard = FakeClock(), DirectoryStore(tmp_path, writer="w"), manifest("t", [1, 2])
    Claim(store, "snapshot", id="other", clock=clock).renew()
    for file in missing_files(store, shard):
        send_file(store, file, pieces("t", file), pace=lambda size: None)
    waited = clean(SnapshotLibrary(store), Claim(store, "cleaning", id="1", clock=clock))
    assert (waited.objects, "claims/snapshot-other" in waited.skip_reason) == (0, True)
    path = tmp_path / "claims" / "snapshot-other"
    long_ago = path.stat().st_mtime - limits.REPOSITORY_CLAIM_S - 1
    os.utime(path, (long_ago, long_ago))
    assert clean(SnapshotLibrary(store), Claim(store, "cleaning", id="2", clock=clock)).objects == 6
    assert list(store.names("data")) == []


def test_a_snapshot_head_round_trips_through_msgpack() -> None:
    one = head("s", "contents/x", 5)
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(one), type=SnapshotHead) == one
