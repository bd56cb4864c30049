"""Starts a simulated cluster with a table and two receivers, for the tests of rules."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from typing import Any
from unittest import mock

import trio

from tests.named_limits import limits
from tests.simulation.database.disks import Disks
from tests.simulation.nodes.protocol_clients import HttpClient, Refused
from tests.simulation.nodes.receivers import Receivers
from tests.simulation.nodes.scenarios import wait_all_started, wait_members, wait_until
from tests.simulation.nodes.world import World

_FORM = {"Content-Type": "application/x-www-form-urlencoded"}


class Scene:
    """A cluster with the table ``t``, a webhook and an Alertmanager."""

    def __init__(self, seed: int, nodes: int) -> None:
        self.disks = Disks()
        self.world = World(seed, nodes=nodes, make_process=self.disks.make_process)
        self.receivers = Receivers(lambda: self.world.first_wall_ms + self.world.now() * 1000)

    @property
    def now_ms(self) -> int:
        return int(self.world.first_wall_ms + self.world.now() * 1000)

    async def send_otlp_gauge(self, name: str) -> None:
        metric = {"name": name, "gauge": {"dataPoints": [{"timeUnixNano": f"{self.now_ms}000000", "asDouble": 1}]}}
        body = json.dumps({"resourceMetrics": [{"scopeMetrics": [{"metrics": [metric]}]}]}).encode()
        await HttpClient(self.world.living[0], "crate").post("/v1/metrics", body, {"Content-Type": "application/json"})

    async def start(self) -> None:
        for name in self.world.names:
            self.world.start(name)
        await wait_members(self.world, len(self.world.names))
        await wait_until(lambda: all(node.is_ready for node in self.world.living))

    async def sql(self, *statements: str) -> Any:
        return [await self.world.living[0].sql(statement) for statement in statements][-1]

    async def sql_as(self, user: str, statement: str) -> Any:
        return (await HttpClient(self.world.living[0], user).sql(statement))["rows"]

    async def find_error(self, user: str, statement: str) -> str:
        try:
            await self.sql_as(user, statement)
        except Refused as error:
            return str(error)
        return ""

    async def ask(self, path: str, user: str = "crate") -> Any:
        return json.loads(await HttpClient(self.world.living[0], user).post(f"/api/v1/{path}", b"", _FORM))["data"]

    async def wait_for(self, query: str, *rows: tuple[Any, ...]) -> None:
        for _ in range(60):
            if await self.sql(query) == list(rows):
                return
            await trio.sleep(1)
        assert await self.sql(query) == list(rows), await self.sql("SELECT name, last_error FROM sys.rules")

    async def wait_changes(self, name: str, *states: str) -> None:
        await wait_until(lambda: len(self.receivers.list_changes(name)) >= len(states))
        assert self.receivers.list_changes(name) == list(states)

    async def find_evaluator(self) -> str:
        return (await self.sql("SELECT node_name FROM sys.rules"))[0][0]


def play(script: Callable[[Scene], Awaitable[None]], *, nodes: int = 1, seed: int = 1, hold_ms: int = 8_000) -> None:
    scene = Scene(seed, nodes)

    async def run(world: World) -> None:
        limits.DISK_WATCH_S = 2.0  # type: ignore[misc]  # The world has patched it, and restores it.
        await scene.start()
        await scene.sql(
            "CREATE TABLE t (host text, value int) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = '0-all')",
            "INSERT INTO t VALUES ('a', 7)",
            "REFRESH TABLE t",
            "CREATE RECEIVER hook TYPE webhook WITH (url = 'http://hook.invalid/hidden')",
            "CREATE RECEIVER manager TYPE alertmanager WITH (url = 'http://manager.invalid')",
        )
        await wait_all_started(world)
        await script(scene)

    with scene.receivers.listen(), mock.patch.multiple(limits, RULE_HOLD_MS=hold_ms, ALERT_RESEND_S=10):
        scene.world.run(run)
