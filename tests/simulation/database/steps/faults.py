"""The steps that fill and free the disks, and that stop nodes and start them again."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Final

import trio

from tests.named_limits import limits
from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.disks import BLOCK_BYTES, DISK_BYTES
from tests.simulation.database.model import Database
from tests.simulation.database.steps.step import Step, require

_WATERMARK: Final = "cluster.routing.allocation.disk.watermark"
_LATE_START_S: Final = 5.0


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
        cluster.disks.is_full = bool(self.level)
        await cluster.wait_for_disk_reports()


class FreeDisks(FillDisks):
    """Takes all disks below the watermarks."""

    weight = 10.0
    level = ""


@dataclass(frozen=True)
class NearlyFillDisks(Step):
    """Leaves only so many blocks below the watermarks for the rest of the history. No write may be blocked by that.

    The watermarks are a block apart, so that the small caches of a history can take a disk above all three.
    """

    blocks: int
    #: Whether the watermarks move towards the free space. Otherwise other files take the space.
    is_setting: bool = False
    #: Whether all nodes turn out to be on one disk.
    is_shared: bool = False
    #: Whether the nodes are down while other files take the space. One of several then starts late.
    is_while_down: bool = False

    weight = 3.0

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        is_shared = choices.database.nodes > 1 and choices.happens(0.7)
        is_setting = choices.happens(0.4)
        return cls(choices.pick((0, 0, 2, 5, 12, 40)), is_setting, is_shared, not is_setting and choices.happens(0.4))

    def apply(self, database: Database) -> None:
        require(database.tables and not database.is_disk_full)

    async def run(self, cluster: Cluster, database: Database) -> None:
        disks, spare_bytes = cluster.disks, self.blocks * BLOCK_BYTES
        disks.free_bytes, disks.is_shared = DISK_BYTES, self.is_shared
        disks.low_bytes = DISK_BYTES - spare_bytes if self.is_setting else DISK_BYTES // 8
        settings = (
            f"{_WATERMARK}.{level} = '{disks.low_bytes - number * BLOCK_BYTES}b'"
            for number, level in enumerate(("low", "high", "flood_stage"))
        )
        await cluster.sql(f"SET GLOBAL PERSISTENT {', '.join(settings)}")
        await cluster.wait_until_settled()
        disks.free_bytes = disks.low_bytes + spare_bytes
        if self.is_while_down:
            for name in cluster.world.names:
                cluster.world.crash(name, is_power_cut=False)
            for name in cluster.world.names[1:]:
                cluster.world.start(name)
            await trio.sleep(_LATE_START_S)
            await cluster.start()
        await trio.sleep(2 * limits.COLD_SWEEP_S)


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
