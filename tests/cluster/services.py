"""Runs several cluster services in one process."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from cratepy.cluster.options import ClusterOptions
from cratepy.cluster.service import ClusterService
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.clock import SystemClock
from harness.processes import free_ports


class Cluster:
    """Nodes that can be started and stopped; their transport ports are known before the first one starts."""

    def __init__(self, path: Path, nursery: trio.Nursery, ports: list[int]) -> None:
        self._path = path
        self._nursery = nursery
        self._ports = ports
        self._scopes: dict[int, tuple[trio.CancelScope, trio.Event]] = {}
        self.services: dict[int, ClusterService] = {}

    def options(self, number: int, **changes: object) -> ClusterOptions:
        seeds = tuple(f"127.0.0.1:{port}" for port in self._ports)
        values = {
            "data_path": self._path / str(number),
            "node_name": f"n{number}",
            "transport_ports": [self._ports[number]],
            "seed_hosts": seeds,
            "initial_master_nodes": ("n0", "n1", "n2"),
            **changes,
        }
        return ClusterOptions(**values)  # type: ignore[arg-type]

    async def start(self, number: int, **changes: object) -> ClusterService:
        service = ClusterService(self.options(number, **changes), clock=SystemClock())
        await self._nursery.start(self._host, number, service)
        self.services[number] = service
        return service

    async def _host(self, number: int, service: ClusterService, *, task_status: trio.TaskStatus[None]) -> None:
        ended = trio.Event()
        with trio.CancelScope() as scope:
            self._scopes[number] = (scope, ended)
            await service.run(task_status=task_status)
        ended.set()

    async def stop(self, number: int) -> None:
        scope, ended = self._scopes.pop(number)
        del self.services[number]
        scope.cancel()
        await ended.wait()

    async def start_three(self) -> None:
        for number in range(3):
            await self.start(number)
        await self.agree(3)

    async def agree(self, members: int) -> ClusterState:
        """Wait until all running nodes see that many members and the same master, which has begun its work."""
        states = [
            await service.wait_for(lambda s: len(s.nodes) == members and s.master_id is not None, timeout_s=30)
            for service in self.services.values()
        ]
        for service in self.services.values():
            await service.wait_for(lambda s, one=service: s.master_id != one.node_id or one.is_master, timeout_s=30)
        return states[0]

    @property
    def master(self) -> int:
        return next(number for number, service in self.services.items() if service.is_master)


@asynccontextmanager
async def running_cluster(path: Path, *, size: int = 4) -> AsyncIterator[Cluster]:
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            yield Cluster(path, nursery, free_ports(size))
            nursery.cancel_scope.cancel()
