"""Lists the contents of a cluster state that nodes of earlier versions would drop or misread.

While the state has such a feature, a node without its capability may not join, and the state log is written so that
such a node refuses to open it. A new feature needs only an entry in :data:`FEATURES`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from cratepy.cluster.metadata.analyzer_versions import has_newest_analyzers
from cratepy.cluster.metadata.segment_formats import has_format
from cratepy.cluster.state.diff import StateDiff
from cratepy.functions.analysis.analyzers import has_log_words
from cratepy.model.catalog.catalog_objects import Receiver, RuleGroup
from cratepy.model.catalog.foreign_keys import list_enforced_keys
from cratepy.model.catalog.key_rules import has_new_key_rules
from cratepy.model.catalog.names import AUDIT_LOG
from cratepy.model.catalog.retention import MAX_LOCAL_SIZE, MAX_SIZE
from cratepy.model.catalog.roles import has_agent_credentials
from cratepy.model.catalog.rollup_history import stores_documents
from cratepy.model.catalog.schema import has_missing_values
from cratepy.model.catalog.stored_compatibility import read_revision
from cratepy.model.cluster.dependencies import list_expressions
from cratepy.model.cluster.new_types import find_new_type, has_low_precision, has_text_search_type
from cratepy.model.cluster.rollup_sources import has_new_history
from cratepy.model.cluster.schema_shards import has_shard_limits
from cratepy.model.cluster.series_placement import find_series_placement
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.model.cluster.view_dependencies import find_views_among, has_materialized_views
from cratepy.model.settings.cluster_settings import (
    AUDIT_ENABLED,
    GROUPED_TARGETS,
    INGEST_MAX_LOCAL_SIZE,
    INGEST_MAX_SIZE,
    PROMOTED_ATTRIBUTES,
    REPLICA_LABEL,
)
from cratepy.model.settings.session_settings import ROLE
from cratepy.protocols.node.capabilities import Capability
from cratepy.support.records import dataclass
from cratepy.types.data_types import TypeKind


@dataclass(frozen=True, slots=True)
class StateFeature:
    """Something in a cluster state that only nodes with the capability understand."""

    capability: Capability
    #: Completes the sentence "This version does not have …".
    description: str
    is_in: Callable[[ClusterState], bool]
    #: False if the feature only keeps nodes from joining, and leaves no mark in the state log.
    marks_log: bool = True


def _uses_log_words(state: ClusterState) -> bool:
    """Return True if an index or a custom analyzer has the tokenizer ``logs``."""
    tables = (table.definition for table in state.tables.values() if table.definition.partition is None)
    return has_log_words(state.analyzers, state.analyzers.values()) or any(
        has_log_words(
            [column.analyzer for column in table.columns] + [index.analyzer for index in table.indexes], table.analyzers
        )
        for table in tables
    )


def _limits_sizes(state: ClusterState) -> bool:
    """Return True if a table has a limit on its size or is still shown as waiting for one, or if new tables get one."""
    return (
        any(
            not table.definition.settings.keys().isdisjoint((MAX_SIZE, MAX_LOCAL_SIZE))
            for table in state.tables.values()
        )
        or any(progress.delay is not None and progress.delay.cause == "size" for progress in state.retention.values())
        or any(state.setting(name) is not None for name in (INGEST_MAX_SIZE, INGEST_MAX_LOCAL_SIZE))
    )


def _uses_text_search_types(state: ClusterState) -> bool:
    """Return True if a column, the key of an index, a view, a type or a function has a type of text search."""
    tables = [table.definition for table in state.tables.values() if table.definition.partition is None]
    return has_text_search_type(
        [[(table.columns, table.sorted_indexes) for table in tables], state.views, state.objects]
    )


def _has_revision(revision: int, state: ClusterState) -> bool:
    """Return True if a view or an expression of a table is marked with this revision of the rules or a later one."""
    texts = [view.sql for view in state.views.values()]
    texts += [sql for table in state.tables.values() for _, sql in list_expressions(table.definition)]
    return any(read_revision(sql) >= revision for sql in texts)


FEATURES: Final = (
    StateFeature(
        Capability.MICROSECONDS,
        "timestamps with microseconds or columns of intervals",
        lambda state: find_new_type(state) is not None,
        marks_log=False,
    ),
    StateFeature(
        Capability.LOW_PRECISIONS,
        "timestamps with a precision below 3",
        lambda state: any(
            has_low_precision(column.type)
            for table in state.tables.values()
            if table.definition.partition is None
            for column in table.definition.columns
        ),
    ),
    StateFeature(
        Capability.LOW_PRECISIONS,
        "generated columns and materialized views that round times as PostgreSQL does",
        lambda state: any(
            part is not None and part.has_exact_times
            for table in state.tables.values()
            if table.definition.partition is None
            for part in (table.definition.materialized, *table.definition.columns)
        ),
    ),
    StateFeature(
        Capability.MATERIALIZED_VIEWS, "materialized views", lambda state: has_materialized_views(state.tables)
    ),
    StateFeature(
        Capability.VIEW_BARRIERS,
        "views with security_barrier",
        lambda state: any(view.is_barrier for view in state.views.values()),
    ),
    StateFeature(
        Capability.MORE_ROLLUPS,
        "rollups with joins, or with buckets of dates, integers or converted times",
        lambda state: any(not view.is_plain_rollup for _, view in find_views_among(state.tables.values())),
    ),
    StateFeature(
        Capability.OBJECTS_IN_ROLLUPS,
        "rollups whose keys or aggregates are objects or JSON",
        lambda state: any(stores_documents(table) for table, _ in find_views_among(state.tables.values())),
    ),
    StateFeature(
        Capability.LEVEL_13_FUNCTIONS,
        "rollups that write times and numerics as text as PostgreSQL does",
        lambda state: any(
            table.rollup and view.has_postgres_output for table, view in find_views_among(state.tables.values())
        ),
    ),
    StateFeature(
        Capability.EXACT_ROLLUPS,
        "rollups that compute their values as the plain query does",
        lambda state: any(view.has_exact_values for _, view in find_views_among(state.tables.values())),
    ),
    StateFeature(
        Capability.EXPIRY_BOUNDARIES,
        "rollups with the history of tables without partitions, of other rollups or of their owners",
        lambda state: any(has_new_history(table.definition) for table in state.tables.values()),
    ),
    StateFeature(
        Capability.TABLE_REWRITES,
        "rewrites of tables, and one is under way",
        lambda state: any(table.definition.rewrite for table in state.tables.values()),
        marks_log=False,
    ),
    StateFeature(
        Capability.MISSING_VALUES,
        "defaults that ADD COLUMN has given to existing rows",
        lambda state: has_missing_values(table.definition for table in state.tables.values()),
    ),
    StateFeature(
        Capability.LOG_FILES,
        "columns that were made for keys with dots",
        lambda state: any(
            "." in (column.source_key or "") for table in state.tables.values() for column in table.definition.columns
        ),
    ),
    StateFeature(
        Capability.AGENT_CREDENTIALS,
        "INSERT privileges, tokens or limits of users",
        lambda state: has_agent_credentials(state.roles.values()),
    ),
    StateFeature(
        Capability.STAGED_SUBSCRIPTIONS,
        "subscribed tables that are being replaced",
        lambda state: any(
            table.definition.is_staging and table.definition.subscription for table in state.tables.values()
        ),
    ),
    StateFeature(
        Capability.COMPLETE_RESTORES,
        "restored counters of sequences, or restores that hold rules and settings back",
        lambda state: (
            any(counter.is_restored for counter in state.counters.values())
            or any(restore.deferred for restore in state.restores.values())
        ),
        marks_log=False,
    ),
    StateFeature(Capability.SNAPSHOT_POLICIES, "snapshot policies", lambda state: bool(state.snapshot_policies)),
    StateFeature(Capability.SEGMENT_FORMAT_3, "segments of format 3", lambda state: has_format(state, 3)),
    StateFeature(Capability.SEGMENT_FORMAT_4, "segments of format 4", lambda state: has_format(state, 4)),
    StateFeature(Capability.LOG_WORDS, "the analyzer logs", _uses_log_words),
    StateFeature(Capability.ANALYZER_VERSION_2, "full-text indexes with analyzers of version 2", has_newest_analyzers),
    StateFeature(Capability.SEGMENT_FORMAT_5, "segments of format 5", lambda state: has_format(state, 5)),
    StateFeature(
        Capability.COLD_PARTITIONS,
        "cold partitions",
        lambda state: (
            bool(state.cold_releases or state.cold_owners)
            or any(table.definition.cold for table in state.tables.values())
        ),
    ),
    StateFeature(
        Capability.REPOSITORY_IDENTITIES,
        "pending deletions in repositories that were dropped",
        lambda state: bool(state.former_repositories),
    ),
    StateFeature(
        Capability.USER_QUOTAS,
        "limits on the rows and series of users",
        lambda state: any(role.limits.has_quota for role in state.roles.values()),
        marks_log=False,
    ),
    StateFeature(Capability.SCHEMA_ISOLATION, "limits on the shards of schemas", has_shard_limits, marks_log=False),
    StateFeature(
        Capability.PROMOTED_ATTRIBUTES,
        "promoted attributes of resources",
        lambda state: bool(state.setting(PROMOTED_ATTRIBUTES)),
        marks_log=False,
    ),
    StateFeature(
        Capability.REPLICA_LABELS, "a replica label", lambda state: bool(state.setting(REPLICA_LABEL)), marks_log=False
    ),
    StateFeature(Capability.TRANSACTIONS, "transactions", lambda state: bool(state.transactional_tables)),
    StateFeature(Capability.UNDONE_DDL, "transactions whose DDL can be undone", lambda state: bool(state.undo_logs)),
    StateFeature(
        Capability.FOREIGN_KEYS,
        "enforced foreign keys",
        lambda state: any(list_enforced_keys(table.definition) for table in state.tables.values()),
    ),
    StateFeature(
        Capability.FOREIGN_KEYS,
        "CHECK constraints that are NOT VALID",
        lambda state: any(
            not check.is_validated for table in state.tables.values() for check in table.definition.checks
        ),
    ),
    StateFeature(
        Capability.AUDIT_LOG,
        "the audit log",
        lambda state: state.setting(AUDIT_ENABLED) is True or state.table(AUDIT_LOG) is not None,
    ),
    StateFeature(
        Capability.SECOND_REVISION,
        "the revised rules for reals and LIKE ANY",
        partial(_has_revision, 2),
        marks_log=False,
    ),
    StateFeature(Capability.THIRD_REVISION, "the revised rules of 0.6.0", partial(_has_revision, 3), marks_log=False),
    StateFeature(Capability.FOURTH_REVISION, "the revised rules of 0.7.0", partial(_has_revision, 4), marks_log=False),
    StateFeature(
        Capability.KEY_RULES,
        "generated keys of objects, or defaults and constraints within arrays of objects",
        lambda state: any(has_new_key_rules(table.definition) for table in state.tables.values()),
    ),
    StateFeature(
        Capability.SESSION_ROLES,
        "users with the setting role",
        lambda state: any(user.settings.get(ROLE) is not None for user in state.roles.values()),
    ),
    StateFeature(
        Capability.AUTO_SHARDS,
        "tables whose shards follow their load",
        lambda state: any(table.definition.growth for table in state.tables.values()),
        marks_log=False,
    ),
    StateFeature(
        Capability.SORTED_INDEXES,
        "indexes that CREATE INDEX has built",
        lambda state: any(table.definition.sorted_indexes for table in state.tables.values()),
        marks_log=False,
    ),
    StateFeature(
        Capability.INVALID_INDEXES,
        "indexes that have exceeded their limits",
        lambda state: any(
            index.failure for table in state.tables.values() for index in table.definition.sorted_indexes
        ),
        marks_log=False,
    ),
    StateFeature(
        Capability.UNIQUE_CONSTRAINTS,
        "unique constraints",
        lambda state: any(
            index.is_unique for table in state.tables.values() for index in table.definition.sorted_indexes
        ),
    ),
    StateFeature(
        Capability.VECTOR_MEASURES,
        "vectors that are searched by the cosine or the dot product",
        lambda state: any(
            column.index_options and column.type.kind == TypeKind.FLOAT_VECTOR
            for table in state.tables.values()
            if table.definition.partition is None
            for column in table.definition.columns
        ),
    ),
    StateFeature(Capability.TEXT_SEARCH, "the types tsvector, tsquery and regconfig", _uses_text_search_types),
    StateFeature(Capability.DATABASES, "databases", lambda state: bool(state.databases)),
    StateFeature(Capability.RETENTION_BY_SIZE, "retention by size", _limits_sizes),
    StateFeature(
        Capability.SERIES_PLACEMENT,
        "series that are grouped by target",
        lambda state: (
            bool(state.setting(GROUPED_TARGETS))
            or any(find_series_placement(table.definition) for table in state.tables.values())
        ),
    ),
    StateFeature(
        Capability.RULES,
        "rules or receivers",
        lambda state: any(isinstance(known, RuleGroup | Receiver) for known in state.objects.values()),
    ),
    StateFeature(
        Capability.RECEIVER_OPTIONS,
        "receivers with labels, headers or certificates",
        lambda state: any(receiver.has_newer_options for receiver in state.objects_of_kind(Receiver)),
    ),
)


def find_unknown_feature(state: ClusterState, protocol_level: int) -> StateFeature | None:
    """Return a feature of the state that a node of this protocol level lacks, or None."""
    return next((feature for feature in FEATURES if protocol_level < feature.capability and feature.is_in(state)), None)


def find_reader_level(record: ClusterState | StateDiff) -> int:
    """Return the protocol level that a node needs to read a state or a diff from its log, or 0 if any node can."""
    if isinstance(record, StateDiff):
        changed = {
            uuid: TableState(table.definition, ()) for uuid, table in record.changed_tables.items() if table.definition
        }
        tables = record.new_tables | changed
        record = ClusterState(
            tables=tables,
            roles=record.roles,
            objects=record.objects,
            snapshot_policies=record.snapshot_policies,
            former_repositories=record.former_repositories or {},
            transactional_tables=record.transactional_tables or (),
            undo_logs=record.undo_logs,
            databases=record.databases or (),
        )
    return max(
        (int(feature.capability) for feature in FEATURES if feature.marks_log and feature.is_in(record)), default=0
    )
