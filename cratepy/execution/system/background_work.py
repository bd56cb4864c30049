"""Derives from the cluster state how subscriptions, retention and rewrites are getting on.

The system tables, ``sys.checks`` and ``/metrics`` all show what these functions return, so they agree.

Subscriptions, resizes and rewrites all copy rows into other shards, whose progress is in ``ShardRouting.mirrored``. For
example, a resize whose two new shards are at 100 % and 50 % is shown at 75 %, with the *cause* "copying": the thing
that it is waiting for.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Literal

from cratepy.cluster.metadata.resizes import BLOCKED_WRITES, describe_resize_wait
from cratepy.model.catalog.retention import has_policy
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.publications import Subscription
from cratepy.model.cluster.retention_progress import RetentionProgress
from cratepy.model.cluster.state import ClusterState, ShardRouting
from cratepy.model.cluster.table_changes import TableFilter, skip_partitions
from cratepy.support.records import dataclass

ResizeCause = Literal[
    "failed", "no_primary", "disk_full", "error", "copying", "snapshot", "replicas", "partitions", "writes", "switching"
]

_WRITES_REASON: Final = "statements that write to the table have not ended, such as an open COPY or bulk request"

_RESIZED: Final = TableFilter(lambda table: table.definition.resize is not None and not table.definition.partitioned_by)


@dataclass(frozen=True, slots=True, kw_only=True)
class SubscriptionStatus:
    """The state of a subscription. ``lag_ms`` is that of its slowest shard, and None if it is unknown."""

    subscription: Subscription
    state: Literal["DISABLED", "FAILING", "COPYING", "RUNNING"]
    lag_ms: int | None
    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ResizeStatus:
    """The state of the resize or rewrite of a table or partition. ``percent`` is None after a failure."""

    definition: TableDefinition
    kind: Literal["resize", "rewrite"]
    percent: float | None
    cause: ResizeCause
    reason: str

    @property
    def is_stuck(self) -> bool:
        """True if it cannot go on until something is repaired."""
        return self.cause in ("disk_full", "error")


def list_subscriptions(state: ClusterState, now_ms: int) -> Iterator[SubscriptionStatus]:
    """Yield the status of each subscription."""
    shards: dict[str, list[ShardRouting]] = {name: [] for name in state.subscriptions}
    outdated = dict.fromkeys(shards, 0)
    for table in state.tables.values() if shards else ():
        if (source := table.definition.mirror_of) is not None and source.subscription in shards:
            shards[source.subscription] += table.routing
            outdated[source.subscription] += len(table.routing) if source.is_outdated else 0
    for name, subscription in state.subscriptions.items():
        yield _describe_subscription(subscription, shards[name], outdated=outdated[name], now_ms=now_ms)


def _describe_subscription(
    subscription: Subscription, shards: list[ShardRouting], *, outdated: int, now_ms: int
) -> SubscriptionStatus:
    """Return a subscription's status. ``outdated`` counts its shards that only wait to be replaced."""
    if not subscription.is_enabled:
        return SubscriptionStatus(subscription=subscription, state="DISABLED", lag_ms=None, reason="")
    begun = [routing.mirrored for routing in shards if routing.mirrored is not None]
    lags = [max(0, now_ms - progress.behind_since_ms) for progress in begun if progress.behind_since_ms is not None]
    problems = [subscription.problem, *(progress.problem for progress in begun)]
    problems += [
        "a shard has no started primary" for shard in shards if shard.primary is None and shard.mirrored is not None
    ]
    if problem := next(filter(None, problems), ""):
        return SubscriptionStatus(
            subscription=subscription, state="FAILING", lag_ms=max(lags, default=None), reason=problem
        )
    if sum(progress.caught_up >= 0 for progress in begun) < len(shards):
        reason = f"{sum(progress.percent for progress in begun) / max(len(shards) - outdated, 1):.0f} % copied"
        return SubscriptionStatus(
            subscription=subscription, state="COPYING", lag_ms=max(lags, default=None), reason=reason
        )
    reason = "changes have not arrived or have not been applied yet" if lags else ""
    return SubscriptionStatus(subscription=subscription, state="RUNNING", lag_ms=max(lags, default=0), reason=reason)


def list_retention(state: ClusterState) -> Iterator[tuple[TableDefinition, RetentionProgress]]:
    """Yield each table that has retention settings, with its progress."""
    for table in skip_partitions(state.tables):
        definition = table.definition
        if definition.is_relation and has_policy(definition.settings):
            yield definition, state.retention.get(str(definition.oid), RetentionProgress())


def list_resizes(state: ClusterState, visible: ClusterState) -> Iterator[ResizeStatus]:
    """Yield the status of each running or failed resize or rewrite of a table or partition in ``visible``."""
    table_waits: dict[str, str] = {}
    resized = (entry.definition for entry in _RESIZED.select(visible.tables))
    for definition in sorted(resized, key=lambda definition: (definition.name, definition.oid)):
        resize = definition.resize
        assert resize is not None
        table = definition if definition.partition is None else state.tables[definition.partition.table_uuid].definition
        is_rewrite = resize.was_rewrite or (definition.rewrite or table.rewrite) is not None
        kind: Literal["resize", "rewrite"] = "rewrite" if is_rewrite else "resize"
        if resize.failure:
            yield ResizeStatus(definition=definition, kind=kind, percent=None, cause="failed", reason=resize.failure)
            continue
        shards = state.tables[resize.mirror_uuid].routing
        percent = round(
            sum(shard.mirrored.percent for shard in shards if shard.mirrored is not None) / resize.shards, 1
        )
        reason = describe_resize_wait(state, definition)
        cause = _find_copying_cause(shards, resize.step) or (
            "snapshot" if state.is_being_saved(table.uuid) else "replicas" if reason else "switching"
        )
        if reason == BLOCKED_WRITES:
            cause = "writes"
        elif kind == "rewrite" and not reason:
            # All partitions switch together, and only after the running writes.
            if table.uuid not in table_waits:
                table_waits[table.uuid] = describe_resize_wait(state, table)
            reason = table_waits[table.uuid]
            if cause == "switching" and reason:
                cause, reason = "partitions", f"in another partition, {reason}"
            elif cause == "switching" and not resize.is_sealed:
                cause, reason = "writes", _WRITES_REASON
        yield ResizeStatus(definition=definition, kind=kind, percent=percent, cause=cause, reason=reason)


def _find_copying_cause(shards: tuple[ShardRouting, ...], step: int) -> ResizeCause | None:
    """Return why the new shards do not have all rows yet, or None if they have."""
    begun = [routing.mirrored for routing in shards if routing.mirrored is not None]
    if any(progress.problem for progress in begun):
        return "disk_full" if any(progress.lacks_space for progress in begun) else "error"
    if any(routing.primary is None for routing in shards):
        return "no_primary"
    return "copying" if sum(progress.caught_up == step for progress in begun) < len(shards) else None
