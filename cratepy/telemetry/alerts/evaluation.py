"""Evaluates those rules of a group that are due at one time, in their order.

An alert must not end merely because its data is missing. If a full disk keeps new rows out, ``errors > 1`` finds
nothing. Such a result is *incomplete*, and the alerts and series that it lacks are *held* as they were.

The series of all rules are written together at the end, or before a rule that may read them.
"""

from __future__ import annotations

import dataclasses
import logging
import zlib
from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from functools import cached_property, partial
from typing import Final, NamedTuple

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import Condition, CrateError, RequestTimeout
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.rules import Rule
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.rule_states import NO_RULE_STATE, Alert, GroupState, RuleState, read_identity
from cratepy.model.masking import mask_prose
from cratepy.model.plan.promql import NAME_LABEL
from cratepy.runtime.background import describe_error
from cratepy.statements.session.session import Session
from cratepy.support.stored_times import is_in_future
from cratepy.telemetry.alerts.completeness import is_disk_full, is_withheld, list_failed_recordings
from cratepy.telemetry.alerts.final_results import FinalResults
from cratepy.telemetry.alerts.profiles import Profile
from cratepy.telemetry.alerts.queries import Answer, has_metrics, run_query
from cratepy.telemetry.alerts.recorders import Recorders, list_names
from cratepy.telemetry.alerts.series import ALERTS_METRIC, Values, describe_alerts, write_series
from cratepy.telemetry.alerts.timing import ScheduledEvaluation
from cratepy.telemetry.alerts.transitions import (
    FoundAlerts,
    LabelSet,
    Room,
    Sample,
    Templates,
    Transitions,
    adopt_seen_ahead,
    follow_ahead,
    make_alerts,
    make_series,
    measure_alert,
    redate_alerts,
    select_unfired,
)
from cratepy.telemetry.api.api_calls import run_step
from cratepy.telemetry.ingest.calls import IngestLoad
from cratepy.telemetry.ingest.statuses import is_outage
from cratepy.telemetry.ingest.tables import session_catalog

logger = logging.getLogger(__name__)

#: The queries in the templates of one rule, and how deeply they may depend on each other.
RULE_TEMPLATE_QUERIES_MAX: Final = 256
RULE_TEMPLATE_ROUNDS_MAX: Final = 8
#: The time for writing a group's series.
RULE_WRITE_TIMEOUT_S: Final = 15.0
#: After an outage, agents get this long to catch up before alerts end.
RULE_HOLD_MS: Final = 60_000

_OTLP_METRICS: Final = RelationName("otel", "metrics")
_CROWDED: Final = "The rule has exceeded its limit, so new alerts wait until earlier ones have ended"

#: By the key of each rule, the series that it has written last.
WrittenSeries = dict[str, tuple[LabelSet, ...]]


class _Outcome(NamedTuple):
    alerts: tuple[Alert, ...] = ()
    size_bytes: int = 0
    dropped: int = 0
    has_held: bool = False


class Evaluation:
    """One evaluation. It changes nothing but the stored series and ``written``, so its outcome can be discarded."""

    def __init__(
        self,
        session: Session,
        load: IngestLoad,
        group: RuleGroup,
        before: GroupState,
        written: WrittenSeries,
        *,
        profiles: Mapping[str, Profile],
        now_ms: int,
        wall_ms: int,
    ) -> None:
        self._session = session
        self._services = session.services
        self._load = load
        self._group = group
        self._before = before
        self._written = written
        self._now_ms = now_ms
        self._wall_ms = wall_ms
        self._query_ms = now_ms - (group.options.query_offset_ms or 0)
        self._profiles = profiles
        self._rules = {key: profile.rule for key, profile in profiles.items()}
        #: By the key of each rule, the samples that are yet to be written.
        self._unwritten: dict[str, Values] = {}
        #: The tables that the current rule and its templates have read.
        self._rule_tables: set[RelationName] = set()
        self.states = {key: state for key, state in before.rules.items() if key in profiles}
        failed = (self._rules[key] for key, state in self.states.items() if state.failures)
        self._failed_metrics = {rule.name for rule in failed if rule.kind == "recording"}
        #: The keys of the rules that an outage has kept from recording, and that are evaluated for this time again.
        self._retried: set[str] = set()
        self.has_fired_ahead = False
        self.transitions = Transitions(before.evaluations + 1, now_ms)
        self.tables = set(before.tables)
        self.is_private = before.is_private

    async def run(self, schedule: Mapping[str, ScheduledEvaluation]) -> None:
        """Evaluate the rules that are due, and end the alerts of those that are gone or paused."""
        for key, gone in self._before.rules.items():
            if key not in self._rules:
                await trio.to_thread.run_sync(self._end_alerts, gone)
        self._failed_metrics -= {self._rules[key].name for key in schedule}
        # The delay of a healthy day does not make a rule look late, but a backlog does.
        shown_ms = min(self._wall_ms, self._now_ms + 2 * limits.RULE_DELAY_MS)
        for key, scheduled in schedule.items():
            if scheduled.is_ahead:
                await self._look_ahead(key, scheduled)
                continue
            if self._must_write_before(self._rules[key]):
                await self._write()
            started = self._services.clock.monotonic()
            self.states[key] = old = self._before.rules.get(key, NO_RULE_STATE)
            try:
                await self._evaluate(key, old, scheduled)
            except Exception as error:  # Not even a bug in one query may silence the other rules.
                self._fail_with(key, error)
            self.states[key] = replace(
                self.states[key],
                evaluated_ms=shown_ms if self._profiles[key].reads_promql else self._now_ms,
                scheduled_ms=self._now_ms,
                is_retrying=False,
                duration_ms=(self._services.clock.monotonic() - started) * 1000,
            )
            await trio.lowlevel.checkpoint()
        await self._write()
        for key in self._retried:
            scheduled_ms = self._before.rules[key].scheduled_ms
            self.states[key] = replace(
                self.states[key], scheduled_ms=scheduled_ms, evaluated_ms=self._wall_ms, is_retrying=True
            )

    async def end_series(self, recorders: Recorders) -> None:
        """End the series of the rules that are gone or paused, unless another group goes on recording them."""
        schema = self._group.series_schema
        # The markers must not bring back a table that was dropped with its schema.
        has_table = self._services.cluster.state.table(RelationName(schema, "samples")) is not None
        continued = [labels for key in self._rules for labels in self._written.get(key, ())]
        for key in sorted(self._written.keys() - self._rules.keys()):
            series = self._written.pop(key)
            if has_table and not recorders.is_recorded(schema, key):
                self._unwritten[key] = await trio.to_thread.run_sync(_make_markers, series, continued)
        await self._write()

    def _end_alerts(self, gone: RuleState) -> None:
        for alert in gone.alerts:
            self.transitions.end(alert)

    async def _evaluate(self, key: str, old: RuleState, scheduled: ScheduledEvaluation) -> None:
        """Run a rule's query, decide whether the result is complete, and apply it to the rule's series or alerts."""
        profile = self._profiles[key]
        rule = profile.rule
        if is_in_future(old.answered_ms, self._wall_ms):
            redate = partial(redate_alerts, old.alerts, wall_ms=self._wall_ms, now_ms=self._now_ms)
            old = replace(old, alerts=await trio.to_thread.run_sync(redate), ahead_ms=0, seen_ahead=())
        answer = await self._query(profile, old)
        checksum = zlib.crc32(repr((rule.query, self._group.sources)).encode())
        # PromQL leaves out a table that is dropped, closed or forbidden, where SQL fails.
        is_comparable = rule.language == "promql" and checksum == old.query_checksum
        lost = [table for table in old.tables if is_comparable and table not in answer.tables]
        doubt = f"The rule cannot read {lost[0]} any more" if lost else self._find_doubt(rule, old, answer)
        held_until_ms = self._now_ms + RULE_HOLD_MS
        if not doubt and self._measure_gap_ms(old) <= limits.RULE_GAP_MS and not scheduled.hole_ms:
            held_until_ms = min(old.held_until_ms, held_until_ms)
        is_complete = self._now_ms >= held_until_ms and not answer.is_cut

        outcome = _Outcome()
        if rule.kind == "recording":
            record = partial(self._record, key, rule, answer, is_complete=is_complete)
            outcome = _Outcome(has_held=await run_step(record, is_quick=len(answer.samples) <= limits.RULE_INLINE_ROWS))
        elif answer.samples or old.alerts or key in self._written:
            outcome = await self._advance_alerts(key, old, answer, scheduled, is_complete=is_complete)

        # A dropped table is forgotten once it is clear that the rule can do without it.
        cluster = self._services.cluster.state
        is_missed = any(outcome.has_held or not answer.tables or is_withheld(cluster, self._group, t) for t in lost)
        self.states[key] = RuleState(
            alerts=outcome.alerts,
            answered_ms=self._now_ms,
            held_until_ms=held_until_ms,
            tables=(*answer.tables, *lost) if is_missed else answer.tables,
            query_checksum=checksum,
            size_bytes=outcome.size_bytes,
            dropped=max(outcome.dropped, int(answer.is_cut)),
            ahead_ms=old.ahead_ms if self._now_ms < old.ahead_ms <= self._wall_ms else 0,
            seen_ahead=old.seen_ahead if self._now_ms < old.ahead_ms else (),
            is_heartbeat=profile.is_constant,
            error=_CROWDED if outcome.dropped or answer.is_cut else answer.untrusted,
            warnings=answer.warnings,
        )
        if doubt and (outcome.has_held or is_missed):
            self._fail(key, f"{doubt}, so its result may be incomplete")

    def _measure_gap_ms(self, old: RuleState) -> int:
        """Return by how much more than one interval the rule's last result precedes this one."""
        elapsed_ms = 0 if old.answered_ms is None else self._now_ms - old.answered_ms
        return elapsed_ms - self._group.options.interval_ms

    async def _advance_alerts(
        self, key: str, old: RuleState, answer: Answer, scheduled: ScheduledEvaluation, *, is_complete: bool
    ) -> _Outcome:
        """Start, fire and end the alerts of a rule, and queue their series."""
        profile = self._profiles[key]
        gap_ms = self._measure_gap_ms(old)
        skipped_ms = gap_ms if gap_ms > limits.RULE_TARDY_MS else 0
        if old.seen_ahead and not profile.is_repeatable and self._now_ms >= old.ahead_ms:
            old = await trio.to_thread.run_sync(adopt_seen_ahead, old, skipped_ms)
        found, dropped = await self._make_alerts(key, old, answer.samples)
        final: Container[LabelSet] = ()
        # Without ``for``, the look ahead has already fired the final alerts of this time.
        if scheduled.stall is not None and (profile.rule.for_ms or self._now_ms > old.ahead_ms):
            if await trio.to_thread.run_sync(select_unfired, old.alerts, found):
                final = await self._find_final(key, old, answer.samples, scheduled)
        changes = Transitions(self._before.evaluations + 1, self._now_ms)
        advance = partial(
            changes.advance,
            is_complete=is_complete,
            may_fire=not scheduled.hole_ms,
            stale_ms=scheduled.hole_ms + self._group.options.interval_ms if scheduled.hole_ms else 0,
            final=final,
            elapsed_ms=gap_ms + self._group.options.interval_ms,
            skipped_ms=skipped_ms,
            ahead_ms=old.ahead_ms,
        )
        is_quick = len(found) + len(old.alerts) <= limits.RULE_INLINE_ROWS // 4
        alerts = await run_step(partial(advance, profile.rule, old.alerts, found), is_quick=is_quick)
        size_bytes = await run_step(lambda: sum(map(measure_alert, alerts)), is_quick=is_quick)
        if self._writes_alert_series(profile.rule, answer):
            await run_step(partial(self._queue_alerts, key, old, alerts), is_quick=is_quick)
        self.transitions.events += changes.events
        self.transitions.resolved += changes.resolved
        return _Outcome(alerts, size_bytes, dropped, changes.has_held)

    async def _query(self, profile: Profile, old: RuleState) -> Answer:
        rule = profile.rule
        self._rule_tables.clear()
        answer = await run_query(self._session, self._group, rule, profile.scope, time_ms=self._query_ms)
        is_shown = rule.kind == "alerting" and bool(answer.samples or old.alerts)
        await self._note_tables(rule, answer, self._query_ms, is_shown=is_shown)
        return answer

    async def _look_ahead(self, key: str, scheduled: ScheduledEvaluation) -> None:
        """Fire the alerts of a waiting rule that its stalled senders cannot change. Everything else waits for them."""
        profile = self._profiles[key]
        if profile.expansion is not None:
            profile = dataclasses.replace(profile, rule=replace(profile.rule, query=profile.expansion.query))
        old = self.states[key]
        self.states[key] = replace(old, ahead_ms=self._now_ms, seen_ahead=())
        with suppress(CrateError, Condition):  # The rule reports its errors when it gets to this time itself.
            answer = await self._query(profile, old)
            if not answer.samples:
                return
            # An alert continues one that was seen ahead, even if a count among its labels has changed.
            known = replace(old, alerts=(*old.alerts, *old.seen_ahead)) if profile.aggregate_labels else old
            found, _ = await self._make_alerts(key, known, answer.samples)
            if not profile.is_repeatable:  # This time is not evaluated again, so what is seen now counts for good.
                final = await self._find_final(key, known, answer.samples, scheduled)
                found = {labels: alert for labels, alert in found.items() if labels in final}
            seen, ripe = await trio.to_thread.run_sync(follow_ahead, profile.rule, old, found, self._now_ms)
            self.states[key] = replace(self.states[key], seen_ahead=seen)
            if ripe and profile.is_repeatable:
                final = await self._find_final(key, known, answer.samples, scheduled)
                ripe = {labels: alert for labels, alert in ripe.items() if labels in final}
            if ripe:
                alerts = await trio.to_thread.run_sync(self.transitions.fire, old.alerts, ripe)
                size_bytes = await trio.to_thread.run_sync(lambda: sum(map(measure_alert, alerts)))
                self.states[key] = replace(self.states[key], alerts=alerts, size_bytes=size_bytes)
                self.has_fired_ahead = True

    async def _find_final(
        self, key: str, old: RuleState, samples: list[Sample], scheduled: ScheduledEvaluation
    ) -> Container[LabelSet]:
        """Return the labels of the alerts that the missing samples of a stall cannot change."""
        if scheduled.stall is not None:
            results = FinalResults(
                self._session, self._group, self._profiles[key], scheduled.stall, time_ms=self._query_ms
            )
            with suppress(CrateError, Condition):
                return (await self._make_alerts(key, old, await results.select(samples))).alerts
        return ()

    def _find_doubt(self, rule: Rule, old: RuleState, answer: Answer) -> str:
        """Return why the tables may lack their latest rows, or nothing."""
        if is_disk_full(self._services.cluster.state, answer.tables):
            return "A full disk keeps new rows from the rule's tables"
        if old.alerts or rule.kind == "recording":
            failed = (self._failed_metrics | self._failed_elsewhere) - {rule.name}
            if failed and not failed.isdisjoint(list_names(rule)):
                return "The rule reads a metric whose recording has failed"
        return ""

    @cached_property
    def _failed_elsewhere(self) -> set[str]:
        return set(list_failed_recordings(self._services.cluster.state, self._services.rule_states, self._group))

    def _record(self, key: str, rule: Rule, answer: Answer, *, is_complete: bool) -> bool:
        """Queue the samples of a recording rule. Return True if an incomplete result lacks some of its series."""
        series = make_series(rule, answer.samples)
        if is_complete:
            self._queue(key, series)
            return False
        if series:
            self._unwritten[key] = series
        return any(labels not in series for labels in self._written.get(key, ()))

    async def _make_alerts(self, key: str, old: RuleState, samples: list[Sample]) -> FoundAlerts:
        """Expand a rule's templates on a worker thread, and again after running the queries that they call."""
        templates = Templates(read_identity(self._services.cluster.state))
        profile = self._profiles[key]
        # A large outage leaves a little room, so that it does not silence the group's other rules.
        free_bytes = limits.GROUP_ALERT_BYTES_MAX - sum(state.size_bytes for state in self.states.values())
        room = Room(limits.RULE_ALERTS_MAX, (free_bytes + old.size_bytes) * 15 // 16)
        make = partial(
            make_alerts,
            profile.rule,
            samples,
            templates,
            now_ms=self._now_ms,
            active=old.alerts,
            room=room,
            aggregate_labels=profile.aggregate_labels,
        )
        scope = replace(profile.scope, schema="" if self._group.sources else self._group.name.schema)
        group = replace(self._group, options=replace(self._group.options, limit=0))
        rows = 0
        for _ in range(RULE_TEMPLATE_ROUNDS_MAX):
            found = await trio.to_thread.run_sync(make)
            if not templates.unanswered:
                return found
            for text in templates.unanswered:
                templates.answers[text] = None
                if len(templates.answers) <= RULE_TEMPLATE_QUERIES_MAX and rows <= limits.RULE_SERIES_MAX:
                    with suppress(CrateError):
                        # As in Prometheus, the group's offset does not apply here.
                        asked = replace(profile.rule, language="promql", query=text)
                        answer = await run_query(self._session, group, asked, scope, time_ms=self._now_ms)
                        await self._note_tables(asked, answer, self._now_ms, is_shown=True)
                        templates.answers[text] = answer.samples
                        rows += len(answer.samples)
            templates.unanswered.clear()
        templates.is_last_round = True
        return await trio.to_thread.run_sync(make)

    async def _note_tables(self, rule: Rule, answer: Answer, time_ms: int, *, is_shown: bool) -> None:
        """Note the tables that a user must be able to read in order to see the alerts from an answer.

        Every query without sources scans the metrics of OTLP, so that table counts only if it has one of the query's.
        """
        tables = set(answer.tables)
        if rule.language == "promql" and not self._group.sources and _OTLP_METRICS in tables:
            if not (is_shown and await has_metrics(self._session, _OTLP_METRICS.schema, rule.query, time_ms)):
                tables.remove(_OTLP_METRICS)
        self._rule_tables |= tables
        self.tables |= tables
        self.is_private |= answer.is_private

    def _queue_alerts(self, key: str, old: RuleState, alerts: tuple[Alert, ...]) -> None:
        if key not in self._written:  # Another node may have written them.
            self._written[key] = tuple(describe_alerts(old.alerts))
        if old.ahead_ms > self._now_ms:  # Some have fired ahead of this time.
            begun = (alert for alert in alerts if alert.active_ms <= self._now_ms)
            alerts = tuple(
                replace(alert, fired_ms=None) if (alert.fired_ms or 0) > self._now_ms else alert for alert in begun
            )
        self._queue(key, describe_alerts(alerts))

    def _writes_alert_series(self, rule: Rule, answer: Answer) -> bool:
        """Return True if ``ALERTS`` was asked for, or has a table whose readers learn nothing of other tables."""
        group = self._group
        schema = self._group.series_schema
        catalog = session_catalog(self._session)
        if group.options.series_schema:
            return True
        others = self._rule_tables - {RelationName(schema, "samples")}
        is_foreign = any(table.schema != schema for table in others)
        if answer.is_private or (is_foreign and (rule.language == "sql" or group.sources)):
            return False
        roles = catalog.state.roles
        for access in (Access(roles, name) for name in roles if others):
            if access.may("DQL", schema, "samples") and not all(access.may("DQL", t.schema, t.name) for t in others):
                return False
        table = catalog.find((schema, "samples"))
        has_table = isinstance(table, TableDefinition) and "series_id" in table.primary_key
        may_create = table is None and rule.language == "promql" and catalog.access.may("DDL", schema)
        return (has_table or may_create) and catalog.access.may("INSERT", schema, "samples")

    def _queue(self, key: str, series: Values) -> None:
        """Queue a rule's samples, and the markers that end its other series."""
        if values := {**dict.fromkeys(self._written.get(key, ())), **series}:
            self._unwritten[key] = values

    def _must_write_before(self, rule: Rule) -> bool:
        if sum(map(len, self._unwritten.values())) >= limits.RULE_WRITE_SERIES_MAX:
            return True
        writers = (self._rules[key] for key in self._unwritten if key in self._rules)
        metrics = {writer.name if writer.kind == "recording" else ALERTS_METRIC for writer in writers}
        return bool(metrics) and (rule.language == "sql" or any(name in rule.query for name in (*metrics, NAME_LABEL)))

    async def _write(self) -> None:
        parts = self._unwritten
        self._unwritten = {}
        if not parts:
            return
        try:
            with trio.move_on_after(RULE_WRITE_TIMEOUT_S) as scope:
                schema = self._group.series_schema
                await write_series(self._session, self._load, schema, list(parts.values()), self._query_ms)
            if scope.cancelled_caught:
                raise RequestTimeout(f"it took more than {RULE_WRITE_TIMEOUT_S:g} s")
        except Exception as error:  # The alerts count even if their series cannot be stored.
            for key in parts.keys() & self.states.keys():
                self._fail_with(key, error, "The series of the rule were not written: ")
            for key in parts.keys() - self.states.keys():
                self._written.pop(key, None)
            return
        for key, values in parts.items():
            self._written[key] = tuple(labels for labels, value in values.items() if value is not None)
            if not self._written[key]:
                del self._written[key]

    def _fail_with(self, key: str, error: Exception, prefix: str = "") -> None:
        if not isinstance(error, CrateError | Condition) and not self._before.rules.get(key, NO_RULE_STATE).failures:
            logger.error("a rule of group %s has failed", self._group.name, exc_info=error)
        self._fail(key, prefix + mask_prose(describe_error(error)))
        old = self._before.rules.get(key, NO_RULE_STATE)
        is_passing = isinstance(error, Condition) or (isinstance(error, CrateError) and is_outage(error))
        has_time = old.failures * limits.RULE_RETRY_MAX_S * 1000 < limits.SENDER_WAIT_MS
        would_leave_hole = self._rules[key].kind == "recording" and self._profiles[key].is_repeatable
        if is_passing and has_time and would_leave_hole and old.scheduled_ms is not None:
            self._retried.add(key)

    def _fail(self, key: str, message: str) -> None:
        failures = self._before.rules.get(key, NO_RULE_STATE).failures + 1
        self.states[key] = replace(
            self.states[key], error=message[: limits.RECORDED_ERROR_CHARS_MAX], failures=failures
        )
        if (rule := self._rules[key]).kind == "recording":
            self._failed_metrics.add(rule.name)


def _make_markers(series: Iterable[LabelSet], continued: Iterable[LabelSet]) -> Values:
    """Return the markers that end some series, apart from those that another rule of the group continues."""
    return dict.fromkeys(sorted(set(series).difference(continued)))
