"""Restores every successful snapshot into another cluster, and compares its tables with their ledgers.

That cluster has one node, is outside the faults, and is empty before each restore. It knows nothing but the repository,
which it registers as read-only. Snapshots are found by their heads, so those whose statement got no answer count too.
"""

from __future__ import annotations

import contextlib
import itertools
import random
import threading
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cratepy.storage.repository.layout import snapshot_name_of
from harness.processes import Cluster, polls
from tests.chaos.ledgers import Period, period_of
from tests.chaos.sessions import PATIENCE_S, POLL_S, Session

#: Describes what is wrong with a table in the session's cluster, if it is a copy that was made during the period.
Check = Callable[[Session, Period], Iterable[str]]

COMPARED: Final = "snapshots compared in a fresh cluster"


@dataclass(frozen=True, slots=True)
class Drill:
    """A snapshot to restore. ``repository`` is the part of CREATE REPOSITORY that follows the name.

    ``on_end`` gets the states of all snapshots in the repository, by name.
    """

    name: str
    repository: str
    on_end: Callable[[Mapping[str, str]], None] = lambda _: None


class Drills:
    """The other cluster and the thread that restores into it.

    It finds the snapshots in the directories below ``repositories`` by itself; nothing may be dropped from those.
    """

    def __init__(self, directory: Path, *, repositories: Path) -> None:
        #: How often each kind of check has passed, and how snapshots have ended.
        self.counts: Counter[str] = Counter()
        #: Violated guarantees, and errors that no statement should get.
        self.failures: list[str] = []
        #: The check of each table that a snapshot must have, by the snapshot's name up to its first hyphen.
        self.checks: dict[str, Mapping[str, Check]] = {}
        #: The snapshots that the cluster under test has shown as successful.
        self.reported: set[str] = set()
        #: The state of each snapshot whose drill has ended.
        self.states: dict[str, str] = {}
        self._repositories = repositories
        self._cluster = Cluster(directory / "fresh", size=1, settings=(f"path.repo={repositories}",))
        self._session = Session(self._cluster.nodes, random.Random(0), self.failures)
        self._waiting: deque[Drill] = deque()
        self._found: set[Path] = set()
        self._lock = threading.Lock()
        self._numbers = itertools.count()
        self._is_over = threading.Event()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with self._cluster:
            # A restored table keeps its retention policy.
            self._session.read("SET GLOBAL cluster.retention.interval = 0")
            threading.Thread(target=self._run, daemon=True).start()
            try:
                yield
            finally:
                self._is_over.set()

    def add(self, drill: Drill) -> None:
        self._waiting.append(drill)

    def finish(self) -> None:
        """Wait for the drills of all snapshots so far. Raise AssertionError if a successful one was not compared."""
        self._find_in_directories()
        for _ in polls(PATIENCE_S * len(self._waiting) + POLL_S, interval_s=POLL_S):
            if self.failures or not self._waiting:
                break
        if not self.failures:
            left = {name for name in self.reported if self.states.get(name) != "SUCCESS"}
            left.update(drill.name for drill in self._waiting.copy())
            assert not left, f"these snapshots were not compared: {sorted(left)}"

    def _find_in_directories(self) -> None:
        with self._lock:
            for head in sorted(set(self._repositories.glob("*/snapshots/*")) - self._found):
                if ".tmp-" not in head.name:
                    self._found.add(head)
                    repository = f"TYPE fs WITH (location = '{head.parents[1].name}', readonly = true)"
                    self.add(Drill(snapshot_name_of(head.name), repository))

    def _run(self) -> None:
        while not self._is_over.wait(POLL_S):
            self._find_in_directories()
            if self._waiting:
                try:
                    self._drill(self._waiting[0])
                except Exception as error:  # The main thread reports it.
                    if not self._is_over.is_set():
                        self.failures.append(f"snapshot {self._waiting[0].name} in a fresh cluster: {error!r}")
                    return
                self._waiting.popleft()

    def _drill(self, drill: Drill) -> None:
        session, repository = self._session, f"drill_{next(self._numbers)}"
        session.read(f"CREATE REPOSITORY {repository} {drill.repository}")
        rows = session.read("SELECT name, state, started, finished, tables, reason FROM sys.snapshots")
        ((_, state, started_ms, finished_ms, tables, reason),) = (row for row in rows if row[0] == drill.name)
        assert state in ("SUCCESS", "PARTIAL"), f"it is {state}: {reason}"
        if state == "SUCCESS":
            checks = self.checks[drill.name.partition("-")[0]]
            assert set(tables) == set(checks), f"it has the tables {tables}"
            self._restore(repository, drill.name)
            period = period_of(started_ms=started_ms, finished_ms=finished_ms)
            for table, check in checks.items():
                wrong = [*check(session, period)]
                assert not wrong, f"{table} has {len(wrong)} faults: {wrong[:5]}"
                session.ask(f"DROP TABLE {table}")
        session.read(f"DROP REPOSITORY {repository}")
        drill.on_end({name: found for name, found, *_ in rows})
        self.states[drill.name] = state
        self.counts[COMPARED] = sum(found == "SUCCESS" for found in self.states.values())

    def _restore(self, repository: str, name: str) -> None:
        """Restore all tables. The statement may be refused while the store fails, but a restore has to outlast that."""
        session = self._session
        left = session.read("SELECT table_name FROM information_schema.tables WHERE table_schema IN ('doc', 'side')")
        assert not left, f"the cluster is not empty: {left}"
        session.read(f'RESTORE SNAPSHOT {repository}."{name}" TABLES')
        states = session.wait_for(
            f"SELECT state FROM sys.snapshot_restore WHERE repository = '{repository}'",
            lambda rows: rows not in ([], [["STARTED"]]),
        )
        assert states == [["SUCCESS"]], f"its restore has ended with {states}; see {self._cluster.nodes[0].log}"
