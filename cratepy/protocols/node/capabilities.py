"""Names what a node can do that nodes of earlier versions cannot, so that two versions can share a cluster.

In the handshake a node announces one number, its protocol level, and it has every capability up to that level. To add a
capability, append a member with the next number, and use the new message or plan only with nodes that have it. The
numbers are sent between nodes and never change.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final


class Capability(IntEnum):
    """Something that a peer may not understand. The value is the first protocol level that has it."""

    TUPLE_ROWS = 2  # Reads a single row as a tuple (``shard/write`` with a schema).
    ENGINE_HASH_AND_TOP_K = 3  # Partitions strings by the engine's hash, and exchanges the sort keys of a top-k phase.
    COPIES_FOUND = 4  # Applies the command ``CopiesFound`` as master.
    BOUND_OPERANDS = 4  # Runs plans with bound operands.
    TYPE_WIDENING = 4  # Widens inferred types, preserves their flags and answers ``shard/large_integers``.
    TRANSLOG_FORMAT_2 = 5  # Reads compressed translog records, and tuple rows that hold objects.
    MICROSECONDS = 6  # Has timestamps and intervals with microseconds, and columns of intervals.
    ADDED_FUNCTIONS = 6  # Has the built-in functions that release 0.1.0 lacks.
    COMPRESSED_PUBLICATIONS = 6  # Reads the packet ``publish_compressed``.
    COLUMN_STATISTICS = 6  # Answers ``rows/column_statistics``.
    ANALYTICAL_SQL = 6  # Runs ASOF joins, TABLESAMPLE and partial covariances.
    KEY_SUMMARIES = 6  # Partitions rows by 32-bit hashes, and exchanges summaries of their keys.
    SMALL_QUERIES = 6  # Answers ``job/collect``.
    MACHINES = 6  # As master, keeps the copies of a shard off the processes of one machine.
    NEWEST_FUNCTIONS = 7  # Has the built-in functions that ``functions/level_7.txt`` lists.
    POSTGRES_COMPATIBILITY = 7  # Has the setting ``compatibility``, and reads stored SQL that names it.
    MATERIALIZED_VIEWS = 7  # Knows the tables that store materialized views, and the commands that refresh them.
    TABLE_REWRITES = 7  # Rewrites tables to another schema, and answers ``table/earlier_writes``.
    DECLARED_VARCHAR = 7  # Keeps ``ColumnDefinition.is_varchar`` in the cluster state.
    LOW_PRECISIONS = 8  # Rounds to ``timestamp(0)`` to ``(2)``, and to the precision of a time or an interval.
    DECIMAL_WIDENING = 8  # As master, gives an inferred numeric more digits.
    STAGED_SUBSCRIPTIONS = 8  # Knows the staging tables that replace subscribed tables and partitions.
    LEVEL_8_FUNCTIONS = 8  # Has the built-in functions that ``functions/level_8.txt`` lists.
    MORE_ROLLUPS = 8  # Maintains rollups with joins, and with buckets of dates, integers and converted times.
    CONSTRAINT_VERIFICATIONS = 8  # Keeps ``TableDefinition.unverified``, and applies ``EndVerification`` as master.
    MISSING_VALUES = 8  # Gives the default of an added column to older rows, in place or by a rewrite.
    KEY_UPDATES = 8  # Applies an UPDATE of a primary key in a rewrite.
    REPOSITORY_WAITS = 8  # Applies ``ReportRepositoryWait`` as master, and answers ``snapshot/verified``.
    NUMERIC_SERIES = 8  # Runs ``generate_series`` over numerics.
    BOUND_VIEWS = 8  # Keeps the sources of plain views, and refreshes views with a NUMERIC without a precision.
    AGENT_CREDENTIALS = 8  # Knows the privilege INSERT, named tokens and the limits of users.
    EXPIRY_BOUNDARIES = 8  # Keeps the boundaries between expired and live rows, and obeys the seals of tables.
    SNAPSHOT_POLICIES = 8  # Knows snapshot policies, and keeps the outcomes of backups and of retention.
    SEGMENT_FORMAT_3 = 9  # Reads sorted and compressed segments, and knows the sort keys of tables.
    NODE_WRITES = 10  # Answers ``shard/write_batches``.
    KEPT_FRAGMENTS = 10  # Answers ``job/fragment``.
    PROMQL = 10  # Runs the operator ``SeriesEvaluation``.
    PROMQL_PARAMETERS = 11  # Fills in the label values of that operator.
    SCHEMA_ISOLATION = 12  # Keeps the metrics of schemas apart in PromQL, and applies the limits of schemas.
    OBJECTS_IN_ROLLUPS = 12  # Maintains rollups whose keys or aggregates are objects or JSON.
    UNBLOCKED_ROLLUPS = 12  # As master, puts no block on a rollup whose disk is full.
    BUILD_PROBLEMS = 12  # Takes ``shard/build_problems``.
    DUMP_HOLDS = 12  # Keeps the holds of dumps in the cluster state, and obeys them as master.
    USER_SQL_SETTINGS = 12  # Applies a user's ``sql_dialect`` and the like only to that user's own SQL.
    ROLE_IDS = 12  # Keeps the ids of roles in the cluster state.
    PROMQL_GENERIC_QUERIES = 13  # Takes the names of metrics and patterns from the label values of a PromQL query.
    PROMQL_3_16 = 13  # Evaluates computed durations, ``anchored``, ``smoothed``, trimming and ``first_over_time``.
    PROMOTED_ATTRIBUTES = 13  # Gives the series of OTLP the chosen attributes of their resource as labels.
    EVERYDAY_SYNTAX = 13  # Reads NATURAL JOIN, EXCLUDE, SIMILAR TO and the like, and orders arrays and jsonb.
    PROMQL_LISTS = 13  # Reduces the label sets of ``promql_series`` to one label or to the names.
    SEGMENT_FORMAT_4 = 13  # Reads segments with a directory of series.
    LEVEL_13_FUNCTIONS = 13  # Has the built-in functions that ``functions/level_13.txt`` lists.
    LOG_WORDS = 14  # Has the analyzer and the tokenizer ``logs``.
    MATCH_FORMULAS = 14  # Runs the type of MATCH by which ``search`` asks an index.
    SEGMENT_FORMAT_5 = 14  # Reads segments whose ids are made from the digests of requests.
    LOG_FILES = 14  # Reads files of lines, and keeps ``ColumnDefinition.source_key`` in the cluster state.
    COLD_PARTITIONS = 14  # Serves partitions from repositories, and moves them there and back.
    LEVEL_14_FUNCTIONS = 14  # Has the built-in functions that are in none of the lists in ``functions/``.
    AUDIT_LOG = 15  # Records its part of the audit log, and keeps users from changing that table.
    EXACT_ROLLUPS = 15  # Analyzes the query of a rollup with ``has_exact_values`` like any other query.
    REPOSITORY_IDENTITIES = 16  # Checks the identity of a repository, and keeps the record of its damaged files.
    RETENTION_BY_SIZE = 16  # As master, drops or moves the oldest partitions of a table that exceeds its size.
    UNFILLED_TABLES = 16  # Knows ``DropUnfilledTable``, and sends ``KeepTable`` before it writes to such a table.
    MEAN_REFINEMENTS = 16  # Computes and merges the partial aggregates ``_origin`` and ``_mean_offset``.
    REVISED_RULES = 16  # Obeys the comment ``revised rules`` in stored SQL, and has the functions of those rules.
    SET_POSITIONS = 16  # Numbers the rows of set-returning calls by the item ``_position``.
    TRANSLOG_FORMAT_3 = 17  # Reads translog records of the kind ``series``.
    SERIES_ROWS = 17  # Takes the rows of time series in a ``ShardWrite``, with the columns of each series once.
    USER_QUOTAS = 18  # Keeps and applies the limits on the rows and series of users.
    KEPT_FRACTIONS = 18  # Reads a fraction as NULL if it is kept under a key of long integers.
    LOG_RECORDS = 18  # Reads files with the option ``log_records``.
    REPLICA_LABELS = 18  # Joins the series of a selector that differ in ``promql.replica_label``.
    SERIES_PLACEMENT = 18  # Has the function ``series_placement``.
    SERIES_REFERENCES = 18  # Takes rows of series without their labels, as a primary and as a replica.
    TERM_TESTS = 18  # Has ``_has_term``, ``_compare_field``, ``field_text`` and ``search_record``.
    RULES = 18  # Knows groups of rules and receivers, evaluates its share of them, and keeps their state.
    COMPLETE_RESTORES = 19  # Restores sequences and schemas, and holds rules and settings back until a restore ends.
    SENDER_RECEIPTS = 19  # Tells the other nodes how far the agents have come that write to it.
    RECEIVER_OPTIONS = 19  # Sends alerts with the labels, headers and certificates of their receiver.
    DATA_AGE = 19  # Knows ``RecordDataAge``, and keeps its time in the cluster state.
    VIEW_BARRIERS = 19  # Keeps and obeys the option ``security_barrier`` of views.
    SECOND_REVISION = 19  # Obeys the comment ``revised rules 2`` in stored SQL, and has ``_narrow_to_real``.
    CRATEDB_QUERIES = 19  # Analyzes output names within ORDER BY, DISTINCT over points and ``unnest`` of untyped keys.
    FUZZY_VALUES = 19  # Has ``_is_similar``, for a fuzzy MATCH on a column without a full-text index.
    KEY_RULES = 19  # Computes generated keys, applies the rules of keys in arrays, and adds keys with rules.
    SESSION_ROLES = 19  # Obeys the settings ``role`` and ``rollback_after_writes`` of a user.
    AUTO_SHARDS = 20  # Answers ``shard/loads``, and keeps and obeys ``TableDefinition.growth``.
    UNCHANGED_SHARDS = 20  # Lists the manifests of its flushed primaries for a snapshot.
    SHARED_WRITES = 20  # Takes the rows of several tables in a ``NodeWrite``, and their partitions in one command.
    FRAGMENT_WARNINGS = 20  # Replies to ``job/fragment`` with the warnings of PromQL.
    OTLP_STREAMS = 21  # Obeys ``Selector.stream_use``, and so labels the streams of the samples that it sends.
    CONSOLE_LOGINS = 21  # Knows ``StoreConsoleLogin``, and keeps those logins in the cluster state.
    ELEMENT_TEXTS = 21  # Has ``field_text`` for an array of objects.
    JSONB_EXTREMES = 21  # Has ``array_min`` and ``array_max`` for ``jsonb``.
    KEYS_AS_WORDS = 21  # As master, widens a key whose name is only part of a word in a stored expression.
    KEY_CHANGES = 22  # Answers ``shard/change``, reserves rows, and takes several versions of a row in one batch.
    HEALTH_REPORTS = 23  # Reports its health in checks, and answers them while it waits for its disk.
    COPY_HISTORIES = 23  # Compares the histories of shard copies, and applies ``PrimariesOutdated`` as master.
    SESSION_NAMES = 24  # Restores a saved HTTP session that has a name.
    THIRD_REVISION = 25  # Obeys the comment ``revised rules 3`` in stored SQL, and has the functions of those rules.
    SORTED_INDEXES = 26  # Keeps ``TableDefinition.sorted_indexes``, and builds those indexes.
    DECLARED_SCHEMAS = 27  # Keeps the foreign keys and written precisions of columns, and renames types as master.
    UNIQUE_CONSTRAINTS = 27  # Keeps unique indexes, and refuses their duplicates as a primary.
    STATEMENT_TOTALS = 27  # Answers ``statements/totals`` and ``statements/reset``.
    PLAIN_SCORES = 28  # Scores the columns of a MATCH that have no full-text index.
    ANALYZER_VERSION_2 = 28  # Keeps the version of the analyzer of an index, and has the second one.
    SHAPE_HEIGHTS = 28  # Takes shapes whose positions have heights.
    VECTOR_MEASURES = 28  # Searches vectors by the cosine and the dot product, and takes 4,096 dimensions.
    VERSION_STYLE = 29  # Obeys the setting ``version_style`` of a user.
    INVALID_INDEXES = 29  # Keeps ``SortedIndexDefinition.failure``, and does not build such an index.
    FOURTH_REVISION = 29  # Obeys the comment ``revised rules 4`` in stored SQL, and has the functions of those rules.
    PLACED_JOINS = 29  # Sends rows to the nodes of shards, sends and applies key filters, and reads whole copies.
    ORDER_SUMMARIES = 30  # Exchanges the samples and totals with which nodes share percentiles, windows and deep pages.
    SHARED_PHASES = 30  # Passes the rows of a phase to its ``further_readers``.
    PLACED_WRITES = 30  # Runs a phase that ends in a write.
    SHARED_FILES = 30  # Reads its part of a shared file, and exports its own shards.
    TRANSACTIONS = 31  # Keeps drafts and locks, and asks the commit table before a new primary serves.
    FOREIGN_KEYS = 31  # Keeps and obeys ``ForeignKey.is_enforced``, and constraints that are not validated yet.
    UNDONE_DDL = 31  # Keeps the inverses of a transaction's DDL in the cluster state, and applies them as master.
    TEXT_SEARCH = 31  # Has the types tsvector, tsquery and regconfig, their functions, and those of pg_trgm.
    DATABASES = 31  # Keeps ``ClusterState.databases``, and confines the sessions that connect to one.
    ORDERED_SEQUENCES = 31  # As master, gives out the values of sequences to other nodes.
    REPLACED_KEYS = 31  # Rewrites a table to remove or replace its primary key.


#: The protocol level of this node.
PROTOCOL_LEVEL: Final = int(max(Capability))
