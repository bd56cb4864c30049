"""Defines every limit of the system, with its unit in its name.

Every queue, buffer, batch, retry loop and recursion must have a limit here. Settings that an operator can change are in
``config``. A number here is either fixed or the default of such a setting, in which case its comment names the setting.
"""

from __future__ import annotations

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB
GIB: Final = 1024 * MIB

# --- statements ------------------------------------------------------------------------------------------------------
#: Setting ``statement_max_length``; CrateDB's default.
STATEMENT_CHARS_MAX: Final = 262_144
#: An INSERT … VALUES may be this long while ``statement_max_length`` has its default. Its rows are read without a
#: syntax tree.
INSERT_CHARS_MAX: Final = 20 * 2**20
#: The values of a long INSERT that are scanned or converted by one call, during which no other thread runs.
INSERT_CHUNK_VALUES: Final = 4_000
#: The memory that it takes to write one value and one row of a long INSERT, apart from the characters.
INSERT_VALUE_BYTES: Final = 32
INSERT_ROW_BYTES: Final = 200
#: Nesting of expressions, subqueries and parentheses. Python's own stack is 1,000 frames deep; each level of nesting
#: costs up to six of them in the parser.
STATEMENT_NESTING_MAX: Final = 128
#: Characters of a number in a statement; Python reads 4,300 digits at most, and doubles end at 1e308.
NUMBER_CHARS_MAX: Final = 1_000
#: Fewer values than this are cast one by one, which is as fast as calling an array kernel.
CAST_COLUMN_VALUES_MIN: Final = 48
#: Expansions of WITH queries and views in one statement. Each can refer to others twice, so the count can grow
#: exponentially.
QUERY_EXPANSIONS_MAX: Final = 500
#: The step budget for compiling a statement (``cratepy.resources.work_budget``): a base, an allowance for each
#: character of the statement and its views, and a maximum. A step takes about three microseconds.
COMPILE_BASE_STEPS: Final = 300_000
COMPILE_STEPS_PER_CHAR: Final = 100
COMPILE_STEPS_MAX: Final = 10_000_000
#: What a step counts against INLINE_WORK_NS. It is less than its time, because a compilation is rarely repeated.
COMPILE_STEP_NS: Final = 1_000
#: Statements that a node compiles on worker threads at the same time. Further statements wait.
COMPILE_THREADS_MAX: Final = 8
#: The nodes that the analyzer or the optimizer may add to an expression by copying subexpressions.
COPIED_NODES_MAX: Final = 256
#: An operand of at most this many nodes is copied however often it is needed, as in a CASE with many branches.
SMALL_OPERAND_NODES_MAX: Final = 8
#: How many times the engine's SQL may repeat a large subexpression.
RENDERED_COPIES_MAX: Final = 4
#: Nesting of the engine's SQL. A parenthesis and a CASE count as one level, and a subquery as two.
RENDERED_NESTING_MAX: Final = 500
#: The operators that a fragment may have after its correlated subqueries become joins, each of which repeats its input:
#: a base plus an allowance for each original operator.
DECORRELATED_OPERATORS_BASE: Final = 600
DECORRELATED_OPERATORS_FACTOR: Final = 10
#: The grouping sets of one GROUP BY, as in PostgreSQL.
GROUPING_SETS_MAX: Final = 4_096
#: The values in the index of an ASOF join. Arrow's string views address less than 2 GiB of one buffer.
ASOF_INDEX_BYTES_MAX: Final = 2**31 - 1
#: The length to which a piece of a statement may grow when it is translated from another dialect: a base plus an
#: allowance for each character of the statement.
TRANSLATED_CHARS_BASE: Final = 8_192
TRANSLATED_CHARS_FACTOR: Final = 16
#: The syntax nodes that sqlglot's parser may build for each token, including those it discards when it backtracks.
DIALECT_NODES_PER_TOKEN_MAX: Final = 100
#: Brackets after the names of types, as in ``struct(struct(…))``, that may be nested in another dialect.
DIALECT_TYPE_NESTING_MAX: Final = 8
#: The nodes of an expression whose operands are copied for a node of an earlier version.
UNBOUND_NODES_MAX: Final = 10_000
#: The keys, at all levels, that an object constructor may take over from the types of its values.
CONSTRUCTED_OBJECT_KEYS_MAX: Final = 5_000
#: The optimizer does not merge expressions if the result would be nested deeper than this.
MERGED_EXPRESSION_DEPTH_MAX: Final = 32
#: Parameters of one statement: the PostgreSQL wire format counts them in 16 bits.
PARAMETERS_MAX: Final = 65_535
#: The recently used entries that a full cache passes over to make room for one, which bounds the time that it takes.
CACHE_SECOND_CHANCES_MAX: Final = 256
#: The details of a plan are dropped when this many sweeps in a row find them unused, which takes ten minutes.
CACHE_IDLE_SWEEPS_MAX: Final = 30
#: The versions of the catalog whose lookup tables are cached. Nearly all statements use the newest.
CATALOGS_CACHED_MAX: Final = 2
#: Statements in a node's plan cache.
PLAN_CACHE_ENTRIES_MAX: Final = 1_024
#: A plan counts as one more entry for this many partitions and shard marks, which it keeps even once it is outdated.
PLAN_CACHE_RECORDS_PER_ENTRY: Final = 512
#: The number of stored definitions whose printed text is cached.
PRINTED_DEFINITIONS_MAX: Final = 4096
#: Longer statements, such as bulk VALUES lists, are not kept in the plan cache.
PLAN_CACHE_TEXT_CHARS_MAX: Final = 16_384
#: The time zones that stay loaded, at up to 30 KiB each, and the longest name or POSIX rule of one.
TIME_ZONES_CACHED_MAX: Final = 1_024
TIME_ZONE_NAME_CHARS_MAX: Final = 255
#: The longest template of ``to_char`` and ``to_timestamp``.
TEMPLATE_CHARS_MAX: Final = 2_048
#: The length of a date or time in a notation other than ISO 8601, which several regular expressions search.
WRITTEN_TIME_CHARS_MAX: Final = 128
#: The digits after the point up to which a computed numeric is filled with zeros when it is written.
DISPLAY_SCALE_MAX: Final = 1000
#: The digits after the point by which a RANGE frame with an offset compares numerics that have no precision.
RANGE_KEY_SCALE: Final = 18
#: The parsed templates of ``to_char`` and ``to_timestamp`` that are kept.
TEMPLATES_CACHED_MAX: Final = 64
#: A longer pattern of ``to_char`` or ``date_format`` is applied row by row, where the sizes of results are checked.
PATTERN_KERNEL_PARTS_MAX: Final = 128
PATTERN_KERNEL_CHARS_MAX: Final = 512
#: A regular expression that is a choice of at most this many strings selects rows like an IN list.
PATTERN_VALUES_MAX: Final = 2_048
#: A longer query does not share its plan with queries that have other literals.
PLAN_TEMPLATE_CHARS_MAX: Final = 16_384
#: A plan with more nodes is not shared with queries that have other literals.
PLAN_TEMPLATE_NODES_MAX: Final = 4_096
#: The literals of a longer INSERT are converted column by column, which is then faster than a template.
INSERT_TEMPLATE_CHARS_MAX: Final = 2_048
#: After this many attempts to make a plan template have failed, queries of that shape are just compiled.
PLAN_TEMPLATE_FAILURES_MAX: Final = 4
#: Columns of a table; CrateDB's ``mapping.total_fields.limit``.
TABLE_COLUMNS_MAX: Final = 1_000
#: The columns of a declared sort key.
SORT_KEY_COLUMNS_MAX: Final = 16
#: Shards of a table; CrateDB's limit.
TABLE_SHARDS_MAX: Final = 1_024
#: The replicas of one shard. The cluster state lists each of them, even if no node is left for it.
SHARD_REPLICAS_MAX: Final = 10_000
#: Bytes of ``schema.table`` and of a column name.
IDENTIFIER_BYTES_MAX: Final = 255
#: How many names an unknown name is compared with, at about 20 µs each, and how many similar ones an error suggests.
SIMILAR_NAMES_MAX: Final = 50
SUGGESTED_NAMES_MAX: Final = 5
#: How often the step of a recursive query is analyzed with wider types. One column can widen another each time.
RECURSION_WIDENINGS_MAX: Final = 32
#: Optimizer rules are applied until nothing changes, or for this many passes.
OPTIMIZER_PASSES_MAX: Final = 10
#: Key combinations up to which a WHERE clause on the primary key becomes key lookups instead of a scan.
PRIMARY_KEY_GETS_MAX: Final = 10_000
#: The integer or decimal keys that a read by key tries for one double, which is enough for every bigint.
ROUNDED_KEYS_MAX: Final = 2_048
#: The keys that all the doubles of one read by key may stand for in that way.
ROUNDED_KEYS_PER_READ_MAX: Final = 100_000
#: Keys that are read on the event loop, at some 5 µs each; more are read on a worker thread.
GET_INLINE_KEYS: Final = 128
#: The estimated work, in nanoseconds, that one attempt may do on the event loop (``cratepy.resources.work_budget``).
INLINE_WORK_NS: Final = 4_000_000
#: The estimated work that a lookup by key may do on the event loop. One request can make many of them.
INLINE_LOOKUP_WORK_NS: Final = 512 * KIB
#: After this much work of fragments, the event loop serves its other tasks and sockets before the next fragment.
INLINE_TURN_WORK_NS: Final = 8_000_000
#: How often the executions that a plan stays on threads may double, while its attempts on the event loop keep failing.
INLINE_BACKOFF_DOUBLINGS_MAX: Final = 4
#: The turns of the event loop that a short fragment waits for, before it takes a worker thread instead.
INLINE_TURNS_AWAITED_MAX: Final = 16
#: The searches whose number of hits is kept for each searcher of a shard. A long query counts as several.
TEXT_HIT_COUNTS_MAX: Final = 64
#: The sets of applied conditions for which a bound program keeps its remaining operators.
PROGRAM_VARIANTS_MAX: Final = 8

#: Pairs of edges that may cross in one comparison of shapes: about a second, and far more than two countries need.
SHAPE_CHECKS_MAX: Final = 300_000

# --- results of pure functions that a process keeps -------------------------------------------------------------------

#: The CSV delimiters for which patterns and lookup tables are kept.
CSV_DELIMITERS_CACHED_MAX: Final = 8
#: The array types of foreign tables whose decoders are kept.
FOREIGN_ARRAY_DECODERS_CACHED_MAX: Final = 256
#: The text analyzers that stay built.
ANALYZERS_CACHED_MAX: Final = 256
#: The words whose filtered form each token filter remembers.
FILTERED_WORDS_CACHED_MAX: Final = 16_384
#: The combinations of options of MATCH that stay validated.
MATCH_OPTIONS_CACHED_MAX: Final = 1_024
#: The combinations of a function and argument types whose row function is kept.
ROW_FUNCTIONS_CACHED_MAX: Final = 4_096
#: The combinations of a function and argument types whose chosen overload is kept.
OVERLOADS_CACHED_MAX: Final = 4_096
#: The constant shapes that stay parsed for the kernel of ``within``.
SHAPES_CACHED_MAX: Final = 16
#: The parsed lists of display scales for each row function. One call has the same list in every row.
DISPLAY_SCALES_CACHED_MAX: Final = 1
#: The regular expressions whose translation for RE2 is kept.
RE2_PATTERNS_CACHED_MAX: Final = 256
#: The short replacement strings of ``regexp_replace`` that stay parsed.
REPLACEMENTS_CACHED_MAX: Final = 512
#: The stored expressions, such as defaults and checks, whose syntax trees are kept.
STORED_EXPRESSIONS_CACHED_MAX: Final = 4_096
#: The widths of rows in VALUES whose patterns stay compiled.
ROW_PATTERNS_CACHED_MAX: Final = 256
#: The patterns for long lists of VALUES that stay compiled.
LONG_VALUES_PATTERNS_CACHED_MAX: Final = 64
#: The types whose function for reading the text of a parameter is kept.
PARAMETER_READERS_CACHED_MAX: Final = 256
#: The types for which casts remember whether their values have another form inside an object.
KEY_TYPES_CACHED_MAX: Final = 1024
#: The exponents of sortable numerics whose headers are kept, for encoding and again for decoding.
NUMERIC_HEADERS_CACHED_MAX: Final = 512

# --- client connections ----------------------------------------------------------------------------------------------
#: Setting ``http.max_content_length``; CrateDB's default. Bytes after decompression count, too.
HTTP_BODY_BYTES_MAX: Final = 100 * MIB
HTTP_HEADER_BYTES_MAX: Final = 16 * KIB
#: The parameters in the URL of a GET of Prometheus' API, in which a dashboard lists all values of a variable.
HTTP_LONG_QUERY_BYTES_MAX: Final = 256 * KIB
#: The calls that one HTTP/2 connection may have at once.
HTTP2_STREAMS_MAX: Final = 32
#: The memory that a call is counted with, beside its request.
HTTP2_STREAM_BYTES: Final = 8 * KIB
#: The closed streams that a connection remembers, and the different settings that its client may send.
HTTP2_CLOSED_STREAMS_MAX: Final = 128
HTTP2_SETTINGS_MAX: Final = 64
#: The credit of an HTTP/2 client, of which each frame takes 1, and what a second and an authenticated call add to it.
HTTP2_CREDIT_MAX: Final = 4_000
HTTP2_CREDIT_PER_S: Final = 100
HTTP2_CREDIT_PER_REQUEST: Final = 80
#: This many bytes of a body add 1 to the credit, and as many bytes of any other frame take 1.
HTTP2_CREDIT_BYTES: Final = 256
#: The error message of a gRPC call. Clients refuse more than 8 KiB of headers, and escaping triples a byte.
GRPC_STATUS_BYTES_MAX: Final = KIB
#: The gzip members in one compressed body, and the bytes that are decompressed in one step.
HTTP_GZIP_MEMBERS_MAX: Final = 10_000
HTTP_INFLATE_STEP_BYTES: Final = 4 * KIB
#: Bodies of requests up to this size are parsed on the event loop, in about half a millisecond; bigger ones on a worker
#: thread.
HTTP_INLINE_BODY_BYTES: Final = 64 * KIB
#: The largest body of a request that may be started in the socket's read callback.
HTTP_CALLBACK_BODY_BYTES: Final = 16_384
#: From this size on, the objects of a bulk request are left as JSON texts until a statement needs their values.
HTTP_OBJECT_TEXTS_BYTES_MIN: Final = 8 * KIB
#: The beginning of a large bulk request in which its first row must end; and the row shapes whose decoders are kept.
HTTP_FIRST_ROW_BYTES_MAX: Final = 16 * KIB
HTTP_ROW_DECODERS_MAX: Final = 64
#: A PostgreSQL message before authentication, as in CrateDB.
PG_STARTUP_BYTES_MAX: Final = 10_000
#: The largest PostgreSQL message after authentication.
PG_MESSAGE_BYTES_MAX: Final = 256 * MIB
#: A message that is larger than the node's memory divided by this is refused, because decoding copies it twice.
PG_MESSAGE_MEMORY_FRACTION: Final = 3
#: The characters of its last statement that a session keeps for ``sys.sessions`` and ``pg_stat_activity``.
LAST_STATEMENT_CHARS_MAX: Final = 16_384
#: The named statements of one session.
PG_STATEMENTS_MAX: Final = 4_096
#: The portals of one session.
PG_PORTALS_MAX: Final = 4_096
#: Bind/Execute pairs of one statement that are combined into one bulk write before a Sync.
PG_BATCH_EXECUTES_MAX: Final = 10_000
#: The bytes that COPY FROM STDIN reads at once.
COPY_STREAM_BYTES: Final = MIB
#: The rows that COPY FROM STDIN writes at once.
COPY_STREAM_ROWS: Final = 10_000
#: The longest row of COPY FROM STDIN.
COPY_STREAM_ROW_BYTES_MAX: Final = 64 * MIB
#: How long a query waits for the refresh that makes the session's own writes visible.
SHOW_WRITES_WAIT_S: Final = 5.0
#: Tables for which a session tracks its own writes. Other tables are refreshed within a second anyway.
SESSION_WRITTEN_TABLES_MAX: Final = 256
#: Settings one session keeps, known and unknown ones.
SESSION_SETTINGS_MAX: Final = 512
#: The saved state of a session, which travels in an HTTP header. Proxies often allow 4 KiB for all headers of a reply.
SAVED_SESSION_CHARS_MAX: Final = 3 * KIB
#: Stored values of table settings, and of cluster settings, whose parsed form is cached.
PARSED_SETTINGS_MAX: Final = 1_024
#: The characters of a setting's value that a new PostgreSQL session is told. libpq gives up at 30,000 bytes.
REPORTED_SETTING_CHARS_MAX: Final = 7_000
#: Setting ``statement_timeout``: the largest value.
STATEMENT_TIMEOUT_MS_MAX: Final = 2**31 - 1
#: The open cursors of one session.
CURSORS_MAX: Final = 256
#: The rows that a scrollable cursor may hold.
CURSOR_ROWS_MAX: Final = 1_000_000
#: A longer statement is compiled on a worker thread, because it would block the event loop for over a millisecond.
COMPILE_INLINE_CHARS_MAX: Final = 1_024
#: The first and the longest delay between retries of a failing ``accept``. The very first retry is immediate.
ACCEPT_RETRY_FIRST_S: Final = 0.001
ACCEPT_RETRY_MAX_S: Final = 0.5
#: The interval at which a repeated ``accept`` error is logged.
ACCEPT_ERROR_TOLD_S: Final = 60.0
#: File descriptors that are reserved for translogs, segments and node connections; at most a quarter of the limit.
DESCRIPTORS_KEPT: Final = 64
#: How long the server keeps reading after it rejects a request, so that a client that is still sending sees the reply.
CONNECTION_LINGER_S: Final = 1.0
#: How long the server goes on discarding a refused body that keeps arriving.
REFUSED_BODY_LINGER_S: Final = 60.0
#: How long closing a connection may take to cancel the client's running work.
CONNECTION_CLOSE_TIMEOUT_S: Final = 5.0
#: The node's memory is divided by these for the requests that it has received or is receiving, and for unsent replies.
REQUESTS_MEMORY_FRACTION: Final = 8
REPLIES_MEMORY_FRACTION: Final = 12
#: Replies may exceed their share while the process uses less than this share of the node's memory.
REPLIES_SPARE_MEMORY_SHARE: Final = 0.45
#: The node's memory is divided by this for the cursors, suspended portals and prepared statements of all sessions.
SESSIONS_MEMORY_FRACTION: Final = 8
#: A cursor or portal up to this size is never refused for lack of memory, nor are a session's prepared statements.
SESSION_SMALL_BYTES: Final = MIB
#: A prepared statement and its plan count as this many times its text.
PREPARED_TEXT_COPIES: Final = 2
#: The rows of a result whose sizes are averaged to estimate its memory.
RESULT_SAMPLE_ROWS: Final = 16
#: A request up to this size is part of the fixed cost of a connection, and is not counted.
UNCOUNTED_REQUEST_BYTES: Final = 16 * KIB
#: A body of unknown size reserves this many times what it has so far, whenever it outgrows its reservation.
UNKNOWN_SIZE_FACTOR: Final = 8
#: A large body of ``/_sql`` reserves this many times its size while it is parsed and its statement runs.
SQL_BODY_MEMORY_FACTOR: Final = 24
#: A request or reply up to this size never waits for memory.
SMALL_TRANSFER_BYTES: Final = 64 * KIB
#: How long a larger one waits before it is refused.
CLIENT_MEMORY_WAIT_S: Final = 20.0
#: A client is slow once it is CLIENT_BEHIND_S behind the pace that would move all it holds in CLIENT_TRANSFER_S.
CLIENT_TRANSFER_S: Final = 30.0
CLIENT_BEHIND_S: Final = 3.0
#: How often slow clients are looked for while memory is short.
CLIENT_PACE_CHECK_S: Final = 0.25
#: The values and bytes of a batch that is encoded on the event loop, in about 2 ms. A value that Python has to format
#: counts ENCODE_BY_VALUE_COST times more. Larger batches go to a worker thread, in slices of ENCODE_SLICE_ROWS.
ENCODE_INLINE_VALUES: Final = 12_288
ENCODE_INLINE_BYTES: Final = 512 * KIB
ENCODE_BY_VALUE_COST: Final = 16
ENCODE_SLICE_ROWS: Final = 8_192
#: The bytes of the values of a slice. Its encoded form waits in memory until the client has read it.
ENCODE_SLICE_BYTES: Final = 2 * MIB
#: The slices of a result that is sent as Arrow. Encoding fewer rows would cost less than the change of threads.
ENCODE_ARROW_ROWS: Final = 32_768
#: Parameter bytes of the Bind/Execute pairs that are combined into one bulk write.
PG_BATCH_BYTES_MAX: Final = 16 * MIB
#: How long a client may take to finish its start-up; CrateDB's ``auth.timeout``.
PG_STARTUP_TIMEOUT_S: Final = 30.0
#: Statements of one simple query.
PG_QUERY_STATEMENTS_MAX: Final = 10_000
#: A larger result is streamed in chunks. Up to this size an error can still set the HTTP status.
HTTP_STREAM_BYTES: Final = MIB
#: The Accept headers whose result format is remembered.
HTTP_ACCEPT_HEADERS_MAX: Final = 32
#: The warnings in a response header. Proxies refuse large headers, and an escaped character takes up to 12 bytes.
HTTP_WARNINGS_CHARS_MAX: Final = 300
#: Requests or messages that are handled on one connection before other connections get a turn.
CONNECTION_TURN_MAX: Final = 16
#: Client connections of a node, per protocol.
CONNECTIONS_MAX: Final = 4_096
#: Extra connections reserved for clients on the node's own machine, and the most connections of one user.
CONNECTIONS_KEPT: Final = 8
#: How long an HTTP client beyond the connection limit has to show that it only checks the node's liveness.
LIVENESS_REQUEST_S: Final = 0.25
#: The sessions that one user may have on a node.
CONNECTIONS_PER_USER_MAX: Final = 3_072
#: Unauthenticated client connections, per protocol. Beyond the smaller number, they must leave as many places free.
STRANGERS_MAX: Final = 3_072
STRANGERS_KEPT: Final = 512
#: A larger result row is refused, because it is in memory several times while it is sent to the client.
RESULT_ROW_BYTES_MAX: Final = 512 * MIB
#: Result bytes encoded before a write to the client's socket.
RESULT_CHUNK_BYTES: Final = 64 * KIB

# --- rules and alerts ------------------------------------------------------------------------------------------------
#: The rules and the receivers of a schema. They are in the cluster state.
SCHEMA_RULES_MAX: Final = 5_000
SCHEMA_RECEIVERS_MAX: Final = 16
#: The rules and the encoded size of a group. They are in the cluster state.
GROUP_RULES_MAX: Final = 1_000
RULE_GROUP_BYTES_MAX: Final = 1 * MIB
#: The schemas or receivers that one option lists.
RULE_OPTION_NAMES_MAX: Final = 32
RULE_INTERVAL_MS_MIN: Final = 1_000
RULE_DURATION_MS_MAX: Final = 366 * 86_400_000
#: The alerts of an alerting rule, the series of a recording rule, and the size of either's result.
RULE_ALERTS_MAX: Final = 5_000
RULE_SERIES_MAX: Final = 100_000
RULE_RESULT_BYTES_MAX: Final = 32 * MIB
#: The active alerts of a group, and likewise its resolved ones. Every node has them in memory.
GROUP_ALERT_BYTES_MAX: Final = 4 * MIB
#: The history of a group's alerts. Every node has it in memory.
GROUP_HISTORY_BYTES_MAX: Final = 128 * KIB
#: A group that has read more tables shows its alerts only to users who may read all that its owner may.
GROUP_TABLES_MAX: Final = 256
#: The groups of one owner that a node evaluates at once.
OWNER_EVALUATIONS_MAX: Final = 4
#: The groups whose state a node fetches from the others at once.
RULE_TAKEOVERS_MAX: Final = 16
#: The plans in the cache that a node has for rules.
RULE_PLANS_MAX: Final = 8_192
#: The rows of a rule that are converted on the event loop, and the series in one write.
RULE_INLINE_ROWS: Final = 128
RULE_WRITE_SERIES_MAX: Final = 10_000
#: The queries in the templates of one rule, and how deeply they may depend on each other.
RULE_TEMPLATE_QUERIES_MAX: Final = 256
RULE_TEMPLATE_ROUNDS_MAX: Final = 8
#: The time that the query of a rule may take.
RULE_QUERY_TIMEOUT_S: Final = 120
#: The time for writing a group's series.
RULE_WRITE_TIMEOUT_S: Final = 15.0
#: A rule whose result is this late has seen an outage.
RULE_GAP_MS: Final = 60_000
#: After an outage, agents get this long to catch up before alerts end.
RULE_HOLD_MS: Final = 60_000
#: The failures in a row after which a rule shows in sys.checks.
RULE_FAILURES_REPORTED: Final = 2
#: The failures in a row after which its receivers get an alert.
RULE_FAILURES_ALERTED: Final = 3
#: How long a rule over metrics runs behind the clock. A scrape can take ten seconds, and wait five more in a queue.
RULE_DELAY_MS: Final = 15_000
#: The time that agents get to retry after an outage of the cluster, before rules read their tables again.
RULE_RESUME_MS: Final = 20_000
#: Missed evaluations are made up for if they are at most this much older than the longest wait for a sender.
RULE_CATCH_UP_MS: Final = 5 * 60_000
#: How late a rule may still be evaluated for a time if its result depends on when it runs.
RULE_TARDY_MS: Final = 5_000
#: The series of a removed rule end after this time, unless the rule has appeared in another group.
RULE_MOVE_MS: Final = 5_000
#: The recorded metrics that are traced back from one rule, to find out which labels they have.
RULE_CHAIN_METRICS_MAX: Final = 32
#: How often a node checks that it evaluates rules, and how long it goes without a master before it reports that.
RULE_WATCHDOG_S: Final = 5.0
RULES_STOPPED_S: Final = 30.0
#: An evaluation that lasts this long is reported as stuck.
RULES_STUCK_S: Final = 300.0
#: The receipts for agents' requests that wait on a node, and the series that each names.
RECEIPTS_MAX: Final = 8_192
RECEIPT_SERIES: Final = 16
#: The length of the address in a receipt.
SENDER_ADDRESS_CHARS_MAX: Final = 64
#: How often nodes exchange their receipts.
SENDER_EXCHANGE_S: Final = 1.0
#: How often a node saves what it knows about senders.
SENDERS_SAVED_MS: Final = 10_000
#: The senders of one user, the series and connections by which one is recognized, and the requests that set its pace.
USER_SENDERS_MAX: Final = 4_096
SENDER_LINKS_MAX: Final = 384
SENDER_HISTORY: Final = 16
#: An agent becomes a sender with a sample that is at most this old.
SENDER_CURRENT_MS: Final = 60_000
#: Rules wait for a new sender once it has made this many more requests.
SENDER_REPEATS_MIN: Final = 3
#: Each of Prometheus' queues holds a sample for up to five seconds, and pauses for up to five more before a retry.
SENDER_BATCH_MS: Final = 5_000
SENDER_SETTLE_MS: Final = 10_000
#: Rules look past a sender whose samples are this old, even if it keeps sending.
SENDER_LAG_MS: Final = 30_000
#: If a sender usually pauses for longer between samples, rules do not wait for its next ones until those are overdue.
SENDER_PAUSE_MS: Final = 90_000
#: A sender that is this much later than usual raises an alert.
SENDER_SILENT_MS: Final = 60_000
#: The default of ``alerts.max_sender_wait``.
SENDER_WAIT_MS: Final = 10 * 60_000
#: A sender is missed for at most this many times as long as it has sent.
SENDER_PATIENCE_FACTOR: Final = 10
#: How long a silent sender is remembered.
SENDER_KEPT_MS_MIN: Final = 15 * 60_000
SENDER_KEPT_MS_MAX: Final = 86_400_000
#: Rules do not wait for the slowest one in so many senders of a table.
FLEET_SENDERS: Final = 20
#: The wait for another node's state of a group.
RULE_STATE_TIMEOUT_S: Final = 5.0
#: The wait for all nodes and the disk to have a new state of a group.
RULE_COMMIT_WAIT_S: Final = 1.0
#: The first and the longest wait before a takeover, a delivery or the saving of a state is tried again.
RULE_RETRY_FIRST_S: Final = 1.0
RULE_RETRY_MAX_S: Final = 15.0
#: As in Prometheus, Alertmanager gets each alert once a minute, and ends one after four that are missing.
ALERT_RESEND_S: Final = 60
ALERT_VALID_RESENDS: Final = 4
RESOLVED_ALERT_RESENT_MS: Final = 15 * 60_000
#: A node without a master stops resending after an hour, because the others may have resolved the alerts.
ALERT_RESENDS_WITHOUT_MASTER_MAX: Final = 60
#: The alerts in one request to a receiver.
ALERT_BATCH_MAX: Final = 256
#: A node's concurrent requests to one receiver.
RECEIVER_REQUESTS_MAX: Final = 2
#: The wait for each step of a request to a receiver.
RECEIVER_TIMEOUT_S: Final = 10.0

# --- transport -------------------------------------------------------------------------------------------------------
TRANSPORT_FRAME_BYTES_MAX: Final = 128 * MIB
#: A frame before the handshake is done.
TRANSPORT_HANDSHAKE_BYTES_MAX: Final = 4 * KIB
#: The time for connecting to another node, and for the handshake with it.
TRANSPORT_CONNECT_TIMEOUT_S: Final = 3.0
TRANSPORT_HANDSHAKE_TIMEOUT_S: Final = 10.0
#: Handshakes that a node starts concurrently. If many share the processors, all of them time out and restart.
TRANSPORT_HANDSHAKES_AT_ONCE: Final = 4
#: A handshake that takes longer than this lets the next one start.
TRANSPORT_HANDSHAKE_SLOT_S: Final = 1.0
#: One-way requests that wait for the first connection to a peer.
TRANSPORT_UNSENT_MAX: Final = 256
#: Unauthenticated transport connections. Above this number the oldest is closed.
TRANSPORT_STRANGERS_MAX: Final = 256
#: Requests sent to one peer and not answered yet.
TRANSPORT_IN_FLIGHT_MAX: Final = 4_096
#: Requests from one peer that are handled concurrently. Further requests wait in the socket.
TRANSPORT_HANDLERS_MAX: Final = 512
#: How long a reply waits for the replies to the other writes that arrived with its request.
TRANSPORT_REPLY_HOLD_S: Final = 0.005
#: Bytes waiting to be sent to one peer, above which senders wait.
TRANSPORT_QUEUED_BYTES_MAX: Final = 8 * MIB
#: Streams on one connection, and streams on a node that no receiver has claimed yet.
TRANSPORT_STREAMS_MAX: Final = 4_096
#: A stream that no receiver has claimed after this time is refused.
STREAM_UNCLAIMED_S: Final = 60.0
#: Keys of finished streams that are remembered, so that a late sender is refused immediately.
STREAM_TOMBSTONES_MAX: Final = 4_096
#: A connection asks its peer to confirm the streams that have ended after this many, and otherwise every few seconds.
STREAMS_PER_CONFIRMATION: Final = 256
#: Ended streams that a peer may leave unconfirmed before no more are opened to it.
UNCONFIRMED_STREAMS_MAX: Final = 16_384
#: How long after the last one was seen a node that only knows the transport key of earlier versions may still rejoin.
EARLIER_NODES_S: Final = 86_400.0
#: A connection is dropped if sent bytes stay unacknowledged for this long.
TRANSPORT_SILENCE_S: Final = 10.0
#: The first and the longest delay between attempts to reconnect to a peer.
RECONNECT_FIRST_S: Final = 0.05
RECONNECT_MAX_S: Final = 1.0
#: The default timeout of a request to a peer.
REQUEST_TIMEOUT_S: Final = 30.0
#: How long OPTIMIZE waits for a node to rewrite its shards of the tables.
OPTIMIZE_TIMEOUT_S: Final = 6 * 3600.0
#: Batches of a data stream that may be in flight before the receiver has consumed one.
STREAM_CREDITS: Final = 4
#: Rows of a batch on a data stream.
STREAM_BATCH_ROWS: Final = 8_192
#: Rows of a batch in a hash-partitioned or broadcast exchange.
EXCHANGED_BATCH_ROWS: Final = 32_768
#: Batches are joined until they have this many bytes, or are this many, before their rows are split among the nodes.
JOINED_BATCH_BYTES_MAX: Final = 4 * MIB
JOINED_BATCHES_MAX: Final = 32
#: How often the executions that a plan starts with streams may double, while its rows keep being too many for replies.
SHORT_QUERY_BACKOFF_DOUBLINGS_MAX: Final = 4

# --- jobs ------------------------------------------------------------------------------------------------------------
#: Jobs of a node; more are refused with TooManyRequests.
JOBS_MAX: Final = 4_096
#: Bytes that an exchange input keeps in memory before it spills to a file.
EXCHANGE_MEMORY_BYTES_MAX: Final = 64 * MIB
#: Memory pool of the local operators of a node, in bytes, if the machine's memory is not known.
ENGINE_MEMORY_BYTES: Final = 1_024 * MIB
#: The configurations for which idle sessions of the engine are kept. Each value of a memory limit makes new ones.
ENGINE_SESSION_KINDS_MAX: Final = 64
#: The longest result of repeat, replace or regexp_replace. CrateDB crashes with OutOfMemoryError instead.
TEXT_RESULT_CHARS_MAX: Final = 64 * MIB
#: Digits involved in a multiplication, modulo or power of numerics: about a millisecond of work.
NUMERIC_WORK_DIGITS_MAX: Final = 16_384
#: A logarithm or a fractional power uses this many digits of its argument, because its time grows with their cube.
LOGARITHM_DIGITS_MAX: Final = 160
#: The characters that are normalized in one call, whose time can grow with their square.
NORMALIZED_PIECE_CHARS: Final = 512
#: Python's ``strip`` compares each character with all that it may remove, so more of them are looked up in a set.
STRIPPED_CHARACTERS_MAX: Final = 64
#: The largest number whose factorial a numeric holds.
FACTORIAL_ARGUMENT_MAX: Final = 32_177
#: The largest result of constant folding. A larger constant stays in the plan as an expression.
FOLDED_BYTES_MAX: Final = 64 * KIB
#: Rows in a window frame when the input of a moving aggregate does not fit in memory and each frame becomes a list.
GATHERED_FRAME_ROWS_MAX: Final = 2_048
#: Bytes of strings and lists that a function may produce from one batch. Above this, the batch is split.
KERNEL_BATCH_BYTES_MAX: Final = 256 * MIB
#: On a small node the batch limit is the memory divided by this. The same applies to the constants of a statement.
KERNEL_BATCH_MEMORY_FRACTION: Final = 8
#: A kernel gets its arguments in slices that fit into the batch limit this many times.
KERNEL_ARGUMENT_COPIES: Final = 8
#: Batches of wide rows that are in flight at the same time. Together they stay within the limit for one batch.
WIDE_BATCHES_HELD: Final = 8
#: The largest value that a function or cast may produce, which is more than a request can hold.
VALUE_BYTES_MAX: Final = 128 * MIB
#: On a small node, the largest value is the memory divided by this.
VALUE_MEMORY_FRACTION: Final = 16
#: Smaller values and smaller result batches are produced without checking the node's memory.
LARGE_VALUE_BYTES: Final = 16 * KIB
LARGE_BATCH_BYTES: Final = MIB
#: A batch with wider rows counts as large however few rows it has.
WIDE_ROW_BYTES: Final = 2 * KIB
#: A large value or batch is refused if this many copies of it would take the node above this fraction of its memory.
#: Ten large ordinary queries at once fill 84 % of a 2 GiB node and must not be refused.
RESULT_COPIES: Final = 3
#: The copies that the engine makes of a constant while it plans a fragment, outside its pools.
ENGINE_CONSTANT_COPIES: Final = 9
#: The share of the node's memory that large values may reserve together.
LARGE_VALUES_MEMORY_SHARE: Final = 0.9
#: The process's memory is measured again, in about 20 µs, after this many bytes were reserved for large values.
MEMORY_MEASURE_BYTES: Final = 16 * MIB
#: Characters of lpad and rpad (CrateDB's limit), and the width or precision of a specifier of format.
PADDED_CHARS_MAX: Final = 50_000
#: array_set fills an array up to the index that it sets, but not beyond this one.
ARRAY_SET_INDEX_MAX: Final = 1_000_000
#: A join side estimated below this many rows is broadcast instead of partitioned.
BROADCAST_ROWS_MAX: Final = 50_000
#: The longest password.
PASSWORD_CHARS_MAX: Final = 1_024
#: The hash iterations of a password verifier, which take about ten milliseconds.
PASSWORD_ITERATIONS: Final = 15_000
#: Passwords that are checked concurrently. Further checks wait.
PASSWORD_CHECKS_MAX: Final = 2
#: The timeout for the TLS handshake of an HTTPS client.
TLS_HANDSHAKE_S: Final = 10.0
#: How often a query tests whether a client that had closed its side of the connection beforehand still listens.
CLOSED_CLIENT_PROBE_S: Final = 0.5
#: The longest JSON Web Token.
TOKEN_CHARS_MAX: Final = 16_384
#: The largest reply from a token issuer.
ISSUER_BYTES_MAX: Final = MIB
#: The timeout for the reply of a token issuer, and the pause before the issuer is queried again.
ISSUER_WAIT_S: Final = 5.0
ISSUER_PAUSE_S: Final = 10.0
#: The delay after a wrong password, which doubles with each failure up to the maximum, and the time after which
#: failures are forgotten.
LOGIN_DELAY_FIRST_S: Final = 0.05
LOGIN_DELAY_MAX_S: Final = 3.0
LOGIN_FAILURES_FORGOTTEN_S: Final = 600.0
#: The rejected logins that are logged per minute.
REFUSED_LOGINS_TOLD_MAX: Final = 30
#: The length to which a client's text or an error message is cut in the log.
LOG_TEXT_CHARS_MAX: Final = 300
#: Users and addresses whose login failures are remembered, and verified passwords that are cached.
LOGIN_FAILURES_MAX: Final = 10_000
PROVEN_PASSWORDS_MAX: Final = 1_000
#: The longest message from an unauthenticated client.
LOGIN_MESSAGE_BYTES_MAX: Final = 16_384
#: The tokens of one user. A login over PostgreSQL's protocol tries each of them.
TOKENS_PER_USER_MAX: Final = 1_000
#: The dropped tokens that the cluster state lists. Beyond that, no older token is restored from another cluster.
DROPPED_TOKENS_KEPT: Final = 2_000
#: The denials on dropped relations that the cluster state keeps for a restore.
DROPPED_DENIALS_KEPT: Final = 2_000
#: The warnings of one restore about what it has left out or changed.
RESTORE_WARNINGS_MAX: Final = 100
#: The length of a token's name.
TOKEN_NAME_CHARS_MAX: Final = 128
#: How long an authentication rule with a host name waits for DNS. After that the rule does not match.
RESOLVER_WAIT_S: Final = 2.0
#: Concurrent DNS lookups.
RESOLVER_LOOKUPS_MAX: Final = 8
#: A table with up to this many rows is read on the handler node if it has shard copies there. A larger one is read on
#: several nodes.
NEAR_ROWS_MAX: Final = 100_000
#: A filter with more values of the routing column reads all shards. The values are hashed on the event loop.
ROUTING_VALUES_MAX: Final = 256
#: The characters of the patterns that choose the targets whose series share a shard.
TARGET_PATTERN_CHARS_MAX: Final = 1_000
#: A grouped target is reported if it has so many series and this share of a shard's, judged by a sample of this size.
LARGE_TARGET_SERIES: Final = 5_000
LARGE_TARGET_SHARE: Final = 1 / 3
LARGE_TARGET_SAMPLE: Final = 512
#: Keys of a join's filtered side, from all nodes together, up to which they filter the other side before its exchange.
EXCHANGE_FILTER_KEYS_MAX: Final = 1_000_000
#: Sampled rows that a node keeps to find the frequent keys of a join. A fuller sample is thinned out.
SKEW_SAMPLE_ROWS_MAX: Final = 8_192
#: Frequent keys of a join that one node spreads over all nodes.
SKEWED_KEYS_MAX: Final = 256
#: Groups of an input with up to this many rows are merged on the handler node. A larger input may have many groups, so
#: every node merges some of them.
GATHERED_ROWS_MAX: Final = 2_000_000
#: Joins are reordered only if the estimated cost falls by at least this factor.
JOIN_ORDER_GAIN_MIN: Final = 1.5
#: Candidate pairs for the next join, which keeps planning time linear in the number of joins.
JOIN_CANDIDATES_MAX: Final = 100
#: Eager aggregation groups the larger side of a join first only if it has at least this many rows.
EARLY_GROUPING_ROWS_MIN: Final = 20_000
#: Eager aggregation must also reduce the rows by at least this factor.
EARLY_GROUPING_FACTOR: Final = 4
#: Finished jobs kept for a late KILL or a late stream.
JOB_TOMBSTONES_MAX: Final = 1_024
#: Attempts to route a read or a write again after stale routing.
ROUTING_RETRIES_MAX: Final = 10
#: How long a statement with stale routing waits for a newer cluster state. This is longer than it takes to detect and
#: replace an unresponsive master on a machine with a busy disk.
ROUTING_WAIT_S: Final = 10.0
#: The finished statements that ``sys.jobs_log`` keeps. This is the default of CrateDB's ``stats.jobs_log_size``.
JOBS_LOG_SIZE: Final = 10_000
#: The finished phases that ``sys.operations_log`` keeps.
OPERATIONS_LOG_MAX: Final = 10_000
#: The entries of sys.jobs_log on one node, whatever its settings are.
JOBS_LOG_MAX: Final = 100_000
#: The statements that wait for the filters of the jobs log, and their characters. Half of each is reserved for DDL.
JOBS_LOG_WAITING_MAX: Final = 100_000
JOBS_LOG_WAITING_CHARS_MAX: Final = 64 * MIB
#: The statements that are filtered in one trip to a thread, and the pause in which the next ones gather.
JOBS_LOG_BATCH_MAX: Final = 2_000
JOBS_LOG_FILTER_INTERVAL_S: Final = 0.1
#: How often the memory of expired entries is freed.
JOBS_LOG_EXPIRY_S: Final = 10.0
#: The entries of the audit log that a node holds until they are written, and their characters.
AUDIT_QUEUE_MAX: Final = 20_000
AUDIT_QUEUE_CHARS_MAX: Final = 16 * MIB
#: The queue divided by this is kept for the users who hold less than half as much, so that a flood leaves them room.
AUDIT_QUEUE_RESERVE_FRACTION: Final = 10
#: The entries of the audit log that one INSERT writes.
AUDIT_BATCH_MAX: Final = 500
#: The characters of the entries that one INSERT writes.
AUDIT_BATCH_CHARS_MAX: Final = MIB
#: The pause in which the next entries gather, the pause after a failure, and the time that one INSERT may take.
AUDIT_WRITE_INTERVAL_S: Final = 0.2
AUDIT_RETRY_S: Final = 1.0
AUDIT_WRITE_TIMEOUT_S: Final = 15.0
#: How long a node that stops tries to write its entries, before it saves them in a file.
AUDIT_FLUSH_S: Final = 2.0
#: How long the statement that switches the audit log on waits for the table.
AUDIT_TABLE_WAIT_S: Final = 5.0
#: The default of ``audit.slow_statement_threshold``.
AUDIT_SLOW_MS: Final = 10_000
#: The length of an error, and of a refused or slow statement, in the audit log.
AUDIT_TEXT_CHARS_MAX: Final = 4_000
#: The period in which repeated events are only counted, and the longer one for logins over HTTP and gRPC.
AUDIT_PERIOD_S: Final = 60.0
AUDIT_HTTP_LOGIN_PERIOD_S: Final = 600.0
#: The different events of one type and one client that get their own rows in a period.
AUDIT_KINDS_PER_CLIENT_MAX: Final = 60
#: The different events of one type that get their own rows in a period, for all clients of a node together.
AUDIT_KINDS_MAX: Final = 2_000
AUDIT_FAILED_LOGIN_KINDS_MAX: Final = 300
#: How often a node ends periods and reports its problem with the audit log.
AUDIT_WATCH_S: Final = 1.0
#: How long a node remembers the problem that another has reported.
AUDIT_PROBLEM_KEPT_S: Final = 30.0
#: sys.checks fails once writes to the audit log have failed for this long, and for this long after a loss.
AUDIT_STALLED_S: Final = 5.0
AUDIT_LOSS_SHOWN_MS: Final = 24 * 3_600_000
#: Total characters of the statements in sys.jobs_log. A node that receives long INSERTs keeps fewer entries.
JOBS_LOG_CHARS_MAX: Final = 32 * MIB
#: Threads of a node for files: opening, refreshing and flushing shards, spilling.
FILE_THREADS_MAX: Final = 4
#: Threads that open shards: they wait for syncs of the disk most of the time.
SHARD_OPENERS_MAX: Final = 8
#: A result of more bytes, whose rows have at least this many, is read and produced in batches of about this size.
WIDE_RESULT_BYTES: Final = 8 * MIB
WIDE_RESULT_ROW_BYTES: Final = 256
RESULT_BATCH_BYTES: Final = 3 * MIB // 2
#: The engine's threads that filter or compute a result with wide rows. Each holds two batches.
WIDE_RESULT_THREADS_MAX: Final = 8
#: The scans for a wide result go back to whole blocks and the caches once they have read this many times the bytes of
#: the result so far.
WIDE_RESULT_SELECTIVITY: Final = 8
#: The batches that a query produces ahead of a slow client.
RESULT_BATCHES_AHEAD: Final = 2
#: No queue on the way to a client takes another batch after one of this size.
RESULT_BYTES_AHEAD: Final = MIB
#: A result from several nodes is buffered until it is complete or exceeds this age or size, so that the query can be
#: retried transparently if a node is lost.
RESULT_HELD_S: Final = 1.0
RESULT_HELD_ROWS: Final = 50_000
RESULT_HELD_BYTES: Final = 16 * MIB
#: How often a query that has delivered rows is run again after losing a node.
QUERY_RESUMES_MAX: Final = 3
#: The most that such a query may have delivered. Its rows are kept, in a file beyond ``RESULT_HELD_BYTES``.
RESUMABLE_ROWS_MAX: Final = 4_000_000
RESUMABLE_BYTES_MAX: Final = 512 * MIB
#: A larger batch on a data stream is split. This is far below TRANSPORT_FRAME_BYTES_MAX.
STREAM_BATCH_BYTES: Final = 8 * MIB
#: An encoded fragment takes one entry of its cache for each of this many bytes.
KEPT_FRAGMENT_BYTES: Final = 4 * KIB
#: A batch with more bytes than this is compacted for another node on a worker thread.
COMPACT_INLINE_BYTES_MAX: Final = 128 * KIB
#: Bytes that an exchange input may spill to its file.
EXCHANGE_FILE_BYTES_MAX: Final = 64 * 1024 * MIB
#: A phase that only filters, counts or computes up to this many values runs on the event loop. That is faster than
#: handing it to a thread, and a node with no other work never has to load the engine.
PHASE_VALUES_HERE_MAX: Final = 32
#: A fragment that can touch at most this many rows is run in one go on a worker thread instead of as a stream.
SMALL_FRAGMENT_ROWS_MAX: Final = 131_072
#: Up to this many rows are computed with NumPy, faster than the engine starts. Its joins return no more than that.
ARRAY_EXECUTOR_ROWS_MAX: Final = 65_536
#: The most rows that a join or a gap filling of the array executor makes on the event loop.
ARRAY_EXECUTOR_INLINE_ROWS_MAX: Final = 8_192
#: The array executor cannot be cancelled, so it computes at most this many values with NumPy.
ARRAY_EXECUTOR_VALUES_MAX: Final = 8_388_608
#: The array executor cannot be cancelled, so it computes at most this many values one by one.
ARRAY_EXECUTOR_PYTHON_VALUES_MAX: Final = 4_096
#: The strings or lists of one column that it copies or repeats. The engine accounts for larger ones.
ARRAY_EXECUTOR_BYTES_MAX: Final = 8 * MIB
#: The nodes of all expressions of a plan that the array executor compiles.
ARRAY_EXECUTOR_NODES_MAX: Final = 1_024
#: The depth of one expression, or of the operators, in a plan that the array executor compiles.
ARRAY_EXECUTOR_DEPTH_MAX: Final = 32
#: The compiled plans that the array executor keeps.
ARRAY_PROGRAMS_MAX: Final = 512

#: Segments with fewer rows have no vector index and are searched by brute force.
VECTOR_INDEX_ROWS_MIN: Final = 16_384
#: The most neighbours that knn_match finds in a shard, and that an index is asked for.
NEAREST_ROWS_MAX: Final = 10_000
#: The largest k, in rows per shard, for which ORDER BY _score LIMIT k reads the top k from the full-text index. Above
#: it all matching rows are sorted.
BEST_ROWS_MAX: Final = 10_000
#: If the first shards of a full-text search take longer than this, the rest run on one thread each. A thread costs
#: about 0.1 ms.
SEARCH_ALONE_S: Final = 0.000_5
#: A full-text search that reads at most this many index entries in all shards runs on the event loop, in about 0.3 ms.
SEARCH_INLINE_ENTRIES: Final = 16_384
#: The values that such a search may return, at 1 to 2 µs each.
SEARCH_INLINE_VALUES: Final = 256
#: When a filter is combined with MATCH, this many top-scoring rows are tested one by one before all matches are read.
BEST_FILTERED_ROWS: Final = 320
#: A filter uses an exact index only in shards with at least this many rows. Scanning a smaller shard is faster.
INDEXED_SCAN_ROWS_MIN: Final = 4_096
#: Values of an IN list that are looked up in an exact index.
INDEXED_TERMS_MAX: Final = 1_024
#: Longer values are left out of an exact index. This is tantivy's limit for a term, less a margin.
INDEXED_TERM_BYTES_MAX: Final = 65_000
#: A text index of a segment with up to this many bytes of columns is built in memory (``/dev/shm``), a bigger one on
#: disk.
TEXT_BUILD_MEMORY_BYTES_MAX: Final = 64 * MIB
#: The total estimated memory of concurrent full-text index builds in a process. Further builds wait. A build with a
#: larger estimate counts as half of this.
TEXT_BUILDS_BYTES_MAX: Final = 2 * 1024 * MIB
#: Builds over less text never wait. They belong to a refresh and need about as much memory as its buffered rows.
TEXT_BUILD_SMALL_BYTES: Final = 8 * MIB
#: The largest segment that an automatic merge produces for a table with full-text indexes, whose build keeps the text
#: in memory.
TEXT_MERGE_BYTES_MAX: Final = 512 * MIB
#: Bytes copied at once from a built text index to its segment.
TEXT_COPY_BYTES: Final = 4 * MIB
#: Open full-text index views in a process, one for each searched shard. Each costs a thread that polls a file twice a
#: second. The least recently used view is closed.
TEXT_VIEWS_MAX: Final = 256
#: Tokens in one MATCH. More are refused.
MATCH_TOKENS_MAX: Final = 1_024
#: A longer text of ``search`` is refused.
SEARCH_CHARS_MAX: Final = 2_000
#: The terms and the levels of parentheses in the text of ``search``. More are refused.
SEARCH_TERMS_MAX: Final = 100
SEARCH_DEPTH_MAX: Final = 16
#: The characters of a text that ``highlight`` looks at, and the analyzed queries that it remembers.
HIGHLIGHT_CHARS_MAX: Final = 1_000_000
HIGHLIGHT_QUERIES_MAX: Final = 16
#: The occurrences of each term of ``search`` that ``highlight`` finds in one text.
HIGHLIGHT_OCCURRENCES_MAX: Final = 1_000
#: The words that ``highlight`` compares to find one phrase in one text. It does not look for the phrase beyond them.
HIGHLIGHT_PHRASE_STEPS_MAX: Final = 5_000_000
#: The elements of a piece of a set: about the square root of the longest set, so that neither step repeats a row often.
SET_PIECE_ROWS: Final = 2_048
#: The copies of a row with up to this many columns take about as much memory as the set itself, so it is not cut.
UNCUT_SET_COLUMNS_MAX: Final = 3
#: How often the handler node of a long query polls the other nodes for their status.
QUERY_WATCH_S: Final = 1.0
#: The timeout for reporting a failure or a cancellation to another node.
JOB_MESSAGE_TIMEOUT_S: Final = 5.0
#: How long CREATE TABLE waits for its primaries before it answers anyway.
SHARDS_STARTED_WAIT_S: Final = 10.0
#: How long a read waits for shards that are being opened, which may have a long translog to replay.
SHARDS_OPENING_WAIT_S: Final = 60.0
#: The delay before a shard is opened or reported again after a transient failure.
SHARD_RETRY_S: Final = 1.0
#: A node reports opened shard copies to the master when it has no more to open or after this delay, and reports at most
#: this many in one request.
SHARD_REPORT_GATHER_S: Final = 0.02
SHARD_REPORT_COPIES_MAX: Final = 1_000
#: How long the files of a dropped table wait for statements that still read it.
TABLE_READERS_WAIT_S: Final = 60.0

# --- writes ----------------------------------------------------------------------------------------------------------
#: Rows of one write request to a shard.
WRITE_BATCH_ROWS: Final = 10_000
#: Bytes of rows in one message with the batches of several shards. A larger batch is sent alone.
WRITE_MESSAGE_BYTES: Final = 16 * MIB
#: Write requests of one statement that are in flight at the same time.
WRITE_BATCHES_IN_FLIGHT_MAX: Final = 8
#: INSERT … SELECT writes consecutive batches of at most this size together, up to this many.
WRITE_SMALL_BATCH_BYTES: Final = 16 * KIB
WRITE_SMALL_BATCHES_MAX: Final = 64
#: The bytes of new rows that an UPDATE by predicate holds in memory, and the rows in its first batch.
UPDATE_BYTES: Final = 16 * MIB
UPDATE_FIRST_ROWS: Final = 1024
#: Batches up to this many rows are written on the event loop; larger ones on a worker thread.
WRITE_INLINE_ROWS: Final = 16
#: Up to this many rows of one message from another node, which arrive complete, are written on the event loop.
WRITE_REMOTE_INLINE_ROWS: Final = 250
#: The most batches that a shard is sent with labels after it has refused references, and the most such shards.
REFERENCE_PAUSE_BATCHES_MAX: Final = 31
REFERENCE_PAUSES_MAX: Final = 1_024
#: The rows of an INSERT that is written as tuples on the event loop, at 15 to 30 µs a row.
FEW_ROWS_MAX: Final = 64
#: The values of an INSERT that is written as tuples on the event loop.
FEW_ROWS_VALUES_MAX: Final = 1_024
#: Up to this many tuples travel to other nodes one by one, which is cheaper than making a block of them.
FEW_ROWS_SENT_SINGLY_MAX: Final = 8
#: The warnings about converted values that one statement gives.
WRITE_WARNINGS_MAX: Final = 20
#: The largest batch, in bytes, that is written on the event loop.
WRITE_INLINE_BYTES: Final = 256 * KIB
#: Parameter values of a bulk request that are read on the event loop, at a µs each or less; more on a worker thread.
BULK_INLINE_VALUES: Final = 512
#: Reads of 64 kB whose Bind/Execute pairs are located together.
PG_BATCH_READS_MAX: Final = 6
#: Parameter values of pipelined Bind messages that are decoded on the event loop while the client sends more.
PG_EAGER_VALUES: Final = 4_096
#: From this many rows on, ids are sent to the shards as an Arrow array instead of as Python strings.
WRITE_ARRAY_IDS_ROWS: Final = 128
#: From this many inserted rows on, a shard checks and indexes their ids by their hashes. Fewer go into a dict.
WRITE_ARRAY_INSERTS_ROWS: Final = 640
#: The first batches of a table are spread over its shards: this many for each shard. Later ones stay together.
ID_POOL_SPREAD_BATCHES: Final = 4
#: A batch that would have to be cut into this many parts is spread over all shards instead.
ID_POOL_PARTS_MAX: Final = 16
#: A batch stays on one shard if its rows times the table's shards are at most this. The pool then has about as many
#: ids.
ID_POOL_IDS_MAX: Final = 32_768
#: The fewest ids that are generated and hashed at a time for a pool.
ID_POOL_REFILL_IDS: Final = 8_192
#: Tables with a pool of ids, of 40 bytes each.
ID_POOLS_MAX: Final = 32
#: Consecutive single rows that go to one shard. This must be a power of two.
ID_TURN_ROWS_MAX: Final = 1_024
#: Ids for the other shards are kept for their turns. The most shards, and the ids that are generated at a time.
ID_TURN_SHARDS_MAX: Final = 16
ID_TURN_REFILL_IDS: Final = 128
#: Memory for the stored texts of objects that clients send repeatedly, and the columns that have such texts.
OBJECT_CACHE_BYTES_MAX: Final = 16 * MIB
OBJECT_CACHE_COLUMNS_MAX: Final = 64
#: The largest bulk request that is written together with concurrent ones, and the largest such batch.
COMBINED_REQUEST_ROWS_MAX: Final = 2_048
COMBINED_REQUEST_BYTES_MAX: Final = 512 * KIB
COMBINED_REQUESTS_MAX: Final = 16
COMBINED_ROWS_MAX: Final = 4_096
#: How long such requests wait for the previous batch of their statement to be built.
COMBINED_WAIT_S: Final = 0.05
#: Array elements that are unnested on the event loop, at about 10 ns each. More go to a worker thread.
UNNESTED_INLINE_VALUES: Final = 8_192
#: Threads that write batches or convert files, all statements together.
WRITE_THREADS_MAX: Final = 4
#: How long a write waits for a primary that is expected, because routing is stale or the shard is being opened.
WRITE_RETRY_TIMEOUT_S: Final = 60.0
#: How long a write waits for a primary whose node is gone. CrateDB waits a minute.
WRITE_MISSING_PRIMARY_S: Final = 4.0
#: How long a remote write or key lookup waits for this node to apply the cluster state that makes its copy the primary.
PRIMARY_STARTED_WAIT_S: Final = 1.0
#: Pauses between attempts to reach a primary: the first, and the longest.
WRITE_RETRY_FIRST_S: Final = 0.02
WRITE_RETRY_MAX_S: Final = 1.0
#: The safety margin added to the age of a retried write. It is far longer than a message takes to arrive.
WRITE_REPEAT_MARGIN_S: Final = 1.0
#: Results of remote write requests that are kept to deduplicate retries.
WRITE_OPERATIONS_REMEMBERED: Final = 10_000
#: A shard copy forgets a result after this time of further writes, which is far longer than a write is retried.
WRITE_OUTCOME_KEPT_S: Final = 10 * WRITE_RETRY_TIMEOUT_S
#: The most that a pause between two writes counts toward that time.
WRITE_PAUSE_COUNTED_S: Final = 1.0
#: Rounds of an optimistic update in which no row made progress.
WRITE_CONFLICT_ROUNDS_MAX: Final = 50
#: Rounds of adding columns for new keys of dynamic objects, for one batch.
DYNAMIC_ROUNDS_MAX: Final = 10
#: How long a write waits for the write buffer to shrink, and how often it checks.
WRITE_BUFFER_WAIT_S: Final = 10.0
WRITE_BUFFER_POLL_S: Final = 0.02
#: Nesting of objects in a value; CrateDB's ``mapping.depth.limit``.
OBJECT_DEPTH_MAX: Final = 100
#: Nesting of arrays in a column. Arrow's file format allows 64 levels.
ARRAY_DEPTH_MAX: Final = 32
#: Bytes of a file that COPY FROM reads and parses at once, and parsed blocks waiting to be written.
COPY_CHUNK_BYTES: Final = 4 * MIB
COPY_CHUNKS_AHEAD: Final = 4
#: Bytes of one line of a file for COPY FROM.
COPY_LINE_BYTES_MAX: Final = 64 * MIB
#: Files of one COPY FROM.
COPY_FILES_MAX: Final = 100_000
#: ``COPY FROM``'s ``bulk_size``; CrateDB's default.
COPY_BULK_ROWS: Final = 10_000
#: Distinct error messages, and line numbers of each, in ``RETURN SUMMARY``.
COPY_SUMMARY_ERRORS_MAX: Final = 25
COPY_SUMMARY_LINES_MAX: Final = 50
#: Bytes of a text in a primary key or partition column. CrateDB has this limit for every text with an index.
KEY_TEXT_BYTES_MAX: Final = 32_766

# --- data from agents ------------------------------------------------------------------------------------------------
#: The body of a request after decompression. InfluxDB allows 25 MB. An Arrow stream may be as large as any HTTP body.
INGEST_BODY_BYTES_MAX: Final = 32 * MIB
#: The places for the requests that a node serves at once, while others wait. A small request takes one.
INGEST_REQUESTS_MAX: Final = 256
#: The bytes of a body for which it takes a place, and the factor by which a compressed body is assumed to grow.
INGEST_PLACE_BYTES: Final = 2 * KIB
INGEST_PACKED_FACTOR: Final = 4
#: This many requests fit at once, however large they are.
INGEST_LARGE_MAX: Final = 4
#: The places of a decoded request are divided by this, unless its user is in a hurry.
INGEST_DECODED_PLACES_FRACTION: Final = 2
#: If no request has ended for this long and none is being decoded, those that run keep only one place each.
INGEST_STALL_S: Final = 0.5
#: The number of senders that must give up within some seconds for the node to act on their timeout.
INGEST_DEPARTURES: Final = 8
INGEST_PATIENCE_KEPT_S: Final = 30.0
#: The part of that timeout for which a request may then wait, and the least such time.
INGEST_PATIENCE_SHARE: Final = 0.3
INGEST_PATIENCE_S_MIN: Final = 0.05
#: The part of that wait which may be predicted for a new request, so that few are deferred after they have waited.
INGEST_PREDICTED_SHARE: Final = 0.6
#: The last starts of a user's requests from which the wait of the next is predicted.
INGEST_PACE_SAMPLES: Final = 64
#: The largest ``max_rows_per_second`` and ``max_active_series``.
USER_QUOTA_MAX: Final = 1_000_000_000
#: The seconds' worth of ``max_rows_per_second`` that a user may send at once.
ROW_RATE_BURST_S: Final = 10.0
#: How long after its last row a series counts for ``max_active_series``.
SERIES_ACTIVE_S: Final = 1_200.0
#: The requests that may wait for their turn.
INGEST_WAITING_MAX: Final = 10_000
#: How long an agent's request may wait in all.
INGEST_WAIT_S: Final = 20.0
#: The node's memory is divided by these for the decoded data of requests, and for writing that.
INGEST_DECODED_MEMORY_FRACTION: Final = 3
INGEST_WORK_MEMORY_FRACTION: Final = 5
#: Large requests take turns while the process uses more than this share of the node's memory.
INGEST_FULL_MEMORY_SHARE: Final = 0.6
#: A request takes this much more from its pool than it needs, so that it does not take the pool's lock for each row.
INGEST_RESERVE_STEP_BYTES: Final = 256 * KIB
#: A request that holds more than its pool divided by this is large.
INGEST_LARGE_REQUEST_FRACTION: Final = 8
#: Stays short even if the cause will last, since OpenTelemetry's exporters drop a batch rather than wait too long.
INGEST_RETRY_AFTER_S: Final = 1
INGEST_DECODE_THREADS_MAX: Final = 2
#: A request gets a trial if a table has room for fewer columns or partitions than this, and its needs are unknown.
INGEST_TRIAL_MARGIN: Final = 32
#: The pairs of a user and a table for which a node remembers whether their writes need a trial.
INGEST_FORECAST_TABLES_MAX: Final = 4_096
#: The tables of one request.
INGEST_TABLES_MAX: Final = 1_000
#: The tables of an agent's request that are written at the same time.
INGEST_CONCURRENT_TABLES_MAX: Final = 8
#: The columns of all tables of one request.
INGEST_COLUMNS_MAX: Final = 20_000
#: Over all tables of one request: the rows times the columns, and the bytes of the rows as they are stored.
INGEST_CELLS_MAX: Final = 64_000_000
INGEST_EXPANDED_BYTES_MAX: Final = 1024 * MIB
#: The node's memory is divided by this for the lines times the tags that become columns of a declared table.
INGEST_TAG_CELLS_MEMORY_FRACTION: Final = 64
#: The rows of an agent that one statement writes.
INGEST_BLOCK_ROWS: Final = 65_536
#: The bytes that one statement writes.
INGEST_BLOCK_BYTES: Final = 16 * MIB
#: The refused rows that a reply names, and the characters of each message.
INGEST_ERRORS_MAX: Final = 20
INGEST_ERROR_CHARS_MAX: Final = 300
#: The counters of accepted and refused rows that a node keeps by table.
INGEST_COUNTERS_MAX: Final = 5_000
#: The log names a reason for refused rows again after this time, and has at most this many such lines in a minute.
INGEST_LOG_REPEAT_S: Final = 600
INGEST_LOG_LINES_PER_MINUTE: Final = 20
#: The lines of one request in line protocol.
INGEST_LINES_MAX: Final = 500_000
#: The separators of one kind in a request, each of which takes about 100 bytes.
INGEST_SEPARATORS_MAX: Final = 4_000_000
#: The batches into which the lines of one measurement are split if they disagree about the types of fields.
INGEST_TYPE_VARIANTS_MAX: Final = 16
#: The parts into which a batch for a declared table is split if its lines use one name for a tag, a field or the time.
INGEST_NAME_VARIANTS_MAX: Final = 256
#: The further statements that look for the wrong row among rows of one key that were merged together and refused.
INGEST_MERGE_RETRIES_MAX: Final = 64
#: The node's memory is divided by this for the identities of agents' series, up to a number of bytes.
INGEST_SERIES_MEMORY_FRACTION: Final = 12
INGEST_SERIES_CACHE_BYTES_MAX: Final = 512 * MIB
#: The full cache of series starts again after this many misses for each of its entries.
SERIES_CACHE_MISSES_PER_ENTRY_MAX: Final = 4
#: The encoded labels of a series whose identity is cached.
INGEST_SERIES_KEY_BYTES_MAX: Final = 8 * KIB
#: The largest body of an agent that is decoded on the event loop.
INGEST_INLINE_BODY_BYTES: Final = 16 * KIB
#: The lines, and the tags and fields, of a body that is decoded on the event loop.
INGEST_FEW_LINES_MAX: Final = 100
INGEST_FEW_VALUES_MAX: Final = 1_000
#: The tables and the columns of a body that is decoded on the event loop.
INGEST_FEW_TABLES_MAX: Final = 16
INGEST_FEW_COLUMNS_MAX: Final = 300
#: The largest body of log records whose decoder is tried on the event loop.
INGEST_INLINE_LOGS_BYTES: Final = 24 * KIB
#: The work that a decoder announces for each byte of memory that it takes.
INGEST_BUILT_BYTE_NS: Final = 4
#: The memory of a decoded request of remote write or OTLP whose few records may be written as tuples.
INGEST_TUPLES_BYTES_MAX: Final = 512 * KIB
#: The smallest OTLP request whose log records are decoded as arrays.
INGEST_COLUMNAR_LOGS_BYTES_MIN: Final = 64 * KIB
#: The smallest remote write whose series are decoded as arrays, and the bytes of it that are decoded at once.
INGEST_SERIES_ARRAYS_BYTES_MIN: Final = 8 * KIB
INGEST_SERIES_CHUNK_BYTES: Final = 2 * MIB
#: The rows and the messages of one Arrow stream.
INGEST_STREAM_ROWS_MAX: Final = 10_000_000
INGEST_STREAM_MESSAGES_MAX: Final = 10_000
#: The samples, log records, spans or data points of one request. Each takes up to a kilobyte while it is decoded.
INGEST_RECORDS_MAX: Final = 250_000
#: The ids of log records that are made and routed on the event loop, at up to 0.2 µs each.
INGEST_INLINE_IDS_MAX: Final = 8_192
#: The bytes of protobuf or JSON that are parsed at once without predicting their memory.
INGEST_PARSE_CHUNK_BYTES: Final = 64 * KIB
#: The fields of one protobuf message, such as the records of a scope or the symbols of a remote write.
INGEST_MESSAGE_FIELDS_MAX: Final = 2_000_000
#: The records of a request that are refused alone for their memory. Finding that out can take a second for each.
INGEST_OVERSIZED_RECORDS_MAX: Final = 3
#: The nesting of a log record that a shipper sends as JSON.
LOG_RECORD_DEPTH_MAX: Final = 64
#: The longest dotted name of an object that is still flattened.
LOG_FLAT_PREFIX_CHARS_MAX: Final = 128
#: The bytes of a shipper's records that are parsed and converted together, if the node has the memory.
LOG_PARSE_CHUNK_BYTES: Final = 256 * KIB
#: The beginning of a plain line in which its time and its level are looked for.
LOG_HEAD_CHARS_MAX: Final = 256
#: The length and the nesting of a body of JSON or logfmt whose fields become attributes.
LOG_BODY_CHARS_MAX: Final = 128 * KIB
LOG_BODY_DEPTH_MAX: Final = 16
#: The records of OTLP whose bodies are read together.
LOG_BODY_CHUNK_RECORDS: Final = 256
#: The parameter by which a client of Elasticsearch chooses parts of a reply.
FILTER_PATH_CHARS_MAX: Final = 512
#: How far the time in the body of a shipper's record may be ahead of its arrival, and still become the record's time.
LOG_BODY_TIME_AHEAD_S: Final = 5
#: The longest line of an action.
BULK_ACTION_BYTES_MAX: Final = 64 * KIB
#: The items of a reply to ``_bulk`` that is encoded on the event loop.
BULK_INLINE_ITEMS_MAX: Final = 10_000
#: The bytes at the start of a client's connection that are kept, to recognize a protocol that is not served.
CLIENT_FIRST_BYTES: Final = 16
#: The protobuf library does not parse messages that are nested more deeply either.
PROTOBUF_DEPTH_MAX: Final = 100
#: The chunks of a body in Snappy's framing format. A full chunk holds 64 KiB.
INGEST_SNAPPY_CHUNKS_MAX: Final = 100_000
#: The largest request of remote read, after decompression.
REMOTE_READ_REQUEST_BYTES_MAX: Final = MIB
#: The matchers of a request, each of which may take a statement.
REMOTE_READ_MATCHERS_MAX: Final = 256
#: The distinct values of a label that are tested against a regular expression.
REMOTE_READ_VALUES_MAX: Final = 200_000
#: The conditions that narrow the search for a label's values, unless it finds too many with them.
REMOTE_READ_NARROWING_MAX: Final = 8
#: The response to a remote read is one message, for which a sample takes about 100 bytes while it is built.
REMOTE_READ_SAMPLES_MAX: Final = 5_000_000
#: The series of a response and the bytes of their labels. The response is one message, which is built in memory.
REMOTE_READ_SERIES_MAX: Final = 200_000
REMOTE_READ_LABEL_BYTES_MAX: Final = 64 * MIB
#: The responses that a node builds at the same time. Further requests wait.
REMOTE_READS_MAX: Final = 4
#: The largest form in the body of a request.
PROMQL_API_FORM_BYTES_MAX: Final = MIB
#: The parameters of a request.
PROMQL_API_PARAMETERS_MAX: Final = 1_000
#: The selectors of a request for a list of labels.
PROMQL_API_SELECTORS_MAX: Final = 100
#: The steps of a range query after its first. This is Prometheus' limit.
PROMQL_API_POINTS_MAX: Final = 11_000
#: The points that Prometheus' API prints on the event loop.
PROMQL_API_INLINE_POINTS: Final = 4_000
#: The points that are printed at once on a thread.
PROMQL_API_SLICE_POINTS: Final = 50_000
#: Printing the labels of a series counts as this many points.
PROMQL_API_SERIES_POINTS: Final = 16
#: The bytes of the rows of a list that Prometheus' API converts at once.
PROMQL_API_SLICE_BYTES: Final = MIB
#: The rows of a list that are converted at once, if Python converts each of them.
PROMQL_API_SLICE_PYTHON_ROWS: Final = 512
#: The memory that every request of the API reserves for its statements and for one slice.
PROMQL_API_CALL_BYTES: Final = 2 * MIB
#: A node builds one reply of unknown size at a time for each this many bytes of its memory, but at least so many.
UNSIZED_REPLY_MEMORY_BYTES: Final = 64 * MIB
UNSIZED_REPLIES_MIN: Final = 8
#: A reply that has found no memory waits for at least its pool divided by this, and is then built again.
REBUILT_REPLY_MEMORY_FRACTION: Final = 4
#: The largest form that is parsed on the event loop.
PROMQL_API_INLINE_FORM_BYTES: Final = 4 * KIB
#: The largest reply of Prometheus' API that is compressed on the event loop.
PROMQL_API_INLINE_REPLY_BYTES: Final = 96 * KIB
#: A shorter reply is not compressed.
PROMQL_API_GZIP_BYTES_MIN: Final = KIB
#: A request's ``timeout`` beyond this is the same as none.
PROMQL_API_TIMEOUT_MS_MAX: Final = 2**31 - 1
#: The exemplars of one reply.
PROMQL_API_EXEMPLARS_MAX: Final = 100_000
#: The items in each list of ``status/tsdb``, as in Prometheus.
PROMQL_API_STATISTICS_MAX: Final = 10_000
#: ``cratepy import-prometheus`` reads windows of about so many samples, and writes them in requests of this size.
PROMETHEUS_IMPORT_READ_SAMPLES: Final = 2_000_000
PROMETHEUS_IMPORT_READ_BYTES_MAX: Final = 1024 * MIB
PROMETHEUS_IMPORT_WINDOW_MS_MAX: Final = 2 * 3_600_000
PROMETHEUS_IMPORT_WRITE_BYTES: Final = 512 * KIB
#: It sends a request so often, with pauses that double from one second.
PROMETHEUS_IMPORT_ATTEMPTS_MAX: Final = 8
PROMETHEUS_IMPORT_TIMEOUT_S: Final = 300.0
#: The rows that ``cratepy import-postgres`` copies and compares at a time.
POSTGRES_IMPORT_BATCH_ROWS: Final = 250_000
#: How often the progress of a long batch is reported.
POSTGRES_IMPORT_PROGRESS_S: Final = 10.0

# --- storage ---------------------------------------------------------------------------------------------------------
#: Bytes of rows not yet in a segment, over all shards of a node; writers wait above it.
WRITE_BUFFER_BYTES_MAX: Final = 512 * MIB
#: Setting ``translog.flush_threshold_size``; CrateDB's default.
TRANSLOG_FLUSH_BYTES: Final = 512 * MIB
#: The largest record of a translog.
TRANSLOG_RECORD_BYTES_MAX: Final = 256 * MIB
#: After the first table exists, the modules that only data processing needs are loaded once the node has been idle for
#: the first duration, and at the latest after the second. Loading them blocks everything else for a tenth of a second.
#: See the section on startup in ``docs/architecture``.
LOAD_AFTER_QUIET_S: Final = 1.0
LOAD_AFTER_TABLE_MAX_S: Final = 15.0
#: Readable client sockets that are served before the event loop handles other work.
CLIENT_EVENTS_PER_TURN: Final = 16
#: The new connections that are served in one turn of the event loop beside large writes. Those need many turns, which a
#: crowd must not make long.
NEW_CLIENTS_PER_TURN: Final = 2
#: The connections that are accepted in one turn, and those that may wait to be served.
ACCEPTS_PER_TURN: Final = 64
ACCEPTED_MAX: Final = 1_024
#: How long accepted connections that wait to be served keep their order.
ACCEPTED_IN_ORDER_S: Final = 0.1
#: After that time, the newest connections are served first, but one in so many is the oldest.
ACCEPTED_OLDEST_EVERY: Final = 4
#: Without epoll, a client whose next request is still unread is checked this often for having disconnected.
CLIENT_HANGUP_CHECK_S: Final = 0.2
#: The limits on open files that are tried if the hard limit is refused, as macOS refuses an unlimited one.
DESCRIPTOR_LIMITS_TRIED: Final = (61_440, 24_576, 10_240)
#: The interpreter's thread switch interval: how long the event loop waits for the GIL during a refresh or a large
#: write. Python's default is ten times as long. Below this value the switching itself becomes expensive.
THREAD_SWITCH_S: Final = 0.0005
#: The most rows that ``time_bucket_gapfill`` generates: its buckets times its series.
GAP_FILL_ROWS_MAX: Final = 2_000_000
#: The most buckets of the aggregate ``histogram``.
HISTOGRAM_BUCKETS_MAX: Final = 100_000
#: How long a small scan waits for one that another thread is running, before it runs beside it.
INTERPRETER_TURN_S: Final = 0.02
#: How long work keeps a compute thread before it offers that to others.
TURN_S: Final = 0.02
#: How long work waits at most after it has offered its compute thread to others.
TURN_PAUSE_S_MAX: Final = 1.0
#: A longer turn counts as this long, so that its user is not last in line for as long again.
TURN_CHARGED_S_MAX: Final = 1.0
#: The interrupted computations of a node and of one user. Each keeps its memory and a sleeping thread.
PAUSED_TURNS_MAX: Final = 128
PAUSED_TURNS_PER_USER_MAX: Final = 32
#: Beyond this share of the node's memory, a user's computations are not interrupted for more of that user's.
OVERTAKING_MEMORY_SHARE: Final = 0.5
#: The users who get a turn each in a lane of the scheduler whose places are all taken.
SPARE_TURNS: Final = 3
#: The users for whom a lane keeps counters. Beyond that, it forgets the idle ones.
SCHEDULED_USERS_MAX: Final = 20_000
#: The small fragments that run in the engine at once.
ENGINE_CALLS_MAX: Final = 40
#: The share of its time for which a thread may stand still while the event loop is working.
GIVE_WAY_SHARE: Final = 0.4
#: The turns for which the event loop is watched after a thread has last offered that.
GIVE_WAY_WATCHED_TURNS: Final = 200
#: New containers that start a garbage collection. At Python's 700, the rows of each bulk request are traversed and
#: promoted although they die with it.
GC_YOUNG_OBJECTS: Final = 10_000
#: The first and the longest delay of a thread that waits for a free file descriptor. Each delay doubles, 8 s in all.
DESCRIPTOR_WAIT_FIRST_S: Final = 0.004
DESCRIPTOR_WAIT_MAX_S: Final = 4.1
#: The limits for the space preallocated after a translog's records, which otherwise equals the translog's size.
TRANSLOG_RESERVE_BYTES_MIN: Final = 64 * KIB
TRANSLOG_RESERVE_BYTES_MAX: Final = 8 * MIB
#: Records (of less than 16 kB) that wait in memory for the sync that writes them to a translog.
TRANSLOG_GATHERED_MAX: Final = 1_024
#: The default of ``unassigned.node_left.delayed_timeout`` (CrateDB's), and how often the master checks it.
NODE_LEFT_DELAY_MS: Final = 60_000
DELAYED_COPIES_WATCH_S: Final = 0.5
#: A primary removes a replica from the in-sync set if it has not accepted an operation for this long.
REPLICA_PATIENCE_S: Final = 5.0
#: A write that is not replicated within this time fails with an unknown outcome.
CONFIRMED_TIMEOUT_S: Final = 30.0
#: How often a primary checks for writes that have waited too long for replicas.
REPLICA_WATCH_S: Final = 0.25
#: The delay before a report about a shard copy that did not reach the master is sent again.
REPLICA_REPORT_RETRY_S: Final = 0.1
#: The first and the longest delay between attempts to reach a replica.
REPLICA_RETRY_FIRST_S: Final = 0.02
REPLICA_RETRY_MAX_S: Final = 1.0
#: The average delay after which a replica is sent the global checkpoint when no new operations carry it.
REPLICA_NEWS_S: Final = 0.05
#: The same for a table of logs. Its shippers would otherwise cause a second message for nearly every request.
REPLICA_LOG_NEWS_S: Final = 0.3
#: Bytes of operations sent to a replica in one frame. A larger operation is sent alone.
REPLICA_FRAME_BYTES: Final = 1 * MIB
#: A replica writes larger frames to its translog on a worker thread; and the number of such threads.
REPLICA_INLINE_BYTES: Final = 16 * KIB
REPLICA_THREADS_MAX: Final = 4
#: How long a statement waits for the copies that ``wait_for_active_shards`` asks for.
ACTIVE_SHARDS_WAIT_S: Final = 30.0
#: How long a decommissioned node may take to move its shards away; CrateDB's ``cluster.graceful_stop.timeout``.
GRACEFUL_STOP_S: Final = 7200.0
#: The pause between two rebalancing checks on the master.
BALANCE_PAUSE_S: Final = 0.05
#: The pause after a search for shard moves is at least its duration divided by this.
BALANCE_TIME_SHARE: Final = 0.5
#: How long a relocating primary may block writes, and how long it waits for writes in flight before the handover.
HANDOVER_S: Final = 2.0
HANDOVER_DRAIN_S: Final = 0.5
#: How often the handover of a primary checks whether it can go on.
HANDOVER_POLL_S: Final = 0.002
#: How often a node checks its disk usage.
DISK_WATCH_S: Final = 2.0
#: Before a node reports a higher watermark, it waits this long for the cold caches of other processes to give their
#: space back. It waits again while the free space grows, up to this many times.
DISK_YIELD_WAIT_S: Final = 0.75
DISK_YIELD_WAITS_MAX: Final = 10
#: After a node has joined a cluster with cold partitions, it waits this long for the processes that are still starting.
DISK_YIELD_START_S: Final = 15.0
#: How often a node checks for shard copies that are no longer needed.
LEFTOVERS_WATCH_S: Final = 1.0
#: The shortest pause between two checks whether a shard has lost its primary, so that this node searches its disk.
FOUND_COPIES_WATCH_S: Final = 0.5
#: Concurrent file-based recoveries for each source node.
RECOVERIES_MAX: Final = 2
#: Files of one recovery that are sent concurrently, and the size of one file chunk.
RECOVERY_FILES_IN_FLIGHT: Final = 4
RECOVERY_PIECE_BYTES: Final = 2 * MIB
#: The rate at which a node sends recovery data (``indices.recovery.max_bytes_per_sec``), and the allowed burst in
#: seconds.
RECOVERY_BYTES_PER_S: Final = 400 * MIB
RECOVERY_BURST_S: Final = 0.1
#: How long a refresh waits for its rows to be replicated before it is deferred.
CONFIRMED_WAIT_S: Final = 5.0
#: Bytes of a shard's newest operations kept in memory for its replicas; one that is further behind reads the translogs.
LOG_FEED_BYTES_MAX: Final = 8 * MIB
#: Setting ``refresh_interval``; CrateDB's default.
REFRESH_INTERVAL_MS: Final = 1_000
#: Setting ``translog.sync_interval``; CrateDB's default.
TRANSLOG_SYNC_INTERVAL_MS: Final = 5_000
#: A shard that has had no query for this long is not refreshed until the next one; CrateDB's
#: ``index.search.idle.after``.
SEARCH_IDLE_S: Final = 30.0
#: A shard that has had no write for this long is flushed; Elasticsearch's ``indices.memory.shard_inactive_time``.
SHARD_INACTIVE_S: Final = 300.0
#: A flushed shard copy that is not used for ``SHARD_INACTIVE_S`` becomes idle and releases its files. While a node has
#: more active copies than this, the shorter time applies, and a copy that has just been opened is idle from the start.
ACTIVE_SHARDS_SOFT_MAX: Final = 500
SHARD_INACTIVE_CROWDED_S: Final = 60.0
#: A partition whose rows have become old is merged as soon as it has not been written for this long.
SHARD_INACTIVE_OLD_S: Final = 10.0
#: Rows in one block of a segment. A block is the unit of scans and of statistics.
SEGMENT_BLOCK_ROWS: Final = 65_536
#: The approximate size limit of a block. Large rows make shorter blocks, which bounds the memory of merges and scans.
SEGMENT_BLOCK_BYTES: Final = 256 * MIB
#: A block whose generated ids come from more processes than this stores them in full. An index takes one byte.
BLOCK_ID_PREFIXES_MAX: Final = 256
#: The ranges by which a block's metadata describes the prefixes of digest ids, however many those are.
BLOCK_DIGEST_RANGES_MAX: Final = 8
#: Column readers (1 to 2 kB each) that a block keeps after key lookups. Further readers go to the column cache.
BLOCK_READERS_MAX: Final = 128
#: A block with fewer objects in a column stores their texts, because chunks for their keys would cost more.
SPLIT_OBJECTS_MIN: Final = 128
#: Bytes of a shard's manifest; a bigger file is refused before it is read.
MANIFEST_BYTES_MAX: Final = 64 * MIB
#: Bytes of rows a shard may keep in its buffer, however few shards there are; above it a segment is built.
SHARD_BUFFER_BYTES_MAX: Final = 128 * MIB
#: The least buffer that a shard gets, however many shards there are.
SHARD_BUFFER_BYTES_MIN: Final = 1 * MIB
#: A refresh builds a segment if the buffer has more rows than this.
REFRESHED_BUFFER_ROWS_MAX: Final = 262_144
#: A refresh builds a segment if the buffer was first refreshed this long ago.
REFRESHED_BUFFER_AGE_S: Final = 300.0
#: Buffered lines of logs that are enough for a segment wait this long for more, which gives a bulk load large segments.
UNINDEXED_LINES_S: Final = 5.0
#: A head of series is full when it has ``RUN_ROWS_PER_SERIES`` rows for each series, within these bounds. The upper one
#: determines how long a restart takes. It is also full this long after its first refresh.
HEAD_ROWS_MIN: Final = 524_288
HEAD_ROWS_MAX: Final = 6_291_456
HEAD_AGE_S: Final = 7_200.0
#: The quota of a write buffer with a head, however few such buffers there are.
HEAD_BYTES_MAX: Final = 256 * MIB
#: A head is full at this share of its quota, so that it is written in the background before a writer has to wait.
HEAD_FULL_SHARE: Final = 0.8
#: The share of its quota that one batch may add to a head as NULLs, in columns that the rows before it lack. A batch
#: that would add more is buffered as ordinary rows.
HEAD_PADDING_SHARE: Final = 0.25
#: The rows times the columns of a block that is written from a head. This shortens those with more than 128 columns.
HEAD_BLOCK_CELLS_MAX: Final = 8_388_608
#: The size of a block of a head when each row has its own copy of its series. The head itself stores a long value that
#: many series share only once, so its quota does not cover such copies.
HEAD_BLOCK_BYTES: Final = 64 * MIB
#: The series whose last times a shard remembers from its earlier heads, at 16 bytes each.
HEAD_INHERITED_SERIES_MAX: Final = 1_048_576
#: The rows of a head that scans read as one sorted segment. A refresh sorts at most so many again.
HEAD_RANGE_ROWS_MAX: Final = 1_048_576
#: The tested columns and labels of a head whose codes the refreshes extend. Queries extend those of any further ones.
HEAD_CODED_LABELS_MAX: Final = 12
#: After this many bytes of series a translog file defines them anew, so that its reader can forget the earlier ones.
TRANSLOG_SERIES_BYTES_MAX: Final = 256 * MIB
#: Bytes of string views and filtered columns kept for scans, over all shards of a node. The cache of unpacked column
#: chunks has the same size.
COLUMN_CACHE_BYTES_MAX: Final = 512 * MIB
#: Threads that need the same column chunk of this size wait for one of them to unpack it.
SHARED_UNPACKING_BYTES_MIN: Final = 4 * MIB
#: Cached columns that point into one unpacked column chunk. With one more, the earlier ones are removed.
UNPACKED_CHUNK_SHARERS_MAX: Final = 8
#: The tantivy queries, and their costs, that are cached for one group of segments.
TEXT_QUERIES_CACHED_MAX: Final = 256
#: The Arrow schemas that a translog, a sender or a receiver of writes caches in each direction.
SCHEMAS_CACHED_MAX: Final = 64
#: A sorted run is made long enough to give each series this many rows, within the limits below.
RUN_ROWS_PER_SERIES: Final = 128
#: The rows that a merge sorts at once, and the memory in which it holds them. Sorting takes 20 more bytes for each.
RUN_ROWS_MAX: Final = 8_388_608
RUN_BYTES_MAX: Final = 256 * MIB
#: Beyond this span of time, a run grows only while it has very few rows of each series.
RUN_SPAN_MS: Final = 86_400_000
#: Runs whose time is this far behind the newest rows of their table are joined into long runs.
RUN_OLD_MS: Final = 6 * 3_600_000
#: The sorted runs that are merged at once. One block of each is in memory, within ``RUN_BYTES_MAX``.
MERGED_RUNS_MAX: Final = 64
#: The numbers, or the strings, in a page of a segment's directory of series. A page is the least that is read.
DIRECTORY_PAGE_NUMBERS: Final = 4_096
DIRECTORY_PAGE_STRINGS: Final = 512
#: A directory leaves out a column whose distinct values are larger.
DIRECTORY_VALUE_BYTES_MAX: Final = 256 * MIB
#: A directory of series leaves out an object column with more labels.
DIRECTORY_LABELS_MAX: Final = 4_096
#: A segment gets a directory if its stretches have this many rows on average, or the second number if it has labels.
DIRECTORY_ROWS_MIN: Final = 16
DIRECTORY_LABELED_ROWS_MIN: Final = 2
#: A segment with more stretches gets no directory. Building one takes 200 to 400 bytes of memory for each.
DIRECTORY_STRETCHES_MAX: Final = 2_500_000
#: A segment with fewer rows gets no filters of blocks, because reading it costs as little as probing them.
FILTER_ROWS_MIN: Final = 512
#: In a segment that no merge has written, a chunk with fewer distinct values gets no filter.
FILTER_UNMERGED_VALUES_MIN: Final = 4_096
#: The blocks that share one filter. Building it takes 12 bytes of memory for each of their values.
FILTER_BLOCKS_MAX: Final = 64
#: A filter is asked about this many values of an IN list, and one more for each so many rows that it could rule out.
#: For a longer list, comparing the rows is faster.
FILTER_PROBES_MIN: Final = 32
FILTER_ROWS_PER_PROBE: Final = 256
#: The rows that a filter of words keeps or rules out together.
WORD_FILTER_SLICE_ROWS: Final = 8_192
#: A filter of words takes no further block once it has this many entries. Building it takes 20 bytes for each.
WORD_FILTER_ENTRIES_MAX: Final = 4_000_000
#: The words of one term that are looked up in a filter of words. In a cold partition, each may cost a request.
WORD_FILTER_PROBES_MAX: Final = 4
#: The rows that a scan tests for one term of a search before it lets the statement be cancelled.
TERM_TEST_ROWS_MAX: Final = 2_000_000
#: The merge policy counts a row as at least this many bytes, however well it is compressed.
MERGE_ROW_BYTES_MIN: Final = 64
#: Neighbouring segments of like size that are merged into one.
MERGE_SEGMENTS: Final = 8
#: Live bytes and rows of a merge's result; a segment near them is rewritten only for its dead rows. Lucene: 5 GB.
MERGE_BYTES_MAX: Final = 5 * 1024 * MIB
MERGE_ROWS_MAX: Final = 16_000_000
#: Segments up to this size form the lowest merge tier: merging them costs less than keeping them. Lucene's floor size.
MERGE_FLOOR_BYTES: Final = 2 * MIB
#: Setting ``merge.scheduler.max_thread_count``: merges of one shard at a time; and merges of a node.
MERGE_THREADS_MAX: Final = 2
#: Merges of more bytes than this run one at a time on a node, so that small ones never wait for them.
MERGE_SMALL_BYTES_MAX: Final = 64 * MIB
#: Disk space that a merge must leave free in addition to its output, so that translogs and refreshes keep working. It
#: is at most the disk size divided by ``MERGE_SPARE_FRACTION``.
MERGE_SPARE_BYTES: Final = 256 * MIB
MERGE_SPARE_FRACTION: Final = 20
#: Bytes a second that big merges of a node write, together.
MERGE_BYTES_PER_S: Final = 40 * MIB
#: Queued background file writes and releases in the process. Beyond this a file is released immediately.
FILE_ERRANDS_MAX: Final = 256
#: Segments of a shard above which a refresh joins small ones itself.
SEGMENTS_MAX: Final = 64
#: How long maintenance waits after a full disk before it tries again by itself.
MAINTENANCE_RETRY_S: Final = 5.0
#: The wait after an error in building a segment. It doubles with each further error, up to the maximum.
BUILD_RETRY_FIRST_S: Final = 1.0
BUILD_RETRY_S_MAX: Final = 60.0
#: The copies that cannot build a segment, and that a node reports to the others.
BUILD_PROBLEMS_REPORTED_MAX: Final = 1_000
#: How often a node repeats that report, and how long the others keep one that is not repeated.
BUILD_PROBLEMS_REPEAT_S: Final = 2.0
BUILD_PROBLEMS_KEPT_S: Final = 15.0
#: The bytes of rows that a replica buffers after an error in building a segment, before it fails. Normally its primary
#: stops writes earlier.
STUCK_REPLICA_BYTES_MAX: Final = 512 * MIB
#: Segments with up to this many rows are built one at a time across all shards. Each build holds the GIL for a few
#: milliseconds, and the more threads compete for it, the longer the event loop waits.
SMALL_SEGMENT_ROWS: Final = 16_384
#: Deletes a copy remembers for replication; above it the older half is forgotten.
TOMBSTONES_MAX: Final = 1_000_000
#: How often key lookups check that memory-mapped files still have their size. Scans and searches always check. The
#: check costs the event loop 5 µs per file, and a shard that is being written has dozens of files.
FILE_SIZES_FRESH_S: Final = 1.0
#: How often a shard copy is scrubbed, and the delay between opening it and its first scrub.
SCRUB_INTERVAL_S: Final = 24 * 3_600.0
SCRUB_FIRST_S: Final = 600.0
#: The read rate of a node's scrubbing.
SCRUB_BYTES_PER_S: Final = 20 * MIB
#: The size of one read of a scrub.
SCRUB_CHUNK_BYTES: Final = 1 * MIB
#: If a translog fsync takes this long while others wait, another thread starts syncing; and the most such threads.
COMMIT_PATIENCE_S: Final = 0.005
COMMIT_HELPERS_MAX: Final = 3
#: After this many turns without a write, the event loop stops looking for syncs to request at the end of each.
COMMIT_IDLE_TURNS_MAX: Final = 200
#: Callers waiting for group commits of a node.
DURABILITY_WAITERS_MAX: Final = 65_536

# --- snapshots -------------------------------------------------------------------------------------------------------
#: Snapshots and restores that have ended and that the cluster state keeps for waiting clients.
SNAPSHOTS_REMEMBERED: Final = 10
#: The longest snapshot name. Together with the snapshot's id it must be a valid file name.
SNAPSHOT_NAME_BYTES_MAX: Final = 128
#: Settings ``max_snapshot_bytes_per_sec`` and ``max_restore_bytes_per_sec`` of a repository: bytes a second of one
#: node; CrateDB's default.
REPOSITORY_BYTES_PER_S: Final = 40 * MIB
#: The burst allowed before the rate limit applies, in seconds at that rate.
REPOSITORY_BURST_S: Final = 0.1
#: Threads of a node that send files to one repository or fetch them, and those for the metadata of all.
REPOSITORY_THREADS_MAX: Final = 4
#: Bytes read or fetched at a time.
REPOSITORY_PIECE_BYTES: Final = 4 * MIB
#: Parts of one multipart upload that are sent concurrently.
REPOSITORY_PARTS_IN_FLIGHT: Final = 4
#: For a request to a repository: its timeout, the connect timeout, the default of ``max_retries``, the total time for
#: retries, and the longest delay between attempts. A request that changes the repository must not arrive after its
#: claim has expired.
REPOSITORY_REQUEST_S: Final = 30.0
REPOSITORY_CONNECT_S: Final = 5.0
REPOSITORY_RETRIES: Final = 3
REPOSITORY_RETRY_S: Final = 60.0
REPOSITORY_PAUSE_S: Final = 5.0
#: Characters of a server's response that an error message quotes.
REPOSITORY_ERROR_CHARACTERS: Final = 1_000
#: Objects deleted with one request.
REPOSITORY_DELETED_AT_ONCE: Final = 1_000
#: The size of a snapshot's header and of its file list, both compressed and uncompressed.
SNAPSHOT_HEAD_BYTES_MAX: Final = 64 * MIB
SNAPSHOT_CONTENTS_BYTES_MAX: Final = 1024 * MIB
#: How often a node that writes a snapshot or cleans a repository renews its claim, and when an unrenewed claim expires.
REPOSITORY_CLAIM_RENEWED_S: Final = 15.0
REPOSITORY_CLAIM_S: Final = 180.0
#: How long a snapshot waits for a repository that is being cleaned, and how often it checks.
REPOSITORY_CLEANING_WAIT_S: Final = 600.0
REPOSITORY_CLAIM_LOOK_S: Final = 1.0
#: Shards of a snapshot that are uploaded concurrently, and the attempts for one shard across nodes.
SNAPSHOT_SHARDS_IN_FLIGHT: Final = 16
SNAPSHOT_SHARD_ATTEMPTS: Final = 5
#: How long a node may hold the master's request for the status of a shard's snapshot.
SNAPSHOT_WORD_S: Final = 10.0
#: How long a snapshot waits for a missing primary.
SNAPSHOT_PRIMARY_WAIT_S: Final = 30.0
#: How long nodes may take to say whether they can use a new repository.
REPOSITORY_VERIFY_S: Final = 60.0
#: How long a shard of a restore may have no eligible node, and how often that is checked.
RESTORE_PLACE_WAIT_S: Final = 60.0
RESTORE_LOOK_S: Final = 5.0
#: The delay between the master's attempts to publish the outcome of a snapshot or restore.
SNAPSHOT_RETRY_S: Final = 1.0
#: How long one step of a snapshot, restore or verification waits for a repository that is unavailable.
REPOSITORY_OUTAGE_S: Final = 900.0
#: The shortest and the longest pause between two attempts to reach a repository during its outage.
REPOSITORY_OUTAGE_PAUSE_MIN_S: Final = 0.5
REPOSITORY_OUTAGE_PAUSE_MAX_S: Final = 10.0
#: The shortest and the longest pause before a postponed cleanup is tried again. The master also looks for cleanups that
#: are due after the longest pause.
CLEANUP_PAUSE_MIN_S: Final = 1.0
CLEANUP_PAUSE_MAX_S: Final = 600.0
#: The claims on one repository that a node still tries to release. Older ones are left to expire.
UNRELEASED_CLAIMS_MAX: Final = 16
#: The damaged files that the result of a verification names.
VERIFICATION_FAILURES_MAX: Final = 100
#: The results that a node keeps in memory because their repositories cannot be written to.
VERIFICATIONS_REMEMBERED: Final = 1_000
#: The snapshot policies of a cluster.
SNAPSHOT_POLICIES_MAX: Final = 100
#: The length of a policy's name, which is part of its snapshots' names.
SNAPSHOT_POLICY_NAME_CHARS_MAX: Final = 64
#: The delay before a policy repeats failed work. It doubles with every further failure, up to the maximum.
SNAPSHOT_POLICY_RETRY_FIRST_MS: Final = 10_000
SNAPSHOT_POLICY_RETRY_MAX_MS: Final = 15 * 60_000
#: How long after two missed runs a policy is reported as overdue.
SNAPSHOT_POLICY_GRACE_MS: Final = 10_000
#: The length of an error message that the cluster state keeps about background work.
RECORDED_ERROR_CHARS_MAX: Final = 2_000
#: The longest time for which a policy sleeps without looking at the wall clock, which may be set meanwhile.
SNAPSHOT_POLICY_SLEEP_MAX_S: Final = 10.0
#: If a policy is due this much later than its schedule allows, a wrong clock has scheduled it, and it is due now.
SNAPSHOT_POLICY_CLOCK_SKEW_MAX_MS: Final = 2 * 3_600_000
#: How long a policy that is due waits for a cleanup that earlier snapshots have postponed.
SNAPSHOT_POLICY_CLEANUP_WAIT_S: Final = 60.0
#: The longest time between two looks at a policy's snapshots.
SNAPSHOT_POLICY_UPKEEP_MAX_MS: Final = 15 * 60_000
#: How often the master lists a repository's snapshots to keep the age of the last good one true.
REPOSITORY_SURVEY_S: Final = 60.0
#: The cold shards of which one must be in a repository of an earlier version before it gets its identity, and the pause
#: before that is tried again.
REPOSITORY_ADOPTION_SHARDS_MAX: Final = 8
REPOSITORY_ADOPTION_RETRY_S: Final = 10.0
#: A subscription that lags by more than this is reported.
SUBSCRIPTION_LAG_WARNING_MS: Final = 60_000
#: How long a failed snapshot is reported if no other follows it.
SNAPSHOT_FAILURE_WARNING_MS: Final = 24 * 3_600_000
#: The default of ``cluster.backups.warn_after``.
NO_BACKUP_WARNING_MS: Final = 2 * 24 * 3_600_000
#: How often the master looks whether the cluster has data.
DATA_AGE_LOOK_S: Final = 60.0

# --- cluster ---------------------------------------------------------------------------------------------------------
#: Dropped tables and partitions whose uuids the cluster state remembers, so that a node that was away knows which of
#: its files may go.
DROPPED_TABLES_MAX: Final = 5_000
#: Ids of recent changes in the cluster state, so that a change whose reply was lost can be retried safely.
DONE_CHANGES_MAX: Final = 1_000
#: Commands waiting at the master for the next publication.
MASTER_QUEUE_MAX: Final = 10_000
#: Commands put into one publication.
MASTER_BATCH_MAX: Final = 1_000
#: One cluster state removes the nodes of at most this many shard copies, or a single node.
REMOVED_COPIES_MAX: Final = 10_000
#: A published state or diff of at least this size is compressed.
PUBLICATION_COMPRESSED_BYTES_MIN: Final = 2 * KIB
#: How long a publication that only starts shards waits for the other shards of the same tables to be reported.
STARTED_SHARDS_GATHER_S: Final = 0.005
#: Attempts to bring back a shard copy that fails again and again; CrateDB's ``allocation.max_retries``.
ALLOCATION_RETRIES_MAX: Final = 5
#: Setting ``cluster.max_shards_per_node``.
SHARDS_PER_NODE_MAX: Final = 10_000
#: Setting ``cluster.max_partitions_per_table``: more are nearly always a mistake, such as a partition per second.
TABLE_PARTITIONS_MAX: Final = 2_000
#: Partitions for which a node caches the definition and the shard copies last chosen for reading.
PARTITION_DEFINITIONS_KEPT: Final = 20_000
#: How often a node that cannot find a master logs which peers it has and has not reached.
NO_MASTER_TOLD_S: Final = 10.0
#: The addresses listed in that log line.
NO_MASTER_TOLD_MAX: Final = 10
#: Peers that a node probes or reports at the same time, and the number of seed hosts it accepts.
DISCOVERY_PEERS_MAX: Final = 1_000
#: The nodes that every node stays connected to, and how long a node without a master waits before it doubles them.
DISCOVERY_CONTACTS: Final = 5
DISCOVERY_WIDEN_S: Final = 3.0
#: The timeout of a seed provider.
SEED_PROVIDER_TIMEOUT_S: Final = 5.0
#: The first and the longest delay before a failed external provider is retried.
SEED_RETRY_FIRST_S: Final = 1.0
SEED_RETRY_MAX_S: Final = 15.0
#: How long a response from EC2, which rate-limits requests, is cached.
SEED_EC2_FRESH_S: Final = 10.0
#: The pages of a response that are read.
SEED_EC2_PAGES_MAX: Final = 20
#: Events waiting for the coordination core of a node; more means that it is stuck.
COORDINATION_QUEUE_MAX: Final = 20_000
#: Coordination messages that are buffered from a peer while this node is still connecting to it.
COORDINATION_HELD_MAX: Final = 64
#: How long a node may serve key lookups after its last contact with the master, and a master after its last contact
#: with a majority. This is less than the three one-second checks after which an unresponsive node is removed.
LEASE_S: Final = 2.0
#: The unanswered checks and publications for each peer whose send times a lease keeps. Older replies do not renew it.
LEASE_REQUESTS_MAX: Final = 64
#: How long a key lookup waits for its node to renew an expired lease.
LEASE_WAIT_S: Final = 5.0
#: A command is refused when no master has been known for that long.
NO_MASTER_PATIENCE_S: Final = 1.0
#: A node without a master closes its connection to a peer that has not answered a ping for this long. Pings begin when
#: the lease ends, so the node knows less than five seconds after its last contact with the master that it is cut off.
SILENT_PEER_S: Final = 2.5
#: How often a node checks whether it is cut off.
ISOLATION_WATCH_S: Final = 0.25
#: How long a change whose reply was lost is retried while there is no master. After that its outcome is unknown.
LOST_ANSWER_PATIENCE_S: Final = 3.0
#: How long a stopping node tries to notify the master.
LEAVE_TIMEOUT_S: Final = 1.0
#: How long a stopping node gives idle clients to read the shutdown message.
GOODBYE_S: Final = 0.1
#: How long a node that stops lets running statements finish.
STOP_STATEMENTS_S: Final = 5.0
#: How long it then waits for its requests to repositories, which cannot be cancelled.
STOP_REPOSITORIES_S: Final = 2.0
#: How long a decommissioned node keeps running so that its reply reaches the client.
DECOMMISSION_ANSWER_S: Final = 0.2
#: How long a decommissioned node may take to leave the cluster.
NODE_STOP_TIMEOUT_S: Final = 60.0
#: The most processes of one machine, and the memory that ``--processes auto`` leaves to each.
PROCESSES_MAX: Final = 64
AUTO_PROCESS_MEMORY_BYTES: Final = 2_048 * MIB
#: The first and the longest delay before a supervisor restarts a process, and the running time that resets the delay.
PROCESS_RESTART_FIRST_S: Final = 0.1
PROCESS_RESTART_MAX_S: Final = 30.0
PROCESS_STABLE_S: Final = 30.0
#: How long a starting process keeps clients waiting until the other processes of its machine have joined.
PROCESSES_JOIN_S: Final = 15.0
#: How long the processes of a machine may take to stop before their supervisor kills them.
PROCESSES_STOP_S: Final = 50.0
#: How often an event loop shows that it runs, and how often a supervisor looks.
HEARTBEAT_INTERVAL_S: Final = 1.0
#: A process hangs after this long without a heartbeat, not counting the time in which it waited for the machine.
PROCESS_HUNG_S: Final = 15.0
#: A process hangs after this long without a heartbeat for any reason, also before and after its event loop runs.
PROCESS_SILENT_MAX_S: Final = 300.0
#: How long a hung process has to print its stacks before it is killed.
PROCESS_STACK_DUMP_S: Final = 2.0
#: How much of that time its event loop has to print its own stack, before those of all threads follow.
PROCESS_OWN_STACK_S: Final = 0.25
#: How often process 0 looks at the versions of the other nodes while new processes wait for their upgrade.
UPGRADE_POLL_S: Final = 0.2
#: How long a node of an earlier version still counts after it has left, because it may come back without an upgrade.
OLDER_NODE_ABSENCE_S: Final = 600.0
#: How long a process waits for the metrics of another process of its machine, or for the outcome of a cancel request.
SIBLING_ANSWER_S: Final = 3.0
#: How often a surplus process checks whether its shards have moved, and how often it logs that they have not.
SURPLUS_POLL_S: Final = 0.5
SURPLUS_LOG_INTERVAL_S: Final = 60.0
#: How long it may take to elect a new master after the current one is asked to step down.
STEP_DOWN_TIMEOUT_S: Final = 5.0
#: A master that has not stepped down after this time is asked again. It may have missed the request between two terms.
STEP_DOWN_PATIENCE_S: Final = 0.5
#: The state log is compacted when its changes exceed the size of its first record by this many bytes.
STATE_LOG_BYTES_MIN: Final = 1 * MIB
#: Space preallocated at the end of the state log, so that tables can still be dropped when the disk is full.
STATE_LOG_RESERVE_BYTES: Final = 1 * MIB
#: The delay between attempts to write the cluster state to a full disk.
STATE_LOG_RETRY_S: Final = 0.5
#: How long a client's DDL waits for the commit.
DDL_TIMEOUT_S: Final = 30.0
#: How long a CREATE TABLE AS that has failed tries to drop its table, and the pause while there is no master.
UNFILLED_TABLE_DROP_S: Final = 15.0
UNFILLED_TABLE_RETRY_S: Final = 0.2

#: Longer patterns are refused. Compiling takes a microsecond or more per character and cannot be interrupted.
REGEX_PATTERN_CHARS_MAX: Final = 32_768
#: Longer patterns are refused, because compiling one cannot be interrupted.
LIKE_PATTERN_CHARS_MAX: Final = MIB
#: Items of a regular expression when its counted repetitions are written out, as the compiler does: 300 bytes each.
REGEX_EXPANDED_ITEMS_MAX: Final = 100_000
#: A longer literal in a regular expression is matched in pieces, because preparing one takes cubic time.
REGEX_LITERAL_CHARS_MAX: Final = 64
#: How much of one such literal a text is searched for at once, and how much if the literal only repeats itself.
REGEX_SEARCHED_CHARS_MAX: Final = 4_096
REGEX_PERIODIC_CHARS_MAX: Final = 400
#: The estimated memory of the compiled LIKE patterns, and of the regular expressions, that are cached.
PATTERN_CACHE_BYTES_MAX: Final = 80 * MIB
#: Time one match of a regular expression may take: a quarter of a second and a microsecond per character of the text.
REGEX_S: Final = 0.25
REGEX_CHARACTER_S: Final = 0.000_001
#: A long literal may be compared at every position, so a pattern gets that microsecond once more for each so many of
#: its characters, up to this factor.
REGEX_CHARS_PER_ALLOWANCE: Final = 128
REGEX_ALLOWANCES_MAX: Final = 8
#: The tokens (and regex matches), and their total characters, that all steps of an analyzer may produce from one
#: string.
ANALYSIS_TOKENS_MAX: Final = 4_000_000
ANALYSIS_CHARACTERS_MAX: Final = 128 * MIB
#: Filters of an analyzer that CREATE ANALYZER makes, of each kind.
ANALYZER_FILTERS_MAX: Final = 64
#: The factor by which an index build extends the regex timeout that applied when the text was written.
ANALYSIS_BUILD_PATIENCE: Final = 4.0

# --- mirrors: resizes and subscriptions ------------------------------------------------------------------------------

#: Rows, deletes and bytes in one page of a shard's changes; a single row may be bigger.
CHANGE_PAGE_ROWS: Final = 65_536
CHANGE_PAGE_BYTES: Final = 4 * MIB
#: Pages that the mirrors of a node fetch and write at the same time, for resizes and for each subscription.
MIRROR_PAGES_IN_FLIGHT: Final = 4
#: How often a mirror that has caught up polls for changes.
MIRROR_POLL_S: Final = 0.25
#: The mirrors of a node poll less often if together they would exceed this rate.
MIRROR_POLLS_PER_S: Final = 100
#: The first and the longest delay after a mirror's error. A mirror retries for as long as it exists.
MIRROR_RETRY_FIRST_S: Final = 0.02
MIRROR_RETRY_MAX_S: Final = 2.0
#: How often the progress of mirrors goes into the cluster state.
MIRROR_CHECKPOINT_S: Final = 5.0
#: How long a resize may seal a table. Writes then resume for at least as long before the next attempt.
RESIZE_SEAL_S: Final = 5.0
#: How often a resize may try to seal its table.
RESIZE_SEALS_MAX: Final = 20
#: How often a change of the schema asks a node whether its earlier writes to the table have ended.
EARLIER_WRITES_POLL_S: Final = 0.02
#: How long a cancelled or failed ALTER TABLE tries to take back what it has begun.
ALTER_UNDO_S: Final = 5.0
#: The largest encoded default that ADD COLUMN records for existing rows. Every write of the table carries it, and a
#: scan repeats it for a whole block. A larger one is stored in the rows by a rewrite.
MISSING_VALUE_BYTES_MAX: Final = 2 * KIB
#: The most rows of a table whose primary key an UPDATE may change, which copies all of them.
KEY_UPDATE_TABLE_ROWS_MAX: Final = 1_000
#: Attempts of an UPDATE of a primary key. A table runs one at a time, which costs each waiting one an attempt.
KEY_UPDATE_ATTEMPTS_MAX: Final = 200
#: The largest encoded UPDATE of a primary key, with its parameters. It is part of the cluster state while it runs.
KEY_UPDATE_BYTES_MAX: Final = 1 * MIB
#: The primary terms of the new shards start this far above the old ones, so that a pair of ``_seq_no`` and
#: ``_primary_term`` never identifies two row versions.
RESIZE_TERM_GAP: Final = 1_000
#: The number of resizes after which a running statement or a reconnecting subscriber can still find its table.
FORMER_IDENTITIES_KEPT: Final = 32
#: How often a subscriber's master polls for new tables, partitions and columns.
PUBLISHER_WATCH_S: Final = 1.0
#: The time for connecting to a publisher, and for one request to it.
PUBLISHER_CONNECT_S: Final = 10.0
PUBLISHER_REQUEST_S: Final = 60.0

#: The default of ``cluster.cold.cache_size``.
COLD_CACHE_BYTES: Final = 10 * 1024 * MIB
#: The cache takes at most one part in this many of its disk.
COLD_CACHE_DISK_PARTS: Final = 10
#: How often the cache yields to the watermarks.
COLD_SWEEP_S: Final = 0.5
#: An entry counts as idle once it has been unused for this many sweeps of the cache.
COLD_IDLE_SWEEPS: Final = 20
#: The memory for ranges of cold files that the disk has no room for. It is also at most one part in this many of all.
COLD_RANGES_MEMORY_BYTES_MAX: Final = 64 * MIB
COLD_RANGES_MEMORY_PARTS: Final = 32
#: Indexes that the disk has no room for take at most one part in this many of the memory, and this many descriptors.
COLD_INDEXES_MEMORY_PARTS: Final = 8
COLD_MEMORY_FILES_MAX: Final = 256
#: The files in the cache of cold partitions. Each takes about 300 bytes of memory.
COLD_CACHE_FILES_MAX: Final = 250_000
#: A node's concurrent range requests to one repository, and the largest size of one that joins several chunks.
#: As many threads fetch the metadata of the cold shards which scans have not reached yet.
COLD_REQUESTS_MAX: Final = 32
COLD_REQUEST_BYTES_MAX: Final = 2 * MIB
#: A directory or a file of filters up to this size is fetched whole, which saves a request for each of its pages.
COLD_WHOLE_PAGES_BYTES_MAX: Final = 32 * KIB
#: Two chunks share a request if the bytes between them are at most one part in this many of their own.
COLD_GAP_PARTS: Final = 4
#: What a scan fetches ahead of the chunk that it needs. It is also at most a quarter of the cache.
COLD_READ_AHEAD_BYTES_MAX: Final = 32 * MIB
#: How often a range is requested while its bytes do not match their checksum.
COLD_READ_ATTEMPTS: Final = 3
#: A read of a cold partition fails when its repository has answered nothing for this long.
COLD_SILENCE_S: Final = 20.0
#: Once a repository has fallen silent, reads wait only this long, until it answers again.
COLD_STALLED_WAIT_S: Final = 0.5
#: The compute threads that may be added in place of those that wait for a repository.
COLD_WAITING_THREADS_MAX: Final = 64
#: The shards that a node moves at a time, the failures in a row before it reports one, and the pauses between them.
COLD_MOVES_MAX: Final = 2
COLD_MOVE_ATTEMPTS: Final = 3
COLD_MOVE_RETRY_S: Final = 0.5
COLD_MOVE_RETRY_MAX_S: Final = 30.0
#: How long DROP REPOSITORY waits for the files of dropped cold partitions to be deleted.
COLD_RELEASE_WAIT_S: Final = 10.0
#: The default of ``cluster.cold.copy_check_interval``, and the checks in a row that must find no copy of the cluster.
COLD_COPY_CHECK_MS: Final = 60_000
COLD_COPY_CHECKS: Final = 3
#: The earlier masters whose stamps a cluster still recognizes as its own.
COLD_STAMP_WRITERS_MAX: Final = 32
#: The earlier ids that a cluster remembers after it has been moved or copied. Older ones count as other clusters.
COLD_PREDECESSORS_MAX: Final = 32
#: RELEASE LOST CLUSTER leaves files that no roster names until they are this old, as a new cluster may be writing them.
COLD_UNCLAIMED_AGE_S: Final = 600.0
#: The default of ``cluster.cold.scrub_interval``, and how often a node looks for a scrub that is due.
COLD_SCRUB_MS: Final = 7 * 86_400_000
COLD_SCRUB_LOOK_S: Final = 10.0
#: The damaged files that the cluster state names for one partition. The repository has a mark for each of them.
COLD_DAMAGED_FILES_MAX: Final = 16
#: The files that wait on a node to be read again because a query has found them damaged.
COLD_SUSPECTS_MAX: Final = 256
#: The default of ``cluster.retention.interval``, and how often a node checks whether the interval has passed.
RETENTION_INTERVAL_MS: Final = 60_000
RETENTION_WATCH_S: Final = 1.0
#: It checks more often if the interval is shorter, but not more often than this.
RETENTION_WATCH_S_MIN: Final = 0.2
#: How often the master looks whether a table still has the rows that its rollups skip.
RETENTION_SEAL_CHECK_S: Final = 3.0
#: How long the master may fail to delete or look for those rows before writes to their times are refused.
RETENTION_SEAL_FAILING_S: Final = 30.0
#: How long the expired rows of a published table stay unchanged before they go, so that subscribers get the last ones.
#: A partition may be so new that they have yet to learn of it.
RETENTION_PUBLISHED_WAIT_S: Final = 1.0
RETENTION_PUBLISHED_PARTITION_WAIT_S: Final = 3.0
#: Rows expire into rollups in steps of at most this share of the retention period.
RETENTION_STEP_SHARE_MAX: Final = 0.1
#: The default of ``cluster.retention.max_dump_wait``.
RETENTION_DUMP_WAIT_MS: Final = 6 * 3_600_000
#: How long a dump waits at its start for retention to delete the rows that rollups have taken over.
DUMP_EXPIRY_WAIT_S: Final = 600.0
#: The dumps of one user on one node that hold back retention, and how often the node compares them with the state.
DUMP_HOLDS_PER_USER_MAX: Final = 16
DUMP_HOLDS_CHECK_S: Final = 10.0
#: How long retention waits for one table before it starts on the next too.
RETENTION_TABLE_WAIT_S: Final = 1.0
#: The tables that retention works on at once, and the further ones whose last attempt has failed.
RETENTION_TABLES_AT_ONCE_MAX: Final = 8
RETENTION_RETRIES_AT_ONCE_MAX: Final = 2
#: How long retention works on one table before it is shown as running.
RETENTION_SLOW_S: Final = 10.0
#: The dropped and moved partitions of one table that ``sys.retention_log`` lists. They are in the cluster state.
RETENTION_LOG_ENTRIES_MAX: Final = 20

#: How often a node looks for materialized views that are due, and for refreshes that were interrupted.
VIEW_WATCH_S: Final = 0.5
#: The scheduled refreshes that run in the cluster at the same time in short turns.
VIEW_SHORT_TURNS_MAX: Final = 2
#: The length of a short turn of a scheduled refresh.
VIEW_SHORT_TURN_MS: Final = 5_000
#: The longer ones that run at the same time, in all and for the views of one owner.
VIEW_LONG_TURNS_MAX: Final = 4
VIEW_LONG_TURNS_PER_OWNER_MAX: Final = 2
#: A view that has waited this long for a long turn tries a short one again.
VIEW_LONG_TURN_WAIT_MS: Final = 30_000
#: Setting ``cluster.materialized_views.refresh_timeout``: the default.
VIEW_REFRESH_TIMEOUT_MS: Final = 3_600_000
#: How long retention waits for rollups whose owners may not hold it back. Expired partitions refuse writes meanwhile.
VIEW_READERS_WAIT_S: Final = 300.0
#: How long a refresh pauses before each use of a compute thread while the statements of clients are using them.
BACKGROUND_PAUSE_S: Final = 0.01
#: After a refresh, the schedule leaves a view alone for this many times the refresh's duration, up to a maximum.
VIEW_REST_FACTOR: Final = 4
VIEW_REST_MS_MAX: Final = 600_000
#: The delay before a scheduled refresh that failed is tried again, and how often further failures double it.
VIEW_RETRY_MS: Final = 2_000
VIEW_RETRY_DOUBLINGS_MAX: Final = 8
#: How often a refresh starts over because another refresh, a resize or a snapshot came first.
VIEW_REFRESH_ATTEMPTS_MAX: Final = 100
#: How long a failed or cancelled refresh waits for the master to record that. The background task tries again later.
VIEW_RELEASE_WAIT_S: Final = 5.0
#: The views whose syntax trees are kept for deciding which later columns their queries must not see.
BOUND_VIEWS_CACHED_MAX: Final = 64
#: The error of a view's last refresh is part of the cluster state.
VIEW_ERROR_CHARS_MAX: Final = 1_000

# --- what PostgreSQL's clients bring ---------------------------------------------------------------------------------

#: Nesting of arrays and objects in a jsonb value.
JSONB_DEPTH_MAX: Final = 200
#: The longest JSON path.
JSON_PATH_CHARS_MAX: Final = 8_192
#: The items that a JSON path may visit: so many, and so many more for each character of the document.
JSON_PATH_STEPS_MIN: Final = 20_000
JSON_PATH_STEPS_PER_CHARACTER: Final = 16
#: A jsonb number with a larger exponent keeps it, instead of being written out.
JSONB_PLAIN_EXPONENT_MAX: Final = 400
#: What a statement keeps in memory between two of its steps: the rows that a MERGE changes, the RETURNING of a WITH.
STEP_ROWS_MAX: Final = 100_000
STEP_BYTES_MAX: Final = 16 * MIB
#: The savepoints of one transaction block.
SAVEPOINTS_MAX: Final = 100_000
#: How often a node looks for temporary tables whose session has ended.
TEMPORARY_SWEEP_S: Final = 1.0
#: Comments are part of the cluster state.
COMMENT_CHARS_MAX: Final = 8192
#: The first and the largest range of sequence values that a node reserves. Each range doubles, and a restart skips the
#: unused values.
SEQUENCE_RANGE_MIN: Final = 32
SEQUENCE_RANGE_MAX: Final = 65_536
#: A reserved range is at most the remaining values divided by this.
SEQUENCE_RANGE_SHARE: Final = 256
#: Consecutive reservations that a node may lose to other nodes.
SEQUENCE_CONFLICTS_MAX: Final = 100

# --- what users define -----------------------------------------------------------------------------------------------

#: Types, functions, servers, user mappings and foreign tables together: they are in the cluster state.
CATALOG_OBJECTS_MAX: Final = 10_000
#: Labels of an enum, and bytes of one (PostgreSQL's): every plan that reads a column carries them.
ENUM_LABELS_MAX: Final = 1_000
ENUM_LABEL_BYTES_MAX: Final = 63
#: Attributes of a composite type, including nested types, and its depth. Each level doubles the quotes in a value.
COMPOSITE_ATTRIBUTES_MAX: Final = 1_600
COMPOSITE_DEPTH_MAX: Final = 6
#: The time for a function's process to import its libraries. It has a low priority, so a busy machine delays it a lot.
FUNCTION_START_S: Final = 120.0
#: The time that a user-defined function may take for one batch, and the memory of its process.
FUNCTION_CALL_S: Final = 10.0
FUNCTION_MEMORY_BYTES: Final = 512 * MIB
#: The largest result of a user-defined function for one batch.
FUNCTION_RESULT_BYTES_MAX: Final = 64 * MIB
#: The longest source text of a user-defined function.
FUNCTION_SOURCE_CHARS_MAX: Final = 64 * KIB
#: Concurrently working UDF processes (as many again may be idle), and how long one process is reused.
FUNCTION_PROCESSES_MAX: Final = 4
FUNCTION_PROCESS_LIFE_S: Final = 120
#: How often a UDF call checks whether its statement was cancelled.
FUNCTION_POLL_S: Final = 0.02

# --- files and other databases ---------------------------------------------------------------------------------------

#: Rows that a query samples to infer the types of a file, unless it specifies another number.
FILE_SAMPLE_ROWS: Final = 20_000
#: The columns of a file.
FILE_COLUMNS_MAX: Final = 10_000
#: An object with more levels or keys than these gets no declared sub-columns.
FILE_DEPTH_MAX: Final = 16
FILE_OBJECT_KEYS_MAX: Final = 200
#: The warnings about skipped rows in one statement, and likewise its notices about files.
FILE_WARNINGS_MAX: Final = 20
#: The length of a warning about a skipped row.
FILE_WARNING_CHARACTERS_MAX: Final = 1_000
#: Distinct calls of read_csv and similar functions in one statement, and how many of them a node caches.
FILE_CALLS_MAX: Final = 64
#: The lines at the start of a file from which the format of a log is recognized.
LOG_SAMPLE_LINES: Final = 100
#: The lines at the start of a file of log records among which a header of CSV is looked for.
LOG_HEADER_LINES_MAX: Final = 5
#: The lines that the option ``multiline`` joins to one row. Further lines begin another row.
LOG_RECORD_LINES_MAX: Final = 10_000
#: Rows of a Parquet file that a query takes at once.
FILE_BATCH_ROWS: Final = 65_536
#: The bytes that are gathered for one row group of a Parquet file.
PARQUET_ROW_GROUP_BYTES: Final = 16 * MIB
#: Threads that wait for files and servers, on behalf of queries.
EXTERNAL_THREADS_MAX: Final = 16
#: The timeout for connecting to another server, and for each chunk of a file read from it.
REMOTE_TIMEOUT_S: Final = 30.0
#: The redirects that the request for a file follows.
REDIRECTS_MAX: Final = 5
#: Connections that one object store has open through its proxy, and the bytes that the proxy copies at a time.
STORE_CONNECTIONS_MAX: Final = 256
STORE_RELAY_BYTES: Final = MIB
#: The request line or status line and the headers that are exchanged with an HTTP proxy.
PROXY_HEAD_BYTES_MAX: Final = 64 * KIB
#: A Parquet file that has to be fetched whole, because its server gives no ranges.
DOWNLOAD_BYTES_MAX: Final = 16 * 1024 * MIB
#: COPY statements that run in the background with no waiting client.
BACKGROUND_COPIES_MAX: Final = 16
#: The interval between the progress notices of a COPY.
COPY_NOTICE_S: Final = 2.0
#: Rows that are fetched from another database at once, and connections of a node to such databases.
FOREIGN_BATCH_ROWS: Final = 10_000
FOREIGN_CONNECTIONS_MAX: Final = 32
#: A condition with more constants is evaluated locally instead of being pushed down.
FOREIGN_PARAMETERS_MAX: Final = 10_000
#: A blob is stored in rows of this size. It is part of the format on disk.
BLOB_PART_BYTES: Final = 256 * KIB

# --- PromQL's functions ----------------------------------------------------------------------------------------------

#: One round of work covers this many values at steps, so that its arrays stay in the processor's cache, and this many
#: samples. A query can be stopped between rounds. A round has at least one whole series or one whole step.
PROMQL_CHUNK_CELLS: Final = 32_768
PROMQL_CHUNK_SAMPLES: Final = 262_144
#: The series in one round. Their spans of time, laid end to end, must fit into 63 bits of milliseconds.
PROMQL_CHUNK_SERIES: Final = 16_384
#: The values of a label that label_replace or label_join makes, over all series.
PROMQL_LABEL_BYTES_MAX: Final = 256 * MIB
#: The length of an alert's template, and of its result.
ALERT_TEMPLATE_CHARS_MAX: Final = 64 * KIB
#: The nesting of a template's blocks and parentheses.
ALERT_TEMPLATE_DEPTH_MAX: Final = 50
#: The steps of one expansion, of about two microseconds each, and its calls of ``query``.
ALERT_TEMPLATE_STEPS_MAX: Final = 50_000
ALERT_TEMPLATE_QUERIES_MAX: Final = 32
#: The steps that a regular expression counts as, and its length with the replacement, times that of its text.
ALERT_TEMPLATE_PATTERN_STEPS: Final = 200
ALERT_TEMPLATE_PATTERN_WORK_MAX: Final = MIB
#: The size of a rule file of Prometheus, also with its aliases written out.
RULE_FILE_BYTES_MAX: Final = 16 * MIB
#: The nesting of the values in a rule file.
RULE_FILE_DEPTH_MAX: Final = 50
#: How long ``cratepy rules`` waits for the answer to one statement.
RULE_FILE_TIMEOUT_S: Final = 120.0

# --- rollups ---------------------------------------------------------------------------------------------------------

#: The separate spans of time in a set of changes. With more, the closest ones are joined.
TIME_SPANS_MAX: Final = 32
#: The refreshes of a shard copy whose removed rows are remembered separately. Older ones are remembered together.
REMOVAL_LOG_ENTRIES_MAX: Final = 64
#: How long a shard copy keeps the rows that it was asked about, until the query that asked has started, and how many
#: such snapshots it keeps.
SNAPSHOT_PIN_S: Final = 30.0
PINNED_SNAPSHOTS_MAX: Final = 64
#: The answers about its changes that a snapshot keeps.
SNAPSHOT_ANSWERS_MAX: Final = 16
#: The rows that a refresh of a rollup has replaced stay this long for queries that are being planned, unless those of
#: this many refreshes are waiting.
ROLLUP_REPLACED_KEPT_MS: Final = 2_000
ROLLUP_REPLACED_GENERATIONS_MAX: Final = 8
#: The expired partitions that a rollup without a boundary remembers, so that their rows are not counted twice.
ROLLUP_EXPIRED_PARTITIONS_KEPT: Final = 4_096
#: How often one refresh of a rollup starts writing, each time under a new generation, if shards move meanwhile.
ROLLUP_WRITE_ATTEMPTS_MAX: Final = 5
#: The shards by which the new partitions of all rollups may exceed the limit of the cluster or of a schema.
ROLLUP_EXTRA_SHARDS_MAX: Final = 64
#: The ranges of failed refreshes of a rollup whose rows readers go on ignoring, in case more of them arrive.
ROLLUP_ABORTED_RANGES_KEPT: Final = 8
#: How many bucket boundaries are tried to find one that no change of a time zone's clocks is near.
BUCKET_BOUNDARY_ATTEMPTS_MAX: Final = 128
#: The values or ranges of an IN or OR on one column that are compared with the statistics of a block one by one.
RANGE_ALTERNATIVES_MAX: Final = 64

# --- monitoring ------------------------------------------------------------------------------------------------------

#: Characters of a statement in logs and traces.
REPORTED_STATEMENT_CHARS_MAX: Final = 2_000
#: Tokens of a statement that are searched for secrets one by one. Beyond them, a secret masks all that follows it.
MASKED_TOKENS_MAX: Final = 1_000
#: The length of the header ``traceparent``.
TRACEPARENT_CHARS_MAX: Final = 64
#: The timeout of one request to the trace collector.
TRACES_TIMEOUT_S: Final = 2
#: How often the event loop's delay is measured.
LOOP_PROBE_INTERVAL_S: Final = 0.5
#: The wait before a background task is tried again after an error, and how often further errors double it.
TASK_RETRY_FIRST_S: Final = 0.1
TASK_RETRY_DOUBLINGS_MAX: Final = 7
#: A background task logs the same error again only after this time.
TASK_ERROR_LOG_INTERVAL_S: Final = 3_600.0
#: How long a task counts as failing after an error if it does not try the same work again.
TASK_FAILURE_SHOWN_MS: Final = 3_600_000
#: The number of failing subjects that a node remembers for each task, and of logged errors for all tasks.
TASK_FAILURES_KEPT_MAX: Final = 1_000
#: sys.load_history keeps one hour of samples on each node.
LOAD_SAMPLE_INTERVAL_MS: Final = 10_000
LOAD_SAMPLES_MAX: Final = 360
#: How many departed nodes are remembered, and how long one that does not vote is reported as missing.
MISSING_NODES_MAX: Final = 100
MISSING_NODE_KEPT_MS: Final = 24 * 3_600_000
#: The number of tables or nodes that a row of sys.checks names.
CHECK_NAMES_MAX: Final = 10
#: The number of rows in the preview of an upload.
UPLOAD_PREVIEW_ROWS: Final = 10
#: How long an upload waits for its node to learn of a table that another upload has just created.
UPLOAD_TABLE_WAIT_S: Final = 5.0
#: The number of statements in the shell's history.
SHELL_HISTORY_MAX: Final = 1_000
#: The delay after which the progress of a long operation is shown.
PROGRESS_AFTER_S: Final = 2.0
#: How often the command line updates the progress of a long operation.
PROGRESS_INTERVAL_S: Final = 0.5

# --- the Python interface --------------------------------------------------------------------------------------------
#: The nodes that ``cratepy.start`` runs on one machine.
LIBRARY_NODES_MAX: Final = 32
#: The time for a node to start, to answer one question about that, and to stop. A busy machine takes seconds for each.
LIBRARY_START_S: Final = 120.0
LIBRARY_PROBE_S: Final = 10.0
LIBRARY_STOP_S: Final = 10.0
#: The Arrow data in one request of an insert, unless one row is larger.
LIBRARY_INSERT_BYTES: Final = 16 * MIB
#: The depth of the lists and dicts in a value that is inserted. Arrow's streams allow 64 levels.
LIBRARY_NESTING_MAX: Final = 60
#: An unnamed index of pandas with a larger integer does not number rows, because no frame has that many.
LIBRARY_ROW_NUMBER_MAX: Final = 1_000_000_000
#: The part of a reply that becomes the message of an error, if the reply is not JSON.
LIBRARY_ERROR_BYTES_MAX: Final = 2 * KIB
#: The rows of a result that a notebook or a prompt shows, and the characters of each value.
LIBRARY_SHOWN_ROWS: Final = 20
LIBRARY_SHOWN_CHARS: Final = 100

# --- PromQL ----------------------------------------------------------------------------------------------------------

#: The length of a query. Most of a long one is a regular expression that lists the values of a dashboard's variable.
PROMQL_QUERY_CHARS_MAX: Final = 256 * KIB
#: The tokens, the operators and the nested brackets of a query. The parser's time grows with the square of the depth.
PROMQL_TOKENS_MAX: Final = 5_000
PROMQL_OPERATORS_MAX: Final = 128
PROMQL_NESTING_MAX: Final = 50
#: The characters of the queries whose syntax trees are kept.
PROMQL_PARSED_CHARS_MAX: Final = 1 * MIB
#: The steps of a query or of a subquery. The HTTP API allows fewer, as Prometheus does.
PROMQL_STEPS_MAX: Final = 2_000_000
#: The scans of one query: one for each selector and each table that may have its series.
PROMQL_SCANS_MAX: Final = 512
#: The metrics of one table that are compared with those of other schemas.
PROMQL_METRIC_NAMES_MAX: Final = 200_000
#: How long after its last sample a metric still belongs to its schema, so that an alert on its absence goes on firing.
PROMQL_METRIC_MEMORY_MS: Final = 31 * 86_400_000
#: The same for a selector that does not list its metrics, for which the names of all rows have to be read.
PROMQL_PATTERN_MEMORY_MS: Final = 86_400_000
#: The samples, or the values of series at steps, that are computed together unless one series has more.
PROMQL_CHUNK_VALUES: Final = 500_000
#: The partial results of an aggregation are combined whenever there are this many.
PROMQL_STATES_MAX: Final = 16
#: Evaluations that have asked for the node's memory divided by this take turns while it uses more than this share.
PROMQL_LARGE_MEMORY_FRACTION: Final = 64
PROMQL_FULL_MEMORY_SHARE: Final = 0.5
#: The label sets that a process keeps, so that it need not read them again.
PROMQL_LABEL_CACHE_BYTES: Final = 64 * MIB
#: The labels of the series that recent selectors have found, with their groups, orders and texts.
PROMQL_SELECTION_BYTES: Final = 32 * MIB
#: The values in a matcher such as ``=~"a|b"`` that become a list in the filter of a scan.
PROMQL_LISTED_VALUES_MAX: Final = 1_000
#: A query refreshes a shard first if that has rows which were written this long ago and which scans do not see yet.
PROMQL_STALENESS_S: Final = 0.5
#: The labels in a batch of another node's series are cached up to this size.
PROMQL_RECEIVED_LABEL_BYTES_MAX: Final = MIB
#: The part of a message of the parser that is shown. It may quote the query.
PROMQL_MESSAGE_CHARS_MAX: Final = 300

# --- large queries ---------------------------------------------------------------------------------------------------

#: Shards, segments and blocks that are sampled for the statistics of a column.
STATISTICS_SAMPLE: Final = 32
#: More groups than these, by the statistics, are merged on all nodes instead of on the handler.
GATHERED_GROUPS_MAX: Final = 100_000
#: Blocks whose sketches are merged for one column.
SKETCHES_MAX: Final = 512
#: Columns whose statistics a node requests from other nodes at once.
REMOTE_STATISTICS_COLUMNS_MAX: Final = 256
#: Columns whose statistics from other nodes a node keeps.
REMOTE_STATISTICS_KEPT_MAX: Final = 16_384
#: How long a statement waits for statistics from another node before it runs without them.
REMOTE_STATISTICS_WAIT_S: Final = 0.25
#: Statistics from another node are requested again when a plan uses them after this time.
REMOTE_STATISTICS_AGE_S: Final = 60.0
#: The pause before statistics are requested again in the background.
REMOTE_STATISTICS_DELAY_S: Final = 1.0
#: An OR with more conditions in its branches is not split.
SPLIT_DISJUNCTION_PARTS_MAX: Final = 64
#: A scan of more rows is deferred until it is known which rows are needed.
EAGER_SCAN_ROWS_MAX: Final = 65_536
#: The matches of a text index that are listed in one step for an aggregation, which takes up to a fifth of a second.
AGGREGATED_MATCHES_EAGER_MAX: Final = 524_288
#: A scan tests simple conditions itself, on one thread, if that means comparing at most this many numbers, or sixteen
#: times as many dictionary codes.
ROW_SELECTION_ROWS_MAX: Final = 4_194_304
#: If a larger share of many rows passes a test on dictionaries or directories, the engine's threads filter them faster.
ROW_SELECTION_SHARE_MAX: Final = 0.3
#: A scan is aggregated block by block, on one thread, if its blocks have at most this many keys and aggregated values.
BLOCK_GROUPS_VALUES_MAX: Final = 16_777_216
#: The groups of all those blocks together. With more, the engine aggregates the scan.
BLOCK_GROUPS_MAX: Final = 65_536
#: The memory of those groups. A quarter of it is the limit for one block's column of strings that serve as a key.
BLOCK_GROUPS_BYTES_MAX: Final = 8 * MIB
#: The generated partition columns whose analysis a node keeps for pruning.
PARTITION_EXPRESSIONS_CACHED_MAX: Final = 256
#: The starts of partitions for which it is remembered whether their time zone's clocks change then.
PARTITION_STARTS_CACHED_MAX: Final = 8_192
#: Strings are looked up in a block's dictionary if it has at most this many values.
ROW_SELECTION_DICTIONARY_VALUES_MAX: Final = 4_096
#: Rows of a pre-execution step. The step is abandoned if it returns more.
EARLY_ROWS_MAX: Final = 1_000_000
#: The largest LIMIT for late materialization, which chooses the rows before it reads their other columns.
TOP_ROWS_MAX: Final = 10_000
#: From this many values, the nodes of a top-k query compare keys first. That round costs as much as sending them.
TOP_K_PEER_VALUES_MIN: Final = 2_048
#: The largest LIMIT for which a scan looks for its leading rows itself, and the most groups that a block may have if
#: it looks for the first row of each.
LEADING_ROWS_MAX: Final = 1_000
#: The largest LIMIT for which a query reads the local partitions before it asks for the cold ones.
LOCAL_FIRST_ROWS_MAX: Final = 100_000
#: The bytes of the rows that a query keeps between its rounds. A larger result is streamed from all partitions.
PARTITION_ROUNDS_BYTES_MAX: Final = 64 * MIB
#: The largest LIMIT for which a grouping keeps only its leading groups.
LEADING_GROUPS_MAX: Final = 16_384
#: A runtime filter is a byte table if its keys span at most this range, and a sorted list otherwise.
JOIN_FILTER_SPAN_MAX: Final = 32 * MIB
#: Rows of a join's input whose keys are compared to prove that they are unique.
UNDECLARED_KEY_ROWS_MAX: Final = 2_000_000
#: Dictionary entries, over all blocks of a column, up to which a condition or key is computed per entry instead of per
#: row.
DICTIONARY_VALUES_MAX: Final = 500_000
#: Indexes of blocks that wait to be built: each takes milliseconds.
CACHE_ORDERS_MAX: Final = 2_048
#: Values of an IN list that are looked up in block indexes.
INDEX_VALUES_MAX: Final = 16
#: Values of an IN list that are looked up in a block's posting lists. For more, comparing all rows is faster.
POSTINGS_VALUES_MAX: Final = 256
#: Fragments over more rows are throttled: one runs for each HEAVY_FRAGMENT_BYTES of the engine's pool, and at least
#: two.
HEAVY_FRAGMENT_ROWS: Final = 4_000_000
HEAVY_FRAGMENT_BYTES: Final = 256 * MIB
#: The spill files of an aggregation that does not fit in the pool, and the bytes of rows partitioned into them at a
#: time.
GROUP_PARTS: Final = 32
GROUP_CHUNK_BYTES: Final = 16 * MIB
#: How much the nice value of the engine's threads exceeds the node's. When competing, they get a tenth of a processor.
ENGINE_NICENESS: Final = 10
#: The smallest ``memory.limit``, and the smallest effective ``memory.operation_limit``.
NODE_MEMORY_BYTES_MIN: Final = 256 * MIB
OPERATION_MEMORY_BYTES_MIN: Final = 1 * MIB
#: How often a node checks its memory use, and the change after which it returns free memory to the system.
TRIM_INTERVAL_S: Final = 2.0
TRIM_CHANGE_BYTES: Final = 96 * MIB
#: How often a node sweeps its caches and returns free memory, whatever its load.
SWEEP_INTERVAL_S: Final = 20.0
#: How often a node drops what keeps deleted files mapped, if there are any.
FILE_RELEASE_INTERVAL_S: Final = 5.0
#: A deleted file that stays in use for this long starts a full garbage collection. None follows any sooner.
FILE_CYCLE_CHECK_S: Final = 300.0
#: The C library's allocator gets an arena for each thread that can compute, but at least this many.
MALLOC_ARENAS_MIN: Final = 2
#: A node with at most this much memory returns freed memory immediately, which slows large aggregations and joins.
TIGHT_MEMORY_BYTES: Final = 4_096 * MIB
#: Statements for which a node keeps EXPLAIN ANALYZE metrics.
PROFILES_MAX: Final = 64
#: The values of ``closed_access_paths`` that a node keeps in parsed form.
CLOSED_PATH_LISTS_MAX: Final = 256
#: The combinations of access paths that a node counts separately, before it adds them to the total of each path.
PATH_COMBINATIONS_MAX: Final = 256
#: The engine decodes Parquet files itself if there are at most this many.
DECODED_FILES_MAX: Final = 1_024
#: Larger batches are sent uncompressed, because the receiver decompresses on the event loop.
COMPRESSED_BATCH_BYTES_MAX: Final = 2 * MIB
#: The rows that a loop over a result converts to Python values at a time.
LIBRARY_ITERATED_ROWS: Final = 4_096
#: The default size of ``batches``.
LIBRARY_BATCH_ROWS: Final = 100_000
