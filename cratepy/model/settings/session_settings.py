"""Lists the session settings that SET, SHOW, RESET and pg_settings know.

``SETTINGS`` are those that CrateDB lists in pg_settings and SHOW ALL. ``SILENT_SETTINGS`` are not listed: PostgreSQL
settings that clients ask for by name, and our own. The session (``statements.session.session_settings``) keeps the
values. A value that differs from the default is sent in ``StatementContext.settings``, where ``current_setting`` and
pg_settings read it.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from cratepy import CRATEDB_VERSION, POSTGRES_VERSION
from cratepy.limits import IDENTIFIER_BYTES_MAX
from cratepy.model.settings.access_paths import CLOSED_PATHS, FORCE_OPTIMIZATIONS
from cratepy.model.settings.declarations import Setting, SettingScope

_declare: Final = partial(Setting, SettingScope.SESSION)
_declare_without_effect: Final = partial(_declare, has_effect=False)

CLIENT_ENCODING: Final = "client_encoding"
SERVER_VERSION: Final = "server_version"
SERVER_VERSION_NUMBER: Final = "server_version_num"

#: CrateDB's settings. Their types and descriptions appear in pg_settings, and their defaults are as SHOW prints them.
_NAMED: Final = (
    _declare(
        "application_name", "text", None,
        "Optional application name. Can be set by a client to identify the application which created the connection",
    ),
    _declare(
        CLIENT_ENCODING, "text", "UTF8",
        "Sets the encoding in which a client of PostgreSQL's protocol sends and receives text.",
    ),
    _declare(
        "datestyle", "text", "ISO",
        "Display format for date and time values.",
    ),
    _declare(
        "error_on_unknown_object_key", "boolean", "true",
        "Raises or suppresses ObjectKeyUnknownException when querying nonexistent keys to dynamic objects.",
    ),
    _declare(
        "max_identifier_length", "integer", "255",
        "Shows the maximum length of identifiers in bytes.", is_read_only=True,
    ),
    _declare(
        "max_index_keys", "integer", "32",
        "Shows the maximum number of index keys.", is_read_only=True,
    ),
    _declare(
        "memory.operation_limit", "integer", "0",
        "Memory limit in bytes for an individual operation. 0 by-passes the operation limit, relying entirely on the "
        "global circuit breaker limits",
    ),
    _declare(
        "search_path", "text", "doc",
        "Sets the schema search order.",
    ),
    _declare(
        SERVER_VERSION, "text", POSTGRES_VERSION,
        "Reports the emulated PostgreSQL version number", is_read_only=True,
    ),
    _declare(
        SERVER_VERSION_NUMBER, "integer", "140000",
        "Reports the emulated PostgreSQL version number", is_read_only=True,
    ),
    _declare(
        "standard_conforming_strings", "text", "on",
        "Causes '...' strings to treat backslashes literally.", is_read_only=True,
    ),
    _declare(
        "statement_timeout", "interval", "0s",
        "The maximum duration of any statement before it gets killed. Infinite/disabled if 0",
    ),
    _declare_without_effect(
        "enable_hashjoin", "boolean", "true",
        "Considers using the Hash Join instead of the Nested Loop Join implementation.",
    ),
    _declare_without_effect(
        "insert_select_fail_fast", "boolean", "false",
        "Allows partial failure of 'INSERT FROM SELECT' statements",
    ),
)  # fmt: skip
#: CrateDB's optimizer rules. They can be set and shown, but the optimizer here has its own rules.
_OPTIMIZER_RULES: Final = (
    "deduplicate_order",
    "eliminate_cross_join",
    "equi_join_to_lookup_join",
    "merge_aggregate_and_collect_to_count",
    "merge_aggregate_rename_and_collect_to_count",
    "merge_filter_and_collect",
    "merge_filter_and_foreign_collect",
    "merge_filters",
    "move_constant_join_conditions_beneath_join",
    "move_equi_join_filter_into_inner_join",
    "move_filter_beneath_correlated_join",
    "move_filter_beneath_eval",
    "move_filter_beneath_group_by",
    "move_filter_beneath_join",
    "move_filter_beneath_multi_phase",
    "move_filter_beneath_order",
    "move_filter_beneath_project_set",
    "move_filter_beneath_rename",
    "move_filter_beneath_union",
    "move_filter_beneath_window_agg",
    "move_limit_beneath_eval",
    "move_limit_beneath_rename",
    "move_order_beneath_eval",
    "move_order_beneath_nested_loop",
    "move_order_beneath_rename",
    "move_order_beneath_union",
    "optimize_collect_where_clause_access",
    "remove_order_beneath_insert",
    "remove_redundant_eval",
    "reorder_hash_join",
    "reorder_nested_loop_join",
    "rewrite_filter_on_cross_join_to_inner_join",
    "rewrite_filter_on_outer_join_to_inner_join",
    "rewrite_group_by_keys_limit_to_limit_distinct",
    "rewrite_left_outer_join_to_hash_join",
    "rewrite_right_outer_join_to_hash_join",
    "rewrite_to_query_then_fetch",
)


def _declare_rule_setting(name: str) -> Setting:
    """Return the declaration of the setting for one of CrateDB's optimizer rules, which has no effect here."""
    words = "".join(word.capitalize() for word in name.split("_"))
    default = "false" if name == "equi_join_to_lookup_join" else "true"
    return _declare_without_effect(
        f"optimizer_{name}", "boolean", default, f"Indicates if the optimizer rule {words} is activated."
    )


TRANSACTIONS: Final = "transactions"
LOCK_TIMEOUT: Final = "lock_timeout"
IDLE_BLOCK_TIMEOUT: Final = "idle_in_transaction_session_timeout"
ISOLATION: Final = "transaction_isolation"
DEFAULT_ISOLATION: Final = "default_transaction_isolation"
READ_COMMITTED: Final = "read committed"
#: The levels that promise more than transactions provide.
HIGHER_ISOLATION_LEVELS: Final = ("repeatable read", "serializable")
ISOLATION_LEVELS: Final = ("read uncommitted", READ_COMMITTED, *HIGHER_ISOLATION_LEVELS)
READ_OWN_WRITES: Final = "read_own_writes"
TRANSACTION_READ_ONLY: Final = "transaction_read_only"
DEFAULT_READ_ONLY: Final = "default_transaction_read_only"
ROLE: Final = "role"
#: The value of ``role`` with which the session user is the current user.
NO_ROLE: Final = "none"
SESSION_AUTHORIZATION: Final = "session_authorization"
IS_SUPERUSER: Final = "is_superuser"
ROLLBACK_AFTER_WRITES: Final = "rollback_after_writes"
OPERATION_LIMIT: Final = "memory.operation_limit"
#: The options of a user that put ceilings on ``statement_timeout`` and ``memory.operation_limit``.
MAX_STATEMENT_TIME: Final = "max_statement_time"
MAX_STATEMENT_MEMORY: Final = "max_statement_memory"
MAX_ROWS_PER_SECOND: Final = "max_rows_per_second"
MAX_ACTIVE_SERIES: Final = "max_active_series"
USER_CEILINGS: Final = (MAX_STATEMENT_TIME, MAX_STATEMENT_MEMORY, MAX_ROWS_PER_SECOND, MAX_ACTIVE_SERIES)
UNENFORCED: Final = "unenforced"
VERSION_STYLE: Final = "version_style"
VIEW_READS: Final = "materialized_view_reads"
TIMESTAMP_PRECISION: Final = "default_timestamp_precision"
CATALOG_SPELLING: Final = "catalog_spelling"
CATALOG_TYPES: Final = "catalog_types"
COMPATIBILITY: Final = "compatibility"
CRATEDB: Final = "cratedb"
POSTGRES: Final = "postgres"
#: The defaults that other settings have while ``compatibility`` is ``postgres``.
POSTGRES_DEFAULTS: Final = {CATALOG_TYPES: "postgres", TIMESTAMP_PRECISION: "6"}
PROFILE: Final = "profile"
#: The settings that the profile ``postgres`` implies, unless they are set.
POSTGRES_PROFILE: Final = {
    TRANSACTIONS: "on",
    COMPATIBILITY: POSTGRES,
    CATALOG_SPELLING: POSTGRES,
    UNENFORCED: "except_unique",
    "search_path": "public",  # Some tools know no other schema.
    # Django 6.1 refuses CrateDB's 14. Clients choose their catalog queries by this, so pg_catalog must keep up with it.
    SERVER_VERSION: "15.0",
    SERVER_VERSION_NUMBER: "150000",
}
DUMP_MODE: Final = "dump_mode"
DUMP: Final = "dump"
#: The entry with the result of ``pg_export_snapshot()`` in the settings of a dump's statement. It cannot be set.
DUMP_SNAPSHOT: Final = "dump snapshot"
RESTORE: Final = "restore"
#: The entry in the settings of a session whose transactions the script of a dump has switched off.
HAD_TRANSACTIONS: Final = "had transactions"
#: The database of CREATE DATABASE to which the session has connected. SET cannot change it, as it folds names.
DATABASE: Final = "Database"
TIME_ZONE: Final = "timezone"
TEXT_SEARCH_CONFIG: Final = "default_text_search_config"
SIMILARITY_THRESHOLD: Final = "pg_trgm.similarity_threshold"
WORD_SIMILARITY_THRESHOLD: Final = "pg_trgm.word_similarity_threshold"
STRICT_WORD_SIMILARITY_THRESHOLD: Final = "pg_trgm.strict_word_similarity_threshold"
TRIGRAM_THRESHOLDS: Final = (SIMILARITY_THRESHOLD, WORD_SIMILARITY_THRESHOLD, STRICT_WORD_SIMILARITY_THRESHOLD)
SQL_DIALECT: Final = "sql_dialect"
SQL_DIALECTS: Final = (
    "crate", "athena", "bigquery", "clickhouse", "databricks", "doris", "duckdb", "hive", "mysql", "oracle", "postgres",
    "presto", "redshift", "snowflake", "spark", "sqlite", "starrocks", "teradata", "trino", "tsql",
)  # fmt: skip
#: In the order of SHOW ALL.
SETTINGS: Final[tuple[Setting, ...]] = tuple(
    sorted(
        (*_NAMED, *(_declare_rule_setting(name) for name in _OPTIMIZER_RULES)), key=lambda definition: definition.name
    )
)
#: The settings that can be read by name but are not listed: PostgreSQL's, and our own.
_SILENT: Final = (
    _declare(
        CATALOG_SPELLING, ("crate", "postgres"), "crate",
        "Whether a regclass, a default and is_identity are shown as in PostgreSQL, which migration tools need.",
    ),
    _declare(
        CATALOG_TYPES, ("crate", "postgres"), "crate",
        "Whether certain columns of pg_catalog have CrateDB's types or PostgreSQL's, which some tools need.",
    ),
    _declare(
        CLOSED_PATHS, "text", "",
        "The optimizations, or all, that this session does not use. If a result changes, one of them has a bug.",
    ),
    _declare(
        COMPATIBILITY, (CRATEDB, POSTGRES), CRATEDB,
        "Whose meaning SQL has where CrateDB and PostgreSQL understand it differently.",
    ),
    _declare(
        "crate_version", "text", CRATEDB_VERSION,
        "Shows the version of CrateDB that this server is compatible with.", is_read_only=True,
    ),
    _declare(
        TEXT_SEARCH_CONFIG, "text", "pg_catalog.english",
        "The configuration of to_tsvector, to_tsquery and their kin, if a call names none.",
    ),
    _declare(
        TIMESTAMP_PRECISION, ("3", "6"), "3",
        "The digits of a second in a TIMESTAMP that has no precision, in the session's new columns and casts.",
    ),
    _declare(
        "default_transaction_read_only", "text", "off",
        "Whether the session refuses writes, unless transaction_read_only is set.",
    ),
    _declare(
        DUMP_MODE, ("off", DUMP, RESTORE), "off",
        "Whether the session serves pg_dump or runs a dump. The first statements of either set it, unless it is set.",
    ),
    _declare(
        FORCE_OPTIMIZATIONS, ("on", "off"), "off",
        "Applies the access paths even to inputs that are too small to gain from them. It is meant for tests.",
    ),
    _declare(
        "in_hot_standby", "text", "off",
        "Shows that this server is not a standby.", is_read_only=True,
    ),
    _declare(
        "integer_datetimes", "text", "on",
        "Shows that timestamps are sent as integers in the binary format.", is_read_only=True,
    ),
    _declare(
        "intervalstyle", "text", "postgres",
        "The text format of intervals for PostgreSQL clients.",
    ),
    _declare(SIMILARITY_THRESHOLD, "text", "0.3", "The least similarity for which the operator % is true."),
    _declare(WORD_SIMILARITY_THRESHOLD, "text", "0.6", "The same for word_similarity, and the operators <% and %>."),
    _declare(
        STRICT_WORD_SIMILARITY_THRESHOLD, "text", "0.5",
        "The same for strict_word_similarity, and the operators <<% and %>>.",
    ),
    _declare(
        READ_OWN_WRITES, "text", "on",
        "Whether the queries of a PostgreSQL session see the writes of its connection pool in a table that sets "
        "refresh_interval.",
    ),
    _declare(
        ROLE, "text", NO_ROLE,
        "The role whose privileges the session has in place of its user's, as after SET ROLE.",
    ),
    _declare(
        PROFILE, ("crate", "postgres"), "crate",
        "With postgres, switches on transactions and the other settings that applications for PostgreSQL need.",
    ),
    _declare(
        TRANSACTIONS, ("on", "off"), "off",
        "Whether BEGIN starts a transaction, and each statement outside a block is atomic.",
    ),
    _declare(
        ROLLBACK_AFTER_WRITES, ("warning", "error"), "warning",
        "Whether a ROLLBACK that leaves changes behind gives a warning or fails. Transactions make it error.",
    ),
    _declare(
        "server_encoding", "text", "UTF8",
        "Shows the encoding in which text is stored.", is_read_only=True,
    ),
    _declare(
        SQL_DIALECT, SQL_DIALECTS, "crate",
        "The SQL dialect in which the session's statements are written. Other dialects are translated.",
    ),
    _declare(
        TIME_ZONE, "text", "UTC",
        "The time zone in which the session reads and shows timestamps, and in which its days begin.",
    ),
    _declare(
        TRANSACTION_READ_ONLY, "text", "off",
        "Whether the session refuses writes.",
    ),
    _declare(
        VERSION_STYLE, ("cratepy", CRATEDB), "cratepy",
        "Whether version() begins with CrateDB and its version, which some of CrateDB's tools require.",
    ),
    _declare(
        VIEW_READS, ("fresh", "stored"), "fresh",
        "Whether a query of an incremental materialized view includes the changes since its last refresh.",
    ),
    _declare(
        UNENFORCED, ("error", "except_unique", "notice"), "error",
        "Whether constraints and locks that the cluster cannot enforce are refused, or accepted with a notice. "
        "The value except_unique accepts all of them but UNIQUE.",
    ),
    _declare_without_effect(
        "bytea_output", "text", "hex",
        "PostgreSQL's text format of bytea values. The format is always hex.",
    ),
    _declare(
        "client_min_messages", "text", "notice",
        "The lowest level of messages that are sent to a PostgreSQL client.",
    ),
    _declare_without_effect(
        "default_table_access_method", "text", "heap",
        "PostgreSQL's storage method for new tables.",
    ),
    _declare(
        DEFAULT_ISOLATION, "text", "read uncommitted",
        "The isolation level of new transactions. With transactions on, the default is read committed.",
    ),
    _declare_without_effect(
        "escape_string_warning", "text", "on",
        "PostgreSQL's warning about backslashes in ordinary strings.",
    ),
    _declare_without_effect(
        "extra_float_digits", "text", "1",
        "PostgreSQL's number of extra digits in the text of floats.",
    ),
    _declare(
        IDLE_BLOCK_TIMEOUT, "text", "0",
        "How long a session with transactions may be idle within a block before it is ended. 0 means no limit.",
    ),
    _declare_without_effect(
        IS_SUPERUSER, "text", "on",
        "Shows whether the current user is the superuser. Setting it grants nothing.",
    ),
    _declare_without_effect(
        "jit", "text", "off",
        "PostgreSQL's switch for just-in-time compilation.",
    ),
    _declare_without_effect(
        "lc_collate", "text", "C",
        "PostgreSQL's locale for sorting text.",
    ),
    _declare_without_effect(
        "lc_ctype", "text", "C",
        "PostgreSQL's locale for classifying characters.",
    ),
    _declare_without_effect(
        "lc_messages", "text", "C",
        "PostgreSQL's language of messages.",
    ),
    _declare(
        LOCK_TIMEOUT, "text", "0",
        "How long a statement waits for a lock before it fails. 0 means no limit.",
    ),
    _declare_without_effect(
        "row_security", "text", "on",
        "PostgreSQL's switch for row-level security.",
    ),
    _declare(
        ISOLATION, "text", "read uncommitted",
        "The isolation level of the current transaction. Above read committed, a transaction may only read.",
    ),
)  # fmt: skip
SILENT_SETTINGS: Final[dict[str, Setting]] = {definition.name: definition for definition in _SILENT}
DEFINITIONS: Final[dict[str, Setting]] = {definition.name: definition for definition in SETTINGS}
#: The unlisted settings that a user can have only for the SQL that they write, and not for the server's statements.
USER_SQL_SETTINGS: Final = frozenset(setting.name for setting in _SILENT if not setting.is_read_only) - {
    COMPATIBILITY,
    DUMP_MODE,
    TIME_ZONE,
}

assert DEFINITIONS["max_identifier_length"].default == str(IDENTIFIER_BYTES_MAX)
