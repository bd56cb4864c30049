"""The steps in which the repository goes away, is emptied, is registered anew, or has a damaged file.

Each of them ends with a repository that works, so the model records only the loss of snapshots.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from tests.simulation.database import checks
from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import REPOSITORY_PATH, Cluster
from tests.simulation.database.model import Database
from tests.simulation.database.steps import cold, faults, snapshots
from tests.simulation.database.steps.deletes import DeleteDay
from tests.simulation.database.steps.step import Step
from tests.simulation.database.store_faults import intercepting, refuse_cold_requests
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.node import HOME
from tests.simulation.nodes.protocol_clients import Refused

#: Where the files of the repository are while it is not mounted.
_AWAY: Final = HOME / "unmounted"
#: The simulated time for which background work goes on beside a fault, after the statements.
_FAULT_S: Final = 1.0
#: The id in ``sys.checks`` of the check for damaged cold files.
_DAMAGE_CHECK: Final = 124
_CHECK_WAIT_S: Final = 30.0


@contextmanager
def _unmounted(cluster: Cluster) -> Iterator[None]:
    """Put an empty directory in the place of the repository. What is written there is lost after the block."""
    disk = cluster.world.shared_disk
    disk.rename(REPOSITORY_PATH, _AWAY)
    disk.make_directory(REPOSITORY_PATH)
    yield
    disk.remove_tree(REPOSITORY_PATH)
    disk.rename(_AWAY, REPOSITORY_PATH)


def _draw_restart(choices: Choices) -> Step | None:
    return choices.pick((faults.Restart, faults.Kill)).draw(choices) if choices.happens(0.3) else None


async def _check_unless_unavailable(cluster: Cluster, database: Database, table: str) -> bool:
    """Check the answers of a table, and return False if a query says to try again."""
    try:
        await checks.check_table(cluster, database, table)
    except Refused as error:
        if not str(error).startswith("503 "):
            raise
        return False
    return True


@dataclass(frozen=True)
class MoveWhileUnmounted(cold.DisturbedMove):
    """Moves a partition while the repository is an empty directory, from the start or from some way into the move."""

    delay_ms: int | None = None
    #: What happens to the nodes while the repository is away.
    restart: Step | None = None

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        delay_ms = choices.pick(cold.DELAYS_MS) if choices.happens(0.6) else None
        return cls(cls.draw_move(choices), delay_ms, _draw_restart(choices))

    async def disturb(self, cluster: Cluster, database: Database) -> None:
        has_ended = trio.Event()

        async def move() -> None:
            with suppress(Refused):
                await self.move.run(cluster, database)
            has_ended.set()

        async with trio.open_nursery() as nursery:
            if self.delay_ms is not None:
                nursery.start_soon(move)
                await trio.sleep(self.delay_ms / 1000)
            with _unmounted(cluster):
                if self.delay_ms is not None:
                    await has_ended.wait()
                if self.restart is not None:
                    await self.restart.run(cluster, database)
                await move()
                await cluster.wait_until_settled()
                await _check_unless_unavailable(cluster, database, self.move.table)
                await trio.sleep(_FAULT_S)
        await cold.wait_for_recovery(cluster)
        checks.check_cold_files(cluster)


class ReplaceRepository(cold.MoveToRepository):
    """Empties the repository for good while no partition is cold. It takes a partition once the operator accepts it."""

    weight = 1.0

    def apply(self, database: Database) -> None:
        super().apply(database)
        database.snapshots.clear()

    async def run(self, cluster: Cluster, database: Database) -> None:
        await snapshots.create_repository(cluster)
        await cold.bring_back(cluster)
        cluster.world.shared_disk.remove_tree(REPOSITORY_PATH)
        cluster.world.shared_disk.make_directory(REPOSITORY_PATH)
        with suppress(Refused):
            await super().run(cluster, database)
            raise Violation("a partition is moved to an emptied repository")
        await cold.bring_back(cluster)
        await cluster.sql("ALTER REPOSITORY backups RESET identity")
        await super().run(cluster, database)


#: The statements that take the repository's location away from the cluster, and those that give it back.
_CHANGES: Final = {
    "drop": ("DROP REPOSITORY backups", snapshots.CREATE_REPOSITORY),
    "relocate": (
        "ALTER REPOSITORY backups SET (location = 'elsewhere')",
        "ALTER REPOSITORY backups SET (location = 'backups')",
    ),
    "protect": ("ALTER REPOSITORY backups SET (readonly = true)", "ALTER REPOSITORY backups RESET (readonly)"),
}


@dataclass(frozen=True)
class ChangeRepository(Step):
    """Drops or alters the repository while files of a dropped partition wait for their deletion, and then undoes that.

    The check at the end of the history finds the files if they were forgotten.
    """

    table: str
    day: int
    change: str
    #: What holds the deletion up: ``unmounted``, ``refusals`` or nothing.
    obstacle: str = ""
    restart: Step | None = None

    weight = 2.5

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        move, obstacle = cold.MoveToRepository.draw(choices), choices.pick(("", "unmounted", "refusals", "refusals"))
        return cls(move.table, move.day, choices.pick(_CHANGES), obstacle, _draw_restart(choices))

    def apply(self, database: Database) -> None:
        cold.MoveToRepository(self.table, self.day).apply(database)
        DeleteDay(self.table, self.day).apply(database)

    async def run(self, cluster: Cluster, database: Database) -> None:
        change, undo = _CHANGES[self.change]
        await cold.MoveToRepository(self.table, self.day).run(cluster, database)
        obstacles = {"unmounted": _unmounted(cluster), "refusals": intercepting(refuse_cold_requests)}
        with obstacles.get(self.obstacle, nullcontext()):
            await DeleteDay(self.table, self.day).run(cluster, database)
            await cluster.sql(change)
        if self.restart is not None:
            await self.restart.run(cluster, database)
        await cluster.wait_until_settled()
        await cluster.sql(undo)

    def simplify(self) -> list[Step]:
        return [DeleteDay(self.table, self.day)]


@dataclass(frozen=True)
class DamageColdFile(cold.MoveToRepository):
    """Makes a partition cold, damages a cold file of its table, lets the cluster find that, and repairs the file.

    No query gives a wrong answer. While the damage is known, ``sys.checks`` reports it and no snapshot succeeds.
    """

    #: Chooses the file, and the byte in it.
    position: int
    #: ``flip``, ``truncate`` or ``delete``.
    damage: str
    #: ``query``, ``verify``, ``move`` or ``scrub``. The scrub also finds what a query does not read.
    finder: str
    restart: Step | None = None

    weight = 2.5

    @classmethod
    def draw(cls, choices: Choices) -> DamageColdFile:
        move, damage = cold.MoveToRepository.draw(choices), choices.pick(("flip", "flip", "truncate", "delete"))
        finder = choices.pick(("query", "verify", "move", "scrub"))
        return cls(move.table, move.day, choices.chance.randrange(10_000), damage, finder, _draw_restart(choices))

    async def run(self, cluster: Cluster, database: Database) -> None:
        await super().run(cluster, database)
        await cluster.wait_until_settled()
        if self.finder == "verify" and not await _take_snapshot(cluster, "before"):
            raise Violation("a snapshot of intact files has not succeeded")
        with self._damaged(cluster):
            await self._find(cluster, database)
            await _wait_for_check(cluster, passed=False, otherwise=f"damage is not reported after a {self.finder}")
            if self.restart is not None:
                await self.restart.run(cluster, database)
            await _check_unless_unavailable(cluster, database, self.table)
            if await _take_snapshot(cluster, "during"):
                raise Violation("a snapshot succeeds with a file that is known to be damaged")
        await cluster.sql("SET GLOBAL PERSISTENT cluster.cold.scrub_interval = '1s'")
        await _wait_for_check(cluster, passed=True, otherwise="a repaired file is still reported")
        await cluster.sql("RESET GLOBAL cluster.cold.scrub_interval")
        await cold.wait_for_recovery(cluster)
        for (name,) in await cluster.sql(
            "SELECT name FROM sys.snapshots WHERE name IN ('before', 'during') ORDER BY 1"
        ):
            await cluster.sql(f"DROP SNAPSHOT backups.{name}")

    @contextmanager
    def _damaged(self, cluster: Cluster) -> Iterator[None]:
        paths = checks.list_cold_files(cluster, self.table)
        intact = cluster.world.shared_disk.read(path := paths[self.position % len(paths)])
        at = self.position % len(intact)
        cluster.world.event_log.append(f"{path} is damaged at {at}")
        if self.damage == "delete":
            cluster.world.shared_disk.unlink(path)
        else:
            rest = b"" if self.damage == "truncate" else bytes([intact[at] ^ 1]) + intact[at + 1 :]
            _write(cluster, path, intact[:at] + rest)
        _empty_caches(cluster)
        yield
        _write(cluster, path, intact)

    async def _find(self, cluster: Cluster, database: Database) -> None:
        if self.finder == "verify":
            with suppress(Refused):
                await cluster.sql("VERIFY SNAPSHOT backups.before")
        elif self.finder == "move":
            with suppress(Refused):
                await cold.bring_back(cluster)
                raise Violation("a partition is brought back with a damaged file")
        elif self.finder == "scrub" or await _check_unless_unavailable(cluster, database, self.table):
            await cluster.sql("SET GLOBAL PERSISTENT cluster.cold.scrub_interval = '1s'")

    def simplify(self) -> list[Step]:
        return [cold.MoveToRepository(self.table, self.day)]


async def _take_snapshot(cluster: Cluster, name: str) -> bool:
    """Take a snapshot of everything, and return True if it has succeeded."""
    with suppress(Refused):
        await cluster.sql(f"CREATE SNAPSHOT backups.{name} ALL WITH (wait_for_completion = true)")
    await cluster.wait_until_settled()  # A node that lags refuses to verify or drop it, because it seems to run.
    return await cluster.sql("SELECT state FROM sys.snapshots WHERE name = ?", args=[name]) == [["SUCCESS"]]


async def _wait_for_check(cluster: Cluster, *, passed: bool, otherwise: str) -> None:
    with trio.move_on_after(_CHECK_WAIT_S):
        # The check is listed only while there are cold partitions, and a repair may let the last one come back.
        query = f"SELECT count(*) = 0 FROM sys.checks WHERE id = {_DAMAGE_CHECK} AND NOT passed"
        while await cluster.sql(query) != [[passed]]:  # noqa: ASYNC110 - nodes announce nothing to the test
            await trio.sleep(1)
        return
    raise Violation(otherwise)


def _write(cluster: Cluster, path: Path, data: bytes) -> None:
    with closing(cluster.world.shared_disk.create(path)) as file:
        file.write(data)


def _empty_caches(cluster: Cluster) -> None:
    for process in cluster.processes:
        process.disk.remove_tree(HOME / "nodes" / "0" / "cold-cache")
