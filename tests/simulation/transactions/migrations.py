"""Runs migrations on simulated nodes, with a fault between two steps of their DDL, their commit or their undo.

Migration ``n`` creates the table ``m<n>``, adds the column ``c<n>`` to ``base``, and inserts ``n`` into ``versions``.
Whatever happens, all three are there or none is, as its client was told, and no row of another client is lost.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import trio

from cratepy.errors import CrateError
from cratepy.model.cluster import commands
from cratepy.shards.transactions import messages
from tests.chaos.answers import NotConnected, Refused, Unknown
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.world import World
from tests.simulation.transactions.bank import Bank, Call, Connection
from tests.simulation.transactions.faults import Saboteur
from tests.simulation.transactions.stage import Stage
from tests.transfers.workload import list_setup

_ROUNDS: Final = 3
_UNDO_S: Final = 45.0
#: The commands of logs are reported as requests with these actions.
RECORD, ANNOUNCE = "undo/record", "undo/announce"
PREPARE_LOG, COMMIT_LOG, CLOSE_LOG, UNDO_LOG, FORGET_LOG = (
    f"undo/{action}" for action in ("prepare", "commit", "close", "undo", "forget")
)
_COMMIT_MOMENTS: Final = (RECORD, messages.PREPARE, PREPARE_LOG, messages.DECIDE, messages.APPLY, FORGET_LOG)
_RECOVERY_MOMENTS: Final = (CLOSE_LOG, messages.PARTS, UNDO_LOG)
SETUP: Final = ("CREATE TABLE versions (n int PRIMARY KEY)", "CREATE TABLE base (id int PRIMARY KEY)")


class Migrations:
    """The migrations of one world, and what their clients have been told."""

    def __init__(self, bank: Bank) -> None:
        self.bank, self.world = bank, bank.world
        #: True if a migration has committed, False if it has not, and None if its client does not know.
        self.outcomes: dict[int, bool | None] = {}
        #: The migrations into whose tables another client has tried to write, and whether that was acknowledged.
        self.intrusions: dict[int, bool] = {}
        #: False if the migrations leave their tables empty, so that their drafts outlast an undo.
        self.fills_tables = True
        for process in self.world.living:
            self._watch(process)
        make_process = self.world.make_process
        self.world.make_process = lambda *arguments: self._watch(make_process(*arguments))

    def _watch(self, process: Any) -> Any:
        """Let the bank tamper with the commands of undo logs as it does with requests."""
        real_submit = process.cluster._submit

        async def submit(command: commands.Command, **options: Any) -> Any:
            send, action = partial(real_submit, command, **options), _name_command(command)
            if not action or not process.is_alive:
                return await send()
            self.world.record_event(process.name, f"submits {action}")
            # A submission repeats itself, so it is not lost like a request. Only a larger fault can hit it.
            return await self.bank.deliver(Call(action, process.name, process.name, send))

        process.cluster._submit = submit
        return process

    def connect(self, node: str = "") -> Connection:
        name = f"migrator {self.bank.ledger.tick()}"
        return Connection(self.world, name, self.world.chance.stream(name), node)

    async def run(self, n: int, *, node: str = "", ending: str = "COMMIT") -> None:
        """Run a migration. It ends with a statement, or by hanging up."""
        client = self.connect(node)
        self.outcomes[n] = False
        statements = (
            "BEGIN",
            f"CREATE TABLE m{n} (id int PRIMARY KEY) CLUSTERED INTO 1 SHARDS",
            f"ALTER TABLE base ADD COLUMN c{n} int",
            f"INSERT INTO m{n} VALUES (0)" if self.fills_tables else "SELECT 1",
            f"INSERT INTO versions VALUES ({n})",
        )
        try:
            for statement in statements:
                await client.ask(statement, (), has_transactions=True)
            self.outcomes[n] = None if ending == "COMMIT" else False
            if ending:
                await client.ask(ending, (), has_transactions=True)
            self.outcomes[n] = ending == "COMMIT"
        except Refused:
            self.outcomes[n] = False
        except Unknown, NotConnected:
            pass
        finally:
            client.close()

    async def intrude(self, n: int, node: str = "") -> None:
        """Insert into the table of a migration without a transaction."""
        client = self.connect(node)
        self.intrusions[n] = False
        with suppress(Refused, Unknown, NotConnected):
            await client.ask(f"INSERT INTO m{n} VALUES (1)", (), has_transactions=False)
            self.intrusions[n] = True
        client.close()

    async def check(self) -> None:
        """End all faults, and raise Violation unless each migration is whole or absent."""
        await self.bank.settle()
        deadline = self.world.now() + _UNDO_S
        while logs := [log for log in self.world._newest.undo_logs.values() if log.phase != "reported"]:
            if self.world.now() > deadline:
                raise Violation(f"nobody ends {logs}")
            await trio.sleep(0.25)
        versions, names = await self._list_values("versions"), await self._list_names()
        for n, outcome in self.outcomes.items():
            has_table, is_committed = f"m{n}" in names, n in versions
            if outcome not in (None, is_committed):
                raise Violation(f"the client of migration {n} was told {outcome}, but the versions are {versions}")
            if (f"c{n}" in names) != is_committed or (has_table != is_committed and n not in self.intrusions):
                raise Violation(f"migration {n} is not whole: there are {names}, and the versions {versions}")
            rows = await self._list_values(f"m{n}") if has_table else []
            if (0 in rows) != (is_committed and self.fills_tables) or (self.intrusions.get(n) and 1 not in rows):
                raise Violation(f"m{n} has lost or gained a row: {rows}")

    async def _query(self, statement: str) -> list[Any]:
        async def attempt() -> Any:
            await self.world.living[0].cluster.catch_up()
            return await self.world.living[0].sql(statement)

        return sorted(row[0] for row in await self.bank.insist(attempt))

    async def _list_values(self, table: str) -> list[int]:
        await self.bank.insist(partial(self.world.living[0].sql, f"REFRESH TABLE {table}"))
        return await self._query(f"SELECT * FROM {table}")

    async def _list_names(self) -> list[str]:
        return await self._query(
            "SELECT table_name FROM information_schema.tables WHERE table_schema = 'doc' UNION ALL "
            "SELECT column_name FROM information_schema.columns WHERE table_name = 'base'"
        )


def _name_command(command: commands.Command) -> str:
    if isinstance(command, commands.ChangeUndoLog):
        return f"undo/{command.action}"
    return {commands.RecordedCommand: RECORD, commands.AnnounceWrite: ANNOUNCE}.get(type(command), "")


def explore(world: World) -> Counter[str]:
    """Run the world's history, and count its outcomes and faults. Raises Violation, or any error of the product."""
    bank, chance, counts = Bank(world), world.chance.stream("migrations"), Counter[str]()

    async def intrude_soon(migrations: Migrations, n: int) -> None:
        with trio.move_on_after(5):
            while not any(table.definition.name.name == f"m{n}" for table in world._newest.tables.values()):  # noqa: ASYNC110
                await trio.sleep(0.01)
        await trio.sleep(chance.uniform(0, 0.4))
        await migrations.intrude(n)

    async def script() -> None:
        migrations = Migrations(bank)
        for n in range(_ROUNDS):
            ending = chance.choice(("COMMIT", "COMMIT", "COMMIT", "ROLLBACK", ""))
            async with trio.open_nursery() as nursery:
                saboteur = Saboteur(bank, nursery, skip_share=0)
                calm, bank.deliver = bank.deliver, saboteur.deliver
                first = chance.choice(_COMMIT_MOMENTS if ending == "COMMIT" else (RECORD, CLOSE_LOG, ANNOUNCE))
                saboteur.aim_at([first, *chance.sample(_RECOVERY_MOMENTS, chance.choice((0, 1)))])
                if chance.random() < 0.3:
                    nursery.start_soon(intrude_soon, migrations, n)
                await migrations.run(n, ending=ending)
                await trio.sleep(2)
                bank.deliver = calm
                saboteur.stop()
            counts.update(saboteur.counts)
            await migrations.check()
        counts.update(f"told {outcome}" for outcome in migrations.outcomes.values())

    replicas = f"number_of_replicas = {min(1, len(world.names) - 1)}"
    tables = [f"{statement} CLUSTERED INTO 1 SHARDS WITH ({replicas})" for statement in SETUP]
    bank.run(
        [*list_setup(shards=(1, 1), settings=replicas), *tables, "CREATE REPOSITORY r TYPE fs WITH (location = 'r')"],
        script,
    )
    return counts


async def _begin(stage: Stage, action: str, *, ending: str = "COMMIT", **options: bool) -> tuple[Migrations, Any]:
    """Run a migration on the stage's handler node up to a request, and return the gate that holds it."""
    for statement in SETUP:
        await stage.sql(f"{statement} CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 1)")
    migrations = Migrations(stage.bank)
    migrations.fills_tables = action != messages.DECIDE
    await migrations.run(0, node=stage.handler)
    gate = stage.hold(action, **options)
    stage.start(partial(migrations.run, 1, node=stage.handler, ending=ending))
    await gate.reached.wait()
    return migrations, gate


async def handler_lost_after_decision(stage: Stage) -> None:
    migrations, _ = await _begin(stage, FORGET_LOG)
    await trio.sleep(3)  # The parts of the rows are forgotten by now.
    await stage.cut_power(*stage.world.names)
    stage.open_all()
    await migrations.check()


async def undo_before_decision(stage: Stage) -> None:
    """The master gives the session's node up, but the requests of its commit still arrive."""
    migrations, gate = await _begin(stage, messages.DECIDE)
    (log_id,) = stage.world._newest.undo_logs
    bystander = stage.world.processes[stage.bystander]
    await bystander.statements.execution.transactions.undo_logs._resolve(log_id)
    gate.opened.set()
    await trio.sleep(3)
    await migrations.check()


async def write_before_undo(stage: Stage) -> None:
    migrations, _ = await _begin(stage, CLOSE_LOG, ending="ROLLBACK")
    await migrations.intrude(1, stage.bystander)
    stage.open_all()
    await migrations.check()
    assert migrations.intrusions[1]


async def undo_before_write(stage: Stage) -> None:
    migrations, closing = await _begin(stage, CLOSE_LOG, ending="")
    announcing = stage.hold(ANNOUNCE)
    stage.start(migrations.intrude, 1, stage.bystander)
    await announcing.reached.wait()
    closing.opened.set()
    await trio.sleep(1)
    announcing.opened.set()
    await migrations.check()
    assert not migrations.intrusions[1]


async def client_returns_at_once(stage: Stage) -> None:
    migrations, _ = await _begin(stage, messages.PREPARE)
    stage.world.crash(stage.handler, is_power_cut=True)
    stage.open_all()
    with suppress(CrateError):
        await stage.sql("SELECT 1")
    await migrations.run(1, node=stage.bystander)
    assert migrations.outcomes[1]
    await migrations.check()


SCENES: Final[tuple[Callable[[Stage], Awaitable[None]], ...]] = (
    handler_lost_after_decision,
    undo_before_decision,
    write_before_undo,
    undo_before_write,
    client_returns_at_once,
)
