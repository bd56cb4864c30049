"""Keeps a dump consistent while retention moves expired rows from a table into its rollups.

A dump reads one relation after another. If rows expire after it has read the rollup and before it reads the table, it
has them in neither. In the opposite order it has them twice.

There are two independent protections, which both start in ``DumpHolds.begin_statement``. A *hold* in the cluster state
asks the master to postpone retention, but is no guarantee (``model.cluster.dump_holds``). So the session also notes
when each rollup last took over rows, and fails a read of the rollup or its source once that has changed. See
docs/architecture/clients.md#dumps-and-retention.
"""

from __future__ import annotations

from collections.abc import Callable, Sized
from contextlib import suppress
from itertools import chain
from typing import Final, Protocol

import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService, lowest_protocol_level
from cratepy.errors import CrateError, RequestTimeout, SQLParseError, VersionConflict
from cratepy.execution.results import Result
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import SetDumpHolds
from cratepy.model.cluster.dump_holds import DUMP_WAIT, list_dumped_rollups
from cratepy.model.cluster.retention_progress import DumpHold
from cratepy.model.cluster.rollup_sources import find_skipped
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import list_materialized_views
from cratepy.model.plan.plans import DeclarePlan, Plan, QueryPlan
from cratepy.model.plan.scanned_tables import find_scanned_tables
from cratepy.protocols.node.capabilities import Capability
from cratepy.runtime.background import Pause, Task
from cratepy.runtime.clock import Clock
from cratepy.support.records import dataclass

#: How long a dump waits at its start for retention to delete the rows that rollups have taken over.
DUMP_EXPIRY_WAIT_S: Final = 600.0
#: The dumps of one user on one node that hold back retention, and how often the node compares them with the state.
DUMP_HOLDS_PER_USER_MAX: Final = 16
DUMP_HOLDS_CHECK_S: Final = 10.0


class DumpSession(Protocol):
    """The part of a session that its dump reads."""

    user: str
    running_job_id: str | None

    @property
    def cursors(self) -> Sized: ...


@dataclass(slots=True, kw_only=True)
class _Dump:
    """What one session of a dump has seen of the rollups."""

    #: When each rollup had last taken over rows as the dump first saw it, by its oid.
    expired_ms: dict[int, int]
    #: False until the session holds retention back, or relies on the session whose snapshot it has imported.
    is_held: bool = False
    hold: DumpHold | None = None
    #: The oids of the rollups that the running statement or an open cursor reads, or whose sources it reads.
    reading: frozenset[int] = frozenset()
    #: The rollups and their sources in the state that was last examined.
    rollups: tuple[tuple[TableDefinition, TableDefinition], ...] = ()
    state: ClusterState | None = None


class DumpHolds:
    """The dumps that run on this node. A dump lasts as long as the transaction block of a session in dump mode."""

    def __init__(self, cluster: ClusterService, clock: Clock, cancel: Callable[[str, CrateError], object]) -> None:
        """``cancel`` stops a job of this node with an error."""
        self._cluster, self._clock, self._cancel = cluster, clock, cancel
        self._dumps: dict[DumpSession, _Dump] = {}
        self._publishing = trio.Lock()
        self._has_released = trio.Event()
        cluster.add_applier(self._stop_outdated_reads)

    async def begin_statement(self, session: DumpSession, plan: Plan) -> None:
        """Hold retention back for a session's dump, and note what its next statement reads.

        Raises VersionConflict if those rows have moved into a rollup since the dump began.
        """
        dump = self._dumps.setdefault(session, _Dump(expired_ms={}))
        query = plan.query if isinstance(plan, DeclarePlan) else plan
        if isinstance(query, QueryPlan):
            if not dump.is_held and any(list_dumped_rollups(self._cluster.state, session.user)):
                await self._hold(session, dump)
            if (state := self._cluster.state) is not dump.state:
                dump.state, dump.rollups = state, tuple(list_dumped_rollups(state, session.user))
                dump.expired_ms = {view.oid: _get_expired_ms(view) for view, _ in dump.rollups} | dump.expired_ms
        scanned = (uuid for uuid, _ in find_scanned_tables(query))
        uuids = {*query.tables, *scanned} if isinstance(query, QueryPlan) else set()
        read = frozenset(view.oid for view, source in dump.rollups if view.uuid in uuids or source.uuid in uuids)
        dump.reading = read | dump.reading if session.cursors else read
        if error := _find_conflict(dump, self._cluster.state):
            raise error

    async def confirm_start(self, session: DumpSession, result: Result) -> None:
        """Close a result and raise VersionConflict if its rows have moved before its job could be cancelled."""
        if (dump := self._dumps.get(session)) is not None and (error := _find_conflict(dump, self._cluster.state)):
            await result.aclose()
            raise error

    def release(self, session: DumpSession) -> None:
        """End the session's dump, if it has one."""
        if (dump := self._dumps.pop(session, None)) is not None and dump.hold is not None:
            self._has_released.set()

    def export_snapshot(self, session: DumpSession) -> str | None:
        """Return the text by which other sessions, on any node, join this session's dump. Return None without one."""
        if (dump := self._dumps.get(session)) is None or dump.state is None:
            return None
        return "-".join(map(str, (dump.state.version, *chain.from_iterable(dump.expired_ms.items()))))

    async def import_snapshot(self, session: DumpSession, text: str) -> None:
        """Make a session part of the dump that has exported this text. Raises SQLParseError or RequestTimeout."""
        try:
            version, *pairs = map(int, text.split("-"))
            expired_ms = dict(zip(pairs[::2], pairs[1::2], strict=True))
        except ValueError:
            raise SQLParseError("The snapshot identifier is not one that pg_export_snapshot() has returned") from None
        await self._cluster.wait_for(lambda state: state.version >= version, timeout_s=limits.REQUEST_TIMEOUT_S)
        self.release(session)
        self._dumps[session] = _Dump(expired_ms=expired_ms, is_held=True)

    async def run(self) -> None:
        """Keep this process's holds in the cluster state equal to those of its sessions, until cancelled."""

        async def publish() -> Pause:
            self._has_released = trio.Event()
            await self._publish()
            # A master may have dropped the holds while this node was away, or may apply a request late.
            return Pause(DUMP_HOLDS_CHECK_S, until=self._has_released.wait)

        await self._cluster.tasks.repeat(Task.DUMP_HOLDS, publish)

    async def _hold(self, session: DumpSession, dump: _Dump) -> None:
        """Ask retention to wait, and let it finish deleting the rows that rollups have already taken over."""
        user_holds = sum(
            other_dump.hold is not None and other_dump.hold.user == session.user for other_dump in self._dumps.values()
        )
        if dump.hold is None and user_holds < DUMP_HOLDS_PER_USER_MAX:
            dump.hold = DumpHold(user=session.user, started_ms=self._clock.wall_ms())
        with suppress(CrateError):  # The dump needs the hold only if rows expire, and `run` tries again.
            await self._publish()

        def is_settled(state: ClusterState) -> bool:
            sources = (source for _, source in list_dumped_rollups(state, session.user))
            return not any(
                source.seal and not source.seal.is_lasting and find_skipped(state, source.name) for source in sources
            )

        try:
            await self._cluster.wait_for(is_settled, timeout_s=DUMP_EXPIRY_WAIT_S)
        except RequestTimeout:
            raise RequestTimeout("The dump cannot begin, because retention is still deleting expired rows") from None
        dump.is_held = True

    async def _publish(self) -> None:
        cluster, process_id = self._cluster, self._cluster.transport.ephemeral_id
        async with self._publishing:
            holds = tuple(dump.hold for dump in self._dumps.values() if dump.hold is not None)
            if holds != cluster.state.dump_holds.get(process_id, ()) and cluster.has_master:
                if lowest_protocol_level(cluster) >= Capability.DUMP_HOLDS:
                    await cluster.submit(SetDumpHolds(process_id=process_id, holds=holds))

    def _stop_outdated_reads(self, _old: ClusterState, new: ClusterState) -> None:
        """Cancel the statements of dumps whose rows have just moved, because they may not have read them yet."""
        for session, dump in self._dumps.items():
            if session.running_job_id is not None and (error := _find_conflict(dump, new)):
                self._cancel(session.running_job_id, error)


def _get_expired_ms(view: TableDefinition) -> int:
    assert view.rollup is not None
    return view.rollup.expired_ms


def _find_conflict(dump: _Dump, state: ClusterState) -> VersionConflict | None:
    for view, record in list_materialized_views(state) if dump.reading else ():
        if view.oid in dump.reading and view.rollup and view.rollup.expired_ms != dump.expired_ms[view.oid]:
            return VersionConflict(
                f"Rows of '{record.sources[0].name}' have expired into '{view.name}' during the dump, which could lack "
                f"them or have them twice. Run it again. Retention waits for a dump only for {DUMP_WAIT}, and not "
                "on a full disk"
            )
    return None
