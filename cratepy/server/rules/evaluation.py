"""Evaluates the rules of one group once, in their order.

The series of all rules are written together at the end, or before a rule that may read them.
"""

from __future__ import annotations

import logging
import zlib
from contextlib import suppress
from functools import cached_property, partial

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.background import describe_error
from cratepy.errors import Condition, CrateError, RequestTimeout
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.rules import Rule
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.rule_states import NO_RULE_STATE, Alert, GroupState, RuleState, list_keyed_rules
from cratepy.model.masking import mask_secrets
from cratepy.model.plan.promql import NAME_LABEL
from cratepy.server.ingest.calls import IngestLoad
from cratepy.server.ingest.tables import session_catalog
from cratepy.server.promql.api_calls import run_step
from cratepy.server.rules.completeness import is_disk_full, is_withheld, list_failed_recordings, names_any
from cratepy.server.rules.queries import Answer, find_rows_max, run_query
from cratepy.server.rules.series import ALERTS_METRIC, Values, describe_alerts, write_series
from cratepy.server.rules.transitions import (
    LabelSet,
    QueriesNeeded,
    Sample,
    Transitions,
    make_alerts,
    make_series,
    measure_alert,
    read_identity,
    to_label_set,
)
from cratepy.server.session.session import Session

logger = logging.getLogger(__name__)

#: By the key of each rule, the series that it has written last.
WrittenSeries = dict[str, tuple[LabelSet, ...]]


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
        now_ms: int,
    ) -> None:
        self._session = session
        self._services = session.services
        self._load = load
        self._group = group
        self._before = before
        self._written = written
        self._now_ms = now_ms
        self._query_ms = now_ms - group.options.query_offset_ms
        self._rules = dict(list_keyed_rules(group)) if group.options.enabled else {}
        #: By the key of each rule, the samples that are yet to be written.
        self._unwritten: dict[str, Values] = {}
        self._room_bytes = limits.GROUP_ALERT_BYTES_MAX
        #: The keys of the rules whose new alerts have found no room.
        self._crowded: set[str] = set()
        self._failed_metrics: set[str] = set()
        #: The tables that the current rule and its templates have read.
        self._rule_tables: set[RelationName] = set()
        self.states: dict[str, RuleState] = {}
        self.transitions = Transitions(before.evaluations + 1, now_ms)
        self.tables = set(before.tables)
        self.is_private = before.is_private

    async def run(self) -> None:
        """Evaluate all rules, and end the alerts and series of those that are gone or paused."""
        for key, gone in self._before.rules.items():
            if key not in self._rules:
                await trio.to_thread.run_sync(self._end_rule, key, gone)
        for key, rule in self._rules.items():
            if self._must_write_before(rule):
                await self._write()
            started = self._services.clock.monotonic()
            self.states[key] = old = self._before.rules.get(key, NO_RULE_STATE)
            try:
                await self._evaluate(key, rule, old)
            except Exception as error:  # Not even a bug in one query may silence the other rules.
                self._fail_with(key, error)
            duration_ms = (self._services.clock.monotonic() - started) * 1000
            self.states[key] = replace(self.states[key], evaluated_ms=self._now_ms, duration_ms=duration_ms)
            await trio.lowlevel.checkpoint()
        await self._write()

    def _end_rule(self, key: str, gone: RuleState) -> None:
        for alert in gone.alerts:
            self.transitions.end(alert)
        # The markers must not bring back a table that was dropped with its schema.
        if self._services.cluster.state.table(RelationName(self._group.series_schema, "samples")) is None:
            self._written.pop(key, None)
        self._queue(key, {})

    async def _evaluate(self, key: str, rule: Rule, old: RuleState) -> None:
        group, now_ms = self._group, self._now_ms
        self._rule_tables.clear()
        answer = await self._query(group, rule, self._query_ms)
        checksum = zlib.crc32(repr((rule.query, group.sources)).encode())
        # PromQL leaves out a table that is dropped, closed or forbidden, where SQL fails.
        is_comparable = rule.language == "promql" and checksum == old.query_checksum
        lost = [table for table in old.tables if table not in answer.tables] if is_comparable else []
        doubt = f"The rule cannot read {lost[0]} any more" if lost else self._find_doubt(rule, old, answer)
        gap_ms = 0 if old.answered_ms is None else now_ms - old.answered_ms - group.options.interval_ms
        held_until_ms = now_ms + limits.RULE_HOLD_MS
        if not doubt and gap_ms <= limits.RULE_GAP_MS:
            held_until_ms = min(old.held_until_ms, held_until_ms)
        is_complete = now_ms >= held_until_ms
        alerts: tuple[Alert, ...] = ()
        if rule.kind == "recording":
            record = partial(self._record, key, rule, answer, is_complete=is_complete)
            has_held = await run_step(record, is_quick=len(answer.samples) <= limits.RULE_INLINE_ROWS)
        elif answer.samples or old.alerts or key in self._written:
            found = await self._make_alerts(rule, answer.samples)
            writes_series = self._writes_alert_series(rule, answer)
            advance = partial(self._advance, key, old, found, is_complete=is_complete, writes_series=writes_series)
            is_quick = len(found) + len(old.alerts) <= limits.RULE_INLINE_ROWS // 4
            alerts, has_held = await run_step(advance, is_quick=is_quick)
        else:
            has_held = False
        # A dropped table is forgotten once it is clear that the rule can do without it.
        cluster = self._services.cluster.state
        is_missed = any(has_held or not answer.tables or is_withheld(cluster, group, table) for table in lost)
        self.states[key] = RuleState(
            alerts=alerts,
            answered_ms=now_ms,
            held_until_ms=held_until_ms,
            tables=(*answer.tables, *lost) if is_missed else answer.tables,
            query_checksum=checksum,
        )
        if doubt and (has_held or is_missed):
            self._fail(key, f"{doubt}, so its result may be incomplete")
        elif key in self._crowded:
            self._fail(key, "The rule has exceeded its limit, so new alerts wait until earlier ones have ended")

    def _find_doubt(self, rule: Rule, old: RuleState, answer: Answer) -> str:
        """Return why the tables may lack their latest rows, or nothing."""
        if is_disk_full(self._services.cluster.state, answer.tables):
            return "A full disk keeps new rows from the rule's tables"
        if old.alerts or rule.kind == "recording":
            failed = (self._failed_metrics | self._failed_elsewhere) - {rule.name}
            if failed and names_any(rule, failed):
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

    async def _make_alerts(self, rule: Rule, samples: list[Sample]) -> dict[LabelSet, Alert]:
        """Expand a rule's templates on a worker thread, and again after running the queries that they call."""
        answers: dict[str, list[Sample] | None] = {}
        identity = read_identity(self._services.cluster.state)
        make = partial(make_alerts, rule, samples, identity, answers, now_ms=self._now_ms, bytes_max=self._room_bytes)
        group, rows = replace(self._group, options=replace(self._group.options, limit=0)), 0
        for _ in range(limits.RULE_TEMPLATE_ROUNDS_MAX):
            try:
                return await trio.to_thread.run_sync(make)
            except QueriesNeeded as needed:
                texts = needed.args
            for text in texts:
                answers[text] = None
                if len(answers) <= limits.RULE_TEMPLATE_QUERIES_MAX and rows <= limits.RULE_SERIES_MAX:
                    with suppress(CrateError):
                        # As in Prometheus, the group's offset does not apply here.
                        answer = await self._query(group, replace(rule, language="promql", query=text), self._now_ms)
                        answers[text], rows = answer.samples, rows + len(answer.samples)
        return await trio.to_thread.run_sync(partial(make, is_last_round=True))

    async def _query(self, group: RuleGroup, rule: Rule, time_ms: int) -> Answer:
        answer = await run_query(self._session, group, rule, time_ms)
        self._rule_tables.update(answer.tables)
        self.tables.update(answer.tables)
        self.is_private |= answer.is_private
        return answer

    def _advance(
        self, key: str, old: RuleState, found: dict[LabelSet, Alert], *, is_complete: bool, writes_series: bool
    ) -> tuple[tuple[Alert, ...], bool]:
        """Return a rule's new alerts, and whether an incomplete result lacks some."""
        rule, changes = self._rules[key], Transitions(self._before.evaluations + 1, self._now_ms)
        alerts = changes.advance(rule, old.alerts, found, is_complete=is_complete)
        size_bytes = sum(map(measure_alert, alerts))
        if len(alerts) > find_rows_max(self._group, rule) or size_bytes > self._room_bytes:
            # The result is within the limits, but not together with the alerts that are kept without a row. Those must
            # still be able to end, so only the new ones wait.
            known = {to_label_set(alert.labels) for alert in old.alerts}
            found = {labels: alert for labels, alert in found.items() if labels in known}
            changes = Transitions(self._before.evaluations + 1, self._now_ms)
            alerts = changes.advance(rule, old.alerts, found, is_complete=is_complete)
            self._crowded.add(key)
        self._room_bytes -= size_bytes
        self.transitions.events += changes.events
        self.transitions.resolved += changes.resolved
        if writes_series:
            if key not in self._written:  # Another node may have written them.
                self._written[key] = tuple(describe_alerts(old.alerts))
            self._queue(key, describe_alerts(alerts))
        return alerts, changes.has_held

    def _writes_alert_series(self, rule: Rule, answer: Answer) -> bool:
        """Return True if ``ALERTS`` was asked for, or has a table whose readers learn nothing of other tables."""
        group, schema, catalog = self._group, self._group.series_schema, session_catalog(self._session)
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
        parts, self._unwritten = self._unwritten, {}
        if not parts:
            return
        try:
            with trio.move_on_after(limits.RULE_WRITE_TIMEOUT_S) as scope:
                schema = self._group.series_schema
                await write_series(self._session, self._load, schema, list(parts.values()), self._query_ms)
            if scope.cancelled_caught:
                raise RequestTimeout(f"it took more than {limits.RULE_WRITE_TIMEOUT_S:g} s")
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
        self._fail(key, prefix + mask_secrets(describe_error(error)))

    def _fail(self, key: str, message: str) -> None:
        failures = self._before.rules.get(key, NO_RULE_STATE).failures + 1
        self.states[key] = replace(
            self.states[key], error=message[: limits.RECORDED_ERROR_CHARS_MAX], failures=failures
        )
        if (rule := self._rules[key]).kind == "recording":
            self._failed_metrics.add(rule.name)
