"""Derives what a statement needs of the oldest node in the cluster, and refuses it if that node lacks anything.

The analyzer knows no versions. It reports each statement, call and finished command to its ``Target``. For example,
``CREATE USER u CONNECTION LIMIT 5`` becomes a ``CreateRole`` with limits, which needs ``AGENT_CREDENTIALS``.

To gate a command, add a case to ``_list_command_needs``. A function declares its own level. If the analyzer has another
way to compile a statement, give ``Target`` a switch instead.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Final

from cratepy.errors import upgrade_needed
from cratepy.functions import registry
from cratepy.functions.analysis.analyzers import has_log_words
from cratepy.model.catalog.catalog_objects import Receiver
from cratepy.model.catalog.key_rules import has_new_key_rules
from cratepy.model.catalog.roles import NO_LIMITS
from cratepy.model.cluster import commands
from cratepy.model.plan import plans, promql
from cratepy.model.plan.external import FileCall
from cratepy.model.settings import cluster_settings, session_settings
from cratepy.model.settings.declarations import STATEMENTS_ENABLED
from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL, Capability
from cratepy.sql.analyze.expression.summary_calls import SUMMARY_CALLS
from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.target import Name, Target, Use
from cratepy.types.data_types import BIGINT

#: A protocol level, and the subject of the message "… cannot be used until all nodes of the cluster are upgraded".
_Need = tuple[int, str]

#: The constructs that the analyzer reports by name, because they are rewritten, or are stored as text without a plan.
CONSTRUCTS: Final = {
    "A session time zone other than UTC": Capability.ADDED_FUNCTIONS,
    "A sum of intervals that keeps their hours": Capability.ADDED_FUNCTIONS,
    "generate_series with a time zone": Capability.ADDED_FUNCTIONS,
    "timeofday": Capability.ADDED_FUNCTIONS,
    "Dropping a primary key": Capability.REPLACED_KEYS,
    "A primary key USING INDEX": Capability.REPLACED_KEYS,
    "TABLESAMPLE": Capability.ANALYTICAL_SQL,
    "ASOF JOIN": Capability.ANALYTICAL_SQL,
    "A NUMERIC column without a precision": Capability.NEWEST_FUNCTIONS,
    "A cast from an array to text": Capability.NEWEST_FUNCTIONS,
    "PostgreSQL's meaning of this expression": Capability.POSTGRES_COMPATIBILITY,
    "An expression of a table with PostgreSQL's meaning": Capability.POSTGRES_COMPATIBILITY,
    "A view with PostgreSQL's meaning": Capability.POSTGRES_COMPATIBILITY,
    "generate_series of numerics": Capability.NUMERIC_SERIES,
    "Adding a column to a materialized view": Capability.EXPIRY_BOUNDARIES,
    "Changing the expired buckets of a materialized view": Capability.EXPIRY_BOUNDARIES,
    "Restoring the expired buckets of a materialized view": Capability.EXPIRY_BOUNDARIES,
    'The setting "{}"': Capability.SEGMENT_FORMAT_3,
    "PromQL": Capability.PROMQL,
    "The option label_values": Capability.PROMQL_PARAMETERS,
    "An aggregate of objects in an incremental materialized view": Capability.OBJECTS_IN_ROLLUPS,
    "The function {}": Capability.EVERYDAY_SYNTAX,
    "An aggregate of an outer query": Capability.EVERYDAY_SYNTAX,
    "A shift of bits": Capability.EVERYDAY_SYNTAX,
    "The order of {}": Capability.EVERYDAY_SYNTAX,
    "A field of a whole row": Capability.EVERYDAY_SYNTAX,
    "A whole row as a value": Capability.EVERYDAY_SYNTAX,
    "A * in a row": Capability.EVERYDAY_SYNTAX,
    "count of a whole row": Capability.EVERYDAY_SYNTAX,
    "A subquery over both sides of an outer join": Capability.EVERYDAY_SYNTAX,
    "A subquery in the arguments of a table function": Capability.EVERYDAY_SYNTAX,
    "A computed LIMIT or OFFSET": Capability.EVERYDAY_SYNTAX,
    "A table function in GROUP BY": Capability.EVERYDAY_SYNTAX,
    "A subquery with several columns": Capability.EVERYDAY_SYNTAX,
    "This comparison of a row with a subquery": Capability.EVERYDAY_SYNTAX,
    "The option values_of or names_only": Capability.PROMQL_LISTS,
    "{} WITHIN GROUP": Capability.LEVEL_13_FUNCTIONS,
    "The operator #- with a computed path": Capability.LEVEL_13_FUNCTIONS,
    "date_part with a field that is not a constant": Capability.LEVEL_13_FUNCTIONS,
    "This use of the analyzer {}": Capability.ANALYZER_VERSION_2,
    "The analyzer {}": Capability.LOG_WORDS,
    "unnest of a key without a type": Capability.CRATEDB_QUERIES,
    "A regular expression on a named index": Capability.THIRD_REVISION,
    "DISTINCT on a {}": Capability.CRATEDB_QUERIES,
    "A fuzzy MATCH on {}, which has no fulltext index,": Capability.FUZZY_VALUES,
    "Adding a key with a default, a constraint or a generation expression": Capability.KEY_RULES,
    "A unique constraint": Capability.UNIQUE_CONSTRAINTS,
    "A foreign key": Capability.DECLARED_SCHEMAS,
    "An enforced foreign key": Capability.FOREIGN_KEYS,
    "An action of a foreign key with a list of columns": Capability.FOREIGN_KEYS,
    "VALIDATE CONSTRAINT": Capability.FOREIGN_KEYS,
    "Renaming a type": Capability.DECLARED_SCHEMAS,
    "A shape with heights": Capability.SHAPE_HEIGHTS,
    "The similarity {}": Capability.VECTOR_MEASURES,
    "A vector of {} dimensions": Capability.VECTOR_MEASURES,
    "pgvector's spelling of a vector": Capability.VECTOR_MEASURES,
    "The type {}": Capability.TEXT_SEARCH,
    "An index": Capability.SORTED_INDEXES,
    "The name {} for gen_random_uuid": Capability.THIRD_REVISION,
}
#: The internal functions that calls and operators of older versions may resolve to.
_INTERNAL_FUNCTIONS: Final = {
    "_interval_times": (Capability.ADDED_FUNCTIONS, "This multiplication or division of an interval"),
    "_interval_divided": (Capability.ADDED_FUNCTIONS, "This multiplication or division of an interval"),
    "_interval_minus": (Capability.ADDED_FUNCTIONS, "The negation of an interval"),
    "_date_trunc_in_zone": (Capability.ADDED_FUNCTIONS, "date_trunc with the time zone last"),
    "_number_to_char": (Capability.ADDED_FUNCTIONS, "to_char of a number"),
    "_parse_timestamp": (Capability.ADDED_FUNCTIONS, "to_timestamp"),
    "_interval_date_trunc": (Capability.LEVEL_13_FUNCTIONS, "date_trunc of an interval"),
    "_offset_zone": (Capability.LEVEL_13_FUNCTIONS, "AT TIME ZONE with an interval that is not a constant"),
}
#: The settings of the cluster and of users, by the beginnings of their names.
_CLUSTER_SETTINGS: Final = {
    session_settings.COMPATIBILITY: Capability.POSTGRES_COMPATIBILITY,
    cluster_settings.REPLICA_LABEL: Capability.REPLICA_LABELS,
    cluster_settings.GROUPED_TARGETS: Capability.SERIES_PLACEMENT,
    cluster_settings.PROMOTED_ATTRIBUTES: Capability.PROMOTED_ATTRIBUTES,
    cluster_settings.SHARDS_PER_SCHEMA: Capability.SCHEMA_ISOLATION,
    cluster_settings.SHARDS_OF_SCHEMA: Capability.SCHEMA_ISOLATION,
    cluster_settings.TIME_AHEAD: Capability.SCHEMA_ISOLATION,
    cluster_settings.SCHEMA_ORDER: Capability.SCHEMA_ISOLATION,
    STATEMENTS_ENABLED: Capability.STATEMENT_TOTALS,
    **dict.fromkeys(cluster_settings.AUDIT_SETTINGS, Capability.AUDIT_LOG),
}
_USER_SETTINGS: Final = {
    **dict.fromkeys(session_settings.USER_SQL_SETTINGS, Capability.USER_SQL_SETTINGS),
    session_settings.COMPATIBILITY: Capability.POSTGRES_COMPATIBILITY,
    session_settings.CATALOG_SPELLING: Capability.DECLARED_SCHEMAS,
    session_settings.VERSION_STYLE: Capability.VERSION_STYLE,
    session_settings.PROFILE: Capability.TRANSACTIONS,
    session_settings.TRANSACTIONS: Capability.TRANSACTIONS,
    session_settings.ROLE: Capability.SESSION_ROLES,
    session_settings.ROLLBACK_AFTER_WRITES: Capability.SESSION_ROLES,
}
_REVISIONS: Final = (
    Capability.REVISED_RULES,
    Capability.SECOND_REVISION,
    Capability.THIRD_REVISION,
    Capability.FOURTH_REVISION,
)
_QUOTAS: Final = (session_settings.MAX_ROWS_PER_SECOND, session_settings.MAX_ACTIVE_SERIES)
_LOG_OPTIONS: Final = frozenset({"pattern", "multiline", "keep_unmatched", "time_field", "time_unit", "year"})
_RECORD_OPTIONS: Final = frozenset({"log_records", "message_field", "service"})


def make_target(level: int) -> Target:
    """Return the target for a cluster whose oldest node has this protocol level."""
    if level >= PROTOCOL_LEVEL:
        return Target()
    return Target(
        check=partial(_check, level),
        revision=sum(level >= revision for revision in _REVISIONS),
        has_microseconds=level >= Capability.MICROSECONDS,
        has_time_overloads=level >= Capability.ADDED_FUNCTIONS,
        has_partial_covariances=level >= Capability.ANALYTICAL_SQL,
        has_table_rewrites=level >= Capability.TABLE_REWRITES,
        has_declared_varchar=level >= Capability.DECLARED_VARCHAR,
        has_low_precisions=level >= Capability.LOW_PRECISIONS,
        has_width_units=level >= Capability.LEVEL_8_FUNCTIONS,
        has_joins_in_rollups=level >= Capability.MORE_ROLLUPS,
        has_missing_values=level >= Capability.MISSING_VALUES,
        has_key_updates=level >= Capability.KEY_UPDATES,
        has_bound_views=level >= Capability.BOUND_VIEWS,
        has_insert_privilege=level >= Capability.AGENT_CREDENTIALS,
        has_schema_precedence=level >= Capability.SCHEMA_ISOLATION,
        has_otlp_streams=level >= Capability.OTLP_STREAMS,
        has_objects_in_rollups=level >= Capability.OBJECTS_IN_ROLLUPS,
        has_jsonb_order=level >= Capability.EVERYDAY_SYNTAX,
        has_postgres_output=level >= Capability.LEVEL_13_FUNCTIONS,
        has_match_formulas=level >= Capability.MATCH_FORMULAS,
        has_search_analyzers=level >= Capability.ANALYZER_VERSION_2,
        has_named_shards=level >= Capability.UNIQUE_CONSTRAINTS,
        has_written_precisions=level >= Capability.DECLARED_SCHEMAS,
        has_source_keys=level >= Capability.LOG_FILES,
        has_exact_rollups=level >= Capability.EXACT_ROLLUPS,
        has_set_positions=level >= Capability.SET_POSITIONS,
        has_term_tests=level >= Capability.TERM_TESTS,
        has_element_texts=level >= Capability.ELEMENT_TEXTS,
        has_jsonb_extremes=level >= Capability.JSONB_EXTREMES,
        has_cratedb_queries=level >= Capability.CRATEDB_QUERIES,
        has_plain_scores=level >= Capability.PLAIN_SCORES,
        has_analyzer_versions=level >= Capability.ANALYZER_VERSION_2,
        has_not_valid_checks=level >= Capability.FOREIGN_KEYS,
        has_text_search=level >= Capability.TEXT_SEARCH,
        records_unbuilt_indexes=level >= Capability.TRANSACTIONS,
        records_invalid_indexes=level >= Capability.INVALID_INDEXES,
    )


def _check(level: int, used: Use, name: Name) -> None:
    for needed_level, subject in _list_needs(used):
        if level < needed_level:
            raise upgrade_needed(subject.replace("{}", name() if callable(name) else name))


def _list_needs(used: Use) -> Iterator[_Need]:
    """Yield all that a part of a statement needs beyond the first release."""
    match used:
        case str():
            yield CONSTRUCTS[used], used
        case plans.CommandPlan() | plans.RolePlan():
            yield from _list_command_needs(used.command)
        case plans.RewritePlan():
            yield Capability.TABLE_REWRITES, "A change of the schema that rewrites the table"
        case plans.ReleaseLostClusterPlan():
            yield Capability.REPOSITORY_IDENTITIES, "RELEASE LOST CLUSTER"
        case registry.Resolution(function=function) if function in _INTERNAL_FUNCTIONS:
            yield _INTERNAL_FUNCTIONS[function]
        case registry.Resolution(function=function) if function.startswith("_timetz_"):
            yield Capability.LEVEL_13_FUNCTIONS, "This operation on a time with time zone"
        case registry.Resolution(function="rollup") if used.result_type.element != BIGINT:
            yield Capability.LEVEL_8_FUNCTIONS, "rollup of summaries or histograms"
        case registry.Resolution():
            yield used.protocol_level, "The call {}"
        case FileCall():
            options = dict(used.options)
            if options.get("format") == "lines" or options.keys() & _LOG_OPTIONS:
                yield Capability.LOG_FILES, "Reading log files in a definition"
            if options.keys() & _RECORD_OPTIONS:
                yield Capability.LOG_RECORDS, "Reading log records in a definition"
        case _ if isinstance(used, promql.Node):
            if promql.has_recent_syntax(used):
                yield Capability.PROMQL_3_16, "The syntax of PromQL that is stable since Prometheus 3.16"
            for selector, _ in promql.list_selectors(used):
                for matcher in selector.matchers:
                    if matcher.parameter is not None and (matcher.name == promql.NAME_LABEL or matcher.operator != "="):
                        yield Capability.PROMQL_GENERIC_QUERIES, "A name or a pattern in label_values"
        case _:
            yield from _list_syntax_needs(used)


def _list_command_needs(command: commands.Command) -> Iterator[_Need]:
    match command:
        case commands.CreateTable() if has_new_key_rules(command.definition):
            yield Capability.KEY_RULES, "A generated key, or a default or constraint within an array of objects,"
        case commands.CreateView() if command.view.is_barrier:
            yield Capability.VIEW_BARRIERS, "The option security_barrier"
        case commands.CreateAnalyzer(analyzer) if has_log_words([analyzer.name], [analyzer]):
            yield Capability.LOG_WORDS, "The tokenizer logs"
        case commands.PutObjects(objects=[Receiver(has_newer_options=True)]):
            yield Capability.RECEIVER_OPTIONS, "A receiver with labels, headers or certificates"
        case commands.CreateSchema(is_database=True) | commands.DropSchema(is_database=True):
            yield Capability.DATABASES, "CREATE DATABASE and DROP DATABASE"
        case commands.ForgetDeletions():
            yield Capability.REPOSITORY_IDENTITIES, "FORGET DELETIONS"
        case commands.CreateToken() | commands.DropToken():
            yield Capability.AGENT_CREDENTIALS, "Tokens"
        case commands.ChangePrivileges() if any(privilege.permission == "INSERT" for privilege in command.privileges):
            yield Capability.AGENT_CREDENTIALS, "The privilege INSERT"
        case commands.SetClusterSettings():
            yield from _list_setting_needs(command.settings, _CLUSTER_SETTINGS, "The cluster setting {}")
        case commands.CreateRole(role=user) | (commands.AlterRole() as user):
            yield from _list_setting_needs(user.settings, _USER_SETTINGS, "The {} of a user")
            if user.limits and user.limits != NO_LIMITS:
                yield Capability.AGENT_CREDENTIALS, "The limits of a user"


def _list_setting_needs(settings: Mapping[str, object], levels: Mapping[str, int], subject: str) -> Iterator[_Need]:
    for name, value in settings.items():
        if value is not None:  # Any node can reset a setting.
            yield from ((level, subject.format(name)) for prefix, level in levels.items() if name.startswith(prefix))


def _list_syntax_needs(node: Use) -> Iterator[_Need]:
    """Yield the needs that are known before analysis, which would only report that a new kind of object is missing."""
    match node:
        case statement_tree.ParsedStatement():
            yield from ((Capability.EVERYDAY_SYNTAX, construct) for construct in node.new_syntax)
        case statement_tree.CreateMaterializedViewNode():
            yield Capability.MATERIALIZED_VIEWS, "Materialized views"
        case statement_tree.RuleStatement():
            yield Capability.RULES, "Rules and receivers"
        case _ if isinstance(node, statement_tree.SnapshotPolicyStatement):
            yield Capability.SNAPSHOT_POLICIES, "Snapshot policies"
        case statement_tree.CreateRoleNode() | statement_tree.AlterRoleNode():
            resets = node.resets if isinstance(node, statement_tree.AlterRoleNode) else ()
            yield from ((Capability.USER_QUOTAS, name) for name in (*dict(node.options), *resets) if name in _QUOTAS)
        case tree.Function(name=parts) if registry.is_added(name := ".".join(parts)):
            yield registry.protocol_level_of(name), f"The function {name}"
        case tree.Function(name=[name] | ["pg_catalog", name]):  # The analyzer itself expands these functions.
            if name in ("time_bucket_gapfill", "locf", "interpolate"):
                yield Capability.ADDED_FUNCTIONS, f"The function {name}"
            if name in SUMMARY_CALLS:
                yield Capability.LEVEL_8_FUNCTIONS, f"The function {name}"
