"""Selects the results of a rule that the missing samples of some senders cannot change."""

from __future__ import annotations

import re
from typing import Final

import trio
from msgspec.structs import replace

from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.roles import Access
from cratepy.sql.analyze.query.promql_functions import LOOKBACK_MS
from cratepy.sql.promql.parser import parse_query
from cratepy.statements.session.session import Session
from cratepy.telemetry.alerts.independence import find_partitioning, write_stopped_queries
from cratepy.telemetry.alerts.profiles import Profile
from cratepy.telemetry.alerts.queries import run_query
from cratepy.telemetry.alerts.timing import Stall
from cratepy.telemetry.alerts.transitions import Sample, to_label_set
from cratepy.types.data_types import TEXT

#: A tag and its alias, as in ``tags['host'] AS machine``.
_TAG: Final = re.compile(r"""(\w+)"?(\['[^']+'\])\s+(?:AS\s+)?"?(\w+)""", re.IGNORECASE)


class FinalResults:
    """Looks for the series of one rule that have had no sample between a stall and ``time_ms``."""

    def __init__(self, session: Session, group: RuleGroup, profile: Profile, stall: Stall, *, time_ms: int) -> None:
        self._session = session
        self._group = replace(group, options=replace(group.options, limit=0))
        self._profile = profile
        self._stall = stall
        self._time_ms = time_ms

    async def select(self, samples: list[Sample]) -> list[Sample]:
        """Return the results that depend on no such series. Raises CrateError."""
        if not samples or self._time_ms <= self._stall.last_ms:
            return []
        if self._profile.expansion is not None:
            return await self._select_series(self._profile.expansion.unfiltered, samples)
        if self._profile.is_single_scan:
            return await self._select_rows(samples)
        return []

    async def _select_series(self, text: str, samples: list[Sample]) -> list[Sample]:
        query = await trio.to_thread.run_sync(parse_query, text)
        partitioning = find_partitioning(query, self._profile.scope.external_labels)
        queries = write_stopped_queries(
            query,
            partitioning,
            silent_ms=self._time_ms - self._stall.last_ms,
            stalled_ms=self._time_ms - self._stall.first_ms,
        )
        if queries is None:
            return []
        stopped: list[Sample] = []
        for stopped_query in queries:
            stopped += await self._run(stopped_query)

        def select() -> list[Sample]:
            partitions = {partitioning.project(series.labels) for series in stopped}
            return [sample for sample in samples if partitioning.project(sample.labels) not in partitions]

        return await trio.to_thread.run_sync(select)

    async def _select_rows(self, samples: list[Sample]) -> list[Sample]:
        """Return the rows of SQL for whose tags all series go on."""
        (table,) = self._profile.tables
        access = Access(self._session.services.cluster.state.roles, self._group.owner)
        if len(self._profile.views) == 1 and not access.may("DQL", table.schema, table.name):
            (table,) = self._profile.views
        tags = self._find_tags(samples[0])
        if not tags:
            return []
        names = ", ".join(map(quoted_name, tags))
        named_tags = ", ".join(f"{tag} AS {quoted_name(name)}" for name, tag in tags.items())
        running = await self._run(
            f"SELECT {names} FROM (SELECT {named_tags}, max(time) AS newest_time "
            f"FROM {quoted_name(table.schema)}.{quoted_name(table.name)} "
            f"WHERE time > {self._stall.first_ms - LOOKBACK_MS} AND time <= {self._time_ms} "
            f"GROUP BY series_id, {', '.join(tags.values())}) AS series "
            f"GROUP BY {names} HAVING min(newest_time) > {self._stall.last_ms}"
        )

        def select() -> list[Sample]:
            partitions = {to_label_set(row.labels) for row in running}
            return [
                sample
                for sample in samples
                if to_label_set({name: sample.labels.get(name, "") for name in tags}) in partitions
            ]

        return await trio.to_thread.run_sync(select)

    def _find_tags(self, sample: Sample) -> dict[str, str]:
        """Return the SQL for each label of a result that is a tag or a text column of the rule's table."""
        table = self._session.services.cluster.state.table(self._profile.tables[0])
        columns = () if table is None else table.definition.columns
        tags = {column.name: quoted_name(column.name) for column in columns if column.type == TEXT}
        for column_name, subscript, alias in _TAG.findall(self._profile.rule.query):
            tags[alias] = column_name + subscript
        return {name: tag for name, tag in tags.items() if name in sample.labels}

    async def _run(self, query: str) -> list[Sample]:
        # As a recording rule, it fails instead of returning a part of its result.
        rule = replace(self._profile.rule, kind="recording", query=query)
        return (await run_query(self._session, self._group, rule, self._profile.scope, time_ms=self._time_ms)).samples
