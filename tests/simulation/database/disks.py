"""Decides how much space the disks of a history have. The nodes measure it and report their watermarks themselves.

Only the caches of cold partitions take space, so the model knows when a disk has to count as full.
"""

from __future__ import annotations

from typing import Final

from cratepy.model.cluster.state import ClusterState
from tests.crash.disk import DIRECTORY, Image
from tests.named_limits import limits
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.node import HOME
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import World

DISK_BYTES: Final = 1024 * limits.MIB
BLOCK_BYTES: Final = 4 * limits.KIB
#: This is less than any watermark of a history keeps free, and enough for its merges.
_FREE_WHEN_FULL_BYTES: Final = 20 * limits.MIB
_CACHE: Final = f"{HOME}/nodes/0/cold-cache/"


class Disks:
    """The space on the disks of all nodes."""

    def __init__(self) -> None:
        self.renew()

    def renew(self) -> None:
        """Make the disks those of new machines."""
        #: Whether other files have taken the disks above the flood stage.
        self.is_full = False
        #: Whether all nodes are on one disk, as the processes of a machine are.
        self.is_shared = False
        #: What a disk has free without any cache unless it is full, and what the low watermark keeps free.
        self.free_bytes, self.low_bytes = DISK_BYTES, DISK_BYTES * 15 // 100

    @property
    def level(self) -> str:
        """The watermark that all nodes should report, or ""."""
        return "flood_stage" if self.is_full else ""

    def make_process(self, world: World, name: str, image: Image | None) -> ServingProcess:
        """Return a process whose disk has this space. The history fails if it reports a watermark for no reason."""

        def check_report(old: ClusterState, new: ClusterState) -> None:
            level = new.full_disks.get(node_id := process.cluster.node_id)
            if level and level != old.full_disks.get(node_id) and process.is_alive and not self.is_full:
                world.fail(Violation(f"a cache has taken a disk above a watermark: {name} reports {level}"))

        process = ServingProcess(world, name, image)
        process.disk.space = lambda _path: (self.measure(world, name), DISK_BYTES)  # type: ignore[method-assign]
        process.cluster.add_applier(check_report)
        return process

    def measure(self, world: World, name: str) -> int:
        """Return the free bytes of a node's disk."""
        cached = sum(_measure_cache(world, node) for node in (world.names if self.is_shared else [name]))
        return (_FREE_WHEN_FULL_BYTES if self.is_full else self.free_bytes) - cached

    def check_caches(self, world: World) -> None:
        """Check that no cache has any of the space that the watermarks keep free."""
        for name in () if self.is_full else world.names:
            if (taken := self.low_bytes - self.measure(world, name)) > 0:
                raise Violation(f"a cache has space that the watermarks keep free: {taken} bytes on {name}")


def _measure_cache(world: World, name: str) -> int:
    """Return the disk space of a node's cache, which it also has while the node is down."""
    if name in world.processes:
        names, contents = world.processes[name].disk._names, world.processes[name].disk.contents
    elif name in world.images:
        names, contents = world.images[name].names, world.images[name].contents
    else:
        return 0
    inodes = (inode for path, inode in names.items() if inode != DIRECTORY and path.startswith(_CACHE))
    return sum(-(-len(contents[inode].cache) // BLOCK_BYTES) * BLOCK_BYTES for inode in inodes)
