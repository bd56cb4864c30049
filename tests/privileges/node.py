"""Runs a node in the test's process, so that a test can compare whole cluster states."""

from __future__ import annotations

import base64
import shutil
import socket
import tempfile
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import trio

from cratepy.cluster.options import ClusterOptions
from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError
from cratepy.execution.multi_step import collect_rows
from cratepy.model.catalog.names import SUPERUSER, quoted_name
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import CopyStreamPlan, ReadPublicationPlan
from cratepy.runtime.clock import SystemClock
from cratepy.server.statement_services import StatementServices
from cratepy.shards.snapshots.locations import RepositoryLocations
from cratepy.statements.session.session import Session
from tests.named_limits import limits
from tests.privileges.repositories import create_troubled_repositories
from tests.privileges.statements import SETUP


class LocalNode:
    """A node without listeners for clients. In statements, ``$DIR`` is its directory and ``$PORT`` a closed port."""

    def __init__(self, directory: Path, closed_port: int) -> None:
        clock = SystemClock()
        self.files = directory / "files"
        self.files.mkdir(parents=True)
        (self.files / "rows.json").write_text('{"id": 77}\n')
        self._closed_port = closed_port
        options = ClusterOptions(data_path=directory, node_name="n1", is_single_node=True, transport_ports=(0,))
        self.cluster = ClusterService(options, clock=clock)
        self.services = StatementServices(
            self.cluster,
            path=directory / "nodes" / "0",
            spill_path=directory,
            clock=clock,
            memory_bytes=1024 * limits.MIB,
            places=RepositoryLocations((self.files,)),
        )

    def open_session(self, user: str) -> Session:
        return Session(self.services.for_sessions, user=user, aborts_transactions=False)

    def split(self, script: str) -> list[str]:
        return script.replace("$DIR", str(self.files)).replace("$PORT", str(self._closed_port)).split("; ")

    async def run(self, script: str, user: str = SUPERUSER) -> list[tuple[Any, ...]]:
        """Run statements in a new session, and return the rows of the last one. Raise CrateError if one fails."""
        session = self.open_session(user)
        try:
            return [await _execute(session, text, []) for text in self.split(script)][-1]
        finally:
            await session.aclose()

    async def attempt(self, script: str, user: str | Session) -> str:
        """Run statements in a new or the given session, and return all that the client receives, including errors."""
        session, replies = self.open_session(user) if isinstance(user, str) else user, list[object]()
        for text in self.split(script):
            try:
                replies.append(await _execute(session, text, replies))
            except CrateError as error:
                session.fail(error)
                replies.append(describe_error(error))
        if session is not user:
            await session.aclose()
        return " ".join(map(str, replies))

    def copy_repository(self, other: LocalNode, location: str) -> None:
        """Copy the files of another node's repository to the same location of this node."""
        shutil.copytree(other.files / location, self.files / location, dirs_exist_ok=True)

    def read_state(self) -> ClusterState:
        """Return the cluster state without the fields that change even when a command has no effect."""
        return msgspec.structs.replace(self.cluster.state, version=0, done=())

    async def read_data(self) -> dict[str, list[str]]:
        """Return the rows of all open tables, and the names of the files that statements can write."""
        tables = [table.definition for table in self.cluster.state.tables.values()]
        names = [
            quoted_name(one.name.schema, one.name.name) for one in tables if one.is_permanent and not one.is_closed
        ]
        data = {"files": sorted(map(str, self.files.rglob("*")))}
        for name in names:
            data[name] = sorted(map(str, await self.run(f"REFRESH TABLE {name}; SELECT * FROM {name}")))
        return data


def describe_error(error: CrateError) -> str:
    """Return all that a client gets of an error, over either protocol."""
    fields = (error.detail, error.subject, *(error.table or ()))
    return " ".join((f"ERROR {error.sqlstate} {error.labelled}", *filter(None, fields)))


async def _execute(session: Session, text: str, messages: list[object]) -> list[tuple[Any, ...]]:
    """Return a statement's rows, and append its column names and notices to ``messages``."""
    compiled, parameters = await session.compile(text), ()
    if isinstance(compiled.plan, CopyStreamPlan):  # A connection runs the inner statement in this way.
        parameters = (88,) * len(compiled.plan.columns)
        compiled = await session.compile(compiled.plan.statement)
    result = await session.execute(compiled, parameters)
    rows = await collect_rows(result)
    session.finish()
    if isinstance(compiled.plan, ReadPublicationPlan):
        messages.append(base64.b64decode(rows[0][0]))
    messages += [*(column.name for column in result.columns or ()), *result.notices, *result.warnings]
    return rows


@asynccontextmanager
async def start_node(setup: Sequence[str] = SETUP) -> AsyncIterator[LocalNode]:
    """Start a node that has run ``setup``, which by default creates the protected objects."""
    with tempfile.TemporaryDirectory() as directory, socket.socket() as reserved:
        # It never listens, so connections to the foreign server and the publisher fail immediately.
        reserved.bind(("127.0.0.1", 0))
        node = LocalNode(Path(directory), reserved.getsockname()[1])
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(node.services.execution.run)
                await nursery.start(node.cluster.run)
                await node.cluster.wait_for(lambda state: state.version > 0, timeout_s=60)
                if setup is SETUP:
                    await create_troubled_repositories(node, node.files)
                await node.run("; ".join(setup))
                yield node
                nursery.cancel_scope.cancel()
        finally:
            node.services.store.close()
