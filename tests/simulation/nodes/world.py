"""Simulates a cluster of whole nodes in one process, with their shared environment and their failures."""

from __future__ import annotations

import hashlib
import logging
import math
import tempfile
import traceback
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partialmethod
from pathlib import Path
from typing import Any, Final
from unittest import mock

import trio
import trio.testing
from trio._core import _run

from cratepy.cluster.coordination import leadership
from cratepy.errors import Condition, CrateError
from cratepy.model.cluster.state import ClusterState, ShardRouting
from cratepy.resources import machine
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.storage.repository.directories import DirectoryStore
from cratepy.storage.repository.object_store import StoredObject
from tests.crash.disk import DIRECTORY, Faults, Image, SimulatedDisk
from tests.named_limits import limits
from tests.simulation.loop import RandomStreams
from tests.simulation.nodes.freezing import Freezer
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.node import PROCESS, Process
from tests.simulation.nodes.sockets import Network
from tests.simulation.nodes.threads import Threads, simulated
from tests.simulation.scheduling import deterministic_scheduling

FIRST_WALL_MS: Final = 1_700_000_000_000
#: Overrides for limits that a short history would not reach, or that would only cost time.
_LIMITS: Final = {
    "STATE_LOG_RESERVE_BYTES": 16 * limits.KIB,
    "TRANSLOG_RESERVE_BYTES_MIN": 4 * limits.KIB,
    "SHARD_INACTIVE_S": 3.0,
    "SHARD_INACTIVE_CROWDED_S": 1.0,
    "ACTIVE_SHARDS_SOFT_MAX": 2,
    "WRITE_REMOTE_INLINE_ROWS": 8,
    "CHANGE_PAGE_BYTES": limits.KIB,
    "MIRROR_CHECKPOINT_S": 0.5,
    "RECOVERY_PIECE_BYTES": 4 * limits.KIB,
    # The watermarks would measure the machine's real disk.
    "DISK_WATCH_S": math.inf,
}
#: How long the nodes may take to shut down.
_END_S: Final = 60.0
#: How long it takes to upload or download one file chunk of a repository.
_REPOSITORY_PIECE_S: Final = 0.01


class World:
    """The simulated nodes by name, with their disks, the network between them and the event log."""

    def __init__(
        self,
        seed: int,
        *,
        nodes: int = 3,
        disk_faults: Faults | None = None,
        story_length: int = 400,
        make_process: Callable[[World, str, Image | None], Process] = Process,
    ) -> None:
        self.seed = seed
        self.make_process = make_process
        #: What the nodes' wall clocks show at the simulated time 0. Raising it lets days pass without any work.
        self.first_wall_ms = FIRST_WALL_MS
        #: How far the wall clock of each node is ahead, or behind if negative. It survives restarts.
        self.clock_offsets_ms: dict[str, int] = {}
        self.chance = RandomStreams(seed)
        self.names = [f"n{number}" for number in range(nodes)]
        #: The attributes of each node that has some, such as its zone.
        self.attributes: dict[str, dict[str, str]] = {}
        weather = self.chance.stream("weather")
        self.network = Network(self.chance.stream("network"))
        self.network.delay_s = weather.choice(((0.0002, 0.003), (0.0005, 0.02), (0.001, 0.1)))
        self.disk_faults = Faults() if disk_faults is None else disk_faults
        #: The maximum duration of a sync.
        self.sync_s = weather.choice((0.004, 0.05))
        #: The further time that each sync takes on the nodes with a slow disk. A change also affects running syncs.
        self.slow_syncs_s: dict[str, float] = {}
        self.images: dict[str, Image] = {}
        #: The disk of the repositories, which outlives the nodes.
        self.shared_disk = SimulatedDisk(None)
        self.processes: dict[str, Process] = {}
        #: The processes that were alive at the end.
        self.ended: list[Process] = []
        self.crashes = 0
        #: The number of cluster states that have taken a primary from its node.
        self.failovers = 0
        #: The names of the nodes that masters have removed, in order.
        self.departures: list[str] = []
        #: With a single contact, three nodes connect on demand like those of a large cluster.
        self.has_one_contact = seed % 2 == 1
        self.freezer = Freezer()
        #: The newest state that any node has seen, and a callback for the names of the nodes whose primaries it
        #: demotes.
        self._newest = ClusterState()
        self.on_deposed: Callable[[set[str]], None] | None = None
        self.event_log: deque[str] = deque(maxlen=story_length)
        self._digest = hashlib.sha256()
        self.clock = trio.testing.MockClock(autojump_threshold=0)
        self.threads: Threads
        self.nursery: trio.Nursery
        self._script = trio.CancelScope()
        self._failures: list[BaseException] = []
        #: Any other error of a background task fails the history.
        self.tolerated_errors: tuple[type[BaseException], ...] = (CrateError, Condition, OSError)
        self._latest = math.inf
        self.spill_path = Path(tempfile.gettempdir()) / "cratepy-simulation"

    def now(self) -> float:
        """Return the simulated time in seconds. This may be called from any thread."""
        return self.clock.current_time()

    @property
    def skipped_ms(self) -> int:
        """The time that the script has let pass by raising ``first_wall_ms``."""
        return self.first_wall_ms - FIRST_WALL_MS

    def capture_logs(self) -> None:
        """Add the nodes' log output to the event log."""
        handler = logging.Handler()

        def emit(record: logging.LogRecord) -> None:
            text = record.getMessage()
            if record.exc_info:
                text += "\n" + "".join(traceback.format_exception(record.exc_info[1]))
            self.event_log.append(f"{self.now():10.4f} {PROCESS.get()} {record.levelname} {record.name[8:]}: {text}")

        handler.emit = emit  # type: ignore[method-assign]
        logger = logging.getLogger("cratepy")
        logger.handlers, logger.propagate = [handler], False
        logger.setLevel(logging.DEBUG)

    def record_event(self, who: str, what: str) -> None:
        line = f"{self.now():10.4f} {who}: {what}"
        self.event_log.append(line)
        self._digest.update(line.encode())

    @property
    def digest(self) -> str:
        """A hash of the history, which is equal for equal histories."""
        self._digest.update(f"{self.threads.steps} {self.network.messages}".encode())
        return self._digest.hexdigest()[:16]

    # --- nodes -------------------------------------------------------------------------------------------------------

    @property
    def living(self) -> list[Process]:
        return [self.processes[name] for name in self.names if name in self.processes]

    def start(self, name: str) -> None:
        if name not in self.processes:
            self.record_event(name, "starts")
            self.network.powered_off.pop(name, None)
            self.processes[name] = self.make_process(self, name, self.images.get(name))
            self.nursery.start_soon(self.processes[name].run)
            self.network.on_change()

    def crash(self, name: str, *, is_power_cut: bool) -> None:
        process = self.processes.pop(name, None)
        if process is not None:
            self.crashes += 1
            self.record_event(name, "loses power" if is_power_cut else "is killed")
            if is_power_cut:
                self.network.powered_off[name] = None
            self.images[name] = process.die(is_power_cut=is_power_cut)
            self.freezer.resume(name)  # The tasks of the dead process have to end.
            self.network.on_change()

    def replace_nodes(self, names: Iterable[str]) -> None:
        """Lose all nodes with their disks. The nodes with the new names form another cluster once they are started."""
        for name in self.names:
            self.crash(name, is_power_cut=True)
        self.names = list(names)
        self.images.clear()
        self._newest = ClusterState()

    def on_state(self, _: ClusterState, state: ClusterState) -> None:
        """Observe a state that a node is applying, and report any demoted primaries to ``on_deposed``."""
        if state.version <= self._newest.version:
            return
        before, self._newest = self._newest, state
        self.departures += [node.name for node in before.nodes.values() if node.id not in state.nodes]
        deposed = {
            before.nodes[old.primary.node_id].name
            for uuid, table in before.tables.items()
            if uuid in state.tables
            for old, new in zip(table.routing, state.tables[uuid].routing, strict=True)
            if old.primary is not None and old.primary.node_id in before.nodes and old.primary.node_id != _leader(new)
        }
        self.failovers += bool(deposed)
        if deposed and self.on_deposed is not None:
            self.on_deposed(deposed)

    def cut(self, cuts: dict[tuple[str, str], None]) -> None:
        """Cut exactly these (from, to) links of the network, and restore all others."""
        self.record_event("network", f"cuts {' '.join(f'{a}>{b}' for a, b in cuts) or 'nothing'}")
        self.network.set_cuts(cuts)

    def fail(self, failure: BaseException) -> None:
        """End the history with this failure."""
        self._failures.append(failure)
        self._script.cancel()

    def fail_soon(self, failure: BaseException) -> None:
        """End the history with this failure. This may be called from any thread."""
        self._failures.append(failure)
        self._token.run_sync_soon(self._script.cancel)

    def run(self, script: Callable[[World], Any]) -> None:
        """Run the script as the main task, then kill all nodes. Raise the first failure, if there was one."""

        async def main() -> None:
            self._token = trio.lowlevel.current_trio_token()
            async with trio.open_nursery() as self.nursery:
                self.threads = Threads(self.now, self.nursery, self._failures.append)
                with simulated(self.threads), mock.patch.object(leadership, "report_command_bug", _raise_bug):
                    try:
                        with self._script:
                            await script(self)
                    except Exception as failure:
                        self._failures.append(failure)
                    self.ended = self.living
                    for name in self.names:
                        self.crash(name, is_power_cut=False)
                    self._latest = self.now() + _END_S
                    while self.nursery.child_tasks:  # noqa: ASYNC110 - a nursery does not say when it is empty
                        await trio.sleep(0.1)

        jump = self.clock._autojump

        def checked_jump() -> None:
            """Advance the clock when all tasks wait, or report a deadlock.

            An exception raised here ends trio immediately.
            """
            next_deadline = _run.GLOBAL_RUN_CONTEXT.runner.deadlines.next_deadline()
            if next_deadline == math.inf or self.now() > self._latest:
                names = ", ".join(sorted(task.name for task in self.nursery.child_tasks))
                self.event_log.append(self.threads.stacks())
                raise Violation(f"somebody waits for ever: {names}")
            jump()

        self.clock._autojump = checked_jump  # type: ignore[method-assign]
        with deterministic_scheduling(self.chance), _small_limits(self), _simulated_repositories(self.now):
            try:
                trio.run(main, clock=self.clock)
            except trio.TrioInternalError as error:
                self._failures.append(error.__cause__ or error)
        if self._failures:
            raise self._failures[0]


@contextmanager
def _simulated_repositories(now: Callable[[], float]) -> Iterator[None]:
    real_put, written_at = DirectoryStore.put, dict[Path, float]()

    def put(store: DirectoryStore, name: str, pieces: Iterable[bytes], size: int) -> None:
        real_put(store, name, pieces, size)
        written_at[store._path / name] = now()

    def pace(_size: int) -> None:
        trio.from_thread.run(trio.sleep, _REPOSITORY_PIECE_S)

    with (
        mock.patch.multiple(DirectoryStore, put=put, names=partialmethod(_list_objects, written_at)),
        mock.patch.object(Repositories, "make_rate_limiter", return_value=pace),
    ):
        yield


def _list_objects(store: DirectoryStore, written_at: Mapping[Path, float], folder: str) -> Iterator[StoredObject]:
    """List a repository on the simulated disk.

    The product walks real directories, because it needs the files' times.
    """
    disk, root = store._files, store._path
    assert isinstance(disk, SimulatedDisk)
    for path, inode in sorted(disk._names.items()):
        if inode != DIRECTORY and path.startswith(f"{root / folder}/"):
            file = Path(path)
            yield StoredObject(file.relative_to(root).as_posix(), disk.size(file), written_at.get(file, 0.0))


def _leader(routing: ShardRouting) -> str | None:
    return None if routing.primary is None else routing.primary.node_id


@contextmanager
def _small_limits(world: World) -> Iterator[None]:
    with (
        mock.patch.multiple(limits, **_LIMITS),
        mock.patch.object(limits, "DISCOVERY_CONTACTS", 1 if world.has_one_contact else limits.DISCOVERY_CONTACTS),
        mock.patch.multiple(machine, processors=lambda: 2, processor_seconds=lambda: (0.0, 0.0)),
    ):
        yield


def _raise_bug(_command: object, bug: Exception) -> None:
    """Fail the history where a master would only refuse the command."""
    raise bug
