"""Finds the materialized views that lose the rows which retention has removed from their sources.

A view that is not incremental runs its query again at each refresh, and the query no longer sees what has expired. A
rollup keeps those rows until it is dropped.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from cratepy.model.catalog.materialized_views import MaterializedView
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.retention import MAX_SIZE, PERIOD
from cratepy.model.catalog.roles import Access
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import list_materialized_views
from cratepy.support.records import dataclass

#: Matches the reasons that were stored by, or because of, a version that could maintain fewer views.
_OUTDATED_REASON: Final = re.compile(
    r"it has a group key or an aggregate of type (object|jsonb?)(_array)*$|a node of the cluster has a version"
)


@dataclass(frozen=True, slots=True)
class RetentionLoss:
    """A view that is not incremental, and a relation below it whose rows expire.

    ``rule`` says when they do, as in "after 30 days" or "above 50gb".
    """

    view: RelationName
    reason: str
    source: RelationName
    rule: str

    def describe(self, access: Access) -> str:
        """Return a sentence about the loss and its cause, which names only what the user may see."""
        sees_source = access.sees(self.source.schema, self.source.name)
        source = f"'{self.source}' {self.rule}" if sees_source else "a table that it reads"
        loss = f"loses, at each refresh, the rows that retention has removed from {source}"
        if not access.sees(self.view.schema, self.view.name):
            return f"A materialized view of another user {loss}, because it is not incremental"
        reason = self.reason
        if _OUTDATED_REASON.match(reason):
            reason += (
                ". That is a limit of earlier versions. Once all nodes are upgraded, create the view again under "
                "another name, and INSERT the expired buckets of this one into it"
            )
        return f"Materialized view '{self.view}' {loss}. It is not incremental: {reason}"


def list_retention_losses(state: ClusterState) -> list[RetentionLoss]:
    """Return a loss for each view that is not incremental and each relation whose retention takes rows from it."""
    return [
        RetentionLoss(table.name, view.not_incremental_reason, source, rule)
        for table, view in list_materialized_views(state)
        if view.rollup is None
        for source, rule in _find_expiring_sources(state, view)
    ]


def warn_of_new_losses(before: ClusterState, after: ClusterState, access: Access) -> tuple[str, ...]:
    """Return a warning for each loss that a statement has brought about, if the user sees its view or its source."""
    known = set(list_retention_losses(before))
    warnings = (
        loss.describe(access)
        for loss in list_retention_losses(after)
        if loss not in known and any(access.sees(name.schema, name.name) for name in (loss.view, loss.source))
    )
    return (*dict.fromkeys(warnings), *_warn_of_dropped_history(before, after, access.user))


def _warn_of_dropped_history(before: ClusterState, after: ClusterState, user: str) -> Iterator[str]:
    """Yield a warning for each dropped rollup that had expired or imported rows, if the user could see it."""
    remaining = {table.oid for table, _ in list_materialized_views(after)}
    for table, view in list_materialized_views(before):
        if table.oid in remaining or view.rollup is None or not view.rollup.has_expired_rows:
            continue
        if Access(before.roles, user).sees(table.name.schema, table.name.name):
            yield (
                f"Materialized view '{table.name}' was dropped with its history of expired rows, which cannot be "
                "computed again. Only a snapshot or a dump of the view can bring that history back"
            )


def _find_expiring_sources(state: ClusterState, view: MaterializedView) -> Iterator[tuple[RelationName, str]]:
    """Yield each relation whose expired rows a view's query misses, and when its rows expire.

    A rollup keeps what expires in the relation that it aggregates, but not what expires in the tables that it joins.
    """
    pending = [source.name for source in view.sources]
    seen: set[RelationName] = set()
    while pending:
        name = pending.pop()
        if name in seen:
            continue
        seen.add(name)
        plain_view = state.views.get(str(name))
        if plain_view is not None:
            pending += (source.name for source in plain_view.sources)
            continue
        table = state.table(name)
        if table is None:
            continue
        if period := table.definition.settings.get(PERIOD):
            yield name, f"after {period}"
        elif size := table.definition.settings.get(MAX_SIZE):
            yield name, f"above {size}"
        lower = table.definition.materialized
        if lower is not None:
            # The first source of a rollup is the relation that it aggregates.
            sources = lower.sources if lower.rollup is None else lower.sources[1:]
            pending += (source.name for source in sources)
