"""The steps that fill and free the disks, and that stop nodes and start them again."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.model import Database
from tests.simulation.database.steps.step import Step, require


class FillDisks(Step):
    """Takes all disks above the flood stage, which blocks the tables."""

    weight = 2.0
    level: ClassVar[str] = "flood_stage"
    works_on_full_disks = True

    def apply(self, database: Database) -> None:
        require(database.tables or database.is_disk_full)
        require(database.is_disk_full != bool(self.level))
        database.is_disk_full = bool(self.level)

    async def run(self, cluster: Cluster, database: Database) -> None:
        cluster.disk_level = self.level
        await cluster.report_disks()


class FreeDisks(FillDisks):
    """Takes all disks below the watermarks."""

    weight = 10.0
    level = ""


@dataclass(frozen=True)
class Restart(Step):
    """Stops a node in an orderly way, or all nodes if ``node`` is None, and starts them again."""

    node: int | None = None

    works_on_full_disks = True

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        nodes = choices.database.nodes
        return cls(choices.pick((None, *range(nodes))) if nodes > 1 else None)

    async def run(self, cluster: Cluster, database: Database) -> None:
        names = cluster.world.names
        for name in names if self.node is None else [names[self.node % len(names)]]:
            await self.stop(cluster, name)
        await cluster.start()

    async def stop(self, cluster: Cluster, name: str) -> None:
        await cluster.world.processes[name].stop()
        cluster.world.crash(name, is_power_cut=False)


class Kill(Restart):
    """Kills nodes and starts them again."""

    async def stop(self, cluster: Cluster, name: str) -> None:
        cluster.world.crash(name, is_power_cut=False)


class CutPower(Restart):
    """Cuts the power of nodes, which loses what they have not synced, and starts them again."""

    async def stop(self, cluster: Cluster, name: str) -> None:
        cluster.world.crash(name, is_power_cut=True)
