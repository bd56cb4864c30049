"""Keeps track of what the rules of one group read, and of how far the senders of those tables have come."""

from __future__ import annotations

import math
from contextlib import aclosing, suppress
from typing import Final

import trio

from cratepy import limits
from cratepy.errors import Condition, CrateError
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.rule_states import NO_GROUP_STATE, NO_RULE_STATE, list_keyed_rules
from cratepy.statements.session.session import SessionServices
from cratepy.telemetry.alerts.placement import find_next_slot
from cratepy.telemetry.alerts.profiles import Profile, build_profile
from cratepy.telemetry.alerts.queries import has_metrics, open_session
from cratepy.telemetry.alerts.recorders import RecorderCache
from cratepy.telemetry.alerts.sender_watch import SenderWatch
from cratepy.telemetry.alerts.senders import Progress, SilentSender
from cratepy.telemetry.alerts.visible_senders import ViewedTable, VisibleSenders, find_viewed_table

#: The tables that every selector scans, because only their rows tell which metrics they have.
_SCANNED_BY_ALL: Final = ("samples", "metrics")


class GroupSources:
    """The sources of one group. Only the task that evaluates the group uses this."""

    def __init__(self, services: SessionServices, watch: SenderWatch, recorders: RecorderCache) -> None:
        self._services = services
        self._watch = watch
        self._recorders = recorders
        #: By the keys of the running rules, in their order.
        self.profiles: dict[str, Profile] = {}
        self._profiled: tuple[int, RuleGroup] | None = None
        #: For each table with a late sender, and each query: whether the table has any of the query's metrics.
        self._is_related: dict[tuple[RelationName, str], bool] = {}
        #: For each late table and the views that a rule names: how it reads the table, or None if its owner may.
        self._viewed: dict[tuple[RelationName, tuple[RelationName, ...]], ViewedTable | None] = {}
        self._visible: dict[ViewedTable, VisibleSenders] = {}

    async def update(self, group: RuleGroup) -> None:
        """Follow the changes of the group, of the tables and of their senders."""
        state = self._services.cluster.state
        if self._profiled != (state.version, group):
            recorders = await self._recorders.get(state)
            rules = list_keyed_rules(group) if group.options.enabled else ()
            async with aclosing(open_session(self._services, group, self._services.clock.wall_ms())) as session:
                self.profiles = {
                    key: await build_profile(session, recorders, group, key, rule, self.profiles.get(key))
                    for key, rule in rules
                }
            if self._profiled is not None and self._profiled[1].owner != group.owner:
                self._visible = {}
            self._viewed = {}
            self._profiled = state.version, group
        await self._find_visible_senders(group)
        await self._find_related_tables(group)

    def find_progress(self, key: str) -> dict[RelationName, Progress]:
        """Return the progress of those tables of a rule that have senders."""
        profile = self.profiles[key]
        found = {}
        for table in self._list_tables(profile) if profile.reads_agents or profile.reads_promql else ():
            progress = self._watch.find_progress(table)
            if progress is not None and progress.is_late:
                progress = self._restrict(progress, table, profile)
            if progress is not None:
                found[table] = progress if self._is_related.get((table, profile.rule.query), True) else Progress()
        return found

    def list_silent(self) -> list[tuple[str, SilentSender]]:
        """Return the silent senders that some rule depends on, each with its schema."""
        tables = (pair for key in self.profiles for pair in self.find_progress(key).items())
        return sorted({(table.schema, sender) for table, progress in tables for sender in progress.silent})

    def _restrict(self, progress: Progress, table: RelationName, profile: Profile) -> Progress:
        """Return the progress of a late table as the owner of a rule may know it."""
        if (table, profile.views) not in self._viewed:
            return progress._replace(silent=())  # It has become late during this round.
        viewed = self._viewed[table, profile.views]
        return progress if viewed is None else self._visible[viewed].restrict(progress)

    async def _find_visible_senders(self, group: RuleGroup) -> None:
        """Find the late senders that the group's owner can see, so that one tenant's agent holds up no other's rule."""
        state = self._services.cluster.state
        found: dict[tuple[RelationName, tuple[RelationName, ...]], ViewedTable | None] = {}
        for profile in self.profiles.values():
            for table in self._list_tables(profile) if profile.reads_agents or profile.reads_promql else ():
                pair = table, profile.views
                if pair in found or not (self._watch.find_progress(table) or Progress()).is_late:
                    continue
                if pair in self._viewed:
                    found[pair] = self._viewed[pair]
                elif Access(state.roles, group.owner).may("DQL", table.schema, table.name):
                    found[pair] = None
                else:
                    found[pair] = await trio.to_thread.run_sync(find_viewed_table, state, group.owner, *pair)
        self._viewed = found
        self._visible = {
            viewed: self._visible.get(viewed) or VisibleSenders(self._services, viewed)
            for viewed in filter(None, found.values())
        }
        for viewed, senders in self._visible.items():
            await senders.update(group, self._watch.find_progress(viewed.name) or Progress())

    def _list_tables(self, profile: Profile) -> list[RelationName]:
        """Return the tables of a rule, and those from which the recorded series in its query are made."""
        tables = list(profile.tables)
        for group, key, _ in profile.expansion.recorders if profile.expansion else ():
            tables += self._services.rule_states.get(group.id, NO_GROUP_STATE).rules.get(key, NO_RULE_STATE).tables
        return list(dict.fromkeys(tables))

    async def _find_related_tables(self, group: RuleGroup) -> None:
        """Find out which late tables matter, so that a stalled Collector holds up no rule over Prometheus' metrics.

        That costs a query for each rule and table. On a busy node, senders lag for a moment before every scrape, so a
        mere lag is looked into only once the rule itself is that late.
        """
        known = self._is_related
        self._is_related = {}
        punctual_ms = self._services.clock.wall_ms() - limits.SENDER_LAG_MS
        states = self._services.rule_states.get(group.id, NO_GROUP_STATE).rules
        for key, profile in self.profiles.items():
            if profile.rule.language == "sql" or len({table.schema for table in profile.tables}) < 2:
                continue
            for table in (table for table in profile.tables if table.name in _SCANNED_BY_ALL):
                pair = table, profile.rule.query
                progress = self._watch.find_progress(table) or Progress()
                late_ms = min([progress.stalled_ms, *(sender.newest_ms for sender in progress.silent)])
                if progress.watermark_ms < punctual_ms:
                    due_ms = find_next_slot(group, states.get(key, NO_RULE_STATE).scheduled_ms or 0)
                    has_lost_samples = any(end_ms > due_ms for _, end_ms in progress.holes)
                    if due_ms < punctual_ms or has_lost_samples or late_ms < math.inf or pair in known:
                        late_ms = min(late_ms, progress.watermark_ms)
                if late_ms < math.inf:
                    if pair not in known:
                        query = profile.expansion.unfiltered if profile.expansion else profile.rule.query
                        known[pair] = await self._has_metrics(group, table, query, int(late_ms))
                    self._is_related[pair] = known[pair]

    async def _has_metrics(self, group: RuleGroup, table: RelationName, query: str, time_ms: int) -> bool:
        with suppress(CrateError, Condition):
            async with aclosing(open_session(self._services, group, time_ms)) as session:
                return await has_metrics(session, table.schema, query, time_ms)
        return True
