"""Runs one history: each step on the cluster and on the model, and the checks after it."""

from __future__ import annotations

import functools
import importlib
import logging
import pkgutil
import re
import traceback
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from typing import Final
from unittest import mock

import trio

import cratepy
from cratepy.errors import first_cause
from tests.named_limits import limits
from tests.simulation.database import checks, leftovers
from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.disks import Disks
from tests.simulation.database.generator import Generator, Setup
from tests.simulation.database.growth import GROW_EARLY, counting_rows_as_load
from tests.simulation.database.indexes import Indexes
from tests.simulation.database.model import Database
from tests.simulation.database.pairs import Touch, find_touch
from tests.simulation.database.steps import cold, faults, maintenance, rollups, tables
from tests.simulation.database.steps.retention import PAUSE_RETENTION
from tests.simulation.database.steps.rules import check_rules
from tests.simulation.database.steps.step import Inapplicable, MustRefuse, Step
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.node import IS_ALIVE, PROCESS
from tests.simulation.nodes.protocol_clients import Refused
from tests.simulation.nodes.world import World
from tests.storage.series import inserting_into_heads

#: In simulated seconds.
_STEP_S_MAX: Final = 600.0
#: On a slow network, the nodes' periodic tasks would take most of the processor time.
_NETWORK_DELAY_S: Final = (0.0002, 0.005)
#: The nodes watch their disks more often than real ones, so that shards are not idle by the time that one is full.
_DISK_WATCH_S: Final = 0.5
_SMALL_BUFFERS: Final = {"REFRESHED_BUFFER_ROWS_MAX": 0, "HEAD_ROWS_MAX": 8, "MERGE_SEGMENTS": 2}
#: The packages whose modules nodes import on first use, and that have threads or locks.
_LAZY_PACKAGES: Final = ("execution", "storage", "shards", "protocols", "telemetry")


@dataclass
class History:
    """What has happened in a history, and how it has failed if it has."""

    setup: Setup
    steps: list[Step] = field(default_factory=list)
    touches: list[Touch] = field(default_factory=list)
    failure: BaseException | None = None
    events: Sequence[str] = ()
    digest: str = ""

    @property
    def signature(self) -> str:
        """The kind of the failure, without the names and numbers that differ between its examples, or ""."""
        if self.failure is None:
            return ""
        if isinstance(self.failure, Violation | Refused):
            text = str(self.failure) if isinstance(self.failure, Refused) else str(self.failure).split(": ")[0]
        else:
            frame = traceback.extract_tb(self.failure.__traceback__)[-1:]
            text = f"{type(self.failure).__name__} in {frame[0].name if frame else 'a library'}"
        return re.sub(r"[0-9a-f-]{8,}|\d+|\b(t|cpu|samples|metrics)(_\w+)?\b|\b[xyzkm]\b", "_", text)[:160]


def explore(setup: Setup, steps: int, *, logs: bool = False) -> History:
    """Run a history of so many random steps."""
    generator = Generator(setup)
    return _Run(setup, generator.choices).run(generator.draw_steps(steps), logs=logs)


def replay(setup: Setup, steps: Iterable[Step], *, logs: bool = False) -> History:
    """Run a history of the given steps, without those that do not apply."""
    return _Run(setup, None).run(steps, logs=logs)


class _Run:
    """One history while it runs."""

    def __init__(self, setup: Setup, choices: Choices | None) -> None:
        self._history = History(setup)
        self._choices = choices
        self._database = Database(nodes=setup.nodes)
        disks = Disks()
        self._world = World(setup.seed, nodes=setup.nodes, story_length=100_000, make_process=disks.make_process)
        self._world.network.delay_s = _NETWORK_DELAY_S
        self._cluster = Cluster(self._world, disks)
        self._indexes = Indexes(self._cluster, setup.seed)

    def run(self, steps: Iterable[Step], *, logs: bool) -> History:
        _import_product()
        history = self._history
        with ExitStack() as stack:
            stack.enter_context(_watch_logs(self._world, is_recorded=logs))
            if history.setup.has_small_buffers:
                stack.enter_context(mock.patch.multiple(limits, **_SMALL_BUFFERS))
            if history.setup.has_indexes:
                stack.enter_context(mock.patch.object(limits, "STORED_INDEX_ROWS_MIN", 2))
            if history.setup.grows:
                stack.enter_context(counting_rows_as_load())
            if history.setup.fills_heads:
                stack.enter_context(mock.patch.object(limits, "FEW_ROWS_MAX", 0))
                stack.enter_context(inserting_into_heads())
            try:
                self._world.run(lambda _world: self._run_steps(steps))
            except Exception as failure:
                history.failure = first_cause(failure)
        history.events, history.digest = self._world.event_log, self._world.digest
        return history

    async def _run_steps(self, steps: Iterable[Step]) -> None:
        limits.DISK_WATCH_S = _DISK_WATCH_S  # type: ignore[misc]  # The world has patched it, and restores it.
        await self._cluster.start()
        shards = (
            GROW_EARLY if self._history.setup.grows else f"ingest.number_of_shards = {min(2, self._database.nodes)}"
        )
        await self._cluster.sql(f"{PAUSE_RETENTION}, ingest.partition_interval = day, {shards}")
        for step in steps:
            await self._take(step, is_closing=False)
        for step in self._list_closing_steps():
            await self._take(step, is_closing=True)
        await leftovers.check_for_leftovers(self._cluster, self._database)

    def _list_closing_steps(self) -> Iterator[Step]:
        """Yield the steps that expose what the checks could not see: locked rollups, stale rows and the buffers."""
        yield faults.FreeDisks()
        for name, rollup in self._database.rollups.items():
            if not self._database.owner_may(rollup, "DQL"):
                yield rollups.ChangeOwner(rollup.table, name)
        for name, table in self._database.tables.items():
            if table.unrefreshed:
                yield maintenance.Refresh(name)
            yield maintenance.Optimize(name)

    async def _take(self, step: Step, *, is_closing: bool) -> None:
        before, after = self._database, self._database.copy()
        try:
            step.apply(after)
        except Inapplicable:
            return
        except MustRefuse:
            after = before
        table, columns = step.get_table(), step.list_columns(before)
        self._world.record_event("step", repr(step))
        if not is_closing:
            self._history.steps.append(step)
        with trio.move_on_after(_STEP_S_MAX + step.pause_s) as scope:
            await cold.prepare_for(step, self._cluster)
            is_done = await self._run_step(step, must_refuse=after is before)
            self._database = after if is_done else before
            if is_done and self._history.setup.grows and isinstance(step, tables.CreateTable):
                await self._cluster.sql(f"ALTER TABLE {table} SET (auto_shards = true)")
            await self._check(table, columns)
            if self._history.setup.has_indexes and not is_closing:
                await self._indexes.change(self._database)
        if scope.cancelled_caught:
            raise Violation(f"{type(step).__name__} does not end")
        if not is_closing:
            self._history.touches.append(find_touch(step, before))
        if self._choices is not None:
            self._choices.note(self._database, table, columns)

    async def _run_step(self, step: Step, *, must_refuse: bool) -> bool:
        """Run a step on the cluster, and return False if it is rightly refused."""
        try:
            await step.run(self._cluster, self._database)
        except Refused as error:
            self._world.record_event("step", f"is refused: {error}")
            if must_refuse or step.may_be_refused(self._database):
                return False
            raise Refused(f"{type(step).__name__} is refused with {error}") from None
        if must_refuse:
            raise Violation(f"{type(step).__name__} is not refused")
        return True

    async def _check(self, table: str, columns: tuple[str, ...]) -> None:
        cluster, database = self._cluster, self._database
        await cluster.wait_until_settled()
        checks.check_cold_files(cluster)
        if not table:
            await checks.check_catalog(cluster, database)
        for name in database.tables:
            if name.startswith(table):  # A restored copy has a longer name.
                await checks.check_table(cluster, database, name)
                await self._indexes.check(database, name)
        if table in database.tables and columns:
            await checks.check_filter(cluster, database, table, columns[0])
        await check_rules(cluster, database)
        cluster.disks.check_caches(self._world)


@functools.cache
def _import_product() -> None:
    """Import what nodes import on first use, so that every history finds the same modules with simulated threads."""
    for package in _LAZY_PACKAGES:
        for module in pkgutil.walk_packages([f"{cratepy.__path__[0]}/{package}"], f"cratepy.{package}."):
            importlib.import_module(module.name)


@contextmanager
def _watch_logs(world: World, *, is_recorded: bool) -> Iterator[None]:
    """Fail the history when a living node logs a traceback, and add the warnings or all lines to the events."""

    class Watcher(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            world.event_log.append(f"{world.now():10.4f} {PROCESS.get()} {record.levelname}: {record.getMessage()}")
            if record.exc_info and record.exc_info[1] is not None and IS_ALIVE.get()():
                world.fail_soon(record.exc_info[1])

    logger, disabled = logging.getLogger("cratepy"), logging.root.manager.disable
    level = logger.level
    logging.disable(logging.NOTSET)
    logger.setLevel(logging.INFO if is_recorded else logging.WARNING)
    try:
        with mock.patch.multiple(logger, handlers=[Watcher()], propagate=False):
            yield
    finally:
        logger.setLevel(level)
        logging.disable(disabled)
