"""Runs the workers of :mod:`tests.workers` on whole nodes: first undisturbed, then under faults and resizes."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from typing import Any, Final

import trio

from cratepy.errors import CrateError, DuplicateKey, InternalError, OutcomeUnknown
from cratepy.types.data_types import INTEGER, TEXT
from tests.simulation.nodes.faults import deafen_deposed, heal, inject_until
from tests.simulation.nodes.history import wait_until_complete
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.node import ConnectionLost, Process
from tests.simulation.nodes.scenarios import find_table
from tests.simulation.nodes.world import World
from tests.workers.ledgers import Status
from tests.workers.workload import Reply, Request, Workload, make_reply

_WORKERS: Final = 5
_TASKS_PER_S: Final = 8
_RESIZE_PAUSE_S: Final = 3.0
#: The tasks of each worker before the first fault, and again after the last.
_CALM_TASKS: Final = 8
#: On a slow network, a cluster can lose its master without any fault.
_SETUP_ATTEMPTS_MAX: Final = 20


@dataclass(frozen=True, slots=True)
class History:
    """The statistics of one history."""

    successes: Counter[str]
    statuses: Counter[Status]
    failovers: int
    resizes: int


def explore(world: World, *, seconds: float) -> History:
    """Run the world's history, with faults for so many seconds. Raise Violation, or any error from the product."""
    workload = Workload("t")  # The faults aim at the shards of this table.
    chance = world.chance.stream("table")
    # With the long interval, only a statement's own refresh can show it a write.
    settings = f"number_of_replicas = {chance.choice((1, 1, 2))}, refresh_interval = {chance.choice((1000, 600_000))}"
    workers = [_Worker(world, workload, number) for number in range(_WORKERS)]

    async def work_calmly() -> None:
        await wait_until_complete(world)
        async with trio.open_nursery() as nursery:
            for worker in workers:
                nursery.start_soon(worker.run_tasks, _CALM_TASKS)

    async def script(world: World) -> None:
        heal(world)
        await wait_until_complete(world)
        for statement in workload.list_setup(settings):
            await _repeat_until_answered(world, statement)
        await work_calmly()
        end = world.now() + seconds
        async with trio.open_nursery() as nursery:
            for worker in workers:
                nursery.start_soon(worker.run_until, end)
            nursery.start_soon(_resize_until, world, end)
            deafen_deposed(world, end, nursery)
            await inject_until(world, end)
            heal(world)
        await work_calmly()
        await _repeat_until_answered(world, "REFRESH TABLE t")
        workload.check_final_rows(await _repeat_until_answered(world, workload.final_query))

    world.run(script)
    resizes = len(find_table(world.ended[0], "t").definition.formerly)
    return History(workload.successes, workload.statuses, world.failovers, resizes)


class _Worker:
    def __init__(self, world: World, workload: Workload, number: int) -> None:
        self._world, self._workload = world, workload
        self._name = f"worker {number}"
        self._chance = world.chance.stream(self._name)

    async def run_until(self, end: float) -> None:
        while self._world.now() < end:
            await self.run_tasks(1)
            await trio.sleep(self._chance.expovariate(_TASKS_PER_S))

    async def run_tasks(self, count: int) -> None:
        for _ in range(count):
            task, reply = self._workload.draw_task(self._chance), None
            while request := self._workload.advance(task, reply):
                ready = [process for process in self._world.living if process.is_ready]
                reply = await self._send(self._chance.choice(ready), request) if ready else Reply(Status.REFUSED)
                self._world.record_event(self._name, f"{reply.status.name} {reply.rows}")

    async def _send(self, node: Process, request: Request) -> Reply:
        self._world.record_event(self._name, f"sends {node.name} {request.text} {request.parameters}")
        types = [TEXT if isinstance(value, str) else INTEGER for value in request.parameters]
        warnings: list[str] = []
        try:
            answer = await node.sql(request.text, request.parameters, types, warnings=warnings)
        except ConnectionLost:
            return Reply(Status.UNKNOWN)
        except (InternalError, DuplicateKey) as error:
            raise Violation(f"{node.name} answered {request} with {error!r}") from error
        except CrateError as error:
            self._world.record_event(self._name, f"hears {type(error).__name__}: {error.message}")
            return Reply(Status.UNKNOWN if error.sqlstate == OutcomeUnknown.sqlstate else Status.REFUSED)
        return make_reply((), answer) if isinstance(answer, int) else make_reply(answer, len(answer), warnings)


async def _resize_until(world: World, end: float) -> None:
    chance = world.chance.stream("operator")
    with trio.move_on_after(end - world.now()):
        while True:
            await trio.sleep(chance.uniform(0, 2 * _RESIZE_PAUSE_S))
            if ready := [process for process in world.living if process.is_ready]:
                text = f"ALTER TABLE t SET (number_of_shards = {chance.choice((1, 3, 4))}) WITH (timeout = '10s')"
                world.record_event("operator", text)
                try:
                    await chance.choice(ready).sql(text)
                except (CrateError, ConnectionLost) as error:
                    world.record_event("operator", f"hears {type(error).__name__}")


async def _repeat_until_answered(world: World, statement: str) -> Any:
    for _ in range(_SETUP_ATTEMPTS_MAX):
        try:
            return await world.living[0].sql(statement)
        except CrateError as error:
            world.record_event("operator", f"hears {type(error).__name__}: {error.message}")
            await trio.sleep(0.5)
    raise Violation(f"a cluster without faults keeps refusing {statement}")
