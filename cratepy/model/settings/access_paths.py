"""Declares the access paths, which are the shortcuts that a statement may take, and runs them.

Every access path returns the same result as the general path, only faster. ``SET closed_access_paths = 'few_rows,
rollups'`` (or ``'all'``) disables ("closes") paths for a session: if a result changes, that path has a bug. The setting
is sent with the statement, so it applies on every node.

:func:`run_path` checks that setting, tries the path, and notes for the statement whether the path was taken or why it
declined. EXPLAIN ANALYZE, sys.jobs_log and the metrics show those notes. The functions here may be called on any
thread. See docs/architecture/indexes.md#access-paths, whose table is generated from :class:`AccessPath`.

EXPLAIN ANALYZE has to show what a client's query does, so no path may look at ``is_profiled``. A query never waits for
the notes of other nodes, so those of a node whose rows a LIMIT no longer needed are missing.

To add a path:

1. Add its record to ``AccessPath``, which says whether it supports transactions, and run ``make reference``.
2. Call ``run_path`` with a function that returns its result, ``Declined`` with a reason for users, or None if the
   statement has nothing to do with the path. Use ``take_path`` for a mere decision. If the outcome is known only later,
   call ``may_try`` first and then ``note_path``.
3. If it helps only large inputs, ask ``pays``, which ``force_optimizations = on`` overrides for tests.
4. Add a record with ``takes`` to the corpus, and a workload to ``benchmarks/access_paths/workloads.py``. Enter that
   workload and its saving in the manual's table.

To remove a path, move its name to ``FORMER_NAMES``, so that settings which name it keep working.
"""

from __future__ import annotations

import functools
import threading
import time
from collections.abc import Awaitable, Callable, Mapping
from enum import StrEnum
from typing import Final, Protocol, Self

import msgspec

from cratepy.errors import SQLParseError
from cratepy.model.catalog.schema import SettingValue

#: The values of ``closed_access_paths`` that a node keeps in parsed form.
CLOSED_PATH_LISTS_MAX: Final = 256


#: The session setting that lists the disabled access paths.
CLOSED_PATHS: Final = "closed_access_paths"
#: The session setting that makes paths apply even where they do not pay.
FORCE_OPTIMIZATIONS: Final = "force_optimizations"
#: The reason in the note of a path that was taken, and in that of a path that the session has closed.
TAKEN: Final = ""
CLOSED: Final = "it is closed"

_READS, _WRITES, _BOTH = ("reads",), ("writes",), ("reads", "writes")
_ANY_SESSION, _NO_TRANSACTIONS = True, False


class AccessPath(StrEnum):
    """A shortcut that a session can disable. Each value is the name used in ``closed_access_paths``."""

    #: The statements that it speeds up: "reads", "writes" or both.
    serves: tuple[str, ...]
    #: False if it would read around the views of a transaction or write around its drafts, and so is closed for it.
    #: Otherwise it takes its shards from ``resolve_shards`` or ``RowReader``, or declines what it cannot do.
    supports_transactions: bool
    #: The modules that implement it, separated by commas.
    modules: str
    #: What it applies to, and what happens instead if it is closed. Both are Markdown.
    description: str
    when_closed: str
    #: The path that stands for this one together with others, if there is one. See ``GROUPS``.
    group: AccessPath | None
    #: This path, followed by its group if it has one.
    with_group: tuple[AccessPath, ...]

    def __new__(
        cls,
        name: str,
        serves: tuple[str, ...],
        supports_transactions: bool,
        modules: str,
        description: str,
        when_closed: str,
    ) -> Self:
        path = str.__new__(cls, name)
        path._value_ = name
        path.serves, path.modules, path.description, path.when_closed = serves, modules, description, when_closed
        path.supports_transactions = supports_transactions
        return path

    # fmt: off
    EVENT_LOOP = (
        "event_loop", _BOTH, _ANY_SESSION, "execution.fast_path, execution.short_fragments",
        "Key lookups, constants, short full-text searches, scans and PromQL queries whose last execution was short, "
        "and small writes. They finish, or start on the row's node, in the socket's read callback.",
        "The statement runs in a task, and its scans on a thread.",
    )
    KEY_READS = (
        "key_reads", _READS, _ANY_SESSION, "sql.plan.direct_reads, sql.plan.key_leaves, execution.scan.key_reads",
        "Rows by primary key, alone or within any query",
        "The table is scanned.",
    )
    PLAN_TEMPLATES = (
        "plan_templates", _BOTH, _ANY_SESSION,
        "statements.session.plan_templates, sql.parse.literal_slots, sql.plan.generic_plans",
        "A query that differs from known ones only in the literals of its conditions, an INSERT of a few rows that "
        "differs only in their values, or a statement that differs only in its comments",
        "Each text is compiled.",
    )
    ROW_COUNTS = (
        "row_counts", _READS, _NO_TRANSACTIONS, "sql.plan.direct_reads, execution.scan.table_counts",
        "`SELECT count(*) FROM t`",
        "A scan counts the rows.",
    )
    UNNESTED_ARRAYS = (
        "unnested_arrays", _BOTH, _ANY_SESSION, "execution.rows.unnested_arrays",
        "Arrays that come with the statement, as in `SELECT * FROM unnest($1, $2)` or `SELECT unnest($1), "
        "unnest($2)`, alone or in an INSERT",
        "The engine unnests them.",
    )
    FEW_ROWS = (
        "few_rows", _READS, _ANY_SESSION, "execution.rows.executor",
        "A SELECT without FROM, and filters, projections, sorts and counts over a few rows, computed in Python",
        "The engine runs them.",
    )
    SMALL_BATCHES = (
        "small_batches", _BOTH, _ANY_SESSION, "execution.rows.array_executor, execution.rows.batch_expressions",
        "Filters, aggregations, windows, equi-joins, sorts, limits and unions over up to 65,536 rows, or twice as many "
        "that are only grouped, and the expressions of a write, such as `date_trunc('day', ts)`. NumPy and Arrow "
        "compute them.",
        "The engine runs them.",
    )
    SHORT_FRAGMENTS = (
        "short_fragments", _READS, _ANY_SESSION, "execution.distributed.short_queries, execution.local_operators",
        "Phases over few rows, which run in one call. A query of such phases needs no task of its own, and each other "
        "node replies to one request with its rows.",
        "The engine streams its results, and rows travel between nodes in streams.",
    )
    TEXT_INDEX = (
        "text_index", _READS, _ANY_SESSION,
        "sql.plan.optimizer, execution.scan.indexes.text_index, execution.scan.index_scans",
        "MATCH, and selective `=`, IN and LIKE on columns with a text index",
        "Every row is tested.",
    )
    VECTOR_INDEX = (
        "vector_index", _READS, _ANY_SESSION, "storage.read.vectors",
        "`knn_match` in large segments. **The index may miss a neighbour.**",
        "All vectors are compared.",
    )
    OBJECT_PARTS = (
        "object_parts", _READS, _ANY_SESSION, "sql.plan.optimizer",
        "Sub-columns of objects, read from their own stored columns",
        "They are extracted from the whole objects. A primary key inside an object is read as without `key_reads`.",
    )
    BLOCK_STATISTICS = (
        "block_statistics", _READS, _ANY_SESSION, "execution.scan.pruning",
        "The group of the next three paths, which skip blocks by the ranges of values that the filter allows",
        "All blocks are read, and no other [index](indexes.md) is told those ranges.",
    )
    BLOCK_BOUNDS = (
        "block_bounds", _READS, _ANY_SESSION, "execution.scan.indexes.block_bounds",
        "Skipping blocks by their minimum, maximum and count of NULLs, and the row groups of Parquet files",
        "Those blocks are read.",
    )
    BLOCK_FILTERS = (
        "block_filters", _READS, _ANY_SESSION, "execution.scan.indexes.block_filters, storage.segment.block_filters",
        "Skipping blocks whose stored filter has none of the values of `=` or IN",
        "Those blocks are read.",
    )
    WORD_FILTERS = (
        "word_filters", _READS, _ANY_SESSION, "execution.scan.indexes.word_filters, storage.segment.word_filters",
        "Skipping the rows and columns of logs whose stored filter lacks a word of a search",
        "Those rows and columns are read.",
    )
    TERM_TESTS = (
        "term_tests", _READS, _ANY_SESSION, "execution.scan.indexes.term_tests, storage.read.term_search",
        "Testing the terms of a search in dictionaries and in the stored parts of objects",
        "The engine tests them in whole values.",
    )
    BOUNDING_BOXES = (
        "bounding_boxes", _READS, _ANY_SESSION, "execution.scan.indexes.bounding_boxes, execution.scan.nearest_points",
        "A radius, `within` and `intersects` with a constant, and ORDER BY `distance` with LIMIT",
        "The function is computed for every row.",
    )
    TIME_SLICES = (
        "time_slices", _READS, _ANY_SESSION, "execution.scan.indexes.time_slices, storage.read.time_slices",
        "Aggregations of all series over a part of the time of a sorted run",
        "All blocks of the run are read.",
    )
    ROW_SELECTION = (
        "row_selection", _READS, _ANY_SESSION, "execution.scan.indexes.order",
        "The group of the next five paths, by which a scan applies conditions itself if few rows pass",
        "The engine tests every row of the blocks.",
    )
    SERIES_DIRECTORIES = (
        "series_directories", _READS, _ANY_SESSION,
        "execution.scan.indexes.series_directories, storage.series.series_selection",
        "Conditions on columns that are constant in a series, and PromQL's matchers, in sorted segments",
        "The later indexes or the engine test the rows of all series.",
    )
    STORED_INDEXES = (
        "stored_indexes", _READS, _ANY_SESSION,
        "execution.scan.lookups.few_rows, execution.scan.indexes.sorted_indexes",
        "Selective conditions, and ORDER BY with LIMIT, by the indexes of CREATE INDEX",
        "The blocks are scanned.",
    )
    ADAPTIVE_INDEXES = (
        "adaptive_indexes", _READS, _ANY_SESSION, "execution.scan.indexes.sorted_indexes, storage.read.segment_indexes",
        "The same, by the indexes that a node builds in memory for the columns that scans keep asking about",
        "All rows of the blocks are compared.",
    )
    COMPARISONS = (
        "comparisons", _READS, _ANY_SESSION, "execution.scan.indexes.comparisons",
        "`=`, IN and ranges with constants, tested with NumPy on numbers, dictionary codes and strings",
        "They stay in the filter.",
    )
    DICTIONARY_FILTERS = (
        "dictionary_filters", _READS, _ANY_SESSION, "execution.scan.indexes.dictionary_filters",
        "Any condition on one column, evaluated once for each value of a dictionary",
        "It is evaluated for each row.",
    )
    LEADING_ROWS = (
        "leading_rows", _READS, _ANY_SESSION,
        "execution.scan.leading_rows, storage.series.series_groups, execution.scan.late_materialization, "
        "execution.scan.searches.top_k, execution.distributed.partition_rounds",
        "The first rows in an order, overall or in each group: ORDER BY with LIMIT, also by `_score` or by time "
        "bucket, `min`, `max`, `min_by`, `max_by` and DISTINCT ON. Also any one row of each group of series, for "
        "DISTINCT.",
        "All selected columns of all rows are read and sorted.",
    )
    CODE_GROUPS = (
        "code_groups", _READS, _ANY_SESSION, "execution.scan.block_groups",
        "Simple aggregates by time buckets and tags, computed from dictionary codes and cached for each block",
        "The engine groups the values.",
    )
    LOOKUP_JOINS = (
        "lookup_joins", _READS, _ANY_SESSION, "sql.plan.lookups.joins, execution.distributed.key_inputs",
        "Joins and subqueries with a small input. It runs first, and its keys become a condition of the other scans.",
        "Those tables are read without that condition, and `early_limits` is closed too.",
    )
    EARLY_LIMITS = (
        "early_limits", _READS, _ANY_SESSION, "sql.plan.lookups.pages",
        "A LIMIT above left joins and subqueries, and an ordered page of an inner join, which is read in rounds",
        "All rows are joined first.",
    )
    JOIN_RULES = (
        "join_rules", _READS, _ANY_SESSION, "sql.plan.join_rules.rewriting",
        "[Joins that would test many pairs](compiler.md): EXISTS on keys that repeat, joins on OR and on arrays, "
        "and long lists of row values",
        "All pairs with equal keys are tested.",
    )
    JOIN_FILTERS = (
        "join_filters", _READS, _ANY_SESSION, "execution.scan.runtime_filters, sql.plan.distribute.key_filters",
        "The keys of a join's smaller side filter the scans of its other side, on whichever nodes those run",
        "The join drops the rows.",
    )
    UNDECLARED_KEYS = (
        "undeclared_keys", _READS, _ANY_SESSION, "execution.scan.undeclared_keys",
        "A join runs like one on a primary key if the values of an input prove that its key is unique",
        "The join checks for cancellation.",
    )
    RANGE_JOINS = (
        "range_joins", _READS, _ANY_SESSION, "execution.engine.rewrite.range_joins",
        "Joins and subqueries on inequalities, ranges and overlaps, which [search a sorted side](queries.md)",
        "All pairs with equal keys are tested.",
    )
    SHARED_GROUPS = (
        "shared_groups", _READS, _ANY_SESSION, "sql.plan.distribute.common_subplans, execution.scan.reduction",
        "The same aggregation of the same tables twice in a statement or its subqueries",
        "Each one is computed.",
    )
    SUBTOTALS = (
        "subtotals", _READS, _ANY_SESSION, "sql.analyze.query.grouping_sets",
        "ROLLUP, CUBE and GROUPING SETS whose aggregates can be split",
        "Every row is aggregated once for each set.",
    )
    ROLLUPS = (
        "rollups", _READS, _NO_TRANSACTIONS, "sql.plan.rollups.matching",
        "Aggregations of a table that can be computed from one of its [rollups](lifecycle.md#rollups)",
        "The table's rows are aggregated.",
    )
    WHOLE_SCANS = (
        "whole_scans", _READS, _ANY_SESSION, "execution.engine.input_tables",
        "Scans that fit in memory, read before the engine starts",
        "They are streamed block by block.",
    )
    IN_MEMORY = (
        "in_memory", _READS, _ANY_SESSION, "execution.engine.engine, execution.distributed.phases",
        "Aggregations and joins that fit in the memory pool",
        "They spill whatever their size: groups go through files, and joins use sort-merge.",
    )
    FILES_IN_ENGINE = (
        "files_in_engine", _READS, _ANY_SESSION, "execution.engine.parquet, execution.engine.streamed_inputs",
        "Local files whose rows are grouped or sorted. The engine decodes Parquet itself, and consumes the chunks of "
        "a query's only file as they are read.",
        "All rows are read first, into memory and then into a file.",
    )
    TABLE_SIZES = (
        "table_sizes", _READS, _ANY_SESSION, "sql.compiler",
        "Join order by estimated size, and broadcasts of small join inputs",
        "Joins run in the written order, partitioned by their keys.",
    )
    REPLICA_READS = (
        "replica_reads", _READS, _NO_TRANSACTIONS, "sql.plan.distribute.placement",
        "Scans of tables with replicas, which read the nearest copies or those that spread the load, and joins with "
        "a table that has a copy on every node",
        "The primaries are read.",
    )
    SHARD_PRUNING = (
        "shard_pruning", _READS, _ANY_SESSION, "plan_analysis.shard_pruning",
        "`=`, IN and `= ANY` on the routing column, with literals or parameters",
        "All shards are read.",
    )
    COLOCATION = (
        "colocation", _READS, _ANY_SESSION, "sql.plan.distribute.locality",
        "GROUP BY, DISTINCT, windows, set operations and joins on the routing columns, which run on the nodes that "
        "hold the rows",
        "Rows or partial groups are exchanged.",
    )
    SKEWED_KEYS = (
        "skewed_keys", _READS, _ANY_SESSION, "execution.distributed.key_summaries",
        "Joins of two partitioned sides. The rows of a very frequent key are spread over all nodes.",
        "One node joins all rows of a key.",
    )
    TOP_GROUPS = (
        "top_groups", _READS, _ANY_SESSION, "execution.distributed.key_summaries",
        "`ORDER BY count(…) DESC LIMIT k` above groups that are merged on several nodes",
        "All partial groups are exchanged.",
    )
    SINGLE_WRITES = (
        "single_writes", _WRITES, _ANY_SESSION, "execution.writes.rows.program",
        "INSERT of a few rows, and UPDATE and DELETE of one row by its key",
        "The rows are processed in Arrow columns.",
    )
    KEY_CHANGES = (
        "key_changes", _WRITES, _ANY_SESSION, "execution.writes.single_changes, execution.writes.batched_changes",
        "An UPDATE by key or an upsert of one row, which its primary gets as a request, and a batch of UPDATEs "
        "by key, whose items share their round trips",
        "The handler node fetches each row, and sends it back.",
    )
    PLACED_WRITES = (
        "placed_writes", _WRITES, _NO_TRANSACTIONS, "execution.distributed.placed_writes",
        "A large UPDATE, DELETE, INSERT from a query or CREATE TABLE AS, for which each node writes the rows that it "
        "has found",
        "All rows pass through the handler node.",
    )
    KNOWN_OBJECTS = (
        "known_objects", _WRITES, _ANY_SESSION, "execution.writes.rows.known_objects",
        "Written objects that have no new key and whose values already have the right types",
        "Every key is cast and fitted.",
    )
    SERIES_ROWS = (
        "series_rows", _WRITES, _NO_TRANSACTIONS, "execution.writes.batches.series_columns",
        "The samples and points of agents, in a table with the layout that their protocol creates. A series that the "
        "shard knows needs no ids, and its labels are neither read nor logged.",
        "Every row has its labels and an id. An agent has no SET, so close it for its user with ALTER USER.",
    )
    ID_POOLS = (
        "id_pools", _WRITES, _ANY_SESSION, "execution.writes.rows.id_pools",
        "Small batches and consecutive single rows for a table without a primary key, whose generated ids all route "
        "to one shard",
        "The rows are spread over all shards.",
    )
    COMBINED_INSERTS = (
        "combined_inserts", _WRITES, _NO_TRANSACTIONS, "execution.writes.combining",
        "Small HTTP bulk inserts of one statement that arrive together",
        "Each request is written on its own.",
    )
    LITERAL_ROWS = (
        "literal_rows", _WRITES, _ANY_SESSION, "sql.parse.parser",
        "Long VALUES lists of literals",
        "The grammar parses them.",
    )
    # fmt: on


_BY_NAME: Final = {path.value: path for path in AccessPath}
PATHS_WITHOUT_TRANSACTIONS: Final = tuple(path for path in AccessPath if not path.supports_transactions)
#: Closing a group closes its members. A statement that takes a member is also noted to have taken the group.
GROUPS: Final[Mapping[AccessPath, tuple[AccessPath, ...]]] = {
    AccessPath.BLOCK_STATISTICS: (
        AccessPath.BLOCK_BOUNDS,
        AccessPath.BLOCK_FILTERS,
        AccessPath.WORD_FILTERS,
        AccessPath.TIME_SLICES,
    ),
    AccessPath.ROW_SELECTION: (
        AccessPath.SERIES_DIRECTORIES,
        AccessPath.STORED_INDEXES,
        AccessPath.ADAPTIVE_INDEXES,
        AccessPath.COMPARISONS,
        AccessPath.TERM_TESTS,
        AccessPath.DICTIONARY_FILTERS,
    ),
}
for _path in AccessPath:
    _path.group = next((group for group, members in GROUPS.items() if _path in members), None)
    _path.with_group = (_path,) if _path.group is None else (_path, _path.group)
#: The names of earlier versions, which are still accepted: each with the path that now does its job, or None.
FORMER_NAMES: Final[Mapping[str, AccessPath | None]] = {
    "key_texts": AccessPath.PLAN_TEMPLATES,
    "top_k": AccessPath.LEADING_ROWS,
    "late_reading": AccessPath.LEADING_ROWS,
    "column_index": AccessPath.ROW_SELECTION,
    "code_filters": AccessPath.ROW_SELECTION,
    "constant_rows": AccessPath.FEW_ROWS,
    "direct_kernels": AccessPath.SMALL_BATCHES,
    "small_queries": AccessPath.SHORT_FRAGMENTS,
}


class PathWork(msgspec.Struct, array_like=True):
    """What a path did for a statement that is measured, summed over its attempts. None stands for not counted."""

    rows: int | None = None
    blocks: int | None = None
    seconds: float | None = None


#: The notes of a statement, in the order in which they were first made. A key is the name of a path and its reason for
#: declining, or TAKEN. A path that is tried several times can have several notes.
PathNotes = dict[tuple[str, str], PathWork | None]
_WORK_LOCK: Final = threading.Lock()


class PathScope(Protocol):
    """A statement for which paths are tried: its ``StatementContext``, or its :class:`PlanningScope`."""

    @property
    def settings(self) -> Mapping[str, SettingValue]: ...
    @property
    def path_notes(self) -> PathNotes: ...
    @property
    def is_profiled(self) -> bool: ...


class PlanningScope(msgspec.Struct, frozen=True):
    """The scope of a statement that is being compiled. Its notes stay with the plan, and count for every execution."""

    settings: Mapping[str, SettingValue] = {}
    path_notes: PathNotes = {}
    is_profiled: bool = False


class Declined(msgspec.Struct, frozen=True):
    """The answer of a path that leaves a statement to the general path.

    Users read the ``reason``, which completes "declined because". It must hold no value or count of a statement, and
    no name that its user may not see.
    """

    reason: str


def run_path[*Arguments, T](
    path: AccessPath, scope: PathScope, attempt: Callable[[*Arguments], T | Declined | None], *arguments: *Arguments
) -> T | None:
    """Call ``attempt`` unless the path is closed, and note the outcome. Return its result if the path was taken.

    ``attempt`` returns None if the statement has nothing to do with the path, which leaves no note.
    """
    if not may_try(path, scope):
        return None
    started = time.perf_counter() if scope.is_profiled else None
    return _note_outcome(path, scope, attempt(*arguments), started)


async def run_path_async[*Arguments, T](
    path: AccessPath,
    scope: PathScope,
    attempt: Callable[[*Arguments], Awaitable[T | Declined | None]],
    *arguments: *Arguments,
) -> T | None:
    """Do what :func:`run_path` does, for an attempt that waits."""
    if not may_try(path, scope):
        return None
    started = time.perf_counter() if scope.is_profiled else None
    return _note_outcome(path, scope, await attempt(*arguments), started)


def take_path(path: AccessPath, scope: PathScope, *, unless: str = TAKEN) -> bool:
    """Run a path that is only a decision. Return True if it is open and ``unless`` gives no reason to decline."""
    if not may_try(path, scope):
        return False
    scope.path_notes.setdefault((path, unless), None)
    return not unless


def pays(scope: PathScope, is_worthwhile: bool) -> bool:
    """Return a path's own estimate of whether it pays, or True if paths are forced."""
    return is_worthwhile or is_forced(scope)


def is_forced(scope: PathScope) -> bool:
    """Return True if paths apply whatever the size of the input, which lets tests reach them with small tables.

    Closing ``short_fragments`` implies it.
    """
    if (closed := scope.settings.get(CLOSED_PATHS)) and AccessPath.SHORT_FRAGMENTS in _parse_closed_paths(closed):
        return True
    return scope.settings.get(FORCE_OPTIMIZATIONS) == "on"


def is_closed(path: AccessPath, scope: PathScope) -> bool:
    """Return True if the session has closed the path or its group. Unlike :func:`may_try`, this leaves no note."""
    closed = scope.settings.get(CLOSED_PATHS)
    if not closed:
        return False
    return path in _parse_closed_paths(closed)


def may_try(path: AccessPath, scope: PathScope) -> bool:
    """Return True if the path is open, and otherwise note that it is closed.

    A path whose outcome is known only later, or elsewhere, calls this first and then :func:`note_path`.
    """
    closed = scope.settings.get(CLOSED_PATHS)
    if not closed or path not in _parse_closed_paths(closed):
        return True
    scope.path_notes[path, CLOSED] = None
    return False


def note_path(
    path: AccessPath, scope: PathScope, reason: str = TAKEN, *, rows: int | None = None, blocks: int | None = None
) -> None:
    """Note that a path was taken, or its reason for declining.

    ``rows`` and ``blocks`` are what the path returned or left to be read. They are kept only under EXPLAIN ANALYZE.
    """
    if scope.is_profiled:
        add_notes(scope.path_notes, {(path, reason): PathWork(rows, blocks)})
    else:
        scope.path_notes[path, reason] = None


def add_notes(notes: PathNotes, more: PathNotes) -> None:
    """Add ``more`` to the notes of a statement, summing the work of equal notes."""
    with _WORK_LOCK:
        for key, work in more.items():
            known = notes.get(key)
            if known is not None and work is not None:
                pairs = zip(msgspec.structs.astuple(known), msgspec.structs.astuple(work), strict=True)
                notes[key] = PathWork(*(new if old is None else old + (new or 0) for old, new in pairs))
            else:
                notes[key] = known or work


def take_notes(notes: PathNotes) -> PathNotes:
    """Remove and return the notes made so far, to send them to the handler node."""
    with _WORK_LOCK:
        return {key: notes.pop(key) for key in list(notes)}


def _note_outcome[T](
    path: AccessPath, scope: PathScope, outcome: T | Declined | None, started: float | None
) -> T | None:
    if outcome is None:
        return None
    reason, result = (outcome.reason, None) if isinstance(outcome, Declined) else (TAKEN, outcome)
    if started is None:
        scope.path_notes[path, reason] = None
    else:
        add_notes(scope.path_notes, {(path, reason): PathWork(seconds=time.perf_counter() - started)})
    return result


@functools.lru_cache(maxsize=CLOSED_PATH_LISTS_MAX)
def _parse_closed_paths(text: SettingValue) -> frozenset[AccessPath]:
    """Return the paths that a canonical value closes, including the members of its groups."""
    named = _parse_named_paths(text)
    return named.union(*(GROUPS.get(path, ()) for path in named))


def _parse_named_paths(text: SettingValue) -> frozenset[AccessPath]:
    """Return the paths that a canonical value names. It may come from a node of another version."""
    paths = (_BY_NAME.get(name) or FORMER_NAMES.get(name) for name in str(text).split(", "))
    return frozenset(path for path in paths if path is not None)


def close_inline_paths(settings: Mapping[str, SettingValue]) -> dict[str, SettingValue]:
    """Return a copy of the settings that also disables the access paths which evaluate expressions inline.

    Those are the ways of executing a statement on the event loop or row by row. They are added to
    ``closed_access_paths``.
    """
    paths = AccessPath.EVENT_LOOP, AccessPath.FEW_ROWS, AccessPath.SINGLE_WRITES, AccessPath.UNNESTED_ARRAYS
    return close_paths(settings, *paths)


def close_paths(settings: Mapping[str, SettingValue], *paths: AccessPath) -> dict[str, SettingValue]:
    """Return a copy of the settings in which these paths are closed too."""
    return {**settings, CLOSED_PATHS: normalize_closed_paths(",".join((*paths, str(settings.get(CLOSED_PATHS, "")))))}


def add_former_names(settings: dict[str, SettingValue]) -> dict[str, SettingValue]:
    """Return the settings for another node, which may know a closed path only by one of its former names."""
    if not (text := settings.get(CLOSED_PATHS)):
        return settings
    closed = _parse_closed_paths(text)
    former = [name for name, path in FORMER_NAMES.items() if path in closed or len(closed) == len(AccessPath)]
    return {**settings, CLOSED_PATHS: ", ".join((str(text), *former))}


def normalize_closed_paths(text: str) -> str:
    """Validate a value of ``closed_access_paths`` and return its canonical form: each name once, with ``all`` expanded.

    A former name is replaced by its successor, or dropped if it has none. Raises SQLParseError for an unknown name.
    """
    names = {name.strip().lower() for name in text.split(",")} - {""}
    if names == {"all"}:
        return ", ".join(AccessPath)
    for name in sorted(names.difference(_BY_NAME, FORMER_NAMES)):
        raise SQLParseError(f'Unknown access path "{name}". Known are: all, {", ".join(AccessPath)}')
    named = _parse_named_paths(", ".join(names))
    return ", ".join(path for path in AccessPath if path in named)
