"""Keeps a repository in the failing object store, with a snapshot policy and other people's files in it.

- Each snapshot is handed to the drills when it is dropped, or at the end.
- The policy drops a good snapshot only while it has as many other good ones as it has to keep.
- Foreign files stay, even those that look like a repository's own.
- In the end the policy has its number of snapshots, and the bucket has no file that their restores do not read.
"""

from __future__ import annotations

import posixpath
import random
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from cratepy.storage.repository.layout import snapshot_name_of
from harness.processes import polls
from tests.chaos.drills import Check, Drill, Drills
from tests.chaos.sessions import PATIENCE_S, POLL_S, Session
from tests.chaos.store import BUCKET, Store, is_head

REPOSITORY: Final = "bucket"
_POLICY: Final = "regular"
_KEEP_COUNT: Final = 2
_FOREIGN: Final = ("notes.txt", "data/2026/report.csv", "contents/index.html", "snapshots/README", "claims/insurance")


class Bucket:
    """The store, the repository in it and the policy."""

    def __init__(self, drills: Drills, *, seed: int) -> None:
        self.store = Store(seed=seed, failures=drills.failures, on_dropped=self._on_dropped)
        self._drills = drills
        self._chance = random.Random(seed)
        self._has_policy = self._has_nested_repository = False

    def create_repository(self, session: Session) -> None:
        session.ask(f"CREATE REPOSITORY {REPOSITORY} {self.store.describe_repository(BUCKET, is_read_only=False)}")
        for key in _FOREIGN:
            self.store.plant(key, b"not a part of any snapshot")

    def create_policy(self, session: Session, checks: Mapping[str, Check]) -> None:
        """Have the tables that have these checks saved regularly."""
        self._drills.checks[_POLICY] = checks
        self._has_policy = True
        session.ask(
            f"CREATE SNAPSHOT POLICY {_POLICY} REPOSITORY {REPOSITORY} TABLE {', '.join(checks)} "
            f"WITH (schedule = '15 seconds', keep_count = {_KEEP_COUNT}, verify_interval = '30 seconds')"
        )

    def watch(self, session: Session, _number: int) -> None:
        """Note the policy's latest success, which has to be among the snapshots that are compared."""
        rows = session.ask("SELECT last_success_snapshot FROM sys.snapshot_policies").rows
        self._drills.reported.update(name for (name,) in rows if name is not None)

    def plant_files(self) -> None:
        """Put a foreign file beside one of the repository's. Once, also put a whole repository below ``data/``."""
        own = self.store.list_own()
        if files := sorted(key for key in own if key.startswith("data/")):
            self.store.plant(f"{posixpath.dirname(self._chance.choice(files))}/notes.txt", b"a note")
        if not self._has_nested_repository and any(is_head(*item) for item in own.items()):
            self._has_nested_repository = True
            for key, data in own.items():
                self.store.plant(f"data/nested/{key}", data)

    def finish(self, session: Session) -> None:
        """Stop the policy, compare the remaining snapshots, and wait for the last cleanup. Raises AssertionError."""
        if self._has_policy:
            self._finish_policy(session)
        session.wait_for("SELECT name FROM sys.snapshots WHERE state = 'IN_PROGRESS'", lambda rows: not rows)
        needed: set[str] = set()

        def note_needed(copy: str, _states: Mapping[str, str]) -> None:
            needed.update(self.store.remove_copy(copy))

        for key, copy in self.store.copy_heads().items():
            self._add_drill(copy, key, partial(note_needed, copy))
        self._drills.finish()
        if self._drills.failures:
            return
        left = {snapshot_name_of(key) for key in self.store.heads} - self._drills.states.keys()
        assert not left, f"these snapshots were not compared: {sorted(left)}"
        # Partial snapshots were not restored, so the files that they need are unknown.
        for key in self.store.list_own().keys() & self.store.heads:
            if self._drills.states[name := snapshot_name_of(key)] != "SUCCESS":
                session.ask(f'DROP SNAPSHOT {REPOSITORY}."{name}"')
        for _ in polls(PATIENCE_S, interval_s=POLL_S):
            files = {
                key for key, data in self.store.list_own().items() if data and key.startswith(("data/", "contents/"))
            }
            if files <= needed:
                return
        raise AssertionError(f"{len(files - needed)} files that no snapshot needs stay: {sorted(files - needed)[:5]}")

    def _finish_policy(self, session: Session) -> None:
        """Wait until the policy has replaced all its snapshots and verified one without an error, and disable it."""
        now_ms = time.time() * 1000
        session.ask(f"ALTER SNAPSHOT POLICY {_POLICY} SET (schedule = '3 seconds', verify_interval = '3 seconds')")
        session.wait_for(
            f"SELECT state, started > {now_ms:.0f} FROM sys.snapshots WHERE name LIKE '{_POLICY}-%' "
            "AND state IN ('SUCCESS', 'PARTIAL')",
            lambda rows: rows == [["SUCCESS", True]] * _KEEP_COUNT,
        )
        session.wait_for(
            f"SELECT last_verification > {now_ms:.0f}, verification_error FROM sys.snapshot_policies",
            lambda rows: rows == [[True, None]],
        )
        session.ask(f"ALTER SNAPSHOT POLICY {_POLICY} SET (enabled = false)")
        session.wait_for("SELECT running_snapshot FROM sys.snapshot_policies", lambda rows: rows == [[None]])
        self.watch(session, 0)

    def _on_dropped(self, copy: str, key: str) -> None:
        self._add_drill(copy, key, partial(self._check_drop, copy, snapshot_name_of(key)))

    def _add_drill(self, copy: str, key: str, on_end: Callable[[Mapping[str, str]], None]) -> None:
        repository = self.store.describe_repository(copy, is_read_only=True)
        self._drills.add(Drill(snapshot_name_of(key), repository, on_end))

    def _check_drop(self, copy: str, name: str, states: Mapping[str, str]) -> None:
        self.store.remove_copy(copy)
        good = {other for other, state in states.items() if other.startswith(f"{_POLICY}-") and state == "SUCCESS"}
        if name in good:
            newer = [other for other in good if other > name]
            assert len(newer) >= _KEEP_COUNT, f"the policy has dropped it when the repository had {states}"
            self._drills.counts["snapshots dropped by the policy"] += 1
