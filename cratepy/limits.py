"""Every bound of the system, with its unit.

A queue, buffer, batch, retry or recursion without a line here is a defect. Settings that an operator may change live in
``config``; the numbers here are either fixed or the defaults of such a setting (then the setting is named).
"""

from __future__ import annotations

from typing import Final

KIB: Final = 1024
MIB: Final = 1024 * KIB
GIB: Final = 1024 * MIB

# --- statements ------------------------------------------------------------------------------------------------------
#: Setting ``statement_max_length``; CrateDB's default.
STATEMENT_CHARS_MAX: Final = 262_144
#: Nesting of expressions, subqueries and parentheses. Python's own stack is 1,000 frames deep; each level of nesting
#: costs up to six of them in the parser.
STATEMENT_NESTING_MAX: Final = 128
#: Characters of a number in a statement; Python reads 4,300 digits at most, and doubles end at 1e308.
NUMBER_CHARS_MAX: Final = 1_000
#: Times a name of WITH or of a view is replaced by its query: each may name others twice, and so on.
QUERY_EXPANSIONS_MAX: Final = 500
#: The steps that compiling a statement may take (``model.compile_budget``): so many for any statement, so many more for
#: each character of its text and of its views, and never more than the maximum. A step takes about three microseconds.
COMPILE_BASE_STEPS: Final = 300_000
COMPILE_STEPS_PER_CHAR: Final = 100
COMPILE_STEPS_MAX: Final = 10_000_000
#: A statement that needs more steps than this is compiled on a worker thread instead of the event loop.
COMPILE_INLINE_STEPS_MAX: Final = 4_000
#: Statements that a node compiles on worker threads at the same time. Further statements wait.
COMPILE_THREADS_MAX: Final = 8
#: The nodes that the analyzer or the optimizer may add to an expression by copying parts of it.
COPIED_NODES_MAX: Final = 256
#: An operand of at most this many nodes is copied however often it is needed, as in a CASE with many branches.
SMALL_OPERAND_NODES_MAX: Final = 8
#: How often the engine's SQL may repeat a large part of an expression.
RENDERED_COPIES_MAX: Final = 4
#: Nesting of the engine's SQL. A parenthesis and a CASE count as one level, and a subquery as two.
RENDERED_NESTING_MAX: Final = 500
#: The operators that a fragment may have once its correlated subqueries are joins, each of which repeats its input:
#: so many for any fragment, and so many more for each operator that it had before.
DECORRELATED_OPERATORS_BASE: Final = 600
DECORRELATED_OPERATORS_FACTOR: Final = 10
#: What a part of a statement may grow to when it is translated from another dialect: so many characters for any
#: statement, and so many more for each of its own.
TRANSLATED_CHARS_BASE: Final = 8_192
TRANSLATED_CHARS_FACTOR: Final = 16
#: The syntax nodes that sqlglot's parser may build for each token, those of attempts that it gives up included.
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
#: Texts kept in the statement → plan cache of a node.
PLAN_CACHE_ENTRIES_MAX: Final = 1_024
#: Texts longer than this are not kept in the plan cache (bulk VALUES lists).
PLAN_CACHE_TEXT_CHARS_MAX: Final = 16_384
#: Columns of a table; CrateDB's ``mapping.total_fields.limit``.
TABLE_COLUMNS_MAX: Final = 1_000
#: Shards of a table; CrateDB's limit.
TABLE_SHARDS_MAX: Final = 1_024
#: Bytes of ``schema.table`` and of a column name.
IDENTIFIER_BYTES_MAX: Final = 255
#: Names that an unknown one is compared with, some 20 µs each, and how many alike ones an error suggests.
SIMILAR_NAMES_MAX: Final = 50
SUGGESTED_NAMES_MAX: Final = 5
#: Rules are applied until nothing changes, but never more often than this.
OPTIMIZER_PASSES_MAX: Final = 10
#: Key combinations that a WHERE over the primary key is turned into a get for; above it becomes a scan.
PRIMARY_KEY_GETS_MAX: Final = 10_000
#: Keys that are read on the event loop, at some 5 µs each; more are read on a worker thread.
GET_INLINE_KEYS: Final = 128

#: Edges that a comparison of two shapes may look at: about a second, far more than two countries' borders take.
SHAPE_CHECKS_MAX: Final = 300_000

# --- client connections ----------------------------------------------------------------------------------------------
#: Setting ``http.max_content_length``; CrateDB's default. Bytes after decompression count, too.
HTTP_BODY_BYTES_MAX: Final = 100 * MIB
HTTP_HEADER_BYTES_MAX: Final = 16 * KIB
#: A compressed body is joined from at most this many gzip files, and read in steps of so many bytes.
HTTP_GZIP_MEMBERS_MAX: Final = 10_000
HTTP_INFLATE_STEP_BYTES: Final = 4 * KIB
#: Bodies of requests up to this size are parsed on the event loop, in about half a millisecond; bigger ones on a worker thread.
HTTP_INLINE_BODY_BYTES: Final = 64 * KIB
#: A PostgreSQL message before authentication, as in CrateDB.
PG_STARTUP_BYTES_MAX: Final = 10_000
PG_MESSAGE_BYTES_MAX: Final = 256 * MIB
#: Named statements and portals of one session.
PG_STATEMENTS_MAX: Final = 4_096
PG_PORTALS_MAX: Final = 4_096
#: Bind/Execute pairs of one statement that are gathered into one bulk write before a Sync.
PG_BATCH_EXECUTES_MAX: Final = 10_000
#: Bytes of a COPY FROM STDIN that are read at once, rows that are written at once, and the longest row.
COPY_STREAM_BYTES: Final = MIB
COPY_STREAM_ROWS: Final = 10_000
COPY_STREAM_ROW_BYTES_MAX: Final = 64 * MIB
#: How long a search waits for the refresh that shows it the session's own writes.
SHOW_WRITES_WAIT_S: Final = 5.0
#: Tables of which a session remembers that it has written to them; a refresh comes within a second anyway.
SESSION_WRITTEN_TABLES_MAX: Final = 256
#: Settings one session keeps, known and unknown ones.
SESSION_SETTINGS_MAX: Final = 512
#: Setting ``statement_timeout``: the largest value.
STATEMENT_TIMEOUT_MS_MAX: Final = 2**31 - 1
#: Cursors of one session, and the rows a scrollable one may hold.
CURSORS_MAX: Final = 256
CURSOR_ROWS_MAX: Final = 1_000_000
#: A text longer than this is compiled on a worker thread: it would hold the event loop for more than a millisecond.
COMPILE_INLINE_CHARS_MAX: Final = 1_024
#: Pauses after a connection that could not be accepted, while none can: the second, and the longest. The first try is at once.
ACCEPT_RETRY_FIRST_S: Final = 0.001
ACCEPT_RETRY_MAX_S: Final = 0.5
#: The same error of accept is logged again after so long.
ACCEPT_ERROR_TOLD_S: Final = 60.0
#: File descriptors that clients leave to logs, segments and other nodes; of a small limit a quarter.
DESCRIPTORS_KEPT: Final = 64
#: After a refusal the server reads on for so long, so that the client, still sending, gets to see the reply.
CONNECTION_LINGER_S: Final = 1.0
#: How long the end of a connection may take to stop what the client left running.
CONNECTION_CLOSE_TIMEOUT_S: Final = 5.0
#: Rows of one batch that are encoded on the event loop; more go to a worker thread, in slices of ENCODE_SLICE_ROWS.
ENCODE_INLINE_ROWS: Final = 256
ENCODE_SLICE_ROWS: Final = 8_192
#: Parameter bytes of Bind/Execute pairs gathered into one bulk write.
PG_BATCH_BYTES_MAX: Final = 16 * MIB
#: How long a client may take to finish its start-up; CrateDB's ``auth.timeout``.
PG_STARTUP_TIMEOUT_S: Final = 30.0
#: Statements of one simple query.
PG_QUERY_STATEMENTS_MAX: Final = 10_000
#: A result's JSON above this is sent in chunks while it is made; below it errors still get their own status.
HTTP_STREAM_BYTES: Final = MIB
#: Requests answered, or messages handled, on one connection before others get their turn.
CONNECTION_TURN_MAX: Final = 16
#: Client connections of a node, per protocol.
CONNECTIONS_MAX: Final = 4_096
#: So many more are for clients on the node's machine, and one user has at most so many of all.
CONNECTIONS_KEPT: Final = 8
CONNECTIONS_PER_USER_MAX: Final = 3_072
#: Clients that have not logged in, per protocol.
STRANGERS_MAX: Final = 512
#: A row of a result with more bytes is refused: it is in memory several times on its way to the client.
RESULT_ROW_BYTES_MAX: Final = 512 * MIB
#: Result bytes encoded before a write to the client's socket.
RESULT_CHUNK_BYTES: Final = 64 * KIB

# --- transport -------------------------------------------------------------------------------------------------------
TRANSPORT_FRAME_BYTES_MAX: Final = 128 * MIB
#: A frame before the handshake is done.
TRANSPORT_HANDSHAKE_BYTES_MAX: Final = 4 * KIB
TRANSPORT_CONNECT_TIMEOUT_S: Final = 3.0
TRANSPORT_HANDSHAKE_TIMEOUT_S: Final = 3.0
#: Handshakes that a node begins at the same time. Of many that share the processors none ends in time, and all begin again.
TRANSPORT_HANDSHAKES_AT_ONCE: Final = 4
#: Connections that have not said who they are; of more the oldest is closed.
TRANSPORT_STRANGERS_MAX: Final = 256
#: Requests sent to one peer and not answered yet.
TRANSPORT_IN_FLIGHT_MAX: Final = 4_096
#: Requests of one peer that run here at the same time; more wait in the socket.
TRANSPORT_HANDLERS_MAX: Final = 512
#: Bytes waiting to be sent to one peer, above which senders wait.
TRANSPORT_QUEUED_BYTES_MAX: Final = 8 * MIB
#: Streams of one connection, and streams of a node that nobody has claimed yet.
TRANSPORT_STREAMS_MAX: Final = 4_096
#: A stream that nobody claims is refused after this.
STREAM_UNCLAIMED_S: Final = 60.0
#: Keys of finished streams remembered, so that a late sender is refused at once.
STREAM_TOMBSTONES_MAX: Final = 4_096
#: A node that knows only the transport key of earlier versions may come back for so long after the last one was seen.
EARLIER_NODES_S: Final = 86_400.0
#: Sent bytes that stay unacknowledged that long break the connection.
TRANSPORT_SILENCE_S: Final = 10.0
#: Waits between attempts to connect to a peer again: the first, and the longest.
RECONNECT_FIRST_S: Final = 0.05
RECONNECT_MAX_S: Final = 1.0
#: Deadline of a request whose caller names none.
REQUEST_TIMEOUT_S: Final = 30.0
#: How long OPTIMIZE waits for a node to rewrite its shards of the tables.
OPTIMIZE_TIMEOUT_S: Final = 6 * 3600.0
#: Batches of a data stream that may be on the way before the receiver has taken one.
STREAM_CREDITS: Final = 4
#: Rows of a batch on a data stream.
STREAM_BATCH_ROWS: Final = 8_192
#: The same where the rows are partitioned or broadcast.
EXCHANGED_BATCH_ROWS: Final = 32_768

# --- jobs ------------------------------------------------------------------------------------------------------------
#: Jobs of a node; more are refused with TooManyRequests.
JOBS_MAX: Final = 4_096
#: Bytes an exchange input keeps in memory before it goes on in a file.
EXCHANGE_MEMORY_BYTES_MAX: Final = 64 * MIB
#: Memory pool of the local operators of a node, in bytes, if the machine's memory is not known.
ENGINE_MEMORY_BYTES: Final = 1_024 * MIB
#: A text made by repeat, replace or regexp_replace may not grow beyond this (CrateDB dies of OutOfMemoryError instead).
TEXT_RESULT_CHARS_MAX: Final = 64 * MIB
#: Digits of what two numerics are multiplied, divided with a remainder or raised to: about a millisecond of work.
NUMERIC_WORK_DIGITS_MAX: Final = 16_384
#: Bytes of a constant that is computed while a statement is compiled; of a larger one its expression stays in the plan.
FOLDED_BYTES_MAX: Final = 64 * KIB
#: Rows in a frame of a moving aggregate whose input is too large for the memory, so that each frame is made a list.
GATHERED_FRAME_ROWS_MAX: Final = 2_048
#: Bytes of the texts and lists that a function may make of one batch of rows; of more, rows are taken in smaller batches.
KERNEL_BATCH_BYTES_MAX: Final = 256 * MIB
#: On a small node that limit is this fraction of its memory. The same holds for the constants of a statement.
KERNEL_BATCH_MEMORY_FRACTION: Final = 8
#: A kernel gets its arguments in slices that fit this many times into the limit of a batch.
KERNEL_ARGUMENT_COPIES: Final = 8
#: So many batches of wide rows are on their way at once; together they keep to the limit of one batch.
WIDE_BATCHES_HELD: Final = 8
#: Bytes of one value that a function or a cast makes: more than a request can bring. On a small node the limit is
#: this fraction of its memory.
VALUE_BYTES_MAX: Final = 128 * MIB
VALUE_MEMORY_FRACTION: Final = 16
#: Smaller values, and smaller batches of results, are made without a look at the memory of the node.
LARGE_VALUE_BYTES: Final = 16 * KIB
LARGE_BATCH_BYTES: Final = MIB
#: A batch whose rows are wider than this is large however short it is.
WIDE_ROW_BYTES: Final = 2 * KIB
#: Larger ones are refused if this many copies of them would fill more than this share of the node's memory.
#: Ten large ordinary queries at once fill 84 % of a node of 2 GiB, and must not be refused.
RESULT_COPIES: Final = 3
LARGE_VALUES_MEMORY_SHARE: Final = 0.9
#: The memory of the process is measured again, in some 20 µs, when so many bytes were reserved for large values.
MEMORY_MEASURE_BYTES: Final = 16 * MIB
#: Bytes that functions may process for one constant, or for a few rows, on the event loop: some milliseconds of work.
INLINE_VALUE_BYTES: Final = 4 * MIB
#: Characters of lpad and rpad (CrateDB's limit), and the width or precision of a specifier of format.
PADDED_CHARS_MAX: Final = 50_000
#: array_set fills an array up to the index that it sets, but not beyond this one.
ARRAY_SET_INDEX_MAX: Final = 1_000_000
#: A join side estimated below this many rows is broadcast instead of partitioned.
BROADCAST_ROWS_MAX: Final = 50_000
#: Longer passwords are refused; a verifier costs so many rounds of a hash, about ten milliseconds.
PASSWORD_CHARS_MAX: Final = 1_024
PASSWORD_ITERATIONS: Final = 15_000
#: So many of them are checked at the same time; others wait.
PASSWORD_CHECKS_MAX: Final = 2
#: How long a client of HTTPS may take to begin.
TLS_HANDSHAKE_S: Final = 10.0
#: Tokens are refused above that, and so are replies of their issuers; an issuer is waited for and asked again so long.
TOKEN_CHARS_MAX: Final = 16_384
ISSUER_BYTES_MAX: Final = MIB
ISSUER_WAIT_S: Final = 5.0
ISSUER_PAUSE_S: Final = 10.0
#: Who gives a wrong password is answered so much later, twice as much each time, up to the most; forgotten after a while.
LOGIN_DELAY_FIRST_S: Final = 0.05
LOGIN_DELAY_MAX_S: Final = 3.0
LOGIN_FAILURES_FORGOTTEN_S: Final = 600.0
#: Refused logins in the log, a minute, and how much of what the client was told.
REFUSED_LOGINS_TOLD_MAX: Final = 30
LOG_TEXT_CHARS_MAX: Final = 300
#: Users and addresses whose failures are remembered, and passwords that were right.
LOGIN_FAILURES_MAX: Final = 10_000
PROVEN_PASSWORDS_MAX: Final = 1_000
#: The longest message of a client that has not said who it is.
LOGIN_MESSAGE_BYTES_MAX: Final = 16_384
#: How long a rule that names a host waits for the resolver; then it does not match.
RESOLVER_WAIT_S: Final = 2.0
#: Names that are looked up at the same time.
RESOLVER_LOOKUPS_MAX: Final = 8
#: A table of so many rows is searched where the statement is, if there are copies; a larger one on several nodes.
NEAR_ROWS_MAX: Final = 100_000
#: Groups of an input of so many rows are merged on the handler; those of a larger one may be many, and every node merges some.
GATHERED_ROWS_MAX: Final = 2_000_000
#: Joins are put in another order than the written one if that promises so many times less work.
JOIN_ORDER_GAIN_MIN: Final = 1.5
#: Pairs among which the next join is chosen, so that planning many joins takes time in proportion to their number.
JOIN_CANDIDATES_MAX: Final = 100
#: Rows of a join's larger side are grouped before it if they are at least so many …
EARLY_GROUPING_ROWS_MIN: Final = 20_000
#: … and their groups at least so many times fewer.
EARLY_GROUPING_FACTOR: Final = 4
#: Finished jobs kept for a late KILL or a late stream.
JOB_TOMBSTONES_MAX: Final = 1_024
#: Attempts to route a read or a write again after stale routing.
ROUTING_RETRIES_MAX: Final = 10
#: How long a statement whose routing is stale waits for a newer cluster state: longer than a silent master is noticed and
#: replaced on a machine whose disk is busy.
ROUTING_WAIT_S: Final = 10.0
#: Finished statements and phases kept for sys.jobs_log and sys.operations_log; CrateDB's ``stats.jobs_log_size``.
JOBS_LOG_MAX: Final = 10_000
OPERATIONS_LOG_MAX: Final = 10_000
#: Characters of all statement texts in the log; a node that is fed long INSERTs keeps fewer entries.
JOBS_LOG_CHARS_MAX: Final = 32 * MIB
#: Threads of a node for files: opening, refreshing and flushing shards, spilling.
FILE_THREADS_MAX: Final = 4
#: Threads that open shards: they wait for syncs of the disk most of the time.
SHARD_OPENERS_MAX: Final = 8
#: Batches that a query makes ahead of a client that reads slowly.
RESULT_BATCHES_AHEAD: Final = 2
#: An answer from several nodes is held back until it is complete, or older or larger than this, so that the loss of a node goes unnoticed.
RESULT_HELD_S: Final = 1.0
RESULT_HELD_ROWS: Final = 50_000
RESULT_HELD_BYTES: Final = 16 * MIB
#: Bytes of a batch on a data stream, above which it is cut further (far below TRANSPORT_FRAME_BYTES_MAX).
STREAM_BATCH_BYTES: Final = 8 * MIB
#: A batch with more bytes than this is compacted for another node on a worker thread.
COMPACT_INLINE_BYTES_MAX: Final = 128 * KIB
#: Bytes an exchange input may have in its file.
EXCHANGE_FILE_BYTES_MAX: Final = 64 * 1024 * MIB
#: A phase that only filters, counts or computes this many values does so on the event loop: that takes less time than to
#: ask a thread, and the engine is not even loaded on nodes that nothing else is asked of.
PHASE_VALUES_HERE_MAX: Final = 32
#: A fragment that can touch at most this many rows is run in one go on a worker thread instead of as a stream.
SMALL_FRAGMENT_ROWS_MAX: Final = 131_072

#: Segments with fewer rows have no index of their vectors: all are compared.
VECTOR_INDEX_ROWS_MIN: Final = 16_384
#: The most neighbours that knn_match finds in a shard, and that an index is asked for.
NEAREST_ROWS_MAX: Final = 10_000
#: ORDER BY _score LIMIT k takes the best k from the text index up to this k (rows a shard); above, all that match are sorted.
BEST_ROWS_MAX: Final = 10_000
#: A search whose first shards take longer than this is done by several threads, a shard each: a thread costs some 0.1 ms.
SEARCH_ALONE_S: Final = 0.000_5
#: A search that reads at most so many entries of the indexes, of all its shards, is done on the event loop: some 0.3 ms.
SEARCH_INLINE_ENTRIES: Final = 16_384
#: And gives at most so many values, at a µs or two each.
SEARCH_INLINE_VALUES: Final = 256
#: With a filter beside MATCH: so many of the best rows are tested, one by one, before all that match are read.
BEST_FILTERED_ROWS: Final = 320
#: A filter is looked up in an exact index only in shards of so many rows; smaller ones are scanned in less time.
INDEXED_SCAN_ROWS_MIN: Final = 4_096
#: Values of an IN list that an exact index is asked for.
INDEXED_TERMS_MAX: Final = 1_024
#: Longer values are not in an exact index (tantivy's bound of a term, bytes, with some room).
INDEXED_TERM_BYTES_MAX: Final = 65_000
#: A text index of a segment with up to this many bytes of columns is built in memory (``/dev/shm``), a bigger one on disk.
TEXT_BUILD_MEMORY_BYTES_MAX: Final = 64 * MIB
#: Memory that the builds of text indexes in a process may be expected to take together; others wait. A build of more counts half.
TEXT_BUILDS_BYTES_MAX: Final = 2 * 1024 * MIB
#: Builds of less text never wait: they are a refresh's, and take about as much memory as the rows in its buffer.
TEXT_BUILD_SMALL_BYTES: Final = 8 * MIB
#: Merges of a table with full-text indexes do not make bigger segments by themselves: a build keeps the texts in memory.
TEXT_MERGE_BYTES_MAX: Final = 512 * MIB
#: Bytes copied at once from a built text index to its segment.
TEXT_COPY_BYTES: Final = 4 * MIB
#: Views of text indexes a process keeps open, one a shard that is searched: each costs a thread that looks at a file twice a
#: second. The one searched least recently is closed.
TEXT_VIEWS_MAX: Final = 256
#: Words of one MATCH; more are refused.
MATCH_TOKENS_MAX: Final = 1_024
#: How often the handler of a query that takes longer asks the other nodes how their part goes.
RUN_WATCH_S: Final = 1.0
#: How long word of a failure or a cancellation may take to another node before it is given up.
JOB_MESSAGE_TIMEOUT_S: Final = 5.0
#: How long CREATE TABLE waits for its primaries before it answers anyway.
SHARDS_STARTED_WAIT_S: Final = 10.0
#: Pause before a shard is opened or reported again after a failure that may pass.
SHARD_RETRY_S: Final = 1.0
#: A node tells the master of copies it has opened when it opens no more, or after so long; and how many at once.
SHARD_REPORT_GATHER_S: Final = 0.02
SHARD_REPORT_COPIES_MAX: Final = 1_000
#: How long the files of a dropped table wait for statements that still read it.
TABLE_READERS_WAIT_S: Final = 60.0

# --- writes ----------------------------------------------------------------------------------------------------------
#: Rows of one write request to a shard.
WRITE_BATCH_ROWS: Final = 10_000
#: Write requests of one statement on their way at the same time.
WRITE_BATCHES_IN_FLIGHT_MAX: Final = 8
#: New rows an UPDATE by predicate has in memory at once, and how many rows it begins with.
UPDATE_BYTES: Final = 16 * MIB
UPDATE_FIRST_ROWS: Final = 1024
#: Batches up to this many rows are written on the event loop; larger ones on a worker thread.
WRITE_INLINE_ROWS: Final = 16
#: And up to this many bytes.
WRITE_INLINE_BYTES: Final = 256 * KIB
#: Parameter values of a bulk request that are read on the event loop, at a µs each or less; more on a worker thread.
BULK_INLINE_VALUES: Final = 512
#: Parameter values of repeated Binds that came together and are decoded on the event loop while the client sends the next.
PG_EAGER_VALUES: Final = 4_096
#: The ids of so many rows are an Arrow array on their way to the shards; of fewer they are texts.
WRITE_ARRAY_IDS_ROWS: Final = 128
#: Values of arrays that become rows on the event loop, at some ten nanoseconds each; more on a worker thread.
UNNESTED_INLINE_VALUES: Final = 8_192
#: Threads that write batches or convert files, all statements together.
WRITE_THREADS_MAX: Final = 4
#: How long a write waits for its primary if that is known to come: routing that is stale, a shard that is being opened.
WRITE_RETRY_TIMEOUT_S: Final = 60.0
#: The same for one whose node is gone. CrateDB waits a minute.
WRITE_MISSING_PRIMARY_S: Final = 4.0
#: How long a write or a read by key from another node waits until the state that makes the copy here the primary is applied.
PRIMARY_STARTED_WAIT_S: Final = 1.0
#: Pauses between attempts to reach a primary: the first, and the longest.
WRITE_RETRY_FIRST_S: Final = 0.02
WRITE_RETRY_MAX_S: Final = 1.0
#: A repeated write counts as so much older than it is: far longer than a message takes.
WRITE_REPEAT_MARGIN_S: Final = 1.0
#: Outcomes of remote write operations kept for a repeat.
WRITE_OPERATIONS_REMEMBERED: Final = 10_000
#: Rounds of an optimistic update in which no row made progress.
WRITE_CONFLICT_ROUNDS_MAX: Final = 50
#: Rounds of adding columns for new keys of dynamic objects, for one batch.
DYNAMIC_ROUNDS_MAX: Final = 10
#: How long a write waits for the write buffer to shrink, and how often it looks.
WRITE_BUFFER_WAIT_S: Final = 10.0
WRITE_BUFFER_POLL_S: Final = 0.02
#: Nesting of objects in a value; CrateDB's ``mapping.depth.limit``.
OBJECT_DEPTH_MAX: Final = 100
#: Nesting of arrays in a column; Arrow's files end at 64.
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
#: Bytes of a text value; CrateDB's limit with an index or column store.
TEXT_BYTES_MAX: Final = 32_766

# --- storage ---------------------------------------------------------------------------------------------------------
#: Bytes of rows not yet in a segment, over all shards of a node; writers wait above it.
WRITE_BUFFER_BYTES_MAX: Final = 512 * MIB
#: Setting ``translog.flush_threshold_size``; CrateDB's default.
TRANSLOG_FLUSH_BYTES: Final = 512 * MIB
TRANSLOG_RECORD_BYTES_MAX: Final = 256 * MIB
#: When nothing has happened for so long after there is a table first, what only data needs is loaded (``docs/architecture``, the
#: start), and after the second time in any case: to load it holds up everything else for a tenth of a second.
LOAD_AFTER_QUIET_S: Final = 1.0
LOAD_AFTER_TABLE_MAX_S: Final = 15.0
#: Clients whose bytes came that are served before the event loop looks at anything else.
CLIENT_EVENTS_PER_TURN: Final = 16
#: How long a thread of Python may compute on when another wants to: the event loop waits this long for a refresh or a big
#: write (Python's own default is ten times as much; below it, changing threads starts to cost).
THREAD_SWITCH_S: Final = 0.0005
#: Pauses of a thread that needs a file while no more can be open: the first and the longest, each twice the one before (8 s in all).
DESCRIPTOR_WAIT_FIRST_S: Final = 0.004
DESCRIPTOR_WAIT_MAX_S: Final = 4.1
#: Space reserved behind a translog's records: as much as it has, within these bounds.
TRANSLOG_RESERVE_BYTES_MIN: Final = 64 * KIB
TRANSLOG_RESERVE_BYTES_MAX: Final = 8 * MIB
#: Records (of less than 16 kB) that wait in memory for the sync that writes them to a translog.
TRANSLOG_GATHERED_MAX: Final = 1_024
#: Setting ``unassigned.node_left.delayed_timeout``; CrateDB's default. How often the master looks.
NODE_LEFT_DELAY_MS: Final = 60_000
DELAYED_COPIES_WATCH_S: Final = 0.5
#: A primary goes on without a complete copy that has not taken an operation for so long.
REPLICA_PATIENCE_S: Final = 5.0
#: Clients whose writes are not confirmed after so long are told that the outcome is not known.
CONFIRMED_TIMEOUT_S: Final = 30.0
#: How often primaries look whether somebody waits too long for replicas.
REPLICA_WATCH_S: Final = 0.25
#: A report about a copy that the master did not hear is repeated after so long.
REPLICA_REPORT_RETRY_S: Final = 0.1
#: Between attempts to reach a replica.
REPLICA_RETRY_FIRST_S: Final = 0.02
REPLICA_RETRY_MAX_S: Final = 1.0
#: A replica that is not told of new operations hears after so long what is confirmed.
REPLICA_NEWS_S: Final = 0.05
#: Operations sent to a replica at once; one that is bigger goes alone.
REPLICA_FRAME_BYTES: Final = 1 * MIB
#: Replicas log frames of more bytes on a thread; so many threads.
REPLICA_INLINE_BYTES: Final = 16 * KIB
REPLICA_THREADS_MAX: Final = 4
#: How long a statement waits for the copies that ``wait_for_active_shards`` asks for.
ACTIVE_SHARDS_WAIT_S: Final = 30.0
#: How long a node that is taken out of service may take to give its shards away; CrateDB's ``cluster.graceful_stop.timeout``.
GRACEFUL_STOP_S: Final = 7200.0
#: Between two looks of the master at whether shards should be elsewhere.
BALANCE_PAUSE_S: Final = 0.05
#: A primary that moves takes no writes for at most so long, and waits so long for those in flight before it hands over.
HANDOVER_S: Final = 2.0
HANDOVER_DRAIN_S: Final = 0.5
HANDOVER_POLL_S: Final = 0.002
#: How often a node looks how full its disk is, and which copies on it are not needed any more.
DISK_WATCH_S: Final = 2.0
LEFTOVERS_WATCH_S: Final = 1.0
#: The shortest pause between two checks whether a shard has lost its primary, so that this node searches its disk.
FOUND_COPIES_WATCH_S: Final = 0.5
#: Copies that are filled with files at the same time, per node that sends them.
RECOVERIES_MAX: Final = 2
#: Files of a copy sent side by side, and bytes of one sent at once.
RECOVERY_FILES_IN_FLIGHT: Final = 4
RECOVERY_PIECE_BYTES: Final = 2 * MIB
#: Bytes that a node sends per second to fill copies (``indices.recovery.max_bytes_per_sec``), and for how long it may send ahead of that.
RECOVERY_BYTES_PER_S: Final = 400 * MIB
RECOVERY_BURST_S: Final = 0.1
#: A refresh waits so long for replicas to have the rows; then it is put off.
CONFIRMED_WAIT_S: Final = 5.0
#: Bytes of a shard's newest operations kept in memory for its replicas; one that is further behind reads the translogs.
LOG_FEED_BYTES_MAX: Final = 8 * MIB
#: Setting ``refresh_interval``; CrateDB's default.
REFRESH_INTERVAL_MS: Final = 1_000
#: Setting ``translog.sync_interval``; CrateDB's default.
TRANSLOG_SYNC_INTERVAL_MS: Final = 5_000
#: A shard nobody searched for so long is not refreshed before somebody does; CrateDB's ``index.search.idle.after``.
SEARCH_IDLE_S: Final = 30.0
#: A shard nobody wrote to for so long is flushed; Elasticsearch's ``indices.memory.shard_inactive_time``.
SHARD_INACTIVE_S: Final = 300.0
#: Rows of one block of a segment: of one batch of a scan, and of what statistics are kept for.
SEGMENT_BLOCK_ROWS: Final = 65_536
#: Bytes of the rows of a block, about: blocks of big rows have fewer of them, so that merges and scans stay bounded.
SEGMENT_BLOCK_BYTES: Final = 256 * MIB
#: Columns of a block that a get has read and whose readers (1 to 2 kB) stay; those of more columns live in the column cache.
BLOCK_READERS_MAX: Final = 128
#: Bytes of a shard's manifest; a bigger file is refused before it is read.
MANIFEST_BYTES_MAX: Final = 64 * MIB
#: Bytes of rows a shard may keep in its buffer, however few shards there are; above it a write refreshes first.
SHARD_BUFFER_BYTES_MAX: Final = 128 * MIB
#: The same, however many shards there are.
SHARD_BUFFER_BYTES_MIN: Final = 1 * MIB
#: Bytes of string views and filtered columns kept for scans, over all shards of a node.
COLUMN_CACHE_BYTES_MAX: Final = 512 * MIB
#: Neighbouring segments of like size that are merged into one.
MERGE_SEGMENTS: Final = 8
#: Live bytes and rows of a merge's result; a segment near them is rewritten only for its dead rows. Lucene: 5 GB.
MERGE_BYTES_MAX: Final = 5 * 1024 * MIB
MERGE_ROWS_MAX: Final = 16_000_000
#: Segments up to this size are of the lowest level: joining them costs less than keeping them. Lucene's floor.
MERGE_FLOOR_BYTES: Final = 2 * MIB
#: Setting ``merge.scheduler.max_thread_count``: merges of one shard at a time; and merges of a node.
MERGE_THREADS_MAX: Final = 2
#: Merges of more bytes than this run one at a time on a node, so that small ones never wait for them.
MERGE_SMALL_BYTES_MAX: Final = 64 * MIB
#: What a merge leaves free on the disk beside what it writes, so that logs and refreshes of all shards go on; at most a
#: ``MERGE_SPARE_FRACTION``-th of the disk.
MERGE_SPARE_BYTES: Final = 256 * MIB
MERGE_SPARE_FRACTION: Final = 20
#: Bytes a second that big merges of a node write, together.
MERGE_BYTES_PER_S: Final = 40 * MIB
#: Files that wait to be freed or to be written, of the whole process; what comes on top frees itself at once.
FILE_ERRANDS_MAX: Final = 256
#: Segments of a shard above which a refresh joins small ones itself.
SEGMENTS_MAX: Final = 64
#: How long maintenance waits after a full disk before it tries again by itself.
MAINTENANCE_RETRY_S: Final = 5.0
#: Segments of up to so many rows are made one after the other, whatever their shards: each takes some ms in which the event loop waits for
#: the interpreter's lock, and the more threads want that, the longer.
SMALL_SEGMENT_ROWS: Final = 16_384
#: Deletes a copy remembers for replication; above it the older half is forgotten.
TOMBSTONES_MAX: Final = 1_000_000
#: Reads by key look again after so long whether files that are mapped have kept their sizes; scans and searches always look. It
#: takes the event loop 5 µs a file, and a shard that is written to has dozens.
FILE_SIZES_FRESH_S: Final = 1.0
#: Every copy's durable files are read again this often, the first time so long after it was opened.
SCRUB_INTERVAL_S: Final = 24 * 3_600.0
SCRUB_FIRST_S: Final = 600.0
#: Bytes a second that a node reads for it, and bytes at a time.
SCRUB_BYTES_PER_S: Final = 20 * MIB
SCRUB_CHUNK_BYTES: Final = 1 * MIB
#: If no fsync of a translog ends for so long and others wait, one more thread syncs; and how many more there may be.
COMMIT_PATIENCE_S: Final = 0.005
COMMIT_HELPERS_MAX: Final = 3
#: Callers waiting for group commits of a node.
DURABILITY_WAITERS_MAX: Final = 65_536

# --- snapshots -------------------------------------------------------------------------------------------------------
#: Snapshots and restores that have ended and that the cluster state remembers, for who waits for them.
SNAPSHOTS_REMEMBERED: Final = 10
#: Characters of a snapshot's name; with its id it has to be the name of a file.
SNAPSHOT_NAME_BYTES_MAX: Final = 128
#: Settings ``max_snapshot_bytes_per_sec`` and ``max_restore_bytes_per_sec`` of a repository: bytes a second of one node; CrateDB's default.
REPOSITORY_BYTES_PER_S: Final = 40 * MIB
#: Bytes that may go through at once before the rate holds.
REPOSITORY_BURST_S: Final = 0.1
#: Threads of a node that send files to repositories or fetch them.
REPOSITORY_THREADS_MAX: Final = 4
#: Bytes read or fetched at a time.
REPOSITORY_PIECE_BYTES: Final = 4 * MIB
#: Parts of one object that are sent side by side.
REPOSITORY_PARTS_IN_FLIGHT: Final = 4
#: A request to a repository, of which one that changes something must not arrive later than its claim allows: how long it may take, how long connecting may; setting ``max_retries``; how long it is tried again in all, and
#: the longest pause between two attempts.
REPOSITORY_REQUEST_S: Final = 30.0
REPOSITORY_CONNECT_S: Final = 5.0
REPOSITORY_RETRIES: Final = 3
REPOSITORY_RETRY_S: Final = 60.0
REPOSITORY_PAUSE_S: Final = 5.0
#: Characters of what a server answers that an error quotes.
REPOSITORY_ERROR_CHARACTERS: Final = 1_000
#: Objects deleted with one request.
REPOSITORY_DELETED_AT_ONCE: Final = 1_000
#: Bytes of the description of a snapshot, and of the list of all its files, as they are stored and unpacked.
SNAPSHOT_HEAD_BYTES_MAX: Final = 64 * MIB
SNAPSHOT_CONTENTS_BYTES_MAX: Final = 1024 * MIB
#: Who makes a snapshot or cleans a repository says so this often, and counts as gone when nothing was heard for so long.
REPOSITORY_CLAIM_RENEWED_S: Final = 15.0
REPOSITORY_CLAIM_S: Final = 180.0
#: How long a snapshot waits for a repository that is being cleaned, and how often it looks.
REPOSITORY_CLEANING_WAIT_S: Final = 600.0
REPOSITORY_CLAIM_LOOK_S: Final = 1.0
#: Shards of a snapshot that the master has nodes send at the same time; how often a shard is tried on other nodes.
SNAPSHOT_SHARDS_IN_FLIGHT: Final = 16
SNAPSHOT_SHARD_ATTEMPTS: Final = 5
#: How long a node lets the master wait for word of a shard, and how long a shard without primary is waited for.
SNAPSHOT_WORD_S: Final = 10.0
SNAPSHOT_PRIMARY_WAIT_S: Final = 30.0
#: How long nodes may take to say whether they can use a new repository.
REPOSITORY_VERIFY_S: Final = 60.0
#: How long a shard of a restore may be without a node that may have it, and how often that is looked at.
RESTORE_PLACE_WAIT_S: Final = 60.0
RESTORE_LOOK_S: Final = 5.0
#: Between two attempts of a master to tell the cluster how a snapshot or restore has ended.
SNAPSHOT_RETRY_S: Final = 1.0

# --- cluster ---------------------------------------------------------------------------------------------------------
#: Dropped tables and partitions whose uuids the cluster state remembers, so that a node that was away knows which of its files may go.
DROPPED_TABLES_MAX: Final = 5_000
#: Changes that the cluster state remembers by their ids, so that one whose answer was lost can be asked for again.
DONE_CHANGES_MAX: Final = 1_000
#: Commands waiting at the master for the next publication.
MASTER_QUEUE_MAX: Final = 10_000
#: Commands put into one publication.
MASTER_BATCH_MAX: Final = 1_000
#: How long a publication of nothing but started shards waits for word of the other shards of their tables.
STARTED_SHARDS_GATHER_S: Final = 0.005
#: Attempts to bring back a shard copy that fails again and again; CrateDB's ``allocation.max_retries``.
ALLOCATION_RETRIES_MAX: Final = 5
#: Setting ``cluster.max_shards_per_node``; CrateDB's default.
SHARDS_PER_NODE_MAX: Final = 1_000
#: Setting ``cluster.max_partitions_per_table``: more are nearly always a mistake, such as a partition per second.
TABLE_PARTITIONS_MAX: Final = 2_000
#: Partitions whose definitions and copies to read, as worked out last, a node keeps at hand.
PARTITION_DEFINITIONS_KEPT: Final = 20_000
#: How often a node that looks for a master in vain says whom it has found and whom not.
NO_MASTER_TOLD_S: Final = 10.0
#: Addresses that it names then.
NO_MASTER_TOLD_MAX: Final = 10
#: Peers a node asks or answers about at the same time, and seed hosts it is given.
DISCOVERY_PEERS_MAX: Final = 1_000
#: How long a provider of seed addresses may take, and the pauses after one that others run has failed: the first, the longest.
SEED_PROVIDER_TIMEOUT_S: Final = 5.0
SEED_RETRY_FIRST_S: Final = 1.0
SEED_RETRY_MAX_S: Final = 15.0
#: An answer of EC2, which counts requests, is good for so long; and how many pages of one are read.
SEED_EC2_FRESH_S: Final = 10.0
SEED_EC2_PAGES_MAX: Final = 20
#: Events waiting for the coordination core of a node; more means that it is stuck.
COORDINATION_QUEUE_MAX: Final = 20_000
#: Coordination messages kept of a node that this one is still connecting to.
COORDINATION_HELD_MAX: Final = 64
#: How long a node may answer reads by key after it has reached its master, and a master after it has reached a majority. Less than the three
#: checks of a second each that it takes to give up a silent one.
LEASE_S: Final = 2.0
#: How long a read by key waits for its node to know again that its shards are its own.
LEASE_WAIT_S: Final = 5.0
#: A command is refused when no master has been known for that long.
NO_MASTER_PATIENCE_S: Final = 1.0
#: A node without a master closes its connection to a peer that has not answered a ping for this long. Pings begin when
#: the lease ends, so the node knows less than five seconds after its last contact with the master that it is cut off.
SILENT_PEER_S: Final = 2.5
#: How often a node checks whether it is cut off.
ISOLATION_WATCH_S: Final = 0.25
#: A change whose answer was lost is asked for again so long while there is no master; then its outcome is unknown.
LOST_ANSWER_PATIENCE_S: Final = 3.0
#: How long a node that stops tries to tell the master.
LEAVE_TIMEOUT_S: Final = 1.0
#: How long a node that stops gives idle clients to read why.
GOODBYE_S: Final = 0.1
#: How long a node that stops lets running statements finish.
STOP_STATEMENTS_S: Final = 5.0
#: How long a decommissioned node goes on, so that its answer reaches who asked.
DECOMMISSION_ANSWER_S: Final = 0.2
#: How long a decommissioned node may take to leave the cluster.
NODE_STOP_TIMEOUT_S: Final = 60.0
#: How long a master that is asked to step down may take until another one is there.
STEP_DOWN_TIMEOUT_S: Final = 5.0
#: A master that is still there after this is asked again: one that was between two terms has not heard.
STEP_DOWN_PATIENCE_S: Final = 0.5
#: The state log is written anew when its changes have outgrown its first record by this.
STATE_LOG_BYTES_MIN: Final = 1 * MIB
#: Space the state log keeps reserved behind its end, so that tables can be dropped when rows have filled the disk.
STATE_LOG_RESERVE_BYTES: Final = 1 * MIB
#: Between two attempts to write the cluster state to a disk that is full.
STATE_LOG_RETRY_S: Final = 0.5
#: How long a client's DDL waits for the commit.
DDL_TIMEOUT_S: Final = 30.0

#: Longer patterns are refused: to compile one takes a microsecond or more a character, and nobody can stop it.
REGEX_PATTERN_CHARS_MAX: Final = 32_768
LIKE_PATTERN_CHARS_MAX: Final = MIB
#: Items of a regular expression when its counted repetitions are written out, as the compiler does: 300 bytes each.
REGEX_EXPANDED_ITEMS_MAX: Final = 100_000
#: Compiled patterns are kept for the next row or statement while they have at most so many items together.
PATTERN_CACHE_ITEMS_MAX: Final = 200_000
#: Time one match of a regular expression may take: a quarter of a second and a microsecond per character of the text.
REGEX_S: Final = 0.25
REGEX_CHARACTER_S: Final = 0.000_001
#: What an analyzer may make of one text in all its steps: words (and matches), characters of all of them together.
ANALYSIS_TOKENS_MAX: Final = 4_000_000
ANALYSIS_CHARACTERS_MAX: Final = 128 * MIB
#: Filters of an analyzer that CREATE ANALYZER makes, of each kind.
ANALYZER_FILTERS_MAX: Final = 64
#: An index that is built waits for an expression so many times as long as the statement that wrote the text.
ANALYSIS_BUILD_PATIENCE: Final = 4.0

# --- mirrors: resizes and subscriptions ------------------------------------------------------------------------------

#: Rows, deletes and bytes in one page of a shard's changes; a single row may be bigger.
CHANGE_PAGE_ROWS: Final = 65_536
CHANGE_PAGE_BYTES: Final = 4 * MIB
#: Pages that the mirrors of a node fetch and write at the same time, for resizes and for each subscription.
MIRROR_PAGES_IN_FLIGHT: Final = 4
#: A mirror that has all rows asks again after this time; later if those of a node would ask more often than so many times a second.
MIRROR_POLL_S: Final = 0.25
MIRROR_POLLS_PER_S: Final = 100
#: Pauses of a mirror that meets an error; it tries for as long as it is wanted.
MIRROR_RETRY_FIRST_S: Final = 0.02
MIRROR_RETRY_MAX_S: Final = 2.0
#: How often the progress of mirrors goes into the cluster state.
MIRROR_CHECKPOINT_S: Final = 5.0
#: A table stays sealed so long at most; then it is written again, for at least as long, before the next attempt.
RESIZE_SEAL_S: Final = 5.0
RESIZE_SEALS_MAX: Final = 20
#: The primary terms of new shards begin so far above the old ones, so that no ``_seq_no`` and ``_primary_term`` mean two versions.
RESIZE_TERM_GAP: Final = 1_000
#: A running statement, or a subscriber that was away, finds its table after so many resizes.
FORMER_IDENTITIES_KEPT: Final = 32
#: How often a subscriber's master asks for new tables, partitions and columns; how long a connection and an answer may take.
PUBLISHER_WATCH_S: Final = 1.0
PUBLISHER_CONNECT_S: Final = 10.0
PUBLISHER_REQUEST_S: Final = 60.0

#: Setting ``cluster.retention.interval``, and how often a node looks whether that time has passed.
RETENTION_INTERVAL_MS: Final = 60_000
RETENTION_WATCH_S: Final = 1.0

# --- what PostgreSQL's clients bring ---------------------------------------------------------------------------------

#: Arrays and objects inside each other in a jsonb value.
JSONB_DEPTH_MAX: Final = 200
#: A jsonb number with a larger exponent keeps it, instead of being written out.
JSONB_PLAIN_EXPONENT_MAX: Final = 400
#: What a statement keeps in memory between two of its steps: the rows that a MERGE changes, the RETURNING of a WITH.
STEP_ROWS_MAX: Final = 100_000
STEP_BYTES_MAX: Final = 16 * MIB
SAVEPOINTS_MAX: Final = 100_000
#: How often a node looks for temporary tables whose session has ended.
TEMPORARY_SWEEP_S: Final = 1.0
#: Comments are part of the cluster state.
COMMENT_CHARS_MAX: Final = 8192
#: Numbers of a sequence that a node reserves ahead: at first, and at most, doubling in between. A restart skips what is left of them.
SEQUENCE_RANGE_MIN: Final = 32
SEQUENCE_RANGE_MAX: Final = 65_536
#: A range is at most one in so many of the numbers that are left.
SEQUENCE_RANGE_SHARE: Final = 256
#: Reservations in a row that other nodes were quicker with.
SEQUENCE_CONFLICTS_MAX: Final = 100

# --- what users define -----------------------------------------------------------------------------------------------

#: Types, functions, servers, user mappings and foreign tables together: they are in the cluster state.
CATALOG_OBJECTS_MAX: Final = 10_000
#: Labels of an enum, and bytes of one (PostgreSQL's): every plan that reads a column carries them.
ENUM_LABELS_MAX: Final = 1_000
ENUM_LABEL_BYTES_MAX: Final = 63
#: Attributes of a composite type with those of the types in it, and types in types: each level doubles the quotes of a value.
COMPOSITE_ATTRIBUTES_MAX: Final = 1_600
COMPOSITE_DEPTH_MAX: Final = 6
#: What a user's function may take for one batch of rows, the memory of its process, and its answer.
FUNCTION_CALL_S: Final = 10.0
FUNCTION_MEMORY_BYTES: Final = 512 * MIB
FUNCTION_RESULT_BYTES_MAX: Final = 64 * MIB
FUNCTION_SOURCE_CHARS_MAX: Final = 64 * KIB
#: Processes of functions that work at once, and as many again that wait for work; each is used for so long.
FUNCTION_PROCESSES_MAX: Final = 4
FUNCTION_PROCESS_LIFE_S: Final = 120
#: Between two looks whether its statement is still wanted.
FUNCTION_POLL_S: Final = 0.02

# --- files and other databases ---------------------------------------------------------------------------------------

#: Rows by which a query infers the types of a file, unless it says another number.
FILE_SAMPLE_ROWS: Final = 20_000
#: Columns of a file. Objects with more levels or keys than these have no declared parts.
FILE_COLUMNS_MAX: Final = 10_000
FILE_DEPTH_MAX: Final = 16
FILE_OBJECT_KEYS_MAX: Final = 200
#: Skipped rows that a statement names in warnings, and likewise its notes on files; and the length of each.
FILE_WARNINGS_MAX: Final = 20
FILE_WARNING_CHARACTERS_MAX: Final = 1_000
#: Different calls of read_csv and its kin in one statement, and how many of them a node remembers.
FILE_CALLS_MAX: Final = 64
#: Rows of a Parquet file that a query takes at once.
FILE_BATCH_ROWS: Final = 65_536
PARQUET_ROW_GROUP_BYTES: Final = 16 * MIB
#: Threads that wait for files and servers, on behalf of queries.
EXTERNAL_THREADS_MAX: Final = 16
#: For a connection to another server, and for each piece of a file from there.
REMOTE_TIMEOUT_S: Final = 30.0
REDIRECTS_MAX: Final = 5
#: Connections that one object store has open through its proxy, and the bytes that the proxy copies at a time.
STORE_CONNECTIONS_MAX: Final = 256
STORE_RELAY_BYTES: Final = MIB
#: The request line or status line and the headers that are exchanged with an HTTP proxy.
PROXY_HEAD_BYTES_MAX: Final = 64 * KIB
#: A Parquet file that has to be fetched whole, because its server gives no ranges.
DOWNLOAD_BYTES_MAX: Final = 16 * 1024 * MIB
#: COPY statements that go on while no client waits for them.
BACKGROUND_COPIES_MAX: Final = 16
#: Between the notices that say how far a COPY is.
COPY_NOTICE_S: Final = 2.0
#: Rows that are fetched from another database at once, and connections of a node to such databases.
FOREIGN_BATCH_ROWS: Final = 10_000
FOREIGN_CONNECTIONS_MAX: Final = 32
#: Conditions with more constants are tested here.
FOREIGN_PARAMETERS_MAX: Final = 10_000
#: A blob is stored in rows of this size. It is part of the format on disk.
BLOB_PART_BYTES: Final = 256 * KIB

# --- large queries ---------------------------------------------------------------------------------------------------

#: Shards, segments and blocks that the statistics of a column are made of.
STATISTICS_SAMPLE: Final = 32
#: More groups than these, by the statistics, are merged on all nodes instead of on the handler.
GATHERED_GROUPS_MAX: Final = 100_000
#: Blocks whose sketches are put together for one column.
SKETCHES_MAX: Final = 512
#: An OR with more conditions in its branches is not taken apart.
SPLIT_DISJUNCTION_PARTS_MAX: Final = 64
#: A scan of more rows is not read before it is known which of them are needed.
EAGER_SCAN_ROWS_MAX: Final = 65_536
#: Rows of a step that runs before its fragment; with more it is given up.
EARLY_ROWS_MAX: Final = 1_000_000
#: The largest LIMIT whose rows are chosen before their other columns are read.
TOP_ROWS_MAX: Final = 10_000
#: Keys of a join are a table of bytes if the greatest is no further from the least, else a sorted list.
JOIN_FILTER_SPAN_MAX: Final = 32 * MIB
#: Values of all blocks of a column for which a condition or a key is computed instead of for the rows.
DICTIONARY_VALUES_MAX: Final = 500_000
#: Indexes of blocks that wait to be built: each takes milliseconds.
CACHE_ORDERS_MAX: Final = 2_048
#: Values of an IN that are looked up in such indexes.
INDEX_VALUES_MAX: Final = 16
#: Fragments over more rows take turns: one at a time for so much of the engine's pool, and at least two.
HEAVY_FRAGMENT_ROWS: Final = 4_000_000
HEAVY_FRAGMENT_BYTES: Final = 256 * MIB
#: Files into which the rows of groups go that do not fit the pool, and the bytes of rows that are dealt out to them at once.
GROUP_PARTS: Final = 32
GROUP_CHUNK_BYTES: Final = 16 * MIB
#: The nice value of the engine's threads above the node's: beside another thread they get a tenth of a processor.
ENGINE_NICENESS: Final = 10
#: The least ``memory.limit``, and the least that ``memory.operation_limit`` counts as.
NODE_MEMORY_BYTES_MIN: Final = 256 * MIB
OPERATION_MEMORY_BYTES_MIN: Final = 1 * MIB
#: How often a node looks whether its memory has changed by so much; then it gives back what is free.
TRIM_INTERVAL_S: Final = 2.0
TRIM_CHANGE_BYTES: Final = 96 * MIB
#: With no more memory than this, what is freed goes back to the system at once, which makes large groups and joins slower.
TIGHT_MEMORY_BYTES: Final = 4_096 * MIB
#: Statements of which a node keeps figures for EXPLAIN ANALYZE.
PROFILES_MAX: Final = 64
#: The engine decodes Parquet files itself if they are no more.
DECODED_FILES_MAX: Final = 1_024
#: Larger batches travel uncompressed: their receiver unpacks them on the event loop.
COMPRESSED_BATCH_BYTES_MAX: Final = 2 * MIB

# --- monitoring ------------------------------------------------------------------------------------------------------

#: Of a statement's text in logs and traces.
REPORTED_STATEMENT_CHARS_MAX: Final = 2_000
#: Tokens of a statement that are searched for secrets one by one. Beyond them, a secret masks all that follows it.
MASKED_TOKENS_MAX: Final = 1_000
TRACEPARENT_CHARS_MAX: Final = 64
#: For one request to the collector of traces.
TRACES_TIMEOUT_S: Final = 2
#: How often the event loop's delay is measured.
LOOP_PROBE_INTERVAL_S: Final = 0.5
#: The command line shows how far something is that takes longer, and then looks so often.
PROGRESS_AFTER_S: Final = 2.0
PROGRESS_INTERVAL_S: Final = 0.5
