"""Runs the statements of a refresh as the owner of a materialized view, in the only kind of session
that writes to it. Retention uses such a session for a table too, as the superuser.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing
from typing import Any, Final

from msgspec.structs import replace

from cratepy.errors import ShardUnavailable
from cratepy.execution.results import Result
from cratepy.model.catalog.materialized_views import MAINTAINED
from cratepy.model.catalog.names import SUPERUSER, quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.plans import CompiledStatement, RefreshPlan
from cratepy.model.plan.scanned_tables import find_scanned_tables
from cratepy.model.settings.session_settings import COMPATIBILITY, CRATEDB, TIME_ZONE
from cratepy.shards.primary.primary_routing import wait_until_reopened
from cratepy.statements.session.session import Session, SessionServices
from cratepy.types.arrow import from_arrow
from cratepy.types.time_zones import UTC

#: The name of the table that a maintenance session fills, as it is written in that session's statements.
MAINTAINED_SQL: Final = quoted_name(MAINTAINED.schema, MAINTAINED.name)


class MaintenanceSession:
    """A session with the privileges of a view's owner and the settings under which the view was created.

    In its statements, :data:`MAINTAINED_SQL` names the table with the uuid ``target_uuid``: the view itself or its
    staging table. Use it with ``contextlib.aclosing``.
    """

    def __init__(self, services: SessionServices, view: TableDefinition, target_uuid: str) -> None:
        record = view.materialized
        self._services = services
        # The comment shows the view in ``sys.jobs``. Names contain no asterisks, so none can end it.
        user, work = (SUPERUSER, "retention") if record is None else (record.owner, "refresh")
        self._comment = f"\n/* {work} of {view.name} */"
        self._session = Session(services, user=user, aborts_transactions=False, protocol=work)
        self.id = self._session.id
        self._session.maintained_uuid = target_uuid
        settings = self._session.settings
        settings.reset(None)  # The owner's own defaults, such as a statement timeout, are for interactive use.
        if record is not None:
            self._session.has_exact_times = record.has_exact_times
            settings.set("search_path", ", ".join(map(quoted_name, record.search_path)))
        for name, value in {TIME_ZONE: UTC.name, **({} if record is None else record.settings)}.items():
            settings.set(name, value)
        self._compatibility = CRATEDB if record is None else record.settings.get(COMPATIBILITY, CRATEDB)

    async def compile(self, text: str) -> CompiledStatement:
        """Compile one statement. Raises the CrateError for an invalid statement or a missing privilege."""
        return await self._session.compile(text + self._comment)

    async def run(self, text: str, parameters: Sequence[Any] = ()) -> Result:
        """Run one statement so that it sees every write acknowledged so far. The caller drains or closes the result.

        A parameter that is compared with a time counts the ticks of that time. With PostgreSQL's meaning it would count
        microseconds, so a statement with parameters has CrateDB's meaning, and must not contain the view's own query.
        """
        settings = self._session.settings
        settings.set(COMPATIBILITY, CRATEDB if parameters else self._compatibility)
        try:
            compiled = await self.compile(text)
            await self.refresh_tables(sorted({uuid for _, uuid in find_scanned_tables(compiled.plan)}))
            return await self.execute(compiled, parameters)
        finally:
            settings.set(COMPATIBILITY, self._compatibility)

    async def fetch(self, text: str, parameters: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        """Run a query with few rows like :meth:`run`, and return them as SQL values."""
        async with aclosing(await self.run(text, parameters)) as result:
            rows, columns = list(result.rows or ()), result.columns or ()
            while result.rows is None and (batch := await result.receive()) is not None:
                rows += zip(
                    *(from_arrow(batch.column(f"c{column.id}"), column.type) for column in columns), strict=True
                )
        return rows

    async def execute(self, compiled: CompiledStatement, parameters: Sequence[Any] = ()) -> Result:
        """Run a compiled statement on the rows that are visible now."""
        return await self._session.execute(compiled, parameters)

    async def refresh_tables(self, uuids: Sequence[str]) -> None:
        """Make all writes to these tables or partitions visible. Raises ShardUnavailable if a shard is not reached."""
        if not uuids:
            return
        await wait_until_reopened(self._services.cluster, uuids)
        compiled = CompiledStatement(
            text=f"REFRESH TABLE{self._comment}",
            plan=RefreshPlan(tables=tuple(uuids)),
            columns=None,
            parameter_types=(),
            tag="REFRESH",
            may_recompile=False,
        )
        # The owner may read a table through another user's view, and then has no privilege on the table.
        context = replace(self._session.make_context(compiled, ()), user=SUPERUSER)
        for warning in (await self._services.execution.execute(compiled, context, timeout_s=None)).warnings:
            raise ShardUnavailable(f"The latest writes cannot be read: {warning}")

    async def aclose(self) -> None:
        """Close the session."""
        await self._session.aclose()
