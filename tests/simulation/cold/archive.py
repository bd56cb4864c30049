"""Runs scripts on a cluster with a cold partition, and lets them tamper with its repository."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import pytest
import trio

from cratepy.cluster.state.location import Location
from cratepy.execution.system.checks import background_checks
from cratepy.statements.session.session import Session
from tests.crash.disk import DIRECTORY
from tests.simulation.nodes.node import HOME, Process
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.world import World

CREATE_REPOSITORY = "CREATE REPOSITORY r TYPE fs WITH (location = 'r')"
WAIT = "WITH (wait_for_completion = true)"
ROOT = HOME / "repositories" / "r"
#: The sum of ``v`` in the table ``t``, whose partition 1 is cold and whose partition 2 is local.
TOTAL = 1 + 900 + 37 + 2 + 10


class Archive:
    """A simulated cluster with the repository ``r`` and the table ``t``."""

    def __init__(self, world: World) -> None:
        self.world, self.disk = world, world.shared_disk

    @property
    def node(self) -> Process:
        return self.world.living[0]

    @property
    def master(self) -> Process:
        return next(process for process in self.world.living if process.cluster.is_master)

    async def sql(self, *statements: str):
        return [await self.node.sql(statement) for statement in statements][-1]

    async def warnings(self, statement: str) -> str:
        session = Session(self.node.statements.for_sessions, user="crate", aborts_transactions=False)
        return " ".join((await session.execute(await session.compile(statement))).warnings)

    async def move(self, day: int, target: str = "REPOSITORY r") -> None:
        await self.sql(f"ALTER TABLE t PARTITION (day = {day}) MOVE TO {target}")

    async def total(self, table: str = "t") -> int:
        """Read the rows of a table and add them up. The aggregate would be answered from the segments' statistics."""
        return sum(value for (value,) in await fetch(self.node, f"SELECT v FROM {table}"))

    def tiers(self):
        return [cold for table in self.node.cluster.state.tables.values() if (cold := table.definition.cold)]

    def failed_checks(self) -> dict[int, str]:
        state = self.node.cluster.state
        return {check.id: check.description for check in background_checks(state, state, 0) if not check.passed}

    def files(self, folder: str = "", root: Path = ROOT) -> list[Path]:
        names = sorted(self.disk._names.items())
        return [Path(path) for path, inode in names if path.startswith(f"{root / folder}/") and inode != DIRECTORY]

    def folders(self) -> set[str]:
        """Return the first part of the name of each object in the repository."""
        return {path.relative_to(ROOT).parts[0] for path in self.files()}

    def write(self, path: Path, data: bytes) -> None:
        if self.disk.exists(path):
            self.disk.unlink(path)
        self.disk.make_directory(path.parent)
        file = self.disk.create(path)
        file.write(data)
        file.close()

    def unmount(self) -> None:
        """Leave an empty directory where the repository was."""
        self.disk.rename(ROOT, ROOT.with_name("away"))
        self.disk.make_directory(ROOT)

    def mount(self) -> None:
        """Bring the repository back, which hides whatever was written to the empty directory."""
        self.disk.remove_tree(ROOT)
        self.disk.rename(ROOT.with_name("away"), ROOT)

    @contextmanager
    def unmounted(self) -> Iterator[None]:
        self.unmount()
        yield
        self.mount()

    def stop(self) -> dict:
        """Kill all nodes, and return their disks."""
        for name in self.world.names:
            self.world.crash(name, is_power_cut=False)
        return dict(self.world.images)

    async def start(self, disks: dict, *, place: str = "machine:boot", since_ms: int = 0) -> None:
        """Start the cluster from these disks, or a new one without any, on machines that are named after ``place``."""
        self.world.images = dict(disks)
        self.world._newest = type(self.world._newest)()
        for name in self.world.names:
            location = Location(f"{name}-{place}", since_ms)
            with mock.patch("cratepy.cluster.state.node_directory.find_location", return_value=location):
                self.world.start(name)
        await until(lambda: all(process.is_ready and process.cluster.state.master_id for process in self.world.living))


def run(script, *, nodes: int = 1) -> None:
    """Call a script with an :class:`Archive` whose table has a cold and a local partition."""

    async def start_and_run(world: World) -> None:
        archive = Archive(world)
        await archive.start({})
        await archive.sql(
            "SET GLOBAL PERSISTENT cluster.cold.cache_size = 0, cluster.cold.copy_check_interval = '5s'",
            CREATE_REPOSITORY,
            "CREATE TABLE t (day int, v int) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)",
            "INSERT INTO t VALUES (1, 1), (1, 900), (1, 37), (1, 2), (2, 10)",
            "REFRESH TABLE t",
        )
        await archive.move(1)
        try:
            await script(archive)
        except pytest.fail.Exception as failure:  # It is no Exception, which the world needs to stop its nodes.
            raise AssertionError(failure) from failure

    World(1, nodes=nodes).run(start_and_run)


async def until(condition, *, timeout_s: float = 60) -> None:
    with trio.fail_after(timeout_s):
        while not condition():  # noqa: ASYNC110 - nothing signals these conditions
            await trio.sleep(0.2)
