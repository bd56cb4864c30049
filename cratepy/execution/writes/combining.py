"""Combines the small bulk inserts that clients send at the same time into one batch.

Completing, routing and logging a batch costs about as much as several hundred rows. Requests for the same plan
therefore join a group while the previous group is being built, or during the same turn of the event loop. A request
never waits for others to arrive.

Each request keeps its own job and gets the items of its own rows, once they are durable. If the group fails as a whole
before anything is written, each request runs again alone, so an error reaches only the request that caused it. See
docs/architecture/writes.md#small-writes.

A request waits for the previous batch for at most 50 ms. Statements with ``now()``, a sequence or ON CONFLICT DO UPDATE
are not combined, because their rows depend on the statement.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import field
from itertools import accumulate, pairwise
from typing import Any, Final

import trio

from cratepy.errors import CrateError, OutcomeUnknown, StaleRouting
from cratepy.execution.results import BulkItem
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.row_expressions import is_deterministic
from cratepy.limits import KIB
from cratepy.model.plan.parameter_columns import ObjectTexts, ParameterColumns, concat_parameters
from cratepy.model.plan.plans import InsertPlan, StatementContext
from cratepy.model.settings.access_paths import AccessPath, may_try, note_path
from cratepy.runtime.future import Future
from cratepy.support.records import dataclass

#: The largest bulk request that is written together with concurrent ones, and the largest such batch.
COMBINED_REQUEST_ROWS_MAX: Final = 2_048
COMBINED_REQUEST_BYTES_MAX: Final = 512 * KIB
COMBINED_REQUESTS_MAX: Final = 16
COMBINED_ROWS_MAX: Final = 4_096
#: How long such requests wait for the previous batch of their statement to be built.
COMBINED_WAIT_S: Final = 0.05
#: Writes rows that have been built, and returns an item for each row of parameters.
type FinishBulk = Callable[[], Awaitable[list[BulkItem]]]
#: Builds the rows for some rows of parameters. If it raises CrateError or StaleRouting, nothing was written.
type BuildBulk = Callable[[Sequence[Sequence[Any]]], Awaitable[FinishBulk]]
#: The id of a plan, and which parameters are undecoded. Mixing those with others would decode them on the event loop.
type _Key = tuple[int, ...]
#: The items of one request, or None if it has to run alone.
_Answer = Future[list[BulkItem] | None]


def can_combine(plan: InsertPlan, _layout: TableLayout) -> bool:
    """Return True if the rows that a plan writes depend only on their parameters, and not on their statement."""
    if plan.rows is None or len(plan.rows) != 1 or plan.numbered or plan.new_columns:
        return False
    if plan.conflict is not None and plan.conflict.assignments:
        return False
    items = *plan.defaults, *plan.generated, *plan.checks
    return all(map(is_deterministic, (*plan.rows[0], *(item.expression for item in items))))


def may_join(rows: ParameterColumns, context: StatementContext, *, is_combinable: bool) -> bool:
    """Return True if a request may wait for others. ``is_combinable`` is the answer of `can_combine` for its plan."""
    if len(rows) > COMBINED_REQUEST_ROWS_MAX or not 0 < rows.source_bytes <= COMBINED_REQUEST_BYTES_MAX:
        return False
    if is_combinable and not context.calls_user_functions:
        return may_try(AccessPath.COMBINED_INSERTS, context)
    note_path(AccessPath.COMBINED_INSERTS, context, "its rows depend on more than their parameters")
    return False


@dataclass(slots=True)
class _Group:
    """Requests that are written together, with the context of the first."""

    context: StatementContext
    #: The rows of each request that is still waiting, in the order of arrival.
    requests: dict[_Answer, ParameterColumns] = field(default_factory=dict)
    #: Cancelled once no request waits for the group any more.
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)

    def accepts(self, context: StatementContext, rows: ParameterColumns) -> bool:
        """Return True if the group has room, and was started by the same user with the same settings."""
        is_alike = context.user == self.context.user and context.settings == self.context.settings
        row_count = len(rows) + sum(map(len, self.requests.values()))
        return is_alike and len(self.requests) < COMBINED_REQUESTS_MAX and row_count <= COMBINED_ROWS_MAX

    async def wait(self, answer: _Answer) -> list[BulkItem] | None:
        """Wait for the answer to one request.

        If that is cancelled, rows that are not being written yet are left out.
        """
        try:
            return await answer.wait()
        finally:
            del self.requests[answer]
            if not self.requests:
                self.scope.cancel()


class InsertCombiner:
    """Runs small bulk inserts, together with the concurrent ones of the same plan. Use it only on the event loop."""

    def __init__(self) -> None:
        #: For each key, the group that requests may join, and the end of the build that is in progress.
        self._open: dict[_Key, _Group] = {}
        self._building: dict[_Key, trio.Event] = {}

    async def insert(
        self, plan: InsertPlan, context: StatementContext, rows: ParameterColumns, build: BuildBulk
    ) -> list[BulkItem]:
        """Write the rows of one request, and return an item for each. The plan must pass `can_combine`."""
        key, answer = (id(plan), *(type(column) is ObjectTexts for column in rows.columns)), _Answer()
        group = self._open.get(key)
        if group is not None and group.accepts(context, rows):
            group.requests[answer] = rows
        else:
            group = _Group(context, {answer: rows})
            await self._gather(key, group, answer)
            if len(group.requests) == 1:
                note_path(AccessPath.COMBINED_INSERTS, context, "no other request arrived in time")
                with self._holding_back(key):
                    finish = await build(rows)
                return await finish()
            # The task belongs to no request, so that killing one does not stop the others.
            trio.lowlevel.spawn_system_task(self._write_group, key, group, build)
        items = await group.wait(answer)
        note_path(AccessPath.COMBINED_INSERTS, context, "the combined rows were refused" if items is None else "")
        return await (await build(rows))() if items is None else items

    async def _gather(self, key: _Key, group: _Group, first_answer: _Answer) -> None:
        """Keep a group open until the previous build of its plan has ended. If cancelled, let the others run alone."""
        self._open[key] = group
        try:
            if (built := self._building.get(key)) is None:
                await trio.lowlevel.checkpoint()
            else:
                with trio.move_on_after(COMBINED_WAIT_S):
                    await built.wait()
        except trio.Cancelled:
            for answer in group.requests.keys() - {first_answer}:
                answer.complete(None)
            raise
        finally:
            if self._open.get(key) is group:
                del self._open[key]

    @contextmanager
    def _holding_back(self, key: _Key) -> Iterator[None]:
        """Keep the plan's next group open during the ``with`` block."""
        built = self._building[key] = trio.Event()
        try:
            yield
        finally:
            built.set()
            if self._building.get(key) is built:
                del self._building[key]

    async def _write_group(self, key: _Key, group: _Group, build: BuildBulk) -> None:
        """Write the rows of all requests as one batch, and answer each request."""
        answers, parts = list(group.requests), list(group.requests.values())
        items: list[BulkItem] | None = None
        error: Exception | None = OutcomeUnknown("The node is shutting down; the write may or may not have been done")
        try:
            with group.scope:
                await trio.lowlevel.checkpoint_if_cancelled()
                items = await self._try_write(key, parts, build)
                error = None
        except Exception as raised:  # each request's task raises it
            error = raised
        finally:
            bounds = pairwise(accumulate(map(len, parts), initial=0))
            for answer, (start, end) in zip(answers, bounds, strict=True):
                answer.complete(None if items is None else items[start:end], error)

    async def _try_write(self, key: _Key, parts: list[ParameterColumns], build: BuildBulk) -> list[BulkItem] | None:
        """Write the rows of several requests and return their items, or None if they were refused as a whole."""
        try:
            with self._holding_back(key):
                finish = await build(concat_parameters(parts))
        except CrateError, StaleRouting:
            return None
        return await finish()
