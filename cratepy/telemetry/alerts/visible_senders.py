"""Finds the late senders that concern a rule whose owner reads their table only through views.

A view may hide ``series_id``, join or aggregate. It is therefore run twice: as if the table had only the sender's
series, and as if it had none. If the results differ, the view shows rows of that sender.

Only a few series of a sender are known, so this can miss an agent that writes for many tenants. A rule thus also waits
if the view shows any series that has stopped together with the sender. That is no proof, so the sender is not named.

For example, a tenant's view shows only its own hosts, and the agent of another tenant stops. The view gives the same
result with and without that agent's series, so the sender is *hidden*, and the tenant's rules do not wait for it. They
wait for a *visible* sender, and for a *suspected* one, whose name is withheld. A *finding* remembers that outcome.

A *sender* is an agent that writes metrics, and it is *late* if its samples are overdue. Alerting rules wait for late
senders, so that they do not judge incomplete data. A ``Progress`` says up to what time, the *watermark*, a table or a
sender has delivered everything, and lists the *silent* senders by user and address. A sender's ``stopped_ms`` is the
time after which it has no samples, or 0 if it is still sending. ``LOOKBACK_MS`` is the five minutes for which PromQL
counts a sample as current, and DQL is the privilege to read.

:func:`find_viewed_table` chooses the views to run, :meth:`VisibleSenders.update` examines the senders, and
:meth:`VisibleSenders.restrict` removes the hidden ones from the table's progress.
"""

from __future__ import annotations

import enum
from collections.abc import Iterable, Sequence
from contextlib import aclosing
from typing import Final, NamedTuple

import trio
from msgspec.structs import replace

from cratepy.errors import Condition, CrateError, DivisionByZero, RowDivisionByZero
from cratepy.execution.multi_step import collect_rows
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.state import ClusterState
from cratepy.protocols.decoding.decoded_rows import SERIES_ID
from cratepy.sql.analyze.query.promql_functions import LOOKBACK_MS
from cratepy.sql.session_view import SessionView
from cratepy.statements.session.session import Session, SessionServices
from cratepy.support.stored_times import is_recent
from cratepy.telemetry.alerts.queries import open_session
from cratepy.telemetry.alerts.senders import LateSender, Progress, Sender, combine_progress

#: The most senders that one update examines. Rules wait for the unexamined ones until a later update gets to them.
SENDERS_EXAMINED_MAX: Final = 8
#: The rows of a view that are compared if their number says nothing, as with an aggregate or an outer join.
VIEW_ROWS_COMPARED_MAX: Final = 10_000
#: How long a finding about a stopped sender lasts: one without proof, and any other.
SUSPICION_KEPT_MS: Final = 15_000
FINDING_KEPT_MS: Final = 600_000
#: A node records the requests of one second together, so a sender's samples may be this much newer than is known.
_RECEIPT_MS: Final = 1_000


class _Visibility(enum.Enum):
    VISIBLE = enum.auto()
    SUSPECTED = enum.auto()
    HIDDEN = enum.auto()


class _Finding(NamedTuple):
    visibility: _Visibility
    stopped_ms: int
    found_ms: int

    def holds_for(self, sender: LateSender, now_ms: int) -> bool:
        """Return False if the sender has to be examined again."""
        # A sender that is catching up has no stopped series, so another examination would show nothing new.
        if not sender.stopped_ms:
            return True
        # A series that seemed to have stopped may only have a slower pace.
        may_resume = self.visibility is _Visibility.SUSPECTED and self.found_ms < self.stopped_ms + LOOKBACK_MS
        kept_ms = SUSPICION_KEPT_MS if may_resume else FINDING_KEPT_MS
        return self.stopped_ms == sender.stopped_ms and is_recent(self.found_ms, now_ms, within_ms=kept_ms)


class _Summary(NamedTuple):
    """What a view shows. Its ``row_count`` is None if it divides by zero, as a ratio of no rows does."""

    row_count: int | None
    rows: Sequence[str] = ()


class ViewedTable(NamedTuple):
    """A table that the owner of a rule may not read, and the views through which the rule reads it."""

    name: RelationName
    views: tuple[RelationName, ...]


def find_viewed_table(
    state: ClusterState, owner: str, name: RelationName, named: Iterable[RelationName]
) -> ViewedTable:
    """Return a table with the views that restrict it for a rule. ``named`` are the relations that the rule names.

    A view *restricts* the table if the owner may read the view, but not its source that leads to the table. Views on
    top of such a view are left out, because the owner may have written them.
    """
    access = Access(state.roles, owner)

    def is_restricting(view: RelationName) -> bool:
        definition = state.views.get(str(view))
        if definition is None or not access.may("DQL", view.schema, view.name):
            return False
        sources = (source.name for source in definition.sources)
        hidden = (source for source in sources if not access.may("DQL", source.schema, source.name))
        return any(name in _list_sources(state, source) for source in hidden)

    used = sorted({source for view in named for source in _list_sources(state, view)})
    views = tuple(filter(is_restricting, used))
    # If the rule names no such view, as in PromQL, all that restrict the table count.
    views = views or tuple(view.name for view in state.views.values() if is_restricting(view.name))
    # A view's sources lack the tables that it reads through promql(). So if no view was found, all used views count
    # that the owner may read and that belong to another user.
    definitions = filter(None, (state.views.get(str(view)) for view in used))
    granted = (view.name for view in definitions if view.owner != owner)
    return ViewedTable(name, views or tuple(view for view in granted if access.may("DQL", view.schema, view.name)))


def _list_sources(state: ClusterState, view: RelationName) -> set[RelationName]:
    """Return a view and all relations beneath it."""
    found, unread = {view}, [view]
    while unread:
        definition = state.views.get(str(unread.pop()))
        names = set() if definition is None else {source.name for source in definition.sources} - found
        found |= names
        unread += names
    return found


def _remove_names(progress: Progress) -> Progress:
    """Return a progress whose silent senders have no user and no address."""
    return progress._replace(silent=tuple(sender._replace(user="", address="") for sender in progress.silent))


class VisibleSenders:
    """What the owner of one group may know about the late senders of one table."""

    def __init__(self, services: SessionServices, table: ViewedTable) -> None:
        self._services = services
        self._table = table
        self._findings: dict[Sender, _Finding] = {}

    async def update(self, group: RuleGroup, progress: Progress) -> None:
        """Examine the senders that have become late. Punctual ones cost no query."""
        now_ms, known = self._services.clock.wall_ms(), self._findings
        self._findings = {sender.key: known[sender.key] for sender in progress.late if sender.key in known}
        new = [sender for sender in progress.late if sender.key not in known]
        new.sort(key=lambda sender: sender.progress.watermark_ms)
        outdated = [
            sender
            for sender in progress.late
            if sender.key in known and not known[sender.key].holds_for(sender, now_ms)
        ]
        # Senders without a finding go first, beginning with the one that is furthest behind.
        for sender in (new + outdated)[:SENDERS_EXAMINED_MAX]:
            try:
                visibility = await self._examine(group, sender)
            except CrateError, Condition:
                # A failed query proves nothing, so the earlier finding stays, or else the sender is suspected.
                visibility = known[sender.key].visibility if sender.key in known else _Visibility.SUSPECTED
            self._findings[sender.key] = _Finding(visibility, sender.stopped_ms, now_ms)

    def restrict(self, progress: Progress) -> Progress:
        """Return the progress of the table without the late senders that the owner cannot see."""
        if not progress.late:
            # There is no sender to leave out. The table can still be late, if the cluster refuses all its rows.
            return _remove_names(progress)
        parts = list(progress.punctual)
        for sender in progress.late:
            if (finding := self._findings.get(sender.key)) is None:
                # It has not been examined yet, so the rule waits for it without reporting it.
                parts.append(sender.progress._replace(silent=()))
            elif finding.visibility is _Visibility.VISIBLE:
                parts.append(sender.progress)
            elif finding.visibility is _Visibility.SUSPECTED:
                parts.append(_remove_names(sender.progress))
        return combine_progress(parts)

    async def _examine(self, group: RuleGroup, sender: LateSender) -> _Visibility:
        """Compare the views without any series, with the sender's known series, and with all that have stopped."""
        if not self._table.views:
            return _Visibility.SUSPECTED
        end_ms = max(sender.stopped_ms, sender.newest_ms) + _RECEIPT_MS
        window = f"time > {sender.newest_ms - LOOKBACK_MS} AND time <= {end_ms}"
        known = f"{SERIES_ID} IN ({', '.join(map(str, sender.series_ids)) or 'NULL'})"
        # This selects all series that had samples shortly before the sender stopped, and have none after that.
        stopped = (
            f"{SERIES_ID} IN (SELECT {SERIES_ID} FROM {quoted_name(self._table.name.schema, self._table.name.name)} "
            f"WHERE time >= {sender.newest_ms - sender.usual_age_ms} AND time <= {end_ms + LOOKBACK_MS} "
            f"GROUP BY 1 HAVING max(time) <= {end_ms})"
        )
        # The queries run as of the sender's newest sample. A view of the last few seconds would otherwise show nothing
        # of a sender that lags.
        async with aclosing(open_session(self._services, group, sender.newest_ms + _RECEIPT_MS)) as session:
            without = await self._summarize(session, window, "false")
            shown = await self._summarize(session, window, known, without)
            if shown != without:
                if all(new == old or new.row_count is None for new, old in zip(shown, without, strict=True)):
                    # The only difference is a division by zero, which a row can cause even if the view would hide it.
                    return _Visibility.SUSPECTED
                # A view may also change by itself, as with random().
                is_stable = await self._summarize(session, window, "false") == without
                return _Visibility.VISIBLE if is_stable else _Visibility.SUSPECTED
            if (
                sender.stopped_ms
                and sender.has_more_series
                and await self._summarize(session, window, stopped, without) != without
            ):
                return _Visibility.SUSPECTED
        return _Visibility.HIDDEN

    async def _summarize(
        self, session: Session, window: str, series: str, compared: Sequence[_Summary] = ()
    ) -> list[_Summary]:
        """Return what each view would show if the table had only some series.

        Its rows are not read if their number already differs from that in ``compared``.
        """
        state = self._services.cluster.state
        summaries = []
        for index, view in enumerate(self._table.views):
            # All tables of metrics are limited to the window, so that new samples cannot make two runs differ.
            tables = filter(None, map(state.table, sorted(_list_sources(state, view))))
            conditions = {table.definition.name: window for table in tables if table.definition.column(SERIES_ID)}
            conditions[self._table.name] = f"{window} AND {series}"
            summaries.append(await _summarize_view(session, view, conditions, compared[index] if compared else None))
        return summaries


async def _summarize_view(
    session: Session, view: RelationName, conditions: dict[RelationName, str], compared: _Summary | None
) -> _Summary:
    name = quoted_name(view.schema, view.name)
    try:
        ((count,),) = await _select(session, f"SELECT count(*) FROM {name}", conditions)
        assert isinstance(count, int)
        differs = compared is not None and compared.row_count not in (None, count)
        if differs or not 0 < count <= VIEW_ROWS_COMPARED_MAX:
            return _Summary(count)
        rows = await _select(session, f"SELECT * FROM {name} LIMIT {VIEW_ROWS_COMPARED_MAX}", conditions)
    except DivisionByZero, RowDivisionByZero:
        return _Summary(None)
    return _Summary(count, await trio.to_thread.run_sync(_print_sorted, rows))


def _print_sorted(rows: Sequence[object]) -> list[str]:
    return sorted(map(repr, rows))


async def _select(session: Session, text: str, conditions: dict[RelationName, str]) -> list[tuple[object, ...]]:
    """Return the rows of a query, as if some tables had only the rows that meet their conditions."""
    compiled = await session.services.compiler.compile(
        text,
        parameter_types=(),
        view=SessionView(user=session.user, table_conditions=conditions),
        view_key=(session.user, *conditions.items()),
    )
    # The statement must not be compiled again after a change of the schema, because that would drop the conditions.
    async with aclosing(await session.execute(replace(compiled, may_recompile=False), is_refreshed=True)) as result:
        return await collect_rows(result)
