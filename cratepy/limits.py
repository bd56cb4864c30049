"""Defines the limits that several modules share, each with its unit in its name.

Every queue, buffer, batch, retry loop and recursion has a named limit. One that serves a single module stands at the
top of that module, unless it only makes sense beside a limit here, or sizes a cache that tests shrink before it is
built. A number is either fixed or the default of a setting, in which case its comment names the setting.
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
#: Nesting of expressions, subqueries and parentheses. Python's own stack is 1,000 frames deep; each level of nesting
#: costs up to six of them in the parser.
STATEMENT_NESTING_MAX: Final = 128
#: Characters of a number in a statement; Python reads 4,300 digits at most, and doubles end at 1e308.
NUMBER_CHARS_MAX: Final = 1_000
#: Fewer values than this are cast one by one, which is as fast as calling an array kernel.
CAST_COLUMN_VALUES_MIN: Final = 48
#: The nodes that the analyzer or the optimizer may add to an expression by copying subexpressions.
COPIED_NODES_MAX: Final = 256
#: An operand of at most this many nodes is copied however often it is needed, as in a CASE with many branches.
SMALL_OPERAND_NODES_MAX: Final = 8
#: Nesting of the engine's SQL. A parenthesis and a CASE count as one level, and a subquery as two.
RENDERED_NESTING_MAX: Final = 500
#: The stack of the threads that Python starts in a node. For SQL of that depth, the engine needs a little more than the
#: usual 8 MiB. Only the part that is used takes memory.
THREAD_STACK_BYTES: Final = 32 * MIB
#: The operators that a fragment may have after its correlated subqueries become joins, each of which repeats its input:
#: a base plus an allowance for each original operator.
DECORRELATED_OPERATORS_BASE: Final = 600
DECORRELATED_OPERATORS_FACTOR: Final = 10
#: The optimizer does not merge expressions if the result would be nested deeper than this.
MERGED_EXPRESSION_DEPTH_MAX: Final = 32
#: Parameters of one statement: the PostgreSQL wire format counts them in 16 bits.
PARAMETERS_MAX: Final = 65_535
#: The versions of the catalog whose lookup tables are cached. Nearly all statements use the newest.
CATALOGS_CACHED_MAX: Final = 2
#: Statements in a node's plan cache.
PLAN_CACHE_ENTRIES_MAX: Final = 1_024
#: Longer statements, such as bulk VALUES lists, are not kept in the plan cache.
PLAN_CACHE_TEXT_CHARS_MAX: Final = 16_384
#: The longest template of ``to_char`` and ``to_timestamp``.
TEMPLATE_CHARS_MAX: Final = 2_048
#: The parsed templates of ``to_char`` and ``to_timestamp`` that are kept.
TEMPLATES_CACHED_MAX: Final = 64
#: A longer pattern of ``to_char`` or ``date_format`` is applied row by row, where the sizes of results are checked.
PATTERN_KERNEL_PARTS_MAX: Final = 128
PATTERN_KERNEL_CHARS_MAX: Final = 512
#: A longer query does not share its plan with queries that have other literals.
PLAN_TEMPLATE_CHARS_MAX: Final = 16_384
#: Shards of a table; CrateDB's limit.
TABLE_SHARDS_MAX: Final = 1_024
#: Bytes of ``schema.table`` and of a column name.
IDENTIFIER_BYTES_MAX: Final = 255
#: Key combinations up to which a WHERE clause on the primary key becomes key lookups instead of a scan.
PRIMARY_KEY_GETS_MAX: Final = 10_000
#: The same within a larger query. With more keys, their table is refreshed and scanned, which is as fresh and streams.
NESTED_KEY_READS_MAX: Final = 1_000
#: The values in one list that a scan looks up, and the rows that a step of a lookup join may keep.
LOOKUP_VALUES_MAX: Final = 4_096
#: Keys that are read on the event loop, at some 5 µs each; more are read on a worker thread.
GET_INLINE_KEYS: Final = 128
#: The estimated work, in nanoseconds, that one attempt may do on the event loop (``cratepy.resources.work_budget``).
INLINE_WORK_NS: Final = 4_000_000
#: The sets of applied conditions for which a bound program keeps its remaining operators.
PROGRAM_VARIANTS_MAX: Final = 8


#: The CSV delimiters for which patterns and lookup tables are kept.
CSV_DELIMITERS_CACHED_MAX: Final = 8
#: The regular expressions whose translation for RE2 is kept.
RE2_PATTERNS_CACHED_MAX: Final = 256

# --- client connections ----------------------------------------------------------------------------------------------
#: Setting ``http.max_content_length``; CrateDB's default. Bytes after decompression count, too.
HTTP_BODY_BYTES_MAX: Final = 100 * MIB
#: The headers of one request.
HTTP_HEADER_BYTES_MAX: Final = 16 * KIB
#: The parameters in the URL of a GET of Prometheus' API, in which a dashboard lists all values of a variable.
HTTP_LONG_QUERY_BYTES_MAX: Final = 256 * KIB
#: The calls that one HTTP/2 connection may have at once.
HTTP2_STREAMS_MAX: Final = 32
#: Bodies of requests up to this size are parsed on the event loop, in about half a millisecond; bigger ones on a worker
#: thread.
HTTP_INLINE_BODY_BYTES: Final = 64 * KIB
#: The largest PostgreSQL message after authentication.
PG_MESSAGE_BYTES_MAX: Final = 256 * MIB
#: The named statements of one session.
PG_STATEMENTS_MAX: Final = 4_096
#: The bytes that COPY FROM STDIN reads at once.
COPY_STREAM_BYTES: Final = MIB
#: Tables for which a session tracks its own writes. Other tables are refreshed within a second anyway.
SESSION_WRITTEN_TABLES_MAX: Final = 256
#: Stored values of table settings, and of cluster settings, whose parsed form is cached.
PARSED_SETTINGS_MAX: Final = 1_024
#: Setting ``statement_timeout``: the largest value.
STATEMENT_TIMEOUT_MS_MAX: Final = 2**31 - 1
#: A longer statement is compiled on a worker thread, because it would block the event loop for over a millisecond.
COMPILE_INLINE_CHARS_MAX: Final = 1_024
#: How long the server keeps reading after it rejects a request, so that a client that is still sending sees the reply.
CONNECTION_LINGER_S: Final = 1.0
#: How long closing a connection may take to cancel the client's running work.
CONNECTION_CLOSE_TIMEOUT_S: Final = 5.0
#: A prepared statement and its plan count as this many times its text.
PREPARED_TEXT_COPIES: Final = 2
#: A request up to this size is part of the fixed cost of a connection, and is not counted.
UNCOUNTED_REQUEST_BYTES: Final = 16 * KIB
#: A request or reply up to this size never waits for memory.
SMALL_TRANSFER_BYTES: Final = 64 * KIB
#: How long a larger one waits before it is refused.
CLIENT_MEMORY_WAIT_S: Final = 20.0
#: The values and bytes of a batch that is encoded on the event loop, in about 2 ms. A value that Python has to format
#: counts ENCODE_BY_VALUE_COST times more. Larger batches go to a worker thread, in slices of ENCODE_SLICE_ROWS.
ENCODE_INLINE_VALUES: Final = 12_288
ENCODE_INLINE_BYTES: Final = 512 * KIB
ENCODE_BY_VALUE_COST: Final = 16
ENCODE_SLICE_ROWS: Final = 8_192
#: The bytes of the values of a slice. Its encoded form waits in memory until the client has read it.
ENCODE_SLICE_BYTES: Final = 2 * MIB
#: Requests or messages that are handled on one connection before other connections get a turn.
CONNECTION_TURN_MAX: Final = 16
#: Client connections of a node, per protocol.
CONNECTIONS_MAX: Final = 4_096
#: Extra connections reserved for clients on the node's own machine.
CONNECTIONS_KEPT: Final = 8
#: A larger result row is refused, because it is in memory several times while it is sent to the client.
RESULT_ROW_BYTES_MAX: Final = 512 * MIB
#: Result bytes encoded before a write to the client's socket.
RESULT_CHUNK_BYTES: Final = 64 * KIB

# --- rules and alerts ------------------------------------------------------------------------------------------------
#: The alerts of an alerting rule, the series of a recording rule, and the size of either's result.
RULE_ALERTS_MAX: Final = 5_000
RULE_SERIES_MAX: Final = 100_000
RULE_RESULT_BYTES_MAX: Final = 32 * MIB
#: The active alerts of a group, and likewise its resolved ones. Every node has them in memory.
GROUP_ALERT_BYTES_MAX: Final = 4 * MIB
#: The rows of a rule that are converted on the event loop, and the series in one write.
RULE_INLINE_ROWS: Final = 128
RULE_WRITE_SERIES_MAX: Final = 10_000
#: A rule whose result is this late has seen an outage.
RULE_GAP_MS: Final = 60_000
#: How long a rule over metrics runs behind the clock. A scrape can take ten seconds, and wait five more in a queue.
RULE_DELAY_MS: Final = 15_000
#: The time that agents get to retry after an outage of the cluster, before rules read their tables again.
RULE_RESUME_MS: Final = 20_000
#: Missed evaluations are made up for if they are at most this much older than the longest wait for a sender.
RULE_CATCH_UP_MS: Final = 5 * 60_000
#: How late a rule may still be evaluated for a time if its result depends on when it runs.
RULE_TARDY_MS: Final = 5_000
#: The recorded metrics that are traced back from one rule, to find out which labels they have.
RULE_CHAIN_METRICS_MAX: Final = 32
#: The receipts for agents' requests that wait on a node, and the series that each names.
RECEIPTS_MAX: Final = 8_192
RECEIPT_SERIES: Final = 16
#: How often nodes exchange their receipts.
SENDER_EXCHANGE_S: Final = 1.0
#: An agent becomes a sender with a sample that is at most this old.
SENDER_CURRENT_MS: Final = 60_000
#: Each of Prometheus' queues holds a sample for up to five seconds, and pauses for up to five more before a retry.
SENDER_BATCH_MS: Final = 5_000
SENDER_SETTLE_MS: Final = 10_000
#: Rules look past a sender whose samples are this old, even if it keeps sending.
SENDER_LAG_MS: Final = 30_000
#: The default of ``alerts.max_sender_wait``.
SENDER_WAIT_MS: Final = 10 * 60_000
#: The wait for all nodes and the disk to have a new state of a group.
RULE_COMMIT_WAIT_S: Final = 1.0
#: The first and the longest wait before a takeover, a delivery or the saving of a state is tried again.
RULE_RETRY_FIRST_S: Final = 1.0
RULE_RETRY_MAX_S: Final = 15.0
#: As in Prometheus, Alertmanager gets each alert once a minute, and ends one after four that are missing.
ALERT_RESEND_S: Final = 60
ALERT_VALID_RESENDS: Final = 4
RESOLVED_ALERT_RESENT_MS: Final = 15 * 60_000
#: A node's concurrent requests to one receiver.
RECEIVER_REQUESTS_MAX: Final = 2

# --- transport -------------------------------------------------------------------------------------------------------
#: The largest frame between two nodes.
TRANSPORT_FRAME_BYTES_MAX: Final = 128 * MIB
#: Streams on one connection, and streams on a node that no receiver has claimed yet.
TRANSPORT_STREAMS_MAX: Final = 4_096
#: The default timeout of a request to a peer.
REQUEST_TIMEOUT_S: Final = 30.0

# --- jobs ------------------------------------------------------------------------------------------------------------
#: Memory pool of the local operators of a node, in bytes, if the machine's memory is not known.
ENGINE_MEMORY_BYTES: Final = 1_024 * MIB
#: Batches of wide rows that are in flight at the same time. Together they stay within the limit for one batch.
WIDE_BATCHES_HELD: Final = 8
#: The largest value that a function or cast may produce, which is more than a request can hold.
VALUE_BYTES_MAX: Final = 128 * MIB
#: Smaller values and smaller result batches are produced without checking the node's memory.
LARGE_VALUE_BYTES: Final = 16 * KIB
LARGE_BATCH_BYTES: Final = MIB
#: A large value or batch is refused if this many copies of it would take the node above ``CRITICAL_PRESSURE``.
RESULT_COPIES: Final = 3
#: Characters of lpad and rpad (CrateDB's limit), and the width or precision of a specifier of format.
PADDED_CHARS_MAX: Final = 50_000
#: array_set fills an array up to the index that it sets, but not beyond this one.
ARRAY_SET_INDEX_MAX: Final = 1_000_000
#: The hash iterations of a password verifier, which take about ten milliseconds.
PASSWORD_ITERATIONS: Final = 15_000
#: The longest JSON Web Token.
TOKEN_CHARS_MAX: Final = 16_384
#: The timeout for the reply of a token issuer, and the pause before the issuer is queried again.
ISSUER_WAIT_S: Final = 5.0
ISSUER_PAUSE_S: Final = 10.0
#: The length to which a client's text or an error message is cut in the log.
LOG_TEXT_CHARS_MAX: Final = 300
#: The longest message from an unauthenticated client.
LOGIN_MESSAGE_BYTES_MAX: Final = 16_384
#: The tokens of one user. A login over PostgreSQL's protocol tries each of them.
TOKENS_PER_USER_MAX: Final = 1_000
#: The warnings of one restore about what it has left out or changed.
RESTORE_WARNINGS_MAX: Final = 100
#: Keys of a join's filtered side, from all nodes together, up to which they filter the other side before its exchange.
EXCHANGE_FILTER_KEYS_MAX: Final = 1_000_000
#: Finished jobs kept for a late KILL or a late stream.
JOB_TOMBSTONES_MAX: Final = 1_024
#: Attempts to route a read or a write again after stale routing.
ROUTING_RETRIES_MAX: Final = 10
#: How long a statement with stale routing waits for a newer cluster state. This is longer than it takes to detect and
#: replace an unresponsive master on a machine with a busy disk.
ROUTING_WAIT_S: Final = 10.0
#: The finished statements that ``sys.jobs_log`` keeps. This is the default of CrateDB's ``stats.jobs_log_size``.
JOBS_LOG_SIZE: Final = 10_000
#: The entries of sys.jobs_log on one node, whatever its settings are.
JOBS_LOG_MAX: Final = 100_000
#: The entries of the audit log that one INSERT writes.
AUDIT_BATCH_MAX: Final = 500
#: The length of an error, and of a refused or slow statement, in the audit log.
AUDIT_TEXT_CHARS_MAX: Final = 4_000
#: Threads that open shards: they wait for syncs of the disk most of the time.
SHARD_OPENERS_MAX: Final = 8
#: A result of more bytes, whose rows have at least this many, is read and produced in batches of about this size.
WIDE_RESULT_BYTES: Final = 8 * MIB
WIDE_RESULT_ROW_BYTES: Final = 256
RESULT_BATCH_BYTES: Final = 3 * MIB // 2
#: The batches that a query produces ahead of a slow client.
RESULT_BATCHES_AHEAD: Final = 2
#: A result from several nodes is buffered until it is complete or exceeds this age or size, so that the query can be
#: retried transparently if a node is lost.
RESULT_HELD_S: Final = 1.0
RESULT_HELD_ROWS: Final = 50_000
RESULT_HELD_BYTES: Final = 16 * MIB
#: A batch with more bytes than this is compacted for another node on a worker thread.
COMPACT_INLINE_BYTES_MAX: Final = 128 * KIB
#: Bytes that an exchange input may spill to its file.
EXCHANGE_FILE_BYTES_MAX: Final = 64 * 1024 * MIB
#: A fragment that can touch at most this many rows is run in one go on a worker thread instead of as a stream.
SMALL_FRAGMENT_ROWS_MAX: Final = 131_072
#: Up to this many rows are computed with NumPy, faster than the engine starts. Its joins return no more than that.
ARRAY_EXECUTOR_ROWS_MAX: Final = 65_536
#: The most rows that a join or a gap filling of the array executor makes on the event loop.
ARRAY_EXECUTOR_INLINE_ROWS_MAX: Final = 8_192
#: The array executor cannot be cancelled, so it computes at most this many values one by one.
ARRAY_EXECUTOR_PYTHON_VALUES_MAX: Final = 4_096
#: The depth of one expression, or of the operators, in a plan that the array executor compiles.
ARRAY_EXECUTOR_DEPTH_MAX: Final = 32
#: The compiled plans that the array executor keeps.
ARRAY_PROGRAMS_MAX: Final = 512

#: The most neighbours that knn_match finds in a shard, and that an index is asked for.
NEAREST_ROWS_MAX: Final = 10_000
#: Tokens in one MATCH. More are refused.
MATCH_TOKENS_MAX: Final = 1_024
#: A longer text of ``search`` is refused.
SEARCH_CHARS_MAX: Final = 2_000
#: The timeout for reporting a failure or a cancellation to another node.
JOB_MESSAGE_TIMEOUT_S: Final = 5.0
#: How long CREATE TABLE waits for its primaries before it answers anyway.
SHARDS_STARTED_WAIT_S: Final = 10.0
#: The delay before a shard is opened or reported again after a transient failure.
SHARD_RETRY_S: Final = 1.0
#: How long the files of a dropped table wait for statements that still read it.
TABLE_READERS_WAIT_S: Final = 60.0

# --- writes ----------------------------------------------------------------------------------------------------------
#: Rows of one write request to a shard.
WRITE_BATCH_ROWS: Final = 10_000
#: Write requests of one statement that are in flight at the same time.
WRITE_BATCHES_IN_FLIGHT_MAX: Final = 8
#: Batches up to this many rows are written on the event loop; larger ones on a worker thread.
WRITE_INLINE_ROWS: Final = 16
#: The rows of an INSERT that is written as tuples on the event loop, at 15 to 30 µs a row.
FEW_ROWS_MAX: Final = 64
#: The values of an INSERT that is written as tuples on the event loop.
FEW_ROWS_VALUES_MAX: Final = 1_024
#: The largest batch, in bytes, that is written on the event loop.
WRITE_INLINE_BYTES: Final = 256 * KIB
#: Parameter values of a bulk request that are read on the event loop, at a µs each or less; more on a worker thread.
BULK_INLINE_VALUES: Final = 512
#: From this many rows on, ids are sent to the shards as an Arrow array instead of as Python strings.
WRITE_ARRAY_IDS_ROWS: Final = 128
#: From this many inserted rows on, a shard checks and indexes their ids by their hashes. Fewer go into a dict.
WRITE_ARRAY_INSERTS_ROWS: Final = 640
#: A batch with generated ids is spread over all shards if keeping it together would cut it into this many parts.
ID_POOL_PARTS_MAX: Final = 16
#: A batch stays on one shard if its rows times the table's shards are at most this. The pool then has about as many
#: ids.
ID_POOL_IDS_MAX: Final = 32_768
#: The threads of each pool that writes batches or converts files. docs/architecture/scheduler.md lists the pools.
WRITE_THREADS_MAX: Final = 4
#: How long a write waits for a primary that is expected, because routing is stale or the shard is being opened.
WRITE_RETRY_TIMEOUT_S: Final = 60.0
#: How long a write waits for a primary whose node is gone. CrateDB waits a minute.
WRITE_MISSING_PRIMARY_S: Final = 4.0
#: Pauses between attempts to reach a primary: the first, and the longest.
WRITE_RETRY_FIRST_S: Final = 0.02
WRITE_RETRY_MAX_S: Final = 1.0
#: Results of remote write requests that are kept to deduplicate retries.
WRITE_OPERATIONS_REMEMBERED: Final = 10_000
#: Rounds of an optimistic update in which no row made progress.
WRITE_CONFLICT_ROUNDS_MAX: Final = 50
#: The rows and ids of one transaction. As text in the commit table, they must stay one record of its translog.
TRANSACTION_BYTES_MAX: Final = 90 * MIB
#: How long a statement waits for a commit that a shard cannot finish. It is below the timeout of its request.
COMMIT_WAIT_S: Final = 20.0
#: How long a handover, a resize, a new constraint or retention waits for an open transaction before it rolls that back.
OPEN_TRANSACTION_WAIT_S: Final = 5.0
#: How long rows stay reserved, unless their holder asks for more. A holder whose node dies stalls them this long.
RESERVATION_S: Final = 2.0
#: Rounds of adding columns for new keys of dynamic objects, for one batch.
DYNAMIC_ROUNDS_MAX: Final = 10
#: Nesting of objects in a value; CrateDB's ``mapping.depth.limit``.
OBJECT_DEPTH_MAX: Final = 100
#: Nesting of arrays in a column. Arrow's file format allows 64 levels.
ARRAY_DEPTH_MAX: Final = 32
#: Bytes of a file that COPY FROM reads and parses at once, and parsed blocks waiting to be written.
COPY_CHUNK_BYTES: Final = 4 * MIB
COPY_CHUNKS_AHEAD: Final = 4
#: Bytes of one line of a file for COPY FROM.
COPY_LINE_BYTES_MAX: Final = 64 * MIB
#: Bytes of a text in a primary key or partition column. CrateDB has this limit for every text with an index.
KEY_TEXT_BYTES_MAX: Final = 32_766

# --- data from agents ------------------------------------------------------------------------------------------------
#: The places for the requests that a node serves at once, while others wait. A small request takes one.
INGEST_REQUESTS_MAX: Final = 256
#: How long an agent's request may wait in all.
INGEST_WAIT_S: Final = 20.0
#: A request or another holder of memory is large if it has more than its account's ceiling divided by this.
INGEST_LARGE_REQUEST_FRACTION: Final = 8
#: ``Retry-After`` stays short even if the cause will last, since OpenTelemetry's exporters would drop the batch.
INGEST_RETRY_AFTER_S: Final = 1
#: The threads that decode the bodies of agents.
INGEST_DECODE_THREADS_MAX: Final = 2
#: The tables of an agent's request that are written at the same time.
INGEST_CONCURRENT_TABLES_MAX: Final = 8
#: Over all tables of one request: the rows times the columns, and the bytes of the rows as they are stored.
INGEST_CELLS_MAX: Final = 64_000_000
INGEST_EXPANDED_BYTES_MAX: Final = 1024 * MIB
#: The rows of an agent that one statement writes.
INGEST_BLOCK_ROWS: Final = 65_536
#: The refused rows that a reply names, and the characters of each message.
INGEST_ERRORS_MAX: Final = 20
INGEST_ERROR_CHARS_MAX: Final = 300
#: The lines of one request in line protocol.
INGEST_LINES_MAX: Final = 500_000
#: The largest body of an agent that is decoded on the event loop.
INGEST_INLINE_BODY_BYTES: Final = 16 * KIB
#: The tables and the columns of a body that is decoded on the event loop.
INGEST_FEW_TABLES_MAX: Final = 16
INGEST_FEW_COLUMNS_MAX: Final = 300
#: The samples, log records, spans or data points of one request. Each takes up to a kilobyte while it is decoded.
INGEST_RECORDS_MAX: Final = 250_000
#: The bytes of protobuf or JSON that are parsed at once without predicting their memory.
INGEST_PARSE_CHUNK_BYTES: Final = 64 * KIB
#: The fields of one protobuf message, such as the records of a scope or the symbols of a remote write.
INGEST_MESSAGE_FIELDS_MAX: Final = 2_000_000
#: The response to a remote read is one message, for which a sample takes about 100 bytes while it is built.
REMOTE_READ_SAMPLES_MAX: Final = 5_000_000
#: The points that Prometheus' API prints on the event loop.
PROMQL_API_INLINE_POINTS: Final = 4_000
#: Printing the labels of a series counts as this many points.
PROMQL_API_SERIES_POINTS: Final = 16
#: The bytes of the rows of a list that Prometheus' API converts at once.
PROMQL_API_SLICE_BYTES: Final = MIB
#: The largest reply of Prometheus' API that is compressed on the event loop.
PROMQL_API_INLINE_REPLY_BYTES: Final = 96 * KIB

# --- storage ---------------------------------------------------------------------------------------------------------
#: Bytes of rows not yet in a segment, over all shards of a node; writers wait above it.
WRITE_BUFFER_BYTES_MAX: Final = 512 * MIB
#: The largest record of a translog.
TRANSLOG_RECORD_BYTES_MAX: Final = 256 * MIB
#: Readable client sockets that are served before the event loop handles other work.
CLIENT_EVENTS_PER_TURN: Final = 16
#: How long accepted connections that wait to be served keep their order.
ACCEPTED_IN_ORDER_S: Final = 0.1
#: The interpreter's thread switch interval: how long the event loop waits for the GIL during a refresh or a large
#: write. Python's default is ten times as long. Below this value the switching itself becomes expensive.
THREAD_SWITCH_S: Final = 0.0005
#: How long work keeps a compute thread before it offers that to others.
TURN_S: Final = 0.02
#: The users who get a turn each in a lane of the scheduler whose places are all taken.
SPARE_TURNS: Final = 3
#: How often the handover of a primary checks whether it can go on.
HANDOVER_POLL_S: Final = 0.002
#: How long a refresh waits for its rows to be replicated before it is deferred.
CONFIRMED_WAIT_S: Final = 5.0
#: A shard that has had no query for this long is not refreshed until the next one; CrateDB's
#: ``index.search.idle.after``.
SEARCH_IDLE_S: Final = 30.0
#: The shards that one statement may refresh on the event loop, at about a tenth of a millisecond each.
INLINE_REFRESHES_MAX: Final = 16
#: A flushed shard copy that is not used for ``SHARD_INACTIVE_S`` becomes idle and releases its files. While a node has
#: more active copies than this, the shorter time applies, and a copy that has just been opened is idle from the start.
ACTIVE_SHARDS_SOFT_MAX: Final = 500
SHARD_INACTIVE_CROWDED_S: Final = 60.0
#: Rows in one block of a segment. A block is the unit of scans and of statistics.
SEGMENT_BLOCK_ROWS: Final = 65_536
#: The size of a block on a large node; see `cratepy.resources.bulk`. Large rows make shorter blocks.
SEGMENT_BLOCK_BYTES: Final = 256 * MIB
#: A large write or a merge leaves out the columns that are NULL in all its rows, if there are this many.
EMPTY_COLUMNS_MIN: Final = 64
#: Column readers (1 to 2 kB each) that a block keeps after key lookups. Further readers go to the column cache.
BLOCK_READERS_MAX: Final = 128
#: Bytes of rows a shard may keep in its buffer, however few shards there are; above it a segment is built.
SHARD_BUFFER_BYTES_MAX: Final = 128 * MIB
#: A refresh builds a segment if the buffer has more rows than this.
REFRESHED_BUFFER_ROWS_MAX: Final = 262_144
#: A head of series is full when it has ``RUN_ROWS_PER_SERIES`` rows for each series, within these bounds. The upper one
#: determines how long a restart takes. It is also full this long after its first refresh.
HEAD_ROWS_MIN: Final = 524_288
HEAD_ROWS_MAX: Final = 6_291_456
HEAD_AGE_S: Final = 7_200.0
#: Bytes of string views and filtered columns kept for scans, over all shards of a node. The cache of unpacked column
#: chunks has the same size.
COLUMN_CACHE_BYTES_MAX: Final = 512 * MIB
#: A sorted run is made long enough to give each series this many rows, within the limits below.
RUN_ROWS_PER_SERIES: Final = 128
#: The rows that a merge sorts at once on a large node, and their memory. Sorting takes 20 more bytes for each.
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
#: A directory of series leaves out an object column with more labels.
DIRECTORY_LABELS_MAX: Final = 4_096
#: The blocks of a segment that share one filter of values. Building it takes 12 bytes of memory for each value.
FILTER_BLOCKS_MAX: Final = 64
#: The rows that a scan tests for one term of a search before it lets the statement be cancelled.
TERM_TEST_ROWS_MAX: Final = 2_000_000
#: Neighbouring segments of like size that are merged into one.
MERGE_SEGMENTS: Final = 8
#: Live bytes and rows of a merge's result; a segment near them is rewritten only for its dead rows. Lucene: 5 GB.
MERGE_BYTES_MAX: Final = 5 * 1024 * MIB
MERGE_ROWS_MAX: Final = 16_000_000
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
#: Segments of a shard above which a refresh joins small ones itself.
SEGMENTS_MAX: Final = 64
#: How long maintenance waits after a full disk before it tries again by itself.
MAINTENANCE_RETRY_S: Final = 5.0
#: How often a shard copy is scrubbed, and the delay between opening it and its first scrub.
SCRUB_INTERVAL_S: Final = 24 * 3_600.0
SCRUB_FIRST_S: Final = 600.0
#: The read rate of a node's scrubbing.
SCRUB_BYTES_PER_S: Final = 20 * MIB

# --- snapshots -------------------------------------------------------------------------------------------------------
#: The burst allowed before a repository's rate limit applies, in seconds at that rate.
REPOSITORY_BURST_S: Final = 0.1
#: Threads of a node that send files to one repository or fetch them, and those for the metadata of all.
REPOSITORY_THREADS_MAX: Final = 4
#: Bytes read or fetched at a time.
REPOSITORY_PIECE_BYTES: Final = 4 * MIB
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
#: The size of a snapshot's header and of its file list, both compressed and uncompressed.
SNAPSHOT_HEAD_BYTES_MAX: Final = 64 * MIB
SNAPSHOT_CONTENTS_BYTES_MAX: Final = 1024 * MIB
#: How often a node that writes a snapshot or cleans a repository renews its claim, and when an unrenewed claim expires.
REPOSITORY_CLAIM_RENEWED_S: Final = 15.0
REPOSITORY_CLAIM_S: Final = 180.0
#: How long a node may hold the master's request for the status of a shard's snapshot.
SNAPSHOT_WORD_S: Final = 10.0
#: The delay between the master's attempts to publish the outcome of a snapshot or restore.
SNAPSHOT_RETRY_S: Final = 1.0
#: The shortest and the longest pause between two attempts to reach a repository during its outage.
REPOSITORY_OUTAGE_PAUSE_MIN_S: Final = 0.5
REPOSITORY_OUTAGE_PAUSE_MAX_S: Final = 10.0
#: The length of an error message that the cluster state keeps about background work.
RECORDED_ERROR_CHARS_MAX: Final = 2_000

# --- cluster ---------------------------------------------------------------------------------------------------------
#: Dropped tables and partitions whose uuids the cluster state remembers, so that a node that was away knows which of
#: its files may go.
DROPPED_TABLES_MAX: Final = 5_000
#: Attempts to bring back a shard copy that fails again and again; CrateDB's ``allocation.max_retries``.
ALLOCATION_RETRIES_MAX: Final = 5
#: Setting ``cluster.max_shards_per_node``.
SHARDS_PER_NODE_MAX: Final = 10_000
#: Setting ``cluster.max_partitions_per_table``: more are nearly always a mistake, such as a partition per second.
TABLE_PARTITIONS_MAX: Final = 2_000
#: Partitions for which a node caches the definition and the shard copies last chosen for reading.
PARTITION_DEFINITIONS_KEPT: Final = 20_000
#: Peers that a node probes or reports at the same time, and the number of seed hosts it accepts.
DISCOVERY_PEERS_MAX: Final = 1_000
#: The timeout of a seed provider.
SEED_PROVIDER_TIMEOUT_S: Final = 5.0
#: How long a node may serve key lookups after its last contact with the master, and a master after its last contact
#: with a majority. This is less than the three one-second checks after which an unresponsive node is removed.
LEASE_S: Final = 2.0
#: A command is refused when no master has been known for that long.
NO_MASTER_PATIENCE_S: Final = 1.0
#: How often a node checks whether it is cut off.
ISOLATION_WATCH_S: Final = 0.25
#: How often an event loop shows that it runs, and how often a supervisor looks.
HEARTBEAT_INTERVAL_S: Final = 1.0
#: Space preallocated at the end of the state log, so that tables can still be dropped when the disk is full.
STATE_LOG_RESERVE_BYTES: Final = 1 * MIB
#: How long a client's DDL waits for the commit.
DDL_TIMEOUT_S: Final = 30.0

# --- patterns --------------------------------------------------------------------------------------------------------
#: The longest regular expression. Compiling takes a microsecond or more per character and cannot be interrupted.
REGEX_PATTERN_CHARS_MAX: Final = 32_768
#: The estimated memory of the compiled LIKE patterns, and of the regular expressions, that are cached.
PATTERN_CACHE_BYTES_MAX: Final = 80 * MIB
#: Time one match of a regular expression may take: a quarter of a second and a microsecond per character of the text.
REGEX_S: Final = 0.25
REGEX_CHARACTER_S: Final = 0.000_001

# --- mirrors and resizes ---------------------------------------------------------------------------------------------
#: Rows, deletes and bytes in one page of a shard's changes; a single row may be bigger.
CHANGE_PAGE_ROWS: Final = 65_536
CHANGE_PAGE_BYTES: Final = 4 * MIB
#: Pages that the mirrors of a node fetch and write at the same time, for resizes and for each subscription.
MIRROR_PAGES_IN_FLIGHT: Final = 4
#: How often a mirror that has caught up polls for changes.
MIRROR_POLL_S: Final = 0.25
#: How often the progress of mirrors goes into the cluster state.
MIRROR_CHECKPOINT_S: Final = 5.0
#: How long a resize may seal a table. Writes then resume for at least as long before the next attempt.
RESIZE_SEAL_S: Final = 5.0
#: How long a cancelled or failed ALTER TABLE tries to take back what it has begun.
ALTER_UNDO_S: Final = 5.0
#: The number of resizes after which a running statement or a reconnecting subscriber can still find its table.
FORMER_IDENTITIES_KEPT: Final = 32

# --- cold partitions, retention and views ----------------------------------------------------------------------------
#: The default of ``cluster.cold.cache_size``.
COLD_CACHE_BYTES: Final = 10 * 1024 * MIB
#: What a scan fetches ahead of the chunk that it needs. It is also at most a quarter of the cache.
COLD_READ_AHEAD_BYTES_MAX: Final = 32 * MIB
#: How often a range is requested while its bytes do not match their checksum.
COLD_READ_ATTEMPTS: Final = 3
#: A read of a cold partition fails when its repository has answered nothing for this long.
COLD_SILENCE_S: Final = 20.0
#: How long DROP REPOSITORY waits for the files of dropped cold partitions to be deleted.
COLD_RELEASE_WAIT_S: Final = 10.0
#: The default of ``cluster.cold.copy_check_interval``, and the checks in a row that must find no copy of the cluster.
COLD_COPY_CHECK_MS: Final = 60_000
COLD_COPY_CHECKS: Final = 3
#: The earlier ids that a cluster remembers after it has been moved or copied. Older ones count as other clusters.
COLD_PREDECESSORS_MAX: Final = 32
#: The dropped and moved partitions of one table that ``sys.retention_log`` lists. They are in the cluster state.
RETENTION_LOG_ENTRIES_MAX: Final = 20

#: How often a node looks for materialized views that are due, and for refreshes that were interrupted.
VIEW_WATCH_S: Final = 0.5
#: How often a refresh starts over because another refresh, a resize or a snapshot came first.
VIEW_REFRESH_ATTEMPTS_MAX: Final = 100
#: How long a failed or cancelled refresh waits for the master to record that. The background task tries again later.
VIEW_RELEASE_WAIT_S: Final = 5.0

# --- functions and files ---------------------------------------------------------------------------------------------
#: Nesting of arrays and objects in a jsonb value.
JSONB_DEPTH_MAX: Final = 200

#: The time that a user-defined function may take for one batch, and the memory of its process.
FUNCTION_CALL_S: Final = 10.0
FUNCTION_MEMORY_BYTES: Final = 512 * MIB
#: Concurrently working UDF processes (as many again may be idle), and how long one process is reused.
FUNCTION_PROCESSES_MAX: Final = 4
FUNCTION_PROCESS_LIFE_S: Final = 120

#: The columns of a file.
FILE_COLUMNS_MAX: Final = 10_000
#: The warnings about skipped rows in one statement, and likewise its notices about files.
FILE_WARNINGS_MAX: Final = 20
#: Distinct calls of read_csv and similar functions in one statement, and how many of them a node caches.
FILE_CALLS_MAX: Final = 64
#: The lines at the start of a file from which the format of a log is recognized.
LOG_SAMPLE_LINES: Final = 100
#: The timeout for connecting to another server, and for each chunk of a file read from it.
REMOTE_TIMEOUT_S: Final = 30.0

# --- PromQL, rollups and reports -------------------------------------------------------------------------------------
#: One round of work covers this many values at steps, so that its arrays stay in the processor's cache, and this many
#: samples. A query can be stopped between rounds. A round has at least one whole series or one whole step.
PROMQL_CHUNK_CELLS: Final = 32_768
PROMQL_CHUNK_SAMPLES: Final = 262_144
#: The length of an alert's template, and of its result.
ALERT_TEMPLATE_CHARS_MAX: Final = 64 * KIB
#: The size of a rule file of Prometheus, also with its aliases written out.
RULE_FILE_BYTES_MAX: Final = 16 * MIB

#: The separate spans of time in a set of changes. With more, the closest ones are joined.
TIME_SPANS_MAX: Final = 32
#: How often one refresh of a rollup starts writing, each time under a new generation, if shards move meanwhile.
ROLLUP_WRITE_ATTEMPTS_MAX: Final = 5
#: The shards by which the new partitions of all rollups may exceed the limit of the cluster or of a schema.
ROLLUP_EXTRA_SHARDS_MAX: Final = 64
#: The values or ranges of an IN or OR on one column that are compared with the statistics of a block one by one.
RANGE_ALTERNATIVES_MAX: Final = 64

#: Characters of a statement in logs and traces.
REPORTED_STATEMENT_CHARS_MAX: Final = 2_000
#: A background task logs the same error again only after this time.
TASK_ERROR_LOG_INTERVAL_S: Final = 3_600.0
#: How often the command line updates the progress of a long operation.
PROGRESS_INTERVAL_S: Final = 0.5

# --- the Python interface --------------------------------------------------------------------------------------------
#: The time for a node to start, to answer one question about that, and to stop. A busy machine takes seconds for each.
LIBRARY_START_S: Final = 120.0
LIBRARY_PROBE_S: Final = 10.0
LIBRARY_STOP_S: Final = 10.0
#: The depth of the lists and dicts in a value that is inserted. Arrow's streams allow 64 levels.
LIBRARY_NESTING_MAX: Final = 60

#: The characters of the queries whose syntax trees are kept.
PROMQL_PARSED_CHARS_MAX: Final = 1 * MIB
#: The samples, or the values of series at steps, that are computed together unless one series has more.
PROMQL_CHUNK_VALUES: Final = 500_000
#: The part of a message of the parser that is shown. It may quote the query.
PROMQL_MESSAGE_CHARS_MAX: Final = 300

#: Shards, segments and blocks that are sampled for the statistics of a column.
STATISTICS_SAMPLE: Final = 32
#: More narrow groups than these, by the statistics, are merged on all nodes instead of on the handler.
GATHERED_GROUPS_MAX: Final = 100_000
#: An OR with more conditions in its branches is not split.
SPLIT_DISJUNCTION_PARTS_MAX: Final = 64
#: A scan of more rows is deferred until it is known which rows are needed.
EAGER_SCAN_ROWS_MAX: Final = 65_536
#: If a larger share of many rows passes a test on dictionaries or directories, the engine's threads filter them faster.
ROW_SELECTION_SHARE_MAX: Final = 0.3
#: Strings are looked up in a block's dictionary if it has at most this many values.
ROW_SELECTION_DICTIONARY_VALUES_MAX: Final = 4_096
#: Rows of a pre-execution step. The step is abandoned if it returns more.
EARLY_ROWS_MAX: Final = 1_000_000
#: The largest LIMIT for late materialization, which chooses the rows before it reads their other columns.
TOP_ROWS_MAX: Final = 10_000
#: Nodes that look for a rank together tell each other one in this many of their sorted values. All must use the same.
RANK_SAMPLE_STEP: Final = 256
#: From this many values, the nodes of a top-k query compare keys first. That round costs as much as sending them.
TOP_K_PEER_VALUES_MIN: Final = 2_048
#: The largest LIMIT for which a scan looks for its leading rows itself, and the most groups that a block may have if
#: it looks for the first row of each.
LEADING_ROWS_MAX: Final = 1_000
#: The largest LIMIT for which a query reads the local partitions before it asks for the cold ones.
LOCAL_FIRST_ROWS_MAX: Final = 100_000
#: Values of an IN list that are looked up in a block's posting lists. For more, comparing all rows is faster.
POSTINGS_VALUES_MAX: Final = 256
#: Fragments over more rows are throttled: one runs for each HEAVY_FRAGMENT_BYTES of the engine's pool, and at least
#: two.
HEAVY_FRAGMENT_ROWS: Final = 4_000_000
HEAVY_FRAGMENT_BYTES: Final = 256 * MIB
#: The smallest ``memory.limit``, and the smallest effective ``memory.operation_limit``.
NODE_MEMORY_BYTES_MIN: Final = 256 * MIB
OPERATION_MEMORY_BYTES_MIN: Final = 1 * MIB
#: How often a node checks its memory use, and the change after which it returns free memory to the system.
TRIM_INTERVAL_S: Final = 2.0
TRIM_CHANGE_BYTES: Final = 96 * MIB
#: The combinations of access paths that a node counts separately, before it adds them to the total of each path.
PATH_COMBINATIONS_MAX: Final = 256
#: Larger batches are sent uncompressed, because the receiver decompresses on the event loop.
COMPRESSED_BATCH_BYTES_MAX: Final = 2 * MIB
