"""Provides sys.checks and sys.node_checks: problems that an operator should fix, computed from the cluster state and
the node's disk.

Ids, severities and wording are CrateDB's where it has the check (docs: sql/system "Cluster checks", "Node checks");
ours have ids from 101. CrateDB's checks that cannot fail here are omitted: tables of older versions (3) and the gateway
settings (node checks 1 to 3). Neither table needs a master: each node answers from the last state it knows.

Programs select checks by their ids, so an id never changes. That is why 101 to 106 are in both tables. A new cluster
check gets a free id below 200, and a new node check one from 201.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

import psutil

from cratepy import limits
from cratepy.cluster.missing_nodes import MissingNode
from cratepy.execution.system.background_work import list_resizes, list_retention, list_subscriptions
from cratepy.execution.system.cold_checks import list_damaged_tables, list_waiting_deletions
from cratepy.execution.system.foreign_keys import list_unenforced_keys, list_unindexed_keys
from cratepy.execution.system.information_schema import entries_with_shards
from cratepy.execution.system.invalid_settings import find_invalid_settings
from cratepy.execution.system.large_targets import list_large_targets
from cratepy.execution.system.old_text_indexes import list_reindex_statements, list_unfinished_rebuilds
from cratepy.execution.system.placement_checks import list_blocked_shards
from cratepy.execution.system.rules import list_failing_receivers, list_failing_rules
from cratepy.execution.system.shown_names import ShownNames
from cratepy.execution.system.unique_checks import list_invalid_unique_indexes, list_scattered_keys
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.names import COMMIT_TABLE, SUPERUSER
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.data_age import find_time_without_backup_ms
from cratepy.model.cluster.machines import count_data_machines, count_machines
from cratepy.model.cluster.retention_losses import list_retention_losses
from cratepy.model.cluster.schema_shards import count_schema_shards, find_shard_limit, has_shard_limits
from cratepy.model.cluster.snapshot_policies import BackupOutcomes
from cratepy.model.cluster.state import ClusterState, NodeInfo
from cratepy.model.cluster.table_health import table_health, tolerated_node_failures, wanted_replicas
from cratepy.model.cluster.view_dependencies import (
    find_locked_out_rollups,
    list_materialized_views,
    list_ownerless_views,
)
from cratepy.model.cluster.watermarks import levels_reached
from cratepy.model.settings.cluster_settings import AUDIT_ENABLED, BACKUP_WARN_AFTER, CONFIRMED_DATE
from cratepy.runtime.background import Task, TaskStatus
from cratepy.storage.index.allowances import find_failure
from cratepy.support.records import dataclass
from cratepy.support.stored_times import find_age_ms

#: A subscription that lags by more than this is reported.
SUBSCRIPTION_LAG_WARNING_MS: Final = 60_000
#: How long a failed snapshot is reported if no other follows it.
SNAPSHOT_FAILURE_WARNING_MS: Final = 24 * 3_600_000
#: The number of tables or nodes that a row of sys.checks names.
CHECK_NAMES_MAX: Final = 10

LOW, MEDIUM, HIGH = 1, 2, 3
#: More voting nodes than this slow down every publication without adding useful safety.
VOTERS_RECOMMENDED_MAX: Final = 9
#: Each partition has its own shards, and many small shards are slower than a few large ones.
PARTITIONS_RECOMMENDED_MAX: Final = 1_000
#: The node attribute that names a zone.
ZONE: Final = "zone"
#: The fraction of ``cluster.max_shards_per_node`` at which a node is reported as nearly full.
SHARDS_WARNING_FRACTION: Final = 0.9


@dataclass(frozen=True, slots=True)
class Check:
    """One row of sys.checks or sys.node_checks."""

    id: int
    severity: int
    description: str
    passed: bool


def cluster_checks(state: ClusterState) -> tuple[Check, ...]:
    """Run all checks that depend only on the cluster state."""
    return (
        _check_partition_count(state),
        _check_odd_voters(state),
        _check_max_voters(state),
        _check_min_voters(state),
        _check_zones(state),
        _check_same_version(state),
        *([_check_schema_shards(state)] if has_shard_limits(state) else ()),
    )


def _check_partition_count(state: ClusterState) -> Check:
    """Check that no table has more than the recommended number of partitions."""
    counts = Counter(
        table.definition.partition.table_uuid
        for table in state.tables.values()
        if table.definition.partition is not None
    )
    text = (
        "The total number of partitions of one or more partitioned tables should not be greater than "
        f"{PARTITIONS_RECOMMENDED_MAX}. A large amount of shards can significantly reduce performance."
    )
    return Check(2, MEDIUM, text, max(counts.values(), default=0) <= PARTITIONS_RECOMMENDED_MAX)


def _check_schema_shards(state: ClusterState) -> Check:
    """Check that no schema is close to its limit on shards. The text names none, because any user may read it."""
    usage = ((copies, find_shard_limit(state, schema)) for schema, copies in count_schema_shards(state).items())
    is_near = any(allowed is not None and copies >= SHARDS_WARNING_FRACTION * allowed for copies, allowed in usage)
    text = (
        "No schema should have reached 90 % of its limit on shards, at which its new tables and partitions are "
        "refused. See sys.schema_shards."
    )
    return Check(118, MEDIUM, text, not is_near)


def _voters(state: ClusterState) -> tuple[str, ...]:
    """Return the node ids in the committed voting configuration."""
    return state.coordination.committed_config


def _check_odd_voters(state: ClusterState) -> Check:
    voters = len(_voters(state))
    text = (
        f"The number of voting nodes ({voters}) should be odd: an even one survives no more failures than the odd one "
        "below it."
    )
    return Check(101, MEDIUM, text, voters % 2 == 1)


def _check_max_voters(state: ClusterState) -> Check:
    voters = len(_voters(state))
    text = (
        f"The number of voting nodes ({voters}) should not be above {VOTERS_RECOMMENDED_MAX}: "
        "more make every change slower and nothing safer. Set [node.master] to false on further nodes."
    )
    return Check(102, LOW, text, voters <= VOTERS_RECOMMENDED_MAX)


def _check_min_voters(state: ClusterState) -> Check:
    """Check that a cluster of several nodes has at least three voters, so that it survives the loss of any node."""
    voters, nodes = len(_voters(state)), count_machines(state.nodes.values())
    text = (
        f"A cluster of several nodes ({nodes}) should have at least 3 voting nodes, to take changes when one is lost; "
        f"it has {voters}. Add master-eligible nodes."
    )
    return Check(103, HIGH, text, nodes < 2 or voters >= 3)


def _check_zones(state: ClusterState) -> Check:
    """Check that, if any node has a zone, all do, and that a majority of voters survives the loss of any zone."""
    named = [node for node in state.nodes.values() if node.attributes.get(ZONE)]
    problem = _zone_problem(state, named) if named else ""
    text = (
        "If nodes name a zone [node.attr.zone], all should, and the loss of any zone should leave a majority of voters."
    )
    return Check(104, MEDIUM, f"{text} {problem}".rstrip(), not problem)


def _zone_problem(state: ClusterState, named: list[NodeInfo]) -> str:
    """Describe what is wrong with the nodes' zones, or return an empty string if nothing is."""
    without = sorted(node.name for node in state.nodes.values() if not node.attributes.get(ZONE))
    if without:
        return f"Nodes without a zone: {', '.join(without)}."
    voters = _voters(state)
    members = Counter(node.attributes[ZONE] for node in named if node.id in voters)
    # With a single voter, losing its zone always loses the majority. Cluster check 103 reports that.
    fatal = sorted(zone for zone, count in members.items() if 2 * (len(voters) - count) <= len(voters))
    is_alone = count_machines(state.nodes.values()) < 2
    return f"Losing zone {', '.join(fatal)} leaves no majority." if fatal and not is_alone else ""


def _check_same_version(state: ClusterState) -> Check:
    versions = sorted({node.version for node in state.nodes.values()})
    text = (
        "All nodes should run the same version, except while they are upgraded one after the other: "
        f"{', '.join(versions)}."
    )
    return Check(105, LOW, text, len(versions) <= 1)


def redundancy_checks(state: ClusterState, visible: ClusterState, missing: Sequence[MissingNode]) -> tuple[Check, ...]:
    """Return the checks for missing nodes, fault tolerance and replicas.

    The checks of tables cover only those in ``visible``, the state that the user may see.
    """
    data_nodes = count_data_machines(state)
    tables = list(entries_with_shards(visible))
    return (
        _check_missing_nodes(missing),
        _check_fault_tolerance(state, missing),
        _check_tables(
            108,
            "Every shard should have a started primary and all its replicas.",
            [table for table in tables if table_health(visible, table.uuid).color != "GREEN"],
        ),
        _check_tables(
            109,
            f"A table should have fewer replicas than the cluster has data nodes ({data_nodes}), because each copy of "
            "a shard needs its own node.",
            [table for table in tables if wanted_replicas(table, data_nodes) >= data_nodes],
        ),
    )


def _check_missing_nodes(missing: Sequence[MissingNode]) -> Check:
    """Build the check that fails if any node is missing from the cluster."""
    text = "All nodes should be in the cluster, unless they were decommissioned."
    if missing:
        text += f" Missing: {_list_names([_describe_missing(node) for node in missing])}."
    return Check(106, HIGH, text, not missing)


def _describe_missing(node: MissingNode) -> str:
    """Return a missing node's name and since when it is missing, or just its id if those are unknown."""
    if node.info is None or node.since_ms is None:
        return node.id
    return f"{node.info.name} since {datetime.fromtimestamp(node.since_ms / 1000, UTC):%Y-%m-%d %H:%M:%S} UTC"


def _check_fault_tolerance(state: ClusterState, missing: Sequence[MissingNode]) -> Check:
    """Check that a cluster of several nodes can survive the loss of any one node."""
    tolerated = tolerated_node_failures(state)
    text = (
        "A cluster of several nodes should keep a majority of its voting nodes and a copy of every shard when any one "
        f"node fails. The number of nodes that it can lose now is {tolerated}."
    )
    known = [*state.nodes.values(), *(node.info for node in missing if node.info is not None)]
    machines = count_machines(known) + sum(node.info is None for node in missing)
    return Check(107, HIGH, text, tolerated > 0 or machines < 2)


def _check_tables(check_id: int, rule: str, failing: Sequence[TableDefinition]) -> Check:
    """Build a check with the description ``rule`` that fails, and names the tables, if ``failing`` has any."""
    names = sorted({str(table.name) for table in failing})
    return Check(check_id, MEDIUM, f"{rule} Affected tables: {_list_names(names)}." if names else rule, not names)


def background_checks(
    state: ClusterState, visible: ClusterState, now_ms: int, user: str = SUPERUSER
) -> Iterator[Check]:
    """Yield the checks of backups, subscriptions, retention and rewrites, each only if the cluster has any.

    The checks of tables cover only those in ``visible``. Errors may name other tables, so no check quotes one.
    """
    names = ShownNames(state, user)
    if state.snapshot_policies:
        yield from _check_policies(state, names, now_ms)
    if state.repositories:
        yield _check_repositories(state, names, now_ms)
    yield from _check_has_backup(state, now_ms)
    if state.subscriptions:
        yield _check_subscriptions(state, names, now_ms)
    if retained := list(list_retention(visible)):
        delayed = [
            f"{table.name} ({delay.cause} for {_format_duration(now_ms - delay.since_ms)})"
            for table, progress in retained
            if (delay := progress.delay) is not None and delay.cause != "working"
        ]
        yield _report(114, MEDIUM, "Retention should be able to remove old rows; see sys.retention.", delayed)
    if tiers := [(table.definition.name, cold) for table in visible.tables.values() if (cold := table.definition.cold)]:
        stuck = sorted({str(name) for name, cold in tiers if cold.problem})
        yield _report(121, MEDIUM, "Partitions should be able to move between tiers; see sys.partition_tiers.", stuck)
        rule = "The files of cold partitions should be intact; see sys.partition_tiers."
        yield _report(124, HIGH, rule, list_damaged_tables(visible))
    if state.cold_owners or state.cold_releases:
        rule = "The files of dropped cold partitions should be deleted."
        yield _report(125, MEDIUM, rule, list_waiting_deletions(state, names))
    yield from _check_owners(state, visible, [table for table, _ in retained])
    if resizes := [resize for resize in list_resizes(state, visible) if resize.percent is not None]:
        listed = [f"{resize.definition.name} ({resize.percent:.0f} % copied, {resize.cause})" for resize in resizes]
        text = f"Rewrites and resizes should make progress; see sys.resizes. Under way: {_list_names(listed)}."
        yield Check(115, MEDIUM, text, not any(resize.is_stuck for resize in resizes))


def _check_owners(state: ClusterState, visible: ClusterState, retained: Sequence[TableDefinition]) -> Iterator[Check]:
    """Yield a failed check if a view has no owner, or if retention waits for a rollup that its owner cannot refresh."""
    problems = {
        name: f"its owner '{owner}' does not exist" for name, owner in list_ownerless_views(visible, state.roles)
    }
    waits = []
    for table in retained:
        for view in find_locked_out_rollups(state, table.name):
            if view.uuid in visible.tables:
                problems.setdefault(view.name, "its owner may not read its source")
            waits.append(str(table.name))
    if problems or waits:
        text = (
            "Every view should have an owner who exists, and who may read the source if it is a rollup. Create or "
            "restore the user, grant DQL, run ALTER … OWNER TO, or drop the view."
        )
        if problems:
            text += f" Affected: {_list_names([f'{name} ({problem})' for name, problem in problems.items()])}."
        if waits:
            text += f" Until then, retention removes no rows from {_list_names(sorted(set(waits)))}."
        yield Check(117, MEDIUM, text, passed=False)


def _check_policies(state: ClusterState, names: ShownNames, now_ms: int) -> Iterator[Check]:
    """Yield the checks that no snapshot policy is overdue, and that no enabled one has an error."""
    policies = state.snapshot_policies.values()
    overdue = [
        _describe_backup(names.show("policy", policy.name), policy.outcomes, now_ms)
        for policy in policies
        if policy.is_overdue(now_ms)
    ]
    yield _report(110, HIGH, "Every snapshot policy should have a recent good snapshot.", overdue)
    failing = [
        f"{names.show('policy', policy.name)} ({work})"
        for policy in policies
        for work, has_failed in (
            ("snapshot", policy.outcomes.failures),
            ("verification", policy.upkeep.verification_error),
            ("cleanup", policy.upkeep.cleanup_error),
        )
        if has_failed and policy.options.enabled
    ]
    yield _report(111, HIGH, "The work of every snapshot policy should succeed; see sys.snapshot_policies.", failing)


def _check_repositories(state: ClusterState, names: ShownNames, now_ms: int) -> Check:
    """Check that no repository's latest snapshot has failed recently, and state the age of the last good ones."""
    backups = {names.show("repository", name): state.backups.get(name, BackupOutcomes()) for name in state.repositories}
    ages = _list_names([_describe_backup(name, outcomes, now_ms) for name, outcomes in backups.items()])
    failed = [
        name
        for name, outcomes in backups.items()
        if outcomes.failures and now_ms - (outcomes.failed_ms or 0) < SNAPSHOT_FAILURE_WARNING_MS
    ]
    rule = f"The latest snapshot in every repository should succeed; see sys.backups. Repositories: {ages}."
    return _report(112, MEDIUM, rule, failed)


def _check_has_backup(state: ClusterState, now_ms: int) -> Iterator[Check]:
    """Yield a failed check if a cluster of several machines has had data for days, and has no good snapshot."""
    age_ms = find_time_without_backup_ms(state, now_ms)
    if age_ms is not None:
        text = (
            f"A cluster of several nodes should have a backup. This one has had data for {_format_duration(age_ms)} "
            "and has no good snapshot. Create a snapshot policy. If it needs none, acknowledge that with "
            f"SET GLOBAL PERSISTENT {BACKUP_WARN_AFTER} = 0."
        )
        yield Check(127, MEDIUM, text, passed=False)


def _check_new_shards(view: SystemView) -> Iterator[Check]:
    """Yield a failed check if no node could take a new table, or the next partition of one that the user may see."""
    blocked = list_blocked_shards(view.whole_state, view.state, Access(view.whole_state.roles, view.context.user))
    if blocked:
        rule = "A new shard should find a node. Correct the settings of allocation, free some space, or add a node."
        yield _report(126, HIGH, rule, blocked)


def _check_subscriptions(state: ClusterState, names: ShownNames, now_ms: int) -> Check:
    behind = [
        f"{names.show('subscription', subscription.subscription.name)} ({subscription.state.lower()}"
        + (")" if subscription.lag_ms is None else f", {_format_duration(subscription.lag_ms)} behind)")
        for subscription in list_subscriptions(state, now_ms)
        if subscription.state == "FAILING" or (subscription.lag_ms or 0) > SUBSCRIPTION_LAG_WARNING_MS
    ]
    return _report(113, MEDIUM, "Every subscription should keep up with its publisher; see sys.subscriptions.", behind)


def _check_stored_settings(view: SystemView) -> Iterator[Check]:
    """Yield a failed check if a stored setting that the user may know of is invalid."""
    access = Access(view.whole_state.roles, view.context.user)
    ignored = [f"{name} of the cluster" for name in view.local.ignored_settings() if access.may("AL")]
    if invalid := [*find_invalid_settings(view.state, access), *ignored]:
        yield _report(116, MEDIUM, "Stored settings should be valid. Set or reset those that cannot be used.", invalid)


def _check_retention_losses(view: SystemView) -> Iterator[Check]:
    """Yield a failed check if a materialized view that the user may see loses rows to retention."""
    access = Access(view.whole_state.roles, view.context.user)
    losses = [loss for loss in list_retention_losses(view.whole_state) if access.sees(loss.view.schema, loss.view.name)]
    if described := sorted({loss.describe(access) for loss in losses}):
        rule = (
            "A materialized view should be incremental if retention removes rows from what it reads. Create it with a "
            "query that is, or let it read a rollup that keeps those rows."
        )
        yield _report(120, MEDIUM, rule, [f"[{text}]" for text in described])


def _check_rollup_values(view: SystemView) -> Iterator[Check]:
    """Yield a failed check if a rollup that the user may see can have other values than its query."""
    if (may_differ := view.may_differ_from_query) is None:
        return
    views = (table for table, _ in list_materialized_views(view.state))
    if names := sorted(str(table.name) for table in views if may_differ(table, view.whole_state)):
        rule = (
            "A rollup should compute its values as its query does, and not as earlier versions did, which cut the "
            "undeclared keys of objects to integers or characters. Create it again, and import its expired buckets."
        )
        yield _report(123, MEDIUM, rule, names)


def _check_text_indexes(view: SystemView) -> Iterator[Check]:
    """Yield a check if a table that the user may see has outdated analyzers. Tables of logs alone do not fail it."""
    needed, optional = list_reindex_statements(view.state)
    text = "Full-text indexes should have the newest version of their analyzers, because older ones miss some words."
    if needed:
        text += f" Run: {_list_names(needed)}."
    if optional:
        text += f" Logs need it only if MATCH is to find words beyond ASCII: {_list_names(optional)}."
    if needed or optional:
        yield Check(128, LOW, text, passed=not needed)


def _check_unique_indexes(view: SystemView) -> Iterator[Check]:
    """Yield a failed check for each reason why a table that the user may see can have duplicates of a unique key."""
    if names := list_scattered_keys(view.state):
        rule = (
            "Equal keys of a unique index should be on one shard, which a routing value that is generated or a float "
            "does not ensure. Set number_of_shards = 1 for the table and each of its partitions, and run REINDEX."
        )
        yield _report(140, HIGH, rule, names)
    if names := list_invalid_unique_indexes(view.state):
        rule = "A unique index should be valid. Find its duplicates with GROUP BY, delete them, and run REINDEX."
        yield _report(141, HIGH, rule, names)


def _check_foreign_keys(view: SystemView) -> Iterator[Check]:
    """Yield a failed check for the visible foreign keys that are only recorded, and one for those without an index."""
    if names := list_unenforced_keys(view):
        rule = "A foreign key that is not enforced protects nothing. Enforce it with ALTER TABLE … VALIDATE CONSTRAINT."
        yield _report(151, LOW, rule, names)
    if names := list_unindexed_keys(view):
        rule = "The columns of a foreign key should have an index, or each delete of a parent scans their table."
        yield _report(152, LOW, rule, names)


def _check_undo_logs(view: SystemView) -> Iterator[Check]:
    """Yield a failed check if a rollback has left DDL, and its client was gone. Without AL, users see their own."""
    state, user = view.whole_state, view.context.user
    logs = (log for log in state.undo_logs.values() if log.phase == "reported")
    if statements := [
        text for log in logs if log.user == user or Access(state.roles, user).may("AL") for text in log.staying
    ]:
        rule = "The DDL of a transaction that was rolled back should be gone. Finish or undo its migration by hand."
        yield _report(153, LOW, rule, statements)


def _check_segment_builds(view: SystemView) -> Iterator[Check]:
    """Yield a failed check if a shard copy of a table that the user may see cannot build segments.

    An error's message may quote rows, so it is shown only to administrators who may read the table.
    """
    state, failing = view.whole_state, []
    access = Access(state.roles, view.context.user)
    for problem in view.local.build_problems():
        if (table := state.tables.get(problem.table_uuid)) is None or (
            node := state.nodes.get(problem.node_id)
        ) is None:
            continue
        name, part = table.definition.name, table.definition.partition
        may_read = access.may("AL") and access.may("DQL", name.schema, name.name)
        if may_read or problem.table_uuid in view.state.tables:
            shard = f"shard {problem.shard} of {name}" + (
                "" if part is None else f" (partition {', '.join(map(str, part.values))})"
            )
            refusal = " refuses writes and" if problem.is_full else ""
            failing.append(f"{shard} on {node.name}{refusal} {problem.problem.describe(has_detail=may_read)}")
    if failing:
        rule = (
            "Every shard copy should be able to build segments. The rows are kept and the node keeps trying; its log "
            "has the details."
        )
        yield _report(119, HIGH, rule, sorted(failing))


def _check_index_limits(view: SystemView) -> Iterator[Check]:
    """Yield a failed check if an index of a table that the user may see has exceeded its limits."""
    tables = (table.definition for table in view.state.tables.values() if table.definition.is_relation)
    failing = [
        f"{index.name} of {table.name} ({failure})"
        for table in tables
        for index in table.sorted_indexes
        if (failure := find_failure(table, index))
    ]
    if failing:
        rule = (
            "Every index should be valid. Queries do not use these, although a unique one still refuses duplicates. "
            "Drop them, or remove the cause and run REINDEX."
        )
        yield _report(139, MEDIUM, rule, sorted(failing))


def _check_audit_log(view: SystemView) -> Iterator[Check]:
    """Yield the check that all nodes keep the audit log complete, if it is on or has a problem."""
    if (problems := view.local.audit_problems()) or view.whole_state.setting(AUDIT_ENABLED):
        rule = "Every node should write its entries to the audit log; see sys.background_tasks and the node's log."
        yield _report(122, HIGH, rule, problems)


def _check_commit_table(view: SystemView) -> Iterator[Check]:
    """Yield the check that the commit table has a primary, once transactions have created that table."""
    state = view.whole_state
    if (table := state.table(COMMIT_TABLE)) is None:
        return
    rule = (
        f"{COMMIT_TABLE} should have a primary. Without one, commits across shards fail, and the new primaries of "
        "tables that had such commits wait for it and refuse writes."
    )
    marked = filter(None, map(view.state.tables.get, state.transactional_tables))
    names = [str(COMMIT_TABLE), *sorted({str(entry.definition.name) for entry in marked})]
    yield _report(150, HIGH, rule, names if table.routing[0].primary is None else ())


def _check_rules(view: SystemView) -> Iterator[Check]:
    """Yield the checks of rules and receivers, if the user sees any rules."""
    if view.state.objects_of_kind(RuleGroup):
        yield _report(130, HIGH, "Every rule should be evaluated; see sys.rules.", list(list_failing_rules(view)))
        failing = list_failing_receivers(view)
        yield _report(131, HIGH, "Every receiver should exist and accept its alerts; see sys.receivers.", failing)


def _check_clocks(view: SystemView) -> Iterator[Check]:
    """Yield a failed check if clocks disagree, and one if that or a jump holds back something that deletes by age."""
    problems, state = view.local.clock_problems(), view.whole_state
    if wrong := [
        f"{clock.machine} ({_format_duration(abs(clock.ahead_ms))} {'ahead' if clock.ahead_ms > 0 else 'behind'})"
        for clock in problems.wrong
    ]:
        yield _report(132, HIGH, "The clocks of all machines should agree within a minute.", wrong)
    if problems.held_back_ms and (state.snapshot_policies or any(list_retention(state))):
        text = (
            f"Retention and snapshot policies are {_format_duration(problems.held_back_ms)} behind the clock, because "
            "it has jumped, the cluster was off, or clocks disagree. If a clock is wrong, correct it now. Otherwise "
            f"they catch up within a day, or when you set {CONFIRMED_DATE} to today's date in UTC."
        )
        yield Check(133, MEDIUM, text, passed=False)


def _report(check_id: int, severity: int, rule: str, failing: Sequence[str]) -> Check:
    """Build a check with the description ``rule`` that fails, and lists what is in ``failing``, if that has any."""
    return Check(check_id, severity, f"{rule} Affected: {_list_names(failing)}." if failing else rule, not failing)


def _describe_backup(name: str, outcomes: BackupOutcomes, now_ms: int) -> str:
    if outcomes.last_good is None:
        return f"{name} (no good snapshot)"
    if (age_ms := find_age_ms(outcomes.last_good.started_ms, now_ms)) is None:
        return f"{name} (last good snapshot dated in the future)"
    return f"{name} (last good snapshot {_format_duration(age_ms)} ago)"


def _format_duration(duration_ms: int) -> str:
    """Format a duration in the largest unit of which it has at least two."""
    seconds = max(0, duration_ms) // 1000
    for unit, size in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * size:
            return f"{seconds // size} {unit}"
    return f"{seconds} s"


def _list_names(names: Sequence[str]) -> str:
    """Join names with commas, abbreviating a long list with "and N more"."""
    omitted = len(names) - CHECK_NAMES_MAX
    return ", ".join(names[:CHECK_NAMES_MAX]) + (f" and {omitted} more" if omitted > 0 else "")


def _cluster_check_rows(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``sys.checks``."""
    redundancy = redundancy_checks(view.whole_state, view.state, view.local.missing_nodes())
    background = background_checks(view.whole_state, view.state, view.context.now_ms, view.context.user)
    by_access = (*_check_stored_settings(view), *_check_segment_builds(view), *_check_retention_losses(view))
    others = (*_check_audit_log(view), *_check_rules(view), *_check_rollup_values(view), *_check_new_shards(view))
    others += tuple(_check_text_indexes(view))
    others += tuple(_check_unique_indexes(view))
    others += tuple(_check_index_limits(view))
    others += tuple(_check_commit_table(view))
    others += tuple(_check_foreign_keys(view))
    others += tuple(_check_undo_logs(view))
    for check in (*cluster_checks(view.state), *redundancy, *background, *by_access, *others, *_check_clocks(view)):
        yield {
            "id": check.id,
            "severity": check.severity,
            "description": check.description,
            "passed": check.passed,
        }


# --- node checks ---


def node_checks(
    state: ClusterState,
    *,
    node_id: str,
    disk_total: int,
    disk_free: int,
    problem: str | None,
    dangling: int,
    reserved: int,
) -> tuple[Check, ...]:
    """Run all checks of one node: its disk, shard count and leftover table directories.

    ``disk_total``, ``disk_free`` and ``reserved``, the space held for the cluster state, are in bytes. ``problem`` is
    the disk probe's failure, if any, and ``dangling`` the number of directories of tables that do not exist.
    """
    return (
        *_check_watermarks(state, total=disk_total, free=disk_free),
        _check_shard_count(state, node_id),
        _check_disk_health(problem),
        _check_dangling(dangling),
        _check_state_reserve(reserved),
    )


def _check_watermarks(state: ClusterState, *, total: int, free: int) -> Iterator[Check]:
    """Yield one check for each disk watermark. ``total`` and ``free`` are in bytes."""
    texts = (
        (5, "high", ("The high disk watermark is exceeded on the node. The cluster will attempt to relocate shards to "
        "another node.")),
        (6, "low", ("The low disk watermark is exceeded on the node. The cluster will not allocate new shards to "
        "the node.")),
        (
            7,
            "flood_stage",
            "The flood stage disk watermark is exceeded on the node. Tables that reside on an affected disk on "
            "this node have been "
            "made read-only.",
        ),
    )  # fmt: skip
    reached = set(levels_reached(state, total=total, free=free))
    for check, level, text in texts:
        yield Check(check, HIGH, f"{text} Please check the node disk usage.", level not in reached)


def _check_shard_count(state: ClusterState, node_id: str) -> Check:
    """Check that the node's number of shard copies is not close to ``cluster.max_shards_per_node``."""
    allowed = int(state.setting("cluster.max_shards_per_node") or limits.SHARDS_PER_NODE_MAX)
    copies = sum(
        copy.node_id == node_id
        for table in state.tables.values()
        for routing in table.routing
        for copy in routing.copies
    )
    text = (
        "The amount of shards on the node reached 90 % of the limit of the cluster setting "
        "`cluster.max_shards_per_node`. Creating new tables or partitions which would push the number of shards beyond "
        "100 % of the limit will be rejected."
    )
    return Check(8, MEDIUM, text, copies < SHARDS_WARNING_FRACTION * allowed)


def _check_disk_health(problem: str | None) -> Check:
    """Build the check of the disk probe, which passes if ``problem`` is None."""
    text = "The node's disk should take small durable writes promptly, or the node may have to leave the cluster."
    return Check(101, HIGH, f"{text} {problem}." if problem else text, problem is None)


def _check_health(view: SystemView) -> Iterator[Check]:
    """Yield a failed check if this node is unhealthy."""
    if (problem := view.local.health().problem) is not None:
        yield Check(201, HIGH, f"The node should be a member that reaches all others, but {problem}.", passed=False)


def _check_dangling(count: int) -> Check:
    """Build the check that fails if ``count`` directories of nonexistent tables are left on the node."""
    text = (
        f"Directories of tables that do not exist take space on the node: {count}. "
        "`ALTER CLUSTER GC DANGLING ARTIFACTS` deletes those of tables that this cluster has dropped."
    )
    return Check(102, LOW, text, count == 0)


def _check_state_reserve(reserved: int) -> Check:
    """Check that at least half of the disk space reserved for the cluster state is still held.

    ``reserved`` is the number of bytes held.
    """
    text = (
        "The disk should have the space that is reserved for the cluster state; "
        "without it tables cannot be dropped when the disk is full. Free some space, and it is taken again."
    )
    return Check(103, HIGH, text, reserved >= limits.STATE_LOG_RESERVE_BYTES // 2)


def _check_tasks(statuses: Mapping[Task, TaskStatus]) -> Check:
    """Check that no background task is failing with an unexpected error. The known causes have their own checks."""
    failing = [
        task.label
        for task, status in statuses.items()
        if any(failure.is_unexpected for failure in status.failing.values())
    ]
    rule = "No background task should fail with an unexpected error; see sys.background_tasks and the node's log."
    return _report(104, HIGH, rule, failing)


def _check_cold_files(view: SystemView) -> Iterator[Check]:
    """Check the files of the cold partitions that this node serves, if it has any, and that they can be scrubbed."""
    if tiers := [cold for shard in view.local.shards() if (cold := shard.definition.cold) and cold.is_remote]:
        failing = view.local.task_statuses()[Task.COLD_SCRUB].failing
        names = {cold.repository for cold in tiers if cold.damaged or f"repository [{cold.repository}]" in failing}
        rule = "The repositories should have all files of cold partitions; see the node's log."
        shown = ShownNames(view.whole_state, view.context.user)
        yield _report(105, HIGH, rule, sorted(shown.show("repository", name) for name in names))


def _check_targets(view: SystemView) -> Iterator[Check]:
    """Yield a failed check if a grouped target crowds one of this node's shards."""
    shards = (shard for shard in view.local.shards() if shard.definition.uuid in view.whole_state.tables)
    if targets := list_large_targets(shards, Access(view.whole_state.roles, view.context.user)):
        rule = (
            "A grouped target should have less than a third of its shard's series. To spread it, add its name after a "
            "`!` to `ingest.grouped_targets`, rename the table, and copy its rows into the one that agents then create."
        )
        yield _report(106, MEDIUM, rule, targets)


def _check_kept_files(view: SystemView) -> Iterator[Check]:
    """Yield a failed check if the node keeps files with acknowledged writes that the cluster has lost."""
    if names := view.local.kept_names():
        rule = (
            "The cluster should have all acknowledged writes, but has gone on from an older copy. This node keeps the "
            "newer data in nodes/0/kept. Get its rows with `cratepy node export-kept`, and then delete it."
        )
        yield _report(210, HIGH, rule, names)


def _check_cancelled_work(view: SystemView) -> Iterator[Check]:
    """Yield a failed check if work has outlasted its cancellation. Any user may read it, so it quotes no statement."""
    if job_ids := view.local.overdue_jobs():
        rule = "The work of a cancelled statement should stop within seconds; see sys.jobs and the node's log."
        yield _report(220, HIGH, rule, job_ids)


def _check_rebuilds(view: SystemView) -> Iterator[Check]:
    """Yield a failed check if a REINDEX has not reached all segments of this node."""
    if names := list_unfinished_rebuilds(view):
        rule = (
            "The rebuild of full-text indexes should be complete, because searches miss some words until then. It goes "
            "on by itself if the disk has space, but a cold partition needs MOVE TO LOCAL."
        )
        yield _report(230, LOW, rule, names)


def _node_check_rows(view: SystemView) -> Iterable[Row]:
    """Return this node's rows of ``sys.node_checks``."""
    local = view.local
    usage = psutil.disk_usage(local.data_path)
    checks = node_checks(
        view.state,
        node_id=local.node_id,
        disk_total=usage.used + usage.free,  # excludes the space reserved for root, as df does
        disk_free=usage.free,
        problem=local.disk_problem(),
        dangling=len(local.dangling_tables()),
        reserved=local.state_reserve_bytes(),
    )
    others = (
        *_check_cold_files(view),
        *_check_targets(view),
        *_check_kept_files(view),
        *_check_health(view),
        *_check_cancelled_work(view),
        *_check_rebuilds(view),
    )
    return [
        {
            "id": check.id,
            "node_id": local.node_id,
            "severity": check.severity,
            "description": check.description,
            "passed": check.passed,
            "acknowledged": False,
        }
        for check in (*checks, _check_tasks(local.task_statuses()), *others)
    ]


PROVIDERS: Final[Mapping[str, Provider]] = {"checks": _cluster_check_rows, "node_checks": _node_check_rows}
